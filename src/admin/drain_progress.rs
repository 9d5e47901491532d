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

#[derive(Debug, Serialize)]
struct DrainProgress {
    cluster: String,
    address: String,
    #[serde(rename = "override")]
    drain: Option<Shown>,
    /// Running requests, including streams and WebSockets, and open connections of TCP listeners.
    in_flight: u32,
    /// PostgreSQL sessions that use the endpoint. With a connection pool, they are not part of `in_flight`.
    sessions: usize,
    /// True while the process that this one has replaced is still running. That process does not learn of a later drain, so it can
    /// send the endpoint requests until it exits.
    previous_process: bool,
}

pub(super) async fn show(
    State(context): State<Arc<AdminContext>>,
    Path((name, address)): Path<(String, String)>,
) -> Result<Response, Problem> {
    let previous_process = context.kept.predecessor.is_running().await;
    let snapshot = context.cell.load();
    let cluster = inspect::find(&snapshot, &name)?;
    let mut endpoints = cluster.endpoints.iter();
    let Some(endpoint) = endpoints.find(|endpoint| *endpoint.label == *address) else {
        return Err(no_endpoint(&name, &address));
    };
    let is_endpoint = |server: &Option<String>| server.as_deref() == Some(address.as_str());
    let sessions = cluster.session_views().into_iter();
    let sessions = sessions
        .filter(|session| is_endpoint(&session.member) || is_endpoint(&session.replica))
        .count();
    Ok(problem::ok(&DrainProgress {
        drain: context.kept.overrides.get(&name, &address),
        in_flight: endpoint.state.load.in_flight(),
        sessions,
        previous_process,
        cluster: name,
        address,
    }))
}
