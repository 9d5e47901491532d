//! Decisions in each phase, then waits, and reads that need a position.

use super::super::epoch::{Epoch, EpochKind};
use super::super::lineage::Fork;
use super::super::observation::Role;
use super::super::view::MemberView;
use super::*;
use proptest::prelude::*;

const A: Member = Member(0);
const B: Member = Member(1);
const C: Member = Member(2);

fn now() -> Moment {
    Moment::ZERO.plus(Duration::from_secs(1000))
}

fn line(name: &str) -> Lineage {
    Lineage::of("", name)
}

fn set(members: &[Member]) -> Set {
    members.iter().copied().collect()
}

/// A leads at 100; B is at 90, C at 80. A was asked 1 s ago, and was at 85; everything older is in B.
fn view(phase: GroupPhase) -> LeaderKnowledge {
    let member = |role, position, proven: Option<u64>| MemberView {
        role,
        position: Some((line("1"), Position::U64(position))),
        proven: proven.map(|ago| now().minus(Duration::from_secs(ago))),
        ..MemberView::default()
    };
    let leader = Leader {
        member: A,
        epoch: Epoch::new(EpochKind::RaftTerm, 5),
        since: Moment::ZERO,
        usable_until: now().plus(Duration::from_secs(5)),
    };
    LeaderKnowledge {
        phase,
        leader: (phase == GroupPhase::Steady).then_some(leader),
        incumbent: Some(leader),
        lineage: Some(line("1")),
        members: Box::new([
            member(Role::Leader, 100, Some(0)),
            member(Role::Follower, 90, Some(1)),
            member(Role::Follower, 80, None),
        ]),
        ..LeaderKnowledge::default()
    }
}

fn policy(level: ConsistencyLevel, choice: CapPreference) -> ReadPolicy {
    ReadPolicy {
        level,
        choice,
        ..ReadPolicy::default()
    }
}

/// A read of `policy` that needs `position` of the history that is written.
fn place_with(
    view: &LeaderKnowledge,
    policy: &ReadPolicy,
    position: Option<u64>,
    tried: &[Member],
    age: Duration,
) -> ReadDecision {
    let position = position.map(Position::U64);
    let need = position
        .as_ref()
        .map_or(Need::Nothing, |position| Need::Position(line("1"), position));
    let read = Read {
        policy,
        need,
        tried: &set(tried),
        since: now().minus(age),
        leader_has_room: true,
    };
    place_read(view, &read, |_| true, now())
}

fn place(view: &LeaderKnowledge, policy: &ReadPolicy, position: Option<u64>) -> ReadDecision {
    place_with(view, policy, position, &[], Duration::from_secs(60))
}

fn session(view: &LeaderKnowledge, choice: CapPreference, position: u64) -> ReadDecision {
    place(
        view,
        &policy(ConsistencyLevel::ReadYourWrites, choice),
        Some(position),
    )
}

fn bounded(view: &LeaderKnowledge, choice: CapPreference, age: u64) -> ReadDecision {
    let level = ConsistencyLevel::BoundedStaleness(StalenessBound::Age(Duration::from_secs(age)));
    place(view, &policy(level, choice), None)
}

fn leads(view: &LeaderKnowledge) -> Leader {
    view.incumbent.expect("there is one")
}

fn degraded(
    candidates: &[Member],
    wanted: ConsistencyLevel,
    got: ConsistencyLevel,
    staleness: Option<u64>,
) -> ReadDecision {
    ReadDecision::Degraded(Degraded {
        candidates: set(candidates),
        wanted,
        got,
        staleness: staleness.map(Duration::from_secs),
    })
}

const WITHOUT_LEADER: [GroupPhase; 2] = [GroupPhase::NoLeader, GroupPhase::LeaderUnreachable];
const NEEDS_LEADER: [ConsistencyLevel; 2] = [ConsistencyLevel::Leader, ConsistencyLevel::Strong];

// Phase steady.

