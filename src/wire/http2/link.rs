//! The stream between the h2 crate and its peer.
//!
//! It replaces the crate's windows of streams by those of `inflow`, and follows what the crate does not tell: the window for
//! sending, signs of life, padding, resets, the ends of streams, and the number of trailers. Frames are checked by the crate alone.
//!
//! Invariant: every task that polls the connection polls [`Link::poll_flush`] before it waits.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bellwether_net::Io;
use h2::Reason;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::batch::{Batch, Batched};
use super::hpack;
use super::inflow::Inflow;
use super::walk::{
    ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, FrameWalk, GOAWAY, HEADER, HEADERS, PADDED, RST_STREAM,
    SETTINGS, Step, WINDOW_UPDATE, without_reserved_bit,
};

/// RFC 9113 §6.9.2.
const INITIAL_WINDOW: u64 = 65_535;
const SETTINGS_INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
/// Number of DATA frames after which those that wait are compacted.
const COMPACT_AFTER: u32 = 512;
/// Bytes that the kernel holds unsent. What waits there delays every other stream.
const UNSENT: u32 = 16 * 1024;

/// The other end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Peer {
    Client,
    Server,
}

#[derive(Debug)]
pub(super) struct Link {
    pub(super) batch: Rc<Batch>,
    pub(super) inflow: Arc<Inflow>,
    sent: Cell<Sent>,
    received: RefCell<Received>,
}

/// State of a connection, as its frames show it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Progress {
    /// Number of reads; wraps.
    pub(super) heard: u32,
    /// True if a head or content was sent after the last one.
    pub(super) is_unanswered: bool,
    /// True if the first SETTINGS of the peer are in effect.
    pub(super) is_settled: bool,
    /// Bytes of content that the peer has allowed on the connection so far, and that were sent.
    pub(super) granted: u64,
    pub(super) sent: u64,
    /// Number of streams that this side has reset; wraps.
    pub(super) resets: u32,
}

#[derive(Debug, Default, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
struct Sent {
    frames: FrameWalk,
    /// True between the frames of a header block, where no other may come.
    is_in_block: bool,
    is_unanswered: bool,
    is_settled: bool,
    has_said_goaway: bool,
    resets: u32,
    content: u64,
}

/// Streams on which the peer can still send. Only they get grants: Tomcat ends the connection for one on a closed stream
/// (RFC 9113 §5.1). A frame may be recorded twice, and before it is written.
#[derive(Debug, Default)]
struct OpenStreams {
    ascending: VecDeque<u32>,
    /// No stream up to this one can begin any more.
    last: u32,
}

impl OpenStreams {
    fn begin(&mut self, stream: u32) {
        if stream > self.last {
            self.last = stream;
            self.ascending.push_back(stream);
        }
    }

    fn end(&mut self, stream: u32) {
        if self.ascending.front() == Some(&stream) {
            self.ascending.pop_front();
        } else if let Ok(at) = self.ascending.binary_search(&stream) {
            self.ascending.remove(at);
        }
    }
}

#[derive(Debug)]
struct Received {
    peer: Peer,
    frames: FrameWalk,
    payload: Payload,
    reads: u32,
    granted: u64,
    last_opened: u32,
    open: OpenStreams,
    goaway: Option<Reason>,
    data_frames: u32,
    has_yielded: bool,
}

/// Use of the payload that is arriving.
#[derive(Debug)]
enum Payload {
    Ignored,
    /// The part of an increment of the connection's window that has arrived.
    Increment(u32),
    /// The part of the last stream and the error code that has arrived.
    Goaway {
        start: [u8; 8],
        filled: u8,
    },
    /// Its first byte is the length of its padding.
    Padded {
        stream: u32,
    },
    Trailers(Box<Trailers>),
}

/// A header block that the crate may cut. The crate limits its length.
#[derive(Debug)]
struct Trailers {
    stream: u32,
    /// Of the present frame.
    flags: u8,
    payload: Vec<u8>,
    block: Vec<u8>,
}

