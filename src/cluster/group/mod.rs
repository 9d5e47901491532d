//! Groups: clusters whose endpoints replicate one state, and what is known about their leader.
//!
//! [`bellwether_consistency::group`] defines the state and its rules. Here the state is kept across snapshots, in one place
//! that the control runtime changes and all workers read: a change locks the state, makes a new view and publishes it;
//! a request takes whichever view is there and asks it at dispatch whether it still holds.
//!
//! Members and endpoints are known by their identity ([`EndpointState::id`](super::EndpointState)), because a view and a
//! snapshot may be of different moments: a worker that has a newer list of members than the view, or an older one, finds
//! those that both know and no others.

pub mod beats;
mod copies;
pub mod database;
pub mod disturbed;
pub mod elected;
mod fronts;
pub mod login;
mod members;
mod metrics;
pub mod placement;
pub mod presets;
pub mod question;
pub mod queue;
pub mod recollection;
pub mod record;
pub mod refusals;
pub mod registry;
pub mod seen;
pub mod sessions;
mod shared;
pub mod sources;
pub mod strong_read;
mod user;

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::consistency::{ReadFrom, ReadPolicy, Strong};
use bellwether_consistency::group::hold::HoldLimits;
use bellwether_consistency::group::position::PositionType;
use bellwether_consistency::group::succession::DatabaseFacts;
use bellwether_consistency::group::{GroupEvent, GroupSettings, Observation, ObservationSource};
use bellwether_core::Moment;
use bellwether_core::budget::{self, Spent};
use http::HeaderName;

pub(crate) use self::shared::Replicated;
pub use self::shared::{FALLBACK_WINDOW, FastPolling, Group, GroupSnapshot, MemberCondition};
use bellwether_telemetry::ClusterMetrics;
use question::FactLocation;
use refusals::Refusals;
use sources::LeaderSources;
use strong_read::{LocalRead, StrongRead};

/// Leadership of a cluster: its settings in one snapshot, and the state that outlives snapshots.
#[derive(Debug)]
pub struct Leadership {
    /// State of the group.
    pub group: Arc<Group>,
    /// Rules by which a leader is found.
    pub settings: GroupSettings,
    /// Guarantee behind strong reads; none if there is none.
    pub strong: Option<Strong>,
    /// Members for the reads of routes that leave the choice open.
    pub prefer: Option<ReadFrom>,
    /// Addition to strong reads, by which they ask for it.
    pub strong_read: StrongRead,
    /// Addition to reads that may be stale, where replicas otherwise forward them to the leader.
    pub local_read: Option<LocalRead>,
    /// Limits of the queue for the leader; none if requests do not wait for one.
    pub hold: Option<HoldLimits>,
    /// Header of writes with the epoch of the leader that they are meant for.
    pub epoch_header: Option<HeaderName>,
    /// Responses by which an endpoint says that it does not lead.
    pub refusals: Refusals,
    /// True if requests that still run on a former leader are aborted.
    pub aborts: bool,
    /// Share of the reads meant for replicas that the leader may answer; none for all.
    pub fallback: Option<budget::BudgetSettings>,
    /// Place in responses that names the position of the state behind them.
    pub answers: Option<FactLocation>,
    /// Sources that name the leader.
    pub sources: LeaderSources,
    /// Settings of the elections that the proxies hold; none if the endpoints or another system decide.
    pub election: Option<elected::ElectionSettings>,
}

impl Leadership {
    /// Applies an event, from any thread. Requests that wait for a leader are released at once; other effects are left to
    /// the keeper of the group ([`Group::take_effects`]).
    pub fn apply(&self, event: GroupEvent, now: Moment) {
        let effects = self.group.step(&self.settings, event, now);
        self.update_queue(now);
        self.group.queue_effects(effects);
    }

    /// Like [`apply`](Self::apply), for the probes of databases.
    pub fn observe_databases(&self, reports: Vec<(Observation, DatabaseFacts)>, now: Moment) {
        let effects = self.group.observe_databases(&self.settings, reports, now);
        self.update_queue(now);
        self.group.queue_effects(effects);
    }

    /// Tells the queue whether there is a leader.
    pub fn update_queue(&self, now: Moment) {
        if let Some(limits) = &self.hold {
            let has_leader = || {
                let snapshot = self.group.snapshot();
                let leader = snapshot.view.leader_at(now);
                leader.is_some_and(|leader| !self.group.queue.awaits_check_of(snapshot.id(leader.member)))
            };
            self.group.queue.set_leader(has_leader, limits, now);
        }
    }

    /// Read policy of a route, completed with the settings of this cluster.
    pub fn policy(&self, route: &ReadPolicy) -> ReadPolicy {
        ReadPolicy {
            strong: self.strong.unwrap_or_default(),
            interval: self.sources.interval,
            read_from: match self.prefer {
                Some(preferred) if route.is_read_from_default || route.read_from == ReadFrom::Any => {
                    preferred
                }
                _ => route.read_from,
            },
            is_read_from_default: false,
            ..*route
        }
    }

    /// True if a route has the default level, and every member serves that level or fails. Without a leader any member is then
    /// asked, unchanged: its client may accept old data.
    pub fn leaves_freshness_to_members(&self, route: &ReadPolicy) -> bool {
        route.is_level_default && self.local_read.is_some()
    }

    /// True if responses or probes name the positions of members.
    pub fn reports_positions(&self) -> bool {
        let asked = self.sources.question.as_ref();
        self.answers.is_some()
            || (asked.is_some_and(|question| question.reading.position.is_some())
                && !self.group.lacks_positions())
    }

    /// True if members report on themselves, and not only a registry on its leader.
    pub const fn hears_members(&self) -> bool {
        self.sources.question.is_some() || self.sources.hears_beats
    }

