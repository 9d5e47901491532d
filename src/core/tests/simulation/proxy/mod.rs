//! The proxy: the real policies, wired as the shell wires them, over values instead of sockets.
//!
//! The code here does what the shell does between two decisions: it sends the attempts (`src/proxy/forward/attempts/mod.rs`), forms the
//! result of each (`src/proxy/forward/attempt_guard/mod.rs`), reports it (`src/cluster/outliers.rs`), and collects the opinions for the
//! arbiter. Retries, picking, breakers, ejection, budgets, checks, heartbeats, limits and hedging are those of
//! `bellwether_core`.

mod hang;
mod overload;
mod rejections;
mod request;
mod watch;
mod workers;

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::arbiter::{Arbiter, Availability, AvailabilityChange, Opinion, OpinionSource};
use bellwether_core::balance::{Balancer, Distance, Load, MemberSpec};
use bellwether_core::blame::FIRST_LOOK;
use bellwether_core::breaker::Force;
use bellwether_core::budget::Budget;
use bellwether_core::ejection::{Ejection, Probe};
use bellwether_core::hang::HangWatch;
use bellwether_core::health::{CheckResult, Checks, Initial, Others};
use bellwether_core::heartbeat::{self, Beat, Beats, Received, Sender};
use bellwether_core::hedge::Hedge;
use bellwether_core::last_response::LastResponse;
use bellwether_core::limit::{Places, Seat};
use bellwether_core::outlier::{
    Choice, EjectionDecision, EndpointStats, FailureStage, JudgedEndpoint, OutlierDetector, OutlierVerdict,
    RequestPattern,
};
use bellwether_core::pages::QuickPages;
use bellwether_core::panic::{self, Panic};
use bellwether_core::phi::{Detector, Liveness};
use bellwether_core::pick::{self, Candidates};
use bellwether_core::retry::{RetryState, RetryTarget, RetryVeto};
use bellwether_core::self_health::{Score, SelfMeasurements};
use bellwether_core::slow_start::SlowStart;
use bellwether_core::{AttemptOutcome, Mode, Moment, Prng};

use crate::client::Order;
use crate::invariants::{Exile, Held, Ledger, TICK, Watched};
use crate::settings::{Rule, Settings};
use crate::trace::{Note, Trace};
use crate::world::{Application, Fault, Server, Step};

/// An answer that makes no progress for so long is over.
const IDLE: Duration = Duration::from_secs(5);

/// Everything of one run.
pub struct Sim {
    pub settings: Settings,
    pub trace: RefCell<Trace>,
    pub rng: Prng,
    pub now: Moment,
    pub servers: Vec<Server>,
    pub score: Score,
    pub signs: SelfMeasurements,
    pub stats: Scores,
    /// Decides the responses to the requests that belong to a [`Call`](crate::play::Call).
    pub application: Option<Box<dyn Application>>,
    /// The ends of such requests, which the caller of [`Sim::advance`] has to take.
    pub ended: VecDeque<Ended>,
    /// The proxy whose event is being handled. [`Sim::enter`] exchanges it for one of the others.
    proxy: Box<Proxy>,
    #[expect(
        clippy::vec_box,
        reason = "a proxy is large, and is exchanged with almost every event"
    )]
    other_proxies: Vec<Box<Proxy>>,
    requests: Vec<Option<Box<Request>>>,
    alive: u32,
    queue: BinaryHeap<Reverse<Due>>,
    /// Timers of requests, each with the time at which it enters the queue. Most requests have ended by then, which keeps the
    /// queue short and the simulation fast.
    timers: VecDeque<(Moment, u32, Due)>,
    order: u64,
    /// Counts among the invariants of a gentle world.
    pub gentle_losses: u32,
    /// First attempts by key and server.
    pub homes: BTreeMap<(u64, usize), u32>,
    /// GETs that got no good response: their arrival, and how they ended.
    pub lost: Vec<(Moment, &'static str)>,
    /// Requests that more than one server has executed.
    pub repeated: u32,
    /// Attempts by server.
    pub sent: Vec<u32>,
    /// No clients come after this.
    pub closes: Moment,
    /// Requests with a good response.
    pub served: u64,
    /// Last time at which the overload protection of a proxy was engaged.
    pub last_engaged: Option<Moment>,
    /// Takes what the control of [`Rule::Busy`] keeps from the balancer.
    unread_load: Load,
}