impl Link {
    pub(super) fn new(io: Io, peer: Peer, inflow: Arc<Inflow>) -> Rc<Self> {
        io.limit_unsent(UNSENT);
        let (sent, received) = match peer {
            Peer::Client => (FrameWalk::default(), FrameWalk::of_client()),
            Peer::Server => (FrameWalk::of_client(), FrameWalk::default()),
        };
        Rc::new(Self {
            batch: Batch::new(io),
            inflow,
            sent: Cell::new(Sent {
                frames: sent,
                ..Sent::default()
            }),
            received: RefCell::new(Received {
                peer,
                frames: received,
                payload: Payload::Ignored,
                reads: 0,
                granted: INITIAL_WINDOW,
                last_opened: 0,
                open: OpenStreams::default(),
                goaway: None,
                data_frames: 0,
                has_yielded: false,
            }),
        })
    }

    /// Handle for the crate.
    pub(super) fn io(self: &Rc<Self>) -> Linked {
        Linked {
            io: Batched(Rc::clone(&self.batch)),
            link: Rc::clone(self),
        }
    }

    pub(super) fn progress(&self) -> Progress {
        let (sent, received) = (self.sent.get(), self.received.borrow());
        Progress {
            heard: received.reads,
            is_unanswered: sent.is_unanswered,
            is_settled: sent.is_settled,
            granted: received.granted,
            sent: sent.content,
            resets: sent.resets,
        }
    }

    /// True after a GOAWAY with ENHANCE_YOUR_CALM. The crate forgets the code if the socket then fails, as it does under uploads.
    pub(super) fn is_taken_for_flood(&self) -> bool {
        self.received.borrow().goaway == Some(Reason::ENHANCE_YOUR_CALM)
    }

    /// Like [`Batch::poll_flush`], with the windows that were granted meanwhile.
    pub(super) fn poll_flush(&self, cx: &mut Context<'_>) -> Poll<bool> {
        self.put_grants();
        while ready!(self.batch.poll_flush(cx)) {
            if !self.put_grants() {
                return Poll::Ready(true);
            }
        }
        Poll::Ready(false)
    }

    /// Returns true if there were grants, and a place for them.
    #[inline]
    fn put_grants(&self) -> bool {
        self.inflow.has_grants() && self.put_window_updates()
    }

    #[cold]
    fn put_window_updates(&self) -> bool {
        let sent = self.sent.get();
        if !sent.frames.is_between_frames() || sent.is_in_block || !self.batch.has_room() {
            return false;
        }
        let open = &self.received.borrow().open.ascending;
        let grants = self.inflow.take_grants().into_iter();
        for (stream, increment) in grants.filter(|(stream, _)| open.binary_search(stream).is_ok()) {
            self.batch.put(&[0, 0, 4, WINDOW_UPDATE, 0]);
            self.batch.put(&stream.to_be_bytes());
            self.batch.put(&increment.to_be_bytes());
        }
        true
    }

    /// Replaces the frame about the crate's windows with which `bytes` begin, and returns its length.
    #[cold]
    fn replace(&self, mut bytes: &[u8]) -> io::Result<usize> {
        let all = bytes;
        let (kind, frame) = match FrameWalk::default().next(&mut bytes) {
            Some(Step::Header { length, kind, .. }) if length as usize <= bytes.len() => {
                (kind, &all[..HEADER + length as usize])
            }
            _ => return Err(io::Error::other("h2 has written a part of a control frame")),
        };
        if kind == SETTINGS {
            let mut changed = frame.to_vec();
            for setting in changed[HEADER..].as_chunks_mut::<6>().0 {
                if setting.starts_with(&SETTINGS_INITIAL_WINDOW_SIZE) {
                    setting[2..].copy_from_slice(&self.inflow.first.to_be_bytes());
                }
            }
            self.batch.put(&changed);
        }
        Ok(frame.len())
    }
}

impl Sent {
    /// Follows the bytes up to the first frame about the crate's windows of streams, and returns their number.
    fn walk(&mut self, bytes: &[u8], received: &mut Received) -> usize {
        let mut rest = bytes;
        while let Some(step) = self.frames.next(&mut rest) {
            let Step::Header {
                length,
                kind,
                flags,
                stream,
            } = step
            else {
                continue;
            };
            match kind {
                DATA => {
                    self.content += u64::from(length);
                    self.is_unanswered = true;
                }
                HEADERS | CONTINUATION => {
                    self.is_in_block = flags & END_HEADERS == 0;
                    self.is_unanswered = true;
                    if received.peer == Peer::Server {
                        received.open.begin(stream);
                    }
                }
                RST_STREAM => {
                    self.resets = self.resets.wrapping_add(1);
                    received.open.end(stream);
                }
                // After its second one the crate ignores new streams, so nothing would end them.
                GOAWAY if self.has_said_goaway => received.open.last = u32::MAX,
                GOAWAY => self.has_said_goaway = true,
                SETTINGS if flags & ACK != 0 => self.is_settled = true,
                WINDOW_UPDATE if stream == 0 => {}
                SETTINGS | WINDOW_UPDATE => {
                    self.frames = FrameWalk::default();
                    return (bytes.len() - rest.len()).saturating_sub(HEADER);
                }
                _ => {}
            }
        }
        bytes.len()
    }
}

