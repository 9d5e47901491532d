//! What this proxy calls, each with the routes, clusters and counters that carry those calls.
//!
//! The counters of a route serve wherever it has one destination, because requests write them anyway. Only the shares of a weighted
//! route, the waits on TCP connections and calls past the Services need counters of their own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bellwether_admin::Agenda;
use bellwether_cluster::Cluster;
use bellwether_cluster::active_breaker::ActiveBreaker;
use bellwether_core::arbiter::EndpointStatus;
use bellwether_core::breaker::BreakerState;
use bellwether_core::status::{EgressNote, Finding};
use bellwether_remote::link::traffic::{Addressed, Counts, EgressState, Outbound, Protocol};
use bellwether_snapshot::{Route, Snapshot};
use bellwether_telemetry::ProcessMetrics;
use bellwether_telemetry::calls::{CallMetrics, CallTarget};

use super::super::leaders::called_port;
use super::ports::{Port, called_ports};
use super::readings::Readings;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EdgeKey {
    /// The Service whose routes lead here. Its own row comes first.
    pub(super) via: Option<Arc<str>>,
    pub(super) name: Arc<str>,
    pub(super) port: u16,
    pub(super) is_http: bool,
    pub(super) addressed: Addressed,
}

impl EdgeKey {
    fn of_service(name: String, port: u16, is_http: bool) -> Self {
        Self {
            via: None,
            name: name.into(),
            port,
            is_http,
            addressed: Addressed::Service,
        }
    }
}

#[derive(Default)]
pub(super) struct Edge<'a> {
    /// All requests of these routes belong to it.
    routes: Vec<&'a Route>,
    clusters: BTreeMap<&'a str, &'a Cluster>,
    /// True if the shares of weighted routes that go to `clusters` belong to it too.
    has_shares: bool,
    /// The counters of a pod or an outside host, with the name that `status` gives them.
    own: Option<(String, Arc<CallMetrics>)>,
}

type Edges<'a> = BTreeMap<EdgeKey, Edge<'a>>;

pub(super) fn all<'a>(agenda: &'a Agenda, process: &ProcessMetrics) -> Edges<'a> {
    let snapshot = agenda.snapshot();
    let mut edges = Edges::new();
    if snapshot
        .listeners
        .iter()
        .all(|listener| listener.mesh().is_none())
    {
        add_gateway(&mut edges, agenda);
    }
    for port in called_ports(snapshot) {
        add_service(&mut edges, port, snapshot);
    }
    for (called, metrics) in process.called_targets() {
        let key = EdgeKey {
            via: None,
            name: Arc::clone(called.target.name()),
            port: called.port,
            is_http: called.is_http,
            addressed: match called.target {
                CallTarget::Service(_) => Addressed::PodOfService,
                CallTarget::Pod(_) => Addressed::Pod,
                CallTarget::Outside(_) => Addressed::Outside,
            },
        };
        edges.entry(key).or_default().own = Some((called.to_string(), metrics));
    }
    edges
}

/// Adds a called port of a Service, and the other Services to which its routes send calls.
fn add_service<'a>(edges: &mut Edges<'a>, port: Port<'a>, snapshot: &'a Snapshot) {
    let service = port.service();
    for (name, cluster) in &port.clusters {
        let Some((backend, number)) = called_port(name).filter(|(backend, _)| *backend != service) else {
            continue;
        };
        let key = EdgeKey {
            via: Some(service.as_str().into()),
            ..EdgeKey::of_service(backend, number, true)
        };
        let edge = edges.entry(key).or_default();
        let is_only_for_it =
            |route: &&&Route| only_cluster(route, snapshot).is_some_and(|only| only.name == cluster.name);
        edge.routes.extend(port.routes.iter().filter(is_only_for_it));
        edge.clusters.insert(name, cluster);
        edge.has_shares = true;
    }
    let key = EdgeKey::of_service(service, port.number(), port.protocol == Protocol::Http);
    let edge = Edge {
        routes: port.routes,
        clusters: port.clusters,
        ..Edge::default()
    };
    edges.insert(key, edge);
}

/// Adds the backends of a Gateway that have been in use lately.
fn add_gateway<'a>(edges: &mut Edges<'a>, agenda: &'a Agenda) {
    let snapshot = agenda.snapshot();
    let streams = snapshot.listeners.iter().flat_map(|listener| listener.all_tcp());
    let ids = streams.flat_map(|(_, tcp)| tcp.target.clusters());
    let of_streams = BTreeSet::from_iter(ids.filter_map(|id| Some(&snapshot.cluster(*id)?.name)));
    let key = |cluster: &Cluster| {
        let (service, port) = backend_of_gateway(&cluster.name)?;
        Some(EdgeKey::of_service(
            service,
            port,
            !of_streams.contains(&cluster.name),
        ))
    };
    for cluster in agenda.clusters() {
        if let Some(key) = key(cluster) {
            let edge = edges.entry(key).or_default();
            edge.clusters.insert(&cluster.name, cluster);
            edge.has_shares = true;
        }
    }
    for route in agenda.routes() {
        if let Some(key) = only_cluster(route, snapshot).and_then(key) {
            edges.entry(key).or_default().routes.push(route);
        }
    }
}

