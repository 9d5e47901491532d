//! Responses of other services. The SPIFFE agent is in `spiffe.rs`.

use super::*;
use crate::support::client::{Client, ask, get};
use crate::support::group::phase_is;
use crate::support::pki::Authority;
use crate::support::proxy::with;
use crate::support::tls;

#[tokio::test]
async fn a_key_set_that_cannot_be_used_is_refused_with_its_cause() {
    let keys = Arc::new(Mutex::new(String::new()));
    let issuer = server(&keys);
    let config = format!(
        "listeners: {{ web: 127.0.0.1:0 }}\n\
         routes: [{{ direct_response: {{}}, allow: {{ jwt: {{ jwks: 'http://{}/', issuer: i, audience: a }} }} }}]\n",
        issuer.address()
    );
    let proxy = limited(Start::new(&config)).await;
    for (text, cause) in [
        (" ".repeat(MIB + 1), "more than 1048576 bytes"),
        ("<html>".to_owned(), "is not JSON"),
        (format!("[{}1]", "1,".repeat(500_000)), "has no `keys`"),
    ] {
        *keys.lock() = text;
        assert_eq!(
            ask(proxy.web(), "GET", "/", crate::secrets::TOKEN, b"")
                .await
                .status,
            503
        );
        eventually(cause, || proxy.stderr().contains(cause)).await;
    }
}

#[tokio::test]
async fn a_key_set_at_its_limit_is_used() {
    let key = |n| {
        format!(
            r#"{{"kty": "OKP", "crv": "Ed25519", "kid": "k{n}", "x": "{}"}}"#,
            "A".repeat(43)
        )
    };
    let keys: Vec<_> = (0..100).map(key).collect();
    let issuer = server(&Arc::new(Mutex::new(padded(
        &format!(r#"{{"keys": [{}]}}"#, keys.join(",")),
        MIB,
    ))));
    let allow = format!(
        "    allow: {{ jwt: {{ jwks: 'http://{}/', issuer: i, audience: a }} }}\n",
        issuer.address()
    );
    let proxy = limited(Start::new(&with(&allow, "", &[issuer.address()]))).await;
    // The keys are known, and none of them has signed the token.
    assert_eq!(
        ask(proxy.web(), "GET", "/", crate::secrets::TOKEN, b"")
            .await
            .status,
        401
    );
    assert_eq!(issuer.requests(), 1);
}

#[tokio::test]
async fn a_login_service_admits_with_a_response_up_to_the_limit() {
    let body = Arc::new(Mutex::new(" ".repeat(MIB)));
    let (app, login) = (Upstream::named("app"), server(&body));
    let config = with(
        "    allow: { forward_auth: { cluster: login } }\n",
        "",
        &[app.address()],
    ) + &format!("  login: {{ endpoints: [{}] }}\n", login.address());
    let config = config.replace("127.0.0.1:0", "{ address: 127.0.0.1:0, error_detail: full }");
    let proxy = limited(Start::new(&config)).await;
    assert_eq!(get(proxy.web(), "/").await.text(), "app");
    body.lock().push(' ');
    let refusal = get(proxy.web(), "/").await;
    refusal.is_refusal(503, "auth_unavailable");
    assert!(refusal.text().contains("larger than 1MiB"), "{}", refusal.text());
    assert_eq!(app.requests(), 1);
}

/// The listener `acme`, whose authority is this server.
fn ordering(authority: &Authority, server: &Upstream) -> String {
    format!(
        "  acme:\n    address: 127.0.0.1:0\n    tls: {{ acme: {{ email: ops@shop.example, names: shop.test, storage: acme, \
         directory: https://{}/, ca: {:?} }} }}\n",
        server.address(),
        authority.ca()
    )
}

#[tokio::test]
async fn a_directory_of_acme_is_read_up_to_the_limit() {
    let mut authority = Authority::new("acme");
    let identity = authority.issue("server", &["127.0.0.1"]);
    for (length, next) in [(MIB, "/nonce"), (MIB + 1, "more than 1048576 bytes")] {
        let body = Arc::default();
        let plain = server(&body);
        let secure = tls::in_front_of(plain.address(), &identity);
        let at = format!("https://{}", secure.address());
        let directory =
            format!(r#"{{"newNonce": "{at}/nonce", "newAccount": "{at}/a", "newOrder": "{at}/o"}}"#);
        *body.lock() = padded(&directory, length);
        let config = format!(
            "routes: [{{ direct_response: {{}} }}]\nlisteners:\n{}",
            ordering(&authority, &secure)
        );
        let proxy = limited(Start::new(&config)).await;
        let asks = || plain.received().iter().any(|request| request.target == "/nonce");
        eventually(next, || asks() || proxy.stderr().contains(next)).await;
        assert_eq!(asks(), length == MIB);
    }
}

#[tokio::test]
async fn a_health_check_sees_the_beginning_of_a_long_body() {
    let body = Arc::new(Mutex::new(" ".repeat(4_094) + "ok" + &" ".repeat(MIB)));
    let app = server(&body);
    let check = "    health_check: { path: /, expect_body: ' *ok', interval: 50ms, timeout: 20s }\n";
    let proxy = limited(Start::new(&with("", check, &[app.address()]))).await;
    eventually("some checks", || app.requests() > 3).await;
    assert!(!proxy.stderr().contains("does not match"));
    body.lock().insert(0, ' ');
    logs(&proxy, "the body does not match").await;
}

#[tokio::test]
async fn a_response_past_the_limit_is_no_claim_to_lead() {
    let claim = format!(r#"{{"leads": true, "services": [{}0]}}"#, "0,".repeat(100_000));
    let body = Arc::new(Mutex::new(padded(&claim, 4 * MIB + 1)));
    let member = server(&body);
    let leader = "    leader: { http: { path: /, leader_when: { json: /leads, equals: true } }, interval: 200ms, \
                  timeout: 10s, max_age: 30s }\n";
    let proxy = limited(Start::new(&with("", leader, &[member.address()]))).await;
    logs(&proxy, "longer than 4096 KiB").await;
    phase_is(&proxy, "no_leader").await;
    body.lock().pop();
    phase_is(&proxy, "steady").await;
}

#[tokio::test]
async fn a_lease_past_the_limit_names_no_leader() {
    let app = Upstream::named("app");
    let lease = format!(
        r#"{{"metadata": {{"resourceVersion": "1"}}, "items": [{{"metadata": {{"name": "a", "resourceVersion": "1"}},
        "spec": {{"holderIdentity": "{}", "leaseDurationSeconds": 600, "leaseTransitions": 1}}}}]}}"#,
        app.address()
    );
    let list = Arc::new(Mutex::new(padded(&lease, 4 * MIB + 1)));
    let shared = Arc::clone(&list);
    let registry = Upstream::each(move |mut peer| {
        let list = Arc::clone(&shared);
        async move {
            while let Some(request) = peer.request().await? {
                let list = list.lock().clone();
                match request.target.contains("watch=") {
                    true => peer.send(b"HTTP/1.1 200 OK\r\n\r\n").await?,
                    false => drop(peer.answer(&request, 200, "", list.as_bytes()).await?),
                }
            }
            Ok(())
        }
    });
    let leader = format!(
        "    leader: {{ kubernetes_lease: {{ name: a, namespace: b, token: token, server: 'http://{}' }} }}\n",
        registry.address()
    );
    let proxy = limited(Start::new(&with("", &leader, &[app.address()])).file("token", "t")).await;
    logs(&proxy, "more than 4194304 bytes").await;
    assert!(crate::support::group::group(&proxy).await["leader"].is_null());
    list.lock().pop();
    phase_is(&proxy, "steady").await;
}

