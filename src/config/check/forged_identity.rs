//! Headers that tell a service who the user is, and the routes through which a client could send them itself.
//!
//! A service cannot tell which route a request took, so it trusts such a header on all of them. The proxy therefore removes the
//! client's value on every route that shares a host, a cluster or an endpoint with one that fills the header.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use http::HeaderName;

use super::services;
use super::shadow::{hosts_overlap, is_on};
use crate::partial::hash;
use crate::policy::Policy;
use crate::route::{HeaderEdits, Route};
use crate::{Config, Effective};

/// A service verifies credentials itself, and the proxy has its own rules for the others.
const NEVER_REMOVED: [&str; 6] = [
    "authorization",
    "cookie",
    "forwarded",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-proto",
];

/// The identity headers of a configuration, by their names as services read them.
#[derive(Debug)]
pub struct IdentityHeaders<'a> {
    config: &'a Config,
    trusted: BTreeMap<String, TrustedBy<'a>>,
}

/// Where one header is taken to come from the proxy.
#[derive(Debug, Default)]
struct TrustedBy<'a> {
    clusters: HashSet<&'a str>,
    /// For the name of a listener, the hosts on it.
    hosts: BTreeMap<&'a str, Hosts<'a>>,
}

#[derive(Debug, Default)]
struct Hosts<'a> {
    has_all: bool,
    exact: BTreeSet<&'a str>,
    wildcards: BTreeSet<&'a str>,
}

impl<'a> Hosts<'a> {
    fn add(&mut self, route: &'a Route) {
        self.has_all |= route.matches.host.is_none();
        for host in route.matches.host.iter().flat_map(|hosts| hosts.iter()) {
            let set = if host.0.contains('*') {
                &mut self.wildcards
            } else {
                &mut self.exact
            };
            set.insert(&host.0);
        }
    }

    fn are_shared_with(&self, route: &Route) -> bool {
        let has = |host: &str| {
            let exact = host.contains('*').then_some(&self.exact).into_iter().flatten();
            self.exact.contains(host) || exact.chain(&self.wildcards).any(|own| hosts_overlap(own, host))
        };
        self.has_all
            || (route.matches.host.as_ref()).is_none_or(|hosts| hosts.iter().any(|host| has(&host.0)))
    }
}

impl<'a> IdentityHeaders<'a> {
    /// Finds the headers that routes fill from a verified identity.
    #[must_use]
    pub fn of(config: &'a Config, effective: &'a Effective) -> Self {
        let mut trusted: BTreeMap<String, TrustedBy<'a>> = BTreeMap::new();
        for (route, policy) in config.routes.iter().zip(&effective.policies) {
            for name in filled(route, policy) {
                let by = trusted.entry(name).or_default();
                by.clusters.extend(clusters(route, policy));
                for (name, _) in config
                    .listeners
                    .iter()
                    .filter(|(name, own)| is_on(route, name, own))
                {
                    by.hosts.entry(name).or_default().add(route);
                }
            }
        }
        let mut by_mark: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
        for (name, cluster) in effective.clusters.iter().filter(|_| !trusted.is_empty()) {
            services::marks(name, cluster).for_each(|mark| by_mark.entry(mark).or_default().push(name));
        }
        for by in trusted.values_mut() {
            let marks = services::marks_of(by.clusters.iter().copied(), config, effective);
            by.clusters
                .extend(marks.iter().filter_map(|mark| by_mark.get(mark)).flatten());
        }
        Self { config, trusted }
    }

    /// The headers to remove from the requests of a route. One that the route sets is left to that setting.
    #[must_use]
    pub fn forgeable_on(&self, route: &Route, policy: &Policy) -> Box<[HeaderName]> {
        let set = || {
            own_edits(policy)
                .into_iter()
                .flat_map(|edits| edits.set.iter().flat_map(|map| map.iter()))
        };
        self.names(|name, by| {
            let shares_host = |(listener, hosts): (&&str, &Hosts<'_>)| {
                (self.config.listeners.get(listener)).is_some_and(|own| is_on(route, listener, own))
                    && hosts.are_shared_with(route)
            };
            (clusters(route, policy).any(|cluster| by.clusters.contains(cluster))
                || by.hosts.iter().any(shares_host))
                && !set().any(|(own, _)| as_services_read(own) == name)
        })
    }

