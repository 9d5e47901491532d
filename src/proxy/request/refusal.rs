//! Error responses: reason, outcome of a write, and when to retry.

use bellwether_consistency::group::fence::WriteOutcome;
use bellwether_core::Reason;
use bellwether_core::blame::{Ending, reported};
use bellwether_core::retry::Exposure;
use bellwether_core::turn::Turn;
use bytes::Bytes;
use http::{HeaderMap, Method, Response, StatusCode};

use crate::forward::reporter;
use crate::request::cx::RequestCx;
use bellwether_headers::Headers;
use bellwether_message::grpc;
use bellwether_message::operation::Operation;
use bellwether_message::reply::{ErrorFormat, ErrorReply};

impl RequestCx {
    /// Builds the error response.
    pub(crate) fn refusal(&self, reason: Reason, format: ErrorFormat) -> Response<Bytes> {
        let route = self.route();
        let cluster = self.cluster_in_use();
        // Browsers repeat even a POST after a 408, so it is only for a client that was waited for (RFC 9110 §15.5.9).
        let is_client_late = reason == Reason::MaxDuration && self.time.turn_at_limit.get() == Turn::Client;
        let mut response = ErrorReply {
            status: self
                .refusal
                .status
                .or(is_client_late.then_some(StatusCode::REQUEST_TIMEOUT)),
            route: route.map(|route| &*route.name),
            cluster: cluster.map(|cluster| &*cluster.name),
            detail: self.refusal.detail.as_deref(),
            is_about_request: self.refusal.is_about_request,
            attempts: self.attempts,
            outcome: self.write_outcome(),
            retry_after: self.refusal.retry_after,
            ..ErrorReply::new(reason, &self.request_id)
        }
        .response(format, self.view.detail());
        if format == ErrorFormat::Grpc {
            self.write_reset(reason, response.headers_mut());
        }
        self.sign(reason, response.headers_mut());
        if let Some(given) = &self.refusal.headers {
            response.headers_mut().extend((**given).clone());
        }
        response
    }

    /// Gives a gRPC call that its endpoint has reset the result that it would have had without the proxy.
    pub(crate) fn write_reset(&self, reason: Reason, fields: &mut HeaderMap) {
        if let (Reason::UpstreamReset, Some(code)) = (reason, self.refusal.reset) {
            grpc::write_to(code, "", fields);
        }
    }

    /// Adds the headers of an error response to another response.
    pub(crate) fn explain(&self, reason: Reason, headers: &mut HeaderMap) {
        ErrorReply {
            outcome: self.write_outcome(),
            retry_after: self.refusal.retry_after,
            ..ErrorReply::new(reason, &self.request_id)
        }
        .explain(headers);
        self.sign(reason, headers);
        for (name, value) in self.refusal.headers.iter().flat_map(|given| given.iter()) {
            headers.append(name, value.clone());
        }
    }

    /// Lets a Bellwether in front of this one believe a failure, or at least the outcome of a write.
    fn sign(&self, reason: Reason, headers: &mut HeaderMap) {
        if reported(reason, false) != Ending::RefusedFurtherOn {
            reporter::sign(&self.peer.local, headers);
        } else if self.write_outcome().is_some() {
            reporter::vouch(&self.peer.local, headers);
        }
    }

    /// Outcome of a write, for clients that must decide whether to repeat it; none for reads.
    fn write_outcome(&self) -> Option<WriteOutcome> {
        if self.refusal.outcome.is_some() {
            return self.refusal.outcome;
        }
        let reads = self.method.is_safe() && self.operation() == Operation::Read;
        if reads || self.method == Method::CONNECT {
            return None;
        }
        Some(match self.exposure() {
            Exposure::Nothing | Exposure::Stale => WriteOutcome::NotExecuted,
            Exposure::Refused => WriteOutcome::Refused,
            Exposure::Maybe => WriteOutcome::Unknown,
        })
    }

    /// Writes the headers about the client's rate limits.
    pub(crate) fn write_rate_limit(&self, headers: &mut Headers) {
        if let (Some(standing), Some(route)) = (&self.rate_limit, self.route()) {
            standing.write_to(&route.rate_limits, &route.shared_limits, headers);
        }
    }
}
