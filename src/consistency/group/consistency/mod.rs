//! Consistency: chooses the members that may answer a request, given the promised level.
//!
//! A route promises a level; the knowledge about the group shows which members can keep it at this moment; and where none
//! can, the route has chosen what comes first: the promise (`cp`, the request waits or is refused) or the response (`ap`,
//! there is one, **labelled** with its real level). Silence is never an option: no response is below the promised level
//! without saying so.
//!
//! A read that needs a position ([`Need::Position`], from the session's token) goes to a member that is known to have it.
//! If there is none, the most advanced replica is asked *and the position of its response checked* before a byte of it is
//! passed on; then the read waits for a replica; then `on_stale` decides. [`LeaderRouting`](super::LeaderRouting) asks again
//! after each of these steps with what was learned, so this is the only place that knows their order.
//!
//! A group of up to 64 members costs no allocation.

use std::time::Duration;

use bellwether_core::moment::Moment;
use bellwether_core::reason::Reason;

use super::lineage::{Coverage, Lineage};
use super::observation::{Member, Role};
use super::position::Position;
use super::set::Set;
use super::view::{Following, GroupPhase, Leader, LeaderKnowledge};

/// Consistency that a read is promised, the weakest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum ConsistencyLevel {
    /// Any state.
    #[default]
    Eventual,
    /// Never an older state than this session has read before.
    Monotonic,
    /// Everything that is older than the limit.
    BoundedStaleness(StalenessBound),
    /// Everything that this session has written, and never an older state than it has read.
    ReadYourWrites,
    /// The state of the member with the latest claim to lead.
    Leader,
    /// Linearizable.
    Strong,
}

/// Largest distance of a read behind the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum StalenessBound {
    /// Age of the data.
    Age(Duration),
    /// Number of positions, or of bytes of log.
    Distance(u64),
}

/// Priority where a promise cannot be kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum CapPreference {
    /// The promise.
    #[default]
    Cp,
    /// The response, labelled.
    Ap,
}

/// Treatment of a read for which no replica is fresh enough.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum OnStale {
    /// The read goes to the leader.
    #[default]
    Leader,
    /// The read is refused.
    Reject,
    /// The read is answered by the best member available, with a label.
    Serve,
}

/// Members that reads prefer among those that keep the promise.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum ReadFrom {
    /// Replicas; the leader if there is none.
    #[default]
    ReplicaPreferred,
    /// Replicas.
    Replica,
    /// The leader; replicas if it cannot be used.
    LeaderPreferred,
    /// All alike.
    Any,
}

/// Mechanism that makes a strong read linearizable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Strong {
    /// The upstream: any member answers linearizably, or fails (etcd, `?consistent`).
    Native,
    /// Reads of the leader are declared linearizable.
    #[default]
    LeaderReads,
    /// A position that the leader has confirmed with its quorum after the read arrived; any member that has reached it
    /// may answer.
    Barrier,
}

/// Read policy of a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct ReadPolicy {
    /// Promised level.
    pub level: ConsistencyLevel,
    /// True if the level is `leader` only because the route says nothing about its reads.
    pub is_level_default: bool,
    /// Priority where the promise cannot be kept.
    pub choice: CapPreference,
    /// Treatment of a read for which no replica is fresh enough.
    pub on_stale: OnStale,
    /// Preferred members.
    pub read_from: ReadFrom,
    /// True if the route has not chosen `read_from`, so that the preference of its cluster takes its place.
    pub is_read_from_default: bool,
    /// Mechanism for strong reads.
    pub strong: Strong,
    /// True if responses have their position in the head, so that it can be checked before they are passed on.
    pub verifiable: bool,
    /// Longest wait for a replica.
    pub wait: Duration,
    /// Time between probes of a member, by which a reported lag may be wrong.
    pub interval: Duration,
}

/// Data that a read has to see.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Need<'a> {
    /// No particular data.
    #[default]
    Nothing,
    /// Everything up to this position, of a token or of a barrier.
    Position(Lineage, &'a Position),
    /// Data that only the leader has for certain.
    Leader,
}

