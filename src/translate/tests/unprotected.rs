//! The pods that a policy does not protect.

use std::collections::BTreeMap;
use std::sync::Arc;

use bellwether_translate::mesh::Pod;
use bellwether_translate::{Kind, Name};
use serde_json::{Value, json};

use crate::service_policies::policy;
use crate::services::translate;
use crate::support;

const OBJECTS: &str = "
kind: Namespace
metadata: { name: default, labels: { bellwether/mesh: 'true' } }
---
kind: Service
metadata: { name: store }
spec: { selector: { app: store }, ports: [{ port: 80, targetPort: 8080 }] }
---
kind: HTTPRoute
metadata: { name: store }
spec:
  parentRefs: [{ group: '', kind: Service, name: store }]
  rules: [{ backendRefs: [{ name: store, port: 80 }] }]";

const ALLOW: &str = "route: { allow: { peers: '@web' } }";

/// `NAME-N` has the label `app: NAME`. With `excepted` ports, even none, it has an injected sidecar.
fn manifest(name: &str, excepted: Option<&str>) -> Value {
    let mut pod = json!({
        "metadata": { "namespace": "default", "name": name, "labels": { "app": name.split('-').next() } },
        "status": { "podIPs": [{ "ip": "10.0.0.1" }], "conditions": [{ "type": "Ready", "status": "True" }] },
    });
    if let Some(ports) = excepted {
        pod["metadata"]["labels"]["bellwether/mesh"] = json!("true");
        pod["metadata"]["annotations"] =
            json!({ "bellwether/injected": "1", "bellwether/except-ports": ports });
        pod["spec"] = json!({ "initContainers": [{ "name": "bellwether" }] });
    }
    pod
}

fn pod(manifest: Value) -> Arc<Pod> {
    Arc::new(serde_json::from_value(manifest).expect("a pod"))
}

#[test]
fn a_policy_names_the_pods_that_it_covers_and_that_would_not_enforce_it() {
    let selected = "store-0 (no injected sidecar), store-1 (port 8080 is not captured))";
    let all = "other-0 (no injected sidecar), store-0 (no injected sidecar), store-1 (port 9090 is not captured), store-2";
    for (target, spec, expected) in [
        ("Service/store", ALLOW, Some(selected)),
        (
            "Service/store",
            "route: { rules: [{ allow: { peers: '@web' } }] }",
            Some(selected),
        ),
        ("HTTPRoute/store", ALLOW, Some(selected)),
        ("Namespace/default", ALLOW, Some(all)),
        ("Service/store", "route: { retry: 2, allow: off }", None),
    ] {
        let mut documents = support::documents(OBJECTS);
        documents.push(policy("callers", target, spec));
        let mut objects = support::objects(&documents);
        let (mut translator, before) = translate(&objects);
        let pods = [
            ("other-0", None),
            ("store-0", None),
            ("store-1", Some("9090,8080")),
            ("store-2", Some("9090")),
            ("store-3", Some("")),
        ];
        for (name, excepted) in pods {
            let has_changed =
                objects.set_pod(&Name::new("default", name), Some(pod(manifest(name, excepted))));
            assert_eq!(has_changed, name != "store-3", "{name}");
        }
        let translation = translator.translate(&objects, &BTreeMap::new());
        let status = support::describe(&translation);
        let named = status.split_once("Enforced=False UnprotectedPods (these pods admit any caller: ");
        assert_eq!(named.is_some(), expected.is_some(), "{status}");
        assert!(
            named
                .zip(expected)
                .is_none_or(|((_, named), expected)| named.starts_with(expected)),
            "{status}"
        );

        let key = support::key(Kind::BellwetherPolicy, "callers");
        let mut written = policy("callers", target, spec);
        written["status"] = translation.statuses[&key].to_json();
        for (name, _) in pods {
            objects.set_pod(&Name::new("default", name), None);
        }
        let after = translator.translate(&objects, &BTreeMap::new());
        assert_eq!(after.statuses, before.statuses);
        let merged = after.statuses[&key].merge(&support::object(&written).expect("a policy"), "");
        assert!(!json!(merged).to_string().contains("Enforced"));
    }
}

#[test]
fn a_pod_lacks_a_sidecar_only_if_a_restart_would_give_it_one() {
    let files = translate(&support::objects(&support::documents(OBJECTS)))
        .0
        .sidecar_files();
    assert!(files.lacks_sidecar(&pod(manifest("store-0", None))));
    assert!(!files.lacks_sidecar(&pod(manifest("store-0", Some("9090")))));
    for (pointer, value) in [
        ("/metadata/namespace", json!("unlabelled")),
        ("/metadata/labels", json!({ "bellwether/mesh": "false" })),
        ("/metadata/labels", json!({ "bellwether/gateway": "edge" })),
        ("/status", json!({ "phase": "Succeeded" })),
    ] {
        let mut other = manifest("store-0", None);
        *other.pointer_mut(pointer).expect("a field") = value;
        assert!(!files.lacks_sidecar(&pod(other)), "{pointer}");
    }
}
