//! The cache settings of a route, and what a reload does to the entries.

use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use crate::compile::CompileContext;
use crate::compile::cluster::hash_keys;
use crate::shares::Share;
use crate::{Action, Route, Snapshot, Target};
use bellwether_cache::{Settings, StaleIfError, Store, is_harmless};
use bellwether_cluster::Cluster;
use bellwether_config::policy::Policy;
use bellwether_config::route as written;
use bellwether_config::units::WordOr;
use bellwether_message::edits::HeaderEdits;
use bellwether_message::request_field::RequestField;
use bellwether_message::template::TemplateField;
use bellwether_route::HashKey;
use bellwether_telemetry::{CacheUsage, NotStored};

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
    pub ignored: Box<[HashKey]>,
    pub keyed: Box<[HashKey]>,
    /// The headers by which the route is matched, or chooses a cluster.
    pub selecting: Box<[HashKey]>,
}

/// The cache as one route knows it. This outlives a reload.
// Ordering: Relaxed; these only decide what `status` reports.
#[derive(Debug)]
pub struct RouteCache {
    /// The same for all routes, including those without a cache, whose writes invalidate the entries of others.
    pub store: Arc<Store>,
    has_stored: AtomicBool,
    refusals: AtomicU32,
    /// By how many the requests that a header has kept from the cache outnumber those that have used it.
    excluded: AtomicU32,
}

impl RouteCache {
    /// A few refusals are normal, since a site's first visitor often gets a cookie.
    const TELLING_REFUSALS: u32 = 5;
    /// So is a user who is logged in, and loads a few pages in a row.
    const TELLING_EXCLUSIONS: u32 = 20;

    pub(crate) const fn new(store: Arc<Store>) -> Self {
        Self {
            store,
            has_stored: AtomicBool::new(false),
            refusals: AtomicU32::new(0),
            excluded: AtomicU32::new(0),
        }
    }

    pub fn note_stored(&self) {
        self.has_stored.store(true, Ordering::Relaxed);
        self.note_used();
    }

    #[inline]
    pub fn note_used(&self) {
        _ = (self.excluded).try_update(Ordering::Relaxed, Ordering::Relaxed, |count| count.checked_sub(1));
    }

