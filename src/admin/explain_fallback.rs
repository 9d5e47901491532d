//! The fallback and panic mode in the explanation of a request.

use bellwether_core::Reason;
use bellwether_core::breaker::BreakerState;
use bellwether_snapshot::{Route, Snapshot};

use super::breakers::InTheWay;
use super::explain::Explanation;
use super::explain_edge::EdgeNote;

/// Names the route's fallback cluster.
pub(super) fn note(snapshot: &Snapshot, route: &Route) -> Option<EdgeNote> {
    let cluster = snapshot.cluster(route.fallback_cluster()?.id)?;
    let then = match route.fallback_page() {
        Some(_) => ", and otherwise the fallback page",
        None => "",
    };
    Some(EdgeNote {
        setting: "fallback".to_owned(),
        effect: format!("cluster {}{then}", cluster.name),
    })
}

/// The result for a request that this breaker refuses.
pub(super) fn of_breaker(snapshot: &Snapshot, route: &Route, breaker: &InTheWay) -> String {
    let is_held = breaker.state == BreakerState::ForcedOpen.name();
    let outcome = match is_held {
        true => page(route, Reason::BreakerOpen),
        false => cluster_or_page(snapshot, route, Reason::BreakerOpen),
    };
    format!(
        "{}: breaker {} is {} {}",
        outcome
            .as_deref()
            .unwrap_or("would be refused with 503 breaker_open"),
        breaker.id,
        breaker.state,
        breaker.why
    )
}

/// Corrects the result where clusters of the route have no healthy endpoint. True if no request reaches any of them.
pub(super) fn amend(explanation: &mut Explanation, snapshot: &Snapshot, route: &Route) -> bool {
    let in_use = || route.action.clusters_in_use();
    let clusters = || in_use().filter_map(|id| snapshot.cluster(id));
    let diverted: Vec<_> = in_use()
        .filter_map(|id| {
            Some((
                &*snapshot.cluster(id)?.name,
                &*snapshot.diversion(route, id)?.0.name,
            ))
        })
        .collect();
    if let Some((_, fallback)) = diverted.first() {
        let names = Vec::from_iter(diverted.iter().map(|(name, _)| *name)).join(" and ");
        let is_complete = diverted.len() == in_use().count();
        explanation.result = match is_complete {
            true => format!(
                "would be sent to the fallback cluster {fallback}: every endpoint of {names} fails its health check"
            ),
            false => format!(
                "{}; the share of {names} goes to the fallback cluster {fallback}",
                explanation.result
            ),
        };
        return is_complete;
    }
    // Breakers and leaders have told their own result.
    let is_decided =
        explanation.breakers.iter().any(|breaker| breaker.refuses) || !explanation.placements.is_empty();
    let has_candidate = explanation
        .candidates
        .iter()
        .any(|candidate| candidate.excluded.is_none());
    if is_decided || has_candidate || explanation.candidates.is_empty() {
        return false;
    }
    if let Some(cluster) = clusters().find(|cluster| cluster.asks_all()) {
        explanation.result = format!(
            "would be sent to an unhealthy endpoint of {}, which is in panic mode",
            cluster.name
        );
    } else if !snapshot.is_held_open(route, None, None)
        && let Some(outcome) = cluster_or_page(snapshot, route, Reason::NoEndpoint)
    {
        let names = Vec::from_iter(clusters().map(|cluster| &*cluster.name)).join(" or ");
        explanation.result = format!("{outcome}: cluster {names} has no endpoint that may be used");
    }
    false
}

fn cluster_or_page(snapshot: &Snapshot, route: &Route, reason: Reason) -> Option<String> {
    let fallback = route
        .fallback_cluster()
        .filter(|fallback| fallback.when.cause(reason).is_some());
    match fallback.and_then(|fallback| snapshot.cluster(fallback.id)) {
        Some(cluster) => Some(format!("would be sent to the fallback cluster {}", cluster.name)),
        None => page(route, reason),
    }
}

fn page(route: &Route, reason: Reason) -> Option<String> {
    route.fallback_page()?.when.cause(reason)?;
    Some("would get the fallback page".to_owned())
}