    /// Counts a read that replicas should answer.
    pub(crate) fn offer_to_replicas(&self, now: Moment) {
        if self.fallback.is_some() {
            self.group.fallbacks.offer(now);
        }
    }

    /// Asks whether the leader may answer one more read that replicas should have answered, and pays for it.
    pub(crate) fn may_fall_back(
        &self,
        metrics: &ClusterMetrics,
        now: Moment,
        paid: &mut Option<Spent>,
    ) -> bool {
        let Some(settings) = &self.fallback else {
            return true;
        };
        let active = u32::try_from(metrics.in_flight()).unwrap_or(u32::MAX);
        *paid = self.group.fallbacks.spend(settings, active, now).ok();
        paid.is_some()
    }

    /// Type of the positions.
    pub fn position_type(&self) -> PositionType {
        let asked = self.sources.question.as_ref();
        let asked = asked.and_then(|question| question.reading.position.as_ref());
        asked.map_or(PositionType::U64, |(kind, _)| *kind)
    }

    /// Longest time that a request waits for a leader.
    pub fn max_wait(&self) -> Duration {
        self.hold.map_or(Duration::ZERO, |limits| limits.max_wait)
    }

    /// End of a wait for a leader that began at `since`. A stall of the leader postpones it.
    pub fn wait_ends(&self, since: Moment) -> Moment {
        since.max(self.group.queue.stalled_until()).plus(self.max_wait())
    }

    /// Tells an elected group that an endpoint is out of service. If the endpoint leads, requests wait for the next leader from
    /// now on, instead of being refused.
    pub(crate) fn is_out(&self, id: u64, now: Moment) {
        let snapshot = self.group.snapshot();
        let leads = snapshot
            .view
            .incumbent
            .and_then(|leader| snapshot.id(leader.member));
        if self.election.is_none() || leads != Some(id) {
            return;
        }
        for registry in &self.sources.registries {
            let source: ObservationSource = registry.source();
            self.apply(GroupEvent::Vacant(source, now), now);
        }
    }
}

#[cfg(test)]
mod tests {
    use bellwether_consistency::group::Effect;
    use bellwether_consistency::group::observation::{Member, Observation};
    use std::time::Duration;

    use bellwether_consistency::group::observation::{ObservationSource, Role};
    use bellwether_consistency::group::{Epoch, EpochKind, GroupPhase};

    use super::*;

    fn at(millis: u64) -> Moment {
        Moment::from_nanos(1_000_000_000).plus(Duration::from_millis(millis))
    }

    fn leads(group: &Group, id: u64, term: u64, now: Moment) -> Observation {
        let (member, generation) = group.place(id).unwrap();
        let mut said = Observation::new(member, generation, ObservationSource::HttpProbe, now);
        said.role = Role::Leader;
        said.epoch = Some(Epoch::new(EpochKind::RaftTerm, term));
        said.authority = bellwether_consistency::group::Authority::QuorumClaim;
        said
    }

    /// Steps, and makes durable what is to be durable.
    fn step(group: &Group, event: GroupEvent, now: Moment) -> Vec<Effect> {
        let settings = GroupSettings::default();
        let effects = group.step(&settings, event, now);
        for effect in &effects {
            if let Effect::Persist(number, _) = effect {
                group.step(&settings, GroupEvent::Persisted(*number), now);
            }
        }
        effects
    }

    fn leader(group: &Group, now: Moment) -> Option<u64> {
        let snapshot = group.snapshot();
        let leader = snapshot.view.leader_at(now)?;
        snapshot.id(leader.member)
    }

    #[test]
    fn a_leader_stays_who_it_is_when_the_list_of_members_changes() {
        let group = Group::new(at(0));
        let settings = GroupSettings::default();
        group.set_members(&settings, &[10, 20, 30], at(0));
        assert_eq!(leader(&group, at(0)), None);
        let said = leads(&group, 20, 4, at(10));
        step(&group, GroupEvent::Observed(said), at(11));
        assert_eq!(leader(&group, at(12)), Some(20));

        group.set_members(&settings, &[20, 40, 10], at(20));
        assert_eq!(leader(&group, at(21)), Some(20));
        let snapshot = group.snapshot();
        assert_eq!(snapshot.member(0, 20), Some(Member(0)));
        assert_eq!(snapshot.member(7, 10), Some(Member(2)), "of another list");
        assert_eq!(snapshot.member(0, 30), None, "it has left");

        group.set_members(&settings, &[40, 10], at(30));
        assert_eq!(leader(&group, at(31)), None);
        assert_eq!(group.snapshot().view.phase, GroupPhase::NoLeader);
    }

    #[test]
    fn an_answer_about_a_list_that_is_over_says_nothing() {
        let group = Group::new(at(0));
        let settings = GroupSettings::default();
        group.set_members(&settings, &[10, 20], at(0));
        let late = leads(&group, 20, 4, at(10));
        group.set_members(&settings, &[30, 40], at(20));
        step(&group, GroupEvent::Observed(late), at(21));
        assert_eq!(leader(&group, at(22)), None);
    }

    #[tokio::test]
    async fn who_waits_is_told_of_each_change() {
        let group = Group::new(at(0));
        let settings = GroupSettings::default();
        let mut news = group.subscribe();
        group.set_members(&settings, &[10], at(0));
        news.changed().await.unwrap();
        let said = leads(&group, 10, 1, at(10));
        step(&group, GroupEvent::Observed(said), at(11));
        news.changed().await.unwrap();
        group.step(&settings, GroupEvent::Tick, at(12));
        assert!(!news.has_changed().unwrap(), "nothing is new");
    }
}
