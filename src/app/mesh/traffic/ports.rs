//! The ports of Services that this pod calls, each with the routes and clusters that carry its calls.

use std::collections::BTreeMap;
use std::sync::Arc;

use bellwether_cluster::Cluster;
use bellwether_remote::discovery::kubernetes::CalledPort;
use bellwether_remote::link::traffic::Protocol;
use bellwether_snapshot::{Direction, Listener, Route, Snapshot};

pub(super) struct Port<'a> {
    /// `NAME.NAMESPACE:PORT`
    name: Arc<str>,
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

    pub(super) const fn number(&self) -> u16 {
        self.called.number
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
}
