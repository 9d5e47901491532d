use std::time::Duration;

use super::super::*;
use crate::group::lineage::Coverage;

const A: Member = Member(0);
const B: Member = Member(1);
const C: Member = Member(2);
/// Number of epochs before the first one of a test.
const EARLIER: u64 = 5;

/// Which members report an epoch.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Epochs {
    /// A follower reports that of the leader that it follows.
    Followed,
    /// A follower reports the last one in which it has led, which for C was before all others.
    Own,
    /// A follower reports the current one, whoever it follows.
    Current,
    OnlyLeaders,
    Nobody,
}

const ALL: [Epochs; 5] = [
    Epochs::Followed,
    Epochs::Own,
    Epochs::Current,
    Epochs::OnlyLeaders,
    Epochs::Nobody,
];

struct Group {
    state: GroupState,
    epochs: Epochs,
    now: Moment,
    current: u64,
}

impl Group {
    fn new(epochs: Epochs) -> Self {
        let now = Moment::ZERO.plus(Duration::from_secs(1000));
        Self {
            state: GroupState::new(3, now),
            epochs,
            now,
            current: 1,
        }
    }

    /// A leads, and all members are at 100.
    fn steady(epochs: Epochs) -> Self {
        let mut group = Self::new(epochs);
        group.leads(A, 1, 100);
        group.follows(B, 1, 100);
        group.follows(C, 1, 100);
        group
    }

    /// A has died at 100, and B has taken over there.
    fn failed_over(epochs: Epochs) -> Self {
        let mut group = Self::steady(epochs);
        group.now = group.now.plus(Duration::from_secs(10));
        group.leads(B, 2, 100);
        assert_eq!(group.state.view().leader.map(|leader| leader.member), Some(B));
        group
    }

    fn step(&mut self, event: GroupEvent) {
        for effect in self.state.step(&GroupSettings::default(), event, self.now) {
            if let Effect::Persist(number, _) = effect {
                self.step(GroupEvent::Persisted(number));
            }
        }
    }

    fn reports(&mut self, member: Member, role: Role, epoch: Option<u64>, position: u64) {
        self.now = self.now.plus(Duration::from_millis(100));
        let mut said = Observation::new(member, 0, ObservationSource::HttpProbe, self.now);
        said.role = role;
        said.epoch = epoch.map(|term| Epoch::new(EpochKind::Application, term));
        said.position = Some(Position::U64(position));
        self.step(GroupEvent::Observed(said));
    }

    fn leads(&mut self, member: Member, epoch: u64, position: u64) {
        self.current = self.current.max(epoch);
        let epoch = (self.epochs != Epochs::Nobody).then_some(epoch + EARLIER);
        self.reports(member, Role::Leader, epoch, position);
    }

    /// The member really follows the leader of `epoch`.
    fn follows(&mut self, member: Member, epoch: u64, position: u64) {
        let epoch = match self.epochs {
            Epochs::Followed => Some(epoch + EARLIER),
            Epochs::Own => Some(1),
            Epochs::Current => Some(self.current + EARLIER),
            Epochs::OnlyLeaders | Epochs::Nobody => None,
        };
        self.reports(member, Role::Follower, epoch, position);
    }

    /// True if C may serve a session that has this position of the present history.
    fn serves(&self, position: u64) -> bool {
        let view = self.state.view();
        let lineage = view.lineage.expect("a history");
        view.satisfies(C, lineage, &Position::U64(position)) == Coverage::Covered
    }

    /// True if C counts for the `ack` of a write at this position.
    fn acknowledges(&self, position: u64) -> bool {
        let view = self.state.view();
        let lineage = view.lineage.expect("a history");
        view.has_copy(C, lineage, &Position::U64(position))
    }
}

#[test]
fn a_follower_that_stands_beyond_the_new_leader_never_has_its_writes() {
    for epochs in ALL {
        for mut group in [Group::failed_over(epochs), Group::new(epochs)] {
            group.leads(B, 2, 100);
            for position in 101..110 {
                group.follows(C, 1, 105);
                assert!(!group.serves(101), "{epochs:?}");
                group.leads(B, 2, position);
                assert!(!group.serves(101), "{epochs:?} at {position}");
                assert!(!group.acknowledges(101), "{epochs:?} at {position}");
                assert_eq!(
                    group
                        .state
                        .view()
                        .staleness(C, group.now)
                        .filter(|age| age.age().as_secs() < 10),
                    None
                );
            }
        }
    }
}

