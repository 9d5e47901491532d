//! Circuit breakers: their states, and orders of operators about them.
//!
//! An order always ends by itself. It is part of the breaker, so it survives a reload and a handover to a new process,
//! but not a restart.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::extract::{Path, State};
use axum::response::Response;
use bellwether_core::Moment;
use bellwether_core::breaker::{BreakerReport, BreakerState, Force};
use serde::{Deserialize, Serialize};

use super::content::{LimitedContent, read, said};
use super::context::AdminContext;
use super::overrides::read_ttl;
use super::problem::{self, Problem};
use bellwether_cluster::active_breaker::ActiveBreaker;
use bellwether_snapshot::Snapshot;
use bellwether_telemetry::WorkerId;

#[derive(Debug, Serialize)]
struct BreakersView {
    generation: u64,
    breakers: Vec<BreakerView>,
}

#[derive(Debug, Serialize)]
struct BreakerView {
    id: Arc<str>,
    /// Routes whose requests the breaker controls.
    routes: Vec<Arc<str>>,
    mode: &'static str,
    state: &'static str,
    reason: Option<&'static str>,
    /// Time in seconds until the state is due to end.
    seconds_left: Option<f64>,
    /// Share of requests that pass now.
    share: f64,
    openings: u32,
    probes_in_flight: usize,
    /// Failures since the last success, and the time since the first of them.
    failures_in_row: u32,
    failing_seconds: f64,
    window: WindowView,
    settings: SettingsView,
}

#[derive(Debug, Serialize)]
struct WindowView {
    seconds: f64,
    requests: u32,
    failed: u32,
    slow: u32,
}

#[derive(Debug, Serialize)]
struct SettingsView {
    outage_seconds: Option<f64>,
    failure_rate: Option<f64>,
    slow_call_rate: Option<f64>,
    slow_call_seconds: Option<f64>,
    consecutive_failures: Option<u32>,
    min_requests: u32,
    open_seconds: f64,
    max_open_seconds: f64,
    half_open_requests: u32,
    half_open_max_in_flight: u32,
    ramp_seconds: f64,
}

fn view(
    active_breaker: &ActiveBreaker,
    routes: Vec<Arc<str>>,
    report: &BreakerReport,
    now: Moment,
) -> BreakerView {
    let settings = &active_breaker.settings;
    let (failures_in_row, failing) = report.row;
    BreakerView {
        id: Arc::clone(&active_breaker.name),
        routes,
        mode: settings.mode.name(),
        state: report.state.name(),
        reason: report.cause.map(|cause| cause.name()),
        seconds_left: (report.until < Moment::FAR_FUTURE && report.state != BreakerState::Closed)
            .then(|| report.until.since(now).as_secs_f64()),
        share: report.share,
        openings: report.openings,
        probes_in_flight: report.probes,
        failures_in_row,
        failing_seconds: failing.as_secs_f64(),
        window: WindowView {
            seconds: settings.window.as_secs_f64(),
            requests: report.counts.total,
            failed: report.counts.failed,
            slow: report.counts.slow,
        },
        settings: SettingsView {
            outage_seconds: settings.outage.map(|outage| outage.as_secs_f64()),
            failure_rate: settings.failure_rate,
            slow_call_rate: settings.slow_rate,
            slow_call_seconds: active_breaker.slow.map(|slow| slow.as_secs_f64()),
            consecutive_failures: settings.consecutive,
            min_requests: settings.min_requests,
            open_seconds: settings.open.as_secs_f64(),
            max_open_seconds: settings.max_open.as_secs_f64(),
            half_open_requests: settings.probes,
            half_open_max_in_flight: settings.max_in_flight,
            ramp_seconds: settings.ramp.unwrap_or_default().as_secs_f64(),
        },
    }
}

/// A breaker that does not let all requests pass, as seen by a single request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct InTheWay {
    /// Name of the breaker, as in `GET /api/v1/breakers`.
    pub(crate) id: String,
    /// State of the breaker.
    pub(crate) state: String,
    /// True if the breaker refuses most requests.
    pub(crate) refuses: bool,
    /// Reason for the state, and its duration so far.
    pub(crate) why: String,
}

/// Current effect of a breaker on a request; none if the breaker lets all requests pass.
pub(super) fn in_the_way(active_breaker: &ActiveBreaker, now: Moment) -> Option<InTheWay> {
    let report = active_breaker.breaker.report(&active_breaker.settings, now);
    let is_order = matches!(report.state, BreakerState::ForcedOpen);
    let refuses = match report.state {
        BreakerState::Closed | BreakerState::ForcedClosed => return None,
        BreakerState::Open | BreakerState::HalfOpen | BreakerState::ForcedOpen => {
            is_order || active_breaker.settings.mode.enforces()
        }
        BreakerState::Recovering => false,
    };
    let cause = report.cause.map_or("", |cause| cause.words());
    Some(InTheWay {
        id: active_breaker.name.to_string(),
        state: report.state.name().to_owned(),
        refuses,
        why: format!("for {:.1} s: {cause}", report.shut_for.as_secs_f64()),
    })
}

