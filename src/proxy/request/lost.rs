//! Requests that have failed for their users although no status code says so: a response that broke off, an error told by
//! gRPC, or a client that gave up on a service that hangs. The metrics and the status count the same ones.

use std::time::Duration;

use bellwether_core::arbiter::OpinionSource;
use bellwether_core::blame::{Ending, is_fair, was_patient};
use bellwether_core::status::{Harm, Loss, PRESENT};
use bellwether_core::{AttemptOutcome, Moment, Phase, Reason};

use crate::request::cx::RequestCx;

impl RequestCx {
    /// Counts a request that has ended for this reason. True if it is lost.
    #[cold]
    pub(crate) fn count_for_status(&self, reason: Reason, now: Moment) -> bool {
        if let Some(ttfb) = self.record.ttfb
            && (self.record.is_error || self.record.is_complete)
        {
            self.metrics().own_response(self.worker.id, ttfb);
        }
        if matches!(self.outcome(), AttemptOutcome::Failure(_)) {
            self.metrics().request_failed(self.worker.id, reason);
        } else if let Some(loss) = self.loss(reason, now) {
            self.metrics().request_lost(self.worker.id, loss);
            return true;
        }
        false
    }

    /// Tells the status of a response that is not what the route is for.
    pub(crate) fn note_harm(&self, harm: Harm, detail: impl FnOnce() -> String) {
        if let Some(route) = self.route() {
            (route.state.harm()).note(harm, self.worker.tools.wheel.recent(), detail);
        }
    }

    pub(crate) fn loss(&self, reason: Reason, now: Moment) -> Option<Loss> {
        let record = &self.record;
        if record.is_error {
            Loss::of_error(reason).filter(|_| record.was_patient || !self.was_only_impatient(now))
        } else if record.ttfb.is_none() {
            record.met_hang.then_some(Loss::GaveUp)
        } else if self.phase.get() == Phase::Body && !record.is_complete {
            Loss::of_response(reason, record.paused_since.map(|since| now.since(since)))
        } else {
            None
        }
    }

    /// True if the client's deadline was too short for an endpoint that responds to others.
    fn was_only_impatient(&self, now: Moment) -> bool {
        let present = Duration::from_secs(PRESENT.into());
        self.upstream.breaker.ending == Ending::ClientDeadlineShort
            && self
                .endpoint()
                .is_some_and(|endpoint| endpoint.state.last_response.answered_within(present, now))
    }

    /// Judges a client that has stopped waiting for the response head, by leaving or by its deadline. If the service hangs,
    /// the request has timed out.
    #[cold]
    pub(crate) fn give_up(&mut self) {
        let since = self.time.clock.borrow().service_since();
        let (Some(since), Some(cluster)) = (since, self.cluster_in_use()) else {
            return;
        };
        let now = self.worker.tools.wheel.now();
        let waited = now.since(since);
        let usual = self.metrics().usual_response_time();
        // An overloaded service still responds, and its usual time includes its queue, so the rules below would miss its failures.
        let overload = cluster.overload_report(now);
        let met_overload = overload.is_some_and(|overload| waited >= overload.patience / 2);
        // The same is true behind a limit, where most of the requests that are lost never leave the queue.
        let met_limit = self.phase.get() == Phase::Queue && cluster.is_limited() && is_fair(waited, None);
        let met_overload = met_overload || met_limit;
        if !was_patient(waited, usual) {
            self.record.met_hang = met_overload;
            return;
        }
        // A route that has never responded may serve only long polls: its own silence shows nothing, and opens no breaker.
        let has_responded = usual.is_some();
        let mut hangs = has_responded && self.metrics().unanswered.give_up();
        hangs |= cluster.metrics.unanswered.give_up();
        if let Some(endpoint) = self.endpoint() {
            hangs |= endpoint.metrics.unanswered.give_up();
            // An endpoint that is taken out, or behind an open breaker, gets too few requests for its hang to be seen.
            let is_out =
                !endpoint.is_usable() && !endpoint.state.availability().is_drained_by(OpinionSource::Admin);
            hangs |=
                (is_out || self.is_probe()) && !endpoint.state.last_response.answered_within(waited, now);
            if hangs && has_responded {
                self.upstream.breaker.ending = Ending::TimedOut;
            }
        }
        self.record.met_hang = hangs || met_overload;
        self.record.was_patient = true;
    }
}
