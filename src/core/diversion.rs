//! Diversion: whether a cluster that fails its health checks is really down, so that its requests go to a healthy fallback
//! cluster instead of being tried in panic mode.
//!
//! A check can be wrong, or stricter than the site, so real requests outrank it. [`Conduct`] says what they have shown since the check
//! began to fail. Successful reads show little, because a site that has lost its database may serve them from a cache. Failing reads
//! are left to the circuit breaker, because one broken page can produce them, and a read that fails goes to the fallback anyway.
//!
//! The fallback's passing check can be just as wrong, as at a standby site that is still read-only. That is considered only until the
//! fallback has served a write, because the cluster lacks that write, and going back and forth would spread the data over both.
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
/// Time between trial writes if the check has never passed. It may be wrong, and then only a write can show that the cluster works.
const TRIAL_INTERVAL: Duration = Duration::from_secs(30);
/// Writes that have to fail in a row at the fallback before the next one has little to lose as a trial.
const FALLBACK_FAILURES: u32 = 3;

/// The reason to believe a failing health check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiversionGrounds {
    /// The cluster has passed the same check before.
    PassedBefore,
    /// It never has, but its writes fail too.
    FailedWrites,
}

/// The way in which a health check has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailedCheck {
    /// A redirect or a client error, as for a wrong path, a missing login or a rate limit. The server has not said that it is unwell.
    Rejected,
    /// Any other response.
    Unfit,
    /// No connection, or no response in time.
    Unanswered,
}

/// The result of a real request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestResult {
    /// A response that is no error.
    Served,
    /// An error that may be the client's fault, such as 404.
    Rejected,
    /// A failure.
    Failed,
}

/// What real writes have shown since the check began to fail.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Conduct {
    #[default]
    Untested,
    Serving,
    /// Only a trial ends this, or a cluster that fails some of its writes would get them back again and again.
    Failing,
    OnTrial,
}

/// What is known about one cluster. All workers share it.
#[derive(Debug, Default)]
pub struct Diversion {
    /// True if a served read, or a served write, would change the evidence. Otherwise it takes no lock. Ordering: Relaxed; hints.
    awaits: [AtomicBool; 2],
    evidence: Mutex<Evidence>,
}

#[derive(Debug, Default, Clone, Copy)]
struct Evidence {
    /// Fingerprint of the check that is configured now.
    check: u64,
    /// Fingerprint of the check that an endpoint has passed last, and the time of that.
    passed: Option<u64>,
    passed_at: Moment,
    /// The latest check, if it has failed.
    failed_check: Option<FailedCheck>,
    /// True if a request has been diverted since the last pass.
    has_diverted: bool,
    /// True if it has served a write since the latest diversion to it began.
    has_served_write: bool,
    conduct: Conduct,
    requests: Row,
    writes: Row,
    last_trial: Moment,
}

/// Failures since the last request that was served.
#[derive(Debug, Default, Clone, Copy)]
struct Row {
    failures: u32,
    first: Moment,
    last: Moment,
}

impl Row {
    fn record(&mut self, result: RequestResult, now: Moment) {
        match result {
            RequestResult::Served => *self = Self::default(),
            RequestResult::Rejected => {}
            RequestResult::Failed => {
                *self = Self {
                    failures: self.failures.saturating_add(1),
                    first: if self.failures == 0 { now } else { self.first },
                    last: now,
                };
            }
        }
    }

    fn is_outage(self) -> bool {
        self.failures >= FAILURES && self.last.since(self.first) >= FAILING_FOR
    }
}

impl Evidence {
    fn has_passed(&self) -> bool {
        self.passed == Some(self.check)
    }

    fn conduct_after_write(&self, result: RequestResult) -> Conduct {
        use Conduct::{Failing, OnTrial, Serving, Untested};
        // A server that has always rejected its check, or has served in spite of it, shows that the check says nothing at all.
        let confirms_check = self.conduct == Untested
            && self.failed_check != Some(FailedCheck::Rejected)
            && self.writes.is_outage();
        match (self.conduct, result) {
            (same, _) if self.failed_check.is_none() => same,
            (Untested | OnTrial, RequestResult::Served) => Serving,
            (OnTrial, _) => Failing,
            (_, RequestResult::Failed) if self.has_passed() || confirms_check => Failing,
            (same, _) => same,
        }
    }

