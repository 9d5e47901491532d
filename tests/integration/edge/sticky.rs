//! Sticky cookies.

use std::collections::{BTreeMap, BTreeSet};

use super::get;
use crate::support::eventually_async;
use crate::support::proxy::{Proxy, proxy, with};
use crate::support::upstream::Upstream;

fn config(sticky: &str, apps: [&Upstream; 2]) -> String {
    with(
        "",
        &format!("    load_balancing: round_robin\n    sticky: {sticky}\n"),
        &apps.map(Upstream::address),
    )
}

/// Name of the endpoint that responds. Keeps a new cookie, as a browser does.
async fn visit(proxy: &Proxy, cookie: &mut String) -> String {
    let answer = get(proxy, "/", &format!("cookie: other=1; {cookie}\r\n")).await;
    assert_eq!(answer.status, 200, "{answer:?}");
    if let Some(new) = answer.fields.get("set-cookie") {
        new.split(';').next().unwrap().clone_into(cookie);
    }
    answer.text()
}

/// Names of the endpoints that several requests with one cookie reach.
async fn reached(proxy: &Proxy, cookie: &str) -> String {
    let mut names = BTreeSet::new();
    for _ in 0..8 {
        names.insert(visit(proxy, &mut cookie.to_owned()).await);
    }
    names.into_iter().collect()
}

async fn cookie_of(proxy: &Proxy, name: &str) -> String {
    for _ in 0..8 {
        let mut cookie = String::new();
        if visit(proxy, &mut cookie).await == name {
            return cookie;
        }
    }
    panic!("{name} gets no new client");
}

