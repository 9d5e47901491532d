//! Settings of `telemetry.tracing`.

use bellwether_message::propagation::TraceFormats;
use bellwether_remote::collector::TraceCollector;

/// Selection of the requests that get spans, and the destination of these.
#[derive(Debug)]
pub struct TraceSettings {
    /// Share of the requests without a sampling decision that are traced.
    pub sample: f64,
    /// Headers that carry the context.
    pub formats: TraceFormats,
    /// Attributes of this process.
    pub resource: Vec<(String, String)>,
    /// Receiver of the spans.
    pub collector: TraceCollector,
    /// Warnings about environment variables.
    pub ignored: Vec<String>,
}
