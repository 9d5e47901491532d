//! HTTP on the wire: the strict HTTP/1.1 codec and its connections, HTTP/2 on the h2 crate, and HTTP/3 on quinn.
//!
//! Client and endpoint connections use the same few types: an [`Inbound`] request with a [`RequestBody`] that is read on demand,
//! and a [`Reply`] whose body is pulled at the speed of the client. This module does not know routes or clusters. Nothing here is
//! `Send`: a connection stays on one worker.
//!
//! Invariant: at most one chunk per direction is held while the other side is slow.

pub mod base64_body;
pub mod http1;
pub mod http2;
pub mod http3;
mod linger;
mod parts;
mod streams;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod tunnel;
pub mod websocket;

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bellwether_core::Moment;
use bellwether_core::shed::{IDLE_ENOUGH, Overload, OverloadLevel};
pub use bellwether_net::splice::Spliced;
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode};
use http_body::{Body, Frame, SizeHint};

use bellwether_headers::Headers;
use bellwether_net::wheel::{Timer, Wheel};
pub use parts::{ExchangeError, OutgoingRequest, ReceivedHead, ReceivedRequest, ResponseParts};
pub use tunnel::Tunnel;

/// Reason why a body is incomplete.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// The peer closed or reset the connection inside the body.
    #[error("the connection ended inside the body")]
    Truncated,
    /// The transport failed.
    #[error("reading the body: {0}")]
    Io(#[from] io::Error),
    /// The framing or the trailers break the protocol.
    #[error("malformed body: {0}")]
    Malformed(&'static str),
    /// The peer reset the HTTP/2 stream.
    #[error("the stream was reset: {0}")]
    Reset(h2::Reason),
    /// The peer did not read the body for too long.
    #[error("nobody took the content")]
    Unread,
    /// The body is longer than its limit.
    #[error("the body is longer than allowed")]
    TooLarge,
    /// The body was cancelled by this proxy (deadline, shutdown).
    #[error("given up: {0}")]
    Abandoned(&'static str),
}

impl From<h2::Error> for BodyError {
    fn from(error: h2::Error) -> Self {
        if error.is_io() {
            return error.into_io().map_or(Self::Truncated, Self::Io);
        }
        Self::Reset(error.reason().unwrap_or(h2::Reason::INTERNAL_ERROR))
    }
}

/// Request as it arrived, with the parts of its connection that the response may need.
#[derive(Debug)]
pub struct Inbound {
    /// Head and body.
    pub request: Box<ReceivedRequest<RequestBody>>,
    /// Sender for interim responses.
    pub early: Early,
}

/// Body of a request.
#[derive(Debug, Default)]
pub enum RequestBody {
    /// No body.
    #[default]
    Empty,
    /// Held in memory (tests, replays, health checks).
    Full(Bytes),
    /// Read from an HTTP/1.1 connection.
    Http1(http1::server::Http1RequestBody),
    /// Read from an HTTP/2 stream.
    Http2(http2::server::Http2RequestBody),
    /// Read from an HTTP/3 stream.
    Http3(http3::Http3RequestBody),
    /// Decoded from another body.
    Base64(Box<base64_body::Base64Body>),
}

impl RequestBody {
    /// True if the client has closed its connection. An HTTP/1.1 connection does not notice that while the body is unread.
    pub fn has_client_left(&self) -> bool {
        match self {
            Self::Empty | Self::Full(_) | Self::Http2(_) | Self::Http3(_) => false,
            Self::Http1(body) => body.has_client_left(),
            Self::Base64(body) => body.text.has_client_left(),
        }
    }

    /// True if content that has not come for so long deserves another wait, because the client was sending other requests instead.
    pub fn renew_wait(&self, waited: Duration) -> bool {
        match self {
            Self::Empty | Self::Full(_) | Self::Http1(_) | Self::Http2(_) => false,
            Self::Http3(body) => body.renew_wait(waited),
            Self::Base64(body) => body.text.renew_wait(waited),
        }
    }

    /// True if the client waits for a `100 Continue` before it sends its content (RFC 9110 §10.1.1). Polling sends it, unless it
    /// is withheld.
    pub fn awaits_continue(&self) -> bool {
        match self {
            Self::Empty | Self::Full(_) => false,
            Self::Http1(body) => body.awaits_continue(),
            Self::Http2(body) => body.awaits_continue(),
            Self::Http3(body) => body.is_continue_owed,
            Self::Base64(body) => body.text.awaits_continue(),
        }
    }

    /// Controls whether polling may send the `100 Continue`. While it is withheld, polling only takes content that the client
    /// sends unasked.
    pub fn withhold_continue(&mut self, withheld: bool) {
        match self {
            Self::Empty | Self::Full(_) => {}
            Self::Http1(body) => body.withhold_continue(withheld),
            Self::Http2(body) => body.withhold_continue(withheld),
            Self::Http3(body) => body.is_continue_withheld = withheld,
            Self::Base64(body) => body.text.withhold_continue(withheld),
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self.get_mut() {
            Self::Empty => Poll::Ready(None),
            Self::Full(bytes) if bytes.is_empty() => Poll::Ready(None),
            Self::Full(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Self::Http1(body) => body.poll_frame(cx),
            Self::Http2(body) => body.poll_frame(cx),
            Self::Http3(body) => body.poll_frame(cx),
            Self::Base64(body) => body.poll_frame(cx),
        }
    }

    #[inline]
    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Full(bytes) => bytes.is_empty(),
            Self::Http1(body) => body.is_end_stream(),
            Self::Http2(body) => body.is_end_stream(),
            Self::Http3(body) => body.is_end_stream(),
            Self::Base64(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty => SizeHint::with_exact(0),
            Self::Full(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Http1(body) => body.size_hint(),
            Self::Http2(body) => body.size_hint(),
            Self::Http3(body) => body.size_hint(),
            Self::Base64(_) => SizeHint::default(),
        }
    }
}

/// Content of a message that is sent.
pub trait Content: Body<Data = Bytes, Error = BodyError> + Unpin {
    /// Called when the client is cut off because it has read nothing for [`Reply::idle`].
    fn unread(&mut self) {}

    /// Polled while the client has no room for more, so that its upload goes on. Ready if the message may take no longer; it has
    /// failed then.
    fn poll_overdue(&mut self, _: &mut Context<'_>) -> Poll<()> {
        Poll::Pending
    }

    /// Called when a response has been written whole. Returns the work that passes on the rest of its request, if that
    /// is still wanted. The connection discards what is left afterwards.
    fn take_upload(&mut self) -> Option<LocalFuture<()>> {
        None
    }

    /// Takes the next bytes without copying them, if that is possible right now. Otherwise the caller polls for a frame.
    fn splice(&mut self) -> Option<Spliced> {
        None
    }
}

impl Content for RequestBody {
    fn splice(&mut self) -> Option<Spliced> {
        match self {
            Self::Http1(body) => body.splice(),
            Self::Empty | Self::Full(_) | Self::Http2(_) | Self::Http3(_) | Self::Base64(_) => None,
        }
    }
}

/// Notices a client that does not read its response, by the number of bytes that its connection has accepted.
#[derive(Debug, Default)]
struct Stall(Option<(Timer, u64)>);

impl Stall {
    /// Ready when `written` has not changed for `idle`.
    fn poll(&mut self, cx: &mut Context<'_>, wheel: &Wheel, idle: Duration, written: u64) -> Poll<()> {
        let (timer, seen) = self.0.get_or_insert_with(|| (wheel.timer(), u64::MAX));
        if *seen != written {
            *seen = written;
            timer.set(wheel.now().plus(idle));
        }
        timer.poll_expired(cx)
    }
}

/// Sends interim (1xx) responses ahead of the final one (RFC 9110 §15.2).
#[derive(Debug, Clone, Default)]
pub enum Early {
    /// The client does not support interim responses (HTTP/1.0, tests).
    #[default]
    None,
    /// Written to the HTTP/1.1 connection.
    Http1(http1::server::Http1Interim),
    /// Sent as a HEADERS frame of the stream.
    Http2(http2::server::Http2Interim),
    /// The same for HTTP/3.
    Http3(http3::Http3Interim),
}

impl Early {
    /// Forwards one interim response. Errors are ignored here, because the connection reports them.
    pub fn send(&self, status: StatusCode, headers: &Headers) {
        match self {
            Self::None => {}
            Self::Http1(interim) => interim.send(status, headers),
            Self::Http2(interim) => interim.send(status, headers),
            Self::Http3(interim) => interim.send(status, headers),
        }
    }
}

/// Final response.
pub struct Reply<B> {
    /// Status and fields; framing and connection management are written by the connection.
    pub head: ResponseParts,
    /// The content.
    pub body: B,
    /// For an accepted upgrade: the function that runs on the raw stream after the head is sent.
    pub tunnel: Option<TunnelStart>,
    /// Time limit for a client that does not read the response.
    pub idle: Option<Duration>,
}

/// True if the service has made this response the last of its connection.
fn says_close(headers: &bellwether_headers::Headers) -> bool {
    let mut fields = headers.of_kind(bellwether_headers::HeaderFlags::CONNECTION);
    fields
        .next()
        .is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"close"))
}

/// Runs a tunnel after the switch of protocols.
pub type TunnelStart = Box<dyn FnOnce(Tunnel) -> LocalFuture<()>>;

/// Boxed future that stays on one worker.
pub type LocalFuture<T> = Pin<Box<dyn Future<Output = T>>>;

impl<B> std::fmt::Debug for Reply<B> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reply")
            .field("head", &self.head)
            .field("tunnel", &self.tunnel.is_some())
            .finish()
    }
}

