//! A restriction that cannot work blocks its own paths, and the proxy still accepts the files.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{Value, json};

use crate::service_policies::policy;
use crate::services;
use crate::support::{self, Request};

const GATEWAY: &str = "
kind: Gateway
metadata: { name: edge }
spec: { gatewayClassName: ours, listeners: [{ name: http, port: 80, protocol: HTTP }] }";

/// The type and value of a path, a Service, and the keys of a policy.
type Rule = (&'static str, &'static str, &'static str, &'static str);

const OPEN: &str = "timeout: 5s";
const CLOSED: &str = "allow: 10.0.0.0/8";
const PREFIX: &str = "PathPrefix";
const REGEX: &str = "RegularExpression";

/// One HTTPRoute for each rule, named `r0`, `r1` and so on.
fn documents(rules: &[Rule]) -> Vec<Value> {
    let base = std::fs::read_to_string(support::folder_of_cases().join("base.yaml")).expect("the base");
    let mut all = support::documents(&format!("{base}\n---\n{GATEWAY}"));
    for (index, (kind, path, service, keys)) in rules.iter().enumerate() {
        let rule = json!({ "matches": [{ "path": { "type": kind, "value": path } }], "backendRefs": [{ "name": service, "port": 80 }] });
        all.push(json!({
            "kind": "HTTPRoute",
            "metadata": { "name": format!("r{index}") },
            "spec": { "parentRefs": [{ "name": "edge" }], "rules": [rule] },
        }));
        all.extend(support::documents(&format!(
            "kind: BellwetherPolicy\nmetadata: {{ name: p{index} }}\nspec:\n  \
             targetRefs: [{{ group: gateway.networking.k8s.io, kind: HTTPRoute, name: r{index} }}]\n  route: {{ {keys} }}"
        )));
    }
    all
}

