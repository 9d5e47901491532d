//! Settings of a listener for captured connections, and the way to their original destination.
//!
//! Such a connection gets a copy of the snapshot with one more route and cluster, whose only endpoint is the
//! destination, or in a mesh with those of its Service. Passed traffic thereby takes the ordinary path, with connection pools, metrics, log and traces.
//!
//! Invariant: clients choose the destinations, so no metric has one as a label, and only a limited number are kept.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use http::HeaderValue;

use crate::allow::AllowedNetworks;
use crate::compile::{CompileContext, address};
use crate::mesh::{Mesh, MeshConnection};
use crate::route::policy;
use crate::{ClusterId, LeaderTerms, OnLeaderChange, Retry, RetryMethods, Route, Snapshot, Target, Tcp};
use bellwether_cluster::{
    Cluster, ClusterSettings, Endpoint, EndpointState, MeshSettings, OverloadOptions, Protocol,
};
use bellwether_config::listener::{Direction, Listener, PassOrRefuse};
use bellwether_config::{Config, effective};
use bellwether_consistency::group::Operation;
use bellwether_core::Moment;
use bellwether_core::balance::{BalancePolicy, Balancer, MemberSpec};
use bellwether_core::retry::RetryOn;
use bellwether_core::written::WrittenKeys;
use bellwether_message::edits::HeaderEdits;
use bellwether_net::lru::Lru;
use bellwether_net::tls::Sidecar;
use bellwether_net::{Address, capture};
use bellwether_telemetry::{ClusterMetrics, EndpointMetrics};

/// Name of the route and of the cluster of passed traffic.
pub const PASSED: &str = "(original destination)";

/// Number of destinations whose connections can be reused by other clients. An evicted one keeps its open connections.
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
    pub destinations: Lru<(SocketAddr, Sidecar), Arc<Cluster>, MAX_DESTINATIONS>,
    /// What has been learned about the destinations, which outlives the snapshot.
    pub states: Arc<crate::DestinationStates>,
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
        let create = |(destination, sidecar): &(SocketAddr, Sidecar)| self.cluster(*destination, sidecar);
        self.destinations.get_or_insert_with(key, create)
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
            locality: None,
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

/// Capture settings of a listener; none if it has none.
pub(crate) fn of_listener(
    name: &str,
    listener: &Listener,

    cx: &mut CompileContext<'_>,
) -> Option<Arc<Capture>> {
    let written = listener.original_destination.value.as_ref()?;
    let mut unrouted = route(PASSED, cx);
    if listener.direction.value == Direction::Outbound {
        unrouted.metrics = cx.registry.recorder().outbound_route(PASSED);
    }
    let identity_headers =
        bellwether_config::check::IdentityHeaders::of(&cx.document.config, &cx.document.effective);
    unrouted.remove_from_requests(identity_headers.forgeable_without_route(name));
    let unrouted = Arc::new(unrouted);
    let recorder = cx.registry.recorder();
    let tcp = || Tcp {
        target: crate::TcpTarget::Cluster(ClusterId::CALLED),
        allow: AllowedNetworks::Any,
        idle_timeout: None,
        terms: LeaderTerms {
            operation: Operation::Write,
            policy: Default::default(),
            on_leader_change: OnLeaderChange::Close,
        },
        metrics: recorder.tcp(name),
    };
    // All destinations share one series, and none is ever taken out of service.
    let endpoint_metrics = recorder.endpoint(PASSED, "any");
    endpoint_metrics.set_up(true);
    Some(Arc::new(Capture {
        http_ports: written
            .http_ports
            .iter()
            .filter_map(|port| u16::try_from(port.value).ok())
            .collect(),
        other_ports: (written.other_ports.value == PassOrRefuse::Pass).then(|| Arc::new(tcp())),
        unrouted: (written.unrouted.value == PassOrRefuse::Pass).then_some(unrouted),
        mesh: cx.mesh.clone(),
        is_inbound: listener.direction.value == Direction::Inbound,
        suspects_loop: false.into(),
        own_addresses: own_addresses(&cx.document.config),
        settings: Arc::new(cluster_settings(cx)),
        cluster_metrics: recorder.cluster(PASSED),
        endpoint_metrics,
        destinations: Default::default(),
        states: cx.registry.destination_states(),
    }))
}

