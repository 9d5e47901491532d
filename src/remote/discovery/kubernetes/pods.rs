//! Pods, as far as a mesh needs them: whether they have a sidecar, their service account, and their probes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::requests::{ApiRequests, ObjectList, Resource, WatchFailure};
use crate::kubernetes::{KubernetesApi, encoded};
use bellwether_net::tls::Sidecar;

/// Label that asks for a sidecar.
const MESH_LABEL: &str = "bellwether/mesh";
/// Annotation with the ports that are not captured.
const EXCEPT_PORTS: &str = "bellwether/except-ports";
/// Name of the sidecar's container.
const CONTAINER: &str = "bellwether";
/// Port on which the sidecar answers probes.
const PROBES_PORT: u16 = 9901;
/// Start of the path with which a probe asks the sidecar whether the application accepts connections.
const PORT_TEST: &str = "/readyz?port=";

/// The fields of a pod that are used.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Pod {
    metadata: PodMeta,
    spec: PodSpec,
    #[serde(skip_serializing)]
    status: PodStatus,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PodStatus {
    phase: String,
    #[serde(rename = "podIPs")]
    addresses: Vec<PodAddress>,
    conditions: Vec<PodCondition>,
}

#[derive(Debug, Deserialize)]
struct PodAddress {
    ip: String,
}

#[derive(Debug, Deserialize)]
struct PodCondition {
    #[serde(rename = "type")]
    kind: String,
    status: String,
}

/// What callers need to know about a pod. Every sidecar has one for each pod, so its text is short.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct PodEntry {
    pub(super) uid: String,
    /// None for a pod that has ended, or that has those of its node.
    pub(super) ips: Vec<IpAddr>,
    /// None without a sidecar.
    #[serde(skip_serializing_if = "Option::is_none")]
    account: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    except: Vec<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) subdomain: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) terminating: bool,
}

