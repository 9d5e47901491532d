//! Settings of a route: the actions for a request that it matched.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, LazyLock, OnceLock, Weak};
use std::time::Duration;

use bellwether_core::breaker::{self, Breaker, BreakerPair};
use bellwether_core::buckets::Buckets;
use bellwether_core::budget::{self, Budget};
use bellwether_core::hedge::{self, Hedge};
use bellwether_core::limit::{PlaceOwner, Places, RequestClass, Seat, Unseated};
use bellwether_core::retry::{PerTry, RetryOn, RetryPolicy};
use bellwether_core::shed::Priority;
use bellwether_core::status::RecentHarm;
use bellwether_core::versioned::VersionedState;
use bellwether_core::written::WrittenKeys;
use bellwether_core::{Moment, Reason};
use http::{HeaderName, Method, StatusCode};
use parking_lot::Mutex;

use super::edge::EdgeRules;
use super::shares::Share;
use super::transaction::TransactionRoute;
use super::{Breakers, ClusterId, FailureWhen, RateLimit, SharedLimits};
use bellwether_cluster::EndpointState;
use bellwether_cluster::group::sessions::SessionTerms;
use bellwether_message::direct_response::DirectResponse;
use bellwether_message::edits::HeaderEdits;
use bellwether_message::operation;
use bellwether_message::redirect::Redirect;
use bellwether_message::repeatable::IDEMPOTENCY_KEY;
use bellwether_message::rewrite::Rewrite;
use bellwether_route::{HashKey, PathMatch, WeightedSplit};
use bellwether_telemetry::{FallbackCause, RouteMetrics};

/// A compiled route.
#[derive(Debug)]
pub struct Route {
    /// Name in the configuration, or `route-N`.
    pub name: Arc<str>,
    /// Path condition of the route, needed to rewrite the matched prefix.
    pub path: PathMatch,
    /// Forward, redirect, or respond directly.
    pub action: Action,
    /// Access rules, CORS, compression and other edge settings; none if the route has none of them.
    pub edge: Option<Box<EdgeRules>>,
    /// Changes to the path and host that the service sees.
    pub rewrite: Option<Box<Rewrite>>,
    /// Copies of requests to other clusters.
    pub mirror: Box<[Mirror]>,
    /// Edits of request headers on the way to the service.
    pub request_headers: HeaderEdits,
    /// Edits of response headers on the way to the client.
    pub response_headers: HeaderEdits,
    /// Time limit for the response head, including all attempts.
    pub timeout: Option<Duration>,
    /// Time limit for the response head of gRPC calls.
    pub timeout_grpc: Option<Duration>,
    /// Time limit without a byte in either direction after the response has begun. Also limits how long a client may
    /// leave the response unread.
    pub idle_timeout: Option<Duration>,
    /// The same limit for exchanges without a known end: streams, gRPC, upgrades.
    pub idle_timeout_stream: Option<Duration>,
    /// Time limit for the whole exchange.
    pub max_duration: Option<Duration>,
    /// Rules that tell writes from reads.
    pub operation: Arc<operation::Rules>,
    /// Consistency of reads in a cluster with a leader.
    pub consistency: bellwether_core::group::ReadPolicy,
    /// Guarantees for sessions in a cluster with a leader, if this route or another one to the same cluster has them.
    pub session: Option<Arc<SessionTerms>>,
    /// Replicas that must have a write before the client gets the response; none if the leader's response is enough.
    pub ack: Option<WriteAck>,
    /// Settings of retries; none if they are off.
    pub retry: Option<Arc<Retry>>,
    /// Settings of hedging; none if it is off.
    pub hedge: Option<Box<HedgePlan>>,
    /// Rules that classify responses as failures.
    pub failure_when: FailureWhen,
    /// Circuit breakers for the route's requests.
    pub breakers: Breakers,
    /// Replacement for responses in case of a failure.
    pub fallback: Option<Box<Fallback>>,
    /// Injected faults.
    pub fault: Option<Box<Fault>>,
    /// Priority of the requests in an overload.
    pub priority: Priority,
    /// Rate limits, in the order in which they are checked.
    pub rate_limits: Box<[RateLimit]>,
    /// Rate limits that all proxies share; none if there are none.
    pub shared_limits: Option<Box<SharedLimits>>,
    /// Maximum number of requests in flight.
    pub max_in_flight: Option<u32>,
    /// False if the requests stay out of the access log.
    pub is_logged: bool,
    /// Learned state that outlives the snapshot.
    pub state: Arc<RouteState>,
    /// Metrics of the route.
    pub metrics: Arc<RouteMetrics>,
}

