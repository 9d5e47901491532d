//! Routing: the members to which the next attempt of a request may go, in a group with a leader.
//!
//! [`consistency`](super::consistency) knows which members can keep a promise at one moment. A request has a history too:
//! members that were asked in vain, refusals, a time limit, other requests that wait for the leader before it. And
//! endpoints are ejected, which is a preference and no reason to leave a request without a response. [`LeaderRouting`]
//! decides with all of that. HTTP requests, connections of TCP listeners, `explain` and the simulator of leadership all
//! use [`LeaderRouting::next`]; they wait, send and count for themselves.
//!
//! Invariant: an attempt that is meant for the leader is sent only while that leader leads
//! ([`LeaderRouting::still_holds`]), and a response below the promised level is only accepted as [`Basis::Degraded`].

use std::time::Duration;

use bellwether_core::moment::Moment;
use bellwether_core::reason::Reason;

use super::consistency::{
    ConsistencyLevel, Degraded, Need, Read, ReadDecision, ReadPolicy, place_read, place_write, write_holds,
};
use super::lineage::{Coverage, Lineage};
use super::observation::Member;
use super::position::Position;
use super::set::Set;
use super::view::{Leader, LeaderKnowledge};

/// Largest number of refusals after which another member is asked: members that name each other must not be followed for
/// ever.
const MAX_REFUSALS: u32 = 3;

/// Effect of a request on data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Operation {
    /// None: any member that is fresh enough may answer.
    Read,
    /// Possible changes.
    Write,
}

/// Availability of a member, by the health checks and outlier detection of its endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberStatus {
    /// In service.
    InService,
    /// Ejected, and a test request may bring it back.
    ProbeDue,
    /// Ejected or silent: asked if no other member can answer.
    LastResort,
    /// Down, drained or gone: not asked.
    Out,
}

/// Destination of the next attempt of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RouteTo {
    /// Any of these members, or of [`LeaderRouting::probes`].
    Members(Set),
    /// None yet: ask again when something is learned about the group, at the latest at this moment.
    Wait(Moment),
    /// The queue for the leader. The reason is for a request that does not get through it.
    Hold(Reason),
    /// None yet: this leader has to confirm its position with its quorum ([`LeaderRouting::confirmed`]).
    Confirm(Leader),
    /// The leader, with a new session for the client, because what the session had seen is lost.
    Lost(Leader),
    /// None: the request is refused for this reason.
    Refuse(Reason),
}

/// Basis on which an attempt may go to a member.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Basis {
    /// The member is known to keep the promise.
    #[default]
    Proven,
    /// The member may keep the promise; its response has to show that.
    Unproven,
    /// The member leads. Valid only as long as it does.
    Leader(Leader),
    /// The member keeps less than was promised, and the response is labelled.
    Degraded(Degraded),
}

/// Knowledge with which a request is routed.
#[derive(Debug, Clone, Copy)]
pub struct RoutingInput<'a> {
    /// State of the group.
    pub view: &'a LeaderKnowledge,
    /// Data that the session of the request has to see.
    pub session: Need<'a>,
    /// True if other requests wait for the leader and go before this one.
    pub is_queued: bool,
    /// Present time.
    pub now: Moment,
}

/// A request on its way to a member of a group.
#[derive(Debug, Clone)]
pub struct LeaderRouting {
    /// Effect of the request on data.
    pub operation: Operation,
    /// Read policy of the route. Becomes stricter after members have refused the request.
    pub policy: ReadPolicy,
    /// Arrival of the request.
    pub since: Moment,
    /// Deadline of the request.
    pub deadline: Moment,
    /// Time at which the request stops waiting for a leader.
    pub leader_deadline: Moment,
    /// Members that were asked in vain.
    pub tried: Set,
    /// Members of `tried` that had not reached the position that the request needs.
    behind: Set,
    basis: Basis,
    probes: Set,
    probe_basis: Basis,
    /// Position that the leader has confirmed with its quorum after the request arrived.
    barrier: Option<(Lineage, Position)>,
    has_asked_to_confirm: bool,
    refusals: u32,
}

/// Members by [`MemberStatus`].
struct MembersByStatus {
    in_service: Set,
    probe_due: Set,
    /// All members that are not out.
    left: Set,
}

