//! The window that an endpoint grants for all uploads of a connection (RFC 9113 §6.9), which the h2 crate does not tell.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bellwether_core::Moment;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;

use super::walk::{FrameWalk, Step, without_reserved_bit};

const INITIAL: u32 = 65_535;
const DATA: u8 = 0;
const WINDOW_UPDATE: u8 = 8;
/// Window below which it counts as full: one frame.
const LEAST: u32 = 16 * 1024;

#[derive(Debug)]
pub(super) struct SendWindow {
    /// Bytes of content that may be sent.
    bytes: Cell<u32>,
    /// First time since it last grew at which somebody found it full.
    found_full: Cell<Option<Moment>>,
    /// Notified when it grows after that.
    pub(super) grown: Notify,
}

impl SendWindow {
    pub(super) fn is_full(&self) -> bool {
        self.bytes.get() < LEAST
    }

    /// Records that it was found full, and returns since when.
    pub(super) fn full_since(&self, now: Moment) -> Moment {
        let since = self.found_full.get().unwrap_or(now);
        self.found_full.set(Some(since));
        since
    }

    fn grow(&self, increment: u32) {
        self.bytes.update(|bytes| bytes.saturating_add(increment));
        if self.found_full.take().is_some() {
            self.grown.notify_waiters();
        }
    }
}

/// Stream to an endpoint that follows the window by the frames that pass.
#[derive(Debug)]
pub(super) struct WindowWatch<I> {
    io: I,
    pub(super) window: Rc<SendWindow>,
    sent: FrameWalk,
    received: FrameWalk,
    /// The part of an increment that has arrived.
    increment: Option<u32>,
}

impl<I> WindowWatch<I> {
    pub(super) fn new(io: I) -> Self {
        Self {
            io,
            window: Rc::new(SendWindow {
                bytes: Cell::new(INITIAL),
                found_full: Cell::new(None),
                grown: Notify::new(),
            }),
            sent: FrameWalk::of_client(),
            received: FrameWalk::default(),
            increment: None,
        }
    }

    fn count_sent(&mut self, mut bytes: &[u8]) {
        while let Some(step) = self.sent.next(&mut bytes) {
            if let Step::Header {
                kind: DATA, length, ..
            } = step
            {
                self.window.bytes.update(|window| window.saturating_sub(length));
            }
        }
    }

    fn count_received(&mut self, mut bytes: &[u8]) {
        while let Some(step) = self.received.next(&mut bytes) {
            match (step, &mut self.increment) {
                (Step::Header { kind, stream, .. }, increment) => {
                    *increment = (kind == WINDOW_UPDATE && stream == 0).then_some(0);
                }
                (Step::Payload(piece), Some(increment)) => {
                    *increment = piece
                        .iter()
                        .fold(*increment, |number, byte| number << 8 | u32::from(*byte));
                    if self.received.has_frame_ended() {
                        self.window.grow(without_reserved_bit(*increment));
                    }
                }
                (Step::Payload(_), None) => {}
            }
        }
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for WindowWatch<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(cx, buf))?;
        self.count_received(&buf.filled()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for WindowWatch<I> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let count = ready!(Pin::new(&mut self.io).poll_write(cx, buf))?;
        self.count_sent(&buf[..count]);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        let length = (payload.len() as u32).to_be_bytes();
        [&length[1..], &[kind, 0], &stream.to_be_bytes(), payload].concat()
    }

    #[test]
    fn the_window_does_not_depend_on_how_the_bytes_are_cut() {
        let update = |stream, increment: u32| frame(WINDOW_UPDATE, stream, &increment.to_be_bytes());
        let sent = [
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
            update(0, 5),
            frame(1, 1, b"head"),
            frame(DATA, 1, &[0; 300]),
            frame(DATA, 1, b""),
            frame(DATA, 3, b"x"),
        ]
        .concat();
        let received = [
            frame(4, 0, b""),
            update(0, 1_000_000),
            update(1, 7),
            frame(DATA, 1, &update(0, 9)),
            update(1 << 31, (1 << 31) + 20),
        ]
        .concat();
        for size in 1..=sent.len() {
            let mut watch = WindowWatch::new(());
            sent.chunks(size).for_each(|piece| watch.count_sent(piece));
            received
                .chunks(size)
                .for_each(|piece| watch.count_received(piece));
            assert_eq!(watch.window.bytes.get(), INITIAL - 301 + 1_000_020, "{size}");
        }
    }
}