#[test]
fn a_follower_that_replays_its_backlog_late_does_not_have_the_new_writes() {
    for epochs in ALL.into_iter().filter(|epochs| *epochs != Epochs::Current) {
        let mut group = Group::failed_over(epochs);
        for (leader, follower) in [
            (100, 100),
            (102, 100),
            (104, 103),
            (106, 105),
            (108, 105),
            (110, 105),
        ] {
            group.leads(B, 2, leader);
            group.follows(C, 1, follower);
            assert!(!group.serves(101), "{epochs:?} at {leader}");
        }
    }
}

#[test]
fn a_follower_that_the_leader_had_passed_before_the_proxy_started_does_not_have_its_writes() {
    for epochs in ALL.into_iter().filter(|epochs| *epochs != Epochs::Current) {
        let mut group = Group::new(epochs);
        for position in 200..205 {
            group.leads(B, 2, position);
            group.follows(C, 1, 105);
            assert!(!group.serves(101), "{epochs:?}");
        }
    }
}

#[test]
fn a_follower_that_was_ahead_at_the_takeover_is_not_level_when_the_leader_gets_there() {
    for epochs in ALL {
        let mut group = Group::steady(epochs);
        group.follows(C, 1, 104);
        group.now = group.now.plus(Duration::from_secs(10));
        group.leads(B, 2, 100);
        group.leads(B, 2, 104);
        group.follows(C, 1, 104);
        assert!(!group.serves(101) && !group.acknowledges(101), "{epochs:?}");
    }
}

#[test]
fn a_follower_of_a_former_leader_that_still_takes_writes_is_not_confirmed() {
    for epochs in [Epochs::Followed, Epochs::OnlyLeaders] {
        let mut group = Group::failed_over(epochs);
        for position in (110..200).step_by(10) {
            group.leads(B, 2, position);
            group.follows(C, 1, position + 1);
            group.leads(A, 1, position + 2);
            assert!(
                !group.serves(101) && !group.acknowledges(101),
                "{epochs:?} at {position}"
            );
        }
    }
}

#[test]
fn an_older_epoch_is_believed_where_followers_report_that_of_their_leader() {
    let mut group = Group::failed_over(Epochs::Followed);
    for position in 101..120 {
        group.leads(B, 2, position);
        group.follows(C, 1, position);
        assert!(!group.serves(101));
    }
    group.follows(C, 2, 119);
    assert!(group.serves(119));
}

#[test]
fn a_follower_that_keeps_up_is_confirmed_and_counts_for_ack() {
    for epochs in ALL {
        for lag in [0, 1, 4] {
            for (mut group, is_new) in [(Group::failed_over(epochs), false), (Group::new(epochs), true)] {
                group.leads(B, 2, 100);
                group.follows(C, 2, 100);
                for position in 101..140 {
                    group.leads(B, 2, position);
                    group.follows(C, 2, (position - lag).max(100));
                    assert!(
                        lag > 0 || group.acknowledges(position),
                        "{epochs:?} at {position}"
                    );
                }
                assert!(group.acknowledges(115), "{epochs:?}, {lag} behind");
                // To a new proxy, that looks like a backlog which is replayed at the pace of the leader.
                let is_doubtful = is_new && epochs == Epochs::Own && lag > 0;
                assert_eq!(group.serves(115), !is_doubtful, "{epochs:?}, {lag} behind");
            }
        }
    }
}

#[test]
fn a_follower_that_is_close_behind_need_not_wait_until_the_leader_has_made_up_for_a_large_loss() {
    for epochs in ALL {
        for lag in [0, 1] {
            let mut group = Group::steady(epochs);
            group.leads(A, 1, 90_000);
            group.now = group.now.plus(Duration::from_secs(10));
            for position in 101..130 {
                group.leads(B, 2, position);
                group.follows(C, 2, position - lag);
            }
            group.leads(B, 2, 140);
            assert!(group.acknowledges(108), "{epochs:?}");
            assert_eq!(group.serves(108), epochs != Epochs::Own, "{epochs:?}");
        }
    }
}

