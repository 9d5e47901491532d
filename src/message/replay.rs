//! Request content that can be sent again.
//!
//! Content is streamed. While it fits into a limit it is also kept, so that an attempt that failed early can be repeated from the
//! first byte; above the limit the kept part is dropped, and only the present attempt can send the request. Keeping a large piece
//! costs a reference count, not a copy. Small pieces are copied together, because each would otherwise hold the buffer in which
//! it arrived, and a client that sends single bytes could use many times the limit.
//!
//! The limit on the request's total length is enforced here too, because all bytes pass here.

use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use bellwether_core::Reason;
use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderName};
use http_body::{Body, Frame, SizeHint};

use super::hygiene;
use bellwether_wire::{BodyError, Content, RequestBody, Spliced};

/// Content of one request, shared by its attempts.
#[derive(Debug)]
pub struct Replay {
    source: Option<Rc<RefCell<ReplaySource>>>,
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
struct ReplaySource {
    body: RequestBody,
    announced: Option<u64>,
    kept: Vec<Bytes>,
    /// Small pieces after `kept`, copied together.
    tail: BytesMut,
    trailers: Option<HeaderMap>,
    /// Names of headers that the proxy sets or removes, which must not return as trailers.
    withheld: Vec<HeaderName>,
    kept_bytes: usize,
    keep: usize,
    limit: u64,
    received: u64,
    /// True if more was received than is kept, so that only the present attempt can continue.
    outgrown: bool,
    finished: bool,
    /// True if [`Replay::discard`] has reached the end or an error.
    is_discarded: bool,
    /// See [`Replay::is_abandoned`].
    has_waited: bool,
    /// Bytes that [`Replay::catch_up`] has added to `kept`.
    backlog: Backlog,
    failed: Option<ContentFailure>,
    /// The whole content, in place of `kept`.
    stored: Option<Box<dyn StoredContent>>,
}

/// Whole content outside memory. One attempt reads it at a time.
pub trait StoredContent: std::fmt::Debug {
    /// Reads at least one byte from an offset before the end.
    fn poll_read_at(&mut self, task: &mut Context<'_>, offset: u64) -> Poll<std::io::Result<Bytes>>;
}

/// Length from which a piece is kept without a copy, because it holds little more memory than its own length.
const LARGE: usize = 4 * 1024;
/// Approximate length of the buffers into which small pieces are copied.
const TAIL: usize = 16 * 1024;

/// More than the sockets of a client and the proxy hold, with the usual settings of Linux.
const IN_SOCKETS: u64 = 5 << 20;
/// Greatest number of bytes in all [`Backlog`]s.
const ALL_BACKLOGS: u64 = 64 << 20;
static BACKLOGS: AtomicU64 = AtomicU64::new(0);

/// A share of [`ALL_BACKLOGS`]. Ordering: Relaxed; a lone count.
#[derive(Debug, Default)]
struct Backlog(u64);

impl Backlog {
    fn add(&mut self, bytes: u64) {
        self.0 += bytes;
        BACKLOGS.fetch_add(bytes, Ordering::Relaxed);
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        if self.0 > 0 {
            BACKLOGS.fetch_sub(self.0, Ordering::Relaxed);
        }
    }
}

impl ReplaySource {
    /// Keeps a piece for another attempt, or drops all pieces if the limit is exceeded.
    fn keep(&mut self, data: &Bytes) {
        if self.outgrown {
            return;
        }
        if self.kept_bytes + data.len() > self.keep {
            self.outgrown = true;
            self.kept = Vec::new();
            self.tail = BytesMut::new();
            self.backlog = Backlog::default();
            return;
        }
        let is_first = self.kept_bytes == 0;
        self.kept_bytes += data.len();
        // Most requests have their whole content in one piece.
        if data.len() >= LARGE || (is_first && !data.is_empty()) {
            self.seal();
            self.kept.push(data.clone());
        } else {
            self.tail.extend_from_slice(data);
            if self.tail.len() >= TAIL {
                self.seal();
            }
        }
    }

    /// True if another piece can be read ahead, with at most `most` bytes before it.
    fn has_more(&self, most: u64) -> bool {
        !self.finished && !self.outgrown && self.received <= most
    }

    fn has_stored(&self, offset: usize) -> bool {
        self.stored.is_some() && (offset as u64) < self.received
    }