/// What one proxy has learned. Proxies share nothing but the servers.
struct Proxy {
    index: usize,
    endpoints: Vec<Endpoint>,
    balancer: Balancer,
    outlier_detector: OutlierDetector,
    panic: Panic,
    breaker: Option<Watched>,
    budget: Option<(Arc<Budget>, Ledger)>,
    seats: Arc<Places>,
    hedge: Hedge,
    begun: u64,
    hedged: u64,
    pages: QuickPages,
    overload: overload::Overload,
    /// Last time at which an endpoint joined or recovered.
    sign_of_life: Moment,
}

/// The end of a request, as its client sees it.
#[derive(Debug, Clone, Copy)]
pub struct Ended {
    pub request: u32,
    pub how: &'static str,
    /// The server whose response the client got, and its status.
    pub response: Option<(usize, u16)>,
    /// The whole response has arrived, and is the one that the application should give.
    pub is_correct: bool,
    /// The overload protection has made the request wait.
    pub was_held: bool,
}

/// Counts of results.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Scores {
    pub requests: u64,
    pub failed: u64,
    /// Failed requests that reached no endpoint.
    pub unserved: u64,
    pub retries: u64,
    pub ejections: u64,
    pub openings: u64,
    pub probes: u64,
    pub panics: u64,
    pub hedges: u64,
    /// Retries that the budget did not allow.
    pub vetoed: u64,
    /// Ejections that were withheld.
    pub kept: u64,
    /// Attempts that have waited long for a worker.
    pub long_waits: u64,
}

struct Endpoint {
    arbiter: Arbiter,
    ejection: Arc<Ejection>,
    stats: EndpointStats,
    load: Load,
    last_response: LastResponse,
    breaker: Option<RefCell<Watched>>,
    checks: Option<Checks>,
    beats: Beats,
    detector: Detector,
    weight: u32,
    exile: RefCell<Exile>,
    /// Attempts begun and not ended, by the books.
    active: u32,
}

/// Permits of a probe: from each component that waits for its result.
struct Rights {
    ejection: Option<Trial>,
    breaker: Option<Held>,
}

/// Permit to probe an ejected endpoint, with its record.
struct Trial {
    probe: Probe,
    epoch: u64,
    ticket: u64,
}

#[expect(
    clippy::struct_excessive_bools,
    reason = "facts that are true or not on their own"
)]
struct Request {
    order: Order,
    proxy: usize,
    arrived: Moment,
    /// The last attempt was refused a connection.
    was_refused: bool,
    /// The last attempt died with its endpoint.
    is_crash: bool,
    /// A response had begun, and was held back because it was a probe.
    was_read_ahead: bool,
    deadline: Moment,
    hurried: bool,
    permit: Option<Held>,
    seat: Option<Seat<Arc<Places>>>,
    retries: RetryState<'static>,
    /// Endpoint of the next attempt, if that is a retry.
    target: Option<RetryTarget>,
    attempts: Vec<Attempt>,
    last: Last,
    tried: Vec<usize>,
    tries: u16,
    /// A copy may be sent if the answer takes long.
    hedgeable: bool,
    /// The answer goes to the client; nothing is tried again.
    forwarded: bool,
    status: u16,
    veto: Option<RetryVeto>,
    /// Number of servers that have really seen the request.
    seen: u32,
    /// The server of the response that goes to the client, its status, and whether it is correct.
    response: Option<(usize, u16, bool)>,
    admission: overload::Admission,
}

enum Last {
    None,
    Answer(Attempt),
    Failure(&'static str),
}

#[expect(
    clippy::struct_excessive_bools,
    reason = "facts that are true or not on their own"
)]
struct Attempt {
    request: u32,
    number: u16,
    server: usize,
    started: Moment,
    rights: Rights,
    outcome: Option<AttemptOutcome>,
    kind: FailureStage,
    rtt: Option<Duration>,
    sent: bool,
    first: bool,
    /// The request has failed before, after the connection.
    has_failed_before: bool,
    choice: Choice,
    watch: HangWatch,
    may_move: bool,
    /// 0 before the head.
    status: u16,
    is_correct: bool,
    /// Set while the response is yet to be compared with those of other endpoints.
    pattern: Option<RequestPattern>,
    /// The response is a stream, and nothing has followed its head.
    awaits_content: bool,
    /// Its client has left while it waited for the head or the body.
    is_left_waiting: bool,
}

