//! The service of a world: how it responds to each call, and what happens to its servers.

use std::rc::Rc;
use std::time::Duration;

use super::traffic::{Fate, Traffic};
use super::world::{Difference, Event, Kind, Shutdown, Trouble, World};
use crate::play::Play;
use crate::proxy::Sim;
use crate::settings::Settings;
use crate::world::{Application, Fault, Response, Server};

/// The time of a response that needs no work, such as a cache hit or a refusal.
const AT_ONCE: f64 = 0.001;
/// Time after a restart in which a server is slower than usual.
const WARM_UP: f64 = 8.0;

struct Service {
    world: World,
    fates: Rc<[Fate]>,
    /// For each server, the requests that its quota still allows, and the time of that figure.
    allowances: Vec<(f64, f64)>,
}

impl Service {
    fn is_over_quota(&mut self, server: usize, at: f64) -> bool {
        let Some(quota) = self.world.machines[server].quota else {
            return false;
        };
        let (left, then) = self.allowances[server];
        let left = (left + (at - then) * quota).min(quota.max(5.0));
        self.allowances[server] = (if left < 1.0 { left } else { left - 1.0 }, at);
        left < 1.0
    }

    /// The response of a server that has no trouble beyond being cold.
    fn usual(&self, fate: &Fate, server: usize, at: f64) -> (Response, bool) {
        let World { period, .. } = &self.world;
        let (operation, machine) = (
            &self.world.operations[fate.operation],
            &self.world.machines[server],
        );
        let (mut cached, mut seconds) = (operation.cached, fate.seconds);
        for event in &self.world.events {
            match *event {
                Event::ColdCache if period.contains(&at) => {
                    cached *= (at - period.start) / (period.end - period.start);
                }
                Event::Restarts { down, cold, .. } if operation.kind != Kind::LongPoll => {
                    let age = at - self.world.turn_of(server) - down;
                    if (0.0..WARM_UP).contains(&age) {
                        seconds *= cold - (cold - 1.0) * age / WARM_UP;
                    }
                }
                _ => {}
            }
        }
        let is_cached = fate.cache_luck < cached;
        let seconds = if is_cached {
            AT_ONCE
        } else {
            seconds * machine.slowness
        };
        let status = if fate.item_luck < operation.missing {
            404
        } else {
            200
        };
        let response = Response {
            body: if operation.kind == Kind::Stream {
                2.0 + 10.0 * fate.cache_luck
            } else {
                0.0
            },
            ..Response::correct(status, seconds + machine.distance)
        };
        (response, is_cached || operation.kind == Kind::File)
    }

    /// The response that an event makes of the `usual` one. That `is_local` if the server needs no dependency for it.
    fn apply(
        &self,
        event: Event,
        fate: &Fate,
        server: usize,
        at: f64,
        (usual, is_local): (Response, bool),
    ) -> Response {
        let period = &self.world.period;
        match event {
            Event::Upgrade { servers, difference } => {
                let is_new = server < servers && at >= self.world.turn_of(server);
                match difference {
                    Difference::AddsOptional(operation) if operation == fate.operation && !is_new => {
                        Response::correct(404, AT_ONCE)
                    }
                    Difference::AddsRequired(operation) if operation == fate.operation && !is_new => {
                        Response::wrong(404, AT_ONCE)
                    }
                    Difference::Revokes(crowd, status) if crowd == fate.crowd && at >= period.start => {
                        match is_new {
                            true => Response::correct(status, AT_ONCE),
                            false => Response {
                                is_correct: false,
                                ..usual
                            },
                        }
                    }
                    Difference::Breaks(operation)
                        if operation == fate.operation && is_new && at < period.end =>
                    {
                        Response::wrong(500, usual.head)
                    }
                    _ => usual,
                }
            }
            _ if !period.contains(&at) => usual,
            Event::Dependency {
                operations,
                trouble,
                is_gradual,
            } if !is_local && operations >> (fate.operation % 64) & 1 == 1 => {
                let severity = match is_gradual {
                    true => (at - period.start) / (period.end - period.start),
                    false => 1.0,
                };
                let later = |seconds| Response {
                    head: usual.head + seconds,
                    ..usual
                };
                match trouble {
                    Trouble::Slow(seconds) => later(seconds * severity),
                    // A dependency that fails gradually does so for more and more of the items.
                    _ if fate.item_luck > severity => usual,
                    Trouble::Hangs => later(period.end - at),
                    Trouble::Fails(status) => Response::wrong(status, AT_ONCE),
                }
            }
            Event::Placeholder { is_quick } if server == 0 => {
                Response::wrong(200, if is_quick { AT_ONCE } else { usual.head })
            }
            Event::BadRecords { crowd } if crowd == fate.crowd => Response::wrong(500, usual.head),
            _ => usual,
        }
    }
}

