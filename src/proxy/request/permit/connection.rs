//! Permission of a client connection: its certificate, its PROXY header, and for bytes its address, its port and the
//! routes that restrict them.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use super::schedule::ReviewSchedule;
use crate::worker::Worker;
use bellwether_net::PeerInfo;
use bellwether_net::tls::HandshakeError;
use bellwether_route::ConnectionFacts;
use bellwether_snapshot::Listener;

/// Reason why a listener would no longer accept a connection.
#[derive(Debug)]
pub enum Withdrawal {
    /// A handshake would fail like this.
    Tls(HandshakeError),
    /// The sender of the PROXY header is no longer trusted.
    ProxyHeader,
    /// Bytes from this address, or to this port, are no longer passed on.
    Address,
    /// A route keeps this client from the port.
    Route(Box<RouteRefusal>),
}

/// Refusal of a connection that would be passed on as bytes, by a route of its listener.
#[derive(Debug)]
pub struct RouteRefusal {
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
pub struct ConnectionPermit {
    worker: Rc<Worker>,
    /// The listener in the last snapshot that has it.
    listener: Arc<Listener>,
    peer: Rc<PeerInfo>,
    /// True for a captured connection that is passed on without the listener's TLS.
    is_passed: bool,
    /// True if its requests, if it has any, are not routed.
    carries_bytes: bool,
    schedule: ReviewSchedule,
}

impl ConnectionPermit {
    pub(crate) fn new(worker: &Rc<Worker>, listener: Arc<Listener>, peer: Rc<PeerInfo>) -> Box<Self> {
        Box::new(Self {
            worker: Rc::clone(worker),
            is_passed: listener.capture.is_some() && !is_http_port(&listener, &peer),
            carries_bytes: false,
            listener,
            peer,
            schedule: ReviewSchedule::default(),
        })
    }

    /// Permission of a connection whose bytes are passed on.
    pub(crate) fn for_bytes(worker: &Rc<Worker>, listener: Arc<Listener>, peer: Rc<PeerInfo>) -> Box<Self> {
        let mut permit = Self::new(worker, listener, peer);
        permit.carries_bytes = true;
        permit
    }

    /// Addresses and certificate of the client.
    pub fn peer(&self) -> &PeerInfo {
        &self.peer
    }

    /// Ready when the connection has to be closed. To be polled before the connection, so that it serves nothing more.
    #[inline]
    pub fn poll_withdrawn(&mut self, task: &mut Context<'_>) -> Poll<Withdrawal> {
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
            self.listener = Arc::clone(listener);
        }
        let listener = &*self.listener;
        let peer = &*self.peer;
        if self.carries_bytes && !listener.passed.is_empty() {
            check_routes(listener, peer)?;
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
        if listener.tcp.as_ref().is_some_and(|tcp| !tcp.allow.admit(client)) {
            return Err(Withdrawal::Address);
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

fn is_http_port(listener: &Listener, peer: &PeerInfo) -> bool {
    let both = listener.capture.as_ref().zip(peer.local.ip());
    both.is_some_and(|(capture, destination)| capture.http_ports.contains(&destination.port()))
}
