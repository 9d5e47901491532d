//! The course of a transaction at every refusal and every missing response, for `explain` and the list of routes.

use bellwether_consistency::transaction::forecast::forecast;
use bellwether_consistency::transaction::{StepResult, TransactionState, Verb};
use serde::{Deserialize, Serialize};

use bellwether_store::plan::TransactionPlan;

/// One course that a transaction can take.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TransactionCase {
    /// Assumption, such as `payment refuses`.
    pub(crate) when: String,
    /// Requests in their order, as `STEP.VERB`.
    pub(crate) requests: Vec<String>,
    /// Final state, with the steps whose effects stay.
    pub(crate) end: String,
}

/// Runs the state machine without a failure, and with each failure of each `do`.
pub(super) fn cases(plan: &TransactionPlan) -> Vec<TransactionCase> {
    let mut cases = vec![case(plan, "every step succeeds".to_owned(), None)];
    for (index, step) in plan
        .steps
        .iter()
        .enumerate()
        .filter(|(_, step)| step.request(Verb::Do).is_some())
    {
        for (what, result) in [
            ("refuses", StepResult::Refused),
            ("does not respond", StepResult::InDoubt),
        ] {
            cases.push(case(plan, format!("{} {what}", step.name), Some((index, result))));
        }
    }
    cases
}

fn case(plan: &TransactionPlan, when: String, failure: Option<(usize, StepResult)>) -> TransactionCase {
    let forecast = forecast(&plan.rules(), failure);
    let mut end = forecast.end.name().to_owned();
    let mut requests = Vec::new();
    for (index, verb, is_repeated) in forecast.requests {
        let step = &plan.steps[index];
        requests.push(format!(
            "{}.{}{}",
            step.name,
            verb.name(),
            if is_repeated { " (repeated)" } else { "" }
        ));
        let stays = step.request(Verb::Undo).is_none() && failure != Some((index, StepResult::Refused));
        if stays && forecast.end == TransactionState::Undone {
            end.push_str(&format!(", except {}", step.name));
        }
    }
    TransactionCase { when, requests, end }
}
