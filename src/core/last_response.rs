//! The times of an endpoint's last response and last failed connection, and whether it accepts connections.
//!
//! Any response is a sign of life to the heartbeat detector. Failed connections decide which endpoints are asked last
//! ([`crate::pick`]) and for how long requests wait for a return; broken ones tell a crash from an overload
//! ([`crate::retry`]). The times are kept whether or not outlier detection is on.
//!
//! A busy endpoint responds thousands of times a second; the time is written only when the old one is older than
//! [`GRAIN`], so that workers do not compete for a cache line to write what is known already.

use std::sync::atomic::AtomicBool;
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
    /// Time of the last failed connect; 0 if the endpoint has responded since.
    unconnected: AtomicU64,
    /// True if that connect ran into its time limit.
    timed_out: AtomicBool,
    /// Time of the first failed connect in a row.
    unconnected_since: AtomicU64,
    /// Time at which a waiting request last looked for the endpoint's return.
    looked: AtomicU64,
    /// Time at which the endpoint last seemed to crash.
    crashed: AtomicU64,
    /// Time at which a connection last broke under a request.
    broken: AtomicU64,
    /// True if the latest write has failed or is overdue.
    has_failed_write: AtomicBool,
}

/// Result of the latest try to connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reachability {
    /// No failure since the last response.
    Accepts,
    /// A failure that took no time.
    Refuses,
    /// A failure that took the whole `connect_timeout`.
    TimesOut,
}

/// Whether an attempt has failed, if its outcome tells. A 429 says nothing about the endpoint, whereas a 503 is a failure even with
/// `Retry-After`.
#[must_use]
#[inline]
pub fn has_failed(outcome: AttemptOutcome, kind: impl FnOnce() -> FailureStage) -> Option<bool> {
    match outcome {
        AttemptOutcome::Success | AttemptOutcome::Slow => Some(false),
        AttemptOutcome::Failure(_) => Some(true),
        AttemptOutcome::Pushback(_) => (kind() == FailureStage::Gateway).then_some(true),
        AttemptOutcome::Ignored => None,
    }
}

impl LastResponse {
    /// Times of an endpoint that never got a request.
    #[must_use]
    pub fn new() -> Self {
        Self {
            answered: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            unconnected: AtomicU64::new(0),
            timed_out: AtomicBool::new(false),
            unconnected_since: AtomicU64::new(0),
            looked: AtomicU64::new(0),
            crashed: AtomicU64::new(0),
            broken: AtomicU64::new(0),
            has_failed_write: AtomicBool::new(false),
        }
    }

    /// Records the outcome of an attempt that ended at `now`.
    pub fn record(&self, outcome: AttemptOutcome, now: Moment) {
        match outcome {
            AttemptOutcome::Success | AttemptOutcome::Slow | AttemptOutcome::Pushback(_) => {
                if refresh(&self.answered, now) {
                    // Ordering: Relaxed, here and below; lone values, and a worker may act on one that is a moment old.
                    self.unconnected.store(0, Ordering::Relaxed);
                }
            }
            AttemptOutcome::Failure(Origin::Local) => {
                refresh(&self.refused, now);
            }
            AttemptOutcome::Failure(Origin::Remote) => self.unconnected.store(0, Ordering::Relaxed),
            AttemptOutcome::Ignored => {}
        }
    }

    /// Records whether a write has [failed](has_failed).
    pub fn record_write(&self, has_failed: bool) {
        if self.has_failed_write() != has_failed {
            self.has_failed_write.store(has_failed, Ordering::Relaxed);
        }
    }

    /// True if the latest write has failed.
    #[must_use]
    pub fn has_failed_write(&self) -> bool {
        self.has_failed_write.load(Ordering::Relaxed)
    }

    /// Records a failed try to connect at `now`.
    pub fn unconnected(&self, kind: FailureStage, now: Moment) {
        if !kind.is_unconnected() {
            return;
        }
        let is_timeout = kind == FailureStage::ConnectTimeout;
        self.timed_out.store(is_timeout, Ordering::Relaxed);
        if read(&self.unconnected).is_none_or(|last| now.since(last) > SAME_OUTAGE) {
            write(&self.unconnected_since, now);
        }
        write(&self.unconnected, now);
    }

    /// Records a test connection that was accepted or refused. Behind a sidecar the port is always open, so this shows only
    /// that a try takes no time.
    pub fn reached(&self) {
        self.timed_out.store(false, Ordering::Relaxed);
    }

    /// Result of the latest try to connect.
    #[must_use]
    pub fn reachability(&self) -> Reachability {
        match read(&self.unconnected) {
            None => Reachability::Accepts,
            Some(_) if self.timed_out.load(Ordering::Relaxed) => Reachability::TimesOut,
            Some(_) => Reachability::Refuses,
        }
    }

    /// Time since which the endpoint refuses connections, if it does.
    #[must_use]
    pub fn refusing_since(&self) -> Option<Moment> {
        read(&self.unconnected_since).filter(|_| self.reachability() == Reachability::Refuses)
    }

