//! Turns for the responses of a connection whose send window is full.
//!
//! quinn wakes all blocked writers at once, and the first takes all the room, so two downloads would starve every other response.
//! Here the task of the connection writes for them, round robin.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker};

use quinn::WriteError;

use super::stream::Stream;

/// Streams that wait for room, the one that has waited longest first.
pub(super) struct BlockedStreams {
    waiting: RefCell<VecDeque<Weak<Stream>>>,
    /// Task of the connection, which calls [`Self::take_turns`] whenever it is woken.
    task: Waker,
}

impl BlockedStreams {
    pub(super) fn new(task: Waker) -> Self {
        Self {
            waiting: RefCell::default(),
            task,
        }
    }

    /// Writes what a stream has. If that is pending, its task is woken with each progress.
    pub(super) fn flush(&self, stream: &Rc<Stream>) -> Poll<Result<(), WriteError>> {
        if stream.is_blocked.get() {
            return Poll::Pending;
        }
        let flushed = self.write(stream);
        if flushed.is_pending() {
            self.waiting.borrow_mut().push_back(Rc::downgrade(stream));
        }
        flushed
    }

    /// Offers the room to each stream. One that takes some of it goes to the end.
    pub(super) fn take_turns(&self) {
        let mut waiting = self.waiting.borrow_mut();
        let mut served = Vec::new();
        waiting.retain(|entry| {
            let Some(stream) = entry.upgrade() else {
                return false;
            };
            let before = stream.outgoing.borrow().writes;
            // After an error the stream's own write gets it again.
            if self.write(&stream).is_pending() {
                if stream.outgoing.borrow().writes == before {
                    return true;
                }
                served.push(Weak::clone(entry));
            }
            stream.task.wake_by_ref();
            false
        });
        waiting.extend(served);
    }

    fn write(&self, stream: &Stream) -> Poll<Result<(), WriteError>> {
        let flushed = (stream.outgoing.borrow_mut()).poll_flush(&mut Context::from_waker(&self.task));
        stream.is_blocked.set(flushed.is_pending());
        flushed
    }
}
