//! DNS over TCP, to which a resolver turns when an answer is too large for a datagram. The connection is passed on like any other,
//! and the sidecar reads along.

use std::net::IpAddr;

use bellwether_core::egress::DNS_PORT;
use bellwether_net::PeerInfo;
use bellwether_snapshot::mesh::{AnswerStream, PodNames};
use bellwether_snapshot::{Direction, Listener};

/// The answers on one connection to a name server.
pub(crate) struct Lookups<'a> {
    names: &'a PodNames,
    server: IpAddr,
    stream: AnswerStream,
}

impl<'a> Lookups<'a> {
    /// None unless the application of a meshed pod has called the port of DNS.
    pub(crate) fn of(listener: &'a Listener, peer: &PeerInfo) -> Option<Box<Self>> {
        let server = peer.local.ip()?;
        if server.port() != DNS_PORT || listener.direction != Direction::Outbound {
            return None;
        }
        Some(Box::new(Self {
            names: &listener.mesh()?.state.names,
            server: server.ip(),
            stream: AnswerStream::default(),
        }))
    }

    /// Call this before the application gets the bytes.
    pub(crate) fn server_sent(&mut self, bytes: &[u8]) {
        self.names.read_stream(self.server, &mut self.stream, bytes);
    }
}
