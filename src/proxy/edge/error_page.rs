//! Error pages: the direct response of a fallback in place of an error of the service or of the proxy.
//!
//! Invariant: a client that `allow` has not admitted gets no page, because the page is content of the route.

use bellwether_core::Reason;
use http::{HeaderMap, HeaderName};

use crate::forward::response_head::ClientResponse;
use crate::request::cx::RequestCx;
use bellwether_headers::Headers;
use bellwether_message::reply::ErrorFormat;
use bellwether_snapshot::Route;
use bellwether_snapshot::edge::ErrorPage;
use bellwether_telemetry::FallbackCause;

/// Replaces the outcome for a client that accepts HTML. Returns true if the response depends on what the client accepts.
pub(crate) fn replace(
    cx: &mut RequestCx,
    route: &Route,
    page: &ErrorPage,
    outcome: &mut Result<ClientResponse, Reason>,
) -> bool {
    let (Some(edge), Some(fallback)) = (&cx.edge, route.fallback_page()) else {
        return false;
    };
    let direct = &fallback.response;
    let own;
    let (status, original) = match &*outcome {
        // Files and responses of replicated clusters are assembled by the proxy.
        Ok(ClientResponse::Local(response))
            if (cx.upstream.cluster.is_some() || (route.files().is_some() && edge.file.is_none()))
                && cx.record.reason.is_none() =>
        {
            own = Headers::from(response.headers());
            (response.status(), &own)
        }
        // The response to a stalled client has to close the connection.
        Ok(ClientResponse::Local(_)) | Err(Reason::ClientTimeout | Reason::ClientClosed) => return false,
        Ok(ClientResponse::Forwarded(forwarded)) => (forwarded.head.status, &forwarded.head.headers),
        Ok(ClientResponse::Cached(cached)) => (cached.head.status, &cached.head.headers),
        Err(reason) => {
            let refusal = cx.refusal(*reason, ErrorFormat::Text);
            own = Headers::from(refusal.headers());
            (refusal.status(), &own)
        }
    };
    let has_page = edge.is_allowed && page.statuses.iter().any(|range| range.contains(&status.as_u16()));
    let is_for_all = !cx.is_grpc && fallback.is_for_all;
    if !has_page || !(edge.wants_html || is_for_all) {
        return has_page;
    }
    let mut response = direct.response(&Headers::new(), &cx.template_values(), cx.request_values());
    direct.stand_in_for(status, None, &mut response);
    let original = original.to_map();
    let kept = original
        .iter()
        .filter(|(name, _)| is_kept(name) && !response.headers().contains_key(*name));
    let kept: HeaderMap = kept.map(|(name, value)| (name.clone(), value.clone())).collect();
    response.headers_mut().extend(kept);
    route.metrics.fell_back(cx.worker.id, FallbackCause::Status);
    match std::mem::replace(outcome, Ok(ClientResponse::Local(response))) {
        Ok(ClientResponse::Forwarded(forwarded)) => forwarded.discard(),
        Ok(ClientResponse::Local(_) | ClientResponse::Cached(_)) => {}
        Err(reason) => cx.end(reason),
    }
    !is_for_all
}

/// True for headers that tell the client what to do next, and do not describe the replaced body.
fn is_kept(name: &HeaderName) -> bool {
    let name = name.as_str();
    name.starts_with("x-bellwether-")
        || matches!(
            name,
            "allow" | "cache-control" | "retry-after" | "set-cookie" | "www-authenticate" | "x-request-id"
        )
}
