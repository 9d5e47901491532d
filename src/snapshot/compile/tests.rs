//! Tests that compile whole files.

use crate::compile::test_pki as pki;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::Moment;

use self::pki::{Authority, Wanted};
use super::{Compiled, check_restart_only, compile};
use crate::{Action, ClusterId, StateStore, Target};
use bellwether_config::Document;
use bellwether_config::diagnostic::Diagnostics;
use bellwether_config::read::ConfigReader;
use bellwether_net::SocketAddress;
use bellwether_net::clock::Clock;
use bellwether_remote::discovery::{DiscoveredEndpoint, DiscoverySource};
use bellwether_telemetry::{Recorder, RecorderSettings};

pub(crate) fn registry() -> StateStore {
    StateStore::new(
        Arc::new(Recorder::new(RecorderSettings::default())),
        Clock::start(),
    )
}

pub(crate) fn read(text: &str) -> Document {
    let read = ConfigReader::new().read_bytes("bellwether.yaml", text.as_bytes());
    read.unwrap_or_else(|diagnostics| panic!("{:?}", diagnostics.sorted()))
}

fn try_compile(text: &str, registry: &StateStore, generation: u64) -> Result<Compiled, Diagnostics> {
    let document = read(text);
    let mut diagnostics = document.diagnostics.clone();
    compile(&document, registry, generation, &mut diagnostics).ok_or(diagnostics)
}

pub(crate) fn compiled(text: &str, registry: &StateStore, generation: u64) -> Compiled {
    let compiled = try_compile(text, registry, generation);
    compiled.unwrap_or_else(|diagnostics| panic!("{:?}", diagnostics.sorted()))
}

/// Codes of the errors, and the text under each.
fn errors(text: &str) -> Vec<(&'static str, String)> {
    let diagnostics = try_compile(text, &registry(), 1).expect_err("refused");
    let errors = diagnostics.sorted().into_iter().filter(|d| d.is_error());
    errors
        .map(|d| (d.code, diagnostics.sources.slice(d.span()).to_owned()))
        .collect()
}

const QUICKSTART: &str = "\
listeners:
  web: 127.0.0.1:8080
routes:
  - cluster: app
clusters:
  app:
    health_check: /healthz
    endpoints: [127.0.0.1:9001, 127.0.0.1:9002]
";

const TWO: &str = "\
listeners:
  in: 127.0.0.1:8080
  also: 127.0.0.1:8081
  out: { address: 127.0.0.1:15001, direction: outbound }
routes:
  - { name: only-also, listeners: also, match: { path: /x }, cluster: b }
  - { name: out, listeners: out, cluster: a }
  - { name: everywhere, weighted_clusters: { b: 1, a: 3 }, rewrite: { path_prefix: /v2 }, match: { path_prefix: /v1 } }
clusters:
  a: { endpoints: [127.0.0.1:9001] }
  b: { endpoints: [127.0.0.1:9002, 'localhost:9003'] }
";

#[test]
fn the_quickstart_compiles() {
    let compiled = compiled(QUICKSTART, &registry(), 1);
    let snapshot = &compiled.snapshot;
    let listener = snapshot.listener("web").expect("there");
    assert!(listener.http1.is_some() && listener.http2.is_some());
    assert_eq!(
        listener.max_connections_per_ip,
        bellwether_core::limit::ClientLimit::Auto
    );
    assert_eq!(&*listener.routes, [0]);
    let route = snapshot.routes.first().expect("one");
    assert_eq!(&*route.name, "route-1");
    assert!(matches!(
        route.action,
        Action::Forward(Target::Cluster(ClusterId(0)))
    ));
    assert_eq!(
        route.retry.as_ref().map(|retry| retry.policy.num_retries),
        Some(1)
    );
    let cluster = snapshot.clusters.first().expect("one");
    let labels: Vec<&str> = cluster
        .endpoints
        .iter()
        .map(|endpoint| &*endpoint.label)
        .collect();
    assert_eq!(labels, ["127.0.0.1:9001", "127.0.0.1:9002"]);
    assert!(compiled.plan.discovery.is_empty(), "addresses need no task");
    assert_eq!(compiled.plan.probes.len(), 1);
    assert_eq!(
        compiled
            .plan
            .admin
            .map(|admin| admin.address.to_string())
            .as_deref(),
        Some("127.0.0.1:9900")
    );
}

