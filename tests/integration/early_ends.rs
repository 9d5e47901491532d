//! Responses that end early on a connection that is full, loses packets or belongs to an overloaded proxy. Browsers repeat a
//! POST whose head they do not get.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use http::Request;
use tokio::io::copy;
use tokio::net::TcpStream;
use tokio::time::sleep;

use crate::admission::may_use;
use crate::support::h2::{H2, uri, write};
use crate::support::h3::{H3, NAME, Site, frame, head, lossy_path, status};
use crate::support::proxy::{Proxy, proxy, proxy_over, to, with};
use crate::support::relay::{Version, over_both};
use crate::support::upstream::Upstream;
use crate::support::{eventually_async, soon, tls};

/// Longer than a reset is delayed on a connection that works.
const DELAY: Duration = Duration::from_millis(700);

/// An endpoint that breaks its response to a POST after the head, and never ends any other.
struct Endpoint {
    upstream: Upstream,
    sent: Arc<AtomicUsize>,
}

impl Endpoint {
    fn start() -> Self {
        let sent = Arc::<AtomicUsize>::default();
        let counted = Arc::clone(&sent);
        let upstream = Upstream::each(move |mut peer| {
            let counted = Arc::clone(&counted);
            async move {
                let is_post = peer
                    .head()
                    .await?
                    .is_some_and(|head| head.start.starts_with("POST"));
                if is_post {
                    return peer
                        .send(b"HTTP/1.1 201 Created\r\ntransfer-encoding: chunked\r\n\r\nno chunk\r\n")
                        .await;
                }
                peer.send(b"HTTP/1.1 200 OK\r\ncontent-length: 9000000000\r\n\r\n")
                    .await?;
                let piece = vec![0; 1 << 16];
                loop {
                    peer.send(&piece).await?;
                    counted.fetch_add(1, Ordering::Relaxed);
                }
            }
        });
        Self { upstream, sent }
    }

    async fn until_blocked(&self) {
        eventually_async("all buffers are full", || async {
            let before = self.sent.load(Ordering::Relaxed);
            sleep(DELAY / 2).await;
            before > 0 && self.sent.load(Ordering::Relaxed) == before
        })
        .await;
    }
}

async fn until_the_reset_is_due(proxy: &Proxy) {
    proxy.logged(|line| line["method"] == "POST").await;
    sleep(DELAY).await;
}

#[tokio::test]
async fn the_head_is_sent_before_the_reset_on_a_full_http2_connection() {
    let endpoint = Endpoint::start();
    let proxy = proxy(&to(&[endpoint.upstream.address()])).await;
    let socket = TcpStream::connect(proxy.web()).await.expect("a connection");
    let (mut downlink, uplink) = socket.into_split();
    let (mut delivered, received) = tokio_util::io::simplex::new(1 << 16);
    let mut builder = h2::client::Builder::new();
    builder
        .initial_window_size(32 << 20)
        .initial_connection_window_size(64 << 20);
    let mut client = H2::built(&builder, tokio::io::join(received, uplink)).await;
    let _download = client
        .start(Request::get(uri("/")).body(()).expect("a request"), true)
        .await;
    endpoint.until_blocked().await;
    let (answer, _) = client
        .start(Request::post(uri("/")).body(()).expect("a request"), true)
        .await;
    until_the_reset_is_due(&proxy).await;
    tokio::spawn(async move { copy(&mut downlink, &mut delivered).await });
    assert_eq!(soon("the head", answer).await.expect("a head").status(), 201);
}

#[tokio::test]
async fn the_reset_waits_for_room_in_the_window_of_an_http3_connection() {
    let (endpoint, site) = (Endpoint::start(), Site::new());
    let proxy = proxy(&site.config([""; 3], endpoint.upstream.address())).await;
    let (mut config, mut transport) = (site.client(None), quinn::TransportConfig::default());
    transport.receive_window(16_000_u32.into());
    config.transport_config(transport.into());
    let client = H3::connect(proxy.web(), config).await.expect("a connection");
    let (_, download) = client.raw(&head("GET", "/", &[])).await;
    endpoint.until_blocked().await;
    let (_, mut response) = client.raw(&head("POST", "/", &[])).await;
    until_the_reset_is_due(&proxy).await;
    assert_eq!(client.quic.stats().frame_rx.reset_stream, 0);
    drop(download);
    let reset = soon("the reset", response.received_reset()).await;
    assert!(reset.expect("a connection").is_some());
}

#[tokio::test]
async fn a_time_limit_resets_only_responses_whose_head_has_arrived() {
    for route in ["    max_duration: 3s\n", "    idle_timeout: 1s\n"] {
        let (endpoint, site) = (Endpoint::start(), Site::new());
        let routes = format!("    match: {{ path: /download }}\n  - cluster: app\n{route}");
        let proxy = proxy(&site.config(["", &routes, ""], endpoint.upstream.address())).await;
        let (mut config, mut transport) = (site.client(None), quinn::TransportConfig::default());
        transport.receive_window(16_000_u32.into());
        config.transport_config(transport.into());
        let client = H3::connect(proxy.web(), config).await.expect("a connection");
        let (_, download) = client.raw(&head("GET", "/download", &[])).await;
        endpoint.until_blocked().await;
        let (_, mut response) = client.raw(&head("PATCH", "/", &[])).await;
        proxy.logged(|line| line["method"] == "PATCH").await;
        sleep(DELAY).await;
        assert_eq!(client.quic.stats().frame_rx.reset_stream, 0, "{route}");
        drop(download);
        let reset = soon("the reset", response.received_reset()).await;
        assert!(reset.expect("a connection").is_some());
    }
}

