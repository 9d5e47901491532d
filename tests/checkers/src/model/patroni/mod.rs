//! A primary and its replicas, replicated asynchronously: PostgreSQL under Patroni, small enough to be read.
//!
//! Every node has an agent beside it. The agent that holds the leader key of a registry (etcd) keeps its node primary
//! and renews the key before it expires; the others follow, and the most advanced of those that can be asked takes the
//! key when it is free. A write is acknowledged when the primary has it, so what the replicas had not fetched is lost
//! when one of them is promoted: a promotion begins a new timeline at the position where the node stands, and a node
//! that is further on the old one is rewound to there.
//!
//! The agent can be paused while its node goes on serving, and this is where data are lost: the key expires, another node
//! is promoted, and both take writes until the agent wakes. What it does then depends on its [`Manner`]: agents of the old
//! kind renew the key without looking and so take it back, which the key shows in its modification and its lease, not in
//! its creation; the timeline goes back. Agents of the new kind look first and demote their node.
//!
//! Not modelled: synchronous replication, cascades, slots, the watchdog.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write as _;

use crate::{
    history::{Applied, Value},
    model::{Chance, MS, Request, Response, Time},
};

/// Lifetime of the leader key without a renewal (`ttl`).
pub const TTL: Time = 30_000 * MS;
/// Time between rounds of an agent, if nothing wakes it (`loop_wait`).
pub const LOOP: Time = 10_000 * MS;
/// Time for which a primary may go without its registry (`retry_timeout`).
pub const RETRY: Time = 10_000 * MS;
/// Time that a node takes to be rewound and started again.
pub const REWIND: Time = 2_000 * MS;
/// Time that a client waits for a node that does not answer.
pub const TIMEOUT: Time = 7_000 * MS;
/// Bytes of log for each write: positions count bytes.
pub const RECORD: u64 = 64;
/// Time between fetches of a replica.
const FETCH: Time = 50 * MS;
/// Time that a replica waits for the response to a fetch.
const PATIENCE: Time = 1_000 * MS;

/// ID that links a response to its request.
pub type Ticket = u64;

/// Method by which agents renew the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Manner {
    /// By what they saw last, without comparing: Patroni 3.0.
    Blind,
    /// Only if it is still theirs: Patroni 4.
    Compares,
}

/// A fault or repair of nodes, agents or the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// SIGSTOP of a node and its agent: what arrives waits.
    Pause(usize),
    /// SIGSTOP of the agent alone: its node goes on as it is.
    PauseAgent(usize),
    /// SIGCONT of both.
    Resume(usize),
    /// SIGKILL of both: the log is left.
    Kill(usize),
    /// Both start again, as a replica.
    Start(usize),
    /// Messages from one node to another are lost.
    Cut(usize, usize),
    /// An agent does not reach the registry.
    CutRegistry(usize),
    /// All links work again, also those to the registry.
    Heal,
    /// Records reach a replica with this delay.
    Lag(usize, Time),
    /// An operator makes this node the leader, however far behind it is.
    Promote(usize),
}

/// The leader key, as the registry has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Key {
    /// The node that holds the key.
    pub holder: usize,
    /// The revision at which the key was created. **Not** a fencing token: it may change hands without it.
    pub create_revision: u64,
    /// The revision at which it was last written; renewals write nothing.
    pub mod_revision: u64,
    /// The lease to which the key is attached: one per holder and term.
    pub lease: u64,
    /// Time at which the key expires unless it is renewed.
    pub expires: Time,
}

/// Role of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Accepts writes.
    Primary,
    /// Fetches writes from a primary, or waits for one to appear.
    Replica,
}

/// The end of a timeline: its records after this position are not part of the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fork {
    /// The timeline that ended.
    pub timeline: u64,
    /// Position at which the timeline ended.
    pub position: u64,
}

/// An agent's report about its node, as in `GET /patroni` and `GET /history`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// Role of the node.
    pub role: Role,
    /// False while it is rewound and started.
    pub running: bool,
    /// Timeline of the node.
    pub timeline: u64,
    /// `xlog.location` of a primary, `xlog.replayed_location` of a replica.
    pub position: u64,
    /// Time at which the agent last reached the registry.
    pub dcs_last_seen: Time,
    /// True if the registry had no leader at that time.
    pub cluster_unlocked: bool,
    /// The forks on the way to its timeline.
    pub history: Vec<Fork>,
    manner: Manner,
}

