//! The circuit breaker of a request: asked once for permission, and told the result once.
//!
//! The result is reported with the response head, so that an exchange that lasts for hours closes a breaker as well as a
//! short one. gRPC reports the status of a call after the head, so the first frame counts too. Without a response head the
//! end of the request is the result.

use std::task::Context;
use std::time::Duration;

use bellwether_core::blame::{Ending, blame};
use bellwether_core::breaker::{BreakerState, Details, Permit, Traits, Transition};
use bellwether_core::written::Key;
use bellwether_core::{AttemptOutcome, Moment, Origin, Reason};
use http::Method;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::forward::attempt_guard::{AttemptGuard, GRPC_UNAVAILABLE};
use crate::forward::body::Streaming;
use crate::request::cx::{RequestCx, TurnedAway, VerdictAt};
use bellwether_cluster::active_breaker::ActiveBreaker;
use bellwether_headers::Headers;
use bellwether_message::grpc;
use bellwether_message::operation::Operation;
use bellwether_snapshot::{FailureWhen, Guards};
use bellwether_telemetry::BreakerCall;

/// A gRPC response without a frame for this long after its head is a stream, and counts as a success.
const FIRST_FRAME: Duration = Duration::from_millis(250);

/// Reasons for an incomplete response that are caused by the endpoint.
const BROKE_OFF: [Option<Reason>; 3] = [
    Some(Reason::UpstreamClosed),
    Some(Reason::UpstreamReset),
    Some(Reason::UpstreamProtocol),
];

impl RequestCx {
    /// Operation on the data: where one endpoint leads, all rules of the route determine it, elsewhere its `kind` or the method.
    pub(crate) fn operation(&self) -> Operation {
        if let Some(routed_to) = &self.upstream.routed_to {
            return routed_to.operation;
        }
        match self.route().and_then(|route| route.operation.fixed) {
            Some(fixed) => fixed,
            None if self.method.is_safe() => Operation::Read,
            None => Operation::Write,
        }
    }

    /// Properties that it shares with other requests; needed only when some have failed.
    fn traits(&self) -> Traits {
        let details = self.upstream.breaker.details.as_deref();
        Traits::of(self.method.as_str(), self.uri.path(), self.client_ip)
            .with_details(details.copied().unwrap_or_default())
    }

    fn details(&self, headers: &Headers) -> Details {
        let segments = (self.uri.path().split('/').zip(1..))
            .map(|(segment, depth)| xxh3_64_with_seed(segment.as_bytes(), depth));
        let parameters = self.uri.query().unwrap_or_default().split('&');
        let others = parameters
            .chain(self.uri.host())
            .map(|text| xxh3_64(text.as_bytes()));
        let lines =
            (headers.lines()).map(|line| xxh3_64_with_seed(line.value.as_bytes(), xxh3_64(line.name)));
        Details::of(segments.chain(others).chain(lines))
    }

    pub(super) fn has_written(&self, key: Key) -> bool {
        self.route().is_some_and(|route| route.written.has(key))
    }

    /// True if the client gets the service's own response, and that does not say "unavailable".
    fn has_error_response(&self) -> bool {
        self.record.reason.is_none()
            && matches!(
                self.upstream.breaker.ending,
                Ending::Answered | Ending::AnsweredFailure
            )
            && self.record.status != 503
            && self.record.grpc_status != Some(GRPC_UNAVAILABLE)
    }

    /// Asks the breaker for permission.
    pub(crate) fn ask_breaker(&mut self, guards: &Guards, headers: &Headers) -> Result<(), Reason> {
        let (active_breaker, worker) = (guards.of(self.operation()), &self.worker);
        if active_breaker.settings.has_fallback {
            self.upstream.breaker.details = Some(Box::new(self.details(headers)));
        }
        let now = worker.tools.wheel.recent();
        let state = active_breaker.breaker.state();
        if state != BreakerState::Closed && !self.has_written(Key::OpenDuration) {
            self.pass_sign_of_life(active_breaker, now);
            if self.is_spared_as_probe(guards, now) {
                active_breaker.metrics.called(worker.id, BreakerCall::Rejected);
                return Err(Reason::BreakerOpen);
            }
        }
        let changed = |change: &Transition| self.report_change(active_breaker, change);
        let rng = &mut worker.rng.borrow_mut();
        let admitted = active_breaker.admit(&|| self.traits(), worker.id, now, rng, changed);
        self.upstream.breaker.permit = Some(admitted.map_err(|left| {
            if state == BreakerState::ForcedOpen {
                self.upstream.turned_away = Some(TurnedAway::ByOperator);
            }
            // The header has whole seconds, and 0 would mean at once.
            self.refusal.retry_after = Some(left.max(Duration::from_secs(1)));
            Reason::BreakerOpen
        })?);
        self.upstream.breaker.verdict = VerdictAt::Head;
        Ok(())
    }

