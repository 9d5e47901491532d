//! Periodic work that does not depend on requests: transitions of circuit breakers, outlier detection, and gauges.
//!
//! Requests trigger the same transitions. This covers times without requests.

use bellwether_core::Prng;

use bellwether_admin::Agenda;
use bellwether_cluster::outliers::EventContext;

/// Performs the periodic work for the routes and clusters that need it. To be called about once per second.
pub(super) fn upkeep(agenda: &Agenda, event_cx: EventContext<'_>, rng: &mut Prng) {
    let EventContext {
        worker, events, now, ..
    } = event_cx;
    let snapshot = agenda.snapshot();
    for active_breaker in agenda.routes().flat_map(|route| route.breakers.iter()) {
        if let Some(change) = active_breaker.breaker.tick(&active_breaker.settings, now) {
            active_breaker.changed(worker, events, snapshot.generation, &change);
        }
    }
    for cluster in agenda.clusters() {
        cluster.metrics.show_concurrency(cluster.adaptive_readings());
        cluster.metrics.overload.show(cluster.overload_report(now));
        cluster.sweep(event_cx, rng);
        cluster.heed_all(event_cx);
        cluster.weigh(event_cx);
    }
    // All original destinations share one series, which shows the one that sheds most.
    if let Some(capture) = snapshot
        .listeners
        .iter()
        .find_map(|listener| listener.capture.as_ref())
    {
        let overloaded = snapshot.overloaded([], now);
        let worst = overloaded
            .iter()
            .max_by(|a, b| a.report.shed.total_cmp(&b.report.shed));
        capture
            .cluster_metrics
            .overload
            .show(worst.map(|service| service.report));
    }
}