impl Status {
    /// The answer of `GET /patroni`.
    #[must_use]
    pub fn json(&self) -> String {
        let (role, place) = match (self.role, self.manner) {
            (Role::Primary, Manner::Blind) => ("master", "location"),
            (Role::Primary, Manner::Compares) => ("primary", "location"),
            (Role::Replica, _) => ("replica", "replayed_location"),
        };
        let state = if self.running { "running" } else { "starting" };
        let mut json = format!(
            "{{\"state\":\"{state}\",\"role\":\"{role}\",\"timeline\":{},\"xlog\":{{\"{place}\":{}}},\"dcs_last_seen\":{},\
             \"database_system_identifier\":\"7100000000000000001\"",
            self.timeline,
            self.position,
            self.dcs_last_seen / (1_000 * MS)
        );
        if self.cluster_unlocked {
            json.push_str(",\"cluster_unlocked\":true");
        }
        json.push('}');
        json
    }

    /// The answer of `GET /history`.
    #[must_use]
    pub fn history_json(&self) -> String {
        let mut json = String::from("[");
        for (at, Fork { timeline, position }) in self.history.iter().enumerate() {
            let comma = if at == 0 { "" } else { "," };
            // Writing into a String cannot fail.
            _ = write!(
                json,
                "{comma}[{timeline},{position},\"no recovery target specified\"]"
            );
        }
        json.push(']');
        json
    }
}

/// The cluster and its registry.
#[derive(Debug)]
pub struct Patroni {
    manner: Manner,
    /// Longest duration of a promotion. Until it is over its node has the key and takes no writes.
    promotion: Time,
    nodes: Vec<Node>,
    key: Option<Key>,
    revision: u64,
    leases: u64,
    /// The node that held the key last.
    holder: usize,
    branches: u64,
    /// Messages under way, by arrival and number.
    wire: BTreeMap<(Time, u64), Letter>,
    sent: u64,
    cut: BTreeSet<(usize, usize)>,
    without_registry: BTreeSet<usize>,
    waiting: BTreeMap<Ticket, Waiting>,
    answers: Vec<(Ticket, Response)>,
    tickets: Ticket,
    now: Time,
}

impl Patroni {
    /// Creates a cluster of `nodes` nodes; the first is primary and holds the key.
    #[must_use]
    pub fn new(nodes: usize, manner: Manner, chance: &mut Chance<'_>) -> Self {
        let mut cluster = Self {
            manner,
            promotion: 0,
            nodes: (0..nodes).map(|at| Node::new(at, chance)).collect(),
            key: None,
            revision: 0,
            leases: 0,
            holder: 0,
            branches: 1,
            wire: BTreeMap::new(),
            sent: 0,
            cut: BTreeSet::new(),
            without_registry: BTreeSet::new(),
            waiting: BTreeMap::new(),
            answers: Vec::new(),
            tickets: 0,
            now: 0,
        };
        cluster.nodes[0].role = Role::Primary;
        cluster.take(0, chance);
        cluster
    }

    /// Lets promotions take up to this time, as they do where there is much to replay.
    #[must_use]
    pub const fn promoted_within(mut self, promotion: Time) -> Self {
        self.promotion = promotion;
        self
    }

    /// Asks a node; the answer comes from a later [`Patroni::tick`].
    pub fn handle(&mut self, node: usize, request: Request) -> Ticket {
        self.tickets += 1;
        let ticket = self.tickets;
        let until = self.now + TIMEOUT;
        self.waiting.insert(ticket, Waiting { node, until });
        if self.nodes[node].life == Life::Dead {
            self.settle(ticket, Response::NotLeader);
        } else {
            self.nodes[node]
                .inbox
                .push_back(Message::Client { request, ticket });
        }
        ticket
    }

