//! Settings of a route: the actions for a request that it matched.

mod action;
mod conditions;
mod fallback;
pub(crate) mod policy;
mod state;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderName;

pub use self::action::{Action, Mirror, Target};
use self::action::{action, mirror, rewrite};
use self::conditions::{close_other_spellings, matched_clients};
pub(crate) use self::conditions::{host_pattern, matches, pattern_of};
pub use self::fallback::{Fallback, FallbackCluster, FallbackPage, FallbackTriggers};
pub use self::policy::{Copies, Fault, HedgePlan, Retry, RetryMethods, WriteAck};
pub use self::state::{EXPIRED, RouteSeat, RouteState};
use crate::compile::workload::Workload;
use crate::compile::{CompileContext, meaning, operation, session};
use crate::edge::{self, EdgeRules};
use crate::shares::{self, Share};
use crate::unchanged::{Unchanged as _, compare};
use crate::{Breakers, FailureWhen, RateLimit, SharedLimits, guard};
use bellwether_cluster::group::sessions::SessionTerms;
use bellwether_config::check::{IdentityHeaders, empty_condition};
use bellwether_config::diagnostic::{SourceFiles, Span};
use bellwether_config::effective::{built_in_route, login_route};
use bellwether_config::listener::Direction;
use bellwether_config::policy::Policy;
use bellwether_config::units::{Auto, WordOr};
use bellwether_config::{Document, Sp, route as written};
use bellwether_core::limit::{RequestClass, Seat};
use bellwether_core::shed::Priority;
use bellwether_core::turn;
use bellwether_core::written::WrittenKeys;
use bellwether_message::edits::HeaderEdits;
use bellwether_message::rewrite::Rewrite;
use bellwether_route::{MatchSettings, PathMatch};
use bellwether_telemetry::RouteMetrics;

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
    pub operation: Arc<bellwether_message::operation::Rules>,
    /// Consistency of reads in a cluster with a leader.
    pub consistency: bellwether_consistency::group::ReadPolicy,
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
    /// The explicit keys of `retry`, `circuit_breaker` and `failure_when` that displace an automatic rule.
    pub written: WrittenKeys,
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

