//! The world: time, the network between proxies and nodes, and the clients.
//!
//! Everything that happens is an [`Event`] in one queue; chance comes from one seed. A message to a node can be lost on its
//! way there or on the way back, and whoever sent it learns neither. A proxy that is stopped takes up what it has missed
//! when it goes on, in any order; one that is started anew knows what is on its disk.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bellwether_checkers::history::{NEVER, Notes};
use bellwether_checkers::model::{MS, Request as Asked, Response, Time};
use bellwether_checkers::{Kind, Operation, Outcome};
use bellwether_consistency::group::consistency::Strong;
use bellwether_consistency::group::state::Durable;
use bellwether_consistency::group::token::{MAC, Past, Token, TokenEntry, seal};
use bellwether_consistency::group::{Lineage, Member, Position, Role};
use bellwether_core::{Moment, Prng};

use crate::line::Id;
use crate::proxy::Proxy;
use crate::request::{GROUP, Sent};
use crate::settings::{Rule, Settings};
use crate::upstream::{Upstream, Word};

#[derive(Debug)]
pub enum Event {
    /// A session asks for something.
    Ask(usize),
    /// Input of a proxy, if it is still the same process.
    At(usize, u32, Input),
    /// Arrival of a message at a node, or at the registry.
    Reach(Parcel),
    /// A proxy that was stopped goes on.
    GoOn(usize),
    /// A fault.
    Strike,
    /// The end of all faults.
    Heal,
    /// An operator looks after what does not recover by itself.
    Operate,
}

/// Input of a proxy.
#[derive(Debug)]
pub enum Input {
    /// The keeper's next turn.
    Turn,
    /// A request came.
    Come(Id),
    /// A request is to be placed, in this step of it.
    Go(Id, u32),
    /// The end of a request's wait.
    Late(Id, u32),
    /// A request goes to whom it was placed with.
    Send(Id, u32),
    /// A try has ended.
    Ended(Id, u32, Ending),
    /// A client has no patience any more.
    Leave(Id),
    /// A member was asked then.
    Heard(Member, Moment, Heard),
    /// The registry was asked then: who holds the key, and since which revision.
    Named(Moment, Option<Option<(usize, u64)>>),
    /// The disk has saved this.
    Kept(u64, Durable),
}

/// End of an attempt, as far as the proxy can see.
#[derive(Debug, Clone, Copy)]
pub enum Ending {
    /// There was no connection.
    Unreached,
    /// The connection broke, and the request may have been executed.
    Broken,
    /// An answer, and the history that it names.
    Answer(Response, Option<Lineage>),
}

/// Result of a probe.
#[derive(Debug, Clone)]
pub enum Heard {
    Said(Word),
    /// An answer of a member that neither leads nor follows.
    Nothing,
    Refused,
    Silence,
}

#[derive(Debug)]
pub struct Parcel {
    pub proxy: usize,
    pub process: u32,
    pub node: usize,
    pub what: What,
}

#[derive(Debug)]
pub enum What {
    Question(Moment),
    Request(Id, u32, Asked),
    /// To the registry.
    Key(Moment),
}

/// A client: one request at a time, through whichever proxy.
#[derive(Debug)]
pub struct Session {
    /// Token that it passes from response to request.
    pub token: Option<String>,
    /// Number of times that it was told of lost data.
    pub resets: u64,
    wrote: u64,
}

/// Operation of a client, with additional facts.
#[derive(Debug)]
pub struct Op {
    pub operation: Operation,
    pub session: usize,
    pub proxy: usize,
    /// Position of the write, if the response named it.
    pub written: Option<TokenEntry>,
    /// The answer said itself that it is less than what was promised.
    pub labelled: bool,
    /// The leader served it.
    pub by_leader: bool,
    /// Node that served a read.
    pub at: Option<usize>,
}

/// Violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wrong {
    /// The invariant.
    pub what: &'static str,
    pub detail: String,
    pub at: Time,
}