    /// Report of a node's agent; none while it is paused or dead.
    #[must_use]
    pub fn status(&self, node: usize) -> Option<Status> {
        let of = &self.nodes[node];
        (of.life == Life::Runs && of.agent.life == Life::Runs).then(|| Status {
            role: of.role,
            running: of.starts.is_none(),
            timeline: of.timeline(),
            position: of.position(),
            dcs_last_seen: of.agent.seen_at,
            cluster_unlocked: of.agent.seen.is_none(),
            history: of.forks(),
            manner: self.manner,
        })
    }

    /// True if a node takes writes, or would if it ran.
    #[must_use]
    pub fn is_primary(&self, node: usize) -> bool {
        self.nodes[node].role == Role::Primary
    }

    /// The promotion that the history of a node began with. Timelines may share a number, promotions do not: Redis names its
    /// histories like this (`master_replid`).
    #[must_use]
    pub fn promotion(&self, node: usize) -> u64 {
        self.nodes[node]
            .lineage
            .last()
            .map_or(0, |segment| segment.branch)
    }

    /// True if the history of a node goes through a promotion.
    #[must_use]
    pub fn descends(&self, node: usize, promotion: u64) -> bool {
        let mut lineage = self.nodes[node].lineage.iter();
        lineage.any(|segment| segment.branch == promotion)
    }

    /// The leader key, as a watcher of the registry sees it.
    #[must_use]
    pub const fn key(&self) -> Option<Key> {
        self.key
    }

    /// Writes that were not lost: the log of the current or last leader.
    #[must_use]
    pub fn applied(&self) -> Vec<Applied> {
        self.nodes[self.holder].log.clone()
    }

    /// Time of the next scheduled event: the time for the next [`Patroni::tick`].
    #[must_use]
    pub fn next(&self) -> Time {
        let nodes = self.nodes.iter().filter(|node| node.life == Life::Runs);
        let of_nodes = nodes.flat_map(|node| {
            let inbox = (!node.inbox.is_empty()).then_some(self.now);
            let agent = (node.agent.life == Life::Runs).then_some(node.agent.looks);
            let fetch = node.upstream.is_some().then_some(node.fetches);
            let fetch = fetch.filter(|_| node.starts.is_none());
            [inbox, agent, node.starts, node.promotes, fetch]
        });
        let times = of_nodes.flatten().chain(self.key.map(|key| key.expires));
        let times = times.chain(self.wire.keys().next().map(|(at, _)| *at));
        let waiting = self.waiting.values().map(|waiting| waiting.until);
        times
            .chain(waiting.filter(|until| *until > self.now))
            .min()
            .unwrap_or(Time::MAX)
            .max(self.now)
    }

    /// Injects a fault.
    pub fn fault(&mut self, fault: Fault, chance: &mut Chance<'_>) {
        match fault {
            Fault::Pause(at) => {
                self.nodes[at].life.pause();
                self.nodes[at].agent.life.pause();
            }
            Fault::PauseAgent(at) => self.nodes[at].agent.life.pause(),
            Fault::Resume(at) => {
                let node = &mut self.nodes[at];
                if node.agent.life == Life::Paused {
                    node.agent.life = Life::Runs;
                    // The agent continues with the knowledge that it had before the pause.
                    node.agent.stale = true;
                    node.agent.looks = self.now;
                }
                if node.life == Life::Paused {
                    node.life = Life::Runs;
                }
            }
            Fault::Kill(at) => {
                let node = &mut self.nodes[at];
                (node.life, node.agent.life) = (Life::Dead, Life::Dead);
                node.inbox.clear();
                let of = |(ticket, waiting): (&Ticket, &Waiting)| (waiting.node == at).then_some(*ticket);
                let gone: Vec<Ticket> = self.waiting.iter().filter_map(of).collect();
                for ticket in gone {
                    self.settle(ticket, Response::TimedOut);
                }
            }
            Fault::Start(at) if self.nodes[at].life == Life::Dead => {
                let mut fresh = Node::new(at, chance);
                std::mem::swap(&mut fresh.log, &mut self.nodes[at].log);
                std::mem::swap(&mut fresh.lineage, &mut self.nodes[at].lineage);
                fresh.upstream = None;
                fresh.lag = self.nodes[at].lag;
                fresh.agent.looks = self.now;
                fresh.agent.seen = None;
                fresh.agent.seen_at = self.now;
                fresh.starts = Some(self.now + REWIND);
                fresh.registers = registers(&fresh.log);
                self.nodes[at] = fresh;
            }
            Fault::Start(_) => {}
            Fault::Cut(from, to) => _ = self.cut.insert((from, to)),
            Fault::CutRegistry(at) => _ = self.without_registry.insert(at),
            Fault::Heal => {
                self.cut.clear();
                self.without_registry.clear();
            }
            Fault::Lag(at, lag) => self.nodes[at].lag = lag,
            Fault::Promote(at) => {
                let node = &self.nodes[at];
                let obeys = node.agent.life == Life::Runs && !self.without_registry.contains(&at);
                if node.serves() && obeys && node.role == Role::Replica {
                    // The operator's order takes the key from its holder.
                    self.key = None;
                    self.take(at, chance);
                    self.promote(at, chance);
                }
            }
        }
    }

