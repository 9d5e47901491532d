//! Requests that have failed for their users, as the status counts them. The metrics go by the status code, and so do not
//! see a response that broke off, an error told by gRPC, or a client that gave up on a service that hangs.

use bellwether_core::arbiter::OpinionSource;
use bellwether_core::blame::is_fair;
use bellwether_core::status::Loss;
use bellwether_core::{AttemptOutcome, Moment, Phase, Reason};

use crate::request::cx::RequestCx;

impl RequestCx {
    /// Counts a request that has ended for this reason.
    #[cold]
    pub(crate) fn count_for_status(&self, reason: Reason, now: Moment) {
        if matches!(self.outcome(), AttemptOutcome::Failure(_)) {
            self.metrics().request_failed(self.worker.id, reason);
        } else if let Some(loss) = self.loss(reason, now) {
            self.metrics().request_lost(self.worker.id, loss);
        }
    }

    fn loss(&self, reason: Reason, now: Moment) -> Option<Loss> {
        let record = &self.record;
        if record.is_error {
            Loss::of_error(reason)
        } else if record.ttfb.is_none() {
            (reason == Reason::ClientClosed && self.give_up(now)).then_some(Loss::GaveUp)
        } else if self.phase.get() == Phase::Body && !record.is_complete {
            Loss::of_response(reason, record.paused_since.map(|since| now.since(since)))
        } else {
            None
        }
    }

    /// Counts a client that has left after a fair wait for the service. True if the service hangs.
    fn give_up(&self, now: Moment) -> bool {
        let since = self.time.clock.borrow().service_since();
        let waited = since
            .map(|since| now.since(since))
            .filter(|waited| is_fair(*waited, None));
        let cluster = self.cluster_in_use();
        let (Some(waited), Some(cluster)) = (waited, cluster) else {
            return false;
        };
        let mut hangs = self.metrics().unanswered.give_up();
        hangs |= cluster.metrics.unanswered.give_up();
        if let Some(endpoint) = self.endpoint() {
            hangs |= endpoint.metrics.unanswered.give_up();
            // An endpoint that is taken out gets no more requests from which its hang could be seen.
            let is_out =
                !endpoint.is_usable() && !endpoint.state.availability().is_drained_by(OpinionSource::Admin);
            hangs |= is_out && !endpoint.state.last_response.answered_within(waited, now);
        }
        hangs
    }
}
