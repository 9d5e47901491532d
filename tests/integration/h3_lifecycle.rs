//! QUIC connections through reloads, migrations, drains and replacements, and the limits for their handshakes.

use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use http::Request;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::AsyncReadExt as _;
use tokio::sync::Notify;

use crate::support::h3::{H3, NAME, Site, any_port, collect, frame, head, lossy_path, status, uri};
use crate::support::proxy::{Proxy, children, proxy};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async, soon, tls};

const NO_ERROR: u64 = 0x100;

async fn handshakes(proxy: &Proxy, result: &str) -> f64 {
    proxy
        .metrics()
        .await
        .sum("bellwether_quic_handshakes_total", &[("result", result)])
}

#[tokio::test]
async fn connections_survive_a_reload_a_new_certificate_and_a_new_port() {
    let (before, after) = (Upstream::named("before"), Upstream::named("after"));
    let (old, new) = (Site::new(), Site::new());
    let proxy = proxy(&old.config([""; 3], before.address())).await;
    let mut clients = Vec::new();
    for _ in 0..12 {
        let client = old.connect(proxy.web()).await;
        assert_eq!(client.get("/").await.text(), "before");
        clients.push(client);
    }
    proxy.reload(&new.config([""; 3], after.address())).await;
    for client in &clients {
        client.migrate();
        assert_eq!(client.get("/").await.text(), "after");
    }
    assert_eq!(new.connect(proxy.web()).await.get("/").await.text(), "after");
    assert!(H3::connect(proxy.web(), old.client(None)).await.is_err());
}

#[tokio::test]
async fn a_reload_turns_http3_off_and_on_and_finishes_requests() {
    let upstream = Upstream::echo();
    let site = Site::new();
    let on = site.config([""; 3], upstream.address());
    let off = on.replace(", http3", "");
    let proxy = proxy(&on).await;
    let client = site.connect(proxy.web()).await;
    let mut running = client.start(Request::post(uri("/"))).await.expect("a stream");
    client.get("/").await;
    proxy.reload(&off).await;
    assert!(H3::connect(proxy.web(), site.client(None)).await.is_err());
    // The sockets are still open for the running request.
    proxy.reload(&on).await;
    assert_eq!(site.connect(proxy.web()).await.get("/").await.status, 200);
    running
        .send_data(Bytes::from_static(b"late"))
        .await
        .expect("a stream");
    running.finish().await.expect("a stream");
    assert_eq!(collect(running).await.expect("an answer").json()["body"], "late");
    assert_eq!(client.closed().await, NO_ERROR);

    proxy.reload(&off).await;
    eventually("the port is free", || UdpSocket::bind(proxy.web()).is_ok()).await;
    let holder = UdpSocket::bind(proxy.web()).expect("the port");
    proxy.write(&on);
    eventually("the reload is refused", || {
        proxy.stderr().contains("for `http3` (UDP)")
    })
    .await;
    drop(holder);
}

/// Holds requests for `/slow` until it is notified, and answers them with 1 MiB.
fn slow() -> (Upstream, Arc<Notify>) {
    let go = Arc::<Notify>::default();
    let told = Arc::clone(&go);
    let upstream = Upstream::each(move |mut peer| {
        let told = Arc::clone(&told);
        async move {
            while let Some(received) = peer.request().await? {
                let is_slow = received.target == "/slow";
                if is_slow {
                    told.notified().await;
                }
                peer.answer(&received, 200, "", &vec![b'x'; usize::from(is_slow) << 20])
                    .await?;
            }
            Ok(())
        }
    });
    (upstream, go)
}

/// Waits for the GOAWAY, after which the client begins no request.
async fn until_told_to_leave(client: &H3) {
    soon("GOAWAY", async {
        loop {
            match client.try_ask(Request::get(uri("/")), b"").await {
                Ok(answer) => assert_eq!(answer.status, 200),
                Err(h3::error::StreamError::RemoteClosing) => return,
                Err(error) => panic!("{error}"),
            }
        }
    })
    .await;
}

#[tokio::test]
async fn the_goaway_waits_for_a_lull_and_comes_without_one_too() {
    let (upstream, site) = (Upstream::answers(200, "ok"), Site::new());
    let listener = "    limits: { max_requests_per_connection: 1 }\n";
    let proxy = proxy(&site.config([listener, "", ""], upstream.address())).await;
    let client = site.connect(proxy.web()).await;
    let began = tokio::time::Instant::now();
    until_told_to_leave(&client).await;
    // A busy machine can only make it later.
    assert!(began.elapsed().as_millis() >= 180, "{:?}", began.elapsed());
}

