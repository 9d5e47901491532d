//! Field sections (RFC 9204) without a dynamic table: the proxy allows none, and uses none.

use bellwether_headers::Headers;
use bytes::{BufMut as _, BytesMut};
use http::StatusCode;

use super::frames;
use crate::http2::huffman;

/// RFC 9204 appendix A.
#[rustfmt::skip]
const STATIC: [(&str, &str); 99] = [
    (":authority", ""), (":path", "/"), ("age", "0"), ("content-disposition", ""), ("content-length", "0"), ("cookie", ""),
    ("date", ""), ("etag", ""), ("if-modified-since", ""), ("if-none-match", ""), ("last-modified", ""), ("link", ""),
    ("location", ""), ("referer", ""), ("set-cookie", ""), (":method", "CONNECT"), (":method", "DELETE"), (":method", "GET"),
    (":method", "HEAD"), (":method", "OPTIONS"), (":method", "POST"), (":method", "PUT"), (":scheme", "http"),
    (":scheme", "https"), (":status", "103"), (":status", "200"), (":status", "304"), (":status", "404"), (":status", "503"),
    ("accept", "*/*"), ("accept", "application/dns-message"), ("accept-encoding", "gzip, deflate, br"),
    ("accept-ranges", "bytes"), ("access-control-allow-headers", "cache-control"),
    ("access-control-allow-headers", "content-type"), ("access-control-allow-origin", "*"), ("cache-control", "max-age=0"),
    ("cache-control", "max-age=2592000"), ("cache-control", "max-age=604800"), ("cache-control", "no-cache"),
    ("cache-control", "no-store"), ("cache-control", "public, max-age=31536000"), ("content-encoding", "br"),
    ("content-encoding", "gzip"), ("content-type", "application/dns-message"), ("content-type", "application/javascript"),
    ("content-type", "application/json"), ("content-type", "application/x-www-form-urlencoded"), ("content-type", "image/gif"),
    ("content-type", "image/jpeg"), ("content-type", "image/png"), ("content-type", "text/css"),
    ("content-type", "text/html; charset=utf-8"), ("content-type", "text/plain"), ("content-type", "text/plain;charset=utf-8"),
    ("range", "bytes=0-"), ("strict-transport-security", "max-age=31536000"),
    ("strict-transport-security", "max-age=31536000; includesubdomains"),
    ("strict-transport-security", "max-age=31536000; includesubdomains; preload"), ("vary", "accept-encoding"),
    ("vary", "origin"), ("x-content-type-options", "nosniff"), ("x-xss-protection", "1; mode=block"), (":status", "100"),
    (":status", "204"), (":status", "206"), (":status", "302"), (":status", "400"), (":status", "403"), (":status", "421"),
    (":status", "425"), (":status", "500"), ("accept-language", ""), ("access-control-allow-credentials", "FALSE"),
    ("access-control-allow-credentials", "TRUE"), ("access-control-allow-headers", "*"),
    ("access-control-allow-methods", "get"), ("access-control-allow-methods", "get, post, options"),
    ("access-control-allow-methods", "options"), ("access-control-expose-headers", "content-length"),
    ("access-control-request-headers", "content-type"), ("access-control-request-method", "get"),
    ("access-control-request-method", "post"), ("alt-svc", "clear"), ("authorization", ""),
    ("content-security-policy", "script-src 'none'; object-src 'none'; base-uri 'none'"), ("early-data", "1"),
    ("expect-ct", ""), ("forwarded", ""), ("if-range", ""), ("origin", ""), ("purpose", "prefetch"), ("server", ""),
    ("timing-allow-origin", "*"), ("upgrade-insecure-requests", "1"), ("user-agent", ""), ("x-forwarded-for", ""),
    ("x-frame-options", "deny"), ("x-frame-options", "sameorigin"),
];
/// Entries whose names many responses have. Other names are written out.
const OF_RESPONSES: [usize; 14] = [6, 4, 46, 92, 39, 7, 10, 32, 59, 43, 83, 14, 12, 56];
const STATUS_200: usize = 25;

/// The section cannot be decoded.
#[derive(Debug)]
pub(super) struct Undecodable;

/// Reader of the field lines of one section.
pub(super) struct FieldLines<'a> {
    rest: &'a [u8],
    /// Room for a name and a value that are Huffman-coded.
    name: Vec<u8>,
    value: Vec<u8>,
}

/// Name and value, neither of them checked.
type FieldLine<'a> = (&'a [u8], &'a [u8]);

