//! Ordinary events for which a healthy service must not pay: impatient clients, quiet streams that end, restarts.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use crate::support::client::{Answer, Client, ask, get};
use crate::support::proxy::{Proxy, proxy, with};
use crate::support::upstream::{Peer, Upstream};
use crate::support::{eventually, eventually_async};

/// Answers `/stream` with a stream that does not end, everything else at once.
async fn streams_and_pages(mut peer: Peer) -> io::Result<()> {
    while let Some(request) = peer.request().await? {
        if request.target == "/stream" {
            peer.send(b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n2\r\n:\n\r\n")
                .await?;
            // Ends when the peer goes away.
            return peer.request().await.map(drop);
        }
        peer.answer(&request, 200, "", b"page").await?;
    }
    Ok(())
}

async fn open_streams(proxy: &Proxy, count: usize) -> Vec<Client> {
    let mut streams = Vec::new();
    for _ in 0..count {
        let mut client = Client::connect(proxy.web()).await;
        client.send("GET /stream HTTP/1.1\r\nhost: a\r\n\r\n").await;
        assert_eq!(client.answer_head().await.0, 200);
        streams.push(client);
    }
    streams
}

async fn ejections(proxy: &Proxy) -> f64 {
    proxy.metrics().await.sum("bellwether_ejections_total", &[])
}

/// Sends `count` plain requests, `every` apart, and says how many were not answered with 200.
async fn failed(proxy: &Proxy, count: usize, every: Duration) -> usize {
    let mut failed = 0;
    for _ in 0..count {
        failed += usize::from(get(proxy.web(), "/").await.status != 200);
        tokio::time::sleep(every).await;
    }
    failed
}

#[tokio::test]
async fn streams_that_end_with_their_service_cost_other_requests_nothing() {
    // The control: who writes a rate of failures has broken streams counted, and the breaker opens.
    let counted = "    circuit_breaker: { failure_rate: 50%, min_requests: 15, open_duration: 5s }\n";
    for (route, allowed) in [("", 0..=1), (counted, 5..=40)] {
        let (restarts, stays) = (
            Upstream::each(streams_and_pages),
            Upstream::each(streams_and_pages),
        );
        let address = restarts.address();
        let proxy = proxy(&with(route, "", &[address, stays.address()])).await;
        let streams = open_streams(&proxy, 50).await;
        restarts.stop();
        eventually("the service has gone", || restarts.open() == 0).await;
        restarts.stopped().await;
        let socket = std::net::TcpListener::bind(address).expect("the port of the service");
        let _back = Upstream::on(socket, streams_and_pages);
        let failed = failed(&proxy, 40, Duration::from_millis(100)).await;
        assert!(allowed.contains(&failed), "{failed} of 40 failed with {route:?}");
        drop(streams);
    }
}

#[tokio::test]
async fn streams_that_end_because_they_are_quiet_blame_nobody() {
    let services = [
        Upstream::each(streams_and_pages),
        Upstream::each(streams_and_pages),
    ];
    let addresses = services.each_ref().map(Upstream::address);
    let proxy = proxy(&with("    idle_timeout: 500ms\n", "", &addresses)).await;
    for mut stream in open_streams(&proxy, 30).await {
        stream.until_closed().await;
    }
    proxy.logged(|line| line["reason"] == "stream_idle").await;
    assert_eq!(failed(&proxy, 50, Duration::ZERO).await, 0);
    assert_eq!(ejections(&proxy).await, 0.0);
}

/// Sends a request that gives the service so many milliseconds.
async fn hurried(web: SocketAddr, millis: u32) -> Answer {
    ask(
        web,
        "GET",
        "/",
        &format!("x-bellwether-deadline-ms: {millis}\r\n"),
        b"",
    )
    .await
}

/// What a proxy says that believes the deadlines of its clients.
fn trusting(services: &[Upstream]) -> String {
    let addresses: Vec<_> = services.iter().map(Upstream::address).collect();
    with("", "", &addresses).replace(
        "  web: 127.0.0.1:0",
        "  web: { address: \"127.0.0.1:0\", trusted_proxies: [127.0.0.1/32] }",
    )
}

#[tokio::test]
async fn a_caller_without_patience_harms_only_itself() {
    let slow = || {
        Upstream::each(|mut peer| async move {
            while let Some(request) = peer.request().await? {
                tokio::time::sleep(Duration::from_millis(300)).await;
                peer.answer(&request, 200, "", b"slow").await?;
            }
            Ok(())
        })
    };
    let services = [slow(), slow()];
    let proxy = proxy(&trusting(&services)).await;
    let web = proxy.web();
    let hasty = tokio::spawn(async move {
        let mut calls = tokio::task::JoinSet::new();
        for _ in 0..60 {
            calls.spawn(async move { hurried(web, 250).await.status });
            tokio::time::sleep(Duration::from_millis(66)).await;
        }
        calls.join_all().await
    });
    assert_eq!(failed(&proxy, 10, Duration::from_millis(200)).await, 0);
    let hasty = hasty.await.expect("the caller ends");
    // A proxy that gets no CPU at the deadline finds the response waiting.
    let timeouts = hasty.iter().filter(|status| **status == 504).count();
    assert!(timeouts > 30, "{hasty:?}");
    assert!(
        hasty.iter().all(|status| matches!(status, 200 | 504)),
        "{hasty:?}"
    );
    assert_eq!(ejections(&proxy).await, 0.0);
}

#[tokio::test]
async fn a_service_that_hangs_is_refused_though_its_callers_set_the_time() {
    let services = [Upstream::stalls(), Upstream::stalls()];
    let fails_fast = "  - cluster: app\n    circuit_breaker: { mode: enforce }\n";
    let proxy = proxy(&trusting(&services).replace("  - cluster: app\n", fails_fast)).await;
    let web = proxy.web();
    eventually_async("the breaker opens", || async {
        let mut calls = tokio::task::JoinSet::new();
        for _ in 0..8 {
            calls.spawn(async move { hurried(web, 1000).await });
        }
        let answers = calls.join_all().await;
        answers
            .iter()
            .any(|answer| answer.rejected() == Some("breaker_open"))
    })
    .await;
}
