//! Spans of a sampled request: a server span for the request, and a client span for each attempt.
//!
//! Attributes follow the semantic conventions of OpenTelemetry. Queries are left out, as in the access log. Nothing here
//! is inlined, so that requests without a trace pay only for the test of an `Option`.
//!
//! Invariant: every span whose ID is written into a header is queued, also if its request is cancelled.

use std::cell::Cell;
use std::net::SocketAddr;

use bellwether_core::Reason;
use bellwether_core::blame::Ending;
use http::uri::Authority;
use http::{Method, Version, header};

use crate::request::cx::RequestCx;
use crate::request::trace::{RequestTrace, TraceClock};
use crate::worker::Worker;
use bellwether_cluster::Cluster;
use bellwether_headers::Headers;
use bellwether_message::grpc::GrpcCode;
use bellwether_message::propagation::{SpanIds, TraceFormats};
use bellwether_message::trace::TRACESTATE;
use bellwether_snapshot::TraceSettings;
use bellwether_telemetry::{OtlpSpan, SpanKind};
use bellwether_wire::{ReceivedRequest, RequestBody};

/// Decides whether a request is traced. If so, its headers name the server span from now on, which makes that the parent
/// of mirrors and of the steps of a transaction.
#[inline(never)]
pub(crate) fn begin(
    cx: &mut RequestCx,
    settings: &TraceSettings,
    request: &mut ReceivedRequest<RequestBody>,
) {
    let headers = &mut request.headers;
    let parent = settings.formats.read(headers);
    if !parent
        .is_sampled
        .unwrap_or_else(|| cx.worker.rng.borrow_mut().chance(settings.sample))
    {
        return;
    }
    let new_trace = || u128::from(new_id(&cx.worker)) << 64 | u128::from(new_id(&cx.worker));
    let ids = SpanIds {
        trace: parent.ids.map_or_else(new_trace, |parent| parent.trace),
        span: new_id(&cx.worker),
    };
    settings.formats.write(ids, headers);
    let clock = TraceClock {
        started: cx.started,
        since_epoch: cx.worker.since_epoch(cx.started),
    };
    let parent = parent.ids.map(|parent| parent.span);
    let mut span = OtlpSpan::new(SpanKind::Server, ids.trace, ids.span, parent, clock.since_epoch);
    let state = headers.get_all(TRACESTATE).filter(|_| settings.formats.w3c);
    let state = state
        .filter_map(|line| line.as_str())
        .collect::<Vec<_>>()
        .join(",");
    span.trace_state(&state);
    describe_request(&mut span, cx, headers);
    cx.record.trace = ids.context();
    cx.record.spans = Some(Box::new(RequestTrace {
        span,
        ids,
        formats: settings.formats,
        state,
        clock,
        attempts: Cell::new(0),
        last: Cell::new((0, false)),
        retry: Cell::new(None),
    }));
}

fn describe_request(span: &mut OtlpSpan, cx: &RequestCx, headers: &Headers) {
    let host = || Authority::try_from(headers.get(header::HOST)?.as_bytes()).ok();
    if let Some(authority) = cx.uri.authority().cloned().or_else(host) {
        span.text("server.address", authority.host().trim_matches(['[', ']']));
        span.number("server.port", authority.port_u16().unwrap_or(cx.scheme.port()));
    }
    if let Some(peer) = cx.peer.peer.ip() {
        describe_peer(span, peer);
    }
    span.text("url.scheme", if cx.is_secure() { "https" } else { "http" });
    span.text("url.path", cx.uri.path());
    let version = match cx.version {
        Version::HTTP_3 => "3",
        Version::HTTP_2 => "2",
        Version::HTTP_10 => "1.0",
        _ => "1.1",
    };
    span.text("network.protocol.version", version);
    span.text("client.address", &cx.client_ip.to_string());
    if let Some(agent) = headers.get(header::USER_AGENT) {
        span.text("user_agent.original", &String::from_utf8_lossy(agent.as_bytes()));
    }
    span.text("bellwether.listener", cx.view.source_name());
    span.text("bellwether.request_id", cx.request_id.as_str());
    span.text("bellwether.tls_peer", cx.tls_peer().unwrap_or(""));
}

