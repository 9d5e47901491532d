//! The protections that act at present, by their subjects.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::findings::{Notice, Protection};
use bellwether_core::arbiter::OpinionSource;
use bellwether_core::balance::Distance;
use bellwether_core::breaker::BreakerState;
use bellwether_core::shed::OverloadLevel;
use bellwether_core::slow_start::SlowStart;
use bellwether_core::{Moment, Reason};

use super::board::{BoardState, PanicReach};
use crate::context::AdminContext;
use bellwether_cluster::active_breaker::ActiveBreaker;
use bellwether_cluster::{Cluster, Endpoint};
use bellwether_snapshot::{Route, Snapshot};

/// Percentage and number of attempts in other zones that are worth a line. A few always go there, as samples or retries.
const SPILL: u64 = 10;
const LEAST_SPILLED: u64 = 5;

/// A protection that acts for a route, a cluster or the process.
pub(super) struct Acting {
    pub(super) subject: Arc<str>,
    pub(super) protection: Protection,
    /// The setting that turns it off; empty if there is none.
    pub(super) off: String,
}

impl Acting {
    fn new(subject: &Arc<str>, protection: Protection) -> Self {
        Self {
            subject: Arc::clone(subject),
            protection,
            off: protection.off().to_owned(),
        }
    }
}

pub(super) fn gather(
    context: &AdminContext,
    state: &BoardState,
    snapshot: &Snapshot,
    routes: &[&Route],
    clusters: &[&Cluster],
) -> Vec<Acting> {
    let now = context.clock.now();
    let mut all: Vec<_> = of_process(context)
        .map(|found| Acting::new(&"process".into(), found))
        .collect();
    let of_routes = routes.iter().flat_map(|route| route.breakers.iter());
    let endpoints = clusters.iter().flat_map(|cluster| &cluster.endpoints);
    let breakers = of_routes.chain(endpoints.flat_map(|endpoint| &endpoint.guards));
    all.extend(
        breakers
            .filter(|active| holds_back(active))
            .map(|active| Acting::new(&active.name, Protection::Breaker)),
    );
    for route in routes {
        all.extend(of_route(route, snapshot));
    }
    for cluster in clusters {
        all.extend(of_cluster(cluster, state, now).map(|found| Acting::new(&cluster.name, found)));
    }
    all
}

/// True if failures make a breaker refuse some or all requests.
pub(super) fn holds_back(active: &ActiveBreaker) -> bool {
    active.settings.mode.enforces()
        && matches!(
            active.breaker.state(),
            BreakerState::Open | BreakerState::HalfOpen | BreakerState::Recovering
        )
}

fn of_process(context: &AdminContext) -> impl Iterator<Item = Protection> {
    let sheds = context.kept.status.notices.lock().values().any(|notice| {
matches!(notice, Notice::Overload { level, is_enforced: true, .. } if *level > OverloadLevel::Normal)
});
    [
        sheds.then_some(Protection::Overload),
        (context.vitals.score().value() > 0).then_some(Protection::SelfHealth),
    ]
    .into_iter()
    .flatten()
}

fn of_route(route: &Route, snapshot: &Snapshot) -> impl Iterator<Item = Acting> {
    let recent = &route.metrics.recent;
    let failures = recent.failures();
    let count = |reason: Reason| failures.get(reason.name()).copied().unwrap_or(0);
    let (at_once, from_queue) = (
        count(Reason::Overflow),
        count(Reason::QueueFull) + count(Reason::QueueTimeout),
    );
    let budget = positive(recent.retries_over_budget())
        .map(|count| Acting::new(&route.name, Protection::RetryBudget(count)));
    let queue = positive(at_once + from_queue).map(|refused| {
        // A route's own limit has no queue, and that of a cluster refuses at once only if it has none either.
        let is_own = route.max_in_flight.is_some() && at_once > 0;
        let clusters = route
            .action
            .clusters()
            .iter()
            .filter_map(|id| snapshot.cluster(*id));
        let refusing =
            clusters.filter(|cluster| !is_own || from_queue > 0 || cluster.settings.max_queue == 0);
        let mut settings: BTreeSet<_> = refusing.flat_map(|cluster| limits_off(cluster)).collect();
        settings.extend(is_own.then_some("max_in_flight: off"));
        Acting {
            off: Vec::from_iter(settings).join(", "),
            ..Acting::new(&route.name, Protection::Queue(refused))
        }
    });
    budget.into_iter().chain(queue)
}

