//! States of a breaker, the causes of their changes, and the report of a change.

use std::time::Duration;

use crate::moment::Moment;
use crate::window::WindowCounts;

/// State of a breaker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum BreakerState {
    /// All calls pass.
    Closed,
    /// Calls are refused, except for those that are unlike the failed ones.
    Open,
    /// Only probes pass.
    HalfOpen,
    /// A growing share of the calls passes.
    Recovering,
    /// All calls are refused by order of an operator.
    ForcedOpen,
    /// All calls pass by order of an operator.
    ForcedClosed,
}

impl BreakerState {
    /// All states, in the order of their metrics.
    pub const ALL: [Self; 6] = [
        Self::Closed,
        Self::Open,
        Self::HalfOpen,
        Self::Recovering,
        Self::ForcedOpen,
        Self::ForcedClosed,
    ];

    /// Name in metrics, events and explanations.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Closed => "closed",
            Self::Open => "open",
            Self::HalfOpen => "half_open",
            Self::Recovering => "recovering",
            Self::ForcedOpen => "forced_open",
            Self::ForcedClosed => "forced_closed",
        }
    }

    /// True while calls are refused until a probe or other evidence shows that the service works again.
    #[must_use]
    pub const fn is_outage(self) -> bool {
        matches!(self, Self::Open | Self::HalfOpen)
    }

    pub(super) const fn from_bits(bits: u64) -> Self {
        match bits & STATE_BITS {
            1 => Self::Open,
            2 => Self::HalfOpen,
            3 => Self::Recovering,
            4 => Self::ForcedOpen,
            5 => Self::ForcedClosed,
            _ => Self::Closed,
        }
    }
}

/// Bits of a breaker's `view` that hold its state; the generation is above.
pub(super) const STATE_BITS: u64 = 0b111;
/// Difference between two successive generations.
pub(super) const GENERATION_STEP: u64 = 0b1000;

/// Cause of a change of state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BreakerCause {
    /// Nothing but failures for the configured time.
    Outage,
    /// Too large a share of failures.
    FailureRate,
    /// Too large a share of slow calls.
    SlowRate,
    /// Too many failures in a row.
    Consecutive,
    /// The breaker has been open for its time.
    OpenOver,
    /// A probe failed.
    ProbeFailed,
    /// No probe had a result in time.
    HalfOpenTimeout,
    /// Enough probes succeeded.
    ProbesPassed,
    /// The ramp is complete.
    RampDone,
    /// An operator gave an order, or an order ended.
    Operator,
    /// Other evidence shows that a probe is worth while: a health check, a new leader, a late response.
    Invited,
    /// The previous process had opened the breaker.
    Restored,
}

impl BreakerCause {
    /// All causes, in the order of their metrics.
    pub const ALL: [Self; 12] = [
        Self::Outage,
        Self::FailureRate,
        Self::SlowRate,
        Self::Consecutive,
        Self::OpenOver,
        Self::ProbeFailed,
        Self::HalfOpenTimeout,
        Self::ProbesPassed,
        Self::RampDone,
        Self::Operator,
        Self::Invited,
        Self::Restored,
    ];

    /// Name in metrics, events and explanations.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Outage => "outage",
            Self::FailureRate => "failure_ratio",
            Self::SlowRate => "slow_ratio",
            Self::Consecutive => "consecutive",
            Self::OpenOver => "open_over",
            Self::ProbeFailed => "probe_failed",
            Self::HalfOpenTimeout => "probe_timeout",
            Self::ProbesPassed => "probes_ok",
            Self::RampDone => "ramp_done",
            Self::Operator => "manual",
            Self::Invited => "invited",
            Self::Restored => "restored",
        }
    }

    /// Description for logs and messages.
    #[must_use]
    pub const fn words(self) -> &'static str {
        match self {
            Self::Outage => "every request failed",
            Self::FailureRate => "too many requests failed",
            Self::SlowRate => "too many requests were slow",
            Self::Consecutive => "too many requests failed in a row",
            Self::OpenOver => "it is time to try again",
            Self::ProbeFailed => "a probe request failed",
            Self::HalfOpenTimeout => "the probe requests got no response",
            Self::ProbesPassed => "the probe requests succeeded",
            Self::RampDone => "requests kept succeeding",
            Self::Operator => "an operator's override began or ended",
            Self::Invited => "the service showed a sign of recovery",
            Self::Restored => "it was open before the restart",
        }
    }
}

/// Every possible change of state: the new state and the cause.
pub const CHANGES: [(BreakerState, BreakerCause); 16] = [
    (BreakerState::Open, BreakerCause::Outage),
    (BreakerState::Open, BreakerCause::FailureRate),
    (BreakerState::Open, BreakerCause::SlowRate),
    (BreakerState::Open, BreakerCause::Consecutive),
    (BreakerState::Open, BreakerCause::ProbeFailed),
    (BreakerState::Open, BreakerCause::HalfOpenTimeout),
    (BreakerState::HalfOpen, BreakerCause::OpenOver),
    (BreakerState::HalfOpen, BreakerCause::HalfOpenTimeout),
    (BreakerState::HalfOpen, BreakerCause::Invited),
    (BreakerState::Recovering, BreakerCause::ProbesPassed),
    (BreakerState::Closed, BreakerCause::ProbesPassed),
    (BreakerState::Closed, BreakerCause::RampDone),
    (BreakerState::Closed, BreakerCause::Operator),
    (BreakerState::ForcedOpen, BreakerCause::Operator),
    (BreakerState::ForcedClosed, BreakerCause::Operator),
    (BreakerState::Open, BreakerCause::Restored),
];

/// A change of state, for metrics, events and the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Transition {
    /// State before.
    pub from: BreakerState,
    /// State after.
    pub to: BreakerState,
    /// Cause of the change.
    pub cause: BreakerCause,
    /// Calls in the window at the change.
    pub counts: WindowCounts,
    /// Number of failures in a row before the change, and the time since the first of them.
    pub row: (u32, Duration),
    /// Time since the breaker left the closed state; zero if it was closed until now.
    pub shut_for: Duration,
    /// Time at which the new state ends; [`Moment::FAR_FUTURE`] if only calls end it.
    pub until: Moment,
}
