//! A request on its way through a proxy: [`LeaderRouting`] as `src/proxy/leader/mod.rs` drives it, with sessions.
//!
//! Before each try it is asked who may answer; where it says so the request waits, in the line or for news; what the
//! try rests on is looked at again when it is sent; and the answer is judged before it is passed on. An answer that names
//! less than the session has seen is not passed on: another member is asked.

use bellwether_checkers::Outcome;
use bellwether_checkers::model::{MS, Request as Asked, Response, Time};
use bellwether_consistency::group::cached::Provenance;
use bellwether_consistency::group::fence::{AckDecision, judge_ack};
use bellwether_consistency::group::hold::{HoldDecision, HoldRefusal};
use bellwether_consistency::group::lineage::Coverage;
use bellwether_consistency::group::token::{GroupId, Token, TokenEntry};
use bellwether_consistency::group::{
    Basis, ConsistencyLevel, Durability, GroupEvent, Leader, LeaderKnowledge, LeaderRouting, Lineage, Member,
    MemberStatus, Need, Operation, Position, ReadPolicy, RouteTo, RoutingInput, Set,
};
use bellwether_core::Moment;

use crate::cache::Cached;
use crate::line::Id;
use crate::settings::{Rule, Settings};
use crate::sim::{Ending, Input, Label, Parcel, Sim, What, nanos};
use crate::upstream::CLUSTER;

pub const GROUP: GroupId = GroupId::of("db");

/// Connections that may fail.
const UNSEEN: u32 = 5;
/// Reads that may break.
const BROKEN: u32 = 3;

/// To whom the answer of an upstream goes.
#[derive(Debug)]
pub struct Sent {
    pub proxy: usize,
    pub process: u32,
    pub node: usize,
    pub id: Id,
    pub step: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Before the decision where it goes.
    Placing,
    /// Waiting for news of the group.
    Waits,
    /// In the queue for the leader.
    Held,
    /// Picked a member, not sent yet.
    Picked,
    /// Sent.
    Sent,
}

#[derive(Debug)]
pub struct Request {
    pub stage: Stage,
    /// Counts the stages, so that what was meant for an earlier one is known.
    step: u32,
    routing: LeaderRouting,
    write: Option<u64>,
    /// State that the session has seen.
    seen: Option<TokenEntry>,
    /// Leader that is asked to confirm its position.
    pub confirms: Option<Leader>,
    target: Member,
    sent_at: Moment,
    /// What was known about its member when a read was sent, in a world with a cache.
    provenance: Option<Provenance>,
    /// Released from the queue as the first one, for which the others wait.
    pass: bool,
    has_waited: bool,
    /// The state that the session had seen is lost.
    is_reset: bool,
    unseen: u32,
    broken: u32,
}

/// Data that a session needs to see: a history, and the position on it if known.
type Needed = Option<(Lineage, Option<Position>)>;

fn need(needed: &Needed) -> Need<'_> {
    match needed {
        None => Need::Nothing,
        Some((_, None)) => Need::Leader,
        Some((lineage, Some(position))) => Need::Position(*lineage, position),
    }
}

impl Request {
    fn needed(&self, settings: &Settings, view: &LeaderKnowledge) -> Needed {
        let seen = self.seen.as_ref().filter(|_| !settings.lacks(Rule::Tokens))?;
        let needed = match self.routing.policy.level {
            ConsistencyLevel::ReadYourWrites => seen.needed(),
            ConsistencyLevel::Monotonic => seen.read.clone(),
            _ => return None,
        };
        let lineage = match view.lineage {
            Some(present) if settings.lacks(Rule::Histories) => present,
            _ => seen.lineage,
        };
        (seen.pinned || needed.is_some()).then_some((lineage, needed))
    }

    fn label(&self) -> Label {
        match self.routing.basis() {
            _ if self.is_reset => Label::Reset,
            Basis::Degraded(_) => Label::Degraded,
            Basis::Proven | Basis::Unproven | Basis::Leader(_) => Label::None,
        }
    }

