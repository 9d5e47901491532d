//! One attempt: connect to an endpoint, send the request, wait for the response head.

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bellwether_core::blame::{Ending, FIRST_LOOK};
use bellwether_core::retry::{Exposure, RetryTrigger};
use bellwether_core::turn::{TimeLimit, Upload};
use bellwether_core::{Moment, Phase, Reason};
use http::StatusCode;

use crate::forward::attempt_guard::AttemptGuard;
pub(crate) use crate::forward::attempt_guard::AttemptTarget;
use crate::forward::body::{BodyStart, Streaming};
use crate::forward::expect;
use crate::forward::linger::Awaited;
use crate::forward::request_head::UpstreamRequest;
use crate::request::cx::{RequestCx, Timings};

use crate::forward::upgrade::{self, Translated};
use bellwether_cluster::connect::ConnectError;
use bellwether_cluster::exchange::{Checkout, Exchange, falls_back_to_http1, refused_late};
use bellwether_cluster::pool::{Freshness, Pools};
use bellwether_cluster::{Cluster, Endpoint, load_query};
use bellwether_headers::HeaderFlags;
use bellwether_message::forwarded::Trust;
use bellwether_message::grpc::GrpcCode;
use bellwether_message::replay::ContentFailure;
use bellwether_message::{fail, hygiene};
use bellwether_net::PeerInfo;
use bellwether_net::wheel::Timer;
use bellwether_telemetry::{CloseReason, UpstreamFailure};
use bellwether_wire::{BodyError, Early, ExchangeError, ReceivedHead, ResponseParts, boxed};

/// Interim responses that are passed on without delay. After that, one more is allowed with each second: enough for
/// progress reports, not for a flood.
const INTERIMS: u64 = 100;

/// An attempt with a response.
#[derive(Debug)]
pub(crate) struct UpstreamResponse {
    pub(crate) head: ResponseParts,
    pub(crate) rest: Box<Streaming>,
    pub(crate) took: Timings,
}

/// An attempt without a response.
#[derive(Debug)]
pub(crate) struct FailedAttempt {
    /// Reason for the client if this is the last attempt.
    pub(crate) reason: Reason,
    /// Part of the request that the endpoint can have seen.
    pub(crate) exposure: Exposure,
    /// Trigger of a retry; none where no retry can help.
    pub(crate) trigger: Option<RetryTrigger>,
    /// Details of `reason`.
    pub(crate) detail: Option<Arc<str>>,
    /// Result of a gRPC call, if the endpoint has reset its stream.
    pub(crate) reset: Option<GrpcCode>,
    /// Ending, from which endpoint and breakers are judged.
    pub(crate) ending: Ending,
    pub(crate) took: Timings,
}

impl FailedAttempt {
    fn new(ending: Ending, reason: Reason, exposure: Exposure) -> Self {
        Self {
            reason,
            exposure,
            trigger: RetryTrigger::of(ending),
            detail: None,
            reset: None,
            ending,
            took: Timings::default(),
        }
    }

    /// An attempt that may no longer stay at its member.
    pub(crate) fn leader_changed(cx: &RequestCx) -> Self {
        let exposure = match cx.phase.get() {
            Phase::Connect => Exposure::Nothing,
            _ => Exposure::Maybe,
        };
        Self::new(Ending::EndedByProxy, Reason::LeaderChanged, exposure)
    }

    /// An attempt that was given up because its endpoint hangs.
    fn silent(exposure: Exposure) -> Self {
        Self::new(Ending::Silent, Reason::UpstreamTimeout, exposure)
    }

    /// Ends the attempt with this result.
    fn reported(self, guard: AttemptGuard) -> Self {
        guard.ended(self.ending);
        self
    }

    fn after(self, took: Timings) -> Self {
        Self { took, ..self }
    }

    fn because(self, endpoint: &Endpoint, what: &dyn std::fmt::Display) -> Self {
        Self {
            detail: Some(Arc::from(format!("{}: {what}", endpoint.label))),
            ..self
        }
    }
}

/// End of an attempt, as the timeline of its request shows it.
#[derive(Clone, Copy)]
pub(crate) struct AttemptSummary {
    pub(crate) ended: Moment,
    status: Option<StatusCode>,
    pub(crate) grpc_status: Option<u8>,
    pub(crate) reason: Option<Reason>,
    trigger: Option<RetryTrigger>,
}

