//! Harm that clients meet although no request fails.

use std::collections::BTreeSet;

use bellwether_core::Moment;
use bellwether_core::status::{Finding, Impact, PRESENT, hanging_requests};

use super::clusters::Usages;
use super::hangs::Hangs;
use crate::agenda::Agenda;

pub(super) fn findings(agenda: &Agenda, hangs: &Hangs, now: Moment) -> impl Iterator<Item = Finding> {
    let of_routes = agenda.routes().flat_map(move |route| {
        let cluster = (route.action.clusters_in_use().next()).and_then(|id| agenda.snapshot().cluster(id));
        (route.state.harm()).findings(&route.name, cluster.map(|cluster| &*cluster.name), now)
    });
    let of_clusters = agenda.clusters().filter_map(move |cluster| {
        let (mut count, mut places) = (0, Vec::new());
        for endpoint in &cluster.endpoints {
            let hanging = endpoint.state.load.hanging();
            count += hanging;
            places.extend((hanging > 0).then_some(&*endpoint.label));
        }
        if count > 0 {
            count = (count + cluster.state.awaiting_fetch()).saturating_sub(cluster.state.refreshing());
        }
        // A single request may simply be a heavy one, such as a report or a long answer of a language model.
        if count == 0 || count == 1 && !hangs.was_given_up(cluster) {
            (count, places) = (0, Vec::new());
        }
        count += cluster.held_for_check(now);
        hanging_requests(&cluster.name, count, &places)
    });
    of_routes.chain(of_clusters)
}

/// The cache's own fetches time out like any other request. While it serves stale responses instead, that refuses nobody, unless
/// requests fail or clients give up too.
pub(super) fn discount_refreshes(
    findings: &mut [Finding],
    agenda: &Agenda,
    usage: &Usages,
    hangs: &Hangs,
    now: Moment,
) {
    let is_stale = |finding: &&Finding| finding.cause == "cache_stale";
    let stale = BTreeSet::from_iter(
        findings
            .iter()
            .filter(is_stale)
            .filter_map(|finding| finding.cluster.clone()),
    );
    let mut unharmed = BTreeSet::new();
    for (index, cluster) in agenda
        .indexed_clusters()
        .filter(|(_, cluster)| stale.contains(&*cluster.name))
    {
        let has_failures = usage.get(&index).is_some_and(|usage| usage.has_failing_route);
        let was_given_up =
            (hangs.last_given_up(cluster)).is_some_and(|at| now.since(at).as_secs() < u64::from(PRESENT));
        unharmed.extend((!has_failures && !was_given_up).then_some(&*cluster.name));
    }
    for finding in findings {
        let is_of_attempts = matches!(finding.cause, "operation_abandoned" | "service_overloaded");
        if is_of_attempts
            && finding
                .cluster
                .as_deref()
                .is_some_and(|name| unharmed.contains(name))
        {
            finding.impact = Impact::Covered;
        }
    }
}
