//! Situations in which a service collapses without the protection.

use bellwether_core::shed::Priority;

use super::situation::{Clients, Situation, about, fixed, varying};
use crate::play::exponential;

const SEEDS: u64 = 3;
/// Time at which the trouble begins, after ordinary traffic.
const ONSET: f64 = 10.0;

/// A service that runs at 70 % of its capacity until `onset`, and at `load` from then on.
#[derive(Clone, Copy, Debug)]
struct Shape {
    proxies: usize,
    servers: usize,
    workers: usize,
    work: f64,
}

impl Shape {
    const SMALL: Self = Self {
        proxies: 1,
        servers: 1,
        workers: 4,
        work: 0.1,
    };

    /// The large services are expensive to simulate, so each of them has only one number of proxies.
    fn all() -> impl Iterator<Item = Self> {
        let shapes = [
            (1, 1, 2, 0.1),
            (3, 1, 2, 0.1),
            (1, 2, 2, 0.3),
            (3, 2, 2, 0.3),
            (1, 1, 4, 0.02),
            (3, 1, 32, 0.3),
            (3, 2, 32, 0.2),
        ];
        shapes.into_iter().map(|(proxies, servers, workers, work)| Self {
            proxies,
            servers,
            workers,
            work,
        })
    }

    fn capacity(self) -> f64 {
        (self.servers * self.workers) as f64 / self.work
    }

    /// True if each proxy gets only a few requests a second. It then needs longer to be sure, and so the backlog is larger.
    fn is_sparse(self) -> bool {
        self.capacity() < 5.0 * self.proxies as f64
    }

    /// A large service is expensive to simulate, and its many requests leave little to chance.
    fn seeds(self) -> u64 {
        if self.capacity() < 100.0 { SEEDS } else { 1 }
    }

    fn clients(self, load: f64, onset: f64) -> Clients {
        let rate = varying(move |at, _| self.capacity() * if at < onset { 0.7 } else { load });
        Clients::new(rate, varying(move |_, rng| about(self.work, rng)))
    }

    fn serving(self, clients: Vec<Clients>) -> Situation {
        Situation {
            proxies: self.proxies,
            servers: self.servers,
            ..Situation::new(self.workers, clients)
        }
    }

    /// Checks the share of the capacity that reaches clients from `since` on.
    fn keeps(self, share: f64, since: f64, name: &str, situation: &Situation) {
        let goodput = |is_protected, seed| {
            situation
                .run(is_protected, seed)
                .goodput(&(since..situation.seconds))
                / self.capacity()
        };
        let worst = (0..self.seeds())
            .map(|seed| goodput(true, seed))
            .fold(f64::MAX, f64::min);
        let control = goodput(false, 0);
        println!("{name}, {self:?}: {worst:.2} of the capacity, {control:.2} unprotected");
        assert!(control < 0.5, "{name}, {self:?}: the control keeps {control}");
        assert!(worst >= share, "{name}, {self:?}: {worst} of the capacity");
    }
}

#[test]
fn capacity_reaches_clients_under_lasting_overload() {
    for shape in Shape::all() {
        for load in [1.5, 3.0] {
            let situation = shape.serving(vec![shape.clients(load, ONSET)]);
            let share = if shape.is_sparse() { 0.85 } else { 0.95 };
            shape.keeps(share, ONSET + 20.0, &format!("{load} times"), &situation);
        }
    }
}

#[test]
fn a_service_that_gets_many_writes_is_protected_by_an_explicit_setting() {
    for shape in Shape::all().filter(|shape| shape.proxies == 1 && shape.capacity() < 100.0) {
        for (load, writes, holds_writes) in [(2.0, 0.1, false), (2.0, 0.5, true), (5.0, 1.0, true)] {
            let clients = [("POST", writes), ("GET", 1.0 - writes)].map(|(method, share)| {
                let all = shape.clients(load, ONSET);
                let rate = all.rate.clone();
                Clients {
                    method,
                    rate: varying(move |at, rng| (share * rate(at, rng)).max(1e-9)),
                    ..all
                }
            });
            let situation = Situation {
                holds_writes,
                ..shape.serving(clients.into())
            };
            shape.keeps(
                0.9,
                ONSET + 35.0,
                &format!("{load} times, {writes} writes"),
                &situation,
            );
        }
    }
}

#[test]
fn a_proxy_that_starts_into_an_overload_protects_the_service() {
    for shape in Shape::all() {
        let share = if shape.is_sparse() { 0.65 } else { 0.85 };
        shape.keeps(share, 20.0, "cold", &shape.serving(vec![shape.clients(3.0, 0.0)]));
    }
}

