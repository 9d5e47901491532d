//! Policies on a Service or a namespace: who may call, and how sidecars call.

use std::time::Duration;

use bellwether_snapshot::compile::Compiled;
use serde_json::{Value, json};

use crate::services::{files, outcome, sidecar, translate};
use crate::support;

const CALLERS: [&str; 4] = ["web", "billing", "ops", "stranger"];

const SERVICES: &str = "
kind: Service
metadata: { name: orders }
spec:
  selector: { app: orders }
  ports: [{ name: http, port: 80, targetPort: web }, { name: grpc, port: 81 }, { name: queue, port: 82 }]
---
kind: Service
metadata: { name: orders-headless }
spec: { clusterIP: None, selector: { app: orders }, ports: [{ name: http, port: 8080 }, { name: tcp-admin, port: 83 }] }
---
kind: Service
metadata: { name: db }
spec: { selector: { app: db }, ports: [{ port: 5432 }] }";

/// `target` is `KIND/NAME`, or `KIND/NAME/SECTION`. In `spec`, `@web` stands for the ID of that account.
pub(crate) fn policy(name: &str, target: &str, spec: &str) -> Value {
    let parts: Vec<&str> = target.split('/').collect();
    let group = match parts[0] {
        "Service" | "Namespace" => "",
        _ => "gateway.networking.k8s.io",
    };
    let mut spec = support::documents(&spec.replace('@', "spiffe://test/ns/default/sa/")).remove(0);
    spec["targetRefs"] =
        json!([{ "group": group, "kind": parts[0], "name": parts[1], "sectionName": parts.get(2) }]);
    json!({ "kind": "BellwetherPolicy", "metadata": { "name": name }, "spec": spec })
}

/// The callers that a sidecar admits, for a request such as `GET :8080/path`.
pub(crate) fn admitted(sidecar: &Compiled, request: &str) -> String {
    let request = request.replace(" :", " http://pod:");
    let is_admitted = |caller: &&str| outcome(sidecar, &request, Some(caller)) != "denied";
    Vec::from_iter(CALLERS.into_iter().filter(is_admitted)).join(" ")
}

/// The callers whose connections it passes on unread.
fn connected(sidecar: &Compiled, port: u16) -> String {
    let url: http::Uri = format!("http://pod:{port}/").parse().expect("a URL");
    let listener = sidecar.snapshot.listener("in").expect("a listener");
    let is_passed = |caller: &&str| {
        let facts = listener.described_facts(&url, Some(&format!("spiffe://test/ns/default/sa/{caller}")));
        listener.refuses_bytes(&facts, [10, 0, 0, 1].into()).is_none()
    };
    Vec::from_iter(CALLERS.into_iter().filter(is_passed)).join(" ")
}

struct Mesh {
    translator: bellwether_translate::Translator,
    status: String,
}

impl Mesh {
    fn new(more: &[Value]) -> Self {
        let documents = [&support::documents(SERVICES), more].concat();
        let (translator, translation) = translate(&support::objects(&documents));
        let status = support::describe(&translation);
        Self { translator, status }
    }

    fn pod(&self, app: &str) -> Compiled {
        sidecar(&self.translator, "default", app)
    }

    /// Of a call from another namespace; none also if it has no route.
    fn timeout(&self, url: &str) -> Option<Duration> {
        let caller = sidecar(&self.translator, "other", "web");
        let name = outcome(&caller, &format!("GET {url}"), None);
        let mut routes = caller.snapshot.routes.iter();
        routes.find(|route| *route.name == *name)?.timeout
    }

    fn callers_get(&self, text: &str) -> bool {
        let files = files(&self.translator, "other", "web");
        files.values().any(|file| file.contains(text))
    }

    #[track_caller]
    fn assert_says(&self, text: &str) {
        assert!(self.status.contains(text), "{}", self.status);
    }
}

fn seconds(count: u64) -> Option<Duration> {
    Some(Duration::from_secs(count))
}

