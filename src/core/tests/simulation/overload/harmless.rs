//! Situations that resemble an overload, but in which the service has spare workers or catches up by itself.

use bellwether_core::Prng;

use super::situation::{Clients, Situation, Varying, about, fixed, varying};
use crate::play::exponential;

const SEEDS: u64 = 3;
const SPARE: usize = 100_000;

/// Checks that no request of the first kind of clients ever waits in the proxy.
fn is_untouched(name: &str, situation: &Situation) {
    for seed in 0..SEEDS {
        assert_eq!(situation.run(true, seed).held[0], 0, "{name}, seed {seed}");
    }
}

fn pages(rate: f64) -> Clients {
    Clients {
        addresses: 1..100,
        ..Clients::new(fixed(rate), varying(|_, rng| about(0.02, rng)))
    }
}

fn twenty_times_slower(rate: f64) -> Clients {
    let work = varying(|at, rng| about(if at < 10.0 { 0.1 } else { 2.0 }, rng));
    Clients::new(fixed(rate), work)
}

#[test]
fn a_service_that_gets_slower_is_left_alone() {
    is_untouched("slower", &Situation::new(SPARE, vec![twenty_times_slower(50.0)]));
}

#[test]
fn a_minority_of_impatient_clients_is_no_overload() {
    for rate in [5.0, 200.0] {
        for (share, tries) in [(0.4, 1), (0.2, 2)] {
            let patient = twenty_times_slower(rate * (1.0 - share));
            let impatient = Clients {
                patience: fixed(0.5),
                tries,
                ..twenty_times_slower(rate * share)
            };
            let name = format!("{share} of {rate}/s");
            is_untouched(&name, &Situation::new(SPARE, vec![patient, impatient]));
        }
    }
}

#[test]
fn bursts_that_the_server_works_off_are_left_alone() {
    let rate = varying(|at, _| if at % 10.0 > 9.9 { 700.0 } else { 10.0 });
    is_untouched("bursts", &Situation::new(4, vec![Clients::new(rate, fixed(0.1))]));
}

#[test]
fn cancelled_searches_are_no_overload() {
    for work in [
        varying(|_, rng| exponential(0.4, rng)),
        varying(|_, rng| about(0.4, rng)),
        varying(|at, rng| about(if at < 10.0 { 0.02 } else { 0.4 }, rng)),
    ] {
        let search = Clients {
            patience: varying(|_, rng| if rng.chance(0.85) { about(0.15, rng) } else { 10.0 }),
            tries: 1,
            ..Clients::new(fixed(100.0), work)
        };
        is_untouched("search", &Situation::new(SPARE, vec![search]));
    }
}

#[test]
fn long_polls_that_clients_renew_are_no_overload() {
    let events = [
        ("never", fixed(1000.0)),
        ("rare", varying(|_, rng| exponential(20.0, rng))),
        (
            "broadcasts that stop",
            varying(|at, _| if at < 10.0 { 0.5 - at % 0.5 } else { 1000.0 }),
        ),
        (
            "busy, then quiet",
            varying(|at, rng| exponential(if at < 10.0 { 0.3 } else { 1000.0 }, rng)),
        ),
    ];
    for (name, work) in events {
        let polls = Clients {
            path: "/poll",
            is_looping: true,
            tries: 1,
            ..Clients::new(varying(|at, _| if at < 1.0 { 100.0 } else { 1e-9 }), work)
        };
        is_untouched(name, &Situation::new(SPARE, vec![polls.clone()]));
        is_untouched(name, &Situation::new(SPARE, vec![polls, pages(1.0)]));
    }
}

#[test]
fn an_abandoned_report_throttles_neither_the_pages_nor_its_patient_users() {
    for patient in [0.0, 0.2] {
        let reports = Clients {
            path: "/report",
            addresses: 1..100,
            patience: varying(move |_, rng| if rng.chance(patient) { 30.0 } else { 3.0 }),
            ..Clients::new(fixed(30.0), varying(|_, rng| about(6.0, rng)))
        };
        is_untouched("pages", &Situation::new(SPARE, vec![pages(2.0), reports.clone()]));
        is_untouched("reports", &Situation::new(SPARE, vec![reports, pages(2.0)]));
    }
}

#[test]
fn one_client_that_abandons_its_requests_does_not_throttle_the_others() {
    // It asks for the same operations as everybody else, with arguments that make them slow.
    let flood = Clients {
        paths: 20,
        patience: fixed(1.0),
        tries: 1,
        ..Clients::new(varying(|at, _| if at < 10.0 { 1e-9 } else { 300.0 }), fixed(5.0))
    };
    let situation = Situation::new(
        SPARE,
        vec![
            Clients {
                paths: 20,
                ..pages(10.0)
            },
            flood,
        ],
    );
    is_untouched("others", &situation);
}

