//! One attempt, counted at its cluster and endpoint until it is judged.
//!
//! Every verdict about an endpoint is formed here. An attempt that is dropped without one says nothing about its endpoint,
//! so a client that disconnects is never held against it. The time for which it has waited may be: an attempt that is overdue
//! is reported while it goes on ([`overdue`]).

mod overdue;
mod rejection;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::adaptive::LimitSample;
use bellwether_core::balance::ZoneSample;
use bellwether_core::blame::{Ending, FIRST_LOOK, blame, is_fair, is_far_longer, is_soon, reported};
use bellwether_core::breaker::Permit;
use bellwether_core::diversion::RequestResult;
use bellwether_core::ejection::Probe;
use bellwether_core::hang::HangWatch;
use bellwether_core::heartbeat::ReportedState;
use bellwether_core::last_response::{Reachability, has_failed};
use bellwether_core::outlier::{Choice, RequestPattern};
use bellwether_core::turn::Upload;
use bellwether_core::written::{Key, WrittenKeys};
use bellwether_core::{AttemptOutcome, Moment, Origin, Reason, outlier};
use http::StatusCode;

use crate::forward::reporter::is_first_hand;
use crate::request::cx::RequestCx;
use crate::request::spans::AttemptSpan;
use crate::worker::Worker;
use bellwether_cluster::outliers::{Attempted, EventContext, kind_of};
use bellwether_cluster::pool::Freshness;
use bellwether_cluster::{Cluster, ClusterSeat, Picked};
use bellwether_headers::{HeaderFlags, Headers};
use bellwether_message::grpc;
use bellwether_message::pushback::{Pushback, pushback};
use bellwether_message::reply::REJECTED;
use bellwether_net::SocketAddress;
use bellwether_snapshot::{FailureWhen, Route};
use bellwether_telemetry::{AttemptEnd, OutcomeLabel, UpstreamFailure, WorkerId};

pub(crate) const GRPC_UNAVAILABLE: u8 = 14;
/// Time for which an endpoint counts as draining after a response has said so. A health check without that wish ends it
/// sooner.
const WISH_HOLDS: Duration = Duration::from_secs(60);

/// Permission of one attempt to pass the breaker of its endpoint.
#[derive(Debug)]
pub(crate) struct BreakerPermit {
    guard: usize,
    permit: Permit,
}

impl BreakerPermit {
    /// True if the attempt is a probe of a half-open breaker.
    pub(crate) fn is_probe(&self) -> bool {
        self.permit.is_probe()
    }
}

/// Endpoint of one attempt, with the permits for it.
#[derive(Debug)]
pub(crate) struct AttemptTarget {
    pub(crate) picked: Picked,
    pub(crate) permit: Option<BreakerPermit>,
    pub(crate) freshness: Freshness,
    /// The request has failed before, after a connection was made.
    pub(crate) has_failed_before: bool,
    pub(crate) choice: Choice,
    /// The request is sent elsewhere if this attempt is given up.
    pub(crate) may_move: bool,
    pub(crate) is_write: bool,
}

/// Asks the breaker of an endpoint for permission, if it has one.
pub(crate) fn request_permit(
    cx: &RequestCx,
    cluster: &Cluster,
    index: usize,
    guard: usize,
) -> Result<Option<BreakerPermit>, Duration> {
    let permit = cluster.ask(index, guard, event_cx(cx), &mut cx.worker.rng.borrow_mut())?;
    Ok(permit.map(|permit| BreakerPermit { guard, permit }))
}

/// Context for decisions about endpoints: this worker at this moment.
pub(crate) fn event_cx(cx: &RequestCx) -> EventContext<'_> {
    cx.worker
        .event_cx(cx.view.snapshot.generation, cx.worker.tools.wheel.recent())
}

