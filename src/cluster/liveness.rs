//! Settings and state of the detection of silent endpoints, which [`heartbeat`](crate::heartbeat) performs.

use bellwether_core::Moment;
use bellwether_core::phi::{self, Detector};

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

/// Events that count as signs of life.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SignsOfLife {
    /// All of the following.
    Any,
    /// Answers to the proxy's own probes.
    Probe,
    /// Beats that the endpoint pushes.
    Push,
    /// Answers to requests.
    Traffic,
}

impl SignsOfLife {
    /// True if answers to requests count.
    pub(crate) const fn hears_traffic(self) -> bool {
        matches!(self, Self::Any | Self::Traffic)
    }

    /// True if pushed beats count.
    pub const fn hears_beats(self) -> bool {
        matches!(self, Self::Any | Self::Push)
    }

    /// True if answers to probes and to active checks count.
    pub(crate) const fn hears_probes(self) -> bool {
        matches!(self, Self::Any | Self::Probe)
    }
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