    fn grounds(&self) -> Option<DiversionGrounds> {
        match self.conduct {
            Conduct::Serving => None,
            _ if self.has_passed() => Some(DiversionGrounds::PassedBefore),
            Conduct::Failing | Conduct::OnTrial => Some(DiversionGrounds::FailedWrites),
            Conduct::Untested => None,
        }
    }

    fn needs_trial(&self, fallback: &Self, now: Moment) -> bool {
        let is_due = !self.has_passed() && now.since(self.last_trial.max(self.writes.last)) >= TRIAL_INTERVAL;
        // An idle fallback keeps the failures of an earlier incident.
        let has_little_to_lose = !fallback.has_served_write
            && fallback.writes.failures >= FALLBACK_FAILURES
            && fallback.writes.last > self.last_trial.max(self.passed_at);
        (is_due || has_little_to_lose) && self.failed_check != Some(FailedCheck::Unanswered)
    }
}

impl Diversion {
    /// Sets the fingerprint of the cluster's health check. Passes of any other check prove nothing about it.
    pub fn configure_check(&self, check: u64) {
        self.change(|evidence| {
            if std::mem::replace(&mut evidence.check, check) != check {
                evidence.conduct = Conduct::Untested;
            }
        });
    }

    /// Records that an endpoint has passed the check with this fingerprint.
    pub fn record_pass(&self, check: u64, now: Moment) {
        self.change(|evidence| {
            (evidence.passed, evidence.passed_at) = (Some(check), now);
            evidence.failed_check = None;
            evidence.has_diverted = false;
            evidence.conduct = Conduct::Untested;
        });
    }

    /// Records that an endpoint has failed its check.
    pub fn record_failed_check(&self, failure: FailedCheck) {
        self.change(|evidence| evidence.failed_check = Some(failure));
    }

    /// Records the result of an attempt at any endpoint of the cluster.
    #[inline]
    pub fn record(&self, is_write: bool, result: RequestResult, now: Moment) {
        if result == RequestResult::Failed || self.awaits[usize::from(is_write)].load(Ordering::Relaxed) {
            self.follow(is_write, result, now);
        }
    }

    #[cold]
    fn follow(&self, is_write: bool, result: RequestResult, now: Moment) {
        self.change(|evidence| {
            evidence.requests.record(result, now);
            if is_write {
                evidence.writes.record(result, now);
                evidence.has_served_write |= result == RequestResult::Served;
                evidence.conduct = evidence.conduct_after_write(result);
            }
        });
    }

    /// The reason to believe the check when all endpoints fail it; none if it may simply be wrong.
    #[must_use]
    pub fn grounds(&self) -> Option<DiversionGrounds> {
        self.lock().grounds()
    }

    /// True if the fallback fails all requests, whereas only a check that still gets responses speaks against this cluster.
    #[must_use]
    pub fn does_better_than(&self, fallback: &Self) -> bool {
        // Two clusters can be each other's fallback, so their locks are never held together.
        let fallback = *fallback.lock();
        let own = self.lock();
        fallback.requests.is_outage()
            && fallback.requests.last > own.passed_at
            && !(own.has_diverted && fallback.has_served_write)
            && own.writes.last <= own.passed_at
            && own.failed_check != Some(FailedCheck::Unanswered)
    }

    /// Decides about a request for which there are grounds and a fallback that does no worse. False if it is a trial write.
    pub fn divert(&self, fallback: &Self, is_write: bool, now: Moment) -> bool {
        let is_first = !self.lock().has_diverted;
        let fallback = fallback.change(|fallback| {
            fallback.has_served_write &= !is_first;
            *fallback
        });
        self.change(|evidence| {
            let is_trial = is_write && evidence.needs_trial(&fallback, now);
            if is_trial {
                (evidence.conduct, evidence.last_trial) = (Conduct::OnTrial, now);
            } else if evidence.conduct == Conduct::Untested {
                // Requests must not return for a write that was already under way.
                evidence.conduct = Conduct::Failing;
            }
            evidence.has_diverted = true;
            !is_trial
        })
    }

