//! Settings and results of lookups, shared by the two implementations.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Settings for the resolution of names.
#[derive(Clone, Debug)]
pub struct Resolver {
    /// Name servers to ask (UDP, then TCP for truncated answers) instead of the system's.
    pub servers: Option<Vec<SocketAddr>>,
    /// Path of the hosts file, read for every query; `None` ignores it.
    pub hosts: Option<PathBuf>,
    /// Time limit for one query with all its parts and retries; longer where the system's settings allow more.
    pub timeout: Duration,
}

impl Default for Resolver {
    fn default() -> Self {
        Self {
            servers: None,
            hosts: Some("/etc/hosts".into()),
            timeout: Duration::from_secs(10),
        }
    }
}

/// Result of one lookup, before it becomes an `SourceAnswer`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LookupResult<T> {
    Found(Vec<T>, Option<Duration>),
    Nothing(Arc<str>),
    Failed(Arc<str>),
}

/// An SRV record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ServiceRecord {
    /// Target without the final dot, as in certificates; empty for the root.
    pub(super) target: Arc<str>,
    pub(super) port: u16,
    pub(super) weight: u16,
    pub(super) priority: u16,
}
