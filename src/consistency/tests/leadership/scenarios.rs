//! Situations with an expected end, one by one: a test is named after the number that the situation has in the design.
//!
//! Nothing else goes wrong in them. Where a rule of the proxy is what saves them, the same is played without it, and
//! somebody must notice.

use std::time::Duration;

use bellwether_checkers::model::patroni::Manner;
use bellwether_checkers::model::{MS, Time};
use bellwether_checkers::{Kind as Asked, Outcome, loss};
use bellwether_consistency::group::hold::HoldLimits;
use bellwether_consistency::group::state::HISTORY;
use bellwether_consistency::group::{ConsistencyLevel, GroupPhase, Member};
use bellwether_core::Prng;

use crate::judge::{history, judge};
use crate::nemesis::{isolate, mend};
use crate::settings::{Kind, Rule, Settings};
use crate::sim::{Op, Sim};

const SECOND: Time = 1000 * MS;

/// A world in which nothing goes wrong by itself.
fn world(kind: Kind, seed: u64, change: impl FnOnce(&mut Settings)) -> Sim {
    let mut rng = Prng::new(seed);
    let mut settings = Settings {
        nodes: 3,
        proxies: 1,
        interval: Duration::from_millis(200),
        timeout: Duration::from_millis(200),
        within: Duration::from_secs(15),
        hold: HoldLimits::default(),
        ..Settings::of(kind, &mut rng, None)
    };
    change(&mut settings);
    Sim::new(settings, rng.split(), false)
}

/// Lets so many seconds pass.
fn pass(sim: &mut Sim, seconds: u64) {
    let until = sim.now + seconds * SECOND;
    sim.run(until, |_, _| {});
    sim.now = until;
}

fn chance(seed: u64) -> impl FnMut(u32) -> u32 {
    let mut rng = Prng::new(seed);
    move |below| rng.below(below)
}

/// Member that a proxy believes to lead.
fn believed(sim: &Sim, proxy: usize) -> Option<usize> {
    let here = &sim.proxies[proxy];
    let leader = here.view.leader_at(here.at(sim.now));
    leader.map(|leader| leader.member.index())
}

/// Repairs everything, and gives agents the time to notice.
fn recover(sim: &mut Sim) {
    mend(sim);
    pass(sim, 15);
}

fn all_is_well(sim: &mut Sim) {
    if sim.wrong.is_none() {
        judge(sim);
    }
    assert_eq!(sim.wrong, None);
}

fn level(sim: &Sim, op: &Op) -> ConsistencyLevel {
    sim.settings.sessions[op.session].level
}

#[test]
fn leadership_02_a_leader_without_its_peers_is_followed_no_longer_than_it_leads() {
    for seed in 0..10 {
        let mut sim = world(Kind::Quorum, seed, |_| {});
        pass(&mut sim, 6);
        let old = believed(&sim, 0).expect("somebody leads");
        isolate(&mut sim, old);
        pass(&mut sim, 6);
        let new = believed(&sim, 0).expect("somebody leads again");
        assert_ne!(new, old, "the proxy reaches both");
        all_is_well(&mut sim);
    }
}

#[test]
fn leadership_03_a_follower_without_its_peers_serves_who_wants_any_state_and_nobody_else() {
    for seed in 0..10 {
        let mut sim = world(Kind::Quorum, seed, |_| {});
        pass(&mut sim, 6);
        let leader = believed(&sim, 0).expect("somebody leads");
        let alone = (leader + 1) % 3;
        isolate(&mut sim, alone);
        let since = sim.now + 5 * SECOND;
        pass(&mut sim, 30);
        let late = sim
            .ops
            .iter()
            .filter(|op| op.operation.call > since && op.at == Some(alone));
        let (any, more): (Vec<&Op>, Vec<&Op>) =
            late.partition(|op| level(&sim, op) == ConsistencyLevel::Eventual);
        assert!(!any.is_empty(), "seed {seed}");
        let promised = more.iter().find(|op| {
            let bounded = matches!(level(&sim, op), ConsistencyLevel::BoundedStaleness(_));
            bounded && !op.labelled
        });
        assert!(
            promised.is_none(),
            "seed {seed}: {}",
            promised.expect("it is").operation
        );
        all_is_well(&mut sim);
    }
}

/// The registry falls silent after a while.
fn deserted(is_alone: bool) -> (Sim, Option<usize>) {
    let mut sim = world(Kind::Async { registry: true }, 1, |settings| {
        settings.group.registry_grace = Duration::from_secs(8);
        settings.group.claim_ttl = Duration::from_secs(5);
    });
    pass(&mut sim, 10);
    let leader = believed(&sim, 0);
    assert!(leader.is_some());
    sim.upstream.is_alone = is_alone;
    sim.cut.insert((0, 3, false));
    (sim, leader)
}

