//! The barrier of a read whose session is not known: the leader's position, asked for after the read has arrived. It includes
//! every write that anybody could know of, through whichever proxy. Also the wait for a replica to get there.
//!
//! While there is no leader nobody can write, so reads need not wait for a promotion. They wait only until a member has the
//! last position that was reached before.

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::consistency::ReadFrom;
use bellwether_consistency::group::{
    CapPreference, Coverage, GroupPhase, Leader, LeaderKnowledge, Lineage, Member, MemberStatus, Need,
    Position, Role, Set,
};
use bellwether_core::Moment;

use tokio::sync::watch;

use super::Placement;
use crate::Cluster;
use crate::group::{GroupSnapshot, MemberCondition};

/// Age of its last answer from which a read has a slow replica asked again, so that its recovery is noticed.
const STILL_SLOW: Duration = Duration::from_millis(50);

/// What a read has to see.
#[derive(Debug)]
pub enum Barrier {
    /// Everything up to this position.
    Position(Lineage, Position),
    /// The data of the leader, which tells no position, or has no replica that could be in time.
    Leader,
    /// There is no leader to ask, so nothing proves that a member has every write.
    NoLeader,
}

/// How far a group had got when it lost its leader.
enum LastPosition {
    /// The members have answered after the read arrived, so no acknowledged write lies beyond this.
    Certain(Lineage, Position),
    /// The former leader is gone, and was last seen here. That includes the writes through this proxy, but another proxy may
    /// have made a later one.
    LastSeen(Lineage, Position),
    /// This proxy has seen no leader's position, for example because it started during the outage.
    Unknown,
}

impl Placement {
    /// Finds the barrier. If it has to wait in a failover, it takes no place from the writes in their queue.
    pub async fn barrier(&mut self, cluster: &Cluster) -> Barrier {
        if let Some(leader) = self.leader_without_endpoints()
            && let Some((lineage, position)) = self.ask_position(&leader).await
            && self
                .leader_without_endpoints()
                .is_some_and(|now| (now.member, now.epoch) == (leader.member, leader.epoch))
        {
            return Barrier::Position(lineage, position);
        }
        let mut leaderless = None;
        loop {
            let view = Arc::clone(&self.leadership.group.snapshot().view);
            let now = self.wheel.now();
            if let Some(leader) = view.leader_at(now) {
                if !self.may_spare_leader(cluster, &leader) {
                    return Barrier::Leader;
                }
                let at = self.ask_position(&leader).await;
                if (self.leadership.group.snapshot().view).is_led_by(&leader, self.wheel.now()) {
                    return at.map_or(Barrier::Leader, |(lineage, position)| {
                        Barrier::Position(lineage, position)
                    });
                }
                continue;
            }
            if matches!(view.phase, GroupPhase::Conflict | GroupPhase::Fenced) {
                return Barrier::NoLeader;
            }
            let Some((news, last)) = &mut leaderless else {
                let news = self.leadership.group.subscribe();
                leaderless = Some((news, Box::pin(self.last_position()).await));
                continue;
            };
            match last {
                LastPosition::Certain(lineage, position) if self.can_serve(cluster, *lineage, position) => {
                    return Barrier::Position(*lineage, position.clone());
                }
                LastPosition::LastSeen(lineage, position) if self.can_serve(cluster, *lineage, position) => {
                    return Barrier::NoLeader;
                }
                LastPosition::Unknown if self.finds_only_replicas(cluster, now) => return Barrier::NoLeader,
                _ => {}
            }
            let mut until = self.patience_ends(&view, now);
            if self.routing.policy.choice == CapPreference::Ap || now >= until {
                return Barrier::NoLeader;
            }
            if now < self.first_probes_end(&view) {
                until = until.min(self.first_probes_end(&view));
            }
            self.wait_for_news(news, until).await;
        }
    }

    /// Asks the leader for the barrier even if no replica could reach it in time, because a cached response may have it.
    pub async fn barrier_for_cache(&self) -> Barrier {
        let view = || Arc::clone(&self.leadership.group.snapshot().view);
        let Some(leader) = view().leader_at(self.wheel.now()) else {
            return Barrier::NoLeader;
        };
        match self.ask_position(&leader).await {
            Some((lineage, position)) if view().is_led_by(&leader, self.wheel.now()) => {
                Barrier::Position(lineage, position)
            }
            _ => Barrier::Leader,
        }
    }

    /// Lets the read go on without a leader, labelled.
    pub fn do_without_leader(&mut self) {
        self.routing.policy.choice = CapPreference::Ap;
        self.routing.leader_deadline = Moment::ZERO;
    }