    /// The same for the captured requests that match no route of a listener.
    #[must_use]
    pub fn forgeable_without_route(&self, listener: &str) -> Box<[HeaderName]> {
        self.names(|_, by| by.hosts.contains_key(listener))
    }

    /// Each header, with the clusters that trust it.
    pub fn with_clusters(&self) -> impl Iterator<Item = (HeaderName, impl Iterator<Item = &str>)> {
        (self.trusted.iter()).filter_map(|(name, by)| Some((name.parse().ok()?, by.clusters.iter().copied())))
    }

    fn names(&self, is_wanted: impl Fn(&str, &TrustedBy<'_>) -> bool) -> Box<[HeaderName]> {
        let wanted = self.trusted.iter().filter(|(name, by)| is_wanted(name, by));
        wanted.filter_map(|(name, _)| name.parse().ok()).collect()
    }
}

/// Hash of all that the routes with identity headers mean for the other routes.
pub(crate) fn hash_of_identity_routes(config: &Config, effective: &Effective) -> u64 {
    let each = config
        .routes
        .iter()
        .zip(&effective.policies)
        .filter_map(|(route, policy)| {
            let names = Some(filled(route, policy)).filter(|names| !names.is_empty())?;
            let marks = BTreeSet::from_iter(services::marks_of(clusters(route, policy), config, effective));
            Some(hash((names, &route.listeners, &route.matches.host, marks)))
        });
    hash(each.collect::<BTreeSet<u64>>())
}

/// The headers that `allow` sets, and those that `request_headers` fills from them, from the verified user or from a certificate.
pub(crate) fn filled(route: &Route, policy: &Policy) -> BTreeSet<String> {
    let tokens = (policy.allow.0.iter()).filter_map(|entry| entry.jwt.as_ref()?.headers.as_ref());
    let claims = tokens.flat_map(|map| map.iter()).map(|(name, _)| name.as_str());
    let copied = policy.allow.logins().flat_map(|login| login.copy.iter());
    let of_allow: Vec<&str> = claims.chain(copied.map(|name| name.value.as_str())).collect();
    let is_verified = |value: &str| {
        let value = value.to_ascii_lowercase();
        value.contains("{tls_peer}")
            || value.contains("{tls_client_")
            || (value.contains("{user}") && !policy.allow.0.is_empty())
            || (of_allow.iter())
                .any(|name| value.contains(&format!("{{header:{}}}", name.to_ascii_lowercase())))
    };
    // A value that contains the client's own is not one that a service can trust.
    let extends_own = |name: &str, value: &str| {
        value
            .to_ascii_lowercase()
            .contains(&format!("{{header:{}}}", name.to_ascii_lowercase()))
    };
    let shares = route.weighted_clusters.iter().flat_map(|map| map.iter());
    let of_shares = shares.filter_map(|(_, share)| share.request_headers.as_ref()?.value.as_deref());
    let edits = own_edits(policy).into_iter().chain(of_shares);
    let values = edits
        .flat_map(|edits| edits.set.iter().chain(&edits.add))
        .flat_map(|map| map.iter());
    let of_edits = values
        .filter(|(name, value)| is_verified(value) && !extends_own(name, value))
        .map(|(name, _)| name.as_str());
    let all = of_allow.iter().copied().chain(of_edits).map(as_services_read);
    all.filter(|name| !NEVER_REMOVED.contains(&name.as_str()))
        .collect()
}

/// The clusters that can get the requests of a route, or copies of them.
fn clusters<'a>(route: &'a Route, policy: &'a Policy) -> impl Iterator<Item = &'a str> {
    let fallback = (policy.fallback.value.as_ref()).and_then(|fallback| fallback.cluster.as_ref());
    let others = route.mirrors().map(|mirror| &mirror.cluster).chain(fallback);
    services::clusters(route).chain(others.map(|name| name.as_str()))
}

fn own_edits(policy: &Policy) -> Option<&HeaderEdits> {
    policy.request_headers.as_ref()?.value.as_deref()
}

/// Services may ignore the case and the punctuation of a name, and so does the proxy when it removes a header.
fn as_services_read(name: &str) -> String {
    (name.to_ascii_lowercase()).replace(|c: char| !c.is_ascii_alphanumeric(), "-")
}
