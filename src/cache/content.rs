//! The body of a response, which any number of clients can read while it arrives.
//!
//! The writer never waits for a reader, so a slow client slows nobody else. Readers copy pieces out of the buffer until the body
//! is complete, and share it without a copy or a lock afterwards.

use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};

use bellwether_telemetry::NotStored;
use bytes::Bytes;
use parking_lot::Mutex;

use crate::freshness::Settings;
use crate::memory::{Charge, Memory, with_overhead};
use crate::store::Store;

/// The most that a reader copies at once.
const PIECE: usize = 32 * 1024;
/// What a body needs besides its bytes.
const BOOKKEEPING: u64 = 320;

#[derive(Debug)]
pub struct Content {
    /// The length that the service has announced.
    announced: Option<u64>,
    whole: OnceLock<Bytes>,
    arriving: Mutex<Arriving>,
    evicted: (Memory, Afterlife),
}

/// Counts a body as evicted, from the end of its [`Content`] until the last client has read its [`Buffer`].
type Afterlife = Arc<OnceLock<Option<Charge>>>;

impl Drop for Content {
    fn drop(&mut self) {
        let (memory, afterlife) = &self.evicted;
        afterlife.get_or_init(|| memory.try_charge(self.length()?, u64::MAX));
    }
}

#[derive(Debug)]
struct Arriving {
    /// Moves into `whole` when it is complete.
    buffer: Option<Buffer>,
    has_stopped: bool,
    /// One place for each reader that has had to wait.
    wakers: Vec<Option<Waker>>,
    readers: usize,
}

#[derive(Debug)]
struct Buffer {
    bytes: Vec<u8>,
    charge: Charge,
    _afterlife: Afterlife,
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Content {
    /// The body, once it is complete.
    #[must_use]
    #[inline]
    pub fn whole(&self) -> Option<&Bytes> {
        self.whole.get()
    }

    /// The length of the complete body, if that is known.
    #[must_use]
    pub fn length(&self) -> Option<u64> {
        self.whole().map(|whole| whole.len() as u64).or(self.announced)
    }
}

/// Fills a body. Dropping it before [`ContentWriter::finish`] tells the readers that no more will come.
#[derive(Debug)]
pub struct ContentWriter {
    content: Arc<Content>,
    store: Arc<Store>,
    settings: Settings,
    length: usize,
    capacity: usize,
}

impl ContentWriter {
    /// Reserves all the memory for a body of known length, so that such a body cannot run out of room later.
    ///
    /// # Errors
    /// The body is too large, or there is no room for it.
    pub fn new(store: &Arc<Store>, settings: &Settings, announced: Option<u64>) -> Result<Self, NotStored> {
        let capacity = announced.unwrap_or(0);
        if capacity > settings.largest_body() {
            return Err(NotStored::TooLarge);
        }
        let charge = store.charge(with_overhead(capacity) + BOOKKEEPING, settings.max_size)?;
        let capacity = usize::try_from(capacity).or(Err(NotStored::TooLarge))?;
        let mut bytes = Vec::new();
        bytes.try_reserve_exact(capacity).or(Err(NotStored::NoRoom))?;
        let afterlife = Afterlife::default();
        let arriving = Arriving {
            buffer: Some(Buffer {
                bytes,
                charge,
                _afterlife: Arc::clone(&afterlife),
            }),
            has_stopped: false,
            wakers: Vec::new(),
            readers: 0,
        };
        Ok(Self {
            content: Arc::new(Content {
                announced,
                whole: OnceLock::new(),
                arriving: Mutex::new(arriving),
                evicted: (store.evicted.clone(), afterlife),
            }),
            store: Arc::clone(store),
            settings: *settings,
            length: 0,
            capacity,
        })
    }

    #[must_use]
    pub const fn content(&self) -> &Arc<Content> {
        &self.content
    }

    #[must_use]
    pub fn has_readers(&self) -> bool {
        self.content.arriving.lock().readers > 0
    }

