//! Circuit breakers: the routes, clusters and endpoints that have one, and their settings.
//!
//! Breakers of endpoints belong to clusters, which are compiled before routes. So their settings are collected first
//! ([`plans`]), and each route finds its own among them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::breaker::{self, BreakerPair};
use bellwether_core::group::Operation;

use super::{CompileContext, route};
use bellwether_cluster::active_breaker::{ActiveBreaker, BreakerSpec};
use bellwether_config::policy as written;
use bellwether_config::postgres::ListenerPostgres;
use bellwether_snapshot::{Action, Breakers, ClusterId, Fallback, FallbackTo, Guards, RouteState};
use bellwether_telemetry::{BreakerMetrics, Recorder};

/// Shortest time after which a probe without a response no longer blocks other probes.
const SILENCE: Duration = Duration::from_secs(1);
/// The same time for probes to an endpoint, on a route without a timeout.
const SILENCE_OF_ENDPOINT: Duration = Duration::from_secs(30);

/// Settings of the endpoints' breakers, by cluster.
pub(super) type BreakerPlans = HashMap<ClusterId, Vec<BreakerSpec>>;

/// Collects the breakers of endpoints that the routes require. Routes with equal settings share a breaker.
pub(super) fn plans(cx: &CompileContext<'_>) -> BreakerPlans {
    let document = cx.document;
    let mut plans = BreakerPlans::new();
    let mut add = |cluster: &str, plan: &BreakerSpec| {
        let Some(id) = cx.clusters.get(cluster) else {
            return;
        };
        let of_cluster = plans.entry(*id).or_default();
        if !of_cluster.contains(plan) {
            of_cluster.push(plan.clone());
        }
    };
    let policies = document.effective.policies.iter();
    for (index, (route, policy)) in document.config.routes.iter().zip(policies).enumerate() {
        let Some(plan) = plan(policy, &route::name(index, route), cx).filter(|_| cx.workload.has(route))
        else {
            continue;
        };
        route.cluster_names().for_each(|name| add(name, &plan));
    }
    for (_, postgres) in document.config.postgres_listeners() {
        if let Some(plan) = of_postgres(postgres, cx) {
            add(&postgres.cluster, &plan);
        }
    }
    plans
}

pub(super) fn of_postgres(listener: &ListenerPostgres, cx: &CompileContext<'_>) -> Option<BreakerSpec> {
    Some(of_endpoints(&listener.breaker()?, None, cx))
}

/// Breaker that a route requires for each endpoint; none if its breaker has another scope.
fn plan(policy: &written::Policy, route: &Arc<str>, cx: &CompileContext<'_>) -> Option<BreakerSpec> {
    let written = policy.circuit_breaker.value.as_ref()?;
    let route = match written.scope.value {
        written::BreakerScope::Endpoint => None,
        written::BreakerScope::RouteEndpoint => Some(Arc::clone(route)),
        written::BreakerScope::Route | written::BreakerScope::Cluster => return None,
    };
    Some(BreakerSpec {
        route,
        slow: slow(policy, written),
        ..of_endpoints(written, policy.timeout(), cx)
    })
}

fn of_endpoints(
    written: &written::CircuitBreaker,
    timeout: Option<Duration>,
    cx: &CompileContext<'_>,
) -> BreakerSpec {
    BreakerSpec {
        route: None,
        settings: cx.shared.breakers.share(breaker::BreakerSettings {
            // An endpoint that hangs gets as few probes as possible, because others can serve.
            probe_timeout: timeout.unwrap_or(SILENCE_OF_ENDPOINT),
            // The slow start of the endpoint takes the place of a ramp.
            ramp: None,
            ..settings(written)
        }),
        slow: written.slow_call_duration.value,
    }
}

