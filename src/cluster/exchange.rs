//! Exchange: one request to one endpoint and its response, independent of the protocol of the connection.

use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bellwether_core::{Moment, turn};
use bellwether_net::splice::Spliced;
use bytes::Bytes;
use http::uri::{PathAndQuery, Scheme};
use http::{HeaderValue, Method, Request, Uri, Version, header};
use http_body::{Frame, SizeHint};

use super::connect::{ConnectError, Speaks, log_tls_failure};
use super::pool::{Freshness, PoolTicket, PooledConnection, Pools, StreamLease};
use super::settings::Protocol;
use super::{Cluster, Endpoint};
use bellwether_headers::{HeaderFlags, Headers};
use bellwether_message::hygiene::WEBSOCKET;
use bellwether_message::replay::ReplayUpload;
use bellwether_net::PeerInfo;
use bellwether_net::tls::HandshakeError;
use bellwether_telemetry::CloseReason;
use bellwether_wire::http1::target::encoded;
use bellwether_wire::{BodyError, ExchangeError, OutgoingRequest, ReceivedHead, Tunnel, boxed, http1, http2};

/// A request that is being sent, and its response.
#[derive(Debug, Default)]
pub struct Exchange {
    kind: ExchangeKind,
}

#[derive(Debug, Default)]
enum ExchangeKind {
    Http1 {
        exchange: Box<http1::client::Http1Exchange<ReplayUpload>>,
        ticket: PoolTicket,
    },
    Http2 {
        exchange: Box<http2::client::Http2Exchange<ReplayUpload>>,
        counted: StreamLease,
    },
    #[default]
    Done,
}

/// A connection to an endpoint that is ready for one exchange.
#[derive(Debug)]
pub struct Checkout {
    lease: PooledConnection,
    /// True if the connection is encrypted.
    secure: bool,
    speaks: Speaks,
}

impl Checkout {
    /// Finds an open connection, as nearly all requests do.
    #[inline]
    pub fn idle(pools: &Pools, cluster: &Cluster, index: usize, client: Option<&PeerInfo>) -> Option<Self> {
        let speaks = match needs_http1(pools, cluster, index) {
            true => Speaks::Http1,
            false => Speaks::Preferred,
        };
        Self::idle_that_speaks(speaks, pools, cluster, index, client)
    }

    /// Finds an open connection for a gRPC call.
    pub fn idle_for_grpc(
        pools: &Pools,
        cluster: &Cluster,
        index: usize,
        client: Option<&PeerInfo>,
    ) -> Option<Self> {
        let speaks = match cluster.settings.protocol {
            Protocol::Auto => Speaks::Http2,
            Protocol::Http1 | Protocol::Http2 => Speaks::Preferred,
        };
        Self::idle_that_speaks(speaks, pools, cluster, index, client)
    }

    #[inline]
    fn idle_that_speaks(
        speaks: Speaks,
        pools: &Pools,
        cluster: &Cluster,
        index: usize,
        client: Option<&PeerInfo>,
    ) -> Option<Self> {
        let lease = pools
            .of(cluster, &cluster.endpoints[index], client, speaks)
            .reuse()?;
        Some(Self {
            lease,
            secure: cluster.tls.is_some(),
            speaks,
        })
    }

    /// Finds or opens a connection.
    ///
    /// # Errors
    /// The reason why no connection could be opened.
    pub async fn open(
        pools: &Pools,
        cluster: &Arc<Cluster>,
        index: usize,
        freshness: Freshness,
        client: Option<&Rc<PeerInfo>>,
    ) -> Result<Self, ConnectError> {
        let open = |speaks| Self::that_speaks(speaks, pools, cluster, index, freshness, client);
        if needs_http1(pools, cluster, index) {
            match open(Speaks::Http1).await {
                Err(ConnectError::Protocol(_)) => {
                    cluster.endpoints[index].state.http2.refused_http1();
                }
                opened => return opened,
            }
        }
        open(Speaks::Preferred).await
    }

