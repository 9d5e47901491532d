//! First step of a request: checks it and finds its route.

use std::borrow::Cow;
use std::rc::Rc;

use bellwether_core::shed::OverloadLevel;
use bellwether_core::{Phase, Reason};
use http::uri::Authority;
use http::{HeaderValue, Method, Version, header};
use http_body::Body as _;

use crate::edge::edge_request::EdgeRequest;
use crate::request::cx::RequestCx;
use crate::request::view::{CALLED_ROUTE, ConnectionView, OWN_ROUTE};
use crate::request::{control, extras, kubelet, logged_headers, passed, spans};
use bellwether_headers::{HeaderFlags, Headers, TextValue, ValueRef};
use bellwether_message::forwarded::{Scheme, Trust};
use bellwether_message::grpc_web::WebCall;
use bellwether_message::path::{PathDifference, Spellings};
use bellwether_message::redirect::RedirectedRequest;
use bellwether_message::replay::Replay;
use bellwether_message::{etag, grpc, hygiene, path, readings, reverse, trace};
use bellwether_route::RequestView;
use bellwether_snapshot::edge::EdgeRules;
use bellwether_snapshot::mesh::MeshConnection;
use bellwether_snapshot::{OtherSpelling, Route};
use bellwether_wire::base64_body::Base64Body;
use bellwether_wire::http1::target::WrittenTarget;
use bellwether_wire::{ReceivedRequest, RequestBody};

/// A checked request.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct Entered {
    /// Authority as received; empty if there is none.
    pub(crate) host: TextValue,
    /// Normalised path, if it differs from the received one.
    path: Option<Rc<str>>,
    pub(super) uri: http::Uri,
    /// Path and query as received, if the URI spells them differently.
    written: Option<WrittenTarget>,
    /// The service gets the path as received.
    pub(super) is_as_sent: bool,
    /// The request was captured, and no written route matches it.
    pub(crate) is_passed: bool,
    /// It is passed on to a forward proxy, so its target keeps its authority.
    pub(super) is_for_proxy: bool,
    /// Protocol that the client asks to upgrade to.
    pub(crate) upgrade: Option<HeaderValue>,
    /// The client uses extended CONNECT (RFC 8441).
    pub(crate) extended: bool,
    /// Kinds of special headers that are present.
    pub(crate) seen: HeaderFlags,
    /// Set if a restricting route covers the request in another spelling.
    pub(super) other_spelling: Option<Box<OtherSpelling>>,
    /// True if that cover was dropped because the request is for a file. It must not reach a cluster, even if the file is gone.
    pub(crate) is_only_for_file: bool,
}

impl Entered {
    /// Gives the path the spelling that the rewrite of the request's route expects.
    #[cold]
    pub(super) fn respell_for_rewrite(&mut self) {
        if let Some(path) = (self.other_spelling.as_ref()).and_then(|spelling| spelling.path_to_rewrite()) {
            self.path = Some(path.into());
            self.is_as_sent = false;
        }
    }

    /// The route whose folder has to be looked at before a restricting route may cover the request.
    pub(super) fn file_route(&self, method: &Method) -> Option<u32> {
        let route = self.other_spelling.as_ref()?.file_route()?;
        (matches!(*method, Method::GET | Method::HEAD) && self.upgrade.is_none()).then_some(route)
    }

    /// Drops the cover of a request that has found a file, and gives it to the route at `index`, which serves that file.
    #[cold]
    pub(super) fn keep_for_file(
        &mut self,
        view: &ConnectionView,
        cx: &mut RequestCx,
        index: u32,
        headers: &mut Headers,
    ) {
        self.other_spelling = None;
        self.is_only_for_file = true;
        let Some(route) = view.route(index).filter(|_| cx.route != Some(index)) else {
            return;
        };
        cx.move_to_route(index);
        let before = cx.edge.take();
        if let Some(rules) = &route.edge {
            begin_edge(cx, rules, headers);
        }
        // These come from headers that have been removed or changed since.
        if let (Some(edge), Some(before)) = (&mut cx.edge, before) {
            edge.proxy_credentials = before.proxy_credentials;
            if !before.edits.cached.is_empty() {
                edge.edits.cached = before.edits.cached;
            }
        }
    }