    /// True for a write that a healthy fallback can serve, while the breaker waits for a read to probe with. A probe that fails
    /// costs a read nothing, whereas a write is lost. A breaker of writes alone sees no reads.
    #[cold]
    fn is_spared_as_probe(&self, guards: &Guards, now: Moment) -> bool {
        let ActiveBreaker {
            breaker, settings, ..
        } = &guards.writes;
        let has_alternative = || {
            let route = self.route().filter(|_| !self.upstream.is_fallback)?;
            self.view.snapshot.healthy_fallback(route, Reason::BreakerOpen)
        };
        self.operation() == Operation::Write
            && guards.reads.is_none()
            && has_alternative().is_some()
            && breaker.prefers_other_probe(settings, &|| self.traits(), now)
    }

    /// Tells a breaker that is not closed when its cluster last showed that it works.
    fn pass_sign_of_life(&self, active_breaker: &ActiveBreaker, now: Moment) {
        if let Some(cluster) = self.cluster_in_use()
            && let Some(change) = active_breaker.breaker.heed(cluster.last_sign_of_life(), now)
        {
            self.report_change(active_breaker, &change);
        }
    }

    /// Logs and counts a change of a breaker's state.
    fn report_change(&self, active_breaker: &ActiveBreaker, change: &Transition) {
        let worker = &self.worker;
        active_breaker.changed(worker.id, &worker.events, self.view.snapshot.generation, change);
    }

    /// True if the request is a probe of a half-open breaker: it is sent once, and never copied.
    pub(crate) fn is_probe(&self) -> bool {
        self.upstream
            .breaker
            .permit
            .as_ref()
            .is_some_and(Permit::is_probe)
    }

    /// True if the request is sent during an outage of its route.
    pub(crate) fn is_sent_into_outage(&self) -> bool {
        (self.upstream.breaker.permit.as_ref()).is_some_and(Permit::is_likely_to_fail)
            && self
                .active_breaker()
                .is_some_and(|(_, active)| active.settings.is_for_outages())
    }

    /// Determines whether the response head is enough for the breakers.
    pub(crate) fn judge_later(&mut self, headers: &Headers, rest: &mut Streaming) {
        // All gRPC calls are POST.
        if self.method == Method::POST
            && self.record.grpc_status.is_none()
            && !rest.has_begun()
            && grpc::is_grpc(headers)
        {
            self.upstream.breaker.verdict = VerdictAt::Frame;
        } else {
            rest.attempt.begun();
        }
    }

    /// Reports the result with the response head, unless gRPC tells it later.
    pub(crate) fn answered(&mut self) {
        self.end_outgoing_wait();
        self.record.ttfb = Some(self.worker.tools.wheel.recent().since(self.started));
        if let VerdictAt::Head = self.upstream.breaker.verdict {
            self.judge_begun();
        }
    }

    /// Reports the result with the first frame of the response.
    pub(crate) fn judge_frame(&mut self, attempt: &mut AttemptGuard) {
        if let VerdictAt::Frame | VerdictAt::FrameOr(_) = self.upstream.breaker.verdict {
            self.upstream.breaker.verdict = VerdictAt::Head;
            attempt.begun();
            self.judge_begun();
        }
    }

    /// Reports a success if the first frame takes long.
    pub(crate) fn judge_silence(&mut self, attempt: &mut AttemptGuard, task: &mut Context<'_>) {
        if let VerdictAt::Frame = self.upstream.breaker.verdict {
            let wheel = &self.worker.tools.wheel;
            let timer = wheel.timer();
            timer.set(wheel.now().plus(FIRST_FRAME));
            self.upstream.breaker.verdict = VerdictAt::FrameOr(timer);
        }
        if let VerdictAt::FrameOr(timer) = &self.upstream.breaker.verdict
            && timer.poll_expired(task).is_ready()
        {
            self.judge_frame(attempt);
        }
    }