    /// Finds or opens a connection for a gRPC call.
    ///
    /// With `protocol: auto` that is HTTP/2, also without TLS. Some servers take gRPC over HTTP/1.1 and know no HTTP/2; they get
    /// the connection that any other request gets.
    ///
    /// # Errors
    /// The reason why no connection could be opened.
    pub async fn for_grpc(
        pools: &Pools,
        cluster: &Arc<Cluster>,
        index: usize,
        freshness: Freshness,
        client: Option<&Rc<PeerInfo>>,
    ) -> Result<Self, ConnectError> {
        let open = |speaks| Self::that_speaks(speaks, pools, cluster, index, freshness, client);
        let support = &cluster.endpoints[index].state.http2;
        if cluster.settings.protocol == Protocol::Auto && !support.is_refused(pools.now()) {
            match open(Speaks::Http2).await {
                Err(ConnectError::Protocol(_)) => support.refused(pools.now()),
                opened => return opened,
            }
        }
        open(Speaks::Preferred).await
    }

    /// Finds or opens a connection for an upgrade to `protocol`.
    ///
    /// Most services that prefer HTTP/2 accept WebSocket over HTTP/1.1 only. An endpoint without extended CONNECT (RFC 8441) gets
    /// an additional HTTP/1.1 connection, if it agrees to that in the TLS handshake, and the result is remembered. Upgrades other
    /// than WebSocket always use HTTP/1.1 where possible, because services do not know them in HTTP/2.
    ///
    /// # Errors
    /// The reason why no connection could be opened.
    pub async fn for_upgrade(
        pools: &Pools,
        cluster: &Arc<Cluster>,
        index: usize,
        freshness: Freshness,
        client: Option<&Rc<PeerInfo>>,
        protocol: &HeaderValue,
    ) -> Result<Self, ConnectError> {
        let open = |speaks| Self::that_speaks(speaks, pools, cluster, index, freshness, client);
        let preferred = async || {
            let checkout = open(Speaks::Preferred).await?;
            checkout.settled().await;
            Ok(checkout)
        };
        let state = &cluster.endpoints[index].state;
        let is_web_socket = protocol == WEBSOCKET;
        if cluster.tls.is_none() || cluster.settings.protocol == Protocol::Http1 {
            return preferred().await;
        }
        if is_web_socket && !state.upgrades_over_http1() {
            let checkout = preferred().await?;
            if checkout.carries_upgrades() {
                return Ok(checkout);
            }
        }
        match open(Speaks::Http1).await {
            // The endpoint speaks HTTP/2 only, possibly since a short time ago.
            Err(ConnectError::Protocol(_)) => {
                state.set_upgrades_over_http1(false);
                preferred().await
            }
            opened => {
                if is_web_socket && opened.is_ok() {
                    state.set_upgrades_over_http1(true);
                }
                opened
            }
        }
    }

    async fn that_speaks(
        speaks: Speaks,
        pools: &Pools,
        cluster: &Arc<Cluster>,
        index: usize,
        freshness: Freshness,
        client: Option<&Rc<PeerInfo>>,
    ) -> Result<Self, ConnectError> {
        let peer = client.map(|client| &**client);
        let pool = pools.of(cluster, &cluster.endpoints[index], peer, speaks);
        Ok(Self {
            lease: Rc::clone(&pool)
                .checkout(cluster, index, freshness, client)
                .await?,
            secure: cluster.tls.is_some(),
            speaks,
        })
    }

    /// True if content would wait for the uploads of other requests, or might be sent in vain.
    #[inline]
    pub fn is_blocked(&self) -> bool {
        matches!(&self.lease, PooledConnection::Http2(connection, _) if connection.is_blocked() || connection.may_refuse())
    }

