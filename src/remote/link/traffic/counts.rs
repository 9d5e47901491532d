//! Counts of calls, which can be added up over time and over pods. Sums saturate, because a pod can report any number.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{is_default, keep_first};

/// As many as a histogram of the proxy can have.
const MAX_BUCKETS: usize = 65;

/// How calls have ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outcomes {
    /// All calls.
    pub requests: u64,
    /// Those that have failed, including the next four kinds.
    #[serde(skip_serializing_if = "is_default")]
    pub failed: u64,
    /// No endpoint could be reached.
    #[serde(skip_serializing_if = "is_default")]
    pub unreachable: u64,
    /// No response came in time.
    #[serde(skip_serializing_if = "is_default")]
    pub timed_out: u64,
    /// Overload protection or a concurrency limit has refused them.
    #[serde(skip_serializing_if = "is_default")]
    pub shed: u64,
    /// A circuit breaker has refused them.
    #[serde(skip_serializing_if = "is_default")]
    pub breaker_open: u64,
    /// Access was denied. A caller's sidecar cannot tell whether a policy or the application did that.
    #[serde(skip_serializing_if = "is_default")]
    pub denied: u64,
    /// A rate limit has refused them.
    #[serde(skip_serializing_if = "is_default")]
    pub limited: u64,
    /// The client left before the response.
    #[serde(skip_serializing_if = "is_default")]
    pub cancelled: u64,
}

impl Outcomes {
    /// Adds other calls.
    pub fn merge(&mut self, other: &Self) {
        *self = self.combine(other, u64::saturating_add);
    }

    /// Number of calls that did not succeed.
    pub fn unsuccessful(&self) -> u64 {
        let kinds = [self.failed, self.denied, self.limited, self.cancelled];
        kinds.into_iter().fold(0, u64::saturating_add).min(self.requests)
    }

    fn combine(&self, other: &Self, with: fn(u64, u64) -> u64) -> Self {
        Self {
            requests: with(self.requests, other.requests),
            failed: with(self.failed, other.failed),
            unreachable: with(self.unreachable, other.unreachable),
            timed_out: with(self.timed_out, other.timed_out),
            shed: with(self.shed, other.shed),
            breaker_open: with(self.breaker_open, other.breaker_open),
            denied: with(self.denied, other.denied),
            limited: with(self.limited, other.limited),
            cancelled: with(self.cancelled, other.cancelled),
        }
    }
}

/// The traffic to endpoints whose zone can be compared with that of their caller.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ZoneTraffic {
    /// All attempts.
    pub attempts: u64,
    /// Those that went to another zone.
    pub crossing_attempts: u64,
    /// All bytes, in both directions.
    pub bytes: u64,
    /// Those that crossed zones.
    pub crossing_bytes: u64,
}

impl ZoneTraffic {
    fn combine(&self, other: &Self, with: fn(u64, u64) -> u64) -> Self {
        Self {
            attempts: with(self.attempts, other.attempts),
            crossing_attempts: with(self.crossing_attempts, other.crossing_attempts),
            bytes: with(self.bytes, other.bytes),
            crossing_bytes: with(self.crossing_bytes, other.crossing_bytes),
        }
    }
}

/// Calls with their retries and response times.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    /// How they have ended.
    pub outcomes: Outcomes,
    /// Number of retries.
    #[serde(skip_serializing_if = "is_default")]
    pub retries: u64,
    /// Time to the response head.
    #[serde(skip_serializing_if = "is_default")]
    pub latency: Latency,
    /// How much of it has crossed zones.
    #[serde(skip_serializing_if = "is_default")]
    pub zones: ZoneTraffic,
}

impl Counts {
    /// Adds other calls.
    pub fn merge(&mut self, other: &Self) {
        self.outcomes.merge(&other.outcomes);
        self.retries = self.retries.saturating_add(other.retries);
        self.latency.merge(&other.latency);
        self.zones = self.zones.combine(&other.zones, u64::saturating_add);
    }

    /// The growth of these totals since an earlier reading.
    #[must_use]
    pub fn since(&self, before: &Self) -> Self {
        let mut latency = self.latency.clone();
        latency.0.retain_mut(|(lower, upper, count)| {
            if let Ok(index) = before.latency.find(*lower, *upper) {
                *count = count.saturating_sub(before.latency.0[index].2);
            }
            *count > 0
        });
        Self {
            outcomes: self.outcomes.combine(&before.outcomes, u64::saturating_sub),
            retries: self.retries.saturating_sub(before.retries),
            latency,
            zones: self.zones.combine(&before.zones, u64::saturating_sub),
        }
    }
}

/// A histogram. Each bucket carries its bounds in microseconds, because sidecars can be configured with different ones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Latency(Vec<(u32, u32, u64)>);

impl Latency {
    /// Adds responses that took between `lower` and `upper`.
    pub fn record(&mut self, lower: Duration, upper: Duration, count: u64) {
        let micros = |time: Duration| u32::try_from(time.as_micros()).unwrap_or(u32::MAX);
        self.insert(micros(lower), micros(upper), count);
    }

    /// Adds other responses.
    pub fn merge(&mut self, other: &Self) {
        for (lower, upper, count) in &other.0 {
            self.insert(*lower, *upper, *count);
        }
    }

    /// The time in milliseconds that this share of responses did not exceed, interpolated within its bucket.
    pub fn quantile(&self, share: f64) -> Option<f64> {
        let mut rank = share * self.0.iter().map(|(.., count)| *count as f64).sum::<f64>();
        for (lower, upper, count) in self.0.iter().filter(|(.., count)| *count > 0) {
            let count = *count as f64;
            if rank <= count {
                let width = f64::from(upper.saturating_sub(*lower));
                return Some((f64::from(*lower) + width * rank / count) / 1000.0);
            }
            rank -= count;
        }
        None
    }

    /// Number of responses.
    pub fn count(&self) -> u64 {
        self.0
            .iter()
            .map(|(.., count)| *count)
            .fold(0, u64::saturating_add)
    }

    pub(super) fn bound(&mut self) {
        keep_first(&mut self.0, MAX_BUCKETS);
    }

    fn find(&self, lower: u32, upper: u32) -> Result<usize, usize> {
        self.0
            .binary_search_by_key(&(upper, lower), |(lower, upper, _)| (*upper, *lower))
    }

    fn insert(&mut self, lower: u32, upper: u32, count: u64) {
        match self.find(lower, upper) {
            Ok(index) => self.0[index].2 = self.0[index].2.saturating_add(count),
            Err(index) => self.0.insert(index, (lower, upper, count)),
        }
    }
}
