//! `allow` with a login service.

use std::net::SocketAddr;

use super::{config, get};
use crate::support::client::ask;
use crate::support::h2::{H2, uri};
use crate::support::proxy::{proxy, proxy_over};
use crate::support::relay::{Version, over_both};
use crate::support::upstream::Upstream;

const RULE: &str = "{ forward_auth: { cluster: login, path: '/verify?group=a', copy: [x-user, x-email, x-forwarded-user] } }";
const FORGED: &str = "x-user: forged\r\nX_User: forged\r\nx-email: forged\r\nx-forwarded-user: forged\r\n";

/// Admits the cookie `s=ada` as the user `ada`.
pub(crate) fn login_service() -> Upstream {
    Upstream::each(|mut peer| async move {
        while let Some(request) = peer.request().await? {
            let (status, fields) = match request.fields.get("cookie") {
                Some("s=ada") => (
                    202,
                    "x-user: ada\r\nx-forwarded-user: ada\r\nx-other: 1\r\nset-cookie: s=new\r\n",
                ),
                Some(_) => (403, ""),
                None => (302, "location: /login\r\nset-cookie: a=1\r\nset-cookie: b=2\r\n"),
            };
            peer.answer(&request, status, fields, b"login").await?;
        }
        Ok(())
    })
}

fn guarded(allow: &str, app: &Upstream, login: &[SocketAddr]) -> String {
    config(&format!("allow: {allow}"), app)
        + &format!("  login: {{ endpoints: {login:?}, load_balancing: round_robin }}\n")
}

#[tokio::test]
async fn the_login_service_sees_the_real_request_and_sets_the_identity() {
    let (app, login) = (Upstream::named("app"), login_service());
    let proxy = proxy(&guarded(RULE, &app, &[login.address()])).await;
    let fields = format!(
        "cookie: s=ada\r\n{FORGED}x-forwarded-uri: /forged\r\nx-original-url: /forged\r\nconnection: x-user\r\n"
    );
    let answer = ask(proxy.web(), "POST", "/public/../admin?a=1", &fields, b"data").await;
    assert_eq!(
        (&*answer.text(), answer.fields.get("set-cookie")),
        ("app", Some("s=new"))
    );
    let (asked, served) = (login.only(), app.only());
    assert_eq!(
        (&*asked.method, &*asked.target, asked.body.len()),
        ("GET", "/verify?group=a", 0)
    );
    for (name, value) in [
        ("method", "POST"),
        ("proto", "http"),
        ("host", "test.example"),
        ("uri", "/admin?a=1"),
        ("for", "127.0.0.1"),
    ] {
        assert_eq!(asked.fields.get(&format!("x-forwarded-{name}")), Some(value));
    }
    assert_eq!(
        asked.fields.get("x-request-id"),
        served.fields.get("x-request-id")
    );
    assert_eq!(
        ["x-user", "x-forwarded-user", "x-other"].map(|name| served.fields.get(name)),
        [Some("ada"), Some("ada"), None]
    );
    assert_eq!(served.body, b"data");
    assert!(
        !(asked.json() + &served.json()).contains("forged"),
        "{asked:?} {served:?}"
    );
    get(&proxy, "/plain", FORGED).await;
    assert_eq!(app.last().fields.get("x-user"), None);
}

#[tokio::test]
async fn a_client_that_another_entry_admits_cannot_choose_its_identity() {
    let (app, login) = (Upstream::named("app"), login_service());
    let proxy = proxy(&guarded(
        &format!("[127.0.0.1, {RULE}]"),
        &app,
        &[login.address()],
    ))
    .await;
    assert_eq!(get(&proxy, "/", FORGED).await.status, 200);
    assert!(!app.only().json().contains("forged"));
    assert_eq!(login.requests(), 0);
}

