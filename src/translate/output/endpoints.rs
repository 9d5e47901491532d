//! Clusters with their endpoints, by the same rules as the proxy's own `discovery.kubernetes`.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use bellwether_config::check;
use bellwether_config::units::{ConfigAddress, Scalar as _};
use bellwether_net::tls::Sidecar;
use bellwether_remote::discovery::DiscoveredEndpoint;
use bellwether_remote::discovery::kubernetes::{EndpointSlice, PodSidecar, ServicePort, members};
use serde_json::{Value, json};

use crate::backend::{Cluster, Source};
use crate::kind::{Kind, Name};
use crate::mesh::Identity;
use crate::objects::{Objects, Spec, Topic};
use crate::yaml::{Keys, keys, line, scalar};

/// The lines of clusters, by their fingerprints.
#[derive(Debug, Default)]
pub(crate) struct ClusterLines(HashMap<u128, KnownLine>);

#[derive(Debug)]
struct KnownLine {
    /// The EndpointSlices, and in a mesh their pods.
    topics: Vec<Topic>,
    version: u64,
    has_sidecars: bool,
    text: Arc<str>,
    is_used: bool,
}

impl ClusterLines {
    /// Forgets those that have not been asked for since the last call.
    pub(crate) fn sweep(&mut self) {
        self.0.retain(|_, known| std::mem::take(&mut known.is_used));
    }
}

pub(crate) struct Clusters<'a> {
    pub(crate) objects: &'a Objects,
    pub(crate) known: &'a mut ClusterLines,
    /// Only in a mesh.
    pub(crate) identity: Option<&'a Identity>,
}

impl Clusters<'_> {
    /// The entry in `clusters`.
    pub(crate) fn line(&mut self, cluster: &Cluster) -> Arc<str> {
        Arc::clone(&self.current(cluster).text)
    }

    pub(crate) fn has_sidecars(&mut self, cluster: &Cluster) -> bool {
        self.current(cluster).has_sidecars
    }

    fn current(&mut self, cluster: &Cluster) -> &KnownLine {
        let objects = self.objects;
        let fresh = || write(cluster, objects, self.identity.is_some());
        let known = self.known.0.entry(cluster.fingerprint).or_insert_with(fresh);
        // One that is used has been compared in this round.
        if !known.is_used && known.version != version(&known.topics, objects) {
            *known = fresh();
        }
        known.is_used = true;
        known
    }
}

fn version(topics: &[Topic], objects: &Objects) -> u64 {
    topics
        .iter()
        .fold(0, |sum, topic| sum.wrapping_add(objects.versions.of(*topic)))
}

fn slices_of<'a>(service: &Name, objects: &'a Objects) -> Vec<&'a EndpointSlice> {
    let slices = objects.about(Kind::EndpointSlice, service).iter();
    Vec::from_iter(slices.filter_map(|object| match &object.spec {
        Spec::Slice(slice, _) => Some(&**slice),
        _ => None,
    }))
}

/// Texts of which two clusters have one in common if they lead to the same application.
pub(super) fn marks(cluster: &Cluster, objects: &Objects) -> Vec<String> {
    let mut all = vec![cluster.name.clone()];
    match &cluster.source {
        Source::Address(address) => all.push(mark_of_address(address)),
        Source::Service(service, port) => {
            let found = members(slices_of(service, objects), &ServicePort::Named(port.clone()));
            all.extend(
                found
                    .iter()
                    .map(|member| mark_of_address(&member.address.to_string())),
            );
            all.push(format!("{}/{}/{port}", service.namespace, service.name));
        }
    }
    all
}

/// The proxy reads several spellings as one address, and the names of its own machine too.
fn mark_of_address(address: &str) -> String {
    ConfigAddress::parse(address).map_or_else(
        |_| address.to_owned(),
        |read| check::mark_of_address(&read).to_string(),
    )
}