#[tokio::test]
async fn the_head_of_a_response_has_so_many_bytes_and_headers() {
    let many = |count| lines(count, |n| format!("x-{n}: a\r"));
    let long = |length| format!("x-a: {}\r\n", "a".repeat(length));
    for (fields, status) in [
        (many(255), 200),
        (many(256), 502),
        (long(60_000), 200),
        (long(65_536), 502),
    ] {
        let app = Upstream::sends(format!("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n{fields}\r\n"));
        let proxy = limited(Start::new(&with("", "", &[app.address()]))).await;
        assert_eq!(get(proxy.web(), "/").await.status, status);
    }
}

/// One test, because it lasts as long as the longest limit.
#[tokio::test]
async fn no_service_is_awaited_for_ever() {
    let (silent, slow) = (Upstream::stalls(), Upstream::stalls_after_headers());
    let (silent_at, slow_at) = (silent.address(), slow.address());
    let authority = Authority::new("acme");
    let config = format!(
        "listeners:\n  web: 127.0.0.1:0\n{}routes:
  - {{ match: {{ path: /keys }}, cluster: list, allow: {{ jwt: {{ jwks: 'http://{slow_at}/', issuer: i, audience: a }} }} }}
  - {{ match: {{ path: /head }}, cluster: list, allow: {{ forward_auth: {{ cluster: silent }} }} }}
  - {{ match: {{ path: /body }}, cluster: pods, allow: {{ forward_auth: {{ cluster: slow }} }} }}
clusters:
  silent: {{ endpoints: [{silent_at}] }}
  slow: {{ endpoints: [{slow_at}] }}
  list: {{ discovery: {{ http: {{ url: 'http://{slow_at}/' }} }} }}
  pods: {{ discovery: {{ kubernetes: {{ service: a, namespace: b, token: token, server: 'http://{slow_at}' }} }} }}
",
        ordering(&authority, &silent)
    );
    let proxy = limited(Start::new(&config).file("token", "t")).await;
    let refusals = ["/keys", "/head", "/body"].map(async |path| {
        let mut client = Client::connect(proxy.web()).await;
        client
            .ask("GET", path, crate::secrets::TOKEN, b"")
            .await
            .is_refusal(503, "auth_unavailable");
    });
    futures_util::future::join_all(refusals).await;
    for cause in [
        "no answer within 5s",
        "no response within 5s",
        "no response within 15s",
        "no response within 30s",
    ] {
        logs(&proxy, cause).await;
    }
}