    /// A leader that takes no requests, but still answers: a database whose applications are down.
    fn leader_without_endpoints(&self) -> Option<Leader> {
        let snapshot = self.leadership.group.snapshot();
        snapshot.view.incumbent.filter(|leader| {
            snapshot.view.phase == GroupPhase::LeaderUnreachable
                && !snapshot.is_unresponsive(leader.member, self.wheel.now())
        })
    }

    /// Finds the position beyond which a group without a leader has no acknowledged write.
    async fn last_position(&self) -> LastPosition {
        if let Some((lineage, position)) = self.ask_all_members().await {
            return LastPosition::Certain(lineage, position);
        }
        let view = &self.leadership.group.snapshot().view;
        let former = view.incumbent.and_then(|leader| view.member(leader.member));
        match former.and_then(|former| former.position.clone()) {
            Some((lineage, position)) => LastPosition::LastSeen(lineage, position),
            None => LastPosition::Unknown,
        }
    }

    /// The most advanced position of all members, as of probes that were sent after the read arrived. Asking the former leader
    /// is not enough, because another proxy may already be writing to a successor. None if a member that may have the latest
    /// write does not answer.
    async fn ask_all_members(&self) -> Option<(Lineage, Position)> {
        let group = &self.leadership.group;
        let snapshot = Arc::clone(&group.snapshot());
        let now = self.wheel.now();
        let former = snapshot.view.incumbent.map(|leader| leader.member);
        let is_dead_replica = |member| {
            former.is_some_and(|former| former != member)
                && snapshot.condition(member) == MemberCondition::Fails
        };
        let members: Set = (snapshot.view.all())
            .filter(|(member, known)| !known.foreign && !is_dead_replica(*member))
            .map(|(member, _)| member)
            .collect();
        let is_lost =
            |member| snapshot.is_unresponsive(member, now) || self.is_absent(&snapshot, member, now);
        if members.iter().any(is_lost) {
            return None;
        }
        let (since, timeout) = (self.routing.since, self.leadership.sources.timeout);
        let until = now.plus(timeout).min(self.routing.deadline);
        group.ask_after(members.iter(), since);
        let mut positions = Vec::new();
        for member in members.iter() {
            positions.push(group.position_after(member, since, until, &self.wheel).await?);
        }
        let forks = &group.snapshot().view.forks;
        let covers_all = |(lineage, position): &&(Lineage, Position)| {
            (positions.iter())
                .all(|other| forks.satisfies((*lineage, position), (other.0, &other.1)) == Coverage::Covered)
        };
        positions.iter().find(covers_all).cloned()
    }

    /// Time by which every member that responds has done so since the leader has been missing.
    fn first_probes_end(&self, view: &LeaderKnowledge) -> Moment {
        view.since.plus(self.leadership.sources.timeout)
    }

    /// True if a member has never reported a position, although it has had the time to.
    fn is_absent(&self, snapshot: &GroupSnapshot, member: Member, now: Moment) -> bool {
        let has_failed = matches!(
            snapshot.condition(member),
            MemberCondition::Fails | MemberCondition::Stopping
        );
        (snapshot.view.member(member)).is_some_and(|known| known.position.is_none())
            && (has_failed || now >= self.first_probes_end(&snapshot.view))
    }

    /// True if a replica can serve, and no member is about to be confirmed as the leader. A proxy that has merely not found
    /// the leader yet must not lower the level of its first reads.
    fn finds_only_replicas(&self, cluster: &Cluster, now: Moment) -> bool {
        let snapshot = self.leadership.group.snapshot();
        let trusted = snapshot.view.trusted();
        let present = || {
            (snapshot.view.all())
                .filter(|(member, _)| trusted.contains(*member) && !self.is_absent(&snapshot, *member, now))
        };
        present().all(|(_, known)| known.position.is_some() && known.role != Role::Leader)
            && present().any(|(member, known)| {
                known.role != Role::Reserved
                    && snapshot.status(cluster, member, now) == MemberStatus::InService
            })
    }

    /// True if a member that takes reads has reached this position.
    fn can_serve(&self, cluster: &Cluster, lineage: Lineage, position: &Position) -> bool {
        let snapshot = self.leadership.group.snapshot();
        let view = &snapshot.view;
        view.trusted().iter().any(|member| {
            view.member(member)
                .is_some_and(|known| known.role != Role::Reserved)
                && snapshot.status(cluster, member, self.wheel.recent()) == MemberStatus::InService
                && view.satisfies(member, lineage, position) == Coverage::Covered
        })
    }

