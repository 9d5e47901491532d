//! Chunked bodies (RFC 9112 §7.1): large data is split off the read buffer without a copy, everything else is validated and dropped.
//!
//! Request smuggling often uses the size line, because parsers differ in what they skip there. This parser skips nothing: hex
//! digits, then CRLF or an extension; an extension is text up to CRLF, has a length limit and is never forwarded. Blanks after
//! the digits are allowed only in responses (RFC 9110 §5.6.3), because old servers pad them. Trailers are fields like those of a
//! head, without the names that are forbidden there.
//!
//! Invariants: every accepted body is framed in the same way by stricter parsers; the boundaries of reads change neither the
//! bytes nor the error; a chunk line or trailer byte is searched once.

use bellwether_headers::{Headers, MessageKind, is_text, trim};
use bytes::{Buf, Bytes, BytesMut};
use http::{HeaderMap, HeaderName, header};

use super::head::HeadError;
use super::scan;

/// Length from which passing a chunk on by itself is cheaper than copying it.
const JOINED_BELOW: usize = 2 * 1024;
const MOST_JOINED: usize = 64 * 1024;
/// What follows the last data of a body without trailers.
pub(super) const USUAL_END: &[u8] = b"\r\n0\r\n\r\n";

/// Limits on what is read without getting any data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChunkedLimits {
    /// Length of one chunk line, including CRLF.
    pub(crate) line_bytes: usize,
    /// Total length of extensions, minus the data that came with them.
    pub(crate) extension_bytes: usize,
    /// Length of the trailer section.
    pub(crate) trailer_bytes: usize,
    /// Number of trailer fields.
    pub(crate) trailers: usize,
}

impl Default for ChunkedLimits {
    fn default() -> Self {
        Self {
            line_bytes: 1024,
            extension_bytes: 16 * 1024,
            trailer_bytes: 16 * 1024,
            trailers: 64,
        }
    }
}

/// Result of one decoding step.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ChunkedData {
    /// Data, at least one byte.
    Data(Bytes),
    /// The body is complete, with its trailers; the rest of the buffer belongs to the next message.
    End(Option<HeaderMap>),
}

/// Error in a chunked body. The connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub(crate) enum ChunkError {
    /// No digit, a sign, a space, or anything but CRLF or `;` after the digits.
    #[error("a chunk size is not a plain hexadecimal number")]
    BadSize,
    /// More than 16 digits.
    #[error("a chunk size does not fit 64 bits")]
    SizeTooLarge,
    /// The line exceeds [`ChunkedLimits::line_bytes`].
    #[error("a chunk line is longer than the limit")]
    LineTooLong,
    /// A line ends in LF without CR.
    #[error("a chunk line ends in LF without CR")]
    BareLf,
    /// A CR stands inside a chunk line.
    #[error("a CR stands inside a chunk line")]
    BareCr,
    /// A control byte in a chunk extension.
    #[error("a chunk extension holds a control byte")]
    BadExtension,
    /// The extensions exceed [`ChunkedLimits::extension_bytes`].
    #[error("the chunk extensions are larger than the limit")]
    ExtensionsTooLarge,
    /// The data of a chunk is longer or shorter than its size.
    #[error("chunk data is not followed by CRLF")]
    MissingCrlf,
    /// The trailer section is invalid or exceeds its limits.
    #[error("trailer: {0}")]
    Trailer(HeadError),
}

impl ChunkError {
    /// Name for metrics and logs.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::BadSize => "bad_chunk_size",
            Self::SizeTooLarge => "chunk_size_too_large",
            Self::LineTooLong => "chunk_line_too_long",
            Self::BareLf => "chunk_bare_lf",
            Self::BareCr => "chunk_bare_cr",
            Self::BadExtension => "bad_chunk_extension",
            Self::ExtensionsTooLarge => "chunk_extensions_too_large",
            Self::MissingCrlf => "chunk_missing_crlf",
            Self::Trailer(_) => "bad_trailer",
        }
    }
}

