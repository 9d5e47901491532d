//! Decision whether a request may be sent again.
//!
//! A request of which no byte was sent may always be sent again. One that may have been executed may be repeated when its method
//! is idempotent (RFC 9110 section 9.2.2), or when the client gave it a key by which the service recognises a repetition; whether
//! a key is accepted is a setting of the route.

use bellwether_headers::{HeaderFlags, Headers};
use http::{HeaderName, Method};

/// Condition that allows to repeat a request after it may have been executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeatable {
    /// The method is idempotent.
    ByMethod,
    /// The request has an idempotency key.
    ByKey,
    /// There is no such condition.
    Never,
}

/// Usual field of the idempotency key.
pub const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Field with which a sender that decides about repetitions itself forbids them to every proxy on the way.
pub const REPEAT: HeaderName = HeaderName::from_static("x-bellwether-repeat");

/// True if the sender has forbidden repetitions, whatever the route allows.
#[inline]
pub fn forbids_repetition(headers: &Headers) -> bool {
    headers.has(HeaderFlags::OURS)
        && headers
            .get(REPEAT)
            .is_some_and(|value| value.as_bytes() == b"never")
}

/// Checks whether a request may be repeated. `key` is the route's field for the idempotency key.
pub fn repeatable(method: &Method, headers: &Headers, key: &HeaderName) -> Repeatable {
    if is_idempotent(method) {
        Repeatable::ByMethod
    } else if headers.get(key).is_some_and(|value| !value.is_empty()) {
        Repeatable::ByKey
    } else {
        Repeatable::Never
    }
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
    use super::*;

    #[test]
    fn methods_that_promise_it_and_keys_allow_repetition() {
        let mut headers = Headers::new();
        let of = |method: &str, headers: &Headers| {
            repeatable(
                &Method::from_bytes(method.as_bytes()).unwrap(),
                headers,
                &IDEMPOTENCY_KEY,
            )
        };
        for method in ["GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE"] {
            assert_eq!(of(method, &headers), Repeatable::ByMethod, "{method}");
        }
        for method in ["POST", "PATCH", "CONNECT", "get", "PURGE"] {
            assert_eq!(of(method, &headers), Repeatable::Never, "{method}");
        }
        headers.insert(IDEMPOTENCY_KEY, "".parse::<http::HeaderValue>().unwrap());
        assert_eq!(of("POST", &headers), Repeatable::Never);
        headers.insert(IDEMPOTENCY_KEY, "abc".parse::<http::HeaderValue>().unwrap());
        assert_eq!(of("POST", &headers), Repeatable::ByKey);
        assert_eq!(of("GET", &headers), Repeatable::ByMethod);
        assert!(is_safe(&Method::GET) && !is_safe(&Method::DELETE));
    }
}
