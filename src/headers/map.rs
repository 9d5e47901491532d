//! Conversion from and to `http::HeaderMap`, which HTTP/2, trailers and messages of the proxy itself use.

use std::ops::Range;

use bytes::{Buf as _, Bytes};
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::flags::HeaderFlags;
use crate::lines::{Headers, LinePlace};
use crate::value::{AsValue, ValueRef, trim};

/// Usual length of a line, with room to spare.
const LINE_BYTES: usize = 64;

impl From<&HeaderMap> for Headers {
    /// Blanks around values are removed. HTTP/1.1 parsers do that, but h2 does not, and an HTTP/1.1 upstream would read another
    /// value than this proxy.
    fn from(map: &HeaderMap) -> Self {
        // One more for `host` or `date`.
        let mut headers = Self::with_capacity(map.len() + 1, (map.len() + 1) * LINE_BYTES);
        for (name, value) in map {
            let bytes = trim(value.as_bytes());
            headers.push(
                name.as_ref(),
                ValueRef {
                    bytes,
                    ..value.as_value()
                },
            );
        }
        headers
    }
}

/// A map, and the length of the text that its entries became.
pub(crate) struct SourceMap {
    map: HeaderMap,
    text_end: usize,
}

impl Headers {
    /// Converts a map, and keeps it for [`Headers::into_map`]. That saves building it again if lines are only added meanwhile.
    pub fn keeping(map: HeaderMap) -> Self {
        let mut headers = Self::from(&map);
        let is_trimmed = |value: &HeaderValue| trim(value.as_bytes()).len() == value.len();
        if map.values().all(is_trimmed) {
            let text_end = headers.text.len();
            headers.source = Some(Box::new(SourceMap { map, text_end }));
        }
        headers
    }

    /// Converts to a map, which has its names in lower case and groups equal ones.
    pub fn to_map(&self) -> HeaderMap {
        self.clone().into_map()
    }

    /// Like [`Headers::to_map`], without a copy.
    pub fn into_map(mut self) -> HeaderMap {
        // A line that was set or added lies behind the original text, so the original ones are all there if they fill their places.
        if let Some(source) = self.source.take()
            && let Some((first, added)) = self.places.split_at_checked(source.map.len())
            && first.iter().all(|place| place.end <= source.text_end)
        {
            let mut map = source.map;
            if !added.is_empty() {
                fill(
                    &mut map,
                    &self.text.into(),
                    added,
                    HeaderFlags::NONE,
                    HeaderFlags::NONE,
                );
            }
            return map;
        }
        let mut map = HeaderMap::with_capacity(self.len());
        fill(
            &mut map,
            &self.text.into(),
            &self.places,
            HeaderFlags::NONE,
            HeaderFlags::NONE,
        );
        map
    }

    /// Map of these headers and the `added` ones, `except` those of some kinds. Values of `unindexed` kinds stay out of HPACK's table.
    pub fn to_map_with(&self, added: &Self, except: HeaderFlags, unindexed: HeaderFlags) -> HeaderMap {
        let mut map = HeaderMap::with_capacity(self.len() + added.len());
        let mut text = Vec::with_capacity(self.text.len() + added.text.len());
        text.extend_from_slice(&self.text);
        text.extend_from_slice(&added.text);
        let mut text = Bytes::from(text);
        fill(&mut map, &text, &self.places, except, unindexed);
        text.advance(self.text.len());
        fill(&mut map, &text, &added.places, except, unindexed);
        map
    }

    /// Sets the headers of a map, in place of those with the same names.
    pub fn insert_all(&mut self, map: &HeaderMap) {
        for name in map.keys() {
            self.remove(name);
        }
        for (name, value) in map {
            self.append(name, value);
        }
    }
}

/// Adds lines to a map; their values share the text.
fn fill(
    map: &mut HeaderMap,
    text: &Bytes,
    places: &[LinePlace],
    except: HeaderFlags,
    unindexed: HeaderFlags,
) {
    for place in places.iter().filter(|place| !place.kind.any(except)) {
        let value = value(text, place.colon + 2..place.end - 2);
        // Listed lines are valid, so none is left out.
        if let (Some(name), Some(mut value)) = (name(&text[place.start..place.colon]), value) {
            value.set_sensitive(place.is_sensitive || place.kind.any(unindexed));
            map.append(name, value);
        }
    }
}

