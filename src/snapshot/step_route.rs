//! The route of a request that a transaction sends.
//!
//! Such a request takes the path of every other one, so it has load balancing, leaders, TLS, limits, metrics and a log line.
//! It gets a snapshot of its own, with one route and one cluster. That snapshot is made from the record, because the
//! configuration may no longer have the step; and no client can reach a route in it.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::retry::{PerTry, RetryOn, RetryPolicy};
use bellwether_core::shed::Priority;
use bellwether_core::turn::BodyRate;

use super::{
    Action, Breakers, ClusterId, Direction, FailureWhen, Listener, Retry, RetryMethods, Route, RouteState,
    Snapshot, Target,
};
use bellwether_message::edits::HeaderEdits;
use bellwether_message::forwarded::TrustedProxies;
use bellwether_message::operation::{Operation, Rules};
use bellwether_message::repeatable::IDEMPOTENCY_KEY;
use bellwether_message::reply::Detail;
use bellwether_net::Address;
use bellwether_route::{MatchSettings, PathMatch, RouteTable};
use bellwether_telemetry::{ListenerMetrics, Recorder};

/// Parts that the routes of all steps have in common.
#[derive(Debug)]
pub struct StepRoutes {
    /// Listener without a socket, on which the requests of steps arrive.
    pub listener: Arc<Listener>,
    recorder: Arc<Recorder>,
    failure_when: FailureWhen,
    edits: HeaderEdits,
    state: Arc<RouteState>,
}

impl Listener {
    /// Creates a listener for requests of the proxy itself, which all take the route with this index. `metrics` can be those
    /// of any listener: they count connections, and this one has none.
    pub fn internal(name: &str, route: u32, metrics: Arc<ListenerMetrics>) -> Option<Self> {
        Some(Self {
            name: name.into(),
            address: Address::Unix(std::path::PathBuf::new()),
            direction: Direction::Outbound,
            tcp: None,
            capture: None,
            http1: None,
            http2: None,
            tls: None,
            handshake_timeout: Duration::ZERO,
            proxy_protocol: None,
            // The proxy itself writes these requests, in the name of the client's address.
            trusted: TrustedProxies::new(["0.0.0.0/0".parse().ok()?, "::/0".parse().ok()?]),
            max_connections: None,
            max_connections_per_ip: None,
            max_body: None,
            merge_slashes: false,
            body_idle: None,
            body_rate: BodyRate::Off,
            detail: Detail::Minimal,
            access_log: true,
            table: RouteTable::new(vec![MatchSettings::default()]).ok()?,
            routes: [route].into(),
            metrics,
        })
    }
}

impl StepRoutes {
    pub fn new(
        recorder: Arc<Recorder>,
        metrics: Arc<ListenerMetrics>,
        failure_when: FailureWhen,
    ) -> Option<Self> {
        let listener = Listener::internal("(transactions)", 0, metrics)?;
        let none: [(&str, &str); 0] = [];
        Some(Self {
            listener: Arc::new(listener),
            recorder,
            failure_when,
            // Both would describe the listener above, and not the client's connection.
            edits: HeaderEdits::compile(none, none, ["x-forwarded-proto", "x-forwarded-port"]).ok()?,
            state: Arc::default(),
        })
    }

    /// Creates the route of one request. It has no circuit breaker, and retries only what no endpoint has seen: all other
    /// repetitions are decided by the transaction.
    pub fn route(&self, name: &str, timeout: Duration, priority: Priority) -> Route {
        let policy = RetryPolicy {
            num_retries: 1,
            on: RetryOn {
                connect_failure: true,
                refused_stream: true,
                ..RetryOn::default()
            },
            per_try: PerTry::Off,
            backoff_base: Duration::ZERO,
            backoff_max: Duration::ZERO,
            retry_after_max: Duration::ZERO,
        };
        Route {
            name: name.into(),
            path: PathMatch::Any,
            action: Action::Forward(Target::Cluster(ClusterId(0))),
            edge: None,
            rewrite: None,
            mirror: None,
            request_headers: self.edits.clone(),
            response_headers: HeaderEdits::default(),
            timeout: Some(timeout),
            timeout_grpc: Some(timeout),
            idle_timeout: None,
            idle_timeout_stream: None,
            max_duration: Some(timeout + BODY_GRACE),
            // Every step goes to the leader, if there is one.
            operation: Arc::new(Rules {
                fixed: Some(Operation::Write),
                ..Rules::default()
            }),
            consistency: Default::default(),
            session: None,
            ack: None,
            retry: Some(Arc::new(Retry {
                policy,
                methods: RetryMethods::These(Vec::new()),
                idempotency_key: IDEMPOTENCY_KEY,
                max_body: usize::MAX,
            })),
            hedge: None,
            failure_when: self.failure_when.clone(),
            breakers: Breakers::Off,
            fallback: None,
            fault: None,
            priority,
            rate_limits: Box::default(),
            shared_limits: None,
            max_in_flight: None,
            state: Arc::clone(&self.state),
            metrics: self.recorder.route(name),
        }
    }
}

impl Snapshot {
    /// Creates a snapshot with only this route and this cluster. If the cluster is gone, requests end with `no_upstream`.
    #[must_use]
    pub fn for_step(&self, route: Route, cluster: &str) -> Self {
        let cluster = self.cluster_named(cluster);
        Self {
            mask: Arc::clone(&self.mask),
            generation: self.generation,
            hash: Arc::clone(&self.hash),
            listeners: Box::default(),
            routes: [Arc::new(route)].into(),
            origins: Arc::default(),
            clusters: cluster.into_iter().cloned().collect(),
            cluster_ids: super::ids_by_name(cluster.iter().map(|cluster| Arc::clone(&cluster.name))),
            overload: self.overload,
            fleet: None,
            replication: None,
            raft: None,
            transactions: None,
            session_keys: Arc::clone(&self.session_keys),
            unrouted: Arc::clone(&self.unrouted),
            tracing: self.tracing.clone(),
            access_log: self.access_log.clone(),
            access_fields: Arc::clone(&self.access_fields),
        }
    }
}

/// Time for a response body beyond the timeout, so that a missing response head is reported as a timeout of the service.
const BODY_GRACE: Duration = Duration::from_millis(100);
