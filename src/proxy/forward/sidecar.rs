//! Reports between two Bellwether proxies in a row, which make a sidecar part of its endpoint.
//!
//! The one behind reports why it has ended a request, and the one in front acts as if it had seen that itself
//! ([`bellwether_core::blame::reported`]). Only the one in front knows other endpoints, so only it waits for a restart.

use bellwether_core::Reason;
use bellwether_core::blame::Ending;
use bellwether_core::retry::{Exposure, RetryTrigger};
use http::header;

use crate::forward::attempt::UpstreamResponse;
use crate::forward::reporter::says_not_executed;
use crate::request::cx::RequestCx;
use bellwether_headers::Headers;
use bellwether_message::operation::Operation;
use bellwether_message::reply::OUTCOME;

/// Part of the request that the service can have seen, and the trigger of a retry, after its proxy has ended the request for
/// `reason`.
pub(crate) fn report(
    cx: &RequestCx,
    response: &UpstreamResponse,
    reason: Reason,
) -> (Exposure, Option<RetryTrigger>) {
    let ending = response.rest.attempt.ending();
    let headers = &response.head.headers;
    let is_unseen = match headers.contains_key(OUTCOME) {
        true => says_not_executed(headers),
        // Reads get no outcome, and there the reason says it.
        false => {
            cx.method.is_safe()
                && cx.operation() == Operation::Read
                && (reason.status() == 503 || matches!(reason, Reason::ConnectTimeout | Reason::TlsFailed))
        }
    };
    match ending {
        Ending::AnsweredFailure | Ending::AskedForLess if is_unseen => {
            (Exposure::Nothing, Some(RetryTrigger::Refused))
        }
        _ if is_unseen => (Exposure::Nothing, RetryTrigger::of(ending)),
        _ if reason == Reason::RetryExhausted => (Exposure::Maybe, None),
        _ => (Exposure::Maybe, RetryTrigger::of(ending)),
    }
}

/// True if the request comes from another Bellwether. `own` is the number of `Via` entries that this proxy has put among
/// the client's headers.
pub(crate) fn is_called_by_proxy(headers: &Headers, own: usize) -> bool {
    let last = headers.get_all(header::VIA).nth_back(own);
    last.is_some_and(|line| line.as_bytes().ends_with(b" bellwether"))
}
