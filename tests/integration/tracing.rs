//! Spans of requests and attempts, their parents, and collectors that fail.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::process::Signal;

use crate::support::client::{Client, ask, get, request};
use crate::support::h2::{H2, H2Upstream, uri};
use crate::support::otlp::{Rotel, Span, hex, received, spans};
use crate::support::pki::Authority;
use crate::support::proxy::{Proxy, Start, proxy, proxy_over, to, with};
use crate::support::relay::{Version, over_both};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async, tls};

const TRACE: &str = "5b8aa5a2d2c872e8321cf37308d69df2";
const PARENT: &str = "051581bf3cb55c13";
const ALL: &str = "sample: 100%";

fn collector() -> Upstream {
    Upstream::answers(200, "")
}

fn tracing(collector: SocketAddr, more: &str) -> String {
    tracing_to(&format!("http://{collector}"), more)
}

fn tracing_to(url: &str, more: &str) -> String {
    format!("telemetry:\n  tracing: {{ otlp: \"{url}\", {more} }}\n  access_log: {{ output: access.log }}\n")
}

fn traceparent(span: &Span) -> String {
    format!("00-{}-{}-01", hex(&span.trace), hex(&span.id))
}

fn story(attempt: &Span) -> [String; 3] {
    ["attempt", "cause", "reason"].map(|key| attempt.get(&format!("bellwether.{key}")))
}

/// Responds with these statuses in turn; 0 is a reset.
fn scripted(statuses: &'static [u16]) -> Upstream {
    let count = Arc::new(AtomicUsize::new(0));
    Upstream::each(move |mut peer| {
        let count = Arc::clone(&count);
        async move {
            while let Some(request) = peer.request().await? {
                match statuses[count.fetch_add(1, Ordering::SeqCst) % statuses.len()] {
                    0 => {
                        peer.reset();
                        break;
                    }
                    status => peer.answer(&request, status, "", b"").await?,
                }
            }
            Ok(())
        }
    })
}

async fn counted(proxy: &Proxy, result: &str) -> f64 {
    proxy
        .metrics()
        .await
        .sum("bellwether_spans_total", &[("result", result)])
}

async fn until_counted(proxy: &Proxy, result: &str, count: f64) {
    eventually_async(result, || async { counted(proxy, result).await == count }).await;
}

/// Ends the proxy, which exports its last spans.
async fn stop(proxy: Proxy) -> String {
    proxy.signal(Signal::INT);
    let finished = proxy.finished().await;
    assert!(finished.status.success(), "{finished:?}");
    finished.stderr
}

async fn three_tries_are_three_spans_in_rotel(scheme: &str) {
    let (app, behind) = (scripted(&[0, 503, 200]), collector());
    let Some(rotel) = Rotel::start(behind.address()).await else {
        return eprintln!("left out: Rotel is not installed; ci/install.sh installs it");
    };
    let settings = tracing_to(
        &format!("{scheme}://{}", rotel.receivers[scheme]),
        "sample: 0%, service_name: shop",
    );
    let proxy = proxy(&(with("    name: orders\n    retry: 2\n", "", &[app.address()]) + &settings)).await;
    let fields = format!("traceparent: 00-{TRACE}-{PARENT}-01\r\ntracestate: a=1\r\n");
    assert_eq!(
        ask(proxy.web(), "GET", "/orders?key=secret", &fields, b"")
            .await
            .status,
        200
    );

    let [request, tries @ ..] = spans::<4>(&behind).await;
    assert_eq!(
        (&*request.name, request.kind, &*request.state),
        ("GET orders", 2, "a=1")
    );
    assert_eq!([hex(&request.trace), hex(&request.parent)], [TRACE, PARENT]);
    let keys = [
        "service.name",
        "url.path",
        "http.response.status_code",
        "bellwether.attempts",
    ];
    assert_eq!(keys.map(|key| request.get(key)), ["shop", "/orders", "200", "3"]);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    assert!(now.abs_diff(request.start / 1_000_000_000) < 3600);
    let expected = [
        ["1", "first", "upstream_reset"],
        ["2", "reset", "failure_status"],
        ["3", "status", "response"],
    ];
    assert_eq!(tries.each_ref().map(story), expected);
    assert_eq!(tries.each_ref().map(Span::is_error), [true, true, false]);
    assert!(!request.is_error());
    for (span, sent) in tries.iter().zip(app.received()) {
        assert_eq!(
            (span.kind, &span.trace, &span.parent),
            (3, &request.trace, &request.id)
        );
        assert_eq!(sent.fields.all("traceparent"), [traceparent(span)]);
        assert_eq!(sent.fields.get("tracestate"), Some("a=1"));
    }
    let times = tries.iter().flat_map(|span| [span.start, span.end]);
    assert!(times.chain([request.end]).is_sorted(), "{request:?} {tries:?}");
    until_counted(&proxy, "exported", 4.0).await;
}

