//! The steps of a request, in their order.
//!
//! Each step returns the [`Reason`] for which the request ends there, and [`serve`] turns it into a response.

use std::rc::Rc;
use std::time::Duration;

use bellwether_core::Reason;
use bellwether_core::shed::OverloadLevel;
use bytes::Bytes;
use http::{HeaderValue, Method, Response, StatusCode, header};

use super::cx::{RequestCx, RequestPermit};
use super::enter::Entered;
use super::forged;
use super::view::ConnectionView;
use super::{Request, admit, enter, extras, fleet, further};
use crate::edge::{self, challenge};
use crate::forward::body::Body;
use crate::forward::response_head::ClientResponse;
use crate::forward::{attempts, fallback, shares};
use crate::worker::Worker;
use crate::{buffer, cache, files, replication, transaction};
use bellwether_headers::Headers;
use bellwether_message::hygiene::{self, BadAuthority};
use bellwether_message::reply;
use bellwether_net::PeerInfo;
use bellwether_snapshot::{Action, Target};
use bellwether_wire::{
    Early, Inbound, LocalFuture, ReceivedRequest, Reply, RequestBody, ResponseParts, boxed,
};

/// Handles a request up to its response head. The context then travels with the body.
#[inline(always)]
pub(crate) fn serve(
    worker: &Rc<Worker>,
    view: Rc<ConnectionView>,
    peer: &Rc<PeerInfo>,
    inbound: Inbound,
) -> LocalFuture<Reply<Body>> {
    let mut cx = boxed(|| RequestCx::new(worker, &view, peer, &inbound));
    let Inbound { mut request, early } = inbound;
    Box::into_pin(boxed(|| async move {
        let mut outcome = answer(&view, &mut cx, &mut request, &early).await;
        let edits = match cx.edge {
            Some(_) => edge::conclude(&view, &mut cx, &mut outcome),
            None => None,
        };
        let worker = Rc::clone(&cx.worker);
        let mut reply = match outcome {
            Ok(ClientResponse::Forwarded(mut forwarded)) => {
                cx.write_rate_limit(&mut forwarded.head.headers);
                cx.record_headers(&forwarded.head.headers);
                forwarded.into_reply(cx)
            }
            Ok(ClientResponse::Local(response)) => local(cx, response),
            Ok(ClientResponse::Cached(cached)) => cached.into_reply(cx),
            Err(reason) => refused(cx, reason, &request.headers),
        };
        if let Some(mut edits) = edits {
            edits.apply(&mut reply);
        }
        let level = worker.tools.connection_level();
        if level >= OverloadLevel::High
            && request.version < http::Version::HTTP_2
            && !level.keeps_alive(&mut worker.rng.borrow_mut())
        {
            // Not for HTTP/2, whose client would open a second connection beside its streams.
            let close = HeaderValue::from_static("close");
            reply.head.headers.insert(header::CONNECTION, close);
        }
        reply
    }))
}

/// The lean path: most routes need three steps. One path for all routes costs over 1 % more instructions.
async fn answer(
    view: &ConnectionView,
    cx: &mut RequestCx,
    received: &mut ReceivedRequest<RequestBody>,
    early: &Early,
) -> Result<ClientResponse, Reason> {
    let mut entered = enter::enter(view, cx, received)?;
    let headers = &mut received.headers;
    let route = cx.route_in(view).ok_or(Reason::NoRoute)?;
    let request = Request {
        view,
        route,
        entered: &entered,
        early,
    };
    if entered.upgrade.is_some() {
        cx.permit = Some(RequestPermit::new(&entered, headers, None));
    }
    let (Some(target), None) = (route.plain_target(), &entered.other_spelling) else {
        if let Some(index) = entered.file_route(&cx.method) {
            let entered = &mut entered;
            return Box::into_pin(boxed(|| {
                answer_file_first(view, cx, entered, index, headers, early)
            }))
            .await;
        }
        return Box::into_pin(boxed(|| answer_in_full(&request, cx, headers))).await;
    };
    if !hygiene::may_go_on(&cx.method, headers) {
        return Ok(ClientResponse::Local(max_forwards_response(&cx.method)));
    }
    admit::admit(&request, cx, headers)?;
    forged::remove_before_shared_endpoints(&request, headers);
    attempts::attempts(&request, cx, target, headers)
        .await
        .map(ClientResponse::Forwarded)
}

