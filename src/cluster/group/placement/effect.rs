//! The effect of an exchange: the position that it stands for, and whether it keeps what was promised.
//!
//! A read needs a certain state: unless its member was known to have it, the position must prove that. A write must come from
//! a leader that still leads or that commits on a quorum, and be on enough replicas if that is required.

use std::time::Duration;

use bellwether_consistency::group::fence::{AckDecision, WriteOutcome, is_read_current, judge_ack};
use bellwether_consistency::group::view::Following;
use bellwether_consistency::group::{
    Basis, ConsistencyLevel, Coverage, Leader, Lineage, Member, Need, Position,
};

use super::Placement;
use crate::group::Replicated;

/// Longest time to ask for the position behind a response that does not name it.
const ASK_WITHIN: Duration = Duration::from_millis(500);

impl Placement {
    /// Position behind a response of `member`: the one that the response has named, or else the member's present one, which
    /// can only be later.
    pub async fn position(&self, member: Member, named: Option<Position>) -> Option<(Lineage, Position)> {
        match self.lineage(member).zip(named) {
            None if self.leadership.reports_positions() => {
                Box::pin(self.next_position(member, ASK_WITHIN)).await
            }
            at => at,
        }
    }

    /// The position that `member` has reported last. It tells the history of a response, but not how far that goes.
    pub fn last_reported(&self, member: Member) -> Option<(Lineage, Position)> {
        let view = &self.leadership.group.snapshot().view;
        view.member(member)?.position.clone()
    }

    /// The data that a client may have seen in a response whose [position](Self::position) is `at`.
    pub fn seen(&self, member: Member, at: (Lineage, Position), is_named: bool) -> (Lineage, Position) {
        match is_named {
            true => at,
            false => self.leadership.group.with_commits(member, at),
        }
    }

    async fn next_position(&self, member: Member, within: Duration) -> Option<(Lineage, Position)> {
        let now = self.wheel.now();
        let until = now.plus(within).min(self.routing.deadline);
        (self.leadership.group)
            .position_after(member, now, until, &self.wheel)
            .await
    }

    /// History that a member's positions belong to.
    fn lineage(&self, member: Member) -> Option<Lineage> {
        if !self.leadership.hears_members() {
            return Some(Lineage::of("", ""));
        }
        let view = &self.leadership.group.snapshot().view;
        let own = view.member(member).and_then(|known| known.position.as_ref());
        let own = own.filter(|_| self.routing.leader().is_none());
        own.map(|(lineage, _)| *lineage).or(view.lineage)
    }

    /// True if a read that only the leader may answer went to a former one.
    pub fn is_outdated_read(&self) -> bool {
        let is_current = |leader: Leader| {
            let highest = self.leadership.group.snapshot().view.highest_like(leader.epoch);
            is_read_current(leader.epoch, highest)
        };
        self.routing.policy.level >= ConsistencyLevel::Leader && !self.routing.leader().is_none_or(is_current)
    }

    /// True if a response of `member` has what the read needs. If not, the next attempt goes elsewhere.
    pub fn verify(&mut self, member: Member, named: Option<&Position>, session: Need<'_>) -> bool {
        if *self.routing.basis() != Basis::Unproven {
            return true;
        }
        let is_covered = match (self.routing.need(session), self.lineage(member).zip(named)) {
            (Need::Nothing, _) => true,
            (Need::Position(lineage, position), Some(at)) => {
                let view = &self.leadership.group.snapshot().view;
                // The leader may have changed since the member was chosen.
                (view.member(member)).is_some_and(|known| known.following == Following::Confirmed)
                    && view.forks.satisfies(at, (lineage, position)) == Coverage::Covered
            }
            (Need::Position(..), None) | (Need::Leader, _) => false,
        };
        if !is_covered {
            self.routing.lacked(member);
        }
        is_covered
    }

    /// Asks the leader for its state once more; true if it responds, and still leads.
    pub async fn still_leads(&self, leader: &Leader) -> bool {
        self.position(leader.member, None).await.is_some()
            && (self.leadership.group.snapshot().view).is_led_by(leader, self.wheel.now())
    }

    /// Checks that a write has not gone to a former leader, which alone would have it.
    ///
    /// # Errors
    /// The outcome of such a write.
    pub fn fence(&self, leader: &Leader) -> Result<(), WriteOutcome> {
        let highest = self.leadership.group.snapshot().view.highest_like(leader.epoch);
        match judge_ack(leader.epoch, highest, self.leadership.settings.durability) {
            AckDecision::Pass => Ok(()),
            AckDecision::Quarantine(outcome) => Err(outcome),
        }
    }

    /// Waits until replicas have a write. `copies` returns how many must, for a number of members.
    ///
    /// # Errors
    /// The outcome of a write that too few have in time.
    pub async fn replicate(
        &self,
        leader: &Leader,
        at: Option<(Lineage, Position)>,
        copies: impl Fn(usize) -> usize,
        within: Duration,
    ) -> Result<(), WriteOutcome> {
        let until = self.wheel.now().plus(within).min(self.routing.deadline);
        let at = match at {
            None => self.next_position(leader.member, within).await,
            at => at,
        };
        let group = &self.leadership.group;
        // If no replica can be promoted, the leader alone is still no majority.
        let least = group.snapshot().view.members.len().min(2);
        let copies = copies(group.promotable(leader).max(least));
        let replicated = match at {
            Some((lineage, at)) => {
                group
                    .replicated(leader, (lineage, &at), copies, until, &self.wheel)
                    .await
            }
            None => Replicated::Late,
        };
        // The leader may have changed during the wait.
        self.fence(leader)?;
        match replicated {
            Replicated::Yes => Ok(()),
            Replicated::Late => Err(WriteOutcome::ExecutedUnreplicated),
            Replicated::Outbid => Err(WriteOutcome::ExecutedByStaleLeader),
        }
    }
}
