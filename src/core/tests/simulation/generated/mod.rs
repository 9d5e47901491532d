//! Generated worlds: a search for situations in which the defaults do worse than a plain proxy.
//!
//! Hand-picked situations find only what somebody has already imagined. Here a seed decides the servers, operations, clients and
//! events, and all default policies run together. `docs/contributing/testing.md` explains how to search and how to read a finding.

mod causes;
mod draw;
mod findings;
mod judge;
mod service;
mod traffic;
mod world;
mod zones;

use std::collections::BTreeMap;
use std::fmt;
use std::panic::catch_unwind;
use std::sync::atomic::{AtomicU64, Ordering};

use bellwether_core::health::HealthSettings;

use self::causes::{Known, Policy};
use self::judge::{Comparison, Harm, Measure, Phase, compare, compare_groups};
use self::world::World;
use crate::number;
use crate::settings::Settings;

/// Seeds of an ordinary test run.
const SEEDS: u64 = 300;
/// Those among them whose worlds show a known trade-off. A new fault could pass for a known one, so any other seed fails the test.
const HARMFUL: [u64; 7] = [27, 33, 82, 134, 266, 268, 276];

impl World {
    fn defaults(&self) -> Settings {
        Settings {
            proxies: self.proxies,
            zones: self.zones,
            policy: self.policy,
            checks: self.has_health_checks.then(HealthSettings::default),
            ..Settings::all_defaults(self.machines.iter().map(|machine| (machine.weight, 0)).collect())
        }
    }
}

struct Finding {
    seed: u64,
    world: World,
    comparison: Comparison,
    cause: Cause,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    /// The worst harm disappears without this policy, or no single policy explains it.
    New(Option<Policy>),
    Known(Known),
}

impl Finding {
    fn worst(&self) -> &Harm {
        &self.comparison.harms[0]
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}: {}", self.seed, self.worst())?;
        // One further harm of each other kind often shows how the worst one comes about.
        let kind = |harm: &Harm| {
            (
                matches!(harm.group.measure, Measure::Share(_)),
                harm.ours > harm.plain,
            )
        };
        let mut shown = vec![kind(self.worst())];
        for harm in &self.comparison.harms {
            if !shown.contains(&kind(harm)) {
                shown.push(kind(harm));
                writeln!(f, "  and {harm}")?;
            }
        }
        let [ours, plain] = self.comparison.served.map(|share| 100.0 * share);
        writeln!(
            f,
            "  in total {ours:.0} % are served, against {plain:.0} %; cause: {:?}",
            self.cause
        )?;
        self.world.fmt(f)
    }
}

/// Compares the proxies in one world. Returns the shares of all calls that they serve, and the harm if there is any.
fn examine(seed: u64) -> ([f64; 2], Option<Finding>) {
    let world = World::draw(seed);
    let mut settings = world.defaults();
    let mut comparison = compare(&world, &settings, seed);
    let served = comparison.served;
    if comparison.harms.is_empty() {
        return (served, None);
    }
    // Known harm could hide a new one in the same world, so the world must be harmless once its causes are turned off.
    for known in Known::ALL {
        // No trade-off excuses harm at a time when nothing has happened.
        let is_calm = comparison
            .harms
            .iter()
            .any(|harm| harm.group.phase == Phase::Before);
        if is_calm || !known.is_possible(&world, &comparison) {
            continue;
        }
        settings = known
            .policies()
            .iter()
            .fold(settings, |settings, policy| policy.turned_off(settings));
        let without = compare(&world, &settings, seed);
        if without.harms.is_empty() {
            let cause = Cause::Known(known);
            return (
                served,
                Some(Finding {
                    seed,
                    world,
                    comparison,
                    cause,
                }),
            );
        }
        comparison = without;
    }
    let worst = comparison.harms[0].group;
    let is_cause = |policy: &Policy| {
        let without = policy.turned_off(settings.clone());
        compare_groups(&world, &without, vec![worst], seed)
            .harms
            .is_empty()
    };
    let cause = Cause::New(Policy::ALL.into_iter().find(is_cause));
    (
        served,
        Some(Finding {
            seed,
            world,
            comparison,
            cause,
        }),
    )
}

/// Checks a quarter of the seeds of an ordinary test run.
fn part(part: u64) {
    let findings: Vec<Finding> = (part..SEEDS)
        .step_by(4)
        .filter_map(|seed| examine(seed).1)
        .collect();
    let report = findings
        .iter()
        .map(Finding::to_string)
        .collect::<Vec<_>>()
        .join("\n");
    let is_expected =
        |finding: &Finding| matches!(finding.cause, Cause::Known(_)) && HARMFUL.contains(&finding.seed);
    assert!(findings.iter().all(is_expected), "{report}");
}

#[test]
fn the_defaults_harm_no_group_0_of_4() {
    part(0);
}

#[test]
fn the_defaults_harm_no_group_1_of_4() {
    part(1);
}

#[test]
fn the_defaults_harm_no_group_2_of_4() {
    part(2);
}

#[test]
fn the_defaults_harm_no_group_3_of_4() {
    part(3);
}

#[test]
#[ignore = "takes minutes, and prints a report"]
fn search() {
    let first = number("BELLWETHER_SEED").unwrap_or(0);
    let count = number("BELLWETHER_SEEDS").unwrap_or(1);
    let next = AtomicU64::new(first);
    let work = || {
        let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let seeds = seeds.take_while(|seed| *seed < first + count);
        // A broken invariant must not cost the results of all other seeds.
        let examined = seeds.map(|seed| catch_unwind(|| examine(seed)).map_err(|_panic| seed));
        examined.collect::<Vec<_>>()
    };
    let results: Vec<_> = std::thread::scope(|scope| {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        threads
            .into_iter()
            .flat_map(|thread| thread.join().expect("panics are caught"))
            .collect()
    });
    let broken: Vec<u64> = results
        .iter()
        .filter_map(|result| result.as_ref().err().copied())
        .collect();
    let results: Vec<_> = results.into_iter().flatten().collect();
    let [ours, plain] =
        [0, 1].map(|side| 100.0 * results.iter().map(|(served, _)| served[side]).sum::<f64>() / count as f64);
    let mut findings: Vec<Finding> = results.into_iter().filter_map(|(_, finding)| finding).collect();
    findings.sort_by(|a, b| b.worst().excess.total_cmp(&a.worst().excess));
    let mut by_cause = BTreeMap::<_, Vec<&Finding>>::new();
    for finding in &findings {
        by_cause.entry(finding.cause).or_default().push(finding);
    }
    for (cause, findings) in &by_cause {
        println!("=== {cause:?}: {} worlds\n", findings.len());
        findings.iter().for_each(|finding| println!("{finding}"));
    }
    println!(
        "{} of {count} worlds show harm. In the mean world, {ours:.2} % of the calls are served, against {plain:.2} %.",
        findings.len()
    );
    assert!(broken.is_empty(), "these seeds break an invariant: {broken:?}");
}