    /// Runs all events that are due, and returns the resulting responses.
    pub fn tick(&mut self, now: Time, chance: &mut Chance<'_>) -> Vec<(Ticket, Response)> {
        while let Some(first) = self.wire.first_entry().filter(|first| first.key().0 <= now) {
            self.now = self.now.max(first.key().0);
            let letter = first.remove();
            if !self.cut.contains(&(letter.from, letter.to)) && self.nodes[letter.to].life != Life::Dead {
                self.nodes[letter.to].inbox.push_back(letter.message);
            }
            self.work(letter.to, chance);
        }
        self.now = self.now.max(now);
        if self.key.is_some_and(|key| key.expires <= self.now) {
            self.key = None;
            self.revision += 1;
            self.wake(chance);
        }
        for at in 0..self.nodes.len() {
            self.work(at, chance);
            self.timers(at, chance);
        }
        let late = |(ticket, waiting): (&Ticket, &Waiting)| (waiting.until <= now).then_some(*ticket);
        let late: Vec<Ticket> = self.waiting.iter().filter_map(late).collect();
        for ticket in late {
            self.settle(ticket, Response::TimedOut);
        }
        std::mem::take(&mut self.answers)
    }

    /// Processes the inbox of a node.
    fn work(&mut self, at: usize, chance: &mut Chance<'_>) {
        while self.nodes[at].life == Life::Runs
            && let Some(message) = self.nodes[at].inbox.pop_front()
        {
            match message {
                Message::Client { request, ticket } => {
                    let response = self.nodes[at].answer(&request);
                    self.settle(ticket, response);
                }
                Message::Fetch {
                    by,
                    position,
                    lineage,
                } => self.serve(at, by, position, &lineage, chance),
                Message::Records {
                    from,
                    start,
                    records,
                    lineage,
                } => {
                    self.nodes[at].receive(from, start, records, &lineage, self.now);
                }
                Message::Diverged { from } => {
                    let node = &mut self.nodes[at];
                    if node.upstream == Some(from) && node.starts.is_none() {
                        node.starts = Some(self.now + REWIND);
                    }
                }
            }
        }
    }

    fn timers(&mut self, at: usize, chance: &mut Chance<'_>) {
        let now = self.now;
        if self.nodes[at].life != Life::Runs {
            return;
        }
        if self.nodes[at].agent.life == Life::Runs && self.nodes[at].agent.looks <= now {
            self.look(at, chance);
        }
        if self.nodes[at].starts.is_some_and(|when| when <= now) {
            self.started(at);
        }
        if self.nodes[at].promotes.is_some_and(|when| when <= now) {
            self.nodes[at].promotes = None;
            // The agent cancels the promotion if its node no longer holds the key.
            if self.key.is_some_and(|key| key.holder == at) {
                self.promoted(at);
            }
        }
        let node = &mut self.nodes[at];
        if node.role == Role::Replica
            && node.starts.is_none()
            && node.fetches <= now
            && let Some(upstream) = node.upstream
        {
            node.fetches = now + PATIENCE + 2 * node.lag;
            let fetch = Message::Fetch {
                by: at,
                position: node.log.len(),
                lineage: node.lineage.clone(),
            };
            self.send(at, upstream, 0, fetch, chance);
        }
    }

