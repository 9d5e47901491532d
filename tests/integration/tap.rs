//! One request can be explained: earlier attempts in the access log, and live requests in the tap.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::support::client::{Client, ask, get, request};
use crate::support::group::{self, held, leader_is, three, write_later};
use crate::support::proxy::{Proxy, Start, proxy, to, with};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async, soon};

const OPERATOR: &str = "host: localhost\r\nx-bellwether-admin: 1\r\n";
const IN_TURN: &str = "    load_balancing: round_robin\n";

struct Tap {
    client: Client,
    unread: Vec<u8>,
}

impl Tap {
    async fn try_open(proxy: &Proxy, query: &str, fields: &str) -> Result<Self, u16> {
        let mut client = Client::connect(proxy.admin()).await;
        client
            .send(format!("GET /api/v1/tap?{query} HTTP/1.1\r\n{fields}\r\n"))
            .await;
        match client.answer_head().await.0 {
            200 => Ok(Self {
                client,
                unread: Vec::new(),
            }),
            status => Err(status),
        }
    }

    async fn open(proxy: &Proxy, query: &str) -> Self {
        Self::try_open(proxy, query, OPERATOR).await.expect("a tap")
    }

    async fn next(&mut self) -> Value {
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.unread) {
                return serde_json::from_slice(self.unread.drain(..=end).as_slice()).expect("JSON");
            }
            let chunk = soon("a line of the tap", self.client.reader.chunk()).await;
            self.unread.extend(chunk.expect("a stream").expect("an open tap"));
        }
    }
}

/// These fields of each attempt.
fn columns(attempts: &Value, fields: &[&str]) -> Value {
    let row = |attempt: &Value| {
        fields
            .iter()
            .map(|field| attempt[field].clone())
            .collect::<Value>()
    };
    attempts.as_array().into_iter().flatten().map(row).collect()
}

/// A route whose requests go to `first` before `second`.
fn in_order(route: &str, first: &Upstream, second: &Upstream) -> String {
    let address = second.address().to_string();
    with(route, IN_TURN, &[first.address(), second.address()])
        .replace(&address, &format!("{{ address: '{address}', priority: 1 }}"))
}

#[tokio::test]
async fn the_log_names_earlier_attempts_and_the_rule_against_a_retry() {
    let bad = Upstream::answers(503, "no");
    let good = Upstream::named("good");
    let proxy = proxy(&in_order("", &bad, &good)).await;
    ask(proxy.web(), "POST", "/refused", "", b"x").await;
    get(proxy.web(), "/retried").await;
    proxy
        .reload(&with("    retry: { retry_on: [reset] }\n", "", &[bad.address()]))
        .await;
    get(proxy.web(), "/uncovered").await;
    proxy.reload(&to(&[good.address()])).await;
    get(proxy.web(), "/plain").await;
    for (path, earlier, refused) in [
        ("/refused", json!([]), json!("method")),
        ("/retried", json!([["first", bad.address(), 503]]), Value::Null),
        ("/uncovered", json!([]), json!("retry_on")),
        ("/plain", json!([]), Value::Null),
    ] {
        let line = proxy.logged(|line| line["path"] == path).await;
        assert_eq!(
            columns(&line["earlier_attempts"], &["kind", "endpoint", "status"]),
            earlier,
            "{line}"
        );
        assert_eq!(line["earlier_attempts"].is_null(), path != "/retried");
        assert_eq!(line["retry_refused"], refused, "{line}");
    }
}

#[tokio::test]
async fn text_and_chosen_fields_name_the_attempt_before_a_fallback() {
    let bad = Upstream::answers(503, "no");
    let spare = Upstream::named("spare");
    let route = "    retry: off\n    fallback: { cluster: spare, when: retry_exhausted }\n";
    for include in ["", "include: [earlier_attempts, retry_refused]"] {
        let more = format!(
            "  spare: {{ endpoints: [{}] }}\ntelemetry: {{ access_log: {{ format: text, {include} }} }}\n",
            spare.address()
        );
        let proxy = proxy(&with(route, &more, &[bad.address()])).await;
        assert_eq!(get(proxy.web(), "/").await.text(), "spare");
        let wanted = format!("earlier_attempts=\"first {} 503 ", bad.address());
        eventually("the line", || proxy.stdout().contains(&wanted)).await;
        assert!(proxy.stdout().contains("retry_refused=off"));
    }
}

