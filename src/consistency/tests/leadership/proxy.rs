//! A proxy: what `src/app/leaders.rs` and `src/cluster/group` do around [`GroupState`], in virtual time.
//!
//! The keeper asks each member once per interval, all of them more often while nobody leads, and never one that has not
//! answered yet; it makes epochs durable, one after the other. Whatever happens is told to the group in one place
//! ([`Sim::tell`]), which also tells whoever waits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bellwether_checkers::model::{MS, Time};
use bellwether_consistency::group::observation::ObservationSource;
use bellwether_consistency::group::state::Durable;
use bellwether_consistency::group::{
    Effect, Epoch, EpochKind, GroupEvent, GroupPhase, GroupState, LeaderKnowledge, Member, Observation, Role,
    Set,
};
use bellwether_core::Moment;

use crate::books::Books;
use crate::cache::Cached;
use crate::line::{Id, Line};
use crate::request::{Request, Stage};
use crate::settings::{Kind as Upstreams, Rule, Settings};
use crate::sim::{Heard, Input, Parcel, Sim, What, nanos};
use crate::upstream::CLUSTER;

#[derive(Debug)]
pub struct Proxy {
    /// Number of the process, counted from 0.
    pub process: u32,
    started: Time,
    pub stopped: bool,
    pub missed: Vec<Input>,
    pub state: GroupState,
    pub view: LeaderKnowledge,
    pub line: Line,
    pub requests: BTreeMap<Id, Request>,
    /// Responses by their keys.
    pub cache: BTreeMap<String, Cached>,
    pub disk: Durable,
    /// Time at which the disk has completed all writes.
    disk_free: Time,
    /// Last probe of each member; that of the registry is the last one.
    turns: Vec<Turn>,
    owed: Vec<Effect>,
    turn_at: Time,
    /// Members that other policies have ejected.
    pub ejected: Set,
    pub books: Books,
    /// Seconds by which its wall clock is ahead.
    pub ahead: i64,
}

#[derive(Debug, Clone, Copy)]
struct Turn {
    last: Moment,
    stretch: f64,
    /// Time of a probe that is not answered yet.
    asked: Option<Moment>,
}

const OVERDUE: Turn = Turn {
    last: Moment::ZERO,
    stretch: 0.0,
    asked: None,
};

/// `Moment::ZERO` is an hour before a process starts.
const PAST: Duration = Duration::from_secs(3600);

impl Proxy {
    pub fn new(settings: &Settings, started: Time, disk: Option<Durable>) -> Self {
        let now = Moment::ZERO.plus(PAST);
        let mut state = GroupState::new(settings.nodes as u16, now);
        if let Some(disk) = &disk {
            state.step(&settings.group, GroupEvent::Restored(disk.clone()), now);
        }
        Self {
            process: 0,
            started,
            stopped: false,
            missed: Vec::new(),
            view: state.view(),
            state,
            line: Line::default(),
            requests: BTreeMap::new(),
            cache: BTreeMap::new(),
            disk: disk.unwrap_or_default(),
            disk_free: 0,
            turns: vec![OVERDUE; settings.nodes + 1],
            owed: Vec::new(),
            turn_at: Time::MAX,
            ejected: Set::new(),
            books: Books::default(),
            ahead: 0,
        }
    }

    /// In the place of another process.
    pub fn after(mut self, old: &Self) -> Self {
        self.process = old.process + 1;
        self.books = old.books.next();
        self.ahead = old.ahead;
        self
    }

    /// Clock of this process.
    pub fn at(&self, now: Time) -> Moment {
        Moment::from_nanos(now - self.started).plus(PAST)
    }

    /// Wall clock, in seconds since 2024.
    pub fn wall(&self, now: Time) -> u32 {
        let seconds = (now / (1000 * MS)).cast_signed() + 90_000_000 + self.ahead;
        seconds as u32
    }
}

impl Sim {
    pub fn take_up(&mut self, p: usize, input: Input) {
        match input {
            Input::Turn => self.keep(p),
            Input::Heard(member, sent_at, heard) => self.hear(p, member, sent_at, heard),
            Input::Named(sent_at, key) => self.hear_registry(p, sent_at, key),
            Input::Kept(number, durable) => self.kept(p, number, durable),
            input => self.serve(p, &input),
        }
    }

