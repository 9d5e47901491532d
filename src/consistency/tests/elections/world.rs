//! Proxies, applications, their clocks, and what happens between them.

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::Epoch;
use bellwether_consistency::group::election::{Election, ElectionAction, ElectionCandidate, LeasePromise};
use bellwether_core::{Moment, Prng};

use crate::registry::{Order, Registry, Reply, Request};
use crate::{Mistake, Trouble};

/// Milliseconds of true time.
type Millis = u64;

/// Length of a run.
const RUN: Millis = 120_000;
const STEP: Millis = 5;
/// Time for which a proxy waits for an answer.
const PATIENCE: Duration = Duration::from_millis(500);

/// Clock that runs at a rate of its own.
#[derive(Debug, Clone, Copy)]
struct LocalClock {
    rate: f64,
    offset: Millis,
}

impl LocalClock {
    /// The slowest clock runs at 0.82 of the fastest.
    fn draw(rng: &mut Prng) -> Self {
        Self {
            rate: 0.91 + rng.unit() * 0.18,
            offset: 1000 + u64::from(rng.below(1_000_000)),
        }
    }

    fn at(self, now: Millis) -> Moment {
        let elapsed = Duration::from_secs_f64((self.offset + now) as f64 * self.rate / 1000.0);
        Moment::ZERO.plus(elapsed)
    }

    /// True time that passes while this clock counts `length`.
    fn lasts(self, length: Duration) -> Millis {
        (length.as_secs_f64() * 1000.0 / self.rate) as Millis
    }
}

/// Work of a proxy.
#[derive(Debug)]
enum Doing {
    Nothing,
    /// Waits until an endpoint shows that it lives, then gives the order.
    Checks(Millis, usize, Order),
    /// Waits for the answer to the message with this number.
    Awaits(u64, Order, Moment),
}

#[derive(Debug)]
struct Node {
    clock: LocalClock,
    election: Election,
    doing: Doing,
    version: u64,
    next: Moment,
    stopped_until: Millis,
    /// Time until which no message gets to the registry.
    cut_until: Millis,
    /// Endpoint that this proxy cannot reach, and until when.
    blind_to: (usize, Millis),
    inbox: Vec<(u64, Reply)>,
    /// Last epoch that it has told, and to whom. Its state file has only the epoch.
    told: Option<(Epoch, Option<usize>)>,
}

#[derive(Debug)]
struct App {
    name: Arc<str>,
    clock: LocalClock,
    next: Millis,
    stopped_until: Millis,
    /// Question to a proxy: when it was sent, when it arrives, to whom.
    question: Option<(Millis, Millis, usize)>,
    /// Answer, and when it arrives.
    answer: Option<(Millis, Millis, LeasePromise, Duration)>,
}

struct Flying {
    from: usize,
    number: u64,
    request: Request,
    arrives: Millis,
    reply: Option<Reply>,
    is_lost: bool,
}

/// Time for which an application relied on the lease.
#[derive(Debug, Clone)]
struct Belief {
    app: usize,
    epoch: u64,
    from: Millis,
    until: Millis,
}

pub struct World {
    rng: Prng,
    clock: LocalClock,
    registry: Registry,
    nodes: Vec<Node>,
    apps: Vec<App>,
    flying: Vec<Flying>,
    sent: u64,
    beliefs: Vec<Belief>,
    trouble: Option<Trouble>,
    mistake: Option<Mistake>,
    /// First epoch that a proxy should not have told.
    fallen: Option<String>,
}