/// Action of a route.
#[derive(Debug)]
pub enum Action {
    /// Sends the request to a cluster.
    Forward(Target),
    /// Redirects the client.
    Redirect(Box<Redirect>),
    /// Responds without an endpoint.
    Direct(Box<DirectResponse>),
    /// Responds to HTTP-01 challenges of an ACME authority.
    AcmeChallenge(Arc<bellwether_net::tls::AcmeChallenges>),
    /// Runs a transaction.
    Transaction(Arc<TransactionRoute>),
}

/// Destination of a forwarded request.
#[derive(Debug)]
pub enum Target {
    /// A single cluster.
    Cluster(ClusterId),
    /// The original destination of a captured connection.
    Called,
    /// A cluster that the proxy replicates.
    Replicated(Arc<super::replication::ReplicatedRoute>),
    /// Some endpoints of such a cluster, for one request.
    Among(ClusterId, bellwether_core::group::Set),
    /// Several clusters, of which one is chosen by weight.
    Split {
        /// Weights; the indices are those of `clusters`.
        split: WeightedSplit,
        /// Clusters to choose from.
        clusters: Box<[ClusterId]>,
        /// Keys that select the cluster, so that equal values always lead to the same one; chosen at random without keys.
        keys: Box<[HashKey]>,
    },
    /// The same, with edits or a status for some shares. The route has `edge`, so its requests take the general path.
    Shares(Box<super::shares::Shares>),
}

impl Action {
    /// Clusters to which the action can forward.
    pub fn clusters(&self) -> &[ClusterId] {
        match self {
            Self::Forward(Target::Cluster(id) | Target::Among(id, _)) => std::slice::from_ref(id),
            Self::Forward(Target::Replicated(route)) => std::slice::from_ref(&route.cluster.id),
            Self::Forward(Target::Split { clusters, .. }) => clusters,
            Self::Forward(Target::Shares(shares)) => &shares.clusters,
            Self::Forward(Target::Called)
            | Self::Redirect(_)
            | Self::Direct(_)
            | Self::AcmeChallenge(_)
            | Self::Transaction(_) => &[],
        }
    }
}

/// Copies of requests whose responses are ignored.
#[derive(Debug, PartialEq)]
pub struct Mirror {
    /// Cluster that receives the copies.
    pub cluster: ClusterId,
    /// Share of requests that are copied, 0.0 to 1.0.
    pub share: f64,
}

/// Condition for passing on the response to a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteAck {
    /// Replicas that must have the write, besides the leader.
    pub copies: Copies,
    /// Time limit for the replication.
    pub within: Duration,
    /// True if the response becomes a 202 after the time limit; otherwise the request fails.
    pub accepts_late: bool,
}

/// Number of replicas that must have a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Copies {
    /// A fixed number.
    Number(usize),
    /// A majority of all members, including the leader.
    Majority,
    /// All members.
    All,
}

impl Copies {
    /// Number of replicas besides the leader, in a group with this many members.
    pub const fn of(self, members: usize) -> usize {
        match self {
            Self::Number(copies) => copies,
            Self::Majority => members / 2,
            Self::All => members.saturating_sub(1),
        }
    }
}

/// Settings of hedging: a copy of a slow request goes to another endpoint.
#[derive(Debug, Clone, PartialEq)]
pub struct HedgePlan {
    /// Time before the first copy.
    pub delay: hedge::Delay,
    /// Maximum number of copies per request.
    pub max_extra: u32,
    /// Contribution of each request to the budget for copies.
    pub share: hedge::HedgeShare,
    /// Methods of requests that may be copied.
    pub methods: RetryMethods,
}

