//! First step of a connection to a listener with `original_destination`: HTTP, bytes, or a refusal.
//!
//! Outside a mesh the destination port alone decides. Nothing is read first, so a server that speaks before its client loses no time.

use std::net::SocketAddr;
use std::sync::Once;
use std::sync::atomic::Ordering;

use super::mesh::{Captured, Entered};
use super::refusal::{ConnectionRefusal, RefusalCause};
use crate::Worker;
use bellwether_net::{Io, PeerInfo, capture};
use bellwether_snapshot::mesh::PortProtocol;
use bellwether_snapshot::{Capture, Listener};

/// Replaces the local address in `peer` by the original destination, and takes the steps of a mesh. None if the client has left.
pub(super) async fn classify(
    worker: &Worker,
    listener: &Listener,
    settings: &Capture,
    mut io: Io,
    peer: &mut PeerInfo,
) -> Result<Option<Entered>, ConnectionRefusal> {
    let destination = destination(settings, &io, peer).map_err(|cause| refuse(&mut io, cause, peer))?;
    peer.local = destination.into();
    let is_http_port = settings.http_ports.contains(&destination.port());
    let Some(mesh) = &settings.mesh else {
        return Ok(Some(Entered {
            io,
            is_http: is_http_port,
            role: None,
            direct: None,
        }));
    };
    let protocol = match settings.is_inbound {
        true => mesh.own_protocol(destination.port(), &settings.http_ports).await,
        false => PortProtocol::from_is_http(is_http_port),
    };
    let captured = Captured {
        worker,
        listener,
        mesh,
        destination,
        protocol,
    };
    let entered = captured.enter(io, peer).await;
    if entered.as_ref().is_err_and(|refusal| !refusal.is_by_client()) {
        crate::callers::refused(worker, listener, peer);
    }
    entered
}

pub(super) fn refuse(io: &mut Io, cause: RefusalCause, peer: &PeerInfo) -> ConnectionRefusal {
    // An orderly close would look like an empty response.
    io.abort();
    ConnectionRefusal::new(cause, peer)
}

fn destination(settings: &Capture, io: &Io, peer: &PeerInfo) -> Result<SocketAddr, RefusalCause> {
    // A direct connection is not served: an outbound listener would lend the proxy's certificate to other hosts.
    let (client, local) = peer
        .peer
        .ip()
        .zip(peer.local.ip())
        .ok_or(RefusalCause::NotCaptured)?;
    let destination = capture::original_destination(io, local).ok_or(RefusalCause::NotCaptured)?;
    if settings.is_own(destination) {
        return Err(RefusalCause::ToProxy(destination));
    }
    // Only connections of local processes are redirected to a loopback address.
    let is_to_own_pod = || settings.is_inbound && capture::is_local(destination);
    if local.ip().is_loopback() && !is_to_own_pod() && is_loop(settings, client, destination) {
        return Err(RefusalCause::FromProxy);
    }
    Ok(destination)
}

/// True for the second connection in a row that comes from the proxy. A single one can be chance: the redirection changes
/// a source port that is taken, and the new one can be that of a socket of the proxy.
fn is_loop(settings: &Capture, client: SocketAddr, destination: SocketAddr) -> bool {
    let is_suspect = is_from_proxy(client, destination);
    // Ordering: Relaxed; a lone value.
    settings.suspects_loop.swap(is_suspect, Ordering::Relaxed) && is_suspect
}

fn is_from_proxy(client: SocketAddr, destination: SocketAddr) -> bool {
    static WARNED: Once = Once::new();
    capture::is_from_own_user(client, destination).unwrap_or_else(|error| {
        WARNED.call_once(|| {
            tracing::warn!(%error, "cannot check captured connections for loops; allow the proxy to use AF_NETLINK");
        });
        false
    })
}
