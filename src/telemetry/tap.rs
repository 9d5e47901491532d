//! The tap: requests that have just ended, as lines of JSON for the operators who watch.
//!
//! A worker applies each watcher's filter and rate before it formats anything, and then hands the line to a bounded queue.
//!
//! Invariants: a worker never waits for a watcher; a request that matches is either queued or counted as dropped; a line has
//! no query, and no header but the host, the user's verified name, and the IDs of request and trace.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use bellwether_core::Moment;
use bellwether_core::rate::{Bucket, Rate};
use tokio::sync::mpsc;

use crate::access_line::{self, AccessRecord, LogDateCache};
use crate::timeline::Timeline;

/// Conditions that a request has to meet, all of them.
#[derive(Debug, Default)]
pub struct TapFilter {
    pub route: Option<String>,
    /// Empty for any status.
    pub statuses: Vec<RangeInclusive<u16>>,
    /// The ID in use, or the one that the client sent.
    pub request_id: Option<String>,
    /// Cluster of any attempt.
    pub cluster: Option<String>,
    /// Endpoint of any attempt.
    pub endpoint: Option<String>,
    /// Beginning of the path.
    pub path: Option<String>,
}

impl TapFilter {
    fn matches(&self, record: &AccessRecord<'_>, timeline: &Timeline) -> bool {
        let ids = [record.request_id, &timeline.client_request_id];
        let attempts = || timeline.attempts.iter();
        let has_cluster = |name| record.cluster == name || attempts().any(|at| &*at.cluster == name);
        let has_endpoint = |address| attempts().any(|at| &*at.endpoint == address);
        // Authentication requests would show each user twice, so they appear only to a watcher who names their destination.
        let names_destination = self.route.is_some() || self.cluster.is_some() || self.endpoint.is_some();
        (names_destination || !timeline.is_to_login_service)
            && self.route.as_deref().is_none_or(|route| route == record.route)
            && (self.statuses.is_empty() || self.statuses.iter().any(|range| range.contains(&record.status)))
            && (self.request_id.as_ref()).is_none_or(|id| ids.contains(&id.as_bytes()))
            && self.cluster.as_deref().is_none_or(has_cluster)
            && self.endpoint.as_deref().is_none_or(has_endpoint)
            && (self.path.as_ref()).is_none_or(|path| record.path.starts_with(path.as_bytes()))
    }
}

/// The watchers of one process. The counters are lone values, so their ordering is relaxed.
#[derive(Debug, Default)]
pub struct Tap {
    count: AtomicUsize,
    watchers: ArcSwap<Vec<Arc<Watcher>>>,
}

#[derive(Debug)]
struct Watcher {
    filter: TapFilter,
    rate: Rate,
    bucket: Bucket,
    queue: mpsc::Sender<Arc<[u8]>>,
    dropped: AtomicU64,
}

impl Tap {
    pub const MAX_WATCHERS: usize = 8;

    #[inline]
    pub fn is_watched(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    /// Adds a watcher, whose queue holds the lines of one second; none if there are too many.
    pub fn watch(self: &Arc<Self>, filter: TapFilter, per_second: NonZeroU32) -> Option<TapReader> {
        let one_more = |count| (count < Self::MAX_WATCHERS).then_some(count + 1);
        (self
            .count
            .try_update(Ordering::Relaxed, Ordering::Relaxed, one_more))
        .ok()?;
        let (queue, lines) = mpsc::channel(per_second.get() as usize);
        let watcher = Arc::new(Watcher {
            filter,
            rate: Rate::new(per_second, Duration::from_secs(1), per_second),
            bucket: Bucket::new(),
            queue,
            dropped: AtomicU64::new(0),
        });
        self.watchers
            .rcu(|others| others.iter().chain([&watcher]).cloned().collect::<Vec<_>>());
        Some(TapReader {
            tap: Arc::clone(self),
            watcher,
            lines,
        })
    }

    /// Shows a request to those who watch for it.
    pub(crate) fn publish(&self, record: &AccessRecord<'_>, timeline: &Timeline) {
        let now = timeline.span.map_or(Moment::ZERO, |(_, ended)| ended);
        let watchers = self.watchers.load();
        let mut formatted = None;
        for watcher in watchers
            .iter()
            .filter(|watcher| watcher.filter.matches(record, timeline))
        {
            if watcher.bucket.take(&watcher.rate, now).is_ok()
                && let Ok(place) = watcher.queue.try_reserve()
            {
                place.send(Arc::clone(
                    formatted.get_or_insert_with(|| line(record, timeline)),
                ));
            } else {
                watcher.dropped.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

/// The fields of the configuration are left out, because they can show the query and any header.
fn line(record: &AccessRecord<'_>, timeline: &Timeline) -> Arc<[u8]> {
    let record = AccessRecord {
        user_agent: b"",
        ..*record
    };
    let mut out = Vec::with_capacity(1024);
    access_line::json_start(&mut out, &mut LogDateCache::default(), &record);
    timeline.tap_json(&mut out);
    out.extend(b"}\n");
    out.into()
}

/// The receiving end of one watcher. Dropping it ends the watch.
#[derive(Debug)]
pub struct TapReader {
    tap: Arc<Tap>,
    watcher: Arc<Watcher>,
    lines: mpsc::Receiver<Arc<[u8]>>,
}

impl TapReader {
    /// Waits for the next line, with its line feed. Dropping the future loses nothing.
    pub async fn next_line(&mut self) -> Arc<[u8]> {
        // The sender lives as long as `self.watcher`.
        self.lines.recv().await.unwrap_or_default()
    }

    /// Number of matching requests that were dropped since the last call.
    pub fn take_dropped(&self) -> u64 {
        self.watcher.dropped.swap(0, Ordering::Relaxed)
    }
}

impl Drop for TapReader {
    fn drop(&mut self) {
        let is_other = |watcher: &&Arc<Watcher>| !Arc::ptr_eq(watcher, &self.watcher);
        (self.tap.watchers).rcu(|all| all.iter().filter(is_other).cloned().collect::<Vec<_>>());
        self.tap.count.fetch_sub(1, Ordering::Relaxed);
    }
}