    /// The present as its routing sees it.
    fn present(&self, settings: &Settings, view: &LeaderKnowledge, now: Moment) -> Moment {
        match self.write {
            Some(_) => present(settings, view, now),
            None => now,
        }
    }
}

/// Status of a member. Some of the time a test request is due for ejected ones.
fn status(ejected: &Set, member: Member, now: Moment) -> MemberStatus {
    let is_due = (now.as_nanos() / 1_000_000_000).is_multiple_of(2);
    match ejected.contains(member) {
        false => MemberStatus::InService,
        true if is_due => MemberStatus::ProbeDue,
        true => MemberStatus::LastResort,
    }
}

/// The time as a proxy sees it that does not let claims run out.
fn present(settings: &Settings, view: &LeaderKnowledge, now: Moment) -> Moment {
    match view.incumbent {
        Some(leader) if settings.lacks(Rule::ClaimsEnd) => {
            now.min(leader.usable_until.minus(std::time::Duration::from_nanos(1)))
        }
        _ => now,
    }
}

impl Sim {
    pub fn serve(&mut self, p: usize, input: &Input) {
        match *input {
            Input::Come(id) => self.come(p, id),
            Input::Leave(id) => self.leave(p, id),
            Input::Go(id, step) => match self.stage(p, id, step) {
                Some(Stage::Held) => {
                    self.change(p, id, |request| (request.pass, request.has_waited) = (true, true));
                    self.place(p, id);
                }
                Some(Stage::Waits) => self.place(p, id),
                Some(Stage::Placing) => self.begin(p, id),
                Some(Stage::Picked | Stage::Sent) | None => {}
            },
            Input::Late(id, step) => match self.stage(p, id, step) {
                Some(Stage::Held) if self.proxies[p].line.has(id) => {
                    self.proxies[p].line.leave(id, HoldRefusal::WindowExceeded);
                    self.finish(p, id, Outcome::NotExecuted, None);
                }
                Some(Stage::Waits) => self.place(p, id),
                Some(Stage::Sent) => self.finish(p, id, Outcome::Unknown, None),
                Some(Stage::Held | Stage::Placing | Stage::Picked) | None => {}
            },
            Input::Send(id, step) if self.stage(p, id, step) == Some(Stage::Picked) => self.send(p, id),
            Input::Ended(id, step, ending) if self.stage(p, id, step) == Some(Stage::Sent) => {
                self.ended(p, id, ending);
            }
            _ => {}
        }
    }

    /// Stage of a request, if it is still in that step.
    fn stage(&self, p: usize, id: Id, step: u32) -> Option<Stage> {
        let request = self.proxies[p].requests.get(&id)?;
        (request.step == step).then_some(request.stage)
    }

    fn change(&mut self, p: usize, id: Id, change: impl FnOnce(&mut Request)) {
        if let Some(request) = self.proxies[p].requests.get_mut(&id) {
            change(request);
        }
    }

    /// Places these requests again, in a moment.
    pub fn go(&mut self, p: usize, ids: Vec<Id>) {
        for id in ids {
            if let Some(request) = self.proxies[p].requests.get(&id) {
                let (step, soon) = (request.step, Time::from(self.rng.below(50)) * (MS / 1000));
                self.later(p, soon, Input::Go(id, step));
            }
        }
    }

