//! The promise, with the defaults: while one endpoint works, a request that may be repeated succeeds; ten seconds after a
//! cause has gone, no trace of it is left.
//!
//! The two properties run over every policy, fault, rate and shape of a cluster. Each rule behind them has a situation with
//! a control that does without it. The worst cases are printed:
//!
//! ```text
//! cargo test -p bellwether-core --test simulation promise -- --nocapture
//! ```

use std::cell::RefCell;
use std::time::Duration;

use bellwether_core::balance::BalancePolicy;
use bellwether_core::health::HealthSettings;
use bellwether_core::outlier::{OutlierSettings, Standard};

use crate::client::Clients;
use crate::proxy::Sim;
use crate::settings::{self, Rule, Settings};
use crate::situations::{Script, posts, run};
use crate::world::{Fault, Page};

pub const POLICIES: [BalancePolicy; 6] = [
    BalancePolicy::PeakEwma,
    BalancePolicy::RoundRobin,
    BalancePolicy::LeastRequest,
    BalancePolicy::Random,
    BalancePolicy::RingHash,
    BalancePolicy::Maglev,
];

/// Seconds at which the fault begins and ends.
const FAULT: (f64, f64) = (15.0, 35.0);

/// Settings of a file that names only the endpoints and the policy. Clients give up after three seconds.
pub fn defaults(policy: BalancePolicy, priorities: &[u8], rate: f64) -> Settings {
    let clients = Clients {
        posts: 0.2,
        patience: Some(Duration::from_secs(3)),
        ..posts(rate)
    };
    let standard = match policy.is_hashing() {
        true => Standard::Retries,
        false => Standard::Siblings,
    };
    Settings {
        members: priorities.iter().map(|priority| (1, *priority)).collect(),
        policy,
        timeout: Duration::from_secs(60),
        retry: settings::retry(settings::usual_retry()),
        route_breaker: Settings::all_defaults(Vec::new()).route_breaker,
        outlier: Some(OutlierSettings {
            standard,
            ..OutlierSettings::default()
        }),
        ..Settings::usual(priorities.len(), clients)
    }
}

/// What clients and operators see of a fault.
#[derive(Debug)]
struct Seen {
    /// GETs that were lost.
    lost: usize,
    /// Endpoints that are out ten seconds after the end, and whether the breaker is open then.
    trace: (Vec<usize>, bool),
    /// Attempts at the first endpoint in the twenty seconds after that, as a multiple of the mean of its priority.
    share: f64,
}

/// Lets the first `failing` endpoints have a fault between two seconds.
fn with_fault(settings: Settings, fault: Fault, failing: usize, (from, to): (f64, f64), seed: u64) -> Seen {
    let primaries = settings
        .members
        .iter()
        .filter(|(_, priority)| *priority == 0)
        .count();
    let later = RefCell::new(None);
    let set = |fault| move |sim: &mut Sim| (0..failing).for_each(|server| sim.set_fault(server, fault));
    let script: Script<'_> = &[
        (from, &set(fault)),
        (to, &set(Fault::None)),
        (to + 10.0, &|sim| {
            *later.borrow_mut() = Some((sim.out(), sim.is_open(), sim.sent.clone()));
        }),
    ];
    let sim = run(settings, to + 30.0, script, seed);
    let (out, is_open, before) = later.take().expect("the run lasts long enough");
    let since = |server: usize| f64::from(sim.sent[server] - before[server]);
    Seen {
        lost: sim.lost.len(),
        trace: (out, is_open),
        share: since(0) * primaries as f64 / (0..primaries).map(since).sum::<f64>(),
    }
}