/// Part of the body that comes next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChunkedState {
    Line,
    Data(u64),
    AfterData,
    Trailers,
    Done,
}

/// Decoder of one chunked body.
#[derive(Debug)]
pub(crate) struct ChunkedDecoder {
    state: ChunkedState,
    role: MessageKind,
    limits: ChunkedLimits,
    /// Number of bytes of an incomplete line or trailer section that have already been searched.
    scanned: usize,
    extension_bytes: usize,
    dropped: usize,
}

impl ChunkedDecoder {
    /// Creates a decoder for a request body.
    pub(crate) const fn new(limits: ChunkedLimits) -> Self {
        Self {
            state: ChunkedState::Line,
            role: MessageKind::Request,
            limits,
            scanned: 0,
            extension_bytes: 0,
            dropped: 0,
        }
    }

    /// Creates a decoder for a response body.
    pub(crate) const fn of_answer(limits: ChunkedLimits) -> Self {
        Self {
            role: MessageKind::Response,
            ..Self::new(limits)
        }
    }

    /// True if the whole body has been taken. That may be so as soon as its last data has been returned.
    pub(crate) fn is_done(&self) -> bool {
        self.state == ChunkedState::Done
    }

    /// Number of trailer fields that were dropped because their names are forbidden there. They may be an attempt at request
    /// smuggling: do not reuse the connection.
    pub(crate) const fn dropped_trailers(&self) -> usize {
        self.dropped
    }

    /// Takes the next part off the front of `buf`; `None` when more bytes are needed. After the end it returns `End(None)` again
    /// and takes nothing.
    ///
    /// # Errors
    /// The first error found; it is the same when called again.
    pub(crate) fn decode(&mut self, buf: &mut BytesMut) -> Result<Option<ChunkedData>, ChunkError> {
        loop {
            match self.state {
                ChunkedState::Line => {
                    let Some(size) = self.line(buf)? else {
                        return Ok(None);
                    };
                    self.state = if size == 0 {
                        ChunkedState::Trailers
                    } else {
                        ChunkedState::Data(size)
                    };
                }
                ChunkedState::Data(left) => {
                    if buf.is_empty() {
                        return Ok(None);
                    }
                    let take = usize::try_from(left).unwrap_or(usize::MAX).min(buf.len());
                    let left = left - take as u64;
                    self.state = if left == 0 {
                        ChunkedState::AfterData
                    } else {
                        ChunkedState::Data(left)
                    };
                    let data = take_joined(buf, take);
                    // An end that is known with the last data leaves in the same packet.
                    if buf.starts_with(USUAL_END) {
                        buf.advance(USUAL_END.len());
                        self.state = ChunkedState::Done;
                    }
                    return Ok(Some(ChunkedData::Data(data)));
                }
                ChunkedState::AfterData => match &buf[..] {
                    [] | b"\r" => return Ok(None),
                    [b'\r', b'\n', ..] => {
                        buf.advance(2);
                        self.state = ChunkedState::Line;
                    }
                    [..] => return Err(ChunkError::MissingCrlf),
                },
                ChunkedState::Trailers => {
                    let Some(trailers) = self.trailers(buf)? else {
                        return Ok(None);
                    };
                    self.state = ChunkedState::Done;
                    return Ok(Some(ChunkedData::End(trailers)));
                }
                ChunkedState::Done => return Ok(Some(ChunkedData::End(None))),
            }
        }
    }

