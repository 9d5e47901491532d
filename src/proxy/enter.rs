//! First step of a request: checks it and finds its route.

use std::borrow::Cow;
use std::sync::Arc;

use bellwether_core::shed::OverloadLevel;
use bellwether_core::{Phase, Reason};
use http::uri::Authority;
use http::{HeaderValue, Method, Version, header};
use http_body::Body as _;

use super::cx::RequestCx;
use super::edge_request::EdgeRequest;
use super::spans;
use super::worker::ConnectionView;
use bellwether_headers::{HeaderFlags, Headers, TextValue, ValueRef};
use bellwether_message::forwarded::Scheme;
use bellwether_message::path::Spellings;
use bellwether_message::redirect::RedirectedRequest;
use bellwether_message::replay::Replay;
use bellwether_message::template::TemplateValues;
use bellwether_message::{grpc, hygiene, path, trace};
use bellwether_route::{KeySource, RequestView};
use bellwether_snapshot::Route;
use bellwether_snapshot::edge::EdgeRules;
use bellwether_wire::http1::target::WrittenTarget;
use bellwether_wire::{ReceivedRequest, RequestBody};

/// A checked request.
#[derive(Debug)]
pub(super) struct Entered {
    /// Authority as received; empty if there is none.
    pub(super) host: TextValue,
    /// Normalised path, if it differs from the received one.
    path: Option<String>,
    uri: http::Uri,
    /// Path and query as received, if the URI spells them differently.
    written: Option<WrittenTarget>,
    /// The service gets the path as received.
    is_as_sent: bool,
    /// Protocol that the client asks to upgrade to.
    pub(super) upgrade: Option<HeaderValue>,
    /// The client uses extended CONNECT (RFC 8441).
    pub(super) extended: bool,
    /// Kinds of special headers that are present.
    pub(super) seen: HeaderFlags,
}

impl Entered {
    pub(super) fn host(&self) -> &str {
        &self.host
    }

    pub(super) fn path(&self) -> &str {
        self.path.as_deref().unwrap_or_else(|| target_path(&self.uri))
    }

    pub(super) fn query(&self) -> Option<&str> {
        self.uri.query()
    }

    /// Path and query that are forwarded unless a rewrite changes them.
    pub(super) fn target(&self) -> Cow<'_, str> {
        let sent = self.sent();
        if self.is_as_sent {
            return Cow::Borrowed(sent);
        }
        match sent.split_once('?') {
            None => Cow::Borrowed(self.path()),
            Some((_, query)) => Cow::Owned(format!("{}?{query}", self.path())),
        }
    }

    /// Path and query as received.
    fn sent(&self) -> &str {
        match (&self.written, self.uri.path_and_query()) {
            (Some(written), _) => written.as_str(),
            (None, Some(sent)) => sent.as_str(),
            (None, None) => "/",
        }
    }

    fn spellings(&self) -> Spellings<'_> {
        let one = self.path();
        let sent = match self.is_as_sent {
            true => self.sent().split('?').next().unwrap_or(one),
            false => one,
        };
        Spellings { one, sent }
    }

    /// Target after the rewrite of the route; none if it stays the same.
    pub(super) fn rewritten(&self, route: &Route) -> Result<Option<String>, Reason> {
        let Some(rewrite) = &route.rewrite else {
            return Ok(None);
        };
        let query = self.sent().split_once('?').map(|(_, query)| query);
        let prefix = route.path.matched_prefix(self.path());
        rewrite
            .target(self.spellings(), query, prefix)
            .or(Err(Reason::ClientProtocol))
    }

    pub(super) fn values<'a>(&'a self, cx: &'a RequestCx, route: &'a str) -> TemplateValues<'a> {
        TemplateValues {
            client_ip: cx.client_ip,
            host: self.host(),
            path: self.path(),
            request_id: cx.request_id.as_str(),
            route,
            cluster: "",
            endpoint: "",
            tls_peer: cx.tls_peer().unwrap_or(""),
        }
    }

    pub(super) fn asked<'a>(&'a self, scheme: Scheme, route: &'a Route) -> RedirectedRequest<'a> {
        RedirectedRequest {
            scheme,
            host: self.host(),
            path: self.spellings(),
            query: self.query(),
            matched_prefix: route.path.matched_prefix(self.path()),
        }
    }

    pub(super) fn key_source<'a>(
        &'a self,
        cx: &'a RequestCx,
        route: &'a Arc<Route>,
        headers: &'a Headers,
    ) -> KeySource<'a> {
        KeySource {
            client_ip: cx.client_ip,
            host: self.host(),
            path: self.path(),
            query: self.query(),
            route: &route.name,
            tls_peer: cx.tls_peer(),
            headers,
        }
    }
}

