//! HTTP/2 connection of a client.
//!
//! The connection task drives frames. Each request is a task of its own on the same worker; it ends with its response or with the
//! client's reset. Draining sends GOAWAY and finishes the running requests.
//!
//! A flood of resets (see `streams`) or of frames without requests (see `meter`) ends the connection with ENHANCE_YOUR_CALM.
//!
//! A response may end before its request does. What the service does not take is read and dropped as in HTTP/1.1, because some
//! clients lose a response that a reset follows at once, although RFC 9113 §8.1 allows that.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bellwether_core::{Moment, Prng};
use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::uri::PathAndQuery;
use http::{Method, Request, Response, StatusCode, Uri, header};
use http_body::{Frame, SizeHint};

use super::batch::Batch;
use super::inflow::{Inflow, UNBOUNDED};
use super::link::{Link, Peer};
use super::meter::{FRAMES_PER_REQUEST, Meter, Metered};
use super::raw_target::RawTargets;
use super::{LARGEST_WINDOW, PumpError, RecvBody, SHARED_SMALL_FRAMES, SendPump, StreamTunnel};
use crate::streams::{GOAWAY_GRACE, Streams, expects_continue, has_too_many, is_from_browser};
use crate::{
    BodyError, Content, Drain, DrainMember, Early, Inbound, ReceivedRequest, Reply, RequestBody, Service,
    Stall, Toolbox, Tunnel, boxed, linger,
};
use bellwether_headers::Headers;
use bellwether_net::Io;
use bellwether_net::wheel::{TICK, Timer};

/// Limits and timeouts of a listener's HTTP/2 connections.
#[derive(Debug, Clone)]
pub struct Http2Settings {
    /// Greatest number of concurrent streams.
    pub max_streams: u32,
    /// Greatest size of a header list, as HPACK counts it (RFC 9113 §10.5.1).
    pub header_list: u32,
    /// Greatest number of fields in a head.
    pub headers: usize,
    /// Time limit for the preface, and for each head from its first byte to its last.
    pub head: Duration,
    /// Time after which a connection without streams is closed.
    pub keep_alive: Duration,
    /// Age at which a connection ends after its current streams; jittered by a tenth.
    pub max_age: Option<Duration>,
    /// Number of requests after which a connection ends.
    pub max_requests: Option<u32>,
    /// Number of early resets in [`RESET_WINDOW`] that are always allowed. Also the number of streams that may be reset for the
    /// client's protocol errors, over the life of a connection (CVE-2025-8671).
    pub max_resets: Option<u32>,
}

/// Greatest number of bytes buffered per stream for a client that does not read.
const SEND_BUFFER: usize = 64 * 1024;
/// First window of an upload.
const STREAM_WINDOW: u32 = 256 * 1024;
/// First window of a connection for each stream that it may have, within [`CONNECTION_WINDOWS`]. It grows with the uploads.
const WINDOW_PER_STREAM: u32 = 8 * 1024;
const CONNECTION_WINDOWS: (u32, u32) = (1 << 20, 64 << 20);

/// Time over which early resets are counted.
pub(crate) const RESET_WINDOW: Duration = Duration::from_secs(10);
/// Greatest bookkeeping cost of small DATA frames that `inflow` has not taken yet, or that belong to no request any more.
const SMALL_FRAMES: usize = 2 * 1024 * 1024;

/// Time after which a connection that has all its streams in use is reported, and the interval of further reports.
const FULL_FOR: Duration = Duration::from_secs(3);

/// Result of a connection.
#[derive(Debug)]
pub enum Http2End {
    /// In good order.
    Cleanly,
    /// The preface or a head did not come in time.
    HeadTimeout,
    /// Too many streams were opened only to be reset, or too many frames had no use.
    ResetFlood,
    /// The client violated the protocol, or the connection was cut.
    Failed(h2::Error),
}

