//! Decision whether a request may be sent again.
//!
//! A request of which no byte was sent may always be sent again. One that may have been executed may be repeated when its method
//! is idempotent (RFC 9110 section 9.2.2), or when it has a key by which the service recognises a repetition. Any client can send
//! a key, so it counts only if the route says that the service honours it.

use bellwether_headers::{HeaderFlags, Headers};
use http::{HeaderName, Method};

/// Usual field of the idempotency key.
pub const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Field with which a sender that decides about repetitions itself forbids them to every proxy on the way.
pub const REPEAT: HeaderName = HeaderName::from_static("x-bellwether-repeat");

/// True if the request must not be executed twice, whatever the route allows.
///
/// A write with a precondition would fail it because of its own first execution. The 412 would tell the client that nothing was
/// written, so it would apply its change once more.
#[inline]
pub fn forbids_repetition(method: &Method, headers: &Headers) -> bool {
    sender_forbids_repetition(headers) || (!is_safe(method) && has_precondition(headers))
}

/// True if the sender has forbidden repetitions with [`REPEAT`].
#[inline]
pub fn sender_forbids_repetition(headers: &Headers) -> bool {
    headers.has(HeaderFlags::OURS)
        && headers
            .get(REPEAT)
            .is_some_and(|value| value.as_bytes() == b"never")
}

/// True if the name of a header contains the word `if`. That covers RFC 9110 section 13.1, the `If` of RFC 4918, and the
/// conditions of object stores, such as `x-goog-if-generation-match`.
fn has_precondition(headers: &Headers) -> bool {
    headers
        .lines()
        .flat_map(|line| line.name.split(|byte| *byte == b'-'))
        .any(|word| word.eq_ignore_ascii_case(b"if"))
}

/// True if the method is idempotent, or the request has a value in `key`, the route's field for the idempotency key.
pub fn is_repeatable(method: &Method, headers: &Headers, key: Option<&HeaderName>) -> bool {
    is_idempotent(method)
        || key
            .and_then(|key| headers.get(key))
            .is_some_and(|value| !value.is_empty())
}

/// True for GET, HEAD, OPTIONS, TRACE, PUT and DELETE (RFC 9110 section 9.2.2). Unknown methods are not idempotent.
pub fn is_idempotent(method: &Method) -> bool {
    is_safe(method) || matches!(*method, Method::PUT | Method::DELETE)
}

/// True for GET, HEAD, OPTIONS and TRACE, which request no change (RFC 9110 section 9.2.1).
pub(crate) fn is_safe(method: &Method) -> bool {
    matches!(
        *method,
        Method::GET | Method::HEAD | Method::OPTIONS | Method::TRACE
    )
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn with(name: &'static str, value: &'static str) -> Headers {
        let mut headers = Headers::new();
        headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
        headers
    }

    #[test]
    fn methods_that_promise_it_and_named_keys_allow_repetition() {
        let of = |method: &str, headers: &Headers| {
            let method = Method::from_bytes(method.as_bytes()).unwrap();
            is_repeatable(&method, headers, Some(&IDEMPOTENCY_KEY))
        };
        for method in ["GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE"] {
            assert!(of(method, &Headers::new()), "{method}");
        }
        for method in ["POST", "PATCH", "CONNECT", "get", "PURGE"] {
            assert!(!of(method, &Headers::new()), "{method}");
        }
        assert!(!of("POST", &with("idempotency-key", "")));
        let keyed = with("idempotency-key", "abc");
        assert!(of("POST", &keyed));
        assert!(!is_repeatable(&Method::POST, &keyed, None));
        assert!(is_safe(&Method::GET) && !is_safe(&Method::DELETE));
    }

    #[test]
    fn a_precondition_forbids_the_repetition_of_writes_only() {
        for name in [
            "if-match",
            "if-none-match",
            "if-unmodified-since",
            "if",
            "x-goog-if-generation-match",
        ] {
            assert!(forbids_repetition(&Method::PUT, &with(name, "1")), "{name}");
            assert!(!forbids_repetition(&Method::GET, &with(name, "1")), "{name}");
        }
        assert!(!forbids_repetition(&Method::PUT, &with("x-notify-iframe", "if")));
    }
}