    /// Turns the collected small pieces into a large one.
    fn seal(&mut self) {
        if !self.tail.is_empty() {
            self.kept.push(self.tail.split().freeze());
        }
    }
}

/// Reason why the client's content failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContentFailure {
    /// The client closed the connection.
    Gone,
    /// The client violated the protocol.
    Malformed,
    /// The client sent more than is allowed.
    TooLarge,
}

impl ContentFailure {
    /// Reason reported for the request.
    pub const fn reason(self) -> Reason {
        match self {
            Self::Gone => Reason::ClientClosed,
            Self::Malformed => Reason::ClientProtocol,
            Self::TooLarge => Reason::BodyTooLarge,
        }
    }
}

impl Replay {
    /// Creates an empty content.
    pub fn none() -> Self {
        Self { source: None }
    }

    /// Wraps a body: up to `keep` bytes can be sent again, and more than `limit` bytes are an error.
    pub fn new(body: RequestBody, keep: usize, limit: Option<u64>) -> Self {
        if body.is_end_stream() {
            return Self { source: None };
        }
        let announced = body.size_hint().exact();
        let source = ReplaySource {
            body,
            announced,
            kept: Vec::new(),
            tail: BytesMut::new(),
            trailers: None,
            withheld: Vec::new(),
            kept_bytes: 0,
            keep,
            limit: limit.unwrap_or(u64::MAX),
            received: 0,
            outgrown: false,
            finished: false,
            is_discarded: false,
            has_waited: false,
            backlog: Backlog::default(),
            failed: None,
            stored: None,
        };
        Self {
            source: Some(Rc::new(RefCell::new(source))),
        }
    }

    /// Content for one attempt. Only the latest one may be polled.
    pub fn attempt(&self) -> ReplayUpload {
        if let Some(source) = &self.source {
            let mut source = source.borrow_mut();
            source.seal();
            source.body.withhold_continue(false);
        }
        ReplayUpload {
            source: self.source.clone(),
            next: 0,
            trailers_sent: false,
        }
    }

    /// True if the client waits for a `100 Continue` before it sends its content (RFC 9110 §10.1.1).
    pub fn awaits_continue(&self) -> bool {
        self.source
            .as_ref()
            .is_some_and(|source| source.borrow().body.awaits_continue())
    }

    /// True if the client of a request that has waited has closed its connection. The end of the connection may still be behind
    /// a long content, so from now on the last piece is sent only if the client is there.
    pub fn is_abandoned(&self) -> bool {
        self.source.as_ref().is_some_and(|source| {
            let mut source = source.borrow_mut();
            source.has_waited = true;
            source.body.has_client_left()
        })
    }

    /// Reads and keeps what a client can have sent while its request waited, because the end of its connection arrives only
    /// behind that. Some services execute a request whose content breaks off. Does not return while a client sends slowly,
    /// and reads less if too many requests do this at once.
    ///
    /// # Errors
    /// The reason why the content failed.
    pub async fn catch_up(&self) -> Result<(), ContentFailure> {
        let Some(source) = &self.source else { return Ok(()) };
        // A client that waits to be asked may have lost patience, and have sent its content unasked.
        self.withhold_continue(true);
        while source.borrow().has_more(IN_SOCKETS) && BACKLOGS.load(Ordering::Relaxed) < ALL_BACKLOGS {
            let before = self.received();
            let read = std::future::poll_fn(|task| match self.poll_piece(task) {
                Poll::Pending if before == 0 && self.awaits_continue() => Poll::Ready(false),
                polled => polled.map(|()| true),
            });
            if !read.await || self.failure().is_some() {
                break;
            }
            let more = self.received() - before;
            source.borrow_mut().backlog.add(more);
        }
        self.failure().map_or(Ok(()), Err)
    }

    /// Controls whether the present attempt leaves such a client waiting. Content that it sends unasked is still accepted.
    pub fn withhold_continue(&self, withheld: bool) {
        if let Some(source) = &self.source {
            source.borrow_mut().body.withhold_continue(withheld);
        }
    }

    /// Lowers the limit on the length of the content. False if the announced length exceeds it.
    #[must_use]
    pub fn lower_limit(&self, limit: u64) -> bool {
        self.source.as_ref().is_none_or(|source| {
            let source = &mut *source.borrow_mut();
            source.limit = source.limit.min(limit);
            source.announced.is_none_or(|length| length <= limit)
        })
    }

    /// Keeps trailers with these names from all attempts, in every spelling.
    pub fn withhold_trailers(&self, names: impl IntoIterator<Item = impl Into<HeaderName>>) {
        let Some(source) = &self.source else { return };
        let source = &mut *source.borrow_mut();
        source.withheld.extend(names.into_iter().map(Into::into));
        if let Some(trailers) = &mut source.trailers {
            hygiene::remove_trailers(trailers, &source.withheld);
        }
    }