/// Replacement for responses if a route fails.
#[derive(Debug, PartialEq)]
pub struct Fallback {
    /// Causes for which the fallback is used.
    pub when: Box<[FallbackCause]>,
    /// Single errors of the proxy for which it is used too.
    pub reasons: Box<[Reason]>,
    /// Cluster or response that is used instead.
    pub to: FallbackTo,
}

/// Destination of a fallback.
#[derive(Debug, PartialEq)]
pub enum FallbackTo {
    /// Another cluster.
    Cluster(ClusterId),
    /// A fixed response.
    Direct(Arc<DirectResponse>),
}

/// Injected faults. Shares are of requests, 0.0 to 1.0.
#[derive(Debug, PartialEq)]
pub struct Fault {
    /// Delay, and share of the requests that get it.
    pub delay: Option<(Duration, f64)>,
    /// Status of the response, and share of the requests that get it.
    pub abort: Option<(StatusCode, f64)>,
    /// Header that a request must have to get a fault; none for all requests.
    pub only_with: Option<HeaderName>,
}

/// Settings of retries.
#[derive(Debug, Clone, PartialEq)]
pub struct Retry {
    /// Rules that decide about a retry.
    pub policy: RetryPolicy,
    /// Methods of requests that may be repeated although an endpoint may have executed them.
    pub methods: RetryMethods,
    /// Header that marks a request as idempotent.
    pub idempotency_key: HeaderName,
    /// Maximum size in bytes of a body that is kept for a retry.
    pub max_body: usize,
}

impl Retry {
    /// One retry, without a pause.
    pub fn once(on: RetryOn, methods: RetryMethods, max_body: usize) -> Self {
        Self {
            policy: RetryPolicy {
                num_retries: 1,
                on,
                per_try: PerTry::Off,
                backoff_min: Duration::ZERO,
                backoff_base: Duration::ZERO,
                backoff_max: Duration::ZERO,
                retry_after_max: Duration::ZERO,
            },
            methods,
            idempotency_key: IDEMPOTENCY_KEY,
            max_body,
        }
    }
}

/// Methods of requests that may be repeated.
#[derive(Debug, Clone, PartialEq)]
pub enum RetryMethods {
    /// Idempotent methods according to RFC 9110 §9.2.2.
    Idempotent,
    /// All methods.
    All,
    /// The listed methods.
    These(Vec<Method>),
}

/// Learned state of a route, which outlives a snapshot.
#[derive(Debug, Default)]
pub struct RouteState {
    places: LazyLock<Box<Places>>,
    unseated: Unseated,
    bulkhead: LazyLock<Box<bellwether_core::bulkhead::Bulkhead>>,
    /// Circuit breakers of the route.
    pub breakers: BreakerPair,
    /// Budget for refusing requests because their deadline has expired.
    deadlines: OnceLock<Arc<Budget>>,
    hedge: OnceLock<Box<Hedge>>,
    harm: RecentHarm,
    /// None for the routes that the proxy makes for its own requests.
    cache: Option<super::cache::RouteCache>,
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
    pub(super) fn with_cache(store: &Arc<bellwether_cache::Store>) -> Self {
        Self {
            cache: Some(super::cache::RouteCache::new(Arc::clone(store))),
            ..Self::default()
        }
    }

