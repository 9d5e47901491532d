//! HTTP/1.1 (RFC 9112): a strict parser, and an exact writer.
//!
//! [`head`], [`chunked`] and [`encode`] are pure functions on bytes; [`server`] and [`client`] drive them over a stream. Fields
//! about framing and connection management are decided anew for each side; other fields are checked and copied.

pub mod chunked;
pub mod client;
pub mod encode;
pub mod head;
#[cfg(test)]
mod laws;
mod scan;
pub mod server;
pub(crate) mod spare;
pub mod target;
#[cfg(test)]
mod tests;

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use http_body::{Frame, SizeHint};
use tokio::io::AsyncWrite;

use super::BodyError;
use bellwether_net::Io;
use bellwether_net::splice::Spliced;
use head::Framing;

/// Greatest read from the socket while a head is awaited.
const HEAD_READ: usize = 4 * 1024;
/// Greatest read from the socket while a body is awaited. Larger reads halve the system calls for large bodies.
const BODY_READ: usize = 64 * 1024;
/// Data of this size or less is copied behind the head or the chunk prefix, so that one system call sends both.
const COPY_BELOW: usize = 8 * 1024;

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
    pub(super) fn of_answer(framing: Framing) -> Self {
        match framing {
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
            Self::Chunked(_) | Self::UntilClose => None,
        }
    }

    pub(super) fn size_hint(&self) -> SizeHint {
        match self {
            Self::Done | Self::Spent => SizeHint::with_exact(0),
            Self::Length(left) => SizeHint::with_exact(*left),
            Self::Chunked(_) | Self::UntilClose => SizeHint::default(),
        }
    }

    /// Number of bytes to request from the socket.
    fn want(&self) -> usize {
        match self {
            Self::Length(left) => usize::try_from(*left).unwrap_or(BODY_READ).clamp(1024, BODY_READ),
            Self::Chunked(_) | Self::UntilClose => BODY_READ,
            Self::Done | Self::Spent => HEAD_READ,
        }
    }

    /// Returns the next frame in `input`; `None` when more bytes are needed. After the last frame the decoder is done.
    fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Frame<Bytes>>, BodyError> {
        match self {
            Self::Done | Self::Spent => Ok(None),
            Self::Length(left) => {
                if input.is_empty() {
                    return Ok(None);
                }
                let take = usize::try_from(*left).unwrap_or(usize::MAX).min(input.len());
                *left -= take as u64;
                if *left == 0 {
                    *self = Self::Done;
                }
                Ok(Some(Frame::data(input.split_to(take).freeze())))
            }
            Self::Chunked(decoder) => match decoder.decode(input) {
                Ok(None) => Ok(None),
                Ok(Some(chunked::ChunkedData::Data(data))) => Ok(Some(Frame::data(data))),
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
            },
            Self::UntilClose => Ok((!input.is_empty()).then(|| Frame::data(input.split().freeze()))),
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
            match self.decode(input) {
                Ok(Some(frame)) => return Poll::Ready(Some(Ok(frame))),
                Ok(None) if self.is_done() => return Poll::Ready(None),
                Ok(None) => {}
                Err(error) => return Poll::Ready(Some(Err(error))),
            }
            match ready!(poll_fill(cx, io, input, self.want())) {
                Ok(0) if matches!(self, Self::UntilClose) => {
                    *self = Self::Done;
                    return Poll::Ready(None);
                }
                Ok(0) => return Poll::Ready(Some(Err(BodyError::Truncated))),
                Ok(_) => {}
                Err(error) => {
                    return Poll::Ready(Some(Err(match error.kind() {
                        io::ErrorKind::ConnectionReset | io::ErrorKind::UnexpectedEof => BodyError::Truncated,
                        _ => BodyError::Io(error),
                    })));
                }
            }
        }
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

/// Bytes to be written to a socket: a flat buffer, then at most one chunk that is not copied, then its line end.
#[derive(Debug, Default)]
pub(super) struct Output {
    pub(super) flat: BytesMut,
    chunk: Bytes,
    tail: &'static [u8],
    /// Content in a pipe, instead of a chunk.
    pub(super) spliced: Spliced,
    /// True if the stream may still hold back bytes that it took (TLS).
    unflushed: bool,
    /// Number of bytes accepted by the socket so far.
    pub(super) written: u64,
}

impl Output {
    pub(super) fn is_empty(&self) -> bool {
        self.flat.is_empty()
            && self.chunk.is_empty()
            && self.tail.is_empty()
            && self.spliced.is_empty()
            && !self.unflushed
    }

    /// Frees buffers larger than `keep`, for an idle connection.
    pub(super) fn shrink(&mut self, keep: usize) {
        if self.flat.is_empty() && self.flat.capacity() > keep {
            self.flat = BytesMut::new();
        }
    }

    /// True if another frame may be appended before anything is written.
    pub(super) fn has_room(&self) -> bool {
        self.chunk.is_empty()
            && self.tail.is_empty()
            && self.spliced.is_empty()
            && self.flat.len() < COPY_BELOW
    }

    /// Appends the data of one frame; call only while [`Output::has_room`].
    pub(super) fn push_data(&mut self, data: Bytes, chunked: bool) {
        if data.is_empty() {
            // An empty chunk would end a chunked message.
            return;
        }
        if chunked {
            encode::chunk_prefix(&mut self.flat, data.len());
        }
        if data.len() <= COPY_BELOW {
            self.flat.extend_from_slice(&data);
            if chunked {
                self.flat.extend_from_slice(b"\r\n");
            }
        } else {
            self.chunk = data;
            self.tail = if chunked { b"\r\n" } else { b"" };
        }
    }

    /// Writes everything to `io` and flushes it.
    pub(super) fn poll_flush(&mut self, cx: &mut Context<'_>, io: &mut Io) -> Poll<io::Result<()>> {
        while !self.flat.is_empty() || !self.chunk.is_empty() || !self.tail.is_empty() {
            let count = if self.chunk.is_empty() && self.tail.is_empty() {
                ready!(Pin::new(&mut *io).poll_write(cx, &self.flat))?
            } else {
                let slices = [
                    io::IoSlice::new(&self.flat),
                    io::IoSlice::new(&self.chunk),
                    io::IoSlice::new(self.tail),
                ];
                ready!(Pin::new(&mut *io).poll_write_vectored(cx, &slices))?
            };
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.written += count as u64;
            self.unflushed = !io.is_plain_tcp();
            if count == self.flat.len() {
                // Unlike advancing, this keeps the whole buffer for the next message.
                self.flat.clear();
                continue;
            }
            let flat = count.min(self.flat.len());
            self.flat.advance(flat);
            let chunk = (count - flat).min(self.chunk.len());
            self.chunk.advance(chunk);
            if self.chunk.is_empty() {
                self.chunk = Bytes::new();
            }
            self.tail = self.tail.get(count - flat - chunk..).unwrap_or_default();
        }
        while !self.spliced.is_empty() {
            self.written += ready!(self.spliced.poll_write(cx, io))? as u64;
        }
        if self.unflushed {
            ready!(Pin::new(io).poll_flush(cx))?;
            self.unflushed = false;
        }
        Poll::Ready(Ok(()))
    }
}