#[tokio::test]
async fn requests_that_wait_for_a_stream_get_one_at_a_drain_and_are_rejected_unexecuted() {
    let (upstream, site) = (Upstream::stalls(), Site::new());
    let listener = "    limits: { max_concurrent_streams: 3 }\n";
    let proxy = proxy(&site.config([listener, "", ""], upstream.address())).await;
    let client = site.connect(proxy.web()).await;
    let request = head("POST", "/", &[]);
    let mut running = Vec::new();
    for _ in 0..4 {
        running.push(client.raw(&request).await.1);
    }
    eventually("all streams are in use", || upstream.requests() == 4).await;
    proxy.signal(Signal::TERM);
    for _ in 0..20 {
        let (_, mut queued) = client.raw(&request).await;
        let code = soon("a reset", queued.received_reset())
            .await
            .expect("a connection");
        assert_eq!(
            code.map(u64::from),
            Some(h3::error::Code::H3_REQUEST_REJECTED.value())
        );
    }
    assert_eq!((upstream.requests(), upstream.open()), (4, 4));
}

/// A client without the h3 crate, which would obey a GOAWAY.
struct Persistent {
    quic: quinn::Connection,
    control: quinn::RecvStream,
}

impl Persistent {
    /// Connects to a proxy that leaves after the first request.
    async fn connect(upstream: &Upstream) -> (Self, Proxy) {
        let site = Site::new();
        let listener = "    limits: { max_requests_per_connection: 1 }\n";
        let proxy = proxy(&site.config([listener, "", ""], upstream.address())).await;
        let endpoint = quinn::Endpoint::client(any_port()).expect("a socket");
        let connecting = endpoint.connect_with(site.client(None), proxy.web(), NAME);
        let quic = soon("a handshake", connecting.expect("a name"))
            .await
            .expect("a connection");
        let control = soon("a stream", quic.accept_uni()).await.expect("a connection");
        (Self { quic, control }, proxy)
    }

    async fn until_goaway(&mut self, id: &[u8]) {
        let (goaway, mut read) = ([&[7, id.len() as u8], id].concat(), Vec::new());
        while !read.ends_with(&goaway) {
            read.push(soon("GOAWAY", self.control.read_u8()).await.expect("a stream"));
        }
    }

    async fn open(&self, method: &str) -> (quinn::SendStream, quinn::RecvStream) {
        let (mut send, recv) = self.quic.open_bi().await.expect("a stream");
        send.write_all(&head(method, "/", &[])).await.expect("a stream");
        (send, recv)
    }

    async fn get(&self) {
        let (request, response) = self.open("GET").await;
        drop(request);
        assert_eq!(status(response).await, 200);
    }
}

#[tokio::test]
async fn a_client_that_sends_on_after_the_goaway_gets_room_until_it_pauses() {
    let upstream = Upstream::answers(200, "ok");
    let (mut client, _proxy) = Persistent::connect(&upstream).await;
    let _running = client.open("POST").await;
    client.until_goaway(&(u64::MAX - 3).to_be_bytes()).await;
    let _late = tokio::join!(client.open("POST"), client.open("POST"), client.open("POST"));
    client.until_goaway(&[4 * (4 + 3)]).await;
    client.get().await;
    client.until_goaway(&[4 * (5 + 1)]).await;
    client.until_goaway(&[4 * 5]).await;
}

#[tokio::test]
async fn the_room_of_a_goaway_also_expires_if_it_was_given_without_an_open_stream() {
    let upstream = Upstream::answers(200, "ok");
    let (mut client, _proxy) = Persistent::connect(&upstream).await;
    client.get().await;
    client.until_goaway(&(u64::MAX - 3).to_be_bytes()).await;
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    tokio::join!(client.get(), client.get(), client.get());
    client.until_goaway(&[4 * (4 + 3)]).await;
    let _running = client.open("POST").await;
    client.until_goaway(&[4 * 5]).await;
}

#[tokio::test]
async fn a_drain_delivers_the_running_response_before_the_process_ends() {
    let (upstream, go) = slow();
    let site = Site::new();
    let proxy = proxy(&site.config([""; 3], upstream.address())).await;
    let client = site.connect(proxy.web()).await;
    let (answer, ()) = tokio::join!(client.get("/slow"), async {
        eventually("the request has arrived", || upstream.requests() == 1).await;
        proxy.signal(Signal::TERM);
        until_told_to_leave(&client).await;
        assert!(H3::connect(proxy.web(), site.client(None)).await.is_err());
        go.notify_one();
    });
    assert_eq!(answer.body.len(), 1 << 20);
    assert_eq!(client.closed().await, NO_ERROR);
    assert_eq!(proxy.finished().await.status.code(), Some(0));
}