/// Numbers that show how eventful a run was.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally {
    pub done: u32,
    pub unknown: u32,
    pub excluded: u32,
    pub stale: u32,
    pub read: u32,
    pub labelled: u32,
    pub checked: u32,
    pub again: u32,
    pub changes: u32,
    pub held: u32,
    pub restarts: u32,
    pub lost: u32,
    pub accepted: u32,
    pub cached: u32,
    pub cached_in_session: u32,
}

impl Tally {
    pub fn add(&mut self, other: &Self) {
        self.done += other.done;
        self.unknown += other.unknown;
        self.excluded += other.excluded;
        self.stale += other.stale;
        self.read += other.read;
        self.labelled += other.labelled;
        self.checked += other.checked;
        self.again += other.again;
        self.changes += other.changes;
        self.held += other.held;
        self.restarts += other.restarts;
        self.lost += other.lost;
        self.accepted += other.accepted;
        self.cached += other.cached;
        self.cached_in_session += other.cached_in_session;
    }
}

#[derive(Debug)]
pub struct Sim {
    pub now: Time,
    pub settings: Settings,
    pub rng: Prng,
    pub upstream: Upstream,
    pub proxies: Vec<Proxy>,
    pub sessions: Vec<Session>,
    pub ops: Vec<Op>,
    /// Links that lose messages: proxy, node, and whether on the way back. The registry is the node behind the last.
    pub cut: BTreeSet<(usize, usize, bool)>,
    /// Additional delay by link.
    pub slow: BTreeMap<(usize, usize), Time>,
    pub tickets: BTreeMap<u64, Sent>,
    /// Leaders that ask their quorum before they say how far they have come: to whom, which process, who, and when asked.
    confirming: BTreeMap<u64, (usize, u32, usize, Moment)>,
    /// Questions that lie in the socket of a paused node.
    pub unread: Vec<Parcel>,
    pub wrong: Option<Wrong>,
    pub stats: Tally,
    /// The last things that happened, if somebody wants to read them.
    pub trace: Option<VecDeque<String>>,
    pub healed: Option<Time>,
    queue: BTreeMap<(Time, u64), Event>,
    queued: u64,
}

impl Sim {
    pub fn new(settings: Settings, mut rng: Prng, trace: bool) -> Self {
        let upstream = Upstream::new(settings.kind, settings.manner, settings.nodes, &mut |below| {
            rng.below(below)
        });
        let session = |_| Session {
            token: None,
            resets: 0,
            wrote: 0,
        };
        let mut sim = Self {
            now: 0,
            proxies: (0..settings.proxies)
                .map(|_| Proxy::new(&settings, 0, None))
                .collect(),
            sessions: settings.sessions.iter().map(session).collect(),
            settings,
            rng,
            upstream,
            ops: Vec::new(),
            cut: BTreeSet::new(),
            slow: BTreeMap::new(),
            tickets: BTreeMap::new(),
            confirming: BTreeMap::new(),
            unread: Vec::new(),
            wrong: None,
            stats: Tally::default(),
            trace: trace.then(VecDeque::new),
            healed: None,
            queue: BTreeMap::new(),
            queued: 0,
        };
        for proxy in 0..sim.proxies.len() {
            sim.turn(proxy);
        }
        for session in 0..sim.sessions.len() {
            let first = Time::from(sim.rng.below(1000)) * MS;
            sim.schedule(first, Event::Ask(session));
        }
        sim
    }

