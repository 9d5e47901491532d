//! The Deployment, Service, ServiceAccount and disruption budget of a Gateway, and the settings that belong to its pods.
//!
//! The owner of a Gateway chooses labels, annotations and parameters, but never an image, a volume or an account. The pod's
//! template does not depend on listeners or routes, so that changing them restarts nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use aws_lc_rs::hmac;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{PodTemplateSpec, Service};
use serde_json::{Map, Value, json};
use xxhash_rust::xxh3::xxh3_64;

use crate::kind::Name;
use crate::mesh::{Identity, annotations};
use crate::patch::Patch;
use crate::translation::ROOT_FILE;

/// Where a pod has the files of its Gateway.
pub const FOLDER: &str = "/run/bellwether/config";
/// A socket and not a port, so that no backend and no listener can name it.
pub const ADMIN_SOCKET: &str = "/run/bellwether/admin.sock";
/// Of the token with which a pod asks for its files. The API server does not accept it.
pub const AUDIENCE: &str = "bellwether-gateway";
/// Where `follow` has that token. The proxy's container lacks it.
pub const TOKEN_FILE: &str = "/var/run/secrets/bellwether/token";

/// Ports that the pod needs for itself. A listener on one of them is `PortUnavailable`.
pub(crate) const RESERVED_PORTS: &[u16] = &[METRICS_PORT];

/// Parameters that only a class may have, because they can choose images, volumes and addresses.
pub(crate) const PATCHES: [&str; 2] = [POD_PATCH, SERVICE_PATCH];
const POD_PATCH: &str = "pod_patch";
const SERVICE_PATCH: &str = "service_patch";

pub(crate) const METRICS_PORT: u16 = 9901;
pub(crate) const SELECTOR_LABEL: &str = "bellwether/gateway";
const USER: u32 = 65532;
const MAX_LABEL: usize = 63;

/// What the pods of all Gateways have in common.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodSettings {
    /// Has both `/bellwether` and `/bellwether-gateway`.
    pub image: String,
    /// Names of Secrets in the namespace of each Gateway.
    pub image_pull_secrets: Vec<String>,
    /// `HOST:PORT` of the controller's Service.
    pub controller_address: String,
    /// The certificate of the controller's authority, as PEM.
    pub controller_authority: String,
    /// Known to all replicas of the controller and nobody else. Without it, each pod signs cookies with a key of its own.
    pub secret: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ServiceType {
    #[default]
    LoadBalancer,
    NodePort,
    ClusterIp,
}

/// Content of the ConfigMaps that `parametersRef` names.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Parameters {
    /// Without it the field is left to an autoscaler.
    replicas: Option<u16>,
    requests: BTreeMap<&'static str, String>,
    limits: BTreeMap<&'static str, String>,
    service_type: ServiceType,
    is_traffic_local: bool,
    trusted_proxies: Vec<String>,
    proxy_protocol: Option<String>,
    has_http3: bool,
    omits_budget: bool,
    pod_patch: Option<Patch>,
    service_patch: Option<Patch>,
}

impl Parameters {
    /// From the entries of the class's ConfigMap, replaced by those of the Gateway's.
    pub(crate) fn read(data: &BTreeMap<String, String>) -> Result<Self, String> {
        let mut parameters = Self::default();
        for (key, value) in data {
            let invalid = |problem| format!("the parameter `{key}` is invalid: {problem}");
            match key.as_str() {
                POD_PATCH => {
                    let patch =
                        Patch::read::<PodTemplateSpec>(value, &["serviceAccountName", "serviceAccount"]);
                    parameters.pod_patch = Some(patch.map_err(invalid)?);
                }
                SERVICE_PATCH => {
                    let patch = Patch::read::<Service>(value, &["selector", "type", "externalTrafficPolicy"]);
                    parameters.service_patch = Some(patch.map_err(invalid)?);
                }
                _ => {
                    let set = parameters.set(key, value.trim());
                    set.map_err(|expected| format!("the parameter `{key}` must be {expected}"))?;
                }
            }
        }
        if parameters.proxy_protocol.is_some() && parameters.trusted_proxies.is_empty() {
            return Err(
                "the parameter `proxy_protocol` needs `trusted_proxies`: the load balancer's addresses"
                    .to_owned(),
            );
        }
        if parameters.has_http3 && parameters.proxy_protocol.as_deref() == Some("required") {
            return Err(
                "the parameter `http3` cannot be used with `proxy_protocol: required`: QUIC has no PROXY header"
                    .to_owned(),
            );
        }
        Ok(parameters)
    }

