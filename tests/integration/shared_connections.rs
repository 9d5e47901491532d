//! Connections that serve several workers or clients: who gets which, and what happens when one end cannot bear that.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use http::Request;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::status::problem;
use crate::support::client::{Client, ask, get};
use crate::support::h2::{H2, H2Upstream, uri};
use crate::support::pki::Authority;
use crate::support::proxy::{Proxy, proxy, with};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async, soon, tls};

const TLS: &str = "    tls: { insecure_skip_verify: true }\n";

async fn listen<F>(serve: impl Fn(TcpStream) -> F + Send + 'static) -> SocketAddr
where
    F: Future<Output = Option<()>> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    address
}

async fn eight_workers(cluster: &str, endpoint: SocketAddr) -> (Proxy, Vec<Client>) {
    let cluster = format!("{cluster}    protocol: http1\n    connection_pool: {{ idle_timeout: 10m }}\n");
    let proxy =
        proxy(&(with("", &cluster, &[endpoint]) + "runtime: { overload: off, worker_threads: 8 }\n")).await;
    let clients = join_all((0..16).map(|_| Client::connect(proxy.web()))).await;
    (proxy, clients)
}

#[tokio::test]
async fn one_connection_serves_all_workers_in_turn_and_each_post_arrives_once() {
    let mut authority = Authority::new("ca");
    for cluster in ["", TLS] {
        let upstream = Upstream::answers(200, "ok");
        let secured = tls::in_front_of(upstream.address(), &authority.issue("server", &["app"]));
        let endpoint = if cluster == TLS { &secured } else { &upstream };
        let (proxy, mut clients) = eight_workers(cluster, endpoint.address()).await;
        for client in &mut clients {
            assert_eq!(client.ask("POST", "/", "", b"x").await.status, 200);
        }
        assert_eq!(upstream.connections(), 1);
        join_all(clients.iter_mut().map(async |client| {
            for _ in 0..20 {
                assert_eq!(client.ask("POST", "/", "", b"x").await.status, 200);
            }
        }))
        .await;
        assert_eq!(upstream.requests(), 16 * 21);
        eventually_async("all are counted as idle", || async {
            let idle = proxy
                .metrics()
                .await
                .sum("bellwether_upstream_connections", &[("state", "idle")]);
            idle == upstream.open() as f64
        })
        .await;
    }
}

#[tokio::test]
async fn a_connection_with_a_proxy_header_serves_only_its_client() {
    let endpoint = listen(|stream| async move {
        let (reader, mut writer) = stream.into_split();
        let mut lines = BufReader::new(reader).lines();
        let header = lines.next_line().await.ok()??;
        let answer = format!(
            "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{header}",
            header.len()
        );
        loop {
            if lines.next_line().await.ok()??.is_empty() {
                writer.write_all(answer.as_bytes()).await.ok()?;
            }
        }
    })
    .await;
    let (_proxy, mut clients) = eight_workers("    proxy_protocol: v1\n", endpoint).await;
    let mut headers = Vec::new();
    for client in &mut clients {
        let header = client.get("/").await.text();
        assert!(!headers.contains(&header), "{header}");
        headers.push(header);
    }
    for (client, header) in clients.iter_mut().zip(headers) {
        assert_eq!(client.get("/").await.text(), header);
    }
}

#[tokio::test]
async fn a_rare_call_finds_its_connection_to_a_sidecar() {
    let upstream = Upstream::answers(200, "ok");
    join_all(
        [("sidecar", 1.0), ("edge", 2.0)].map(async |(profile, expected)| {
            let called = proxy(&format!(
                "{}profile: {profile}\n",
                with("", "", &[upstream.address()])
            ))
            .await;
            let caller = proxy(&with("", "", &[called.web()])).await;
            assert!(!get(caller.web(), "/").await.fields.has("keep-alive"));
            tokio::time::sleep(Duration::from_secs(5)).await;
            assert_eq!(get(caller.web(), "/").await.status, 200);
            assert_eq!(
                caller
                    .metrics()
                    .await
                    .sum("bellwether_upstream_connects_total", &[]),
                expected
            );
        }),
    )
    .await;
}

/// Answers 200 over HTTP/2, and 204 over HTTP/1.1. `/N` ends the connection with that code. The handshake accepts both protocols,
/// whichever it `speaks`.
async fn touchy(speaks: &'static [&'static str], delay: Duration) -> SocketAddr {
    let mut authority = Authority::new("ca");
    let server = tls::server(&authority.issue("server", &["app"]), None, &["h2", "http/1.1"]);
    let acceptor = tokio_rustls::TlsAcceptor::from(server);
    listen(move |stream| {
        let accepted = acceptor.accept(stream);
        async move {
            tokio::time::sleep(delay).await;
            let mut stream = accepted.await.ok()?;
            if stream.get_ref().1.alpn_protocol() != Some(b"h2") && speaks.contains(&"http/1.1") {
                while stream.read(&mut [0; 4096]).await.ok()? > 0 {
                    stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.ok()?;
                }
                return None;
            }
            let mut server = h2::server::handshake(stream).await.ok()?;
            loop {
                let (request, mut respond) = server.accept().await?.ok()?;
                match request.uri().path()[1..].parse::<u32>() {
                    Ok(code) => server.abrupt_shutdown(code.into()),
                    Err(_) => drop(respond.send_response(http::Response::new(()), true)),
                }
            }
        }
    })
    .await
}