#[test]
fn a_service_takes_retries_a_timeout_a_breaker_and_ejection_beside_its_callers() {
    let spec = "
route: { allow: { peers: '@web' }, retry: 3, timeout: 5s, circuit_breaker: { consecutive_failures: 5 } }
cluster: { outlier_detection: { consecutive_5xx: 7 } }";
    let mesh = Mesh::new(&[policy("orders", "Service/orders", spec)]);
    assert_eq!(
        mesh.status,
        "BellwetherPolicy default/orders:\n    orders: Accepted\n"
    );
    assert_eq!(mesh.timeout("http://orders.default.svc/any"), seconds(5));
    for key in ["retry: 3", "consecutive_failures: 5", "consecutive_5xx: 7"] {
        assert!(mesh.callers_get(key), "{key}");
    }
    assert_eq!(admitted(&mesh.pod("orders"), "GET :8080/"), "web");
    assert_eq!(Mesh::new(&[]).timeout("http://orders.default.svc/any"), None);
}

#[test]
fn every_key_of_a_route_compiles_on_a_service() {
    for keys in [
        "idle_timeout: 1m, max_duration: 2m, max_in_flight: 9, max_body_size: 1MiB, priority: low",
        "circuit_breaker: { scope: cluster }",
        "circuit_breaker: off, retry: off",
        "hedge: { delay: 50ms }, operation: read, failure_when: { status: [500] }",
        "rate_limit: { rate: 10/s }, fault: { abort: { status: 503, percent: 1% } }",
        "fallback: { service: orders, port: 81 }",
        "cache: { ttl: 1s, stale_if_error: 1h }",
        "request_headers: { set: { a: b } }, cors: 'https://shop.example', compression: true, buffer: true, grpc_web: true",
    ] {
        let mesh = Mesh::new(&[policy(
            "orders",
            "Service/orders",
            &format!("route: {{ {keys} }}"),
        )]);
        mesh.assert_says("orders: Accepted\n");
        let route = outcome(&mesh.pod("web"), "GET http://orders.default.svc/", None);
        assert_eq!(route, "orders.default:80/policy", "{keys}");
    }
}

#[test]
fn a_cache_before_a_leader_is_refused_without_a_level_and_the_rest_goes_on() {
    let with = |level: &str| {
        let spec = format!(
            "route: {{ allow: {{ peers: '@web' }}, cache: true, {level} }}\ncluster: {{ leader: etcd }}"
        );
        Mesh::new(&[policy("orders", "Service/orders/http", &spec)])
    };
    let refused = with("");
    refused.assert_says("needs a consistency level");
    assert!(!refused.callers_get("cache: true") && refused.callers_get("leader:"));
    assert!(!admitted(&refused.pod("orders"), "GET :8080/").contains("stranger"));
    refused.pod("web");

    let accepted = with("consistency: eventual");
    accepted.assert_says("orders: Accepted\n");
    assert!(accepted.callers_get("cache: true"));
}

#[test]
fn the_narrowest_target_wins_and_then_the_oldest_policy() {
    let route = "
kind: HTTPRoute
metadata: { name: orders }
spec:
  parentRefs: [{ group: '', kind: Service, name: orders }]
  rules:
    - { name: slow, matches: [{ path: { value: /slow } }], backendRefs: [{ name: orders, port: 80 }] }
    - { backendRefs: [{ name: orders, port: 80 }] }";
    let targets = [
        "Namespace/default",
        "Service/orders",
        "Service/orders/grpc",
        "HTTPRoute/orders/slow",
    ];
    for has_route in [false, true] {
        let mut objects = Vec::from_iter(has_route.then(|| support::documents(route).remove(0)));
        objects.push(policy("younger", targets[0], "route: { timeout: 9s }"));
        let slow = if has_route { [4, 4, 4] } else { [2, 2, 3] };
        for (number, (target, expected)) in
            (1..).zip(targets.iter().zip([[1, 1, 1], [2, 2, 2], [2, 2, 3], slow]))
        {
            objects.push(policy(
                &format!("p{number}"),
                target,
                &format!("route: {{ timeout: {number}s }}"),
            ));
            let mesh = Mesh::new(&objects);
            let timeouts = [":80/slow", ":80/slow/a", ":81/slow"]
                .map(|rest| mesh.timeout(&format!("http://orders.default.svc{rest}")));
            assert_eq!(timeouts, expected.map(seconds), "{target} {has_route}");
            mesh.assert_says("default/younger:\n    default: Accepted=False Conflicted");
        }
        let others = [":80/", ":81/"]
            .map(|rest| Mesh::new(&objects).timeout(&format!("http://orders.default.svc{rest}")));
        assert_eq!(others, [2, 3].map(seconds));
    }
}

