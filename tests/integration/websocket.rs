//! Upgrades: a real WebSocket client and server, tunnels that open only after the upstream's 101, halves that close on
//! their own, and the same over HTTP/2.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use http::{Method, Request, Response};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_tungstenite::tungstenite::Message;

use crate::support::client::{self, Client, request};
use crate::support::h2::{H2, H2Upstream, head, uri, write};
use crate::support::http1::Reader;
use crate::support::pki::{Authority, Issued};
use crate::support::proxy::{proxy, to, with};
use crate::support::tls;
use crate::support::upstream::Upstream;
use crate::support::{eventually, soon};

const ASK: &str = "connection: Upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n\
                   sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
const ACCEPT: &[u8] = b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
                        sec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n";

/// A server that says everything back.
fn echoing() -> Upstream {
    Upstream::each(|peer| async move {
        let mut socket = tokio_tungstenite::accept_async(peer.reader.io)
            .await
            .map_err(std::io::Error::other)?;
        while let Some(Ok(message)) = socket.next().await {
            if message.is_text() || message.is_binary() {
                socket.send(message).await.map_err(std::io::Error::other)?;
            }
        }
        Ok(())
    })
}

#[tokio::test]
async fn a_web_socket_speaks_both_ways() {
    let upstream = echoing();
    let proxy = proxy(&to(&[upstream.address()])).await;
    let url = format!("ws://{}/chat?room=1", proxy.web());
    let (mut socket, answer) = soon("an upgrade", tokio_tungstenite::connect_async(url))
        .await
        .expect("an upgrade");
    assert_eq!(answer.status(), 101);
    for message in [
        Message::text("hello"),
        Message::binary(vec![7; 200_000]),
        Message::text("bye"),
    ] {
        socket.send(message.clone()).await.expect("a socket");
        assert_eq!(
            soon("an echo", socket.next())
                .await
                .expect("an echo")
                .expect("an echo"),
            message
        );
    }
    socket
        .send(Message::Ping(Bytes::from_static(b"?")))
        .await
        .expect("a socket");
    assert!(
        soon("a pong", socket.next())
            .await
            .expect("a pong")
            .expect("a pong")
            .is_pong()
    );
    socket.close(None).await.expect("a socket");
    while let Some(Ok(_)) = soon("the end", socket.next()).await {}
    drop(socket);
    eventually("the upstream's connection ends", || upstream.open() == 0).await;
    let line = proxy.logged(|line| line["path"] == "/chat").await;
    assert_eq!(line["status"], 101, "{line}");
}

const SHORT_DRAIN: &str = "runtime: { overload: off, worker_threads: 2, drain: { min: 1ms, max: 100ms } }\n";

#[tokio::test]
async fn a_drain_tells_both_sides_that_the_proxy_is_going_away() {
    let (tell, mut told) = tokio::sync::mpsc::unbounded_channel();
    let upstream = Upstream::each(move |peer| {
        let tell = tell.clone();
        async move {
            let accepted = tokio_tungstenite::accept_async(peer.reader.io).await;
            let mut socket = accepted.map_err(std::io::Error::other)?;
            socket
                .send(Message::text("hello"))
                .await
                .map_err(std::io::Error::other)?;
            tell.send(socket.next().await).map_err(std::io::Error::other)
        }
    });
    let proxy = proxy(&(to(&[upstream.address()]) + SHORT_DRAIN)).await;
    let connecting = tokio_tungstenite::connect_async(format!("ws://{}/", proxy.web()));
    let (mut socket, _) = soon("an upgrade", connecting).await.expect("an upgrade");
    assert!(matches!(
        soon("a greeting", socket.next()).await,
        Some(Ok(Message::Text(_)))
    ));
    proxy.signal(rustix::process::Signal::TERM);
    let at_client = soon("a close frame", socket.next()).await;
    let at_endpoint = soon("a close frame", told.recv()).await.flatten();
    for last in [at_client, at_endpoint] {
        let Some(Ok(Message::Close(Some(frame)))) = last else {
            panic!("{last:?}")
        };
        assert_eq!(u16::from(frame.code), 1001);
    }
    proxy.logged(|line| line["reason"] == "draining").await;
}

