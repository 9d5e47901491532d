//! Active health checks as tasks: one per endpoint, on the control runtime.
//!
//! [`bellwether_core::health`] decides when a check is due and what its result means, and `cluster/probe` performs a
//! single check. The tasks here wait for the time between checks, and turn results into opinions. The state of the checks
//! belongs to the endpoint, so a reload with other settings starts from the existing verdict. A check that is interrupted
//! by a reload is ignored.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::arbiter::{Opinion, OpinionSource};
use bellwether_core::health::{
    CheckFailure, CheckResult, Checks, HealthChange, HealthVerdict, Initial, Others,
};
use bellwether_core::moment::Moment;
use bellwether_core::outlier::FailureStage;
use bellwether_core::written::Key;
use bellwether_core::{Origin, Prng};
use tokio_util::sync::CancellationToken;

use bellwether_admin::Awaited;
use bellwether_cluster::health::{SourceOpinion, reason};
use bellwether_cluster::outliers::EventContext;
use bellwether_cluster::probe::{CheckOutcome, Checked, EndpointCheck};
use bellwether_cluster::{Cluster, Endpoint, EndpointState};
use bellwether_snapshot::control::ControlContext;
use bellwether_telemetry::{CheckResult as Label, WorkerId};

/// Health checks of one endpoint.
pub(super) struct Checker {
    pub(super) cluster: Arc<str>,
    pub(super) state: Arc<EndpointState>,
    pub(super) check: EndpointCheck,
    /// Identifies `check`, so that a late pass does not vouch for the check that has replaced it.
    pub(super) fingerprint: u64,
    pub(super) control_cx: ControlContext,
    pub(super) rng: Prng,
    pub(super) cancel: CancellationToken,
}

impl Checker {
    /// True if the endpoint is in service without a result.
    pub(super) fn is_unchecked(&self) -> bool {
        self.verdict() == HealthVerdict::Unknown
    }

    /// Checks the endpoint until cancelled. `turn` is its place among those that begin together.
    pub(super) async fn run(mut self, turn: usize, mut awaited: Option<Awaited>) {
        let cancel = self.cancel.clone();
        let pace = self.check.pace();
        let mut pause = pace.first_pause(&mut self.rng);
        let mut phase = None;
        if matches!(self.verdict(), HealthVerdict::Unknown | HealthVerdict::Pending) {
            // Until its first result an endpoint either gets no requests, or some that it should not.
            phase = Some(pause);
            pause = pause.min(Duration::from_millis(turn as u64));
        }
        // The first answer stands for the time before it too.
        let mut unknown_since = Some(self.control_cx.now());
        loop {
            tokio::select! {
                biased;
                () = cancel.cancelled() => return,
                () = tokio::time::sleep(pause.max(LEAST_PAUSE)) => {}
            }
            let began = self.control_cx.now();
            let written = (self.control_cx)
                .with(&self.cluster, |cluster, _| cluster.settings.written)
                .unwrap_or_default();
            let timeout = match written.has(Key::CheckTimeout) {
                true => pace.timeout,
                false => pace.timeout(self.control_cx.score()),
            };
            let check = self.check.run(&self.state.checks_need_http2, timeout);
            let check = async {
                let mut check = Box::pin(check);
                if awaited.is_some()
                    && let Ok(checked) = tokio::time::timeout(AWAITED, &mut check).await
                {
                    return checked;
                }
                awaited = None;
                check.await
            };
            let checked = tokio::select! {
                biased;
                () = cancel.cancelled() => {
                    self.count(Label::Cancelled);
                    return;
                }
                checked = check => checked,
            };
            self.conclude(&checked, began, unknown_since.take());
            awaited = None;
            // After a first pass the checks of all endpoints spread over the interval.
            let phase = phase.take().filter(|_| self.verdict() == HealthVerdict::Up);
            pause = match &*self.state.checks.lock() {
                _ if let Some(phase) = phase => phase,
                Some(checks) if !written.has(Key::CheckInterval) => checks.pause(&pace, &mut self.rng),
                _ => pace.interval,
            };
        }
    }

    fn verdict(&self) -> HealthVerdict {
        let mut checks = self.state.checks.lock();
        checks.get_or_insert(Checks::new(Initial::Up)).verdict()
    }

    fn count(&self, result: Label) {
        self.control_cx
            .about(&self.cluster, self.state.id, |cluster, _, event_cx| {
                cluster.metrics.health_checked(event_cx.worker, result);
            });
    }

