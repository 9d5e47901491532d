//! Error responses of the API: `application/problem+json` (RFC 9457), always with a sentence that helps an operator.

use std::any::Any;
use std::convert::Infallible;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use http::{HeaderValue, StatusCode, header};
use http_body_util::Full;
use serde::Serialize;

/// An error response.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Problem {
    /// Always `about:blank`: the kind of the problem follows from the status (RFC 9457 section 4.2.1).
    #[serde(rename = "type")]
    kind: &'static str,
    title: &'static str,
    status: u16,
    /// Problem with this request.
    detail: String,
    /// Suggestion for a correct request.
    #[serde(skip_serializing_if = "Option::is_none")]
    help: Option<String>,
}

impl Problem {
    pub(super) fn new(status: u16, detail: impl Into<String>) -> Self {
        let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        Self {
            kind: "about:blank",
            title: status.canonical_reason().unwrap_or("Error"),
            status: status.as_u16(),
            detail: detail.into(),
            help: None,
        }
    }

    #[must_use]
    pub(super) fn help(mut self, help: impl Into<String>) -> Self {
        self.help = Some(help.into());
        self
    }

    pub(super) fn into_text(self) -> String {
        match self.help {
            Some(help) => format!("{}; {help}", self.detail),
            None => self.detail,
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        json(status, "application/problem+json", &self)
    }
}

/// Creates a JSON response. It must not be cached, because its content can change at any time.
pub(super) fn json(status: StatusCode, content_type: &'static str, value: &impl Serialize) -> Response {
    // Values with text keys can always be serialized.
    let mut text = serde_json::to_vec_pretty(value).unwrap_or_default();
    text.push(b'\n');
    let mut response = Response::new(Body::from(text));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Creates a JSON response with status 200.
pub(super) fn ok(value: &impl Serialize) -> Response {
    json(StatusCode::OK, "application/json", value)
}

/// Creates a response that streams lines of JSON.
pub(super) fn json_lines(lines: impl Stream<Item: Into<Bytes> + 'static> + Send + 'static) -> Response {
    let headers = [
        (header::CONTENT_TYPE, "application/x-ndjson"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    (headers, Body::from_stream(lines.map(Ok::<_, Infallible>))).into_response()
}

/// Creates the response for a handler that panicked. The panic hook has written the details to the log.
pub(super) fn panicked(_payload: Box<dyn Any + Send + 'static>) -> http::Response<Full<Bytes>> {
    let problem = Problem::new(500, "internal error; see the log of the proxy");
    let text = serde_json::to_vec(&problem).unwrap_or_default();
    let mut response = http::Response::new(Full::from(text));
    *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
    let content_type = HeaderValue::from_static("application/problem+json");
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}
