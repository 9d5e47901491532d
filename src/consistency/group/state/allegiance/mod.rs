//! Allegiance: whether a follower that names no history follows the present leader.
//!
//! After a failover that has lost writes, a follower may stay with the former leader. The new leader gives the same positions
//! to other writes, so that follower seems to have them. Its position therefore counts only once there is evidence that it
//! follows the new leader. A proxy that has just started needs evidence too, because it may have missed the failover.
//!
//! An older epoch is no proof of the opposite, since some services tell the epoch only to its leader. Such a follower is
//! confirmed by catching up with the leader again and again, which neither a standstill nor a backlog can imitate.

use std::cmp::Ordering;

use bellwether_core::moment::Moment;

use super::super::epoch::Epoch;
use super::super::observation::{Member, Observation, Role};
use super::super::position::Position;
use super::super::view::{Following, GroupPhase};
use super::{Doubt, GroupState, MemberEvidence, PositionSeen};

/// Number of times that a follower has to catch up if a leader change is known. Replaying a backlog is good for one, and for
/// two if a probe sees it half done.
const ROUNDS: u8 = 3;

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
    Open(Probation),
}

impl Default for Allegiance {
    fn default() -> Self {
        Self::Open(Probation::default())
    }
}

/// What a follower has shown so far under the present leader.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct Probation {
    /// Time of the leader change that began it; `None` for a member that has just been met.
    changed_at: Option<Moment>,
    /// Time before which the follower had every write, as it was proven before that change.
    proven: Option<Moment>,
    progress: Option<Progress>,
    verdict: Option<Following>,
}

/// Progress of a follower towards the leader.
#[derive(Debug, Clone, PartialEq)]
struct Progress {
    /// Its position, and the time at which that became known.
    at: (Position, Moment),
    /// True if the leader was found short of that position afterwards, so that it cannot have come from there.
    is_ahead: bool,
    /// Its position at the start of this round.
    from: Position,
    /// First position of the leader beyond that. Reaching it completes the round.
    goal: Option<Position>,
    rounds: u8,
}

impl Progress {
    fn new(own: &PositionSeen) -> Self {
        Self {
            at: (own.position.clone(), own.received_at),
            is_ahead: false,
            from: own.position.clone(),
            goal: None,
            rounds: 0,
        }
    }

    /// `rivals` are the positions of other members that claim to lead, from which the follower may have its data.
    fn advance(&mut self, own: &PositionSeen, leader: &PositionSeen, rivals: &[Position]) {
        if !own.position.covers(&self.at.0) {
            *self = Self::new(own);
        } else if own.position != self.at.0 {
            self.at = (own.position.clone(), own.received_at);
            self.is_ahead = false;
        }
        if leader.sent_at > self.at.1 && !leader.position.covers(&own.position) {
            *self = Self {
                is_ahead: true,
                at: self.at.clone(),
                ..Self::new(own)
            };
        }
        if self.goal.is_none() && !self.from.covers(&leader.position) {
            self.goal = Some(leader.position.clone());
        }
        if let Some(goal) = self.goal.take_if(|goal| own.position.covers(goal)) {
            self.from = own.position.clone();
            self.rounds += u8::from(!rivals.iter().any(|rival| rival.covers(&goal)));
        }
    }
}

impl Allegiance {
    /// Takes the latest positions of a follower and of the leader. `epoch` compares the follower's epoch with the leader's.
    fn judge(
        &mut self,
        own: &PositionSeen,
        leader: &PositionSeen,
        epoch: Option<Ordering>,
        rivals: &[Position],
    ) {
        let Self::Open(probation) = self else {
            return;
        };
        if probation.changed_at.is_some_and(|at| own.sent_at < at) {
            return;
        }
        let progress = probation.progress.get_or_insert_with(|| Progress::new(own));
        progress.advance(own, leader, rivals);
        let is_level = own.position == leader.position;
        let has_caught_up = progress.rounds >= ROUNDS;
        let (is_proven, is_good_for_now) = match (epoch, probation.changed_at) {
            (Some(Ordering::Less), _) => (has_caught_up, false),
            (Some(Ordering::Equal), _) => (
                progress.rounds > 0 || leader.position.covers(&own.position),
                false,
            ),
            // Nothing suggests that there has been a failover.
            (_, None) => (progress.rounds > 0 || is_level, false),
            // It may be level only because it has not replayed the last writes of the former leader yet.
            (_, Some(_)) => (has_caught_up, is_level),
        };
        probation.verdict = Some(if progress.is_ahead {
            Following::Diverged
        } else if is_proven {
            *self = Self::Proven;
            return;
        } else if is_good_for_now {
            Following::Confirmed
        } else {
            Following::Unconfirmed
        });
    }
}