#[tokio::test]
async fn a_drain_puts_no_close_frame_into_another_frame() {
    const HALF: &[u8] = b"\x81\x0ahello";
    let upstream = Upstream::each(|mut peer| async move {
        if peer.request().await?.is_some() {
            peer.send(&[ACCEPT, HALF].concat()).await?;
            peer.reader.rest().await?;
        }
        Ok(())
    });
    let proxy = proxy(&(to(&[upstream.address()]) + SHORT_DRAIN)).await;
    let mut client = Client::connect(proxy.web()).await;
    client.send(request("GET", "/", ASK, b"")).await;
    assert_eq!(client.answer().await.status, 101);
    proxy.signal(rustix::process::Signal::TERM);
    assert_eq!(client.until_closed().await, HALF);
}

/// After the 101: reads to the end, then sends what it got and how it ended.
fn answers_after_the_end() -> Upstream {
    Upstream::each(|mut peer| async move {
        if peer.request().await?.is_some() {
            peer.send(ACCEPT).await?;
            let got = peer.reader.rest().await?;
            peer.send(b"after the end: ").await?;
            peer.send(&got).await?;
        }
        Ok(())
    })
}

#[tokio::test]
async fn the_upstream_goes_on_after_the_client_has_finished() {
    let upstream = answers_after_the_end();
    let proxy = proxy(&to(&[upstream.address()])).await;
    let mut client = Client::connect(proxy.web()).await;
    client.send(request("GET", "/", ASK, b"")).await;
    assert_eq!(client.answer().await.status, 101);
    client.send("some bytes").await;
    client.finish().await;
    assert_eq!(client.until_closed().await, b"after the end: some bytes");
}

/// `docker build` asks so, and its daemon takes nothing else.
#[tokio::test]
async fn docker_may_ask_its_daemon_for_h2c() {
    let upstream = Upstream::each(|mut peer| async move {
        if let Some(request) = peer.request().await? {
            assert_eq!(request.fields.get("upgrade"), Some("h2c"));
            peer.send(b"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n")
                .await?;
            let got = peer.reader.rest().await?;
            peer.send(&got).await?;
        }
        Ok(())
    });
    let proxy = proxy(&to(&[upstream.address()])).await;
    let mut client = Client::connect(proxy.web()).await;
    let ask = "connection: Upgrade\r\nupgrade: h2c\r\n";
    client.send(request("POST", "/session", ask, b"")).await;
    assert_eq!(client.answer().await.status, 101);
    client.send("PRI").await;
    client.finish().await;
    assert_eq!(client.until_closed().await, b"PRI");
}

#[tokio::test]
async fn h2c_is_not_offered_to_a_service_behind_several_routes_unless_a_route_names_it() {
    let upstream = Upstream::echo();
    let routes = "    match: { path: /named, headers: { upgrade: h2c } }\n  \
                  - { match: { path_prefix: /admin }, direct_response: { status: 403 } }\n  - cluster: app\n";
    let proxy = proxy(&with(routes, "", &[upstream.address()])).await;
    for (path, offered) in [("/session", None), ("/named", Some("h2c"))] {
        let ask = "connection: Upgrade\r\nupgrade: h2c\r\n";
        assert_eq!(client::ask(proxy.web(), "POST", path, ask, b"").await.status, 200);
        assert_eq!(upstream.last().fields.get("upgrade"), offered, "{path}");
    }
}

#[tokio::test]
async fn a_101_to_another_protocol_opens_no_tunnel() {
    for named in ["upgrade: h2c\r\n", "upgrade: websocket\r\nupgrade: h2c\r\n", ""] {
        let upstream = Upstream::sends(format!(
            "HTTP/1.1 101 Switching\r\nconnection: upgrade\r\n{named}\r\n"
        ));
        let proxy = proxy(&with("    retry: off\n", "", &[upstream.address()])).await;
        client::ask(proxy.web(), "GET", "/", ASK, b"")
            .await
            .is_refusal(502, "upstream_protocol");
    }
}

#[tokio::test]
async fn an_extended_connect_opens_no_tunnel_to_a_service_that_goes_on_speaking_http() {
    let upstream = Upstream::answers(200, "");
    let proxy = proxy(&to(&[upstream.address()])).await;
    let mut client = H2::connect(proxy.web()).await;
    // The answer to the first request shows that the proxy's settings have arrived.
    client.get("/").await;
    for protocol in ["h2c", "H2C", "x, h2c", "websocket"] {
        let connect = Request::builder()
            .method(Method::CONNECT)
            .uri(uri("/chat"))
            .extension(h2::ext::Protocol::from(protocol));
        let smuggled = request("GET", "/admin", "", b"");
        let answer = client.try_ask(connect.body(&*smuggled).expect("a request")).await;
        // The stream may be reset while its bytes are still being sent.
        assert!(
            answer.as_ref().map_or(true, |answer| answer.status == 403),
            "{answer:?}"
        );
    }
    client.get("/last").await;
    let targets: Vec<_> = upstream
        .received()
        .into_iter()
        .map(|received| received.target)
        .collect();
    assert_eq!(targets, ["/", "/chat", "/last"]);
}

