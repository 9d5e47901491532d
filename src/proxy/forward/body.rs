//! The body of a response, which carries the context of its request to the end.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bellwether_core::hang::WaitingAttempt;
use bellwether_core::retry::RetryVeto;
use bellwether_core::turn::{TimeLimit, Upload};
use bellwether_core::{Moment, Phase, Reason};
use bellwether_net::splice::Spliced;
use bytes::{Bytes, BytesMut};
use http::HeaderMap;
use http_body::{Frame, SizeHint};

use crate::buffer::response::BufferedBody;
use crate::cache::body::{ArrivingBody, BrokenOff};
use crate::edge::compressed::CompressedBody;
use crate::edge::grpc_web::GrpcWebBody;
use crate::files::body::FileBody;
use crate::forward::attempt_guard::AttemptGuard;
use crate::forward::late_upload;
use crate::request::cx::RequestCx;
use crate::request::release::ReleaseSignal;
use bellwether_cluster::exchange::Exchange;
use bellwether_core::blame::LEAST_PATIENCE;
use bellwether_message::compression::BodyEncoder;
use bellwether_message::grpc_web::WebEncoder;
use bellwether_message::reply::ErrorReply;
use bellwether_message::{grpc, hygiene};
use bellwether_net::wheel::Timer;
use bellwether_snapshot::FailureWhen;
use bellwether_snapshot::files::BufferSpace;
use bellwether_wire::{BodyError, Content, LocalFuture};

/// The body of a response.
#[derive(Debug)]
pub struct Body {
    kind: BodyKind,
    /// Taken when everything has been passed on.
    cx: Option<Box<RequestCx>>,
}

#[derive(Debug)]
enum BodyKind {
    Done,
    Local(Bytes),
    Upstream(Box<Streaming>),
    /// The response has ended, and its request has not.
    Uploading(Box<Streaming>),
    /// The inner body has the context.
    Compressed(Box<CompressedBody<Body>>),
    /// The inner body has the context.
    GrpcWeb(Box<GrpcWebBody>),
    /// The inner body has the context.
    Buffered(Box<BufferedBody>),
    File(Box<FileBody>),
    /// The cache is reading it from an endpoint.
    Arriving(Box<ArrivingBody>),
}

/// Everything behind the head of an endpoint's response.
#[derive(Debug)]
pub(crate) struct Streaming {
    pub(crate) exchange: Exchange,
    pub(crate) attempt: AttemptGuard,
    idle: Option<Duration>,
    ends: Option<(Moment, Duration)>,
    /// The idle timeout is running.
    waiting: bool,
    /// Bytes of the client when they were last looked at: an exchange is active while either side sends.
    received: u64,
    /// Runs while the endpoint stays ejected until the result is known: a stream must not keep out an endpoint that works.
    verdict: Option<Timer>,
    /// Runs while a body of known length does not move. Other bodies may be streams, which are free to be quiet.
    stall: Option<Timer>,
    /// Frames that were read before the response was passed on; see [`Streaming::peek`] and [`Streaming::gather`].
    ahead: VecDeque<NextFrame>,
    release: ReleaseSignal,
}

/// Next frame of a response; none at its end.
type NextFrame = Option<Result<Frame<Bytes>, BodyError>>;

/// Time for which a response head is held back for what follows it. A response whose first message takes longer is passed
/// on as it is, because the client of a stream may want to see the head before it sends more.
const PEEK: Duration = Duration::from_millis(250);

/// Largest response to a probe that is read before it is passed on.
const PROBE_BYTES: usize = 1 << 20;

/// State of a body of which the start has been read ahead.
pub(crate) enum BodyStart {
    /// Complete, or a stream or a large body without a fault so far.
    Fine,
    /// Broken off.
    Broken,
    /// Overdue, although it is short.
    Stalled,
}

/// Timer for reading ahead before the response is passed on.
fn wait_limit(cx: &RequestCx, length: Duration) -> Timer {
    let wheel = &cx.worker.tools.wheel;
    let timer = wheel.timer();
    timer.set(wheel.now().plus(length));
    timer
}