#[tokio::test]
async fn three_tries_are_three_spans_in_rotel_over_http() {
    three_tries_are_three_spans_in_rotel("http").await;
}

#[tokio::test]
async fn three_tries_are_three_spans_in_rotel_over_grpc() {
    three_tries_are_three_spans_in_rotel("grpc").await;
}

#[tokio::test]
async fn every_parent_that_the_proxy_names_is_exported() {
    let (app, collector) = (Upstream::answers(200, ""), collector());
    let proxy = proxy(&(to(&[app.address()]) + &tracing(collector.address(), "sample: 10%"))).await;
    let mut client = Client::connect(proxy.web()).await;
    for _ in 0..300 {
        client.get("/").await;
    }
    stop(proxy).await;
    let named: BTreeSet<_> = app
        .received()
        .iter()
        .filter_map(|sent| sent.fields.get("traceparent").map(str::to_owned))
        .collect();
    assert!((3..80).contains(&named.len()), "{}", named.len());
    let (requests, tries): (Vec<_>, Vec<_>) = received(&collector)
        .into_iter()
        .partition(|span| span.parent.is_empty());
    assert_eq!(named, tries.iter().map(traceparent).collect());
    assert!(
        tries
            .iter()
            .map(|span| &span.parent)
            .eq(requests.iter().map(|span| &span.id))
    );
}

#[tokio::test]
async fn a_parent_that_is_not_sampled_passes_unchanged() {
    let (app, collector) = (Upstream::echo(), collector());
    let settings = tracing(collector.address(), "sample: 100%, propagation: [w3c, b3]");
    let proxy = proxy(&(to(&[app.address()]) + &settings)).await;
    let w3c = format!("00-{TRACE}-{PARENT}-00");
    for (name, value) in [("traceparent", &*w3c), ("b3", "0"), ("x-b3-sampled", "0")] {
        let answer = ask(proxy.web(), "GET", "/", &format!("{name}: {value}\r\n"), b"").await;
        assert_eq!(answer.echoed(name).as_deref(), Some(value));
    }
    // An invalid parent is no decision.
    let answer = ask(
        proxy.web(),
        "GET",
        "/new",
        "traceparent: 00-0\r\ntracestate: a=1\r\nb3: x-y\r\n",
        b"",
    )
    .await;
    let line = proxy.logged(|line| line["path"] == "/new").await;
    stop(proxy).await;
    let [request, attempt] = spans(&collector).await;
    assert!(request.parent.is_empty() && request.state.is_empty());
    assert_eq!(line["trace_id"], hex(&request.trace));
    assert_eq!(answer.echoed("traceparent"), Some(traceparent(&attempt)));
    assert_eq!(answer.echoed("tracestate"), None);
}

#[tokio::test]
async fn b3_keeps_its_form_and_its_short_trace_id() {
    let (app, collector) = (Upstream::echo(), collector());
    let proxy =
        proxy(&(to(&[app.address()]) + &tracing(collector.address(), "sample: 0%, propagation: b3"))).await;
    let short = &TRACE[16..];
    let fields = format!("X-B3-TraceId: {short}\r\nX-B3-SpanId: {PARENT}\r\nX-B3-Sampled: 1\r\n");
    let several = ask(proxy.web(), "GET", "/", &fields, b"").await;
    let single = ask(
        proxy.web(),
        "GET",
        "/",
        &format!("b3: {TRACE}-{PARENT}-d-{short}\r\n"),
        b"",
    )
    .await;
    let [request, first, _, second] = spans(&collector).await;
    assert_eq!(
        [hex(&request.trace), hex(&request.parent)],
        [&format!("{short:0>32}"), PARENT]
    );
    assert_eq!(several.echoed("x-b3-traceid").as_deref(), Some(short));
    assert_eq!(several.echoed("x-b3-spanid"), Some(hex(&first.id)));
    assert_eq!(several.echoed("traceparent"), None);
    assert_eq!(
        single.echoed("b3"),
        Some(format!("{TRACE}-{}-d", hex(&second.id)))
    );
}

