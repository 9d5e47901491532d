//! Error responses of the proxy itself, in one form for every [`Reason`].
//!
//! A client that accepts JSON gets `application/problem+json` (RFC 9457), a gRPC client a trailers-only response, any other
//! client one line of text. All three have the same information, and the header `x-bellwether-rejected` has the reason alone, so
//! that a proxy in front of this one knows that no endpoint is the cause. The amount of information is a setting of the listener
//! ([`Detail`]): names of clusters, endpoints and addresses are included only with `full`.
//!
//! Invariant: without `full`, a response contains nothing from the cluster, and no detail text except one about the request itself.

use std::fmt::Write as _;
use std::time::Duration;

use bellwether_consistency::group::fence::WriteOutcome;
use bellwether_core::Reason;
use bellwether_headers::Headers;
use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Response, StatusCode};

use super::edits::header_value;
use super::grpc;
use super::request_id::RequestId;

/// Field with the reason.
pub const REJECTED: HeaderName = HeaderName::from_static("x-bellwether-rejected");
/// Field with the outcome of a write.
pub const OUTCOME: HeaderName = HeaderName::from_static("x-bellwether-outcome");

/// Equivalent of `Retry-After` in gRPC (gRFC A6).
const GRPC_PUSHBACK: HeaderName = HeaderName::from_static("grpc-retry-pushback-ms");

/// Content type of plain text responses.
pub(super) const PLAIN_TEXT: &str = "text/plain; charset=utf-8";

/// Amount of information in error responses; `error_detail` of a listener.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Detail {
    /// Status, reason and request id.
    Minimal,
    /// Also the description of the reason, the route and the time for a retry.
    #[default]
    Standard,
    /// Also cluster, cause and attempts: for internal clients only.
    Full,
}

/// Format of an error response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorFormat {
    /// gRPC response with trailers only.
    Grpc,
    /// `application/problem+json`.
    Json,
    /// Single line of text.
    Text,
}

/// Content of an error response.
#[derive(Clone, Copy, Debug)]
pub struct ErrorReply<'a> {
    /// Reason of the error.
    pub reason: Reason,
    /// Status, where it is not the reason's own (a fault or a rate limit may set one).
    pub status: Option<StatusCode>,
    /// Id of the request.
    pub request_id: &'a RequestId,
    /// Name of the route, if one was found.
    pub route: Option<&'a str>,
    /// Name of the cluster, if one was chosen; included only with `full`.
    pub cluster: Option<&'a str>,
    /// Cause, with names and addresses; included only with `full`.
    pub detail: Option<&'a str>,
    /// The cause says only what is wrong with the request, so `standard` includes it too.
    pub is_about_request: bool,
    /// Number of attempts; included only with `full`.
    pub attempts: u32,
    /// Time until a retry makes sense; `None` uses the default of the reason.
    pub retry_after: Option<Duration>,
    /// Outcome of a failed write (`x-bellwether-outcome`), which tells whether the request can safely be sent again.
    pub outcome: Option<WriteOutcome>,
}

impl<'a> ErrorReply<'a> {
    /// Creates a response with nothing but the reason.
    pub const fn new(reason: Reason, request_id: &'a RequestId) -> Self {
        Self {
            reason,
            status: None,
            request_id,
            route: None,
            cluster: None,
            detail: None,
            is_about_request: false,
            attempts: 0,
            retry_after: None,
            outcome: None,
        }
    }

    /// Creates the response. The body is complete; the connection announces its length.
    pub fn response(&self, format: ErrorFormat, detail: Detail) -> Response<Bytes> {
        let status = self.status();
        let mut response = match format {
            ErrorFormat::Grpc => grpc::trailers_only(self.grpc_code(), &self.line(detail)),
            ErrorFormat::Json => body(status, "application/problem+json", self.json(detail)),
            ErrorFormat::Text => body(status, PLAIN_TEXT, self.line(detail) + "\n"),
        };
        let headers = response.headers_mut();
        self.explain(headers);
        if let (ErrorFormat::Grpc, Some(after)) = (format, self.retry_after()) {
            let millis = u64::try_from(after.as_millis()).unwrap_or(u64::MAX);
            headers.insert(GRPC_PUSHBACK, HeaderValue::from(millis));
        }
        response
    }

    /// Creates the trailers that end a gRPC call whose response has begun.
    pub fn trailers(&self, detail: Detail) -> HeaderMap {
        let mut trailers = HeaderMap::new();
        grpc::write_to(self.grpc_code(), &self.line(detail), &mut trailers);
        trailers
    }