#[test]
fn steady_is_normal_for_both() {
    let view = view(GroupPhase::Steady);
    let leader = leads(&view);
    for choice in [CapPreference::Cp, CapPreference::Ap] {
        assert_eq!(place_write(&view, choice, now()), Write::Leader(leader));
        for level in NEEDS_LEADER {
            assert_eq!(
                place(&view, &policy(level, choice), None),
                ReadDecision::Leader(leader)
            );
        }
        assert_eq!(session(&view, choice, 85), ReadDecision::Serve(set(&[B])));
        assert_eq!(bounded(&view, choice, 2), ReadDecision::Serve(set(&[B])));
        let eventual = place(&view, &policy(ConsistencyLevel::Eventual, choice), None);
        assert_eq!(eventual, ReadDecision::Serve(set(&[B, C])));
    }
}

#[test]
fn a_reserved_replica_is_read_by_nobody_and_its_leader_by_all() {
    let mut view = view(GroupPhase::Steady);
    view.members[1].role = Role::Reserved;
    let eventual = policy(ConsistencyLevel::Eventual, CapPreference::Cp);
    assert_eq!(place(&view, &eventual, None), ReadDecision::Serve(set(&[C])));
    // A registry names the member as the leader, and the member does not know yet.
    view.members[0].role = Role::Reserved;
    let leader = leads(&view);
    let strong = policy(ConsistencyLevel::Leader, CapPreference::Cp);
    assert_eq!(place(&view, &strong, None), ReadDecision::Leader(leader));
}

// Phases without a leader, or with one that cannot be reached.

#[test]
fn no_leader_cp_holds_writes_and_reads_of_the_leader() {
    for phase in WITHOUT_LEADER {
        let view = view(phase);
        assert_eq!(
            place_write(&view, CapPreference::Cp, now()),
            Write::Hold(Reason::NoLeader)
        );
        for level in NEEDS_LEADER {
            let verdict = place(&view, &policy(level, CapPreference::Cp), None);
            assert_eq!(verdict, ReadDecision::Hold(Reason::NoLeader));
        }
        let verdict = session(&view, CapPreference::Cp, 95);
        assert_eq!(
            verdict,
            ReadDecision::Serve(set(&[A])),
            "whoever has it, leader or not"
        );
        let verdict = session(&view, CapPreference::Cp, 101);
        assert_eq!(verdict, ReadDecision::Hold(Reason::NoLeader));
    }
}

#[test]
fn no_leader_cp_goes_on_with_reads_that_replicas_can_serve() {
    for phase in WITHOUT_LEADER {
        let view = view(phase);
        assert_eq!(
            session(&view, CapPreference::Cp, 90),
            ReadDecision::Serve(set(&[A, B]))
        );
        let monotonic = place(
            &view,
            &policy(ConsistencyLevel::Monotonic, CapPreference::Cp),
            Some(90),
        );
        assert_eq!(monotonic, ReadDecision::Serve(set(&[A, B])));
        assert_eq!(
            bounded(&view, CapPreference::Cp, 2),
            ReadDecision::Serve(set(&[A, B]))
        );
        let eventual = place(
            &view,
            &policy(ConsistencyLevel::Eventual, CapPreference::Cp),
            None,
        );
        assert_eq!(eventual, ReadDecision::Serve(set(&[A, B, C])));
    }
}

#[test]
fn no_leader_ap_answers_reads_from_the_best_there_is_and_says_so() {
    for phase in WITHOUT_LEADER {
        let view = view(phase);
        for level in NEEDS_LEADER {
            let verdict = place(&view, &policy(level, CapPreference::Ap), None);
            assert_eq!(
                verdict,
                degraded(&[A], level, ConsistencyLevel::Eventual, Some(0))
            );
        }
        let verdict = session(&view, CapPreference::Ap, 101);
        assert_eq!(
            verdict,
            degraded(
                &[A],
                ConsistencyLevel::ReadYourWrites,
                ConsistencyLevel::Eventual,
                Some(0)
            )
        );
    }
}

#[test]
fn no_leader_ap_holds_writes_too() {
    for phase in WITHOUT_LEADER {
        assert_eq!(
            place_write(&view(phase), CapPreference::Ap, now()),
            Write::Hold(Reason::NoLeader)
        );
    }
}

// Phase conflict.

