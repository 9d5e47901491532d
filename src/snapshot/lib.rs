//! The compiled configuration: immutable, and replaced atomically.
//!
//! A [`Snapshot`] holds all settings that a request can need, with names resolved to indices. Learned state (endpoints,
//! counters) comes from the [`registry::StateStore`] when the next snapshot is built, so a reload loses nothing. Only the
//! publisher stores into the [`cell::Cell`]; a request reads it once.

pub mod access_files;
pub mod blueprint;
pub mod cache;
pub mod caller_rules;
pub mod capture;
pub mod cell;
pub mod destination;
pub mod edge;
pub mod failure;
pub mod file_aliases;
pub mod files;
pub mod guard;
pub mod memory;
pub mod mesh;
mod overload;
pub mod passed;
pub mod postgres;
pub mod rate;
pub mod registry;
pub mod replication;
pub mod resolve;
pub mod route;
pub mod rules;
mod shared_rate;
pub mod shares;
pub mod sni;
mod spellings;
pub mod step_route;
pub mod tcp;
mod tls_contexts;
mod traces;
pub mod transaction;
pub mod unchanged;
pub mod unrouted;
mod without_routes;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

pub use overload::{DestinationStates, Overloaded};
pub use route::{
    Action, Copies, EXPIRED, Fallback, FallbackTo, Fault, HedgePlan, Mirror, Retry, RetryMethods, Route,
    RouteSeat, RouteState, Target, WriteAck,
};

pub use bellwether_config::listener::{Direction, OnLeaderChange};
pub use capture::Capture;
pub use failure::FailureWhen;
pub use guard::{Breakers, Guards};
pub use rate::RateLimit;
pub use registry::StateStore;
pub use shared_rate::SharedLimits;
pub use spellings::{OtherSpelling, RestrictedSpellings};
pub use tcp::{LeaderTerms, Tcp, TcpTarget};
pub use tls_contexts::Certificates;
pub use traces::TraceSettings;

use bellwether_core::Mode;
use bellwether_core::turn::BodyRate;

use bellwether_cluster::Cluster;
use bellwether_headers::Headers;
use bellwether_message::forwarded::{Hop, Scheme, TrustedProxies};
use bellwether_message::log_field::LogTemplate;
use bellwether_message::reply::Detail;
use bellwether_message::session::Keyring;
use bellwether_net::tls::ServerTls;
use bellwether_net::{Address, PeerInfo, proxy_protocol};
use bellwether_remote::fleet::FleetStore;
use bellwether_route::{ConnectionFacts, RequestView, RouteTable};
use bellwether_telemetry::{AccessSettings, ListenerMetrics, QuicMetrics, RouteMetrics};
use bellwether_wire::{http1, http2, http3};

/// All settings of one configuration, with links to the learned state.
#[derive(Debug, Clone)]
pub struct Snapshot {
    /// Number of the configuration, counted from 1. Changes of members do not increase it.
    pub generation: u64,
    /// Short hash of the configuration's text.
    pub hash: Arc<str>,
    /// Secrets of the configuration, which no output may show.
    pub mask: Arc<bellwether_config::Mask>,
    /// Listeners, in the order of the file.
    pub listeners: Box<[Arc<Listener>]>,
    /// Routes, in the order of the file.
    pub routes: Arc<[Arc<Route>]>,
    /// Position of each route in the file. Not part of the route, which stays the same when lines are added above it.
    pub origins: Arc<[Box<str>]>,
    /// Clusters, indexed by [`ClusterId`].
    pub clusters: Box<[Arc<Cluster>]>,
    /// Indices of the clusters, by name.
    pub cluster_ids: Arc<BTreeMap<Arc<str>, ClusterId>>,
    /// Services that a mesh follows.
    pub services: Arc<mesh::ServiceRoutes>,
    /// The original destination, in the copy of the snapshot that a captured connection has.
    pub called: Option<capture::Called>,
    /// The files of addresses, users and token keys, which the next snapshot takes over.
    pub access_files: Arc<access_files::AccessFiles>,
    /// Settings of the overload guard; none if it is off.
    pub overload: Option<OverloadSettings>,
    /// Store that the proxies of the fleet share; none if they share nothing.
    pub fleet: Option<Arc<FleetStore>>,
    /// Store of transactions; none if there is none.
    pub transactions: Option<Arc<transaction::ConfiguredStore>>,
    /// Clusters that the proxy replicates; none if there are none.
    pub replication: Option<Arc<replication::Replication>>,
    /// Client of the voters of `fleet.raft`, if there are any.
    pub raft: Option<Arc<bellwether_raft::RaftClient>>,
    /// Keys for signing session tokens.
    pub session_keys: Arc<Keyring>,
    /// Metrics of requests that match no route.
    pub unrouted: Arc<RouteMetrics>,
    /// Settings of tracing; none if it is off.
    pub tracing: Option<Arc<TraceSettings>>,
    /// Settings of the access log; none if it is off.
    pub access_log: Option<AccessSettings>,
    /// Additional fields of the access log.
    pub access_fields: Arc<[(Arc<str>, LogTemplate)]>,
}

