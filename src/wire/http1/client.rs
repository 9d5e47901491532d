//! HTTP/1.1 connection to an endpoint, and one exchange on it.
//!
//! An idle connection is a plain value in a pool, without a task: the reactor already knows whether its socket is readable, so
//! checkout asks for free ([`Http1Connection::is_reusable`]). During an exchange the same polls upload the request and
//! wait for the response, so an early response, a slow upload and back-pressure need no extra task.
//!
//! Facts that decide about retries are exact: whether the socket accepted any byte, whether the connection had been used before,
//! and whether any byte of a response has arrived.

use std::io;
use std::task::{Context, Poll, ready};

use bellwether_core::turn::Upload;
use bellwether_net::splice::Spliced;
use bytes::{Bytes, BytesMut};
use http::{HeaderValue, Method, StatusCode, header};
use http_body::{Frame, SizeHint};

use super::head::{self, Framing, ResponseHead};
use super::output::{BodyWriter, Filled, Output};
use super::{BodyDecoder, HEAD_READ, encode, fault, poll_fill};
use crate::{BodyError, Content, ExchangeError, OutgoingRequest, ReceivedHead, ResponseParts, Tunnel};
use bellwether_headers::Headers;
use bellwether_net::{IdleState, Io};

/// Connection without a running exchange.
#[derive(Debug)]
pub struct Http1Connection {
    io: Io,
    input: BytesMut,
    output: Output,
    exchanges: u32,
}

impl Http1Connection {
    /// Wraps a new stream. Boxed, because the connection moves between its pool and an exchange with every request.
    pub fn new(io: Io) -> Box<Self> {
        Box::new(Self {
            io,
            input: BytesMut::new(),
            output: Output::default(),
            exchanges: 0,
        })
    }

    /// Number of exchanges that this connection has completed.
    pub fn exchanges(&self) -> u32 {
        self.exchanges
    }

    /// True if the peer has neither closed the connection nor sent anything unasked. Usually costs no system call.
    pub fn is_reusable(&mut self) -> bool {
        self.input.is_empty() && self.io.idle_state() == IdleState::Quiet
    }

    /// Moves an idle connection of another worker to this one. False if it is of no use.
    pub fn adopt(&mut self) -> bool {
        // The other worker may have been too busy to see the end.
        !self.io.has_peer_closed() && self.io.move_here().is_ok()
    }
}

/// A request and its response on one connection.
#[derive(Debug)]
pub struct Http1Exchange<B> {
    connection: Box<Http1Connection>,
    /// Request body; `None` once everything is sent.
    upload: Option<(B, BodyWriter)>,
    method: Method,
    upgrade: Option<Box<HeaderValue>>,
    scanned: usize,
    interim: u16,
    decoder: BodyDecoder,
    keep_alive: bool,
    answered: bool,
    /// True if the kernel was told to acknowledge at once, because the head came without its content.
    acknowledged: bool,
    /// Error while sending; a response may still be readable.
    broken: Option<io::Error>,
}

impl<B: Content> Http1Exchange<B> {
    /// Prepares the request; nothing is sent before the first poll.
    #[inline(always)]
    pub fn start(mut connection: Box<Http1Connection>, outgoing: &OutgoingRequest<'_>, body: B) -> Self {
        let ended = body.is_end_stream();
        let framing = match body.size_hint().exact() {
            // Methods with a defined body announce an empty one (RFC 9110 §8.6).
            Some(0) if matches!(*outgoing.method, Method::POST | Method::PUT | Method::PATCH) => {
                Framing::Length(0)
            }
            Some(0) => Framing::None,
            Some(length) => Framing::Length(length),
            None if ended => Framing::None,
            None => Framing::Chunked,
        };
        // A CONNECT asks for its tunnel by the method alone.
        let upgrade = outgoing.upgrade.filter(|_| outgoing.method != Method::CONNECT);
        connection.output.written = 0;
        // The response then lands on the bytes of the last one, which may still be in the processor's cache.
        _ = connection.input.try_reclaim(HEAD_READ);
        encode::request_head(
            &mut connection.output.flat,
            outgoing.method,
            outgoing.target,
            outgoing.headers,
            outgoing.added,
            framing,
            upgrade.map_or(
                encode::ConnectionField::KeepAlive,
                encode::ConnectionField::Upgrade,
            ),
        );
        Self {
            upload: (!ended && !framing.is_empty())
                .then(|| (body, BodyWriter::of_request(framing, &connection.io))),
            connection,
            method: outgoing.method.clone(),
            upgrade: upgrade.cloned().map(Box::new),
            scanned: 0,
            interim: 0,
            decoder: BodyDecoder::Done,
            keep_alive: false,
            answered: false,
            acknowledged: false,
            broken: None,
        }
    }