fn describe_peer(span: &mut OtlpSpan, peer: SocketAddr) {
    span.text("network.peer.address", &peer.ip().to_canonical().to_string());
    span.number("network.peer.port", peer.port());
}

/// Ends the span of a request, if it has one.
#[cold]
pub(crate) fn end(cx: &mut RequestCx) {
    let Some(trace) = cx.record.spans.take() else {
        return;
    };
    let (mut span, record) = (trace.span, &cx.record);
    let route = cx.route().map_or("", |route| &route.name);
    name(&mut span, &cx.method, route);
    span.text("http.route", route);
    span.number("bellwether.attempts", trace.attempts.get());
    span.text("bellwether.reason", record.reason.map_or("", Reason::name));
    describe_response(&mut span, record.status, record.grpc_status);
    let is_planned_end = record.reason == Some(Reason::MaxDuration) && record.status < 500;
    // For a server, mistakes of the client are no errors.
    match (record.reason, record.grpc_status) {
        (Some(reason), _) if reason.status() >= 500 && !is_planned_end => span.fail(reason.name()),
        (_, Some(code @ (2 | 4 | 12..=15))) => span.fail(GrpcCode::new(code).name()),
        _ if record.status >= 500 => span.fail(&record.status.to_string()),
        _ => {}
    }
    queue(&cx.worker, span, trace.clock);
}

/// The open span of one attempt.
#[derive(Debug)]
pub(crate) struct AttemptSpan {
    span: OtlpSpan,
    ids: SpanIds,
    formats: TraceFormats,
    clock: TraceClock,
    /// Scheme and authority of the endpoint.
    origin: String,
    /// Target without its query: that of the client until the request is sent.
    target: String,
}

impl AttemptSpan {
    #[cold]
    pub(crate) fn begin(cx: &RequestCx, trace: &RequestTrace, cluster: &Cluster, index: usize) -> Box<Self> {
        let ids = SpanIds {
            span: new_id(&cx.worker),
            ..trace.ids
        };
        let start = trace.clock.at(cx.worker.tools.wheel.now());
        let mut span = OtlpSpan::new(SpanKind::Client, ids.trace, ids.span, Some(trace.ids.span), start);
        span.trace_state(&trace.state);
        name(&mut span, &cx.method, &cluster.name);
        let endpoint = &cluster.endpoints[index];
        span.text("server.address", &endpoint.host);
        if let Some(address) = endpoint.address.ip() {
            span.number("server.port", address.port());
            describe_peer(&mut span, address);
        }
        span.text("bellwether.cluster", &cluster.name);
        span.text("bellwether.cause", cause(cx, trace));
        let before = trace.attempts.replace(trace.attempts.get() + 1);
        span.number("bellwether.attempt", before + 1);
        if before > 0 {
            span.number("http.request.resend_count", before);
        }
        if let (Some(_), Some(routed_to)) = (&cluster.leadership, cx.upstream.routed_to) {
            let leads = routed_to.leader == u32::try_from(index).ok();
            span.text("bellwether.role", if leads { "leader" } else { "replica" });
        }
        let scheme = if cluster.tls.is_some() { "https" } else { "http" };
        Box::new(Self {
            origin: format!("{scheme}://{}", endpoint.authority.to_str().unwrap_or("")),
            target: cx.uri.path().to_owned(),
            span,
            ids,
            formats: trace.formats,
            clock: trace.clock,
        })
    }

    /// Records how the request is sent.
    #[cold]
    pub(crate) fn sent(&mut self, target: &str, is_http2: bool) {
        target
            .split('?')
            .next()
            .unwrap_or(target)
            .clone_into(&mut self.target);
        let version = if is_http2 { "2" } else { "1.1" };
        self.span.text("network.protocol.version", version);
    }

    /// Copies the headers, with this span as the parent. Trace headers that the route has removed stay away.
    #[cold]
    pub(crate) fn headers(&self, shared: &Headers) -> Headers {
        let mut headers = shared.clone();
        self.formats.present_in(shared).write(self.ids, &mut headers);
        headers
    }