/// One attempt, counted at its cluster and endpoint until the verdict.
#[derive(Debug)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "facts that are true or not on their own"
)]
pub(crate) struct AttemptGuard {
    cluster: Arc<Cluster>,
    index: usize,
    /// Set if the endpoint is ejected and this attempt probes it.
    probe: Option<Probe>,
    /// Permission that its breaker waits for a verdict on.
    permit: Option<BreakerPermit>,
    /// Place at the endpoint, if that has a limit.
    seat: Option<ClusterSeat>,
    /// The response time counts for the adaptive limit of the cluster.
    pub(crate) measured: bool,
    /// Generation of the configuration; 32 bits fit beside the flags, which keeps the future of a request small.
    generation: u32,
    /// Set if the request is sampled.
    pub(crate) span: Option<Box<AttemptSpan>>,
    worker: Rc<Worker>,
    started: Moment,
    /// Time from which the endpoint could respond: later than `started` if the body had to come first.
    asked: Moment,
    /// Time from `asked` to the response head.
    rtt: Option<Duration>,
    code: u16,
    grpc: Option<u8>,
    /// End of the attempt, as far as it is known. One that is dropped was cancelled by its client, or was a copy.
    ending: Ending,
    /// Wait that the endpoint asked for.
    hint: Option<Duration>,
    /// The request has failed before, after a connection was made.
    has_failed_before: bool,
    is_write: bool,
    /// The endpoint has the whole request, so any further wait is for the endpoint.
    pub(crate) is_sent: bool,
    /// Counted as waiting for the endpoint: while connecting, and once all is sent.
    is_waiting: bool,
    /// Outlier detection has its result.
    is_judged: bool,
    /// Keys of the route, from the response head on.
    written: WrittenKeys,
    choice: Choice,
    /// The request is sent elsewhere if this attempt is given up.
    may_move: bool,
    watch: HangWatch,
    /// Set if the response is yet to be compared with those of other endpoints.
    pattern: Option<RequestPattern>,
    /// The response is a stream, and nothing has followed its head.
    pub(crate) awaits_content: bool,
    /// The client has left while it waited for more of a body of known length.
    pub(crate) is_left_waiting: bool,
    /// Reason for which a Bellwether behind this one has ended the request.
    reported: Option<Reason>,
}

impl AttemptGuard {
    #[inline(always)]
    pub(crate) fn begin(cx: &RequestCx, cluster: &Arc<Cluster>, target: AttemptTarget, now: Moment) -> Self {
        let worker = &cx.worker;
        let Picked { index, probe, seat } = target.picked;
        cluster.attempt_began(index, worker.id, now);
        Self {
            cluster: Arc::clone(cluster),
            index,
            probe,
            permit: target.permit,
            seat,
            measured: false,
            generation: cx.view.snapshot.generation as u32,
            span: cx
                .record
                .spans
                .as_ref()
                .map(|trace| AttemptSpan::begin(cx, trace, cluster, index)),
            worker: Rc::clone(worker),
            started: now,
            asked: now,
            rtt: None,
            code: 0,
            grpc: None,
            ending: Ending::ClientLeft,
            hint: None,
            has_failed_before: target.has_failed_before,
            is_write: target.is_write,
            is_sent: false,
            is_waiting: true,
            is_judged: false,
            written: WrittenKeys::NONE,
            choice: target.choice,
            may_move: target.may_move,
            watch: HangWatch::default(),
            pattern: None,
            awaits_content: false,
            is_left_waiting: false,
            reported: None,
        }
    }

    /// Updates the progress of the upload. While the body is still coming, nothing waits for the endpoint.
    pub(crate) fn sent(&mut self, upload: Upload) {
        let is_sent = upload == Upload::Done;
        self.is_sent = is_sent;
        if std::mem::replace(&mut self.is_waiting, is_sent) == is_sent {
            return;
        }
        let load = &self.cluster.endpoints[self.index].state.load;
        if is_sent {
            self.asked = self.worker.tools.wheel.recent();
            load.wait(self.asked);
        } else {
            load.unheard();
            self.watch.answered(load);
        }
    }

    fn id(&self) -> WorkerId {
        self.worker.id
    }