impl AttemptSummary {
    #[inline]
    pub(crate) fn of(cx: &RequestCx, result: &Result<UpstreamResponse, FailedAttempt>) -> Self {
        let wheel = &cx.worker.tools.wheel;
        match result {
            Ok(response) => Self {
                ended: wheel.recent(),
                status: Some(response.head.status),
                grpc_status: response.rest.attempt.grpc_status(),
                reason: None,
                trigger: None,
            },
            Err(failed) => Self {
                ended: wheel.now(),
                status: None,
                grpc_status: None,
                reason: Some(failed.reason),
                trigger: failed.trigger,
            },
        }
    }

    #[cold]
    pub(crate) fn record(self, cx: &RequestCx, endpoint: &Endpoint) {
        let mut timeline = cx.timeline.start();
        let Some(attempt) = timeline.end_attempt(&endpoint.label, self.ended) else {
            return;
        };
        attempt.status = self.status.map(u16::from);
        attempt.grpc_status = self.grpc_status;
        attempt.reason = match self.trigger {
            // Their reason is that of any timeout.
            Some(trigger @ (RetryTrigger::Silence | RetryTrigger::PerTryTimeout)) => trigger.name(),
            _ => self.reason.map_or("", Reason::name),
        };
    }
}

/// Parts that an attempt and its copies share.
#[derive(Clone, Copy)]
pub(crate) struct AttemptContext<'a> {
    pub(crate) cluster: &'a Arc<Cluster>,
    pub(crate) request: &'a UpstreamRequest<'a>,
    pub(crate) early: &'a Early,
}

/// Sends a request to one endpoint.
pub(crate) async fn attempt(
    cx: &RequestCx,
    call: &AttemptContext<'_>,
    target: AttemptTarget,
) -> Result<UpstreamResponse, FailedAttempt> {
    let AttemptContext {
        cluster,
        request,
        early,
    } = *call;
    let worker = &*cx.worker;
    let index = target.picked.index;
    let endpoint = &cluster.endpoints[index];
    cx.phase.set(Phase::Connect);
    let started = worker.tools.wheel.recent();
    let freshness = target.freshness;
    cx.note_sent(cluster, index, started);
    // Built where it stays until the response ends.
    let mut rest = boxed(|| Streaming::new(AttemptGuard::begin(cx, cluster, target, started)));
    rest.attempt.measured = cluster.settings.adaptive.is_some() && is_measured(cx, request);
    let private = cx
        .view
        .logins
        .pools(&worker.pools, cx.client_ip, cluster, index, request.headers);
    let pools = private.as_deref().map_or(&worker.pools, |private| private);
    let checkout = if let Some(idle) = idle_connection(cx, call, pools, index, freshness) {
        idle
    } else {
        match Box::pin(check_out(cx, call, pools, index, freshness, &rest.attempt)).await {
            Ok(checkout) => checkout,
            Err(failed) => return Err(failed.reported(rest.attempt)),
        }
    };
    let opened = worker.tools.wheel.recent();
    let took = || Timings {
        connect: (opened > started).then(|| opened.since(started)),
        upstream: worker.tools.wheel.now().since(started),
    };
    cx.phase.set(Phase::Send);
    let translated = match start(cx, cluster, request, checkout, &mut rest) {
        Ok(translated) => translated,
        Err(error) => return Err(not_started(endpoint, &error).reported(rest.attempt)),
    };
    // A connection that carries a login has to stay open.
    if cluster.state.overload.protection.closes_connections(started) && private.is_none() {
        rest.exchange.close_afterwards();
    }
    let mut asking = expect::ask(cx, endpoint);
    rest.attempt.is_sent = cx.replay.is_complete();
    let mut interims = 0;
    loop {
        cx.phase.set(Phase::Headers);
        let (mut awaited, timer) = (
            Awaited {
                cx,
                rest: &mut rest,
                is_over: false,
            },
            &mut asking,
        );
        let answer = poll_fn(move |task| {
            let awaited = &mut awaited;
            let answer = poll_answer(task, awaited.cx, endpoint, awaited.rest, timer);
            awaited.is_over = matches!(answer, Poll::Ready(Ok(_)));
            answer
        })
        .await;
        match answer {
            // Only between proxy and endpoint; the client gets its own 100 when its body is read.
            Ok(Ok(ReceivedHead::Interim(StatusCode::CONTINUE, _))) => {
                asking = None;
                expect::settle(cx, endpoint, true);
            }
            Ok(Ok(ReceivedHead::Interim(status, mut headers))) => {
                interims += 1;
                if interims <= INTERIMS + worker.tools.wheel.now().since(opened).as_secs() {
                    hygiene::clean_response(&mut headers);
                    early.send(status, &headers);
                }
            }
            Ok(Ok(ReceivedHead::Final(mut head))) => {
                let took = took();
                if cluster.wants_load_reports() {
                    cluster.take_report(index, &mut rest.exchange, &mut head.headers);
                }
                if cx.is_grpc
                    && let Some(limit) = echoed_deadline(cx, || GrpcCode::of(&head.headers))
                    && !head.headers.has(HeaderFlags::OURS)
                {
                    let failed = timed_out(cx, endpoint, GiveUp::Limit(limit), rest.exchange, rest.attempt);
                    return Err(failed.after(took));
                }
                heard(cx, cluster, &mut rest.attempt, &mut head, translated.as_deref());
                rest.attempt.sample(cx, request.headers);
                return Ok(UpstreamResponse { head, rest, took });
            }
            Ok(Err(error)) => {
                let failed = no_answer(cx, cluster, endpoint, &error, rest.exchange, rest.attempt);
                return Err(failed.after(took()));
            }
            Err(stop) => {
                let failed = timed_out(cx, endpoint, stop, rest.exchange, rest.attempt);
                return Err(failed.after(took()));
            }
        }
    }
}