/// The settings that turn off the concurrency limits which a cluster has.
fn limits_off(cluster: &Cluster) -> impl Iterator<Item = &'static str> {
    let settings = &cluster.settings;
    let is_adaptive = settings.adaptive.is_some_and(|limit| limit.mode.enforces());
    [
        settings.max_in_flight.map(|_| "limits.max_in_flight: off"),
        settings
            .max_in_flight_per_endpoint
            .map(|_| "limits.max_in_flight_per_endpoint: off"),
        settings
            .max_connections
            .map(|_| "connection_pool.max_connections_per_endpoint: off"),
        is_adaptive.then_some("adaptive_concurrency: off"),
    ]
    .into_iter()
    .flatten()
}

fn of_cluster(cluster: &Cluster, state: &BoardState, now: Moment) -> impl Iterator<Item = Protection> {
    let ejected = cluster
        .endpoints
        .iter()
        .filter(|endpoint| endpoint.state.availability().is_down_by(OpinionSource::Ejection));
    let panics = cluster.metrics.is_in_panic()
        && cluster
            .settings
            .panic
            .as_ref()
            .is_some_and(|panic| panic.asks_all());
    [
        positive(ejected.count() as u64).map(Protection::Ejection),
        match state.panic_reach.get(&cluster.name) {
            Some(PanicReach::Nobody) => None,
            Some(PanicReach::RoutesWithFallback) => panics.then_some(Protection::PanicBeforeFallback),
            None => panics.then_some(Protection::Panic),
        },
        positive(cluster.state.awaiting_return().into()).map(Protection::RestartWait),
        slow_start(cluster, now),
        (cluster.overload_report(now)).map(|_| Protection::ServiceOverload),
        zone_spill(cluster, now),
    ]
    .into_iter()
    .flatten()
}

fn slow_start(cluster: &Cluster, now: Moment) -> Option<Protection> {
    let window = cluster
        .settings
        .slow_start
        .filter(|_| !cluster.balancer.policy().is_hashing())?;
    let usable = cluster.endpoints.iter().filter(|endpoint| endpoint.is_usable());
    let factors = usable.map(|endpoint| SlowStart { window }.factor(endpoint.state.arbiter.entered(), now));
    // Endpoints that start together have equal shares.
    let greatest = factors.clone().reduce(f32::max)?;
    positive(factors.filter(|factor| *factor < greatest).count() as u64).map(Protection::SlowStart)
}

fn zone_spill(cluster: &Cluster, now: Moment) -> Option<Protection> {
    let at = |distance| {
        let all = cluster.endpoints.iter().enumerate();
        all.filter(move |(index, _)| cluster.balancer.distance(*index) == Some(distance))
            .map(|(_, endpoint)| endpoint)
    };
    // A drain has a line of its own.
    if at(Distance::Near).all(Endpoint::is_in_drained_zone) {
        return None;
    }
    let attempts = |endpoint: &Endpoint| u64::from(endpoint.metrics.recent.counts().requests);
    let [stayed, spilled] =
        [Distance::Near, Distance::Far].map(|distance| at(distance).map(attempts).sum::<u64>());
    let percent = (spilled * 100).checked_div(stayed + spilled)?;
    (percent >= SPILL && spilled >= LEAST_SPILLED)
        .then(|| Protection::ZoneSpill(percent, cluster.balancer.zone_doubt(now)))
}

fn positive(count: u64) -> Option<u64> {
    (count > 0).then_some(count)
}
