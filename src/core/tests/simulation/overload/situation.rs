//! Turns a description of clients and servers into a [`Play`], and measures what the clients got. All times are in seconds.

use std::collections::HashMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bellwether_core::shed::Priority;
use bellwether_core::{Moment, Prng};

use crate::client::Order;
use crate::play::{Call, Play, Visit, arrivals, word};
use crate::settings::Settings;
use crate::world::{Application, OnDisconnect, Response, Server};

/// Time for which a varying rate is taken to be constant.
const RATE_STEP: f64 = 0.05;
/// Time between the end of a looping client's call and its next one.
const LOOP_PAUSE: f64 = 0.001;
const CACHE_HIT: f64 = 0.05;

/// A value that depends on the time and on chance.
pub type Varying = Rc<dyn Fn(f64, &mut Prng) -> f64>;

pub fn varying(value: impl Fn(f64, &mut Prng) -> f64 + 'static) -> Varying {
    Rc::new(value)
}

pub fn fixed(value: f64) -> Varying {
    varying(move |_, _| value)
}

/// Within 30 % of `mean`.
pub fn about(mean: f64, rng: &mut Prng) -> f64 {
    mean * (0.7 + 0.6 * rng.unit())
}

/// Clients that behave alike.
#[derive(Clone)]
pub struct Clients {
    pub rate: Varying,
    pub method: &'static str,
    pub path: &'static str,
    /// Number of different paths below `path`.
    pub paths: u32,
    /// Last parts of their addresses.
    pub addresses: Range<u32>,
    /// Time for which a worker is busy with one of their requests.
    pub work: Varying,
    /// False for requests that a server answers without a worker, as it may answer health checks and long polls.
    pub needs_worker: bool,
    /// True if the work for a call is done only once. Tries that come after it has been finished are answered from a cache.
    pub fills_cache: bool,
    /// Time after which a client gives up a request. It is the same for all tries of a call.
    pub patience: Varying,
    pub tries: u32,
    /// True if a client sends its next request as soon as one has ended.
    pub is_looping: bool,
    pub priority: Priority,
}

impl Clients {
    pub fn new(rate: Varying, work: Varying) -> Self {
        Self {
            rate,
            method: "GET",
            path: "/items",
            paths: 1,
            addresses: 0..1,
            work,
            needs_worker: true,
            fills_cache: false,
            patience: fixed(3.0),
            tries: 2,
            is_looping: false,
            priority: Priority::Normal,
        }
    }

    /// A call that begins at `at`, and has the place `index` in the list of all calls.
    fn call(&self, index: usize, at: f64, rng: &mut Prng) -> Call {
        let target = format!("{}/{}", self.path, word(rng.below(self.paths)));
        let address = self.addresses.start + rng.below(self.addresses.len() as u32);
        let order = Order {
            leaves: Some(Duration::from_secs_f64((self.patience)(at, rng))),
            needs_worker: self.needs_worker,
            priority: self.priority,
            ..Order::new(self.method, &target, address)
        };
        Call {
            tries: self.tries,
            then: self.is_looping.then_some((index, LOOP_PAUSE)),
            ..Call::new(at, order)
        }
    }
}

#[derive(Clone)]
pub struct Situation {
    pub clients: Vec<Clients>,
    pub proxies: usize,
    pub servers: usize,
    /// Workers of each server.
    pub workers: usize,
    /// True if a server skips queued requests whose clients have left, as gRPC servers do.
    pub skips_abandoned: bool,
    /// True for an explicit `overload_protection: true`.
    pub holds_writes: bool,
    pub seconds: f64,
}

impl Situation {
    pub fn new(workers: usize, clients: Vec<Clients>) -> Self {
        Self {
            clients,
            proxies: 1,
            servers: 1,
            workers,
            skips_abandoned: false,
            holds_writes: false,
            seconds: 70.0,
        }
    }

