//! The metrics, the status and the circuit breaker tell the same story.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::status::problem;
use crate::support::client::{Client, get};
use crate::support::eventually_async;
use crate::support::grpc::{GrpcClient, GrpcUpstream, say};
use crate::support::proxy::{Proxy, proxy, to, with};
use crate::support::upstream::Upstream;

const PATIENCE: Duration = Duration::from_secs(1);
const SENSITIVE: &str = "    circuit_breaker: { consecutive_failures: 2, open_duration: 1m }\n";
const FALLBACK: &str =
    "    fallback: { when: breaker_open, direct_response: { status: 200, body: sorry } }\n";

/// Never answers `/hang`, answers `/slow` after four seconds, and everything else at once.
fn service() -> Upstream {
    Upstream::each(|mut peer| async move {
        while let Some(request) = peer.request().await? {
            match &*request.target {
                "/hang" => std::future::pending().await,
                "/slow" => sleep(4 * PATIENCE).await,
                _ => {}
            }
            peer.answer(&request, 200, "", b"page").await?;
        }
        Ok(())
    })
}

/// Starts a client ten times a second, until it is dropped.
fn repeat<F: Future<Output = ()> + Send + 'static>(client: impl Fn() -> F + Send + 'static) -> JoinSet<()> {
    let mut load = JoinSet::new();
    load.spawn(async move {
        let mut clients = JoinSet::new();
        loop {
            clients.spawn(client());
            sleep(Duration::from_millis(100)).await;
        }
    });
    load
}

/// Clients that send this head, and leave after a second.
fn impatient(proxy: &Proxy, head: &'static str) -> JoinSet<()> {
    let web = proxy.web();
    repeat(move || async move {
        let mut client = Client::connect(web).await;
        client.send(format!("{head}\r\nhost: a\r\n\r\n")).await;
        sleep(PATIENCE).await;
    })
}

async fn reaches(proxy: &Proxy, name: &str, labels: &[(&str, &str)], least: f64) {
    eventually_async(&format!("{name} {labels:?}"), || async {
        proxy.metrics().await.sum(name, labels) >= least
    })
    .await;
}

async fn acts(proxy: &Proxy, id: &str, off: &str) {
    eventually_async(id, || async {
        proxy.admin_get("/api/v1/overview").await.json()["protections"][id]["off"] == off
    })
    .await;
}

#[tokio::test]
async fn a_hang_that_all_clients_leave_is_a_failure_and_brings_the_fallback() {
    let trial = async |breaker: &str| {
        let service = service();
        let proxy = proxy(&with(&format!("{breaker}{FALLBACK}"), "", &[service.address()])).await;
        assert_eq!(get(proxy.web(), "/").await.status, 200);
        assert_eq!(
            proxy
                .metrics()
                .await
                .sum("bellwether_problems", &[("subject", "app")]),
            0.0
        );
        let _load = impatient(&proxy, "GET /hang HTTP/1.1");
        reaches(
            &proxy,
            "bellwether_problems",
            &[("subject", "app"), ("severity", "refusing")],
            1.0,
        )
        .await;
        reaches(
            &proxy,
            "bellwether_requests_total",
            &[("code", "499"), ("outcome", "failure")],
            2.0,
        )
        .await;
        reaches(&proxy, "bellwether_fallbacks_total", &[], 1.0).await;
        acts(&proxy, "circuit_breaker/route-1", "circuit_breaker: off").await;
    };
    tokio::join!(
        trial(""),
        trial(SENSITIVE),
        trial("    circuit_breaker: { failure_rate: 50%, min_requests: 5 }\n")
    );
}