/// Serves one connection until it ends.
pub async fn serve<S: Service>(
    io: Io,
    service: Rc<S>,
    settings: Arc<Http2Settings>,
    tools: Toolbox,
    drain: &Rc<Drain>,
    rng: &mut Prng,
) -> Http2End {
    let wheel = tools.wheel.clone();
    let timer = wheel.timer();
    let now = wheel.now();
    timer.set(now.plus(settings.head));
    let meter = Rc::new(Meter::new(wheel, RawTargets::new(io.is_unix())));
    let inflow = Inflow::new(STREAM_WINDOW, settings.header_list, Arc::clone(&tools.overload));
    inflow.attach().await;
    let link = Link::new(io, Peer::Client, inflow);
    let io = Metered::new(link.io(), Rc::clone(&meter));
    let small_frames = if service.is_trusted() {
        SHARED_SMALL_FRAMES
    } else {
        SMALL_FRAMES
    };
    let connection = match handshake(io, &link.batch, &settings, small_frames, &timer).await {
        Ok(connection) => connection,
        Err(ended) => return ended,
    };
    let window = first_window(&settings);
    let room = window / STREAM_WINDOW;
    let shared = Streams::new(tools, settings, service.is_shared(), room, now, rng);
    timer.set(shared.first_look());
    let mut served = ServedConnection {
        connection,
        link,
        room: window,
        window,
        meter,
        shared: Rc::new(shared),
        service,
        timer,
        requests: 0,
        course: Course::Serving,
        late: Late::default(),
        full: None,
    };
    let member = drain.join();
    poll_fn(move |cx| served.poll(cx, &member)).await
}

fn first_window(settings: &Http2Settings) -> u32 {
    (settings.max_streams.saturating_mul(WINDOW_PER_STREAM)).clamp(CONNECTION_WINDOWS.0, CONNECTION_WINDOWS.1)
}

/// Reads the preface and exchanges settings.
async fn handshake(
    io: Metered,
    batch: &Batch,
    settings: &Http2Settings,
    small_frames: usize,
    timer: &Timer,
) -> Result<h2::server::Connection<Metered, Bytes>, Http2End> {
    // A client may cancel all its streams and their successors before a busy worker has seen one. Their heads are in memory until then.
    let unseen_resets = (settings.max_streams as usize * 2).max(20);
    let mut builder = h2::server::Builder::new();
    builder
        .max_concurrent_streams(settings.max_streams)
        .max_header_list_size(settings.header_list)
        .max_send_buffer_size(SEND_BUFFER)
        .initial_window_size(UNBOUNDED)
        .initial_connection_window_size(first_window(settings))
        .max_pending_accept_reset_streams(unseen_resets)
        .max_local_error_reset_streams(settings.max_resets.map(|most| most as usize))
        .data_frame_budget(small_frames)
        .enable_connect_protocol();
    let mut handshake = std::pin::pin!(builder.handshake::<_, Bytes>(io));
    let connection = poll_fn(|cx| {
        loop {
            if let Poll::Ready(result) = handshake.as_mut().poll(cx) {
                return Poll::Ready(Some(result));
            }
            // After a failed flush the next read returns the error.
            if batch.poll_flush(cx) != Poll::Ready(false) {
                break;
            }
        }
        timer.poll_expired(cx).map(|()| None)
    });
    match connection.await {
        None => Err(Http2End::HeadTimeout),
        Some(connection) => connection.map_err(Http2End::Failed),
    }
}

/// A connection after the handshake.
struct ServedConnection<S> {
    connection: h2::server::Connection<Metered, Bytes>,
    link: Rc<Link>,
    /// Bytes for the first windows of uploads.
    room: u32,
    /// Window of the connection: that, and what they have grown by.
    window: u32,
    meter: Rc<Meter>,
    shared: Rc<Streams>,
    service: Rc<S>,
    timer: Timer,
    requests: u32,
    course: Course,
    late: Late,
    /// Runs from the time at which the limit of streams was reached.
    full: Option<Timer>,
}

