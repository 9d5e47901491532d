//! Diversion: whether a cluster that fails its health checks is really down, so that its requests go to a healthy fallback
//! cluster instead of being tried in panic mode.
//!
//! A failing check has an innocent explanation: it may be wrong. Either of two facts rules that out. The cluster has passed this
//! very check before, or its writes keep failing too. Failing reads are left to the circuit breaker, because one broken page can
//! produce them, and a read that fails goes to the fallback anyway.
//!
//! The fallback's passing check can be just as wrong, as at a standby site that is still read-only. Real requests outrank both checks.
//!
//! Invariant: reads and writes get the same verdict, so that a client finds what it has written. The only exception is a trial
//! write, and if that succeeds, the reads return with it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::moment::Moment;

/// Requests that have to fail in a row, and for how long. These are the figures of the default breaker's outage.
const FAILURES: u32 = 10;
const FAILING_FOR: Duration = Duration::from_secs(2);
/// Time between trial writes. If the check is wrong, it will never pass, and only a write can show that the cluster works again.
const TRIAL_INTERVAL: Duration = Duration::from_secs(30);

/// The reason to believe a failing health check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiversionGrounds {
    /// The cluster has passed the same check before.
    PassedBefore,
    /// It never has, but its writes fail too.
    FailedWrites,
}

/// What is known about one cluster. All workers share it.
#[derive(Debug, Default)]
pub struct Diversion {
    /// These mirror whether the two rows have begun, so that a success takes no lock. Ordering: Relaxed; hints, and the next request
    /// corrects one that was late.
    has_failed_request: AtomicBool,
    has_failed_write: AtomicBool,
    evidence: Mutex<Evidence>,
}

#[derive(Debug, Default, Clone, Copy)]
struct Evidence {
    /// Fingerprint of the check that is configured now.
    check: u64,
    /// Fingerprint of the check that an endpoint has passed last, and the time of that.
    passed: Option<u64>,
    passed_at: Moment,
    /// True if a request has been diverted since that pass.
    has_diverted: bool,
    requests: Row,
    writes: Row,
    last_trial: Moment,
}

/// Failures since the last success.
#[derive(Debug, Default, Clone, Copy)]
struct Row {
    failures: u32,
    first: Moment,
    last: Moment,
}

impl Row {
    fn record(&mut self, has_failed: bool, now: Moment) {
        *self = match has_failed {
            true => Self {
                failures: self.failures.saturating_add(1),
                first: if self.failures == 0 { now } else { self.first },
                last: now,
            },
            false => Self::default(),
        };
    }

    /// True if it is long enough for an outage, and has gone on after `time`. An idle cluster keeps the row of an earlier incident.
    fn is_outage_since(self, time: Moment) -> bool {
        self.failures >= FAILURES && self.last.since(self.first) >= FAILING_FOR && self.last > time
    }
}

impl Evidence {
    fn grounds(&self) -> Option<DiversionGrounds> {
        if self.passed == Some(self.check) {
            return Some(DiversionGrounds::PassedBefore);
        }
        (self.writes.is_outage_since(self.passed_at)).then_some(DiversionGrounds::FailedWrites)
    }

    fn fails_since(&self, time: Moment) -> bool {
        self.requests.is_outage_since(time) || self.writes.is_outage_since(time)
    }
}

impl Diversion {
    /// Sets the fingerprint of the cluster's health check. Passes of any other check prove nothing about it.
    pub fn configure_check(&self, check: u64) {
        self.lock().check = check;
    }

    /// Records that an endpoint has passed the check with this fingerprint.
    pub fn record_pass(&self, check: u64, now: Moment) {
        let mut evidence = self.lock();
        evidence.passed = Some(check);
        evidence.passed_at = now;
        evidence.has_diverted = false;
    }

    /// Records the result of an attempt at any endpoint of the cluster.
    #[inline]
    pub fn record(&self, is_write: bool, has_failed: bool, now: Moment) {
        let ends_row = || {
            self.has_failed_request.load(Ordering::Relaxed)
                || (is_write && self.has_failed_write.load(Ordering::Relaxed))
        };
        if has_failed || ends_row() {
            self.follow(is_write, has_failed, now);
        }
    }

    #[cold]
    fn follow(&self, is_write: bool, has_failed: bool, now: Moment) {
        let mut evidence = self.lock();
        evidence.requests.record(has_failed, now);
        self.has_failed_request.store(has_failed, Ordering::Relaxed);
        if is_write {
            evidence.writes.record(has_failed, now);
            self.has_failed_write.store(has_failed, Ordering::Relaxed);
        }
    }

    /// The reason to believe the check when all endpoints fail it; none if it may simply be wrong.
    #[must_use]
    pub fn grounds(&self) -> Option<DiversionGrounds> {
        self.lock().grounds()
    }

    /// True if real requests keep failing at the fallback, but not here, whatever their checks say.
    #[must_use]
    pub fn does_better_than(&self, fallback: &Self) -> bool {
        let own = *self.lock();
        fallback.lock().fails_since(own.passed_at) && !own.fails_since(own.passed_at)
    }