#[tokio::test]
async fn the_old_process_finishes_its_requests_while_the_new_one_takes_connections() {
    let (upstream, go) = slow();
    let site = Site::new();
    let proxy = proxy(&site.config([""; 3], upstream.address())).await;
    let (address, old) = (proxy.web(), proxy.pid());
    let client = site.connect(address).await;
    let mut running = client.start(Request::get(uri("/slow"))).await.expect("a stream");
    running.finish().await.expect("a stream");
    eventually("the request has arrived", || upstream.requests() == 1).await;
    let ((next, ended), ()) = tokio::join!(proxy.replace(), async {
        // An impatient operator: reloads delay the result of the handover, and no further signal may overtake it.
        let repeat = async {
            loop {
                for signal in [Signal::HUP, Signal::USR2] {
                    let old = Pid::from_raw(old.cast_signed()).expect("a process");
                    kill_process(old, signal).expect("a process");
                }
                tokio::time::sleep(std::time::Duration::from_millis(2)).await;
            }
        };
        tokio::select! {
            () = until_told_to_leave(&client) => {}
            () = repeat => {}
        }
        assert_eq!(children(old).len(), 1);
        // A third process would need the sockets of the first.
        let heir = Pid::from_raw(children(old)[0].cast_signed()).expect("a process");
        kill_process(heir, Signal::USR2).expect("a process");
        for _ in 0..8 {
            assert_eq!(site.connect(address).await.get("/").await.status, 200);
        }
        client.migrate();
        go.notify_one();
        assert_eq!(collect(running).await.expect("an answer").body.len(), 1 << 20);
    });
    assert_eq!(ended.code(), Some(0));
    assert!(next.stderr().contains("still drains"), "{}", next.stderr());
    assert_eq!(handshakes(&next, "established").await, 8.0);
}

/// A client that has got a response, and then loses the packets above this size until the flag is cleared.
async fn losing_client(site: &Site, proxy: &Proxy, size: usize) -> (H3, Arc<AtomicBool>) {
    let loses = Arc::<AtomicBool>::default();
    let flag = Arc::clone(&loses);
    let drops = move |packet: &[u8]| flag.load(Ordering::Relaxed) && packet.len() > size;
    let client = site.connect(lossy_path(proxy.web(), drops).await).await;
    assert_eq!(client.get("/").await.status, 200);
    loses.store(true, Ordering::Relaxed);
    (client, loses)
}

#[tokio::test]
async fn a_download_that_a_drain_cuts_off_is_told_although_its_congestion_window_is_full() {
    let ((upstream, go), site) = (slow(), Site::new());
    let config = site.config([""; 3], upstream.address());
    let proxy = proxy(&(config + "runtime: { overload: off, drain: { min: 0s, max: 1s } }\n")).await;
    let (client, _loses) = losing_client(&site, &proxy, 500).await;
    let (request, _response) = client.raw(&head("GET", "/slow", &[])).await;
    drop(request);
    go.notify_one();
    eventually("the request has arrived", || upstream.requests() == 2).await;
    proxy.signal(Signal::TERM);
    assert_eq!(client.closed().await, NO_ERROR);
    assert_eq!(proxy.finished().await.status.code(), Some(8));
}

#[tokio::test]
async fn a_connection_that_is_closed_for_an_error_is_told_although_its_congestion_window_is_full() {
    const FRAME_UNEXPECTED: u64 = 0x105;
    let ((upstream, go), site) = (slow(), Site::new());
    let proxy = proxy(&site.config([""; 3], upstream.address())).await;
    let (client, _loses) = losing_client(&site, &proxy, 500).await;
    let (request, _response) = client.raw(&head("GET", "/slow", &[])).await;
    drop(request);
    go.notify_one();
    eventually("the request has arrived", || upstream.requests() == 2).await;
    // Time to fill the window.
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    let _wrong = client.raw(&frame(0, b"content before a head")).await;
    assert_eq!(client.closed().await, FRAME_UNEXPECTED);
}

