//! Whether the service behind TCP connections responds to its clients, or only listens, as a log collector does.

use std::sync::atomic::{AtomicBool, Ordering};

/// What a cluster's connections have shown. Ordering: Relaxed throughout; lone values that are only ever set.
#[derive(Debug, Default)]
pub struct Dialogue {
    has_responded: AtomicBool,
    has_only_listened: AtomicBool,
}

impl Dialogue {
    /// Records that an endpoint has sent its first bytes on a connection.
    pub fn responded(&self) {
        set(&self.has_responded);
    }

    /// Records a connection that has ended in good order, on which only the client has sent bytes.
    pub fn only_listened(&self) {
        set(&self.has_only_listened);
    }

    /// True if the service has taken whole messages without ever responding, so that no client can be waiting for a response.
    pub fn is_one_way(&self) -> bool {
        self.has_only_listened.load(Ordering::Relaxed) && !self.has_responded.load(Ordering::Relaxed)
    }
}

/// Writes only once, because all workers share the value.
fn set(flag: &AtomicBool) {
    if !flag.load(Ordering::Relaxed) {
        flag.store(true, Ordering::Relaxed);
    }
}
