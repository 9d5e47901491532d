//! Writer for heads and chunks.
//!
//! Framing and connection management are always this proxy's own, so such a field from one side never affects the other; a
//! `content-length` keeps its place only if it is exactly the one that would be written. Other lines are copied from `Headers`,
//! whose type allows no CR, LF or NUL inside them; apart from them only the target comes from a peer, and it is validated.
//!
//! Invariants: every written head parses with [`super::head`]; each has at most one of `content-length` and `transfer-encoding`,
//! and at most one `connection`.

use bellwether_headers::{HeaderFlags, Headers};
use bytes::{BufMut, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Version};

use super::chunked::is_forbidden_trailer;
use super::head::Framing;
use super::scan;

/// State of the connection after the message, as written in the head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionField<'a> {
    /// The connection stays open: the default of HTTP/1.1, explicit in HTTP/1.0.
    KeepAlive,
    /// The connection ends with this message.
    Close,
    /// The connection changes to this protocol, or is asked to; also writes `upgrade`.
    Upgrade(&'a HeaderValue),
}

/// Writes a request head, HTTP/1.1.
///
/// `target` is written as given; it must be a target that [`super::head::parse_request`] accepts, and `headers` must contain
/// `host`. A `te` field in `headers` gets its connection option (RFC 9110 §10.1.4). `added` are the fields of this proxy.
pub fn request_head(
    out: &mut BytesMut,
    method: &Method,
    target: &[u8],
    headers: &Headers,
    added: &Headers,
    framing: Framing,
    connection: ConnectionField<'_>,
) {
    debug_assert!(
        framing != Framing::UntilClose,
        "a request cannot end with its connection"
    );
    debug_assert!(
        target.iter().all(|byte| *byte > b' ' && *byte != 0x7f),
        "a target holds neither spaces nor control bytes"
    );
    out.reserve(OWN_LINES + headers.size_hint() + added.size_hint() + target.len());
    out.extend_from_slice(method.as_str().as_bytes());
    out.extend_from_slice(b" ");
    out.extend_from_slice(target);
    out.extend_from_slice(b" HTTP/1.1\r\n");
    let unannounced = put_fields(out, headers, framing);
    added.write_to(out, OWN);
    put_framing(out, unannounced);
    put_connection(out, connection, Version::HTTP_11, headers.has(HeaderFlags::TE));
    out.extend_from_slice(b"\r\n");
}

/// Writes a final response head, or a 101.
///
/// `version` goes into the status line; HTTP/1.0 gets an explicit `keep-alive` for a connection that stays open. `framing` is
/// announced in the head: [`Framing::Length`] also for a response to `HEAD` with the length that GET would have had,
/// [`Framing::None`] for 101, 204 and 304. [`Framing::UntilClose`] announces nothing and closes. `date` is written unless
/// `headers` contain one.
pub fn response_head(
    out: &mut BytesMut,
    version: Version,
    status: StatusCode,
    headers: &Headers,
    framing: Framing,
    connection: ConnectionField<'_>,
    date: Option<&[u8]>,
) {
    debug_assert!(
        version != Version::HTTP_10 || framing != Framing::Chunked,
        "HTTP/1.0 knows no chunks: end with the connection"
    );
    out.reserve(OWN_LINES + headers.size_hint());
    put_status(out, version, status);
    let unannounced = put_fields(out, headers, framing);
    if let (Some(date), false) = (date, headers.has(HeaderFlags::DATE)) {
        debug_assert!(HeaderValue::from_bytes(date).is_ok(), "a date is text");
        out.extend_from_slice(b"date: ");
        out.extend_from_slice(date);
        out.extend_from_slice(b"\r\n");
    }
    put_framing(out, unannounced);
    let connection = if framing == Framing::UntilClose {
        ConnectionField::Close
    } else {
        connection
    };
    put_connection(out, connection, version, false);
    out.extend_from_slice(b"\r\n");
}

/// Adds `keep-alive: timeout=N` to the head with which `out` ends.
#[cold]
pub(super) fn add_keep_alive(out: &mut BytesMut, seconds: u64) {
    out.truncate(out.len() - b"\r\n".len());
    out.extend_from_slice(b"keep-alive: timeout=");
    out.extend_from_slice(itoa::Buffer::new().format(seconds).as_bytes());
    out.extend_from_slice(b"\r\n\r\n");
}

/// Writes an informational response other than 101, always HTTP/1.1.
pub(crate) fn informational(out: &mut BytesMut, status: StatusCode, headers: &Headers) {
    debug_assert!(
        status.is_informational() && status != StatusCode::SWITCHING_PROTOCOLS,
        "not informational"
    );
    out.reserve(OWN_LINES + headers.size_hint());
    put_status(out, Version::HTTP_11, status);
    headers.write_to(out, OWN);
    out.extend_from_slice(b"\r\n");
}

