//! What browsers and tools do must work with the defaults, although limits against abuse look for similar things.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use http::Request;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::client::{Client, get};
use crate::support::frames::{
    END_HEADERS, END_STREAM, Frames, GOAWAY, HEADERS, PING, RST_STREAM, block, frame,
};
use crate::support::h2::{H2, collect, uri, write};
use crate::support::proxy::{Proxy, proxy, proxy_over, to, with};
use crate::support::relay::{Version, over_both};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async, soon};

async fn with_limits(limits: &str, upstream: &Upstream) -> Proxy {
    let listener = format!("web: {{ address: \"127.0.0.1:0\", limits: {{ {limits} }} }}");
    proxy(&to(&[upstream.address()]).replace("web: 127.0.0.1:0", &listener)).await
}

/// Opens and cancels 64 streams in each round; true if the connection is still open afterwards.
async fn survives_cancelling(proxy: &Proxy, rounds: u32) -> bool {
    let mut client = Frames::connect(proxy.web()).await;
    let head = block(&[
        (b":method", b"GET"),
        (b":scheme", b"http"),
        (b":authority", b"test.example"),
        (b":path", b"/tile"),
    ]);
    for round in 0..rounds {
        let streams = (0..64).map(|tile| 2 * (64 * round + tile) + 1);
        let opened =
            (streams.clone()).flat_map(|stream| frame(HEADERS, END_HEADERS | END_STREAM, stream, &head));
        let cancelled = streams.flat_map(|stream| frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes()));
        let bytes: Vec<u8> = opened
            .chain(cancelled)
            .chain(frame(PING, 0, 0, &[0; 8]))
            .collect();
        if client.try_send(&bytes).await.is_err() {
            return false;
        }
        loop {
            match client.next().await.map(|frame| frame.kind) {
                Some(PING) => break,
                None | Some(GOAWAY) => return false,
                Some(_) => {}
            }
        }
    }
    true
}

#[tokio::test]
async fn a_map_that_cancels_its_tiles_keeps_its_connection() {
    let upstream = Upstream::stalls();
    assert!(survives_cancelling(&with_limits("", &upstream).await, 15).await);
    assert!(survives_cancelling(&with_limits("max_cancelled_requests: off", &upstream).await, 40).await);
    assert!(!survives_cancelling(&with_limits("", &upstream).await, 200).await);
    let strict = with_limits("max_cancelled_requests: 100", &upstream).await;
    assert!(!survives_cancelling(&strict, 15).await);
    eventually("the key in the log", || {
        strict.stderr().contains("max_cancelled_requests")
    })
    .await;
}

over_both!(cancelled_uploads_count_like_other_requests);
async fn cancelled_uploads_count_like_other_requests(version: Version) {
    let heads = Arc::<AtomicUsize>::default();
    let counted = Arc::clone(&heads);
    let upstream = Upstream::each(move |mut peer| {
        let counted = Arc::clone(&counted);
        async move {
            peer.head().await?;
            counted.fetch_add(1, Ordering::SeqCst);
            peer.reader.rest().await.map(drop)
        }
    });
    let listener = "web:\n    address: 127.0.0.1:0\n    limits: { max_cancelled_requests: 3 }";
    let config = to(&[upstream.address()]).replace("web: 127.0.0.1:0", listener);
    let proxy = proxy_over(version, &config).await;
    let mut client = H2::connect(proxy.streams()).await;
    let is_ended = || proxy.stderr().contains("max_cancelled_requests");
    for sent in 0..40 {
        let request = Request::post(uri("/")).body(()).expect("a request");
        let Some((_response, mut send)) = client.try_start(request, false).await else {
            break;
        };
        _ = send.send_data(Bytes::from_static(b"begun"), false);
        eventually("the upload is forwarded", || {
            heads.load(Ordering::SeqCst) > sent || is_ended()
        })
        .await;
        send.send_reset(h2::Reason::CANCEL);
    }
    eventually("the key in the log", is_ended).await;
}

over_both!(a_refused_upload_is_not_reset_while_its_client_sends);
async fn a_refused_upload_is_not_reset_while_its_client_sends(version: Version) {
    let upstream = Upstream::each(|mut peer| async move {
        peer.head().await?;
        peer.send(b"HTTP/1.1 401 No\r\ncontent-length: 6\r\n\r\nlog in")
            .await?;
        peer.reader.rest().await.map(drop)
    });
    // Several windows, so that the proxy has to read it.
    let content = Bytes::from(vec![0; 2 << 20]);
    for (route, status) in [("", 401), ("    max_body_size: 1KiB\n", 413)] {
        let proxy = proxy_over(version, &with(route, "", &[upstream.address()])).await;
        let mut client = H2::connect(proxy.streams()).await;
        let request = Request::put(uri("/")).header("content-length", content.len());
        let (response, mut send) = client.start(request.body(()).expect("a request"), false).await;
        let sent = soon("the upload", write(&mut send, content.clone(), true)).await;
        sent.expect("the whole upload is taken");
        assert_eq!(collect(response).await.expect("the refusal").status, status);
    }
}

over_both!(the_head_of_a_refusal_waits_a_moment_for_its_body_but_not_for_ever);
async fn the_head_of_a_refusal_waits_a_moment_for_its_body_but_not_for_ever(version: Version) {
    let upstream = Upstream::each(|mut peer| async move {
        peer.head().await?;
        peer.send(b"HTTP/1.1 401 No\r\ncontent-length: 6\r\n\r\n").await?;
        peer.reader.rest().await.map(drop)
    });
    let proxy = proxy_over(version, &to(&[upstream.address()])).await;
    let mut client = H2::connect(proxy.streams()).await;
    let request = Request::put(uri("/")).header("content-length", 5000);
    let began = tokio::time::Instant::now();
    let (response, _send) = client.start(request.body(()).expect("a request"), false).await;
    assert_eq!(soon("the head", response).await.expect("a head").status(), 401);
    assert!(began.elapsed() >= std::time::Duration::from_millis(200));
}