    /// One round of an agent.
    fn look(&mut self, at: usize, chance: &mut Chance<'_>) {
        let now = self.now;
        let unreachable = self.without_registry.contains(&at);
        let node = &mut self.nodes[at];
        node.agent.looks = now + LOOP;
        if unreachable {
            // Another node may take the key when it expires, and this agent would not notice.
            node.agent.looks = now + LOOP / 10;
            if node.role == Role::Primary && node.agent.seen_at + RETRY <= now {
                node.demote(None);
            }
            return;
        }
        let stale = std::mem::take(&mut node.agent.stale);
        let remembered = node.agent.seen;
        node.agent.seen_at = now;
        // The old kind acts on what it saw before it slept.
        let believed = if stale && self.manner == Manner::Blind {
            remembered
        } else {
            self.key.map(|key| key.holder)
        };
        let primary = node.role == Role::Primary;
        match believed {
            Some(holder) if holder == at => {
                self.renew(at, chance);
                if !primary && self.nodes[at].serves() {
                    self.promote(at, chance);
                } else if !primary {
                    self.nodes[at].agent.looks = now + LOOP / 10;
                }
            }
            Some(holder) if primary => self.nodes[at].demote(Some(holder)),
            Some(holder) => self.nodes[at].follow(holder, now),
            None if self.key.is_none() && (primary || self.is_healthiest(at)) => {
                self.take(at, chance);
                if !primary {
                    self.promote(at, chance);
                }
            }
            None => self.nodes[at].agent.looks = now + LOOP / 10,
        }
        self.nodes[at].agent.seen = self.key.map(|key| key.holder);
    }

    /// Prolongs the key, or writes it anew where the old lease is gone.
    fn renew(&mut self, at: usize, chance: &mut Chance<'_>) {
        match &mut self.key {
            Some(key) if key.holder == at => key.expires = self.now + TTL,
            Some(key) => {
                // The key changes its holder without being created again.
                self.revision += 1;
                self.leases += 1;
                key.holder = at;
                key.mod_revision = self.revision;
                key.lease = self.leases;
                key.expires = self.now + TTL;
                self.holder = at;
                self.wake(chance);
            }
            None => self.take(at, chance),
        }
    }

    /// Creates the key.
    fn take(&mut self, at: usize, chance: &mut Chance<'_>) {
        self.revision += 1;
        self.leases += 1;
        self.key = Some(Key {
            holder: at,
            create_revision: self.revision,
            mod_revision: self.revision,
            lease: self.leases,
            expires: self.now + TTL,
        });
        self.holder = at;
        self.nodes[at].agent.seen = Some(at);
        self.wake(chance);
    }

    /// Wakes the agents that watch the key, in random order.
    fn wake(&mut self, chance: &mut Chance<'_>) {
        for node in &mut self.nodes {
            let soon = self.now + MS + Time::from(chance(1_000)) * MS;
            node.agent.looks = node.agent.looks.min(soon);
        }
    }

    /// True if the node serves, and no reachable node is further ahead or still primary.
    fn is_healthiest(&self, at: usize) -> bool {
        let own = &self.nodes[at];
        let reachable = |other: usize| !self.cut.contains(&(at, other)) && !self.cut.contains(&(other, at));
        let others = (0..self.nodes.len()).filter(|other| *other != at && reachable(*other));
        let answers = others.filter_map(|other| self.status(other));
        own.serves()
            && answers.into_iter().all(|other| {
                other.role == Role::Replica
                    && (other.timeline, other.position) <= (own.timeline(), own.position())
            })
    }

    fn promote(&mut self, at: usize, chance: &mut Chance<'_>) {
        let node = &mut self.nodes[at];
        if self.promotion == 0 {
            self.promoted(at);
        } else if node.promotes.is_none() {
            let takes = Time::from(chance((self.promotion / MS) as u32)) * MS;
            node.promotes = Some(self.now + takes);
            node.upstream = None;
        }
    }

    fn promoted(&mut self, at: usize) {
        self.branches += 1;
        let branch = self.branches;
        let node = &mut self.nodes[at];
        let timeline = node.timeline() + 1;
        node.role = Role::Primary;
        node.upstream = None;
        node.lineage.push(Segment {
            timeline,
            branch,
            start: node.log.len(),
        });
    }