    /// Exchanges a blocked connection for one that takes content, where possible.
    ///
    /// # Errors
    /// The connection has ended meanwhile, and no other could be opened.
    pub async fn unblocked(
        self,
        pools: &Pools,
        cluster: &Arc<Cluster>,
        index: usize,
        client: Option<&Rc<PeerInfo>>,
    ) -> Result<Self, ConnectError> {
        let (endpoint, peer, speaks) = (
            &cluster.endpoints[index],
            client.map(|client| &**client),
            self.speaks,
        );
        let mut found = self;
        loop {
            if let PooledConnection::Http2(connection, _) = &found.lease {
                connection.settled().await;
            }
            drop(found);
            pools
                .of(cluster, endpoint, peer, speaks)
                .unblock(cluster, endpoint, peer)
                .await;
            found = Self::that_speaks(speaks, pools, cluster, index, Freshness::Any, client).await?;
            if !matches!(&found.lease, PooledConnection::Http2(connection, _) if connection.may_refuse()) {
                return Ok(found);
            }
        }
    }

    /// Waits until the peer's settings show which upgrades the connection supports.
    async fn settled(&self) {
        if let PooledConnection::Http2(connection, _) = &self.lease
            && !connection.takes_extended_connect()
        {
            connection.settled().await;
        }
    }

    /// True if the connection supports upgrades.
    fn carries_upgrades(&self) -> bool {
        match &self.lease {
            PooledConnection::Http1(..) => true,
            PooledConnection::Http2(connection, _) => connection.takes_extended_connect(),
        }
    }

    /// Port of this end of the connection; zero for a Unix socket.
    pub fn local_port(&self) -> u16 {
        match &self.lease {
            PooledConnection::Http1(_, ticket) => ticket.local_port(),
            PooledConnection::Http2(_, counted) => counted.local_port(),
        }
    }

    /// Keeps a connection on which the endpoint has reported its load, and returns any other to its pool.
    pub(crate) fn if_it_reports_load(self) -> Option<Self> {
        match self.lease {
            PooledConnection::Http1(connection, ticket) if !ticket.reports_load() => {
                ticket.finish(Some(connection));
                None
            }
            PooledConnection::Http2(_, ref counted) if !counted.reports_load() => None,
            _ => Some(self),
        }
    }

    /// True if the connection speaks HTTP/2.
    pub fn is_http2(&self) -> bool {
        matches!(self.lease, PooledConnection::Http2(..))
    }
}

/// True if an endpoint is not to be offered HTTP/2. Servers refuse a login of the connection over it.
fn needs_http1(pools: &Pools, cluster: &Cluster, index: usize) -> bool {
    cluster.negotiates() && (pools.is_private() || cluster.endpoints[index].state.http2.requires_http1())
}

/// True if an endpoint has left a request unprocessed because it requires HTTP/1.1, and is offered only that from now on.
pub fn falls_back_to_http1(cluster: &Cluster, endpoint: &Endpoint, error: &ExchangeError) -> bool {
    let falls_back = cluster.negotiates() && error.requires_http1();
    if falls_back {
        endpoint.state.http2.require_http1();
    }
    falls_back
}

impl Exchange {
    /// Starts the exchange. An HTTP/1.1 connection sends nothing before the first poll.
    ///
    /// # Errors
    /// The connection accepts no more requests, or does not support this one.
    pub fn start(
        checkout: Checkout,
        outgoing: &OutgoingRequest<'_>,
        body: ReplayUpload,
    ) -> Result<Self, ExchangeError> {
        let kind = match checkout.lease {
            PooledConnection::Http1(connection, ticket) => {
                let exchange = boxed(|| http1::client::Http1Exchange::start(connection, outgoing, body));
                ExchangeKind::Http1 { exchange, ticket }
            }
            PooledConnection::Http2(connection, counted) => {
                let exchange = start_http2(connection, outgoing, checkout.secure, body)?;
                ExchangeKind::Http2 { exchange, counted }
            }
        };
        Ok(Self { kind })
    }