const BOTH: &[&str] = &["h2", "http/1.1"];
const INTERNAL_ERROR: &str = "/2";
const ENHANCE_YOUR_CALM: &str = "/11";

async fn post(proxy: &Proxy, path: &str) -> u16 {
    ask(proxy.web(), "POST", path, "", b"").await.status
}

#[tokio::test]
async fn an_endpoint_that_asks_for_calm_gets_http_1_except_for_grpc() {
    let proxy = proxy(&with("", TLS, &[touchy(BOTH, Duration::ZERO).await])).await;
    for (ending, afterwards) in [(INTERNAL_ERROR, 200), (ENHANCE_YOUR_CALM, 204)] {
        assert_eq!(post(&proxy, ending).await, 502, "it is not sent again");
        assert_eq!(post(&proxy, "/").await, afterwards);
    }
    let call = Request::post(uri("/")).header("content-type", "application/grpc");
    let answer = H2::connect(proxy.web())
        .await
        .ask(call.body(&b""[..]).expect("a request"))
        .await;
    assert_eq!(answer.status, 200);
    assert!(
        problem(&proxy, "moved_to_http1")
            .await
            .to_string()
            .contains("protocol: http1")
    );
}

#[tokio::test]
async fn a_written_protocol_stays_when_the_endpoint_asks_for_calm() {
    let cluster = format!("{TLS}    protocol: http2\n");
    let proxy = proxy(&with("", &cluster, &[touchy(BOTH, Duration::ZERO).await])).await;
    assert_eq!(post(&proxy, ENHANCE_YOUR_CALM).await, 502);
    assert_eq!(post(&proxy, "/").await, 200);
}

#[tokio::test]
async fn an_endpoint_that_knows_no_http_1_moves_back() {
    let proxy = proxy(&with("", TLS, &[touchy(&["h2"], Duration::ZERO).await])).await;
    for (path, expected) in [(ENHANCE_YOUR_CALM, 502), ("/", 502), ("/", 200)] {
        assert_eq!(post(&proxy, path).await, expected);
    }
}

/// Answers with the number of the connection. `/open` never ends.
async fn numbered() -> SocketAddr {
    let mut authority = Authority::new("ca");
    let server = tls::server(&authority.issue("server", &["app"]), None, &["h2", "http/1.1"]);
    let acceptor = tokio_rustls::TlsAcceptor::from(server);
    let count = AtomicU32::new(0);
    listen(move |stream| {
        let number = count.fetch_add(1, Ordering::Relaxed);
        let accepted = acceptor.accept(stream);
        async move {
            let mut server = h2::server::handshake(accepted.await.ok()?).await.ok()?;
            let mut open = Vec::new();
            loop {
                let (request, mut respond) = server.accept().await?.ok()?;
                let stays = request.uri().path() == "/open";
                let head = http::Response::builder().header("connection-number", number);
                let body = respond.send_response(head.body(()).ok()?, !stays);
                open.extend(body.ok().filter(|_| stays));
            }
        }
    })
    .await
}

async fn one_worker(cluster: &str) -> Proxy {
    let config = with("", &format!("{TLS}{cluster}"), &[numbered().await]);
    proxy(&(config + "runtime: { overload: off, worker_threads: 1 }\n")).await
}

/// Begins a request. Returns the number of its connection to the endpoint, and what keeps it open.
async fn begin(client: &mut H2, path: &str) -> (usize, impl Sized + use<>) {
    let request = Request::get(uri(path)).body(()).expect("a request");
    let (answer, send) = client.start(request, true).await;
    let (head, body) = soon("a head", answer).await.expect("an answer").into_parts();
    let number = head.headers["connection-number"].to_str().expect("digits");
    (number.parse().expect("a number"), (send, body))
}