    fn come(&mut self, p: usize, id: Id) {
        let op = &self.ops[id as usize];
        let now = self.proxies[p].at(self.now);
        let token = self.sessions[op.session].token.as_deref();
        let token = token.map(|token| Token::decode(token.as_bytes()).expect("it is ours").token);
        let wall = self.proxies[p].wall(self.now);
        let seen = token
            .filter(|token| !token.is_older_than(3600, wall))
            .and_then(|token| token.of(GROUP).cloned());
        let epoch = seen.as_ref().and_then(|seen| seen.epoch);
        let write = op.operation.kind.writes();
        let operation = match write {
            Some(_) => Operation::Write,
            None => Operation::Read,
        };
        let policy = ReadPolicy {
            strong: self.settings.strong,
            ..self.settings.sessions[op.session]
        };
        let deadline = now.plus(self.settings.within);
        let request = Request {
            stage: Stage::Placing,
            step: 0,
            routing: LeaderRouting::new(operation, policy, now, deadline, self.settings.hold.max_wait),
            write,
            seen,
            confirms: None,
            target: Member(0),
            sent_at: now,
            provenance: None,
            pass: false,
            has_waited: false,
            is_reset: false,
            unseen: 0,
            broken: 0,
        };
        self.proxies[p].requests.insert(id, request);
        // A token signed by one of the proxies counts like a claim.
        if let Some(epoch) = epoch
            && self.proxies[p]
                .view
                .highest_like(epoch)
                .is_none_or(|highest| highest < epoch)
        {
            self.tell(p, GroupEvent::TokenEpoch(epoch));
        }
        let needed = self.proxies[p].requests[&id].needed(&self.settings, &self.proxies[p].view);
        if write.is_none()
            && let Some((outcome, seen)) = self.cached(p, id, policy.level, need(&needed))
        {
            return self.finish(p, id, outcome, Some(seen));
        }
        self.begin(p, id);
    }

    fn leave(&mut self, p: usize, id: Id) {
        match self.proxies[p].requests.get(&id).map(|request| request.stage) {
            None => return,
            Some(Stage::Held) => self.proxies[p].line.leave(id, HoldRefusal::ClientGone),
            Some(_) => {}
        }
        self.finish(p, id, Outcome::Unknown, None);
    }

    /// Places it anew, for its first try or another one.
    fn begin(&mut self, p: usize, id: Id) {
        self.change(p, id, |request| request.has_waited = request.pass);
        self.place(p, id);
    }

    fn place(&mut self, p: usize, id: Id) {
        for _ in 0..20 {
            let now = self.proxies[p].at(self.now);
            self.confirm(p, id, now);
            let (settings, here) = (&self.settings, &mut self.proxies[p]);
            let Some(request) = here.requests.get_mut(&id) else {
                return;
            };
            request.step += 1;
            (request.stage, request.confirms) = (Stage::Placing, None);
            request.is_reset = false;
            let (step, deadline) = (request.step, request.routing.deadline);
            if now >= deadline {
                return self.finish(p, id, Outcome::NotExecuted, None);
            }
            let needed = request.needed(settings, &here.view);
            let known = RoutingInput {
                view: &here.view,
                session: need(&needed),
                is_queued: here.line.looks() && !request.has_waited,
                now: request.present(settings, &here.view, now),
            };
            let status = |member| status(&here.ejected, member, now);
            match request.routing.next(&known, status, || true) {
                RouteTo::Members(members) => return self.pick(p, id, &members),
                RouteTo::Lost(leader) => {
                    request.is_reset = true;
                    return self.pick(p, id, &Set::only(leader.member));
                }
                RouteTo::Confirm(leader) => {
                    (request.stage, request.confirms) = (Stage::Waits, Some(leader));
                    if self.confirm(p, id, now) {
                        continue;
                    }
                    self.turn(p);
                    let end = now.plus(self.settings.timeout).min(deadline);
                    return self.later(p, nanos(end.since(now)), Input::Late(id, step));
                }
                RouteTo::Wait(end) => {
                    request.stage = Stage::Waits;
                    return self.later(p, nanos(end.since(now)), Input::Late(id, step));
                }
                RouteTo::Hold(_) => {
                    if !self.hold(p, id, now) {
                        return;
                    }
                }
                RouteTo::Refuse(_) => return self.finish(p, id, Outcome::NotExecuted, None),
            }
        }
        let request = &self.proxies[p].requests[&id];
        let detail = format!("#{id} {:?} at {:?}", request.routing, self.proxies[p].view);
        self.must(false, "a request is not placed in circles", || detail);
    }

