//! The proxy's own shortages: logs that nobody reads, and too few descriptors.

use rustix::process::Signal;

use crate::support::client::{Client, get, request};
use crate::support::group::{config, leader_is, outcome, three};
use crate::support::h2::H2;
use crate::support::proxy::{Proxy, proxy, to, with};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async, soon};

/// A proxy that has both logs in pipes that are not read.
async fn with_stalled_logs(upstream: &Upstream) -> Proxy {
    let config = to(&[upstream.address()]) + "telemetry:\n  access_log: { output: stdout }\n";
    let proxy = proxy(&config).await;
    proxy.stall_output(true);
    proxy
}

/// Sends requests whose lines in the access log are more than a pipe holds.
async fn flood_access_log(proxy: &Proxy) {
    let long = "x".repeat(2000);
    let (path, fields) = (
        format!("/{long}"),
        format!("user-agent: {long}\r\nreferer: {long}\r\n"),
    );
    let mut client = Client::connect(proxy.web()).await;
    for _ in 0..100 {
        assert_eq!(client.ask("GET", &path, &fields, b"").await.status, 200);
    }
}

/// Causes a line in the diagnostic log that is more than a pipe holds: a refused reload, with the names of many missing clusters.
async fn flood_diagnostic_log(proxy: &Proxy) {
    let before = proxy.reloads("rejected").await;
    let name = "k".repeat(1_900);
    let route = |number| format!("  - {{ match: {{ path: /{number} }}, cluster: {name} }}\n");
    let routes: String = (0..20).map(route).collect();
    proxy.write(&format!("listeners:\n  web: 127.0.0.1:0\nroutes:\n{routes}"));
    proxy.signal(Signal::HUP);
    eventually_async("the reload is refused", || async {
        proxy.reloads("rejected").await > before
    })
    .await;
}

/// Floods a log until this counter shows lost lines.
async fn overflow(proxy: &Proxy, counter: &str, flood: impl AsyncFn(&Proxy)) {
    // A report has at most 20 problems of bounded length, and the queue takes megabytes.
    for _ in 0..200 {
        flood(proxy).await;
        if proxy.metrics().await.sum(counter, &[]) > 0.0 {
            return;
        }
    }
    panic!("{counter} stays 0");
}

#[tokio::test]
async fn a_stalled_reader_of_standard_error_costs_lines_and_is_told_so_when_it_returns() {
    let upstream = Upstream::named("a");
    let proxy = with_stalled_logs(&upstream).await;
    overflow(
        &proxy,
        "bellwether_diagnostic_log_dropped_total",
        flood_diagnostic_log,
    )
    .await;
    assert_eq!(get(proxy.web(), "/").await.text(), "a");
    assert_eq!(proxy.admin_get("/livez").await.status, 200);
    proxy.stall_output(false);
    eventually("the loss is logged", || {
        proxy.stderr().contains("lines of this log were lost")
    })
    .await;
}

#[tokio::test]
async fn lost_lines_of_the_access_log_are_reported_when_its_reader_returns() {
    let upstream = Upstream::named("a");
    let proxy = with_stalled_logs(&upstream).await;
    overflow(&proxy, "bellwether_access_log_dropped_total", flood_access_log).await;
    proxy.stall_output(false);
    eventually("the loss is logged", || {
        proxy.stderr().contains("lines of the access log were lost")
    })
    .await;
}

#[tokio::test]
async fn a_stalled_reader_does_not_keep_the_process_from_ending() {
    let upstream = Upstream::named("a");
    let mut proxy = with_stalled_logs(&upstream).await;
    flood_access_log(&proxy).await;
    flood_diagnostic_log(&proxy).await;
    proxy.signal(Signal::TERM);
    eventually("the process ends", || proxy.has_ended()).await;
    proxy.stall_output(false);
    assert_eq!(proxy.finished().await.status.code(), Some(0));
}

/// Number of connections that use up the descriptors.
const CROWD: usize = 60;

/// A proxy with the overload guard. The pool closes no idle connection by itself, and the lag of a busy machine refuses no request.
async fn guarded(upstream: &Upstream) -> Proxy {
    let pool = "    connection_pool: { idle_timeout: 1h, max_idle_per_endpoint: 1000 }\n";
    let config = with("    priority: high\n", pool, &[upstream.address()]);
    proxy(&(config + "runtime: { worker_threads: 2 }\n")).await
}

/// Leaves the proxy no descriptor, and expects it to make room for a new client.
async fn makes_room(proxy: &Proxy) {
    let before = proxy.descriptors();
    assert!(before > CROWD);
    proxy.limit_descriptors(before);
    eventually("idle connections are closed", || {
        proxy.descriptors() < before * 4 / 5
    })
    .await;
    assert_eq!(get(proxy.web(), "/").await.status, 200);
}

#[tokio::test]
async fn idle_http_1_clients_make_room() {
    let upstream = Upstream::named("a");
    let proxy = guarded(&upstream).await;
    let mut idle = Vec::new();
    while proxy.descriptors() < 2 * CROWD {
        let mut client = Client::connect(proxy.web()).await;
        assert_eq!(client.get("/").await.status, 200);
        idle.push(client);
    }
    makes_room(&proxy).await;
}

