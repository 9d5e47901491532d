//! The steps of a transaction. Every record has a copy, so a transaction ends as it began, whatever a reload changes.
//!
//! These types are part of the stored format.

use std::time::Duration;

use bellwether_core::transaction::{DoRules, StepRules, TransactionRules, UndoKind, Verb};
use serde::{Deserialize, Serialize};

/// Steps of a transaction and their requests.
#[derive(Debug, Serialize, Deserialize)]
pub struct TransactionPlan {
    /// Name of the route.
    pub route: String,
    /// Steps in their order.
    pub steps: Vec<StepPlan>,
    /// True if the requests of all steps are sent at once.
    pub together: bool,
    /// Step whose response the client gets.
    pub answer: Option<usize>,
    /// Time in which a `do` is sent.
    pub deadline_ms: u64,
}

/// One step.
#[derive(Debug, Serialize, Deserialize)]
pub struct StepPlan {
    /// Name in the configuration.
    pub name: String,
    /// Name of the cluster that gets the requests.
    pub cluster: String,
    /// True if the `do` may be sent again after it may have been executed.
    pub repeats: bool,
    /// Requests in the order of [`Verb::ALL`].
    pub requests: [Option<RequestPlan>; 3],
}

/// One request of a step.
#[derive(Debug, Serialize, Deserialize)]
pub struct RequestPlan {
    /// HTTP method.
    pub method: String,
    /// Path and query.
    pub target: Vec<PlanPiece>,
    /// Headers with placeholders.
    pub headers: Vec<(String, Vec<PlanPiece>)>,
    /// True if there are also headers without placeholders. Those can be credentials, and stay in the configuration.
    pub has_secrets: bool,
    /// Body of the request.
    pub body: BodyPlan,
    /// Time limit for the response.
    pub timeout_ms: u64,
}

/// Body of a request.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BodyPlan {
    /// No body.
    None,
    /// The body of the client's request.
    Request,
    /// JSON text.
    Json(Vec<PlanPiece>),
}

/// Part of a target, header or body.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PlanPiece {
    /// Text that is ready to be sent.
    Text(String),
    /// The ID of the transaction.
    Id,
    /// A string, number or boolean within a text, by its name `SOURCE:POINTER`.
    Scalar(String),
    /// Any JSON value with its type, by its name `SOURCE:POINTER`.
    Value(String),
}

impl TransactionPlan {
    /// Rules for the state machine.
    pub fn rules(&self) -> TransactionRules {
        let steps = self.steps.iter().map(|step| StepRules {
            action: step.request(Verb::Do).map(|request| DoRules {
                timeout: request.timeout(),
                repeats: step.repeats,
            }),
            has_confirm: step.request(Verb::Confirm).is_some(),
            undo: match step.request(Verb::Undo) {
                None => UndoKind::None,
                Some(undo) if undo.pointers(&step.name).next().is_some() => UndoKind::NeedsResponse,
                Some(_) => UndoKind::Plain,
            },
        });
        TransactionRules {
            steps: steps.collect(),
            together: self.together,
        }
    }

    /// Requests of all steps.
    pub fn requests(&self) -> impl Iterator<Item = &RequestPlan> {
        self.steps.iter().flat_map(|step| step.requests.iter().flatten())
    }
}

impl StepPlan {
    /// Request with this verb.
    pub const fn request(&self, verb: Verb) -> Option<&RequestPlan> {
        self.requests[verb as usize].as_ref()
    }
}

impl RequestPlan {
    /// Time limit for the response.
    pub const fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms)
    }

    /// Pointers to the values that the request needs from this source.
    pub fn pointers(&self, source: &str) -> impl Iterator<Item = &str> {
        let body = match &self.body {
            BodyPlan::Json(pieces) => pieces.as_slice(),
            BodyPlan::None | BodyPlan::Request => &[],
        };
        let headers = self.headers.iter().flat_map(|(_, pieces)| pieces);
        self.target
            .iter()
            .chain(headers)
            .chain(body)
            .filter_map(move |piece| match piece {
                PlanPiece::Scalar(name) | PlanPiece::Value(name) => {
                    name.strip_prefix(source)?.strip_prefix(':')
                }
                PlanPiece::Text(_) | PlanPiece::Id => None,
            })
    }
}