#[test]
fn names_become_indices_and_routes_are_where_they_belong() {
    let compiled = compiled(TWO, &registry(), 1);
    let snapshot = &compiled.snapshot;
    let on = |name: &str| &*snapshot.listener(name).expect("there").routes;
    assert_eq!(on("in"), [2], "without `listeners`: all inbound");
    assert_eq!(on("also"), [0, 2]);
    assert_eq!(on("out"), [1], "outbound only where it is named");
    let Action::Forward(Target::Split { clusters, .. }) = &snapshot.routes[2].action else {
        panic!("a split");
    };
    assert_eq!(&**clusters, [ClusterId(1), ClusterId(0)]);
    assert_eq!(snapshot.clusters[1].endpoints.len(), 1, "the name joins later");
    let task = compiled.plan.discovery.first().expect("one name to resolve");
    assert!(matches!(&task.source, DiscoverySource::Fixed(fixed) if fixed.entries.len() == 2));
}

#[test]
fn state_is_found_again_whatever_changes() {
    let registry = registry();
    let first = compiled(QUICKSTART, &registry, 1).snapshot;
    let state = Arc::clone(&first.clusters[0].endpoints[0].state);
    assert_eq!(state.arbiter.entered(), Moment::ZERO, "there from the start");

    let changed = QUICKSTART.replace(
        "app:\n    health_check: /healthz",
        "app:\n    connect_timeout: 3s",
    );
    let second = compiled(&changed, &registry, 2).snapshot;
    assert!(Arc::ptr_eq(&state, &second.clusters[0].endpoints[0].state));
    assert!(Arc::ptr_eq(&first.clusters[0].state, &second.clusters[0].state));
    assert!(Arc::ptr_eq(&first.routes[0].state, &second.routes[0].state));
    assert!(Arc::ptr_eq(&first.routes[0].metrics, &second.routes[0].metrics));
    assert_eq!(first.clusters[0].transport, second.clusters[0].transport);

    let without = QUICKSTART.replace("127.0.0.1:9001, ", "");
    drop(compiled(&without, &registry, 3));
    drop((first, second));
    registry.sweep(registry.now().plus(Duration::from_secs(5)));
    let back = compiled(QUICKSTART, &registry, 4).snapshot;
    assert!(Arc::ptr_eq(&state, &back.clusters[0].endpoints[0].state));

    let other = QUICKSTART.replace("9002", "9009");
    let grown = compiled(&other, &registry, 5).snapshot;
    assert_ne!(
        grown.clusters[0].endpoints[1].state.arbiter.entered(),
        Moment::ZERO,
        "starts slowly"
    );
    let spoken = QUICKSTART.replace("app:\n    ", "app:\n    protocol: http2\n    ");
    let spoken = compiled(&spoken, &registry, 6).snapshot;
    assert_ne!(back.clusters[0].transport, spoken.clusters[0].transport);
}

