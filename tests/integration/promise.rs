//! While one endpoint works, a request that may be repeated succeeds, directly and behind sidecars.
//!
//! The simulator has the statistics (`src/core/tests/simulation/promise.rs`); these tests show that the proxy is wired alike.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::io::AsyncWriteExt;

use crate::support::client::{Client, ask, get};
use crate::support::http1::Framing;
use crate::support::proxy::{Proxy, proxy, to, with};
use crate::support::upstream::{Peer, Upstream};
use crate::support::{eventually, eventually_async};

const IN_TURN: &str = "    load_balancing: round_robin\n";

/// State of an [`Application`].
#[derive(Clone, Copy)]
enum State {
    Well,
    Unavailable,
    Maintenance,
    Failing,
    Hanging,
    Truncating,
}

/// A server whose state can be changed. `/poll` never responds, `/widget` always fails, `/quota` always gets 429.
struct Application {
    upstream: Upstream,
    state: Arc<AtomicU8>,
}

impl Application {
    fn new(name: &'static str, state: State) -> Self {
        let state = Arc::new(AtomicU8::new(state as u8));
        let shared = Arc::clone(&state);
        let upstream = Upstream::each(move |peer| serve(peer, name, Arc::clone(&shared)));
        Self { upstream, state }
    }

    fn set(&self, state: State) {
        self.state.store(state as u8, Ordering::SeqCst);
    }

    fn address(&self) -> SocketAddr {
        self.upstream.address()
    }

    fn got(&self, target: &str) -> usize {
        let received = self.upstream.received();
        received.iter().filter(|request| request.target == target).count()
    }
}

async fn serve(mut peer: Peer, name: &'static str, state: Arc<AtomicU8>) -> std::io::Result<()> {
    while let Some(request) = peer.request().await? {
        let is = |wanted: State| state.load(Ordering::SeqCst) == wanted as u8;
        let (status, fields) = match &*request.target {
            "/poll" => return std::future::pending().await,
            _ if is(State::Hanging) => return std::future::pending().await,
            _ if is(State::Truncating) => {
                return peer.send(b"HTTP/1.1 200 x\r\ncontent-length: 9\r\n\r\nx").await;
            }
            "/widget" => (503, ""),
            "/quota" => (429, "retry-after: 60\r\n"),
            _ if is(State::Unavailable) => (503, ""),
            _ if is(State::Maintenance) => (503, "retry-after: 30\r\n"),
            _ if is(State::Failing) => (500, ""),
            _ => (200, ""),
        };
        peer.answer(&request, status, fields, name.as_bytes()).await?;
    }
    Ok(())
}

async fn ejections(proxy: &Proxy) -> f64 {
    let metrics = proxy.metrics().await;
    metrics.sum("bellwether_ejections_total", &[("enforced", "true")])
}

async fn is_out(proxy: &Proxy, address: SocketAddr) -> bool {
    let answer = proxy.admin_get("/api/v1/clusters/app/endpoints").await;
    let endpoints = answer.json()["endpoints"].take();
    let mut all = endpoints.as_array().into_iter().flatten();
    all.find(|endpoint| endpoint["address"] == address.to_string())
        .expect("a member")["state"]
        != "available"
}

/// Sends GETs, all of which must succeed, until an endpoint is out or back.
async fn all_succeed_until(proxy: &Proxy, address: SocketAddr, wanted_out: bool) {
    eventually_async("the state of the endpoint", || async {
        for _ in 0..4 {
            assert_eq!(get(proxy.web(), "/").await.status, 200);
        }
        is_out(proxy, address).await == wanted_out
    })
    .await;
}

fn with_standby(route: &str, primary: SocketAddr, standby: SocketAddr) -> String {
    let entry = format!("{{ address: \"{standby}\", priority: 1 }}]");
    with(route, "", &[primary, standby]).replace(&format!("{standby}]"), &entry)
}

/// Starts a server on an address that has refused connections so far.
fn start_at(address: SocketAddr) -> Upstream {
    let socket = TcpListener::bind(address).expect("the reserved port");
    Upstream::on(socket, |peer| serve(peer, "back", Arc::default()))
}

/// An address that refuses connections, and can be bound again for as long as the value lives.
async fn stopped() -> Upstream {
    let upstream = Upstream::answers(200, "");
    upstream.stop();
    upstream.stopped().await;
    upstream
}

/// The proxy is stopped meanwhile, so that a busy machine cannot put a pause between the message and the end of its connection.
async fn send_and_close(proxy: &Proxy, message: &str) {
    proxy.signal(rustix::process::Signal::STOP);
    Client::connect(proxy.web()).await.send(message).await;
    proxy.signal(rustix::process::Signal::CONT);
}

async fn has_been_refused(proxy: &Proxy) {
    eventually_async("a refused connection", || async {
        let metrics = proxy.metrics().await;
        metrics.sum("bellwether_upstream_failures_total", &[]) > 0.0
    })
    .await;
}

