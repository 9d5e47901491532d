//! Placement of a request or connection in a group, whatever its protocol: where its attempts go, and the waits before them.
//!
//! [`LeaderRouting`] decides which members may get the next attempt. A [`Placement`] asks it before each attempt, waits where
//! it says so, and reports to the group how the attempt went. The protocol tells a read from a write, sends, recognises
//! refusals, and words the errors.
//!
//! Invariant: what was true before a wait is asked again after it ([`Placement::holds`]), because a claim to lead may have
//! run out meanwhile.

mod barrier;
mod disturbance;
mod effect;

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::hold::HoldRefusal;
use bellwether_consistency::group::{
    ConsistencyLevel, GroupEvent, GroupPhase, Leader, LeaderRouting, Member, MemberStatus, Need, Operation,
    ReadPolicy, RouteTo, RoutingInput, Set,
};
use bellwether_core::budget::Spent;
use bellwether_core::panic::PanicSettings;
use bellwether_core::{Moment, Reason};

pub use self::barrier::Barrier;
use self::disturbance::WriteWait;
use super::queue::{LeaderQueue, Pass, WaitingClient};
use super::refusals::MemberRefusal;
use super::shared::member;
use super::{GroupSnapshot, Leadership};
use crate::Cluster;
use bellwether_net::wheel::Wheel;
use bellwether_telemetry::{LeaderWait, WorkerId};

/// Least time between two connections to a leader that refuses them while its agent still reports that it leads.
const RECONNECT: Duration = Duration::from_millis(100);
/// Interval at which a request in the queue of the cluster looks whether its leader still leads.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// One request or connection on its way to a member.
#[derive(Debug)]
pub struct Placement {
    leadership: Arc<Leadership>,
    routing: LeaderRouting,
    wheel: Wheel,
    worker: WorkerId,
    /// Ejected endpoints that may get the next attempt as a test, by place in the cluster.
    probes: Set,
    /// The right to use the leader instead of a replica.
    fallback: Option<Spent>,
    /// The right to go to the leader after waiting for it.
    pass: Option<Pass>,
    /// IDs of endpoints that accepted no connection, while their member has others.
    passed: Vec<u64>,
    /// The leader that did not accept the last connection, and when.
    missed: Option<(Member, Moment)>,
    write_wait: WriteWait,
    has_waited: bool,
    is_out_of_turn: bool,
}

/// Endpoints that may get the next attempt.
#[derive(Debug)]
pub struct Placed {
    /// Their places in the cluster.
    pub among: Set,
    /// Place of the leader, or of its first endpoint.
    pub leader: Option<usize>,
    /// The present cluster, to which the places then refer, if an endpoint is needed that has joined meanwhile.
    pub later: Option<Arc<Cluster>>,
    /// True if what the session had seen is lost on every member.
    pub is_lost: bool,
    /// True after a failed connection to the leader. `hold` limits these attempts, and earlier ones do not count against them.
    pub starts_over: bool,
}

/// Reason why no endpoint may get an attempt.
#[derive(Debug)]
pub struct Unplaced {
    /// Reason for the client.
    pub reason: Reason,
    /// Reason why it was not held, or no longer.
    pub hold: Option<HoldRefusal>,
    /// Time after which it may be worth asking again.
    pub retry_after: Duration,
}

impl Placement {
    /// Begins with something that arrives `now`. `policy` is one of [`Leadership::policy`].
    #[inline]
    pub fn new(
        leadership: &Arc<Leadership>,
        operation: Operation,
        policy: ReadPolicy,
        now: Moment,
        deadline: Moment,
        wheel: &Wheel,
        worker: WorkerId,
    ) -> Self {
        Self {
            routing: LeaderRouting::new(operation, policy, now, deadline, leadership.max_wait()),
            leadership: Arc::clone(leadership),
            wheel: wheel.clone(),
            worker,
            probes: Set::new(),
            fallback: None,
            pass: None,
            passed: Vec::new(),
            missed: None,
            write_wait: WriteWait::NotYet,
            has_waited: false,
            is_out_of_turn: false,
        }
    }

    /// Lets it pass the queue and a pause, and never wait. For a connection that carries no write yet.
    pub const fn go_out_of_turn(&mut self) {
        (self.is_out_of_turn, self.routing.leader_deadline) = (true, Moment::ZERO);
    }

    /// Settings and state of the group.
    pub fn leadership(&self) -> &Leadership {
        &self.leadership
    }

    /// Decisions so far.
    pub const fn routing(&self) -> &LeaderRouting {
        &self.routing
    }

    /// True if it has waited for a leader or a replica.
    pub const fn has_waited(&self) -> bool {
        self.has_waited
    }

