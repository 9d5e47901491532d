//! The ports of Services that this pod calls, each with the routes and clusters that carry its calls.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bellwether_cluster::Cluster;
use bellwether_core::arbiter::EndpointStatus;
use bellwether_core::breaker::BreakerState;
use bellwether_core::status::Finding;
use bellwether_discovery::kubernetes::CalledPort;
use bellwether_link::traffic::{Outbound, Protocol};
use bellwether_snapshot::{ActiveBreaker, Direction, Listener, Route, Snapshot};

use super::super::leaders::called_port;

pub(super) struct Port<'a> {
    /// `NAME.NAMESPACE:PORT`
    pub(super) name: Arc<str>,
    called: CalledPort,
    pub(super) protocol: Protocol,
    pub(super) routes: Vec<&'a Route>,
    pub(super) clusters: BTreeMap<&'a str, &'a Cluster>,
}

pub(super) fn called_ports(snapshot: &Snapshot) -> Vec<Port<'_>> {
    let mut listeners = snapshot.listeners.iter();
    let outbound =
        listeners.find(|listener| listener.direction == Direction::Outbound && listener.mesh().is_some());
    outbound
        .and_then(|listener| ports_of(listener, snapshot))
        .unwrap_or_default()
}

fn ports_of<'a>(listener: &'a Listener, snapshot: &'a Snapshot) -> Option<Vec<Port<'a>>> {
    let http_ports = &listener.capture.as_ref()?.http_ports;
    let mut ports = Vec::new();
    for (name, called) in listener.mesh()?.state.followed.all() {
        let Some((route, _)) = snapshot.services.by_name.get(&name) else {
            continue;
        };
        let is_http = called.is_http.unwrap_or(http_ports.contains(&called.number));
        let mut port = Port {
            name,
            called,
            protocol: if is_http { Protocol::Http } else { Protocol::Tcp },
            routes: Vec::new(),
            clusters: BTreeMap::new(),
        };
        port.add_route(route, snapshot);
        ports.push(port);
    }
    for index in 0..listener.table.len() {
        let mut matching = ports.iter_mut().filter(|port| port.is_named_by(listener, index));
        // A route has one set of counters. If several Services share it, one of them would be blamed for the others.
        if let Some(first) = matching.next()
            && matching.all(|other| other.host() == first.host())
            && let Some(route) = listener.route_at(snapshot, Some(index))
        {
            first.add_route(route, snapshot);
        }
    }
    Some(ports)
}

impl<'a> Port<'a> {
    fn add_route(&mut self, route: &'a Route, snapshot: &'a Snapshot) {
        self.routes.push(route);
        for cluster in route
            .action
            .clusters()
            .iter()
            .filter_map(|id| snapshot.cluster(*id))
        {
            self.clusters.insert(&cluster.name, cluster);
        }
    }

    /// `NAME.NAMESPACE`
    fn host(&self) -> &str {
        self.name.split(':').next().unwrap_or_default()
    }

    /// `NAMESPACE/NAME`
    pub(super) fn service(&self) -> String {
        format!("{}/{}", self.called.namespace, self.called.service)
    }

    /// True if the route at this index of the listener's table names this port's Service, by `service` or by `host`.
    fn is_named_by(&self, listener: &Listener, index: usize) -> bool {
        let Some(conditions) = listener.table.settings(index) else {
            return false;
        };
        let is_for_port = (conditions.connection.as_ref())
            .is_none_or(|wanted| wanted.ports.is_empty() || wanted.ports.contains(&self.called.number));
        if !is_for_port || self.protocol != Protocol::Http {
            return false;
        }
        let host = self.host();
        match listener.services_at(index) {
            [] => conditions.hosts.iter().any(|pattern| {
                pattern.matches(host)
                    || (self.called.is_own_namespace && pattern.matches(&self.called.service))
                    || pattern.to_string().starts_with(&format!("{host}.svc"))
            }),
            services => services.iter().any(|service| service == host),
        }
    }

    pub(super) fn is_subject_of(&self, finding: &Finding) -> bool {
        let mut routes = finding.route.iter().chain(&finding.routes);
        self.clusters.contains_key(finding.subject())
            || routes.any(|name| self.routes.iter().any(|route| *route.name == **name))
    }

    /// Its row in a report, as far as the snapshot tells.
    pub(super) fn row(&self) -> Outbound {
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
        let mut row = Outbound::default();
        row.service = self.service();
        row.port = self.called.number;
        row.protocol = self.protocol;
        row.open_breakers = open.len() as u32;
        row.ejected_endpoints = ejected.count() as u32;
        row.is_rerouted = backends.any(|(service, _)| service != row.service);
        row
    }
}

fn refuses(active: &ActiveBreaker) -> bool {
    match active.breaker.state() {
        BreakerState::ForcedOpen => true,
        BreakerState::Open | BreakerState::HalfOpen => active.settings.mode.enforces(),
        BreakerState::Closed | BreakerState::ForcedClosed | BreakerState::Recovering => false,
    }
}