impl MembersByStatus {
    fn of(view: &LeaderKnowledge, status: impl Fn(Member) -> MemberStatus) -> Self {
        let (mut in_service, mut probe_due, mut left) = (Set::new(), Set::new(), Set::new());
        for (member, _) in view.all() {
            match status(member) {
                MemberStatus::InService => _ = in_service.insert(member),
                MemberStatus::ProbeDue => _ = probe_due.insert(member),
                MemberStatus::LastResort => {}
                MemberStatus::Out => continue,
            }
            left.insert(member);
        }
        Self {
            in_service,
            probe_due,
            left,
        }
    }
}

impl LeaderRouting {
    /// A request that has just arrived, and waits for a leader no longer than `leader_wait`.
    #[must_use]
    #[inline]
    pub fn new(
        operation: Operation,
        policy: ReadPolicy,
        since: Moment,
        deadline: Moment,
        leader_wait: Duration,
    ) -> Self {
        Self {
            operation,
            policy,
            since,
            deadline,
            leader_deadline: since.plus(leader_wait).min(deadline),
            tried: Set::new(),
            behind: Set::new(),
            basis: Basis::Proven,
            probes: Set::new(),
            probe_basis: Basis::Proven,
            barrier: None,
            has_asked_to_confirm: false,
            refusals: 0,
        }
    }

    /// Decides where the next attempt may go. `may_fall_back` tells whether the leader has room for one more read that
    /// replicas should have answered.
    #[inline]
    pub fn next(
        &mut self,
        known: &RoutingInput<'_>,
        status: impl Fn(Member) -> MemberStatus,
        may_fall_back: impl FnOnce() -> bool,
    ) -> RouteTo {
        self.basis = Basis::Proven;
        self.probes = Set::new();
        if self.refusals > MAX_REFUSALS {
            return RouteTo::Refuse(Reason::NoLeader);
        }
        if self.operation == Operation::Write {
            let verdict = place_write(known.view, self.policy.choice, known.now);
            return self.follow(verdict.into(), known);
        }
        self.ask_again_who_caught_up(known);
        let statuses = MembersByStatus::of(known.view, status);
        let verdict = self.place_read(known, &statuses, may_fall_back);
        let route = self.follow(verdict, known);
        if let RouteTo::Members(members) = &route
            && !statuses.probe_due.is_empty()
            && members.iter().any(|member| statuses.in_service.contains(member))
        {
            self.find_probes(known, &statuses.probe_due);
        }
        route
    }

    fn follow(&mut self, verdict: ReadDecision, known: &RoutingInput<'_>) -> RouteTo {
        let (members, basis) = match verdict {
            ReadDecision::Leader(_) if known.is_queued && self.needs_leader() => {
                return self.hold(Reason::NoLeader, known.now);
            }
            ReadDecision::Leader(leader) => (Set::only(leader.member), Basis::Leader(leader)),
            ReadDecision::Serve(members) => (members, Basis::Proven),
            ReadDecision::Verify(members) => (members, Basis::Unproven),
            ReadDecision::Degraded(degraded) => (degraded.candidates.clone(), Basis::Degraded(degraded)),
            ReadDecision::Lost(leader) => {
                self.basis = Basis::Leader(leader);
                return RouteTo::Lost(leader);
            }
            ReadDecision::Barrier(leader) => {
                // The leader is asked once even if requests do not wait for a leader here.
                if self.has_asked_to_confirm && known.now >= self.leader_deadline {
                    return RouteTo::Refuse(Reason::StalenessUnknown);
                }
                self.has_asked_to_confirm = true;
                self.barrier = None;
                return RouteTo::Confirm(leader);
            }
            ReadDecision::Wait(until) => return RouteTo::Wait(until.min(self.deadline)),
            ReadDecision::Hold(reason) => return self.hold(reason, known.now),
            ReadDecision::Refuse(reason) => return RouteTo::Refuse(reason),
        };
        self.basis = basis;
        RouteTo::Members(members)
    }

    fn hold(&self, reason: Reason, now: Moment) -> RouteTo {
        if now < self.leader_deadline {
            RouteTo::Hold(reason)
        } else {
            RouteTo::Refuse(reason)
        }
    }

