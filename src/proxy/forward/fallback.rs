//! The fallback of a route: another cluster or a fixed response, when its own cluster fails.
//!
//! A fallback belongs to a route, and the cluster that it leads to has none. That cluster has its own limits, retry budget
//! and breaker. It gets the route's timeout once more, because the first is usually used up, but never more than the
//! client's deadline.
//!
//! Invariants: a request that may have been executed is sent to another cluster only if it may be sent twice; by default, a write
//! is not sent there while its own cluster serves.

use bellwether_core::status::Harm;
use bellwether_core::{Moment, Reason};
use bytes::Bytes;
use http::Response;

use crate::forward::attempts;
use crate::forward::repeat::{may_be_sent_twice, stays_with_its_cluster};
use crate::forward::response_head::ClientResponse;
use crate::request::Request;
use crate::request::cx::{RefusalDetails, RequestCx, UpstreamState};
use bellwether_headers::Headers;
use bellwether_message::direct_response::DirectResponse;
use bellwether_message::grpc::{self, GrpcCode};
use bellwether_message::reply::ErrorFormat;
use bellwether_snapshot::{FallbackTo, Target};

/// Runs the fallback for a request that failed for `reason`. `headers` are those of the client.
///
/// # Errors
/// Returns `reason` if the route has no fallback for it, otherwise the reason for which the fallback failed.
pub(crate) async fn fall_back(
    request: &Request<'_>,
    cx: &mut RequestCx,
    headers: &mut Headers,
    reason: Reason,
) -> Result<ClientResponse, Reason> {
    let route = request.route;
    let fallback = route.fallback.as_ref().ok_or(reason)?;
    let cause = route.fallback_cause(reason).ok_or(reason)?;
    match &fallback.to {
        FallbackTo::Direct(answer) => {
            route.metrics.fell_back(cx.worker.id, cause);
            // An error page counts as the failure that it shows.
            if !answer.is_error_page() {
                cx.note_harm(Harm::FallbackPage, || reason.title().to_owned());
            }
            Ok(ClientResponse::Local(direct(
                request, cx, headers, answer, reason,
            )))
        }
        FallbackTo::Cluster(cluster) => {
            if !may_follow(request, cx, headers) || stays_with_its_cluster(fallback, cx, reason) {
                return Err(reason);
            }
            let now = cx.worker.tools.wheel.now();
            let began = match cx.time.client_deadline {
                None => now,
                Some(deadline) if now.since(cx.started) < deadline => cx.started,
                Some(_over) => return Err(reason),
            };
            route.metrics.fell_back(cx.worker.id, cause);
            start_over(cx, reason, began);
            let target = Target::Cluster(*cluster);
            let forwarded = attempts::attempts(request, cx, &target, headers).await;
            forwarded.map(ClientResponse::Forwarded).map_err(|second| {
                // 503 means that no endpoint has acted.
                if second.status() == 503 && cx.may_have_acted() {
                    reason
                } else {
                    second
                }
            })
        }
    }
}

/// True if another cluster would get the request after it has waited too long in the queue of its own.
pub(crate) fn takes_overflow(request: &Request<'_>, cx: &RequestCx, headers: &Headers) -> bool {
    let (route, reason) = (request.route, Reason::QueueTimeout);
    route.fallback.as_ref().is_some_and(|fallback| {
        let applies = route.falls_back_to_cluster() && route.fallback_cause(reason).is_some();
        let may_leave = may_follow(request, cx, headers) && !stays_with_its_cluster(fallback, cx, reason);
        applies && may_leave && !cx.upstream.is_fallback
    })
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