impl<B> From<Response<B>> for Reply<B> {
    fn from(response: Response<B>) -> Self {
        let (head, body) = response.into_parts();
        Self {
            head: head.into(),
            body,
            tunnel: None,
            idle: None,
        }
    }
}

/// Reason why the bytes of a connection are not a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// The head violates the grammar or a limit.
    Head(http1::head::HeadError),
    /// The head did not arrive in time.
    HeadTimeout,
    /// The request violates a rule of HTTP/3 that HTTP/1.1 does not have.
    Malformed(http3::Malformed),
}

impl Refusal {
    /// Word for the response and the log.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Head(error) => error.name(),
            Self::HeadTimeout => "head_timeout",
            Self::Malformed(rule) => rule.name(),
        }
    }
}

/// Handler for the requests of a connection.
pub trait Service: 'static {
    /// Body of the responses.
    type Body: Content + 'static;

    /// Responds to one request. Dropping the future cancels it. The future is boxed by the service, so that its code exists
    /// once instead of in every crate that polls it.
    fn call(&self, inbound: Inbound) -> LocalFuture<Reply<Self::Body>>;

    /// Creates the error response for bytes that are not a request; the connection closes afterwards.
    fn refuse(&self, refusal: Refusal) -> Response<Bytes>;

    /// True if the peer is a trusted proxy, so that many clients share the connection.
    fn is_shared(&self) -> bool {
        false
    }

    /// True if the peer is a trusted proxy, a sidecar, or the application of this one.
    fn is_trusted(&self) -> bool {
        false
    }

    /// True if an HTTP/2 connection ends as soon as a drain is announced, because its service is about to stop.
    fn leaves_when_announced(&self) -> bool {
        false
    }

    /// True if the first response of an HTTP/1.1 connection says for how long the connection may be idle.
    fn announces_keep_alive(&self) -> bool {
        false
    }

    /// Called every few seconds while an HTTP/2 connection has as many streams as its limit allows.
    fn report_stream_limit(&self, _limit: u32) {}

    /// True if the service decides about a path with a backslash, which HTTP/1.1 otherwise refuses as malformed.
    fn takes_backslashes(&self) -> bool {
        false
    }
}

