//! Objects that the handlers of the admin listener share.

use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use arc_swap::ArcSwap;
use tokio::sync::{Semaphore, mpsc};

use super::command::OperatorCommand;
use super::drills::Drills;
use super::order_gate::OrderGate;
use super::overrides::Overrides;
use super::readiness::Readiness;
use super::security::Security;
use super::sessions::Predecessor;
use super::status::board::StatusBoard;
use super::switchover::Resumes;
use super::zone_drains::ZoneDrains;
use bellwether_config::read::ConfigRecording;
use bellwether_config::{Document, show};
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
    /// The text of a scrape. **Blocks** for some milliseconds.
    pub fn metrics(&self) -> String {
        super::gauges::prepare_scrape(self);
        self.recorder.render()
    }

    /// The JSON of `GET /api/v1/overview`, with secrets masked.
    pub fn overview(&self) -> String {
        // Only an unknown name is an error.
        let document = super::status::overview::overview(self, None).unwrap_or_default();
        self.cell.load().mask.json(&document.to_string())
    }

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
    /// Closed during a replacement.
    pub orders: OrderGate,
    /// Zones that operators have drained.
    pub zone_drains: ZoneDrains,
    pub(super) overrides: Overrides,
    pub(super) drills: Drills,
    pub(super) predecessor: Predecessor,
    pub(super) resumes: Resumes,
    pub(super) traffic: super::status::traffic::TrafficSource,
    /// Limit of live event streams.
    pub(super) streams: Arc<Semaphore>,
}

impl Default for AdminState {
    fn default() -> Self {
        Self {
            status: StatusBoard::default(),
            orders: OrderGate::default(),
            zone_drains: ZoneDrains::default(),
            overrides: Overrides::default(),
            drills: Drills::default(),
            predecessor: Predecessor::default(),
            resumes: Resumes::default(),
            traffic: Default::default(),
            streams: Arc::new(Semaphore::new(MAX_STREAMS)),
        }
    }
}

/// The configuration in force with all defaults and masked secrets, as text from `config::show`.
///
/// The texts are many times as long as the file and seldom wanted, so each is made at its first use.
#[derive(Debug, Default)]
pub struct ConfigText {
    /// Name of the main file, as given by the operator.
    pub(crate) file: String,
    pub(crate) recording: Option<Arc<ConfigRecording>>,
    /// Text without comments.
    pub(crate) plain: OnceLock<Option<String>>,
    /// Text with the origin of each value.
    pub(crate) with_origins: OnceLock<Option<String>>,
}

impl ConfigText {
    /// Keeps what is needed to show this configuration later.
    pub fn of(document: &Document) -> Self {
        let main = document.diagnostics.sources.iter().next();
        Self {
            file: main.map_or_else(String::new, |source| source.name.clone()),
            recording: Some(Arc::clone(&document.recording)),
            ..Self::default()
        }
    }

    /// True if the files have changed since they were read. **Blocks**.
    pub fn is_outdated(&self) -> bool {
        self.recording
            .as_deref()
            .is_some_and(ConfigRecording::is_outdated)
    }

    /// The patterns of `include`.
    pub fn patterns(&self) -> Vec<std::path::PathBuf> {
        self.recording
            .as_deref()
            .map(ConfigRecording::patterns)
            .unwrap_or_default()
    }

    /// One of the texts. **Blocks** while it is made.
    pub(crate) fn text(&self, with_origins: bool) -> Option<String> {
        let text = if with_origins {
            &self.with_origins
        } else {
            &self.plain
        };
        text.get_or_init(|| show::yaml(&self.recording.as_ref()?.replay()?, None, with_origins).ok())
            .clone()
    }
}
