//! Pools of connections to endpoints, with one worker and with many.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::join_all;
use http::Request;
use tokio::sync::Barrier;

use crate::support::client::{Client, get};
use crate::support::h2::{H2, H2Upstream, collect, echo, uri};
use crate::support::proxy::{Proxy, proxy, with};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async};

fn config(workers: usize, protocol: &str, pool: &str, endpoint: SocketAddr) -> String {
    let cluster = format!(
        "    protocol: {protocol}\n    connect_timeout: 20s\n    limits: {{ queue_timeout: 20s }}\n    connection_pool: {{ idle_timeout: 10m, {pool} }}\n"
    );
    with("    retry: off\n", &cluster, &[endpoint])
        + &format!("runtime: {{ overload: off, worker_threads: {workers} }}\n")
}

/// Lets all `clients` at once send so many `requests` each.
async fn load(proxy: &Proxy, clients: usize, requests: usize) {
    join_all((0..clients).map(|_| async {
        let mut client = Client::connect(proxy.web()).await;
        for _ in 0..requests {
            assert_eq!(client.get("/").await.status, 200);
        }
    }))
    .await;
}

/// Responds when it has so many requests at once.
fn in_waves(size: usize) -> Upstream {
    let wave = Arc::new(Barrier::new(size));
    Upstream::each(move |mut peer| {
        let wave = Arc::clone(&wave);
        async move {
            while let Some(request) = peer.request().await? {
                wave.wait().await;
                peer.answer(&request, 200, "", b"").await?;
            }
            Ok(())
        }
    })
}

#[tokio::test]
async fn workers_share_http1_connections_under_a_limit() {
    let upstream = Upstream::answers(200, "ok");
    let proxy = proxy(&config(
        8,
        "http1",
        "max_connections_per_endpoint: 2",
        upstream.address(),
    ))
    .await;
    load(&proxy, 30, 20).await;
    assert!(upstream.connections() <= 2, "{}", upstream.connections());
    // A scrape can miscount a connection that is just returning to the pool.
    eventually_async("the gauge has every connection", || async {
        let idle = proxy.metrics().await.sum("bellwether_upstream_connections", &[]);
        idle == upstream.connections() as f64
    })
    .await;
}

#[tokio::test]
async fn workers_share_an_http2_connection_that_is_never_idle() {
    let upstream = H2Upstream::each(echo);
    let proxy = proxy(&config(
        8,
        "http2",
        "max_connections_per_endpoint: 1",
        upstream.address(),
    ))
    .await;
    let mut client = H2::connect(proxy.web()).await;
    let (answer, mut stream) = client
        .start(Request::post(uri("/")).body(()).expect("a request"), false)
        .await;
    stream.send_data("long".into(), false).expect("a stream");
    eventually("the stream is open", || upstream.requests() == 1).await;
    load(&proxy, 30, 20).await;
    stream.send_data("".into(), true).expect("a stream");
    assert_eq!(collect(answer).await.expect("an answer").json()["body"], "long");
    assert_eq!(upstream.connections(), 1);
}

#[tokio::test]
async fn a_limit_from_a_reload_takes_the_places_of_earlier_connections() {
    let upstream = Upstream::answers(200, "ok");
    let proxy = proxy(&config(4, "http1", "", upstream.address())).await;
    load(&proxy, 10, 1).await;
    proxy
        .reload(&config(
            4,
            "http1",
            "max_connections_per_endpoint: 1",
            upstream.address(),
        ))
        .await;
    assert_eq!(get(proxy.web(), "/").await.status, 200);
    eventually("one is left", || upstream.open() == 1).await;
}

#[tokio::test]
async fn the_number_of_idle_connections_counts_over_all_workers() {
    let kept = [("max_idle_per_endpoint: 2", 2), ("", 64)];
    join_all(kept.map(async |(pool, kept)| {
        let upstream = in_waves(100);
        let proxy = proxy(&config(8, "http1", pool, upstream.address())).await;
        load(&proxy, 100, 1).await;
        eventually("the others are closed", || upstream.open() == kept).await;
    }))
    .await;
}

#[tokio::test]
async fn a_written_number_of_idle_connections_holds_for_http2() {
    let upstream = H2Upstream::each(echo);
    let proxy = proxy(&config(
        8,
        "http2",
        "max_idle_per_endpoint: 1",
        upstream.address(),
    ))
    .await;
    load(&proxy, 30, 1).await;
    eventually_async("one is left", || async {
        proxy.metrics().await.sum("bellwether_upstream_connections", &[]) == 1.0
    })
    .await;
}