#[tokio::test]
async fn in_critical_danger_a_broken_response_is_reset_before_its_beginning_has_arrived() {
    let upstream = Upstream::each(|mut peer| async move {
        let is_broken = peer.request().await?.is_some_and(|got| got.target == "/broken");
        let length = if is_broken { 2000 } else { 1000 };
        let head = format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n");
        peer.send(&[head.as_bytes(), &[0; 1000]].concat()).await
    });
    let site = Site::new();
    let important = site.config(["", "    priority: critical\n", ""], upstream.address());
    let proxy = proxy(&crate::admission::may_use(&important, "4GiB")).await;
    let (client, _loses) = losing_client(&site, &proxy, 500).await;
    proxy.reload(&crate::admission::may_use(&important, "1MiB")).await;
    crate::admission::level(&proxy, "critical").await;
    let (_, mut response) = client.raw(&head("GET", "/broken", &[])).await;
    let code = soon("a reset", response.received_reset()).await;
    assert_eq!(code, Ok(Some(0x102_u32.into())));
}

#[tokio::test]
async fn a_client_that_has_missed_a_replacement_is_reset_and_those_of_the_next_process_are_not() {
    let ((upstream, go), site) = (slow(), Site::new());
    let proxy = proxy(&site.config([""; 3], upstream.address())).await;
    let address = proxy.web();
    let (client, loses) = losing_client(&site, &proxy, 0).await;
    let (second, _) = proxy.replace().await;
    second.write("listeners: { web: nonsense }\n");
    second.signal(Signal::USR2);
    eventually("a successor has failed", || {
        second.stderr().contains("not replaced")
    })
    .await;
    second.write(&site.config([""; 3], upstream.address()));
    // The last packets of the old process may still be on the path.
    let running = site.connect(address).await;
    assert_eq!(running.get("/").await.status, 200);
    loses.store(false, Ordering::Relaxed);
    let _request = client.raw(&head("POST", "/", &[])).await;
    assert_eq!(
        soon("a reset", client.quic.closed()).await,
        quinn::ConnectionError::Reset
    );

    second.signal(Signal::USR2);
    let (answer, ()) = tokio::join!(running.get("/slow"), async {
        until_told_to_leave(&running).await;
        let third = Pid::from_raw(children(second.pid())[0].cast_signed()).expect("a process");
        for _ in 0..8 {
            assert_eq!(site.connect(address).await.get("/").await.status, 200);
            tokio::time::sleep(std::time::Duration::from_millis(250)).await;
        }
        kill_process(third, Signal::KILL).expect("a process");
        go.notify_one();
    });
    assert_eq!(answer.body.len(), 1 << 20);
}

#[tokio::test]
async fn packets_of_many_unknown_connections_each_get_a_smaller_reset() {
    let (upstream, site) = (Upstream::echo(), Site::new());
    let proxy = proxy(&site.config([""; 3], upstream.address())).await;
    let client = tokio::net::UdpSocket::bind(any_port()).await.expect("a socket");
    let mut packet = [0; 100];
    packet[..4].copy_from_slice(b"\x40\0bw");
    for id in 0..20 {
        packet[4] = id;
        client.send_to(&packet, proxy.web()).await.expect("a packet");
    }
    for _ in 0..20 {
        let size = soon("a reset", client.recv(&mut packet)).await.expect("a packet");
        assert!(size < packet.len());
    }
}

#[tokio::test]
async fn a_handshake_with_a_large_certificate_survives_the_loss_of_its_first_packet() {
    let (upstream, mut site) = (Upstream::echo(), Site::new());
    let others: Vec<_> = (0..240).map(|number| format!("{number:0>40}.example")).collect();
    let names: Vec<_> = [NAME]
        .into_iter()
        .chain(others.iter().map(String::as_str))
        .collect();
    site.issued = site.ca.issue("large", &names);
    let proxy = proxy(&site.config([""; 3], upstream.address())).await;
    let mut is_first = true;
    let path = lossy_path(proxy.web(), move |packet| {
        packet.len() > 1000 && std::mem::take(&mut is_first)
    })
    .await;
    assert_eq!(site.connect(path).await.get("/").await.status, 200);
}

#[tokio::test]
async fn unproven_addresses_count_for_no_limit_and_many_of_them_lead_to_retry() {
    let upstream = Upstream::echo();
    let site = Site::new();
    let limits = "    limits: { max_connections: 2, max_connections_per_ip: 1 }\n    timeouts: { tls_handshake: 50s }\n";
    let proxy = proxy(&site.config([limits, "", ""], upstream.address())).await;
    // First packets are passed on from a socket that never answers.
    let relay = tokio::net::UdpSocket::bind(any_port()).await.expect("a socket");
    let mute = UdpSocket::bind(any_port()).expect("a socket");
    let endpoint = quinn::Endpoint::client(any_port()).expect("a socket");
    let (config, to) = (site.client(None), relay.local_addr().expect("bound"));
    let mut attempts = Vec::new();
    while handshakes(&proxy, "retry").await == 0.0 {
        assert!(attempts.len() < 5000);
        for _ in 0..16 {
            attempts.push(endpoint.connect_with(config.clone(), to, NAME).expect("a name"));
            let mut packet = [0; 2000];
            soon("a packet", relay.readable()).await.expect("a socket");
            while let Ok(length) = relay.try_recv(&mut packet) {
                mute.send_to(&packet[..length], proxy.web()).expect("a socket");
            }
        }
    }
    let client = site.connect(proxy.web()).await;
    assert_eq!(client.get("/").await.status, 200);
    if let Ok(second) = H3::connect(proxy.web(), config).await {
        assert_eq!(second.closed().await, 0x107);
    }
}