    /// Records the response head.
    pub(crate) fn answered(&mut self, status: StatusCode, headers: &Headers, route: &Route, now: Moment) {
        if !self.is_sent {
            // The endpoint did not have to respond yet.
            self.asked = now;
        }
        self.rtt = Some(now.since(self.asked));
        let state = &self.cluster.endpoints[self.index].state;
        if !std::mem::replace(&mut self.is_waiting, false) {
            state.load.wait(now);
        }
        state.load.heard(now);
        self.watch.answered(&state.load);
        self.code = status.as_u16();
        self.written = route.written;
        let when = &route.failure_when;
        let outcome = when.of_status(status, None);
        if outcome == AttemptOutcome::Success && !headers.has(HeaderFlags::GRPC) {
            // A head is a sign of life, however long its body takes.
            state.last_response.record(outcome, now);
            self.ending = Ending::Answered;
        } else {
            self.classify(status, headers, when, now);
        }
        match self.ending {
            Ending::Answered if !self.is_sent => {}
            Ending::Answered => self.adapt(LimitSample::Answered(now.since(self.asked)), now),
            Ending::AnsweredFailure => {
                self.cluster
                    .metrics
                    .attempt_failed(self.id(), UpstreamFailure::Status);
                self.adapt(LimitSample::Failed, now);
            }
            Ending::AskedForLess => self.adapt(LimitSample::Failed, now),
            _ => {}
        }
    }

    /// Finds the ending of a response that may be no success.
    fn classify(&mut self, status: StatusCode, headers: &Headers, when: &FailureWhen, now: Moment) {
        let outcome = when.of_status(status, None);
        let code = headers
            .has(HeaderFlags::GRPC)
            .then(|| grpc::GrpcCode::of(headers))
            .flatten();
        let code = code.map(|code| code.number());
        let is_success = |outcome| matches!(outcome, AttemptOutcome::Success | AttemptOutcome::Slow);
        let is_good = is_success(outcome) && code.is_none_or(|code| is_success(when.of_grpc(code)));
        if let Some(word) = headers.get(REJECTED).filter(|_| !is_good) {
            let reason = Reason::parse(word.as_bytes());
            let is_own = is_first_hand(headers, self.address());
            // From further away, a failure is a response like any other, and a refusal is only passed on.
            let is_refusal = reason.is_none_or(|reason| {
                matches!(
                    reported(reason, false),
                    Ending::RefusedFurtherOn | Ending::AskedForLess
                )
            });
            if is_own || is_refusal {
                self.grpc = code;
                let is_told = |reason: &Reason| is_own || reported(*reason, false) != Ending::AskedForLess;
                return self.believe(reason.filter(is_told), now);
            }
        }
        self.cluster.endpoints[self.index]
            .state
            .last_response
            .record(outcome, now);
        (self.ending, self.hint) = match outcome {
            _ if is_success(outcome) => (Ending::Answered, None),
            _ => match when.of_status(status, self.hint(headers, now)) {
                AttemptOutcome::Pushback(hint) => (Ending::AskedForLess, hint),
                _ => (Ending::AnsweredFailure, None),
            },
        };
        if let Some(code) = code {
            self.grpc(code, when);
        }
    }

    /// Takes the report of a Bellwether between this one and the service for the result of the attempt.
    #[cold]
    fn believe(&mut self, reason: Option<Reason>, now: Moment) {
        let state = &self.cluster.endpoints[self.index].state;
        let was_refusing = state.last_response.reachability() != Reachability::Accepts;
        self.reported = reason;
        self.ending = match reason.map(|reason| reported(reason, was_refusing)) {
            // Its time limit may be a short deadline of the client, which was passed on.
            Some(Ending::TimedOut | Ending::AttemptTimedOut) if !self.was_fair(self.written, now) => {
                Ending::ClientDeadlineShort
            }
            ending => ending.unwrap_or(Ending::RefusedFurtherOn),
        };
        if let Some(failure) = failure_of(self.ending) {
            self.cluster.metrics.attempt_failed(self.id(), failure);
            state.last_response.unconnected(self.kind(), now);
        }
    }

    /// The cluster, and the index of the endpoint in it.
    pub(crate) fn endpoint(&self) -> (Arc<Cluster>, usize) {
        (Arc::clone(&self.cluster), self.index)
    }