    /// Keeps an HTTP/1.1 connection from going back to its pool.
    #[cold]
    pub fn close_afterwards(&mut self) {
        if let ExchangeKind::Http1 { ticket, .. } = &mut self.kind {
            ticket.is_last = true;
        }
    }

    /// Notes whether the endpoint reports its load on this connection.
    pub(crate) fn set_reports_load(&mut self, reports: bool) {
        match &mut self.kind {
            ExchangeKind::Http1 { ticket, .. } => ticket.set_reports_load(reports),
            ExchangeKind::Http2 { counted, .. } => counted.set_reports_load(reports),
            ExchangeKind::Done => {}
        }
    }

    /// True if the exchange has an HTTP/1.1 connection to itself.
    pub const fn is_http1(&self) -> bool {
        matches!(self.kind, ExchangeKind::Http1 { .. })
    }

    /// Closes the sending side of an HTTP/1.1 connection. If that fails, reading the response fails too.
    pub fn poll_half_close(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.kind {
            ExchangeKind::Http1 { exchange, .. } => exchange.poll_half_close(cx).map(drop),
            ExchangeKind::Http2 { .. } | ExchangeKind::Done => Poll::Ready(()),
        }
    }

    /// True if the connection had been used before. Always false for HTTP/2.
    pub fn is_reused(&self) -> bool {
        matches!(&self.kind, ExchangeKind::Http1 { exchange, .. } if exchange.is_reused())
    }

    /// True if the endpoint may have received any part of the request.
    pub fn is_sent(&self) -> bool {
        match &self.kind {
            ExchangeKind::Http1 { exchange, .. } => exchange.is_sent(),
            ExchangeKind::Http2 { .. } | ExchangeKind::Done => true,
        }
    }

    /// True if this is the first exchange that is counted as failed for the loss of its connection.
    pub fn is_first_lost(&self) -> bool {
        match &self.kind {
            ExchangeKind::Http2 { counted, .. } => counted.blame(),
            ExchangeKind::Http1 { .. } | ExchangeKind::Done => true,
        }
    }

    /// Progress of the request, and the amount that the endpoint has taken, in units that only grow.
    pub fn upload(&self) -> (turn::Upload, u64) {
        match &self.kind {
            ExchangeKind::Http1 { exchange, .. } => exchange.upload(),
            ExchangeKind::Http2 { exchange, .. } => exchange.upload(),
            ExchangeKind::Done => (turn::Upload::Done, 0),
        }
    }

    /// True if a part of the request is still to be sent, and the endpoint has not refused it.
    #[must_use]
    #[inline]
    pub fn is_uploading(&self) -> bool {
        !matches!(self.upload(), (turn::Upload::Done, _))
    }

    /// Code with which an HTTP/2 endpoint has reset the stream after the head of its response.
    pub fn reset_code(&self) -> Option<u32> {
        match &self.kind {
            ExchangeKind::Http2 { exchange, .. } => exchange.reset_code().map(u32::from),
            ExchangeKind::Http1 { .. } | ExchangeKind::Done => None,
        }
    }

    /// True if any byte of the response has arrived. Always false for HTTP/2.
    pub fn is_answered(&self) -> bool {
        match &self.kind {
            ExchangeKind::Http1 { exchange, .. } => exchange.is_answered(),
            ExchangeKind::Http2 { .. } | ExchangeKind::Done => false,
        }
    }

    /// Sends the request, and waits for the next response head.
    pub fn poll_answer(&mut self, cx: &mut Context<'_>) -> Poll<Result<ReceivedHead, ExchangeError>> {
        match &mut self.kind {
            ExchangeKind::Http1 { exchange, ticket } => {
                let polled = exchange.poll_answer(cx);
                if let Poll::Ready(answer) = &polled {
                    ticket.record_response(answer.as_ref());
                }
                if let Poll::Ready(Ok(ReceivedHead::Final(head))) = &polled
                    && let Some(seconds) = keep_alive_timeout(&head.headers)
                {
                    ticket.endpoint_says(seconds);
                }
                polled
            }
            ExchangeKind::Http2 { exchange, .. } => exchange.poll_answer(cx),
            ExchangeKind::Done => Poll::Ready(Err(ExchangeError::Protocol("answered_twice"))),
        }
    }

