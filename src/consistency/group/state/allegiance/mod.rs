//! Allegiance: whether a follower that names no history follows the present leader.
//!
//! After a failover that has lost writes, a follower may stay with the former leader. The new leader gives the same positions
//! to other writes, so that follower seems to have them. Its position therefore counts only once there is evidence that it
//! follows the new leader ([`probation`]). A proxy that has just started needs evidence too, because it may have missed the
//! failover.

mod probation;

use std::cmp::Ordering;

use bellwether_core::moment::Moment;

use self::probation::{EpochSign, Outcome, Probation, Rival};
use super::{Doubt, GroupState, MemberEvidence, PositionSeen};
use crate::group::epoch::Epoch;
use crate::group::observation::{Member, Observation, Role};
use crate::group::position::Position;
use crate::group::view::{Following, GroupPhase};

/// How the history of a position is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The report tells it.
    Told,
    /// It is that of the leader, if the member follows it.
    Assumed,
    /// The member has moved while a successor was taking over, so it may be that of either.
    Ambiguous,
}

/// Evidence about one member.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Allegiance {
    Proven,
    Open {
        probation: Box<Probation>,
        verdict: Following,
        /// Time before which the member had every write, as it was proven under the former leader.
        proven: Option<Moment>,
    },
}

impl Default for Allegiance {
    fn default() -> Self {
        Self::open(Probation::default(), None)
    }
}

impl Allegiance {
    fn open(probation: Probation, proven: Option<Moment>) -> Self {
        Self::Open {
            probation: Box::new(probation),
            verdict: Following::Unconfirmed,
            proven,
        }
    }
}

impl MemberEvidence {
    /// Latest report of the member about itself.
    fn last_word(&self) -> Option<&Observation> {
        let own = self.said.iter().filter(|said| said.is_own());
        own.max_by_key(|said| said.sent_at)
    }

    /// Compares the member's epoch with another. Many services report 0 for "none".
    fn compare_epoch(&self, other: Option<Epoch>) -> Option<Ordering> {
        let own = self.last_word()?.epoch.filter(|epoch| epoch.term != 0)?;
        own.partial_cmp(&other?)
    }

    fn as_rival(&self, now: Moment) -> Option<Rival> {
        let claim = self.last_word().filter(|said| said.is_claim())?;
        Some(Rival {
            seen: self.position.clone()?,
            is_alive: self.unreachable.is_none() && now < claim.usable_until(),
        })
    }
}

impl GroupState {
    /// Origin of a position whose report tells no history.
    pub(super) fn assumed_origin(&self, said: &Observation, position: &Position) -> Origin {
        let Some(leader) = self.leader.filter(|leader| leader.member != said.member) else {
            return Origin::Assumed;
        };
        let knows_successor =
            self.phase != GroupPhase::Steady && said.epoch.is_some_and(|epoch| epoch > leader.epoch);
        let has_successor = (self.waiting).is_some_and(|waiting| waiting.why != Doubt::NotPromoted);
        let last = self.members[said.member.index()].position.as_ref();
        let has_stayed =
            last.is_some_and(|last| last.origin != Origin::Ambiguous && last.position == *position);
        match (knows_successor || has_successor) && !has_stayed {
            true => Origin::Ambiguous,
            false => Origin::Assumed,
        }
    }

    /// Tells whether the last position of a member belongs to the history under which it is kept.
    pub(super) fn following(&self, member: Member) -> Following {
        let known = &self.members[member.index()];
        let leads = self.leader.is_some_and(|leader| leader.member == member);
        match known.position.as_ref().filter(|_| !leads) {
            None => Following::Confirmed,
            Some(seen) if seen.origin == Origin::Ambiguous => Following::Unconfirmed,
            Some(seen) => self.verdict(known, seen),
        }
    }

    /// The same for any of its positions, as far as its allegiance tells.
    pub(super) fn verdict(&self, known: &MemberEvidence, seen: &PositionSeen) -> Following {
        let is_in_question = seen.origin != Origin::Told && self.allegiance_since.is_some();
        match known.allegiance {
            Allegiance::Open { verdict, .. } if is_in_question => verdict,
            Allegiance::Open { .. } | Allegiance::Proven => Following::Confirmed,
        }
    }

    /// Time before which a member has every committed write.
    pub(super) fn proven(&self, known: &MemberEvidence) -> Option<Moment> {
        let seen = known.position.as_ref()?;
        match known.allegiance {
            Allegiance::Open { proven, .. } if self.verdict(known, seen) != Following::Confirmed => proven,
            Allegiance::Open { .. } | Allegiance::Proven => {
                self.samples.proven(seen.lineage, &seen.position, &self.forks)
            }
        }
    }

    /// Compares the followers with the leader, and starts anew after a leader change.
    pub(super) fn judge_allegiance(&mut self, now: Moment) {
        let Some(leader) = self.leader else {
            return;
        };
        let place = leader.member.index();
        let of_leader = &self.members[place];
        let word = of_leader.last_word().filter(|said| self.is_word_of_leader(said));
        let Some((word, leads_at)) = word.zip(of_leader.position.as_ref()) else {
            return;
        };
        let is_open = |known: &MemberEvidence| {
            known.allegiance != Allegiance::Proven
                && (known.position.as_ref())
                    .is_some_and(|seen| seen.origin != Origin::Told || seen.lineage == leads_at.lineage)
        };
        let is_settled = self.allegiance_since == Some(leader.since) && !self.members.iter().any(is_open);
        if is_settled || word.sent_at != leads_at.sent_at {
            return;
        }
        let (leads_at, epoch) = (leads_at.clone(), word.epoch);
        if self.allegiance_since.is_some_and(|since| since != leader.since) {
            for place in 0..self.members.len() {
                let proven = self.proven(&self.members[place]);
                self.members[place].allegiance =
                    Allegiance::open(Probation::after_change(leader.since), proven);
            }
        }
        self.allegiance_since = Some(leader.since);
        self.members[place].allegiance = Allegiance::Proven;
        let others = || (self.members.iter().enumerate()).filter(|(other, _)| *other != place);
        let rivals: Vec<Rival> = others().filter_map(|(_, known)| known.as_rival(now)).collect();
        self.followers_know_epoch |= others().any(|(_, known)| {
            known.role() != Role::Leader && known.compare_epoch(epoch) == Some(Ordering::Equal)
        });
        for known in &mut self.members {
            let sign = match known.compare_epoch(epoch) {
                Some(Ordering::Equal) => EpochSign::Current,
                Some(Ordering::Less) if self.followers_know_epoch => EpochSign::Former,
                Some(Ordering::Less) => EpochSign::Older,
                Some(Ordering::Greater) | None => EpochSign::Silent,
            };
            let (
                Allegiance::Open {
                    probation, verdict, ..
                },
                Some(own),
            ) = (&mut known.allegiance, &known.position)
            else {
                continue;
            };
            let outcome = match own.origin {
                Origin::Told if own.lineage == leads_at.lineage => Outcome::Passed,
                Origin::Told => continue,
                Origin::Assumed | Origin::Ambiguous => probation.judge(own, &leads_at, sign, &rivals),
            };
            match outcome {
                Outcome::Passed => known.allegiance = Allegiance::Proven,
                Outcome::ForNow(following) => *verdict = following,
            }
        }
    }
}

#[cfg(test)]
mod tests;
