//! `endpoint … drain --wait` succeeds only when the endpoint can be stopped. Each test first shows that the wait times out while
//! something is running.

use std::net::SocketAddr;

use tokio::sync::watch;

use super::{command, echo, echoes_bytes, endpoint, endpoint_has, ends_with, finished, order, tcp_to};
use crate::postgres_listener::{self, pair};
use crate::support::client::{Client, request};
use crate::support::group::write_later;
use crate::support::proxy::{Proxy, proxy, to};
use crate::support::upstream::Upstream;
use crate::support::{eventually, soon};

const WAIT: &str = "drain --force --wait";

async fn is_busy(proxy: &Proxy, address: SocketAddr, why: &str) {
    let printed = ends_with(6, proxy, address, &format!("{WAIT} --max 1s")).await;
    assert!(printed.contains(why), "{printed}");
    assert_eq!(endpoint(proxy, address).await["drained"], true);
}

/// An endpoint that sends the first half of each response at once, and the rest when it is released.
fn streaming() -> (Upstream, watch::Sender<bool>) {
    let (release, released) = watch::channel(false);
    let upstream = Upstream::each(move |mut peer| {
        let mut released = released.clone();
        async move {
            while peer.request().await?.is_some() {
                peer.send(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nab")
                    .await?;
                _ = released.wait_for(|is_released| *is_released).await;
                peer.send(b"cd").await?;
            }
            Ok(())
        }
    });
    (upstream, release)
}

#[tokio::test]
async fn the_wait_lasts_until_a_response_is_complete() {
    let (upstream, release) = streaming();
    let proxy = proxy(&to(&[upstream.address()])).await;
    let running = write_later(&proxy, "x");
    eventually("the request arrives", || upstream.requests() == 1).await;
    is_busy(&proxy, upstream.address(), "in flight: 1").await;

    let waiting = command(&proxy, &format!("endpoint app {} {WAIT}", upstream.address()));
    release.send_replace(true);
    assert_eq!(finished(waiting).await.0, 0);
    upstream.stop();
    assert_eq!(soon("the response", running).await.unwrap().text(), "abcd");
}

#[tokio::test]
async fn the_wait_fails_if_the_drain_expires_first() {
    let (upstream, _release) = streaming();
    let proxy = proxy(&to(&[upstream.address()])).await;
    let _running = write_later(&proxy, "x");
    eventually("the request arrives", || upstream.requests() == 1).await;
    let printed = ends_with(1, &proxy, upstream.address(), &format!("{WAIT} --for 1s")).await;
    assert!(printed.contains("ended during the wait"), "{printed}");
}

#[tokio::test]
async fn the_wait_includes_websockets() {
    let upstream = Upstream::each(|mut peer| async move {
        peer.request().await?;
        peer.send(b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n")
            .await?;
        peer.reader.rest().await.map(drop)
    });
    let proxy = proxy(&to(&[upstream.address()])).await;
    let mut client = Client::connect(proxy.web()).await;
    client
        .send(request(
            "GET",
            "/",
            "connection: upgrade\r\nupgrade: websocket\r\n",
            b"",
        ))
        .await;
    assert_eq!(client.answer_head().await.0, 101);
    is_busy(&proxy, upstream.address(), "in flight: 1").await;
    drop(client);
    order(&proxy, upstream.address(), WAIT).await;
}

#[tokio::test]
async fn the_wait_includes_tcp_connections() {
    let upstream = echoes_bytes();
    let proxy = proxy(&tcp_to(upstream.address())).await;
    let mut client = Client::connect(proxy.web()).await;
    echo(&mut client).await;
    is_busy(&proxy, upstream.address(), "in flight: 1").await;
    echo(&mut client).await;
    drop(client);
    order(&proxy, upstream.address(), WAIT).await;
}

#[tokio::test]
async fn the_wait_includes_a_transaction_on_a_pooled_connection() {
    let (primary, _replica) = pair(None, "").await;
    let proxy = proxy(&format!(
        "listeners: {{ web: {{ address: '127.0.0.1:0', postgres: {{ cluster: app, pool: 2 }} }} }}\n\
         clusters: {{ app: {{ endpoints: ['{}'], leader: {{ preset: postgres, user: bellwether, password: secret }} }} }}\n",
        primary.address()
    ))
    .await;
    let session = postgres_listener::Client::new(proxy.web()).await;
    assert_eq!(
        session.query("begin; insert into t values (1) returning n").await,
        "1"
    );
    is_busy(&proxy, primary.address(), "1 PostgreSQL session").await;
    assert_eq!(session.query("commit").await, "");
    drop(session);
    order(&proxy, primary.address(), WAIT).await;
}

#[tokio::test]
async fn the_wait_includes_the_process_before_an_upgrade() {
    let (upstream, release) = streaming();
    let runtime = "runtime: { overload: off, drain: { min: 0s, max: 2m } }\n";
    let mut proxy = proxy(&(to(&[upstream.address()]) + runtime)).await;
    let running = write_later(&proxy, "x");
    eventually("the request arrives", || upstream.requests() == 1).await;
    let _old = proxy.begin_replacement().await;
    // Until the old process has stopped accepting, it can still be the one that answers operators.
    endpoint_has(&proxy, upstream.address(), "in_flight", 0).await;
    eventually("the old process drains", || proxy.stderr().contains("draining")).await;
    is_busy(&proxy, upstream.address(), "previous process").await;

    release.send_replace(true);
    order(&proxy, upstream.address(), WAIT).await;
    assert_eq!(soon("the response", running).await.unwrap().text(), "abcd");
}