impl MemberEvidence {
    /// Epoch in the member's latest report about itself. Many services report 0 for "none".
    fn own_epoch(&self) -> Option<Epoch> {
        let own = self.said.iter().filter(|said| said.is_own());
        own.max_by_key(|said| said.sent_at)?
            .epoch
            .filter(|epoch| epoch.term != 0)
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
        let last = self.members[said.member.index()].position.as_ref();
        let has_stayed =
            last.is_some_and(|last| last.origin != Origin::Ambiguous && last.position == *position);
        let has_successor = self
            .waiting
            .is_some_and(|waiting| waiting.why != Doubt::NotPromoted);
        match (knows_successor || has_successor) && !has_stayed {
            true => Origin::Ambiguous,
            false => Origin::Assumed,
        }
    }

    /// Tells whether the last position of a member belongs to the history under which it is kept.
    pub(super) fn following(&self, member: Member) -> Following {
        let known = &self.members[member.index()];
        let leads = self.leader.is_some_and(|leader| leader.member == member);
        let Some(seen) = known.position.as_ref().filter(|_| !leads) else {
            return Following::Confirmed;
        };
        match self.verdict(known, seen) {
            Following::Confirmed if seen.origin == Origin::Ambiguous => Following::Unconfirmed,
            verdict => verdict,
        }
    }

    /// The same for any of its positions, as far as its allegiance tells.
    pub(super) fn verdict(&self, known: &MemberEvidence, seen: &PositionSeen) -> Following {
        match &known.allegiance {
            Allegiance::Open(probation) if seen.origin != Origin::Told && self.allegiance_since.is_some() => {
                probation.verdict.unwrap_or(Following::Unconfirmed)
            }
            Allegiance::Open(_) | Allegiance::Proven => Following::Confirmed,
        }
    }

    /// Time before which a member has every committed write.
    pub(super) fn proven(&self, known: &MemberEvidence) -> Option<Moment> {
        let seen = known.position.as_ref()?;
        match &known.allegiance {
            Allegiance::Open(probation) if self.verdict(known, seen) != Following::Confirmed => {
                probation.proven
            }
            Allegiance::Open(_) | Allegiance::Proven => {
                self.samples.proven(seen.lineage, &seen.position, &self.forks)
            }
        }
    }

    /// Compares the followers with the leader, and starts anew after a leader change.
    pub(super) fn judge_allegiance(&mut self) {
        let Some(leader) = self.leader else {
            return;
        };
        let place = leader.member.index();
        let of_leader = &self.members[place];
        let Some(leads_at) = of_leader.position.as_ref().filter(|seen| {
            let mut own = of_leader.said.iter().filter(|said| said.is_own());
            own.any(|said| said.sent_at == seen.sent_at && self.is_word_of_leader(said))
        }) else {
            return;
        };
        let is_open = |known: &MemberEvidence| {
            known.allegiance != Allegiance::Proven
                && (known.position.as_ref())
                    .is_some_and(|seen| seen.origin != Origin::Told || seen.lineage == leads_at.lineage)
        };
        if self.allegiance_since == Some(leader.since) && !self.members.iter().any(is_open) {
            return;
        }
        let (leads_at, epoch) = (leads_at.clone(), of_leader.own_epoch());
        if self.allegiance_since.is_some_and(|since| since != leader.since) {
            for place in 0..self.members.len() {
                self.members[place].allegiance = Allegiance::Open(Probation {
                    changed_at: Some(leader.since),
                    proven: self.proven(&self.members[place]),
                    ..Probation::default()
                });
            }
        }
        self.allegiance_since = Some(leader.since);
        self.members[place].allegiance = Allegiance::Proven;
        let rivals: Vec<Position> = (self.members.iter().enumerate())
            .filter(|(other, known)| *other != place && known.role() == Role::Leader)
            .filter_map(|(_, known)| Some(known.position.as_ref()?.position.clone()))
            .collect();
        for known in &mut self.members {
            let order = (known.own_epoch().zip(epoch)).and_then(|(own, its)| own.partial_cmp(&its));
            match &known.position {
                Some(own) if own.origin != Origin::Told => {
                    known.allegiance.judge(own, &leads_at, order, &rivals)
                }
                Some(own) if own.lineage == leads_at.lineage => known.allegiance = Allegiance::Proven,
                Some(_) | None => {}
            }
        }
    }
}

#[cfg(test)]
mod tests;
