//! Connects an attempt to the comparison of [rejections](bellwether_core::outlier::Rejection).

use bellwether_core::AttemptOutcome;
use bellwether_core::blame::{Ending, LEAST_PATIENCE};
use bellwether_core::outlier::{Choice, FailureStage, Rejection, RequestPattern};
use bellwether_core::written::Key;
use bellwether_headers::Headers;

use super::AttemptGuard;
use crate::request::cx::RequestCx;

impl AttemptGuard {
    /// Decides whether this response is compared. Endpoints that a key has chosen get different requests, so theirs are not.
    #[inline]
    pub(crate) fn sample(&mut self, cx: &RequestCx, request: &Headers) {
        let now = self.worker.tools.wheel.recent();
        if self.is_probe()
            || (self.choice == Choice::Balanced
                && !self.has_failed_before
                && self.cluster.samples_response(self.index, now))
        {
            let (method, path) = (cx.method.as_str(), cx.uri.path());
            let authorization = request.get(http::header::AUTHORIZATION);
            let pattern =
                RequestPattern::with_authorization(method, path, authorization.map(|value| value.as_bytes()));
            if let Some(responses) = self.cluster.endpoints[self.index].responses() {
                responses.learn_name(pattern, method, path);
            }
            self.pattern = Some(pattern);
        }
    }

    /// True for a response that is served or rejected. A 429 is a rejection, whereas a 503 is a failure even with `Retry-After`.
    #[inline]
    fn is_no_failure(&self) -> bool {
        match self.ending {
            Ending::Answered | Ending::Switched => true,
            Ending::AskedForLess => self.kind() != FailureStage::Gateway,
            _ => false,
        }
    }

    /// An explicit `failure_when` lists all statuses that count against an endpoint.
    fn rejection(&self) -> Option<Rejection> {
        match (self.code, self.grpc) {
            (400.., _) => (!self.written.has(Key::FailureStatus)).then_some(Rejection::Status(self.code)),
            (_, Some(code @ 1..)) => (!self.written.has(Key::FailureGrpc)).then_some(Rejection::Grpc(code)),
            _ => (self.awaits_content && self.since_head() >= LEAST_PATIENCE).then_some(Rejection::NoContent),
        }
    }

    /// Reports a response, at its first content or at its end.
    #[inline]
    pub(super) fn report_sample(&mut self) {
        if self.is_probe() || !self.is_no_failure() {
            return;
        }
        let rejection = self.rejection();
        if let (None, Some(responses)) = (rejection, self.cluster.endpoints[self.index].responses()) {
            responses.note_served();
        }
        if let Some(pattern) = self.pattern.take() {
            let event_cx = self.event_cx(self.worker.tools.wheel.recent());
            self.cluster.compare_response(
                self.index,
                pattern,
                rejection,
                event_cx,
                &mut self.worker.rng.borrow_mut(),
            );
        }
    }

    /// The outcome of a response that tests an ejected endpoint and is no failure.
    pub(super) fn outcome_of_trial(&self) -> Option<AttemptOutcome> {
        let is_trial = self.pattern.is_some() && self.is_probe() && self.is_no_failure();
        is_trial.then(|| self.cluster.outcome_of_trial(self.index, self.rejection()))
    }
}