/// The control is the test below.
#[test]
fn leadership_05_a_leader_that_may_go_on_without_its_registry_does() {
    let (mut sim, leader) = deserted(true);
    for _ in 0..20 {
        pass(&mut sim, 1);
        assert_eq!(believed(&sim, 0), leader);
    }
    all_is_well(&mut sim);
}

#[test]
fn leadership_05_a_silent_registry_deposes_nobody_before_its_grace() {
    let (mut sim, leader) = deserted(false);
    pass(&mut sim, 7);
    assert_eq!(believed(&sim, 0), leader);
    pass(&mut sim, 7);
    assert_eq!(
        (believed(&sim, 0), sim.proxies[0].view.phase),
        (None, GroupPhase::Isolated)
    );
    mend(&mut sim);
    pass(&mut sim, 1);
    assert_eq!(believed(&sim, 0), leader);
    assert_eq!(sim.wrong, None);
}

/// The proxy sleeps while another one becomes the leader.
fn sleeper(seed: u64, without: Option<Rule>) -> Sim {
    let mut sim = world(Kind::Async { registry: false }, seed, |settings| {
        settings.without = without;
    });
    pass(&mut sim, 5);
    let old = believed(&sim, 0).expect("somebody leads");
    sim.stop(0);
    sim.upstream.hand_over(old, (old + 1) % 3, &mut chance(seed));
    pass(&mut sim, 20);
    sim.go_on(0);
    pass(&mut sim, 5);
    recover(&mut sim);
    sim
}

#[test]
fn leadership_06_a_proxy_that_slept_through_a_failover_looks_before_it_writes() {
    for seed in 0..20 {
        let mut sim = sleeper(seed, None);
        assert_ne!(believed(&sim, 0), None);
        all_is_well(&mut sim);
    }
    let misled = (0..20).filter(|seed| sleeper(*seed, Some(Rule::ClaimsEnd)).wrong.is_some());
    assert!(misled.count() > 0, "without the end of claims nobody notices");
}

#[test]
fn leadership_09_a_key_that_is_stolen_back_is_followed_and_tokens_reveal_the_lost_writes() {
    let mut lost = 0;
    for seed in 0..10 {
        let mut sim = world(Kind::Async { registry: true }, seed, |settings| {
            settings.manner = Manner::Blind;
        });
        pass(&mut sim, 20);
        let old = believed(&sim, 0).expect("somebody leads");
        sim.upstream.pause_agent(old, &mut chance(seed));
        pass(&mut sim, 45);
        let new = believed(&sim, 0).expect("another one leads");
        assert_ne!(new, old);
        sim.resume(old);
        pass(&mut sim, 5);
        assert!(sim.upstream.went_back, "seed {seed}");
        let written = sim.stats.done;
        pass(&mut sim, 15);
        assert!(sim.stats.accepted > 0, "seed {seed}");
        assert_eq!(believed(&sim, 0), Some(old), "seed {seed}");
        assert!(sim.stats.done > written);
        lost += loss::against_log(&history(&sim, |_| true)).len();
        all_is_well(&mut sim);
    }
    assert!(lost > 0, "and yet each of them is found lost by its token");
}

#[test]
fn leadership_10_the_term_of_a_candidate_deposes_nobody() {
    let mut sim = world(Kind::Quorum, 4, |_| {});
    pass(&mut sim, 6);
    let leader = sim.proxies[0].view.incumbent.expect("somebody leads");
    let alone = (leader.member.index() + 1) % 3;
    isolate(&mut sim, alone);
    pass(&mut sim, 30);
    let inflated = sim.proxies[0].state.said(Member(alone as u16));
    let term = inflated[0].epoch.expect("it names its term").term;
    assert!(term > leader.epoch.term + 10, "{term}");
    let present = sim.proxies[0].view.incumbent.expect("it leads");
    assert_eq!((present.member, present.epoch), (leader.member, leader.epoch));
    assert_eq!(sim.stats.changes, 1);
    all_is_well(&mut sim);
}

#[test]
fn leadership_11_what_a_promoted_replica_did_not_have_is_lost_and_is_said_to_be() {
    let (mut lost, mut told) = (0, 0);
    for seed in 0..10 {
        let mut sim = world(Kind::Async { registry: false }, seed, |_| {});
        pass(&mut sim, 10);
        let old = believed(&sim, 0).expect("somebody leads");
        let behind = (old + 1) % 3;
        sim.upstream.lag(behind, 4 * SECOND, &mut chance(seed));
        pass(&mut sim, 10);
        sim.upstream.hand_over(old, behind, &mut chance(seed));
        pass(&mut sim, 20);
        assert_eq!(believed(&sim, 0), Some(behind), "seed {seed}");
        recover(&mut sim);
        lost += loss::against_log(&history(&sim, |_| true)).len();
        told += sim.stats.lost;
        all_is_well(&mut sim);
    }
    assert!(
        lost > 10 && told > 10,
        "{lost} writes were lost, {told} sessions were told"
    );
}