    /// The same request for another normalised path.
    pub(crate) fn with_path(&self, path: &str) -> Self {
        Self {
            host: self.host.clone(),
            path: Some(path.into()),
            uri: self.uri.clone(),
            written: None,
            is_as_sent: false,
            upgrade: self.upgrade.clone(),
            other_spelling: None,
            ..*self
        }
    }

    /// True unless the request is an upgrade, matches no written route, or is covered by further routes.
    pub(crate) const fn is_ordinary(&self) -> bool {
        self.upgrade.is_none() && !self.is_passed && self.other_spelling.is_none()
    }

    /// A copy of a request that [is ordinary](Self::is_ordinary).
    pub(crate) fn copy_of_ordinary(&self) -> Self {
        debug_assert!(self.is_ordinary(), "the copy would lose its restrictions");
        Self {
            host: self.host.clone(),
            path: self.path.clone(),
            uri: self.uri.clone(),
            written: self.written.clone(),
            upgrade: None,
            other_spelling: None,
            ..*self
        }
    }

    pub(crate) fn host(&self) -> &str {
        &self.host
    }

    pub(crate) fn path(&self) -> &str {
        self.path.as_deref().unwrap_or_else(|| target_path(&self.uri))
    }

    pub(crate) fn query(&self) -> Option<&str> {
        self.uri.query()
    }

    /// Target that is forwarded unless a rewrite changes it.
    pub(crate) fn target(&self) -> Cow<'_, str> {
        match self.is_for_proxy {
            true => Cow::Owned(passed::target_for_proxy(&self.uri, &self.path_and_query())),
            false => self.path_and_query(),
        }
    }

    #[inline]
    fn path_and_query(&self) -> Cow<'_, str> {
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

    /// Paths other than the normalised one as which a service may read the forwarded path.
    pub(crate) fn other_readings(&self) -> Vec<String> {
        let forwarded = self.spellings().with_slashes();
        let mut all = readings::of(&forwarded);
        all.push(forwarded.into_owned());
        all.retain(|reading| reading != self.path());
        all
    }

    /// Target after the rewrite of the route; none if it stays the same.
    pub(crate) fn rewritten(&self, cx: &mut RequestCx, route: &Route) -> Result<Option<String>, Reason> {
        let Some(rewrite) = &route.rewrite else {
            return Ok(None);
        };
        let query = self.sent().split_once('?').map(|(_, query)| query);
        let prefix = route.path.matched_prefix(self.path());
        rewrite
            .target(self.spellings(), query, prefix)
            .map_err(|error| bad_request(cx, &error))
    }

    /// Tells the service of a prefix that the route's rewrite removes.
    #[cold]
    pub(crate) fn announce_prefix(&self, route: &Route, headers: &mut Headers) {
        let matched = route.path.matched_prefix(self.path());
        if let Some(prefix) = (route.rewrite.as_ref()).and_then(|rewrite| rewrite.replaced_prefix(matched))
            && !route.request_headers.adds(&reverse::FORWARDED_PREFIX)
        {
            prefix.announce(headers);
        }
    }

    pub(crate) fn asked<'a>(&'a self, scheme: Scheme, route: &'a Route) -> RedirectedRequest<'a> {
        RedirectedRequest {
            scheme,
            host: self.host(),
            path: self.spellings(),
            query: self.query(),
            matched_prefix: route.path.matched_prefix(self.path()),
        }
    }
}

fn target_path(uri: &http::Uri) -> &str {
    let path = uri.path();
    if path.is_empty() { "/" } else { path }
}

