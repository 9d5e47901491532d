//! Steps of the retry loop in a cluster with a leader: [`GroupRequest`] selects the endpoints before each attempt, and decides
//! whether the response may be passed on.

use std::time::Duration;

use bellwether_core::Reason;
use bellwether_core::group::Set;
use bellwether_core::retry::Exposure;

use super::{Forwarding, LastResult, LaterClusters, NextStep, set_aside};
use crate::forward::attempt::UpstreamResponse;
use crate::leader::GroupRequest;
use crate::leader::response_check::ResponseCheck;
use crate::request::cx::RequestCx;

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
        let Some(group_request) = &mut self.group_request else {
            return Ok(());
        };
        let is_first = self.among.is_none();
        let wheel = &cx.worker.tools.wheel;
        // Before the first attempt, `prepare_group` has just read the clock.
        let now = if is_first { wheel.recent() } else { wheel.now() };
        let mut routed = group_request.route(cx, self.cluster, now).await;
        if routed
            .as_ref()
            .map_or_else(|reason| *reason == Reason::NoEndpoint, Set::is_empty)
            && self.follow_new_endpoints(cx, later)
            && let Some(group_request) = &mut self.group_request
        {
            let now = cx.worker.tools.wheel.now();
            routed = group_request.route(cx, self.cluster, now).await;
        }
        self.among = match routed {
            Ok(among) => Some(among),
            Err(reason) => {
                // The reason for the missing leader is more useful than the last failure.
                if let LastResult::Failure(_) = self.last {
                    self.last = LastResult::None;
                }
                return Err(reason);
            }
        };
        if is_first && let Some(group_request) = &mut self.group_request {
            self.head
                .edit(|target, headers| group_request.freshen(target, headers));
        }
        Ok(())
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
            if cx.replay.is_repeatable() {
                set_aside(cx, response, Exposure::Refused);
                group_request.refused(cx, self.cluster, index, refusal, self.sent_at);
                self.last = LastResult::Failure(Reason::LeaderChanged);
                return Err(NextStep::Retry(Duration::ZERO));
            }
            cx.exposed(Exposure::Refused);
        }
        let settled = match group_request.has_promised() {
            true => Box::pin(group_request.check_response(cx, self.cluster, index, &mut response)).await,
            false => ResponseCheck::Pass,
        };
        let (reason, outcome) = match settled {
            ResponseCheck::Pass => {
                let status = response.head.status;
                group_request.label(status, &mut response.head.headers);
                return Ok(response);
            }
            ResponseCheck::Again(reason) => (reason, None),
            ResponseCheck::Fail(reason, outcome) => (reason, Some(outcome)),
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
    pub(super) fn unreachable(&mut self, cx: &RequestCx, index: usize) {
        if let Some(group_request) = &mut self.group_request {
            group_request.unreachable(cx, self.cluster, index, self.sent_at);
        }
    }
}
