//! The steps of a transaction as far as decisions depend on them, and the meaning of their responses.

use std::time::Duration;

use super::progress::TransactionState;

/// Shape of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct TransactionRules {
    /// Steps in their order.
    pub steps: Vec<StepRules>,
    /// True if the requests of all steps are sent at once.
    pub together: bool,
}

/// Requests that a step has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct StepRules {
    /// The `do`; none for a step that only has a `confirm`.
    pub action: Option<DoRules>,
    /// True if the step has a `confirm`.
    pub has_confirm: bool,
    /// The `undo`.
    pub undo: UndoKind,
}

/// Properties of a `do`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct DoRules {
    /// Time for which the service may work on the request.
    pub timeout: Duration,
    /// True if the request may be sent again after it may have been executed.
    pub repeats: bool,
}

/// Way to undo a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum UndoKind {
    /// The step has no `undo`.
    None,
    /// The `undo` can be sent at any time.
    Plain,
    /// The `undo` contains values from the response to the `do`, whose service honours idempotency keys.
    NeedsResponse,
}

impl TransactionRules {
    /// The pivot: a `do` without `undo` that is sent after all others, so that its result decides the transaction.
    #[must_use]
    pub fn pivot(&self) -> Option<usize> {
        let acts = |step: &StepRules| step.action.is_some();
        let last = self.steps.iter().rposition(acts)?;
        let is_alone = !self.together || self.steps.iter().position(acts) == Some(last);
        (is_alone && self.steps[last].undo == UndoKind::None).then_some(last)
    }
}

/// One of the three requests of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Verb {
    /// Does or prepares the work.
    Do,
    /// Commits the work.
    Confirm,
    /// Compensates or rolls back the work.
    Undo,
}

impl Verb {
    /// Every verb.
    pub const ALL: [Self; 3] = [Self::Do, Self::Confirm, Self::Undo];

    /// Word in the configuration, in headers and in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Do => "do",
            Self::Confirm => "confirm",
            Self::Undo => "undo",
        }
    }
}

/// Result of one request of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StepResult {
    /// The request was executed.
    Done,
    /// A `do` was executed, but its response lacks a value that another request needs.
    Unusable,
    /// The service refused this request, perhaps without a look at its idempotency key.
    Refused,
    /// The service says that no request with this idempotency key has had an effect.
    Declined,
    /// The service runs a transaction for this idempotency key, and gives its result to a repetition.
    Running,
    /// A refusal with 409, which is also the response to an idempotency key whose first request is still running.
    Conflict,
    /// No service has seen the request, or the service asked to get it later.
    NotExecuted,
    /// The request may have been executed.
    InDoubt,
}

impl StepResult {
    /// Meaning of a status from a service.
    #[must_use]
    pub const fn of_status(verb: Verb, status: u16) -> Self {
        match (status, verb) {
            (200..=299, _) | (410, Verb::Undo) => Self::Done,
            (408 | 425 | 429, _) => Self::NotExecuted,
            (409, _) => Self::Conflict,
            (400..=499, _) => Self::Refused,
            _ => Self::InDoubt,
        }
    }

    /// Meaning of a response, whose headers and trailers can say more than its status. `settled_by` has the statuses that the
    /// configuration declares as final for this request.
    pub fn of_response<'a>(
        verb: Verb,
        status: u16,
        settled_by: &[u16],
        header: impl Fn(&str) -> Option<&'a str>,
    ) -> Self {
        use TransactionState::{Confirming, Doing, Done, Undoing, Undone, Unknown};
        let state = header("x-bellwether-transaction")
            .and_then(|value| TransactionState::from_name(value.split_once("; state=")?.1));
        let is_grpc = header("grpc-status").is_some()
            || header("content-type").is_some_and(|kind| kind.starts_with("application/grpc"));
        let is_redirect = matches!(status, 302 | 303);
        match (state, Self::of_status(verb, status)) {
            (Some(Doing | Confirming | Undoing), _) => Self::Running,
            (Some(Unknown), _) => Self::InDoubt,
            (Some(Done), _) if is_redirect => Self::Done,
            (None, _) if is_redirect && settled_by.contains(&status) => Self::Done,
            (Some(Done), result) => result,
            // gRPC has the result in `grpc-status`, and does not say whether a call that failed has had an effect.
            (_, Self::Done) if is_grpc && header("grpc-status") != Some("0") => Self::InDoubt,
            (None, Self::Done) if settled_by.contains(&status) => Self::Done,
            (_, Self::Refused | Self::Conflict) if settled_by.contains(&status) => match verb {
                Verb::Do => Self::Declined,
                Verb::Confirm | Verb::Undo => Self::Done,
            },
            (Some(Undone), _) => Self::Declined,
            (None, Self::Done) if status == 202 && header("retry-after").is_some() => Self::InDoubt,
            (None, Self::Refused | Self::Conflict) if header("idempotent-replayed") == Some("true") => {
                Self::Declined
            }
            (None, result) => result,
        }
    }
}
