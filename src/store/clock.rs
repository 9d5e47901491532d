//! The time by which results expire.
//!
//! Invariant: one wrong clock deletes nothing. A result is stamped with the latest of the times that are at hand, and
//! expires by the earliest. Earlier versions compare the stamp with their wall clock, so it is never behind that.

use tokio::time::Instant;

/// Stamp of a row that never expires, also in earlier versions.
pub(super) const NEVER: i64 = i64::MAX;

/// Time of a store in milliseconds: that of PostgreSQL, or with a file one that continues from its newest result.
#[derive(Debug, Clone, Copy)]
pub(super) struct StoreClock {
    first: (i64, Instant),
    latest: (i64, Instant),
    /// With a file, the later of the newest result and the wall clock at the first reading.
    own_start: Option<i64>,
}

impl StoreClock {
    /// Adds a reading of PostgreSQL's clock, or starts with one.
    pub(super) fn read(clock: Option<Self>, millis: i64) -> Self {
        let latest = (millis, Instant::now());
        Self {
            first: clock.map_or(latest, |clock| clock.first),
            latest,
            own_start: None,
        }
    }

    /// Starts the clock of a file.
    pub(super) fn of_file(newest: i64, wall: i64) -> Self {
        Self {
            own_start: Some(newest.max(wall)),
            ..Self::read(None, newest)
        }
    }

    /// Current time.
    pub(super) fn now(self) -> i64 {
        since(self.latest)
    }

    /// Stamp for a result that ends now.
    pub(super) fn stamp(self, wall: i64) -> i64 {
        let own = self.own_start.map(|start| since((start, self.first.1)));
        own.unwrap_or_else(|| self.now()).max(wall)
    }

    /// Stamp below which results are older than `age`.
    pub(super) fn expired(self, age: u64, wall: i64) -> i64 {
        let now = match self.own_start {
            // Whatever was in the file at the start is old enough by now.
            Some(start) if self.first.1.elapsed().as_millis() >= age.into() => since((start, self.first.1)),
            _ => self.now().min(since(self.first)).min(wall),
        };
        now.saturating_sub_unsigned(age)
    }
}

fn since((millis, at): (i64, Instant)) -> i64 {
    millis.saturating_add(i64::try_from(at.elapsed().as_millis()).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::StoreClock;

    const DAY: i64 = 86_400_000;

    #[test]
    fn a_jump_in_either_direction_expires_nothing() {
        let clock = StoreClock::read(None, 10 * DAY);
        let ahead = StoreClock::read(Some(clock), 20 * DAY);
        assert_eq!((ahead.now() / DAY, ahead.expired(0, 20 * DAY) / DAY), (20, 10));
        assert_eq!(StoreClock::read(Some(ahead), DAY).expired(0, 20 * DAY) / DAY, 1);
    }

    #[test]
    fn a_clock_that_is_wrong_from_the_start_expires_nothing() {
        for (store, wall) in [(10 * DAY, 20 * DAY), (20 * DAY, 10 * DAY)] {
            for clock in [StoreClock::read(None, store), StoreClock::of_file(store, wall)] {
                assert_eq!(clock.stamp(wall) / DAY, 20);
                assert_eq!(clock.expired(DAY.cast_unsigned(), wall) / DAY, 9);
            }
        }
    }
}
