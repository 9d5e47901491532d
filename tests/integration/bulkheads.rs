//! Configured limits as bulkheads: they bound the work at a server, and keep one operation or caller from starving the others.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::support::client::{Client, ask, get, request};
use crate::support::proxy::{Proxy, proxy, with};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async};

/// A wait that is no quick change of mind.
const PATIENCE: Duration = Duration::from_millis(1100);

/// What a server does when it is told that the client of a stuck request has left.
#[derive(Clone, Copy, PartialEq)]
enum WhenTold {
    GoesOn,
    Closes,
}

/// Responds at once, except to requests with `x-stuck`, of which each needs a permit to finish.
struct Server {
    upstream: Upstream,
    finishes: Arc<Semaphore>,
    told: Arc<AtomicUsize>,
}

impl Server {
    fn start(when_told: WhenTold) -> Self {
        let (finishes, told) = (Arc::new(Semaphore::new(0)), Arc::new(AtomicUsize::new(0)));
        let shared = (Arc::clone(&finishes), Arc::clone(&told));
        let upstream = Upstream::each(move |mut peer| {
            let (finishes, told) = shared.clone();
            async move {
                while let Some(request) = peer.request().await? {
                    if request.fields.has("x-stuck") {
                        tokio::select! {
                            permit = finishes.acquire() => permit.unwrap().forget(),
                            _ = peer.head() => {
                                told.fetch_add(1, Ordering::SeqCst);
                                if when_told == WhenTold::Closes {
                                    return Ok(());
                                }
                                finishes.acquire().await.unwrap().forget();
                            }
                        }
                    }
                    // The proxy may have stopped waiting.
                    drop(peer.answer(&request, 200, "", b"ok").await);
                }
                Ok(())
            }
        });
        Self {
            upstream,
            finishes,
            told,
        }
    }

    async fn behind(&self, route: &str, cluster: &str) -> Proxy {
        proxy(&with(route, cluster, &[self.upstream.address()])).await
    }

    /// Sends a request that gets stuck at the server.
    async fn stick(&self, proxy: &Proxy, path: &str, fields: &str) -> Client {
        let before = self.upstream.requests();
        let client = send(proxy, path, fields).await;
        eventually("the request is at the server", || {
            self.upstream.requests() > before
        })
        .await;
        client
    }

    async fn is_told(&self, times: usize) {
        eventually("the server is told", || self.told.load(Ordering::SeqCst) == times).await;
    }
}

/// Sends a GET that will get stuck, or a POST if the path ends with `/new`.
async fn send(proxy: &Proxy, path: &str, fields: &str) -> Client {
    let method = if path.ends_with("/new") { "POST" } else { "GET" };
    let mut client = Client::connect(proxy.web()).await;
    let fields = format!("x-stuck: 1\r\n{fields}");
    client.send(request(method, path, &fields, b"")).await;
    client
}

async fn queue_holds(proxy: &Proxy, count: u32) {
    eventually_async("requests wait in the proxy", || async {
        proxy.metrics().await.sum("bellwether_upstream_queue_length", &[]) == f64::from(count)
    })
    .await;
}

async fn is_served_again(proxy: &Proxy, path: &str) {
    eventually_async("the slot is free", || async {
        get(proxy.web(), path).await.status == 200
    })
    .await;
}

#[tokio::test]
async fn an_abandoned_request_keeps_its_slot_until_the_server_has_finished() {
    for (route, cluster) in [
        ("    max_in_flight: 1\n", ""),
        ("", "    limits: { max_in_flight: 1, max_queue: 0 }\n"),
        (
            "",
            "    limits: { max_in_flight_per_endpoint: 1, max_queue: 0 }\n",
        ),
    ] {
        let server = Server::start(WhenTold::GoesOn);
        let proxy = server.behind(route, cluster).await;
        drop(server.stick(&proxy, "/pay", "").await);
        server.is_told(1).await;
        get(proxy.web(), "/page").await.is_refusal(503, "overflow");
        server.finishes.add_permits(1);
        is_served_again(&proxy, "/page").await;
    }
}

#[tokio::test]
async fn a_request_that_has_timed_out_keeps_its_slot_too() {
    let server = Server::start(WhenTold::GoesOn);
    let route = "    max_in_flight: 1\n    timeout: 500ms\n    retry: off\n";
    let proxy = server.behind(route, "").await;
    let mut client = server.stick(&proxy, "/pay", "").await;
    client.answer().await.is_refusal(504, "upstream_timeout");
    server.is_told(1).await;
    get(proxy.web(), "/page").await.is_refusal(503, "overflow");
    server.finishes.add_permits(1);
    is_served_again(&proxy, "/page").await;
}

