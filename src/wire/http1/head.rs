//! Parser for heads: converts bytes into a request or response line with its fields, or refuses them with a precise error.
//!
//! Everything that two parsers could read differently is refused here, before it is forwarded: through a proxy, such a difference
//! allows request smuggling. RFC 9112 and RFC 9110 are interpreted narrowly throughout. Tolerated beyond the grammar are: one
//! empty line before a request (RFC 9112 §2.2), the few bytes that browsers leave unescaped in targets, and in responses, because
//! every client accepts them: a missing space after a status code without a reason, blanks before a colon (§5.1), lines that end
//! in LF alone (§2.2), and the same `content-length` twice (RFC 9110 §8.6).
//!
//! Invariants: a returned head has exactly one framing; the boundaries of reads change neither the result nor the error; the work
//! is linear in the length of a head, however slowly it arrives.

use bellwether_headers::{HeaderFlags, Headers, LineError, MessageKind, is_text, is_token, trim};
use bytes::{Buf, Bytes, BytesMut};
use http::uri::PathAndQuery;
use http::{Method, StatusCode, Uri, Version, header};

use super::scan;
use super::target::{self, WrittenTarget};

/// Limits on the bytes held before a head is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeadLimits {
    /// Length of the whole head, including the empty line.
    pub head_bytes: usize,
    /// Number of field lines.
    pub headers: usize,
    /// Length of the request target; 65,534 at most.
    pub target_bytes: usize,
}

impl Default for HeadLimits {
    fn default() -> Self {
        Self {
            head_bytes: 64 * 1024,
            headers: 100,
            target_bytes: 16 * 1024,
        }
    }
}

/// Method by which the end of a body is determined (RFC 9112 §6.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// No body, and no field that announces one.
    None,
    /// Exactly this many bytes; zero is an empty body that was announced.
    Length(u64),
    /// Chunks, read by [`super::chunked::ChunkedDecoder`].
    Chunked,
    /// All bytes until the connection closes: responses only.
    UntilClose,
}

impl Framing {
    /// True if no body byte follows the head.
    pub(crate) const fn is_empty(self) -> bool {
        matches!(self, Self::None | Self::Length(0))
    }
}

/// Parsed request head. `headers` contains all fields, including those about framing and connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParsedRequest {
    /// Method, case-sensitive; extension methods are allowed.
    pub method: Method,
    /// Target in origin-form, absolute-form, `*` for `OPTIONS`, or authority-form for `CONNECT`. `OPTIONS` for an absolute-form
    /// without path and query has the path `*`, as in HTTP/2.
    pub uri: Uri,
    /// Path and query as written, where the URI spells them differently.
    pub written: Option<WrittenTarget>,
    /// HTTP/1.0, or HTTP/1.1 for all later versions.
    pub version: Version,
    /// Fields in the order of arrival.
    pub headers: Headers,
    /// Framing of the body; never [`Framing::UntilClose`].
    pub framing: Framing,
    /// True if the client may send another request on this connection.
    pub keep_alive: bool,
    /// True if the client may be waiting for a `100 Continue` before it sends its body.
    pub expect_continue: bool,
}

/// Parsed response head. The reason phrase is validated and dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResponseHead {
    /// Status from 100 to 999; above 599 it counts as 500 (RFC 9110 §15).
    pub status: StatusCode,
    /// HTTP/1.0, or HTTP/1.1 for all later versions.
    pub version: Version,
    /// Fields in the order of arrival.
    pub headers: Headers,
    /// Framing of the body; [`Framing::None`] for 1xx, 204, 304, responses to `HEAD` and 2xx responses to `CONNECT`.
    pub framing: Framing,
    /// True if the connection may carry another request once the body has been read.
    pub keep_alive: bool,
}

/// Reason why a head was refused. Its connection cannot be used any further.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum HeadError {
    /// Refused although RFC 9112 §2.2 lets a recipient accept it as a line end, because the next recipient may not.
    #[error("a line ends in LF without CR")]
    BareLf,
    /// RFC 9112 §2.2.
    #[error("a CR stands inside a line")]
    BareCr,
    /// RFC 9112 §5.2, and white space before the first field (§2.2).
    #[error("a field is folded over two lines")]
    ObsFold,
    /// RFC 9112 §5.1.
    #[error("there is white space between a field name and its colon")]
    SpaceBeforeColon,
    /// RFC 9110 §9.1.
    #[error("the method is not a token")]
    BadMethod,
    /// RFC 9112 §3.2.
    #[error("the request target is in none of the four forms, or in one that its method does not take")]
    BadTarget,
    /// RFC 9112 §3.
    #[error("the request target is longer than the limit")]
    TargetTooLong,
    /// Not `HTTP/1.` and a digit: also HTTP/0.9 and the HTTP/2 preface.
    #[error("the version is neither HTTP/1.0 nor HTTP/1.1")]
    BadVersion,
    /// RFC 9112 §4: three digits from 100 on, and text after them.
    #[error("the status line is not valid")]
    BadStatus,
    /// The head exceeds [`HeadLimits::head_bytes`].
    #[error("the head is larger than the limit")]
    HeadTooLarge,
    /// The fields exceed [`HeadLimits::headers`].
    #[error("there are more header fields than the limit")]
    TooManyHeaders,
    /// RFC 9110 §5.1: empty, not a token, or a line without a colon.
    #[error("a field name is not a token")]
    BadName,
    /// RFC 9110 §5.5: NUL or another control byte.
    #[error("a field value holds a control byte")]
    BadValue,
    /// RFC 9112 §6.1.
    #[error("content-length and transfer-encoding are both present")]
    ContentLengthAndTransferEncoding,
    /// RFC 9110 §8.6: other than 1 to 19 digits, including lists of equal ones.
    #[error("content-length is not a plain number")]
    BadContentLength,
    /// RFC 9110 §8.6, including equal ones.
    #[error("content-length is present more than once")]
    DuplicateContentLength,
    /// RFC 9112 §6.1: anything but one `chunked`.
    #[error("transfer-encoding is not exactly chunked")]
    BadTransferEncoding,
    /// RFC 9112 §6.1.
    #[error("transfer-encoding is present in an HTTP/1.0 message")]
    TransferEncodingIn10,
    /// RFC 9110 §15.2: a 1xx response announces a body.
    #[error("an informational response announces a body")]
    BodyOnInformational,
    /// RFC 9112 §3.2.
    #[error("host is missing")]
    MissingHost,
    /// RFC 9112 §3.2.
    #[error("host is present more than once")]
    DuplicateHost,
    /// RFC 9112 §3.2, RFC 9110 §7.2.
    #[error("host is not a host with an optional port")]
    BadHost,
    /// RFC 9112 §3.2.2 would let the target win; recipients that use `host` would not.
    #[error("host differs from the authority of the request target")]
    HostMismatch,
}

impl From<LineError> for HeadError {
    fn from(error: LineError) -> Self {
        match error {
            LineError::BareCr => Self::BareCr,
            LineError::ObsFold => Self::ObsFold,
            LineError::SpaceBeforeColon => Self::SpaceBeforeColon,
            LineError::BadName => Self::BadName,
            LineError::BadValue => Self::BadValue,
            LineError::TooMany => Self::TooManyHeaders,
        }
    }
}

impl HeadError {
    /// Name for metrics and logs.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::BareLf => "bare_lf",
            Self::BareCr => "bare_cr",
            Self::ObsFold => "obs_fold",
            Self::SpaceBeforeColon => "space_before_colon",
            Self::BadMethod => "bad_method",
            Self::BadTarget => "bad_target",
            Self::TargetTooLong => "target_too_long",
            Self::BadVersion => "bad_version",
            Self::BadStatus => "bad_status",
            Self::HeadTooLarge => "head_too_large",
            Self::TooManyHeaders => "too_many_headers",
            Self::BadName => "bad_name",
            Self::BadValue => "bad_value",
            Self::ContentLengthAndTransferEncoding => "content_length_and_transfer_encoding",
            Self::BadContentLength => "bad_content_length",
            Self::DuplicateContentLength => "duplicate_content_length",
            Self::BadTransferEncoding => "bad_transfer_encoding",
            Self::TransferEncodingIn10 => "transfer_encoding_in_10",
            Self::BodyOnInformational => "body_on_informational",
            Self::MissingHost => "missing_host",
            Self::DuplicateHost => "duplicate_host",
            Self::BadHost => "bad_host",
            Self::HostMismatch => "host_mismatch",
        }
    }

    /// Status of the response to a refused request head. (A refused response head always leads to 502.)
    pub const fn status(self) -> StatusCode {
        match self {
            Self::TargetTooLong => StatusCode::URI_TOO_LONG,
            Self::HeadTooLarge | Self::TooManyHeaders => StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            // Not 501 and 505: these are no missing features but bytes that cannot be trusted.
            Self::BareLf
            | Self::BareCr
            | Self::ObsFold
            | Self::SpaceBeforeColon
            | Self::BadMethod
            | Self::BadTarget
            | Self::BadVersion
            | Self::BadStatus
            | Self::BadName
            | Self::BadValue
            | Self::ContentLengthAndTransferEncoding
            | Self::BadContentLength
            | Self::DuplicateContentLength
            | Self::BadTransferEncoding
            | Self::TransferEncodingIn10
            | Self::BodyOnInformational
            | Self::MissingHost
            | Self::DuplicateHost
            | Self::BadHost
            | Self::HostMismatch => StatusCode::BAD_REQUEST,
        }
    }
}

