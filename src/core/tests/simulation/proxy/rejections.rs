//! Connects an attempt to the rule for rejections, as `src/proxy/forward/attempt_guard/rejection.rs` does.

use bellwether_core::blame::LEAST_PATIENCE;
use bellwether_core::outlier::{Choice, Rejection, ResponseSample};
use bellwether_core::{AttemptOutcome, Origin};

use super::{Attempt, Sim};
use crate::client::Order;
use crate::settings::Rule;

impl Sim {
    /// Decides whether the response that has just begun is compared.
    pub(super) fn sample(&self, attempt: &mut Attempt, order: &Order) {
        let is_compared = attempt.choice == Choice::Balanced
            && !attempt.has_failed_before
            && self.servers.len() > 1
            && self.settings.has(Rule::Rejections)
            && self
                .settings
                .outlier
                .is_some_and(|settings| settings.failure_rate.is_some())
            && self.responses(attempt.server).take_turn(self.now);
        if is_compared || attempt.rights.ejection.is_some() {
            attempt.pattern = Some(order.operation.pattern);
        }
    }

    fn responses(&self, server: usize) -> &ResponseSample {
        self.proxy.endpoints[server].stats.responses()
    }

    fn responses_beside(&self, server: usize) -> impl Iterator<Item = &ResponseSample> {
        let members = &self.settings.members;
        (0..self.servers.len())
            .filter(move |other| *other != server && members[*other].1 == members[server].1)
            .filter(|other| self.proxy.endpoints[*other].arbiter.availability().is_available())
            .map(|other| self.responses(other))
    }

    fn rejection(&self, attempt: &Attempt) -> Option<Rejection> {
        let head = attempt.started.plus(attempt.rtt?);
        match attempt.status {
            400.. => Some(Rejection::Status(attempt.status)),
            _ => (attempt.awaits_content && self.now.since(head) >= LEAST_PATIENCE)
                .then_some(Rejection::NoContent),
        }
    }

    /// Reports a sampled response, at its first content or at its end.
    pub(super) fn report_sample(&mut self, attempt: &mut Attempt) {
        if attempt.rights.ejection.is_some() || attempt.outcome != Some(AttemptOutcome::Success) {
            return;
        }
        let (Some(pattern), Some(settings)) = (attempt.pattern.take(), self.settings.outlier) else {
            return;
        };
        let (server, now) = (attempt.server, self.now);
        let others = self.responses_beside(server);
        let Some(evidence) =
            self.responses(server)
                .record(pattern, self.rejection(attempt), others, &settings, now)
        else {
            return;
        };
        let indices = self.compared();
        let Some(place) = indices.iter().position(|index| *index == server) else {
            return;
        };
        let mut rng = self.rng.split();
        let members = self.members(&indices);
        let detector = &self.proxy.outlier_detector;
        if let Some(verdict) =
            detector.judge_rejections(&settings, &members, (place, &evidence), self.score, now, &mut rng)
        {
            self.announce(&indices, &verdict);
        }
    }

    /// The outcome of a response that tests an ejected endpoint and is no failure.
    pub(super) fn outcome_of_trial(&self, attempt: &Attempt) -> Option<AttemptOutcome> {
        if attempt.rights.ejection.is_none() || attempt.outcome != Some(AttemptOutcome::Success) {
            return None;
        }
        let (pattern, rejection) = (attempt.pattern?, self.rejection(attempt));
        let evidence = self.responses(attempt.server).evidence();
        let Some(evidence) = evidence.filter(|evidence| {
            self.responses_beside(attempt.server)
                .any(|other| other.serves(evidence))
        }) else {
            return Some(AttemptOutcome::Success);
        };
        Some(
            if rejection
                .is_some_and(|rejection| (rejection == Rejection::NoContent) == evidence.is_about_streams())
            {
                AttemptOutcome::Failure(Origin::Remote)
            } else if evidence.concerns(pattern) {
                AttemptOutcome::Success
            } else {
                AttemptOutcome::Ignored
            },
        )
    }
}