    /// Reports the result of a response that has begun, unless a configured failure rate counts how calls end.
    fn judge_begun(&mut self) {
        let Some(permit) = self.upstream.breaker.permit.take() else {
            return;
        };
        let Some((when, active_breaker)) = self.active_breaker() else {
            return;
        };
        let outcome = self.breaker_outcome(when);
        // The end of an upgraded connection is not counted.
        let is_tunnel = self.record.status == 101 || self.method == Method::CONNECT;
        if outcome == AttemptOutcome::Success
            && !is_tunnel
            && active_breaker
                .breaker
                .waits_for_end(&active_breaker.settings, &permit)
        {
            self.upstream.breaker.permit = Some(permit);
            self.upstream.breaker.verdict = VerdictAt::End;
        } else {
            self.judge(permit, active_breaker, outcome, self.worker.tools.wheel.recent());
        }
    }

    /// Reports the result of the request, if that has not been done.
    pub(crate) fn report_to_breaker(&mut self, now: Moment) {
        let Some(permit) = self.upstream.breaker.permit.take() else {
            return;
        };
        if let Some((when, active_breaker)) = self.active_breaker() {
            self.judge(permit, active_breaker, self.breaker_outcome(when), now);
        }
    }

    /// Breaker of this request, and the failures that its route defines.
    pub(super) fn active_breaker(&self) -> Option<(&FailureWhen, &ActiveBreaker)> {
        let route = self.route()?;
        let guards = route.breakers.toward(self.upstream.cluster?)?;
        Some((&route.failure_when, guards.of(self.operation())))
    }

    fn judge(&self, permit: Permit, active_breaker: &ActiveBreaker, outcome: AttemptOutcome, now: Moment) {
        let outcome = match active_breaker.slow {
            Some(slow) if self.waited_for_service(now) > slow => self.slow_outcome(active_breaker, outcome),
            _ => outcome,
        };
        let who = || {
            self.traits()
                .with_error_response(self.has_error_response() && !self.has_written(Key::Outage))
        };
        let breaker = &active_breaker.breaker;
        let change = breaker.record(&active_breaker.settings, permit, outcome, &who, now);
        if let Some(change) = &change {
            self.report_change(active_breaker, change);
        }
    }

    /// Time until the response head, without the delays that this proxy or the client caused.
    fn waited_for_service(&self, now: Moment) -> Duration {
        let waited = self.record.ttfb.unwrap_or_else(|| now.since(self.started));
        waited.saturating_sub(self.before_service())
    }

    /// Outcome of a call that took longer than its breaker allows.
    fn slow_outcome(&self, active_breaker: &ActiveBreaker, outcome: AttemptOutcome) -> AttemptOutcome {
        let gave_up = self.record.reason == Some(Reason::ClientClosed);
        match outcome {
            AttemptOutcome::Success => AttemptOutcome::Slow,
            // Where slow responses open the breaker, a client that gave up on one counts like the response.
            AttemptOutcome::Ignored if gave_up && active_breaker.settings.slow_rate.is_some() => {
                AttemptOutcome::Slow
            }
            outcome => outcome,
        }
    }

    /// Outcome of the request for its breaker.
    fn breaker_outcome(&self, when: &FailureWhen) -> AttemptOutcome {
        match self.upstream.breaker.ending {
            Ending::AskedForLess => AttemptOutcome::Pushback(
                (self.upstream.breaker.asked_to_wait).map(|wait| Duration::from_millis(wait.into())),
            ),
            // The response had begun and broke off.
            Ending::Answered if BROKE_OFF.contains(&self.record.reason) => {
                AttemptOutcome::Failure(Origin::Local)
            }
            // gRPC may send the status after the head.
            Ending::Answered => self
                .record
                .grpc_status
                .map_or(AttemptOutcome::Success, |code| when.of_grpc(code)),
            ending => blame(ending).route.outcome(),
        }
    }
}
