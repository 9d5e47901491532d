//! Draws a world from a seed.
//!
//! Each world first decides which features it has at all, so that a feature is absent from most worlds and dominates some. If every
//! world had a little of everything, the unusual combinations would never come up. Nothing here may be written for one known fault.

use bellwether_core::Prng;
use bellwether_core::balance::BalancePolicy;

use super::world::{Crowd, Difference, Event, Kind, Machine, Operation, Shutdown, Trouble, Url, World};
use crate::settings::of;
use crate::world::{Fault, OnDisconnect};

pub fn between(rng: &mut Prng, least: f64, most: f64) -> f64 {
    least + (most - least) * rng.unit()
}

/// Every order of magnitude is equally likely.
fn spread(rng: &mut Prng, least: f64, most: f64) -> f64 {
    // Rounding keeps the description of a world readable.
    (1e4 * least * (most / least).powf(rng.unit())).round() / 1e4
}

/// The share of things that have a feature in this world, which is 0 in most worlds.
fn prevalence(rng: &mut Prng, worlds: f64) -> f64 {
    match rng.chance(worlds) {
        true => *of(rng, &[0.1, 0.3, 0.5, 1.0]),
        false => 0.0,
    }
}

fn index(rng: &mut Prng, count: usize) -> usize {
    rng.below(count as u32) as usize
}

impl World {
    pub fn draw(seed: u64) -> Self {
        let rng = &mut Prng::new(seed).split();
        let start = between(rng, 15.0, 20.0);
        let operations = operations(rng);
        let mut world = Self {
            proxies: *of(rng, &[1, 1, 3]),
            zones: 1,
            // Not drawn, so that each seed keeps its world.
            policy: match seed % 5 {
                0 => BalancePolicy::LeastLoaded,
                _ => BalancePolicy::default(),
            },
            has_health_checks: rng.chance(0.4),
            has_authorization: false,
            machines: Vec::new(),
            on_disconnect: *of(
                rng,
                &[
                    OnDisconnect::Continues,
                    OnDisconnect::Continues,
                    OnDisconnect::SkipsQueued,
                    OnDisconnect::Stops,
                ],
            ),
            crowds: crowds(rng, &operations),
            operations,
            period: start..start + between(rng, 8.0, 30.0),
            events: Vec::new(),
        };
        world.draw_machines(rng);
        world.draw_ordinary_events(rng);
        if rng.chance(0.5) {
            let incident = world.draw_incident(rng);
            world.events.push(incident);
        }
        world.has_authorization = rng.chance(0.7);
        world
    }

    fn draw_machines(&mut self, rng: &mut Prng) {
        let count = *of(rng, &[1, 2, 2, 2, 2, 3, 3, 3, 4, 4, 5, 6, 7, 8]);
        let weights: Vec<u32> = match rng.below(8) {
            0 => (0..count).map(|_| 1 + rng.below(4)).collect(),
            1 => (0..count).map(|server| if server == 0 { 1 } else { 9 }).collect(),
            _ => vec![1; count],
        };
        // Weights in a file make round robin the default, whereas weights from service discovery do not.
        let are_configured = weights.iter().any(|weight| *weight != weights[0]) && rng.chance(0.6);
        if are_configured || rng.chance(0.1) {
            self.policy = BalancePolicy::RoundRobin;
        }
        let rate: f64 = self.crowds.iter().map(|crowd| crowd.rate).sum();
        let work = |crowd: &Crowd| crowd.rate * self.mean_seconds(crowd, |kind| kind == Kind::Ordinary);
        let busy_workers: f64 = self.crowds.iter().map(work).sum();
        let utilisation = rng.chance(0.5).then(|| between(rng, 0.1, 0.75));
        let use_of_quota = rng.chance(0.15).then(|| between(rng, 0.4, 0.8));
        let (slowest, farthest) = (*of(rng, &[1.0, 1.0, 1.7]), *of(rng, &[0.0, 0.0, 0.003]));
        let total: u32 = weights.iter().sum();
        let machine = |weight: &u32| {
            let share = f64::from(*weight) / f64::from(total);
            let slowness = between(rng, 1.0, slowest);
            Machine {
                weight: *weight,
                slowness,
                distance: between(rng, 0.0, farthest),
                workers: utilisation
                    .map(|utilisation| (busy_workers * share * slowness / utilisation) as usize + 1),
                quota: use_of_quota.map(|used| rate * share / used),
            }
        };
        self.machines = weights.iter().map(machine).collect();
    }

