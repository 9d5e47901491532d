//! Metrics of a cluster whose writes the proxy copies to every endpoint.

use std::sync::Arc;

use bellwether_consistency::copies::{CopyStatus, DeliveryResult};

/// Values of the label `result`.
pub(crate) const COPY_RESULTS: [&str; 4] = ["applied", "refused", "failed", "dropped"];

/// State of the queues. One task writes it, once per batch of results.
#[derive(Debug, Default)]
pub struct CopyMetrics {
    /// State of each endpoint; nothing is exported without one.
    pub endpoints: Vec<(Arc<str>, CopyStatus)>,
    pub(crate) results: [u64; COPY_RESULTS.len()],
}

impl CopyMetrics {
    /// Counts a try.
    pub const fn delivered(&mut self, result: DeliveryResult) {
        self.results[match result {
            DeliveryResult::Applied => 0,
            DeliveryResult::Refused | DeliveryResult::Redirected => 1,
            DeliveryResult::Failed
            | DeliveryResult::Unavailable
            | DeliveryResult::InDoubt
            | DeliveryResult::Abandoned => 2,
        }] += 1;
    }

    /// Counts copies that were given up.
    pub const fn dropped(&mut self, copies: u64) {
        self.results[3] += copies;
    }
}
