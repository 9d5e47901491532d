//! Two members that hold a lock at once. One manager has only one lock, so they belong to two, as the sites of a standby setup do.
//!
//! Their timelines then say nothing about which is right, and the leader keeps the writes.

use std::time::Duration;

use super::GroupState;
use crate::group::succession::{Exclusion, Lock, Standing};
use crate::group::{Member, Observation};
use bellwether_core::moment::Moment;

/// An agent gives the time of a renewal in whole seconds, by a clock that is also read in whole seconds.
const RENEWAL_ERROR: Duration = Duration::from_secs(2);
/// How long the holder of a lock waits for a remembered leader to give its first response to a new process.
const FIRST_RESPONSE: Duration = Duration::from_secs(2);

impl GroupState {
    /// Takes a report in which a member confirms its lock.
    pub(super) fn note_lock(&mut self, said: &Observation, lock: Lock) {
        let held = &mut self.members[said.member.index()].lock;
        *held = Some((lock, held.map_or(said.received_at, |(_, since)| since)));
        if self.leader.is_none_or(|leader| leader.member != said.member) {
            return;
        }
        let is_second_lock = |(other, since): (Lock, Moment)| match other {
            Lock::OfStandbyCluster => since <= said.sent_at,
            // A leader that has lost its lock learns that only when it next tries to renew it.
            Lock::Ordinary => since < said.sent_at.minus(said.age + RENEWAL_ERROR),
        };
        for (member, known) in (0..).map(Member).zip(&self.members) {
            if member != said.member && known.lock.is_some_and(is_second_lock) {
                self.succession.exclude(member, Exclusion::OtherLock);
            }
        }
    }

    /// True if a member's own claim does not count, because the leader holds a lock too, may do so, or has done so beside it.
    pub(super) fn holds_other_lock(&self, member: Member, now: Moment) -> bool {
        let is_locked = |leader: Member| {
            let known = &self.members[leader.index()];
            let is_awaited = self.members[member.index()].lock.is_some()
                && (self.succession.awaits_leader_until(FIRST_RESPONSE)).is_some_and(|until| now < until);
            let holds_lock = known.lock.is_some() && known.claims(now).any(Observation::is_own);
            leader != member && (is_awaited || holds_lock)
        };
        match self.standing(member) {
            Standing::Excluded(Exclusion::OtherLock) => {
                self.succession.undisputed(Moment::ZERO, now) != Some(member)
            }
            _ => self.succession.last_leader().is_some_and(is_locked),
        }
    }
}