#[test]
fn conflict_cp_refuses_what_needs_a_leader() {
    let view = view(GroupPhase::Conflict);
    let refused = ReadDecision::Refuse(Reason::LeaderConflict);
    assert_eq!(
        place_write(&view, CapPreference::Cp, now()),
        Write::Refuse(Reason::LeaderConflict)
    );
    for level in NEEDS_LEADER {
        assert_eq!(place(&view, &policy(level, CapPreference::Cp), None), refused);
    }
    assert_eq!(session(&view, CapPreference::Cp, 101), refused);
    assert_eq!(bounded(&view, CapPreference::Cp, 60), refused);
    let monotonic = place(
        &view,
        &policy(ConsistencyLevel::Monotonic, CapPreference::Cp),
        Some(90),
    );
    assert_eq!(monotonic, ReadDecision::Serve(set(&[A, B])));
}

/// C claims to lead too, and has gone on to 120 in this history.
fn with_rival(history: &str) -> LeaderKnowledge {
    let mut view = view(GroupPhase::Conflict);
    view.members[2] = MemberView {
        role: Role::Leader,
        stale_claimant: true,
        position: Some((line(history), Position::U64(120))),
        ..MemberView::default()
    };
    (view.forks).record(Fork::exact(line("1"), line(history), Position::U64(80)));
    view
}

#[test]
fn in_a_conflict_a_session_reads_from_members_that_have_its_position() {
    let mut view = with_rival("2");
    for choice in [CapPreference::Cp, CapPreference::Ap] {
        assert_eq!(session(&view, choice, 70), ReadDecision::Serve(set(&[A, B])));
        assert_eq!(session(&view, choice, 95), ReadDecision::Serve(set(&[A])));
    }
    let policy = ReadPolicy {
        wait: Duration::from_secs(1),
        ..policy(ConsistencyLevel::ReadYourWrites, CapPreference::Cp)
    };
    let fresh = |position, tried| place_with(&view, &policy, Some(position), tried, Duration::ZERO);
    assert_eq!(fresh(70, &[A, B]), ReadDecision::Serve(set(&[C])));
    assert_eq!(fresh(110, &[]), ReadDecision::Wait(now().plus(policy.wait)));
    assert_eq!(
        session(&view, CapPreference::Cp, 110),
        ReadDecision::Refuse(Reason::LeaderConflict)
    );
    // A proxy that has started during the conflict trusts neither claim.
    (view.incumbent, view.members[0].stale_claimant) = (None, true);
    assert_eq!(
        session(&view, CapPreference::Cp, 95),
        ReadDecision::Serve(set(&[A]))
    );
}

#[test]
fn numbers_that_two_claimants_use_prove_something_only_at_the_last_leader() {
    let mut view = with_rival("1");
    let refused = ReadDecision::Refuse(Reason::LeaderConflict);
    assert_eq!(
        session(&view, CapPreference::Cp, 85),
        ReadDecision::Serve(set(&[A]))
    );
    assert_eq!(session(&view, CapPreference::Cp, 110), refused);
    view.incumbent = None;
    assert_eq!(session(&view, CapPreference::Cp, 85), refused);
}

#[test]
fn conflict_ap_stays_with_the_incumbent() {
    let view = view(GroupPhase::Conflict);
    assert_eq!(
        place_write(&view, CapPreference::Ap, now()),
        Write::Leader(leads(&view))
    );
    let verdict = place(&view, &policy(ConsistencyLevel::Leader, CapPreference::Ap), None);
    assert_eq!(
        verdict,
        degraded(
            &[A],
            ConsistencyLevel::Leader,
            ConsistencyLevel::Eventual,
            Some(0)
        )
    );
    let later = now().plus(Duration::from_secs(6));
    let refused = Write::Refuse(Reason::LeaderConflict);
    assert_eq!(
        place_write(&view, CapPreference::Ap, later),
        refused,
        "not beyond its claim"
    );
}

// Phase fenced.

#[test]
fn fenced_cp_refuses_with_the_regression() {
    let view = view(GroupPhase::Fenced);
    assert_eq!(
        place_write(&view, CapPreference::Cp, now()),
        Write::Refuse(Reason::EpochRegression)
    );
    for level in NEEDS_LEADER {
        let verdict = place(&view, &policy(level, CapPreference::Cp), None);
        assert_eq!(verdict, ReadDecision::Refuse(Reason::EpochRegression));
    }
    assert_eq!(
        session(&view, CapPreference::Cp, 1),
        ReadDecision::Refuse(Reason::EpochRegression)
    );
}

