//! Outcome: the result of one attempt, as all policies see it.
//!
//! Balancing, circuit breakers, ejection and adaptive limits must not each interpret status codes in their own way, or
//! they would disagree about the same response. The shell classifies an attempt once, by the rules of the route, and all
//! of them learn from that one value.
//!
//! Invariant: no endpoint is blamed for what the proxy or the client did. Refusals by the proxy, a client that
//! disconnected, and a deadline too short to judge are [`AttemptOutcome::Ignored`], and an ignored attempt changes no
//! estimate.

use std::time::Duration;

/// Result of one attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttemptOutcome {
    /// A response outside the failure set, in time.
    Success,
    /// A response outside the failure set that took longer than the route's limit for good ones.
    Slow,
    /// A response in the failure set, or none.
    Failure(Origin),
    /// A request of the endpoint for less traffic: 429, `RESOURCE_EXHAUSTED`, 503 with `Retry-After`; with the wait that
    /// it asked for, if it named one.
    Pushback(Option<Duration>),
    /// No evidence about the endpoint.
    Ignored,
}

/// Side of the connection on which a failure was detected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The proxy: connection refused, timed out or reset, TLS failed, response truncated.
    Local,
    /// The endpoint, which reported the failure in a status.
    Remote,
}

impl AttemptOutcome {
    /// Name in metrics and logs.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Success => "success",
            Self::Slow => "slow",
            Self::Failure(Origin::Local | Origin::Remote) => "failure",
            Self::Pushback(_) => "pushback",
            Self::Ignored => "ignored",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_are_the_metric_labels() {
        let all = [
            AttemptOutcome::Success,
            AttemptOutcome::Slow,
            AttemptOutcome::Failure(Origin::Local),
            AttemptOutcome::Failure(Origin::Remote),
            AttemptOutcome::Pushback(None),
            AttemptOutcome::Ignored,
        ];
        assert_eq!(
            all.map(AttemptOutcome::name),
            ["success", "slow", "failure", "failure", "pushback", "ignored"]
        );
    }
}
