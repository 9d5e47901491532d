//! State of a group that the control runtime changes and all workers read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use bellwether_consistency::group::observation::{Member, Observation};
use bellwether_consistency::group::state::Durable;
use bellwether_consistency::group::state::tenure::RegistryCount;
use bellwether_consistency::group::succession::DatabaseFacts;
use bellwether_consistency::group::writing_reads::WritingReads;
use bellwether_consistency::group::{
    Effect, Epoch, GroupEvent, GroupSettings, GroupState, Leader, LeaderKnowledge, Lineage, Position,
};
use bellwether_core::Moment;
use bellwether_core::budget::Budget;
use bellwether_core::status::SourceTrouble;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::copies::Copies;
use super::database::Location;
use super::disturbed::DisturbanceCounter;
use super::fronts::{Databases, Fronts};
use super::recollection::{Recollection, Standings};
use super::{elected, queue, sessions};
use bellwether_net::wheel::Wheel;

/// State of a cluster with a leader. Outlives configuration snapshots.
#[derive(Debug)]
pub struct Group {
    /// Requests that wait for a leader.
    pub queue: Arc<queue::LeaderQueue>,
    /// Writes that have waited or failed, which the status monitor collects.
    pub disturbed: DisturbanceCounter,
    /// Positions that sessions have seen, for clients without a token.
    pub sessions: sessions::Remembered,
    /// Budget for reads that the leader answers instead of a replica.
    pub fallbacks: Arc<Budget>,
    /// State of the elections that the proxies hold.
    pub election: elected::ElectionState,
    /// Path patterns whose reads have turned out to write.
    pub writing_reads: WritingReads,
    state: Mutex<GroupKnowledge>,
    /// Epoch for which an endpoint last refused a write as outdated, and when.
    refused_for: Mutex<Option<(Epoch, Moment)>>,
    snapshot: ArcSwap<GroupSnapshot>,
    /// Number of changes. Subscribers are woken by each.
    changes: watch::Sender<u64>,
    /// Effects that the keeper of the group has not performed yet.
    pending: Mutex<Vec<Effect>>,
    wake_keeper: Notify,
    /// Number of requests that wait for the next answer of a member.
    fast_polls: AtomicU32,
    /// For each member that a request waits for, by ID, the time after which it has to be asked.
    awaited: Mutex<BTreeMap<u64, Moment>>,
    /// The leader should tell its position, and does not.
    lacks_positions: AtomicBool,
    copies: Mutex<Copies>,
    troubles: Mutex<Vec<SourceTrouble>>,
    /// IDs of the endpoints whose database is down or silent.
    unreachable: Mutex<Vec<u64>>,
    /// For `leader.dns`; none for those of the system.
    name_servers: Mutex<Option<Vec<std::net::SocketAddr>>>,
}

impl Group {
    /// The name servers for `leader.dns`; none for those of the system.
    pub fn name_servers(&self) -> Option<Vec<std::net::SocketAddr>> {
        self.name_servers.lock().clone()
    }

    /// Sets the name servers that are asked for the name of the leader.
    pub(crate) fn set_name_servers(&self, servers: Option<Vec<std::net::SocketAddr>>) {
        *self.name_servers.lock() = servers;
    }

    /// Creates the state of a group without members.
    pub fn new(now: Moment) -> Self {
        let state = GroupKnowledge {
            core: GroupState::new(0, now),
            fronts: Arc::default(),
            databases: Databases::default(),
            recollection: Recollection::default(),
            generation: 0,
            members: Vec::new(),
        };
        let snapshot = GroupSnapshot {
            view: Arc::new(state.core.view()),
            members: Box::default(),
            fronts: Arc::default(),
        };
        Self {
            queue: Arc::default(),
            disturbed: DisturbanceCounter::default(),
            sessions: sessions::Remembered::since(now),
            fallbacks: Arc::new(Budget::new(FALLBACK_WINDOW)),
            election: elected::ElectionState::default(),
            writing_reads: WritingReads::default(),
            state: Mutex::new(state),
            refused_for: Mutex::default(),
            name_servers: Mutex::default(),
            snapshot: ArcSwap::from_pointee(snapshot),
            changes: watch::Sender::new(0),
            pending: Mutex::default(),
            wake_keeper: Notify::new(),
            fast_polls: AtomicU32::new(0),
            awaited: Mutex::default(),
            lacks_positions: AtomicBool::new(false),
            copies: Mutex::default(),
            troubles: Mutex::default(),
            unreachable: Mutex::default(),
        }
    }