/// Reads a short response of an ejected endpoint before it is passed on, so that a probe whose body breaks or stalls still
/// costs its client nothing.
pub(crate) async fn read_probe(
    cx: &RequestCx,
    mut response: UpstreamResponse,
) -> Result<UpstreamResponse, FailedAttempt> {
    let failed = match response.rest.read_ahead(cx).await {
        BodyStart::Fine => return Ok(response),
        BodyStart::Broken => {
            FailedAttempt::new(Ending::BrokeBeforeHead, Reason::UpstreamClosed, Exposure::Maybe)
        }
        BodyStart::Stalled => FailedAttempt::silent(Exposure::Maybe),
    };
    let Streaming {
        exchange, attempt, ..
    } = *response.rest;
    exchange.abandon(CloseReason::Error);
    Err(failed.reported(attempt).after(response.took))
}

/// True if the response time counts for the adaptive limit: not for upgrades, and not on routes without a `timeout`, whose
/// clients wait for events.
fn is_measured(cx: &RequestCx, request: &UpstreamRequest<'_>) -> bool {
    request.upgrade.is_none() && cx.route().is_some_and(|route| route.timeout.is_some())
}

/// The client, if connections to this endpoint show its address. They then last no longer than its own.
#[inline]
fn shown_client<'a>(cx: &'a RequestCx, cluster: &Cluster, index: usize) -> Option<&'a Rc<PeerInfo>> {
    if !cx.view.shows_client(&cx.peer, cluster, index) {
        return None;
    }
    cx.view.logins.client.uses(&cx.worker.pools, cluster, &cx.peer);
    Some(&cx.peer)
}

/// An open connection, if the request may use any.
#[inline]
fn idle_connection(
    cx: &RequestCx,
    call: &AttemptContext<'_>,
    pools: &Pools,
    index: usize,
    freshness: Freshness,
) -> Option<Checkout> {
    if freshness == Freshness::Fresh || call.request.upgrade.is_some() {
        return None;
    }
    let client = shown_client(cx, call.cluster, index).map(|peer| &**peer);
    match prefers_http2(cx, call.cluster) {
        true => Checkout::idle_for_grpc(pools, call.cluster, index, client),
        false => Checkout::idle(pools, call.cluster, index, client),
    }
    .filter(|idle| !would_wait(cx, idle))
}

/// True if the request has content that the connection cannot take yet.
#[inline]
fn would_wait(cx: &RequestCx, checkout: &Checkout) -> bool {
    checkout.is_blocked() && !cx.replay.is_empty()
}