    /// A node has been rewound to what it shares with its upstream, if it can reach it.
    fn started(&mut self, at: usize) {
        let Some(upstream) = self.nodes[at].upstream else {
            self.nodes[at].starts = None;
            return;
        };
        let reachable = !self.cut.contains(&(at, upstream)) && !self.cut.contains(&(upstream, at));
        if !reachable || self.nodes[upstream].life != Life::Runs {
            self.nodes[at].starts = Some(self.now + REWIND);
            return;
        }
        let lineage = self.nodes[upstream].lineage.clone();
        let length = self.nodes[upstream].log.len();
        let node = &mut self.nodes[at];
        let shared = shared(&node.lineage, node.log.len(), &lineage, length);
        node.log.truncate(shared);
        node.lineage = up_to(&lineage, shared);
        node.registers = registers(&node.log);
        node.starts = None;
        node.fetches = self.now;
    }

    /// A node gives a replica what it does not have.
    fn serve(&mut self, at: usize, by: usize, position: usize, theirs: &[Segment], chance: &mut Chance<'_>) {
        let node = &self.nodes[at];
        if !node.serves() {
            return;
        }
        let fits = shared(theirs, position, &node.lineage, node.log.len()) == position;
        let message = if fits {
            Message::Records {
                from: at,
                start: position,
                records: node.log.get(position..).unwrap_or_default().to_vec(),
                lineage: node.lineage.clone(),
            }
        } else {
            Message::Diverged { from: at }
        };
        let lag = self.nodes[by].lag;
        self.send(at, by, lag, message, chance);
    }

    fn send(&mut self, from: usize, to: usize, lag: Time, message: Message, chance: &mut Chance<'_>) {
        self.sent += 1;
        let arrives = self.now + lag + MS / 5 + Time::from(chance(2_000)) * (MS / 1_000);
        self.wire
            .insert((arrives, self.sent), Letter { from, to, message });
    }

    fn settle(&mut self, ticket: Ticket, response: Response) {
        if self.waiting.remove(&ticket).is_some() {
            self.answers.push((ticket, response));
        }
    }
}

#[derive(Debug)]
struct Letter {
    from: usize,
    to: usize,
    message: Message,
}

/// A request that has no answer yet.
#[derive(Debug)]
struct Waiting {
    node: usize,
    until: Time,
}

#[derive(Debug)]
enum Message {
    Client {
        request: Request,
        ticket: Ticket,
    },
    /// A replica asks for more records, and reports its position and lineage.
    Fetch {
        by: usize,
        position: usize,
        lineage: Vec<Segment>,
    },
    Records {
        from: usize,
        start: usize,
        records: Vec<Applied>,
        lineage: Vec<Segment>,
    },
    /// The replica has records that its upstream never had.
    Diverged {
        from: usize,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Life {
    Runs,
    Paused,
    Dead,
}

impl Life {
    fn pause(&mut self) {
        if *self == Self::Runs {
            *self = Self::Paused;
        }
    }
}

/// A stretch of a log on one timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Segment {
    timeline: u64,
    /// The promotion that began the segment: timelines are counted anew after one was lost, so two of them may share a
    /// number.
    branch: u64,
    /// Index of the first record.
    start: usize,
}

#[derive(Debug)]
struct Agent {
    life: Life,
    /// Time of the next round.
    looks: Time,
    /// The leader when the agent last reached the registry, at `seen_at`.
    seen: Option<usize>,
    seen_at: Time,
    /// True if the agent has been paused since then.
    stale: bool,
}

#[derive(Debug)]
struct Node {
    // On disk.
    log: Vec<Applied>,
    lineage: Vec<Segment>,
    // In memory.
    life: Life,
    role: Role,
    registers: BTreeMap<String, Value>,
    upstream: Option<usize>,
    /// Time at which the node will have been rewound and started.
    starts: Option<Time>,
    /// Time at which the node will have been promoted.
    promotes: Option<Time>,
    fetches: Time,
    lag: Time,
    inbox: VecDeque<Message>,
    agent: Agent,
}

impl Node {
    fn new(at: usize, chance: &mut Chance<'_>) -> Self {
        let first = Segment {
            timeline: 1,
            branch: 1,
            start: 0,
        };
        Self {
            log: Vec::new(),
            lineage: vec![first],
            life: Life::Runs,
            role: Role::Replica,
            registers: BTreeMap::new(),
            upstream: (at != 0).then_some(0),
            starts: None,
            promotes: None,
            fetches: 0,
            lag: 0,
            inbox: VecDeque::new(),
            agent: Agent {
                life: Life::Runs,
                looks: Time::from(chance(10_000)) * MS,
                seen: Some(0),
                seen_at: 0,
                stale: false,
            },
        }
    }

