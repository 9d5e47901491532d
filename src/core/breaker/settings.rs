//! Conditions on which a breaker opens and closes.

use std::time::Duration;

use super::state::BreakerCause;
use crate::mode::Mode;
use crate::window::WindowCounts;

/// Conditions on which a breaker opens and closes.
///
/// The rule for outages applies beside the others. A breaker without any other rule is gentler: it lets calls pass that
/// are unlike the failed ones (see [`alike`](super::alike)), and late good responses count.
#[derive(Debug, Clone, PartialEq)]
pub struct BreakerSettings {
    /// Mode of the breaker: refuse calls, or only report those that it would refuse.
    pub mode: Mode,
    /// Opens after nothing but failures for this long, and at least [`OUTAGE_FAILURES`] of them.
    pub outage: Option<Duration>,
    /// Opens at this share of failures, 0.0 to 1.0.
    pub failure_rate: Option<f64>,
    /// Opens at this share of slow calls, 0.0 to 1.0.
    pub slow_rate: Option<f64>,
    /// Opens after this many failures in a row, however many calls there are.
    pub consecutive: Option<u32>,
    /// Number of calls in the window below which the rates are not applied.
    pub min_requests: u32,
    /// Length of the window for the rates.
    pub window: Duration,
    /// Time for which the breaker stays open at first; doubles with each further opening.
    pub open: Duration,
    /// Longest time for which the breaker stays open.
    pub max_open: Duration,
    /// Number of probes after which the breaker closes, unless their results have opened it again.
    pub probes: u32,
    /// Largest number of concurrent probes.
    pub max_in_flight: u32,
    /// Time after which the place of a probe without a result is free for another one. A later result still counts.
    pub probe_timeout: Duration,
    /// Duration of the ramp after successful probes; `None` closes at once.
    pub ramp: Option<Duration>,
    /// True if the calls that the breaker holds back are served by a fallback cluster.
    pub has_fallback: bool,
}

/// Least number of failures in an outage: fewer are no reason to refuse calls.
pub(crate) const OUTAGE_FAILURES: u32 = 10;

impl Default for BreakerSettings {
    /// The defaults of a route whose breaker acts.
    fn default() -> Self {
        Self {
            mode: Mode::Enforce,
            outage: Some(Duration::from_secs(2)),
            failure_rate: None,
            slow_rate: None,
            consecutive: None,
            min_requests: 20,
            window: Duration::from_secs(10),
            open: Duration::from_secs(1),
            max_open: Duration::from_secs(1),
            probes: 1,
            max_in_flight: 1,
            probe_timeout: Duration::from_secs(1),
            ramp: None,
            has_fallback: false,
        }
    }
}

impl BreakerSettings {
    /// True if only an outage opens the breaker.
    #[must_use]
    pub const fn is_for_outages(&self) -> bool {
        self.failure_rate.is_none() && self.slow_rate.is_none() && self.consecutive.is_none()
    }

    /// The rate that these calls reach, if any.
    pub(super) fn rate_reached(&self, counts: WindowCounts) -> Option<BreakerCause> {
        if self
            .failure_rate
            .is_some_and(|rate| counts.failure_rate() >= rate)
        {
            Some(BreakerCause::FailureRate)
        } else if self.slow_rate.is_some_and(|rate| counts.slow_rate() >= rate) {
            Some(BreakerCause::SlowRate)
        } else {
            None
        }
    }

    /// True if these probes open the breaker again. Without a rate that allows some failures, one is enough.
    pub(super) fn rejects_probes(&self, probes: WindowCounts) -> bool {
        (probes.failed > 0 && self.failure_rate.is_none())
            || (probes.failed + probes.slow > 0 && self.rate_reached(probes).is_some())
    }
}
