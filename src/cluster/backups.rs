//! Backup endpoints: those with a higher priority number than an endpoint that serves.
//!
//! A read may go to a backup whenever the main endpoints have failed it. A write may not: the next read goes to a main endpoint
//! again, and would not find it.

use bellwether_consistency::group::Operation;
use bellwether_core::Moment;
use bellwether_core::breaker::AdmissionForecast;
use bellwether_core::last_response::Reachability;

use super::{Ask, Cluster, Endpoint};

impl Endpoint {
    /// True if the endpoint is in rotation and accepts connections.
    fn is_serving(&self) -> bool {
        self.is_usable() && self.state.last_response.reachability() == Reachability::Accepts
    }
}

impl Cluster {
    /// True if any endpoint is in rotation and accepts connections.
    pub fn is_serving(&self) -> bool {
        self.endpoints.iter().any(Endpoint::is_serving)
    }

    /// True if an endpoint with a lower priority number serves, and its breaker `guard` lets requests pass.
    #[inline]
    pub(super) fn is_outranked(&self, index: usize, guard: Option<usize>, now: Moment) -> bool {
        let priority = self.endpoints[index].priority;
        priority > 0
            && self.endpoints.iter().any(|main| {
                main.priority < priority
                    && main.is_serving()
                    && main.forecast(guard, now) == AdmissionForecast::Free
            })
    }

    /// True if an attempt may go to this endpoint at all. Where `among` names the endpoints, roles count and not priorities.
    #[inline]
    pub(super) fn allows(&self, index: usize, operation: Operation, ask: &Ask<'_>, now: Moment) -> bool {
        match ask.among {
            Some(_) => ask.admits(index),
            None => operation == Operation::Read || !self.is_outranked(index, ask.guard, now),
        }
    }
}
