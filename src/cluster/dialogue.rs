//! Whether the service behind TCP connections responds to its clients, or only listens, as a log collector does.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bellwether_core::Moment;
use parking_lot::Mutex;

/// What a cluster's connections have shown. Ordering: Relaxed throughout; lone values that only ever grow.
#[derive(Debug, Default)]
pub struct Dialogue {
    has_responded: AtomicBool,
    has_only_listened: AtomicBool,
    /// Time in nanoseconds at which the newest connection was opened whose client has got a response.
    newest_answered: AtomicU64,
    /// Times at which the connections of the [`WaitingMessage`]s were opened, each with a number that makes it unique.
    waiting: Arc<Mutex<BTreeSet<(Moment, u64)>>>,
    messages: AtomicU64,
}

/// A message that waits for the service's return, and whose client has closed. Newer connections let it go first until it is dropped.
#[derive(Debug)]
pub struct WaitingMessage {
    waiting: Arc<Mutex<BTreeSet<(Moment, u64)>>>,
    key: (Moment, u64),
}

impl Drop for WaitingMessage {
    fn drop(&mut self) {
        self.waiting.lock().remove(&self.key);
    }
}

impl Dialogue {
    /// Records that an endpoint has sent its first bytes on a connection, which was `opened` then unless its client has already left.
    pub fn responded(&self, opened: Option<Moment>) {
        set(&self.has_responded);
        if let Some(opened) = opened {
            self.newest_answered
                .fetch_max(opened.as_nanos(), Ordering::Relaxed);
        }
    }

    /// True if a newer connection has got a response, which may have acknowledged a write that older data would undo.
    pub fn has_overtaken(&self, opened: Moment) -> bool {
        self.newest_answered.load(Ordering::Relaxed) > opened.as_nanos()
    }

    /// Records that the message of a connection which was `opened` then waits for the service's return.
    pub fn line_up(&self, opened: Moment) -> WaitingMessage {
        let key = (opened, self.messages.fetch_add(1, Ordering::Relaxed));
        self.waiting.lock().insert(key);
        WaitingMessage {
            waiting: Arc::clone(&self.waiting),
            key,
        }
    }

    /// True if a message is on its way whose connection was opened during this time.
    pub fn has_message_from(&self, time: Range<Moment>) -> bool {
        self.messages.load(Ordering::Relaxed) > 0
            && (self.waiting.lock().range((time.start, 0)..).next())
                .is_some_and(|(opened, _)| *opened < time.end)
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
