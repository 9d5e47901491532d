//! Errors that keep appearing in the proxy's log.

use std::time::Duration;

use super::finding::{Finding, Impact};
use super::words::listed;
use crate::moment::Moment;

/// Repetitions that come sooner belong to the same occasion, and those that come later begin anew.
const GAPS: std::ops::Range<Duration> = Duration::from_secs(1)..Duration::from_secs(300);

/// The times at which one error was logged.
#[derive(Debug, Clone, Copy)]
pub struct Recurrence {
    last: Moment,
    until: Moment,
}

impl Recurrence {
    /// An error that has been logged once.
    #[must_use]
    pub const fn new(now: Moment) -> Self {
        Self {
            last: now,
            until: Moment::ZERO,
        }
    }

    /// Records a repetition. Nothing announces the end of an error, so it counts until two more repetitions have failed to come.
    pub fn repeat(&mut self, now: Moment) {
        let gap = now.since(self.last);
        if GAPS.contains(&gap) {
            self.until = now.plus(2 * gap + 5 * GAPS.start);
        }
        if gap >= GAPS.start {
            self.last = now;
        }
    }

    /// True while the error keeps recurring.
    #[must_use]
    pub fn goes_on(&self, now: Moment) -> bool {
        now < self.until
    }
}

/// One problem for all such errors, because they usually have one cause, such as a full disk.
#[must_use]
pub fn recurring_errors(messages: &[String]) -> Option<Finding> {
    (!messages.is_empty()).then(|| {
        Finding::new("recurring_error", "process", Impact::Later, "An error keeps recurring in the proxy's log")
            .why(format!("The log says: {}.", listed(messages.iter().cloned(), "; ")))
            .does("Keeps serving traffic, and keeps trying.")
            .you("Fix the cause before you restart the proxy. If a file cannot be written, check its folder's permissions and free space.")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_a_problem_only_while_it_recurs() {
        let at = |millis| Moment::ZERO.plus(Duration::from_millis(millis));
        let mut error = Recurrence::new(at(0));
        error.repeat(at(10));
        assert!(!error.goes_on(at(20)));
        error.repeat(at(5_000));
        assert!(error.goes_on(at(15_000)) && !error.goes_on(at(20_000)));
        error.repeat(at(3_600_000));
        assert!(!error.goes_on(at(3_600_001)));
    }
}