#[tokio::test]
async fn hedged_copies_have_their_own_spans_even_if_the_client_leaves() {
    let (apps, collector) = ([Upstream::stalls(), Upstream::stalls()], collector());
    let config = with(
        "    hedge: { delay: 5ms, budget: 100% }\n",
        "",
        &apps.each_ref().map(Upstream::address),
    );
    let proxy = proxy(&(config + &tracing(collector.address(), ALL))).await;
    let mut client = Client::connect(proxy.web()).await;
    client.send(request("GET", "/", "", b"")).await;
    eventually("both have the request", || {
        apps.iter().all(|app| app.requests() == 1)
    })
    .await;
    drop(client);
    let [request, tries @ ..] = spans::<3>(&collector).await;
    assert_eq!(request.get("bellwether.reason"), "client_closed");
    assert_eq!(
        tries.each_ref().map(story),
        [["1", "first", "cancelled"], ["2", "hedge", "cancelled"]]
    );
    let named = apps
        .each_ref()
        .map(|app| app.only().fields.get("traceparent").unwrap().to_owned());
    assert_eq!(BTreeSet::from(named), tries.iter().map(traceparent).collect());
}

#[tokio::test]
async fn refused_and_odd_requests_have_valid_spans() {
    let (app, collector) = (Upstream::refuses(), collector());
    let config = with(
        "    match: { path: /app }\n    retry: off\n",
        "",
        &[app.address()],
    );
    let proxy = proxy(&(config + &tracing(collector.address(), ALL))).await;
    let mut client = Client::connect(proxy.web()).await;
    client
        .send(
            [
                &b"BREW / HTTP/1.1\r\nhost: a\r\nuser-agent: "[..],
                &[0xff; 2000],
                b"\r\n\r\n",
            ]
            .concat(),
        )
        .await;
    assert_eq!(client.answer().await.status, 404);
    assert_eq!(get(proxy.web(), "/app").await.status, 503);
    let [odd, failed, attempt] = spans(&collector).await;
    assert_eq!((&*odd.name, odd.is_error()), ("HTTP", false));
    assert_eq!(odd.get("bellwether.reason"), "no_route");
    assert_eq!(odd.get("user_agent.original").len(), 1023);
    assert!(failed.is_error());
    assert_eq!(story(&attempt), ["1", "first", "connect_failed"]);
}

#[tokio::test]
async fn a_route_can_keep_the_context_from_its_service() {
    let (app, collector) = (Upstream::echo(), collector());
    let config = with(
        "    request_headers: { remove: [traceparent] }\n",
        "",
        &[app.address()],
    );
    let proxy = proxy(&(config + &tracing(collector.address(), ALL))).await;
    assert_eq!(get(proxy.web(), "/").await.echoed("traceparent"), None);
    spans::<2>(&collector).await;
}

#[tokio::test]
async fn a_frozen_collector_costs_only_counted_spans() {
    let (app, frozen, working) = (Upstream::answers(200, ""), Upstream::stalls(), collector());
    let config = |collector: &Upstream| to(&[app.address()]) + &tracing(collector.address(), ALL);
    let proxy = proxy(&config(&frozen)).await;
    let mut client = Client::connect(proxy.web()).await;
    let long = "a".repeat(1000);
    let fields =
        format!("traceparent: 00-{TRACE}-{PARENT}-01\r\ntracestate: a={long}\r\nuser-agent: {long}\r\n");
    let mut sent = 0.0;
    while counted(&proxy, "queue_full").await == 0.0 {
        assert!(sent < 2000.0, "the buffer has no limit");
        for _ in 0..50 {
            assert_eq!(
                client.ask("GET", &format!("/{long}"), &fields, b"").await.status,
                200
            );
            sent += 1.0;
        }
    }
    proxy.reload(&config(&working)).await;
    frozen.stop();
    eventually_async("every span is counted", || async {
        proxy.metrics().await.sum("bellwether_spans_total", &[]) == 2.0 * sent
    })
    .await;
    assert!(working.requests() > 0);
    assert_eq!(counted(&proxy, "exported").await, received(&working).len() as f64);
}

#[tokio::test]
async fn a_frozen_collector_does_not_keep_the_process_alive() {
    let (app, frozen) = (Upstream::answers(200, ""), Upstream::records());
    let proxy =
        proxy(&(to(&[app.address()]) + &tracing_to(&format!("grpc://{}", frozen.address()), ALL))).await;
    get(proxy.web(), "/").await;
    assert!(stop(proxy).await.contains("the last spans are lost"));
}

