//! What is learned about a route, which outlives a snapshot.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, LazyLock, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use bellwether_cluster::EndpointState;
use bellwether_core::Moment;
use bellwether_core::breaker::{self, Breaker, BreakerPair};
use bellwether_core::buckets::Buckets;
use bellwether_core::budget::{self, Budget};
use bellwether_core::hedge::Hedge;
use bellwether_core::limit::{PlaceOwner, Places, Seat, Unseated};
use bellwether_core::status::{Culprits, RecentHarm};
use bellwether_core::versioned::VersionedState;

/// Learned state of a route, which outlives a snapshot.
#[derive(Debug, Default)]
pub struct RouteState {
    pub(super) places: LazyLock<Box<Places>>,
    pub(super) unseated: Unseated,
    bulkhead: LazyLock<Box<bellwether_core::bulkhead::Bulkhead>>,
    /// Circuit breakers of the route.
    pub breakers: BreakerPair,
    /// Budget for refusing requests because their deadline has expired.
    deadlines: OnceLock<Arc<Budget>>,
    hedge: OnceLock<Box<Hedge>>,
    harm: RecentHarm,
    /// The clusters at which its requests have failed lately, if it has several.
    pub culprits: Culprits,
    /// None for the routes that the proxy makes for its own requests.
    cache: Option<crate::cache::RouteCache>,
    /// Circuit breakers of endpoints that belong to this route alone, by the ID of the endpoint.
    of_endpoints: Mutex<HashMap<u64, WeakEndpointBreakers>>,
    /// Buckets of rate limits, by the name of the limit.
    buckets: Mutex<BTreeMap<Arc<str>, Arc<Buckets>>>,
}

/// Circuit breakers of an endpoint, for as long as the endpoint is in use elsewhere.
type WeakEndpointBreakers = (Weak<EndpointState>, VersionedState<Breaker>);

/// Limit for refusals because of an expired deadline: a fifth of the requests that have a deadline. A client with a wrong
/// clock can then not make a service unreachable.
pub const EXPIRED: budget::BudgetSettings = budget::BudgetSettings {
    share: 0.2,
    per_second: 0,
    window: Duration::from_secs(10),
};

impl RouteState {
    pub(crate) fn with_cache(store: &Arc<bellwether_cache::Store>) -> Self {
        Self {
            cache: Some(crate::cache::RouteCache::new(Arc::clone(store))),
            ..Self::default()
        }
    }

    /// The response cache.
    pub const fn cache(&self) -> Option<&crate::cache::RouteCache> {
        self.cache.as_ref()
    }

    /// The requests that wait for their responses under the route's `max_in_flight`.
    pub fn bulkhead(&self) -> &bellwether_core::bulkhead::Bulkhead {
        &self.bulkhead
    }

    /// Harm that its clients have met lately.
    pub const fn harm(&self) -> &RecentHarm {
        &self.harm
    }

    /// Response times of first attempts, and the budget for copies.
    pub fn hedge(&self) -> &Hedge {
        self.hedge.get_or_init(Box::default)
    }

    /// Budget for refusing requests because their deadline has expired, to be used with [`EXPIRED`].
    pub fn deadlines(&self) -> &Arc<Budget> {
        self.deadlines
            .get_or_init(|| Arc::new(Budget::new(EXPIRED.window)))
    }

    /// Circuit breaker of an endpoint for this route alone.
    pub fn breaker_of(
        &self,
        endpoint: &Arc<EndpointState>,
        settings: &breaker::BreakerSettings,
        now: Moment,
    ) -> Arc<Breaker> {
        let mut known = self.of_endpoints.lock();
        // Only before the table grows, because this is called for every endpoint.
        if known.len() == known.capacity() {
            known.retain(|_, (endpoint, _)| endpoint.strong_count() > 0);
        }
        let (_, versioned) = known
            .entry(endpoint.id)
            .or_insert_with(|| (Arc::downgrade(endpoint), VersionedState::default()));
        versioned.breaker(settings, now)
    }

    /// The buckets of a rate limit of the route.
    pub(crate) fn buckets(&self, name: &Arc<str>) -> Arc<Buckets> {
        let mut known = self.buckets.lock();
        Arc::clone(known.entry(Arc::clone(name)).or_default())
    }

    /// Circuit breakers of endpoints that belong to this route alone, by the ID of the endpoint.
    pub(crate) fn breakers_of_endpoints(&self) -> Vec<(u64, Arc<Breaker>)> {
        let known = self.of_endpoints.lock();
        let breakers = known
            .iter()
            .filter_map(|(id, (_, versioned))| Some((*id, versioned.last()?)));
        breakers.collect()
    }

    /// Restores the circuit breaker of an endpoint from another process.
    pub(crate) fn restore_breaker_of(&self, endpoint: &Arc<EndpointState>, breaker: Breaker) {
        let versioned = VersionedState::default();
        versioned.put(breaker);
        let kept = (Arc::downgrade(endpoint), versioned);
        self.of_endpoints.lock().insert(endpoint.id, kept);
    }
}

/// Place of a request under the limit of a route. Dropping it returns the place.
pub type RouteSeat = Seat<Arc<RouteState>>;

impl PlaceOwner for RouteState {
    fn places(&self) -> &Places {
        &self.places
    }
}
