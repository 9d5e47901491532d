//! `/api/v1/transactions`: states of transactions, and commands of operators.
//!
//! Everything goes through the store, so any proxy can be asked about a transaction that another one runs.
//!
//! Invariant: no response contains bodies or headers of clients or services.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, Query, State};
use axum::response::Response;
use bellwether_consistency::transaction::{Intervention, TransactionState};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::content::{self, LimitedContent};
use super::context::AdminContext;
use super::problem::{self, Problem};
use bellwether_store::record::{HistoryEntry, StoredCommand, TransactionRecord};
use bellwether_store::{StoreError, TransactionFilter, TransactionStore, keys};

/// Maximum length of a list.
const MAX_LISTED: u16 = 200;
/// Time for which a command waits for the owner of its transaction.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// A list of transactions, the newest first.
#[derive(Debug, Serialize, Deserialize)]
pub struct TransactionList {
    /// Transactions that match.
    pub transactions: Vec<TransactionView>,
    /// True if there are more.
    pub truncated: bool,
}

/// State of a transaction.
#[derive(Debug, Serialize, Deserialize)]
pub struct TransactionView {
    /// ID of the transaction.
    pub id: String,
    /// Name of the route.
    pub route: String,
    /// State of the whole.
    pub state: String,
    /// True if the transaction needs an operator.
    pub stuck: bool,
    /// Time since the start.
    pub age_seconds: u64,
    /// Steps in their order.
    pub steps: Vec<StepView>,
    /// Requests and commands so far.
    pub history: Vec<HistoryEntry>,
}

