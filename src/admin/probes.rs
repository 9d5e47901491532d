//! Probes and metrics: `/livez`, `/readyz`, `/startupz` and the scrape, under the paths that are usual for them.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::Router;
use axum::extract::{RawQuery, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use http::{HeaderValue, StatusCode, header};
use serde::Serialize;

use super::context::AdminContext;
use super::paths::{self, LIVEZ, READYZ, STARTUPZ};
use super::problem;
use super::security::AdminToken;
use bellwether_message::fail;
use bellwether_net::PeerInfo;

/// What the kubelet sends with its probes of a sidecar.
static PROBE_KEY: LazyLock<Option<AdminToken>> =
    LazyLock::new(|| AdminToken::new(&std::env::var("BELLWETHER_PROBE_KEY").ok()?));
/// Less than the kubelet waits for a probe.
const LEARNING_TIME: Duration = Duration::from_millis(500);

/// Tells a mesh the address of the kubelet, which neither the pod nor its Node object need name.
pub(super) async fn learn_source(
    State(context): State<Arc<AdminContext>>,
    request: Request,
    next: Next,
) -> Response {
    if let Some(key) = &*PROBE_KEY
        && let Some(sent) = request.headers().get("x-bellwether-probe-key")
        && key.is(sent.as_bytes())
        && let Some(client) = request
            .extensions()
            .get::<PeerInfo>()
            .and_then(|peer| peer.peer.ip())
    {
        let snapshot = context.cell.load();
        if let Some(mesh) = snapshot.listeners.iter().find_map(|listener| listener.mesh()) {
            // The question goes on, so a later probe finds its answer.
            _ = tokio::time::timeout(LEARNING_TIME, mesh.learn_probe_source(client.ip())).await;
        }
    }
    next.run(request).await
}

/// Routes of the probes and the metrics.
pub(super) fn routes(metrics_path: &str) -> Router<Arc<AdminContext>> {
    Router::new()
        .route(LIVEZ, get(livez))
        .route(READYZ, get(readyz))
        .route(STARTUPZ, get(startupz))
        .route(paths::metrics_path(metrics_path), get(super::scrape::metrics))
}

/// Responds with 200 as long as the control runtime works. Hanging workers are visible by their lag instead, because a
/// restart would not help.
async fn livez() -> Response {
    text("ok\n", "text/plain; charset=utf-8")
}

#[derive(Debug, Serialize)]
struct ReadyView {
    ready: bool,
    draining: bool,
    waiting_for: Vec<String>,
}

/// With `?port=N` the answer stands in for a probe that only connects to the application, which always passes under capture.
async fn readyz(State(context): State<Arc<AdminContext>>, RawQuery(query): RawQuery) -> Response {
    let port = query.and_then(|query| query.strip_prefix("port=")?.parse().ok());
    let ready = ReadyView {
        ready: match port {
            Some(port) => !context.readiness.is_port_closed(port),
            None => context.readiness.is_ready(),
        },
        draining: context.readiness.is_draining(),
        waiting_for: context.readiness.waiting_for(),
    };
    let status = if ready.ready {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    let mut answer = problem::json(status, "application/json", &ready);
    if ready.draining {
        answer
            .headers_mut()
            .insert(fail::FAIL, HeaderValue::from_static("drain"));
    }
    answer
}

#[derive(Debug, Serialize)]
struct StartView {
    started: bool,
    waiting_for: Vec<String>,
}

async fn startupz(State(context): State<Arc<AdminContext>>) -> Response {
    let uptime = context.started.elapsed().unwrap_or_default();
    let start = StartView {
        started: context.readiness.has_started(uptime),
        waiting_for: context.readiness.missing(),
    };
    let status = match start.started {
        true => StatusCode::OK,
        false => StatusCode::SERVICE_UNAVAILABLE,
    };
    problem::json(status, "application/json", &start)
}

pub(super) fn text(text: impl IntoResponse, content_type: &'static str) -> Response {
    let mut response = text.into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
