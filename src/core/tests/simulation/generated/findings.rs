//! Harm that the search has found, each reduced to a small world. A seed would stand for another world as soon as the generator changes.

use bellwether_core::balance::BalancePolicy;

use super::judge::compare;
use super::traffic::Traffic;
use super::world::{Crowd, Difference, Event, Kind, Machine, Operation, Shutdown, Trouble, Url, World};
use crate::settings::{Rule, Settings};
use crate::world::{Fault, OnDisconnect};

pub const READ: Operation = Operation {
    method: "GET",
    url: Url::WithId,
    kind: Kind::Ordinary,
    popularity: 1.0,
    seconds: 0.05,
    is_wide: false,
    cached: 0.0,
    missing: 0.0,
};
pub const HALF_READS: Operation = Operation {
    popularity: 0.5,
    ..READ
};
pub const HALF_WRITES: Operation = Operation {
    method: "POST",
    ..HALF_READS
};

pub const MACHINE: Machine = Machine {
    weight: 1,
    slowness: 1.0,
    distance: 0.0,
    workers: None,
    quota: None,
};

pub const fn crowd(rate: f64) -> Crowd {
    Crowd {
        rate,
        closed_loop: None,
        addresses: 1_000,
        patience: Some(5.0),
        tries: 1,
        only: None,
        refused_with: None,
    }
}

pub fn world(machines: &[Machine], operations: &[Operation], rate: f64, event: Event) -> World {
    World {
        proxies: 1,
        zones: 1,
        policy: BalancePolicy::default(),
        has_health_checks: false,
        has_authorization: true,
        machines: machines.to_vec(),
        on_disconnect: OnDisconnect::Continues,
        operations: operations.to_vec(),
        crowds: vec![crowd(rate)],
        period: 15.0..45.0,
        events: vec![event],
    }
}

const fn first_server(difference: Difference) -> Event {
    Event::Upgrade {
        servers: 1,
        difference,
    }
}

const fn restarts(shutdown: Shutdown) -> Event {
    Event::Restarts {
        shutdown,
        down: 0.5,
        cold: 1.0,
    }
}

#[track_caller]
fn assert_harmless(world: &World) {
    if let Some(harm) = compare(world, &world.defaults(), 0).harms.first() {
        panic!("{harm}\n{world}");
    }
}

/// The share of all calls that wait for a worker for more than 300 ms, in a world where nothing happens.
fn delayed_share(machines: &[Machine], operations: &[Operation], rate: f64, policy: BalancePolicy) -> f64 {
    let world = World {
        policy,
        events: Vec::new(),
        ..world(machines, operations, rate, Event::ColdCache)
    };
    let (mut delayed, mut all) = (0_u32, 0_u32);
    for seed in 0..10 {
        let traffic = Traffic::draw(&world, seed);
        for visit in world.run(world.defaults(), &traffic, seed).visits {
            let work = traffic.fates[visit.call].seconds * machines[0].slowness;
            delayed += u32::from(!visit.last.is_correct || visit.ended - visit.began > work + 0.3);
            all += 1;
        }
    }
    f64::from(delayed) / f64::from(all)
}

/// The plain proxy takes turns, and is no good measure where that is the wrong thing to do.
#[track_caller]
fn assert_nearly_as_quick_as_least_request(machines: &[Machine], operations: &[Operation], rate: f64) {
    let [ours, least, turns] = [
        BalancePolicy::PeakEwma,
        BalancePolicy::LeastRequest,
        BalancePolicy::RoundRobin,
    ]
    .map(|policy| delayed_share(machines, operations, rate, policy));
    assert!(
        ours < least + (turns - least) / 3.0,
        "{ours:.3}, against {least:.3} and {turns:.3}"
    );
}

#[test]
fn a_larger_or_faster_server_relieves_a_majority_that_is_overloaded() {
    let machine = |workers, slowness| Machine {
        workers: Some(workers),
        slowness,
        ..MACHINE
    };
    for (small, large, seconds, rate) in [
        (machine(1, 1.0), machine(8, 1.0), 0.2, 18.0),
        (machine(2, 3.0), machine(2, 1.0), 0.12, 18.0),
        (machine(2, 20.0), machine(2, 1.0), 0.03, 12.0),
        (machine(1, 1.0), machine(8, 1.0), 0.02, 180.0),
    ] {
        assert_nearly_as_quick_as_least_request(
            &[small, small, large],
            &[Operation { seconds, ..READ }],
            rate,
        );
    }
}

#[test]
fn pages_avoid_a_server_whose_only_worker_is_writing_a_report() {
    let machine = Machine {
        workers: Some(1),
        ..MACHINE
    };
    let operations = [(0.95, 0.03), (0.05, 1.5)].map(|(popularity, seconds)| Operation {
        popularity,
        seconds,
        ..READ
    });
    assert_nearly_as_quick_as_least_request(&[machine; 3], &operations, 12.0);
    assert_nearly_as_quick_as_least_request(&[machine; 2], &operations, 6.0);
}