/// Number of requests that a fault may cost at a rate: those that come before there is evidence, and cannot be saved
/// afterwards.
fn unavoidable(policy: BalancePolicy, fault: Fault, rate: f64, priorities: &[u8]) -> usize {
    let per_second = rate as usize;
    // A lone primary has no sibling to be compared with.
    let is_alone = priorities == [0, 1];
    match fault {
        // The responses that are under way.
        Fault::Dead => 1 + per_second / 40,
        // At a low rate the evidence comes too late for the first clients.
        Fault::Hanging if rate / (priorities.len() as f64) < 5.0 => 20,
        // One 500 is taken for the answer to its request.
        Fault::Failing { .. } => 3 + per_second / 25,
        // The responses that were under way make the fault look partial for a moment, in which the retries can exceed their budget.
        Fault::HalfDead if is_alone && policy.is_hashing() => per_second / 200,
        // A 429 is passed on, and without a comparison it says nothing about the endpoint.
        Fault::Overloaded(_) if is_alone || policy.is_hashing() => usize::MAX,
        // The endpoint has to serve nothing for five seconds, in which it gets up to half of the requests.
        Fault::Overloaded(_) => 25 + 3 * per_second,
        // No proxy can repeat a response that has begun.
        Fault::Stalling | Fault::ResetsBody(_) => 25 + per_second * if is_alone { 6 } else { 2 },
        _ => 0,
    }
}

