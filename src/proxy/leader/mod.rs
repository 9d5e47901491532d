//! A request to a cluster with a leader: where its attempts go, and the waits before them.
//!
//! [`LeaderRouting`] decides which members may get the next attempt, given what is known at this moment. Here a request asks
//! it before each attempt and waits where it says so: for news of the group, for a position that the leader confirms, or in
//! the queue for the next leader. What was true before a wait is asked again after it ([`GroupRequest::holds`]), because a
//! claim to lead may have run out meanwhile.

pub(crate) mod headers;
pub(crate) mod lease;
pub(crate) mod refusal;
pub(crate) mod response_check;
pub(crate) mod session;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::budget::Spent;
use bellwether_core::group::{
    Basis, ConsistencyLevel, Leader, LeaderRouting, Member, Need, Operation, RouteTo, RoutingInput, Set,
};
use bellwether_core::{Moment, Phase, Reason};
use http::{HeaderName, HeaderValue};

use crate::leader::lease::{LeaderClaim, LeaseGuard};
use crate::leader::session::RequestSession;
use crate::request::Request;
use crate::request::cx::{RequestCx, RoutedTo};
use crate::request::fleet::StoredSession;
use crate::request::operation::operation;
use crate::worker::Worker;
use bellwether_cluster::Cluster;
use bellwether_cluster::group::queue::{LeaderQueue, Pass};
use bellwether_cluster::group::sessions::{SessionTerms, Store};
use bellwether_cluster::group::{GroupSnapshot, Leadership, question};
use bellwether_headers::{HeaderFlags, Headers};
use bellwether_message::operation::may_return_bare_value;
use bellwether_net::wheel::Wheel;
use bellwether_route::combined_hash;
use bellwether_snapshot as snapshot;
use bellwether_telemetry::{LeaderWait, SessionToken};
use bellwether_wire::boxed;
use bellwether_wire::http1::head::declared_length;

/// Header by which a client classifies its request as a read or a write.
const OPERATION: HeaderName = HeaderName::from_static("x-bellwether-op");
/// Consistency: of a request, what the client asks for; of a response, how far the promise was kept.
pub(crate) const CONSISTENCY: HeaderName = HeaderName::from_static("x-bellwether-consistency");

/// One request to a cluster with a leader.
#[derive(Debug)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "facts that are true or not on their own"
)]
pub(crate) struct GroupRequest {
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) routing: LeaderRouting,
    /// Replicas that must have a write before it is acknowledged.
    pub(crate) ack: Option<snapshot::WriteAck>,
    /// State that the client has seen, where that matters.
    pub(crate) session: Option<Box<RequestSession>>,
    /// Place in responses that names the position behind them.
    pub(crate) position_in: Option<question::FactLocation>,
    /// Size of the content, if it is known.
    content: Option<u64>,
    /// Ejected endpoints that may get the next attempt as a test request, by place in the cluster.
    probes: Set,
    /// The session begins anew, because what it had seen is lost.
    pub(crate) is_reset: bool,
    /// The client asked for linearizable reads, which this cluster cannot guarantee.
    pub(crate) is_short: bool,
    /// A response that looks like an error of Redis may be a stored value.
    pub(crate) may_return_value: bool,
    /// The present response is either a refusal or such a value.
    pub(crate) is_ambiguous: bool,
    /// The right to a response of the leader instead of a replica's.
    fallback: Option<Spent>,
    /// The right to go to the leader after waiting for it.
    pub(crate) pass: Option<Pass>,
}

