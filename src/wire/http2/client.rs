//! HTTP/2 connection to an endpoint, shared by exchanges.
//!
//! The h2 crate multiplexes behind one lock and drives frames from a separate task; here that task runs on the worker that opened
//! the connection, and other workers use it only under a connection limit.
//! The crate queues requests without bound when the peer allows no more streams, hence
//! [`Http2Connection::has_room`] is asked before an exchange is started.

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker};

use bellwether_core::Moment;
use bellwether_core::turn::Upload;
use bellwether_headers::Headers;
use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use h2::{Reason, SendStream};
use http::{Request, StatusCode, header};
use http_body::{Body, Frame, SizeHint};

use super::driver::{ConnectionState, Driver};
use super::inflow::{Inflow, UNBOUNDED};
use super::link::{Link, Peer};
pub use super::liveness::Keepalive;
use super::{LARGEST_WINDOW, PumpError, RecvBody, SHARED_SMALL_FRAMES, SendPump, StreamTunnel};
use crate::{BodyError, ExchangeError, ReceivedHead, ResponseParts, Toolbox, Tunnel};
use bellwether_net::Io;

/// Bytes that a server may send on a new stream before they are read. The connection adds no limit, so streams that pause leave
/// the others alone.
const FIRST_WINDOW: u32 = 128 * 1024;
const SEND_BUFFER: usize = 128 * 1024;
/// Greatest size of a head or of trailers.
const HEADER_LIST: u32 = 64 * 1024;
/// The crate's own limit. It is higher, because not far beyond it the crate ends the whole connection.
const DECODED_LIST: u32 = 1 << 20;
/// Number of cancelled streams that the crate remembers for a moment. For a forgotten one it answers each frame that was under
/// way with a further reset, which servers count.
const REMEMBERED_RESETS: usize = 1024;

/// Connection that several exchanges share. Clones share it too.
#[derive(Debug, Clone)]
pub struct Http2Connection {
    send: SendRequest<Bytes>,
    state: Arc<ConnectionState>,
}

/// Opens connections whose windows grow, and whose silence is tested.
#[derive(Debug, Clone, Copy)]
pub struct Http2Client<'a> {
    tools: &'a Toolbox,
    keepalive: Option<Keepalive>,
}

/// Reaction of a peer to the connection preface.
#[derive(Debug)]
pub enum PrefaceReply {
    /// The peer speaks HTTP/2.
    Http2(Http2Connection),
    /// The peer replied in another protocol.
    Other,
    /// The peer closed the connection without a reply.
    Closed,
}

impl<'a> Http2Client<'a> {
    /// Creates a client for the worker of these tools.
    pub const fn new(tools: &'a Toolbox, keepalive: Option<Keepalive>) -> Self {
        Self { tools, keepalive }
    }

    /// Opens a connection. It is usable once the peer's settings are known or assumed.
    ///
    /// # Errors
    /// The stream failed before the preface was sent.
    pub async fn handshake(self, io: Io) -> Result<Http2Connection, h2::Error> {
        self.start(self.link(io)).await
    }

    /// Opens a connection to a peer that may not speak HTTP/2. Sends no request, so another protocol can be tried afterwards.
    pub async fn try_handshake(self, io: Io) -> PrefaceReply {
        let link = self.link(io);
        let first_byte = link.batch.first_byte();
        let Ok(connection) = self.start(link).await else {
            return PrefaceReply::Closed;
        };
        match first_byte.await {
            // A server begins with SETTINGS (RFC 9113 §3.4), whose length is below 65,536. No text begins with a zero.
            Ok(0) => PrefaceReply::Http2(connection),
            Ok(_) => PrefaceReply::Other,
            Err(_closed) => PrefaceReply::Closed,
        }
    }

    fn link(self, io: Io) -> Rc<Link> {
        io.limit_unacknowledged();
        let overload = Arc::clone(&self.tools.overload);
        Link::new(io, Peer::Server, Inflow::new(FIRST_WINDOW, HEADER_LIST, overload))
    }