    /// Lets everything happen until then, or until something is wrong.
    pub fn run(&mut self, until: Time, mut judge_suspect: impl FnMut(&mut Self, &Event)) {
        while self.wrong.is_none() {
            let queued = self.queue.first_key_value().map_or(Time::MAX, |((at, _), _)| *at);
            let next = queued.min(self.upstream.next().max(self.now + 1));
            if next > until {
                return;
            }
            self.now = self.now.max(next);
            self.settle_upstream();
            let mut at_once = 0;
            while self.wrong.is_none()
                && let Some(first) = self.queue.first_entry().filter(|first| first.key().0 <= self.now)
            {
                let event = first.remove();
                at_once += 1;
                self.must(at_once < 100_000, "time goes on", || format!("{event:?}"));
                match event {
                    Event::Ask(session) => self.ask(session),
                    Event::At(proxy, process, input) => self.at(proxy, process, input),
                    Event::Reach(parcel) => self.reach(parcel),
                    Event::GoOn(proxy) => self.go_on(proxy),
                    event @ (Event::Strike | Event::Heal | Event::Operate) => judge_suspect(self, &event),
                }
            }
        }
    }

    /// Takes what upstreams have answered.
    pub fn settle_upstream(&mut self) {
        let rng = &mut self.rng;
        let answers = self.upstream.tick(self.now, &mut |below| rng.below(below));
        for (ticket, response) in answers {
            if let Some((proxy, process, node, sent_at)) = self.confirming.remove(&ticket) {
                let heard = match (response, self.upstream.says(node, self.now)) {
                    (Response::Saw { position, .. }, Some(said)) => Heard::Said(Word {
                        position: Position::U64(position),
                        ..said
                    }),
                    _ => Heard::Nothing,
                };
                self.back(proxy, process, node, Input::Heard(member(node), sent_at, heard));
                continue;
            }
            let Some(sent) = self.tickets.remove(&ticket) else {
                continue;
            };
            let ending = Ending::Answer(response, self.upstream.history(sent.node));
            self.back(
                sent.proxy,
                sent.process,
                sent.node,
                Input::Ended(sent.id, sent.step, ending),
            );
        }
    }

    pub fn schedule(&mut self, after: Time, event: Event) {
        self.queued += 1;
        self.queue.insert((self.now + after, self.queued), event);
    }

    /// Schedules an input of a proxy.
    pub fn later(&mut self, proxy: usize, after: Time, input: Input) {
        let process = self.proxies[proxy].process;
        self.schedule(after, Event::At(proxy, process, input));
    }

    pub fn note(&mut self, what: impl FnOnce() -> String) {
        let now = self.now;
        if let Some(trace) = &mut self.trace {
            trace.push_back(format!("{:>12.6}  {}", now as f64 / 1e9, what()));
            if trace.len() > 4000 {
                trace.pop_front();
            }
        }
    }

    pub fn must(&mut self, holds: bool, what: &'static str, detail: impl FnOnce() -> String) {
        if !holds && self.wrong.is_none() {
            let (detail, at) = (detail(), self.now);
            self.wrong = Some(Wrong { what, detail, at });
        }
    }

    // ---- the network ----

    fn travel(&mut self, proxy: usize, node: usize) -> Time {
        let slow = self.slow.get(&(proxy, node)).copied().unwrap_or(0);
        MS / 10 + Time::from(self.rng.below(1000)) * (MS / 1000) + slow
    }

    /// Sends something to a node.
    pub fn out(&mut self, parcel: Parcel) {
        let takes = self.travel(parcel.proxy, parcel.node);
        self.schedule(takes, Event::Reach(parcel));
    }

    /// Sends an answer of a node back.
    fn back(&mut self, proxy: usize, process: u32, node: usize, input: Input) {
        if !self.cut.contains(&(proxy, node, true)) {
            let takes = self.travel(proxy, node);
            self.schedule(takes, Event::At(proxy, process, input));
        }
    }

