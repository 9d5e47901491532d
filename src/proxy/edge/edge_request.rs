//! Data that the edge settings of a route need about a request. It is taken before the headers are edited.

use http::{HeaderMap, HeaderValue, header};

use crate::cache::CacheRequest;
use crate::files::body::FileBody;
use crate::request::authentication::Authentication;
use bellwether_headers::{HeaderFlags, Headers, ValueRef};
use bellwether_message::compression::ContentCoding;
use bellwether_message::forwarded::Scheme;
use bellwether_message::grpc_web::WebCall;
use bellwether_message::request_field::RequestValues;
use bellwether_message::sticky::StickyEndpoint;
use bellwether_message::{etag, grpc, list};
use bellwether_snapshot::edge::EdgeRules;
use bellwether_telemetry::Label as _;

/// Edge data of one request.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct EdgeRequest {
    /// True if the route is open, or once `allow` has admitted the request.
    pub(crate) is_allowed: bool,
    /// True if the limits by address have counted the request, before its login.
    pub(crate) is_counted_by_address: bool,
    /// True if the client accepts an error page.
    pub(crate) wants_html: bool,
    /// Scheme that the client used.
    pub(crate) scheme: Scheme,
    /// Name that came with a password, or the subject of a token.
    pub(crate) user: Option<String>,
    pub(crate) authentication: Authentication,
    /// Index of the entry of `allow` that has admitted the request.
    pub(crate) admitted_by: usize,
    /// Headers that say who the client is: from claims and the login service, or for the login service.
    pub(crate) identity: HeaderMap,
    /// The headers before any identity header was removed. Splits and hashes may use the client's value as their key.
    pub(crate) as_sent: Option<Headers>,
    /// Lines of `Proxy-Authorization`, which end at this proxy and at its login services.
    pub(crate) proxy_credentials: Vec<HeaderValue>,
    /// Lines of `Cookie`, if the route can lead to a sticky cluster.
    pub(crate) cookies: Vec<HeaderValue>,
    /// Endpoint that the sticky cookie names in the current cluster.
    pub(crate) sticky: Option<StickyEndpoint>,
    /// Index of the share of `weighted_clusters` whose edits the request gets.
    pub(crate) share: Option<usize>,
    pub(crate) edits: ResponseEdits,
    /// Values of the route's further fields.
    pub(crate) values: RequestValues,
    /// Content of the proxy's own response, if that is a large file.
    pub(crate) file: Option<Box<FileBody>>,
    /// True if the response may end at the endpoint long before the client has it.
    pub(crate) is_read_ahead: bool,
    pub(crate) cache: CacheRequest,
}

/// Changes to the response.
#[derive(Debug, Default)]
pub(crate) struct ResponseEdits {
    /// Value of `Access-Control-Allow-Origin`.
    pub(crate) origin: Option<HeaderValue>,
    /// Coding that the client prefers.
    pub(crate) coding: Option<ContentCoding>,
    /// Tags of the copies that the client revalidates, on a route with compression.
    pub(crate) cached: Vec<String>,
    /// Values of `Set-Cookie`.
    pub(crate) cookies: Vec<HeaderValue>,
    /// Values of `Proxy-Authenticate` in the refusal of a login service.
    pub(crate) proxy_challenges: Vec<HeaderValue>,
    /// True if the status of the response has an error page.
    pub(crate) depends_on_accept: bool,
    /// Set if the request was translated from gRPC-Web.
    pub(crate) web_call: Option<WebCall>,
}

impl EdgeRequest {
    pub(crate) fn new(rules: &EdgeRules, headers: &Headers, scheme: Scheme) -> Self {
        let for_proxy = || {
            headers
                .get_all(header::PROXY_AUTHORIZATION)
                .map(ValueRef::to_value)
        };
        Self {
            is_allowed: rules.allow.is_none(),
            is_counted_by_address: false,
            wants_html: rules.error_page.is_some()
                && !grpc::is_grpc(headers)
                && list::weight(headers, header::ACCEPT, "text/html").is_some_and(|weight| weight > 0.0),
            scheme,
            user: None,
            authentication: Authentication::default(),
            as_sent: None,
            admitted_by: 0,
            share: None,
            values: RequestValues::default(),
            file: None,
            is_read_ahead: false,
            cache: CacheRequest::default(),
            identity: match rules.is_to_login_service {
                true => for_proxy()
                    .map(|line| (header::PROXY_AUTHORIZATION, line))
                    .collect(),
                false => HeaderMap::new(),
            },
            proxy_credentials: match headers.has(HeaderFlags::FOR_PROXY) {
                true => for_proxy().collect(),
                false => Vec::new(),
            },
            cookies: headers
                .get_all(header::COOKIE)
                .filter(|_| rules.is_sticky)
                .map(ValueRef::to_value)
                .collect(),
            sticky: None,
            edits: ResponseEdits {
                origin: rules.cors.as_ref().and_then(|cors| cors.allowed_origin(headers)),
                coding: rules
                    .compression
                    .as_ref()
                    .and_then(|_| ContentCoding::accepted(headers)),
                cached: match rules.compression {
                    Some(_) => etag::cached(headers),
                    None => Vec::new(),
                },
                ..ResponseEdits::default()
            },
        }
    }

    /// What is needed to send the request once more, for a response that no client gets.
    pub(crate) fn for_same_request(&self) -> Self {
        Self {
            user: self.user.clone(),
            authentication: Authentication::default(),
            as_sent: self.as_sent.clone(),
            identity: self.identity.clone(),
            proxy_credentials: self.proxy_credentials.clone(),
            cookies: self.cookies.clone(),
            values: self.values.clone(),
            sticky: None,
            edits: ResponseEdits::default(),
            file: None,
            cache: CacheRequest::default(),
            ..*self
        }
    }

    /// Field of the access log that says what the cache has done.
    pub(crate) fn cache_field(&self) -> Option<(&str, &[u8])> {
        Some(("cache", self.cache.result?.word().as_bytes()))
    }

    /// Sets the headers that say who the client is.
    #[cold]
    pub(crate) fn write_identity(&self, headers: &mut Headers) {
        headers.insert_all(&self.identity);
    }
}
