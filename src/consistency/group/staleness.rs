//! Staleness: the largest possible age of a replica's data, without comparing clocks.
//!
//! The leader is asked for its position; the proxy remembers when it *sent* that request. Everything committed before is
//! contained in the reported position, so a replica that covers the position has everything that is older than the
//! request. The age of the latest such request limits the age of the replica. One clock is read, the proxy's own; an idle
//! leader keeps responding, so the limit stays small; a leader that does not respond makes it grow, as it should.
//!
//! If upstreams report no positions, only their own statement is left ([`reported`]), which depends on their clocks;
//! users of that value label it so.
//!
//! [`Visibility`] measures the opposite: how long does a write take until each replica has it? That tells an operator
//! what a read some milliseconds after a write would see.
//!
//! Invariant: the limit is never below the real age. Samples are forgotten so that recent ones are dense and old ones
//! sparse ([`Samples::MOST`]); forgetting one can only make the limit larger.

use std::time::Duration;

use bellwether_core::moment::Moment;

use super::lineage::{Coverage, Forks, Lineage};
use super::observation::Member;
use super::position::Position;
use super::set::Set;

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

/// Staleness by MongoDB's formula, from the times of last writes that servers report (server selection, "Calculating
/// staleness"): `(S.update - S.lastWrite) - (P.update - P.lastWrite) + interval`, never below zero.
///
/// `update` is the time at which the server was asked, by the proxy's clock; `last_write` is in milliseconds of the
/// server's own.
#[must_use]
pub(crate) fn reported(replica: (Moment, u64), leader: (Moment, u64), interval: Duration) -> Duration {
    let millis = |(update, last_write): (Moment, u64)| {
        i128::from(update.as_nanos() / 1_000_000) - i128::from(last_write)
    };
    let behind = millis(replica) - millis(leader) + interval.as_millis().cast_signed();
    Duration::from_millis(u64::try_from(behind.max(0)).unwrap_or(u64::MAX))
}

/// Writes that are followed until every replica has them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Visibility {
    followed: Vec<Followed>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Followed {
    written_at: Moment,
    lineage: Lineage,
    position: Position,
    seen: Set,
}

impl Visibility {
    /// Largest number of writes that are followed at the same time.
    pub(crate) const MOST: usize = 16;

    /// Longest time for which a write is followed.
    pub(crate) const LONGEST: Duration = Duration::from_secs(60);

    /// Least time between two writes that are followed.
    pub(crate) const GAP: Duration = Duration::from_millis(100);

    /// Records a write that was acknowledged at `now` with this position. True if it will be followed: one now and then
    /// is enough.
    pub(crate) fn written(&mut self, lineage: Lineage, position: &Position, now: Moment) -> bool {
        self.followed
            .retain(|write| now.since(write.written_at) < Self::LONGEST);
        let too_soon = |write: &Followed| now.since(write.written_at) < Self::GAP;
        if self.followed.len() == Self::MOST || self.followed.last().is_some_and(too_soon) {
            return false;
        }
        self.followed.push(Followed {
            written_at: now,
            lineage,
            position: position.clone(),
            seen: Set::new(),
        });
        true
    }

    /// Records the position of a member. Returns, for each followed write that it covers for the first time, the time
    /// that the write took at most: the member may have had it before the proxy asked.
    pub(crate) fn seen(
        &mut self,
        member: Member,
        lineage: Lineage,
        position: &Position,
        forks: &Forks,
        now: Moment,
    ) -> Vec<Duration> {
        let mut took = Vec::new();
        for write in &mut self.followed {
            let wanted = (write.lineage, &write.position);
            let has = forks.satisfies((lineage, position), wanted) == Coverage::Covered;
            if has && write.seen.insert(member) {
                took.push(now.since(write.written_at));
            }
        }
        took
    }

    /// Number of writes that are followed.
    #[must_use]
    pub(crate) fn followed(&self) -> usize {
        self.followed.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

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

    #[test]
    fn reported_staleness_is_mongodb_s_formula() {
        // The example: the replica's last write is 4 s older, both were asked at the same time, every 10 s.
        let lag = reported(
            (at(50_000), 16_000),
            (at(50_000), 20_000),
            Duration::from_secs(10),
        );
        assert_eq!(lag, Duration::from_secs(14));
        // The leader was asked 3 s earlier and wrote nothing since.
        let lag = reported(
            (at(53_000), 16_000),
            (at(50_000), 20_000),
            Duration::from_secs(10),
        );
        assert_eq!(lag, Duration::from_secs(17));
        let lag = reported((at(1), u64::MAX), (at(1), 0), Duration::ZERO);
        assert_eq!(
            lag,
            Duration::ZERO,
            "a clock from the future is not less than no lag"
        );
    }

    #[test]
    fn a_write_is_followed_until_each_replica_has_it() {
        let mut visibility = Visibility::default();
        let forks = Forks::new();
        assert!(visibility.written(line(), &Position::U64(5), at(1000)));
        assert!(
            !visibility.written(line(), &Position::U64(6), at(1050)),
            "one in a while"
        );
        let mut see = |member, position, now| {
            visibility.seen(Member(member), line(), &Position::U64(position), &forks, at(now))
        };
        assert_eq!(see(1, 4, 1010), []);
        assert_eq!(see(1, 5, 1020), [Duration::from_millis(20)]);
        assert_eq!(see(1, 9, 1030), [], "only the first time counts");
        assert_eq!(see(2, 9, 1500), [Duration::from_millis(500)]);
    }

    #[test]
    fn following_is_bounded() {
        let mut visibility = Visibility::default();
        for n in 0..10_000 {
            visibility.written(line(), &Position::U64(n), at(n * 200));
        }
        assert!(visibility.followed() <= Visibility::MOST);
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