    fn reach(&mut self, parcel: Parcel) {
        let Parcel {
            proxy,
            process,
            node,
            ref what,
        } = parcel;
        if self.cut.contains(&(proxy, node, false)) {
            return;
        }
        if let What::Key(sent_at) = *what {
            let key = self.upstream.key();
            return self.back(proxy, process, node, Input::Named(sent_at, Some(key)));
        }
        if self.upstream.is_dead(node) {
            let gone = match *what {
                What::Question(sent_at) => Input::Heard(member(node), sent_at, Heard::Refused),
                What::Request(id, step, _) => Input::Ended(id, step, Ending::Broken),
                What::Key(_) => return,
            };
            return self.back(proxy, process, node, gone);
        }
        match parcel.what {
            What::Question(_) if self.upstream.is_paused(node) => self.unread.push(parcel),
            What::Question(sent_at) => {
                let said = self.upstream.says(node, self.now);
                let leads = said.as_ref().is_some_and(|said| said.role == Role::Leader);
                if leads && self.settings.strong == Strong::Barrier {
                    let asked = Asked::Read {
                        key: String::new(),
                        local: false,
                    };
                    let ticket = self.upstream.handle(node, asked);
                    self.confirming.insert(ticket, (proxy, process, node, sent_at));
                    return;
                }
                let heard = said.map_or(Heard::Nothing, Heard::Said);
                self.back(proxy, process, node, Input::Heard(member(node), sent_at, heard));
            }
            What::Request(id, step, request) => {
                let ticket = self.upstream.handle(node, request);
                let sent = Sent {
                    proxy,
                    process,
                    node,
                    id,
                    step,
                };
                self.tickets.insert(ticket, sent);
            }
            What::Key(_) => {}
        }
    }

    /// A node goes on. What lay in its socket is answered first, with what it still believes.
    pub fn resume(&mut self, node: usize) {
        let rng = &mut self.rng;
        self.upstream.resume(node, &mut |below| rng.below(below));
        let (read, unread) = std::mem::take(&mut self.unread)
            .into_iter()
            .partition(|parcel| parcel.node == node);
        self.unread = unread;
        let read: Vec<Parcel> = read;
        for parcel in read {
            self.reach(parcel);
        }
    }

    // ---- clients ----

    fn ask(&mut self, number: usize) {
        let policy = self.settings.sessions[number];
        let proxy = self.rng.below(self.proxies.len() as u32) as usize;
        let session = &mut self.sessions[number];
        let writes = self.rng.below(5) < 2;
        let kind = if writes {
            session.wrote += 1;
            Kind::Write((number as u64) << 32 | session.wrote)
        } else {
            Kind::Read
        };
        let operation = Operation {
            session: number as u64,
            key: format!("k{}", self.rng.below(3)),
            kind,
            call: self.now,
            ret: NEVER,
            outcome: Outcome::Unknown,
            notes: Notes {
                level: Some(policy.level.name().to_owned()),
                before: session.token.clone(),
                ..Notes::default()
            },
        };
        self.ops.push(Op {
            operation,
            session: number,
            proxy,
            written: None,
            labelled: false,
            by_leader: false,
            at: None,
        });
        let id = (self.ops.len() - 1) as Id;
        self.later(proxy, MS / 10, Input::Come(id));
        if self.healed.is_none() && self.rng.below(40) == 0 {
            let patience = Time::from(self.rng.below(4000)) * MS;
            self.later(proxy, patience, Input::Leave(id));
        }
    }