/// Checks a request and finds its route. Headers that end at this hop are removed.
pub(crate) fn enter(
    view: &ConnectionView,
    cx: &mut RequestCx,
    request: &mut ReceivedRequest<RequestBody>,
) -> Result<Entered, Reason> {
    if let Some(settings) = &view.snapshot.tracing {
        spans::begin(cx, settings, request);
    }
    let mut body = std::mem::take(&mut request.body);
    let (uri, version) = (std::mem::take(&mut request.uri), request.version);
    let (extended, written) = (request.protocol.take(), request.written.take());
    let headers = &mut request.headers;
    if version >= Version::HTTP_2 {
        hygiene::join_cookies(headers);
    }
    let host = host_of(cx, &uri, headers, version)?;
    cx.record.host = Some(host.clone());
    if uri.authority().is_some() && !headers.has(HeaderFlags::HOST) {
        headers.append(header::HOST, &host);
    }
    // Before the forwarding headers are settled, because they tell whose request this is.
    if view.hop.trust() == Trust::Trusted && headers.has(HeaderFlags::OURS.or(HeaderFlags::ENVOY)) {
        control::remove_visitors_headers(view, &cx.peer, headers);
    }
    if view.has_extras {
        extras::prepare(view, cx, &host, headers)?;
    }
    check_form(cx, &uri, extended.is_some())?;
    let is_simple = path::is_simple(uri.path());
    let path = if is_simple { None } else { normal_path(cx, &uri)? };
    if let Some(protocol) = &extended {
        offer_as_upgrade(protocol, headers);
    }
    let seen = headers.flags();
    let request_view = RequestView {
        host: &host,
        path: path.as_deref().unwrap_or_else(|| target_path(&uri)),
        query: uri.query(),
        // RFC 8441 §5: the bootstrapped request is a GET.
        method: if extended.is_some() {
            &Method::GET
        } else {
            &request.method
        },
        headers,
        client_ip: cx.client_ip,
        is_https: cx.is_secure(),
        connection: &view.facts,
    };
    cx.phase.set(Phase::Route);
    let index = match &view.role {
        Some(role) if matches!(**role, MeshConnection::FromNode) => kubelet::route(view, cx, &uri, seen)?,
        Some(_) | None => None,
    };
    let simple = view.listener().filter(|_| is_simple);
    let mut other_spelling = None;
    let (found, is_as_sent) = match simple.and_then(|listener| listener.resolve_simple(&request_view)) {
        Some(resolved) => (resolved.index, true),
        None if index.is_some() => (None, true),
        None => resolve(view, cx, &request_view, uri.path(), &mut other_spelling)?,
    };
    let index = index.or_else(|| route_of(view, found)).ok_or(Reason::NoRoute)?;
    cx.enter_route(index);
    if let Some(denial) = view
        .outgoing
        .as_ref()
        .and_then(|outgoing| outgoing.denial.as_ref())
    {
        cx.refusal.detail = Some(std::sync::Arc::clone(denial));
        cx.refusal.is_about_request = true;
        return Err(Reason::Denied);
    }
    let upgrade = match extended.is_some() || seen.any(HeaderFlags::UPGRADE) {
        true => upgrade_asked(cx, found, &request_view, extended.as_deref())?,
        false => None,
    };
    if seen.any(HeaderFlags::TRACE) {
        cx.record.trace = trace::take(headers);
    }
    cx.is_grpc = cx.method == Method::POST && version >= Version::HTTP_2 && grpc::is_grpc(headers);
    let route = cx.route_in(view).ok_or(Reason::NoRoute)?;
    if cx.record.headers.is_some() {
        logged_headers::keep_passed_on(&view.snapshot, cx, route, headers);
    }
    if let Some(rules) = &route.edge {
        // Before the headers for this proxy are removed, and before the limit of the body: a 413 needs CORS too.
        begin_edge(cx, rules, headers);
        if rules.grpc_web {
            translate_grpc_web(cx, headers, &mut body);
        }
    }
    let is_passed = found.is_none() && view.listener().is_some();
    match is_passed {
        true => passed::clean_request(view, headers),
        false => hygiene::clean_request(headers, view.hop.trust()),
    }
    if !body.is_end_stream() {
        cx.replay = content(cx, route, body)?;
    }
    let mut entered = Entered {
        host,
        path,
        uri,
        written,
        is_as_sent,
        is_passed,
        is_for_proxy: false,
        upgrade,
        extended: extended.is_some(),
        seen,
        other_spelling,
        is_only_for_file: false,
    };
    if entered.other_spelling.is_some() && entered.file_route(&cx.method).is_none() {
        entered.respell_for_rewrite();
    }
    if is_passed {
        passed::settle_target(cx, &mut entered)?;
    }
    Ok(entered)
}

