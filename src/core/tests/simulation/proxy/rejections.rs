//! Connects an attempt to the rule for rejections, as `src/proxy/forward/attempt_guard/rejection.rs` does.

use bellwether_core::AttemptOutcome;
use bellwether_core::blame::LEAST_PATIENCE;
use bellwether_core::outlier::{Choice, Rejection, ResponseSample};

use super::{Attempt, Sim};
use crate::client::Order;
use crate::settings::Rule;

fn is_no_failure(attempt: &Attempt) -> bool {
    attempt.outcome == Some(AttemptOutcome::Success) || (attempt.status == 429 && attempt.outcome.is_some())
}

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
        if is_compared {
            attempt.pattern = Some(order.operation.pattern);
        }
    }

    fn responses(&self, server: usize) -> &ResponseSample {
        self.proxy.endpoints[server].stats.responses()
    }

    /// The weight of an endpoint, and the others that it is compared with.
    fn beside(&self, server: usize) -> (u32, impl Iterator<Item = (&ResponseSample, u32)>) {
        let members = &self.settings.members;
        let others = (0..self.servers.len())
            .filter(move |other| *other != server && members[*other].1 == members[server].1)
            .filter(|other| self.proxy.endpoints[*other].arbiter.availability().is_available());
        (
            members[server].0,
            others.map(|other| (self.responses(other), members[other].0)),
        )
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
        if attempt.rights.ejection.is_some() || !is_no_failure(attempt) {
            return;
        }
        let (server, rejection, now) = (attempt.server, self.rejection(attempt), self.now);
        if rejection.is_none() {
            self.responses(server).note_served();
        }
        let (Some(pattern), Some(settings)) = (attempt.pattern.take(), self.settings.outlier) else {
            return;
        };
        let Some(evidence) =
            self.responses(server)
                .record(pattern, rejection, self.beside(server), &settings, now)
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
        if attempt.rights.ejection.is_none() || !is_no_failure(attempt) {
            return None;
        }
        let server = attempt.server;
        Some(
            self.responses(server)
                .outcome_of_trial(self.rejection(attempt), self.beside(server)),
        )
    }
}