    /// True if the connection had carried an exchange before this one.
    pub fn is_reused(&self) -> bool {
        self.connection.exchanges > 0
    }

    /// True if the socket accepted any byte of the request.
    pub fn is_sent(&self) -> bool {
        self.connection.output.written > 0
    }

    /// True if any byte of a response has arrived.
    pub fn is_answered(&self) -> bool {
        self.answered
    }

    /// Progress of the upload, and the number of bytes that the socket has accepted.
    pub fn upload(&self) -> (Upload, u64) {
        let output = &self.connection.output;
        let upload = if self.broken.is_some() || (self.upload.is_none() && output.is_empty()) {
            Upload::Done
        } else if output.is_empty() {
            Upload::Awaited
        } else {
            Upload::HeldUp
        };
        (upload, output.written)
    }

    /// Sends the request, and waits for the next response head.
    pub fn poll_answer(&mut self, cx: &mut Context<'_>) -> Poll<Result<ReceivedHead, ExchangeError>> {
        if let Err(error) = self.drive_upload(cx) {
            return Poll::Ready(Err(ExchangeError::Request(error)));
        }
        loop {
            let Http1Connection { io, input, .. } = &mut *self.connection;
            if !input.is_empty() {
                match head::parse_response(input, &RESPONSE_LIMITS, &mut self.scanned, &self.method) {
                    Ok(Some(response)) => {
                        self.scanned = 0;
                        return Poll::Ready(self.accept(response));
                    }
                    Ok(None) => {}
                    Err(error) => {
                        let fault = fault::describe(input, error, &RESPONSE_LIMITS);
                        return Poll::Ready(Err(ExchangeError::InvalidHead(fault.into())));
                    }
                }
            }
            match ready!(poll_fill(cx, io, input, HEAD_READ)) {
                Ok(0) => {
                    let error = self
                        .broken
                        .take()
                        .unwrap_or_else(|| io::ErrorKind::UnexpectedEof.into());
                    return Poll::Ready(Err(ExchangeError::Lost(error)));
                }
                Ok(_) => self.answered = true,
                Err(error) => return Poll::Ready(Err(ExchangeError::Lost(error))),
            }
        }
    }

    /// Closes the sending side, which tells the endpoint that nobody waits any more. Its response can still be read.
    ///
    /// # Errors
    /// The connection is broken.
    pub fn poll_half_close(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        tokio::io::AsyncWrite::poll_shutdown(std::pin::Pin::new(&mut self.connection.io), cx)
    }

    /// Prepares for what follows a response head.
    fn accept(&mut self, response: ResponseHead) -> Result<ReceivedHead, ExchangeError> {
        let ResponseHead { status, headers, .. } = response;
        if status.is_informational() {
            return self.accept_informational(status, headers);
        }
        let is_tunnel = self.method == Method::CONNECT && status.is_success();
        self.keep_alive = response.keep_alive && response.framing != Framing::UntilClose && !is_tunnel;
        self.decoder = BodyDecoder::of_answer(response.framing, status);
        Ok(ReceivedHead::Final(ResponseParts { status, headers }))
    }

    /// Checks a 1xx response. A 101 is final: another protocol follows it.
    fn accept_informational(
        &mut self,
        status: StatusCode,
        headers: Headers,
    ) -> Result<ReceivedHead, ExchangeError> {
        if status != StatusCode::SWITCHING_PROTOCOLS {
            // Any number is allowed (RFC 9110 §15.2). With one per second the counter lasts for 18 hours; it only stops a flood.
            self.interim = self
                .interim
                .checked_add(1)
                .ok_or(ExchangeError::Protocol("too_many_interim_responses"))?;
            return Ok(ReceivedHead::Interim(status, headers));
        }
        // RFC 9110 §15.2.2: allowed only if the request asked for it.
        let Some(asked) = &self.upgrade else {
            return Err(ExchangeError::Protocol("unasked_101"));
        };
        // RFC 9110 §7.8: only to a protocol that was asked for. Another one could be HTTP/2, whose requests would pass no route.
        let is_asked =
            |named: &[u8]| protocol_name(named).eq_ignore_ascii_case(protocol_name(asked.as_bytes()));
        let is_named = headers.contains_key(header::UPGRADE);
        if !is_named
            || !headers
                .get_all(header::UPGRADE)
                .all(|named| is_asked(named.as_bytes()))
        {
            return Err(ExchangeError::Protocol("101_to_another_protocol"));
        }
        // The switch takes effect after the request, whose rest would be taken for the other protocol.
        if self.upload.is_some() || self.broken.is_some() || !self.connection.output.is_empty() {
            return Err(ExchangeError::Protocol("early_101"));
        }
        self.keep_alive = false;
        Ok(ReceivedHead::Final(ResponseParts { status, headers }))
    }