impl Streaming {
    /// Wraps an attempt whose exchange is yet to be started.
    #[inline(always)]
    pub(crate) fn new(attempt: AttemptGuard) -> Self {
        Self {
            exchange: Exchange::default(),
            attempt,
            idle: None,
            ends: None,
            waiting: false,
            received: 0,
            verdict: None,
            stall: None,
            ahead: VecDeque::new(),
            release: ReleaseSignal::default(),
        }
    }

    /// Waits a moment for the first frame or the end. Trailers without a message are the whole gRPC response: they say
    /// whether it is worth a retry, and the head does not (gRPC over HTTP/2, "Responses").
    pub(crate) async fn peek(&mut self, cx: &RequestCx, when: &FailureWhen) {
        if self.exchange.is_end_stream() || !self.ahead.is_empty() {
            return;
        }
        let first = self.next_within(cx, &wait_limit(cx, PEEK)).await;
        if let Some(Some(Ok(frame))) = &first
            && let Some(trailers) = frame.trailers_ref()
            && let Some(code) = grpc::GrpcCode::of(trailers)
        {
            self.attempt.grpc(code.number(), when);
        }
        self.ahead.extend(first);
    }

    /// Reads the whole response and returns it; returns none if more than `most` bytes come, or if it takes too long,
    /// because a stream has no end. Everything that was read is passed on all the same.
    pub(crate) async fn gather(&mut self, cx: &RequestCx, most: usize) -> Option<Bytes> {
        self.gather_within(cx, most, PEEK).await
    }

    /// Reads ahead as much as tells whether the body of a probe will arrive.
    pub(crate) async fn read_ahead(&mut self, cx: &RequestCx) -> BodyStart {
        let length = self.exchange.size_hint().exact();
        let is_short = length.is_some_and(|length| length <= PROBE_BYTES as u64);
        let is_whole = self.gather(cx, PROBE_BYTES).await.is_some();
        let frames = self.ahead.len();
        if is_short && !is_whole {
            self.gather_within(cx, PROBE_BYTES, LEAST_PATIENCE).await;
        }
        match self.ahead.back() {
            Some(Some(Err(_))) => BodyStart::Broken,
            _ if is_short && !is_whole && self.ahead.len() == frames => BodyStart::Stalled,
            _ => BodyStart::Fine,
        }
    }

    async fn gather_within(&mut self, cx: &RequestCx, most: usize, patience: Duration) -> Option<Bytes> {
        if self.exchange.size_hint().lower() > most as u64 {
            return None;
        }
        let mut content = BytesMut::new();
        let read = self.ahead.iter().flatten().flatten();
        for data in read.filter_map(|frame| frame.data_ref()) {
            content.extend_from_slice(data);
        }
        let timer = wait_limit(cx, patience);
        loop {
            match self.ahead.back() {
                Some(None) => break,
                Some(Some(Err(_))) => return None,
                _ if content.len() > most => return None,
                _ if self.exchange.is_end_stream() => break,
                _ => {}
            }
            let next = self.next_within(cx, &timer).await?;
            if let Some(Ok(frame)) = &next
                && let Some(data) = frame.data_ref()
            {
                content.extend_from_slice(data);
            }
            self.ahead.push_back(next);
        }
        Some(content.freeze())
    }

    /// The trailers, if they have been read ahead and nothing came before them.
    pub(crate) fn first_trailers(&self) -> Option<&HeaderMap> {
        match self.ahead.front() {
            Some(Some(Ok(frame))) => frame.trailers_ref(),
            _ => None,
        }
    }

    /// Reads the next frame or the end; none if neither comes in time.
    async fn next_within(&mut self, cx: &RequestCx, timer: &Timer) -> Option<NextFrame> {
        poll_fn(|task| match self.exchange.poll_frame(task) {
            Poll::Ready(next) => Poll::Ready(Some(next)),
            Poll::Pending if timer.poll_expired(task).is_ready() || cx.poll_limit(task).is_ready() => {
                Poll::Ready(None)
            }
            Poll::Pending => Poll::Pending,
        })
        .await
    }

    /// True if a frame has been read ahead, or if there is none.
    pub(crate) fn has_begun(&self) -> bool {
        !self.ahead.is_empty() || self.exchange.is_end_stream()
    }

