//! Circuit breakers of routes, and the requests that each of them controls.
//!
//! In a cluster with a leader, reads and writes fail for different reasons: the loss of the leader must not stop reads
//! from replicas, and successful reads must not hide that writes fail. So reads and writes have separate breakers there,
//! and the breaker of writes tries again as soon as another member leads.

use bellwether_core::Moment;

use super::{ClusterId, Snapshot};
use bellwether_cluster::active_breaker::ActiveBreaker;
use bellwether_message::operation::Operation;
use bellwether_telemetry::{Events, WorkerId};

/// Circuit breakers for requests to a route or a cluster.
#[derive(Debug, Clone)]
pub struct Guards {
    /// Breaker of writes, and also of reads if they have none of their own.
    pub writes: ActiveBreaker,
    /// Breaker of reads in a cluster with a leader.
    pub reads: Option<Box<ActiveBreaker>>,
}

impl Guards {
    /// Breaker for requests with this operation.
    pub fn of(&self, operation: Operation) -> &ActiveBreaker {
        match (operation, &self.reads) {
            (Operation::Read, Some(reads)) => reads,
            (Operation::Read, None) | (Operation::Write, _) => &self.writes,
        }
    }

    fn iter(&self) -> impl Iterator<Item = &ActiveBreaker> {
        std::iter::once(&self.writes).chain(self.reads.as_deref())
    }
}

/// Circuit breakers of one route.
#[derive(Debug, Clone, Default)]
pub enum Breakers {
    /// No breaker.
    #[default]
    Off,
    /// A single breaker for the route.
    Route(Guards),
    /// A breaker for each cluster to which the route can lead, shared with other routes to that cluster.
    Cluster(Box<[(ClusterId, Guards)]>),
    /// A breaker for each endpoint, shared with other routes. The number is its index in
    /// [`Cluster::guards`](bellwether_cluster::Cluster::guards).
    Endpoint(Box<[(ClusterId, usize)]>),
    /// A breaker for each endpoint, for this route alone.
    RouteEndpoint(Box<[(ClusterId, usize)]>),
}

impl Breakers {
    /// Breakers for requests to this cluster.
    pub fn toward(&self, cluster: ClusterId) -> Option<&Guards> {
        match self {
            Self::Off | Self::Endpoint(_) | Self::RouteEndpoint(_) => None,
            Self::Route(guards) => Some(guards),
            Self::Cluster(guards) => {
                let (_, guards) = guards.iter().find(|(id, _)| *id == cluster)?;
                Some(guards)
            }
        }
    }

    /// Index of the breaker that each endpoint of this cluster has for this route.
    pub fn at_endpoints(&self, cluster: ClusterId) -> Option<usize> {
        let (_, place) = self.places().iter().find(|(id, _)| *id == cluster)?;
        Some(*place)
    }

    /// Breakers for requests to the cluster of a fallback. The breaker of the route is not asked again.
    pub fn toward_fallback(&self, cluster: ClusterId) -> Option<&Guards> {
        match self {
            Self::Off | Self::Route(_) | Self::Endpoint(_) | Self::RouteEndpoint(_) => None,
            Self::Cluster(_) => self.toward(cluster),
        }
    }

    /// Indices of the endpoints' breakers, by cluster.
    pub fn places(&self) -> &[(ClusterId, usize)] {
        match self {
            Self::Off | Self::Route(_) | Self::Cluster(_) => &[],
            Self::Endpoint(places) | Self::RouteEndpoint(places) => places,
        }
    }

    /// Name of the scope that each breaker controls.
    pub const fn scope(&self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Route(_) => "route",
            Self::Cluster(_) => "cluster",
            Self::Endpoint(_) => "endpoint",
            Self::RouteEndpoint(_) => "route_endpoint",
        }
    }

    /// All breakers of the route and its clusters. The breakers of endpoints belong to their clusters.
    pub fn iter(&self) -> impl Iterator<Item = &ActiveBreaker> {
        let (one, more): (_, &[(ClusterId, Guards)]) = match self {
            Self::Off | Self::Endpoint(_) | Self::RouteEndpoint(_) => (None, &[]),
            Self::Route(guards) => (Some(guards), &[]),
            Self::Cluster(guards) => (None, guards),
        };
        let all = one.into_iter().chain(more.iter().map(|(_, guards)| guards));
        all.flat_map(Guards::iter)
    }
}

impl Snapshot {
    /// Lets the breakers of writes test a cluster at once, because it has a new leader. Otherwise requests would be
    /// refused after the end of the failover.
    pub fn invite_writes(&self, cluster: &str, worker: WorkerId, events: &Events, now: Moment) {
        let Some(&id) = self.cluster_ids.get(cluster) else {
            return;
        };
        for route in self
            .routes
            .iter()
            .filter(|route| route.action.clusters().contains(&id))
        {
            if let Some(guards) = route.breakers.toward(id)
                && let Some(change) = guards.writes.breaker.sign_of_life(now)
            {
                guards.writes.changed(worker, events, self.generation, &change);
            }
        }
    }
}
