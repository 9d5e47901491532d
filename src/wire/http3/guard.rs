//! Reads a request from the bytes of its stream, and refuses what RFC 9114 §4.1.2 calls malformed.
//!
//! The end of a stream may arrive apart from its last byte, and is the only proof that nothing follows. So the piece that
//! completes a declared length is held back until then, and so are trailers. A head that seems to have no content waits for the
//! end too, or an endpoint would get a GET in chunks.

use bellwether_headers::{HeaderFlags, Headers};
use bytes::{Bytes, BytesMut};
use h3::error::Code;
use http::uri::{Authority, Parts, PathAndQuery, Scheme};
use http::{Method, Uri, Version, header};
use http_body::Frame;

use super::frames::{Frames, HEADERS, Piece};
use super::qpack::{FieldLines, Undecodable};
use crate::http1::head::{HeadError, declared_length};
use crate::http1::target::{self, WrittenTarget};
use crate::streams::has_too_many;
use crate::{ReceivedRequest, Refusal};

/// Bytes that a field counts beside its name and value (RFC 9114 §4.2.2).
const FIELD_OVERHEAD: usize = 32;
/// Bytes that are enough for most heads.
const USUAL_HEAD: usize = 1024;
const WRONG_LENGTH: Fault = malformed(Malformed::Length);
const BAD_PSEUDO_HEADER: Fault = malformed(Malformed::PseudoHeader);

/// Reason why a stream is no request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The request is refused; others on its connection go on.
    Request(Refusal),
    /// The connection has to end with this code.
    Connection(Code),
}

/// Violation of a rule that HTTP/1.1 does not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Malformed {
    /// The stream ends before a head.
    NoHead,
    /// A pseudo-header is missing, unknown, repeated or misplaced.
    PseudoHeader,
    /// A header belongs to an HTTP/1.1 connection.
    ConnectionHeader,
    /// The content differs from its declared length.
    Length,
}

impl Malformed {
    /// Word for the response and the log.
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoHead => "no_head",
            Self::PseudoHeader => "bad_pseudo_header",
            Self::ConnectionHeader => "connection_header",
            Self::Length => "content_length_mismatch",
        }
    }
}

const fn malformed(rule: Malformed) -> Fault {
    Fault::Request(Refusal::Malformed(rule))
}

impl From<HeadError> for Fault {
    fn from(error: HeadError) -> Self {
        Self::Request(Refusal::Head(error))
    }
}

impl From<Undecodable> for Fault {
    fn from(_: Undecodable) -> Self {
        Self::Connection(Code::QPACK_DECOMPRESSION_FAILED)
    }
}

/// Reader of one request stream. After a [`Fault`] it must not be used any more.
#[derive(Debug)]
pub(crate) struct Guard {
    frames: Frames,
    max_size: usize,
    max_fields: usize,
    /// True when all bytes of the stream are here.
    has_all: bool,
    /// Head that waits to see whether content follows.
    head: Option<ReceivedRequest<()>>,
    /// Declared bytes that have not arrived.
    left: Option<u64>,
    data: Option<Bytes>,
    trailers: Option<Headers>,
    /// True when the stream has ended, and nothing is wrong with it.
    is_whole: bool,
    /// True if the method is HEAD, even if the request is refused.
    pub(super) head_only: bool,
}

impl Guard {
    /// Creates a reader with the limits for the size and the number of fields.
    pub(crate) fn new(max_size: u32, max_fields: usize) -> Self {
        Self {
            frames: Frames::new(max_size),
            max_size: max_size as usize,
            max_fields,
            has_all: false,
            head: None,
            left: None,
            data: None,
            trailers: None,
            is_whole: false,
            head_only: false,
        }
    }

    /// Buffer to which the next bytes of the stream are to be appended.
    pub(crate) fn room(&mut self) -> &mut BytesMut {
        self.frames.room(USUAL_HEAD)
    }

    /// Reports the end of the stream.
    pub(crate) const fn end(&mut self) {
        self.has_all = true;
    }

