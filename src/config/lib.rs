//! The configuration as written: YAML with positions is lowered into typed sections, and all problems are reported at once.
//!
//! Text becomes a small tree in which every key and value has its position ([`yaml`]). One table per object of the schema
//! ([`table`]) lowers it into the structs of this module, and adds all problems to one collector ([`diagnostic`]).
//! [`effective`] combines defaults, policies and routes; [`check`] compares the parts with each other.
//! The same tables generate the JSON Schema, the reference,
//! and the output of `config show`.
//!
//! `snapshot::compile` reads a [`Document`] and adds its problems to the same [`diagnostic::Diagnostics`].
//!
//! Invariant: nothing here opens a socket; only files that the configuration names are read.

mod access_damage;
pub mod access_files;
mod access_text;
mod address_files;
mod address_lines;
mod address_list;
pub mod advice;
mod by_preset;
pub mod check;
pub mod cluster;
pub mod codes;
pub mod content;
pub mod diagnostic;
pub mod edge;
pub mod effective;
pub mod examples;
pub mod flow;
mod foreign_files;
pub mod glob;
mod inputs;
mod interpolate;
mod invisible;
pub mod jobs;
pub mod json;
pub mod leader;
pub mod listener;
pub mod mesh;
pub mod partial;
pub mod policy;
pub mod postgres;
pub mod process;
pub mod read;
pub mod read_level;
pub mod reference;
pub mod render;
pub mod replicate;
pub mod route;
pub mod schema;
mod search_regex;
mod secrets;
pub mod show;
mod shown_defaults;
pub mod suggest;
mod suggestion;
pub mod table;
pub mod telemetry;
pub mod tls;
pub mod transaction;
pub mod units;
pub mod yaml;

pub use diagnostic::{Diagnostic, Diagnostics, Severity, Span};
pub use effective::Effective;
pub use read::{ConfigReader, read_bytes};
pub use secrets::Mask;
pub use suggestion::{Advice, Cause, Suggestion};
pub use table::{List, Many, Map, Sp};

use cluster::Cluster;
use listener::Listener;
use policy::Policy;
use process::{Admin, Fleet, Runtime, Test};
use route::Route;
use table::{Table, object, words};
use telemetry::Telemetry;
use transaction::Transactions;

/// A configuration without errors, with its warnings and hints.
#[derive(Clone, Debug)]
pub struct Document {
    /// Settings as written, with defaults filled in.
    pub config: Config,
    /// Settings that apply to each route and cluster.
    pub effective: Effective,
    /// Warnings and hints, and the files for further diagnostics.
    pub diagnostics: Diagnostics,
    /// Inputs from which this document can be read again.
    pub recording: std::sync::Arc<read::ConfigRecording>,
}

impl Document {
    /// All routes and clusters of the configuration, if this document lacks some of them.
    #[must_use]
    pub fn partial(&self) -> Option<&partial::Layout> {
        self.recording
            .layout
            .as_ref()
            .filter(|layout| layout.is_partial())
    }
}

words! {
    /// Role of the proxy in the network, which changes a few defaults.
    Profile: "profile", "profiles" { Edge = "edge", Sidecar = "sidecar" }
}

object! {
    /// The top-level keys of a Bellwether configuration file.
    Config = "root" {
        /// The version of the configuration format. A file with a newer version than the executable supports is rejected.
        version: Sp<u32> = "1";
        /// Selects the defaults for client limits, graceful shutdown and trust. Use `edge` for a proxy that faces outside clients, and `sidecar` for one that runs next to a single application.
        profile: Sp<Profile> = "edge" as "edge; sidecar with `mesh`";
        /// Other configuration files to load, relative to this one. A glob such as `conf.d/*.yaml` is allowed to match no file.
        include: Option<Sp<Many<String>>> = none;
        /// The addresses on which the proxy accepts connections, each under a name that you choose.
        listeners: Sp<Map<Listener>> = "{}" as "required";
        /// The rules that decide what happens to each HTTP request. They are tried in order, and the first match wins.
        routes: Sp<List<Route>> = "[]" as "required unless every listener is `tcp`";
        /// Authorization rules for the inbound listeners of a `mesh`. A caller must pass them whichever route it matches.
        caller_rules: Sp<List<mesh::CallerRule>> = "[]";
        /// The groups of backend servers to which traffic is sent, each under a name that you choose.
        clusters: Sp<Map<Cluster>> = "{}";
        /// Named sets of route settings, such as timeouts and retries, which a route can reuse with `policy: NAME`.
        policies: Sp<Map<Policy>> = "{}";
        /// Settings that every route and cluster inherits unless it overrides them.
        defaults: Sp<Defaults> = "{}";
        /// Where the proxy gets its own SPIFFE certificate, which `tls.spiffe` uses for mutual TLS.
        identity: Option<Sp<tls::IdentitySource>> = none;
        /// Runs the proxy as a service-mesh sidecar in Kubernetes, which adds load balancing and mutual TLS to its pod's traffic.
        mesh: Sp<Option<mesh::Mesh>> = "off";
        /// Settings for metrics, logs and distributed tracing.
        telemetry: Sp<Telemetry> = "{}";
        /// The listener that serves the admin API, the dashboard and the metrics.
        admin: Sp<Option<Admin>> = "{}" as "on, loopback";
        /// Settings of the proxy process, such as worker threads, graceful shutdown and reloading.
        runtime: Sp<Runtime> = "{}";
        /// Lets several proxies share rate limits, session tokens and leader elections.
        fleet: Sp<Option<Fleet>> = "off";
        /// Where the progress of distributed transactions is stored. It is required if any route has a `transaction`.
        transactions: Option<Sp<Transactions>> = none;
        /// Sample requests with their expected routing. They are verified by `bellwether check` and before every reload.
        tests: Sp<List<Test>> = "[]";
    }
}

