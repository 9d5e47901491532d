//! The generated worlds with zones, compared with the same defaults without zones.
//!
//! A healthy zone must keep its traffic, and no fault may cost more requests than it would without zones.

use std::ops::Range;

use bellwether_core::balance::BalancePolicy;

use super::findings::{HALF_READS, HALF_WRITES, MACHINE, READ, crowd, world};
use super::judge::{Group, Harm, Measure, Phase, compare_with};
use super::traffic::Traffic;
use super::world::{Crowd, Difference, Event, Kind, Machine, Operation, World};
use crate::number;
use crate::play::Visit;
use crate::settings::{Rule, Settings};
use crate::world::Fault;

/// Seeds of an ordinary test run.
const SEEDS: u64 = 120;

impl World {
    /// The world of a seed, spread over up to three zones. There is a proxy in each zone, or only in the first, where most faults are.
    fn draw_with_zones(seed: u64) -> Option<Self> {
        let world = Self::draw(seed);
        let zones = world.machines.len().min(3);
        (zones > 1).then(|| Self {
            zones,
            proxies: world.proxies.min(zones),
            ..world
        })
    }

    fn without_zones(&self) -> Settings {
        Settings {
            zones: 1,
            ..self.defaults()
        }
    }

    /// True if the responses of servers differ in a way that no proxy can judge. Those who are near a server then get more of its kind.
    fn has_invisible_fault(&self) -> bool {
        self.events.iter().any(|event| {
            matches!(
                event,
                Event::Placeholder { .. }
                    | Event::Upgrade {
                        difference: Difference::Revokes(..) | Difference::AddsOptional(_),
                        ..
                    }
            )
        })
    }
}

fn worst_harm(world: &World, seed: u64) -> Option<Harm> {
    // A server that ends abruptly takes its requests with it, including the streams from before the events, and a near one has more.
    let is_lost_at_stop =
        |phase| phase == Phase::AtStop || (phase == Phase::Before && !world.abrupt_stops().is_empty());
    let is_judged =
        |group: &Group| matches!(group.measure, Measure::Served(_)) && !is_lost_at_stop(group.phase);
    let groups = Group::all(world).into_iter().filter(is_judged).collect();
    let comparison = compare_with(world, [&world.defaults(), &world.without_zones()], groups, seed);
    comparison.harms.first().copied()
}

fn harmed_worlds(seeds: impl Iterator<Item = u64>) -> Vec<String> {
    let worlds = seeds.filter_map(|seed| Some((seed, World::draw_with_zones(seed)?)));
    worlds
        .filter(|(_, world)| !world.has_invisible_fault())
        .filter_map(|(seed, world)| Some(format!("seed {seed}: {}\n{world}", worst_harm(&world, seed)?)))
        .collect()
}

#[test]
fn zones_harm_no_group_0_of_2() {
    let harmed = harmed_worlds((0..SEEDS).step_by(2));
    assert!(harmed.is_empty(), "{}", harmed.join("\n"));
}

#[test]
fn zones_harm_no_group_1_of_2() {
    let harmed = harmed_worlds((1..SEEDS).step_by(2));
    assert!(harmed.is_empty(), "{}", harmed.join("\n"));
}

#[test]
#[ignore = "takes minutes, and prints a report"]
fn look_for_harm_from_zones() {
    let first = number("BELLWETHER_SEED").unwrap_or(0);
    let count = number("BELLWETHER_SEEDS").unwrap_or(1);
    let harmed = harmed_worlds(first..first + count);
    println!(
        "{}\n{} of {count} seeds show harm.",
        harmed.join("\n"),
        harmed.len()
    );
}

/// Three zones with two servers each, and one proxy in the first.
fn three_zones(near: Machine, far: Machine, operations: &[Operation], rate: f64, event: Event) -> World {
    World {
        zones: 3,
        period: 30.0..90.0,
        ..world(&[near, near, far, far, far, far], operations, rate, event)
    }
}

/// The percentage of the calls within a time that `counts` is true for, over several runs.
fn percent(world: &World, settings: &Settings, during: Range<f64>, counts: impl Fn(&Visit) -> bool) -> f64 {
    let (mut part, mut all) = (0_u32, 0_u32);
    for seed in 0..4 {
        let play = world.run(settings.clone(), &Traffic::draw(world, seed), seed);
        for visit in play.visits.iter().filter(|visit| during.contains(&visit.began)) {
            part += u32::from(counts(visit));
            all += 1;
        }
    }
    100.0 * f64::from(part) / f64::from(all)
}

fn percent_far(world: &World, during: Range<f64>) -> f64 {
    percent(world, &world.defaults(), during, |visit| {
        visit.last.response.is_some_and(|(server, _)| server >= 2)
    })
}

fn percent_lost(world: &World, settings: &Settings) -> f64 {
    percent(world, settings, world.period.clone(), |visit| {
        !visit.last.is_correct
    })
}