    /// The error is what was expected.
    fn set(&mut self, key: &str, value: &str) -> Result<(), &'static str> {
        match (key, value) {
            ("replicas", _) => self.replicas = Some(value.parse().ok().ok_or("a number, such as \"2\"")?),
            ("cpu_request", _) => self.requests.extend([("cpu", quantity(value)?)]),
            ("cpu_limit", _) => self.limits.extend([("cpu", quantity(value)?)]),
            ("memory_request", _) => self.requests.extend([("memory", quantity(value)?)]),
            ("memory_limit", _) => self.limits.extend([("memory", quantity(value)?)]),
            ("service_type", "LoadBalancer") => self.service_type = ServiceType::LoadBalancer,
            ("service_type", "NodePort") => self.service_type = ServiceType::NodePort,
            ("service_type", "ClusterIP") => self.service_type = ServiceType::ClusterIp,
            ("service_type", _) => return Err("LoadBalancer, NodePort or ClusterIP"),
            ("external_traffic_policy", "Local" | "Cluster") => self.is_traffic_local = value == "Local",
            ("external_traffic_policy", _) => return Err("Local or Cluster"),
            ("trusted_proxies", _) => {
                let blocks = value.split([',', ' ', '\n']).filter(|block| !block.is_empty());
                self.trusted_proxies = blocks.map(str::to_owned).collect();
                let is_valid =
                    |block: &String| block.parse::<IpAddr>().is_ok() || block.parse::<IpNet>().is_ok();
                if !self.trusted_proxies.iter().all(is_valid) {
                    return Err("address blocks, such as \"10.0.0.0/8, 192.0.2.7\"");
                }
            }
            ("proxy_protocol", "off") => self.proxy_protocol = None,
            ("proxy_protocol", "optional" | "required") => self.proxy_protocol = Some(value.to_owned()),
            ("proxy_protocol", _) => return Err("off, optional or required"),
            ("http3", "true" | "false") => self.has_http3 = value == "true",
            ("disruption_budget", "true" | "false") => self.omits_budget = value == "false",
            ("http3" | "disruption_budget", _) => return Err("true or false"),
            _ => {
                return Err(
                    "one of replicas, cpu_request, cpu_limit, memory_request, memory_limit, service_type, \
                     external_traffic_policy, trusted_proxies, proxy_protocol, http3, disruption_budget, \
                     pod_patch and service_patch",
                );
            }
        }
        Ok(())
    }

    fn has_local_traffic(&self) -> bool {
        self.is_traffic_local && self.service_type != ServiceType::ClusterIp
    }

    /// Whether a client from outside can appear with the address of a node.
    pub(crate) fn may_hide_clients(&self) -> bool {
        self.service_type != ServiceType::ClusterIp
            && !self.is_traffic_local
            && self.proxy_protocol.as_deref() != Some("required")
    }

    /// A quota on a limit wants it of every container. None is above the proxy's, which a LimitRange admits.
    fn follower_resources(&self) -> Value {
        let mut resources = json!({});
        for (resource, request, enough) in [("cpu", "10m", "500m"), ("memory", "16Mi", "256Mi")] {
            let limit = self.limits.get(resource).map(|limit| least(limit, enough));
            resources["requests"][resource] = json!(limit.map_or(request, |limit| least(limit, request)));
            if let Some(limit) = limit {
                resources["limits"][resource] = json!(limit);
            }
        }
        resources
    }

    fn serves_http3(&self, kind: PortKind) -> bool {
        self.has_http3 && kind == PortKind::Https
    }

    /// Keys that every listener of this kind gets.
    pub(crate) fn listener_keys(&self, kind: PortKind) -> Map<String, Value> {
        let mut keys = Map::new();
        if self.serves_http3(kind) {
            keys.insert("protocols".to_owned(), json!(["http1", "http2", "http3"]));
        }
        if !self.trusted_proxies.is_empty() {
            keys.insert("trusted_proxies".to_owned(), json!(self.trusted_proxies));
        }
        if let Some(mode) = &self.proxy_protocol {
            keys.insert("proxy_protocol".to_owned(), json!(mode));
        }
        // Otherwise the peer is a node, which stands for many clients.
        if !self.has_local_traffic() && self.proxy_protocol.is_none() {
            keys.insert("limits".to_owned(), json!({ "max_connections_per_ip": "off" }));
        }
        keys
    }
}