/// State of a step.
#[derive(Debug, Serialize, Deserialize)]
pub struct StepView {
    /// Name of the step.
    pub name: String,
    /// Name of the cluster.
    pub cluster: String,
    /// Last stored state.
    pub state: String,
    /// Failures in a row of the current request.
    pub failures: u32,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TransactionQuery {
    state: Option<String>,
    route: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct InterventionBody {
    step: Option<String>,
    reason: Option<String>,
    if_state: Option<String>,
}

pub(super) async fn list(
    State(context): State<Arc<AdminContext>>,
    Query(query): Query<TransactionQuery>,
) -> Result<Response, Problem> {
    let filter = match query.state.as_deref() {
        None | Some("open") => TransactionFilter::Open,
        Some("stuck") => TransactionFilter::Stuck,
        Some(word) => TransactionFilter::In(TransactionState::from_name(word).ok_or_else(|| {
            let states = TransactionState::ALL.map(TransactionState::name).join(", ");
            Problem::new(400, format!("`{}` is not a state", word.escape_default()))
                .help(format!("states: open, stuck, {states}"))
        })?),
    };
    let store = store(&context)?;
    let records = store.list(filter, query.route.as_deref(), MAX_LISTED + 1).await?;
    Ok(problem::ok(&TransactionList {
        truncated: records.len() > MAX_LISTED.into(),
        transactions: records
            .into_iter()
            .take(MAX_LISTED.into())
            .map(|record| view(&store, record))
            .collect(),
    }))
}

pub(super) async fn show(
    State(context): State<Arc<AdminContext>>,
    Path(id): Path<String>,
) -> Result<Response, Problem> {
    let store = store(&context)?;
    Ok(problem::ok(&view(&store, find(&store, &id).await?)))
}

/// Tells a service the state of a transaction for which it has prepared work. A service takes 404 as permission to roll
/// back, so a proxy without the store of that ID must not give it.
pub(super) async fn decision(
    State(context): State<Arc<AdminContext>>,
    Path(id): Path<String>,
) -> Result<Response, Problem> {
    let foreign = || Problem::new(421, "this ID is not from the store of this proxy");
    let store = store(&context).map_err(|_none| foreign())?;
    let name = store
        .name()
        .ok_or_else(|| Problem::new(503, "the store of transactions has not been reached yet"))?;
    // A service may have kept the ID as a UUID.
    let id = id.replace('-', "").to_ascii_lowercase();
    if id.len() != 32 || !id.starts_with(&name) {
        return Err(foreign());
    }
    Ok(problem::ok(
        &json!({ "state": find(&store, &id).await?.progress.state.name() }),
    ))
}

pub(super) async fn command(
    State(context): State<Arc<AdminContext>>,
    Path((id, word)): Path<(String, String)>,
    body: LimitedContent,
) -> Result<Response, Problem> {
    let body: InterventionBody = content::read(&body)?;
    let store = store(&context)?;
    let record = find(&store, &id).await?;
    let state = record.progress.state;
    if let Some(expected) = body.if_state.as_ref().filter(|word| *word != state.name()) {
        return Err(match TransactionState::from_name(expected) {
            Some(_) => Problem::new(
                409,
                format!("the transaction is {}, not {expected}", state.name()),
            ),
            None => Problem::new(400, "`if_state` is no state")
                .help("states: doing, confirming, undoing, unknown"),
        });
    }
    let command = StoredCommand {
        is_for_undecided: state == TransactionState::Doing,
        token: keys::random_hex(16)
            .ok_or_else(|| Problem::new(503, "the system provides no random numbers"))?,
        intervention: intervention(&word, &body, &record)?,
        reason: content::said(body.reason, "")?,
    };
    if !store.submit(&record.id, &command).await? {
        return Err(match has_ended(&find(&store, &id).await?) {
            true => Problem::new(409, "the transaction has ended"),
            false => Problem::new(409, "an earlier command has not been applied yet"),
        });
    }
    let until = tokio::time::Instant::now() + COMMAND_TIMEOUT;
    loop {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let record = find(&store, &id).await?;
        let status = match record
            .last_command
            .as_ref()
            .filter(|(token, _)| *token == command.token)
        {
            Some((_, Some(refusal))) => return Err(Problem::new(409, refusal)),
            Some((_, None)) => StatusCode::OK,
            None if has_ended(&record) => return Err(Problem::new(409, "the transaction has ended")),
            None if tokio::time::Instant::now() >= until => StatusCode::ACCEPTED,
            None => continue,
        };
        return Ok(problem::json(status, "application/json", &view(&store, record)));
    }
}

fn intervention(
    word: &str,
    body: &InterventionBody,
    record: &TransactionRecord,
) -> Result<Intervention, Problem> {
    let names: Vec<&str> = record.plan.steps.iter().map(|step| step.name.as_str()).collect();
    match (word, body.step.as_deref()) {
        ("retry", None) => Ok(Intervention::Retry),
        ("undo", None) => Ok(Intervention::Undo),
        ("retry" | "undo", Some(_)) => Err(Problem::new(400, "only `skip` takes a step")),
        ("skip", _) if body.reason.is_none() => {
            Err(Problem::new(400, "`skip` needs a reason").help("say how the work of the step was done"))
        }
        ("skip", step) => names
            .iter()
            .position(|name| Some(*name) == step)
            .map(Intervention::Skip)
            .ok_or_else(|| {
                Problem::new(400, "`skip` needs a step of this transaction")
                    .help(format!("its steps: {}", names.join(", ")))
            }),
        _ => Err(Problem::new(404, "there is no such command").help("commands: retry, undo, skip")),
    }
}

const fn has_ended(record: &TransactionRecord) -> bool {
    matches!(
        record.progress.state,
        TransactionState::Done | TransactionState::Undone
    )
}

fn store(context: &AdminContext) -> Result<Arc<TransactionStore>, Problem> {
    let store = context
        .cell
        .load()
        .transactions
        .as_ref()
        .map(|configured| Arc::clone(&configured.store));
    store.ok_or_else(|| Problem::new(404, "the configuration has no `transactions`"))
}

async fn find(store: &TransactionStore, id: &str) -> Result<TransactionRecord, Problem> {
    store.by_id(&id.to_ascii_lowercase()).await?.ok_or_else(|| {
        Problem::new(404, format!("there is no transaction `{}`", id.escape_default()))
            .help("results are kept for `transactions.remember`")
    })
}

fn view(store: &TransactionStore, record: TransactionRecord) -> TransactionView {
    let steps = record
        .plan
        .steps
        .iter()
        .zip(&record.progress.steps)
        .map(|(plan, step)| StepView {
            name: plan.name.clone(),
            cluster: plan.cluster.clone(),
            state: step.state.name().to_owned(),
            failures: step.failures,
        });
    TransactionView {
        route: record.plan.route.clone(),
        state: record.progress.state.name().to_owned(),
        stuck: record.is_stuck,
        age_seconds: record.age(store.now_ms()).as_secs(),
        steps: steps.collect(),
        id: record.id,
        history: record.history,
    }
}

impl From<StoreError> for Problem {
    fn from(error: StoreError) -> Self {
        Self::new(503, format!("the store of transactions fails: {error}"))
    }
}
