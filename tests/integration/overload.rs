//! Overload protection with real sockets. The simulation in `src/core/tests/simulation/overload` has the many shapes of
//! traffic, and `benches/overload` the figures.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::support::client::{Answer, Client, ask, get, request};
use crate::support::proxy::{Proxy, proxy, with};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async};

const WORK: Duration = Duration::from_millis(200);
const PATIENCE: Duration = Duration::from_secs(2);

/// A server with one worker, which also finishes the requests whose clients have left. `/static` needs no worker.
pub(crate) struct Server {
    pub(crate) upstream: Upstream,
    is_frozen: watch::Sender<bool>,
}

impl Server {
    pub(crate) fn start() -> Self {
        let worker = Arc::new(Semaphore::new(1));
        let (is_frozen, frozen) = watch::channel(false);
        let upstream = Upstream::each(move |mut peer| {
            let (worker, mut frozen) = (Arc::clone(&worker), frozen.clone());
            async move {
                while let Some(request) = peer.request().await? {
                    if request.target != "/static" {
                        let _worker = worker.acquire().await;
                        // The requests from the time of a freeze take no time, so that a test need not wait for them.
                        if *frozen.borrow() {
                            drop(frozen.wait_for(|is_frozen| !is_frozen).await);
                        } else if !request.fields.has("x-free") {
                            sleep(WORK).await;
                        }
                    }
                    peer.answer(&request, 200, "", b"ok").await?;
                }
                Ok(())
            }
        });
        Self { upstream, is_frozen }
    }

    fn has_seen(&self, body: &str) -> bool {
        let received = self.upstream.received();
        received.iter().any(|request| request.body == body.as_bytes())
    }
}

/// Sends three times what a [`Server`] can answer, from clients that give up, until the result is dropped.
pub(crate) fn flood(address: SocketAddr, path: &'static str) -> JoinSet<()> {
    let mut flood = JoinSet::new();
    flood.spawn(async move {
        let mut clients = JoinSet::new();
        for _ in 0..10_000 {
            clients.spawn(timeout(PATIENCE, get(address, path)));
            sleep(WORK / 3).await;
        }
    });
    flood
}

async fn post(address: SocketAddr, fields: &str, body: String) -> (String, Answer) {
    let answer = ask(address, "POST", "/items", fields, body.as_bytes()).await;
    (body, answer)
}

/// Without this, writes are never held.
const EXPLICIT: &str = "    overload_protection: true\n";

/// Starts a proxy, freezes its server after some ordinary requests, and lets forty clients give up on it.
async fn after_abandoned_requests(route: &str, cluster: &str) -> (Server, Proxy) {
    let server = Server::start();
    let proxy = proxy(&with(route, cluster, &[server.upstream.address()])).await;
    for _ in 0..8 {
        assert_eq!(post(proxy.web(), "", "early".to_owned()).await.1.status, 200);
    }
    // The protection engages promptly only if the responses got slower before they stopped.
    server.is_frozen.send_replace(true);
    let slow = tokio::spawn(post(proxy.web(), "", "slow".to_owned()));
    eventually("it is at the server", || server.upstream.requests() == 9).await;
    sleep(3 * PATIENCE / 4).await;
    server.is_frozen.send_replace(false);
    assert_eq!(slow.await.unwrap().1.status, 200);
    server.is_frozen.send_replace(true);
    let mut clients = Vec::new();
    for _ in 0..40 {
        let mut client = Client::connect(proxy.web()).await;
        client
            .send(request("POST", "/items", "x-free: 1\r\n", b"abandoned"))
            .await;
        clients.push(client);
    }
    eventually("all requests are at the server", || {
        server.upstream.requests() == 49
    })
    .await;
    sleep(PATIENCE / 2).await;
    let last = clients.pop();
    for client in clients {
        drop(client);
        sleep(Duration::from_millis(75)).await;
    }
    // A request is sent anyway once it has waited longer than any of these clients, which must not happen during a test.
    sleep(2 * PATIENCE).await;
    drop(last);
    eventually("all clients have left", || proxy.access_log().len() == 49).await;
    (server, proxy)
}

fn post_many(proxy: &Proxy, count: usize, fields: &'static str) -> JoinSet<(String, Answer)> {
    let posts = (0..count).map(|number| post(proxy.web(), fields, format!("write {number}")));
    posts.collect()
}

async fn queue_holds(proxy: &Proxy, least: u32) {
    eventually_async("requests wait in the proxy", || async {
        proxy.metrics().await.sum("bellwether_upstream_queue_length", &[]) >= f64::from(least)
    })
    .await;
}

