//! Limits that a request has to pass, the cheapest first.
//!
//! ```text
//! rate limits     requests of this client                    (admit, then fleet)
//! overload        state of the process                       (admit)
//! route limit     requests in flight on the route            (admit)
//! fault           injected delays and failures               (inject)
//! cluster limit   requests in flight there, with a queue     (enter)
//! ```
//!
//! A request waits at one point only: for a place at the cluster and one at an endpoint together. Streams are counted apart
//! from short requests: upgrades and tunnels from the start, event streams from their response head, gRPC calls after ten
//! seconds.
//!
//! Requests that are refused here have reached no endpoint, so they never count against one. The response is marked
//! (`x-bellwether-rejected`), so that a Bellwether in front of this one knows that they were not executed.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::limit::{RequestClass, wait_until};
use bellwether_core::shed::{OverloadLevel, Priority};
use bellwether_core::{Deadline, Mode, Moment, Phase, Reason};
use http::{HeaderName, header};

use crate::edge::sticky;
use crate::forward::attempt_guard::AttemptGuard;
use crate::request::cx::RequestCx;
use crate::request::enter::Entered;
use crate::worker::Worker;
use bellwether_cluster::{Ask, Cluster, ClusterSeat, NoPick, Picked, QueueOptions, QueueRejection};
use bellwether_headers::{HeaderFlags, Headers, ValueRef};
use bellwether_message::forwarded::Trust;
use bellwether_message::grpc;
use bellwether_snapshot::rate::{self, OverRateLimit};
use bellwether_snapshot::{Fault, Route};
use bellwether_telemetry::{ShedReason, ShedScope};

/// Checks the limits of the route.
pub(crate) fn admit(
    cx: &mut RequestCx,
    route: &Arc<Route>,
    entered: &Entered,
    headers: &Headers,
) -> Result<(), Reason> {
    cx.priority = priority(cx, route, entered, headers);
    if !route.rate_limits.is_empty() {
        rate_limits(cx, route, entered, headers)?;
    }
    let danger = cx.worker.tools.overload.danger();
    if danger.level >= OverloadLevel::High && !danger.admits(cx.priority, &mut cx.worker.rng.borrow_mut()) {
        return Err(overloaded(cx));
    }
    cx.seats.route = route
        .seat(request_class(entered), cx.priority)
        .ok_or_else(|| shed(cx, ShedScope::Route, ShedReason::Overflow))?;
    Ok(())
}

/// Refuses a request because the process is overloaded.
fn overloaded(cx: &mut RequestCx) -> Reason {
    // Jitter, so that clients do not all return at once.
    let jitter = cx.worker.rng.borrow_mut().unit();
    cx.refusal.retry_after = Some(Duration::from_secs_f64(1.0 + jitter));
    shed(cx, ShedScope::Process, ShedReason::Overload)
}

/// Injects the delay or the failure that the route is configured for. The delay does not count for the timeout.
pub(crate) async fn inject(cx: &mut RequestCx, fault: &Fault, headers: &Headers) -> Result<(), Reason> {
    if fault
        .only_with
        .as_ref()
        .is_some_and(|name| !headers.contains_key(name))
    {
        return Ok(());
    }
    let chance = |cx: &RequestCx, share| cx.worker.rng.borrow_mut().chance(share);
    if let Some((delay, share)) = fault.delay
        && chance(cx, share)
    {
        let wheel = cx.worker.tools.wheel.clone();
        wheel.sleep_until(wheel.now().plus(delay)).await;
        cx.began = wheel.now();
    }
    match fault.abort {
        Some((status, share)) if chance(cx, share) => {
            cx.refusal.status = Some(status);
            Err(Reason::FaultInjected)
        }
        Some(_) | None => Ok(()),
    }
}

/// Header with the priority of a request: `critical`, `high`, `normal` or `low`. Accepted from trusted peers only, and
/// passed on.
pub(crate) const PRIORITY: HeaderName = HeaderName::from_static("x-bellwether-priority");

