//! Checks that the model loses writes when the leader changes, and only then.

use super::*;
use crate::{
    History, Kind, Operation, Outcome,
    history::{NEVER, Notes},
    loss::{self, Anomaly},
};

const SECOND: Time = 1_000 * MS;

fn chance(seed: u64) -> impl FnMut(u32) -> u32 {
    let mut state = seed;
    move |below| {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) % u64::from(below)) as u32
    }
}

fn write(value: Value) -> Request {
    Request::Write {
        key: "k".to_owned(),
        value,
    }
}

fn read(local: bool) -> Request {
    Request::Read {
        key: "k".to_owned(),
        local,
    }
}

/// Lets time pass, and collects what was answered.
fn pass(cluster: &mut Patroni, time: Time, chance: &mut Chance<'_>) -> Vec<(Ticket, Response)> {
    let until = cluster.now + time;
    let mut answers = Vec::new();
    while cluster.now < until {
        let next = cluster.next().clamp(cluster.now + 1, until);
        answers.extend(cluster.tick(next, chance));
    }
    answers
}

fn primaries(cluster: &Patroni) -> Vec<usize> {
    let is = |node: &usize| cluster.nodes[*node].role == Role::Primary && cluster.nodes[*node].serves();
    (0..cluster.nodes.len()).filter(is).collect()
}

/// A run: its history, and the changes of the cluster.
struct Run {
    cluster: Patroni,
    history: History,
    /// The key, whenever it changed hands.
    keys: Vec<Key>,
    /// The timeline of the key's holder, whenever it changed.
    timelines: Vec<u64>,
}

/// Six clients write, and read anywhere, until the end; the faults come at their times. Half of the clients stay where
/// they are as long as their writes are taken, the others look up the leader each time, as a check of `GET /primary`
/// does.
fn run(seed: u64, manner: Manner, faults: &[(Time, Fault)], end: Time) -> Run {
    let rng = &mut chance(seed);
    let mut cluster = Patroni::new(3, manner, rng);
    let mut history = History::new();
    let mut busy: BTreeMap<Ticket, (Operation, usize)> = BTreeMap::new();
    let mut free: Vec<(u64, Time, usize)> = (0..6).map(|client| (client, 0, 0)).collect();
    let mut faults: VecDeque<(Time, Fault)> = faults.iter().copied().collect();
    let (mut keys, mut timelines) = (Vec::new(), Vec::new());
    let mut fresh = 0;
    while cluster.now < end {
        let now = cluster.now;
        while let Some((_, fault)) = faults.pop_front_if(|(at, _)| *at <= now) {
            cluster.fault(fault, rng);
        }
        while let Some(at) = free.iter().position(|(_, at, _)| *at <= now) {
            let (session, _, node) = free.swap_remove(at);
            let (kind, ticket) = if rng(4) == 0 {
                (Kind::Read, cluster.handle(rng(3) as usize, read(true)))
            } else {
                fresh += 1;
                (Kind::Write(fresh), cluster.handle(node, write(fresh)))
            };
            let operation = Operation {
                session,
                key: "k".to_owned(),
                kind,
                call: now,
                ret: NEVER,
                outcome: Outcome::Unknown,
                notes: Notes::default(),
            };
            busy.insert(ticket, (operation, node));
        }
        let next = free
            .iter()
            .map(|(_, at, _)| *at)
            .chain(faults.front().map(|(at, _)| *at));
        let next = next.min().unwrap_or(Time::MAX).min(cluster.next()).max(now + 1);
        for (ticket, response) in cluster.tick(next, rng) {
            let (mut operation, mut node) = busy.remove(&ticket).expect("asked");
            operation.ret = cluster.now;
            operation.outcome = match response {
                Response::Done { .. } => Outcome::Done,
                Response::NotLeader => Outcome::NotExecuted,
                Response::TimedOut => Outcome::Unknown,
                Response::Saw { value, .. } => Outcome::Saw(value),
                Response::CasFailed { .. } => unreachable!("nobody compares"),
            };
            let refused = operation.outcome.effect() != crate::history::Effect::Certain;
            if refused || operation.session % 2 == 1 {
                let says_so = |node: &usize| {
                    let status = cluster.status(*node);
                    status.is_some_and(|status| status.role == Role::Primary && status.running)
                };
                let nobody = if refused { rng(3) as usize } else { node };
                node = (0..3).find(says_so).unwrap_or(nobody);
            }
            free.push((
                operation.session,
                cluster.now + Time::from(20 + rng(200)) * MS,
                node,
            ));
            history.push(operation).unwrap();
        }
        let last = keys.last().map(|key: &Key| key.mod_revision);
        keys.extend(cluster.key().filter(|key| Some(key.mod_revision) != last));
        let timeline = cluster.nodes[cluster.holder].timeline();
        if timelines.last() != Some(&timeline) {
            timelines.push(timeline);
        }
    }
    for (operation, _) in busy.into_values() {
        history.push(operation).unwrap();
    }
    for applied in cluster.applied() {
        history.push_applied(applied).unwrap();
    }
    Run {
        cluster,
        history,
        keys,
        timelines,
    }
}

