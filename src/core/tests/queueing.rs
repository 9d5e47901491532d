//! Response times in front of servers with few workers, beside least connections, in virtual time.

#![expect(clippy::unwrap_used, clippy::print_stdout, reason = "tests")]

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use bellwether_core::balance::{BalancePolicy, Balancer, Load, MemberSpec, Members};
use bellwether_core::occupancy::{Occupancy, QUERIED, Recommendations};
use bellwether_core::{AttemptOutcome, Moment, Origin, Prng};

const SERVERS: usize = 8;
const REQUESTS: usize = 80_000;

#[derive(Debug, Clone, Copy)]
struct Service {
    callers: usize,
    workers: usize,
    load: f64,
    /// Mean service time in seconds.
    mean: f64,
    /// Of the logarithm of the service time.
    sigma: f64,
    first_server: Behaviour,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Behaviour {
    Ordinary,
    FailsAtOnce,
    Placeholder,
    DoesNotReport,
    HasTwoWorkers,
}

const fn service(callers: usize, workers: usize, load: f64) -> Service {
    Service {
        callers,
        workers,
        load,
        mean: 0.1,
        sigma: 1.0,
        first_server: Behaviour::Ordinary,
    }
}

struct Caller {
    loads: Vec<Load>,
    balancer: Balancer,
    recommendations: Recommendations,
}

impl Members for Caller {
    fn load(&self, index: usize) -> &Load {
        &self.loads[index]
    }

