//! TCP listeners: bytes that nobody looks into, from the choice of an endpoint to the line in the log.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::process::Signal;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::streaming::flat;
use crate::support::pki::Authority;
use crate::support::proxy::{Proxy, proxy};
use crate::support::tls;
use crate::support::upstream::Upstream;
use crate::support::{background, eventually, eventually_async, soon};

/// A listener `db` in front of these endpoints, with more settings of `tcp` and further lines of the listener and of the
/// cluster, each indented by four spaces.
fn passing(tcp: &str, listener: &str, cluster: &str, endpoints: &[SocketAddr]) -> String {
    let endpoints: Vec<String> = endpoints.iter().map(ToString::to_string).collect();
    format!(
        "listeners:\n  db:\n    address: 127.0.0.1:0\n    tcp: {{ cluster: app{tcp} }}\n{listener}clusters:\n  app:\n    \
         endpoints: [{}]\n{cluster}",
        endpoints.join(", ")
    )
}

fn to(endpoints: &[SocketAddr]) -> String {
    passing("", "", "", endpoints)
}

async fn connect(proxy: &Proxy) -> TcpStream {
    let stream = soon("a connection", TcpStream::connect(proxy.listener("db"))).await;
    let stream = stream.expect("the proxy accepts");
    stream.set_nodelay(true).expect("a socket");
    stream
}

/// Sends something and waits until it has come back.
async fn echoed<S: AsyncRead + AsyncWrite + Unpin>(stream: &mut S, text: &str) -> io::Result<()> {
    stream.write_all(text.as_bytes()).await?;
    let mut back = vec![0; text.len()];
    soon("an echo", stream.read_exact(&mut back)).await?;
    assert_eq!(String::from_utf8_lossy(&back), text);
    Ok(())
}

/// Everything until the end of the stream.
async fn rest<S: AsyncRead + Unpin>(stream: &mut S) -> io::Result<String> {
    let mut text = String::new();
    soon("the end", stream.read_to_string(&mut text)).await?;
    Ok(text)
}

/// Claims that the connection is reset, and not closed as if all had been said.
async fn is_reset(stream: &mut TcpStream) {
    let ended = rest(stream).await;
    let kind = ended.expect_err("a reset").kind();
    assert_eq!(kind, io::ErrorKind::ConnectionReset);
}

/// Claims that a new connection is reset, perhaps before anybody could use it.
async fn is_refused(proxy: &Proxy) {
    match soon("a connection", TcpStream::connect(proxy.listener("db"))).await {
        Ok(mut stream) => is_reset(&mut stream).await,
        Err(error) => assert_eq!(error.kind(), io::ErrorKind::ConnectionReset),
    }
}

/// The name that whoever gets a new connection says first.
async fn asked(proxy: &Proxy) -> io::Result<char> {
    let mut stream = soon("a connection", TcpStream::connect(proxy.listener("db"))).await?;
    name(&mut stream).await
}

fn echoing() -> Upstream {
    Upstream::each(|peer| async move {
        let (mut from, mut to) = peer.reader.io.into_split();
        tokio::io::copy(&mut from, &mut to).await?;
        to.shutdown().await
    })
}

/// Says its name first, as many servers do, and then everything back.
fn named(name: &'static str) -> Upstream {
    Upstream::each(move |peer| async move {
        let (mut from, mut to) = peer.reader.io.into_split();
        to.write_all(name.as_bytes()).await?;
        tokio::io::copy(&mut from, &mut to).await?;
        to.shutdown().await
    })
}

/// The name that an endpoint says first.
async fn name(stream: &mut TcpStream) -> io::Result<char> {
    soon("a name", stream.read_u8()).await.map(char::from)
}

async fn ended(proxy: &Proxy, reason: &str) -> f64 {
    let labels = [("listener", "db"), ("reason", reason)];
    proxy
        .metrics()
        .await
        .sum("bellwether_tcp_connections_total", &labels)
}

