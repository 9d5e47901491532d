//! Which part of a file or of a cached response a request gets, by its conditions (RFC 9110 §13, RFC 9111 §4.3.2) and its range
//! (RFC 9110 §14).

use std::ops::Range;

use bellwether_headers::{AnyHeaders, Headers, date};
use http::header::{self, HeaderName};

/// What a request gets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selection {
    /// The whole body, with status 200.
    Whole,
    /// Status 304, because the client already has this version.
    NotModified,
    /// These bytes, with status 206.
    Part(Range<u64>),
    /// Status 416, because the range contains no byte of the body.
    Unsatisfiable,
}

/// What it means if the client's copy, going by `If-Modified-Since`, is newer than ours.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NewerCopy {
    /// The client keeps it, as RFC 9110 says. A cache can be behind its clients.
    IsCurrent,
    /// The client gets ours. After a rollback, a file is older than the client's copy and has changed all the same.
    IsStale,
}

/// Selects from a response with status 200. `length` is none if the range is to be ignored.
#[must_use]
pub fn select(
    request: &Headers,
    response: &impl AnyHeaders,
    length: Option<u64>,
    newer: NewerCopy,
) -> Selection {
    if is_known(request, response, newer) {
        return Selection::NotModified;
    }
    match (request.get(header::RANGE), length) {
        (Some(range), Some(length @ 1..)) if has_ranges(response) && is_same_version(request, response) => {
            // A server may ignore any range, and we do that with several or invalid ones.
            of_range(range.as_bytes(), length).unwrap_or(Selection::Whole)
        }
        _ => Selection::Whole,
    }
}

/// True if `If-Match` or `If-Unmodified-Since` calls for status 412. Only an origin server evaluates these, before [`select`].
#[must_use]
pub fn fails_precondition(request: &Headers, response: &impl AnyHeaders) -> bool {
    if request
        .get(header::IF_MATCH)
        .is_some_and(|tags| !tags.as_bytes().is_empty())
    {
        let own = response.get(&header::ETAG).map(|tag| tag.as_bytes());
        return !tags(request, header::IF_MATCH).any(|tag| tag == b"*" || Some(tag) == own);
    }
    date::in_header(request, header::IF_UNMODIFIED_SINCE)
        .is_some_and(|known| date::in_header(response, header::LAST_MODIFIED) > Some(known))
}

/// Removes the conditions that [`select`] evaluates, so that the service sends a response which can be stored.
pub fn remove_conditions(request: &mut Headers) {
    request.remove(header::IF_NONE_MATCH);
    request.remove(header::IF_MODIFIED_SINCE);
}

/// The entity tags in all lines of a header. Unlike the elements of other lists, they may contain commas.
fn tags(request: &Headers, name: HeaderName) -> impl Iterator<Item = &[u8]> {
    let tags = request.get_all(name).flat_map(|line| {
        let mut is_quoted = false;
        line.as_bytes().split(move |byte| {
            is_quoted ^= *byte == b'"';
            *byte == b',' && !is_quoted
        })
    });
    tags.map(<[u8]>::trim_ascii).filter(|tag| !tag.is_empty())
}

/// True if the client already has this version.
fn is_known(request: &Headers, response: &impl AnyHeaders, newer: NewerCopy) -> bool {
    fn opaque(tag: &[u8]) -> &[u8] {
        tag.strip_prefix(b"W/").unwrap_or(tag)
    }
    if request.contains_key(header::IF_NONE_MATCH) {
        let own = response.get(&header::ETAG).map(|tag| opaque(tag.as_bytes()));
        return tags(request, header::IF_NONE_MATCH).any(|tag| tag == b"*" || Some(opaque(tag)) == own);
    }
    let Some(known) = date::in_header(request, header::IF_MODIFIED_SINCE) else {
        return false;
    };
    let own =
        date::in_header(response, header::LAST_MODIFIED).or_else(|| date::in_header(response, header::DATE));
    own.is_some_and(|own| known == own || (known > own && newer == NewerCopy::IsCurrent))
}

