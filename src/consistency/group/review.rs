//! Review of a request, stream or connection that is open at a member: may it stay there?
//!
//! A placement holds for its moment, but pools keep their connections for hours. So [`LeaderRouting`] is asked again from time
//! to time where the same thing would go now.
//!
//! Invariants: a fault must last for [`GRACE`] before it ends anything, so that a hiccup cuts no long query. Only a
//! read without a response leaves a failed member at once, because its client does not notice the move. A member that
//! only seems to be gone keeps what it has if no other could take it, because the fault may be that of the checks.

use std::time::Duration;

use bellwether_core::moment::Moment;
use bellwether_core::reason::Reason;

use super::consistency::{ConsistencyLevel, Need, ReadFrom, ReadPolicy};
use super::observation::Member;
use super::routing::{Basis, LeaderRouting, MemberStatus, Operation, RouteTo, RoutingInput};
use super::set::Set;
use super::view::{GroupPhase, LeaderKnowledge};

/// Time for which a member may be unfit before it loses what is open.
pub const GRACE: Duration = Duration::from_secs(5);

/// Kind of what is open. Each ends when its member is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Open {
    /// A request without a response. A read also moves if its member no longer keeps the level, and another one does.
    Request,
    /// A transfer that is as right as it was when it began.
    Transfer,
    /// A stream, which goes on showing new data. It also ends if its member no longer keeps the level.
    Stream,
    /// A connection, which is a stream with pauses. In one of them it also leaves a member that new ones would avoid.
    Connection,
}

/// Result of a review.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Leave it open.
    Stay,
    /// End the connection between two of its queries.
    EndInPause(Reason),
    /// End it now.
    End(Reason),
}

/// State of the reviews of one open request, stream or connection.
#[derive(Debug, Clone)]
pub struct Review {
    open: Open,
    operation: Operation,
    policy: ReadPolicy,
    /// First of the reviews in a row that would end it now, and of those that would end it in a pause.
    unfit_since: Option<Moment>,
    avoided_since: Option<Moment>,
}

impl Review {
    /// Begins the reviews of what was placed by `routing`.
    #[must_use]
    pub const fn new(open: Open, routing: &LeaderRouting) -> Self {
        Self {
            open,
            operation: routing.operation,
            policy: routing.policy,
            unfit_since: None,
            avoided_since: None,
        }
    }

    /// Time until the next review.
    #[must_use]
    pub const fn interval(&self) -> Duration {
        match (self.unfit_since, self.avoided_since) {
            (None, None) if self.is_waiting_read() => Duration::from_secs(1),
            (None, None) => Duration::from_secs(2),
            _ => Duration::from_millis(500),
        }
    }

    const fn is_waiting_read(&self) -> bool {
        matches!((self.open, self.operation), (Open::Request, Operation::Read))
    }

