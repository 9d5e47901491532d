//! What a request asks of a cache, and whether it says who is asking.

use std::time::Duration;

use bellwether_headers::{HeaderFlags, HeaderLine, Headers};

use crate::directives::Directives;

/// Requests with and without credentials are kept apart, because a service often shares its responses only with the latter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    Anonymous,
    Credentialed,
}

/// How much of a response a request wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RequestKind {
    #[default]
    Whole,
    /// It has a condition or a range, so the service may not send a body that could be stored.
    Conditional,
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
                b'i' | b'r' if is_any(&["if-none-match", "if-modified-since", "range"]) => {
                    wishes.kind = RequestKind::Conditional;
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

/// True for a header that may tell the service who is asking.
///
/// HTTP has no standard for API keys or for the identity that a login proxy passes on, so this goes by the words in the name.
/// A wrong guess only keeps a response out of the cache.
#[must_use]
pub fn names_credentials(line: &HeaderLine<'_>) -> bool {
    const BEGINNINGS: [&str; 15] = [
        "auth",
        "cookie",
        "token",
        "key",
        "apikey",
        "secret",
        "session",
        "passw",
        "jwt",
        "cert",
        "user",
        "email",
        "credential",
        "signature",
        "oidc",
    ];
    const ENDINGS: [&str; 6] = ["token", "key", "principal", "identity", "assertion", "tenant"];
    if line.kind.any(HeaderFlags::HOST.or(HeaderFlags::OURS)) || is_usual(line) {
        return false;
    }
    // Other headers with the word `client` give an address or a version.
    if line.is("x-client-id") || line.is("client-id") {
        return true;
    }
    line.name.split(|byte| !byte.is_ascii_alphabetic()).any(|word| {
        let is = |part: Option<&[u8]>, known: &str| {
            part.is_some_and(|part| part.eq_ignore_ascii_case(known.as_bytes()))
        };
        let end = |known: &str| word.get(word.len().checked_sub(known.len())?..);
        BEGINNINGS.iter().any(|known| is(word.get(..known.len()), known))
            || ENDINGS.iter().any(|known| is(end(known), known))
    })
}

/// True for the headers that every browser sends, two of which have `user` in their names.
fn is_usual(line: &HeaderLine<'_>) -> bool {
    ["accept", "sec-fetch-", "sec-ch-", "user-agent", "referer"]
        .iter()
        .any(|start| {
            (line.name.get(..start.len())).is_some_and(|own| own.eq_ignore_ascii_case(start.as_bytes()))
        })
}
