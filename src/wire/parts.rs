//! Requests and response heads in the form that both protocols share.

use bellwether_headers::Headers;
use http::{Method, Request, Response, StatusCode, Uri, Version, response};

use crate::http1::target::WrittenTarget;

/// A request from a client.
#[derive(Debug, Default)]
pub struct ReceivedRequest<B> {
    /// Method.
    pub method: Method,
    /// Target; in HTTP/2 with scheme and authority.
    pub uri: Uri,
    /// Path and query as written, where the URI spells them differently.
    pub written: Option<WrittenTarget>,
    /// Version of HTTP.
    pub version: Version,
    /// Protocol of an extended CONNECT (RFC 8441).
    pub protocol: Option<Box<str>>,
    /// Headers.
    pub headers: Headers,
    /// Body.
    pub body: B,
}

impl<B> From<Request<B>> for ReceivedRequest<B> {
    #[inline]
    fn from(request: Request<B>) -> Self {
        let (head, body) = request.into_parts();
        Self {
            method: head.method,
            uri: head.uri,
            written: None,
            version: head.version,
            protocol: head
                .extensions
                .get()
                .map(|protocol: &h2::ext::Protocol| protocol.as_str().into()),
            headers: Headers::from(&head.headers),
            body,
        }
    }
}

/// Head of a response.
#[derive(Debug, Default)]
pub struct ResponseParts {
    /// Status.
    pub status: StatusCode,
    /// Headers.
    pub headers: Headers,
}

impl ResponseParts {
    /// Converts to a complete response, for code that keeps or edits it as the proxy's own.
    pub fn with_body<B>(self, body: B) -> Response<B> {
        let mut response = Response::new(body);
        *response.status_mut() = self.status;
        *response.headers_mut() = self.headers.into_map();
        response
    }
}

impl From<response::Parts> for ResponseParts {
    fn from(head: response::Parts) -> Self {
        Self {
            status: head.status,
            headers: Headers::from(&head.headers),
        }
    }
}
