//! From a pod to the patch that gives it capture and a sidecar.
//!
//! A pod can come again: after another webhook has changed it, or as a copy or a backup. Then only what follows from the pod and
//! the controller is brought up to date, and the changes of others to the two containers stay.

pub(super) mod checks;
pub(super) mod leaving;
mod resources;

use std::net::SocketAddr;

use serde::Deserialize as _;
use serde_json::{Value, json};

use self::checks::Membership;
use self::resources::Resources;
use super::annotations::{
    self, CAPTURE_RULES, EXCEPT_NETWORKS, EXCEPT_OUTBOUND_PORTS, EXCEPT_PORTS, INJECTED, LABEL,
};
use super::{Identity, Pod, SidecarFiles};
use crate::patch::merge;
use crate::translation::ROOT_FILE;
use crate::workload::{self, METRICS_PORT, PodSettings};

pub(super) const INBOUND_PORT: u16 = 15006;
pub(super) const OUTBOUND_PORT: u16 = 15001;
const ADMIN_PORT: u16 = 9900;
const USER: u32 = 64102;

const SIDECAR: &str = "bellwether";
const CAPTURE: &str = "bellwether-capture";
/// Has the sidecar's files. It also tells an injected sidecar from that of a mesh without a controller.
const VOLUME: &str = "bellwether-mesh";
const FOLDER: &str = "/var/run/bellwether-mesh";
const TOKEN_VOLUME: &str = "bellwether-mesh-token";

const WAIT: [&str; 2] = ["capture", "wait"];
const PROBES: [&str; 3] = ["startupProbe", "readinessProbe", "livenessProbe"];

/// Who installs the capture rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Capture {
    InPod,
    ByNode,
}

/// What the controller has found out for one new pod.
#[derive(Debug, Default)]
pub struct PodFacts {
    /// A random word. The kubelet sends it with its probes of the sidecar, which thus learns the kubelet's address.
    pub probe_key: Option<String>,
    /// Replaces the name of the controller's Service.
    pub controller: Option<SocketAddr>,
}

/// What all sidecars have in common.
#[derive(Debug)]
pub struct Injector {
    settings: PodSettings,
    resources: Resources,
    identity: Identity,
    capture: Capture,
}

impl Injector {
    /// `resources` is written as in a container.
    ///
    /// # Errors
    /// What is wrong with `resources`.
    pub fn new(settings: PodSettings, resources: &Value, identity: Identity) -> Result<Self, String> {
        Ok(Self {
            settings,
            resources: Resources::read(resources)?,
            identity,
            capture: Capture::InPod,
        })
    }

    /// Leaves the capture rules of new pods to their nodes.
    pub const fn enable_cni(&mut self) {
        self.capture = Capture::ByNode;
    }

    /// Checks a namespace for the pods of this injector. `controller` is the namespace of the controller.
    ///
    /// # Errors
    /// Why it is refused.
    pub fn check_namespace(
        &self,
        namespace: &Value,
        old: &Value,
        controller: &str,
    ) -> Result<Vec<String>, String> {
        checks::check_namespace(self.capture, namespace, old, controller)
    }

    /// The operations of a JSON patch for a new pod that has the label, or whose namespace has it. `limits` are the entries of
    /// the LimitRanges in its namespace.
    ///
    /// # Errors
    /// Why the pod is refused.
    pub fn patch(
        &self,
        pod: &Value,
        namespace: &str,
        files: &SidecarFiles,
        limits: &[Value],
        facts: &PodFacts,
    ) -> Result<Vec<Value>, String> {
        if checks::membership(pod, true)? != Membership::Member {
            return Ok(Vec::new());
        }
        checks::no_file_of_its_own(pod)?;
        let mut meshed = pod.clone();
        if !is_injected(pod) {
            let annotation = |key: &str| {
                let own = pod["metadata"]["annotations"][key].as_str();
                own.or_else(|| files.annotation(namespace, key))
            };
            let resources = self.resources.of(pod, annotation, limits)?;
            self.add_containers(&mut meshed["spec"], &resources, facts);
        }
        if pod["metadata"]["annotations"].get(INJECTED).is_none() || !is_injected(pod) {
            merge(
                &mut meshed["metadata"],
                &json!({ "annotations": { INJECTED: env!("CARGO_PKG_VERSION") } }),
            );
        }
        merge(&mut meshed["metadata"], &json!({ "labels": { LABEL: "true" } }));
        start_sidecar_first(&mut meshed);
        containers_mut(&mut meshed).for_each(ask_sidecar_for_ports);
        describe_rules(&mut meshed);
        let env = self.environment(&meshed, namespace, facts)?;
        merge(
            &mut meshed["spec"],
            &json!({ "initContainers": [{ "name": SIDECAR, "env": env }] }),
        );

        let mut operations = Vec::new();
        for part in ["metadata", "spec"] {
            for (key, value) in meshed[part].as_object().into_iter().flatten() {
                if pod[part][key] != *value {
                    operations.push(json!({ "op": "add", "path": format!("/{part}/{key}"), "value": value }));
                }
            }
        }
        Ok(operations)
    }

