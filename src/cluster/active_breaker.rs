//! A circuit breaker in use by a route, a cluster or an endpoint: settings from this snapshot, state that outlives it, and reports.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::breaker::{
    Breaker, BreakerCause, BreakerReport, BreakerSettings, BreakerState, LazyTraits, Permit, Transition,
};
use bellwether_core::{Moment, Prng};

use bellwether_telemetry::{
    BreakerCall, BreakerMetrics, BreakerSeen, EventDetails, EventKind, Events, WorkerId,
};

/// Circuit breaker with its settings in this snapshot.
#[derive(Debug, Clone)]
pub struct ActiveBreaker {
    /// Name in logs and events: `route`, or `cluster/NAME`.
    pub name: Arc<str>,
    /// Conditions to open and to close.
    pub settings: Arc<BreakerSettings>,
    /// Time to the response above which an attempt counts as slow.
    pub slow: Option<Duration>,
    /// State that outlives the snapshot.
    pub breaker: Arc<Breaker>,
    /// Metrics of the breaker.
    pub metrics: Arc<BreakerMetrics>,
}

/// A breaker that every endpoint of a cluster is to have.
#[derive(Debug, Clone, PartialEq)]
pub struct BreakerSpec {
    /// Name of the route that has the breaker for itself; `None` when all routes to the cluster share it.
    pub route: Option<Arc<str>>,
    /// Conditions to open and to close.
    pub settings: Arc<BreakerSettings>,
    /// Time to the response above which an attempt counts as slow.
    pub slow: Option<Duration>,
}

impl ActiveBreaker {
    /// Counts a change of state, and writes it to the events and to the log.
    pub fn changed(&self, worker: WorkerId, events: &Events, generation: u64, change: &Transition) {
        self.metrics.changed(worker, change);
        let evidence = evidence(change);
        self.log(change, &evidence);
        events.push(EventDetails {
            kind: EventKind::Breaker,
            subject: String::from(&*self.name),
            from: change.from.name().to_owned(),
            to: change.to.name().to_owned(),
            reason: change.cause.name().to_owned(),
            evidence,
            generation,
        });
    }

    /// Asks the breaker for permission and counts its decision. `changed` is called if that changes its state.
    ///
    /// # Errors
    /// Returns the time until the breaker may admit again.
    pub fn admit(
        &self,
        traits_of: LazyTraits<'_>,
        worker: WorkerId,
        now: Moment,
        rng: &mut Prng,
        changed: impl FnOnce(&Transition),
    ) -> Result<Permit, Duration> {
        let admission = self.breaker.admit(&self.settings, traits_of, now, rng);
        if let Some(change) = &admission.change {
            changed(change);
        }
        match &admission.verdict {
            Ok(permit) => self.metrics.passed(worker, permit),
            Err(_) => self.metrics.called(worker, BreakerCall::Rejected),
        }
        admission.verdict.map_err(|refused| refused.retry_after)
    }

    /// Writes one line when the breaker begins to refuse, and one when it closes; the states between are in the metrics. Orders
    /// of operators are logged where they are given, with their reason.
    fn log(&self, change: &Transition, evidence: &str) {
        let (breaker, why) = (&*self.name, change.cause.words());
        match (change.from, change.to) {
            (BreakerState::Closed, BreakerState::Open) if self.settings.mode.enforces() => {
                tracing::warn!(
                    breaker,
                    evidence,
                    "breaker open: {why}; requests get 503 until it answers"
                );
            }
            (BreakerState::Closed, BreakerState::Open) => {
                tracing::warn!(
                    breaker,
                    evidence,
                    "breaker open: {why}; it only observes, so requests still go to the service"
                );
            }
            (BreakerState::Closed, _) => {}
            (_, BreakerState::Closed) => {
                let after = format!("{:.1}s", change.shut_for.as_secs_f64());
                tracing::info!(breaker, after, "breaker closed: {why}");
            }
            _ => {}
        }
    }

    /// State of the breaker at `now`; `since_epoch` is the time of day then. Also updates the metrics.
    pub fn report(&self, now: Moment, since_epoch: Duration) -> BreakerReport {
        let report = self.breaker.report(&self.settings, now);
        let open_until = match report.state {
            BreakerState::Open | BreakerState::ForcedOpen => {
                (since_epoch + report.until.since(now)).as_secs()
            }
            _ => 0,
        };
        self.metrics.show(BreakerSeen {
            state: report.state,
            counts: report.counts,
            open_until,
        });
        report
    }
}

/// Numbers that led to a change of state.
fn evidence(change: &Transition) -> String {
    let (failures, lasting) = change.row;
    let counts = change.counts;
    match change.cause {
        BreakerCause::Outage => format!("{failures} failures in a row in {:.1} s", lasting.as_secs_f64()),
        _ => format!(
            "{} of {} failed, {} slow",
            counts.failed, counts.total, counts.slow
        ),
    }
}
