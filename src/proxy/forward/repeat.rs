//! Rules for sending a request again that may have been executed.
//!
//! Repeating must be harmless: because of the method, because of an idempotency key, or because the route says so. Rules
//! that do not depend on HTTP are in [`bellwether_core::retry`].

use http::Method;

use crate::request::Request;
use crate::request::cx::RequestCx;
use crate::request::enter::Entered;
use bellwether_headers::Headers;
use bellwether_message::operation::Operation;
use bellwether_message::repeatable::{Repeatable, forbids_repetition, repeatable};
use bellwether_snapshot::{FallbackTo, Retry, RetryMethods};
use bellwether_telemetry::FallbackCause;

/// True if the route's retry settings cover this request.
pub(crate) fn may_repeat(retry: &Retry, method: &Method, entered: &Entered, headers: &Headers) -> bool {
    if entered.upgrade.is_some() || forbids_repetition(headers) {
        return false;
    }
    match &retry.methods {
        RetryMethods::All => true,
        RetryMethods::These(methods) => methods.contains(method),
        RetryMethods::Idempotent => repeatable(method, headers, &retry.idempotency_key) != Repeatable::Never,
    }
}

/// True if the request may be sent to the fallback too, also on a route without retries.
pub(crate) fn may_be_sent_twice(request: &Request<'_>, cx: &RequestCx, headers: &Headers) -> bool {
    let Request { route, entered, .. } = *request;
    // A GET that writes is not idempotent.
    let is_false = cx.method.is_safe() && cx.operation() == Operation::Write;
    match &route.retry {
        Some(retry) if is_false && matches!(retry.methods, RetryMethods::Idempotent) => false,
        Some(retry) => may_repeat(retry, &cx.method, entered, headers),
        None => {
            !is_false
                && cx.method.is_idempotent()
                && entered.upgrade.is_none()
                && !forbids_repetition(headers)
        }
    }
}

/// True if the fallback replaces a response that was worth a retry, if there is none.
pub(crate) fn is_replaced(request: &Request<'_>, cx: &RequestCx, headers: &Headers) -> bool {
    let Some(fallback) = request
        .route
        .fallback
        .as_ref()
        .filter(|_| !cx.upstream.is_fallback)
    else {
        return false;
    };
    fallback.when.contains(&FallbackCause::RetryExhausted)
        && match fallback.to {
            FallbackTo::Direct(_) => true,
            FallbackTo::Cluster(_) => {
                let can = cx.replay.is_repeatable() && !is_late(cx);
                can && may_be_sent_twice(request, cx, headers)
            }
        }
}

fn is_late(cx: &RequestCx) -> bool {
    let now = cx.worker.tools.wheel.recent();
    cx.time
        .client_deadline
        .is_some_and(|deadline| now.since(cx.started) >= deadline)
}