    /// Time at which a read stops waiting for a member that has the last position. It counts from the start of the outage, so
    /// that a long outage does not delay every read.
    fn patience_ends(&self, view: &LeaderKnowledge, now: Moment) -> Moment {
        let routing = &self.routing;
        let is_stalled = self.leadership.group.queue.is_stalled(now);
        let ends = match view.phase {
            // The claim has expired, and the next answer will renew it or change the phase.
            GroupPhase::Steady => Moment::FAR_FUTURE,
            // A stall ends a little before its leader is confirmed, and a read must not give up in between.
            _ if !is_stalled => self.leadership.wait_ends(view.since),
            _ if routing.deadline == Moment::FAR_FUTURE => view.since.plus(self.leadership.max_wait()),
            _ => view.since.plus(routing.deadline.since(routing.since)),
        };
        ends.min(self.leader_deadline())
    }

    /// Waits until something is learned about the group, or until then.
    pub(super) async fn wait_for_news(&mut self, news: &mut watch::Receiver<u64>, until: Moment) {
        self.has_waited = true;
        tokio::select! {
            biased;
            _ = news.changed() => {}
            () = self.wheel.sleep_until(until) => {}
        }
    }

    /// The position of the leader. A question that was sent before the read came proves nothing for it; one that is sent after
    /// it serves all waiting reads (Ongaro's thesis on Raft, section 6.4).
    pub(super) async fn ask_position(&self, leader: &Leader) -> Option<(Lineage, Position)> {
        // A leader without its quorum does not answer, and another one may lead by then.
        let until = self.wheel.now().plus(self.leadership.sources.timeout);
        let until = until.min(self.routing.deadline);
        let group = &self.leadership.group;
        let at = group
            .position_after(leader.member, self.routing.since, until, &self.wheel)
            .await?;
        Some(group.with_commits(leader.member, at))
    }

    /// False if the read would end at the leader whatever its position, so that the question can be saved.
    fn may_spare_leader(&self, cluster: &Cluster, leader: &Leader) -> bool {
        let snapshot = self.leadership.group.snapshot();
        let known = snapshot
            .view
            .member(leader.member)
            .and_then(|known| known.position.as_ref());
        match known {
            _ if self.routing.policy.read_from == ReadFrom::LeaderPreferred => false,
            Some((lineage, position)) => self.has_hope(cluster, &snapshot, (*lineage, position)),
            None => true,
        }
    }

    /// False if the leader can take the read at once, and no replica is likely to have a position within the wait.
    fn has_hope(
        &self,
        cluster: &Cluster,
        snapshot: &GroupSnapshot,
        (lineage, position): (Lineage, &Position),
    ) -> bool {
        let (view, policy, now) = (&snapshot.view, &self.routing.policy, self.wheel.recent());
        let has_it = |member| view.satisfies(member, lineage, position) == Coverage::Covered;
        let leader = view.leader_at(now).map(|leader| leader.member);
        if !leader.is_some_and(has_it)
            || self.leadership.fallback.is_some()
            || policy.read_from == ReadFrom::Replica
        {
            return true;
        }
        let replicas: Set = (view.all())
            .filter(|(member, known)| Some(*member) != leader && known.role != Role::Reserved)
            .map(|(member, _)| member)
            .filter(|member| snapshot.status(cluster, *member, now) != MemberStatus::Out)
            .collect();
        // A wait that was in vain shows a little less than its length.
        let is_in_time = |member: Member| match view.reports(member, lineage, position) {
            true => has_it(member),
            false => snapshot.delay(member) <= policy.wait * 3 / 4,
        };
        let has_hope = replicas.iter().any(is_in_time);
        if !has_hope {
            self.leadership
                .group
                .ask_after(replicas.iter(), now.minus(STILL_SLOW));
        }
        has_hope
    }

    /// Waits until something is learned about the members that lack what the read needs, or until then.
    pub(super) async fn wait_for_replica(&mut self, cluster: &Cluster, session: Need<'_>, until: Moment) {
        let mut news = self.leadership.group.subscribe();
        let snapshot = self.leadership.group.snapshot();
        if let Need::Position(lineage, position) = self.routing.need(session) {
            if !self.has_hope(cluster, &snapshot, (lineage, position)) {
                self.routing.policy.wait = Duration::ZERO;
                return;
            }
            let members = snapshot.view.all().map(|(member, _)| member);
            let behind = members
                .filter(|member| snapshot.view.satisfies(*member, lineage, position) != Coverage::Covered);
            self.leadership.group.ask_after(behind, self.wheel.now());
        }
        drop(snapshot);
        self.wait_for_news(&mut news, until).await;
    }
}
