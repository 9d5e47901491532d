//! Routes and policies on Services, and what a sidecar makes of their files.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

use bellwether_headers::Headers;
use bellwether_route::RequestView;
use bellwether_snapshot::compile::Compiled;
use bellwether_translate::mesh::Pod;
use bellwether_translate::{Objects, ROOT_FILE, Translation, Translator};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::{properties, support};

/// With defaults that fit no Service, and routes that would open all.
const ROOT: &str = "
identity: { spiffe: 'unix:/run/agent.sock' }
mesh: permissive
listeners:
  in: { address: ':15006', original_destination: true }
  out: { address: ':15001', direction: outbound, original_destination: true }
defaults: { cluster: { health_check: /healthz } }
routes: [{ name: open, match: { port: 8080 }, allow: off }]
include: ['rules-*.yaml', 'service-*.yaml']
";

pub(crate) fn translate(objects: &Objects) -> (Translator, Translation) {
    let mut translator = Translator::new(support::settings());
    translator.enable_mesh();
    let translation = translator.translate(objects, &BTreeMap::new());
    (translator, translation)
}

fn usual() -> (Translator, Translation) {
    translate(&support::objects(&support::case("services")))
}

/// What the pod of this application has once it has called all Services.
pub(crate) fn files(translator: &Translator, namespace: &str, app: &str) -> BTreeMap<String, String> {
    let pod = json!({
        "metadata": { "namespace": namespace, "labels": { "app": app } },
        "spec": { "serviceAccountName": app, "containers": [{ "ports": [{ "name": "web", "containerPort": 8080 }] }] },
    });
    let pod: Pod = serde_json::from_value(pod).expect("a pod");
    let services = translator.services();
    let mut shares = services.shares().clone();
    shares.extend(services.shares_for(&pod));
    let all = shares.into_values().flatten().chain(services.rules_for(&pod));
    all.map(|(name, file)| (name, file.text.to_string())).collect()
}

pub(crate) fn sidecar(translator: &Translator, namespace: &str, app: &str) -> Compiled {
    let mut files = files(translator, namespace, app);
    files.insert(ROOT_FILE.to_owned(), ROOT.to_owned());
    support::compile(&files).unwrap_or_else(|errors| panic!("{errors}"))
}

/// The route of a request, `passed` or `denied`. A request with a `caller` is inbound.
pub(crate) fn outcome(sidecar: &Compiled, request: &str, caller: Option<&str>) -> String {
    let (method, url) = request.split_once(' ').expect("a method");
    let url: http::Uri = url.parse().expect("a URL");
    let snapshot = &sidecar.snapshot;
    let listener = snapshot
        .listener(caller.map_or("out", |_| "in"))
        .expect("a listener")
        .for_url(&url);
    let peer = caller.map(|account| format!("spiffe://test/ns/default/sa/{account}"));
    let view = RequestView {
        host: "any",
        path: &listener.path_to_match(url.path()).expect("a path"),
        query: url.query(),
        method: &method.parse().expect("a method"),
        headers: &Headers::new(),
        client_ip: Ipv4Addr::LOCALHOST.into(),
        is_https: false,
        connection: &listener.described_facts(&url, peer.as_deref()),
    };
    let resolved = listener
        .resolve(snapshot, &view, url.path())
        .ok()
        .filter(|resolved| !resolved.is_denied);
    resolved
        .map_or("denied", |resolved| {
            listener
                .route_at(snapshot, resolved.index)
                .map_or("passed", |route| &route.name)
        })
        .to_owned()
}

/// `BLESS=1` writes the file.
#[test]
fn files_and_status_are_as_recorded() {
    let (translator, translation) = usual();
    let mut texts: Vec<String> = files(&translator, "default", "orders").into_values().collect();
    texts.sort();
    let mut text = support::describe(&translation);
    _ = write!(text, "\n# The sidecar of default/orders\n{}", texts.concat());
    let path = support::folder_of_cases().join("services.txt");
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(&path, &text).expect("a file can be written");
    }
    assert_eq!(std::fs::read_to_string(path).unwrap_or_default(), text);
    assert_eq!(support::compile_all(&translation), Ok(()));
}

#[test]
fn a_consumer_route_replaces_those_of_its_port_in_its_namespace() {
    let (translator, _) = usual();
    for (namespace, route) in [
        ("default", "default/canary/2/0"),
        ("third", "default/canary/2/0"),
        ("other", "other/consumer/0/0"),
    ] {
        let sidecar = sidecar(&translator, namespace, "web");
        assert_eq!(
            outcome(&sidecar, "GET http://orders.default.svc/public", None),
            format!("orders.default/{route}")
        );
        assert_eq!(
            outcome(&sidecar, "GET http://orders.default.svc:81/", None),
            "orders.default/no-route"
        );
        assert_eq!(
            outcome(&sidecar, "GET http://orders-v2.default.svc/", None),
            "passed"
        );
    }
}

