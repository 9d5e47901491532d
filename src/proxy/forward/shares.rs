//! The choice among `weighted_clusters`, and shares that have edits of headers, or a status in place of a cluster.

use bellwether_core::Reason;
use bellwether_message::request_field::RequestValues;

use crate::cache;
use crate::forward::attempts;
use crate::forward::response_head::ClientResponse;
use crate::request::Request;
use crate::request::cx::RequestCx;
use bellwether_cluster::Endpoint;
use bellwether_headers::Headers;
use bellwether_route::{WeightedSplit, first_hash};
use bellwether_snapshot::shares::{Share, Shares};
use bellwether_snapshot::{ClusterId, Target};

/// Index of the share of a request: by its key, else by its sticky cookie, else at random. `clusters` are those of the first shares.
pub(crate) fn choose(
    cx: &RequestCx,
    split: &WeightedSplit,
    clusters: &[ClusterId],
    key: Option<u64>,
) -> usize {
    if let Some(key) = key {
        return split.by_key(key);
    }
    let drawn = split.by_draw(cx.worker.rng.borrow_mut().next_u64());
    // A status gets its share of all requests, with or without a cookie.
    match drawn < clusters.len() {
        true => with_session(cx, split, clusters).unwrap_or(drawn),
        false => drawn,
    }
}

/// Index of the first cluster for which the client has a sticky cookie, and which can serve it.
fn with_session(cx: &RequestCx, split: &WeightedSplit, clusters: &[ClusterId]) -> Option<usize> {
    let cookies = Some(&cx.edge.as_ref()?.cookies).filter(|cookies| !cookies.is_empty())?;
    let snapshot = &cx.view.snapshot;
    let mut in_use = (clusters.iter().enumerate())
        .filter(|(index, _)| split.share(*index) > 0.0)
        .filter_map(|(index, id)| Some((index, snapshot.cluster(*id)?)));
    // If only some clusters kept their clients, those would collect all clients in time.
    if in_use
        .clone()
        .any(|(_, cluster)| cluster.settings.sticky.is_none())
    {
        return None;
    }
    let now = cx.worker.since_epoch(cx.started).as_secs();
    in_use.find_map(|(index, cluster)| {
        let (cookie, endpoints) = (cluster.settings.sticky.as_ref()?, &cluster.endpoints);
        let addresses = endpoints.iter().map(|endpoint| &*endpoint.label);
        let named = cookie.read(cookies, addresses, &snapshot.session_keys, now)?;
        let can_serve =
            cluster.keeps_its_clients(named.index, cx.started) || endpoints.iter().any(Endpoint::is_usable);
        can_serve.then_some(index)
    })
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
