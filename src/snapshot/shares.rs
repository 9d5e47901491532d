//! `weighted_clusters` with more than weights: edits of headers for a cluster, or a status in its place.

use crate::compile::{CompileContext, cluster};
use crate::route::policy;
use crate::{ClusterId, Target};
use bellwether_config::Sp;
use bellwether_config::route::{Route, WeightedCluster};
use bellwether_message::direct_response::{DirectContent, DirectResponse};
use bellwether_message::edits::HeaderEdits;
use bellwether_route::{HashKey, WeightedSplit};

/// Shares of a route's requests.
#[derive(Debug, PartialEq)]
pub struct Shares {
    /// Weights; the indices are those of `entries`.
    pub split: WeightedSplit,
    /// The shares; those of clusters come first.
    pub entries: Box<[Share]>,
    /// Clusters of the first entries.
    pub clusters: Box<[ClusterId]>,
    /// Keys that select the share; it is chosen at random without any.
    pub keys: Box<[HashKey]>,
}

/// Treatment of one share.
#[derive(Debug, PartialEq)]
pub enum Share {
    /// The requests go to a cluster.
    Cluster {
        /// The cluster.
        id: ClusterId,
        /// Edits of the request: those of the route, followed by those of the share.
        request_headers: HeaderEdits,
        /// Edits of the response, after those of the route.
        response_headers: HeaderEdits,
    },
    /// The proxy responds.
    Status(DirectResponse),
}

/// Target of a route with `weighted_clusters`. `edits` are the route's own for requests.
pub(crate) fn target(route: &Route, edits: &HeaderEdits, cx: &mut CompileContext<'_>) -> Option<Target> {
    let weighted = route.weighted_clusters.as_ref()?;
    let mut written: Vec<_> = weighted.iter().collect();
    written.sort_by_key(|(_, entry)| entry.status.is_some());
    let clusters: Vec<_> = route.weighted_names().map(|name| cx.cluster(name)).collect();
    let clusters = clusters.into_iter().collect::<Option<_>>()?;
    let keys = cluster::hash_keys(route.split_key.as_ref()).into();
    let weights = written
        .iter()
        .map(|(name, entry)| (&name.value, entry.weight.value));
    let split = WeightedSplit::new(weights)
        .map_err(|error| cx.error("E0507", error.to_string(), weighted.span, ""))
        .ok()?;
    let is_plain = |entry: &WeightedCluster| entry.status.is_none() && entry.header_edits().next().is_none();
    if written.iter().all(|(_, entry)| is_plain(entry)) {
        return Some(Target::Split {
            split,
            clusters,
            keys,
        });
    }
    let entries = written.iter().map(|(name, entry)| share(name, entry, edits, cx));
    Some(Target::Shares(Box::new(Shares {
        entries: entries.collect::<Option<_>>()?,
        split,
        clusters,
        keys,
    })))
}

fn share(
    name: &Sp<String>,
    written: &WeightedCluster,
    of_route: &HeaderEdits,
    cx: &mut CompileContext<'_>,
) -> Option<Share> {
    if let Some(status) = &written.status {
        let code = u16::try_from(status.value).unwrap_or(u16::MAX);
        let headers = std::iter::empty::<(&str, &str)>();
        return DirectResponse::compile(code, &DirectContent::Text(""), headers, None)
            .map(Share::Status)
            .map_err(|error| {
                cx.error(
                    "E0309",
                    "this response is not valid",
                    status.span,
                    error.to_string(),
                );
            })
            .ok();
    }
    Some(Share::Cluster {
        id: cx.cluster(name)?,
        request_headers: of_route.then(&policy::edits(written.request_headers.as_ref(), cx)),
        response_headers: policy::edits(written.response_headers.as_ref(), cx),
    })
}