    fn draw_ordinary_events(&mut self, rng: &mut Prng) {
        let servers = self.machines.len();
        if rng.chance(0.25) {
            self.events.push(Event::Restarts {
                shutdown: *of(
                    rng,
                    &[
                        Shutdown::Abrupt,
                        Shutdown::Abrupt,
                        Shutdown::Graceful,
                        Shutdown::Deregistered,
                    ],
                ),
                down: spread(rng, 0.2, 5.0).min(0.8 * self.turn_length()),
                cold: *of(rng, &[1.0, 1.0, 2.0, 5.0]),
            });
        } else if servers > 1 && rng.chance(0.12) {
            self.events.push(*of(rng, &[Event::ScaleUp, Event::ScaleDown]));
        }
        if rng.chance(0.3) {
            let operation = index(rng, self.operations.len().min(3));
            let crowd = index(rng, self.crowds.len());
            let differences = [
                Difference::AddsOptional(operation),
                Difference::AddsRequired(operation),
                Difference::Revokes(crowd, *of(rng, &[401, 401, 429])),
                Difference::Breaks(operation),
            ];
            self.events.push(Event::Upgrade {
                servers: 1 + index(rng, servers),
                difference: *of(rng, &differences),
            });
        }
        if rng.chance(0.1) {
            self.events.push(Event::Burst {
                factor: spread(rng, 2.0, 10.0),
                seconds: spread(rng, 0.3, 3.0),
            });
        }
        if rng.chance(0.1) {
            self.events.push(Event::ColdCache);
        }
    }

    fn draw_incident(&self, rng: &mut Prng) -> Event {
        match rng.below(20) {
            0..7 => {
                let troubles = [
                    Trouble::Slow(spread(rng, 0.1, 10.0)),
                    Trouble::Slow(spread(rng, 1.0, 5.0)),
                    Trouble::Hangs,
                    Trouble::Fails(*of(rng, &[500, 503])),
                ];
                let share = *of(rng, &[0.1, 0.5, 0.85, 1.0]);
                let some = (0..64).fold(0, |bits, bit| bits | u64::from(rng.chance(share)) << bit);
                Event::Dependency {
                    operations: *of(rng, &[some, some, some, 1, 2]),
                    trouble: *of(rng, &troubles),
                    is_gradual: rng.chance(0.3),
                }
            }
            7..9 => Event::Overload {
                factor: spread(rng, 1.5, 4.0),
            },
            9..17 => {
                let further = [
                    Fault::QuickErrors(*of(rng, &[401, 404, 429, 500, 503])),
                    Fault::QuickErrors(404),
                    Fault::HangsInPart(30),
                    Fault::Unavailable,
                    Fault::SlowChecks,
                ];
                let (all, some) = (self.machines.len(), 1 + index(rng, self.machines.len()));
                Event::Fault {
                    servers: *of(rng, &[1, 1, 1, some, all]),
                    fault: if rng.chance(0.3) {
                        *of(rng, &further)
                    } else {
                        Fault::draw(rng)
                    },
                }
            }
            17 => Event::Placeholder {
                is_quick: rng.chance(0.5),
            },
            18 => Event::BadRecords {
                crowd: index(rng, self.crowds.len()),
            },
            _ => Event::Calm,
        }
    }
}