#[test]
fn a_route_adds_no_timeout_and_takes_no_defaults_of_a_protocol() {
    let sidecar = sidecar(&usual().0, "default", "web");
    let timed = sidecar
        .snapshot
        .routes
        .iter()
        .filter(|route| route.timeout.is_some() && !route.action.clusters().is_empty());
    assert_eq!(
        Vec::from_iter(timed.map(|route| &*route.name)),
        ["orders.default/default/canary/0/0"]
    );
    assert!(sidecar.plan.probes.is_empty());
}

#[test]
fn a_caller_must_pass_the_policy_of_the_service_and_that_of_its_rule() {
    let sidecar = sidecar(&usual().0, "default", "orders");
    for (method, path, admitted) in [
        ("GET", "/", "web"),
        ("GET", "/x", "web"),
        ("GET", "/public/a", "web billing guest"),
        ("POST", "/refund", "billing"),
        ("GET", "/refund", "web"),
        ("POST", "/REFUND/", ""),
        ("post", "/refund", ""),
        ("POST", "/%72efund", "billing"),
        ("POST", "/public/../refund", ""),
        ("POST", "//refund", ""),
        ("POST", "/public/..%2Frefund", ""),
        ("POST", "/refund;a", ""),
    ] {
        let request = format!("{method} http://pod:8080{path}");
        let passed = ["web", "billing", "guest", "stranger"]
            .into_iter()
            .filter(|caller| outcome(&sidecar, &request, Some(caller)) != "denied");
        assert_eq!(Vec::from_iter(passed).join(" "), admitted, "{request}");
    }
    assert_eq!(
        outcome(&sidecar, "GET http://pod:9000/", Some("stranger")),
        "passed"
    );
}

fn assert_only_billing_refunds(documents: &[Value]) {
    let sidecar = sidecar(&translate(&support::objects(documents)).0, "default", "orders");
    let is_denied = |caller| outcome(&sidecar, "POST http://pod:8080/refund", Some(caller)) == "denied";
    assert_eq!(["web", "billing"].map(is_denied), [true, false]);
}

#[test]
fn a_mistake_in_the_parent_of_a_route_opens_none_of_its_rules() {
    for (key, value) in [
        ("port", json!(8080)),
        ("sectionName", json!("renamed")),
        ("group", json!("core")),
        ("kind", json!("service")),
        ("group", json!("gateway.networking.k8s.io")),
    ] {
        let mut parent = json!({ "group": "", "kind": "Service", "name": "orders" });
        parent[key] = value;
        assert_only_billing_refunds(&with_parents(json!([parent])));
    }
}

fn with_parents(parents: Value) -> Vec<Value> {
    let mut documents = support::case("services");
    let route = documents
        .iter_mut()
        .find(|one| one["metadata"]["name"] == "canary");
    route.expect("the route")["spec"]["parentRefs"] = parents;
    documents
}

#[test]
fn a_policy_says_that_its_route_lacks_a_parent() {
    for parent in [
        json!({ "name": "orders" }),
        json!({ "group": "", "kind": "Service", "name": "odrers" }),
    ] {
        let parents = json!([{ "name": "edge" }, parent]);
        let status = support::describe(&translate(&support::objects(&with_parents(parents))).1);
        assert!(status.contains("so this policy has no effect"), "{status}");
    }
}

#[test]
fn a_narrower_route_opens_no_rule_of_another() {
    let rule = json!({ "matches": [{ "path": { "type": "Exact", "value": "/refund" } }], "backendRefs": [{ "name": "orders", "port": 80 }] });
    let [_, route] = service_with_route("orders", &json!([rule]));
    let mut documents = support::case("services");
    documents.push(route);
    assert_only_billing_refunds(&documents);
}

#[test]
fn an_invalid_allow_closes_its_pods_and_no_others() {
    let (translator, _) = usual();
    for (app, expected) in [("typo", "denied"), ("reports", "denied"), ("leased", "passed")] {
        assert_eq!(
            outcome(
                &sidecar(&translator, "default", app),
                "GET http://pod/",
                Some("web")
            ),
            expected,
            "{app}"
        );
    }
}

#[test]
fn a_password_reaches_only_the_named_pods() {
    let (translator, translation) = usual();
    for (namespace, app, is_named) in [
        ("default", "orders", true),
        ("reports", "any", true),
        ("default", "web", false),
        ("other", "orders", false),
    ] {
        assert_eq!(
            files(&translator, namespace, app)
                .values()
                .any(|text| text.contains("hunter2")),
            is_named
        );
        let tasks = sidecar(&translator, namespace, app).plan.discovery;
        assert_eq!(
            tasks.iter().any(|task| &*task.cluster == "db.default:5432"),
            is_named
        );
    }
    let elsewhere = format!(
        "{translator:?} {translation:?} {:?}",
        support::texts(support::edge(&translation))
    );
    assert!(!elsewhere.contains("hunter2"));
}

#[test]
fn without_a_mesh_a_policy_says_so_and_a_route_is_left_to_others() {
    let status = support::describe(&support::translate(&support::case("services")));
    assert!(status.contains("need a controller with `--mesh`"), "{status}");
    assert!(
        status.contains("HTTPRoute default/canary:\nHTTPRoute"),
        "{status}"
    );
}

