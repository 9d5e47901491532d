//! Lines and byte classes: the common parts of heads and trailer sections.
//!
//! A section (RFC 9112 §2.1) is a sequence of CRLF-terminated lines up to an empty one. The search for its end remembers where
//! it stopped, so that bytes that arrive one at a time are searched once each.
//!
//! Invariants: a line ends in CRLF and nothing else; no byte is searched twice while a section is incomplete; the result of the
//! search does not depend on the boundaries of reads.

use memchr::memchr;

use super::head::HeadError;

const PATH: u8 = 1;
const QUERY: u8 = 2;
const HOST: u8 = 4;

/// Table with the classes of each byte, for a single lookup per byte.
static CLASS: [u8; 256] = classes();

const fn classes() -> [u8; 256] {
    let mut table = [0_u8; 256];
    let mut index = 0_usize;
    while index < 256 {
        #[expect(clippy::cast_possible_truncation, reason = "the loop ends at 255")]
        let byte = index as u8;
        let mut class = 0;
        // RFC 3986 §3.3 and §3.4, widened by what browsers send unescaped (WHATWG URL §1.3): brackets, braces, bar
        // and caret everywhere, back-quote and backslash in queries. A backslash in a path stays out, because some
        // servers read it as a slash.
        if byte.is_ascii_graphic() && !matches!(byte, b'"' | b'#' | b'<' | b'>') {
            class |= QUERY;
            if !matches!(byte, b'?' | b'\\' | b'`') {
                class |= PATH;
            }
        }
        // The part of RFC 3986 §3.2.2 that occurs in DNS names. Percent escapes and sub-delims are legal there but dangerous: `*`
        // could match wildcards, and `,` could join two hosts.
        if byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~') {
            class |= HOST;
        }
        table[index] = class;
        index += 1;
    }
    table
}

#[inline]
fn is(byte: u8, class: u8) -> bool {
    CLASS[usize::from(byte)] & class != 0
}

/// True if `bytes` is a path with an optional query, made of allowed bytes.
#[inline]
pub(super) fn is_path_and_query(bytes: &[u8]) -> bool {
    match bytes.iter().position(|&byte| !is(byte, PATH)) {
        None => true,
        Some(at) => bytes[at] == b'?' && bytes[at + 1..].iter().all(|&byte| is(byte, QUERY)),
    }
}

/// True if `bytes` is a host with an optional port: a registered name or IPv4 address, or an IPv6 address in brackets.
///
/// Narrower than RFC 3986 §3.2.2 where the wider syntax is only useful to an attacker: no userinfo, no escapes, no zone, no empty
/// host, no empty port.
pub(super) fn is_host(bytes: &[u8]) -> bool {
    let host = match bytes {
        [b'[', ..] => ipv6_length(bytes).unwrap_or(0),
        _ => bytes.iter().take_while(|&&byte| is(byte, HOST)).count(),
    };
    match &bytes[host..] {
        _ if host == 0 || host > 255 => false,
        [] => true,
        [b':', port @ ..] => {
            let is_in_range = match *port {
                [b'0'..=b'5', _, _, _, _] => true,
                [_, _, _, _, _] => port <= b"65535".as_slice(),
                _ => matches!(port.len(), 1..=4),
            };
            is_in_range && port.iter().all(u8::is_ascii_digit)
        }
        _ => false,
    }
}

/// Length of the IPv6 address at the start of `bytes`, with its brackets.
fn ipv6_length(bytes: &[u8]) -> Option<usize> {
    let close = memchr(b']', bytes)?;
    let literal = std::str::from_utf8(&bytes[1..close]).ok()?;
    literal.parse::<std::net::Ipv6Addr>().is_ok().then_some(close + 1)
}

/// Parses a decimal length (RFC 9110 §8.6): 1 to 19 digits and nothing else, so that it always fits.
pub(super) fn length(bytes: &[u8]) -> Option<u64> {
    if bytes.is_empty() || bytes.len() > 19 {
        return None;
    }
    bytes.iter().try_fold(0_u64, |sum, &byte| {
        let digit = byte.wrapping_sub(b'0');
        (digit < 10).then(|| sum * 10 + u64::from(digit))
    })
}

/// Index of the next LF in `buf`, at or after `from`.
///
/// # Errors
/// [`HeadError::BareLf`] if the LF does not follow a CR.
#[inline]
pub(super) fn line_end(buf: &[u8], from: usize) -> Result<Option<usize>, HeadError> {
    let Some(found) = buf.get(from..).and_then(|rest| memchr(b'\n', rest)) else {
        return Ok(None);
    };
    let at = from + found;
    if at == 0 || buf[at - 1] != b'\r' {
        return Err(HeadError::BareLf);
    }
    Ok(Some(at))
}

/// True if the line whose LF is at `end` is empty, in a section that begins at `start`.
#[inline]
pub(super) fn is_blank(buf: &[u8], start: usize, end: usize) -> bool {
    end == start + 1 || (end >= start + 2 && buf[end - 2] == b'\n')
}

/// Reports that a complete section has more than `most` lines before the empty one, if it has, instead of `error`.
#[cold]
pub(super) fn blame_count(section: &[u8], most: usize, error: HeadError) -> HeadError {
    if memchr::memchr_iter(b'\n', section).skip(1).count() > most {
        HeadError::TooManyHeaders
    } else {
        error
    }
}

/// Reports a CR inside the line, if there is one, instead of `error`.
#[cold]
pub(super) fn blame(line: &[u8], error: HeadError) -> HeadError {
    if memchr(b'\r', line).is_some() {
        HeadError::BareCr
    } else {
        error
    }
}
