//! Effect of rate and concurrency limits on a request that is explained. Nothing is taken or counted.

use bellwether_core::Moment;
use bellwether_core::limit::PlaceOwner as _;

use bellwether_route::{KeySource, RequestView};
use bellwether_snapshot::rate::LimitStep;
use bellwether_snapshot::{Route, Snapshot};

/// Sentence about the rate limit that would refuse the request at this step now.
pub(super) fn of_rates(
    route: &Route,
    step: LimitStep<'_>,
    view: &RequestView<'_>,
    now: Moment,
) -> Option<String> {
    let source = KeySource {
        client_ip: view.client_ip,
        host: view.host,
        path: view.path,
        query: view.query,
        route: &route.name,
        tls_peer: None,
        headers: view.headers,
    };
    let shared = route.shared_limits.iter().flat_map(|shared| &shared.limits);
    let mut limits = route.rate_limits.iter().chain(shared);
    let limit = limits.find(|limit| step.has(limit) && limit.would_refuse(&source, now))?;
    let (status, name) = (limit.status.as_u16(), &limit.name);
    Some(format!(
        "would be refused with {status} rate_limited: the limit by {name} is used up"
    ))
}

/// Sentence about the limit of the route that would refuse the request now.
pub(super) fn of_route(route: &Route, view: &RequestView<'_>, now: Moment) -> Option<String> {
    if let Some(refusal) = of_rates(route, LimitStep::All, view, now) {
        return Some(refusal);
    }
    let running = route.state.places().in_flight();
    (running >= route.priority.share(route.max_in_flight?)).then(|| {
        format!("would be refused with 503 overflow: the route is at its limit, with {running} in flight")
    })
}

/// Sentence for a route whose clusters are all at their limits.
pub(super) fn of_clusters(snapshot: &Snapshot, route: &Route) -> Option<String> {
    let clusters = || {
        route
            .action
            .clusters_in_use()
            .filter_map(|id| snapshot.cluster(id))
    };
    let name = &clusters().next()?.name;
    clusters()
        .all(|cluster| cluster.is_full(route.priority))
        .then(|| format!("would wait, or be refused with 503: cluster {name} is at its concurrency limit"))
}