#[test]
fn fenced_ap_reads_labelled_and_writes_nothing_before_the_grace_is_over() {
    let view = view(GroupPhase::Fenced);
    assert_eq!(
        place_write(&view, CapPreference::Ap, now()),
        Write::Refuse(Reason::EpochRegression)
    );
    let verdict = session(&view, CapPreference::Ap, 1);
    assert_eq!(
        verdict,
        degraded(
            &[A],
            ConsistencyLevel::ReadYourWrites,
            ConsistencyLevel::Eventual,
            Some(0)
        )
    );
}

// Phase isolated.

#[test]
fn isolated_cp_holds_what_needs_a_leader() {
    let view = view(GroupPhase::Isolated);
    assert_eq!(
        place_write(&view, CapPreference::Cp, now()),
        Write::Hold(Reason::Isolated)
    );
    for level in NEEDS_LEADER {
        let verdict = place(&view, &policy(level, CapPreference::Cp), None);
        assert_eq!(verdict, ReadDecision::Hold(Reason::Isolated));
    }
    assert_eq!(
        session(&view, CapPreference::Cp, 101),
        ReadDecision::Hold(Reason::Isolated)
    );
    assert_eq!(
        session(&view, CapPreference::Cp, 90),
        ReadDecision::Serve(set(&[A, B]))
    );
}

#[test]
fn isolated_ap_reads_from_the_last_known_leader_labelled() {
    let view = view(GroupPhase::Isolated);
    assert_eq!(
        place_write(&view, CapPreference::Ap, now()),
        Write::Hold(Reason::Isolated)
    );
    let verdict = place(&view, &policy(ConsistencyLevel::Leader, CapPreference::Ap), None);
    assert_eq!(
        verdict,
        degraded(
            &[A],
            ConsistencyLevel::Leader,
            ConsistencyLevel::Eventual,
            Some(0)
        )
    );
}

// A bound that cannot be proven.

#[test]
fn unproven_cp_goes_to_the_leader_else_is_refused() {
    let of = |phase| {
        let mut view = view(phase);
        for member in &mut view.members {
            member.proven = None;
        }
        bounded(&view, CapPreference::Cp, 60)
    };
    assert_eq!(
        of(GroupPhase::Steady),
        ReadDecision::Serve(set(&[A])),
        "the leader is not behind itself"
    );
    assert_eq!(
        of(GroupPhase::NoLeader),
        ReadDecision::Refuse(Reason::StalenessUnknown)
    );
}

#[test]
fn unproven_ap_answers_labelled() {
    let mut view = view(GroupPhase::NoLeader);
    for member in &mut view.members {
        member.proven = None;
    }
    let level = ConsistencyLevel::BoundedStaleness(StalenessBound::Age(Duration::from_secs(60)));
    let verdict = bounded(&view, CapPreference::Ap, 60);
    assert_eq!(verdict, degraded(&[A], level, ConsistencyLevel::Eventual, None));
}

// Dispatch.

#[test]
fn a_claim_that_ran_out_while_the_request_waited_is_no_leader() {
    let view = view(GroupPhase::Steady);
    let later = now().plus(Duration::from_secs(5));
    assert_eq!(
        place_write(&view, CapPreference::Cp, later),
        Write::Hold(Reason::NoLeader)
    );
}

// Waits, and reads that need a position.

#[test]
fn a_write_that_waited_goes_to_nobody_who_was_outbid_meanwhile() {
    let before = view(GroupPhase::Steady);
    let leader = leads(&before);
    for choice in [CapPreference::Cp, CapPreference::Ap] {
        assert!(write_holds(&before, choice, &leader, now()));
        assert!(!write_holds(&before, choice, &leader, leader.usable_until));
        // The previous leader is still the incumbent, and its claim has not expired.
        let between = view(GroupPhase::NoLeader);
        assert!(!write_holds(&between, choice, &leader, now()), "{choice:?}");
        let mut after = before.clone();
        after.leader = Some(Leader {
            epoch: Epoch::new(EpochKind::RaftTerm, 6),
            ..leader
        });
        assert!(!write_holds(&after, choice, &leader, now()));
    }
    let conflict = view(GroupPhase::Conflict);
    assert!(write_holds(&conflict, CapPreference::Ap, &leader, now()));
    assert!(!write_holds(&conflict, CapPreference::Cp, &leader, now()));
}