impl World {
    pub fn play(seed: u64, trouble: Option<Trouble>, mistake: Option<Mistake>) -> Self {
        let mut rng = Prng::new(seed);
        let lasts = Duration::from_secs(2 + u64::from(rng.below(7)));
        let nodes = (0..2 + rng.below(3)).map(|_| Node::new(&mut rng)).collect();
        let apps = (0..2 + rng.below(2)).map(|place| App {
            name: format!("10.0.0.{place}:80").into(),
            clock: LocalClock::draw(&mut rng),
            next: 0,
            stopped_until: 0,
            question: None,
            answer: None,
        });
        let apps = apps.collect();
        let mut world = Self {
            clock: LocalClock::draw(&mut rng),
            registry: Registry::new(lasts, rng.chance(0.5), mistake),
            nodes,
            apps,
            flying: Vec::new(),
            sent: 0,
            beliefs: Vec::new(),
            trouble,
            mistake,
            fallen: None,
            rng,
        };
        if trouble == Some(Trouble::ClockJumps) {
            world.registry.ends_leases = mistake == Some(Mistake::BelievesTheWallClock);
            world.registry.has_key = true;
        }
        for now in (0..RUN).step_by(STEP as usize) {
            world.harm(now);
            world.harm_registry();
            world.deliver(now);
            for place in 0..world.nodes.len() {
                world.run_node(place, now);
            }
            for place in 0..world.apps.len() {
                world.run_app(place, now);
            }
        }
        world
    }

    /// Something goes wrong every three seconds.
    fn harm(&mut self, now: Millis) {
        if !self.rng.chance(STEP as f64 / 3000.0) {
            return;
        }
        let until = now + 100 + u64::from(self.rng.below(10_000));
        let node = self.rng.below(self.nodes.len() as u32) as usize;
        let app = self.rng.below(self.apps.len() as u32) as usize;
        match self.rng.below(7) {
            0 => self.nodes[node].stopped_until = until,
            1 => {
                let clock = self.nodes[node].clock;
                let saved = self.nodes[node].told.map(|(epoch, _)| epoch);
                self.nodes[node] = Node {
                    clock,
                    stopped_until: until,
                    told: saved.map(|epoch| (epoch, None)),
                    ..Node::new(&mut self.rng)
                };
                if self.mistake != Some(Mistake::ForgetsEpochs) {
                    self.nodes[node].election.learn(saved);
                }
            }
            2 => self.nodes[node].cut_until = until,
            3 => self.nodes[node].blind_to = (app, until),
            4 => self
                .nodes
                .iter_mut()
                .for_each(|node| node.blind_to = (app, until)),
            5 => self.apps[app].stopped_until = until,
            _ => self.registry.hand_over(),
        }
    }

    /// The trouble of the registry comes every fifteen seconds.
    fn harm_registry(&mut self) {
        let Some(trouble) = self.trouble.filter(|_| self.rng.chance(STEP as f64 / 15_000.0)) else {
            return;
        };
        match trouble {
            Trouble::LosesData => self.registry.lose(self.rng.chance(0.5)),
            Trouble::ClockJumps => {
                let most = if self.rng.chance(0.5) { 8000 } else { 3_600_000 };
                let step = u64::from(self.rng.below(most));
                self.clock.offset = match self.rng.chance(0.5) {
                    true => self.clock.offset + step,
                    false => self.clock.offset.saturating_sub(step),
                };
            }
        }
    }

    /// Most messages take some milliseconds, a few take seconds.
    fn delay(&mut self) -> Millis {
        match self.rng.chance(0.03) {
            true => u64::from(self.rng.below(4000)),
            false => 1 + u64::from(self.rng.below(20)),
        }
    }

    fn deliver(&mut self, now: Millis) {
        let mut flying = std::mem::take(&mut self.flying);
        flying.retain_mut(|message| {
            if now < message.arrives {
                return true;
            }
            if let Some(reply) = message.reply.take() {
                self.nodes[message.from].inbox.push((message.number, reply));
                return false;
            }
            message.reply = Some(self.registry.take(&message.request, self.clock.at(now)));
            message.arrives = now + self.delay();
            !message.is_lost
        });
        self.flying.append(&mut flying);
    }

