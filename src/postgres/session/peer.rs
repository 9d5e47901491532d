//! The bytes from and for one connection.
//!
//! Invariant: nothing is taken from one peer while the output of the other is full, so memory does not grow with a result.

use bytes::{Buf as _, BytesMut};

use super::PIECE;

/// Room that an idle session keeps in each buffer.
const KEPT_ROOM: usize = 1024;

/// Buffers of the client or of a server.
#[derive(Default)]
pub struct Peer {
    pub(super) input: BytesMut,
    pub(super) output: BytesMut,
    /// Bytes at the end of the output that may still be taken back.
    pub(super) withheld: usize,
    /// Bytes of a long message that are still to come, and whether they are passed on.
    pub(super) rest: (usize, bool),
    /// The input is the beginning of a message.
    pub(super) is_starved: bool,
    pub(super) is_closed: bool,
    has_grown: bool,
}

impl Peer {
    /// True if its connection is to be read.
    #[must_use]
    pub fn wants_input(&self) -> bool {
        !self.is_closed && (self.is_starved || self.input.len() < PIECE)
    }

    /// Adds bytes from its connection; none at the end.
    pub fn receive(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
        self.has_grown |= self.input.len() > KEPT_ROOM;
        self.is_closed |= bytes.is_empty();
        self.is_starved = false;
    }

    /// Number of bytes that wait to be passed on.
    #[must_use]
    pub fn received(&self) -> usize {
        self.input.len()
    }

    /// True if its connection has ended.
    #[must_use]
    pub const fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Bytes for its connection.
    #[must_use]
    pub fn output(&self) -> &[u8] {
        &self.output[..self.output.len() - self.withheld]
    }

    /// Takes so many of them as written.
    pub fn sent(&mut self, count: usize) {
        self.has_grown |= self.output.len() > KEPT_ROOM;
        self.output.advance(count);
    }

    /// Makes bytes that were taken from the input its beginning again.
    pub(super) fn put_back(&mut self, bytes: &[u8]) {
        let rest = std::mem::replace(&mut self.input, bytes.into());
        self.input.extend_from_slice(&rest);
        (self.is_starved, self.has_grown) = (false, true);
    }

    pub(super) fn is_full(&self) -> bool {
        self.output().len() >= PIECE
    }

    pub(super) fn shrink(&mut self) {
        if self.has_grown && self.input.is_empty() && self.output.is_empty() {
            (self.input, self.output, self.has_grown) = Default::default();
        }
    }

    /// Passes on what there is of the rest of a long message. True at its end.
    #[inline]
    pub(super) fn pass_rest(&mut self, to: Option<&mut Self>) -> bool {
        self.rest.0 == 0 || self.pass_piece(to)
    }

    #[inline(never)]
    fn pass_piece(&mut self, to: Option<&mut Self>) -> bool {
        let (left, is_passed) = &mut self.rest;
        let count = self.input.len().min(*left);
        match to.filter(|_| *is_passed) {
            Some(to) if to.is_full() => return false,
            Some(to) => to.output.extend_from_slice(&self.input[..count]),
            None => {}
        }
        self.input.advance(count);
        *left -= count;
        self.is_starved = *left > 0;
        *left == 0
    }

    /// True while the receiver has got a part of a message, so that it can be told nothing else.
    pub(super) const fn is_inside_message(&self) -> bool {
        matches!(self.rest, (1.., true))
    }
}
