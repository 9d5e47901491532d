//! Rate limits beside a login: those by address count every attempt, and the others only what is admitted.

use super::allow::{ADA, basic};
use super::claims::key_set;
use super::jwt::{claims, token};
use crate::fleet::{is_connected, store};
use crate::support::client::ask;
use crate::support::proxy::{Proxy, Start};
use crate::support::redis::Redis;
use crate::support::upstream::Upstream;

const TOKENS: &str =
    "{ jwt: { jwks_file: keys.json, issuer: issuer, audience: shop, headers: { x-user: sub } } }";

/// A login service that wants the password of Ada.
fn login_service() -> Upstream {
    Upstream::each(|mut peer| async move {
        while let Some(request) = peer.request().await? {
            let sent = request.fields.get("authorization").unwrap_or("none");
            let status = if basic("ada:secret").contains(sent) {
                200
            } else {
                401
            };
            peer.answer(&request, status, "", b"").await?;
        }
        Ok(())
    })
}

async fn start(allow: &str, limits: &str, login: &Upstream, redis: Option<&Redis>) -> Proxy {
    let config = format!(
        "listeners:\n  web: {{ address: '127.0.0.1:0', trusted_proxies: 127.0.0.1 }}\nroutes:\n  \
         - {{ name: app, allow: {allow}, rate_limit: {limits}, direct_response: {{ body: ok }} }}\n\
         clusters:\n  login: {{ endpoints: ['{}'] }}\n{}",
        login.address(),
        redis.map(|redis| store(redis, "", "")).unwrap_or_default()
    );
    let start = Start::new(&config)
        .file("users", ADA)
        .file("keys.json", &key_set(&[(1, Some("1"))]));
    let proxy = start.start().await;
    if redis.is_some() {
        is_connected(&proxy).await;
    }
    proxy
}

/// Statuses of some equal requests from the address 192.0.2.`client`.
async fn statuses<const N: usize>(proxy: &Proxy, client: u8, credentials: &str) -> [u16; N] {
    let fields = format!("x-forwarded-for: 192.0.2.{client}\r\n{credentials}");
    let mut all = [0; N];
    for status in &mut all {
        *status = ask(proxy.web(), "GET", "/", &fields, b"").await.status;
    }
    all
}

#[tokio::test]
async fn a_limit_by_address_counts_what_a_login_refuses() {
    let (login, redis) = (login_service(), Redis::start().await);
    let logins = [
        ("{ users: users }", basic("ada:secret"), basic("ada:guess")),
        (TOKENS, token(1, &claims()), token(2, &claims())),
        (
            "{ forward_auth: { cluster: login, path: / } }",
            basic("ada:secret"),
            basic("ada:guess"),
        ),
    ];
    for (scope, redis) in [("local", None), ("fleet", Some(&redis))] {
        for ((allow, right, wrong), client) in logins.iter().zip([10, 20, 30]) {
            let limit = format!("{{ rate: 3/h, burst: 3, key: client_ip, scope: {scope} }}");
            let proxy = start(allow, &limit, &login, redis).await;
            assert_eq!(
                statuses(&proxy, client, wrong).await,
                [401, 401, 401, 429],
                "{allow} {scope}"
            );
            let asked = login.requests();
            assert_eq!(
                statuses(&proxy, client, right).await,
                [429],
                "a guess above the limit tells nothing"
            );
            assert_eq!(login.requests(), asked);
            let question = format!(r#"{{ "url": "http://a/", "client_ip": "192.0.2.{client}" }}"#);
            let explained = proxy.admin_post("/api/v1/explain", &question).await.json();
            assert!(explained["result"].to_string().contains("429"), "{explained}");
            // Another address is not affected, and its requests count once.
            assert_eq!(
                statuses(&proxy, client + 1, right).await,
                [200, 200, 200, 429],
                "{allow} {scope}"
            );
        }
    }
}

#[tokio::test]
async fn guesses_at_one_proxy_count_at_the_others() {
    let (login, redis) = (login_service(), Redis::start().await);
    let limit = "{ rate: 3/h, burst: 3, key: client_ip, scope: fleet }";
    let first = start("{ users: users }", limit, &login, Some(&redis)).await;
    let second = start("{ users: users }", limit, &login, Some(&redis)).await;
    // On a busy machine an answer of Redis may be late, and each proxy then counts alone.
    for client in 1..=100 {
        assert_eq!(statuses(&first, client, "").await, [401; 3]);
        if statuses(&second, client, "").await == [429] {
            return;
        }
        is_connected(&first).await;
        is_connected(&second).await;
    }
    panic!("the second proxy knows of no guess");
}

#[tokio::test]
async fn strangers_use_up_no_limit_of_a_user_or_of_all() {
    let (login, redis) = (login_service(), Redis::start().await);
    let (right, forged) = (token(1, &claims()), token(2, &claims()) + "x-user: ada\r\n");
    for (scope, redis) in [("local", None), ("fleet", Some(&redis))] {
        for key in ["route", "'header:x-user'", "[client_ip, 'header:x-user']"] {
            let limits = format!(
                "[{{ rate: 2/h, burst: 2, key: {key}, scope: {scope} }}, {{ rate: 99/h, burst: 99, key: client_ip, scope: {scope} }}]"
            );
            let proxy = start(TOKENS, &limits, &login, redis).await;
            assert_eq!(statuses(&proxy, 1, &forged).await, [401; 4], "{key} {scope}");
            assert_eq!(
                statuses(&proxy, 1, &right).await,
                [200, 200, 429],
                "{key} {scope}"
            );
        }
    }
}

#[tokio::test]
async fn a_user_above_the_own_limit_leaves_the_address_to_others() {
    let limits = "[{ rate: 1/h, key: 'header:x-user' }, { rate: 2/h, burst: 2, key: client_ip }]";
    let proxy = start(TOKENS, limits, &login_service(), None).await;
    let of = |user: &str| {
        let mut claims = claims();
        claims["sub"] = user.into();
        token(1, &claims)
    };
    assert_eq!(statuses(&proxy, 1, &of("ada")).await, [200, 429, 429]);
    assert_eq!(statuses(&proxy, 1, &of("bob")).await, [200]);
    assert_eq!(statuses(&proxy, 1, &of("eve")).await, [429]);
}

#[tokio::test]
async fn an_address_that_needs_no_login_is_judged_before_it_is_counted() {
    let allow = "[{ client_ip: 192.0.2.1 }, { client_ip: 192.0.2.2, users: users }]";
    let proxy = start(allow, "{ rate: 1/h, key: client_ip }", &login_service(), None).await;
    assert_eq!(statuses(&proxy, 1, "").await, [200, 429]);
    assert_eq!(statuses(&proxy, 2, "").await, [401, 429]);
    assert_eq!(statuses(&proxy, 3, "").await, [403, 403]);
}
