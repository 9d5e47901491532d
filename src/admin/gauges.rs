//! Gauges that are brought up to date before a scrape, so that they agree with what requests meet.

use bellwether_core::breaker::BreakerState;

use super::breakers::since_epoch;
use super::context::AdminContext;
use bellwether_telemetry::CurrentHandles;

pub(super) fn prepare_scrape(context: &AdminContext) {
    mark_current(context);
    let snapshot = context.cell.load();
    (context.recorder.process()).set_cache(bellwether_snapshot::cache::usage(&snapshot));
    let now = context.clock.now();
    let today = since_epoch();
    let mut breakers: Vec<_> = snapshot
        .routes
        .iter()
        .flat_map(|route| route.breakers.iter())
        .collect();
    // Routes with different windows have separate breakers for a cluster, but one series. The last report stands.
    breakers.sort_by_cached_key(|active| active.breaker.state() != BreakerState::Closed);
    for active in breakers {
        active.report(now, today);
    }
}

/// Tells the recorder what is in force, so that the gauges of everything else end.
pub(super) fn mark_current(context: &AdminContext) {
    let snapshot = context.cell.load();
    let mut current = CurrentHandles::default();
    for listener in &snapshot.listeners {
        current.add(&listener.metrics);
    }
    for route in snapshot.routes.iter() {
        current.add(&route.metrics);
        for active in route.breakers.iter() {
            current.add(&active.metrics);
        }
    }
    for cluster in &snapshot.clusters {
        current.add(&cluster.metrics);
        for endpoint in &cluster.endpoints {
            current.add(&endpoint.metrics);
        }
    }
    context.recorder.set_current(&current);
}