    /// They come before the pod's own init containers, which may already use the network.
    fn add_containers(&self, spec: &mut Value, resources: &Value, facts: &PodFacts) {
        let capture = match self.capture {
            Capture::InPod => capture(),
            Capture::ByNode => wait_for_capture(),
        };
        let mut containers = vec![capture, sidecar(facts.probe_key.as_deref())];
        // Capture ends before the sidecar starts, so the same resources count only once.
        let common = json!({
            "image": self.settings.image,
            "command": ["/bellwether"],
            "resources": resources,
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "securityContext": workload::restricted(),
        });
        for container in &mut containers {
            merge(container, &common);
        }
        containers.extend_from_slice(items(&spec["initContainers"]));
        spec["initContainers"] = containers.into();

        let files = json!({ "name": VOLUME, "emptyDir": { "medium": "Memory" } });
        merge(
            spec,
            &json!({ "volumes": [files, workload::token_volume(TOKEN_VOLUME)] }),
        );
        for name in &self.settings.image_pull_secrets {
            merge(spec, &json!({ "imagePullSecrets": [{ "name": name }] }));
        }
        self.identity.mount(spec, "initContainers");
    }

    fn environment(&self, pod: &Value, namespace: &str, facts: &PodFacts) -> Result<Value, String> {
        let mut pod = pod.clone();
        containers_mut(&mut pod).for_each(forget_probes_of_other_hosts);
        let pod = Pod::deserialize(pod).map_err(|error| format!("the pod cannot be read: {error}"))?;
        // The kubelet would fill in `$(NAME)`. The API server stores an empty value as none.
        let probes = Some(pod.probes().replace('$', "$$")).filter(|probes| !probes.is_empty());
        let controller = facts.controller.map_or_else(
            || self.settings.controller_address.clone(),
            |address| address.to_string(),
        );
        Ok(json!([
            { "name": "BELLWETHER_WORKLOAD", "value": format!("{namespace}/{}", pod.account()) },
            { "name": "BELLWETHER_PROBES", "value": probes },
            { "name": "BELLWETHER_MESH_CONTROLLER", "value": controller },
            { "name": "BELLWETHER_MESH_AUTHORITY", "value": self.settings.controller_authority },
        ]))
    }
}

/// A later webhook, such as an injector of secrets, may have put its init container first. With the CNI plugin, that container's
/// connections would be redirected to a sidecar that has not started, and without the plugin they would bypass the mesh.
fn start_sidecar_first(pod: &mut Value) {
    if let Some(containers) = pod["spec"]["initContainers"].as_array_mut() {
        // The sort is stable, so the other containers keep their order.
        containers.sort_by_key(|container| match container["name"].as_str() {
            Some(CAPTURE) => 0,
            Some(SIDECAR) => 1,
            _ => 2,
        });
    }
}

fn capture() -> Value {
    let annotation = |name, key| field(name, &format!("metadata.annotations['{key}']"));
    let args = format!(
        "capture install --inbound {INBOUND_PORT} --outbound {OUTBOUND_PORT} --except-user {USER} \
         --except-port {METRICS_PORT},$(EXCEPT_PORTS) --except-outbound-port $(EXCEPT_OUTBOUND_PORTS) \
         --except-network $(EXCEPT_NETWORKS)"
    );
    json!({
        "name": CAPTURE,
        "args": Vec::from_iter(args.split(' ')),
        "env": [
            field("BELLWETHER_POD_IP", "status.podIPs"),
            field("BELLWETHER_NODE_IP", "status.hostIPs"),
            annotation("EXCEPT_PORTS", EXCEPT_PORTS),
            annotation("EXCEPT_OUTBOUND_PORTS", EXCEPT_OUTBOUND_PORTS),
            annotation("EXCEPT_NETWORKS", EXCEPT_NETWORKS),
        ],
        "securityContext": { "runAsNonRoot": false, "runAsUser": 0, "capabilities": { "add": ["NET_ADMIN"] } },
    })
}

fn wait_for_capture() -> Value {
    json!({
        "name": CAPTURE,
        "args": WAIT,
        "env": [field("BELLWETHER_POD_IP", "status.podIPs")],
        "securityContext": as_proxy(),
    })
}

/// Gives the same rules to the plugin and to the container that waits for them.
fn describe_rules(pod: &mut Value) {
    if named(&pod["spec"]["initContainers"], CAPTURE).is_none_or(|capture| capture["args"] != json!(WAIT)) {
        return;
    }
    let mut rules = format!(
        "--inbound {INBOUND_PORT} --outbound {OUTBOUND_PORT} --except-user {USER} --except-port {METRICS_PORT}"
    );
    for (option, key) in [
        ("--except-port", EXCEPT_PORTS),
        ("--except-outbound-port", EXCEPT_OUTBOUND_PORTS),
        ("--except-network", EXCEPT_NETWORKS),
    ] {
        let listed = pod["metadata"]["annotations"][key].as_str().unwrap_or_default();
        rules.extend(annotations::list(listed).flat_map(|item| [" ", option, " ", item]));
    }
    let container =
        json!({ "name": CAPTURE, "env": [{ "name": "BELLWETHER_CAPTURE_RULES", "value": rules }] });
    merge(
        pod,
        &json!({ "metadata": { "annotations": { CAPTURE_RULES: rules } }, "spec": { "initContainers": [container] } }),
    );
}

