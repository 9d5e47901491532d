//! Endpoints that behave worse than others are set aside, and come back by passing one request.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::support::client::{Client, ask, get};
use crate::support::h2::H2Upstream;
use crate::support::proxy::{Proxy, proxy, with};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async};

/// Every endpoint gets its turn, nothing is tried again, and the route's breaker keeps out of it.
const PLAIN: &str = "    retry: off\n    circuit_breaker: off\n";
const IN_TURN: &str = "    load_balancing: round_robin\n    slow_start: off\n";

/// An upstream that answers with the status it was told last.
fn told(status: usize) -> (Upstream, Arc<AtomicUsize>) {
    let status = Arc::new(AtomicUsize::new(status));
    let now = Arc::clone(&status);
    let upstream = Upstream::each(move |mut peer| {
        let now = Arc::clone(&now);
        async move {
            while let Some(request) = peer.request().await? {
                let status = u16::try_from(now.load(Ordering::SeqCst)).unwrap_or(500);
                peer.answer(&request, status, "", b"x").await?;
            }
            Ok(())
        }
    });
    (upstream, status)
}

async fn ejected(proxy: &Proxy) -> f64 {
    proxy.metrics().await.sum("bellwether_ejections_active", &[])
}

#[tokio::test]
async fn gateway_errors_in_a_row_eject_and_one_good_answer_brings_back() {
    let (good, _) = told(200);
    let (bad, status) = told(503);
    let cluster = format!("{IN_TURN}    outlier_detection: {{ base_ejection_time: 2s }}\n");
    let proxy = proxy(&with(PLAIN, &cluster, &[good.address(), bad.address()])).await;
    let mut client = Client::connect(proxy.web()).await;
    let mut failed = 0;
    for _ in 0..20 {
        failed += usize::from(client.get("/").await.status == 503);
    }
    assert!(
        (7..=8).contains(&failed),
        "seven, where one sibling does well, and at most one more to probe: {failed}"
    );
    let events = proxy.admin_get("/api/v1/events?kind=ejection").await.json();
    let first = &events["events"][0];
    assert_eq!(
        (&first["to"], &first["reason"]),
        (&"ejected".into(), &"consecutive_gateway".into()),
        "{events}"
    );

    // As long as it fails, only its probes do.
    let before = bad.requests();
    tokio::time::sleep(Duration::from_millis(50)).await;
    for _ in 0..20 {
        client.get("/").await;
    }
    assert!(bad.requests() - before <= 2);

    status.store(200, Ordering::SeqCst);
    let before = bad.requests();
    eventually_async("it is back", || async {
        get(proxy.web(), "/").await;
        bad.requests() > before + 5
    })
    .await;
    let metrics = proxy.metrics().await;
    let found = metrics.sum(
        "bellwether_ejections_total",
        &[("detector", "consecutive_gateway"), ("enforced", "true")],
    );
    assert_eq!(found, 1.0);
    eventually_async("the gauge", || async { ejected(&proxy).await == 0.0 }).await;
}

/// Statuses are fine, only the body never ends: peers that look at heads keep such a host for ever.
#[tokio::test]
async fn resets_in_mid_body_eject() {
    let good = Upstream::answers(200, "ok");
    let bad = Upstream::sends_and_closes("HTTP/1.1 200 x\r\ncontent-length: 1000\r\n\r\nshort");
    let proxy = proxy(&with(PLAIN, IN_TURN, &[good.address(), bad.address()])).await;
    for _ in 0..40 {
        let mut client = Client::connect(proxy.web()).await;
        drop(client.try_ask("GET", "/", "", b"").await);
    }
    assert!((7..=15).contains(&bad.requests()), "{} requests", bad.requests());
    eventually_async("the gauge", || async { ejected(&proxy).await == 1.0 }).await;
}

#[tokio::test]
async fn the_last_endpoint_is_never_ejected() {
    let (only, _) = told(503);
    let proxy = proxy(&with(PLAIN, IN_TURN, &[only.address()])).await;
    for _ in 0..20 {
        assert_eq!(get(proxy.web(), "/").await.status, 503);
    }
    assert_eq!(only.requests(), 20);
    assert_eq!(ejected(&proxy).await, 0.0);
}