#[test]
fn other_members_share_everything_else() {
    let registry = registry();
    let before = compiled(TWO, &registry, 7).snapshot;
    let known = DiscoveredEndpoint::new(SocketAddress::Ip(([127, 0, 0, 1], 9002).into()));
    let mut found = DiscoveredEndpoint::new(SocketAddress::Ip(([127, 0, 0, 1], 9003).into()));
    found.host = Some("localhost".into());
    let members = [known, found];
    let mut after = before.clone();
    after
        .set_members("b", &members, &registry, registry.now())
        .expect("there is one");
    assert_eq!(after.generation, 7);
    assert!(Arc::ptr_eq(&before.clusters[0], &after.clusters[0]));
    assert!(Arc::ptr_eq(&before.routes, &after.routes));
    assert!(Arc::ptr_eq(&before.listeners[0], &after.listeners[0]));
    let (old, new) = (&before.clusters[1], &after.clusters[1]);
    assert!(Arc::ptr_eq(&old.endpoints[0].state, &new.endpoints[0].state));
    assert!(Arc::ptr_eq(&old.state, &new.state));
    assert_eq!(
        new.endpoints[1].authority, "localhost:9003",
        "as it was configured"
    );
    assert!(
        after
            .set_members("nobody", &[], &registry, registry.now())
            .is_none()
    );

    // The next configuration starts with what discovery told, and with what is written about it now.
    let heavier = TWO.replace("'localhost:9003'", "{ address: 'localhost:9003', weight: 5 }");
    let next = compiled(&heavier, &registry, 8).snapshot;
    let weights: Vec<u32> = next.clusters[1]
        .endpoints
        .iter()
        .map(|endpoint| endpoint.weight)
        .collect();
    assert_eq!(weights, [1, 5]);
    let gone = TWO.replace(", 'localhost:9003'", ", 'localhost:9004'");
    let next = compiled(&gone, &registry, 9).snapshot;
    assert_eq!(next.clusters[1].endpoints.len(), 1, "no longer written");
}

fn with_tls(cert: &std::path::Path, key: &std::path::Path, more: &str) -> String {
    let (cert, key) = (cert.display(), key.display());
    QUICKSTART.replace(
        "web: 127.0.0.1:8080",
        &format!("web: {{ address: 127.0.0.1:8443, tls: {{ {more}certificates: [{{ cert: {cert}, key: {key} }}] }} }}"),
    )
}

#[test]
fn tls_is_reused_until_its_settings_change() {
    let mut authority = Authority::new("test");
    let issued = authority.issue("web", &["web.example"]);
    let registry = registry();
    let text = with_tls(&issued.cert, &issued.key, "");
    let first = compiled(&text, &registry, 1);
    let again = compiled(&text.replace("/healthz", "/ready"), &registry, 2);
    let tls = |compiled: &Compiled| compiled.snapshot.listeners[0].tls.clone().expect("on");
    assert!(Arc::ptr_eq(&tls(&first), &tls(&again)));
    assert!(first.plan.certificates[0].is_same(&again.plan.certificates[0]));
    assert!(first.plan.certificates[0].files().contains(&issued.cert));
    let stricter = compiled(
        &with_tls(&issued.cert, &issued.key, "min_version: '1.3', "),
        &registry,
        3,
    );
    assert!(!Arc::ptr_eq(&tls(&first), &tls(&stricter)));
}

#[test]
fn what_is_wrong_with_certificates_is_shown_at_the_file() {
    let mut authority = Authority::new("test");
    let (one, other) = (
        authority.issue("one", &["a.example"]),
        authority.issue("other", &["b.example"]),
    );
    let wanted = Wanted {
        names: &["c.example"],
        expired: true,
    };
    let old = authority.issue_as("old", wanted);
    let shown = |path: &std::path::Path| path.display().to_string();
    assert_eq!(
        errors(&with_tls(&one.cert, &other.key, "")),
        [("E0602", shown(&other.key))]
    );
    // Shown all the same; others are not to suffer for it.
    assert!(try_compile(&with_tls(&old.cert, &old.key, ""), &registry(), 1).is_ok());
    assert_eq!(
        errors(&with_tls(&one.key, &one.cert, ""))
            .first()
            .map(|(code, _)| *code),
        Some("E0602"),
        "swapped"
    );
    // Several mistakes at once.
    let both = with_tls(&one.cert, &other.key, "").replace(
        "- cluster: app",
        "- { cluster: app, request_headers: { set: { x-a: '{nonsense}' } } }",
    );
    let codes: Vec<&str> = errors(&both).into_iter().map(|(code, _)| code).collect();
    assert_eq!(codes, ["E0602", "E0305"]);
}

