//! Requests in plain text from the node to a port with probes: the kubelet's, or those of anybody behind a node port.

use bellwether_core::Reason;
use http::Uri;

use crate::request::cx::RequestCx;
use crate::request::view::{ConnectionView, PROBE_ROUTE};
use bellwether_headers::HeaderFlags;
use bellwether_snapshot::mesh::PlainText;

/// The route of a probe, to which no rule applies; none for another request that may go on.
///
/// # Errors
/// The request is no probe, and the mesh is strict.
#[cold]
pub(crate) fn route(
    view: &ConnectionView,
    cx: &mut RequestCx,
    uri: &Uri,
    seen: HeaderFlags,
) -> Result<Option<u32>, Reason> {
    let Some(mesh) = view.listener().and_then(|listener| listener.inbound_mesh()) else {
        return Ok(None);
    };
    let port = cx.peer.local.ip().map_or(0, |called| called.port());
    if !seen.any(HeaderFlags::UPGRADE) && mesh.state.probes.load().has_request(port, &cx.method, uri) {
        return Ok(Some(PROBE_ROUTE));
    }
    mesh.state.plain_text.record(PlainText::From(view.client, port));
    if !mesh.is_strict {
        return Ok(None);
    }
    cx.refusal.detail = Some("mutual TLS is required for all requests but the probes of the pod".into());
    Err(Reason::Denied)
}