#[tokio::test]
async fn idle_http_2_clients_make_room_after_a_goaway() {
    let upstream = Upstream::named("a");
    let proxy = guarded(&upstream).await;
    let mut idle = Vec::new();
    while proxy.descriptors() < 2 * CROWD {
        let mut client = H2::connect(proxy.web()).await;
        assert_eq!(client.get("/").await.status, 200);
        idle.push(client);
    }
    makes_room(&proxy).await;
    soon("GOAWAY", idle.remove(0).ended()).await.expect("a clean end");
}

#[tokio::test]
async fn clients_that_never_sent_a_byte_make_room() {
    let upstream = Upstream::named("a");
    let proxy = guarded(&upstream).await;
    let mut idle = Vec::new();
    for _ in 0..CROWD {
        idle.push(Client::connect(proxy.web()).await);
    }
    eventually_async("all are accepted", || async {
        proxy
            .metrics()
            .await
            .sum("bellwether_downstream_connections", &[])
            == CROWD as f64
    })
    .await;
    makes_room(&proxy).await;
}

#[tokio::test]
async fn idle_connections_to_endpoints_make_room() {
    let upstream = Upstream::named("a");
    let proxy = guarded(&upstream).await;
    // Each unfinished upload holds a connection to the endpoint.
    let mut clients = Vec::new();
    for _ in 0..CROWD {
        let mut client = Client::connect(proxy.web()).await;
        client.send("POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n1\r\nx\r\n").await;
        clients.push(client);
    }
    eventually("all are connected", || upstream.open() == CROWD).await;
    for mut client in clients {
        client.send("0\r\n\r\n").await;
        assert_eq!(client.answer().await.status, 200);
    }
    eventually_async("the clients have left", || async {
        proxy
            .metrics()
            .await
            .sum("bellwether_downstream_connections", &[])
            == 0.0
    })
    .await;
    makes_room(&proxy).await;
}

#[tokio::test]
async fn a_request_that_has_begun_is_served_while_descriptors_are_short() {
    let config = "listeners:\n  web: { address: '127.0.0.1:0', timeouts: { headers: 5m } }\nroutes:\n  - \
                  direct_response: { status: 200 }\nruntime: { worker_threads: 1 }\n";
    let proxy = proxy(config).await;
    let whole = request("GET", "/", "", b"");
    let (begin, end) = whole.split_at(10);
    let mut clients = Vec::new();
    for _ in 0..CROWD {
        let mut client = Client::connect(proxy.web()).await;
        assert_eq!(client.get("/").await.status, 200);
        client.send(begin).await;
        clients.push(client);
    }
    proxy.limit_descriptors(proxy.descriptors());
    eventually("the shortage is critical", || {
        proxy.stderr().contains("overload: critical")
    })
    .await;
    let first = &mut clients[0];
    first.send(end).await;
    assert_eq!(first.answer().await.status, 200);
}

/// A connection that the proxy has accepted, without having opened one to an endpoint.
async fn accepted(proxy: &Proxy) -> Client {
    let mut client = Client::connect(proxy.web()).await;
    client.ask("OPTIONS", "/", "max-forwards: 0\r\n", b"").await;
    client
}

#[tokio::test(flavor = "multi_thread")]
async fn without_descriptors_requests_are_refused_and_no_endpoint_is_blamed() {
    let upstreams = [Upstream::named("a"), Upstream::named("b")];
    let breaker = "    circuit_breaker: { min_requests: 4 }\n";
    let check = "    health_check: { tcp: true, interval: 20ms, timeout: 10s, unhealthy_threshold: 1 }\n";
    let proxy = proxy(&with(
        breaker,
        check,
        &upstreams.each_ref().map(Upstream::address),
    ))
    .await;
    let mut client = accepted(&proxy).await;
    proxy.limit_descriptors(0);
    for _ in 0..20 {
        let answer = client.ask("POST", "/", "", b"").await;
        answer.is_refusal(503, "overload");
        assert_eq!(outcome(&answer).as_deref(), Some("not-executed"));
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    proxy.limit_descriptors(1000);
    assert_eq!(client.get("/").await.status, 200);
    let metrics = proxy.metrics().await;
    assert_eq!(metrics.sum("bellwether_ejections_total", &[]), 0.0);
    let checks = |result| metrics.sum("bellwether_health_checks_total", &[("result", result)]);
    assert_eq!(checks("refused"), 0.0);
    assert!(checks("cancelled") > 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_descriptors_the_leader_is_not_taken_for_unreachable() {
    let members = three();
    members[0].leads(1);
    let proxy = proxy(&config(&members, "", "")).await;
    leader_is(&proxy, &members[0]).await;
    let mut client = accepted(&proxy).await;
    proxy.limit_descriptors(0);
    client
        .ask("POST", "/x", "", b"")
        .await
        .is_refusal(503, "overload");
    proxy.limit_descriptors(1000);
    assert_eq!(client.ask("POST", "/x", "", b"1").await.text(), "a");
    eventually("the log has begun", || proxy.stderr().contains("steady")).await;
    assert!(
        !proxy.stderr().contains("leader_unreachable"),
        "{}",
        proxy.stderr()
    );
}