/// Creates a box with its content in place. `Box::new` builds the content on the stack and copies it, 4 KiB for the future of a
/// request; this avoids the copy where `make` can be inlined.
#[inline(always)]
pub fn boxed<T>(make: impl FnOnce() -> T) -> Box<T> {
    let place = Box::new_uninit();
    Box::write(place, make())
}

/// Timers, clock and overload state of a worker, shared by its connections.
#[derive(Debug, Clone)]
pub struct Toolbox {
    /// Timers and clock.
    pub wheel: Wheel,
    /// Value of the `date` field, formatted once a second.
    pub date: Rc<DateCache>,
    /// Overload state of the process.
    pub overload: Arc<Overload>,
    spare: Rc<http1::spare::SpareBuffers>,
}

impl Toolbox {
    /// Creates the tools of a worker.
    pub fn new(wheel: Wheel, overload: Arc<Overload>) -> Self {
        Self {
            wheel,
            date: Rc::default(),
            spare: Rc::default(),
            overload,
        }
    }

    /// Present overload level for requests, by memory and lag.
    #[inline]
    pub fn level(&self) -> OverloadLevel {
        self.overload.danger().level
    }

    /// Present overload level for what holds or opens connections, by descriptors too.
    #[inline]
    pub fn connection_level(&self) -> OverloadLevel {
        self.overload.danger().connection_level
    }
}

