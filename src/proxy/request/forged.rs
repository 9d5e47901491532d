//! Removes a client's own values of the headers that another route fills from a verified identity.
//!
//! That happens after the route's authentication and rate limits, which may read such a header as a credential or as a key, and
//! before a template or a service can see it.

use bellwether_headers::Headers;
use bellwether_headers::spelling::is_alike;
use bellwether_snapshot::{OtherSpelling, Route, Snapshot};
use http::HeaderName;

use super::Request;
use super::cx::RequestCx;

fn all(route: &Route) -> &[HeaderName] {
    route.edge.as_ref().map_or(&[], |rules| &rules.forgeable)
}

/// An `allow` that fills the header has replaced the client's value itself.
fn is_filled_by(route: &Route, name: &HeaderName) -> bool {
    let rules = route
        .edge
        .iter()
        .flat_map(|rules| rules.allow.as_deref().unwrap_or_default());
    (rules.flat_map(|rule| rule.identity_headers())).any(|own| is_alike(own.as_ref(), name.as_ref()))
}

/// To be called once the request has passed all its routes.
pub(super) fn remove(request: &Request<'_>, cx: &mut RequestCx, headers: &mut Headers) {
    for name in all(request.route) {
        if is_from_client(request, name, headers) {
            if let Some(edge) = &mut cx.edge {
                edge.as_sent.get_or_insert_with(|| headers.clone());
            }
            headers.remove_every_spelling(name);
        }
    }
    remove_before_shared_endpoints(request, headers);
}

/// The part of [`remove`] that also concerns a route without any step of its own.
#[inline]
pub(super) fn remove_before_shared_endpoints(request: &Request<'_>, headers: &mut Headers) {
    let (route, snapshot) = (request.route, &request.view.snapshot);
    for identity in snapshot.identities.iter() {
        let name = &identity.name;
        if is_from_client(request, name, headers)
            && !(route.request_headers.replaced()).any(|own| is_alike(own.as_ref(), name.as_ref()))
            && identity.is_trusted_behind(route, snapshot)
        {
            headers.remove_every_spelling(name);
        }
    }
}

/// True if a client's own value of this identity header reaches the service behind `route`.
pub(super) fn passes_on(snapshot: &Snapshot, route: &Route, name: &HeaderName) -> bool {
    let is_same = |other: &HeaderName| is_alike(other.as_ref(), name.as_ref());
    let is_removed = all(route).iter().any(is_same) || route.request_headers.replaced().any(is_same);
    let is_trusted = || {
        let mut identities = snapshot.identities.iter();
        identities.any(|identity| is_same(&identity.name) && identity.is_trusted_behind(route, snapshot))
    };
    !is_removed && !is_filled_by(route, name) && !is_trusted()
}

/// True if the request has this header, and none of its routes has filled it.
fn is_from_client(request: &Request<'_>, name: &HeaderName, headers: &Headers) -> bool {
    let further = request
        .entered
        .other_spelling
        .as_deref()
        .map_or(&[][..], OtherSpelling::further_routes);
    let mut routes = (further.iter().filter_map(|index| request.view.route(*index))).chain([request.route]);
    is_sent(name, headers) && !routes.any(|route| is_filled_by(route, name))
}

fn is_sent(name: &HeaderName, headers: &Headers) -> bool {
    headers.lines().any(|line| is_alike(line.name, name.as_ref()))
}

/// A copy of the headers with only the values that the request's own route has verified; none if it has no others.
pub(super) fn without(request: &Request<'_>, headers: &Headers) -> Option<Headers> {
    let of_route = all(request.route).iter();
    let of_snapshot = (request.view.snapshot.identities.iter()).map(|identity| &identity.name);
    let is_unverified = |name: &&HeaderName| !is_filled_by(request.route, name);
    let mut unverified = of_route.clone().chain(of_snapshot).filter(is_unverified);
    unverified.find(|name| is_sent(name, headers))?;
    let mut copy = headers.clone();
    (of_route.filter(is_unverified)).for_each(|name| copy.remove_every_spelling(name));
    remove_before_shared_endpoints(request, &mut copy);
    Some(copy)
}

pub(super) fn withhold_trailers(request: &Request<'_>, cx: &RequestCx) {
    cx.replay.withhold_trailers(all(request.route));
}