/// Converts a value. A frequent one needs neither a second check nor a count of references.
#[inline]
fn value(text: &Bytes, range: Range<usize>) -> Option<HeaderValue> {
    let bytes = &text[range.clone()];
    macro_rules! frequent {
        ($($value:literal),*) => {
            $(if bytes == $value.as_bytes() {
                return Some(const { HeaderValue::from_static($value) });
            })*
        };
    }
    frequent!(
        "http",
        "https",
        "trailers",
        "2 bellwether",
        "1.1 bellwether",
        "application/grpc",
        "application/json",
        "application/octet-stream",
        "text/plain",
        "no-cache"
    );
    HeaderValue::from_maybe_shared(text.slice(range)).ok()
}

/// Converts a name. `http` looks up each byte, and allocates for names that it does not know, so frequent ones are compared first.
#[inline]
fn name(bytes: &[u8]) -> Option<HeaderName> {
    macro_rules! frequent {
        ($($lower:literal $(| $other:literal)?),*) => {
            $(if bytes == $lower.as_bytes() $(|| bytes == $other.as_bytes())? {
                return Some(const { HeaderName::from_static($lower) });
            })*
        };
    }
    frequent!(
        "date" | "Date",
        "server" | "Server",
        "user-agent" | "User-Agent",
        "content-type" | "Content-Type",
        "content-length" | "Content-Length",
        "cache-control" | "Cache-Control",
        "etag" | "ETag",
        "last-modified" | "Last-Modified",
        "accept-ranges" | "Accept-Ranges",
        "te",
        "via",
        "x-request-id",
        "x-forwarded-for",
        "x-forwarded-host",
        "x-forwarded-port",
        "x-forwarded-proto",
        "x-bellwether-deadline-ms",
        "grpc-timeout",
        "grpc-accept-encoding",
        "traceparent",
        "accept" | "Accept",
        "accept-encoding" | "Accept-Encoding",
        "accept-language" | "Accept-Language",
        "authorization" | "Authorization",
        "cookie" | "Cookie",
        "referer" | "Referer",
        "priority",
        "sec-ch-ua",
        "sec-ch-ua-mobile",
        "sec-ch-ua-platform",
        "sec-fetch-dest",
        "sec-fetch-mode",
        "sec-fetch-site"
    );
    HeaderName::from_bytes(bytes).ok()
}

/// Either [`Headers`] or a map, for code that serves forwarded heads as well as trailers or messages of the proxy itself.
pub trait AnyHeaders {
    /// Values of all headers with this name.
    fn get_all(&self, name: HeaderName) -> impl Iterator<Item = ValueRef<'_>>;

    /// Value of the first header with this name.
    fn get(&self, name: &HeaderName) -> Option<ValueRef<'_>>;

    /// Sets the only value of a name.
    fn insert(&mut self, name: &HeaderName, value: HeaderValue);

    /// Adds a header.
    fn append(&mut self, name: &HeaderName, value: HeaderValue);

    /// Removes all headers with this name.
    fn remove(&mut self, name: &HeaderName);
}

impl AnyHeaders for Headers {
    fn get_all(&self, name: HeaderName) -> impl Iterator<Item = ValueRef<'_>> {
        self.get_all(name)
    }

    #[inline]
    fn get(&self, name: &HeaderName) -> Option<ValueRef<'_>> {
        self.get(name)
    }

    fn insert(&mut self, name: &HeaderName, value: HeaderValue) {
        self.insert(name, value);
    }

    fn append(&mut self, name: &HeaderName, value: HeaderValue) {
        self.append(name, value);
    }

    fn remove(&mut self, name: &HeaderName) {
        self.remove(name);
    }
}

impl AnyHeaders for HeaderMap {
    fn get_all(&self, name: HeaderName) -> impl Iterator<Item = ValueRef<'_>> {
        self.get_all(name).into_iter().map(HeaderValue::as_value)
    }

    fn get(&self, name: &HeaderName) -> Option<ValueRef<'_>> {
        self.get(name).map(HeaderValue::as_value)
    }

    fn insert(&mut self, name: &HeaderName, value: HeaderValue) {
        self.insert(name, value);
    }

    fn append(&mut self, name: &HeaderName, value: HeaderValue) {
        self.append(name, value);
    }

    fn remove(&mut self, name: &HeaderName) {
        self.remove(name);
    }
}