/// Value of the `date` field (RFC 9110 §6.6.1), formatted at most once a second.
#[derive(Debug)]
pub struct DateCache {
    second: Cell<u64>,
    value: RefCell<HeaderValue>,
}

impl Default for DateCache {
    fn default() -> Self {
        Self {
            second: Cell::new(0),
            value: RefCell::new(HeaderValue::from_static("")),
        }
    }
}

impl DateCache {
    /// Present value; formatted again when `now` is in another second than the last call.
    pub(crate) fn get(&self, now: Moment) -> HeaderValue {
        let second = now.as_nanos() / 1_000_000_000 + 1;
        if self.second.replace(second) != second {
            let text = httpdate::fmt_http_date(std::time::SystemTime::now());
            if let Ok(value) = HeaderValue::try_from(text) {
                *self.value.borrow_mut() = value;
            }
        }
        self.value.borrow().clone()
    }
}

/// Signal to the connections of a listener on one worker that they should end.
///
/// HTTP/1.1 can only end in good order after a response with `connection: close`, so its responses have it from the announcement
/// on, before anything is closed. HTTP/2 can announce the end at any time (GOAWAY), and does so when draining begins.
///
/// Single idle connections can be told to end too, to free their descriptors ([`Drain::evict_idle`]).
#[derive(Debug, Default)]
pub struct Drain {
    stage: Cell<DrainStage>,
    members: RefCell<DrainWakers>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum DrainStage {
    #[default]
    Serving,
    /// Connections go on, but each response says that it is the last of its connection.
    Announced,
    /// Connections end after their current requests.
    Ending,
}

#[derive(Debug, Default)]
struct DrainWakers {
    slots: Vec<DrainSlot>,
    free: Vec<usize>,
}

#[derive(Debug, Default)]
struct DrainSlot {
    waker: Option<Waker>,
    usage: ConnectionUsage,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum ConnectionUsage {
    #[default]
    Busy,
    IdleSince(Moment),
    /// Told to end, but still open.
    Evicted,
}

impl Drain {
    /// True if connections should end after their current requests.
    pub fn is_draining(&self) -> bool {
        self.stage.get() == DrainStage::Ending
    }

    /// True from [`Self::announce`] on.
    pub fn is_announced(&self) -> bool {
        self.stage.get() != DrainStage::Serving
    }

    /// Number of connections that have joined and not ended.
    pub fn members(&self) -> usize {
        let members = self.members.borrow();
        members.slots.len() - members.free.len()
    }

    /// Makes every HTTP/1.1 response the last one of its connection. Idle connections stay open.
    pub fn announce(&self) {
        if !self.is_draining() {
            self.stage.set(DrainStage::Announced);
        }
    }

    /// Reverts [`Self::announce`].
    pub fn retract(&self) {
        if !self.is_draining() {
            self.stage.set(DrainStage::Serving);
        }
    }

    /// Starts draining and wakes every waiting connection.
    pub fn begin(&self) {
        self.stage.set(DrainStage::Ending);
        let slots = &mut self.members.borrow_mut().slots;
        for waker in slots.iter_mut().filter_map(|slot| slot.waker.take()) {
            waker.wake();
        }
    }