fn quantity(text: &str) -> Result<String, &'static str> {
    amount(text)
        .map(|_| text.to_owned())
        .ok_or("a quantity, such as 500m or 256Mi")
}

pub(crate) fn amount(quantity: &str) -> Option<f64> {
    let (number, unit) = quantity.split_at(
        quantity
            .find(|c: char| !c.is_ascii_digit() && c != '.')
            .unwrap_or(quantity.len()),
    );
    let decimal = ["m", "", "k", "M", "G", "T"]
        .into_iter()
        .zip((-1..).map(|power| 1000_f64.powi(power)));
    let binary = ["Ki", "Mi", "Gi", "Ti"]
        .into_iter()
        .zip((1..).map(|power| 1024_f64.powi(power)));
    let factor = match decimal.chain(binary).find(|(known, _)| *known == unit) {
        Some((_, factor)) => factor,
        None => 10_f64.powi(unit.strip_prefix(['e', 'E'])?.parse::<i8>().ok()?.into()),
    };
    Some(number.parse::<f64>().ok()? * factor)
}

fn least<'a>(one: &'a str, other: &'a str) -> &'a str {
    if amount(one) < amount(other) { one } else { other }
}

/// What a port of the proxy speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PortKind {
    Http,
    /// Perhaps with TLSRoutes beside it.
    Https,
    /// TCP, or TLSRoutes alone.
    Tcp,
}

/// What the pods of one Gateway depend on.
#[derive(Debug)]
pub(crate) struct Workload<'a> {
    pub(crate) gateway: &'a Name,
    pub(crate) uid: &'a str,
    pub(crate) class: &'a str,
    /// Of `spec.infrastructure`.
    pub(crate) labels: &'a BTreeMap<String, String>,
    pub(crate) annotations: &'a BTreeMap<String, String>,
    /// Of all accepted listeners; never empty. A port without a certificate is here too, but not bound.
    pub(crate) ports: BTreeMap<u16, PortKind>,
    /// Of `spec.addresses`.
    pub(crate) addresses: BTreeSet<IpAddr>,
    /// Of its Service, if that exists.
    pub(crate) ip_family_policy: Option<&'a str>,
    pub(crate) parameters: &'a Parameters,
    /// Only in a mesh.
    pub(crate) identity: Option<&'a Identity>,
}

/// Name of the Deployment, Service and ServiceAccount of a Gateway, in its namespace.
#[must_use]
pub fn name(gateway: &str) -> String {
    let plain = format!("{gateway}-bellwether");
    if plain.len() <= MAX_LABEL && plain.starts_with(char::is_alphabetic) && !plain.contains('.') {
        return plain;
    }
    // A Service's name is stricter than a Gateway's. This form cannot end like the plain one.
    format!("gw-{}", shortened(gateway))
}

fn shortened(name: &str) -> String {
    let beginning: String = name.replace('.', "-").chars().take(40).collect();
    format!("{beginning}-{:016x}", xxh3_64(name.as_bytes()))
}

fn label_value(name: &str) -> String {
    if name.len() <= MAX_LABEL {
        name.to_owned()
    } else {
        shortened(name)
    }
}

/// To be applied in this order, so that no pod runs under an account that somebody else has made.
pub(crate) fn manifests(workload: &Workload<'_>, settings: &PodSettings) -> Vec<Value> {
    let account = json!({ "apiVersion": "v1", "kind": "ServiceAccount", "metadata": workload.metadata() });
    let mut all = vec![account, workload.service(), workload.deployment(settings)];
    all.extend((!workload.parameters.omits_budget).then(|| workload.budget()));
    all
}

/// Keys of the root file beside `include`, `listeners`, `routes`, `clusters` and `defaults`.
pub(crate) fn root_keys(settings: &PodSettings, uid: &str) -> Map<String, Value> {
    let metrics = json!({ "address": format!(":{METRICS_PORT}"), "zeros": "minimal" });
    let drain = json!({ "min": "15s", "max": "60s" });
    let mut runtime = json!({ "reload": { "watch": false }, "drain": drain });
    if let Some(secret) = &settings.secret {
        // The owner of a Gateway can read its key, which must not tell that of another.
        let key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), uid.as_bytes());
        runtime["session_keys"] = BASE64_STANDARD.encode(key).into();
    }
    Map::from_iter([
        (
            "admin".to_owned(),
            json!({ "address": format!("unix:{ADMIN_SOCKET}") }),
        ),
        ("telemetry".to_owned(), json!({ "metrics": metrics })),
        ("runtime".to_owned(), runtime),
    ])
}