/// Starts a proxy, and sends one request, which makes two spans.
async fn two_spans_to(url: &str, more: &str) -> Proxy {
    let app = Upstream::answers(200, "");
    let proxy = proxy(&(to(&[app.address()]) + &tracing_to(url, &format!("{ALL}, {more}")))).await;
    assert_eq!(get(proxy.web(), "/").await.status, 200);
    proxy
}

#[tokio::test]
async fn a_dead_collector_is_named_and_given_up_with_tracing() {
    let dead = Upstream::refuses();
    let proxy = two_spans_to(&format!("grpc://{}", dead.address()), "").await;
    eventually("the outage is logged", || proxy.stderr().contains("spans wait")).await;
    proxy.reload(&to(&[dead.address()])).await;
    eventually_async("spans are given up", || async {
        counted(&proxy, "failed").await > 0.0
    })
    .await;
    let log = stop(proxy).await;
    assert!(
        log.contains("spans are lost") && log.contains(&dead.address().to_string()),
        "{log}"
    );
}

#[tokio::test]
async fn an_export_is_repeated_only_if_the_collector_was_unavailable() {
    for (statuses, result, sent) in [(&[503, 0, 429, 200][..], "exported", 8), (&[400], "rejected", 2)] {
        let collector = scripted(statuses);
        let proxy = two_spans_to(&format!("http://{}", collector.address()), "").await;
        until_counted(&proxy, result, 2.0).await;
        assert_eq!(received(&collector).len(), sent);
    }
}

#[tokio::test]
async fn a_grpc_collector_gets_the_pause_that_it_names() {
    // A status with a `RetryInfo` of 2 s.
    const DETAILS: &str = "CAgaMAoodHlwZS5nb29nbGVhcGlzLmNvbS9nb29nbGUucnBjLlJldHJ5SW5mbxIECgIIAg";
    let arrivals = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&arrivals);
    let collector = H2Upstream::each(move |_, mut respond| {
        let mut noted = noted.lock().unwrap();
        noted.push(tokio::time::Instant::now());
        let mut exhausted = http::Response::builder().header("grpc-status", 8);
        if noted.len() == 1 {
            exhausted = exhausted.header("grpc-status-details-bin", DETAILS);
        }
        respond.send_response(exhausted.body(()).unwrap(), true).unwrap();
        async {}
    });
    let proxy = two_spans_to(&format!("grpc://{}", collector.address()), "").await;
    until_counted(&proxy, "rejected", 2.0).await;
    let arrivals = arrivals.lock().unwrap();
    assert!(arrivals[1] - arrivals[0] >= Duration::from_secs(2));
}

#[tokio::test]
async fn a_warning_of_the_collector_is_logged_and_loses_nothing() {
    let collector = Upstream::answers(200, "\x0a\x0a\x12\x08use gzip");
    let proxy = two_spans_to(&format!("http://{}", collector.address()), "").await;
    until_counted(&proxy, "exported", 2.0).await;
    assert!(stop(proxy).await.contains("use gzip"));
}

#[tokio::test]
async fn a_client_span_has_the_url_that_was_sent_without_its_query() {
    let (app, collector) = (Upstream::echo(), collector());
    let route = "    match: { path_prefix: /old }\n    rewrite: { path_prefix: /new }\n";
    let proxy = proxy(&(with(route, "", &[app.address()]) + &tracing(collector.address(), ALL))).await;
    ask(proxy.web(), "GET", "/old/a?key=secret", "host: shop:81\r\n", b"").await;
    let [request, attempt] = spans(&collector).await;
    assert_eq!(attempt.get("url.full"), format!("http://{}/new/a", app.address()));
    assert_eq!(attempt.get("network.peer.port"), app.address().port().to_string());
    let keys = ["server.address", "server.port", "network.peer.address"];
    assert_eq!(keys.map(|key| request.get(key)), ["shop", "81", "127.0.0.1"]);
}

/// Sends one request through a proxy with these variables, and ends it. Returns the collector and the log.
async fn with_variables(more: &str, variables: &[(&str, &str)]) -> (Upstream, String) {
    let (app, collector) = (Upstream::echo(), collector());
    let mut start = Start::new(&(to(&[app.address()]) + &tracing(collector.address(), more)));
    for (name, value) in variables {
        start = start.variable(name, value);
    }
    let proxy = start.start().await;
    get(proxy.web(), "/").await;
    let log = stop(proxy).await;
    (collector, log)
}