#[tokio::test]
async fn an_endpoint_may_speak_first_and_goes_on_after_the_client_has_finished() {
    let upstream = Upstream::each(|mut peer| async move {
        peer.send(b"welcome; ").await?;
        let got = peer.reader.rest().await?;
        peer.send(b"after the end: ").await?;
        peer.send(&got).await
    });
    let proxy = proxy(&to(&[upstream.address()])).await;
    let mut client = connect(&proxy).await;
    let mut first = [0; 9];
    soon("a welcome", client.read_exact(&mut first))
        .await
        .expect("a welcome");
    client.write_all(b"some bytes").await.expect("a connection");
    client.shutdown().await.expect("a connection");
    assert_eq!(
        rest(&mut client).await.expect("an end"),
        "after the end: some bytes"
    );
}

#[tokio::test]
async fn the_client_goes_on_after_the_endpoint_has_finished() {
    let heard = Arc::<Mutex<Vec<u8>>>::default();
    let hearing = Arc::clone(&heard);
    let upstream = Upstream::each(move |mut peer| {
        let hearing = Arc::clone(&hearing);
        async move {
            peer.send(b"done").await?;
            peer.reader.io.shutdown().await?;
            *hearing.lock() = peer.reader.rest().await?;
            Ok(())
        }
    });
    let proxy = proxy(&to(&[upstream.address()])).await;
    let mut client = connect(&proxy).await;
    assert_eq!(rest(&mut client).await.expect("an end"), "done");
    client.write_all(b"still here").await.expect("a connection");
    client.shutdown().await.expect("a connection");
    eventually("the endpoint hears the rest", || *heard.lock() == b"still here").await;
    eventually_async("it is counted", || async { ended(&proxy, "none").await == 1.0 }).await;
}

#[tokio::test]
async fn half_a_gibibyte_goes_both_ways_in_little_memory() {
    const EACH: u64 = 512 << 20;
    let upstream = echoing();
    let proxy = proxy(&to(&[upstream.address()])).await;
    let (mut from, mut to) = connect(&proxy).await.into_split();
    let work = async {
        let writing = background().spawn(async move {
            let chunk = vec![7; 1 << 20];
            for _ in 0..EACH >> 20 {
                to.write_all(&chunk).await?;
            }
            to.shutdown().await
        });
        let read = tokio::io::copy(&mut from, &mut tokio::io::sink()).await;
        assert_eq!(read.expect("all of it"), EACH);
        writing.await.expect("no panic").expect("all of it");
    };
    flat(&proxy, work).await;
    let line = proxy.logged(|line| line["listener"] == "db").await;
    assert_eq!(
        (&line["bytes_in"], &line["bytes_out"]),
        (&EACH.into(), &EACH.into())
    );
}

#[tokio::test]
async fn who_does_not_read_stops_who_writes() {
    let upstream = Upstream::each(|mut peer| async move {
        peer.send(b"!").await?;
        // Reads nothing until its client is gone.
        std::future::pending::<io::Result<()>>().await
    });
    let proxy = proxy(&to(&[upstream.address()])).await;
    let mut client = connect(&proxy).await;
    assert_eq!(name(&mut client).await.expect("it serves"), '!');
    let before = proxy.memory();
    let chunk = vec![0; 1 << 20];
    let mut written = 0_u64;
    // A write that is not taken for so long is one that the kernel's buffers are too small for.
    while let Ok(count) = tokio::time::timeout(std::time::Duration::from_secs(1), client.write(&chunk)).await
    {
        written += count.expect("a connection") as u64;
        assert!(written < 1 << 30, "somebody takes everything");
    }
    assert!(proxy.memory() < before + (16 << 20));
}

