//! The step after an attempt: its response goes to the client, the request is sent again, or it fails.

use std::time::Duration;

use bellwether_core::Reason;
use bellwether_core::blame::Ending;
use bellwether_core::budget::Spent;
use bellwether_core::retry::{AttemptResult, Exposure, RetryDecision, RetryTarget, RetryTrigger, RetryVeto};
use bellwether_core::turn::TimeLimit;

use super::{Forwarding, LastResult, NextStep, leave_to_fallback};
use crate::forward::attempt::{self, FailedAttempt, UpstreamResponse};
use crate::forward::attempt_guard::event_cx;
use crate::forward::fallback;
use crate::forward::retry_advice::{RetryWish, pushback_of, retryable};
use crate::request::cx::RequestCx;
use bellwether_cluster::Cluster;
use bellwether_message::grpc;
use bellwether_telemetry::DeadlineStage;

/// Greatest body of a refusal that is sent together with its head.
const SHORT_REFUSAL: usize = 64 * 1024;

/// True if head and body should reach the client together. On such a head curl ends its upload short of the announced length. That
/// is a protocol error, which resets the stream, and a body that comes later is lost.
fn refuses_http2_upload(cx: &RequestCx, response: &UpstreamResponse) -> bool {
    cx.version >= http::Version::HTTP_2 && response.head.status.as_u16() >= 300 && !cx.replay.is_complete()
}

