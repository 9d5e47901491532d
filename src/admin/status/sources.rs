//! Problems of the members and registries that are asked for the leader.

use bellwether_core::group::ConsistencyLevel;
use bellwether_core::status::Finding;
use bellwether_snapshot::Snapshot;

/// Adds them to the other problems.
pub(super) fn beside(mut found: Vec<Finding>, snapshot: &Snapshot) -> Vec<Finding> {
    let of_postgres = snapshot
        .listeners
        .iter()
        .flat_map(|listener| listener.all_postgres());
    let with_reads: Vec<_> = of_postgres
        .filter(|(_, tcp, _)| tcp.terms.policy.level < ConsistencyLevel::Leader)
        .filter_map(|(_, tcp, _)| snapshot.cluster(*tcp.target.clusters().first()?))
        .collect();
    for cluster in &snapshot.clusters {
        found.extend(cluster.postgres_findings());
        if with_reads.iter().any(|other| other.name == cluster.name) {
            found.extend(cluster.feedback_finding());
        }
        for trouble in cluster
            .leadership
            .iter()
            .flat_map(|leadership| leadership.group.troubles())
        {
            found.push(trouble.finding(&cluster.name, &found));
        }
    }
    found
}
