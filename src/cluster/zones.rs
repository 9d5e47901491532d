//! The zones of a cluster's endpoints: draining them, and counting the bytes that cross them.
//!
//! An endpoint in a drained zone is out of rotation, but not [taken out](bellwether_core::panic::is_taken_out). A drain can therefore
//! never be the reason for an outage: the endpoint still gets the writes if it is the leader, and other requests while no other works.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bellwether_core::arbiter::OpinionSource;
use bellwether_core::balance::ZoneComparison;
use bellwether_telemetry::{Direction, WorkerId};

use crate::{Ask, Cluster, ClusterState, Endpoint};

impl Endpoint {
    /// True if its zone is one of these.
    pub fn is_in(&self, zones: &[&str]) -> bool {
        self.zone.as_deref().is_some_and(|zone| zones.contains(&zone))
    }

    /// True while it is out of rotation because its zone is drained.
    pub fn is_in_drained_zone(&self) -> bool {
        self.weight > 0 && self.state.availability().is_drained_by(OpinionSource::Discovery)
    }
}

impl ClusterState {
    /// The comparison of near and far endpoints, created at the first call.
    pub fn zone_comparison(&self) -> Arc<ZoneComparison> {
        Arc::clone(self.zones.get_or_init(Arc::default))
    }
}

impl Cluster {
    /// The endpoints that would take over if these zones were drained, along with those of `drain_zones`. Backups are not among them,
    /// because a drain must not move writes to other data.
    pub fn endpoints_outside<'a>(&'a self, zones: &'a [String]) -> impl Iterator<Item = &'a Endpoint> {
        let zones = self.with_configured(zones);
        let weighted = self.endpoints.iter().filter(|endpoint| endpoint.weight > 0);
        let first = weighted.clone().map(|endpoint| endpoint.priority).min();
        weighted.filter(move |endpoint| Some(endpoint.priority) == first && !endpoint.is_in(&zones))
    }

    fn with_configured<'a>(&'a self, zones: &'a [String]) -> Vec<&'a str> {
        let all = zones.iter().chain(&self.settings.drained_zones);
        all.map(String::as_str).collect()
    }

    /// The ordered and the configured zones, or none if that would leave the cluster without endpoints. Notes which of the two it is.
    pub(super) fn zones_to_drain<'a>(&'a self, ordered: &'a [String]) -> Vec<&'a str> {
        let zones = self.with_configured(ordered);
        let is_refused = self
            .endpoints
            .iter()
            .any(|endpoint| endpoint.weight > 0 && endpoint.is_in(&zones))
            && self.endpoints_outside(ordered).next().is_none();
        // Ordering: Relaxed; for display.
        self.state.refuses_zone_drain.store(is_refused, Ordering::Relaxed);
        if is_refused {
            self.metrics.activity().touch();
            return Vec::new();
        }
        zones
    }

    /// True if the endpoint is in a drained zone, and the request could go to another that is in rotation and accepts connections.
    /// An error there is no reason to disregard the operator, not even for a retry.
    pub(super) fn is_kept_drained(&self, index: usize, ask: &Ask<'_>) -> bool {
        let serves = |(other, endpoint): (usize, &Endpoint)| ask.admits(other) && endpoint.is_serving();
        self.endpoints[index].is_in_drained_zone() && self.endpoints.iter().enumerate().any(serves)
    }

    /// True while it uses zones that should be drained, because it has no endpoints elsewhere.
    pub fn refuses_zone_drain(&self) -> bool {
        // Ordering: Relaxed; for display.
        self.state.refuses_zone_drain.load(Ordering::Relaxed)
    }

    /// Counts bytes that were exchanged with an endpoint, if it is known whether they cross zones.
    #[inline]
    pub fn count_zone_bytes(&self, index: usize, worker: WorkerId, direction: Direction, bytes: u64) {
        if let Some(locality) = self.endpoints.get(index).and_then(|endpoint| endpoint.locality) {
            self.metrics.zone_bytes(worker, locality, direction, bytes);
        }
    }
}