#[tokio::test]
async fn the_client_goes_on_after_the_upstream_has_finished() {
    let upstream = Upstream::each(|mut peer| async move {
        if peer.request().await?.is_some() {
            peer.send(ACCEPT).await?;
            peer.send(b"done").await?;
            peer.reader.io.shutdown().await?;
            let rest = peer.reader.rest().await?;
            assert_eq!(rest, b"still here");
            // Counted as a second request, which is how the test sees it.
            let head = crate::support::http1::Head {
                start: "GET /heard HTTP/1.1".to_owned(),
                fields: crate::support::http1::Fields(vec![("host".to_owned(), "x".to_owned())]),
            };
            peer.record(
                head,
                crate::support::http1::Framing::None,
                Vec::new(),
                <_>::default(),
            )?;
        }
        Ok(())
    });
    let proxy = proxy(&to(&[upstream.address()])).await;
    let mut client = Client::connect(proxy.web()).await;
    client.send(request("GET", "/", ASK, b"")).await;
    assert_eq!(client.answer().await.status, 101);
    assert_eq!(client.until_closed().await, b"done");
    client.send("still here").await;
    client.finish().await;
    eventually("the upstream hears the rest", || upstream.requests() == 2).await;
}

#[tokio::test]
async fn bytes_right_behind_the_handshake_are_not_lost() {
    let upstream = Upstream::each(|mut peer| async move {
        if peer.request().await?.is_some() {
            let mut bytes = ACCEPT.to_vec();
            bytes.extend_from_slice(b"first words");
            peer.send(&bytes).await?;
            let mut got = peer.reader.exactly(5).await?;
            got.reverse();
            peer.send(&got).await?;
        }
        Ok(())
    });
    let proxy = proxy(&to(&[upstream.address()])).await;
    let mut client = Client::connect(proxy.web()).await;
    client.send(request("GET", "/", ASK, b"")).await;
    assert_eq!(client.answer().await.status, 101);
    client.send("early").await;
    assert_eq!(client.until_closed().await, b"first wordsylrae");
}

#[tokio::test]
async fn a_refused_upgrade_is_an_ordinary_answer() {
    let upstream = Upstream::answers(426, "no");
    let proxy = proxy(&to(&[upstream.address()])).await;
    let mut client = Client::connect(proxy.web()).await;
    for _ in 0..2 {
        let answer = client.ask("GET", "/", ASK, b"").await;
        assert_eq!((answer.status, answer.text().as_str()), (426, "no"));
        assert!(answer.keep_alive);
    }
    let received = upstream.last();
    assert_eq!(received.fields.get("upgrade"), Some("websocket"));
    assert_eq!(
        received
            .fields
            .get("connection")
            .map(str::to_ascii_lowercase)
            .as_deref(),
        Some("upgrade")
    );
}

#[tokio::test]
async fn nothing_flows_before_the_upstream_has_agreed() {
    // CVE-2026-2833: a second request behind the handshake must not reach the upstream as tunnel bytes.
    let upstream = Upstream::each(|mut peer| async move {
        while let Some(received) = peer.request().await? {
            peer.sent().await?;
            assert!(peer.reader.buffer.is_empty(), "bytes before our answer");
            peer.answer(&received, 200, "", received.target.as_bytes())
                .await?;
        }
        Ok(())
    });
    let proxy = proxy(&to(&[upstream.address()])).await;
    let mut client = Client::connect(proxy.web()).await;
    let mut bytes = request("GET", "/first", ASK, b"");
    bytes.extend(request("GET", "/second", "", b""));
    client.send(bytes).await;
    assert_eq!(client.answer().await.text(), "/first");
    assert_eq!(client.answer().await.text(), "/second");
    assert!(!upstream.last().fields.has("upgrade"));
}

