//! The limit on the memory of all statements that wait for a primary or for a pooled connection.

use std::sync::atomic::{AtomicUsize, Ordering};

use bellwether_postgres::Report;

const MAX_BYTES: usize = 64 << 20;
/// A statement of this size costs no more than its session does. Not counting it keeps the shared counter off the usual path.
const SMALL: usize = 4096;

static TOTAL: AtomicUsize = AtomicUsize::new(0);

pub(super) const FULL: Report = Report::fixed(
    "53300",
    "too many large statements are waiting for a connection",
    "The proxy keeps at most 64 MiB of them. Nothing has been executed, so try again.",
);

/// One session's part of the total.
#[derive(Default)]
pub(super) struct Backlog(usize);

impl Backlog {
    /// Records how many of the session's bytes wait. False if there is no room for them, and then none are counted.
    pub(super) fn set(&mut self, bytes: usize) -> bool {
        let bytes = if bytes > SMALL { bytes } else { 0 };
        let before = std::mem::replace(&mut self.0, bytes);
        if bytes < before {
            TOTAL.fetch_sub(before - bytes, Ordering::Relaxed);
        } else if bytes > before
            && TOTAL.fetch_add(bytes - before, Ordering::Relaxed) + bytes - before > MAX_BYTES
        {
            self.set(0);
            return false;
        }
        true
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_statements_are_refused_until_others_have_left() {
        let (mut first, mut second) = (Backlog::default(), Backlog::default());
        assert!(first.set(MAX_BYTES));
        assert!(second.set(SMALL) && !second.set(SMALL + 1));
        drop(first);
        assert!(second.set(MAX_BYTES));
    }
}
