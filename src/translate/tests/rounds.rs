//! What a change costs, and what is remembered.

use std::collections::BTreeMap;

use bellwether_translate::{Kind, Objects, Translation, Translator};
use serde_json::{Value, json};

use crate::support::{self, edge, key};

struct Rounds {
    objects: Objects,
    translator: Translator,
    last: Translation,
}

impl Rounds {
    fn new(documents: &[Value]) -> Self {
        let objects = support::objects(documents);
        let mut translator = Translator::new(support::settings());
        let last = translator.translate(&objects, &BTreeMap::new());
        Self {
            objects,
            translator,
            last,
        }
    }

    /// Returns the sections of the files that have changed, and the number of routes that were translated.
    fn put(&mut self, document: &Value) -> (Vec<String>, usize) {
        self.objects.put(support::object(document).expect("a known kind"));
        self.next()
    }

    fn next(&mut self) -> (Vec<String>, usize) {
        let next = self.translator.translate(&self.objects, &BTreeMap::new());
        let before = std::mem::replace(&mut self.last, next);
        let changed = edge(&self.last)
            .files
            .iter()
            .filter(|(name, file)| edge(&before).files.get(*name) != Some(file));
        let sections = changed
            .filter_map(|(name, _)| name.split(['-', '.']).next())
            .map(str::to_owned);
        (sections.collect(), self.translator.routes_translated())
    }
}

fn gateway() -> Vec<Value> {
    let text = "{ kind: Gateway, metadata: { name: edge },
        spec: { gatewayClassName: ours, listeners: [{ name: http, port: 80, protocol: HTTP }] } }";
    support::case("base")
        .into_iter()
        .chain(support::documents(text))
        .collect()
}

fn route(number: usize, path: &Value) -> Value {
    json!({
        "kind": "HTTPRoute",
        "metadata": { "name": format!("r{number}") },
        "spec": {
            "parentRefs": [{ "name": "edge" }],
            "hostnames": [format!("h{number}.example.com")],
            "rules": [{ "matches": [{ "path": path }], "backendRefs": [{ "name": format!("s{number}"), "port": 80 }] }],
        },
    })
}

fn slice(number: usize, address: &str) -> Value {
    json!({
        "kind": "EndpointSlice",
        "metadata": { "name": format!("s{number}"), "labels": { "kubernetes.io/service-name": format!("s{number}") } },
        "ports": [{ "port": 8080 }],
        "endpoints": [{ "addresses": [address] }],
    })
}

fn service(number: usize) -> Value {
    json!({ "kind": "Service", "metadata": { "name": format!("s{number}") }, "spec": { "ports": [{ "port": 80 }] } })
}

#[test]
fn among_5000_routes_a_change_translates_one_and_rewrites_one_file() {
    let each = |number| {
        [
            route(number, &json!({})),
            service(number),
            slice(number, "10.0.0.1"),
        ]
    };
    let documents: Vec<Value> = gateway().into_iter().chain((0..5000).flat_map(each)).collect();
    let mut rounds = Rounds::new(&documents);
    let compiled = support::compile(&support::texts(edge(&rounds.last))).expect("the files compile");
    assert_eq!(
        (compiled.snapshot.routes.len(), compiled.snapshot.clusters.len()),
        (5000, 5000)
    );

    assert_eq!(rounds.next(), (vec![], 0));
    assert_eq!(
        rounds.put(&route(7, &json!({ "value": "/new" }))),
        (vec!["routes".to_owned()], 1)
    );
    assert_eq!(
        rounds.put(&slice(8, "10.0.0.2")),
        (vec!["clusters".to_owned()], 0)
    );
    assert_eq!(
        rounds.put(&json!({ "kind": "Namespace", "metadata": { "name": "new" } })),
        (vec![], 0)
    );
    rounds.objects.remove(&key(Kind::Service, "s9"));
    assert_eq!(
        rounds.next(),
        (vec!["clusters".to_owned(), "routes".to_owned()], 1)
    );
}

#[test]
fn regexes_that_are_too_large_together_cost_only_their_own_routes() {
    let large = |number| json!({ "type": "RegularExpression", "value": format!("/{number}/(?:[a-z]{{100}}){{100}}") });
    let mut documents = gateway();
    documents.extend((0..40).flat_map(|number| [route(number, &large(number)), service(number)]));
    documents.extend([
        route(99, &json!({ "type": "RegularExpression", "value": "/a+" })),
        service(99),
    ]);
    let translation = support::translate(&documents);
    support::compile_all(&translation).expect("the files compile");
    let status = support::describe(&translation);
    assert!(
        status.contains("default/r0:\n    edge: Accepted, ResolvedRefs"),
        "{status}"
    );
    assert!(
        status.contains("default/r99:\n    edge: Accepted, ResolvedRefs"),
        "{status}"
    );
    assert!(status.contains("this is among the largest"), "{status}");
}

#[test]
fn a_listener_whose_certificates_would_fill_the_root_file_is_refused_alone() {
    let names: Vec<String> = (0..1000)
        .map(|number| format!("{}{number}.example.com", "a".repeat(50)))
        .collect();
    let (chain, key) = support::certificate(&names.join(" "));
    let mut documents = gateway();
    let references = vec![json!({ "name": "many" }); 64];
    let listener = json!({ "name": "https", "port": 443, "protocol": "HTTPS", "tls": { "certificateRefs": references } });
    let listeners = &mut documents.last_mut().expect("a Gateway")["spec"]["listeners"];
    listeners.as_array_mut().expect("a list").insert(0, listener);
    documents.push(json!({ "kind": "Secret", "metadata": { "name": "many" }, "stringData": { "tls.crt": chain, "tls.key": key } }));
    let translation = support::translate(&documents);
    let compiled = support::compile(&support::texts(edge(&translation))).expect("the files compile");
    assert!(compiled.snapshot.listener("port-80").is_some());
    assert!(support::describe(&translation).contains("Accepted=False TooManyListeners"));
}