#[test]
fn a_leader_that_may_not_be_used_is_not_waited_for() {
    let view = view(GroupPhase::Steady);
    for level in NEEDS_LEADER {
        let policy = policy(level, CapPreference::Cp);
        let read = Read {
            policy: &policy,
            need: Need::Nothing,
            tried: &Set::new(),
            since: now(),
            leader_has_room: true,
        };
        let verdict = place_read(&view, &read, |member| member != A, now());
        assert_eq!(verdict, ReadDecision::Refuse(Reason::NoEndpoint));
        let verdict = place_with(&view, &policy, None, &[A], Duration::ZERO);
        assert_eq!(verdict, ReadDecision::Refuse(Reason::NoEndpoint), "asked in vain");
    }
}

#[test]
fn a_read_goes_to_who_is_known_to_have_what_it_needs() {
    let view = view(GroupPhase::Steady);
    assert_eq!(
        session(&view, CapPreference::Cp, 80),
        ReadDecision::Serve(set(&[B, C]))
    );
    assert_eq!(
        session(&view, CapPreference::Cp, 81),
        ReadDecision::Serve(set(&[B]))
    );
    let none = place(
        &view,
        &policy(ConsistencyLevel::ReadYourWrites, CapPreference::Cp),
        None,
    );
    assert_eq!(
        none,
        ReadDecision::Serve(set(&[B, C])),
        "a session that has seen nothing"
    );
}

#[test]
fn else_the_most_advanced_is_asked_and_verified_then_the_next_then_the_leader() {
    let view = view(GroupPhase::Steady);
    let policy = ReadPolicy {
        verifiable: true,
        read_from: ReadFrom::Replica,
        ..policy(ConsistencyLevel::ReadYourWrites, CapPreference::Cp)
    };
    let ask = |tried: &[Member]| place_with(&view, &policy, Some(95), tried, Duration::ZERO);
    assert_eq!(ask(&[]), ReadDecision::Verify(Set::only(B)));
    assert_eq!(ask(&[B]), ReadDecision::Verify(Set::only(C)));
    assert_eq!(ask(&[B, C]), ReadDecision::Leader(leads(&view)));
}

#[test]
fn a_leader_that_is_known_to_have_it_is_not_asked_to_prove_it() {
    let view = view(GroupPhase::Steady);
    let policy = ReadPolicy {
        verifiable: true,
        ..policy(ConsistencyLevel::ReadYourWrites, CapPreference::Cp)
    };
    let verdict = place_with(&view, &policy, Some(95), &[], Duration::ZERO);
    assert_eq!(
        verdict,
        ReadDecision::Verify(Set::only(B)),
        "a replica is preferred as long as it may have it"
    );
}

#[test]
fn else_it_waits_and_then_on_stale_decides() {
    let view = view(GroupPhase::Steady);
    let mut policy = ReadPolicy {
        wait: Duration::from_millis(300),
        read_from: ReadFrom::Replica,
        ..policy(ConsistencyLevel::ReadYourWrites, CapPreference::Cp)
    };
    let at = |policy: &ReadPolicy, millis| {
        place_with(&view, policy, Some(101), &[], Duration::from_millis(millis))
    };
    let until = now().plus(Duration::from_millis(200));
    assert_eq!(at(&policy, 100), ReadDecision::Wait(until));
    assert_eq!(at(&policy, 300), ReadDecision::Leader(leads(&view)));
    policy.on_stale = OnStale::Reject;
    assert_eq!(at(&policy, 300), ReadDecision::Refuse(Reason::Behind));
    policy.on_stale = OnStale::Serve;
    let verdict = at(&policy, 300);
    assert_eq!(
        verdict,
        degraded(
            &[B],
            ConsistencyLevel::ReadYourWrites,
            ConsistencyLevel::Eventual,
            Some(1)
        )
    );
}

