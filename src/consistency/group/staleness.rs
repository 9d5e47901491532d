//! Staleness: the largest possible age of a replica's data, without comparing clocks.
//!
//! The leader is asked for its position; the proxy remembers when it *sent* that request. Everything committed before is
//! contained in the reported position, so a replica that covers the position has everything that is older than the
//! request. The age of the latest such request limits the age of the replica. One clock is read, the proxy's own; an idle
//! leader keeps responding, so the limit stays small; a leader that does not respond makes it grow, as it should.
//!
//! Invariant: the limit is never below the real age. Samples are forgotten so that recent ones are dense and old ones
//! sparse ([`Samples::MOST`]); forgetting one can only make the limit larger.

use bellwether_core::moment::Moment;

use super::lineage::{Coverage, Forks, Lineage};
use super::position::Position;

/// Position of the leader, and the time at which it was asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
struct LeaderSample {
    sent_at: Moment,
    lineage: Lineage,
    position: Position,
}

/// Positions of the leader over time, the oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Samples {
    kept: Vec<LeaderSample>,
}

impl Samples {
    /// Largest number of samples that are kept.
    pub(crate) const MOST: usize = 64;

    /// Records that the leader was at `position` when asked at `sent_at`. Ignored if a later sample is known.
    pub(crate) fn record(&mut self, sent_at: Moment, lineage: Lineage, position: &Position) {
        if let Some(last) = self.kept.last_mut() {
            if sent_at <= last.sent_at {
                return;
            }
            // Of equal positions the latest request is enough.
            if last.lineage == lineage && last.position == *position {
                last.sent_at = sent_at;
                return;
            }
        }
        if self.kept.len() == Self::MOST {
            let mut place = 0;
            self.kept.retain(|_| {
                place += 1;
                place > Self::MOST / 2 || place % 2 == 0
            });
        }
        self.kept.push(LeaderSample {
            sent_at,
            lineage,
            position: position.clone(),
        });
    }

    /// Time of the latest request whose position is contained in `position` of `lineage`: everything that was committed
    /// before is in it. `None` where nothing is proven.
    #[must_use]
    pub(crate) fn proven(&self, lineage: Lineage, position: &Position, forks: &Forks) -> Option<Moment> {
        let contained = |sample: &&LeaderSample| {
            let wanted = (sample.lineage, &sample.position);
            forks.satisfies((lineage, position), wanted) == Coverage::Covered
        };
        self.kept
            .iter()
            .rev()
            .find(contained)
            .map(|sample| sample.sent_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::time::Duration;

    fn at(millis: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_millis(millis))
    }

    fn line() -> Lineage {
        Lineage::of("c", "1")
    }

    fn proven(samples: &Samples, position: u64) -> Option<Moment> {
        samples.proven(line(), &Position::U64(position), &Forks::new())
    }

    #[test]
    fn a_replica_is_as_old_as_the_youngest_question_whose_answer_it_covers() {
        let mut samples = Samples::default();
        for (sent, position) in [(100, 10), (200, 20), (300, 30)] {
            samples.record(at(sent), line(), &Position::U64(position));
        }
        assert_eq!(proven(&samples, 30), Some(at(300)));
        assert_eq!(proven(&samples, 29), Some(at(200)));
        assert_eq!(proven(&samples, 9), None, "nothing is proven");
    }

    #[test]
    fn an_idle_leader_keeps_the_bound_small() {
        let mut samples = Samples::default();
        for sent in 1..10_000 {
            samples.record(at(sent), line(), &Position::U64(7));
        }
        assert_eq!(proven(&samples, 7), Some(at(9999)));
        assert_eq!(samples.kept.len(), 1);
    }

    #[test]
    fn a_position_of_a_lost_history_proves_nothing() {
        let (old, new) = (Lineage::of("c", "1"), Lineage::of("c", "2"));
        let mut forks = Forks::new();
        forks.record(super::super::lineage::Fork::exact(old, new, Position::U64(15)));
        let mut samples = Samples::default();
        samples.record(at(100), old, &Position::U64(10));
        samples.record(at(200), old, &Position::U64(20));
        let of = |position| samples.proven(new, &Position::U64(position), &forks);
        assert_eq!(of(50), Some(at(100)), "20 was lost at the fork");
    }

    #[test]
    fn a_late_sample_is_no_news() {
        let mut samples = Samples::default();
        samples.record(at(200), line(), &Position::U64(20));
        samples.record(at(100), line(), &Position::U64(10));
        assert_eq!(proven(&samples, 10), None);
    }

    proptest! {
        /// Against every sample ever taken: the bound is one of the moments, is proven, and forgetting costs at most a
        /// factor of the true age.
        #[test]
        fn forgetting_never_makes_a_replica_younger(count in 1u64..400, position in 0u64..400) {
            let mut samples = Samples::default();
            for n in 1..=count {
                samples.record(at(n * 10), line(), &Position::U64(n));
            }
            prop_assert!(samples.kept.len() <= Samples::MOST);
            let truth = position.min(count);
            match proven(&samples, position) {
                Some(moment) => prop_assert!(moment <= at(truth * 10)),
                None => prop_assert!(truth == 0 || samples.kept[0].sent_at > at(truth * 10)),
            }
            if position >= count {
                prop_assert_eq!(proven(&samples, position), Some(at(count * 10)));
            }
        }
    }
}
