//! Which readings of a changing file count, and when the file counts as finished. Pure.

use std::time::Duration;

use bellwether_config::access_files::Progress;
use bellwether_core::Moment;

/// Time for which a file may be missing or empty before that counts. Many tools delete or truncate a file before they write it.
const ABSENCE: Duration = Duration::from_secs(2);
/// Longest pause between two readings of a file that is changing. It takes up to three of them to remove an entry.
const LONGEST_PAUSE: Duration = Duration::from_millis(250);
/// Shortest such pause, which keeps `debounce: 0s` from reading a busy file all the time.
const SHORTEST_PAUSE: Duration = Duration::from_millis(20);

/// The pause between two readings of a file that counts as finished once it has not changed for `debounce`.
#[must_use]
pub fn pause(debounce: Duration) -> Duration {
    debounce.clamp(SHORTEST_PAUSE, LONGEST_PAUSE)
}

/// How a reading compares with the last one that counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Seen {
    Same,
    Other,
    /// The file has become missing, unreadable or empty.
    Absent,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Timing {
    phase: Phase,
    /// Time since which every reading has found the file absent.
    absent_since: Option<Moment>,
}

#[derive(Clone, Copy, Debug, Default)]
enum Phase {
    /// The text is in force as a finished file.
    #[default]
    Settled,
    /// The text was first read at `since`, and last at `read_at`.
    Changing { since: Moment, read_at: Moment },
}

impl Timing {
    /// Notes a reading, and returns whether the file counts as finished or as moving; none if the reading does not count.
    pub(super) fn advance(&mut self, seen: Seen, now: Moment, debounce: Duration) -> Option<Progress> {
        if seen == Seen::Absent {
            if now.since(*self.absent_since.get_or_insert(now)) < ABSENCE {
                return None;
            }
            *self = Self::default();
            return Some(Progress::Still);
        }
        self.absent_since = None;
        let since = match (self.phase, seen) {
            (Phase::Settled, Seen::Same) => return None,
            // Two readings in quick succession are no more evidence than one.
            (Phase::Changing { read_at, .. }, _) if now.since(read_at) < pause(debounce) => return None,
            (Phase::Changing { since, .. }, Seen::Same) if now.since(since) >= debounce => {
                self.phase = Phase::Settled;
                return Some(Progress::Still);
            }
            (Phase::Changing { since, .. }, Seen::Same) => since,
            (_, Seen::Other | Seen::Absent) => now,
        };
        self.phase = Phase::Changing { since, read_at: now };
        Some(Progress::Moving)
    }

    pub(super) const fn is_settled(self) -> bool {
        matches!(self.phase, Phase::Settled) && self.absent_since.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::Seen::{Absent, Other, Same};
    use super::*;
    use Progress::{Moving, Still};

    /// What each reading counts as, given its time in milliseconds.
    fn results<const N: usize>(readings: [(u64, Seen); N]) -> [Option<Progress>; N] {
        let mut timing = Timing::default();
        readings.map(|(at, seen)| timing.advance(seen, Moment::from_nanos(at * 1_000_000), LONGEST_PAUSE))
    }

    #[test]
    fn a_file_that_never_rests_is_applied_at_every_pause() {
        assert_eq!(
            results([(0, Other), (250, Other), (500, Other)]),
            [Some(Moving); 3]
        );
    }

    #[test]
    fn a_file_is_finished_once_it_has_rested() {
        let readings = [(0, Other), (10, Same), (250, Same), (500, Same)];
        assert_eq!(results(readings), [Some(Moving), None, Some(Still), None]);
    }

    #[test]
    fn an_absence_counts_only_if_it_lasts() {
        let readings = [
            (0, Absent),
            (1500, Same),
            (2000, Absent),
            (3999, Absent),
            (4000, Absent),
        ];
        assert_eq!(results(readings), [None, None, None, None, Some(Still)]);
    }
}