    async fn start(self, link: Rc<Link>) -> Result<Http2Connection, h2::Error> {
        link.batch.prefer_first_read();
        let (send, connection) = h2::client::Builder::new()
            .enable_push(false)
            .initial_window_size(UNBOUNDED)
            .initial_connection_window_size(LARGEST_WINDOW)
            .max_send_buffer_size(SEND_BUFFER)
            .max_header_list_size(DECODED_LIST)
            .initial_max_send_streams(100)
            .max_concurrent_reset_streams(REMEMBERED_RESETS)
            .data_frame_budget(SHARED_SMALL_FRAMES)
            .handshake::<_, Bytes>(link.io())
            .await?;
        let driver = Driver::new(connection, link, &self.tools.wheel, self.keepalive);
        let state = Arc::clone(&driver.state);
        tokio::task::spawn_local(driver.run());
        Ok(Http2Connection { send, state })
    }
}

impl Http2Connection {
    /// True if the connection has ended or accepts no more exchanges.
    pub fn is_closed(&self) -> bool {
        self.state.is_closed.load(Relaxed) || (self.is_silent() && self.active() == 0)
    }

    /// True while the peer owes a sign of life for too long.
    pub fn is_silent(&self) -> bool {
        self.state.is_avoided.load(Relaxed)
    }

    /// Asks the peer for a sign of life.
    pub fn test(&self) {
        self.state.is_doubted.store(true, Relaxed);
        self.state.inflow.wake();
    }

    /// True if the peer allows another stream right now. After a GOAWAY it never does, nor while it fails to answer a test.
    pub fn has_room(&mut self) -> bool {
        // Never pending here: that only happens after a request of this very handle.
        let asked = self.send.poll_ready(&mut Context::from_waker(Waker::noop()));
        if let Poll::Ready(Err(_)) = asked {
            self.state.is_closed.store(true, Relaxed);
        }
        !self.is_closed() && !self.is_silent() && self.active() < self.max_streams()
    }

    /// Number of streams that the peer allows at once.
    pub fn max_streams(&self) -> usize {
        self.send.current_max_send_streams()
    }

    /// True if a new upload would wait until the peer reads those of other exchanges. With Go's server one is enough for that.
    pub fn is_blocked(&self) -> bool {
        self.state.send_window.is_full() && self.active() > 0
    }

    /// If the connection is blocked, the time of the first call of this since the peer last granted window.
    pub fn blocked_since(&self, now: Moment) -> Option<Moment> {
        self.is_blocked().then(|| self.state.send_window.full_since(now))
    }

    /// Waits until the peer grants window, after [`Self::blocked_since`] has returned a time.
    pub async fn window_grown(&self) {
        self.state.send_window.grown.notified().await;
    }

    /// Number of running exchanges.
    pub fn active(&self) -> usize {
        self.state.active.load(Relaxed)
    }

    /// Number of exchanges started so far.
    pub fn exchanges(&self) -> u32 {
        self.state.exchanges.load(Relaxed)
    }

    /// Number of resets sent so far; wraps.
    pub fn resets(&self) -> u32 {
        self.state.resets.load(Relaxed)
    }

    /// Has `flag` set if the peer ends the connection with ENHANCE_YOUR_CALM. Only the first call counts.
    pub fn flag_if_taken_for_flood(&self, flag: Arc<AtomicBool>) {
        _ = self.state.flood_flag.set(flag);
    }

    /// True if the peer might refuse another stream, because it has not said yet how many it allows.
    pub fn may_refuse(&self) -> bool {
        !self.state.settled.initialized() && self.active() > 0
    }

    /// Waits until the peer's settings are known. A connection that fails meanwhile reports that when it is used.
    pub async fn settled(&self) {
        self.state.settled.wait().await;
    }

    /// True if the peer supports extended CONNECT (RFC 8441); final after [`Http2Connection::settled`].
    pub fn takes_extended_connect(&self) -> bool {
        self.send.is_extended_connect_protocol_enabled()
    }
}

