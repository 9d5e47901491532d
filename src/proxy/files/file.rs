//! An open file: its version and its bytes. It ends at the length that it had when it was opened.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, ErrorKind, IoSliceMut};
use std::ops::Range;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bellwether_core::Moment;
use bellwether_net::splice::{SPLICE_FROM, Spliced};
use bellwether_snapshot::own_files::FileId;
use bytes::Bytes;
use rustix::io::{ReadWriteFlags, preadv2};
use xxhash_rust::xxh3::Xxh3Default;

use super::medium::Medium;
use super::memo::{self, Memo};

/// Bytes that are read at a time, and that a slow client keeps in memory.
const PIECE: u64 = 128 * 1024;
/// Largest file that is read for its tag.
const MOST_HASHED: u64 = 8 << 20;
/// The years 2001 to 9999. HTTP has no later dates. Earlier ones are the placeholders of build tools, from whose age a browser
/// would conclude that it need not ask again for years (RFC 9111 §4.2.2).
const REAL_DATES: Range<u64> = 978_307_200..253_402_300_800;

/// Hashes of contents, by the identity of their file.
static HASHES: Memo<8192> = Memo::new();
/// Parts of files that were wholly in the page cache, with the time of that finding.
static CACHED: Memo<1024> = Memo::new();
/// Time for which pages that have just been read are expected to stay.
const STAYS_CACHED: Duration = Duration::from_secs(1);

/// Whether a call may wait for the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// For a worker. An error only means that the call has to be repeated as [`Self::Blocking`], so a kernel or a filter that
    /// lacks a system call needs no code.
    Cached,
    Blocking,
}

#[derive(Debug)]
pub(super) struct OpenFile {
    pub(super) id: FileId,
    /// The real place of the file, if it was opened through a symbolic link that the folder has traced.
    pub(super) link_target: Option<PathBuf>,
    file: File,
    medium: Medium,
    pub(super) length: u64,
    /// Since 1970.
    modified: Duration,
    /// Time since 1970 at which its content or one of its names last changed.
    pub(super) changed: Duration,
    /// Changes with the content, whatever date the file is given. Differs between machines.
    identity: u64,
}

impl OpenFile {
    /// None for anything but a regular file.
    pub(super) fn new(handle: OwnedFd, medium: Medium) -> io::Result<Option<Self>> {
        let file = File::from(handle);
        let facts = file.metadata()?;
        let modified = facts.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
        Ok(facts.is_file().then(|| Self {
            id: (facts.dev(), facts.ino()),
            link_target: None,
            file,
            medium,
            length: facts.len(),
            modified,
            changed: Duration::new(facts.ctime().max(0) as u64, facts.ctime_nsec() as u32),
            identity: memo::key([
                facts.dev(),
                facts.ino(),
                facts.len(),
                facts.ctime() as u64,
                facts.ctime_nsec() as u64,
            ]),
        }))
    }

    /// Value of `Last-Modified`.
    pub(super) fn date(&self) -> Option<SystemTime> {
        let seconds = self.modified.as_secs();
        REAL_DATES
            .contains(&seconds)
            .then(|| UNIX_EPOCH + Duration::from_secs(seconds))
    }

    /// Value of `ETag`. A date in whole seconds was set by a tool, which may give the same to every release.
    pub(super) fn tag(&self, access: Access) -> io::Result<String> {
        let version = match self.modified.subsec_nanos() {
            0 if self.length <= MOST_HASHED => self.hash(access)?,
            0 => self.identity,
            nanos => nanos.into(),
        };
        // With its room, the text is not moved as it grows. Writing to it cannot fail.
        let mut tag = String::with_capacity(48);
        let (seconds, length) = (self.modified.as_secs(), self.length);
        _ = write!(tag, "\"{seconds:x}.{version:08x}-{length:x}\"");
        Ok(tag)
    }

    fn hash(&self, access: Access) -> io::Result<u64> {
        if let Some(known) = HASHES.get(self.identity) {
            return Ok(known);
        }
        if access == Access::Cached && self.length > PIECE {
            return Err(ErrorKind::WouldBlock.into());
        }
        let mut hasher = Xxh3Default::new();
        self.scan(0..self.length, access, |piece| hasher.update(piece))?;
        HASHES.insert(self.identity, hasher.digest());
        Ok(hasher.digest())
    }

    /// True if a part is too long for one piece, or is cheaper to splice than to read.
    pub(super) fn is_streamed(&self, part: &Range<u64>, can_splice: bool) -> bool {
        let length = part.end - part.start;
        length > PIECE || (can_splice && length >= SPLICE_FROM && self.medium != Medium::Other)
    }

    /// Reads the first piece of `part`.
    pub(super) fn read(&self, part: Range<u64>, access: Access) -> io::Result<Bytes> {
        let mut piece = vec![0; PIECE.min(part.end - part.start) as usize];
        self.fill(&mut piece, part.start, access)?;
        Ok(piece.into())
    }

    fn scan(&self, part: Range<u64>, access: Access, mut each: impl FnMut(&[u8])) -> io::Result<()> {
        let mut buffer = vec![0; PIECE.min(part.end - part.start) as usize];
        for offset in part.clone().step_by(PIECE as usize) {
            let piece = &mut buffer[..PIECE.min(part.end - offset) as usize];
            self.fill(piece, offset, access)?;
            each(piece);
        }
        Ok(())
    }

    fn fill(&self, buffer: &mut [u8], offset: u64, access: Access) -> io::Result<()> {
        if access == Access::Blocking || self.medium == Medium::Memory || buffer.is_empty() {
            return self.file.read_exact_at(buffer, offset);
        }
        let wanted = buffer.len();
        let is_read = self.medium == Medium::Disk
            && preadv2(
                &self.file,
                &mut [IoSliceMut::new(buffer)],
                offset,
                ReadWriteFlags::NOWAIT,
            )? == wanted;
        is_read.then_some(()).ok_or_else(|| ErrorKind::WouldBlock.into())
    }

    /// Takes the start of `part` without a copy, if it is in the page cache. `has_start` says that its first byte has just been read.
    pub(super) fn splice(&self, part: Range<u64>, has_start: bool, now: Moment) -> Option<Spliced> {
        let is_cached = |taken| self.is_cached(taken, has_start, now);
        match self.medium {
            Medium::Disk => Spliced::read_file(self.file.as_fd(), part, is_cached),
            Medium::Memory => Spliced::read_file(self.file.as_fd(), part, |_| true),
            Medium::Other => None,
        }
    }

    /// `splice` cannot be told not to wait, and `cachestat` and `mincore` need `unsafe`. So the part is read once in
    /// [`STAYS_CACHED`]. In between, its first byte shows whether the cache was dropped.
    fn is_cached(&self, part: Range<u64>, has_start: bool, now: Moment) -> bool {
        if !has_start && self.fill(&mut [0], part.start, Access::Cached).is_err() {
            return false;
        }
        let key = memo::key([self.identity, part.start, part.end]);
        if CACHED
            .get(key)
            .is_some_and(|at| u128::from(at.abs_diff(now.as_nanos())) < STAYS_CACHED.as_nanos())
        {
            return true;
        }
        let is_cached = self.scan(part, Access::Cached, |_| ()).is_ok();
        if is_cached {
            CACHED.insert(key, now.as_nanos());
        }
        is_cached
    }

    /// False if closing may ask a server, or free the blocks of a large file that has been deleted.
    pub(super) fn closes_at_once(&self) -> bool {
        self.medium != Medium::Other
            && (self.length <= PIECE || self.file.metadata().is_ok_and(|facts| facts.nlink() > 0))
    }
}
