//! Client connection: PROXY header, TLS, protocol detection, and requests or raw bytes.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bellwether_core::limit::ClientLimit;
use bellwether_core::{Moment, Prng};
use bytes::BytesMut;

use super::refusal::{ConnectionRefusal, ConnectionStep, RefusalCause};
use super::{ConnectionPlace, ListenerCounts, capture, postgres, sni};
use crate::outgoing::{OutgoingConnection, Screened};
use crate::permit::{ConnectionPermit, RouteRefusal};
use crate::{Frontend, Worker, tcp};
use bellwether_cluster::connect;
use bellwether_net::proxy_protocol::{self, Header, Presence};
use bellwether_net::tls::{Alpn, HandshakeError, ServerTls, TlsInfo};
use bellwether_net::wheel::Timer;
use bellwether_net::{Io, PeerInfo};
use bellwether_snapshot::Listener;
use bellwether_snapshot::cell::World;
use bellwether_snapshot::mesh::{DirectCall, MeshConnection};
use bellwether_telemetry::{Side, TlsResult};
use bellwether_wire::{Drain, LocalFuture, boxed, http1, http2};

/// First bytes of HTTP/2 with prior knowledge (RFC 9113 §3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// A connection that was just accepted.
#[derive(Debug)]
pub(crate) struct Accepted {
    /// The stream.
    pub(crate) io: Io,
    /// Addresses and certificate of the client.
    pub(crate) peer: PeerInfo,
}

/// Serves a connection until it ends. `accepted` is boxed, because a future keeps room for its arguments as long as it lives.
pub(crate) async fn serve(
    worker: Rc<Worker>,
    source: World,
    listener: Arc<Listener>,
    accepted: Box<Accepted>,
    mut place: ConnectionPlace,
    drain: &Rc<Drain>,
) {
    let open = CountedConnection::new(&worker, &listener);
    let record = |refusal: ConnectionRefusal, place: &ConnectionPlace| {
        refusal.record(&open.listener, &place.shared, &open.worker);
    };
    // Boxed, so that the memory of the handshakes is free again while the connection is idle.
    let rest = match Box::into_pin(boxed(|| {
        begin(worker, source, listener, accepted, &mut place, drain)
    }))
    .await
    {
        Ok(rest) => rest,
        Err(refusal) => return record(refusal, &place),
    };
    match rest {
        Rest::Nothing => {}
        Rest::Bytes(copying) => {
            if let Some(refusal) = copying.await {
                record(ConnectionRefusal::by_route(refusal), &place);
            }
        }
        Rest::Requests(mut serving, mut permit) => {
            let ended = poll_fn(move |task| match permit.poll_withdrawn(task) {
                Poll::Ready(why) => Poll::Ready(Err(ConnectionRefusal::new(
                    RefusalCause::Withdrawn(why),
                    permit.peer(),
                ))),
                Poll::Pending => serving.poll(task),
            });
            if let Err(refusal) = ended.await {
                record(refusal, &place);
            }
        }
    }
}

/// Work of a connection after its handshakes.
enum Rest {
    Nothing,
    Bytes(LocalFuture<Option<Box<RouteRefusal>>>),
    Requests(Serving, Box<ConnectionPermit>),
}

/// Work of an HTTP connection.
enum Serving {
    Http1(LocalFuture<http1::server::Http1End>),
    Http2(LocalFuture<Result<(), ConnectionRefusal>>),
}

impl Serving {
    fn poll(&mut self, task: &mut Context<'_>) -> Poll<Result<(), ConnectionRefusal>> {
        match self {
            Self::Http1(serving) => serving.as_mut().poll(task).map(|ended| {
                tracing::trace!(?ended, "connection");
                Ok(())
            }),
            Self::Http2(serving) => serving.as_mut().poll(task),
        }
    }
}

/// Counts the connection as open until it is dropped, which also happens after a panic.
pub(super) struct CountedConnection {
    worker: Rc<Worker>,
    listener: Arc<Listener>,
}

