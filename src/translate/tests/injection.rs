//! The patch for a pod, and what the webhooks refuse.

use bellwether_translate::mesh::{Identity, Injector, PodFacts, check_pod, check_workload};
use bellwether_translate::workload::PodSettings;
use serde_json::{Value, json};

use crate::{sidecar_files, support};

fn yaml(text: &str) -> Value {
    support::documents(text).remove(0)
}

fn pod(metadata: &str, spec: &str, container: &str) -> Value {
    yaml(&format!(
        "{{ metadata: {{ {metadata} }}, spec: {{ containers: [{{ name: app, {container} }}], {spec} }} }}"
    ))
}

fn inject_with(pod: &Value, of_namespace: &str, limits: &str, identity: Identity) -> Result<Value, String> {
    let settings = PodSettings {
        image_pull_secrets: vec!["registry".to_owned()],
        ..PodSettings::default()
    };
    let resources = yaml("{ requests: { cpu: 50m, memory: 32Mi }, limits: { memory: 256Mi } }");
    let (files, _) = sidecar_files::round(&mut sidecar_files::translator(), of_namespace, None);
    let limits = [yaml(&format!("{{ {limits} }}"))];
    let operations = Injector::new(settings, &resources, identity)?.patch(
        pod,
        "shop",
        &files,
        &limits,
        &PodFacts::default(),
    )?;
    Ok(apply(pod, &operations))
}

fn apply(pod: &Value, operations: &[Value]) -> Value {
    let mut patched = pod.clone();
    for operation in operations {
        let path = operation["path"].as_str().expect("a path").split('/').skip(1);
        *path.fold(&mut patched, |place, key| &mut place[key]) = operation["value"].clone();
    }
    patched
}

fn inject(pod: &Value) -> Result<Value, String> {
    inject_with(pod, "", "", Identity::default())
}

fn names(list: &Value) -> Vec<&Value> {
    list.as_array()
        .into_iter()
        .flatten()
        .map(|item| &item["name"])
        .collect()
}

fn variable<'a>(pod: &'a Value, name: &str) -> &'a Value {
    let all = pod["spec"]["initContainers"][1]["env"]
        .as_array()
        .expect("variables");
    &all.iter()
        .find(|variable| variable["name"] == name)
        .expect("the variable")["value"]
}

#[test]
fn the_sidecar_starts_first_and_knows_the_probes() {
    let spec =
        "serviceAccountName: orders, initContainers: [{ name: migrate }], imagePullSecrets: [{ name: own }]";
    let probes = "ports: [{ name: db, containerPort: 5432 }], startupProbe: { tcpSocket: { port: db } }, \
        readinessProbe: { httpGet: { port: 80, path: '/$(a)' } }, livenessProbe: { tcpSocket: { host: other, port: 1 } }";
    let meshed = inject(&pod("", spec, probes)).expect("a patch");
    let spec = &meshed["spec"];
    assert_eq!(
        names(&spec["initContainers"]),
        ["bellwether-capture", "bellwether", "migrate"]
    );
    assert_eq!(names(&spec["imagePullSecrets"]), ["own", "registry"]);
    assert_eq!(variable(&meshed, "BELLWETHER_WORKLOAD"), "shop/orders");
    assert_eq!(variable(&meshed, "BELLWETHER_PROBES"), "tcp:5432 http:80:/$$(a)");
    assert_eq!(
        spec["containers"][0]["startupProbe"],
        yaml("httpGet: { path: '/readyz?port=5432', port: 9901 }")
    );
    assert_eq!(
        spec["containers"][0]["livenessProbe"]["tcpSocket"]["host"],
        "other"
    );
}

#[test]
fn a_pod_that_comes_again_keeps_the_changes_of_others() {
    let mut meshed = inject(&pod("", "", "")).expect("a patch");
    meshed["spec"]["initContainers"][1]["image"] = json!("mirror/bellwether");
    assert_eq!(inject(&meshed).as_ref(), Ok(&meshed));

    meshed["metadata"] = json!({});
    meshed["spec"]["containers"][0]["readinessProbe"] = yaml("grpc: { port: 9000 }");
    let copy = inject(&meshed).expect("a patch");
    assert_eq!(names(&copy["spec"]["initContainers"]).len(), 2);
    assert_eq!(copy["metadata"]["labels"]["bellwether/mesh"], "true");
    assert!(copy["metadata"]["annotations"]["bellwether/injected"].is_string());
    assert_eq!(variable(&copy, "BELLWETHER_PROBES"), "grpc:9000");
}

