//! HTTP/1.1 (RFC 9112): a strict parser, and an exact writer.
//!
//! [`head`], [`chunked`] and [`encode`] are pure functions on bytes; [`server`] and [`client`] drive them over a stream. Fields
//! about framing and connection management are decided anew for each side; other fields are checked and copied.

pub mod chunked;
pub mod client;
pub mod encode;
mod fault;
pub mod head;
#[cfg(test)]
mod laws;
mod output;
mod scan;
pub mod server;
pub(crate) mod spare;
pub mod target;
#[cfg(test)]
mod tests;

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use http_body::{Frame, SizeHint};

use super::BodyError;
use bellwether_net::Io;
use bellwether_net::splice::Spliced;
use head::Framing;

/// Greatest read from the socket while a head is awaited.
const HEAD_READ: usize = 4 * 1024;
/// Greatest read from the socket while a body is awaited. Larger reads halve the system calls for large bodies.
const BODY_READ: usize = 64 * 1024;

/// Cuts frames out of buffered bytes, according to the framing of the message.
#[derive(Debug)]
pub(super) enum BodyDecoder {
    /// The message has ended.
    Done,
    /// The message has ended, but it had forbidden trailers: the connection must not carry another message.
    Spent,
    /// Number of bytes that are to come.
    Length(u64),
    /// Chunks and trailers are to come.
    Chunked(Box<chunked::ChunkedDecoder>),
    /// The message ends with the connection (responses only).
    UntilClose,
    /// The same for an error response, which also ends with a reset: that is how a server closes on an upload that it refuses.
    UntilReset,
}

impl BodyDecoder {
    pub(super) fn new(framing: Framing) -> Self {
        match framing {
            Framing::None | Framing::Length(0) => Self::Done,
            Framing::Length(length) => Self::Length(length),
            Framing::Chunked => Self::Chunked(Box::new(chunked::ChunkedDecoder::new(
                chunked::ChunkedLimits::default(),
            ))),
            Framing::UntilClose => Self::UntilClose,
        }
    }

    /// As [`BodyDecoder::new`], for the content of a response.
    pub(super) fn of_answer(framing: Framing, status: http::StatusCode) -> Self {
        match framing {
            Framing::UntilClose if status.as_u16() >= 400 => Self::UntilReset,
            Framing::Chunked => Self::Chunked(Box::new(chunked::ChunkedDecoder::of_answer(
                chunked::ChunkedLimits::default(),
            ))),
            other => Self::new(other),
        }
    }

    pub(super) fn is_done(&self) -> bool {
        matches!(self, Self::Done | Self::Spent)
    }

    /// True if another message may follow on the connection.
    pub(super) fn is_reusable(&self) -> bool {
        matches!(self, Self::Done)
    }

    /// Number of bytes that are still to come, if it is known.
    pub(super) fn left(&self) -> Option<u64> {
        match self {
            Self::Done | Self::Spent => Some(0),
            Self::Length(left) => Some(*left),
            Self::Chunked(_) | Self::UntilClose | Self::UntilReset => None,
        }
    }

    pub(super) fn size_hint(&self) -> SizeHint {
        match self {
            Self::Done | Self::Spent => SizeHint::with_exact(0),
            Self::Length(left) => SizeHint::with_exact(*left),
            Self::Chunked(_) | Self::UntilClose | Self::UntilReset => SizeHint::default(),
        }
    }

    /// Takes content of a known length straight from the socket, once nothing is `buffered`.
    pub(super) fn splice(&mut self, io: &Io, buffered: &[u8]) -> Option<Spliced> {
        let (&Self::Length(left), []) = (&*self, buffered) else {
            return None;
        };
        let spliced = Spliced::read(io, left)?;
        *self = Self::new(Framing::Length(left - spliced.len() as u64));
        Some(spliced)
    }

    /// Returns the next frame in `input`; `None` when more bytes are needed. After the last frame the decoder is done.
    fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Frame<Bytes>>, BodyError> {
        match self {
            Self::Done | Self::Spent => Ok(None),
            Self::Length(_) | Self::UntilClose | Self::UntilReset if input.is_empty() => Ok(None),
            Self::Length(left) => {
                let take = usize::try_from(*left).unwrap_or(usize::MAX).min(input.len());
                *left -= take as u64;
                if *left == 0 {
                    *self = Self::Done;
                }
                Ok(Some(Frame::data(input.split_to(take).freeze())))
            }
            Self::Chunked(_) => self.decode_chunk(input),
            Self::UntilClose | Self::UntilReset => Ok(Some(Frame::data(input.split().freeze()))),
        }
    }

    /// Returns the next data of a chunked message, or its trailers.
    fn decode_chunk(&mut self, input: &mut BytesMut) -> Result<Option<Frame<Bytes>>, BodyError> {
        let Self::Chunked(decoder) = self else {
            return Ok(None);
        };
        match decoder.decode(input) {
            Ok(None) => Ok(None),
            Ok(Some(chunked::ChunkedData::Data(data))) => {
                if decoder.is_done() {
                    *self = Self::Done;
                }
                Ok(Some(Frame::data(data)))
            }
            Ok(Some(chunked::ChunkedData::End(trailers))) => {
                // A forbidden trailer is either a mistake or an attempt at request smuggling.
                *self = if decoder.dropped_trailers() > 0 {
                    Self::Spent
                } else {
                    Self::Done
                };
                Ok(trailers.map(Frame::trailers))
            }
            Err(error) => Err(BodyError::Malformed(error.name())),
        }
    }

    /// Polls the next frame, reading from `io` as needed. `None` is the regular end.
    pub(super) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
        io: &mut Io,
        input: &mut BytesMut,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        loop {
            let frame = self.decode(input)?;
            if frame.is_some() || self.is_done() {
                return Poll::Ready(frame.map(Ok));
            }
            let filled = match *self {
                Self::Length(left) => poll_fill(cx, io, input, left.clamp(1024, BODY_READ as u64) as usize),
                _ => spare::poll_stream(cx, io, input),
            };
            match ready!(filled) {
                Ok(1..) => {}
                Err(_) if matches!(self, Self::UntilReset) => self.closed()?,
                Ok(0) => return Poll::Ready(self.closed().err().map(Err)),
                Err(error) => return Poll::Ready(Some(Err(read_error(error)))),
            }
        }
    }

    /// Handles the end of the connection, which completes only a message without framing.
    fn closed(&mut self) -> Result<(), BodyError> {
        let (Self::UntilClose | Self::UntilReset) = self else {
            return Err(BodyError::Truncated);
        };
        *self = Self::Done;
        Ok(())
    }
}

/// Error of a body whose connection could not be read.
fn read_error(error: io::Error) -> BodyError {
    match error.kind() {
        io::ErrorKind::ConnectionReset | io::ErrorKind::UnexpectedEof => BodyError::Truncated,
        _ => BodyError::Io(error),
    }
}

/// Reads from the socket into `input`, up to about `want` bytes. `Ok(0)` is the end of the stream.
///
/// The free part of the buffer is used as long as it is at least half of `want`. A read that stops at the end of the buffer costs
/// another system call (for responses of 1.2 kB every fourth), and making room is free when no reference to the previous message
/// is left.
pub(super) fn poll_fill(
    cx: &mut Context<'_>,
    io: &mut Io,
    input: &mut BytesMut,
    want: usize,
) -> Poll<io::Result<usize>> {
    if input.capacity() - input.len() < want / 2 {
        input.reserve(want);
    }
    tokio_util::io::poll_read_buf(Pin::new(io), cx, input)
}