#[test]
fn a_server_that_skips_abandoned_requests_is_protected_too() {
    for shape in Shape::all() {
        let situation = Situation {
            skips_abandoned: true,
            ..shape.serving(vec![shape.clients(1.5, ONSET)])
        };
        shape.keeps(0.9, ONSET + 20.0, "skipping", &situation);
    }
}

#[test]
fn an_overload_that_lasts_for_minutes_does_not_become_normal() {
    for shape in Shape::all().filter(|shape| shape.capacity() < 100.0) {
        let situation = Situation {
            seconds: 600.0,
            ..shape.serving(vec![shape.clients(2.0, ONSET)])
        };
        let share = if shape.is_sparse() { 0.9 } else { 0.95 };
        shape.keeps(share, 300.0, "ten minutes", &situation);
    }
}

#[test]
fn irregular_traffic_is_protected() {
    let large = Shape {
        workers: 32,
        work: 0.3,
        ..Shape::SMALL
    };
    for shape in [Shape::SMALL, large] {
        let usual = shape.clients(2.0, ONSET);
        let variants = [
            (
                "varying work",
                Clients {
                    work: varying(move |_, rng| exponential(shape.work, rng)),
                    ..usual.clone()
                },
            ),
            (
                "varying patience",
                Clients {
                    patience: varying(|_, rng| 1.0 + 4.0 * rng.unit()),
                    ..usual.clone()
                },
            ),
            (
                "short patience",
                Clients {
                    patience: fixed(4.0 * shape.work),
                    ..usual.clone()
                },
            ),
            (
                "no retries",
                Clients {
                    tries: 1,
                    ..usual.clone()
                },
            ),
            (
                "many retries",
                Clients {
                    tries: 5,
                    ..usual.clone()
                },
            ),
            (
                "many clients and paths",
                Clients {
                    paths: 5000,
                    addresses: 0..5000,
                    ..usual.clone()
                },
            ),
            (
                "a few dozen paths",
                Clients {
                    paths: 40,
                    ..usual.clone()
                },
            ),
            (
                "a load that creeps up",
                Clients {
                    rate: varying(move |at, _| shape.capacity() * (0.9 + at / 50.0)),
                    ..usual
                },
            ),
        ];
        for (name, clients) in variants {
            let situation = Situation {
                seconds: 100.0,
                ..shape.serving(vec![clients])
            };
            shape.keeps(0.9, 50.0, name, &situation);
        }
    }
}

#[test]
fn an_overload_is_ended_once_the_patient_clients_give_up_too() {
    let shape = Shape::SMALL;
    let clients = Clients {
        patience: varying(|_, rng| if rng.chance(0.1) { 15.0 } else { 3.0 }),
        ..shape.clients(2.0, ONSET)
    };
    let situation = Situation {
        seconds: 240.0,
        ..shape.serving(vec![clients])
    };
    shape.keeps(0.9, 190.0, "some patient clients", &situation);
}

#[test]
fn a_service_recovers_from_a_stall_that_outlasts_the_first_draining() {
    let shape = Shape::SMALL;
    let clients = Clients {
        work: varying(move |at, rng| {
            about(shape.work, rng)
                + if at < ONSET {
                    0.0
                } else {
                    (ONSET + 90.0 - at).max(0.0)
                }
        }),
        ..shape.clients(0.7, 0.0)
    };
    let situation = Situation {
        seconds: 250.0,
        ..shape.serving(vec![clients])
    };
    for seed in 0..SEEDS {
        let outcome = situation.run(true, seed);
        assert_eq!(outcome.served(0, 160.0), 1.0, "seed {seed}");
    }
}

#[test]
fn health_checks_and_long_polls_do_not_hide_an_overload() {
    let shape = Shape::SMALL;
    let checks = Clients {
        path: "/health",
        needs_worker: false,
        ..Clients::new(fixed(2.0), fixed(0.001))
    };
    let polls = Clients {
        path: "/poll",
        needs_worker: false,
        patience: fixed(60.0),
        ..Clients::new(fixed(2.0), fixed(8.0))
    };
    let situation = shape.serving(vec![shape.clients(2.0, ONSET), checks, polls]);
    shape.keeps(0.95, ONSET + 20.0, "beside checks and polls", &situation);
    assert_eq!(situation.run(true, 0).held[1..3], [0, 0]);
}

#[test]
fn static_files_do_not_hide_an_overload() {
    let shape = Shape::SMALL;
    let files = Clients {
        path: "/static",
        needs_worker: false,
        ..Clients::new(fixed(4.0 * shape.capacity()), fixed(0.002))
    };
    let situation = shape.serving(vec![shape.clients(2.0, ONSET), files]);
    let (outcome, control) = (situation.run(true, 0), situation.run(false, 0));
    assert!(
        outcome.served(0, ONSET + 20.0) > 0.45,
        "half of the pages is the capacity"
    );
    assert_eq!((outcome.held[1], control.served(0, ONSET + 20.0)), (0, 0.0));
}

