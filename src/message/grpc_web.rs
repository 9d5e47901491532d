//! Translation between gRPC-Web and gRPC (PROTOCOL-WEB of the gRPC project).
//!
//! Browsers cannot read trailers, so gRPC-Web sends them as a last frame of the body; its text form is that body in base64. A call
//! is translated as soon as its route is known and its response last of all, so every step between them sees plain gRPC.
//!
//! Invariant: the frame with the trailers never lands inside a message.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bellwether_headers::Headers;
use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderValue};

use super::list;

const BINARY: &str = "application/grpc-web";
const TEXT: &str = "application/grpc-web-text";

/// Request headers that clients of gRPC-Web send, and a preflight must therefore allow.
pub const REQUEST_HEADERS: [&str; 4] = ["content-type", "grpc-timeout", "x-grpc-web", "x-user-agent"];
/// Response headers with the result of a call that has no message.
const RESULT_HEADERS: [&str; 3] = ["grpc-status", "grpc-message", "grpc-status-details-bin"];

/// Length of the prefix of a frame: flags and length.
const PREFIX: usize = 5;
/// Flags of the frame with the trailers.
const TRAILERS: u8 = 0x80;

/// A call that was translated to gRPC.
#[derive(Debug)]
pub struct WebCall {
    /// True if the body of the request is in base64.
    pub is_request_text: bool,
    is_response_text: bool,
    response_type: HeaderValue,
}

/// Splits a media type of gRPC-Web: whether it is the text form, and its format, such as `+proto`.
fn parse_type(written: &str) -> Option<(bool, &str)> {
    let written = written.split(';').next()?.trim();
    let (name, format) = written.split_at(written.find('+').unwrap_or(written.len()));
    let is_text = name.eq_ignore_ascii_case(TEXT);
    (is_text || name.eq_ignore_ascii_case(BINARY)).then_some((is_text, format))
}

impl WebCall {
    /// Turns the headers of a gRPC-Web call into those of gRPC. Other requests stay as they are.
    pub fn translate_request(headers: &mut Headers) -> Option<Self> {
        let (is_request_text, format) = parse_type(headers.get(header::CONTENT_TYPE)?.as_str()?)?;
        let accepted = list::elements(headers, header::ACCEPT).find_map(parse_type);
        let is_response_text = accepted.map_or(is_request_text, |(is_text, _)| is_text);
        let name = if is_response_text { TEXT } else { BINARY };
        let named_format = if format.is_empty() { "+proto" } else { format };
        let response_type = HeaderValue::try_from(format!("{name}{named_format}")).ok()?;
        // Protobuf is the default, and some servers know it under no other name.
        let format = if format == "+proto" { "" } else { format };
        let grpc_type = HeaderValue::try_from(format!("application/grpc{format}")).ok()?;
        headers.insert(header::CONTENT_TYPE, grpc_type);
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
        headers.remove(header::CONTENT_LENGTH);
        Some(Self {
            is_request_text,
            is_response_text,
            response_type,
        })
    }

    /// Turns the headers of a gRPC response into those of gRPC-Web, and returns the encoder of its body.
    pub fn translate_response(&self, headers: &mut Headers) -> WebEncoder {
        headers.insert(header::CONTENT_TYPE, self.response_type.clone());
        headers.remove(header::CONTENT_LENGTH);
        headers.remove(header::TRAILER);
        if headers.contains_key(header::ACCESS_CONTROL_ALLOW_ORIGIN) {
            let exposed = list::elements(headers, header::ACCESS_CONTROL_EXPOSE_HEADERS);
            let names: Vec<&str> = exposed.chain(RESULT_HEADERS).collect();
            if let Ok(names) = HeaderValue::try_from(names.join(", ")) {
                headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, names);
            }
        }
        WebEncoder {
            is_text: self.is_response_text,
            ..WebEncoder::default()
        }
    }
}