/// A read for which members are to be chosen.
#[derive(Debug, Clone, Copy)]
pub(super) struct Read<'a> {
    /// Policy of its route.
    pub(crate) policy: &'a ReadPolicy,
    /// Data that it has to see.
    pub(crate) need: Need<'a>,
    /// Members that were already asked in vain.
    pub(crate) tried: &'a Set,
    /// Arrival of the read, from which its wait counts.
    pub(crate) since: Moment,
    /// True if the leader has room for reads that replicas should have answered.
    pub(crate) leader_has_room: bool,
}

/// Decision about a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ReadDecision {
    /// Send the read to one of these members: each keeps the promise.
    Serve(Set),
    /// Send the read to one of these members, and check the position of the response before it is passed on; if it is too
    /// old, ask again.
    Verify(Set),
    /// Ask again when the view changes, and at this time at the latest.
    Wait(Moment),
    /// Send the read to the leader.
    Leader(Leader),
    /// Get a position from this leader that its quorum confirms, then ask again with that.
    Barrier(Leader),
    /// Hold the read until there is a leader; without one in time, refuse it for this reason.
    Hold(Reason),
    /// Send the read to one of these members, and label the response: the promise is not kept.
    Degraded(Degraded),
    /// The data that the read has to see is lost. Send it to the leader, with a new token and a label, or refuse it if
    /// the route is strict.
    Lost(Leader),
    /// Refuse the read for this reason.
    Refuse(Reason),
}

/// Label of a response that does not keep the promise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Degraded {
    /// Members that may answer.
    pub candidates: Set,
    /// Promised level.
    pub wanted: ConsistencyLevel,
    /// Real level.
    pub got: ConsistencyLevel,
    /// Largest age of the data on any of the candidates, if known.
    pub staleness: Option<Duration>,
}

/// Decision about a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Write {
    /// Send the write to the leader, stamped with its epoch.
    Leader(Leader),
    /// Hold the write; without a leader in time, refuse it for this reason.
    Hold(Reason),
    /// Refuse the write for this reason.
    Refuse(Reason),
}

impl From<Write> for ReadDecision {
    fn from(write: Write) -> Self {
        match write {
            Write::Leader(leader) => Self::Leader(leader),
            Write::Hold(reason) => Self::Hold(reason),
            Write::Refuse(reason) => Self::Refuse(reason),
        }
    }
}

impl ConsistencyLevel {
    /// Name in the configuration, in labels and in headers.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Eventual => "eventual",
            Self::Monotonic => "monotonic",
            Self::BoundedStaleness(_) => "bounded_staleness",
            Self::ReadYourWrites => "read_your_writes",
            Self::Leader => "leader",
            Self::Strong => "strong",
        }
    }

    /// Level of that name; `None` for levels that need more than a name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        let all = [
            Self::Eventual,
            Self::Monotonic,
            Self::ReadYourWrites,
            Self::Leader,
            Self::Strong,
        ];
        all.into_iter().find(|level| level.name() == name)
    }

    /// True if the level depends on what a session has seen.
    #[must_use]
    pub const fn is_session(self) -> bool {
        matches!(self, Self::Monotonic | Self::ReadYourWrites)
    }

    /// Level for a client that asks for `other` on a route of this level: clients may ask for more, but not for less.
    #[must_use]
    pub fn strengthened(self, other: Self) -> Self {
        match (self, other) {
            // The smaller bound is the stronger promise.
            (Self::BoundedStaleness(ours), Self::BoundedStaleness(theirs)) => {
                Self::BoundedStaleness(ours.min(theirs))
            }
            _ => self.max(other),
        }
    }

    /// True if doubt about the leader makes no difference to the level.
    const fn survives_doubt(self) -> bool {
        match self {
            Self::Eventual | Self::Monotonic => true,
            Self::BoundedStaleness(_) | Self::ReadYourWrites | Self::Leader | Self::Strong => false,
        }
    }
}