    /// Polls the members fast as long as the result lives.
    pub fn poll_fast(&self) -> FastPolling<'_> {
        // Ordering: Relaxed; a count that the keeper looks at after it was woken.
        self.fast_polls.fetch_add(1, Ordering::Relaxed);
        self.wake();
        FastPolling(self)
    }

    /// True if a request waits for the next answer of a member.
    pub fn is_polled_fast(&self) -> bool {
        // Ordering: Relaxed, as above.
        self.fast_polls.load(Ordering::Relaxed) > 0
    }

    /// Waits for the position of a member, as of a probe that was sent after `since`; none if there is none by `until`.
    pub async fn position_after(
        &self,
        member: Member,
        since: Moment,
        until: Moment,
        wheel: &Wheel,
    ) -> Option<(Lineage, Position)> {
        let id = self.snapshot().id(member)?;
        let mut changes = self.subscribe();
        self.ask_after([member], since);
        loop {
            let (found, tells) = {
                let state = self.state.lock();
                let member = state.fronts.with_id(id)?;
                let known = state.core.position(member).filter(|(.., asked)| *asked >= since);
                let tells = matches!(
                    state.members[member.index()].condition,
                    MemberCondition::Answers | MemberCondition::Silent
                );
                (
                    known.map(|(lineage, position, _)| (lineage, position.clone())),
                    tells,
                )
            };
            if found.is_some() || !tells || wheel.now() >= until {
                return found;
            }
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                () = wheel.sleep_until(until) => {}
            }
        }
    }

    /// Extends the position of a member by the commits that it shows to clients, but has not passed to its replicas yet.
    pub fn with_commits(
        &self,
        member: Member,
        (lineage, position): (Lineage, Position),
    ) -> (Lineage, Position) {
        let committed = self
            .state
            .lock()
            .members
            .get(member.index())
            .and_then(|known| known.committed);
        match (position, committed) {
            (Position::U64(flushed), Some(committed)) => (lineage, Position::U64(flushed.max(committed))),
            (position, _) => (lineage, position),
        }
    }

    /// Sets the position for [`with_commits`](Self::with_commits). This has to precede the report that it belongs to.
    pub fn set_committed(&self, member: Member, committed: Option<u64>) {
        if let Some(known) = self.state.lock().members.get_mut(member.index()) {
            known.committed = committed;
        }
    }

    /// Has members asked, unless their last question was sent at `since` or later.
    pub(crate) fn ask_after(&self, members: impl IntoIterator<Item = Member>, since: Moment) {
        let (snapshot, mut awaited) = (self.snapshot(), self.awaited.lock());
        for id in members.into_iter().filter_map(|member| snapshot.id(member)) {
            let wanted = awaited.entry(id).or_default();
            *wanted = since.max(*wanted);
        }
        drop(awaited);
        self.wake();
    }

    /// Time before which a question to the member with this ID is too old for a request that waits.
    pub fn wanted_after(&self, id: u64) -> Moment {
        self.awaited.lock().get(&id).copied().unwrap_or_default()
    }

    /// True if the leader's answers have no position although they should, as those of MySQL without GTIDs.
    pub fn lacks_positions(&self) -> bool {
        // Ordering: Relaxed, here and below; lone values.
        self.lacks_positions.load(Ordering::Relaxed)
    }

    /// Sets [`lacks_positions`](Self::lacks_positions).
    pub fn set_lacks_positions(&self, lacks: bool) {
        self.lacks_positions.store(lacks, Ordering::Relaxed);
    }

    /// Sets what the last question to a member has shown besides its report.
    pub fn set_condition(&self, member: Member, condition: MemberCondition) {
        let mut state = self.state.lock();
        let known = state.members.get_mut(member.index());
        if known.is_some_and(|known| std::mem::replace(&mut known.condition, condition) != condition) {
            self.publish(&state, true);
        }
    }

    /// Applies [`GroupState::set_unrivalled`].
    pub fn set_unrivalled(&self, until: Moment) {
        self.state.lock().core.set_unrivalled(until);
    }

    /// What is wrong with the sources that are asked for the leader.
    pub fn troubles(&self) -> Vec<SourceTrouble> {
        self.troubles.lock().clone()
    }

    /// Replaces the [`troubles`](Self::troubles).
    pub fn set_troubles(&self, troubles: Vec<SourceTrouble>) {
        *self.troubles.lock() = troubles;
    }

    /// Replaces the IDs of the endpoints whose database is down or silent.
    pub fn set_unreachable(&self, ids: Vec<u64>) {
        *self.unreachable.lock() = ids;
    }

    pub(crate) fn is_unreachable(&self, id: u64) -> bool {
        self.unreachable.lock().contains(&id)
    }

    /// Notes that the endpoints with these IDs share one copy of the data.
    pub fn set_copy(&self, endpoints: &[u64], is_promotable: bool) {
        self.copies.lock().set(endpoints, is_promotable);
    }

    /// Size of the group for `ack`: the leader, and the copies that could be promoted in its place.
    pub(crate) fn promotable(&self, leader: &Leader) -> usize {
        let snapshot = self.snapshot();
        1 + self
            .copies
            .lock()
            .count(snapshot.fronts.ids.iter().copied(), snapshot.id(leader.member))
    }

    /// Waits until `copies` of the [`promotable`](Self::promotable) members besides the leader have a write.
    pub(crate) async fn replicated(
        &self,
        leader: &Leader,
        (lineage, position): (Lineage, &Position),
        copies: usize,
        until: Moment,
        wheel: &Wheel,
    ) -> Replicated {
        let _asked_often = self.poll_fast();
        let mut changes = self.subscribe();
        loop {
            let snapshot = self.snapshot();
            let view = &snapshot.view;
            if view
                .highest_like(leader.epoch)
                .is_some_and(|highest| highest > leader.epoch)
            {
                return Replicated::Outbid;
            }
            let has_it = |member: &Member| view.has_copy(*member, lineage, position);
            let trusted = view.trusted();
            let holders = trusted
                .iter()
                .filter(has_it)
                .filter_map(|member| snapshot.id(member));
            if self.copies.lock().count(holders, snapshot.id(leader.member)) >= copies {
                return Replicated::Yes;
            }
            if wheel.now() >= until {
                return Replicated::Late;
            }
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                () = wheel.sleep_until(until) => {}
            }
        }
    }

    /// Takes the effects that have to be performed. [`effects_ready`](Self::effects_ready) waits for them.
    pub fn take_effects(&self) -> Vec<Effect> {
        std::mem::take(&mut *self.pending.lock())
    }

    /// Waits until there are effects, or the keeper is woken.
    pub async fn effects_ready(&self) {
        self.wake_keeper.notified().await;
    }

    /// Wakes the keeper of the group, which looks at everything again.
    pub fn wake(&self) {
        self.wake_keeper.notify_one();
    }

    /// Leaves effects to the keeper of the group.
    pub(crate) fn queue_effects(&self, effects: Vec<Effect>) {
        if effects.is_empty() {
            return;
        }
        let mut pending = self.pending.lock();
        for effect in effects {
            // A thousand failed requests ask for one probe.
            if !(matches!(effect, Effect::Probe(_)) && pending.contains(&effect)) {
                pending.push(effect);
            }
        }
        drop(pending);
        self.wake_keeper.notify_one();
    }

    /// Present state.
    pub fn snapshot(&self) -> Guard<Arc<GroupSnapshot>> {
        self.snapshot.load()
    }

    /// Subscribes to changes of the state.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Sets the members. The state of those that stay is kept.
    pub fn set_members(&self, settings: &GroupSettings, ids: &[u64], now: Moment) -> Vec<Effect> {
        let mut state = self.state.lock();
        state.databases = Databases::default();
        self.set_lacks_positions(false);
        self.regroup(&mut state, Fronts::of_endpoints(ids), settings, now)
    }

    /// Sets the members to the databases of these endpoints.
    pub(crate) fn set_databases(
        &self,
        settings: &GroupSettings,
        endpoints: Vec<(u64, Location)>,
        now: Moment,
    ) -> Vec<Effect> {
        let state = &mut *self.state.lock();
        state.databases.list(endpoints, &state.fronts);
        let fronts = state.databases.fronts(&state.fronts);
        self.regroup(state, fronts, settings, now)
    }

    /// Makes an address a further one of the member with this ID; without one, a member of its own.
    pub fn assign(&self, settings: &GroupSettings, location: &Location, id: Option<u64>, now: Moment) {
        let state = &mut *self.state.lock();
        state.databases.assign(location, id);
        let fronts = state.databases.fronts(&state.fronts);
        self.queue_effects(self.regroup(state, fronts, settings, now));
    }

    fn regroup(
        &self,
        state: &mut GroupKnowledge,
        fronts: Fronts,
        settings: &GroupSettings,
        now: Moment,
    ) -> Vec<Effect> {
        if *state.fronts == fronts {
            return Vec::new();
        }
        let earlier = std::mem::replace(&mut state.fronts, Arc::new(fronts));
        let ids = &state.fronts.ids;
        let mut effects = Vec::new();
        if earlier.ids != *ids {
            let before: Vec<_> = ids.iter().map(|id| earlier.with_id(*id)).collect();
            let new = MemberFacts {
                silent_from: (settings.answers_within).map_or(Moment::FAR_FUTURE, |within| now.plus(within)),
                ..MemberFacts::default()
            };
            let kept = |before: &Option<Member>| before.map_or(new, |member| state.members[member.index()]);
            state.members = before.iter().map(kept).collect();
            self.copies.lock().retain(ids);
            self.awaited.lock().retain(|id, _| ids.contains(id));
            state.generation += 1;
            let generation = state.generation;
            effects = (state.core).step(settings, GroupEvent::Members { generation, before }, now);
        }
        self.publish(state, true);
        self.wake();
        effects
    }

    /// Member that the endpoint with this ID belongs to, and the generation of the list of members.
    pub fn place(&self, id: u64) -> Option<(Member, u32)> {
        let state = self.state.lock();
        Some((state.fronts.member(0, id)?, state.generation))
    }

    /// Applies an event and returns its effects.
    pub fn step(&self, settings: &GroupSettings, event: GroupEvent, now: Moment) -> Vec<Effect> {
        // Requests may wait for this answer, even if it changes nothing.
        let is_news = matches!(event, GroupEvent::Observed(_));
        let mut state = self.state.lock();
        if is_news || matches!(event, GroupEvent::ConnectFailed(..)) {
            state.recall(now);
        }
        let effects = state.core.step(settings, event, now);
        self.publish(&state, is_news);
        effects
    }

    pub(super) fn observe_databases(
        &self,
        settings: &GroupSettings,
        reports: Vec<(Observation, DatabaseFacts)>,
        now: Moment,
    ) -> Vec<Effect> {
        let mut state = self.state.lock();
        let effects = state.core.observe_databases(settings, reports, now);
        self.publish(&state, true);
        effects
    }

    /// Applies [`GroupState::set_lists_one_server`].
    pub fn set_lists_one_server(&self, lists_one: bool) {
        self.state.lock().core.set_lists_one_server(lists_one);
    }

    /// Applies [`GroupState::adopt_cluster`]. True if the group now follows another cluster.
    pub fn adopt_cluster(&self, settings: &GroupSettings, now: Moment) -> bool {
        let mut state = self.state.lock();
        let Some(effects) = state.core.adopt_cluster(settings, now) else {
            return false;
        };
        self.publish(&state, false);
        drop(state);
        self.queue_effects(effects);
        true
    }

    /// Time of the next [`GroupEvent::Tick`].
    pub fn next_tick(&self) -> Moment {
        self.state.lock().core.wake()
    }

    /// Reads the complete state, for explanations.
    pub fn with<T>(&self, look: impl FnOnce(&GroupState) -> T) -> T {
        look(&self.state.lock().core)
    }

    /// Notes that an endpoint has refused a write because it has seen this epoch. By itself that proves nothing, so it counts
    /// only if a registry names the same leadership afterwards.
    pub fn refused_for(&self, epoch: Epoch, now: Moment) {
        *self.refused_for.lock() = Some((epoch, now));
    }

    /// Epoch of the leadership that a registry counts as `said`, as of a query at `asked_at`.
    pub fn number(&self, said: Epoch, count: RegistryCount, asked_at: Moment) -> Epoch {
        let refused_for = *self.refused_for.lock();
        self.with(|state| state.number(said, count, asked_at, refused_for))
    }

    /// Restores the saved state of another process. To be called first.
    pub fn restore(&self, durable: Durable, now: Moment) {
        // The settings do not matter yet: there are no members.
        self.step(&GroupSettings::default(), GroupEvent::Restored(durable), now);
    }

    /// Sets the address of the server behind each endpoint, under which its standing is saved.
    pub(super) fn set_addresses(&self, addresses: Vec<(u64, Arc<str>)>) {
        let state = &mut *self.state.lock();
        (state.recollection).set_addresses(addresses, &state.core, &state.fronts);
    }

    /// What the next process should know about the members.
    pub fn standings(&self) -> Standings {
        let state = self.state.lock();
        state.recollection.standings(&state.core, &state.fronts)
    }

    /// Takes the [`standings`](Self::standings) of another process, which count from the first report on.
    pub fn restore_standings(&self, standings: Standings) {
        self.state.lock().recollection.pending = standings;
    }

    /// Applies the restored standings. For databases, call it once it is known which addresses belong to the same server.
    pub fn recall(&self, now: Moment) {
        self.state.lock().recall(now);
    }

    /// State that has to survive the process.
    pub fn durable(&self) -> Durable {
        self.state.lock().core.to_save()
    }

    /// Last observation of a member by each source.
    pub fn said(&self, member: Member) -> Vec<Observation> {
        self.state.lock().core.said(member).to_vec()
    }

    /// Publishes the state. Called under its lock, so that snapshots appear in order.
    fn publish(&self, state: &GroupKnowledge, is_news: bool) {
        let (view, members) = (state.core.view(), state.facts());
        let before = self.snapshot.load();
        let is_same = *before.view == view && Arc::ptr_eq(&before.fronts, &state.fronts);
        if !is_same || before.members != members {
            self.snapshot.store(Arc::new(GroupSnapshot {
                view: Arc::new(view),
                fronts: Arc::clone(&state.fronts),
                members,
            }));
        }
        if !is_same || is_news {
            self.changes.send_modify(|count| *count += 1);
        }
    }
}

