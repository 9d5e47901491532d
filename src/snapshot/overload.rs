//! Finds the overloaded services of a snapshot, among its clusters and the destinations of captured connections.
//!
//! In a mesh, a server's own sidecar sees all callers, which makes it the best place to queue. There the server is no configured
//! cluster but an original destination, so the state of destinations has to outlive a reload as well.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use bellwether_cluster::{Cluster, ClusterState};
use bellwether_core::Moment;
use bellwether_core::overload::Report;
use parking_lot::Mutex;

use super::Snapshot;
use super::capture::PASSED;

/// Number of destinations above which those without an open connection are forgotten.
const MAX_DESTINATIONS: usize = 1024;

/// What has been learned about original destinations.
#[derive(Debug, Default)]
pub struct DestinationStates(Mutex<BTreeMap<SocketAddr, Arc<ClusterState>>>);

impl DestinationStates {
    pub(crate) fn of(&self, destination: SocketAddr) -> Arc<ClusterState> {
        let mut states = self.0.lock();
        if states.len() >= MAX_DESTINATIONS && !states.contains_key(&destination) {
            states.retain(|_, state| Arc::strong_count(state) > 1);
            if states.len() >= MAX_DESTINATIONS {
                return Arc::default();
            }
        }
        Arc::clone(states.entry(destination).or_default())
    }
}

/// A service for which the overload protection is engaged.
#[derive(Debug)]
pub struct Overloaded {
    /// Name of the cluster in metrics and in the status.
    pub cluster: Arc<str>,
    /// Address of the service, if it is an original destination.
    pub destination: Option<SocketAddr>,
    /// State of the protection.
    pub report: Report,
    /// Number of requests that wait in the proxy.
    pub queued: u32,
}

impl Snapshot {
    /// Those of these clusters and of all original destinations for which the overload protection is engaged.
    pub fn overloaded<'a>(
        &'a self,
        clusters: impl IntoIterator<Item = &'a Arc<Cluster>>,
        now: Moment,
    ) -> Vec<Overloaded> {
        let mut found = Vec::new();
        for cluster in clusters {
            found.extend(cluster.overload_report(now).map(|report| Overloaded {
                cluster: Arc::clone(&cluster.name),
                destination: None,
                report,
                queued: cluster.state.overload.queue.waiting(),
            }));
        }
        if let Some(destinations) = self
            .destinations()
            .filter(|destinations| destinations.settings.overload.is_some())
        {
            for (address, state) in &*destinations.states.0.lock() {
                found.extend(state.overload.protection.report(now).map(|report| Overloaded {
                    cluster: PASSED.into(),
                    destination: Some(*address),
                    report,
                    queued: state.overload.queue.waiting(),
                }));
            }
        }
        found
    }

    /// The states of these clusters and of all original destinations, each with the name of its cluster and of its service.
    pub fn services_among<'a>(
        &'a self,
        clusters: impl IntoIterator<Item = &'a Arc<Cluster>>,
    ) -> Vec<(&'a str, String, Arc<ClusterState>)> {
        let clusters = clusters.into_iter();
        let mut found: Vec<_> = clusters
            .map(|cluster| {
                (
                    &*cluster.name,
                    cluster.name.to_string(),
                    Arc::clone(&cluster.state),
                )
            })
            .collect();
        if let Some(destinations) = self.destinations() {
            let states = destinations.states.0.lock();
            found.extend(
                (states.iter()).map(|(address, state)| (PASSED, address.to_string(), Arc::clone(state))),
            );
        }
        found
    }

    /// All listeners share the states and the settings.
    fn destinations(&self) -> Option<&super::Capture> {
        let mut listeners = self.listeners.iter();
        listeners.find_map(|listener| listener.capture.as_deref())
    }
}
