//! State: all knowledge about the leader of a group, and the one function that changes it.
//!
//! [`GroupState::step`] takes an event and returns the effects that the caller has to carry out. It works in two halves.
//! The first keeps evidence: the last report of each source about each member, the highest epoch of each kind, refusals,
//! and failed connections. The second decides from that evidence alone, as if for the first time, so that the leader
//! depends on what is known and not on the order in which it became known; only waits (a takeover, a grace) remember when
//! they began.
//!
//! The state is changed in place: it holds vectors that every probe touches, and its caller is the only owner, so passing
//! it by value would gain nothing.
//!
//! Which member gets the writes is decided by the table in [`succession`](super::succession). The rules here say which
//! claims count for it, and when the chosen member may be used. Comments call them by these names:
//!
//! - **Highest epoch.** Only claims to lead raise the highest epoch of their kind; reports of followers and candidates
//!   do not, and a timeline does only once its server has been chosen. A claim without an epoch is below any with one. A
//!   member that claims less than the highest is a *stale claimant* until there is a newer report about it.
//! - **Deposition.** A higher claim deposes the leader at once, without waiting for the leader's own report.
//! - **Conflict.** Two claims of the same epoch are a conflict, unless a registry decides.
//! - **Durability.** A higher epoch is durable before it is first acted on ([`Effect::Persist`],
//!   [`GroupEvent::Persisted`]), and it is learned from authenticated tokens too. Nothing unauthenticated raises it.
//! - **Regression.** If the registry or its leader goes back behind the highest epoch, or to another cluster, the group
//!   is fenced until the named member confirms its role, or an operator accepts that.
//! - **Silent registry.** A registry that does not respond deposes no leader before its grace is over, nor while its
//!   leader may continue alone.
//! - **Precedence.** A registry counts before a quorum's claim, and that before a member's own claim. A hint makes no
//!   leader; it only tells which member to ask.
//! - **Expiry.** A claim holds for its time to live, counted from the sending of the request. The age of the decision
//!   behind it shortens that and nothing else: its role and its position a member knows at the time of the request.
//! - **No rival.** The claims of the leader hold for as long as no other member could lead, where the caller knows that
//!   ([`GroupState::set_unrivalled`]).
//! - **Promotion.** A member that a registry has just named is asked before it gets writes: it may have to be promoted
//!   first.
//! - **Earlier claim.** A leader by its own claim alone gets no writes before the claim of the previous leader has
//!   expired.
//!
//! Invariant: an epoch that writes were stamped with is durable, and never followed by a lower one of its kind unless
//! that was accepted. Memory is bounded: one observation per member and source, one epoch per kind, [`Forks::MOST`]
//! forks, [`Samples::MOST`](super::staleness::Samples::MOST) samples, [`HISTORY`] changes of leader.

mod allegiance;
mod choice;
mod identity;
mod locks;
mod manager;
pub mod tenure;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::moment::Moment;

use self::allegiance::{Allegiance, Origin};
use self::manager::Dissent;
use super::delay::{Delay, Reached};
use super::epoch::{Epoch, EpochGuarantee, EpochKind};
use super::lineage::{Fork, Forks, Lineage};
use super::observation::{Authority, Member, Observation, ObservationSource, Role};
use super::position::Position;
use super::set::Set;
use super::staleness::Samples;
use super::succession::{DatabaseFacts, Lock, Standing, Succession};
use super::view::{Following, GroupPhase, Leader, LeaderKnowledge, MemberView};

/// Durability of an acknowledged write when the leader is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Durability {
    /// The write may be lost, because replicas follow later. Also used where the durability is unknown.
    #[default]
    Async,
    /// The write is on a quorum, so every later leader has it.
    Quorum,
}

/// Leader while several members claim to lead, where no registry decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum OnConflict {
    /// The member with the highest epoch; none where epochs are equal.
    #[default]
    HighestEpoch,
    /// The member with the highest epoch; the previous leader where epochs are equal.
    KeepCurrent,
    /// None, until all but one claim have been withdrawn.
    RejectWrites,
}

/// Settings of a group.
#[derive(Debug, Clone, PartialEq)]
pub struct GroupSettings {
    /// Durability of an acknowledged write.
    pub durability: Durability,
    /// True if a system outside the group decides about the leader.
    pub registry: bool,
    /// False if the registry names a leader without a lease that could expire, as Sentinels do.
    pub registry_has_lease: bool,
    /// Time for which the registry may be silent before its leader is given up.
    pub registry_grace: Duration,
    /// Time from a failed connection until requests try a leader again that is not probed.
    pub retry_unreachable: Duration,
    /// Time for which a member that the registry has just named gets no writes unless it has reported its role; `None`
    /// where members are not asked.
    pub answers_within: Option<Duration>,
    /// Time to live of a claim, which is also the time for which a member's silence means nothing.
    pub claim_ttl: Duration,
    /// Time for which a leader by its own claim has to wait; `None` for as long as the previous leader's claim holds.
    pub takeover_delay: Option<Duration>,
    /// Leader while several members claim to lead.
    pub on_conflict: OnConflict,
    /// Required identity of the cluster; `None` for that of the first leader.
    pub cluster_id: Option<Arc<str>>,
}

impl Default for GroupSettings {
    fn default() -> Self {
        Self {
            durability: Durability::Async,
            registry: false,
            registry_has_lease: true,
            registry_grace: Duration::from_secs(10),
            retry_unreachable: TRIED_AGAIN,
            answers_within: None,
            claim_ttl: Duration::from_secs(5),
            takeover_delay: None,
            on_conflict: OnConflict::HighestEpoch,
            cluster_id: None,
        }
    }
}

/// Knowledge that must survive a restart.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Durable {
    /// Highest epoch of each kind.
    pub epochs: Vec<Epoch>,
    /// Connections between histories.
    pub forks: Forks,
    /// Identity of the cluster.
    pub cluster_id: Option<Arc<str>>,
    /// Highest epoch of each kind that was given up when a lower one was accepted.
    pub abandoned: Vec<Epoch>,
}

/// Event that can change the knowledge about a group.
#[derive(Debug, Clone, PartialEq)]
pub enum GroupEvent {
    /// A report about a member.
    Observed(Observation),
    /// A registry reports that there is no leader; it was asked at this time.
    Vacant(ObservationSource, Moment),
    /// A registry no longer responds.
    ProviderLost(ObservationSource),
    /// A registry responds again.
    ProviderBack(ObservationSource),
    /// The list of members has changed.
    Members {
        /// Number of the new list.
        generation: u32,
        /// Previous index of each member of the new list; `None` for a new one.
        before: Vec<Option<Member>>,
    },
    /// Time has passed.
    Tick,
    /// An operator accepts the regression for which the group was fenced.
    AcceptEpoch,
    /// An authenticated token has this epoch.
    TokenEpoch(Epoch),
    /// Knowledge that an earlier process had saved.
    Restored(Durable),
    /// The [`Effect::Persist`] with this number has been saved.
    Persisted(u64),
    /// Forks of a history, from a source that knows them exactly.
    Forks(Vec<Fork>),
    /// A connection to a member failed; it was begun at this time.
    ConnectFailed(Member, Moment),
    /// A connection to a member succeeded; it was begun at this time.
    Connected(Member, Moment),
    /// A member refused a request because it does not lead.
    Refused {
        /// Member that refused.
        by: Member,
        /// Leader that the member named.
        hint: Option<Member>,
        /// Time at which the request was sent.
        sent_at: Moment,
    },
}

