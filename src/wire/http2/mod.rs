//! HTTP/2 (RFC 9113), directly on the h2 crate.
//!
//! [`server`] accepts the streams of one client connection and runs each as a task of the same worker; [`client`] sends exchanges
//! over a shared connection. Both sides use [`RecvBody`] to read content, which releases flow-control window only when the next
//! frame is requested, and `SendPump` to write it, which requests content only when the peer has room for it: a slow reader on
//! one side of the proxy slows the writer on the other. Frames that several streams send at the same time leave in one write, see
//! `batch`.

mod batch;
pub mod client;
pub(crate) mod huffman;
mod meter;
mod raw_target;
mod send_window;
pub mod server;
#[cfg(test)]
mod tests;
mod walk;

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bellwether_headers::Headers;
use bytes::Bytes;
use h2::{Reason, RecvStream, SendStream};
use http_body::{Body, Frame, SizeHint};

use super::BodyError;
use super::http1::head::declared_length;

/// Greatest bookkeeping cost of small DATA frames that are not read yet, where many clients share a connection. One slow stream must
/// not end it for all others, so this is the cost of many windows full of them.
const SHARED_SMALL_FRAMES: usize = 32 * 1024 * 1024;

/// Content of a message received on a stream.
#[derive(Debug)]
pub struct RecvBody {
    stream: RecvStream,
    /// Number of bytes handed out whose window has not been released.
    unreleased: usize,
    left: Option<u64>,
    data_done: bool,
    /// True if nothing is left to read. Kept here, because the crate takes a lock to tell, and only a read changes it.
    is_ended: bool,
}

impl RecvBody {
    /// Reads from `stream`; `headers` may announce the length.
    fn new(stream: RecvStream, headers: &Headers) -> Self {
        Self {
            is_ended: stream.is_end_stream(),
            stream,
            unreleased: 0,
            left: declared_length(headers),
            data_done: false,
        }
    }

