//! Keys that the operator has written.
//!
//! A written key is exact, and displaces the automatic rule for the same job. The settings of a policy have the values; this
//! set tells where a value is more than a default.

use std::sync::atomic::{AtomicU32, Ordering};

/// A key that displaces an automatic rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Key {
    /// `retry.backoff.base`: the first retry waits too.
    Backoff,
    /// `circuit_breaker.outage`: the errors of a single client count too.
    Outage,
    /// `circuit_breaker.open_duration`: a sign of recovery does not shorten it.
    OpenDuration,
    /// `outlier_detection.consecutive_5xx`: no comparison with other endpoints.
    ServerErrors,
    /// `outlier_detection.consecutive_gateway_errors`: likewise.
    GatewayErrors,
    /// `outlier_detection.consecutive_local_errors`: likewise.
    LocalErrors,
    /// `outlier_detection.failure_rate`: likewise.
    FailureRate,
    /// `health_check.interval`: checks do not hurry while the verdict changes.
    CheckInterval,
    /// `health_check.timeout`: self health does not extend it.
    CheckTimeout,
    /// `heartbeat.timeout` or `acceptable_pause`: likewise.
    HeartbeatTimeout,
    /// `limits.queue_timeout`: a request waits for all of that time, even if it has a fallback.
    QueueTimeout,
    /// `panic`: a standby gets writes too, and a healthy fallback does not come first.
    Panic,
    /// `failure_when.status`: only these count, also with `Retry-After`.
    FailureStatus,
    /// `circuit_breaker.consecutive_failures` or `failure_rate`: short deadlines of clients count too.
    BreakerRule,
    /// `failure_when.grpc_status`: no other code ejects an endpoint.
    FailureGrpc,
}

/// Keys that are written for one route or cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct WrittenKeys(u32);

impl WrittenKeys {
    /// Everything is automatic.
    pub const NONE: Self = Self(0);

    /// Adds `key` if it `is_written`.
    #[must_use]
    pub const fn with(self, key: Key, is_written: bool) -> Self {
        Self(self.0 | (is_written as u32) << key as u32)
    }

    /// True if `key` is written.
    #[must_use]
    #[inline]
    pub const fn has(self, key: Key) -> bool {
        self.0 & 1 << key as u32 != 0
    }

    /// True if a count or a rate of failures ejects endpoints.
    #[must_use]
    #[inline]
    pub const fn has_ejection_rule(self) -> bool {
        self.has(Key::ServerErrors)
            || self.has(Key::GatewayErrors)
            || self.has(Key::LocalErrors)
            || self.has(Key::FailureRate)
    }
}

/// Written keys in state that outlives a reload. Ordering: Relaxed; a lone value.
#[derive(Debug, Default)]
pub struct AtomicKeys(AtomicU32);

impl AtomicKeys {
    /// Keys of the configuration that serves.
    #[must_use]
    #[inline]
    pub(crate) fn get(&self) -> WrittenKeys {
        WrittenKeys(self.0.load(Ordering::Relaxed))
    }

    /// Replaces the keys, and returns those before.
    pub fn replace(&self, keys: WrittenKeys) -> WrittenKeys {
        WrittenKeys(self.0.swap(keys.0, Ordering::Relaxed))
    }
}
