//! Tells a request that waits for its turn at the client from one that has stalled.
//!
//! A browser sends nothing on a stream while one of higher priority has bytes to send. Such a stream is open even before its first
//! byte, as soon as a later one is (RFC 9000 §3.2).

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// Bytes per second from which a client counts as busy.
const BUSY: u128 = 1000;

/// One request's view of what its connection delivers. Only whole heads and content count, so that unfinished heads cannot keep each
/// other open.
#[derive(Debug)]
pub(super) struct Uplink {
    delivered: Rc<Cell<u64>>,
    /// Value of `delivered` when the present wait began.
    before: u64,
}

impl Uplink {
    pub(super) fn new(delivered: &Rc<Cell<u64>>) -> Self {
        Self {
            delivered: Rc::clone(delivered),
            before: delivered.get(),
        }
    }

    /// Counts bytes of this request.
    pub(super) fn deliver(&mut self, bytes: usize) {
        self.before = self.delivered.get() + bytes as u64;
        self.delivered.set(self.before);
    }

    /// Begins another wait. True if the client was busy with other requests during the last one.
    pub(super) fn renew_wait(&mut self, waited: Duration) -> bool {
        let of_others = self.delivered.get() - self.before;
        self.before = self.delivered.get();
        u128::from(of_others) > BUSY * waited.as_millis() / 1000
    }
}
