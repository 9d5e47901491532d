//! A response that is read ahead of its client.
//!
//! Invariants: nothing is held back from a client that has room. Without space, the rest comes at the speed of the client.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bellwether_core::Reason;
use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};

use super::spool::Spool;
use crate::disk;
use crate::forward::body::Body;
use bellwether_message::replay::StoredContent as _;
use bellwether_snapshot::files::BufferSpace;
use bellwether_wire::{BodyError, Content as _, Spliced};

/// Greatest file of one response.
const MAX_FILE: u64 = 1 << 30;

#[derive(Debug)]
pub(crate) struct BufferedBody {
    /// Keeps the context after its end, so that the request is recorded when the client has everything.
    pub(crate) inner: Body,
    spool: Spool,
    /// Bytes of the spool that the client has.
    sent: u64,
    /// Trailers or an error behind the spool.
    last: Option<Result<Frame<Bytes>, BodyError>>,
    is_full: bool,
}

impl BufferedBody {
    pub(crate) fn new(mut inner: Body, space: &Arc<BufferSpace>) -> Self {
        if let Some(edge) = inner.context_mut().and_then(|cx| cx.edge.as_mut()) {
            edge.is_read_ahead = true;
        }
        Self {
            inner,
            spool: Spool::new(space),
            sent: 0,
            last: None,
            is_full: false,
        }
    }

    const fn waiting(&self) -> u64 {
        self.spool.len() - self.sent
    }

    /// Takes what the service has sent. True if that is waited for, and not the disk or the client.
    fn read_ahead(&mut self, task: &mut Context<'_>) -> bool {
        while !self.is_full && !self.inner.is_end_stream() && self.spool.len() < MAX_FILE {
            // The other half is for requests, which fail without space.
            match self.spool.poll_room(task, true) {
                Poll::Pending => break,
                Poll::Ready(Err(error)) => {
                    self.is_full = true;
                    if let Some(cx) = self.inner.context() {
                        disk::warn(
                            cx,
                            &self.spool.space().directory,
                            "a response cannot be buffered",
                            &error,
                        );
                    }
                }
                Poll::Ready(Ok(())) => match Pin::new(&mut self.inner).poll_frame(task) {
                    Poll::Pending => return true,
                    Poll::Ready(Some(Ok(frame))) if frame.is_data() => {
                        self.spool.push(frame.into_data().unwrap_or_default());
                    }
                    Poll::Ready(last) => self.last = last,
                },
            }
        }
        false
    }

    #[inline(never)]
    pub(crate) fn poll_frame(
        &mut self,
        task: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if self.waiting() == 0 {
            return match self.last.take() {
                None => Pin::new(&mut self.inner).poll_frame(task),
                last => Poll::Ready(last),
            };
        }
        let read = self.spool.poll_read_at(task, self.sent);
        if read.is_pending() {
            self.read_ahead(task);
        }
        let Ok(data) = ready!(read) else {
            return Poll::Ready(Some(
                self.inner.fail(Reason::Internal, "the buffer cannot be read"),
            ));
        };
        self.sent += data.len() as u64;
        if self.waiting() == 0 {
            (self.spool, self.sent, self.is_full) = (Spool::new(self.spool.space()), 0, false);
        }
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    #[inline(never)]
    pub(crate) fn poll_overdue(&mut self, task: &mut Context<'_>) -> Poll<()> {
        match self.read_ahead(task) {
            true => Poll::Pending,
            false => self.inner.poll_overdue(task),
        }
    }

    pub(crate) fn splice(&mut self) -> Option<Spliced> {
        if self.waiting() == 0 {
            self.inner.splice()
        } else {
            None
        }
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        self.waiting() == 0 && self.last.is_none() && self.inner.is_end_stream()
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        let rest = self.inner.size_hint().exact();
        rest.map_or_else(SizeHint::default, |rest| {
            SizeHint::with_exact(rest + self.waiting())
        })
    }
}

impl Drop for BufferedBody {
    fn drop(&mut self) {
        let (waiting, is_read) = (self.waiting(), self.inner.is_end_stream());
        if let Some(cx) = self.inner.context_mut() {
            cx.record.bytes_out -= waiting;
            if is_read && waiting == 0 {
                cx.complete();
            }
        }
    }
}
