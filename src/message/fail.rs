//! `x-bellwether-fail`: a response field by which an endpoint asks for no more requests.
//!
//! The quickest way for an application to leave service, because it needs only a response that is sent anyway. `drain` finishes
//! running requests, `down` cannot serve. Envoy's field for the same purpose, `x-envoy-immediate-health-check-fail`, is supported
//! too; it has no value and means `drain`.

use bellwether_core::heartbeat::ReportedState;
use bellwether_headers::{AnyHeaders, ValueRef};
use http::HeaderName;

/// Name of the field.
pub const FAIL: HeaderName = HeaderName::from_static("x-bellwether-fail");
/// Name of Envoy's field for the same purpose.
const FAIL_OF_ENVOY: HeaderName = HeaderName::from_static("x-envoy-immediate-health-check-fail");

/// State that the endpoint reports in its response; `None` without the field, or with an unknown value.
pub fn said(headers: &impl AnyHeaders) -> Option<ReportedState> {
    match headers.get(&FAIL).map(ValueRef::as_bytes) {
        Some(b"drain") => Some(ReportedState::Drain),
        Some(b"down") => Some(ReportedState::Down),
        Some(_) => None,
        None => headers
            .get(&FAIL_OF_ENVOY)
            .is_some()
            .then_some(ReportedState::Drain),
    }
}

/// Removes the fields, because clients must not learn about the state of endpoints.
pub fn strip(headers: &mut impl AnyHeaders) {
    headers.remove(&FAIL);
    headers.remove(&FAIL_OF_ENVOY);
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn the_words_are_known_and_nothing_else() {
        let heard = |name: HeaderName, value: &'static str| {
            let mut headers = bellwether_headers::Headers::new();
            headers.insert(name, HeaderValue::from_static(value));
            let heard = said(&headers);
            strip(&mut headers);
            assert!(headers.is_empty());
            heard
        };
        assert_eq!(heard(FAIL, "drain"), Some(ReportedState::Drain));
        assert_eq!(heard(FAIL, "down"), Some(ReportedState::Down));
        assert_eq!(heard(FAIL, "maybe"), None);
        assert_eq!(heard(FAIL_OF_ENVOY, "true"), Some(ReportedState::Drain));
        assert_eq!(said(&bellwether_headers::Headers::new()), None);
    }
}
