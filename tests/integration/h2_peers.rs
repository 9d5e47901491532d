//! What an HTTP/2 endpoint says is heeded: reset codes, its limit of streams, and its wish for HTTP/1.1. So is its silence.

use std::net::SocketAddr;
use std::time::Duration;

use h2::Reason;
use http::{Request, Response};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::support::client::{ask, get};
use crate::support::h2::{H2, H2Upstream, echo, uri};
use crate::support::pki::Authority;
use crate::support::proxy::{proxy, with};
use crate::support::{eventually_async, soon, tls};

const HTTP2: &str = "    protocol: http2\n";

fn call(path: &str) -> http::request::Builder {
    Request::post(uri(path)).header("content-type", "application/grpc")
}

#[tokio::test]
async fn a_reset_call_has_the_result_that_it_would_have_directly() {
    let upstream = H2Upstream::each(|mut request, mut respond| async move {
        let code: u32 = request.uri().path()[1..].parse().expect("a code");
        if !request.body().is_end_stream() {
            drop(respond.send_response(Response::new(()), false));
            request.body_mut().data().await;
        }
        respond.send_reset(code.into());
    });
    let proxy = proxy(&with("    circuit_breaker: off\n", HTTP2, &[upstream.address()])).await;
    let mut client = H2::connect(proxy.web()).await;
    for (code, expected) in [(8, "1"), (2, "13"), (11, "8")] {
        let request = || call(&format!("/{code}")).body(()).expect("a request");
        let head = soon("a result", client.start(request(), true).await.0)
            .await
            .expect("a head");
        assert_eq!(head.headers()["grpc-status"], expected);

        let (answer, mut send) = client.start(request(), false).await;
        let mut body = soon("a head", answer).await.expect("a head").into_body();
        send.send_data("x".into(), false).expect("a stream");
        let trailers = soon("a result", body.trailers()).await.expect("no reset");
        assert_eq!(trailers.expect("trailers")["grpc-status"], expected);
    }
}

#[tokio::test]
async fn calls_that_run_into_their_deadlines_count_for_a_written_ejection() {
    let hanging = H2Upstream::each(|_, mut respond| async move {
        drop(std::future::poll_fn(|cx| respond.poll_reset(cx)).await);
    });
    let working = H2Upstream::echo();
    let cluster = format!(
        "{HTTP2}    load_balancing: round_robin\n    outlier_detection: {{ consecutive_5xx: 3, base_ejection_time: 1m }}\n"
    );
    let proxy = proxy(&with("", &cluster, &[working.address(), hanging.address()])).await;
    let mut client = H2::connect(proxy.web()).await;
    soon("the ejection", async {
        while proxy
            .metrics()
            .await
            .sum("bellwether_endpoints", &[("state", "ejected")])
            == 0.0
        {
            client
                .ask(
                    call("/")
                        .header("grpc-timeout", "400m")
                        .body(&b""[..])
                        .expect("a request"),
                )
                .await;
        }
    })
    .await;
    assert!(hanging.requests() >= 3);
}

#[tokio::test]
async fn uploads_wait_until_the_limit_of_streams_is_known() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let proxy = proxy(&with(
        "    retry: off\n",
        HTTP2,
        &[listener.local_addr().expect("bound")],
    ))
    .await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(200)).await;
                let mut server = h2::server::Builder::new()
                    .max_concurrent_streams(2)
                    .handshake(stream)
                    .await
                    .ok()?;
                while let Ok((request, respond)) = server.accept().await? {
                    tokio::spawn(echo(request, respond));
                }
                Some(())
            });
        }
    });
    let content = vec![b'x'; 100_000];
    let uploads = (0..12).map(|_| ask(proxy.web(), "POST", "/", "", &content));
    for answer in futures_util::future::join_all(uploads).await {
        assert_eq!(answer.status, 200);
    }
}