impl<S: Service> ServedConnection<S> {
    fn poll(&mut self, cx: &mut Context<'_>, member: &DrainMember) -> Poll<Http2End> {
        loop {
            match self.connection.poll_accept(cx) {
                Poll::Ready(Some(Ok((request, respond)))) => {
                    member.mark_busy();
                    self.accept(request, respond);
                    continue;
                }
                Poll::Ready(Some(Err(error))) => return Poll::Ready(self.failed(error)),
                Poll::Ready(None) => return Poll::Ready(self.course.ended()),
                Poll::Pending => {}
            }
            let shared = &*self.shared;
            shared.wake_later(cx);
            // Only while content comes, so that the memory is seen that the last growth has cost.
            if self.meter.bulk.get() >= u64::from(STREAM_WINDOW / 2)
                && let Some(uploads) = shared.poll_room(cx)
            {
                self.meter.bulk.set(0);
                self.room = uploads.saturating_mul(STREAM_WINDOW);
            }
            let window = self.room.saturating_add(self.link.inflow.growth());
            if std::mem::replace(&mut self.window, window) != window {
                self.connection.set_target_window_size(window.min(LARGEST_WINDOW));
                continue;
            }
            let flooded = shared.flooded.get() || self.meter.exhausted();
            let slow = self.late.is_late(cx, &self.meter, shared);
            if (flooded || slow) && !matches!(self.course, Course::Thrown { .. }) {
                self.connection.abrupt_shutdown(Reason::ENHANCE_YOUR_CALM);
                self.course = Course::Thrown { slow };
                self.timer.set(shared.tools.wheel.now().plus(GOAWAY_GRACE));
                continue;
            }
            // At the critical level clients are disconnected, because their connections hold the resources that the process is
            // short of.
            let leaves = member.poll_draining(cx)
                || (member.is_leaving() && self.requests > 0 && self.service.leaves_when_announced())
                || shared.is_told_to_leave.get()
                || shared.tools.level().resets_streams()
                || (shared.active.get() == 0 && member.is_evicted(shared.idle_since.get()));
            if matches!(self.course, Course::Serving) && leaves {
                self.leave(self.shared.tools.wheel.now());
                continue;
            }
            if self.timer.poll_expired(cx).is_ready() {
                if let Some(ended) = self.timed_out() {
                    return Poll::Ready(ended);
                }
                continue;
            }
            self.report_if_full(cx);
            match self.link.poll_flush(cx) {
                // After a failed flush the next read returns the error.
                Poll::Ready(false) => continue,
                Poll::Ready(true) if self.shared.active.get() == 0 => self.link.batch.shrink(),
                Poll::Ready(true) | Poll::Pending => {}
            }
            return Poll::Pending;
        }
    }

    /// Clients wait at the limit of streams without a word, so no request shows it.
    fn report_if_full(&mut self, cx: &mut Context<'_>) {
        let shared = &*self.shared;
        while let Some(timer) = &self.full
            && timer.poll_expired(cx).is_ready()
        {
            if shared.active.get() < shared.settings.max_streams {
                self.full = None;
            } else {
                self.service.report_stream_limit(shared.settings.max_streams);
                timer.set(shared.tools.wheel.now().plus(FULL_FOR));
            }
        }
    }

    /// Starts the task of a request.
    fn accept(&mut self, request: Request<RecvStream>, mut respond: SendResponse<Bytes>) {
        let shared = &*self.shared;
        let now = shared.tools.wheel.now();
        if matches!(self.course, Course::Leaving { until } if now >= until) {
            // The client has had its GOAWAY for a while; it can safely repeat this request on another connection.
            respond.send_reset(Reason::REFUSED_STREAM);
            return;
        }
        self.requests = self.requests.saturating_add(1);
        self.meter.earn(FRAMES_PER_REQUEST);
        shared.stream_opened(now);
        if shared.active.get() >= shared.settings.max_streams && self.full.is_none() {
            self.full
                .insert(shared.tools.wheel.timer())
                .set(now.plus(FULL_FOR));
        }
        let is_last = self.requests >= shared.settings.max_requests.unwrap_or(u32::MAX);
        let is_upload = !request.body().is_end_stream();
        if is_upload {
            shared.upload_began();
        }
        let task = ServedStream {
            shared: Rc::clone(&self.shared),
            batch: Rc::clone(&self.link.batch),
            service: Rc::clone(&self.service),
            opened: now,
            is_upload,
        };
        // Converted first and boxed, because spawning moves the future more than once.
        let respond = Rc::new(Responder {
            send: RefCell::new(respond),
            unread: Cell::new(None),
        });
        let (mut request, tunnel_half) = received(request, &respond, is_upload, &self.link.inflow);
        let stand_in = || request.uri.path_and_query().map(PathAndQuery::as_str);
        if let Some(path) = self.meter.targets.borrow_mut().original(stand_in) {
            restore_target(&mut request, &path);
        }
        tokio::task::spawn_local(Box::into_pin(boxed(|| task.run(request, respond, tunnel_half))));
        if is_last && matches!(self.course, Course::Serving) {
            self.leave(now);
        }
    }

    fn failed(&self, error: h2::Error) -> Http2End {
        // If there are no streams, nothing is lost however the client ends the connection.
        let clean = error.is_io() && self.shared.active.get() == 0;
        if error.reason() == Some(Reason::ENHANCE_YOUR_CALM) && !error.is_remote() {
            Http2End::ResetFlood
        } else if clean {
            Http2End::Cleanly
        } else {
            Http2End::Failed(error)
        }
    }