fn as_proxy() -> Value {
    json!({ "runAsNonRoot": true, "runAsUser": USER, "runAsGroup": USER, "seccompProfile": { "type": "RuntimeDefault" } })
}

fn sidecar(probe_key: Option<&str>) -> Value {
    let get = |path: &str| json!({ "path": path, "port": METRICS_PORT });
    let file = format!("{FOLDER}/{ROOT_FILE}");
    let mut sidecar = json!({
        "name": SIDECAR,
        "restartPolicy": "Always",
        "args": ["run", "--config", file],
        "env": [
            // For commands such as `explain`.
            { "name": "BELLWETHER_CONFIG", "value": file },
            { "name": "BELLWETHER_MESH_TOKEN", "value": workload::TOKEN_FILE },
            field("BELLWETHER_POD", "metadata.name"),
            field("BELLWETHER_NODE_IP", "status.hostIPs"),
            field("BELLWETHER_ZONE", "metadata.labels['topology.kubernetes.io/zone']"),
        ],
        "ports": [{ "name": "proxy-metrics", "containerPort": METRICS_PORT }],
        "startupProbe": { "httpGet": get("/startupz"), "periodSeconds": 1, "failureThreshold": 60 },
        "readinessProbe": { "httpGet": get("/readyz"), "periodSeconds": 2, "timeoutSeconds": 5 },
        "livenessProbe": { "httpGet": get("/livez"), "timeoutSeconds": 5 },
        "lifecycle": { "preStop": { "exec": { "command": ["/bellwether", "drain"] } } },
        "securityContext": as_proxy(),
        "volumeMounts": [{ "name": VOLUME, "mountPath": FOLDER }, workload::token_mount(TOKEN_VOLUME)],
    });
    if let Some(key) = probe_key {
        let probe =
            json!({ "httpGet": { "httpHeaders": [{ "name": "x-bellwether-probe-key", "value": key }] } });
        let env = json!([{ "name": "BELLWETHER_PROBE_KEY", "value": key }]);
        merge(
            &mut sidecar,
            &json!({ "env": env, "startupProbe": probe, "readinessProbe": probe }),
        );
    }
    sidecar
}

fn field(name: &str, path: &str) -> Value {
    json!({ "name": name, "valueFrom": { "fieldRef": { "fieldPath": path } } })
}

/// The sidecar accepts every connection, so a probe that only connects asks it for its own test of the port instead.
fn ask_sidecar_for_ports(container: &mut Value) {
    for probe in PROBES {
        let socket = &container[probe]["tcpSocket"];
        let port = match &socket["port"] {
            Value::String(name) => {
                named(&container["ports"], name).and_then(|port| port["containerPort"].as_u64())
            }
            number => number.as_u64(),
        };
        if let Some(port) = port.filter(|_| socket["host"].is_null()) {
            let get = json!({ "path": format!("/readyz?port={port}"), "port": METRICS_PORT });
            merge(
                &mut container[probe],
                &json!({ "tcpSocket": null, "httpGet": get }),
            );
        }
    }
}

/// A probe or hook that names a `host` does not come to this pod.
fn forget_probes_of_other_hosts(container: &mut Value) {
    for place in PROBES
        .into_iter()
        .chain(["lifecycle/postStart", "lifecycle/preStop"])
    {
        if let Some(Value::Object(handler)) = container.pointer_mut(&format!("/{place}")) {
            handler.retain(|_, action| action["host"].is_null());
        }
    }
}

fn has_sidecar(pod: &Value) -> bool {
    [CAPTURE, SIDECAR]
        .iter()
        .all(|name| named(&pod["spec"]["initContainers"], name).is_some())
}

fn is_injected(pod: &Value) -> bool {
    has_sidecar(pod) && named(&pod["spec"]["volumes"], VOLUME).is_some()
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn named<'a>(list: &'a Value, name: &str) -> Option<&'a Value> {
    items(list).iter().find(|item| item["name"] == name)
}

fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    items(&pod["spec"]["initContainers"])
        .iter()
        .chain(items(&pod["spec"]["containers"]))
}

fn containers_mut(pod: &mut Value) -> impl Iterator<Item = &mut Value> {
    let fields = pod["spec"].as_object_mut().into_iter().flatten();
    let lists = fields.filter(|(key, _)| matches!(key.as_str(), "initContainers" | "containers"));
    lists.filter_map(|(_, list)| list.as_array_mut()).flatten()
}
