//! Who waits for a leader at one proxy: the queue of `src/cluster/group/line.rs` in virtual time.
//!
//! [`Hold`] decides; this remembers who stands where. Whoever may go is named in the answer of each call, and must be told.

use std::collections::VecDeque;

use bellwether_consistency::group::hold::{Hold, HoldDecision, HoldLimits, HoldRefusal};
use bellwether_core::{Mode, Moment};

/// A request, by its number.
pub type Id = u32;

#[derive(Debug, Default)]
pub struct Line {
    hold: Hold,
    waiting: VecDeque<(Id, u64)>,
    /// Number of released requests that have not ended.
    under_way: u32,
}

impl Line {
    /// Whether a request has to ask although there is a leader.
    pub fn looks(&self) -> bool {
        self.hold.is_holding() || !self.waiting.is_empty()
    }

    pub fn told(&mut self, has_leader: bool, limits: &HoldLimits, now: Moment) -> Vec<Id> {
        if has_leader {
            self.hold.leader(now);
        } else {
            self.hold.leaderless(limits, now);
        }
        self.release(limits, now)
    }

    /// Takes a place, if the answer is to wait.
    pub fn wait(&mut self, id: Id, body: u64, limits: &HoldLimits, now: Moment) -> (HoldDecision, Vec<Id>) {
        let admission = self.hold.admit(limits, Mode::Enforce, Some(body), now);
        if !matches!(admission, HoldDecision::Wait(..)) {
            return (admission, Vec::new());
        }
        self.waiting.push_back((id, body));
        (admission, self.release(limits, now))
    }

    /// Whether it still stands here; who was told to go does not.
    pub fn has(&self, id: Id) -> bool {
        self.waiting.iter().any(|(waiter, _)| *waiter == id)
    }

    /// Removes a request that gives up. One that was released at this moment has not gone anywhere.
    pub fn leave(&mut self, id: Id, why: HoldRefusal) {
        match self.waiting.iter().position(|(waiter, _)| *waiter == id) {
            Some(place) => {
                let left = self.waiting.remove(place);
                self.hold.left(left.map_or(0, |(_, body)| body), why);
            }
            None => {
                self.under_way = self.under_way.saturating_sub(1);
                self.hold.failed();
            }
        }
    }

    /// Notes the end of a released request.
    pub fn ended(&mut self, has_succeeded: bool, limits: &HoldLimits, now: Moment) -> Vec<Id> {
        self.under_way = self.under_way.saturating_sub(1);
        if !has_succeeded {
            self.hold.failed();
        }
        self.release(limits, now)
    }

    fn release(&mut self, limits: &HoldLimits, now: Moment) -> Vec<Id> {
        let may_go = self.hold.release(limits, self.under_way, now);
        let mut told = Vec::new();
        for _ in 0..may_go {
            let Some((id, body)) = self.waiting.pop_front() else {
                break;
            };
            self.hold.went(body, now);
            self.under_way += 1;
            told.push(id);
        }
        told
    }

    /// Violated limit, if any.
    pub fn problem(&self, limits: &HoldLimits) -> Option<String> {
        let bytes: u64 = self.waiting.iter().map(|(_, body)| body).sum();
        let counted = (self.hold.waiting() as usize, self.hold.bytes());
        if counted != (self.waiting.len(), bytes) {
            return Some(format!("{counted:?} are counted and {:?} wait", self.waiting));
        }
        let within = self.hold.waiting() <= limits.max_requests && bytes <= limits.max_bytes;
        (!within).then(|| format!("{counted:?} wait within {limits:?}"))
    }
}
