//! Which routes lead to the same application, although they may name different clusters.

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr};

use crate::cluster::Cluster;
use crate::partial::hash;
use crate::route::Route;
use crate::units::{ConfigAddress, ConfigHost};
use crate::{Config, Effective};

/// Hashes of all that tells a cluster's application apart: the cluster's name, its endpoints, and where it discovers them.
pub(super) fn marks(name: &str, cluster: &Cluster) -> impl Iterator<Item = u64> + use<> {
    let endpoints = cluster.endpoints.iter().flat_map(|list| list.iter());
    let mut all = Vec::from_iter(endpoints.map(|endpoint| mark_of_address(&endpoint.address)));
    all.push(hash(("cluster", name)));
    if let Some(found) = &cluster.discovery {
        all.extend(found.dns.as_ref().map(|dns| hash(("dns", &dns.name))));
        all.extend(found.file.as_ref().map(|file| hash(("file", &file.path.path))));
        all.extend(found.http.as_ref().map(|http| hash(("http", &http.url))));
        all.extend(
            found
                .consul
                .as_ref()
                .map(|consul| hash(("consul", &consul.service))),
        );
        let of_kubernetes = found.kubernetes.as_ref();
        all.extend(of_kubernetes.map(|own| hash(("kubernetes", &own.service, &own.namespace, &own.port))));
    }
    all.into_iter()
}

/// A hash that is the same for all spellings of one endpoint.
#[must_use]
pub fn mark_of_address(address: &ConfigAddress) -> u64 {
    let ConfigAddress::Tcp {
        host: Some(host),
        port,
    } = address
    else {
        return hash(address);
    };
    let is_own_machine = match host {
        ConfigHost::Ip(ip) => *ip == IpAddr::from(Ipv4Addr::LOCALHOST) || (ip.is_ipv6() && ip.is_loopback()),
        ConfigHost::Name(name) => name == "localhost",
    };
    if is_own_machine {
        hash(("localhost", port))
    } else {
        hash(address)
    }
}

/// The clusters to which the action of a route sends requests.
pub(super) fn clusters(route: &Route) -> impl Iterator<Item = &str> {
    let steps = route
        .transaction
        .iter()
        .flat_map(|transaction| transaction.steps.iter());
    (route.cluster_names().chain(steps.map(|step| &step.cluster))).map(|name| name.as_str())
}

/// The marks of all clusters with these names.
pub(super) fn marks_of(
    names: impl Iterator<Item = impl AsRef<str>>,
    config: &Config,
    effective: &Effective,
) -> HashSet<u64> {
    let clusters = names.filter_map(|name| effective.clusters.get(config.clusters.position(name.as_ref())?));
    clusters
        .flat_map(|(name, cluster)| marks(name, cluster))
        .collect()
}

/// True if a request on one route can reach what the other serves.
pub(super) fn are_shared(one: &Route, other: &Route, config: &Config, effective: &Effective) -> bool {
    // A captured request goes wherever its caller has addressed it.
    if !one.has_action() || !other.has_action() {
        return true;
    }
    let has_same_files = (one.files.as_ref().zip(other.files.as_ref())).is_some_and(|(one, other)| {
        one.root.path.starts_with(&other.root.path) || other.root.path.starts_with(&one.root.path)
    });
    has_same_files
        || clusters(one).any(|name| clusters(other).any(|other| name == other))
        || !marks_of(clusters(one), config, effective).is_disjoint(&marks_of(
            clusters(other),
            config,
            effective,
        ))
}
