//! Commands of operators: reload, drain, quit, the log level, the draining of an endpoint; and `explain`, because it
//! needs a request body.
//!
//! Handlers translate requests and wait, and the supervisor executes the commands ([`OperatorCommand`]).

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::{Path, State};
use axum::response::Response;
use http::StatusCode;
use serde::{Deserialize, Serialize};

use super::command::{OperatorCommand, ReloadOutcome, ask, set_endpoint};
use super::content::{LimitedContent, read, said};
use super::context::AdminContext;
use super::explain::{self as explained, ExplainedRequest, Explanation};
use super::inspect;
use super::override_timers;
use super::overrides::{DoneTo, Shown, read_ttl};
use super::problem::{self, Problem};
use super::security::is_local;
use bellwether_cluster::Endpoint;
use bellwether_net::PeerInfo;
use bellwether_telemetry::LogLevel;

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct ReloadRequest {
    dry_run: bool,
}

#[derive(Debug, Serialize)]
struct ReloadView {
    outcome: ReloadOutcome,
    dry_run: bool,
    /// Generation in force after the reload.
    generation: u64,
    changes: Vec<String>,
    /// Diagnostics: `{"diagnostics": […], "errors": N, "warnings": N, "hints": N}`.
    report: serde_json::Value,
    /// Diagnostics as text for people.
    text: String,
}