/// Effect of an event that the caller has to carry out or report.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Save this, then confirm it with [`GroupEvent::Persisted`]. Until then the new epoch is not acted on. A later one
    /// contains the earlier ones.
    Persist(u64, Durable),
    /// Probe this member now.
    Probe(Member),
    /// Another member leads, or the same one in a new epoch.
    LeaderChanged(LeaderChange),
    /// The phase has changed.
    PhaseChanged {
        /// Phase before.
        before: GroupPhase,
        /// Phase now.
        after: GroupPhase,
    },
    /// A member claims to lead in an epoch that is over.
    StaleClaim {
        /// Member that claims to lead.
        member: Member,
        /// Epoch that the member claims.
        claimed: Option<Epoch>,
        /// Highest epoch of that kind.
        highest: Option<Epoch>,
    },
    /// The group was fenced because of a regression.
    Fenced(Regression),
    /// The regression was accepted by an operator, or after the configured time.
    Accepted(Regression),
    /// A member belongs to another cluster and is left out.
    Foreign {
        /// Member that is left out.
        member: Member,
        /// Identity that the member reports.
        cluster_id: Arc<str>,
    },
    /// A member lost data: its position went back on the same history, or it leads although it lacks writes of the last leader.
    PositionWentBack(Member),
    /// A fork between two histories was recorded.
    ForkRecorded(Fork),
    /// A member leads by the evidence, but gets no writes yet.
    Doubted(WaitingLeader),
}

/// Reason why a member that leads by the evidence gets no writes yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Doubt {
    /// A registry has just named the member, and the member has not reported its role yet.
    Unheard,
    /// A registry names the member, but the member reports that it does not lead.
    NotPromoted,
    /// The claim of the previous leader still holds.
    EarlierClaim,
    /// Leaders have changed so often that the new one has to last a little first.
    FrequentChanges,
    /// The epoch of the member is not saved yet.
    Unsaved,
}

impl Doubt {
    /// Name in events and explanations.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unheard => "unheard",
            Self::NotPromoted => "not_promoted",
            Self::EarlierClaim => "earlier_claim",
            Self::FrequentChanges => "frequent_changes",
            Self::Unsaved => "unsaved",
        }
    }

    /// True if the doubt is usual and too short to be reported.
    const fn is_brief(self) -> bool {
        match self {
            Self::Unheard | Self::Unsaved => true,
            Self::NotPromoted | Self::EarlierClaim | Self::FrequentChanges => false,
        }
    }
}

/// A member that leads by the evidence, but has to wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WaitingLeader {
    /// Member that has to wait.
    pub member: Member,
    /// Epoch that the member claims, if any.
    pub epoch: Option<Epoch>,
    /// Reason for the wait.
    pub why: Doubt,
    /// Latest end of the wait, if known.
    pub until: Option<Moment>,
}

/// Regression for which a group is fenced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Regression {
    /// An epoch below the highest was confirmed.
    Epoch {
        /// Highest epoch.
        highest: Epoch,
        /// Epoch that the registry or its leader has confirmed.
        confirmed: Epoch,
    },
    /// The group became another cluster.
    Cluster {
        /// Previous identity.
        was: Arc<str>,
        /// New identity.
        is: Arc<str>,
    },
}

impl std::fmt::Display for Regression {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Epoch { highest, confirmed } => {
                write!(
                    f,
                    "the leader reports epoch {}, but the proxy has already seen epoch {}",
                    confirmed.number(),
                    highest.number()
                )
            }
            Self::Cluster { was, is } => write!(
                f,
                "the leader belongs to cluster {is}, but the proxy expects cluster {was}"
            ),
        }
    }
}

/// Cause of a change of leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum LeaderChangeCause {
    /// There was no leader before.
    Discovered,
    /// The new leader has a higher epoch.
    HigherEpoch,
    /// The previous leader was gone.
    Lost,
    /// The configuration or an operator named the new leader.
    Manual,
}

/// A change of leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderChange {
    /// Time of the change.
    pub at: Moment,
    /// Previous leader.
    pub from: Option<Member>,
    /// New leader.
    pub to: Member,
    /// Epoch of the new leader.
    pub epoch: Epoch,
    /// Cause of the change.
    pub cause: LeaderChangeCause,
    /// Time for which no member accepted writes.
    pub gap: Duration,
}

/// Evidence about one member.
#[derive(Debug, Clone, PartialEq, Default)]
struct MemberEvidence {
    /// Last report of each source.
    said: Vec<Observation>,
    position: Option<PositionSeen>,
    /// Last position on the previous history: what a new leader had when it took over.
    prior: Option<PositionSeen>,
    allegiance: Allegiance,
    lag: Option<(Duration, Moment)>,
    delay: Delay,
    /// Epoch in which a registry names the member, and the time since which it has done so without a break. Reports of
    /// the member itself contradict that only if it was asked later.
    named: Option<(Option<Epoch>, Moment)>,
    unreachable: Option<Moment>,
    refused: Option<Moment>,
    foreign: bool,
    dissent: Option<Dissent>,
    /// Its lock, and the time since which its agent has confirmed that in every report.
    lock: Option<(Lock, Moment)>,
    /// See [`DatabaseFacts::is_managed`].
    is_managed: bool,
}

/// A position and the time of its report.
#[derive(Debug, Clone, PartialEq)]
struct PositionSeen {
    lineage: Lineage,
    origin: Origin,
    position: Position,
    /// Time at which the first report of this position was received.
    since: Moment,
    sent_at: Moment,
    received_at: Moment,
}

/// A member that would lead, but has to wait.
#[derive(Debug, Clone, Copy, PartialEq)]
struct PendingLeader {
    member: Member,
    claimed: Option<Epoch>,
    epoch: Epoch,
    since: Moment,
    /// Time before which the member gets no writes.
    from: Moment,
    why: Doubt,
}

/// A claim to lead that is believed.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Claim {
    member: Member,
    epoch: Option<Epoch>,
    authority: Authority,
    source: ObservationSource,
    until: Moment,
    is_vouched_for: bool,
}

/// Conclusion from the evidence.
enum LeaderFinding {
    Claim(Claim),
    /// The claim of a successor that has to wait for one more probe.
    Pending(Claim),
    Conflict,
    Nobody,
    Isolated,
}

/// All knowledge about one group.
#[derive(Debug, Clone, PartialEq)]
pub struct GroupState {
    started: Moment,
    generation: u32,
    members: Vec<MemberEvidence>,
    succession: Succession,
    /// Highest epochs, at most one of each kind.
    high: Vec<Epoch>,
    /// Time at which each of the highest epochs was learned.
    learned: Vec<(EpochKind, Moment)>,
    /// Highest epoch of each kind that was given up.
    abandoned: Vec<Epoch>,
    durable: Vec<Epoch>,
    /// Number of the last [`Effect::Persist`], and its epochs.
    saving: (u64, Vec<Epoch>),
    unsaved: bool,
    forks: Forks,
    cluster_id: Option<Arc<str>>,
    lineage: Option<(Lineage, Moment)>,
    /// Start of the leadership that the members' allegiance refers to.
    allegiance_since: Option<Moment>,
    /// True once a follower has reported the epoch of its leader.
    followers_know_epoch: bool,
    leader: Option<Leader>,
    candidate: Option<PendingLeader>,
    waiting: Option<WaitingLeader>,
    phase: GroupPhase,
    phase_since: Moment,
    unwritable_since: Option<Moment>,
    lost: Vec<(ObservationSource, Moment)>,
    /// Time at which each registry was last asked.
    asked: Vec<(ObservationSource, Moment)>,
    fence: Option<Regression>,
    samples: Samples,
    /// Latest position of the leader.
    reached: Option<Reached>,
    /// Time until which no other member than the leader could lead.
    unrivalled: Moment,
    history: VecDeque<LeaderChange>,
    wake: Moment,
}

impl GroupState {
    /// A group of `members` endpoints without any evidence.
    #[must_use]
    pub fn new(members: u16, now: Moment) -> Self {
        Self {
            started: now,
            generation: 0,
            members: (0..members).map(|_| MemberEvidence::default()).collect(),
            succession: Succession::new(members, now),
            high: Vec::new(),
            learned: Vec::new(),
            abandoned: Vec::new(),
            durable: Vec::new(),
            saving: (0, Vec::new()),
            unsaved: false,
            forks: Forks::new(),
            cluster_id: None,
            lineage: None,
            allegiance_since: None,
            followers_know_epoch: false,
            leader: None,
            candidate: None,
            waiting: None,
            phase: GroupPhase::NoLeader,
            phase_since: now,
            unwritable_since: Some(now),
            lost: Vec::new(),
            asked: Vec::new(),
            fence: None,
            samples: Samples::default(),
            reached: None,
            unrivalled: Moment::ZERO,
            history: VecDeque::new(),
            wake: now,
        }
    }