/// For a request that a restricting route covers, although its own route at `index` may have a file for it. The cover guesses how an
/// application reads the path, so it applies only if there is no such file: `/login.css` is not `/login`.
async fn answer_file_first(
    view: &ConnectionView,
    cx: &mut RequestCx,
    entered: &mut Entered,
    index: u32,
    headers: &mut Headers,
    early: &Early,
) -> Result<ClientResponse, Reason> {
    let route = view.route(index).ok_or(Reason::NoRoute)?;
    let literal = Request {
        view,
        route,
        entered,
        early,
    };
    match files::has_file(&literal, cx).await? {
        true => entered.keep_for_file(view, cx, index, headers),
        false => entered.respell_for_rewrite(),
    }
    let route = cx.route_in(view).ok_or(Reason::NoRoute)?;
    answer_in_full(
        &Request {
            view,
            route,
            entered,
            early,
        },
        cx,
        headers,
    )
    .await
}

/// The general path: the same steps, and all that a route may add to them.
async fn answer_in_full(
    request: &Request<'_>,
    cx: &mut RequestCx,
    headers: &mut Headers,
) -> Result<ClientResponse, Reason> {
    let route = request.route;
    // Before the fallback, so that a refused request gets none.
    if let Some(rules) = &route.edge {
        let ended = edge::guard(request, cx, rules, headers).await;
        if !rules.fields.is_empty() {
            let cleaned = forged::without(request, headers);
            cx.fill_fields(request, &rules.fields, cleaned.as_ref().unwrap_or(headers));
        }
        if let Some(ended) = ended {
            return ended;
        }
    }
    if let Some(spelling) = &request.entered.other_spelling {
        if let Some(ended) = Box::pin(further::check(request, cx, spelling.further_routes(), headers)).await {
            return ended.map(ClientResponse::Local);
        }
        further::apply_caps(request, cx, spelling.further_routes(), headers)?;
    }
    if !hygiene::may_go_on(&cx.method, headers) {
        return Ok(ClientResponse::Local(max_forwards_response(&cx.method)));
    }
    // The headers are edited before they are sent; another cluster gets the original ones.
    let kept = (route.fallback_cluster().is_some())
        .then(|| forged::without(request, headers).unwrap_or_else(|| headers.clone()));
    forged::withhold_trailers(request, cx);
    match act(request, cx, headers).await {
        Err(reason) if kept.is_some() && request.entered.is_only_for_file => Err(reason),
        Err(reason) if route.fallback.is_some() => {
            if let Some(kept) = kept {
                *headers = kept;
            }
            Box::pin(fallback::fall_back(request, cx, headers, reason)).await
        }
        done => done,
    }
}

/// Checks the limits of the route, and runs its action.
async fn act(
    request: &Request<'_>,
    cx: &mut RequestCx,
    headers: &mut Headers,
) -> Result<ClientResponse, Reason> {
    let route = request.route;
    let shed = match admit::admit(request, cx, headers) {
        Ok(()) => None,
        // The cache can still answer a request for which there is no room, but not one that exceeds a rate limit.
        Err(reason) if reason != Reason::RateLimited && route.cache().is_some() => Some(reason),
        Err(reason) => return Err(reason),
    };
    if let Some(shared) = &route.shared_limits {
        let step = admit::remaining_limits(request, cx);
        Box::pin(fleet::ask_limits(request, cx, shared, step, headers)).await?;
    }
    forged::remove(request, cx, headers);
    if let Some(reason) = shed {
        return Box::pin(answer_shed(request, cx, headers, reason)).await;
    }
    if let Some(fault) = &route.fault {
        admit::inject(cx, fault, headers).await?;
    }
    if let Some(rules) = route.files()
        && let Some(response) = Box::pin(files::serve(request, cx, rules, headers)).await?
    {
        return Ok(ClientResponse::Local(response));
    }
    if let Some(space) = route.request_buffer() {
        Box::pin(buffer::request::read(request, cx, space, headers)).await?;
    }
    let local = match &route.action {
        Action::Forward(Target::Replicated(replicated)) => {
            return replication::serve(request, cx, replicated, headers).await;
        }
        Action::Forward(Target::Shares(all)) => {
            return Box::pin(shares::forward(request, cx, all, headers)).await;
        }
        Action::Forward(target) => {
            if let Some(rules) = route.cache() {
                return cache::forward(request, cx, rules, target, headers).await;
            }
            return attempts::attempts(request, cx, target, headers)
                .await
                .map(ClientResponse::Forwarded);
        }
        Action::Transaction(settings) => transaction::serve(request, cx, settings, headers).await?,
        Action::AcmeChallenge(open) => Box::pin(challenge::respond(open, request.entered)).await,
        Action::Direct(direct) => direct.response(headers, &request.template_values(cx), cx.request_values()),
        Action::Redirect(redirect) => {
            let scheme = request.view.hop.client_scheme(headers, cx.client_ip);
            let location = redirect.location(
                &request.entered.asked(scheme, route),
                &request.template_values(cx),
                cx.request_values(),
            );
            reply::redirect(
                redirect.status(),
                &location.ok_or_else(|| enter::bad_request(cx, &BadAuthority::Missing))?,
            )
        }
    };
    Ok(ClientResponse::Local(local))
}

