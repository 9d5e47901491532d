//! Finds the cluster that has caused the failures of a route.
//!
//! Invariant: only a cluster that the route's requests go to, or should go to, is blamed. One with a weight of 0 never is.

use bellwether_cluster::active_breaker::ActiveBreaker;
use bellwether_core::Reason;
use bellwether_snapshot::{Breakers, ClusterId, Route, Snapshot};

use super::clusters::Usages;

/// Index of the cluster to blame; none if the failures have another cause. `culprit` is the cluster at which most of the failed
/// requests have ended, which only a route with weights keeps track of.
pub(super) fn blamed(
    snapshot: &Snapshot,
    route: &Route,
    open: Option<&ActiveBreaker>,
    culprit: Option<&str>,
    usage: &Usages,
) -> Option<usize> {
    if let Some(id) = open.and_then(|open| cluster_behind(route, open)) {
        return Some(index(id));
    }
    if open.is_none() && fails_at_authentication(route) {
        // A resting cluster has had no requests, so it is not the one that has failed.
        let logins = login_clusters(snapshot, route).filter(|id| usage.contains_key(&index(*id)));
        return worst(logins, usage);
    }
    let is_culprit = |id: &ClusterId| {
        snapshot
            .cluster(*id)
            .is_some_and(|cluster| Some(&*cluster.name) == culprit)
    };
    if let Some(id) = route.action.clusters_in_use().find(is_culprit) {
        return Some(index(id));
    }
    let failing_fallback = (route.fallback_cluster().map(|fallback| fallback.id))
        .filter(|id| usage.get(&index(*id)).is_some_and(|usage| usage.failed > 0));
    let reached = route.action.clusters_in_use().map(|id| match failing_fallback {
        Some(fallback) if snapshot.diversion(route, id).is_some() => fallback,
        _ => id,
    });
    worst(reached, usage)
}

/// The cluster that a breaker of the route guards; none for the route's own breaker.
pub(super) fn cluster_behind(route: &Route, breaker: &ActiveBreaker) -> Option<ClusterId> {
    let Breakers::Cluster(all) = &route.breakers else {
        return None;
    };
    let mut all = all.iter();
    let (id, _) = all.find(|(_, guards)| guards.iter().any(|own| own.name == breaker.name))?;
    Some(*id)
}

fn fails_at_authentication(route: &Route) -> bool {
    let failures = route.metrics.recent.failures();
    let unavailable = failures.get(Reason::AuthUnavailable.name());
    unavailable.is_some_and(|count| count * 2 > failures.values().sum::<u64>())
}

fn login_clusters(snapshot: &Snapshot, route: &Route) -> impl Iterator<Item = ClusterId> {
    let allow = route.edge.iter().filter_map(|edge| edge.allow.as_deref());
    let logins = allow.flatten().filter_map(|rule| rule.login.as_ref());
    logins.filter_map(|login| {
        snapshot
            .routes
            .get(login.route as usize)?
            .action
            .clusters()
            .first()
            .copied()
    })
}

/// The cluster whose endpoints do worst.
fn worst(clusters: impl Iterator<Item = ClusterId>, usage: &Usages) -> Option<usize> {
    clusters.map(index).max_by_key(|index| {
        let usage = usage.get(index)?;
        Some((usage.usable == 0, usage.failures_in_row, usage.failed))
    })
}

const fn index(id: ClusterId) -> usize {
    id.0 as usize
}