#[tokio::test]
async fn grpc_calls_that_are_cancelled_or_expire_in_a_hang_open_the_breaker() {
    let trial = async |deadline: Option<Duration>| {
        let server = GrpcUpstream::start();
        let proxy = proxy(&with(SENSITIVE, "", &[server.address()])).await;
        let web = proxy.web();
        let mut first = GrpcClient::connect(web).await;
        first
            .one("/test.Echo/One", tonic::Request::new(say("", 0)))
            .await
            .expect("it works");
        first
            .one("/test.Echo/Absent", tonic::Request::new(say("", 0)))
            .await
            .expect_err("no such method");
        reaches(
            &proxy,
            "bellwether_grpc_errors_total",
            &[("grpc_status", "12")],
            1.0,
        )
        .await;
        let _load = repeat(move || async move {
            let mut call = tonic::Request::new(say("", 0));
            if let Some(deadline) = deadline {
                call.set_timeout(deadline);
            }
            let mut client = GrpcClient::connect(web).await;
            drop(timeout(PATIENCE, client.one("/test.Echo/Hang", call)).await);
        });
        reaches(&proxy, "bellwether_breaker_state", &[("state", "open")], 1.0).await;
        reaches(
            &proxy,
            "bellwether_requests_total",
            &[("outcome", "failure")],
            2.0,
        )
        .await;
    };
    tokio::join!(trial(None), trial(Some(Duration::from_millis(400))));
}

#[tokio::test]
async fn long_polls_impatient_clients_and_slow_uploads_are_no_failures() {
    let trial = async |first: &str, head, beside: Option<&'static str>| {
        let service = service();
        let other = "routes:\n  - { name: other, match: { path: /other }, cluster: app }\n";
        let proxy = proxy(&with(SENSITIVE, "", &[service.address()]).replace("routes:\n", other)).await;
        assert_eq!(get(proxy.web(), first).await.status, 200);
        let _loads = (
            impatient(&proxy, head),
            beside.map(|head| impatient(&proxy, head)),
        );
        reaches(
            &proxy,
            "bellwether_requests_total",
            &[("outcome", "ignored")],
            50.0,
        )
        .await;
        let metrics = proxy.metrics().await;
        assert_eq!(
            metrics.sum("bellwether_requests_total", &[("outcome", "failure")]),
            0.0,
            "{head}"
        );
        assert_eq!(
            metrics.sum("bellwether_breaker_transitions_total", &[]),
            0.0,
            "{head}"
        );
    };
    tokio::join!(
        trial("/", "GET /hang HTTP/1.1", Some("GET / HTTP/1.1")),
        trial("/other", "GET /hang HTTP/1.1", Some("GET /other HTTP/1.1")),
        trial("/slow", "GET /slow HTTP/1.1", None),
        trial("/", "POST / HTTP/1.1\r\ncontent-length: 9", None),
    );
}

#[tokio::test]
async fn gauges_follow_a_breaker_at_once_and_end_with_their_subjects() {
    let broken = Upstream::answers(500, "");
    let config = with(&format!("    name: app\n{SENSITIVE}"), "", &[broken.address()]);
    let proxy = proxy(&config).await;
    // This connection holds the first configuration.
    let mut client = Client::connect(proxy.web()).await;
    for status in [500, 500, 503] {
        assert_eq!(client.get("/").await.status, status);
    }
    let before = proxy.metrics().await;
    assert_eq!(before.sum("bellwether_breaker_state", &[("state", "open")]), 1.0);
    reaches(&proxy, "bellwether_problems", &[("kind", "breaker_open")], 1.0).await;
    proxy.reload(&config.replace("app", "new")).await;
    let after = proxy.metrics().await;
    for (gauge, label) in [
        ("bellwether_breaker_state", "route"),
        ("bellwether_endpoints", "cluster"),
        ("bellwether_endpoint_weight", "cluster"),
    ] {
        assert_eq!(before.sum(gauge, &[(label, "app")]), 1.0, "{gauge}");
        assert_eq!(after.sum(gauge, &[(label, "app")]), 0.0, "{gauge}");
    }
    assert_eq!(after.sum("bellwether_requests_total", &[("route", "app")]), 3.0);
    eventually_async("the problem ends", || async {
        proxy
            .metrics()
            .await
            .sum("bellwether_problems", &[("subject", "app")])
            == 0.0
    })
    .await;
}

