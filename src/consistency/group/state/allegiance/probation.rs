//! Probation: the evidence that one follower has given under the present leader.

use std::time::Duration;

use bellwether_core::moment::Moment;

use super::super::PositionSeen;
use crate::group::position::Position;
use crate::group::view::Following;

/// Number of times that a follower has to catch up if a leader change is known. Replaying a backlog is good for one, and for
/// two if a probe sees it half done.
const ROUNDS: usize = 3;
/// Greatest lag of a follower that is close behind the leader.
const CLOSE: Duration = Duration::from_secs(1);
/// Time for which it has to stay there. A backlog can look like any lag, and is close for a moment while it overtakes the leader.
const CLOSE_FOR: Duration = Duration::from_secs(3);

/// What the epoch of a follower says about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EpochSign {
    /// It is that of the leader.
    Current,
    /// There is none.
    Silent,
    /// It is older, but this service may tell the epoch only to its leader.
    Older,
    /// It is older, although the followers of this service report that of their leader.
    Former,
}

/// Another member that claims to lead, or did when it was last heard. A follower may have its data from there.
#[derive(Debug)]
pub(super) struct Rival {
    pub(super) seen: PositionSeen,
    pub(super) is_alive: bool,
}

/// Conclusion about a follower.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// It follows this leader, and need not be watched any more.
    Passed,
    ForNow(Following),
}

#[derive(Debug, Clone, PartialEq, Default)]
pub(in super::super) struct Probation {
    /// Time of the leader change that began it; `None` for a member that has just been met.
    changed_at: Option<Moment>,
    /// First position that the follower has reported since.
    first: Option<Position>,
    /// A position of the follower that the leader was found to lack afterwards, so that it cannot have come from there.
    ahead_at: Option<Position>,
    progress: Option<Progress>,
}

/// The times that a follower has caught up with the leader.
#[derive(Debug, Clone, PartialEq)]
struct Progress {
    /// Its position at the start of this round.
    from: Position,
    /// First position of the leader beyond that. Reaching it completes the round.
    goal: Option<Goal>,
    /// A goal that it had reached by that time, and that rivals have not been asked about since.
    reached: Option<(Goal, Moment)>,
    /// Rounds that no rival explains.
    rounds: usize,
    /// Its latest rounds close behind the leader, unless it has been ahead or far behind since.
    streak: Option<Streak>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct Streak {
    first: Moment,
    last: Moment,
    rounds: usize,
}

#[derive(Debug, Clone, PartialEq)]
struct Goal {
    position: Position,
    /// Time at which the leader was asked for it.
    asked_at: Moment,
    /// False once the follower was found beyond it too early, or short of it too late.
    is_close: bool,
}

impl Probation {
    pub(super) fn after_change(at: Moment) -> Self {
        Self {
            changed_at: Some(at),
            ..Self::default()
        }
    }

    /// Takes the latest positions of the follower and of the leader.
    pub(super) fn judge(
        &mut self,
        own: &PositionSeen,
        leader: &PositionSeen,
        sign: EpochSign,
        rivals: &[Rival],
    ) -> Outcome {
        let at = &own.position;
        if leader.sent_at > own.since && !leader.position.covers(at) {
            self.ahead_at = Some(at.clone());
        }
        if self.changed_at.is_some_and(|changed| own.sent_at < changed) {
            return Outcome::ForNow(Following::Unconfirmed);
        }
        let has_moved = self.first.get_or_insert_with(|| at.clone()) != at;
        // It may seem to be ahead all the time if the leader updates its position only now and then.
        if sign == EpochSign::Current && has_moved {
            return Outcome::Passed;
        }
        self.ahead_at.take_if(|ahead| ahead != at);
        self.progress.take_if(|progress| !at.covers(&progress.from));
        let progress = self.progress.get_or_insert_with(|| Progress::new(at));
        if self.ahead_at.is_some() {
            progress.streak = None;
            return Outcome::ForNow(Following::Unconfirmed);
        }
        let is_level = *at == leader.position;
        progress.advance(own, leader, rivals);
        // A proxy that has missed the failover has not seen whether the leader has only just come to the same number.
        let is_surely_level = is_level && (has_moved || self.changed_at.is_some());
        let keeps_close = (progress.streak)
            .is_some_and(|streak| streak.rounds >= ROUNDS && streak.last.since(streak.first) >= CLOSE_FOR);
        match sign {
            EpochSign::Current if leader.position.covers(at) => Outcome::Passed,
            // Nothing suggests that there has been a failover.
            EpochSign::Silent if self.changed_at.is_none() && (is_level || progress.rounds > 0) => {
                Outcome::Passed
            }
            EpochSign::Silent if progress.rounds >= ROUNDS => Outcome::Passed,
            // Only a proxy that has seen the change knows how far a backlog can go.
            EpochSign::Older if self.changed_at.is_some() && keeps_close && progress.rounds >= ROUNDS => {
                Outcome::Passed
            }
            // It may still have the last writes of the former leader to replay.
            EpochSign::Silent if is_surely_level || keeps_close => Outcome::ForNow(Following::Confirmed),
            EpochSign::Older if is_surely_level => Outcome::ForNow(Following::Confirmed),
            _ if is_surely_level || keeps_close => Outcome::ForNow(Following::Likely),
            _ => Outcome::ForNow(Following::Unconfirmed),
        }
    }
}

impl Progress {
    fn new(from: &Position) -> Self {
        Self {
            from: from.clone(),
            goal: None,
            reached: None,
            rounds: 0,
            streak: None,
        }
    }

    fn advance(&mut self, own: &PositionSeen, leader: &PositionSeen, rivals: &[Rival]) {
        if self.goal.is_none() && !self.from.covers(&leader.position) {
            self.goal = Some(Goal {
                position: leader.position.clone(),
                asked_at: leader.sent_at,
                is_close: leader.position.covers(&own.position),
            });
        }
        if let Some(goal) = self.goal.take_if(|goal| own.position.covers(&goal.position)) {
            self.from = own.position.clone();
            self.reached.get_or_insert((goal, own.received_at));
        } else if let Some(goal) = &mut self.goal
            && own.sent_at.since(goal.asked_at) > CLOSE
        {
            goal.is_close = false;
            self.streak = None;
        }
        let is_answered = |at: Moment| {
            rivals
                .iter()
                .all(|rival| !rival.is_alive || rival.seen.sent_at > at)
        };
        let Some((goal, at)) = self.reached.take_if(|(_, at)| is_answered(*at)) else {
            return;
        };
        let sources = || {
            rivals
                .iter()
                .filter(|rival| rival.seen.position.covers(&goal.position))
        };
        self.rounds += usize::from(sources().next().is_none());
        if goal.is_close && !sources().any(|rival| rival.is_alive) {
            self.streak = Some(Streak {
                first: self.streak.map_or(at, |streak| streak.first),
                last: at,
                rounds: self.streak.map_or(1, |streak| streak.rounds + 1),
            });
        }
    }
}
