//! The pinned sessions of one pool, and the room that the server has for replacing their connections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bellwether_postgres::Bond;
use parking_lot::Mutex;

/// Ordering: Relaxed; lone values.
pub(super) struct Pins {
    reasons: Mutex<BTreeMap<&'static str, usize>>,
    count: AtomicUsize,
    /// Connections that the server has free for it, and that other pools could give up.
    free: AtomicUsize,
    spare: AtomicUsize,
}

/// Counts one session until it is dropped.
pub(super) struct Pin {
    pub(super) bond: Bond,
    pins: Arc<Pins>,
}

const fn words(bond: Bond) -> &'static str {
    match bond {
        Bond::Temporary => "a temporary object",
        Bond::Lock => "an advisory lock",
        Bond::Cursor => "a cursor WITH HOLD",
        Bond::Prepared => "PREPARE",
        Bond::Listen => "LISTEN",
        Bond::Sequence => "currval",
        Bond::Unknown => "one of `pinning_extensions`, a setting with a computed name or an unread catalog",
    }
}

impl Pins {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            reasons: Mutex::default(),
            count: 0.into(),
            free: usize::MAX.into(),
            spare: 0.into(),
        })
    }

    pub(super) fn add(self: &Arc<Self>, bond: Bond) -> Pin {
        *self.reasons.lock().entry(words(bond)).or_default() += 1;
        self.count.fetch_add(1, Relaxed);
        Pin {
            bond,
            pins: Arc::clone(self),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.count.load(Relaxed)
    }

    /// The connections that could be opened in place of pinned ones, as far as that is known. A pool that `is_capped` has just been
    /// refused one.
    pub(super) fn room(&self, is_capped: bool) -> usize {
        let free = if is_capped { 0 } else { self.free.load(Relaxed) };
        free.saturating_add(self.spare.load(Relaxed))
    }

    pub(super) fn set_room(&self, free: i64, spare: usize) {
        self.free.store(free.try_into().unwrap_or(0), Relaxed);
        self.spare.store(spare, Relaxed);
    }

    /// Such as " (18 by LISTEN, 2 by an advisory lock)", or nothing.
    pub(super) fn describe(&self) -> String {
        let reasons = self.reasons.lock();
        let parts: Vec<_> = (reasons.iter().filter(|(_, count)| **count > 0))
            .map(|(reason, count)| format!("{count} by {reason}"))
            .collect();
        match parts.is_empty() {
            true => String::new(),
            false => format!(" ({})", parts.join(", ")),
        }
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        *self.pins.reasons.lock().entry(words(self.bond)).or_default() -= 1;
        self.pins.count.fetch_sub(1, Relaxed);
    }
}
