//! Objects that the handlers of the admin listener share.

use std::sync::Arc;
use std::time::SystemTime;

use arc_swap::ArcSwap;
use tokio::sync::{Semaphore, mpsc};

use super::command::OperatorCommand;
use super::overrides::Overrides;
use super::readiness::Readiness;
use super::security::Security;
use super::status::board::StatusBoard;
use bellwether_net::clock::Clock;
use bellwether_snapshot::cell::Cell;
use bellwether_telemetry::{BuildInfo, Events, LogControl, Recorder, Vitals};

/// Maximum number of live event streams.
pub(super) const MAX_STREAMS: usize = 50;

/// Objects that the admin listener reads or controls. Created by `app`.
#[derive(Debug)]
pub struct AdminContext {
    /// Current snapshot.
    pub cell: Arc<Cell>,
    /// The clock of the process.
    pub clock: Clock,
    /// Source of the metrics.
    pub recorder: Arc<Recorder>,
    /// Changes of state.
    pub events: Arc<Events>,
    /// Control of the diagnostic log's level.
    pub log: LogControl,
    /// Readiness of the proxy for traffic.
    pub readiness: Arc<Readiness>,
    /// Health measurements of the process.
    pub vitals: Arc<Vitals>,
    /// Channel to the supervisor, which executes commands.
    pub control: mpsc::Sender<OperatorCommand>,
    /// Access rules. A reload can replace them.
    pub security: ArcSwap<Security>,
    /// Text of the configuration in force. A reload replaces it.
    pub config: ArcSwap<ConfigText>,
    /// Path of the metrics, with a leading slash; `/metrics` by default.
    pub metrics_path: String,
    /// Start time of the process.
    pub started: SystemTime,
    /// Version of the program.
    pub build: BuildInfo,
    /// State of the API itself; empty at first.
    pub kept: AdminState,
}

impl AdminContext {
    /// Start time of the process in milliseconds since 1970.
    pub(super) fn started_millis(&self) -> u64 {
        self.started
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default()
            .as_millis() as u64
    }
}

/// State of the API that outlives a request.
#[derive(Debug)]
pub struct AdminState {
    /// Problems and recent traffic.
    pub status: StatusBoard,
    pub(super) overrides: Overrides,
    /// Limit of live event streams.
    pub(super) streams: Arc<Semaphore>,
}

impl Default for AdminState {
    fn default() -> Self {
        Self {
            status: StatusBoard::default(),
            overrides: Overrides::default(),
            streams: Arc::new(Semaphore::new(MAX_STREAMS)),
        }
    }
}

/// The configuration in force with all defaults and masked secrets, as text from `config::show`.
#[derive(Debug, Default)]
pub struct ConfigText {
    /// Name of the main file, as given by the operator.
    pub file: String,
    /// Text without comments.
    pub plain: String,
    /// Text with the origin of each value.
    pub with_origins: String,
}