/// True if `buf`, which has no complete request, contains the beginning of one, and not just the empty line that may precede it.
/// Distinguishes a slow request from an idle connection.
pub(crate) fn has_begun(buf: &[u8]) -> bool {
    !matches!(buf, [] | b"\r" | b"\r\n")
}

/// True if a request begins with HEAD, whatever follows: the response has no content (RFC 9110 §9.3.2), also when the request is
/// refused.
#[must_use]
pub(crate) fn is_to_head(buf: &[u8]) -> bool {
    buf.strip_prefix(b"\r\n").unwrap_or(buf).starts_with(b"HEAD ")
}

/// Takes one request head off the front of `buf`; `None` when more bytes are needed.
///
/// `scanned` is the parser's state for an incomplete head. It must be 0 before the first call, is passed unchanged to each
/// further one while `buf` only grows at its end, and is 0 again when a head has been returned. Its value has no meaning for the
/// caller.
///
/// `takes_backslashes` accepts a backslash in the path.
///
/// # Errors
/// The first error found; `buf` cannot be parsed again afterwards.
pub fn parse_request(
    buf: &mut BytesMut,
    limits: &HeadLimits,
    scanned: &mut usize,
    takes_backslashes: bool,
) -> Result<Option<ParsedRequest>, HeadError> {
    let start = match &buf[..] {
        [] | b"\r" => return Ok(None),
        // RFC 9112 §2.2: at least one empty line before a request is to be ignored. It stays in the buffer, so that there is
        // never more than one.
        [b'\r', b'\n', ..] => 2,
        [b'\r', ..] => return Err(HeadError::BareCr),
        [b'\n', ..] => return Err(HeadError::BareLf),
        [..] => 0,
    };
    // A TLS handshake on a plain port is refused at once, and not only after the time limit.
    if buf.get(start).is_some_and(|&first| !is_token(first)) {
        return Err(HeadError::BadMethod);
    }
    let read = |line: &[u8]| request_line(line, limits);
    let Some((version, line, section)) = read_head(buf, start, limits, scanned, MessageKind::Request, read)?
    else {
        return Ok(None);
    };

    let target_end = start + line.target.1;
    let mut written = buf.split_to(target_end).freeze();
    written.advance(start + line.target.0);
    let (uri, as_written) = target(&line.method, written, takes_backslashes)?;
    let (fields, facts, length) = section?;
    buf.advance(length - target_end);

    if !facts.seen(FIELD_HOST) && version == Version::HTTP_11 {
        return Err(HeadError::MissingHost);
    }
    if let Some(authority) = uri.authority()
        && let Some(host) = fields.get(header::HOST)
        && !same_host(authority.as_str().as_bytes(), host.as_bytes())
    {
        return Err(HeadError::HostMismatch);
    }
    let framing = facts.framing.unwrap_or(Framing::None);
    let modern = version == Version::HTTP_11;
    Ok(Some(ParsedRequest {
        method: line.method,
        uri,
        written: as_written,
        version,
        keep_alive: facts.keep_alive(version),
        // RFC 9110 §10.1.1: meaningless in 1.0 and without a body.
        expect_continue: modern && facts.seen(EXPECT_CONTINUE) && !framing.is_empty(),
        // RFC 9110 §7.8: to be ignored in 1.0.
        headers: fields,
        framing,
    }))
}

/// Takes one response head off the front of `buf`, also an informational one; `None` when more bytes are needed. `request_method`
/// is that of the request; `scanned` as in [`parse_request`].
///
/// # Errors
/// The first error found; the connection cannot be used any more.
pub fn parse_response(
    buf: &mut BytesMut,
    limits: &HeadLimits,
    scanned: &mut usize,
    request_method: &Method,
) -> Result<Option<ResponseHead>, HeadError> {
    match buf.first() {
        None => return Ok(None),
        Some(b'H') => {}
        Some(_) => return Err(HeadError::BadVersion),
    }
    let mut is_mended = false;
    let (version, status, (fields, facts, length)) = loop {
        match read_head(buf, 0, limits, scanned, MessageKind::Response, status_line) {
            Ok(Some((version, status, section))) => break (version, status, section?),
            Ok(None) => return Ok(None),
            Err(HeadError::BareLf) if !std::mem::replace(&mut is_mended, true) => *buf = with_crlf(buf),
            Err(error) => return Err(error),
        }
    };
    buf.advance(length);

    let mut keep_alive = facts.keep_alive(version);
    // RFC 9112 §6.3, in its order.
    let announced = facts.framing.is_some_and(|framing| !framing.is_empty());
    let framing = if status.is_informational() {
        if announced {
            return Err(HeadError::BodyOnInformational);
        }
        Framing::None
    } else if status == StatusCode::NO_CONTENT {
        // RFC 9110 §8.6 forbids the announcement. If a body follows, it would be taken for the next response.
        keep_alive &= !announced;
        Framing::None
    } else if status == StatusCode::NOT_MODIFIED
        || *request_method == Method::HEAD
        || (*request_method == Method::CONNECT && status.is_success())
    {
        Framing::None
    } else {
        facts.framing.unwrap_or(Framing::UntilClose)
    };
    keep_alive &= framing != Framing::UntilClose;
    Ok(Some(ResponseHead {
        status,
        version,
        headers: fields,
        framing,
        keep_alive,
    }))
}

/// Converts the line ends of a head, as far as it has arrived, to CRLF.
#[cold]
fn with_crlf(buf: &[u8]) -> BytesMut {
    let mut out = BytesMut::with_capacity(buf.len() + 64);
    let mut rest = buf;
    while let Some(end) = memchr::memchr(b'\n', rest) {
        let line = &rest[..end];
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        out.extend_from_slice(line);
        out.extend_from_slice(b"\r\n");
        rest = &rest[end + 1..];
        if line.is_empty() {
            break;
        }
    }
    out.extend_from_slice(rest);
    out
}

/// True if two authorities name the same host: equal except for case and a port that is the default of a scheme.
#[must_use]
pub fn same_host(a: &[u8], b: &[u8]) -> bool {
    let without_default_port = |host: &[u8]| {
        [&b":80"[..], b":443", b":"]
            .iter()
            .find_map(|port| host.strip_suffix(*port))
            .map_or(host.len(), <[u8]>::len)
    };
    a[..without_default_port(a)].eq_ignore_ascii_case(&b[..without_default_port(b)])
}

/// Length announced in `headers`, if there is one: for responses to `HEAD` and for 304, whose framing is [`Framing::None`] and
/// whose `content-length` is that of the omitted body.
pub fn declared_length(headers: &Headers) -> Option<u64> {
    scan::length(headers.of_kind(HeaderFlags::CONTENT_LENGTH).next()?.as_bytes())
}

/// Bit of `scanned` that marks that the first line has been found and accepted.
const FIRST_LINE: usize = 1 << (usize::BITS - 1);

/// Fields, their meaning for framing, and the length of the whole head. An error here ranks below one in the target.
type FieldSection = Result<(Headers, FramingFacts, usize), HeadError>;