/// True for gRPC, and for a captured client that has chosen HTTP/2 for its destination. After ALPN it has only agreed on that
/// with this proxy.
#[inline]
pub(super) fn prefers_http2(cx: &RequestCx, cluster: &Cluster) -> bool {
    cx.is_grpc
        || (cluster.settings.keeps_version
            && cx.version == http::Version::HTTP_2
            && (cx.peer.tls.as_ref()).is_none_or(|tls| tls.alpn != Some(bellwether_net::tls::Alpn::Http2)))
}

/// Time from which a wait for the endpoint's accept queue may be taken. A request with a fallback is better off there.
fn time_for_connecting(cx: &RequestCx) -> Duration {
    let fallback = cx.route().and_then(|route| route.fallback.as_deref());
    let has_fallback = fallback.is_some_and(|fallback| {
        (fallback.triggers())
            .any(|when| !when.causes.is_empty() || when.cause(Reason::ConnectTimeout).is_some())
    });
    if has_fallback && !cx.upstream.is_fallback {
        return Duration::ZERO;
    }
    let now = cx.worker.tools.wheel.recent();
    let clock = cx.time.clock.borrow();
    let limits = [
        clock.left(now),
        cx.route().and_then(|route| route.max_duration),
        // A read loses nothing if its attempt ends. Until there is a connection the time runs as if there were no content.
        clock
            .answer_due(false)
            .filter(|_| !cx.method.is_safe())
            .map(|due| due.since(now)),
    ];
    limits.into_iter().flatten().min().unwrap_or(Duration::MAX)
}

/// Waits for a connection to the endpoint, unless a time limit is reached.
async fn check_out(
    cx: &RequestCx,
    call: &AttemptContext<'_>,
    pools: &Pools,
    index: usize,
    freshness: Freshness,
    guard: &AttemptGuard,
) -> Result<Checkout, FailedAttempt> {
    let _connecting = crate::forward::connecting::Connecting::begin();
    let cluster = call.cluster;
    let client = shown_client(cx, cluster, index).cloned();
    let checkout = async {
        let found = match call.request.upgrade {
            None if prefers_http2(cx, cluster) => {
                Box::pin(Checkout::for_grpc(
                    pools,
                    cluster,
                    index,
                    freshness,
                    client.as_ref(),
                ))
                .await
            }
            None => Checkout::open(pools, cluster, index, freshness, client.as_ref()).await,
            Some(protocol) => {
                let client = client.as_ref();
                let open = Checkout::for_upgrade(pools, cluster, index, freshness, client, protocol);
                return Box::pin(open).await;
            }
        }?;
        if would_wait(cx, &found) {
            return Box::pin(found.unblocked(pools, cluster, index, client.as_ref())).await;
        }
        Ok(found)
    };
    let endpoint = &cluster.endpoints[index];
    let is_to_leader = || cluster.is_led_by(endpoint, cx.worker.tools.wheel.recent());
    let needs_leader = is_to_leader() && cx.operation() == bellwether_consistency::group::Operation::Write;
    let mut checkout = pin!(bellwether_cluster::with_time_left(
        time_for_connecting(cx),
        checkout
    ));
    let result = poll_fn(|task| {
        if let Poll::Ready(result) = checkout.as_mut().poll(task) {
            return Poll::Ready(Ok(result));
        }
        cx.poll_limit(task).map(Err)
    })
    .await;
    match result {
        // Connecting can take long.
        Ok(Ok(_)) if needs_leader && !is_to_leader() => Err(FailedAttempt::leader_changed(cx)),
        Ok(Ok(checkout)) => Ok(checkout),
        Ok(Err(error)) => Err(not_connected(&error).because(endpoint, &error)),
        Err(limit) => {
            let ending = match (limit, limit.ending()) {
                _ if has_short_deadline(cx, limit, guard) => Ending::ClientDeadlineShort,
                (_, Ending::TimedOut | Ending::AttemptTimedOut) => Ending::ConnectTimeout,
                (_, other) => other,
            };
            Err(ended_by(limit, ending, Exposure::Nothing).because(endpoint, &"still connecting"))
        }
    }
}