#[tokio::test]
async fn who_observes_says_it_and_does_nothing() {
    let (good, _) = told(200);
    let (bad, _) = told(503);
    let cluster = format!("{IN_TURN}    outlier_detection: {{ rehearsals: false, mode: observe }}\n");
    let proxy = proxy(&with(PLAIN, &cluster, &[good.address(), bad.address()])).await;
    for _ in 0..20 {
        get(proxy.web(), "/").await;
    }
    assert_eq!(bad.requests(), 10);
    assert!(!proxy.stderr().contains("ejected"), "nobody is");
    let seen = proxy
        .metrics()
        .await
        .sum("bellwether_ejections_total", &[("unenforced_reason", "observe")]);
    assert_eq!(seen, 1.0);
}

#[tokio::test]
async fn off_is_off() {
    let (good, _) = told(200);
    let (bad, _) = told(503);
    let cluster = format!("{IN_TURN}    outlier_detection: off\n");
    let proxy = proxy(&with(PLAIN, &cluster, &[good.address(), bad.address()])).await;
    for _ in 0..20 {
        get(proxy.web(), "/").await;
    }
    assert_eq!(bad.requests(), 10);
}

/// A share of failures too small for any row, found by comparison.
#[tokio::test]
async fn a_majority_of_failures_ejects() {
    let (good, _) = told(200);
    let count = Arc::new(AtomicUsize::new(0));
    let bad = Upstream::each(move |mut peer| {
        let count = Arc::clone(&count);
        async move {
            while let Some(request) = peer.request().await? {
                let fails = !count.fetch_add(1, Ordering::SeqCst).is_multiple_of(3);
                peer.answer(&request, if fails { 500 } else { 200 }, "", b"")
                    .await?;
            }
            Ok(())
        }
    });
    let cluster = format!("{IN_TURN}    outlier_detection: {{ rehearsals: false }}\n");
    let proxy = proxy(&with(PLAIN, &cluster, &[good.address(), bad.address()])).await;
    for _ in 0..140 {
        get(proxy.web(), "/").await;
    }
    eventually_async("it is ejected", || async { ejected(&proxy).await == 1.0 }).await;
    let before = bad.requests();
    for _ in 0..20 {
        assert_eq!(get(proxy.web(), "/").await.status, 200);
    }
    assert_eq!(bad.requests(), before);
}

/// What was learned outlives a reload (scenario 38).
#[tokio::test]
async fn scenario_38_an_ejected_endpoint_stays_out_over_a_reload() {
    let (good, _) = told(200);
    let (bad, _) = told(503);
    let cluster =
        format!("{IN_TURN}    outlier_detection: {{ rehearsals: false, base_ejection_time: 60s }}\n");
    let config = with(PLAIN, &cluster, &[good.address(), bad.address()]);
    let proxy = proxy(&config).await;
    eventually_async("it is out", || async {
        get(proxy.web(), "/").await;
        ejected(&proxy).await == 1.0
    })
    .await;
    let before = bad.requests();
    proxy
        .reload(&config.replace("base_ejection_time: 60s", "base_ejection_time: 60s, window: 20s"))
        .await;
    for _ in 0..10 {
        assert_eq!(get(proxy.web(), "/").await.status, 200);
    }
    assert_eq!(bad.requests(), before);
}