    fn serves(&self) -> bool {
        self.life == Life::Runs && self.starts.is_none()
    }

    fn timeline(&self) -> u64 {
        self.lineage.last().map_or(0, |segment| segment.timeline)
    }

    fn position(&self) -> u64 {
        bytes(self.log.len())
    }

    fn forks(&self) -> Vec<Fork> {
        let pairs = self.lineage.iter().zip(self.lineage.iter().skip(1));
        pairs
            .map(|(ended, next)| Fork {
                timeline: ended.timeline,
                position: bytes(next.start),
            })
            .collect()
    }

    fn answer(&mut self, request: &Request) -> Response {
        let local = matches!(request, Request::Read { local: true, .. });
        if !self.serves() || self.role == Role::Replica && !local {
            return Response::NotLeader;
        }
        let (key, value) = match request {
            Request::Read { key, .. } => {
                return Response::Saw {
                    value: self.registers.get(key).copied(),
                    position: self.position(),
                };
            }
            Request::Write { key, value } => (key, *value),
            Request::Cas { key, expected, new } if self.registers.get(key).copied() == *expected => {
                (key, *new)
            }
            Request::Cas { .. } => {
                return Response::CasFailed {
                    position: self.position(),
                };
            }
        };
        let position = bytes(self.log.len() + 1);
        self.log.push(Applied {
            position,
            key: key.clone(),
            value,
        });
        self.registers.insert(key.clone(), value);
        Response::Done { position }
    }

    /// Appends records of the upstream, if they begin where this log ends.
    fn receive(&mut self, from: usize, start: usize, records: Vec<Applied>, lineage: &[Segment], now: Time) {
        if self.upstream != Some(from) || self.role != Role::Replica || self.starts.is_some() {
            return;
        }
        self.fetches = now + FETCH;
        // The log may have been rewound or prolonged since it asked.
        if start != self.log.len() || shared(&self.lineage, start, lineage, start + records.len()) != start {
            return;
        }
        for record in records {
            self.registers.insert(record.key.clone(), record.value);
            self.log.push(record);
        }
        self.lineage = up_to(lineage, self.log.len());
    }

    fn follow(&mut self, leader: usize, now: Time) {
        self.promotes = None;
        if self.upstream != Some(leader) {
            self.upstream = Some(leader);
            self.fetches = now;
        }
    }

    /// Makes the node a replica. Its upstream will tell it if its log has diverged.
    fn demote(&mut self, leader: Option<usize>) {
        self.role = Role::Replica;
        self.promotes = None;
        self.upstream = leader;
        self.fetches = 0;
    }
}

const fn bytes(records: usize) -> u64 {
    records as u64 * RECORD
}

fn registers(log: &[Applied]) -> BTreeMap<String, Value> {
    log.iter()
        .map(|record| (record.key.clone(), record.value))
        .collect()
}

/// Number of records that two logs have in common.
fn shared(a: &[Segment], a_length: usize, b: &[Segment], b_length: usize) -> usize {
    let common = a.iter().zip(b).take_while(|(a, b)| a.branch == b.branch).count();
    let end = |lineage: &[Segment], length: usize| {
        lineage.get(common).map_or(length, |next| next.start.min(length))
    };
    end(a, a_length).min(end(b, b_length))
}

/// The lineage of the first records of a log. A segment that has begun and holds nothing yet is part of it.
fn up_to(lineage: &[Segment], length: usize) -> Vec<Segment> {
    lineage
        .iter()
        .copied()
        .filter(|segment| segment.start <= length)
        .collect()
}

#[cfg(test)]
mod tests;
