//! Decides whether there is nothing left to lose, from the requests that clients have given up.
//!
//! Clients also give up on healthy services: they cancel searches, leave long polls, and lose patience with slow reports. So an
//! abandoned request counts only if it waited unusually long behind unusually many others. And it does not count if a later request
//! for the same operation has been answered, because a queue would have delayed that one too.

use std::time::Duration;

use super::Sent;
use super::normal::Normal;
use crate::moment::Moment;

/// Number of requests that have to be wasted in a row.
const IN_A_ROW: u32 = 13;
/// Time without a wasted request after which the evidence is forgotten.
pub(super) const STALE: Duration = Duration::from_secs(10);
/// Time for which the operations are watched, to see whether more patient clients still get their responses.
pub(super) const WATCH: Duration = Duration::from_secs(1);
pub(super) const LEAST_WATCH: Duration = Duration::from_millis(750);

/// An attempt that was given up.
pub(super) struct Wasted {
    pub(super) sent: Sent,
    pub(super) waited: Duration,
    /// Number of attempts that began while it waited.
    pub(super) newer: u32,
}

impl Wasted {
    /// Requests per second that were sent while it waited.
    pub(super) fn sent_per_second(&self) -> f32 {
        self.newer as f32 / self.waited.as_secs_f32()
    }
}

/// How long clients have waited before they gave up.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Patience {
    clients: u32,
    pub(super) mean: Duration,
    pub(super) longest: Duration,
}

impl Patience {
    pub(super) fn add(&mut self, waited: Duration) {
        self.clients = self.clients.saturating_add(1);
        self.mean = self.mean - self.mean / self.clients + waited / self.clients;
        self.longest = self.longest.max(waited);
    }

    /// True if only an unusually patient client waits this long.
    pub(super) fn is_exceeded_by(self, took: Duration) -> bool {
        took > self.mean + self.mean / 20
    }

    /// True if none of the clients that gave up has waited this long.
    pub(super) fn is_outlasted_by(self, waited: Duration) -> bool {
        waited > self.longest + self.longest / 20
    }
}

/// The requests that were wasted since their operations were last served.
#[derive(Debug)]
pub(super) struct Evidence {
    patience: Patience,
    /// Their number, less two for each response that a more patient client has got.
    lead: u32,
    /// Number of writes among them.
    writes: u32,
    first: Moment,
    last: Moment,
}

impl Evidence {
    pub(super) fn new(now: Moment) -> Self {
        Self {
            patience: Patience::default(),
            lead: 0,
            writes: 0,
            first: now,
            last: now,
        }
    }

    pub(super) fn add(&mut self, wasted: &Wasted, is_write: bool, now: Moment) {
        self.patience.add(wasted.waited);
        self.writes = self.writes.saturating_add(is_write.into());
        self.lead = self.lead.saturating_add(1);
        self.last = now;
    }

    /// Takes a response that came too late for most clients. One that is no slower than those before it speaks against a queue.
    pub(super) fn answered_late(&mut self, is_slower: bool) {
        self.lead = if is_slower { self.lead.saturating_sub(2) } else { 0 };
    }

    pub(super) fn is_stale(&self, now: Moment) -> bool {
        now.since(self.last) > STALE
    }

    /// True if the evidence suffices after the request `last`, whose operation behaves like `normal`.
    pub(super) fn suffices(&self, last: &Wasted, normal: &Normal) -> bool {
        let patience = self.patience().mean;
        // A smaller backlog is gone before the next client gives up, even at a single worker. The service then recovers unaided.
        let backlog = (normal.time().unwrap_or_default())
            .saturating_mul(self.patience.clients.saturating_add(last.newer));
        // Responses that got slower before they stopped are a sign of a queue, which grows with every moment of delay.
        let watch = if normal.has_slowed(patience) {
            LEAST_WATCH
        } else {
            WATCH
        };
        self.lead >= IN_A_ROW && backlog >= patience && self.last.since(self.first) >= watch
    }

    pub(super) fn share_of_writes(&self) -> f32 {
        self.writes as f32 / self.patience.clients.max(1) as f32
    }

    pub(super) const fn patience(&self) -> Patience {
        self.patience
    }
}
