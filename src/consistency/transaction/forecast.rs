//! Dry runs of a transaction, for `explain`. The real state machine is used, so the forecast cannot differ from it.

use std::collections::VecDeque;
use std::time::Duration;

use super::coordinator::{Coordinator, TransactionEffect};
use super::progress::TransactionState;
use super::rules::{StepResult, TransactionRules, Verb};
use bellwether_core::moment::Moment;

/// Course of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forecast {
    /// Requests by step, in the order in which they are first sent, and whether they are repeated.
    pub requests: Vec<(usize, Verb, bool)>,
    /// Final state.
    pub end: TransactionState,
}

/// Runs a transaction in which every request succeeds, except that the `do` of one step has the given result until the
/// transaction is decided.
#[must_use]
pub fn forecast(rules: &TransactionRules, failure: Option<(usize, StepResult)>) -> Forecast {
    let mut now = Moment::ZERO;
    let mut coordinator = Coordinator::begin(rules.clone(), now.plus(Duration::from_secs(1)));
    let mut requests: Vec<(usize, Verb, bool)> = Vec::new();
    let mut in_flight = VecDeque::new();
    loop {
        match coordinator.next(now) {
            TransactionEffect::Write => {}
            TransactionEffect::Send(step, verb) => {
                match requests.iter_mut().find(|sent| (sent.0, sent.1) == (step, verb)) {
                    Some((_, _, is_repeated)) => *is_repeated = true,
                    None => requests.push((step, verb, false)),
                }
                let is_undecided = coordinator.progress().state == TransactionState::Doing;
                let failure = failure.filter(|(failing, _)| *failing == step && is_undecided);
                in_flight.push_back(failure.unwrap_or((step, StepResult::Done)));
            }
            TransactionEffect::Wait(until) => match in_flight.pop_front() {
                Some((step, result)) => coordinator.report(step, result, now),
                None if until == Moment::FAR_FUTURE => break,
                None => now = until,
            },
            TransactionEffect::End => break,
        }
    }
    Forecast {
        requests,
        end: coordinator.progress().state,
    }
}