#[tokio::test]
async fn copies_of_requests_find_out_early_that_an_endpoint_works_again() {
    let (good, _) = told(200);
    let (bad, status) = told(500);
    // Its own time would last far longer than any test.
    let of = |rehearsals: bool| {
        format!("{IN_TURN}    outlier_detection: {{ base_ejection_time: 100s, rehearsals: {rehearsals} }}\n")
    };
    let proxy = proxy(&with(PLAIN, &of(true), &[good.address(), bad.address()])).await;
    let mut client = Client::connect(proxy.web()).await;
    let mut failed = 0;
    while ejected(&proxy).await == 0.0 {
        failed += usize::from(client.get("/").await.status == 500);
        assert!(failed <= 8, "a surge of seven");
    }
    // As long as it fails, copies do, and nobody notices.
    let before = bad.requests();
    eventually_async("it was rehearsed", || async {
        assert_eq!(get(proxy.web(), "/").await.status, 200);
        assert_eq!(ask(proxy.web(), "POST", "/", "", b"x").await.status, 200);
        bad.requests() >= before + 3
    })
    .await;
    assert!(
        bad.received()[before..]
            .iter()
            .all(|request| request.method == "GET"),
        "writes are not copied"
    );
    status.store(200, Ordering::SeqCst);
    eventually_async("it is back", || async {
        assert_eq!(get(proxy.web(), "/").await.status, 200);
        ejected(&proxy).await == 0.0
    })
    .await;
    let events = proxy
        .admin_get("/api/v1/events?kind=ejection")
        .await
        .json()
        .to_string();
    assert!(
        events.contains("surge") && events.contains("rehearsed"),
        "{events}"
    );

    // Without them it stays out.
    status.store(500, Ordering::SeqCst);
    proxy
        .reload(&with(PLAIN, &of(false), &[good.address(), bad.address()]))
        .await;
    while ejected(&proxy).await == 0.0 {
        client.get("/").await;
    }
    status.store(200, Ordering::SeqCst);
    let before = bad.requests();
    for _ in 0..100 {
        assert_eq!(client.get("/").await.status, 200);
    }
    assert_eq!(bad.requests(), before);
}

/// An upstream that can be killed and started again, on a port that stays its own.
struct Restartable {
    address: SocketAddr,
    _port: socket2::Socket,
    serving: Option<Upstream>,
}

impl Restartable {
    fn new() -> Self {
        let port = Self::socket(([127, 0, 0, 1], 0).into());
        let address = port
            .local_addr()
            .expect("bound")
            .as_socket()
            .expect("an IP address");
        let mut new = Self {
            address,
            _port: port,
            serving: None,
        };
        new.start();
        new
    }

    fn socket(address: SocketAddr) -> socket2::Socket {
        let socket =
            socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).expect("a socket");
        socket.set_reuse_address(true).expect("an option");
        socket.bind(&address.into()).expect("our port");
        socket
    }

    fn start(&mut self) {
        let socket = Self::socket(self.address);
        socket.listen(128).expect("nobody else listens");
        self.serving = Some(Upstream::on(TcpListener::from(socket), |mut peer| async move {
            while let Some(request) = peer.request().await? {
                peer.answer(&request, 200, "", b"ok").await?;
            }
            Ok(())
        }));
    }

    fn kill(&mut self) {
        self.serving = None;
    }
}

/// Two endpoints are restarted one after the other, the second at the moment at which the first is back, under 50 requests a
/// second. How many were lost that no endpoint had taken.
async fn rolling_restart(panic: &str, after: Duration) -> usize {
    let mut endpoints = [Restartable::new(), Restartable::new()];
    let addresses = [endpoints[0].address, endpoints[1].address];
    let cluster = format!("    panic: {{ to: {panic} }}\n");
    let proxy = proxy(&with("    circuit_breaker: off\n", &cluster, &addresses)).await;
    // The control must not wait for the return either, which a proxy leaves to one in front of it.
    let fields = if panic == "reject" {
        "via: 1.1 bellwether\r\n"
    } else {
        ""
    };
    let (web, lost) = (proxy.web(), Arc::new(AtomicUsize::new(0)));
    let load = tokio::spawn({
        let lost = Arc::clone(&lost);
        async move {
            let mut ticks = tokio::time::interval(Duration::from_millis(20));
            let mut asked = tokio::task::JoinSet::new();
            for number in 0..425 {
                ticks.tick().await;
                let lost = Arc::clone(&lost);
                asked.spawn(async move {
                    let method = if number % 2 == 0 { "GET" } else { "POST" };
                    let mut client = Client::connect(web).await;
                    // What the killed process had begun is lost with it, in the middle of an answer too.
                    let Ok(answer) = client.try_ask(method, "/", fields, b"").await else {
                        return;
                    };
                    let is_lost =
                        answer.status != 200 && answer.fields.get("x-bellwether-outcome") != Some("unknown");
                    lost.fetch_add(usize::from(is_lost), Ordering::SeqCst);
                });
            }
            asked.join_all().await;
        }
    });
    tokio::time::sleep(after).await;
    for endpoint in &mut endpoints {
        endpoint.kill();
        tokio::time::sleep(Duration::from_millis(3_300)).await;
        endpoint.start();
    }
    load.await.expect("no panic");
    lost.load(Ordering::SeqCst)
}