    /// Takes the head, if it is ready. `is_dry` says that no more bytes are to be had right now.
    ///
    /// # Errors
    /// The stream is no request.
    pub(crate) fn head(&mut self, is_dry: bool) -> Result<Option<ReceivedRequest<()>>, Fault> {
        if self.head.is_none() {
            match self.frames.next() {
                Some(Piece::Whole(HEADERS, section)) => self.head = Some(self.read_head(&section)?),
                Some(other) => return Err(unexpected(&other)),
                None if self.has_all && self.frames.is_between_frames() => {
                    return Err(malformed(Malformed::NoHead));
                }
                None if self.has_all => return Err(Fault::Connection(Code::H3_FRAME_ERROR)),
                None => return Ok(None),
            }
        }
        self.read_content()?;
        // One more read often finds the end, and the request is then whole before anything is sent.
        let is_ready = |head: &mut ReceivedRequest<()>| {
            self.is_whole
                || (self.data.is_some() && self.left != Some(0))
                || (is_dry && (self.data.is_some() || expects_content(head, self.left)))
        };
        Ok(self.head.take_if(is_ready))
    }

    /// Takes the next content after the head; none if more bytes are needed, or [`Self::is_done`].
    ///
    /// # Errors
    /// The content is malformed.
    pub(crate) fn content(&mut self) -> Result<Option<Frame<Bytes>>, Fault> {
        self.read_content()?;
        if !self.is_whole && self.holds_back() {
            return Ok(None);
        }
        let data = self.data.take().map(Frame::data);
        Ok(data.or_else(|| Some(Frame::trailers(self.trailers.take()?.into_map()))))
    }

    /// True if the whole request has been taken.
    pub(crate) const fn is_done(&self) -> bool {
        self.is_whole && self.data.is_none() && self.trailers.is_none()
    }

    /// Number of declared bytes that have not been taken.
    pub(crate) fn left(&self) -> Option<u64> {
        Some(self.left? + self.data.as_ref().map_or(0, |data| data.len() as u64))
    }

    fn holds_back(&self) -> bool {
        self.left == Some(0) || self.trailers.is_some()
    }

    /// Reads on until there is content to be taken.
    fn read_content(&mut self) -> Result<(), Fault> {
        while !self.is_whole && (self.data.is_none() || self.holds_back()) {
            match self.frames.next() {
                Some(Piece::Data(data)) if self.trailers.is_none() => {
                    if let Some(left) = &mut self.left {
                        *left = left.checked_sub(data.len() as u64).ok_or(WRONG_LENGTH)?;
                    }
                    if !data.is_empty() {
                        self.data = Some(data);
                    }
                }
                Some(Piece::Whole(HEADERS, section)) if self.trailers.is_none() => {
                    self.trailers = Some(self.read_fields(&section, |_, _| Err(BAD_PSEUDO_HEADER))?);
                }
                Some(other) => return Err(unexpected(&other)),
                None if !self.has_all => break,
                None if !self.frames.is_between_frames() => {
                    return Err(Fault::Connection(Code::H3_FRAME_ERROR));
                }
                None if self.left.is_some_and(|left| left > 0) => return Err(WRONG_LENGTH),
                None => self.is_whole = true,
            }
        }
        Ok(())
    }

    fn read_head(&mut self, section: &[u8]) -> Result<ReceivedRequest<()>, Fault> {
        let mut pseudo = PseudoHeaders::default();
        let headers = self.read_fields(section, |name, value| pseudo.add(name, value));
        self.head_only = pseudo.method == Some(Method::HEAD);
        let headers = headers?;
        self.left = match headers.of_kind(HeaderFlags::CONTENT_LENGTH).count() {
            0 => None,
            1 => Some(declared_length(&headers).ok_or(HeadError::BadContentLength)?),
            _ => return Err(HeadError::DuplicateContentLength.into()),
        };
        pseudo.into_request(headers)
    }