    /// Parses a chunk line, takes it off the buffer and returns the size of the chunk.
    fn line(&mut self, buf: &mut BytesMut) -> Result<Option<u64>, ChunkError> {
        // Invalid bytes are refused at the first one, without waiting for a line end that may never come.
        if buf.first().is_some_and(|byte| !byte.is_ascii_hexdigit()) {
            return Err(ChunkError::BadSize);
        }
        let window = &buf[..buf.len().min(self.limits.line_bytes)];
        let end = match scan::line_end(window, self.scanned) {
            Ok(Some(end)) => end,
            Ok(None) if buf.len() >= self.limits.line_bytes => return Err(ChunkError::LineTooLong),
            Ok(None) => {
                self.scanned = buf.len();
                return Ok(None);
            }
            Err(_bare) => return Err(ChunkError::BareLf),
        };
        self.scanned = 0;
        let line = &window[..end - 1];
        let digits = line
            .iter()
            .position(|byte| !byte.is_ascii_hexdigit())
            .unwrap_or(line.len());
        let (size, rest) = line.split_at(digits);
        let extension = match self.role {
            MessageKind::Request => rest,
            MessageKind::Response => trim(rest),
        };
        if size.is_empty() {
            return Err(ChunkError::BadSize);
        }
        if size.len() > 16 {
            return Err(ChunkError::SizeTooLarge);
        }
        match extension.first() {
            None => {}
            Some(b';') => {
                if !is_text(extension) {
                    let cr = extension.contains(&b'\r');
                    return Err(if cr {
                        ChunkError::BareCr
                    } else {
                        ChunkError::BadExtension
                    });
                }
                self.extension_bytes += extension.len();
                if self.extension_bytes > self.limits.extension_bytes {
                    return Err(ChunkError::ExtensionsTooLarge);
                }
            }
            Some(b'\r') => return Err(ChunkError::BareCr),
            Some(_) => return Err(ChunkError::BadSize),
        }
        let size = size.iter().fold(0_u64, |sum, &digit| {
            let value = match digit {
                b'0'..=b'9' => digit - b'0',
                _ => (digit | 0x20) - b'a' + 10,
            };
            (sum << 4) | u64::from(value)
        });
        if !extension.is_empty() {
            // Signatures of a long upload are allowed, a little data with long extensions is not.
            let paid = usize::try_from(size).unwrap_or(usize::MAX);
            self.extension_bytes = self.extension_bytes.saturating_sub(paid);
        }
        buf.advance(end + 1);
        Ok(Some(size))
    }

    /// Parses the trailer section, which is often just an empty line, and takes it off the buffer.
    fn trailers(&mut self, buf: &mut BytesMut) -> Result<Option<Option<HeaderMap>>, ChunkError> {
        if buf.starts_with(b"\r\n") {
            buf.advance(2);
            return Ok(Some(None));
        }
        let window = &buf[..buf.len().min(self.limits.trailer_bytes)];
        let mut at = self.scanned;
        let length = loop {
            match scan::line_end(window, at).map_err(ChunkError::Trailer)? {
                Some(end) if scan::is_blank(window, 0, end) => break end + 1,
                Some(end) => at = end + 1,
                None if buf.len() >= self.limits.trailer_bytes => {
                    return Err(ChunkError::Trailer(HeadError::HeadTooLarge));
                }
                None => {
                    self.scanned = buf.len();
                    return Ok(None);
                }
            }
        };
        self.scanned = 0;
        let (section, most) = (buf.split_to(length), self.limits.trailers);
        let (all, _) = Headers::parse(&section, 0, most, self.role, |_, _| Ok(true))
            .map_err(|error| ChunkError::Trailer(scan::blame_count(&section, most, error)))?;
        let mut map = HeaderMap::new();
        for (name, value) in all
            .to_map()
            .iter()
            .filter(|(name, _)| !is_forbidden_trailer(name))
        {
            map.append(name, value.clone());
        }
        self.dropped += all.len() - map.len();
        Ok(Some((!map.is_empty()).then_some(map)))
    }
}

/// Takes `length` bytes of data. Small chunks that have arrived together are joined, because each piece has a cost at every later
/// stage. `buf` is left at the end of the last data, either way.
fn take_joined(buf: &mut BytesMut, length: usize) -> Bytes {
    let (first, mut rest) = buf.split_at(length);
    if length >= JOINED_BELOW || small_chunk(rest).is_none() {
        return buf.split_to(length).freeze();
    }
    let mut joined = Vec::with_capacity(buf.len().min(MOST_JOINED));
    joined.extend_from_slice(first);
    while let Some((data, after)) = small_chunk(rest)
        && joined.len() + data.len() <= MOST_JOINED
    {
        joined.extend_from_slice(data);
        rest = after;
    }
    buf.advance(buf.len() - rest.len());
    joined.into()
}