#[tokio::test]
async fn a_rolling_restart_loses_nothing_while_one_is_well() {
    let runs = |panic: &'static str| {
        let mut runs = tokio::task::JoinSet::new();
        // The proxy knocks once a second, so one of them at least has to wait for that.
        for after in [300, 600, 900] {
            runs.spawn(rolling_restart(panic, Duration::from_millis(after)));
        }
        runs.join_all()
    };
    let (asked, mut prohibited) = tokio::join!(runs("all"), runs("reject"));
    assert_eq!(asked, [0, 0, 0]);
    // The first is still out when the second goes, and nobody may ask it. A proxy that is starved itself, as on a busy machine,
    // puts nobody out, so this is tried again.
    for _ in 0..3 {
        if prohibited.iter().any(|lost| *lost > 10) {
            return;
        }
        prohibited = runs("reject").await;
    }
    panic!("the control loses nothing: {prohibited:?}");
}

/// Answers `/report` badly and everything else well.
fn with_a_broken_page(how: &'static str) -> Upstream {
    Upstream::each(move |mut peer| async move {
        while let Some(request) = peer.request().await? {
            match how {
                "503" if request.target == "/report" => peer.answer(&request, 503, "", b"").await?,
                "reset" if request.target == "/report" => {
                    peer.reset();
                    return Ok(());
                }
                // A reset of a reused connection is not held against the endpoint, which would bring its share of failures too near a half.
                "reset" => return peer.answer(&request, 200, "connection: close\r\n", b"ok").await,
                _ => peer.answer(&request, 200, "", b"ok").await?,
            }
        }
        Ok(())
    })
}

/// Two of three requests want the broken page. Every other one is a GET, which is sent again to the other endpoint: that
/// gets what has failed before, and must not look worse for it.
async fn ask_for_the_report(proxy: &Proxy, requests: usize) {
    for number in 0..requests {
        let page = if number % 3 == 0 { "/" } else { "/report" };
        let method = if number % 2 == 0 { "GET" } else { "POST" };
        let mut client = Client::connect(proxy.web()).await;
        drop(client.try_ask(method, page, "", b"").await);
    }
}

#[tokio::test]
async fn a_page_that_is_broken_everywhere_ejects_nobody() {
    let retried = "    circuit_breaker: off\n";
    for how in ["503", "reset"] {
        let ejections = |proxy: Proxy| async move {
            let metrics = proxy.metrics().await;
            metrics.sum("bellwether_ejections_total", &[("enforced", "true")])
        };
        let everywhere = [with_a_broken_page(how), with_a_broken_page(how)];
        let served = proxy(&with(
            retried,
            "",
            &[everywhere[0].address(), everywhere[1].address()],
        ))
        .await;
        ask_for_the_report(&served, 900).await;
        assert_eq!(ejections(served).await, 0.0, "{how}");

        let once = [with_a_broken_page("nowhere"), with_a_broken_page(how)];
        let served = proxy(&with(
            retried,
            "    load_balancing: random\n",
            &[once[0].address(), once[1].address()],
        ))
        .await;
        ask_for_the_report(&served, 900).await;
        assert!(ejections(served).await >= 1.0, "{how}: one endpoint alone");
    }
}

