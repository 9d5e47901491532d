//! Listeners for PostgreSQL: where their reads have gone, and where a statement would go.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use bellwether_consistency::group::ConsistencyLevel;
use bellwether_postgres::{Catalog, judge};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::content::{LimitedContent, read};
use super::context::AdminContext;
use super::problem::{self, Problem};
use bellwether_snapshot::{Listener, Snapshot, Tcp};
use bellwether_telemetry::{Label as _, PostgresRead};

/// Reads of the last minute, for the overview; none for other listeners.
pub(super) fn reads(listener: &Listener) -> Option<Value> {
    let each = listener
        .all_postgres()
        .map(|(_, tcp, _)| Vec::from_iter(tcp.metrics.recent_reads()));
    let mut counts = each.reduce(|sums, more| {
        sums.into_iter()
            .zip(more)
            .map(|((result, sum), (_, count))| (result, sum + count))
            .collect()
    })?;
    counts.retain(|(_, count)| *count > 0);
    counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let total: u64 = counts.iter().map(|(_, count)| count).sum();
    let share = |count: u64| format!("{:.1} %", 100.0 * count as f64 / total as f64);
    let on_replicas = counts
        .iter()
        .find(|(result, _)| *result == PostgresRead::Replica)
        .map_or(0, |(_, count)| *count);
    let reasons = counts.iter().filter_map(|(result, count)| {
        Some(format!(
            "{} went to the primary ({}): {}",
            share(*count),
            result.word(),
            why(*result)?
        ))
    });
    Some(json!({
        "counts": counts.iter().map(|(result, count)| (result.word().to_owned(), (*count).into())).collect::<Map<_, _>>(),
        "summary": match total {
            0 => "no reads in the last minute".to_owned(),
            _ => format!("{} of reads went to replicas ({on_replicas} of {total} in the last minute)", share(on_replicas)),
        },
        "reasons": reasons.collect::<Vec<_>>(),
    }))
}

const fn why(result: PostgresRead) -> Option<&'static str> {
    Some(match result {
        PostgresRead::Consistency => "the consistency level is `leader`",
        PostgresRead::Statement => {
            "the statements use something that needs the primary; `bellwether explain SQL` shows what"
        }
        PostgresRead::Transaction => {
            "their transaction had done more than read, or had to stay on one server"
        }
        PostgresRead::Session => "their session has state that a replica would not have",
        PostgresRead::Protocol => "the client sent them in one batch with other protocol messages",
        PostgresRead::Catalog => {
            "the proxy had not loaded the catalog, for example just after a schema change"
        }
        PostgresRead::Behind => "no replica was fresh enough",
        PostgresRead::NoReplica => "no replica was available",
        PostgresRead::ReplicaError => "a replica failed to answer",
        PostgresRead::NewSession => "their sessions are too short to be worth logging in to a replica",
        _ => return None,
    })
}

fn find<'a>(snapshot: &'a Snapshot, name: Option<&str>) -> Result<(&'a str, &'a Tcp), String> {
    let all = snapshot
        .listeners
        .iter()
        .flat_map(|listener| listener.all_postgres());
    let found = all
        .map(|(own, tcp, _)| (&**own, &**tcp))
        .find(|(own, _)| name.is_none_or(|name| *own == name));
    found.ok_or_else(|| {
        format!(
            "no listener{} has `postgres`",
            name.map(|name| format!(" `{}`", name.escape_default()))
                .unwrap_or_default()
        )
    })
}

/// Says where a listener for PostgreSQL would send a statement, as far as that shows without a catalog.
///
/// # Errors
/// There is no such listener.
pub fn explain_statement(
    snapshot: &Snapshot,
    listener: Option<&str>,
    statement: &str,
) -> Result<Value, String> {
    Ok(explanation(find(snapshot, listener)?, statement, None))
}

fn explanation((listener, tcp): (&str, &Tcp), statement: &str, catalog: Option<&Catalog>) -> Value {
    let verdict = judge(statement, catalog.unwrap_or(&Catalog::default()));
    let level = tcp.terms.policy.level;
    let why = verdict
        .needs_primary
        .or_else(|| (level >= ConsistencyLevel::Leader).then(|| "`consistency` is `leader`".to_owned()));
    let in_transaction = match verdict.uses_transaction_time {
        true => "in a transaction it goes to the primary, because it uses the time of that",
        false => "inside a transaction: only under READ COMMITTED, and before any write",
    };
    let unchecked =
        "functions and tables are not checked, and may need the primary: add `--live --database NAME`";
    let notes = [
        why.is_none().then(|| in_transaction.to_owned()),
        verdict.effect.map(|effect| format!("the session {effect}")),
        (catalog.is_none() && why.is_none()).then(|| unchecked.to_owned()),
    ];
    json!({
        "listener": listener,
        "consistency": level.name(),
        "server": if why.is_some() { "primary" } else { "replica" },
        "result": why.map_or_else(|| format!("may go to a replica that keeps `{}`", level.name()), |why| format!("goes to the primary, because {why}")),
        "notes": notes.into_iter().flatten().collect::<Vec<_>>(),
    })
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Question {
    statement: String,
    listener: Option<String>,
    database: Option<String>,
}

/// The statement itself is sent to no server.
pub(super) async fn explain(
    State(context): State<Arc<AdminContext>>,
    body: LimitedContent,
) -> Result<Response, Problem> {
    let question: Question = read(&body)?;
    let snapshot = context.cell.load();
    let found @ (_, tcp) =
        find(&snapshot, question.listener.as_deref()).map_err(|why| Problem::new(400, why))?;
    let cluster = tcp.target.clusters().first().and_then(|id| snapshot.cluster(*id));
    let mut catalog = None;
    if let Some((cluster, database)) = cluster.zip(question.database) {
        let mut listeners = snapshot
            .listeners
            .iter()
            .flat_map(|listener| listener.all_postgres());
        let pinning = listeners.find_map(|(name, _, postgres)| {
            (**name == *found.0).then(|| Arc::clone(&postgres.pinning_extensions))
        });
        let loading = tokio::time::timeout(
            Duration::from_secs(30),
            Box::pin(cluster.load_catalog(&database, pinning, context.clock.now())),
        );
        let loaded = loading
            .await
            .map_err(|_elapsed| Problem::new(504, "the primary does not answer"))?;
        catalog = Some(loaded.map_err(|failure| Problem::new(502, format!("the primary {}", failure.what)))?);
    }
    Ok(problem::ok(&explanation(
        found,
        &question.statement,
        catalog.as_ref(),
    )))
}