#[tokio::test]
async fn a_standby_takes_over_from_a_failing_primary_and_gives_back() {
    for state in [State::Unavailable, State::Maintenance] {
        let primary = Application::new("primary", state);
        let standby = Application::new("standby", State::Well);
        let config = with_standby("", primary.address(), standby.address());
        let proxy = proxy(&config).await;
        all_succeed_until(&proxy, primary.address(), true).await;
        primary.set(State::Well);
        all_succeed_until(&proxy, primary.address(), false).await;
        assert_eq!(get(proxy.web(), "/").await.text(), "primary");
    }
}

#[tokio::test]
async fn a_standby_gets_no_write_while_the_primary_serves() {
    let primaries = [
        Upstream::answers(503, "locked"),
        Upstream::resets(),
        Upstream::stalls(),
    ];
    let hedge = "    hedge: { delay: 10ms, budget: 100%, methods: [GET, PUT] }\n";
    // Only the write that is meant to time out gets the short timeout, which the others could miss on a busy machine.
    let hurried = "    match: { headers: { x-hurry: '1' } }\n    timeout: 500ms\n";
    let hedged = format!("{hurried}{hedge}  - cluster: app\n{hedge}");
    for (primary, route) in primaries.iter().zip(["", "", hedged.as_str()]) {
        let standby = Upstream::named("standby");
        let proxy = proxy(&with_standby(route, primary.address(), standby.address())).await;
        assert!(ask(proxy.web(), "PUT", "/", "x-hurry: 1\r\n", b"2").await.status > 500);
        assert_eq!(standby.requests(), 0);
        assert_eq!(get(proxy.web(), "/").await.text(), "standby");
        primary.stop();
        primary.stopped().await;
        assert_eq!(ask(proxy.web(), "PUT", "/", "", b"2").await.text(), "standby");
    }
}

#[tokio::test]
async fn a_sticky_client_leaves_the_standby_when_the_primary_serves() {
    let primary = Application::new("primary", State::Unavailable);
    let standby = Application::new("standby", State::Well);
    let config = with_standby("", primary.address(), standby.address()) + "    sticky: true\n";
    let proxy = proxy(&config).await;
    let first = get(proxy.web(), "/").await;
    assert_eq!(first.text(), "standby");
    let cookie = first
        .fields
        .get("set-cookie")
        .and_then(|value| value.split(';').next());
    let cookie = format!("cookie: {}\r\n", cookie.expect("a cookie"));
    primary.set(State::Well);
    let write = ask(proxy.web(), "PUT", "/", &cookie, b"2").await;
    assert_eq!(write.text(), "primary");
    assert!(write.fields.has("set-cookie"));
}

#[tokio::test]
async fn trials_of_an_ejected_endpoint_cost_no_request_and_repeat_no_success() {
    let (good, bad) = (
        Application::new("good", State::Well),
        Application::new("bad", State::Unavailable),
    );
    let proxy = proxy(&with("", IN_TURN, &[good.address(), bad.address()])).await;
    all_succeed_until(&proxy, bad.address(), true).await;
    // Neither of these is retried otherwise.
    for state in [State::Failing, State::Truncating] {
        bad.set(state);
        let before = bad.got("/");
        eventually_async("a trial", || async {
            assert_eq!(get(proxy.web(), "/").await.text(), "good");
            bad.got("/") > before
        })
        .await;
    }
    bad.set(State::Well);
    let mut sent = 0;
    while is_out(&proxy, bad.address()).await {
        assert_eq!(get(proxy.web(), "/once").await.status, 200);
        sent += 1;
    }
    assert_eq!(good.got("/once") + bad.got("/once"), sent);
}

#[tokio::test]
async fn a_500_is_retried_once_its_endpoint_does_worse_than_another() {
    for (route, lost) in [("", 1), ("    retry: { retry_on: [gateway_error] }\n", 4)] {
        let (good, bad) = (
            Application::new("good", State::Well),
            Application::new("bad", State::Failing),
        );
        let proxy = proxy(&with(route, IN_TURN, &[good.address(), bad.address()])).await;
        let mut failed = 0;
        while bad.got("/") < 4 {
            failed += usize::from(get(proxy.web(), "/").await.status == 500);
        }
        assert_eq!(failed, lost, "{route}");
    }
}