    /// Ends the span; `status` is 0 without a response.
    #[cold]
    pub(crate) fn end(mut self, worker: &Worker, ending: Ending, status: u16, grpc_status: Option<u8>) {
        let span = &mut self.span;
        match &self.target {
            path if path.starts_with('/') => span.text("url.full", &(self.origin + path)),
            // The target for a forward proxy.
            url if url.contains("://") => span.text("url.full", url),
            _ => span.text("url.full", &self.origin),
        }
        let reason = reason(ending);
        span.text("bellwether.reason", reason.unwrap_or_else(Reason::name));
        describe_response(span, status, grpc_status);
        match (reason, grpc_status) {
            (_, Some(code @ 1..)) => span.fail(GrpcCode::new(code).name()),
            (Err(reason), _) => span.fail(reason.name()),
            _ if status >= 400 => span.fail(&status.to_string()),
            _ => {}
        }
        queue(worker, self.span, self.clock);
    }
}

/// Word for the event that has led to the attempt that begins now.
fn cause(cx: &RequestCx, trace: &RequestTrace) -> &'static str {
    let (counted, was_fallback) = trace.last.replace((cx.attempts, cx.upstream.is_fallback));
    match trace.retry.take() {
        _ if cx.upstream.is_fallback && !was_fallback => "fallback",
        _ if trace.attempts.get() == 0 => "first",
        Some(trigger) => trigger.name(),
        // The request counts copies only when they have ended.
        None if counted == cx.attempts => "hedge",
        None => "consistency",
    }
}

/// Word for the end of an attempt, or the reason for which it has failed.
const fn reason(ending: Ending) -> Result<&'static str, Reason> {
    match ending {
        Ending::Answered | Ending::Switched => Ok("response"),
        Ending::AnsweredFailure | Ending::RefusedFurtherOn => Ok("failure_status"),
        Ending::AskedForLess => Ok("pushback"),
        Ending::NotAsked => Ok("not_sent"),
        Ending::ClientLeft
        | Ending::ClientLeftAnswer
        | Ending::ClientFailed
        | Ending::ClientStoppedReading
        | Ending::EndedByProxy
        | Ending::Copy => Ok("cancelled"),
        Ending::ConnectFailed => Err(Reason::ConnectFailed),
        Ending::ConnectTimeout => Err(Reason::ConnectTimeout),
        Ending::TlsFailed => Err(Reason::TlsFailed),
        Ending::StaleConnection => Err(Reason::UpstreamClosed),
        Ending::BrokeBeforeHead
        | Ending::BrokeWithOthers
        | Ending::NotProcessed
        | Ending::BrokeOff
        | Ending::BrokeOffLate => Err(Reason::UpstreamReset),
        Ending::Malformed => Err(Reason::UpstreamProtocol),
        Ending::TimedOut | Ending::AttemptTimedOut | Ending::Silent | Ending::ClientDeadlineShort => {
            Err(Reason::UpstreamTimeout)
        }
    }
}

/// Sets name and method. Collectors index both, so they never contain a method that a client has made up.
fn name(span: &mut OtlpSpan, method: &Method, target: &str) {
    let (in_name, attribute) = match method.as_str() {
        known @ ("GET" | "HEAD" | "POST" | "PUT" | "PATCH" | "DELETE" | "OPTIONS" | "CONNECT" | "TRACE"
        | "QUERY") => (known, known),
        other => {
            span.text("http.request.method_original", other);
            ("HTTP", "_OTHER")
        }
    };
    span.name(format!("{in_name} {target}").trim_end());
    span.text("http.request.method", attribute);
}

fn describe_response(span: &mut OtlpSpan, status: u16, grpc_status: Option<u8>) {
    if status != 0 {
        span.number("http.response.status_code", status);
    }
    if let Some(code) = grpc_status {
        span.number("rpc.grpc.status_code", code);
    }
}

fn queue(worker: &Worker, span: OtlpSpan, clock: TraceClock) {
    worker
        .metrics
        .spans
        .push(worker.id, span, clock.at(worker.tools.wheel.now()));
}

/// Random ID; 0 is not a valid one.
fn new_id(worker: &Worker) -> u64 {
    worker.rng.borrow_mut().next_u64().max(1)
}
