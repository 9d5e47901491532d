//! A policy on a rule of a route, while others change or delete that route.

use bellwether_translate::Kind;
use serde_json::{Value, json};

use crate::service_policies::{admitted, policy};
use crate::services::{outcome, sidecar, translate};
use crate::support;

const ANYBODY: &str = "web billing ops stranger";

const SERVICES: &str = "
kind: Service
metadata: { name: orders }
spec: { selector: { app: orders }, ports: [{ port: 80, targetPort: 8080 }] }
---
kind: Service
metadata: { name: canary }
spec: { selector: { app: canary }, ports: [{ port: 80, targetPort: 8080 }] }";

const ROUTE: &str = "
kind: HTTPRoute
metadata: { name: orders }
spec:
  parentRefs: [{ group: '', kind: Service, name: orders }]
  rules:
    - { name: refunds, matches: [{ path: { value: /refund } }], backendRefs: [{ name: orders, port: 80 }] }
    - { matches: [{ path: { value: /refund/terms } }], backendRefs: [{ name: orders, port: 80 }] }
    - { backendRefs: [{ name: orders, port: 80 }] }";

struct Cluster {
    route: Option<Value>,
    policy: Value,
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self {
            route: support::documents(ROUTE).pop(),
            policy: policy(
                "refunds",
                "HTTPRoute/orders/refunds",
                "route: { allow: { peers: '@billing' } }",
            ),
        };
        cluster.settle();
        cluster
    }

    fn documents(&self) -> Vec<Value> {
        let mut documents = support::documents(SERVICES);
        documents.extend(self.route.iter().chain([&self.policy]).cloned());
        documents
    }

    /// As a new controller, which writes the status of the policy. Returns all status.
    fn settle(&mut self) -> String {
        let objects = support::objects(&self.documents());
        let (_, translation) = translate(&objects);
        let key = support::key(Kind::BellwetherPolicy, "refunds");
        if let Some(status) = translation.statuses[&key].merge(objects.get(&key).expect("the policy"), "") {
            self.policy["status"] = status;
        }
        support::describe(&translation)
    }

    fn change(&mut self, pointer: &str, key: &str, value: Value) {
        let route = self.route.as_mut().expect("a route");
        route.pointer_mut(pointer).expect("a place")[key] = value;
    }

    fn callers<const N: usize>(&self, app: &str, paths: [&str; N]) -> [String; N] {
        let pod = sidecar(&translate(&support::objects(&self.documents())).0, "default", app);
        paths.map(|path| admitted(&pod, &format!("POST :8080{path}")))
    }

    #[track_caller]
    fn assert_guards(&self, app: &str) {
        assert_eq!(
            self.callers(app, ["/refund/7", "/refund/terms", "/"]),
            ["billing", ANYBODY, ANYBODY]
        );
    }
}

#[test]
fn a_guard_outlasts_its_route_its_rule_and_its_parent() {
    let changes: [fn(&mut Cluster); 3] = [
        |cluster| cluster.route = None,
        |cluster| cluster.change("/spec/rules/0", "name", json!("renamed")),
        |cluster| cluster.change("/spec/parentRefs/0", "name", json!("another")),
    ];
    for change in changes {
        let mut cluster = Cluster::new();
        cluster.assert_guards("orders");
        change(&mut cluster);
        for _restart in 0..2 {
            cluster.assert_guards("orders");
            let status = cluster.settle();
            assert!(
                status.contains("stay restricted") && !status.contains("closed"),
                "{status}"
            );
        }
        cluster.policy["spec"]["route"]["allow"]["peers"] = json!("spiffe://test/ns/default/sa/ops");
        assert_eq!(cluster.callers("orders", ["/refund"]), ["ops"]);

        cluster.policy["status"] = Value::Null;
        assert_ne!(
            cluster.callers("orders", ["/refund"]),
            ["ops"],
            "only the status knows the rule"
        );
    }
}

#[test]
fn a_guard_follows_a_route_that_is_back_and_ends_with_its_target() {
    let mut cluster = Cluster::new();
    let route = cluster.route.take();
    cluster.settle();
    cluster.route = route;
    cluster.change("/spec/rules/0/matches/0/path", "value", json!("/repay"));
    assert!(!cluster.settle().contains("False"));
    assert_eq!(
        cluster.callers("orders", ["/refund", "/repay"]),
        [ANYBODY, "billing"]
    );

    cluster.policy["spec"]["targetRefs"][0]["name"] = json!("another");
    cluster.settle();
    assert_eq!(cluster.callers("orders", ["/repay"]), [ANYBODY]);
    assert_eq!(cluster.policy["status"].get("guarded"), None);
}

