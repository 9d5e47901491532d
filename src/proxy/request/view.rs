//! Where requests come from, and the snapshot that they see.

use std::cell::RefCell;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};

use http::HeaderValue;

use crate::callers::HttpCaller;
use crate::forward::login::ConnectionLogins;
use crate::listen::ListenerCounts;
use crate::outgoing::{OutgoingRequests, ViewOfHost};
use crate::request::extras;
use bellwether_cluster::Cluster;
use bellwether_headers::TextValue;
use bellwether_message::forwarded::{Hop, Scheme, Trust, TrustedProxies};
use bellwether_message::reply::Detail;
use bellwether_message::session::LastToken;
use bellwether_net::PeerInfo;
use bellwether_route::ConnectionFacts;
use bellwether_snapshot::destination::OwnServices;
use bellwether_snapshot::mesh::MeshConnection;
use bellwether_snapshot::{Direction, Listener, Route, Snapshot};
use bellwether_telemetry::AccessFormat;

/// Index that stands for the route of a subrequest.
pub(crate) const OWN_ROUTE: u32 = u32::MAX;
/// Index that stands for the route to the original destination.
pub(crate) const CALLED_ROUTE: u32 = u32::MAX - 1;
/// Index that stands for the route of the kubelet's probes.
pub(crate) const PROBE_ROUTE: u32 = u32::MAX - 2;

/// A snapshot, as the requests of one connection or one subrequest use it.
#[derive(Debug)]
pub(crate) struct ConnectionView {
    pub(crate) snapshot: Arc<Snapshot>,
    pub(crate) extent: Extent,
    pub(crate) source: RequestSource,
    pub(crate) hop: Hop,
    pub(crate) client: IpAddr,
    /// Peer and port, for routes.
    pub(crate) facts: ConnectionFacts,
    /// Value of [`extras::CLIENT_CERT`] for the application.
    pub(crate) client_cert: Option<Box<HeaderValue>>,
    /// The same in all views of a connection.
    pub(crate) logins: Rc<ConnectionLogins>,
    /// What the connection is to a mesh; the same in all its views.
    pub(crate) role: Option<Rc<MeshConnection>>,
    /// Set on the inbound listener of a mesh; the same in all views of a connection.
    pub(crate) caller: Option<Rc<HttpCaller>>,
    /// Set in the view for one target of a connection to an address that is no Service's.
    pub(crate) outgoing: Option<OutgoingRequests>,
    pub(crate) of_host: ViewOfHost,
    /// Set if the view ends with a change of these.
    pub(crate) own_services: Option<Box<OwnServices>>,
    /// Result of [`extras::are_needed`].
    pub(crate) has_extras: bool,
    /// Host of the last request. The next one usually has the same, and saves its check and its copy.
    pub(crate) last_host: RefCell<Option<TextValue>>,
    /// Here, so that it is forgotten when a reload changes the keys.
    pub(crate) last_token: RefCell<LastToken>,
}

/// How much of its configuration a view holds.
#[derive(Debug, Clone)]
pub(crate) enum Extent {
    /// All of it, for as long as the view lives. This suits subrequests, whose senders hold the snapshot anyway.
    Whole,
    /// All of it, until the snapshot with this version is replaced.
    Followed { version: u64 },
    /// Only the routes of one response, with their former indices; see [`super::release`].
    Routes(Box<[(u32, Arc<Route>)]>),
}

/// Sender of a request.
#[derive(Debug, Clone)]
pub(crate) enum RequestSource {
    /// A client of this listener.
    Listener(Arc<Listener>, Arc<ListenerCounts>),
    /// The part of the proxy with this name, which brings the route.
    Proxy(&'static str, Arc<Route>),
}

impl ConnectionView {
    /// View of a connection to a listener of this snapshot.
    pub(crate) fn new(
        snapshot: &Arc<Snapshot>,
        mut listener: Arc<Listener>,
        peer: &PeerInfo,
        client: IpAddr,
        counts: Arc<ListenerCounts>,
        logins: Rc<ConnectionLogins>,
        role: Option<Rc<MeshConnection>>,
    ) -> Self {
        // TLS that a listener for captured connections was not given is a layer between sidecars, and no choice of the caller.
        let scheme = if peer.tls.is_some() && (listener.tls.is_some() || listener.capture.is_none()) {
            Scheme::Https
        } else {
            Scheme::Http
        };
        let port = peer.destination().map_or(0, |address| address.port());
        let mesh = listener
            .capture
            .as_ref()
            .and_then(|capture| capture.mesh.as_ref());
        // Such as an ingress controller, whose headers the application got before it had a sidecar.
        let is_neighbour = mesh.is_some_and(|mesh| mesh.has_in_networks(client));
        let trust = if listener.trusts(Some(client)) {
            Trust::Trusted
        } else if listener.trusted.has_sidecars()
            && (is_neighbour || is_application_or_sidecar(&listener, peer))
        {
            Trust::Sidecar
        } else {
            Trust::Untrusted
        };
        let hop = Hop::new(client, scheme, port, trust).in_mesh(mesh.is_some());
        // First, so that no change is missed.
        let own_services = listener.own_services().map(Box::new);
        listener = listener.for_destination(peer.local.ip());
        let facts = listener.facts_of(peer);
        Self {
            own_services,
            extent: Extent::Whole,
            caller: None,
            outgoing: None,
            of_host: ViewOfHost::default(),
            client_cert: extras::client_cert(&listener, &facts),
            facts,
            snapshot: match (&listener.capture, peer.local.ip()) {
                (Some(capture), Some(destination)) => capture.toward(destination, role.as_deref(), snapshot),
                _ => Arc::clone(snapshot),
            },
            has_extras: extras::are_needed(snapshot, Some(&listener)),
            last_host: RefCell::default(),
            last_token: RefCell::default(),
            hop,
            source: RequestSource::Listener(listener, counts),
            client,
            logins,
            role,
        }
    }