#[tokio::test]
async fn an_identity_header_is_removed_before_a_discovered_endpoint_and_still_keys_a_split() {
    let (app, other, login) = (Upstream::named("app"), Upstream::named("other"), login_service());
    let config = |timeout: &str| {
        format!(
            "listeners: {{ web: 127.0.0.1:0 }}
routes:
  - {{ name: private, match: {{ host: a.example }}, cluster: app, allow: {{ forward_auth: {{ cluster: login, copy: x-user }} }} }}
  - {{ name: found, match: {{ host: test.example, path: /found }}, cluster: found, timeout: {timeout} }}
  - {{ name: cached, match: {{ host: test.example, path: /cached }}, cluster: app, cache: {{ ttl: 1m }} }}
  - {{ name: spare, match: {{ host: test.example, path: /spare }}, cluster: empty, retry: off, fallback: {{ cluster: found }} }}
  - {{ name: unrelated, match: {{ host: test.example, path: /unrelated }}, cluster: other }}
  - {{ name: split, match: {{ host: test.example }}, weighted_clusters: {{ app: 1, other: 1 }}, split_key: 'header:x-user' }}
clusters:
  app: {{ endpoints: [{}] }}
  empty: {{ endpoints: [127.0.0.1:9] }}
  found: {{ discovery: {{ file: {{ path: endpoints.yaml }} }} }}
  other: {{ endpoints: [{}] }}
  login: {{ endpoints: [{}] }}
",
            app.address(),
            other.address(),
            login.address()
        )
    };
    let start = crate::support::proxy::Start::new(&config("9s"));
    let proxy = start
        .file("endpoints.yaml", &format!("['{}']", app.address()))
        .start()
        .await;
    proxy.ready().await;
    for timeout in ["8s", "7s"] {
        for path in ["/found", "/spare"] {
            assert_eq!(
                get(&proxy, path, "x_user: forged\r\n").await.text(),
                "app",
                "{path} before {timeout}"
            );
            assert!(!app.last().json().contains("forged"), "{path}");
        }
        proxy.reload(&config(timeout)).await;
    }
    let before = app.requests();
    for user in ["x-user: ada\r\n", "x-user: eve\r\n"] {
        get(&proxy, "/cached", user).await;
    }
    assert_eq!(app.requests(), before + 2, "the header may choose the endpoint");
    get(&proxy, "/unrelated", "x-user: eve\r\n").await;
    assert_eq!(other.last().fields.get("x-user"), Some("eve"));
    let side = get(&proxy, "/", "x-user: forged\r\n").await.text();
    for _ in 0..20 {
        assert_eq!(get(&proxy, "/", "x-user: forged\r\n").await.text(), side);
    }
    assert!(!(app.last().json() + &other.last().json()).contains("forged"));
}

#[tokio::test]
async fn an_identity_header_is_removed_on_all_routes_that_share_a_host_cluster_or_endpoint() {
    let (app, other, login) = (Upstream::named("app"), Upstream::named("other"), login_service());
    let config = |filling: &str| {
        format!(
            "listeners: {{ web: 127.0.0.1:0 }}
routes:
  - {{ name: private, match: {{ host: a.example, path: /private }}, cluster: app, {filling} }}
  - {{ name: host, match: {{ host: a.example }}, cluster: other }}
  - {{ name: cluster, match: {{ host: b.example }}, cluster: app }}
  - {{ name: endpoint, match: {{ host: c.example }}, cluster: twin }}
  - {{ name: explicit, match: {{ host: d.example }}, cluster: app, request_headers: {{ set: {{ x-user: '{{header:x-user}}' }} }} }}
  - {{ name: unrelated, match: {{ host: e.example }}, cluster: other }}
clusters:
  app: {{ endpoints: [{0}] }}
  twin: {{ endpoints: [{0}] }}
  other: {{ endpoints: [{1}] }}
  login: {{ endpoints: [{2}] }}
",
            app.address(),
            other.address(),
            login.address()
        )
    };
    let proxy = proxy(&config("")).await;
    for (filling, is_removed) in [
        (
            "allow: { forward_auth: { cluster: login, copy: [x-user, authorization, cookie] } }",
            true,
        ),
        ("request_headers: { set: { x-user: '{client_ip}' } }", false),
        ("request_headers: { set: { X-User: '{tls_peer}' } }", true),
        (
            "request_headers: { set: { x-user: '{header:x-user} ({tls_peer})' } }",
            false,
        ),
        (
            "request_headers: { add: { x_user: '{tls_client_subject}' } }",
            true,
        ),
    ] {
        proxy.reload(&config(filling)).await;
        for (host, server, is_shared) in [
            ("a", &other, true),
            ("b", &app, true),
            ("c", &app, true),
            ("d", &app, false),
            ("e", &other, false),
        ] {
            let fields = format!("host: {host}.example\r\nauthorization: own\r\ncookie: own\r\n{FORGED}");
            get(&proxy, "/", &fields).await;
            let received = server.last().fields;
            let is_gone = received.get("x-user").or(received.get("x_user")).is_none();
            assert_eq!(is_gone, is_removed && is_shared, "{filling} {host}");
            assert_eq!(
                [received.get("authorization"), received.get("cookie")],
                [Some("own"); 2]
            );
        }
    }
}

