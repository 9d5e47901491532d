//! Tenure: the number of a leadership in a registry.
//!
//! A registry names the leader, but its count does not always order leaders, nor do all proxies read the same number in
//! it: the history of a key may be forgotten, or a lease made anew. So its number is compared with those that are known
//! already, from any source, and a known number of the same leadership is used instead. A leadership that was confirmed
//! after a number was learned, and cannot be the same, is a later one.
//!
//! Invariant: a leadership never gets a lower number than it had here.

use bellwether_core::moment::Moment;

use super::super::epoch::{Epoch, EpochKind};
use super::GroupState;

/// Kind of number that a registry counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegistryCount {
    /// Revisions of a store. The leader had not changed at this revision, so each number between names the same
    /// leadership.
    Revisions(u64),
    /// Transitions of a lease. The time at which the lease was acquired tells two leaderships with the same count apart,
    /// because a lease that is made anew starts from zero.
    Transitions,
}

impl GroupState {
    /// Number of the leadership that a registry counts as `said`, when asked at `asked_at`. `refused_for` is the epoch
    /// because of which an upstream refused an older one, and the time of that.
    #[must_use]
    pub fn number(
        &self,
        said: Epoch,
        count: RegistryCount,
        asked_at: Moment,
        refused_for: Option<(Epoch, Moment)>,
    ) -> Epoch {
        let highest = self.highest_of(said.kind);
        let highest = highest.map(|highest| (highest, self.learned_at(said.kind)));
        let known = [highest, refused_for].into_iter().flatten();
        let known = known.filter(|(known, _)| known.kind == said.kind);
        let order = |epoch: Epoch| (epoch.term, epoch.tie);
        match count {
            RegistryCount::Revisions(latest) => {
                let same = known.map(|(known, _)| known).filter(|known| known.term <= latest);
                same.chain([said])
                    .max_by_key(|epoch| order(*epoch))
                    .unwrap_or(said)
            }
            RegistryCount::Transitions => match known.max_by_key(|(known, _)| order(*known)) {
                Some((known, _)) if said < known && said.tie == known.tie => known,
                Some((known, learned_at)) if said < known && asked_at > learned_at => {
                    Epoch::with_tie(said.kind, known.term.saturating_add(1), said.tie)
                }
                _ => said,
            },
        }
    }

    fn learned_at(&self, kind: EpochKind) -> Moment {
        let mut learned = self.learned.iter();
        learned
            .find(|(known, _)| *known == kind)
            .map_or(Moment::ZERO, |(_, at)| *at)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::{Durable, GroupEvent, GroupSettings};
    use super::*;

    fn at(seconds: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_secs(seconds))
    }

    /// A group that has learned this epoch after ten seconds.
    fn knowing(epoch: Epoch) -> GroupState {
        let mut state = GroupState::new(1, at(0));
        let known = Durable {
            epochs: vec![epoch],
            ..Durable::default()
        };
        state.step(&GroupSettings::default(), GroupEvent::Restored(known), at(10));
        state
    }

    fn lease(transitions: u64, acquired: u64) -> Epoch {
        Epoch::with_tie(EpochKind::K8sLease, transitions, acquired)
    }

    #[test]
    fn a_lease_that_counts_from_nothing_goes_on_from_what_was_known() {
        let state = knowing(lease(3, 500));
        for (said, expected, why) in [
            (lease(4, 600), lease(4, 600), "as it should be"),
            (lease(4, 400), lease(4, 400), "the clock of its holder is slow"),
            (lease(3, 500), lease(3, 500), "it was renewed"),
            (lease(2, 500), lease(3, 500), "another proxy had counted further"),
            (lease(0, 600), lease(4, 600), "it was deleted and made again"),
            (lease(0, 400), lease(4, 400), "the same with a slow clock"),
            (
                lease(3, 400),
                lease(4, 400),
                "nobody counts, and the clock is slow",
            ),
        ] {
            let number = state.number(said, RegistryCount::Transitions, at(11), None);
            assert_eq!(number, expected, "{why}");
        }
    }

    #[test]
    fn what_was_said_before_a_later_one_was_heard_of_is_not_later() {
        let state = knowing(lease(3, 500));
        let number = |asked_at| state.number(lease(2, 400), RegistryCount::Transitions, asked_at, None);
        assert_eq!(number(at(9)), lease(2, 400));
        assert_eq!(number(at(11)), lease(4, 400));
    }

    #[test]
    fn a_lease_that_does_not_say_when_it_was_acquired_is_ordered_by_its_count_alone() {
        let state = knowing(lease(3, 0));
        for (said, expected) in [(2, 3), (3, 3), (4, 4)] {
            let number = state.number(lease(said, 0), RegistryCount::Transitions, at(11), None);
            assert_eq!(number, lease(expected, 0));
        }
    }

    #[test]
    fn what_an_upstream_has_seen_of_the_same_leadership_is_its_number() {
        let state = knowing(lease(0, 500));
        let refused = |epoch| Some((epoch, at(11)));
        let number =
            |refused_for| state.number(lease(0, 500), RegistryCount::Transitions, at(12), refused_for);
        assert_eq!(number(refused(lease(4, 500))), lease(4, 500));
        assert_eq!(number(refused(lease(3, 100))), lease(4, 500), "of the one before");
        let of_others = refused(Epoch::new(EpochKind::RaftTerm, 9));
        assert_eq!(number(of_others), lease(0, 500), "of another kind");
    }

    #[test]
    fn a_revision_at_which_the_holder_was_the_same_is_as_good_as_the_first() {
        let key = |revision| Epoch::new(EpochKind::EtcdKey, revision);
        let number = |known, latest| {
            knowing(key(known)).number(key(5), RegistryCount::Revisions(latest), at(11), None)
        };
        assert_eq!(
            number(30, 40),
            key(30),
            "another proxy had not seen the beginning"
        );
        assert_eq!(number(30, 20), key(5), "the store has gone back");
        assert_eq!(number(3, 40), key(5));
        let refused_for = Some((key(30), at(11)));
        let state = knowing(key(5));
        assert_eq!(
            state.number(key(5), RegistryCount::Revisions(40), at(12), refused_for),
            key(30)
        );
        assert_eq!(
            state.number(key(5), RegistryCount::Revisions(20), at(12), refused_for),
            key(5)
        );
    }
}
