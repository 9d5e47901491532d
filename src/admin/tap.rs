//! `GET /api/v1/tap`: live requests, a line of JSON each. A line `{"dropped":N}` counts those that were left out.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::response::Response;
use futures_util::stream;
use http::request::Parts;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::Instant;

use super::context::AdminContext;
use super::guard;
use super::problem::{self, Problem};
use bellwether_config::suggest::nearest;
use bellwether_snapshot::Snapshot;
use bellwether_snapshot::capture::PASSED;
use bellwether_telemetry::{Tap, TapFilter, TapReader};

const DEFAULT_RATE: u32 = 100;
const MAX_RATE: u32 = 1000;
/// Longest silence. Only a write shows that a watcher has vanished, and frees its place.
const HEARTBEAT: Duration = Duration::from_secs(15);

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TapQuery {
    route: Option<String>,
    status: Option<String>,
    request_id: Option<String>,
    cluster: Option<String>,
    endpoint: Option<String>,
    path: Option<String>,
    max_rps: Option<u32>,
}

pub(super) async fn tap(
    State(context): State<Arc<AdminContext>>,
    query: Result<Query<TapQuery>, QueryRejection>,
    request: Parts,
) -> Result<Response, Problem> {
    guard::may_tap(&context.security.load(), &request)?;
    let Query(query) = query.map_err(|invalid| Problem::new(400, invalid.body_text()))?;
    let rate = NonZeroU32::new(query.max_rps.unwrap_or(DEFAULT_RATE))
        .filter(|rate| rate.get() <= MAX_RATE)
        .ok_or_else(|| Problem::new(400, format!("`max_rps` is a number from 1 to {MAX_RATE}")))?;
    let filter = filter(query, &context.cell.load())?;
    let reader = context
        .recorder
        .process()
        .tap
        .watch(filter, rate)
        .ok_or_else(|| {
            Problem::new(503, format!("all {} taps are taken", Tap::MAX_WATCHERS))
                .help("end another `bellwether tap`, or stop the live requests of a status page")
        })?;
    let watcher = Watcher {
        reader,
        seconds: context.kept.status.judged.subscribe(),
        context,
        request,
    };
    Ok(problem::json_lines(stream::unfold(
        watcher,
        async |mut watcher| Some((watcher.next().await?, watcher)),
    )))
}

struct Watcher {
    reader: TapReader,
    /// Changes every second, and to true when the process ends.
    seconds: watch::Receiver<bool>,
    context: Arc<AdminContext>,
    request: Parts,
}

impl Watcher {
    /// The next whole lines, as masking needs them; none when the process or the permission has ended.
    async fn next(&mut self) -> Option<Vec<u8>> {
        let since = Instant::now();
        while !*self.seconds.borrow() {
            let mut lines = tokio::select! {
                line = self.reader.next_line() => line.to_vec(),
                changed = self.seconds.changed() => changed.map(|()| Vec::new()).ok()?,
            };
            guard::may_tap(&self.context.security.load(), &self.request).ok()?;
            let dropped = self.reader.take_dropped();
            if dropped > 0 || since.elapsed() >= HEARTBEAT {
                lines.splice(..0, format!("{{\"dropped\":{dropped}}}\n").into_bytes());
            }
            if !lines.is_empty() {
                return Some(lines);
            }
        }
        None
    }
}

/// Refuses a filter that can match nothing, because its silence would look like a lack of traffic.
fn filter(query: TapQuery, snapshot: &Snapshot) -> Result<TapFilter, Problem> {
    let listeners = || snapshot.listeners.iter();
    let of_services = snapshot.services.by_name.values().map(|(route, _)| route);
    let of_sni = listeners()
        .filter_map(|listener| listener.sni.as_ref())
        .flat_map(|table| table.entries());
    let passed = listeners()
        .any(|listener| listener.capture.is_some())
        .then_some(PASSED);
    let routes = (snapshot.routes.iter().chain(of_services))
        .map(|route| &*route.name)
        .chain(of_sni.map(|entry| &*entry.label));
    let clusters = snapshot.clusters.iter().map(|cluster| &*cluster.name);
    let endpoints = snapshot.clusters.iter().flat_map(|cluster| &cluster.endpoints);

    let mut filter = TapFilter {
        route: known("route", query.route, routes.chain(passed))?,
        cluster: known("cluster", query.cluster, clusters.chain(passed))?,
        endpoint: match passed {
            // A captured client can call any address.
            Some(_) => query.endpoint,
            None => known(
                "endpoint",
                query.endpoint,
                endpoints.map(|endpoint| &*endpoint.label),
            )?,
        },
        ..TapFilter::default()
    };
    for word in query.status.iter().flat_map(|words| words.split(',')) {
        filter.statuses.push(statuses(word.trim()).ok_or_else(|| {
            Problem::new(400, format!("`{}` is not a status", word.escape_default()))
                .help("write a code such as 503, a class such as 5xx, or several with commas")
        })?);
    }
    if query.request_id.as_deref() == Some("") {
        return Err(Problem::new(400, "the request ID is empty").help("give the value of `x-request-id`"));
    }
    filter.request_id = query.request_id;
    if let Some(path) = (query.path.as_ref()).filter(|path| !path.starts_with('/') || path.contains('?')) {
        return Err(
            Problem::new(400, format!("no path begins with `{}`", path.escape_default()))
                .help("begin with a slash, and leave out the query"),
        );
    }
    filter.path = query.path;
    Ok(filter)
}

fn known<'a, Names: Iterator<Item = &'a str> + Clone>(
    noun: &str,
    name: Option<String>,
    names: Names,
) -> Result<Option<String>, Problem> {
    let Some(unknown) = (name.as_deref()).filter(|name| names.clone().all(|known| known != *name)) else {
        return Ok(name);
    };
    let help = match nearest(unknown, names.clone()) {
        Some(near) => format!("did you mean `{near}`?"),
        None => format!("{noun}s: {}", names.take(20).collect::<Vec<_>>().join(", ")),
    };
    Err(Problem::new(404, format!("there is no {noun} `{}`", unknown.escape_default())).help(help))
}

/// Codes that `503` or `5xx` stands for.
fn statuses(word: &str) -> Option<RangeInclusive<u16>> {
    match word.as_bytes() {
        [class @ b'1'..=b'5', b'x' | b'X', b'x' | b'X'] => {
            let first = u16::from(class - b'0') * 100;
            Some(first..=first + 99)
        }
        [b'1'..=b'5', _, _] => word.parse().ok().map(|code| code..=code),
        _ => None,
    }
}
