//! Buffers that the client connections of a worker share.
//!
//! A connection holds a buffer only while there are bytes in it. So an idle one needs no memory for buffers, and busy ones use the
//! same few, which stay in the processor's cache.

use std::cell::RefCell;
use std::mem;

use bytes::BytesMut;

/// Largest buffer that is kept.
const LARGEST: usize = 32 * 1024;

/// Place for one empty buffer.
#[derive(Debug, Default)]
pub(crate) struct SpareBuffer(RefCell<BytesMut>);

impl SpareBuffer {
    /// Lends the buffer to a connection that has none.
    #[inline]
    pub(super) fn lend(&self, buffer: &mut BytesMut) {
        if buffer.capacity() == 0 {
            mem::swap(buffer, &mut self.0.borrow_mut());
        }
    }

    /// Takes the buffer of a connection, unless it has bytes.
    #[inline]
    pub(super) fn take_back(&self, buffer: &mut BytesMut) {
        if !buffer.is_empty() {
            return;
        }
        let buffer = mem::take(buffer);
        if buffer.capacity() <= LARGEST {
            self.0.replace(buffer);
        }
    }
}

/// Spare buffers of a worker. Apart, because a request keeps a part of the one that it was read into.
#[derive(Debug, Default)]
pub(crate) struct SpareBuffers {
    pub(super) input: SpareBuffer,
    pub(super) output: SpareBuffer,
}
