//! Ejection and return of an endpoint that [rejects](bellwether_core::outlier::Rejection) requests which the others serve.

use bellwether_core::outlier::{
    EjectionDecision, Rejection, RejectionEvidence, RequestPattern, ResponseSample,
};
use bellwether_core::written::Key;
use bellwether_core::{AttemptOutcome, Moment, Origin, Prng};

use crate::outliers::EventContext;
use crate::{Cluster, Endpoint};

/// Number of other endpoints in a comparison, which bounds its cost in a large cluster.
const COMPARED: usize = 8;

impl Endpoint {
    fn responses(&self) -> Option<&ResponseSample> {
        Some(self.stats.as_ref()?.responses())
    }

    /// The rejections for which the endpoint is ejected, or for which only the cap has kept it in rotation.
    pub fn rejections(&self) -> Option<RejectionEvidence> {
        self.responses()?.evidence()
    }
}

impl Cluster {
    /// True if the response that an endpoint begins now is to be [compared](Self::compare_response).
    #[inline]
    pub fn samples_response(&self, index: usize, now: Moment) -> bool {
        self.endpoints.len() > 1
            && self.endpoints[index]
                .responses()
                .is_some_and(|responses| responses.take_turn(now))
            && self
                .settings
                .outlier
                .as_ref()
                .is_some_and(|settings| settings.failure_rate.is_some())
            && ![Key::ServerErrors, Key::GatewayErrors, Key::FailureRate]
                .into_iter()
                .any(|key| self.written().has(key))
    }

    fn responses_beside(&self, index: usize) -> impl Iterator<Item = &ResponseSample> {
        let priority = self.endpoints[index].priority;
        (self.endpoints[index + 1..].iter().chain(&self.endpoints[..index]))
            .filter(move |other| other.is_usable() && other.priority == priority)
            .filter_map(Endpoint::responses)
            .take(COMPARED)
    }

    /// Records a sampled response, and ejects its endpoint if that stands out.
    pub fn compare_response(
        &self,
        index: usize,
        pattern: RequestPattern,
        rejection: Option<Rejection>,
        event_cx: EventContext<'_>,
        rng: &mut Prng,
    ) {
        let EventContext { score, now, .. } = event_cx;
        if let Some(settings) = &self.settings.outlier
            && let Some(own) = self.endpoints[index].responses()
            && let Some(evidence) = own.record(pattern, rejection, self.responses_beside(index), settings, now)
            && let Some(verdict) = (self.state.outlier_detector).judge_rejections(settings, &self.members(), (self.place(index), &evidence), score, now, rng)
            // Each new sample would report the same obstacle again.
            && !matches!(verdict.ruling, EjectionDecision::Withheld(_))
        {
            self.announce_as(index, &verdict, &format!("it {evidence}"), event_cx);
        }
    }

    /// What a response that is no failure says about the recovery of an ejected endpoint.
    pub fn outcome_of_trial(
        &self,
        index: usize,
        pattern: RequestPattern,
        rejection: Option<Rejection>,
    ) -> AttemptOutcome {
        // If the rejections have moved to the others with the traffic, the requests were their cause after all.
        let still_holds =
            |evidence: &RejectionEvidence| self.responses_beside(index).any(|other| other.serves(evidence));
        let Some(evidence) = self.endpoints[index].rejections().filter(still_holds) else {
            return AttemptOutcome::Success;
        };
        if rejection
            .is_some_and(|rejection| (rejection == Rejection::NoContent) == evidence.is_about_streams())
        {
            AttemptOutcome::Failure(Origin::Remote)
        } else if evidence.concerns(pattern) {
            AttemptOutcome::Success
        } else {
            // It may have served this operation all along, and clients still ask for the one that it rejected.
            AttemptOutcome::Ignored
        }
    }
}
