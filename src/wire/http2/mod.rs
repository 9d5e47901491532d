//! HTTP/2 (RFC 9113), directly on the h2 crate.
//!
//! [`server`] accepts the streams of one client connection and runs each as a task of the same worker; [`client`] sends exchanges
//! over a shared connection. Both sides use [`RecvBody`] to read content, which releases flow-control window only when the next
//! frame is requested, and `SendPump` to write it, which requests a piece only when the last one has had room: a slow reader on
//! one side of the proxy slows the writer on the other. Frames that several streams send at the same time leave in one write, see
//! `batch`.

mod batch;
pub mod client;
mod driver;
mod hpack;
pub(crate) mod huffman;
mod inflow;
mod link;
mod liveness;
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

use bytes::{Bytes, BytesMut};
use h2::SendStream;
use http_body::Body;

use super::BodyError;
pub(crate) use inflow::RecvBody;

/// RFC 9113 §6.9.1.
const LARGEST_WINDOW: u32 = (1 << 31) - 1;
/// The crate's limit on small DATA frames, where many clients share a connection. It keeps counting those that were under way
/// when their stream was reset, so any limit would end the connection one day. `inflow` bounds their memory.
const SHARED_SMALL_FRAMES: usize = usize::MAX / 2;

/// Size of a header list, as HPACK counts it (RFC 9113 §6.5.2).
fn list_size(fields: &http::HeaderMap) -> usize {
    fields
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + 32)
        .sum()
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

/// Greatest length of content that is queued before the peer has room for it.
const LITTLE: usize = 4 * 1024;
/// Usual greatest length of a frame.
const FRAME: usize = 16 * 1024;
/// Length below which Tomcat counts frames as an attack.
const TINY: usize = 1024;
/// Length up to which small pieces are joined. The crate needs 300 bytes to queue a frame, but limits only their content.
const JOINED: usize = 4 * 1024;
/// Room that a stream with content asks for: more than HTTP/2's default window, and no more than the crate's buffer takes.
const WIDE: usize = 64 * 1024;

/// Sending half of a stream, with the one piece that waits for the peer's window.
///
/// The crate makes a frame of each bit of window that a stream gets, and joins no pieces. Servers give window back as they got it,
/// so a narrow one would crumble. Hence a stream takes all of it in its turn, and cuts its pieces itself.
#[derive(Debug)]
struct Outflow {
    stream: SendStream<Bytes>,
    held: Bytes,
    has_reserved: bool,
    /// Number of pieces handed to the connection, to tell a slow peer from one that has stopped.
    sent: u64,
}

impl Outflow {
    const fn new(stream: SendStream<Bytes>) -> Self {
        Self {
            stream,
            held: Bytes::new(),
            has_reserved: false,
            sent: 0,
        }
    }

    /// Ready as soon as there is any room: a peer may grant no more before it has got that.
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, PumpError>> {
        self.has_reserved = true;
        self.stream.reserve_capacity(WIDE);
        loop {
            if let room @ 1.. = self.stream.capacity() {
                return Poll::Ready(Ok(room));
            }
            ready!(self.stream.poll_capacity(cx)).ok_or(PumpError::Reset)??;
        }
    }

    /// Sends up to `room` bytes; fewer if their last frame would be tiny.
    fn send(&mut self, room: usize) -> Result<(), h2::Error> {
        let mut length = room.min(self.held.len());
        if length > FRAME && (1..TINY).contains(&(length % FRAME)) {
            length = FRAME / 2;
        }
        let part = match length < self.held.len() {
            true => self.held.split_to(length),
            false => std::mem::take(&mut self.held),
        };
        self.sent += 1;
        self.stream.send_data(part, false)
    }

    /// Sends what is held, for which there is room.
    fn flush(&mut self) -> Result<(), h2::Error> {
        while !self.held.is_empty() {
            self.send(usize::MAX)?;
        }
        Ok(())
    }

    /// Flushes, and leaves the rest of the room to other streams.
    fn end_turn(&mut self) -> Result<(), h2::Error> {
        self.flush()?;
        if std::mem::take(&mut self.has_reserved) {
            self.stream.reserve_capacity(0);
        }
        Ok(())
    }

    /// Ends the stream with what is held.
    fn finish(&mut self) -> Result<(), h2::Error> {
        self.stream.send_data(std::mem::take(&mut self.held), true)
    }

