//! The HTTP side of a request to a cluster with a leader.
//!
//! Its [`Placement`] decides where attempts go, and waits before them. Here a request is told to be a read or a write, its
//! session travels in headers, and responses are recognised as refusals or checked for their effect.

pub(crate) mod cached;
pub(crate) mod headers;
pub(crate) mod lease;
pub(crate) mod refusal;
pub(crate) mod response_check;
pub(crate) mod session;
pub(crate) mod tie;
mod writing_reads;

use std::time::Duration;

use bellwether_consistency::group::consistency::OnStale;
use bellwether_consistency::group::token::Past;
use bellwether_consistency::group::{Basis, CapPreference, ConsistencyLevel, Epoch, Leader, Need, Operation};
use bellwether_core::{Moment, Phase, Reason};
use http::{HeaderName, HeaderValue};

use crate::leader::session::RequestSession;
use crate::leader::writing_reads::Lesson;
use crate::request::Request;
use crate::request::cx::{RequestCx, RoutedTo};
use crate::request::fleet::StoredSession;
use crate::request::operation::operation;
use bellwether_cluster::Cluster;
use bellwether_cluster::group::placement::{Barrier, Placed, Placement, Unplaced};
use bellwether_cluster::group::question;
use bellwether_cluster::group::queue::WaitingRequest;
use bellwether_cluster::group::sessions::{SessionTerms, Store};
use bellwether_headers::{HeaderFlags, Headers};
use bellwether_message::operation::may_return_bare_value;
use bellwether_net::wheel::Wheel;
use bellwether_route::combined_hash;
use bellwether_snapshot as snapshot;
use bellwether_telemetry::SessionToken;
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
    pub(crate) placement: Placement,
    /// Replicas that must have a write before it is acknowledged.
    pub(crate) ack: Option<snapshot::WriteAck>,
    /// State that the client has seen, where that matters.
    pub(crate) session: Option<Box<RequestSession>>,
    /// Place in responses that names the position behind them.
    pub(crate) position_in: Option<question::FactLocation>,
    /// Size of the content, if it is known.
    content: Option<u64>,
    /// Set while the leader of this epoch may have executed something of which the session knows nothing yet.
    unnoted: Option<(Epoch, Wheel)>,
    /// A replica has refused the read because it does not lead, so it probably writes.
    was_refused: bool,
    /// What its response can teach about reads that write.
    lesson: Lesson,
    /// Level that the client is promised. The placement may keep it by another one.
    wanted: ConsistencyLevel,
    /// The member decides how fresh the response is, as it does for a direct client.
    is_native: bool,
    /// What has become of the data that the session had seen.
    past: Past,
    /// The client asked for linearizable reads, which this cluster cannot guarantee.
    pub(crate) is_short: bool,
    /// A response that looks like an error of Redis may be a stored value.
    pub(crate) may_return_value: bool,
    /// The present response is either a refusal or such a value.
    pub(crate) is_ambiguous: bool,
    /// An attempt has begun, and has neither a response nor a failure yet.
    pub(crate) awaits_response: bool,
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
        let lesson = Lesson::of(cx, route, cluster, operation);
        if let Lesson::Moved(_) = lesson {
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
        let mut is_native =
            operation == Operation::Read && leadership.leaves_freshness_to_members(&route.consistency);
        if has_ours {
            headers.remove(OPERATION);
            if let Some(asked) = headers.take(CONSISTENCY) {
                policy.level = strengthened(policy.level, &asked, route.session.is_some());
                is_native = false;
            }
        }
        if is_native {
            policy.choice = CapPreference::Ap;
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
            let mut session =
                boxed(|| RequestSession::open(cx, terms, leadership, cluster, &tokens, client, stored));
            if route.action.clusters().len() > 1 {
                session.seen.doubt_token(leadership);
            }
            session
        });
        let wanted = policy.level;
        cx.timeline.promised(operation, wanted);
        if let Some(session) = session.as_ref().filter(|_| policy.level.is_session()) {
            policy.level = session.seen.level_by_lag(leadership, now).unwrap_or(policy.level);
        }
        let position_in = route.session.as_ref().and_then(|terms| terms.position.clone());
        let position_in = position_in.or_else(|| leadership.answers.clone());
        policy.verifiable = position_in.is_some();
        let may_return_value = leadership.refusals.reads_redis_errors
            && may_return_bare_value(&cx.method, target, cx.replay.complete().as_deref());
        let deadline = time_limit.map_or(Moment::FAR_FUTURE, |limit| cx.upstream.began.plus(limit));
        let mut this = boxed(|| Self {
            placement: Placement::new(
                leadership,
                operation,
                policy,
                now,
                deadline,
                &cx.worker.tools.wheel,
                cx.worker.id,
            ),
            ack: route.ack,
            session,
            position_in,
            content,
            unnoted: None,
            was_refused: false,
            lesson,
            is_native,
            wanted,
            past: Past::Kept,
            is_short,
            may_return_value,
            is_ambiguous: false,
            awaits_response: false,
        });
        if operation == Operation::Read
            && wanted.is_session()
            && (this.session.as_ref()).is_some_and(|session| session.seen.needs_barrier())
        {
            cx.phase.set(Phase::Queue);
            Box::pin(this.find_barrier(cluster)).await;
        }
        if let Some(session) = &this.session {
            session.write_to(headers);
        }
        Ok(Some(this))
    }

    /// Finds out what a read has to see whose session does not tell.
    pub(crate) async fn find_barrier(&mut self, cluster: &Cluster) {
        let barrier = self.placement.barrier(cluster).await;
        if matches!(barrier, Barrier::NoLeader) && self.may_do_without_leader() {
            self.placement.do_without_leader();
        } else if let Some(session) = &mut self.session {
            session.seen.pass(barrier);
        }
    }

    /// True for a read that was left to the leader for want of a barrier, once that leader is gone.
    pub(crate) fn has_lost_its_leader(&self, now: Moment) -> bool {
        let routing = self.placement.routing();
        self.may_do_without_leader()
            && routing.leader().is_some()
            && (self.placement.leadership().group.snapshot().view)
                .leader_at(now)
                .is_none()
    }

    /// True for a read of an unknown session that lacks its barrier. Most such clients have written nothing, and an outage of
    /// the leader must not take the replicas from them.
    fn may_do_without_leader(&self) -> bool {
        (self.session.as_ref()).is_some_and(|session| session.seen.needs_barrier()) && self.may_lower_level()
    }

    /// True for a read that needs a barrier only because nothing is known of its client, which prefers old data to an error.
    fn may_lower_level(&self) -> bool {
        (self.session.as_ref()).is_some_and(|session| session.seen.is_stranger())
            && self.wanted.is_session()
            && !self.is_write()
            && !self.was_refused
            && self.placement.routing().policy.on_stale != OnStale::Reject
    }

    /// True if the request may change something.
    pub(crate) fn is_write(&self) -> bool {
        self.placement.routing().operation == Operation::Write
    }

    /// The leader, if the present attempt may change something there.
    fn executing_leader(&self) -> Option<Leader> {
        self.placement
            .routing()
            .leader()
            .filter(|_| self.is_write() || self.was_refused)
    }

    /// Finds the endpoints that may get the next attempt, after waiting for a leader if need be. With `may_follow` they may be
    /// those of a later snapshot.
    ///
    /// # Errors
    /// Why there is none, or none in time.
    pub(crate) async fn route(
        &mut self,
        cx: &mut RequestCx,
        cluster: &Cluster,
        may_follow: bool,
        now: Moment,
    ) -> Result<Placed, Reason> {
        let present = || cx.worker.cluster_now(&cluster.name).filter(|_| may_follow);
        let mut client = WaitingRequest::new(self.content, &cx.replay, &cx.phase);
        let need = needed(self.session.as_deref());
        let mut placed = self
            .placement
            .next(cluster, &present, need, &mut client, now)
            .await;
        let lacks_leader =
            |unplaced: &Unplaced| matches!(unplaced.reason, Reason::NoLeader | Reason::Isolated);
        if placed.as_ref().is_err_and(lacks_leader) && self.may_do_without_leader() {
            self.placement.do_without_leader();
            let now = cx.worker.tools.wheel.now();
            placed = Box::pin(self.placement.next(cluster, &present, need, &mut client, now)).await;
        }
        let placed = placed.map_err(|unplaced| {
            if let Some(failure) = cx.replay.failure() {
                return failure.reason();
            }
            if let Some(why) = unplaced.hold {
                cx.refusal.detail = Some(format!("held for a leader: {}", why.name()).into());
            }
            cx.refusal.retry_after = Some(unplaced.retry_after);
            unplaced.reason
        })?;
        if let Some(routed_to) = &mut cx.upstream.routed_to {
            routed_to.is_degraded = matches!(self.placement.routing().basis(), Basis::Degraded(_));
            routed_to.has_waited = self.placement.has_waited();
        }
        if let Some(session) = self
            .session
            .as_mut()
            .filter(|session| placed.is_lost && !session.seen.is_unknown())
        {
            session.seen.reset(self.placement.leadership());
            if self.report_past(cx, cluster, Past::Lost) {
                Box::pin(self.give_with_error(cx, cluster)).await;
                return Err(Reason::PositionLost);
            }
        }
        Ok(placed)
    }

    /// Notes that an attempt begins, which counts for the session unless it turns out not to be executed.
    pub(crate) fn begin_attempt(&mut self, wheel: &Wheel) {
        self.awaits_response = true;
        if self.session.is_some() {
            self.unnoted = self
                .executing_leader()
                .map(|leader| (leader.epoch, wheel.clone()));
        }
    }

    /// Notes that the present attempt was not executed.
    pub(crate) fn not_executed(&mut self) {
        self.unnoted = None;
    }

    /// Pins the session to the leader, if that may have executed something at an unknown position.
    fn pin_unnoted(&mut self) {
        if let (Some((epoch, wheel)), Some(session)) = (self.unnoted.take(), &mut self.session) {
            session
                .seen
                .pin_write(self.placement.leadership(), epoch, wheel.now());
        }
    }

    /// Has an error of the proxy give the client what its session has seen or may have written.
    pub(crate) async fn give_with_error(&mut self, cx: &mut RequestCx, cluster: &Cluster) {
        self.pin_unnoted();
        if let Some(session) = &mut self.session {
            let mut given = Headers::new();
            session.give(cx, cluster, &mut given).await;
            cx.refusal.headers = Some(Box::new(given.to_map()));
        }
    }

    /// Has the client told if its session may have lost what it had seen. Returns true if a read must be refused for that.
    fn report_past(&mut self, cx: &RequestCx, cluster: &Cluster, past: Past) -> bool {
        match past {
            Past::Kept => false,
            Past::Unproven => {
                self.past = past;
                false
            }
            Past::Lost | Past::Unknown => {
                cluster.metrics.session_token(cx.worker.id, SessionToken::Lost);
                self.past = past;
                self.session.as_deref().is_some_and(RequestSession::is_strict)
            }
        }
    }
}

impl Drop for GroupRequest {
    fn drop(&mut self) {
        // A client that leaves during its write may come back to look for it.
        self.pin_unnoted();
        if self.awaits_response {
            self.placement.count_failed_attempt();
        }
        self.placement.finish();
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
    session.map_or(Need::Nothing, |session| session.seen.need())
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