    /// Processes an event. Returns its effects; without any, nothing is allocated.
    pub fn step(&mut self, settings: &GroupSettings, event: GroupEvent, now: Moment) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.expect_cluster(settings);
        match event {
            GroupEvent::Observed(said) => self.observe(settings, said, None, &mut effects),
            GroupEvent::Vacant(source, sent_at) => {
                if self.is_news(source, sent_at) {
                    self.vacate(source, None);
                }
            }
            GroupEvent::ProviderLost(source) => {
                if !self.lost.iter().any(|(lost, _)| *lost == source) {
                    self.lost.push((source, now));
                }
            }
            GroupEvent::ProviderBack(source) => self.lost.retain(|(lost, _)| *lost != source),
            GroupEvent::Members { generation, before } => self.change_members(generation, &before),
            GroupEvent::Tick => {}
            GroupEvent::AcceptEpoch => self.accept(settings, now, &mut effects),
            GroupEvent::TokenEpoch(epoch) => {
                // A leader that was accepted in the place of a later one must not be deposed by tokens of the later one.
                let is_over = self
                    .abandoned
                    .iter()
                    .any(|over| over.kind == epoch.kind && *over >= epoch);
                // Another proxy's own count says nothing about that of this one.
                if !is_over
                    && epoch.kind != EpochKind::Proxy
                    && self.raise(epoch, now)
                    && let Some(leader) = self.leader
                {
                    effects.push(Effect::Probe(leader.member));
                }
            }
            GroupEvent::Restored(durable) => self.restore(durable, now),
            GroupEvent::Persisted(number) => {
                if number == self.saving.0 {
                    self.durable.clone_from(&self.saving.1);
                }
            }
            GroupEvent::Forks(forks) => {
                for fork in forks {
                    self.record_fork(fork, &mut effects);
                }
            }
            GroupEvent::ConnectFailed(member, at) => self.miss(member, at, &mut effects),
            GroupEvent::Connected(member, at) => self.reach(member, at),
            GroupEvent::Refused { by, hint, sent_at } => self.refuse(by, hint, sent_at, &mut effects),
        }
        self.decide(settings, now, &mut effects);
        if self.unsaved {
            self.unsaved = false;
            self.saving = (self.saving.0 + 1, self.high.clone());
            effects.push(Effect::Persist(self.saving.0, self.to_save()));
        }
        effects
    }

    /// Lets the claims of the present or last leader hold `until` then, from the next event on.
    pub const fn set_unrivalled(&mut self, until: Moment) {
        self.unrivalled = until;
    }

    /// Time that a member has lately taken to get a write of the leader.
    #[must_use]
    pub fn delay(&self, member: Member) -> Duration {
        (self.members.get(member.index())).map_or(Duration::ZERO, |known| known.delay.estimate)
    }

    /// Time at which an [`GroupEvent::Tick`] is needed, if there is no other event before.
    #[must_use]
    pub const fn wake(&self) -> Moment {
        self.wake
    }

    /// View for requests from now on.
    #[must_use]
    pub fn view(&self) -> LeaderKnowledge {
        let each = self.members.iter().enumerate().map(|(place, known)| MemberView {
            role: match self.is_shut_out(Member(place as u16)) {
                true => Role::Reserved,
                false => known.role(),
            },
            stale_claimant: self.is_stale_claimant(Member(place as u16)),
            foreign: known.foreign,
            position: known
                .position
                .as_ref()
                .map(|seen| (seen.lineage, seen.position.clone())),
            following: self.following(Member(place as u16)),
            proven: self.proven(known),
            lag: (known.lag).filter(|_| self.following(Member(place as u16)) == Following::Confirmed),
        });
        LeaderKnowledge {
            phase: self.phase,
            since: self.phase_since,
            leader: self.leader.filter(|_| self.phase == GroupPhase::Steady),
            incumbent: self.leader,
            lineage: self.lineage.map(|(lineage, _)| lineage),
            members: each.collect(),
            forks: self.forks.clone(),
            highest: self.high.as_slice().into(),
            next: self.wake,
        }
    }

    /// Present phase.
    #[must_use]
    pub const fn phase(&self) -> GroupPhase {
        self.phase
    }

    /// Highest epoch of each kind that was claimed.
    #[must_use]
    pub fn highest(&self) -> &[Epoch] {
        &self.high
    }

    /// Last report of each source about a member, for display.
    #[must_use]
    pub fn said(&self, member: Member) -> &[Observation] {
        self.members.get(member.index()).map_or(&[], |known| &known.said)
    }

    /// Last known position of a member, with its history and the time at which the member was asked.
    #[must_use]
    pub fn position(&self, member: Member) -> Option<(Lineage, &Position, Moment)> {
        let seen = self.members.get(member.index())?.position.as_ref()?;
        Some((seen.lineage, &seen.position, seen.sent_at))
    }

    /// Regression for which the group is fenced.
    #[must_use]
    pub fn regression(&self) -> Option<&Regression> {
        self.fence.as_ref()
    }

    /// Last changes of leader, the oldest first.
    pub fn history(&self) -> impl Iterator<Item = &LeaderChange> {
        self.history.iter()
    }

    /// Connections between histories.
    #[must_use]
    pub const fn forks(&self) -> &Forks {
        &self.forks
    }

    /// Member that leads by the evidence, but has to wait.
    #[must_use]
    pub const fn waiting(&self) -> Option<WaitingLeader> {
        self.waiting
    }
}

/// Collection of evidence.
impl GroupState {
    fn observe(
        &mut self,
        settings: &GroupSettings,
        said: Observation,
        facts: Option<DatabaseFacts>,
        effects: &mut Vec<Effect>,
    ) {
        let place = said.member.index();
        if said.generation != self.generation || place >= self.members.len() {
            return;
        }
        let lock = facts
            .as_ref()
            .and_then(|facts| facts.lock.filter(|_| said.is_claim()));
        if said.is_own() && lock.is_none() {
            self.members[place].lock = None;
        }
        let mut last = self.members[place].said.iter();
        if last.any(|last| last.source == said.source && last.sent_at >= said.sent_at) {
            // An overtaken reply describes the past. The epoch in it was claimed all the same.
            if let Some(epoch) = said
                .epoch
                .filter(|_| said.is_claim() && !self.members[place].foreign && self.is_vouched_for(&said))
            {
                self.raise(epoch, said.received_at);
            }
            return;
        }
        // A source outside the members names one leader at a time: any member that it named before no longer leads.
        let names_one = said.is_claim() && !said.is_own();
        if names_one && !self.is_news(said.source, said.sent_at) {
            return;
        }
        if said.is_own() {
            self.members[place].is_managed = facts.as_ref().is_some_and(|facts| facts.is_managed);
            let is_managed = settings.registry || self.is_vouched_for(&said);
            let is_new_primary = self.succession.hear(&said, facts, is_managed);
            // The leader's next report tells a switchover from a second primary.
            if let Some(leader) = self
                .leader
                .filter(|leader| is_new_primary && leader.member != said.member)
            {
                effects.push(Effect::Probe(leader.member));
            }
        }
        let belongs = self.belongs(&said, effects);
        if said.is_own() {
            self.note_dissent(settings, &said);
        }
        if belongs && let Some(lock) = lock {
            self.note_lock(&said, lock);
        }
        if !belongs {
            return;
        }
        if said.is_claim() {
            self.hear_claim(settings, &said, effects);
        }
        // A hint only tells which member to ask.
        if let Some(hint) = said.leader_hint {
            let news = self.leader.is_none_or(|leader| leader.member != hint);
            if news && hint.index() < self.members.len() {
                effects.push(Effect::Probe(hint));
            }
        }
        self.hear_position(settings, &said, effects);
        let known = &mut self.members[place];
        if said.is_own() {
            known.lag = said.lag.map(|lag| (lag, said.sent_at));
            known.unreachable = known.unreachable.filter(|at| said.sent_at <= *at);
        }
        let may_clear = said.is_claim() && (said.is_own() || said.authority == Authority::Registry);
        known.refused = known.refused.filter(|at| !may_clear || said.sent_at <= *at);
        known.said.retain(|last| last.source != said.source);
        if said.is_claim()
            && said.authority == Authority::Registry
            && known.named.is_none_or(|(epoch, _)| epoch != said.epoch)
        {
            known.named = Some((said.epoch, said.sent_at));
            if settings.answers_within.is_some() {
                effects.push(Effect::Probe(said.member));
            }
        }
        if names_one {
            self.vacate(said.source, Some(said.member));
        }
        self.members[place].said.push(said);
    }

