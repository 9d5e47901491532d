//! The record of one transaction, stored as JSON.
//!
//! These types are the stored format: `tests/stored` has a file of every version, which a test opens.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::transaction::{
    AbortCause, Coordinator, Intervention, StepProgress, StepState, TransactionProgress, TransactionState,
    Verb,
};
use bellwether_core::Moment;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::plan::TransactionPlan;

/// Maximum number of entries in the history of a transaction.
const MAX_HISTORY: usize = 64;

/// Everything that is needed to continue a transaction and to repeat its result.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TransactionRecord {
    /// ID of the transaction.
    pub id: String,
    /// Hash of the client's request, to detect a key that comes with another one.
    pub fingerprint: String,
    /// Sender of the request; none if an earlier version has written the record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caller: Option<StoredCaller>,
    /// Start, by [`TransactionStore::now_ms`](crate::TransactionStore::now_ms).
    pub began_ms: u64,
    /// Steps as configured at the start.
    pub plan: Arc<TransactionPlan>,
    /// State of the transaction and its steps.
    #[serde(serialize_with = "write_progress", deserialize_with = "read_progress")]
    pub progress: TransactionProgress,
    /// True if the transaction needs the attention of an operator.
    pub is_stuck: bool,
    /// Data from which requests are made. Removed at the end.
    pub inputs: StepInputs,
    /// Results of `do` that the client may get, by step.
    pub replies: BTreeMap<usize, StepReply>,
    /// Requests and commands so far.
    pub history: Vec<HistoryEntry>,
    /// Token of the last command of an operator, and the reason if it did not apply.
    pub last_command: Option<(String, Option<String>)>,
}

/// The sender of a request, as salted hashes by name. A part without a value has an empty hash.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct StoredCaller {
    /// The user as `user@ISSUER`, and the headers from a login service.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub verified: BTreeMap<String, String>,
    /// Headers that may give rights.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub credentials: BTreeMap<String, String>,
}

/// Data of the client and of responses from which requests are made.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct StepInputs {
    /// Address of the client.
    pub client: Option<IpAddr>,
    /// Trace context of the client.
    pub trace: StoredHeaders,
    /// Body of the client with the headers that describe it, if a step sends it.
    pub content: Option<(StoredHeaders, StoredBytes)>,
    /// JSON texts of the values that placeholders name, by `SOURCE:POINTER`.
    pub values: BTreeMap<String, String>,
    /// True if every `do` has headers of the client that are not stored.
    pub passes_headers: bool,
}

/// Names and values of headers.
pub type StoredHeaders = Vec<(String, StoredBytes)>;

/// Bytes in JSON.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(untagged)]
pub enum StoredBytes {
    /// Valid UTF-8.
    Text(String),
    /// Anything else.
    Binary(Vec<u8>),
}

/// Result of a `do`, as the client would get it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepReply {
    /// Response of the service.
    Response {
        /// HTTP status.
        status: u16,
        /// Headers, without cookies.
        headers: StoredHeaders,
        /// Cookies can be credentials, so only the first request of a key gets them.
        #[serde(skip)]
        cookies: StoredHeaders,
        /// Body; none if it was too long or incomplete.
        body: Option<StoredBytes>,
    },
    /// Reason word for the missing response.
    Failure(String),
}

/// A request or command in the history of a transaction. Never contains data of clients or services.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HistoryEntry {
    /// Time since the start of the transaction.
    pub after_ms: u64,
    /// Request as `STEP.VERB`, or command.
    pub event: String,
    /// Status, or reason.
    pub result: String,
}

/// Command of an operator, on its way through the store to the owner of the transaction.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StoredCommand {
    /// Random name, so that the command is applied once.
    pub token: String,
    /// Requested change.
    #[serde(with = "StoredIntervention")]
    pub intervention: Intervention,
    /// True if it was given before the transaction was decided. Earlier versions did not say.
    #[serde(default)]
    pub is_for_undecided: bool,
    /// Reason that the operator gave.
    pub reason: String,
}

impl TransactionRecord {
    /// State machine that continues this transaction.
    pub fn recover(&self, now: Moment, now_ms: u64) -> Coordinator {
        // A clock that has gone back must not extend the limits.
        let seen = self.history.iter().map(|entry| entry.after_ms).max();
        let age = now_ms.abs_diff(self.began_ms).max(seen.unwrap_or(0));
        let end_of = |limit_ms: u64| match self.inputs.passes_headers {
            // No further `do` can be sent without the client's headers.
            true => now,
            false => now.plus(Duration::from_millis(limit_ms.saturating_sub(age))),
        };
        Coordinator::recover(
            self.plan.rules(),
            self.progress.clone(),
            end_of(self.plan.deadline_ms),
            now,
        )
        .repeating_until(end_of(self.plan.repeat_for_ms))
    }

    /// Time since the start.
    pub const fn age(&self, now_ms: u64) -> Duration {
        Duration::from_millis(now_ms.saturating_sub(self.began_ms))
    }

    /// True if the client can get the result.
    pub const fn has_result(&self) -> bool {
        matches!(
            self.progress.state,
            TransactionState::Done | TransactionState::Undone | TransactionState::Unknown
        )
    }

