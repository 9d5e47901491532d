//! Timers that end the overrides of operators, also of a previous process.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::command::set_endpoint;
use super::context::AdminContext;
use super::overrides::{ActiveOverride, MAX_OVERRIDES, MAX_TTL, Shown};

/// An override in the format for the next process.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedOverride {
    /// Name of the cluster.
    pub cluster: String,
    /// Address of the endpoint.
    pub address: String,
    shown: Shown,
    left: Duration,
}

impl SavedOverride {
    /// Counts the time that has passed since it was saved. Returns false if it has expired.
    pub const fn age_by(&mut self, age: Duration) -> bool {
        self.left = self.left.saturating_sub(age);
        !self.left.is_zero()
    }
}

/// All current overrides, for the next process.
pub fn save(context: &AdminContext) -> Vec<SavedOverride> {
    let (now, entries) = (Instant::now(), context.kept.overrides.entries.lock());
    let saved = entries.iter().map(|((cluster, address), entry)| SavedOverride {
        cluster: cluster.clone(),
        address: address.clone(),
        shown: entry.shown.clone(),
        left: entry.ends.saturating_duration_since(now),
    });
    saved.collect()
}

/// Restores the overrides of the previous process, up to the maximum number. The endpoints are already drained.
pub fn restore(context: &Arc<AdminContext>, saved: Vec<SavedOverride>) {
    for SavedOverride {
        cluster,
        address,
        shown,
        left,
    } in saved.into_iter().take(MAX_OVERRIDES)
    {
        keep(context, cluster, address, shown, left.min(MAX_TTL));
    }
}

/// Stores an override. It replaces an earlier one for the same endpoint, including its timer.
pub(super) fn keep(
    context: &Arc<AdminContext>,
    cluster: String,
    address: String,
    shown: Shown,
    ttl: Duration,
) {
    let (key, weak) = ((cluster, address), Arc::downgrade(context));
    let overrides = &context.kept.overrides;
    // Ordering: Relaxed, because only uniqueness matters.
    let serial = overrides.serial.fetch_add(1, Ordering::Relaxed);
    let timer = AbortOnDropHandle::new(tokio::spawn(end_after(weak, key.clone(), serial, ttl)));
    let entry = ActiveOverride {
        serial,
        shown,
        ends: Instant::now() + ttl,
        _timer: timer,
    };
    overrides.entries.lock().insert(key, entry);
}

async fn end_after(context: Weak<AdminContext>, key: (String, String), serial: u64, ttl: Duration) {
    tokio::time::sleep(ttl).await;
    let Some(context) = context.upgrade() else {
        return;
    };
    let (cluster, address) = (&key.0, &key.1);
    // The endpoint comes first, because removing the entry ends this task.
    let restored = set_endpoint(
        &context.control,
        cluster,
        address,
        false,
        "the override's time is over",
    )
    .await;
    if restored.is_err() {
        tracing::warn!(
            cluster,
            address,
            "an override has expired, but the proxy no longer executes commands"
        );
    }
    context.kept.overrides.remove_this(&key, serial);
}