fn service_with_route(name: &str, rules: &Value) -> [Value; 2] {
    let parent = json!({ "group": "", "kind": "Service", "name": name });
    [
        json!({ "kind": "Service", "metadata": { "name": name }, "spec": { "ports": [{ "port": 80 }] } }),
        json!({ "kind": "HTTPRoute", "metadata": { "name": name }, "spec": { "parentRefs": [parent], "rules": rules } }),
    ]
}

#[test]
fn a_thousand_shares_compile_together_and_endpoints_translate_nothing() {
    let one = |number| {
        let name = format!("app-{number}");
        service_with_route(&name, &json!([{ "backendRefs": [{ "name": name, "port": 80 }] }]))
    };
    let mut objects = support::objects(&Vec::from_iter((0..1000).flat_map(one)));
    let (mut translator, _) = translate(&objects);
    assert_eq!(
        sidecar(&translator, "default", "web").snapshot.clusters.len(),
        1000
    );
    let before = translator.services();
    let metadata = json!({ "name": "a", "labels": { "kubernetes.io/service-name": "app-1" } });
    objects.put(support::object(&json!({ "kind": "EndpointSlice", "metadata": metadata })).expect("a slice"));
    translator.translate(&objects, &BTreeMap::new());
    assert_eq!(translator.routes_translated(), 0);
    assert!(Arc::ptr_eq(&before, &translator.services()));
}

#[test]
fn a_route_that_is_too_large_harms_only_itself() {
    let path = |number| json!({ "path": { "value": format!("/{number}") } });
    let set = json!({ "set": [{ "name": "a", "value": "a".repeat(50_000) }] });
    let filter = json!({ "type": "RequestHeaderModifier", "requestHeaderModifier": set });
    let rule = json!({ "matches": Vec::from_iter((0..520).map(path)), "filters": [filter], "backendRefs": [{ "name": "large", "port": 80 }] });
    let mut documents = support::case("services");
    documents.extend(service_with_route("large", &json!([rule])));
    let (translator, translation) = translate(&support::objects(&documents));
    assert!(support::describe(&translation).contains("among the largest"));
    assert_eq!(translator.services(), usual().0.services());
}

#[test]
fn the_mesh_manifests_of_the_suite_are_accepted_and_compile() {
    let Some(data) = std::env::var_os("GATEWAY_API_DATA") else {
        return eprintln!("left out: GATEWAY_API_DATA is not set");
    };
    let folder = Path::new(&data).join("conformance");
    let entries = std::fs::read_dir(folder.join("tests/mesh")).expect("the folder of tests");
    for path in entries
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "yaml"))
    {
        let mut objects = Objects::default();
        for path in [&folder.join("mesh/manifests.yaml"), &path] {
            crate::suite::read(path, &mut objects);
        }
        let (translator, translation) = translate(&objects);
        let status = support::describe(&translation);
        assert!(
            status.contains("Accepted,")
                && !status.contains("Accepted=")
                && !status.contains("PartiallyInvalid"),
            "{status}"
        );
        assert!(
            sidecar(&translator, "gateway-conformance-mesh-consumer", "echo")
                .snapshot
                .routes
                .len()
                > 1
        );
    }
}

proptest! {
    #![proptest_config(support::runs(16))]

    #[test]
    fn any_objects_give_files_that_compile_whatever_came_before(damages in properties::damages(4)) {
        let mut documents = support::case("services");
        let (mut translator, _) = usual();
        for (place, value) in &damages {
            properties::damage(&mut documents, *place, value, |_, _| true);
        }
        let objects = support::objects(&documents);
        support::compile_all(&translator.translate(&objects, &BTreeMap::new())).map_err(TestCaseError::fail)?;
        prop_assert_eq!(translator.services(), translate(&objects).0.services());
        sidecar(&translator, "default", "orders");
        sidecar(&translator, "other", "stock");
    }
}

#[test]
fn the_policies_of_two_services_of_a_pod_both_hold() {
    let mut documents = support::case("services");
    let ports = json!([{ "port": 1, "targetPort": 8082 }]);
    let target = json!({ "group": "", "kind": "Service", "name": "second" });
    let route = json!({ "allow": { "peers": ["spiffe://test/ns/default/sa/web", "spiffe://test/ns/default/sa/stranger"] } });
    documents.extend([
json!({ "kind": "Service", "metadata": { "name": "second" }, "spec": { "selector": { "app": "orders" }, "ports": ports } }),
json!({ "kind": "BellwetherPolicy", "metadata": { "name": "second" }, "spec": { "targetRefs": [target], "route": route } }),
]);
    let sidecar = sidecar(&translate(&support::objects(&documents)).0, "default", "orders");
    let outcomes =
        ["web", "billing", "stranger"].map(|caller| outcome(&sidecar, "GET http://pod:8082/", Some(caller)));
    assert_eq!(outcomes, ["passed", "denied", "denied"]);
}