fn operations(rng: &mut Prng) -> Vec<Operation> {
    let most = *of(rng, &[4.0, 12.0, 201.0]);
    let count = spread(rng, 1.0, most) as usize;
    let skew = between(rng, 0.3, 1.5);
    let (usual, variety) = (spread(rng, 0.001, 1.0), *of(rng, &[1.0, 3.0, 10.0]));
    let (writes, wide) = (prevalence(rng, 0.7), prevalence(rng, 0.4));
    let (cached, missing) = (prevalence(rng, 0.25), prevalence(rng, 0.3));
    let unusual_kind = *of(rng, &[Kind::File, Kind::File, Kind::LongPoll, Kind::Stream]);
    let unusual = prevalence(rng, 0.3);
    let urls: &[Url] = match rng.below(4) {
        0 => &[Url::Plain],
        1 => &[Url::Plain, Url::WithId, Url::WithQuery, Url::WithName],
        _ => &[Url::Plain, Url::WithId, Url::WithId, Url::WithQuery],
    };
    let weight = |rank: usize| ((rank + 1) as f64).powf(-skew);
    let total: f64 = (0..count).map(weight).sum();
    let operation = |rank| {
        let kind = if rng.chance(unusual) {
            unusual_kind
        } else {
            Kind::Ordinary
        };
        let is_write = matches!(kind, Kind::Ordinary | Kind::Stream) && rng.chance(writes);
        let mut share_if = |prevalence, most| match rng.chance(prevalence) && kind == Kind::Ordinary {
            true => between(rng, 0.05, most),
            false => 0.0,
        };
        Operation {
            cached: share_if(cached, 0.9),
            missing: share_if(missing, 0.9),
            method: if is_write { "POST" } else { "GET" },
            url: *of(rng, urls),
            kind,
            popularity: weight(rank) / total,
            seconds: match kind {
                Kind::File => 0.001,
                Kind::LongPoll => spread(rng, 2.0, 10.0),
                Kind::Ordinary | Kind::Stream => (usual * spread(rng, 1.0 / variety, variety)).max(0.001),
            },
            is_wide: kind == Kind::LongPoll || rng.chance(wide),
        }
    };
    (0..count).map(operation).collect()
}

fn crowds(rng: &mut Prng, operations: &[Operation]) -> Vec<Crowd> {
    // From 1 to 1,000. The busiest worlds are drawn least often, because they take the longest to run.
    let rate = 1000_f64.powf(f64::midpoint(rng.unit(), rng.unit()).powf(1.25));
    let count = *of(rng, &[1, 2, 2, 3]);
    let weights: Vec<f64> = (0..count).map(|_| spread(rng, 1.0, 20.0)).collect();
    let total: f64 = weights.iter().sum();
    let (looping, retrying) = (prevalence(rng, 0.3), prevalence(rng, 0.5));
    let crowd = |(index, weight): (usize, &f64)| {
        let only = (index > 0 && rng.chance(0.3)).then(|| rng.below(operations.len().min(3) as u32) as usize);
        // Clients usually allow for the time that their operation takes.
        let least = 3.0 * operations[only.unwrap_or(0)].seconds;
        let patience = *of(rng, &[0.3, 0.5, 1.0, 1.0, 3.0, 3.0, 5.0, 10.0, 30.0]);
        Crowd {
            rate: rate * weight / total,
            closed_loop: rng.chance(looping).then(|| *of(rng, &[1, 2, 4, 16, 50])),
            addresses: *of(rng, &[1, 1, 5, 1_000]),
            patience: (rng.chance(0.8) && (patience >= least || rng.chance(0.2))).then_some(patience),
            tries: if rng.chance(retrying) { 2 + rng.below(2) } else { 1 },
            only,
            refused_with: (index > 0 && rng.chance(0.12)).then(|| *of(rng, &[401, 404, 429])),
        }
    };
    weights.iter().enumerate().map(crowd).collect()
}