    /// Address of the endpoint.
    pub(crate) fn address(&self) -> &SocketAddress {
        &self.cluster.endpoints[self.index].address
    }

    /// Reason for which a Bellwether behind this one has ended the request.
    pub(crate) const fn reported(&self) -> Option<Reason> {
        self.reported
    }

    /// Gives the adaptive limit of the cluster its sample, once.
    fn adapt(&mut self, sample: LimitSample, now: Moment) {
        if std::mem::take(&mut self.measured) {
            self.cluster.adapt(sample, now);
        }
    }

    /// Marks the endpoint as draining, because its response said so. A client may have caused that, so it is only a
    /// preference: if all endpoints say it, they are used all the same.
    pub(crate) fn wishes_to_leave(&self, now: Moment) {
        self.cluster
            .hear(self.index, ReportedState::Drain, WISH_HOLDS, self.event_cx(now));
    }

    fn event_cx(&self, now: Moment) -> EventContext<'_> {
        self.worker.event_cx(self.generation.into(), now)
    }

    /// Records the gRPC status, from the head or the trailers, as the final result.
    pub(crate) fn grpc(&mut self, code: u8, when: &FailureWhen) {
        self.grpc = Some(code);
        match when.of_grpc(code) {
            AttemptOutcome::Success | AttemptOutcome::Slow | AttemptOutcome::Ignored => {}
            AttemptOutcome::Pushback(hint) => (self.ending, self.hint) = (Ending::AskedForLess, hint),
            AttemptOutcome::Failure(_) => {
                self.cluster
                    .metrics
                    .attempt_failed(self.id(), UpstreamFailure::Grpc);
                self.ending = if is_soon(self.since_head()) {
                    Ending::AnsweredFailure
                } else {
                    // A restart ends streams with a status too.
                    Ending::BrokeOffLate
                };
            }
        }
    }

    fn since_head(&self) -> Duration {
        let head = self.asked.plus(self.rtt.unwrap_or_default());
        self.worker.tools.wheel.recent().since(head)
    }

    fn hint(&self, headers: &Headers, now: Moment) -> Option<Duration> {
        match pushback(headers, self.worker.since_epoch(now))? {
            Pushback::After(wait) => Some(wait),
            Pushback::Never => None,
        }
    }

    /// gRPC status, as far as it is known.
    pub(crate) fn grpc_status(&self) -> Option<u8> {
        self.grpc
    }

    /// Kind of result for outlier detection.
    fn kind(&self) -> outlier::FailureStage {
        if (self.rtt.is_none() || self.reported.is_some())
            && let Some(failure) = failure_of(self.ending)
        {
            return match kind_of(failure) {
                kind if kind.is_unconnected() && self.reported.is_some() => {
                    outlier::FailureStage::RefusedBehind
                }
                kind => kind,
            };
        }
        match (self.code, self.grpc) {
            _ if self.written.has(Key::FailureStatus) && self.ending == Ending::Answered => {
                outlier::FailureStage::Other
            }
            (502..=504, _) | (_, Some(GRPC_UNAVAILABLE)) => outlier::FailureStage::Gateway,
            (500.., _) => outlier::FailureStage::ServerError,
            _ => outlier::FailureStage::Other,
        }
    }

    /// Outcome in the words that policies are given.
    fn outcome(&self) -> AttemptOutcome {
        match self.ending {
            Ending::AnsweredFailure => AttemptOutcome::Failure(Origin::Remote),
            Ending::AskedForLess => AttemptOutcome::Pushback(self.hint),
            Ending::Answered if self.watch.is_stalled() => AttemptOutcome::Ignored,
            ending => blame(ending).endpoint.outcome(),
        }
    }

    /// End of the attempt, as far as it is known.
    pub(crate) fn ending(&self) -> Ending {
        self.ending
    }

    /// True if the endpoint has had a fair chance to respond.
    pub(crate) fn had_time(&self, route: WrittenKeys, now: Moment) -> bool {
        self.is_waiting && self.was_fair(route, now)
    }

    fn was_fair(&self, route: WrittenKeys, now: Moment) -> bool {
        let (waited, usual) = (now.since(self.asked), self.cluster.usual_response_time(now));
        let is_counted = self.cluster.settings.written.has_ejection_rule() || route.has(Key::BreakerRule);
        is_fair(waited, usual)
            || (is_counted && (is_far_longer(waited, usual) || (usual.is_none() && waited >= FIRST_LOOK)))
    }

    /// True if the endpoint itself has responded with what the route calls a failure.
    pub(crate) fn has_failed(&self) -> bool {
        let asked_to_wait = self.ending == Ending::AskedForLess && self.hint.is_some();
        let is_reported = self.reported.is_some() && self.outcome() != AttemptOutcome::Ignored;
        (self.ending == Ending::AnsweredFailure || asked_to_wait || is_reported) && self.code != 429
    }

    /// True if the attempt tested an ejected endpoint, which has not served it.
    pub(crate) fn is_failed_probe(&self) -> bool {
        self.is_probe()
            && (matches!(self.ending, Ending::AnsweredFailure | Ending::AskedForLess)
                || matches!(self.outcome_of_trial(), Some(AttemptOutcome::Failure(_))))
    }

    /// Hands the place at the endpoint over to a retry, if that goes to the same one.
    pub(crate) fn hand_over_seat(&mut self, index: usize) -> Option<ClusterSeat> {
        self.seat.take_if(|_| self.index == index)
    }

    /// Records an accepted upgrade: the endpoint works, whatever ends the connection later.
    pub(crate) fn switched(&mut self) {
        self.ending = Ending::Switched;
        self.cluster.endpoints[self.index].state.load.count_tunnel(true);
        self.judge(self.worker.tools.wheel.recent());
    }

    /// Ends the span of the attempt, if it has an open one.
    #[inline]
    pub(crate) fn end_span(&mut self) {
        if let Some(span) = self.span.take() {
            span.end(&self.worker, self.ending, self.code, self.grpc);
        }
    }

    /// Keeps a failed response from counting against the endpoint, because the request should not have been sent there.
    pub(crate) fn excuse(&mut self) {
        self.ending = Ending::EndedByProxy;
    }

    /// Ends the attempt with the verdict of its response head.
    pub(crate) fn succeed(self) {
        drop(self);
    }

    /// Ends the attempt whose response broke off. `is_first` is true if no other exchange was counted for the loss of its
    /// connection.
    pub(crate) fn broke_off(mut self, is_first: bool) {
        self.cluster
            .metrics
            .attempt_failed(self.id(), UpstreamFailure::Truncated);
        if self.is_probe() {
            self.cluster.endpoints[self.index].state.ejection.end_trials();
        }
        self.ending = if is_first && is_soon(self.since_head()) {
            Ending::BrokeOff
        } else {
            Ending::BrokeOffLate
        };
    }

    /// True if the endpoint stays ejected until the result of this attempt is known.
    pub(crate) fn is_probe(&self) -> bool {
        self.probe.is_some()
    }

    /// Reports the result to outlier detection and the breaker, once each.
    fn judge(&mut self, now: Moment) {
        self.report_to_breaker(now);
        self.report_to_ejection(now);
    }

    pub(crate) fn report_to_ejection(&mut self, now: Moment) {
        if std::mem::replace(&mut self.is_judged, true) {
            return;
        }
        let outcome = match self.outcome() {
            AttemptOutcome::Success if self.watch.is_overdue() => AttemptOutcome::Slow,
            outcome => outcome,
        };
        let last_response = &self.cluster.endpoints[self.index].state.last_response;
        last_response.record(outcome, now);
        if let Some(has_failed) = has_failed(outcome, || self.kind()) {
            self.record_result(has_failed, now);
        } else if self.is_write && self.ending == Ending::ClientLeft && self.had_time(self.written, now) {
            // Nothing is overdue at a lone endpoint, so only this shows that it has frozen.
            (self.cluster.state.diversion).record(true, RequestResult::Failed, now);
        }
        self.report_sample();
        let outcome = self.outcome_of_trial().unwrap_or(outcome);
        let probe = self.probe.take();
        let has_lost_client =
            probe.is_some() && self.awaits_content && matches!(outcome, AttemptOutcome::Failure(_));
        let attempted = self.attempted(outcome, now);
        let mut rng = self.worker.rng.borrow_mut();
        self.cluster
            .attempted(self.index, probe, attempted, self.event_cx(now), &mut rng);
        // A response that has begun cannot be repeated, so each further trial would cost a request.
        if has_lost_client {
            self.cluster.endpoints[self.index].state.ejection.end_trials();
        }
    }

    /// Records the result for the choice between main endpoints and their backups or fallback.
    #[inline]
    fn record_result(&self, has_failed: bool, now: Moment) {
        if self.is_write {
            (self.cluster.endpoints[self.index].state.last_response).record_write(has_failed);
        }
        // A static copy of a site refuses writes with 405.
        let result = if has_failed || (self.is_write && self.code == 405) {
            RequestResult::Failed
        } else if self.code >= 400 || self.grpc.is_some_and(|code| code != 0) {
            RequestResult::Rejected
        } else {
            RequestResult::Served
        };
        (self.cluster.state.diversion).record(self.is_write, result, now);
    }

    /// Outcome for the balancer. A request that fails again is ignored: an endpoint that gets the
    /// requests which failed elsewhere would look worse than it is. So is a 429, because steering around a rate limit would defeat it.
    fn compared(&self) -> AttemptOutcome {
        match self.outcome() {
            AttemptOutcome::Failure(_) if self.has_failed_before && !self.kind().is_unconnected() => {
                AttemptOutcome::Ignored
            }
            AttemptOutcome::Pushback(_) if self.kind() != outlier::FailureStage::Gateway => {
                AttemptOutcome::Ignored
            }
            outcome => outcome,
        }
    }

    /// Reports the result to the comparison of near and far endpoints.
    #[inline(never)]
    fn compare_zones(&self, is_error: bool, now: Moment) {
        let outcome = self.outcome();
        // The time of a request that is still coming is that of its client.
        let says_something = self.is_sent || is_error;
        if says_something && self.choice != Choice::Sole && !self.has_failed_before {
            let is_unfinished = self.is_left_waiting || self.awaits_content || self.watch.is_stalled();
            let head = if is_unfinished { None } else { self.rtt };
            let sample = ZoneSample::of(outcome, is_error, head, now.since(self.asked));
            let load = &self.cluster.endpoints[self.index].state.load;
            self.cluster.balancer.record(self.index, load, sample, now);
        }
    }

    fn attempted(&self, outcome: AttemptOutcome, now: Moment) -> Attempted {
        Attempted {
            outcome,
            kind: self.kind(),
            began: self.started,
            took: self.rtt.unwrap_or_else(|| now.since(self.asked)),
            choice: self.choice,
            has_failed_before: self.has_failed_before,
        }
    }

    /// Records that the response has begun. That is the verdict for the endpoint's breaker, unless a configured failure
    /// rate counts how calls end.
    pub(crate) fn begun(&mut self) {
        if let Some(BreakerPermit { guard, permit }) = &self.permit
            && !self.cluster.waits_for_end(self.index, *guard, permit)
        {
            self.report_to_breaker(self.worker.tools.wheel.recent());
        }
    }

    /// Reports the result to the endpoint's breaker, once.
    fn report_to_breaker(&mut self, now: Moment) {
        let Some(BreakerPermit { guard, permit }) = self.permit.take() else {
            return;
        };
        let outcome = match self.ending {
            // The breaker's rules are absolute: every broken response counts, however long it lasted and however many
            // broke with it.
            Ending::BrokeWithOthers | Ending::BrokeOff | Ending::BrokeOffLate => {
                AttemptOutcome::Failure(Origin::Local)
            }
            _ => self.outcome(),
        };
        let attempted = self.attempted(outcome, now);
        self.cluster
            .judged(self.index, guard, permit, attempted, self.event_cx(now));
    }

    /// Ends the attempt without a response.
    pub(crate) fn ended(mut self, ending: Ending) {
        self.ending = ending;
        // The endpoint takes at least as long as such a deadline, which the balancer has to know.
        self.is_sent &= ending == Ending::ClientDeadlineShort;
        let Some(failure) = failure_of(ending) else { return };
        self.cluster.metrics.attempt_failed(self.id(), failure);
        let sample = match failure {
            UpstreamFailure::PerTryTimeout | UpstreamFailure::ConnectTimeout => LimitSample::TimedOut,
            _ => LimitSample::Failed,
        };
        self.adapt(sample, self.worker.tools.wheel.recent());
    }
}