#[tokio::test]
async fn an_unasked_101_is_an_error_of_the_upstream() {
    let upstream = Upstream::sends_and_closes(ACCEPT);
    let proxy = proxy(&with("    retry: off\n", "", &[upstream.address()])).await;
    client::get(proxy.web(), "/")
        .await
        .is_refusal(502, "upstream_protocol");
}

#[tokio::test]
async fn connect_is_not_a_way_out() {
    let upstream = Upstream::answers(200, "ok");
    let proxy = proxy(&to(&[upstream.address()])).await;
    let mut client = Client::connect(proxy.web()).await;
    client
        .send("CONNECT internal.example:22 HTTP/1.1\r\nhost: internal.example:22\r\n\r\n")
        .await;
    let answer = client.answer().await;
    assert!((400..=501).contains(&answer.status), "{answer:?}");
    assert_eq!(upstream.requests(), 0);
}

#[tokio::test]
async fn an_extended_connect_becomes_an_upgrade() {
    let upstream = Upstream::each(|mut peer| async move {
        if let Some(received) = peer.request().await? {
            assert_eq!(received.method, "GET");
            assert!(received.fields.has("sec-websocket-key"), "{received:?}");
            // The accept value of this key, as a strict server makes it.
            let key = received
                .fields
                .get("sec-websocket-key")
                .expect("a key")
                .to_owned();
            let accept = tokio_tungstenite::tungstenite::handshake::derive_accept_key(key.as_bytes());
            peer.send(
                format!(
                    "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\nsec-websocket-accept: {accept}\r\n\r\n"
                )
                .as_bytes(),
            )
            .await?;
            let mut buffer = [0; 1024];
            loop {
                let count = peer.reader.io.read(&mut buffer).await?;
                if count == 0 {
                    return Ok(());
                }
                peer.reader.io.write_all(&buffer[..count]).await?;
            }
        }
        Ok(())
    });
    let proxy = proxy(&to(&[upstream.address()])).await;
    over_http_2(proxy.web()).await;
}

#[tokio::test]
async fn an_extended_connect_reaches_an_http_2_upstream() {
    let upstream = H2Upstream::each(|request, mut respond| async move {
        assert_eq!(request.method(), Method::CONNECT);
        let protocol = request
            .extensions()
            .get::<h2::ext::Protocol>()
            .map(|name| name.as_str().to_owned());
        assert_eq!(protocol.as_deref(), Some("websocket"));
        let mut body = request.into_body();
        let mut send = respond.send_response(Response::new(()), false).expect("a stream");
        while let Some(Ok(data)) = body.data().await {
            drop(body.flow_control().release_capacity(data.len()));
            if write(&mut send, data, false).await.is_err() {
                return;
            }
        }
        drop(send.send_data(Bytes::new(), true));
    });
    let proxy = proxy(&with("", "    protocol: http2\n", &[upstream.address()])).await;
    over_http_2(proxy.web()).await;
}

/// Opens a tunnel over HTTP/2, says something, hears it back, closes both halves.
async fn over_http_2(address: std::net::SocketAddr) {
    let mut client = H2::connect(address).await;
    eventually("the proxy offers extended CONNECT", || {
        client.takes_extended_connect()
    })
    .await;
    let mut request = Request::builder()
        .method(Method::CONNECT)
        .uri(uri("/chat"))
        .header("sec-websocket-version", "13")
        .body(())
        .expect("a request");
    request
        .extensions_mut()
        .insert(h2::ext::Protocol::from_static("websocket"));
    let (answer, mut send) = client.start(request, false).await;
    let (_, response) = head(answer).await.expect("an answer");
    assert_eq!(response.status(), 200, "{response:?}");
    assert!(
        !response.headers().contains_key("sec-websocket-accept"),
        "{response:?}"
    );
    let mut body = response.into_body();
    for word in ["one", "two"] {
        send.send_data(Bytes::from_static(word.as_bytes()), false)
            .expect("a stream");
        let mut got = Vec::new();
        while got.len() < word.len() {
            let data = soon("an echo", body.data())
                .await
                .expect("an echo")
                .expect("an echo");
            drop(body.flow_control().release_capacity(data.len()));
            got.extend_from_slice(&data);
        }
        assert_eq!(got, word.as_bytes());
    }
    send.send_data(Bytes::new(), true).expect("a stream");
    loop {
        match soon("the end", body.data()).await {
            None => break,
            Some(data) => assert!(data.expect("a clean end").is_empty()),
        }
    }
}

