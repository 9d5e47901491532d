//! Egress policies, from the object to the compiled file of a sidecar.

use std::collections::BTreeMap;

use bellwether_core::egress::{Call, ReceivedName};
use bellwether_snapshot::compile::Compiled;
use bellwether_translate::PolicyReview;
use bellwether_translate::mesh::{Files, Pod};
use serde_json::{Value, json};

use crate::service_policies::policy;
use crate::services::translate;
use crate::support;

fn egress(name: &str, block: &str) -> Value {
    policy(name, "Namespace/default", &format!("egress: {block}"))
}

fn pod(namespace: &str, name: &str) -> Pod {
    serde_json::from_value(json!({ "metadata": { "namespace": namespace, "name": name } })).expect("a pod")
}

fn texts(files: Files) -> BTreeMap<String, String> {
    let text = |(name, file): (String, bellwether_translate::File)| (name, file.text.to_string());
    files.into_iter().map(text).collect()
}

fn files(policies: &[Value], pod: &Pod) -> BTreeMap<String, String> {
    let namespace = json!({ "kind": "Namespace", "metadata": { "name": pod.namespace() } });
    let (translator, _) = translate(&support::objects(&[policies, &[namespace]].concat()));
    texts(translator.sidecar_files().of(pod).expect("files"))
}

fn sidecar(policies: &[Value], pod: &Pod) -> Compiled {
    support::compile(&files(policies, pod)).unwrap_or_else(|errors| panic!("{errors}"))
}

/// Those of three hosts that the pod may call on port 443.
fn permitted(policies: &[Value], pod: &Pod) -> String {
    let sidecar = sidecar(policies, pod);
    let listener = sidecar.snapshot.listener("out").expect("a listener");
    let address = "203.0.113.1:443".parse().expect("an address");
    let is_permitted = |host: &&str| {
        listener.egress.as_ref().is_none_or(|egress| {
            let name = format!("{host}.example");
            let received = [ReceivedName {
                alias: None,
                name: name.as_str().into(),
                foreign_server: None,
            }];
            let call = Call {
                address,
                received: &received,
                shown: Some(&name),
            };
            egress.enforced.judge(call).is_ok()
        })
    };
    Vec::from_iter(["mail", "pay", "other"].into_iter().filter(is_permitted)).join(" ")
}

#[test]
fn a_pod_gets_the_policies_of_its_namespace_and_of_its_workload() {
    let policies = [
        egress("all", "{ allow: [{ hosts: [pay.example] }] }"),
        egress(
            "news",
            "{ workloads: ['news-*'], allow: [{ hosts: ['*.example'] }] }",
        ),
        egress(
            "old",
            "{ workloads: [news-old], deny: [{ hosts: [pay.example] }] }",
        ),
        egress("trial", "{ mode: audit, deny: [{ hosts: ['*'] }] }"),
    ];
    for (namespace, name, expected) in [
        ("default", "orders", "pay"),
        ("default", "news-daily", "mail pay other"),
        ("default", "news-old", "mail other"),
        ("other", "orders", "mail pay other"),
    ] {
        assert_eq!(permitted(&policies, &pod(namespace, name)), expected, "{name}");
    }
}

#[test]
fn a_rule_with_a_route_gives_its_host_a_route_and_opens_no_other_port() {
    let routed =
        "{ allow: [{ hosts: [pay.example], ports: [80], route: { timeout: 2s, circuit_breaker: {} } }] }";
    let (policies, pod) = ([egress("all", routed)], pod("default", "orders"));
    assert!(files(&policies, &pod)["service-outside.yaml"].contains("egress/pay.example:80"));
    assert_eq!(permitted(&policies, &pod), "");
}

#[test]
fn an_invalid_policy_is_refused_and_denies_everything_if_it_is_stored_anyway() {
    for (block, message) in [
        ("{ allow: [{ hosts: ['https://pay.example'] }] }", "is not a host"),
        ("{ allow: [{ hosts: ['${file:/etc/passwd}'] }] }", "is not a host"),
        ("{ allow: [{ hosts: [pay.example], ports: [0] }] }", "1 to 65535"),
        ("{ alow: [] }", "`alow`"),
        ("{ workloads: [orders] }", "needs `allow` or `deny`"),
        ("{ workloads: [Orders], allow: [] }", "not the name of a workload"),
        (
            "{ allow: [{ hosts: [pay.example], route: { timeout: 1s } }] }",
            "needs `ports`",
        ),
        (
            "{ allow: [{ hosts: [pay.example], ports: [80], route: { timeout: soon } }] }",
            "`soon`",
        ),
        (
            "{ allow: [{ hosts: ['*.example'], ports: [80], route: { timeout: 1s } }] }",
            "single names",
        ),
    ] {
        let invalid = egress("wrong", block);
        let refusal = PolicyReview::new(support::object(&invalid).expect("a policy")).err();
        assert!(
            refusal.as_ref().is_some_and(|said| said.contains(message)),
            "{block}: {refusal:?}"
        );
        let policies = [egress("all", "{ allow: [{ hosts: ['*'] }] }"), invalid];
        assert_eq!(permitted(&policies, &pod("default", "orders")), "", "{block}");
    }
    let audit = [egress("wrong", "{ mode: audit, alow: [] }")];
    assert_eq!(permitted(&audit, &pod("default", "orders")), "mail pay other");
}
