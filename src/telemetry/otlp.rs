//! Spans in the protobuf encoding of OTLP. Field numbers are those of `opentelemetry/proto/trace/v1/trace.proto`.
//!
//! Invariant: every text is valid UTF-8 and limited in length. A collector refuses a whole batch for one invalid text.

use std::time::Duration;

/// Greatest length of a text in bytes; longer ones are cut.
const MAX_TEXT: usize = 1024;

/// Bits of `SpanFlags`.
const SAMPLED: u32 = 0x1;
const KNOWS_PARENT: u32 = 0x100;
const REMOTE_PARENT: u32 = 0x200;

/// Side of an exchange that a span describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpanKind {
    /// A request that the proxy received.
    Server = 2,
    /// A request that the proxy sent.
    Client = 3,
}

/// A span that is encoded while its fields become known.
#[derive(Debug)]
pub struct OtlpSpan(Vec<u8>);

impl OtlpSpan {
    /// Starts a span; `start` is the time since 1970.
    pub fn new(kind: SpanKind, trace: u128, id: u64, parent: Option<u64>, start: Duration) -> Self {
        let mut out = Vec::with_capacity(768);
        bytes(&mut out, 1, &trace.to_be_bytes());
        bytes(&mut out, 2, &id.to_be_bytes());
        if let Some(parent) = parent {
            bytes(&mut out, 4, &parent.to_be_bytes());
        }
        number(&mut out, 6, kind as u64);
        time(&mut out, 7, start);
        // The parent of a server span is in another process.
        let is_remote = kind == SpanKind::Server && parent.is_some();
        let flags = SAMPLED | KNOWS_PARENT | if is_remote { REMOTE_PARENT } else { 0 };
        varint(&mut out, 16 << 3 | 5);
        out.extend(flags.to_le_bytes());
        Self(out)
    }

    /// Sets the W3C `tracestate`. One that is too long is left out, because a cut one would be invalid.
    pub fn trace_state(&mut self, state: &str) {
        if (1..=MAX_TEXT).contains(&state.len()) {
            text(&mut self.0, 3, state);
        }
    }

    /// Sets the name.
    pub fn name(&mut self, name: &str) {
        text(&mut self.0, 5, name);
    }

    /// Adds an attribute, unless its value is empty.
    pub fn text(&mut self, key: &str, value: &str) {
        if !value.is_empty() {
            attribute(&mut self.0, 9, key, |out| text(out, 1, value));
        }
    }

    /// Adds an attribute.
    pub fn number(&mut self, key: &str, value: impl Into<u64>) {
        attribute(&mut self.0, 9, key, |out| number(out, 3, value.into()));
    }

    /// Marks the span as failed; `kind` is a word from a closed list, or a status.
    pub fn fail(&mut self, kind: &str) {
        const ERROR: u64 = 2;
        self.text("error.type", kind);
        nested(&mut self.0, 15, |status| number(status, 3, ERROR));
    }

    /// Ends the span and appends it to the spans of a `ScopeSpans`.
    pub(crate) fn append_to(mut self, spans: &mut Vec<u8>, end: Duration) {
        time(&mut self.0, 8, end);
        bytes(spans, 2, &self.0);
    }
}

/// Encodes an `ExportTraceServiceRequest` around encoded spans.
pub(crate) fn export_request(resource: &[(String, String)], spans: &[u8]) -> Vec<u8> {
    let mut request = Vec::with_capacity(spans.len() + 512);
    nested(&mut request, 1, |resource_spans| {
        nested(resource_spans, 1, |attributes| {
            for (key, value) in resource {
                attribute(attributes, 1, key, |out| text(out, 1, value));
            }
        });
        nested(resource_spans, 2, |scope_spans| {
            nested(scope_spans, 1, |scope| {
                text(scope, 1, "bellwether");
                text(scope, 2, env!("CARGO_PKG_VERSION"));
            });
            scope_spans.extend_from_slice(spans);
        });
    });
    request
}

/// Writes a `KeyValue`.
fn attribute(out: &mut Vec<u8>, field: u8, key: &str, value: impl FnOnce(&mut Vec<u8>)) {
    nested(out, field, |pair| {
        text(pair, 1, key);
        nested(pair, 2, value);
    });
}

/// Writes a message, and then moves its length in front of it.
fn nested(out: &mut Vec<u8>, field: u8, write: impl FnOnce(&mut Vec<u8>)) {
    out.push(field << 3 | 2);
    let start = out.len();
    write(out);
    let length = out.len() - start;
    varint(out, length as u64);
    out[start..].rotate_left(length);
}

fn text(out: &mut Vec<u8>, field: u8, value: &str) {
    bytes(
        out,
        field,
        &value.as_bytes()[..value.floor_char_boundary(MAX_TEXT)],
    );
}

fn bytes(out: &mut Vec<u8>, field: u8, value: &[u8]) {
    out.push(field << 3 | 2);
    varint(out, value.len() as u64);
    out.extend_from_slice(value);
}

fn number(out: &mut Vec<u8>, field: u8, value: u64) {
    out.push(field << 3);
    varint(out, value);
}

fn time(out: &mut Vec<u8>, field: u8, since_epoch: Duration) {
    out.push(field << 3 | 1);
    out.extend(super::cells::nanos(since_epoch).to_le_bytes());
}

fn varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}