    /// True if a request that waits for the endpoint's return may try to connect now. One at a time may, and all of them
    /// once that one has not been refused.
    #[must_use]
    pub fn may_reconnect(&self, now: Moment) -> bool {
        let Some(refused) = read(&self.unconnected) else {
            return true;
        };
        let looked = self.looked.load(Ordering::Relaxed);
        if looked > refused.as_nanos() {
            return now.since(Moment::from_nanos(looked)) >= RECONNECT;
        }
        now.since(refused) >= RECONNECT
            && (self.looked)
                .compare_exchange(looked, now.as_nanos(), Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
    }

    /// Records that the connection of an attempt that `began` then has broken. True if the attempt was in flight when the
    /// endpoint crashed. A break is taken for a crash at most once a second, and only if the endpoint has responded since the
    /// last one: an endpoint that keeps breaking connections is not crashing again and again.
    #[must_use]
    pub fn broke(&self, began: Moment, now: Moment) -> bool {
        let is_new = |last: Moment| now.since(last) >= Duration::from_secs(1) && self.answered() > Some(last);
        match read(&self.crashed) {
            Some(last) if !is_new(last) => began < last,
            _ => {
                write(&self.crashed, now);
                true
            }
        }
    }

    /// Records that a connection has broken under a request. True if no other has in the last second.
    #[must_use]
    pub(crate) fn is_first_break(&self, now: Moment) -> bool {
        let before = read(&self.broken);
        write(&self.broken, now);
        before.is_none_or(|before| now.since(before) >= Duration::from_secs(1))
    }

    /// Time of the last response that was no failure, up to [`GRAIN`] early; `None` if there was none.
    #[must_use]
    pub fn answered(&self) -> Option<Moment> {
        read(&self.answered)
    }

    /// Time at which an attempt last failed on the proxy's side of the connection, up to [`GRAIN`] early; `None` if none
    /// did.
    #[must_use]
    pub(crate) fn refused(&self) -> Option<Moment> {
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

/// Writes the time unless the one that is there is recent enough. True if it did.
fn refresh(at: &AtomicU64, now: Moment) -> bool {
    // Of two workers that write together either is right.
    let is_old = read(at).is_none_or(|before| now.since(before) >= GRAIN);
    if is_old {
        write(at, now);
    }
    is_old
}

fn write(at: &AtomicU64, now: Moment) {
    // Ordering: Relaxed; a lone value.
    at.store(now.as_nanos().max(1), Ordering::Relaxed);
}

fn read(at: &AtomicU64) -> Option<Moment> {
    // Ordering: Relaxed; a lone value, and late is fine.
    match at.load(Ordering::Relaxed) {
        0 => None,
        nanos => Some(Moment::from_nanos(nanos)),
    }
}

/// Time between two tries of waiting requests to connect.
const RECONNECT: Duration = Duration::from_millis(50);

/// Longest time between two failed connections that belong to one outage.
const SAME_OUTAGE: Duration = Duration::from_secs(5);

/// Precision of the times.
pub(crate) const GRAIN: Duration = Duration::from_millis(50);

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
    fn an_outage_lasts_from_the_first_refusal_to_the_next_response() {
        let last_response = LastResponse::new();
        last_response.unconnected(FailureStage::Gateway, at(1000));
        assert_eq!(
            last_response.reachability(),
            Reachability::Accepts,
            "it was connected"
        );
        for now in [1000, 4000, 8000] {
            last_response.unconnected(FailureStage::ConnectFailed, at(now));
            assert_eq!(last_response.refusing_since(), Some(at(1000)));
        }
        last_response.unconnected(FailureStage::ConnectFailed, at(60_000));
        assert_eq!(
            last_response.refusing_since(),
            Some(at(60_000)),
            "nothing is known of the time between"
        );
        last_response.unconnected(FailureStage::ConnectTimeout, at(61_000));
        assert_eq!(last_response.reachability(), Reachability::TimesOut);
        last_response.record(AttemptOutcome::Failure(Origin::Remote), at(62_000));
        assert_eq!(last_response.reachability(), Reachability::Accepts);
    }

    #[test]
    fn one_waiting_request_looks_for_the_return_and_all_follow_it() {
        let last_response = LastResponse::new();
        let may = |now| (0..10).filter(|_| last_response.may_reconnect(at(now))).count();
        last_response.unconnected(FailureStage::ConnectFailed, at(1000));
        assert_eq!((may(1020), may(1050), may(1070)), (0, 1, 0));
        last_response.unconnected(FailureStage::ConnectFailed, at(1071));
        assert_eq!((may(1110), may(1130), may(1180)), (0, 1, 10));
    }

    #[test]
    fn requests_in_flight_die_with_an_endpoint_once() {
        let last_response = LastResponse::new();
        assert!(last_response.broke(at(500), at(1000)) && last_response.broke(at(900), at(1010)));
        assert!(
            !last_response.broke(at(1100), at(1110)),
            "it came after the crash"
        );
        assert!(
            !last_response.broke(at(5000), at(5010)),
            "it has not worked since"
        );
        last_response.record(AttemptOutcome::Success, at(6000));
        assert!(last_response.broke(at(6500), at(7000)));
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