    /// Reviews it at `member`, which is none if it has left the group. `is_down` says that the member does not report or fails
    /// its check, and `has_sent` that bytes have come from it since the last review all the same.
    pub fn look(
        &mut self,
        view: &LeaderKnowledge,
        member: Option<Member>,
        status: impl Fn(Member) -> MemberStatus,
        (is_down, has_sent): (bool, bool),
        now: Moment,
    ) -> Verdict {
        let place = |read_from, own| {
            let status = |other| match status(other) {
                _ if Some(other) == member => own,
                MemberStatus::InService => MemberStatus::InService,
                _ => MemberStatus::Out,
            };
            self.place(view, read_from, status, now)
        };
        // The reason why new ones would not go to the member, even if it were healthy.
        let objection = |read_from, otherwise| match place(read_from, MemberStatus::InService) {
            _ if self.operation == Operation::Write => None,
            Ok(members) if member.is_some_and(|member| members.contains(member)) => None,
            Ok(_) => Some(otherwise),
            // A leader that accepts no new connections may still serve its open ones.
            Err(_)
                if view.phase == GroupPhase::LeaderUnreachable
                    && view.incumbent.map(|leader| leader.member) == member =>
            {
                None
            }
            Err(reason) => Some(reason),
        };
        let has_other = place(self.policy.read_from, MemberStatus::Out)
            .is_ok_and(|members| members.iter().any(|other| Some(other) != member));
        let gone = (is_down && has_other).then_some(match self.operation {
            Operation::Read => Reason::NoEndpoint,
            Operation::Write => Reason::LeaderChanged,
        });
        let below_level = match self.open {
            Open::Transfer => None,
            Open::Request if !has_other => None,
            // `eventual` needs nothing. Nothing more is known about a member that has left, and a connection leaves in a pause.
            _ if (member.is_none() || self.open == Open::Connection)
                && self.policy.level == ConsistencyLevel::Eventual =>
            {
                None
            }
            _ => objection(ReadFrom::Any, self.reason_below_level()),
        };
        let unfit = gone.filter(|_| !has_sent).or(below_level);
        let avoided = match self.open {
            Open::Connection => gone.or_else(|| objection(self.policy.read_from, Reason::LeaderChanged)),
            _ => None,
        };
        // The response of a former leader would be dropped in any case.
        if let (Open::Request, Some(reason @ Reason::LeaderChanged)) = (self.open, below_level) {
            return Verdict::End(reason);
        }
        // A member that has left the group is usually finishing its requests.
        if let Some(reason) = gone
            && self.is_waiting_read()
            && member.is_some()
            && !has_sent
        {
            return Verdict::End(reason);
        }
        let unfit = after_grace(&mut self.unfit_since, unfit, now);
        let avoided = after_grace(&mut self.avoided_since, avoided, now);
        (unfit.map(Verdict::End))
            .or(avoided.map(Verdict::EndInPause))
            .unwrap_or(Verdict::Stay)
    }

    /// Members that the same thing would be given to now.
    fn place(
        &self,
        view: &LeaderKnowledge,
        read_from: ReadFrom,
        status: impl Fn(Member) -> MemberStatus,
        now: Moment,
    ) -> Result<Set, Reason> {
        let policy = ReadPolicy {
            read_from,
            ..self.policy
        };
        let input = RoutingInput {
            view,
            session: Need::Nothing,
            is_queued: false,
            now,
        };
        let mut routing = LeaderRouting::new(self.operation, policy, now, now, Duration::ZERO);
        match routing.next(&input, &status, || true) {
            RouteTo::Members(members) if !matches!(routing.basis(), Basis::Degraded(_)) => Ok(members),
            RouteTo::Hold(reason) | RouteTo::Refuse(reason) => Err(reason),
            // The choice depends on who is ahead at this moment, which is no reason to move.
            _ => {
                let is_in_service = |member: &Member| status(*member) == MemberStatus::InService;
                Ok(view.trusted().iter().filter(is_in_service).collect())
            }
        }
    }

    const fn reason_below_level(&self) -> Reason {
        match self.policy.level {
            ConsistencyLevel::Leader | ConsistencyLevel::Strong => Reason::LeaderChanged,
            ConsistencyLevel::BoundedStaleness(_) => Reason::Behind,
            _ => Reason::NoEndpoint,
        }
    }
}

/// Returns `fault` if there has been one for the whole grace.
fn after_grace(since: &mut Option<Moment>, fault: Option<Reason>, now: Moment) -> Option<Reason> {
    *since = fault.and(since.or(Some(now)));
    fault.filter(|_| since.is_some_and(|since| now.since(since) >= GRACE))
}

#[cfg(test)]
mod tests {
    use super::super::consistency::{OnStale, StalenessBound};
    use super::super::view::{Leader, MemberView};
    use super::super::{Epoch, EpochKind};
    use super::*;

    const LEADER: Member = Member(0);
    const REPLICA: Member = Member(1);
    const HEALTHY: (bool, bool) = (false, false);
    const FROZEN: (bool, bool) = (true, false);

