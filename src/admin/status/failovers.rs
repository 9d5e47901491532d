//! Samples each cluster with a leader for its `FailoverWatch`, and lists the failovers in the overview.

use std::cmp::Reverse;
use std::sync::Arc;

use bellwether_cluster::Cluster;
use bellwether_cluster::group::Leadership;
use bellwether_core::Moment;
use bellwether_core::status::Finding;
use serde_json::{Value, json};

use super::board::BoardState;
use super::clusters::leader_address;
use crate::agenda::Agenda;
use crate::findings::{GroupSample, RouteFacts};

/// Greatest number of failovers in the overview.
const LISTED: usize = 10;

/// Follows the failovers, logs what each has cost, and adds the problems of those that have just ended.
pub(super) fn add_to(
    findings: &mut Vec<Finding>,
    agenda: &Agenda,
    state: &mut BoardState,
    routes: &[RouteFacts],
) {
    let now = state.now;
    // Clusters with a leader never rest, so a watch that is left over belongs to one that has been removed.
    let mut watches = std::mem::take(&mut state.failovers);
    for cluster in agenda.clusters() {
        let Some(leadership) = &cluster.leadership else {
            continue;
        };
        let mut watch = watches.remove(&cluster.name).unwrap_or_default();
        if let Some(failover) = watch.observe(sample(cluster, leadership, now), now) {
            let writes = failover.writes;
            tracing::info!(
                cluster = &*cluster.name,
                waited = writes.waited,
                failed = writes.failed,
                "{}",
                failover.words()
            );
        }
        watch.add_to(findings, &cluster.name, routes, now);
        state.failovers.insert(Arc::clone(&cluster.name), watch);
    }
}

fn sample(cluster: &Cluster, leadership: &Leadership, now: Moment) -> GroupSample {
    let group = &leadership.group;
    // The writes are taken first, so that the state below includes whatever has disturbed them.
    let writes = group.disturbed.take();
    let queue = group.queue.standing(now);
    // The leader, its phase and its change have to be of one moment, or a single failover would look like two.
    let (view, last_change) = group.with(|state| {
        let change = state.history().last();
        (state.view(), change.map(|change| (change.at, change.gap)))
    });
    let leader = (view.leader_at(now)).and_then(|leader| leader_address(cluster, leadership, leader.member));
    let phase_since = match view.leader {
        // Its claim has expired, which the group has not recorded as a new phase yet.
        Some(expired) if leader.is_none() => expired.usable_until.min(now),
        _ => view.since,
    };
    GroupSample {
        leader,
        phase_since,
        is_paused: queue.paused,
        has_queue: queue.waiting > 0,
        last_change,
        writes,
    }
}

/// The latest failovers of the clusters that `is_selected` accepts, by cluster and time.
pub(super) fn overview(state: &BoardState, is_selected: impl Fn(&str) -> bool) -> Value {
    let watches = state.failovers.iter().filter(|(cluster, _)| is_selected(cluster));
    let mut all: Vec<_> = watches
        .flat_map(|(cluster, watch)| watch.past().map(move |failover| (cluster, failover)))
        .collect();
    all.sort_by_key(|(_, failover)| Reverse(failover.since));
    let listed = all.into_iter().take(LISTED).map(|(cluster, failover)| {
        let since = state.date(failover.since);
        let shown = json!({
            "cluster": cluster,
            "since": since,
            "from": failover.from,
            "to": failover.to,
            "gap_ms": (!failover.gap.is_zero()).then_some(failover.gap.as_millis() as u64),
            "waited": failover.writes.waited,
            "longest_wait_ms": failover.writes.longest_wait.as_millis() as u64,
            "failed": failover.writes.failed,
            "text": failover.words(),
        });
        (format!("{cluster}@{since}"), shown)
    });
    Value::Object(listed.collect())
}
