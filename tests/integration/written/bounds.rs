//! Bounds of the automatic protections, each beside a control.

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use super::lab::{Count, Lab, Script, config};
use crate::support::client::{ask, get};
use crate::support::{eventually, eventually_async};

#[tokio::test]
async fn the_errors_of_one_client_open_no_breaker_without_thresholds() {
    let hits = async |script: &'static [Script]| {
        Lab::start("retry: off, circuit_breaker: { mode: enforce }", script)
            .await
            .count(Count::PacedHits(60, 50))
            .await
    };
    let (bad_records, unavailable) = tokio::join!(hits(&["e"]), hits(&["u"]));
    assert_eq!(bad_records, 60);
    assert!(unavailable < 60);
}

#[tokio::test]
async fn quick_errors_win_no_more_than_their_share() {
    let hits = async |scripts: &'static [Script]| {
        let lab = Lab::start("", scripts).await;
        futures_util::future::join_all((0..30).map(|_| lab.count(Count::Hits(12)))).await;
        lab.services[0].upstream.requests()
    };
    let (errors, successes) = tokio::join!(hits(&["n", "s"]), hits(&[".", "s"]));
    assert!(errors < 250 && successes > 280, "{errors} and {successes} of 360");
}

#[tokio::test]
async fn a_standby_gets_no_write_unless_panic_is_written() {
    let writes = async |keys: &str| {
        let lab = Lab::start(
            &format!("| health_check: {{ path: /primary, interval: 20ms }}, {keys}"),
            &[".", "n"],
        )
        .await;
        let [primary, standby] = [0, 1].map(|index| &lab.services[index].upstream);
        eventually("both are checked", || {
            primary.requests().min(standby.requests()) > 3
        })
        .await;
        primary.stopped().await;
        ask(lab.proxy.web(), "POST", "/", "", b"x").await;
        assert_eq!(get(lab.proxy.web(), "/").await.status, 404, "reads go there");
        standby
            .received()
            .iter()
            .filter(|request| request.method == "POST")
            .count()
    };
    assert_eq!(tokio::join!(writes(""), writes("panic: { to: all }")), (0, 1));
}

#[tokio::test]
async fn an_unhealthy_endpoint_gets_neither_the_first_requests_nor_retries() {
    // The second check of a healthy endpoint comes at a random point of the interval, and would count as a request.
    let keys = "retry: 3, circuit_breaker: off | load_balancing: round_robin, health_check: { path: /, interval: 500h }";
    let lab = Lab::start(keys, &["n", ".uu.u."]).await;
    lab.proxy.ready().await;
    assert_eq!(lab.count(Count::Hits(6)).await, 1, "only its check");
    assert_eq!(lab.services[1].upstream.requests(), 10);
}

#[tokio::test]
async fn a_backup_gets_nothing_while_the_primary_is_only_busy() {
    for (priority, expected) in [(1, 0), (0, 2)] {
        let keys =
            format!("| limits: {{ max_in_flight_per_endpoint: 2, max_queue: 0 }} | priority: {priority}");
        let lab = Lab::start(&keys, &["h", "h"]).await;
        let post = |_| ask(lab.proxy.web(), "POST", "/", "", b"");
        let mut waiting: FuturesUnordered<_> = (0..6).map(post).collect();
        for _ in 0..4 - expected {
            assert_eq!(waiting.next().await.expect("a refusal").status, 503);
        }
        let hits = || [0, 1].map(|index| lab.services[index].upstream.requests());
        eventually("the others have arrived", || hits() == [expected, 2]).await;
    }
}

#[tokio::test]
async fn a_raised_limit_admits_those_that_wait() {
    let keys = |limit| format!("timeout: 5m | limits: {{ max_in_flight: {limit}, queue_timeout: 4m }}");
    let lab = Lab::start(&keys(1), &["h."]).await;
    let mut waiting: FuturesUnordered<_> = (0..2).map(|_| tokio::spawn(get(lab.proxy.web(), "/"))).collect();
    eventually_async("one waits", || async {
        lab.proxy
            .metrics()
            .await
            .sum("bellwether_upstream_queue_length", &[])
            == 1.0
    })
    .await;
    lab.proxy.reload(&config(&keys(2), &lab.services)).await;
    assert_eq!(waiting.next().await.expect("two").expect("an answer").status, 200);
}

#[tokio::test]
async fn a_backup_serves_while_the_places_of_the_primary_hang() {
    let keys = "retry: off | limits: { max_in_flight_per_endpoint: 1, queue_timeout: 50s } | priority: 1";
    let lab = Lab::start(keys, &[".", "h"]).await;
    eventually_async("the backup serves", || async {
        tokio::spawn(get(lab.proxy.web(), "/"));
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        lab.services[0].upstream.requests() > 5
    })
    .await;
    assert_eq!(lab.services[1].upstream.requests(), 1);
}

#[tokio::test]
async fn an_endpoint_that_a_written_rule_has_ejected_gets_no_retry() {
    let keys = "retry: { retry_on: 5xx }, circuit_breaker: off | load_balancing: round_robin, outlier_detection: { consecutive_5xx: 2, base_ejection_time: 1m }";
    let lab = Lab::start(keys, &["e", "....u.u.u."]).await;
    assert_eq!(lab.count(Count::Hits(10)).await, 2);
    assert_eq!(lab.services[1].upstream.requests(), 13);
}

#[tokio::test]
async fn an_unhealthy_endpoint_gets_retries_when_the_healthy_one_fails_everything() {
    let lab = Lab::start(
        "circuit_breaker: off | health_check: { path: /, interval: 1h }",
        &["n.", ".u"],
    )
    .await;
    lab.proxy.ready().await;
    assert_eq!(lab.count(Count::Hits(2)).await, 1, "only its check");
    assert!(lab.count(Count::Hits(6)).await >= 6);
}
