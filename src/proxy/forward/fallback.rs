//! The fallback of a route: another cluster, a fixed response or both in that order, when its own cluster fails.
//!
//! A fallback belongs to a route, and the cluster that it leads to has none. That cluster has its own limits, retry budget
//! and breaker. It gets the route's timeout once more, because the first is usually used up, but never more than the
//! client's deadline.
//!
//! Invariants: a request that may have been executed is sent to another cluster only if it may be sent twice; by default, a write
//! is not sent there while its own cluster serves; no request is sent there while an operator holds its breaker open.

use std::sync::Arc;

use bellwether_cluster::Cluster;
use bellwether_core::status::Harm;
use bellwether_core::{Moment, Reason};
use bytes::Bytes;
use http::Response;

use crate::forward::attempts;
use crate::forward::repeat::may_be_sent_twice;
use crate::forward::response_head::ClientResponse;
use crate::request::Request;
use crate::request::cx::{RefusalDetails, RequestCx, TurnedAway, UpstreamState};
use bellwether_headers::Headers;
use bellwether_message::direct_response::DirectResponse;
use bellwether_message::grpc::{self, GrpcCode};
use bellwether_message::operation::Operation;
use bellwether_message::reply::ErrorFormat;
use bellwether_snapshot::{FallbackCluster, Target};
use bellwether_telemetry::FallbackCause;

/// Turns a request away from the cluster that was chosen for it, if that is down and the fallback cluster is healthy. This comes
/// before the breaker and panic mode, which would both try the cluster with real requests.
///
/// # Errors
/// The reason with which the request goes to the fallback.
#[inline(never)]
pub(crate) fn divert(request: &Request<'_>, cx: &mut RequestCx) -> Result<(), Reason> {
    let (Some(id), false) = (cx.upstream.cluster, cx.upstream.is_fallback) else {
        return Ok(());
    };
    let snapshot = &request.view.snapshot;
    let Some((fallback, _)) = (snapshot.diversion(request.route, id)).filter(|_| cx.replay.is_repeatable())
    else {
        return Ok(());
    };
    let is_write = cx.operation() == Operation::Write;
    let now = cx.worker.tools.wheel.recent();
    let diverts =
        |cluster: &Arc<Cluster>| (cluster.state.diversion).divert(&fallback.state.diversion, is_write, now);
    if !snapshot.cluster(id).is_some_and(diverts) {
        return Ok(());
    }
    cx.upstream.turned_away = Some(TurnedAway::Diverted);
    Err(Reason::NoEndpoint)
}

/// Runs the fallback for a request that failed for `reason`. `headers` are those of the client.
///
/// # Errors
/// Returns `reason` if the route has no fallback for it, otherwise the reason for which the fallback failed.
pub(crate) async fn fall_back(
    request: &Request<'_>,
    cx: &mut RequestCx,
    headers: &mut Headers,
    mut reason: Reason,
) -> Result<ClientResponse, Reason> {
    let route = request.route;
    if let Some((cluster, cause)) = cluster_for(request, cx, headers, reason) {
        let began = match cx.time.client_deadline {
            None => cx.worker.tools.wheel.now(),
            Some(_) => cx.started,
        };
        route.metrics.fell_back(cx.worker.id, cause);
        start_over(cx, reason, began);
        match attempts::attempts(request, cx, &Target::Cluster(cluster.id), headers).await {
            Ok(forwarded) => return Ok(ClientResponse::Forwarded(forwarded)),
            // 503 means that no endpoint has acted.
            Err(second) if second.status() == 503 && cx.may_have_acted() => {}
            Err(second) => reason = second,
        }
    }
    let page = route.fallback_page().ok_or(reason)?;
    let cause = page.when.cause(reason).ok_or(reason)?;
    if !cx.upstream.is_fallback {
        route.metrics.fell_back(cx.worker.id, cause);
    }
    // An error page counts as the failure that it shows.
    if !page.response.is_error_page() {
        cx.note_harm(Harm::FallbackPage, || reason.title().to_owned());
    }
    Ok(ClientResponse::Local(direct(
        request,
        cx,
        headers,
        &page.response,
        reason,
    )))
}

/// True if the fallback replaces a response that was worth a retry, if there is none.
pub(crate) fn replaces_response(request: &Request<'_>, cx: &RequestCx, headers: &Headers) -> bool {
    let cause = FallbackCause::RetryExhausted;
    let by_page = (request.route.fallback_page()).is_some_and(|page| page.when.causes.contains(&cause));
    let by_cluster = cluster_for(request, cx, headers, Reason::RetryExhausted)
        .is_some_and(|(cluster, _)| cluster.when.causes.contains(&cause));
    // The request does not count as executed until this response has been set aside.
    by_page || (by_cluster && may_be_sent_twice(request, cx, headers))
}

