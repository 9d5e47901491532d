//! Clients that make a given list of calls, so that different proxies can get the very same requests. All times are in seconds.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bellwether_core::{Moment, Prng};

use crate::client::Order;
use crate::proxy::{Ended, Event, Sim};
use crate::settings::Settings;
use crate::world::{Application, Server};

/// One thing that a client wants, however many requests that takes.
#[derive(Debug, Clone, Copy)]
pub struct Call {
    /// None for a call that only follows another.
    pub at: Option<f64>,
    pub order: Order,
    /// The client sends the request this often at most, as long as it gets a server error or no response.
    pub tries: u32,
    /// The call that the same client makes next, and its pause before that. A closed loop is a ring of calls.
    pub then: Option<(usize, f64)>,
}

impl Call {
    pub const fn new(at: f64, order: Order) -> Self {
        Self {
            at: Some(at),
            order,
            tries: 1,
            then: None,
        }
    }
}

pub fn exponential(mean: f64, rng: &mut Prng) -> f64 {
    -mean * (1.0 - rng.unit()).ln()
}

/// The times at which clients come that do not know of each other, at `rate` per second on average.
pub fn arrivals(rate: f64, during: Range<f64>, rng: &mut Prng) -> Vec<f64> {
    let mut times = Vec::new();
    let mut at = during.start + exponential(1.0 / rate, rng);
    while at < during.end {
        times.push(at);
        at += exponential(1.0 / rate, rng);
    }
    times
}

/// A part of a path for each number. It has no digits, which the proxy would take for an ID.
pub fn word(mut number: u32) -> String {
    let mut word = String::new();
    loop {
        word.push(char::from(b'a' + (number % 26) as u8));
        number /= 26;
        if number == 0 {
            return word;
        }
    }
}

/// What a client got for a call, after all its tries.
#[derive(Debug, Clone, Copy)]
pub struct Visit {
    pub call: usize,
    pub began: f64,
    pub ended: f64,
    /// The end of its last request.
    pub last: Ended,
    /// The overload protection has held one of its requests.
    pub was_held: bool,
}

/// A visit that has not ended.
#[derive(Clone, Copy)]
struct Open {
    call: usize,
    began: f64,
    tries: u32,
    was_held: bool,
}

pub struct Play {
    pub sim: Sim,
    pub visits: Vec<Visit>,
    calls: Rc<[Call]>,
    /// The calls that have a time and have yet to be scheduled, the next one last.
    timed: Vec<usize>,
    /// The timed call that is scheduled.
    next_timed: Option<usize>,
    /// No call begins after this.
    length: f64,
    /// The visit of each request.
    requests: Vec<Open>,
    open: usize,
    /// Chooses a proxy for each request.
    rng: Prng,
}

impl Play {
    pub fn new(
        settings: Settings,
        servers: Vec<Server>,
        application: impl Application + 'static,
        (calls, length): (Rc<[Call]>, f64),
        seed: u64,
    ) -> Self {
        let mut sim = Sim::new(settings, servers, Prng::new(seed), 0);
        sim.application = Some(Box::new(application));
        sim.start();
        let mut timed: Vec<usize> = (0..calls.len())
            .filter(|call| calls[*call].at.is_some())
            .collect();
        timed.sort_by(|a, b| {
            calls[*b]
                .at
                .partial_cmp(&calls[*a].at)
                .expect("times are numbers")
        });
        let mut play = Self {
            sim,
            visits: Vec::with_capacity(calls.len()),
            calls,
            timed,
            next_timed: None,
            length,
            requests: Vec::new(),
            open: 0,
            rng: Prng::new(!seed),
        };
        play.schedule_next_timed();
        play
    }

    fn now(&self) -> f64 {
        self.sim.now.since(Moment::ZERO).as_secs_f64()
    }

    fn schedule(&mut self, at: f64, event: Event) {
        let after = Duration::from_secs_f64((at - self.now()).max(0.0));
        self.sim.schedule(after, event);
    }

    fn schedule_next_timed(&mut self) {
        self.next_timed = self.timed.pop();
        if let Some(call) = self.next_timed {
            self.schedule(
                self.calls[call].at.expect("it is timed"),
                Event::Call(call as u32),
            );
        }
    }

    /// Lets time pass, so that the caller can then change the world.
    pub fn run_until(&mut self, second: f64) {
        self.schedule(second, Event::Nemesis);
        while self.step() {}
    }

    /// Runs until the last client has its response or has given up.
    pub fn finish(&mut self) {
        self.run_until(self.length);
        while self.open > 0 {
            self.step();
        }
    }

    /// Handles one event of the clients. False if it was the end of [`Play::run_until`].
    fn step(&mut self) -> bool {
        match self.sim.advance().expect("the timers of the proxies go on") {
            Event::Call(call) => self.begin(call as usize),
            Event::Ended => {
                while let Some(ended) = self.sim.ended.pop_front() {
                    self.end(ended);
                }
            }
            _ => return false,
        }
        true
    }

    fn begin(&mut self, call: usize) {
        if self.next_timed == Some(call) {
            self.schedule_next_timed();
        }
        if self.now() < self.length {
            self.open += 1;
            self.request(Open {
                call,
                began: self.now(),
                tries: 1,
                was_held: false,
            });
        }
    }

    fn request(&mut self, visit: Open) {
        assert_eq!(
            self.requests.len(),
            self.sim.next_request() as usize,
            "all requests are ours"
        );
        self.requests.push(visit);
        self.sim
            .enter(self.rng.below(self.sim.settings.proxies as u32) as usize);
        self.sim.begin(&Order {
            call: Some(visit.call as u32),
            ..self.calls[visit.call].order
        });
    }

    fn end(&mut self, last: Ended) {
        let mut visit = self.requests[last.request as usize];
        visit.was_held |= last.was_held;
        let Call { tries, then, .. } = self.calls[visit.call];
        if visit.tries < tries && last.response.is_none_or(|(_, status)| status >= 500) {
            visit.tries += 1;
            return self.request(visit);
        }
        self.open -= 1;
        self.visits.push(Visit {
            call: visit.call,
            began: visit.began,
            ended: self.now(),
            last,
            was_held: visit.was_held,
        });
        if let Some((next, pause)) = then {
            self.schedule(self.now() + pause, Event::Call(next as u32));
        }
    }
}
