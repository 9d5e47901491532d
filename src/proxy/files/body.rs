//! The content of a file, read piece by piece as the client takes it.

use std::io;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bellwether_core::Moment;
use bellwether_net::splice::Spliced;
use bellwether_snapshot::files::FileRules;
use bytes::Bytes;

use super::file::{Access, OpenFile};
use crate::disk::{Disk, DiskCall};

/// Bytes that are passed on before the other tasks of the worker get their turn.
const TURN: usize = 1 << 20;

/// A file that is too large to be read together with its head.
#[derive(Debug)]
pub(crate) struct FileBody {
    /// The folder's queue is looked up only for a call that has to wait, which most bodies never make.
    rules: Arc<FileRules>,
    /// None while `reading` has it.
    file: Option<OpenFile>,
    reading: Option<DiskCall<(OpenFile, Bytes)>>,
    unsent: Range<u64>,
    sent_in_turn: usize,
    /// True until bytes have been passed on. The lookup has just read the first one.
    is_at_start: bool,
}

impl FileBody {
    pub(super) const fn new(rules: Arc<FileRules>, file: OpenFile, unsent: Range<u64>) -> Self {
        Self {
            rules,
            file: Some(file),
            reading: None,
            unsent,
            sent_in_turn: 0,
            is_at_start: true,
        }
    }

    /// Number of bytes that have not been passed on.
    pub(crate) const fn left(&self) -> u64 {
        self.unsent.end - self.unsent.start
    }

    /// The next bytes without a copy; none if [`Self::poll_piece`] has to be asked.
    pub(crate) fn splice(&mut self, now: Moment) -> Option<Spliced> {
        let file = self.file.as_ref().filter(|_| self.sent_in_turn < TURN)?;
        let spliced = file.splice(self.unsent.clone(), self.is_at_start, now)?;
        self.advance(spliced.len());
        Some(spliced)
    }

    /// The next piece, while bytes are left.
    pub(crate) fn poll_piece(&mut self, task: &mut Context<'_>) -> Poll<io::Result<Bytes>> {
        if self.sent_in_turn >= TURN {
            self.sent_in_turn = 0;
            ready!(pin!(tokio::task::yield_now()).poll(task));
        }
        let (file, piece) = ready!(self.poll_read(task))?;
        self.file = Some(file);
        self.advance(piece.len());
        Poll::Ready(Ok(piece))
    }

    fn poll_read(&mut self, task: &mut Context<'_>) -> Poll<io::Result<(OpenFile, Bytes)>> {
        if let Some(file) = self.file.take() {
            let part = self.unsent.clone();
            if let Ok(piece) = file.read(part.clone(), Access::Cached) {
                return Poll::Ready(Ok((file, piece)));
            }
            self.reading = Some(
                Disk::of(&self.rules.root)
                    .call(|| file.read(part, Access::Blocking).map(|piece| (file, piece))),
            );
        }
        let reading = self.reading.as_mut().ok_or(io::ErrorKind::UnexpectedEof)?;
        let read = ready!(reading.poll(task));
        self.reading = None;
        Poll::Ready(read)
    }

    const fn advance(&mut self, bytes: usize) {
        self.unsent.start += bytes as u64;
        self.sent_in_turn += bytes;
        self.is_at_start = false;
    }
}

impl Drop for FileBody {
    fn drop(&mut self) {
        if !self.file.as_ref().is_some_and(OpenFile::closes_at_once) {
            Disk::of(&self.rules.root).close((self.file.take(), self.reading.take()));
        }
    }
}
