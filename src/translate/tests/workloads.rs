//! The pods and the Service of a Gateway, and what its rules can know about clients.

use std::collections::BTreeMap;

use bellwether_translate::{Name, Translator};
use ipnet::IpNet;
use serde_json::{Value, json};

use crate::support::{self, CONTROLLER, describe, edge, objects, translate};

const GATEWAY: usize = 1;

/// With the parameters of the class, and those of the Gateway.
fn cluster(of_class: &str, own: &str) -> Vec<Value> {
    let text = "kind: GatewayClass
metadata: { name: ours }
spec: { controllerName: CONTROLLER, parametersRef: { group: '', kind: ConfigMap, namespace: default, name: class } }
---
kind: Gateway
metadata: { name: edge }
spec:
  gatewayClassName: ours
  listeners: [{ name: http, protocol: HTTP, port: 80 }]
  infrastructure: { parametersRef: { group: '', kind: ConfigMap, name: own } }
---
{ kind: ConfigMap, metadata: { name: class }, data: { OF_CLASS } }
---
{ kind: ConfigMap, metadata: { name: own }, data: { OWN } }";
    support::documents(
        &text
            .replace("CONTROLLER", CONTROLLER)
            .replace("OF_CLASS", of_class)
            .replace("OWN", own),
    )
}

fn manifests(documents: &[Value]) -> Vec<Value> {
    edge(&translate(documents)).manifests.clone()
}

/// A policy and an Ingress that admit `10.0.0.0/8`.
fn rules_by_address() -> Vec<Value> {
    let rules = "kind: HTTPRoute
metadata: { name: office }
spec: { parentRefs: [{ name: edge }], rules: [{ backendRefs: [{ name: app, port: 80 }] }] }
---
{ kind: Service, metadata: { name: app }, spec: { ports: [{ port: 80 }] } }
---
kind: BellwetherPolicy
metadata: { name: office }
spec: { targetRefs: [{ group: gateway.networking.k8s.io, kind: HTTPRoute, name: office }], route: { allow: [10.0.0.0/8] } }
---
kind: IngressClass
metadata: { name: ours }
spec:
  controller: CONTROLLER
  parameters: { apiGroup: gateway.networking.k8s.io, kind: Gateway, scope: Namespace, namespace: default, name: edge }
---
kind: Ingress
metadata: { name: old, annotations: { nginx.ingress.kubernetes.io/allowlist-source-range: 10.0.0.0/8 } }
spec: { ingressClassName: ours, defaultBackend: { service: { name: app, port: { number: 80 } } } }";
    support::documents(&rules.replace("CONTROLLER", CONTROLLER))
}

#[test]
fn a_rule_by_address_admits_no_node_that_can_be_any_client() {
    let node = json!({ "spec": { "podCIDRs": ["10.244.3.0/24"] }, "status": { "addresses": [{ "address": "10.0.0.7" }] } });
    let pods = support::documents(
        "kind: EndpointSlice
metadata: { name: edge, labels: { kubernetes.io/service-name: edge-bellwether } }
endpoints: [{ addresses: [10.88.2.9], targetRef: { name: edge } }]",
    );
    for (own, admits_nodes) in [("", false), ("external_traffic_policy: Local", true)] {
        let mut all = objects(&[cluster("", own), rules_by_address(), pods.clone()].concat());
        let mut translator = Translator::new(support::settings());
        translator.translate(&all, &BTreeMap::new());
        // So many that they are taken together.
        let others = (0..300).flat_map(|n| {
            [
                format!("10.9.{}.{}", n / 100, n % 100),
                format!("fd00:0:0:{n}::1"),
            ]
        });
        assert!(
            all.set_nodes(
                &others
                    .chain(bellwether_translate::node_addresses(&node))
                    .collect()
            )
        );
        let files = support::texts(edge(&translator.translate(&all, &BTreeMap::new())));
        support::compile(&files).expect("valid files");
        let admits = |address: &str| {
            let address: std::net::IpAddr = address.parse().expect("an address");
            let words = files.values().flat_map(|text| text.split('"'));
            words
                .filter_map(|word| word.parse::<IpNet>().ok())
                .any(|block| block.contains(&address))
        };
        assert_eq!(
            ["10.0.0.7", "10.244.3.1", "10.9.2.99", "10.88.0.1"].map(admits),
            [admits_nodes; 4]
        );
        assert_eq!(
            ["10.0.0.8", "10.244.3.2", "11.0.0.1"].map(admits),
            [true, true, false]
        );
    }
}