    fn place_read(
        &self,
        known: &RoutingInput<'_>,
        statuses: &MembersByStatus,
        may_fall_back: impl FnOnce() -> bool,
    ) -> ReadDecision {
        let RoutingInput { view, now, .. } = *known;
        let mut read = self.read(known.session);
        let leader = view.leader_at(now).map(|leader| leader.member);
        // Where only the leader can answer, it is asked even while it is ejected.
        let is_usable = |member| {
            statuses.in_service.contains(member) || leader == Some(member) && statuses.left.contains(member)
        };
        let verdict = place_read(view, &read, is_usable, now);
        match verdict {
            ReadDecision::Refuse(_) => place_read(view, &read, |member| statuses.left.contains(member), now),
            // Replicas that lag must not overload their leader.
            ReadDecision::Leader(_) if self.is_for_replicas(known.session) && !may_fall_back() => {
                read.leader_has_room = false;
                place_read(view, &read, is_usable, now)
            }
            _ => verdict,
        }
    }

    fn ask_again_who_caught_up(&mut self, known: &RoutingInput<'_>) {
        if self.behind.is_empty() {
            return;
        }
        let Need::Position(lineage, position) = self.need(known.session) else {
            return;
        };
        let has_it = |member: &Member| known.view.satisfies(*member, lineage, position) == Coverage::Covered;
        let caught_up: Set = self.behind.iter().filter(has_it).collect();
        for member in caught_up.iter() {
            self.behind.remove(member);
            self.tried.remove(member);
        }
    }

    fn read<'a>(&'a self, session: Need<'a>) -> Read<'a> {
        Read {
            policy: &self.policy,
            need: self.need(session),
            tried: &self.tried,
            since: self.since,
            leader_has_room: true,
        }
    }

    /// Finds ejected members that this read may test.
    fn find_probes(&mut self, known: &RoutingInput<'_>, due: &Set) {
        let read = self.read(known.session);
        let verdict = place_read(known.view, &read, |member| due.contains(member), known.now);
        (self.probes, self.probe_basis) = match verdict {
            ReadDecision::Serve(members) => (members, Basis::Proven),
            ReadDecision::Verify(members) => (members, Basis::Unproven),
            _ => return,
        };
    }

    /// Data that the next read has to see, where `session` is the need of its session.
    #[must_use]
    #[inline]
    pub fn need<'a>(&'a self, session: Need<'a>) -> Need<'a> {
        match &self.barrier {
            Some((lineage, position)) => Need::Position(*lineage, position),
            None if self.policy.level.is_session() => session,
            None => Need::Nothing,
        }
    }

    /// True if replicas should answer, and the leader only instead of them.
    #[must_use]
    #[inline]
    pub fn is_for_replicas(&self, session: Need<'_>) -> bool {
        let level = self.policy.level;
        self.operation == Operation::Read
            && ConsistencyLevel::Eventual < level
            && level < ConsistencyLevel::Leader
            && self.need(session) != Need::Leader
    }

    /// True if only the leader can answer.
    #[must_use]
    #[inline]
    pub fn needs_leader(&self) -> bool {
        self.operation == Operation::Write
            || matches!(
                self.policy.level,
                ConsistencyLevel::Leader | ConsistencyLevel::Strong
            )
    }

    /// Basis of the present attempt.
    #[must_use]
    #[inline]
    pub const fn basis(&self) -> &Basis {
        &self.basis
    }

    /// Leader that the present attempt is meant for.
    #[must_use]
    #[inline]
    pub const fn leader(&self) -> Option<Leader> {
        match self.basis {
            Basis::Leader(leader) => Some(leader),
            Basis::Proven | Basis::Unproven | Basis::Degraded(_) => None,
        }
    }

    /// Ejected members that may get the attempt as a test request, besides those that [`next`](Self::next) has returned.
    #[must_use]
    #[inline]
    pub const fn probes(&self) -> &Set {
        &self.probes
    }

    /// Records that one of the [`probes`](Self::probes) was picked.
    pub fn pick_probe(&mut self) {
        self.basis = self.probe_basis.clone();
    }