    /// Writes the fields of all error responses, whatever their content.
    pub fn explain(&self, headers: &mut HeaderMap) {
        headers.insert(REJECTED, HeaderValue::from_static(self.reason.name()));
        self.request_id.write(headers);
        // A temporary error must not be cached.
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if let Some(after) = self.retry_after() {
            headers.insert(header::RETRY_AFTER, HeaderValue::from(whole_seconds(after)));
        }
        if let Some(outcome) = self.outcome {
            headers.insert(OUTCOME, HeaderValue::from_static(outcome.name()));
        }
    }

    /// HTTP status of the response.
    pub(crate) fn status(&self) -> StatusCode {
        let by_reason =
            || StatusCode::from_u16(self.reason.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        self.status.unwrap_or_else(by_reason)
    }

    fn grpc_code(&self) -> grpc::GrpcCode {
        match (self.reason, self.status) {
            // An injected fault has the configured status.
            (Reason::FaultInjected, Some(status)) => grpc::GrpcCode::from_http(status),
            (reason, _) => grpc::GrpcCode::new(reason.grpc()),
        }
    }

    fn cause(&self, detail: Detail) -> Option<&'a str> {
        self.detail
            .filter(|_| detail == Detail::Full || (detail == Detail::Standard && self.is_about_request))
    }

    fn retry_after(&self) -> Option<Duration> {
        self.retry_after.or_else(|| usual_retry_after(self.reason))
    }

    /// Creates the line of text: `503 no_leader (request 01J9Z3…): no leader is known for this backend; retry in 2s`.
    fn line(&self, detail: Detail) -> String {
        let mut out = String::with_capacity(128);
        let reason = self.reason.name();
        let status = self.status().as_u16();
        // Writing into a String cannot fail.
        let _infallible = write!(out, "{status} {reason} (request {})", self.request_id);
        if detail == Detail::Minimal {
            return out;
        }
        out.push_str(": ");
        let title = self.reason.title();
        // A title starts with an ASCII letter, which becomes lower case within the line.
        out.extend(title.chars().next().map(|first| first.to_ascii_lowercase()));
        out.push_str(title.get(1..).unwrap_or_default());
        if let Some(cause) = self.cause(detail) {
            let _infallible = write!(out, " ({})", cause.replace(char::is_control, " "));
        }
        if let Some(after) = self.retry_after() {
            let _infallible = write!(out, "; retry in {}s", whole_seconds(after));
        }
        out
    }

    fn json(&self, detail: Detail) -> String {
        let mut out = String::with_capacity(256);
        out.push('{');
        let mut member = |name: &str, value: JsonValue<'_>| {
            if out.len() > 1 {
                out.push(',');
            }
            // The names are constants that need no escaping.
            let _infallible = match value {
                JsonValue::Number(number) => write!(out, "\"{name}\":{number}"),
                JsonValue::Text(text) => write!(out, "\"{name}\":{}", serde_json::Value::from(text)),
            };
        };
        let reason = self.reason.name();
        let status = JsonValue::Number(u128::from(self.status().as_u16()));
        if detail != Detail::Minimal {
            member("type", JsonValue::Text(&format!("urn:bellwether:{reason}")));
            member("title", JsonValue::Text(self.reason.title()));
        }
        member("status", status);
        member("code", JsonValue::Text(reason));
        if let (false, Some(route)) = (detail == Detail::Minimal, self.route) {
            member("route", JsonValue::Text(route));
        }
        member("request_id", JsonValue::Text(self.request_id.as_str()));
        if let (false, Some(after)) = (detail == Detail::Minimal, self.retry_after()) {
            member("retry_after_ms", JsonValue::Number(after.as_millis()));
        }
        if let (Detail::Full, Some(cluster)) = (detail, self.cluster) {
            member("cluster", JsonValue::Text(cluster));
        }
        if let Some(cause) = self.cause(detail) {
            member("detail", JsonValue::Text(cause));
        }
        if detail == Detail::Full {
            member("attempts", JsonValue::Number(u128::from(self.attempts)));
        }
        out.push('}');
        out
    }
}

enum JsonValue<'a> {
    Number(u128),
    Text(&'a str),
}

/// Format that the client expects: gRPC for a gRPC call, JSON when `Accept` names it, else text.
pub fn format(request: &Headers) -> ErrorFormat {
    if grpc::is_grpc(request) {
        return ErrorFormat::Grpc;
    }
    let wants_json = request
        .get_all(header::ACCEPT)
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b','))
        .any(asks_for_json);
    if wants_json {
        ErrorFormat::Json
    } else {
        ErrorFormat::Text
    }
}

