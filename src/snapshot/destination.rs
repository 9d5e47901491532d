//! The routes of a mesh's listener for one destination.
//!
//! Some conditions depend only on what a connection has called: `match.service`, the names of a Service in `match.host`, and the
//! port of a Service in a rule. They are settled once, in a copy of the listener, and its requests are routed like any others.
//!
//! Invariant: no request is routed by the compiled listener if that has [`DestinationRoutes`]; its table ignores `match.service`.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bellwether_net::lru::Lru;
use tokio::sync::watch;

use super::mesh::OwnPod;
use super::{Direction, Listener};
use bellwether_remote::discovery::kubernetes::ServiceDirectory;
use bellwether_route::{HostPattern, MatchSettings};

/// Number of copies that are remembered. Open connections keep theirs.
const MAX_COPIES: usize = 1024;

/// What the routes of a listener say about destinations.
#[derive(Debug, Default)]
pub struct DestinationRoutes {
    /// `match.service` for each index of the table.
    services: Vec<Vec<String>>,
    /// Namespace of this pod, for requests that are only described.
    namespace: Option<String>,
    /// Ports that rules name.
    rule_ports: Vec<u16>,
    /// Locked once per connection and snapshot.
    copies: Lru<Destination, Arc<Listener>, MAX_COPIES>,
}

impl DestinationRoutes {
    /// For an outbound listener, with the `match.service` of each route.
    pub(crate) fn outbound(services: Vec<Vec<String>>, namespace: Option<String>) -> Self {
        Self {
            services,
            namespace,
            ..Self::default()
        }
    }