/// Window of the budget for reads that fall back to the leader.
pub const FALLBACK_WINDOW: Duration = Duration::from_secs(10);

/// Fast polling of the members, for a request that waits for their next answer. Ends when it is dropped.
#[derive(Debug)]
#[must_use = "members are polled fast only as long as it lives"]
pub struct FastPolling<'a>(&'a Group);

impl Drop for FastPolling<'_> {
    fn drop(&mut self) {
        // Ordering: Relaxed, as where it was counted.
        self.0.fast_polls.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Result of waiting for the replicas of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Replicated {
    /// Enough members have the write.
    Yes,
    /// Too few had it in time.
    Late,
    /// Another member leads by now, and may not have the write.
    Outbid,
}

/// What the last question to a member has shown besides its report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum MemberCondition {
    /// It answers, or may at any moment.
    #[default]
    Answers,
    /// The question fails, so nobody should wait for its answer.
    Fails,
    /// It is shutting down, and may wait for the end of its connections.
    Stopping,
    /// It claims to lead, but another member has more data or has replaced it.
    Behind,
    /// It has not answered for several timeouts, but may again at any moment.
    Silent,
}

/// What requests know of a member besides the view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct MemberFacts {
    /// Time at which its last report expires, or by which its first one should have come.
    pub(super) silent_from: Moment,
    pub(super) delay: Duration,
    pub(super) condition: MemberCondition,
    committed: Option<u64>,
}