    /// Step whose reply is the result.
    pub fn deciding_step(&self) -> Option<usize> {
        match self.progress.cause {
            None => self.plan.answer,
            Some(AbortCause::Refused(step) | AbortCause::Failed(step)) => Some(step),
            Some(AbortCause::Operator) => None,
        }
    }

    /// Adds an entry to the history. A full history keeps its beginning and its latest entries.
    pub fn note(&mut self, now_ms: u64, event: String, result: String) {
        if self.history.len() >= MAX_HISTORY {
            self.history.remove(MAX_HISTORY / 2);
        }
        let after_ms = now_ms.saturating_sub(self.began_ms);
        self.history.push(HistoryEntry {
            after_ms,
            event,
            result,
        });
    }

    /// Takes the state of the state machine, and drops the data that an ended transaction does not need.
    pub(super) fn update(&mut self, coordinator: &Coordinator) {
        self.progress.clone_from(coordinator.progress());
        self.is_stuck = coordinator.is_stuck();
        if coordinator.is_over() {
            let kept = self.deciding_step();
            self.replies.retain(|step, _| Some(*step) == kept);
            self.inputs = StepInputs::default();
            self.plan = Arc::new(self.plan.outline());
        }
    }

    /// True if the same key begins a new transaction: this one was undone without an effect that stays, and not because a
    /// service refused its content.
    pub(super) fn releases_key(&self) -> bool {
        if self.progress.state != TransactionState::Undone {
            return false;
        }
        // A pivot in doubt is only undone by an operator who knows that it was not executed.
        let pivot = self.plan.rules().pivot();
        let mut steps = self.plan.steps.iter().zip(&self.progress.steps).enumerate();
        let has_stayed = steps.any(|(index, (plan, step))| {
            plan.request(Verb::Undo).is_none()
                && Some(index) != pivot
                && matches!(step.state, StepState::Done | StepState::InDoubt)
        });
        let Some(AbortCause::Refused(refused)) = self.progress.cause else {
            return !has_stayed;
        };
        // Renewed credentials may be accepted.
        !has_stayed
            && matches!(
                self.replies.get(&refused),
                Some(StepReply::Response {
                    status: 401 | 403 | 500..,
                    ..
                })
            )
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let record: Self = serde_json::from_str(text).map_err(|error| error.to_string())?;
        match record.plan.steps.len() == record.progress.steps.len() {
            true => Ok(record),
            false => Err("the states do not match the steps".to_owned()),
        }
    }
}

impl From<&[u8]> for StoredBytes {
    fn from(bytes: &[u8]) -> Self {
        String::from_utf8(bytes.to_vec()).map_or_else(|error| Self::Binary(error.into_bytes()), Self::Text)
    }
}

impl AsRef<[u8]> for StoredBytes {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Text(text) => text.as_bytes(),
            Self::Binary(bytes) => bytes,
        }
    }
}

// The core does not depend on serde, so the stored form of its types is defined here.

#[derive(Serialize, Deserialize)]
#[serde(remote = "Intervention", rename_all = "snake_case")]
enum StoredIntervention {
    Retry,
    Undo,
    Skip(usize),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "AbortCause", rename_all = "snake_case")]
enum StoredAbortCause {
    Refused(usize),
    Failed(usize),
    Operator,
}

#[derive(Serialize, Deserialize)]
struct StoredCause(#[serde(with = "StoredAbortCause")] AbortCause);

#[derive(Serialize, Deserialize)]
struct StoredProgress<'a> {
    state: &'a str,
    steps: Vec<(&'a str, u32, bool)>,
    cause: Option<StoredCause>,
    /// Steps on which their service still works.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    running: Vec<usize>,
}

fn write_progress<S: Serializer>(progress: &TransactionProgress, serializer: S) -> Result<S::Ok, S::Error> {
    let steps = progress
        .steps
        .iter()
        .map(|step| (step.state.name(), step.failures, step.was_in_doubt));
    let stored = StoredProgress {
        state: progress.state.name(),
        steps: steps.collect(),
        cause: progress.cause.map(StoredCause),
        running: (0..progress.steps.len())
            .filter(|step| progress.steps[*step].is_running)
            .collect(),
    };
    stored.serialize(serializer)
}

fn read_progress<'a, D: Deserializer<'a>>(deserializer: D) -> Result<TransactionProgress, D::Error> {
    let stored = StoredProgress::deserialize(deserializer)?;
    let steps = stored
        .steps
        .into_iter()
        .enumerate()
        .map(|(step, (state, failures, was_in_doubt))| {
            Some(StepProgress {
                state: StepState::from_name(state)?,
                failures,
                was_in_doubt,
                is_running: stored.running.contains(&step),
            })
        });
    let (Some(state), Some(steps)) = (TransactionState::from_name(stored.state), steps.collect()) else {
        return Err(serde::de::Error::custom("unknown state"));
    };
    Ok(TransactionProgress {
        state,
        steps,
        cause: stored.cause.map(|cause| cause.0),
    })
}