/// Decides where a write goes. Ask at dispatch, after any wait.
#[must_use]
pub(super) fn place_write(view: &LeaderKnowledge, choice: CapPreference, now: Moment) -> Write {
    let incumbent = || view.incumbent.filter(|leader| now < leader.usable_until);
    match (view.phase_at(now), choice) {
        (GroupPhase::Steady, _) => match view.leader_at(now) {
            Some(leader) => Write::Leader(leader),
            None => Write::Hold(Reason::NoLeader),
        },
        (GroupPhase::NoLeader | GroupPhase::LeaderUnreachable, _) => Write::Hold(Reason::NoLeader),
        (GroupPhase::Isolated, _) => Write::Hold(Reason::Isolated),
        (GroupPhase::Conflict, CapPreference::Ap) => match incumbent() {
            Some(leader) => Write::Leader(leader),
            None => Write::Refuse(Reason::LeaderConflict),
        },
        (phase @ (GroupPhase::Conflict | GroupPhase::Fenced), _) => Write::Refuse(phase.reason()),
    }
}

/// True if a write may still go to the leader that was chosen for it. **Ask just before it is sent**: while it waited for
/// a connection, another member may have claimed to lead, or the claim may have expired.
#[must_use]
pub(super) fn write_holds(
    view: &LeaderKnowledge,
    choice: CapPreference,
    leader: &Leader,
    now: Moment,
) -> bool {
    match place_write(view, choice, now) {
        Write::Leader(present) => (present.member, present.epoch) == (leader.member, leader.epoch),
        Write::Hold(_) | Write::Refuse(_) => false,
    }
}

/// Decides where a read goes. `eligible` tells whether a member may be used at all: healthy, not full, not ejected.
#[must_use]
pub(super) fn place_read(
    view: &LeaderKnowledge,
    read: &Read<'_>,
    eligible: impl Fn(Member) -> bool,
    now: Moment,
) -> ReadDecision {
    let mut usable = Set::new();
    let leads = view.leader_at(now).map(|leader| leader.member);
    for (member, known) in view.all() {
        let is_reserved = known.role == Role::Reserved && leads != Some(member);
        if !known.foreign && !is_reserved && eligible(member) && !read.tried.contains(member) {
            usable.insert(member);
        }
    }
    let placing = Placing {
        view,
        read,
        policy: read.policy,
        now,
        phase: view.phase_at(now),
        leader: view
            .leader_at(now)
            .filter(|leader| usable.contains(leader.member)),
        usable,
    };
    placing.place()
}

struct Placing<'a> {
    view: &'a LeaderKnowledge,
    read: &'a Read<'a>,
    policy: &'a ReadPolicy,
    now: Moment,
    phase: GroupPhase,
    /// Present leader, if it may be used.
    leader: Option<Leader>,
    /// Members that may be used at all.
    usable: Set,
}

