//! All Services of a cluster by their addresses, for a mesh: one list in pages, then one watch.
//!
//! Invariant: the Services stay as they were last seen while the API server is away.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bellwether_core::Prng;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::pods::{Pod, PortReference};
use super::requests::{ApiRequests, ObjectList, ObjectMeta, Resource, WatchEvent, WatchFailure};
use super::told::Told;
use super::{GRACE, NamespaceWatch, STABLE, pause};
use crate::kubernetes::encoded;

const SERVICES: &str = "/api/v1/services";
/// Number of Services in one response, which bounds the memory that a list takes.
const PAGE: usize = 250;
/// Greatest number of addresses.
const MAX_ADDRESSES: usize = 200_000;

/// The Services, and the state of their source.
#[derive(Debug, Default)]
pub struct ServiceDirectory {
    /// None until they have been listed.
    pub(super) services: Option<Services>,
    /// None without a controller.
    pub(super) told: Option<Told>,
    /// Reason why the Services are not followed at the moment.
    pub failure: Option<Arc<str>>,
}

#[derive(Debug, Default)]
pub(super) struct Services {
    by_address: HashMap<IpAddr, Arc<Service>>,
    /// By `externalIPs` and the addresses of load balancers, which several Services can share.
    external: BTreeMap<IpAddr, Vec<Arc<Service>>>,
    pub(super) own_namespace: String,
    /// Those of the own namespace that have a selector, by name; headless ones too.
    near: BTreeMap<String, Arc<Service>>,
}

/// What a port of the own pod speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortProtocol {
    /// HTTP without TLS.
    Http,
    /// Anything.
    Tcp,
    /// Its Services disagree, as for a server that takes both on one port. Only TLS goes unparsed, so that routes still hold.
    HttpOrTls,
}

impl PortProtocol {
    /// What a port of a Service with this name and `appProtocol` says that it speaks.
    pub fn declared(name: &str, app_protocol: Option<&str>) -> Option<Self> {
        let port = ServicePortSpec {
            name: name.to_owned(),
            app_protocol: app_protocol.map(str::to_owned),
            ..ServicePortSpec::default()
        };
        port.is_http().map(Self::from_is_http)
    }

    /// For a port about which there is one statement.
    pub const fn from_is_http(is_http: bool) -> Self {
        if is_http { Self::Http } else { Self::Tcp }
    }
}

/// A TCP port of a Service.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts of the Service")]
pub struct CalledPort {
    /// Name of the Service.
    pub service: String,
    /// Its namespace.
    pub namespace: String,
    /// True if that is the namespace of this pod.
    pub is_own_namespace: bool,
    /// Number of the port in the Service.
    pub number: u16,
    /// Name of the port; empty if it has none.
    pub name: String,
    /// Number of the port in the pods, unless it is given by name.
    pub target: Option<u16>,
    /// True if the Service has no other TCP port.
    pub is_only: bool,
    /// Whether the port speaks HTTP without TLS, if the Service says so.
    pub is_http: Option<bool>,
    /// `sessionAffinity: ClientIP`
    pub is_sticky: bool,
    /// `internalTrafficPolicy: Local`
    pub is_node_local: bool,
}

impl ServiceDirectory {
    /// True once the first list has succeeded or failed.
    pub const fn has_answered(&self) -> bool {
        self.services.is_some() || self.failure.is_some()
    }

    /// True if the Services are known, though perhaps not the latest.
    pub const fn is_listed(&self) -> bool {
        self.services.is_some()
    }

    /// What the Services of the own pod say that its `port` speaks. `http_ports` stand in for a Service that says nothing.
    pub fn protocol_in(&self, pod: &Pod, port: u16, http_ports: &[u16]) -> Option<PortProtocol> {
        let declared = self
            .leading_to(pod, port)
            .filter_map(|spec| spec.is_http().or(http_ports.contains(&spec.port).then_some(true)));
        declared.map(PortProtocol::from_is_http).reduce(|one, other| {
            if one == other {
                one
            } else {
                PortProtocol::HttpOrTls
            }
        })
    }

    /// Ports of the own pod's Services that lead to its `port`, and that cannot mean a port of the pod itself.
    pub fn ports_leading_to(&self, pod: &Pod, port: u16) -> Vec<u16> {
        let is_of_pod = |number| pod.has_port(number) || self.leading_to(pod, number).next().is_some();
        let numbers = self.leading_to(pod, port).map(|spec| spec.port);
        numbers.filter(|number| !is_of_pod(*number)).collect()
    }

    fn leading_to(&self, pod: &Pod, port: u16) -> impl Iterator<Item = &ServicePortSpec> {
        let near = self.services.iter().flat_map(|services| services.near.values());
        near.filter(|service| pod.has_labels(&service.spec.selector))
            .flat_map(|service| service.spec.tcp_ports())
            .filter(move |spec| match &spec.target_port {
                None => spec.port == port,
                Some(target) => pod.port(target) == Some(port),
            })
    }