#[test]
fn tests_of_a_file_are_run() {
    let tests = "\
tests:
  - request: GET http://shop.example/v1/cart?a=b
    expect: { route: everywhere, cluster: a, path: '/v2/cart?a=b', operation: read }
  - request: GET http://shop.example/nothing
    expect: { status: 404 }
  - request: POST http://shop.example/x
    listener: also
    expect: { route: only-also, cluster: b, operation: write }
";
    compiled(&format!("{TWO}{tests}"), &registry(), 1);
    let wrong = tests
        .replace("route: everywhere", "route: out")
        .replace("'/v2/cart?a=b'", "/v1/cart");
    assert_eq!(
        errors(&format!("{TWO}{wrong}")),
        [("E0510", "out".to_owned()), ("E0510", "/v1/cart".to_owned())]
    );
}

/// Routes that tell reads from writes in every way, and what becomes of requests.
const OPERATIONS: &str = "\
listeners: { web: 127.0.0.1:8080 }
clusters: { app: { endpoints: [127.0.0.1:9001], protocol: http2 } }
routes:
  - { name: graphql, match: { path: /graphql }, cluster: app, operation: { graphql: { persisted_reads: read_* } } }
  - { name: rpc, match: { path: /rpc }, cluster: app, operation: { jsonrpc: { read_methods: [eth_call, 'eth_get*'] } } }
  - { name: json, match: { path: /json }, cluster: app, operation: { json: { path: /op, equals: [read, 1] } } }
  - { name: sql, match: { path_prefix: /sql }, rewrite: { path_prefix: / }, cluster: app, operation: { sql_http: rqlite } }
  - { name: grpc, match: { path_prefix: /shop.v1.Cart }, cluster: app, operation: { grpc: { read_methods: shop.v1.Cart/List, descriptor_set: SET } } }
  - { name: lenient, match: { path: /lenient }, cluster: app, operation: { kind: write, client_may_weaken: true } }
  - { name: report, match: { path: /report }, cluster: app, operation: read }
  - { name: rest, cluster: app }