/// Header with the number of the attempt, from the second on; accepted from trusted peers only.
pub(crate) const ATTEMPT: HeaderName = HeaderName::from_static("x-bellwether-attempt");

/// Priority of a request: from a trusted peer, otherwise from the route. Retries of a proxy in front of this one count one
/// class lower.
fn priority(cx: &RequestCx, route: &Route, entered: &Entered, headers: &Headers) -> Priority {
    match cx.view.hop.trust() {
        Trust::Trusted if entered.seen.any(HeaderFlags::OURS) => {
            let said = headers.get(PRIORITY).map(ValueRef::as_bytes);
            let attempt = 1 + u32::from(headers.contains_key(ATTEMPT));
            said.and_then(Priority::parse)
                .unwrap_or(route.priority)
                .of_attempt(attempt)
        }
        Trust::Trusted | Trust::Untrusted => route.priority,
    }
}

/// Counts a request that is shed, and returns the reason.
fn shed(cx: &RequestCx, scope: ShedScope, reason: ShedReason) -> Reason {
    cx.worker.metrics.shed(cx.worker.id, scope, cx.priority, reason);
    match reason {
        ShedReason::Overflow => Reason::Overflow,
        ShedReason::QueueFull => Reason::QueueFull,
        ShedReason::QueueTimeout => Reason::QueueTimeout,
        ShedReason::Overload => Reason::Overload,
    }
}

fn rate_limits(
    cx: &mut RequestCx,
    route: &Arc<Route>,
    entered: &Entered,
    headers: &Headers,
) -> Result<(), Reason> {
    let source = entered.key_source(cx, route, headers);
    match rate::ask(&route.rate_limits, &source, cx.worker.id, cx.started) {
        Ok(standing) => {
            cx.rate_limit = standing;
            Ok(())
        }
        Err(refused) => Err(over_limit(cx, &refused)),
    }
}

/// Refuses a request that is above a rate limit.
pub(crate) fn over_limit(cx: &mut RequestCx, refused: &OverRateLimit) -> Reason {
    cx.rate_limit = Some(refused.standing);
    cx.refusal.status = Some(refused.status);
    cx.refusal.retry_after = Some(refused.retry_after);
    Reason::RateLimited
}

/// Class of a request before its response is known.
pub(crate) fn request_class(entered: &Entered) -> RequestClass {
    if entered.upgrade.is_some() {
        RequestClass::Lasting
    } else {
        RequestClass::Brief
    }
}

/// Detects from its head whether a response is a stream.
pub(crate) fn may_last(cx: &mut RequestCx, headers: &Headers, attempt: &mut AttemptGuard) {
    cx.seats.may_be_stream = grpc::is_grpc(headers);
    let kind = headers.get(header::CONTENT_TYPE).map(ValueRef::as_bytes);
    if kind
        .is_some_and(|kind| kind.len() >= EVENTS.len() && kind[..EVENTS.len()].eq_ignore_ascii_case(EVENTS))
    {
        cx.reclassify_as_stream();
        attempt.lasts();
    }
}

/// Server-sent events.
const EVENTS: &[u8] = b"text/event-stream";

/// Takes a place at the cluster and picks the endpoint of the first attempt. None if the request has to [`queue`] for that.
pub(crate) fn enter(cx: &mut RequestCx, cluster: &Cluster, ask: &Ask<'_>) -> Option<Result<Picked, Reason>> {
    if cluster.is_above_adaptive(cx.priority) == Some(Mode::Observe) {
        cluster.metrics.would_reject(cx.worker.id);
    }
    // Waiting requests are not overtaken.
    if cluster.is_limited() && cluster.state.gate().waiting() > 0 {
        return None;
    }
    let named = named_endpoint(cx, cluster);
    match take_places(&cx.worker, cluster, named, ask) {
        Ok((seat, picked)) => {
            cx.seats.cluster = seat;
            Some(Ok(picked))
        }
        Err(NoPick::AtLimit) if cluster.is_limited() => None,
        Err(no_pick) => Some(Err(refused(cx, no_pick))),
    }
}

