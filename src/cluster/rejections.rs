//! Connects a cluster to the rule for [rejections](bellwether_core::outlier::Rejection): which endpoints are compared, and when.

use bellwether_core::outlier::{
    Disagreement, EjectionDecision, Rejection, RejectionEvidence, RequestPattern, ResponseSample,
};
use bellwether_core::written::Key;
use bellwether_core::{AttemptOutcome, Moment, Prng};

use crate::outliers::EventContext;
use crate::{Cluster, Endpoint};

/// Number of other endpoints in a comparison, which bounds its cost in a large cluster.
const COMPARED: usize = 8;

impl Endpoint {
    /// The sample of its responses; none without outlier detection.
    #[inline]
    pub fn responses(&self) -> Option<&ResponseSample> {
        Some(self.stats.as_ref()?.responses())
    }

    /// The rejections for which the endpoint is ejected.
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
                .any(|key| self.settings.written.has(key))
    }

    /// The weight of an endpoint, and the others that it is compared with, each with its weight.
    fn beside(&self, index: usize) -> (u32, impl Iterator<Item = (&ResponseSample, u32)>) {
        let Endpoint { weight, priority, .. } = self.endpoints[index];
        let others = (self.endpoints[index + 1..].iter().chain(&self.endpoints[..index]))
            .filter(move |other| other.is_usable() && other.priority == priority)
            .filter_map(|other| Some((other.responses()?, other.weight)));
        (weight, others.take(COMPARED))
    }

    /// Records a sampled response, and ejects its endpoint if that serves nothing while the others do.
    pub fn compare_response(
        &self,
        index: usize,
        pattern: RequestPattern,
        rejection: Option<Rejection>,
        event_cx: EventContext<'_>,
        rng: &mut Prng,
    ) {
        let EventContext { score, now, .. } = event_cx;
        let (Some(settings), Some(own)) = (&self.settings.outlier, self.endpoints[index].responses()) else {
            return;
        };
        let Some(evidence) = own.record(pattern, rejection, self.beside(index), settings, now) else {
            return;
        };
        let suspect = (self.place(index), &evidence);
        let verdict = (self.state.outlier_detector).judge_rejections(
            settings,
            &self.members(),
            suspect,
            score,
            now,
            rng,
        );
        // An obstacle would be reported again every second. `status` shows the disagreement instead.
        if let Some(verdict) =
            verdict.filter(|verdict| !matches!(verdict.ruling, EjectionDecision::Withheld(_)))
        {
            self.announce_as(index, &verdict, &format!("it {evidence}"), event_cx);
        }
    }

    /// What a response that is no failure says about the recovery of an ejected endpoint.
    pub fn outcome_of_trial(&self, index: usize, rejection: Option<Rejection>) -> AttemptOutcome {
        match self.endpoints[index].responses() {
            Some(own) => own.outcome_of_trial(rejection, self.beside(index)),
            None => AttemptOutcome::Success,
        }
    }

    /// An operation to which the endpoints in rotation respond differently.
    pub fn disagreement(&self, now: Moment) -> Option<Disagreement> {
        let usable = self.endpoints.iter().filter(|endpoint| endpoint.is_usable());
        let samples: Vec<_> = usable
            .filter_map(|endpoint| Some((&*endpoint.label, endpoint.responses()?)))
            .collect();
        Disagreement::find(&samples, now)
    }
}