/// Lets the cache answer a request that has been shed for `reason`.
async fn answer_shed(
    request: &Request<'_>,
    cx: &mut RequestCx,
    headers: &mut Headers,
    reason: Reason,
) -> Result<ClientResponse, Reason> {
    let route = request.route;
    let (Some(edge), Some(rules), Action::Forward(target)) = (&mut cx.edge, route.cache(), &route.action)
    else {
        return Err(reason);
    };
    edge.cache.shed = Some(reason);
    match target {
        Target::Shares(all) => shares::forward(request, cx, all, headers).await,
        _ => cache::forward(request, cx, rules, target, headers).await,
    }
}

/// Response to `OPTIONS` and `TRACE` that may not be forwarded (`Max-Forwards: 0`).
fn max_forwards_response(method: &Method) -> Response<Bytes> {
    // Methods that a gateway forwards, without extension methods. Services decide about TRACE themselves.
    const ALLOWED: HeaderValue = HeaderValue::from_static("GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS");
    let mut response = Response::new(Bytes::new());
    if *method == Method::TRACE {
        *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    }
    response.headers_mut().insert(header::ALLOW, ALLOWED);
    response
}

/// Ends a request with the error response for its reason.
fn refused(mut cx: Box<RequestCx>, reason: Reason, headers: &Headers) -> Reply<Body> {
    cx.end(reason);
    cx.record.is_error = true;
    let format = cx.refusal.format.unwrap_or_else(|| reply::format(headers));
    let mut response = cx.refusal(reason, format);
    let is_lost = has_lost_destination(&cx, reason);
    if is_lost && let Some(mesh) = cx.view.listener().and_then(|listener| listener.mesh()) {
        mesh.unreachable(&cx.peer.local);
    }
    // After a timeout the rest of the body would have to be waited for (RFC 9110 §15.5.9).
    if (reason == Reason::ClientTimeout && cx.version < http::Version::HTTP_2) || is_lost {
        let close = HeaderValue::from_static("close");
        response.headers_mut().insert(header::CONNECTION, close);
    }
    local(cx, response)
}

/// True if the address that a captured client has called is gone. Its own connection would have ended, and only that makes it
/// look the name up again. A calling sidecar knows of other pods.
fn has_lost_destination(cx: &RequestCx, reason: Reason) -> bool {
    matches!(
        reason,
        Reason::ConnectFailed | Reason::ConnectTimeout | Reason::TlsFailed
    ) && cx.peer.tls.is_none()
        && cx
            .cluster_in_use()
            .is_some_and(|cluster| &*cluster.name == bellwether_snapshot::capture::PASSED)
}

/// Sends a response that the proxy itself has made.
fn local(mut cx: Box<RequestCx>, response: Response<Bytes>) -> Reply<Body> {
    let (head, content) = response.into_parts();
    let mut head = ResponseParts::from(head);
    cx.record.status = head.status.as_u16();
    cx.answered();
    extras::advertise_http3(&cx, &mut head.headers);
    if let Some(route) = cx.route() {
        route
            .response_headers
            .apply(&mut head.headers, &cx.template_values(), cx.request_values());
        cx.write_rate_limit(&mut head.headers);
    }
    cx.record_headers(&head.headers);
    if let Some(file) = cx.edge.as_mut().and_then(|edge| edge.file.take()) {
        return Reply {
            head,
            idle: cx.route().and_then(|route| route.idle_timeout),
            body: Body::file(file, cx),
            tunnel: None,
        };
    }
    if cx.method == Method::HEAD
        && content.is_empty()
        && !head.headers.contains_key(header::CONTENT_LENGTH)
        && !matches!(head.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED)
    {
        // The response to a GET would be empty too, which HEAD alone does not say.
        head.headers
            .insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
    }
    Reply {
        head,
        body: Body::local(content, cx),
        tunnel: None,
        idle: Some(LOCAL_IDLE),
    }
}

/// Idle timeout for responses of the proxy itself.
pub(crate) const LOCAL_IDLE: Duration = Duration::from_secs(30);