    /// True if the present attempt may still be sent. **Ask just before it is sent**: while it waited for a connection,
    /// another member may have become the leader, or the claim may have expired.
    #[must_use]
    #[inline]
    pub fn still_holds(&self, view: &LeaderKnowledge, now: Moment) -> bool {
        match (&self.basis, self.operation) {
            (Basis::Leader(leader), Operation::Write) => write_holds(view, self.policy.choice, leader, now),
            (Basis::Leader(leader), Operation::Read) => view.is_led_by(leader, now),
            (Basis::Proven | Basis::Unproven | Basis::Degraded(_), _) => true,
        }
    }

    /// Records the position of the leader, for which it was asked after the request arrived. Counts only if it still
    /// leads: a former leader responds as well, and no quorum has confirmed that.
    pub fn confirmed(
        &mut self,
        leader: &Leader,
        at: (Lineage, Position),
        view: &LeaderKnowledge,
        now: Moment,
    ) {
        if view.is_led_by(leader, now) {
            self.barrier = Some(at);
        }
    }

    /// True if the leader has confirmed a position that any member may answer from.
    #[must_use]
    pub const fn has_barrier(&self) -> bool {
        self.barrier.is_some()
    }

    /// Records that a connection to this member failed. The leader is asked again if it leads again.
    pub fn unreachable(&mut self, member: Member) {
        if self.leader().is_none() {
            self.tried.insert(member);
        }
    }

    /// Records that the response of this member lacks data that the request needs.
    pub fn lacked(&mut self, member: Member) {
        self.tried.insert(member);
        self.behind.insert(member);
    }

    /// True if another member is asked after a response that says "I do not lead". Without a leader, or where the
    /// response is labelled as less than was promised, no better one can be had.
    #[must_use]
    pub fn follows_not_leader(&self, view: &LeaderKnowledge, now: Moment) -> bool {
        match self.basis {
            Basis::Leader(_) => true,
            Basis::Proven | Basis::Unproven => view.leader_at(now).is_some(),
            Basis::Degraded(_) => false,
        }
    }

    /// True if another member is asked after a response that says "I do not have that yet". No member has more than the
    /// leader.
    #[must_use]
    pub const fn follows_behind(&self) -> bool {
        matches!(self.basis, Basis::Proven | Basis::Unproven)
    }

    /// Records that a member refused the request because it does not lead. True if that is new information for the
    /// group. A refusal by a replica is not, and the leader has to answer.
    #[must_use]
    pub fn refused(&mut self, by: Option<Member>, view: &LeaderKnowledge, now: Moment) -> bool {
        self.refusals += 1;
        let was_leader = view
            .leader_at(now)
            .is_some_and(|leader| Some(leader.member) == by);
        if self.leader().is_some() || was_leader {
            return true;
        }
        if let Some(by) = by {
            self.tried.insert(by);
        }
        self.policy.level = self.policy.level.strengthened(ConsistencyLevel::Leader);
        false
    }

    /// Records that a member refused the request because it is behind what the client has seen. The leader is not.
    pub const fn was_behind(&mut self) {
        self.policy.level = ConsistencyLevel::Leader;
    }
}

#[cfg(test)]
mod tests {
    use super::super::consistency::{CapPreference, OnStale, ReadFrom, StalenessBound, Strong};
    use super::super::epoch::{Epoch, EpochKind};
    use super::super::observation::Role;
    use super::super::view::{GroupPhase, MemberView};
    use super::*;

    const A: Member = Member(0);
    const B: Member = Member(1);
    const C: Member = Member(2);