/// Parses a head whose first line is parsed by `read`; `None` when more bytes are needed. Nearly all heads arrive whole and valid,
/// so parsing is tried first, and the end is searched only if that fails.
#[inline(always)]
fn read_head<T>(
    buf: &[u8],
    start: usize,
    limits: &HeadLimits,
    scanned: &mut usize,
    role: MessageKind,
    read: impl Fn(&[u8]) -> Result<(Version, T), HeadError>,
) -> Result<Option<(Version, T, FieldSection)>, HeadError> {
    let read = |line: &[u8]| read(line).map_err(|error| scan::blame(line, error));
    let is_resumed = *scanned != 0;
    let mut search = || search(buf, start, limits, scanned, role, &|line| read(line).map(drop));
    if is_resumed && search()?.is_none() {
        return Ok(None);
    }
    let window = &buf[..buf.len().min(limits.head_bytes)];
    let Some(end) = scan::line_end(window, start)? else {
        return search().map(|_| None);
    };
    let (version, first) = read(&window[start..end - 1])?;
    let mut section = read_fields(window, end + 1, limits, version, role);
    if let Err(error) = &mut section {
        let Some(length) = search()? else {
            return Ok(None);
        };
        *error = scan::blame_count(&window[end + 1..length], limits.headers, *error);
    }
    Ok(Some((version, first, section)))
}

/// Searches the empty line that ends a head, and returns the length. The first line is checked as soon as it is complete, so that
/// an error in it is reported at once, even to a peer that speaks HTTP/0.9 and will not send another byte.
#[cold]
fn search(
    buf: &[u8],
    start: usize,
    limits: &HeadLimits,
    scanned: &mut usize,
    role: MessageKind,
    check: &dyn Fn(&[u8]) -> Result<(), HeadError>,
) -> Result<Option<usize>, HeadError> {
    let window = &buf[..buf.len().min(limits.head_bytes)];
    let mut at = (*scanned & !FIRST_LINE).max(start);
    let mut begun = *scanned & FIRST_LINE != 0;
    while let Some(end) = scan::line_end(window, at)? {
        at = end + 1;
        if !begun {
            check(&window[start..end - 1])?;
            begun = true;
        } else if scan::is_blank(window, start, end) {
            *scanned = 0;
            return Ok(Some(at));
        }
    }
    if buf.len() >= limits.head_bytes {
        let is_target = !begun && role == MessageKind::Request;
        return Err(if is_target {
            HeadError::TargetTooLong
        } else {
            HeadError::HeadTooLarge
        });
    }
    *scanned = window.len() | if begun { FIRST_LINE } else { 0 };
    Ok(None)
}

/// Parts of a request line; the target as offsets into the line.
struct RequestLine {
    method: Method,
    target: (usize, usize),
}

/// RFC 9112 §3: `method SP request-target SP HTTP-version`, single spaces, nothing around them.
fn request_line(line: &[u8], limits: &HeadLimits) -> Result<(Version, RequestLine), HeadError> {
    let space = line
        .iter()
        .position(|&byte| !is_token(byte))
        .unwrap_or(line.len());
    if line.get(space).is_some_and(|&byte| byte != b' ') {
        return Err(HeadError::BadMethod);
    }
    let begin = space + 1;
    // The version is taken from the end, so that no part of the target can be mistaken for it.
    let end = line
        .len()
        .checked_sub(" HTTP/1.1".len())
        .filter(|&end| end >= begin)
        .ok_or(HeadError::BadVersion)?;
    let version = line[end..]
        .strip_prefix(b" ")
        .ok_or(HeadError::BadVersion)
        .and_then(version)?;
    let method = Method::from_bytes(&line[..space]).map_err(|_invalid| HeadError::BadMethod)?;
    // `http::Uri` holds no more than 65,534 bytes.
    if end - begin > limits.target_bytes.min(65_534) {
        return Err(HeadError::TargetTooLong);
    }
    Ok((
        version,
        RequestLine {
            method,
            target: (begin, end),
        },
    ))
}

/// Parses the HTTP version. A newer minor version counts as 1.1 (RFC 9110 §2.5).
fn version(text: &[u8]) -> Result<Version, HeadError> {
    match text.strip_prefix(b"HTTP/1.") {
        Some(b"0") => Ok(Version::HTTP_10),
        Some(&[b'1'..=b'9']) => Ok(Version::HTTP_11),
        _ => Err(HeadError::BadVersion),
    }
}

/// Parses the target. Nearly all are a plain path.
#[inline(always)]
fn target(
    method: &Method,
    target: Bytes,
    takes_backslashes: bool,
) -> Result<(Uri, Option<WrittenTarget>), HeadError> {
    if target.starts_with(b"/") && *method != Method::CONNECT && scan::is_path_and_query(&target) {
        let path = PathAndQuery::from_maybe_shared(target).or(Err(HeadError::BadTarget))?;
        return Ok((Uri::from(path), None));
    }
    any_target(method, &target, takes_backslashes).map_err(|error| scan::blame(&target, error))
}

/// RFC 9112 §3.2: the four forms, each for the methods that it is meant for.
#[cold]
fn any_target(
    method: &Method,
    target: &Bytes,
    takes_backslashes: bool,
) -> Result<(Uri, Option<WrittenTarget>), HeadError> {
    if *method == Method::CONNECT {
        // Authority-form, whose port is not optional (RFC 9110 §9.3.6).
        let has_port = target.last().is_some_and(u8::is_ascii_digit) && {
            let digits = target
                .iter()
                .rev()
                .take_while(|byte| byte.is_ascii_digit())
                .count();
            target.len() > digits && target[target.len() - digits - 1] == b':'
        };
        if !has_port || !scan::is_host(target) {
            return Err(HeadError::BadTarget);
        }
        return Uri::from_maybe_shared(target.clone())
            .map(|uri| (uri, None))
            .map_err(|_invalid| HeadError::BadTarget);
    }
    match &target[..] {
        [b'/', ..] => {
            let (target, written) = readable(target, takes_backslashes)?;
            PathAndQuery::from_maybe_shared(target)
                .map(|path| (Uri::from(path), written))
                .map_err(|_invalid| HeadError::BadTarget)
        }
        b"*" if *method == Method::OPTIONS => Ok((Uri::from_static("*"), None)),
        _ => absolute(method, target, takes_backslashes),
    }
}

/// Path and query as a `Uri` accepts them, and as they arrived if that is another spelling.
fn readable(target: &Bytes, takes_backslashes: bool) -> Result<(Bytes, Option<WrittenTarget>), HeadError> {
    if scan::is_path_and_query(target) {
        return Ok((target.clone(), None));
    }
    let (encoded, written) = target::read_with(target, takes_backslashes).ok_or(HeadError::BadTarget)?;
    Ok((encoded.into(), Some(written)))
}

/// Parses an absolute-form with the scheme `http` or `https`; RFC 9110 §7.4 asks to refuse others.
fn absolute(
    method: &Method,
    target: &Bytes,
    takes_backslashes: bool,
) -> Result<(Uri, Option<WrittenTarget>), HeadError> {
    let scheme = [&b"http://"[..], b"https://"]
        .into_iter()
        .find(|scheme| {
            target
                .get(..scheme.len())
                .is_some_and(|text| text.eq_ignore_ascii_case(scheme))
        })
        .ok_or(HeadError::BadTarget)?;
    let rest = &target[scheme.len()..];
    let authority = rest
        .iter()
        .position(|&byte| matches!(byte, b'/' | b'?'))
        .unwrap_or(rest.len());
    let (authority, path) = rest.split_at(authority);
    if !scan::is_host(authority) {
        return Err(HeadError::BadTarget);
    }
    if !scan::is_path_and_query(path) {
        let path = match path.first() {
            Some(b'/') => target.slice(target.len() - path.len()..),
            _ => [b"/", path].concat().into(),
        };
        let (path, written) = readable(&path, takes_backslashes)?;
        return Uri::from_maybe_shared(Bytes::from([scheme, authority, &path].concat()))
            .map(|uri| (uri, written))
            .map_err(|_invalid| HeadError::BadTarget);
    }
    let uri = if path.first() == Some(&b'?') {
        // RFC 9112 §3.2.1: an empty path is `/`. `http::Uri` would keep it empty and return `?query` as origin-form.
        Uri::from_maybe_shared(Bytes::from([scheme, authority, b"/", path].concat()))
    } else {
        Uri::from_maybe_shared(target.clone())
    };
    let uri = uri.map_err(|_invalid| HeadError::BadTarget)?;
    if path.is_empty() && *method == Method::OPTIONS {
        // RFC 9112 §3.2.4: a request about the server, which the last proxy sends as `*`.
        let mut parts = uri.into_parts();
        parts.path_and_query = Some(PathAndQuery::from_static("*"));
        return Uri::from_parts(parts)
            .map(|uri| (uri, None))
            .map_err(|_invalid| HeadError::BadTarget);
    }
    Ok((uri, None))
}