#[tokio::test]
async fn a_connection_that_is_refused_is_tried_elsewhere() {
    let (refusing, good) = (Upstream::refuses(), named("g"));
    let config = passing(
        "",
        "",
        "    load_balancing: round_robin\n    outlier_detection: off\n",
        &[refusing.address(), good.address()],
    );
    let proxy = proxy(&config).await;
    for _ in 0..6 {
        let mut client = connect(&proxy).await;
        assert_eq!(name(&mut client).await.expect("somebody else"), 'g');
        echoed(&mut client, "hello").await.expect("a connection");
        client.shutdown().await.expect("a connection");
        rest(&mut client).await.expect("an end");
    }
    let line = proxy.logged(|line| line["attempts"] == 2).await;
    assert_eq!(line["endpoint"], good.address().to_string());
    let metrics = proxy.metrics().await;
    let refused = metrics.sum(
        "bellwether_upstream_failures_total",
        &[("cluster", "app"), ("reason", "connect_refused")],
    );
    assert!(refused >= 2.0, "{refused}");
}

#[tokio::test]
async fn an_endpoint_that_takes_no_connections_is_ejected_and_comes_back() {
    let refusing = Upstream::refuses();
    let good = named("g");
    let config = passing(
        "",
        "",
        "    load_balancing: round_robin\n    slow_start: off\n    outlier_detection: { base_ejection_time: 200ms }\n",
        &[refusing.address(), good.address()],
    );
    let proxy = proxy(&config).await;
    let ask = || asked(&proxy);
    eventually_async("it is ejected", || async {
        assert_eq!(ask().await.expect("somebody else"), 'g');
        let labels = [("detector", "consecutive_local"), ("enforced", "true")];
        proxy.metrics().await.sum("bellwether_ejections_total", &labels) >= 1.0
    })
    .await;
    let address = refusing.address();
    drop(refusing);
    let socket = std::net::TcpListener::bind(address).expect("the port is still free");
    let back = Upstream::on(socket, |mut peer| async move {
        peer.send(b"b").await?;
        peer.reader.rest().await?;
        Ok(())
    });
    eventually_async("it is asked again", || async { matches!(ask().await, Ok('b')) }).await;
    eventually_async("it takes its share", || async {
        ask().await.expect("somebody");
        back.connections() > 5
    })
    .await;
}

#[tokio::test]
async fn where_nobody_is_there_the_client_is_reset_and_it_is_said_why() {
    let refusing = Upstream::refuses();
    let proxy = proxy(&to(&[refusing.address()])).await;
    is_refused(&proxy).await;
    let line = proxy.logged(|line| line["listener"] == "db").await;
    assert_eq!(line["reason"], "connect_failed", "{line}");
    assert_eq!(line["phase"], "connect", "{line}");
    assert_eq!(line["terminated_by"], "upstream", "{line}");
    assert_eq!(line["protocol"], "TCP", "{line}");
    assert_eq!(ended(&proxy, "connect_failed").await, 1.0);
}

#[tokio::test]
async fn a_reset_is_passed_on_either_way() {
    let upstream = Upstream::each(|mut peer| async move {
        let mut word = [0; 1];
        peer.reader.io.read_exact(&mut word).await?;
        if word == *b"r" {
            peer.reset();
            return Ok(());
        }
        peer.send(b"ok").await?;
        let ended = peer.reader.io.read_u8().await.expect_err("it ends");
        let kind = ended.kind();
        if kind == io::ErrorKind::ConnectionReset {
            return Ok(());
        }
        Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("ended with {kind}"),
        ))
    });
    let proxy = proxy(&to(&[upstream.address()])).await;
    let mut client = connect(&proxy).await;
    client.write_all(b"r").await.expect("a connection");
    is_reset(&mut client).await;
    proxy.logged(|line| line["reason"] == "upstream_reset").await;

    let mut client = connect(&proxy).await;
    client.write_all(b"c").await.expect("a connection");
    let mut answer = [0; 2];
    soon("an answer", client.read_exact(&mut answer))
        .await
        .expect("an answer");
    socket2::SockRef::from(&client)
        .set_linger(Some(std::time::Duration::ZERO))
        .expect("a socket");
    drop(client);
    proxy.logged(|line| line["reason"] == "client_closed").await;
    eventually("the endpoint's connection ends", || upstream.open() == 0).await;
}