#[tokio::test]
async fn a_server_that_closes_the_connection_frees_the_slot_for_other_operations() {
    let server = Server::start(WhenTold::Closes);
    let proxy = server
        .behind("", "    limits: { max_in_flight: 1, max_queue: 0 }\n")
        .await;
    let client = server.stick(&proxy, "/pay", "").await;
    sleep(PATIENCE).await;
    drop(client);
    is_served_again(&proxy, "/page").await;
}

#[tokio::test]
async fn a_route_whose_reads_may_still_be_running_is_only_probed() {
    is_only_probed("/pay").await;
}

#[tokio::test]
async fn a_route_whose_writes_may_still_be_running_is_only_probed() {
    is_only_probed("/pay/new").await;
}

async fn is_only_probed(path: &str) {
    let server = Server::start(WhenTold::Closes);
    let proxy = server
        .behind("    max_in_flight: 2\n    circuit_breaker: off\n", "")
        .await;
    let clients = [
        server.stick(&proxy, path, "").await,
        server.stick(&proxy, path, "").await,
    ];
    sleep(3 * PATIENCE).await;
    drop(clients);
    server.is_told(2).await;
    eventually_async("the proxy has seen both connections close", || async {
        proxy.metrics().await.sum("bellwether_upstream_connections", &[]) == 0.0
    })
    .await;
    let mut probe = server.stick(&proxy, path, "").await;
    get(proxy.web(), path).await.is_refusal(503, "overflow");
    server.finishes.add_permits(1);
    assert_eq!(probe.answer().await.status, 200);
    let _both = [
        server.stick(&proxy, path, "").await,
        server.stick(&proxy, path, "").await,
    ];
}

#[tokio::test]
async fn an_operation_that_hangs_leaves_half_of_the_slots_to_the_others() {
    let server = Server::start(WhenTold::GoesOn);
    let proxy = server
        .behind("", "    limits: { max_in_flight: 4, queue_timeout: 1m }\n")
        .await;
    assert_eq!(get(proxy.web(), "/pay").await.status, 200);
    let mut stuck = vec![
        server.stick(&proxy, "/pay", "").await,
        server.stick(&proxy, "/pay", "").await,
    ];
    sleep(2 * PATIENCE).await;
    // As long as it is the only operation, it may have every slot.
    stuck.push(server.stick(&proxy, "/pay", "").await);
    assert_eq!(get(proxy.web(), "/page").await.status, 200);
    stuck.push(send(&proxy, "/pay", "").await);
    queue_holds(&proxy, 1).await;
    assert_eq!(get(proxy.web(), "/page").await.status, 200);
    assert_eq!(server.upstream.requests(), 6);

    server.finishes.add_permits(4);
    for client in &mut stuck {
        assert_eq!(client.answer().await.status, 200);
    }
}

#[tokio::test]
async fn operations_that_hang_share_one_half_and_status_names_them() {
    for (paths, next, names) in [
        (["/pay/1", "/pay/new"], "/pay/2", "GET /pay/{id}, POST /pay/new"),
        (
            ["/users/alice", "/users/bob"],
            "/users/carol",
            "GET /users/alice, GET /users/bob",
        ),
    ] {
        let server = Server::start(WhenTold::GoesOn);
        let proxy = server
            .behind("", "    limits: { max_in_flight_per_endpoint: 4 }\n")
            .await;
        let _stuck = [
            server.stick(&proxy, paths[0], "").await,
            server.stick(&proxy, paths[1], "").await,
        ];
        sleep(PATIENCE).await;
        eventually_async("the status names the operations", || async {
            assert_eq!(get(proxy.web(), "/page").await.status, 200);
            let (before, mut waiting) = (server.upstream.requests(), Vec::new());
            for _ in 0..8 {
                waiting.push(send(&proxy, next, "").await);
            }
            sleep(PATIENCE).await;
            assert_eq!(server.upstream.requests(), before, "{next} is held back");
            waiting.truncate(1);
            queue_holds(&proxy, 1).await;
            let overview: Value = proxy.admin_get("/api/v1/overview").await.json();
            let problem = &overview["problems"]["service/app"];
            problem["why"].as_str().is_some_and(|why| why.contains(names))
                && problem["you"]
                    .as_str()
                    .is_some_and(|you| you.contains("overdue operations"))
        })
        .await;
    }
}