/// RFC 9112 §4: `HTTP-version SP 3DIGIT SP [reason]`; the second space may be missing with the reason.
fn status_line(line: &[u8]) -> Result<(Version, StatusCode), HeadError> {
    let Some((text, b" ")) = line.get(..9).map(|start| start.split_at(8)) else {
        return Err(HeadError::BadVersion);
    };
    let version = version(text)?;
    let digits = line.get(9..12).ok_or(HeadError::BadStatus)?;
    let status = StatusCode::from_bytes(digits).map_err(|_invalid| HeadError::BadStatus)?;
    match &line[12..] {
        [] => {}
        [b' ', reason @ ..] if is_text(reason) => {}
        _ => return Err(HeadError::BadStatus),
    }
    Ok((version, status))
}

/// Information from the fields about framing and connection.
#[derive(Default)]
struct FramingFacts {
    framing: Option<Framing>,
    seen: u8,
}

const OPTION_CLOSE: u8 = 1;
const OPTION_KEEP_ALIVE: u8 = 2;
const FIELD_HOST: u8 = 8;
const EXPECT_CONTINUE: u8 = 16;

impl FramingFacts {
    const fn seen(&self, bit: u8) -> bool {
        self.seen & bit != 0
    }

    /// RFC 9112 §9.3.
    fn keep_alive(&self, version: Version) -> bool {
        !self.seen(OPTION_CLOSE) && (version == Version::HTTP_11 || self.seen(OPTION_KEEP_ALIVE))
    }

    /// Processes one special field; returns whether it is kept.
    #[inline(never)]
    fn note(
        &mut self,
        kind: HeaderFlags,
        value: &[u8],
        version: Version,
        role: MessageKind,
    ) -> Result<bool, HeadError> {
        match kind {
            HeaderFlags::HOST if role == MessageKind::Request => {
                if self.seen(FIELD_HOST) {
                    return Err(HeadError::DuplicateHost);
                }
                self.seen |= FIELD_HOST;
                if !scan::is_host(value) {
                    return Err(HeadError::BadHost);
                }
            }
            HeaderFlags::EXPECT if value.eq_ignore_ascii_case(b"100-continue") => {
                self.seen |= EXPECT_CONTINUE;
            }
            HeaderFlags::CONNECTION => self.seen |= options(value),
            HeaderFlags::CONTENT_LENGTH => match self.framing {
                Some(Framing::Length(known))
                    if role == MessageKind::Response && scan::length(value) == Some(known) =>
                {
                    return Ok(false);
                }
                Some(Framing::Length(_)) => return Err(HeadError::DuplicateContentLength),
                Some(_) => return Err(HeadError::ContentLengthAndTransferEncoding),
                None => {
                    let length = scan::length(value).ok_or(HeadError::BadContentLength)?;
                    self.framing = Some(Framing::Length(length));
                }
            },
            HeaderFlags::TRANSFER_ENCODING => {
                if version == Version::HTTP_10 {
                    return Err(HeadError::TransferEncodingIn10);
                }
                match self.framing {
                    Some(Framing::Length(_)) => return Err(HeadError::ContentLengthAndTransferEncoding),
                    None if value.eq_ignore_ascii_case(b"chunked") => self.framing = Some(Framing::Chunked),
                    // `chunked` twice is refused too.
                    Some(_) | None => return Err(HeadError::BadTransferEncoding),
                }
            }
            _ => {}
        }
        Ok(true)
    }
}

/// Flags for the connection options that are used here (RFC 9110 §7.6.1).
fn options(value: &[u8]) -> u8 {
    if value == b"keep-alive" {
        return OPTION_KEEP_ALIVE;
    }
    value
        .split(|&byte| byte == b',')
        .map(trim)
        .fold(0, |seen, option| {
            seen | match option.len() {
                5 if option.eq_ignore_ascii_case(b"close") => OPTION_CLOSE,
                10 if option.eq_ignore_ascii_case(b"keep-alive") => OPTION_KEEP_ALIVE,
                _ => 0,
            }
        })
}

