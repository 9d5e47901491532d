//! Divides a snapshot into groups of routes and clusters that are connected with each other.
//!
//! A route is judged together with its clusters, and a cluster together with all its routes, which may share its circuit
//! breaker. So a group is either visited as a whole or not at all.

use std::collections::HashMap;
use std::sync::Arc;

use bellwether_snapshot::{ClusterId, Route, Snapshot};
use bellwether_telemetry::HandleActivity;

/// The groups of one snapshot. Members are numbered with the clusters first, and a group has the number of its first member.
#[derive(Debug)]
pub(super) struct Groups {
    pub(super) snapshot: Arc<Snapshot>,
    /// The group of each member.
    group_of: Vec<usize>,
    /// All members, sorted by their groups.
    members: Vec<usize>,
    /// The first member that has each handle. Routes with the same name share one.
    by_handle: HashMap<usize, usize>,
    /// Indices of the clusters that have a client certificate from a file.
    pub(super) with_identity: Vec<usize>,
}

impl Groups {
    pub(super) fn new(snapshot: Arc<Snapshot>) -> Self {
        let clusters = snapshot.clusters.len();
        let count = clusters + snapshot.routes.len();
        let mut parents: Vec<usize> = (0..count).collect();
        let mut by_handle = HashMap::with_capacity(count);
        for member in 0..count {
            let first = by_handle
                .entry(activity(&snapshot, member).id())
                .or_insert(member);
            join(&mut parents, member, *first);
        }
        for (member, route) in (clusters..).zip(snapshot.routes.iter()) {
            for cluster in clusters_of(route)
                .map(|id| id.0 as usize)
                .filter(|index| *index < clusters)
            {
                join(&mut parents, member, cluster);
            }
        }
        let group_of: Vec<usize> = (0..count).map(|member| root(&mut parents, member)).collect();
        let mut members: Vec<usize> = (0..count).collect();
        members.sort_by_key(|member| group_of[*member]);
        let has_identity = |index: &usize| {
            let tls = snapshot.clusters[*index].tls.as_ref();
            tls.is_some_and(|tls| tls.settings().identity.is_some())
        };
        let with_identity = (0..clusters).filter(has_identity).collect();
        Self {
            snapshot,
            group_of,
            members,
            by_handle,
            with_identity,
        }
    }

    /// The groups in which some member is not resting. A group can be listed several times.
    pub(super) fn awake(&self) -> impl Iterator<Item = usize> {
        let members = self.group_of.iter().enumerate();
        members
            .filter(|(member, _)| !activity(&self.snapshot, *member).is_resting())
            .map(|(_, group)| *group)
    }

    pub(super) fn of_handle(&self, id: usize) -> Option<usize> {
        Some(self.group_of[*self.by_handle.get(&id)?])
    }

    pub(super) fn members(&self, group: usize) -> impl Iterator<Item = usize> {
        let first = self
            .members
            .partition_point(|member| self.group_of[*member] < group);
        self.members[first..]
            .iter()
            .copied()
            .take_while(move |member| self.group_of[*member] == group)
    }

    /// The handles of a group, each of them once.
    pub(super) fn handles(&self, group: usize) -> impl Iterator<Item = HandleActivity<'_>> {
        self.members(group).filter_map(|member| {
            let handle = activity(&self.snapshot, member);
            (self.by_handle.get(&handle.id()) == Some(&member)).then_some(handle)
        })
    }
}

fn activity(snapshot: &Snapshot, member: usize) -> HandleActivity<'_> {
    match member.checked_sub(snapshot.clusters.len()) {
        Some(route) => snapshot.routes[route].metrics.activity(),
        None => snapshot.clusters[member].metrics.activity(),
    }
}

/// Every cluster to which a route can send a request or a copy of it.
fn clusters_of(route: &Route) -> impl Iterator<Item = ClusterId> {
    let fallback = route.fallback_cluster().map(|fallback| fallback.id);
    let mirrors = route.mirror.iter().map(|mirror| mirror.cluster);
    route
        .action
        .clusters()
        .iter()
        .copied()
        .chain(fallback)
        .chain(mirrors)
}

/// Merges the sets of two members in a union-find forest.
fn join(parents: &mut [usize], one: usize, other: usize) {
    let one = root(parents, one);
    let other = root(parents, other);
    parents[one.max(other)] = one.min(other);
}

fn root(parents: &mut [usize], mut member: usize) -> usize {
    while parents[member] != member {
        parents[member] = parents[parents[member]];
        member = parents[member];
    }
    member
}