/// An event of the simulation.
#[derive(Debug, Clone, Copy)]
pub enum Event {
    Arrive,
    Step {
        request: u32,
        number: u16,
        step: Step,
    },
    Deadline(u32),
    PerTry {
        request: u32,
        number: u16,
    },
    /// An attempt looks whether its endpoint has fallen silent.
    Look {
        request: u32,
        number: u16,
    },
    Idle {
        request: u32,
        number: u16,
    },
    Leave(u32),
    BackOff(u32),
    Hedge {
        request: u32,
        number: u16,
    },
    Second,
    Check(usize),
    Checked {
        server: usize,
        result: CheckResult,
    },
    Beat(usize),
    /// A worker has finished an attempt, or has noticed that its client left.
    Worked {
        server: usize,
        request: u32,
        number: u16,
    },
    /// The requests that the overload protection holds ask for a slot.
    Admit,
    /// The overload protection may refuse a request that it holds.
    Shed(u32),
    // The events from here on are handled by the caller of [`Sim::advance`].
    Nemesis,
    Heal,
    Call(u32),
    /// A request of a call has ended, and is in [`Sim::ended`].
    Ended,
}

struct Due {
    at: Moment,
    order: u64,
    proxy: usize,
    event: Event,
}

impl PartialEq for Due {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.order) == (other.at, other.order)
    }
}

impl Eq for Due {}

impl PartialOrd for Due {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Due {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.order).cmp(&(other.at, other.order))
    }
}

/// The cluster as one request sees it.
struct View<'a> {
    sim: &'a Sim,
    tried: &'a [usize],
}

impl Candidates for View<'_> {
    type Probe = Rights;
    type Place = ();

    fn count(&self) -> usize {
        self.sim.proxy.endpoints.len()
    }

    fn takes_part(&self, index: usize) -> bool {
        self.sim.proxy.endpoints[index].weight > 0
    }

    fn availability(&self, index: usize) -> Availability {
        self.sim.proxy.endpoints[index].arbiter.availability()
    }

    fn last_response(&self, index: usize) -> &LastResponse {
        &self.sim.proxy.endpoints[index].last_response
    }

    fn load(&self, index: usize) -> &Load {
        &self.sim.proxy.endpoints[index].load
    }

    fn share(&self, index: usize, now: Moment) -> f32 {
        let arbiter = &self.sim.proxy.endpoints[index].arbiter;
        let ramp = self.sim.settings.slow_start.map_or(1.0, |window| {
            if arbiter.entered() == Moment::ZERO {
                1.0
            } else {
                SlowStart { window }.factor(arbiter.entered(), now)
            }
        });
        (ramp * arbiter.factor()).max(0.01)
    }

    fn is_tried(&self, index: usize) -> bool {
        self.tried.contains(&index)
    }

    fn is_full(&self, index: usize) -> bool {
        let most = self.sim.settings.max_in_flight_per_endpoint;
        most.is_some_and(|most| self.sim.proxy.endpoints[index].load.in_flight() >= most)
    }

    fn take(&self, _: usize) -> Option<()> {
        Some(())
    }

    fn panics(&self) -> bool {
        let settings = &self.sim.settings.panic;
        settings.threshold > 0.0 && pick::census(self).is_panic(settings)
    }

    fn may_be_due(&self) -> bool {
        let mut endpoints = self.sim.proxy.endpoints.iter();
        endpoints.any(|endpoint| !endpoint.arbiter.availability().is_available())
    }

    fn try_probe(&self, index: usize, now: Moment, rng: &mut Prng) -> Option<Rights> {
        let endpoint = &self.sim.proxy.endpoints[index];
        let mut rights = Rights {
            ejection: None,
            breaker: None,
        };
        let availability = endpoint.arbiter.availability();
        if availability.is_down_by(OpinionSource::Ejection) {
            let settings = &self.sim.settings.outlier.as_ref()?.ejection;
            let probe = endpoint.ejection.try_probe(settings, now)?;
            let mut exile = endpoint.exile.borrow_mut();
            let ticket = exile.probes(endpoint.ejection.probe_timeout(settings), now);
            let epoch = exile.epoch;
            rights.ejection = Some(Trial { probe, epoch, ticket });
        }
        if availability.is_down_by(OpinionSource::Breaker) {
            let breaker = endpoint.breaker.as_ref()?;
            let held = breaker
                .borrow_mut()
                .admit(now, rng, &mut self.sim.trace.borrow_mut());
            match held {
                Ok(held) => rights.breaker = Some(held),
                Err(_) => {
                    // Its breaker is not ready: the ejection's slot goes back.
                    if let Some(Trial { probe, ticket, .. }) = rights.ejection {
                        drop(probe);
                        endpoint.exile.borrow_mut().released(ticket);
                    }
                    return None;
                }
            }
        }
        Some(rights)
    }

    fn is_failing(&self, index: usize, now: Moment) -> bool {
        self.sim.proxy.endpoints[index].stats.has_just_failed(now)
    }

    fn failures_in_a_row(&self, index: usize) -> u32 {
        self.sim.proxy.endpoints[index].stats.failures_in_a_row()
    }

    fn ejects_as_written(&self) -> bool {
        self.sim.settings.without == Some(Rule::LastOneFails)
    }

    fn tests_silence(&self) -> bool {
        let settings = &self.sim.settings;
        settings.has(Rule::Floor)
            && settings.outlier.is_some_and(|outlier| outlier.mode.enforces())
            && !self.sim.proxy.pages.is_silence_routine(self.sim.now)
    }

    fn try_trial(&self, index: usize, now: Moment) -> Option<Rights> {
        let endpoint = &self.sim.proxy.endpoints[index];
        if !endpoint
            .arbiter
            .availability()
            .is_removed_only_by(OpinionSource::Ejection)
        {
            return None;
        }
        let settings = &self.sim.settings.outlier.as_ref()?.ejection;
        self.before_its_time(index, endpoint.ejection.try_trial(settings, now)?, now)
    }

    fn try_early(&self, index: usize, now: Moment, _: &mut Prng) -> Option<Rights> {
        let settings = &self.sim.settings.outlier.as_ref()?.ejection;
        self.before_its_time(
            index,
            self.sim.proxy.endpoints[index]
                .ejection
                .try_early(settings, now)?,
            now,
        )
    }
}

