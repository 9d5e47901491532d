//! Settings of a listener for captured connections, and the way to their original destination.
//!
//! Such a connection gets a copy of the snapshot with one more route and cluster, whose only endpoint is the
//! destination, or in a mesh with those of its Service. Passed traffic thereby takes the ordinary path, with connection pools, metrics, log and traces.
//!
//! Invariant: clients choose the destinations, so no metric has one as a label, and only a limited number are kept.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bellwether_core::Moment;
use bellwether_core::balance::{BalancePolicy, Balancer, MemberSpec};
use http::HeaderValue;
use parking_lot::Mutex;

use super::mesh::{Mesh, MeshConnection};
use super::{Route, Snapshot, Tcp};
use bellwether_cluster::{Cluster, ClusterSettings, Endpoint, EndpointState};
use bellwether_net::tls::Sidecar;
use bellwether_net::{Address, capture};
use bellwether_telemetry::{ClusterMetrics, EndpointMetrics};

/// Name of the route and of the cluster of passed traffic.
pub const PASSED: &str = "(original destination)";

/// Number of destinations whose connections can be reused by other clients.
const MAX_DESTINATIONS: usize = 256;

/// Settings of a listener with `original_destination`.
#[derive(Debug)]
pub struct Capture {
    /// Destination ports whose connections are parsed as HTTP.
    pub http_ports: Box<[u16]>,
    /// Settings for connections to other ports; none if they are refused.
    pub other_ports: Option<Arc<Tcp>>,
    /// Route for requests that match no other; none if they are refused.
    pub unrouted: Option<Arc<Route>>,
    /// The mesh; none if it is off.
    pub mesh: Option<Arc<Mesh>>,
    /// True for an inbound listener, which the proxy itself calls when its pod is an endpoint.
    pub is_inbound: bool,
    /// The last connection from this host seemed to come from the proxy itself.
    pub suspects_loop: AtomicBool,
    /// Addresses on which this proxy listens.
    pub own_addresses: Box<[Address]>,
    pub settings: Arc<ClusterSettings>,
    pub cluster_metrics: Arc<ClusterMetrics>,
    pub endpoint_metrics: Arc<EndpointMetrics>,
    /// Locked once per connection and snapshot.
    pub destinations: Mutex<HashMap<(SocketAddr, Sidecar), Arc<Cluster>>>,
    /// What has been learned about the destinations, which outlives the snapshot.
    pub states: Arc<super::DestinationStates>,
}

/// The way to the original destination of one connection.
#[derive(Debug, Clone)]
pub struct Called {
    /// Cluster of the destination.
    pub cluster: Arc<Cluster>,
    /// Route of requests that match no written one; none if they are refused.
    pub route: Option<Arc<Route>>,
}

impl Capture {
    /// True if a connection to this address would arrive at a listener of this proxy.
    pub fn is_own(&self, destination: SocketAddr) -> bool {
        let mut same_port = self
            .own_addresses
            .iter()
            .filter(|own| own.port() == Some(destination.port()));
        same_port.any(|own| match own.socket_addr() {
            Some(own) if !own.ip().is_unspecified() => own == destination,
            Some(_) | None => capture::is_local(destination),
        })
    }

    /// Returns `snapshot`, which must be one with this listener, with the route and the cluster for a destination.
    pub fn toward(
        &self,
        destination: SocketAddr,
        role: Option<&MeshConnection>,
        snapshot: &Snapshot,
    ) -> Arc<Snapshot> {
        let (service, sidecar) = match role {
            Some(MeshConnection::ToService(service)) => {
                (snapshot.services.by_name.get(&service.name), Sidecar::Unknown)
            }
            Some(MeshConnection::ToAddress(sidecar, _)) => (None, sidecar.clone()),
            Some(MeshConnection::Plain(_) | MeshConnection::FromNode) | None => (None, Sidecar::Outside),
        };
        let called = match service.and_then(|(route, id)| Some((route, snapshot.cluster(*id)?))) {
            Some((route, cluster)) => Called {
                cluster: Arc::clone(cluster),
                route: self.unrouted.as_ref().map(|_| Arc::clone(route)),
            },
            None => Called {
                cluster: self.known_cluster((destination, sidecar)),
                route: self.unrouted.clone(),
            },
        };
        Arc::new(Snapshot {
            called: Some(called),
            ..snapshot.clone()
        })
    }

    fn known_cluster(&self, key: (SocketAddr, Sidecar)) -> Arc<Cluster> {
        let mut known = self.destinations.lock();
        if known.len() >= MAX_DESTINATIONS && !known.contains_key(&key) {
            // Open connections keep their clusters; new ones only lose the idle connections of the pools.
            known.clear();
        }
        let entry = known.entry(key);
        Arc::clone(entry.or_insert_with_key(|(destination, sidecar)| self.cluster(*destination, sidecar)))
    }

    fn cluster(&self, destination: SocketAddr, sidecar: &Sidecar) -> Arc<Cluster> {
        let mut labels = BTreeMap::new();
        sidecar.label(&mut labels);
        let label: Arc<str> = destination.to_string().into();
        let member = MemberSpec {
            weight: 1,
            priority: 0,
            key: label.as_bytes(),
        };
        let balancer = Balancer::new(BalancePolicy::RoundRobin, &[member], 0);
        let endpoint = Endpoint {
            address: destination.into(),
            host: destination.ip().to_string().into(),
            authority: HeaderValue::from_str(&label).unwrap_or(HeaderValue::from_static("localhost")),
            label,
            name: None,
            labels: Arc::new(labels),
            weight: 1,
            priority: 0,
            zone: None,
            guards: Default::default(),
            stats: None,
            state: Arc::new(EndpointState::new(Moment::ZERO)),
            metrics: Arc::clone(&self.endpoint_metrics),
        };
        Arc::new(Cluster {
            name: PASSED.into(),
            settings: Arc::clone(&self.settings),
            tls: None,
            transport: 0,
            endpoints: [endpoint].into(),
            balancer,
            budget: None,
            state: self.states.of(destination),
            guards: Arc::default(),
            leadership: None,
            metrics: Arc::clone(&self.cluster_metrics),
        })
    }
}
