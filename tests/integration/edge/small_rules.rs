//! Rules that configurations of other proxies need: patterns, whole URLs, further fields, quiet routes.

use super::{config, get};
use crate::support::pki::Authority;
use crate::support::proxy::{Start, proxy};
use crate::support::tls;
use crate::support::upstream::Upstream;

const WEB: &str = "listeners: { web: '127.0.0.1:0' }\nroutes:\n";

#[tokio::test]
async fn a_pattern_removes_every_spelling_that_the_client_sends() {
    let app = Upstream::named("app");
    let proxy = proxy(&config(
        "request_headers: { remove: [x-auth-*, '*-b3-*id'] }",
        &app,
    ))
    .await;
    let names = [
        "X-Auth-User",
        "x_auth_role",
        "x-b3-spanid",
        "x-author",
        "x-b3-flags",
    ];
    let fields = names.map(|name| format!("{name}: 1\r\n")).concat();
    for (target, passed) in [("/plain", 0), ("/", 3)] {
        get(&proxy, target, &fields).await;
        let got: Vec<_> = names
            .into_iter()
            .filter(|name| app.last().fields.has(&name.to_lowercase()))
            .collect();
        assert_eq!(got, names[passed..]);
    }
    proxy
        .reload(&config(
            "request_headers: { remove: ['*', via], set: { x-kept: '{header:x-author}' } }",
            &app,
        ))
        .await;
    get(&proxy, "/", &fields).await;
    assert_eq!(
        ["host", "x-forwarded-for", "x-kept", "x-author", "via"].map(|name| app.last().fields.has(name)),
        [true, true, true, false, false]
    );
}

#[tokio::test]
async fn a_whole_url_has_groups_and_fields_that_stay_in_their_place() {
    for (pattern, url, target, location) in [
        ("(.+)/", "$1{?query}", "//evil.example/?a=b", "/evil.example?a=b"),
        (
            "/u/(.*)",
            "https://b.example/users/$1",
            "/u/a%20b?x",
            "https://b.example/users/a%20b",
        ),
        (
            "/go(.*)",
            "https://b.example$1",
            "/go@evil.example",
            "https://b.example/@evil.example",
        ),
        ("/go(.*)", "/$1", "/go/evil.example", "/evil.example"),
        (".*", "https://b.example", "/a?b", "https://b.example"),
        (
            ".*",
            "{scheme}://www.{hostname}{uri}",
            "/a%2Fb?c=%26&d[]",
            "http://www.test.example/a%2Fb?c=%26&d[]",
        ),
        (
            ".*",
            "/in?next={uri}",
            "/a?c=%26&d",
            "/in?next=/a%3Fc%3D%2526%26d",
        ),
        (".*", "/in?a=1&{query}", "/?b=2&c", "/in?a=1&b=2&c"),
    ] {
        let proxy = proxy(&format!(
            "{WEB}- {{ match: {{ path_regex: '{pattern}' }}, redirect: {{ url: '{url}' }} }}\n"
        ))
        .await;
        assert_eq!(
            get(&proxy, target, "").await.fields.get("location"),
            Some(location)
        );
    }
}

#[tokio::test]
async fn mistakes_are_named() {
    for (route, expected) in [
        ("redirect: { url: b.example/a }", "it must begin with one slash"),
        ("redirect: { url: /$1 }", "no `path_regex` with a group 1"),
        ("redirect: { url: /a, host: b }", "the whole target"),
        ("files: ''", "is empty"),
        ("files: { root: ., fallback: ../a }", "names no file"),
        ("files: { root: ., index: a.html b.html }", "names no file"),
    ] {
        let stderr = Start::new(&format!("{WEB}- {route}\n")).fail().await.stderr;
        assert!(stderr.contains(expected), "{stderr}");
    }
}

#[tokio::test]
async fn a_host_may_end_in_any_labels() {
    let proxy = proxy(&format!("{WEB}- {{ match: {{ host: [shop.*, a.example] }}, direct_response: {{ status: 201 }} }}\n- {{ match: {{ host: '*.example' }}, direct_response: {{ status: 202 }} }}\n")).await;
    for (host, status) in [
        ("Shop.a.b:80", 201),
        ("shop.example", 201),
        ("a.example", 201),
        ("shops.example", 202),
        ("shop", 404),
    ] {
        assert_eq!(
            get(&proxy, "/", &format!("host: {host}\r\n")).await.status,
            status,
            "{host}"
        );
    }
}

#[tokio::test]
async fn a_route_can_be_quiet_and_give_its_error_page_to_all() {
    let app = Upstream::answers(404, "no");
    let proxy = proxy(&config(
        "access_log: false, fallback: { when: [404], clients: all, direct_response: { body: '{method}' } }",
        &app,
    ))
    .await;
    let mut client = crate::support::client::Client::connect(proxy.web()).await;
    assert_eq!(client.get("/").await.text(), "GET");
    assert_eq!(client.get("/plain").await.text(), "no");
    proxy.logged(|line| line["path"] == "/plain").await;
    assert_eq!(proxy.access_log().len(), 1);
}

#[tokio::test]
async fn the_service_learns_of_tls_and_of_a_certificate_only_if_there_is_one() {
    let app = Upstream::sends(
        "HTTP/1.1 302 Found\r\nlocation: http://a.example/in\r\ncontent-length: 0\r\nconnection: close\r\n\r\n",
    );
    let mut authority = Authority::new("shop");
    let (server, user) = (
        authority.issue("server", &["a.example"]),
        authority.issue("user", &["u.example"]),
    );
    let proxy = proxy(&format!(
        "listeners:
  web: 127.0.0.1:0
  tls: {{ address: '127.0.0.1:0', tls: {{ certificates: [{{ cert: {:?}, key: {:?} }}], client_auth: {{ ca: {:?}, mode: optional }} }} }}
routes:
  - cluster: app
    rewrite: {{ https_redirects: true }}
    request_headers: {{ set: {{ x-how: '{{protocol}} {{tls_version}}', x-cert: ':{{tls_client_cert}}:', x-by: '{{tls_client_issuer}}' }} }}
clusters: {{ app: {{ endpoints: ['{}'] }} }}
", server.cert, server.key, authority.ca(), app.address())).await;
    let pem = std::fs::read_to_string(&user.cert).unwrap();
    let der: String = pem
        .lines()
        .skip(1)
        .take_while(|line| !line.starts_with('-'))
        .collect();
    for identity in [Some(&user), None] {
        let mut client = tls::connect(
            proxy.listener("tls"),
            "a.example",
            &tls::client(authority.ca(), identity, &[]),
        )
        .await
        .unwrap();
        let answer = client.ask("GET", "/", "x-cert: forged\r\n", b"").await;
        assert_eq!(answer.fields.get("location"), Some("https://a.example/in"));
        let got = app.last().fields;
        assert_eq!(got.get("x-how"), Some("HTTP/1.1 TLSv1.3"));
        assert_eq!(got.get("x-cert"), identity.map(|_| format!(":{der}:")).as_deref());
        assert_eq!(got.get("x-by"), identity.map(|_| "CN=shop"));
    }
    assert_eq!(
        get(&proxy, "/", "").await.fields.get("location"),
        Some("http://a.example/in")
    );
}