/// Kind of upstream failure for the metrics; `None` where the endpoint is not the cause.
const fn failure_of(ending: Ending) -> Option<UpstreamFailure> {
    match ending {
        Ending::ConnectFailed => Some(UpstreamFailure::ConnectRefused),
        Ending::ConnectTimeout => Some(UpstreamFailure::ConnectTimeout),
        Ending::TlsFailed => Some(UpstreamFailure::Tls),
        Ending::BrokeBeforeHead | Ending::BrokeWithOthers => Some(UpstreamFailure::Reset),
        Ending::Malformed => Some(UpstreamFailure::Protocol),
        Ending::TimedOut | Ending::AttemptTimedOut | Ending::Silent => Some(UpstreamFailure::PerTryTimeout),
        Ending::BrokeOff | Ending::BrokeOffLate => Some(UpstreamFailure::Truncated),
        Ending::ClientLeft
        | Ending::ClientLeftAnswer
        | Ending::ClientFailed
        | Ending::ClientStoppedReading
        | Ending::ClientDeadlineShort
        | Ending::StaleConnection
        | Ending::Answered
        | Ending::AnsweredFailure
        | Ending::AskedForLess
        | Ending::NotProcessed
        | Ending::RefusedFurtherOn
        | Ending::Switched
        | Ending::EndedByProxy
        | Ending::NotAsked
        | Ending::Copy => None,
    }
}

