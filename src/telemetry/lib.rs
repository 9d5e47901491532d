//! Observability of the proxy: metrics, access log, events, diagnostics.
//!
//! One [`Recorder`] per proxy instance hands out handles ([`RouteMetrics`] and its siblings) and renders them for
//! Prometheus. The access log is one line per request, written by a separate thread. Events are state changes, in their
//! order. Nothing here may make a request wait, and nothing here grows without a bound.

mod access_formats;
mod access_line;
mod access_log;
mod activity;
mod cache;
mod callers;
pub mod calls;
mod cells;
mod cgroup;
mod copies;
pub mod diagnostics;
mod event_text;
mod events;
#[cfg(test)]
mod exposition;
mod handles;
mod labels;
pub mod names;
mod otlp;
mod overload;
mod page;
mod postgres;
mod problems;
mod process;
mod recorder;
mod recurring;
mod sampling;
mod scrape;
mod spans;
mod stderr;
mod stream;
mod tap;
pub mod threads;
mod timeline;
mod totals;
mod traffic;
mod transactions;
mod unanswered;
mod vitals;
mod zeros;
mod zones;

pub use access_formats::AccessKey;
pub use access_line::AccessRecord;
pub use access_log::{
    AccessFilter, AccessFormat, AccessLog, AccessOutput, AccessSettings, AccessWriter, Sink,
};
pub use activity::HandleActivity;
pub use cache::CacheUsage;
pub use callers::{CallerConnection, CallerCount};
pub use cells::{Bounds, WorkerId};
pub use cgroup::{Cgroup, GroupMemory};
pub use copies::CopyMetrics;
pub use diagnostics::{LogControl, LogFormat, LogLevel};
pub use events::{Event, EventDetails, EventKind, Events};
pub use handles::{
    AttemptEnd, BreakerMetrics, BreakerSeen, ClusterMetrics, ConfigInForce, EndpointMetrics, IsShown,
    LeaderSeen, ListenerMetrics, ProcessMetrics, QuicMetrics, RateMetrics, RequestEnd, RouteMetrics,
    TcpMetrics,
};
pub use labels::*;
pub use otlp::{OtlpSpan, SpanKind};
pub use overload::OverloadMetrics;
pub use process::{Descriptors, ProcessUsage, ResidentMemory};
pub use recorder::{BuildInfo, CurrentHandles, Recorder, RecorderSettings};
pub use sampling::RecentRefusals;
pub use spans::{SpanBatch, SpanQueue};
pub use stream::ScrapeStream;
pub use tap::{Tap, TapFilter, TapReader};
pub use timeline::{AttemptKind, AttemptRecord, Timeline, WaitKind};
pub use totals::RouteTotals;
pub use traffic::{RecentCounts, TRAFFIC_SAMPLES, TrafficSum, TrafficWindow};
pub use transactions::TransactionMetrics;
pub use unanswered::Unanswered;
pub use vitals::{SAMPLE, VitalSigns, Vitals, WORKER_HEARTBEAT};
pub use zeros::Zeros;