const REFUNDS: &str = "
route:
  allow: { peers: '@web' }
  rules:
    - { match: { path: /refund/terms }, allow: off }
    - { match: { method: POST, path_prefix: /refund }, allow: { peers: '@billing' } }";

#[test]
fn the_first_rule_decides_and_allow_takes_the_rest() {
    let mesh = Mesh::new(&[policy("orders", "Service/orders", REFUNDS)]);
    let pod = mesh.pod("orders");
    for (request, callers) in [
        ("POST :8080/refund/7", "billing"),
        ("POST :8080/refund/terms", "web billing ops stranger"),
        ("GET :8080/refund/7", "web"),
        ("POST :8080/refunds", "web"),
        ("POST :8080/REFUND/", ""),
        ("POST :8080/refund/terms/../7", ""),
    ] {
        assert_eq!(admitted(&pod, request), callers, "{request}");
    }
    assert_eq!(connected(&pod, 82), "web");
    mesh.assert_says("port 82 is carried as TCP, so `rules` do not hold there");
}

#[test]
fn a_rule_covers_the_other_spellings_of_its_path() {
    let rules = "
route:
  rules:
    - { match: { path: /refund.css }, allow: off }
    - { match: { path: /refund }, allow: { peers: '@billing' } }
    - { match: { path_regex: '^/teams/[0-9]+/keys$' }, allow: { peers: '@ops' } }";
    let pod = Mesh::new(&[policy("orders", "Service/orders", rules)]).pod("orders");
    for (request, callers) in [
        ("GET :8080/refund.json", "billing"),
        ("GET :8080/Refund.json/", "billing"),
        ("GET :8080/Teams/7/keys/", "ops"),
        ("HEAD :8080/teams/7/keys.csv", "ops"),
        ("GET :8080/refund.css", "web billing ops stranger"),
        ("GET :8080/refund-policy", "web billing ops stranger"),
    ] {
        assert_eq!(admitted(&pod, request), callers, "{request}");
    }
}

#[test]
fn rules_of_another_policy_restrict_and_open_nothing() {
    let rules = "
route:
  rules:
    - { match: { path: /open }, allow: off }
    - { match: { path_prefix: /admin }, allow: { peers: ['@ops', '@stranger'] } }";
    for target in ["Service/orders", "Service/orders/http", "Namespace/default"] {
        let pod = Mesh::new(&[
            policy(
                "a",
                "Service/orders",
                "route: { allow: { peers: ['@web', '@ops'] } }",
            ),
            policy("b", target, rules),
        ])
        .pod("orders");
        let callers = ["/", "/open", "/admin"].map(|path| admitted(&pod, &format!("GET :8080{path}")));
        assert_eq!(callers, ["web ops", "web ops", "ops"], "{target}");
    }
}

#[test]
fn rules_for_a_service_without_http_hold_for_its_connections() {
    let rules = "route: { rules: [{ match: { path: /admin }, allow: { peers: '@ops' } }] }";
    let mesh = Mesh::new(&[policy("db", "Service/db", rules)]);
    assert_eq!(connected(&mesh.pod("db"), 5432), "ops");
    mesh.assert_says("a caller must pass all `rules`");
    let mesh = Mesh::new(&[policy("all", "Namespace/default", rules)]);
    assert_eq!(connected(&mesh.pod("db"), 5432), CALLERS.join(" "));
    assert_eq!(admitted(&mesh.pod("without-service"), "GET :8080/admin"), "ops");
}