object! {
    /// Settings that every route and cluster inherits unless it overrides them.
    Defaults = "defaults" {
        /// Default settings for every route.
        route: Option<Sp<Policy>> = none;
        /// Default settings for every cluster. `endpoints` and `discovery` are not allowed here.
        cluster: Option<Sp<Cluster>> = none;
    }
}

impl Config {
    /// Settings of routes at every place where they are written: routes, `policies` and `defaults`.
    pub(crate) fn written_policies(&self) -> impl Iterator<Item = &policy::Policy> {
        let own = self.routes.iter().map(|route| &route.policy);
        let bundles = self.policies.iter().map(|(_, policy)| &policy.value);
        own.chain(bundles).chain(self.defaults.route.as_deref())
    }

    /// Header edits at every place where they are written.
    pub(crate) fn written_header_edits(&self) -> impl Iterator<Item = &route::HeaderEdits> {
        let weighted = self
            .routes
            .iter()
            .filter_map(|route| route.weighted_clusters.as_ref());
        let of_shares = (weighted.flat_map(|map| map.iter())).flat_map(|(_, entry)| entry.header_edits());
        (self.written_policies().flat_map(policy::Policy::header_edits)).chain(of_shares)
    }

    /// Names of the clusters to which listeners pass bytes, or sessions of PostgreSQL.
    pub fn tcp_clusters(&self) -> impl Iterator<Item = &Sp<String>> {
        let all = self.listeners.iter().flat_map(|(_, listener)| listener.all_tcp());
        all.flat_map(|tcp| tcp.cluster_names())
            .chain(self.postgres_listeners().map(|(_, postgres)| &postgres.cluster))
    }

    /// The Sentinels that are found as the endpoints of a cluster, with its name.
    fn sentinel_clusters(&self) -> impl Iterator<Item = (&leader::LeaderSentinel, &Sp<String>)> {
        let written = self
            .clusters
            .iter()
            .map(|(_, cluster)| cluster)
            .chain(&self.defaults.cluster);
        let sentinels = written.filter_map(|cluster| cluster.leader.value.as_ref()?.sentinel.as_deref());
        sentinels.filter_map(|sentinel| Some((sentinel, sentinel.cluster.as_ref()?)))
    }

    /// True for a route without an action whose listeners all take captured connections: it passes requests on to their
    /// original destination.
    #[must_use]
    pub fn passes_on(&self, route: &Route) -> bool {
        let mut listeners = self
            .listeners
            .iter()
            .filter(|(name, listener)| match &route.listeners {
                Some(names) => names.iter().any(|named| named.value == name.value),
                None => listener.serves_http() && listener.direction.value == listener::Direction::Inbound,
            });
        let captures = |(_, listener): (_, &Sp<Listener>)| listener.original_destination.value.is_some();
        !route.has_action() && listeners.next().is_some_and(captures) && listeners.all(captures)
    }

    /// Name of a route, or `route-N` counted from 1.
    #[must_use]
    pub fn route_name(&self, index: usize) -> String {
        let written = self.routes.get(index).and_then(|route| route.name.as_ref());
        written.map_or_else(|| format!("route-{}", index + 1), |name| name.value.clone())
    }
}

/// All tables of the schema, each once. The root comes first, and blocks follow the tables that refer to them.
#[must_use]
pub fn tables() -> Vec<Table> {
    let mut tables = vec![Config::table()];
    let mut at = 0;
    while let Some(table) = tables.get(at) {
        let mut more: Vec<Table> = Vec::new();
        for row in &table.rows {
            if let Some(block) = suggest::object_in(&row.ty) {
                let block = block();
                if tables.iter().chain(&more).all(|known| known.name != block.name) {
                    more.push(block);
                }
            }
        }
        tables.extend(more);
        at += 1;
    }
    tables
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eight_lines_are_enough() {
        let text = "listeners:\n  web: 127.0.0.1:8080\nroutes:\n  - cluster: app\nclusters:\n  app:\n    health_check: /healthz\n    endpoints: [127.0.0.1:9001, 127.0.0.1:9002]\n";
        let document = read_bytes("bellwether.yaml", text.as_bytes()).expect("valid");
        let policy = document.effective.policies.first().expect("one route");
        assert_eq!(policy.timeout(), Some(std::time::Duration::from_secs(60)));
        assert_eq!(
            policy.retry.value.as_ref().map(|retry| retry.num_retries.value),
            Some(1)
        );
        let (_, cluster) = document.effective.clusters.first().expect("one cluster");
        assert_eq!(cluster.endpoints.as_ref().map(|list| list.len()), Some(2));
        assert!(cluster.health_check.value.is_some());
    }
}