#[tokio::test]
async fn a_lost_head_is_sent_again_before_the_reset() {
    let (endpoint, site) = (Endpoint::start(), Site::new());
    let proxy = proxy(&site.config([""; 3], endpoint.upstream.address())).await;
    let has_gap = Arc::<AtomicBool>::default();
    let drops = Arc::clone(&has_gap);
    let path = lossy_path(proxy.web(), move |_| drops.load(Ordering::Relaxed)).await;
    let client = site.connect(path).await;
    eventually_async("the connection is quiet", || async {
        let before = client.quic.stats().udp_rx.datagrams;
        sleep(DELAY / 2).await;
        client.quic.stats().udp_rx.datagrams == before
    })
    .await;
    has_gap.store(true, Ordering::Relaxed);
    let (_, mut response) = client.raw(&head("POST", "/", &[])).await;
    until_the_reset_is_due(&proxy).await;
    // Frames are counted, because a reset discards what a busy test has not read yet.
    let before = client.quic.stats().frame_rx.stream;
    has_gap.store(false, Ordering::Relaxed);
    let reset = soon("the reset", response.received_reset()).await;
    assert!(reset.expect("a connection").is_some());
    assert!(client.quic.stats().frame_rx.stream > before);
}

#[tokio::test]
async fn an_upload_may_end_before_the_reset_in_an_overload() {
    let (endpoint, site) = (Endpoint::start(), Site::new());
    let config = site.config(["", "    priority: critical\n", ""], endpoint.upstream.address());
    let proxy = proxy(&may_use(&config, "4GiB")).await;
    let client = site.connect(proxy.web()).await;
    proxy.limit_descriptors(proxy.descriptors() * 100 / 84);
    eventually_async("descriptors are short", || async {
        let normal = [("level", "normal")];
        proxy.metrics().await.sum("bellwether_overload_level", &normal) == 0.0
    })
    .await;
    let (mut upload, _response) = client
        .raw(&head("POST", "/", &[("content-length", "2000000")]))
        .await;
    assert_eq!(proxy.logged(|line| line["method"] == "POST").await["status"], 201);
    let content = frame(0, &vec![0; 2_000_000]);
    soon("the upload", upload.write_all(&content))
        .await
        .expect("it is not stopped");
}

over_both!(a_failed_upload_keeps_its_reason_if_its_response_is_never_read);
async fn a_failed_upload_keeps_its_reason_if_its_response_is_never_read(version: Version) {
    let endpoint = Endpoint::start();
    let route = "    max_body_size: 1KiB\n    idle_timeout: 4s\n";
    let proxy = proxy_over(version, &with(route, "", &[endpoint.upstream.address()])).await;
    let mut client = H2::connect(proxy.streams()).await;
    let (_answer, mut upload) = client
        .start(Request::put(uri("/")).body(()).expect("a request"), false)
        .await;
    write(&mut upload, vec![0; 10].into(), false)
        .await
        .expect("a stream");
    endpoint.until_blocked().await;
    write(&mut upload, vec![0; 2000].into(), false)
        .await
        .expect("a stream");
    assert_eq!(
        proxy.logged(|line| line["method"] == "PUT").await["reason"],
        "body_too_large"
    );
}

#[tokio::test]
async fn a_streaming_call_that_has_its_status_is_stopped() {
    // Fast enough to be read on if it were no call, and then the test would get to its last message.
    const MESSAGES: usize = 300;
    const PAUSE: Duration = Duration::from_millis(50);
    let (upstream, site) = (Upstream::stalls(), Site::new());
    let proxy = proxy(&site.config(["", "    match: { path: /other }\n", ""], upstream.address())).await;
    let config = tls::client(site.ca.ca(), None, &["h2"]);
    let mut over_tcp = H2::over(tls::handshake(proxy.web(), NAME, &config).await.expect("TLS")).await;
    let over_quic = site.connect(proxy.web()).await;
    for kind in ["application/grpc", "application/connect+proto"] {
        let request = Request::post(uri("/")).header("content-type", kind);
        let (answer, mut upload2) = over_tcp.start(request.body(()).expect("a request"), false).await;
        let (mut upload3, response) = over_quic.raw(&head("POST", "/", &[("content-type", kind)])).await;
        for sent in 0.. {
            let is_open = [
                upload2.send_data(vec![0; 8000].into(), false).is_ok(),
                upload3.write_all(&frame(0, &[0; 8000])).await.is_ok(),
            ];
            if is_open == [false; 2] {
                break;
            }
            assert!(sent < MESSAGES, "{kind}: {is_open:?}");
            sleep(PAUSE).await;
        }
        assert_eq!(
            soon("the head", answer).await.expect("a head").status(),
            status(response).await
        );
    }
    let of_browser = [
        ("content-type", "application/connect+proto"),
        ("sec-fetch-mode", "cors"),
    ];
    let (mut upload, _response) = over_quic.raw(&head("POST", "/", &of_browser)).await;
    for _ in 0..20 {
        upload
            .write_all(&frame(0, &[0; 8000]))
            .await
            .expect("it is not stopped");
        sleep(PAUSE).await;
    }
}