    /// Finds the endpoints that may get the next attempt, after waiting if need be. `present` returns the cluster of the present
    /// snapshot. Waits are boxed, so that the many requests without one have a small future.
    ///
    /// # Errors
    /// Why there is none, or none in time.
    pub async fn next(
        &mut self,
        first: &Cluster,
        present: impl Fn() -> Option<Arc<Cluster>>,
        need: Need<'_>,
        client: &mut impl WaitingClient,
        mut now: Moment,
    ) -> Result<Placed, Unplaced> {
        let mut is_released = self.pass.is_some() || self.is_out_of_turn;
        let missed = self.missed.take();
        // The endpoints that did not accept may have been replaced.
        let mut later = missed
            .and_then(|_| present())
            .filter(|present| present.has_joined_since(first));
        if self.routing.tried.is_empty() && self.routing.is_for_replicas(need) {
            self.leadership.offer_to_replicas(now);
        }
        loop {
            let cluster = later.as_deref().unwrap_or(first);
            self.routing.leader_deadline = self.leader_deadline();
            let snapshot = self.leadership.group.snapshot();
            let input = RoutingInput {
                view: &snapshot.view,
                session: need,
                is_queued: !is_released && self.leadership.group.queue.is_busy(),
                now,
            };
            let route = self.decide(cluster, &snapshot, &input, missed);
            let is_lost = matches!(route, RouteTo::Lost(_));
            let members = match route {
                RouteTo::Members(members) => members,
                RouteTo::Lost(leader) => Set::only(leader.member),
                RouteTo::Refuse(Reason::NoEndpoint) => Set::new(),
                RouteTo::Refuse(reason) => return Err(self.unplaced(reason, None)),
                wait => {
                    drop(snapshot);
                    is_released |= matches!(wait, RouteTo::Hold(_));
                    self.begin_write_wait(&wait, cluster);
                    let waited = Box::pin(self.wait(wait, cluster, need, client)).await;
                    self.end_write_wait();
                    waited?;
                    now = self.wheel.now();
                    continue;
                }
            };
            let mut among = self.endpoints_of(cluster, &snapshot, &members, now);
            if among.is_empty() {
                let joined = present().filter(|present| present.has_joined_since(cluster));
                later = Some(joined.ok_or_else(|| self.unplaced(Reason::NoEndpoint, None))?);
                self.routing.tried = Set::new();
                continue;
            }
            self.probes = snapshot.places(&cluster.endpoints, self.routing.probes());
            for probe in self.probes.iter() {
                among.insert(probe);
            }
            let leader = snapshot.view.leader_at(now);
            return Ok(Placed {
                among,
                leader: leader.and_then(|leader| snapshot.endpoint(&cluster.endpoints, leader.member)),
                later,
                is_lost,
                starts_over: missed.is_some(),
            });
        }
    }

    /// Time at which it stops waiting for a leader, as far as that is known now.
    fn leader_deadline(&self) -> Moment {
        let routing = &self.routing;
        let may_wait = routing.leader_deadline != Moment::ZERO;
        match may_wait && self.leadership.group.queue.stalled_until() > routing.since {
            true => self.leadership.wait_ends(routing.since).min(routing.deadline),
            false => routing.leader_deadline,
        }
    }

    /// The endpoints of these members, among which the balancer chooses as in any cluster.
    fn endpoints_of(&self, cluster: &Cluster, snapshot: &GroupSnapshot, members: &Set, now: Moment) -> Set {
        let all = snapshot.places(&cluster.endpoints, members);
        if all.len() <= members.len() {
            return all;
        }
        let endpoint = |place: &Member| &cluster.endpoints[place.index()];
        let may_serve = |place: &Member| {
            !self.passed.contains(&endpoint(place).state.id)
                && endpoint(place).status(cluster, now) != MemberStatus::Out
        };
        let left: Set = all.iter().filter(may_serve).collect();
        let asks_all = cluster
            .settings
            .panic
            .as_ref()
            .is_some_and(PanicSettings::asks_all);
        let first = left.iter().next();
        match first {
            None => all,
            // An endpoint that is the only choice is used although it is ejected.
            Some(first) if !asks_all && !left.iter().any(|place| endpoint(&place).is_usable()) => {
                Set::only(first)
            }
            Some(_) => left,
        }
    }