/// Endpoint that has the login of the client's connection, or that its sticky cookie names.
#[inline]
fn named_endpoint(cx: &mut RequestCx, cluster: &Cluster) -> Option<usize> {
    let by_cookie = sticky::endpoint(cx, cluster);
    cx.view.logins.endpoint(cx.client_ip, cluster).or(by_cookie)
}

/// Takes a place at the cluster and one at an endpoint: that which is `named`, unless it is out.
fn take_places(
    worker: &Worker,
    cluster: &Cluster,
    named: Option<usize>,
    ask: &Ask<'_>,
) -> Result<(Option<ClusterSeat>, Picked), NoPick> {
    let now = worker.tools.wheel.recent();
    named
        .and_then(|index| cluster.enter_at(index, ask, now))
        .unwrap_or_else(|| cluster.enter(ask, now, &mut worker.rng.borrow_mut()))
}

/// Reason for a request that found no endpoint. If all breakers are open, the client is told for how long.
pub(crate) fn refused(cx: &mut RequestCx, no_pick: NoPick) -> Reason {
    if let NoPick::BreakersOpen(left) = no_pick {
        cx.refusal.retry_after = Some(left.max(Duration::from_secs(1)));
    }
    no_pick.reason()
}

/// Waits in the queue of the cluster for a place and an endpoint.
pub(crate) async fn queue(
    cx: &mut RequestCx,
    cluster: &Cluster,
    ask: Ask<'_>,
    timeout: Option<Duration>,
) -> Result<Picked, Reason> {
    let deadline = timeout.map_or(Deadline::NEVER, |timeout| Deadline::after(cx.began, timeout));
    let capacity = cluster.settings.max_queue;
    // The adaptive limit is no setting: the cluster is overloaded.
    let refuse = |cx: &RequestCx, reason| {
        let reason = match cluster.is_above_adaptive(cx.priority) {
            Some(Mode::Enforce) => ShedReason::Overload,
            Some(Mode::Observe) | None => reason,
        };
        Err(shed(cx, ShedScope::Cluster, reason))
    };
    if capacity == 0 || !cx.worker.tools.level().allows_queueing() {
        return refuse(cx, ShedReason::Overflow);
    }
    cx.phase.set(Phase::Queue);
    let worker = Rc::clone(&cx.worker);
    let wheel = &worker.tools.wheel;
    let now = wheel.now();
    let wait_limit = QueueOptions {
        priority: ask.priority,
        until: wait_until(cluster.settings.queue_timeout, deadline, now),
        capacity,
    };
    let named = named_endpoint(cx, cluster);
    let enter = || match take_places(&worker, cluster, named, &ask) {
        Err(NoPick::AtLimit) => None,
        entered => Some(entered),
    };
    let queued = Queued::begin(cluster, &worker, now);
    let waited = cluster.state.gate().wait(wait_limit, wheel, enter).await;
    drop(queued);
    match waited {
        Ok(Ok((seat, picked))) => {
            cx.seats.cluster = seat;
            Ok(picked)
        }
        Ok(Err(no_pick)) => Err(refused(cx, no_pick)),
        Err(QueueRejection::Full) => refuse(cx, ShedReason::QueueFull),
        Err(QueueRejection::Late) => refuse(cx, ShedReason::QueueTimeout),
    }
}

/// Counts a queued request until it leaves the queue, also if its client disconnects.
pub(crate) struct Queued<'a> {
    cluster: &'a Cluster,
    worker: &'a Worker,
    since: Moment,
}

impl<'a> Queued<'a> {
    pub(crate) fn begin(cluster: &'a Cluster, worker: &'a Worker, since: Moment) -> Self {
        cluster.metrics.queue_joined(worker.id);
        Self {
            cluster,
            worker,
            since,
        }
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        let waited = self.worker.tools.wheel.now().since(self.since);
        self.cluster.metrics.queue_left(self.worker.id, waited);
    }
}
