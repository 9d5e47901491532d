//! The request to a login service: a GET with the client's headers, which describes the original in `x-forwarded-*`.
//!
//! It takes the path of every other request, on a route of its own, so it has balancing, retries, a breaker and a log line.

use std::borrow::Borrow;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use http_body::Body as _;

use super::admit::PRIORITY;
use super::cx::RequestCx;
use super::enter::Entered;
use super::transaction::{InternalRequest, RequestPath};
use bellwether_net::PeerInfo;
use bellwether_snapshot::edge::LoginService;
use bellwether_wire::{Early, Inbound, Reply, RequestBody};

/// Greatest size of a login service's response in bytes.
const MAX_BODY: usize = 1 << 20;

/// Beginnings of the names of headers that the login service does not get from the client: those about the body or the
/// resource, those that control a proxy, and those from which login services read the requested address.
const WITHHELD: [&str; 12] = [
    "content-",
    "trailer",
    "if-",
    "range",
    "grpc-timeout",
    "x-bellwether-",
    "x-envoy-",
    "forwarded",
    "x-forwarded-",
    "x-original-",
    "x-real-ip",
    "x-auth-request-",
];

/// Letters of a header's name as CGI and its successors read it: `x_user` is `x-user`.
fn letters(name: &HeaderName) -> impl Iterator<Item = u8> {
    name.as_str()
        .bytes()
        .map(|byte| if byte.is_ascii_alphanumeric() { byte } else { b'-' })
}

/// Removes headers in all spellings that a service may take for these names.
pub(super) fn remove(headers: &mut HeaderMap, names: impl Iterator<Item = impl Borrow<HeaderName>>) {
    for name in names {
        let found: Vec<_> = headers
            .keys()
            .filter(|sent| letters(sent).eq(letters(name.borrow())))
            .cloned()
            .collect();
        for sent in found {
            headers.remove(sent);
        }
    }
}

fn request(
    cx: &RequestCx,
    login: &LoginService,
    entered: &Entered,
    sent: &HeaderMap,
) -> Option<Request<RequestBody>> {
    let is_withheld = |name| {
        WITHHELD
            .iter()
            .any(|start| letters(name).take(start.len()).eq(start.bytes()))
    };
    let passed = sent.iter().filter(|(name, _)| !is_withheld(*name));
    let mut headers: HeaderMap = passed
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    // The path by which the route was chosen, so that `/public/../admin` does not pass a rule for `/public`.
    let uri = match entered.query() {
        Some(query) => format!("{}?{query}", entered.path()),
        None => entered.path().to_owned(),
    };
    for (name, value) in [
        ("host", entered.host()),
        (
            "x-forwarded-method",
            if entered.extended {
                "GET"
            } else {
                cx.method.as_str()
            },
        ),
        ("x-forwarded-proto", cx.edge.as_ref()?.scheme.as_str()),
        ("x-forwarded-uri", &uri),
    ] {
        headers.insert(name, HeaderValue::from_str(value).ok()?);
    }
    headers.insert(
        PRIORITY,
        HeaderValue::from_static(cx.route(&cx.view)?.priority.name()),
    );
    cx.request_id.write(&mut headers);
    let mut request = Request::new(RequestBody::Empty);
    *request.uri_mut() = login.target.clone();
    *request.headers_mut() = headers;
    Some(request)
}

/// Asks the login service about a request, and returns its complete response.
///
/// # Errors
/// The cause for which there is no response below 500.
pub(super) async fn ask(
    cx: &RequestCx,
    login: &LoginService,
    entered: &Entered,
    headers: &HeaderMap,
    path: RequestPath,
) -> Result<Response<Bytes>, String> {
    let request = Box::new(request(cx, login, entered, headers).ok_or("the request cannot be described")?);
    let client = SocketAddr::new(cx.client_ip, 0);
    let reply = path(InternalRequest {
        worker: Rc::clone(&cx.worker),
        world: Rc::clone(&cx.view.source),
        listener: Arc::clone(&login.listener),
        peer: PeerInfo {
            peer: client.into(),
            local: client.into(),
            tls: None,
            proxied: None,
        },
        crowd: Arc::clone(&cx.view.crowd),
        inbound: Inbound {
            request,
            early: Early::None,
            head_bytes: 0,
        },
    });
    let Reply { head, mut body, .. } = reply.await;
    if let Some(reason) = body.context().and_then(|asked| asked.record.reason) {
        return Err(reason.name().to_owned());
    }
    let mut content = Vec::new();
    while let Some(frame) = poll_fn(|task| Pin::new(&mut body).poll_frame(task)).await {
        let frame = frame.or(Err("its response broke off"))?;
        content.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
        if content.len() > MAX_BODY {
            return Err("its response is larger than 1MiB".to_owned());
        }
    }
    match head.status.as_u16() {
        200..500 => Ok(Response::from_parts(*head, content.into())),
        status => Err(format!("status {status}")),
    }
}