    /// A client is told, or learns that it will not be.
    pub fn tell_client(&mut self, id: Id, outcome: Outcome, seen: Option<TokenEntry>, label: Label) {
        let op = &mut self.ops[id as usize];
        let writes = op.operation.kind != Kind::Read;
        let session = &mut self.sessions[op.session];
        let mut lost = label == Label::Reset;
        if let Some(seen) = seen {
            let here = &self.proxies[op.proxy];
            let wall = here.wall(self.now);
            let mut token = session.token.as_deref().map_or_else(
                || Token::new(1, wall, [op.session as u8; 6]),
                |token| Token::decode(token.as_bytes()).expect("it is ours").token,
            );
            let (next, past) = match token.of(GROUP) {
                Some(before) if label != Label::Reset => before.after(&seen, &here.view.forks),
                _ => (seen.clone(), Past::Kept),
            };
            lost |= past != Past::Kept;
            token.forget(GROUP);
            token.see(next);
            token.issued = wall;
            session.token = Some(seal(&token.body(GROUP), [0; MAC]));
            op.operation.notes.after.clone_from(&session.token);
            op.written = writes.then_some(seen);
        }
        // What it did before it was told of a loss is another session's.
        session.resets += u64::from(lost);
        op.operation.session = session.resets << 32 | op.session as u64;
        op.operation.ret = self.now;
        op.operation.outcome = outcome;
        op.labelled = lost || label == Label::Degraded;
        match outcome {
            Outcome::Done => self.stats.done += 1,
            Outcome::Saw(_) => self.stats.read += 1,
            Outcome::StaleLeader => self.stats.stale += 1,
            Outcome::Unknown | Outcome::Unreplicated if writes => self.stats.unknown += 1,
            Outcome::NotExecuted | Outcome::Refused if writes => self.stats.excluded += 1,
            _ => {}
        }
        self.stats.labelled += u32::from(op.labelled);
        self.stats.lost += u32::from(lost);
        let (number, operation) = (op.session, op.operation.clone());
        self.note(|| format!("client    #{id} {operation}"));
        let think = self.settings.think.as_millis() as u32;
        let think = Time::from(1 + self.rng.below(think)) * MS;
        self.schedule(think, Event::Ask(number));
    }

    /// A proxy's process is gone, and another one takes its place.
    pub fn restart(&mut self, proxy: usize) {
        self.stats.restarts += 1;
        self.note(|| format!("proxy {proxy}   starts anew"));
        let old = &mut self.proxies[proxy];
        let disk = old.disk.clone();
        let unread = old.missed.iter().filter_map(|input| match input {
            Input::Come(id) => Some(*id),
            _ => None,
        });
        let pending: Vec<Id> = old.requests.keys().copied().chain(unread).collect();
        let disk = (!self.settings.lacks(Rule::DurableEpochs)).then_some(disk);
        let next = Proxy::new(&self.settings, self.now, disk).after(old);
        *old = next;
        for id in pending {
            self.tell_client(id, Outcome::Unknown, None, Label::None);
        }
        self.turn(proxy);
    }

    pub fn stop(&mut self, proxy: usize) {
        self.note(|| format!("proxy {proxy}   is stopped"));
        self.proxies[proxy].stopped = true;
    }

    /// Resumes a stopped proxy, which takes up what it has missed in any order.
    pub fn go_on(&mut self, proxy: usize) {
        self.proxies[proxy].stopped = false;
        self.note(|| format!("proxy {proxy}   goes on"));
        let missed = std::mem::take(&mut self.proxies[proxy].missed);
        for input in missed {
            let soon = Time::from(self.rng.below(1000)) * (MS / 1000);
            self.later(proxy, soon, input);
        }
    }

    fn at(&mut self, proxy: usize, process: u32, input: Input) {
        let here = &mut self.proxies[proxy];
        if here.process != process {
            // The connection of a client that came too late breaks before anything was read.
            if let Input::Come(id) = input {
                self.tell_client(id, Outcome::Unknown, None, Label::None);
            }
            return;
        }
        if here.stopped {
            here.missed.push(input);
            return;
        }
        self.take_up(proxy, input);
        if let Some(problem) = self.proxies[proxy].line.problem(&self.settings.hold) {
            self.must(false, "a hold keeps its limits", || problem);
        }
    }
}

/// Label of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Label {
    None,
    /// Less than was promised.
    Degraded,
    /// The state that the session had seen is lost.
    Reset,
}

pub fn member(node: usize) -> Member {
    Member(node as u16)
}

pub fn nanos(length: Duration) -> Time {
    length.as_nanos() as Time
}
