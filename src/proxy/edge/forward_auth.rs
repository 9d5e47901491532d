//! The request to a login service: a GET with the client's headers, which describes the original in `x-forwarded-*`.
//!
//! It is a subrequest on a route of its own, so it has balancing, retries and a breaker. It is not a request of a user, so
//! the access log and the metrics about requests leave it out.
//!
//! Invariant: the login service has approved every reading of the path that the service gets.

use std::rc::Rc;
use std::sync::Arc;

use bellwether_core::Reason;
use bytes::Bytes;
use http::{HeaderName, HeaderValue, Response, StatusCode, header};

use crate::request::Request;
use crate::request::admit::PRIORITY;
use crate::request::cx::RequestCx;
use crate::request::subrequest::Subrequest;
use bellwether_headers::spelling::letters;
use bellwether_headers::{Headers, ValueRef};
use bellwether_message::list;
use bellwether_message::request_field::{RequestField, RequestValues};
use bellwether_message::request_id::REQUEST_ID;
use bellwether_message::sign_in::SignInPage;
use bellwether_message::template::TemplateValues;
use bellwether_snapshot::allow::{LoginQuestion, LoginService};
use bellwether_wire::{ReceivedRequest, RequestBody};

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

fn question(
    request: &Request<'_>,
    cx: &RequestCx,
    login: &LoginService,
    reading: &str,
    sent: &Headers,
) -> Option<ReceivedRequest<RequestBody>> {
    let entered = request.entered;
    let is_withheld = |name: &[u8]| {
        WITHHELD
            .iter()
            .any(|start| letters(name).take(start.len()).eq(start.bytes()))
    };
    let edge = cx.edge.as_ref()?;
    let mut headers = sent.clone();
    headers.retain(|line| !is_withheld(line.name));
    for line in &edge.proxy_credentials {
        headers.append(header::PROXY_AUTHORIZATION, line);
    }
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
    let method = if entered.extended {
        "GET"
    } else {
        cx.method.as_str()
    };
    for (name, value) in [
        ("host", host),
        ("x-forwarded-method", method),
        ("x-forwarded-proto", edge.scheme.as_str()),
        ("x-forwarded-uri", &uri),
    ] {
        headers.insert(HeaderName::from_static(name), ValueRef::new(value.as_bytes())?);
    }
    if let Some(own) = &login.host {
        headers.insert(
            HeaderName::from_static("x-forwarded-host"),
            ValueRef::new(host.as_bytes())?,
        );
        headers.insert(header::HOST, own);
    }
    headers.insert(PRIORITY, HeaderValue::from_static(request.route.priority.name()));
    headers.insert(REQUEST_ID, cx.request_id.to_value());
    let special = login.question.as_ref();
    if let Some(LoginQuestion { headers: edits, .. }) = special {
        // The fields describe the same reading of the request as `x-forwarded-*`.
        let values = TemplateValues {
            host,
            path: reading,
            ..cx.template_values()
        };
        let more = RequestValues::of(edits.request_fields(), |field| match field {
            RequestField::Uri => Some(uri.clone()),
            RequestField::Method => Some(method.to_owned()),
            RequestField::Hostname => Some(cx.field(request, field, sent)?.trim_end_matches('.').to_owned()),
            _ => cx.field(request, field, sent),
        });
        edits.remove_other_spellings(&mut headers);
        edits.apply(&mut headers, &values, &more);
        for name in edits.replaced() {
            if headers.get_all(name).all(|value| value.as_bytes().is_empty()) {
                headers.remove(name);
            }
        }
    }
    Some(ReceivedRequest {
        method: special.map(|special| special.method.clone()).unwrap_or_default(),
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
    request: &Request<'_>,
    cx: &RequestCx,
    login: &LoginService,
    headers: &Headers,
) -> Result<Response<Bytes>, String> {
    let ask_about = async |reading: &str| {
        let question =
            question(request, cx, login, reading, headers).ok_or("the request cannot be described")?;
        send(cx, login, Box::new(question)).await
    };
    let response = ask_about(request.entered.path()).await?;
    if response.status().is_success() {
        for reading in request.entered.other_readings() {
            let other = ask_about(&reading).await?;
            if !other.status().is_success() {
                return Ok(other);
            }
        }
    }
    Ok(response)
}

/// Response for a client that the login service has refused: that refusal, or the way to the sign-in page.
pub(crate) fn refusal(
    request: &Request<'_>,
    cx: &RequestCx,
    login: &LoginService,
    headers: &Headers,
    mut response: Response<Bytes>,
) -> Response<Bytes> {
    let (Some(page), Some(edge), StatusCode::UNAUTHORIZED) = (&login.sign_in, &cx.edge, response.status())
    else {
        return response;
    };
    let entered = request.entered;
    if entered.upgrade.is_none()
        && SignInPage::is_for(headers)
        && let Some(location) = page.location(edge.scheme, entered.host(), &entered.target())
    {
        response = SignInPage::redirect(&location, &cx.method, &response);
    }
    list::vary(response.headers_mut(), "accept");
    response
}

async fn send(
    cx: &RequestCx,
    login: &LoginService,
    request: Box<ReceivedRequest<RequestBody>>,
) -> Result<Response<Bytes>, String> {
    let subrequest = Subrequest {
        sender: "(forward_auth)",
        route: Arc::clone(cx.view.route(login.route).ok_or("it has no route")?),
        client: cx.client_ip,
        logins: Rc::clone(&cx.view.logins),
        request,
    };
    let fetched = subrequest.fetch(&cx.worker, &cx.view.snapshot, MAX_BODY).await;
    let mut response = fetched.map_err(|failure| match (failure.status, failure.reason) {
        (None, reason) => reason.name(),
        (Some(_), Reason::UpstreamClosed) => "its response broke off",
        (Some(_), _) => "its response is larger than 1MiB",
    })?;
    // The response to a HEAD announces a body that the client would wait for.
    if response.body().is_empty() {
        response.headers_mut().remove(header::CONTENT_LENGTH);
    }
    match response.status().as_u16() {
        200..500 => Ok(response),
        status => Err(format!("status {status}")),
    }
}