/// True for `application/json`, `application/problem+json` and `application/vnd.x+json`, but not with `q=0`. `*/*` does not
/// count.
fn asks_for_json(range: &[u8]) -> bool {
    let mut parts = range.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
    let media = parts.next().unwrap_or_default();
    let Some((start, rest)) = media.split_at_checked(12) else {
        return false;
    };
    let ends_in_json = rest.len() >= 4 && rest[rest.len() - 4..].eq_ignore_ascii_case(b"json");
    let is_json = rest.len() == 4 || rest.len() > 4 && rest[rest.len() - 5] == b'+';
    let refused = parts.any(|part| {
        part.strip_prefix(b"q=")
            .or_else(|| part.strip_prefix(b"Q="))
            .is_some_and(|quality| {
                quality.first() == Some(&b'0') && quality[1..].iter().all(|byte| matches!(byte, b'.' | b'0'))
            })
    });
    start.eq_ignore_ascii_case(b"application/") && ends_in_json && is_json && !refused
}

/// Default time until a retry, for reasons that usually pass by themselves.
const fn usual_retry_after(reason: Reason) -> Option<Duration> {
    match reason {
        Reason::NoEndpoint
        | Reason::BreakerOpen
        | Reason::Overflow
        | Reason::QueueFull
        | Reason::QueueTimeout
        | Reason::Overload
        | Reason::Memory
        | Reason::RateLimited
        | Reason::FleetUnavailable
        | Reason::AuthUnavailable
        | Reason::TransactionsUnavailable
        | Reason::Draining
        | Reason::NoLeader
        | Reason::LeaderChanged
        | Reason::LeaderConflict
        | Reason::EpochRegression
        | Reason::StalenessUnknown
        | Reason::Behind
        | Reason::NoQuorum
        | Reason::CopiesUnavailable
        | Reason::Isolated => Some(Duration::from_secs(1)),
        Reason::NoRoute
        | Reason::NoUpstream
        | Reason::Denied
        | Reason::Unauthenticated
        | Reason::CorsRefused
        | Reason::FaultInjected
        | Reason::UpgradeRefused
        | Reason::ConnectFailed
        | Reason::ConnectTimeout
        | Reason::TlsFailed
        | Reason::UpstreamReset
        | Reason::UpstreamClosed
        | Reason::UpstreamProtocol
        | Reason::UpstreamTimeout
        | Reason::PerTryTimeout
        | Reason::DeadlineExpired
        | Reason::RetryExhausted
        | Reason::StreamIdle
        | Reason::MaxDuration
        | Reason::ClientClosed
        | Reason::ClientTimeout
        | Reason::ClientProtocol
        | Reason::UriTooLong
        | Reason::HeadersTooLarge
        | Reason::BodyTooLarge
        | Reason::Misdirected
        | Reason::MethodUnsupported
        | Reason::PositionLost
        | Reason::Unreplicated
        | Reason::KeyReused
        | Reason::Internal => None,
    }
}

/// Converts a duration to whole seconds, rounded up because an earlier retry would be useless; at least one.
fn whole_seconds(duration: Duration) -> u64 {
    (duration.as_secs() + u64::from(duration.subsec_nanos() > 0)).max(1)
}

