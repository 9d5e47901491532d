//! Content that has arrived on a connection and is not passed on yet, with the windows of its streams.
//!
//! The h2 crate has one window size for all streams, so a size that suits a distant download would be taken by every paused one.
//! It is therefore told that windows are [`UNBOUNDED`], and the real ones are granted here; `link` puts them on the wire.
//!
//! The crate also spends 300 bytes on each frame that waits. [`Inflow::compact`] takes such frames out and keeps only their bytes.
//!
//! The locks are contended only where workers share a connection. That of the inboxes is taken before the crate's own.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bellwether_core::Moment;
use bellwether_core::flow::ReceiveWindow;
use bellwether_core::shed::Overload;
use bellwether_headers::Headers;
use bellwether_net::clock::Clock;
use bytes::{Bytes, BytesMut};
use h2::{Reason, RecvStream};
use http::HeaderMap;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use slab::Slab;

use super::JOINED;
use crate::BodyError;
use crate::http1::head::declared_length;

/// The crate's window for a stream. It renews that late, so a real one can have a quarter of it.
pub(super) const UNBOUNDED: u32 = 1 << 30;
/// Number of streams whose count of trailers is kept. Those that nobody reads any more are the oldest.
const COUNTED_TRAILERS: usize = 1024;

/// Receiving side of a connection.
// Ordering: Relaxed; the task of the connection reads the flags after it was woken.
#[derive(Debug)]
pub(super) struct Inflow {
    /// First window of each stream.
    pub(super) first: u32,
    /// Greatest size of trailers.
    max_trailers: usize,
    overload: Arc<Overload>,
    clock: Clock,
    opened: Moment,
    round_trip: OnceLock<Duration>,
    task: OnceLock<Waker>,
    inboxes: Mutex<Inboxes>,
    /// Increments of windows that the peer has not been told, by stream.
    grants: Mutex<BTreeMap<u32, u32>>,
    has_grants: AtomicBool,
    growth: AtomicU64,
}

#[derive(Debug, Default)]
struct Inboxes {
    open: Slab<Inbox>,
    /// Number of trailers that were sent, by stream. The crate silently drops those beyond its limit.
    trailers: BTreeMap<u32, usize>,
}

#[derive(Debug)]
struct Inbox {
    /// None after the peer has sent more than its window.
    stream: Option<RecvStream>,
    window: ReceiveWindow,
    /// Content that was taken out of the crate.
    pieces: VecDeque<Bytes>,
    /// Bytes that the reader got last. They count as passed on when it asks for more.
    handed_out: usize,
}

impl Inflow {
    /// To be called just before the first SETTINGS are sent.
    pub(super) fn new(first: u32, max_trailers: u32, overload: Arc<Overload>) -> Arc<Self> {
        let clock = Clock::start();
        Arc::new(Self {
            first,
            max_trailers: max_trailers as usize,
            overload,
            opened: clock.now(),
            clock,
            round_trip: OnceLock::new(),
            task: OnceLock::new(),
            inboxes: Mutex::default(),
            grants: Mutex::default(),
            has_grants: AtomicBool::new(false),
            growth: AtomicU64::new(0),
        })
    }

    /// Has the calling task woken whenever there are grants.
    pub(super) async fn attach(&self) {
        _ = self.task.set(crate::streams::own_waker().await);
    }

    /// Measures the distance by the first acknowledgement. Unlike TCP's figure, it includes relays on the way.
    pub(super) fn settings_acknowledged(&self) {
        self.round_trip
            .get_or_init(|| self.clock.now().since(self.opened));
    }

    /// Bytes by which the windows of all streams have grown.
    pub(super) fn growth(&self) -> u32 {
        u32::try_from(self.growth.load(Ordering::Relaxed)).unwrap_or(u32::MAX)
    }

