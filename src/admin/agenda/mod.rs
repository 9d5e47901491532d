//! Selects the routes and clusters that the periodic tasks visit, so that idle ones cost no CPU.
//!
//! The status monitor and the supervisor's upkeep each run once a second. They visit a group of routes and clusters from its
//! first use or change until it has been unused and settled for a few rounds. A round counts only if both tasks have run in it.
//!
//! Invariant: visiting a resting group would change nothing and report nothing. New periodic work therefore has to add its
//! condition to [`Cluster::is_settled`] or to [`is_settled`] for routes.

mod groups;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use bellwether_cluster::Cluster;
use bellwether_core::Moment;
use bellwether_core::breaker::BreakerState;
use bellwether_net::tls::CertificateFacts;
use bellwether_snapshot::cell::Cell;
use bellwether_snapshot::{Route, Snapshot};
use bellwether_telemetry::HandleActivity;

use self::groups::Groups;
use crate::context::AdminContext;

/// The routes and clusters that need periodic work at present, in the order of their snapshot.
#[derive(Debug)]
pub struct Agenda {
    groups: Arc<Groups>,
    /// Sorted numbers of the members of all groups that are awake.
    members: Vec<usize>,
}

impl Agenda {
    /// The snapshot to which they belong.
    pub fn snapshot(&self) -> &Snapshot {
        &self.groups.snapshot
    }

    /// The routes to visit.
    pub fn routes(&self) -> impl Iterator<Item = &Arc<Route>> {
        let Snapshot { routes, clusters, .. } = self.snapshot();
        self.members
            .iter()
            .filter_map(|member| routes.get(member.checked_sub(clusters.len())?))
    }

    /// The clusters to visit.
    pub fn clusters(&self) -> impl Iterator<Item = &Arc<Cluster>> {
        self.indexed_clusters().map(|(_, cluster)| cluster)
    }

    pub(crate) fn indexed_clusters(&self) -> impl Iterator<Item = (usize, &Arc<Cluster>)> {
        let clusters = &self.snapshot().clusters;
        self.members
            .iter()
            .map_while(|member| Some((*member, clusters.get(*member)?)))
    }

    /// Each client certificate with its cluster. Resting clusters are included, because their certificates expire too.
    pub fn client_certificates(&self) -> impl Iterator<Item = (CertificateFacts, &Arc<Cluster>)> {
        self.groups.with_identity.iter().filter_map(|index| {
            let cluster = &self.snapshot().clusters[*index];
            Some((cluster.tls.as_ref()?.identity()?, cluster))
        })
    }
}

impl AdminContext {
    /// The routes and clusters that need periodic work at present.
    pub fn agenda(&self) -> Agenda {
        self.kept.status.planner.lock().agenda(&self.cell)
    }

    /// Reports that the supervisor has done its periodic work for the agenda. Without this, nothing comes to rest.
    pub fn finish_upkeep(&self) {
        self.kept.status.planner.lock().has_had_upkeep = true;
    }
}

/// Keeps track of the groups that are awake.
#[derive(Debug, Default)]
pub(crate) struct Planner {
    groups: Option<Arc<Groups>>,
    awake: BTreeSet<usize>,
    has_had_upkeep: bool,
}

impl Planner {
    fn agenda(&mut self, cell: &Cell) -> Agenda {
        let snapshot = cell.load();
        let groups = match self.groups.take() {
            Some(groups) if Arc::ptr_eq(&groups.snapshot, &snapshot) => groups,
            before => {
                match before.filter(|before| before.snapshot.generation == snapshot.generation) {
                    Some(before) => wake_changed(&before.snapshot, &snapshot),
                    None => wake_all(&snapshot),
                }
                let groups = Groups::new(snapshot);
                self.awake = groups.awake().collect();
                Arc::new(groups)
            }
        };
        self.groups = Some(Arc::clone(&groups));
        let woken = groups.snapshot.unrouted.activity().take_woken();
        self.awake
            .extend(woken.into_iter().filter_map(|id| groups.of_handle(id)));
        let mut members: Vec<usize> = self
            .awake
            .iter()
            .flat_map(|group| groups.members(*group))
            .collect();
        members.sort_unstable();
        Agenda { groups, members }
    }

    /// Ends a round of the status monitor, and puts the groups to rest that no longer need visits.
    pub(crate) fn finish_round(&mut self, visited: &Agenda, now: Moment) {
        for route in visited.routes().filter(|route| !is_settled(route, now)) {
            route.metrics.activity().touch();
        }
        for cluster in visited.clusters().filter(|cluster| !cluster.is_settled(now)) {
            cluster.metrics.activity().touch();
        }
        if std::mem::take(&mut self.has_had_upkeep)
            && let Some(groups) = &self.groups
        {
            self.awake.retain(|group| {
                groups.handles(*group).for_each(HandleActivity::age);
                !groups.handles(*group).all(HandleActivity::is_resting)
            });
        }
    }
}

/// True if a route has no running or recent request, no breaker with a timer, and nothing to report.
fn is_settled(route: &Route, now: Moment) -> bool {
    let metrics = &route.metrics;
    metrics.recent.counts().requests == 0
        && metrics.in_flight() == 0
        && route
            .breakers
            .iter()
            .all(|active| active.breaker.state() == BreakerState::Closed)
        && route.state.harm().findings(&route.name, None, now).is_empty()
        && metrics
            .untrusted_proxy()
            .is_none_or(|proxy| proxy.finding(&route.name, now).is_none())
}

/// Puts everything on the agenda, after a rare change that may concern any route or cluster.
pub(crate) fn wake_all(snapshot: &Snapshot) {
    for route in snapshot.routes.iter() {
        route.metrics.activity().touch();
    }
    for cluster in &snapshot.clusters {
        cluster.metrics.activity().touch();
    }
}

/// Service discovery can publish snapshots so often that nothing would ever rest if each of them woke everything.
fn wake_changed(before: &Snapshot, after: &Snapshot) {
    fn changed<'a, T>(before: &'a [Arc<T>], after: &'a [Arc<T>]) -> impl Iterator<Item = &'a Arc<T>> {
        let mut before = before.iter();
        after
            .iter()
            .filter(move |new| before.next().is_none_or(|old| !Arc::ptr_eq(old, new)))
    }
    for route in changed(&before.routes, &after.routes) {
        route.metrics.activity().touch();
    }
    for cluster in changed(&before.clusters, &after.clusters) {
        cluster.metrics.activity().touch();
    }
}