#[tokio::test]
async fn the_authentication_and_limits_of_another_route_still_read_an_identity_header() {
    let (app, login, keys) = (Upstream::named("app"), login_service(), Upstream::named("keys"));
    let proxy = proxy(&format!(
        "listeners: {{ web: 127.0.0.1:0 }}
routes:
  - {{ match: {{ path: /private }}, cluster: app, allow: {RULE} }}
  - {{ match: {{ path: /keys }}, cluster: app, allow: {{ forward_auth: {{ cluster: keys }} }} }}
  - {{ match: {{ path: /copy }}, cluster: app, request_headers: {{ set: {{ x-name: '{{header:x-user}}' }} }} }}
  - {{ match: {{ path: /spare }}, cluster: gone, fallback: {{ cluster: app }} }}
  - {{ cluster: app, rate_limit: {{ rate: 1/h, burst: 1, key: 'header:x-user' }} }}
clusters: {{ app: {{ endpoints: [{}] }}, login: {{ endpoints: [{}] }}, keys: {{ endpoints: [{}] }}, gone: {{ endpoints: [] }} }}
",
        app.address(),
        login.address(),
        keys.address()
    ))
    .await;
    for (path, user) in [
        ("/keys", "a"),
        ("/copy", "a"),
        ("/spare", "a"),
        ("/", "a"),
        ("/", "b"),
    ] {
        let answer = get(&proxy, path, &format!("x-user: forged-{user}\r\n")).await;
        assert_eq!(answer.status, 200, "{path} {user}");
        assert!(!app.last().json().contains("forged"), "{path} {user}");
    }
    assert_eq!(keys.only().fields.get("x-user"), Some("forged-a"));
}

#[tokio::test]
async fn removing_an_identity_header_by_default_keeps_the_verified_value() {
    let (app, login) = (Upstream::named("app"), login_service());
    let removal = "defaults: { route: { request_headers: { remove: [x-user, x-email] } } }\n";
    let proxy = proxy(&(guarded(RULE, &app, &[login.address()]) + removal)).await;
    get(&proxy, "/plain", FORGED).await;
    assert!(!app.last().json().contains("forged"));
    get(&proxy, "/", &format!("cookie: s=ada\r\n{FORGED}")).await;
    assert_eq!(app.last().fields.all("x-user"), ["ada"]);
}

over_both!(refusals_are_passed_on_whole_and_a_dead_endpoint_is_retried);
async fn refusals_are_passed_on_whole_and_a_dead_endpoint_is_retried(version: Version) {
    let (app, login, dead) = (Upstream::named("app"), login_service(), Upstream::refuses());
    let proxy = proxy_over(version, &guarded(RULE, &app, &[dead.address(), login.address()])).await;
    for fields in ["", FORGED, "connection: upgrade\r\nupgrade: websocket\r\n"] {
        let answer = get(&proxy, "/", fields).await;
        assert_eq!(
            (answer.status, answer.fields.get("location"), &*answer.text()),
            (302, Some("/login"), "login")
        );
        assert_eq!(answer.fields.all("set-cookie"), ["a=1", "b=2"]);
    }
    assert_eq!(get(&proxy, "/", "cookie: s=eve\r\n").await.status, 403);
    let call = http::Request::post(uri("/a.B/C")).header("content-type", "application/grpc");
    let answer = H2::connect(proxy.streams())
        .await
        .ask(call.body(&b""[..]).unwrap())
        .await;
    assert_eq!(answer.fields.get("grpc-status"), Some("16"));
    proxy
        .logged(|line| line["status"] == 302 && line["reason"] == "unauthenticated")
        .await;
    assert_eq!(app.requests(), 0);
    assert!(
        proxy
            .admin_get("/api/v1/breakers")
            .await
            .text()
            .contains("forward_auth/login")
    );
}

