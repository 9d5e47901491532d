//! EndpointSlices of a namespace, and the members of a service that follow from them.
//!
//! An endpoint can move between slices and be in two of them for a moment. Applying only the difference of each event would
//! lose it, so slices are kept whole, by name, and the members are computed from all of them. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::super::event::{DiscoveredEndpoint, MAX_MEMBERS, NEAR_LABEL};
use super::hints::{self, Hints, Near};
use super::requests::ObjectMeta;
use super::service::KubernetesService;
use super::sidecars::{PodKey, PodSidecars};
use bellwether_net::SocketAddress;
use bellwether_net::tls::Sidecar;

/// Label that names the service of a slice.
pub(super) const SERVICE_LABEL: &str = "kubernetes.io/service-name";

/// Greatest number of slices and endpoints together that are kept for one watch.
const MAX_ENTRIES: usize = 100_000;

/// Choice among the TCP ports of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServicePort {
    /// The only one.
    Only,
    /// The port with this name in the Service.
    Named(String),
    /// The port with this number in the pods.
    Target(u16),
    /// This number, whatever the Service says.
    Kept(u16),
}

/// The fields of an EndpointSlice that are used. The API writes empty lists as `null`.
#[derive(Debug, Serialize, Deserialize)]
pub struct EndpointSlice {
    pub(super) metadata: ObjectMeta,
    endpoints: Option<Vec<SliceEndpoint>>,
    ports: Option<Vec<SlicePort>>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SliceEndpoint {
    /// Addresses of one pod, of which only the first has a meaning.
    addresses: Vec<String>,
    #[serde(default)]
    conditions: SliceConditions,
    #[serde(skip_serializing_if = "Option::is_none")]
    target_ref: Option<PodReference>,
    #[serde(skip_serializing_if = "Option::is_none")]
    node_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    zone: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hints: Option<Box<Hints>>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct SliceConditions {
    #[serde(skip_serializing_if = "Option::is_none")]
    ready: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    serving: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    terminating: Option<bool>,
}

#[derive(Debug, Clone, Serialize, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PodReference {
    #[serde(skip_serializing_if = "Option::is_none")]
    kind: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) namespace: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) uid: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
struct SlicePort {
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    port: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    protocol: Option<String>,
}

/// State of a service according to its slices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ServiceState {
    /// Members, sorted by address; empty if no pod serves.
    Members(Vec<DiscoveredEndpoint>),
    /// The service has no slice.
    Missing,
    /// The slices do not have the port; the text says which they have.
    WrongPort(String),
    /// The slices cannot be used, for this reason.
    Unusable(String),
}

/// Slices by name.
#[derive(Debug, Default)]
pub(super) struct EndpointSlices {
    by_name: BTreeMap<String, EndpointSlice>,
    /// Service and name of each slice. A bookmark asks for the slices of every service.
    by_service: BTreeSet<(String, String)>,
}

impl EndpointSlices {
    /// Adds a slice, and returns the one that it replaces.
    pub(super) fn put(&mut self, slice: EndpointSlice) -> Option<EndpointSlice> {
        let (before, name) = (self.remove(&slice), slice.metadata.name.clone());
        self.by_service.insert((slice.service().to_owned(), name.clone()));
        self.by_name.insert(name, slice);
        before
    }

    pub(super) fn remove(&mut self, slice: &EndpointSlice) -> Option<EndpointSlice> {
        let (name, before) = self.by_name.remove_entry(&slice.metadata.name)?;
        self.by_service.remove(&(before.service().to_owned(), name));
        Some(before)
    }