#[test]
fn a_leader_without_room_is_not_melted_by_reads_of_replicas() {
    let view = view(GroupPhase::Steady);
    let policy = policy(ConsistencyLevel::ReadYourWrites, CapPreference::Cp);
    let position = Position::U64(101);
    let read = Read {
        policy: &policy,
        need: Need::Position(line("1"), &position),
        tried: &Set::new(),
        since: Moment::ZERO,
        leader_has_room: false,
    };
    let verdict = place_read(&view, &read, |_| true, now());
    assert_eq!(verdict, ReadDecision::Refuse(Reason::Behind));
}

#[test]
fn what_is_lost_is_told() {
    let mut view = view(GroupPhase::Steady);
    view.forks
        .record(Fork::exact(line("0"), line("1"), Position::U64(50)));
    let policy = policy(ConsistencyLevel::ReadYourWrites, CapPreference::Cp);
    let at = |position: u64| {
        let position = Position::U64(position);
        let read = Read {
            policy: &policy,
            need: Need::Position(line("0"), &position),
            tried: &Set::new(),
            since: Moment::ZERO,
            leader_has_room: true,
        };
        place_read(&view, &read, |_| true, now())
    };
    assert_eq!(at(50), ReadDecision::Serve(set(&[B, C])));
    assert_eq!(at(51), ReadDecision::Lost(leads(&view)));
}

#[test]
fn where_nobody_knows_the_fork_the_leader_answers_labelled() {
    let view = view(GroupPhase::Steady);
    let policy = policy(ConsistencyLevel::ReadYourWrites, CapPreference::Cp);
    let position = Position::U64(10);
    let read = Read {
        policy: &policy,
        need: Need::Position(line("elsewhere"), &position),
        tried: &Set::new(),
        since: Moment::ZERO,
        leader_has_room: true,
    };
    let verdict = place_read(&view, &read, |_| true, now());
    assert_eq!(
        verdict,
        degraded(
            &[A],
            ConsistencyLevel::ReadYourWrites,
            ConsistencyLevel::Leader,
            Some(0)
        )
    );
}

#[test]
fn a_leader_of_an_older_history_than_the_session_s_answers_labelled_after_a_while() {
    let mut view = view(GroupPhase::Steady);
    view.forks
        .record(Fork::exact(line("1"), line("2"), Position::U64(50)));
    let policy = ReadPolicy {
        wait: Duration::from_secs(1),
        ..policy(ConsistencyLevel::ReadYourWrites, CapPreference::Cp)
    };
    let position = Position::U64(60);
    let place = |since| {
        let read = Read {
            policy: &policy,
            need: Need::Position(line("2"), &position),
            tried: &Set::new(),
            since,
            leader_has_room: true,
        };
        place_read(&view, &read, |_| true, now())
    };
    let end = now().plus(policy.wait);
    assert_eq!(
        place(now()),
        ReadDecision::Wait(end),
        "another may lead, and we hear of it soon"
    );
    let labelled = degraded(
        &[A],
        ConsistencyLevel::ReadYourWrites,
        ConsistencyLevel::Leader,
        Some(0),
    );
    assert_eq!(place(Moment::ZERO), labelled);
}

#[test]
fn who_is_mistaken_about_leading_serves_nothing_above_eventual() {
    let mut view = view(GroupPhase::Steady);
    view.members[1].stale_claimant = true;
    assert_eq!(
        session(&view, CapPreference::Cp, 80),
        ReadDecision::Serve(set(&[C]))
    );
    assert_eq!(
        bounded(&view, CapPreference::Cp, 2),
        ReadDecision::Serve(set(&[A]))
    );
    view.members[2].stale_claimant = true;
    view.members[0].stale_claimant = true;
    let eventual = place(
        &view,
        &policy(ConsistencyLevel::Eventual, CapPreference::Cp),
        None,
    );
    assert_eq!(
        eventual,
        ReadDecision::Serve(set(&[B, C])),
        "if nobody else is left"
    );
}

#[test]
fn who_belongs_to_another_cluster_serves_nothing_at_all() {
    let mut view = view(GroupPhase::Steady);
    view.members[1].foreign = true;
    let eventual = place(
        &view,
        &policy(ConsistencyLevel::Eventual, CapPreference::Cp),
        None,
    );
    assert_eq!(eventual, ReadDecision::Serve(set(&[C])));
}

