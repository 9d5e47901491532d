//! Permission of a client connection: its certificate, its PROXY header, and for bytes its address, its port and the
//! routes that restrict them.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use super::schedule::ReviewSchedule;
use crate::tcp::NamedConnection;
use crate::worker::Worker;
use bellwether_net::PeerInfo;
use bellwether_net::tls::{HandshakeError, HandshakeFailure};
use bellwether_route::ConnectionFacts;
use bellwether_snapshot::Listener;

/// Reason why a listener would no longer accept a connection.
#[derive(Debug)]
pub(crate) enum Withdrawal {
    /// A handshake would fail like this.
    Tls(HandshakeError),
    /// The sender of the PROXY header is no longer trusted.
    ProxyHeader,
    /// Bytes from this address, or to this port, are no longer passed on.
    Address,
    /// It is in plain text, and the mesh has become strict.
    PlainText,
    /// A route keeps this client from the port.
    Route(Box<RouteRefusal>),
}

/// Refusal of a connection that would be passed on as bytes, by a route of its listener.
#[derive(Debug)]
pub(crate) struct RouteRefusal {
    route: Arc<str>,
    /// True if the route is for some requests only.
    reads_request: bool,
    connection: ConnectionFacts,
    pub(crate) client: Option<SocketAddr>,
}

impl fmt::Display for RouteRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let peer = self
            .connection
            .peer
            .as_deref()
            .unwrap_or("a client without a SPIFFE ID");
        let port = self.connection.port.unwrap_or_default();
        write!(f, "route `{}` does not admit {peer} to port {port}", self.route)?;
        if self.reads_request {
            f.write_str(
                ", where requests are not read. If the port speaks HTTP, add it to `original_destination.http_ports`; \
                 otherwise limit the route to its own port with `match.port`",
            )?;
        }
        Ok(())
    }
}

/// Permission of one connection.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    worker: Rc<Worker>,
    /// The listener in the last snapshot that has it.
    listener: Arc<Listener>,
    peer: Rc<PeerInfo>,
    /// True for a captured connection that is passed on without the listener's TLS.
    is_passed: bool,
    /// True if a strict mesh has accepted it, which in plain text it does only for probes.
    began_strict: bool,
    /// Set for bytes on a listener that has read the name.
    pub(crate) named: Option<Rc<NamedConnection>>,
    schedule: ReviewSchedule,
}

impl ConnectionPermit {
    pub(crate) fn new(
        worker: &Rc<Worker>,
        listener: Arc<Listener>,
        peer: Rc<PeerInfo>,
        carries_bytes: bool,
    ) -> Box<Self> {
        Box::new(Self {
            worker: Rc::clone(worker),
            is_passed: listener.capture.is_some() && carries_bytes,
            began_strict: listener.inbound_mesh().is_some_and(|mesh| mesh.is_strict),
            listener,
            peer,
            named: None,
            schedule: ReviewSchedule::default(),
        })
    }

    /// Addresses and certificate of the client.
    pub(crate) fn peer(&self) -> &PeerInfo {
        &self.peer
    }

    /// True for bytes that may be a probe of the kubelet.
    pub(crate) fn may_be_probe(&self) -> bool {
        may_be_probe(&self.listener, &self.peer)
    }

    /// Ready when the connection has to be closed. To be polled before the connection, so that it serves nothing more.
    #[inline]
    pub(crate) fn poll_withdrawn(&mut self, task: &mut Context<'_>) -> Poll<Withdrawal> {
        while self.schedule.is_due(&self.worker, task) {
            if let Err(withdrawal) = self.review() {
                return Poll::Ready(withdrawal);
            }
        }
        Poll::Pending
    }