#[test]
fn the_sidecar_moves_ahead_of_init_containers_that_later_webhooks_add() {
    let mut meshed = inject(&pod("", "initContainers: [{ name: migrate }]", "")).expect("a patch");
    let containers = meshed["spec"]["initContainers"].as_array_mut().expect("a list");
    containers.insert(1, yaml("name: agent"));
    containers.insert(0, yaml("name: secrets"));
    let warnings = check_pod(&meshed, &Value::Null, true).expect("only warnings");
    assert!(
        warnings.len() == 2 && warnings[0].contains("secrets"),
        "{warnings:?}"
    );

    let again = inject(&meshed).expect("a patch");
    assert_eq!(
        names(&again["spec"]["initContainers"]),
        ["bellwether-capture", "bellwether", "secrets", "agent", "migrate"]
    );
    assert_eq!(check_pod(&again, &Value::Null, true), Ok(Vec::new()));
}

#[test]
fn with_cni_the_plugin_and_an_unprivileged_container_get_the_same_rules() {
    let mut injector =
        Injector::new(PodSettings::default(), &json!({}), Identity::default()).expect("an injector");
    injector.enable_cni();
    let (files, _) = sidecar_files::round(&mut sidecar_files::translator(), "", None);
    let inject = |pod: &Value, key: &str| {
        let facts = PodFacts {
            probe_key: Some(key.to_owned()),
            ..PodFacts::default()
        };
        apply(
            pod,
            &injector.patch(pod, "shop", &files, &[], &facts).expect("a patch"),
        )
    };
    let annotations =
        "annotations: { bellwether/except-networks: '10.0.0.1, fd00::/8', bellwether/capture-rules: stale }";
    let meshed = inject(&pod(annotations, "", ""), "first");
    let rules = "--inbound 15006 --outbound 15001 --except-user 64102 --except-port 9901 \
        --except-network 10.0.0.1 --except-network fd00::/8";
    let capture = &meshed["spec"]["initContainers"][0];
    assert_eq!(
        meshed["metadata"]["annotations"]["bellwether/capture-rules"],
        rules
    );
    assert_eq!(capture["env"][1]["value"], rules);
    assert_eq!(capture["securityContext"]["capabilities"], yaml("drop: [ALL]"));
    assert_eq!(variable(&meshed, "BELLWETHER_PROBE_KEY"), "first");
    assert_eq!(inject(&meshed, "second"), meshed);
}

#[test]
fn some_pods_of_a_labelled_namespace_stay_as_they_are() {
    let own_sidecar = "initContainers: [{ name: bellwether-capture }, { name: bellwether }]";
    for (metadata, spec, warnings) in [
        ("labels: { bellwether/mesh: 'false' }", "", 0),
        ("labels: { bellwether/gateway: edge }", "", 0),
        ("labels: { bellwether/mesh: 'true' }", own_sidecar, 0),
        ("", "hostNetwork: true", 1),
        ("", "os: { name: windows }", 1),
    ] {
        let pod = pod(metadata, spec, "");
        assert_eq!(inject(&pod).as_ref(), Ok(&pod));
        assert_eq!(
            check_pod(&pod, &Value::Null, true).map(|all| all.len()),
            Ok(warnings)
        );
    }
    assert!(check_pod(&pod("", "", ""), &Value::Null, true).is_err());
}

#[test]
fn a_mistake_is_refused_in_a_pod_and_in_a_changed_template() {
    for (metadata, spec, container, message) in [
        (
            "labels: { bellwether/mesh: enabled }",
            "",
            "",
            "\"true\" or \"false\"",
        ),
        (
            "labels: { bellwether/mesh: 'true' }",
            "hostNetwork: true",
            "",
            "whole node",
        ),
        ("labels: { bellwether/mode: strict }", "", "", "not a label"),
        (
            "annotations: { bellwether/except-port: '1' }",
            "",
            "",
            "mean bellwether/except-ports",
        ),
        (
            "annotations: { bellwether/except-ports: '70000' }",
            "",
            "",
            "numbers",
        ),
        (
            "annotations: { bellwether/except-networks: db }",
            "",
            "",
            "addresses",
        ),
        (
            "annotations: { bellwether/plain-text: db }",
            "",
            "",
            "NAME.NAMESPACE",
        ),
        ("annotations: { bellwether/cpu-limit: lots }", "", "", "quantity"),
        ("", "securityContext: { runAsUser: 64102 }", "", "another user"),
        ("", "initContainers: [{ name: bellwether }]", "", "rename"),
        ("", "", "ports: [{ containerPort: 9901 }]", "another one"),
    ] {
        let pod = pod(metadata, spec, container);
        let refusal = inject(&pod).expect_err(message);
        assert!(refusal.contains(message), "{refusal}");
        let job = json!({ "spec": { "jobTemplate": { "spec": { "template": pod } } } });
        assert_eq!(check_workload(&job, &Value::Null, true), Err(refusal));
        assert_eq!(check_workload(&job, &job, true), Ok(Vec::new()));
    }
    assert!(
        inject(&pod(
            "",
            "volumes: [{ name: bellwether-config, configMap: { name: own } }]",
            ""
        ))
        .is_err()
    );
}