#[derive(Debug)]
struct GroupKnowledge {
    core: GroupState,
    fronts: Arc<Fronts>,
    databases: Databases,
    recollection: Recollection,
    generation: u32,
    /// Facts without those that follow from reports.
    members: Vec<MemberFacts>,
}

impl GroupKnowledge {
    fn recall(&mut self, now: Moment) {
        self.recollection.recall(&mut self.core, &self.fronts, now);
    }

    fn facts(&self) -> Box<[MemberFacts]> {
        let each = self.members.iter().enumerate().map(|(place, facts)| {
            let own = self.core.said(member(place)).iter().filter(|said| said.is_own());
            let expires = own.map(|said| said.sent_at.plus(said.ttl)).max();
            MemberFacts {
                silent_from: expires.unwrap_or(facts.silent_from),
                delay: self.core.delay(member(place)),
                ..*facts
            }
        });
        each.collect()
    }
}

/// State of a group at one moment, as requests see it.
#[derive(Debug)]
pub struct GroupSnapshot {
    /// State by member.
    pub view: Arc<LeaderKnowledge>,
    pub(super) fronts: Arc<Fronts>,
    pub(super) members: Box<[MemberFacts]>,
}

pub(super) fn member(place: usize) -> Member {
    Member(u16::try_from(place).unwrap_or(u16::MAX))
}