#[test]
fn a_strong_read_by_barrier_needs_what_the_leader_confirmed() {
    let view = view(GroupPhase::Steady);
    let policy = ReadPolicy {
        strong: Strong::Barrier,
        ..policy(ConsistencyLevel::Strong, CapPreference::Cp)
    };
    assert_eq!(place(&view, &policy, None), ReadDecision::Barrier(leads(&view)));
    assert_eq!(place(&view, &policy, Some(90)), ReadDecision::Serve(set(&[B])));
    // The present leader has not confirmed the position, and may be behind.
    assert_eq!(
        place(&view, &policy, Some(900)),
        ReadDecision::Barrier(leads(&view))
    );
    let alone = place_with(
        &self::view(GroupPhase::NoLeader),
        &policy,
        None,
        &[],
        Duration::ZERO,
    );
    assert_eq!(alone, ReadDecision::Hold(Reason::NoLeader));
}

#[test]
fn a_strong_read_that_the_upstream_answers_needs_no_leader() {
    let policy = ReadPolicy {
        strong: Strong::Native,
        ..policy(ConsistencyLevel::Strong, CapPreference::Cp)
    };
    let verdict = place(&view(GroupPhase::NoLeader), &policy, None);
    assert_eq!(verdict, ReadDecision::Serve(set(&[A, B, C])));
    let verdict = place(&view(GroupPhase::Conflict), &policy, None);
    assert_eq!(verdict, ReadDecision::Refuse(Reason::LeaderConflict));
}

#[test]
fn routes_prefer_whom_they_say() {
    let view = view(GroupPhase::Steady);
    let of = |read_from| {
        let policy = ReadPolicy {
            read_from,
            ..policy(ConsistencyLevel::ReadYourWrites, CapPreference::Cp)
        };
        place(&view, &policy, Some(90))
    };
    assert_eq!(of(ReadFrom::ReplicaPreferred), ReadDecision::Serve(set(&[B])));
    assert_eq!(of(ReadFrom::Replica), ReadDecision::Serve(set(&[B])));
    assert_eq!(of(ReadFrom::LeaderPreferred), ReadDecision::Serve(set(&[A])));
    assert_eq!(of(ReadFrom::Any), ReadDecision::Serve(set(&[A, B])));
}

#[test]
fn a_bound_may_be_a_distance() {
    let view = view(GroupPhase::Steady);
    let of = |most| {
        let level = ConsistencyLevel::BoundedStaleness(StalenessBound::Distance(most));
        place(&view, &policy(level, CapPreference::Cp), None)
    };
    assert_eq!(of(10), ReadDecision::Serve(set(&[B])));
    assert_eq!(of(20), ReadDecision::Serve(set(&[B, C])));
    assert_eq!(of(9), ReadDecision::Serve(set(&[A])));
}

#[test]
fn where_there_are_no_positions_the_own_word_of_members_counts() {
    let mut view = view(GroupPhase::Steady);
    for member in &mut view.members {
        (member.position, member.proven) = (None, None);
    }
    view.members[1].lag = Some((Duration::from_secs(1), now().minus(Duration::from_secs(1))));
    assert_eq!(
        bounded(&view, CapPreference::Cp, 2),
        ReadDecision::Serve(set(&[B]))
    );
    assert_eq!(
        bounded(&view, CapPreference::Cp, 1),
        ReadDecision::Serve(set(&[A]))
    );
}

#[test]
fn clients_may_strengthen_and_not_weaken() {
    let of = |secs| ConsistencyLevel::BoundedStaleness(StalenessBound::Age(Duration::from_secs(secs)));
    assert_eq!(
        ConsistencyLevel::Eventual.strengthened(ConsistencyLevel::Strong),
        ConsistencyLevel::Strong
    );
    assert_eq!(
        ConsistencyLevel::Strong.strengthened(ConsistencyLevel::Eventual),
        ConsistencyLevel::Strong
    );
    assert_eq!(of(5).strengthened(of(2)), of(2));
    assert_eq!(of(2).strengthened(of(5)), of(2));
}