impl Workload<'_> {
    fn name(&self) -> String {
        name(&self.gateway.name)
    }

    fn selector(&self) -> Value {
        json!({ SELECTOR_LABEL: self.name() })
    }

    fn labels(&self) -> BTreeMap<String, String> {
        let own = [
            (
                "gateway.networking.k8s.io/gateway-name",
                label_value(&self.gateway.name),
            ),
            (
                "gateway.networking.k8s.io/gateway-class-name",
                label_value(self.class),
            ),
            (SELECTOR_LABEL, self.name()),
        ];
        let mut labels = self.labels.clone();
        if self.identity.is_some() {
            // With it, callers would take the proxy for a sidecar.
            labels.remove(annotations::LABEL);
        }
        labels.extend(own.map(|(key, value)| (key.to_owned(), value)));
        labels
    }

    fn metadata(&self) -> Value {
        json!({
            "name": self.name(),
            "namespace": &*self.gateway.namespace,
            "labels": self.labels(),
            "annotations": self.annotations,
            "ownerReferences": [{
                "apiVersion": "gateway.networking.k8s.io/v1",
                "kind": "Gateway",
                "name": &*self.gateway.name,
                "uid": self.uid,
                "controller": true,
            }],
        })
    }

    fn service(&self) -> Value {
        let port = |port: &u16| json!({ "name": format!("tcp-{port}"), "protocol": "TCP", "port": port, "targetPort": port });
        let mut ports: Vec<Value> = self.ports.keys().map(port).collect();
        for (number, kind) in &self.ports {
            if self.parameters.serves_http3(*kind) {
                let name = format!("udp-{number}");
                ports.push(json!({ "name": name, "protocol": "UDP", "port": number, "targetPort": number }));
            }
        }
        let service_type = self.parameters.service_type;
        let mut spec = json!({ "selector": self.selector(), "ports": ports });
        spec["type"] = json!(match service_type {
            ServiceType::LoadBalancer => "LoadBalancer",
            ServiceType::NodePort => "NodePort",
            ServiceType::ClusterIp => "ClusterIP",
        });
        if self.parameters.has_local_traffic() {
            spec["externalTrafficPolicy"] = json!("Local");
        }
        // Never `externalIPs`, with which the owner of a Gateway could take the cluster's traffic to any address.
        if let (Some(address), ServiceType::LoadBalancer) = (self.addresses.first(), service_type) {
            spec["loadBalancerIP"] = json!(address);
        }
        // A Service keeps its families, since a load balancer may answer a change with another address. `loadBalancerIP` has one.
        let for_new = if self.addresses.is_empty() {
            "PreferDualStack"
        } else {
            "SingleStack"
        };
        spec["ipFamilyPolicy"] = json!(self.ip_family_policy.unwrap_or(for_new));
        let mut service =
            json!({ "apiVersion": "v1", "kind": "Service", "metadata": self.metadata(), "spec": spec });
        if let Some(patch) = &self.parameters.service_patch {
            patch.apply(&mut service);
            // The patch is for all Gateways of a class, and may name ports that this one lacks.
            if let Some(ports) = service["spec"]["ports"].as_array_mut() {
                ports.retain(|port| port.get("port").is_some());
            }
        }
        service
    }

    /// Never keeps a node from being drained: a single pod may go, and so may those that are not ready.
    fn budget(&self) -> Value {
        json!({
            "apiVersion": "policy/v1",
            "kind": "PodDisruptionBudget",
            "metadata": self.metadata(),
            "spec": {
                "selector": { "matchLabels": self.selector() },
                "maxUnavailable": 1,
                "unhealthyPodEvictionPolicy": "AlwaysAllow",
            },
        })
    }

    fn deployment(&self, settings: &PodSettings) -> Value {
        // A volume on disk would keep the autoscaler from removing the node.
        let mut annotations = self.annotations.clone();
        annotations
            .entry("cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes".to_owned())
            .or_insert_with(|| "buffers".to_owned());
        let mut spec = json!({
            "selector": { "matchLabels": self.selector() },
            "strategy": { "rollingUpdate": { "maxUnavailable": 0 } },
            "template": {
                "metadata": { "labels": self.labels(), "annotations": annotations },
                "spec": self.pod(settings),
            },
        });
        if let Some(identity) = self.identity {
            identity.mount(&mut spec["template"]["spec"], "containers");
        }
        if let Some(patch) = &self.parameters.pod_patch {
            patch.apply(&mut spec["template"]);
        }
        if let Some(replicas) = self.parameters.replicas {
            spec["replicas"] = json!(replicas);
        }
        json!({ "apiVersion": "apps/v1", "kind": "Deployment", "metadata": self.metadata(), "spec": spec })
    }

    fn pod(&self, settings: &PodSettings) -> Value {
        let first = follower(settings, self.parameters, "fetch", &["follow", "--once"]);
        let mut sidecar = follower(settings, self.parameters, "follow", &["follow"]);
        // As a sidecar it ends after the proxy, which so learns of endpoints while it drains.
        sidecar["restartPolicy"] = json!("Always");
        let pull_secrets = settings.image_pull_secrets.iter();
        json!({
            "serviceAccountName": self.name(),
            "imagePullSecrets": pull_secrets.map(|name| json!({ "name": name })).collect::<Vec<_>>(),
            "enableServiceLinks": false,
            "terminationGracePeriodSeconds": 80,
            "securityContext": {
                "runAsNonRoot": true,
                "runAsUser": USER,
                "runAsGroup": USER,
                "seccompProfile": { "type": "RuntimeDefault" },
                "sysctls": [{ "name": "net.ipv4.ip_unprivileged_port_start", "value": "0" }],
            },
            "topologySpreadConstraints": [{
                "maxSkew": 1,
                "topologyKey": "kubernetes.io/hostname",
                "whenUnsatisfiable": "ScheduleAnyway",
                "labelSelector": { "matchLabels": self.selector() },
            }],
            "volumes": [
                { "name": "run", "emptyDir": { "medium": "Memory" } },
                { "name": "buffers", "emptyDir": {} },
                token_volume("token"),
            ],
            "initContainers": [first, sidecar],
            "containers": [self.proxy(settings)],
        })
    }

    fn proxy(&self, settings: &PodSettings) -> Value {
        let Parameters { requests, limits, .. } = self.parameters;
        let mut resources = json!({ "requests": requests, "limits": limits });
        for (resource, default) in [("cpu", "100m"), ("memory", "64Mi")] {
            // A limit alone is also the request.
            if !requests.contains_key(resource) && !limits.contains_key(resource) {
                resources["requests"][resource] = json!(default);
            }
        }
        let zone = json!({ "fieldRef": { "fieldPath": "metadata.labels['topology.kubernetes.io/zone']" } });
        json!({
            "name": "bellwether",
            "image": settings.image,
            "command": ["/bellwether"],
            "args": ["run"],
            "env": [
                { "name": "BELLWETHER_CONFIG", "value": format!("{FOLDER}/{ROOT_FILE}") },
                { "name": "BELLWETHER_ZONE", "valueFrom": zone },
            ],
            "ports": [{ "name": "proxy-metrics", "containerPort": METRICS_PORT }],
            "readinessProbe": { "httpGet": { "path": "/readyz", "port": METRICS_PORT }, "periodSeconds": 2 },
            "livenessProbe": { "httpGet": { "path": "/livez", "port": METRICS_PORT }, "timeoutSeconds": 5 },
            "resources": resources,
            "securityContext": restricted(),
            "volumeMounts": [
                { "name": "run", "mountPath": "/run/bellwether" },
                { "name": "buffers", "mountPath": "/tmp" },
            ],
        })
    }
}

fn follower(settings: &PodSettings, parameters: &Parameters, name: &str, args: &[&str]) -> Value {
    json!({
        "name": name,
        "image": settings.image,
        "command": ["/bellwether-gateway"],
        "args": args,
        "env": [
            { "name": "BELLWETHER_CONTROLLER", "value": settings.controller_address },
            { "name": "BELLWETHER_CONTROLLER_AUTHORITY", "value": settings.controller_authority },
        ],
        "resources": parameters.follower_resources(),
        "securityContext": restricted(),
        "volumeMounts": [
            { "name": "run", "mountPath": "/run/bellwether" },
            token_mount("token"),
        ],
    })
}

pub(crate) fn token_volume(name: &str) -> Value {
    let token = json!({ "audience": AUDIENCE, "expirationSeconds": 3600, "path": "token" });
    json!({ "name": name, "projected": { "sources": [{ "serviceAccountToken": token }] } })
}

/// Makes it [`TOKEN_FILE`].
pub(crate) fn token_mount(name: &str) -> Value {
    json!({ "name": name, "mountPath": "/var/run/secrets/bellwether", "readOnly": true })
}

pub(crate) fn restricted() -> Value {
    json!({ "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": { "drop": ["ALL"] } })
}