/// Settings of the overload guard.
#[derive(Debug, Clone, Copy)]
pub struct OverloadSettings {
    /// Enforce, or only observe.
    pub mode: Mode,
    /// Memory limit in bytes; none for the limit of the system.
    pub max_memory: Option<u64>,
    /// True if late event loops count as an overload.
    pub counts_lag: bool,
}

/// Index of a cluster in its snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ClusterId(pub u32);

impl ClusterId {
    /// Stands for the cluster of [`Snapshot::called`].
    pub const CALLED: Self = Self(u32::MAX - 1);
}

impl Snapshot {
    /// Cluster to which a route of this snapshot refers.
    pub fn cluster(&self, id: ClusterId) -> Option<&Arc<Cluster>> {
        match (self.clusters.get(id.0 as usize), &self.called) {
            (None, Some(called)) if id == ClusterId::CALLED => Some(&called.cluster),
            (found, _) => found,
        }
    }

    /// Cluster with this name.
    pub fn cluster_named(&self, name: &str) -> Option<&Arc<Cluster>> {
        self.cluster(self.cluster_id(name))
    }

    /// Index of the cluster with this name; one that leads to no cluster if there is none.
    pub fn cluster_id(&self, name: &str) -> ClusterId {
        self.cluster_ids.get(name).copied().unwrap_or(ClusterId(u32::MAX))
    }

    /// Position of a route in the file, for messages. Searches all routes.
    pub fn origin(&self, route: &Route) -> &str {
        let mut all = self.routes.iter().zip(self.origins.iter());
        all.find(|(known, _)| std::ptr::eq(&***known, route))
            .map_or("", |(_, origin)| origin)
    }

    /// Listener with this name.
    pub fn listener(&self, name: &str) -> Option<&Arc<Listener>> {
        self.listeners.iter().find(|listener| &*listener.name == name)
    }

    /// HTTP listener that `explain` and `tests:` assume for an address: the first with its scheme and port, otherwise the
    /// first with its scheme, otherwise the first.
    pub fn listener_for(&self, uri: &http::Uri) -> Option<&Arc<Listener>> {
        let secure = uri.scheme_str().map(|scheme| scheme == "https");
        let port = uri
            .port_u16()
            .or(secure.map(|secure| if secure { 443 } else { 80 }));
        let takes_name = |listener: &Listener| {
            let entry = listener.sni_entry(uri.host()).filter(|_| secure == Some(true));
            entry.is_some() || (listener.sni.is_some() && listener.address.port() == port)
        };
        let mut all =
            (self.listeners.iter()).filter(|listener| listener.tcp.is_none() || takes_name(listener));
        let mut of_scheme = all.clone().filter(|listener| {
            secure.is_none_or(|secure| (listener.tls.is_some() || listener.sni.is_some()) == secure)
        });
        of_scheme
            .clone()
            .find(|listener| port.is_some() && listener.address.port() == port)
            .or_else(|| of_scheme.next())
            .or_else(|| all.next())
    }

    /// The listener that now serves the sockets of `of`, even under another name: sockets belong to an address, and to a
    /// name only where the kernel chooses the port.
    pub fn successor(&self, of: &Listener) -> Option<&Arc<Listener>> {
        let is_chosen = matches!(of.address, Address::Tcp { port: 0, .. });
        self.listeners
            .iter()
            .find(|listener| listener.address == of.address && (!is_chosen || listener.name == of.name))
    }
}