    /// True if another attempt could send everything from the start.
    pub fn is_repeatable(&self) -> bool {
        self.source.as_ref().is_none_or(|source| {
            let source = source.borrow();
            (!source.outgrown || source.stored.is_some()) && source.failed.is_none()
        })
    }

    /// Content for a reader that stores it. From the next piece on nothing is kept here.
    #[must_use]
    pub fn hand_over(&self) -> ReplayUpload {
        if let Some(source) = &self.source {
            source.borrow_mut().keep = 0;
        }
        self.attempt()
    }

    /// Gives a content that has been read to its end a length, and the place where it is if it was handed over.
    pub fn set_whole(&self, stored: Option<Box<dyn StoredContent>>) {
        let Some(source) = &self.source else { return };
        let source = &mut *source.borrow_mut();
        source.announced = Some(source.received);
        source.stored = stored.filter(|_| source.outgrown);
    }

    /// True if there is no content.
    pub fn is_empty(&self) -> bool {
        self.source.is_none()
    }

    /// True if everything has arrived and is kept, so that several attempts can send it at once.
    pub fn is_complete(&self) -> bool {
        self.source.as_ref().is_none_or(|source| {
            let source = source.borrow();
            source.finished && !source.outgrown && source.failed.is_none()
        })
    }

    /// Reads ahead until everything has arrived, and returns it; `None` if there are more than `most` bytes. Bytes read here are
    /// kept for the attempts, whatever the limit.
    pub async fn gather(&self, most: usize) -> Option<Bytes> {
        let Some(source) = &self.source else {
            return Some(Bytes::new());
        };
        let keep = std::mem::replace(&mut source.borrow_mut().keep, usize::MAX);
        let mut reader = self.attempt();
        let is_enough = || {
            let source = source.borrow();
            source.finished || source.failed.is_some() || source.kept_bytes > most
        };
        while !is_enough() {
            let frame = std::future::poll_fn(|task| Pin::new(&mut reader).poll_frame(task)).await;
            if !matches!(frame, Some(Ok(_))) {
                break;
            }
        }
        source.borrow_mut().keep = keep;
        self.complete().filter(|all| all.len() <= most)
    }

    /// Reads one more piece ahead and keeps it for the attempts, whatever the limit. Returns the number of bytes that are kept.
    /// Never returns if more than `most` are kept already, if nothing more will come, or if the client waits to be asked.
    ///
    /// # Errors
    /// The reason why the content failed.
    pub async fn read_ahead(&self, most: u64) -> Result<u64, ContentFailure> {
        let has_more = self
            .source
            .as_ref()
            .is_some_and(|source| source.borrow().has_more(most));
        if !has_more || self.awaits_continue() {
            return std::future::pending().await;
        }
        std::future::poll_fn(|task| self.poll_piece(task)).await;
        self.failure().map_or_else(|| Ok(self.received()), Err)
    }

    /// Reads one piece and keeps it, whatever the limit.
    fn poll_piece(&self, task: &mut Context<'_>) -> Poll<()> {
        let Some(source) = &self.source else {
            return Poll::Ready(());
        };
        let mut reader = ReplayUpload {
            source: self.source.clone(),
            next: usize::MAX,
            trailers_sent: false,
        };
        let keep = std::mem::replace(&mut source.borrow_mut().keep, usize::MAX);
        let polled = Pin::new(&mut reader).poll_frame(task);
        source.borrow_mut().keep = keep;
        polled.map(drop)
    }

    /// Reads and drops what has arrived of a content that no attempt takes any more.
    pub fn discard(&self, task: &mut Context<'_>) {
        let Some(source) = &self.source else { return };
        let source = &mut *source.borrow_mut();
        if source.finished
            || matches!(
                source.failed,
                Some(ContentFailure::Gone | ContentFailure::Malformed)
            )
        {
            return;
        }
        source.outgrown = true;
        while !source.is_discarded
            && let Poll::Ready(frame) = Pin::new(&mut source.body).poll_frame(task)
        {
            source.is_discarded = !matches!(frame, Some(Ok(_)));
        }
    }

    /// Reason why the client's content failed, if it did.
    pub fn failure(&self) -> Option<ContentFailure> {
        self.source.as_ref().and_then(|source| source.borrow().failed)
    }

    /// See [`RequestBody::renew_wait`].
    #[cold]
    pub fn renew_wait(&self, waited: std::time::Duration) -> bool {
        (self.source.as_ref()).is_some_and(|source| source.borrow().body.renew_wait(waited))
    }

    /// Number of bytes received from the client so far.
    pub fn received(&self) -> u64 {
        self.source.as_ref().map_or(0, |source| source.borrow().received)
    }