impl CountedConnection {
    pub(super) fn new(worker: &Rc<Worker>, listener: &Arc<Listener>) -> Self {
        listener.metrics.connection_opened(worker.id);
        Self {
            worker: Rc::clone(worker),
            listener: listener.without_routes(),
        }
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        self.listener.metrics.connection_closed(self.worker.id);
        if std::thread::panicking() {
            self.worker.metrics.invariant_violated("connection");
        }
    }
}

/// Does the handshakes, and chooses the protocol.
async fn begin(
    worker: Rc<Worker>,
    mut source: World,
    mut listener: Arc<Listener>,
    accepted: Box<Accepted>,
    place: &mut ConnectionPlace,
    drain: &Rc<Drain>,
) -> Result<Rest, ConnectionRefusal> {
    let Accepted { mut io, mut peer } = *accepted;
    let mut role = None;
    let mut direct = None;
    let mut sessions = listener.postgres.as_ref().and_then(|_| listener.tcp.clone());
    if let Some(settings) = &listener.capture {
        let classified = Box::pin(capture::classify(&worker, &listener, settings, io, &mut peer));
        let Some(entered) = classified.await? else {
            return Ok(Rest::Nothing);
        };
        (io, role) = (entered.io, entered.role.map(Rc::new));
        // A mesh may have published the Service meanwhile.
        let current = worker.reader.current();
        if let Some(next) = current.successor(&listener).filter(|next| next.capture.is_some()) {
            listener = Arc::clone(next);
            source = current;
        }
        sessions = role
            .as_deref()
            .filter(|_| !entered.is_http)
            .and_then(|role| postgres::of_service(role, &listener, &source));
        let mut outgoing = None;
        match entered.direct.map(|screened| *screened) {
            Some(Screened::Requests(call)) => direct = Some(Rc::new(call)),
            Some(Screened::Bytes(connection)) => outgoing = Some(Rc::new(connection)),
            None => {}
        }
        if !entered.is_http && sessions.is_none() {
            take_place(&worker, &listener, &mut io, &peer, place)?;
            return bytes(io, worker, &source, listener, peer, role, outgoing);
        }
    }
    let wheel = worker.tools.wheel.clone();
    let timer = wheel.timer();
    timer.set(wheel.now().plus(listener.handshake_timeout));
    if let Some(presence) = expected_proxy_header(&listener, &peer) {
        io = Box::pin(read_proxy_header(io, presence, &timer, &mut peer)).await?;
    }
    take_place(&worker, &listener, &mut io, &peer, place)?;
    if let Some(settings) = &sessions {
        let Some((client, opening)) =
            Box::pin(postgres::open(io, &listener, &timer, &worker, &mut peer)).await?
        else {
            return Ok(Rest::Nothing);
        };
        let serving = tcp::postgres::serve(
            worker,
            &source,
            (&listener, settings),
            (client, peer),
            opening,
            drain,
        );
        return Ok(Rest::Bytes(Box::pin(async move {
            let _role = role;
            serving.await
        })));
    }
    let mut named = None;
    if listener.sni.as_ref().is_some_and(|table| table.passes_bytes()) {
        let (rest, chosen, asked) = Box::pin(sni::choose(io, &listener, &timer, &worker, &mut peer)).await?;
        (io, named) = (rest, Some(asked));
        if let sni::Chosen::Entry(settings) = chosen {
            let serving = tcp::serve(worker, source, listener, settings, io, peer, named);
            return Ok(Rest::Bytes(Box::pin(serving)));
        }
    }
    let mut chosen = peer.tls.as_ref().and_then(|tls| tls.alpn);
    if let Some(tls) = &listener.tls {
        (io, chosen) = Box::pin(secure(io, tls, None, &timer, &worker, &mut peer)).await?;
    }
    if let Some(settings) = &listener.tcp {
        let settings = Arc::clone(settings);

        return Ok(Rest::Bytes(Box::pin(tcp::serve(
            worker, source, listener, settings, io, peer, named,
        ))));
    }
    let http2 = match (&listener.http1, &listener.http2, chosen) {
        (_, Some(_), Some(Alpn::Http2)) | (None, Some(_), _) => true,
        (_, None, _) | (Some(_), Some(_), Some(Alpn::Http1)) => false,
        (Some(http1), Some(_), None | Some(Alpn::MeshHttp | Alpn::MeshTcp | Alpn::Http3)) => {
            // The client may be idle before its first byte, so the keep-alive timeout applies.
            timer.set(wheel.now().plus(http1.keep_alive));
            let sniffing = unless_evicted(drain, wheel.recent(), sniff(io));
            let Some(Some(Ok((sniffed, first)))) = within(&timer, sniffing).await else {
                return Ok(Rest::Nothing);
            };
            io = sniffed;
            if first == First::ProxyHeader {
                // The client gets an error as well: for HTTP/1.1 this is a malformed request.
                let refusal = ConnectionRefusal::new(RefusalCause::Stranger, &peer);
                refusal.write("proxy_protocol", &listener, &place.shared, wheel.now());
            }
            first == First::Http2
        }
    };
    Ok(requests(
        io,
        http2,
        worker,
        (source, listener),
        (peer, role, direct),
        place,
        drain,
    ))
}

