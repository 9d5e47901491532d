//! Outlier detection: finds endpoints that do much worse than they should, and takes them out of service.
//!
//! Two halves. A [`EndpointStats`] per endpoint records every attempt, at the cost of three relaxed loads and one
//! exchange for a good one. A [`OutlierDetector`] per cluster decides, rarely and under a lock, because a cap on
//! ejections holds only if one decision is made at a time: at once when the statistics look suspicious
//! ([`OutlierDetector::judge_suspect`]), and about every second over everything else ([`OutlierDetector::sweep`]).
//!
//! *Failed connections* count by themselves: an endpoint that refuses three in a row is ejected, whatever the others do.
//! *Everything after the connection* (resets, timeouts, truncated responses, statuses) is as likely to be the fault of
//! the request, of its caller or of something that all endpoints depend on. So an endpoint pays only for what its
//! siblings, the other endpoints of all priorities, do not do as well: failures in a row, or of most of the last
//! 64 attempts, count against it when they would happen to the siblings once in a million
//! ([`OutlierSettings::improbable`]). The siblings' share of failures is taken from the last seconds or from as many last
//! attempts, whichever is larger: the first is exact where a part of the requests always fails, the second reacts at once
//! when all endpoints begin to fail. An endpoint that fails everything is compared with the siblings that have worked
//! meanwhile; if none has, its failures are forgotten when the outage ends.
//!
//! *What may be the nature of a request* ([`Trouble`]: an overdue response) counts if the endpoint serves no other
//! request meanwhile, or has far more of it than its siblings. Unlike a failure, it holds a worker and cannot be retried in time.
//!
//! *What is usually the right response* ([`Rejection`]: a 404, a 429, a stream without content) counts only if the endpoint serves nothing
//! at all, while the siblings serve the same operations.
//!
//! *Where a key decides which endpoint gets a request*, siblings see other pages and other callers and are no standard
//! ([`Standard::Retries`]): there only connections count, failures in a row whose retries on other endpoints
//! succeeded, and trouble with several keys while no request is served.
//!
//! *A written count or rate* ([`EndpointStats::set_written`]) replaces all of this for the failures that it counts. Only the
//! cap holds it back.
//!
//! Invariants of the automatic rules:
//! * the last available endpoint is never ejected, and one that works in part only while fewer than [`Cap::size`] are out;
//! * an endpoint that fails a minority of its requests is not ejected, because the others may not be able to serve those as well;
//! * the worst go first, so the cap is spent on them;
//! * an unwell proxy ([`crate::self_health`]) ejects no endpoint, then or later;
//! * ignored outcomes count nowhere.
//!
//! With [`Mode::Observe`] the same verdicts are reached, but all endpoints stay in service.
//!
//! Usage: `stats.observe` once per attempt, when it is *over* (at the end of the body: a truncated body is a failure, and
//! a success recorded at the head would have ended the row). If it returns true, call `outlier_detector.judge_suspect`. While an endpoint
//! is out only the result of its probe counts, for [`crate::ejection::Probe::judge`]; when it returns, clear its statistics.
//! Attempts that began before then no longer count either, or requests that hung would eject the recovered endpoint
//! again.

mod compare;
mod evidence;
mod outlier_detector;
mod rejections;
mod statistics;
mod stats;
mod streak;
mod written;

use std::num::NonZeroU32;
use std::time::Duration;

use crate::ejection;
use crate::mode::Mode;
use crate::moment::Moment;
use crate::outcome::AttemptOutcome;
use crate::written::WrittenKeys;
pub use evidence::{OutlierEvidence, Trouble};
pub use outlier_detector::{
    Cap, Correlated, EjectionDecision, JudgedEndpoint, OutlierDetector, OutlierVerdict, SweepReport, Withheld,
};
pub use rejections::Disagreement;
pub use rejections::{Rejection, RejectionEvidence, RequestPattern, ResponseSample};
pub use stats::EndpointStats;

