//! The series about the response cache. They appear when a route first uses it.

use crate::cells::WorkerId;
use crate::handles::{ProcessMetrics, RouteMetrics};
use crate::labels::{CacheResult, NotStored};

/// How full the cache is.
#[derive(Debug, Clone, Copy, Default)]
pub struct CacheUsage {
    pub bytes: u64,
    pub max_bytes: u64,
    pub responses: u64,
    pub evictions: u64,
}

impl RouteMetrics {
    /// Counts a request on a route with a cache.
    pub fn cache_result(&self, worker: WorkerId, result: CacheResult) {
        self.cache_cells()
            .add(worker, 1, |block| &block.cache_requests[result]);
    }

    /// Counts a response that the cache has not stored.
    pub fn not_stored(&self, worker: WorkerId, reason: NotStored) {
        self.cache_cells()
            .add(worker, 1, |block| &block.not_stored[reason]);
    }

    fn cache_cells(&self) -> &crate::cells::Sharded<crate::names::CacheBlock> {
        self.cache.get_or_init(|| Box::new(self.cells.sibling()))
    }
}

impl ProcessMetrics {
    /// Sets the gauges of the cache, or hides them if no route has one.
    pub fn set_cache(&self, usage: Option<CacheUsage>) {
        self.seldom.lock().cache = usage;
    }
}
