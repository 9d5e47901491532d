//! What ties routes and clusters to each other. Names are hashes; a collision only makes a reload read more.

use super::layout::hash;
use crate::listener::Direction;
use crate::policy::Policy;
use crate::route::Route;
use crate::{Config, Effective, Sp, check};

/// Ties of one route or cluster.
#[derive(Debug, Default)]
pub(super) struct Links {
    /// Items that share a group are read together: a cluster and its routes, and the routes of a host that have `cors`.
    pub(super) groups: Box<[u64]>,
    /// Name of a route.
    pub(super) name: u64,
    /// Its hosts; none if it has a wildcard or takes all.
    hosts: Box<[u64]>,
    /// Its paths or prefixes, without a last slash; none if it has a regex or takes all.
    paths: Box<[Box<str>]>,
    has_regex: bool,
    /// Entry of `policies` that a route names.
    pub(super) policy: Option<u64>,
    pub(super) is_always_read: bool,
}

impl Links {
    /// False if this route cannot take all requests of a later one.
    pub(super) fn may_cover(&self, late: &Self) -> bool {
        let is_start = |start: &str| late.paths.iter().any(|path| path.starts_with(start));
        (self.hosts.is_empty() || self.hosts.iter().any(|host| late.hosts.contains(host)))
            && (self.paths.is_empty()
                || late.has_regex
                || self.paths.iter().any(|path| path.is_empty() || is_start(path)))
    }
}

/// Links of the routes and then of the clusters. None if a section relates items in a way that links do not describe.
pub(super) fn of_items<'a>(
    config: &'a Config,
    effective: &'a Effective,
) -> Option<impl Iterator<Item = Links> + 'a> {
    let routes = config.routes.iter().zip(&effective.policies);
    let clusters = effective.clusters.iter().map(|(name, cluster)| Links {
        groups: [cluster_group(name)].into(),
        // The names of all cookies are compared.
        is_always_read: cluster.sticky.value.is_some(),
        ..Links::default()
    });
    let routes = routes.map(|(route, policy)| of_route(route, policy));
    is_divisible(config, effective).then(|| routes.chain(clusters))
}

fn is_divisible(config: &Config, effective: &Effective) -> bool {
    config.mesh.value.is_none()
        && config.profile.value != crate::Profile::Sidecar
        && config.sentinel_clusters().next().is_none() && config.fleet.value.is_none()
        && config.transactions.is_none()
        && config.tests.is_empty()
        && config.listeners.iter().all(|(_, listener)| {
            listener.direction.value == Direction::Inbound
                && listener.original_destination.value.is_none()
                && listener.tls.value.as_ref().is_none_or(|tls| tls.acme.is_none())
        })
        // A route without a name is called by its position.
        && (config.routes.iter())
            .all(|route| route.name.is_some() && route.workloads.is_none() && route.transaction.is_none())
        && (effective.clusters.iter()).all(|(_, cluster)| cluster.replicate.value.is_none())
        && !check::needs_all_routes(config, effective)
}

fn of_route(route: &Route, policy: &Policy) -> Links {
    let hosts = || (route.matches.host.iter().flat_map(|hosts| hosts.iter())).map(|host| host.0.as_str());
    let has_no_host = hosts().next().is_none();
    let mirrors = route.mirrors().map(|mirror| &mirror.cluster);
    let clusters = route.cluster_names().chain(mirrors).chain(clusters_of(policy));
    let cors = (hosts().chain(has_no_host.then_some(""))).filter(|_| policy.cors.value.is_some());
    let has_wildcard = hosts().any(|host| host.contains('*'));
    let paths = route.matches.path.iter().chain(&route.matches.path_prefix);
    Links {
        groups: (clusters.map(cluster_group))
            .chain(cors.map(|host| hash(("cors", host))))
            .collect(),
        name: hash(route.name.as_deref()),
        hosts: hosts().filter(|_| !has_wildcard).map(hash).collect(),
        paths: (paths.flat_map(|paths| paths.iter()))
            .map(|path| path.0.trim_end_matches('/').into())
            .collect(),
        has_regex: route.matches.path_regex.is_some(),
        policy: route.policy_name.as_ref().map(|name| hash(name.as_str())),
        // These add routes and certificates to the snapshot, or make other routes remove a header.
        is_always_read: (policy.allow.0.iter())
            .any(|entry| entry.jwt.is_some() || entry.forward_auth.is_some())
            || !check::identity_headers(route, policy).is_empty(),
    }
}

fn clusters_of(policy: &Policy) -> impl Iterator<Item = &Sp<String>> {
    let fallback = (policy.fallback.value.as_ref()).and_then(|fallback| fallback.cluster.as_ref());
    (fallback.into_iter()).chain(policy.allow.logins().map(|login| &login.cluster))
}

fn cluster_group(name: &Sp<String>) -> u64 {
    hash(("cluster", name.as_str()))
}

/// Groups of the clusters that listeners, `policies` and `defaults` name.
pub(super) fn of_rest(config: &Config) -> impl Iterator<Item = u64> {
    let of_policies = config.written_policies().flat_map(clusters_of);
    config.tcp_clusters().chain(of_policies).map(cluster_group)
}

/// Hash of the values of other sections on which routes and clusters depend, and of the identity headers.
pub(super) fn hash_of_rest(config: &Config, effective: &Effective) -> u64 {
    let inherited = (&config.profile, &config.policies, &config.defaults);
    let headers = check::hash_of_identity_routes(config, effective);
    hash((
        inherited,
        &config.listeners,
        &config.runtime,
        &config.identity,
        headers,
    ))
}
