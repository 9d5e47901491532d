//! First steps of a captured connection in a mesh: an outbound one finds its destination, an inbound one its caller.
//!
//! Every port takes both a sidecar's handshake and plain text, which the first bytes tell apart. A sidecar sends its handshake
//! with the packet that completes the connection, so a client that is silent for a moment waits for a server that speaks first.

use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::AsyncWriteExt as _;

use super::connection::{secure, within};
use super::refusal::{ConnectionRefusal, RefusalCause};
use crate::Worker;
use crate::outgoing::{Screened, screen};
use bellwether_net::tls::{Alpn, MESH_CONNECTED, Opening};
use bellwether_net::wheel::Timer;
use bellwether_net::{Io, PeerInfo};
use bellwether_snapshot::mesh::{Mesh, MeshConnection, PlainText, PortProtocol, ProbedPort};
use bellwether_snapshot::{Direction, Listener};

/// Silence after which a client is taken to wait for its server.
const SILENCE: Duration = Duration::from_millis(50);
/// Time in which the kubelet closes a connection that only tests the port.
const PROBE: Duration = Duration::from_secs(1);

/// A connection after the mesh's steps.
pub(super) struct Entered {
    pub(super) io: Io,
    pub(super) is_http: bool,
    /// None for a caller with a certificate.
    pub(super) role: Option<MeshConnection>,
    /// Set for an outbound connection to an address that is no Service's.
    pub(super) direct: Option<Box<Screened>>,
}

/// A captured connection and its circumstances.
pub(super) struct Captured<'a> {
    pub(super) worker: &'a Worker,
    pub(super) listener: &'a Listener,
    pub(super) mesh: &'a Arc<Mesh>,
    pub(super) destination: SocketAddr,
    /// By `http_ports`; for an inbound connection the Services of this pod come first.
    pub(super) protocol: PortProtocol,
}