impl Application for Service {
    fn respond(&mut self, call: usize, server: usize, at: f64) -> Response {
        let fate = self.fates[call];
        if self.is_over_quota(server, at) {
            return Response::wrong(429, AT_ONCE);
        }
        let (mut response, is_local) = self.usual(&fate, server, at);
        if let Some(status) = self.world.crowds[fate.crowd].refused_with {
            return Response::correct(status, AT_ONCE);
        }
        for event in &self.world.events {
            response = self.apply(*event, &fate, server, at, (response, is_local));
        }
        response
    }
}

#[derive(Clone, Copy)]
enum Change {
    Fault(usize, Fault),
    Started(usize),
    Listed(usize, bool),
}

impl World {
    /// The times at which a server ends without finishing its requests.
    pub fn abrupt_stops(&self) -> Vec<f64> {
        let changes = self.changes().into_iter();
        changes
            .filter_map(|(at, change)| matches!(change, Change::Fault(_, Fault::Dead)).then_some(at))
            .collect()
    }

    fn changes(&self) -> Vec<(f64, Change)> {
        let (start, end, last) = (self.period.start, self.period.end, self.machines.len() - 1);
        let mut changes = Vec::new();
        for event in &self.events {
            match *event {
                Event::Restarts { shutdown, down, .. } => {
                    for server in 0..=last {
                        let at = self.turn_of(server);
                        changes.extend(match shutdown {
                            Shutdown::Abrupt => [
                                (at, Change::Fault(server, Fault::Dead)),
                                (at + down, Change::Started(server)),
                            ],
                            Shutdown::Graceful => [
                                (at, Change::Fault(server, Fault::Refusing)),
                                (at + down, Change::Started(server)),
                            ],
                            Shutdown::Deregistered => [
                                (at, Change::Listed(server, false)),
                                (at + down, Change::Listed(server, true)),
                            ],
                        });
                    }
                }
                Event::ScaleUp => changes.push((start, Change::Listed(last, true))),
                Event::ScaleDown => changes.push((start, Change::Listed(last, false))),
                Event::Fault { servers, fault } => {
                    for server in 0..servers {
                        changes.extend([
                            (start, Change::Fault(server, fault)),
                            (end, Change::Fault(server, Fault::None)),
                        ]);
                    }
                }
                _ => {}
            }
        }
        changes.sort_by(|a, b| a.0.total_cmp(&b.0));
        changes
    }

    /// Runs the world behind proxies with these settings.
    pub fn run(&self, settings: Settings, traffic: &Traffic, seed: u64) -> Play {
        let server = |index: usize| {
            let is_new = index + 1 == self.machines.len() && self.events.contains(&Event::ScaleUp);
            let mut server = Server::new(Duration::ZERO, !is_new);
            server.workers = self.machines[index].workers;
            server.on_disconnect = self.on_disconnect;
            server
        };
        let service = Service {
            world: self.clone(),
            fates: Rc::clone(&traffic.fates),
            allowances: vec![(f64::MAX, 0.0); self.machines.len()],
        };
        let servers = (0..self.machines.len()).map(server).collect();
        let mut play = Play::new(
            settings,
            servers,
            service,
            (Rc::clone(&traffic.calls), self.length()),
            seed,
        );
        for (at, change) in self.changes() {
            play.run_until(at);
            change.apply(&mut play.sim);
        }
        play.finish();
        play
    }
}

impl Change {
    fn apply(self, sim: &mut Sim) {
        match self {
            Self::Fault(server, fault) => sim.set_fault(server, fault),
            Self::Started(server) => sim.set_fault(server, Fault::None),
            Self::Listed(server, is_listed) => sim.list(server, is_listed),
        }
    }
}