    /// Takes in what happened. `since` is when it was true, if it was asked for.
    pub fn tell_as_of(&mut self, p: usize, event: GroupEvent, since: Moment) {
        let settings = &self.settings;
        let here = &mut self.proxies[p];
        let now = here.at(self.now);
        here.books.hear(&event, since);
        let (remembered, is_order) = (here.state.highest().to_vec(), event == GroupEvent::AcceptEpoch);
        let effects = here.state.step(&settings.group, event, now);
        if !is_order && effects.iter().any(|effect| matches!(effect, Effect::Accepted(_))) {
            here.books.accept(&remembered);
            self.stats.accepted += 1;
        }
        let view = here.state.view();
        let news = view != here.view;
        here.view = view;
        let has_leader = here.view.leader_at(now).is_some();
        let mut told = here.line.told(has_leader, &settings.hold, now);
        if news {
            let waits = |(id, request): (&Id, &Request)| (request.stage == Stage::Waits).then_some(*id);
            told.extend(here.requests.iter().filter_map(waits));
        }
        for effect in effects {
            if !(matches!(effect, Effect::Probe(_)) && here.owed.contains(&effect)) {
                here.owed.push(effect);
            }
        }
        let owes = !here.owed.is_empty();
        self.go(p, told);
        if owes {
            self.turn(p);
        }
    }

    pub fn tell(&mut self, p: usize, event: GroupEvent) {
        let now = self.proxies[p].at(self.now);
        self.tell_as_of(p, event, now);
    }

    /// Wakes the keeper.
    pub fn turn(&mut self, p: usize) {
        self.turn_in(p, MS / 100);
    }

    fn turn_in(&mut self, p: usize, after: Time) {
        let at = self.now + after;
        if at < self.proxies[p].turn_at {
            self.proxies[p].turn_at = at;
            self.later(p, after, Input::Turn);
        }
    }

    fn keep(&mut self, p: usize) {
        if self.now < self.proxies[p].turn_at {
            return;
        }
        self.proxies[p].turn_at = Time::MAX;
        let now = self.proxies[p].at(self.now);
        if now >= self.proxies[p].state.wake() {
            self.tell(p, GroupEvent::Tick);
            let wake = self.proxies[p].state.wake();
            self.must(wake > now, "a tick is not asked for at once again", || {
                format!("{wake:?}")
            });
        }
        for effect in std::mem::take(&mut self.proxies[p].owed) {
            self.perform(p, effect);
        }
        let next = self.ask_members(p, now).min(self.proxies[p].state.wake());
        let pause = nanos(next.since(now)).clamp(MS, 60_000 * MS);
        self.turn_in(p, pause);
    }

    fn perform(&mut self, p: usize, effect: Effect) {
        self.note(|| format!("proxy {p}   {effect:?}"));
        match effect {
            Effect::Persist(number, durable) => {
                let slow = if self.rng.below(20) == 0 { 400 } else { 10 };
                let takes = MS + Time::from(self.rng.below(slow)) * MS;
                let here = &mut self.proxies[p];
                here.disk_free = here.disk_free.max(self.now) + takes;
                let after = here.disk_free - self.now;
                self.later(p, after, Input::Kept(number, durable));
            }
            Effect::Probe(member) => {
                let turn = &mut self.proxies[p].turns[member.index()];
                if turn.asked.is_none() {
                    *turn = OVERDUE;
                }
            }
            Effect::LeaderChanged(_) => self.stats.changes += 1,
            Effect::Fenced(why) | Effect::Accepted(why) => {
                let went_back = self.upstream.went_back;
                self.must(
                    went_back,
                    "a lower epoch is refused or accepted only if the group went back",
                    || why.to_string(),
                );
            }
            _ => {}
        }
    }

    fn kept(&mut self, p: usize, number: u64, durable: Durable) {
        let before = &self.proxies[p].disk.epochs;
        let lower = before.iter().find(|before| {
            let mut now = durable.epochs.iter();
            !now.any(|now| now.kind == before.kind && now >= before)
        });
        let lower = lower.copied().filter(|_| self.stats.accepted == 0);
        self.must(lower.is_none(), "an epoch on the disk never goes back", || {
            format!("{lower:?} before {durable:?}")
        });
        let here = &mut self.proxies[p];
        for epoch in &durable.epochs {
            here.books.act(*epoch);
        }
        here.disk = durable;
        self.tell(p, GroupEvent::Persisted(number));
    }