#[tokio::test]
async fn an_attempt_that_loses_to_its_hedge_is_named() {
    let slow = Upstream::stalls();
    let quick = Upstream::named("quick");
    let proxy = proxy(&in_order(
        "    hedge: { delay: 20ms, budget: 100% }\n",
        &slow,
        &quick,
    ))
    .await;
    get(proxy.web(), "/unwatched").await;
    let mut tap = Tap::open(&proxy, "").await;
    get(proxy.web(), "/").await;
    assert_eq!(
        columns(
            &tap.next().await["all_attempts"],
            &["kind", "chosen_by", "status", "reason"]
        ),
        json!([
            ["first", "round_robin", null, "cancelled"],
            ["hedge", "only_one_left", 200, null]
        ])
    );
    let line = proxy.logged(|line| line["path"] == "/unwatched").await;
    assert_eq!(
        columns(&line["earlier_attempts"], &["endpoint", "reason"]),
        json!([[slow.address(), "cancelled"]])
    );
}

#[tokio::test]
async fn a_tcp_connection_names_the_endpoint_that_refused_it() {
    let gone = Upstream::refuses();
    let app = Upstream::named("app");
    let proxy = proxy(&format!(
        "listeners: {{ web: {{ address: '127.0.0.1:0', tcp: {{ cluster: app }} }} }}\n\
         clusters: {{ app: {{ endpoints: ['{}', {{ address: '{}', priority: 1 }}] }} }}\n",
        gone.address(),
        app.address()
    ))
    .await;
    get(proxy.web(), "/").await;
    let line = proxy.logged(|line| line["protocol"] == "TCP").await;
    assert_eq!(
        columns(&line["earlier_attempts"], &["endpoint", "reason"]),
        json!([[gone.address(), "connect_failed"]])
    );
    let mut tap = Tap::open(&proxy, &format!("endpoint={}", app.address())).await;
    get(proxy.web(), "/").await;
    assert_eq!(tap.next().await["protocol"], "TCP");
}

#[tokio::test]
async fn filters_hold_without_a_log_on_all_workers_and_across_a_reload() {
    let app = Upstream::answers(404, "no");
    let config = |body: &str| {
        format!(
            "listeners: {{ web: '127.0.0.1:0' }}\ntelemetry: {{ access_log: off }}\n\
             runtime: {{ worker_threads: 4, overload: off }}\nclusters: {{ app: {{ endpoints: [{}] }} }}\n\
             routes: [{{ name: shop, match: {{ path: /shop }}, cluster: app }}, {{ direct_response: {{ status: 200, body: {body} }} }}]\n",
            app.address()
        )
    };
    let proxy = proxy(&config("old")).await;
    let mut taps = Vec::new();
    for query in [
        "route=shop",
        "status=404",
        "status=503,4xx",
        "request_id=mine",
        "cluster=app",
        "path=/sh",
    ] {
        taps.push((query, Tap::open(&proxy, query).await));
    }
    proxy.reload(&config("new")).await;
    for _ in 0..12 {
        get(proxy.web(), "/other").await;
        ask(proxy.web(), "GET", "/shop", "x-request-id: mine\r\n", b"").await;
        for (query, tap) in &mut taps {
            assert_eq!(tap.next().await["path"], "/shop", "{query}");
        }
    }
}

#[tokio::test]
async fn clients_that_give_up_show_what_they_waited_for() {
    let app = Upstream::stalls();
    let limits = "    limits: { max_in_flight: 1, max_queue: 1, queue_timeout: 30ms }\n";
    let proxy = proxy(&with("", limits, &[app.address()])).await;
    let mut tap = Tap::open(&proxy, "").await;
    let mut client = Client::connect(proxy.web()).await;
    client.send(request("GET", "/", "", b"")).await;
    eventually("the attempt", || app.connections() > 0).await;
    get(proxy.web(), "/queued").await;
    let queued = tap.next().await;
    assert!(queued["waits"]["queue"].is_number(), "{queued}");
    drop(client);
    let left = tap.next().await;
    assert_eq!(left["status"], 499);
    assert_eq!(
        columns(&left["all_attempts"], &["chosen_by", "reason"]),
        json!([["only_endpoint", "cancelled"]])
    );
    assert!(left["waits"].is_null(), "{left}");
}

#[tokio::test]
async fn a_cluster_with_a_leader_shows_holds_and_consistency() {
    let members = three();
    members[0].leads(1);
    let proxy = proxy(&group::config(&members, group::EVENTUAL, "")).await;
    leader_is(&proxy, &members[0]).await;
    let mut tap = Tap::open(&proxy, "").await;
    ask(
        proxy.web(),
        "GET",
        "/",
        "x-bellwether-consistency: leader\r\n",
        b"",
    )
    .await;
    let read = tap.next().await;
    assert_eq!(read["consistency"], "leader");
    assert!(read["waits"].is_null(), "{read}");
    proxy.admin_post("/api/v1/leaders/app/pause", "{}").await;
    let _writing = write_later(&proxy, "held");
    held(&proxy, 1).await;
    // Shorter waits are not shown.
    tokio::time::sleep(std::time::Duration::from_millis(2)).await;
    proxy.admin_post("/api/v1/leaders/app/resume", "").await;
    let write = tap.next().await;
    assert_eq!(write["operation"], "write");
    assert_eq!(write["all_attempts"][0]["chosen_by"], "leader");
    assert!(write["waits"]["hold"].is_number(), "{write}");
}