#[test]
fn an_invalid_rule_closes_the_service_and_says_why() {
    for (rules, message) in [
        ("[]", "at least one rule"),
        ("[{ match: { path: /a } }]", "`route.rules[0]`: it needs `allow"),
        (
            "[{ match: { path: /a/* }, allow: off }]",
            "write `path_prefix: /a/`",
        ),
        ("[{ match: { paht: /a }, allow: off }]", "did you mean `path`?"),
        (
            "[{ match: { host: a }, allow: off }]",
            "`route.rules.match.host` is not permitted",
        ),
        ("[{ match: /a, allow: off }]", "must be a block"),
        ("[{ match: { path_regex: '(' }, allow: off }]", "`route.rules[0]`"),
        ("[{ allow: { peers: [] } }]", "must have `peers`"),
        ("[{ allow: { peers: web } }]", "`route.rules[0]`"),
    ] {
        let mesh = Mesh::new(&[policy(
            "orders",
            "Service/orders",
            &format!("route: {{ rules: {rules} }}"),
        )]);
        mesh.assert_says(message);
        assert_eq!(admitted(&mesh.pod("orders"), "GET :8080/"), "", "{rules}");
    }
}

#[test]
fn a_mistake_in_a_timeout_shuts_out_nobody() {
    let mesh = Mesh::new(&[policy(
        "orders",
        "Service/orders",
        "route: { allow: { peers: '@web' }, timeout: soon }",
    )]);
    mesh.assert_says("Accepted=False Invalid");
    assert_eq!(admitted(&mesh.pod("orders"), "GET :8080/"), "web");
}

#[test]
fn keys_that_no_call_can_use_are_named() {
    for service in ["db", "orders-headless"] {
        let mesh = Mesh::new(&[policy(
            "tuning",
            &format!("Service/{service}"),
            "route: { retry: 3 }",
        )]);
        mesh.assert_says("only `allow` and `rules` have an effect");
        assert!(!mesh.callers_get("retry"));
    }
}

#[test]
fn the_allow_of_a_namespace_holds_on_every_port_unless_a_service_has_its_own() {
    let wide = policy("all", "Namespace/default", "route: { allow: { peers: '@ops' } }");
    let mesh = Mesh::new(std::slice::from_ref(&wide));
    assert_eq!(
        mesh.status,
        "BellwetherPolicy default/all:\n    default: Accepted\n"
    );
    for app in ["orders", "db", "without-service"] {
        assert_eq!(admitted(&mesh.pod(app), "GET :8080/"), "ops");
        assert_eq!(connected(&mesh.pod(app), 7777), "ops");
    }
    assert_eq!(
        connected(&sidecar(&mesh.translator, "other", "db"), 5432),
        CALLERS.join(" ")
    );

    let mesh = Mesh::new(&[wide.clone(), policy("orders", "Service/orders", REFUNDS)]);
    let pod = mesh.pod("orders");
    assert_eq!(admitted(&pod, "GET :8080/"), "web");
    assert_eq!(admitted(&pod, "POST :8080/refund"), "billing");
    assert_eq!(
        [82, 83, 7777].map(|port| connected(&pod, port)),
        ["web", "ops", "ops"]
    );
    assert_eq!(connected(&mesh.pod("db"), 7777), "ops");

    let open = Mesh::new(&[wide, policy("db", "Service/db", "route: { allow: off }")]).pod("db");
    assert_eq!(connected(&open, 5432), CALLERS.join(" "));
    assert_eq!(connected(&open, 7777), "ops");
    assert_eq!(admitted(&open, "GET :7777/"), "ops");
}

#[test]
fn a_namespace_gives_its_cluster_keys_to_services_that_lack_them() {
    let mesh = Mesh::new(&[
        policy("all", "Namespace/default", "cluster: { connect_timeout: 7s }"),
        policy("db", "Service/db", "cluster: { connect_timeout: 8s }"),
    ]);
    assert!(mesh.callers_get("\"orders.default:82\": { connect_timeout: \"7s\""));
    assert!(mesh.callers_get("\"db.default:5432\": { connect_timeout: \"8s\""));
}

#[test]
fn a_namespace_takes_no_leader_and_no_policy_from_elsewhere() {
    let mesh = Mesh::new(&[
        policy("leader", "Namespace/default", "cluster: { leader: redis }"),
        policy(
            "foreign",
            "Namespace/other",
            "route: { allow: { peers: '@ops' } }",
        ),
    ]);
    mesh.assert_says("`leader` needs a Service as target, and no Namespace)");
    mesh.assert_says("a policy covers only its own namespace");
    assert!(files(&mesh.translator, "other", "web").is_empty());
}
