//! Gathers the problems of services that have more requests than they can answer.

use crate::findings::{
    add_abandoned, add_growing_queue, add_overload, explain_full_limit, name_holders, overdue_holders,
};
use bellwether_core::Moment;
use bellwether_core::status::Finding;

use crate::agenda::Agenda;

/// Adds them to the other `findings`, some of which are their symptoms.
pub(super) fn add_to(findings: &mut Vec<Finding>, agenda: &Agenda, now: Moment) {
    let snapshot = agenda.snapshot();
    for service in snapshot.overloaded(agenda.clusters(), now) {
        let name =
            (service.destination).map_or_else(|| service.cluster.to_string(), |address| address.to_string());
        add_overload(findings, &service.cluster, &name, &service.report, service.queued);
    }
    for (cluster, service, state) in snapshot.services_among(agenda.clusters()) {
        let protection = &state.overload.protection;
        if let Some(queue) = protection.growing_queue(now) {
            add_growing_queue(findings, cluster, &service, &queue);
        }
        add_abandoned(findings, cluster, &service, &protection.abandoned_operations(now));
        let (gate, overdue) = (state.gate(), state.overdue_operations(now));
        if gate.is_overloaded() || (overdue.is_some() && gate.waiting() > 0) {
            explain_full_limit(findings, cluster, gate.waiting(), overdue.is_some());
        }
        let holders = (gate.describe_holders(now)).or_else(|| state.overload.queue.describe_holders(now));
        for holders in overdue.as_ref().map(overdue_holders).into_iter().chain(holders) {
            name_holders(findings, cluster, &service, &holders);
        }
    }
}