    fn poll_next(&mut self, task: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self.ahead.pop_front() {
            Some(next) => Poll::Ready(next),
            None => self.exchange.poll_frame(task),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.ahead.is_empty() && self.exchange.is_end_stream()
    }

    pub(super) fn size_hint(&self) -> SizeHint {
        let mut hint = self.exchange.size_hint();
        if self.ahead.is_empty() {
            return hint;
        }
        let read = self.ahead.iter().flatten().flatten();
        let read: u64 = read
            .filter_map(|frame| frame.data_ref())
            .map(|data| data.len() as u64)
            .sum();
        if let Some(upper) = hint.upper() {
            hint.set_upper(upper + read);
        }
        hint.set_lower(hint.lower() + read);
        hint
    }

    /// Stops the idle timeout until the next wait for the endpoint. The longest duration stays.
    fn stop_waiting(&mut self, request: &mut RequestCx) {
        if std::mem::take(&mut self.waiting) {
            request.record.paused_since = None;
            match self.ends {
                Some((ends, _)) => request.time.timer.set(ends),
                None => request.time.timer.clear(),
            }
        }
    }

    /// Records that more of the response has come.
    fn progressed(&mut self, request: &mut RequestCx) {
        self.stop_waiting(request);
        self.stall = None;
        self.attempt.progressed();
        if request.seats.may_be_stream && request.age() > LASTING {
            request.reclassify_as_stream();
        }
        request.judge_frame(&mut self.attempt);
    }

    /// Records a frame that goes to the client.
    fn pass_on(&mut self, request: &mut RequestCx, frame: &mut Frame<Bytes>) {
        request.record.bytes_out += frame.data_ref().map_or(0, |data| data.len() as u64);
        if let Some(trailers) = frame.trailers_mut() {
            hygiene::filter_trailers(trailers);
            if let Some(code) = grpc::GrpcCode::of(trailers) {
                request.record.grpc_status = Some(code.number());
                // Recorded once: trailers that were read ahead are known already.
                if self.attempt.grpc_status().is_none()
                    && let Some(route) = request.route()
                {
                    self.attempt.grpc(code.number(), &route.failure_when);
                }
            }
            if let Some(route) = request.route() {
                hygiene::remove_trailers(trailers, route.response_headers.replaced());
            }
        }
        self.progressed(request);
    }

    /// Moves the upload of a client that does not read. Many read only when they have sent all, even if that is of no use any more.
    fn continue_upload(&mut self, request: &RequestCx, task: &mut Context<'_>) {
        if !request.awaits_leader()
            && let Err(error) = self.exchange.continue_upload(task)
        {
            self.ahead.push_back(Some(Err(error)));
        }
        let is_useless =
            matches!(self.exchange.upload(), (Upload::Done, _)) || request.replay.failure().is_some();
        if is_useless && !request.worker.tools.level().resets_streams() {
            request.replay.discard(task);
        }
    }

    /// Reports a body that has stopped coming.
    fn poll_stall(&mut self, request: &RequestCx, task: &mut Context<'_>) {
        let wheel = &request.worker.tools.wheel;
        if self.stall.is_none() && self.exchange.size_hint().exact().is_some() && request.replay.is_complete()
        {
            self.stall = self.attempt.patience().map(|patience| {
                let timer = wheel.timer();
                timer.set(wheel.recent().plus(patience));
                timer
            });
        }
        if self
            .stall
            .as_ref()
            .is_some_and(|timer| timer.poll_expired(task).is_ready())
        {
            self.stall = None;
            self.attempt.stalled(request, wheel.recent());
        }
    }

    /// Ready with the limit that is reached: the idle timeout or the longest duration of an exchange.
    fn poll_limit(&mut self, request: &mut RequestCx, task: &mut Context<'_>) -> Poll<TimeLimit> {
        request.judge_silence(&mut self.attempt, task);
        self.poll_stall(request, task);
        let received = request.replay.received();
        if std::mem::replace(&mut self.received, received) != received {
            self.waiting = false;
        }
        let wheel = &request.worker.tools.wheel;
        if let Some(idle) = self.idle.filter(|_| !self.waiting) {
            let now = wheel.now();
            let has_length = !request.is_grpc && self.exchange.size_hint().exact().is_some();
            request.record.paused_since = has_length.then_some(now);
            let until = now.plus(idle);
            let until = self.ends.map_or(until, |(ends, _)| ends.min(until));
            request.time.timer.set(until);
            self.waiting = true;
        }
        request
            .time
            .timer
            .poll_expired(task)
            .map(|()| match (self.ends, self.idle) {
                (Some((ends, most)), _) if wheel.now() >= ends => TimeLimit::MaxDuration(most),
                (_, idle) => TimeLimit::Idle(idle.unwrap_or_default()),
            })
    }
}

impl Body {
    /// An empty body without a context.
    pub(crate) fn none() -> Self {
        Self {
            kind: BodyKind::Done,
            cx: None,
        }
    }

