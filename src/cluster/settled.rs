//! Decides whether a cluster can do without periodic work.
//!
//! Invariant: every state that ends by the passing of time, or that the status reports, makes a cluster unsettled. Whatever can
//! begin such a state touches [`ClusterMetrics::activity`](bellwether_telemetry::ClusterMetrics::activity): an attempt, a new
//! opinion about an endpoint, or a request on one of the cluster's routes.

use std::sync::atomic::Ordering;

use bellwether_core::Moment;
use bellwether_core::arbiter::{EndpointStatus, Opinion, OpinionSource};
use bellwether_core::breaker::BreakerState;

use crate::{Cluster, Endpoint};

impl Cluster {
    /// True if the cluster is healthy and idle, and no timer is running for it.
    pub fn is_settled(&self, now: Moment) -> bool {
        // Other tasks change what is known about leaders and databases at any time.
        let is_polled = self.leadership.is_some() || self.settings.is_postgres;
        let has_load = self.metrics.in_flight() > 0
            || self.state.gate.waiting() > 0
            || self.overload_report(now).is_some();
        // Ordering: Relaxed; a hint that the sweep sets right.
        let awaits_sweep = self.settings.outlier.is_some() && self.state.any_out.load(Ordering::Relaxed);
        let has_problem = self.endpoints.is_empty()
            || self.metrics.is_in_panic()
            || self.refuses_zone_drain()
            || self.metrics.mirrors_lost() > 0
            || self.moved_to_http1().is_some();
        let is_settled =
            |endpoint| is_healthy(endpoint) && is_idle(endpoint) && !self.has_timer(endpoint, now);
        !(is_polled || has_load || awaits_sweep || has_problem) && self.endpoints.iter().all(is_settled)
    }

    /// True during a slow start, and while outlier detection could judge differently because old results leave its window.
    fn has_timer(&self, endpoint: &Endpoint, now: Moment) -> bool {
        let state = &endpoint.state;
        let entered = state.arbiter.entered();
        let is_starting = |window| entered > Moment::ZERO && now.since(entered) < window;
        self.settings.slow_start.is_some_and(is_starting)
            || self.settings.outlier.as_ref().is_some_and(|outlier| {
                let is_compared =
                    self.endpoints.len() > 1 && state.last_response.answered_within(outlier.window, now);
                let has_record = endpoint
                    .stats
                    .as_ref()
                    .is_some_and(|stats| stats.has_record(outlier, now));
                let failure = state.last_failure.describe();
                is_compared
                    || has_record
                    || failure.is_some_and(|failure| now.since(failure.at) < outlier.window)
            })
    }
}

fn is_healthy(endpoint: &Endpoint) -> bool {
    let availability = endpoint.state.availability();
    endpoint.is_usable()
        && availability.state() == EndpointStatus::Available
        && availability.opinion_of(OpinionSource::Agent) == Opinion::Up
        && !endpoint.state.ejection.is_out()
        && endpoint.metrics.recent.counts().failures_in_row == 0
        && endpoint
            .guards
            .iter()
            .all(|guard| guard.breaker.state() == BreakerState::Closed)
}

fn is_idle(endpoint: &Endpoint) -> bool {
    endpoint.state.load.in_flight() == 0 && endpoint.metrics.recent.counts().requests == 0
}