#[tokio::test]
async fn an_endpoint_gets_the_http_1_that_it_requires_unless_http_2_is_written() {
    let mut authority = Authority::new("ca");
    let server = tls::server(
        &authority.issue("server", &["app.internal"]),
        None,
        &["h2", "http/1.1"],
    );
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound");
    let acceptor = tokio_rustls::TlsAcceptor::from(server);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let accepted = acceptor.accept(stream);
            tokio::spawn(async move {
                let mut stream = accepted.await.ok()?;
                if stream.get_ref().1.alpn_protocol() == Some(b"h2") {
                    let mut server = h2::server::handshake(stream).await.ok()?;
                    loop {
                        server
                            .accept()
                            .await?
                            .ok()?
                            .1
                            .send_reset(Reason::HTTP_1_1_REQUIRED);
                    }
                }
                while stream.read(&mut [0; 4096]).await.ok()? > 0 {
                    stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.ok()?;
                }
                Some(())
            });
        }
    });
    for (protocol, expected) in [("", 204), (HTTP2, 502)] {
        let cluster = format!(
            "{protocol}    tls: {{ server_name: app.internal, ca: {} }}\n",
            authority.ca().display()
        );
        let proxy = proxy(&with("", &cluster, &[address])).await;
        for _ in 0..3 {
            assert_eq!(ask(proxy.web(), "POST", "/", "", b"").await.status, expected);
        }
        let attempts = proxy
            .metrics()
            .await
            .sum("bellwether_upstream_attempts_total", &[]);
        assert!(attempts <= 4.0, "it is remembered: {attempts}");
    }
}

/// Leads to the endpoint, but passes nothing while the switch is off.
async fn switched(endpoint: SocketAddr) -> (SocketAddr, watch::Sender<bool>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let (address, (switch, is_on)) = (listener.local_addr().expect("bound"), watch::channel(true));
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let (mut far, mut is_on) = (
                TcpStream::connect(endpoint).await.expect("the endpoint"),
                is_on.clone(),
            );
            tokio::spawn(async move {
                let mut copy = Box::pin(tokio::io::copy_bidirectional(&mut near, &mut far));
                while is_on.wait_for(|is_on| *is_on).await.is_ok() {
                    tokio::select! {
                        biased;
                        _ = is_on.changed() => {}
                        _ = &mut copy => break,
                    }
                }
            });
        }
    });
    (address, switch)
}

fn with_workers(endpoint: SocketAddr, pool: &str) -> String {
    format!(
        "listeners: {{ web: '127.0.0.1:0' }}\nruntime: {{ overload: off, worker_threads: 4 }}\nroutes: [{{ cluster: app }}]\n\
         clusters: {{ app: {{ endpoints: ['{endpoint}'], protocol: http2, connection_pool: {{ {pool} }} }} }}\n"
    )
}

#[tokio::test]
async fn one_silent_connection_has_those_of_all_workers_tested() {
    let upstream = H2Upstream::echo();
    let (address, switch) = switched(upstream.address()).await;
    let proxy = proxy(&with_workers(address, "")).await;
    eventually_async("several workers have a connection", || async {
        futures_util::future::join_all((0..8).map(|_| get(proxy.web(), "/"))).await;
        upstream.connections() > 2
    })
    .await;
    switch.send_replace(false);
    tokio::spawn(get(proxy.web(), "/"));
    eventually_async("only that of the request is left", || async {
        proxy.metrics().await.sum("bellwether_upstream_connections", &[]) == 1.0
    })
    .await;
}

#[tokio::test]
async fn requests_at_a_connection_limit_outwait_a_pause() {
    let upstream = H2Upstream::echo();
    let (address, switch) = switched(upstream.address()).await;
    let proxy = proxy(&with_workers(address, "max_connections_per_endpoint: 1")).await;
    get(proxy.web(), "/").await;
    switch.send_replace(false);
    let mut waiting = Vec::new();
    for _ in 0..12 {
        waiting.push(tokio::spawn(get(proxy.web(), "/")));
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    switch.send_replace(true);
    for answer in waiting {
        assert_eq!(answer.await.expect("an answer").status, 200);
    }
}
