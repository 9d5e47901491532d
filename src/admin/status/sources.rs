//! Problems of the members and registries that are asked for the leader.

use crate::findings::{mark_members, mark_stalled};
use bellwether_consistency::group::ConsistencyLevel;
use bellwether_core::Moment;
use bellwether_core::status::Finding;

use crate::agenda::Agenda;

/// Adds them to the other problems.
pub(super) fn beside(mut found: Vec<Finding>, agenda: &Agenda, now: Moment) -> Vec<Finding> {
    let snapshot = agenda.snapshot();
    let of_postgres = snapshot
        .listeners
        .iter()
        .flat_map(|listener| listener.all_postgres());
    let levels: Vec<_> = of_postgres
        .filter_map(|(_, tcp, _)| {
            Some((
                snapshot.cluster(*tcp.target.clusters().first()?)?,
                tcp.terms.policy.level,
            ))
        })
        .collect();
    for cluster in agenda.clusters() {
        let of_sessions = cluster.postgres_findings();
        // The server's refusals are what fails.
        if of_sessions.iter().any(|finding| finding.cause == "postgres_full") {
            found.retain(|other| {
                other.cause != "requests_fail" || other.cluster.as_deref() != Some(&*cluster.name)
            });
        }
        found.extend(of_sessions);
        let mut levels = levels
            .iter()
            .filter(|(other, _)| other.name == cluster.name)
            .map(|(_, level)| *level);
        if levels.any(|level| level < ConsistencyLevel::Leader) {
            found.extend(cluster.feedback_finding());
        }
        if let Some(queue) = cluster
            .leadership
            .as_ref()
            .map(|leadership| &leadership.group.queue)
            && queue.is_stalled(now)
        {
            mark_stalled(&mut found, &cluster.name, queue.standing(now).waiting);
        }
        for trouble in cluster
            .leadership
            .iter()
            .flat_map(|leadership| leadership.group.troubles())
        {
            trouble.add_to(&mut found, &cluster.name);
        }
        if cluster.leadership.is_some() {
            mark_members(&mut found, &cluster.name);
        }
    }
    found
}
