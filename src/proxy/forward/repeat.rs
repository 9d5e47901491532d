//! Rules for sending a request again that may have been executed.
//!
//! Repeating must be harmless: because of the method, because of an idempotency key, or because the route says so. Rules
//! that do not depend on HTTP are in [`bellwether_core::retry`].

use crate::request::Request;
use crate::request::cx::RequestCx;
use crate::request::enter::Entered;
use bellwether_headers::Headers;
use bellwether_message::operation::Operation;
use bellwether_message::repeatable::{forbids_repetition, is_repeatable};
use bellwether_snapshot::{Retry, RetryMethods};

/// True if the route's retry settings cover this request.
pub(crate) fn may_repeat(retry: &Retry, cx: &RequestCx, entered: &Entered, headers: &Headers) -> bool {
    if entered.upgrade.is_some() || forbids_repetition(&cx.method, headers) {
        return false;
    }
    match &retry.methods {
        RetryMethods::All => true,
        RetryMethods::These(methods) => methods.contains(&cx.method),
        RetryMethods::Idempotent => {
            is_repeatable(&cx.method, headers, retry.idempotency_key.as_ref()) && !writes_despite_method(cx)
        }
    }
}

/// True for a request such as a GET that is known to write. Its method promises nothing then.
pub(crate) fn writes_despite_method(cx: &RequestCx) -> bool {
    cx.method.is_safe() && cx.operation() == Operation::Write
}

/// True if the request may be sent to the fallback too, also on a route without retries.
pub(crate) fn may_be_sent_twice(request: &Request<'_>, cx: &RequestCx, headers: &Headers) -> bool {
    let Request { route, entered, .. } = *request;
    match &route.retry {
        Some(retry) => may_repeat(retry, cx, entered, headers),
        None => {
            !writes_despite_method(cx)
                && cx.method.is_idempotent()
                && entered.upgrade.is_none()
                && !forbids_repetition(&cx.method, headers)
        }
    }
}