fn own_addresses(config: &Config) -> Box<[Address]> {
    let listeners = config.listeners.iter().map(|(_, listener)| &listener.address);
    let admin = config.admin.value.iter().map(|admin| &admin.address);
    let metrics = config
        .telemetry
        .metrics
        .value
        .iter()
        .flat_map(|metrics| &metrics.address);
    listeners
        .chain(admin)
        .chain(metrics)
        .map(|own| address(own))
        .collect()
}

/// Route of the kubelet's probes. The kubelet would follow a redirect with a request that is no probe, and takes one without a
/// target for a success.
pub(crate) fn probe_route(cx: &mut CompileContext<'_>) -> Route {
    let none = || std::iter::empty::<(&str, &str)>();
    Route {
        response_headers: HeaderEdits::compile(none(), none(), ["location"]).unwrap_or_default(),
        ..route("(probes)", cx)
    }
}

fn route(name: &str, cx: &mut CompileContext<'_>) -> Route {
    // Clients repeat an idempotent request whose connection was closed under it. They would not repeat it after a 502, so
    // the proxy does it for them.
    let closed = RetryOn {
        reset: true,
        ..RetryOn::default()
    };
    let defaults = effective::defaults(&cx.document.config, cx.out);
    let failure_when = policy::failure_when(&defaults);
    let written = crate::compile::written::of_route(&defaults);
    let metrics = cx.registry.recorder().route(name);
    Route {
        retry: Some(Arc::new(Retry::once(closed, RetryMethods::Idempotent, 64 * 1024))),
        ..Route::forwarding(name, Target::Called, failure_when, written, metrics)
    }
}

/// Original destinations take their overload protection and their `tenant` from `defaults.cluster`, and nothing else.
fn cluster_settings(cx: &CompileContext<'_>) -> ClusterSettings {
    let defaults = cx.document.config.defaults.cluster.as_deref();
    ClusterSettings {
        protocol: Protocol::Auto,
        keeps_version: true,
        mesh: cx.mesh.as_ref().map(|mesh| MeshSettings {
            tls: Arc::clone(&mesh.tls),
            requires_sidecar: mesh.is_strict,
        }),
        connect_timeout: Duration::from_secs(10),
        waits_for_accept: false,
        is_to_sidecars: false,
        tcp_keepalive: Some(Duration::from_secs(60)),
        proxy_protocol: None,
        max_connections: None,
        max_idle: ClusterSettings::IDLE_AS_NEEDED,
        idle_timeout: None,
        max_requests: None,
        max_in_flight: None,
        max_in_flight_per_endpoint: None,
        max_queue: 0,
        queue_timeout: Duration::ZERO,
        adaptive: None,
        slow_start: None,
        heeds_answers: false,
        heartbeat: None,
        outlier: None,
        rehearsals: false,
        load_bound: None,
        panic: None,
        retry_budget: None,
        zone: None,
        is_zone_aware: false,
        drained_zones: Vec::new(),
        sticky: None,
        hash_on: Vec::new(),
        written: WrittenKeys::NONE,
        keepalive: None,
        is_postgres: false,
        check_steps: None,
        name_servers: None,
        delays_readiness: true,
        has_auto_connect_timeout: false,
        has_written_max_requests: false,
        overload: match defaults {
            Some(defaults) => crate::compile::cluster::overload(defaults, true),
            None => Some(OverloadOptions {
                max_queue: bellwether_core::overload::DEFAULT_QUEUE,
                queue_timeout: None,
                holds_writes: false,
            }),
        },
        tenant: crate::compile::cluster::hash_keys(defaults.and_then(|defaults| defaults.tenant.as_ref())),
        waits_out_stalls: false,
        has_explicit_max_age: false,
        lists_one_server: false,
        learns_writing_reads: false,
    }
}
