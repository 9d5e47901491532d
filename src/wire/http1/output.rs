//! The writing side of a connection, the same toward clients and endpoints: a buffer, and the framing of a body into it.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use http::HeaderMap;
use tokio::io::AsyncWrite;

use super::chunked::USUAL_END;
use super::encode;
use super::head::Framing;
use crate::{BodyError, Content};
use bellwether_net::Io;
use bellwether_net::splice::{SPLICE_FROM, Spliced};

/// Data of this size or less is copied behind the head or the chunk prefix, so that one system call sends both.
const COPY_BELOW: usize = 8 * 1024;

/// Spliced content of this size or less leaves together with its head. For longer content, that costs more than it saves.
const SHARES_PACKET: usize = 128 * 1024;

/// Progress of a body that is being sent.
#[derive(Debug)]
pub(super) struct BodyWriter {
    /// Framing of the rest; [`Framing::None`] after the end.
    rest: Framing,
    may_splice: bool,
    /// True if the body need not report its end once the announced length is reached.
    ends_at_length: bool,
}

/// Reason why no more content goes into the buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Filled {
    /// The buffer has to be written first.
    Full,
    /// The body has no more for now.
    Waiting,
    /// The body is complete.
    Ended,
}

impl BodyWriter {
    /// Begins a body that is polled to its end.
    pub(super) fn new(framing: Framing, is_plain_tcp: bool) -> Self {
        Self {
            rest: framing,
            may_splice: is_plain_tcp && matches!(framing, Framing::Length(SPLICE_FROM..)),
            ends_at_length: false,
        }
    }

    /// Begins the body of a request, which is complete with its last announced byte.
    pub(super) fn of_request(framing: Framing, io: &Io) -> Self {
        Self {
            ends_at_length: true,
            ..Self::new(framing, io.is_plain_tcp())
        }
    }

    /// Moves content into the buffer while there is room.
    pub(super) fn fill(
        &mut self,
        cx: &mut Context<'_>,
        output: &mut Output,
        body: &mut impl Content,
    ) -> Result<Filled, BodyError> {
        while self.rest != Framing::None {
            if !output.has_room() {
                return Ok(Filled::Full);
            }
            if self.may_splice
                && let Some(spliced) = body.splice()
            {
                self.count(spliced.len())?;
                output.spliced = spliced;
                continue;
            }
            let is_chunked = self.rest == Framing::Chunked;
            match Pin::new(&mut *body).poll_frame(cx)? {
                Poll::Pending => return Ok(Filled::Waiting),
                Poll::Ready(None) => self.end(output, None)?,
                Poll::Ready(Some(frame)) => match frame.into_data() {
                    Ok(data) => {
                        self.count(data.len())?;
                        output.push_data(data, is_chunked);
                        // Nothing can be appended behind a large chunk, so the end would need a write of its own.
                        if !output.tail.is_empty() && body.is_end_stream() {
                            (output.tail, self.rest) = (USUAL_END, Framing::None);
                        }
                    }
                    Err(frame) if is_chunked => self.end(output, frame.trailers_ref())?,
                    // Only chunks can carry trailers.
                    Err(_) => {}
                },
            }
        }
        Ok(Filled::Ended)
    }

    /// Counts bytes against the announced length, beyond which they would be read as the next message.
    fn count(&mut self, bytes: usize) -> Result<(), BodyError> {
        if let Framing::Length(left) = self.rest {
            self.rest = match left.checked_sub(bytes as u64) {
                None => return Err(BodyError::Malformed("longer than its content-length")),
                Some(0) if self.ends_at_length => Framing::None,
                Some(left) => Framing::Length(left),
            };
        }
        Ok(())
    }

    fn end(&mut self, output: &mut Output, trailers: Option<&HeaderMap>) -> Result<(), BodyError> {
        match self.rest {
            Framing::Length(1..) => return Err(BodyError::Truncated),
            Framing::Chunked => encode::last_chunk(&mut output.flat, trailers),
            Framing::Length(0) | Framing::UntilClose | Framing::None => {}
        }
        self.rest = Framing::None;
        Ok(())
    }
}

/// Bytes to be written to a socket: a flat buffer, then at most one chunk that is not copied, then its line end.
#[derive(Debug, Default)]
pub(super) struct Output {
    pub(super) flat: BytesMut,
    chunk: Bytes,
    tail: &'static [u8],
    /// Content in a pipe, instead of a chunk.
    spliced: Spliced,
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
    fn has_room(&self) -> bool {
        self.chunk.is_empty()
            && self.tail.is_empty()
            && self.spliced.is_empty()
            && self.flat.len() < COPY_BELOW
    }

    /// Appends the data of one frame; call only while [`Output::has_room`].
    fn push_data(&mut self, data: Bytes, chunked: bool) {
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

    /// Removes `count` written bytes from the front.
    fn advance(&mut self, count: usize) {
        let flat = count.min(self.flat.len());
        self.flat.advance(flat);
        let chunk = (count - flat).min(self.chunk.len());
        self.chunk.advance(chunk);
        if self.chunk.is_empty() {
            self.chunk = Bytes::new();
        }
        self.tail = self.tail.get(count - flat - chunk..).unwrap_or_default();
    }

    /// Writes everything to `io` and flushes it.
    pub(super) fn poll_flush(&mut self, cx: &mut Context<'_>, io: &mut Io) -> Poll<io::Result<()>> {
        while !self.flat.is_empty() || !self.chunk.is_empty() || !self.tail.is_empty() {
            let count = if (1..=SHARES_PACKET).contains(&self.spliced.len()) {
                ready!(io.poll_write_before_more(cx, &self.flat))?
            } else if self.chunk.is_empty() && self.tail.is_empty() {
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
            } else {
                self.advance(count);
            }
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
