//! HTTP/1.1 connection of a client.
//!
//! The connection is one task and owns everything: it reads a head, calls the service, writes the response, and starts again. The
//! request body is read through the same stream when it is polled, in the same task, so there is no channel and no second task
//! between a client and an upstream. Between requests the task holds little more than a socket: buffers are borrowed from the
//! worker while they have bytes.
//!
//! A client that closes its side while it waits for a response is considered gone. A client that still uploads is read only as
//! fast as the body is polled.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bellwether_core::{Moment, Prng};
use bytes::{Bytes, BytesMut};
use http::{StatusCode, Version, header};
use http_body::{Body, Frame, SizeHint};
use tokio::io::AsyncWrite;

use super::head::{self, Framing, ParsedRequest};
use super::output::{BodyWriter, Filled, Output};
use super::spare::SpareBuffers;
use super::{BodyDecoder, HEAD_READ, encode, poll_fill};
use crate::linger::Linger;
use crate::{
    BodyError, Content, Drain, DrainMember, Early, Inbound, ReceivedRequest, Refusal, Reply,
    RequestBody as AnyBody, ResponseParts, Service, Stall, Toolbox, Tunnel, boxed,
};
use bellwether_headers::{HeaderFlags, Headers, ValueRef};
use bellwether_net::splice::Spliced;
use bellwether_net::wheel::Timer;
use bellwether_net::{IdleState, Io};

/// Limits and timeouts of a listener's HTTP/1.1 connections.
#[derive(Debug, Clone)]
pub struct Http1Settings {
    /// Limits of a head.
    pub limits: head::HeadLimits,
    /// Time limit from the first byte of a head to its end.
    pub headers: Duration,
    /// Time after which a connection without a request is closed.
    pub keep_alive: Duration,
    /// Age at which a connection ends after its current request; jittered by a tenth.
    pub max_age: Option<Duration>,
    /// Number of requests after which a connection ends.
    pub max_requests: Option<u32>,
}

/// Time after a response for which the next request is expected, whatever the age of the connection and the overload level.
const IDLE_AFTER: Duration = Duration::from_millis(500);
/// Greatest number of unread request bytes that are discarded to keep a connection, or in an overload.
const DRAIN_BYTES: usize = 256 * 1024;
/// Time that a client gets to finish an exchange that is over for the proxy.
const LINGER: Duration = Duration::from_secs(2);
/// Time for which an idle connection is kept after draining began: a client that was about to send its next request gets a
/// response with `connection: close`, instead of a reset after which it may not be allowed to retry.
const DRAIN_GRACE: Duration = Duration::from_secs(1);
/// Greatest number of unsent bytes to which interim responses are added; further ones are dropped, because they are optional.
const INTERIM_BYTES: usize = 16 * 1024;
/// Largest output buffer that a waiting stream keeps.
const STREAM_OUTPUT: usize = 1024;

/// Result of a connection, for logs and counters.
#[derive(Debug)]
pub enum Http1End {
    /// Regular end: idle, drained, closed by the client between requests, or handed to a tunnel.
    Cleanly,
    /// The client left while it waited for the response or read it.
    ClientGone,
    /// The received bytes were not a valid request.
    Refused(Refusal),
    /// The stream failed.
    Io(io::Error),
    /// The response could not be completed, so the connection was cut.
    AnswerFailed(BodyError),
}