/// Starts the exchange in the protocol of the connection.
fn start(
    cx: &RequestCx,
    cluster: &Cluster,
    request: &UpstreamRequest<'_>,
    checkout: Checkout,
    rest: &mut Streaming,
) -> Result<Option<Box<Translated>>, ExchangeError> {
    if request.upgrade.is_some()
        || rest.attempt.span.is_some()
        || cx.replay.awaits_continue()
        || cluster.wants_load_reports()
    {
        return start_edited(cx, cluster, request, checkout, rest);
    }
    rest.exchange = Exchange::start(checkout, &request.outgoing(), cx.replay.attempt())?;
    Ok(None)
}

/// Starts an exchange whose head depends on the attempt: it has an upgrade, a span, an expectation or a request for a load report.
fn start_edited(
    cx: &RequestCx,
    cluster: &Cluster,
    request: &UpstreamRequest<'_>,
    checkout: Checkout,
    rest: &mut Streaming,
) -> Result<Option<Box<Translated>>, ExchangeError> {
    let mut request = match upgrade::may_ignore(request, &checkout) {
        true => UpstreamRequest {
            upgrade: None,
            ..*request
        },
        false => *request,
    };
    let traced;
    if let Some(span) = &mut rest.attempt.span {
        span.sent(request.target, checkout.is_http2());
        traced = span.headers(request.headers);
        request.headers = &traced;
    }
    let translated = upgrade::translate(&request, checkout.is_http2(), &cx.worker).map(Box::new);
    if let Some(translated) = &translated {
        request.headers = &translated.headers;
    }
    let mut outgoing = request.outgoing();
    let body = cx.replay.attempt();
    let mut expecting;
    if cx.replay.awaits_continue() {
        expecting = outgoing.added.clone();
        expecting.append(expect::EXPECT.0, expect::EXPECT.1);
        outgoing.added = &expecting;
    }
    let mut with_port;
    if cluster.wants_load_reports()
        && let Some(port) = load_query::write_port(checkout.local_port())
    {
        with_port = outgoing.added.clone_with_room(1, 32);
        with_port.append(load_query::LOAD, port);
        outgoing.added = &with_port;
    }
    rest.exchange = Exchange::start(checkout, &outgoing, body)?;
    Ok(translated)
}

/// Cause for which an attempt stops waiting for its response.
#[derive(Clone, Copy)]
enum GiveUp {
    Limit(TimeLimit),
    /// The endpoint hangs, and another one can serve the request.
    Silence,
}

/// Sends the request body and waits for the next response head, unless the attempt is given up.
fn poll_answer(
    task: &mut Context<'_>,
    cx: &RequestCx,
    endpoint: &Endpoint,
    rest: &mut Streaming,
    asking: &mut Option<Timer>,
) -> Poll<Result<Result<ReceivedHead, ExchangeError>, GiveUp>> {
    if asking
        .as_ref()
        .is_some_and(|asking| asking.poll_expired(task).is_ready())
    {
        *asking = None;
        expect::settle(cx, endpoint, false);
    }
    if let Poll::Ready(answer) = rest.exchange.poll_answer(task) {
        return Poll::Ready(Ok(answer));
    }
    if !cx.replay.is_empty() {
        let (mut upload, taken) = rest.exchange.upload();
        if asking.is_some() {
            // The client may not send before the endpoint has reacted.
            upload = Upload::HeldUp;
        }
        cx.observe(upload, taken);
        rest.attempt.sent(upload);
    }
    let now = cx.worker.tools.wheel.recent();
    if now >= cx.started.plus(FIRST_LOOK) && rest.attempt.waits_in_vain(cx, now) && cx.replay.is_repeatable()
    {
        return Poll::Ready(Err(GiveUp::Silence));
    }
    cx.poll_limit(task).map(|limit| Err(GiveUp::Limit(limit)))
}

/// Records the response head.
fn heard(
    cx: &RequestCx,
    cluster: &Cluster,
    guard: &mut AttemptGuard,
    head: &mut ResponseParts,
    translated: Option<&Translated>,
) {
    let now = cx.worker.tools.wheel.recent();
    if let Some(route) = cx.route() {
        guard.answered(head.status, &head.headers, route, now);
        guard.remember_page(cx, now);
    }
    if cluster.settings.heeds_answers
        && head.headers.has(HeaderFlags::OURS.or(HeaderFlags::ENVOY))
        && fail::said(&head.headers).is_some()
    {
        guard.wishes_to_leave(now);
        if cx.view.hop.trust() != Trust::Trusted {
            fail::strip(&mut head.headers);
        }
    }
    if let Some(translated) = translated {
        translated.answer(head);
    }
}