/// Later versions must read this.
#[test]
fn the_status_lists_the_guarded_requests_after_their_exceptions() {
    let target = json!({ "group": "gateway.networking.k8s.io", "kind": "HTTPRoute", "name": "orders", "sectionName": "refunds" });
    let requests = json!([{ "match": { "path_prefix": "/refund/terms" }, "except": true }, { "match": { "path_prefix": "/refund" } }]);
    assert_eq!(
        Cluster::new().policy["status"]["guarded"],
        json!([{ "targetRef": target, "service": "orders", "port": 80, "requests": requests }])
    );
}

#[test]
fn a_rule_that_never_existed_closes_its_route() {
    let mut cluster = Cluster::new();
    cluster.policy["spec"]["targetRefs"][0]["sectionName"] = json!("refnuds");
    for _round in 0..2 {
        assert_eq!(cluster.callers("orders", ["/refund", "/"]), ["", ""]);
        cluster.settle();
    }
}

#[test]
fn a_damaged_status_opens_nothing_that_it_still_lists() {
    let mut cluster = Cluster::new();
    cluster.route = None;
    for requests in cluster.policy["status"]["guarded"][0]["requests"]
        .as_array_mut()
        .expect("a list")
    {
        requests["match"]["host"] = json!("any");
    }
    assert_eq!(
        cluster.callers("orders", ["/refund", "/refund/terms"]),
        ["billing", "billing"]
    );
}

#[test]
fn a_canary_with_other_labels_gets_the_guard() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.callers("canary", ["/refund"]), [ANYBODY]);
    let backends = json!([{ "name": "orders", "port": 80 }, { "name": "canary", "port": 80, "weight": 0 }]);
    cluster.change("/spec/rules/0", "backendRefs", backends);
    assert!(!cluster.settle().contains("False"));
    cluster.assert_guards("orders");
    cluster.assert_guards("canary");
    let caller = sidecar(
        &translate(&support::objects(&cluster.documents())).0,
        "default",
        "billing",
    );
    let route = outcome(&caller, "POST http://orders.default.svc/refund", None);
    let taken = caller.snapshot.routes.iter().find(|one| *one.name == *route);
    assert_eq!(taken.expect("a route").action.clusters().len(), 1);
}

#[test]
fn a_guard_holds_for_what_the_filters_make_of_a_request() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.callers("orders", ["/v2/repay/7"]), [ANYBODY]);
    let path = json!({ "type": "ReplacePrefixMatch", "replacePrefixMatch": "/v2/repay" });
    let filters = json!([{ "type": "URLRewrite", "urlRewrite": { "path": path } }]);
    cluster.change("/spec/rules/0", "filters", filters);
    assert!(!cluster.settle().contains("False"));
    cluster.assert_guards("orders");
    assert_eq!(
        cluster.callers("orders", ["/v2/repay/7", "/v2"]),
        ["billing", ANYBODY]
    );

    let mut cluster = Cluster::new();
    cluster.change(
        "/spec/rules/0/matches/0",
        "headers",
        json!([{ "name": "X-Kind", "value": "a" }]),
    );
    assert_eq!(cluster.callers("orders", ["/refund"]), [ANYBODY]);
    let filters =
        json!([{ "type": "RequestHeaderModifier", "requestHeaderModifier": { "remove": ["x-kind"] } }]);
    cluster.change("/spec/rules/0", "filters", filters);
    cluster.assert_guards("orders");
}

#[test]
fn a_star_in_a_guarded_path_blocks_the_paths_that_it_means() {
    let mut cluster = Cluster::new();
    assert!(!cluster.settle().contains("blocked"));
    cluster.change("/spec/rules/0/matches/0/path", "value", json!("/refund/*"));
    assert!(
        cluster
            .settle()
            .contains("those with `path_regex: \"/refund(/.*)?\"` are blocked")
    );
    assert_eq!(
        cluster.callers("orders", ["/refund/7", "/refund/terms", "/cart"]),
        ["", ANYBODY, ANYBODY]
    );
}

#[test]
fn a_guarded_path_below_an_open_regex_is_blocked() {
    let mut cluster = Cluster::new();
    let regex = json!([{ "path": { "type": "RegularExpression", "value": "/.*" } }]);
    cluster.change("/spec/rules/2", "matches", regex);
    assert!(cluster.settle().contains("a rule with higher precedence"));
    assert_eq!(cluster.callers("orders", ["/refund/7", "/cart"]), ["", ANYBODY]);
}
