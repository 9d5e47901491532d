//! Endpoints from the configuration, where some are host names: each name is queried like a DNS source of its own.
//!
//! Addresses are members from the start; a name joins when it first resolves. A name that cannot be resolved does not affect the
//! others.

use std::collections::BTreeMap;
use std::sync::Arc;

use bellwether_core::Prng;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use bellwether_net::{Address, SocketAddress};

use super::dns::{self, DnsQuestion, Resolver};
use super::event::{DiscoveredEndpoint, DiscoveryEvent, QueryResult, SourceKind, Task, normalize};
use super::keep;

/// Location of a configured endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EndpointLocation {
    /// A known address.
    Address(SocketAddress),
    /// A host name, which is resolved again and again.
    Name {
        /// The host name.
        host: Arc<str>,
        /// The port.
        port: u16,
    },
}

impl From<&Address> for EndpointLocation {
    fn from(written: &Address) -> Self {
        match (written, written.socket_addr()) {
            (Address::Unix(path), _) => Self::Address(SocketAddress::Unix(path.as_path().into())),
            (Address::Tcp { .. }, Some(address)) => Self::Address(SocketAddress::Ip(address)),
            (Address::Tcp { host, port }, None) => Self::Name {
                host: host.as_str().into(),
                port: *port,
            },
        }
    }
}

/// Configured endpoint. All addresses behind a name share the settings of its entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfiguredEndpoint {
    /// Address or host name.
    pub place: EndpointLocation,
    /// As in [`DiscoveredEndpoint::weight`].
    pub weight: u32,
    /// As in [`DiscoveredEndpoint::zone`].
    pub zone: Option<Arc<str>>,
    /// As in [`DiscoveredEndpoint::priority`].
    pub priority: u8,
    /// As in [`DiscoveredEndpoint::labels`].
    pub labels: Arc<BTreeMap<String, String>>,
}

impl ConfiguredEndpoint {
    /// Entry with weight 1 and no other properties.
    pub(crate) fn new(place: EndpointLocation) -> Self {
        Self {
            place,
            weight: 1,
            zone: None,
            priority: 0,
            labels: Arc::default(),
        }
    }

    pub(super) fn member(&self, address: SocketAddress, host: Option<Arc<str>>) -> DiscoveredEndpoint {
        DiscoveredEndpoint {
            address,
            host,
            weight: self.weight,
            zone: self.zone.clone(),
            priority: self.priority,
            labels: self.labels.clone(),
        }
    }
}

/// Settings of a list of endpoints.
#[derive(Clone, Debug, PartialEq)]
pub struct FixedSettings {
    /// Entries in the order of the configuration; for an address that occurs twice, the first entry counts.
    pub entries: Vec<ConfiguredEndpoint>,
    /// Settings for the answers to each name.
    pub keep: keep::KeepSettings,
}

impl FixedSettings {
    /// True if the list has host names; a list of addresses alone needs no task.
    pub fn has_names(&self) -> bool {
        self.entries
            .iter()
            .any(|entry| matches!(entry.place, EndpointLocation::Name { .. }))
    }

    /// Members that need no resolving.
    pub fn known(&self) -> Vec<DiscoveredEndpoint> {
        self.merge(&BTreeMap::new())
    }

    fn merge(&self, resolved: &BTreeMap<usize, Vec<DiscoveredEndpoint>>) -> Vec<DiscoveredEndpoint> {
        let mut members = Vec::new();
        for (at, entry) in self.entries.iter().enumerate() {
            match &entry.place {
                EndpointLocation::Address(address) => members.push(entry.member(address.clone(), None)),
                EndpointLocation::Name { .. } => {
                    let found = resolved.get(&at).map(Vec::as_slice).unwrap_or_default();
                    members.extend(
                        found
                            .iter()
                            .map(|found| entry.member(found.address.clone(), found.host.clone())),
                    );
                }
            }
        }
        normalize(&mut members);
        members
    }
}

/// Runs until the receiver of the events is closed.
pub(crate) async fn run(settings: FixedSettings, resolver: Arc<Resolver>, task: Task) {
    let mut rng = Prng::new(task.seed);
    let (steps, mut heard) = mpsc::channel(16);
    // Dropped with this task, which ends all followers.
    let mut followers = JoinSet::new();
    for (at, entry) in settings.entries.iter().enumerate() {
        if let EndpointLocation::Name { host, port } = &entry.place {
            let dns = dns::DnsSettings {
                question: DnsQuestion::Addresses {
                    host: host.clone(),
                    port: *port,
                },
                keep: settings.keep,
            };
            followers.spawn(dns::follow(
                at,
                dns,
                Arc::clone(&resolver),
                rng.next_u64(),
                steps.clone(),
            ));
        }
    }
    drop(steps);
    let mut in_force = settings.known();
    let mut resolved = BTreeMap::new();
    let mut stale = BTreeMap::new();
    let mut failing = BTreeMap::new();
    if !in_force.is_empty() {
        let event = DiscoveryEvent {
            cluster: task.cluster.clone(),
            source: SourceKind::Fixed,
            at: tokio::time::Instant::now(),
            asked: QueryResult::Changed,
            detail: None,
            stale: false,
            members: Some(in_force.clone()),
        };
        if task.events.send(event).await.is_err() {
            return;
        }
    }
    while let Some((at, when, step)) = heard.recv().await {
        stale.insert(at, step.stale);
        if let Some(members) = step.members {
            resolved.insert(at, members);
        }
        let members = settings.merge(&resolved);
        let changed = members != in_force;
        let name = match settings.entries.get(at).map(|entry| &entry.place) {
            Some(EndpointLocation::Name { host, .. }) => host.clone(),
            Some(EndpointLocation::Address(_)) | None => Arc::from(""),
        };
        let own = (
            step.asked,
            step.detail.map(|why| Arc::from(format!("{name}: {why}"))),
        );
        match step.asked.is_success() {
            true => failing.remove(&at),
            false => failing.insert(at, own.clone()),
        };
        // While a name fails, the answers for the others must not make the status and the log flap.
        let is_news = changed || step.asked == QueryResult::Changed;
        let (asked, detail) = failing
            .values()
            .next()
            .filter(|_| !is_news)
            .cloned()
            .unwrap_or(own);
        // The cluster is known to be empty only when every name has been asked.
        if asked == QueryResult::Empty && !changed && members.is_empty() && stale.len() < followers.len() {
            continue;
        }
        let event = DiscoveryEvent {
            cluster: task.cluster.clone(),
            source: SourceKind::Fixed,
            at: when,
            asked,
            detail,
            stale: stale.values().any(|stale| *stale),
            members: changed.then(|| members.clone()),
        };
        in_force = members;
        if task.events.send(event).await.is_err() {
            return;
        }
    }
}