    fn send(&mut self, from: usize, order: Order, now: Millis) {
        self.sent += 1;
        let node = &mut self.nodes[from];
        node.doing = Doing::Awaits(self.sent, order.clone(), node.clock.at(now));
        let (version, is_cut) = (node.version, now < node.cut_until);
        let known = node.election.known();
        let above = known.iter().map(|epoch| epoch.term).max().unwrap_or(0);
        if is_cut || self.rng.chance(0.02) {
            return;
        }
        let message = Flying {
            from,
            number: self.sent,
            request: Request {
                order,
                version,
                above,
            },
            arrives: now + self.delay(),
            reply: None,
            is_lost: self.rng.chance(0.02),
        };
        self.flying.push(message);
    }

    fn run_node(&mut self, place: usize, now: Millis) {
        let node = &mut self.nodes[place];
        if now < node.stopped_until {
            return;
        }
        let local = node.clock.at(now);
        match std::mem::replace(&mut node.doing, Doing::Nothing) {
            Doing::Nothing if node.next <= local => self.send(place, Order::Look, now),
            Doing::Nothing => {}
            Doing::Checks(until, app, order) if now < until => node.doing = Doing::Checks(until, app, order),
            Doing::Checks(_, app, order) => {
                if self.is_reachable(place, app, now) {
                    self.send(place, order, now);
                }
            }
            Doing::Awaits(number, order, sent_at) => {
                let mut answers = std::mem::take(&mut node.inbox).into_iter();
                // An answer that waited with a stopped process is read before the time is looked at.
                match answers.find(|(answered, _)| *answered == number) {
                    Some((_, reply)) => self.conclude(place, &order, reply, sent_at, now),
                    None if local < sent_at.plus(PATIENCE) => {
                        node.doing = Doing::Awaits(number, order, sent_at);
                    }
                    None => node.next = local.plus(Duration::from_millis(200)),
                }
            }
        }
    }

    fn is_reachable(&self, node: usize, app: usize, now: Millis) -> bool {
        let (blind_to, until) = self.nodes[node].blind_to;
        now >= self.apps[app].stopped_until && (blind_to != app || now >= until)
    }

    fn conclude(&mut self, place: usize, order: &Order, reply: Reply, sent_at: Moment, now: Millis) {
        let candidates: Vec<ElectionCandidate> = (0..self.apps.len())
            .map(|app| ElectionCandidate {
                name: Arc::clone(&self.apps[app].name),
                priority: 0,
                is_fit: self.is_reachable(place, app, now),
            })
            .collect();
        let check = now + self.delay();
        let node = &mut self.nodes[place];
        let local = node.clock.at(now);
        let sent_at = match self.mistake {
            Some(Mistake::CountsFromTheAnswer) => local,
            _ => sent_at,
        };
        node.version = reply.version;
        match order {
            Order::Renew(holder, _) | Order::Acquire(holder) if reply.is_done => {
                if let Some(mut lease) = reply.lease {
                    lease.holder = Arc::clone(holder);
                    node.election.granted(lease, sent_at, local);
                }
            }
            Order::Look => {
                node.election.hear(reply.lease.clone(), sent_at, local);
                if let Some(epoch) = node.election.to_raise(local).map(|lease| lease.epoch.term) {
                    node.next = node.election.next_question(self.registry.lasts, local);
                    self.send(place, Order::Raise(epoch), now);
                    return;
                }
                match node.election.next(&candidates, local) {
                    ElectionAction::Wait => {
                        let holder = reply.lease.map(|lease| lease.holder);
                        let is_dead = |candidate: &ElectionCandidate| {
                            !candidate.is_fit && Some(&candidate.name) == holder.as_ref()
                        };
                        if self.mistake == Some(Mistake::GivesBack) && candidates.iter().any(is_dead) {
                            self.send(place, Order::GiveBack, now);
                            return;
                        }
                    }
                    ElectionAction::Renew(app) => {
                        let epoch = reply.lease.map_or(0, |lease| lease.epoch.term);
                        let order = Order::Renew(Arc::clone(&candidates[app].name), epoch);
                        node.doing = Doing::Checks(check, app, order);
                    }
                    ElectionAction::Acquire(app) => {
                        let order = Order::Acquire(Arc::clone(&candidates[app].name));
                        node.doing = Doing::Checks(check, app, order);
                    }
                }
            }
            _ => {}
        }
        let node = &mut self.nodes[place];
        node.next = node.election.next_question(self.registry.lasts, local);
    }