impl View<'_> {
    fn before_its_time(&self, index: usize, probe: Probe, now: Moment) -> Option<Rights> {
        let endpoint = &self.sim.proxy.endpoints[index];
        let settings = &self.sim.settings.outlier.as_ref()?.ejection;
        let mut exile = endpoint.exile.borrow_mut();
        let ticket = exile.probes_early(endpoint.ejection.probe_timeout(settings), now);
        let epoch = exile.epoch;
        Some(Rights {
            ejection: Some(Trial { probe, epoch, ticket }),
            breaker: None,
        })
    }
}

impl Proxy {
    fn new(index: usize, settings: &Settings, servers: &[Server]) -> Self {
        let keys: Vec<_> = (0..servers.len()).map(|index| index.to_be_bytes()).collect();
        let specs: Vec<_> = keys
            .iter()
            .zip(&settings.members)
            .map(|(key, &(weight, priority))| MemberSpec {
                weight,
                priority,
                key,
            })
            .collect();
        let endpoints = servers
            .iter()
            .zip(&settings.members)
            .enumerate()
            .map(|(index, (server, &(weight, _)))| {
                let arbiter = Arbiter::new(Moment::ZERO);
                if !server.listed {
                    arbiter.set(
                        OpinionSource::Discovery,
                        Opinion::Down,
                        "gone",
                        String::new(),
                        Moment::ZERO,
                    );
                }
                Endpoint {
                    arbiter,
                    ejection: Arc::default(),
                    stats: EndpointStats::new(settings.window()),
                    load: Load::new(),
                    last_response: LastResponse::new(),
                    breaker: settings
                        .endpoint_breaker
                        .clone()
                        .map(|settings| RefCell::new(Watched::new(settings, Some(index)))),
                    checks: settings.checks.map(|_| Checks::new(Initial::Up)),
                    beats: Beats::new(),
                    detector: Detector::new(),
                    weight,
                    exile: RefCell::default(),
                    active: 0,
                }
            })
            .collect();
        let distance = |server: usize| match server * settings.zones / servers.len() == index % settings.zones
        {
            true => Distance::Near,
            false => Distance::Far,
        };
        let distances: Vec<_> = (0..servers.len()).map(distance).collect();
        Self {
            index,
            balancer: Balancer::zoned(
                settings.policy,
                &specs,
                &distances,
                Arc::default,
                1 + index as u64,
            )
            .with_load_bound((!settings.has(Rule::KeysStay)).then_some(1.25)),
            breaker: settings
                .route_breaker
                .clone()
                .map(|settings| Watched::new(settings, None)),
            budget: settings
                .budget
                .map(|settings| (Arc::new(Budget::new(settings.window)), Ledger::new(settings))),
            endpoints,
            outlier_detector: OutlierDetector::new(),
            panic: Panic::new(),
            seats: Arc::default(),
            hedge: Hedge::new(),
            begun: 0,
            hedged: 0,
            pages: QuickPages::default(),
            overload: overload::Overload::default(),
            sign_of_life: Moment::ZERO,
        }
    }
}