    /// Lets the peer send more on a stream.
    pub(super) fn grant(&self, stream: u32, increment: u32) {
        let mut grants = self.grants.lock();
        let sum = grants.entry(stream).or_default();
        *sum = sum.saturating_add(increment);
        if !self.has_grants.swap(true, Ordering::Relaxed) {
            self.wake();
        }
    }

    /// Wakes the task of the connection.
    pub(super) fn wake(&self) {
        if let Some(task) = self.task.get() {
            task.wake_by_ref();
        }
    }

    pub(super) fn has_grants(&self) -> bool {
        self.has_grants.load(Ordering::Relaxed)
    }

    pub(super) fn take_grants(&self) -> BTreeMap<u32, u32> {
        let mut grants = self.grants.lock();
        self.has_grants.store(false, Ordering::Relaxed);
        std::mem::take(&mut grants)
    }

    /// Records the number of trailers that the peer has sent on a stream.
    pub(super) fn expect_trailers(&self, stream: u32, count: usize) {
        let trailers = &mut self.inboxes.lock().trailers;
        if trailers.len() >= COUNTED_TRAILERS {
            trailers.pop_first();
        }
        trailers.insert(stream, count);
    }

    /// Takes all frames that wait out of the crate, and ends the streams that exceed their windows.
    pub(super) fn compact(&self) {
        for (_, inbox) in &mut self.inboxes.lock().open {
            inbox.compact();
        }
    }

    #[cold]
    fn renew(&self, window: &mut ReceiveWindow, stream: u32) {
        let (before, round_trip) = (window.growth(), self.round_trip.get().copied());
        let increment = window.renew(self.clock.now(), round_trip.unwrap_or_default(), &self.overload);
        let change = u64::from(window.growth()).wrapping_sub(before.into());
        self.growth.fetch_add(change, Ordering::Relaxed);
        if increment > 0 {
            self.grant(stream, increment);
        }
    }
}

impl Inbox {
    fn compact(&mut self) {
        let Some(stream) = &mut self.stream else { return };
        let unreleased = stream.flow_control().used_capacity();
        if unreleased > self.window.size() as usize {
            (self.stream, self.pieces) = (None, VecDeque::new());
            return;
        }
        let mut taken = self.handed_out + self.pieces.iter().map(Bytes::len).sum::<usize>();
        // Asking for more than there is would replace the waker of the reader.
        while taken < unreleased
            && let Poll::Ready(Some(Ok(mut piece))) =
                stream.poll_data(&mut Context::from_waker(Waker::noop()))
        {
            taken += piece.len();
            if piece.len() < JOINED {
                let last = self.pieces.back().is_some_and(|last| last.len() < JOINED);
                let last = last.then(|| self.pieces.pop_back()).flatten();
                let mut joined = last.map(BytesMut::from).unwrap_or_default();
                joined.extend_from_slice(&piece);
                piece = joined.freeze();
            }
            self.pieces.push_back(piece);
        }
    }
}

/// Content of a message received on a stream.
#[derive(Debug)]
pub(crate) struct RecvBody {
    inflow: Arc<Inflow>,
    /// Of the inbox; none after the end.
    key: Option<usize>,
    pub(super) left: Option<u64>,
    data_done: bool,
    /// True if nothing is left to read. Kept here, because the crate takes a lock to tell, and only a read changes it.
    is_ended: bool,
    /// Code with which the peer has reset the stream.
    pub(super) reset: Option<Reason>,
}