    /// True if a registry was asked later than for its last report; its reports are about all members.
    fn is_news(&mut self, source: ObservationSource, sent_at: Moment) -> bool {
        match self.asked.iter_mut().find(|(asked, _)| *asked == source) {
            Some((_, last)) if sent_at < *last => return false,
            Some((_, last)) => *last = sent_at,
            None => self.asked.push((source, sent_at)),
        }
        true
    }

    /// True if the report comes from a member of this cluster.
    fn belongs(&mut self, said: &Observation, effects: &mut Vec<Effect>) -> bool {
        let Some(theirs) = &said.cluster_id else {
            return true;
        };
        let Some(ours) = &self.cluster_id else {
            // A stray endpoint that responds first must not set the identity of the cluster.
            if said.is_claim() && self.is_vouched_for(said) {
                self.cluster_id = Some(theirs.clone());
                self.unsaved = true;
            }
            return true;
        };
        let known = &mut self.members[said.member.index()];
        let was_foreign = known.foreign;
        known.foreign = theirs != ours;
        if !known.foreign {
            return true;
        }
        if !was_foreign {
            *known = MemberEvidence {
                foreign: true,
                said: std::mem::take(&mut known.said),
                named: known.named,
                is_managed: known.is_managed,
                ..MemberEvidence::default()
            };
            // Reports of registries about the member still count; its own are no evidence in this group.
            known.said.retain(|last| !last.is_own());
            effects.push(Effect::Foreign {
                member: said.member,
                cluster_id: theirs.clone(),
            });
        }
        known.said.retain(|last| last.source != said.source);
        known.said.push(said.clone());
        false
    }

    /// Processes a claim to lead: it can raise the highest epoch and depose the leader.
    fn hear_claim(&mut self, settings: &GroupSettings, said: &Observation, effects: &mut Vec<Effect>) {
        if self.is_behind(settings, said) {
            // Reports of registries are covered by `look_for_regression`. For others there is one event per claimed
            // epoch.
            let same = |last: &Observation| last.is_claim() && last.epoch == said.epoch;
            let known = &self.members[said.member.index()];
            if said.authority != Authority::Registry && !known.said.iter().any(same) {
                effects.push(Effect::StaleClaim {
                    member: said.member,
                    claimed: said.epoch,
                    highest: said.epoch.and_then(|epoch| self.highest_of(epoch.kind)),
                });
                effects.push(Effect::Probe(said.member));
            }
            return;
        }
        let raised = self.is_vouched_for(said)
            && (said.epoch).is_some_and(|epoch| self.raise(epoch, said.received_at));
        if let Some(leader) = self.leader
            && raised
            && leader.member != said.member
        {
            effects.push(Effect::Probe(leader.member));
        }
    }

    /// True if a claim is below an earlier one. A claim without an epoch is below any with one, if the members are
    /// counted alike: the count of a registry says nothing about members that do not count.
    fn is_behind(&self, settings: &GroupSettings, said: &Observation) -> bool {
        match said.epoch {
            Some(epoch) => self.highest_of(epoch.kind).is_some_and(|highest| epoch < highest),
            None => !settings.registry && self.high.iter().any(|high| high.kind != EpochKind::Proxy),
        }
    }

    fn hear_position(&mut self, settings: &GroupSettings, said: &Observation, effects: &mut Vec<Effect>) {
        let Some(position) = said.position.clone() else {
            return;
        };
        let told = self.lineage_of(settings, said);
        let Some(lineage) = told.or_else(|| self.assumed_lineage(settings, said)) else {
            return;
        };
        let origin = match told {
            Some(_) => Origin::Told,
            None => self.assumed_origin(said, &position),
        };
        let leads = said.is_own() && self.is_word_of_leader(said);
        let known = &mut self.members[said.member.index()];
        let same = known.position.as_ref().filter(|last| last.position == position);
        let seen = PositionSeen {
            lineage,
            origin,
            since: same.map_or(said.received_at, |last| last.since),
            position,
            sent_at: said.sent_at,
            received_at: said.received_at,
        };
        match &known.position {
            Some(last) if last.lineage != lineage => {
                if seen.sent_at <= last.sent_at {
                    return;
                }
                known.prior = known.position.take();
            }
            Some(last) if !seen.position.covers(&last.position) => {
                // Two responses may overtake each other; but a request that was sent after the other response had arrived
                // must not return a lower position.
                if seen.sent_at <= last.received_at {
                    return;
                }
                effects.push(Effect::PositionWentBack(said.member));
            }
            _ => {}
        }
        if leads {
            self.samples.record(said.sent_at, lineage, &seen.position);
            self.expect_at_replicas(said.member, &seen);
        } else if let Some(latest) = &self.reached {
            let has_moved = (known.position.as_ref()).is_some_and(|last| last.position != seen.position);
            let gained = (self.samples.proven(lineage, &seen.position, &self.forks)).filter(|_| has_moved);
            (known.delay).hear(
                (lineage, &seen.position),
                gained,
                latest,
                &self.forks,
                seen.sent_at,
            );
        }
        self.members[said.member.index()].position = Some(seen);
    }

    fn expect_at_replicas(&mut self, leader: Member, seen: &PositionSeen) {
        let is_same = |last: &Reached| last.lineage == seen.lineage && last.position == seen.position;
        if self.reached.as_ref().is_some_and(is_same) {
            return;
        }
        let reached = self.reached.insert(Reached {
            lineage: seen.lineage,
            position: seen.position.clone(),
            at: seen.received_at,
        });
        for known in &mut self.members {
            known.delay.expect(reached);
        }
        self.members[leader.index()].delay = Delay::default();
    }

    /// History that a reported position belongs to, if the report tells that.
    ///
    /// For reports without a history: where writes are on a quorum there is only one. Elsewhere each epoch of a leader
    /// counts as one.
    fn lineage_of(&self, settings: &GroupSettings, said: &Observation) -> Option<Lineage> {
        if said.lineage.is_some() {
            return said.lineage;
        }
        if settings.durability == Durability::Quorum {
            return Some(self.history_of(settings, None));
        }
        // With a registry, histories are named by the registry's count and not by that of the member.
        let counts = !settings.registry || said.authority == Authority::Registry;
        let epoch = said.epoch.filter(|_| said.is_claim() && counts)?;
        Some(self.history_of(settings, Some(epoch)))
    }

    /// History of the present leader, for a report that tells none. The member's [`Allegiance`] says whether it is on it.
    fn assumed_lineage(&self, settings: &GroupSettings, said: &Observation) -> Option<Lineage> {
        match self.lineage {
            Some((present, since)) => (said.sent_at >= since).then_some(present),
            None => Some(self.history_of(settings, None)),
        }
    }

    fn history_of(&self, settings: &GroupSettings, epoch: Option<Epoch>) -> Lineage {
        let id = self.cluster_id.as_deref().unwrap_or("");
        match (settings.durability, epoch) {
            // The proxy's own count would name the same history differently at every proxy.
            (Durability::Async, Some(epoch)) if epoch.kind != EpochKind::Proxy => {
                Lineage::of(id, &epoch.to_string())
            }
            _ => Lineage::of(id, ""),
        }
    }