#[tokio::test]
async fn the_status_says_when_http3_is_advertised_and_no_packet_arrives() {
    let upstream = Upstream::echo();
    let site = Site::new();
    let removed = ["", "    response_headers: { remove: [alt-svc] }\n", ""];
    let config = tls::client(site.ca.ca(), None, &["http/1.1"]);
    let called = async |keys| {
        let proxy = proxy(&site.config(keys, upstream.address())).await;
        tls::connect(proxy.web(), NAME, &config)
            .await
            .expect("TLS")
            .get("/")
            .await;
        proxy
    };
    let cleared = ["", "    response_headers: { set: { alt-svc: clear } }\n", ""];
    let silent = [called(removed).await, called(cleared).await];
    let listed = r#"    response_headers: { set: { alt-svc: 'h2=":443", h3=":443"' } }"#.to_owned() + "\n";
    let (listed, proxy) = (called(["", &listed, ""]).await, called([""; 3]).await);
    let says_so = async |proxy: &Proxy| {
        let overview = proxy.admin_get("/api/v1/overview").await;
        overview.text().contains("no QUIC packet has arrived")
    };
    eventually_async("the status says so", || says_so(&proxy)).await;
    eventually_async("also for a list", || says_so(&listed)).await;
    assert!(!says_so(&silent[0]).await && !says_so(&silent[1]).await);
    site.connect(proxy.web()).await.get("/").await;
    eventually_async("the problem has ended", || async {
        !proxy.admin_get("/api/v1/overview").await.json()["problems"]
            .to_string()
            .contains("no QUIC packet")
    })
    .await;
}

#[tokio::test]
async fn a_reload_that_adds_http3_while_a_successor_starts_is_applied_by_that_one() {
    add_http3_during_a_replacement(true).await;
}

#[tokio::test]
async fn a_reload_that_adds_http3_is_applied_when_the_replacement_has_failed() {
    add_http3_during_a_replacement(false).await;
}

async fn add_http3_during_a_replacement(succeeds: bool) {
    let (upstream, site) = (Upstream::echo(), Site::new());
    let on = site.config(["", "    name: shop\n", ""], upstream.address())
        + "runtime: { overload: off, reload: { watch: false } }\n";
    let off = on.replace(", http3", "");
    // Started with the key, so that the port is free for UDP too.
    let proxy = proxy(&on).await;
    let address = proxy.web();
    proxy.write(&off);
    proxy.admin_post("/api/v1/reload", "").await;
    eventually("the port is free", || UdpSocket::bind(address).is_ok()).await;
    let pipe = crate::lifecycle::pipe_in(&proxy);
    let (file, admin) = (proxy.config(), proxy.admin());
    let on = std::fs::read_to_string(&file)
        .expect("a file")
        .replace("http2]", "http2, http3]");
    proxy.write(&off.replace("shop", &format!("\"${{file:{}}}\"", pipe.display())));
    let reload = async {
        let mut pipe = crate::lifecycle::once_read(pipe).await;
        std::fs::write(&file, on).expect("a file");
        let fields = format!("host: {admin}\r\ncontent-type: application/json\r\nx-bellwether-admin: 1\r\n");
        let answer = crate::support::client::ask(admin, "POST", "/api/v1/reload", &fields, b"").await;
        let name: &[u8] = if succeeds { b"shop" } else { b"\xff is no text" };
        std::io::Write::write_all(&mut pipe, name).expect("a pipe");
        answer
    };
    let replace = async {
        if succeeds {
            return proxy.replace().await.0;
        }
        proxy.signal(Signal::USR2);
        proxy
    };
    let (_serving, answer) = tokio::join!(replace, reload);
    assert!(answer.text().contains("during a replacement"), "{answer:?}");
    eventually_async("HTTP/3 is served", async || {
        H3::connect(address, site.client(None)).await.is_ok()
    })
    .await;
}