    /// Sends GOAWAY, and sets the timer that checks whether the client has closed the connection.
    fn leave(&mut self, now: Moment) {
        self.connection.graceful_shutdown();
        let until = now.plus(GOAWAY_GRACE);
        self.timer.set(until);
        self.course = Course::Leaving { until };
    }

    /// Handles the timer: returns the result if the connection is over, and sets the timer again otherwise.
    fn timed_out(&mut self) -> Option<Http2End> {
        let now = self.shared.tools.wheel.now();
        let idle_since = self.shared.idle_since.get();
        let idle = self.shared.active.get() == 0;
        match self.course {
            // The client did not even read the GOAWAY.
            Course::Thrown { .. } => return Some(self.course.ended()),
            Course::Leaving { .. } if idle && now >= idle_since.plus(GOAWAY_GRACE) => {
                return Some(Http2End::Cleanly);
            }
            Course::Leaving { .. } => self.timer.set(now.plus(GOAWAY_GRACE)),
            Course::Serving => match self.shared.next_look(now) {
                Some(next) => self.timer.set(next),
                None => self.leave(now),
            },
        }
        None
    }
}

/// Deadline of an incomplete header block. No timer is set for one that arrives in a single read.
#[derive(Default)]
struct Late {
    awaited: Option<(u32, Timer)>,
}

impl Late {
    fn is_late(&mut self, cx: &mut Context<'_>, meter: &Meter, shared: &Streams) -> bool {
        let Some(head) = meter.unfinished_head() else {
            self.awaited = None;
            return false;
        };
        let wheel = &shared.tools.wheel;
        let (awaited, timer) = self
            .awaited
            .get_or_insert_with(|| (head.wrapping_sub(1), wheel.timer()));
        if *awaited != head {
            *awaited = head;
            timer.set(wheel.now().plus(shared.settings.head));
        }
        timer.poll_expired(cx).is_ready()
    }
}

/// Stage of a connection.
#[derive(Debug, Clone, Copy)]
enum Course {
    /// Accepting requests.
    Serving,
    /// GOAWAY was sent; new streams are accepted until `until`, because they may have been under way.
    Leaving { until: Moment },
    /// Ended with an error, for a flood or for a head that did not arrive in time (`slow`).
    Thrown { slow: bool },
}

impl Course {
    /// Result of a connection that ends at this stage.
    fn ended(self) -> Http2End {
        match self {
            Self::Serving | Self::Leaving { .. } => Http2End::Cleanly,
            Self::Thrown { slow: true } => Http2End::HeadTimeout,
            Self::Thrown { slow: false } => Http2End::ResetFlood,
        }
    }
}

/// A request on its own task.
struct ServedStream<S> {
    shared: Rc<Streams>,
    batch: Rc<Batch>,
    service: Rc<S>,
    opened: Moment,
    /// True if the head has not ended the request.
    is_upload: bool,
}

impl<S: Service> ServedStream<S> {
    async fn run(
        self,
        request: Box<ReceivedRequest<RequestBody>>,
        respond: Rc<Responder>,
        tunnel_half: Option<Box<RecvBody>>,
    ) {
        // A stream that was reset before this task ran costs nothing further, in particular no upstream request.
        let reset = poll_fn(|cx| Poll::Ready(respond.send.borrow_mut().poll_reset(cx).is_ready())).await;
        if reset {
            self.shared.reset_unanswered(self.opened);
            return;
        }
        let head_only = request.method == Method::HEAD;
        let is_call = self.is_upload && linger::is_call(&request.headers);
        if has_too_many(&request.headers, self.shared.settings.headers) {
            let refusal = crate::Refusal::Head(crate::http1::head::HeadError::TooManyHeaders);
            let (head, content) = self.service.refuse(refusal).into_parts();
            let reply = Reply {
                head: head.into(),
                body: RequestBody::Full(content),
                tunnel: None,
                idle: None,
            };
            drop(request);
            Box::pin(self.answer(&respond.send, reply, None, head_only, is_call)).await;
            if let Some(rest) = respond.unread.take() {
                Box::pin(self.discard(rest, is_call)).await;
            }
            return;
        }
        let inbound = Inbound {
            request,
            early: Early::Http2(Http2Interim {
                respond: Rc::clone(&respond),
            }),
        };
        let mut call = self.service.call(inbound);
        let reply = poll_fn(|cx| {
            if let Poll::Ready(reply) = call.as_mut().poll(cx) {
                return Poll::Ready(Some(reply));
            }
            respond.send.borrow_mut().poll_reset(cx).map(|_| None)
        })
        .await;
        drop(call);
        let Some(reply) = reply else {
            self.shared.reset_unanswered(self.opened);
            return;
        };
        self.answer(&respond.send, reply, tunnel_half, head_only, is_call)
            .await;
        if let Some(rest) = respond.unread.take() {
            Box::pin(self.discard(rest, is_call)).await;
        }
    }

