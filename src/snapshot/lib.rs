//! The compiled configuration: immutable, and replaced atomically.
//!
//! A [`Snapshot`] holds all settings that a request can need, with names resolved to indices. Learned state (endpoints,
//! counters) comes from the [`registry::StateStore`] when the next snapshot is built, so a reload loses nothing. Only the
//! publisher stores into the [`cell::Cell`]; a request reads it once.
//!
//! [`compile`] builds a snapshot from a configuration. The module of a subject holds both its compiled settings and the
//! function that makes them from the written ones.

pub mod access_files;
pub mod allow;
mod blueprint;
pub mod cache;
mod caller_rules;
pub mod capture;
pub mod cell;
pub mod compile;
pub mod control;
mod damaged_lists;
pub mod destination;
pub mod edge;
mod failure;
pub mod file_aliases;
pub mod files;
pub mod guard;
pub mod identities;
mod listener;
pub mod memory;
pub mod mesh;
mod overload;
pub mod own_files;
pub mod passed;
pub mod postgres;
pub mod rate;
pub mod registry;
pub mod replication;
pub mod resolve;
mod route;
mod rules;
mod shared_rate;
pub mod shares;
pub mod sni;
mod spellings;
mod step_route;
pub mod tcp;
mod tls_contexts;
mod traces;
pub mod transaction;
mod unchanged;
pub mod unrouted;
mod without_routes;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use overload::{DestinationStates, Overloaded};
pub use route::{
    Action, Copies, EXPIRED, Fallback, FallbackCluster, FallbackPage, FallbackTriggers, Fault, HedgePlan,
    Mirror, Retry, RetryMethods, Route, RouteSeat, RouteState, Target, WriteAck,
};

pub use bellwether_config::listener::{Direction, OnLeaderChange};
pub use capture::Capture;
pub use failure::FailureWhen;
pub use guard::{Breakers, Guards};
pub use listener::{Http3, Listener};
pub use rate::RateLimit;
pub use registry::StateStore;
pub use shared_rate::SharedLimits;
pub use spellings::{OtherSpelling, RestrictedSpellings};
pub use tcp::{LeaderTerms, Tcp, TcpTarget};
pub use tls_contexts::Certificates;
pub use traces::TraceSettings;

use bellwether_core::Mode;

use bellwether_cluster::Cluster;
use bellwether_message::log_field::LogTemplate;
use bellwether_message::session::Keyring;
use bellwether_net::Address;
use bellwether_remote::fleet::FleetStore;
use bellwether_telemetry::{AccessSettings, RouteMetrics};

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
    /// The files that the proxy reads or writes, which no route may serve.
    pub own_files: Arc<own_files::OwnFiles>,
    /// The headers that routes fill from a verified identity.
    pub identities: Arc<[identities::IdentityHeader]>,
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
    /// Headers that `redact` keeps out of the access log.
    pub redacted_headers: Arc<[http::HeaderName]>,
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
pub(crate) fn ids_by_name(names: impl Iterator<Item = Arc<str>>) -> Arc<BTreeMap<Arc<str>, ClusterId>> {
    Arc::new(names.zip((0..).map(ClusterId)).collect())
}