    pub(super) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let frame = ready!(self.poll_stream(cx));
        self.is_ended =
            matches!(&frame, Some(Ok(frame)) if frame.is_trailers()) || self.stream.is_end_stream();
        Poll::Ready(frame)
    }

    #[inline]
    fn poll_stream(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        self.release();
        if !self.data_done {
            match self.stream.poll_data(cx) {
                Poll::Ready(Some(Ok(data))) => {
                    self.unreleased = data.len();
                    if let Some(left) = self.left.as_mut() {
                        *left = left.saturating_sub(data.len() as u64);
                    }
                    return Poll::Ready(Some(Ok(Frame::data(data))));
                }
                Poll::Ready(Some(Err(error))) => return Poll::Ready(self.failed(error)),
                Poll::Ready(None) => self.data_done = true,
                Poll::Pending => return Poll::Pending,
            }
        }
        match self.stream.poll_trailers(cx) {
            Poll::Ready(Ok(Some(trailers))) => Poll::Ready(Some(Ok(Frame::trailers(trailers)))),
            Poll::Ready(Ok(None)) => Poll::Ready(None),
            Poll::Ready(Err(error)) => Poll::Ready(self.failed(error)),
            Poll::Pending => Poll::Pending,
        }
    }

    fn failed(&self, error: h2::Error) -> Option<Result<Frame<Bytes>, BodyError>> {
        // A reset with NO_ERROR means that the message is complete only after END_STREAM (RFC 9113 §8.1), and then h2 reports no
        // error. Before that, only a length can tell, because some proxies reset with NO_ERROR after any failure.
        let complete = self.left == Some(0);
        if error.is_remote() && error.reason() == Some(Reason::NO_ERROR) && complete {
            return None;
        }
        Some(Err(error.into()))
    }

    fn release(&mut self) {
        let count = std::mem::take(&mut self.unreleased);
        if count > 0 {
            // Fails only when the stream is gone, and then there is no window to release.
            drop(self.stream.flow_control().release_capacity(count));
        }
    }

    pub(super) fn is_end_stream(&self) -> bool {
        self.is_ended
    }

    /// True if the peer has yet to send content.
    fn has_more(&self) -> bool {
        !self.data_done && self.left != Some(0) && !self.is_end_stream()
    }

    pub(super) fn size_hint(&self) -> SizeHint {
        if self.is_ended {
            return SizeHint::with_exact(0);
        }
        self.left.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

/// Reason why content could not be sent.
#[derive(Debug)]
enum PumpError {
    /// The content itself failed.
    Body(BodyError),
    /// The peer reset the stream.
    Reset,
    /// The connection failed.
    Connection,
}

impl From<h2::Error> for PumpError {
    /// Drops the error, because the receiving half of the stream reports it.
    fn from(_: h2::Error) -> Self {
        Self::Connection
    }
}

/// Greatest length of content that is read before the peer has room for it.
const LITTLE: u64 = 4 * 1024;
/// Number of pieces in a row after which small ones are joined, and the length up to which they are. The crate needs 300 bytes to
/// queue a frame, but limits only their content.
const BURST: u64 = 16;
const JOINED: usize = 4 * 1024;

/// Sends the content of a message, one chunk at a time, and only into an open window.
#[derive(Debug)]
struct SendPump<B> {
    stream: SendStream<Bytes>,
    body: B,
    /// Number of frames handed to the connection, to tell a slow peer from one that has stopped.
    sent: u64,
    /// True while the peer's window is full.
    shut: bool,
}

impl<B> SendPump<B> {
    fn new(stream: SendStream<Bytes>, body: B) -> Self {
        Self {
            stream,
            body,
            sent: 0,
            shut: false,
        }
    }
}

impl<B: Body<Data = Bytes, Error = BodyError> + Unpin> SendPump<B> {
    /// Ready when the peer accepts another byte.
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), PumpError>> {
        self.stream.reserve_capacity(1);
        while self.stream.capacity() == 0 {
            match ready!(self.stream.poll_capacity(cx)) {
                Some(Ok(_)) => {}
                Some(Err(error)) => return Poll::Ready(Err(error.into())),
                None => return Poll::Ready(Err(PumpError::Reset)),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Ready once everything has been handed to the connection.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), PumpError>> {
        let (joins_from, mut joined) = (self.sent + BURST, Vec::new());
        loop {
            // Short content is read whatever the window, because waiting for room costs more than holding it.
            let little = self.sent == 0 && self.body.size_hint().upper().is_some_and(|most| most <= LITTLE);
            self.shut = !little && joined.is_empty() && self.poll_room(cx)?.is_pending();
            if self.shut {
                return Poll::Pending;
            }
            let polled = Pin::new(&mut self.body).poll_frame(cx);
            if self.sent >= joins_from {
                if let Poll::Ready(Some(Ok(frame))) = &polled
                    && let Some(data) = frame.data_ref()
                    && joined.len() + data.len() <= JOINED
                    && !self.body.is_end_stream()
                {
                    joined.extend_from_slice(data);
                    continue;
                }
                if !joined.is_empty() {
                    self.stream.send_data(std::mem::take(&mut joined).into(), false)?;
                    self.sent += 1;
                }
            }
            let frame = match polled {
                Poll::Ready(frame) => frame,
                Poll::Pending => {
                    // Only this registers a waker for a reset while the content is awaited.
                    return self
                        .stream
                        .poll_reset(cx)
                        .map(|reason| Err(reason.map_or(PumpError::Connection, |_| PumpError::Reset)));
                }
            };
            match frame {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => {
                        let end = self.body.is_end_stream();
                        if data.is_empty() && !end {
                            continue;
                        }
                        self.stream.send_data(data, end)?;
                        self.sent += 1;
                        if end {
                            return Poll::Ready(Ok(()));
                        }
                    }
                    Err(frame) => {
                        if let Ok(trailers) = frame.into_trailers() {
                            self.stream.reserve_capacity(0);
                            self.stream.send_trailers(trailers)?;
                            return Poll::Ready(Ok(()));
                        }
                    }
                },
                Some(Err(error)) => return Poll::Ready(Err(PumpError::Body(error))),
                None => {
                    self.stream.send_data(Bytes::new(), true)?;
                    return Poll::Ready(Ok(()));
                }
            }
        }
    }
}

/// HTTP/2 stream used as a raw byte stream (RFC 8441).
#[derive(Debug)]
pub struct StreamTunnel {
    send: SendStream<Bytes>,
    recv: RecvStream,
    unreleased: usize,
    finished: bool,
}

impl StreamTunnel {
    fn new(send: SendStream<Bytes>, recv: RecvStream) -> Self {
        Self {
            send,
            recv,
            unreleased: 0,
            finished: false,
        }
    }

    pub(super) fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        let count = std::mem::take(&mut self.unreleased);
        if count > 0 {
            drop(self.recv.flow_control().release_capacity(count));
        }
        loop {
            match ready!(self.recv.poll_data(cx)) {
                Some(Ok(data)) if data.is_empty() => {}
                Some(Ok(data)) => {
                    self.unreleased = data.len();
                    return Poll::Ready(Ok(Some(data)));
                }
                Some(Err(error)) => return Poll::Ready(Err(io::Error::other(error))),
                None => return Poll::Ready(Ok(None)),
            }
        }
    }

    pub(super) fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.finished {
            return Poll::Ready(Ok(()));
        }
        self.send.reserve_capacity(1);
        while self.send.capacity() == 0 {
            match ready!(self.send.poll_capacity(cx)) {
                Some(Ok(_)) => {}
                Some(Err(error)) => return Poll::Ready(Err(io::Error::other(error))),
                None => return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
            }
        }
        Poll::Ready(Ok(()))
    }

    pub(super) fn start_write(&mut self, bytes: Bytes) -> io::Result<()> {
        self.send.send_data(bytes, false).map_err(io::Error::other)
    }

    pub(super) fn finish(&mut self) -> io::Result<()> {
        if self.finished {
            return Ok(());
        }
        self.finished = true;
        self.send.send_data(Bytes::new(), true).map_err(io::Error::other)
    }
}