    /// Whole content, if it has arrived and is still kept; for mirrored requests.
    pub fn complete(&self) -> Option<Bytes> {
        let Some(source) = &self.source else {
            return Some(Bytes::new());
        };
        let source = source.borrow();
        if !source.finished || source.outgrown {
            return None;
        }
        if let ([one], true) = (source.kept.as_slice(), source.tail.is_empty()) {
            return Some(one.clone());
        }
        let mut all = BytesMut::with_capacity(source.kept_bytes);
        for piece in &source.kept {
            all.extend_from_slice(piece);
        }
        all.extend_from_slice(&source.tail);
        Some(all.freeze())
    }
}

/// Content as sent by one attempt.
#[derive(Debug)]
pub struct ReplayUpload {
    source: Option<Rc<RefCell<ReplaySource>>>,
    /// Index of the next kept piece, or offset in the stored content.
    next: usize,
    trailers_sent: bool,
}

impl ReplayUpload {
    /// Creates an empty content.
    pub fn empty() -> Self {
        Self {
            source: None,
            next: 0,
            trailers_sent: false,
        }
    }

    /// Creates content from bytes in memory.
    pub fn full(bytes: Bytes) -> Self {
        Replay::new(RequestBody::Full(bytes), usize::MAX, None).attempt()
    }
}

impl Content for ReplayUpload {
    /// Spliced bytes can be neither kept nor refused, so only content that has outgrown its copy and fits its limit qualifies.
    fn splice(&mut self) -> Option<Spliced> {
        let source = &mut *self.source.as_ref()?.borrow_mut();
        if !source.outgrown
            || source.finished
            || source.has_waited
            || source.failed.is_some()
            || source.announced? > source.limit
        {
            return None;
        }
        let spliced = source.body.splice()?;
        source.received += spliced.len() as u64;
        source.finished = source.body.is_end_stream();
        Some(spliced)
    }
}

impl Body for ReplayUpload {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        let Some(source) = &this.source else {
            return Poll::Ready(None);
        };
        let mut source = source.borrow_mut();
        if let Some(kept) = source.kept.get(this.next) {
            this.next += 1;
            return Poll::Ready(Some(Ok(Frame::data(kept.clone()))));
        }
        if source.finished {
            if source.has_stored(this.next)
                && let Some(stored) = &mut source.stored
            {
                let data = std::task::ready!(stored.poll_read_at(cx, this.next as u64))?;
                this.next += data.len();
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            if let (false, Some(trailers)) = (this.trailers_sent, &source.trailers) {
                this.trailers_sent = true;
                return Poll::Ready(Some(Ok(Frame::trailers(trailers.clone()))));
            }
            return Poll::Ready(None);
        }
        if source.failed.is_some() {
            return Poll::Ready(Some(Err(BodyError::Truncated)));
        }
        match Pin::new(&mut source.body).poll_frame(cx) {
            Poll::Pending => Poll::Pending,
            Poll::Ready(None | Some(Ok(_)))
                if source.has_waited && source.body.is_end_stream() && source.body.has_client_left() =>
            {
                source.failed = Some(ContentFailure::Gone);
                Poll::Ready(Some(Err(BodyError::Truncated)))
            }
            Poll::Ready(None) => {
                source.finished = true;
                Poll::Ready(None)
            }
            Poll::Ready(Some(Err(error))) => {
                source.failed = Some(match &error {
                    BodyError::Malformed(_) => ContentFailure::Malformed,
                    BodyError::TooLarge => ContentFailure::TooLarge,
                    BodyError::Truncated
                    | BodyError::Io(_)
                    | BodyError::Reset(_)
                    | BodyError::Unread
                    | BodyError::Abandoned(_) => ContentFailure::Gone,
                });
                Poll::Ready(Some(Err(error)))
            }
            Poll::Ready(Some(Ok(frame))) => match frame.into_data() {
                Ok(data) => {
                    source.received += data.len() as u64;
                    if source.received > source.limit {
                        source.failed = Some(ContentFailure::TooLarge);
                        return Poll::Ready(Some(Err(BodyError::TooLarge)));
                    }
                    if source.body.is_end_stream() {
                        source.finished = true;
                    }
                    source.keep(&data);
                    this.next = source.kept.len();
                    Poll::Ready(Some(Ok(Frame::data(data))))
                }
                Err(frame) => {
                    if let Ok(mut trailers) = frame.into_trailers() {
                        hygiene::remove_forbidden_trailers(&mut trailers);
                        hygiene::remove_trailers(&mut trailers, &source.withheld);
                        source.trailers = Some(trailers.clone());
                        this.trailers_sent = true;
                        source.finished = true;
                        return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
                    }
                    Poll::Ready(None)
                }
            },
        }
    }