pub(super) fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// All breakers, each once, with the routes whose requests it controls.
fn all(snapshot: &Snapshot) -> Vec<(&ActiveBreaker, Vec<Arc<str>>)> {
    let mut found: Vec<(&ActiveBreaker, Vec<Arc<str>>)> = Vec::new();
    let mut indices = HashMap::new();
    for route in snapshot.routes.iter() {
        let of_endpoints = route.breakers.places().iter().flat_map(|(id, place)| {
            let endpoints = snapshot.cluster(*id).map(|cluster| cluster.endpoints.iter());
            let endpoints = endpoints.into_iter().flatten();
            endpoints.filter_map(|endpoint| endpoint.guards.get(*place))
        });
        for active_breaker in route.breakers.iter().chain(of_endpoints) {
            let index = *indices.entry(&active_breaker.name).or_insert(found.len());
            if index == found.len() {
                found.push((active_breaker, Vec::new()));
            }
            found[index].1.push(Arc::clone(&route.name));
        }
    }
    found
}

fn one(context: &AdminContext, snapshot: &Snapshot, id: &str) -> Result<BreakerView, Problem> {
    let now = context.clock.now();
    let (active_breaker, routes) = find(snapshot, id)?;
    let report = active_breaker.report(now, since_epoch());
    Ok(view(active_breaker, routes, &report, now))
}

fn find<'s>(snapshot: &'s Snapshot, id: &str) -> Result<(&'s ActiveBreaker, Vec<Arc<str>>), Problem> {
    all(snapshot)
        .into_iter()
        .find(|(active_breaker, _)| *active_breaker.name == *id)
        .ok_or_else(|| {
            Problem::new(404, format!("there is no breaker `{}`", id.escape_default()))
                .help("GET /api/v1/breakers lists them")
        })
}

pub(super) async fn list(State(context): State<Arc<AdminContext>>) -> Response {
    let snapshot = context.cell.load();
    let now = context.clock.now();
    problem::ok(&BreakersView {
        generation: snapshot.generation,
        breakers: all(&snapshot)
            .into_iter()
            .map(|(active_breaker, routes)| {
                view(
                    active_breaker,
                    routes,
                    &active_breaker.report(now, since_epoch()),
                    now,
                )
            })
            .collect(),
    })
}

pub(super) async fn breaker(
    State(context): State<Arc<AdminContext>>,
    Path(id): Path<String>,
) -> Result<Response, Problem> {
    Ok(problem::ok(&one(&context, &context.cell.load(), &id)?))
}

/// States that an operator can order.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum OrderedState {
    Open,
    Closed,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct BreakerOrder {
    state: OrderedState,
    ttl: Option<String>,
    reason: Option<String>,
}

pub(super) async fn order(
    State(context): State<Arc<AdminContext>>,
    Path(id): Path<String>,
    body: LimitedContent,
) -> Result<Response, Problem> {
    let order: BreakerOrder = read(&body)?;
    let ttl = read_ttl(order.ttl.as_deref())?;
    let reason = said(order.reason, "")?;
    let snapshot = context.cell.load();
    let (active_breaker, _) = find(&snapshot, &id)?;
    let now = context.clock.now();
    let force = match order.state {
        OrderedState::Open => Force::Open,
        OrderedState::Closed => Force::Closed,
    };
    let reasons = &context.kept.status.reasons;
    reasons
        .lock()
        .insert(Arc::clone(&active_breaker.name), (reason.clone(), now.plus(ttl)));
    let change = active_breaker.breaker.force(force, now.plus(ttl), now);
    // The order has to expire and to show in the status, even if none of the breaker's routes has traffic.
    crate::agenda::wake_all(&snapshot);
    if let Some(change) = change {
        tracing::warn!(breaker = %active_breaker.name, state = change.to.name(), ttl = ?ttl, reason, "an operator set a breaker");
        active_breaker.changed(WorkerId::CONTROL, &context.events, snapshot.generation, &change);
    }
    Ok(problem::ok(&one(&context, &snapshot, &id)?))
}

pub(super) async fn end_order(
    State(context): State<Arc<AdminContext>>,
    Path(id): Path<String>,
    body: LimitedContent,
) -> Result<Response, Problem> {
    // Content other than a reason is ignored.
    let content: serde_json::Value = read(&body).unwrap_or_default();
    let reason = said(content["reason"].as_str().map(str::to_owned), "").unwrap_or_default();
    let snapshot = context.cell.load();
    let (active_breaker, _) = find(&snapshot, &id)?;
    let change = active_breaker.breaker.reset(context.clock.now());
    if let Some(change) = change {
        tracing::info!(breaker = %active_breaker.name, reason, "an operator closed a breaker");
        active_breaker.changed(WorkerId::CONTROL, &context.events, snapshot.generation, &change);
    }
    Ok(problem::ok(&one(&context, &snapshot, &id)?))
}
