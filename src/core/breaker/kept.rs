//! Breakers that outlive a snapshot, and are found again by the next one with the same or with other settings.

use std::sync::Arc;

use super::{Breaker, BreakerSettings};
use crate::moment::Moment;
use crate::versioned::VersionedState;

impl VersionedState<Breaker> {
    /// Breaker that fits the settings. A new one continues with the counts of the last one.
    pub fn breaker(&self, settings: &BreakerSettings, now: Moment) -> Arc<Breaker> {
        self.take(
            |breaker| breaker.fits(settings),
            |last| Breaker::after(last.map(|last| &**last), settings, now),
        )
    }
}

/// Breakers of a route or a cluster. With a leader, reads have one of their own, because they can succeed while writes
/// fail.
#[derive(Debug, Default)]
pub struct BreakerPair {
    /// Breakers of writes, and of reads too if these have none of their own.
    pub writes: VersionedState<Breaker>,
    /// Breakers of reads alone.
    pub reads: VersionedState<Breaker>,
}

impl BreakerPair {
    /// Latest breakers of writes and of reads, whatever their settings.
    #[must_use]
    pub fn last(&self) -> [Option<Arc<Breaker>>; 2] {
        [self.writes.last(), self.reads.last()]
    }

    /// Continues with the breakers of another process, for writes and for reads.
    pub fn restore(&self, [writes, reads]: [Option<Breaker>; 2]) {
        if let Some(breaker) = writes {
            self.writes.put(breaker);
        }
        if let Some(breaker) = reads {
            self.reads.put(breaker);
        }
    }
}