    /// Decides about a request for which there are grounds and a fallback that does no worse. False if it is a trial write.
    pub fn divert(&self, fallback: &Self, is_write: bool, now: Moment) -> bool {
        // Two clusters can be each other's fallback, so their locks are never held together.
        let other = *fallback.lock();
        let mut own = self.lock();
        let is_in_doubt =
            own.grounds() != Some(DiversionGrounds::PassedBefore) || other.fails_since(own.passed_at);
        let last_tried = own.last_trial.max(own.requests.last).max(own.writes.last);
        if is_write && is_in_doubt && now.since(last_tried) >= TRIAL_INTERVAL {
            own.last_trial = now;
            return false;
        }
        own.has_diverted = true;
        true
    }

    /// The passed check, for the next process to restore with [`Diversion::restore`]. It is needed only during a diversion, since a
    /// working cluster soon passes again. Leaving it out otherwise keeps the state readable for a rollback.
    #[must_use]
    pub fn save(&self) -> Option<u64> {
        let evidence = self.lock();
        evidence.passed.filter(|_| evidence.has_diverted)
    }

    /// Continues the diversion of the previous process.
    pub fn restore(&self, passed: u64) {
        let mut evidence = self.lock();
        // Requests may arrive before the checks have started, and must not go back to the cluster meanwhile.
        evidence.check = passed;
        evidence.passed = Some(passed);
        evidence.has_diverted = true;
    }

    fn lock(&self) -> MutexGuard<'_, Evidence> {
        // A panic while the lock was held left plain numbers behind, all of them valid.
        self.evidence.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READ: bool = false;
    const WRITE: bool = true;

    fn at(seconds: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_secs(seconds))
    }

    fn fail(cluster: &Diversion, is_write: bool, times: impl IntoIterator<Item = u64>) {
        for second in times {
            cluster.record(is_write, true, at(second));
        }
    }

    fn after_failed_writes(times: impl IntoIterator<Item = u64>) -> Diversion {
        let diversion = Diversion::default();
        diversion.configure_check(1);
        fail(&diversion, WRITE, times);
        diversion
    }

    fn passed_at(second: u64) -> Diversion {
        let diversion = after_failed_writes([]);
        diversion.record_pass(1, at(second));
        diversion
    }

    #[test]
    fn only_a_pass_of_the_present_check_makes_it_credible() {
        assert_eq!(after_failed_writes([]).grounds(), None);
        let main = passed_at(1);
        assert_eq!(main.grounds(), Some(DiversionGrounds::PassedBefore));
        assert!(main.divert(&passed_at(1), WRITE, at(1000)), "no write is a trial");
        main.configure_check(2);
        assert_eq!(main.grounds(), None);
    }

    #[test]
    fn a_few_failed_writes_or_a_burst_of_them_prove_nothing() {
        assert_eq!(after_failed_writes(0..9).grounds(), None);
        assert_eq!(after_failed_writes([1; 100]).grounds(), None);
        let interrupted = after_failed_writes(0..9);
        interrupted.record(WRITE, false, at(9));
        fail(&interrupted, WRITE, [10]);
        assert_eq!(interrupted.grounds(), None);
        assert_eq!(
            after_failed_writes(0..10).grounds(),
            Some(DiversionGrounds::FailedWrites)
        );
    }

    #[test]
    fn one_trial_write_brings_reads_and_writes_back_together() {
        let (main, second) = (after_failed_writes(0..10), passed_at(1));
        let divert = |is_write, second_of_run| main.divert(&second, is_write, at(second_of_run));
        assert!(divert(WRITE, 38));
        assert!(divert(READ, 40), "a read would miss the diverted writes");
        assert!(!divert(WRITE, 40));
        assert!(divert(WRITE, 40), "one trial is enough");
        fail(&main, WRITE, [41]);
        assert!(divert(WRITE, 70));
        assert!(!divert(WRITE, 71));
        main.record(WRITE, false, at(71));
        assert_eq!(main.grounds(), None);
    }

    #[test]
    fn a_fallback_whose_requests_fail_gives_them_back_unless_they_fail_there_too() {
        for is_write in [READ, WRITE] {
            let (main, second) = (passed_at(1), passed_at(1));
            fail(&second, is_write, 10..19);
            assert!(!main.does_better_than(&second));
            fail(&second, is_write, [19]);
            second.record_pass(1, at(20));
            assert!(main.does_better_than(&second));

            fail(&main, is_write, 20..30);
            assert!(!main.does_better_than(&second));
            assert!(main.divert(&second, WRITE, at(58)));
            assert!(!main.divert(&second, WRITE, at(59)), "either may recover first");
        }
    }

    #[test]
    fn one_broken_page_or_an_earlier_incident_is_not_held_against_a_fallback() {
        let (main, second) = (passed_at(1), passed_at(1));
        for time in 10..30 {
            fail(&second, READ, [time]);
            second.record(WRITE, false, at(time));
        }
        assert!(!main.does_better_than(&second));
        fail(&second, WRITE, 30..40);
        main.record_pass(1, at(50));
        assert!(!main.does_better_than(&second));
    }

    #[test]
    fn only_a_running_diversion_is_saved() {
        let main = passed_at(1);
        assert_eq!(main.save(), None);
        assert!(main.divert(&passed_at(1), READ, at(2)));
        assert_eq!(main.save(), Some(1));
        main.record_pass(1, at(3));
        assert_eq!(main.save(), None);
    }
}
