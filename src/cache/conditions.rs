//! Which part of a stored response a request gets, by its conditions (RFC 9111 §4.3.2) and its range (RFC 9110 §14).

use std::ops::Range;

use bellwether_headers::Headers;

use crate::date;
use crate::directives::{elements, number};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selection {
    Whole,
    NotModified,
    Part(Range<u64>),
    /// The range begins after the end of the body.
    Unsatisfiable,
}

/// Selects from a response with status 200. `length` is none if the range is to be ignored.
#[must_use]
pub fn select(request: &Headers, stored: &Headers, length: Option<u64>) -> Selection {
    if is_known(request, stored) {
        return Selection::NotModified;
    }
    // A client cannot decode a part of a body that the service has compressed on the fly.
    let refuses_ranges = stored.contains_key("content-encoding")
        || (stored.get("accept-ranges")).is_some_and(|units| units == "none");
    match (request.get("range"), length) {
        (Some(range), Some(length @ 1..)) if !refuses_ranges && is_same_version(request, stored) => {
            // A server may ignore any range, and we do that with several or invalid ones.
            of_range(range.as_bytes(), length).unwrap_or(Selection::Whole)
        }
        _ => Selection::Whole,
    }
}

/// Removes all that [`select`] evaluates, so that the service sends a response which can be stored.
pub fn remove_conditions(request: &mut Headers) {
    for name in ["if-none-match", "if-modified-since", "if-range", "range"] {
        request.remove(name);
    }
}

/// True if the client already has this version.
fn is_known(request: &Headers, stored: &Headers) -> bool {
    fn opaque(tag: &[u8]) -> &[u8] {
        tag.strip_prefix(b"W/").unwrap_or(tag)
    }
    if request.contains_key("if-none-match") {
        let own = stored.get("etag").map(|tag| opaque(tag.as_bytes()));
        let mut known = request
            .get_all("if-none-match")
            .flat_map(|line| elements(line.as_bytes()));
        return known.any(|tag| tag == b"*" || Some(opaque(tag)) == own);
    }
    let Some(known) = date::in_header(request, "if-modified-since") else {
        return false;
    };
    let modified = date::in_header(stored, "last-modified").or_else(|| date::in_header(stored, "date"));
    modified.is_some_and(|modified| modified <= known)
}

/// False if `If-Range` names another version, or one that does not promise identical bytes.
fn is_same_version(request: &Headers, stored: &Headers) -> bool {
    request.get("if-range").is_none_or(|known| {
        let matches = |name| stored.get(name).is_some_and(|own| own == known);
        !known.as_bytes().starts_with(b"W/") && (matches("etag") || matches("last-modified"))
    })
}

fn of_range(range: &[u8], length: u64) -> Option<Selection> {
    let range = range.strip_prefix(b"bytes=")?;
    let dash = range.iter().position(|byte| *byte == b'-')?;
    let part = match (&range[..dash], &range[dash + 1..]) {
        (b"", count) => length.saturating_sub(number(count)?)..length,
        (first, b"") => number(first)?..length,
        (first, last) if number(first)? <= number(last)? => number(first)?..number(last)?.min(length - 1) + 1,
        _ => return None,
    };
    Some(if part.is_empty() {
        Selection::Unsatisfiable
    } else {
        Selection::Part(part)
    })
}
