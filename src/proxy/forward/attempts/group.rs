//! Steps of the retry loop in a cluster with a leader: [`GroupRequest`] selects the endpoints before each attempt, and decides
//! whether the response may be passed on.

use std::pin::pin;
use std::time::Duration;

use bellwether_consistency::group::Durability;
use bellwether_consistency::group::fence::WriteOutcome;
use bellwether_consistency::group::review::Open;
use bellwether_core::Reason;
use bellwether_core::blame::Ending;
use bellwether_core::retry::Exposure;
use bellwether_core::turn::Upload;

use super::{Forwarding, LastResult, LaterClusters, NextStep, set_aside};
use crate::forward::attempt::{FailedAttempt, UpstreamResponse};
use crate::forward::retry_advice::retryable;
use crate::forward::upgrade;
use crate::leader::GroupRequest;
use crate::leader::response_check::ResponseCheck;
use crate::leader::tie::Tie;
use crate::request::cx::RequestCx;
use crate::timeline::noting_wait;
use bellwether_telemetry::WaitKind;

impl<'a> Forwarding<'a> {
    /// Prepares the routing in a cluster with a leader.
    pub(super) async fn prepare_group(&mut self, cx: &mut RequestCx) -> Result<(), Reason> {
        let (target, headers) = self.head.parts();
        self.group_request =
            GroupRequest::prepare(self.request, cx, self.cluster, target, headers, self.time_limit).await?;
        Ok(())
    }

    /// Selects the endpoints for the next attempt. Where one has to lead, this may wait for it.
    pub(super) async fn place(&mut self, cx: &mut RequestCx, later: &'a LaterClusters) -> Result<(), Reason> {
        let may_follow = self.may_follow();
        let Some(group_request) = &mut self.group_request else {
            return Ok(());
        };
        let is_first = self.among.is_none();
        let wheel = &cx.worker.tools.wheel;
        // Before the first attempt, `prepare_group` has just read the clock.
        let now = if is_first { wheel.recent() } else { wheel.now() };
        cx.timeline.begin_wait(&cx.worker, WaitKind::Hold);
        if !is_first && group_request.has_lost_its_leader(now) {
            Box::pin(group_request.find_barrier(self.cluster)).await;
        }
        let (routed, has_waited) =
            noting_wait(pin!(group_request.route(cx, self.cluster, may_follow, now))).await;
        cx.timeline.end_wait_if(&cx.worker, has_waited);
        let placed = routed.inspect_err(|_| {
            // The reason for the missing leader is more useful than the last failure.
            if let LastResult::Failure(_) = self.last {
                self.last = LastResult::None;
            }
        })?;
        if is_first {
            self.head
                .edit(|target, headers| group_request.freshen(target, headers));
        }
        if placed.starts_over {
            self.tried.clear();
            self.retries.start_over();
        }
        if let Some(present) = placed.later {
            self.follow(cx, present, later);
        }
        self.among = Some(placed.among);
        Ok(())
    }

    /// Stamps an attempt, and ties it to its member. A write runs until its time limit, if it has one, because nobody could
    /// tell its outcome if it was cut off.
    pub(super) fn begin_in_group(&mut self, cx: &mut RequestCx, index: usize) -> Result<(), Reason> {
        self.note_role(cx, index);
        let Some(group_request) = &mut self.group_request else {
            return Ok(());
        };
        group_request.stamp(&mut self.head)?;
        group_request.begin_attempt(&cx.worker.tools.wheel);
        group_request.note_attempt_for_cache(cx);
        let placement = &group_request.placement;
        let is_write = group_request.may_write();
        let is_leased = is_write && (placement.leadership().aborts || self.request.entered.upgrade.is_some());
        self.tie = (!is_write || is_leased || self.time_limit.is_none()).then(|| {
            Tie::new(
                &cx.worker,
                self.cluster,
                index,
                placement.routing(),
                Open::Request,
            )
        });
        if let Some(tie) = self.tie.as_mut().filter(|_| is_leased) {
            tie.lease(placement);
        }
        Ok(())
    }

    /// Notes whether the endpoint of an attempt belongs to the leader.
    pub(super) fn note_role(&self, cx: &mut RequestCx, index: usize) {
        if let (Some(group_request), Some(routed_to)) = (&self.group_request, &mut cx.upstream.routed_to) {
            let leads = group_request.placement.leads(self.cluster, index);
            routed_to.leader = u32::try_from(index).ok().filter(|_| leads);
        }
    }

    /// Ties the rest of a response to its member.
    pub(super) fn tie_response(&mut self, cx: &mut RequestCx, response: &UpstreamResponse) {
        let (Some(group_request), Some(index)) = (&self.group_request, cx.upstream.endpoint) else {
            return;
        };
        if let Some(mut timeline) = cx.timeline.for_tap()
            && let Some(label) = group_request.consistency_label()
        {
            timeline.consistency_label = label.as_bytes().into();
        }
        let index = index as usize;
        group_request.learn_from(cx, self.cluster, index, response);
        group_request.note_provenance(cx, self.cluster, index);
        let placement = &group_request.placement;
        let exchange = &response.rest.exchange;
        let is_tunnel = upgrade::is_accepted(cx, &response.head);
        let open = match exchange.size_hint().exact() {
            Some(_) if !is_tunnel => Open::Transfer,
            _ => Open::Stream,
        };
        let new = || Tie::new(&cx.worker, self.cluster, index, placement.routing(), open);
        let mut tie = self.tie.take().unwrap_or_else(new);
        tie.continue_as(open, self.cluster, index, placement.routing());
        let sends_on = is_tunnel || (open == Open::Stream && !matches!(exchange.upload(), (Upload::Done, _)));
        if group_request.is_write() && sends_on {
            tie.count_writer(placement);
            // Without a quorum, a former leader would confirm further messages that are lost.
            if placement.leadership().settings.durability == Durability::Async {
                tie.lease(placement);
            }
        }
        cx.tie = Some(tie);
    }

