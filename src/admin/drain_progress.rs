//! The progress of an endpoint's drain, which tells a deploy script when it may stop the endpoint.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::response::Response;
use serde::Serialize;

use super::context::AdminContext;
use super::inspect;
use super::operate::no_endpoint;
use super::overrides::Shown;
use super::problem::{self, Problem};
use bellwether_cluster::{Cluster, Endpoint};

#[derive(Debug, Serialize)]
struct DrainProgress {
    cluster: String,
    address: String,
    #[serde(rename = "override")]
    drain: Option<Shown>,
    #[serde(flatten)]
    running: Running,
}

/// What is still running at some endpoints.
#[derive(Debug, Serialize)]
pub(super) struct Running {
    /// Running requests, including streams and WebSockets, and open connections of TCP listeners.
    in_flight: u32,
    /// PostgreSQL sessions that use the endpoint. With a connection pool, they are not part of `in_flight`.
    sessions: usize,
    /// True while the process that this one has replaced is still running. That process does not learn of a later drain, so it can
    /// send the endpoint requests until it exits.
    previous_process: bool,
}

impl Running {
    pub(super) const fn beside(previous_process: bool) -> Self {
        Self {
            in_flight: 0,
            sessions: 0,
            previous_process,
        }
    }

    /// Adds the endpoints of a cluster for which `counts` is true.
    pub(super) fn add(&mut self, cluster: &Cluster, counts: impl Fn(&Endpoint) -> bool) {
        let endpoints = || cluster.endpoints.iter().filter(|endpoint| counts(endpoint));
        let is_counted =
            |server: &Option<String>| endpoints().any(|endpoint| server.as_deref() == Some(&*endpoint.label));
        let sessions = cluster.session_views().into_iter();
        self.sessions += sessions
            .filter(|session| is_counted(&session.member) || is_counted(&session.replica))
            .count();
        self.in_flight += endpoints()
            .map(|endpoint| endpoint.state.load.in_flight())
            .sum::<u32>();
    }
}

pub(super) async fn show(
    State(context): State<Arc<AdminContext>>,
    Path((name, address)): Path<(String, String)>,
) -> Result<Response, Problem> {
    let previous_process = context.kept.predecessor.is_running().await;
    let snapshot = context.cell.load();
    let cluster = inspect::find(&snapshot, &name)?;
    let is_named = |endpoint: &Endpoint| *endpoint.label == *address;
    if !cluster.endpoints.iter().any(is_named) {
        return Err(no_endpoint(&name, &address));
    }
    let mut running = Running::beside(previous_process);
    running.add(cluster, is_named);
    Ok(problem::ok(&DrainProgress {
        drain: context.kept.overrides.get(&name, &address),
        running,
        cluster: name,
        address,
    }))
}