    fn eligible(&self, _: usize) -> bool {
        true
    }
}

#[derive(Debug)]
struct Outcome {
    p90: f64,
    p99: f64,
    queries_per_request: f64,
    share_of_first: f64,
}

/// Without a policy, callers use least connections, and the server that they have not used for longest among equals.
fn run(service: Service, policy: Option<BalancePolicy>) -> Outcome {
    let keys: Vec<[u8; 1]> = (0..SERVERS as u8).map(|key| [key]).collect();
    let spec = |key| MemberSpec {
        weight: 1,
        priority: 0,
        key,
    };
    let specs: Vec<_> = keys.iter().map(|key| spec(key.as_slice())).collect();
    let caller = |seed| Caller {
        loads: (0..SERVERS).map(|_| Load::new()).collect(),
        balancer: Balancer::new(policy.unwrap_or_default(), &specs, seed),
        recommendations: Recommendations::default(),
    };
    let callers: Vec<_> = (0..service.callers as u64).map(caller).collect();
    let mut servers: Vec<_> = (0..SERVERS).map(|_| Occupancy::default()).collect();
    let mut free_at = vec![vec![Moment::ZERO; service.workers]; SERVERS];
    if service.first_server == Behaviour::HasTwoWorkers {
        free_at[0].truncate(2);
    }
    let mut last_used = vec![[0; SERVERS]; service.callers];
    let behaviour = |server| match server {
        0 => service.first_server,
        _ => Behaviour::Ordinary,
    };
    let (mut traffic, mut rng) = (Prng::new(1), Prng::new(2));
    let (mut now, mut queries) = (Moment::ZERO, 0);
    let (mut sent, mut times) = (Vec::new(), Vec::new());
    let mut running = BinaryHeap::<Reverse<(Moment, usize)>>::new();
    let rate = service.load * (SERVERS * service.workers) as f64 / service.mean;
    for number in 0..REQUESTS {
        now = now.plus(Duration::from_secs_f64(-(1.0 - traffic.unit()).ln() / rate));
        while let Some(&Reverse((end, ended))) = running.peek().filter(|next| next.0.0 <= now) {
            running.pop();
            let (from, server, began, arrival): (usize, usize, Moment, _) = sent[ended];
            servers[server].leave(arrival);
            servers[server].respond(arrival, end);
            let has_failed = behaviour(server) == Behaviour::FailsAtOnce;
            let outcome = match has_failed {
                true => AttemptOutcome::Failure(Origin::Remote),
                false => AttemptOutcome::Success,
            };
            let load = &callers[from].loads[server];
            load.heard(end);
            load.finish(end.since(began), outcome, end);
            load.record_error(has_failed);
            callers[from].recommendations.record(servers[server].report());
        }

        let from = traffic.below(service.callers as u32) as usize;
        let caller = &callers[from];
        let server = match policy {
            None => (0..SERVERS)
                .map(|nth| (nth + from) % SERVERS)
                .min_by_key(|&server| (caller.loads[server].in_flight(), last_used[from][server]))
                .unwrap(),
            Some(BalancePolicy::LeastLoaded) if caller.recommendations.any() => {
                let list = caller.balancer.shortlist(caller, now, &mut rng);
                let reports: Vec<_> = (list.iter().copied())
                    .filter(|server| behaviour(*server) != Behaviour::DoesNotReport)
                    .take(QUERIED)
                    .inspect(|server| caller.recommendations.record(servers[*server].report()))
                    .map(|server| (server, servers[server].report().requests))
                    .collect();
                queries += reports.len();
                (caller.balancer).least_loaded(list[0], &reports, caller, now, &mut rng)
            }
            Some(_) => caller.balancer.pick(caller, None, now, &mut rng).unwrap(),
        };

        let normal =
            (-2.0 * (1.0 - traffic.unit()).ln()).sqrt() * (std::f64::consts::TAU * traffic.unit()).cos();
        let work = match behaviour(server) {
            Behaviour::FailsAtOnce | Behaviour::Placeholder => 0.001,
            _ => service.mean * (service.sigma * (normal - service.sigma / 2.0)).exp(),
        };
        let worker = free_at[server].iter_mut().min().unwrap();
        *worker = now.max(*worker).plus(Duration::from_secs_f64(work));
        running.push(Reverse((*worker, number)));
        times.push(worker.since(now).as_secs_f64());
        sent.push((from, server, now, servers[server].arrive(now)));
        caller.loads[server].begin(now);
        last_used[from][server] = number;
    }
    times.sort_by(f64::total_cmp);
    Outcome {
        p90: times[REQUESTS * 9 / 10],
        p99: times[REQUESTS * 99 / 100],
        queries_per_request: queries as f64 / REQUESTS as f64,
        share_of_first: sent.iter().filter(|request| request.1 == 0).count() as f64 / REQUESTS as f64,
    }
}

fn against_least_connections(service: Service, policy: BalancePolicy) -> f64 {
    let ratio = run(service, Some(policy)).p90 / run(service, None).p90;
    println!("{service:?}, {policy:?}: {ratio:.3}");
    ratio
}

#[test]
fn the_default_matches_least_connections() {
    for sigma in [0.1, 0.5, 1.0, 1.4] {
        for (workers, load) in [(1, 0.7), (2, 0.8), (2, 0.9), (4, 0.9)] {
            let service = Service {
                sigma,
                ..service(1, workers, load)
            };
            assert!(against_least_connections(service, BalancePolicy::PeakEwma) < 1.05);
        }
    }
    assert!(against_least_connections(service(1, 2, 0.9), BalancePolicy::LeastRequest) < 1.05);
    assert!(against_least_connections(service(1, 2, 0.9), BalancePolicy::RoundRobin) > 1.5);
}

#[test]
fn no_long_queue_grows_at_a_server_with_fewer_workers() {
    for (mean, sigma) in [(0.1, 1.0), (1.0, 1.0), (1.0, 0.25)] {
        let service = Service {
            mean,
            sigma,
            first_server: Behaviour::HasTwoWorkers,
            ..service(1, 6, 0.75)
        };
        let (ours, peer) = (run(service, Some(BalancePolicy::PeakEwma)), run(service, None));
        println!("{service:?}: {ours:?} against {peer:?}");
        assert!(ours.p90 < 1.1 * peer.p90 && ours.p99 < 1.15 * peer.p99);
    }
}

#[test]
fn reported_load_halves_the_wait_of_many_callers() {
    for service in [service(30, 2, 0.8), service(30, 1, 0.7)] {
        assert!(against_least_connections(service, BalancePolicy::LeastLoaded) < 0.5);
        assert!(against_least_connections(service, BalancePolicy::PeakEwma) > 0.8);
    }
}

#[test]
fn queries_also_begin_for_steady_or_very_uneven_requests() {
    for (sigma, workers) in [(0.25, 1), (1.4, 3)] {
        let service = Service {
            sigma,
            ..service(12, workers, 0.75)
        };
        assert!(against_least_connections(service, BalancePolicy::LeastLoaded) < 0.8);
    }
    let few_callers = Service {
        sigma: 0.28,
        ..service(8, 2, 0.8)
    };
    assert!(against_least_connections(few_callers, BalancePolicy::LeastLoaded) < 0.9);
}

#[test]
fn nobody_is_queried_where_requests_do_not_wait() {
    for service in [service(30, 16, 0.8), service(30, 16, 0.2), service(30, 2, 0.2)] {
        let outcome = run(service, Some(BalancePolicy::LeastLoaded));
        println!("{outcome:?}");
        assert!(outcome.queries_per_request < 0.1);
    }
}

#[test]
fn a_server_that_only_seems_idle_attracts_no_traffic() {
    for first_server in [
        Behaviour::FailsAtOnce,
        Behaviour::Placeholder,
        Behaviour::DoesNotReport,
    ] {
        for (callers, policy) in [(1, BalancePolicy::PeakEwma), (30, BalancePolicy::LeastLoaded)] {
            let service = Service {
                first_server,
                ..service(callers, 2, 0.7)
            };
            let share = run(service, Some(policy)).share_of_first * SERVERS as f64;
            println!("{first_server:?}, {policy:?}: {share:.2} times its share");
            assert!(share < 1.2);
            assert!(share > 0.8 || first_server != Behaviour::DoesNotReport);
        }
    }
    let control = Service {
        first_server: Behaviour::Placeholder,
        ..service(1, 2, 0.7)
    };
    assert!(run(control, None).share_of_first * SERVERS as f64 > 2.0);
}