#[tokio::test]
async fn the_endpoint_is_told_who_the_client_is() {
    for version in ["v1", "v2"] {
        let upstream = Upstream::each(move |mut peer| async move {
            let port = match version {
                "v1" => {
                    let mut line = Vec::new();
                    while line.last() != Some(&b'\n') {
                        line.push(peer.reader.io.read_u8().await?);
                    }
                    let line = String::from_utf8_lossy(&line).into_owned();
                    line.split(' ').nth(4).expect("a port").to_owned()
                }
                _ => {
                    let mut head = [0; 16 + 12];
                    peer.reader.io.read_exact(&mut head).await?;
                    assert_eq!(&head[..14], b"\r\n\r\n\0\r\nQUIT\n\x21\x11");
                    u16::from_be_bytes([head[24], head[25]]).to_string()
                }
            };
            peer.send(port.as_bytes()).await
        });
        let config = passing(
            "",
            "",
            &format!("    proxy_protocol: {version}\n"),
            &[upstream.address()],
        );
        let proxy = proxy(&config).await;
        let mut client = connect(&proxy).await;
        let own = client.local_addr().expect("bound").port().to_string();
        assert_eq!(rest(&mut client).await.expect("a port"), own, "{version}");
    }
}

#[tokio::test]
async fn what_a_proxy_in_front_says_of_the_client_is_passed_on() {
    let upstream = Upstream::each(|mut peer| async move {
        let mut line = Vec::new();
        while line.last() != Some(&b'\n') {
            line.push(peer.reader.io.read_u8().await?);
        }
        peer.send(&line).await?;
        let rest = peer.reader.rest().await?;
        peer.send(&rest).await
    });
    let listener = "    proxy_protocol: required\n    trusted_proxies: 127.0.0.0/8\n";
    let config = passing("", listener, "    proxy_protocol: v1\n", &[upstream.address()]);
    let proxy = proxy(&config).await;
    let mut v2 = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\x00\x0c".to_vec();
    v2.extend([203, 0, 113, 9, 198, 51, 100, 1, 0x15, 0xb3, 0x13, 0x88]);
    let v1 = b"PROXY TCP4 203.0.113.9 198.51.100.1 5555 5000\r\n".to_vec();
    for header in [v1, v2] {
        let mut client = connect(&proxy).await;
        client.write_all(&header).await.expect("a connection");
        client.write_all(b"bytes").await.expect("a connection");
        client.shutdown().await.expect("a connection");
        assert_eq!(
            rest(&mut client).await.expect("an echo"),
            "PROXY TCP4 203.0.113.9 198.51.100.1 5555 5000\r\nbytes"
        );
    }
    proxy.logged(|line| line["client"] == "203.0.113.9").await;
    // Without the header there is no connection to anybody.
    let before = upstream.connections();
    let mut client = connect(&proxy).await;
    client
        .write_all(b"no header at all\r\n")
        .await
        .expect("a connection");
    drop(rest(&mut client).await);
    assert_eq!(upstream.connections(), before);
}