/// The route of each path, as `r0` or `blocked`, and the objects with a report.
fn outcome<const N: usize>(rules: &[Rule], paths: [&'static str; N]) -> ([String; N], Vec<String>) {
    let translation = support::translate(&documents(rules));
    let compiled =
        support::compile(&support::texts(support::edge(&translation))).expect("files that compile");
    let route = |path| {
        let request = Request {
            port: 80,
            method: "GET",
            host: "shop.example",
            path,
            headers: Vec::new(),
            query: Vec::new(),
        };
        match support::route_of(&compiled, &request).expect("a route") {
            name if name.contains("/blocked-") => "blocked".to_owned(),
            name => name.split('/').nth(1).expect("a name").to_owned(),
        }
    };
    let reports = translation
        .events
        .iter()
        .filter(|event| event.reason == "RestrictionCannotWork");
    (
        paths.map(route),
        reports.map(|event| event.object.name.name.to_string()).collect(),
    )
}

#[test]
fn a_restriction_that_cannot_work_blocks_its_paths_and_no_others() {
    for (restricted, open) in [
        ((PREFIX, "/admin/*"), (PREFIX, "/")),
        ((REGEX, "^/admin"), (PREFIX, "/")),
        ((PREFIX, "/admin"), (REGEX, "/.*")),
    ] {
        let rules = [
            (restricted.0, restricted.1, "shop", CLOSED),
            (open.0, open.1, "shop", OPEN),
        ];
        let (routes, reports) = outcome(&rules, ["/admin/users", "/cart"]);
        assert_eq!(
            (routes, reports),
            (["blocked", "r1"].map(str::to_owned), vec!["r0".to_owned()]),
            "{rules:?}"
        );
    }
}

#[test]
fn an_older_open_route_with_the_same_match_does_not_serve_a_protected_path() {
    let rules = [
        (PREFIX, "/admin", "shop", OPEN),
        (PREFIX, "/admin", "shop", CLOSED),
    ];
    assert_eq!(outcome(&rules, ["/admin"]).0, ["blocked"]);
}

#[test]
fn nothing_is_blocked_where_the_restriction_holds_or_its_service_is_out_of_reach() {
    for (rules, route) in [
        (
            [(PREFIX, "/admin", "shop", CLOSED), (PREFIX, "/", "shop", OPEN)],
            "r0",
        ),
        (
            [
                (REGEX, "/admin(/|$)(.*)", "shop", CLOSED),
                (PREFIX, "/", "shop", OPEN),
            ],
            "r0",
        ),
        (
            [
                (PREFIX, "/admin/*", "shop", CLOSED),
                (PREFIX, "/", "shop", CLOSED),
            ],
            "r1",
        ),
        (
            [(PREFIX, "/admin", "idle", CLOSED), (REGEX, "/.*", "shop", OPEN)],
            "r1",
        ),
        (
            [
                (PREFIX, "/admin", "shop", OPEN),
                (PREFIX, "/admin", "idle", CLOSED),
            ],
            "r0",
        ),
    ] {
        assert_eq!(
            outcome(&rules, ["/admin/users"]),
            ([route.to_owned()], Vec::new()),
            "{rules:?}"
        );
    }
}

fn rule() -> impl Strategy<Value = Rule> {
    const PATHS: [(&str, &str); 16] = [
        (REGEX, "(?i)/a/b.*"),
        (REGEX, r".*\.sql"),
        (PREFIX, "/"),
        (PREFIX, "/a"),
        (PREFIX, "/a/b"),
        (PREFIX, "/a/*"),
        (PREFIX, "/a/:id"),
        (PREFIX, "/a-"),
        ("Exact", "/a"),
        ("Exact", "/a/*"),
        (REGEX, ".*"),
        (REGEX, "/a(/.*)?"),
        (REGEX, "^/a"),
        (REGEX, "^/a/b*"),
        (REGEX, "/a/b/[0-9]+"),
        (REGEX, r"\.sql$"),
    ];
    const KEYS: [&str; 5] = [
        OPEN,
        CLOSED,
        "allow: 10.1.0.0/16",
        "rate_limit: { rate: 1/s }",
        "allow: nonsense",
    ];
    (
        select(&PATHS[..]),
        select(&["shop", "idle", "missing"][..]),
        select(&KEYS[..]),
    )
        .prop_map(|((kind, path), service, keys)| (kind, path, service, keys))
}

proptest! {
    #![proptest_config(support::runs(200))]

    #[test]
    fn the_proxy_accepts_the_files_for_any_restrictions(rules in vec(rule(), 2..7)) {
        prop_assert_eq!(support::compile_all(&support::translate(&documents(&rules))), Ok(()));
    }

    #[test]
    fn a_sidecar_accepts_the_rules_of_any_policy(rules in vec((conditions(), select(&CALLERS[..])), 1..6), of_port in select(&CALLERS[..])) {
        let rules = Vec::from_iter(rules.iter().map(|(conditions, allow)| format!("{{ match: {{ {conditions} }}, allow: {allow} }}")));
        let keys = format!("route: {{ allow: {of_port}, rules: [{}] }}", rules.join(", "));
        for target in ["Service/orders", "Namespace/default"] {
            let mut documents = support::documents(MESHED);
            documents.push(policy("orders", target, &keys));
            // This fails the test if the files do not compile.
            services::sidecar(&services::translate(&support::objects(&documents)).0, "default", "orders");
        }
    }
}

const MESHED: &str = "
kind: Service
metadata: { name: orders }
spec: { selector: { app: orders }, ports: [{ port: 80, targetPort: 8080 }] }";
const CALLERS: [&str; 3] = ["off", "{ peers: '@billing' }", "{ peers: ['@billing', '@web'] }"];

fn conditions() -> impl Strategy<Value = String> {
    const PATHS: [&str; 8] = [
        "path_prefix: /a",
        "path_prefix: [/b, /a/b]",
        "path: '/a/:id'",
        "path_prefix: /a-",
        "path_regex: ^/a",
        "path_regex: '^/a/b*'",
        "path_regex: '/a(/.*)?'",
        "path_regex: '/.*'",
    ];
    const OTHERS: [&str; 6] = [
        "",
        "",
        "",
        "method: ANY",
        "headers: { a: { regex: ^b } }",
        "query: { a: b%20c }",
    ];
    (select(&PATHS[..]), select(&OTHERS[..])).prop_map(|(path, other)| format!("{path}, {other}"))
}