    /// Asks the routing. A leader that cannot take the attempt yet is waited for like one that is missing.
    fn decide(
        &mut self,
        cluster: &Cluster,
        snapshot: &GroupSnapshot,
        input: &RoutingInput<'_>,
        missed: Option<(Member, Moment)>,
    ) -> RouteTo {
        let now = input.now;
        let route = self.routing.next(
            input,
            |member| snapshot.status(cluster, member, now),
            || (self.leadership).may_fall_back(&cluster.metrics, now, &mut self.fallback),
        );
        let leader = self.routing.leader().map(|leader| leader.member);
        let is_for_leader = match route {
            RouteTo::Refuse(Reason::NoEndpoint) => self.routing.policy.level > ConsistencyLevel::Eventual,
            RouteTo::Hold(_) => true,
            _ => leader.is_some(),
        };
        let may_wait = now < self.routing.leader_deadline;
        if is_for_leader && may_wait && snapshot.failing_leader(cluster, now).is_some() {
            return RouteTo::Hold(Reason::NoEndpoint);
        }
        // All members may be closed to reads during a failover.
        let is_failover = matches!(
            input.view.phase,
            GroupPhase::NoLeader | GroupPhase::LeaderUnreachable | GroupPhase::Isolated
        );
        if is_for_leader && may_wait && is_failover {
            return RouteTo::Hold(input.view.phase.reason());
        }
        match missed.filter(|(member, _)| Some(*member) == leader) {
            Some(_) if !may_wait => RouteTo::Refuse(Reason::ConnectFailed),
            Some((_, at)) if now < at.plus(RECONNECT) => RouteTo::Wait(at.plus(RECONNECT)),
            _ => route,
        }
    }

    async fn wait(
        &mut self,
        route: RouteTo,
        cluster: &Cluster,
        need: Need<'_>,
        client: &mut impl WaitingClient,
    ) -> Result<(), Unplaced> {
        client.begins_to_wait();
        self.has_waited |= matches!(route, RouteTo::Hold(_)) || self.routing.leader().is_some();
        match route {
            RouteTo::Wait(until) if self.routing.leader().is_some() => self.wheel.sleep_until(until).await,
            RouteTo::Wait(until) => self.wait_for_replica(cluster, need, until).await,
            RouteTo::Confirm(leader) => self.wait_for_position(&leader).await,
            RouteTo::Hold(_) if self.awaits_any_member(need) => {
                let mut news = self.leadership.group.subscribe();
                self.wait_for_news(&mut news, self.routing.leader_deadline).await;
            }
            RouteTo::Hold(reason) => self.wait_for_leader(cluster, client, reason).await?,
            RouteTo::Members(_) | RouteTo::Lost(_) | RouteTo::Refuse(_) => {}
        }
        Ok(())
    }

    /// True for a read that a replica can answer as soon as it has caught up. In the queue it would wait for the next leader.
    fn awaits_any_member(&self, need: Need<'_>) -> bool {
        let (group, now) = (&self.leadership.group, self.wheel.now());
        !self.routing.needs_leader()
            && matches!(self.routing.need(need), Need::Position(..))
            && group.snapshot().view.leader_at(now).is_none()
            && (self.leadership.hold.as_ref()).is_some_and(|limits| group.queue.would_hold(limits, now))
    }

    /// Has the leader confirm its position.
    async fn wait_for_position(&mut self, leader: &Leader) {
        let mut news = self.leadership.group.subscribe();
        match self.ask_position(leader).await {
            Some(position) => {
                let view = &self.leadership.group.snapshot().view;
                self.routing.confirmed(leader, position, view, self.wheel.now());
            }
            // A question that fails at once is not repeated at once.
            None => tokio::select! {
                biased;
                _ = news.changed() => {}
                () = self.wheel.sleep_until(self.wheel.now().plus(RECONNECT)) => {}
            },
        }
    }

    /// Waits in the queue for the leader.
    async fn wait_for_leader(
        &mut self,
        cluster: &Cluster,
        client: &mut impl WaitingClient,
        reason: Reason,
    ) -> Result<(), Unplaced> {
        let now = self.wheel.now();
        let Some(limits) = &self.leadership.hold else {
            return Err(self.unplaced(reason, None));
        };
        let group = &self.leadership.group;
        cluster.hold_for_check(now);
        if group.snapshot().view.leader_at(now).is_none() {
            self.leadership.update_queue(now);
        }
        self.pass = None;
        let until = || self.leader_deadline();
        let waited = LeaderQueue::hold(&group.queue, limits, client, until, &self.wheel).await;
        let result = (waited.as_ref()).map_or_else(|why| (*why).into(), |_| LeaderWait::Sent);
        let length = self.wheel.now().since(now);
        cluster.metrics.leader_awaited(self.worker, result, length);
        match waited {
            Ok(Some(_)) if client.has_left() => return Err(self.unplaced(Reason::ClientClosed, None)),
            Ok(pass) => self.pass = pass,
            Err(HoldRefusal::ClientGone) => return Err(self.unplaced(Reason::ClientClosed, None)),
            Err(why) => return Err(self.unplaced(reason, Some(why))),
        }
        Ok(())
    }

