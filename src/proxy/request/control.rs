//! Control headers in the requests of a trusted proxy.
//!
//! A load balancer passes on whatever its visitors send, so its address does not vouch for `x-bellwether-*`. Another Bellwether
//! has removed those of its own clients, and what remains is its own.

use super::view::{ConnectionView, is_application_or_sidecar};
use bellwether_headers::Headers;
use bellwether_message::forwarded::Trust;
use bellwether_message::{deadline, hygiene};
use bellwether_net::PeerInfo;
use bellwether_net::tls::Alpn;

/// Removes the control headers that a trusted proxy may have passed on from a visitor.
#[inline(never)]
pub(super) fn remove_visitors_headers(view: &ConnectionView, peer: &PeerInfo, headers: &mut Headers) {
    // The proxy writes the headers of a subrequest itself.
    let Some(listener) = view.listener() else { return };
    let is_named = (listener.bellwether_proxies.as_ref()).is_some_and(|named| named.admit(view.client));
    let is_of_mesh =
        (peer.tls.as_ref()).is_some_and(|tls| tls.alpn == Some(Alpn::MeshHttp) && tls.chain.is_some());
    if is_named || is_of_mesh || !listener.trusted.reports_other_client(view.client, headers) {
        return;
    }
    if listener.trusted.has_sidecars() && is_application_or_sidecar(listener, peer) {
        hygiene::remove_control(headers, Trust::Sidecar);
    } else {
        hygiene::remove_control(headers, Trust::Untrusted);
        headers.remove(deadline::ENVOY);
    }
}