fn write(cluster: &Cluster, objects: &Objects, has_mesh: bool) -> KnownLine {
    let mut topics = vec![cluster.slices];
    let own = match &cluster.source {
        Source::Address(address) => keys(json!({ "endpoints": [address] })),
        Source::Service(service, port) => {
            let slices = slices_of(service, objects);
            let mut pods = Pods::new();
            for (address, namespace, name) in slices
                .iter()
                .filter(|_| has_mesh)
                .flat_map(|slice| slice.named_pods())
            {
                let pod = Name::new(namespace.unwrap_or(&service.namespace), name);
                topics.push(Topic::sidecar(&pod));
                pods.insert((address, name), objects.sidecar(&pod));
            }
            endpoints(
                cluster,
                &members(slices, &ServicePort::Named(port.clone())),
                &pods,
            )
        }
    };
    let endpoints = line(&own);
    let parts = [endpoints.as_str(), &cluster.settings, &cluster.tls];
    let parts: Vec<&str> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    KnownLine {
        version: version(&topics, objects),
        topics,
        text: format!("  {}: {{ {} }}\n", scalar(&cluster.name), parts.join(", ")).into(),
        has_sidecars: own.contains_key("sidecars"),
        is_used: true,
    }
}

/// By address and name, because an address can pass to another pod. None for a pod that has not been read.
type Pods<'a> = HashMap<(IpAddr, &'a str), Option<&'a PodSidecar>>;

/// An endpoint whose pod has not been read is left out: it may have a sidecar.
fn endpoints(cluster: &Cluster, members: &[DiscoveredEndpoint], pods: &Pods<'_>) -> Keys {
    let usable = Vec::from_iter(members.iter().filter_map(|member| {
        let address = member.address.ip().filter(|address| address.port() != 0)?;
        let name = member.labels.get("name").map_or("", String::as_str);
        let sidecar = match pods.get(&(address.ip(), name)) {
            Some(pod) => pod.as_ref()?.at(address.port()),
            None => Sidecar::Outside,
        };
        Some(match sidecar {
            Sidecar::Of(account) if has_tls_with_sidecar(cluster, &account) => (member, Sidecar::Outside),
            other => (member, other),
        })
    }));
    let has_sidecars = usable
        .iter()
        .any(|(_, sidecar)| matches!(sidecar, Sidecar::Of(_)));
    let all = usable
        .iter()
        .map(|(member, sidecar)| endpoint(member, cluster.has_leader, has_sidecars.then_some(sidecar)));
    let mut keys = keys(json!({ "endpoints": all.collect::<Value>() }));
    if has_sidecars {
        keys.insert("sidecars".to_owned(), true.into());
    }
    keys
}

/// True if a BackendTLSPolicy expects the pod's own ID, as in a mesh without a controller. Its TLS is then not for the application.
fn has_tls_with_sidecar(cluster: &Cluster, account: &str) -> bool {
    cluster
        .tls
        .contains(&format!("/ns/{}\"", account.replacen('/', "/sa/", 1)))
}

fn endpoint(member: &DiscoveredEndpoint, has_leader: bool, sidecar: Option<&Sidecar>) -> Value {
    let address = member.address.to_string();
    let mut endpoint = keys(json!({ "address": address }));
    if let Some(zone) = member.zone.as_ref().filter(|zone| !zone.is_empty()) {
        endpoint.insert("zone".to_owned(), json!(zone));
    }
    if member.priority > 0 {
        endpoint.insert("priority".to_owned(), json!(member.priority));
    }
    // A Lease names its holder by its pod.
    let mut labels = if has_leader {
        BTreeMap::clone(&member.labels)
    } else {
        BTreeMap::new()
    };
    if let Some(sidecar) = sidecar {
        sidecar.label(&mut labels);
    }
    if !labels.is_empty() {
        endpoint.insert("labels".to_owned(), json!(labels));
    }
    match endpoint.len() {
        1 => address.into(),
        _ => endpoint.into(),
    }
}
