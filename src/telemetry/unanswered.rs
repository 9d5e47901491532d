//! Requests whose clients gave up while they waited for a service.
//!
//! Whether that is a failure depends on all other requests, which no worker sees. So workers count, the status judges
//! the counts once a second, and workers read its verdict.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Count and verdict of one route, cluster or endpoint.
#[derive(Debug, Default)]
pub struct Unanswered {
    // Ordering: Relaxed for both; lone values.
    given_up: AtomicU64,
    hangs: AtomicBool,
}

impl Unanswered {
    /// Counts a request, and returns true if the service is known to hang.
    pub fn give_up(&self) -> bool {
        self.given_up.fetch_add(1, Ordering::Relaxed);
        self.hangs.load(Ordering::Relaxed)
    }

    /// Number of requests since the previous call.
    pub fn take(&self) -> u64 {
        self.given_up.swap(0, Ordering::Relaxed)
    }

    /// Sets the verdict.
    pub fn set_hangs(&self, hangs: bool) {
        self.hangs.store(hangs, Ordering::Relaxed);
    }
}