    /// Context of the request, until the body has been passed on.
    pub(crate) fn context(&self) -> Option<&RequestCx> {
        self.cx.as_deref()
    }

    /// The same, to change what is logged.
    pub(crate) fn context_mut(&mut self) -> Option<&mut RequestCx> {
        self.cx.as_deref_mut()
    }

    /// A body that the proxy itself has made.
    pub(crate) fn local(content: Bytes, mut cx: Box<RequestCx>) -> Self {
        if content.is_empty() {
            cx.complete();
            return Self {
                kind: BodyKind::Done,
                cx: Some(cx),
            };
        }
        if cx.record.reason.is_none() {
            cx.phase.set(Phase::Body);
        }
        Self {
            kind: BodyKind::Local(content),
            cx: Some(cx),
        }
    }

    /// A body that is still coming from an endpoint.
    pub(crate) fn upstream(mut streaming: Box<Streaming>, mut cx: Box<RequestCx>) -> Self {
        if let Some(route) = cx.route_in(&cx.view) {
            let has_length = streaming.size_hint().exact().is_some() && !cx.is_grpc;
            match &mut cx.permit {
                Some(_) if has_length => cx.permit = None,
                Some(permit) => permit.spare_short_response(cx.worker.tools.wheel.recent()),
                None => {}
            }
            let idle = if has_length {
                route.idle_timeout
            } else {
                route.idle_timeout_stream
            };
            let level = cx.worker.tools.connection_level();
            streaming.idle = idle.map(|idle| level.idle_timeout(idle));
            streaming.ends = route.max_duration.map(|most| (cx.started.plus(most), most));
        }
        cx.phase.set(Phase::Body);
        cx.time.timer.clear();
        if streaming.is_end_stream() {
            if late_upload::is_owed(&streaming.exchange, &cx) {
                cx.complete();
                return Self {
                    kind: BodyKind::Uploading(streaming),
                    cx: Some(cx),
                };
            }
            streaming.exchange.finish();
            streaming.attempt.succeed();
            cx.complete();
            return Self {
                kind: BodyKind::Done,
                cx: Some(cx),
            };
        }
        streaming.attempt.awaits_content = streaming.exchange.size_hint().exact().is_none();
        if let Some((ends, _)) = streaming.ends {
            cx.time.timer.set(ends);
        }
        if streaming.attempt.is_probe() {
            let wheel = &cx.worker.tools.wheel;
            let timer = wheel.timer();
            let is_proof = streaming.attempt.ejection().is_ended_by_head();
            timer.set(wheel.now().plus(if is_proof { Duration::ZERO } else { VERDICT }));
            streaming.verdict = Some(timer);
        }
        Self {
            kind: BodyKind::Upstream(streaming),
            cx: Some(cx),
        }
    }

    /// A body that is read from a file.
    pub(crate) fn file(file: Box<FileBody>, cx: Box<RequestCx>) -> Self {
        cx.phase.set(Phase::Body);
        Self {
            kind: BodyKind::File(file),
            cx: Some(cx),
        }
    }