#[test]
fn a_healthy_zone_keeps_its_traffic() {
    let wide = Operation {
        is_wide: true,
        ..READ
    };
    let beside_reads = |kind, seconds, popularity: f64| {
        let read = Operation {
            popularity: 1.0 - popularity,
            ..READ
        };
        vec![
            read,
            Operation {
                kind,
                seconds,
                popularity,
                ..wide
            },
        ]
    };
    let everywhere = |percent| Event::Fault {
        servers: 6,
        fault: Fault::Failing { percent, status: 500 },
    };
    let mut report = String::new();
    for (name, operations, event) in [
        ("steady times", vec![READ], Event::Calm),
        ("varying times", vec![wide], Event::Calm),
        (
            "long responses",
            vec![Operation { seconds: 1.0, ..wide }],
            Event::Calm,
        ),
        ("cache hits", vec![Operation { cached: 0.5, ..wide }], Event::Calm),
        ("many 404s", vec![Operation { missing: 0.3, ..READ }], Event::Calm),
        (
            "a few 404s",
            vec![Operation {
                missing: 0.03,
                ..READ
            }],
            Event::Calm,
        ),
        (
            "a heavy operation",
            beside_reads(Kind::Ordinary, 1.0, 0.2),
            Event::Calm,
        ),
        ("long polls", beside_reads(Kind::LongPoll, 5.0, 0.05), Event::Calm),
        ("streams", beside_reads(Kind::Stream, 0.05, 0.3), Event::Calm),
        ("1 % failures everywhere", vec![READ], everywhere(1)),
        ("10 % failures everywhere", vec![READ], everywhere(10)),
    ] {
        for (rate, end) in [(10.0, 400.0), (60.0, 180.0)] {
            let world = World {
                period: 30.0..end,
                crowds: vec![Crowd {
                    patience: Some(30.0),
                    ..crowd(rate)
                }],
                ..three_zones(MACHINE, MACHINE, &operations, rate, event)
            };
            let far = percent_far(&world, world.period.clone());
            println!("{name} at {rate}/s: {far:.1} % leave the zone");
            if far > 5.0 {
                report = format!("{report}{name} at {rate}/s: {far:.1} % leave the zone\n");
            }
        }
    }
    assert!(report.is_empty(), "{report}");
}

/// Worlds in which the near zone is in trouble, with clients that wait for 3 s.
fn troubled_zones(rate: f64) -> Vec<(String, World)> {
    let with = |near, far, event| World {
        crowds: vec![Crowd {
            patience: Some(3.0),
            ..crowd(rate)
        }],
        ..three_zones(near, far, &[HALF_READS, HALF_WRITES], rate, event)
    };
    let failing = |percent| Fault::Failing { percent, status: 500 };
    let faults = [
        failing(5),
        failing(30),
        Fault::HalfDead,
        Fault::QuickErrors(404),
        Fault::Overloaded(0),
        Fault::ResetsHead(20),
        Fault::Slow(500),
        Fault::Slow(5_000),
        Fault::Hanging,
        Fault::Stalling,
        Fault::HangsInPart(10),
        Fault::Dead,
    ];
    let faulty = |fault| {
        (
            format!("{fault:?}"),
            with(MACHINE, MACHINE, Event::Fault { servers: 2, fault }),
        )
    };
    let mut worlds = Vec::from(faults.map(faulty));
    // Each zone can serve half of the traffic.
    let rationed = Machine {
        quota: Some(rate / 4.0),
        ..MACHINE
    };
    let small = Machine {
        workers: Some(2),
        slowness: 160.0 / rate,
        ..MACHINE
    };
    worlds.push(("out of quota".to_owned(), with(rationed, rationed, Event::Calm)));
    worlds.push(("too small".to_owned(), with(small, small, Event::Calm)));
    let roomy = Machine {
        slowness: small.slowness / 4.0,
        ..small
    };
    worlds.push((
        "outgrown".to_owned(),
        with(roomy, roomy, Event::Overload { factor: 4.0 }),
    ));
    worlds
}

#[track_caller]
fn assert_no_fault_costs_a_point_more(policy: BalancePolicy, rate: f64) {
    let mut report = String::new();
    for (name, world) in troubled_zones(rate) {
        let world = World { policy, ..world };
        let [with, without] =
            [world.defaults(), world.without_zones()].map(|settings| percent_lost(&world, &settings));
        println!("{name} at {rate}/s: {with:.2} % are lost, against {without:.2} % without zones");
        if with > without + 1.0 {
            report = format!("{report}{name}: {with:.1} % are lost, against {without:.1} % without zones\n");
        }
    }
    assert!(report.is_empty(), "{report}");
}

#[test]
fn no_fault_of_a_quiet_zone_costs_a_point_more_than_without_zones() {
    assert_no_fault_costs_a_point_more(BalancePolicy::PeakEwma, 20.0);
}

#[test]
fn no_fault_of_a_busy_zone_costs_a_point_more_than_without_zones() {
    assert_no_fault_costs_a_point_more(BalancePolicy::PeakEwma, 100.0);
}

#[test]
fn no_fault_of_a_zone_costs_a_point_more_under_round_robin() {
    assert_no_fault_costs_a_point_more(BalancePolicy::RoundRobin, 50.0);
}

#[test]
fn without_the_comparison_a_failing_zone_keeps_its_traffic() {
    let (_, world) = &troubled_zones(20.0)[1];
    let blind = Settings {
        without: Some(Rule::ZoneComparison),
        ..world.defaults()
    };
    assert!(percent_lost(world, &blind) > percent_lost(world, &world.without_zones()) + 10.0);
}

#[test]
fn a_zone_that_has_recovered_has_its_traffic_back_within_half_a_minute() {
    let mut report = String::new();
    for (name, world) in troubled_zones(50.0) {
        if matches!(world.events[..], [Event::Fault { .. }]) {
            let far = percent_far(&world, world.period.end + 25.0..world.length());
            if far > 5.0 {
                report = format!("{report}{name}: {far:.1} % still leave the zone\n");
            }
        }
    }
    assert!(report.is_empty(), "{report}");
}
