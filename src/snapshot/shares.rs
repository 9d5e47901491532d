//! `weighted_clusters` with more than weights: edits of headers for a cluster, or a status in its place.

use super::ClusterId;
use bellwether_message::direct_response::DirectResponse;
use bellwether_message::edits::HeaderEdits;
use bellwether_route::{HashKey, WeightedSplit};

/// Shares of a route's requests.
#[derive(Debug, PartialEq)]
pub struct Shares {
    /// Weights; the indices are those of `entries`.
    pub split: WeightedSplit,
    /// The shares; those of clusters come first.
    pub entries: Box<[Share]>,
    /// Clusters of the first entries.
    pub clusters: Box<[ClusterId]>,
    /// Keys that select the share; it is chosen at random without any.
    pub keys: Box<[HashKey]>,
}

/// Treatment of one share.
#[derive(Debug, PartialEq)]
pub enum Share {
    /// The requests go to a cluster.
    Cluster {
        /// The cluster.
        id: ClusterId,
        /// Edits of the request: those of the route, followed by those of the share.
        request_headers: HeaderEdits,
        /// Edits of the response, after those of the route.
        response_headers: HeaderEdits,
    },
    /// The proxy responds.
    Status(DirectResponse),
}