/// Parses the fields, which begin at `start`.
fn read_fields(
    head: &[u8],
    start: usize,
    limits: &HeadLimits,
    version: Version,
    role: MessageKind,
) -> FieldSection {
    let mut facts = FramingFacts::default();
    let (fields, length) = Headers::parse(head, start, limits.headers, role, |kind, value| {
        facts.note(kind, value, version, role)
    })?;
    Ok((fields, facts, length))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request_with(bytes: &[u8], limits: &HeadLimits) -> Result<Option<ParsedRequest>, HeadError> {
        parse_request(&mut BytesMut::from(bytes), limits, &mut 0, false)
    }

    fn request(bytes: impl AsRef<[u8]>) -> Result<ParsedRequest, HeadError> {
        request_with(bytes.as_ref(), &HeadLimits::default()).map(|head| head.expect("the head is complete"))
    }

    /// A request with these bytes behind a good request line and host.
    fn with(fields: &str) -> Result<ParsedRequest, HeadError> {
        request(format!("POST / HTTP/1.1\r\nHost: a\r\n{fields}\r\n"))
    }

    fn response_to(method: &Method, bytes: impl AsRef<[u8]>) -> Result<ResponseHead, HeadError> {
        parse_response(
            &mut BytesMut::from(bytes.as_ref()),
            &HeadLimits::default(),
            &mut 0,
            method,
        )
        .map(|head| head.expect("the head is complete"))
    }

    fn response(bytes: impl AsRef<[u8]>) -> Result<ResponseHead, HeadError> {
        response_to(&Method::GET, bytes)
    }

    #[track_caller]
    fn refused<T: std::fmt::Debug>(result: Result<T, HeadError>, expected: HeadError) {
        assert_eq!(result.map(|_| ()), Err(expected));
    }

    #[test]
    fn a_request_is_read_with_its_framing() {
        let mut buf =
            BytesMut::from("POST /a?b=c HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\nX-A:\t b \t\r\n\r\nabc");
        let head = parse_request(&mut buf, &HeadLimits::default(), &mut 0, false)
            .unwrap()
            .unwrap();
        assert_eq!(head.method, Method::POST);
        assert_eq!(head.uri, "/a?b=c");
        assert_eq!(head.version, Version::HTTP_11);
        assert_eq!(head.framing, Framing::Length(3));
        assert!(head.keep_alive && !head.expect_continue);
        assert_eq!(head.headers.len(), 3);
        assert_eq!(head.headers.to_map()["x-a"], "b");
        assert_eq!(&buf[..], b"abc");
    }

    #[test]
    fn the_target_shares_the_bytes_that_were_read() {
        let mut buf = BytesMut::from("GET /a HTTP/1.1\r\nHost: somewhere\r\n\r\n");
        let range = buf.as_ptr_range();
        let head = parse_request(&mut buf, &HeadLimits::default(), &mut 0, false)
            .unwrap()
            .unwrap();
        assert!(range.contains(&head.uri.path().as_ptr()));
    }

    #[test]
    fn length_and_encoding_together_are_refused_in_any_order() {
        refused(
            with("Content-Length: 3\r\nTransfer-Encoding: chunked\r\n"),
            HeadError::ContentLengthAndTransferEncoding,
        );
        refused(
            with("Transfer-Encoding: chunked\r\nContent-Length: 3\r\n"),
            HeadError::ContentLengthAndTransferEncoding,
        );
        refused(
            with("tRANSFER-eNCODING: chunked\r\nX: y\r\ncONTENT-lENGTH: 0\r\n"),
            HeadError::ContentLengthAndTransferEncoding,
        );
    }

    #[test]
    fn a_length_is_plain_digits_once() {
        assert_eq!(with("Content-Length: 0\r\n").unwrap().framing, Framing::Length(0));
        assert_eq!(
            with("Content-Length:  42\t\r\n").unwrap().framing,
            Framing::Length(42)
        );
        assert_eq!(
            with("Content-Length: 9999999999999999999\r\n").unwrap().framing,
            Framing::Length(9_999_999_999_999_999_999)
        );
        for bad in [
            "",
            "+3",
            "-3",
            "0x3",
            "3 3",
            "3,3",
            "3, 3",
            "3;",
            "a",
            "3.0",
            "1e3",
            "\u{664}",
            "\"3\"",
            "10000000000000000000",
            "00000000000000000003",
            "99999999999999999999999999",
        ] {
            refused(
                with(&format!("Content-Length: {bad}\r\n")),
                HeadError::BadContentLength,
            );
        }
        refused(
            with("Content-Length: 3\r\nContent-Length: 3\r\n"),
            HeadError::DuplicateContentLength,
        );
        refused(
            with("Content-Length: 3\r\ncontent-length: 4\r\n"),
            HeadError::DuplicateContentLength,
        );
    }

    #[test]
    fn an_encoding_is_exactly_chunked() {
        assert_eq!(
            with("Transfer-Encoding: chunked\r\n").unwrap().framing,
            Framing::Chunked
        );
        assert_eq!(
            with("Transfer-Encoding: ChUnKeD\r\n").unwrap().framing,
            Framing::Chunked
        );
        assert_eq!(
            with("Transfer-Encoding:\tchunked \r\n").unwrap().framing,
            Framing::Chunked
        );
        for bad in [
            "",
            "xchunked",
            "chunkedx",
            "chunked,",
            ",chunked",
            "chunked, chunked",
            "gzip, chunked",
            "chunked, identity",
            "identity",
            "identity, chunked",
            "gzip",
            "chunked;q=1",
            "\"chunked\"",
            "chunked\u{a0}",
            "chun ked",
            "trailers",
        ] {
            refused(
                with(&format!("Transfer-Encoding: {bad}\r\n")),
                HeadError::BadTransferEncoding,
            );
        }
        for twice in ["chunked", "identity", "gzip", ""] {
            refused(
                with(&format!(
                    "Transfer-Encoding: chunked\r\nTransfer-Encoding: {twice}\r\n"
                )),
                HeadError::BadTransferEncoding,
            );
        }
        refused(
            with("Transfer-Encoding: chunked\x0b\r\n"),
            HeadError::BadTransferEncoding,
        );
        refused(
            request("POST / HTTP/1.0\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"),
            HeadError::TransferEncodingIn10,
        );
        refused(
            response("HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"),
            HeadError::TransferEncodingIn10,
        );
    }

    #[test]
    fn lines_end_in_crlf() {
        for bad in [
            "GET / HTTP/1.1\nHost: a\n\n",
            "GET / HTTP/1.1\nHost: a\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a\n\r\n",
            "GET / HTTP/1.1\r\nHost: a\r\n\n",
            "GET / HTTP/1.1\r\nHost: a\r\nX: b\n\n",
            "GET / HTTP/1.1\r\nHost: a\r\nX: b\nTransfer-Encoding: chunked\r\n\r\n",
            "\nGET / HTTP/1.1\r\nHost: a\r\n\r\n",
        ] {
            refused(request(bad), HeadError::BareLf);
        }
        for bad in [
            "GET / HTTP/1.1\r\nHost: a\r\nX: b\rc\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a\r\nX: b\r\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a\r\nX\r: b\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a\r\nX: b\rTransfer-Encoding: chunked\r\n\r\n",
            "GET / HTTP/1.1\r\r\nHost: a\r\n\r\n",
            "GET /\r HTTP/1.1\r\nHost: a\r\n\r\n",
            "\rGET / HTTP/1.1\r\nHost: a\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a\r\n\r\r\n\r\n",
        ] {
            refused(request(bad), HeadError::BareCr);
        }
    }

    #[test]
    fn a_bare_lf_is_refused_before_the_head_is_complete() {
        refused(
            request_with(b"GET / HTTP/1.1\r\nHost: a\n", &HeadLimits::default()),
            HeadError::BareLf,
        );
    }

    #[test]
    fn values_hold_text_only() {
        for byte in 0..=255_u8 {
            let bytes = [b"GET / HTTP/1.1\r\nHost: a\r\nX: b", &[byte][..], b"c\r\n\r\n"].concat();
            let result = request(bytes);
            match byte {
                b'\t' | b' '..=b'~' | 0x80..=0xff => {
                    assert_eq!(
                        result.unwrap().headers.to_map()["x"].as_bytes(),
                        [b'b', byte, b'c'],
                        "{byte:#x}"
                    );
                }
                b'\n' => refused(result, HeadError::BareLf),
                b'\r' => refused(result, HeadError::BareCr),
                _ => refused(result, HeadError::BadValue),
            }
        }
    }

    #[test]
    fn names_are_tokens() {
        for byte in 0..=255_u8 {
            let bytes = [b"GET / HTTP/1.1\r\nHost: a\r\nX", &[byte][..], b"y: b\r\n\r\n"].concat();
            let result = request(bytes);
            let token = byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
            match byte {
                _ if token => {
                    let name = [b'x', byte.to_ascii_lowercase(), b'y'];
                    assert!(
                        result
                            .unwrap()
                            .headers
                            .contains_key(std::str::from_utf8(&name).unwrap()),
                        "{byte:#x}"
                    );
                }
                // `X:y: b` is a field named `x`.
                b':' => assert_eq!(result.unwrap().headers.to_map()["x"], "y: b"),
                b'\n' => refused(result, HeadError::BareLf),
                b'\r' => refused(result, HeadError::BareCr),
                _ => refused(result, HeadError::BadName),
            }
        }
        refused(with(": b\r\n"), HeadError::BadName);
        refused(with("nocolon\r\n"), HeadError::BadName);
        refused(with("\u{fe0f}X: b\r\n"), HeadError::BadName);
    }

    #[test]
    fn white_space_around_names_is_refused() {
        refused(
            with("Transfer-Encoding : chunked\r\n"),
            HeadError::SpaceBeforeColon,
        );
        refused(
            with("Transfer-Encoding\t: chunked\r\n"),
            HeadError::SpaceBeforeColon,
        );
        refused(with("Content-Length : 3\r\n"), HeadError::SpaceBeforeColon);
        refused(with("Transfer Encoding: chunked\r\n"), HeadError::BadName);
        refused(with("X: b\r\n folded\r\n"), HeadError::ObsFold);
        refused(with("X: b\r\n\tfolded: c\r\n"), HeadError::ObsFold);
        refused(
            with("Transfer-Encoding:\r\n chunked\r\n"),
            HeadError::BadTransferEncoding,
        );
        refused(with("X:\r\n chunked\r\n"), HeadError::ObsFold);
        refused(request("GET / HTTP/1.1\r\n Host: a\r\n\r\n"), HeadError::ObsFold);
        refused(response("HTTP/1.1 200 OK\r\n X: a\r\n\r\n"), HeadError::ObsFold);
        refused(
            response("HTTP/1.1 200 OK\r\nX: a\r\n b\r\n\r\n"),
            HeadError::ObsFold,
        );
    }

    #[test]
    fn one_valid_host_is_needed() {
        refused(request("GET / HTTP/1.1\r\n\r\n"), HeadError::MissingHost);
        refused(
            request("GET / HTTP/1.1\r\nHost: a\r\nHost: a\r\n\r\n"),
            HeadError::DuplicateHost,
        );
        refused(
            request("GET / HTTP/1.0\r\nHost: a\r\nhost: b\r\n\r\n"),
            HeadError::DuplicateHost,
        );
        request("GET / HTTP/1.0\r\n\r\n").unwrap();
        for good in [
            "a",
            "a.b-c_d~e",
            "A.EXAMPLE.:443",
            "127.0.0.1:1",
            "[::1]",
            "[::ffff:1.2.3.4]:65535",
            "0",
        ] {
            request(format!("GET / HTTP/1.1\r\nHost: {good}\r\n\r\n")).unwrap();
        }
        let long = "a".repeat(256);
        for bad in [
            "",
            "u@a",
            "u:p@a",
            "a/b",
            "/",
            "a b",
            "a\tb",
            "a,b",
            "a, a",
            "a:",
            "a:x",
            "a:+1",
            "a:65536",
            "a:000080",
            "a:80:80",
            ":80",
            "[::1",
            "::1",
            "[]",
            "[::1%25eth0]",
            "[::1]x",
            "[v1.a]",
            "a%41",
            "a?b",
            "a#b",
            "a\\b",
            "*",
            "a;b",
            "\u{e9}",
            "a\"",
            "<a>",
            &long,
        ] {
            refused(
                request(format!("GET / HTTP/1.1\r\nHost: {bad}\r\n\r\n")),
                HeadError::BadHost,
            );
        }
        refused(
            request("GET / HTTP/1.1\r\nHost: a\0b\r\n\r\n"),
            HeadError::BadHost,
        );
    }

    #[test]
    fn an_absolute_target_names_the_same_host() {
        let head = request("GET http://A.b:80/c?d HTTP/1.1\r\nHost: a.B:80\r\n\r\n").unwrap();
        assert_eq!(head.uri.authority().unwrap(), "a.b:80");
        assert_eq!(head.uri.path_and_query().unwrap(), "/c?d");
        assert_eq!(
            request("GET HTTPS://a HTTP/1.1\r\nHost: a\r\n\r\n")
                .unwrap()
                .uri
                .path(),
            "/"
        );
        let head = request("GET http://a?b HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
        assert_eq!(head.uri.path_and_query().unwrap().as_str(), "/?b");
        request("GET http://a/ HTTP/1.0\r\n\r\n").unwrap();
        for (target, uri, written) in [
            ("http://a/<b>?c", "http://a/%3Cb%3E?c", "/<b>?c"),
            ("http://a?\"", "http://a/?%22", "/?\""),
        ] {
            let head = request(format!("GET {target} HTTP/1.1\r\nHost: a\r\n\r\n")).unwrap();
            assert_eq!(head.uri, uri);
            assert_eq!(head.written.unwrap().as_str(), written);
        }
        refused(
            request("GET http://a/ HTTP/1.1\r\nHost: b\r\n\r\n"),
            HeadError::HostMismatch,
        );
        // A default port may be left out on either side (RFC 9110 §4.2.3).
        for (target, host) in [
            ("http://a:80/", "a"),
            ("https://a/", "a:443"),
            ("http://A:80", "a"),
        ] {
            let head = request(format!("GET {target} HTTP/1.1\r\nHost: {host}\r\n\r\n"));
            assert!(head.is_ok(), "{target} {host}: {head:?}");
        }
        refused(
            request("GET http://a:81/ HTTP/1.1\r\nHost: a\r\n\r\n"),
            HeadError::HostMismatch,
        );
        refused(
            request("GET http://a/ HTTP/1.0\r\nHost: b\r\n\r\n"),
            HeadError::HostMismatch,
        );
        refused(request("GET http://a/ HTTP/1.1\r\n\r\n"), HeadError::MissingHost);
        for bad in [
            "http://",
            "http:///b",
            "http://u@a/",
            "http:a",
            "ftp://a/",
            "a",
            "a/b",
            "http://a#b",
            "http://a:/",
        ] {
            refused(
                request(format!("GET {bad} HTTP/1.1\r\nHost: a\r\n\r\n")),
                HeadError::BadTarget,
            );
        }
    }

    #[test]
    fn methods_are_tokens() {
        for byte in 0..=255_u8 {
            let bytes = [b"G", &[byte][..], b"T / HTTP/1.1\r\nHost: a\r\n\r\n"].concat();
            let result = request(bytes);
            let token = byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
            match byte {
                _ if token => assert_eq!(result.unwrap().method.as_str().as_bytes(), [b'G', byte, b'T']),
                b' ' => refused(result, HeadError::BadTarget),
                b'\n' => refused(result, HeadError::BareLf),
                b'\r' => refused(result, HeadError::BareCr),
                _ => refused(result, HeadError::BadMethod),
            }
        }
        refused(
            request(" GET / HTTP/1.1\r\nHost: a\r\n\r\n"),
            HeadError::BadMethod,
        );
        refused(
            request("\r\n\r\nGET / HTTP/1.1\r\nHost: a\r\n\r\n"),
            HeadError::BadMethod,
        );
        // The first record of a TLS handshake.
        refused(
            request_with(b"\x16\x03\x01", &HeadLimits::default()),
            HeadError::BadMethod,
        );
    }

    #[test]
    fn targets_hold_what_may_stand_there() {
        for byte in 0..=255_u8 {
            let path = request([b"GET /x", &[byte][..], b" HTTP/1.1\r\nHost: a\r\n\r\n"].concat());
            let query = request([b"GET /?", &[byte][..], b" HTTP/1.1\r\nHost: a\r\n\r\n"].concat());
            match byte {
                b'\n' => {
                    refused(path, HeadError::BareLf);
                    refused(query, HeadError::BareLf);
                }
                b'\r' => {
                    refused(path, HeadError::BareCr);
                    refused(query, HeadError::BareCr);
                }
                b'#' => {
                    refused(path, HeadError::BadTarget);
                    refused(query, HeadError::BadTarget);
                }
                b'\\' => {
                    refused(path, HeadError::BadTarget);
                    assert_eq!(query.unwrap().uri.query().unwrap().as_bytes(), [byte]);
                }
                b'`' => {
                    assert_eq!(path.unwrap().uri, "/x%60");
                    assert_eq!(query.unwrap().uri.query().unwrap().as_bytes(), [byte]);
                }
                b'"' | b'<' | b'>' => {
                    let (path, query) = (path.unwrap(), query.unwrap());
                    assert_eq!(path.uri, *format!("/x%{byte:02X}"));
                    assert_eq!(query.uri, *format!("/?%{byte:02X}"));
                    assert_eq!(query.written.unwrap().as_str(), format!("/?{}", byte as char));
                }
                b'!'..=b'~' => {
                    let kept = path
                        .unwrap()
                        .uri
                        .path_and_query()
                        .unwrap()
                        .as_str()
                        .as_bytes()
                        .to_vec();
                    assert_eq!(kept, [b'/', b'x', byte]);
                    assert_eq!(query.unwrap().uri.query().unwrap().as_bytes(), [byte]);
                }
                _ => {
                    refused(path, HeadError::BadTarget);
                    refused(query, HeadError::BadTarget);
                }
            }
        }
        assert_eq!(
            request("GET //a/../b HTTP/1.1\r\nHost: a\r\n\r\n")
                .unwrap()
                .uri
                .path(),
            "//a/../b"
        );
        refused(
            request("GET /a#b HTTP/1.1\r\nHost: a\r\n\r\n"),
            HeadError::BadTarget,
        );
        refused(
            request("GET ?a HTTP/1.1\r\nHost: a\r\n\r\n"),
            HeadError::BadTarget,
        );
        refused(
            request("GET /a b HTTP/1.1\r\nHost: a\r\n\r\n"),
            HeadError::BadTarget,
        );
    }

    #[test]
    fn the_star_belongs_to_options_and_an_authority_to_connect() {
        assert_eq!(request("OPTIONS * HTTP/1.1\r\nHost: a\r\n\r\n").unwrap().uri, "*");
        let everything = request("OPTIONS http://a HTTP/1.1\r\nHost: a\r\n\r\n")
            .unwrap()
            .uri;
        assert_eq!(
            (everything.path(), everything.authority().unwrap().as_str()),
            ("*", "a")
        );
        for (target, path) in [("http://a/", "/"), ("http://a?b", "/?b")] {
            let one = request(format!("OPTIONS {target} HTTP/1.1\r\nHost: a\r\n\r\n"))
                .unwrap()
                .uri;
            assert_eq!(one.path_and_query().unwrap(), path);
        }
        refused(request("GET * HTTP/1.1\r\nHost: a\r\n\r\n"), HeadError::BadTarget);
        refused(
            request("OPTIONS ** HTTP/1.1\r\nHost: a\r\n\r\n"),
            HeadError::BadTarget,
        );
        let head = request("CONNECT a:443 HTTP/1.1\r\nHost: a:443\r\n\r\n").unwrap();
        assert_eq!(head.uri.authority().unwrap(), "a:443");
        request("CONNECT [::1]:443 HTTP/1.1\r\nHost: [::1]:443\r\n\r\n").unwrap();
        for bad in [
            "a",
            "/",
            "*",
            "http://a:443/",
            "a:443/",
            "a:",
            ":443",
            "u@a:443",
            "[::1]",
            "::1",
        ] {
            refused(
                request(format!("CONNECT {bad} HTTP/1.1\r\nHost: a\r\n\r\n")),
                HeadError::BadTarget,
            );
        }
        refused(
            request("CONNECT a:1 HTTP/1.1\r\nHost: a:2\r\n\r\n"),
            HeadError::HostMismatch,
        );
        refused(
            request("GET a:443 HTTP/1.1\r\nHost: a:443\r\n\r\n"),
            HeadError::BadTarget,
        );
    }

    #[test]
    fn other_versions_are_refused_as_soon_as_the_first_line_is_there() {
        for bad in [
            "GET /\r\n",
            "GET\r\n",
            "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
            "GET / HTTP/2.0\r\n",
            "GET / HTTP/0.9\r\n",
            "GET / HTTP/1.10\r\n",
            "GET / http/1.1\r\n",
            "GET / HTTP/1,1\r\n",
            "GET / HTTP/ 1.1\r\n",
            "GET / HTTP/1.1 \r\n",
            "GET /\tHTTP/1.1\r\n",
            "GET HTTP/1.1\r\n",
            "GET / HTTP/1.1x\r\n",
            "GET / HTTP/11\r\n",
        ] {
            refused(
                request_with(bad.as_bytes(), &HeadLimits::default()),
                HeadError::BadVersion,
            );
        }
        refused(request("GET  HTTP/1.1\r\nHost: a\r\n\r\n"), HeadError::BadTarget);
        refused(
            request("GET  / HTTP/1.1\r\nHost: a\r\n\r\n"),
            HeadError::BadTarget,
        );
        refused(
            request("GET /  HTTP/1.1\r\nHost: a\r\n\r\n"),
            HeadError::BadTarget,
        );
    }

    #[test]
    fn limits_are_exact() {
        let head = b"GET /12345 HTTP/1.1\r\nHost: a\r\nX: b\r\n\r\n";
        let exact = HeadLimits {
            head_bytes: head.len(),
            headers: 2,
            target_bytes: 6,
        };
        request_with(head, &exact).unwrap().unwrap();
        let result = |limits| request_with(head, &limits);
        refused(
            result(HeadLimits {
                head_bytes: head.len() - 1,
                ..exact
            }),
            HeadError::HeadTooLarge,
        );
        refused(
            result(HeadLimits { headers: 1, ..exact }),
            HeadError::TooManyHeaders,
        );
        refused(
            result(HeadLimits {
                target_bytes: 5,
                ..exact
            }),
            HeadError::TargetTooLong,
        );
        // A first line without an end is a target without one.
        refused(
            result(HeadLimits {
                head_bytes: 10,
                ..exact
            }),
            HeadError::TargetTooLong,
        );
        assert_eq!(HeadError::HeadTooLarge.status(), 431);
        assert_eq!(HeadError::TooManyHeaders.status(), 431);
        assert_eq!(HeadError::TargetTooLong.status(), 414);
    }

    #[test]
    fn more_fields_than_a_map_holds_are_an_error_and_not_a_panic() {
        let fields: String = (0..40_000).map(|index| format!("x{index}:\r\n")).collect();
        let bytes = format!("GET / HTTP/1.1\r\nHost: a\r\n{fields}\r\n");
        let limits = HeadLimits {
            head_bytes: 1 << 20,
            headers: usize::MAX - 2,
            target_bytes: 1 << 20,
        };
        refused(request_with(bytes.as_bytes(), &limits), HeadError::TooManyHeaders);
    }

    #[test]
    fn a_target_longer_than_a_uri_can_hold_is_an_error_and_not_a_panic() {
        let limits = HeadLimits {
            head_bytes: 1 << 20,
            headers: 10,
            target_bytes: 1 << 20,
        };
        let with = |length: usize| {
            let path = "a".repeat(length - 1);
            request_with(
                format!("GET /{path} HTTP/1.1\r\nHost: a\r\n\r\n").as_bytes(),
                &limits,
            )
        };
        with(65_534).unwrap().unwrap();
        refused(with(65_535), HeadError::TargetTooLong);
        let query = "a".repeat(65_534 - "http://a?".len());
        refused(
            request_with(
                format!("GET http://a?{query} HTTP/1.1\r\nHost: a\r\n\r\n").as_bytes(),
                &limits,
            ),
            HeadError::BadTarget,
        );
    }

    #[test]
    fn a_connection_lives_as_its_version_and_options_say() {
        let lives = |version: &str, connection: &str| {
            request(format!("GET / {version}\r\nHost: a\r\n{connection}\r\n"))
                .unwrap()
                .keep_alive
        };
        assert!(lives("HTTP/1.1", ""));
        assert!(lives("HTTP/1.1", "Connection: keep-alive\r\n"));
        assert!(!lives("HTTP/1.1", "Connection: close\r\n"));
        assert!(!lives("HTTP/1.1", "Connection: x , CLOSE\t,y\r\n"));
        assert!(!lives(
            "HTTP/1.1",
            "Connection: keep-alive\r\nConnection: close\r\n"
        ));
        assert!(lives("HTTP/1.1", "Connection: closed, x-close\r\n"));
        assert!(!lives("HTTP/1.0", ""));
        assert!(lives("HTTP/1.0", "Connection: Keep-Alive\r\n"));
        assert!(!lives("HTTP/1.0", "Connection: keep-alive, close\r\n"));
    }

    #[test]
    fn an_expectation_is_told_apart_from_noise() {
        assert!(
            with("Expect: 100-Continue\r\nContent-Length: 3\r\n")
                .unwrap()
                .expect_continue
        );
        assert!(
            with("Expect: 100-continue\r\nTransfer-Encoding: chunked\r\n")
                .unwrap()
                .expect_continue
        );
        assert!(!with("Expect: 100-continue\r\n").unwrap().expect_continue);
        assert!(
            !with("Expect: 100-continue\r\nContent-Length: 0\r\n")
                .unwrap()
                .expect_continue
        );
        assert!(
            !with("Expect: 200-ok\r\nContent-Length: 3\r\n")
                .unwrap()
                .expect_continue
        );
        let old = "POST / HTTP/1.0\r\nConnection: upgrade\r\nUpgrade: x\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\n";
        let old = request(old).unwrap();
        assert!(!old.expect_continue);
    }

    #[test]
    fn pipelined_requests_are_read_one_by_one() {
        let mut buf =
            BytesMut::from("GET /1 HTTP/1.1\r\nHost: a\r\n\r\n\r\nGET /2 HTTP/1.1\r\nHost: a\r\n\r\n\r\n");
        let mut scanned = 0;
        let mut next = || parse_request(&mut buf, &HeadLimits::default(), &mut scanned, false).unwrap();
        assert_eq!(next().unwrap().uri, "/1");
        assert_eq!(next().unwrap().uri, "/2");
        assert!(next().is_none());
        assert!(!has_begun(&buf));
        assert!(has_begun(b"G") && has_begun(b"\r\nG"));
    }

    #[test]
    fn smuggling_attempts_are_refused() {
        for attempt in [
            // CL.TE, TE.CL, TE.TE
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 6\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\nG",
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nContent-Length: 3\r\n\r\n1\r\nZ\r\n0\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: cow\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: cow\r\nTransfer-Encoding: chunked\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: xchunked\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding : chunked\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\n Transfer-Encoding: chunked\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nX: X\nTransfer-Encoding: chunked\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nX: X\rTransfer-Encoding: chunked\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding\r\n: chunked\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding:\x0bchunked\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: \0chunked\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: 'chunked'\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding;: chunked\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\n\0Transfer-Encoding: chunked\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\nContent-Length: 6\r\n\r\nhello",
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5,6\r\n\r\nhello",
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n 6\r\n\r\nhello",
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length:\r\n\r\n",
            "POST / HTTP/1.0\r\nHost: a\r\nTransfer-Encoding: chunked\r\nConnection: keep-alive\r\n\r\n0\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n",
            "GET http://b/ HTTP/1.1\r\nHost: a\r\n\r\n",
            "GET / HTTP/1.1 HTTP/1.1\r\nHost: a\r\n\r\n",
            "GET /\0 HTTP/1.1\r\nHost: a\r\n\r\n",
        ] {
            let refusal = request(attempt).expect_err(attempt);
            assert_eq!(refusal.status(), 400, "{attempt}");
        }
    }

    #[test]
    fn slow_input_is_searched_once() {
        // The parser's offset points behind everything seen, so nothing is searched again.
        let mut buf = BytesMut::new();
        let mut scanned = 0;
        let head = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n";
        for (index, &byte) in head.iter().enumerate() {
            buf.extend_from_slice(&[byte]);
            let result = parse_request(&mut buf, &HeadLimits::default(), &mut scanned, false).unwrap();
            assert_eq!(result.is_some(), index + 1 == head.len());
            if result.is_none() {
                assert_eq!(scanned & !FIRST_LINE, index + 1);
            }
        }
    }

    #[test]
    fn hostile_responses_are_refused() {
        for (bad, error) in [
            (
                "HTTP/1.1 200 OK\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n",
                HeadError::ContentLengthAndTransferEncoding,
            ),
            (
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nContent-Length: 1\r\n\r\n",
                HeadError::ContentLengthAndTransferEncoding,
            ),
            (
                "HTTP/1.1 200 OK\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n",
                HeadError::DuplicateContentLength,
            ),
            (
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip, chunked\r\n\r\n",
                HeadError::BadTransferEncoding,
            ),
            ("HTTP/1.1 200 O\rK\r\n\r\n", HeadError::BareCr),
            ("HTTP/1.1 200 O\0K\r\n\r\n", HeadError::BadStatus),
            ("HTTP/1.1 200 OK\r\nX: \0\r\n\r\n", HeadError::BadValue),
            ("HTTP/1.1 099 x\r\n\r\n", HeadError::BadStatus),
            ("HTTP/1.1 2000 x\r\n\r\n", HeadError::BadStatus),
            ("HTTP/1.1 20 x\r\n\r\n", HeadError::BadStatus),
            ("HTTP/1.1 2x0 x\r\n\r\n", HeadError::BadStatus),
            ("HTTP/1.1  200 x\r\n\r\n", HeadError::BadStatus),
            ("HTTP/1.1 -20 x\r\n\r\n", HeadError::BadStatus),
            ("HTTP/1.1\r\n\r\n", HeadError::BadVersion),
            ("HTTP/2 200 OK\r\n\r\n", HeadError::BadVersion),
            ("HTTP/1.x 200 OK\r\n\r\n", HeadError::BadVersion),
            ("HTTP/1.1 200 OK\r\nX y : a\r\n\r\n", HeadError::SpaceBeforeColon),
            ("HTTP/1.1 200 OK\r\n : a\r\n\r\n", HeadError::ObsFold),
            (
                "HTTP/1.1 200 OK\r\nContent-Length : 1\r\nContent-Length: 01x\r\n\r\n",
                HeadError::DuplicateContentLength,
            ),
            ("ICY 200 OK\r\n\r\n", HeadError::BadVersion),
            ("\r\nHTTP/1.1 200 OK\r\n\r\n", HeadError::BadVersion),
            (
                "HTTP/1.1 100 Continue\r\nContent-Length: 5\r\n\r\n",
                HeadError::BodyOnInformational,
            ),
            (
                "HTTP/1.1 103 x\r\nTransfer-Encoding: chunked\r\n\r\n",
                HeadError::BodyOnInformational,
            ),
        ] {
            assert_eq!(response(bad).map(|_| ()), Err(error), "{bad}");
        }
    }

    #[test]
    fn what_old_and_odd_servers_say_is_understood() {
        let head = response("HTTP/1.1 200 OK\r\nX-Legacy : 1\r\nContent-Length \t: 2\r\n\r\n").unwrap();
        assert_eq!(
            (&head.headers.to_map()["x-legacy"], head.framing),
            (&"1".parse().unwrap(), Framing::Length(2))
        );
        assert_eq!(
            response("HTTP/1.1 999 Request denied\r\n\r\n").unwrap().status,
            999
        );
        // Bytes after the head stay unchanged, wherever the input was cut.
        let plain = b"HTTP/1.1 200 OK\nX: a\r\nContent-Length: 3\nContent-Length: 3\n\na\nb";
        for cut in 0..plain.len() - 3 {
            let (mut buf, mut scanned) = (BytesMut::from(&plain[..cut]), 0);
            let early = parse_response(&mut buf, &HeadLimits::default(), &mut scanned, &Method::GET);
            assert_eq!(early, Ok(None), "{cut}");
            buf.extend_from_slice(&plain[cut..]);
            let head = parse_response(&mut buf, &HeadLimits::default(), &mut scanned, &Method::GET);
            let head = head.unwrap().unwrap();
            assert_eq!(
                (&head.headers.to_map()["x"], head.headers.len()),
                (&"a".parse().unwrap(), 2)
            );
            assert_eq!(
                (head.framing, &buf[..]),
                (Framing::Length(3), &b"a\nb"[..]),
                "{cut}"
            );
        }
        let newer = response("HTTP/1.2 200 OK\r\nContent-Length: 0\r\n\r\n").unwrap();
        assert!(newer.version == Version::HTTP_11 && newer.keep_alive);
        let newer = request("GET / HTTP/1.9\r\nHost: a\r\n\r\n").unwrap();
        assert!(newer.version == Version::HTTP_11 && newer.keep_alive);
    }

    #[test]
    fn a_response_ends_where_its_status_method_and_fields_say() {
        let framing = |method: &Method, text: &str| {
            let head = response_to(method, format!("HTTP/1.1 {text}\r\n\r\n")).unwrap();
            (head.framing, head.keep_alive)
        };
        let get = |text| framing(&Method::GET, text);
        assert_eq!(get("200 OK\r\nContent-Length: 3"), (Framing::Length(3), true));
        assert_eq!(
            get("200 OK\r\nTransfer-Encoding: chunked"),
            (Framing::Chunked, true)
        );
        assert_eq!(
            get("200 OK\r\nContent-Length: 3\r\nConnection: close"),
            (Framing::Length(3), false)
        );
        assert_eq!(get("200 OK"), (Framing::UntilClose, false));
        assert_eq!(get("200\r\nConnection: keep-alive"), (Framing::UntilClose, false));
        assert_eq!(get("204 No Content"), (Framing::None, true));
        assert_eq!(get("204 No Content\r\nContent-Length: 0"), (Framing::None, true));
        // A body where none may be: whatever follows must not become the next response.
        assert_eq!(get("204 No Content\r\nContent-Length: 5"), (Framing::None, false));
        assert_eq!(
            get("204 No Content\r\nTransfer-Encoding: chunked"),
            (Framing::None, false)
        );
        assert_eq!(
            get("304 Not Modified\r\nContent-Length: 5"),
            (Framing::None, true)
        );
        assert_eq!(get("100 Continue"), (Framing::None, true));
        assert_eq!(
            get("101 Switching Protocols\r\nUpgrade: x\r\nConnection: upgrade"),
            (Framing::None, true)
        );
        assert_eq!(
            framing(&Method::HEAD, "200 OK\r\nContent-Length: 5"),
            (Framing::None, true)
        );
        assert_eq!(
            framing(&Method::HEAD, "200 OK\r\nTransfer-Encoding: chunked"),
            (Framing::None, true)
        );
        assert_eq!(framing(&Method::HEAD, "200 OK"), (Framing::None, true));
        assert_eq!(
            framing(&Method::CONNECT, "200 OK\r\nContent-Length: 5"),
            (Framing::None, true)
        );
        assert_eq!(
            framing(&Method::CONNECT, "403 No\r\nContent-Length: 5"),
            (Framing::Length(5), true)
        );
        let old = |connection: &str| {
            response(format!(
                "HTTP/1.0 200 OK\r\nContent-Length: 3\r\n{connection}\r\n"
            ))
            .unwrap()
            .keep_alive
        };
        assert!(!old(""));
        assert!(old("Connection: keep-alive\r\n"));
    }

    #[test]
    fn every_refusal_has_a_word_of_its_own() {
        let all = [
            HeadError::BareLf,
            HeadError::BareCr,
            HeadError::ObsFold,
            HeadError::SpaceBeforeColon,
            HeadError::BadMethod,
            HeadError::BadTarget,
            HeadError::TargetTooLong,
            HeadError::BadVersion,
            HeadError::BadStatus,
            HeadError::HeadTooLarge,
            HeadError::TooManyHeaders,
            HeadError::BadName,
            HeadError::BadValue,
            HeadError::ContentLengthAndTransferEncoding,
            HeadError::BadContentLength,
            HeadError::DuplicateContentLength,
            HeadError::BadTransferEncoding,
            HeadError::TransferEncodingIn10,
            HeadError::BodyOnInformational,
            HeadError::MissingHost,
            HeadError::DuplicateHost,
            HeadError::BadHost,
            HeadError::HostMismatch,
        ];
        let words: std::collections::BTreeSet<_> = all.iter().map(|error| error.name()).collect();
        assert_eq!(words.len(), all.len());
        assert!(all.iter().all(|error| error.status().is_client_error()));
    }
}