/// Creates a response with a body.
fn body(status: StatusCode, content_type: &'static str, text: String) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from(text));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Creates a redirect to this address.
pub fn redirect(status: StatusCode, location: &str) -> Response<Bytes> {
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(header::LOCATION, header_value(location));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id() -> RequestId {
        let mut headers = HeaderMap::new();
        headers.insert("x-request-id", HeaderValue::from_static("01J9Z3"));
        let trusted = crate::forwarded::Trust::Trusted;
        RequestId::keep_or_make(
            &Headers::from(&headers),
            trusted,
            0,
            &mut bellwether_core::Prng::new(0),
        )
    }

    fn show(response: &Response<Bytes>) -> String {
        let mut out = format!("{}\n", response.status().as_u16());
        for (name, value) in response.headers() {
            writeln!(out, "{name}: {}", value.to_str().unwrap()).unwrap();
        }
        out + "\n" + std::str::from_utf8(response.body()).unwrap()
    }

    #[test]
    fn every_reason_reads_the_same_in_all_three_forms() {
        let id = id();
        let mut all = String::new();
        for reason in Reason::ALL {
            let reply = ErrorReply {
                route: Some("orders"),
                ..ErrorReply::new(*reason, &id)
            };
            for format in [ErrorFormat::Json, ErrorFormat::Text, ErrorFormat::Grpc] {
                let response = reply.response(format, Detail::Standard);
                assert_eq!(response.headers()["x-bellwether-rejected"], reason.name());
                assert_eq!(response.headers()["x-request-id"], "01J9Z3");
                if format == ErrorFormat::Grpc {
                    assert_eq!(response.status(), 200);
                    assert_eq!(
                        response.headers()["grpc-status"],
                        reason.grpc().to_string().as_str()
                    );
                    writeln!(
                        all,
                        "  grpc {}",
                        response.headers()["grpc-message"].to_str().unwrap()
                    )
                    .unwrap();
                } else {
                    assert_eq!(response.status().as_u16(), reason.status());
                    write!(all, "  {}", std::str::from_utf8(response.body()).unwrap()).unwrap();
                    all.push_str(if format == ErrorFormat::Json { "\n" } else { "" });
                }
            }
        }
        insta::assert_snapshot!("every_reason", all);
    }

    #[test]
    fn how_much_is_told_is_the_listener_s_choice() {
        let id = id();
        let reply = ErrorReply {
            route: Some("orders"),
            cluster: Some("db"),
            detail: Some("waited 3s; leader 10.0.0.12:8080 (epoch 41) lost 4.1s ago"),
            retry_after: Some(Duration::from_millis(1_200)),
            outcome: Some(WriteOutcome::NotExecuted),
            ..ErrorReply::new(Reason::NoLeader, &id)
        };
        let shown: Vec<String> = [Detail::Minimal, Detail::Standard, Detail::Full]
            .into_iter()
            .flat_map(|detail| {
                [ErrorFormat::Json, ErrorFormat::Text, ErrorFormat::Grpc]
                    .map(|format| show(&reply.response(format, detail)))
            })
            .collect();
        for told in &shown[..6] {
            assert!(!told.contains("10.0.0.12") && !told.contains("db"), "{told}");
        }
        insta::assert_snapshot!("details", shown.join("\n----\n"));
    }

    #[test]
    fn a_status_of_the_policy_replaces_the_reason_s() {
        let id = id();
        let reply = ErrorReply {
            status: Some(StatusCode::IM_A_TEAPOT),
            ..ErrorReply::new(Reason::FaultInjected, &id)
        };
        let response = reply.response(ErrorFormat::Text, Detail::Minimal);
        assert_eq!(response.status(), 418);
        assert_eq!(response.body(), "418 fault_injected (request 01J9Z3)\n");
    }

    #[test]
    fn json_is_given_to_those_who_ask_for_it() {
        let of = |values: &[&'static str]| {
            let headers: HeaderMap = values
                .iter()
                .map(|v| (header::ACCEPT, HeaderValue::from_static(v)))
                .collect();
            format(&Headers::from(&headers))
        };
        for json in [
            "application/json",
            "text/html, application/problem+json;q=0.5",
            "Application/Vnd.x+JSON; charset=utf-8",
        ] {
            assert_eq!(of(&[json]), ErrorFormat::Json, "{json}");
        }
        for text in [
            "",
            "*/*",
            "application/*",
            "text/json",
            "application/json;q=0",
            "application/json; q=0.000",
            "application/notjson",
            "application/jsonp",
        ] {
            assert_eq!(of(&[text]), ErrorFormat::Text, "{text}");
        }
        assert_eq!(of(&["text/html", "application/json"]), ErrorFormat::Json);
        let mut grpc = HeaderMap::new();
        grpc.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        assert_eq!(format(&Headers::from(&grpc)), ErrorFormat::Grpc);
    }

    #[test]
    fn text_from_outside_stays_inside_its_quotes() {
        let id = id();
        let reply = ErrorReply {
            detail: Some("a\"\n\\b"),
            cluster: Some("\"c\""),
            ..ErrorReply::new(Reason::ConnectFailed, &id)
        };
        let response = reply.response(ErrorFormat::Json, Detail::Full);
        let read: serde_json::Value = serde_json::from_slice(response.body()).unwrap();
        assert_eq!(read["detail"], "a\"\n\\b");
        assert_eq!(read["cluster"], "\"c\"");
        let line = reply.response(ErrorFormat::Text, Detail::Full);
        assert_eq!(line.body().iter().filter(|byte| **byte == b'\n').count(), 1);
    }
}