/// Indices of clusters with these names, in this order.
pub fn ids_by_name(names: impl Iterator<Item = Arc<str>>) -> Arc<BTreeMap<Arc<str>, ClusterId>> {
    Arc::new(names.zip((0..).map(ClusterId)).collect())
}

/// Settings of an address on which the proxy accepts connections.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct Listener {
    /// Name in the configuration.
    pub name: Arc<str>,
    /// Address as configured.
    pub address: Address,
    /// Inbound or outbound.
    pub direction: Direction,
    /// Settings of a TCP listener, which passes bytes through and has no routes; none for HTTP.
    pub tcp: Option<Arc<Tcp>>,
    /// Treatment of connections by the name in their handshake; none if all are treated alike.
    pub sni: Option<Box<sni::SniTable>>,
    /// Settings of `original_destination`; none if it is off.
    pub capture: Option<Arc<Capture>>,
    /// Settings of HTTP/1.1; none if it is off.
    pub http1: Option<Arc<http1::server::Http1Settings>>,
    /// Settings of HTTP/2; none if it is off.
    pub http2: Option<Arc<http2::server::Http2Settings>>,
    /// Settings of HTTP/3; none if it is off.
    pub http3: Option<Http3>,
    /// TLS certificates and settings; none for plain text.
    pub tls: Option<Arc<ServerTls>>,
    /// Time limit from accepting a connection to the end of the TLS handshake. Also limits the PROXY header and the
    /// detection of the protocol.
    pub handshake_timeout: Duration,
    /// Expectation of a PROXY header from trusted peers; none if they send none.
    pub proxy_protocol: Option<proxy_protocol::Presence>,
    /// Peers whose PROXY header, forwarding headers and `x-bellwether-*` are trusted.
    pub trusted: TrustedProxies,
    /// Maximum number of connections, over all workers.
    pub max_connections: Option<u32>,
    /// Maximum number of connections per client address, over all workers.
    pub max_connections_per_ip: bellwether_core::limit::ClientLimit,
    /// Maximum size of a request body in bytes.
    pub max_body: Option<u64>,
    /// True if repeated slashes in paths are merged before a request is sent to a service.
    pub merge_slashes: bool,
    /// Time limit without a byte of a request body that the client has not finished.
    pub body_idle: Option<Duration>,
    /// Minimum speed of request bodies.
    pub body_rate: BodyRate,
    /// Amount of detail in error responses of the proxy.
    pub detail: Detail,
    /// True if requests are logged.
    pub access_log: bool,
    /// True if one of its routes compresses responses.
    pub compresses: bool,
    /// Matching rules of the routes.
    pub table: RouteTable,
    /// Index in [`Snapshot::routes`] for each index of the table.
    pub routes: Box<[u32]>,
    /// Rules of the routes for captured connections that are passed on as bytes, one for each index of the table; empty if no
    /// route restricts such connections.
    pub passed: Box<[passed::PassedRule]>,
    /// True if the application learns the client's SPIFFE ID from `x-forwarded-client-cert`, which no client may send.
    pub names_peer: bool,
    /// Metrics of the listener.
    pub metrics: Arc<ListenerMetrics>,
    /// Set if the listener speaks PostgreSQL.
    pub postgres: Option<Arc<postgres::Postgres>>,
    /// Clusters whose captured calls it serves as a listener for PostgreSQL does.
    pub captured_postgres: Option<Arc<postgres::CapturedPostgres>>,
    /// Value of `caller_rules`.
    pub caller_rules: Option<Arc<caller_rules::CallerRules>>,
    /// Value of `mesh.egress`, on an outbound listener.
    pub egress: Option<Arc<mesh::Egress>>,
    /// Rules that hold although a route above them takes the request.
    pub rules_below: Option<Arc<rules::RulesBelow>>,
    /// What its routes say about destinations.
    pub destinations: Option<Arc<destination::DestinationRoutes>>,
    /// The conditions of its restricting routes, which also cover other spellings.
    pub restricted_spellings: Option<Arc<RestrictedSpellings>>,
    /// The folders that its routes serve; none if no restriction can tell two URLs of a file apart.
    pub served_folders: Option<Arc<file_aliases::ServedFolders>>,
    /// Value of `accept_from`; none if any address may connect.
    pub accept_from: Option<Arc<edge::AllowedNetworks>>,
    /// True if a file of addresses can change how requests are routed while this listener stays in force.
    pub follows_addresses: bool,
    /// The result of [`Listener::without_routes`], which all connections share.
    pub without_routes: OnceLock<Arc<Self>>,
}

