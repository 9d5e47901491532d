//! How an operation behaves while all is well.
//!
//! The normal response time falls quickly, but rises only slowly, by the clock. If it rose with each sample, a busy service
//! would learn an overload as normal within seconds.

use std::time::Duration;

use crate::moment::Moment;

/// Number of samples in the running average. Until there are so many, whatever happens is taken for normal.
const SAMPLES: u8 = 8;
/// Time in which the normal response time may rise, and the normal concurrency change, by a factor of e.
const MEMORY: Duration = Duration::from_secs(180);
/// Time in which the clients of a new proxy connect, so that any concurrency is taken for normal.
const RAMP_UP: Duration = Duration::from_secs(2);
/// Time for which each sample protects an operation from being forgotten.
const RETENTION: Duration = Duration::from_secs(10);

/// The behaviour of one operation, or of all rare ones together.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Normal {
    /// Number of responses seen, up to [`SAMPLES`].
    samples: u8,
    /// Average of the latest response times, in seconds.
    recent: f32,
    /// Average number of requests that were ahead of those at their endpoints.
    recent_ahead: f32,
    /// Time of the last response, in seconds.
    last: f32,
    /// Normal response time, in seconds.
    time: f32,
    /// Usual number of requests that are ahead of one at its endpoint.
    concurrency: f32,
    first_response: Option<Moment>,
    updated: Moment,
}

impl Normal {
    /// True if there have been so few responses that the path may well be that of one article or product.
    pub(super) const fn is_rare(&self) -> bool {
        self.samples < 2
    }

    /// Time until which the operation should be remembered. Rare paths must not displace common ones.
    pub(super) fn retained_until(&self) -> Moment {
        self.updated.plus(RETENTION * u32::from(self.samples))
    }

    /// Normal response time, or none if there has been no response.
    pub(super) fn time(&self) -> Option<Duration> {
        (self.samples > 0).then(|| Duration::from_secs_f32(self.time))
    }

    /// True if the last response came after `since`, was much slower than normal, and took a good part of the clients' `patience`.
    pub(super) fn has_slowed(&self, patience: Duration, since: Moment) -> bool {
        self.updated >= since && self.last > 1.25 * self.time && self.last > patience.as_secs_f32() / 3.0
    }

    /// True if it is not unusual for a request to have so many others ahead of it.
    pub(super) fn copes_with(&self, ahead: u32) -> bool {
        ahead as f32 <= 2.0 * self.concurrency
    }

    /// Usual number of requests at one endpoint.
    pub(super) fn concurrency(&self) -> f32 {
        self.concurrency + 1.0
    }

    /// Responses per second of one endpoint, by Little's law. If it has had a queue lately, this is its capacity.
    pub(super) fn throughput(&self) -> f32 {
        (self.recent_ahead + 1.0) / self.recent.max(1e-4)
    }

    pub(super) fn learn(&mut self, took: Duration, ahead: u32, now: Moment) {
        let took = took.as_secs_f32();
        let drift = now.since(self.updated).min(MEMORY).div_duration_f32(MEMORY).exp();
        let is_young = self.samples < SAMPLES;
        self.samples = SAMPLES.min(self.samples + 1);
        self.last = took;
        self.recent += (took - self.recent) / f32::from(self.samples);
        self.recent_ahead += (ahead as f32 - self.recent_ahead) / f32::from(self.samples);
        self.time = match is_young {
            true => self.recent,
            // Without the lower bound, a time of zero could never rise again.
            false => self.recent.min(self.time.max(1e-4) * drift),
        };
        let first = *self.first_response.get_or_insert(now);
        self.concurrency = match is_young || now.since(first) < RAMP_UP {
            true => self.concurrency.max(ahead as f32),
            false => (ahead as f32).clamp(self.concurrency / drift, self.concurrency.max(1.0) * drift),
        };
        self.updated = now;
    }
}
