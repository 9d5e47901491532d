//! The size of a cluster's limit, as its [bulkhead](bellwether_core::bulkhead) and its fair queue see it.

use bellwether_core::bulkhead::{Bulkhead, is_far_below};
use bellwether_core::operation::OperationId;
use bellwether_core::{Mode, Moment};

use crate::{Cluster, ClusterState};

/// Number of endpoints whose load shows whether a limit for each endpoint is near.
const SAMPLE: usize = 8;

impl ClusterState {
    /// The requests that wait for their responses under a configured limit.
    pub fn bulkhead(&self) -> &Bulkhead {
        &self.bulkhead
    }
}

impl Cluster {
    /// True if the operator has limited the work at the endpoints.
    #[inline]
    pub fn is_bounded(&self) -> bool {
        self.settings.max_in_flight.is_some() || self.settings.max_in_flight_per_endpoint.is_some()
    }

    /// True if a limit is near enough for it to matter who holds its slots.
    pub fn is_contended(&self) -> bool {
        let settings = &self.settings;
        let adaptive = self.adaptive_limit().filter(|(_, mode)| *mode == Mode::Enforce);
        let of_cluster = settings
            .max_in_flight
            .into_iter()
            .chain(adaptive.map(|(limit, _)| limit));
        let of_endpoint = settings
            .max_in_flight_per_endpoint
            .into_iter()
            .chain(settings.max_connections);
        (of_cluster.min()).is_some_and(|limit| !is_far_below(self.state.places.in_flight(), limit))
            || of_endpoint.min().is_some_and(|limit| {
                let mut sample = self.endpoints.iter().take(SAMPLE);
                sample.any(|endpoint| !is_far_below(endpoint.state.places.in_flight(), limit))
            })
    }

    /// True if an operation may not have another slot, because other operations need them.
    pub fn holds_back(&self, page: OperationId, now: Moment) -> bool {
        let slots = || {
            let of_endpoints = (self.settings.max_in_flight_per_endpoint)
                .map(|limit| limit.saturating_mul(self.serving_endpoints().max(1)));
            of_endpoints
                .into_iter()
                .chain(self.settings.max_in_flight)
                .min()
                .unwrap_or(u32::MAX)
        };
        self.is_bounded() && self.state.bulkhead.holds_back(page, slots, now)
    }

    /// Number of endpoints that get requests. Backup endpoints do not, so they add no workers.
    pub(crate) fn serving_endpoints(&self) -> u32 {
        let usable = self.endpoints.iter().filter(|endpoint| endpoint.is_usable());
        let first = usable.clone().map(|endpoint| endpoint.priority).min();
        let serving = usable.filter(|endpoint| Some(endpoint.priority) == first).count();
        u32::try_from(serving).unwrap_or(u32::MAX)
    }
}