#[tokio::test]
async fn standard_variables_fill_in_what_the_file_leaves_open() {
    let variables = [
        ("OTEL_SERVICE_NAME", "orders"),
        ("OTEL_RESOURCE_ATTRIBUTES", "service.name=other, team = a%2Cb=c,"),
        ("OTEL_TRACES_SAMPLER", "parentbased_traceidratio"),
        ("OTEL_TRACES_SAMPLER_ARG", "1"),
        ("OTEL_EXPORTER_OTLP_HEADERS", "x-key=open%20sesame"),
        ("BELLWETHER_WORKLOAD", "shop/account"),
    ];
    let keys = ["service.name", "team", "k8s.namespace.name"];
    let (collector, _) = with_variables("", &variables).await;
    assert_eq!(
        keys.map(|key| received(&collector)[0].get(key)),
        ["orders", "a,b=c", "shop"]
    );
    assert_eq!(collector.last().fields.get("x-key"), Some("open sesame"));

    let (collector, _) = with_variables("service_name: own, headers: { a: b }", &variables).await;
    assert_eq!(received(&collector)[0].get("service.name"), "own");
    assert!(!collector.last().fields.has("x-key"));
    let (collector, _) = with_variables("sample: 0%", &variables).await;
    assert_eq!(collector.requests(), 0);
    let (collector, _) = with_variables(ALL, &[("OTEL_SDK_DISABLED", "TRUE")]).await;
    assert_eq!(collector.requests(), 0);
}

#[tokio::test]
async fn variables_that_do_not_fit_are_ignored_with_a_warning() {
    let variables = [
        ("OTEL_SERVICE_NAME", ""),
        ("OTEL_RESOURCE_ATTRIBUTES", "team=a,broken"),
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "https://vendor.test"),
        ("OTEL_EXPORTER_OTLP_HEADERS", "x-key=sesame"),
    ];
    let (collector, log) = with_variables(ALL, &variables).await;
    let keys = ["service.name", "team"];
    assert_eq!(
        keys.map(|key| received(&collector)[0].get(key)),
        ["bellwether", ""]
    );
    assert!(!collector.last().fields.has("x-key") && !log.contains("sesame"));
    for name in ["OTEL_RESOURCE_ATTRIBUTES", "OTEL_EXPORTER_OTLP_HEADERS"] {
        assert!(log.contains(&format!("{name} is ignored")), "{log}");
    }
}

#[tokio::test]
async fn a_partial_success_counts_the_rejected_spans() {
    let collector = Upstream::answers(200, "\x0a\x0b\x08\x01\x12\x07too old");
    let proxy = two_spans_to(&format!("http://{}", collector.address()), "").await;
    spans::<2>(&collector).await;
    let rejected = collector.requests() as f64;
    until_counted(&proxy, "rejected", rejected).await;
    until_counted(&proxy, "exported", 2.0 - rejected).await;
    assert_eq!(stop(proxy).await.matches("too old").count(), 1);
}

#[tokio::test]
async fn a_hosted_collector_gets_tls_its_path_and_its_key() {
    let mut authority = Authority::new("collectors");
    let identity = authority.issue("otel", &["otel.test"]);
    let more = format!(
        "headers: {{ X-Key: sesame }}, tls: {{ ca: {:?}, server_name: otel.test }}",
        authority.ca()
    );
    let collector = collector();
    let front = tls::in_front_of(collector.address(), &identity);
    let proxy = two_spans_to(&format!("https://{}/otlp/traces", front.address()), &more).await;
    spans::<2>(&collector).await;
    let export = collector.last();
    assert_eq!(
        (&*export.target, export.fields.get("x-key")),
        ("/otlp/traces", Some("sesame"))
    );
    let shown = proxy.admin_get("/api/v1/config").await.text();
    assert!(shown.contains("X-Key") && !shown.contains("sesame"), "{shown}");

    let grpc = H2Upstream::with_tls(
        Some(tls::server(&identity, None, &["h2"])),
        |request, mut respond| async move {
            let refusal = http::Response::builder()
                .header("grpc-status", 16)
                .header("grpc-message", &request.headers()["x-key"]);
            respond.send_response(refusal.body(()).unwrap(), true).unwrap();
        },
    );
    let proxy = two_spans_to(&format!("grpcs://{}", grpc.address()), &more).await;
    until_counted(&proxy, "rejected", 2.0).await;
    assert!(stop(proxy).await.contains("UNAUTHENTICATED sesame"));
}