    /// A seed gives the same calls with and without the protection.
    pub fn run(&self, is_protected: bool, seed: u64) -> Outcome {
        let settings = Settings {
            proxies: self.proxies,
            protects_from_overload: is_protected,
            holds_writes: self.holds_writes,
            ..Settings::all_defaults(vec![(1, 0); self.servers])
        };
        let mut rng = Prng::new(seed).split();
        let (calls, kinds) = self.calls(&mut rng);
        let service = Service {
            clients: self.clients.clone(),
            kinds: Rc::clone(&kinds),
            cached_from: HashMap::new(),
            rng,
        };
        let servers = (0..self.servers).map(|_| self.server()).collect();
        let mut play = Play::new(settings, servers, service, (calls, self.seconds), seed);
        play.finish();

        let mut held = vec![0; self.clients.len()];
        for visit in &play.visits {
            held[kinds[visit.call]] += u32::from(visit.was_held);
        }
        let last_engaged = play.sim.last_engaged;
        Outcome {
            visits: play.visits,
            kinds,
            held,
            last_engaged: last_engaged.map(|at| at.since(Moment::ZERO).as_secs_f64()),
        }
    }

    /// All calls, and the kind of clients that makes each of them.
    fn calls(&self, rng: &mut Prng) -> (Rc<[Call]>, Rc<[usize]>) {
        let mut calls = Vec::new();
        let mut kinds = Vec::new();
        for (kind, clients) in self.clients.iter().enumerate() {
            for step in 0..(self.seconds / RATE_STEP) as u32 {
                let start = f64::from(step) * RATE_STEP;
                let rate = (clients.rate)(start, rng);
                for at in arrivals(rate, start..start + RATE_STEP, rng) {
                    calls.push(clients.call(calls.len(), at, rng));
                    kinds.push(kind);
                }
            }
        }
        (calls.into(), kinds.into())
    }

    fn server(&self) -> Server {
        let mut server = Server::new(Duration::ZERO, true);
        server.workers = Some(self.workers);
        if self.skips_abandoned {
            server.on_disconnect = OnDisconnect::SkipsQueued;
        }
        server
    }
}

/// Responds correctly to every request, after the work that its kind of clients causes.
struct Service {
    clients: Vec<Clients>,
    kinds: Rc<[usize]>,
    /// For each call, the time from which its response is in the cache.
    cached_from: HashMap<usize, f64>,
    rng: Prng,
}

impl Application for Service {
    fn respond(&mut self, call: usize, _: usize, at: f64) -> Response {
        let clients = &self.clients[self.kinds[call]];
        let work = (clients.work)(at, &mut self.rng);
        let is_hit = clients.fills_cache && *self.cached_from.entry(call).or_insert(at + work) <= at;
        Response::correct(200, if is_hit { CACHE_HIT } else { work })
    }
}

pub struct Outcome {
    visits: Vec<Visit>,
    /// For each call, the index of its clients in [`Situation::clients`].
    kinds: Rc<[usize]>,
    /// Number of calls that had to wait in a proxy, for each kind of clients.
    pub held: Vec<u32>,
    /// Last time at which the protection of a proxy was engaged.
    pub last_engaged: Option<f64>,
}

impl Outcome {
    /// Responses per second that reached a client.
    pub fn goodput(&self, during: &Range<f64>) -> f64 {
        let served = self
            .visits
            .iter()
            .filter(|visit| visit.last.is_correct && during.contains(&visit.ended));
        served.count() as f64 / (during.end - during.start)
    }

    /// Share of the calls of one kind of clients that were served, among those that began at `since` or later.
    pub fn served(&self, clients: usize, since: f64) -> f64 {
        let visits = self
            .visits
            .iter()
            .filter(|visit| self.kinds[visit.call] == clients && visit.began >= since);
        visits.clone().filter(|visit| visit.last.is_correct).count() as f64 / visits.count() as f64
    }
}