impl Sim {
    pub fn new(settings: Settings, servers: Vec<Server>, rng: Prng, tail: usize) -> Self {
        let proxy = |index| Box::new(Proxy::new(index, &settings, &servers));
        Self {
            application: None,
            ended: VecDeque::new(),
            proxy: proxy(0),
            other_proxies: (1..settings.proxies).map(proxy).collect(),
            sent: vec![0; servers.len()],
            settings,
            trace: RefCell::new(Trace::new(tail)),
            rng,
            now: Moment::ZERO,
            servers,
            score: Score::WELL,
            signs: SelfMeasurements::default(),
            stats: Scores::default(),
            requests: Vec::new(),
            alive: 0,
            queue: BinaryHeap::new(),
            timers: VecDeque::new(),
            order: 0,
            gentle_losses: 0,
            homes: BTreeMap::new(),
            lost: Vec::new(),
            repeated: 0,
            closes: Moment::FAR_FUTURE,
            served: 0,
            last_engaged: None,
            unread_load: Load::new(),
        }
    }

    /// Makes this proxy the one that acts, and to which the events belong that are scheduled from now on.
    pub fn enter(&mut self, proxy: usize) {
        if let Some(other) = self.other_proxies.iter_mut().find(|other| other.index == proxy) {
            std::mem::swap(&mut self.proxy, other);
        }
    }

    /// Starts the timers of all proxies.
    pub fn start(&mut self) {
        for proxy in 0..self.settings.proxies {
            self.enter(proxy);
            self.schedule(TICK, Event::Second);
            if let Some(checks) = self.settings.checks {
                for server in 0..self.servers.len() {
                    let first = checks.first_pause(&mut self.rng);
                    self.schedule(first, Event::Check(server));
                }
            }
        }
    }

    pub fn schedule(&mut self, after: Duration, event: Event) {
        self.order += 1;
        let due = Due {
            at: self.now.plus(after),
            order: self.order,
            proxy: self.proxy.index,
            event,
        };
        match event {
            Event::Deadline(request)
            | Event::Leave(request)
            | Event::Look { request, .. }
            | Event::Idle { request, .. }
            | Event::PerTry { request, .. }
                if after >= FIRST_LOOK =>
            {
                self.timers.push_back((self.now.plus(FIRST_LOOK), request, due));
            }
            _ => self.queue.push(Reverse(due)),
        }
    }

    fn next_due(&mut self) -> Option<Due> {
        while let Some((enters, ..)) = self.timers.front()
            && self.queue.peek().is_none_or(|Reverse(next)| *enters <= next.at)
        {
            let (_, request, due) = self.timers.pop_front()?;
            if self.requests[request as usize].is_some() {
                self.queue.push(Reverse(due));
            }
        }
        self.queue.pop().map(|Reverse(due)| due)
    }

    /// The next event that is not the proxy's own; `None` when it is quiet after the last client.
    pub fn advance(&mut self) -> Option<Event> {
        loop {
            if !self.ended.is_empty() {
                return Some(Event::Ended);
            }
            if self.alive == 0 && self.now >= self.closes {
                return None;
            }
            let Due { at, proxy, event, .. } = self.next_due()?;
            self.now = at;
            self.enter(proxy);
            match event {
                Event::Nemesis | Event::Heal | Event::Call(_) | Event::Ended => return Some(event),
                Event::Worked {
                    server,
                    request,
                    number,
                } => self.worked(server, request, number),
                Event::Admit => self.admit_held(),
                Event::Shed(request) => self.shed(request),
                Event::Arrive => self.arrive(),
                Event::Step {
                    request,
                    number,
                    step,
                } => self.step(request, number, step),
                Event::Deadline(request) => self.deadline(request),
                Event::PerTry { request, number } => self.per_try(request, number),
                Event::Look { request, number } => self.look(request, number),
                Event::Idle { request, number } => self.idle(request, number),
                Event::Leave(request) => self.leave(request),
                Event::BackOff(request) => self.again(request),
                Event::Hedge { request, number } => self.hedge(request, number),
                Event::Second => self.second(),
                Event::Check(server) => self.check(server),
                Event::Checked { server, result } => self.checked(server, result),
                Event::Beat(server) => self.beat(server),
            }
        }
    }

    pub fn note(&self, note: Note) {
        self.trace.borrow_mut().note(self.now, note);
    }

    /// Endpoints that outlier detection compares: not those that an operator has taken out.
    fn compared(&self) -> Vec<usize> {
        (0..self.proxy.endpoints.len())
            .filter(|index| {
                let endpoint = &self.proxy.endpoints[*index];
                endpoint.weight > 0 && !panic::is_taken_out(endpoint.arbiter.availability())
            })
            .collect()
    }

