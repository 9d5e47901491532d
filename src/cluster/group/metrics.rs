//! Metrics about the leader of a group.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use bellwether_consistency::group::observation::Role;
use bellwether_consistency::group::view::Staleness;
use bellwether_core::Moment;

use super::Leadership;
use crate::Cluster;
use bellwether_telemetry::LeaderSeen;

impl Cluster {
    /// Updates the metrics about the leader.
    pub fn show_leader(&self, leadership: &Leadership, now: Moment) {
        let snapshot = leadership.group.snapshot();
        let view = &snapshot.view;
        let leader = view.leader_at(now);
        let claims = view.all().filter(|(_, known)| known.role == Role::Leader).count();
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let endpoint = leader.and_then(|leader| snapshot.endpoint(&self.endpoints, leader.member));
        let before = self.metrics.leader_seen();
        let staleness = self.endpoints.iter().enumerate().filter_map(|(index, endpoint)| {
            let member = snapshot.member(index, endpoint.state.id);
            let member = member.filter(|member| leader.is_none_or(|leader| leader.member != *member))?;
            let Staleness::Proven(age) = view.staleness(member, now)? else {
                return None;
            };
            Some((Arc::clone(&endpoint.label), age))
        });
        self.metrics.show_leader(Some(LeaderSeen {
            leader: endpoint.map(|index| Arc::clone(&self.endpoints[index].label)),
            epoch: view.incumbent.map_or(0, |leader| leader.epoch.term),
            claims,
            confirmed: match leader {
                Some(_) => since_epoch.as_secs(),
                None => before.map_or(0, |before| before.confirmed),
            },
            waiting: leadership.group.queue.standing(now).waiting,
            staleness: staleness.collect(),
        }));
    }
}