impl Received {
    fn walk(&mut self, mut bytes: &[u8], inflow: &Inflow) {
        self.reads = self.reads.wrapping_add(1);
        while let Some(step) = self.frames.next(&mut bytes) {
            let piece = match step {
                Step::Header {
                    kind, flags, stream, ..
                } => {
                    self.begin(kind, flags, stream, inflow);
                    &[]
                }
                Step::Payload(piece) => piece,
            };
            if !matches!(self.payload, Payload::Ignored) {
                self.take(piece, inflow);
            }
        }
    }

    fn begin(&mut self, kind: u8, flags: u8, stream: u32, inflow: &Inflow) {
        match kind {
            DATA | HEADERS if flags & END_STREAM != 0 => self.open.end(stream),
            RST_STREAM => self.open.end(stream),
            HEADERS if self.peer == Peer::Client => self.open.begin(stream),
            _ => {}
        }
        match (kind, &mut self.payload) {
            (_, Payload::Trailers(trailers)) => trailers.flags = flags & END_HEADERS,
            (DATA, _) => {
                self.data_frames += 1;
                if flags & (PADDED | END_STREAM) == PADDED {
                    self.payload = Payload::Padded { stream };
                }
            }
            (HEADERS, _) => {
                let may_be_cut = match self.peer {
                    Peer::Client => stream <= self.last_opened,
                    // Where the crate's limit cuts a single frame, the rest exceeds that of `Inflow`.
                    Peer::Server => flags & (END_STREAM | END_HEADERS) == END_STREAM,
                };
                self.last_opened = self.last_opened.max(stream);
                if may_be_cut {
                    self.payload = Payload::Trailers(Box::new(Trailers {
                        stream,
                        flags,
                        payload: Vec::new(),
                        block: Vec::new(),
                    }));
                }
            }
            (WINDOW_UPDATE, _) if stream == 0 => self.payload = Payload::Increment(0),
            (GOAWAY, _) => {
                self.payload = Payload::Goaway {
                    start: [0; 8],
                    filled: 0,
                }
            }
            (SETTINGS, _) if flags & ACK != 0 => inflow.settings_acknowledged(),
            _ => {}
        }
    }

    #[cold]
    fn take(&mut self, piece: &[u8], inflow: &Inflow) {
        let is_last = self.frames.has_frame_ended();
        match &mut self.payload {
            Payload::Ignored => {}
            Payload::Increment(increment) => {
                *increment = piece
                    .iter()
                    .fold(*increment, |number, byte| number << 8 | u32::from(*byte));
                if !is_last {
                    return;
                }
                self.granted = self
                    .granted
                    .saturating_add(without_reserved_bit(*increment).into());
            }
            Payload::Goaway { start, filled } => {
                for (place, byte) in start.iter_mut().skip((*filled).into()).zip(piece) {
                    *place = *byte;
                    *filled += 1;
                }
                if !is_last {
                    return;
                }
                let [_, _, _, _, code @ ..] = *start;
                self.goaway = Some(u32::from_be_bytes(code).into());
            }
            // Padding takes window, but no reader sees it.
            Payload::Padded { stream } => match piece.first() {
                Some(length) => inflow.grant(*stream, 1 + u32::from(*length)),
                None => return,
            },
            Payload::Trailers(trailers) => {
                trailers.payload.extend_from_slice(piece);
                if !is_last {
                    return;
                }
                let payload = std::mem::take(&mut trailers.payload);
                let fragment = hpack::fragment(&payload, trailers.flags).unwrap_or_default();
                trailers.block.extend_from_slice(&payload[fragment]);
                if trailers.flags & END_HEADERS == 0 {
                    return;
                }
                inflow.expect_trailers(trailers.stream, hpack::fields(&trailers.block, 0).count());
            }
        }
        self.payload = Payload::Ignored;
    }
}