    fn members(&self, indices: &[usize]) -> Vec<JudgedEndpoint<'_>> {
        let member = |index: &usize| {
            let endpoint = &self.proxy.endpoints[*index];
            let availability = endpoint.arbiter.availability();
            JudgedEndpoint {
                stats: &endpoint.stats,
                ejection: &endpoint.ejection,
                available: availability.is_available()
                    || availability.is_removed_only_by(OpinionSource::Ejection),
                waiting: endpoint.load.waiting(),
                recent: None,
            }
        };
        indices.iter().map(member).collect()
    }

    fn announce(&mut self, indices: &[usize], verdict: &OutlierVerdict) {
        let server = indices[verdict.index];
        let why = verdict.finding.detector();
        match verdict.ruling {
            EjectionDecision::Ejected(ejected) => {
                self.mind_ejection(server, indices, &verdict.finding);
                self.proxy.endpoints[server].exile.borrow_mut().ejected(&ejected);
                self.stats.ejections += 1;
                let nth = ejected.nth;
                self.note(Note::Ejected { server, nth, why });
            }
            EjectionDecision::WouldEject(_) => {
                let observes = self
                    .settings
                    .outlier
                    .as_ref()
                    .is_some_and(|s| s.mode == Mode::Observe);
                assert!(observes, "only who observes would eject");
                self.note(Note::Kept {
                    server,
                    why: "observed",
                });
            }
            EjectionDecision::Withheld(reason) => {
                self.stats.kept += 1;
                let why = reason.name();
                self.note(Note::Kept { server, why });
            }
        }
        self.sync_ejection(server);
    }

    fn sync_ejection(&mut self, server: usize) {
        let endpoint = &self.proxy.endpoints[server];
        let change = endpoint.arbiter.set_to(OpinionSource::Ejection, self.now, || {
            let out = endpoint.ejection.is_out() && !endpoint.ejection.is_shadow();
            let opinion = if out { Opinion::Down } else { Opinion::Up };
            (opinion, "outlier", String::new())
        });
        if change.is_return() {
            endpoint.load.forget();
            if endpoint.ejection.was_for_silence() {
                endpoint.arbiter.set_warm();
            }
        }
        let out = endpoint.exile.borrow().until.is_some();
        let said = endpoint
            .arbiter
            .availability()
            .is_down_by(OpinionSource::Ejection);
        assert_eq!(out, said, "the arbiter knows who is ejected");
        self.weigh(change);
    }

    /// Draws the consequences for the cluster when an endpoint leaves or returns.
    fn weigh(&mut self, change: AvailabilityChange) {
        if change.is_return() {
            self.proxy.sign_of_life = self.now;
        }
    }

    fn sync_breaker(&self, server: usize) {
        let endpoint = &self.proxy.endpoints[server];
        let Some(breaker) = &endpoint.breaker else { return };
        let refuses = breaker.borrow().refuses();
        if refuses != endpoint.arbiter.availability().is_down_by(OpinionSource::Breaker) {
            let opinion = if refuses { Opinion::Down } else { Opinion::Up };
            endpoint.arbiter.set(
                OpinionSource::Breaker,
                opinion,
                "breaker",
                String::new(),
                self.now,
            );
        }
    }

    fn say(&mut self, server: usize, source: OpinionSource, opinion: Opinion) {
        let change =
            self.proxy.endpoints[server]
                .arbiter
                .set(source, opinion, "sim", String::new(), self.now);
        if change.before != change.after {
            self.note(Note::Said {
                server,
                by: source.name(),
                what: opinion.name(),
            });
        }
        let endpoint = &self.proxy.endpoints[server];
        if change.is_return() {
            endpoint.load.forget();
            endpoint.stats.clear(self.now);
        }
        let passes_again =
            source == OpinionSource::Check && change.before.is_down_by(source) && opinion != Opinion::Down;
        if passes_again && endpoint.ejection.invite(self.now) {
            endpoint.exile.borrow_mut().invited(self.now);
        }
        self.weigh(change);
    }

    /// Everything that happens once a second.
    fn second(&mut self) {
        self.schedule(TICK, Event::Second);
        self.score = self.score.after(&self.signs);
        let (now, mut rng) = (self.now, self.rng.split());
        if let Some(breaker) = &mut self.proxy.breaker {
            breaker.tick(now, self.trace.get_mut());
        }
        for index in 0..self.proxy.endpoints.len() {
            if let Some(breaker) = &self.proxy.endpoints[index].breaker {
                let trace = &mut self.trace.borrow_mut();
                breaker.borrow_mut().tick(now, trace);
            }
            self.sync_breaker(index);
            self.listen(index);
            self.test_connect(index);
        }
        self.sweep(&mut rng);
        self.mind_the_arbiters();
        self.note_overload();
    }

    /// The proxy tries itself whether one makes connections again that was ejected for making none.
    fn test_connect(&self, index: usize) {
        let (endpoint, server) = (&self.proxy.endpoints[index], &self.servers[index]);
        let opens = server.listed && (self.settings.sidecars || server.accepts(self.now));
        let is_needed = self.proxy.endpoints.iter().all(|other| other.ejection.is_out());
        if endpoint.ejection.awaits_test_connect(self.now)
            && endpoint.ejection.test_connected(opens, is_needed, self.now)
        {
            endpoint.exile.borrow_mut().invited(self.now);
        }
    }

    fn sweep(&mut self, rng: &mut Prng) {
        let Some(settings) = &self.settings.outlier else {
            return;
        };
        let indices = self.compared();
        let report =
            self.proxy
                .outlier_detector
                .sweep(settings, &self.members(&indices), self.score, self.now, rng);
        for place in report.returned {
            // Shadows return by time, and those that no key asks for.
            let exile = self.proxy.endpoints[indices[place]].exile.get_mut();
            if exile.until.is_some() {
                assert!(
                    self.settings.policy.is_hashing(),
                    "who is out returns by a request"
                );
                exile.came_back(self.now);
            }
            self.sync_ejection(indices[place]);
        }
        for verdict in &report.verdicts {
            self.announce(&indices, verdict);
        }
    }

    /// Judges an endpoint by its heartbeats.
    fn listen(&mut self, index: usize) {
        let Some(settings) = self.settings.beats else {
            return;
        };
        let (now, score) = (self.now, self.score);
        let endpoint = &mut self.proxy.endpoints[index];
        let liveness = endpoint.detector.judge(&settings, score, now).liveness;
        let agent = endpoint.beats.opinion(now);
        endpoint
            .arbiter
            .set_share(endpoint.beats.share(endpoint.weight, now));
        let beat = match liveness {
            Liveness::Unknown => Opinion::Unknown,
            Liveness::Alive => Opinion::Up,
            Liveness::Degraded => Opinion::Degraded,
            Liveness::Dead => Opinion::Down,
        };
        self.say(index, OpinionSource::Heartbeat, beat);
        self.say(index, OpinionSource::Agent, agent);
    }

    fn beat(&mut self, index: usize) {
        let Some(settings) = self.settings.beats else {
            return;
        };
        let pause = settings.interval.mul_f64(0.95 + 0.1 * self.rng.unit());
        self.schedule(pause, Event::Beat(index));
        let server = &mut self.servers[index];
        if !server.lives() || server.muted || !server.listed {
            return;
        }
        server.seq += 1;
        let beat = Beat {
            incarnation: server.incarnation,
            seq: server.seq,
            state: server.wants,
            weight: None,
            load: None,
            max_in_flight: None,
            ttl: None,
        };
        let endpoint = &mut self.proxy.endpoints[index];
        let received = heartbeat::receive(Some(&mut endpoint.beats), Sender::Verified, &beat, self.now);
        assert_eq!(received, Received::Accepted, "a newer beat is believed");
        endpoint.detector.beat(&settings, self.score, self.now);
        if self.rng.chance(0.1) {
            // The network repeats itself, and somebody lies.
            let endpoint = &mut self.proxy.endpoints[index];
            let before = endpoint.beats.clone();
            let again = heartbeat::receive(Some(&mut endpoint.beats), Sender::Verified, &beat, self.now);
            assert_eq!(again, Received::Stale, "a beat counts once");
            let down = Beat {
                state: heartbeat::ReportedState::Down,
                seq: beat.seq + 1_000,
                ..beat
            };
            let forged = heartbeat::receive(Some(&mut endpoint.beats), Sender::Forged, &down, self.now);
            assert_eq!(forged, Received::Forged, "a forged beat is refused");
            assert_eq!(before, endpoint.beats, "what is not believed changes nothing");
        }
    }

    fn check(&mut self, index: usize) {
        let Some(settings) = self.settings.checks else {
            return;
        };
        let endpoint = &mut self.proxy.endpoints[index];
        let Some(checks) = &mut endpoint.checks else {
            return;
        };
        if !self.servers[index].listed {
            let pause = checks.pause(&settings, &mut self.rng);
            return self.schedule(pause, Event::Check(index));
        }
        let timeout = settings.timeout(self.score);
        let (after, result) = self.servers[index].check(timeout, self.now);
        let cancelled = self.rng.chance(0.02);
        let result = if cancelled { CheckResult::Cancelled } else { result };
        self.schedule(
            after,
            Event::Checked {
                server: index,
                result,
            },
        );
    }

    fn checked(&mut self, index: usize, result: CheckResult) {
        let Some(settings) = self.settings.checks else {
            return;
        };
        self.note(Note::Checked {
            server: index,
            result: result.name(),
        });
        let others = match self.somebody_but(index) {
            true => Others::Available,
            false => Others::None,
        };
        let Some(checks) = &mut self.proxy.endpoints[index].checks else {
            return;
        };
        checks.apply(&settings, result);
        let used =
            checks.verdict().is_used() || (others == Others::None && !self.settings.has(Rule::LastOneGoes));
        let pause = checks.pause(&settings, &mut self.rng);
        self.say(
            index,
            OpinionSource::Check,
            if used { Opinion::Up } else { Opinion::Down },
        );
        self.schedule(pause, Event::Check(index));
    }

    /// True if another endpoint is in service.
    fn somebody_but(&self, index: usize) -> bool {
        (0..self.proxy.endpoints.len())
            .any(|other| other != index && self.proxy.endpoints[other].arbiter.availability().is_available())
    }

    /// Endpoints that are not in service.
    pub fn out(&self) -> Vec<usize> {
        let is_out = |index: &usize| !self.proxy.endpoints[*index].arbiter.availability().is_available();
        (0..self.proxy.endpoints.len()).filter(is_out).collect()
    }

    pub fn waiting_at(&self, server: usize) -> u32 {
        self.proxy.endpoints[server].load.waiting()
    }

    /// True if the breaker of the route refuses requests.
    pub fn is_open(&self) -> bool {
        self.proxy.breaker.as_ref().is_some_and(Watched::refuses)
    }

    /// The breaker of the route, at the proxy that acts.
    pub fn breaker(&mut self) -> Option<&mut Watched> {
        self.proxy.breaker.as_mut()
    }

    // --- What people and the world do to it ---

    pub fn set_fault(&mut self, server: usize, fault: Fault) {
        let now = self.now;
        self.servers[server].set(fault, now);
        self.note(Note::Fault { server, fault });
        if fault == Fault::Dead {
            self.servers[server].lose_work();
            self.break_connections(server);
        }
    }

    /// A new process: connections end, pooled ones are stale.
    pub fn restart(&mut self, server: usize) {
        self.set_fault(server, Fault::Dead);
        self.set_fault(server, Fault::None);
        let now = self.now;
        self.servers[server].restarted(now);
    }

    fn break_connections(&mut self, server: usize) {
        let mut broken = Vec::new();
        for (id, request) in self.requests.iter().enumerate() {
            let Some(request) = request else { continue };
            for attempt in request.attempts.iter().filter(|attempt| attempt.server == server) {
                let step = if attempt.rtt.is_some() {
                    Step::Cut
                } else {
                    Step::Reset
                };
                broken.push((request.proxy, id as u32, attempt.number, step));
            }
        }
        for (proxy, request, number, step) in broken {
            self.enter(proxy);
            self.schedule(
                Duration::ZERO,
                Event::Step {
                    request,
                    number,
                    step,
                },
            );
        }
    }

    pub fn drain(&mut self, server: usize, drained: bool) {
        self.servers[server].drained = drained;
        let opinion = match drained {
            true if self.rng.chance(0.5) => Opinion::Draining,
            true => Opinion::Down,
            false => Opinion::Up,
        };
        self.say(server, OpinionSource::Admin, opinion);
    }

    pub fn list(&mut self, server: usize, listed: bool) {
        if self.servers[server].listed == listed {
            return;
        }
        self.servers[server].listed = listed;
        for proxy in 0..self.settings.proxies {
            self.enter(proxy);
            self.discover(server, listed);
        }
    }

    fn discover(&mut self, server: usize, listed: bool) {
        if listed && self.proxy.endpoints[server].checks.is_some() {
            // It joins: it waits for its first check if others can do the work meanwhile.
            let others = match self.somebody_but(server) {
                true => Others::Available,
                false => Others::None,
            };
            let initial = Initial::beside(others);
            self.proxy.endpoints[server].checks = Some(Checks::new(initial));
            let used = initial == Initial::Up;
            self.say(
                server,
                OpinionSource::Check,
                if used { Opinion::Unknown } else { Opinion::Down },
            );
        }
        self.say(
            server,
            OpinionSource::Discovery,
            if listed { Opinion::Up } else { Opinion::Down },
        );
    }

    pub fn order(&mut self, force: Option<Force>, length: Duration) {
        let (now, until) = (self.now, self.now.plus(length));
        if let Some(breaker) = &mut self.proxy.breaker {
            match force {
                Some(force) => breaker.force(force, until, now, self.trace.get_mut()),
                None => breaker.sign_of_life(now, self.trace.get_mut()),
            }
        }
    }
}