#[tokio::test]
async fn tls_ends_here_and_begins_anew_towards_the_endpoint() {
    let mut ca = Authority::new("ca");
    let front = ca.issue("front", &["db.example"]);
    let back = ca.issue("back", &["back.example"]);
    // A server that knows other protocols than HTTP would refuse one that offers HTTP.
    let server = tls::server(&back, None, &["postgresql"]);
    let upstream = Upstream::each(move |peer| {
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::clone(&server));
        async move {
            let mut stream = acceptor.accept(peer.reader.io).await?;
            assert_eq!(stream.get_ref().1.server_name(), Some("back.example"));
            let mut got = String::new();
            stream.read_to_string(&mut got).await?;
            stream.write_all(format!("heard {got}").as_bytes()).await?;
            stream.shutdown().await
        }
    });
    let listener = format!(
        "    tls:\n      certificates:\n        - {{ cert: {}, key: {} }}\n",
        front.cert.display(),
        front.key.display()
    );
    let cluster = format!(
        "    tls: {{ server_name: back.example, ca: {} }}\n",
        ca.ca().display()
    );
    let proxy = proxy(&passing("", &listener, &cluster, &[upstream.address()])).await;
    assert!(
        proxy
            .stderr()
            .contains(&format!("tls://{}", proxy.listener("db")))
    );
    // What the client offers is its own affair as well.
    let config = tls::client(ca.ca(), None, &["whatever"]);
    let mut client = tls::handshake(proxy.listener("db"), "db.example", &config)
        .await
        .expect("a handshake");
    client.write_all(b"hello").await.expect("a connection");
    client.shutdown().await.expect("half an end");
    assert_eq!(rest(&mut client).await.expect("an end"), "heard hello");
    let line = proxy.logged(|line| line["listener"] == "db").await;
    assert!(line.get("reason").is_none(), "{line}");
}

#[tokio::test]
async fn a_close_without_close_notify_loses_nothing() {
    let mut ca = Authority::new("ca");
    let server = tls::server(&ca.issue("back", &["back.example"]), None, &[]);
    let upstream = Upstream::each(move |peer| {
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::clone(&server));
        async move {
            let mut stream = acceptor.accept(peer.reader.io).await?;
            stream.write_all(&vec![b'x'; 1 << 20]).await?;
            stream.flush().await
        }
    });
    let cluster = format!(
        "    tls: {{ server_name: back.example, ca: {} }}\n",
        ca.ca().display()
    );
    let proxy = proxy(&passing("", "", &cluster, &[upstream.address()])).await;
    let mut client = TcpStream::connect(proxy.listener("db"))
        .await
        .expect("a connection");
    assert_eq!(rest(&mut client).await.expect("an end").len(), 1 << 20);
}

#[tokio::test]
async fn an_endpoint_that_dies_during_an_upload_has_not_finished() {
    let upstream = Upstream::each(|peer| async move {
        // Until the proxy waits with a write, which then is the first to learn of the reset.
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        peer.reset();
        Ok(())
    });
    let proxy = proxy(&to(&[upstream.address()])).await;
    let mut client = TcpStream::connect(proxy.listener("db"))
        .await
        .expect("a connection");
    let chunk = vec![0; 1 << 20];
    soon("the failure", async {
        while client.write_all(&chunk).await.is_ok() {}
    })
    .await;
    let line = proxy.logged(|line| line["listener"] == "db").await;
    assert_eq!(line["reason"], "upstream_reset", "{line}");
}

#[tokio::test]
async fn a_listener_has_its_limits() {
    let upstream = named("u");
    for limits in [
        "{ max_connections: 2, max_connections_per_ip: off }",
        "{ max_connections_per_ip: 2 }",
    ] {
        let listener = format!("    limits: {limits}\n");
        let proxy = proxy(&passing("", &listener, "", &[upstream.address()])).await;
        let mut kept = [connect(&proxy).await, connect(&proxy).await];
        for client in &mut kept {
            assert_eq!(name(client).await.expect("it serves"), 'u');
        }
        is_refused(&proxy).await;
        for client in &mut kept {
            echoed(client, "still here").await.expect("a connection");
        }
        drop(kept);
        eventually_async("there is room again", || async { asked(&proxy).await.is_ok() }).await;
    }
}

