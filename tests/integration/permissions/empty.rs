//! Restrictions that are empty or blank.

use rustix::process::Signal;

use super::mutual_tls;
use crate::support::client::{ask, get};
use crate::support::pki::Authority;
use crate::support::proxy::{Start, proxy, to};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async, tls};

#[tokio::test]
async fn a_route_with_an_empty_condition_takes_no_request() {
    let config = |condition: &str| {
        format!(
            "listeners: {{ web: 127.0.0.1:0 }}\nroutes:\n  \
             - {{ name: staff, match: {{ {condition} }}, direct_response: {{ headers: {{ x-staff: '1' }} }} }}\n  \
             - {{ name: rest, direct_response: {{}} }}\n"
        )
    };
    let proxy = proxy(&config("path: /other")).await;
    let fields = "content-type: application/grpc\r\nx-key: \r\nx-name: ada\r\n";
    let is_taken = async || {
        ask(proxy.web(), "POST", "/a.B/C?key=", fields, b"")
            .await
            .fields
            .has("x-staff")
    };
    for (count, (filled, empty)) in (1..).zip([
        ("client_ip: [127.0.0.1]", "client_ip: []"),
        ("method: [POST]", "method: []"),
        ("path_prefix: /a.B", "host: []"),
        (
            "grpc: { service: a.B, method: [C] }",
            "grpc: { service: a.B, method: [] }",
        ),
        (
            "headers: { x-name: { prefix: a } }",
            "headers: { x-name: { prefix: '' } }",
        ),
        (
            "headers: { x-key: '' }",
            "headers: { x-key: '${NOT_SET_HERE:-}' }",
        ),
        (
            "query: { key: '' }",
            "query: { key: { regex: '${NOT_SET_HERE:-}' } }",
        ),
    ]) {
        proxy.reload(&config(filled)).await;
        assert!(is_taken().await, "{filled}");
        proxy.reload(&config(empty)).await;
        assert!(!is_taken().await, "{empty}");
        eventually("a warning", || proxy.stderr().matches("W0631").count() == count).await;
    }
}

#[tokio::test]
async fn a_blank_token_closes_the_admin_api_also_at_a_reload() {
    let app = Upstream::named("app");
    let config =
        |auth: &str| to(&[app.address()]) + &format!("admin: {{ address: 127.0.0.1:0, auth: {auth} }}\n");
    let start = Start::new(&config("{ bearer_token: '${file:token}' }"));
    let proxy = start.file("token", "secret\n").start().await;
    let status = async |token: &str| {
        let fields = format!("host: localhost\r\nauthorization: Bearer {token}\r\n");
        ask(proxy.admin(), "GET", "/api/v1/routes", &fields, b"")
            .await
            .status
    };
    for blank in ["", " \n"] {
        for (content, expected) in [("secret", 200), (blank, 401)] {
            std::fs::write(proxy.folder().join("token"), content).unwrap();
            proxy.signal(Signal::HUP);
            eventually_async("the token is in force", || async {
                status("secret").await == expected
            })
            .await;
        }
        assert_eq!(status("").await, 401);
        assert_eq!(proxy.admin_get("/api/v1/routes").await.status, 401);
        assert_eq!(proxy.admin_get("/livez").await.status, 200);
    }
    for auth in ["{}", "{ viewer_token: '' }"] {
        let closed = Start::new(&config(auth)).start().await;
        assert_eq!(
            closed.admin_post("/api/v1/drain", "{}").await.status,
            401,
            "{auth}"
        );
    }
    let beats = Start::new(&config("{ heartbeat_token: '' }")).start().await;
    assert_eq!(beats.admin_post("/v1/heartbeat", "{}").await.status, 401);
}

#[tokio::test]
async fn an_empty_list_of_names_accepts_no_certificate() {
    let (app, mut ca) = (Upstream::named("app"), Authority::new("ca"));
    let (own, ada) = (
        ca.issue("own", &["shop.example"]),
        ca.issue("ada", &["ada.example"]),
    );
    for (names, is_served) in [
        ("", true),
        ("allowed_names: []", false),
        ("allowed_names: ''", false),
    ] {
        let listener = format!(
            "{{ address: 127.0.0.1:0, tls: {} }}",
            mutual_tls(&own, &ca, names)
        );
        let proxy = proxy(&to(&[app.address()]).replace("127.0.0.1:0", &listener)).await;
        let config = tls::client(ca.ca(), Some(&ada), &[]);
        let asking = async {
            let mut client = tls::connect(proxy.web(), "shop.example", &config).await?;
            client.try_ask("GET", "/", "", b"").await
        };
        assert_eq!(asking.await.is_ok(), is_served, "{names}");
    }
}

/// A route for `/admin` that admits nobody here, above an open one.
fn protecting(condition: &str, text: &str) -> String {
    format!(
        "listeners: {{ web: 127.0.0.1:0 }}\nroutes:\n  \
         - {{ name: admin, match: {{ {condition} }}, allow: 192.0.2.1, files: . }}\n  \
         - {{ name: rest, files: ., response_headers: {{ set: {{ x-version: {text} }} }} }}\n"
    )
}

#[tokio::test]
async fn a_reload_that_empties_a_protected_path_is_refused() {
    let start = Start::new(&protecting("path_prefix: [/admin]", "one"));
    let proxy = start.variable("BLANK", "").start().await;
    for condition in [
        "path_prefix: []",
        "path: []",
        "path_regex: '${BLANK}'",
        "path_regex: '/(${BLANK})/.*'",
    ] {
        proxy.write(&protecting(condition, "one"));
        let report = proxy.admin_post("/api/v1/reload", "{}").await.text();
        assert!(report.contains("E0636"), "{condition}: {report}");
        assert_eq!(get(proxy.web(), "/admin").await.status, 403, "{condition}");
    }
    // A list of blocked paths may be empty, and so may that of a route whose `allow` all later routes have too.
    let blocking = protecting("path: []", "two")
        .replace("allow: 192.0.2.1, files: .", "direct_response: { status: 403 }");
    proxy.reload(&blocking).await;
    assert_eq!(
        get(proxy.web(), "/admin").await.fields.get("x-version"),
        Some("two")
    );
    let opened = blocking.replace("name: rest,", "name: rest, allow: off,");
    proxy
        .reload(&(opened + "defaults: { route: { allow: 127.0.0.1 } }\n"))
        .await;
    let inheriting = protecting("path: []", "three").replace("allow: 192.0.2.1, ", "");
    proxy
        .reload(&(inheriting + "defaults: { route: { allow: 127.0.0.1 } }\n"))
        .await;
    assert_eq!(
        get(proxy.web(), "/admin").await.fields.get("x-version"),
        Some("three")
    );
}

#[tokio::test]
async fn a_proxy_does_not_start_with_an_empty_protected_path() {
    let without_listeners =
        protecting("path: /admin", "one").replace("name: admin,", "name: admin, listeners: [],");
    for config in [protecting("path_prefix: []", "one"), without_listeners] {
        assert!(
            Start::new(&config).fail().await.stderr.contains("E0636"),
            "{config}"
        );
    }
}