impl Placing<'_> {
    fn place(&self) -> ReadDecision {
        if self.usable.is_empty() && self.read.tried.is_empty() {
            return ReadDecision::Refuse(Reason::NoEndpoint);
        }
        if !self.policy.level.survives_doubt() {
            match self.phase {
                GroupPhase::Conflict if self.policy.level.is_session() => return self.session_in_conflict(),
                GroupPhase::Conflict | GroupPhase::Fenced => return self.in_doubt(),
                GroupPhase::Steady
                | GroupPhase::NoLeader
                | GroupPhase::LeaderUnreachable
                | GroupPhase::Isolated => {}
            }
        }
        match self.policy.level {
            ConsistencyLevel::Eventual => self.eventual(),
            ConsistencyLevel::Monotonic | ConsistencyLevel::ReadYourWrites => self.by_position(),
            ConsistencyLevel::BoundedStaleness(bound) => self.bounded(bound),
            ConsistencyLevel::Leader => self.to_leader(),
            ConsistencyLevel::Strong => match (self.policy.strong, self.read.need) {
                (Strong::Native, _) => self
                    .prefer(self.honest())
                    .map_or_else(|| self.to_leader(), ReadDecision::Serve),
                (Strong::LeaderReads, _) | (Strong::Barrier, Need::Leader) => self.to_leader(),
                (Strong::Barrier, Need::Nothing) => match self.leader {
                    Some(leader) => ReadDecision::Barrier(leader),
                    None => self.to_leader(),
                },
                (Strong::Barrier, Need::Position(..)) => self.by_position(),
            },
        }
    }

    /// Decides in a conflict, or while the group is fenced: the read is refused, or goes to the last known leader.
    fn in_doubt(&self) -> ReadDecision {
        match self.policy.choice {
            CapPreference::Cp => ReadDecision::Refuse(self.phase.reason()),
            CapPreference::Ap => self.degraded_to_incumbent(),
        }
    }

    /// Decides about a session's read in a conflict. A member that has the session's position keeps the promise, whichever
    /// claimant turns out to be the leader.
    fn session_in_conflict(&self) -> ReadDecision {
        let usable = self.usable.iter().filter(|member| !self.is_ambiguous(*member));
        let among = Placing {
            usable: usable.collect(),
            ..*self
        };
        if let Need::Position(lineage, position) = self.read.need {
            let has_it =
                |member: &Member| self.view.satisfies(*member, lineage, position) == Coverage::Covered;
            let covered = || among.usable.iter().filter(has_it);
            // A read moves the session to its member's history, and one side of the conflict will be discarded.
            let on_its_history = covered().filter(|member| !self.parts_from(*member, lineage));
            let candidates = self.prefer(on_its_history.collect());
            if let Some(candidates) = candidates.or_else(|| self.prefer(covered().collect())) {
                return ReadDecision::Serve(candidates);
            }
        }
        match (among.by_position(), self.policy.choice) {
            (decision @ (ReadDecision::Serve(_) | ReadDecision::Verify(_)), _)
            | (decision @ (ReadDecision::Wait(_) | ReadDecision::Degraded(_)), CapPreference::Cp) => decision,
            _ => self.in_doubt(),
        }
    }

    /// True if a member's position proves nothing, because two claimants may give its numbers to different writes. The
    /// last leader is exempt, since the positions of sessions were counted there.
    fn is_ambiguous(&self, member: Member) -> bool {
        let history = |member| Some(self.view.member(member)?.position.as_ref()?.0);
        let is_incumbent = |member| self.view.incumbent.is_some_and(|leader| leader.member == member);
        let writers = self.view.all().filter(|(other, known)| {
            let claims = known.role == Role::Leader || known.stale_claimant || is_incumbent(*other);
            let may_share = (history(member).zip(history(*other))).is_none_or(|(own, its)| own == its);
            claims && !known.foreign && may_share
        });
        !is_incumbent(member) && writers.count() > 1
    }

    fn eventual(&self) -> ReadDecision {
        let honest = self.honest();
        let all = if honest.is_empty() {
            self.usable.clone()
        } else {
            honest
        };
        match self.prefer(all) {
            Some(candidates) => ReadDecision::Serve(candidates),
            None => ReadDecision::Refuse(Reason::NoEndpoint),
        }
    }

    fn to_leader(&self) -> ReadDecision {
        match (self.leader, self.policy.choice) {
            (Some(leader), _) => ReadDecision::Leader(leader),
            (None, CapPreference::Ap) if self.phase == GroupPhase::Isolated => self.degraded_to_incumbent(),
            (None, CapPreference::Ap) => self.degraded(),
            (None, CapPreference::Cp) => self.without_leader(),
        }
    }

    /// Decides about a read that only a leader can answer, where the promise comes first.
    fn without_leader(&self) -> ReadDecision {
        match self.phase {
            // There is a leader, but it may not be used or was asked in vain: waiting for a leader would not help.
            GroupPhase::Steady => ReadDecision::Refuse(Reason::NoEndpoint),
            GroupPhase::NoLeader | GroupPhase::LeaderUnreachable | GroupPhase::Isolated => {
                ReadDecision::Hold(self.phase.reason())
            }
            GroupPhase::Conflict | GroupPhase::Fenced => ReadDecision::Refuse(self.phase.reason()),
        }
    }

    fn bounded(&self, bound: StalenessBound) -> ReadDecision {
        let within = |member: &Member| match bound {
            StalenessBound::Age(most) => {
                let staleness = self.view.staleness(*member, self.now);
                staleness.is_some_and(|staleness| staleness.age() <= most)
            }
            StalenessBound::Distance(most) => {
                let leads = self.leader.is_some_and(|leader| leader.member == *member);
                leads || self.view.distance(*member).is_some_and(|behind| behind <= most)
            }
        };
        if let Some(candidates) = self.prefer(self.honest().iter().filter(within).collect()) {
            return ReadDecision::Serve(candidates);
        }
        self.stale(Reason::StalenessUnknown)
    }

    fn by_position(&self) -> ReadDecision {
        let (lineage, position) = match self.read.need {
            Need::Nothing => {
                return self
                    .prefer(self.honest())
                    .map_or_else(|| self.stale(Reason::Behind), ReadDecision::Serve);
            }
            Need::Leader => return self.to_leader(),
            Need::Position(lineage, position) => (lineage, position),
        };
        let answer = |member: Member| self.view.satisfies(member, lineage, position);
        let honest = self.honest();
        let covered: Set = honest
            .iter()
            .filter(|member| answer(*member) == Coverage::Covered)
            .collect();
        // If only the leader certainly has the position, a replica that may have it is asked first, where replicas are
        // preferred.
        let only_leader = self
            .leader
            .is_some_and(|leader| covered == Set::only(leader.member));
        let may_be_spared = only_leader && self.policy.read_from == ReadFrom::ReplicaPreferred;
        if let Some(candidates) = self.prefer(covered).filter(|_| !may_be_spared) {
            return ReadDecision::Serve(candidates);
        }
        // The leader is not the one that confirmed the position, and may not have applied all that it will have.
        if let (ConsistencyLevel::Strong, Some(leader)) = (self.policy.level, self.leader)
            && answer(leader.member) != Coverage::Covered
        {
            return ReadDecision::Barrier(leader);
        }
        if let Some(leader) = self.leader {
            match answer(leader.member) {
                Coverage::Lost => return ReadDecision::Lost(leader),
                // Histories with an unknown fork: the leader is the best choice, and the response is labelled.
                Coverage::Unknown if self.parts_from(leader.member, lineage) => {
                    return self.labelled(Set::only(leader.member), ConsistencyLevel::Leader);
                }
                Coverage::Covered | Coverage::NotYet | Coverage::Unknown => {}
            }
        }
        if self.policy.verifiable
            && let Some(candidates) = self.hopeful(&honest, answer)
        {
            return ReadDecision::Verify(candidates);
        }
        let end = self.read.since.plus(self.policy.wait);
        let has_no_replica = may_be_spared && honest.len() == 1 && self.read.tried.is_empty();
        if self.now < end && !has_no_replica {
            return ReadDecision::Wait(end);
        }
        // The leader continues a history that the session has left, so waiting for it does not help.
        if let Some(leader) = self.leader
            && answer(leader.member) == Coverage::NotYet
            && self.parts_from(leader.member, lineage)
        {
            return self.labelled(Set::only(leader.member), ConsistencyLevel::Leader);
        }
        match self.leader.filter(|_| may_be_spared && self.read.leader_has_room) {
            Some(leader) => ReadDecision::Leader(leader),
            None => self.stale(Reason::Behind),
        }
    }

    /// Decides about a read for which no replica is fresh enough.
    fn stale(&self, reason: Reason) -> ReadDecision {
        let served = match self.policy.on_stale {
            OnStale::Serve => return self.degraded(),
            OnStale::Reject => ReadDecision::Refuse(reason),
            OnStale::Leader => match self.leader {
                Some(leader) if self.read.leader_has_room => return ReadDecision::Leader(leader),
                Some(_) => ReadDecision::Refuse(reason),
                // A limit that cannot be proven is reported as such; a session's read has to be answered by the leader.
                None if reason == Reason::StalenessUnknown => ReadDecision::Refuse(reason),
                None => self.without_leader(),
            },
        };
        match self.policy.choice {
            CapPreference::Cp => served,
            CapPreference::Ap => self.degraded(),
        }
    }

    /// Sends the read to the best member available, with a label.
    fn degraded(&self) -> ReadDecision {
        let honest = self.honest();
        let all = if honest.is_empty() {
            self.usable.clone()
        } else {
            honest
        };
        let furthest = self.most_advanced(&all, |_| Coverage::NotYet);
        let candidates = furthest.map_or(all, Set::only);
        self.labelled(candidates, ConsistencyLevel::Eventual)
    }

    fn degraded_to_incumbent(&self) -> ReadDecision {
        let incumbent = self.view.incumbent.map(|leader| leader.member);
        match incumbent.filter(|member| self.usable.contains(*member)) {
            Some(member) => self.labelled(Set::only(member), ConsistencyLevel::Eventual),
            None => self.degraded(),
        }
    }

    fn labelled(&self, candidates: Set, got: ConsistencyLevel) -> ReadDecision {
        if candidates.is_empty() {
            return ReadDecision::Refuse(Reason::NoEndpoint);
        }
        let age = |member| self.view.staleness(member, self.now);
        let ages = candidates
            .iter()
            .map(|member| age(member).map(|staleness| staleness.age()));
        // If the age of one is unknown, the age of all is.
        let staleness = ages.reduce(|worst, age| Some(worst?.max(age?))).flatten();
        ReadDecision::Degraded(Degraded {
            candidates,
            wanted: self.policy.level,
            got,
            staleness,
        })
    }

    /// Usable members that may serve levels above eventual.
    fn honest(&self) -> Set {
        let is_session = self.policy.level.is_session();
        let mistaken = |member: &Member| {
            (self.view.member(*member)).is_none_or(|known| {
                known.stale_claimant || (is_session && known.following != Following::Confirmed)
            })
        };
        self.usable.iter().filter(|member| !mistaken(member)).collect()
    }

    /// Members that the route prefers, of those that keep the promise.
    fn prefer(&self, mut candidates: Set) -> Option<Set> {
        let leader = self.leader.map(|leader| leader.member);
        let leads = leader.filter(|leader| candidates.contains(*leader));
        match (self.policy.read_from, leads) {
            (ReadFrom::LeaderPreferred, Some(leader)) => return Some(Set::only(leader)),
            (ReadFrom::Replica, Some(leader)) => candidates.remove(leader),
            (ReadFrom::ReplicaPreferred, Some(leader)) if candidates.len() > 1 => candidates.remove(leader),
            (ReadFrom::LeaderPreferred, None)
            | (ReadFrom::Replica, None)
            | (ReadFrom::ReplicaPreferred, _)
            | (ReadFrom::Any, _) => {}
        }
        (!candidates.is_empty()).then_some(candidates)
    }

    /// Members that may have reached the position since they were asked: the most advanced one, and those that were level
    /// with it not long ago. Between two probes it is not known which is ahead, so they share the load.
    fn hopeful(&self, among: &Set, answer: impl Fn(Member) -> Coverage) -> Option<Set> {
        let best = self.most_advanced(among, &answer)?;
        let known = |member| self.view.member(member);
        let history = |member| known(member)?.position.as_ref().map(|(lineage, _)| *lineage);
        let behind = self.policy.interval * 2;
        let near = |member: &Member| {
            let (Some(best_at), Some(at)) = (
                known(best).and_then(|known| known.proven),
                known(*member).and_then(|known| known.proven),
            ) else {
                return false;
            };
            history(*member) == history(best)
                && best_at.since(at) <= behind
                && answer(*member) == Coverage::NotYet
        };
        let leader = self.leader.map(|leader| leader.member);
        let others = among
            .iter()
            .filter(|member| Some(*member) != leader && near(member));
        let mut hopeful: Set = others.collect();
        hopeful.insert(best);
        Some(hopeful)
    }

    /// The most advanced of the members that may reach the position, without the leader. A member that reports no
    /// position may be anywhere and comes last.
    fn most_advanced(&self, among: &Set, answer: impl Fn(Member) -> Coverage) -> Option<Member> {
        let leader = self.leader.map(|leader| leader.member);
        let position = |member: Member| self.view.member(member).and_then(|known| known.position.as_ref());
        let may = among.iter().filter(|member| {
            let hopeless = match answer(*member) {
                Coverage::NotYet | Coverage::Covered => false,
                Coverage::Unknown => position(*member).is_some(),
                Coverage::Lost => true,
            };
            Some(*member) != leader && !hopeless
        });
        may.reduce(|best, member| match (position(best), position(member)) {
            (Some((line, at)), Some((other_line, other))) => {
                let ahead = line == other_line && other.covers(at) && other != at;
                let newer = line != other_line && Some(*other_line) == self.view.lineage;
                if ahead || newer { member } else { best }
            }
            (None, Some(_)) => member,
            (_, None) => best,
        })
    }

    /// True if a member's history is another one than `lineage`.
    fn parts_from(&self, member: Member, lineage: Lineage) -> bool {
        let known = self.view.member(member).and_then(|known| known.position.as_ref());
        known.is_some_and(|(own, _)| *own != lineage)
    }
}

#[cfg(test)]
mod tests;
