//! State of a request that is traced. [`crate::request::spans`] creates it and writes the spans.

use std::cell::Cell;
use std::time::Duration;

use bellwether_core::Moment;
use bellwether_core::retry::RetryTrigger;

use bellwether_message::propagation::{SpanIds, TraceFormats};
use bellwether_telemetry::OtlpSpan;

/// The open span of a request, and the data that the spans of its attempts need.
#[derive(Debug)]
pub(crate) struct RequestTrace {
    pub(crate) span: OtlpSpan,
    pub(crate) ids: SpanIds,
    pub(crate) formats: TraceFormats,
    /// Value of `tracestate`.
    pub(crate) state: String,
    pub(crate) clock: TraceClock,
    /// Attempts so far, including running copies.
    pub(crate) attempts: Cell<u32>,
    /// The request's own count of attempts when the last one began, and whether its fallback was running.
    pub(crate) last: Cell<(u32, bool)>,
    /// Trigger of the retry that was decided last.
    pub(crate) retry: Cell<Option<RetryTrigger>>,
}

/// Wall time at the start of a request. Later times are derived from it, so a step of the clock distorts no span.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TraceClock {
    pub(crate) started: Moment,
    pub(crate) since_epoch: Duration,
}

impl TraceClock {
    /// Time since 1970.
    pub(crate) fn at(self, now: Moment) -> Duration {
        self.since_epoch + now.since(self.started)
    }
}