#[test]
fn a_slow_backlog_is_not_taken_for_lag() {
    let after_loss = |epochs| {
        let mut group = Group::steady(epochs);
        group.leads(A, 1, 200);
        group.now = group.now.plus(Duration::from_secs(10));
        group
    };
    for mut group in [
        after_loss(Epochs::OnlyLeaders),
        after_loss(Epochs::Nobody),
        Group::new(Epochs::Followed),
    ] {
        for position in 101..200 {
            group.leads(B, 2, position);
            group.follows(C, 1, (position - 15).max(100));
            assert!(
                !group.serves(101) && !group.acknowledges(101),
                "{:?} at {position}",
                group.epochs
            );
        }
    }
}

#[test]
fn a_backlog_that_overtakes_the_leader_is_not_taken_for_keeping_up() {
    let after_loss = |epochs| {
        let mut group = Group::steady(epochs);
        group.leads(A, 1, 9000);
        group.now = group.now.plus(Duration::from_secs(10));
        group
    };
    let witnesses = [Epochs::Followed, Epochs::Own, Epochs::OnlyLeaders, Epochs::Nobody].map(after_loss);
    for mut group in witnesses.into_iter().chain([Group::new(Epochs::Followed)]) {
        for step in 0..100 {
            group.leads(B, 2, 1000 + 20 * step);
            group.follows(C, 1, 101 + 40 * step);
            assert!(
                !group.serves(101) && !group.acknowledges(101),
                "{:?} in step {step}",
                group.epochs
            );
        }
    }
}

#[test]
fn a_new_proxy_does_not_count_a_follower_in_an_older_epoch_that_is_level_by_chance() {
    let mut group = Group::new(Epochs::Followed);
    group.leads(B, 2, 100);
    group.follows(C, 1, 101);
    group.leads(B, 2, 101);
    assert!(!group.serves(101) && !group.acknowledges(101));
}

#[test]
fn a_follower_that_is_level_needs_no_writes_unless_a_new_proxy_finds_it_in_an_older_epoch() {
    for epochs in ALL {
        for (mut group, is_new) in [(Group::failed_over(epochs), false), (Group::new(epochs), true)] {
            group.leads(B, 2, 100);
            group.follows(C, 2, 100);
            assert_eq!(
                group.serves(100),
                !(is_new && epochs == Epochs::Own),
                "{epochs:?}"
            );
        }
    }
}

#[test]
fn a_follower_may_be_ahead_of_a_leader_that_reports_late() {
    for epochs in [Epochs::Followed, Epochs::OnlyLeaders, Epochs::Nobody] {
        let mut group = Group::failed_over(epochs);
        for position in (110..=190).step_by(10) {
            group.follows(C, 2, position);
            group.leads(B, 2, position - 5);
        }
        assert!(group.serves(185), "{epochs:?}");
    }
}

#[test]
fn a_follower_that_has_been_rebuilt_serves_again() {
    for epochs in ALL {
        let mut group = Group::failed_over(epochs);
        group.follows(C, 1, 500);
        for position in 101..106 {
            group.leads(B, 2, position);
            group.follows(C, 2, position);
        }
        assert!(group.serves(105), "{epochs:?}");
    }
}

#[test]
fn a_follower_that_moves_while_a_successor_waits_does_not_have_the_lost_writes() {
    for epochs in [Epochs::Followed, Epochs::OnlyLeaders] {
        let mut group = Group::steady(epochs);
        group.leads(A, 1, 101);
        group.leads(B, 2, 102);
        assert!(group.state.waiting().is_some());
        group.follows(C, 1, 100);
        assert!(group.serves(100), "{epochs:?}");
        for _ in 0..2 {
            group.follows(C, 2, 102);
            assert!(!group.serves(101), "{epochs:?}");
        }
    }
}

#[test]
fn a_promoted_follower_of_an_earlier_leader_does_not_keep_the_writes_of_the_last_one() {
    let mut group = Group::failed_over(Epochs::Followed);
    group.follows(C, 1, 105);
    group.leads(B, 2, 101);
    let second = group.state.view().lineage.expect("a history");
    group.now = group.now.plus(Duration::from_secs(10));
    group.leads(C, 3, 105);
    let coverage = group.state.view().satisfies(C, second, &Position::U64(101));
    assert_eq!(coverage, Coverage::Unknown);
}
