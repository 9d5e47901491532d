//! The endpoints that trust an identity header, as far as only discovery and DNS can tell.
//!
//! What the configuration itself shows to be shared is settled when a route is compiled. But two clusters can also find one server
//! by different means, and a client could then send it the header through the route without authentication.

use std::collections::HashSet;
use std::sync::Arc;

use bellwether_config::Document;
use bellwether_config::check::IdentityHeaders;
use http::HeaderName;

use crate::{ClusterId, Route, Snapshot};

/// A header that some route fills from a verified identity.
#[derive(Debug)]
pub struct IdentityHeader {
    /// Its name, as services read it.
    pub name: HeaderName,
    /// Names of the clusters that get it from the proxy.
    clusters: Box<[Box<str>]>,
}

impl IdentityHeader {
    pub(crate) fn all(document: &Document) -> Arc<[Self]> {
        let headers = IdentityHeaders::of(&document.config, &document.effective);
        let all = headers.with_clusters().map(|(name, clusters)| Self {
            name,
            clusters: clusters.map(Box::from).collect(),
        });
        all.collect()
    }

    /// True if a request on `route` can now reach an endpoint that trusts this header.
    #[must_use]
    pub fn is_trusted_behind(&self, route: &Route, snapshot: &Snapshot) -> bool {
        let addresses = |id: ClusterId| {
            let endpoints = snapshot.cluster(id).map(|cluster| cluster.endpoints.iter());
            endpoints.into_iter().flatten().map(|endpoint| &endpoint.address)
        };
        let fallback = route.fallback_cluster().map(|fallback| fallback.id);
        let others = route.mirror.iter().map(|mirror| mirror.cluster).chain(fallback);
        let own = route.action.clusters().iter().copied().chain(others);
        let reached: HashSet<_> = own.flat_map(addresses).collect();
        let trusting = (self.clusters.iter()).filter_map(|name| snapshot.cluster_ids.get(&**name).copied());
        trusting
            .flat_map(addresses)
            .any(|address| reached.contains(address))
    }
}