    /// Removes the earlier reports of a registry, except those about the member that it names now.
    fn vacate(&mut self, source: ObservationSource, named: Option<Member>) {
        for (place, known) in self.members.iter_mut().enumerate() {
            if named != Some(Member(place as u16)) {
                known.said.retain(|last| last.source != source);
                let by_registry =
                    |said: &Observation| said.authority == Authority::Registry && said.is_claim();
                known.named = known.named.filter(|_| known.said.iter().any(by_registry));
            }
        }
    }

    fn change_members(&mut self, generation: u32, before: &[Option<Member>]) {
        self.succession.change_members(before);
        let mut old = std::mem::take(&mut self.members);
        let now_at = |member: Member| {
            let place = before.iter().position(|place| *place == Some(member));
            place.map(|place| Member(place as u16))
        };
        self.members = before
            .iter()
            .map(|place| {
                let known = place.and_then(|member| old.get_mut(member.index()));
                known.map(std::mem::take).unwrap_or_default()
            })
            .collect();
        for (place, known) in self.members.iter_mut().enumerate() {
            for said in &mut known.said {
                said.member = Member(place as u16);
                said.generation = generation;
                said.leader_hint = said.leader_hint.and_then(now_at);
            }
        }
        self.generation = generation;
        self.leader = self.leader.and_then(|leader| {
            let member = now_at(leader.member)?;
            Some(Leader { member, ..leader })
        });
        self.candidate = None;
        // Indices in the history belong to old lists; members that have left are replaced by [`GONE`].
        for change in &mut self.history {
            change.from = change.from.and_then(now_at);
            change.to = now_at(change.to).unwrap_or(GONE);
        }
    }

    fn restore(&mut self, durable: Durable, now: Moment) {
        for epoch in durable.epochs {
            if raise(&mut self.high, epoch) {
                self.learned.push((epoch.kind, now));
            }
            raise(&mut self.durable, epoch);
        }
        for epoch in durable.abandoned {
            raise(&mut self.abandoned, epoch);
        }
        for fork in durable.forks.known() {
            self.forks.record(fork.clone());
        }
        self.cluster_id = self.cluster_id.take().or(durable.cluster_id);
    }

    fn miss(&mut self, member: Member, at: Moment, effects: &mut Vec<Effect>) {
        let Some(known) = self.members.get_mut(member.index()) else {
            return;
        };
        let mut own = known.said.iter().filter(|said| said.is_own());
        if own.any(|said| said.sent_at > at) {
            return;
        }
        if known.unreachable.is_none() {
            effects.push(Effect::Probe(member));
        }
        known.unreachable = known.unreachable.max(Some(at));
        known.dissent = None;
        self.succession.miss(member, at);
    }

    fn reach(&mut self, member: Member, at: Moment) {
        if let Some(known) = self.members.get_mut(member.index()) {
            known.unreachable = known.unreachable.filter(|missed| *missed > at);
        }
    }

    fn refuse(&mut self, by: Member, hint: Option<Member>, sent_at: Moment, effects: &mut Vec<Effect>) {
        let Some(known) = self.members.get_mut(by.index()) else {
            return;
        };
        let mut newer = known.said.iter().filter(|said| said.is_own() && said.is_claim());
        if newer.any(|said| said.sent_at > sent_at) {
            return;
        }
        known.refused = known.refused.max(Some(sent_at));
        effects.push(Effect::Probe(by));
        if let Some(hint) = hint.filter(|hint| hint.index() < self.members.len() && *hint != by) {
            effects.push(Effect::Probe(hint));
        }
    }

    /// Raises the highest epoch of its kind. True if `epoch` is higher than before.
    fn raise(&mut self, epoch: Epoch, at: Moment) -> bool {
        let higher = raise(&mut self.high, epoch);
        self.unsaved |= higher;
        if higher {
            self.learned.retain(|(kind, _)| *kind != epoch.kind);
            self.learned.push((epoch.kind, at));
        }
        higher
    }

    fn record_fork(&mut self, fork: Fork, effects: &mut Vec<Effect>) {
        if self.forks.record(fork.clone()) {
            self.unsaved = true;
            effects.push(Effect::ForkRecorded(fork));
        }
    }

    /// Knowledge to save for the next process.
    #[must_use]
    pub fn to_save(&self) -> Durable {
        Durable {
            epochs: self.high.clone(),
            forks: self.forks.clone(),
            cluster_id: self.cluster_id.clone(),
            abandoned: self.abandoned.clone(),
        }
    }
}

/// Decisions.
impl GroupState {
    fn decide(&mut self, settings: &GroupSettings, now: Moment, effects: &mut Vec<Effect>) {
        self.wake = Moment::FAR_FUTURE;
        let waited = self.waiting.take();
        self.yield_to_members(settings, now, effects);
        self.look_for_regression(settings, now, effects);
        let finding = self.find(settings, now);
        let phase = match finding {
            _ if self.fence.is_some() => GroupPhase::Fenced,
            LeaderFinding::Claim(claim) => self.follow(settings, claim, now, effects),
            LeaderFinding::Conflict => {
                self.keep_incumbent(settings, now);
                GroupPhase::Conflict
            }
            LeaderFinding::Pending(claim) => {
                self.waiting = Some(WaitingLeader {
                    member: claim.member,
                    epoch: claim.epoch,
                    why: Doubt::EarlierClaim,
                    until: self.leader.map(|leader| leader.usable_until),
                });
                GroupPhase::NoLeader
            }
            LeaderFinding::Nobody => GroupPhase::NoLeader,
            LeaderFinding::Isolated => GroupPhase::Isolated,
        };
        self.judge_allegiance(now);
        if phase != GroupPhase::Steady {
            self.unwritable_since.get_or_insert(now);
        }
        let same =
            |last: WaitingLeader, next: WaitingLeader| (last.member, last.why) == (next.member, next.why);
        if let Some(next) = self.waiting
            && !next.why.is_brief()
            && waited.is_none_or(|last| !same(last, next))
        {
            effects.push(Effect::Doubted(next));
        }
        if phase != self.phase {
            effects.push(Effect::PhaseChanged {
                before: self.phase,
                after: phase,
            });
            self.phase = phase;
            self.phase_since = now;
        }
    }

    /// Leader by the evidence.
    fn find(&mut self, settings: &GroupSettings, now: Moment) -> LeaderFinding {
        let mut claims = self.claims(settings, now);
        for claim in &claims {
            self.wake = self.wake.min(claim.until);
        }
        for known in &self.members {
            let refuted = known.said.iter().map(|said| known.refuted_until(said));
            let over = refuted.filter(|until| now < *until);
            self.wake = over.fold(self.wake, Moment::min);
        }
        if settings.registry {
            let own = self.claim_without_registry(settings, &claims, now);
            claims.retain(|claim| claim.authority == Authority::Registry);
            if let Some(claim) = own.filter(|_| claims.is_empty()) {
                return LeaderFinding::Claim(claim);
            }
        }
        if let Some(best) = claims.iter().map(|claim| claim.authority).max() {
            claims.retain(|claim| claim.authority == best);
            return self.choose(settings, &claims, now);
        }
        if settings.registry && !self.lost.is_empty() {
            return LeaderFinding::Isolated;
        }
        let heard = self.members.iter().flat_map(|known| &known.said);
        let heard = heard.map(Observation::usable_until);
        // A registry that reports no leader has responded too.
        let asked = self.asked.iter().map(|(_, at)| at.plus(settings.claim_ttl));
        let heard = heard.chain(asked).max();
        let silent_from = heard
            .unwrap_or(Moment::ZERO)
            .max(self.started.plus(settings.claim_ttl));
        if now < silent_from {
            self.wake = self.wake.min(silent_from);
            return LeaderFinding::Nobody;
        }
        if self.members.is_empty() {
            return LeaderFinding::Nobody;
        }
        LeaderFinding::Isolated
    }

    /// In a conflict the previous leader continues to claim, and routes that prefer availability continue to use it.
    fn keep_incumbent(&mut self, settings: &GroupSettings, now: Moment) {
        let claims = self.claims(settings, now);
        if let Some(leader) = &mut self.leader {
            let own = claims.iter().filter(|claim| claim.member == leader.member);
            leader.usable_until = own
                .map(|claim| claim.until)
                .fold(leader.usable_until, Moment::max);
        }
    }