fn holds_under(policy: BalancePolicy) {
    let shapes: [&[u8]; 5] = [&[0, 0], &[0, 0, 0], &[0; 10], &[0, 1], &[0, 0, 1]];
    let faults = [
        Fault::Dead,
        Fault::Refusing,
        Fault::HalfDead,
        Fault::Unavailable,
        Fault::ResetsHead(100),
        Fault::GoingAway,
        Fault::Hanging,
        Fault::Stalling,
        Fault::ResetsBody(100),
        Fault::Overloaded(5),
        Fault::Failing {
            percent: 100,
            status: 500,
        },
    ];
    let (mut seed, mut broken) = (0, Vec::new());
    for fault in faults {
        let mut worst = Vec::new();
        for rate in [1.0, 5.0, 30.0, 200.0] {
            let mut most = 0;
            for (priorities, sidecars) in shapes.iter().flat_map(|shape| [(shape, false), (shape, true)]) {
                seed += 1;
                let settings = Settings {
                    sidecars,
                    // With and without checks, which most of these faults pass.
                    checks: (seed % 3 == 0).then(HealthSettings::default),
                    ..defaults(policy, priorities, rate)
                };
                let seen = with_fault(settings, fault, 1, FAULT, seed);
                most = most.max(seen.lost);
                // Only a request can show that an endpoint works again, and it must be the endpoint's turn.
                let has_traffic = rate / priorities.len() as f64 >= 1.5;
                let is_clear = seen.trace == (Vec::new(), false) && seen.share > 0.25;
                if seen.lost > unavoidable(policy, fault, rate, priorities) || (has_traffic && !is_clear) {
                    broken.push(format!(
                        "{fault:?} at {rate}/s, {priorities:?}, sidecars {sidecars}, seed {seed}: {seen:?}"
                    ));
                }
            }
            worst.push(most);
        }
        println!("{policy:?}, {fault:?}: at most {worst:?} lost at 1, 5, 30 and 200 requests/s");
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

macro_rules! policies {
    ($($name:ident $policy:ident)*) => {
        $(#[test] fn $name() { holds_under(BalancePolicy::$policy); })*
    };
}

policies! {
    it_holds_under_peak_ewma PeakEwma
    it_holds_under_round_robin RoundRobin
    it_holds_under_least_request LeastRequest
    it_holds_under_random Random
    it_holds_under_ring_hash RingHash
    it_holds_under_maglev Maglev
}

/// Requests that are lost over several seeds, with all rules and without one.
fn lost_with_and_without(
    rule: Rule,
    settings: &Settings,
    fault: Fault,
    failing: usize,
    during: (f64, f64),
) -> (usize, usize) {
    let lost = |without| {
        let settings = Settings {
            without,
            ..settings.clone()
        };
        (0..12)
            .map(|seed| with_fault(settings.clone(), fault, failing, during, seed).lost)
            .sum()
    };
    let lost = (lost(None), lost(Some(rule)));
    println!("{rule:?}: {} lost, control {}", lost.0, lost.1);
    lost
}

#[test]
fn each_rule_saves_requests_that_are_lost_without_it() {
    let pair = |policy| defaults(policy, &[0, 0], 30.0);
    let behind_sidecars = Settings {
        sidecars: true,
        ..pair(BalancePolicy::PeakEwma)
    };
    for (rule, settings, fault, during) in [
        (Rule::Floor, pair(BalancePolicy::PeakEwma), Fault::Hanging, FAULT),
        (
            Rule::Silence,
            pair(BalancePolicy::RoundRobin),
            Fault::Hanging,
            FAULT,
        ),
        (
            Rule::WaitBindsOne,
            pair(BalancePolicy::RoundRobin),
            Fault::Unavailable,
            FAULT,
        ),
        (
            Rule::Wait,
            defaults(BalancePolicy::PeakEwma, &[0], 30.0),
            Fault::Refusing,
            (15.0, 16.5),
        ),
        (Rule::Sidecar, behind_sidecars, Fault::Refusing, FAULT),
    ] {
        let (lost, control) = lost_with_and_without(rule, &settings, fault, 1, during);
        assert!(lost == 0 && control > 3, "{rule:?}: {lost}, control {control}");
    }
}

#[test]
fn an_endpoint_that_leaves_a_part_unanswered_is_ejected() {
    for policy in [
        BalancePolicy::PeakEwma,
        BalancePolicy::LeastRequest,
        BalancePolicy::RoundRobin,
    ] {
        let settings = defaults(policy, &[0; 3], 20.0);
        let script: Script<'_> = &[(15.0, &|sim| sim.set_fault(0, Fault::HangsInPart(30)))];
        let runs = (0..12).map(|seed| run(settings.clone(), 45.0, script, seed).stats.ejections);
        let found = runs.filter(|ejections| *ejections > 0).count();
        let (lost, control) =
            lost_with_and_without(Rule::Silence, &settings, Fault::HangsInPart(30), 1, (15.0, 45.0));
        println!("{policy:?}: ejected in {found} of 12 runs");
        assert!(
            found >= 10 && lost < control,
            "{policy:?}: {found}, {lost}, control {control}"
        );
    }
}

#[test]
fn a_long_hang_costs_hurried_clients_only_its_first_requests() {
    let millis = Duration::from_millis;
    for (patience, timeout, most) in [
        (250, 60_000, 22),
        (600, 60_000, 8),
        (1_000, 60_000, 8),
        (5_000, 800, 8),
    ] {
        let mut settings = defaults(BalancePolicy::PeakEwma, &[0; 3], 20.0);
        (settings.clients.patience, settings.timeout) = (Some(millis(patience)), millis(timeout));
        settings.clients.posts = 0.0;
        for seed in 0..8 {
            let seen = with_fault(settings.clone(), Fault::Hanging, 1, (15.0, 75.0), seed);
            assert!(
                seen.lost <= most && seen.trace == (Vec::new(), false),
                "{patience} {timeout}: {seen:?}"
            );
        }
    }
}

#[test]
fn the_requests_in_flight_at_an_endpoint_that_dies_are_all_retried() {
    let vetoed = |without| {
        let mut settings = defaults(BalancePolicy::RoundRobin, &[0, 0], 100.0);
        (settings.pace, settings.without) = (Duration::from_secs(1), without);
        run(settings, 20.0, &[(15.0, &|sim| sim.set_fault(0, Fault::Dead))], 1)
            .stats
            .vetoed
    };
    assert_eq!(vetoed(None), 0);
    assert!(vetoed(Some(Rule::Crash)) > 10);
}

#[test]
fn the_cap_does_not_protect_endpoints_that_serve_nothing() {
    for policy in POLICIES {
        for (priorities, failing) in [(&[0, 0, 1][..], 2), (&[0; 3], 2), (&[0; 10], 9)] {
            let lost = |is_cap_strict, fault| {
                let mut settings = defaults(policy, priorities, 100.0);
                settings.outlier = settings.outlier.map(|outlier| OutlierSettings {
                    is_cap_strict,
                    ..outlier
                });
                let seen = with_fault(settings, fault, failing, FAULT, 1);
                assert_eq!(
                    seen.trace,
                    (Vec::new(), false),
                    "{policy:?} {priorities:?} {fault:?}"
                );
                seen.lost
            };
            let (failing_all, refusing, control) = (
                lost(false, Fault::HalfDead),
                lost(false, Fault::Refusing),
                lost(true, Fault::HalfDead),
            );
            println!(
                "{policy:?}, {failing} of {priorities:?}: {failing_all} lost to 503, {refusing} to refusals, control {control}"
            );
            // Until an endpoint has failed twice, a retry does not know that it is no better.
            assert!(
                failing_all <= 2 * failing && refusing == 0,
                "{policy:?} {priorities:?}: {failing_all}, {refusing}"
            );
            // Of three, peak EWMA avoids the one that the cap keeps.
            assert!(
                control > 100 || policy == BalancePolicy::PeakEwma,
                "{policy:?} {priorities:?}: {control}"
            );
        }
    }
}

#[test]
fn an_outage_of_all_ejects_nobody_then_or_afterwards() {
    let ejections = |policy, priorities: &[u8], rate, without| -> u64 {
        let all = |fault| {
            move |sim: &mut Sim| (0..sim.servers.len()).for_each(|server| sim.set_fault(server, fault))
        };
        let script: Script<'_> = &[(15.0, &all(Fault::HalfDead)), (21.0, &all(Fault::None))];
        let settings = Settings {
            without,
            ..defaults(policy, priorities, rate)
        };
        (0..8)
            .map(|seed| run(settings.clone(), 55.0, script, seed).stats.ejections)
            .sum()
    };
    for policy in POLICIES {
        for priorities in [&[0, 0][..], &[0; 3], &[0; 10], &[0, 1]] {
            for rate in [5.0, 40.0, 200.0] {
                assert_eq!(
                    ejections(policy, priorities, rate, None),
                    0,
                    "{policy:?} {priorities:?} {rate}"
                );
            }
        }
    }
    assert!(ejections(BalancePolicy::PeakEwma, &[0, 1], 40.0, Some(Rule::SameSeconds)) > 0);
}

#[test]
fn what_is_the_nature_of_a_request_ejects_nobody_and_is_executed_once() {
    for policy in POLICIES {
        for page in [Page::Takes(1_500), Page::Takes(25_000), Page::OverQuota] {
            for (share, rate) in [(0.02, 50.0), (0.3, 5.0), (0.3, 50.0), (0.9, 50.0), (1.0, 3.0)] {
                for priorities in [&[0, 0][..], &[0; 3], &[0, 1]] {
                    let mut settings = defaults(policy, priorities, rate);
                    settings.clients.broken = (share, Page::Fine);
                    settings.clients.patience = (share > 0.1)
                        .then_some(Duration::from_secs(30))
                        .or(settings.clients.patience);
                    let sim = run(
                        settings,
                        120.0,
                        &[(15.0, &|sim| sim.settings.clients.broken.1 = page)],
                        1,
                    );
                    let seen = (sim.stats.ejections, sim.repeated);
                    assert_eq!(
                        seen,
                        (0, 0),
                        "{policy:?} {page:?} {share} of {rate}/s {priorities:?}"
                    );
                }
            }
        }
    }
}

#[test]
fn no_read_is_sent_to_wait_behind_the_slow_page_of_a_single_worker() {
    // GETs that are lost or executed twice, the 150 or so slow ones among them if clients do not wait for those.
    let harmed = |patience, without| -> u32 {
        let mut settings = defaults(BalancePolicy::PeakEwma, &[0; 3], 25.0);
        (settings.pace, settings.without) = (Duration::from_millis(5), without);
        settings.clients.posts = 0.0;
        settings.clients.broken = (0.004, Page::Takes(3_000));
        settings.clients.patience = Some(Duration::from_secs(patience));
        let one_worker = |sim: &mut Sim| {
            for server in &mut sim.servers {
                server.workers = Some(1);
            }
        };
        let runs = (0..12).map(|seed| run(settings.clone(), 120.0, &[(0.0, &one_worker)], seed));
        runs.map(|sim| sim.lost.len() as u32 + sim.repeated).sum()
    };
    for patience in [1, 5] {
        let (harmed, control) = (harmed(patience, None), harmed(patience, Some(Rule::Busy)));
        println!("clients wait {patience} s: {harmed} of 36,000 lost or repeated, control {control}");
        assert!(
            4 * harmed < 3 * control,
            "{patience} s: {harmed}, control {control}"
        );
    }
}

#[test]
fn a_key_stays_at_a_busy_endpoint() {
    let moved = |without| {
        let mut settings = defaults(BalancePolicy::RingHash, &[0; 3], 30.0);
        (settings.pace, settings.without) = (Duration::from_millis(300), without);
        let homes = run(settings, 30.0, &[], 1).homes;
        (1..=50)
            .filter(|key| homes.keys().filter(|(known, _)| known == key).count() > 1)
            .count()
    };
    assert_eq!(moved(None), 0);
    assert!(moved(Some(Rule::KeysStay)) > 10);
}

#[test]
fn without_trials_an_endpoint_stays_out_long_after_its_fault() {
    let mut settings = defaults(BalancePolicy::RoundRobin, &[0, 0], 30.0);
    let during = (15.0, 300.0);
    assert_eq!(
        with_fault(settings.clone(), Fault::HalfDead, 1, during, 1)
            .trace
            .0,
        []
    );
    settings.outlier.as_mut().expect("on by default").ejection.trials = 0;
    assert_eq!(with_fault(settings, Fault::HalfDead, 1, during, 1).trace.0, [0]);
}

#[test]
fn posts_find_an_endpoint_that_has_recovered_when_the_last_one_fails() {
    let broken = Fault::Failing {
        percent: 100,
        status: 503,
    };
    for policy in POLICIES {
        let served = |without, seed| {
            let mut settings = Settings {
                without,
                ..defaults(policy, &[0, 0], 20.0)
            };
            settings.clients.posts = 1.0;
            let before = std::cell::Cell::new(0);
            let script: Script<'_> = &[
                (5.0, &|sim| sim.set_fault(0, broken)),
                (50.0, &|sim| {
                    sim.set_fault(0, Fault::None);
                    sim.set_fault(1, broken);
                    before.set(sim.served);
                }),
            ];
            run(settings, 55.0, script, seed).served - before.get()
        };
        let sum = |without| (0..12).map(|seed| served(without, seed)).sum::<u64>();
        // Of 1,200 requests.
        let (served, control) = (sum(None), sum(Some(Rule::LastOneFails)));
        // The default balancer avoids the endpoint that fails, so its control does as well.
        assert!(
            served > 1_000 && (served > control || policy == BalancePolicy::PeakEwma),
            "{policy:?}: {served}, control {control}"
        );
    }
}

#[test]
fn the_request_that_may_block_a_server_is_not_moved_to_the_next() {
    for policy in POLICIES {
        for seed in 0..12 {
            let mut settings = defaults(policy, &[0, 0], 20.0);
            (settings.clients.posts, settings.clients.patience) = (0.0, None);
            settings.clients.broken = (1.0, super::world::Page::Takes(20));
            let (heavy, moved) = (std::cell::Cell::new(0), std::cell::Cell::new(0));
            let script: Script<'_> = &[
                (15.0, &|sim| sim.set_fault(0, Fault::Hanging)),
                (25.0, &|sim| {
                    heavy.set(sim.waiting_at(0));
                    moved.set(sim.out().len());
                }),
            ];
            run(settings, 26.0, script, seed);
            assert!(moved.get() == 0 || heavy.get() >= 1, "{policy:?}, seed {seed}");
        }
    }
}
