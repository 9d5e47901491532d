//! Tells periodic tasks which routes and clusters have been used, so that they need not look at the others.
//!
//! Each handle counts the rounds since its last use, and rests after [`RESTING`] of them. The first use after that puts it on a
//! list. A request pays one load for this; only the first one of a round writes, and only the one that ends a rest takes a lock.

use std::sync::atomic::{AtomicU8, Ordering};

use parking_lot::Mutex;

use super::handles::{ClusterMetrics, RouteMetrics};

/// A use can coincide with the end of a round, so whole rounds have to follow in which its effects are seen.
const RESTING: u8 = 3;

/// The recent use of one route or cluster.
#[derive(Debug, Clone, Copy)]
pub struct HandleActivity<'a> {
    // Ordering: Relaxed; the count publishes nothing, and whoever changes it from `RESTING` sees that by the swap.
    quiet_rounds: &'a AtomicU8,
    woken: &'a Mutex<Vec<usize>>,
}

impl HandleActivity<'_> {
    /// A number that no other handle has while this one exists.
    pub fn id(self) -> usize {
        std::ptr::from_ref(self.quiet_rounds).addr()
    }

    /// Records a use or a change of state.
    #[inline]
    pub fn touch(self) {
        if self.quiet_rounds.load(Ordering::Relaxed) != 0 {
            self.wake();
        }
    }

    #[cold]
    fn wake(self) {
        if self.quiet_rounds.swap(0, Ordering::Relaxed) == RESTING {
            self.woken.lock().push(self.id());
        }
    }

    /// Counts the end of a round.
    pub fn age(self) {
        let older = |rounds| (rounds < RESTING).then_some(rounds + 1);
        // The update is declined for a handle that rests already.
        _ = self
            .quiet_rounds
            .try_update(Ordering::Relaxed, Ordering::Relaxed, older);
    }

    /// True if the next use will be reported by [`Self::take_woken`].
    pub fn is_resting(self) -> bool {
        self.quiet_rounds.load(Ordering::Relaxed) == RESTING
    }

    /// The IDs of all handles of the same recorder whose rest has ended since the previous call.
    pub fn take_woken(self) -> Vec<usize> {
        std::mem::take(&mut self.woken.lock())
    }
}

impl RouteMetrics {
    /// The recent use of the route.
    #[inline]
    pub fn activity(&self) -> HandleActivity<'_> {
        HandleActivity {
            quiet_rounds: &self.quiet_rounds,
            woken: &self.cells.layout().woken,
        }
    }
}

impl ClusterMetrics {
    /// The recent use of the cluster.
    #[inline]
    pub fn activity(&self) -> HandleActivity<'_> {
        HandleActivity {
            quiet_rounds: &self.quiet_rounds,
            woken: &self.cells.layout().woken,
        }
    }
}