/// The controller names the clusters of a Gateway `NAMESPACE/SERVICE/PORT`, and adds further parts for their variants.
fn backend_of_gateway(cluster: &str) -> Option<(String, u16)> {
    let mut parts = cluster.split('/');
    let service = format!("{}/{}", parts.next()?, parts.next()?);
    Some((service, parts.next()?.parse().ok()?))
}

fn only_cluster<'a>(route: &Route, snapshot: &'a Snapshot) -> Option<&'a Cluster> {
    match route.action.clusters() {
        [id] => snapshot.cluster(*id).map(|cluster| &**cluster),
        _ => None,
    }
}

impl Edge<'_> {
    /// The calls since the previous sample.
    pub(super) fn new_calls(&self, key: &EdgeKey, readings: &mut Readings) -> Counts {
        let mut calls = Counts::default();
        for route in &self.routes {
            calls.merge(&readings.new_requests(&route.metrics));
        }
        for cluster in self.clusters.values() {
            calls.merge(&readings.new_zone_traffic(&cluster.metrics));
            if !key.is_http {
                calls.merge(&readings.new_connections(&cluster.metrics));
            }
            if let Some(metrics) = cluster
                .metrics
                .calls()
                .filter(|_| self.has_shares || !key.is_http)
            {
                calls.merge(&readings.new_calls(metrics, key));
            }
        }
        if let Some((_, metrics)) = &self.own {
            calls.merge(&readings.new_calls(metrics, key));
        }
        calls
    }

    fn waiting(&self) -> u64 {
        let of_clusters = self
            .clusters
            .values()
            .filter_map(|cluster| cluster.metrics.calls());
        let all = of_clusters.chain(self.own.iter().map(|(_, metrics)| metrics));
        all.map(|metrics| metrics.waits().waiting).sum()
    }

    pub(super) fn open_requests(&self) -> u64 {
        self.routes.iter().map(|route| route.metrics.in_flight()).sum()
    }

    pub(super) fn is_connected(&self) -> bool {
        let is_open = self
            .own
            .as_ref()
            .is_some_and(|(_, metrics)| metrics.open_connections() > 0);
        is_open
            || self.waiting() > 0
            || self
                .clusters
                .values()
                .any(|cluster| cluster.metrics.in_flight() > 0)
    }

    pub(super) fn is_subject_of(&self, finding: &Finding) -> bool {
        let mut routes = finding.route.iter().chain(&finding.routes);
        let is_own = |name: &String| {
            self.own.as_ref().is_some_and(|(own, _)| own == name)
                || self.routes.iter().any(|route| *route.name == **name)
        };
        self.clusters.contains_key(finding.subject()) || routes.any(is_own)
    }

    /// Fills in what the state of its routes and clusters tells.
    pub(super) fn describe(&self, row: &mut Outbound) {
        let endpoints = || self.clusters.values().flat_map(|cluster| &cluster.endpoints);
        let of_routes = self.routes.iter().flat_map(|route| route.breakers.iter());
        let breakers = of_routes.chain(endpoints().flat_map(|endpoint| &endpoint.guards));
        // Routes can share a breaker.
        let open: BTreeSet<_> = breakers
            .filter(|active| refuses(active))
            .map(|active| &active.name)
            .collect();
        let ejected =
            endpoints().filter(|endpoint| endpoint.state.availability().state() == EndpointStatus::Ejected);
        let mut backends = self.clusters.keys().filter_map(|name| called_port(name));
        row.open_breakers = open.len() as u32;
        row.ejected_endpoints = ejected.count() as u32;
        row.is_rerouted = backends.any(|(service, _)| service != row.service);
        row.waiting = self.waiting();
        row.egress = self
            .own
            .as_ref()
            .and_then(|(_, metrics)| metrics.egress())
            .map(|note| match note {
                EgressNote::Denied(_) => EgressState::Denied,
                EgressNote::WouldBeDenied(_) => EgressState::WouldBeDenied,
            });
    }
}

fn refuses(active: &ActiveBreaker) -> bool {
    match active.breaker.state() {
        BreakerState::ForcedOpen => true,
        BreakerState::Open | BreakerState::HalfOpen => active.settings.mode.enforces(),
        BreakerState::Closed | BreakerState::ForcedClosed | BreakerState::Recovering => false,
    }
}