/// Result of an attempt that a time limit has ended. The limit alone determines whether a retry is possible; `ending` is
/// what the endpoint is judged by.
fn ended_by(limit: TimeLimit, ending: Ending, exposure: Exposure) -> FailedAttempt {
    FailedAttempt {
        ending,
        ..FailedAttempt::new(limit.ending(), limit.reason(), exposure)
    }
}

/// The client's deadline, if the response only says that it has passed. A gRPC library does that for a handler that has
/// not answered, some with `CANCELLED`, so the call is judged like one without a response.
pub(super) fn echoed_deadline(cx: &RequestCx, code: impl FnOnce() -> Option<GrpcCode>) -> Option<TimeLimit> {
    const CANCELLED: u8 = 1;
    const DEADLINE_EXCEEDED: u8 = 4;
    let deadline = cx.time.client_deadline.filter(|_| cx.time.obeys_client)?;
    let is_echo = deadline.saturating_sub(cx.age()) <= super::sidecar::MARGIN
        && matches!(code()?.number(), CANCELLED | DEADLINE_EXCEEDED);
    is_echo.then_some(TimeLimit::Deadline(deadline))
}

/// Ends an attempt whose response did not come in time.
fn timed_out(
    cx: &RequestCx,
    endpoint: &Endpoint,
    stop: GiveUp,
    exchange: Exchange,
    guard: AttemptGuard,
) -> FailedAttempt {
    let exposure = exposure_of(&exchange);
    exchange.abandon(CloseReason::Aborted);
    let GiveUp::Limit(limit) = stop else {
        return FailedAttempt::silent(exposure)
            .reported(guard)
            .because(endpoint, &"it hangs");
    };
    let ending = match limit {
        // A deadline of the client that is too short says nothing about the endpoint.
        _ if has_short_deadline(cx, limit, &guard) => Ending::ClientDeadlineShort,
        _ => limit.ending(),
    };
    guard.ended(ending);
    let what = match ending {
        Ending::ClientFailed => "the client owes content",
        _ => "no answer in time",
    };
    ended_by(limit, ending, exposure).because(endpoint, &what)
}

/// True if the client's deadline has left the endpoint no fair chance to respond, also as the share of one attempt.
fn has_short_deadline(cx: &RequestCx, limit: TimeLimit, guard: &AttemptGuard) -> bool {
    let is_clients = match limit {
        TimeLimit::Deadline(_) => true,
        TimeLimit::PerTryTimeout(_) => cx.shares_deadline(),
        _ => false,
    };
    let written = cx
        .route()
        .map_or(bellwether_core::written::WrittenKeys::NONE, |route| route.written);
    is_clients && !guard.had_time(written, cx.worker.tools.wheel.recent())
}

fn exposure_of(exchange: &Exchange) -> Exposure {
    if exchange.is_sent() {
        Exposure::Maybe
    } else {
        Exposure::Nothing
    }
}

fn not_connected(error: &ConnectError) -> FailedAttempt {
    let ending = match error.failure() {
        Some(UpstreamFailure::ConnectTimeout) => Ending::ConnectTimeout,
        Some(UpstreamFailure::Tls) => Ending::TlsFailed,
        Some(UpstreamFailure::Protocol) => Ending::Malformed,
        Some(_) => Ending::ConnectFailed,
        // A limit of this proxy.
        None => Ending::NotAsked,
    };
    FailedAttempt {
        // Nothing was sent, whatever the cause.
        trigger: Some(RetryTrigger::Connect),
        ..FailedAttempt::new(ending, error.reason(), Exposure::Nothing)
    }
}

fn not_started(endpoint: &Endpoint, error: &ExchangeError) -> FailedAttempt {
    match error {
        ExchangeError::Unsupported => {
            FailedAttempt::new(Ending::NotAsked, Reason::UpgradeRefused, Exposure::Nothing)
        }
        // The connection takes no more requests, and nothing was sent.
        _ => FailedAttempt::new(Ending::StaleConnection, Reason::ConnectFailed, Exposure::Stale)
            .because(endpoint, error),
    }
}