#[tokio::test]
async fn exports_through_the_proxy_itself_cause_no_spans() {
    let collector = collector();
    let config = to(&[collector.address()]);
    let proxy = proxy(&config).await;
    proxy.reload(&(config + &tracing(proxy.web(), ALL))).await;
    for exported in [2.0, 4.0] {
        get(proxy.web(), "/").await;
        until_counted(&proxy, "exported", exported).await;
    }
    assert!(
        received(&collector)
            .iter()
            .all(|span| span.name.starts_with("GET"))
    );
}

#[tokio::test]
async fn mistakes_in_the_settings_are_refused_with_their_remedy() {
    let unused = Upstream::refuses();
    let at = unused.address();
    for (url, more, remedy) in [
        (format!("redis://{at}"), "", "`grpc://host:4317`"),
        (format!("http://{at}99"), "", "from 1 to 65535"),
        (format!("grpc://{at}/v1/traces"), "", "gRPC takes no path"),
        (format!("http://me:key@{at}"), "", "credentials in `headers`"),
        (format!("http://{at}"), "tls: { server_name: otel }", "`https://`"),
        (
            format!("http://{at}"),
            "headers: { key: \"a\\nb\" }",
            "line break",
        ),
        (
            format!("http://{at}"),
            "headers: { Content-Length: \"1\" }",
            "sets this header itself",
        ),
        (format!("http://{at}"), "propagation: []", "`w3c`, `b3` or both"),
    ] {
        let finished = Start::new(&(tracing_to(&url, more) + &to(&[at]))).fail().await;
        assert_eq!(finished.status.code(), Some(3));
        let message = finished.stderr;
        assert!(
            message.contains(remedy) && message.contains("bellwether.yaml:2"),
            "{message}"
        );
    }
}

#[tokio::test]
async fn the_attempt_of_a_fallback_names_its_cause() {
    let (app, spare, collector) = (scripted(&[503]), Upstream::answers(200, ""), collector());
    let route = "    retry: off\n    fallback: { cluster: spare, when: retry_exhausted }\n";
    let cluster = format!("  spare: {{ endpoints: [{}] }}\n", spare.address());
    let proxy = proxy(&(with(route, &cluster, &[app.address()]) + &tracing(collector.address(), ALL))).await;
    assert_eq!(get(proxy.web(), "/").await.status, 200);
    let [_, _, second] = spans(&collector).await;
    assert_eq!(story(&second), ["2", "fallback", "response"]);
    assert_eq!(second.name, "GET spare");
}

over_both!(a_stream_continues_its_trace_and_names_its_version);
async fn a_stream_continues_its_trace_and_names_its_version(version: Version) {
    let (app, collector) = (Upstream::answers(200, ""), collector());
    let config = to(&[app.address()]) + &tracing(collector.address(), ALL);
    let proxy = proxy_over(version, &config).await;
    let request = http::Request::get(uri("/orders")).header("traceparent", format!("00-{TRACE}-{PARENT}-01"));
    let mut client = H2::connect(proxy.streams()).await;
    client.ask(request.body(&b""[..]).expect("a request")).await;
    let [request, attempt] = spans::<2>(&collector).await;
    assert_eq!([hex(&request.trace), hex(&request.parent)], [TRACE, PARENT]);
    let keys = [
        "url.path",
        "http.response.status_code",
        "network.protocol.version",
    ];
    assert_eq!(
        keys.map(|key| request.get(key)),
        ["/orders", "200", version.number()]
    );
    assert_eq!(attempt.parent, request.id);
    assert_eq!(
        app.only().fields.get("traceparent"),
        Some(&*traceparent(&attempt))
    );
}

#[tokio::test]
async fn the_longest_duration_is_an_error_only_before_the_response() {
    let stream = Upstream::sends(&b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\nx\r\n"[..]);
    for (app, is_error) in [(stream, false), (Upstream::stalls(), true)] {
        let collector = collector();
        let config = with("    max_duration: 2s\n", "", &[app.address()]);
        let proxy = proxy(&(config + &tracing(collector.address(), ALL))).await;
        let mut client = Client::connect(proxy.web()).await;
        client.send(request("GET", "/", "", b"")).await;
        let [span, _] = spans(&collector).await;
        assert_eq!(span.get("bellwether.reason"), "max_duration");
        assert_eq!(span.is_error(), is_error);
    }
}