#[tokio::test]
async fn a_web_socket_over_http_1_reaches_an_http_2_upstream() {
    // h2 ends a stream whose content is longer than its head has announced, as hypercorn does.
    let upstream = H2Upstream::each(|request, mut respond| async move {
        assert_eq!(request.method(), Method::CONNECT);
        let mut body = request.into_body();
        let mut send = respond.send_response(Response::new(()), false).expect("a stream");
        while let Some(Ok(data)) = body.data().await {
            drop(body.flow_control().release_capacity(data.len()));
            if write(&mut send, data, false).await.is_err() {
                return;
            }
        }
        drop(send.send_data(Bytes::new(), true));
    });
    let proxy = proxy(&with("", "    protocol: http2\n", &[upstream.address()])).await;
    // Java's client says that its handshake has no content.
    for length in ["", "content-length: 0\r\n"] {
        let mut client = Client::connect(proxy.web()).await;
        client
            .send(request("GET", "/", &format!("{ASK}{length}"), b""))
            .await;
        let answer = client.answer().await;
        assert_eq!(answer.status, 101, "{answer:?}");
        assert_eq!(
            answer.fields.get("sec-websocket-accept"),
            Some("s3pPLMBiTxaQ9kYGzzhZRbK+xOo=")
        );
        client.send("hello").await;
        assert_eq!(
            soon("an echo", client.reader.exactly(5)).await.expect("an echo"),
            b"hello"
        );
    }
}

#[tokio::test]
async fn the_last_message_arrives_although_its_stream_is_reset_behind_it() {
    // More than the sockets on the way to the client take, so that the rest waits in the stream.
    const CHUNK: usize = 16 << 10;
    let (told, mut was_reset) = tokio::sync::mpsc::unbounded_channel();
    let upstream = H2Upstream::each(move |_request, mut respond| {
        let told = told.clone();
        async move {
            let mut send = respond.send_response(Response::new(()), false).expect("a stream");
            let mut sent = 0;
            let patience = std::time::Duration::from_secs(1);
            loop {
                send.reserve_capacity(CHUNK);
                let room = std::future::poll_fn(|cx| send.poll_capacity(cx));
                if tokio::time::timeout(patience, room).await.is_err() {
                    break;
                }
                let count = send.capacity();
                send.send_data(vec![0; count].into(), false).expect("a stream");
                sent += count;
            }
            send.send_reset(h2::Reason::NO_ERROR);
            tokio::time::sleep(patience / 4).await;
            told.send(sent).expect("the test");
        }
    });
    let proxy = proxy(&with("", "    protocol: http2\n", &[upstream.address()])).await;
    for is_reading in [true, false] {
        let mut client = Client::connect(proxy.web()).await;
        client.send(request("GET", "/", ASK, b"")).await;
        assert_eq!(client.answer().await.status, 101);
        let sent = soon("the reset", was_reset.recv()).await.expect("a count");
        if is_reading {
            assert_eq!(client.until_closed().await.len(), sent);
        } else {
            let writing = async { while client.reader.io.write_all(&[0; CHUNK]).await.is_ok() {} };
            soon("the end for a client that only writes", writing).await;
        }
    }
}

/// A service over TLS that prefers HTTP/2 and takes WebSockets over HTTP/1.1 only, as most do; some without the latter.
fn prefers_http_2(identity: &Issued, alpn: &[&str], shared: &Arc<AtomicUsize>) -> Upstream {
    let server = tls::server(identity, None, alpn);
    let shared = Arc::clone(shared);
    Upstream::each(move |peer| {
        let (server, shared) = (Arc::clone(&server), Arc::clone(&shared));
        async move {
            let accepting = tokio_rustls::TlsAcceptor::from(server).accept(peer.reader.io);
            // Who offers no protocol of ours is told so.
            let Ok(stream) = accepting.await else {
                return Ok(());
            };
            if stream.get_ref().1.alpn_protocol() == Some(b"h2") {
                shared.fetch_add(1, Ordering::SeqCst);
                let mut connection = h2::server::handshake(stream)
                    .await
                    .map_err(std::io::Error::other)?;
                while let Some(Ok((_, mut respond))) = connection.accept().await {
                    drop(respond.send_response(Response::new(()), true));
                }
                return Ok(());
            }
            let mut reader = Reader::new(stream);
            let head = reader.head().await?.expect("a request");
            let key = head.fields.get("sec-websocket-key").expect("a key");
            let accept = tokio_tungstenite::tungstenite::handshake::derive_accept_key(key.as_bytes());
            let answer = format!(
                "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\nsec-websocket-accept: {accept}\r\n\r\n"
            );
            reader.io.write_all(answer.as_bytes()).await?;
            let (mut from, mut to) = tokio::io::split(reader.io);
            tokio::io::copy(&mut from, &mut to).await?;
            to.shutdown().await
        }
    })
}