    /// For an inbound listener whose rules name these ports.
    pub(crate) fn inbound(rule_ports: Vec<u16>) -> Self {
        Self {
            rule_ports,
            ..Self::default()
        }
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
enum Destination {
    Service(CalledService),
    /// A port of this pod, which rules name by these ports of its Services.
    OwnPort(u16, Vec<u16>),
    Other,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct CalledService {
    /// `NAME.NAMESPACE`
    name: String,
    is_own_namespace: bool,
    address: Option<IpAddr>,
}

impl CalledService {
    fn has_name(&self, pattern: &HostPattern) -> bool {
        let name = &self.name;
        let short = name.split('.').next().filter(|_| self.is_own_namespace);
        // The domain of the cluster is not known, so it may be the one that the pattern has.
        let written = pattern.to_string();
        let domain = written
            .split_once(".svc.")
            .map_or("cluster.local", |(_, domain)| domain);
        let long = [format!("{name}.svc"), format!("{name}.svc.{domain}")];
        let address = self
            .address
            .map(|address| SocketAddr::new(address, 0).to_string());
        let names = long.iter().chain(&address).chain([name]).map(String::as_str);
        names.chain(short).any(|name| pattern.matches(name))
    }
}

impl Destination {
    /// Conditions that are left of a route; none if it is for other Services.
    fn settle(&self, conditions: &MatchSettings, services: &[String]) -> Option<MatchSettings> {
        let is_named = matches!(self, Self::Service(called) if services.contains(&called.name));
        let mut left = (is_named || services.is_empty()).then(|| conditions.clone())?;
        match (self, &mut left.connection) {
            (Self::Service(called), _) if left.hosts.iter().any(|host| called.has_name(host)) => {
                left.hosts.clear();
            }
            (Self::OwnPort(port, aliases), Some(wanted))
                if aliases.iter().any(|alias| wanted.ports.contains(alias)) =>
            {
                wanted.ports.push(*port);
            }
            _ => {}
        }
        Some(left)
    }
}

/// Tells a connection that the Services of this pod may have changed, and with them its rules.
#[derive(Debug)]
pub struct OwnServices(watch::Receiver<ServiceDirectory>, watch::Receiver<OwnPod>);

impl OwnServices {
    /// True if [`Listener::for_destination`] has to be called again. Takes no lock.
    pub fn have_changed(&self) -> bool {
        self.0.has_changed().unwrap_or(false) || self.1.has_changed().unwrap_or(false)
    }
}

impl Listener {
    /// This listener with the routes for a connection that has called this address.
    pub fn for_destination(self: &Arc<Self>, called: Option<SocketAddr>) -> Arc<Self> {
        self.copy_for(|routes| match self.direction {
            Direction::Inbound => self.own_port(routes, called?.port()),
            Direction::Outbound => self.service_at(called?),
        })
    }

    /// The same for a request that is only described. The host of its URL stands for the address.
    pub fn for_url(self: &Arc<Self>, url: &http::Uri) -> Arc<Self> {
        self.copy_for(|routes| {
            let port = self.described_facts(url, None).port?;
            let host = url.host().unwrap_or_default().trim_matches(['[', ']', '.']);
            match (self.direction, host.parse()) {
                (Direction::Inbound, _) => self.own_port(routes, port),
                (Direction::Outbound, Ok(address)) => self.service_at(SocketAddr::new(address, port)),
                (Direction::Outbound, Err(_)) => self.service_named(routes, &host.to_ascii_lowercase()),
            }
        })
    }

    /// `match.service` of the route at this index of the table.
    pub fn services_at(&self, index: usize) -> &[String] {
        let routes = self.destinations.as_deref();
        routes
            .and_then(|routes| routes.services.get(index))
            .map_or(&[], Vec::as_slice)
    }

    /// Follows the Services of this pod from now on; none if no rule depends on them.
    pub fn own_services(&self) -> Option<OwnServices> {
        let state = &self.inbound_mesh()?.state;
        self.destinations.as_deref()?;
        Some(OwnServices(
            state.directory.subscribe(),
            state.own_pod.subscribe(),
        ))
    }

    fn own_port(&self, routes: &DestinationRoutes, port: u16) -> Option<Destination> {
        let state = &self.mesh()?.state;
        let own = state.own_pod.borrow();
        let mut aliases = state.directory.borrow().ports_leading_to(own.pod.as_ref()?, port);
        aliases.retain(|alias| routes.rule_ports.contains(alias));
        (!aliases.is_empty()).then_some(Destination::OwnPort(port, aliases))
    }

    fn service_at(&self, called: SocketAddr) -> Option<Destination> {
        let port = self.mesh()?.state.directory.borrow().find(called)?;
        Some(Destination::Service(CalledService {
            name: format!("{}.{}", port.service, port.namespace),
            is_own_namespace: port.is_own_namespace,
            address: Some(called.ip()),
        }))
    }

    fn service_named(&self, routes: &DestinationRoutes, host: &str) -> Option<Destination> {
        let own = routes.namespace.as_deref();
        // Two labels may as well be a domain outside the cluster.
        let is_in_routes = || {
            (0..self.table.len()).any(|index| {
                let mut hosts = self
                    .table
                    .settings(index)
                    .into_iter()
                    .flat_map(|route| &route.hosts);
                self.services_at(index).iter().any(|service| service == host)
                    || hosts.any(|pattern| pattern.to_string().starts_with(&format!("{host}.svc")))
            })
        };
        let (name, namespace) = match *Vec::from_iter(host.split('.')) {
            [name] => (name, own?),
            [name, namespace] if own == Some(namespace) || is_in_routes() => (name, namespace),
            [name, namespace, "svc", ..] => (name, namespace),
            _ => return None,
        };
        Some(Destination::Service(CalledService {
            name: format!("{name}.{namespace}"),
            is_own_namespace: own == Some(namespace),
            address: None,
        }))
    }

    fn copy_for(self: &Arc<Self>, find: impl FnOnce(&DestinationRoutes) -> Option<Destination>) -> Arc<Self> {
        let Some(routes) = self.destinations.as_deref() else {
            return Arc::clone(self);
        };
        let destination = find(routes).unwrap_or(Destination::Other);
        let settle = |destination: &Destination| Arc::new(self.settled(destination));
        routes.copies.get_or_insert_with(destination, settle)
    }

    fn settled(&self, destination: &Destination) -> Self {
        let settle = |index| {
            Some((
                index,
                destination.settle(self.table.settings(index)?, self.services_at(index))?,
            ))
        };
        let (kept, conditions): (Vec<usize>, _) = (0..self.table.len()).filter_map(settle).unzip();
        let routes = kept.iter().map(|index| self.routes[*index]).collect();
        Self {
            destinations: None,
            ..self.with_routes(conditions, routes)
        }
    }
}