/// False if the service refuses ranges, or may have compressed the body on the fly. A client could not decode a part of that.
fn has_ranges(response: &impl AnyHeaders) -> bool {
    response.get(&header::CONTENT_ENCODING).is_none()
        && !(response.get(&header::ACCEPT_RANGES)).is_some_and(|units| units == "none")
}

/// False if `If-Range` names another version, or one that does not promise identical bytes.
fn is_same_version(request: &Headers, response: &impl AnyHeaders) -> bool {
    request.get(header::IF_RANGE).is_none_or(|known| {
        let matches = |name| response.get(&name).is_some_and(|own| own == known);
        !known.as_bytes().starts_with(b"W/") && (matches(header::ETAG) || matches(header::LAST_MODIFIED))
    })
}

/// None unless `range` is a single valid range of bytes.
fn of_range(range: &[u8], length: u64) -> Option<Selection> {
    let number = |text: &str| {
        let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        is_number.then(|| text.parse().unwrap_or(u64::MAX))
    };
    let part = match str::from_utf8(range)
        .ok()?
        .strip_prefix("bytes=")?
        .split_once('-')?
    {
        ("", count) => length.saturating_sub(number(count)?)..length,
        (first, "") => number(first)?..length,
        (first, last) => {
            let (first, last) = (number(first)?, number(last)?);
            (first <= last).then(|| first..last.min(length - 1) + 1)?
        }
    };
    Some(if part.is_empty() {
        Selection::Unsatisfiable
    } else {
        Selection::Part(part)
    })
}

#[cfg(test)]
mod tests {
    use super::NewerCopy::{IsCurrent, IsStale};
    use super::Selection::{NotModified, Part, Unsatisfiable, Whole};
    use super::*;

    const RESPONSE: &str = "etag: \"a,b\"\nlast-modified: Sun, 09 Sep 2001 01:46:40 GMT";

    fn headers(lines: &str) -> Headers {
        let mut headers = Headers::new();
        for line in lines.lines() {
            let (name, value) = line.split_once(": ").unwrap();
            let name: HeaderName = name.parse().unwrap();
            headers.append(&name, value.parse::<http::HeaderValue>().unwrap());
        }
        headers
    }

    fn selected(request: &str, response: &str, newer: NewerCopy) -> Selection {
        select(&headers(request), &headers(response), Some(10), newer)
    }

    #[test]
    fn conditions_and_ranges_follow_rfc_9110() {
        for (request, expected) in [
            ("if-none-match: \"x\", W/\"a,b\"", NotModified),
            (
                "if-none-match: \"a\"\nif-modified-since: Sun, 09 Sep 2001 01:46:40 GMT",
                Whole,
            ),
            ("if-modified-since: Sun, 09 Sep 2001 01:46:40 GMT", NotModified),
            ("if-modified-since: Sun, 09 Sep 2001 01:46:39 GMT", Whole),
            ("range: bytes=2-99999999999999999999999", Part(2..10)),
            ("range: bytes=-3\nif-range: \"a,b\"", Part(7..10)),
            ("range: bytes=-3\nif-range: \"old\"", Whole),
            ("range: bytes=-99", Part(0..10)),
            ("range: bytes=-0", Unsatisfiable),
            ("range: bytes=10-", Unsatisfiable),
            ("range: bytes=5-2", Whole),
            ("range: bytes=+1-2", Whole),
            ("range: bytes=0-1,4-5", Whole),
        ] {
            for newer in [IsCurrent, IsStale] {
                assert_eq!(selected(request, RESPONSE, newer), expected, "{request}");
            }
        }
    }

    #[test]
    fn a_rolled_back_file_replaces_a_newer_copy_and_a_cached_response_does_not() {
        let request = "if-modified-since: Sun, 09 Sep 2001 01:46:41 GMT";
        assert_eq!(selected(request, RESPONSE, IsStale), Whole);
        assert_eq!(selected(request, RESPONSE, IsCurrent), NotModified);
    }

    #[test]
    fn a_response_that_refuses_ranges_is_sent_whole() {
        for response in ["content-encoding: br", "accept-ranges: none"] {
            assert_eq!(selected("range: bytes=1-2", response, IsCurrent), Whole);
        }
    }
}
