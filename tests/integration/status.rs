//! The status of a running proxy, as the command line, the log, systemd and the page's API tell it.

use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;

use crate::support::client::{Client, ask, get};
use crate::support::group::{self, Writes, leader_is, three, write_later};
use crate::support::http1::Reader;
use crate::support::pki::{Authority, Wanted};
use crate::support::proxy::{Proxy, Start, proxy, to, with};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async, soon};

fn command(proxy: &Proxy, arguments: &[&str]) -> Command {
    let mut command = Command::new(crate::support::binary());
    command
        .args(arguments)
        .args(["--admin", &proxy.admin().to_string()])
        .stdin(Stdio::null());
    command
}

/// Runs a command, and checks its exit code and a part of its output.
#[track_caller]
fn says(proxy: &Proxy, arguments: &[&str], code: i32, part: &str) {
    let output = command(proxy, arguments).output().expect("the binary was built");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
    assert!(text.contains(part), "no {part:?} in\n{text}");
    assert_eq!(output.status.code(), Some(code), "{text}");
}

async fn overview(proxy: &Proxy) -> Value {
    proxy.admin_get("/api/v1/overview").await.json()
}

/// Waits for a problem with this cause.
pub(crate) async fn problem(proxy: &Proxy, cause: &str) -> Value {
    soon(cause, async {
        loop {
            let overview = overview(proxy).await;
            let mut problems = overview["problems"].as_object().expect("a map").values();
            if let Some(found) = problems.find(|problem| problem["cause"] == cause) {
                return found.clone();
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    })
    .await
}

/// Waits until the log reports the end of a problem, and returns all lines about it, with their levels.
async fn story(proxy: &Proxy, id: &str) -> Vec<String> {
    let lines = || -> Vec<String> {
        let log = proxy.stderr();
        let all = log
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok());
        all.filter(|line| line["problem"] == id)
            .map(|line| format!("{} {}", text(&line["level"]), text(&line["message"])))
            .collect()
    };
    eventually(id, || {
        lines()
            .last()
            .is_some_and(|line| line.contains("\" is over after "))
    })
    .await;
    lines()
}

#[track_caller]
fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

fn switchable(status: u16) -> (Upstream, Arc<AtomicU16>) {
    let switch = Arc::new(AtomicU16::new(status));
    let status = Arc::clone(&switch);
    let upstream = Upstream::each(move |mut peer| {
        let status = Arc::clone(&status);
        async move {
            while let Some(request) = peer.request().await? {
                peer.answer(&request, status.load(Ordering::Relaxed), "", b"")
                    .await?;
            }
            Ok(())
        }
    });
    (upstream, switch)
}

async fn posts(address: SocketAddr, count: usize, status: u16) {
    for _ in 0..count {
        assert_eq!(ask(address, "POST", "/", "", b"").await.status, status);
    }
}

#[tokio::test]
async fn an_outage_has_the_same_words_everywhere_and_the_log_tells_all_of_it() {
    let (upstream, status) = switchable(503);
    let route = "    name: pay\n    circuit_breaker: { consecutive_failures: 3, open_duration: 10m, max_open_duration: 10m }\n";
    let start = Start::new(&with(route, "", &[upstream.address()]));
    let socket = start.folder().join("notify");
    let systemd = tokio::net::UnixDatagram::bind(&socket).expect("a socket");
    let proxy = start
        .variable("NOTIFY_SOCKET", socket.to_str().expect("text"))
        .start()
        .await;
    says(&proxy, &["status", "app"], 0, "All is well");
    // The failures begin right after a judgement, so that none sees a request that is only half counted.
    let time = overview(&proxy).await["time"].clone();
    eventually_async("the next judgement", || async {
        overview(&proxy).await["time"] != time
    })
    .await;
    posts(proxy.web(), 3, 503).await;
    let found = problem(&proxy, "breaker_open").await;
    let why = format!(
        "{} responds with 503. Circuit breaker pay opened after 3 failures (3 with 503).",
        upstream.address()
    );
    assert_eq!(
        (text(&found["title"]), text(&found["why"])),
        ("app is down", &*why)
    );
    says(&proxy, &["status"], 7, &why);
    says(&proxy, &["status", "pay", "-o", "json"], 7, "\"503\": 3");
    says(&proxy, &["status", "ap"], 1, "clusters: app");
    let (mut buffer, mut length) = ([0; 1024], 0);
    while !buffer[..length].starts_with(b"STATUS=generation 1: app is down (users get errors)") {
        length = soon("the status line", systemd.recv(&mut buffer))
            .await
            .expect("a message");
    }
    posts(proxy.web(), 4, 503).await;
    status.store(200, Ordering::Relaxed);
    says(&proxy, &["breaker", "pay", "close"], 0, "closed");
    posts(proxy.web(), 5, 200).await;
    let lines = story(&proxy, "service/app").await;
    assert!(
        lines[0].starts_with(&format!("WARN app is down (users get errors). {why}")),
        "{lines:#?}"
    );
    assert!(lines[0].contains(text(&found["you"])), "{lines:#?}");
    assert!(
        lines[lines.len() - 1].contains(" The problem \"app is down\" is over after ")
            && lines[lines.len() - 1].ends_with("s. 7 requests failed."),
        "{lines:#?}"
    );
    says(&proxy, &["events", "--kind", "problem"], 0, "7 requests failed");
    says(&proxy, &["events", "--kind", "weather"], 1, "kinds: breaker");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_and_two_leaders_are_told() {
    let members = three();
    let [a, b, c] = &members;
    a.leads(1);
    let proxy = proxy(&group::config(&members, "", "")).await;
    leader_is(&proxy, a).await;
    a.follows();
    assert_eq!(problem(&proxy, "no_leader").await["state"], "waiting");
    let write = write_later(&proxy, "x");
    b.leads(2);
    assert_eq!(write.await.expect("no panic").status, 200);
    let lines = story(&proxy, "leader/app").await;
    assert!(
        lines[0].starts_with("WARN app has no leader (users wait)."),
        "{lines:#?}"
    );
    assert!(
        lines[lines.len() - 1].contains(" The problem \"app has no leader\" is over after ")
            && lines[lines.len() - 1].ends_with("s."),
        "{lines:#?}"
    );
    let change = format!(
        "{} has replaced {} as the leader of app",
        b.upstream.address(),
        a.upstream.address()
    );
    assert!(proxy.stderr().contains(&change));
    says(
        &proxy,
        &["breaker", "route-1", "close"],
        0,
        "route-1/write is closed\nbreaker route-1/read is closed",
    );
    c.leads(2);
    assert_eq!(problem(&proxy, "leader_conflict").await["state"], "refusing");
}

/// Waits for a judgement that has begun after this call.
async fn next_judgement(proxy: &Proxy) {
    for _ in 0..2 {
        let time = overview(proxy).await["time"].clone();
        eventually_async("the next judgement", || async {
            overview(proxy).await["time"] != time
        })
        .await;
    }
}

/// Waits until the failovers have cost these numbers of waiting and of failed writes.
async fn failovers_cost(proxy: &Proxy, waited: u64, failed: u64) {
    eventually_async(&format!("{waited} writes waited and {failed} failed"), || async {
        let overview = overview(proxy).await;
        let failovers = overview["failovers"].as_object().expect("a map");
        let sum = |key: &str| -> u64 {
            failovers
                .values()
                .filter_map(|failover| failover[key].as_u64())
                .sum()
        };
        (sum("waited"), sum("failed")) == (waited, failed)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_keeps_the_count_of_the_writes_that_waited_or_were_given_up() {
    let members = three();
    let [a, b, _] = &members;
    a.leads(1);
    let proxy = proxy(&group::config(&members, "", "")).await;
    leader_is(&proxy, a).await;
    next_judgement(&proxy).await;
    a.follows();
    group::phase_is(&proxy, "no_leader").await;
    let [leaving, writes @ ..] = ["x", "y", "z"].map(|body| write_later(&proxy, body));
    let address = proxy.web();
    let read = tokio::spawn(async move { get(address, "/x").await });
    group::held(&proxy, 4).await;
    // The proxy notices this when it releases the write.
    leaving.abort();
    assert!(leaving.await.is_err());
    b.leads(2);
    for request in writes.into_iter().chain([read]) {
        assert_eq!(request.await.expect("no panic").status, 200);
    }
    failovers_cost(&proxy, 3, 1).await;
    let said = command(&proxy, &["status", "app"]).output().unwrap().stdout;
    let said = String::from_utf8(said).unwrap();
    assert!(
        said.contains("failover of app ") && said.contains("3 writes waited for up to "),
        "{said}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_counts_a_write_whose_client_gave_up_on_the_former_leader() {
    let members = three();
    let [a, b, _] = &members;
    a.leads(1);
    let proxy = proxy(&group::config(&members, "", "")).await;
    leader_is(&proxy, a).await;
    next_judgement(&proxy).await;
    a.set(|act| act.writes = Writes::Dawdles);
    let running = write_later(&proxy, "x");
    eventually("the leader has the write", || !a.written().is_empty()).await;
    a.follows();
    group::phase_is(&proxy, "no_leader").await;
    running.abort();
    b.leads(2);
    failovers_cost(&proxy, 0, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_counts_refused_writes_and_those_that_the_former_leader_had() {
    let members = three();
    let [a, b, _] = &members;
    a.leads(1);
    let proxy = proxy(&group::config(&members, "", "      hold: off\n")).await;
    leader_is(&proxy, a).await;
    next_judgement(&proxy).await;
    a.set(|act| act.writes = Writes::Dawdles);
    let running = write_later(&proxy, "x");
    eventually("the leader has the write", || !a.written().is_empty()).await;
    a.follows();
    group::phase_is(&proxy, "no_leader").await;
    posts(proxy.web(), 4, 503).await;
    b.leads(2);
    leader_is(&proxy, b).await;
    a.set(|act| act.writes = Writes::Executes);
    assert_eq!(running.await.expect("no panic").status, 502);
    failovers_cost(&proxy, 0, 5).await;
}

#[tokio::test]
async fn a_stopping_proxy_says_so_also_in_the_status_of_one_cluster() {
    let slow = Upstream::stalls();
    let runtime = "runtime:\n  overload: off\n  self_health: off\n  drain: { min: 0s, max: 10m }\n";
    let proxy = proxy(&(with("    timeout: 10m\n", "", &[slow.address()]) + runtime)).await;
    let address = proxy.web();
    let _open =
        tokio::spawn(async move { Client::connect(address).await.try_ask("GET", "/", "", b"").await });
    eventually_async("the request runs", || async {
        proxy.admin_get("/api/v1").await.json()["requests_in_flight"] == 1
    })
    .await;
    proxy.signal(rustix::process::Signal::TERM);
    eventually_async("the listeners are closed", || async {
        problem(&proxy, "stopping").await["state"] == "rejecting"
    })
    .await;
    says(
        &proxy,
        &["status", "app"],
        7,
        "The proxy is stopping and refuses new connections",
    );
    assert!(!overview(&proxy).await.to_string().contains("undrain"));
}

#[tokio::test]
async fn a_page_covers_no_outage_whatever_its_status() {
    let refusing = Upstream::refuses();
    for (written, status) in [("", 503), ("status: 200,", 200)] {
        let route = format!("    fallback: {{ direct_response: {{ {written} body: sorry }} }}\n");
        let proxy = proxy(&with(&route, "", &[refusing.address()])).await;
        posts(proxy.web(), 8, status).await;
        // A judgement in the middle of the first request sees only a failed attempt, and says that users wait.
        eventually_async(&format!("the page with {status} counts as a refusal"), || async {
            problem(&proxy, "down").await["state"] == "refusing"
        })
        .await;
    }
}

#[tokio::test]
async fn maintenance_takes_one_command() {
    let upstream = Upstream::answers(200, "shop");
    let route = "    name: shop\n    fallback: { when: [breaker_open], direct_response: { status: 503, body: soon } }\n";
    let proxy = proxy(&with(route, "", &[upstream.address()])).await;
    says(&proxy, &["breaker", "shpo", "open"], 1, "breakers: shop");
    says(
        &proxy,
        &["breaker", "shop", "open", "--for", "25h"],
        2,
        "at most 24h",
    );
    says(
        &proxy,
        &["breaker", "shop", "open", "--reason", "a\nb"],
        1,
        "one line",
    );
    assert_eq!(get(proxy.web(), "/").await.text(), "shop");
    says(
        &proxy,
        &[
            "breaker",
            "shop",
            "open",
            "--for",
            "30m",
            "--reason",
            "new <db> {until}",
        ],
        0,
        "open for 30 min",
    );
    assert_eq!(get(proxy.web(), "/").await.text(), "soon");
    assert_eq!(
        problem(&proxy, "forced_open").await["command"],
        "bellwether breaker shop close"
    );
    posts(proxy.web(), 5, 503).await;
    says(&proxy, &["breaker", "shop", "close"], 0, "closed");
    assert_eq!(get(proxy.web(), "/").await.text(), "shop");
    let lines = story(&proxy, "forced_open/shop").await;
    assert!(lines[0].contains("\"new <db> {until}\""), "{lines:#?}");
    assert!(
        !proxy.stderr().contains("service/app"),
        "the service is not blamed"
    );
    says(
        &proxy,
        &["breaker", "shop", "close", "--for", "1h"],
        0,
        "held closed",
    );
    problem(&proxy, "forced_closed").await;
}

#[tokio::test]
async fn an_endpoint_that_is_out_or_drained_hurts_only_if_it_was_the_last() {
    let (good, dead) = (Upstream::named("a"), Upstream::refuses());
    let check = "    health_check: { path: /, interval: 100ms }\n";
    let proxy = proxy(&with("", check, &[good.address(), dead.address()])).await;
    assert_eq!(
        problem(&proxy, "endpoints_out").await["endpoint"],
        dead.address().to_string()
    );
    says(&proxy, &["status", "app"], 0, "app: 1 of 2 endpoints is out");
    let address = good.address().to_string();
    says(
        &proxy,
        &["endpoint", "app", "a/b", "drain"],
        1,
        "`bellwether status app`",
    );
    says(&proxy, &["endpoint", "app", &address, "drain"], 1, "--force");
    says(
        &proxy,
        &[
            "endpoint", "app", &address, "drain", "--force", "--reason", "disk",
        ],
        0,
        "for 10 min",
    );
    problem(&proxy, "down").await;
    problem(&proxy, "drained").await;
    says(&proxy, &["status", "app"], 7, "\"disk\"");
    says(&proxy, &["endpoint", "app", &address, "undrain"], 0, "no longer");
    assert_eq!(get(proxy.web(), "/").await.text(), "a");
}

#[tokio::test]
async fn a_drained_endpoint_shows_the_requests_that_it_still_has() {
    let slow = Upstream::stalls();
    let proxy = proxy(&to(&[slow.address()])).await;
    let web = proxy.web();
    let _request = tokio::spawn(async move { get(web, "/").await });
    eventually("it has arrived", || slow.requests() == 1).await;
    let address = slow.address().to_string();
    says(
        &proxy,
        &["endpoint", "app", &address, "drain", "--force"],
        0,
        "is drained",
    );
    eventually("status shows it", || {
        let said = command(&proxy, &["status", "app"]).output().unwrap().stdout;
        String::from_utf8_lossy(&said).contains("1 request in flight")
    })
    .await;
}

#[tokio::test]
async fn files_that_cannot_be_used_are_problems_until_they_are_corrected() {
    let upstream = Upstream::named("a");
    let config = "listeners:\n  web: 127.0.0.1:0\nroutes:\n  - cluster: app\nclusters:\n  app:\n    discovery: { file: { path: list.yaml } }\n";
    let proxy = Start::new(config)
        .file("list.yaml", &format!("- {}\n", upstream.address()))
        .start()
        .await;
    std::fs::write(proxy.folder().join("list.yaml"), "- [broken\n").expect("a writable folder");
    proxy.write(&config.replace("cluster: app", "cluster: ap"));
    assert!(text(&problem(&proxy, "reload_refused").await["why"]).contains("bellwether.yaml:4: "));
    assert_eq!(problem(&proxy, "discovery_stale").await["cluster"], "app");
    proxy.reload(&to(&[upstream.address()])).await;
    assert!(story(&proxy, "reload_refused/config").await[0].starts_with("INFO "));
    story(&proxy, "discovery_stale/app").await;
    let events = proxy.admin_get("/api/v1/events?kind=config").await.json();
    assert_eq!(events["events"][1]["from"], "generation 1");
    assert!(text(&events["events"][1]["text"]).contains("app"), "{events}");
}

#[tokio::test]
async fn certificates_handshakes_and_connection_limits_are_told() {
    let mut ca = Authority::new("ca");
    ca.issue("new", &["new.test"]);
    ca.issue_as(
        "old",
        Wanted {
            names: &["old.test"],
            expired: true,
        },
    );
    let files = |name| {
        format!(
            "{{ cert: {0}/{name}.pem, key: {0}/{name}.key }}",
            ca.folder().display()
        )
    };
    let plain = Upstream::each(|mut peer| async move {
        peer.send(b"HTTP/1.1 400 Bad Request\r\n\r\n").await?;
        std::future::pending().await
    });
    let listeners = format!(
        "listeners:\n  secure: {{ address: \"127.0.0.1:0\", tls: {{ certificates: [{}, {}] }} }}\n  \
         small: {{ address: \"127.0.0.1:0\", limits: {{ max_connections_per_ip: 1 }} }}\n",
        files("new"),
        files("old")
    );
    let tls = format!(
        "    tls: {{ ca: {}, server_name: new.test }}\n",
        ca.ca().display()
    );
    let proxy = proxy(
        &with("    circuit_breaker: off\n", &tls, &[plain.address()]).replace("listeners:\n", &listeners),
    )
    .await;
    posts(proxy.web(), 3, 502).await;
    let _held = [
        Client::connect(proxy.listener("small")).await,
        Client::connect(proxy.listener("small")).await,
    ];
    let mut client = Client::connect(proxy.listener("secure")).await;
    assert!(
        client
            .try_ask("GET", "/", "", b"")
            .await
            .map_or(true, |answer| answer.status == 400)
    );
    assert!(text(&problem(&proxy, "connection_limit").await["why"]).contains("max_connections_per_ip"));
    assert!(text(&problem(&proxy, "tls_failed").await["why"]).contains("corrupt message"));
    assert!(text(&problem(&proxy, "certificate_expires").await["why"]).contains("old.pem"));
    eventually_async("the causes are counted", || async {
        let listeners = &overview(&proxy).await["listeners"];
        listeners["secure"]["failed_handshakes"] != json!({})
            && listeners["small"]["refused"] == json!({ "limit_per_ip": 1 })
    })
    .await;
}

#[tokio::test]
async fn explain_knows_the_limits_and_does_not_use_them_up() {
    let upstream = Upstream::named("a");
    let proxy = proxy(&with(
        "    rate_limit: { rate: 1/h, burst: 1, key: client_ip }\n",
        "",
        &[upstream.address()],
    ))
    .await;
    let explain = ["explain", "GET", "http://a/", "--live"];
    says(&proxy, &explain, 0, "would be sent to");
    posts(proxy.web(), 1, 200).await;
    says(&proxy, &explain, 0, "429 rate_limited");
    posts(proxy.web(), 1, 429).await;
}

#[tokio::test]
async fn the_stream_is_bounded_sends_changes_and_ends_with_the_proxy() {
    let upstream = Upstream::named("a");
    let routes: String = (0..60)
        .map(|n| format!("  - {{ name: r{n}, match: {{ path: /{n} }}, cluster: app }}\n"))
        .collect();
    let proxy = proxy(&to(&[upstream.address()]).replace("  - cluster: app\n", &routes)).await;
    let mut socket = tokio::net::TcpStream::connect(proxy.admin())
        .await
        .expect("a listener");
    socket
        .write_all(b"GET /api/v1/stream HTTP/1.1\r\nhost: localhost\r\n\r\n")
        .await
        .expect("open");
    let mut reader = Reader::new(socket);
    soon("the head", reader.head()).await.expect("a head");
    let mut next = async || {
        let chunk = soon("a line", reader.chunk()).await.expect("no break")?;
        Some(serde_json::from_slice::<Value>(&chunk).expect("JSON"))
    };
    let first = next().await.expect("the document");
    assert_eq!(first["counts"]["routes"], 60);
    assert_eq!(first["routes"].as_object().expect("a map").len(), 50);
    get(proxy.web(), "/59").await;
    let mut patch = Value::Null;
    soon("the busy route", async {
        while patch.get("routes").is_none() {
            patch = next().await.expect("a patch");
        }
    })
    .await;
    let routes = patch["routes"].as_object().expect("a map");
    assert!(
        routes.len() == 2 && routes["r49"].is_null() && routes["r59"]["traffic"]["rate"].as_f64() > Some(0.0),
        "{patch}"
    );
    proxy.signal(rustix::process::Signal::TERM);
    while next().await.is_some() {}
}

#[tokio::test]
async fn the_page_needs_no_token_but_its_data_does() {
    let upstream = Upstream::named("a");
    let config = to(&[upstream.address()])
        + "admin:\n  address: 127.0.0.1:0\n  auth: { viewer_token: 0123456789abcdef0123 }\n";
    let proxy = proxy(&config).await;
    let browse = async |host: &str, path| {
        ask(
            proxy.admin(),
            "GET",
            path,
            &format!("host: {host}\r\naccept: text/html\r\n"),
            b"",
        )
        .await
    };
    let page = browse("localhost", "/").await;
    assert!(page.text().contains("data-access=\"token\""));
    assert!(
        page.fields
            .get("content-security-policy")
            .is_some_and(|policy| policy.starts_with("default-src 'none'"))
    );
    assert_eq!(browse("other.example", "/").await.status, 421);
    assert_eq!(proxy.admin_get("/").await.status, 401);
    for (path, status) in [
        ("/api/page/app.js", 200),
        ("/api/v1/overview", 401),
        ("/api/v1/stream", 401),
    ] {
        assert_eq!(browse("localhost", path).await.status, status, "{path}");
    }
    proxy.write(&(config + "  dashboard: false\n"));
    eventually_async("the page is off", || async {
        browse("localhost", "/").await.status == 401
    })
    .await;
}

#[tokio::test]
async fn a_load_balancer_that_passes_allow_for_outsiders_is_named() {
    let upstream = Upstream::named("a");
    let cases = [
        ("plain", "direct", "", 200),
        ("plain", "insider", "x-forwarded-for: 10.1.2.3\r\n", 200),
        ("trusting", "refused", "x-forwarded-for: 192.0.2.7\r\n", 403),
        ("intended", "edge", "x-forwarded-for: 192.0.2.7\r\n", 200),
        ("plain", "admin", "x-forwarded-for: 10.1.2.3, 192.0.2.7\r\n", 200),
    ];
    let routes = cases.map(|(_, name, ..)| {
        format!("  - {{ name: {name}, match: {{ path: /{name} }}, cluster: app, allow: [127.0.0.0/8, 10.0.0.0/8] }}\n")
    });
    let proxy = proxy(&format!(
        "listeners:\n  plain: 127.0.0.1:0\n  trusting: {{ address: '127.0.0.2:0', trusted_proxies: 127.0.0.0/8 }}\n  \
         intended: {{ address: '127.0.0.3:0', trusted_proxies: [] }}\nroutes:\n{}clusters:\n  app: {{ endpoints: ['{}'] }}\n",
        routes.concat(),
        upstream.address()
    ))
    .await;
    for (listener, route, fields, status) in cases {
        let answer = ask(proxy.listener(listener), "GET", &format!("/{route}"), fields, b"").await;
        assert_eq!(answer.status, status, "{route}");
    }
    assert_eq!(problem(&proxy, "untrusted_proxy").await["route"], "admin");
    let overview = overview(&proxy).await;
    let problems = overview["problems"].as_object().expect("a map").values();
    assert_eq!(
        problems
            .filter(|problem| problem["cause"] == "untrusted_proxy")
            .count(),
        1
    );
    says(
        &proxy,
        &["status"],
        0,
        "127.0.0.1 has forwarded a request for 192.0.2.7",
    );
}

#[tokio::test]
async fn a_pause_that_outlasts_the_hold_says_so() {
    let upstream = Upstream::named("a");
    let proxy = proxy(&format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes:\n  - cluster: app\nclusters:\n  app:\n    \
         endpoints: [{{ address: '{}', role: leader }}]\n    leader: {{ static: true, hold: 20s }}\n",
        upstream.address()
    ))
    .await;
    for (max, warns) in [("20s", false), ("21s", true)] {
        let output = command(&proxy, &["leader", "app", "pause", "--max", max])
            .output()
            .expect("the binary was built");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{said}");
        assert_eq!(
            said.contains("a write fails after it has waited for 20s"),
            warns,
            "{said}"
        );
    }
}

#[tokio::test]
async fn routes_that_have_been_idle_still_report_failures_and_end_their_overrides() {
    let upstream = Upstream::answers(500, "broken");
    let proxy = proxy(&crate::growth::many(
        2,
        &format!("endpoints: [{}]", upstream.address()),
    ))
    .await;
    // Long enough for the periodic tasks to stop visiting both routes.
    tokio::time::sleep(Duration::from_secs(6)).await;
    let failing = async {
        loop {
            get(proxy.web(), "/0").await;
            if overview(&proxy).await["problems"].to_string().contains("r0") {
                break;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    soon("the failures are reported", failing).await;
    let order = r#"{"state":"open","ttl":"1s","reason":"test"}"#;
    assert_eq!(
        proxy.admin_ask("PUT", "/api/v1/breakers/r1", order).await.status,
        200
    );
    crate::support::eventually_async("the override has expired", || async {
        let labels = [("route", "r1"), ("to", "closed")];
        proxy
            .metrics()
            .await
            .sum("bellwether_breaker_transitions_total", &labels)
            > 0.0
    })
    .await;
}