    /// Claims that hold, are not below known epochs, and were not refuted since.
    fn claims(&self, settings: &GroupSettings, now: Moment) -> Vec<Claim> {
        let mut claims = Vec::new();
        for (place, known) in self.members.iter().enumerate() {
            let claims_of = known.said.iter().filter(|said| said.is_claim() && !known.foreign);
            for said in claims_of {
                let until = self.until(settings, said);
                let refuted = now < known.refuted_until(said)
                    || (said.is_own() && self.holds_other_lock(said.member, now));
                let counts =
                    settings.on_conflict == OnConflict::RejectWrites || !self.is_behind(settings, said);
                if now < until && !refuted && counts {
                    claims.push(Claim {
                        member: Member(place as u16),
                        epoch: said.epoch,
                        authority: said.authority,
                        source: said.source,
                        until,
                        is_vouched_for: self.is_vouched_for(said),
                    });
                }
            }
        }
        claims
    }

    /// Time until which a report holds: for its time to live, or, if its registry is silent, for the grace, or for as
    /// long as the named leader may continue alone.
    fn until(&self, settings: &GroupSettings, said: &Observation) -> Moment {
        let until = said.usable_until();
        let until = match self.lost.iter().find(|(lost, _)| *lost == said.source) {
            Some((_, since)) if until >= *since => {
                let own = self.members[said.member.index()].said.iter();
                let alone = own.filter(|own| own.is_own() && own.is_claim() && own.is_alone);
                let borne = until.max(since.plus(settings.registry_grace));
                alone.map(Observation::usable_until).fold(borne, Moment::max)
            }
            _ => until,
        };
        match self.leader.is_some_and(|leader| leader.member == said.member) {
            true => until.max(self.unrivalled),
            false => until,
        }
    }

    /// Follows the leader by the evidence. Returns the phase, which tells whether it gets writes.
    fn follow(
        &mut self,
        settings: &GroupSettings,
        claim: Claim,
        now: Moment,
        effects: &mut Vec<Effect>,
    ) -> GroupPhase {
        if let Some(waiting) = self.doubt_about_named(settings, claim, now) {
            self.wake = waiting.until.map_or(self.wake, |until| self.wake.min(until));
            self.waiting = Some(waiting);
            return GroupPhase::NoLeader;
        }
        let missed = self.members[claim.member.index()].missed_until(settings);
        let same = self.leader.filter(|leader| {
            // After a candidate that never led, it needs a new count, or all its writes would seem to be those of a former leader.
            let counted = claim.epoch.is_none() && self.highest_of(EpochKind::Proxy) == Some(leader.epoch);
            // A leader that was accepted in place may return to an epoch that the disk no longer has.
            let is_saved = self.is_durable(leader.epoch);
            leader.member == claim.member && is_saved && (counted || claim.epoch == Some(leader.epoch))
        });
        if let Some(leader) = same {
            self.candidate = None;
            self.leader = Some(Leader {
                usable_until: claim.until,
                ..leader
            });
        } else {
            self.take_identity_of(claim.member);
            let candidate = self.candidacy(settings, claim, now);
            let waits = |why, until| WaitingLeader {
                member: candidate.member,
                epoch: Some(candidate.epoch),
                why,
                until,
            };
            if now < candidate.from {
                self.wake = self.wake.min(candidate.from);
                self.waiting = Some(waits(candidate.why, Some(candidate.from)));
                return GroupPhase::NoLeader;
            }
            if !self.is_durable(candidate.epoch) {
                self.waiting = Some(waits(Doubt::Unsaved, None));
                return GroupPhase::NoLeader;
            }
            self.enthrone(claim, candidate.epoch, now, effects);
        }
        if matches!(self.standing(claim.member), Standing::Excluded(_)) {
            effects.push(Effect::PositionWentBack(claim.member));
        }
        self.succession.follow(claim.member);
        self.follow_history(settings, claim.member, now, effects);
        if now < missed {
            self.wake = self.wake.min(missed);
            return GroupPhase::LeaderUnreachable;
        }
        self.unwritable_since = None;
        GroupPhase::Steady
    }

    /// Reason not to follow a member yet that a registry names as the leader. Whether it leads already, it has to report
    /// itself.
    fn doubt_about_named(
        &self,
        settings: &GroupSettings,
        claim: Claim,
        now: Moment,
    ) -> Option<WaitingLeader> {
        let known = &self.members[claim.member.index()];
        let (_, since) = known.named.filter(|_| claim.authority == Authority::Registry)?;
        let waits = |why, until| WaitingLeader {
            member: claim.member,
            epoch: claim.epoch,
            why,
            until,
        };
        let silent_until = match settings.answers_within {
            Some(patience) if !known.answers_since(since) => since.plus(patience),
            _ => Moment::ZERO,
        };
        if now < silent_until {
            return Some(waits(Doubt::Unheard, Some(silent_until)));
        }
        known
            .denies_since(since, now)
            .then(|| waits(Doubt::NotPromoted, None))
    }

    /// Candidacy of a new leader, with the time from which it may get writes (the rule "earlier claim").
    fn candidacy(&mut self, settings: &GroupSettings, claim: Claim, now: Moment) -> PendingLeader {
        let (member, claimed) = (claim.member, claim.epoch);
        let waiting = self
            .candidate
            .filter(|waiting| (waiting.member, waiting.claimed) == (member, claimed));
        let mut candidate = waiting.unwrap_or_else(|| {
            let epoch = claimed.unwrap_or_else(|| {
                let count = self
                    .highest_of(EpochKind::Proxy)
                    .map_or(0, |highest| highest.term);
                Epoch::new(EpochKind::Proxy, count + 1)
            });
            PendingLeader {
                member,
                claimed,
                epoch,
                since: now,
                from: now,
                why: Doubt::FrequentChanges,
            }
        });
        self.raise(candidate.epoch, now);
        candidate.from = candidate.since.plus(self.damping(settings, claim, now));
        candidate.why = Doubt::FrequentChanges;
        // An epoch that is decided by consensus has no two leaders that both commit; a registry names only one.
        let decided = claim.authority == Authority::Registry
            || claim.authority == Authority::QuorumClaim
                && candidate.epoch.kind.trust() == EpochGuarantee::Strong;
        if !decided && let Some(before) = self.leader.filter(|leader| leader.member != member) {
            let resigned = self.members[before.member.index()].denies_since(before.since, now);
            let from = match settings.takeover_delay {
                Some(delay) => candidate.since.plus(delay),
                None if resigned => candidate.since,
                None => before.usable_until,
            };
            if from > candidate.from {
                (candidate.from, candidate.why) = (from, Doubt::EarlierClaim);
            }
        }
        self.candidate = Some(candidate);
        candidate
    }

    /// Additional wait of a new leader where leaders change all the time: none up to three changes a minute, then one
    /// second more for the first and twice that for each further one. There is none after a registry, which decides and
    /// so cannot be wrong, and none for leaders with epochs whose writes are on a quorum: no change of leader loses any,
    /// so that waiting would only refuse them.
    fn damping(&self, settings: &GroupSettings, claim: Claim, now: Moment) -> Duration {
        let loses_nothing = settings.durability == Durability::Quorum && claim.epoch.is_some();
        if claim.authority == Authority::Registry || loses_nothing {
            return Duration::ZERO;
        }
        let recent = self.history.iter().rev();
        let recent = recent
            .take_while(|change| now.since(change.at) < FLAP_WINDOW)
            .count();
        match recent.checked_sub(FLAPS) {
            None => Duration::ZERO,
            Some(more) => MOST_DAMPING.min(Duration::from_secs(1 << more.min(6))),
        }
    }

