//! The part of a configuration that is not for requests: tasks, admin listener, logs.
//!
//! Tasks have keys that can be compared, so that the supervisor starts and stops only the difference. No request reads
//! anything here.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::Certificates;
use crate::access_files::{AccessKey, PlannedAccessFile};
use crate::compile::diff::Outline;
use bellwether_cluster::probe;
use bellwether_config as config;
use bellwether_config::read::ConfigRecording;
use bellwether_core::flow::WindowBudget;
use bellwether_net::Address;
use bellwether_net::tls::{ServerTls, WorkloadIdentity};
use bellwether_remote::discovery::DiscoverySource;
use bellwether_telemetry::{AccessOutput, LogFormat, LogLevel};

/// Settings for the supervisor.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Discovery tasks, at most one per cluster.
    pub discovery: Vec<DiscoveryTask>,
    /// Health checks, at most one plan per cluster, for all of its endpoints.
    pub probes: Vec<ProbePlan>,
    /// TLS contexts whose files are to be watched.
    pub certificates: Vec<Certificates>,
    /// Identity that is to be fetched from a SPIFFE agent, or read from files.
    pub identity: Option<Arc<WorkloadIdentity>>,
    /// The mesh; none if it is off.
    pub mesh: Option<crate::mesh::MeshPlan>,
    /// Settings of the admin listener; none if it is off.
    pub admin: Option<AdminSettings>,
    /// Settings of the Raft voter; none if this proxy does not vote.
    pub voter: Option<bellwether_raft::VoterSettings>,
    /// Settings of the metrics; none if they are off.
    pub metrics: Option<MetricsSettings>,
    /// Settings of the diagnostic log.
    pub log: LogSettings,
    /// Destination of the access log; none if it is off. The selection of requests is in the snapshot.
    pub access_output: Option<AccessOutput>,
    /// Settings of threads, draining and reload.
    pub runtime: RuntimeSettings,
    /// Role of the proxy in the network, which decides about defaults.
    pub profile: config::Profile,
    /// Files from which the configuration was read, including included ones.
    pub files: Vec<PathBuf>,
    /// Files of users, of the keys of token issuers and of `body_file`, which are watched too.
    pub user_files: Vec<PathBuf>,
    /// Hash of response bodies, descriptor sets and the values of `${file:…}`. Never shown, because these can be secrets.
    pub contents: u64,
    /// Names and hashes with which the next reload is compared.
    pub outline: Outline,
    /// Size of the compiled regexes. After a partial reload it includes those that have been replaced.
    pub(crate) pattern_bytes: usize,
    /// Reads only what has changed; none if the next reload must read everything.
    pub baseline: Option<config::partial::Baseline>,
    /// Value of `runtime.self_health`.
    pub has_self_health: bool,
    pub(crate) flow_control: config::process::FlowControl,
    /// The files from which the configuration was read, as they were then.
    pub recording: Arc<ConfigRecording>,
    /// The access files that are to be followed.
    pub access_files: BTreeMap<AccessKey, PlannedAccessFile>,
}

impl Plan {
    /// Applies `runtime.flow_control`.
    pub fn limit_windows(&self, budget: &WindowBudget) {
        budget.set(self.flow_control.max_window.0, self.flow_control.budget.0);
    }
}

/// A discovery task. Tasks that are equal need no restart.
#[derive(Debug, Clone, PartialEq)]
pub struct DiscoveryTask {
    /// Cluster that gets the members.
    pub cluster: Arc<str>,
    /// Source of the members.
    pub source: DiscoverySource,
    /// Value of the cluster's `resolvers`; none for those of the system.
    pub name_servers: Option<Vec<SocketAddr>>,
}

/// Health checks of one cluster.
#[derive(Debug, Clone)]
pub struct ProbePlan {
    /// Cluster whose endpoints are checked.
    pub cluster: Arc<str>,
    /// Settings of the checks.
    pub settings: Arc<probe::CheckSettings>,
}

/// Settings of the admin listener.
#[derive(Debug, Clone)]
pub struct AdminSettings {
    /// Address of the listener. A change needs a restart.
    pub address: Address,
    /// True if requests that change something are refused.
    pub read_only: bool,
    /// True if the dashboard is served.
    pub dashboard: bool,
    /// Token that allows all requests. Like the others it may be blank: then it is required, and nobody has it.
    pub bearer_token: Option<Arc<str>>,
    /// Token that allows reading.
    pub viewer_token: Option<Arc<str>>,
    /// Token that allows sending heartbeats.
    pub heartbeat_token: Option<Arc<str>>,
    /// TLS context; none for plain text.
    pub tls: Option<Arc<ServerTls>>,
}

/// Address and content of the metrics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetricsSettings {
    /// Address of a separate listener, in addition to the admin listener.
    pub address: Option<Address>,
    /// Path of a scrape.
    pub path: Arc<str>,
    /// Labels that are added to every series.
    pub labels: Vec<(String, String)>,
    /// Bounds of the histograms of durations; none for the built-in ones. A change needs a restart.
    pub buckets: Option<Vec<Duration>>,
    /// Maximum number of endpoints per cluster that have series of their own.
    pub max_endpoints: usize,
    /// Series that are exported while they are 0.
    pub zeros: bellwether_telemetry::Zeros,
}

/// Settings of the diagnostic log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogSettings {
    /// Lowest severity of the messages that are written.
    pub level: LogLevel,
    /// Text or JSON.
    pub format: LogFormat,
}

/// Settings of threads, draining and reload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuntimeSettings {
    /// Number of workers. A change needs a restart.
    pub worker_threads: usize,
    /// Time at the beginning of a drain in which the proxy is not ready, but still accepts connections.
    pub drain_min: Duration,
    /// Time after which a drain cuts the remaining requests.
    pub drain_max: Duration,
    /// True if outbound listeners stay open until the connections of the application have ended.
    pub wait_for_app: bool,
    /// True if changed files are reloaded without a signal.
    pub watch: bool,
    /// Time without further changes before changed files are read.
    pub debounce: Duration,
    /// File in which learned state survives a restart.
    pub state_file: Option<PathBuf>,
}