#[tokio::test]
async fn requests_wait_in_order_of_arrival_until_clients_give_up() {
    for timeout in ["", ", queue_timeout: 1m"] {
        let server = Server::start(WhenTold::GoesOn);
        let proxy = server
            .behind(
                "",
                &format!("    limits: {{ max_in_flight_per_endpoint: 1{timeout} }}\n"),
            )
            .await;
        let mut clients = vec![server.stick(&proxy, "/items/0", "").await];
        for number in 1..=8 {
            clients.push(send(&proxy, "/items/1", &format!("x-number: {number}\r\n")).await);
            queue_holds(&proxy, number).await;
        }
        sleep(PATIENCE).await;
        let next_is = async |number| {
            let before = server.upstream.requests();
            server.finishes.add_permits(1);
            eventually("the next request is sent", || server.upstream.requests() > before).await;
            assert_eq!(
                server.upstream.last().fields.get("x-number"),
                Some(number),
                "{timeout}"
            );
        };
        next_is("1").await;
        clients.drain(2..6);
        queue_holds(&proxy, 3).await;
        next_is("8").await;
    }
}

#[tokio::test]
async fn a_long_wait_changes_the_order_only_if_the_queue_is_full() {
    for (max_queue, order) in [(3, ["1", "3", "2"]), (4, ["1", "2", "3"])] {
        let server = Server::start(WhenTold::GoesOn);
        let limits = format!("    limits: {{ max_in_flight_per_endpoint: 1, max_queue: {max_queue} }}\n");
        let proxy = server.behind("", &limits).await;
        let mut clients = vec![server.stick(&proxy, "/items/0", "").await];
        for number in 1..=3 {
            clients.push(send(&proxy, "/items/1", &format!("x-number: {number}\r\n")).await);
            queue_holds(&proxy, number).await;
        }
        sleep(3 * PATIENCE).await;
        for number in order {
            let before = server.upstream.requests();
            server.finishes.add_permits(1);
            eventually("the next request is sent", || server.upstream.requests() > before).await;
            assert_eq!(server.upstream.last().fields.get("x-number"), Some(number));
        }
    }
}

#[tokio::test]
async fn requests_that_hang_at_a_frozen_endpoint_do_not_hold_back_those_for_another() {
    let (frozen, healthy) = (Upstream::stalls(), Upstream::named("healthy"));
    let cluster = "    limits: { max_in_flight_per_endpoint: 2, max_queue: 0 }\n    load_balancing: round_robin\n    \
                   outlier_detection: off\n";
    let endpoints = [frozen.address(), healthy.address()];
    let proxy = proxy(&with("    retry: off\n", cluster, &endpoints)).await;
    let mut clients = Vec::new();
    while frozen.requests() < 2 {
        clients.push(send(&proxy, "/page", "").await);
        eventually("the request is at a server", || {
            frozen.requests() + healthy.requests() == clients.len()
        })
        .await;
    }
    sleep(3 * PATIENCE).await;
    for path in ["/other", "/page", "/other", "/page"] {
        assert_eq!(get(proxy.web(), path).await.text(), "healthy");
    }
}

#[tokio::test]
async fn an_operation_that_hangs_at_one_endpoint_goes_on_at_another() {
    let (stalling, healthy) = (Server::start(WhenTold::GoesOn), Upstream::named("healthy"));
    let cluster = "    limits: { max_in_flight: 6, max_queue: 0 }\n    load_balancing: round_robin\n    \
                   outlier_detection: off\n";
    let endpoints = [stalling.upstream.address(), healthy.address()];
    let proxy = proxy(&with("    retry: off\n", cluster, &endpoints)).await;
    let mut clients = Vec::new();
    while stalling.upstream.requests() < 3 {
        clients.push(send(&proxy, "/page", "").await);
        eventually("the request is at a server", || {
            stalling.upstream.requests() + healthy.requests() == clients.len()
        })
        .await;
    }
    sleep(3 * PATIENCE).await;
    for _ in 0..4 {
        assert_eq!(get(proxy.web(), "/other").await.text(), "healthy");
        assert_eq!(get(proxy.web(), "/page").await.text(), "healthy");
    }
}

#[tokio::test]
async fn a_large_endpoint_is_not_avoided_for_its_long_requests() {
    let (large, small) = (Server::start(WhenTold::GoesOn), Upstream::named("small"));
    let proxy = proxy(&format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes:\n  - cluster: app\nclusters:\n  app:\n    endpoints: [{{ address: '{}', weight: 100 }}, '{}']\n    \
         limits: {{ max_in_flight: 6 }}\n    load_balancing: round_robin\n    outlier_detection: off\n",
        large.upstream.address(),
        small.address()
    ))
    .await;
    // A round begins at a random turn. After that of the small endpoint, the next hundred belong to the large one.
    while get(proxy.web(), "/turn").await.text() != "small" {}
    let mut exports = Vec::new();
    for _ in 0..3 {
        exports.push(large.stick(&proxy, "/export", "").await);
    }
    sleep(3 * PATIENCE).await;
    assert_eq!(get(proxy.web(), "/page").await.text(), "ok");
}

