//! Purges the response cache.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::content::{LimitedContent, read};
use super::context::AdminContext;
use super::problem::{self, Problem};
use super::sessions::{self, Order};
use bellwether_cache::UrlPrefix;
use bellwether_snapshot::{Snapshot, cache};

/// The responses to remove.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Purge {
    route: Option<String>,
    prefix: Option<String>,
}

impl Purge {
    /// Returns the number of responses that this process has removed.
    pub(super) fn execute(&self, snapshot: &Snapshot) -> u64 {
        let urls = self.prefix.as_deref().and_then(UrlPrefix::parse);
        cache::store(snapshot).map_or(0, |(store, _)| {
            store.purge(|key| {
                self.route.as_ref().is_none_or(|name| key.route == name)
                    && urls.as_ref().is_none_or(|urls| urls.matches(key))
            })
        })
    }
}

pub(super) async fn purge(
    State(context): State<Arc<AdminContext>>,
    body: LimitedContent,
) -> Result<Response, Problem> {
    let purge: Purge = read(&body)?;
    let route = purge.route.clone();
    if route.is_none() && purge.prefix.is_none() {
        return Err(Problem::new(400, "say what to purge, with `route` or `prefix`")
            .help("the prefix `/` purges everything"));
    }
    purge.prefix.as_deref().map(parse_prefix).transpose()?;
    let snapshot = context.cell.load();
    if let Some(name) = &route {
        check_route(&snapshot, name)?;
    }
    cache::store(&snapshot).ok_or_else(|| Problem::new(409, "no route has a cache"))?;
    // After an upgrade, the previous process still serves its open connections from its own cache.
    let purged = sessions::give(&context, None, Order::Purge(purge)).await.purged;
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