impl GroupRequest {
    /// Prepares a request; none where all endpoints are alike. Takes our own fields out of the headers.
    ///
    /// # Errors
    /// A write came with a method that promises to be safe.
    pub(crate) async fn prepare(
        request: &Request<'_>,
        cx: &mut RequestCx,
        cluster: &Cluster,
        target: &str,
        headers: &mut Headers,
        time_limit: Option<Duration>,
    ) -> Result<Option<Box<Self>>, Reason> {
        let Request { route, entered, .. } = *request;
        let Some(leadership) = &cluster.leadership else {
            return Ok(None);
        };
        let mut operation = operation(cx, route, target, headers).await?;
        // The field that says so has been taken out already.
        if entered.upgrade.is_some() && route.operation.fixed.is_none() {
            operation = Operation::Write;
        }
        cx.upstream.routed_to = Some(RoutedTo {
            operation,
            leader: None,
            has_waited: false,
            is_degraded: false,
        });
        let content = body_size(cx, headers);
        let has_ours = entered.seen.any(HeaderFlags::OURS);
        let mut tokens = bellwether_message::session::take(headers, has_ours, &cluster.name);
        let mut policy = leadership.policy(&route.consistency);
        if has_ours {
            headers.remove(OPERATION);
            if let Some(asked) = headers.take(CONSISTENCY) {
                policy.level = strengthened(policy.level, &asked, route.session.is_some());
            }
        }
        let is_short = policy.level == ConsistencyLevel::Strong && leadership.strong.is_none();
        if is_short {
            policy.level = ConsistencyLevel::Leader;
        }
        let stored = match route.session.as_ref().filter(|terms| terms.fleet.is_some()) {
            Some(terms) => {
                let restored_counts = StoredSession::restore(request, cx, terms, &cluster.name, headers);
                Box::pin(restored_counts).await?
            }
            None => None,
        };
        tokens.extend(stored.iter().flat_map(StoredSession::tokens));
        let now = cx.worker.tools.wheel.now();
        let session = route.session.as_ref().map(|terms| {
            let client = client_hash(request, cx, terms, headers);
            boxed(|| RequestSession::open(cx, terms, leadership, cluster, &tokens, client, stored))
        });
        if let Some(session) = &session {
            session.write_to(headers);
        }
        let position_in = route.session.as_ref().and_then(|terms| terms.position.clone());
        let position_in = position_in.or_else(|| leadership.answers.clone());
        policy.verifiable = position_in.is_some();
        let may_return_value = leadership.refusals.reads_redis_errors
            && may_return_bare_value(&cx.method, target, cx.replay.complete().as_deref());
        let deadline = time_limit.map_or(Moment::FAR_FUTURE, |limit| cx.upstream.began.plus(limit));
        Ok(Some(boxed(|| Self {
            routing: LeaderRouting::new(operation, policy, now, deadline, leadership.max_wait()),
            leadership: Arc::clone(leadership),
            ack: route.ack,
            session,
            position_in,
            content,
            probes: Set::new(),
            is_reset: false,
            is_short,
            may_return_value,
            is_ambiguous: false,
            fallback: None,
            pass: None,
        })))
    }

    /// True if the request may change something.
    pub(crate) fn is_write(&self) -> bool {
        self.routing.operation == Operation::Write
    }

    /// Finds the endpoints that may get the next attempt, by place in the cluster, after waiting for a leader if need be.
    /// Waits are boxed, so that the many requests without one have a small future.
    ///
    /// # Errors
    /// Why there is none, or none in time.
    pub(crate) async fn route(
        &mut self,
        cx: &mut RequestCx,
        cluster: &Cluster,
        mut now: Moment,
    ) -> Result<Set, Reason> {
        let mut has_waited = self.pass.is_some();
        if self.routing.tried.is_empty() && self.routing.is_for_replicas(needed(self.session.as_deref())) {
            self.leadership.offer_to_replicas(cx.worker.tools.wheel.recent());
        }
        loop {
            let snapshot = self.leadership.group.snapshot();
            let is_queued = !has_waited && self.leadership.group.queue.is_busy();
            let route = self.next(cluster, &snapshot, is_queued, now);
            self.record(
                cx,
                cluster,
                &snapshot,
                has_waited || matches!(route, RouteTo::Wait(_)),
                now,
            );
            match route {
                RouteTo::Members(members) => return Ok(self.endpoints(cluster, &snapshot, &members)),
                RouteTo::Lost(leader) => {
                    self.lose(cx, cluster);
                    if self.is_strict() {
                        return Err(Box::pin(self.turn_away(cx, cluster)).await);
                    }
                    return Ok(self.endpoints(cluster, &snapshot, &Set::only(leader.member)));
                }
                RouteTo::Wait(until) => Box::pin(self.wait_for_news(cx, until)).await,
                RouteTo::Confirm(leader) => Box::pin(self.wait_for_position(cx, &leader)).await,
                RouteTo::Hold(reason) => {
                    Box::pin(self.wait_for_leader(cx, cluster, &snapshot, reason)).await?;
                    has_waited = true;
                }
                RouteTo::Refuse(reason) => return Err(refuse(cx, &snapshot, reason, now)),
            }
            now = cx.worker.tools.wheel.now();
        }
    }