    /// Sends more of the request without reading the response.
    ///
    /// # Errors
    /// The body of the request has failed, and the response has to fail too.
    pub fn continue_upload(&mut self, cx: &mut Context<'_>) -> Result<(), BodyError> {
        match &mut self.kind {
            ExchangeKind::Http1 { exchange, .. } => exchange.continue_upload(cx),
            ExchangeKind::Http2 { exchange, .. } => exchange.drive_upload(cx),
            ExchangeKind::Done => Ok(()),
        }
    }

    /// Polls the content of the final response. At its end the connection goes back to its pool, unless the upload goes on.
    pub fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let frame = match &mut self.kind {
            ExchangeKind::Http1 { exchange, .. } => ready!(exchange.poll_frame(cx)),
            ExchangeKind::Http2 { exchange, .. } => ready!(exchange.poll_frame(cx)),
            ExchangeKind::Done => None,
        };
        if (frame.is_none() || self.is_end_stream()) && !self.is_uploading() {
            self.finish();
        }
        Poll::Ready(frame)
    }

    /// Takes content without copying it, where the connection allows that. At its end the connection goes back to its pool.
    pub fn splice(&mut self) -> Option<Spliced> {
        let ExchangeKind::Http1 { exchange, .. } = &mut self.kind else {
            return None;
        };
        let spliced = exchange.splice()?;
        if exchange.is_end_stream() {
            self.finish();
        }
        Some(spliced)
    }

    /// Ends an exchange whose response has no (more) content.
    pub fn finish(&mut self) {
        match std::mem::replace(&mut self.kind, ExchangeKind::Done) {
            ExchangeKind::Http1 { exchange, ticket } => ticket.finish(exchange.into_connection()),
            ExchangeKind::Http2 { .. } | ExchangeKind::Done => {}
        }
    }

    /// Cancels the exchange and records why its connection is closed.
    pub fn abandon(mut self, reason: CloseReason) {
        match std::mem::replace(&mut self.kind, ExchangeKind::Done) {
            ExchangeKind::Http1 { ticket, .. } => ticket.close(reason),
            ExchangeKind::Http2 { exchange, .. } if reason == CloseReason::Aborted => exchange.time_out(),
            ExchangeKind::Http2 { .. } | ExchangeKind::Done => {}
        }
    }

    /// True if the response has been read to its end.
    pub fn is_end_stream(&self) -> bool {
        match &self.kind {
            ExchangeKind::Http1 { exchange, .. } => exchange.is_end_stream(),
            ExchangeKind::Http2 { exchange, .. } => exchange.is_end_stream(),
            ExchangeKind::Done => true,
        }
    }

    /// Length of the rest of the response.
    pub fn size_hint(&self) -> SizeHint {
        match &self.kind {
            ExchangeKind::Http1 { exchange, .. } => exchange.size_hint(),
            ExchangeKind::Http2 { exchange, .. } => exchange.size_hint(),
            ExchangeKind::Done => SizeHint::with_exact(0),
        }
    }

    /// The raw stream after an accepted upgrade. The ticket counts the connection while the tunnel lives.
    pub fn into_tunnel(mut self) -> Option<(Tunnel, TunnelGuard)> {
        match std::mem::replace(&mut self.kind, ExchangeKind::Done) {
            ExchangeKind::Http1 { exchange, ticket } => Some((
                exchange.into_tunnel(),
                TunnelGuard {
                    _ticket: Some(ticket),
                    _counted: None,
                },
            )),
            ExchangeKind::Http2 { exchange, counted } => Some((
                exchange.into_tunnel()?,
                TunnelGuard {
                    _ticket: None,
                    _counted: Some(counted),
                },
            )),
            ExchangeKind::Done => None,
        }
    }
}

