//! Keeps a request that may have crashed its endpoint away from the last one.
//!
//! The requests that are in flight at a crash cannot be told apart, so they are normally all retried. One that was alone is the prime
//! suspect, and losing it costs far less than losing the whole service.

use std::time::Duration;

use bellwether_cluster::connect::{ConnectError, test_connect};
use bellwether_core::retry::{Exposure, RetryTrigger, RetryVeto};

use super::{Forwarding, NextStep};
use crate::forward::attempt::FailedAttempt;
use crate::request::cx::RequestCx;

/// Time for which a dying process may still accept connections. The test connection gets the same time.
const DYING: Duration = Duration::from_millis(25);

impl Forwarding<'_> {
    /// True if the connection has broken while this request was alone at its endpoint, and a retry would go to the last one.
    pub(super) fn may_spread_crash(&self, cx: &RequestCx, index: usize, failed: &FailedAttempt) -> bool {
        let (cluster, now) = (self.cluster, cx.worker.tools.wheel.recent());
        let state = &cluster.endpoints[index].state;
        let others = (cluster.endpoints.iter().zip(0..)).filter(|(endpoint, other)| {
            *other as usize != index && endpoint.is_usable() && !self.tried.contains(other)
        });
        failed.exposure == Exposure::Maybe
            && matches!(failed.trigger, Some(RetryTrigger::Reset | RetryTrigger::Stale))
            && state.last_response.is_first_break(now)
            && state.load.waiting() == 0
            && self.retries.retries_suspects()
            && others.take(2).count() == 1
            && !cluster.state.pages.is_routine(cx.page())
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