impl Route {
    /// A route that only forwards, without limits of any kind. The proxy's own routes begin with it.
    pub(crate) fn forwarding(
        name: &str,
        target: Target,
        failure_when: FailureWhen,
        written: WrittenKeys,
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
            written,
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

    /// Makes the route remove these identity headers from the requests of clients.
    pub(crate) fn remove_from_requests(&mut self, names: Box<[HeaderName]>) {
        if !names.is_empty() && matches!(self.action, Action::Forward(_) | Action::Transaction(_)) {
            self.edge.get_or_insert_default().forgeable = names;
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
            written: _,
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
}

compare!(Route {
    equal: name, path, rewrite, mirror, request_headers, response_headers, timeout, timeout_grpc, idle_timeout,
        idle_timeout_stream, max_duration, operation, consistency, ack, retry, hedge, failure_when, written, fallback,
        fault, priority, max_in_flight, is_logged;
    unchanged: action, edge, session, breakers, rate_limits, shared_limits, state, metrics;
});

/// A route and its conditions.
pub(crate) struct CompiledRoute {
    pub(crate) route: Arc<Route>,
    pub(crate) source: RouteSource,
    pub(crate) matches: MatchSettings,
    /// True if `match` or `allow` is written with a peer or a port, even an empty one, or if the route only restricts.
    pub(crate) holds_for_bytes: bool,
    /// Position in the file.
    pub(crate) origin: Box<str>,
}

/// Origin of a compiled route.
#[derive(Clone, Copy)]
pub(crate) enum RouteSource {
    /// Its index in the document; beyond the last for a built-in route.
    Document(usize),
    /// Its index in the running snapshot, whose listeners have its conditions.
    Running(u32),
}

/// All routes, by index; none for those with errors, and for those of other workloads.
pub(crate) fn all(cx: &mut CompileContext<'_>) -> Vec<Option<CompiledRoute>> {
    let document = cx.document;
    let policies = document.effective.policies.iter();
    let routes = document.config.routes.iter().zip(policies).enumerate();
    let running = cx.running.iter().flat_map(|running| running.routes.iter());
    let running: HashMap<&str, &Arc<Route>> = running.map(|route| (&*route.name, route)).collect();
    let identity_headers = IdentityHeaders::of(&document.config, &document.effective);
    let mut all: Vec<_> = routes
        .map(|(index, (route, policy))| {
            if !cx.workload.has(route) {
                return None;
            }
            let mut made = one(index, route, policy, cx)?;
            Arc::get_mut(&mut made.route)?.remove_from_requests(identity_headers.forgeable_on(route, policy));
            if let Some(before) = running.get(&*made.route.name)
                && Route::is_unchanged(&made.route, before)
            {
                made.route = Arc::clone(before);
            }
            Some(made)
        })
        .collect();
    // No listener with a socket has the routes to login services.
    for cluster in cx.login_clusters.clone() {
        all.push(to_login_service(all.len(), cluster, cx));
    }
    all
}

fn to_login_service(
    index: usize,
    cluster: &Sp<String>,
    cx: &mut CompileContext<'_>,
) -> Option<CompiledRoute> {
    let written = login_route(cluster, cx.out)?;
    let mut made = one(index, &written, &written.policy, cx)?;
    let route = Arc::get_mut(&mut made.route)?;
    route.edge.get_or_insert_default().is_to_login_service = true;
    // Each of its requests is a step of a user's request, which is logged and counted already.
    route.is_logged = false;
    route.metrics.hide_requests();
    Some(made)
}

/// Names of the clusters to which inbound listeners send their requests or bytes.
pub(crate) fn clusters_behind_inbound<'a>(
    document: &'a Document,
    workload: &Workload,
) -> impl Iterator<Item = &'a str> {
    let inbound = || {
        let listeners = document.config.listeners.iter();
        listeners.filter(|(_, listener)| listener.direction.value == Direction::Inbound)
    };
    let is_inbound = move |route: &written::Route| match &route.listeners {
        Some(names) => inbound().any(|(own, _)| names.iter().any(|name| name.value == own.value)),
        None => true,
    };
    let routes = document
        .config
        .routes
        .iter()
        .filter(move |route| workload.has(route) && is_inbound(route));
    let tcp = inbound().flat_map(|(_, listener)| listener.all_tcp());
    let of_routes = routes.flat_map(|route| route.cluster_names());
    (of_routes.chain(tcp.flat_map(|tcp| tcp.cluster_names()))).map(|name| name.as_str())
}

/// True if the listener has this route. A route without `listeners` belongs to all inbound ones, and one with an empty
/// condition to none, unless it closes: without it, a later route would open its paths.
pub(crate) fn is_attached(
    route: &written::Route,
    closes: bool,
    listener: &str,
    direction: Direction,
    sources: &SourceFiles,
) -> bool {
    if !closes && empty_condition(&route.matches, sources).is_some() {
        return false;
    }
    match &route.listeners {
        Some(names) => names.iter().any(|name| name.value == listener),
        None => direction == Direction::Inbound,
    }
}

/// A route that the setting at `at` adds. `defaults` do not apply to it, so no limit or login can block it.
pub(crate) fn built_in(
    name: &str,
    at: Span,
    matches: MatchSettings,
    action: Action,
    cx: &mut CompileContext<'_>,
) -> Option<CompiledRoute> {
    let written = built_in_route(name, at, cx.out)?;
    let mut made = one(cx.document.config.routes.len(), &written, &written.policy, cx)?;
    let own = Arc::get_mut(&mut made.route)?;
    own.path = matches.path.clone();
    own.action = action;
    Some(CompiledRoute { matches, ..made })
}

/// Name of a route, or `route-N`.
pub(crate) fn name(index: usize, route: &written::Route) -> Arc<str> {
    match &route.name {
        Some(name) => name.value.as_str().into(),
        None => format!("route-{}", index + 1).into(),
    }
}

fn one(
    index: usize,
    route: &Sp<written::Route>,
    policy: &Policy,
    cx: &mut CompileContext<'_>,
) -> Option<CompiledRoute> {
    let name = name(index, route);
    let matches = matches(&route.matches, policy.grpc_web.value, cx).map(|matches| MatchSettings {
        client_ip: matched_clients(route, cx),
        ..matches
    });
    let response_headers = policy::edits(policy.response_headers.as_ref(), cx);
    let request_headers = policy::edits(policy.request_headers.as_ref(), cx);
    let action = crate::replication::action(route, policy, cx)
        .or_else(|| action(&name, route, &response_headers, cx))
        .or_else(|| shares::target(route, &request_headers, cx).map(Action::Forward));
    meaning::groups_in_paths(route, cx);
    let rewrite = route.rewrite.as_ref().map(|written| rewrite(written, cx));
    let mirror = route
        .mirrors()
        .filter_map(|written| mirror(written, cx))
        .collect();
    let retry = policy::retry(policy).map(|retry| cx.shared.retries.share(retry));
    let (mut matches, action) = (matches?, action?);
    let state = cx.registry.route(&name);
    let failure_when = policy::failure_when(policy);
    let fallback = policy
        .fallback
        .value
        .as_ref()
        .and_then(|written| Fallback::compile(written, &response_headers, cx));
    let fault = policy::fault(policy);
    let breakers = guard::of_route(policy, &name, &state, &action, fallback.as_ref(), cx);
    let operation = operation::rules(&policy.operation, operation::by_system(route, cx), cx);
    let session = cx.sessions.of(index, action.clusters().first().copied());
    let (rate_limits, shared_limits) = policy::rate_limits(policy, &name, &state, cx);
    let mut compiled = Route {
        path: PathMatch::Any,
        edge: None,
        action,
        // An inner none is an error that has been reported.
        rewrite: rewrite.flatten().map(Box::new),
        mirror,
        request_headers,
        response_headers,
        timeout: policy.timeout(),
        timeout_grpc: chosen(&policy.timeout, None),
        idle_timeout: chosen(&policy.idle_timeout, Some(turn::IDLE)),
        idle_timeout_stream: chosen(&policy.idle_timeout, Some(turn::IDLE_STREAM)),
        max_duration: policy.max_duration.value,
        operation,
        consistency: policy::consistency(&policy.consistency),
        session,
        ack: session::ack(policy),
        retry,
        fallback: fallback.map(Box::new),
        fault: fault.map(Box::new),
        priority: policy.priority.value,
        rate_limits,
        shared_limits,
        max_in_flight: policy.max_in_flight.value,
        is_logged: policy.access_log.value,
        hedge: policy::hedge(policy).map(Box::new),
        failure_when,
        written: crate::compile::written::of_route(policy),
        breakers,
        state,
        metrics: cx.registry.recorder().route(&name),
        name,
    };
    compiled.edge = edge::rules(&compiled, route, policy, cx);
    close_other_spellings(&mut matches, &compiled.action, compiled.edge.as_deref());
    if closes(&compiled.action, compiled.edge.as_deref()) {
        meaning::host_rule(route, policy, &mut matches, cx);
    }
    compiled.path = matches.path.clone();
    Some(CompiledRoute {
        route: Arc::new(compiled),
        source: RouteSource::Document(index),
        matches,
        holds_for_bytes: names_peer_or_port(route, policy)
            || (!route.has_action() && !policy.allow.0.is_empty()),
        origin: cx.out.sources.origin(route.span).into(),
    })
}

fn names_peer_or_port(route: &written::Route, policy: &Policy) -> bool {
    route.matches.peer.is_some() || route.matches.port.is_some() || policy.allow.peers().next().is_some()
}

/// True if a route keeps requests out.
pub(crate) fn closes(action: &Action, edge: Option<&EdgeRules>) -> bool {
    edge.is_some_and(|edge| edge.allow.is_some())
        || matches!(action, Action::Direct(direct) if direct.status().as_u16() >= 400)
}

/// The configured value, or the default `own` for `auto`.
fn chosen(written: &Sp<Option<WordOr<Auto, Duration>>>, own: Option<Duration>) -> Option<Duration> {
    match &written.value {
        None => None,
        Some(WordOr::Word(_)) => own,
        Some(WordOr::Value(value)) => Some(*value),
    }
}
