//! Settings of a listener for captured connections, and the way to their original destination.
//!
//! Such a connection gets a copy of the snapshot with additional routes and clusters, whose only endpoint is the
//! destination. Passed traffic thereby takes the ordinary path, with connection pools, metrics, log and traces.
//!
//! Invariant: clients choose the destinations, so no metric has one as a label, and only a limited number are kept.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use bellwether_core::Moment;
use bellwether_core::balance::{BalancePolicy, Balancer, MemberSpec};
use http::HeaderValue;
use parking_lot::Mutex;

use super::{Route, Snapshot, Tcp};
use bellwether_cluster::{Cluster, ClusterSettings, Endpoint, EndpointState, Protocol};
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
    /// Routes for requests that match no other, for HTTP/1.1 and HTTP/2; none if they are refused.
    pub unrouted: Option<[Arc<Route>; 2]>,
    /// True for an inbound listener, which the proxy itself calls when its pod is an endpoint.
    pub is_inbound: bool,
    /// The last connection from this host seemed to come from the proxy itself.
    pub suspects_loop: AtomicBool,
    /// Routes of the snapshot, followed by those of `unrouted`.
    pub routes: OnceLock<Arc<[Arc<Route>]>>,
    /// Addresses on which this proxy listens.
    pub own_addresses: Box<[Address]>,
    pub settings: ClusterSettings,
    pub cluster_metrics: Arc<ClusterMetrics>,
    pub endpoint_metrics: Arc<EndpointMetrics>,
    /// Clusters for HTTP/1.1 and HTTP/2. Locked once per connection and snapshot.
    pub destinations: Mutex<HashMap<SocketAddr, [Arc<Cluster>; 2]>>,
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

    /// Returns `snapshot`, which must be one with this listener, with the routes and clusters for a destination.
    pub fn toward(&self, destination: SocketAddr, snapshot: &Snapshot) -> Arc<Snapshot> {
        let mut extended = snapshot.clone();
        let routes = snapshot.routes.iter().chain(self.unrouted.iter().flatten());
        extended.routes = Arc::clone(self.routes.get_or_init(|| routes.cloned().collect()));
        extended.clusters = extended
            .clusters
            .into_iter()
            .chain(self.clusters(destination))
            .collect();
        Arc::new(extended)
    }

    fn clusters(&self, destination: SocketAddr) -> [Arc<Cluster>; 2] {
        let mut known = self.destinations.lock();
        if known.len() >= MAX_DESTINATIONS && !known.contains_key(&destination) {
            // Open connections keep their clusters; new ones only lose the idle connections of the pools.
            known.clear();
        }
        let create =
            || [Protocol::Http1, Protocol::Http2].map(|protocol| self.cluster(destination, protocol));
        known.entry(destination).or_insert_with(create).clone()
    }

    fn cluster(&self, destination: SocketAddr, protocol: Protocol) -> Arc<Cluster> {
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
            labels: Arc::default(),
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
            settings: Arc::new(ClusterSettings {
                protocol,
                ..self.settings.clone()
            }),
            tls: None,
            transport: 0,
            endpoints: [endpoint].into(),
            balancer,
            budget: None,
            state: Arc::default(),
            guards: Arc::default(),
            leadership: None,
            metrics: Arc::clone(&self.cluster_metrics),
        })
    }
}