    fn enthrone(&mut self, claim: Claim, epoch: Epoch, now: Moment, effects: &mut Vec<Effect>) {
        let before = self.leader;
        let cause = match before {
            None => LeaderChangeCause::Discovered,
            Some(_) if claim.source == ObservationSource::Static => LeaderChangeCause::Manual,
            Some(before) if before.epoch < epoch && epoch.kind != EpochKind::Proxy => {
                LeaderChangeCause::HigherEpoch
            }
            Some(_) => LeaderChangeCause::Lost,
        };
        let change = LeaderChange {
            at: now,
            from: before.map(|leader| leader.member),
            to: claim.member,
            epoch,
            cause,
            gap: self
                .unwritable_since
                .map_or(Duration::ZERO, |since| now.since(since)),
        };
        self.candidate = None;
        self.unrivalled = Moment::ZERO;
        self.leader = Some(Leader {
            member: claim.member,
            epoch,
            since: now,
            usable_until: claim.until,
        });
        if self.history.len() == HISTORY {
            self.history.pop_front();
        }
        self.history.push_back(change.clone());
        effects.push(Effect::LeaderChanged(change));
    }

    /// Updates the history that the leader writes, and records the fork from the previous one.
    fn follow_history(
        &mut self,
        settings: &GroupSettings,
        member: Member,
        now: Moment,
        effects: &mut Vec<Effect>,
    ) {
        let known = &self.members[member.index()];
        // A registry names a leader that has not reported yet. Only its own report tells whether its history has a name.
        if !known.said.iter().any(Observation::is_own) {
            return;
        }
        let own = || {
            known
                .said
                .iter()
                .filter(|said| said.is_own() && said.lineage.is_some())
        };
        let next = if own().next().is_some() {
            // The leader names histories: its report as the leader counts, not those as a follower.
            let leading = own().filter(|said| self.is_word_of_leader(said));
            let newest = leading.max_by_key(|said| said.sent_at);
            newest.and_then(|said| said.lineage)
        } else {
            Some(self.history_of(settings, self.leader.map(|leader| leader.epoch)))
        };
        let Some(next) = next else {
            return;
        };
        let Some((last, _)) = self.lineage else {
            self.lineage = Some((next, now));
            return;
        };
        if last == next {
            return;
        }
        self.lineage = Some((next, now));
        let first = known.position.as_ref().filter(|seen| seen.lineage == next);
        let seen = [&known.prior, &known.position].into_iter().flatten();
        let sure = { seen }.rfind(|seen| seen.lineage == last);
        let sure = sure.filter(|seen| self.verdict(known, seen) == Following::Confirmed);
        if let Some(first) = first {
            // A member that starts anew without its data no longer has what it had.
            let sure = sure.filter(|seen| first.position.covers(&seen.position));
            let fork = Fork {
                parent: last,
                child: next,
                sure: sure.map(|seen| seen.position.clone()),
                most: first.position.clone(),
            };
            self.record_fork(fork, effects);
        }
    }

    /// Fences the group if the registry or its leader confirms less than was seen.
    fn look_for_regression(&mut self, settings: &GroupSettings, now: Moment, effects: &mut Vec<Effect>) {
        // The group stays fenced even if a higher epoch comes: numbers that can be used twice, such as timelines, prove
        // nothing.
        if self.fence.is_none()
            && let Some(regression) = self.regression_now(settings, now)
        {
            self.fence = Some(regression.clone());
            effects.push(Effect::Fenced(regression));
        }
    }

    fn regression_now(&self, settings: &GroupSettings, now: Moment) -> Option<Regression> {
        for known in &self.members {
            let registry = |said: &&Observation| said.authority == Authority::Registry && said.is_claim();
            let Some(named) = known
                .said
                .iter()
                .find(|said| registry(said) && now < said.usable_until())
            else {
                continue;
            };
            let since = known.named.map_or(Moment::FAR_FUTURE, |(_, since)| since);
            // The member is being asked, and writes are held until it has confirmed or denied its role.
            let is_awaited = (settings.answers_within).is_some_and(|patience| now < since.plus(patience));
            if is_awaited && !known.answers_since(since) {
                continue;
            }
            if let Some(regression) = named.epoch.and_then(|epoch| self.behind(epoch, named, named)) {
                return Some(regression);
            }
            // The leader's own report counts if it was asked after the registry had named it.
            let own = known.said.iter().filter(|said| said.is_own() && said.is_claim());
            for said in own.filter(|said| said.sent_at >= since && now < said.usable_until()) {
                if let (Some(was), Some(is)) = (&self.cluster_id, &said.cluster_id)
                    && was != is
                {
                    let (was, is) = (was.clone(), is.clone());
                    return Some(Regression::Cluster { was, is });
                }
                if let Some(regression) = said.epoch.and_then(|epoch| self.behind(epoch, named, said)) {
                    return Some(regression);
                }
            }
        }
        None
    }

    /// Regression if the registry and its leader confirm less than the highest epoch although they were asked after it
    /// became known. A new leader may be known before the registry names it; until the registry was asked again, the
    /// previous one is only deposed.
    fn behind(&self, confirmed: Epoch, named: &Observation, said: &Observation) -> Option<Regression> {
        let highest = self.highest_of(confirmed.kind)?;
        let mut learned = self.learned.iter();
        let since = learned.find(|(kind, _)| *kind == confirmed.kind)?.1;
        let knows = named.sent_at > since && said.sent_at > since;
        (confirmed < highest && knows).then_some(Regression::Epoch { highest, confirmed })
    }

    /// Accepts what is claimed now, whatever was before.
    ///
    /// The accepted leader is the one that the registry names, else the one with the highest claim that holds.
    fn accept(&mut self, settings: &GroupSettings, now: Moment, effects: &mut Vec<Effect>) {
        let holds = |said: &&Observation| said.is_claim() && now < self.until(settings, said);
        let all = self.members.iter().flat_map(|known| &known.said);
        let chosen = all.filter(holds).max_by(|a, b| {
            let order = |said: &Observation| said.epoch.map(|epoch| (epoch.term, epoch.tie));
            (a.authority, order(a)).cmp(&(b.authority, order(b)))
        });
        if let Some(chosen) = chosen.map(|said| said.member) {
            self.accept_member(settings, chosen, now, effects);
        }
    }

    /// Takes the epochs and the identity of the cluster from the claims about one member.
    fn accept_member(
        &mut self,
        settings: &GroupSettings,
        chosen: Member,
        now: Moment,
        effects: &mut Vec<Effect>,
    ) {
        self.succession.accept(&self.equals_of(settings, chosen, now));
        let known = &mut self.members[chosen.index()];
        known.foreign = false;
        let claims = known.said.iter().filter(|said| said.is_claim());
        let mut claims: Vec<Observation> = claims.cloned().collect();
        // Of several epochs of one kind the highest is accepted, which is the last one here.
        claims.sort_by_key(|said| said.epoch.map(|epoch| (epoch.term, epoch.tie)));
        for said in &claims {
            if let Some(epoch) = said.epoch {
                if let Some(over) = self.highest_of(epoch.kind).filter(|over| *over > epoch) {
                    raise(&mut self.abandoned, over);
                }
                self.high.retain(|high| high.kind != epoch.kind);
                self.durable.retain(|high| high.kind != epoch.kind);
                self.high.push(epoch);
            }
            if let Some(id) = &said.cluster_id {
                self.cluster_id = Some(id.clone());
            }
        }
        let proxy = self
            .highest_of(EpochKind::Proxy)
            .map_or(0, |highest| highest.term);
        self.raise(Epoch::new(EpochKind::Proxy, proxy + 1), now);
        self.unsaved = true;
        self.abandon(settings, &claims, effects);
        let regression = self.fence.take();
        if let Some(regression) = regression {
            effects.push(Effect::Accepted(regression));
        }
        // The next decision finds the leader anew.
        self.leader = None;
        self.candidate = None;
    }

    /// A member, and the others that claim to lead the same cluster in the same epoch.
    fn equals_of(&self, settings: &GroupSettings, member: Member, now: Moment) -> Set {
        let holds =
            |said: &&Observation| said.is_own() && said.is_claim() && now < self.until(settings, said);
        let own = self.members[member.index()].said.iter().find(holds);
        let is_equal = |said: &&Observation| {
            own.is_some_and(|own| (own.epoch, &own.cluster_id) == (said.epoch, &said.cluster_id))
        };
        let all = self.members.iter().flat_map(|known| &known.said);
        let equals = all.filter(holds).filter(is_equal).map(|said| said.member);
        equals.chain([member]).collect()
    }