/// Encoder of the body of a response.
#[derive(Debug, Default)]
pub struct WebEncoder {
    is_text: bool,
    /// The part of a prefix that has passed.
    prefix: Vec<u8>,
    /// Bytes that the present message still lacks.
    missing: usize,
    /// Bytes that are less than a group of base64. Clients expect padding only at the end of a frame.
    rest: Vec<u8>,
}

impl WebEncoder {
    /// Encodes the next bytes of the messages. A message that is complete is complete in the result.
    pub fn data(&mut self, data: Bytes) -> Bytes {
        let mut text = String::new();
        let mut unread = &data[..];
        while !unread.is_empty() {
            let (piece, behind) = unread.split_at(self.advance(unread));
            unread = behind;
            if self.is_text {
                self.rest.extend_from_slice(piece);
                let kept = if self.is_between_messages() {
                    0
                } else {
                    self.rest.len() % 3
                };
                let ready = self.rest.len() - kept;
                BASE64_STANDARD.encode_string(&self.rest[..ready], &mut text);
                self.rest.drain(..ready);
            }
        }
        if self.is_text { text.into() } else { data }
    }

    /// Encodes the last frame; none if a message is incomplete.
    pub fn trailers(&self, trailers: &HeaderMap) -> Option<Bytes> {
        if !self.is_between_messages() {
            return None;
        }
        let lines = trailers
            .iter()
            .flat_map(|(name, value)| [name.as_str().as_bytes(), b":", value.as_bytes(), b"\r\n"]);
        let lines = lines.collect::<Vec<_>>().concat();
        let length = u32::try_from(lines.len()).ok()?.to_be_bytes();
        let frame = [&[TRAILERS][..], &length, &lines].concat();
        Some(match self.is_text {
            true => BASE64_STANDARD.encode(frame).into(),
            false => frame.into(),
        })
    }

    fn is_between_messages(&self) -> bool {
        self.missing == 0 && self.prefix.is_empty()
    }

    /// Passes over the bytes that belong to the present prefix or message, and returns their number.
    fn advance(&mut self, bytes: &[u8]) -> usize {
        if self.missing > 0 {
            let count = self.missing.min(bytes.len());
            self.missing -= count;
            return count;
        }
        let count = (PREFIX - self.prefix.len()).min(bytes.len());
        self.prefix.extend_from_slice(&bytes[..count]);
        if let [_flags, a, b, c, d] = self.prefix[..] {
            self.missing = u32::from_be_bytes([a, b, c, d]) as usize;
            self.prefix.clear();
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MESSAGES: &[u8] = b"\0\0\0\0\x02hi\0\0\0\0\0\0\0\0\0\x04more";

    #[test]
    fn text_is_padded_after_each_message_however_the_bytes_arrive() {
        for size in 1..=MESSAGES.len() {
            let mut encoder = WebEncoder {
                is_text: true,
                ..WebEncoder::default()
            };
            let pieces = MESSAGES.chunks(size).map(Bytes::from_static);
            let text: Vec<u8> = pieces.flat_map(|piece| encoder.data(piece)).collect();
            assert_eq!(text, b"AAAAAAJoaQ==AAAAAAA=AAAAAARtb3Jl", "{size}");
        }
    }

    #[test]
    fn trailers_follow_whole_messages_only() {
        let trailers = HeaderMap::from_iter([(crate::grpc::GRPC_STATUS, HeaderValue::from(0))]);
        for length in 0..=MESSAGES.len() {
            let mut encoder = WebEncoder::default();
            assert_eq!(
                encoder.data(Bytes::from_static(&MESSAGES[..length])),
                MESSAGES[..length]
            );
            let frame = Bytes::from_static(b"\x80\0\0\0\x0fgrpc-status:0\r\n");
            let expected = [0, 7, 12, 21].contains(&length).then_some(frame);
            assert_eq!(encoder.trailers(&trailers), expected, "{length}");
        }
    }
}