/// The agent of the primary sleeps for 28 to 38 seconds while its node goes on.
fn drill(seed: u64) -> [(Time, Fault); 2] {
    let sleeps = 28 * SECOND + Time::from(chance(seed)(10_000)) * MS;
    [
        (20 * SECOND, Fault::PauseAgent(0)),
        (20 * SECOND + sleeps, Fault::Resume(0)),
    ]
}

fn lost(run: &Run) -> usize {
    let anomalies = loss::against_log(&run.history);
    let all = anomalies
        .iter()
        .all(|anomaly| matches!(anomaly, Anomaly::Lost { .. }));
    assert!(all, "nothing but losses: {anomalies:?}");
    anomalies.len()
}

#[test]
fn without_faults_nothing_is_lost_and_nobody_else_leads() {
    for manner in [Manner::Blind, Manner::Compares] {
        let mut acknowledged = 0;
        for seed in 0..30 {
            let run = run(seed, manner, &[], 60 * SECOND);
            assert_eq!(lost(&run), 0, "seed {seed}");
            assert_eq!(run.timelines, [1], "seed {seed}");
            assert_eq!(run.keys.len(), 1, "renewals write nothing");
            acknowledged += loss::Tally::of(&run.history).acknowledged;
        }
        assert!(acknowledged > 30 * 500, "{acknowledged} acknowledged");
    }
}

#[test]
fn an_agent_that_renews_blindly_takes_the_key_back_and_the_timeline_goes_back() {
    let mut losses = 0;
    for seed in 0..30 {
        let run = run(seed, Manner::Blind, &drill(seed), 90 * SECOND);
        // Expired, created by another, and taken back without being created again; unless it woke early enough.
        if let [first, other, taken] = run.keys[..] {
            assert_eq!((first.holder, taken.holder), (0, 0), "seed {seed}");
            assert!(other.holder != 0 && other.create_revision > first.create_revision);
            assert_eq!(taken.create_revision, other.create_revision, "no fencing token");
            assert!(taken.mod_revision > other.mod_revision && taken.lease > other.lease);
            assert_eq!(run.timelines, [1, 2, 1], "seed {seed}");
            losses += usize::from(lost(&run) > 0);
            assert_eq!(primaries(&run.cluster), [0]);
            let timelines = run.cluster.nodes.iter().map(Node::timeline);
            assert!(timelines.eq([1, 1, 1]), "the other was rewound");
        }
    }
    assert!(
        losses > 20,
        "acknowledged writes were lost in {losses} of 30 drills"
    );
}