    fn at(seconds: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_secs(seconds))
    }

    fn leader() -> Leader {
        Leader {
            member: A,
            epoch: Epoch::new(EpochKind::RaftTerm, 5),
            since: Moment::ZERO,
            usable_until: at(105),
        }
    }

    /// A leads until 105; B is 1 s behind and C is 60 s behind, as they said at 100.
    fn view(phase: GroupPhase) -> LeaderKnowledge {
        let member = |role, behind: u64| MemberView {
            role,
            lag: Some((Duration::from_secs(behind), at(100))),
            ..MemberView::default()
        };
        LeaderKnowledge {
            phase,
            leader: (phase == GroupPhase::Steady).then(leader),
            incumbent: Some(leader()),
            members: Box::new([
                member(Role::Leader, 0),
                member(Role::Follower, 1),
                member(Role::Follower, 60),
            ]),
            ..LeaderKnowledge::default()
        }
    }

    fn set(members: &[Member]) -> Set {
        members.iter().copied().collect()
    }

    fn members(members: &[Member]) -> RouteTo {
        RouteTo::Members(set(members))
    }

    fn known(view: &LeaderKnowledge, now: Moment) -> RoutingInput<'_> {
        RoutingInput {
            view,
            session: Need::Nothing,
            is_queued: false,
            now,
        }
    }

    fn of_level(level: ConsistencyLevel) -> ReadPolicy {
        ReadPolicy {
            level,
            ..ReadPolicy::default()
        }
    }

    /// A request that came at 100 and waits for a leader until 103.
    fn request(operation: Operation, policy: ReadPolicy) -> LeaderRouting {
        let wait = Duration::from_secs(3);
        LeaderRouting::new(operation, policy, at(100), at(160), wait)
    }

    fn read(policy: ReadPolicy) -> LeaderRouting {
        request(Operation::Read, policy)
    }

    /// Destination of the request if all members are in service.
    fn next(request: &mut LeaderRouting, view: &LeaderKnowledge, now: u64) -> RouteTo {
        request.next(&known(view, at(now)), |_| MemberStatus::InService, || true)
    }

    /// Destination of a read with members of this status.
    fn next_with(request: &mut LeaderRouting, status: [MemberStatus; 3]) -> RouteTo {
        let view = view(GroupPhase::Steady);
        let status = |member: Member| status[member.index()];
        request.next(&known(&view, at(100)), status, || true)
    }

    #[test]
    fn a_write_goes_to_the_leader_while_its_claim_holds_and_else_waits_for_one() {
        let writes = |phase, choice, now| {
            let policy = ReadPolicy {
                choice,
                ..ReadPolicy::default()
            };
            next(&mut request(Operation::Write, policy), &view(phase), now)
        };
        assert_eq!(writes(GroupPhase::Steady, CapPreference::Cp, 102), members(&[A]));
        for phase in [GroupPhase::NoLeader, GroupPhase::LeaderUnreachable] {
            assert_eq!(
                writes(phase, CapPreference::Ap, 102),
                RouteTo::Hold(Reason::NoLeader)
            );
            assert_eq!(
                writes(phase, CapPreference::Ap, 103),
                RouteTo::Refuse(Reason::NoLeader)
            );
        }
        assert_eq!(
            writes(GroupPhase::Steady, CapPreference::Cp, 105),
            RouteTo::Refuse(Reason::NoLeader)
        );
        for (phase, reason) in [
            (GroupPhase::Conflict, Reason::LeaderConflict),
            (GroupPhase::Fenced, Reason::EpochRegression),
        ] {
            assert_eq!(writes(phase, CapPreference::Cp, 102), RouteTo::Refuse(reason));
        }
        let isolated = |now| writes(GroupPhase::Isolated, CapPreference::Cp, now);
        assert_eq!(isolated(102), RouteTo::Hold(Reason::Isolated));
        assert_eq!(isolated(103), RouteTo::Refuse(Reason::Isolated));
        assert_eq!(
            writes(GroupPhase::Conflict, CapPreference::Ap, 102),
            members(&[A])
        );
    }

    #[test]
    fn who_needs_the_leader_goes_behind_those_who_wait_for_it() {
        let steady = view(GroupPhase::Steady);
        let queued = RoutingInput {
            is_queued: true,
            ..known(&steady, at(100))
        };
        let next = |mut request: LeaderRouting| request.next(&queued, |_| MemberStatus::InService, || true);
        let hold = RouteTo::Hold(Reason::NoLeader);
        assert_eq!(next(request(Operation::Write, ReadPolicy::default())), hold);
        assert_eq!(next(read(of_level(ConsistencyLevel::Leader))), hold);
        // Instead of a replica the leader answers at once.
        let fresh = ConsistencyLevel::BoundedStaleness(StalenessBound::Age(Duration::ZERO));
        assert_eq!(next(read(of_level(fresh))), members(&[A]));
    }

    #[test]
    fn a_read_goes_to_replicas_that_are_fresh_enough() {
        let steady = view(GroupPhase::Steady);
        let reads = |policy| next(&mut read(policy), &steady, 100);
        assert_eq!(reads(of_level(ConsistencyLevel::Eventual)), members(&[B, C]));
        assert_eq!(reads(of_level(ConsistencyLevel::Leader)), members(&[A]));
        let bounded =
            |seconds| ConsistencyLevel::BoundedStaleness(StalenessBound::Age(Duration::from_secs(seconds)));
        assert_eq!(reads(of_level(bounded(5))), members(&[B]));
        let strict = ReadPolicy {
            on_stale: OnStale::Reject,
            read_from: ReadFrom::Replica,
            ..of_level(bounded(0))
        };
        assert_eq!(reads(strict), RouteTo::Refuse(Reason::StalenessUnknown));
    }

    #[test]
    fn an_ejected_member_is_asked_rather_than_nobody_and_one_that_is_out_never() {
        use MemberStatus::{InService, LastResort, Out};
        let eventual = || read(ReadPolicy::default());
        assert_eq!(
            next_with(&mut eventual(), [InService, InService, Out]),
            members(&[B])
        );
        assert_eq!(next_with(&mut eventual(), [Out, LastResort, Out]), members(&[B]));
        let refused = RouteTo::Refuse(Reason::NoEndpoint);
        assert_eq!(next_with(&mut eventual(), [Out; 3]), refused);
        // No other member can replace the leader.
        let mut to_leader = read(of_level(ConsistencyLevel::Leader));
        let ejected = [LastResort, InService, InService];
        assert_eq!(next_with(&mut to_leader, ejected), members(&[A]));
        assert_eq!(to_leader.leader(), Some(leader()));
        assert_eq!(next_with(&mut to_leader, [Out, InService, InService]), refused);
    }

    #[test]
    fn an_ejected_member_that_is_due_gets_a_test_request_if_others_serve() {
        use MemberStatus::{InService, LastResort, ProbeDue};
        let mut request = read(ReadPolicy::default());
        assert_eq!(
            next_with(&mut request, [InService, InService, ProbeDue]),
            members(&[B])
        );
        assert_eq!(*request.probes(), set(&[C]));
        assert_eq!(
            next_with(&mut request, [InService, InService, LastResort]),
            members(&[B])
        );
        assert!(request.probes().is_empty());
        // C is 60 s behind.
        let mut fresh = read(of_level(ConsistencyLevel::BoundedStaleness(StalenessBound::Age(
            Duration::from_secs(5),
        ))));
        assert_eq!(
            next_with(&mut fresh, [InService, InService, ProbeDue]),
            members(&[B])
        );
        assert!(fresh.probes().is_empty());
    }

    #[test]
    fn a_test_request_does_not_depend_on_the_leader() {
        let fresh = ConsistencyLevel::BoundedStaleness(StalenessBound::Age(Duration::from_secs(5)));
        let mut request = read(of_level(fresh));
        use MemberStatus::{InService, Out, ProbeDue};
        assert_eq!(next_with(&mut request, [InService, ProbeDue, Out]), members(&[A]));
        let gone = view(GroupPhase::NoLeader);
        assert_eq!(*request.probes(), set(&[B]));
        request.basis = Basis::Leader(leader());
        assert!(!request.still_holds(&gone, at(100)));
        request.pick_probe();
        assert!(request.still_holds(&gone, at(100)));
    }

    #[test]
    fn reads_of_replicas_fall_back_to_a_leader_that_has_room() {
        let steady = view(GroupPhase::Steady);
        let fresh = ConsistencyLevel::BoundedStaleness(StalenessBound::Age(Duration::ZERO));
        let mut policy = of_level(fresh);
        policy.read_from = ReadFrom::Replica;
        let next = |policy, has_room| {
            read(policy).next(&known(&steady, at(100)), |_| MemberStatus::InService, || has_room)
        };
        assert_eq!(next(policy, true), members(&[A]));
        assert_eq!(next(policy, false), RouteTo::Refuse(Reason::StalenessUnknown));
        // Reads that ask for the leader do not need room, because no replica should have answered them.
        assert_eq!(next(of_level(ConsistencyLevel::Leader), false), members(&[A]));
    }

    #[test]
    fn a_barrier_is_confirmed_by_a_leader_that_still_leads() {
        let steady = view(GroupPhase::Steady);
        let barrier = ReadPolicy {
            strong: Strong::Barrier,
            ..of_level(ConsistencyLevel::Strong)
        };
        let mut request = read(barrier);
        let confirm = RouteTo::Confirm(leader());
        assert_eq!(next(&mut request, &steady, 100), confirm);
        let position = (Lineage::of("", "1"), Position::U64(7));
        request.confirmed(&leader(), position.clone(), &view(GroupPhase::NoLeader), at(101));
        assert_eq!(next(&mut request, &steady, 101), confirm);
        assert_eq!(
            next(&mut request, &steady, 103),
            RouteTo::Refuse(Reason::StalenessUnknown)
        );
        request.confirmed(&leader(), position.clone(), &steady, at(101));
        assert_eq!(
            request.need(Need::Nothing),
            Need::Position(position.0, &position.1)
        );

        let mut impatient = LeaderRouting::new(Operation::Read, barrier, at(100), at(160), Duration::ZERO);
        assert_eq!(next(&mut impatient, &steady, 100), confirm);
        assert_eq!(
            next(&mut impatient, &steady, 101),
            RouteTo::Refuse(Reason::StalenessUnknown)
        );
    }

    #[test]
    fn a_replica_that_refuses_a_read_sends_it_to_the_leader() {
        let steady = view(GroupPhase::Steady);
        let mut request = read(ReadPolicy::default());
        assert_eq!(next(&mut request, &steady, 100), members(&[B, C]));
        assert!(request.follows_not_leader(&steady, at(100)) && request.follows_behind());
        assert!(!request.follows_not_leader(&view(GroupPhase::NoLeader), at(100)));
        assert!(!request.refused(Some(B), &steady, at(100)), "it is no news");
        assert_eq!(next(&mut request, &steady, 100), members(&[A]));
        assert!(request.follows_not_leader(&steady, at(100)) && !request.follows_behind());
    }

    #[test]
    fn members_that_send_a_request_to_each_other_are_followed_three_times() {
        let steady = view(GroupPhase::Steady);
        let mut request = request(Operation::Write, ReadPolicy::default());
        for _ in 0..=MAX_REFUSALS {
            assert_eq!(next(&mut request, &steady, 100), members(&[A]));
            assert!(request.refused(Some(A), &steady, at(100)));
        }
        assert_eq!(
            next(&mut request, &steady, 100),
            RouteTo::Refuse(Reason::NoLeader)
        );
    }

    #[test]
    fn a_member_that_was_behind_is_asked_again_when_it_has_caught_up() {
        let line = Lineage::of("", "1");
        let view_at = |position| {
            let mut view = view(GroupPhase::Steady);
            for (member, at) in view.members.iter_mut().zip([9, position, 5]) {
                member.position = Some((line, Position::U64(at)));
            }
            view
        };
        let policy = ReadPolicy {
            verifiable: true,
            wait: Duration::from_secs(2),
            ..of_level(ConsistencyLevel::ReadYourWrites)
        };
        let mut request = read(policy);
        let needed = Position::U64(7);
        let mut next = |view: &LeaderKnowledge, lacking: Option<Member>| {
            lacking.into_iter().for_each(|member| request.lacked(member));
            let known = RoutingInput {
                session: Need::Position(line, &needed),
                ..known(view, at(100))
            };
            request.next(&known, |_| MemberStatus::InService, || true)
        };
        assert_eq!(next(&view_at(6), None), members(&[B]));
        assert_eq!(next(&view_at(6), Some(B)), members(&[C]));
        assert_eq!(next(&view_at(6), Some(C)), RouteTo::Wait(at(102)));
        assert_eq!(next(&view_at(7), None), members(&[B]));
    }

    #[test]
    fn members_that_were_asked_in_vain_are_left_out() {
        let steady = view(GroupPhase::Steady);
        let mut request = read(ReadPolicy::default());
        for (member, left) in [(B, C), (C, A)] {
            next(&mut request, &steady, 100);
            request.unreachable(member);
            assert_eq!(next(&mut request, &steady, 100), members(&[left]));
        }
        // The leader may lead again.
        let mut write = super::LeaderRouting {
            operation: Operation::Write,
            ..request
        };
        next(&mut write, &steady, 100);
        write.unreachable(A);
        assert!(!write.tried.contains(A));
    }
}