#[tokio::test]
async fn requests_at_an_endpoint_that_hangs_are_served_by_another() {
    for policy in ["peak_ewma", "round_robin", "least_request"] {
        let (good, bad) = (
            Application::new("good", State::Well),
            Application::new("bad", State::Hanging),
        );
        let cluster = format!("    load_balancing: {policy}\n");
        let proxy = proxy(&with("", &cluster, &[good.address(), bad.address()])).await;
        let mut requests = Vec::new();
        // Peak EWMA finds an endpoint by chance.
        while !is_out(&proxy, bad.address()).await {
            requests.push(tokio::spawn(get(proxy.web(), "/")));
            assert!(requests.len() < 1_000, "{policy}: it is never ejected");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        for answer in join_all(requests).await {
            assert_eq!(answer.expect("it ends").text(), "good", "{policy}");
        }
        let found = proxy
            .metrics()
            .await
            .sum("bellwether_ejections_total", &[("detector", "silence")]);
        assert!(found >= 1.0, "{policy}");
    }
}

/// Clients that wait send no further request that could be evidence. A write is not moved: the endpoint may wake up.
#[tokio::test]
async fn a_fixed_number_of_clients_is_not_stuck_at_an_endpoint_that_hangs() {
    let (good, bad) = (
        Application::new("good", State::Well),
        Application::new("bad", State::Well),
    );
    let proxy = proxy(&with("", IN_TURN, &[good.address(), bad.address()])).await;
    for _ in 0..200 {
        assert_eq!(get(proxy.web(), "/").await.status, 200);
    }
    bad.set(State::Hanging);
    let mut writes = Vec::new();
    for _ in 0..2 {
        let mut write = Client::connect(proxy.web()).await;
        write
            .send("PUT /key HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\n\r\n")
            .await;
        writes.push(write);
    }
    eventually("both writes", || good.got("/key") + bad.got("/key") == 2).await;
    let client = || async {
        for _ in 0..30 {
            assert_eq!(get(proxy.web(), "/").await.text(), "good");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::join!(client(), client());
    assert_eq!((good.got("/key"), bad.got("/key")), (1, 1));
}

/// A server with so many workers, of which a request for `/report`, or with `x-slow`, keeps one for four seconds.
fn with_workers(count: usize) -> Upstream {
    let workers = Arc::new(tokio::sync::Semaphore::new(count));
    Upstream::each(move |mut peer| {
        let workers = Arc::clone(&workers);
        async move {
            while let Some(request) = peer.request().await? {
                let _busy = workers.acquire().await;
                if request.target == "/report" || request.fields.get("x-slow").is_some() {
                    tokio::time::sleep(Duration::from_secs(4)).await;
                }
                peer.answer(&request, 200, "", b"").await?;
            }
            Ok(())
        }
    })
}

/// Sends GETs, 20 a second, without waiting for one before the next. All must succeed.
async fn steady_reads(proxy: &Proxy, count: u64) {
    join_all((0..count).map(|nth| async move {
        tokio::time::sleep(Duration::from_millis(50 * nth)).await;
        assert_eq!(get(proxy.web(), "/").await.status, 200);
    }))
    .await;
}

#[tokio::test]
async fn one_read_finds_out_whether_an_endpoint_has_a_worker_beside_a_slow_page() {
    for (workers, expected) in [(1, 0..=1), (2, 2..=30)] {
        let servers = [with_workers(workers), with_workers(workers)];
        let proxy = proxy(&to(&[servers[0].address(), servers[1].address()])).await;
        steady_reads(&proxy, 20).await;
        assert_eq!(get(proxy.web(), "/report").await.status, 200);
        let got = |target: &str| {
            let count = |server: &Upstream| {
                server
                    .received()
                    .iter()
                    .filter(|request| request.target == target)
                    .count()
            };
            servers.each_ref().map(count)
        };
        // If the response before the report was slow too, its endpoint is avoided for a while, whatever the other one does.
        eventually_async("both endpoints get reads", || async {
            let before = got("/");
            steady_reads(&proxy, 20).await;
            got("/").iter().zip(before).all(|(now, before)| *now > before)
        })
        .await;
        let (reports, reads) = (got("/report"), got("/"));
        let _report = tokio::spawn(get(proxy.web(), "/report"));
        tokio::time::sleep(Duration::from_millis(500)).await;
        steady_reads(&proxy, 30).await;
        let busy = usize::from(got("/report")[1] > reports[1]);
        let samples = got("/")[busy] - reads[busy];
        assert!(expected.contains(&samples), "{workers} workers: {samples}");
    }
}

#[tokio::test]
async fn the_request_that_began_a_silence_stays_once_such_a_one_was_slow_elsewhere_too() {
    let servers = [with_workers(1), with_workers(1)];
    let proxy = proxy(&with(
        "",
        "    load_balancing: least_request\n",
        &[servers[0].address(), servers[1].address()],
    ))
    .await;
    let executions = || {
        let all = servers.iter().flat_map(Upstream::received);
        all.filter(|request| request.fields.get("x-slow").is_some())
            .count()
    };
    for expected in [2, 3] {
        eventually_async("both are in service", || async {
            steady_reads(&proxy, 40).await;
            !is_out(&proxy, servers[0].address()).await && !is_out(&proxy, servers[1].address()).await
        })
        .await;
        let (slow, ()) = tokio::join!(ask(proxy.web(), "GET", "/", "x-slow: 1\r\n", b""), async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            steady_reads(&proxy, 60).await;
        });
        assert_eq!((slow.status, executions()), (200, expected));
    }
}

#[tokio::test]
async fn long_polls_and_one_clients_429_eject_nobody() {
    let (one, other) = (
        Application::new("a", State::Well),
        Application::new("b", State::Well),
    );
    let proxy = proxy(&with("", IN_TURN, &[one.address(), other.address()])).await;
    let mut polls = Vec::new();
    for _ in 0..12 {
        let mut poll = Client::connect(proxy.web()).await;
        poll.send("GET /poll HTTP/1.1\r\nhost: a\r\n\r\n").await;
        polls.push(poll);
        assert_eq!(get(proxy.web(), "/quota").await.status, 429);
        for _ in 0..5 {
            assert_eq!(get(proxy.web(), "/").await.status, 200);
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
    assert_eq!(ejections(&proxy).await, 0.0);
    assert_eq!(one.got("/poll") + other.got("/poll"), 12);
}

#[tokio::test]
async fn a_write_waits_for_the_only_endpoint_to_restart() {
    let away = stopped().await;
    let proxy = proxy(&to(&[away.address()])).await;
    let write = tokio::spawn(ask(proxy.web(), "POST", "/", "", b"once"));
    has_been_refused(&proxy).await;
    let back = start_at(away.address());
    assert_eq!(write.await.expect("it ends").status, 200);
    assert_eq!(back.only().body, b"once");
}

#[tokio::test]
async fn a_waiting_write_that_is_longer_than_what_is_read_ahead_arrives_whole() {
    let away = stopped().await;
    let start = crate::support::proxy::Start::new(&to(&[away.address()]));
    let proxy = crate::input_limits::limited(start).await;
    let body: Vec<u8> = (0..8 << 20).map(|at: u32| (at % 251) as u8).collect();
    let restart = async {
        has_been_refused(&proxy).await;
        start_at(away.address())
    };
    let (answer, back) = tokio::join!(ask(proxy.web(), "POST", "/", "", &body), restart);
    assert_eq!(answer.status, 200);
    assert!(back.only().body == body);
}

#[tokio::test]
async fn a_waiting_write_is_dropped_when_its_client_has_left() {
    let away = stopped().await;
    let proxy = proxy(&to(&[away.address()])).await;
    let mut client = Client::connect(proxy.web()).await;
    client
        .send("PUT /old HTTP/1.1\r\nhost: a\r\ncontent-length: 1\r\n\r\n1")
        .await;
    has_been_refused(&proxy).await;
    drop(client);
    let back = start_at(away.address());
    let line = proxy.logged(|line| line["path"] == "/old").await;
    assert_eq!(
        (line["reason"].as_str(), back.requests()),
        (Some("client_closed"), 0)
    );
}

#[tokio::test]
async fn a_long_waiting_write_is_not_completed_when_its_client_has_left() {
    let away = stopped().await;
    let proxy = proxy(&to(&[away.address()])).await;
    let mut client = Client::connect(proxy.web()).await;
    // More than the proxy's socket holds, so the end of the connection waits behind it.
    let body = "x".repeat(400_000);
    client
        .send(format!(
            "PUT /old HTTP/1.1\r\nhost: a\r\ncontent-length: 400000\r\n\r\n{body}"
        ))
        .await;
    has_been_refused(&proxy).await;
    drop(client);
    // Like services that execute a request whose content breaks off.
    let socket = TcpListener::bind(away.address()).expect("the reserved port");
    let back = Upstream::on(socket, |mut peer| async move {
        let Some(head) = peer.head().await? else {
            return Ok(());
        };
        peer.record(head, Framing::None, <_>::default(), <_>::default())?;
        std::future::pending().await
    });
    let line = proxy.logged(|line| line["path"] == "/old").await;
    assert_eq!(line["reason"], "client_closed");
    assert_eq!(back.requests(), 0);
}

#[tokio::test]
async fn a_write_is_not_retried_when_its_client_has_left_during_the_attempt() {
    // Accepts and says nothing, so the handshake of TLS hangs.
    let frozen = Upstream::records();
    let other = Upstream::echo();
    let config = format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes: [{{ cluster: app }}]\nclusters:\n  app:\n    connect_timeout: 1s\n    \
         tls: true\n    endpoints: ['{}', {{ address: '{}', priority: 1 }}]\n",
        frozen.address(),
        other.address()
    );
    let proxy = proxy(&config).await;
    let mut client = Client::connect(proxy.web()).await;
    client
        .send("PUT /old HTTP/1.1\r\nhost: a\r\ncontent-length: 1\r\n\r\n1")
        .await;
    eventually("the handshake", || frozen.connections() > 0).await;
    drop(client);
    let line = proxy.logged(|line| line["path"] == "/old").await;
    assert_eq!(line["reason"], "client_closed");
    assert_eq!(other.connections(), 0);
}

#[tokio::test]
async fn clients_that_give_up_do_not_make_a_hang_usual() {
    let (primary, standby) = (
        Application::new("a", State::Well),
        Application::new("b", State::Well),
    );
    let proxy = proxy(&with_standby("", primary.address(), standby.address())).await;
    for _ in 0..40 {
        assert_eq!(get(proxy.web(), "/").await.text(), "a");
    }
    primary.set(State::Hanging);
    eventually_async("the primary is out", || async {
        tokio::spawn(tokio::time::timeout(
            Duration::from_millis(1_300),
            get(proxy.web(), "/"),
        ));
        tokio::time::sleep(Duration::from_millis(100)).await;
        is_out(&proxy, primary.address()).await
    })
    .await;
}

#[tokio::test]
async fn a_slow_primary_returns_beside_a_quick_standby() {
    let away = stopped().await;
    let slow = || {
        let socket = TcpListener::bind(away.address()).expect("the reserved port");
        Upstream::on(socket, |mut peer| async move {
            while peer.request().await?.is_some() {
                tokio::time::sleep(Duration::from_millis(1_300)).await;
                peer.send(b"HTTP/1.1 200 x\r\ncontent-length: 0\r\n\r\n").await?;
            }
            Ok(())
        })
    };
    let (primary, standby) = (slow(), Application::new("b", State::Well));
    let proxy = proxy(&with_standby("", away.address(), standby.address())).await;
    // The second response comes when the first has set the patience.
    for _ in 0..2 {
        assert_eq!(get(proxy.web(), "/").await.status, 200);
    }
    primary.stop();
    primary.stopped().await;
    all_succeed_until(&proxy, away.address(), true).await;
    let _back = slow();
    all_succeed_until(&proxy, away.address(), false).await;
}

#[tokio::test]
async fn a_waiting_write_reaches_the_successor_of_the_only_endpoint() {
    let (away, successor) = (stopped().await, Application::new("new", State::Well));
    let proxy = proxy(&to(&[away.address()])).await;
    let write = tokio::spawn(ask(proxy.web(), "POST", "/", "", b"once"));
    has_been_refused(&proxy).await;
    proxy.reload(&to(&[successor.address()])).await;
    assert_eq!(write.await.expect("it ends").text(), "new");
}

#[tokio::test]
async fn a_request_that_breaks_returns_to_the_endpoint_that_had_refused_it() {
    let away = stopped().await;
    let (address, back) = (away.address(), Arc::new(std::sync::OnceLock::new()));
    let dying = Upstream::each(move |mut peer| {
        let back = Arc::clone(&back);
        async move {
            peer.request().await?;
            back.get_or_init(|| start_at(address));
            Ok(())
        }
    });
    let proxy = proxy(&with_standby("", address, dying.address())).await;
    assert_eq!(get(proxy.web(), "/").await.text(), "back");
}

#[tokio::test]
async fn a_connection_waits_for_the_only_endpoint_to_restart() {
    let away = stopped().await;
    let config = format!(
        "listeners:\n  web: {{ address: 127.0.0.1:0, tcp: {{ cluster: app }} }}\nclusters:\n  app: {{ endpoints: [\"{}\"] }}\n",
        away.address()
    );
    let proxy = proxy(&config).await;
    let mut stream = tokio::net::TcpStream::connect(proxy.web())
        .await
        .expect("it listens");
    stream
        .write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
        .await
        .expect("it is open");
    has_been_refused(&proxy).await;
    let back = start_at(away.address());
    eventually("the request", || back.requests() == 1).await;
}

#[tokio::test]
async fn the_message_of_a_client_that_has_closed_arrives_after_the_restart() {
    for size in [1, 40_000] {
        let away = stopped().await;
        let config = format!(
            "listeners:\n  web: {{ address: 127.0.0.1:0, tcp: {{ cluster: app }} }}\nclusters:\n  app: {{ endpoints: [\"{}\"] }}\n",
            away.address()
        );
        let proxy = proxy(&config).await;
        let body = "x".repeat(size);
        let request = format!("PUT / HTTP/1.1\r\nhost: a\r\ncontent-length: {size}\r\n\r\n{body}");
        send_and_close(&proxy, &request).await;
        has_been_refused(&proxy).await;
        let back = start_at(away.address());
        eventually("the message", || back.requests() == 1).await;
        assert_eq!(back.only().body.len(), size);
    }
}

#[tokio::test]
async fn the_request_of_a_client_that_has_given_up_does_not_arrive_after_its_retry() {
    let away = stopped().await;
    let config = format!(
        "listeners:\n  web: {{ address: 127.0.0.1:0, tcp: {{ cluster: app }} }}\nclusters:\n  app: {{ endpoints: [\"{}\"] }}\n",
        away.address()
    );
    let proxy = proxy(&config).await;
    let mut client = Client::connect(proxy.web()).await;
    client
        .send("PUT / HTTP/1.1\r\nhost: a\r\ncontent-length: 3\r\n\r\nold")
        .await;
    has_been_refused(&proxy).await;
    // The client's timeout.
    tokio::time::sleep(Duration::from_millis(200)).await;
    drop(client);
    let back = start_at(away.address());
    assert_eq!(ask(proxy.web(), "PUT", "/", "", b"new").await.status, 200);
    proxy.logged(|line| line["reason"] == "client_closed").await;
    assert_eq!(back.only().body, b"new");
}

#[tokio::test]
async fn the_message_of_a_client_that_has_closed_is_processed_before_a_newer_request() {
    let away = stopped().await;
    let config = format!(
        "listeners:\n  web: {{ address: 127.0.0.1:0, tcp: {{ cluster: app }} }}\nclusters:\n  app: {{ endpoints: [\"{}\"] }}\n",
        away.address()
    );
    let proxy = proxy(&config).await;
    send_and_close(
        &proxy,
        "PUT / HTTP/1.1\r\nhost: a\r\ncontent-length: 3\r\n\r\nold",
    )
    .await;
    // By its second attempt, the proxy has seen the client close.
    eventually_async("a second refused connection", || async {
        (proxy.metrics().await).sum("bellwether_upstream_failures_total", &[]) > 1.0
    })
    .await;
    let stored = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let store = Arc::clone(&stored);
    let socket = TcpListener::bind(away.address()).expect("the reserved port");
    let _back = Upstream::on(socket, move |mut peer| {
        let store = Arc::clone(&store);
        async move {
            while let Some(request) = peer.request().await? {
                if request.body == b"old" {
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
                store.lock().push(request.body.clone());
                peer.answer(&request, 200, "", b"").await?;
            }
            Ok(())
        }
    });
    assert_eq!(ask(proxy.web(), "PUT", "/", "", b"new").await.status, 200);
    assert_eq!(*stored.lock(), [b"old", b"new"]);
}

#[tokio::test]
async fn a_service_that_never_responds_gets_the_message_of_a_client_that_lingers() {
    use tokio::io::AsyncReadExt;
    let away = stopped().await;
    let config = format!(
        "listeners:\n  web: {{ address: 127.0.0.1:0, tcp: {{ cluster: app }} }}\nclusters:\n  app: {{ endpoints: [\"{}\"] }}\n",
        away.address()
    );
    let proxy = proxy(&config).await;
    for (message, pause) in [("first", 0), ("second", 200)] {
        if pause == 0 {
            send_and_close(&proxy, message).await;
        } else {
            let mut client = Client::connect(proxy.web()).await;
            client.send(message).await;
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
        let collector = tokio::net::TcpListener::bind(away.address())
            .await
            .expect("it is free");
        let mut received = String::new();
        let collect = async {
            // The proxy's test connections carry nothing.
            while received.is_empty() {
                let (mut stream, _) = collector.accept().await.expect("a connection");
                _ = stream.read_to_string(&mut received).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(10), collect)
            .await
            .expect(message);
        assert_eq!(received, message);
        proxy.logged(|line| line["bytes_in"] == message.len()).await;
    }
}

#[tokio::test]
async fn in_a_longer_outage_requests_do_not_wait() {
    let away = Upstream::refuses();
    let proxy = proxy(&to(&[away.address()])).await;
    for target in ["/first", "/second"] {
        let answer = ask(proxy.web(), "POST", target, "", b"x").await;
        answer.is_refusal(503, "connect_failed");
        assert_eq!(answer.fields.get("x-bellwether-outcome"), Some("not-executed"));
    }
    assert!(proxy.logged(|line| line["path"] == "/first").await["attempts"].as_u64() > Some(1));
    assert_eq!(
        proxy.logged(|line| line["path"] == "/second").await["attempts"],
        1
    );
}

#[tokio::test]
async fn the_requests_in_flight_at_a_crash_are_retried_without_a_budget() {
    let (good, bad) = (
        Application::new("good", State::Well),
        Application::new("bad", State::Hanging),
    );
    let cluster = format!("{IN_TURN}    outlier_detection: off\n");
    let proxy = proxy(&with("", &cluster, &[good.address(), bad.address()])).await;
    let requests: Vec<_> = (0..160).map(|_| tokio::spawn(get(proxy.web(), "/"))).collect();
    eventually("all have arrived", || good.got("/") + bad.got("/") == 160).await;
    bad.upstream.stop();
    for answer in join_all(requests).await {
        assert_eq!(answer.expect("it ends").text(), "good");
    }
}

/// A sidecar with the defaults, which trusts its caller.
async fn sidecar(application: SocketAddr, route: &str) -> Proxy {
    let listener = "{ address: 127.0.0.1:0, trusted_proxies: [127.0.0.1/32] }";
    proxy(&with(route, "", &[application]).replacen("127.0.0.1:0", listener, 1)).await
}

#[tokio::test]
async fn a_dead_application_behind_its_sidecar_costs_no_request_of_any_method() {
    let (good, away) = (Application::new("good", State::Well), stopped().await);
    let sidecars = [
        sidecar(good.address(), "").await,
        sidecar(away.address(), "").await,
    ];
    let caller = proxy(&with("", IN_TURN, &[sidecars[0].web(), sidecars[1].web()])).await;
    for _ in 0..40 {
        assert_eq!(ask(caller.web(), "POST", "/pay", "", b"x").await.status, 200);
    }
    assert_eq!(good.got("/pay"), 40);
    all_succeed_until(&caller, sidecars[1].web(), true).await;
    let line = sidecars[1].logged(|line| line["path"] == "/pay").await;
    assert_eq!(line["attempts"], 1, "only the caller waits");
    let _back = start_at(away.address());
    all_succeed_until(&caller, sidecars[1].web(), false).await;
}

#[tokio::test]
async fn a_sidecar_that_has_retried_its_only_application_leaves_others_to_its_caller() {
    let (good, bad) = (
        Application::new("good", State::Well),
        Application::new("bad", State::Unavailable),
    );
    let sidecars = [
        sidecar(good.address(), "").await,
        sidecar(bad.address(), "").await,
    ];
    let caller = proxy(&with("", IN_TURN, &[sidecars[0].web(), sidecars[1].web()])).await;
    all_succeed_until(&caller, sidecars[1].web(), true).await;
}

#[tokio::test]
async fn a_write_that_broke_behind_a_sidecar_is_not_repeated() {
    let (good, bad) = (Application::new("good", State::Well), Upstream::resets());
    let sidecars = [
        sidecar(good.address(), "").await,
        sidecar(bad.address(), "").await,
    ];
    let caller = proxy(&with("", IN_TURN, &[sidecars[0].web(), sidecars[1].web()])).await;
    let mut outcomes = Vec::new();
    for _ in 0..2 {
        let answer = ask(caller.web(), "POST", "/pay", "", b"x").await;
        outcomes.extend(answer.fields.get("x-bellwether-outcome").map(str::to_owned));
    }
    assert_eq!((outcomes, good.got("/pay")), (vec!["unknown".to_owned()], 1));
    for _ in 0..2 {
        assert_eq!(get(caller.web(), "/").await.status, 200);
    }
}

#[tokio::test]
async fn a_report_that_an_application_has_copied_repeats_no_write() {
    let away = Upstream::refuses();
    let outbound = sidecar(away.address(), "    retry: off\n").await;
    // Proxies that only forward a report keep its outcome.
    let second = sidecar(outbound.web(), "    retry: off\n").await;
    let third = sidecar(second.web(), "    retry: off\n").await;
    let limited = sidecar(away.address(), "    retry: off\n    rate_limit: { rate: 1/h }\n").await;
    get(limited.web(), "/").await;
    for through in [outbound.web(), second.web(), third.web(), limited.web()] {
        is_not_believed_when_copied(through).await;
    }
}

async fn is_not_believed_when_copied(outbound: SocketAddr) {
    let report = ask(outbound, "POST", "/", "", b"x").await;
    let copied = [
        "x-bellwether-rejected",
        "x-bellwether-outcome",
        "x-bellwether-reporter",
    ]
    .map(|name| {
        format!(
            "{name}: {}\r\n",
            report.fields.get(name).expect("a part of the report")
        )
    })
    .concat();
    let relays =
        [(); 2].map(|()| Upstream::sends(format!("HTTP/1.1 503 x\r\ncontent-length: 0\r\n{copied}\r\n")));
    let caller = proxy(&to(&[relays[0].address(), relays[1].address()])).await;
    let answer = ask(caller.web(), "POST", "/pay", "", b"x").await;
    assert_eq!(answer.status, 503);
    assert_eq!(relays[0].requests() + relays[1].requests(), 1);
    // The application may have called through the listener by which it is called, and then has the right mark.
    assert!(answer.fields.get("x-bellwether-reporter").is_none());
    assert_eq!(report.fields.get("x-bellwether-outcome"), Some("not-executed"));
    assert_eq!(answer.fields.get("x-bellwether-outcome"), Some("unknown"));
}

/// No other endpoint gets these requests, so nothing shows that they are overdue.
#[tokio::test]
async fn long_polls_at_a_lone_primary_eject_nobody() {
    let (primary, standby) = (
        Application::new("a", State::Well),
        Application::new("b", State::Well),
    );
    let proxy = proxy(&with_standby("", primary.address(), standby.address())).await;
    for _ in 0..100 {
        assert_eq!(get(proxy.web(), "/").await.status, 200);
    }
    let mut polls = Vec::new();
    for _ in 0..14 {
        let mut poll = Client::connect(proxy.web()).await;
        poll.send("GET /poll HTTP/1.1\r\nhost: a\r\n\r\n").await;
        polls.push(poll);
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
    assert_eq!((ejections(&proxy).await, standby.got("/poll")), (0.0, 0));
    // The control: a page that is usually quick.
    primary.set(State::Hanging);
    let mut requests = Vec::new();
    eventually_async("an ejection", || {
        requests.push(tokio::spawn(get(proxy.web(), "/")));
        is_out(&proxy, primary.address())
    })
    .await;
    for answer in join_all(requests).await {
        assert_eq!(answer.expect("it ends").text(), "b");
    }
}

#[tokio::test]
async fn two_slow_requests_eject_no_lone_primary_but_many_for_different_pages_do() {
    let (primary, standby) = (
        Application::new("a", State::Well),
        Application::new("b", State::Well),
    );
    let proxy = proxy(&with_standby("", primary.address(), standby.address())).await;
    for _ in 0..100 {
        assert_eq!(get(proxy.web(), "/search?q=a").await.status, 200);
    }
    primary.set(State::Hanging);
    let mut waiting = Vec::new();
    let mut send = async |path: &str| {
        let mut client = Client::connect(proxy.web()).await;
        client
            .send(&format!("GET {path} HTTP/1.1\r\nhost: a\r\n\r\n"))
            .await;
        waiting.push(client);
    };
    send("/search?q=heavy").await;
    send("/search?q=heavy").await;
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!(ejections(&proxy).await, 0.0);
    for letter in ('a'..='z').cycle().take(200) {
        send(&format!("/wiki/{letter}")).await;
        tokio::time::sleep(Duration::from_millis(150)).await;
        if is_out(&proxy, primary.address()).await {
            return;
        }
    }
    panic!("the primary is never ejected");
}

/// The last proxy knows only of its own attempt.
#[tokio::test]
async fn not_executed_from_behind_is_not_passed_on_after_an_attempt_that_may_have_been() {
    let (bad, away) = (Upstream::resets(), Upstream::refuses());
    let behind = sidecar(away.address(), "").await;
    // Only a read goes on to a standby while the primary accepts connections.
    let route =
        "    operation: read\n    retry: { retry_on: [reset], idempotency_key_header: Idempotency-Key }\n";
    let config = with_standby(route, bad.address(), behind.web());
    let caller = proxy(&config).await;
    let answer = ask(caller.web(), "POST", "/", "idempotency-key: 1\r\n", b"x").await;
    assert_eq!(answer.fields.get("x-bellwether-outcome"), Some("unknown"));
}

#[tokio::test]
async fn a_sidecars_refusal_of_one_client_counts_against_nobody() {
    let application = Application::new("good", State::Well);
    let limited = sidecar(
        application.address(),
        "    rate_limit: { rate: 1/h, status: 503 }\n",
    )
    .await;
    let free = sidecar(application.address(), "").await;
    let caller = proxy(&with("", IN_TURN, &[limited.web(), free.web()])).await;
    let mut refused = 0;
    for _ in 0..40 {
        refused += usize::from(get(caller.web(), "/").await.rejected() == Some("rate_limited"));
    }
    assert_eq!((refused, ejections(&caller).await), (19, 0.0));
}

#[tokio::test]
async fn a_failing_page_moves_no_sticky_client_and_ejects_nobody() {
    let (one, other) = (
        Application::new("a", State::Well),
        Application::new("b", State::Well),
    );
    let route = "    circuit_breaker: off\n";
    let proxy = proxy(&with(
        route,
        "    sticky: true\n",
        &[one.address(), other.address()],
    ))
    .await;
    let first = get(proxy.web(), "/").await;
    let cookie = first
        .fields
        .get("set-cookie")
        .and_then(|line| line.split(';').next());
    let cookie = format!("cookie: {}\r\n", cookie.expect("a cookie"));
    for _ in 0..20 {
        let answer = ask(proxy.web(), "GET", "/widget", &cookie, b"").await;
        assert_eq!((answer.status, answer.fields.get("set-cookie")), (503, None));
    }
    assert_eq!(
        ask(proxy.web(), "GET", "/", &cookie, b"").await.text(),
        first.text()
    );
    assert_eq!(ejections(&proxy).await, 0.0);
}

#[tokio::test]
async fn a_key_leaves_a_busy_endpoint_only_if_that_is_asked_for() {
    for (more, endpoints_used) in [("", 1), (", hash_balance_factor: 125", 2)] {
        let (one, other) = (
            Application::new("a", State::Well),
            Application::new("b", State::Well),
        );
        let cluster = format!("    load_balancing: {{ policy: ring_hash, hash_on: client_ip{more} }}\n");
        let proxy = proxy(&with("", &cluster, &[one.address(), other.address()])).await;
        let mut polls = Vec::new();
        for count in 1..=6 {
            let mut poll = Client::connect(proxy.web()).await;
            poll.send("GET /poll HTTP/1.1\r\nhost: a\r\n\r\n").await;
            polls.push(poll);
            eventually("the poll", || one.got("/poll") + other.got("/poll") == count).await;
        }
        let used = [&one, &other]
            .iter()
            .filter(|application| application.got("/poll") > 0)
            .count();
        assert_eq!(used, endpoints_used, "{more}");
    }
}

#[tokio::test]
async fn heartbeats_catch_a_process_that_only_accepts_connections() {
    let (good, frozen) = (
        Application::new("good", State::Well),
        Application::new("frozen", State::Well),
    );
    let cluster = "    heartbeat: { interval: 100ms, acceptable_pause: 500ms }\n";
    let proxy = proxy(&with("", cluster, &[good.address(), frozen.address()])).await;
    eventually("two probes", || frozen.got("/") >= 2).await;
    frozen.set(State::Hanging);
    eventually_async("it is out", || is_out(&proxy, frozen.address())).await;
    frozen.set(State::Well);
    eventually_async("it is back", || async { !is_out(&proxy, frozen.address()).await }).await;
}