    /// Reads the rest of an upload whose response is complete. If that takes too long, dropping the stream resets it with NO_ERROR.
    async fn discard(&self, mut rest: Box<RecvBody>, is_call: bool) {
        linger::discard(&self.shared.tools, is_call, |cx| rest.poll_frame(cx)).await;
    }

    async fn answer<B>(
        &self,
        respond: &RefCell<SendResponse<Bytes>>,
        reply: Reply<B>,
        tunnel_half: Option<Box<RecvBody>>,
        head_only: bool,
        is_call: bool,
    ) where
        B: Content,
    {
        let Reply {
            mut head,
            mut body,
            tunnel,
            idle,
        } = reply;
        let bodiless = self
            .shared
            .complete_head(&mut head, &body, tunnel.is_some(), head_only);
        let Ok(mut stream) = respond.borrow_mut().send_response(head.with_body(()), bodiless) else {
            // The reset of an upload fails its body, so a reply is ready before the reset is seen.
            return self.shared.reset_unanswered(self.opened);
        };
        let may_upload = self.is_upload && !is_call;
        if bodiless {
            if may_upload && let Some(upload) = body.take_upload() {
                until_reset(upload, &mut stream).await;
            }
            return;
        }
        if let (Some(start), Some(recv)) = (tunnel, tunnel_half) {
            start(Tunnel::Http2(Box::new(StreamTunnel::new(stream, *recv, None)))).await;
            return;
        }
        let mut pump = SendPump::new(stream, body);
        let mut stall = Stall::default();
        let result = poll_fn(|cx| match pump.poll(cx) {
            Poll::Ready(result) => Poll::Ready(result),
            Poll::Pending if pump.shut && pump.body.poll_overdue(cx).is_ready() => {
                Poll::Ready(Err(PumpError::Body(BodyError::Unread)))
            }
            Poll::Pending => {
                // While the window is full, nothing else notices that the client has stopped reading.
                let Some(idle) = idle.filter(|_| pump.shut) else {
                    stall = Stall::default();
                    return Poll::Pending;
                };
                let stalled = stall.poll(cx, &self.shared.tools.wheel, idle, pump.out.sent);
                stalled.map(|()| {
                    pump.body.unread();
                    Err(PumpError::Body(BodyError::Unread))
                })
            }
        })
        .await;
        match result {
            Ok(()) if may_upload => {
                if let Some(upload) = pump.body.take_upload() {
                    until_reset(upload, &mut pump.out.stream).await;
                }
            }
            Ok(()) | Err(PumpError::Reset | PumpError::Connection) => {}
            Err(PumpError::Body(error)) => {
                if !matches!(error, BodyError::Unread) {
                    Box::pin(self.delay_reset(&mut pump.out.stream)).await;
                }
                // Not CANCEL, which would look like the client's own decision.
                pump.out.stream.send_reset(Reason::INTERNAL_ERROR);
            }
        }
    }

    /// Lets the connection write the beginning of a broken response, which its reset would discard. Firefox repeats even a POST
    /// that is reset before its head.
    async fn delay_reset(&self, stream: &mut SendStream<Bytes>) {
        const AT_MOST: Duration = Duration::from_secs(10);
        let tools = &self.shared.tools;
        let until = tools.wheel.now().plus(AT_MOST);
        let mut pause = TICK;
        loop {
            tokio::select! {
                biased;
                _ = poll_fn(|cx| stream.poll_reset(cx)) => return,
                () = tools.wheel.sleep_until(until.min(tools.wheel.now().plus(pause))) => pause *= 2,
            }
            if !self.batch.is_full() || tools.wheel.now() >= until || tools.level().resets_streams() {
                return;
            }
        }
    }
}

/// Work that outlasted its stream would escape the limit on streams.
fn until_reset(mut work: crate::LocalFuture<()>, stream: &mut SendStream<Bytes>) -> impl Future<Output = ()> {
    poll_fn(move |cx| match work.as_mut().poll(cx) {
        Poll::Pending => stream.poll_reset(cx).map(drop),
        done @ Poll::Ready(()) => done,
    })
}