    /// Ends the placement without an endpoint.
    fn unplaced(&self, reason: Reason, hold: Option<HoldRefusal>) -> Unplaced {
        self.count_refusal();
        let left = self
            .leadership
            .group
            .snapshot()
            .view
            .next
            .since(self.wheel.recent());
        Unplaced {
            reason,
            hold,
            retry_after: left.clamp(Duration::from_secs(1), Duration::from_secs(30)),
        }
    }

    /// True if an attempt at this endpoint may still be sent. Call it right before sending.
    pub fn holds(&mut self, index: usize) -> bool {
        if self.probes.contains(member(index)) {
            self.routing.pick_probe();
        }
        self.is_current()
    }

    fn is_current(&self) -> bool {
        self.routing.leader().is_none()
            || (self.routing).still_holds(&self.leadership.group.snapshot().view, self.wheel.now())
    }

    /// Completes when the leader that was selected no longer leads. Who waits for a place there would hold up the queue.
    pub async fn outdated(&self) {
        loop {
            self.wheel.sleep_until(self.wheel.now().plus(LOOK_AGAIN)).await;
            if !self.is_current() {
                return;
            }
        }
    }

    /// Records that the member has taken the attempt, which makes room for the next one in the queue.
    pub fn succeeded(&mut self) {
        self.pass = None;
    }

    /// Makes room for the next one in the queue without an attempt.
    pub fn skip(&mut self) {
        self.pass = None;
    }

    /// Leaves an endpoint out of further attempts, unless it is needed as the leader.
    pub fn pass_over(&mut self, cluster: &Cluster, index: usize) {
        if !self.leave_for_sibling(cluster, index)
            && let Some(member) = self.member(cluster, index)
        {
            self.routing.unreachable(member);
        }
    }

    /// Leaves an endpoint out if its member has another one in service. Then its failure says nothing about the group.
    fn leave_for_sibling(&mut self, cluster: &Cluster, index: usize) -> bool {
        let snapshot = self.leadership.group.snapshot();
        let id = cluster.endpoints[index].state.id;
        let siblings = snapshot.member(index, id).into_iter();
        let mut siblings = siblings.flat_map(|member| snapshot.endpoints(&cluster.endpoints, member));
        let has_other = siblings.any(|other| {
            let endpoint = &cluster.endpoints[other];
            other != index && endpoint.is_usable() && !self.passed.contains(&endpoint.state.id)
        });
        match has_other {
            true => self.passed.push(id),
            false => self.passed.clear(),
        }
        has_other
    }

    /// True if an endpoint belongs to the leader.
    pub fn leads(&self, cluster: &Cluster, index: usize) -> bool {
        let snapshot = self.leadership.group.snapshot();
        let leader = (self.routing.leader()).or_else(|| snapshot.view.leader_at(self.wheel.recent()));
        leader.is_some_and(|leader| {
            snapshot.member(index, cluster.endpoints[index].state.id) == Some(leader.member)
        })
    }

    /// Records a failed connection to an endpoint, for an attempt begun at this moment.
    pub fn unreachable(&mut self, cluster: &Cluster, index: usize, at: Moment) {
        if self.leave_for_sibling(cluster, index) {
            return;
        }
        if let Some(pass) = self.pass.take() {
            pass.failed();
        }
        let now = self.wheel.now();
        self.missed = self.routing.leader().map(|leader| (leader.member, now));
        if let Some(member) = self.member(cluster, index) {
            self.routing.unreachable(member);
            self.leadership.apply(GroupEvent::ConnectFailed(member, at), now);
        }
    }

    /// True if another member is asked after this refusal.
    pub fn follows(&self, refusal: MemberRefusal) -> bool {
        match refusal {
            MemberRefusal::NotLeader(_) => {
                (self.routing).follows_not_leader(&self.leadership.group.snapshot().view, self.wheel.now())
            }
            MemberRefusal::Behind => self.routing.follows_behind(),
        }
    }

    /// Records that an endpoint refused an attempt that was sent at this moment.
    pub fn refused(&mut self, cluster: &Cluster, index: usize, refusal: MemberRefusal, sent_at: Moment) {
        if let Some(pass) = self.pass.take() {
            pass.failed();
        }
        let MemberRefusal::NotLeader(hint) = refusal else {
            return self.routing.was_behind();
        };
        let now = self.wheel.now();
        let by = self.member(cluster, index);
        if self
            .routing
            .refused(by, &self.leadership.group.snapshot().view, now)
            && let Some(by) = by
        {
            let hint = hint.and_then(|hint| self.member(cluster, hint));
            self.leadership
                .apply(GroupEvent::Refused { by, hint, sent_at }, now);
        }
    }

    /// The member that an endpoint belongs to.
    pub fn member(&self, cluster: &Cluster, index: usize) -> Option<Member> {
        let snapshot = self.leadership.group.snapshot();
        snapshot.member(index, cluster.endpoints[index].state.id)
    }
}