impl Drop for AttemptGuard {
    fn drop(&mut self) {
        let now = self.worker.tools.wheel.recent();
        let (duration, waited) = (now.since(self.started), now.since(self.asked));
        if self.is_waiting {
            self.cluster.endpoints[self.index].state.load.unheard();
            self.given_up(now);
        }
        let endpoint = &self.cluster.endpoints[self.index];
        match self.compared() {
            // The response time of a request that is still coming says nothing.
            AttemptOutcome::Success if !self.is_sent => endpoint.state.load.end_ignored(),
            // The client stopped waiting: the endpoint takes at least this long, or it would look idle and attract
            // requests.
            AttemptOutcome::Ignored if self.is_sent && self.rtt.is_none() => {
                endpoint.state.load.end_at_least(waited, now);
            }
            AttemptOutcome::Ignored => endpoint.state.load.end_ignored(),
            outcome => endpoint
                .state
                .load
                .finish(self.rtt.unwrap_or(waited), outcome, now),
        }
        self.judge(now);
        let endpoint = &self.cluster.endpoints[self.index];
        let outcome = OutcomeLabel::from(self.outcome());
        let is_error =
            outcome == OutcomeLabel::Failure || self.code >= 400 || self.grpc.is_some_and(|code| code != 0);
        endpoint.state.load.record_error(is_error);
        if self.cluster.balancer.distance(self.index).is_some() {
            self.compare_zones(is_error, now);
        }
        if matches!(self.ending, Ending::Switched) {
            endpoint.state.load.count_tunnel(false);
        } else {
            (endpoint.state.load).record_rest(waited.saturating_sub(self.rtt.unwrap_or(waited)));
        }
        self.cluster.metrics.attempt_ended_at(
            &endpoint.metrics,
            self.worker.id,
            &AttemptEnd {
                code: self.code,
                outcome,
                duration,
            },
        );
        if outcome == OutcomeLabel::Failure {
            endpoint.state.last_failure.record(
                failure_of(self.ending).filter(|_| self.reported.is_none()),
                self.code,
                now,
            );
        }
        self.end_span();
    }
}
