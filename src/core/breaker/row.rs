//! Failures in a row: their number, and the time of the first.
//!
//! Both are in one word, so that no reader sees the count of one row with the beginning of another. A good call looks
//! whether there is a row and writes nothing if there is none.

use std::time::Duration;

use crate::moment::Moment;
use crate::sync::{AtomicU64, Ordering};

/// Milliseconds of the first failure above, the count below; 0 without a row.
#[derive(Debug)]
pub(super) struct FailureRow(AtomicU64);

/// A row at the time of reading.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FailuresInRow {
    pub(super) failures: u32,
    pub(super) began: Moment,
}

const COUNT_BITS: u32 = 20;
/// Largest count; further failures are not counted. No rule needs more.
const MOST: u64 = (1 << COUNT_BITS) - 1;
/// Nanoseconds of a millisecond.
const NANOS: u64 = 1_000_000;

impl FailureRow {
    pub(super) fn new(seen: Option<FailuresInRow>) -> Self {
        Self(AtomicU64::new(seen.map_or(0, FailuresInRow::word)))
    }

    /// Adds a failure.
    pub(super) fn fail(&self, now: Moment) -> FailuresInRow {
        // Ordering: Relaxed throughout; the word carries all that belongs together.
        let mut word = self.0.load(Ordering::Relaxed);
        loop {
            let next = match FailuresInRow::read(word) {
                None => FailuresInRow {
                    failures: 1,
                    // Rounded as when read back, so that all failures of a row have the same beginning.
                    began: whole_millis(now),
                },
                Some(seen) => FailuresInRow {
                    failures: seen.failures + 1,
                    ..seen
                },
            };
            match self
                .0
                .compare_exchange_weak(word, next.word(), Ordering::Relaxed, Ordering::Relaxed)
            {
                Ok(_) => return next,
                Err(other) => word = other,
            }
        }
    }

    /// Ends the row, after a good call or a change of state.
    pub(super) fn end(&self) {
        if self.0.load(Ordering::Relaxed) != 0 {
            self.0.store(0, Ordering::Relaxed);
        }
    }

    pub(super) fn seen(&self) -> Option<FailuresInRow> {
        FailuresInRow::read(self.0.load(Ordering::Relaxed))
    }
}

impl FailuresInRow {
    fn read(word: u64) -> Option<Self> {
        (word != 0).then(|| Self {
            failures: u32::try_from(word & MOST).unwrap_or(u32::MAX),
            began: Moment::from_nanos((word >> COUNT_BITS) * NANOS),
        })
    }

    fn word(self) -> u64 {
        let millis = self.began.as_nanos() / NANOS;
        millis << COUNT_BITS | u64::from(self.failures.max(1)).min(MOST)
    }

    /// Number of failures, and the time since the first.
    pub(super) fn at(self, now: Moment) -> (u32, Duration) {
        (self.failures, now.since(self.began))
    }
}

const fn whole_millis(now: Moment) -> Moment {
    Moment::from_nanos(now.as_nanos() / NANOS * NANOS)
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn all_failures_of_a_row_tell_the_same_beginning() {
        let row = FailureRow::new(None);
        let first = row.fail(Moment::from_nanos(1_234_567_890));
        let second = row.fail(Moment::from_nanos(2_345_678_901));
        assert_eq!(first.began, second.began);
    }

    #[test]
    fn a_row_knows_its_length_and_its_beginning() {
        let at = |millis| Moment::ZERO.plus(Duration::from_millis(millis));
        let row = FailureRow::new(None);
        assert_eq!(row.seen(), None);
        for failures in 1..=3 {
            let seen = row.fail(at(100 * u64::from(failures)));
            assert_eq!(seen.at(at(1_100)), (failures, Duration::from_secs(1)));
        }
        row.end();
        assert_eq!(row.fail(at(5_000)).at(at(5_000)), (1, Duration::ZERO));
    }

    #[test]
    fn a_very_long_row_stays_one() {
        let began = Moment::ZERO.plus(Duration::from_secs(86_400 * 365 * 100));
        let most = u32::try_from(MOST).unwrap();
        let row = FailureRow::new(Some(FailuresInRow {
            failures: most,
            began,
        }));
        assert_eq!(
            row.fail(began),
            FailuresInRow {
                failures: most + 1,
                began
            }
        );
        assert_eq!(
            row.seen(),
            Some(FailuresInRow {
                failures: most,
                began
            })
        );
    }
}
