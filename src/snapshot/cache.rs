//! The cache settings of a route, and what a reload does to the entries.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use bellwether_cache::{Settings, Store};
use bellwether_cluster::Cluster;
use bellwether_telemetry::CacheUsage;

use super::{Route, Snapshot};

/// The compiled `cache` of a route.
#[derive(Debug, PartialEq, Eq)]
pub struct CacheRules {
    pub settings: Settings,
    /// A hash of all settings that decide what the route sends, and where. It is a part of each key.
    pub version: u64,
    /// True if templates put the client's data into the request.
    pub has_templates: bool,
    /// True if templates tell the service about the client's certificate.
    pub passes_certificate: bool,
}

/// The cache as one route knows it. This outlives a reload.
// Ordering: Relaxed; these only decide what `status` reports.
#[derive(Debug)]
pub struct RouteCache {
    /// The same for all routes, including those without a cache, whose writes invalidate the entries of others.
    pub store: Arc<Store>,
    has_stored: AtomicBool,
    refusals: AtomicU32,
}

impl RouteCache {
    /// A few refusals are normal, since a site's first visitor often gets a cookie.
    const TELLING_REFUSALS: u32 = 5;

    pub(crate) const fn new(store: Arc<Store>) -> Self {
        Self {
            store,
            has_stored: AtomicBool::new(false),
            refusals: AtomicU32::new(0),
        }
    }

    pub fn note_stored(&self) {
        self.has_stored.store(true, Ordering::Relaxed);
    }

    /// Counts a response that was not stored. True if there have been several, and the route has never stored one.
    pub fn note_refusal(&self) -> bool {
        !self.has_stored.load(Ordering::Relaxed)
            && self.refusals.fetch_add(1, Ordering::Relaxed) >= Self::TELLING_REFUSALS - 1
    }
}

impl Route {
    /// The route's cache settings, if it has a cache.
    #[inline]
    pub fn cache(&self) -> Option<&CacheRules> {
        self.edge.as_ref()?.cache.as_deref()
    }
}

/// The store, if any route uses it, and its configured size.
pub fn store(snapshot: &Snapshot) -> Option<(&Arc<Store>, u64)> {
    (snapshot.routes.iter())
        .find_map(|route| Some((&route.state.cache()?.store, route.cache()?.settings.max_size)))
}

pub fn usage(snapshot: &Snapshot) -> Option<CacheUsage> {
    store(snapshot).map(|(store, max_size)| store.usage(max_size))
}

/// Removes the entries that a reload has made obsolete. To be called once `after` has been published.
pub fn follow_reload(before: &Snapshot, after: &Snapshot) {
    let Some((store, _)) = store(before) else {
        return;
    };
    let (old, new) = (versions(before), versions(after));
    let has_moved = |cluster: &&Arc<Cluster>| {
        before
            .cluster_named(&cluster.name)
            .is_some_and(|old| is_elsewhere(old, cluster))
    };
    let moved: HashSet<&str> = after
        .clusters
        .iter()
        .filter(has_moved)
        .map(|cluster| &*cluster.name)
        .collect();
    // A Gateway reloads whenever a pod comes or goes, and most reloads need not visit any entry.
    if old != new || !moved.is_empty() {
        store.purge(|key| new.get(key.route) != Some(&key.version) || moved.contains(key.cluster));
    }
    if let Some((_, max_size)) = self::store(after) {
        store.shrink_to(max_size);
    }
}

fn versions(snapshot: &Snapshot) -> HashMap<&str, u64> {
    let routes = snapshot.routes.iter();
    routes
        .filter_map(|route| Some((&*route.name, route.cache()?.version)))
        .collect()
}

/// True if all endpoints of a cluster have been replaced at once. Adding or removing some is ordinary scaling, and losing all of
/// them is the outage in which the entries are needed most.
fn is_elsewhere(old: &Cluster, new: &Cluster) -> bool {
    if std::ptr::eq(old, new) || old.endpoints.is_empty() || new.endpoints.is_empty() {
        return false;
    }
    let known: HashSet<&str> = old.endpoints.iter().map(|endpoint| &*endpoint.label).collect();
    !new.endpoints
        .iter()
        .any(|endpoint| known.contains(&*endpoint.label))
}