fn any_level() -> impl Strategy<Value = ConsistencyLevel> {
    prop_oneof![
        Just(ConsistencyLevel::Eventual),
        Just(ConsistencyLevel::Monotonic),
        (0u64..4).prop_map(|age| ConsistencyLevel::BoundedStaleness(StalenessBound::Age(
            Duration::from_secs(age)
        ))),
        Just(ConsistencyLevel::ReadYourWrites),
        Just(ConsistencyLevel::Leader),
        Just(ConsistencyLevel::Strong),
    ]
}

proptest! {
    #[test]
    fn nobody_serves_unlabelled_who_does_not_keep_the_promise(
        level in any_level(),
        phase in (0usize..6).prop_map(|n| GroupPhase::ALL[n]),
        ap: bool,
        on_stale in prop_oneof![Just(OnStale::Leader), Just(OnStale::Reject), Just(OnStale::Serve)],
        read_from in prop_oneof![
            Just(ReadFrom::ReplicaPreferred), Just(ReadFrom::Replica), Just(ReadFrom::LeaderPreferred), Just(ReadFrom::Any)
        ],
        verifiable: bool,
        down in proptest::collection::vec(any::<bool>(), 3),
        stale in proptest::collection::vec(any::<bool>(), 3),
        foreign in proptest::collection::vec(proptest::bool::weighted(0.1), 3),
        needed in proptest::option::of(70u64..105),
    ) {
        let mut view = view(phase);
        for (n, member) in view.members.iter_mut().enumerate() {
            (member.stale_claimant, member.foreign) = (stale[n], foreign[n]);
        }
        let choice = if ap { CapPreference::Ap } else { CapPreference::Cp };
        let policy = ReadPolicy { on_stale, read_from, verifiable, ..policy(level, choice) };
        let position = needed.map(Position::U64);
        let read = Read {
            policy: &policy,
            need: position.as_ref().map_or(Need::Nothing, |position| Need::Position(line("1"), position)),
            tried: &Set::new(),
            since: Moment::ZERO,
            leader_has_room: true,
        };
        let usable = |member: Member| !down[member.index()] && !foreign[member.index()];
        match place_read(&view, &read, |member| !down[member.index()], now()) {
            ReadDecision::Serve(candidates) => {
                prop_assert!(!candidates.is_empty());
                for member in candidates.iter() {
                    prop_assert!(usable(member));
                    let known = &view.members[member.index()];
                    // In a conflict no claim is trusted, and the position alone is the proof.
                    let is_proven = phase == GroupPhase::Conflict && level == ConsistencyLevel::ReadYourWrites && needed.is_some();
                    if level != ConsistencyLevel::Eventual && !is_proven {
                        prop_assert!(!known.stale_claimant);
                    }
                    match level {
                        ConsistencyLevel::ReadYourWrites | ConsistencyLevel::Monotonic => if let Some(needed) = needed {
                            let at = [100, 90, 80][member.index()];
                            prop_assert!(at >= needed);
                        },
                        ConsistencyLevel::BoundedStaleness(StalenessBound::Age(most)) => {
                            let age = view.staleness(member, now()).expect("it is known");
                            prop_assert!(age.age() <= most);
                        }
                        ConsistencyLevel::BoundedStaleness(StalenessBound::Distance(_)) | ConsistencyLevel::Eventual => {}
                        ConsistencyLevel::Leader | ConsistencyLevel::Strong => prop_assert!(false, "these name the leader"),
                    }
                }
            }
            ReadDecision::Verify(members) => prop_assert!(verifiable && members.iter().all(|member| usable(member) && !stale[member.index()])),
            ReadDecision::Leader(leader) | ReadDecision::Barrier(leader) | ReadDecision::Lost(leader) => {
                prop_assert!(phase == GroupPhase::Steady && usable(leader.member));
            }
            ReadDecision::Degraded(degraded) => {
                prop_assert!(ap || on_stale == OnStale::Serve);
                prop_assert!(degraded.candidates.iter().all(usable));
            }
            ReadDecision::Wait(_) | ReadDecision::Hold(_) | ReadDecision::Refuse(_) => {}
        }
    }
}
