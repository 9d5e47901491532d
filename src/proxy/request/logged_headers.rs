//! The request headers that custom fields of the access log show.
//!
//! A header is copied when the request arrives, because later steps edit it. An identity header is the exception: whoever reads
//! the log takes it for a verified name, just as the service does.
//!
//! Invariant: the log has a client's own value of an identity header only if the request's route passes that value on. Such a
//! value is left out from the start, so this also holds for a request that is refused or abandoned at any step.

use bellwether_headers::Headers;
use bellwether_headers::spelling::is_alike;
use bellwether_snapshot::{Route, Snapshot};
use http::{HeaderMap, HeaderName};

use super::cx::RequestCx;
use super::extras::CLIENT_CERT;
use super::forged;

/// Copies the headers of a request that has no route yet.
pub(super) fn keep_sent(snapshot: &Snapshot, cx: &mut RequestCx, headers: &Headers) {
    if (snapshot.access_fields.iter()).any(|(_, template)| template.shows_headers()) {
        let kept = cx.record.headers.get_or_insert_default();
        for name in shown(snapshot).filter(|name| !is_identity(snapshot, name)) {
            kept.set_request(name, headers);
        }
    }
}

/// Replaces what the client has sent as [`CLIENT_CERT`] with the identity of its certificate, on a listener that names its peers.
pub(super) fn keep_client_cert(cx: &mut RequestCx) {
    if let Some(kept) = &mut cx.record.headers
        && shown(&cx.view.snapshot).any(|name| *name == CLIENT_CERT)
    {
        let mut verified = Headers::default();
        if let Some(value) = &cx.view.client_cert {
            verified.insert(CLIENT_CERT, &**value);
        }
        kept.set_request(&CLIENT_CERT, &verified);
    }
}

/// Copies the identity headers that are ordinary headers on this route.
#[cold]
#[inline(never)]
pub(super) fn keep_passed_on(snapshot: &Snapshot, cx: &mut RequestCx, route: &Route, headers: &Headers) {
    let Some(kept) = &mut cx.record.headers else {
        return;
    };
    for name in shown(snapshot).filter(|name| is_identity(snapshot, name)) {
        if headers.contains_key(name) && forged::passes_on(snapshot, route, name) {
            kept.set_request(name, headers);
        }
    }
}

/// Copies the headers that `allow` has verified, and has just written to `headers`.
pub(crate) fn keep_verified(cx: &mut RequestCx, verified: &HeaderMap, headers: &Headers) {
    let Some(kept) = &mut cx.record.headers else {
        return;
    };
    for name in shown(&cx.view.snapshot).filter(|name| verified.contains_key(*name)) {
        kept.set_request(name, headers);
    }
}

/// Adds the identity headers that the route's `request_headers` fill, for example from `{user}`, once the request has ended.
#[inline(never)]
pub(super) fn keep_filled(cx: &mut RequestCx) {
    let snapshot = &cx.view.snapshot;
    let wanted = || shown(snapshot).filter(|name| is_identity(snapshot, name));
    let is_admitted = cx.edge.as_ref().is_none_or(|edge| edge.is_allowed);
    let Some(edits) = cx.route().map(|route| &route.request_headers) else {
        return;
    };
    if !is_admitted || edits.is_empty() || wanted().next().is_none() {
        return;
    }
    let mut filled = Headers::default();
    edits.apply(&mut filled, &cx.template_values(), cx.request_values());
    if let Some(kept) = &mut cx.record.headers {
        for name in wanted() {
            if !kept.has_request(name) {
                kept.set_request(name, &filled);
            }
        }
    }
}

fn shown(snapshot: &Snapshot) -> impl Iterator<Item = &HeaderName> {
    (snapshot.access_fields.iter()).flat_map(|(_, template)| template.request_headers())
}

/// True if some route fills this header from a verified identity.
fn is_identity(snapshot: &Snapshot, name: &HeaderName) -> bool {
    (snapshot.identities.iter()).any(|identity| is_alike(identity.name.as_ref(), name.as_ref()))
}
