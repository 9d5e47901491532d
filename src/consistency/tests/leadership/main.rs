//! The simulator of leadership: the real rules of [`bellwether_consistency::group`] between model clients and model upstreams.
//!
//! A seed decides everything: whether a quorum or a primary with asynchronous replicas stands behind the proxies, how those
//! are configured, what each session is promised, who asks for what, and what goes wrong when. The upstreams are those of
//! `bellwether-checkers`; one or two proxies ask their members who leads, place requests, wait, fence and judge answers in
//! the order of `src/proxy/leader/mod.rs` and `src/app/leaders.rs`. Each step is held against books that are kept apart from the
//! code (`books`), the run as a whole is judged by code that knows nothing of proxies (`judge`).
//!
//! A simulator that finds nothing has to show that it would: `controls` leaves out one rule of the proxy at a time.
//!
//! ```text
//! BELLWETHER_SEED=17 cargo test -p bellwether-consistency --test leadership replay -- --nocapture
//! BELLWETHER_SEEDS=20000 cargo test -p bellwether-consistency --test leadership
//! ```

#![allow(
    clippy::expect_used,
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test says what went wrong by failing"
)]
#![allow(unreachable_pub, reason = "one binary; nothing is public")]
#![cfg(not(loom))]

mod books;
mod cache;
mod judge;
mod line;
mod nemesis;
mod proxy;
mod request;
mod scenarios;
mod settings;
mod sim;
mod upstream;

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use bellwether_core::Prng;

use crate::settings::{Rule, Settings};
use crate::sim::{Sim, Tally};

/// Seeds of an ordinary run; `BELLWETHER_SEEDS` says another number.
const SEEDS: u64 = 500;
/// Tests that share them, so that a runner can run some at a time.
const PARTS: u64 = 4;
/// Lines that are printed of a run that failed; all of them when it is replayed.
const TAIL: usize = 80;

fn run(seed: u64, without: Option<Rule>, trace: bool) -> Sim {
    let mut rng = Prng::new(seed);
    let mut settings = Settings::draw(&mut rng, without);
    if seed % 5 == 4 {
        settings.cache = Some(settings.think * 20);
    }
    nemesis::play(settings, rng.split(), trace)
}

/// Report of a failed run, which is run again for its trace.
fn report(seed: u64, without: Option<Rule>, tail: usize) -> Option<String> {
    let sim = run(seed, without, true);
    let wrong = sim.wrong.as_ref()?;
    let mut text = String::from("\n");
    let trace = sim.trace.iter().flatten();
    let length = sim.trace.as_ref().map_or(0, VecDeque::len);
    for line in trace.skip(length.saturating_sub(tail)) {
        _ = writeln!(text, "{line}");
    }
    _ = writeln!(
        text,
        "\nat {:.6} s of a run with {:#?}\n",
        wrong.at as f64 / 1e9,
        sim.settings
    );
    _ = writeln!(text, "seed {seed}: {}\n{}\n", wrong.what, wrong.detail);
    _ = writeln!(
        text,
        "once more: BELLWETHER_SEED={seed} cargo test -p bellwether-consistency --test leadership replay -- --nocapture"
    );
    Some(text)
}

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{variable}={text} is no number")),
    )
}

fn part(part: u64) {
    for seed in (part..number("BELLWETHER_SEEDS").unwrap_or(SEEDS)).step_by(PARTS as usize) {
        if run(seed, None, false).wrong.is_some() {
            panic!(
                "{}",
                report(seed, None, TAIL).expect("equal seeds give equal runs")
            );
        }
    }
}

