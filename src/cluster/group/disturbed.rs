//! Counts the writes that wait for a leader or fail for lack of one, so that `status` can say what a failover has cost.
//!
//! The queue cannot tell this: it also holds reads, sees a write again each time that it waits, and never sees one that is
//! refused with `hold: off` or cut off at a dying leader. A write that goes straight to the leader touches nothing here.

use std::time::Duration;

use bellwether_core::Moment;
use parking_lot::Mutex;

/// Writes that have waited or failed. One that failed after a wait is in both counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DisturbedWrites {
    /// Number of writes that have waited for a leader.
    pub waited: u64,
    /// Longest time that one of them has waited.
    pub longest_wait: Duration,
    /// Number of writes that were refused, were given up while they waited, or got no usable response from the leader.
    pub failed: u64,
    /// Time at which the trouble of the earliest one began; none if there are no writes.
    pub since: Option<Moment>,
}

impl DisturbedWrites {
    /// Adds other writes to these.
    pub fn add(&mut self, other: Self) {
        self.waited += other.waited;
        self.longest_wait = self.longest_wait.max(other.longest_wait);
        self.failed += other.failed;
        self.since = self.since.into_iter().chain(other.since).min();
    }
}

/// The disturbed writes of a group since they were last taken, over all workers.
#[derive(Debug, Default)]
pub struct DisturbanceCounter(Mutex<DisturbedWrites>);

impl DisturbanceCounter {
    /// Counts a failed write, whose trouble began at `since`.
    pub fn count_failure(&self, since: Moment) {
        self.add(DisturbedWrites {
            failed: 1,
            since: Some(since),
            ..DisturbedWrites::default()
        });
    }

    pub(super) fn add(&self, writes: DisturbedWrites) {
        self.0.lock().add(writes);
    }

    /// Returns the counts, and starts again from zero.
    pub fn take(&self) -> DisturbedWrites {
        std::mem::take(&mut *self.0.lock())
    }
}