fn classify(error: h2::Error) -> ExchangeError {
    let refused = error.is_remote()
        && (error.reason() == Some(Reason::REFUSED_STREAM) || (error.is_go_away() && error.is_remote()));
    if refused {
        return ExchangeError::NotProcessed(error);
    }
    if error.is_io() {
        return ExchangeError::Lost(
            error
                .into_io()
                .unwrap_or_else(|| io::ErrorKind::ConnectionReset.into()),
        );
    }
    match error.reason() {
        Some(reason) if error.is_remote() => ExchangeError::Reset(reason),
        Some(_) => ExchangeError::Protocol("http2"),
        None => ExchangeError::Lost(io::ErrorKind::ConnectionReset.into()),
    }
}

/// Counts a tunnel at its connection until it is dropped.
#[derive(Debug)]
pub(super) struct StreamPlace(Arc<ConnectionState>);

impl Drop for StreamPlace {
    fn drop(&mut self) {
        self.0.active.fetch_sub(1, Relaxed);
    }
}

/// A request and its response on one stream.
#[derive(Debug)]
pub struct Http2Exchange<B> {
    state: Arc<ConnectionState>,
    response: Option<ResponseFuture>,
    upload: Option<SendPump<B>>,
    /// Sending half of an extended CONNECT, which becomes part of a tunnel.
    connect: Option<SendStream<Bytes>>,
    recv: Option<RecvBody>,
    raw: Option<Box<RecvBody>>,
    interim: u16,
    /// Signs of life from the peer when this exchange began.
    heard_before: u32,
}

impl<B: Body<Data = Bytes, Error = BodyError> + Unpin> Http2Exchange<B> {
    /// Starts the request. With `connect` the stream stays open as a tunnel.
    ///
    /// # Errors
    /// [`ExchangeError::NotProcessed`] when the connection accepts no more requests; nothing was sent then.
    pub fn start(
        mut connection: Http2Connection,
        request: Request<()>,
        body: B,
        connect: bool,
    ) -> Result<Self, ExchangeError> {
        let ended = body.is_end_stream() && !connect;
        let (response, stream) = connection
            .send
            .send_request(request, ended)
            .map_err(ExchangeError::NotProcessed)?;
        connection.state.active.fetch_add(1, Relaxed);
        connection.state.exchanges.fetch_add(1, Relaxed);
        let (upload, connect) = match (connect, ended) {
            (true, _) => (None, Some(stream)),
            (false, true) => (None, None),
            (false, false) => (Some(SendPump::new(stream, body)), None),
        };
        let heard_before = connection.state.heard.load(Relaxed);
        Ok(Self {
            state: connection.state,
            heard_before,
            response: Some(response),
            upload,
            connect,
            recv: None,
            raw: None,
            interim: 0,
        })
    }

    /// Progress of the upload, and the number of frames that the peer has had room for.
    pub fn upload(&self) -> (Upload, u64) {
        match &self.upload {
            None => (Upload::Done, 0),
            Some(pump) if pump.shut => (Upload::HeldUp, pump.out.sent),
            Some(pump) => (Upload::Awaited, pump.out.sent),
        }
    }

