//! Reports the waits and the failure of a write to its group's [counter](crate::group::disturbed).
//!
//! A write counts as one that has waited only once, however often it waits. It is counted when its first wait ends, because a
//! PostgreSQL session may drop a placement in the middle of a wait and begin again with another.

use bellwether_consistency::group::{Operation, RouteTo};
use bellwether_core::Moment;

use super::Placement;
use crate::Cluster;
use crate::group::disturbed::DisturbedWrites;

/// How far a write has got with its waits for a leader. Each time is the beginning of its first wait.
#[derive(Debug, Clone, Copy)]
pub(super) enum WriteWait {
    NotYet,
    First(Moment),
    Over(Moment),
    Again(Moment),
}

impl Placement {
    /// A connection that goes out of turn is opened in advance, and no client is waiting for it.
    fn carries_write(&self) -> bool {
        self.routing.operation == Operation::Write && !self.is_out_of_turn
    }

    pub(super) fn begin_write_wait(&mut self, route: &RouteTo, cluster: &Cluster) {
        if !self.carries_write() {
            return;
        }
        let now = self.wheel.now();
        self.write_wait = match self.write_wait {
            WriteWait::NotYet if self.only_queues_behind_others(route, cluster, now) => WriteWait::NotYet,
            WriteWait::NotYet => WriteWait::First(now),
            WriteWait::First(since) => WriteWait::First(since),
            WriteWait::Over(since) | WriteWait::Again(since) => WriteWait::Again(since),
        };
    }

    /// True if the failover is over, and the queue is being released. A session that was released and then has to connect to
    /// the new primary joins the queue again at this stage, and must not count twice.
    fn only_queues_behind_others(&self, route: &RouteTo, cluster: &Cluster, now: Moment) -> bool {
        let group = &self.leadership.group;
        let snapshot = group.snapshot();
        let has_leader =
            snapshot.view.leader_at(now).is_some() && snapshot.failing_leader(cluster, now).is_none();
        matches!(route, RouteTo::Hold(_)) && has_leader && !group.queue.is_paused(now)
    }

    pub(super) fn end_write_wait(&mut self) {
        let (since, waited) = match self.write_wait {
            WriteWait::First(since) => (since, 1),
            WriteWait::Again(since) => (since, 0),
            WriteWait::NotYet | WriteWait::Over(_) => return,
        };
        self.write_wait = WriteWait::Over(since);
        self.leadership.group.disturbed.add(DisturbedWrites {
            waited,
            longest_wait: self.wheel.now().since(since),
            failed: 0,
            since: Some(since),
        });
    }

    pub(super) fn count_refusal(&self) {
        if self.carries_write() {
            self.leadership.group.disturbed.count_failure(self.routing.since);
        }
    }

    /// Records that the last attempt has brought no usable response, and that there will be no other.
    pub fn count_failed_attempt(&self) {
        if !self.carries_write() {
            return;
        }
        // A write to a frozen leader times out long after the failover, to which it belongs all the same.
        let since = match self.is_current() {
            true => self.wheel.now(),
            false => self.routing.since,
        };
        self.leadership.group.disturbed.count_failure(since);
    }

    /// Records the end of the request. If it was still waiting, its client has left or its time has run out.
    pub fn finish(&mut self) {
        if matches!(self.write_wait, WriteWait::First(_) | WriteWait::Again(_)) {
            self.end_write_wait();
            self.count_refusal();
        }
    }
}