#[test]
fn only_the_mode_of_a_running_pod_can_change() {
    let old = inject(&pod("", "", "")).expect("a patch");
    for (part, key, value, is_allowed) in [
        ("annotations", "bellwether/mode", "strict", true),
        ("annotations", "bellwether/mode", "stirct", false),
        ("annotations", "bellwether/except-ports", "80", false),
        ("labels", "bellwether/mesh", "false", false),
    ] {
        let mut new = old.clone();
        new["metadata"][part][key] = json!(value);
        assert_eq!(check_pod(&new, &old, true).is_ok(), is_allowed, "{key}: {value}");
    }
}

#[test]
fn a_namespace_is_judged_by_what_changes() {
    let injector =
        Injector::new(PodSettings::default(), &json!({}), Identity::default()).expect("an injector");
    for metadata in [
        "annotations: { bellwether/mode: STRICT }",
        "annotations: { bellwether/except-ports: '80' }",
        "annotations: { bellwether/mesh: 'true' }",
        "labels: { bellwether/mode: strict }",
        "name: system, labels: { bellwether/mesh: 'true' }",
    ] {
        let namespace = yaml(&format!("metadata: {{ {metadata} }}"));
        assert!(
            injector
                .check_namespace(&namespace, &Value::Null, "system")
                .is_err(),
            "{metadata}"
        );
        assert!(
            injector.check_namespace(&namespace, &namespace, "system").is_ok(),
            "{metadata}"
        );
    }
}

#[test]
fn resources_fit_the_pod_and_its_namespace() {
    let limited = "resources: { requests: { cpu: 10m }, limits: { cpu: 200m } }";
    let guaranteed = "resources: { limits: { cpu: '2', memory: '1e9' } }";
    let ratio = "type: Container, maxLimitRequestRatio: { cpu: '2', memory: '2' }";
    let range = "type: Container, min: { cpu: 100m }, max: { memory: 128Mi }";
    // Request and limit of CPU, then of memory.
    for (spec, container, annotations, limits, expected) in [
        ("", "", "", "", "50m - 32Mi 256Mi"),
        ("", limited, "", "", "50m 200m 32Mi 256Mi"),
        ("", guaranteed, "", "", "500m 500m 256Mi 256Mi"),
        (
            "",
            guaranteed,
            "bellwether/cpu-request: 80m",
            "",
            "80m 80m 256Mi 256Mi",
        ),
        ("", limited, "", ratio, "100m 200m 128Mi 256Mi"),
        ("", "", "", range, "100m - 32Mi 128Mi"),
        (
            "",
            limited,
            "",
            "type: Pod, max: { cpu: 320m }",
            "50m 120m 32Mi 256Mi",
        ),
        (
            "",
            "",
            "bellwether/memory-request: 1Gi, bellwether/cpu-limit: 20m",
            "",
            "20m 20m 1024Mi 1024Mi",
        ),
        (limited, "", "", "", "- - - -"),
    ] {
        let meshed = inject_with(
            &pod("", spec, container),
            annotations,
            limits,
            Identity::default(),
        )
        .expect("a patch");
        for added in meshed["spec"]["initContainers"].as_array().expect("containers") {
            let of = |name| {
                ["requests", "limits"].map(|kind| added["resources"][kind][name].as_str().unwrap_or("-"))
            };
            assert_eq!([of("cpu"), of("memory")].concat().join(" "), expected);
        }
    }
}

#[test]
fn only_the_sidecar_gets_the_socket_of_an_agent() {
    assert!(Identity::of_agent(&yaml("cis: { driver: csi.spiffe.io }"), "agent.sock").is_err());
    let agent = Identity::of_agent(&yaml("csi: { driver: csi.spiffe.io }"), "agent.sock").expect("a volume");
    let spec = &inject_with(&pod("", "", ""), "", "", agent).expect("a patch")["spec"];
    assert_eq!(names(&spec["volumes"]).len(), 3);
    assert_eq!(
        names(&spec["volumes"]),
        names(&spec["initContainers"][1]["volumeMounts"])
    );
    assert_eq!(spec["containers"], json!([{ "name": "app" }]));
}
