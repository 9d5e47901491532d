//! Sticky cookies of a request and of its response.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use http::HeaderValue;

use crate::request::cx::RequestCx;
use bellwether_cluster::Cluster;
use bellwether_message::sticky::Lot;

/// Index of the endpoint that the cookie names.
pub(crate) fn endpoint(cx: &mut RequestCx, cluster: &Cluster) -> Option<usize> {
    let (cookie, edge) = (cluster.settings.sticky.as_ref()?, cx.edge.as_mut()?);
    let addresses = cluster.endpoints.iter().map(|endpoint| &*endpoint.label);
    let seconds = cx.worker.since_epoch(cx.started).as_secs();
    edge.sticky = cookie.read(&edge.cookies, addresses, &cx.view.snapshot.session_keys, seconds);
    Some(edge.sticky?.index)
}

/// The lot of the client. A new client draws one, and gets it in a cookie.
pub(crate) fn lot(cx: &mut RequestCx) -> Option<Lot> {
    let scope = cx.cookie_scope(cx.edge.as_ref()?.scheme);
    let edge = cx.edge.as_mut()?;
    Some(Lot::read(&edge.cookies).unwrap_or_else(|| {
        let lot = Lot::new(cx.worker.rng.borrow_mut().next_u64());
        edge.edits.cookies.extend(lot.issue(scope));
        lot
    }))
}

/// Number that tells requests of different clients or for different pages apart.
pub(crate) fn key(cx: &RequestCx) -> u32 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one((cx.client_ip, cx.uri.path())) as u32
}

/// Cookie for the endpoint that has responded; none if the client's cookie can stay.
pub(crate) fn new_cookie(cx: &RequestCx) -> Option<HeaderValue> {
    let cluster = cx.cluster_in_use()?;
    let (cookie, edge) = (cluster.settings.sticky.as_ref()?, cx.edge.as_ref()?);
    let index = cx.upstream.endpoint? as usize;
    let endpoint = cluster.endpoints.get(index)?;
    let stays = edge.sticky.is_some_and(|old| match old.index == index {
        // Cookies of a drained endpoint are not renewed, so that the drain ends.
        true => !(old.needs_renewal && endpoint.is_usable()),
        false => cluster.keeps_its_clients(old.index, cx.worker.tools.wheel.recent()),
    });
    if stays {
        return None;
    }
    let seconds = cx.worker.since_epoch(cx.worker.tools.wheel.recent()).as_secs();
    cookie.issue(
        index,
        &endpoint.label,
        &cx.view.snapshot.session_keys,
        seconds,
        cx.cookie_scope(edge.scheme),
    )
}