fn target_path(uri: &http::Uri) -> &str {
    let path = uri.path();
    if path.is_empty() { "/" } else { path }
}

/// Checks a request and finds its route. Headers that end at this hop are removed.
pub(super) fn enter(
    view: &ConnectionView,
    cx: &mut RequestCx,
    request: &mut ReceivedRequest<RequestBody>,
) -> Result<Entered, Reason> {
    if let Some(settings) = &view.snapshot.tracing {
        spans::begin(cx, settings, request);
    }
    let body = std::mem::take(&mut request.body);
    let (uri, version) = (std::mem::take(&mut request.uri), request.version);
    let (extended, written) = (request.protocol.take(), request.written.take());
    let headers = &mut request.headers;
    if version == Version::HTTP_2 {
        hygiene::join_cookies(headers);
    }
    let host = host_of(cx, &uri, headers, version)?;
    if !view.snapshot.access_fields.is_empty() {
        cx.record.host = Some((*host).into());
    }
    if cx.method == Method::CONNECT && extended.is_none() {
        // A gateway serves origins; it is no proxy to arbitrary hosts.
        return Err(Reason::MethodUnsupported);
    }
    let path = normal_path(cx, &uri)?;
    let seen = headers.flags();
    let upgrade = match &extended {
        Some(protocol) => Some(HeaderValue::from_str(protocol).or(Err(Reason::ClientProtocol))?),
        None if seen.any(HeaderFlags::UPGRADE) => hygiene::upgrade_asked(&cx.method, version, headers),
        None => None,
    };
    let request_view = RequestView {
        host: &host,
        path: path.as_deref().unwrap_or_else(|| target_path(&uri)),
        query: uri.query(),
        // RFC 8441 §5: the bootstrapped request is a GET.
        method: if extended.is_some() {
            &Method::GET
        } else {
            &cx.method
        },
        headers,
        client_ip: cx.client_ip,
    };
    cx.phase.set(Phase::Route);
    let index = route_of(view, cx, &request_view).ok_or(Reason::NoRoute)?;
    let is_as_sent = path.is_none() || view.listener.passes(&request_view, uri.path());
    cx.enter_route(index);
    if seen.any(HeaderFlags::TRACE) {
        cx.record.trace = trace::take(headers);
    }
    hygiene::clean_request(headers, view.hop.trust());
    cx.is_grpc = cx.method == Method::POST && version == Version::HTTP_2 && grpc::is_grpc(headers);
    let route = cx.route(view).ok_or(Reason::NoRoute)?;
    if let Some(rules) = &route.edge {
        // Before the limit of the body, because a 413 needs the headers of CORS too.
        begin_edge(cx, rules, &host, headers);
    }
    if !body.is_end_stream() {
        cx.replay = content(cx, route, body)?;
    }
    if uri.authority().is_some() && !seen.any(HeaderFlags::HOST) {
        headers.append(header::HOST, &host);
    }
    Ok(Entered {
        host,
        path,
        uri,
        written,
        is_as_sent,
        upgrade,
        extended: extended.is_some(),
        seen,
    })
}

