//! Crashes for tests. A debug build with `BELLWETHER_TEST_CRASH_AT=N` kills itself at the Nth point; there is one before
//! and one after every write of a record. Release builds contain nothing of this.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::process::{Signal, getpid, kill_process};

/// Passes a point.
pub(super) fn pass() {
    static CRASH_AT: LazyLock<Option<u64>> =
        LazyLock::new(|| std::env::var("BELLWETHER_TEST_CRASH_AT").ok()?.parse().ok());
    static PASSED: AtomicU64 = AtomicU64::new(0);
    // Ordering: the counter publishes no other data.
    if cfg!(debug_assertions) && *CRASH_AT == Some(PASSED.fetch_add(1, Ordering::Relaxed) + 1) {
        kill_process(getpid(), Signal::KILL).unwrap_or(());
    }
}