    fn next(&mut self, cluster: &Cluster, snapshot: &GroupSnapshot, is_queued: bool, now: Moment) -> RouteTo {
        let input = RoutingInput {
            view: &snapshot.view,
            session: needed(self.session.as_deref()),
            is_queued,
            now,
        };
        let (leadership, fallback) = (&self.leadership, &mut self.fallback);
        let status = |member| snapshot.status(cluster, member, now);
        self.routing.next(&input, status, || {
            leadership.may_fall_back(&cluster.metrics, now, fallback)
        })
    }

    /// Notes where the request goes, for metrics and its breaker.
    fn record(
        &self,
        cx: &mut RequestCx,
        cluster: &Cluster,
        snapshot: &GroupSnapshot,
        has_waited: bool,
        now: Moment,
    ) {
        if let Some(routed_to) = &mut cx.upstream.routed_to {
            let leader = snapshot.view.leader_at(now);
            let leader = leader.and_then(|leader| snapshot.endpoint(&cluster.endpoints, leader.member));
            routed_to.leader = leader.and_then(|index| u32::try_from(index).ok());
            routed_to.is_degraded = matches!(self.routing.basis(), Basis::Degraded(_));
            routed_to.has_waited |= has_waited;
        }
    }

    /// The endpoints that are these members, and those that are tested.
    fn endpoints(&mut self, cluster: &Cluster, snapshot: &GroupSnapshot, members: &Set) -> Set {
        let mut endpoints = snapshot.places(&cluster.endpoints, members);
        self.probes = snapshot.places(&cluster.endpoints, self.routing.probes());
        for probe in self.probes.iter() {
            endpoints.insert(probe);
        }
        endpoints
    }

    /// Waits until something is learned about the group, or until then.
    async fn wait_for_news(&self, cx: &RequestCx, until: Moment) {
        cx.phase.set(Phase::Queue);
        let _asked_often = self.leadership.group.poll_fast();
        let mut news = self.leadership.group.subscribe();
        tokio::select! {
            biased;
            _ = news.changed() => {}
            () = cx.worker.tools.wheel.sleep_until(until) => {}
        }
    }

    /// Has the leader confirm its position. A question that was sent before the read came proves nothing for it; one
    /// that is sent after it serves all waiting reads (Ongaro's thesis on Raft, section 6.4).
    async fn wait_for_position(&mut self, cx: &RequestCx, leader: &Leader) {
        cx.phase.set(Phase::Queue);
        let wheel = &cx.worker.tools.wheel;
        // A leader without its quorum does not answer, and another one may lead by then.
        let until = wheel
            .now()
            .plus(self.leadership.sources.timeout)
            .min(self.routing.deadline);
        let (group, since) = (&self.leadership.group, self.routing.since);
        if let Some(position) = group.position_after(leader.member, since, until, wheel).await {
            let snapshot = group.snapshot();
            self.routing
                .confirmed(leader, position, &snapshot.view, wheel.now());
        }
    }

    /// Waits in the queue for the leader.
    async fn wait_for_leader(
        &mut self,
        cx: &mut RequestCx,
        cluster: &Cluster,
        snapshot: &GroupSnapshot,
        reason: Reason,
    ) -> Result<(), Reason> {
        let worker = Rc::clone(&cx.worker);
        let wheel = &worker.tools.wheel;
        let now = wheel.now();
        let Some(limits) = &self.leadership.hold else {
            return Err(refuse(cx, snapshot, reason, now));
        };
        let queue = &self.leadership.group.queue;
        if snapshot.view.leader_at(now).is_none() {
            self.leadership.update_queue(now);
        }
        cx.phase.set(Phase::Queue);
        self.pass = None;
        let until = self.routing.leader_deadline;
        let waited = LeaderQueue::wait(queue, limits, self.content, &cx.replay, until, wheel).await;
        let result = waited
            .as_ref()
            .map_or_else(|why| (*why).into(), |_| LeaderWait::Sent);
        let length = wheel.now().since(now);
        cluster.metrics.leader_awaited(worker.id, result, length);
        if let Some(failure) = cx.replay.failure() {
            return Err(failure.reason());
        }
        let is_whole = self
            .content
            .map_or_else(|| cx.replay.is_complete(), |size| size <= limits.max_body);
        match waited {
            // A client that has left says nothing about the leader, and must not hold up the others.
            Ok(Some(pass)) if cx.replay.is_abandoned() => {
                pass.skip();
                return Err(Reason::ClientClosed);
            }
            // The response to a stream or a long upload may take any time, and the others must not wait for it.
            Ok(Some(pass)) if !is_whole => pass.skip(),
            Ok(pass) => self.pass = pass,
            Err(why) => {
                cx.refusal.detail = Some(format!("held for a leader: {}", why.name()).into());
                return Err(refuse(cx, snapshot, reason, wheel.now()));
            }
        }
        Ok(())
    }

