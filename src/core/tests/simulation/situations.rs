//! Situations: ordinary days of a service, with the settings that a cluster has by default.
//!
//! Each is run for many seeds and claims what its clients and its healthy endpoints may count on. Its control breaks one
//! thing, and must break the claim.

use std::cell::Cell;
use std::time::Duration;

use bellwether_core::balance::BalancePolicy;
use bellwether_core::{Prng, outlier, panic};

use crate::client::Clients;
use crate::promise::{POLICIES, defaults};
use crate::proxy::{Event, Sim};
use crate::settings::{Rule, Settings};
use crate::world::{Fault, Page, Server};

const SEEDS: u64 = 12;

/// Events by the second of the run at which they happen.
pub type Script<'a> = &'a [(f64, &'a dyn Fn(&mut Sim))];

/// Nobody repeats a POST, so each that meets an endpoint which fails is lost.
pub fn posts(rate: f64) -> Clients {
    Clients {
        rate,
        posts: 1.0,
        leavers: 0.0,
        hurried: 0.0,
        patience: None,
        broken: (0.0, Page::Fine),
    }
}

pub fn run(settings: Settings, seconds: f64, script: Script<'_>, seed: u64) -> Sim {
    let servers = settings.members.iter();
    let servers = servers.map(|_| Server::new(settings.pace, true)).collect();
    let mut sim = Sim::new(settings, servers, Prng::new(seed), 60);
    sim.closes = sim.now.plus(Duration::from_secs_f64(seconds));
    sim.schedule(Duration::ZERO, Event::Arrive);
    sim.start();
    for (at, _) in script {
        sim.schedule(Duration::from_secs_f64(*at), Event::Nemesis);
    }
    let mut steps = script.iter();
    while sim.advance().is_some() {
        if let Some((_, step)) = steps.next() {
            step(&mut sim);
        }
    }
    sim
}

fn of_all<T>(run: impl Fn(u64) -> T) -> Vec<T> {
    (0..SEEDS).map(run).collect()
}

#[test]
fn a_page_that_is_broken_everywhere_ejects_nobody() {
    for page in [Page::Fails(503), Page::Fails(500), Page::Resets] {
        let everywhere = |seed| {
            let clients = Clients {
                broken: (0.67, page),
                posts: 0.5,
                ..posts(30.0)
            };
            run(Settings::usual(2, clients), 60.0, &[], seed).stats.ejections
        };
        assert_eq!(of_all(everywhere), [0; SEEDS as usize], "{page:?}");
    }
    // The control: only one endpoint answers so.
    let fault = Fault::Failing {
        percent: 67,
        status: 503,
    };
    let one = |seed| {
        let settings = Settings::usual(2, posts(30.0));
        let sim = run(settings, 60.0, &[(5.0, &|sim| sim.set_fault(0, fault))], seed);
        sim.stats.ejections
    };
    assert!(of_all(one).iter().all(|ejections| *ejections >= 1));
}

#[test]
fn a_rolling_restart_loses_nothing_while_one_is_well() {
    let lost = |to: panic::To| {
        move |seed| {
            let clients = Clients {
                posts: 0.5,
                ..posts(50.0)
            };
            let mut settings = Settings::usual(2, clients);
            settings.panic.to = to;
            settings.without = (to == panic::To::Reject).then_some(Rule::Wait);
            let goes = |server| move |sim: &mut Sim| sim.set_fault(server, Fault::Dead);
            let comes = |server| {
                move |sim: &mut Sim| {
                    sim.set_fault(server, Fault::None);
                    let now = sim.now;
                    sim.servers[server].restarted(now);
                }
            };
            let script: Script<'_> = &[
                (5.0, &goes(0)),
                (8.3, &comes(0)),
                (8.3, &goes(1)),
                (11.9, &comes(1)),
            ];
            run(settings, 15.0, script, seed).stats.unserved
        }
    };
    assert_eq!(of_all(lost(panic::To::All)), [0; SEEDS as usize]);
    let prohibited = of_all(lost(panic::To::Reject));
    assert!(prohibited.iter().any(|lost| *lost > 10), "{prohibited:?}");
}

#[test]
fn where_a_key_decides_a_broken_page_moves_no_key() {
    let hashing = || {
        let clients = Clients {
            // Not so many that the balancer has to spread them: a busy key overflows now and then.
            broken: (0.1, Page::Fails(503)),
            posts: 0.2,
            ..posts(20.0)
        };
        let mut settings = Settings::usual(3, clients);
        settings.policy = BalancePolicy::RingHash;
        settings.outlier = Some(outlier::OutlierSettings {
            standard: outlier::Standard::Retries,
            ..outlier::OutlierSettings::default()
        });
        settings
    };
    for seed in 0..SEEDS {
        let sim = run(hashing(), 600.0, &[], seed);
        assert_eq!(sim.stats.ejections, 0);
        for key in 0..=50 {
            let tries = (0..3).map(|server| sim.homes.get(&(key, server)).copied().unwrap_or(0));
            let (all, most) = (tries.clone().sum::<u32>(), tries.max().unwrap_or(0));
            assert!(
                5 * most >= 4 * all,
                "key {key}: {most} of {all} tries at one endpoint"
            );
        }
    }
    let refuses = |seed| {
        let script: Script<'_> = &[(5.0, &|sim| sim.set_fault(0, Fault::Refusing))];
        run(hashing(), 15.0, script, seed).stats.ejections
    };
    assert_eq!(
        of_all(refuses),
        [1; SEEDS as usize],
        "connections count everywhere"
    );
}

fn lost_to_one_of_three(fault: Fault, outlier: Option<outlier::OutlierSettings>) -> impl Fn(u64) -> u64 {
    move |seed| {
        let mut settings = Settings::usual(3, posts(30.0));
        settings.outlier = outlier;
        settings.policy = BalancePolicy::RoundRobin;
        let script: Script<'_> = &[(10.0, &|sim| sim.set_fault(0, fault))];
        run(settings, 70.0, script, seed).stats.failed
    }
}

#[test]
fn one_of_three_that_fails_costs_few_requests() {
    let usual = Some(outlier::OutlierSettings::default());
    let all = of_all(lost_to_one_of_three(Fault::HalfDead, usual));
    assert!(all.iter().all(|lost| *lost <= 10), "{all:?}");
    let control = of_all(lost_to_one_of_three(Fault::HalfDead, None));
    assert!(control.iter().all(|lost| *lost > 100), "{control:?}");
}

#[test]
fn a_minority_of_failures_is_avoided_and_a_majority_is_ejected_under_every_balancer() {
    let failing = |policy, percent| {
        of_all(move |seed| {
            let mut settings = defaults(policy, &[0; 3], 30.0);
            settings.clients.posts = 0.5;
            let fault = Fault::Failing { percent, status: 503 };
            let stats = run(settings, 40.0, &[(10.0, &|sim| sim.set_fault(0, fault))], seed).stats;
            (stats.ejections, stats.failed)
        })
    };
    let lost = |policy| failing(policy, 25).iter().map(|(_, lost)| lost).sum::<u64>();
    let (avoided, in_turn) = (lost(BalancePolicy::PeakEwma), lost(BalancePolicy::RoundRobin));
    assert!(2 * avoided < in_turn, "{avoided}, in turn {in_turn}");
    for policy in POLICIES {
        let ejected = |percent| {
            failing(policy, percent)
                .iter()
                .filter(|(ejections, _)| *ejections > 0)
                .count()
        };
        assert_eq!((ejected(25), ejected(75)), (0, SEEDS as usize), "{policy:?}");
    }
}

#[test]
fn one_that_is_well_again_stays() {
    let again = |share: f64| {
        move |seed| {
            let clients = Clients {
                broken: (share, Page::Fails(503)),
                ..posts(30.0)
            };
            let mut settings = Settings::usual(3, clients);
            settings.policy = BalancePolicy::RoundRobin;
            let mended = Cell::new(0);
            let fault = Fault::Failing {
                percent: 90,
                status: 503,
            };
            let script: Script<'_> = &[
                (10.0, &|sim| sim.set_fault(0, fault)),
                (15.0, &|sim| {
                    sim.set_fault(0, Fault::None);
                    mended.set(sim.stats.ejections);
                }),
            ];
            let sim = run(settings, 75.0, script, seed);
            (mended.get(), sim.stats.ejections - mended.get())
        }
    };
    for share in [0.0, 0.02] {
        let ejections = of_all(again(share));
        let went = ejections.iter().all(|(before, _)| *before >= 1);
        // Less evidence is enough after a return, so where some failures are normal, chance can eject it once more.
        let stayed = ejections.iter().map(|(_, after)| after).sum::<u64>() <= u64::from(share > 0.0);
        assert!(went && stayed, "{share}: {ejections:?}");
    }
}