/// Work of a captured connection whose bytes are passed on.
fn bytes(
    mut io: Io,
    worker: Rc<Worker>,
    source: &World,
    listener: Arc<Listener>,
    peer: PeerInfo,
    role: Option<Rc<MeshConnection>>,
    outgoing: Option<Rc<OutgoingConnection>>,
) -> Result<Rest, ConnectionRefusal> {
    let Some((capture, destination)) = listener.capture.as_ref().zip(peer.local.ip()) else {
        return Ok(Rest::Nothing);
    };
    let Some(settings) = capture.other_ports.clone() else {
        crate::callers::refused(&worker, &listener, &peer);
        return Err(capture::refuse(&mut io, RefusalCause::Port(destination), &peer));
    };
    let world = Rc::new(capture.toward(destination, role.as_deref(), source));
    Ok(Rest::Bytes(Box::pin(async move {
        let _role = role;
        tcp::serve_as(
            worker,
            world,
            listener,
            settings,
            io,
            peer,
            tcp::Known::Captured(outgoing),
        )
        .await
    })))
}

/// Work of a connection whose protocol is HTTP.
fn requests(
    io: Io,
    is_http2: bool,
    worker: Rc<Worker>,
    (source, listener): (World, Arc<Listener>),
    (peer, role, direct): (PeerInfo, Option<Rc<MeshConnection>>, Option<Rc<DirectCall>>),
    place: &ConnectionPlace,
    drain: &Rc<Drain>,
) -> Rest {
    let tools = worker.tools.clone();
    let mut rng: Prng = worker.rng.borrow_mut().split();
    let settings = (listener.http1.clone(), listener.http2.clone());
    let client = peer.client();
    let time_left = time_left(&peer);
    let (mut service, permit) = Frontend::new(worker, source, listener, peer, role, place.crowd());
    service.is_http2 = is_http2;
    service.direct = direct;
    let service = Rc::new(service);
    let serving = match (is_http2, settings) {
        (true, (_, Some(mut settings))) => {
            if let Some(end) = early_end(time_left, settings.max_age) {
                Arc::make_mut(&mut settings).max_age = Some(end);
            }
            let drain = Rc::clone(drain);
            Serving::Http2(Box::pin(async move {
                let ended = http2::server::serve(io, service, settings, tools, &drain, &mut rng).await;
                tracing::trace!(?ended, "connection");
                refusal_of(&ended, client)
            }))
        }
        (false, (Some(mut settings), _)) => {
            if let Some(end) = early_end(time_left, settings.max_age) {
                Arc::make_mut(&mut settings).max_age = Some(end);
            }
            Serving::Http1(Box::pin(http1::server::serve(
                io, service, settings, tools, drain, &mut rng,
            )))
        }
        (true, (_, None)) | (false, (None, _)) => return Rest::Nothing,
    };
    Rest::Requests(serving, permit)
}