/// HTTP/3 of a listener.
#[derive(Debug, Clone)]
pub struct Http3 {
    /// Limits and timeouts.
    pub settings: Arc<http3::server::Http3Settings>,
    /// Metrics of its handshakes.
    pub metrics: Arc<QuicMetrics>,
}

impl Listener {
    /// First route that matches the request.
    pub fn find<'a>(&self, snapshot: &'a Snapshot, view: &RequestView<'_>) -> Option<&'a Arc<Route>> {
        let index = self.table.find(view)?;
        snapshot.routes.get(*self.routes.get(index)? as usize)
    }

    /// What routes can match of a connection to this listener.
    pub fn facts_of(&self, peer: &PeerInfo) -> ConnectionFacts {
        // A PROXY header does not change where a captured connection goes.
        let destination = match self.capture {
            Some(_) => peer.local.ip(),
            None => peer.destination(),
        };
        ConnectionFacts {
            peer: peer.tls.as_ref().and_then(|tls| tls.spiffe_id()).cloned(),
            port: destination.map(|address| address.port()),
        }
    }

    /// The same for a request that is only described. Without a port in its URL, it has that of the listener, or under capture
    /// that of its scheme.
    pub fn described_facts(&self, url: &http::Uri, peer: Option<&str>) -> ConnectionFacts {
        let usual = match self.capture {
            Some(_) if url.scheme_str() == Some("https") => Some(443),
            Some(_) => Some(80),
            None => self.address.port(),
        };
        ConnectionFacts {
            peer: peer.map(Arc::from),
            port: url.port_u16().or(usual),
        }
    }

    /// Scheme of a request that is only described: the one that a trusted peer reports, or that of its URL, or of the listener.
    pub fn client_scheme(&self, of_url: Option<&str>, peer: IpAddr, headers: &Headers) -> Scheme {
        let scheme = match of_url.map_or(self.tls.is_some(), |scheme| scheme == "https") {
            true => Scheme::Https,
            false => Scheme::Http,
        };
        let hop = Hop::new(peer, scheme, 0, self.trusted.trust(peer));
        hop.client_scheme(headers, self.trusted.client_ip(peer, headers))
    }

    /// True if `accept_from` admits the other end of this connection, whomever that speaks for. A Unix socket counts as 127.0.0.1.
    pub fn accepts(&self, peer: &PeerInfo) -> bool {
        self.accept_from.as_ref().is_none_or(|networks| {
            let address = peer
                .peer
                .ip()
                .map_or(IpAddr::V4(Ipv4Addr::LOCALHOST), |address| address.ip());
            networks.admit(address)
        })
    }

    /// True if this is an inbound capturing listener that treats every connection to this port as plain TCP. In a mesh, a caller's
    /// sidecar can announce HTTP for any port.
    pub fn never_parses(&self, port: u16) -> bool {
        let is_own_port = self.address.to_string().ends_with(&format!(":{port}"));
        self.capture.as_ref().is_some_and(|capture| {
            capture.is_inbound
                && capture.mesh.is_none()
                && !capture.http_ports.contains(&port)
                && !is_own_port
        })
    }

    /// The mesh, if this is one of its listeners.
    pub fn mesh(&self) -> Option<&mesh::Mesh> {
        self.capture.as_ref()?.mesh.as_deref()
    }

    /// The mesh, if this is its listener for calls to the application.
    pub fn inbound_mesh(&self) -> Option<&mesh::Mesh> {
        self.mesh().filter(|_| self.direction == Direction::Inbound)
    }

    /// True if headers about other hosts are accepted from this peer.
    pub fn trusts(&self, peer: Option<IpAddr>) -> bool {
        peer.is_some_and(|peer| self.trusted.contains(peer))
    }
}