/// Keeps a connection counted while it is a tunnel.
#[derive(Debug)]
pub struct TunnelGuard {
    _ticket: Option<PoolTicket>,
    _counted: Option<StreamLease>,
}

/// Opens a stream for a request; an upgrade becomes an extended CONNECT.
fn start_http2(
    connection: http2::client::Http2Connection,
    outgoing: &OutgoingRequest<'_>,
    secure: bool,
    body: ReplayUpload,
) -> Result<Box<http2::client::Http2Exchange<ReplayUpload>>, ExchangeError> {
    let connect = outgoing.upgrade.is_some();
    // The CONNECT for a forward proxy is passed on in HTTP/1.1 only.
    if connect && (outgoing.method == Method::CONNECT || !connection.takes_extended_connect()) {
        return Err(ExchangeError::Unsupported);
    }
    let request = http2_request(outgoing, secure, connection.exchanges() == 0)?;
    http2::client::Http2Exchange::start(connection, request, body, connect).map(Box::new)
}

/// Converts the request head to HTTP/2: scheme and authority in the URI, no `host` field (RFC 9113 §8.3.1).
///
/// `:scheme` is that of this connection, because servers refuse one that contradicts it. The client's scheme is in
/// `x-forwarded-proto`.
#[inline(never)]
fn http2_request(
    outgoing: &OutgoingRequest<'_>,
    secure: bool,
    is_first: bool,
) -> Result<Request<()>, ExchangeError> {
    // The first request of a connection leaves the names in the table.
    let unindexed = if is_first { HeaderFlags::NONE } else { EVER_NEW };
    let headers = (outgoing.headers).to_map_with(outgoing.added, HeaderFlags::HOST, unindexed);
    let host = outgoing.headers.of_kind(HeaderFlags::HOST).next();
    let invalid = |_| ExchangeError::Protocol("invalid_target");
    // Some bytes that are passed on unchanged over HTTP/1.1 are not allowed in `:path`, so they are percent-encoded.
    let target = PathAndQuery::try_from(&*encoded(without_origin(outgoing.target)))
        .or(Err(ExchangeError::Protocol("invalid_target")))?;
    let mut uri = Uri::builder().scheme(if secure { Scheme::HTTPS } else { Scheme::HTTP });
    if let Some(host) = &host {
        uri = uri.authority(host.as_bytes());
    }
    let uri = uri.path_and_query(target).build().map_err(invalid)?;
    let mut request = Request::new(());
    *request.version_mut() = Version::HTTP_2;
    *request.uri_mut() = uri;
    *request.headers_mut() = headers;
    match outgoing.upgrade.and_then(|upgrade| upgrade.to_str().ok()) {
        Some(protocol) => {
            *request.method_mut() = Method::CONNECT;
            request.extensions_mut().insert(h2::ext::Protocol::from(protocol));
            // Java's client asks for a WebSocket with `content-length: 0`; here the content is the tunnel.
            for framing in [header::CONTENT_LENGTH, header::TRANSFER_ENCODING] {
                request.headers_mut().remove(framing);
            }
        }
        None => *request.method_mut() = outgoing.method.clone(),
    }
    Ok(request)
}

/// Path and query of a target, also of one in absolute-form.
#[inline]
fn without_origin(target: &[u8]) -> &[u8] {
    if matches!(target.first(), Some(b'/' | b'*')) {
        return target;
    }
    let mut slashes = (0..target.len()).filter(|at| target[*at] == b'/');
    slashes.nth(2).map_or(b"*", |at| &target[at..])
}

/// Headers with a new value in each request. In HPACK's table they would push out useful entries, and each would be compared with
/// all earlier values of its name.
const EVER_NEW: HeaderFlags = HeaderFlags::REQUEST_ID
    .or(HeaderFlags::OURS)
    .or(HeaderFlags::TRACE)
    .or(HeaderFlags::GRPC);

