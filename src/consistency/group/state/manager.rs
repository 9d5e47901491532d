//! When a manager's statement outranks the epochs and the cluster ID that the proxy remembers, and when a manager can be done without.

use super::{Claim, GroupSettings, GroupState, MemberEvidence};
use crate::group::succession::Rule;
use crate::group::{Authority, Member, Observation};
use bellwether_core::moment::Moment;

/// A member's claim to lead in an earlier epoch, or in another cluster, than the proxy remembers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dissent {
    /// No other leader has been confirmed since this time, so the cluster may have been restored or set up anew.
    Since(Moment),
    /// The real leader was confirmed beside it, so it is a former leader or belongs to another installation.
    Refuted,
}

impl GroupState {
    /// Takes a member's report about itself.
    pub(super) fn note_dissent(&mut self, settings: &GroupSettings, said: &Observation) {
        let place = said.member.index();
        if said.is_claim() && (self.members[place].foreign || self.is_behind(settings, said)) {
            (self.members[place].dissent).get_or_insert(Dissent::Since(said.received_at));
            return;
        }
        self.members[place].dissent = None;
        for known in self.members.iter_mut().filter(|_| said.is_claim()) {
            if matches!(known.dissent, Some(Dissent::Since(since)) if since < decided_at(said)) {
                known.dissent = Some(Dissent::Refuted);
            }
        }
    }

    /// The member that a manager has named after `known_since`, if it confirms that and no better claim holds beside its own.
    pub(super) fn chosen_by_manager(
        &self,
        settings: &GroupSettings,
        known_since: Moment,
        now: Moment,
    ) -> Option<Member> {
        let mut own_claims =
            (self.members.iter()).filter_map(|known| known.claims(now).find(|said| said.is_own()));
        let chosen = own_claims.find(|own| {
            let is_named = match settings.registry {
                true => self.is_named_by_registry(own, known_since, now),
                false => self.is_named_by_election(settings, own, known_since, now),
            };
            is_named
                && !self.holds_other_lock(own.member, now)
                && self.others(own.member).all(|other| {
                    let counts = !settings.registry && other.dissent.is_none();
                    other.claims(now).all(|theirs| {
                        // A manager that was redeployed from a template names the first server, whichever one leads.
                        let still_leads = theirs.is_own() && self.standing(theirs.member).is_last_leader();
                        !counts && !still_leads && !is_later(theirs, own)
                    })
                })
        })?;
        self.succession.applies(Rule::Manager).then_some(chosen.member)
    }

    fn is_named_by_registry(&self, own: &Observation, known_since: Moment, now: Moment) -> bool {
        let known = &self.members[own.member.index()];
        let leads = self.leader.is_some_and(|leader| leader.member == own.member);
        known
            .named
            .is_some_and(|(_, since)| leads || since <= own.sent_at)
            && (known.claims(now))
                .any(|said| said.authority == Authority::Registry && known_since < said.sent_at)
    }

    fn is_named_by_election(
        &self,
        settings: &GroupSettings,
        own: &Observation,
        known_since: Moment,
        now: Moment,
    ) -> bool {
        let known = &self.members[own.member.index()];
        let Some(Dissent::Since(since)) = known.dissent else {
            return false;
        };
        if known.is_managed {
            return known_since < decided_at(own);
        }
        // A deposed leader of a quorum goes on claiming for a moment, and each voter's report is a statement of the election too.
        // Another cluster ID is what a wiped member gets when it starts alone, and the real quorum could never win the writes back.
        let contradicts = |other: &MemberEvidence| {
            (other.said.iter()).any(|theirs| now < theirs.usable_until() && is_later(theirs, own))
        };
        own.authority == Authority::QuorumClaim
            && !known.foreign
            && since.plus(settings.claim_ttl) <= own.sent_at
            && !self.others(own.member).any(contradicts)
    }

    /// False while the registry is silent, unless it has a lease that could go to another server meanwhile.
    pub(super) const fn needs_registry(&self, settings: &GroupSettings) -> bool {
        settings.registry && (settings.registry_has_lease || self.lost.is_empty())
    }

    /// The claim of a primary that can do without its registry.
    pub(super) fn claim_without_registry(
        &self,
        settings: &GroupSettings,
        claims: &[Claim],
        now: Moment,
    ) -> Option<Claim> {
        if self.needs_registry(settings) {
            return None;
        }
        let unrivalled = (self.leader.map(|leader| leader.member)).filter(|_| now < self.unrivalled);
        let primary = self.succession.undisputed(Moment::ZERO, now).or(unrivalled)?;
        claims.iter().find(|claim| claim.member == primary).copied()
    }

    fn others(&self, member: Member) -> impl Iterator<Item = &MemberEvidence> {
        (self.members.iter().enumerate())
            .filter_map(move |(place, known)| (place != member.index()).then_some(known))
    }
}

impl MemberEvidence {
    pub(super) fn claims(&self, now: Moment) -> impl Iterator<Item = &Observation> {
        (self.said.iter()).filter(move |said| said.is_claim() && now < said.usable_until())
    }
}

/// The time at which a member last heard from whatever has chosen it.
fn decided_at(said: &Observation) -> Moment {
    said.sent_at.minus(said.age)
}

fn is_later(one: &Observation, other: &Observation) -> bool {
    (one.epoch.zip(other.epoch)).is_some_and(|(one, other)| one > other)
}