/// Converts a request of the h2 crate. The stream of an extended CONNECT is no body but half of a tunnel, and is returned apart.
fn received(
    request: Request<RecvStream>,
    respond: &Rc<Responder>,
    is_upload: bool,
    inflow: &Arc<Inflow>,
) -> (Box<ReceivedRequest<RequestBody>>, Option<Box<RecvBody>>) {
    let (parts, recv) = request.into_parts();
    let mut request: Box<ReceivedRequest<_>> =
        boxed(|| Request::from_parts(parts, RequestBody::Empty).into());
    if request.protocol.is_some() {
        return (
            request,
            Some(Box::new(RecvBody::new(recv, &Headers::new(), inflow))),
        );
    }
    if is_upload {
        let headers = &request.headers;
        let body = RecvBody::new(recv, headers, inflow);
        request.body = RequestBody::Http2(Http2RequestBody {
            is_from_browser: body.left.is_some() && is_from_browser(headers),
            body: Some(body),
            respond: Rc::clone(respond),
            is_continue_owed: expects_continue(headers),
            is_continue_withheld: false,
        });
    }
    (request, None)
}

/// Puts back a path that the crate would have refused. If HTTP/1.1 refuses it too, the stand-in stays, and is answered with 400.
#[cold]
fn restore_target(request: &mut ReceivedRequest<RequestBody>, path: &[u8]) -> Option<()> {
    let (encoded, written) = crate::http1::target::read(path)?;
    let mut parts = request.uri.clone().into_parts();
    parts.path_and_query = Some(encoded.try_into().ok()?);
    request.uri = Uri::from_parts(parts).ok()?;
    request.written = Some(written);
    Some(())
}

impl<S> Drop for ServedStream<S> {
    fn drop(&mut self) {
        if self.is_upload {
            self.shared.upload_ended();
        }
        self.shared.stream_ended();
    }
}

/// The parts of a stream that its task shares with its request.
struct Responder {
    send: RefCell<SendResponse<Bytes>>,
    /// The content, if the request was dropped before that had ended.
    unread: Cell<Option<Box<RecvBody>>>,
}

impl Responder {
    fn send_interim(&self, status: StatusCode, headers: &Headers) {
        let mut response = Response::new(());
        *response.status_mut() = status;
        *response.headers_mut() = headers.to_map();
        // RFC 9110 §8.6; clients reset the stream for it.
        response.headers_mut().remove(header::CONTENT_LENGTH);
        // Errors are ignored: it is too late for the response, or the stream has ended.
        drop(self.send.borrow_mut().send_informational(response));
    }
}

impl std::fmt::Debug for Responder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.send.fmt(f)
    }
}

/// Content of a request. Dropping it before its end gives the stream back to its task.
#[derive(Debug)]
pub struct Http2RequestBody {
    /// None only while this is dropped.
    body: Option<RecvBody>,
    respond: Rc<Responder>,
    /// True if the client waits for a `100 Continue`, which is sent when the content is wanted (RFC 9110 §10.1.1).
    is_continue_owed: bool,
    /// True if polling must not send the `100 Continue` yet.
    is_continue_withheld: bool,
    /// Browsers show a response only when its upload has ended or was reset, and lose nothing by the reset.
    is_from_browser: bool,
}

impl Http2RequestBody {
    pub(crate) fn awaits_continue(&self) -> bool {
        self.is_continue_owed
    }

    pub(crate) fn withhold_continue(&mut self, withheld: bool) {
        self.is_continue_withheld = withheld;
    }

    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Some(body) = &mut self.body else {
            return Poll::Ready(None);
        };
        let polled = body.poll_frame(cx);
        if self.is_continue_owed && (polled.is_ready() || !self.is_continue_withheld) {
            self.is_continue_owed = false;
            if polled.is_pending() {
                self.respond.send_interim(StatusCode::CONTINUE, &Headers::new());
            }
        }
        polled
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(RecvBody::is_end_stream)
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(RecvBody::size_hint).unwrap_or_default()
    }
}

impl Drop for Http2RequestBody {
    fn drop(&mut self) {
        if let Some(rest) = self
            .body
            .take()
            .filter(|rest| !self.is_from_browser && rest.has_more())
        {
            self.respond.unread.set(Some(Box::new(rest)));
        }
    }
}

/// Sender of interim responses on one stream.
#[derive(Debug, Clone)]
pub struct Http2Interim {
    respond: Rc<Responder>,
}

impl Http2Interim {
    pub(crate) fn send(&self, status: StatusCode, headers: &Headers) {
        self.respond.send_interim(status, headers);
    }
}