/// True if another cluster would get the request after it has waited too long in the queue of its own.
pub(crate) fn takes_overflow(request: &Request<'_>, cx: &RequestCx, headers: &Headers) -> bool {
    cluster_for(request, cx, headers, Reason::QueueTimeout).is_some()
}

/// The fallback cluster and the cause to count, if the request goes there when it fails for `reason`.
fn cluster_for<'r>(
    request: &Request<'r>,
    cx: &RequestCx,
    headers: &Headers,
    reason: Reason,
) -> Option<(&'r FallbackCluster, FallbackCause)> {
    let fallback = request.route.fallback_cluster()?;
    let cause = fallback.when.cause(reason)?;
    let is_late = (cx.time.client_deadline)
        .is_some_and(|deadline| cx.worker.tools.wheel.now().since(cx.started) >= deadline);
    let stays = cx.upstream.is_fallback
        || is_late
        || is_stopped_by_operator(request, cx)
        || !may_follow(request, cx, headers)
        || stays_with_its_cluster(request, fallback, cx, reason);
    (!stays).then_some((fallback, cause))
}

/// True if an operator holds the request's breaker open. The request need not have met the breaker: a limit may have refused it
/// first, or it may have been under way already.
fn is_stopped_by_operator(request: &Request<'_>, cx: &RequestCx) -> bool {
    let cluster = cx.upstream.cluster;
    // Before a request has a cluster, only its method says whether it writes.
    let operation = cluster.map(|_| cx.operation());
    cx.upstream.turned_away == Some(TurnedAway::ByOperator)
        || request
            .view
            .snapshot
            .is_held_open(request.route, cluster, operation)
}

/// True if a write that has failed for `reason` must not go to the fallback cluster. Reads go on to its own cluster, and would
/// not find it there.
fn stays_with_its_cluster(
    request: &Request<'_>,
    fallback: &FallbackCluster,
    cx: &RequestCx,
    reason: Reason,
) -> bool {
    let is_diverted = cx.upstream.turned_away == Some(TurnedAway::Diverted);
    if fallback.is_when_explicit || is_diverted || cx.operation() == Operation::Read {
        return false;
    }
    match FallbackCause::of(reason) {
        _ if (cx.upstream.cluster).is_some_and(|id| request.view.snapshot.would_split(request.route, id)) => {
            true
        }
        Some(FallbackCause::BreakerOpen | FallbackCause::NoLeader) => false,
        // A limit of the route refuses a request before it has a cluster.
        _ => cx.cluster_in_use().is_none_or(|cluster| cluster.is_serving()),
    }
}

/// Resets the context for the fallback, after reporting the result of the first cluster.
fn start_over(cx: &mut RequestCx, reason: Reason, began: Moment) {
    leave_cluster(cx, Some(reason));
    cx.upstream = UpstreamState::new(began, true);
}

/// Reports the result of a cluster whose failure the client does not get. There is no reason if an endpoint has responded.
pub(crate) fn leave_cluster(cx: &mut RequestCx, reason: Option<Reason>) {
    cx.record.reason = reason;
    cx.report_to_breaker(cx.worker.tools.wheel.recent());
    if let Some(routed_to) = cx.upstream.routed_to.take() {
        cx.count_routed(routed_to);
    }
    cx.record.reason = None;
    // Only what is known about the request itself outlasts the first cluster.
    *cx.refusal = RefusalDetails {
        format: cx.refusal.format,
        outcome: cx.refusal.outcome,
        ..RefusalDetails::default()
    };
    cx.time.timer.clear();
}

/// True if the request can be sent to the fallback.
fn may_follow(request: &Request<'_>, cx: &RequestCx, headers: &Headers) -> bool {
    cx.replay.is_repeatable()
        && (cx.attempts == 0 || !cx.may_have_acted() || may_be_sent_twice(request, cx, headers))
}

/// Builds the fixed response.
fn direct(
    request: &Request<'_>,
    cx: &mut RequestCx,
    headers: &Headers,
    answer: &DirectResponse,
    reason: Reason,
) -> Response<Bytes> {
    let mut response = answer.response(headers, &request.template_values(cx), cx.request_values());
    let format = match grpc::is_grpc(headers) {
        true => ErrorFormat::Grpc,
        false => ErrorFormat::Text,
    };
    let error = cx.refusal(reason, format);
    let of_service = cx.refusal.reset.filter(|_| reason == Reason::RetryExhausted);
    let code = GrpcCode::of(error.headers()).map(|own| of_service.unwrap_or(own));
    answer.stand_in_for(error.status(), code, &mut response);
    cx.record.is_error = answer.is_error_page();
    let fields = response.headers_mut();
    cx.explain(reason, fields);
    cx.end(reason);
    response
}