#[tokio::test]
async fn an_idle_service_is_down_if_its_check_gets_503_but_not_if_it_gets_404() {
    let status = Arc::new(AtomicU16::new(503));
    let shared = Arc::clone(&status);
    let service = Upstream::each(move |mut peer| {
        let status = Arc::clone(&shared);
        async move {
            while let Some(request) = peer.request().await? {
                peer.answer(&request, status.load(Ordering::SeqCst), "", b"")
                    .await?;
            }
            Ok(())
        }
    });
    let check = "    health_check: { path: /health, interval: 100ms }\n";
    let proxy = proxy(&with("", check, &[service.address()])).await;
    assert_eq!(problem(&proxy, "down").await["state"], "refusing");
    status.store(404, Ordering::SeqCst);
    let found = problem(&proxy, "endpoints_out").await;
    assert_eq!(found["state"], "covered");
    acts(&proxy, "panic/app", "panic: off").await;
    let overview = proxy.admin_get("/api/v1/overview").await.json();
    assert_eq!(
        overview["protections"]["panic/app"]["without"],
        "With `panic: off`, these requests would be refused with 503."
    );
}

#[tokio::test]
async fn an_order_for_a_breaker_keeps_its_reason_at_a_replacement() {
    let service = service();
    let proxy = proxy(&to(&[service.address()])).await;
    let order = r#"{"state": "open", "reason": "migration"}"#;
    let answer = proxy.admin_ask("PUT", "/api/v1/breakers/route-1", order).await;
    assert_eq!(answer.status, 200);
    let (proxy, _) = proxy.replace().await;
    assert_eq!(
        problem(&proxy, "forced_open").await["why"],
        "An operator set this override: \"migration\"."
    );
}

#[tokio::test]
async fn protections_are_listed_with_their_keys_while_they_act() {
    let good = service();
    let fresh = service();
    let bad = Upstream::answers(503, "");
    let dead = Upstream::refuses();
    let trial = async |config: String, head, id, off| {
        let proxy = proxy(&to(&[good.address()])).await;
        assert!(
            proxy.admin_get("/api/v1/overview").await.json()["protections"]
                .get(id)
                .is_none()
        );
        proxy.reload(&config).await;
        let _load = impatient(&proxy, head);
        acts(&proxy, id, off).await;
    };
    let page = "GET / HTTP/1.1";
    let even = "    load_balancing: round_robin\n    slow_start: off\n";
    let limit = "    limits: { max_in_flight: 1, max_queue: 0 }\n";
    let budget = format!("{even}    retry_budget: {{ percent: 1%, min_per_second: 0 }}\n");
    let zones = format!(
        "[{{ address: '{}', zone: a }}, {{ address: '{}', zone: b }}]",
        dead.address(),
        good.address()
    );
    let zoned = to(&[]).replace("[]", &zones) + "runtime:\n  overload: off\n  worker_threads: 2\n  zone: a\n";
    tokio::join!(
        trial(
            with("", even, &[good.address(), dead.address()]),
            page,
            "ejection/app",
            "outlier_detection: off"
        ),
        trial(
            with("", "    slow_start: 10s\n", &[good.address(), fresh.address()]),
            page,
            "slow_start/app",
            "slow_start: off"
        ),
        trial(
            to(&[dead.address()]),
            page,
            "restart_wait/app",
            "limits.max_queue: 0"
        ),
        trial(
            with("", limit, &[good.address()]),
            "GET /hang HTTP/1.1",
            "queue/route-1",
            "limits.max_in_flight: off"
        ),
        trial(
            with(
                "",
                &limit.replace("max_in_flight", "max_in_flight_per_endpoint"),
                &[good.address()]
            ),
            "GET /hang HTTP/1.1",
            "queue/route-1",
            "limits.max_in_flight_per_endpoint: off"
        ),
        trial(
            with(
                "    max_in_flight: 1\n",
                "    limits: { max_in_flight: 100 }\n",
                &[good.address()]
            ),
            "GET /hang HTTP/1.1",
            "queue/route-1",
            "max_in_flight: off"
        ),
        trial(
            with("", &budget, &[good.address(), bad.address()]),
            page,
            "retry_budget/route-1",
            "retry_budget: off"
        ),
        trial(zoned, page, "zone_spill/app", "load_balancing.zone_aware: false"),
    );
}
