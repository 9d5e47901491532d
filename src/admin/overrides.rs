//! Overrides: endpoints that operators have drained, and the time at which each returns.
//!
//! A forgotten override would sooner or later cause an outage, so each one ends by itself: after ten minutes by default,
//! after a day at most. It contains the author and the reason. It survives a reload and a handover to a new process, but
//! a restart only with `runtime.state_file`.
//!
//! Invariant: every endpoint that was drained through the API has an entry here with a running timer
//! (`override_timers`).

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::problem::Problem;
use bellwether_config::units::Scalar as _;

/// Default for `ttl`.
const DEFAULT_TTL: Duration = Duration::from_secs(600);
/// Maximum for `ttl`.
pub(super) const MAX_TTL: Duration = Duration::from_secs(86_400);
/// Maximum number of overrides.
pub(super) const MAX_OVERRIDES: usize = 1024;

/// Action on an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum DoneTo {
    /// The endpoint gets no new requests.
    Drain,
}

/// An override as shown by the API.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Shown {
    pub(super) action: DoneTo,
    pub(super) reason: String,
    pub(super) author: String,
    /// Start time, in seconds since 1970.
    pub(super) since: u64,
    /// End time, in seconds since 1970.
    pub(super) until: u64,
}

impl Shown {
    pub(super) fn new(action: DoneTo, reason: String, author: String, ttl: Duration) -> Self {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self {
            action,
            reason,
            author,
            since: since.as_secs(),
            until: since.saturating_add(ttl).as_secs(),
        }
    }
}

/// Current overrides, by cluster and address.
#[derive(Debug, Default)]
pub(super) struct Overrides {
    pub(super) entries: Mutex<BTreeMap<(String, String), ActiveOverride>>,
    pub(super) serial: AtomicU64,
}

#[derive(Debug)]
pub(super) struct ActiveOverride {
    /// Number that distinguishes the override from an earlier one for the same endpoint.
    pub(super) serial: u64,
    pub(super) shown: Shown,
    pub(super) ends: Instant,
    /// Timer that ends the override. Dropping it stops the timer.
    pub(super) _timer: AbortOnDropHandle<()>,
}

impl Overrides {
    pub(super) fn get(&self, cluster: &str, address: &str) -> Option<Shown> {
        let key = (cluster.to_owned(), address.to_owned());
        self.entries.lock().get(&key).map(|entry| entry.shown.clone())
    }

    pub(super) fn is_full(&self) -> bool {
        self.entries.lock().len() >= MAX_OVERRIDES
    }

    /// Removes an override, and stops its timer.
    pub(super) fn remove(&self, cluster: &str, address: &str) -> Option<Shown> {
        let key = (cluster.to_owned(), address.to_owned());
        self.entries.lock().remove(&key).map(|entry| entry.shown)
    }

    /// Removes an override, unless it has been replaced.
    pub(super) fn remove_this(&self, key: &(String, String), serial: u64) {
        let mut entries = self.entries.lock();
        if entries.get(key).is_some_and(|entry| entry.serial == serial) {
            entries.remove(key);
        }
    }
}

/// Reads the `ttl` of a request to override an endpoint or a circuit breaker.
pub(super) fn read_ttl(text: Option<&str>) -> Result<Duration, Problem> {
    match text.map_or(Ok(DEFAULT_TTL), Duration::parse) {
        Ok(ttl) if !ttl.is_zero() && ttl <= MAX_TTL => Ok(ttl),
        Ok(_) => Err(Problem::new(400, "`ttl` is above 0 and at most 24h")),
        Err(_) => Err(Problem::new(400, "`ttl` is a duration with a unit, like `10m`")),
    }
}