/// Serves one connection until it ends. Not an `async fn`, whose future would keep room for the arguments.
pub fn serve<S: Service>(
    io: Io,
    service: Rc<S>,
    settings: Arc<Http1Settings>,
    tools: Toolbox,
    drain: &Rc<Drain>,
    rng: &mut Prng,
) -> impl Future<Output = Http1End> + use<S> {
    let now = tools.wheel.clock().now();
    let connection = Http1ServerConnection {
        shared: Rc::new(Http1Shared {
            io: RefCell::new(Some(io)),
            input: RefCell::new(Input {
                buffer: BytesMut::new(),
                scanned: 0,
                decoder: BodyDecoder::Done,
                acknowledged: false,
                failed: false,
            }),
            output: RefCell::new(Output::default()),
            continue_owed: Cell::new(false),
            continue_withheld: Cell::new(false),
            answering: Cell::new(false),
            interim: Cell::new(false),
            watched: Cell::new(false),
            timer: tools.wheel.timer(),
            spare: Rc::clone(&tools.spare),
        }),
        old_at: settings
            .max_age
            .map(|age| now.plus(age.mul_f64(0.9 + 0.2 * rng.unit()))),
        requests: 0,
        takes_backslashes: service.takes_backslashes(),
        announces_keep_alive: service.announces_keep_alive(),
        drain: drain.join(),
        settings,
        tools,
    };
    connection.run(service)
}

struct Http1ServerConnection {
    shared: Rc<Http1Shared>,
    settings: Arc<Http1Settings>,
    tools: Toolbox,
    drain: DrainMember,
    old_at: Option<Moment>,
    requests: u32,
    takes_backslashes: bool,
    announces_keep_alive: bool,
}

/// State that the connection task and the request body share, but never use at the same time.
#[derive(Debug)]
struct Http1Shared {
    io: RefCell<Option<Io>>,
    input: RefCell<Input>,
    output: RefCell<Output>,
    /// True while the client waits for `100 Continue` before it sends the body.
    continue_owed: Cell<bool>,
    /// True while polling must not send the `100 Continue`.
    continue_withheld: Cell<bool>,
    /// True once the final head has been written, after which no interim response may follow.
    answering: Cell<bool>,
    /// True if the client supports interim responses.
    interim: Cell<bool>,
    /// True if the last read for a head has left the waker with the socket, where it stays until the socket is readable.
    watched: Cell<bool>,
    timer: Timer,
    spare: Rc<SpareBuffers>,
}

#[derive(Debug)]
struct Input {
    buffer: BytesMut,
    scanned: usize,
    decoder: BodyDecoder,
    /// True if the kernel was told to acknowledge at once, because the present request came without its content.
    acknowledged: bool,
    /// True if the body could not be read; then the following bytes may not be a request.
    failed: bool,
}

/// State of a connection that waits for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wait {
    /// The wait has not begun.
    Nothing,
    /// Waiting for the first byte, shortly after a response.
    Awake,
    /// Waiting for the first byte, until the keep-alive timeout or a shortage of descriptors.
    Asleep,
    /// Waiting for the first byte of a last request, while draining.
    Draining,
    /// Waiting for the rest of a head.
    Head,
}

enum NextRequest {
    Request(Inbound, ServedExchange),
    Close,
    /// Refused bytes; the flag is true if the method is known to be HEAD.
    Bad(Refusal, bool),
    Failed(io::Error),
    Gone,
}