#[tokio::test]
async fn a_silent_service_is_spared_new_requests_and_serves_them_when_it_returns() {
    let (server, proxy) = after_abandoned_requests("", EXPLICIT).await;
    let waiting = post_many(&proxy, 30, "x-free: 1\r\n");
    queue_holds(&proxy, 20).await;
    // Another operation has not been failing, so it passes the queue.
    assert_eq!(get(proxy.web(), "/static").await.status, 200);
    server.is_frozen.send_replace(false);
    for (_, answer) in waiting.join_all().await {
        assert_eq!(answer.status, 200);
    }
    // Forty abandoned requests and thirty limited ones had a connection each, so none could jump the server's queue.
    let connections = server.upstream.connections();
    assert!(connections >= 70, "{connections}");
    eventually_async("the protection ends by itself", || async {
        let metrics = proxy.metrics().await;
        metrics.has("bellwether_upstream_overloaded")
            && metrics.sum("bellwether_upstream_overloaded", &[]) == 0.0
    })
    .await;
}

#[tokio::test]
async fn writes_are_not_held_by_default_and_status_names_the_limit() {
    let (server, proxy) = after_abandoned_requests("", "").await;
    let _waiting = post_many(&proxy, 30, "");
    eventually("all requests are at the server", || {
        server.upstream.requests() == 79
    })
    .await;
    eventually_async("the status names the limit", || async {
        let overview: Value = proxy.admin_get("/api/v1/overview").await.json();
        let advice = overview["problems"]["service/app"]["you"].as_str();
        advice.is_some_and(|advice| advice.contains("max_in_flight_per_endpoint"))
    })
    .await;
}

#[tokio::test]
async fn the_key_or_an_explicit_limit_turns_the_protection_off() {
    for cluster in [
        "    overload_protection: off\n",
        "    limits: { max_in_flight: 500 }\n",
    ] {
        let (server, proxy) = after_abandoned_requests("", cluster).await;
        let _waiting = post_many(&proxy, 30, "");
        eventually("all requests are at the server", || {
            server.upstream.requests() == 79
        })
        .await;
        assert!(!proxy.metrics().await.has("bellwether_upstream_overloaded"));
    }
}

#[tokio::test]
async fn a_shed_write_was_never_sent_and_says_so_while_important_ones_are_served() {
    let routes = "    match: { headers: { x-important: '1' } }\n    priority: high\n  - cluster: app\n";
    let (server, proxy) = after_abandoned_requests(routes, EXPLICIT).await;
    // The protection also outlives a reload.
    let config = with(
        routes,
        &format!("{EXPLICIT}    slow_start: 9s\n"),
        &[server.upstream.address()],
    );
    proxy.reload(&config).await;
    let important = tokio::spawn({
        let address = proxy.web();
        async move {
            let mut client = Client::connect(address).await;
            client
                .ask("POST", "/items", "x-important: 1\r\n", b"important")
                .await
        }
    });
    let waiting = post_many(&proxy, 60, "");
    queue_holds(&proxy, 40).await;
    server.is_frozen.send_replace(false);

    let mut shed = 0;
    for (body, answer) in waiting.join_all().await {
        assert_eq!(server.has_seen(&body), answer.status == 200, "{body}: {answer:?}");
        if answer.status != 200 {
            answer.is_refusal(503, "overload");
            assert_eq!(answer.fields.get("x-bellwether-outcome"), Some("not-executed"));
            assert!(answer.fields.has("retry-after"));
            shed += 1;
        }
    }
    assert!((1..60).contains(&shed), "{shed}");
    assert_eq!(important.await.unwrap().status, 200);
    let counted = proxy
        .metrics()
        .await
        .sum("bellwether_shed_total", &[("reason", "overload")]);
    assert_eq!(counted, f64::from(shed));
}

#[tokio::test]
async fn the_queue_is_bounded_in_requests() {
    let (_server, proxy) =
        after_abandoned_requests("", &format!("{EXPLICIT}    limits: {{ max_queue: 5 }}\n")).await;
    let mut waiting = post_many(&proxy, 30, "");
    for _ in 0..15 {
        let (_, answer) = waiting.join_next().await.unwrap().unwrap();
        answer.is_refusal(503, "overload");
    }
    // The gauge also counts a request in the moment in which it is being refused.
    eventually_async("only five requests wait", || async {
        proxy.metrics().await.sum("bellwether_upstream_queue_length", &[]) <= 5.0
    })
    .await;
}