#[tokio::test]
async fn requests_meet_on_a_connection_that_tls_has_chosen_only_when_there_are_many() {
    for (cluster, expected) in [
        ("", vec![2; 128]),
        ("    protocol: http2\n", vec![100, 100, 56]),
        (
            "    connection_pool: { max_connections_per_endpoint: 4 }\n",
            vec![100, 100, 56],
        ),
    ] {
        let proxy = one_worker(cluster).await;
        let mut clients = join_all((0..4).map(|_| H2::connect(proxy.web()))).await;
        let mut streams = vec![0; expected.len()];
        let mut open = Vec::new();
        for turn in 0..256 {
            let (number, stream) = begin(&mut clients[turn % 4], "/open").await;
            streams[number] += 1;
            open.push(stream);
        }
        assert_eq!(streams, expected, "{cluster}");
    }
}

#[tokio::test]
async fn a_burst_leaves_as_many_idle_connections_as_with_http_1() {
    const BURST: usize = 80;
    let mut authority = Authority::new("ca");
    let server = tls::server(&authority.issue("server", &["app"]), None, &["h2"]);
    let acceptor = tokio_rustls::TlsAcceptor::from(server);
    let (finish, finished) = tokio::sync::watch::channel(false);
    let endpoint = listen(move |stream| {
        let accepted = acceptor.accept(stream);
        let finished = finished.clone();
        async move {
            let mut server = h2::server::handshake(accepted.await.ok()?).await.ok()?;
            loop {
                let (_, mut respond) = server.accept().await?.ok()?;
                let mut body = respond.send_response(http::Response::new(()), false).ok()?;
                let mut finished = finished.clone();
                tokio::spawn(async move {
                    finished.changed().await.ok()?;
                    body.send_data(bytes::Bytes::new(), true).ok()
                });
            }
        }
    })
    .await;
    let proxy =
        proxy(&(with("", TLS, &[endpoint]) + "runtime: { overload: off, worker_threads: 1 }\n")).await;
    let mut clients = Vec::new();
    for _ in 0..BURST {
        let mut client = Client::connect(proxy.web()).await;
        client.send("GET / HTTP/1.1\r\nhost: x\r\n\r\n").await;
        assert_eq!(client.answer_head().await.0, 200);
        clients.push(client);
    }
    let open = async || proxy.metrics().await.sum("bellwether_upstream_connections", &[]) as usize;
    assert_eq!(open().await, BURST);
    finish.send_replace(true);
    // The endpoint has 64 places, and the worker's first connection needs none.
    eventually_async("the surplus is closed", || async { open().await <= 65 }).await;
    assert_eq!(open().await, 65);
}

#[tokio::test]
async fn such_a_connection_is_not_used_again_after_a_cancel() {
    for (cluster, expected) in [("", 1), ("    protocol: http2\n", 0)] {
        let proxy = one_worker(cluster).await;
        let mut client = H2::connect(proxy.web()).await;
        drop(begin(&mut client, "/open").await);
        proxy.logged(|line| line["path"] == "/open").await;
        assert_eq!(begin(&mut client, "/").await.0, expected, "{cluster}");
    }
}

#[tokio::test]
async fn such_a_connection_takes_a_thousand_requests_unless_a_number_is_written() {
    for (cluster, expected) in [
        ("", 1),
        ("    connection_pool: { max_requests_per_connection: off }\n", 0),
    ] {
        let proxy = one_worker(cluster).await;
        let mut client = H2::connect(proxy.web()).await;
        for _ in 0..1000 {
            assert_eq!(begin(&mut client, "/").await.0, 0);
        }
        assert_eq!(begin(&mut client, "/").await.0, expected, "{cluster}");
    }
}

#[tokio::test]
async fn only_a_written_connect_timeout_includes_tls() {
    let endpoint = touchy(BOTH, Duration::from_secs(2)).await;
    for (timeout, expected) in [("auto", 200), ("1s", 504)] {
        let cluster = format!("{TLS}    connect_timeout: {timeout}\n");
        let proxy = proxy(&with("    retry: off\n", &cluster, &[endpoint])).await;
        assert_eq!(post(&proxy, "/").await, expected);
    }
}

#[tokio::test]
async fn a_sidecar_takes_all_watches_of_a_channel_and_an_edge_reports_its_limit() {
    for (profile, expected) in [("sidecar", 150), ("edge", 128)] {
        let upstream = H2Upstream::each(|_, mut respond| async move {
            let _open = respond.send_response(http::Response::new(()), false);
            std::future::pending::<()>().await;
        });
        let config = with("", "    protocol: http2\n", &[upstream.address()]);
        let proxy = proxy(&format!("{config}profile: {profile}\n")).await;
        let mut client = H2::connect(proxy.web()).await;
        let mut watches = Vec::new();
        for _ in 0..expected {
            watches.push(
                client
                    .start(Request::get(uri("/")).body(()).expect("a request"), true)
                    .await,
            );
        }
        eventually("all have arrived", || upstream.requests() == expected).await;
        if profile == "edge" {
            assert!(
                problem(&proxy, "stream_limit")
                    .await
                    .to_string()
                    .contains("128 concurrent streams")
            );
        }
    }
}