impl Captured<'_> {
    /// True if a connection that begins like this is parsed as HTTP.
    const fn is_http(&self, opening: Opening) -> bool {
        match self.protocol {
            PortProtocol::Http => true,
            PortProtocol::Tcp => false,
            PortProtocol::HttpOrTls => matches!(opening, Opening::Plain),
        }
    }

    /// Takes the steps; none if the client has left without a byte.
    pub(super) async fn enter(
        &self,
        mut io: Io,
        peer: &mut PeerInfo,
    ) -> Result<Option<Entered>, ConnectionRefusal> {
        if self.listener.direction == Direction::Inbound {
            return self.inbound(io, peer).await;
        }
        let (role, is_http, call) = self.mesh.resolve(self.destination).await;
        // kube-proxy could give a write to a replica.
        if matches!(role, MeshConnection::ToAddress(..)) && self.mesh.has_share_at(self.destination) {
            return Err(super::capture::refuse(
                &mut io,
                RefusalCause::NoShare(self.destination),
                peer,
            ));
        }
        let is_http = is_http.unwrap_or(self.is_http(Opening::Plain));
        let (io, direct) = match call {
            None => (io, None),
            Some(call) if is_http => (io, Some(Screened::Requests(call))),
            Some(call) => {
                // A policy may have come during the search for the address.
                let current = self.worker.reader.current().successor(self.listener).cloned();
                let listener = current.as_deref().unwrap_or(self.listener);
                let (io, screened) = Box::pin(screen(self.worker, listener, self.mesh, call, io)).await;
                (io, Some(screened))
            }
        };
        Ok(Some(Entered {
            io,
            is_http: is_http || matches!(direct, Some(Screened::Requests(_))),
            role: Some(role),
            direct: direct.map(Box::new),
        }))
    }

    async fn inbound(&self, mut io: Io, peer: &mut PeerInfo) -> Result<Option<Entered>, ConnectionRefusal> {
        let client = peer
            .peer
            .ip()
            .map_or(IpAddr::from([127, 0, 0, 1]), |client| client.ip());
        let port = self.destination.port();
        let probed = self.mesh.state.probes.load().of_connection(client, port);
        let wheel = &self.worker.tools.wheel;
        let timer = wheel.timer();
        timer.set(wheel.now().plus(self.longest_silence(probed)));
        let mut seen = BytesMut::new();
        let Some(opening) = self.read_opening(&mut io, &mut seen, &timer).await else {
            return Ok(None);
        };
        let mut io = io.prefixed(seen.freeze());
        let is_ours = match opening {
            Opening::Mesh => true,
            // Any other client with a certificate of the mesh, unless the TLS may be the application's own.
            Opening::Tls => !probed.by_tls && (self.is_http(opening) || self.mesh.is_strict),
            Opening::Plain => false,
        };
        if is_ours {
            return self.secure(io, peer, &timer).await;
        }
        let is_probe = match opening {
            Opening::Plain => probed.by_request,
            Opening::Mesh | Opening::Tls => probed.by_tls,
        };
        if is_probe {
            return Ok(Some(Entered {
                io,
                is_http: opening == Opening::Plain,
                role: Some(MeshConnection::FromNode),
                direct: None,
            }));
        }
        let used = self.mesh.state.plain_text.record(PlainText::From(client, port));
        // The mode may have changed during the wait.
        let world = self.worker.reader.current();
        let listener = world
            .successor(self.listener)
            .map_or(self.listener, |listener| listener);
        if listener.inbound_mesh().is_some_and(|mesh| mesh.is_strict) {
            return Err(super::capture::refuse(
                &mut io,
                RefusalCause::PlainText(port),
                peer,
            ));
        }
        Ok(Some(Entered {
            io,
            is_http: self.is_http(opening),
            role: Some(MeshConnection::Plain(used)),
            direct: None,
        }))
    }

    fn longest_silence(&self, probed: ProbedPort) -> Duration {
        if self.is_http(Opening::Plain) || probed.by_request || probed.by_tls {
            self.listener.handshake_timeout
        } else if probed.by_connect || self.mesh.is_strict {
            PROBE
        } else {
            SILENCE
        }
    }

    /// Reads into `seen` until the kind of the connection is clear; none if it ends without a byte.
    async fn read_opening(&self, io: &mut Io, seen: &mut BytesMut, timer: &Timer) -> Option<Opening> {
        let wheel = &self.worker.tools.wheel;
        let deadline = || wheel.now().plus(self.listener.handshake_timeout);
        loop {
            if let Some(opening) = Opening::of(seen) {
                return Some(opening);
            }
            let is_first = seen.is_empty();
            seen.reserve(2048);
            let reading = poll_fn(|cx| tokio_util::io::poll_read_buf(Pin::new(&mut *io), cx, seen));
            match within(timer, reading).await {
                Some(Ok(1..)) if is_first => timer.set(deadline()),
                Some(Ok(1..)) => {}
                Some(Ok(0)) if !is_first => return Some(Opening::Plain),
                Some(Ok(0) | Err(_)) => return None,
                // A worker that was held up has not yet learned of what has arrived meanwhile.
                None if is_first && io.has_unread() => timer.set(deadline()),
                None => return Some(Opening::Plain),
            }
        }
    }

    async fn secure(
        &self,
        io: Io,
        peer: &mut PeerInfo,
        timer: &Timer,
    ) -> Result<Option<Entered>, ConnectionRefusal> {
        let (mut io, payload) = secure(io, self.mesh.tls.server(), None, timer, self.worker, peer).await?;
        // A caller cannot evade the routes of a port by calling it TCP.
        let mut is_http = self.is_http(Opening::Plain) || payload == Some(Alpn::MeshHttp);
        if is_http && payload == Some(Alpn::MeshTcp) {
            if io.write_u8(MESH_CONNECTED).await.is_err() || io.flush().await.is_err() {
                return Ok(None);
            }
            if self.protocol == PortProtocol::HttpOrTls {
                let mut seen = BytesMut::new();
                let Some(opening) = self.read_opening(&mut io, &mut seen, timer).await else {
                    return Ok(None);
                };
                (io, is_http) = (io.prefixed(seen.freeze()), self.is_http(opening));
                // The caller must not be told a second time that it is connected.
                peer.tls.iter_mut().for_each(|tls| tls.alpn = None);
            }
        }
        Ok(Some(Entered {
            io,
            is_http,
            role: None,
            direct: None,
        }))
    }
}
