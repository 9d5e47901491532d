//! Trace context of a request for which the proxy may record spans: W3C `traceparent`, and B3 in one or several headers.
//!
//! Invariant: headers are only written for a span that is recorded, so no service names a parent that does not exist.

use bellwether_headers::Headers;
use http::header::{HeaderName, HeaderValue};

use super::trace::{self, TRACEPARENT, TraceContext};

const B3: HeaderName = HeaderName::from_static("b3");
const B3_TRACE: HeaderName = HeaderName::from_static("x-b3-traceid");
const B3_SPAN: HeaderName = HeaderName::from_static("x-b3-spanid");
const B3_PARENT: HeaderName = HeaderName::from_static("x-b3-parentspanid");
const B3_SAMPLED: HeaderName = HeaderName::from_static("x-b3-sampled");
const B3_FLAGS: HeaderName = HeaderName::from_static("x-b3-flags");

/// Formats that are read and written. If a request has both, W3C wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceFormats {
    /// `traceparent`.
    pub w3c: bool,
    /// `b3` and `x-b3-*`.
    pub b3: bool,
}

/// Identity of a span.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpanIds {
    /// ID of the trace.
    pub trace: u128,
    /// ID of the span.
    pub span: u64,
}

/// Trace context that a client has sent. B3 allows either part without the other.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TraceParent {
    /// Span of the client.
    pub ids: Option<SpanIds>,
    /// Sampling decision of the client.
    pub is_sampled: Option<bool>,
}

impl TraceFormats {
    /// Reads the context of a request. An invalid `traceparent` is removed with its `tracestate`.
    pub fn read(self, headers: &mut Headers) -> TraceParent {
        if self.w3c
            && let Some(context) = trace::take(headers)
        {
            return TraceParent {
                ids: SpanIds::parse(context.trace_id(), context.parent_id()),
                is_sampled: Some(context.is_sampled()),
            };
        }
        if !self.b3 {
            return TraceParent::default();
        }
        let [trace, span, decision] = b3_parts(headers);
        let is_sampled = match decision {
            "1" | "d" | "true" => Some(true),
            "0" | "false" => Some(false),
            _ => None,
        };
        TraceParent {
            ids: SpanIds::parse(trace, span),
            is_sampled,
        }
    }

    /// The formats among these that a request has.
    #[must_use]
    pub fn present_in(self, headers: &Headers) -> Self {
        Self {
            w3c: self.w3c && headers.contains_key(TRACEPARENT),
            b3: self.b3 && (headers.contains_key(B3) || headers.contains_key(B3_TRACE)),
        }
    }

    /// Names a recorded span as the parent.
    pub fn write(self, ids: SpanIds, headers: &mut Headers) {
        if self.w3c {
            // The flag for a random trace ID is passed on (Trace Context Level 2); unknown flags are cleared.
            const RANDOM: u8 = 2;
            let flags = text(headers, &TRACEPARENT).get(53..55);
            let flags = flags
                .and_then(|flags| u8::from_str_radix(flags, 16).ok())
                .unwrap_or(0);
            set(headers, TRACEPARENT, &ids.traceparent(flags & RANDOM));
        }
        if self.b3 {
            write_b3(ids, headers);
        }
    }
}

impl SpanIds {
    /// The same in the form that the access log takes.
    pub fn context(self) -> Option<TraceContext> {
        TraceContext::parse(self.traceparent(0).as_bytes())
    }

    fn traceparent(self, flags: u8) -> String {
        format!("00-{:032x}-{:016x}-{:02x}", self.trace, self.span, flags | 1)
    }

    fn parse(trace: &str, span: &str) -> Option<Self> {
        let is_hex = trace
            .bytes()
            .chain(span.bytes())
            .all(|byte| byte.is_ascii_hexdigit());
        let ids = Self {
            trace: u128::from_str_radix(trace, 16).ok()?,
            span: u64::from_str_radix(span, 16).ok()?,
        };
        (is_hex && matches!(trace.len(), 16 | 32) && span.len() == 16 && ids.trace != 0 && ids.span != 0)
            .then_some(ids)
    }
}

/// Trace ID, span ID and sampling decision of B3; missing ones are empty. The single header has precedence.
fn b3_parts(headers: &Headers) -> [&str; 3] {
    match text(headers, &B3) {
        "" => {
            let decision = match text(headers, &B3_FLAGS) {
                "1" => "d",
                _ => text(headers, &B3_SAMPLED),
            };
            [text(headers, &B3_TRACE), text(headers, &B3_SPAN), decision]
        }
        decision if decision.len() == 1 => ["", "", decision],
        single => {
            let mut parts = single.split('-');
            std::array::from_fn(|_| parts.next().unwrap_or(""))
        }
    }
}

/// Writes B3 in the form in which it came: old applications understand only one, and only trace IDs of 64 bits.
fn write_b3(ids: SpanIds, headers: &mut Headers) {
    let [received, _, decision] = b3_parts(headers);
    let digits = if received.len() == 16 && ids.trace >> 64 == 0 {
        16
    } else {
        32
    };
    let decision = if decision == "d" { "d" } else { "1" };
    let (trace, span) = (format!("{:0digits$x}", ids.trace), format!("{:016x}", ids.span));
    let is_single = headers.contains_key(B3);
    if is_single {
        set(headers, B3, &format!("{trace}-{span}-{decision}"));
    }
    if !is_single || headers.contains_key(B3_TRACE) {
        set(headers, B3_TRACE, &trace);
        set(headers, B3_SPAN, &span);
        set(headers, if decision == "d" { B3_FLAGS } else { B3_SAMPLED }, "1");
        headers.remove(B3_PARENT);
    }
}

fn text<'a>(headers: &'a Headers, name: &HeaderName) -> &'a str {
    headers.get(name).and_then(|value| value.as_str()).unwrap_or("")
}

fn set(headers: &mut Headers, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        headers.insert(name, value);
    }
}