#[tokio::test]
async fn one_of_three_that_fails_costs_few_requests() {
    let lost = |fails: usize, of: usize, detection: &'static str| async move {
        let bad = Upstream::each(move |mut peer| async move {
            while let Some(request) = peer.request().await? {
                let number: usize = request.target[1..].parse().unwrap_or(0);
                let status = if number * 7 % of < fails { 503 } else { 200 };
                peer.answer(&request, status, "", b"").await?;
            }
            Ok(())
        });
        let (one, two) = (Upstream::answers(200, ""), Upstream::answers(200, ""));
        // A random balancer sometimes sends the first requests all to the bad endpoint, and then there is nothing to compare it with.
        let cluster = format!("{IN_TURN}    outlier_detection: {detection}\n");
        let proxy = proxy(&with(
            PLAIN,
            &cluster,
            &[one.address(), bad.address(), two.address()],
        ))
        .await;
        let mut client = Client::connect(proxy.web()).await;
        let mut lost = 0;
        for number in 0..600 {
            lost += usize::from(client.ask("POST", &format!("/{number}"), "", b"x").await.status == 503);
        }
        lost
    };
    let (all, some) = (lost(1, 1, "{}").await, lost(3, 10, "{ failure_rate: 10% }").await);
    assert!(
        all <= 10 && some <= 20,
        "{all} where all failed, {some} where three in ten did"
    );
    assert!(lost(1, 1, "off").await > 100);
}

/// A service that dies takes all its calls with it. That is one event, whether they share one connection or have forty.
#[tokio::test]
async fn calls_that_are_lost_with_one_connection_count_once() {
    let served = |protocol: &'static str, endpoints: [SocketAddr; 2]| async move {
        let cluster = format!("{IN_TURN}    protocol: {protocol}\n");
        proxy(&with(PLAIN, &cluster, &endpoints)).await
    };
    let calls = |proxy: &Proxy| {
        let web = proxy.web();
        let mut calls = tokio::task::JoinSet::new();
        (0..80).for_each(|_| drop(calls.spawn(async move { ask(web, "POST", "/", "", b"x").await.status })));
        calls
    };
    let lost = |statuses: Vec<u16>| statuses.into_iter().filter(|status| *status != 200).count();

    let good = H2Upstream::echo();
    let dying = H2Upstream::each(|_, respond| async move {
        std::future::pending::<()>().await;
        drop(respond);
    });
    let over_one = served("http2", [good.address(), dying.address()]).await;
    let waiting = calls(&over_one);
    eventually("forty calls wait", || dying.requests() == 40).await;
    drop(dying);
    assert_eq!(lost(waiting.join_all().await), 40);

    let (good, dying) = (Upstream::answers(200, ""), Upstream::stalls());
    let over_forty = served("http1", [good.address(), dying.address()]).await;
    let waiting = calls(&over_forty);
    eventually("forty calls wait", || dying.requests() == 40).await;
    dying.stop();
    assert_eq!(lost(waiting.join_all().await), 40);

    let of = |proxy: Proxy| async move {
        let metrics = proxy.metrics().await;
        metrics.sum("bellwether_ejections_total", &[("enforced", "true")])
    };
    assert_eq!((of(over_one).await, of(over_forty).await), (0.0, 0.0));
}

/// Who refused connections is found by the proxy itself, without a request that waits or fails.
#[tokio::test]
async fn an_endpoint_that_accepts_connections_again_is_found_without_a_request() {
    let good = Upstream::answers(200, "");
    let mut restarted = Restartable::new();
    let route = "    circuit_breaker: off\n";
    let proxy = proxy(&with(route, IN_TURN, &[good.address(), restarted.address])).await;
    // A POST that the dying listener still accepts is rightly lost, so the port must be closed first.
    restarted.serving.take().expect("it serves").stopped().await;
    eventually_async("it is out", || async {
        assert_eq!(ask(proxy.web(), "POST", "/", "", b"x").await.status, 200);
        ejected(&proxy).await == 1.0
    })
    .await;
    restarted.start();
    let events = || async { proxy.admin_get("/api/v1/events?kind=ejection").await.text() };
    eventually_async("it opened", || async {
        events().await.contains("it accepts connections")
    })
    .await;
    assert_eq!(restarted.serving.as_ref().map(Upstream::requests), Some(0));
    eventually_async("it is back", || async {
        get(proxy.web(), "/").await;
        ejected(&proxy).await == 0.0
    })
    .await;
    eventually("both are logged", || {
        let log = proxy.stderr();
        log.contains("failed connections in a row") && log.contains("back in service")
    })
    .await;
    let metrics = proxy.metrics().await;
    assert!(metrics.sum("bellwether_endpoint_latency_ewma_seconds", &[]) > 0.0);
}
