//! What each kind of fault costs with the defaults, as a table for comparing two versions of the rules.
//!
//! ```text
//! cargo test -p bellwether-core --test simulation costs -- --ignored --nocapture
//! ```

use std::cell::Cell;

use bellwether_core::balance::BalancePolicy::{self, PeakEwma, RingHash, RoundRobin};

use crate::promise::defaults;
use crate::proxy::Sim;
use crate::situations::run;
use crate::world::Fault;

const SHAPES: [&[u8]; 4] = [&[0, 0], &[0; 3], &[0; 8], &[0, 1]];

/// Failed requests, ejections, and the endpoints that are still ejected 3 and 10 seconds after the fault, summed over 64 runs.
fn cost(policy: BalancePolicy, fault: Fault, is_shared: bool) -> [u64; 4] {
    let first_seed = crate::number("BELLWETHER_SEED").unwrap_or(0) * 64;
    let mut sum = [0; 4];
    for number in 0..64 {
        let mut settings = defaults(policy, SHAPES[number % 4], [6.0, 50.0][number / 4 % 2]);
        settings.clients.posts = [0.2, 1.0][number / 8 % 2];
        let failing = if is_shared { settings.members.len() } else { 1 };
        let set = |fault| move |sim: &mut Sim| (0..failing).for_each(|server| sim.set_fault(server, fault));
        let (soon, later) = (Cell::new(0), Cell::new(0));
        let sim = run(
            settings,
            56.0,
            &[
                (15.0, &set(fault)),
                (45.0, &set(Fault::None)),
                (48.0, &|sim| soon.set(sim.out().len() as u64)),
                (55.0, &|sim| later.set(sim.out().len() as u64)),
            ],
            first_seed + number as u64,
        );
        let results = [
            sim.stats.requests - sim.served,
            sim.stats.ejections,
            soon.get(),
            later.get(),
        ];
        sum.iter_mut()
            .zip(results)
            .for_each(|(sum, result)| *sum += result);
    }
    sum
}

#[test]
#[ignore = "prints a table"]
fn of_each_fault() {
    let failing = |percent, status| Fault::Failing { percent, status };
    let shared = [failing(30, 500), failing(100, 503)].map(|fault| (fault, true));
    let single = [
        Fault::Dead,
        failing(100, 503),
        failing(100, 500),
        failing(60, 500),
        failing(30, 503),
        failing(8, 500),
        Fault::ResetsHead(100),
        Fault::Hanging,
        Fault::HangsInPart(30),
        Fault::Overloaded(5),
    ];
    for (fault, is_shared) in single.map(|fault| (fault, false)).into_iter().chain(shared) {
        for policy in [PeakEwma, RoundRobin, RingHash] {
            let scope = if is_shared { "all" } else { "one" };
            println!(
                "{fault:?} on {scope}, {policy:?}\t{:?}",
                cost(policy, fault, is_shared)
            );
        }
    }
}
