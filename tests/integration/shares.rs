//! Shares of a route's requests: edits and statuses in `weighted_clusters`, several mirrors, and a cluster without endpoints.

use std::collections::BTreeSet;

use crate::support::client::{ask, get};
use crate::support::eventually;
use crate::support::proxy::{proxy, to};
use crate::support::upstream::Upstream;

fn config(route: &str, clusters: &[(&str, &Upstream)]) -> String {
    let mut text = format!("listeners: {{ web: 127.0.0.1:0 }}\nroutes:\n  - {{ {route} }}\nclusters:\n");
    for (name, upstream) in clusters {
        text += &format!("  {name}: {{ endpoints: [{}] }}\n", upstream.address());
    }
    text
}

#[tokio::test]
async fn each_share_has_its_own_edits_or_its_status() {
    let (a, b) = (Upstream::answers(200, "a"), Upstream::answers(200, "b"));
    let route = "request_headers: { set: { x-who: route, x-route: here } }, response_headers: { set: { x-from: route } }, \
        weighted_clusters: { gone: { weight: 1, status: 500 }, a: 1, never: { weight: 0, status: 404 }, b: { weight: 1, \
        request_headers: { set: { x-who: '{cluster}', x-forwarded-proto: https }, remove: x-secret }, \
        response_headers: { set: { x-from: '{host}' } } } }";
    let proxy = proxy(&config(route, &[("a", &a), ("b", &b)])).await;
    let mut seen = BTreeSet::new();
    for _ in 0..60 {
        let answer = ask(proxy.web(), "GET", "/", "x-secret: 1\r\n", b"").await;
        let from = answer.fields.get("x-from").unwrap_or_default();
        seen.insert(format!("{} {} {from}", answer.status, answer.text()));
    }
    assert_eq!(
        Vec::from_iter(seen),
        ["200 a route", "200 b test.example", "500  route"]
    );
    let sent = |upstream: &Upstream| {
        let fields = upstream.last().fields;
        ["x-who", "x-route", "x-forwarded-proto", "x-secret"]
            .map(|name| fields.get(name).unwrap_or("-").to_owned())
    };
    assert_eq!(sent(&a), ["route", "here", "http", "1"]);
    assert_eq!(sent(&b), ["b", "here", "https", "-"]);
    let explained = proxy
        .admin_post("/api/v1/explain", r#"{"url": "http://a/"}"#)
        .await
        .json();
    assert_eq!(explained["route"]["action"]["statuses"][0]["status"], 500);
}

#[tokio::test]
async fn a_fallback_gets_no_edits_of_the_share_that_failed() {
    let spare = Upstream::answers(200, "spare");
    let route = "fallback: { cluster: spare }, \
        weighted_clusters: { none: { weight: 1, request_headers: { set: { x-key: secret } } } }";
    let proxy = proxy(&(config(route, &[("spare", &spare)]) + "  none: { endpoints: [] }\n")).await;
    assert_eq!(get(proxy.web(), "/").await.text(), "spare");
    assert_eq!(spare.only().fields.get("x-key"), None);
}

#[tokio::test]
async fn every_mirror_gets_its_share_of_copies() {
    let [app, a, b, c] = ["app", "a", "b", "c"].map(|name| Upstream::answers(200, name));
    let route = "cluster: app, mirror: [{ cluster: c, percent: 0% }, { cluster: a }, { cluster: b }]";
    let proxy = proxy(&config(route, &[("app", &app), ("a", &a), ("b", &b), ("c", &c)])).await;
    assert_eq!(ask(proxy.web(), "POST", "/", "", b"order").await.text(), "app");
    eventually("both have a copy", || a.requests() == 1 && b.requests() == 1).await;
    assert_eq!(c.connections(), 0);
}

#[tokio::test]
async fn a_cluster_may_have_no_endpoints_for_a_while() {
    let app = Upstream::answers(200, "app");
    let proxy = proxy(&to(&[])).await;
    assert!(proxy.stderr().contains("W0507"), "{}", proxy.stderr());
    assert_eq!(proxy.admin_get("/readyz").await.status, 200);
    get(proxy.web(), "/").await.is_refusal(503, "no_endpoint");
    proxy.reload(&to(&[app.address()])).await;
    assert_eq!(get(proxy.web(), "/").await.status, 200);
    proxy.reload(&to(&[])).await;
    get(proxy.web(), "/").await.is_refusal(503, "no_endpoint");
}