#[test]
fn a_canary_with_a_new_operation_gets_only_its_share() {
    let machines = [MACHINE, Machine { weight: 9, ..MACHINE }];
    for policy in [BalancePolicy::RoundRobin, BalancePolicy::PeakEwma] {
        let world = world(
            &machines,
            &[HALF_READS, HALF_WRITES],
            30.0,
            first_server(Difference::AddsOptional(0)),
        );
        assert_harmless(&World { policy, ..world });
    }
}

#[test]
fn the_first_upgraded_server_is_not_overloaded() {
    let machines = [Machine {
        workers: Some(4),
        ..MACHINE
    }; 2];
    let operations = [
        Operation {
            seconds: 0.001,
            ..HALF_READS
        },
        Operation {
            seconds: 0.6,
            ..HALF_WRITES
        },
    ];
    assert_harmless(&world(
        &machines,
        &operations,
        16.0,
        first_server(Difference::AddsOptional(0)),
    ));
}

#[test]
fn a_server_that_lacks_a_write_gets_only_its_share_of_the_reads() {
    let upgrade = Event::Upgrade {
        servers: 2,
        difference: Difference::AddsRequired(1),
    };
    assert_harmless(&world(&[MACHINE; 3], &[HALF_READS, HALF_WRITES], 30.0, upgrade));
}

#[test]
fn a_placeholder_does_not_displace_the_servers_that_work() {
    let lookups = [Operation { missing: 0.4, ..READ }];
    assert_harmless(&world(
        &[MACHINE; 2],
        &lookups,
        30.0,
        Event::Placeholder { is_quick: false },
    ));
    assert_harmless(&world(
        &[MACHINE; 3],
        &[READ],
        30.0,
        Event::Placeholder { is_quick: true },
    ));
}

#[test]
fn a_revoked_key_works_no_more_often_than_with_round_robin() {
    for (size, refusing, status) in [(2, 1, 401), (3, 1, 401), (4, 3, 401), (4, 3, 429)] {
        let upgrade = Event::Upgrade {
            servers: refusing,
            difference: Difference::Revokes(0, status),
        };
        let mut world = world(&vec![MACHINE; size], &[READ], 30.0, upgrade);
        world.crowds.push(crowd(0.5));
        // The default balancer avoids an endpoint that throttles, which is a known trade-off.
        if status == 429 {
            world.policy = BalancePolicy::RoundRobin;
        }
        assert_harmless(&world);
    }
}

#[test]
fn an_abrupt_restart_loses_no_read() {
    for url in [Url::WithId, Url::WithQuery, Url::WithName] {
        let reads = [Operation {
            url,
            seconds: 0.5,
            ..READ
        }];
        let mut world = world(&[MACHINE; 2], &reads, 6.0, restarts(Shutdown::Abrupt));
        // With several proxies, more requests are the only one that their proxy has at a server.
        world.proxies = 3;
        assert_harmless(&world);
    }
}

#[test]
fn similar_servers_stay_within_their_quotas() {
    let machines = [0.75, 1.0, 1.25].map(|slowness| Machine {
        slowness,
        quota: Some(6.0),
        ..MACHINE
    });
    assert_harmless(&world(
        &machines,
        &[Operation {
            seconds: 0.02,
            ..READ
        }],
        12.0,
        Event::ColdCache,
    ));
}

#[test]
fn a_restarted_server_does_not_stay_out_until_its_first_stream_ends() {
    let streams = [Operation {
        kind: Kind::Stream,
        ..READ
    }];
    let world = world(&[MACHINE; 2], &streams, 70.0, restarts(Shutdown::Graceful));
    // The server is down for half a second, and the next test connection follows within one more.
    let soon = world.turn_of(0) + 1.6..world.turn_of(0) + 2.4;
    for seed in 0..5 {
        let play = world.run(world.defaults(), &Traffic::draw(&world, seed), seed);
        let visits = play.visits.iter().filter(|visit| soon.contains(&visit.began));
        let served = visits
            .filter(|visit| visit.last.response == Some((0, 200)))
            .count();
        assert!(served >= 8, "{served} of about 56 streams, with seed {seed}");
    }
}

#[test]
fn a_server_whose_restart_breaks_many_requests_returns_as_soon_as_it_is_back() {
    let machines = [Machine {
        quota: Some(65.0),
        ..MACHINE
    }; 2];
    let writes = [Operation {
        method: "POST",
        seconds: 0.3,
        ..READ
    }];
    assert_harmless(&world(&machines, &writes, 100.0, restarts(Shutdown::Abrupt)));
}