    /// Decides what follows from an attempt without a response, whose write may have been executed all the same.
    pub(super) async fn judge_failure_in_group(
        &mut self,
        cx: &mut RequestCx,
        index: usize,
        failed: FailedAttempt,
    ) -> NextStep {
        if let Some(group_request) = &mut self.group_request {
            if failed.exposure != Exposure::Maybe {
                group_request.not_executed();
            }
            group_request.give_with_error(cx, self.cluster).await;
            let is_untied = failed.ending == Ending::EndedByProxy && failed.reason == Reason::LeaderChanged;
            if is_untied && !group_request.may_write() && cx.replay.is_repeatable() {
                cx.exposed(failed.exposure);
                self.last = LastResult::Failure(failed.reason);
                return NextStep::Retry(Duration::ZERO);
            }
        }
        let next = self.judge_failure(cx, index, failed);
        if matches!(next, NextStep::Fail(_)) {
            self.count_lost_write();
        }
        next
    }

    /// Tells the group, if there is one, that the request ends without a response of the service. Only writes count there.
    pub(super) fn count_lost_write(&self) {
        if let Some(group_request) = &self.group_request {
            group_request.placement.count_failed_attempt();
        }
    }

    /// Checks a response against the rules of a cluster with a leader: it may be a refusal of a member that does not lead,
    /// or less consistent than promised.
    pub(super) async fn judge_by_group(
        &mut self,
        cx: &mut RequestCx,
        index: usize,
        mut response: UpstreamResponse,
    ) -> Result<UpstreamResponse, NextStep> {
        let Some(group_request) = &mut self.group_request else {
            return Ok(response);
        };
        let refusal = match group_request.may_be_refused(&response) {
            true => {
                Box::pin(group_request.refusal(cx, self.request.route, self.cluster, index, &mut response))
                    .await
            }
            false => None,
        };
        if let Some(refusal) = refusal {
            group_request.not_executed();
            group_request
                .placement
                .refused(self.cluster, index, refusal, self.sent_at);
            if cx.replay.is_repeatable() {
                set_aside(cx, response, Exposure::Refused);
                self.decide_repetition(cx);
                self.last = LastResult::Failure(Reason::LeaderChanged);
                return Err(NextStep::Retry(Duration::ZERO));
            }
            cx.exposed(Exposure::Refused);
            group_request.placement.count_failed_attempt();
            let outcome = if cx.may_have_acted() {
                WriteOutcome::Unknown
            } else {
                WriteOutcome::Refused
            };
            group_request.label(&mut response, outcome);
            return Ok(response);
        }
        group_request.placement.succeeded();
        // Without an effect are a request that a sidecar has not passed on, and a failed read that is tried again.
        let has_effect = match retryable(cx, &self.retries, &response) {
            Some((exposure, _)) => exposure == Exposure::Maybe && group_request.may_write(),
            None => true,
        };
        let settled = if has_effect {
            cx.timeline.begin_wait(&cx.worker, WaitKind::Confirmation);
            let (checked, has_waited) = noting_wait(
                Box::pin(group_request.check_response(cx, self.cluster, index, &mut response)).as_mut(),
            )
            .await;
            cx.timeline.end_wait_if(&cx.worker, has_waited);
            checked
        } else {
            group_request.not_executed();
            ResponseCheck::Pass
        };
        let (reason, outcome) = match settled {
            ResponseCheck::Pass => {
                group_request.report_lowered(cx);
                group_request.label(&mut response, WriteOutcome::Unknown);
                return Ok(response);
            }
            ResponseCheck::Again(reason) => (reason, None),
            ResponseCheck::Fail(reason, outcome) => {
                if reason == Reason::LeaderChanged {
                    group_request.placement.count_failed_attempt();
                }
                (reason, Some(outcome))
            }
        };
        set_aside(cx, response, Exposure::Maybe);
        match outcome {
            None if cx.replay.is_repeatable() => {
                self.last = LastResult::Failure(reason);
                Err(NextStep::Retry(Duration::ZERO))
            }
            None => Err(NextStep::Fail(reason)),
            Some(outcome) => {
                cx.refusal.outcome = outcome;
                Err(NextStep::Fail(reason))
            }
        }
    }

    /// Tells the group, if there is one, that a member accepts no connection.
    pub(super) fn unreachable(&mut self, index: usize) {
        if let Some(group_request) = &mut self.group_request {
            group_request
                .placement
                .unreachable(self.cluster, index, self.sent_at);
        }
    }
}
