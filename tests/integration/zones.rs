//! Zones: what the proxy tells the comparison of near and far endpoints, the drain of a zone, and what operators see of both.
//!
//! The shares of requests that stay and leave are tested in virtual time, in `src/core/tests/simulation/generated/zones.rs`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::commands::{run, text};
use crate::status::problem;
use crate::support::client::{ask, get};
use crate::support::proxy::{Proxy, Start, with};
use crate::support::upstream::Upstream;
use crate::support::{eventually_async, soon};

/// A cluster whose endpoints have these further keys, such as `zone: a`.
fn config(endpoints: &[(&Upstream, &str)], cluster: &str) -> String {
    let listed: Vec<String> = endpoints
        .iter()
        .map(|(upstream, keys)| format!("{{ address: '{}', {keys} }}", upstream.address()))
        .collect();
    with("", cluster, &[]).replace("[]", &format!("[{}]", listed.join(", ")))
}

async fn in_zone_a(config: &str) -> Proxy {
    Start::new(config).variable("BELLWETHER_ZONE", "a").start().await
}

/// Runs `bellwether zone`, which must end with `code`, and returns what it has printed.
async fn zone(proxy: &Proxy, arguments: &str, code: i32) -> String {
    let folder = proxy.folder().to_owned();
    let line = format!("zone {arguments} --admin http://{}", proxy.admin());
    let running = tokio::task::spawn_blocking(move || run(&folder, &line.split(' ').collect::<Vec<_>>()));
    let output = soon("the command", running).await.unwrap();
    let printed = text(&output.stdout) + &text(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{arguments}: {printed}");
    printed
}

/// The different bodies of twenty responses, in alphabetical order.
async fn responders(proxy: &Proxy, method: &str) -> String {
    let mut names = BTreeSet::new();
    for _ in 0..20 {
        names.insert(ask(proxy.web(), method, "/", "", b"").await.text());
    }
    names.into_iter().collect()
}

async fn is_back_in_zone_a(proxy: &Proxy) {
    eventually_async("zone a has all of twenty requests", || async {
        responders(proxy, "GET").await == "a"
    })
    .await;
}

/// Responds to every third request with this status.
fn sometimes(status: u16) -> Upstream {
    let requests = Arc::new(AtomicUsize::new(0));
    Upstream::each(move |mut peer| {
        let requests = Arc::clone(&requests);
        async move {
            while peer.request().await?.is_some() {
                let is_third = requests.fetch_add(1, Ordering::Relaxed) % 3 == 2;
                let status = if is_third { status } else { 200 };
                let response = format!("HTTP/1.1 {status} X\r\ncontent-length: 1\r\n\r\na");
                peer.send(response.as_bytes()).await?;
            }
            Ok(())
        }
    })
}

#[tokio::test]
async fn requests_leave_a_zone_with_more_errors_and_status_says_why() {
    let trial = async |status, reason: &str| {
        let (a, b) = (sometimes(status), Upstream::named("b"));
        let proxy = in_zone_a(&config(&[(&a, "zone: a"), (&b, "zone: b")], "")).await;
        eventually_async(reason, || async {
            responders(&proxy, "POST").await;
            proxy.admin_get("/api/v1/overview").await.text().contains(reason)
        })
        .await;
    };
    trial(500, "because more requests fail in this one").await;
    trial(429, "because more requests are rate-limited in this one").await;
    trial(404, "because more requests are rejected in this one").await;
}

#[tokio::test]
async fn status_names_the_zone_only_if_all_failing_endpoints_are_in_it() {
    let (one, other, good) = (Upstream::refuses(), Upstream::refuses(), Upstream::named("good"));
    for (second_zone, is_named) in [("b", true), ("c", false)] {
        let endpoints = format!(
            "[{{ address: '{}', zone: b }}, {{ address: '{}', zone: {second_zone} }}, {{ address: '{}', zone: a }}]",
            one.address(),
            other.address(),
            good.address()
        );
        let checks = "    health_check: { tcp: true, interval: 50ms, timeout: 10s }\n";
        let proxy = in_zone_a(&with("", checks, &[]).replace("[]", &endpoints)).await;
        eventually_async("both are out", || async {
            let found = problem(&proxy, "endpoints_out").await.to_string();
            found.contains("2 of 3 endpoints")
        })
        .await;
        let found = problem(&proxy, "endpoints_out").await.to_string();
        assert_eq!(
            found.contains("All failing endpoints are in zone b"),
            is_named,
            "{found}"
        );
        assert_eq!(found.contains("bellwether zone b drain"), is_named, "{found}");
    }
}

#[tokio::test]
async fn metrics_tell_apart_the_requests_and_bytes_that_cross_zones() {
    let far = Upstream::answers(200, "0123456789");
    let proxy = in_zone_a(&config(&[(&far, "zone: b")], "")).await;
    ask(proxy.web(), "POST", "/", "", b"abc").await;
    eventually_async("the request is counted", || async {
        let metrics = proxy.metrics().await;
        let crossing = ("locality", "other_zone");
        let bytes = |direction| {
            metrics.sum(
                "bellwether_zone_bytes_total",
                &[crossing, ("direction", direction)],
            )
        };
        let counted = [
            metrics.sum("bellwether_zone_attempts_total", &[crossing]),
            bytes("sent"),
            bytes("received"),
            metrics.sum("bellwether_zone_attempts_total", &[("locality", "same_zone")]),
        ];
        counted.map(|count| count as u32) == [1, 3, 10, 0]
    })
    .await;

    let control = in_zone_a(&config(&[(&far, "weight: 1")], "")).await;
    get(control.web(), "/").await;
    assert!(!control.metrics().await.has("bellwether_zone_attempts_total"));
}

#[tokio::test]
async fn a_drain_covers_later_endpoints_and_outlasts_a_reload_and_an_upgrade() {
    let [a, new, b] = ["a", "new", "b"].map(Upstream::named);
    let proxy = in_zone_a(&config(&[(&a, "zone: a"), (&b, "zone: b")], "")).await;
    is_back_in_zone_a(&proxy).await;

    let printed = zone(&proxy, "a drain --wait --reason power", 0).await;
    assert_eq!(
        printed,
        "zone a is drained for 10 min\nnothing is running in zone a any more\n"
    );
    assert_eq!(responders(&proxy, "GET").await, "b");
    assert!(
        problem(&proxy, "zone_drained")
            .await
            .to_string()
            .contains("power")
    );

    let grown = config(&[(&a, "zone: a"), (&new, "zone: a"), (&b, "zone: b")], "");
    proxy.reload(&grown).await;
    assert_eq!(responders(&proxy, "GET").await, "b");
    let (proxy, _) = proxy.replace().await;
    assert_eq!(responders(&proxy, "GET").await, "b");

    zone(&proxy, "a undrain", 0).await;
    eventually_async("zone a is back", || async {
        responders(&proxy, "GET").await == "anew"
    })
    .await;
    assert!(
        zone(&proxy, "a undrain", 1)
            .await
            .contains("no override for zone `a`")
    );
}

#[tokio::test]
async fn a_drain_ends_by_itself() {
    let [a, b] = ["a", "b"].map(Upstream::named);
    let proxy = in_zone_a(&config(&[(&a, "zone: a"), (&b, "zone: b")], "")).await;
    zone(&proxy, "a drain --for 1s", 0).await;
    is_back_in_zone_a(&proxy).await;
}

#[tokio::test]
async fn a_drain_that_would_leave_only_backups_or_nothing_is_refused() {
    let [a, b, backup] = ["a", "b", "backup"].map(Upstream::named);
    let endpoints = [
        (&a, "zone: a"),
        (&b, "zone: b"),
        (&backup, "zone: c, priority: 1"),
    ];
    let proxy = in_zone_a(&config(&endpoints, "")).await;
    assert!(zone(&proxy, "A drain", 1).await.contains("zones: a, b, c"));

    zone(&proxy, "b drain", 0).await;
    let refusal = zone(&proxy, "a drain", 1).await;
    assert!(
        refusal.contains("no healthy endpoint for `app`") && refusal.contains("--force"),
        "{refusal}"
    );
    assert_eq!(responders(&proxy, "POST").await, "a");

    assert!(
        zone(&proxy, "a drain --force", 0)
            .await
            .contains("app keeps using it")
    );
    assert!(!responders(&proxy, "POST").await.contains("backup"));
    problem(&proxy, "zone_drain_refused").await;
}

#[tokio::test]
async fn a_zone_that_is_drained_by_the_setting_serves_when_nothing_else_does() {
    let [a, b] = ["a", "b"].map(Upstream::named);
    let proxy = in_zone_a(&config(
        &[(&a, "zone: a"), (&b, "zone: b")],
        "    drain_zones: a\n",
    ))
    .await;
    assert_eq!(responders(&proxy, "POST").await, "b");
    problem(&proxy, "drain_zones").await;

    b.stopped().await;
    eventually_async("the drained zone takes over", || async {
        responders(&proxy, "POST").await == "a"
    })
    .await;
    eventually_async("the status says so, and nothing of panic mode", || async {
        responders(&proxy, "POST").await;
        let overview = proxy.admin_get("/api/v1/overview").await.text();
        overview.contains("Sends the traffic to a drained zone") && !overview.contains("Panic mode is")
    })
    .await;
}

#[tokio::test]
async fn no_retry_goes_to_a_drained_zone() {
    for (drain, is_used) in [("", true), ("    drain_zones: c\n", false)] {
        let (a, b) = (Upstream::named("a"), Upstream::answers(502, "b"));
        let proxy = in_zone_a(&config(&[(&a, "zone: c"), (&b, "zone: b")], drain)).await;
        responders(&proxy, "PUT").await;
        assert_eq!(!a.received().is_empty(), is_used);
    }
}

#[tokio::test]
async fn a_drain_says_that_sticky_clients_stay() {
    let [a, b] = ["a", "b"].map(Upstream::named);
    let proxy = in_zone_a(&config(&[(&a, "zone: a"), (&b, "zone: b")], "    sticky: true\n")).await;
    let printed = zone(&proxy, "a drain", 0).await;
    assert!(
        printed.contains("clients of app with a sticky session stay"),
        "{printed}"
    );
}

#[tokio::test]
async fn reads_prefer_a_near_replica_and_a_drained_leader_keeps_the_writes() {
    let [leader, a, c] = ["leader", "a", "c"].map(Upstream::named);
    let endpoints = [
        (&leader, "zone: b, role: leader"),
        (&a, "zone: a, role: replica"),
        (&c, "zone: c, role: replica"),
    ];
    let replicated = config(&endpoints, "    leader: { static: true }\n    heartbeat: off\n");
    let proxy = in_zone_a(&replicated.replace(
        "  - cluster: app\n",
        "  - cluster: app\n    consistency: eventual\n",
    ))
    .await;
    is_back_in_zone_a(&proxy).await;

    assert!(
        zone(&proxy, "b drain", 0)
            .await
            .contains("the leader of app is in it")
    );
    zone(&proxy, "a drain", 0).await;
    assert_eq!(responders(&proxy, "POST").await, "leader");
    assert_eq!(responders(&proxy, "GET").await, "c");
}