/// Ejections, and runs, when a page begins to fail on all endpoints.
fn ejected_as_a_page_breaks(settings: outlier::OutlierSettings) -> (u64, u64) {
    let (mut wrongly, mut times) = (0, 0);
    for (size, rate) in [(2, 5.0), (2, 30.0), (3, 5.0), (3, 30.0)] {
        for (share, posts_of_all) in [0.4, 0.67, 0.95]
            .into_iter()
            .flat_map(|share| [(share, 0.2), (share, 1.0)])
        {
            for seed in 0..100 {
                let clients = Clients {
                    posts: posts_of_all,
                    // The page is there all the time, and breaks after a while.
                    broken: (share, Page::Fine),
                    ..posts(rate)
                };
                let mut usual = Settings::usual(size, clients);
                usual.outlier = Some(settings);
                let script: Script<'_> = &[(15.0, &|sim| sim.settings.clients.broken.1 = Page::Fails(503))];
                wrongly += run(usual, 25.0, script, seed).stats.ejections;
                times += 1;
            }
        }
    }
    (wrongly, times)
}

#[test]
fn a_page_that_breaks_everywhere_at_once_hardly_ever_ejects() {
    let (wrongly, times) = ejected_as_a_page_breaks(outlier::OutlierSettings::default());
    assert!(wrongly <= times / 1_000, "{wrongly} of {times}");
}

/// Compares other settings of the detector. Prints a table:
#[test]
#[ignore = "prints a table"]
fn vary_the_comparison() {
    let some = Fault::Failing {
        percent: 70,
        status: 503,
    };
    println!("improbable, lately: healthy endpoints ejected as a page breaks; POSTs lost to 503, to 70 %");
    for (improbable, seconds) in [
        (1e-4, 10),
        (1e-5, 10),
        (1e-6, 10),
        (1e-8, 10),
        (1e-6, 3),
        (1e-6, 30),
    ] {
        let settings = outlier::OutlierSettings {
            improbable,
            lately: Duration::from_secs(seconds),
            ..outlier::OutlierSettings::default()
        };
        let (wrongly, times) = ejected_as_a_page_breaks(settings);
        let mean = |lost: Vec<u64>| lost.iter().sum::<u64>() as f64 / lost.len() as f64;
        let all = mean(of_all(lost_to_one_of_three(Fault::HalfDead, Some(settings))));
        let part = mean(of_all(lost_to_one_of_three(some, Some(settings))));
        println!("{improbable:.0e}, {seconds:2} s: {wrongly:3} of {times}; {all:5.1}, {part:5.1}");
    }
}
