//! The headers that tell a client what the cache has done: `Cache-Status` (RFC 9211) and `Age`.

use std::time::Duration;

use bellwether_headers::{Headers, ValueRef};
use http::{HeaderName, header};
use smallvec::SmallVec;

const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");

/// Why a request went to the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Forwarded {
    Bypass,
    Method,
    /// The cache had no response that the request may get.
    Miss,
    /// The response was fresh, but too old for the request's directives or its consistency level.
    Request,
    Stale,
}

/// The member that this cache adds to `Cache-Status`.
#[derive(Debug, Clone, Copy, Default)]
pub struct CacheStatus {
    /// None for a hit.
    pub forwarded: Option<Forwarded>,
    /// The status of the service's response, if the client gets another.
    pub upstream_status: Option<u16>,
    /// Seconds until the response expires.
    pub ttl: Option<i64>,
    pub is_stored: bool,
    pub is_collapsed: bool,
    /// A word for why the response was not stored, or for the error that it replaces.
    pub detail: Option<&'static str>,
    /// The value of `Age`, for a response that was not fetched for this request.
    pub age: Option<Duration>,
}

impl CacheStatus {
    /// Room that the headers of a hit need for [`CacheStatus::write_to`].
    pub const BYTES: usize = 80;

    pub fn write_to(&self, headers: &mut Headers) {
        let mut number = itoa::Buffer::new();
        if let Some(age) = self
            .age
            .and_then(|age| ValueRef::new(number.format(age.as_secs()).as_bytes()))
        {
            headers.append(header::AGE, age);
        }
        let mut text: SmallVec<[u8; 128]> = SmallVec::new();
        let mut add = |name: &str, value: &str| {
            text.extend_from_slice(name.as_bytes());
            text.extend_from_slice(value.as_bytes());
        };
        match self.forwarded {
            None => add("bellwether; hit", ""),
            Some(why) => add("bellwether; fwd=", why.word()),
        }
        if let Some(status) = self.upstream_status {
            add("; fwd-status=", number.format(status));
        }
        if let Some(ttl) = self.ttl {
            add("; ttl=", number.format(ttl));
        }
        if self.is_stored {
            add("; stored", "");
        }
        if self.is_collapsed {
            add("; collapsed", "");
        }
        if let Some(detail) = self.detail {
            add("; detail=", detail);
        }
        if let Some(text) = ValueRef::new(&text) {
            headers.append(CACHE_STATUS, text);
        }
    }
}

impl Forwarded {
    const fn word(self) -> &'static str {
        match self {
            Self::Bypass => "bypass",
            Self::Method => "method",
            Self::Miss => "miss",
            Self::Request => "request",
            Self::Stale => "stale",
        }
    }
}
