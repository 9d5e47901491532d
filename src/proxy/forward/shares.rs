//! The choice among `weighted_clusters`, and shares that have edits of headers, or a status in place of a cluster.

use bellwether_core::Reason;
use bellwether_message::request_field::RequestValues;

use crate::cache;
use crate::edge::sticky;
use crate::forward::attempts;
use crate::forward::response_head::ClientResponse;
use crate::request::Request;
use crate::request::cx::RequestCx;
use bellwether_headers::Headers;
use bellwether_route::{WeightedSplit, first_hash};
use bellwether_snapshot::shares::{Share, Shares};
use bellwether_snapshot::{ClusterId, Target};

/// Index of the share of a request: by its key, else by the client if the clusters are sticky, else at random. `clusters` are those of
/// the first shares.
pub(crate) fn choose(
    cx: &mut RequestCx,
    split: &WeightedSplit,
    clusters: &[ClusterId],
    key: Option<u64>,
) -> usize {
    if let Some(key) = key {
        return split.by_key(key);
    }
    let drawn = split.by_draw(cx.worker.rng.borrow_mut().next_u64());
    // A status gets its share of all requests, with or without a cookie.
    if drawn >= clusters.len() || !divides_sessions(cx, split, clusters) {
        return drawn;
    }
    sticky::lot(cx).map_or(drawn, |lot| split.by_key_among(lot.key(), clusters.len()))
}

/// True if several clusters have a weight, and all of them are sticky. Other clients must get no cookie, which would keep their
/// requests from caches.
fn divides_sessions(cx: &RequestCx, split: &WeightedSplit, clusters: &[ClusterId]) -> bool {
    let mut in_use = (clusters.iter().enumerate())
        .filter(|(index, _)| split.share(*index) > 0.0)
        .filter_map(|(_, id)| cx.view.snapshot.cluster(*id));
    cx.edge.is_some()
        && in_use.clone().all(|cluster| cluster.settings.sticky.is_some())
        && in_use.nth(1).is_some()
}

/// Chooses a share, and treats the request as that says.
pub(crate) async fn forward(
    request: &Request<'_>,
    cx: &mut RequestCx,
    shares: &Shares,
    headers: &mut Headers,
) -> Result<ClientResponse, Reason> {
    let key = first_hash(&shares.keys, &request.key_source(cx, headers));
    let choice = choose(cx, &shares.split, &shares.clusters, key);
    match shares.entries.get(choice).ok_or(Reason::NoUpstream)? {
        Share::Status(direct) => Ok(ClientResponse::Local(direct.response(
            headers,
            &request.template_values(cx),
            RequestValues::none(),
        ))),
        Share::Cluster {
            id,
            request_headers,
            response_headers,
        } => {
            request_headers.remove_other_spellings(headers);
            cx.replay.withhold_trailers(request_headers.replaced());
            set_share(cx, Some(choice));
            let target = Target::Cluster(*id);
            let response = match request.route.cache() {
                Some(rules) => cache::forward(request, cx, rules, &target, headers).await,
                None => attempts::attempts(request, cx, &target, headers)
                    .await
                    .map(ClientResponse::Forwarded),
            };
            // A fallback gets only the edits of the route.
            set_share(cx, None);
            let mut response = response?;
            if let Some(head) = response.head_of_service() {
                response_headers.remove_other_spellings(&mut head.headers);
                response_headers.apply(
                    &mut head.headers,
                    &request.template_values(cx),
                    cx.request_values(),
                );
            }
            Ok(response)
        }
    }
}

fn set_share(cx: &mut RequestCx, share: Option<usize>) {
    if let Some(edge) = &mut cx.edge {
        edge.share = share;
    }
}