/// Circuit breakers of a route that forwards requests.
pub(super) fn of_route(
    policy: &written::Policy,
    route: &Arc<str>,
    state: &RouteState,
    action: &Action,
    fallback: Option<&Fallback>,
    cx: &CompileContext<'_>,
) -> Breakers {
    let (Some(written), Action::Forward(_)) = (&policy.circuit_breaker.value, action) else {
        return Breakers::Off;
    };
    let targets = action.clusters();
    let places = || {
        let plan = plan(policy, route, cx);
        let places = targets.iter().filter_map(|id| {
            let of_cluster = cx.guards.get(id)?;
            let place = of_cluster.iter().position(|known| Some(known) == plan.as_ref())?;
            Some((*id, place))
        });
        places.collect()
    };
    let guards = |subject: BreakerSubject<'_>, breakers: &BreakerPair, has_leader: bool| {
        let now = cx.registry.now();
        let settings = cx.shared.breakers.share(settings(written));
        let active_breaker = |operation, breaker| {
            let (name, metrics) = subject.report(operation, cx.registry.recorder());
            ActiveBreaker {
                name: name.into(),
                settings: Arc::clone(&settings),
                slow: slow(policy, written),
                breaker,
                metrics,
            }
        };
        let writes = breakers.writes.breaker(&settings, now);
        if !has_leader {
            return Guards {
                writes: active_breaker(None, writes),
                reads: None,
            };
        }
        let reads = breakers.reads.breaker(&settings, now);
        Guards {
            writes: active_breaker(Some(Operation::Write), writes),
            reads: Some(active_breaker(Some(Operation::Read), reads).into()),
        }
    };
    match written.scope.value {
        written::BreakerScope::Endpoint => Breakers::Endpoint(places()),
        written::BreakerScope::RouteEndpoint => Breakers::RouteEndpoint(places()),
        written::BreakerScope::Cluster => {
            let last = fallback.and_then(|fallback| match &fallback.to {
                FallbackTo::Cluster(id) => Some(id),
                FallbackTo::Direct(_) => None,
            });
            let all = targets.iter().chain(last).filter_map(|id| {
                let name: Arc<str> = cx.cluster_name(*id)?.into();
                let shared = cx.registry.cluster(&name);
                let subject = BreakerSubject::Cluster(&name);
                Some((*id, guards(subject, &shared.breakers, has_leader(*id, cx))))
            });
            Breakers::Cluster(all.collect())
        }
        written::BreakerScope::Route => {
            let has_leader = targets.iter().any(|id| has_leader(*id, cx));
            Breakers::Route(guards(BreakerSubject::Route(route), &state.breakers, has_leader))
        }
    }
}

/// Route or cluster whose requests a breaker refuses.
#[derive(Clone, Copy)]
enum BreakerSubject<'a> {
    Route(&'a str),
    Cluster(&'a str),
}

impl BreakerSubject<'_> {
    /// Name and metrics of the breaker for all requests, or for one operation.
    fn report(self, operation: Option<Operation>, recorder: &Recorder) -> (String, Arc<BreakerMetrics>) {
        let (scope, suffix) = match (self, operation) {
            (Self::Route(_), None) => ("route", ""),
            (Self::Route(_), Some(Operation::Read)) => ("route_read", "/read"),
            (Self::Route(_), Some(Operation::Write)) => ("route_write", "/write"),
            (Self::Cluster(_), None) => ("cluster", ""),
            (Self::Cluster(_), Some(Operation::Read)) => ("cluster_read", "/read"),
            (Self::Cluster(_), Some(Operation::Write)) => ("cluster_write", "/write"),
        };
        match self {
            Self::Route(route) => (format!("{route}{suffix}"), recorder.breaker(scope, route, "")),
            Self::Cluster(name) => {
                let metrics = recorder.breaker(scope, "", name);
                (format!("cluster/{name}{suffix}"), metrics)
            }
        }
    }
}

/// True if the cluster has a leader.
fn has_leader(id: ClusterId, cx: &CompileContext<'_>) -> bool {
    let cluster = cx.written_cluster(id);
    cluster.is_some_and(|(_, cluster)| cluster.leader.value.is_some())
}

fn slow(policy: &written::Policy, written: &written::CircuitBreaker) -> Option<Duration> {
    written
        .slow_call_duration
        .value
        .or(policy.failure_when.slower_than.value)
}

fn settings(written: &written::CircuitBreaker) -> breaker::BreakerSettings {
    breaker::BreakerSettings {
        mode: written.mode.value,
        outage: written.outage.value,
        failure_rate: written.failure_rate.value.map(|rate| rate.fraction()),
        slow_rate: written.slow_call_rate.value.map(|rate| rate.fraction()),
        consecutive: written.consecutive_failures.value,
        min_requests: written.min_requests.value,
        window: written.window.value,
        open: written.open_duration.value,
        max_open: written.max_open_duration.value,
        probes: written.half_open_requests.value,
        max_in_flight: written.half_open_max_in_flight.value,
        probe_timeout: written.open_duration.value.max(SILENCE),
        ramp: written.ramp.value,
    }
}
