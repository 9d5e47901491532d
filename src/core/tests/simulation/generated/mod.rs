//! Generated worlds: a search for situations in which the defaults do worse than a plain proxy.
//!
//! Hand-picked situations find only what somebody has already imagined. Here a seed decides the servers, operations, clients and
//! events, and all default policies run together. `docs/contributing/testing.md` explains how to search and how to read a finding.

mod draw;
mod judge;
mod service;
mod traffic;
mod world;

use std::collections::BTreeMap;
use std::fmt;
use std::panic::catch_unwind;
use std::sync::atomic::{AtomicU64, Ordering};

use bellwether_core::balance::BalancePolicy;
use bellwether_core::health::HealthSettings;

use self::judge::{Comparison, Harm, compare, compare_groups};
use self::world::World;
use crate::number;
use crate::settings::{PLAIN_RETRY, Settings};

impl World {
    fn defaults(&self) -> Settings {
        Settings {
            proxies: self.proxies,
            policy: self.policy,
            checks: self.has_health_checks.then(HealthSettings::default),
            ..Settings::all_defaults(self.machines.iter().map(|machine| (machine.weight, 0)).collect())
        }
    }
}

/// A part of the defaults that can be turned off, to find out whether it causes a harm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Policy {
    OverloadProtection,
    Ejection,
    Balancer,
    Breaker,
    SlowStart,
    Retries,
    HealthChecks,
}

impl Policy {
    fn turned_off(self, mut settings: Settings) -> Settings {
        match self {
            Self::OverloadProtection => settings.protects_from_overload = false,
            Self::Ejection => settings.outlier = None,
            Self::Balancer => settings.policy = BalancePolicy::RoundRobin,
            Self::Breaker => settings.route_breaker = None,
            Self::SlowStart => settings.slow_start = None,
            Self::Retries => (settings.retry, settings.budget) = (&PLAIN_RETRY, None),
            Self::HealthChecks => settings.checks = None,
        }
        settings
    }
}

struct Finding {
    seed: u64,
    world: World,
    comparison: Comparison,
    /// The policies without any one of which the worst harm disappears.
    causes: Vec<Policy>,
}

impl Finding {
    fn worst(&self) -> &Harm {
        &self.comparison.harms[0]
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}: {}", self.seed, self.worst())?;
        let [ours, plain] = self.comparison.served.map(|share| 100.0 * share);
        writeln!(
            f,
            "  in total {ours:.0} % are served, against {plain:.0} %; the harm disappears without {:?}",
            self.causes
        )?;
        self.world.fmt(f)
    }
}

/// Compares the proxies in one world. Returns the shares of all calls that they serve, and the harm if there is any.
fn examine(seed: u64, world: World) -> ([f64; 2], Option<Finding>) {
    let mut settings = world.defaults();
    let mut comparison = compare(&world, &settings, seed);
    let served = comparison.served;
    if comparison.harms.is_empty() {
        return (served, None);
    }
    // The overload protection could hide the harm of another policy in the same world, so that is looked for without it.
    if comparison.has_engaged_overload_protection {
        settings = Policy::OverloadProtection.turned_off(settings);
        let without = compare(&world, &settings, seed);
        if without.harms.is_empty() {
            let causes = vec![Policy::OverloadProtection];
            return (
                served,
                Some(Finding {
                    seed,
                    world,
                    comparison,
                    causes,
                }),
            );
        }
        comparison = without;
    }
    let worst = comparison.harms[0].group;
    let is_cause = |policy: &Policy| {
        let without = policy.turned_off(settings.clone());
        let has_effect = match policy {
            Policy::Balancer => world.policy != without.policy,
            Policy::HealthChecks => world.has_health_checks,
            _ => true,
        };
        has_effect
            && compare_groups(&world, &without, vec![worst], seed)
                .harms
                .is_empty()
    };
    let policies = [
        Policy::Balancer,
        Policy::Ejection,
        Policy::Breaker,
        Policy::SlowStart,
        Policy::Retries,
        Policy::HealthChecks,
    ];
    let causes = policies.into_iter().find(is_cause).into_iter().collect();
    (
        served,
        Some(Finding {
            seed,
            world,
            comparison,
            causes,
        }),
    )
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
        let examined = seeds.map(|seed| catch_unwind(|| examine(seed, World::draw(seed))).map_err(|_panic| seed));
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
    let broken: Vec<u64> = results.iter().filter_map(|result| result.as_ref().err().copied()).collect();
    let results: Vec<_> = results.into_iter().flatten().collect();
    let [ours, plain] =
        [0, 1].map(|side| 100.0 * results.iter().map(|(served, _)| served[side]).sum::<f64>() / count as f64);
    let mut findings: Vec<Finding> = results.into_iter().filter_map(|(_, finding)| finding).collect();
    findings.sort_by(|a, b| b.worst().excess.total_cmp(&a.worst().excess));
    let mut by_cause = BTreeMap::<_, Vec<&Finding>>::new();
    for finding in &findings {
        by_cause.entry(&finding.causes).or_default().push(finding);
    }
    for (causes, findings) in &by_cause {
        println!("=== {causes:?}: {} worlds\n", findings.len());
        findings.iter().for_each(|finding| println!("{finding}"));
    }
    println!(
        "{} of {count} worlds show harm. In the mean world, {ours:.2} % of the calls are served, against {plain:.2} %.",
        findings.len()
    );
    assert!(broken.is_empty(), "these seeds break an invariant: {broken:?}");
}
