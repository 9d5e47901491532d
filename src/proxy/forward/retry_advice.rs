//! Meaning of a response for a retry: whether it is worth one, and what the endpoint or its sidecar asks for.

use bellwether_core::blame::Ending;
use bellwether_core::retry::{Exposure, Pushback, RetryState, RetryTrigger};
use http::StatusCode;

use crate::forward::attempt::UpstreamResponse;
use crate::forward::response_head::{NO_RETRY, RETRY_ELSEWHERE};
use crate::forward::sidecar;
use crate::request::cx::RequestCx;
use bellwether_message::pushback::pushback;

/// Part of the request that the service can have seen, and the trigger for a retry after this response; none if it is to be
/// kept.
pub(crate) fn retryable(
    cx: &RequestCx,
    retries: &RetryState<'_>,
    response: &UpstreamResponse,
) -> Option<(Exposure, RetryTrigger)> {
    let attempt = &response.rest.attempt;
    let (exposure, trigger) = match attempt.reported() {
        Some(reason) => sidecar::report(cx, response, reason),
        None if attempt.ending() == Ending::RefusedFurtherOn => return None,
        None => (
            Exposure::Maybe,
            retries.retryable_answer(response.head.status.as_u16(), attempt.grpc_status()),
        ),
    };
    Some((exposure, trigger?))
}

/// Wish of a response about another attempt.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct RetryWish {
    pub(crate) pushback: Option<Pushback>,
    /// The wish concerns the endpoint and not the request.
    pub(crate) binds_only_here: bool,
}

/// Reads the wish of a response.
pub(crate) fn pushback_of(cx: &RequestCx, response: &UpstreamResponse, exposure: Exposure) -> RetryWish {
    let headers = &response.head.headers;
    if exposure == Exposure::Nothing {
        return RetryWish::default();
    }
    // A Bellwether behind this one has retried the request itself.
    if headers.contains_key(NO_RETRY) {
        return RetryWish {
            pushback: Some(Pushback::Never),
            binds_only_here: headers.contains_key(RETRY_ELSEWHERE),
        };
    }
    let since_epoch = cx.worker.since_epoch(cx.worker.tools.wheel.recent());
    // gRPC sends it in the trailers, wherever these are (gRFC A6).
    let trailers = response.rest.first_trailers();
    RetryWish {
        pushback: trailers
            .and_then(|trailers| pushback(trailers, since_epoch))
            .or_else(|| pushback(headers, since_epoch)),
        binds_only_here: response.head.status == StatusCode::SERVICE_UNAVAILABLE
            || response.rest.attempt.is_probe(),
    }
}
