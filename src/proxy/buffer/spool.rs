//! The bytes of one body: a file, and behind it those that are not written yet.
//!
//! Invariants: the file has no name, so it goes with the process however that ends. A write that fails loses no byte.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};

use super::IN_MEMORY;
use crate::disk::{Disk, DiskCall};
use bellwether_message::replay::StoredContent;
use bellwether_snapshot::files::BufferSpace;

// Ordering: Relaxed; a lone count.
static ON_DISK: AtomicU64 = AtomicU64::new(0);

/// Bytes that the buffered bodies of this process have on disk.
pub fn buffered_on_disk() -> u64 {
    ON_DISK.load(Ordering::Relaxed)
}

#[derive(Debug)]
pub(super) struct Spool {
    space: Arc<BufferSpace>,
    disk: Disk,
    file: Option<Arc<File>>,
    /// Length of the file.
    written: u64,
    /// Own part of [`ON_DISK`].
    reserved: u64,
    unwritten: Bytes,
    writing: Option<DiskCall<Arc<File>>>,
    /// With its offset.
    reading: Option<(u64, DiskCall<Bytes>)>,
}

impl Spool {
    pub(super) fn new(space: &Arc<BufferSpace>) -> Self {
        Self {
            space: Arc::clone(space),
            disk: Disk::of(&space.directory),
            file: None,
            written: 0,
            reserved: 0,
            unwritten: Bytes::new(),
            writing: None,
            reading: None,
        }
    }

    pub(super) const fn space(&self) -> &Arc<BufferSpace> {
        &self.space
    }

    pub(super) const fn len(&self) -> u64 {
        self.written + self.unwritten.len() as u64
    }

    /// Adds bytes, after [`Self::poll_room`] has succeeded.
    pub(super) fn push(&mut self, data: Bytes) {
        if self.unwritten.is_empty() {
            self.unwritten = data;
        } else {
            let mut joined = BytesMut::from(std::mem::take(&mut self.unwritten));
            joined.extend_from_slice(&data);
            self.unwritten = joined.freeze();
        }
    }

    /// Moves a full memory to the file. With `leaves_half`, all files together get only half of `max_disk`, and of a smaller disk.
    pub(super) fn poll_room(&mut self, task: &mut Context<'_>, leaves_half: bool) -> Poll<io::Result<()>> {
        if self.unwritten.len() < IN_MEMORY {
            return Poll::Ready(Ok(()));
        }
        let mut writing = self.writing.take().map_or_else(|| self.write(leaves_half), Ok)?;
        let Poll::Ready(file) = writing.poll(task)? else {
            self.writing = Some(writing);
            return Poll::Pending;
        };
        self.file = Some(file);
        self.written += std::mem::take(&mut self.unwritten).len() as u64;
        Poll::Ready(Ok(()))
    }

    fn write(&mut self, leaves_half: bool) -> io::Result<DiskCall<Arc<File>>> {
        let limit = self.space.max_disk / if leaves_half { 2 } else { 1 };
        let more = self.len() - self.reserved;
        if ON_DISK.fetch_add(more, Ordering::Relaxed) + more > limit {
            ON_DISK.fetch_sub(more, Ordering::Relaxed);
            return Err(io::Error::other("`runtime.buffer.max_disk` is used up"));
        }
        self.reserved += more;
        let (space, file) = (Arc::clone(&self.space), self.file.clone());
        let (data, offset) = (self.unwritten.clone(), self.written);
        Ok(self.disk.call(move || {
            let file = file.map_or_else(|| tempfile::tempfile_in(&space.directory).map(Arc::new), Ok)?;
            if leaves_half
                && rustix::fs::fstatvfs(&*file).is_ok_and(|disk| {
                    disk.f_blocks > 0 && disk.f_bavail.saturating_mul(disk.f_frsize) < buffered_on_disk()
                })
            {
                return Err(io::Error::other("buffers have half of the free disk"));
            }
            file.write_all_at(&data, offset)?;
            Ok(file)
        }))
    }
}

impl StoredContent for Spool {
    fn poll_read_at(&mut self, task: &mut Context<'_>, offset: u64) -> Poll<io::Result<Bytes>> {
        let Some(file) = self.file.as_ref().filter(|_| offset < self.written) else {
            return Poll::Ready(Ok(self.unwritten.slice((offset - self.written) as usize..)));
        };
        // An attempt that has ended may have left its read behind.
        self.reading.take_if(|(from, _)| *from != offset);
        let (_, reading) = self.reading.get_or_insert_with(|| {
            let file = Arc::clone(file);
            let mut data = vec![0; (self.written - offset).min(IN_MEMORY as u64) as usize];
            (
                offset,
                self.disk
                    .call(move || file.read_exact_at(&mut data, offset).map(|()| data.into())),
            )
        });
        let read = ready!(reading.poll(task));
        self.reading = None;
        Poll::Ready(read)
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        if self.reserved > 0 {
            ON_DISK.fetch_sub(self.reserved, Ordering::Relaxed);
            self.disk.close((self.file.take(), self.writing.take()));
        }
    }
}