#[test]
fn an_agent_that_compares_gives_up_and_what_its_node_took_meanwhile_is_lost() {
    let mut losses = 0;
    for seed in 0..30 {
        let run = run(seed, Manner::Compares, &drill(seed), 90 * SECOND);
        let taken = run.keys.last().expect("a key");
        if taken.holder != 0 {
            assert_eq!(run.timelines, [1, 2], "seed {seed}");
            losses += usize::from(lost(&run) > 0);
            let new = taken.holder;
            assert_eq!(primaries(&run.cluster), [new], "seed {seed}");
            let status = run.cluster.status(new).expect("it runs");
            let [fork] = status.history[..] else {
                panic!("one fork")
            };
            assert_eq!(fork.timeline, 1);
            assert!(fork.position > 0 && fork.position < status.position);
        }
    }
    assert!(
        losses > 20,
        "acknowledged writes were lost in {losses} of 30 drills"
    );
}

#[test]
fn the_tail_of_a_replica_that_lags_is_lost_when_it_is_promoted() {
    for seed in 0..30 {
        let faults = [
            (0, Fault::Lag(2, 3 * SECOND)),
            (20 * SECOND, Fault::Kill(0)),
            (20 * SECOND, Fault::Promote(2)),
            (22 * SECOND, Fault::Start(0)),
        ];
        let run = run(seed, Manner::Compares, &faults, 60 * SECOND);
        assert!(lost(&run) > 0, "seed {seed}");
        let [one, two, three] = [0, 1, 2].map(|node| run.cluster.status(node).expect("runs"));
        assert_eq!(three.role, Role::Primary);
        assert_eq!(
            (one.timeline, two.timeline, three.timeline),
            (2, 2, 2),
            "seed {seed}"
        );
        assert_eq!(
            one.history, three.history,
            "rewound to the fork, and followed from there"
        );
        // Writes that were acknowledged before the fork survived.
        let fork = three.history[0].position;
        let log = run.cluster.applied();
        assert!(log.iter().any(|applied| applied.position == fork));
    }
}

#[test]
fn a_primary_without_its_registry_gives_up_before_another_is_promoted() {
    for seed in 0..30 {
        let rng = &mut chance(seed);
        let mut cluster = Patroni::new(3, Manner::Compares, rng);
        pass(&mut cluster, 20 * SECOND, rng);
        cluster.fault(Fault::CutRegistry(0), rng);
        let mut nobody = 0;
        for _ in 0..1_000 {
            pass(&mut cluster, 50 * MS, rng);
            let leads = primaries(&cluster);
            assert!(leads.len() <= 1, "seed {seed}: {leads:?}");
            nobody += usize::from(leads.is_empty());
        }
        assert!(nobody > 0, "for a while nobody leads");
        let leads = primaries(&cluster);
        assert!(leads.len() == 1 && leads != [0], "seed {seed}: {leads:?}");
        let cut_off = cluster.status(0).expect("it still answers");
        assert!(
            cut_off.dcs_last_seen + 40 * SECOND < cluster.now,
            "and says since when it knows nothing"
        );
    }
}

#[test]
fn a_primary_that_is_cut_from_its_replicas_goes_on_alone() {
    let rng = &mut chance(3);
    let mut cluster = Patroni::new(3, Manner::Compares, rng);
    pass(&mut cluster, SECOND, rng);
    for replica in [1, 2] {
        cluster.fault(Fault::Cut(0, replica), rng);
    }
    let put = cluster.handle(0, write(7));
    let answers = pass(&mut cluster, 60 * SECOND, rng);
    assert_eq!(answers, [(put, Response::Done { position: RECORD })]);
    let old = cluster.handle(1, read(true));
    let refused = [cluster.handle(1, read(false)), cluster.handle(1, write(8))];
    let answers = pass(&mut cluster, SECOND, rng);
    let nothing = Response::Saw {
        value: None,
        position: 0,
    };
    let expected = [
        (old, nothing),
        (refused[0], Response::NotLeader),
        (refused[1], Response::NotLeader),
    ];
    assert_eq!(
        answers, expected,
        "a replica answers what it has and takes no writes"
    );
    cluster.fault(Fault::Heal, rng);
    pass(&mut cluster, 5 * SECOND, rng);
    assert_eq!(cluster.status(1).map(|status| status.position), Some(RECORD));
    assert_eq!(primaries(&cluster), [0]);
}