    /// The port of a Service at this address.
    pub fn find(&self, address: SocketAddr) -> Option<CalledPort> {
        let services = self.services.as_ref()?;
        let Service { metadata, spec, .. } = &**services.at(address)?;
        let mut ports = spec.tcp_ports();
        let is_only = ports.clone().count() == 1;
        let port = ports.find(|port| port.port == address.port())?;
        Some(CalledPort {
            service: metadata.name.clone(),
            namespace: metadata.namespace.clone(),
            is_own_namespace: metadata.namespace == services.own_namespace,
            number: port.port,
            name: port.name.clone(),
            target: match port.target_port {
                None => Some(port.port),
                Some(PortReference::Number(number)) => Some(number),
                Some(PortReference::Name(_)) => None,
            },
            is_only,
            is_http: port.is_http(),
            is_sticky: spec.session_affinity.as_deref() == Some("ClientIP"),
            is_node_local: spec.internal_traffic_policy.as_deref() == Some("Local"),
        })
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Service {
    pub(super) metadata: ObjectMeta,
    #[serde(default)]
    spec: ServiceSpec,
    #[serde(default)]
    status: ServiceStatus,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ServiceStatus {
    load_balancer: LoadBalancer,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct LoadBalancer {
    ingress: Vec<LoadBalancerAddress>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct LoadBalancerAddress {
    ip: String,
    /// With `Proxy`, calls really go to the load balancer.
    ip_mode: String,
}

impl Service {
    /// As for `labelSelector`.
    pub(super) fn selector(&self) -> Option<String> {
        let pairs = Vec::from_iter(
            self.spec
                .selector
                .iter()
                .map(|(key, value)| format!("{key}={value}")),
        );
        (!pairs.is_empty()).then(|| pairs.join(","))
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ServiceSpec {
    /// `None` for a headless Service.
    #[serde(rename = "clusterIPs")]
    cluster_ips: Vec<String>,
    #[serde(rename = "externalIPs")]
    external_ips: Vec<String>,
    ports: Vec<ServicePortSpec>,
    selector: BTreeMap<String, String>,
    session_affinity: Option<String>,
    internal_traffic_policy: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ServicePortSpec {
    name: String,
    protocol: Option<String>,
    app_protocol: Option<String>,
    port: u16,
    target_port: Option<PortReference>,
}

impl ServiceSpec {
    fn tcp_ports(&self) -> impl Iterator<Item = &ServicePortSpec> + Clone {
        let ports = self.ports.iter();
        ports.filter(|port| port.protocol.as_deref().is_none_or(|name| name == "TCP"))
    }
}

impl ServicePortSpec {
    /// What `appProtocol` says, or else the first word of the name.
    fn is_http(&self) -> Option<bool> {
        let declared = self.app_protocol.as_deref().map(str::to_ascii_lowercase);
        let word = match &declared {
            Some(protocol) => protocol.strip_prefix("kubernetes.io/").unwrap_or(protocol),
            None => self.name.split('-').next().unwrap_or_default(),
        };
        match word {
            "http" | "http2" | "h2c" | "grpc" | "grpc-web" | "ws" => Some(true),
            "https" | "tls" | "tcp" => Some(false),
            _ => declared.is_some().then_some(false),
        }
    }
}

impl Services {
    fn at(&self, address: SocketAddr) -> Option<&Arc<Service>> {
        let has_port =
            |service: &&Arc<Service>| service.spec.tcp_ports().any(|port| port.port == address.port());
        let external = || self.external.get(&address.ip())?.iter().find(has_port);
        self.by_address.get(&address.ip()).or_else(external)
    }

    pub(super) fn insert(&mut self, mut service: Service) {
        service.metadata.labels.clear();
        if service.metadata.namespace != self.own_namespace {
            service.spec.selector.clear();
        }
        service.spec.ports.shrink_to_fit();
        let addresses = std::mem::take(&mut service.spec.cluster_ips);
        let balancers = std::mem::take(&mut service.status.load_balancer.ingress).into_iter();
        let mut external = std::mem::take(&mut service.spec.external_ips);
        external.extend(
            balancers
                .filter(|balancer| balancer.ip_mode != "Proxy")
                .map(|balancer| balancer.ip),
        );
        let service = Arc::new(service);
        for address in external.iter().filter_map(|address| address.parse().ok()) {
            self.external
                .entry(address)
                .or_default()
                .push(Arc::clone(&service));
        }
        for address in addresses.iter().filter_map(|address| address.parse().ok()) {
            self.by_address.insert(address, Arc::clone(&service));
        }
        if !service.spec.selector.is_empty() {
            self.near.insert(service.metadata.name.clone(), service);
        }
    }

    pub(super) fn remove(&mut self, gone: &ObjectMeta) {
        let stays = |known: &Arc<Service>| {
            known.metadata.name != gone.name || known.metadata.namespace != gone.namespace
        };
        self.by_address.retain(|_, known| stays(known));
        self.external.retain(|_, sharing| {
            sharing.retain(stays);
            !sharing.is_empty()
        });
        if gone.namespace == self.own_namespace {
            self.near.remove(&gone.name);
        }
    }

    fn len(&self) -> usize {
        self.by_address.len().max(self.near.len())
    }
}

/// Keeps the directory up to date, until the task is dropped.
pub async fn follow_services(
    settings: NamespaceWatch,
    directory: watch::Sender<ServiceDirectory>,
    seed: u64,
) {
    let mut rng = Prng::new(seed);
    let mut version = None;
    let mut failures = 0;
    loop {
        let began = Instant::now();
        match follow(&settings, &directory, &mut version).await {
            Ok(()) if began.elapsed() >= STABLE.min(settings.timeout) => {
                failures = 0;
                continue;
            }
            Ok(()) => {}
            Err(WatchFailure::Expired) => version = None,
            Err(failure) => {
                version = version.filter(|_| failure.is_passing());
                let delay = failure.retry_after();
                let detail: Arc<str> = failure.into_text().into();
                if directory.borrow().failure.as_ref() != Some(&detail) {
                    tracing::warn!(%detail, "the Services of the cluster cannot be followed");
                }
                directory.send_modify(|directory| directory.failure = Some(detail));
                sleep(delay.unwrap_or_default()).await;
            }
        }
        sleep(pause(&mut failures, &mut rng)).await;
    }
}

/// Lists the Services unless their `version` is known, and follows one watch to its end.
async fn follow(
    settings: &NamespaceWatch,
    directory: &watch::Sender<ServiceDirectory>,
    version: &mut Option<String>,
) -> Result<(), WatchFailure> {
    let requests = ApiRequests::new(&settings.api, true).await?;
    let from = match version.clone() {
        Some(known) => known,
        None => version.insert(list(&requests, directory).await?).clone(),
    };
    let due = Instant::now() + settings.timeout;
    let target = format!("{SERVICES}?");
    let mut lines = requests.watch(&target, &from, settings.timeout).await?;
    directory.send_modify(|directory| directory.failure = None);
    loop {
        let line = match timeout_at(due + GRACE, lines.next()).await {
            Ok(Ok(line)) => line,
            Ok(Err(why)) if lines.is_too_long() => return Err(requests.malformed(Resource::Services, &why)),
            Ok(Err(_)) => {
                // A server that was restored from a backup waits for a version from the future, and sends no bookmarks.
                version.take_if(|version| *version == from && Instant::now() >= due);
                return Ok(());
            }
            Err(_) => {
                return Err(
                    requests.unavailable("the watch has outlived its timeout, so its connection is dead")
                );
            }
        };
        let event = serde_json::from_slice::<WatchEvent<Service>>(&line);
        let (service, exists) = match event.map_err(|error| requests.malformed(Resource::Services, &error))? {
            WatchEvent::Error(status) => return Err(requests.failure(&status)),
            WatchEvent::Bookmark(mark) => {
                *version = Some(mark.metadata.version);
                continue;
            }
            WatchEvent::Modified(service) => (service, true),
            WatchEvent::Deleted(service) => (service, false),
        };
        *version = Some(service.metadata.version.clone());
        directory.send_modify(|directory| {
            let services = directory.services.get_or_insert_default();
            services.remove(&service.metadata);
            if exists && services.len() < MAX_ADDRESSES {
                services.insert(service);
            }
        });
    }
}

/// Replaces all Services, and returns their version.
async fn list(
    requests: &ApiRequests,
    directory: &watch::Sender<ServiceDirectory>,
) -> Result<String, WatchFailure> {
    let mut services = Services {
        own_namespace: requests.namespace().to_owned(),
        ..Services::default()
    };
    let mut target = format!("{SERVICES}?limit={PAGE}");
    loop {
        let page: ObjectList<Service> = requests.read(Resource::Services, &target).await?;
        page.items
            .into_iter()
            .for_each(|service| services.insert(service));
        if services.len() > MAX_ADDRESSES {
            let why = format!("the Services have more than {MAX_ADDRESSES} addresses");
            return Err(WatchFailure::Refused(why));
        }
        if page.metadata.next_page.is_empty() {
            directory.send_modify(|directory| directory.services = Some(services));
            return Ok(page.metadata.version);
        }
        target = format!(
            "{SERVICES}?limit={PAGE}&continue={}",
            encoded(&page.metadata.next_page)
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_http_if_its_service_says_so() {
        for (name, protocol, is_http) in [
            ("http", None, Some(true)),
            ("grpc-api", None, Some(true)),
            ("httpd", None, None),
            ("", None, None),
            ("https", None, Some(false)),
            ("db", Some("kubernetes.io/h2c"), Some(true)),
            ("web", Some("HTTP"), Some(true)),
            ("http", Some("postgresql"), Some(false)),
        ] {
            let port = ServicePortSpec {
                name: name.to_owned(),
                app_protocol: protocol.map(str::to_owned),
                ..ServicePortSpec::default()
            };
            assert_eq!(port.is_http(), is_http, "{name} {protocol:?}");
        }
    }
}