#[tokio::test]
async fn endpoints_have_their_limits() {
    let (a, b) = (named("a"), named("b"));
    let endpoints = [a.address(), b.address()];
    for cluster in [
        "    connection_pool: { max_connections_per_endpoint: 1 }\n    limits: { max_queue: 0 }\n",
        "    limits: { max_in_flight_per_endpoint: 1, max_queue: 0 }\n",
        "    limits: { max_in_flight: 2, max_queue: 0 }\n    load_balancing: round_robin\n",
    ] {
        let proxy = proxy(&passing("", "", cluster, &endpoints)).await;
        let mut kept = [connect(&proxy).await, connect(&proxy).await];
        let mut names = Vec::new();
        for client in &mut kept {
            names.push(name(client).await.expect("it serves"));
        }
        names.sort_unstable();
        assert_eq!(names, ['a', 'b'], "{cluster}");
        is_refused(&proxy).await;
        let line = proxy.logged(|line| line["reason"] == "overflow").await;
        assert_eq!(line["terminated_by"], "proxy_resource", "{line}");
        drop(kept);
        eventually_async("there is room again", || async { asked(&proxy).await.is_ok() }).await;
    }
}

#[tokio::test]
async fn a_connection_waits_in_line_for_its_place() {
    waits_in_line("    limits: { max_in_flight: 1, max_queue: 1, queue_timeout: 1h }\n").await;
}

#[tokio::test]
async fn a_connection_waits_in_the_same_line_at_a_limit_of_connections() {
    waits_in_line("    connection_pool: { max_connections_per_endpoint: 1 }\n    limits: { max_queue: 1, queue_timeout: 1h }\n").await;
}

#[tokio::test]
async fn a_connection_takes_the_place_of_an_idle_one_of_requests() {
    let upstream = Upstream::answers(200, "");
    let cluster = "    connection_pool: { max_connections_per_endpoint: 1, idle_timeout: 1h }\n";
    let config = passing("", "  web: 127.0.0.1:0\n", cluster, &[upstream.address()]);
    let proxy = proxy(&format!("{config}routes: [{{ cluster: app }}]\n")).await;
    crate::support::client::get(proxy.web(), "/").await;
    let mut client = connect(&proxy).await;
    let request = b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    client.write_all(request).await.expect("it is open");
    let mut status = [0; 12];
    soon("a response", client.read_exact(&mut status))
        .await
        .expect("no reset");
    assert_eq!((&status, upstream.connections()), (b"HTTP/1.1 200", 2));
}

async fn waits_in_line(cluster: &str) {
    let upstream = named("u");
    let proxy = proxy(&passing("", "", cluster, &[upstream.address()])).await;
    let mut first = connect(&proxy).await;
    assert_eq!(name(&mut first).await.expect("it serves"), 'u');
    let mut second = connect(&proxy).await;
    eventually_async("it waits", || async {
        proxy.metrics().await.sum("bellwether_upstream_queue_length", &[]) == 1.0
    })
    .await;
    is_refused(&proxy).await;
    proxy.logged(|line| line["reason"] == "queue_full").await;
    assert_eq!(upstream.connections(), 1);
    drop(first);
    assert_eq!(name(&mut second).await.expect("its turn"), 'u');
}

#[tokio::test]
async fn open_connections_are_spread_and_a_client_may_have_its_endpoint() {
    let (a, b) = (named("a"), named("b"));
    let endpoints = [a.address(), b.address()];
    let spread = proxy(&passing(
        "",
        "",
        "    load_balancing: least_request\n    slow_start: off\n",
        &endpoints,
    ))
    .await;
    let mut kept = Vec::new();
    for _ in 0..6 {
        let mut client = connect(&spread).await;
        name(&mut client).await.expect("it serves");
        kept.push(client);
    }
    assert_eq!((a.open(), b.open()), (3, 3));

    let sticky = proxy(&passing(
        "",
        "",
        "    load_balancing: { policy: maglev, hash_on: client_ip }\n",
        &endpoints,
    ))
    .await;
    let mut names = std::collections::BTreeSet::new();
    for _ in 0..10 {
        names.insert(name(&mut connect(&sticky).await).await.expect("it serves"));
        // One that is still open is a reason to take the other one.
        eventually_async("it is over", || async {
            sticky.metrics().await.sum("bellwether_upstream_in_flight", &[]) == 0.0
        })
        .await;
    }
    assert_eq!(names.len(), 1, "{names:?}");
}