    fn is_end_stream(&self) -> bool {
        self.source.as_ref().is_none_or(|source| {
            let source = source.borrow();
            source.finished
                && self.next >= source.kept.len()
                && !source.has_stored(self.next)
                && (self.trailers_sent || source.trailers.is_none())
        })
    }

    fn size_hint(&self) -> SizeHint {
        match &self.source {
            None => SizeHint::with_exact(0),
            Some(source) => source
                .borrow()
                .announced
                .map_or_else(SizeHint::default, SizeHint::with_exact),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;

    async fn drain(upload: &mut ReplayUpload) -> Result<Vec<u8>, BodyError> {
        let mut all = Vec::new();
        while let Some(frame) = poll_fn(|cx| Pin::new(&mut *upload).poll_frame(cx)).await {
            all.extend_from_slice(&frame?.into_data().expect("data only"));
        }
        Ok(all)
    }

    fn full(bytes: &'static [u8]) -> RequestBody {
        RequestBody::Full(Bytes::from_static(bytes))
    }

    #[tokio::test]
    async fn all_backlogs_together_are_bounded_until_they_end() {
        let piece = Bytes::from(vec![0; 4 << 20]);
        let waiting = || Replay::new(RequestBody::Full(piece.clone()), 0, None);
        let all: Vec<Replay> = (0..16).map(|_| waiting()).collect();
        for replay in &all {
            assert_eq!(replay.catch_up().await, Ok(()));
        }
        let last = waiting();
        assert_eq!((last.catch_up().await, last.received()), (Ok(()), 0));
        drop(all);
        assert_eq!((last.catch_up().await, last.received()), (Ok(()), 4 << 20));
    }

    #[tokio::test]
    async fn what_was_read_ahead_is_sent_whatever_the_bound() {
        let replay = Replay::new(full(b"hello"), 2, None);
        assert_eq!(replay.gather(5).await.as_deref(), Some(&b"hello"[..]));
        assert_eq!(drain(&mut replay.attempt()).await.unwrap(), b"hello");
        let longer = Replay::new(full(b"hello"), 2, None);
        assert_eq!(longer.gather(4).await, None);
        assert_eq!(drain(&mut longer.attempt()).await.unwrap(), b"hello");
    }

    #[tokio::test]
    async fn content_within_the_bound_is_sent_again_from_the_start() {
        let replay = Replay::new(full(b"hello"), 5, None);
        assert_eq!(drain(&mut replay.attempt()).await.unwrap(), b"hello");
        assert!(replay.is_repeatable());
        assert_eq!(drain(&mut replay.attempt()).await.unwrap(), b"hello");
        assert_eq!(replay.complete().unwrap(), "hello");
    }

    #[tokio::test]
    async fn content_beyond_the_bound_goes_through_once() {
        let replay = Replay::new(full(b"hello!"), 5, None);
        assert_eq!(drain(&mut replay.attempt()).await.unwrap(), b"hello!");
        assert!(!replay.is_repeatable());
        assert!(replay.complete().is_none());
    }

    #[tokio::test]
    async fn small_pieces_are_kept_together() {
        let replay = Replay::new(full(b"a"), 100_000, None);
        let mut upload = replay.attempt();
        assert_eq!(drain(&mut upload).await.unwrap(), b"a");
        let mut expected = b"a".to_vec();
        let mut keep = |piece: &[u8]| {
            let mut source = replay.source.as_ref().unwrap().borrow_mut();
            source.keep(&Bytes::copy_from_slice(piece));
            expected.extend_from_slice(piece);
        };
        for _ in 0..40_000 {
            keep(b"b");
            keep(b"");
        }
        keep(&[b'c'; LARGE]);
        keep(b"d");
        assert_eq!(replay.complete().unwrap(), expected);
        assert_eq!(drain(&mut replay.attempt()).await.unwrap(), expected);
        let pieces = replay.source.as_ref().unwrap().borrow().kept.len();
        assert!(pieces <= 8, "{pieces} pieces");
    }

    #[tokio::test]
    async fn content_beyond_the_limit_fails_and_says_so() {
        let replay = Replay::new(full(b"hello!"), 100, Some(5));
        assert!(matches!(
            drain(&mut replay.attempt()).await,
            Err(BodyError::TooLarge)
        ));
        assert_eq!(replay.failure(), Some(ContentFailure::TooLarge));
        assert!(!replay.is_repeatable());
    }
}