#[test]
fn long_routes_are_continued_in_further_files_in_their_order() {
    let mut documents = gateway();
    for number in 0..40 {
        let mut long = route(number, &json!({ "value": format!("/{}", "a/".repeat(number)) }));
        let headers = (0..16).map(|index| json!({ "name": format!("x-{index}"), "value": "v".repeat(4000) }));
        let filter = json!({ "type": "RequestHeaderModifier", "requestHeaderModifier": { "set": headers.collect::<Value>() } });
        long["spec"]["rules"][0]["filters"] = json!([filter]);
        long["spec"]["hostnames"] = json!([]);
        documents.extend([long, service(number)]);
    }
    let files = support::texts(edge(&support::translate(&documents)));
    assert!(files.contains_key("routes-any-host-3.yaml"));
    let compiled = support::compile(&files).expect("the files compile");
    let names: Vec<String> = compiled
        .snapshot
        .routes
        .iter()
        .map(|route| route.name.to_string())
        .collect();
    assert_eq!(
        names,
        (0..40)
            .rev()
            .map(|number| format!("default/r{number}/0/0"))
            .collect::<Vec<_>>()
    );
}

#[test]
fn a_broken_secret_keeps_its_last_good_content_until_its_grant_is_withdrawn() {
    let text = "
kind: Gateway
metadata: { name: edge }
spec:
  gatewayClassName: ours
  listeners: [{ name: https, port: 443, protocol: HTTPS, tls: { certificateRefs: [{ name: tls, namespace: other }] } }]
---
{ kind: Secret, metadata: { name: tls, namespace: other }, certificate: first.example }
---
kind: ReferenceGrant
metadata: { name: grant, namespace: other }
spec: { from: [{ group: gateway.networking.k8s.io, kind: Gateway, namespace: default }], to: [{ kind: Secret }] }";
    let [gateway, mut secret, grant] = support::documents(text).try_into().expect("three documents");
    let mut documents = support::case("base");
    documents.extend([gateway, secret.clone(), grant.clone()]);
    let mut rounds = Rounds::new(&documents);
    let has_key = |rounds: &Rounds| {
        edge(&rounds.last)
            .files
            .values()
            .any(|file| file.text.contains("PRIVATE KEY"))
    };
    assert!(has_key(&rounds));
    assert_eq!(
        rounds
            .last
            .wanted
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>(),
        ["Secret other/tls"]
    );

    secret["stringData"]["tls.key"] = support::certificate("second.example").1.into();
    assert_eq!(rounds.put(&secret), (vec![], 0));
    assert!(support::describe(&rounds.last).contains("its last good content stays in use"));

    let stored = json!(rounds.translator.last_good_certificates());
    for (uid, is_kept) in [("", true), ("of-a-former-secret", false)] {
        let mut stored = stored[0].clone();
        stored["uid"] = uid.into();
        let mut restarted = Translator::new(support::settings());
        restarted.restore_certificate(&serde_json::from_value(stored).expect("a certificate"));
        let translation = restarted.translate(&rounds.objects, &BTreeMap::new());
        assert_eq!(edge(&translation).files == edge(&rounds.last).files, is_kept);
    }

    rounds
        .objects
        .remove(support::object(&grant).expect("a grant").key());
    rounds.next();
    assert!(!has_key(&rounds) && rounds.last.wanted.is_empty());
    rounds.put(&grant);
    assert!(!has_key(&rounds), "the key has been forgotten");
}

#[test]
fn parameters_that_become_invalid_keep_their_last_good_value() {
    let mut documents = gateway();
    let reference = json!({ "parametersRef": { "group": "", "kind": "ConfigMap", "name": "parameters" } });
    documents.last_mut().expect("a Gateway")["spec"]["infrastructure"] = reference;
    let parameters = |block| json!({ "kind": "ConfigMap", "metadata": { "name": "parameters" }, "data": { "trusted_proxies": block } });
    documents.push(parameters("10.0.0.0/8"));
    let mut rounds = Rounds::new(&documents);
    assert_eq!(rounds.put(&parameters("nonsense")), (vec![], 0));
    assert!(support::describe(&rounds.last).contains("Accepted=False InvalidParameters"));
}

#[test]
fn the_pods_of_a_gateway_sign_cookies_with_one_key_that_no_other_gateway_has() {
    let key = |uid: &str| {
        let mut documents = support::case("http");
        let gateway = documents
            .iter_mut()
            .find(|document| document["kind"] == "Gateway");
        gateway.expect("a Gateway")["metadata"]["uid"] = uid.into();
        let translation = support::translate(&documents);
        let root = &support::edge(&translation).files[bellwether_translate::ROOT_FILE].text;
        let line = root.lines().find(|line| line.contains("session_keys"));
        line.expect("a key").to_owned()
    };
    assert_eq!(key("one"), key("one"));
    assert_ne!(key("one"), key("two"));
}