/// Handle of a [`Link`] for the h2 crate.
#[derive(Debug)]
pub(super) struct Linked {
    io: Batched,
    link: Rc<Link>,
}

impl AsyncRead for Linked {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { io, link } = self.get_mut();
        let received = &mut *link.received.borrow_mut();
        if received.data_frames >= COMPACT_AFTER {
            // New streams get their inboxes first, and readers what they can take.
            received.has_yielded = !received.has_yielded;
            if received.has_yielded {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            received.data_frames = 0;
            link.inflow.compact();
        }
        let before = buf.filled().len();
        ready!(Pin::new(io).poll_read(cx, buf))?;
        link.sent.update(|sent| Sent {
            is_unanswered: false,
            ..sent
        });
        received.walk(&buf.filled()[before..], &link.inflow);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Linked {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let Self { io, link } = self.get_mut();
        link.put_grants();
        let mut sent = link.sent.get();
        let received = &mut *link.received.borrow_mut();
        let unchanged = sent.walk(buf, received);
        if unchanged == 0 && !buf.is_empty() {
            return Poll::Ready(link.replace(buf));
        }
        let count = ready!(Pin::new(io).poll_write(cx, &buf[..unchanged]))?;
        if count < unchanged {
            sent = link.sent.get();
            sent.walk(&buf[..count], received);
        }
        link.sent.set(sent);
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
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::super::tests::frame;
    use super::*;

    fn update(stream: u32, increment: u32) -> Vec<u8> {
        frame(WINDOW_UPDATE, 0, stream, &increment.to_be_bytes())
    }

    fn link(peer: Peer, room: usize) -> (Rc<Link>, tokio::io::DuplexStream) {
        let (near, far) = tokio::io::duplex(room);
        (
            Link::new(Io::boxed(near), peer, Inflow::new(7, 100, Arc::default())),
            far,
        )
    }

    #[test]
    fn windows_do_not_depend_on_how_the_bytes_are_cut() {
        let received = [
            frame(SETTINGS, 0, 0, b""),
            update(0, 1_000_000),
            update(1, 7),
            frame(DATA, 0, 1, &update(0, 9)),
            frame(DATA, PADDED, 3, b"\x02content\0\0"),
            update(1 << 31, (1 << 31) + 20),
            frame(GOAWAY, 0, 0, b"\0\0\0\x03\0\0\0\x0bwhy"),
        ]
        .concat();
        for size in 1..=received.len() {
            let (link, _far) = link(Peer::Server, 1);
            for piece in received.chunks(size) {
                link.received.borrow_mut().walk(piece, &link.inflow);
            }
            assert_eq!(link.progress().granted, INITIAL_WINDOW + 1_000_020, "{size}");
            assert_eq!(link.inflow.take_grants(), [(3, 3)].into(), "{size}");
            assert!(link.is_taken_for_flood(), "{size}");
        }
    }

    #[tokio::test]
    async fn grants_replace_the_windows_of_the_crate_and_split_neither_frame_nor_block() {
        let settings = |window| frame(SETTINGS, 0, 0, &[0, 3, 0, 0, 0, 9, 0, 4, 0, 0, 0, window]);
        let (head, more) = (
            frame(HEADERS, 0, 1, &[1; 9000]),
            frame(CONTINUATION, END_HEADERS, 1, &[2; 9000]),
        );
        let content = [frame(DATA, 0, 1, &update(1, 1).repeat(900)), update(0, 5)].concat();
        for room in [1, 5, 4000, 100_000] {
            let (link, mut far) = link(Peer::Client, room);
            let (mut io, mut seen) = (link.io(), Vec::new());
            let write = async {
                io.write_all(&[&settings(200), &head[..]].concat()).await.unwrap();
                link.received.borrow_mut().open.begin(3);
                link.inflow.grant(3, 40);
                // Not open.
                link.inflow.grant(5, 40);
                io.write_all(&more).await.unwrap();
                io.write_all(&[&content[..], &update(1, 99), &content].concat())
                    .await
                    .unwrap();
                io.shutdown().await.unwrap();
            };
            tokio::join!(write, far.read_to_end(&mut seen)).1.unwrap();
            let expected = [&settings(7), &head[..], &more, &update(3, 40), &content, &content].concat();
            assert!(seen == expected, "{room}");
            assert_eq!(link.progress().sent, 2 * 900 * 13);
        }
    }
}
