//! Diversion: whether a cluster that fails its health checks is really down, so that its requests go to a healthy fallback
//! cluster instead of being tried in panic mode.
//!
//! A failing check has an innocent explanation: it may be mistyped. Either of two facts rules that out. The cluster has passed this
//! very check before, or its writes keep failing too. Failing reads are left to the circuit breaker, because one broken page can
//! produce them, and a read that fails goes to the fallback anyway.
//!
//! Invariant: reads and writes get the same verdict, so that a client finds what it has written. The only exception is a trial
//! write, and if that succeeds, the reads return with it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::moment::Moment;

/// Writes that have to fail in a row, and for how long. These are the figures of the default breaker's outage.
const FAILED_WRITES: u32 = 10;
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
    /// Mirrors whether `writes` is anything but [`Writes::Succeeding`], so that a successful write takes no lock.
    has_failed_write: AtomicBool,
    evidence: Mutex<Evidence>,
}

#[derive(Debug, Default)]
struct Evidence {
    /// Fingerprint of the check that is configured now.
    check: u64,
    /// Fingerprint of the check that an endpoint has passed last.
    passed: Option<u64>,
    /// True if a request has been diverted since that pass.
    has_diverted: bool,
    writes: Writes,
}

#[derive(Debug, Clone, Copy, Default)]
enum Writes {
    #[default]
    Succeeding,
    Doubtful {
        failures: u32,
        since: Moment,
    },
    Failing {
        next_trial: Moment,
    },
}

impl Evidence {
    fn grounds(&self) -> Option<DiversionGrounds> {
        match self.writes {
            _ if self.passed == Some(self.check) => Some(DiversionGrounds::PassedBefore),
            Writes::Failing { .. } => Some(DiversionGrounds::FailedWrites),
            Writes::Succeeding | Writes::Doubtful { .. } => None,
        }
    }
}

impl Diversion {
    /// Sets the fingerprint of the cluster's health check. Passes of any other check prove nothing about it.
    pub fn configure_check(&self, check: u64) {
        self.lock().check = check;
    }

    /// Records that an endpoint has passed the check with this fingerprint.
    pub fn record_pass(&self, check: u64) {
        let mut evidence = self.lock();
        evidence.passed = Some(check);
        evidence.has_diverted = false;
        self.set_writes(&mut evidence, Writes::Succeeding);
    }

    /// Records the result of a write at any endpoint of the cluster.
    #[inline]
    pub fn record_write(&self, has_failed: bool, now: Moment) {
        // Ordering: Relaxed; a hint, and the next write corrects one that was late.
        if has_failed || self.has_failed_write.load(Ordering::Relaxed) {
            self.follow_writes(has_failed, now);
        }
    }

    #[cold]
    fn follow_writes(&self, has_failed: bool, now: Moment) {
        let mut evidence = self.lock();
        let writes = match evidence.writes {
            _ if !has_failed => Writes::Succeeding,
            Writes::Succeeding => Writes::Doubtful {
                failures: 1,
                since: now,
            },
            Writes::Doubtful { failures, since } => {
                let failures = failures.saturating_add(1);
                match failures >= FAILED_WRITES && now.since(since) >= FAILING_FOR {
                    true => Writes::Failing {
                        next_trial: now.plus(TRIAL_INTERVAL),
                    },
                    false => Writes::Doubtful { failures, since },
                }
            }
            failing @ Writes::Failing { .. } => failing,
        };
        self.set_writes(&mut evidence, writes);
    }

    /// The reason to believe the check when all endpoints fail it; none if it may simply be wrong.
    #[must_use]
    pub fn grounds(&self) -> Option<DiversionGrounds> {
        self.lock().grounds()
    }

    /// Decides about a request while all endpoints fail their checks and the fallback is healthy. True if it goes to the fallback.
    pub fn divert(&self, is_write: bool, now: Moment) -> bool {
        let mut evidence = self.lock();
        let Some(grounds) = evidence.grounds() else {
            return false;
        };
        if let (DiversionGrounds::FailedWrites, Writes::Failing { next_trial }) =
            (grounds, &mut evidence.writes)
            && is_write
            && now >= *next_trial
        {
            *next_trial = now.plus(TRIAL_INTERVAL);
            return false;
        }
        evidence.has_diverted = true;
        true
    }

    /// The passed check, for the next process to restore with [`Diversion::restore`]. It is needed only during a diversion, since a
    /// working cluster soon passes again. Leaving it out otherwise keeps the state readable for a rollback.
    #[must_use]
    pub fn save(&self) -> Option<u64> {
        let evidence = self.lock();
        if evidence.has_diverted {
            evidence.passed
        } else {
            None
        }
    }

    /// Continues the diversion of the previous process.
    pub fn restore(&self, passed: u64) {
        let mut evidence = self.lock();
        // Requests may arrive before the checks have started, and must not go back to the cluster meanwhile.
        evidence.check = passed;
        evidence.passed = Some(passed);
        evidence.has_diverted = true;
    }

    fn set_writes(&self, evidence: &mut Evidence, writes: Writes) {
        evidence.writes = writes;
        // Ordering: Relaxed; written under the lock.
        self.has_failed_write
            .store(!matches!(writes, Writes::Succeeding), Ordering::Relaxed);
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

    fn after_failed_writes(times: impl IntoIterator<Item = u64>) -> Diversion {
        let diversion = Diversion::default();
        diversion.configure_check(1);
        for second in times {
            diversion.record_write(true, at(second));
        }
        diversion
    }

    #[test]
    fn only_a_pass_of_the_present_check_makes_it_credible() {
        let diversion = after_failed_writes([]);
        assert!(!diversion.divert(WRITE, at(1)));
        diversion.record_pass(1);
        assert!(diversion.divert(READ, at(2)));
        assert!(diversion.divert(WRITE, at(1000)), "no write is a trial");
        diversion.configure_check(2);
        assert_eq!(diversion.grounds(), None);
    }

    #[test]
    fn a_few_failed_writes_or_a_burst_of_them_prove_nothing() {
        assert_eq!(after_failed_writes(0..9).grounds(), None);
        assert_eq!(after_failed_writes([1; 100]).grounds(), None);
        let interrupted = after_failed_writes(0..9);
        interrupted.record_write(false, at(9));
        interrupted.record_write(true, at(10));
        assert_eq!(interrupted.grounds(), None);
        assert_eq!(
            after_failed_writes(0..10).grounds(),
            Some(DiversionGrounds::FailedWrites)
        );
    }

    #[test]
    fn one_trial_write_brings_reads_and_writes_back_together() {
        let diversion = after_failed_writes(0..10);
        assert!(diversion.divert(WRITE, at(38)));
        assert!(
            diversion.divert(READ, at(40)),
            "a read would miss the diverted writes"
        );
        assert!(!diversion.divert(WRITE, at(40)));
        assert!(diversion.divert(WRITE, at(40)), "one trial is enough");
        diversion.record_write(true, at(41));
        assert!(diversion.divert(WRITE, at(69)));
        assert!(!diversion.divert(WRITE, at(70)));
        diversion.record_write(false, at(70));
        assert!(!diversion.divert(READ, at(70)));
    }

    #[test]
    fn only_a_running_diversion_is_saved() {
        let diversion = after_failed_writes([]);
        diversion.record_pass(1);
        assert_eq!(diversion.save(), None);
        assert!(diversion.divert(READ, at(1)));
        assert_eq!(diversion.save(), Some(1));
        diversion.record_pass(1);
        assert_eq!(diversion.save(), None);
    }
}