#[tokio::test]
async fn a_web_socket_finds_its_way_to_a_service_that_prefers_http_2() {
    let mut ca = Authority::new("ca");
    let identity = ca.issue("server", &["app.internal"]);
    let shared = Arc::<AtomicUsize>::default();
    let upstream = prefers_http_2(&identity, &["h2", "http/1.1"], &shared);
    let config = |cluster: &str| {
        let cluster = format!(
            "{cluster}    tls: {{ server_name: app.internal, ca: {} }}\n",
            ca.ca().display()
        );
        with("", &cluster, &[upstream.address()])
            + "runtime: { overload: off, worker_threads: 1, drain: { min: 1ms, max: 1s } }\n"
    };
    let any = proxy(&config("")).await;
    for _ in 0..3 {
        assert_eq!(client::get(any.web(), "/").await.status, 200);
        let mut client = Client::connect(any.web()).await;
        client.send(request("GET", "/", ASK, b"")).await;
        let answer = client.answer().await;
        assert_eq!(answer.status, 101, "{answer:?}");
        assert_eq!(
            answer.fields.get("sec-websocket-accept"),
            Some("s3pPLMBiTxaQ9kYGzzhZRbK+xOo=")
        );
        client.send("hello").await;
        let echo = soon("an echo", client.reader.exactly(5)).await;
        assert_eq!(echo.expect("an echo"), b"hello");
    }
    // What browsers ask over HTTP/2 is the same to the service.
    over_http_2(any.web()).await;
    // Everything else went over one connection, and nobody had to find out twice.
    assert_eq!((shared.load(Ordering::SeqCst), upstream.connections()), (1, 5));
    // The same where HTTP/2 was asked for.
    let fixed = proxy(&config("    protocol: http2\n")).await;
    over_http_2(fixed.web()).await;
    assert_eq!(client::get(fixed.web(), "/").await.status, 200);
    assert_eq!((shared.load(Ordering::SeqCst), upstream.connections()), (2, 7));
}

#[tokio::test]
async fn a_service_of_http_2_alone_refuses_a_web_socket_and_nothing_else() {
    let mut ca = Authority::new("ca");
    let identity = ca.issue("server", &["app.internal"]);
    let upstream = prefers_http_2(&identity, &["h2"], &<_>::default());
    let tls = format!(
        "    tls: {{ server_name: app.internal, ca: {} }}\n",
        ca.ca().display()
    );
    let proxy = proxy(&with("", &tls, &[upstream.address()])).await;
    for _ in 0..2 {
        let answer = client::ask(proxy.web(), "GET", "/", ASK, b"").await;
        answer.is_refusal(403, "upgrade_refused");
        // An offer that can be ignored is.
        let offer = "connection: upgrade\r\nupgrade: chat/2\r\n";
        assert_eq!(client::ask(proxy.web(), "GET", "/", offer, b"").await.status, 200);
    }
}

#[tokio::test]
async fn a_translated_handshake_has_the_spelling_of_its_rfc() {
    let upstream = Upstream::records();
    let proxy = proxy(&crate::support::proxy::with(
        "    match: { path: /chat }\n",
        "",
        &[upstream.address()],
    ))
    .await;
    let mut client = H2::connect(proxy.web()).await;
    client.get("/").await;
    let connect = Request::connect(uri("/chat"))
        .extension(h2::ext::Protocol::from("websocket"))
        .header("origin", "http://a.test");
    let _stream = client.start(connect.body(()).expect("a request"), false).await;
    crate::support::eventually("the handshake", || upstream.bytes().ends_with(b"\r\n\r\n")).await;
    let head = String::from_utf8(upstream.bytes()).expect("text");
    for line in [
        "Host:",
        "Origin:",
        "Upgrade: websocket",
        "Connection: Upgrade",
        "Sec-WebSocket-Key:",
    ] {
        assert!(head.contains(&format!("\n{line}")), "{head}");
    }
}