#[test]
fn a_slow_new_operation_is_no_hang_although_the_old_version_rejects_it_at_once() {
    let operations = [
        Operation {
            seconds: 2.0,
            ..HALF_READS
        },
        HALF_WRITES,
    ];
    let mut world = world(
        &[MACHINE; 2],
        &operations,
        30.0,
        first_server(Difference::AddsRequired(0)),
    );
    world.policy = BalancePolicy::RoundRobin;
    assert_harmless(&world);
}

#[test]
fn failures_that_begin_everywhere_do_not_send_all_traffic_to_a_canary() {
    let machine = |weight: u32| Machine {
        weight,
        quota: Some(18.0 * f64::from(weight)),
        ..MACHINE
    };
    let page = Operation {
        seconds: 0.5,
        is_wide: true,
        ..READ
    };
    let world = World {
        crowds: vec![crowd(30.0), crowd(95.0)],
        ..world(
            &[machine(1), machine(9)],
            &[page],
            0.0,
            Event::BadRecords { crowd: 1 },
        )
    };
    assert_harmless(&world);
}

#[test]
fn a_slow_dependency_of_all_servers_is_not_taken_for_a_hang_of_one() {
    let slow = Event::Dependency {
        operations: 1,
        trouble: Trouble::Slow(8.8),
        is_gradual: false,
    };
    let operations = [0.9, 0.1].map(|popularity| Operation {
        popularity,
        url: Url::Plain,
        ..READ
    });
    let mut world = world(&[MACHINE; 3], &operations, 80.0, slow);
    world.crowds[0].patience = Some(10.0);
    world.period = 20.0..28.0;
    assert_harmless(&world);
}

/// The comparison must notice when a safeguard is taken away.
#[test]
fn a_release_that_breaks_one_page_takes_no_capacity_from_the_others() {
    let busy = Machine {
        workers: Some(3),
        ..MACHINE
    };
    let operation = |popularity, method| Operation {
        method,
        popularity,
        seconds: 0.2,
        ..READ
    };
    let operations = [
        operation(0.3, "GET"),
        operation(0.5, "GET"),
        operation(0.2, "POST"),
    ];
    for policy in [BalancePolicy::PeakEwma, BalancePolicy::RoundRobin] {
        assert_harmless(&World {
            policy,
            ..world(&[busy; 2], &operations, 19.0, first_server(Difference::Breaks(0)))
        });
    }
}

#[test]
fn a_client_cannot_get_around_the_servers_that_limit_it() {
    assert_harmless(&World {
        crowds: vec![crowd(30.0); 2],
        ..world(
            &[MACHINE; 3],
            &[READ],
            0.0,
            first_server(Difference::Revokes(0, 429)),
        )
    });
}

#[test]
fn the_last_of_three_servers_delivers_most_of_its_capacity() {
    for (workers, seconds, patience) in [
        (1, 0.25, 2.0),
        (1, 0.25, 3.0),
        (2, 0.5, 3.0),
        (2, 0.5, 5.0),
        (4, 1.0, 5.0),
    ] {
        let machine = Machine {
            workers: Some(workers),
            ..MACHINE
        };
        let two_die = Event::Fault {
            servers: 2,
            fault: Fault::Dead,
        };
        let world = World {
            period: 15.0..105.0,
            crowds: vec![Crowd {
                patience: Some(patience),
                ..crowd(8.0)
            }],
            ..world(&[machine; 3], &[Operation { seconds, ..READ }], 0.0, two_die)
        };
        let served = |seed| {
            let play = world.run(world.defaults(), &Traffic::draw(&world, seed), seed);
            let later = play
                .visits
                .iter()
                .filter(|visit| (45.0..105.0).contains(&visit.began));
            later.filter(|visit| visit.last.is_correct).count()
        };
        let per_second = (0..5).map(served).sum::<usize>() as f64 / 5.0 / 60.0;
        assert!(
            per_second >= 2.8,
            "{per_second:.1} of 4, with {workers} workers and {patience} s"
        );
    }
}

#[test]
fn without_its_safeguard_a_protection_does_harm() {
    let quick_errors = world(
        &[MACHINE; 2],
        &[
            Operation {
                popularity: 0.95,
                ..READ
            },
            Operation {
                popularity: 0.05,
                seconds: 0.001,
                ..READ
            },
        ],
        30.0,
        first_server(Difference::AddsRequired(0)),
    );

    let slow_checks = Event::Fault {
        servers: 3,
        fault: Fault::SlowChecks,
    };
    let mut slow_checks = world(
        &[Machine {
            workers: Some(1),
            ..MACHINE
        }; 3],
        &[READ],
        27.0,
        slow_checks,
    );
    slow_checks.has_health_checks = true;

    for (world, rule) in [
        (quick_errors, Rule::QuickErrors),
        (slow_checks, Rule::LastOneGoes),
    ] {
        assert_harmless(&world);
        let without = Settings {
            without: Some(rule),
            ..world.defaults()
        };
        assert!(!compare(&world, &without, 0).harms.is_empty(), "{rule:?}");
    }
}