/// Writes the part before the `length` bytes of a chunk; a line end belongs after them.
///
/// `length` must not be 0, because an empty chunk ends the body.
pub(crate) fn chunk_prefix(out: &mut BytesMut, length: usize) {
    debug_assert!(length > 0, "an empty chunk ends the body");
    out.reserve(18);
    let digits = (usize::BITS - length.leading_zeros()).div_ceil(4);
    for digit in (0..digits).rev() {
        out.put_u8(b"0123456789abcdef"[(length >> (digit * 4)) & 15]);
    }
    out.extend_from_slice(b"\r\n");
}

/// Writes the chunk that ends a body, with its trailers. Forbidden trailers are left out.
pub(crate) fn last_chunk(out: &mut BytesMut, trailers: Option<&HeaderMap>) {
    out.extend_from_slice(b"0\r\n");
    if let Some(trailers) = trailers {
        for (name, value) in trailers {
            if !is_forbidden_trailer(name) {
                put_field(out, name, value);
            }
        }
    }
    out.extend_from_slice(b"\r\n");
}

/// Fields that only the connection writes.
const OWN: HeaderFlags = HeaderFlags::OF_CONNECTION.or(HeaderFlags::CONTENT_LENGTH);
/// Room for the start line, `date`, and the fields of [`OWN`].
const OWN_LINES: usize = 192;

/// Writes the end-to-end fields. Returns the framing that they leave to be announced.
fn put_fields(out: &mut BytesMut, headers: &Headers, framing: Framing) -> Framing {
    let mut lengths = headers.of_kind(HeaderFlags::CONTENT_LENGTH);
    if let Framing::Length(length) = framing
        && lengths
            .next()
            .is_some_and(|given| is_exactly(given.as_bytes(), length))
        && lengths.next().is_none()
    {
        headers.write_to(out, HeaderFlags::OF_CONNECTION);
        return Framing::None;
    }
    headers.write_to(out, OWN);
    framing
}

/// True for the number without leading zeros, which some parsers read as octal.
fn is_exactly(digits: &[u8], length: u64) -> bool {
    scan::length(digits) == Some(length) && !matches!(digits, [b'0', _, ..])
}

#[inline]
fn put_field(out: &mut BytesMut, name: &HeaderName, value: &HeaderValue) {
    out.extend_from_slice(name.as_str().as_bytes());
    out.extend_from_slice(b": ");
    out.extend_from_slice(value.as_bytes());
    out.extend_from_slice(b"\r\n");
}

fn put_status(out: &mut BytesMut, version: Version, status: StatusCode) {
    if (version, status) == (Version::HTTP_11, StatusCode::OK) {
        return out.extend_from_slice(b"HTTP/1.1 200 OK\r\n");
    }
    out.extend_from_slice(if version == Version::HTTP_10 {
        b"HTTP/1.0 "
    } else {
        b"HTTP/1.1 "
    });
    out.extend_from_slice(status.as_str().as_bytes());
    out.extend_from_slice(b" ");
    out.extend_from_slice(status.canonical_reason().unwrap_or("").as_bytes());
    out.extend_from_slice(b"\r\n");
}

fn put_framing(out: &mut BytesMut, framing: Framing) {
    match framing {
        Framing::None | Framing::UntilClose => {}
        Framing::Length(length) => {
            out.extend_from_slice(b"content-length: ");
            out.extend_from_slice(itoa::Buffer::new().format(length).as_bytes());
            out.extend_from_slice(b"\r\n");
        }
        Framing::Chunked => out.extend_from_slice(b"transfer-encoding: chunked\r\n"),
    }
}

