//! Requests that wait because every endpoint refuses connections, as during a restart.
//!
//! [`bellwether_core::retry`] decides for how long, and [`bellwether_core::last_response`] which of them tries to connect.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bellwether_core::Moment;
use bellwether_core::panic::is_taken_out;

use super::{Cluster, ClusterState};

/// Largest number of requests that wait in one cluster.
const MOST_WAITING: u32 = 4096;

/// Place of a waiting request; dropping it frees the place.
#[derive(Debug)]
pub struct AwaitingReturn(Arc<ClusterState>);

impl Drop for AwaitingReturn {
    fn drop(&mut self) {
        // Ordering: Relaxed; a lone count.
        self.0.awaiting_return.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Cluster {
    /// Time at which the last of the refusing endpoints began to refuse; none if none does.
    pub fn refusing_since(&self) -> Option<Moment> {
        self.endpoints
            .iter()
            .filter(|endpoint| endpoint.weight > 0 && !is_taken_out(endpoint.state.availability()))
            .filter_map(|endpoint| endpoint.state.last_response.refusing_since())
            .max()
    }

    /// Takes a place among the waiting requests; none if there are too many.
    pub fn await_return(&self) -> Option<AwaitingReturn> {
        // Ordering: Relaxed, as above.
        let before = self.state.awaiting_return.fetch_add(1, Ordering::Relaxed);
        Some(AwaitingReturn(Arc::clone(&self.state))).filter(|_| before < MOST_WAITING)
    }
}