    /// Counts a response that was not stored. True if the route has never stored one, or if most requests have credentials.
    pub fn note_refusal(&self, reason: NotStored) -> bool {
        let more = |count: u32| Some((count + 1).min(2 * Self::TELLING_EXCLUSIONS));
        let is_mostly_excluded = reason == NotStored::Credentials
            && (self
                .excluded
                .try_update(Ordering::Relaxed, Ordering::Relaxed, more))
            .is_ok_and(|count| count >= Self::TELLING_EXCLUSIONS);
        is_mostly_excluded
            || (!self.has_stored.load(Ordering::Relaxed)
                && self.refusals.fetch_add(1, Ordering::Relaxed) >= Self::TELLING_REFUSALS - 1)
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

/// None for a route without a cache. One that does not forward ignores an inherited `cache`.
pub(crate) fn rules(
    route: &Route,
    written: &written::Route,
    policy: &Policy,
    cx: &mut CompileContext<'_>,
) -> Option<CacheRules> {
    let cache = policy.cache.value.as_ref()?;
    if !matches!(&route.action, Action::Forward(target) if !matches!(target, Target::Replicated(_))) {
        let own = &written.policy.cache;
        if own.is_written() {
            let label = "only responses from a `cluster` without `replicate` can be cached; remove `cache`";
            cx.error("E0205", "this route has nothing to cache", own.key, label);
        }
        return None;
    }
    let edits = request_edits(route);
    let of_host = route.rewrite.iter().flat_map(|rewrite| rewrite.request_fields());
    let fields: Vec<&RequestField> = edits
        .iter()
        .flat_map(|edits| edits.request_fields())
        .chain(of_host)
        .collect();
    let host = written.rewrite.as_ref().and_then(|rewrite| rewrite.host.as_ref());
    let uses = |field: TemplateField| {
        edits.iter().any(|edits| edits.uses(field))
            || host.is_some_and(|host| host.contains(&format!("{{{}}}", field.name())))
    };
    for part in cache.ignore.iter().flat_map(|parts| parts.iter()) {
        let label = match &part.value {
            HashKey::Cookie(name) if name.strip_suffix('*').unwrap_or(name).contains('*') => {
                "a `*` can only be at the end of a cookie's name"
            }
            HashKey::Header(_) | HashKey::Cookie(_) => continue,
            _ => "only `header:NAME` and `cookie:NAME` can be ignored",
        };
        cx.error(
            "E0311",
            format!("the cache cannot ignore `{}`", part.value),
            part.span,
            label,
        );
    }
    for part in cache.key.iter().flat_map(|parts| parts.iter()) {
        if part.value.to_string().contains('*') {
            let label = "name each header or cookie; only `ignore` takes a `*`";
            cx.error(
                "E0311",
                format!("`{}` cannot be a part of the key", part.value),
                part.span,
                label,
            );
        }
    }
    let (ignored, keyed) = (hash_keys(cache.ignore.as_ref()), hash_keys(cache.key.as_ref()));
    let matched = written.matches.headers.iter().flat_map(|headers| headers.iter());
    let matched = matched.filter_map(|(name, _)| name.parse().ok().map(HashKey::Header));
    // The route and the chosen cluster are in the key anyway, which is enough for values that say nothing about the client.
    let selecting = (matched.chain(hash_keys(written.split_key.as_ref())))
        .filter(|part| matches!(part, HashKey::Header(name) if !is_harmless(name.as_ref())));
    Some(CacheRules {
        settings: Settings {
            ttl: cache.ttl.value,
            stale_if_error: match cache.stale_if_error.value {
                None => StaleIfError::Off,
                Some(WordOr::Word(_)) => StaleIfError::Auto,
                Some(WordOr::Value(window)) => StaleIfError::For(window),
            },
            stale_while_revalidate: cache.stale_while_revalidate.value,
            max_response_size: cache.max_response_size.0,
            max_size: cx.document.effective.runtime.cache.max_size.0,
        },
        version: version(route, written, policy, (&ignored, &keyed), cx),
        ignored: ignored.into(),
        keyed: keyed.into(),
        selecting: selecting.collect(),
        // The other fields are a part of every key anyway, or are not the client's data.
        has_templates: !fields.is_empty() || uses(TemplateField::ClientIp) || uses(TemplateField::TlsPeer),
        passes_certificate: uses(TemplateField::TlsPeer) || fields.iter().any(|field| names_client(field)),
    })
}

fn request_edits(route: &Route) -> Vec<&HeaderEdits> {
    let mut all = vec![&route.request_headers];
    if let Action::Forward(Target::Shares(shares)) = &route.action {
        for share in &shares.entries {
            if let Share::Cluster { request_headers, .. } = share {
                all.push(request_headers);
            }
        }
    }
    all
}

const fn names_client(field: &RequestField) -> bool {
    matches!(
        field,
        RequestField::ClientCert
            | RequestField::ClientCertPem
            | RequestField::ClientChain
            | RequestField::ClientSubject
            | RequestField::ClientIssuer
            | RequestField::ClientVerify
    )
}

/// Hashes what the route sends, and where. The addresses of endpoints are left to `snapshot::cache::follow_reload`.
fn version(
    route: &Route,
    written: &written::Route,
    policy: &Policy,
    key_rules: (&[HashKey], &[HashKey]),
    cx: &CompileContext<'_>,
) -> u64 {
    let mut hasher = DefaultHasher::new();
    key_rules.hash(&mut hasher);
    policy.request_headers.hash(&mut hasher);
    // A rewrite replaces the prefix that has matched.
    if let Some(rewrite) = &written.rewrite {
        (rewrite, &written.matches.path_prefix).hash(&mut hasher);
    }
    // Weights are left out, because they do not change what any one cluster is asked.
    for (name, share) in written.weighted_clusters.iter().flat_map(|shares| shares.iter()) {
        if share.request_headers.is_some() {
            (name, &share.request_headers).hash(&mut hasher);
        }
    }
    for (_, cluster) in route
        .action
        .clusters()
        .iter()
        .filter_map(|id| cx.written_cluster(*id))
    {
        let has_leader = cluster.leader.value.is_some();
        (&cluster.discovery, cluster.tls.value.is_some(), has_leader).hash(&mut hasher);
    }
    hasher.finish()
}