/// Result of an exchange that ended without a response.
fn no_answer(
    cx: &RequestCx,
    cluster: &Cluster,
    endpoint: &Endpoint,
    error: &ExchangeError,
    exchange: Exchange,
    guard: AttemptGuard,
) -> FailedAttempt {
    if let Some(refused) = refused_late(cluster, endpoint, error, cx.worker.tools.wheel.recent()) {
        exchange.abandon(CloseReason::Error);
        let failed = not_connected(&refused);
        guard.ended(failed.ending);
        return failed.because(endpoint, &refused);
    }
    let reset = match error {
        ExchangeError::Reset(code) => Some(GrpcCode::from_reset((*code).into())),
        _ => None,
    };
    if cx.is_grpc
        && let Some(limit) = echoed_deadline(cx, || reset)
    {
        return timed_out(cx, endpoint, GiveUp::Limit(limit), exchange, guard);
    }
    let not_processed = (
        Ending::NotProcessed,
        CloseReason::Goaway,
        Reason::UpstreamReset,
        Exposure::Refused,
    );
    let maybe = exposure_of(&exchange);
    let (ending, close, reason, exposure) = match error {
        // The file of a buffered request cannot be read.
        ExchangeError::Request(BodyError::Io(_))
            if cx.replay.failure().is_none()
                && cx.route().is_some_and(|route| route.request_buffer().is_some()) =>
        {
            (
                Ending::EndedByProxy,
                CloseReason::Aborted,
                Reason::Internal,
                maybe,
            )
        }
        ExchangeError::Request(_) => {
            let failure = cx.replay.failure().unwrap_or(ContentFailure::Gone);
            let ending = match failure {
                ContentFailure::Gone => Ending::ClientLeft,
                ContentFailure::TooLarge | ContentFailure::Malformed => Ending::ClientFailed,
            };
            (ending, CloseReason::Aborted, failure.reason(), maybe)
        }
        _ if !prefers_http2(cx, cluster) && falls_back_to_http1(cluster, endpoint, error) => not_processed,
        ExchangeError::NotProcessed(_) => not_processed,
        // The endpoint closed an idle connection while the request was on its way. That is no failure of the endpoint, but
        // it has certainly not seen the request only if nothing was sent.
        ExchangeError::Lost(_) if exchange.is_reused() && !exchange.is_answered() => (
            Ending::StaleConnection,
            CloseReason::Race,
            Reason::UpstreamClosed,
            match maybe {
                Exposure::Nothing => Exposure::Stale,
                maybe => maybe,
            },
        ),
        ExchangeError::Lost(_) => (
            if exchange.is_first_lost() {
                Ending::BrokeBeforeHead
            } else {
                Ending::BrokeWithOthers
            },
            CloseReason::Error,
            Reason::UpstreamReset,
            maybe,
        ),
        ExchangeError::Reset(_) => (
            Ending::BrokeBeforeHead,
            CloseReason::Error,
            Reason::UpstreamReset,
            Exposure::Maybe,
        ),
        ExchangeError::Protocol(_) | ExchangeError::InvalidHead(_) | ExchangeError::Unsupported => (
            Ending::Malformed,
            CloseReason::Error,
            Reason::UpstreamProtocol,
            Exposure::Maybe,
        ),
    };
    match error {
        ExchangeError::Protocol(fault) => report_invalid(cx, cluster, endpoint, fault),
        ExchangeError::InvalidHead(fault) => report_invalid(cx, cluster, endpoint, fault),
        _ => {}
    }
    exchange.abandon(close);
    guard.ended(ending);
    FailedAttempt {
        reset,
        ..FailedAttempt::new(ending, reason, exposure).because(endpoint, error)
    }
}

/// Tells operators what is wrong with a response, because the service's own log shows a success.
#[cold]
fn report_invalid(cx: &RequestCx, cluster: &Cluster, endpoint: &Endpoint, fault: &str) {
    let now = cx.worker.tools.wheel.recent();
    if endpoint.state.last_failure.record_invalid(fault, now) {
        tracing::warn!(
            cluster = &*cluster.name,
            endpoint = &*endpoint.label,
            request_id = cx.request_id.as_str(),
            fault,
            "an endpoint sent an invalid response"
        );
    }
}