/// Refuses targets that name no path.
#[inline]
fn check_form(cx: &mut RequestCx, uri: &http::Uri, is_extended: bool) -> Result<(), Reason> {
    if cx.method == Method::CONNECT && !is_extended {
        // A gateway serves origins; it is no proxy to arbitrary hosts. A captured request may be on its way to one.
        let is_captured = cx
            .view
            .listener()
            .is_some_and(|listener| listener.capture.is_some());
        if !is_captured || cx.version >= Version::HTTP_2 {
            return Err(Reason::MethodUnsupported);
        }
    }
    // `Uri` reads a `:path` of `?a` as `/?a`, but it would be forwarded as it is.
    if cx.version >= Version::HTTP_2
        && uri
            .path_and_query()
            .is_some_and(|target| target.as_str().starts_with('?'))
    {
        return Err(bad_request(cx, &path::PathError::NoSlash));
    }
    Ok(())
}

/// Lets routes see the protocol of an extended CONNECT as that of an upgrade. The headers are removed with those of one hop.
#[cold]
fn offer_as_upgrade(protocol: &str, headers: &mut Headers) {
    if let Ok(protocol) = HeaderValue::from_str(protocol) {
        headers.insert(http::header::UPGRADE, protocol);
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    }
}

/// Index of the request's route in its snapshot.
#[inline]
fn route_of(view: &ConnectionView, found: Option<usize>) -> Option<u32> {
    match (view.listener(), found) {
        (Some(listener), Some(found)) => listener.routes.get(found).copied(),
        (Some(_), None) => view.route(CALLED_ROUTE).map(|_| CALLED_ROUTE),
        (None, _) => Some(OWN_ROUTE),
    }
}

/// Index in the listener's table for a request that may have several readings, and whether its path is forwarded as it was sent.
#[cold]
fn resolve(
    view: &ConnectionView,
    cx: &mut RequestCx,
    request: &RequestView<'_>,
    sent: &str,
    other_spelling: &mut Option<Box<OtherSpelling>>,
) -> Result<(Option<usize>, bool), Reason> {
    let Some(listener) = view.listener() else {
        return Ok((None, !matches!(path::difference(sent), PathDifference::Dots)));
    };
    let resolved = listener.resolve_with_spelling(&view.snapshot, request, sent);
    let resolved = resolved.map(|(resolved, spelling)| {
        *other_spelling = spelling.map(Box::new);
        resolved
    });
    match resolved {
        Ok(resolved) if resolved.is_denied => {
            let rule = listener.denied_by(&view.snapshot, request, sent, resolved.index);
            let peer = request.connection.peer.as_deref();
            let peer = peer.unwrap_or("a client without a SPIFFE ID");
            cx.refusal.detail = Some(format!("{rule} does not admit {peer}").into());
            Err(Reason::Denied)
        }
        Ok(resolved)
            if request.method == Method::CONNECT
                && (resolved.index.is_some() || !listener.passes_connect(&view.snapshot, request)) =>
        {
            Err(Reason::MethodUnsupported)
        }
        Ok(resolved) => Ok((resolved.index, resolved.is_as_sent)),
        Err(error) => Err(bad_request(cx, &error)),
    }
}

/// Protocol to which the endpoint is asked to switch, for a request with `Upgrade` or an extended CONNECT. `index` is that of
/// the route in the listener's table.
///
/// # Errors
/// An extended CONNECT names a protocol that is not passed on. Unlike an offer of HTTP/1.1, it cannot be ignored.
#[cold]
fn upgrade_asked(
    cx: &mut RequestCx,
    index: Option<usize>,
    request: &RequestView<'_>,
    extended: Option<&str>,
) -> Result<Option<HeaderValue>, Reason> {
    let Some(protocol) = extended else {
        let view = &cx.view;
        let offer = hygiene::upgrade_asked(&cx.method, cx.version, request.headers);
        return Ok(offer.filter(|offer| {
            offer != "h2c"
                || (view.listener())
                    .is_some_and(|listener| listener.passes_h2c(&view.snapshot, index, request.path))
        }));
    };
    match HeaderValue::from_str(protocol) {
        Ok(protocol) if hygiene::is_for_service(protocol.as_bytes()) => Ok(Some(protocol)),
        _ => {
            cx.refusal.detail =
                Some("the protocol of an extended CONNECT must be one name, and not HTTP or TLS".into());
            cx.refusal.is_about_request = true;
            Err(Reason::UpgradeRefused)
        }
    }
}