/// Index of the request's route in its snapshot.
#[inline]
fn route_of(view: &ConnectionView, cx: &RequestCx, request: &RequestView<'_>) -> Option<u32> {
    match view.listener.table.find(request) {
        Some(found) => view.listener.routes.get(found).copied(),
        None => to_original_destination(view, cx, request.headers),
    }
}

/// Route of a captured request that matches no configured one. The destination gets the protocol that the client spoke,
/// except after TLS: there HTTP/2 was agreed with this proxy, and only gRPC shows that the destination speaks it.
#[cold]
fn to_original_destination(view: &ConnectionView, cx: &RequestCx, headers: &Headers) -> Option<u32> {
    let appended = view.listener.capture.as_ref()?.unrouted.as_ref()?;
    let http1 = view.snapshot.routes.len().checked_sub(appended.len())?;
    let is_http2 = cx.version == Version::HTTP_2 && (cx.peer.tls.is_none() || grpc::is_grpc(headers));
    u32::try_from(http1 + usize::from(is_http2)).ok()
}

/// Host of a request, from its target or its `Host` header; empty if there is none.
fn host_of(
    cx: &mut RequestCx,
    uri: &http::Uri,
    headers: &Headers,
    version: Version,
) -> Result<TextValue, Reason> {
    let named = if version == Version::HTTP_2 {
        Some(hygiene::authority(uri.authority(), headers, version).map_err(|error| bad_request(cx, &error))?)
    } else {
        // The parser has refused requests without a host, with two, or with an invalid one; only HTTP/1.0 may have none.
        uri.authority().map(Authority::as_str)
    };
    let host = match named {
        Some(named) => Some(ValueRef::new(named.as_bytes()).ok_or(Reason::ClientProtocol)?),
        None => headers.of_kind(HeaderFlags::HOST).next(),
    };
    Ok(host.and_then(ValueRef::to_text).unwrap_or_default())
}

/// Normalised path, if it differs from the received one.
fn normal_path(cx: &mut RequestCx, uri: &http::Uri) -> Result<Option<String>, Reason> {
    if uri.path() == "*" && cx.method == Method::OPTIONS {
        return Ok(None);
    }
    match path::normalise(uri.path()) {
        Ok(Cow::Borrowed(_)) => Ok(None),
        Ok(Cow::Owned(path)) => Ok(Some(path)),
        Err(error) => Err(bad_request(cx, &error)),
    }
}

/// Body of a request. As much of it is kept as the route may send again.
fn content(cx: &RequestCx, route: &Route, body: RequestBody) -> Result<Replay, Reason> {
    let of_route = route.edge.as_ref().and_then(|rules| rules.max_body);
    let max_body = of_route.unwrap_or(cx.view.listener.max_body);
    if let (Some(limit), Some(length)) = (max_body, body.size_hint().exact())
        && length > limit
    {
        return Err(Reason::BodyTooLarge);
    }
    let keep = match (&route.retry, &route.fallback) {
        (Some(retry), _) => retry.max_body,
        (None, Some(_)) => KEPT_FOR_FALLBACK,
        (None, None) => 0,
    };
    let keep = match cx.worker.tools.level() {
        OverloadLevel::Normal => keep,
        level => usize::try_from(level.replay_size(keep as u64)).unwrap_or(keep),
    };
    Ok(Replay::new(body, keep, max_body))
}

#[cold]
#[inline(never)]
fn begin_edge(cx: &mut RequestCx, rules: &EdgeRules, host: &str, headers: &Headers) {
    let scheme = cx.view.hop.client_scheme(headers, cx.client_ip);
    cx.edge = Some(Box::new(EdgeRequest::new(rules, headers, scheme)));
    if rules.error_page.is_some() {
        cx.record.host = Some(host.into());
    }
}

/// Bodies up to this size are kept for a fallback on a route without retries; the same as the default of retries.
const KEPT_FOR_FALLBACK: usize = 64 * 1024;

pub(super) fn bad_request(cx: &mut RequestCx, error: &dyn std::error::Error) -> Reason {
    cx.refusal.detail = Some(error.to_string().into());
    Reason::ClientProtocol
}