async fn drain(proxy: &Proxy, app: &Upstream) {
    let path = format!("/api/v1/clusters/app/endpoints/{}/override", app.address());
    assert_eq!(
        proxy
            .admin_ask("PUT", &path, r#"{"action": "drain"}"#)
            .await
            .status,
        200
    );
}

#[tokio::test]
async fn a_client_keeps_its_endpoint_until_that_fails() {
    let (a, b) = (Upstream::named("a"), Upstream::named("b"));
    let proxy = proxy(&config("true", [&a, &b])).await;
    let mut cookie = cookie_of(&proxy, "a").await;
    assert_eq!(reached(&proxy, &cookie).await, "a");
    assert!(
        !get(&proxy, "/", &format!("cookie: {cookie}\r\n"))
            .await
            .fields
            .has("set-cookie")
    );
    for invalid in ["", &cookie.replace("=1.", "=1.9"), &cookie[..cookie.len() - 4]] {
        assert_eq!(reached(&proxy, invalid).await, "ab", "{invalid}");
    }
    proxy.reload(&config("true", [&b, &a])).await;
    assert_eq!(reached(&proxy, &cookie).await, "a");
    // A client moves only once its endpoint refuses connections, and a port that is still closing resets them instead.
    a.stopped().await;
    assert_eq!(visit(&proxy, &mut cookie).await, "b");
    let c = Upstream::named("c");
    proxy
        .reload(&(config("true", [&c, &b]) + "    slow_start: off\n"))
        .await;
    assert_eq!(reached(&proxy, &cookie).await, "b");
    assert_eq!(reached(&proxy, "").await, "bc");
}

#[tokio::test]
async fn a_drained_endpoint_keeps_its_clients_until_their_cookies_expire() {
    let (a, b) = (Upstream::named("a"), Upstream::named("b"));
    let proxy = proxy(&config("{ cookie: server }", [&a, &b])).await;
    let lasting = cookie_of(&proxy, "a").await;
    assert!(lasting.starts_with("server="));
    proxy
        .reload(&config("{ cookie: server, ttl: 1s }", [&a, &b]))
        .await;
    let brief = tokio::sync::Mutex::new(cookie_of(&proxy, "a").await);
    drain(&proxy, &a).await;
    assert_eq!(reached(&proxy, "").await, "b");
    eventually_async("the cookie expires", || async {
        visit(&proxy, &mut *brief.lock().await).await == "b"
    })
    .await;
    assert_eq!(reached(&proxy, &lasting).await, "a");
}

#[tokio::test]
async fn proxies_with_the_same_key_accept_each_others_cookies() {
    let (a, b) = (Upstream::named("a"), Upstream::named("b"));
    let start = async |key: &str| {
        let runtime = format!(
            "runtime: {{ overload: off, worker_threads: 1, session_keys: [{}] }}\n",
            key.repeat(32)
        );
        proxy(&(config("true", [&a, &b]) + &runtime)).await
    };
    let cookie = cookie_of(&start("k").await, "a").await;
    assert_eq!(reached(&start("k").await, &cookie).await, "a");
    assert_eq!(reached(&start("x").await, &cookie).await, "ab");
}

#[tokio::test]
async fn the_cookie_works_from_other_sites_where_these_may_send_credentials() {
    let app = Upstream::named("app");
    for (credentials, scheme, wanted) in [
        (true, "https", "; SameSite=None; Secure"),
        (false, "https", "; SameSite=Lax; Secure"),
        (true, "http", "; SameSite=Lax"),
    ] {
        let cors = format!("    cors: {{ origins: 'https://app.example', credentials: {credentials} }}\n");
        let config = with(&cors, "    sticky: true\n", &[app.address()]).replace(
            "web: 127.0.0.1:0",
            "web: { address: '127.0.0.1:0', trusted_proxies: 127.0.0.1 }",
        );
        let proxy = proxy(&config).await;
        let answer = get(&proxy, "/", &format!("x-forwarded-proto: {scheme}\r\n")).await;
        let cookie = answer.fields.get("set-cookie").unwrap();
        assert!(cookie.ends_with(wanted), "{cookie}");
    }
}

#[tokio::test]
async fn without_keys_every_proxy_accepts_the_cookie() {
    let (a, b) = (Upstream::named("a"), Upstream::named("b"));
    let cookie = cookie_of(&proxy(&config("true", [&a, &b])).await, "a").await;
    assert!(!cookie.contains("127.0.0.1"), "{cookie}");
    let other = proxy(&config("true", [&b, &a])).await;
    assert_eq!(reached(&other, &cookie).await, "a");
    assert_eq!(reached(&other, "").await, "ab");
}

/// Name of the endpoint that serves a browser, which keeps all cookies.
async fn browse(proxy: &Proxy, path: &str, jar: &mut BTreeMap<String, String>) -> String {
    let cookies: Vec<String> = jar
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    let answer = get(proxy, path, &format!("cookie: {}\r\n", cookies.join("; "))).await;
    for line in answer.fields.all("set-cookie") {
        let (name, value) = line.split(';').next().unwrap().split_once('=').unwrap();
        jar.insert(name.to_owned(), value.to_owned());
    }
    answer.text()
}

#[tokio::test]
async fn weights_divide_the_clients_whichever_clusters_they_have_visited() {
    let (a, b) = (Upstream::named("a"), Upstream::named("b"));
    let split = |weights: &str| {
        format!(
            "listeners: {{ web: '127.0.0.1:0' }}\n\
             routes: [{{ match: {{ path: /assets }}, cluster: a }}, {{ weighted_clusters: {{ {weights} }} }}]\n\
             clusters:\n  a: {{ endpoints: ['{}'], sticky: true }}\n  b: {{ endpoints: ['{}'], sticky: true }}\n",
            a.address(),
            b.address()
        )
    };
    let proxy = proxy(&split("a: 1")).await;
    let mut jars = vec![BTreeMap::new(); 60];
    let mut before = BTreeSet::new();
    for (weights, expected) in [
        ("a: 1, b: 0", 0..=0),
        ("a: 1, b: 1", 10..=50),
        (
            "a: 1, b: { weight: 2, request_headers: { set: { x-b: b } } }",
            20..=59,
        ),
        ("a: 1, b: 99", 50..=60),
        ("a: 0, b: 1", 60..=60),
    ] {
        proxy.reload(&split(weights)).await;
        let mut at_b = BTreeSet::new();
        for (client, jar) in jars.iter_mut().enumerate() {
            let side = browse(&proxy, "/", jar).await;
            assert_eq!(browse(&proxy, "/assets", jar).await, "a");
            assert_eq!(browse(&proxy, "/", jar).await, side, "{weights}");
            at_b.extend((side == "b").then_some(client));
        }
        assert!(expected.contains(&at_b.len()), "{weights}: {}", at_b.len());
        assert!(at_b.is_superset(&before), "{weights}");
        before = at_b;
    }
}
