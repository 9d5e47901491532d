//! HTTP/2 connection to an endpoint, shared by the exchanges of one worker.
//!
//! The h2 crate multiplexes behind one lock and drives frames from a separate task; here that task runs on the worker that opened
//! the connection, so nothing is contended. The crate queues requests without bound when the peer allows no more streams, hence
//! [`Http2Connection::has_room`] is asked before an exchange is started.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bellwether_core::Moment;
use bellwether_core::turn::Upload;
use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use h2::{Ping, PingPong, Reason, RecvStream, SendStream};
use http::{Request, StatusCode};
use http_body::{Body, Frame, SizeHint};
use tokio::sync::OnceCell;

use super::batch::{Batch, Batched};
use super::send_window::{SendWindow, WindowWatch};
use super::{PumpError, RecvBody, SHARED_SMALL_FRAMES, SendPump, StreamTunnel};
use crate::{BodyError, ExchangeError, ReceivedHead, ResponseParts, Tunnel};
use bellwether_net::Io;

/// Bytes that a server may send before they are read.
#[derive(Debug, Clone, Copy)]
pub struct Windows {
    stream: u32,
    connection: u32,
}

impl Windows {
    /// Little memory, whatever clients do: 64 can pause at once before the others wait too.
    pub const USUAL: Self = Self {
        stream: 128 << 10,
        connection: 8 << 20,
    };
    /// For applications that expect back-pressure on one stream to leave the others alone: 512 can pause at once.
    pub const INDEPENDENT: Self = Self {
        stream: 128 << 10,
        connection: 64 << 20,
    };
}

const SEND_BUFFER: usize = 128 * 1024;
const HEADER_LIST: u32 = 64 * 1024;

/// Connection that several exchanges share. Clones share it too.
#[derive(Debug, Clone)]
pub struct Http2Connection {
    send: SendRequest<Bytes>,
    state: Rc<Http2ConnectionState>,
}

#[derive(Debug)]
struct Http2ConnectionState {
    closed: Cell<bool>,
    active: Cell<usize>,
    exchanges: Cell<u32>,
    send_window: Rc<SendWindow>,
    /// Number of signs of life from the peer; wraps.
    heard: Cell<u32>,
    ping: RefCell<Option<PingPong>>,
    settled: OnceCell<()>,
}