#[test]
fn a_noisy_caller_is_shed_first() {
    let shape = Shape::SMALL;
    let served = |addresses| {
        let quiet = Clients {
            addresses,
            tries: 1,
            ..shape.clients(0.5, 0.0)
        };
        let noisy = Clients::new(
            varying(|at, _| if at < ONSET { 1e-9 } else { 100.0 }),
            fixed(shape.work),
        );
        shape
            .serving(vec![quiet, noisy])
            .run(true, 0)
            .served(0, ONSET + 25.0)
    };
    assert!(served(1..60) > 0.97);
    assert!(
        served(0..1) < 0.5,
        "the control shares the address of the noisy caller"
    );
}

#[test]
fn traffic_is_normal_soon_after_a_slowdown_and_the_protection_ends() {
    for shape in Shape::all() {
        // A sudden stop could be a cold cache, so the protection engages later, and the backlog is larger.
        for (name, slow, within) in [("slow", 5.0 * shape.work, 10.0), ("frozen", 8.0, 20.0)] {
            let clients = Clients {
                work: varying(move |at, rng| match (ONSET..ONSET + 8.0).contains(&at) {
                    true => slow.min(ONSET + 8.0 - at + shape.work),
                    false => about(shape.work, rng),
                }),
                ..shape.clients(0.7, 0.0)
            };
            let situation = shape.serving(vec![clients]);
            let least = if shape.is_sparse() { 0.97 } else { 0.99 };
            for seed in 0..shape.seeds() {
                let outcome = situation.run(true, seed);
                let served = outcome.served(0, ONSET + 8.0 + within);
                assert!(served >= least, "{name}, {shape:?}, seed {seed}: {served}");
                assert!(
                    outcome.last_engaged < Some(60.0),
                    "{name}, {shape:?}, seed {seed}"
                );
            }
            let control = situation.run(false, 0).served(0, ONSET + 18.0);
            assert!(control < 0.1, "{name}, {shape:?}: the control serves {control}");
        }
    }
}

#[test]
fn a_service_that_stays_slower_delivers_its_new_capacity() {
    let shape = Shape {
        workers: 32,
        work: 1.5,
        ..Shape::SMALL
    };
    // The second slowdown comes while the protection is already engaged.
    for (name, load, slow_from, share) in [
        ("slower", 0.7, ONSET, 0.85),
        ("just too slow", 0.1, ONSET, 0.75),
        ("slower when overloaded", 2.0, 40.0, 0.85),
    ] {
        let clients = Clients::new(
            varying(move |at, _| 320.0 * if at < ONSET { f64::min(load, 0.7) } else { load }),
            varying(move |at, rng| about(if at < slow_from { 0.1 } else { shape.work }, rng)),
        );
        let situation = Situation {
            seconds: 200.0,
            ..shape.serving(vec![clients])
        };
        shape.keeps(share, 130.0, name, &situation);
    }
}

#[test]
fn important_requests_are_served_first() {
    let shape = Shape::SMALL;
    let served = |priority| {
        let important = Clients {
            priority,
            tries: 1,
            ..shape.clients(0.3, 0.0)
        };
        let situation = shape.serving(vec![shape.clients(3.0, ONSET), important]);
        situation.run(true, 0).served(1, 35.0)
    };
    assert!(served(Priority::High) > 0.99);
    assert!(served(Priority::Normal) < 0.5);
}

#[test]
fn an_abandoned_report_that_occupies_all_workers_is_limited_with_the_pages() {
    let pages = Clients {
        addresses: 1..60,
        patience: fixed(2.0),
        ..Clients::new(fixed(10.0), varying(|_, rng| about(0.2, rng)))
    };
    let report = Clients {
        path: "/report",
        patience: fixed(1.0),
        tries: 1,
        ..Clients::new(varying(|at, _| if at < ONSET { 1e-9 } else { 3.0 }), fixed(6.0))
    };
    let situation = Situation {
        servers: 2,
        seconds: 100.0,
        ..Situation::new(4, vec![pages, report])
    };
    let shares = (0..10).map(|seed| situation.run(true, seed).served(0, 40.0));
    let served = shares.sum::<f64>() / 10.0;
    println!("beside a report: {served:.2} of the pages");
    assert!(served > 0.2, "{served}");
    assert_eq!(situation.run(false, 0).served(0, 40.0), 0.0);
}