/// Parses `keep-alive: timeout=N` as HTTP/1.1 servers send it (RFC 2068 §19.7.1.1); in seconds.
fn keep_alive_timeout(headers: &Headers) -> Option<u64> {
    let text = headers.of_kind(HeaderFlags::KEEP_ALIVE).next()?.as_str()?;
    text.split(',')
        .find_map(|part| part.trim().strip_prefix("timeout=")?.parse().ok())
}

/// Recognizes a refused client certificate. In TLS 1.3 the endpoint checks it when the request is already on its way, so that its
/// alert arrives in place of a response; it concerns the connection and not the request.
pub fn refused_late(
    cluster: &Cluster,
    endpoint: &Endpoint,
    error: &ExchangeError,
    now: Moment,
) -> Option<ConnectError> {
    let ExchangeError::Lost(error) = error else {
        return None;
    };
    let error = HandshakeError::late(error)?;
    log_tls_failure(cluster, endpoint, &error, now);
    Some(ConnectError::Tls(error))
}

#[cfg(test)]
mod tests {
    use bellwether_core::Moment;

    use super::*;
    use crate::testing::{World, content, finish, head, settings, start};
    use crate::{ClusterSettings, Protocol};
    use bellwether_wire::Inbound;
    use bellwether_wire::testing::{collect, run, secs, service, sleep, text};

    #[test]
    fn nothing_is_sent_before_somebody_waits() {
        run(|tools| async move {
            let world = World::new(&tools, settings());
            let mut exchange = world.get().await;
            let mut peer = world.accept().await;
            assert_eq!(peer.receive().await, (String::new(), false));
            assert!(!exchange.is_sent());
            assert!(std::future::poll_fn(|cx| Poll::Ready(exchange.poll_answer(cx).is_pending())).await);
            assert!(exchange.is_sent() && !exchange.is_answered());
            let (sent, _) = peer.receive().await;
            assert!(
                sent.starts_with("GET / HTTP/1.1\r\nhost: localhost\r\n"),
                "{sent}"
            );
            peer.send("HTTP/1.1 200").await;
            sleep(secs(1)).await;
            assert!(std::future::poll_fn(|cx| Poll::Ready(exchange.poll_answer(cx).is_pending())).await);
            assert!(exchange.is_answered());
        });
    }

    #[test]
    fn interim_answers_come_before_the_final_one() {
        run(|tools| async move {
            let world = World::new(&tools, settings());
            let mut exchange = world.get().await;
            let mut peer = world.accept().await;
            peer.send("HTTP/1.1 103 Early Hints\r\nlink: </a>\r\n\r\nHTTP/1.1 200 OK\r\nkeep-alive: timeout=9\r\ncontent-length: 2\r\n\r\nok")
                .await;
            match std::future::poll_fn(|cx| exchange.poll_answer(cx)).await.unwrap() {
                ReceivedHead::Interim(status, headers) => {
                    assert_eq!(
                        (status.as_u16(), &headers.to_map()["link"]),
                        (103, &HeaderValue::from_static("</a>"))
                    );
                }
                ReceivedHead::Final(_) => panic!("the interim answer was lost"),
            }
            assert_eq!(head(&mut exchange).await.unwrap().status.as_u16(), 200);
            assert!(!exchange.is_end_stream());
            assert_eq!(content(&mut exchange).await.unwrap(), "ok");
            // A second less than it said.
            assert_eq!(world.endpoint().state.idle.limit(Moment::ZERO), secs(8));
        });
    }