    pub(super) fn check_size(&self) -> Result<(), String> {
        let entries: usize = self
            .by_name
            .values()
            .map(|slice| 1 + slice.endpoints().len())
            .sum();
        match entries > MAX_ENTRIES {
            true => Err(format!(
                "the services have more than {MAX_ENTRIES} slices and endpoints"
            )),
            false => Ok(()),
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &EndpointSlice> {
        self.by_name.values()
    }

    /// The pods of all slices.
    pub(super) fn pods(&self) -> BTreeSet<PodKey> {
        let endpoints = self.by_name.values().flat_map(EndpointSlice::endpoints);
        endpoints.filter_map(SliceEndpoint::pod).collect()
    }

    fn of_service<'a>(&'a self, service: &'a str) -> impl Iterator<Item = &'a EndpointSlice> {
        let names = self.by_service.range((service.to_owned(), String::new())..);
        let names = names.take_while(move |(known, _)| known == service);
        names.filter_map(|(_, name)| self.by_name.get(name))
    }

    /// Name that the port with this number has in the Service, unless it has none.
    pub(super) fn port_name(&self, service: &str, number: u16) -> Option<String> {
        let mut ports = self.of_service(service).flat_map(EndpointSlice::tcp_ports);
        let (name, _) = ports.find(|(name, known)| *known == number && !name.is_empty())?;
        Some(name.to_owned())
    }

    /// With `sidecars`, each member has its own among its labels.
    pub(super) fn state(
        &self,
        service: &KubernetesService,
        port: &ServicePort,
        sidecars: Option<&PodSidecars>,
    ) -> ServiceState {
        let slices = self.of_service(&service.name).collect();
        state(slices, port, service.node.as_deref(), sidecars)
    }
}

/// Members of a service that has these slices, sorted by address; none if the slices cannot be used.
#[must_use]
pub fn members(slices: Vec<&EndpointSlice>, port: &ServicePort) -> Vec<DiscoveredEndpoint> {
    match state(slices, port, None, None) {
        ServiceState::Members(members) => members,
        ServiceState::Missing | ServiceState::WrongPort(_) | ServiceState::Unusable(_) => Vec::new(),
    }
}

fn state(
    mut slices: Vec<&EndpointSlice>,
    port: &ServicePort,
    node: Option<&str>,
    sidecars: Option<&PodSidecars>,
) -> ServiceState {
    if slices.is_empty() {
        return ServiceState::Missing;
    }
    // The slice of a service without pods has no ports either.
    slices.retain(|slice| !slice.endpoints().is_empty());
    if slices.is_empty() {
        return ServiceState::Members(Vec::new());
    }
    if slices.iter().all(|slice| slice.port(port).is_none()) {
        return ServiceState::WrongPort(wrong_port(&slices, port));
    }
    // Oldest first: versions are decimal numbers of any length.
    slices.sort_by_key(|slice| (slice.metadata.version.len(), &slice.metadata.version));
    union(&slices, port, node, sidecars).map_or_else(ServiceState::Unusable, ServiceState::Members)
}

/// Members of all slices, which are given oldest first.
fn union(
    slices: &[&EndpointSlice],
    port: &ServicePort,
    node: Option<&str>,
    sidecars: Option<&PodSidecars>,
) -> Result<Vec<DiscoveredEndpoint>, String> {
    // For the same pod, the newest slice decides.
    let mut pods = BTreeMap::new();
    for slice in slices {
        let Some(port) = slice.port(port) else { continue };
        for endpoint in slice.endpoints() {
            if let Some(Ok(ip)) = endpoint.addresses.first().map(|ip| ip.parse::<IpAddr>()) {
                pods.insert((SocketAddr::new(ip, port), &endpoint.target_ref), endpoint);
            }
        }
    }
    if pods.is_empty() {
        return Err("has host names instead of IP addresses; use `discovery.dns` for them".to_owned());
    }
    // A dual-stack service lists every pod once for each family.
    let is_ipv4 = pods.keys().any(|(address, _)| address.is_ipv4());
    let mut serving: Vec<_> = pods
        .into_iter()
        .filter(|((address, _), _)| address.is_ipv4() == is_ipv4)
        .filter(|(_, endpoint)| node.is_none_or(|node| endpoint.node_name.as_deref() == Some(node)))
        .filter_map(|((address, _), endpoint)| Some((address, endpoint.priority()?, endpoint)))
        .collect();
    // An address that has passed to another pod belongs to the ready one.
    serving.sort_by_key(|(address, priority, _)| (*address, *priority));
    serving.dedup_by_key(|(address, ..)| *address);
    if serving.len() > MAX_MEMBERS {
        return Err(format!(
            "has {} endpoints; at most {MAX_MEMBERS} are supported",
            serving.len()
        ));
    }
    let mut near = None;
    if let Some(sidecars) = sidecars {
        serving.retain(|(address, _, endpoint)| !sidecars.withholds(endpoint.pod().as_ref(), address.port()));
        let ready = serving.iter().filter(|(_, priority, _)| *priority == 0);
        let ready = Vec::from_iter(ready.map(|(.., endpoint)| endpoint.hints.as_deref()));
        near = hints::nearest(&ready, &sidecars.place);
    }
    let members = serving.into_iter();
    Ok(members
        .map(|(address, priority, endpoint)| endpoint.member(address, priority, near, sidecars))
        .collect())
}

fn wrong_port(slices: &[&EndpointSlice], wanted: &ServicePort) -> String {
    let ports = slices.iter().flat_map(|slice| slice.tcp_ports());
    let ports: BTreeSet<String> = ports
        .map(|(name, number)| match name {
            "" => number.to_string(),
            name => format!("`{name}` ({number})"),
        })
        .collect();
    let problem = match wanted {
        _ if ports.is_empty() => {
            return "has no TCP port; if it lists no ports, set `port` to the number in the pod".to_owned();
        }
        ServicePort::Only => "has several ports".to_owned(),
        ServicePort::Named(name) => format!("has no port `{name}`"),
        ServicePort::Target(number) | ServicePort::Kept(number) => format!("has no target port {number}"),
    };
    let ports = Vec::from_iter(ports).join(", ");
    format!("{problem}; set `port` to the name in the Service or the number in the pod: {ports}")
}

impl EndpointSlice {
    pub(super) fn service(&self) -> &str {
        self.metadata.labels.get(SERVICE_LABEL).map_or("", String::as_str)
    }

    /// Drops all that follows from the rest, for the directory.
    pub(super) fn shrink(&mut self) {
        self.metadata.labels.retain(|key, _| key == SERVICE_LABEL);
        for endpoint in self.endpoints.iter_mut().flatten() {
            if endpoint.priority() == Some(0) {
                endpoint.conditions = SliceConditions::default();
            }
            if let Some(pod) = &mut endpoint.target_ref {
                pod.kind.take_if(|kind| kind == "Pod");
                pod.namespace
                    .take_if(|namespace| *namespace == self.metadata.namespace);
            }
        }
    }

    /// Lets the pod at this address serve as a terminating one does, if it is not ready.
    pub(super) fn keep(&mut self, address: IpAddr) {
        for endpoint in self.endpoints.iter_mut().flatten() {
            if endpoint.priority().is_none()
                && endpoint
                    .addresses
                    .first()
                    .is_some_and(|own| own.parse() == Ok(address))
            {
                endpoint.conditions.terminating = Some(true);
                endpoint.conditions.serving = Some(true);
            }
        }
    }

    /// The zone of a node, if an endpoint shows it.
    pub(super) fn zone_of(&self, node: &str) -> Option<String> {
        self.endpoints()
            .iter()
            .find(|endpoint| endpoint.node_name.as_deref() == Some(node))?
            .zone
            .clone()
    }

    /// True if its Service has this port of this pod. A headless Service needs no ports, and then has all of them.
    pub(super) fn leads_to(&self, address: SocketAddr) -> bool {
        let mut listed = self.endpoints().iter().flat_map(|endpoint| &endpoint.addresses);
        let has_port =
            self.tcp_ports().next().is_none() || self.tcp_ports().any(|(_, port)| port == address.port());
        has_port && listed.any(|listed| listed.parse() == Ok(address.ip()))
    }

    fn endpoints(&self) -> &[SliceEndpoint] {
        self.endpoints.as_deref().unwrap_or_default()
    }

    /// Address, namespace and name of each pod that an endpoint refers to. No namespace means that of the slice.
    pub fn named_pods(&self) -> impl Iterator<Item = (IpAddr, Option<&str>, &str)> {
        self.endpoints().iter().filter_map(|endpoint| {
            let pod = endpoint.target_ref.as_ref()?;
            let name = pod
                .name
                .as_deref()
                .filter(|_| pod.kind.as_deref().is_none_or(|kind| kind == "Pod"))?;
            Some((
                endpoint.addresses.first()?.parse().ok()?,
                pod.namespace.as_deref(),
                name,
            ))
        })
    }

    fn tcp_ports(&self) -> impl Iterator<Item = (&str, u16)> {
        let ports = self.ports.iter().flatten();
        ports
            .filter(|port| port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP"))
            .filter_map(|port| Some((port.name.as_deref().unwrap_or_default(), port.port?)))
    }

    fn port(&self, wanted: &ServicePort) -> Option<u16> {
        let mut ports = self.tcp_ports();
        let found = match wanted {
            ServicePort::Only => ports.next().filter(|_| ports.next().is_none()),
            ServicePort::Named(wanted) => ports.find(|(name, _)| name == wanted),
            // A headless Service need not list its ports.
            ServicePort::Target(number) if self.ports.as_ref().is_none_or(Vec::is_empty) => {
                return Some(*number);
            }
            ServicePort::Target(wanted) => ports.find(|(_, number)| number == wanted),
            ServicePort::Kept(number) => return Some(*number),
        };
        found.map(|(_, number)| number)
    }
}

impl SliceEndpoint {
    /// What its pod is found by. A slice that was written by hand may have only the address.
    fn pod(&self) -> Option<PodKey> {
        let is_pod =
            |pod: &&PodReference| pod.name.is_some() && pod.kind.as_deref().is_none_or(|kind| kind == "Pod");
        match self.target_ref.as_ref().filter(is_pod) {
            Some(reference) => Some(PodKey::Reference(reference.clone())),
            None => self.addresses.first()?.parse().ok().map(PodKey::Address),
        }
    }

    /// Priority of the member; `None` if it gets no requests. A terminating pod is the last resort, as with kube-proxy.
    fn priority(&self) -> Option<u8> {
        let is_ready = self.conditions.ready.unwrap_or(true);
        match self.conditions.terminating.unwrap_or(false) {
            false => is_ready.then_some(0),
            true => self.conditions.serving.unwrap_or(is_ready).then_some(1),
        }
    }

    fn member(
        &self,
        address: SocketAddr,
        priority: u8,
        near: Option<Near<'_>>,
        sidecars: Option<&PodSidecars>,
    ) -> DiscoveredEndpoint {
        let pod = self.target_ref.as_ref().and_then(|pod| pod.name.as_ref());
        // Leases name their holder by its pod, and registries find endpoints by the label `name`.
        let label = pod.map(|pod| ("name".to_owned(), pod.clone()));
        let mut labels: BTreeMap<_, _> = label.into_iter().collect();
        if near.is_some_and(|near| near.is_in(self.hints.as_deref())) {
            labels.insert(NEAR_LABEL.to_owned(), "true".to_owned());
        }
        let sidecar = sidecars.map(|sidecars| sidecars.of(self.pod().as_ref(), address.port()));
        if let Some(sidecar) = &sidecar {
            sidecar.label(&mut labels);
        }
        DiscoveredEndpoint {
            zone: self.zone.as_deref().map(Arc::from),
            // A pod of which it is not known whether it has a sidecar comes after the others.
            priority: priority + 2 * u8::from(sidecar == Some(Sidecar::Unknown)),
            labels: Arc::new(labels),
            ..DiscoveredEndpoint::new(SocketAddress::Ip(address))
        }
    }
}