#[tokio::test]
async fn a_failing_login_service_admits_no_request() {
    let (app, dead) = (Upstream::named("app"), Upstream::refuses());
    let broken = [
        Upstream::answers(500, ""),
        Upstream::resets(),
        Upstream::sends_and_closes("HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhalf"),
    ];
    for login in broken.iter().map(Upstream::address).chain([dead.address()]) {
        let defaults = "defaults: { route: { fallback: { direct_response: { body: fine } } } }\n";
        let proxy = proxy(&(guarded(RULE, &app, &[login]) + defaults)).await;
        get(&proxy, "/", "cookie: s=ada\r\n")
            .await
            .is_refusal(503, "auth_unavailable");
    }
    assert_eq!(app.requests(), 0);
}

#[tokio::test]
async fn proxy_authentication_is_between_the_client_and_the_login_service() {
    const REFUSAL: &str =
        "HTTP/1.1 407 No\r\nproxy-authenticate: Basic realm=\"a\"\r\ncontent-length: 0\r\n\r\n";
    const APPROVAL: &str = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
    // Only heads are read, because `request` takes this header for a mistake of the proxy.
    let login = Upstream::each(|mut peer| async move {
        while let Some(head) = peer.head().await? {
            let is_right = head.fields.all("proxy-authorization") == ["Basic right"];
            peer.send(if is_right { APPROVAL } else { REFUSAL }.as_bytes())
                .await?;
        }
        Ok(())
    });
    let app = Upstream::sends_and_closes(REFUSAL);
    let proxy = proxy(&guarded(RULE, &app, &[login.address()])).await;
    let refused = get(&proxy, "/", "proxy-authorization: Basic wrong\r\n").await;
    assert_eq!((refused.status, app.requests()), (407, 0));
    assert_eq!(refused.fields.all("proxy-authenticate"), ["Basic realm=\"a\""]);
    // The service is a further hop: it gets no credentials, and cannot ask for them.
    let served = get(&proxy, "/", "proxy-authorization: Basic right\r\n").await;
    assert!(!app.only().fields.has("proxy-authorization") && !served.fields.has("proxy-authenticate"));
}

#[tokio::test]
async fn a_401_sends_browsers_to_the_sign_in_page() {
    let app = Upstream::named("app");
    let login = Upstream::each(|mut peer| async move {
        while let Some(request) = peer.request().await? {
            let status = if request.fields.has("cookie") { 403 } else { 401 };
            peer.answer(&request, status, "set-cookie: s=\r\n", b"no").await?;
        }
        Ok(())
    });
    let rule = "{ forward_auth: { cluster: login, host: 'login.example:8443', sign_in: '/start?rd={url}&to={uri}' } }";
    let proxy = proxy(&guarded(rule, &app, &[login.address()])).await;
    let browser = "accept: text/html,*/*;q=0.8\r\n";
    let sent = get(&proxy, "/a%20b?x=1&y=%26+", browser).await;
    let uri = "%2Fa%2520b%3Fx%3D1%26y%3D%2526%2B";
    let location = format!("/start?rd=http%3A%2F%2Ftest.example{uri}&to={uri}");
    assert_eq!(
        (
            sent.status,
            ["location", "set-cookie"].map(|name| sent.fields.get(name))
        ),
        (302, [Some(&*location), Some("s=")])
    );
    assert_eq!(
        ["host", "x-forwarded-host", "x-forwarded-port"].map(|name| login
            .only()
            .fields
            .get(name)
            .map(str::to_owned)),
        ["login.example:8443", "test.example", "80"].map(|value| Some(value.to_owned()))
    );
    let sent = get(&proxy, "//other.example/", browser).await;
    assert!(
        sent.fields
            .get("location")
            .unwrap()
            .ends_with("&to=%2Fother.example%2F"),
        "{sent:?}"
    );
    assert_eq!(ask(proxy.web(), "POST", "/", browser, b"a").await.status, 303);
    for (target, fields, status) in [
        ("/", "accept: */*\r\n", 401),
        ("/start?rd=a", browser, 401),
        ("/", "accept: text/html\r\ncookie: s=eve\r\n", 403),
    ] {
        assert_eq!(
            get(&proxy, target, fields).await.status,
            status,
            "{target} {fields}"
        );
    }
    assert_eq!(app.requests(), 0);
}
