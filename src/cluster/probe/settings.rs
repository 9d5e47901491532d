//! Settings of health checks.

use std::ops::RangeInclusive;
use std::sync::Arc;

use bellwether_core::health;
use http::{HeaderMap, Method, StatusCode, Uri};

use bellwether_net::tls::{Alpn, ClientTls};
use bellwether_route::Pattern;

/// Number of bytes of a response body that are examined.
pub(crate) const MAX_BODY: usize = 4 << 10;

/// Settings of a health check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckSettings {
    /// Request, and the condition to pass.
    pub kind: CheckKind,
    /// Port to use instead of the endpoint's; ignored for Unix sockets.
    pub port: Option<u16>,
    /// TLS settings, also for [`CheckKind::Tcp`]; ALPN offers only the protocol of the check.
    pub tls: Option<Arc<ClientTls>>,
    /// Way to endpoints that refuse HTTP/1.1; `None` if the cluster never uses HTTP/2, or the check always does.
    pub http2: Option<Http2Fallback>,
    /// Intervals and thresholds.
    pub pace: health::HealthSettings,
}

/// Settings for repeating a check over HTTP/2.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Http2Fallback {
    /// TLS settings whose ALPN offers HTTP/2.
    pub tls: Option<Arc<ClientTls>>,
}

/// Kind of a health check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckKind {
    /// Passes if a connection is accepted.
    Tcp,
    /// Passes if a request gets the expected response.
    Http(Box<HttpCheck>),
    /// Passes if the gRPC health protocol reports this service as serving; the empty name stands for the whole server.
    Grpc(Arc<str>),
}

impl CheckKind {
    /// Protocols offered by ALPN.
    pub const fn alpn(&self) -> &'static [Alpn] {
        match self {
            Self::Tcp | Self::Http(_) => &[Alpn::Http1],
            Self::Grpc(_) => &[Alpn::Http2],
        }
    }
}

/// Request of a health check, and the expected response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpCheck {
    /// Method, usually GET.
    pub method: Method,
    /// Path and query.
    pub path: Uri,
    /// Fields sent with every check. A `host` here overrides that of the `CheckTarget`.
    pub headers: HeaderMap,
    /// Status codes that pass.
    pub expect_status: Vec<RangeInclusive<u16>>,
    /// Pattern that the first [`MAX_BODY`] bytes must match.
    pub expect_body: Option<Pattern>,
}

impl HttpCheck {
    /// Check with `GET path` that passes for the status codes 200 to 299.
    pub fn new(path: Uri) -> Self {
        Self {
            method: Method::GET,
            path,
            headers: HeaderMap::new(),
            expect_status: vec![200..=299],
            expect_body: None,
        }
    }
}

impl HttpCheck {
    /// True if the body of a response with this status decides the result.
    pub(super) fn needs_body(&self, status: StatusCode) -> bool {
        self.expect_body.is_some() && self.expects(status)
    }

    pub(super) fn expects(&self, status: StatusCode) -> bool {
        self.expect_status
            .iter()
            .any(|range| range.contains(&status.as_u16()))
    }
}