impl RecvBody {
    /// Reads from a `stream` that has not ended; `headers` may announce the length.
    pub(super) fn new(stream: RecvStream, headers: &Headers, inflow: &Arc<Inflow>) -> Self {
        let key = inflow.inboxes.lock().open.insert(Inbox {
            stream: Some(stream),
            window: ReceiveWindow::new(inflow.first, UNBOUNDED / 4),
            pieces: VecDeque::new(),
            handed_out: 0,
        });
        Self {
            inflow: Arc::clone(inflow),
            key: Some(key),
            left: declared_length(headers),
            data_done: false,
            is_ended: false,
            reset: None,
        }
    }

    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Some(key) = self.key else {
            return Poll::Ready(None);
        };
        let polled = self.poll_inbox(key, cx);
        if self.is_ended {
            self.close();
        }
        polled
    }

    fn poll_inbox(
        &mut self,
        key: usize,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let mut inboxes = self.inflow.inboxes.lock();
        let Inboxes {
            open,
            trailers: counts,
        } = &mut *inboxes;
        let inbox = &mut open[key];
        let Some(stream) = &mut inbox.stream else {
            return Poll::Ready(Some(Err(BodyError::Malformed("window_exceeded"))));
        };
        if let count @ 1.. = std::mem::take(&mut inbox.handed_out) {
            // For the window of the connection. Fails only when the stream is gone.
            drop(stream.flow_control().release_capacity(count));
            if inbox.window.read(count) {
                self.inflow.renew(&mut inbox.window, stream.stream_id().as_u32());
            }
        }
        let data = match inbox.pieces.pop_front() {
            Some(piece) => Some(Ok(piece)),
            None if self.data_done => None,
            None => ready!(stream.poll_data(cx)),
        };
        let end = match data {
            Some(Ok(data)) => {
                inbox.handed_out = data.len();
                self.left = self.left.map(|left| left.saturating_sub(data.len() as u64));
                self.is_ended = inbox.pieces.is_empty() && stream.is_end_stream();
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            Some(Err(error)) => Err(error),
            None => {
                self.data_done = true;
                ready!(stream.poll_trailers(cx))
            }
        };
        let last = match end {
            Ok(None) => None,
            Ok(Some(trailers)) => {
                let sent = (!counts.is_empty()).then(|| counts.remove(&stream.stream_id().as_u32()));
                Some(whole(trailers, sent.flatten(), self.inflow.max_trailers))
            }
            // A reset with NO_ERROR means that the message is complete only after END_STREAM (RFC 9113 §8.1), and then h2 reports no
            // error. Before that, only a length can tell, because some proxies reset with NO_ERROR after any failure.
            Err(error)
                if error.is_remote() && error.reason() == Some(Reason::NO_ERROR) && self.left == Some(0) =>
            {
                None
            }
            Err(error) => {
                self.reset = error.reason().filter(|_| error.is_reset() && error.is_remote());
                Some(Err(error.into()))
            }
        };
        self.is_ended = !matches!(last, Some(Err(_)));
        Poll::Ready(last)
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        self.is_ended
    }

    /// True if the peer has yet to send content.
    pub(super) fn has_more(&self) -> bool {
        !self.data_done && self.left != Some(0) && !self.is_end_stream()
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        if self.is_ended {
            return SizeHint::with_exact(0);
        }
        self.left.map_or_else(SizeHint::default, SizeHint::with_exact)
    }

    fn close(&mut self) {
        let Some(key) = self.key.take() else { return };
        let mut inbox = self.inflow.inboxes.lock().open.remove(key);
        if let growth @ 1.. = inbox.window.close(&self.inflow.overload) {
            self.inflow.growth.fetch_sub(growth.into(), Ordering::Relaxed);
        }
        // The crate would keep these in the window of the connection until the other direction ends too.
        if let Some(stream) = inbox.stream.as_mut().filter(|_| !inbox.pieces.is_empty()) {
            drop(
                stream
                    .flow_control()
                    .release_capacity(inbox.pieces.iter().map(Bytes::len).sum()),
            );
        }
    }
}

impl Drop for RecvBody {
    fn drop(&mut self) {
        self.close();
    }
}

/// Passes trailers on, unless they exceed the limit or some of those that were `sent` are missing.
fn whole(trailers: HeaderMap, sent: Option<usize>, limit: usize) -> Result<Frame<Bytes>, BodyError> {
    if sent.is_some_and(|sent| sent > trailers.len()) || super::list_size(&trailers) > limit {
        return Err(BodyError::Malformed("trailers_too_large"));
    }
    Ok(Frame::trailers(trailers))
}