#[tokio::test]
async fn a_refused_upload_that_stalls_is_reset_without_an_error() {
    let upstream = Upstream::stalls();
    let proxy = proxy(&with("    max_body_size: 1KiB\n", "", &[upstream.address()])).await;
    let mut client = Frames::connect(proxy.web()).await;
    let head = block(&[
        (b":method", b"PUT"),
        (b":scheme", b"http"),
        (b":authority", b"test.example"),
        (b":path", b"/"),
        (b"content-length", b"5000"),
    ]);
    client
        .try_send(&frame(HEADERS, END_HEADERS, 1, &head))
        .await
        .expect("the proxy reads");
    assert_eq!(client.outcome(1).await, Some(413));
    assert_eq!(client.first(RST_STREAM).await.expect("a reset").payload, [0; 4]);
}

#[tokio::test]
async fn the_refused_upload_of_a_browser_is_reset_while_it_goes_on() {
    let upstream = Upstream::stalls();
    let proxy = proxy(&with("    max_body_size: 1KiB\n", "", &[upstream.address()])).await;
    let mut client = Frames::connect(proxy.web()).await;
    for (stream, last) in [(1, &b"x-tool"[..]), (3, b"sec-fetch-mode")] {
        let head = block(&[
            (b":method", b"PUT"),
            (b":scheme", b"http"),
            (b":authority", b"test.example"),
            (b":path", b"/"),
            (b"content-length", b"5000"),
            (last, b"cors"),
        ]);
        let sent = client.try_send(&frame(HEADERS, END_HEADERS, stream, &head)).await;
        sent.expect("the proxy reads");
        assert_eq!(client.first(HEADERS).await.expect("a response").stream, stream);
    }
    // The control: the earlier upload of a tool is still being read.
    assert_eq!(client.first(RST_STREAM).await.expect("a reset").stream, 3);
}

#[tokio::test]
async fn log_and_status_name_the_line_that_makes_a_response_invalid() {
    let upstream = Upstream::sends("HTTP/1.1 200 OK\r\nset-cookie: s3cr3t\r\nX Powered By: s3cr3t\r\n\r\n");
    let proxy = proxy(&to(&[upstream.address()])).await;
    for _ in 0..3 {
        let response = get(proxy.web(), "/").await;
        response.is_refusal(502, "upstream_protocol");
        assert!(!response.text().contains("Powered"));
    }
    let place = "line 3, header `X Powered By`";
    eventually("the log line", || proxy.stderr().contains(place)).await;
    eventually_async("the status", || async {
        proxy.admin_get("/api/v1/overview").await.text().contains(place)
    })
    .await;
    let log = proxy.stderr();
    assert_eq!(log.matches("sent an invalid response").count(), 1, "{log}");
    assert!(!log.contains("s3cr3t"), "{log}");
}

/// Opens connections from this address until one is refused, or `most` are open.
async fn connections_of(source: [u8; 4], proxy: &Proxy, most: usize) -> Vec<tokio::net::TcpStream> {
    let mut open = Vec::new();
    while open.len() < most {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket.bind(SocketAddr::from((source, 0))).expect("a free port");
        let mut stream = soon("a connection", socket.connect(proxy.web()))
            .await
            .expect("the kernel accepts");
        drop(stream.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").await);
        if soon("a response", stream.read_u8()).await.is_err() {
            break;
        }
        open.push(stream);
    }
    open
}

#[tokio::test]
async fn an_address_is_limited_only_when_it_would_crowd_out_others() {
    let upstream = Upstream::answers(200, "ok");
    let proxy = with_limits("max_connections: 600", &upstream).await;
    let office = connections_of([127, 0, 0, 1], &proxy, 600).await;
    assert_eq!(office.len(), 300);
    assert_eq!(connections_of([127, 0, 0, 2], &proxy, 5).await.len(), 5);
    eventually("the key in the log", || {
        proxy.stderr().contains("max_connections_per_ip: auto")
    })
    .await;
    drop(office);
    let written = with_limits("max_connections_per_ip: 256", &upstream).await;
    assert_eq!(connections_of([127, 0, 0, 1], &written, 300).await.len(), 256);
}

over_both!(a_long_target_is_served_over_both_protocols);
async fn a_long_target_is_served_over_both_protocols(version: Version) {
    let upstream = Upstream::answers(200, "ok");
    let proxy = proxy_over(version, &to(&[upstream.address()])).await;
    let target = format!("/?q={}", "a".repeat(30_000));
    assert_eq!(get(proxy.web(), &target).await.status, 200);
    assert_eq!(H2::connect(proxy.streams()).await.get(&target).await.status, 200);
}

#[tokio::test]
async fn a_websocket_that_is_offered_beside_h2c_is_served() {
    let upstream = Upstream::sends("HTTP/1.1 101 OK\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n");
    let proxy = proxy(&to(&[upstream.address()])).await;
    let mut client = Client::connect(proxy.web()).await;
    client
        .send("GET / HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: h2c, websocket\r\n\r\n")
        .await;
    assert_eq!(client.answer_head().await.0, 101);
    assert_eq!(upstream.only().fields.get("upgrade"), Some("websocket"));
}