    /// Whether a leader that was asked to confirm how far it has come has done so. An answer to a question that was sent
    /// before the read came confirms nothing.
    fn confirm(&mut self, p: usize, id: Id, now: Moment) -> bool {
        let any_time = self.settings.lacks(Rule::ConfirmedSince);
        let here = &mut self.proxies[p];
        let Some(request) = here.requests.get_mut(&id) else {
            return false;
        };
        let Some(leader) = request.confirms else {
            return false;
        };
        let said = here.state.position(leader.member);
        if let Some((lineage, position, asked)) = said
            && (asked >= request.routing.since || any_time)
        {
            let at = (lineage, position.clone());
            request.routing.confirmed(&leader, at, &here.view, now);
        }
        request.routing.has_barrier()
    }

    /// Waits in the line; whether it need not.
    fn hold(&mut self, p: usize, id: Id, now: Moment) -> bool {
        self.drop_pass(p, id, false);
        let limits = self.settings.hold;
        let here = &mut self.proxies[p];
        let mut told = Vec::new();
        if here.view.leader_at(now).is_none() {
            told = here.line.told(false, &limits, now);
        }
        let Some(request) = here.requests.get_mut(&id) else {
            return false;
        };
        let until = request.routing.leader_deadline;
        request.stage = Stage::Held;
        let step = request.step;
        let body = if request.write.is_some() {
            u64::from(id % 100)
        } else {
            0
        };
        let (admission, more) = here.line.wait(id, body, &limits, now);
        told.extend(more);
        self.go(p, told);
        match admission {
            HoldDecision::Go | HoldDecision::Would => {
                self.change(p, id, |request| request.has_waited = true);
                return true;
            }
            HoldDecision::Refuse(_) => self.finish(p, id, Outcome::NotExecuted, None),
            HoldDecision::Wait(end, _) => {
                self.stats.held += 1;
                self.later(p, nanos(end.min(until).since(now)), Input::Late(id, step));
            }
        }
        false
    }

    fn drop_pass(&mut self, p: usize, id: Id, has_succeeded: bool) {
        let here = &mut self.proxies[p];
        let now = here.at(self.now);
        if let Some(request) = here.requests.get_mut(&id)
            && std::mem::take(&mut request.pass)
        {
            let told = here.line.ended(has_succeeded, &self.settings.hold, now);
            self.go(p, told);
        }
    }

    fn pick(&mut self, p: usize, id: Id, among: &Set) {
        let here = &self.proxies[p];
        let Some(request) = here.requests.get(&id) else {
            return;
        };
        let probes = request.routing.probes().clone();
        let in_service = among.iter().filter(|member| !here.ejected.contains(*member));
        let mut candidates: Vec<Member> = in_service.chain(probes.iter()).collect();
        if candidates.is_empty() {
            // Ejected ones are asked rather than nobody.
            candidates = among.iter().collect();
        }
        let target = candidates[self.rng.below(candidates.len() as u32) as usize];
        // Places under limits, connections: it may take a while before it is sent.
        let longest = if self.rng.below(20) == 0 { 800_000 } else { 1000 };
        let takes = Time::from(self.rng.below(longest)) * (MS / 1000);
        let Some(request) = self.proxies[p].requests.get_mut(&id) else {
            return;
        };
        if probes.contains(target) {
            request.routing.pick_probe();
        }
        (request.stage, request.target) = (Stage::Picked, target);
        let step = request.step;
        self.later(p, takes, Input::Send(id, step));
    }

    /// Whether what the try rests on still holds.
    fn holds(&self, p: usize, id: Id, now: Moment) -> bool {
        let here = &self.proxies[p];
        let request = &here.requests[&id];
        let now = request.present(&self.settings, &here.view, now);
        self.settings.lacks(Rule::LookAgain) || request.routing.still_holds(&here.view, now)
    }

