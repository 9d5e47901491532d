//! An attempt at its server: it waits for a worker, occupies it, and may be given up meanwhile.

use std::time::Duration;

use super::{Attempt, Event, Sim};
use crate::client::Order;
use crate::world::{Job, NETWORK, OnDisconnect, Step};

/// Wait for a worker that shows a server with more requests than it can handle.
const LONG_WAIT: Duration = Duration::from_millis(250);

impl Sim {
    /// Sends an attempt to its server.
    pub(super) fn serve(&mut self, server: usize, order: &Order, request: u32, number: u16) {
        let step = self.servers[server].receive(self.now, &mut self.rng);
        self.schedule(
            NETWORK,
            Event::Step {
                request,
                number,
                step,
            },
        );
        if step != Step::Seen {
            return;
        }
        let job = Job {
            proxy: self.proxy.index,
            request,
            number,
            page: order.page,
            call: order.call,
            is_stream: order.is_stream,
            arrived: self.now,
        };
        let known = &mut self.servers[server];
        match known.workers {
            Some(workers) if order.needs_worker && known.running.len() >= workers => {
                known.queue.push_back(job);
            }
            Some(_) if order.needs_worker => self.occupy_worker(server, &job),
            _ => {
                self.work(server, &job);
            }
        }
    }

    /// Begins the work on an attempt, and returns how long it takes. None if the response never ends.
    fn work(&mut self, server: usize, job: &Job) -> Option<Duration> {
        let response = match (&mut self.application, job.call) {
            (Some(application), Some(call)) => {
                application.respond(call as usize, server, self.now.as_nanos() as f64 / 1e9)
            }
            _ => self.servers[server].respond(job.page, self.now, &mut self.rng),
        };
        let plan = self.servers[server].plan(job, response, self.now, &mut self.rng);
        let Job { request, number, .. } = *job;
        self.enter(job.proxy);
        for (after, step) in plan.into_iter().flatten() {
            self.schedule(
                after,
                Event::Step {
                    request,
                    number,
                    step,
                },
            );
        }
        plan.into_iter().flatten().last().map(|(after, _)| after)
    }

    fn occupy_worker(&mut self, server: usize, job: &Job) {
        let Job { request, number, .. } = *job;
        if let Some(length) = self.work(server, job) {
            self.servers[server].running.push((request, number));
            // The worker does not wait for its response to cross the network.
            self.schedule(
                length - NETWORK,
                Event::Worked {
                    server,
                    request,
                    number,
                },
            );
        }
    }

    /// Frees the worker of an attempt, if it still has one, and gives it the next request in the queue.
    pub(super) fn worked(&mut self, server: usize, request: u32, number: u16) {
        self.servers[server]
            .running
            .retain(|running| *running != (request, number));
        while Some(self.servers[server].running.len()) < self.servers[server].workers
            && let Some(job) = self.servers[server].queue.pop_front()
        {
            self.stats.long_waits += u64::from(self.now.since(job.arrived) >= LONG_WAIT);
            let request = self.requests[job.request as usize].as_deref();
            let is_awaited = request.is_some_and(|request| {
                request
                    .attempts
                    .iter()
                    .any(|attempt| attempt.number == job.number)
            });
            if is_awaited || self.servers[server].on_disconnect == OnDisconnect::Continues {
                self.occupy_worker(server, &job);
            }
        }
    }

    /// Tells the server that the proxy no longer waits for an attempt.
    pub(super) fn disconnect(&mut self, attempt: &Attempt) {
        let Attempt {
            server,
            request,
            number,
            ..
        } = *attempt;
        let known = &self.servers[server];
        if known.on_disconnect == OnDisconnect::Stops && known.running.contains(&(request, number)) {
            self.schedule(
                Duration::ZERO,
                Event::Worked {
                    server,
                    request,
                    number,
                },
            );
        }
    }
}