#[test]
fn patient_clients_are_served_by_a_service_that_is_too_slow_for_the_majority() {
    let patient = Clients {
        patience: fixed(30.0),
        tries: 1,
        ..twenty_times_slower(10.0)
    };
    let impatient = Clients {
        patience: fixed(1.0),
        tries: 1,
        ..twenty_times_slower(20.0)
    };
    let situation = Situation::new(SPARE, vec![patient, impatient]);
    for seed in 0..SEEDS {
        let outcome = situation.run(true, seed);
        assert_eq!(outcome.served(0, 0.0), 1.0, "seed {seed}");
    }
}

#[test]
fn the_protection_ends_when_a_service_with_spare_workers_is_quick_enough_again() {
    for recovered in [0.4, 0.8, 1.5] {
        let work = varying(move |at, rng| match at {
            ..10.0 => about(0.1, rng),
            ..25.0 => about(6.0, rng),
            _ => about(recovered, rng),
        });
        let situation = Situation {
            seconds: 80.0,
            ..Situation::new(SPARE, vec![Clients::new(fixed(50.0), work)])
        };
        for seed in 0..SEEDS {
            let outcome = situation.run(true, seed);
            assert!(outcome.last_engaged < Some(70.0), "{recovered} s, seed {seed}");
            assert!(outcome.held[0] > 0, "the limit has not been tried");
        }
    }
}

#[test]
fn a_client_that_abandons_its_requests_does_not_throttle_others_behind_its_address() {
    let flood = Clients {
        patience: fixed(0.55),
        tries: 1,
        ..Clients::new(varying(|at, _| if at < 10.0 { 1e-9 } else { 100.0 }), fixed(1.5))
    };
    let others = Clients {
        addresses: flood.addresses.clone(),
        ..pages(10.0)
    };
    is_untouched("others", &Situation::new(SPARE, vec![others, flood]));
}

#[test]
fn one_burst_that_was_too_large_does_not_cost_the_later_ones() {
    let rate = varying(|at, _| match at {
        10.0..10.5 => 400.0,
        20.0.. if at % 5.0 < 0.1 => 800.0,
        _ => 3.0,
    });
    let clients = Clients {
        tries: 1,
        ..Clients::new(rate, fixed(0.1))
    };
    let situation = Situation::new(4, vec![clients]);
    for seed in 0..SEEDS {
        let outcome = situation.run(true, seed);
        assert!(
            outcome.last_engaged.is_some(),
            "the first burst was not too large"
        );
        assert_eq!(outcome.served(0, 25.0), 1.0, "seed {seed}");
    }
}

/// Takes `usual` seconds, apart from the requests of an outage from second 10 to 30, which never end.
fn with_outage(usual: impl Fn(f64, &mut Prng) -> f64 + 'static) -> Varying {
    varying(move |at, rng| {
        if (10.0..30.0).contains(&at) {
            1000.0
        } else {
            usual(at, rng)
        }
    })
}

#[test]
fn a_healthy_operation_is_not_held_with_those_that_hang() {
    let hanging = Clients {
        path: "/db",
        paths: 6,
        ..Clients::new(fixed(16.0), with_outage(|_, rng| about(0.05, rng)))
    };
    let situation = Situation::new(SPARE, vec![pages(4.0), hanging]);
    is_untouched("healthy", &situation);
    assert!(
        situation.run(true, 0).held[1] > 0,
        "the protection has not engaged"
    );
}

#[test]
fn an_operation_that_still_has_cache_hits_is_left_alone() {
    let missing = with_outage(|_, _| 0.1);
    let work = varying(move |at, rng| if rng.chance(0.22) { 0.005 } else { missing(at, rng) });
    is_untouched(
        "hits",
        &Situation::new(SPARE, vec![Clients::new(fixed(20.0), work)]),
    );
}

#[test]
fn a_service_without_a_queue_is_back_as_soon_as_its_outage_ends() {
    let cold = |at: f64, rng: &mut Prng| {
        if at < 10.0 || rng.chance(0.4) {
            0.01
        } else {
            about(1.2, rng)
        }
    };
    for (name, work, patience) in [
        ("slow requests", with_outage(|_, rng| about(1.0, rng)), 4.0),
        ("a cold cache", with_outage(cold), 3.0),
    ] {
        let clients = Clients {
            patience: fixed(patience),
            tries: 1,
            ..Clients::new(fixed(20.0), work)
        };
        for seed in 0..SEEDS {
            let outcome = Situation::new(SPARE, vec![clients.clone()]).run(true, seed);
            assert!(outcome.held[0] > 0, "{name}: the protection has not engaged");
            let served = outcome.served(0, 30.0);
            assert!(served > 0.97, "{name}, seed {seed}: {served}");
        }
    }
}

#[test]
fn requests_are_not_held_if_their_clients_could_not_wait_for_a_probe() {
    let clients = Clients {
        patience: fixed(4.5),
        tries: 1,
        ..Clients::new(fixed(20.0), with_outage(|_, rng| about(3.0, rng)))
    };
    is_untouched("slow requests", &Situation::new(SPARE, vec![clients]));
}

