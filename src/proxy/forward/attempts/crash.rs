//! Keeps a request that may have crashed its endpoint away from the last one.
//!
//! An ordinary restart looks just like a crash, so the requests that were in flight are normally all retried.
//! [`RetryState::may_spread_crash`](bellwether_core::retry::RetryState::may_spread_crash) decides about the one exception.

use std::time::Duration;

use bellwether_cluster::connect::{ConnectError, test_connect};
use bellwether_core::retry::{Exposure, RetryTrigger, RetryVeto};

use super::{Forwarding, NextStep};
use crate::forward::attempt::FailedAttempt;
use crate::request::cx::RequestCx;

/// Time for which a dying process may still accept connections. The test connection gets the same time.
const DYING: Duration = Duration::from_millis(25);

impl Forwarding<'_> {
    /// True if the connection has broken under a request that may have crashed its endpoint.
    pub(super) fn may_spread_crash(&self, cx: &RequestCx, index: usize, failed: &FailedAttempt) -> bool {
        let (cluster, now) = (self.cluster, cx.worker.tools.wheel.recent());
        let state = &cluster.endpoints[index].state;
        let others = (cluster.endpoints.iter().zip(0..)).filter(|(endpoint, other)| {
            *other as usize != index && endpoint.is_usable() && !self.tried.contains(other)
        });
        failed.exposure == Exposure::Maybe
            && matches!(failed.trigger, Some(RetryTrigger::Reset | RetryTrigger::Stale))
            && self.retries.may_spread_crash(
                (&state.last_response, &state.load),
                cluster.state.pages.is_routine(cx.page()),
                others.take(2).count(),
                now,
            )
    }

    /// A crash looks like an idle connection that the server has just closed, so only a new connection can tell the two apart.
    pub(super) async fn judge_possible_crash(
        &mut self,
        cx: &mut RequestCx,
        index: usize,
        mut failed: FailedAttempt,
    ) -> NextStep {
        tokio::time::sleep(DYING).await;
        let test = tokio::time::timeout(DYING, test_connect(self.cluster, &self.cluster.endpoints[index]));
        if matches!(test.await, Ok(Err(ConnectError::Failed(_)))) {
            failed.trigger = None;
            cx.refuse_retry(RetryVeto::NoOtherEndpoint);
        }
        self.judge_failure(cx, index, failed)
    }
}
