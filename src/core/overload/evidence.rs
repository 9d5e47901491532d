//! Decides whether there is nothing left to lose, from the requests that clients have given up.
//!
//! Clients also give up on healthy services: they cancel searches, leave long polls, and lose patience with slow reports. So an
//! abandoned request counts only if it waited unusually long behind unusually many others. And it does not count if a later request
//! for the same operation has been answered, because a queue would have delayed that one too.

use std::time::Duration;

use super::Sent;
use super::limit::Service;
use crate::moment::Moment;

/// Number of requests that have to be wasted in a row.
const IN_A_ROW: u32 = 13;
/// Time without a wasted request after which the evidence is forgotten.
pub(super) const STALE: Duration = Duration::from_secs(10);
/// Time for which the operations are watched, to see whether more patient clients still get their responses.
pub(super) const LEAST_WATCH: Duration = Duration::from_millis(750);
/// Longest pause before a retry that is waited for if nothing shows a queue.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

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
    /// Their number since a more patient client last got a response.
    in_a_row: u32,
    first: Moment,
    last: Moment,
}

impl Evidence {
    pub(super) fn new(now: Moment) -> Self {
        Self {
            patience: Patience::default(),
            in_a_row: 0,
            first: now,
            last: now,
        }
    }

    pub(super) fn add(&mut self, wasted: &Wasted, now: Moment) {
        self.patience.add(wasted.waited);
        self.in_a_row = self.in_a_row.saturating_add(1);
        self.last = now;
    }

    /// Takes a response that came too late for most clients.
    pub(super) const fn answered_late(&mut self) {
        self.in_a_row = 0;
    }

    pub(super) fn is_stale(&self, now: Moment) -> bool {
        now.since(self.last) > STALE
    }

    /// True if the evidence suffices after the request `last`.
    pub(super) fn suffices(&self, last: &Wasted, service: &Service) -> bool {
        let (patience, time) = (self.patience().mean, service.normal.time().unwrap_or_default());
        // A smaller backlog is gone before the next client gives up, even at a single worker. The service then recovers unaided.
        let backlog = time.saturating_mul(self.patience.clients.saturating_add(last.newer));
        // Responses that got slower before they stopped are a sign of a queue, which grows with every moment of delay.
        // A sudden stop may as well be a cold cache, which the abandoned requests fill. Their retries would then be served.
        let watch = if service.has_slowed {
            LEAST_WATCH
        } else {
            RETRY_PAUSE + patience
        };
        // At the end of an outage, a held request waits for the response to a probe, and then needs as long again for its own.
        let has_time_to_spare = time <= patience / 2;
        has_time_to_spare
            && self.in_a_row >= IN_A_ROW
            && backlog >= patience
            && self.last.since(self.first) >= watch
    }

    pub(super) const fn patience(&self) -> Patience {
        self.patience
    }
}