    fn at(seconds: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_secs(seconds))
    }

    /// A leader, and a replica that has had no news since the start.
    fn view() -> LeaderKnowledge {
        let replica = MemberView {
            proven: Some(at(0)),
            ..MemberView::default()
        };
        LeaderKnowledge {
            phase: GroupPhase::Steady,
            leader: Some(Leader {
                member: LEADER,
                epoch: Epoch::new(EpochKind::RaftTerm, 1),
                since: at(0),
                usable_until: Moment::FAR_FUTURE,
            }),
            members: [MemberView::default(), replica].into(),
            ..LeaderKnowledge::default()
        }
    }

    /// Looks once a second for a minute. Returns the first verdict that ends a read, with its second.
    fn end(
        open: Open,
        policy: ReadPolicy,
        member: Member,
        health: impl Fn(u64) -> (bool, bool),
    ) -> Option<(u64, Verdict)> {
        let routing = LeaderRouting::new(Operation::Read, policy, at(0), at(0), Duration::ZERO);
        let mut review = Review::new(open, &routing);
        let status = |_| MemberStatus::InService;
        (0..60)
            .map(|now| {
                (
                    now,
                    review.look(&view(), Some(member), status, health(now), at(now)),
                )
            })
            .find(|(_, verdict)| *verdict != Verdict::Stay)
    }

    #[test]
    fn a_waiting_read_leaves_a_frozen_member_at_once() {
        let ended = end(Open::Request, ReadPolicy::default(), REPLICA, |now| {
            (now >= 2, false)
        });
        assert_eq!(ended, Some((2, Verdict::End(Reason::NoEndpoint))));
    }

    #[test]
    fn a_frozen_member_loses_the_rest_after_the_grace_and_nothing_in_hiccups() {
        for open in [Open::Transfer, Open::Stream, Open::Connection] {
            let frozen = end(open, ReadPolicy::default(), REPLICA, |_| FROZEN);
            assert_eq!(frozen, Some((5, Verdict::End(Reason::NoEndpoint))));
            let hiccups = |now| (now % 5 != 0, false);
            assert_eq!(end(open, ReadPolicy::default(), REPLICA, hiccups), None);
        }
    }

    #[test]
    fn a_member_that_fails_its_check_finishes_what_it_is_sending() {
        let ended = |open| end(open, ReadPolicy::default(), REPLICA, |_| (true, true));
        assert_eq!((ended(Open::Transfer), ended(Open::Stream)), (None, None));
        let in_pause = Verdict::EndInPause(Reason::NoEndpoint);
        assert_eq!(ended(Open::Connection), Some((5, in_pause)));
    }

    #[test]
    fn the_only_possible_member_keeps_its_connections() {
        let policy = ReadPolicy {
            read_from: ReadFrom::Replica,
            ..ReadPolicy::default()
        };
        assert_eq!(end(Open::Connection, policy, REPLICA, |_| FROZEN), None);
    }

    #[test]
    fn a_bound_ends_streams_but_no_query_that_has_nowhere_to_go() {
        let policy = ReadPolicy {
            level: ConsistencyLevel::BoundedStaleness(StalenessBound::Age(Duration::from_secs(9))),
            read_from: ReadFrom::Replica,
            on_stale: OnStale::Reject,
            ..ReadPolicy::default()
        };
        let ended = |open| end(open, policy, REPLICA, |_| HEALTHY);
        assert_eq!(ended(Open::Stream), Some((15, Verdict::End(Reason::Behind))));
        assert_eq!((ended(Open::Request), ended(Open::Transfer)), (None, None));
    }

    #[test]
    fn a_replica_that_stops_following_finishes_an_eventual_query() {
        let mut view = view();
        let mut members = view.members.to_vec();
        members[1].role = super::super::Role::Reserved;
        view.members = members.into();
        let routing = LeaderRouting::new(
            Operation::Read,
            ReadPolicy::default(),
            at(0),
            at(0),
            Duration::ZERO,
        );
        let later = |open| {
            let mut review = Review::new(open, &routing);
            [0, 9].map(|now| {
                review.look(
                    &view,
                    Some(REPLICA),
                    |_| MemberStatus::InService,
                    HEALTHY,
                    at(now),
                )
            })[1]
        };
        assert!(matches!(later(Open::Connection), Verdict::EndInPause(_)));
        assert!(matches!(later(Open::Stream), Verdict::End(_)));
    }

    #[test]
    fn only_connections_return_from_the_leader_to_a_replica() {
        let ended = |open| end(open, ReadPolicy::default(), LEADER, |_| HEALTHY);
        let in_pause = Verdict::EndInPause(Reason::LeaderChanged);
        assert_eq!(ended(Open::Connection), Some((5, in_pause)));
        assert_eq!(ended(Open::Stream), None);
    }
}