#[test]
fn a_patient_minority_without_much_time_to_spare_is_served() {
    let clients = |rate, patience| Clients {
        patience: fixed(patience),
        tries: 1,
        ..Clients::new(
            fixed(rate),
            varying(|at, rng| if at < 10.0 { 0.2 } else { 4.0 + 0.8 * rng.unit() }),
        )
    };
    for seed in 0..SEEDS {
        let outcome = Situation::new(SPARE, vec![clients(3.0, 6.0), clients(17.0, 2.0)]).run(true, seed);
        assert!(
            outcome.served(0, 10.0) > 0.99,
            "seed {seed}: {}",
            outcome.served(0, 10.0)
        );
    }
}

/// A database that slows down to `slowest` seconds, by `slope` seconds in each second.
fn gradually_slower(slope: f64, slowest: f64) -> Varying {
    varying(move |at, _| (0.1 + (at - 12.0).max(0.0) * slope).min(slowest))
}

fn webhooks(rate: Varying, tries: u32) -> Clients {
    Clients {
        method: "POST",
        patience: fixed(2.0),
        tries,
        ..Clients::new(rate, gradually_slower(0.325, 4.0))
    }
}

#[test]
fn the_retries_of_one_sender_do_not_cost_another_its_writes() {
    for rate in [4.0, 8.0, 100.0] {
        let mut clients = vec![webhooks(fixed(rate), 1), webhooks(fixed(rate), 3)];
        is_untouched("alone", &Situation::new(SPARE, clients.clone()));
        clients.push(Clients {
            path: "/pages",
            ..pages(20.0)
        });
        is_untouched("beside healthy pages", &Situation::new(SPARE, clients));
    }
}

#[test]
fn a_jump_in_reads_does_not_cost_a_few_senders_their_writes() {
    let reads = Clients {
        method: "GET",
        ..webhooks(varying(|at, _| if at < 12.0 { 15.0 } else { 50.0 }), 1)
    };
    let situation = Situation::new(SPARE, vec![webhooks(fixed(6.0), 1), reads]);
    assert!(situation.run(true, 0).held[1] > 0, "the protection engages");
    is_untouched("writes", &situation);
}

#[test]
fn a_jump_in_writes_does_not_cost_those_that_a_slow_service_executes_late() {
    let rising = varying(|at, _| if at < 12.0 { 10.0 } else { 25.0 });
    is_untouched("writes", &Situation::new(SPARE, vec![webhooks(rising, 1)]));
}

#[test]
fn a_patient_minority_is_served_through_a_slowdown_that_comes_with_a_jump_in_traffic() {
    let clients = |rate, patience| Clients {
        patience: fixed(patience),
        tries: 1,
        ..Clients::new(rate, gradually_slower(0.3, 5.0))
    };
    let rising = varying(|at, _| if at < 12.0 { 15.0 } else { 35.0 });
    let situation = Situation::new(SPARE, vec![clients(fixed(4.0), 6.0), clients(rising, 2.0)]);
    for seed in 0..10 {
        let served = situation.run(true, seed).served(0, 0.0);
        assert!(served > 0.99, "seed {seed}: {served}");
    }
}

/// Clients for whom a cache miss takes too long, and whose last try finds what their first one has put into the cache.
fn cache_misses(work: Varying) -> Situation {
    let clients = Clients {
        fills_cache: true,
        patience: fixed(2.0),
        tries: 4,
        ..Clients::new(fixed(20.0), work)
    };
    Situation::new(SPARE, vec![clients])
}

#[test]
fn abandoned_reads_fill_a_cache_that_has_been_flushed() {
    for miss in [3.0, 5.0] {
        let situation = cache_misses(varying(move |at, _| if at < 10.0 { 0.05 } else { miss }));
        is_untouched(&format!("{miss} s"), &situation);
    }
}

#[test]
fn holding_reads_back_does_not_keep_a_cache_cold() {
    // The responses get slower before they stop, as they do behind a queue.
    let situation = cache_misses(varying(|at, _| match at {
        ..10.0 => 0.05,
        ..12.0 => 1.5,
        _ => 5.0,
    }));
    let mut sum = 0.0;
    for seed in 0..10 {
        let outcome = situation.run(true, seed);
        assert_eq!(outcome.served(0, 30.0), 1.0, "seed {seed}");
        sum += outcome.served(0, 10.0);
    }
    assert!(sum / 10.0 > 0.85, "{sum}");
}

#[test]
fn a_patient_minority_is_served_through_a_gradual_slowdown() {
    for (slowest, impatient, patient) in [(8.0, 3.0, 10.0), (5.0, 2.0, 6.0)] {
        let clients = |rate, patience| Clients {
            patience: fixed(patience),
            tries: 1,
            ..Clients::new(fixed(rate), gradually_slower(0.45, slowest))
        };
        let situation = Situation::new(SPARE, vec![clients(5.0, patient), clients(25.0, impatient)]);
        for seed in 0..10 {
            let served = situation.run(true, seed).served(0, 0.0);
            assert!(served > 0.99, "{slowest} s, seed {seed}: {served}");
        }
    }
}
