//! Limits that a request has to pass, the cheapest first.
//!
//! ```text
//! rate limits     requests of this client                    (admit, then fleet; those by address: before_login)
//! overload        state of the process                       (admit)
//! route limit     requests in flight on the route            (admit)
//! fault           injected delays and failures               (inject)
//! cluster limit   requests in flight there, with a queue     (enter)
//! ```
//!
//! These limits count streams like other requests, but an open tunnel keeps only its place on the route. The adaptive limit leaves
//! out upgrades and tunnels from the start, event streams from their response head, and gRPC calls after ten seconds.
//!
//! Requests that are refused here have reached no endpoint, so they never count against one. The response is marked
//! (`x-bellwether-rejected`), so that a Bellwether in front of this one knows that they were not executed.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::bulkhead::Target;
use bellwether_core::limit::RequestClass;
use bellwether_core::overload::Source;
use bellwether_core::shed::Priority;
use bellwether_core::{Deadline, Phase, Reason};
use http::{HeaderName, header};

use crate::admission::{Admission, Entry, check_overload, shed};
use crate::edge::sticky;
use crate::forward::fallback;
use crate::request::Request;
use crate::request::caller::Caller;
use crate::request::cx::RequestCx;
use crate::request::enter::Entered;
use crate::request::fleet;
use crate::request::hold::{Held, RouteIsFull};
use bellwether_cluster::{Ask, Cluster, NoPick, Picked};
use bellwether_headers::{HeaderFlags, Headers, ValueRef};
use bellwether_message::forwarded::Trust;
use bellwether_message::grpc;
use bellwether_snapshot::Fault;
use bellwether_snapshot::edge::EdgeRules;
use bellwether_snapshot::rate::{LimitStep, OverRateLimit};
use bellwether_telemetry::{ShedReason, ShedScope, WaitKind};

/// Checks the limits of the route.
pub(crate) fn admit(request: &Request<'_>, cx: &mut RequestCx, headers: &Headers) -> Result<(), Reason> {
    let route = request.route;
    cx.priority = priority(request, headers);
    if !route.rate_limits.is_empty() {
        rate_limits(request, cx, remaining_limits(request, cx), headers)?;
    }
    if let Err(reason) = check_overload(&cx.worker, cx.priority) {
        // Jitter, so that clients do not all return at once.
        let jitter = cx.worker.rng.borrow_mut().unit();
        cx.refusal.retry_after = Some(Duration::from_secs_f64(1.0 + jitter));
        return Err(reason);
    }
    cx.seats.route = seat(request, cx)?;
    Ok(())
}

/// Takes a place under the `max_in_flight` of the request's route, if that has one.
#[inline]
pub(super) fn seat(request: &Request<'_>, cx: &RequestCx) -> Result<Option<Held>, Reason> {
    Held::of_route(
        &cx.worker,
        request.route,
        (request_class(request.entered), cx.priority),
    )
    .map_err(|RouteIsFull| shed(&cx.worker, ShedScope::Route, cx.priority, ShedReason::Overflow))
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
        cx.timeline.begin_wait(&cx.worker, WaitKind::Fault);
        wheel.sleep_until(wheel.now().plus(delay)).await;
        cx.timeline.end_wait(&cx.worker);
        cx.upstream.began = wheel.now();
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
pub(super) fn priority(request: &Request<'_>, headers: &Headers) -> Priority {
    let Request {
        view, route, entered, ..
    } = *request;
    match view.hop.trust() {
        Trust::Trusted if entered.seen.any(HeaderFlags::OURS) => {
            let said = headers.get(PRIORITY).map(ValueRef::as_bytes);
            let attempt = 1 + u32::from(headers.contains_key(ATTEMPT));
            said.and_then(Priority::parse)
                .unwrap_or(route.priority)
                .of_attempt(attempt)
        }
        Trust::Trusted | Trust::Sidecar | Trust::Untrusted => route.priority,
    }
}

/// Checks the limits by address of a request that needs a login. Above them no credentials are tried, so a guess tells nothing.
pub(crate) async fn before_login(
    request: &Request<'_>,
    cx: &mut RequestCx,
    rules: &EdgeRules,
    headers: &Headers,
) -> Result<(), Reason> {
    let route = request.route;
    let has_limits = !route.rate_limits.is_empty() || route.shared_limits.is_some();
    if !has_limits || !rules.asks_for_login(cx.client_ip, cx.view.facts.peer.as_deref()) {
        return Ok(());
    }
    if let Some(edge) = &mut cx.edge {
        edge.is_counted_by_address = true;
    }
    let step = LimitStep::BeforeLogin(rules);
    rate_limits(request, cx, step, headers)?;
    match &route.shared_limits {
        Some(shared) => Box::pin(fleet::ask_limits(request, cx, shared, step, headers)).await,
        None => Ok(()),
    }
}

/// Checks the remaining rate limits of a route that the request does not take, and none of its other limits.
pub(super) async fn only_rate_limits(
    request: &Request<'_>,
    cx: &mut RequestCx,
    headers: &Headers,
) -> Result<(), Reason> {
    let step = remaining_limits(request, cx);
    rate_limits(request, cx, step, headers)?;
    match &request.route.shared_limits {
        Some(shared) => Box::pin(fleet::ask_limits(request, cx, shared, step, headers)).await,
        None => Ok(()),
    }
}

/// Rate limits that have yet to count an admitted request.
pub(crate) fn remaining_limits<'r>(request: &Request<'r>, cx: &RequestCx) -> LimitStep<'r> {
    match (&cx.edge, &request.route.edge) {
        (Some(edge), Some(rules)) if edge.is_counted_by_address => LimitStep::AfterLogin(rules),
        _ => LimitStep::All,
    }
}

