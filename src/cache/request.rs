//! What a request asks of a cache.

use std::time::Duration;

use bellwether_headers::{HeaderFlags, Headers};

use crate::directives::Directives;

/// How much of a response a request wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum RequestKind {
    #[default]
    Whole,
    /// It has a condition, so the service may not send a body that could be stored.
    Conditional,
    /// Unless a fresh entry answers it, the service has to get it as it is. It has a range, or a condition that a signature may cover.
    Unchangeable,
}

/// What the headers of a GET or HEAD request say to a cache.
#[derive(Debug, Clone, Copy, Default)]
pub struct Wishes {
    pub kind: RequestKind,
    /// Only a response that the service has sent or confirmed for this very request will do.
    pub no_cache: bool,
    pub max_age: Option<Duration>,
    pub min_fresh: Option<Duration>,
    /// It has a header from which some frameworks take the path.
    pub has_path_override: bool,
}

impl Wishes {
    /// Headers that some frameworks prefer to the path of the request.
    pub const PATH_OVERRIDES: [&str; 2] = ["x-original-url", "x-rewrite-url"];

    /// None for a request that has to bypass the cache. Every hit runs this, so it looks at each name only once.
    #[must_use]
    pub fn of(headers: &Headers) -> Option<Self> {
        let mut wishes = Self::default();
        let mut has_directives = false;
        for line in headers.lines() {
            let is_any = |names: &[&str]| names.iter().any(|name| line.is(name));
            match line.name.first()?.to_ascii_lowercase() {
                b'c' | b'p' => has_directives |= is_any(&["cache-control", "pragma"]),
                b'r' if line.is("range") => {
                    // Only the service knows what other units mean.
                    let bytes = line.value.as_bytes().strip_prefix(b"bytes=")?;
                    if bytes.contains(&b',') {
                        return None;
                    }
                    wishes.kind = RequestKind::Unchangeable;
                }
                b'i' if is_any(&["if-none-match", "if-modified-since"]) => {
                    wishes.kind = wishes.kind.max(match headers.has(HeaderFlags::AUTHORIZATION) {
                        true => RequestKind::Unchangeable,
                        false => RequestKind::Conditional,
                    });
                }
                // Only the service can evaluate these (RFC 9111 §4.3.2).
                b'i' if is_any(&["if-match", "if-unmodified-since"]) => return None,
                b'x' if is_any(&["x-http-method-override", "x-http-method", "x-method-override"]) => {
                    return None;
                }
                b'x' => wishes.has_path_override |= is_any(&Self::PATH_OVERRIDES),
                _ => {}
            }
        }
        if !has_directives {
            return Some(wishes);
        }
        let directives = Directives::of(headers).ok().filter(|said| !said.no_store)?;
        Some(Self {
            no_cache: directives.no_cache,
            max_age: directives.max_age,
            min_fresh: directives.min_fresh,
            ..wishes
        })
    }
}

/// True for the conventional paths of health checks. A load balancer in front has to see the service as it is now.
#[must_use]
#[inline]
pub fn is_health_check(path: &str) -> bool {
    #[rustfmt::skip]
    let is_listed = matches!(
        path.strip_suffix('/').unwrap_or(path),
        "/health" | "/healthz" | "/healthcheck" | "/health/live" | "/health/ready" | "/livez" | "/ready" | "/readyz" | "/ping" | "/up"
    );
    is_listed || path.starts_with("/actuator/health")
}
