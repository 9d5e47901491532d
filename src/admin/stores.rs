//! `/api/v1/stores`: the stores that count for each cluster of registers, and the state of a change of them.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::response::Response;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::context::AdminContext;
use super::problem::{self, Problem};
use bellwether_snapshot::Snapshot;
use bellwether_snapshot::replication::{RegisterSettings, ReplicatedCluster};

/// Time for which `copied` waits for the stores.
const TIME_LIMIT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(50);

/// Stores of one or all clusters of registers.
#[derive(Debug, Serialize, Deserialize)]
pub struct StoresView {
    /// The clusters.
    pub clusters: Vec<ClusterStoresView>,
}

/// Stores of one cluster, as of the last time that this proxy has read the roster.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClusterStoresView {
    /// Name of the cluster.
    pub cluster: String,
    /// `steady`, `changing`, `copied`, `unread` or `no_roster`.
    pub state: String,
    /// Progress of a change, or its next step.
    pub detail: Option<String>,
    /// Number of stores of the roster that have never been reached.
    pub open_seats: usize,
    /// The endpoints.
    pub stores: Vec<StoreView>,
}

/// One endpoint of a cluster of registers.
#[derive(Debug, Serialize, Deserialize)]
pub struct StoreView {
    /// Address as configured.
    pub endpoint: String,
    /// `counts`, `joining`, `leaving`, `unreached` or `ignored`.
    pub state: String,
}

pub(super) async fn list(State(context): State<Arc<AdminContext>>) -> Response {
    let snapshot = context.cell.load();
    let clusters = snapshot
        .registers()
        .map(|(cluster, settings)| view(cluster, settings));
    problem::ok(&StoresView {
        clusters: clusters.collect(),
    })
}

pub(super) async fn show(
    State(context): State<Arc<AdminContext>>,
    Path(name): Path<String>,
) -> Result<Response, Problem> {
    let snapshot = context.cell.load();
    let clusters = match find(&snapshot, &name) {
        Ok((cluster, settings)) => vec![view(cluster, settings)],
        Err(_) if snapshot.clusters.iter().any(|cluster| *cluster.name == *name) => Vec::new(),
        Err(problem) => return Err(problem),
    };
    Ok(problem::ok(&StoresView { clusters }))
}

/// Takes the word of an operator that every key has been read since the change began.
pub(super) async fn copied(
    State(context): State<Arc<AdminContext>>,
    Path(name): Path<String>,
) -> Result<Response, Problem> {
    let snapshot = context.cell.load();
    let (cluster, settings) = find(&snapshot, &name)?;
    if !settings.listed.is_change() {
        let problem = Problem::new(409, format!("the stores of cluster `{name}` are not changing"));
        return Err(problem.help("begin with `replicate.joining` or `replicate.leaving`"));
    }
    let recorded = async {
        // The result of a review that runs is worth waiting for.
        drop(settings.review.lock().await);
        confirm(&name, settings)?;
        while !settings.allows_end() {
            sleep(POLL).await;
        }
        Ok::<_, Problem>(())
    };
    timeout(TIME_LIMIT, recorded)
        .await
        .map_err(|_elapsed| too_few(&name))??;
    tracing::info!(
        cluster = name,
        "an operator has reported that every key is copied"
    );
    Ok(problem::ok(&StoresView {
        clusters: vec![view(cluster, settings)],
    }))
}

fn confirm(name: &str, settings: &RegisterSettings) -> Result<(), Problem> {
    if settings.allows_end() {
        return Ok(());
    }
    let mut known = settings.stores.lock();
    known.copied = Some(match &known.roster {
        Some(_) if settings.etcd.is_some() && !known.has_foreign_key => {
            let problem = Problem::new(
                409,
                "the proxy copies the keys of etcd itself, and has not finished",
            );
            return Err(problem.help(format!("`bellwether stores {name}` shows the progress")));
        }
        Some(roster) if roster.next.is_some() && known.is_recorded => roster.generation,
        // A request has succeeded, so the stores are up and keep no roster.
        None if known.reviewed.is_some() => 0,
        Some(_) | None => return Err(too_few(name)),
    });
    Ok(())
}

fn too_few(name: &str) -> Problem {
    Problem::new(
        503,
        "a majority of the old or of the new stores has not responded",
    )
    .help(format!(
        "see `bellwether stores {name}`; read the keys through this proxy, and try again"
    ))
}

fn find<'a>(
    snapshot: &'a Snapshot,
    name: &str,
) -> Result<(&'a Arc<ReplicatedCluster>, &'a Arc<RegisterSettings>), Problem> {
    let found = snapshot.registers().find(|(cluster, _)| *cluster.name == *name);
    found.ok_or_else(|| {
        Problem::new(
            404,
            format!("there is no cluster `{}` of registers", name.escape_default()),
        )
        .help("`bellwether stores` lists them")
    })
}

fn view(cluster: &ReplicatedCluster, settings: &RegisterSettings) -> ClusterStoresView {
    let name = &cluster.name;
    let listed = settings.listed;
    let majorities = settings.majorities();
    let is_copied = listed.is_change() && settings.allows_end();
    let known = settings.stores.lock();
    let (state, detail) = match &known.roster {
        _ if is_copied => (
            "copied",
            Some("remove `joining`, `leaving` and the stores that leave".to_owned()),
        ),
        _ if listed.is_change() && settings.etcd.is_some() => {
            let waiting = || "waiting for a majority of the old stores and one of the new".to_owned();
            ("changing", Some(known.progress.clone().unwrap_or_else(waiting)))
        }
        _ if listed.is_change() => (
            "changing",
            Some(format!(
                "read every key once, then run `bellwether stores {name} copied`"
            )),
        ),
        Some(roster) if roster.next.is_some() => (
            "changing",
            Some(
                "the roster has a change that this configuration lacks; add its `joining` and `leaving`"
                    .to_owned(),
            ),
        ),
        Some(_) => ("steady", None),
        None if known.reviewed.is_some() => (
            "no_roster",
            Some("all endpoints count; see `replicate.roster_headers`".to_owned()),
        ),
        None => ("unread", Some("the next request reads the roster".to_owned())),
    };
    let stores = cluster.members.iter().enumerate().map(|(index, member)| {
        let is_among = |places: u64| places >> index & 1 == 1;
        let state = match () {
            () if !is_among(majorities.counted()) && is_among(majorities.unidentified) => "unreached",
            () if !is_among(majorities.counted()) => "ignored",
            () if !is_among(majorities.current()) => "joining",
            () if !is_among(listed.after) => "leaving",
            () => "counts",
        };
        StoreView {
            endpoint: member.to_string(),
            state: state.to_owned(),
        }
    });
    let current = known.roster.as_ref().map(|roster| &roster.current);
    ClusterStoresView {
        cluster: name.to_string(),
        state: state.to_owned(),
        detail,
        open_seats: current.map_or(0, |set| set.size.saturating_sub(set.ids.len())),
        stores: stores.collect(),
    }
}