tests:
  - request: POST http://a/graphql
    headers: { content-type: application/json }
    body: '[{\"query\":\"{ a }\"},{\"query\":\"query B { b } mutation C { c }\",\"operationName\":\"B\"}]'
    expect: { route: graphql, operation: read }
  - request: POST http://a/graphql
    headers: { content-type: application/json }
    body: '[{\"query\":\"{ a }\"},{\"query\":\"mutation C { c }\"}]'
    expect: { operation: write }
  - request: GET http://a/graphql?id=read_cart
    expect: { operation: read }
  - request: GET http://a/graphql?id=cart
    expect: { operation: write }
  - request: POST http://a/rpc
    headers: { content-type: application/json }
    body: '{\"method\":\"eth_getLogs\"}'
    expect: { operation: read }
  - request: POST http://a/json
    headers: { content-type: application/json }
    body: '{\"op\":1}'
    expect: { operation: read }
  - { request: POST http://a/sql/db/query, expect: { route: sql, path: /db/query, operation: read } }
  - { request: POST http://a/sql/db/execute, expect: { operation: write } }
  - { request: POST http://a/shop.v1.Cart/Get, expect: { route: grpc, operation: read } }
  - { request: POST http://a/shop.v1.Cart/List, expect: { operation: read } }
  - { request: POST http://a/shop.v1.Cart/Put, expect: { operation: write } }
  - { request: POST http://a/lenient, expect: { operation: write } }
  - { request: POST http://a/lenient, headers: { x-bellwether-op: read }, expect: { operation: read } }
  - { request: POST http://a/report, expect: { operation: read } }
  - { request: POST http://a/report, headers: { x-bellwether-op: write }, expect: { operation: write } }
  - { request: POST http://a/, headers: { x-bellwether-op: read }, expect: { route: rest, operation: write } }
  - { request: QUERY http://a/, expect: { operation: read } }
";

#[test]
fn operations_are_told_apart_as_the_file_says() {
    use bellwether_message::operation::descriptors::testing;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("shop.pb");
    let methods = [("Get", Some(1)), ("Put", Some(2)), ("List", Some(0))];
    std::fs::write(&path, testing::set("shop.v1", "Cart", &methods)).expect("written");
    let text = OPERATIONS.replace("SET", &path.display().to_string());
    compiled(&text, &registry(), 1);
    // The control: every expectation fails when it is turned around.
    let (rules, tests) = text.split_once("tests:").expect("both parts");
    let turned = tests
        .replace("operation: read", "operation: neither")
        .replace("operation: write", "operation: read")
        .replace("operation: neither", "operation: write");
    let failed = errors(&format!("{rules}tests:{turned}"));
    assert!(failed.iter().all(|(code, _)| *code == "E0510"), "{failed:?}");
    assert_eq!(failed.len(), tests.matches("operation: ").count());
}

#[test]
fn a_descriptor_set_that_cannot_be_used_is_refused_with_the_reason() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("shop.proto");
    std::fs::write(&path, "syntax = \"proto3\";\n").expect("written");
    let shown = path.display().to_string();
    let text = QUICKSTART.replace(
        "- cluster: app",
        &format!("- {{ cluster: app, operation: {{ grpc: {shown} }} }}"),
    );
    assert_eq!(errors(&text), [("E0611", shown)]);
}

#[test]
fn some_keys_need_a_restart() {
    let running = compiled(
        &format!("{QUICKSTART}runtime: {{ worker_threads: 4 }}\n"),
        &registry(),
        1,
    )
    .plan;
    let next = read(&format!(
        "{QUICKSTART}runtime: {{ worker_threads: 8 }}\nadmin: {{ address: 127.0.0.1:9999 }}\n"
    ));
    let mut diagnostics = next.diagnostics.clone();
    check_restart_only(&running, &next, &mut diagnostics);
    let said: Vec<String> = diagnostics
        .sorted()
        .iter()
        .filter(|d| d.is_error())
        .map(|d| {
            let label = d
                .primary
                .as_ref()
                .map(|label| label.text.clone())
                .unwrap_or_default();
            format!("{}: {} ({label})", d.code, d.message)
        })
        .collect();
    assert_eq!(
        said,
        [
            "E0608: `runtime.worker_threads` cannot change while running (was 4)",
            "E0608: `admin.address` cannot change while running (was 127.0.0.1:9900)",
        ]
    );
    let mut diagnostics = Diagnostics::default();
    let same = read(&format!("{QUICKSTART}runtime: {{ worker_threads: 4 }}\n"));
    check_restart_only(&running, &same, &mut diagnostics);
    assert!(!diagnostics.has_errors());
}

#[test]
fn a_reload_says_that_metrics_keep_their_path() {
    let text = |keys: &str| format!("{QUICKSTART}telemetry: {{ metrics: {{ {keys} }} }}\n");
    let port = "address: ':9901'";
    for (before, after, warns) in [
        ("", port, false),
        (port, "", false),
        ("", "path: /m", true),
        (port, port, false),
    ] {
        let running = compiled(&text(before), &registry(), 1).plan;
        let mut found = Diagnostics::default();
        check_restart_only(&running, &read(&text(after)), &mut found);
        assert_eq!(
            found.sorted().iter().any(|one| one.code == "W0608"),
            warns,
            "{before} to {after}"
        );
    }
}

#[test]
fn an_http_check_is_advised_only_for_http() {
    for (front, is_advised) in [
        ("listeners: { a: ':1' }\nroutes: [{ cluster: db }]", true),
        ("listeners: { a: { address: ':1', tcp: { cluster: db } } }", false),
    ] {
        let found = read(&format!(
            "{front}\nclusters: {{ db: {{ endpoints: [127.0.0.1:2, 127.0.0.1:3] }} }}"
        ))
        .diagnostics;
        assert_eq!(found.sorted().iter().any(|one| one.code == "H0701"), is_advised);
    }
}

#[test]
fn answers_redirects_and_bodies() {
    let folder = tempfile::tempdir().expect("a folder");
    let page = folder.path().join("page.html");
    std::fs::write(&page, "<h1>busy</h1>").expect("writable");
    let routes = |file: &std::path::Path| {
        QUICKSTART.replace(
            "routes:\n",
            &format!(
                "routes:\n  - {{ name: page, match: {{ path: /busy }}, direct_response: {{ status: 503, body_file: {} }} }}\n  - {{ name: old, match: {{ path_prefix: /old }}, redirect: {{ path_prefix: /new, status: 301 }} }}\n",
                file.display()
            ),
        )
    };
    let tests = "\
tests:
  - request: GET http://a/busy
    expect: { route: page, status: 503 }
  - request: GET http://a/old/x?y=1
    expect: { route: old, status: 301, location: 'http://a/new/x?y=1' }
";
    compiled(&format!("{}{tests}", routes(&page)), &registry(), 1);
}

#[test]
fn where_somebody_leads_silence_is_judged_unless_that_is_off() {
    let heartbeat = |cluster: &str| {
        let text = QUICKSTART.replace(
            "clusters:\n",
            &format!("defaults:\n  cluster: {{ {cluster} }}\nclusters:\n"),
        );
        let compiled = compiled(&text, &registry(), 1);
        compiled.snapshot.clusters[0].settings.heartbeat
    };
    assert_eq!(heartbeat(""), None);
    assert_eq!(heartbeat("leader: patroni, heartbeat: off"), None);
    let written = heartbeat("leader: patroni, heartbeat: { source: any }");
    assert!(written.is_some());
    assert_eq!(heartbeat("leader: patroni"), written);
}

/// `strong` on a TCP listener, where `check` allows it, must not need a parameter in each read.
#[test]
fn a_strong_read_rests_on_what_holds_everywhere_before_anything_else() {
    use bellwether_consistency::group::consistency::Strong;
    let http = "http: { path: /raft, epoch: /term, position: /commit }";
    for (leader, expected) in [
        (
            format!("{http}, position_is_confirmed: true"),
            Some(Strong::Barrier),
        ),
        (
            format!("{http}, position_is_confirmed: true, assume_leader_linearizable: true"),
            Some(Strong::LeaderReads),
        ),
        (
            "preset: etcd, position_is_confirmed: true".into(),
            Some(Strong::Native),
        ),
        ("preset: consul".into(), Some(Strong::LeaderReads)),
        (
            "preset: consul, position_is_confirmed: true".into(),
            Some(Strong::Barrier),
        ),
        (format!("{http}, durability: quorum"), None),
    ] {
        let text = format!(
            "listeners: {{ web: 127.0.0.1:0 }}\nroutes: [{{ cluster: db }}]\nclusters:\n  db:\n    endpoints: [127.0.0.1:1]\n    \
             leader: {{ {leader} }}\n"
        );
        let compiled = compiled(&text, &registry(), 1);
        let cluster = compiled.snapshot.cluster(ClusterId(0)).unwrap();
        assert_eq!(cluster.leadership.as_ref().unwrap().strong, expected, "{leader}");
    }
}

#[test]
fn the_rules_of_presets_can_be_written_out() {
    let rules = |leader: &str| {
        let text = format!("{QUICKSTART}    leader: {leader}\n");
        let compiled = compiled(&text, &registry(), 1);
        let cluster = compiled.snapshot.cluster(ClusterId(0)).unwrap();
        let leadership = cluster.leadership.as_ref().unwrap();
        let question = leadership.sources.question.clone().unwrap();
        (question.reading, leadership.refusals.clone())
    };
    let (written, refusals) = rules(
        "{ http: { path: /, settled_when: { json: /Stats/raft/fsm_pending, is_unset: true }, \
         reserved_when: { json: /tags/noloadbalance }, last_contact: /dcs_last_seen, \
         alone_when: [{ json: /failsafe_mode_is_active }, { json: /pause }], \
         idle_when: { json: /store/raft/state, in: [Candidate, Shutdown] } }, \
         from_responses: { error_contains: '\"raft proposal dropped\"' } }",
    );
    let (patroni, _) = rules("patroni");
    assert_eq!(written.reserved_when, patroni.reserved_when);
    assert_eq!(written.seen, patroni.seen);
    assert_eq!(written.alone_when, patroni.alone_when);
    assert_eq!(written.settled_when, rules("consul").0.settled_when);
    assert_eq!(written.idle_when, rules("rqlite").0.idle_when);
    assert_eq!(refusals.failures, rules("etcd").1.failures);
    // A status that is written counts with any message, although the preset has a text.
    let (_, refusals) = rules("{ preset: etcd, from_responses: { grpc_status: unavailable } }");
    assert!(refusals.grpc_texts.is_empty());
}

#[test]
fn a_lease_in_redis_has_an_address_and_its_user_a_password() {
    let wrong = |lease: &str| {
        errors(&format!(
            "listeners:\n  web: 127.0.0.1:0\nroutes:\n  - cluster: app\nclusters:\n  app:\n    endpoints: \
             [127.0.0.1:1]\n    leader: {{ redis_lease: {{ key: leader, {lease} }} }}\n"
        ))
    };
    assert_eq!(wrong("address: []"), [("E0202", "[]".to_owned())]);
    let address = "address: [10.0.0.1:26379, 10.0.0.2:26379], sentinel: main";
    assert_eq!(
        wrong(&format!("{address}, user: me")),
        [("E0202", "user".to_owned())]
    );
}

#[test]
fn a_certificate_that_etcd_refuses_beside_a_user_is_warned_about() {
    let mut authority = Authority::new("test");
    let proxy = authority.issue("proxy", &["proxy.example"]);
    let codes = |more: &str| {
        let key = format!(
            "{{ endpoints: ['https://10.0.0.1:2379'], key: a{more}, tls: {{ ca: {}, cert: {}, key: {} }} }}",
            authority.ca().display(),
            proxy.cert.display(),
            proxy.key.display(),
        );
        let text = format!("{QUICKSTART}    leader: {{ etcd_key: {key} }}\n");
        let document = read(&text);
        let mut diagnostics = document.diagnostics.clone();
        assert!(compile(&document, &registry(), 1, &mut diagnostics).is_some());
        let sorted = diagnostics.sorted();
        sorted.iter().any(|found| found.code == "W0509")
    };
    assert!(codes(", user: root, password: p"));
    assert!(!codes(""), "nobody asks for users");
}

#[test]
fn records_that_exist_for_every_route_and_cluster_stay_small() {
    use bellwether_cluster::{Cluster, ClusterState, EndpointState};
    use bellwether_config::{cluster, policy, route};
    let running = [
        size_of::<crate::Route>(),
        size_of::<crate::RouteState>(),
        size_of::<Cluster>(),
        size_of::<ClusterState>(),
        size_of::<EndpointState>(),
    ];
    let written = [
        size_of::<route::Route>(),
        size_of::<policy::Policy>(),
        size_of::<cluster::Cluster>(),
    ];
    assert!(
        running.iter().sum::<usize>() <= 4096,
        "box what is rare: {running:?}"
    );
    assert!(
        written.iter().sum::<usize>() <= 4608,
        "share large blocks: {written:?}"
    );
}
