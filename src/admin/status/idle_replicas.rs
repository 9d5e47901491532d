//! The note about a cluster whose replicas serve no reads, because its routes name no consistency level.
//!
//! It is no problem: reading from the leader is always correct, and the replicas may be there only for a failover.

use bellwether_cluster::Cluster;
use bellwether_consistency::group::consistency::Strong;
use bellwether_consistency::group::{ConsistencyLevel, Operation, ReadPolicy};
use bellwether_snapshot::{ClusterId, Snapshot};

/// Says which line would put the replicas of `cluster` to use; none if they are in use, or idle on purpose.
pub(super) fn note(snapshot: &Snapshot, cluster: &Cluster) -> Option<String> {
    // The other endpoints of an election are standbys, which have no copy of the leader's data.
    let leadership = (cluster.leadership.as_ref()).filter(|leadership| leadership.election.is_none())?;
    if leadership.group.snapshot().view.all().count() < 2 {
        return None;
    }
    let is_target = |ids: &[ClusterId]| {
        let mut targets = ids.iter().filter_map(|id| snapshot.cluster(*id));
        targets.any(|target| target.name == cluster.name)
    };
    let of_routes = (snapshot.routes.iter())
        .filter(|route| route.operation.fixed != Some(Operation::Write) && is_target(route.action.clusters()))
        .map(|route| &route.consistency);
    let of_listeners = snapshot.listeners.iter().flat_map(|listener| {
        (listener.all_tcp())
            .filter(|(_, tcp)| tcp.terms.operation == Operation::Read || listener.postgres.is_some())
            .filter(|(_, tcp)| is_target(tcp.target.clusters()))
            .map(|(_, tcp)| &tcp.terms.policy)
    });
    let policies: Vec<ReadPolicy> = (of_routes.chain(of_listeners))
        .map(|policy| leadership.policy(policy))
        .collect();
    if policies.iter().any(uses_replicas) || !policies.iter().any(|policy| policy.is_level_default) {
        return None;
    }
    let line = match leadership.reports_positions() {
        true => "`consistency: read_your_writes` to its routes",
        false => "`consistency: eventual` to the routes that may return stale data",
    };
    Some(format!(
        "The replicas are idle, because reads go to the leader by default. To use them, add {line}. \
         If they are only for failover, add `consistency: leader`."
    ))
}

fn uses_replicas(policy: &ReadPolicy) -> bool {
    match policy.level {
        ConsistencyLevel::Leader => false,
        ConsistencyLevel::Strong => policy.strong != Strong::LeaderReads,
        ConsistencyLevel::Eventual
        | ConsistencyLevel::Monotonic
        | ConsistencyLevel::BoundedStaleness(_)
        | ConsistencyLevel::ReadYourWrites => true,
    }
}
