//! Circuit breakers of routes, and the requests that each of them controls.
//!
//! In a cluster with a leader, reads and writes fail for different reasons: the loss of the leader must not stop reads
//! from replicas, and successful reads must not hide that writes fail. So reads and writes have separate breakers there,
//! and the breaker of writes tries again as soon as another member leads.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use crate::compile::CompileContext;
use crate::{Action, ClusterId, Fallback, RouteState, Snapshot, route};
use bellwether_cluster::active_breaker::{ActiveBreaker, BreakerSpec};
use bellwether_config::policy as written;
use bellwether_config::postgres::ListenerPostgres;
use bellwether_core::Moment;
use bellwether_core::breaker::{self, BreakerPair};
use bellwether_message::operation::Operation;
use bellwether_telemetry::{BreakerMetrics, Events, Recorder, WorkerId};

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

    /// The breaker of writes, and that of reads if there is one.
    pub fn iter(&self) -> impl Iterator<Item = &ActiveBreaker> {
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

/// Time after which a probe without a response no longer blocks other probes, unless their number is explicit.
const SILENCE: Duration = Duration::from_secs(1);
/// The same time for probes to an endpoint, on a route without a timeout.
const SILENCE_OF_ENDPOINT: Duration = Duration::from_secs(30);

/// Settings of the endpoints' breakers, by cluster.
pub(crate) type BreakerPlans = HashMap<ClusterId, Vec<BreakerSpec>>;

/// Collects the breakers of endpoints that the routes require. Routes with equal settings share a breaker.
pub(crate) fn plans(cx: &CompileContext<'_>) -> BreakerPlans {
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

pub(crate) fn of_postgres(listener: &ListenerPostgres, cx: &CompileContext<'_>) -> Option<BreakerSpec> {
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
pub(crate) fn of_route(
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
        let settings = cx.shared.breakers.share(breaker::BreakerSettings {
            has_fallback: fallback.is_some_and(|fallback| fallback.cluster.is_some()),
            ..settings(written)
        });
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
            let last = fallback.and_then(|fallback| Some(&fallback.cluster.as_ref()?.id));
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
        probe_timeout: match written.half_open_max_in_flight.is_written() {
            true => written.open_duration.value.max(SILENCE),
            false => SILENCE,
        },
        ramp: written.ramp.value,
        has_fallback: false,
    }
}
