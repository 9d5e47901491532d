//! The times of an endpoint's last response and last failed connection, and whether it accepts connections.
//!
//! Three decisions need just these times: an active check is superfluous while requests get responses, any response is a
//! sign of life to the heartbeat detector, and an endpoint that refuses connections right now gets no request at all, not
//! even one that has no other endpoint left. They are kept whether or not outlier detection is on.
//!
//! A busy endpoint responds thousands of times a second; the time is written only when the old one is older than
//! [`GRAIN`], so that workers do not compete for a cache line to write what is known already.

use std::time::Duration;

use crate::moment::Moment;
use crate::outcome::{AttemptOutcome, Origin};
use crate::outlier::FailureStage;
use crate::sync::{AtomicU64, Ordering};

/// Times of one endpoint, shared by all workers.
#[derive(Debug)]
pub struct LastResponse {
    /// Time of the last response in nanoseconds; 0 for none.
    answered: AtomicU64,
    refused: AtomicU64,
    /// End of the time in which another connection would probably fail like the last one.
    shut_until: AtomicU64,
}

impl LastResponse {
    /// Times of an endpoint that never got a request.
    #[must_use]
    pub fn new() -> Self {
        Self {
            answered: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            shut_until: AtomicU64::new(0),
        }
    }

    /// Records the outcome of an attempt that ended at `now`.
    pub fn record(&self, outcome: AttemptOutcome, now: Moment) {
        match outcome {
            AttemptOutcome::Success | AttemptOutcome::Slow | AttemptOutcome::Pushback(_) => {
                refresh(&self.answered, now);
            }
            AttemptOutcome::Failure(Origin::Local) => refresh(&self.refused, now),
            AttemptOutcome::Failure(Origin::Remote) | AttemptOutcome::Ignored => {}
        }
    }

    /// Records a failed try to connect at `now`. A refusal costs the next request no time, a connect that hangs costs it
    /// the whole timeout: so a refusal is believed for a quarter of a second, a timeout for two seconds.
    pub fn unconnected(&self, kind: FailureStage, now: Moment) {
        let length = match kind {
            FailureStage::ConnectFailed => REFUSES,
            FailureStage::ConnectTimeout => HANGS,
            FailureStage::Gateway | FailureStage::ServerError | FailureStage::Other => return,
        };
        // Ordering: Relaxed; a lone value.
        self.shut_until
            .fetch_max(now.plus(length).as_nanos(), Ordering::Relaxed);
    }

    /// True if the endpoint has just refused a connection or let it time out.
    #[must_use]
    pub fn is_shut(&self, now: Moment) -> bool {
        // Ordering: Relaxed; a lone value.
        now.as_nanos() < self.shut_until.load(Ordering::Relaxed)
    }

    /// True if the endpoint refused a connection or let it time out in the last seconds: then others are tried first.
    #[must_use]
    pub fn was_shut(&self, now: Moment) -> bool {
        // Ordering: Relaxed; a lone value.
        let until = self.shut_until.load(Ordering::Relaxed);
        until > 0 && now < Moment::from_nanos(until).plus(REMEMBERED)
    }

    /// Time of the last response that was no failure, up to [`GRAIN`] early; `None` if there was none.
    #[must_use]
    pub fn answered(&self) -> Option<Moment> {
        read(&self.answered)
    }

    /// Time at which an attempt last failed on the proxy's side of the connection, up to [`GRAIN`] early; `None` if none
    /// did.
    #[must_use]
    pub fn refused(&self) -> Option<Moment> {
        read(&self.refused)
    }

    /// True if the endpoint responded within the last `length`.
    #[must_use]
    pub fn answered_within(&self, length: Duration, now: Moment) -> bool {
        self.answered().is_some_and(|at| now.since(at) < length)
    }

    /// True if an attempt failed on the proxy's side of the connection within the last `length`.
    #[must_use]
    pub fn refused_within(&self, length: Duration, now: Moment) -> bool {
        self.refused().is_some_and(|at| now.since(at) < length)
    }
}

impl Default for LastResponse {
    fn default() -> Self {
        Self::new()
    }
}

fn refresh(at: &AtomicU64, now: Moment) {
    // Ordering: Relaxed; a lone value, and of two workers that write together either is right.
    let before = at.load(Ordering::Relaxed);
    if before == 0 || now.since(Moment::from_nanos(before)) >= GRAIN {
        at.store(now.as_nanos().max(1), Ordering::Relaxed);
    }
}

fn read(at: &AtomicU64) -> Option<Moment> {
    // Ordering: Relaxed; a lone value, and late is fine.
    match at.load(Ordering::Relaxed) {
        0 => None,
        nanos => Some(Moment::from_nanos(nanos)),
    }
}

/// Time for which a refused connection is believed.
const REFUSES: Duration = Duration::from_millis(250);

/// Time for which a connect timeout is believed.
const HANGS: Duration = Duration::from_secs(2);

/// Time after that in which other endpoints are preferred.
const REMEMBERED: Duration = Duration::from_secs(5);

/// Precision of the times.
pub const GRAIN: Duration = Duration::from_millis(50);

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    fn at(millis: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_millis(millis))
    }

    #[test]
    fn answers_and_refusals_are_told_apart() {
        let last_response = LastResponse::new();
        assert_eq!((last_response.answered(), last_response.refused()), (None, None));
        last_response.record(AttemptOutcome::Ignored, at(1));
        last_response.record(AttemptOutcome::Failure(Origin::Remote), at(1));
        assert_eq!((last_response.answered(), last_response.refused()), (None, None));
        last_response.record(AttemptOutcome::Pushback(None), at(1000));
        last_response.record(AttemptOutcome::Failure(Origin::Local), at(2000));
        assert!(last_response.answered_within(Duration::from_millis(101), at(1100)));
        assert!(!last_response.answered_within(Duration::from_millis(100), at(1100)));
        assert!(last_response.refused_within(Duration::from_secs(5), at(6999)));
        assert!(!last_response.refused_within(Duration::from_secs(5), at(7000)));
    }

    #[test]
    fn a_refusal_is_believed_for_a_moment_and_a_connect_that_hangs_for_longer() {
        let last_response = LastResponse::new();
        assert!(!last_response.is_shut(at(0)));
        last_response.unconnected(FailureStage::Gateway, at(1000));
        assert!(!last_response.is_shut(at(1000)), "it was connected");
        last_response.unconnected(FailureStage::ConnectFailed, at(1000));
        assert!(last_response.is_shut(at(1249)) && !last_response.is_shut(at(1250)));
        assert!(last_response.was_shut(at(6249)) && !last_response.was_shut(at(6250)));
        last_response.unconnected(FailureStage::ConnectTimeout, at(2000));
        last_response.unconnected(FailureStage::ConnectFailed, at(2100));
        assert!(last_response.is_shut(at(3999)) && !last_response.is_shut(at(4000)));
    }

    #[test]
    fn a_moment_is_rewritten_once_per_grain() {
        let last_response = LastResponse::new();
        last_response.record(AttemptOutcome::Success, at(1000));
        last_response.record(AttemptOutcome::Success, at(1049));
        assert_eq!(last_response.answered(), Some(at(1000)));
        last_response.record(AttemptOutcome::Success, at(1050));
        assert_eq!(last_response.answered(), Some(at(1050)));
        last_response.record(AttemptOutcome::Success, at(900));
        assert_eq!(
            last_response.answered(),
            Some(at(1050)),
            "a late worker does not turn time back"
        );
    }
}