    /// The response cache.
    pub const fn cache(&self) -> Option<&super::cache::RouteCache> {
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
    pub fn buckets(&self, name: &Arc<str>) -> Arc<Buckets> {
        let mut known = self.buckets.lock();
        Arc::clone(known.entry(Arc::clone(name)).or_default())
    }

    /// Circuit breakers of endpoints that belong to this route alone, by the ID of the endpoint.
    pub(super) fn breakers_of_endpoints(&self) -> Vec<(u64, Arc<Breaker>)> {
        let known = self.of_endpoints.lock();
        let breakers = known
            .iter()
            .filter_map(|(id, (_, versioned))| Some((*id, versioned.last()?)));
        breakers.collect()
    }

    /// Restores the circuit breaker of an endpoint from another process.
    pub(super) fn restore_breaker_of(&self, endpoint: &Arc<EndpointState>, breaker: Breaker) {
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

impl Route {
    /// Keys of its retries and its breaker that are written.
    #[must_use]
    #[inline]
    pub const fn written(&self) -> WrittenKeys {
        self.failure_when.written()
    }

    /// A route that only forwards, without limits of any kind. The proxy's own routes begin with it.
    pub fn forwarding(
        name: &str,
        target: Target,
        failure_when: FailureWhen,
        metrics: Arc<RouteMetrics>,
    ) -> Self {
        Self {
            name: name.into(),
            path: PathMatch::Any,
            action: Action::Forward(target),
            edge: None,
            rewrite: None,
            mirror: Box::default(),
            request_headers: HeaderEdits::default(),
            response_headers: HeaderEdits::default(),
            timeout: None,
            timeout_grpc: None,
            idle_timeout: None,
            idle_timeout_stream: None,
            max_duration: None,
            operation: Arc::default(),
            consistency: Default::default(),
            session: None,
            ack: None,
            retry: None,
            hedge: None,
            failure_when,
            breakers: Breakers::Off,
            fallback: None,
            fault: None,
            priority: Priority::Normal,
            rate_limits: Box::default(),
            shared_limits: None,
            max_in_flight: None,
            is_logged: true,
            state: Arc::default(),
            metrics,
        }
    }

    /// Target of a route that only forwards, and whose requests therefore take the lean path. Every field is named, so that
    /// the step of a new one cannot be skipped by mistake.
    #[inline]
    pub fn plain_target(&self) -> Option<&Target> {
        let Self {
            action,
            // These add a step.
            edge: None,
            shared_limits: None,
            fault: None,
            fallback: None,
            // Both paths apply these.
            name: _,
            path: _,
            rewrite: _,
            mirror: _,
            request_headers: _,
            response_headers: _,
            timeout: _,
            timeout_grpc: _,
            idle_timeout: _,
            idle_timeout_stream: _,
            max_duration: _,
            operation: _,
            consistency: _,
            session: _,
            ack: _,
            retry: _,
            hedge: _,
            failure_when: _,
            breakers: _,
            priority: _,
            rate_limits: _,
            max_in_flight: _,
            is_logged: _,
            state: _,
            metrics: _,
        } = self
        else {
            return None;
        };
        match action {
            Action::Forward(target) if !matches!(target, Target::Replicated(_)) => Some(target),
            _ => None,
        }
    }

    /// Takes a place under the limit of the route. The outer none means that the limit is full, the inner one that there
    /// is no limit.
    pub fn seat(&self, request_class: RequestClass, priority: Priority) -> Option<Option<RouteSeat>> {
        let Some(limit) = self.max_in_flight else {
            self.state.unseated.note();
            return Some(None);
        };
        // The metrics already count the request that is asking.
        let others = || self.metrics.in_flight().saturating_sub(1);
        let limit = self
            .state
            .unseated
            .leave_of(priority.share(limit), &self.state.places, others);
        Seat::take(Arc::clone(&self.state), request_class, limit).map(Some)
    }

    /// Edits of the requests of a share, by its index; those of the route for none.
    pub fn request_edits(&self, share: Option<usize>) -> &HeaderEdits {
        if let (Some(index), Action::Forward(Target::Shares(shares))) = (share, &self.action)
            && let Some(Share::Cluster { request_headers, .. }) = shares.entries.get(index)
        {
            return request_headers;
        }
        &self.request_headers
    }

    /// Cause under which the fallback serves a request that has failed for `reason`; none if it does not.
    pub fn fallback_cause(&self, reason: Reason) -> Option<FallbackCause> {
        let fallback = self.fallback.as_ref()?;
        let cause = FallbackCause::of(reason);
        if fallback.reasons.contains(&reason) {
            return Some(cause.unwrap_or(FallbackCause::Status));
        }
        cause.filter(|cause| fallback.when.contains(cause))
    }

    /// True if the fallback can send requests to another cluster.
    pub const fn falls_back_to_cluster(&self) -> bool {
        match &self.fallback {
            Some(fallback) => matches!(fallback.to, FallbackTo::Cluster(_)),
            None => false,
        }
    }
}
