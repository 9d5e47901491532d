//! The breaker without thresholds: what it refuses while a service is down, what it leaves alone, and how soon
//! everybody is served when the service is back. Each claim has a control with a setting that breaks it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::support::client::{Client, ask, get, request};
use crate::support::proxy::{Proxy, proxy, with};
use crate::support::upstream::{Peer, Received, Upstream};
use crate::support::{eventually, eventually_async};

/// What a service does with all requests, changed by the test.
#[derive(Clone, Debug, Default)]
struct Mood(Arc<AtomicUsize>);

const WELL: usize = 0;
const FAILS: usize = 1;
const HANGS: usize = 2;

impl Mood {
    fn is(&self, mood: usize) {
        self.0.store(mood, Ordering::SeqCst);
    }

    /// Answers as the mood wants, with these bytes where it is well.
    async fn answer(&self, peer: &mut Peer, request: &Received, well: &[u8]) -> std::io::Result<()> {
        match self.0.load(Ordering::SeqCst) {
            WELL => peer.send(well).await,
            FAILS => peer.answer(request, 503, "", b"").await,
            _ => std::future::pending().await,
        }
    }
}

const OK: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";

fn moody(well: &'static [u8]) -> (Upstream, Mood) {
    let mood = Mood::default();
    let told = mood.clone();
    let upstream = Upstream::each(move |mut peer| {
        let mood = told.clone();
        async move {
            while let Some(request) = peer.request().await? {
                mood.answer(&mut peer, &request, well).await?;
            }
            Ok(())
        }
    });
    (upstream, mood)
}

/// The state of the only breaker there is.
async fn state(proxy: &Proxy) -> String {
    let list = proxy.admin_get("/api/v1/breakers").await.json();
    list["breakers"][0]["state"].as_str().unwrap_or("").to_owned()
}

/// Asks until the breaker refuses.
async fn opens(proxy: &Proxy) {
    eventually_async("the breaker opens", || async {
        get(proxy.web(), "/").await.rejected() == Some("breaker_open")
    })
    .await;
}

/// The next forty requests, 95 % of which must be answered.
async fn is_well(proxy: &Proxy) {
    let mut good = 0;
    for _ in 0..40 {
        good += usize::from(get(proxy.web(), "/").await.status == 200);
    }
    assert!(good >= 38, "{good} of 40");
}

/// Asks until an answer is good, and says how long that took.
async fn until_good(proxy: &Proxy) -> Duration {
    let began = Instant::now();
    eventually_async("a good answer", || async {
        get(proxy.web(), "/").await.status == 200
    })
    .await;
    began.elapsed()
}

const FAILS_FAST: &str = "    circuit_breaker: { mode: enforce }\n";
/// Keeps a route refused for longer than any test waits for the default.
const SLOW: &str = "    circuit_breaker: { open_duration: 15s }\n";
/// Far more than the default takes to find out, far less than [`SLOW`].
const SOON: Duration = Duration::from_secs(8);