impl Http1ServerConnection {
    #[expect(
        clippy::manual_async_fn,
        reason = "its future would hold the connection twice"
    )]
    fn run<S: Service>(mut self, service: Rc<S>) -> impl Future<Output = Http1End> {
        async move {
            loop {
                let (mut call, exchange) = match self.next().await {
                    NextRequest::Request(inbound, exchange) => (service.call(inbound), exchange),
                    NextRequest::Close => return Http1End::Cleanly,
                    NextRequest::Failed(error) => return gone(error),
                    NextRequest::Gone => return Http1End::ClientGone,
                    NextRequest::Bad(refusal, head_only) => {
                        return Box::pin(self.refuse(&*service, refusal, head_only)).await;
                    }
                };
                self.requests += 1;
                let mut reply = match poll_fn(|cx| self.poll_reply(cx, call.as_mut())).await {
                    Ok(reply) => reply,
                    Err(ended) => return ended,
                };
                drop(call);
                let after = self.answer(&exchange, &mut reply).await;
                drop(reply);
                self.shared
                    .spare
                    .output
                    .take_back(&mut self.shared.output.borrow_mut().flat);
                match after {
                    Ok(After::Continue) if self.is_read() || Box::pin(self.swallow()).await => {}
                    Ok(After::Close) if exchange.is_last && self.shared.is_quiet() => {
                        return Http1End::Cleanly;
                    }
                    Ok(After::Continue | After::Close) => {
                        Box::pin(self.linger()).await;
                        return Http1End::Cleanly;
                    }
                    Ok(After::Tunnel(start)) => {
                        if let Some(tunnel) = self.into_tunnel() {
                            start(tunnel).await;
                        }
                        return Http1End::Cleanly;
                    }
                    Err(ended) => return ended,
                }
            }
        }
    }

    /// Waits for the next head.
    ///
    /// If the head is already there, or arrives in one read, no timer is set and no clock is read.
    async fn next(&self) -> NextRequest {
        let shared = &*self.shared;
        let wheel = &self.tools.wheel;
        let mut wait = Wait::Nothing;
        let mut fresh = false;
        let next = poll_fn(|cx| {
            let mut input = shared.input.borrow_mut();
            let input = &mut *input;
            loop {
                if let Some(next) = self.head(input) {
                    return Poll::Ready(next);
                }
                let begun = head::has_begun(&input.buffer);
                let mut io = shared.io.borrow_mut();
                let Some(io) = io.as_mut() else {
                    return Poll::Ready(NextRequest::Close);
                };
                match shared.poll_head(cx, io, &mut input.buffer) {
                    Poll::Ready(Ok(0)) if begun => return Poll::Ready(NextRequest::Gone),
                    Poll::Ready(Ok(0)) => return Poll::Ready(NextRequest::Close),
                    Poll::Ready(Ok(_)) => {
                        if wait == Wait::Asleep {
                            self.drain.mark_busy();
                        }
                        fresh = true;
                        continue;
                    }
                    Poll::Ready(Err(error)) if begun => return Poll::Ready(NextRequest::Failed(error)),
                    // Nothing is lost, however a client ends an idle connection.
                    Poll::Ready(Err(_)) => return Poll::Ready(NextRequest::Close),
                    Poll::Pending => {}
                }
                if begun && wait != Wait::Head {
                    // The limit counts from the first byte, so slowly arriving bytes do not extend it.
                    wait = Wait::Head;
                    shared.timer.set(wheel.now().plus(self.settings.headers));
                } else if wait == Wait::Nothing {
                    wait = Wait::Awake;
                    // The cached time is good enough: one that is too old only starts the keep-alive timeout earlier.
                    let nap = IDLE_AFTER.min(self.settings.keep_alive);
                    shared.timer.set(wheel.recent().plus(nap));
                }
                // A request that has begun is still served while draining.
                if wait != Wait::Head && wait != Wait::Draining && self.drain.poll_draining(cx) {
                    wait = Wait::Draining;
                    shared.timer.set(wheel.now().plus(DRAIN_GRACE));
                }
                if wait == Wait::Asleep && self.drain.is_evicted(wheel.recent().minus(IDLE_AFTER)) {
                    return Poll::Ready(NextRequest::Close);
                }
                if shared.timer.poll_expired(cx).is_ready() {
                    match wait {
                        Wait::Head => {
                            let head_only = head::is_to_head(&input.buffer);
                            return Poll::Ready(NextRequest::Bad(Refusal::HeadTimeout, head_only));
                        }
                        Wait::Awake => {
                            wait = Wait::Asleep;
                            shared.timer.set(self.idle_until());
                            continue;
                        }
                        Wait::Nothing | Wait::Asleep | Wait::Draining => {
                            return Poll::Ready(NextRequest::Close);
                        }
                    }
                }
                return Poll::Pending;
            }
        })
        .await;
        if !fresh {
            // The request was pipelined, and the previous response may have taken long, so the cached time is refreshed.
            wheel.now();
        }
        next
    }

    /// Time at which a connection is closed that has now been idle for [`IDLE_AFTER`].
    fn idle_until(&self) -> Moment {
        let now = self.tools.wheel.now();
        let keep_alive = self
            .tools
            .connection_level()
            .idle_timeout(self.settings.keep_alive);
        let until = now.plus(keep_alive.saturating_sub(IDLE_AFTER));
        // A connection past its age is closed by the next response; if no request comes, it is closed here.
        self.old_at.map_or(until, |old| old.max(now).min(until))
    }

    /// Takes a complete head out of the buffer, or says why it is refused; none if more bytes are needed.
    #[inline]
    fn head(&self, input: &mut Input) -> Option<NextRequest> {
        if input.buffer.is_empty() {
            return None;
        }
        let head_only = head::is_to_head(&input.buffer);
        match head::parse_request(
            &mut input.buffer,
            &self.settings.limits,
            &mut input.scanned,
            self.takes_backslashes,
        ) {
            Ok(head) => Some(self.exchange(input, head?, head_only)),
            Err(error) => Some(NextRequest::Bad(Refusal::Head(error), head_only)),
        }
    }

    /// Converts a head into the request for the service.
    #[inline]
    fn exchange(&self, input: &mut Input, head: ParsedRequest, head_only: bool) -> NextRequest {
        let shared = &self.shared;
        input.decoder = BodyDecoder::new(head.framing);
        input.acknowledged = false;
        input.failed = false;
        // Reads of the body use up the waker too.
        shared.watched.set(false);
        let has_body = !input.decoder.is_done();
        shared.timer.clear();
        shared.answering.set(false);
        shared.interim.set(head.version == Version::HTTP_11);
        shared
            .continue_owed
            .set(head.expect_continue && has_body && head.version == Version::HTTP_11);
        shared.continue_withheld.set(false);
        let body = if has_body {
            AnyBody::Http1(Http1RequestBody {
                shared: Rc::clone(shared),
            })
        } else {
            AnyBody::Empty
        };

        let version = head.version;
        let request = boxed(|| ReceivedRequest {
            method: head.method,
            uri: head.uri,
            written: head.written,
            version,
            protocol: None,
            headers: head.headers,
            body,
        });
        let early = if version == Version::HTTP_11 {
            Early::Http1(Http1Interim {
                shared: Rc::clone(shared),
            })
        } else {
            Early::None
        };
        let exchange = ServedExchange {
            head_only,
            version,
            keep_alive: head.keep_alive,
            is_last: !head.keep_alive && !has_body,
        };
        NextRequest::Request(Inbound { request, early }, exchange)
    }

    /// Runs the service, writes interim responses, and notices a client that leaves.
    fn poll_reply<B>(
        &self,
        cx: &mut Context<'_>,
        call: Pin<&mut dyn Future<Output = Reply<B>>>,
    ) -> Poll<Result<Reply<B>, Http1End>> {
        if let Poll::Ready(reply) = call.poll(cx) {
            return Poll::Ready(Ok(reply));
        }
        if let Poll::Ready(Err(error)) = self.shared.poll_flush(cx) {
            return Poll::Ready(Err(gone(error)));
        }
        self.shared.poll_client_gone(cx).map(Err)
    }

    /// True if the connection may carry another request after this response.
    fn may_stay(&self, head: &ResponseParts, now: Moment) -> bool {
        let aged = self.old_at.is_some_and(|old| now >= old)
            || self.settings.max_requests.is_some_and(|max| self.requests >= max);
        !aged
            && !self.drain.is_leaving()
            && !crate::says_close(&head.headers)
            && self.may_swallow(head.status)
    }

    /// Writes one response.
    async fn answer<B: Content>(
        &self,
        exchange: &ServedExchange,
        reply: &mut Reply<B>,
    ) -> Result<After, Http1End> {
        let Reply {
            head,
            body,
            tunnel,
            idle,
        } = reply;
        let shared = &*self.shared;
        let upgraded = tunnel.is_some();
        if upgraded && !shared.input.borrow().decoder.is_done() {
            // The rest of the content would be taken for the other protocol (RFC 9110 §7.8).
            return Err(Http1End::AnswerFailed(BodyError::Malformed(
                "upgraded inside a request",
            )));
        }
        let (framing, bodiless) = match upgraded {
            // Also the 2xx of a CONNECT (RFC 9110 §9.3.6).
            true => (Framing::None, true),
            false => answer_framing(exchange, head.status, &head.headers, body),
        };
        let keep_alive = self.write_head(exchange, head, framing, upgraded);
        let sent = if bodiless { Framing::None } else { framing };
        let mut writer = BodyWriter::new(sent, shared.io.borrow().as_ref().is_some_and(Io::is_plain_tcp));
        let mut stall = Stall::default();
        poll_fn(|cx| {
            loop {
                // The body may poll the request, which writes nothing once the response has begun.
                let filled = writer
                    .fill(cx, &mut shared.output.borrow_mut(), body)
                    .map_err(Http1End::AnswerFailed)?;
                match shared.poll_flush(cx) {
                    Poll::Ready(Ok(())) => match filled {
                        Filled::Ended => return Poll::Ready(Ok(())),
                        Filled::Waiting => {
                            if !matches!(framing, Framing::Length(_)) {
                                shared.output.borrow_mut().shrink(STREAM_OUTPUT);
                            }
                            return shared.poll_client_gone(cx).map(Err);
                        }
                        Filled::Full => {}
                    },
                    Poll::Ready(Err(error)) => return Poll::Ready(Err(gone(error))),
                    Poll::Pending if filled == Filled::Full && body.poll_overdue(cx).is_ready() => {
                        return Poll::Ready(Err(Http1End::AnswerFailed(BodyError::Unread)));
                    }
                    Poll::Pending => {
                        let Some(idle) = *idle else { return Poll::Pending };
                        let written = shared.output.borrow().written;
                        ready!(stall.poll(cx, &self.tools.wheel, idle, written));
                        body.unread();
                        return Poll::Ready(Err(Http1End::AnswerFailed(BodyError::Unread)));
                    }
                }
            }
        })
        .await
        .inspect_err(|ended| self.cut(ended, framing))?;
        if let (true, Some(start)) = (upgraded, tunnel.take()) {
            return Ok(After::Tunnel(start));
        }
        if let Some(upload) = body.take_upload() {
            upload.await;
        }
        Ok(if keep_alive { After::Continue } else { After::Close })
    }

    /// Puts the head of a response into the output buffer. Returns whether the connection stays open.
    fn write_head(
        &self,
        exchange: &ServedExchange,
        head: &ResponseParts,
        framing: Framing,
        upgraded: bool,
    ) -> bool {
        let now = self.tools.wheel.recent();
        let keep_alive = exchange.keep_alive && framing != Framing::UntilClose && self.may_stay(head, now);
        let protocol = (upgraded && head.status == StatusCode::SWITCHING_PROTOCOLS)
            .then(|| head.headers.get(header::UPGRADE))
            .flatten()
            .map(ValueRef::to_value);
        let connection = match &protocol {
            Some(protocol) => encode::ConnectionField::Upgrade(protocol),
            _ if keep_alive || upgraded => encode::ConnectionField::KeepAlive,
            _ => encode::ConnectionField::Close,
        };
        let date = (!head.headers.has(HeaderFlags::DATE)).then(|| self.tools.date.get(now));
        let out = &mut self.shared.output.borrow_mut().flat;
        self.shared.spare.output.lend(out);
        self.shared.answering.set(true);
        encode::response_head(
            out,
            exchange.version,
            head.status,
            &head.headers,
            framing,
            connection,
            date.as_ref().map(AsRef::as_ref),
        );
        if self.announces_keep_alive && self.requests == 1 && keep_alive && !upgraded {
            encode::add_keep_alive(out, self.settings.keep_alive.as_secs());
        }
        keep_alive
    }

    /// Ends an incomplete response: sends what there is of it, and lets the client see that the rest is missing.
    fn cut(&self, ended: &Http1End, framing: Framing) {
        let shared = &*self.shared;
        let Http1End::AnswerFailed(error) = ended else {
            return;
        };
        if !matches!(error, BodyError::Unread) {
            // One attempt, without waiting.
            drop(shared.poll_flush(&mut Context::from_waker(Waker::noop())));
        }
        if framing == Framing::UntilClose
            && let Some(io) = shared.io.borrow_mut().as_mut()
        {
            // Without a length, an orderly close would look like a complete response.
            io.abort();
        }
    }

    /// True if the connection may be kept although the request has not been read to its end. Otherwise the response announces the
    /// end of the connection.
    fn may_swallow(&self, status: StatusCode) -> bool {
        let shared = &*self.shared;
        let input = shared.input.borrow();
        if input.decoder.is_done() {
            return input.decoder.is_reusable();
        }
        // A client that still waits for `100 Continue` will not send the content.
        if input.failed || shared.continue_owed.get() {
            return false;
        }
        // After an error the client should not have to send much more; after a success it may finish.
        let refused = status.as_u16() >= 400;
        !refused
            || input
                .decoder
                .left()
                .is_some_and(|left| left <= DRAIN_BYTES as u64)
    }

    /// True if the request has been read to its end, and another may follow.
    fn is_read(&self) -> bool {
        self.shared.input.borrow().decoder.is_reusable()
    }

    /// Discards the rest of the request, if it is short and arrives soon; false if the connection cannot be kept.
    async fn swallow(&self) -> bool {
        let shared = &*self.shared;
        shared.timer.set(self.tools.wheel.now().plus(LINGER));
        let mut swallowed = 0;
        poll_fn(|cx| {
            let mut input = shared.input.borrow_mut();
            let input = &mut *input;
            let mut io = shared.io.borrow_mut();
            let Some(io) = io.as_mut().filter(|_| !input.failed) else {
                return Poll::Ready(false);
            };
            loop {
                match input.decoder.poll_frame(cx, io, &mut input.buffer) {
                    Poll::Ready(Some(Ok(frame))) => {
                        swallowed += frame.data_ref().map_or(0, Bytes::len);
                        if swallowed > DRAIN_BYTES {
                            return Poll::Ready(false);
                        }
                    }
                    Poll::Ready(Some(Err(_))) => return Poll::Ready(false),
                    Poll::Ready(None) => return Poll::Ready(input.decoder.is_reusable()),
                    Poll::Pending => return shared.timer.poll_expired(cx).map(|()| false),
                }
            }
        })
        .await
    }

    async fn refuse<S: Service>(&self, service: &S, refusal: Refusal, head_only: bool) -> Http1End {
        let (head, content) = service.refuse(refusal).into_parts();
        let now = self.tools.wheel.now();
        {
            let mut output = self.shared.output.borrow_mut();
            encode::response_head(
                &mut output.flat,
                Version::HTTP_11,
                head.status,
                &Headers::from(&head.headers),
                Framing::Length(content.len() as u64),
                encode::ConnectionField::Close,
                Some(self.tools.date.get(now).as_bytes()),
            );
            if !head_only {
                output.flat.extend_from_slice(&content);
            }
        }
        self.shared.timer.set(now.plus(LINGER));
        let sent = poll_fn(|cx| {
            if self.shared.timer.poll_expired(cx).is_ready() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            self.shared.poll_flush(cx)
        })
        .await;
        if sent.is_ok() {
            self.linger().await;
        }
        Http1End::Refused(refusal)
    }

    /// Closes the connection so that the client can read the last response although it may still be sending (RFC 9112 §9.6).
    async fn linger(&self) {
        let shared = &*self.shared;
        let Some(mut io) = shared.io.borrow_mut().take() else {
            return;
        };
        let mut linger = Linger::begin(&self.tools, &shared.timer);
        let mut scratch = BytesMut::with_capacity(8 * 1024);
        let mut shut = false;
        poll_fn(|cx| {
            loop {
                if !shut {
                    match Pin::new(&mut io).poll_shutdown(cx) {
                        Poll::Ready(Ok(())) => shut = true,
                        Poll::Ready(Err(_)) => return Poll::Ready(()),
                        Poll::Pending => {}
                    }
                }
                match poll_fill(cx, &mut io, &mut scratch, 8 * 1024) {
                    Poll::Ready(Ok(0) | Err(_)) => return Poll::Ready(()),
                    Poll::Ready(Ok(count)) if linger.goes_on_after(count) => scratch.clear(),
                    Poll::Ready(Ok(_)) => return Poll::Ready(()),
                    Poll::Pending if shared.timer.poll_expired(cx).is_ready() => return Poll::Ready(()),
                    Poll::Pending => return Poll::Pending,
                }
            }
        })
        .await;
    }

    fn into_tunnel(self) -> Option<Tunnel> {
        let io = self.shared.io.borrow_mut().take()?;
        let early = self.shared.input.borrow_mut().buffer.split().freeze();
        Some(Tunnel::stream(io, early))
    }
}