    fn send(&mut self, p: usize, id: Id) {
        let now = self.proxies[p].at(self.now);
        if !self.holds(p, id, now) {
            return self.begin(p, id);
        }
        let settings = &self.settings;
        let here = &mut self.proxies[p];
        let Some(request) = here.requests.get_mut(&id) else {
            return;
        };
        if now >= request.routing.deadline {
            return self.finish(p, id, Outcome::NotExecuted, None);
        }
        let (mut objection, leader) = (None, request.routing.leader());
        if let (Some(leader), Some(_)) = (&leader, request.write) {
            objection = here.books.objection(leader, &settings.group, now);
            here.books.act(leader.epoch);
        }
        (request.stage, request.sent_at) = (Stage::Sent, now);
        if settings.cache.is_some() {
            request.provenance = Some(Provenance::new(&here.view, request.target, now));
        }
        let (step, node, late) = (
            request.step,
            request.target.index(),
            request.routing.deadline.since(now),
        );
        let key = self.ops[id as usize].operation.key.clone();
        let asked = match request.write {
            Some(value) => Asked::Write { key, value },
            None => Asked::Read {
                key,
                local: request.routing.policy.level != ConsistencyLevel::Strong
                    || request.routing.has_barrier(),
            },
        };
        let process = here.process;
        self.note(|| {
            format!(
                "proxy {p}   #{id} goes to {node} as {:?}",
                leader.map(|leader| leader.epoch)
            )
        });
        if let Some((what, detail)) = objection {
            self.must(false, what, || format!("proxy {p}, #{id}: {detail}"));
        }
        self.later(p, nanos(late), Input::Late(id, step));
        let is_cut = self.cut.contains(&(p, node, false)) || self.cut.contains(&(p, node, true));
        let ending = Input::Ended(id, step, Ending::Unreached);
        if self.upstream.is_dead(node) {
            self.later(p, MS / 5, ending);
        } else if is_cut && self.rng.below(2) == 0 {
            // There was no connection left, and none comes about.
            self.later(p, 1000 * MS, ending);
        } else {
            self.out(Parcel {
                proxy: p,
                process,
                node,
                what: What::Request(id, step, asked),
            });
        }
    }

    fn ended(&mut self, p: usize, id: Id, ending: Ending) {
        let here = &mut self.proxies[p];
        let now = here.at(self.now);
        let Some(request) = here.requests.get_mut(&id) else {
            return;
        };
        let (member, sent_at) = (request.target, request.sent_at);
        let writes = request.write.is_some();
        match ending {
            Ending::Unreached => {
                request.routing.unreachable(member);
                self.drop_pass(p, id, false);
                self.tell(p, GroupEvent::ConnectFailed(member, sent_at));
                self.again(p, id, |request| {
                    request.unseen += 1;
                    request.unseen <= UNSEEN
                });
            }
            Ending::Answer(Response::NotLeader, _) if request.routing.follows_not_leader(&here.view, now) => {
                let is_news = request.routing.refused(Some(member), &here.view, now);
                self.drop_pass(p, id, false);
                if is_news {
                    let refused = GroupEvent::Refused {
                        by: member,
                        hint: None,
                        sent_at,
                    };
                    self.tell(p, refused);
                }
                self.again(p, id, |_| true);
            }
            Ending::Broken | Ending::Answer(Response::TimedOut, _) if writes => {
                self.finish(p, id, Outcome::Unknown, None);
            }
            Ending::Answer(Response::Done { position }, lineage) => {
                self.acknowledged(p, id, position, lineage);
            }
            Ending::Answer(Response::Saw { value, position }, lineage) => {
                self.drop_pass(p, id, true);
                self.saw(p, id, value, position, lineage);
            }
            Ending::Broken | Ending::Answer(_, _) => self.again(p, id, |request| {
                request.broken += 1;
                request.routing.tried.insert(member);
                request.broken <= BROKEN
            }),
        }
    }

    /// Tries again, unless that was enough.
    fn again(&mut self, p: usize, id: Id, may: impl FnOnce(&mut Request) -> bool) {
        let Some(request) = self.proxies[p].requests.get_mut(&id) else {
            return;
        };
        if !may(request) {
            return self.finish(p, id, Outcome::NotExecuted, None);
        }
        request.step += 1;
        request.stage = Stage::Placing;
        let step = request.step;
        let pause = Time::from(self.rng.below(30)) * MS;
        self.later(p, pause, Input::Go(id, step));
    }