/// Host of a request, from its target or its `Host` header; empty if there is none.
fn host_of(
    cx: &mut RequestCx,
    uri: &http::Uri,
    headers: &Headers,
    version: Version,
) -> Result<TextValue, Reason> {
    let named = if version >= Version::HTTP_2 {
        if let (Some(last), Some(sent)) = (&*cx.view.last_host.borrow(), uri.authority())
            && **last == *sent.as_str()
            && !headers.has(HeaderFlags::HOST)
        {
            return Ok(last.clone());
        }
        Some(hygiene::authority(uri.authority(), headers, version).map_err(|error| bad_request(cx, &error))?)
    } else {
        // The parser has refused requests without a host, with two, or with an invalid one; only HTTP/1.0 may have none.
        uri.authority().map(Authority::as_str)
    };
    let sent = named.map_or_else(
        || {
            headers
                .of_kind(HeaderFlags::HOST)
                .next()
                .map_or(&b""[..], ValueRef::as_bytes)
        },
        str::as_bytes,
    );
    match &mut *cx.view.last_host.borrow_mut() {
        Some(last) if last.as_bytes() == sent => Ok(last.clone()),
        last => {
            let host = ValueRef::new(sent).ok_or(Reason::ClientProtocol)?;
            Ok(last.insert(host.to_text().unwrap_or_default()).clone())
        }
    }
}

/// Normalised path, if it differs from the received one.
#[cold]
fn normal_path(cx: &mut RequestCx, uri: &http::Uri) -> Result<Option<Rc<str>>, Reason> {
    if uri.path() == "*" && cx.method == Method::OPTIONS {
        return Ok(None);
    }
    let normalised = match cx.view.listener() {
        Some(listener) => listener.path_to_match(uri.path()),
        None => path::normalise(uri.path()),
    };
    match normalised {
        Ok(Cow::Borrowed(_)) => Ok(None),
        Ok(Cow::Owned(path)) => {
            cx.normal_path = Some(path.into());
            Ok(cx.normal_path.clone())
        }
        Err(error) => Err(bad_request(cx, &error)),
    }
}

/// Body of a request. As much of it is kept as the route may send again.
fn content(cx: &RequestCx, route: &Route, body: RequestBody) -> Result<Replay, Reason> {
    let of_route = route.edge.as_ref().and_then(|rules| rules.max_body);
    let max_body = of_route.unwrap_or_else(|| cx.view.listener()?.max_body);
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
fn begin_edge(cx: &mut RequestCx, rules: &EdgeRules, headers: &mut Headers) {
    let scheme = cx.view.hop.client_scheme(headers, cx.client_ip);
    cx.edge = Some(Box::new(EdgeRequest::new(rules, headers, scheme)));
    if rules.compression.is_some() {
        etag::restore(headers);
    }
}

/// Turns a gRPC-Web call into a gRPC call.
#[cold]
#[inline(never)]
fn translate_grpc_web(cx: &mut RequestCx, headers: &mut Headers, body: &mut RequestBody) {
    if cx.method == Method::POST
        && let Some(edge) = &mut cx.edge
        && let Some(call) = WebCall::translate_request(headers)
    {
        if call.is_request_text {
            *body = Base64Body::decode(std::mem::take(body));
        }
        cx.is_grpc = true;
        edge.wants_html = false;
        edge.edits.web_call = Some(call);
    }
}

/// Bodies up to this size are kept for a fallback on a route without retries; the same as the default of retries.
const KEPT_FOR_FALLBACK: usize = 64 * 1024;

/// Refuses a request for a fault that its client and the access log are told.
pub(crate) fn bad_request(cx: &mut RequestCx, error: &dyn std::error::Error) -> Reason {
    cx.refusal.detail = Some(error.to_string().into());
    cx.refusal.is_about_request = true;
    Reason::ClientProtocol
}