#[test]
fn rules_by_address_warn_while_a_node_can_be_the_client() {
    let rules = rules_by_address();
    let mut translator = Translator::new(support::settings());
    for (own, warnings) in [
        ("", 2),
        ("external_traffic_policy: Local", 0),
        ("service_type: NodePort", 2),
        ("service_type: ClusterIP", 0),
        ("trusted_proxies: 192.0.2.1", 2),
        ("trusted_proxies: 192.0.2.1, proxy_protocol: required", 0),
    ] {
        let all = objects(&[cluster("", own), rules.clone()].concat());
        let translation = translator.translate(&all, &BTreeMap::new());
        let text = describe(&translation);
        assert_eq!(
            text.matches("external_traffic_policy").count(),
            warnings,
            "{own}: {text}"
        );
        assert!(
            !translation
                .events
                .iter()
                .any(bellwether_translate::Event::is_fault),
            "{text}"
        );
    }
}

#[test]
fn a_refused_address_leaves_the_last_good_one() {
    let mut documents = cluster("", "");
    let mut translator = Translator::new(support::settings());
    for address in [
        json!({ "value": "192.0.2.7" }),
        json!({ "type": "Hostname", "value": "a.test" }),
    ] {
        documents[GATEWAY]["spec"]["addresses"] = json!([address]);
        let translation = translator.translate(&objects(&documents), &BTreeMap::new());
        assert_eq!(
            edge(&translation).manifests[1]["spec"]["loadBalancerIP"],
            "192.0.2.7"
        );
    }
    assert!(translate(&documents).gateways.is_empty());
}

#[test]
fn the_status_says_why_no_pod_is_made() {
    let mut translator = Translator::new(support::settings());
    translator.set_pod_failures([(Name::new("default", "edge"), "failed quota".to_owned())].into());
    let translation = translator.translate(&objects(&cluster("", "")), &BTreeMap::new());
    assert!(describe(&translation).contains("no pod is ready: failed quota"));
}

#[test]
fn only_a_new_service_gets_both_families() {
    let mut documents = cluster("", "");
    assert_eq!(
        manifests(&documents)[1]["spec"]["ipFamilyPolicy"],
        "PreferDualStack"
    );
    documents.extend(support::documents(
        "{ kind: Service, metadata: { name: edge-bellwether }, spec: { ipFamilyPolicy: SingleStack } }",
    ));
    assert_eq!(manifests(&documents)[1]["spec"]["ipFamilyPolicy"], "SingleStack");
}

#[test]
fn a_limit_reaches_all_containers() {
    let all = manifests(&cluster("", "memory_limit: 0.125Gi, cpu_limit: '4'"));
    for index in [0, 1] {
        let container = &all[2]["spec"]["template"]["spec"]["initContainers"][index];
        assert_eq!(
            container["resources"]["limits"],
            json!({ "cpu": "500m", "memory": "0.125Gi" })
        );
    }
}

#[test]
fn a_class_patches_pod_and_service() {
    let patches = "pod_patch: 'spec: { topologySpreadConstraints: null, containers: [{ name: bellwether, env: [{ name: A, value: b }] }] }', \
        service_patch: 'spec: { ports: [{ name: tcp-80, nodePort: 30080 }, { name: tcp-443, nodePort: 30443 }] }'";
    let all = manifests(&cluster(patches, ""));
    let port =
        json!({ "name": "tcp-80", "protocol": "TCP", "port": 80, "targetPort": 80, "nodePort": 30080 });
    assert_eq!(all[1]["spec"]["ports"], json!([port]));
    let pod = &all[2]["spec"]["template"]["spec"];
    assert_eq!(pod.get("topologySpreadConstraints"), None);
    assert_eq!(pod["containers"][0]["env"][2]["value"], "b");

    for (of_class, own, expected) in [
        ("", patches, "only a GatewayClass"),
        (
            "pod_patch: 'nodeSelector: { a: b }'",
            "",
            "it can have the blocks",
        ),
        ("pod_patch: 'spec: { tolerations: all }'", "", "invalid type"),
        (
            "service_patch: 'metadata: { name: other }'",
            "",
            "it can have the blocks",
        ),
        (
            "service_patch: 'spec: { selector: null }'",
            "",
            "`spec.selector` is set by",
        ),
    ] {
        let text = describe(&translate(&cluster(of_class, own)));
        assert!(text.contains(expected), "{text}");
    }
}