    /// The passed check, for the next process to restore with [`Diversion::restore`]. It is needed only during a diversion, since a
    /// working cluster soon passes again. Leaving it out otherwise keeps the state readable for a rollback.
    #[must_use]
    pub fn save(&self) -> Option<u64> {
        let evidence = self.lock();
        (evidence.passed).filter(|_| evidence.has_diverted && evidence.grounds().is_some())
    }

    /// Continues the diversion of the previous process.
    pub fn restore(&self, passed: u64) {
        self.change(|evidence| {
            // Requests may arrive before the checks have started, and must not go back to the cluster meanwhile.
            evidence.check = passed;
            evidence.passed = Some(passed);
            evidence.has_diverted = true;
            evidence.conduct = Conduct::Failing;
        });
    }

    fn change<T>(&self, change: impl FnOnce(&mut Evidence) -> T) -> T {
        let mut evidence = self.lock();
        let result = change(&mut evidence);
        let awaits_read = evidence.requests.failures > 0;
        let awaits_write = awaits_read
            || evidence.writes.failures > 0
            || !evidence.has_served_write
            || evidence.conduct_after_write(RequestResult::Served) != evidence.conduct;
        for (flag, awaits) in self.awaits.iter().zip([awaits_read, awaits_write]) {
            flag.store(awaits, Ordering::Relaxed);
        }
        result
    }

    fn lock(&self) -> MutexGuard<'_, Evidence> {
        // A panic while the lock was held left plain numbers behind, all of them valid.
        self.evidence.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::DiversionGrounds::{FailedWrites, PassedBefore};
    use super::FailedCheck::{Unanswered, Unfit};
    use super::RequestResult::{Failed, Rejected, Served};
    use super::*;

    const READ: bool = false;
    const WRITE: bool = true;