fn put_connection(out: &mut BytesMut, connection: ConnectionField<'_>, version: Version, te: bool) {
    out.extend_from_slice(match (connection, te) {
        (ConnectionField::KeepAlive, false) if version == Version::HTTP_10 => b"connection: keep-alive\r\n",
        (ConnectionField::KeepAlive, false) => return,
        (ConnectionField::KeepAlive, true) => b"connection: te\r\n",
        (ConnectionField::Close, false) => b"connection: close\r\n",
        (ConnectionField::Close, true) => b"connection: close, te\r\n",
        (ConnectionField::Upgrade(_), false) => b"Connection: Upgrade\r\n",
        (ConnectionField::Upgrade(_), true) => b"Connection: Upgrade, te\r\n",
    });
    if let ConnectionField::Upgrade(protocol) = connection {
        // As RFC 6455 spells it, because some peers of WebSocket compare by case.
        out.extend_from_slice(b"Upgrade: ");
        out.extend_from_slice(protocol.as_bytes());
        out.extend_from_slice(b"\r\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(fields: &[(&'static str, &'static str)]) -> Headers {
        fields
            .iter()
            .map(|&(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)))
            .collect()
    }

    fn written(write: impl FnOnce(&mut BytesMut)) -> String {
        let mut out = BytesMut::new();
        write(&mut out);
        String::from_utf8(out.to_vec()).unwrap()
    }

    const LIES: [(&str, &str); 7] = [
        ("content-length", "99"),
        ("transfer-encoding", "gzip"),
        ("connection", "close, x"),
        ("keep-alive", "timeout=5"),
        ("proxy-connection", "keep-alive"),
        ("upgrade", "h2c"),
        ("x-a", "b"),
    ];

    #[test]
    fn framing_and_connection_are_ours_alone() {
        let request = |framing, connection| {
            written(|out| {
                request_head(
                    out,
                    &Method::POST,
                    b"/a",
                    &map(&LIES),
                    &Headers::new(),
                    framing,
                    connection,
                );
            })
        };
        assert_eq!(
            request(Framing::None, ConnectionField::KeepAlive),
            "POST /a HTTP/1.1\r\nx-a: b\r\n\r\n"
        );
        assert_eq!(
            request(Framing::Length(0), ConnectionField::Close),
            "POST /a HTTP/1.1\r\nx-a: b\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
        );
        assert_eq!(
            request(
                Framing::Chunked,
                ConnectionField::Upgrade(&HeaderValue::from_static("websocket"))
            ),
            "POST /a HTTP/1.1\r\nx-a: b\r\ntransfer-encoding: chunked\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
        );
    }

    #[test]
    fn te_brings_its_connection_option() {
        let text = written(|out| {
            let headers = map(&[("te", "trailers")]);
            request_head(
                out,
                &Method::GET,
                b"/",
                &headers,
                &map(&[("via", "1.1 us")]),
                Framing::None,
                ConnectionField::Close,
            );
        });
        assert_eq!(
            text,
            "GET / HTTP/1.1\r\nte: trailers\r\nvia: 1.1 us\r\nconnection: close, te\r\n\r\n"
        );
    }

    #[test]
    fn a_response_states_what_its_version_does_not_imply() {
        let response = |version, framing, connection| {
            written(|out| {
                response_head(
                    out,
                    version,
                    StatusCode::OK,
                    &map(&LIES),
                    framing,
                    connection,
                    Some(b"now"),
                );
            })
        };
        assert_eq!(
            response(Version::HTTP_11, Framing::Length(5), ConnectionField::KeepAlive),
            "HTTP/1.1 200 OK\r\nx-a: b\r\ndate: now\r\ncontent-length: 5\r\n\r\n"
        );
        assert_eq!(
            response(Version::HTTP_10, Framing::Length(5), ConnectionField::KeepAlive),
            "HTTP/1.0 200 OK\r\nx-a: b\r\ndate: now\r\ncontent-length: 5\r\nconnection: keep-alive\r\n\r\n"
        );
        assert_eq!(
            response(Version::HTTP_11, Framing::UntilClose, ConnectionField::KeepAlive),
            "HTTP/1.1 200 OK\r\nx-a: b\r\ndate: now\r\nconnection: close\r\n\r\n"
        );
    }

    #[test]
    fn the_date_of_the_upstream_stays_and_an_unknown_status_needs_no_reason() {
        let text = written(|out| {
            let status = StatusCode::from_u16(599).unwrap();
            let headers = map(&[("date", "then")]);
            response_head(
                out,
                Version::HTTP_11,
                status,
                &headers,
                Framing::None,
                ConnectionField::KeepAlive,
                Some(b"now"),
            );
        });
        assert_eq!(text, "HTTP/1.1 599 \r\ndate: then\r\n\r\n");
    }

    #[test]
    fn informational_heads_carry_their_fields() {
        let text = written(|out| informational(out, StatusCode::EARLY_HINTS, &map(&[("link", "</a>")])));
        assert_eq!(text, "HTTP/1.1 103 Early Hints\r\nlink: </a>\r\n\r\n");
        assert_eq!(
            written(|out| informational(out, StatusCode::CONTINUE, &Headers::new())),
            "HTTP/1.1 100 Continue\r\n\r\n"
        );
    }

    #[test]
    fn chunks_have_lower_case_sizes_without_zeros() {
        for (length, expected) in [
            (1, "1\r\n"),
            (15, "f\r\n"),
            (16, "10\r\n"),
            (4096, "1000\r\n"),
            (usize::MAX, "ffffffffffffffff\r\n"),
        ] {
            assert_eq!(written(|out| chunk_prefix(out, length)), expected);
        }
        assert_eq!(written(|out| last_chunk(out, None)), "0\r\n\r\n");
        let trailers = map(&[("grpc-status", "0"), ("content-length", "5"), ("host", "a")]);
        assert_eq!(
            written(|out| last_chunk(out, Some(&trailers.to_map()))),
            "0\r\ngrpc-status: 0\r\n\r\n"
        );
    }
}
