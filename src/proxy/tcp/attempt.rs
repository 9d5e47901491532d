//! One try to connect, counted at its cluster and endpoint.
//!
//! The verdict is formed when the connection is there, or is not: an endpoint is not judged by how a conversation ends that
//! the proxy does not understand. Until the connection ends it is in flight all the same, because that is what the balancer
//! spreads. A try that is dropped without a verdict says nothing about its endpoint.

use std::rc::Rc;
use std::sync::Arc;

use bellwether_core::balance::ZoneSample;
use bellwether_core::breaker::Permit;
use bellwether_core::ejection::Probe;
use bellwether_core::{AttemptOutcome, Moment, Origin, Reason, last_response, outlier};

use crate::worker::Worker;
use bellwether_cluster::connect::ConnectError;
use bellwether_cluster::outliers::{Attempted, kind_of};
use bellwether_cluster::{Cluster, ClusterSeat, Picked};
use bellwether_telemetry::{AttemptEnd, OutcomeLabel};

/// A try that has begun.
#[derive(Debug)]
pub(super) struct Attempt {
    worker: Rc<Worker>,
    cluster: Arc<Cluster>,
    index: usize,
    /// The endpoint is ejected, and this finds out whether it may come back.
    probe: Option<Probe>,
    /// The breaker of the endpoint that has admitted it.
    permit: Option<(usize, Permit)>,
    /// The place at the endpoint, where that has a limit.
    seat: Option<ClusterSeat>,
    generation: u64,
    began: Moment,
    verdict: Option<AttemptOutcome>,
}

impl Attempt {
    pub(super) fn begin(
        cluster: &Arc<Cluster>,
        picked: Picked,
        generation: u64,
        worker: &Rc<Worker>,
        now: Moment,
    ) -> Self {
        let Picked { index, probe, seat } = picked;
        cluster.attempt_began(index, worker.id, now);
        Self {
            worker: Rc::clone(worker),
            cluster: Arc::clone(cluster),
            index,
            probe,
            seat,
            permit: None,
            generation,
            began: now,
            verdict: None,
        }
    }

    /// Asks a breaker of the endpoint.
    pub(super) fn pass(&mut self, guard: usize) -> Result<(), Reason> {
        let event_cx = self.worker.event_cx(self.generation, self.began);
        let permit = self
            .cluster
            .ask(self.index, guard, event_cx, &mut self.worker.rng.borrow_mut());
        self.permit = permit
            .map_err(|_retry_after| Reason::BreakerOpen)?
            .map(|permit| (guard, permit));
        Ok(())
    }

    /// For a connection that outlasts the attempt.
    pub(super) const fn take_seat(&mut self) -> Option<ClusterSeat> {
        self.seat.take()
    }

    /// Leaves it in flight for the balancer, although it opens no connection.
    pub(super) fn without_connection(mut self) -> Self {
        self.judge(AttemptOutcome::Ignored, outlier::FailureStage::Other);
        self.seat = None;
        self
    }

    /// The endpoint took the connection.
    pub(super) fn connected(&mut self) {
        self.judge(AttemptOutcome::Success, outlier::FailureStage::Other);
    }

    /// Notes a failed connection. A limit of our own is not the endpoint's fault.
    pub(super) fn failed(mut self, error: &ConnectError) {
        let Some(why) = error.failure() else { return };
        self.cluster.metrics.attempt_failed(self.worker.id, why);
        let last_failure = &self.cluster.endpoints[self.index].state.last_failure;
        last_failure.record(Some(why), 0, self.worker.tools.wheel.recent());
        self.judge(AttemptOutcome::Failure(Origin::Local), kind_of(why));
    }

    fn judge(&mut self, outcome: AttemptOutcome, kind: outlier::FailureStage) {
        let now = self.worker.tools.wheel.recent();
        let took = now.since(self.began);
        let state = &self.cluster.endpoints[self.index].state;
        match outcome {
            AttemptOutcome::Success | AttemptOutcome::Slow => state.load.heard(now),
            AttemptOutcome::Failure(_) | AttemptOutcome::Pushback(_) | AttemptOutcome::Ignored => {
                state.load.unheard();
            }
        }
        state.load.went(took, outcome, now);
        if outcome != AttemptOutcome::Ignored {
            let sample = ZoneSample::of(outcome, false, Some(took), took);
            self.cluster.balancer.record(self.index, &state.load, sample, now);
        }
        state.last_response.record(outcome, now);
        if let Some(has_failed) = last_response::has_failed(outcome, || kind) {
            state.last_response.record_write(has_failed);
        }
        let attempted = Attempted {
            outcome,
            kind,
            began: self.began,
            took,
            choice: outlier::Choice::Balanced,
            has_failed_before: false,
        };
        let event_cx = self.worker.event_cx(self.generation, now);
        let mut rng = self.worker.rng.borrow_mut();
        self.cluster
            .attempted(self.index, self.probe.take(), attempted, event_cx, &mut rng);
        if let Some((guard, permit)) = self.permit.take() {
            self.cluster
                .judged(self.index, guard, permit, attempted, event_cx);
        }
        self.verdict = Some(outcome);
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        if self.verdict.is_none() {
            self.judge(AttemptOutcome::Ignored, outlier::FailureStage::Other);
        }
        let endpoint = &self.cluster.endpoints[self.index];
        endpoint.state.load.end_ignored();
        let outcome = OutcomeLabel::from(self.verdict.unwrap_or(AttemptOutcome::Ignored));
        let end = AttemptEnd {
            code: 0,
            outcome,
            duration: self.worker.tools.wheel.now().since(self.began),
        };
        self.cluster.metrics.attempt_ended(self.worker.id, &end);
        endpoint.metrics.attempt_ended(self.worker.id, outcome);
    }
}
