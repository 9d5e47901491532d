//! State of a cluster that is kept over reloads.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};

use bellwether_core::Moment;
use bellwether_core::adaptive::Adaptive;
use bellwether_core::breaker::BreakerPair;
use bellwether_core::budget::{self, Budget};
use bellwether_core::diversion::Diversion;
use bellwether_core::limit::{Places, Unseated};
use bellwether_core::occupancy::Recommendations;
use bellwether_core::outlier::OutlierDetector;
use bellwether_core::pages::QuickPages;
use bellwether_core::panic::Panic;
use bellwether_core::standby::LastPass;
use bellwether_core::versioned::VersionedState;

use super::gate::RequestQueue;
use super::group::Group;

/// State of a cluster that is kept over reloads.
#[derive(Debug, Default)]
pub struct ClusterState {
    pub(super) places: LazyLock<Box<Places>>,
    pub(super) unseated: Unseated,
    pub(super) gate: RequestQueue,
    pub(super) bulkhead: LazyLock<Box<bellwether_core::bulkhead::Bulkhead>>,
    pub(super) latest_limits: super::gate::LatestLimits,
    pub(super) last_pass: LastPass,
    pub(super) recommendations: Recommendations,
    pub(super) postgres: LazyLock<Arc<crate::postgres::Shared>>,
    pub(super) adaptive: OnceLock<Box<Adaptive>>,
    pub(super) outlier_detector: OutlierDetector,
    /// Panic state, entered when too few endpoints are available.
    pub(super) panic: Panic,
    /// Evidence that failing health checks are right, so that a healthy fallback comes before panic mode.
    pub diversion: Diversion,
    /// `f32` bits: the greatest multiple of its weight, above 1, that an endpoint has asked for; 0 if none has.
    pub(super) greatest: AtomicU32,
    /// Number of lines that ejections have written to the log lately.
    pub(super) lines: LogLineCount,
    /// True if any endpoint may be ejected.
    pub(super) any_out: AtomicBool,
    /// Number of requests that wait for an endpoint to accept connections again.
    awaiting_return: AtomicU32,
    /// Number of requests that have been waiting for some time for another one's response, to share it through the cache.
    awaiting_fetch: AtomicU32,
    /// Number of requests with which the cache refreshes a response that its clients are served meanwhile.
    refreshing: AtomicU32,
    /// Whether the service responds on TCP connections.
    pub dialogue: super::dialogue::Dialogue,
    /// True if the breaker of any endpoint may refuse.
    pub(super) any_shut: AtomicBool,
    /// Time in nanoseconds at which an endpoint last joined or recovered.
    pub(super) alive: AtomicU64,
    /// Pages that usually get a quick response.
    pub pages: QuickPages,
    /// State of the overload protection.
    pub overload: super::OverloadState,
    /// Circuit breakers that all routes to the cluster share.
    pub breakers: BreakerPair,
    pub(super) budgets: VersionedState<Budget>,
    pub(super) group: OnceLock<Arc<Group>>,
    /// How the near endpoints do, once the cluster has had both near and far ones.
    pub(super) zones: OnceLock<Arc<bellwether_core::balance::ZoneComparison>>,
    /// True while zones stay in use although they should be drained.
    pub(super) refuses_zone_drain: AtomicBool,
}

struct Counted<'a>(&'a AtomicU32);

impl<'a> Counted<'a> {
    fn new(count: &'a AtomicU32) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ClusterState {
    /// State of the group and its leader, created at the first call.
    pub fn group(&self, now: Moment) -> Arc<Group> {
        Arc::clone(self.group.get_or_init(|| Arc::new(Group::new(now))))
    }

    /// State of the group and its leader, if the cluster has ever had a group.
    pub fn known_group(&self) -> Option<&Arc<Group>> {
        self.group.get()
    }

    /// Number of requests that would be waiting at the endpoints if their route had no cache.
    pub fn awaiting_fetch(&self) -> u32 {
        // Ordering: Relaxed, here and below; for display.
        self.awaiting_fetch.load(Ordering::Relaxed)
    }

    /// Counts such a request for as long as the result lives.
    pub fn await_fetch(&self) -> impl Drop {
        Counted::new(&self.awaiting_fetch)
    }

    /// Number of the cache's requests to the endpoints that have no client of their own.
    pub fn refreshing(&self) -> u32 {
        self.refreshing.load(Ordering::Relaxed)
    }

    /// Counts such a request for as long as the result lives.
    pub fn refresh(&self) -> impl Drop {
        Counted::new(&self.refreshing)
    }

    /// Takes a place among the requests that wait because every endpoint refuses connections; none if there are too many.
    pub fn await_return(self: &Arc<Self>) -> Option<AwaitingReturn> {
        // Ordering: Relaxed; a lone count.
        let before = self.awaiting_return.fetch_add(1, Ordering::Relaxed);
        let place = AwaitingReturn(Arc::clone(self));
        (before < MOST_WAITING).then_some(place)
    }

    /// Number of requests that wait because every endpoint refuses connections.
    pub fn awaiting_return(&self) -> u32 {
        // Ordering: Relaxed; a lone count.
        self.awaiting_return.load(Ordering::Relaxed)
    }

    /// Queue of the requests that wait for a place.
    pub const fn gate(&self) -> &RequestQueue {
        &self.gate
    }

    /// Divisor of all shares: when an endpoint asks for twice its weight, all others are picked half as often.
    pub(super) fn greatest_share(&self) -> f32 {
        // Ordering: Relaxed; a lone value.
        f32::from_bits(self.greatest.load(Ordering::Relaxed)).max(1.0)
    }

    pub(super) fn set_greatest_share(&self, share: f32) {
        // Ordering: Relaxed, as above.
        self.greatest.store(share.to_bits(), Ordering::Relaxed);
    }

    /// Retry budget that all routes to the cluster share.
    pub fn budget(&self, settings: &budget::BudgetSettings) -> Arc<Budget> {
        self.budgets
            .take(|budget| budget.fits(settings), |_| Budget::new(settings.window))
    }

    /// Latest retry budget, whatever its settings.
    pub fn last_budget(&self) -> Option<Arc<Budget>> {
        self.budgets.last()
    }

    /// Continues with the retry budget of the previous process.
    pub fn restore_budget(&self, budget: Budget) {
        self.budgets.put(budget);
    }
}

/// Largest number of requests of one cluster that wait for an endpoint to return.
const MOST_WAITING: u32 = 4096;

/// Place of such a request; dropping it frees the place.
#[derive(Debug)]
pub struct AwaitingReturn(Arc<ClusterState>);

impl Drop for AwaitingReturn {
    fn drop(&mut self) {
        // Ordering: Relaxed; a lone count.
        self.0.awaiting_return.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Number of log lines of the current minute: the minute in the upper half, the count in the lower.
#[derive(Debug, Default)]
pub(super) struct LogLineCount(AtomicU64);

impl LogLineCount {
    /// Counts a line; returns the number of earlier ones in the same minute.
    pub(super) fn count(&self, now: Moment) -> u64 {
        let minute = (now.as_nanos() / 60_000_000_000) << 32;
        // Ordering: Relaxed; a lone value.
        let before = self.0.load(Ordering::Relaxed);
        let of_this_minute = if before & !LOW == minute { before & LOW } else { 0 };
        self.0.store(minute | (of_this_minute + 1), Ordering::Relaxed);
        of_this_minute
    }
}

/// Greatest number of log lines about ejections per cluster and minute.
pub(super) const LINES: u64 = 20;

const LOW: u64 = 0xffff_ffff;
