//! Places under the concurrency limits of a cluster and of its endpoints.

use std::sync::Arc;

use bellwether_core::limit::{PlaceOwner, Places, Seat, Tunnel};

use super::Cluster;
use super::endpoint::EndpointState;
use super::state::ClusterState;

/// A place under the limit of a cluster, or of one of its endpoints.
pub type ClusterSeat = Seat<ClusterPlaces>;

/// Places of a cluster or of an endpoint. Requests wait for both in the queue of the cluster.
#[derive(Debug)]
pub struct ClusterPlaces {
    cluster: Arc<ClusterState>,
    endpoint: Option<Arc<EndpointState>>,
}

impl ClusterPlaces {
    /// Places of `endpoint`, or those of the cluster itself.
    pub(super) fn new(cluster: &Arc<ClusterState>, endpoint: Option<&Arc<EndpointState>>) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            endpoint: endpoint.cloned(),
        }
    }
}

impl PlaceOwner for ClusterPlaces {
    fn places(&self) -> &Places {
        match &self.endpoint {
            Some(endpoint) => &endpoint.places,
            None => &self.cluster.places,
        }
    }

    fn freed(&self) {
        self.cluster.gate.freed();
    }
}

impl Cluster {
    /// Counts an upgraded connection at the cluster and at an endpoint, in place of its seats.
    pub fn open_tunnel(&self, index: usize) -> [Tunnel<ClusterPlaces>; 2] {
        [None, Some(&self.endpoints[index].state)]
            .map(|endpoint| Tunnel::open(ClusterPlaces::new(&self.state, endpoint)))
    }
}
