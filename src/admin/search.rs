//! `GET /api/v1/search`: finds routes and clusters by a part of their name, path or endpoint. The overview lists only a few.
//!
//! Invariant: a text is matched as the overview would show it, so that repeated searches cannot spell out a secret.

use std::borrow::Cow;
use std::sync::Arc;

use axum::extract::{Query, State};
use axum::response::Response;
use bellwether_cluster::Cluster;
use bellwether_config::Mask;
use bellwether_core::status::words::counted;
use bellwether_snapshot::{Route, Snapshot};
use serde::{Deserialize, Serialize};

use crate::context::AdminContext;
use crate::problem;

/// Number of results in one response.
const PAGE: usize = 50;

#[derive(Debug, Deserialize)]
pub(super) struct SearchQuery {
    #[serde(default)]
    q: String,
    #[serde(default)]
    skip: usize,
}

#[derive(Debug, Serialize)]
struct SearchResults<'a> {
    total: usize,
    results: Vec<Found<'a>>,
}

/// A result. The order of the fields is that of the list.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Found<'a> {
    #[serde(skip)]
    closeness: Closeness,
    kind: &'static str,
    name: &'a str,
    detail: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Closeness {
    WholeName,
    PartOfName,
    Detail,
}

pub(super) async fn search(
    State(context): State<Arc<AdminContext>>,
    Query(query): Query<SearchQuery>,
) -> Response {
    let snapshot = context.cell.load();
    let all = find(&snapshot, &query.q);
    problem::ok(&SearchResults {
        total: all.len(),
        results: all.into_iter().skip(query.skip).take(PAGE).collect(),
    })
}

fn find<'a>(snapshot: &'a Snapshot, text: &str) -> Vec<Found<'a>> {
    let sought = Sought {
        text: text.trim().to_lowercase(),
        mask: &snapshot.mask,
    };
    let clusters = snapshot
        .clusters
        .iter()
        .filter_map(|cluster| sought.cluster(cluster));
    let routes = snapshot.routes.iter().filter_map(|route| sought.route(route));
    let mut all: Vec<Found<'a>> = clusters.chain(routes).collect();
    all.sort_unstable();
    all
}

struct Sought<'a> {
    /// In lower case.
    text: String,
    mask: &'a Mask,
}

impl Sought<'_> {
    fn is_in(&self, text: &str) -> bool {
        text.to_lowercase().contains(&self.text)
    }

    fn in_name(&self, name: &str) -> Option<Closeness> {
        self.is_in(name).then_some(match name.len() == self.text.len() {
            true => Closeness::WholeName,
            false => Closeness::PartOfName,
        })
    }

    fn route<'a>(&self, route: &'a Route) -> Option<Found<'a>> {
        let condition = self.mask.quotation(&route.path.to_string());
        // The condition begins with its key, such as `path_prefix`, by which nearly every route would match.
        let in_path = || {
            let (key, paths) = condition.split_once(' ')?;
            (key != "any" && self.is_in(paths)).then_some(Closeness::Detail)
        };
        Some(Found {
            closeness: self.in_name(&route.name).or_else(in_path)?,
            kind: "route",
            name: &route.name,
            detail: condition,
        })
    }

    fn cluster<'a>(&self, cluster: &'a Cluster) -> Option<Found<'a>> {
        let (closeness, detail) = match self.in_name(&cluster.name) {
            Some(closeness) => (closeness, counted(cluster.endpoints.len() as u64, "endpoint")),
            None => (Closeness::Detail, format!("endpoint {}", self.endpoint(cluster)?)),
        };
        Some(Found {
            closeness,
            kind: "cluster",
            name: &cluster.name,
            detail,
        })
    }

    /// The first address or `name` label of an endpoint that matches.
    fn endpoint(&self, cluster: &Cluster) -> Option<String> {
        let mut texts = cluster.endpoints.iter().flat_map(|endpoint| {
            let name = endpoint.labels.get("name").map(|name| self.mask.text(name));
            name.into_iter().chain([Cow::Borrowed(&*endpoint.label)])
        });
        texts.find(|text| self.is_in(text)).map(Cow::into_owned)
    }
}