#[tokio::test]
async fn the_queue_is_bounded_in_bytes() {
    let (_server, proxy) = after_abandoned_requests("", EXPLICIT).await;
    let mut uploads = JoinSet::new();
    for _ in 0..100 {
        let mut client = Client::connect(proxy.web()).await;
        uploads.spawn(async move {
            client
                .send("POST /items HTTP/1.1\r\nhost: a\r\ncontent-length: 5000000\r\n\r\n")
                .await;
            client.answer().await
        });
    }
    for _ in 0..20 {
        uploads
            .join_next()
            .await
            .unwrap()
            .unwrap()
            .is_refusal(503, "overload");
    }
    assert!(proxy.metrics().await.sum("bellwether_upstream_queue_length", &[]) <= 64.0);
}

#[tokio::test]
async fn a_request_that_waits_for_a_silent_service_times_out_as_it_would_there() {
    let route = "    match: { headers: { x-hurry: '1' } }\n    timeout: 300ms\n  - cluster: app\n";
    let (server, proxy) = after_abandoned_requests(route, EXPLICIT).await;
    let answers = post_many(&proxy, 10, "x-hurry: 1\r\n").join_all().await;
    let mut unsent = 0;
    for (body, answer) in answers {
        answer.is_refusal(504, "upstream_timeout");
        if answer.fields.get("x-bellwether-outcome") == Some("not-executed") {
            assert!(!server.has_seen(&body));
            unsent += 1;
        }
    }
    assert!(unsent > 0);
}

#[tokio::test]
async fn status_names_an_operation_whose_clients_all_give_up() {
    let server = Server::start();
    let proxy = proxy(&with(
        "",
        "    overload_protection: off\n",
        &[server.upstream.address()],
    ))
    .await;
    for _ in 0..3 {
        assert_eq!(get(proxy.web(), "/items/1").await.status, 200);
    }
    server.is_frozen.send_replace(true);
    let _flood = flood(proxy.web(), "/items/2");
    eventually_async("the status names the operation", || async {
        assert_eq!(get(proxy.web(), "/static").await.status, 200);
        let overview: Value = proxy.admin_get("/api/v1/overview").await.json();
        let title = &overview["problems"]["operation_abandoned/app"]["title"];
        title == "Clients of app are giving up on GET /items/{id}"
    })
    .await;
}

#[tokio::test]
async fn status_sees_a_growing_queue_and_advises_a_limit_without_guessing_its_size() {
    let server = Server::start();
    let proxy = proxy(&with("", "", &[server.upstream.address()])).await;
    for _ in 0..12 {
        assert_eq!(get(proxy.web(), "/items").await.status, 200);
    }
    let (address, mut browsers) = (proxy.web(), JoinSet::new());
    browsers.spawn(async move {
        let mut waiting = JoinSet::new();
        for _ in 0..1000 {
            waiting.spawn(get(address, "/items"));
            sleep(WORK / 2).await;
        }
    });
    eventually_async("the status has the limit", || async {
        let overview: Value = proxy.admin_get("/api/v1/overview").await.json();
        let advice = overview["problems"]["queue_growing/app"]["you"].as_str();
        advice.is_some_and(|advice| {
            advice.contains("max_in_flight_per_endpoint") && !advice.contains(char::is_numeric)
        })
    })
    .await;
    assert!(
        !proxy.metrics().await.has("bellwether_upstream_overloaded"),
        "it only reports"
    );
}

#[tokio::test]
async fn status_names_the_overload_and_the_capacity() {
    let server = Server::start();
    let proxy = proxy(&with("", "", &[server.upstream.address()])).await;
    for _ in 0..8 {
        assert_eq!(get(proxy.web(), "/items").await.status, 200);
    }
    let _flood = flood(proxy.web(), "/items");
    eventually_async("the status has a capacity", || async {
        let overview: Value = proxy.admin_get("/api/v1/overview").await.json();
        let problem = &overview["problems"]["service/app"];
        problem["cause"] == "service_overloaded"
            && problem["why"]
                .as_str()
                .is_some_and(|why| why.contains("measured capacity is about"))
            && problem["does"]
                .as_str()
                .is_some_and(|does| does.contains("sheds about"))
    })
    .await;
    eventually_async("the metrics have it too", || async {
        let metrics = proxy.metrics().await;
        let capacity = metrics.sum("bellwether_upstream_overload_capacity", &[("cluster", "app")]);
        (1.0..=6.0).contains(&capacity) && metrics.sum("bellwether_upstream_overload_shed_total", &[]) > 0.0
    })
    .await;
}