    fn run_app(&mut self, place: usize, now: Millis) {
        if let Some((asked, arrives, node)) = self.apps[place].question
            && now >= arrives
            && now >= self.nodes[node].stopped_until
        {
            self.apps[place].question = None;
            let local = self.nodes[node].clock.at(now);
            let promise = self.nodes[node].election.promise(local);
            if let Some(promise) = promise.filter(|promise| promise.holder == self.apps[place].name) {
                let left = promise.until.since(local);
                let before = self.nodes[node].told.replace((promise.epoch, Some(place)));
                if let Some((epoch, app)) = before
                    && (promise.epoch < epoch
                        || promise.epoch == epoch && app.is_some_and(|app| app != place))
                {
                    self.fallen
                        .get_or_insert_with(|| format!("{promise:?} after {epoch} for {app:?}"));
                }
                self.apps[place].answer = Some((asked, now + self.delay(), promise, left));
            }
        }
        let node = self.rng.below(self.nodes.len() as u32) as usize;
        let delay = self.delay();
        let app = &mut self.apps[place];
        if now < app.stopped_until {
            return;
        }
        if let Some((asked, arrives, promise, left)) = app.answer.take() {
            if now < arrives {
                app.answer = Some((asked, arrives, promise, left));
            } else {
                self.beliefs.push(Belief {
                    app: place,
                    epoch: promise.epoch.term,
                    from: now,
                    until: asked + app.clock.lasts(left),
                });
            }
        }
        if now >= app.next {
            app.next = now + 300;
            app.question = Some((now, now + delay, node));
        }
    }

    /// Compares each belief with all others that are not over when it begins.
    pub fn judge(&self) -> Result<(), String> {
        let mut last: Option<&Belief> = None;
        for belief in self.beliefs.iter().filter(|belief| belief.from < belief.until) {
            if let Some(last) = last.filter(|last| last.app != belief.app) {
                if belief.from < last.until {
                    return Err(format!("{last:?} overlaps {belief:?}"));
                }
                if belief.epoch <= last.epoch {
                    return Err(format!("{belief:?} has no greater epoch than {last:?}"));
                }
            }
            // Of one application, the belief that lasts longest counts.
            if last.is_none_or(|last| last.app != belief.app || last.until < belief.until) {
                last = Some(belief);
            }
        }
        Ok(())
    }

    /// Compares each epoch that a proxy has told with the one before.
    pub fn judge_proxies(&self) -> Result<(), String> {
        self.fallen.clone().map_or(Ok(()), Err)
    }

    /// Share of the time in which somebody relied on the lease.
    pub fn share_led(&self) -> f64 {
        let (mut led, mut end) = (0, 0);
        for belief in &self.beliefs {
            led += belief.until.saturating_sub(belief.from.max(end));
            end = end.max(belief.until);
        }
        led as f64 / RUN as f64
    }

    pub fn changes(&self) -> usize {
        let pairs = self.beliefs.windows(2);
        pairs.filter(|pair| pair[0].app != pair[1].app).count()
    }
}

impl Node {
    fn new(rng: &mut Prng) -> Self {
        Self {
            clock: LocalClock::draw(rng),
            election: Election::default(),
            doing: Doing::Nothing,
            version: 0,
            next: Moment::ZERO,
            stopped_until: 0,
            cut_until: 0,
            blind_to: (0, 0),
            inbox: Vec::new(),
            told: None,
        }
    }
}