    fn push(&mut self, piece: Bytes) {
        if self.held.is_empty() {
            self.held = piece;
        } else {
            let mut joined = BytesMut::from(std::mem::take(&mut self.held));
            joined.extend_from_slice(&piece);
            self.held = joined.freeze();
        }
    }
}

/// Sends the content of a message. It reads a piece when there is room for all before it.
#[derive(Debug)]
struct SendPump<B> {
    out: Outflow,
    body: B,
    has_read_all: bool,
    /// True while content waits for the peer's window.
    shut: bool,
}

impl<B> SendPump<B> {
    fn new(stream: SendStream<Bytes>, body: B) -> Self {
        Self {
            out: Outflow::new(stream),
            body,
            has_read_all: false,
            shut: false,
        }
    }
}

impl<B: Body<Data = Bytes, Error = BodyError> + Unpin> SendPump<B> {
    /// Ready once everything has been handed to the connection.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), PumpError>> {
        let out = &mut self.out;
        // A wide window does not crumble, so nothing large is copied for it.
        let mut is_wide = false;
        loop {
            while let length @ 1.. = out.held.len() {
                let room = out.poll_room(cx)?;
                self.shut = room.is_pending();
                let room = ready!(room);
                if self.has_read_all {
                    return Poll::Ready(Ok(out.finish()?));
                }
                is_wide |= room >= WIDE;
                if is_wide && room < length.min(WIDE) {
                    // The crate's buffer is full. Letting it drain is cheaper than a further frame.
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
                if length < room && (length < TINY || (room - length < TINY && !is_wide)) {
                    // This frame or the next would be tiny, unless more content is ready.
                    break;
                }
                out.send(room)?;
            }
            let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else {
                out.end_turn()?;
                // Only this registers a waker for a reset while the content is awaited.
                ready!(out.stream.poll_reset(cx))?;
                return Poll::Ready(Err(PumpError::Reset));
            };
            match frame {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => {
                        if is_wide && data.len() > JOINED {
                            out.flush()?;
                        }
                        self.has_read_all = self.body.is_end_stream();
                        // For short content, asking for room costs more than queueing it.
                        let needs_room = data.len() > if out.sent == 0 { LITTLE } else { 0 };
                        out.push(data);
                        if self.has_read_all && !needs_room {
                            return Poll::Ready(Ok(out.finish()?));
                        }
                    }
                    Err(frame) => {
                        if let Ok(trailers) = frame.into_trailers() {
                            out.end_turn()?;
                            return Poll::Ready(Ok(out.stream.send_trailers(trailers)?));
                        }
                    }
                },
                Some(Err(error)) => {
                    out.end_turn()?;
                    return Poll::Ready(Err(PumpError::Body(error)));
                }
                None => return Poll::Ready(Ok(out.finish()?)),
            }
        }
    }
}

/// HTTP/2 stream used as a raw byte stream (RFC 8441).
#[derive(Debug)]
pub struct StreamTunnel {
    out: Outflow,
    recv: RecvBody,
    finished: bool,
    /// Counts the stream at the connection to an endpoint.
    _place: Option<client::StreamPlace>,
}

impl StreamTunnel {
    fn new(send: SendStream<Bytes>, recv: RecvBody, place: Option<client::StreamPlace>) -> Self {
        Self {
            out: Outflow::new(send),
            recv,
            finished: false,
            _place: place,
        }
    }

    pub(super) fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        loop {
            match ready!(self.recv.poll_frame(cx)) {
                Some(Ok(frame)) if frame.data_ref().is_some_and(Bytes::is_empty) => {}
                Some(Ok(frame)) => return Poll::Ready(Ok(frame.into_data().ok())),
                Some(Err(error)) => return Poll::Ready(Err(io::Error::other(error))),
                None => return Poll::Ready(Ok(None)),
            }
        }
    }

    pub(super) fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.finished {
            return Poll::Ready(Ok(()));
        }
        while !self.out.held.is_empty() {
            let room = ready!(self.out.poll_room(cx)).or(Err(io::ErrorKind::BrokenPipe))?;
            self.out.send(room).map_err(io::Error::other)?;
        }
        self.out.end_turn().map_err(io::Error::other)?;
        if self.out.stream.poll_reset(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        Poll::Ready(Ok(()))
    }

    pub(super) fn start_write(&mut self, bytes: Bytes) {
        self.out.push(bytes);
    }

    pub(super) fn finish(&mut self) -> io::Result<()> {
        if self.finished {
            return Ok(());
        }
        self.finished = true;
        self.out.finish().map_err(io::Error::other)
    }
}
