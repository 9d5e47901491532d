//! The caching headers of requests and responses: `Cache-Control`, dates, `Age`, `Vary`, conditions and ranges.
#![no_main]
#![allow(dead_code, reason = "the store is left out")]

#[path = "../../../src/cache/audience.rs"]
mod audience;
#[path = "../../../src/message/conditions.rs"]
mod conditions;
#[path = "../../../src/cache/directives.rs"]
mod directives;
#[path = "../../../src/cache/freshness.rs"]
mod freshness;
#[path = "../../../src/cache/key.rs"]
mod key;
#[path = "../../../src/cache/request.rs"]
mod request;
#[path = "../../../src/cache/response.rs"]
mod response;
#[path = "../../../src/cache/vary.rs"]
mod vary;

// The rules need only this enum from the crate of the metrics.
extern crate self as bellwether_telemetry;

#[derive(Debug)]
pub enum NotStored {
    NoLifetime,
    Expired,
    NoStore,
    Private,
    SetCookie,
    Credentials,
    Vary,
    Malformed,
    Status,
    Stream,
}

use std::time::Duration;

use bellwether_core::Moment;
use bellwether_headers::Headers;
use bellwether_route::HashKey;
use http::{HeaderName, HeaderValue};

use audience::{Audience, KeyRules};
use conditions::{NewerCopy, Selection, select};
use freshness::{Settings, StaleIfError};
use key::UrlPrefix;
use request::Wishes;
use response::{Exchange, judge};

const NAMES: [&str; 13] = [
    "cache-control",
    "pragma",
    "expires",
    "date",
    "age",
    "vary",
    "etag",
    "last-modified",
    "if-none-match",
    "if-modified-since",
    "if-range",
    "range",
    "cookie",
];
const SETTINGS: Settings = Settings {
    ttl: Some(Duration::from_secs(60)),
    stale_if_error: StaleIfError::For(Duration::from_secs(60)),
    stale_while_revalidate: Duration::from_secs(60),
    max_response_size: 1 << 20,
    max_size: 1 << 24,
};

// The first byte of each line chooses the name.
libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let line = |line: &[u8]| {
        let (first, value) = line.split_first()?;
        let name = HeaderName::from_static(NAMES[usize::from(*first) % NAMES.len()]);
        Some((name, HeaderValue::from_bytes(value).ok()?))
    };
    let mut headers: Headers = input.split(|byte| *byte == b'\n').filter_map(line).collect();
    let judged = |headers: &Headers| {
        let exchange = Exchange {
            status: 200,
            headers,
            audience: Audience::Anonymous,
            requested: Moment::ZERO,
            received: Moment::ZERO,
            wall: Duration::from_secs(1_700_000_000),
        };
        judge(&exchange, &SETTINGS)
    };
    if let (Ok(terms), Some(wishes)) = (judged(&headers), Wishes::of(&headers))
        && terms.freshness.is_fresh(&SETTINGS, &wishes, Moment::ZERO)
    {
        assert!(terms.freshness.seconds_left(&SETTINGS, Moment::ZERO) >= 0);
    }
    if let Selection::Part(range) = select(&headers, &headers, Some(100), NewerCopy::IsCurrent) {
        assert!(range.start < range.end && range.end <= 100);
    }
    drop(str::from_utf8(input).map(UrlPrefix::parse));

    // An ignored cookie must not hide the one behind it.
    let rules = KeyRules {
        ignored: &[HashKey::Cookie("_ga*".to_owned())],
        ..KeyRules::default()
    };
    let earlier = headers.get("cookie").map_or(&b""[..], |value| value.as_bytes());
    let session = HeaderValue::from_bytes(&[earlier, b"; session=1"].concat()).expect("both parts are valid");
    headers.insert(HeaderName::from_static("cookie"), session);
    assert!((headers.lines()).any(|line| rules.audience_of(&line) == Audience::Credentialed));

    // Nothing before it, such as an open quote, may hide a `private`.
    let earlier = headers
        .get("cache-control")
        .map_or(&b""[..], |value| value.as_bytes());
    let private = HeaderValue::from_bytes(&[earlier, b", private"].concat()).expect("both parts are valid");
    headers.insert(HeaderName::from_static("cache-control"), private);
    assert!(judged(&headers).is_err());
});
