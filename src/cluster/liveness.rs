//! Settings and state of the detection of silent endpoints, which [`heartbeat`](crate::heartbeat) performs.

use bellwether_core::Moment;
use bellwether_core::phi::{self, Detector, SignsOfLife};

/// Settings for the detection of silent endpoints.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct HeartbeatSettings {
    /// Events that count as signs of life.
    pub signs: SignsOfLife,
    /// True if a probe without a health check may be an HTTP request, and not only a connection.
    pub probes_by_request: bool,
    /// Thresholds of the detector.
    pub phi: phi::PhiSettings,
    /// Greatest share of members that may be out for their silence, in percent.
    pub max_percent: f64,
}

/// Signs of life of one endpoint.
#[derive(Debug, Default)]
pub(crate) struct Watched {
    pub(super) detector: Detector,
    /// Time of the last answer to a request, as of the last evaluation.
    pub(super) answered: Option<Moment>,
    /// Number of attempts begun, as of the last evaluation.
    pub(super) picks: u64,
}