#[tokio::test]
async fn a_request_that_a_fallback_cluster_can_serve_does_not_wait_for_long() {
    let (server, spare) = (Server::start(WhenTold::GoesOn), Upstream::named("spare"));
    let config = format!(
        "listeners: {{ web: 127.0.0.1:0 }}\nroutes: [{{ cluster: app, fallback: {{ cluster: spare }} }}]\nclusters:\n  \
         app: {{ endpoints: [{}], limits: {{ max_in_flight: 1 }} }}\n  spare: {{ endpoints: [{}] }}\n",
        server.upstream.address(),
        spare.address(),
    );
    let proxy = proxy(&config).await;
    assert_eq!(get(proxy.web(), "/").await.status, 200);
    let _stuck = server.stick(&proxy, "/pay", "").await;
    // A write stays with its cluster, so it is still waiting when the later read has been served.
    let mut write = send(&proxy, "/pay/new", "").await;
    queue_holds(&proxy, 1).await;
    assert_eq!(get(proxy.web(), "/").await.text(), "spare");
    server.finishes.add_permits(2);
    assert_eq!(write.answer().await.text(), "ok");
}

#[tokio::test]
async fn a_free_slot_goes_to_the_tenant_that_holds_the_fewest() {
    for (key, next) in [("    tenant: header:x-tenant\n", "quiet"), ("", "noisy")] {
        let server = Server::start(WhenTold::GoesOn);
        let proxy = server
            .behind("", &format!("    limits: {{ max_in_flight: 2 }}\n{key}"))
            .await;
        let (noisy, quiet) = ("x-tenant: noisy\r\n", "x-tenant: quiet\r\n");
        let mut clients = vec![
            server.stick(&proxy, "/report", noisy).await,
            server.stick(&proxy, "/report", noisy).await,
        ];
        for (count, tenant) in (1..).zip([noisy, quiet, noisy]) {
            clients.push(send(&proxy, "/report", tenant).await);
            queue_holds(&proxy, count).await;
        }
        sleep(PATIENCE).await;
        server.finishes.add_permits(1);
        eventually("the next request is sent", || server.upstream.requests() == 3).await;
        assert_eq!(server.upstream.last().fields.get("x-tenant"), Some(next));
    }
}

#[tokio::test]
async fn status_names_the_tenant_that_holds_the_slots_but_never_a_secret() {
    for (header, name) in [
        ("x-tenant", "The caller \"acme\" holds 2 of the 2"),
        (
            "x-api-key",
            "The caller that has last sent a request from 127.0.0.1 holds 2 of the 2",
        ),
    ] {
        let server = Server::start(WhenTold::GoesOn);
        let cluster =
            format!("    limits: {{ max_in_flight: 2, max_queue: 0 }}\n    tenant: header:{header}\n");
        let proxy = server.behind("", &cluster).await;
        let (acme, other) = (format!("{header}: acme\r\n"), format!("{header}: other\r\n"));
        let _stuck = [
            server.stick(&proxy, "/", &acme).await,
            server.stick(&proxy, "/", &acme).await,
        ];
        eventually_async("the status names the caller", || async {
            for fields in [&acme, &other] {
                ask(proxy.web(), "GET", "/", fields, b"")
                    .await
                    .is_refusal(503, "overflow");
            }
            let overview: Value = proxy.admin_get("/api/v1/overview").await.json();
            let problems = overview["problems"].as_object().unwrap();
            (problems.values()).any(|problem| problem["why"].as_str().is_some_and(|why| why.contains(name)))
        })
        .await;
    }
}

#[tokio::test]
async fn idle_connections_make_way_at_a_server_with_a_process_for_each() {
    let processes = Arc::new(Semaphore::new(2));
    let server = Upstream::each(move |mut peer| {
        let processes = Arc::clone(&processes);
        async move {
            let _process = processes.acquire().await;
            while let Some(request) = peer.request().await? {
                sleep(Duration::from_millis(100)).await;
                peer.answer(&request, 200, "", b"ok").await?;
            }
            Ok(())
        }
    });
    // Without the rule, the requests on the other connections would wait for the idle timeout.
    let pool = "    connection_pool: { idle_timeout: 10m }\n";
    let proxy = proxy(&with(
        "    timeout: 15s\n    retry: off\n",
        pool,
        &[server.address()],
    ))
    .await;
    let burst: JoinSet<_> = (0..6).map(|_| get(proxy.web(), "/")).collect();
    for answer in burst.join_all().await {
        assert_eq!(answer.status, 200);
    }
}