/// Facts about a request that its response needs.
struct ServedExchange {
    head_only: bool,
    version: Version,
    keep_alive: bool,
    /// True if the client has said that it sends no more. Not after a body, behind which old clients send a line end.
    is_last: bool,
}

enum After {
    Continue,
    Close,
    Tunnel(crate::TunnelStart),
}

fn gone(error: io::Error) -> Http1End {
    match error.kind() {
        io::ErrorKind::BrokenPipe
        | io::ErrorKind::ConnectionReset
        | io::ErrorKind::ConnectionAborted
        | io::ErrorKind::UnexpectedEof => Http1End::ClientGone,
        _ => Http1End::Io(error),
    }
}

/// Framing of a response; the flag is true if it has no content by definition (RFC 9112 §6.3).
fn answer_framing<B: Body>(
    exchange: &ServedExchange,
    status: StatusCode,
    headers: &Headers,
    body: &B,
) -> (Framing, bool) {
    if status.is_informational() || status == StatusCode::NO_CONTENT {
        return (Framing::None, true);
    }
    if exchange.head_only || status == StatusCode::NOT_MODIFIED {
        // The length that GET would have announced; no content is sent. An empty body does not count, because it is that of a
        // response to HEAD.
        let announced =
            head::declared_length(headers).or(body.size_hint().exact().filter(|length| *length > 0));
        return (announced.map_or(Framing::None, Framing::Length), true);
    }
    match body.size_hint().exact() {
        Some(length) => (Framing::Length(length), false),
        None if exchange.version == Version::HTTP_11 => (Framing::Chunked, false),
        None => (Framing::UntilClose, false),
    }
}