    /// Records that the history written so far ends where the accepted one had left it.
    fn abandon(&mut self, settings: &GroupSettings, claims: &[Observation], effects: &mut Vec<Effect>) {
        let own = claims.iter().filter(|said| said.is_own());
        let Some(own) = own.max_by_key(|said| said.sent_at) else {
            return;
        };
        let next = own
            .lineage
            .unwrap_or_else(|| self.history_of(settings, own.epoch));
        // After a restart only the forks tell which history was written last.
        let last = self.lineage.map(|(last, _)| last);
        let last = last.or_else(|| self.forks.known().last().map(|fork| fork.child));
        let Some(last) = last.filter(|last| *last != next) else {
            return;
        };
        let mut known = self.forks.known().iter();
        let fork = known.find(|fork| fork.parent == next && fork.child == last);
        let (sure, most) = match (fork, &own.position) {
            (Some(fork), _) => (fork.sure.clone(), fork.most.clone()),
            (None, Some(position)) => (None, position.clone()),
            (None, None) => return,
        };
        let (parent, child) = (last, next);
        self.record_fork(
            Fork {
                parent,
                child,
                sure,
                most,
            },
            effects,
        );
    }

    fn highest_of(&self, kind: EpochKind) -> Option<Epoch> {
        self.high.iter().copied().find(|high| high.kind == kind)
    }

    /// True if this epoch, or a later one of its kind, has been saved.
    #[must_use]
    pub fn is_durable(&self, epoch: Epoch) -> bool {
        let mut durable = self.durable.iter();
        durable.any(|durable| *durable >= epoch)
    }

    /// True if a member reports that it leads in the epoch in which it does, as far as the kind of epoch tells.
    fn is_word_of_leader(&self, said: &Observation) -> bool {
        let Some(leader) = self.leader.filter(|leader| leader.member == said.member) else {
            return false;
        };
        let another = said.epoch.is_some_and(|epoch| {
            let of_leader = epoch.kind == leader.epoch.kind && epoch != leader.epoch;
            of_leader || self.highest_of(epoch.kind).is_some_and(|highest| epoch < highest)
        });
        said.role == Role::Leader && !another
    }

    fn is_shut_out(&self, member: Member) -> bool {
        let comes = self.waiting.is_some_and(|waiting| waiting.member == member);
        !comes && self.succession.is_shut_out(member)
    }

    /// True if a member claims to lead but does not, until there is a newer report about it.
    fn is_stale_claimant(&self, member: Member) -> bool {
        let known = &self.members[member.index()];
        let own = known.said.iter().filter(|said| said.is_own());
        let newest = own.max_by_key(|said| said.sent_at);
        let Some(newest) = newest.filter(|said| said.is_claim()) else {
            return false;
        };
        let leads = self.leader.is_some_and(|leader| leader.member == member);
        let comes = self.candidate.is_some_and(|candidate| candidate.member == member);
        let behind = newest
            .epoch
            .is_some_and(|epoch| self.highest_of(epoch.kind).is_some_and(|highest| epoch < highest));
        !(leads || comes) || behind || known.refused.is_some() || self.is_shut_out(member)
    }
}

impl MemberEvidence {
    /// Time until which a refusal refutes a report. Members and registries report again; the configuration names its
    /// leader only once, and that leader may only have been starting.
    fn refuted_until(&self, said: &Observation) -> Moment {
        match self.refused.filter(|at| said.sent_at <= *at) {
            None => Moment::ZERO,
            Some(at) if said.source == ObservationSource::Static => at.plus(TRIED_AGAIN),
            Some(_) => Moment::FAR_FUTURE,
        }
    }

    /// Time until which the member counts as unreachable. Where members are probed, the next report ends that; where only
    /// a registry names the leader, a request has to find out, so one may try now and then.
    fn missed_until(&self, settings: &GroupSettings) -> Moment {
        match self.unreachable {
            None => Moment::ZERO,
            Some(_) if self.said.iter().any(Observation::is_own) => Moment::FAR_FUTURE,
            Some(at) => at.plus(settings.retry_unreachable),
        }
    }

    /// Role by the member's own latest report, else by that of a registry.
    fn role(&self) -> Role {
        let own = self.said.iter().filter(|said| said.is_own());
        let newest = own.max_by_key(|said| said.sent_at);
        let any = self.said.iter().max_by_key(|said| said.authority);
        newest.or(any).map_or(Role::Unknown, |said| said.role)
    }

    /// True if the member was asked after `since` and has reported its role.
    fn answers_since(&self, since: Moment) -> bool {
        let mut own = self.said.iter().filter(|said| said.is_own());
        own.any(|said| said.sent_at >= since && said.role != Role::Unknown)
    }

    /// True if the member was asked after `since` and reported that it does not lead.
    fn denies_since(&self, since: Moment, now: Moment) -> bool {
        let own = self.said.iter().filter(|said| said.is_own());
        own.max_by_key(|said| said.sent_at).is_some_and(|said| {
            let denies = match said.role {
                Role::Follower | Role::Candidate | Role::Learner | Role::Reserved => true,
                Role::Leader | Role::Unknown => false,
            };
            denies && said.sent_at >= since && now < said.usable_until()
        })
    }
}

/// Finds the highest of several claims of equal authority. Claims of different members that are equal or do not compare
/// are a conflict.
fn resolve(on_conflict: OnConflict, leader: Option<Leader>, claims: &[Claim]) -> LeaderFinding {
    let is_disputed = claims.windows(2).any(|two| two[0].member != two[1].member);
    if is_disputed && on_conflict == OnConflict::RejectWrites {
        return LeaderFinding::Conflict;
    }
    let above = |one: &Claim, other: &Claim| match (one.epoch, other.epoch) {
        (Some(one), Some(other)) => one > other,
        (Some(_), None) => true,
        (None, _) => false,
    };
    let highest = |claim: &&Claim| {
        let mut others = claims.iter();
        others.all(|other| other.member == claim.member || above(claim, other))
    };
    let of_member = claims.iter().filter(highest);
    // Several sources may report the same member: the highest epoch counts, and of that the claim that holds longest.
    let best = of_member.reduce(|best, claim| {
        let longer = best.epoch == claim.epoch && claim.until > best.until;
        if above(claim, best) || longer { claim } else { best }
    });
    match best {
        Some(claim) => LeaderFinding::Claim(*claim),
        None if claims.is_empty() => LeaderFinding::Nobody,
        None => {
            let mut incumbent = claims.iter().filter(|claim| {
                let led = leader.is_some_and(|leader| leader.member == claim.member);
                led && claims.iter().all(|other| !above(other, claim))
            });
            match incumbent
                .next()
                .filter(|_| on_conflict == OnConflict::KeepCurrent)
            {
                Some(claim) => LeaderFinding::Claim(*claim),
                None => LeaderFinding::Conflict,
            }
        }
    }
}

/// Raises the highest epoch of a kind. True if `epoch` is higher than before.
fn raise(high: &mut Vec<Epoch>, epoch: Epoch) -> bool {
    match high.iter_mut().find(|high| high.kind == epoch.kind) {
        Some(high) if *high < epoch => *high = epoch,
        Some(_) => return false,
        None => high.push(epoch),
    }
    true
}

/// Index of a former member in the history of leaders.
pub(crate) const GONE: Member = Member(u16::MAX);

/// Number of changes of leader that are remembered.
pub const HISTORY: usize = 64;

/// Time from a failed connection or a refusal until a leader that is not probed is tried again.
const TRIED_AGAIN: Duration = Duration::from_secs(2);

/// Number of changes within [`FLAP_WINDOW`] from which on a new leader has to wait.
const FLAPS: usize = 4;
const FLAP_WINDOW: Duration = Duration::from_secs(60);
const MOST_DAMPING: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests;