pub(super) async fn reload(
    State(context): State<Arc<AdminContext>>,
    body: LimitedContent,
) -> Result<Response, Problem> {
    let ReloadRequest { dry_run } = read(&body)?;
    let report = ask(&context.control, |answer| OperatorCommand::Reload {
        dry_run,
        answer,
    })
    .await?;
    let status = match report.outcome {
        ReloadOutcome::Applied | ReloadOutcome::Unchanged | ReloadOutcome::Valid => StatusCode::OK,
        ReloadOutcome::Refused => StatusCode::UNPROCESSABLE_ENTITY,
    };
    let view = ReloadView {
        outcome: report.outcome,
        dry_run,
        generation: report.generation,
        changes: report.changes,
        report: report.diagnostics,
        text: report.text,
    };
    Ok(problem::json(status, "application/json", &view))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Nothing {}

#[derive(Debug, Serialize)]
struct DrainView {
    draining: bool,
    ready: bool,
}

fn drain_view(context: &AdminContext) -> Response {
    problem::ok(&DrainView {
        draining: context.readiness.is_draining(),
        ready: context.readiness.is_ready(),
    })
}

pub(super) async fn drain(
    State(context): State<Arc<AdminContext>>,
    body: LimitedContent,
) -> Result<Response, Problem> {
    let Nothing {} = read(&body)?;
    ask(&context.control, |answer| OperatorCommand::Drain { answer }).await?;
    Ok(drain_view(&context))
}

pub(super) async fn undrain(
    State(context): State<Arc<AdminContext>>,
    body: LimitedContent,
) -> Result<Response, Problem> {
    let Nothing {} = read(&body)?;
    let done = ask(&context.control, |answer| OperatorCommand::Undrain { answer }).await?;
    done.map_err(|why| Problem::new(409, why))?;
    Ok(drain_view(&context))
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct QuitRequest {
    now: bool,
}

#[derive(Debug, Serialize)]
struct QuitView {
    quitting: bool,
    now: bool,
}

pub(super) async fn quit(
    State(context): State<Arc<AdminContext>>,
    peer: Option<Extension<PeerInfo>>,
    body: LimitedContent,
) -> Result<Response, Problem> {
    if !is_local(peer.as_deref()) {
        return Err(Problem::new(
            403,
            "only a caller on this machine may end the process",
        ));
    }
    let QuitRequest { now } = read(&body)?;
    let sent = context.control.send(OperatorCommand::Quit { now }).await;
    sent.map_err(|_stopping| Problem::new(503, "the proxy is stopping already"))?;
    let view = QuitView { quitting: true, now };
    Ok(problem::json(StatusCode::ACCEPTED, "application/json", &view))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct LogRequest {
    level: String,
}

pub(super) async fn log(
    State(context): State<Arc<AdminContext>>,
    body: LimitedContent,
) -> Result<Response, Problem> {
    let LogRequest { level } = read(&body)?;
    let level = LogLevel::from_name(&level).ok_or_else(|| {
        Problem::new(400, format!("`{}` is not a level", level.escape_default()))
            .help("levels: error, warn, info, debug, trace")
    })?;
    let before = context.log.level();
    // Logged as a warning, so that it appears at most levels before and after the change.
    tracing::warn!(
        from = before.name(),
        to = level.name(),
        "an operator changes the level of this log"
    );
    context.log.set_level(level);
    Ok(inspect::log(State(context)).await)
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OverrideRequest {
    action: DoneTo,
    /// Duration with a unit, such as `10m`.
    ttl: Option<String>,
    reason: Option<String>,
    author: Option<String>,
    #[serde(default)]
    pub(super) force: bool,
}

impl OverrideRequest {
    /// The override that it asks for, and its length.
    pub(super) fn terms(self, peer: Option<&PeerInfo>) -> Result<(Shown, Duration), Problem> {
        let ttl = read_ttl(self.ttl.as_deref())?;
        let from = peer.map_or_else(|| "unknown".to_owned(), |peer| peer.peer.to_string());
        let (reason, author) = (said(self.reason, "")?, said(self.author, &from)?);
        Ok((Shown::new(self.action, reason, author, ttl), ttl))
    }
}

#[derive(Debug, Serialize)]
struct OverrideView {
    cluster: String,
    address: String,
    #[serde(rename = "override")]
    set_aside: Option<Shown>,
}

pub(super) async fn set_override(
    State(context): State<Arc<AdminContext>>,
    Path((name, address)): Path<(String, String)>,
    peer: Option<Extension<PeerInfo>>,
    body: LimitedContent,
) -> Result<Response, Problem> {
    let request: OverrideRequest = read(&body)?;
    let is_forced = request.force;
    let (shown, ttl) = request.terms(peer.as_deref())?;
    {
        let snapshot = context.cell.load();
        let cluster = inspect::find(&snapshot, &name)?;
        let others = cluster
            .endpoints
            .iter()
            .filter(|endpoint| *endpoint.label != *address);
        if others.clone().count() == cluster.endpoints.len() {
            return Err(no_endpoint(&name, &address));
        }
        if !is_forced && !others.clone().any(Endpoint::is_usable) {
            return Err(
                Problem::new(409, format!("cluster `{name}` would be left without an endpoint"))
                    .help("add \"force\": true to do it all the same"),
            );
        }
    }
    if context.kept.overrides.is_full() {
        return Err(Problem::new(409, "too many overrides at once"));
    }
    if !set_endpoint(&context.control, &name, &address, true, &shown.reason).await? {
        return Err(no_endpoint(&name, &address));
    }
    override_timers::keep(&context, name.clone(), address.clone(), shown.clone(), ttl);
    Ok(problem::ok(&OverrideView {
        cluster: name,
        address,
        set_aside: Some(shown),
    }))
}

pub(super) fn no_endpoint(cluster: &str, address: &str) -> Problem {
    let address = address.escape_default();
    Problem::new(404, format!("cluster `{cluster}` has no endpoint `{address}`"))
        .help(format!("GET /api/v1/clusters/{cluster}/endpoints lists them"))
}

pub(super) async fn end_override(
    State(context): State<Arc<AdminContext>>,
    Path((name, address)): Path<(String, String)>,
) -> Result<Response, Problem> {
    if context.kept.overrides.get(&name, &address).is_none() {
        return Err(Problem::new(404, "there is no override for this endpoint"));
    }
    // The endpoint may have left the cluster in the meantime. That is no error.
    set_endpoint(
        &context.control,
        &name,
        &address,
        false,
        "the override was taken back",
    )
    .await?;
    drop(context.kept.overrides.remove(&name, &address));
    Ok(problem::ok(&OverrideView {
        cluster: name,
        address,
        set_aside: None,
    }))
}

pub(super) async fn explain(
    State(context): State<Arc<AdminContext>>,
    body: LimitedContent,
) -> Result<Response, Problem> {
    let question: ExplainedRequest = read(&body)?;
    let snapshot = context.cell.load();
    let explanation: Explanation = explained::explain(
        &snapshot,
        &explained::Unresolved::default(),
        &question,
        Some(context.clock.now()),
    )
    .map_err(|error| Problem::new(400, error.to_string()))?;
    Ok(problem::ok(&explanation))
}