    /// Sends the request, and waits for the next response head.
    pub fn poll_answer(&mut self, cx: &mut Context<'_>) -> Poll<Result<ReceivedHead, ExchangeError>> {
        if let Err(error) = self.drive_upload(cx) {
            // A failed request body says nothing about the peer, so it must not look silent.
            self.heard_before = self.heard_before.wrapping_sub(1);
            return Poll::Ready(Err(ExchangeError::Request(error)));
        }
        let Some(response) = self.response.as_mut() else {
            return Poll::Ready(Err(ExchangeError::Protocol("answered_twice")));
        };
        let interim = std::task::ready!(response.poll_informational(cx));
        if let Some(Ok(interim)) = interim {
            // As on HTTP/1.1, only a flood is refused.
            let Some(count) = self.interim.checked_add(1) else {
                return Poll::Ready(Err(ExchangeError::Protocol("too_many_interim_responses")));
            };
            self.interim = count;
            return Poll::Ready(match interim.status() {
                // Not allowed in HTTP/2 (RFC 9113 §8.6), and an HTTP/1.1 client would take it for an accepted upgrade.
                StatusCode::SWITCHING_PROTOCOLS => Err(ExchangeError::Protocol("switching_protocols")),
                _ if super::list_size(interim.headers()) > HEADER_LIST as usize => {
                    Err(ExchangeError::Protocol("head_too_large"))
                }
                status => Ok(ReceivedHead::Interim(status, interim.headers().into())),
            });
        }
        match Pin::new(response).poll(cx) {
            Poll::Ready(Ok(response)) => {
                self.response = None;
                let (parts, recv) = response.into_parts();
                // The map keeps a read buffer alive, which a stream that waits for hours should not do.
                let headers = match parts.headers.contains_key(header::CONTENT_LENGTH) {
                    true => Headers::keeping(parts.headers),
                    false => Headers::from(&parts.headers),
                };
                let status = parts.status;
                let (parts, inflow) = (ResponseParts { status, headers }, &self.state.inflow);
                if parts.headers.size_hint() > HEADER_LIST as usize {
                    return Poll::Ready(Err(ExchangeError::Protocol("head_too_large")));
                }
                if self.connect.is_some() && parts.status.is_success() {
                    self.raw = Some(Box::new(RecvBody::new(recv, &Headers::new(), inflow)));
                } else if !recv.is_end_stream() {
                    self.recv = Some(RecvBody::new(recv, &parts.headers, inflow));
                }
                Poll::Ready(Ok(ReceivedHead::Final(parts)))
            }
            Poll::Ready(Err(error)) => Poll::Ready(Err(classify(error))),
            Poll::Pending => Poll::Pending,
        }
    }

    /// Polls the content of the final response, and continues the upload.
    pub fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if let Err(error) = self.drive_upload(cx) {
            // The reset ends the exchange for the endpoint; the reader of the response gets the error, because no more will come.
            return Poll::Ready(Some(Err(error)));
        }
        match self.recv.as_mut() {
            Some(recv) => recv.poll_frame(cx),
            None => Poll::Ready(None),
        }
    }

    /// True if the response has been read to its end.
    pub fn is_end_stream(&self) -> bool {
        self.recv.as_ref().is_none_or(RecvBody::is_end_stream)
    }

    /// Length of the rest of the response.
    pub fn size_hint(&self) -> SizeHint {
        self.recv
            .as_ref()
            .map_or_else(|| SizeHint::with_exact(0), RecvBody::size_hint)
    }

    /// Code with which the peer has reset the stream after the head of its response.
    pub fn reset_code(&self) -> Option<Reason> {
        self.recv.as_ref()?.reset
    }

    /// Cancels an exchange whose peer took too long. If the peer has shown no sign of life since the exchange began, its
    /// connection is avoided until it does, so that a retry need not wait for the result of a test.
    pub fn time_out(self) {
        let state = &self.state;
        if state.heard.load(Relaxed) == self.heard_before {
            state.is_avoided.store(true, Relaxed);
        }
    }

    /// Turns the stream into a tunnel, after an accepted extended CONNECT.
    pub fn into_tunnel(mut self) -> Option<Tunnel> {
        let (send, recv) = (self.connect.take()?, self.raw.take()?);
        self.state.active.fetch_add(1, Relaxed);
        let place = StreamPlace(Arc::clone(&self.state));
        Some(Tunnel::Http2(Box::new(StreamTunnel::new(
            send,
            *recv,
            Some(place),
        ))))
    }

    /// Sends as much of the request as is possible without waiting.
    ///
    /// # Errors
    /// The body of the request has failed, and the stream is reset.
    pub fn drive_upload(&mut self, cx: &mut Context<'_>) -> Result<(), BodyError> {
        let Some(upload) = self.upload.as_mut() else {
            return Ok(());
        };
        match upload.poll(cx) {
            Poll::Pending => Ok(()),
            Poll::Ready(Ok(()) | Err(PumpError::Reset | PumpError::Connection)) => {
                // The response reports what ended the stream.
                self.upload = None;
                Ok(())
            }
            Poll::Ready(Err(PumpError::Body(error))) => {
                upload.out.stream.send_reset(Reason::CANCEL);
                self.upload = None;
                Err(error)
            }
        }
    }
}

impl<B> Drop for Http2Exchange<B> {
    fn drop(&mut self) {
        self.state.active.fetch_sub(1, Relaxed);
    }
}
