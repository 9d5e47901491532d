//! Who has sent a request to the admin listener, which decides its rights where no token is configured.
//!
//! The owner of a connection is not always the author of its requests: a route or a TCP listener of the proxy can lead to
//! the admin listener, and its connections belong to the proxy's user.

use http::{HeaderMap, header};

use super::context::AdminContext;
use super::security::is_local;
use bellwether_net::capture::own_user;
use bellwether_net::local_peer::LocalPeer;
use bellwether_net::{Io, PeerInfo, SocketAddress};
use bellwether_snapshot::Snapshot;

/// Sender of a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum AdminCaller {
    /// Root or the proxy's user, who could also read its files and send it signals.
    Owner,
    /// Another user of this machine.
    OtherUser,
    /// A process of this machine whose user the system does not tell.
    Unidentified,
    /// A client of a proxy on this machine, which may be this one.
    Forwarded,
    /// A client on another machine.
    #[default]
    Remote,
}

impl AdminCaller {
    /// The caller at the other end of a new connection, before TLS.
    pub(super) fn of<'a>(
        io: &Io,
        peer: &'a PeerInfo,
        context: Option<&'a AdminContext>,
    ) -> impl Future<Output = Self> + use<'a> {
        let lookup = is_local(Some(peer)).then(|| LocalPeer::of(io, peer));
        async move {
            let Some(lookup) = lookup else { return Self::Remote };
            let Some(local) = lookup.await else {
                return Self::Unidentified;
            };
            if local.user != 0 && local.user != own_user() {
                return Self::OtherUser;
            }
            // A program that embeds the proxy shares its process, and may call the admin listener itself.
            let is_endpoint = context.is_some_and(|context| may_lead_to(&context.cell.load(), &peer.local));
            match is_endpoint && local.may_be_this_process().await {
                true => Self::Forwarded,
                false => Self::Owner,
            }
        }
    }

    /// The caller of one request on this caller's connection.
    pub(super) fn of_request(self, headers: &HeaderMap) -> Self {
        let marks = [
            header::VIA.as_str(),
            header::FORWARDED.as_str(),
            "x-forwarded-for",
            "x-real-ip",
        ];
        match self != Self::Remote && marks.iter().any(|name| headers.contains_key(*name)) {
            true => Self::Forwarded,
            false => self,
        }
    }
}

/// True if an endpoint may be this listener, to which several addresses and paths can lead.
fn may_lead_to(snapshot: &Snapshot, listener: &SocketAddress) -> bool {
    let port = |address: &SocketAddress| address.ip().map(|address| address.port());
    let mut endpoints = snapshot
        .clusters
        .iter()
        .flat_map(|cluster| cluster.endpoints.iter());
    endpoints.any(|endpoint| port(&endpoint.address) == port(listener))
}