    fn at(seconds: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_secs(seconds))
    }

    fn fail(cluster: &Diversion, is_write: bool, times: impl IntoIterator<Item = u64>) {
        for second in times {
            cluster.record(is_write, Failed, at(second));
        }
    }

    fn healthy() -> Diversion {
        let diversion = Diversion::default();
        diversion.record_pass(0, at(1));
        diversion
    }

    fn failing(check: FailedCheck) -> Diversion {
        let diversion = healthy();
        diversion.record_failed_check(check);
        diversion
    }

    fn never_passed(failed_writes: impl IntoIterator<Item = u64>) -> Diversion {
        let diversion = Diversion::default();
        diversion.record_failed_check(Unfit);
        fail(&diversion, WRITE, failed_writes);
        diversion
    }

    #[test]
    fn only_a_pass_of_the_present_check_makes_it_credible() {
        assert_eq!(never_passed([]).grounds(), None);
        let main = failing(Unfit);
        assert_eq!(main.grounds(), Some(PassedBefore));
        assert!(main.divert(&healthy(), WRITE, at(1000)), "no write is a trial");
        main.configure_check(2);
        assert_eq!(main.grounds(), None);
    }

    #[test]
    fn real_requests_outrank_a_check_that_has_passed_before() {
        for (requests, moves) in [
            (&[(READ, Served)][..], true),
            (&[(WRITE, Rejected)], true),
            (&[(WRITE, Served), (READ, Failed), (WRITE, Rejected)], false),
            (&[(WRITE, Served), (WRITE, Failed), (WRITE, Served)], true),
        ] {
            let main = failing(Unfit);
            for (is_write, result) in requests {
                main.record(*is_write, *result, at(2));
            }
            assert_eq!(main.grounds().is_some(), moves, "{requests:?}");
        }

        let main = healthy();
        main.record(WRITE, Served, at(2));
        main.record_failed_check(Unfit);
        assert!(main.grounds().is_some(), "that write came before the trouble");
    }

    #[test]
    fn a_check_that_has_never_passed_needs_many_failed_writes_and_no_served_one() {
        assert_eq!(never_passed(0..9).grounds(), None);
        assert_eq!(never_passed([1; 100]).grounds(), None);
        assert_eq!(never_passed(0..10).grounds(), Some(FailedWrites));
        let has_served = never_passed([]);
        has_served.record(WRITE, Served, at(1));
        fail(&has_served, WRITE, 2..100);
        assert_eq!(has_served.grounds(), None);
        let mistyped = Diversion::default();
        mistyped.record_failed_check(FailedCheck::Rejected);
        fail(&mistyped, WRITE, 0..100);
        assert_eq!(mistyped.grounds(), None);
    }

    #[test]
    fn one_trial_write_brings_reads_and_writes_back_together() {
        let (main, second) = (never_passed(0..10), healthy());
        let divert = |is_write, time| main.divert(&second, is_write, at(time));
        assert!(divert(WRITE, 38));
        assert!(divert(READ, 40), "a read would miss the diverted writes");
        assert!(!divert(WRITE, 40));
        assert!(divert(WRITE, 40), "one trial is enough");
        fail(&main, WRITE, [41]);
        assert!(divert(WRITE, 70));
        assert!(!divert(WRITE, 71));
        main.record(WRITE, Served, at(71));
        assert_eq!(main.grounds(), None);
    }

    #[test]
    fn a_read_only_fallback_keeps_the_reads_until_a_write_succeeds_at_the_main_site() {
        for (check, has_trials) in [(Unfit, true), (Unanswered, false)] {
            let (main, second) = (failing(check), healthy());
            fail(&second, WRITE, 10..12);
            assert!(main.divert(&second, WRITE, at(12)));
            fail(&second, WRITE, [12]);
            second.record(READ, Served, at(12));
            assert!(main.divert(&second, READ, at(13)) && !main.does_better_than(&second));
            assert_eq!(!main.divert(&second, WRITE, at(13)), has_trials);
            assert!(main.divert(&second, WRITE, at(14)), "either may recover first");
            main.record(WRITE, Served, at(14));
            assert_eq!(main.grounds().is_none(), has_trials);
        }
    }

    #[test]
    fn a_fallback_that_fails_everything_is_used_only_if_the_main_site_is_known_to_fail_too() {
        let (main, second) = (failing(Unfit), healthy());
        fail(&second, READ, 10..19);
        assert!(!main.does_better_than(&second));
        fail(&second, READ, [19]);
        second.record_pass(0, at(20));
        assert!(main.does_better_than(&second));
        assert!(!failing(Unanswered).does_better_than(&second));
        fail(&main, WRITE, [21]);
        assert!(!main.does_better_than(&second));

        main.record_pass(0, at(50));
        main.record_failed_check(Unfit);
        assert!(!main.does_better_than(&second), "that was an earlier incident");
    }

    #[test]
    fn a_fallback_keeps_the_traffic_once_it_has_served_a_write_of_this_incident() {
        for is_of_this_incident in [true, false] {
            let (main, second) = (failing(Unfit), healthy());
            second.record(WRITE, Served, at(1));
            assert!(main.divert(&second, READ, at(2)));
            if is_of_this_incident {
                second.record(WRITE, Served, at(2));
            }
            fail(&second, WRITE, 10..30);
            assert_eq!(main.does_better_than(&second), !is_of_this_incident);
            assert_eq!(main.divert(&second, WRITE, at(30)), is_of_this_incident);
        }
    }

    #[test]
    fn only_a_running_diversion_is_saved() {
        let main = failing(Unfit);
        assert_eq!(main.save(), None);
        assert!(main.divert(&healthy(), READ, at(2)));
        assert_eq!(main.save(), Some(0));
        main.record_pass(0, at(3));
        assert_eq!(main.save(), None);
    }
}