    /// Tells up to `count` connections of these listeners to end, those that have been idle longest. Connections that were
    /// told before and are still closing count too.
    pub fn evict_idle(listeners: &[&Self], mut count: usize, now: Moment) {
        let mut idle = Vec::new();
        for listener in listeners {
            for (key, slot) in listener.members.borrow().slots.iter().enumerate() {
                match slot.usage {
                    ConnectionUsage::IdleSince(since) if now.since(since) >= IDLE_ENOUGH => {
                        idle.push((since, listener, key));
                    }
                    ConnectionUsage::Evicted => count = count.saturating_sub(1),
                    ConnectionUsage::IdleSince(_) | ConnectionUsage::Busy => {}
                }
            }
        }
        if count < idle.len() {
            idle.select_nth_unstable_by_key(count, |(since, ..)| *since);
            idle.truncate(count);
        }
        for (_, listener, key) in idle {
            let slot = &mut listener.members.borrow_mut().slots[key];
            slot.usage = ConnectionUsage::Evicted;
            if let Some(waker) = &slot.waker {
                waker.wake_by_ref();
            }
        }
    }

    /// Adds a connection to the drain until the returned guard is dropped.
    pub fn join(self: &Rc<Self>) -> DrainMember {
        let mut members = self.members.borrow_mut();
        let key = members.free.pop().unwrap_or_else(|| {
            members.slots.push(DrainSlot::default());
            members.slots.len() - 1
        });
        drop(members);
        DrainMember {
            drain: Rc::clone(self),
            key,
            registered: Cell::new(false),
        }
    }
}

/// Membership of one connection in a [`Drain`].
#[derive(Debug)]
pub struct DrainMember {
    drain: Rc<Drain>,
    key: usize,
    registered: Cell<bool>,
}

impl DrainMember {
    /// True if this connection should end; otherwise the task is woken when that changes. Only the first waker of a task is
    /// stored.
    #[inline]
    pub fn poll_draining(&self, cx: &Context<'_>) -> bool {
        if self.drain.is_draining() {
            return true;
        }
        if !self.registered.get() {
            self.register(cx);
        }
        false
    }

    #[cold]
    fn register(&self, cx: &Context<'_>) {
        self.registered.set(true);
        self.drain.members.borrow_mut().slots[self.key].waker = Some(cx.waker().clone());
    }

    /// Reports that the connection has had no request since then, and returns true if it should end to free its descriptor.
    /// The task that has called [`Self::poll_draining`] is woken for that.
    pub fn is_evicted(&self, idle_since: Moment) -> bool {
        let usage = &mut self.drain.members.borrow_mut().slots[self.key].usage;
        if *usage == ConnectionUsage::Evicted {
            return true;
        }
        *usage = ConnectionUsage::IdleSince(idle_since);
        false
    }

    /// Reports that the connection has a request again.
    pub(crate) fn mark_busy(&self) {
        self.drain.members.borrow_mut().slots[self.key].usage = ConnectionUsage::Busy;
    }

    /// True if the next response should be the last one of its connection, for protocols that cannot announce the end in another
    /// way.
    pub(crate) fn is_leaving(&self) -> bool {
        self.drain.is_announced()
    }
}

impl Drop for DrainMember {
    fn drop(&mut self) {
        let mut members = self.drain.members.borrow_mut();
        members.slots[self.key] = DrainSlot::default();
        members.free.push(self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_connections_that_have_been_idle_longest_are_evicted_and_no_others() {
        let at = |millis| Moment::ZERO.plus(Duration::from_millis(millis));
        let (web, api) = (Rc::<Drain>::default(), Rc::<Drain>::default());
        let idle = [
            (web.join(), 300),
            (api.join(), 100),
            (web.join(), 200),
            (api.join(), 900),
        ];
        let evicted = || {
            idle.each_ref()
                .map(|(member, since)| member.is_evicted(at(*since)))
        };
        assert_eq!(evicted(), [false; 4]);
        let busy = web.join();
        busy.is_evicted(at(0));
        busy.mark_busy();
        for _ in 0..2 {
            Drain::evict_idle(&[&web, &api], 2, at(1000));
            assert_eq!(evicted(), [false, true, true, false]);
        }
        Drain::evict_idle(&[&web, &api], 100, at(1000));
        assert_eq!(evicted(), [true, true, true, false]);
        assert!(!busy.is_evicted(at(1000)));
    }
}