fn rate_limits(
    request: &Request<'_>,
    cx: &mut RequestCx,
    step: LimitStep<'_>,
    headers: &Headers,
) -> Result<(), Reason> {
    let source = request.limit_source(cx, headers);
    match step.ask(&request.route.rate_limits, &source, cx.worker.id, cx.started) {
        Ok(standing) => {
            cx.note_rate_limit(standing);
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
pub(crate) fn may_last(cx: &mut RequestCx, headers: &Headers) {
    cx.seats.may_be_stream = grpc::is_grpc(headers);
    let kind = headers.get(header::CONTENT_TYPE).map(ValueRef::as_bytes);
    if kind
        .is_some_and(|kind| kind.len() >= EVENTS.len() && kind[..EVENTS.len()].eq_ignore_ascii_case(EVENTS))
    {
        cx.reclassify_as_stream();
    }
}

/// Server-sent events.
const EVENTS: &[u8] = b"text/event-stream";

/// Takes a place at the cluster and picks the endpoint of the first attempt. None if the request has to [`queue`] for that.
pub(crate) fn enter(cx: &mut RequestCx, caller: Caller<'_>, ask: &Ask<'_>) -> Option<Result<Picked, Reason>> {
    let cluster = caller.cluster;
    let source = (cluster.is_limited() && cluster.is_contended()).then(|| caller.source(cx));
    let named = named_endpoint(cx, cluster);
    let admission = Admission {
        source: source.map(|source| (source, target(cx, source))),
        operation: cx.operation(),
        named,
        worker: &cx.worker,
        cluster,
        ask,
    };
    let entry = admission.enter()?;
    Some(take_seat(cx, cluster, source, entry))
}

fn target(cx: &RequestCx, source: Source) -> Target<'_> {
    Target {
        id: source.page(),
        method: cx.method.as_str(),
        path: cx.uri.path(),
    }
}

#[inline]
fn take_seat(
    cx: &mut RequestCx,
    cluster: &Cluster,
    source: Option<Source>,
    entry: Entry,
) -> Result<Picked, Reason> {
    let (seat, picked) = entry.map_err(|no_pick| refused(cx, no_pick))?;
    if seat.is_some() || picked.seat.is_some() {
        let source = source.map(|source| (source.flow(), target(cx, source)));
        let endpoint = cluster.endpoints[picked.index].state.id;
        cx.upstream.seat = Some(Held::of_cluster(&cx.worker, cluster, (seat, endpoint), source));
    }
    Ok(picked)
}

/// Endpoint that has the login of the client's connection, or that its sticky cookie names.
#[inline]
pub(crate) fn named_endpoint(cx: &mut RequestCx, cluster: &Cluster) -> Option<usize> {
    let by_cookie = sticky::endpoint(cx, cluster);
    cx.view.logins.endpoint(cx.client_ip, cluster).or(by_cookie)
}

/// Reason for a request that found no endpoint. If all breakers are open, the client is told for how long.
pub(crate) fn refused(cx: &mut RequestCx, no_pick: NoPick) -> Reason {
    if let NoPick::BreakersOpen(left) = no_pick {
        cx.refusal.retry_after = Some(left.max(Duration::from_secs(1)));
    }
    no_pick.reason()
}

/// Waits in the queue of the cluster for a place and an endpoint. That is one of the cluster that is returned, if any.
pub(crate) async fn queue(
    cx: &mut RequestCx,
    caller: Caller<'_>,
    ask: Ask<'_>,
    timeout: Option<Duration>,
) -> Result<(Picked, Option<Arc<Cluster>>), Reason> {
    let deadline = timeout.map_or(Deadline::NEVER, |timeout| {
        Deadline::after(cx.upstream.began, timeout)
    });
    let (cluster, source) = (caller.cluster, caller.source(cx));
    caller.introduce(cx, source, cluster.state.gate());
    // A retry does not go back to the endpoint that has failed.
    let named = named_endpoint(cx, cluster).filter(|_| ask.tried.is_empty());
    let has_fallback = fallback::takes_overflow(caller.request, cx, caller.headers);
    let since = cx.worker.tools.wheel.now();
    let admission = Admission {
        source: Some((source, target(cx, source))),
        operation: cx.operation(),
        named,
        worker: &cx.worker,
        cluster,
        ask: &ask,
    };
    if admission.may_wait() {
        cx.phase.set(Phase::Queue);
    }
    cx.timeline.begin_wait(&cx.worker, WaitKind::Queue);
    let waited = admission.wait(deadline, has_fallback).await;
    cx.timeline.end_wait(&cx.worker);
    let (entry, later) = waited?;
    let picked = take_seat(cx, later.as_deref().unwrap_or(cluster), Some(source), entry)?;
    if let Some(held) = &cx.upstream.seat {
        held.has_queued(ask.priority, since);
    }
    Ok((picked, later))
}