/// Responses that clients saw in a run, without their tokens.
fn seen(sim: &Sim) -> Vec<(u64, Asked, Outcome, u64)> {
    let ops = sim.ops.iter().map(|op| &op.operation);
    ops.map(|op| (op.call, op.kind, op.outcome, op.ret)).collect()
}

#[test]
fn leadership_13_wall_clocks_that_jump_change_nothing() {
    let run = |jumps: bool| {
        let mut sim = world(Kind::Quorum, 2, |settings| settings.proxies = 2);
        for ahead in [0, 1800, -1700] {
            if jumps {
                sim.proxies[0].ahead = ahead;
                sim.proxies[1].ahead = -ahead / 2;
            }
            pass(&mut sim, 8);
        }
        all_is_well(&mut sim);
        sim
    };
    assert_eq!(seen(&run(true)), seen(&run(false)));

    // An agent's word is as old as its clock says, until it has talked to its registry again. Nobody else leads meanwhile.
    let mut sim = world(Kind::Async { registry: false }, 2, |_| {});
    pass(&mut sim, 15);
    let leader = believed(&sim, 0);
    for ahead in [3600, -3600] {
        for node in 0..3 {
            sim.upstream.set_clock(node, ahead);
        }
        pass(&mut sim, 12);
        assert_eq!(believed(&sim, 0), leader);
    }
    assert_eq!(sim.stats.changes, 1);
    all_is_well(&mut sim);
}

#[test]
fn leadership_14_sessions_and_strong_reads_hold_through_proxies_that_disagree() {
    let mut disagreed = 0;
    for seed in 0..20 {
        let mut sim = world(Kind::Quorum, seed, |settings| settings.proxies = 2);
        pass(&mut sim, 6);
        let old = believed(&sim, 0).expect("somebody leads");
        // The first proxy reaches nobody but the old leader.
        for other in (0..3).filter(|node| *node != old) {
            sim.cut.extend([(0, other, false), (0, other, true)]);
        }
        let rng = &mut chance(seed);
        sim.upstream.pause(old, rng);
        for _ in 0..20 {
            pass(&mut sim, 1);
            let (one, other) = (believed(&sim, 0), believed(&sim, 1));
            disagreed += u32::from(one.is_some() && other.is_some() && one != other);
            if sim.now == 10 * SECOND {
                sim.resume(old);
            }
        }
        mend(&mut sim);
        pass(&mut sim, 10);
        assert_eq!(believed(&sim, 0), believed(&sim, 1));
        all_is_well(&mut sim);
    }
    assert!(disagreed > 0, "they never disagreed");
}

#[test]
fn leadership_15_a_leader_that_changes_all_the_time_is_followed_and_found_soon_after_it_stops() {
    let mut sim = world(Kind::Async { registry: false }, 3, |_| {});
    pass(&mut sim, 6);
    for turn in 0..90 {
        sim.upstream.hand_over(0, turn % 3, &mut chance(turn as u64));
        pass(&mut sim, 2);
    }
    assert!(
        (5..45).contains(&sim.stats.changes),
        "ever more slowly: {:?}",
        sim.stats
    );
    assert!(sim.proxies[0].state.history().count() <= HISTORY);
    pass(&mut sim, 11);
    let from = sim.now;
    pass(&mut sim, 5);
    let late = sim
        .ops
        .iter()
        .filter(|op| op.operation.call >= from && op.operation.ret < sim.now);
    let failed = late.filter(|op| !matches!(op.operation.outcome, Outcome::Done | Outcome::Saw(_)));
    assert_eq!(failed.count(), 0);
    // Who hears nothing of the registry keeps the history that it was left with, and all that was written there.
    recover(&mut sim);
    all_is_well(&mut sim);
}

#[test]
fn leadership_23_sessions_read_from_the_leader_while_all_replicas_are_far_behind() {
    let mut sim = world(Kind::Async { registry: false }, 5, |_| {});
    pass(&mut sim, 10);
    let leader = believed(&sim, 0).expect("somebody leads");
    for node in 0..3 {
        sim.upstream.lag(node, 30 * SECOND, &mut chance(1));
    }
    let since = sim.now + SECOND;
    pass(&mut sim, 25);
    let mut own = sim.ops.iter().filter(|op| {
        let reads = op.operation.kind == Asked::Read && op.operation.call > since;
        reads && level(&sim, op) == ConsistencyLevel::ReadYourWrites && op.at.is_some()
    });
    assert!(own.any(|op| op.at == Some(leader)));
    assert_eq!(sim.stats.excluded, 0, "nobody is refused for it");
    all_is_well(&mut sim);
}
