//! Entity tags of compressed responses.
//!
//! A strong tag promises equal bytes (RFC 9110 §8.8.1), so a compressed response needs another one. A weak tag would never
//! satisfy `If-Match`, and could not be told from one that the service itself has made weak. So the tag gets a mark, which is
//! removed from the conditions that quote it. `If-Range` keeps it: a range of the plain bytes must not continue compressed ones.

use bellwether_headers::Headers;
use http::header::{self, HeaderName, HeaderValue};

use super::compression::ContentCoding;
use super::list;

/// It does not end in the name of the coding, which Caddy in front would take for its own mark.
const fn mark_of(coding: ContentCoding) -> &'static str {
    match coding {
        ContentCoding::Gzip => "-gzip-bw",
        ContentCoding::Zstd => "-zstd-bw",
    }
}

/// Text without the marks at the ends of its tags.
fn unmarked(text: &str) -> String {
    let marks = [ContentCoding::Gzip, ContentCoding::Zstd].map(mark_of);
    marks.iter().fold(text.to_owned(), |text, mark| {
        // Some services write their tags without quotes.
        let text = text.strip_suffix(mark).unwrap_or(&text);
        text.replace(&format!("{mark}\""), "\"")
    })
}

/// Marks the strong tag of a response that is being compressed.
pub(super) fn mark(response: &mut Headers, coding: ContentCoding) {
    let Some(tag) = response.get(header::ETAG).map(|tag| tag.as_bytes()) else {
        return;
    };
    let (text, quote) = tag.split_at(tag.strip_suffix(b"\"").unwrap_or(tag).len());
    if !tag.starts_with(b"W/")
        && let Ok(marked) = HeaderValue::from_bytes(&[text, mark_of(coding).as_bytes(), quote].concat())
    {
        response.insert(header::ETAG, marked);
    }
}

/// Gives the conditions of a request the tags that the service knows.
pub fn restore(request: &mut Headers) {
    // `If` is that of WebDAV.
    for name in [
        header::IF_MATCH,
        header::IF_NONE_MATCH,
        HeaderName::from_static("if"),
    ] {
        let lines = || request.get_all(&name).map(|line| line.as_bytes());
        if !lines().any(|line| memchr::memmem::find(line, b"-bw").is_some()) {
            continue;
        }
        let list = lines().collect::<Vec<_>>().join(&b", "[..]);
        if let Some(restored) = str::from_utf8(&list).ok().map(unmarked)
            && let Ok(restored) = HeaderValue::try_from(restored)
        {
            request.insert(name, restored);
        }
    }
}

/// Tags of the copies that a client has; to be read before [`restore`].
pub fn cached(request: &Headers) -> Vec<String> {
    list::elements(request, header::IF_NONE_MATCH)
        .map(str::to_owned)
        .collect()
}

/// Gives a 304 the tag of the client's copy, by which caches find the copy to refresh (RFC 9111 §4.3.4).
pub fn confirm(response: &mut Headers, cached: &[String]) {
    let opaque = |tag: &str| unmarked(tag.strip_prefix("W/").unwrap_or(tag));
    let current = response
        .get(header::ETAG)
        .and_then(|tag| tag.as_str())
        .map(opaque);
    if let Some(own) = cached.iter().find(|tag| Some(opaque(tag)) == current)
        && let Ok(own) = HeaderValue::try_from(own)
    {
        response.insert(header::ETAG, own);
    }
}