    /// A copy that holds only these routes and no cluster; none for a subrequest.
    pub(super) fn narrowed(&self, routes: impl Iterator<Item = u32>) -> Option<Self> {
        let RequestSource::Listener(listener, counts) = &self.source else {
            return None;
        };
        let routes = routes.filter_map(|index| Some((index, Arc::clone(self.route(index)?))));
        Some(Self {
            snapshot: Arc::new(self.snapshot.without_routes()),
            extent: Extent::Routes(routes.collect()),
            source: RequestSource::Listener(listener.without_routes(), Arc::clone(counts)),
            hop: self.hop.clone(),
            client: self.client,
            facts: self.facts.clone(),
            client_cert: self.client_cert.clone(),
            logins: Rc::clone(&self.logins),
            role: self.role.clone(),
            caller: self.caller.clone(),
            outgoing: self.outgoing.clone(),
            of_host: ViewOfHost::default(),
            own_services: None,
            has_extras: self.has_extras,
            last_host: RefCell::default(),
            last_token: RefCell::default(),
        })
    }

    /// A copy for the requests to one target.
    pub(crate) fn with_outgoing(&self, outgoing: OutgoingRequests) -> Self {
        Self {
            snapshot: Arc::clone(&self.snapshot),
            extent: self.extent.clone(),
            source: self.source.clone(),
            hop: self.hop.clone(),
            client: self.client,
            facts: self.facts.clone(),
            client_cert: self.client_cert.clone(),
            logins: Rc::clone(&self.logins),
            role: self.role.clone(),
            caller: None,
            outgoing: Some(outgoing),
            of_host: ViewOfHost::default(),
            own_services: None,
            has_extras: self.has_extras,
            last_host: RefCell::default(),
            last_token: RefCell::default(),
        }
    }

    /// Listener of the connection; none for a subrequest.
    pub(crate) const fn listener(&self) -> Option<&Arc<Listener>> {
        match &self.source {
            RequestSource::Listener(listener, _) => Some(listener),
            RequestSource::Proxy(..) => None,
        }
    }

    /// True if a connection to this endpoint tells it the client's address, so that other clients must not use that connection. It
    /// does so in a PROXY header, or by its source address if the endpoint is the application that a captured client has called.
    #[inline]
    pub(crate) fn shows_client(&self, peer: &PeerInfo, cluster: &Cluster, index: usize) -> bool {
        let is_to_application = || {
            let capture = self.listener().and_then(|listener| listener.capture.as_ref());
            capture.is_some_and(|capture| capture.is_inbound)
                && cluster.endpoints[index].address == peer.local
        };
        cluster.settings.proxy_protocol.is_some() || (self.snapshot.called.is_some() && is_to_application())
    }

    /// Name of the listener or of the sending part, for logs and traces.
    pub(crate) fn source_name(&self) -> &str {
        match &self.source {
            RequestSource::Listener(listener, _) => &listener.name,
            RequestSource::Proxy(name, _) => name,
        }
    }

    /// Route with this index in the snapshot, or one that stands for another.
    pub(crate) fn route(&self, index: u32) -> Option<&Arc<Route>> {
        match (self.snapshot.routes.get(index as usize), &self.source) {
            (None, RequestSource::Proxy(_, route)) => Some(route),
            (None, RequestSource::Listener(listener, _)) => self.route_outside_snapshot(listener, index),
            (found, _) => found,
        }
    }

    #[cold]
    fn route_outside_snapshot<'a>(&'a self, listener: &'a Listener, index: u32) -> Option<&'a Arc<Route>> {
        if let Extent::Routes(routes) = &self.extent {
            return routes
                .iter()
                .find_map(|(own, route)| (*own == index).then_some(route));
        }
        match index {
            CALLED_ROUTE => self.snapshot.called.as_ref()?.route.as_ref(),
            PROBE_ROUTE => Some(&listener.inbound_mesh()?.probe_route),
            _ => None,
        }
    }

    /// Peers whose forwarding headers count. The proxy writes those of a subrequest itself.
    pub(crate) fn trusted(&self) -> &TrustedProxies {
        static EVERYONE: LazyLock<TrustedProxies> = LazyLock::new(TrustedProxies::everyone);
        self.listener()
            .map_or_else(|| &*EVERYONE, |listener| &listener.trusted)
    }

    /// Amount of detail in error responses.
    pub(crate) fn detail(&self) -> Detail {
        self.listener()
            .map_or(Detail::Minimal, |listener| listener.detail)
    }

    /// True if requests go to the access log, provided that there is one.
    pub(crate) fn is_logged(&self) -> bool {
        match self.listener() {
            Some(listener) => listener.access_log,
            // Readers of the combined format take each line for a visit.
            None => {
                (self.snapshot.access_log.as_ref()).is_some_and(|log| log.format != AccessFormat::Combined)
            }
        }
    }
}

/// True for a peer with a verified certificate, and for a process of this pod that calls an outbound listener.
pub(super) fn is_application_or_sidecar(listener: &Listener, peer: &PeerInfo) -> bool {
    let is_authenticated = peer.tls.as_ref().is_some_and(|tls| tls.chain.is_some());
    // Only local processes are redirected to an outbound listener.
    let is_local = listener.capture.is_some()
        || (peer.client()).is_none_or(|client| client.ip().to_canonical().is_loopback());
    is_authenticated || (listener.direction == Direction::Outbound && is_local && peer.proxied.is_none())
}
