//! Edge settings of a route, applied before and after its action: CORS, `allow`, error pages, cookies, compression and gRPC-Web.
//!
//! The entry points are not inlined, so that other routes pay one branch for each.

pub(crate) mod allow;
pub(crate) mod challenge;
pub(crate) mod compressed;
pub(crate) mod edge_request;
pub(crate) mod error_page;
pub(crate) mod forward_auth;
pub(crate) mod grpc_web;
pub(crate) mod hashing;
pub(crate) mod sticky;

use std::pin::Pin;
use std::sync::Arc;

use bellwether_core::Reason;
use bellwether_core::shed::OverloadLevel;
use http::{HeaderValue, Method, StatusCode, header};
use http_body::Body as _;

use crate::edge::edge_request::ResponseEdits;
use crate::forward::body::Body;
use crate::forward::response_head::ClientResponse;
use crate::request::cx::RequestCx;
use crate::request::view::ConnectionView;
use crate::request::{Request, admit};
use bellwether_headers::Headers;
use bellwether_message::compression::{BodyEncoder, CompressionRules};
use bellwether_message::forwarded::Scheme;
use bellwether_message::{cors, etag, list, reverse};
use bellwether_snapshot::edge::EdgeRules;
use bellwether_snapshot::files::BufferSpace;
use bellwether_wire::Reply;

/// Future of [`guard`]. A trait object, so that none of its code becomes part of every request's future.
type Guarding<'a> = Pin<Box<dyn Future<Output = Option<Result<ClientResponse, Reason>>> + 'a>>;

/// Answers a preflight, and checks `allow` with the limits that precede a login. Returns none if the request may go on.
#[cold]
#[inline(never)]
pub(crate) fn guard<'a>(
    request: &'a Request<'a>,
    cx: &'a mut RequestCx,
    rules: &'a EdgeRules,
    headers: &'a mut Headers,
) -> Guarding<'a> {
    Box::pin(async move {
        // Browsers send preflights without credentials.
        if let Some(cors) = &rules.cors
            && cors::is_preflight(&cx.method, headers)
        {
            return Some(cors.preflight(headers).map(ClientResponse::Local).map_err(|why| {
                cx.refusal.detail = Some(why.into());
                Reason::CorsRefused
            }));
        }
        let entries = rules.allow.as_deref()?;
        if let Err(reason) = admit::before_login(request, cx, rules, headers).await {
            return Some(Err(reason));
        }
        let refusal = allow::check(request, cx, entries, headers).await.err()?;
        Some(refusal.respond(cx, headers).map(ClientResponse::Local))
    })
}

/// Changes that wait for the reply, which takes the context with it.
pub(crate) struct PendingEdits<'v> {
    rules: &'v EdgeRules,
    edits: ResponseEdits,
    buffer: Option<&'v Arc<BufferSpace>>,
    is_head: bool,
}

/// Replaces the outcome of a request by the error page if that applies, and collects the changes to the reply.
#[cold]
#[inline(never)]
pub(crate) fn conclude<'v>(
    view: &'v ConnectionView,
    cx: &mut RequestCx,
    outcome: &mut Result<ClientResponse, Reason>,
) -> Option<Box<PendingEdits<'v>>> {
    let route = cx.route_in(view)?;
    let rules = route.edge.as_deref()?;
    let mut edits = std::mem::take(&mut cx.edge.as_mut()?.edits);
    let mut buffer = None;
    if let Some(head) = outcome.as_mut().ok().and_then(ClientResponse::head_of_service) {
        edits.cookies.extend(sticky::new_cookie(cx));
        let headers = &mut head.headers;
        if rules.has_https_redirects && cx.edge.as_ref()?.scheme == Scheme::Https {
            reverse::redirect_to_https(headers);
        }
        let is_refused = headers
            .get("x-accel-buffering")
            .is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"no"));
        buffer = rules
            .response_buffer
            .as_ref()
            .filter(|_| !cx.is_grpc && !is_refused);
    }
    if let Some(page) = &rules.error_page {
        edits.depends_on_accept = error_page::replace(cx, route, page, outcome);
    }
    let is_head = cx.method == Method::HEAD;
    if is_head || cx.worker.tools.level() > OverloadLevel::Normal {
        edits.coding = None;
    }
    Some(Box::new(PendingEdits {
        rules,
        edits,
        buffer,
        is_head,
    }))
}

impl PendingEdits<'_> {
    #[cold]
    #[inline(never)]
    pub(crate) fn apply(&mut self, reply: &mut Reply<Body>) {
        let headers = &mut reply.head.headers;
        if let Some(cors) = &self.rules.cors {
            cors.write(self.edits.origin.take(), headers);
        }
        if self.edits.depends_on_accept {
            list::vary(headers, "accept");
        }
        for challenge in std::mem::take(&mut self.edits.proxy_challenges) {
            headers.append(header::PROXY_AUTHENTICATE, challenge);
        }
        if !self.edits.cookies.is_empty() {
            // A shared cache must not give one client's cookie to another (RFC 9111 §5.2.2.7).
            headers.append(
                header::CACHE_CONTROL,
                HeaderValue::from_static("private=\"set-cookie\""),
            );
        }
        for cookie in self.edits.cookies.drain(..) {
            headers.append(header::SET_COOKIE, cookie);
        }
        if let Some(space) = self.buffer {
            reply.body.read_ahead_into(space);
        }
        if let Some(call) = &self.edits.web_call {
            grpc_web::translate(call, reply);
        } else if let (Some(compression), None) = (&self.rules.compression, &reply.tunnel) {
            self.compress(compression, reply);
        }
    }

    fn compress(&self, rules: &CompressionRules, reply: &mut Reply<Body>) {
        let head = &mut reply.head;
        if head.status == StatusCode::NOT_MODIFIED {
            // Caches replace the headers of their copy with these.
            list::vary(&mut head.headers, "accept-encoding");
            etag::confirm(&mut head.headers, &self.edits.cached);
        }
        if !rules.covers(head, reply.body.size_hint().exact().filter(|_| !self.is_head)) {
            return;
        }
        list::vary(&mut head.headers, "accept-encoding");
        if let Some(coding) = self.edits.coding
            && let Some(encoder) = BodyEncoder::new(coding)
        {
            coding.announce(&mut head.headers);
            reply.body.compress(encoder);
        }
    }
}
