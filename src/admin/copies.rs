//! `/api/v1/copies`: the writes that endpoints of replicated clusters lack, and the commands about them.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::response::Response;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::content::{LimitedContent, read};
use super::context::AdminContext;
use super::problem::{self, Problem};
use bellwether_snapshot::Snapshot;
use bellwether_snapshot::replication::{CopyOrder, CopyQueue, ReplicatedCluster};
use bellwether_store::keys::wall_millis;
use bellwether_telemetry::{EventDetails, EventKind};

/// Time for which a command waits while another process uses the file.
const TIME_LIMIT: Duration = Duration::from_secs(5);

/// State of the endpoints of one or all clusters with copies.
#[derive(Debug, Serialize, Deserialize)]
pub struct CopiesView {
    /// The endpoints.
    pub endpoints: Vec<EndpointCopiesView>,
}

/// State of one endpoint.
#[derive(Debug, Serialize, Deserialize)]
pub struct EndpointCopiesView {
    /// Name of the cluster.
    pub cluster: String,
    /// Address as configured.
    pub endpoint: String,
    /// `complete`, `late` or `incomplete`.
    pub state: String,
    /// Reason why it is incomplete: `added`, `missed`, `refused`, `redirected`, `unknown` or `overtaken`.
    pub cause: Option<String>,
    /// The same as a sentence.
    pub explanation: Option<String>,
    /// Number of its latest mark, which changes whenever there is another reason for one.
    pub mark: Option<u64>,
    /// True if it may get reads now. An incomplete endpoint does if there is no better one.
    #[serde(default)]
    pub serves_reads: bool,
    /// Number of writes that wait for it.
    pub late_writes: u64,
    /// Size of these writes.
    pub late_bytes: u64,
    /// Age of the oldest one.
    pub oldest_seconds: Option<u64>,
    /// Request and result of the last delivery of a late write, if it failed; otherwise of the write that caused the mark.
    pub last_failure: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct CopiesTarget {
    endpoint: Arc<str>,
    mark: Option<u64>,
}

pub(super) async fn list(State(context): State<Arc<AdminContext>>) -> Response {
    let snapshot = context.cell.load();
    let endpoints = snapshot
        .copy_queues()
        .flat_map(|(cluster, queue)| view(&snapshot, cluster, queue))
        .collect();
    problem::ok(&CopiesView { endpoints })
}

pub(super) async fn show(
    State(context): State<Arc<AdminContext>>,
    Path(name): Path<String>,
) -> Result<Response, Problem> {
    let snapshot = context.cell.load();
    let endpoints = match find(&snapshot, &name) {
        Ok((cluster, queue)) => view(&snapshot, cluster, queue),
        Err(_) if snapshot.clusters.iter().any(|cluster| *cluster.name == *name) => Vec::new(),
        Err(problem) => return Err(problem),
    };
    Ok(problem::ok(&CopiesView { endpoints }))
}

pub(super) async fn command(
    State(context): State<Arc<AdminContext>>,
    Path((name, command)): Path<(String, String)>,
    body: LimitedContent,
) -> Result<Response, Problem> {
    let snapshot = context.cell.load();
    let (cluster, queue) = find(&snapshot, &name)?;
    let CopiesTarget { endpoint, mark } = read(&body)?;
    if !cluster.members.contains(&endpoint) {
        let problem = Problem::new(
            404,
            format!("cluster `{name}` has no endpoint `{}`", endpoint.escape_default()),
        );
        return Err(problem.help(format!("it has {}", cluster.members.join(", "))));
    }
    let (reply, done) = oneshot::channel();
    let (order, effect, objection) = match command.as_str() {
        "accept" => (
            CopyOrder::Accept(Arc::clone(&endpoint), mark, reply),
            "complete",
            "is not incomplete",
        ),
        "skip" if mark.is_some() => return Err(Problem::new(400, "only `accept` takes a mark")),
        "skip" => (
            CopyOrder::Skip(Arc::clone(&endpoint), reply),
            "write_skipped",
            "has no late write",
        ),
        _ => {
            return Err(
                Problem::new(404, "there is no such command").help("the commands are accept and skip")
            );
        }
    };
    drop(queue.orders.try_send(order));
    match tokio::time::timeout(TIME_LIMIT, done).await {
        Ok(Ok(true)) => {}
        Ok(Ok(false)) if mark.is_some() && queue.report.borrow().mark_of(&endpoint).is_some() => {
            return Err(marked_again(&name, &endpoint));
        }
        Ok(Ok(false)) => return Err(Problem::new(409, format!("{endpoint} {objection}"))),
        Ok(Err(_)) | Err(_) => {
            return Err(Problem::new(503, "the queue of late writes is busy").help("try again"));
        }
    }
    tracing::info!(cluster = name, %endpoint, command, "an operator has changed the late writes");
    context.events.push(EventDetails {
        kind: EventKind::Health,
        subject: format!("{name}/{endpoint}"),
        from: String::new(),
        to: effect.to_owned(),
        reason: "admin".to_owned(),
        evidence: String::new(),
        generation: snapshot.generation,
    });
    Ok(problem::ok(&CopiesView {
        endpoints: view(&snapshot, cluster, queue),
    }))
}

fn marked_again(cluster: &str, endpoint: &str) -> Problem {
    Problem::new(
        409,
        format!("{endpoint} was marked again, and the copy may lack that write"),
    )
    .help(format!(
        "take the new mark from `bellwether copies {cluster}`, and copy the data again"
    ))
}

fn find<'a>(
    snapshot: &'a Snapshot,
    name: &str,
) -> Result<(&'a Arc<ReplicatedCluster>, &'a Arc<CopyQueue>), Problem> {
    snapshot
        .copy_queues()
        .find(|(cluster, _)| *cluster.name == *name)
        .ok_or_else(|| {
            Problem::new(
                404,
                format!(
                    "there is no cluster `{}` whose writes are copied",
                    name.escape_default()
                ),
            )
            .help("`bellwether copies` lists them")
        })
}

fn view(snapshot: &Snapshot, cluster: &ReplicatedCluster, queue: &CopyQueue) -> Vec<EndpointCopiesView> {
    let report = queue.report.borrow();
    let readers = snapshot
        .cluster(cluster.id)
        .map(|cluster| report.readers(cluster));
    let views = report
        .members
        .iter()
        .enumerate()
        .map(|(index, (member, status))| EndpointCopiesView {
            cluster: cluster.name.to_string(),
            endpoint: member.to_string(),
            state: String::from(match (status.is_incomplete, status.late_writes) {
                (true, _) => "incomplete",
                (false, 0) => "complete",
                (false, _) => "late",
            }),
            cause: status.cause.map(|cause| cause.name().to_owned()),
            explanation: status.cause.map(|cause| cause.explanation().to_owned()),
            mark: report.mark_of(member),
            serves_reads: readers.iter().flatten().any(|(reader, _)| *reader == index),
            late_writes: status.late_writes,
            late_bytes: status.late_bytes,
            oldest_seconds: status
                .oldest
                .map(|(_, arrived_ms)| wall_millis().saturating_sub(arrived_ms) / 1000),
            last_failure: (report
                .failures
                .get(member)
                .or_else(|| report.marked_for.get(member)))
            .cloned(),
        });
    views.collect()
}