    fn acknowledged(&mut self, p: usize, id: Id, position: u64, lineage: Option<Lineage>) {
        self.drop_pass(p, id, true);
        let here = &self.proxies[p];
        let request = &here.requests[&id];
        let Some(leader) = request.routing.leader() else {
            return self.finish(p, id, Outcome::Unknown, None);
        };
        let durability = self.settings.group.durability;
        let highest = here.view.highest_like(leader.epoch);
        let ack = judge_ack(leader.epoch, highest, durability);
        if ack != AckDecision::Pass && !self.settings.lacks(Rule::StaleAcks) {
            return self.finish(p, id, Outcome::StaleLeader, None);
        }
        let is_outbid = here.books.is_outbid(leader.epoch) && durability == Durability::Async;
        let entry = TokenEntry {
            written: Some(Position::U64(position)),
            ..self.entry(p, lineage, Some(leader))
        };
        self.must(
            !is_outbid,
            "no acknowledgement of a leader that was outbid is passed on",
            || format!("proxy {p}, #{id}: {leader:?}"),
        );
        self.finish(p, id, Outcome::Done, Some(entry));
    }

    fn saw(&mut self, p: usize, id: Id, value: Option<u64>, position: u64, lineage: Option<Lineage>) {
        let here = &self.proxies[p];
        let request = &here.requests[&id];
        let entry = TokenEntry {
            read: Some(Position::U64(position)),
            ..self.entry(p, lineage, here.view.incumbent)
        };
        let needed = request.needed(&self.settings, &here.view);
        let routing = &request.routing;
        if let Need::Position(wanted, needed) = routing.need(need(&needed))
            && request.label() == Label::None
            && (!routing.has_barrier() || *routing.basis() == Basis::Unproven)
            && !self.settings.lacks(Rule::CheckedAnswers)
        {
            self.stats.checked += 1;
            let here_at = Position::U64(position);
            let answer = here
                .view
                .forks
                .satisfies((entry.lineage, &here_at), (wanted, needed));
            if answer != Coverage::Covered {
                self.stats.again += 1;
                let target = request.target;
                return self.again(p, id, |request| {
                    request.routing.lacked(target);
                    true
                });
            }
        }
        let leader = here.view.incumbent.map(|leader| leader.member);
        let op = &mut self.ops[id as usize];
        op.by_leader = leader == Some(request.target);
        op.at = Some(request.target.index());
        if let Some(mut provenance) = request.provenance.clone() {
            let at = (entry.lineage, Position::U64(position));
            if routing.policy.verifiable {
                provenance.set_exact(at);
            } else {
                provenance.at_most = Some(at);
            }
            let cached = Cached {
                value,
                provenance,
                by_leader: op.by_leader,
            };
            self.proxies[p].cache.insert(op.operation.key.clone(), cached);
        }
        self.finish(p, id, Outcome::Saw(value), Some(entry));
    }

    /// Entry for a response. One that names no history belongs to the only one there is.
    fn entry(&self, p: usize, lineage: Option<Lineage>, leader: Option<Leader>) -> TokenEntry {
        let view = &self.proxies[p].view;
        let lineage = lineage.or(view.lineage);
        let lineage = lineage.unwrap_or_else(|| Lineage::of(CLUSTER, ""));
        // Behind what a member has of an older history the present leader does not stand.
        let leader = leader.filter(|_| view.lineage == Some(lineage));
        TokenEntry::new(GROUP, lineage, leader.map(|leader| leader.epoch))
    }

    fn finish(&mut self, p: usize, id: Id, outcome: Outcome, seen: Option<TokenEntry>) {
        self.drop_pass(p, id, false);
        if let Some(request) = self.proxies[p].requests.remove(&id) {
            self.tell_client(id, outcome, seen, request.label());
        }
    }
}
