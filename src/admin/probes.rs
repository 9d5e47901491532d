//! Probes and metrics: `/livez`, `/readyz`, `/startupz` and the scrape, under the paths that are usual for them.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::Router;
use axum::extract::{RawQuery, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use serde::Serialize;

use super::context::AdminContext;
use super::paths::{self, LIVEZ, READYZ, STARTUPZ};
use super::problem;
use super::security::AdminToken;
use bellwether_message::compression::{BodyEncoder, ContentCoding};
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
        .route(paths::metrics_path(metrics_path), get(metrics))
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
        waiting_for: context.readiness.missing(),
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

async fn metrics(State(context): State<Arc<AdminContext>>, request: HeaderMap) -> Response {
    let coding = ContentCoding::accepted(&(&request).into());
    // Rendering many series takes milliseconds and reads /proc, so it must not block the control runtime.
    let scraped = tokio::task::spawn_blocking(move || scrape(context.metrics(), coding));
    (scraped.await)
        .unwrap_or_else(|_| problem::Problem::new(500, "the metrics could not be rendered").into_response())
}

/// Response with these metrics, compressed if the scraper accepts that and an encoder is free.
fn scrape(rendered: String, coding: Option<ContentCoding>) -> Response {
    const TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
    let compressed = coding.and_then(|coding| {
        let mut encoder = BodyEncoder::new(coding)?;
        encoder.input().write_all(rendered.as_bytes()).ok()?;
        encoder.finish().ok()?;
        let headers = [
            (header::CONTENT_ENCODING, coding.name()),
            (header::VARY, "accept-encoding"),
        ];
        Some((headers, encoder.output()))
    });
    match compressed {
        Some(compressed) => text(compressed, TYPE),
        None => text(rendered, TYPE),
    }
}

fn text(text: impl IntoResponse, content_type: &'static str) -> Response {
    let mut response = text.into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use http_body_util::BodyExt as _;

    use super::*;

    #[tokio::test]
    async fn a_compressed_scrape_has_the_same_series() {
        let series: String = (0..10_000)
            .map(|route| format!("requests{{route=\"{route}\"}} 0\n"))
            .collect();
        let (head, body) = scrape(series.clone(), Some(ContentCoding::Gzip)).into_parts();
        assert_eq!(head.headers["content-encoding"], "gzip");
        assert_eq!(head.headers["vary"], "accept-encoding");
        assert_eq!(
            head.headers["content-type"],
            "text/plain; version=0.0.4; charset=utf-8"
        );
        let body = body.collect().await.unwrap().to_bytes();
        assert!(body.len() < series.len() / 5);
        let mut unpacked = String::new();
        flate2::read::GzDecoder::new(&body[..])
            .read_to_string(&mut unpacked)
            .unwrap();
        assert_eq!(unpacked, series);
        assert!(!scrape(series, None).headers().contains_key("content-encoding"));
    }
}
