//! Situations for which the rule for hangs has a special case.

use std::time::Duration;

use bellwether_core::balance::BalancePolicy;

use crate::promise::defaults;
use crate::proxy::Sim;
use crate::settings::Settings;
use crate::situations::{Script, run};
use crate::world::Fault;

fn set_all(sim: &mut Sim, fault: Fault) {
    (0..sim.servers.len()).for_each(|server| sim.set_fault(server, fault));
}

/// Sum of `count` over 48 runs with different policies, sizes and rates.
fn sum(change: impl Fn(&mut Settings), seconds: f64, script: Script<'_>, count: fn(&Sim) -> usize) -> usize {
    let mut sum = 0;
    for seed in 0..48 {
        let policy = [
            BalancePolicy::PeakEwma,
            BalancePolicy::RoundRobin,
            BalancePolicy::LeastRequest,
        ][seed % 3];
        let mut settings = defaults(policy, &vec![0; 2 + seed % 2], [8.0, 40.0][seed / 2 % 2]);
        change(&mut settings);
        sum += count(&run(settings, seconds, script, seed as u64));
    }
    sum
}

fn ejections(sim: &Sim) -> usize {
    sim.stats.ejections as usize
}

fn lost(sim: &Sim) -> usize {
    sim.lost.len()
}

fn out(sim: &Sim) -> usize {
    sim.out().len()
}

#[test]
fn trouble_that_all_endpoints_share_ejects_hardly_any() {
    let mostly = Fault::Failing {
        percent: 90,
        status: 503,
    };
    for (fault, most) in [
        (Fault::Hanging, 0),
        (Fault::Slow(2_000), 0),
        (Fault::HangsInPart(30), 2),
        (Fault::Overloaded(1), 0),
        (mostly, 5),
    ] {
        let script: Script<'_> = &[
            (15.0, &|sim| set_all(sim, fault)),
            (30.0, &|sim| set_all(sim, Fault::None)),
        ];
        let ejections = sum(|_| (), 45.0, script, ejections);
        assert!(ejections <= most, "{fault:?}: {ejections}");
    }
}

fn lost_to(fault: Fault, change: fn(&mut Settings)) -> usize {
    let lost = sum(change, 70.0, &[(15.0, &|sim| sim.set_fault(0, fault))], lost);
    println!("{fault:?}: {lost} lost");
    lost
}

#[test]
fn a_hang_is_found_soon() {
    assert!(lost_to(Fault::Hanging, |_| ()) <= 55);
    assert!(lost_to(Fault::HangsInPart(30), |_| ()) <= 600);
}

#[test]
fn trials_end_when_no_retry_can_make_up_for_them() {
    let hurried = |settings: &mut Settings| {
        settings.pace = Duration::from_millis(400);
        settings.timeout = Duration::from_millis(1_200);
    };
    assert!(lost_to(Fault::Hanging, hurried) <= 850);
    assert!(lost_to(Fault::Stalling, |settings| settings.has_long_bodies = true) <= 750);
}

#[test]
fn an_endpoint_that_is_slow_after_a_hang_returns_and_stays() {
    for (timeout, late) in [(60_000, 1_400), (1_500, 850)] {
        let reads = |settings: &mut Settings| {
            settings.clients.patience = None;
            settings.clients.posts = 0.0;
            settings.timeout = Duration::from_millis(timeout);
        };
        let script: Script<'_> = &[
            (15.0, &|sim| sim.set_fault(0, Fault::Hanging)),
            (25.0, &|sim| sim.set_fault(0, Fault::Slow(late))),
        ];
        assert_eq!(sum(reads, 100.0, script, out), 0, "{late} ms");
    }
}

#[test]
fn a_late_response_brings_back_an_endpoint_that_gets_only_writes() {
    let writes = |settings: &mut Settings| {
        settings.clients.patience = None;
        settings.clients.posts = 1.0;
    };
    let script: Script<'_> = &[
        (15.0, &|sim| sim.set_fault(0, Fault::Slow(5_000))),
        (19.0, &|sim| sim.set_fault(0, Fault::None)),
    ];
    assert!(sum(writes, 23.0, script, out) <= 10);
}