fn with_sign_on(app: &Upstream, login: &Upstream) -> String {
    let allow = "    allow: { forward_auth: { cluster: login, copy: x-user } }\n";
    let more = format!("  login: {{ endpoints: [{}] }}\n", login.address());
    with(allow, &more, &[app.address()])
}

#[tokio::test]
async fn the_verified_user_is_shown_and_authentication_requests_only_on_demand() {
    let (app, login) = (Upstream::named("app"), crate::edge::forward_auth::login_service());
    let proxy = proxy(&(with_sign_on(&app, &login) + "telemetry: { access_log: off }\n")).await;
    let mut of_login = Tap::open(&proxy, "cluster=login").await;
    let all = watching(&proxy, "--count 1");
    ask(
        proxy.web(),
        "GET",
        "/cart",
        "cookie: s=ada\r\nx-user: bob\r\n",
        b"",
    )
    .await;
    let text = String::from_utf8(ended(all).await.stdout).unwrap();
    assert!(text.contains(" GET /cart -> 200 "), "{text}");
    assert!(
        text.contains(" host=test.example client=127.0.0.1 user=ada "),
        "{text}"
    );
    assert_eq!(of_login.next().await["route"], "forward_auth/login");
}

#[tokio::test]
async fn a_client_that_gives_up_during_authentication_shows_that_wait() {
    let (app, login) = (Upstream::named("app"), Upstream::stalls());
    let proxy = proxy(&with_sign_on(&app, &login)).await;
    let mut tap = Tap::open(&proxy, "").await;
    let mut client = Client::connect(proxy.web()).await;
    client.send(request("GET", "/", "", b"")).await;
    eventually("the authentication request", || login.connections() > 0).await;
    // Shorter waits are not shown.
    tokio::time::sleep(std::time::Duration::from_millis(2)).await;
    drop(client);
    let left = tap.next().await;
    assert!(left["waits"]["authentication"].is_number(), "{left}");
    assert!(left["t_auth"].as_f64().unwrap() >= 1.0, "{left}");
}

#[tokio::test]
async fn only_an_operator_may_watch_and_only_while_being_one() {
    let app = Upstream::named("app");
    let config = |admin: &str| {
        format!(
            "{}admin: {{ address: 127.0.0.1:0, {admin} }}\n",
            to(&[app.address()])
        )
    };
    let bearing = |token| format!("{OPERATOR}authorization: Bearer {token}\r\n");
    let read_only = proxy(&config("read_only: true")).await;
    assert_eq!(Tap::try_open(&read_only, "", OPERATOR).await.err(), Some(403));
    let proxy = proxy(&config(
        "auth: { bearer_token: ada, viewer_token: bob, heartbeat_token: eve }",
    ))
    .await;
    for (fields, status) in [
        (OPERATOR.to_owned(), 401),
        (bearing("eve"), 401),
        (bearing("bob"), 403),
        (bearing("ada") + "origin: http://other.example\r\n", 403),
        (bearing("ada").replace("x-bellwether-admin", "x-other"), 403),
    ] {
        assert_eq!(
            Tap::try_open(&proxy, "", &fields).await.err(),
            Some(status),
            "{fields}"
        );
    }
    let mut tap = Tap::try_open(&proxy, "", &bearing("ada")).await.unwrap();
    proxy.write(&config("auth: { bearer_token: zoe, viewer_token: ada }"));
    assert!(
        soon("the end", tap.client.reader.chunk())
            .await
            .unwrap()
            .is_none()
    );
}

#[tokio::test]
async fn secrets_that_the_log_has_are_not_in_the_tap() {
    let app = Upstream::named("app");
    let log = "telemetry: { access_log: { output: access.log, fields: { query: '{query}', key: '{header:x-key}' } } }\n";
    let config = with("    match: { path: '/hook/${HOOK}' }\n", log, &[app.address()]);
    let proxy = Start::new(&config)
        .variable("HOOK", "s3cret-of-the-hook")
        .start()
        .await;
    let mut tap = Tap::open(&proxy, "").await;
    let fields = "x-key: s3cret\r\ncookie: a=s3cret\r\nauthorization: Bearer s3cret\r\n";
    ask(
        proxy.web(),
        "GET",
        "/hook/s3cret-of-the-hook?key=s3cret",
        fields,
        b"",
    )
    .await;
    let shown = tap.next().await.to_string();
    assert!(shown.contains("/hook/") && !shown.contains("s3cret"), "{shown}");
    assert_eq!(
        proxy.logged(|_| true).await.to_string().matches("s3cret").count(),
        3
    );
}

