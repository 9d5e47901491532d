//! The identity of the cluster, and its replacement by that of other members.

use std::sync::Arc;

use super::{Effect, GroupEvent, GroupSettings, GroupState, MemberEvidence};
use crate::group::Observation;
use bellwether_core::moment::Moment;

impl GroupState {
    /// True if a member that was asked at `since` or later has reported the identity that the group follows.
    #[must_use]
    pub fn is_identity_confirmed(&self, since: Moment) -> bool {
        let mut reports = self.members.iter().flat_map(|known| &known.said);
        self.cluster_id.is_some()
            && reports.any(|said| said.cluster_id == self.cluster_id && said.sent_at >= since)
    }

    /// Follows the cluster to which most members belong, once it has a leader. None if there is no such cluster, or if
    /// a member still belongs to the former one.
    ///
    /// Call it only if an operator has replaced the members: those that have lost their data look the same.
    pub fn adopt_cluster(&mut self, settings: &GroupSettings, now: Moment) -> Option<Vec<Effect>> {
        if settings.cluster_id.is_some() || self.is_identity_confirmed(Moment::ZERO) {
            return None;
        }
        let candidates = self.members.iter().filter(|known| {
            known.foreign
                && (known.named.is_some() || !settings.registry)
                && known
                    .cluster_id()
                    .is_some_and(|id| 2 * self.members_of(id) > self.members.len())
        });
        let holds = |said: &&Observation| said.is_own() && said.is_claim() && now < said.usable_until();
        let claims = candidates.flat_map(|known| &known.said).filter(holds);
        let chosen = claims
            .max_by_key(|said| said.epoch.map(|epoch| (epoch.term, epoch.tie)))?
            .member;
        let mut effects = Vec::new();
        self.accept_member(settings, chosen, now, &mut effects);
        // Rival claims within the new cluster count from the first decision on.
        for known in &mut self.members {
            known.foreign &= known.cluster_id() != self.cluster_id.as_ref();
        }
        effects.extend(self.step(settings, GroupEvent::Tick, now));
        Some(effects)
    }

    fn members_of(&self, id: &Arc<str>) -> usize {
        self.members
            .iter()
            .filter(|known| known.cluster_id() == Some(id))
            .count()
    }
}

impl MemberEvidence {
    pub(super) fn cluster_id(&self) -> Option<&Arc<str>> {
        self.said.iter().rev().find_map(|said| said.cluster_id.as_ref())
    }
}