/// Splits off the data of the next chunk, if that is small, complete and written in the plainest way. `bytes` begin where the data
/// of the last one ends. Whatever else may follow is for the decoder to judge.
#[inline]
fn small_chunk(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let line = bytes.strip_prefix(b"\r\n")?;
    let digits = line
        .iter()
        .take(3)
        .map_while(|byte| char::from(*byte).to_digit(16));
    let (count, size) = digits.fold((0, 0), |(count, size), digit| {
        (count + 1, size * 16 + digit as usize)
    });
    let data = line[count..].strip_prefix(b"\r\n")?;
    data.split_at_checked(size)
        .filter(|_| (1..JOINED_BELOW).contains(&size))
}

/// True if a field is forbidden in a trailer section (RFC 9110 §6.5.1): it belongs to framing, routing, authentication or
/// control, it describes a message that is already half processed, or only this proxy writes it. Of the fields about content,
/// only the digest cannot be known earlier (RFC 9530 §2).
pub fn is_forbidden_trailer(name: &HeaderName) -> bool {
    const FORBIDDEN: [HeaderName; 25] = [
        header::AGE,
        header::AUTHORIZATION,
        header::CACHE_CONTROL,
        header::CONNECTION,
        header::COOKIE,
        header::DATE,
        header::EXPECT,
        header::EXPIRES,
        header::FORWARDED,
        header::HOST,
        header::LOCATION,
        header::MAX_FORWARDS,
        header::PRAGMA,
        header::PROXY_AUTHENTICATE,
        header::PROXY_AUTHORIZATION,
        header::RANGE,
        header::RETRY_AFTER,
        header::SET_COOKIE,
        header::TE,
        header::TRAILER,
        header::TRANSFER_ENCODING,
        header::UPGRADE,
        header::VARY,
        header::WARNING,
        header::WWW_AUTHENTICATE,
    ];
    let text = name.as_str();
    FORBIDDEN.contains(name)
        || matches!(
            text,
            "keep-alive" | "proxy-connection" | "http2-settings" | "x-real-ip" | "x-request-id"
        )
        || (text.starts_with("content-") && text != "content-digest")
        || text.starts_with("x-forwarded-")
        || text.starts_with("x-bellwether-")
        || text.starts_with("if-")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The data of a body, its trailers and what is left over.
    type Body = (Vec<u8>, Option<HeaderMap>, BytesMut);

    fn read(bytes: &[u8]) -> Result<Option<Body>, ChunkError> {
        read_by(ChunkedDecoder::new(ChunkedLimits::default()), bytes)
    }

    fn read_by(mut decoder: ChunkedDecoder, bytes: &[u8]) -> Result<Option<Body>, ChunkError> {
        let mut buf = BytesMut::from(bytes);
        let mut data = Vec::new();
        loop {
            match decoder.decode(&mut buf)? {
                Some(ChunkedData::Data(bytes)) => data.extend_from_slice(&bytes),
                Some(ChunkedData::End(trailers)) => return Ok(Some((data, trailers, buf))),
                None => return Ok(None),
            }
        }
    }

    #[track_caller]
    fn refused(bytes: impl AsRef<[u8]>, expected: ChunkError) {
        assert_eq!(read(bytes.as_ref()), Err(expected));
    }

    #[test]
    fn chunks_are_joined_and_the_next_message_is_left_alone() {
        let (data, trailers, rest) = read(b"5\r\nhello\r\n00B;a=\"b c\"\r\n, big world\r\n0\r\n\r\nGET")
            .unwrap()
            .unwrap();
        assert_eq!(data, b"hello, big world");
        assert_eq!(trailers, None);
        assert_eq!(&rest[..], b"GET");
    }

    #[test]
    fn data_is_handed_on_before_its_chunk_is_complete_and_without_a_copy() {
        let mut decoder = ChunkedDecoder::new(ChunkedLimits::default());
        let mut buf = BytesMut::from("ff\r\nabc");
        let range = buf.as_ptr_range();
        let Ok(Some(ChunkedData::Data(data))) = decoder.decode(&mut buf) else {
            panic!("three bytes are there");
        };
        assert_eq!(&data[..], b"abc");
        assert!(range.contains(&data.as_ptr()));
        assert_eq!(decoder.decode(&mut buf), Ok(None));
    }

    #[test]
    fn small_chunks_come_as_one_piece_and_before_an_error_behind_them() {
        let large = "x".repeat(JOINED_BELOW);
        let mut decoder = ChunkedDecoder::new(ChunkedLimits::default());
        let body = format!("1\r\na\r\n2\r\nbc\r\n800\r\n{large}\r\n1\r\nd\r\n1\r\ne\r\n1 \r\nf\r\n");
        let mut buf = BytesMut::from(&*body);
        for piece in ["abc", &large, "de"] {
            let expected = ChunkedData::Data(piece.to_owned().into());
            assert_eq!(decoder.decode(&mut buf), Ok(Some(expected)));
        }
        assert_eq!(decoder.decode(&mut buf), Err(ChunkError::BadSize));
    }

    #[test]
    fn an_end_that_has_arrived_is_known_with_the_last_data() {
        for (body, is_done) in [
            ("1\r\na\r\n0\r\n\r\n", true),
            ("1\r\na\r\n0\r\n\r", false),
            ("1\r\na\r\n0\r\nx: y\r\n\r\n", false),
            ("9\r\na\r\n0\r\n\r\n", false),
        ] {
            let mut decoder = ChunkedDecoder::new(ChunkedLimits::default());
            decoder.decode(&mut BytesMut::from(body)).unwrap();
            assert_eq!(decoder.is_done(), is_done, "{body:?}");
        }
    }

    #[test]
    fn a_size_is_hexadecimal_digits_and_nothing_else() {
        for bad in [
            "0x5\r\n",
            "+5\r\n",
            "-5\r\n",
            " 5\r\n",
            "\t5\r\n",
            "5 \r\n",
            "5 ;a\r\n",
            "5\t\r\n",
            "\r\n",
            ";a\r\n",
            "g\r\n",
            "5g\r\n",
            "5,5\r\n",
            "5\0\r\n",
            "\u{665}\r\n",
            "5.\r\n",
            "\"5\"\r\n",
        ] {
            refused(bad, ChunkError::BadSize);
        }
        // Told from the first byte already.
        refused("x", ChunkError::BadSize);
        refused("\n", ChunkError::BadSize);
        refused("10000000000000000\r\n", ChunkError::SizeTooLarge);
        refused("00000000000000000\r\n", ChunkError::SizeTooLarge);
        refused("fffffffffffffffff\r\n", ChunkError::SizeTooLarge);
        assert_eq!(read(b"ffffffffffffffff\r\nabc"), Ok(None));
        assert_eq!(read(b"0000000000000000\r\n\r\n").unwrap().unwrap().0, b"");
    }

    #[test]
    fn in_an_answer_blanks_may_follow_the_size() {
        let answer = |bytes: &str| {
            read_by(
                ChunkedDecoder::of_answer(ChunkedLimits::default()),
                bytes.as_bytes(),
            )
        };
        let (data, trailers, _) = answer("2 ;a=b\r\nok\r\n1 \t \r\n!\r\n0  \r\nX : y\r\n\r\n")
            .unwrap()
            .unwrap();
        assert_eq!(data, b"ok!");
        assert_eq!(trailers.unwrap()["x"], "y");
        for bad in [" 2\r\n", "2 2\r\n", "2 x\r\n", " \r\n", "2\x0b\r\n"] {
            assert_eq!(answer(bad), Err(ChunkError::BadSize), "{bad:?}");
        }
    }

    #[test]
    fn lines_end_in_crlf() {
        refused("5\nhello\r\n0\r\n\r\n", ChunkError::BareLf);
        refused("5;a\nhello\r\n", ChunkError::BareLf);
        refused("5\r\r\n", ChunkError::BareCr);
        refused("5;a\rb\r\n", ChunkError::BareCr);
        refused("5;a=\"\r\"\r\n", ChunkError::BareCr);
        refused("5\rX\r\n", ChunkError::BareCr);
        refused("5\r\nhello\n0\r\n\r\n", ChunkError::MissingCrlf);
        refused("5\r\nhello0\r\n\r\n", ChunkError::MissingCrlf);
        refused("5\r\nhello\rx", ChunkError::MissingCrlf);
        refused("5\r\nhello!\r\n", ChunkError::MissingCrlf);
        refused("5\r\nhello\r\n0\r\n\n", ChunkError::Trailer(HeadError::BareLf));
        refused(
            "5\r\nhello\r\n0\r\nX: a\n\r\n",
            ChunkError::Trailer(HeadError::BareLf),
        );
    }

    #[test]
    fn extensions_are_text_and_bounded() {
        refused("5;\0\r\n", ChunkError::BadExtension);
        refused("5;\x7f\r\n", ChunkError::BadExtension);
        refused(format!("5;{}\r\n", "a".repeat(2000)), ChunkError::LineTooLong);
        refused("5;".to_owned() + &"a".repeat(2000), ChunkError::LineTooLong);
        refused(
            format!("1;{}\r\na\r\n", "a".repeat(1000)).repeat(17),
            ChunkError::ExtensionsTooLarge,
        );
        let signed = format!("64;{}\r\n{}\r\n", "a".repeat(100), "b".repeat(100)).repeat(1000) + "0\r\n\r\n";
        assert_eq!(read(signed.as_bytes()).unwrap().unwrap().0.len(), 100_000);
    }

    #[test]
    fn trailers_are_fields_without_the_forbidden_ones() {
        let mut decoder = ChunkedDecoder::new(ChunkedLimits::default());
        let mut buf = BytesMut::from(
            "0\r\nGrpc-Status: 0\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\nHost: a\r\nAuthorization: b\r\n\
             X-Forwarded-For: c\r\ngrpc-message: ok\r\n\r\n",
        );
        let Ok(Some(ChunkedData::End(Some(trailers)))) = decoder.decode(&mut buf) else {
            panic!("the body ends");
        };
        assert_eq!(trailers.len(), 2);
        assert_eq!(trailers["grpc-status"], "0");
        assert_eq!(decoder.dropped_trailers(), 5);
        assert_eq!(read(b"0\r\nHost: a\r\n\r\n").unwrap().unwrap().1, None);
        refused(
            "0\r\nX : a\r\n\r\n",
            ChunkError::Trailer(HeadError::SpaceBeforeColon),
        );
        refused("0\r\nX: a\r\n b\r\n\r\n", ChunkError::Trailer(HeadError::ObsFold));
        refused("0\r\nX: \0\r\n\r\n", ChunkError::Trailer(HeadError::BadValue));
        // Dropped, but not unread.
        refused("0\r\nHost: \0\r\n\r\n", ChunkError::Trailer(HeadError::BadValue));
        refused("0\r\nnocolon\r\n\r\n", ChunkError::Trailer(HeadError::BadName));
        refused(
            format!("0\r\n{}\r\n", "X: a\r\n".repeat(65)),
            ChunkError::Trailer(HeadError::TooManyHeaders),
        );
        refused(
            format!("0\r\nX: {}\r\n\r\n", "a".repeat(20_000)),
            ChunkError::Trailer(HeadError::HeadTooLarge),
        );
    }

    #[test]
    fn after_the_end_nothing_more_is_taken() {
        let mut decoder = ChunkedDecoder::new(ChunkedLimits::default());
        let mut buf = BytesMut::from("0\r\n\r\n5\r\nhello");
        assert_eq!(decoder.decode(&mut buf), Ok(Some(ChunkedData::End(None))));
        assert!(decoder.is_done());
        assert_eq!(decoder.decode(&mut buf), Ok(Some(ChunkedData::End(None))));
        assert_eq!(&buf[..], b"5\r\nhello");
    }
}
