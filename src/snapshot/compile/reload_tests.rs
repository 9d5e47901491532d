//! Routes and clusters that a reload keeps, and those that it replaces.

use std::sync::Arc;

use super::compile_next;
use super::tests::{compiled, read, registry};
use crate::Snapshot;

const BEFORE: &str = "\
listeners: { web: 127.0.0.1:8080 }
policies: { named: { max_in_flight: 7 } }
routes:
  - { name: a, match: { path_prefix: /a }, cluster: one }
  - name: b
    match: { path_regex: '/b.+' }
    weighted_clusters: { two: 3, three: 1 }
    policy: named
    rewrite: { regex: { pattern: '/x(.*)', substitution: '/y' } }
    request_headers: { set: { x-colour: red } }
    rate_limit: { rate: 10/s, key: client_ip }
    allow: 10.0.0.0/8
    retry: 2
    circuit_breaker: { scope: cluster, min_requests: 30 }
  - { name: c, match: { path: /c }, direct_response: { body: hello } }
clusters:
  one: { endpoints: [127.0.0.1:9001] }
  two: { endpoints: [{ address: 127.0.0.1:9002, weight: 5 }], load_balancing: round_robin }
  three: { endpoints: [127.0.0.1:9003], tls: { server_name: x.test, insecure_skip_verify: true } }
";

fn before_and_after(from: &str, to: &str) -> (Snapshot, Snapshot) {
    assert!(BEFORE.contains(from), "{from}");
    let registry = registry();
    let before = compiled(BEFORE, &registry, 1).snapshot;
    let document = read(&BEFORE.replace(from, to));
    let after = compile_next(&document, &registry, &before, &mut document.diagnostics.clone());
    (before, after.expect(to).snapshot)
}

/// Names of the routes and clusters that are new objects after an edit.
fn replaced(from: &str, to: &str) -> String {
    fn new<'a, T>(before: &[Arc<T>], after: &'a [Arc<T>]) -> impl Iterator<Item = &'a Arc<T>> {
        after
            .iter()
            .filter(|new| !before.iter().any(|old| Arc::ptr_eq(old, new)))
    }
    let (before, after) = before_and_after(from, to);
    let routes = new(&before.routes, &after.routes).map(|route| &*route.name);
    let clusters = new(&before.clusters, &after.clusters).map(|cluster| &*cluster.name);
    routes.chain(clusters).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_line_above_changes_the_positions_of_routes_and_nothing_else() {
    let (before, after) = before_and_after("routes:", "\nroutes:");
    assert_eq!(before.origin(&before.routes[0]), "bellwether.yaml:4");
    assert_eq!(after.origin(&before.routes[0]), "bellwether.yaml:5");
    assert_eq!(replaced("routes:", "\nroutes:"), "");
}

#[test]
fn only_the_edited_route_or_cluster_is_replaced() {
    for (from, to, names) in [
        ("cluster: one", "cluster: one, timeout: 3s", "a"),
        ("cluster: one", "cluster: two", "a"),
        ("/a", "/other", "a"),
        ("/b.+", "/b.*", "b"),
        ("two: 3", "two: 4", "b"),
        ("/x(.*)", "/z(.*)", "b"),
        ("'/y'", "'/z'", "b"),
        ("red", "blue", "b"),
        ("10/s", "11/s", "b"),
        ("0.0/8", "0.0/16", "b"),
        ("retry: 2", "retry: 3", "b"),
        ("requests: 30", "requests: 31", "b"),
        ("hello", "bye", "c"),
        ("9001", "9011", "one"),
        ("9001]", "9001, 127.0.0.1:9011]", "one"),
        ("9001]", "9001], protocol: http2", "one"),
        ("weight: 5", "weight: 6", "two"),
        ("round_robin", "random", "two"),
        ("x.test", "y.test", "three"),
    ] {
        assert_eq!(replaced(from, to), names, "{to}");
    }
}

#[test]
fn a_change_elsewhere_replaces_all_that_depends_on_it() {
    for (from, to, names) in [
        ("max_in_flight: 7", "max_in_flight: 8", "b"),
        (
            "routes:",
            "defaults: { route: { timeout: 3s } }\nroutes:",
            "a b c",
        ),
        (
            "routes:",
            "defaults: { cluster: { connect_timeout: 2s } }\nroutes:",
            "one two three",
        ),
        ("9001]", "9001], sticky: {}", "a one"),
        ("9001]", "9001], leader: { preset: patroni }", "a one"),
        (
            "cluster: one",
            "cluster: one, circuit_breaker: { scope: endpoint }",
            "a one",
        ),
        // Routes refer to clusters by their position.
        (
            "  two: {",
            "  new: { endpoints: [127.0.0.1:9004] }\n  two: {",
            "b new",
        ),
    ] {
        assert_eq!(replaced(from, to), names, "{to}");
    }
}

#[test]
fn equal_settings_are_stored_once() {
    let snapshot = compiled(BEFORE, &registry(), 1).snapshot;
    assert!(Arc::ptr_eq(
        &snapshot.clusters[0].settings,
        &snapshot.clusters[2].settings
    ));
    let retry = |index: usize| snapshot.routes[index].retry.as_ref().unwrap();
    assert!(Arc::ptr_eq(retry(0), retry(2)) && !Arc::ptr_eq(retry(0), retry(1)));
}