    /// Sends more of a request whose response has begun.
    ///
    /// # Errors
    /// The body of the request has failed, and the response has to fail too.
    pub fn continue_upload(&mut self, cx: &mut Context<'_>) -> Result<(), BodyError> {
        self.drive_upload(cx).inspect_err(|_| {
            // The endpoint lacks a part of the request.
            self.upload = None;
            self.keep_alive = false;
        })
    }

    /// Polls the content of the final response, and continues the upload.
    pub fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if let Err(error) = self.continue_upload(cx) {
            return Poll::Ready(Some(Err(error)));
        }
        let Http1Connection { io, input, .. } = &mut *self.connection;
        let polled = self.decoder.poll_frame(cx, io, input);
        // Once is enough, because only the next request sends anything to the endpoint again.
        if polled.is_pending() && !std::mem::replace(&mut self.acknowledged, true) {
            io.acknowledge();
        }
        polled
    }

    /// Takes content of a known length straight from the socket, once nothing is buffered or left to send.
    pub fn splice(&mut self) -> Option<Spliced> {
        let Http1Connection {
            io, input, output, ..
        } = &*self.connection;
        if !output.is_empty() || self.upload.is_some() {
            return None;
        }
        self.decoder.splice(io, input)
    }

    /// True if the response has been read to its end.
    pub fn is_end_stream(&self) -> bool {
        self.decoder.is_done()
    }

    /// Length of the rest of the response.
    pub fn size_hint(&self) -> SizeHint {
        self.decoder.size_hint()
    }

    /// Returns the connection if another exchange may follow on it.
    pub fn into_connection(mut self) -> Option<Box<Http1Connection>> {
        let clean = self.decoder.is_reusable()
            && self.keep_alive
            && self.upload.is_none()
            && self.broken.is_none()
            && self.connection.output.is_empty()
            && self.connection.input.is_empty();
        if !clean {
            return None;
        }
        // Otherwise the buffers of a large response would be kept as long as the connection is idle.
        if self.connection.input.capacity() > HEAD_READ {
            self.connection.input = BytesMut::new();
        }
        self.connection.output.shrink(HEAD_READ);
        self.connection.exchanges = self.connection.exchanges.saturating_add(1);
        Some(self.connection)
    }

    /// Turns the connection into a tunnel, after a 101 or an accepted CONNECT.
    pub fn into_tunnel(self) -> Tunnel {
        Tunnel::stream(self.connection.io, self.connection.input.freeze())
    }

    /// Sends as much of the request as is possible without waiting.
    #[inline]
    fn drive_upload(&mut self, cx: &mut Context<'_>) -> Result<(), BodyError> {
        if self.broken.is_some() || (self.upload.is_none() && self.connection.output.is_empty()) {
            return Ok(());
        }
        self.send_more(cx)
    }

    #[inline(never)]
    fn send_more(&mut self, cx: &mut Context<'_>) -> Result<(), BodyError> {
        let Http1Connection { io, output, .. } = &mut *self.connection;
        loop {
            let filled = match &mut self.upload {
                Some((body, writer)) => writer.fill(cx, output, body)?,
                None => Filled::Ended,
            };
            if filled == Filled::Ended {
                self.upload = None;
            }
            match output.poll_flush(cx, io) {
                Poll::Ready(Ok(())) if filled == Filled::Full => {}
                Poll::Ready(Ok(())) | Poll::Pending => return Ok(()),
                Poll::Ready(Err(error)) => {
                    // The endpoint may have sent a response before it closed; that response counts.
                    self.broken = Some(error);
                    self.upload = None;
                    return Ok(());
                }
            }
        }
    }
}

/// Limits for a response head.
const RESPONSE_LIMITS: head::HeadLimits = head::HeadLimits {
    head_bytes: 64 * 1024,
    headers: 256,
    target_bytes: 0,
};

/// Name of a protocol in `Upgrade`, without its version.
fn protocol_name(protocol: &[u8]) -> &[u8] {
    protocol.split(|byte| *byte == b'/').next().unwrap_or_default()
}
