//! The restrictions of further routes, for a request that is another spelling of what a restricting route matches, or that
//! gets a file which has other URLs.
//!
//! A request takes only one route, but it must pass the `allow` and the limits of its own route and of each one that covers it.

use bellwether_core::Reason;
use bytes::Bytes;
use http::Response;

use super::cx::{RequestCx, RequestPermit};
use super::{Request, admit};
use crate::edge::allow;
use crate::edge::edge_request::EdgeRequest;
use bellwether_headers::Headers;

/// Checks the further routes of a request that its own route has admitted. Returns none if the request may go on.
pub(crate) async fn check(
    request: &Request<'_>,
    cx: &mut RequestCx,
    routes: &[u32],
    headers: &mut Headers,
) -> Option<Result<Response<Bytes>, Reason>> {
    for index in routes {
        let Some(route) = request.view.route(*index) else {
            return Some(Err(Reason::Denied));
        };
        // The checks keep their state in the context, where they must not find or overwrite that of the request's route.
        let scheme = request.view.hop.client_scheme(headers, cx.client_ip);
        let fresh = (route.edge.as_ref()).map(|rules| Box::new(EdgeRequest::new(rules, headers, scheme)));
        let own_edge = std::mem::replace(&mut cx.edge, fresh);
        let own_permit = cx.permit.take();
        let own_rate_limit = cx.rate_limit.take();
        let ended = check_one(&Request { route, ..*request }, cx, headers).await;
        let edge = std::mem::replace(&mut cx.edge, own_edge);
        let permit = std::mem::replace(&mut cx.permit, own_permit);
        cx.rate_limit = own_rate_limit;
        if let (Some(own), Some(edge)) = (&mut cx.edge, edge) {
            own.is_allowed &= edge.is_allowed;
            own.user = own.user.take().or(edge.user);
            own.authentication.add(edge.authentication);
            own.edits.cookies.extend(edge.edits.cookies);
        }
        if ended.is_some() {
            return ended;
        }
        if let Some(entry) = permit.and_then(|permit| permit.admitted_by) {
            let own = (cx.permit).get_or_insert_with(|| RequestPermit::new(request.entered, headers, None));
            own.further_admissions.push((*index, entry));
        }
    }
    None
}

/// Applies the `max_body_size` and `max_in_flight` of the further routes.
pub(super) fn apply_caps(
    request: &Request<'_>,
    cx: &mut RequestCx,
    routes: &[u32],
    headers: &Headers,
) -> Result<(), Reason> {
    for route in routes.iter().filter_map(|index| request.view.route(*index)) {
        let max_body = route.edge.as_ref().and_then(|rules| rules.max_body).flatten();
        if max_body.is_some_and(|limit| !cx.replay.lower_limit(limit)) {
            return Err(Reason::BodyTooLarge);
        }
        cx.priority = admit::priority(request, headers);
        let seat = admit::seat(&Request { route, ..*request }, cx)?;
        cx.seats.further.extend(seat);
    }
    Ok(())
}

/// Runs the `allow` and the rate limits of one route, in the same order as for a request that takes it.
async fn check_one(
    request: &Request<'_>,
    cx: &mut RequestCx,
    headers: &mut Headers,
) -> Option<Result<Response<Bytes>, Reason>> {
    if let Some(rules) = &request.route.edge
        && let Some(entries) = rules.allow.as_deref()
    {
        if let Err(reason) = admit::before_login(request, cx, rules, headers).await {
            return Some(Err(reason));
        }
        if let Err(refusal) = allow::check(request, cx, entries, headers).await {
            return Some(refusal.respond(cx, headers));
        }
    }
    admit::only_rate_limits(request, cx, headers).await.err().map(Err)
}