/// Time until the certificate of the client expires.
pub(super) fn time_left(peer: &PeerInfo) -> Option<Duration> {
    Some(peer.tls.as_ref()?.chain.as_ref()?.time_left())
}

/// Age below `max_age` at which a connection ends in good order, so that the expiry of its client's certificate cuts no request.
/// The factor leaves room for the jitter of that age.
pub(super) fn early_end(time_left: Option<Duration>, max_age: Option<Duration>) -> Option<Duration> {
    Some(time_left?.mul_f64(0.8)).filter(|end| max_age.is_none_or(|age| *end < age))
}

/// Takes a place under the limit per client address. Trusted proxies are exempt, because they have connections for many
/// clients.
pub(super) fn has_room(
    worker: &Worker,
    listener: &Listener,
    peer: &PeerInfo,
    place: &mut ConnectionPlace,
) -> bool {
    match (listener.max_connections_per_ip, peer.client()) {
        (ClientLimit::Off, _) | (_, None) => true,
        (limit, Some(client)) => {
            let free = |counts: &ListenerCounts| counts.free(listener, worker.tools.connection_level());
            listener.trusts(Some(client.ip())) || place.for_client(client.ip(), limit, free)
        }
    }
}

/// As [`has_room`], and refuses the connection otherwise.
fn take_place(
    worker: &Worker,
    listener: &Listener,
    io: &mut Io,
    peer: &PeerInfo,
    place: &mut ConnectionPlace,
) -> Result<(), ConnectionRefusal> {
    if has_room(worker, listener, peer, place) {
        return Ok(());
    }
    if listener.tcp.is_some() || listener.capture.is_some() {
        io.abort();
    }
    crate::callers::refused(worker, listener, peer);
    Err(ConnectionRefusal::new(RefusalCause::TooManyOfOne, peer))
}

/// Refusal that a connection of HTTP/2 ends with, if any.
fn refusal_of(ended: &http2::server::Http2End, client: Option<SocketAddr>) -> Result<(), ConnectionRefusal> {
    match ended {
        http2::server::Http2End::ResetFlood => Err(ConnectionRefusal::of(RefusalCause::Flood, client)),
        http2::server::Http2End::HeadTimeout => Err(ConnectionRefusal::of(
            RefusalCause::Late(ConnectionStep::Head),
            client,
        )),
        http2::server::Http2End::Cleanly | http2::server::Http2End::Failed(_) => Ok(()),
    }
}

/// Expectation of a PROXY header; only trusted peers may send one.
fn expected_proxy_header(listener: &Listener, peer: &PeerInfo) -> Option<Presence> {
    listener
        .proxy_protocol
        .filter(|_| listener.trusts(peer.peer.ip().map(|peer| peer.ip())))
}

/// Reads the PROXY header, which names the client of a trusted peer.
async fn read_proxy_header(
    io: Io,
    presence: Presence,
    timer: &Timer,
    peer: &mut PeerInfo,
) -> Result<Io, ConnectionRefusal> {
    let read = within(timer, proxy_protocol::read_header(io, presence)).await;
    let read =
        read.ok_or_else(|| ConnectionRefusal::new(RefusalCause::Late(ConnectionStep::ProxyHeader), peer))?;
    let (header, rest) =
        read.map_err(|error| ConnectionRefusal::new(RefusalCause::ProxyHeader(error), peer))?;
    if let Some(Header::Tcp(proxied)) = header {
        peer.proxied = Some(proxied);
    }
    Ok(rest)
}