    #[inline(never)]
    fn review(&mut self) -> Result<(), Withdrawal> {
        self.schedule.restart(&self.worker);
        if let Some(listener) = self.worker.reader.current().successor(&self.listener) {
            // Ends the streams of a caller that is no longer admitted. On its next connection it gets 403.
            let shuts_out = |listener: &Listener| {
                listener.has_caller_rules() && listener.shuts_out(&listener.facts_of(&self.peer))
            };
            if !self.is_passed && shuts_out(listener) && !shuts_out(&self.listener) {
                check_routes(listener, &self.peer)?;
            }
            self.listener = Arc::clone(listener);
        }
        let listener = &*self.listener;
        let peer = &*self.peer;
        if !listener.accepts(peer) {
            return Err(Withdrawal::Address);
        }
        match (listener.inbound_mesh(), &peer.tls) {
            (Some(mesh), None) if mesh.is_strict && !self.began_strict => return Err(Withdrawal::PlainText),
            (Some(mesh), Some(tls)) => match mesh.tls.server().check_client(Some(tls)) {
                // Certificates of pods are renewed far more often than connections to a database.
                Err(error) if error.failure != HandshakeFailure::Expired => {
                    return Err(Withdrawal::Tls(error));
                }
                Ok(_) | Err(_) => {}
            },
            (Some(_) | None, _) => {}
        }
        if self.is_passed
            && (!listener.passed.is_empty() || listener.has_caller_rules())
            && !may_be_probe(listener, peer)
        {
            check_routes(&self.listener.for_destination(peer.local.ip()), peer)?;
        }
        if self.is_passed && !is_http_port(listener, peer) {
            let is_refused = listener
                .capture
                .as_ref()
                .is_some_and(|capture| capture.other_ports.is_none());
            return if is_refused {
                Err(Withdrawal::Address)
            } else {
                Ok(())
            };
        }
        if peer.proxied.is_some() && !listener.trusts(peer.peer.ip().map(|sender| sender.ip())) {
            return Err(Withdrawal::ProxyHeader);
        }
        let client = peer
            .client()
            .map_or(IpAddr::from([127, 0, 0, 1]), |address| address.ip());
        let tcp = match &self.named {
            Some(named) => listener.tcp_for(named.name.as_deref()),
            None => listener.tcp.as_ref(),
        };
        if tcp.is_some_and(|tcp| !tcp.allow.admit(client)) {
            return Err(Withdrawal::Address);
        }
        // The listener's `tls` is not for a connection that is passed through, unless its name is terminated by now.
        if let Some(named) = &self.named
            && named.entry.is_some()
            && peer.tls.is_none()
            && (listener.sni_entry(named.name.as_deref())).is_none_or(|entry| entry.terminate.is_none())
        {
            return Ok(());
        }
        if let Some(tls) = &listener.tls
            && let Some(left) = tls.check_client(peer.tls.as_ref()).map_err(Withdrawal::Tls)?
        {
            self.schedule.again_after(left, &self.worker);
        }
        Ok(())
    }
}

fn check_routes(listener: &Listener, peer: &PeerInfo) -> Result<(), Withdrawal> {
    let connection = listener.facts_of(peer);
    let client = peer.client();
    let address = client.map_or(IpAddr::from([127, 0, 0, 1]), |address| address.ip());
    match listener.refuses_bytes(&connection, address) {
        None => Ok(()),
        Some(rule) => Err(Withdrawal::Route(Box::new(RouteRefusal {
            route: Arc::clone(&rule.route),
            reads_request: rule.requests.is_some(),
            connection,
            client,
        }))),
    }
}

/// True for a connection from the node to a port that the kubelet probes with the application's own TLS.
fn may_be_probe(listener: &Listener, peer: &PeerInfo) -> bool {
    let ends = peer.peer.ip().zip(peer.local.ip()).filter(|_| peer.tls.is_none());
    (listener.inbound_mesh().zip(ends)).is_some_and(|(mesh, (client, called))| {
        mesh.state
            .probes
            .load()
            .of_connection(client.ip(), called.port())
            .by_tls
    })
}

fn is_http_port(listener: &Listener, peer: &PeerInfo) -> bool {
    let both = listener.capture.as_ref().zip(peer.local.ip());
    both.is_some_and(|(capture, destination)| capture.http_ports.contains(&destination.port()))
}
