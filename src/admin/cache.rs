//! Purges the response cache.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use serde::Deserialize;
use serde_json::json;

use super::content::{LimitedContent, read};
use super::context::AdminContext;
use super::problem::{self, Problem};
use bellwether_cache::UrlPrefix;
use bellwether_snapshot::{Snapshot, cache};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct PurgeRequest {
    route: Option<String>,
    prefix: Option<String>,
}

pub(super) async fn purge(
    State(context): State<Arc<AdminContext>>,
    body: LimitedContent,
) -> Result<Response, Problem> {
    let PurgeRequest { route, prefix } = read(&body)?;
    if route.is_none() && prefix.is_none() {
        return Err(Problem::new(400, "say what to purge, with `route` or `prefix`")
            .help("the prefix `/` purges everything"));
    }
    let urls = prefix.as_deref().map(parse_prefix).transpose()?;
    let snapshot = context.cell.load();
    if let Some(name) = &route {
        check_route(&snapshot, name)?;
    }
    let (store, _) = cache::store(&snapshot).ok_or_else(|| Problem::new(409, "no route has a cache"))?;
    let purged = store.purge(|key| {
        route.as_ref().is_none_or(|name| key.route == name)
            && urls.as_ref().is_none_or(|urls| urls.matches(key))
    });
    // A query can hold a secret, so the prefix stays out of the log.
    tracing::info!(route, purged, "an operator has purged responses from the cache");
    Ok(problem::ok(&json!({ "purged": purged })))
}

fn parse_prefix(text: &str) -> Result<UrlPrefix, Problem> {
    UrlPrefix::parse(text).ok_or_else(|| {
        Problem::new(
            400,
            format!("`{}` is not the beginning of a URL", text.escape_default()),
        )
        .help("write it like https://example.com/blog/, or like /blog/ for all hosts")
    })
}

fn check_route(snapshot: &Snapshot, name: &str) -> Result<(), Problem> {
    let shown = name.escape_default();
    match snapshot.routes.iter().find(|route| &*route.name == name) {
        None => {
            Err(Problem::new(404, format!("there is no route `{shown}`"))
                .help("GET /api/v1/routes lists them"))
        }
        Some(route) if route.cache().is_none() => {
            Err(Problem::new(409, format!("route `{shown}` has no cache")))
        }
        Some(_) => Ok(()),
    }
}