impl<'a> FieldLines<'a> {
    pub(super) fn new(mut section: &'a [u8]) -> Result<Self, Undecodable> {
        let required_inserts = integer(&mut section, 8)?;
        let _base = integer(&mut section, 7)?;
        if required_inserts > 0 {
            return Err(Undecodable);
        }
        Ok(Self {
            rest: section,
            name: Vec::new(),
            value: Vec::new(),
        })
    }

    pub(super) fn next(&mut self) -> Result<Option<FieldLine<'_>>, Undecodable> {
        let Self { rest, name, value } = self;
        let entry = |rest: &mut &[u8], bits| STATIC.get(integer(rest, bits)?).ok_or(Undecodable);
        let name = match rest.first() {
            None => return Ok(None),
            Some(first) if first & 0xc0 == 0xc0 => {
                let (name, value) = entry(rest, 6)?;
                return Ok(Some((name.as_bytes(), value.as_bytes())));
            }
            Some(first) if first & 0xd0 == 0x50 => entry(rest, 4)?.0.as_bytes(),
            Some(first) if first & 0xe0 == 0x20 => string(rest, 3, name)?,
            // All other forms refer to the dynamic table.
            Some(_) => return Err(Undecodable),
        };
        Ok(Some((name, string(rest, 7, value)?)))
    }
}

/// Reads an integer that begins in the last `bits` of a byte (RFC 7541 §5.1).
fn integer(rest: &mut &[u8], bits: u32) -> Result<usize, Undecodable> {
    let full = (1 << bits) - 1;
    let mut number = usize::from(*rest.split_off_first().ok_or(Undecodable)?) & full;
    if number < full {
        return Ok(number);
    }
    // Four more bytes hold more than any limit allows.
    for shift in [0, 7, 14, 21] {
        let byte = *rest.split_off_first().ok_or(Undecodable)?;
        number += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(number);
        }
    }
    Err(Undecodable)
}

/// Reads a string whose length begins in the last `bits` of a byte. The bit before them marks Huffman's code.
fn string<'a, 'b>(rest: &mut &'a [u8], bits: u32, room: &'b mut Vec<u8>) -> Result<&'b [u8], Undecodable>
where
    'a: 'b,
{
    let is_coded = rest.first().is_some_and(|first| first >> bits & 1 == 1);
    let length = integer(rest, bits)?;
    let text = rest.split_off(..length).ok_or(Undecodable)?;
    if !is_coded {
        return Ok(text);
    }
    room.clear();
    room.reserve((2 * length).max(128));
    match huffman::decode(text, |byte| room.push(byte)) {
        true => Ok(room),
        false => Err(Undecodable),
    }
}

/// Appends a HEADERS frame: of a response, or without a status of trailers.
pub(super) fn put_frame(out: &mut BytesMut, status: Option<StatusCode>, headers: &Headers) {
    out.put_u8(frames::HEADERS as u8);
    // The length has four bytes, and is filled in at the end.
    let length_at = out.len();
    out.put_slice(&[0; 6]);
    match status {
        Some(StatusCode::OK) => put_integer(out, 0xc0, 6, STATUS_200),
        Some(status) => {
            put_integer(out, 0x50, 4, STATUS_200);
            put_value(out, status.as_str().as_bytes());
        }
        None => {}
    }
    for line in headers.lines() {
        let never_indexed = u8::from(line.value.is_sensitive());
        if let Some(index) = OF_RESPONSES.into_iter().find(|index| line.is(STATIC[*index].0)) {
            put_integer(out, 0x50 | never_indexed << 5, 4, index);
        } else {
            put_integer(out, 0x20 | never_indexed << 4, 3, line.name.len());
            let name_at = out.len();
            out.put_slice(line.name);
            out[name_at..].make_ascii_lowercase();
        }
        put_value(out, line.value.as_bytes());
    }
    let length = (out.len() - length_at - 4) as u32;
    out[length_at..length_at + 4].copy_from_slice(&(0x8000_0000 | length).to_be_bytes());
}

fn put_value(out: &mut BytesMut, value: &[u8]) {
    put_integer(out, 0, 7, value.len());
    out.put_slice(value);
}

fn put_integer(out: &mut BytesMut, flags: u8, bits: u32, number: usize) {
    let full = (1 << bits) - 1;
    out.put_u8(flags | number.min(full) as u8);
    let Some(mut rest) = number.checked_sub(full) else {
        return;
    };
    while rest >= 0x80 {
        out.put_u8(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.put_u8(rest as u8);
}