    /// Appends all of `data`, or nothing.
    ///
    /// # Errors
    /// The body has become too large, or there is no room for more.
    pub fn write(&mut self, data: &[u8]) -> Result<(), NotStored> {
        let needed = self.length + data.len();
        let mut more = None;
        if needed > self.capacity {
            let most = usize::try_from(
                self.content
                    .announced
                    .unwrap_or_else(|| self.settings.largest_body()),
            );
            let capacity = needed.max(self.capacity * 2).min(most.unwrap_or(usize::MAX));
            if needed > capacity {
                return Err(NotStored::TooLarge);
            }
            // Before the lock is taken, because this may have to evict.
            let growth = with_overhead((capacity - self.capacity) as u64);
            more = Some(self.store.charge(growth, self.settings.max_size)?);
            self.capacity = capacity;
        }
        let mut arriving = self.content.arriving.lock();
        if let Some(buffer) = &mut arriving.buffer {
            if let Some(more) = more {
                buffer.charge.absorb(more);
                buffer.bytes.reserve_exact(self.capacity - self.length);
            }
            buffer.bytes.extend_from_slice(data);
        }
        self.length = needed;
        arriving
            .wakers
            .iter_mut()
            .filter_map(Option::take)
            .for_each(Waker::wake);
        Ok(())
    }

    /// Marks the body as complete.
    ///
    /// # Errors
    /// It is shorter than announced.
    pub fn finish(self) -> Result<(), NotStored> {
        if (self.content.announced).is_some_and(|announced| announced != self.length as u64) {
            return Err(NotStored::Incomplete);
        }
        let mut arriving = self.content.arriving.lock();
        if let Some(mut buffer) = arriving.buffer.take() {
            if self.capacity > self.length {
                // `shrink_to_fit` may keep the allocation, which we would then no longer count.
                buffer.bytes = buffer.bytes.as_slice().to_vec();
                let needed = with_overhead(self.length as u64) + BOOKKEEPING;
                buffer
                    .charge
                    .release(buffer.charge.bytes().saturating_sub(needed));
            }
            self.content.whole.get_or_init(|| Bytes::from_owner(buffer));
        }
        Ok(())
    }
}

impl Drop for ContentWriter {
    fn drop(&mut self) {
        let mut arriving = self.content.arriving.lock();
        arriving.has_stopped = true;
        std::mem::take(&mut arriving.wakers)
            .into_iter()
            .flatten()
            .for_each(Waker::wake);
    }
}

/// What a reader gets next.
#[derive(Debug, PartialEq, Eq)]
pub enum Piece {
    Data(Bytes),
    End,
    /// The writer has stopped before the end.
    Stopped,
}

/// Reads a body, or a range of it.
#[derive(Debug)]
pub struct ContentReader {
    content: Arc<Content>,
    position: usize,
    end: Option<usize>,
    /// Its place among the wakers.
    place: Option<usize>,
}

impl ContentReader {
    /// Reads from `start` up to `end`, or up to the end of the body.
    #[must_use]
    pub fn new(content: &Arc<Content>, start: u64, end: Option<u64>) -> Self {
        content.arriving.lock().readers += 1;
        let offset = |offset| usize::try_from(offset).unwrap_or(usize::MAX);
        Self {
            position: offset(start),
            end: end.or(content.announced).map(offset),
            content: Arc::clone(content),
            place: None,
        }
    }

    /// Bytes that are still to come, if that was known from the start.
    #[must_use]
    pub fn left(&self) -> Option<u64> {
        Some(self.end?.saturating_sub(self.position) as u64)
    }

    pub fn poll_piece(&mut self, task: &Context<'_>) -> Poll<Piece> {
        if self.left() == Some(0) {
            return Poll::Ready(Piece::End);
        }
        let mut arriving = self.content.arriving.lock();
        let end = self.end.unwrap_or(usize::MAX);
        let data = match (self.content.whole(), &arriving.buffer) {
            (Some(whole), _) if self.position < whole.len() => {
                whole.slice(self.position..end.min(whole.len()))
            }
            (Some(_), _) => return Poll::Ready(Piece::End),
            (None, Some(Buffer { bytes, .. })) if self.position < bytes.len() => {
                Bytes::copy_from_slice(&bytes[self.position..end.min(bytes.len()).min(self.position + PIECE)])
            }
            (None, _) if arriving.has_stopped => return Poll::Ready(Piece::Stopped),
            (None, _) => {
                let place = *self.place.get_or_insert_with(|| {
                    arriving.wakers.push(None);
                    arriving.wakers.len() - 1
                });
                arriving.wakers[place] = Some(task.waker().clone());
                return Poll::Pending;
            }
        };
        self.position += data.len();
        Poll::Ready(Piece::Data(data))
    }
}

impl Drop for ContentReader {
    fn drop(&mut self) {
        self.content.arriving.lock().readers -= 1;
    }
}