    /// Asks whoever is due, and says when the next one is.
    fn ask_members(&mut self, p: usize, now: Moment) -> Moment {
        let asks = |request: &Request| request.stage == Stage::Waits && request.confirms.is_some();
        let every = match self.proxies[p].view.phase {
            GroupPhase::Steady if self.proxies[p].requests.values().any(asks) => Duration::from_millis(20),
            GroupPhase::Steady => self.settings.interval,
            _ => self.settings.interval.min(Duration::from_millis(200)),
        };
        let registry = self.settings.kind == Upstreams::Async { registry: true };
        let members = self.settings.nodes;
        let mut next = Moment::FAR_FUTURE;
        for node in 0..members + usize::from(registry) {
            let turn = &mut self.proxies[p].turns[node];
            if turn.asked.is_some() {
                continue;
            }
            let due = turn.last.plus(every.mul_f64(turn.stretch));
            if now < due {
                next = next.min(due);
                continue;
            }
            turn.asked = Some(now);
            let (what, silence) = if node == members {
                (What::Key(now), Input::Named(now, None))
            } else {
                let silence = Input::Heard(Member(node as u16), now, Heard::Silence);
                (What::Question(now), silence)
            };
            self.later(p, nanos(self.settings.timeout), silence);
            let process = self.proxies[p].process;
            self.out(Parcel {
                proxy: p,
                process,
                node,
                what,
            });
        }
        next
    }

    /// Whether this is the answer that is waited for; then the next question may be put.
    fn is_awaited(&mut self, p: usize, node: usize, sent_at: Moment) -> bool {
        let stretch = self.rng.unit().mul_add(0.2, 0.9);
        let turn = &mut self.proxies[p].turns[node];
        let awaited = turn.asked == Some(sent_at);
        if awaited {
            *turn = Turn {
                last: sent_at,
                stretch,
                asked: None,
            };
        }
        awaited
    }

    fn hear(&mut self, p: usize, member: Member, sent_at: Moment, heard: Heard) {
        if !self.is_awaited(p, member.index(), sent_at) {
            return;
        }
        self.turn(p);
        match heard {
            Heard::Said(word) => {
                let now = self.proxies[p].at(self.now);
                self.tell(p, GroupEvent::Connected(member, sent_at));
                let asked = if self.settings.lacks(Rule::AgeOfQuestions) {
                    now
                } else {
                    sent_at
                };
                let mut said = Observation::new(member, 0, ObservationSource::HttpProbe, asked);
                said.received_at = now;
                said.cluster_id = Some(Arc::from(CLUSTER));
                said.role = word.role;
                said.epoch = word.epoch;
                said.position = Some(word.position);
                said.lineage = word.lineage;
                said.authority = word.authority;
                if self.settings.lacks(Rule::OnlyClaimsAge) {
                    said.sent_at = asked.minus(word.age);
                } else {
                    said.age = word.age;
                }
                said.is_alone = word.is_alone;
                said.ttl = self.settings.group.claim_ttl;
                self.tell_as_of(p, GroupEvent::Observed(said), sent_at);
                let waits = |(id, request): (&Id, &Request)| {
                    let asks = request.confirms.is_some_and(|leader| leader.member == member);
                    (request.stage == Stage::Waits && asks).then_some(*id)
                };
                let told = self.proxies[p].requests.iter().filter_map(waits).collect();
                self.go(p, told);
            }
            Heard::Nothing => self.tell(p, GroupEvent::Connected(member, sent_at)),
            Heard::Refused => self.tell(p, GroupEvent::ConnectFailed(member, sent_at)),
            Heard::Silence => {}
        }
    }

    fn hear_registry(&mut self, p: usize, sent_at: Moment, key: Option<Option<(usize, u64)>>) {
        if !self.is_awaited(p, self.settings.nodes, sent_at) {
            return;
        }
        self.turn(p);
        let Some(key) = key else {
            return self.tell(p, GroupEvent::ProviderLost(ObservationSource::Etcd));
        };
        self.tell(p, GroupEvent::ProviderBack(ObservationSource::Etcd));
        let Some((holder, revision)) = key else {
            return self.tell_as_of(p, GroupEvent::Vacant(ObservationSource::Etcd, sent_at), sent_at);
        };
        let mut said = Observation::new(Member(holder as u16), 0, ObservationSource::Etcd, sent_at);
        said.received_at = self.proxies[p].at(self.now);
        said.role = Role::Leader;
        said.epoch = Some(Epoch::new(EpochKind::EtcdKey, revision));
        said.ttl = self.settings.group.claim_ttl;
        self.tell_as_of(p, GroupEvent::Observed(said), sent_at);
    }
}