#[tokio::test]
async fn open_connections_outlive_reloads_and_even_their_listener() {
    let (old, new) = (named("o"), named("n"));
    let proxy = proxy(&to(&[old.address()])).await;
    let mut kept = connect(&proxy).await;
    assert_eq!(name(&mut kept).await.expect("it serves"), 'o');
    proxy.reload(&to(&[new.address()])).await;
    echoed(&mut kept, "to the old one").await.expect("a connection");
    assert_eq!(name(&mut connect(&proxy).await).await.expect("it serves"), 'n');
    let other = to(&[new.address()]).replace("  db:\n", "  other:\n");
    let gone = proxy.listener("db");
    proxy.reload(&other).await;
    eventually_async("nobody accepts", || async {
        TcpStream::connect(gone).await.is_err()
    })
    .await;
    echoed(&mut kept, "still").await.expect("a connection");
    kept.shutdown().await.expect("a connection");
    assert_eq!(rest(&mut kept).await.expect("an end"), "");
    proxy.logged(|line| line["bytes_in"] == 19).await;
}

fn draining(upstream: &Upstream, max: &str) -> String {
    to(&[upstream.address()])
        + &format!("runtime:\n  worker_threads: 2\n  drain: {{ min: 10ms, max: {max} }}\n")
}

#[tokio::test]
async fn a_drain_waits_for_connections_and_takes_no_new_ones() {
    let upstream = named("u");
    let proxy = proxy(&draining(&upstream, "20s")).await;
    let mut kept = connect(&proxy).await;
    assert_eq!(name(&mut kept).await.expect("it serves"), 'u');
    proxy.signal(Signal::TERM);
    let address = proxy.listener("db");
    eventually_async("nobody accepts", || async {
        TcpStream::connect(address).await.is_err()
    })
    .await;
    echoed(&mut kept, "still here").await.expect("a connection");
    kept.shutdown().await.expect("a connection");
    assert_eq!(rest(&mut kept).await.expect("an end"), "");
    assert_eq!(proxy.finished().await.status.code(), Some(0));
}

#[tokio::test]
async fn what_lasts_longer_than_the_drain_is_reset_and_told_of() {
    let upstream = named("u");
    let config = draining(&upstream, "300ms");
    let proxy = proxy(&config).await;
    let log = proxy.folder().join("access.log");
    let mut kept = Vec::new();
    for _ in 0..100 {
        let mut client = connect(&proxy).await;
        assert_eq!(name(&mut client).await.expect("it serves"), 'u');
        kept.push(client);
    }
    // The folder lives as long as the proxy, and that is consumed by waiting for its end.
    let copy = tempfile::tempdir().expect("a folder");
    let kept_log = copy.path().join("access.log");
    std::fs::hard_link(&log, &kept_log).expect("the same file system");
    proxy.signal(Signal::TERM);
    assert_eq!(proxy.finished().await.status.code(), Some(8));
    for client in &mut kept {
        is_reset(client).await;
    }
    let text = std::fs::read_to_string(kept_log).expect("a log");
    let cut = text
        .lines()
        .filter(|line| line.contains("\"reason\":\"draining\""));
    assert_eq!(cut.count(), 100, "{text}");
}

#[tokio::test]
async fn a_connection_on_which_nothing_moves_is_ended() {
    let upstream = named("u");
    let config = passing(", idle_timeout: 2s", "", "", &[upstream.address()]);
    let proxy = proxy(&config).await;
    let mut client = connect(&proxy).await;
    assert_eq!(name(&mut client).await.expect("it serves"), 'u');
    is_reset(&mut client).await;
    let line = proxy.logged(|line| line["reason"] == "stream_idle").await;
    assert_eq!(line["terminated_by"], "proxy_timeout", "{line}");
    eventually("the endpoint's connection ends", || upstream.open() == 0).await;
}