#[tokio::test]
async fn one_broken_page_costs_the_others_nothing() {
    let upstream = Upstream::each(|mut peer| async move {
        while let Some(request) = peer.request().await? {
            let status = if request.target == "/report" { 500 } else { 200 };
            peer.answer(&request, status, "", b"").await?;
        }
        Ok(())
    });
    for (route, is_harmful) in [
        ("", false),
        (FAILS_FAST, false),
        ("    circuit_breaker: { failure_rate: 50% }\n", true),
    ] {
        let proxy = proxy(&with(route, "", &[upstream.address()])).await;
        let mut client = Client::connect(proxy.web()).await;
        let (mut harmed, mut asked, began) = (0, 0, Instant::now());
        while began.elapsed() < Duration::from_secs(4) {
            for _ in 0..3 {
                client.get("/report").await;
            }
            harmed += usize::from(client.get("/home").await.status != 200);
            asked += 1;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let is_right = if is_harmful {
            harmed > asked / 2
        } else {
            harmed == 0
        };
        assert!(is_right, "{harmed} of {asked} harmed with `{route}`");
    }
}

#[tokio::test]
async fn a_service_that_is_down_is_asked_now_and_then_and_served_at_once_when_it_is_back() {
    let (upstream, mood) = moody(OK);
    let proxy = proxy(&with(FAILS_FAST, "", &[upstream.address()])).await;
    assert_eq!(get(proxy.web(), "/").await.status, 200);
    mood.is(FAILS);
    opens(&proxy).await;
    // On a slow machine, the next probe may already be due.
    let mut refused = get(proxy.web(), "/").await;
    while refused.rejected().is_none() {
        refused = get(proxy.web(), "/").await;
    }
    refused.is_refusal(503, "breaker_open");
    assert_eq!(refused.fields.get("retry-after"), Some("1"));

    let (before, began) = (upstream.requests(), Instant::now());
    let mut client = Client::connect(proxy.web()).await;
    while began.elapsed() < Duration::from_secs(3) {
        for page in ["/", "/a", "/b", "/c", "/d", "/e"] {
            client.get(page).await;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let (sent, seconds) = (upstream.requests() - before, began.elapsed().as_secs_f64());
    let most = seconds + 3.0;
    assert!(sent >= 2 && sent as f64 <= most, "{sent} in {seconds} s");

    mood.is(WELL);
    let took = until_good(&proxy).await;
    assert!(took < SOON, "{took:?}");
    assert_eq!(state(&proxy).await, "closed");
    is_well(&proxy).await;
    eventually("the log line", || proxy.stderr().contains("breaker closed")).await;
    let log = proxy.stderr();
    let lines: Vec<&str> = log.lines().filter(|line| line.contains("\"breaker ")).collect();
    assert_eq!(lines.len(), 2, "{lines:?}");
    assert!(
        lines[0].contains("breaker open: every request failed"),
        "{lines:?}"
    );
    assert!(
        lines[1].contains("breaker closed: the probe requests succeeded"),
        "{lines:?}"
    );
    let events = proxy.admin_get("/api/v1/events?kind=breaker").await.json();
    assert_eq!(events["events"][0]["reason"], "outage", "{events}");
    let labels = [("to", "open"), ("reason", "outage")];
    let metrics = proxy.metrics().await;
    assert_eq!(metrics.sum("bellwether_breaker_transitions_total", &labels), 1.0);
}

#[tokio::test]
async fn the_control_of_these_tests_is_not_served_at_once() {
    let (upstream, mood) = moody(OK);
    let proxy = proxy(&with(SLOW, "", &[upstream.address()])).await;
    mood.is(FAILS);
    opens(&proxy).await;
    mood.is(WELL);
    let took = until_good(&proxy).await;
    assert!(took > SOON, "{took:?}");
}

/// A socket where another one was a moment ago.
async fn again(address: SocketAddr) -> std::net::TcpListener {
    loop {
        if let Ok(socket) = std::net::TcpListener::bind(address) {
            return socket;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn the_only_endpoint_is_killed_and_comes_back() {
    let serve = |mut peer: Peer| async move {
        while let Some(request) = peer.request().await? {
            peer.answer(&request, 200, "", b"ok").await?;
        }
        Ok(())
    };
    // With a check nobody is asked until it turns good, so there is nothing to break.
    let check = "    health_check: { tcp: true, interval: 200ms, timeout: 200ms }\n";
    for (cluster, refusal) in [("", "breaker_open"), (check, "no_endpoint")] {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = socket.local_addr().expect("bound");
        let upstream = Upstream::on(socket, serve);
        let proxy = proxy(&with(FAILS_FAST, cluster, &[address])).await;
        assert_eq!(get(proxy.web(), "/").await.status, 200);
        upstream.stop();
        eventually_async("requests are refused at once", || async {
            get(proxy.web(), "/").await.rejected() == Some(refusal)
        })
        .await;
        let _upstream = Upstream::on(again(address).await, serve);
        let took = until_good(&proxy).await;
        assert!(took < SOON, "{took:?} with `{cluster}`");
        is_well(&proxy).await;
    }
}

#[tokio::test]
async fn a_service_that_hangs_is_refused_and_its_silent_probes_keep_nobody_out() {
    let (upstream, mood) = moody(OK);
    let proxy = proxy(&with(
        &format!("{FAILS_FAST}    timeout: 2s\n"),
        "",
        &[upstream.address()],
    ))
    .await;
    mood.is(HANGS);
    // Users do not wait for each other.
    let crowd = || async {
        let asked = (0..10).map(|_| get(proxy.web(), "/"));
        let answers = futures_util::future::join_all(asked).await;
        answers
            .iter()
            .any(|answer| answer.rejected() == Some("breaker_open"))
    };
    eventually_async("the breaker opens", crowd).await;
    mood.is(WELL);
    let took = until_good(&proxy).await;
    assert!(took < SOON, "{took:?}");
    is_well(&proxy).await;
}

const EVENTS: &[u8] =
    b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n";
const GRPC: &[u8] =
    b"HTTP/1.1 200 OK\r\ncontent-type: application/grpc\r\ntransfer-encoding: chunked\r\n\r\n";
const SOCKET: &[u8] = b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
                        sec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n";
const UPGRADE: &str = "connection: Upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n\
                       sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n";

/// Opens ten streams that last, and waits until the breaker is closed while they do.
async fn streams_close_it(proxy: &Proxy, stream: &[u8]) {
    let began = Instant::now();
    let mut streams = Vec::new();
    while streams.len() < 10 {
        let mut client = Client::connect(proxy.web()).await;
        client.send(stream).await;
        let (status, head) = client.answer_head().await;
        // Refusals of gRPC are 200 too.
        if matches!(status, 101 | 200) && head.fields.get("x-bellwether-rejected").is_none() {
            streams.push(client);
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
        assert!(began.elapsed() < SOON, "{} streams", streams.len());
    }
    eventually_async("it is closed", || async { state(proxy).await == "closed" }).await;
}

#[tokio::test]
async fn streams_that_last_close_a_breaker_as_pages_do() {
    let grpc = "content-type: application/grpc\r\nte: trailers\r\n";
    // Written rules count how calls end; what they have opened is closed by heads all the same.
    let written =
        "    circuit_breaker: { min_requests: 4, open_duration: 300ms, max_open_duration: 300ms }\n";
    let of_endpoints = written.replace("{ min", "{ scope: endpoint, min");
    for (route, answer, method, fields) in [
        (FAILS_FAST, EVENTS, "GET", ""),
        (FAILS_FAST, GRPC, "POST", grpc),
        (FAILS_FAST, SOCKET, "GET", UPGRADE),
        (written, EVENTS, "GET", ""),
        (written, GRPC, "POST", grpc),
        (written, SOCKET, "GET", UPGRADE),
        (&of_endpoints, EVENTS, "GET", ""),
        (&of_endpoints, GRPC, "POST", grpc),
        (&of_endpoints, SOCKET, "GET", UPGRADE),
    ] {
        let (upstream, mood) = moody(answer);
        let proxy = proxy(&with(route, "", &[upstream.address()])).await;
        mood.is(FAILS);
        opens(&proxy).await;
        mood.is(WELL);
        streams_close_it(&proxy, &request(method, "/stream", fields, b"")).await;
    }
}

/// Answers calls of `/watch` with a stream that ends with UNAVAILABLE when it is told to, as a gRPC server that restarts.
fn watched() -> (Upstream, tokio::sync::watch::Sender<bool>) {
    let (end, ends) = tokio::sync::watch::channel(false);
    let upstream = Upstream::each(move |mut peer| {
        let mut ends = ends.clone();
        async move {
            while let Some(request) = peer.request().await? {
                if request.target != "/watch" {
                    peer.answer(&request, 200, "", b"").await?;
                    continue;
                }
                peer.send(&[GRPC, b"5\r\n\0\0\0\0\0\r\n"].concat()).await?;
                drop(ends.wait_for(|end| *end).await);
                peer.send(b"0\r\ngrpc-status: 14\r\n\r\n").await?;
            }
            Ok(())
        }
    });
    (upstream, end)
}

#[tokio::test]
async fn grpc_streams_that_had_lasted_eject_nobody_when_their_server_restarts() {
    for (lasting, ejections) in [(Duration::ZERO, 1.0), (Duration::from_secs(11), 0.0)] {
        let ((restarts, end), (stays, _end)) = (watched(), watched());
        let lines = "    load_balancing: round_robin\n";
        let proxy = proxy(&with("", lines, &[restarts.address(), stays.address()])).await;
        let watch = request(
            "POST",
            "/watch",
            "content-type: application/grpc\r\nte: trailers\r\n",
            b"",
        );
        let mut streams = Vec::new();
        for _ in 0..40 {
            let mut client = Client::connect(proxy.web()).await;
            client.send(&watch).await;
            assert_eq!(client.answer_head().await.0, 200);
            streams.push(client);
        }
        tokio::time::sleep(lasting).await;
        is_well(&proxy).await;
        end.send_replace(true);
        let failed = [("reason", "grpc")];
        eventually_async("all have ended", || async {
            let metrics = proxy.metrics().await;
            metrics.sum("bellwether_upstream_failures_total", &failed) == 20.0
        })
        .await;
        let metrics = proxy.metrics().await;
        assert_eq!(
            metrics.sum("bellwether_ejections_total", &[]),
            ejections,
            "{lasting:?}"
        );
    }
}

#[tokio::test]
async fn what_an_operator_opens_refuses_strangers_too() {
    let (upstream, mood) = moody(OK);
    let proxy = proxy(&with(FAILS_FAST, "", &[upstream.address()])).await;
    mood.is(FAILS);
    opens(&proxy).await;
    let order = "{\"state\": \"open\", \"ttl\": \"10m\", \"reason\": \"drill\"}";
    proxy.admin_ask("PUT", "/api/v1/breakers/route-1", order).await;
    mood.is(WELL);
    // Another window is another object.
    let wider = "    circuit_breaker: { window: 30s, failure_rate: off }\n";
    proxy.write(&with(wider, "", &[upstream.address()]));
    eventually_async("the reload", || async {
        let breaker = proxy.admin_get("/api/v1/breakers/route-1").await.json();
        breaker["window"]["seconds"] == 30.0
    })
    .await;
    let before = upstream.requests();
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(2) {
        for page in ["/a", "/b", "/c", "/d"] {
            get(proxy.web(), page).await.is_refusal(503, "breaker_open");
        }
    }
    assert_eq!(upstream.requests(), before);
    let question = "{\"url\": \"http://test.example/a\"}";
    let told = proxy.admin_ask("POST", "/api/v1/explain", question).await.json();
    let result = told["result"].as_str().unwrap_or("");
    assert!(
        result.starts_with("would be refused with 503 breaker_open"),
        "{told}"
    );
    proxy.admin_ask("DELETE", "/api/v1/breakers/route-1", "").await;
    is_well(&proxy).await;
}

/// A rate counts answers that break off; by default they are the concern of ejection alone.
#[tokio::test]
async fn answers_that_break_off_open_it_only_where_a_rate_is_written() {
    let half = "HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\nhalf";
    for (breaker, is_open) in [("{}", false), ("{ min_requests: 4, open_duration: 1m }", true)] {
        let upstream = Upstream::sends_and_closes(half);
        let route = format!("    circuit_breaker: {breaker}\n");
        let proxy = proxy(&with(
            &route,
            "    outlier_detection: off\n",
            &[upstream.address()],
        ))
        .await;
        for _ in 0..12 {
            let mut client = Client::connect(proxy.web()).await;
            // Refused, or half of an answer.
            drop(client.try_ask("GET", "/", "", b"").await);
        }
        let refused = get(proxy.web(), "/");
        let is_refused = match is_open {
            true => refused.await.rejected() == Some("breaker_open"),
            false => state(&proxy).await != "closed",
        };
        assert_eq!(is_refused, is_open, "{breaker}");
    }
}

/// Sends failing requests until the breaker has left the closed state.
async fn leaves_closed(proxy: &Proxy, target: &str) {
    eventually_async("the breaker opens", || async {
        get(proxy.web(), target).await;
        state(proxy).await != "closed"
    })
    .await;
}

#[tokio::test]
async fn a_backup_that_recovers_during_an_outage_gets_the_reads() {
    let ((main, broken), (backup, mood)) = (moody(OK), moody(OK));
    let config = format!(
        "listeners: {{ web: 127.0.0.1:0 }}\nroutes: [{{ cluster: app }}]\nclusters:\n  \
         app: {{ endpoints: [{}, {{ address: \"{}\", priority: 1 }}] }}\n",
        main.address(),
        backup.address(),
    );
    let proxy = proxy(&config).await;
    broken.is(FAILS);
    mood.is(FAILS);
    leaves_closed(&proxy, "/").await;
    mood.is(WELL);
    eventually_async("the backup serves", || async {
        get(proxy.web(), "/").await.status == 200
    })
    .await;
}

#[tokio::test]
async fn the_default_breaker_opens_and_is_reported_but_refuses_nothing() {
    let error_page = "    fallback: { when: proxy_error, direct_response: { body: sorry } }\n";
    for route in ["", error_page, "    retry: { retry_on: [gateway_error] }\n"] {
        let (upstream, mood) = moody(OK);
        let proxy = proxy(&with(route, "", &[upstream.address()])).await;
        mood.is(FAILS);
        leaves_closed(&proxy, "/").await;
        // The retry budget fills again.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let before = upstream.requests();
        for _ in 0..20 {
            assert_eq!(get(proxy.web(), "/").await.rejected(), None, "{route}");
        }
        let is_retried = upstream.requests() - before > 20;
        assert_eq!(is_retried, route.contains("retry_on"), "{route}");
        eventually_async("the status", || async {
            get(proxy.web(), "/").await;
            let overview = proxy.admin_get("/api/v1/overview").await.text();
            overview.contains("Circuit breaker route-1 is open, but rejects nothing")
        })
        .await;
        mood.is(WELL);
        assert_eq!(get(proxy.web(), "/").await.status, 200);
        assert_eq!(state(&proxy).await, "closed");
    }
}

#[tokio::test]
async fn the_default_breaker_diverts_to_a_fallback_but_no_write_for_failing_reads() {
    let main = Upstream::each(|mut peer| async move {
        while let Some(request) = peer.request().await? {
            let status = if request.method == "GET" { 503 } else { 200 };
            peer.answer(&request, status, "", b"main").await?;
        }
        Ok(())
    });
    let spare = Upstream::named("spare");
    let cluster = format!("  spare: {{ endpoints: [\"{}\"] }}\n", spare.address());
    let config = with("    fallback: { cluster: spare }\n", "", &[main.address()]);
    let proxy = proxy(&config.replace("clusters:\n", &format!("clusters:\n{cluster}"))).await;
    leaves_closed(&proxy, "/page").await;
    eventually_async("a read is diverted", || async {
        assert_eq!(get(proxy.web(), "/page").await.status, 200);
        let diverted = [("reason", "breaker_open")];
        proxy.metrics().await.sum("bellwether_fallbacks_total", &diverted) > 0.0
    })
    .await;
    assert_eq!(ask(proxy.web(), "PUT", "/page", "", b"new").await.text(), "main");
}

#[tokio::test]
async fn the_failures_of_one_tenant_divert_no_write_of_another() {
    let main = Upstream::each(|mut peer| async move {
        while let Some(request) = peer.request().await? {
            let status = if request.body == b"17" { 503 } else { 200 };
            peer.answer(&request, status, "", b"main").await?;
        }
        Ok(())
    });
    let spare = Upstream::named("spare");
    let cluster = format!("  spare: {{ endpoints: [\"{}\"] }}\n", spare.address());
    let config = with("    fallback: { cluster: spare }\n", "", &[main.address()]);
    let config = config.replace("clusters:\n", &format!("clusters:\n{cluster}"));
    let places = [
        ("/t/ID/orders", ""),
        ("/orders?t=ID", ""),
        ("/orders", "x-tenant: ID\r\n"),
    ];
    futures_util::future::join_all(places.map(async |(target, header)| {
        let proxy = proxy(&config).await;
        let order = async |tenant: &str| {
            let (target, header) = (target.replace("ID", tenant), header.replace("ID", tenant));
            ask(proxy.web(), "POST", &target, &header, tenant.as_bytes()).await
        };
        eventually_async("a write is diverted", || async {
            order("17").await.status == 200
        })
        .await;
        assert_eq!(order("42").await.text(), "main", "{target} {header}");
    }))
    .await;
}

#[tokio::test]
async fn a_probe_that_takes_long_keeps_no_breaker_open() {
    let (upstream, mood) = moody(OK);
    let route = "    circuit_breaker: { consecutive_failures: 3 }\n";
    let proxy = proxy(&with(route, "", &[upstream.address()])).await;
    mood.is(FAILS);
    opens(&proxy).await;
    mood.is(HANGS);
    let mut waiting = Vec::new();
    while state(&proxy).await != "closed" {
        assert!(waiting.len() < 300, "it stays open");
        let mut client = Client::connect(proxy.web()).await;
        client.send(request("GET", "/report", "", b"")).await;
        waiting.push(client);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