    /// A body that is still arriving in the cache.
    pub(crate) fn arriving(body: Box<ArrivingBody>, mut cx: Box<RequestCx>) -> Self {
        match &mut cx.permit {
            Some(_) if body.left().is_some() => cx.permit = None,
            Some(permit) => permit.spare_short_response(cx.worker.tools.wheel.recent()),
            None => {}
        }
        cx.phase.set(Phase::Body);
        cx.time.timer.clear();
        Self {
            kind: BodyKind::Arriving(body),
            cx: Some(cx),
        }
    }

    /// Reads an endpoint's body ahead of a slow client.
    pub(crate) fn read_ahead_into(&mut self, space: &Arc<BufferSpace>) {
        if let BodyKind::Upstream(_) = self.kind {
            let inner = std::mem::replace(self, Self::none());
            self.kind = BodyKind::Buffered(Box::new(BufferedBody::new(inner, space)));
        }
    }

    /// Compresses the body while it is passed on.
    pub(crate) fn compress(&mut self, encoder: BodyEncoder) {
        let inner = std::mem::replace(self, Self::none());
        self.kind = BodyKind::Compressed(Box::new(CompressedBody::new(inner, encoder)));
    }

    /// Turns a body of gRPC into one of gRPC-Web while it is passed on.
    pub(crate) fn encode_for_grpc_web(&mut self, encoder: WebEncoder) {
        let inner = std::mem::replace(self, Self::none());
        self.kind = BodyKind::GrpcWeb(Box::new(GrpcWebBody { inner, encoder }));
    }

    /// Ends the request: everything has been passed on.
    fn complete(&mut self) {
        if let (BodyKind::Upstream(streaming), Some(cx)) = (&mut self.kind, &mut self.cx)
            && streaming.exchange.is_uploading()
        {
            if !late_upload::is_owed(&streaming.exchange, cx) {
                streaming.exchange.finish();
            } else if let BodyKind::Upstream(streaming) = std::mem::replace(&mut self.kind, BodyKind::Done) {
                if !cx.edge.as_ref().is_some_and(|edge| edge.is_read_ahead) {
                    cx.complete();
                }
                self.kind = BodyKind::Uploading(streaming);
                return;
            }
        }
        match self.cx.take() {
            // Only the endpoint is done; the buffer ends the request.
            Some(mut cx) if cx.edge.as_ref().is_some_and(|edge| edge.is_read_ahead) => {
                cx.upstream.seat = None;
                self.cx = Some(cx);
            }
            Some(mut cx) => cx.complete(),
            None => {}
        }
        // Dropping the attempt gives it the verdict of its response head.
        self.kind = BodyKind::Done;
    }

    /// Ends the response early. gRPC clients are told by trailers, all others by an error of the connection or stream.
    pub(crate) fn fail(
        &mut self,
        reason: Reason,
        abandoned: &'static str,
    ) -> Result<Frame<Bytes>, BodyError> {
        let mut told = Err(BodyError::Abandoned(abandoned));
        let is_broken = matches!(
            reason,
            Reason::UpstreamClosed | Reason::UpstreamReset | Reason::UpstreamProtocol
        );
        if let Some(mut cx) = self.cx.take() {
            cx.end(reason);
            if let Some(route) = cx.route()
                && is_broken
                && route.retry.is_some()
            {
                cx.refuse_retry(RetryVeto::Committed);
            }
            if cx.is_grpc {
                let mut trailers = ErrorReply::new(reason, &cx.request_id).trailers(cx.view.detail());
                cx.write_reset(reason, &mut trailers);
                told = Ok(Frame::trailers(trailers));
            }
        }
        if let BodyKind::Upstream(streaming) = std::mem::replace(&mut self.kind, BodyKind::Done) {
            let Streaming {
                exchange, attempt, ..
            } = *streaming;
            if is_broken {
                attempt.broke_off(reason != Reason::UpstreamClosed || exchange.is_first_lost());
            } else {
                attempt.succeed();
            }
            exchange.abandon(bellwether_telemetry::CloseReason::Error);
        }
        told
    }

