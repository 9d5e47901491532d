//! Overload protection of a cluster: the decisions of [`bellwether_core::overload`], and the queue in which requests wait for them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bellwether_core::Moment;
use bellwether_core::overload::{Admission, Protection, Report, Source};

use crate::{Cluster, RequestQueue};

/// Greatest size of all requests that wait for one cluster.
const MOST_QUEUED_BYTES: u64 = 64 << 20;

/// Settings of the queue of an overloaded cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OverloadOptions {
    /// Greatest number of requests that wait.
    pub max_queue: u32,
    /// An explicit `queue_timeout`.
    pub queue_timeout: Option<Duration>,
    /// True if writes are held back too, which takes an explicit `overload_protection: true`.
    pub holds_writes: bool,
}

/// The state of the protection, which is kept over reloads.
#[derive(Debug, Default)]
pub struct OverloadState {
    /// Decides when to engage, and which request may be sent.
    pub protection: Protection,
    /// Requests that wait for a slot.
    pub queue: RequestQueue,
    // Ordering: Relaxed for both; they are lone values.
    queued_bytes: AtomicU64,
    /// Time of the last leader change, in nanoseconds.
    leader_changed: AtomicU64,
}

impl OverloadState {
    /// Counts the memory of a request that is about to wait, or returns none if the queue holds too much already.
    pub fn reserve(&self, bytes: u64) -> Option<QueuedBytes<'_>> {
        let add = |queued: u64| Some(queued + bytes).filter(|sum| *sum <= MOST_QUEUED_BYTES);
        let added = self
            .queued_bytes
            .try_update(Ordering::Relaxed, Ordering::Relaxed, add);
        added.is_ok().then(|| QueuedBytes { state: self, bytes })
    }

    /// Notes a new leader, which does not have the backlog of the old one.
    pub fn leader_changed(&self, now: Moment) {
        self.leader_changed.store(now.as_nanos(), Ordering::Relaxed);
        self.queue.freed();
    }

    /// Time at which the leader last changed.
    pub fn last_leader_change(&self) -> Moment {
        Moment::from_nanos(self.leader_changed.load(Ordering::Relaxed))
    }
}

/// The share of one request in the memory of a queue. Dropping it gives the share back.
#[derive(Debug)]
pub struct QueuedBytes<'a> {
    state: &'a OverloadState,
    bytes: u64,
}

impl Drop for QueuedBytes<'_> {
    fn drop(&mut self) {
        self.state.queued_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Cluster {
    /// Asks the overload protection whether a request may be sent now.
    pub fn admit_under_overload(&self, source: Source, arrived: Moment, now: Moment) -> Admission {
        let overload = &self.state.overload;
        let changed = self.last_sign_of_life().max(overload.last_leader_change());
        (overload.protection).admit(source, arrived, self.serving_endpoints(), changed, now)
    }

    /// The state of the overload protection, if it is on and engaged.
    pub fn overload_report(&self, now: Moment) -> Option<Report> {
        let report = self.state.overload.protection.report(now)?;
        self.settings.overload.and(Some(report))
    }
}