#[tokio::test]
async fn watchers_and_their_rate_are_bounded_and_each_request_is_accounted_for() {
    let app = Upstream::named("app");
    let proxy = proxy(&to(&[app.address()])).await;
    let mut taps = Vec::new();
    for rate in [1, 100].repeat(4) {
        taps.push(Tap::open(&proxy, &format!("max_rps={rate}")).await);
    }
    assert_eq!(Tap::try_open(&proxy, "", OPERATOR).await.err(), Some(503));
    for _ in 0..40 {
        get(proxy.web(), "/").await;
    }
    for (tap, drops) in taps.iter_mut().zip([true, false]) {
        let mut shown = 0;
        let mut dropped = 0;
        while shown + dropped < 40 {
            match tap.next().await["dropped"].as_u64() {
                Some(count) => dropped += count,
                None => shown += 1,
            }
        }
        assert_eq!((shown + dropped, dropped > 0), (40, drops));
    }
    taps.pop();
    eventually_async("a free place", || async {
        Tap::try_open(&proxy, "", OPERATOR).await.is_ok()
    })
    .await;
}

fn command(proxy: &Proxy, arguments: &str) -> Child {
    Command::new(crate::support::binary())
        .args(["tap", "--admin", &proxy.admin().to_string()])
        .args(arguments.split_whitespace())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary was built")
}

fn watching(proxy: &Proxy, arguments: &str) -> Child {
    let mut child = command(proxy, arguments);
    let mut note = String::new();
    BufReader::new(child.stderr.as_mut().expect("a pipe"))
        .read_line(&mut note)
        .expect("text");
    assert!(note.starts_with("watching"), "{note}");
    child
}

async fn ended(mut child: Child) -> Output {
    eventually("the end of the command", || {
        child.try_wait().expect("a child").is_some()
    })
    .await;
    child.wait_with_output().expect("a child")
}

#[tokio::test]
async fn the_command_prints_harmless_text_and_ends_cleanly() {
    let app = Upstream::named("app");
    let proxy = proxy(&to(&[app.address()])).await;
    let [text, json] = ["--count 1", "-n 1 -o json"].map(|arguments| watching(&proxy, arguments));
    let path = "/a\u{9b}2J\u{202e}";
    ask(
        proxy.web(),
        "GET",
        path,
        &format!("x-request-id: {path}\r\n"),
        b"",
    )
    .await;
    let text = String::from_utf8(ended(text).await.stdout).unwrap();
    let attempt = format!("app {} (only_endpoint) -> 200 in", app.address());
    assert!(text.is_ascii() && text.contains(&attempt), "{text}");
    let json = ended(json).await.stdout;
    assert!(json.is_ascii());
    assert_eq!(
        serde_json::from_slice::<Value>(&json).unwrap()["client_request_id"],
        path
    );

    let [timed, interrupted, mut piped] =
        ["--duration 10ms", "", ""].map(|arguments| watching(&proxy, arguments));
    kill_process(Pid::from_child(&interrupted), Signal::INT).unwrap();
    drop(piped.stdout.take());
    for child in [timed, interrupted, piped] {
        let output = ended(child).await;
        assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    }
}

#[tokio::test]
async fn a_filter_that_can_match_nothing_is_an_error() {
    let app = Upstream::named("app");
    let proxy = proxy(&with("    name: shop\n", "", &[app.address()])).await;
    for (arguments, message) in [
        ("--route shpo", "did you mean `shop`?"),
        ("--cluster other", "clusters: app"),
        ("--endpoint app", "there is no endpoint `app`"),
        ("--status 5x", "a class such as 5xx"),
        ("--path cart", "begin with a slash"),
        ("--max-rps 0", "from 1 to 1000"),
    ] {
        let output = ended(command(&proxy, arguments)).await;
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(message),
            "{output:?}"
        );
    }
    assert_eq!(
        Tap::try_open(&proxy, "rout=shop", OPERATOR).await.err(),
        Some(400)
    );
}

#[tokio::test]
async fn the_command_says_why_there_was_no_retry() {
    let dead = Upstream::refuses();
    let proxy = proxy(&with("    retry: off\n", "", &[dead.address()])).await;
    let tap = watching(&proxy, "--count 1");
    ask(proxy.web(), "GET", "/", "", b"").await;
    let text = String::from_utf8(ended(tap).await.stdout).unwrap();
    assert!(text.contains("no retry off (the route has no retries)"), "{text}");
}