    /// Reads the next frame of an endpoint's response.
    fn poll_upstream(&mut self, task: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let (BodyKind::Upstream(streaming), Some(request)) = (&mut self.kind, &mut self.cx) else {
            return Poll::Ready(None);
        };
        if let Some((reason, what)) = request.reason_to_cut(task) {
            return Poll::Ready(Some(self.fail(reason, what)));
        }
        if request.awaits_leader() {
            return Poll::Pending;
        }
        if let Some(timer) = &streaming.verdict
            && timer.poll_expired(task).is_ready()
        {
            streaming.verdict = None;
            streaming
                .attempt
                .report_to_ejection(request.worker.tools.wheel.recent());
        }
        match streaming.poll_next(task) {
            Poll::Ready(Some(Ok(mut frame))) => {
                streaming.pass_on(request, &mut frame);
                if frame.is_trailers() || streaming.is_end_stream() {
                    self.complete();
                }
                Poll::Ready(Some(Ok(frame)))
            }
            Poll::Ready(None) => {
                streaming.attempt.awaits_content = false;
                self.complete();
                Poll::Ready(None)
            }
            Poll::Ready(Some(Err(error))) => {
                let reset = streaming.exchange.reset_code().map(grpc::GrpcCode::from_reset);
                if request.is_grpc
                    && let Some(limit) = super::attempt::echoed_deadline(request, || reset)
                {
                    return Poll::Ready(Some(self.time_out(limit)));
                }
                request.refusal.reset = reset;
                let (reason, what) = why_broken(request, &error);
                Poll::Ready(Some(self.fail(reason, what)))
            }
            Poll::Pending => {
                streaming.release.poll(request, task);
                streaming
                    .poll_limit(request, task)
                    .map(|limit| Some(self.time_out(limit)))
            }
        }
    }

    #[inline(never)]
    fn poll_file(&mut self, task: &mut Context<'_>) -> Poll<NextFrame> {
        let (BodyKind::File(file), Some(request)) = (&mut self.kind, &mut self.cx) else {
            return Poll::Ready(None);
        };
        let Ok(data) = std::task::ready!(file.poll_piece(task)) else {
            return Poll::Ready(Some(
                self.fail(Reason::Internal, "the file cannot be read to its end"),
            ));
        };
        request.record.bytes_out += data.len() as u64;
        if file.left() == 0 {
            self.complete();
        }
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    #[inline(never)]
    fn poll_arriving(&mut self, task: &mut Context<'_>) -> Poll<NextFrame> {
        let (BodyKind::Arriving(body), Some(request)) = (&mut self.kind, &mut self.cx) else {
            return Poll::Ready(None);
        };
        if let Some((reason, what)) = request.reason_to_cut(task) {
            return Poll::Ready(Some(self.fail(reason, what)));
        }
        request.release_if_replaced();
        Poll::Ready(match std::task::ready!(body.poll_frame(task)) {
            Some(Ok(frame)) => {
                request.record.bytes_out += frame.data_ref().map_or(0, |data| data.len() as u64);
                if frame.is_trailers() || body.left() == Some(0) {
                    self.complete();
                }
                Some(Ok(frame))
            }
            Some(Err(BrokenOff)) => Some(self.fail(Reason::UpstreamClosed, "the response broke off")),
            None => {
                self.complete();
                None
            }
        })
    }

    /// Ends the response because a time limit is reached.
    fn time_out(&mut self, limit: TimeLimit) -> Result<Frame<Bytes>, BodyError> {
        if let Some(request) = &self.cx {
            request.upstream.reached.set(Some(limit));
        }
        self.fail(limit.reason(), "the time for this answer is over")
    }
}

impl RequestCx {
    /// Reason why a running exchange has to end, and the error that the client's connection ends with.
    #[inline(always)]
    pub(super) fn reason_to_cut(&mut self, task: &mut Context<'_>) -> Option<(Reason, &'static str)> {
        if self.is_to_be_cut() {
            return Some((Reason::Memory, "this process is short of memory"));
        }
        if let Some(mut permit) = self.permit.take() {
            if permit.is_withdrawn(self, task) {
                return Some((Reason::Denied, "the permission was withdrawn"));
            }
            self.permit = Some(permit);
        }
        let reason = self.tie.as_mut()?.poll_ended(task, self.record.bytes_out)?;
        Some((reason, "the member may no longer serve it"))
    }