    #[test]
    fn a_connection_goes_back_only_when_the_answer_has_been_read_to_its_end() {
        run(|tools| async move {
            for (answer, kept) in [
                ("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok", 1),
                ("HTTP/1.1 204 No Content\r\n\r\n", 1),
                (
                    "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
                    1,
                ),
                (
                    "HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\nok",
                    0,
                ),
                ("HTTP/1.0 200 OK\r\ncontent-length: 2\r\n\r\nok", 0),
                ("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok and more", 0),
            ] {
                let world = World::new(&tools, settings());
                let exchange = world.get().await;
                let mut peer = world.accept().await;
                peer.send(answer).await;
                finish(exchange).await;
                assert_eq!(world.pools.connections(), kept, "{answer}");
                assert_eq!(world.open(), u32::try_from(kept).unwrap(), "{answer}");
            }
            let world = World::new(&tools, settings());
            let mut exchange = world.get().await;
            let mut peer = world.accept().await;
            peer.send("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\no").await;
            head(&mut exchange).await.unwrap();
            drop(exchange);
            assert_eq!((world.open(), world.pools.connections()), (0, 0));
        });
    }

    #[test]
    fn how_it_failed_is_told_apart() {
        run(|tools| async move {
            let world = World::new(&tools, settings());
            let mut exchange = world.get().await;
            drop(world.accept().await);
            assert!(matches!(head(&mut exchange).await, Err(ExchangeError::Lost(_))));
            drop(exchange);
            let mut exchange = world.get().await;
            world.accept().await.send("SSH-2.0-x\r\n").await;
            assert!(matches!(
                head(&mut exchange).await,
                Err(ExchangeError::Protocol(_) | ExchangeError::InvalidHead(_))
            ));
            drop(exchange);
            let mut exchange = world.get().await;
            let mut peer = world.accept().await;
            peer.send("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\no").await;
            head(&mut exchange).await.unwrap();
            drop(peer);
            assert!(matches!(content(&mut exchange).await, Err(BodyError::Truncated)));
            drop(exchange);
            assert_eq!(world.open(), 0);
        });
    }

    #[test]
    fn both_protocols_say_the_same_request() {
        run(|tools| async move {
            let settings = ClusterSettings {
                protocol: Protocol::Http2,
                ..settings()
            };
            let world = World::new(&tools, settings);
            let describing = service(|inbound: Inbound| async move {
                let parts = *inbound.request;
                let mut body = parts.body;
                let content = collect(&mut body).await.unwrap();
                let said = format!("{} {} {}", parts.method, parts.uri, content.len());
                assert!(!parts.headers.contains_key(header::HOST));
                text(200, said)
            });
            let drains = world.http2(&tools, &describing);
            assert_eq!(finish(world.get().await).await, "GET http://localhost/ 0");
            let upload = ReplayUpload::full(vec![b'x'; 100_000].into());
            assert_eq!(
                finish(world.send(upload).await).await,
                "POST http://localhost/ 100000"
            );
            assert_eq!(drains.borrow().len(), 1);
            // The connection stays open and counted after its exchanges.
            assert_eq!((world.open(), world.pools.connections()), (1, 1));
            sleep(secs(1)).await;
            let checkout = world.checkout().await.unwrap();
            assert!(checkout.is_http2());
            assert_eq!(
                finish(start(checkout, ReplayUpload::empty()).unwrap()).await,
                "GET http://localhost/ 0"
            );
        });
    }

    #[test]
    fn an_upgrade_needs_an_endpoint_that_takes_it() {
        run(|tools| async move {
            let world = World::new(
                &tools,
                ClusterSettings {
                    protocol: Protocol::Http2,
                    ..settings()
                },
            );
            world.http2(&tools, &service(|_: Inbound| async { text(200, "no") }));
            let checkout = world.checkout().await.unwrap();
            checkout.settled().await;
            let headers = Headers::from_iter([(header::HOST, HeaderValue::from_static("x"))]);
            let outgoing = OutgoingRequest {
                method: &Method::GET,
                target: b"/",
                headers: &headers,
                added: &Headers::new(),
                upgrade: Some(&HeaderValue::from_static("websocket")),
            };
            let mut exchange = Exchange::start(checkout, &outgoing, ReplayUpload::empty()).unwrap();
            assert_eq!(head(&mut exchange).await.unwrap().status.as_u16(), 200);
            assert!(exchange.into_tunnel().is_some());
        });
    }
}
