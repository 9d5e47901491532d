//! The steps of a transaction. Every record has a copy, so a transaction ends as it began, whatever a reload changes.
//!
//! These types are part of the stored format.

use std::time::Duration;

use bellwether_consistency::transaction::{DoRules, StepRules, TransactionRules, UndoKind, Verb};
use serde::{Deserialize, Serialize};

/// Steps of a transaction and their requests.
#[derive(Debug, Serialize, Deserialize)]
pub struct TransactionPlan {
    /// Name of the route.
    pub route: String,
    /// For a route that is called by its place, a hash of its listeners and its `match`. Earlier versions stored none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<String>,
    /// For such a route, the scopes of the other routes that have steps of the same names and clusters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub twins: Vec<String>,
    /// Steps in their order.
    pub steps: Vec<StepPlan>,
    /// True if the requests of all steps are sent at once.
    pub together: bool,
    /// Step whose response the client gets.
    pub answer: Option<usize>,
    /// Time in which a `do` is sent.
    pub deadline_ms: u64,
    /// Time in which a `do` in doubt is repeated.
    #[serde(default = "one_hour")]
    pub repeat_for_ms: u64,
}

const fn one_hour() -> u64 {
    3_600_000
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
    /// Statuses that are the last word of the service.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settled_by: Vec<u16>,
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
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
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

    /// The plan without paths, headers and bodies, which can contain secrets, for a transaction that sends nothing more.
    pub(super) fn outline(&self) -> Self {
        let outline = |request: &RequestPlan| RequestPlan {
            method: String::new(),
            target: Vec::new(),
            headers: Vec::new(),
            body: BodyPlan::None,
            settled_by: request.settled_by.clone(),
            ..*request
        };
        let steps = self.steps.iter().map(|step| StepPlan {
            name: step.name.clone(),
            cluster: step.cluster.clone(),
            repeats: step.repeats,
            requests: step
                .requests
                .each_ref()
                .map(|request| request.as_ref().map(outline)),
        });
        Self {
            route: self.route.clone(),
            scope: self.scope.clone(),
            twins: self.twins.clone(),
            steps: steps.collect(),
            ..*self
        }
    }

    /// True if this stored plan has the steps of another: their names, their clusters, and the targets that it still has.
    pub fn has_steps_of(&self, other: &Self) -> bool {
        let is_same = |(own, other): (&StepPlan, &StepPlan)| {
            let own_do = own.request(Verb::Do).filter(|own| !own.target.is_empty());
            own.name == other.name
                && own.cluster == other.cluster
                && own_do.is_none_or(|own| {
                    other
                        .request(Verb::Do)
                        .is_some_and(|other| own.target == other.target)
                })
        };
        self.steps.len() == other.steps.len() && self.steps.iter().zip(&other.steps).all(is_same)
    }

    /// True if both plans have a step of one name and cluster.
    pub fn shares_step_with(&self, other: &Self) -> bool {
        let is_in_other = |own: &StepPlan| {
            (other.steps.iter()).any(|other| own.name == other.name && own.cluster == other.cluster)
        };
        self.steps.iter().any(is_in_other)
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