macro_rules! parts {
    ($($name:ident $part:literal)*) => {
        $(#[test] fn $name() { part($part); })*
    };
}

parts! {
    seeds_0_of_4 0
    seeds_1_of_4 1
    seeds_2_of_4 2
    seeds_3_of_4 3
}

/// Results that equal seeds must agree on: everything that clients were told.
fn told(sim: &Sim) -> (Tally, Vec<String>) {
    let operations = sim.ops.iter().map(|op| op.operation.to_string());
    (sim.stats, operations.collect())
}

#[test]
fn equal_seeds_give_equal_runs() {
    for seed in 0..10 {
        let (first, again) = (run(seed, None, false), run(seed, None, false));
        assert!(told(&first) == told(&again), "seed {seed}");
    }
}

/// A simulator in which nothing happens proves nothing.
#[test]
fn the_worlds_are_eventful() {
    let mut sum = Tally::default();
    for seed in 0..60 {
        sum.add(&run(seed, None, false).stats);
    }
    println!("{sum:?}");
    assert!(sum.done > 10_000 && sum.read > 10_000, "{sum:?}");
    assert!(
        sum.changes > 100 && sum.held > 100 && sum.restarts > 50,
        "{sum:?}"
    );
    assert!(sum.unknown > 100 && sum.excluded > 100, "{sum:?}");
    assert!(sum.checked > 1000 && sum.again > 10 && sum.lost > 10, "{sum:?}");
    assert!(sum.cached > 1000 && sum.cached_in_session > 100, "{sum:?}");
}

/// The run of `BELLWETHER_SEED`, with everything that happened.
#[test]
fn replay() {
    let Some(seed) = number("BELLWETHER_SEED") else {
        return;
    };
    if let Some(report) = report(seed, None, usize::MAX) {
        panic!("{report}");
    }
    let sim = run(seed, None, true);
    for line in sim.trace.iter().flatten() {
        println!("{line}");
    }
    println!("seed {seed}: {:?}", sim.stats);
}

/// The mutations: each leaves out one rule of the proxy, and the simulator must notice.
mod controls {
    use super::{Rule, SEEDS, run};

    /// The first seed that finds it, by one of the invariants that are about it.
    fn is_noticed(without: Rule, by: &[&str]) {
        let found = (0..SEEDS).find_map(|seed| {
            let wrong = run(seed, Some(without), false).wrong?;
            by.contains(&wrong.what).then_some((seed, wrong.what))
        });
        let (seed, what) = found.unwrap_or_else(|| panic!("nobody misses {without:?}"));
        println!("without {without:?}: seed {seed}, {what}");
    }

    use crate::books::{FOLLOWS, NEVER_BACK, OUTBID, RUN_OUT};

    #[test]
    fn acknowledgements_of_leaders_that_were_outbid() {
        is_noticed(
            Rule::StaleAcks,
            &["no acknowledgement of a leader that was outbid is passed on"],
        );
    }

    #[test]
    fn epochs_that_are_forgotten_with_the_process() {
        is_noticed(Rule::DurableEpochs, &[NEVER_BACK]);
    }

    #[test]
    fn writes_that_are_sent_without_a_second_look() {
        is_noticed(Rule::LookAgain, &[OUTBID, RUN_OUT, NEVER_BACK]);
    }

    #[test]
    fn claims_that_never_run_out() {
        is_noticed(Rule::ClaimsEnd, &[RUN_OUT]);
    }

    #[test]
    fn answers_that_are_taken_for_as_old_as_themselves() {
        is_noticed(Rule::AgeOfQuestions, &[RUN_OUT, FOLLOWS]);
    }

    #[test]
    fn members_that_are_written_to_because_a_registry_names_them() {
        is_noticed(Rule::AskedFirst, &[FOLLOWS]);
    }

    #[test]
    fn denials_that_are_as_old_as_a_decision_that_they_are_not_about() {
        is_noticed(Rule::OnlyClaimsAge, &[FOLLOWS]);
    }

    #[test]
    fn tokens_that_are_ignored() {
        is_noticed(Rule::Tokens, &["sessions see their own past"]);
    }

    #[test]
    fn positions_that_are_compared_without_their_history() {
        is_noticed(Rule::Histories, &["a lost write is found lost by its token"]);
    }

    #[test]
    fn positions_that_were_confirmed_before_the_read_came() {
        is_noticed(Rule::ConfirmedSince, &["strong reads are linearizable"]);
    }

    #[test]
    fn cached_responses_that_are_served_whatever_the_level() {
        is_noticed(Rule::CachedLevels, &["sessions see their own past"]);
    }

    #[test]
    fn answers_that_are_not_held_against_the_token() {
        is_noticed(Rule::CheckedAnswers, &["sessions see their own past"]);
    }
}

/// Prints all invariants that the first seeds break, for work on the simulator.
#[test]
fn survey() {
    let Some(seeds) = number("BELLWETHER_SURVEY") else {
        return;
    };
    let found = Mutex::new(BTreeMap::<&str, Vec<u64>>::new());
    let next = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                loop {
                    // Ordering: Relaxed; each number is taken once, in whichever order.
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds {
                        return;
                    }
                    if seed.is_multiple_of(1000) {
                        println!("seed {seed}");
                    }
                    if let Some(wrong) = run(seed, None, false).wrong {
                        println!("seed {seed}: {}", wrong.what);
                        found.lock().unwrap().entry(wrong.what).or_default().push(seed);
                    }
                }
            });
        }
    });
    println!("{:#?}", found.into_inner().unwrap());
}
