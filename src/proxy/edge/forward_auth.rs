//! The request to a login service: a GET with the client's headers, which describes the original in `x-forwarded-*`.
//!
//! It takes the path of every other request, on a route of its own, so it has balancing, retries, a breaker and a log line.
//!
//! Invariant: the login service has approved every reading of the path that the service gets.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Response};
use http_body::Body as _;

use crate::request::admit::PRIORITY;
use crate::request::cx::RequestCx;
use crate::request::enter::Entered;
use crate::transaction::{InternalRequest, RequestPath};
use bellwether_headers::spelling::letters;
use bellwether_headers::{Headers, ValueRef};
use bellwether_message::request_id::REQUEST_ID;
use bellwether_net::PeerInfo;
use bellwether_snapshot::edge::LoginService;
use bellwether_wire::{Early, Inbound, ReceivedRequest, Reply, RequestBody};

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

fn request(
    cx: &RequestCx,
    login: &LoginService,
    entered: &Entered,
    reading: &str,
    sent: &Headers,
) -> Option<ReceivedRequest<RequestBody>> {
    let is_withheld = |name: &[u8]| {
        WITHHELD
            .iter()
            .any(|start| letters(name).take(start.len()).eq(start.bytes()))
    };
    let mut headers = sent.clone();
    headers.retain(|line| !is_withheld(line.name));
    let uri = match entered.query() {
        Some(query) => format!("{reading}?{query}"),
        None => reading.to_owned(),
    };
    // As routes and services compare it, so that `ADMIN.example.` does not pass a rule for `admin.example`.
    let host = entered.host().to_ascii_lowercase().replacen(".:", ":", 1);
    let host = host
        .strip_suffix('.')
        .filter(|name| !name.is_empty())
        .unwrap_or(&host);
    for (name, value) in [
        ("host", host),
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
        headers.insert(HeaderName::from_static(name), ValueRef::new(value.as_bytes())?);
    }
    headers.insert(
        PRIORITY,
        HeaderValue::from_static(cx.route(&cx.view)?.priority.name()),
    );
    headers.insert(REQUEST_ID, cx.request_id.to_value());
    Some(ReceivedRequest {
        uri: login.target.clone(),
        headers,
        ..ReceivedRequest::default()
    })
}

/// Asks the login service about a request, and returns its complete response: the first refusal, or else the approval of the
/// normalised path. Its rules are unknown here, so it is asked about each reading of the path.
///
/// # Errors
/// The cause for which there is no response below 500.
pub(crate) async fn ask(
    cx: &RequestCx,
    login: &LoginService,
    entered: &Entered,
    headers: &Headers,
    path: RequestPath,
) -> Result<Response<Bytes>, String> {
    let ask_about = async |reading: &str| {
        let request =
            request(cx, login, entered, reading, headers).ok_or("the request cannot be described")?;
        send(cx, login, Box::new(request), path).await
    };
    let response = ask_about(entered.path()).await?;
    if response.status().is_success() {
        for reading in entered.other_readings() {
            let other = ask_about(&reading).await?;
            if !other.status().is_success() {
                return Ok(other);
            }
        }
    }
    Ok(response)
}

async fn send(
    cx: &RequestCx,
    login: &LoginService,
    request: Box<ReceivedRequest<RequestBody>>,
    path: RequestPath,
) -> Result<Response<Bytes>, String> {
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
        logins: Rc::clone(&cx.view.logins),
        inbound: Inbound {
            request,
            early: Early::None,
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
        200..500 => Ok(head.with_body(content.into())),
        status => Err(format!("status {status}")),
    }
}
