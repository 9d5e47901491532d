//! A route whose `weighted_clusters` have edits of headers, or a status in place of a cluster.

use bellwether_core::Reason;
use bellwether_message::request_field::RequestValues;

use crate::cache;
use crate::forward::attempts;
use crate::forward::response_head::ClientResponse;
use crate::request::Request;
use crate::request::cx::RequestCx;
use bellwether_headers::Headers;
use bellwether_route::first_hash;
use bellwether_snapshot::Target;
use bellwether_snapshot::shares::{Share, Shares};

/// Chooses a share, and treats the request as that says.
pub(crate) async fn forward(
    request: &Request<'_>,
    cx: &mut RequestCx,
    shares: &Shares,
    headers: &mut Headers,
) -> Result<ClientResponse, Reason> {
    let choice = match first_hash(&shares.keys, &request.key_source(cx, headers)) {
        Some(key) => shares.split.by_key(key),
        None => shares.split.by_draw(cx.worker.rng.borrow_mut().next_u64()),
    };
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