#[test]
fn a_node_that_was_paused_with_its_agent_takes_up_what_waited_before_it_learns_that_it_lost() {
    let rng = &mut chance(5);
    let mut cluster = Patroni::new(3, Manner::Compares, rng);
    pass(&mut cluster, SECOND, rng);
    cluster.fault(Fault::Pause(0), rng);
    assert_eq!(cluster.status(0), None);
    let put = cluster.handle(0, write(9));
    let answers = pass(&mut cluster, 40 * SECOND, rng);
    assert_eq!(answers, [(put, Response::TimedOut)]);
    let new = primaries(&cluster);
    assert!(new.len() == 1 && new != [0], "{new:?}");
    cluster.fault(Fault::Resume(0), rng);
    pass(&mut cluster, MS, rng);
    assert_eq!(cluster.nodes[0].position(), RECORD, "executed after all");
    pass(&mut cluster, 20 * SECOND, rng);
    assert_eq!(
        cluster.status(0).map(|status| (status.role, status.position)),
        Some((Role::Replica, 0))
    );
    assert_eq!(cluster.applied(), [], "and rewound");
}

/// Whatever happens: nothing is applied twice, nothing comes from nowhere, and what was refused has no effect.
#[test]
fn whatever_happens_it_only_loses() {
    let mut losses = 0;
    for seed in 0..30 {
        let rng = &mut chance(seed + 1_000);
        let mut at = 10 * SECOND;
        let mut faults = Vec::new();
        while at < 280 * SECOND {
            let (node, other) = (rng(3) as usize, rng(3) as usize);
            faults.push((
                at,
                match rng(9) {
                    0 => Fault::Pause(node),
                    1 => Fault::PauseAgent(node),
                    2 => Fault::Kill(node),
                    3 => Fault::Cut(node, other),
                    4 => Fault::CutRegistry(node),
                    5 => Fault::Lag(node, Time::from(rng(3_000)) * MS),
                    6 => Fault::Promote(node),
                    _ => Fault::Heal,
                },
            ));
            at += Time::from(rng(20_000)) * MS;
            if rng(2) == 0 {
                faults.extend([0, 1, 2].map(|node| (at, Fault::Resume(node))));
                faults.extend([0, 1, 2].map(|node| (at, Fault::Start(node))));
            }
        }
        for manner in [Manner::Blind, Manner::Compares] {
            let run = run(seed, manner, &faults, 300 * SECOND);
            losses += usize::from(lost(&run) > 0);
            assert_eq!(loss::effects(&run.history), [], "seed {seed}");
        }
    }
    assert!(losses > 30, "{losses} of 60 runs lost something");
}

#[test]
fn equal_seeds_give_equal_runs() {
    let again = || run(7, Manner::Blind, &drill(7), 90 * SECOND).history.to_string();
    assert_eq!(again(), again());
}

#[test]
fn a_node_speaks_as_patroni_does() {
    let rng = &mut chance(1);
    let mut cluster = Patroni::new(3, Manner::Blind, rng);
    cluster.handle(0, write(1));
    pass(&mut cluster, 30 * SECOND, rng);
    let said = |cluster: &Patroni, node| cluster.status(node).map(|status| status.json()).expect("runs");
    let expected = "{\"state\":\"running\",\"role\":\"master\",\"timeline\":1,\"xlog\":{\"location\":64},\"dcs_last_seen\":";
    assert!(said(&cluster, 0).starts_with(expected), "{}", said(&cluster, 0));
    let expected = expected
        .replace("master", "replica")
        .replace("location", "replayed_location");
    assert!(said(&cluster, 1).starts_with(&expected), "{}", said(&cluster, 1));
    cluster.fault(Fault::Promote(1), rng);
    pass(&mut cluster, 10 * SECOND, rng);
    let history = cluster.status(0).map(|status| status.history_json());
    assert_eq!(
        history.as_deref(),
        Some("[[1,64,\"no recovery target specified\"]]")
    );
}