#[tokio::test]
async fn every_connection_is_counted_and_logged() {
    let upstream = echoing();
    let proxy = proxy(&to(&[upstream.address()])).await;
    let address = proxy.listener("db");
    assert!(proxy.stderr().contains(&format!("tcp://{address}   -> app")));
    let mut client = connect(&proxy).await;
    echoed(&mut client, "0123456789").await.expect("a connection");
    // Bytes count when they move and not when it ends.
    let bytes = |direction| {
        let labels = [("cluster", "app"), ("direction", direction)];
        let proxy = &proxy;
        async move {
            proxy
                .metrics()
                .await
                .sum("bellwether_upstream_bytes_total", &labels)
        }
    };
    eventually_async("the bytes are counted", || async {
        (bytes("sent").await, bytes("received").await) == (10.0, 10.0)
    })
    .await;
    let metrics = proxy.metrics().await;
    for (metric, labels) in [
        ("bellwether_downstream_connections", [("listener", "db")]),
        ("bellwether_upstream_in_flight", [("cluster", "app")]),
    ] {
        assert_eq!(metrics.sum(metric, &labels), 1.0, "{metric}");
    }
    assert_eq!(
        metrics.sum(
            "bellwether_upstream_connections",
            &[("cluster", "app"), ("state", "active")]
        ),
        1.0
    );
    client.shutdown().await.expect("a connection");
    assert_eq!(rest(&mut client).await.expect("an end"), "");
    let line = proxy.logged(|line| line["listener"] == "db").await;
    for (field, value) in [
        ("protocol", "TCP".into()),
        ("cluster", "app".into()),
        ("endpoint", upstream.address().to_string().into()),
        ("client", "127.0.0.1".into()),
        ("attempts", 1.into()),
        ("bytes_in", 10.into()),
        ("bytes_out", 10.into()),
        ("phase", "done".into()),
        ("terminated_by", "none".into()),
    ] {
        let value: serde_json::Value = value;
        assert_eq!(line[field], value, "{field} in {line}");
    }
    assert!(
        line.get("reason").is_none() && line.get("method").is_none(),
        "{line}"
    );
    eventually_async("everything is given back", || async {
        let metrics = proxy.metrics().await;
        metrics.sum("bellwether_downstream_connections", &[("listener", "db")]) == 0.0
            && metrics.sum("bellwether_upstream_in_flight", &[("cluster", "app")]) == 0.0
            && metrics.sum("bellwether_upstream_connections", &[("cluster", "app")]) == 0.0
    })
    .await;
    assert_eq!(ended(&proxy, "none").await, 1.0);
    let metrics = proxy.metrics().await;
    let count = metrics.sum(
        "bellwether_tcp_connection_duration_seconds_count",
        &[("listener", "db")],
    );
    assert_eq!(count, 1.0);
    let attempts = metrics.sum(
        "bellwether_upstream_attempts_total",
        &[("cluster", "app"), ("outcome", "success")],
    );
    assert_eq!(attempts, 1.0);
    let answer = proxy.admin_get("/api/v1/listeners").await.json();
    let listener = &answer["listeners"][0];
    assert_eq!(listener["protocols"], serde_json::json!(["tcp"]), "{answer}");
    assert_eq!(listener["cluster"], "app", "{answer}");
}

#[tokio::test]
async fn bytes_and_requests_have_listeners_side_by_side() {
    let (bytes, requests) = (named("b"), Upstream::answers(200, "ok"));
    let config = to(&[bytes.address()]).replace(
        "clusters:\n",
        "  web: 127.0.0.1:0\nroutes:\n  - cluster: web\nclusters:\n",
    ) + &format!("  web:\n    endpoints: [{}]\n", requests.address());
    let proxy = proxy(&config).await;
    assert_eq!(crate::support::client::get(proxy.web(), "/").await.status, 200);
    assert_eq!(name(&mut connect(&proxy).await).await.expect("it serves"), 'b');
}