    /// True if an attempt at this endpoint may still be sent. Call it right before sending.
    pub(crate) fn holds(&mut self, index: usize, wheel: &Wheel) -> bool {
        if self
            .probes
            .contains(Member(u16::try_from(index).unwrap_or(u16::MAX)))
        {
            self.routing.pick_probe();
        }
        self.routing.leader().is_none()
            || self
                .routing
                .still_holds(&self.leadership.group.snapshot().view, wheel.now())
    }

    /// Ties the present attempt to the time for which its leader leads, where it must not outlast that: requests that are cut
    /// off then, and connections that go on writing after their response.
    pub(crate) fn lease(&self, worker: &Rc<Worker>, cluster: &Cluster, lasts: bool) -> Option<LeaseGuard> {
        let is_tied = self.is_write() && (self.leadership.aborts || lasts);
        let leader = self.routing.leader().filter(|_| is_tied)?;
        let claim = LeaderClaim::of(&leader, &self.leadership.group.snapshot())?;
        worker.leases.follow(&cluster.name, &self.leadership.group);
        Some(worker.leases.join(&cluster.name, claim))
    }

    /// True if a client whose session has lost what it had seen is refused once, and not just told.
    pub(crate) fn is_strict(&self) -> bool {
        self.session.as_deref().is_some_and(RequestSession::is_strict)
    }

    /// Refuses a client whose session has lost what it had seen. The client begins anew with the token that it is given.
    pub(crate) async fn turn_away(&mut self, cx: &mut RequestCx, cluster: &Cluster) -> Reason {
        if let Some(session) = &mut self.session {
            let mut given = Headers::new();
            session.give(cx, cluster, &mut given).await;
            cx.refusal.headers = Some(Box::new(given.to_map()));
        }
        Reason::PositionLost
    }

    /// Begins the session anew: what it had seen is lost on every member.
    fn lose(&mut self, cx: &RequestCx, cluster: &Cluster) {
        if let Some(session) = &mut self.session {
            session.reset(&self.leadership);
        }
        self.mark_reset(cx, cluster);
    }

    /// Counts a session that has lost what it had seen, and has the client told.
    pub(crate) fn mark_reset(&mut self, cx: &RequestCx, cluster: &Cluster) {
        cluster.metrics.session_token(cx.worker.id, SessionToken::Lost);
        self.is_reset = true;
    }
}

/// Size of the request's body, if it is known.
fn body_size(cx: &RequestCx, headers: &Headers) -> Option<u64> {
    match cx.replay.is_empty() {
        true => Some(0),
        false => declared_length(headers),
    }
}

/// Data that the next read of a session has to see.
pub(crate) fn needed(session: Option<&RequestSession>) -> Need<'_> {
    session.map_or(Need::Nothing, RequestSession::need)
}

/// Refuses a request, and says when it may be worth asking again.
fn refuse(cx: &mut RequestCx, snapshot: &GroupSnapshot, reason: Reason, now: Moment) -> Reason {
    let left = snapshot.view.next.since(now);
    cx.refusal.retry_after = Some(left.clamp(Duration::from_secs(1), Duration::from_secs(30)));
    reason
}

/// The number under which this proxy remembers a client that keeps no token. Clients without a key are remembered together:
/// to forget what they wrote would be worse.
fn client_hash(
    request: &Request<'_>,
    cx: &RequestCx,
    terms: &SessionTerms,
    headers: &Headers,
) -> Option<u64> {
    match &terms.store {
        Store::Memory(keys) => {
            Some(combined_hash(keys, &request.key_source(cx, headers)).unwrap_or_default())
        }
        Store::Client(_) => None,
    }
}

/// The level of a client that asks for one: at least that of the route. Without sessions only the leader is certain to have
/// what the client has seen.
fn strengthened(level: ConsistencyLevel, asked: &HeaderValue, has_sessions: bool) -> ConsistencyLevel {
    let asked = asked.to_str().ok().and_then(ConsistencyLevel::named);
    match asked {
        Some(asked) if asked.is_session() && !has_sessions => level.strengthened(ConsistencyLevel::Leader),
        Some(asked) => level.strengthened(asked),
        None => level,
    }
}
