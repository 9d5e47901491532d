//! Copies of a snapshot and a listener that leave out everything whose size depends on the number of routes and clusters.
//!
//! A connection can outlive many configurations. If each kept the one with which it began, memory would grow with the product
//! of connections and routes. These copies are for logging and counting what has been routed already.
//!
//! Invariant: no request is routed or authorised by such a copy, because it lacks the rules.

use std::sync::Arc;

use super::{Listener, Snapshot};

impl Snapshot {
    /// The settings that a response still needs once it has its route and its cluster.
    #[must_use]
    pub fn without_routes(&self) -> Self {
        Self {
            listeners: Box::default(),
            routes: Arc::default(),
            origins: Arc::default(),
            clusters: Box::default(),
            cluster_ids: Arc::default(),
            services: Arc::default(),
            access_files: Arc::default(),
            fleet: None,
            transactions: None,
            replication: None,
            raft: None,
            generation: self.generation,
            hash: Arc::clone(&self.hash),
            mask: Arc::clone(&self.mask),
            own_files: Arc::clone(&self.own_files),
            identities: Arc::clone(&self.identities),
            called: self.called.clone(),
            overload: self.overload,
            session_keys: Arc::clone(&self.session_keys),
            unrouted: Arc::clone(&self.unrouted),
            tracing: self.tracing.clone(),
            access_log: self.access_log.clone(),
            access_fields: Arc::clone(&self.access_fields),
            redacted_headers: Arc::clone(&self.redacted_headers),
        }
    }
}

impl Listener {
    /// The name, limits and metrics of this listener, without its routes and access rules.
    pub fn without_routes(&self) -> Arc<Self> {
        let copy = || {
            Arc::new(Self {
                passed: Box::default(),
                caller_rules: None,
                egress: None,
                rules_below: None,
                destinations: None,
                restricted_spellings: None,
                served_folders: None,
                accept_from: None,
                ..self.with_routes(Vec::new(), Box::default())
            })
        };
        Arc::clone(self.without_routes.get_or_init(copy))
    }
}