    /// True if no bytes may move, as of the last [`reason_to_cut`](Self::reason_to_cut).
    #[inline(always)]
    pub(super) fn awaits_leader(&self) -> bool {
        self.tie.as_ref().is_some_and(|tie| tie.waits())
    }
}

/// Reason why a response is incomplete, and the error that the client's connection ends with.
fn why_broken(request: &RequestCx, error: &BodyError) -> (Reason, &'static str) {
    match error {
        // The upload has failed, and with it both directions.
        _ if let Some(failure) = request.replay.failure() => (failure.reason(), "the client broke off"),
        BodyError::Truncated | BodyError::Io(_) => (Reason::UpstreamClosed, "the endpoint closed"),
        BodyError::Reset(_) => (Reason::UpstreamReset, "the endpoint reset the stream"),
        BodyError::Malformed(_) => (Reason::UpstreamProtocol, "the endpoint broke the protocol"),
        BodyError::Unread | BodyError::TooLarge | BodyError::Abandoned(_) => {
            (Reason::StreamIdle, "nothing moved")
        }
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        task: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        match &mut this.kind {
            BodyKind::Done | BodyKind::Uploading(_) => Poll::Ready(None),
            BodyKind::Local(content) => {
                let content = std::mem::take(content);
                if let Some(request) = &mut this.cx {
                    request.record.bytes_out = content.len() as u64;
                }
                this.complete();
                Poll::Ready(Some(Ok(Frame::data(content))))
            }
            BodyKind::Upstream(_) => this.poll_upstream(task),
            BodyKind::Compressed(compressed) => compressed.poll_frame(task),
            BodyKind::GrpcWeb(web) => web.poll_frame(task),
            BodyKind::Buffered(buffered) => buffered.poll_frame(task),
            BodyKind::File(_) => this.poll_file(task),
            BodyKind::Arriving(_) => this.poll_arriving(task),
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.kind {
            BodyKind::Done | BodyKind::Uploading(_) => true,
            BodyKind::Buffered(buffered) => buffered.is_end_stream(),
            _ => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.kind {
            BodyKind::Done | BodyKind::Uploading(_) => SizeHint::with_exact(0),
            BodyKind::Local(content) => SizeHint::with_exact(content.len() as u64),
            BodyKind::Upstream(streaming) => streaming.size_hint(),
            BodyKind::Buffered(buffered) => buffered.size_hint(),
            BodyKind::File(file) => SizeHint::with_exact(file.left()),
            BodyKind::Arriving(body) => body.left().map_or_else(SizeHint::default, SizeHint::with_exact),
            BodyKind::Compressed(_) | BodyKind::GrpcWeb(_) => SizeHint::default(),
        }
    }
}

impl Content for Body {
    fn take_upload(&mut self) -> Option<LocalFuture<()>> {
        match &mut self.kind {
            BodyKind::Uploading(_) => {}
            BodyKind::Compressed(compressed) => return compressed.inner.take_upload(),
            BodyKind::Buffered(buffered) => return buffered.inner.take_upload(),
            _ => return None,
        }
        let BodyKind::Uploading(streaming) = std::mem::replace(&mut self.kind, BodyKind::Done) else {
            return None;
        };
        Some(Box::pin(late_upload::finish(
            streaming.exchange,
            streaming.attempt,
            self.cx.take()?,
        )))
    }

    fn splice(&mut self) -> Option<Spliced> {
        if let BodyKind::Buffered(buffered) = &mut self.kind {
            return buffered.splice();
        }
        if let (BodyKind::File(file), Some(request)) = (&mut self.kind, &mut self.cx) {
            let spliced = file.splice(request.worker.tools.wheel.now())?;
            request.record.bytes_out += spliced.len() as u64;
            if file.left() == 0 {
                self.complete();
            }
            return Some(spliced);
        }
        let (BodyKind::Upstream(streaming), Some(request)) = (&mut self.kind, &mut self.cx) else {
            return None;
        };
        // Verdicts and cut-offs are left to `poll_upstream`.
        let tools = &request.worker.tools;
        let is_over = streaming
            .ends
            .is_some_and(|(ends, _)| tools.wheel.recent() >= ends);
        if is_over
            || tools.level().resets_streams()
            || streaming.verdict.is_some()
            || request.permit.is_some()
            || !streaming.ahead.is_empty()
        {
            return None;
        }
        let spliced = streaming.exchange.splice()?;
        request.record.bytes_out += spliced.len() as u64;
        streaming.progressed(request);
        if streaming.is_end_stream() {
            self.complete();
        }
        Some(spliced)
    }

    fn poll_overdue(&mut self, task: &mut Context<'_>) -> Poll<()> {
        if let Some(request) = &mut self.cx {
            request.release_if_replaced();
        }
        match (&mut self.kind, &mut self.cx) {
            (BodyKind::Compressed(compressed), _) => compressed.inner.poll_overdue(task),
            (BodyKind::GrpcWeb(web), _) => web.inner.poll_overdue(task),
            (BodyKind::Buffered(buffered), _) => buffered.poll_overdue(task),
            // The rest is in a file or a buffer.
            (BodyKind::File(_) | BodyKind::Arriving(_) | BodyKind::Done, Some(request))
                if !request.record.is_complete =>
            {
                request.replay.discard(task);
                let Some(most) = request.route().and_then(|route| route.max_duration) else {
                    return Poll::Pending;
                };
                request.time.timer.set(request.started.plus(most));
                if request.age() < most && request.time.timer.poll_expired(task).is_pending() {
                    return Poll::Pending;
                }
                drop(self.time_out(TimeLimit::MaxDuration(most)));
                Poll::Ready(())
            }
            (BodyKind::Upstream(streaming) | BodyKind::Uploading(streaming), Some(request)) => {
                streaming.continue_upload(request, task);
                let Some((_, most)) = streaming.ends else {
                    return Poll::Pending;
                };
                streaming.stop_waiting(request);
                let expired = request.time.timer.poll_expired(task);
                expired.map(|()| drop(self.time_out(TimeLimit::MaxDuration(most))))
            }
            _ => Poll::Pending,
        }
    }

    fn unread(&mut self) {
        match &mut self.kind {
            BodyKind::Compressed(compressed) => compressed.inner.unread(),
            BodyKind::GrpcWeb(web) => web.inner.unread(),
            BodyKind::Buffered(buffered) => buffered.inner.unread(),
            BodyKind::File(_)
            | BodyKind::Arriving(_)
            | BodyKind::Done
            | BodyKind::Local(_)
            | BodyKind::Upstream(_)
            | BodyKind::Uploading(_) => {}
        }
        // A failure that has waited for the client to read came first.
        if let (BodyKind::Upstream(streaming), Some(cx)) = (&self.kind, &self.cx)
            && let Some(Some(Err(error))) = streaming.ahead.back()
        {
            let (reason, what) = why_broken(cx, error);
            return drop(self.fail(reason, what));
        }
        if let Some(cx) = &self.cx
            && let Some(route) = cx.route()
        {
            cx.upstream.reached.set(route.idle_timeout.map(TimeLimit::Unread));
        }
        if !matches!(self.kind, BodyKind::Local(_))
            && self.cx.as_ref().is_some_and(|cx| !cx.record.is_complete)
        {
            drop(self.fail(Reason::ClientTimeout, "nobody reads the answer"));
        }
    }
}

/// A gRPC call that takes longer than this counts as a stream.
const LASTING: Duration = Duration::from_secs(10);
/// Time after its head at which a response counts as a success for an ejected endpoint.
const VERDICT: Duration = Duration::from_secs(10);

impl Drop for Body {
    fn drop(&mut self) {
        match &mut self.kind {
            // A response to HEAD has a body that is never read.
            BodyKind::Local(_) => self.complete(),
            BodyKind::Upstream(streaming) => streaming.attempt.is_left_waiting = streaming.stall.is_some(),
            BodyKind::Done
            | BodyKind::Uploading(_)
            | BodyKind::Compressed(_)
            | BodyKind::GrpcWeb(_)
            | BodyKind::Buffered(_)
            | BodyKind::File(_)
            | BodyKind::Arriving(_) => {}
        }
    }
}