/// Opens a connection. It is usable once the peer's settings are known or assumed.
///
/// # Errors
/// The stream failed before the preface was sent.
pub async fn handshake(io: Io, windows: Windows) -> Result<Http2Connection, h2::Error> {
    start(Batch::new(io), windows).await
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

/// Opens a connection to a peer that may not speak HTTP/2. Sends no request, so another protocol can be tried afterwards.
pub async fn try_handshake(io: Io, windows: Windows) -> PrefaceReply {
    let batch = Batch::new(io);
    let first_byte = batch.first_byte();
    let Ok(connection) = start(batch, windows).await else {
        return PrefaceReply::Closed;
    };
    match first_byte.await {
        // A server begins with SETTINGS (RFC 9113 §3.4), whose length is below 65,536. No text begins with a zero.
        Ok(0) => PrefaceReply::Http2(connection),
        Ok(_) => PrefaceReply::Other,
        Err(_closed) => PrefaceReply::Closed,
    }
}

async fn start(batch: Rc<Batch>, windows: Windows) -> Result<Http2Connection, h2::Error> {
    batch.prefer_first_read();
    let io = WindowWatch::new(Batched(Rc::clone(&batch)));
    let send_window = Rc::clone(&io.window);
    let (send, mut connection) = h2::client::Builder::new()
        .enable_push(false)
        .initial_window_size(windows.stream)
        .initial_connection_window_size(windows.connection)
        .max_send_buffer_size(SEND_BUFFER)
        .max_header_list_size(HEADER_LIST)
        .initial_max_send_streams(100)
        .data_frame_budget(SHARED_SMALL_FRAMES)
        .handshake::<_, Bytes>(io)
        .await?;
    let state = Rc::new(Http2ConnectionState {
        closed: Cell::new(false),
        active: Cell::new(0),
        exchanges: Cell::new(0),
        send_window,
        heard: Cell::new(0),
        ping: RefCell::new(connection.ping_pong()),
        settled: OnceCell::new(),
    });
    let seen = Rc::clone(&state);
    tokio::task::spawn_local(async move {
        let ended = poll_fn(|cx| {
            loop {
                let polled = Pin::new(&mut connection).poll(cx);
                // After a failed flush the connection returns the error when it reads.
                if polled.is_ready() || batch.poll_flush(cx) != Poll::Ready(false) {
                    return polled;
                }
            }
        });
        match ended.await {
            Err(error) if error.is_remote() && error.reason() == Some(Reason::ENHANCE_YOUR_CALM) => {
                tracing::warn!(
                    %error,
                    help = "it takes the proxy for one client: raise its limits (in Bellwether: `trusted_proxies`), or write `protocol: http1`",
                    "an endpoint has ended an HTTP/2 connection with the requests of all its clients"
                );
            }
            Err(error) => tracing::debug!(%error, "an HTTP/2 connection to an endpoint ended"),
            Ok(()) => {}
        }
        seen.closed.set(true);
    });
    Ok(Http2Connection { send, state })
}

impl Http2Connection {
    /// True if the connection has ended or accepts no more exchanges.
    pub fn is_closed(&self) -> bool {
        self.state.closed.get()
    }

    /// True if the peer allows another stream right now. After a GOAWAY it never does.
    pub fn has_room(&mut self) -> bool {
        // Never pending here: that only happens after a request of this very handle.
        let asked = self.send.poll_ready(&mut Context::from_waker(Waker::noop()));
        if let Poll::Ready(Err(_)) = asked {
            self.state.closed.set(true);
        }
        !self.is_closed() && self.state.active.get() < self.send.current_max_send_streams()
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
        self.state.active.get()
    }

    /// Number of exchanges started so far.
    pub fn exchanges(&self) -> u32 {
        self.state.exchanges.get()
    }

    fn heard(&self) {
        self.state.heard.set(self.state.heard.get().wrapping_add(1));
    }

    /// Waits until the peer's settings are known. They precede its response to anything (RFC 9113 §3.4), so one PING is enough;
    /// it is sent only for callers that need the settings.
    pub async fn settled(&self) {
        let ask = || async {
            let ping = self.state.ping.borrow_mut().take();
            if let Some(mut ping) = ping {
                // A connection that fails here reports that when it is used.
                drop(ping.ping(Ping::opaque()).await);
            }
        };
        self.state.settled.get_or_init(ask).await;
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

/// A request and its response on one stream.
#[derive(Debug)]
pub struct Http2Exchange<B> {
    connection: Http2Connection,
    response: Option<ResponseFuture>,
    upload: Option<SendPump<B>>,
    /// Sending half of an extended CONNECT, which becomes part of a tunnel.
    connect: Option<SendStream<Bytes>>,
    recv: Option<RecvBody>,
    raw: Option<RecvStream>,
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
        connection: &Http2Connection,
        request: Request<()>,
        body: B,
        connect: bool,
    ) -> Result<Self, ExchangeError> {
        let mut connection = connection.clone();
        let ended = body.is_end_stream() && !connect;
        let (response, stream) = connection
            .send
            .send_request(request, ended)
            .map_err(ExchangeError::NotProcessed)?;
        connection.state.active.set(connection.state.active.get() + 1);
        connection
            .state
            .exchanges
            .set(connection.state.exchanges.get().saturating_add(1));
        let (upload, connect) = match (connect, ended) {
            (true, _) => (None, Some(stream)),
            (false, true) => (None, None),
            (false, false) => (Some(SendPump::new(stream, body)), None),
        };
        let heard_before = connection.state.heard.get();
        Ok(Self {
            connection,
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
            Some(pump) if pump.shut => (Upload::HeldUp, pump.sent),
            Some(pump) => (Upload::Awaited, pump.sent),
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
        if let Poll::Ready(Some(Ok(interim))) = response.poll_informational(cx) {
            self.connection.heard();
            // As on HTTP/1.1, only a flood is refused.
            let Some(count) = self.interim.checked_add(1) else {
                return Poll::Ready(Err(ExchangeError::Protocol("too_many_interim_responses")));
            };
            self.interim = count;
            return Poll::Ready(match interim.status() {
                // Not allowed in HTTP/2 (RFC 9113 §8.6), and an HTTP/1.1 client would take it for an accepted upgrade.
                StatusCode::SWITCHING_PROTOCOLS => Err(ExchangeError::Protocol("switching_protocols")),
                status => Ok(ReceivedHead::Interim(status, interim.headers().into())),
            });
        }
        match Pin::new(response).poll(cx) {
            Poll::Ready(Ok(response)) => {
                self.connection.heard();
                self.response = None;
                let (parts, recv) = response.into_parts();
                let parts = ResponseParts::from(parts);
                if self.connect.is_some() && parts.status.is_success() {
                    self.raw = Some(recv);
                } else {
                    self.recv = Some(RecvBody::new(recv, &parts.headers));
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
            Some(recv) => recv.poll_frame(cx).map(|frame| {
                self.connection.heard();
                frame
            }),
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

    /// Cancels an exchange whose peer took too long. If the peer has shown no sign of life since the exchange began, its
    /// connection is not used any more: otherwise all requests would wait in turn for a peer that has vanished.
    pub fn time_out(self) {
        let state = &self.connection.state;
        if state.heard.get() == self.heard_before {
            state.closed.set(true);
        }
    }

    /// Turns the stream into a tunnel, after an accepted extended CONNECT.
    pub fn into_tunnel(mut self) -> Option<Tunnel> {
        let (send, recv) = (self.connect.take()?, self.raw.take()?);
        Some(Tunnel::Http2(Box::new(StreamTunnel::new(send, recv))))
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
                upload.stream.send_reset(Reason::CANCEL);
                self.upload = None;
                Err(error)
            }
        }
    }
}

impl<B> Drop for Http2Exchange<B> {
    fn drop(&mut self) {
        let state = &self.connection.state;
        state.active.set(state.active.get() - 1);
    }
}