impl PodEntry {
    pub(super) fn sidecar(&self, namespace: &str) -> PodSidecar {
        let of = |account| Sidecar::Of(format!("{namespace}/{account}").into());
        PodSidecar {
            sidecar: self.account.as_ref().map_or(Sidecar::Absent, of),
            excepted: self.except.as_slice().into(),
        }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct PodMeta {
    name: String,
    namespace: String,
    uid: String,
    #[serde(rename = "deletionTimestamp", skip_serializing)]
    deleted: Option<String>,
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PodSpec {
    service_account_name: Option<String>,
    node_name: Option<String>,
    subdomain: Option<String>,
    host_network: bool,
    containers: Vec<Container>,
    init_containers: Vec<Container>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Container {
    name: String,
    ports: Vec<ContainerPort>,
    #[serde(skip_serializing)]
    startup_probe: Option<Box<Handler>>,
    #[serde(skip_serializing)]
    readiness_probe: Option<Box<Handler>>,
    #[serde(skip_serializing)]
    liveness_probe: Option<Box<Handler>>,
    #[serde(skip_serializing)]
    lifecycle: Lifecycle,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Lifecycle {
    post_start: Option<Box<Handler>>,
    pre_stop: Option<Box<Handler>>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ContainerPort {
    name: String,
    container_port: u16,
}

/// A probe or a hook.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Handler {
    http_get: Option<Action>,
    tcp_socket: Option<Action>,
    grpc: Option<Action>,
}

#[derive(Debug, Deserialize)]
struct Action {
    port: PortReference,
    path: Option<String>,
    scheme: Option<String>,
}

/// The sidecar of a pod, and the ports that go past it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodSidecar {
    sidecar: Sidecar,
    excepted: Box<[u16]>,
}

impl PodSidecar {
    /// What a connection to this port meets.
    pub fn at(&self, port: u16) -> Sidecar {
        match self.excepted.contains(&port) {
            true => Sidecar::Outside,
            false => self.sidecar.clone(),
        }
    }
}

impl From<Sidecar> for PodSidecar {
    fn from(sidecar: Sidecar) -> Self {
        Self {
            sidecar,
            excepted: Box::default(),
        }
    }
}

/// A port of a container.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum PortReference {
    Number(u16),
    Name(String),
}

impl Pod {
    /// The pod that has this address now; none if there is none, or if the address is that of a node.
    pub async fn at(api: &KubernetesApi, address: IpAddr) -> Result<Option<Self>, String> {
        let finding = async { Self::find(&ApiRequests::new(api, true).await?, address).await };
        finding.await.map_err(WatchFailure::into_text)
    }

    pub(super) async fn find(requests: &ApiRequests, address: IpAddr) -> Result<Option<Self>, WatchFailure> {
        // Pods that have ended keep the address that they had.
        let selector = format!("status.podIP={address},status.phase!=Succeeded,status.phase!=Failed");
        let target = format!("/api/v1/pods?fieldSelector={}", encoded(&selector));
        let list: ObjectList<Self> = requests.read(Resource::Pods, &target).await?;
        let found = list.items.into_iter().filter(|pod| !pod.spec.host_network);
        // So may a pod that is stuck in its termination.
        Ok(found.min_by_key(Self::is_terminating))
    }

    /// As [`Self::at`], but also by a second address. For that all pods are read, unless the pod `last` (`NAME.NAMESPACE`) has it.
    pub async fn at_any(
        api: &KubernetesApi,
        address: IpAddr,
        last: Option<&str>,
    ) -> Result<Option<Self>, String> {
        let has_it = |pod: &Self| pod.addresses().contains(&address);
        let finding = async {
            let requests = ApiRequests::new(api, true).await?;
            let mut found = match last.and_then(|last| last.rsplit_once('.')) {
                Some((name, namespace)) => Self::read(&requests, namespace, name).await.ok().filter(has_it),
                None => None,
            };
            let mut next = String::new();
            while found.as_ref().is_none_or(Self::is_terminating) {
                let target = format!("/api/v1/pods?limit=250&continue={next}");
                let page: ObjectList<Self> = requests.read(Resource::Pods, &target).await?;
                found = page
                    .items
                    .into_iter()
                    .filter(has_it)
                    .chain(found)
                    .min_by_key(Self::is_terminating);
                next = encoded(&page.metadata.next_page);
                if next.is_empty() {
                    break;
                }
            }
            Ok(found)
        };
        finding.await.map_err(WatchFailure::into_text)
    }

    /// The pod with this name in the namespace of `api`.
    pub async fn named(api: &KubernetesApi, name: &str) -> Result<Self, String> {
        let reading = async {
            let requests = ApiRequests::new(api, true).await?;
            Self::read(&requests, requests.namespace(), name).await
        };
        reading.await.map_err(WatchFailure::into_text)
    }

    pub(super) async fn read(
        requests: &ApiRequests,
        namespace: &str,
        name: &str,
    ) -> Result<Self, WatchFailure> {
        let target = format!("/api/v1/namespaces/{}/pods/{}", encoded(namespace), encoded(name));
        requests.read(Resource::Pods, &target).await
    }

    /// Name of its node.
    pub fn node(&self) -> Option<&str> {
        self.spec.node_name.as_deref()
    }

    /// Its own addresses.
    pub fn addresses(&self) -> Vec<IpAddr> {
        let has_them = !self.spec.host_network && !self.has_ended();
        let own = self.status.addresses.iter().filter(|_| has_them);
        own.filter_map(|address| address.ip.parse().ok()).collect()
    }

    /// True if its containers will not run again.
    pub fn has_ended(&self) -> bool {
        matches!(&*self.status.phase, "Succeeded" | "Failed")
    }

    /// True if Services send it traffic.
    pub fn is_ready(&self) -> bool {
        !self.is_terminating()
            && self
                .status
                .conditions
                .iter()
                .any(|is| is.kind == "Ready" && is.status == "True")
    }

    const fn is_terminating(&self) -> bool {
        self.metadata.deleted.is_some()
    }

    /// True if it has a sidecar.
    pub fn has_sidecar(&self) -> bool {
        self.sidecar().sidecar != Sidecar::Absent
    }

    /// Drops the probes and foreign annotations, for a program that keeps all pods of a cluster.
    pub fn shrink(&mut self) {
        self.metadata
            .annotations
            .retain(|key, _| key.starts_with("bellwether/"));
        self.status
            .conditions
            .retain(|condition| condition.kind == "Ready");
        self.status.conditions.shrink_to_fit();
        for container in self
            .spec
            .init_containers
            .iter_mut()
            .chain(&mut self.spec.containers)
        {
            let Container { name, ports, .. } = std::mem::take(container);
            *container = Container {
                name,
                ports,
                ..Container::default()
            };
        }
    }

    pub(super) fn entry(&self) -> PodEntry {
        PodEntry {
            uid: self.metadata.uid.clone(),
            ips: self.addresses(),
            account: self.has_sidecar().then(|| self.account().to_owned()),
            except: self.sidecar().excepted.into(),
            subdomain: self.spec.subdomain.clone(),
            terminating: self.is_terminating(),
        }
    }

    /// Its UID.
    pub fn uid(&self) -> &str {
        &self.metadata.uid
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.metadata.name
    }

    /// Its namespace.
    pub fn namespace(&self) -> &str {
        &self.metadata.namespace
    }

    /// Name of its service account.
    pub fn account(&self) -> &str {
        self.spec.service_account_name.as_deref().unwrap_or("default")
    }

    /// Name of what has made the pod, by the labels that Kubernetes gives the pods of each kind.
    pub fn workload(&self) -> &str {
        let name = self.name();
        let made = if let Some(hash) = self.label("pod-template-hash") {
            name.rsplit_once(&format!("-{hash}-"))
                .map(|(deployment, _)| deployment)
        } else if self.label("controller-revision-hash").is_some() {
            name.rsplit_once('-').map(|(set, _)| set)
        } else {
            self.label("job-name")
        };
        made.unwrap_or(name)
    }

    /// Value of a label.
    pub fn label(&self, key: &str) -> Option<&str> {
        self.metadata.labels.get(key).map(String::as_str)
    }

    /// Value of an annotation below `bellwether/`.
    pub fn annotation(&self, key: &str) -> Option<&str> {
        self.metadata.annotations.get(key).map(String::as_str)
    }

    /// Number of the container port with this name.
    pub fn named_port(&self, name: &str) -> Option<u16> {
        self.port(&PortReference::Name(name.to_owned()))
    }

    /// True if it has all of these labels.
    pub fn has_labels(&self, selector: &BTreeMap<String, String>) -> bool {
        selector
            .iter()
            .all(|(key, value)| self.metadata.labels.get(key) == Some(value))
    }

    pub(super) fn port(&self, reference: &PortReference) -> Option<u16> {
        self.containers().find_map(|container| container.port(reference))
    }

    /// `NAME.NAMESPACE`
    pub fn full_name(&self) -> String {
        format!("{}.{}", self.metadata.name, self.metadata.namespace)
    }

    /// `NAME.NAMESPACE` of the headless Service under which it has a DNS name, as the pods of a StatefulSet have.
    pub fn full_service_name(&self) -> Option<String> {
        let service = self.spec.subdomain.as_ref()?;
        Some(format!("{service}.{}", self.metadata.namespace))
    }

    fn containers(&self) -> impl Iterator<Item = &Container> {
        self.spec.init_containers.iter().chain(&self.spec.containers)
    }

    /// The sidecar of the pod. The label alone is not enough, because it can be added to a running pod.
    pub fn sidecar(&self) -> PodSidecar {
        let is_marked = self
            .metadata
            .labels
            .get(MESH_LABEL)
            .is_some_and(|value| value == "true");
        let container = self.containers().find(|container| container.name == CONTAINER);
        let Some(container) = container.filter(|_| is_marked && !self.spec.host_network) else {
            return Sidecar::Absent.into();
        };
        let account = self.account();
        let annotated = self
            .metadata
            .annotations
            .get(EXCEPT_PORTS)
            .map_or("", String::as_str);
        let annotated = annotated.split([',', ' ']).filter_map(|port| port.parse().ok());
        PodSidecar {
            sidecar: Sidecar::Of(format!("{}/{account}", self.metadata.namespace).into()),
            excepted: annotated
                .chain(container.ports.iter().map(|port| port.container_port))
                .collect(),
        }
    }

    /// What the kubelet sends to the application, in the words of `BELLWETHER_PROBES`.
    pub fn probes(&self) -> String {
        let others = self.containers().filter(|container| container.name != CONTAINER);
        Vec::from_iter(others.flat_map(Container::probes)).join(" ")
    }

    /// True if a container declares this port.
    pub(super) fn has_port(&self, port: u16) -> bool {
        let mut declared = self.containers().flat_map(|container| &container.ports);
        declared.any(|declared| declared.container_port == port)
    }

    /// True if the pod's readiness depends on a probe with `tcpSocket` for this port.
    pub fn is_ready_by_connecting(&self, port: u16) -> bool {
        self.containers().any(|container| {
            let probes = container.readiness_probe.iter().chain(&container.startup_probe);
            probes
                .filter_map(|probe| container.port(&probe.tcp_socket.as_ref()?.port))
                .any(|probed| probed == port)
        })
    }
}

impl Container {
    fn port(&self, reference: &PortReference) -> Option<u16> {
        match reference {
            PortReference::Number(number) => Some(*number),
            PortReference::Name(name) => {
                Some(self.ports.iter().find(|port| port.name == *name)?.container_port)
            }
        }
    }

    fn probes(&self) -> impl Iterator<Item = String> {
        let handlers = [
            &self.startup_probe,
            &self.readiness_probe,
            &self.liveness_probe,
            &self.lifecycle.post_start,
            &self.lifecycle.pre_stop,
        ];
        handlers.into_iter().flatten().filter_map(|handler| {
            let action = [&handler.http_get, &handler.tcp_socket, &handler.grpc];
            let action = action.into_iter().flatten().next()?;
            let port = self.port(&action.port)?;
            let path = action.path.as_deref().unwrap_or("/");
            if let (PROBES_PORT, Some(tested)) = (port, path.strip_prefix(PORT_TEST)) {
                return Some(format!("tcp:{tested}"));
            }
            Some(match action.scheme.as_deref() {
                _ if handler.tcp_socket.is_some() => format!("tcp:{port}"),
                _ if handler.grpc.is_some() => format!("grpc:{port}"),
                Some("HTTPS") => format!("https:{port}"),
                _ => format!("http:{port}:{}", path.replace(' ', "%20")),
            })
        })
    }
}