/// Conditions for an outlier, and the terms of its ejection.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct OutlierSettings {
    /// Mode of the policy: eject outliers, or only report them.
    pub mode: Mode,
    /// Standard for failures after the connection.
    pub standard: Standard,
    /// Number of responses with 502, 503 or 504 in a row.
    pub consecutive_gateway_errors: Option<NonZeroU32>,
    /// Number of failed connections in a row; also of failures in a row after the connection without a status.
    pub consecutive_local_errors: Option<NonZeroU32>,
    /// Number of responses with any 5xx in a row.
    pub consecutive_5xx: Option<NonZeroU32>,
    /// Share of failures in the window from which on an endpoint can be ejected, 0.0 to 1.0.
    pub failure_rate: Option<f64>,
    /// Number of attempts in the window below which `failure_rate` is not applied.
    pub min_requests: u32,
    /// Factor by which an endpoint's p90 must exceed the median of the others'.
    pub latency_factor: Option<f64>,
    /// Length of the window for shares. A [`EndpointStats`] keeps the window it was made with.
    pub window: Duration,
    /// Largest probability with which failures would happen to the siblings too and still count against an endpoint.
    pub improbable: f64,
    /// Approximate time over which the siblings' recent failures are counted.
    pub lately: Duration,
    /// Largest share of the endpoints that may be out, 0.0 to 1.0.
    pub max_ejection_percent: f64,
    /// True if that also holds for endpoints that serve nothing, although keeping them in service helps nobody.
    pub is_cap_strict: bool,
    /// Duration of ejections, and terms of the return.
    pub ejection: ejection::EjectionSettings,
}

impl OutlierSettings {
    /// True if an endpoint returns when its time is over. A failed probe would eject it again before the written count.
    #[must_use]
    pub fn returns_untested(&self, written: WrittenKeys) -> bool {
        self.ejection.is_exact() && written.has_ejection_rule()
    }
}

impl Default for OutlierSettings {
    fn default() -> Self {
        Self {
            mode: Mode::Enforce,
            standard: Standard::Siblings,
            consecutive_gateway_errors: NonZeroU32::new(5),
            consecutive_local_errors: NonZeroU32::new(3),
            consecutive_5xx: None,
            failure_rate: Some(0.5),
            min_requests: 20,
            latency_factor: None,
            window: Duration::from_secs(30),
            improbable: 1e-6,
            lately: Duration::from_secs(10),
            max_ejection_percent: 0.5,
            is_cap_strict: false,
            ejection: ejection::EjectionSettings::default(),
        }
    }
}

/// Standard for failures after the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standard {
    /// The share of failures of the siblings: all of them get the same mixture of requests.
    Siblings,
    /// The results of retries on other endpoints: a key decides which endpoint gets a request.
    Retries,
}

/// Stage at which an attempt failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureStage {
    /// No connection: refused, unreachable, or the TLS handshake failed.
    ConnectFailed,
    /// No connection within its time limit.
    ConnectTimeout,
    /// The endpoint's sidecar got no connection to the service. A gateway may say so about one of many services, so this
    /// counts only in comparison.
    RefusedBehind,
    /// A response with 502, 503, 504, or gRPC's `UNAVAILABLE`: the endpoint could not serve.
    Gateway,
    /// A response with another 5xx: the application failed, often because of the request.
    ServerError,
    /// Any other failure, and every success.
    Other,
}

impl FailureStage {
    /// True if there was no connection.
    #[must_use]
    pub const fn is_unconnected(self) -> bool {
        matches!(
            self,
            Self::ConnectFailed | Self::ConnectTimeout | Self::RefusedBehind
        )
    }
}

/// Result of an attempt, as far as ejection is concerned.
#[derive(Debug, Clone, Copy)]
pub struct Attempted {
    /// Success, failure, or nothing to conclude. [`AttemptOutcome::Slow`] for a success that was overdue.
    pub outcome: AttemptOutcome,
    /// Phase in which the attempt failed, if it did.
    pub kind: FailureStage,
    /// Start of the attempt.
    pub began: Moment,
    /// Time from the start to the head of the response, or to the end of the attempt if there was none.
    pub took: Duration,
    /// Way in which the endpoint was chosen.
    pub choice: Choice,
    /// True if the request had failed before: the endpoint that gets such requests would look worse than it is.
    pub has_failed_before: bool,
}

/// Way in which the endpoint of an attempt was chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Choice {
    /// Any other could have got the request.
    Balanced,
    /// By a key or a cookie; the number tells such requests apart.
    Key(u32),
    /// No other gets requests of this kind, as with writes to a leader.
    Sole,
}

#[cfg(all(test, not(loom)))]
mod tests;
