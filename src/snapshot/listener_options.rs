//! Settings of a listener that are newer than [`Listener`], whose fields are released. Its table carries them, which only this
//! file knows.

use std::any::Any;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, LazyLock, OnceLock};

use super::caller_rules::CallerRules;
use super::destination::DestinationRoutes;
use super::edge::AllowedNetworks;
use super::file_aliases::ServedFolders;
use super::postgres::{CapturedPostgres, Postgres};
use super::rules::RulesBelow;
use super::{ClosedPaths, Listener, RestrictedSpellings};
use bellwether_net::PeerInfo;
use bellwether_route::RouteTable;

/// Further settings of a listener. A new key gets a field here.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ListenerOptions {
    /// Set if the listener speaks PostgreSQL.
    pub postgres: Option<Arc<Postgres>>,
    /// Clusters whose captured calls it serves as a listener for PostgreSQL does.
    pub captured_postgres: Option<Arc<CapturedPostgres>>,
    /// Value of `caller_rules`.
    pub caller_rules: Option<Arc<CallerRules>>,
    /// Value of `mesh.egress`, on an outbound listener.
    #[doc(hidden)]
    pub egress: Option<Arc<super::mesh::Egress>>,
    /// Rules that hold although a route above them takes the request.
    pub rules_below: Option<Arc<RulesBelow>>,
    /// What its routes say about destinations.
    pub destinations: Option<Arc<DestinationRoutes>>,
    /// Paths that its routes restrict, as a program can set them. They are used if there are no `restricted_spellings`.
    pub closed_paths: Option<Arc<ClosedPaths>>,
    /// The conditions of its restricting routes, which also cover other spellings.
    pub restricted_spellings: Option<Arc<RestrictedSpellings>>,
    /// The folders that its routes serve; none if no restriction can tell two URLs of a file apart.
    #[doc(hidden)]
    pub served_folders: Option<Arc<ServedFolders>>,
    /// Options and state of the clusters of original destinations.
    pub destination_clusters: Option<Arc<super::DestinationClusters>>,
    /// Value of `accept_from`; none if any address may connect.
    pub accept_from: Option<Arc<AllowedNetworks>>,
    /// The access files of its configuration. Lists of addresses refer to them without owning them.
    #[doc(hidden)]
    pub access_files: Arc<super::access_files::AccessFiles>,
    /// The result of [`Listener::without_routes`], which all connections share.
    pub(crate) without_routes: OnceLock<Arc<Listener>>,
}

impl Listener {
    /// Further settings.
    #[inline]
    pub fn options(&self) -> &ListenerOptions {
        static DEFAULTS: LazyLock<ListenerOptions> = LazyLock::new(ListenerOptions::default);
        let table = &self.table;
        table
            .options(|| set_by_program(table))
            .unwrap_or_else(|| &DEFAULTS)
    }

    /// True if a file of addresses can change how requests are routed while this listener stays in force.
    #[doc(hidden)]
    pub fn follows_addresses(&self) -> bool {
        let mut files = self.options().access_files.keys();
        files.any(|(kind, _)| *kind == super::access_files::AccessKind::Addresses)
    }

    /// True if `accept_from` admits the other end of this connection, whomever that speaks for. A Unix socket counts as 127.0.0.1.
    pub fn accepts(&self, peer: &PeerInfo) -> bool {
        self.options().accept_from.as_ref().is_none_or(|networks| {
            let address = peer
                .peer
                .ip()
                .map_or(IpAddr::V4(Ipv4Addr::LOCALHOST), |address| address.ip());
            networks.admit_indexed(address)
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

    /// Gives the listener its options.
    #[must_use]
    pub fn with_options(self, mut options: ListenerOptions) -> Self {
        fn part<T: Any + Send + Sync>(part: Option<&Arc<T>>) -> Option<Arc<dyn Any + Send + Sync>> {
            Some(Arc::clone(part?) as _)
        }
        // The options may have been copied from another listener.
        options.without_routes.take();
        if options.restricted_spellings.is_none() {
            options.restricted_spellings = self.spellings_set_by_program(&options);
        }
        // Released programs find these five by their types.
        let parts = [
            part(options.postgres.as_ref()),
            part(options.captured_postgres.as_ref()),
            part(options.caller_rules.as_ref()),
            part(options.rules_below.as_ref()),
            part(options.destinations.as_ref()),
        ];
        Self {
            table: (self.table).with_options(Arc::new(options), parts.into_iter().flatten()),
            ..self
        }
    }

    /// The spellings of a listener that a program has built with the released `closed_paths` and `loose_guards`.
    fn spellings_set_by_program(&self, options: &ListenerOptions) -> Option<Arc<RestrictedSpellings>> {
        if self.loose_guards.is_empty() {
            return options.closed_paths.as_ref()?.0.clone();
        }
        // Closed paths are among those of the table, and indexing an open route is harmless.
        let is_indexed = |index: &usize| options.closed_paths.is_some() || self.loose_guards.contains(index);
        let all = (0..self.table.len())
            .filter(is_indexed)
            .filter_map(|index| self.table.settings(index));
        RestrictedSpellings::of_paths(&Vec::from_iter(all.map(|route| &route.path)), false).map(Arc::new)
    }
}

/// Options of a table that a program has built or changed with the released [`RouteTable::with_other`].
#[cold]
fn set_by_program(table: &RouteTable) -> ListenerOptions {
    let mut options = table.other::<ListenerOptions>().cloned().unwrap_or_default();
    options.postgres = table.shared_other();
    options.captured_postgres = table.shared_other();
    options.caller_rules = table.shared_other();
    options.rules_below = table.shared_other();
    options.destinations = table.shared_other();
    options
}
