//! Harm that clients meet although no request fails.

use bellwether_core::Moment;
use bellwether_core::status::{Finding, hanging_requests};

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