    /// Reads a section; `pseudo` gets the fields that begin with a colon.
    fn read_fields(
        &self,
        section: &[u8],
        mut pseudo: impl FnMut(&[u8], &[u8]) -> Result<(), Fault>,
    ) -> Result<Headers, Fault> {
        let mut headers = Headers::with_capacity(16, 256 + 2 * section.len());
        let mut lines = FieldLines::new(section)?;
        let mut size = 0;
        while let Some((name, value)) = lines.next()? {
            size += name.len() + value.len() + FIELD_OVERHEAD;
            if size > self.max_size {
                return Err(HeadError::HeadTooLarge.into());
            }
            match name.first() {
                Some(b':') if headers.is_empty() => pseudo(name, value)?,
                Some(b':') => return Err(BAD_PSEUDO_HEADER),
                _ => headers.append_field(name, value).map_err(HeadError::from)?,
            }
        }
        // Only in lower case, as over HTTP/2.
        if headers.has(HeaderFlags::OF_CONNECTION)
            || headers
                .of_kind(HeaderFlags::TE)
                .any(|te| te.as_bytes() != b"trailers")
        {
            return Err(malformed(Malformed::ConnectionHeader));
        }
        if has_too_many(&headers, self.max_fields) {
            return Err(HeadError::TooManyHeaders.into());
        }
        Ok(headers)
    }
}

/// True if content is likely to follow a head.
fn expects_content(head: &ReceivedRequest<()>, length: Option<u64>) -> bool {
    let is_usual = matches!(
        head.method,
        Method::POST | Method::PUT | Method::PATCH | Method::CONNECT
    );
    length.map_or_else(
        || is_usual || head.headers.contains_key(header::EXPECT),
        |length| length > 0,
    )
}

const fn unexpected(piece: &Piece) -> Fault {
    match piece {
        Piece::TooLong(HEADERS) => Fault::Request(Refusal::Head(HeadError::HeadTooLarge)),
        Piece::Data(_) | Piece::Whole(..) | Piece::TooLong(_) => Fault::Connection(Code::H3_FRAME_UNEXPECTED),
    }
}

#[derive(Default)]
struct PseudoHeaders {
    method: Option<Method>,
    uri: Parts,
    written: Option<WrittenTarget>,
}

impl PseudoHeaders {
    fn add(&mut self, name: &[u8], value: &[u8]) -> Result<(), Fault> {
        let is_repeated = match name {
            b":method" => {
                let method = Method::from_bytes(value).or(Err(HeadError::BadMethod))?;
                self.method.replace(method).is_some()
            }
            b":scheme" => {
                let scheme = Scheme::try_from(value).ok().filter(|_| !value.is_empty());
                self.uri
                    .scheme
                    .replace(scheme.ok_or(BAD_PSEUDO_HEADER)?)
                    .is_some()
            }
            b":authority" => {
                let authority = Authority::try_from(value).or(Err(HeadError::BadHost))?;
                self.uri.authority.replace(authority).is_some()
            }
            b":path" => {
                let path = self.read_path(value).ok_or(HeadError::BadTarget)?;
                self.uri.path_and_query.replace(path).is_some()
            }
            // Also `:protocol`, because the proxy does not offer extended CONNECT here.
            _ => return Err(BAD_PSEUDO_HEADER),
        };
        if is_repeated {
            Err(BAD_PSEUDO_HEADER)
        } else {
            Ok(())
        }
    }

    fn read_path(&mut self, path: &[u8]) -> Option<PathAndQuery> {
        // A `Uri` would cut off a fragment.
        if !(path.starts_with(b"/") || path == b"*") || path.contains(&b'#') {
            return None;
        }
        if path.is_ascii()
            && let Ok(parsed) = PathAndQuery::try_from(path)
        {
            return Some(parsed);
        }
        let (encoded, written) = target::read(path)?;
        self.written = Some(written);
        encoded.try_into().ok()
    }

    fn into_request(mut self, headers: Headers) -> Result<ReceivedRequest<()>, Fault> {
        let method = self.method.ok_or(BAD_PSEUDO_HEADER)?;
        let has_target = method != Method::CONNECT;
        if self.uri.scheme.is_some() != has_target || self.uri.path_and_query.is_some() != has_target {
            return Err(BAD_PSEUDO_HEADER);
        }
        if self.uri.authority.is_none() {
            // `host` may stand for it, and a `Uri` has no scheme without it.
            self.uri.scheme = None;
        }
        Ok(ReceivedRequest {
            method,
            uri: Uri::from_parts(self.uri).or(Err(HeadError::BadTarget))?,
            written: self.written,
            version: Version::HTTP_3,
            protocol: None,
            headers,
            body: (),
        })
    }
}