impl Forwarding<'_> {
    /// True if the head of a response is not enough to judge it. Most responses need no further wait.
    pub(super) fn needs_more(&self, cx: &RequestCx, response: &UpstreamResponse) -> bool {
        (self.group_request.as_ref()).is_some_and(|group_request| !group_request.passes_at_once(response))
            || response.rest.attempt.is_probe()
            || self.awaits_grpc_status(response)
            || refuses_http2_upload(cx, response)
    }

    fn awaits_grpc_status(&self, response: &UpstreamResponse) -> bool {
        self.retries.depends_on_grpc_status()
            && response.rest.attempt.grpc_status().is_none()
            && grpc::is_grpc(&response.head.headers)
    }

    /// Reads the body of a probe or the status of a gRPC call, checks the response against the rules of a cluster with a leader, and decides.
    pub(super) async fn judge_with_more(
        &mut self,
        cx: &mut RequestCx,
        index: usize,
        mut response: UpstreamResponse,
    ) -> NextStep {
        let attempt = &response.rest.attempt;
        if attempt.is_probe()
            && attempt.ending() == Ending::Answered
            && self.retries.may_move()
            && cx.replay.is_repeatable()
            && !cx.is_grpc
            && self.cluster.has_other_usable(index)
        {
            response = match Box::pin(attempt::read_probe(cx, response)).await {
                Ok(response) => response,
                Err(failed) => return self.judge_failure(cx, index, failed),
            };
        }
        if self.awaits_grpc_status(&response) {
            Box::pin(response.rest.peek(cx, &self.request.route.failure_when)).await;
        }
        if refuses_http2_upload(cx, &response) {
            Box::pin(response.rest.gather(cx, SHORT_REFUSAL)).await;
        }
        self.count(cx, index, &response);
        match self.judge_by_group(cx, index, response).await {
            Ok(response) => self.judge_answer(cx, index, response),
            Err(next) => next,
        }
    }

    /// Counts a response for the log and for outlier detection.
    #[inline]
    pub(super) fn count(&mut self, cx: &mut RequestCx, index: usize, response: &UpstreamResponse) {
        cx.took(response.took);
        self.compare(cx, index, !response.rest.attempt.has_failed());
    }

    /// Decides whether a response goes to the client.
    pub(super) fn judge_answer(
        &mut self,
        cx: &mut RequestCx,
        index: usize,
        response: UpstreamResponse,
    ) -> NextStep {
        if response.rest.attempt.ending() == Ending::Answered
            && !response.rest.attempt.is_failed_probe()
            && (self.retries)
                .retryable_answer(response.head.status.as_u16(), response.rest.attempt.grpc_status())
                .is_none()
        {
            return NextStep::Respond(response);
        }
        self.judge_failed_answer(cx, index, response)
    }

    /// The same for a response that is no success, or that the route retries.
    #[cold]
    fn judge_failed_answer(
        &mut self,
        cx: &mut RequestCx,
        index: usize,
        mut response: UpstreamResponse,
    ) -> NextStep {
        let attempt = &response.rest.attempt;
        let has_other = self.has_other(cx, index);
        let is_suspect = || {
            attempt.ending() == Ending::AnsweredFailure
                && self.retries.retries_suspects()
                && self.cluster.is_suspect(index, cx.worker.tools.wheel.recent())
        };
        // A probe was this proxy's idea, so its client does not pay for it, whatever `retry_on` says.
        let is_endpoints_fault = has_other && (attempt.is_failed_probe() || is_suspect());
        // A cache is there to spare the service, so it asks the same endpoint for such a page again only if `retry_on` says so.
        let is_final = !has_other
            && cx.is_cache_fetch()
            && self.retries.retries_suspects()
            && bellwether_cache::is_lasting(&response.head.headers);
        let again = retryable(cx, &self.retries, &response)
            .filter(|_| !is_final)
            .or(is_endpoints_fault.then_some((Exposure::Maybe, RetryTrigger::Status)));
        if let Some((exposure, trigger)) = again {
            self.was_refused = attempt.ending() == Ending::ConnectFailed && exposure == Exposure::Nothing;
            if trigger == RetryTrigger::Connect {
                self.unreachable(index);
            }
            let wish = pushback_of(cx, &response, exposure);
            if let Some(pause) = self.decide(cx, index, exposure, trigger, wish) {
                // The response is kept during the pause, which is no part of its attempt.
                response.rest.attempt.end_span();
                self.last = LastResult::Answer(response, exposure);
                return NextStep::Retry(pause);
            }
        } else if attempt.has_failed() {
            self.record_not_retryable(cx);
        }
        if response.rest.attempt.has_failed()
            && fallback::replaces_response(self.request, cx, self.head.headers)
        {
            leave_to_fallback(
                self.request,
                cx,
                response,
                again.map_or(Exposure::Maybe, |(exposure, _)| exposure),
            );
            return NextStep::Fail(Reason::RetryExhausted);
        }
        NextStep::Respond(response)
    }

    /// Decides what follows from an attempt without a response.
    pub(super) fn judge_failure(
        &mut self,
        cx: &mut RequestCx,
        index: usize,
        failed: FailedAttempt,
    ) -> NextStep {
        cx.took(failed.took);
        if failed.reason == Reason::LeaderChanged && failed.exposure == Exposure::Nothing {
            self.last = LastResult::Failure(failed.reason);
            return NextStep::Retry(Duration::ZERO);
        }
        let waited = cx.worker.tools.wheel.recent().since(self.sent_at);
        if failed.reason == Reason::Overflow && waited < self.cluster.settings.short_wait() {
            // The connections carry fewer exchanges than were expected, so the request belongs into the queue.
            return NextStep::Retry(Duration::ZERO);
        }
        self.compare(cx, index, false);
        cx.exposed(failed.exposure);
        cx.refusal.detail = failed.detail;
        cx.refusal.reset = failed.reset;
        cx.upstream.breaker.ending = failed.ending;
        let is_clients = matches!(cx.upstream.reached.get(), Some(TimeLimit::Deadline(_)));
        if is_clients && failed.reason == Reason::UpstreamTimeout {
            let stage = DeadlineStage::Attempt;
            self.request.route.metrics.deadline_expired(cx.worker.id, stage);
        }
        if failed.exposure == Exposure::Maybe {
            self.retries.maybe_executed(failed.reason);
        }
        let Some(trigger) = failed.trigger else {
            return NextStep::Fail(failed.reason);
        };
        self.was_refused = failed.ending == Ending::ConnectFailed;

        if trigger == RetryTrigger::Connect && failed.ending != Ending::NotAsked {
            self.unreachable(index);
        }
        match self.decide(cx, index, failed.exposure, trigger, RetryWish::default()) {
            Some(pause) => {
                self.last = LastResult::Failure(failed.reason);
                NextStep::Retry(pause)
            }
            None => NextStep::Fail(failed.reason),
        }
    }

    /// True if a retry could go to an endpoint other than `index`.
    fn has_other(&self, cx: &RequestCx, index: usize) -> bool {
        let now = cx.worker.tools.wheel.recent();
        self.cluster
            .has_other(index, cx.operation(), &self.ask(cx, cx.priority), now)
    }

    /// Tells outlier detection how a request went here that had failed elsewhere.
    #[inline]
    fn compare(&mut self, cx: &RequestCx, index: usize, went_well: bool) {
        if let Some(before) = self.retries.take_failed_elsewhere(index) {
            let mut rng = cx.worker.rng.borrow_mut();
            self.cluster.retried(before, went_well, event_cx(cx), &mut rng);
        }
    }

    /// Asks `RetryState::decide` about another attempt. Returns the pause before it.
    fn decide(
        &mut self,
        cx: &RequestCx,
        endpoint: usize,
        exposure: Exposure,
        trigger: RetryTrigger,
        wish: RetryWish,
    ) -> Option<Duration> {
        let now = cx.worker.tools.wheel.recent();
        let has_broken =
            exposure == Exposure::Maybe && matches!(trigger, RetryTrigger::Reset | RetryTrigger::Stale);
        if has_broken && !self.has_other(cx, endpoint) {
            // A process that is dying still accepts connections. One that was tried before may be back by now.
            self.tried.clear();
        }
        let end = AttemptResult {
            endpoint,
            exposure,
            trigger,
            pushback: wish.pushback,
            binds_only_here: wish.binds_only_here,
            has_other: self.has_other(cx, endpoint),
            is_replayable: cx.replay.is_repeatable(),
            left: cx.time.clock.borrow().left(now),
        };
        let last_response = &self.cluster.endpoints[endpoint].state.last_response;
        let is_crash = trigger == RetryTrigger::Reset && last_response.broke(self.sent_at, now);
        let pay = || if is_crash { Ok(None) } else { pay(cx, self.cluster) };
        let decision = self.retries.decide(&end, pay, &mut cx.worker.rng.borrow_mut());
        match decision {
            RetryDecision::Retry { after, target } => {
                if let RetryTarget::Other { .. } = target {
                    self.exclude(endpoint);
                }
                self.next = Some(target);
                if let Some(trace) = &cx.record.spans {
                    trace.retry.set(Some(trigger));
                }
                Some(after)
            }
            RetryDecision::Stop(veto) => {
                let metrics = &self.request.route.metrics;
                match veto {
                    Some(veto) => cx.refuse_retry(veto),
                    None => self.record_not_retryable(cx),
                }
                if veto == Some(RetryVeto::Deadline) && cx.time.obeys_client {
                    metrics.deadline_expired(cx.worker.id, DeadlineStage::Backoff);
                }
                None
            }
        }
    }
}

/// Takes a retry from the budget, if the cluster and this process can bear one.
fn pay(cx: &RequestCx, cluster: &Cluster) -> Result<Option<Spent>, RetryVeto> {
    if !cx.worker.tools.level().allows_retries() {
        return Err(RetryVeto::Overload);
    }
    if !cluster.has_room_for_retry(cx.priority.of_attempt(2)) || cx.competes_for_slots() {
        return Err(RetryVeto::InFlightCap);
    }
    let (Some(budget), Some(settings)) = (&cluster.budget, &cluster.settings.retry_budget) else {
        return Ok(None);
    };
    let active = u32::try_from(cluster.metrics.in_flight()).unwrap_or(u32::MAX);
    let spent = budget.spend(settings, active, cx.worker.tools.wheel.recent())?;
    Ok(Some(spent))
}