    fn conclude(&self, checked: &Checked, began: Moment, unknown_since: Option<Moment>) {
        let pace = self.check.pace();
        let conclude = |cluster: &Cluster, index: usize, event_cx: EventContext<'_>| {
            let Checked { outcome, word } = checked;
            let result = outcome.result();
            cluster
                .metrics
                .health_checked(WorkerId::CONTROL, Label::from(result));
            cluster.record_check(index, result, began, unknown_since.unwrap_or(event_cx.now));
            if let Some(failure) = outcome.failure() {
                cluster.state.diversion.record_failed_check(failure);
            }
            match result {
                CheckResult::Passed => {
                    cluster
                        .state
                        .diversion
                        .record_pass(self.fingerprint, event_cx.now);
                    cluster.is_alive(index, event_cx);
                }
                CheckResult::Failed(CheckFailure::Refused) => {
                    let (last_response, now) = (&self.state.last_response, event_cx.now);
                    last_response.record(bellwether_core::AttemptOutcome::Failure(Origin::Local), now);
                    last_response.unconnected(FailureStage::ConnectFailed, now);
                }
                CheckResult::Failed(CheckFailure::TimedOut | CheckFailure::Unfit)
                | CheckResult::Cancelled => {}
            }
            let change = {
                let mut checks = self.state.checks.lock();
                let checks = checks.get_or_insert(Checks::new(Initial::Up));
                checks.apply(&pace, result)
            };
            if let Some(change) = change {
                conclusion(cluster, index, change, outcome, event_cx);
            } else if let (CheckResult::Failed(failure), HealthVerdict::Down) = (result, self.verdict()) {
                // The status shows why it fails now, which need not be why it was taken out.
                self.state.arbiter.set(
                    OpinionSource::Check,
                    Opinion::Down,
                    self::word(failure),
                    outcome.to_string(),
                    event_cx.now,
                );
            }
            if let Some(word) = word {
                let holds = (pace.interval * 3).max(WORD_HOLDS);
                cluster.hear(index, *word, holds, event_cx);
            }
        };
        self.control_cx.about(&self.cluster, self.state.id, conclude);
    }
}

/// Reports a change of the verdict as an opinion about the endpoint.
fn conclusion(
    cluster: &Cluster,
    index: usize,
    change: HealthChange,
    outcome: &CheckOutcome,
    event_cx: EventContext<'_>,
) {
    let (opinion, reason) = match change {
        HealthChange::Up => (Opinion::Up, reason::CHECK_PASSED),
        HealthChange::Down(failure) => (Opinion::Down, word(failure)),
    };
    let said = SourceOpinion {
        source: OpinionSource::Check,
        opinion,
        reason,
        evidence: outcome.to_string(),
    };
    cluster.say(index, said, event_cx);
}

const fn word(failure: CheckFailure) -> &'static str {
    match failure {
        CheckFailure::Refused => reason::CHECK_REFUSED,
        CheckFailure::TimedOut => reason::CHECK_TIMEOUT,
        CheckFailure::Unfit => reason::CHECK_FAILED,
    }
}

/// Sets the initial state of members that have not been checked before. Must be called before the cluster serves.
pub(super) fn prepare(cluster: &Cluster, event_cx: EventContext<'_>) {
    let is_new = |endpoint: &Endpoint| {
        endpoint.state.checks.lock().is_none()
            && endpoint.state.arbiter.entered() > Moment::ZERO
            && endpoint.state.load.picks() == 0
    };
    let anybody = cluster
        .endpoints
        .iter()
        .any(|endpoint| endpoint.is_usable() && !is_new(endpoint));
    for (index, endpoint) in cluster.endpoints.iter().enumerate() {
        let initial = match is_new(endpoint) {
            true if anybody => Initial::beside(Others::Available),
            true => Initial::beside(Others::None),
            false => Initial::Up,
        };
        let pending = {
            let mut checks = endpoint.state.checks.lock();
            if checks.is_some() {
                continue;
            }
            checks.insert(Checks::new(initial)).verdict() == HealthVerdict::Pending
        };
        if pending {
            let said = SourceOpinion {
                source: OpinionSource::Check,
                opinion: Opinion::Down,
                reason: reason::CHECK_PENDING,
                evidence: "waiting for its first check".to_owned(),
            };
            cluster.say(index, said, event_cx);
        }
    }
}

/// Withdraws the opinion of the health checks when they end. Otherwise an unhealthy endpoint would never return.
pub(super) fn end(cluster: &Cluster, index: usize, event_cx: EventContext<'_>) {
    let endpoint = &cluster.endpoints[index];
    if endpoint.state.checks.lock().take().is_some() {
        let said = SourceOpinion {
            source: OpinionSource::Check,
            opinion: Opinion::Unknown,
            reason: reason::CHECK_OFF,
            evidence: String::new(),
        };
        cluster.say(index, said, event_cx);
    }
}

/// Longest time for which readiness waits for the answer to a first check.
const AWAITED: Duration = Duration::from_secs(3);

/// Shortest time between two checks, so that no configuration can cause a busy loop.
const LEAST_PAUSE: Duration = Duration::from_millis(10);

/// Shortest validity of what an endpoint reports about itself in the response to a check. The next response renews or
/// replaces it.
const WORD_HOLDS: Duration = Duration::from_secs(60);