/// Performs the TLS handshake, with `alpn` in place of the usual protocols. Returns the protocol that was negotiated, if any.
pub(super) async fn secure(
    io: Io,
    tls: &ServerTls,
    alpn: Option<&[Vec<u8>]>,
    timer: &Timer,
    worker: &Worker,
    peer: &mut PeerInfo,
) -> Result<(Io, Option<Alpn>), ConnectionRefusal> {
    secured(within(timer, tls.accept(io, alpn)).await, worker, peer)
}

/// Records the result of a handshake, which is none after a timeout.
pub(super) fn secured(
    accepted: Option<Result<(Io, TlsInfo), HandshakeError>>,
    worker: &Worker,
    peer: &mut PeerInfo,
) -> Result<(Io, Option<Alpn>), ConnectionRefusal> {
    let result = accepted.as_ref().map_or(TlsResult::Timeout, connect::tls_result);
    worker.metrics.tls_handshake(worker.id, Side::Downstream, result);
    match accepted {
        Some(Ok((secured, info))) => {
            let chosen = info.alpn;
            peer.tls = Some(info);
            Ok((secured, chosen))
        }
        Some(Err(error)) => Err(ConnectionRefusal::new(RefusalCause::Tls(error), peer)),
        None => Err(ConnectionRefusal::new(
            RefusalCause::Late(ConnectionStep::Handshake),
            peer,
        )),
    }
}

/// Protocol that the first bytes of a connection indicate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum First {
    Http1,
    /// HTTP/2 with prior knowledge.
    Http2,
    /// PROXY header from a peer that is not trusted to send one.
    ProxyHeader,
}

/// Detects the protocol from the first bytes, which stay readable.
async fn sniff(mut io: Io) -> io::Result<(Io, First)> {
    let mut seen = BytesMut::with_capacity(1024);
    let first = loop {
        let count = poll_fn(|cx| tokio_util::io::poll_read_buf(Pin::new(&mut io), cx, &mut seen)).await?;
        let compared = seen.len().min(PREFACE.len());
        if seen[..compared] != PREFACE[..compared] {
            break if proxy_protocol::is_header(&seen) {
                First::ProxyHeader
            } else {
                First::Http1
            };
        }
        if compared == PREFACE.len() {
            break First::Http2;
        }
        if count == 0 {
            // The connection ended before the protocol was clear; HTTP/1.1 handles the rest.
            break First::Http1;
        }
    };
    Ok((io.prefixed(seen.freeze()), first))
}

/// Result of the future, or `None` if the idle connection has to give up its descriptor first.
async fn unless_evicted<F: Future>(drain: &Rc<Drain>, idle_since: Moment, future: F) -> Option<F::Output> {
    let member = drain.join();
    let mut future = std::pin::pin!(future);
    poll_fn(|cx| {
        if let Poll::Ready(output) = future.as_mut().poll(cx) {
            return Poll::Ready(Some(output));
        }
        // Only for the waker: a drain still serves the first request.
        member.poll_draining(cx);
        match member.is_evicted(idle_since) {
            true => Poll::Ready(None),
            false => Poll::Pending,
        }
    })
    .await
}

/// Result of the future, or `None` if the timer expired first.
pub(super) async fn within<F: Future>(timer: &Timer, future: F) -> Option<F::Output> {
    let mut future = std::pin::pin!(future);
    poll_fn(|cx| {
        if let Poll::Ready(output) = future.as_mut().poll(cx) {
            return Poll::Ready(Some(output));
        }
        timer.poll_expired(cx).map(|()| None)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Size of the future that `_serve` returns, without calling it.
    fn size<A, B, C, D, E, G, F: Future>(_serve: impl FnOnce(A, B, C, D, E, G) -> F) -> usize {
        size_of::<F>()
    }

    #[test]
    fn the_task_of_a_connection_is_small() {
        let bytes = size(serve) + size(http1::server::serve::<Frontend>);
        assert!(bytes <= 1536, "{bytes} bytes");
    }
}