impl Http1Shared {
    /// Reads more of the next head.
    #[inline]
    fn poll_head(&self, cx: &mut Context<'_>, io: &mut Io, buffer: &mut BytesMut) -> Poll<io::Result<usize>> {
        if self.watched.get() && !io.may_be_readable() {
            return Poll::Pending;
        }
        self.spare.input.lend(buffer);
        let polled = poll_fill(cx, io, buffer, HEAD_READ);
        self.spare.input.take_back(buffer);
        // A read that only yields to other tasks leaves no waker.
        self.watched
            .set(polled.is_pending() && tokio::task::coop::has_budget_remaining());
        polled
    }

    /// True if the connection can be closed at once: unread bytes would cause a reset, and TLS has a last message to send.
    fn is_quiet(&self) -> bool {
        self.input.borrow().buffer.is_empty()
            && self
                .io
                .borrow_mut()
                .as_mut()
                .is_some_and(|io| io.is_plain_tcp() && io.idle_state() != IdleState::Readable)
    }

    fn poll_flush(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut output = self.output.borrow_mut();
        if output.is_empty() {
            return Poll::Ready(Ok(()));
        }
        match self.io.borrow_mut().as_mut() {
            Some(io) => output.poll_flush(cx, io),
            None => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }

    /// Watches for the end of the stream while no body is read from it. Early bytes of a next request are kept, up to the length
    /// of one read.
    fn poll_client_gone(&self, cx: &mut Context<'_>) -> Poll<Http1End> {
        let mut input = self.input.borrow_mut();
        if !input.decoder.is_done() || input.buffer.len() >= HEAD_READ {
            return Poll::Pending;
        }
        let mut io = self.io.borrow_mut();
        let Some(io) = io.as_mut() else {
            return Poll::Pending;
        };
        loop {
            match ready!(self.poll_head(cx, io, &mut input.buffer)) {
                Ok(0) => return Poll::Ready(Http1End::ClientGone),
                Ok(_) if input.buffer.len() >= HEAD_READ => return Poll::Pending,
                Ok(_) => {}
                Err(error) => return Poll::Ready(gone(error)),
            }
        }
    }

    fn interim(&self, status: StatusCode, headers: &Headers) {
        if self.answering.get() || !self.interim.get() {
            return;
        }
        let mut output = self.output.borrow_mut();
        if output.flat.len() < INTERIM_BYTES {
            encode::informational(&mut output.flat, status, headers);
        }
    }
}

/// Body of one request, read on demand.
#[derive(Debug)]
pub struct Http1RequestBody {
    shared: Rc<Http1Shared>,
}

impl Http1RequestBody {
    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let shared = &*self.shared;
        if !shared.continue_withheld.get() && shared.continue_owed.take() && !shared.answering.get() {
            encode::informational(
                &mut shared.output.borrow_mut().flat,
                StatusCode::CONTINUE,
                &Headers::new(),
            );
            if let Poll::Ready(Err(error)) = shared.poll_flush(cx) {
                return Poll::Ready(Some(Err(BodyError::Io(error))));
            }
        }
        let mut input = shared.input.borrow_mut();
        let input = &mut *input;
        let mut io = shared.io.borrow_mut();
        let Some(io) = io.as_mut() else {
            return Poll::Ready(Some(Err(BodyError::Truncated)));
        };
        let frame = match input.decoder.poll_frame(cx, io, &mut input.buffer) {
            Poll::Ready(frame) => frame,
            Poll::Pending => {
                // A client that waits for `100 Continue` rightly sends nothing.
                if !shared.continue_owed.get() && !std::mem::replace(&mut input.acknowledged, true) {
                    io.acknowledge();
                }
                return Poll::Pending;
            }
        };
        if let Some(Ok(_)) = frame {
            // The client has begun to send, so it no longer waits.
            shared.continue_owed.set(false);
        }
        input.failed = matches!(frame, Some(Err(_)));
        Poll::Ready(frame)
    }

    /// Takes content of a known length straight from the socket.
    pub(crate) fn splice(&mut self) -> Option<Spliced> {
        let input = &mut *self.shared.input.borrow_mut();
        let spliced = input
            .decoder
            .splice(self.shared.io.borrow().as_ref()?, &input.buffer)?;
        // The client has begun to send, so it no longer waits.
        self.shared.continue_owed.set(false);
        Some(spliced)
    }

    pub(crate) fn has_client_left(&self) -> bool {
        self.shared.io.borrow().as_ref().is_some_and(Io::has_peer_closed)
    }

    pub(crate) fn awaits_continue(&self) -> bool {
        self.shared.continue_owed.get()
    }

    pub(crate) fn withhold_continue(&self, withheld: bool) {
        self.shared.continue_withheld.set(withheld);
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        self.shared.input.borrow().decoder.is_done()
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        self.shared.input.borrow().decoder.size_hint()
    }
}

/// Sender of interim responses for one request.
#[derive(Debug, Clone)]
pub struct Http1Interim {
    shared: Rc<Http1Shared>,
}

impl Http1Interim {
    pub(crate) fn send(&self, status: StatusCode, headers: &Headers) {
        self.shared.interim(status, headers);
    }
}
