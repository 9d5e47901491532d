//! A body that is compressed while it is passed on.
//!
//! Invariants: when the service pauses, the client can decode everything that it has sent. A body that breaks off does not
//! get the end mark of its coding.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::Frame;

use bellwether_message::compression::BodyEncoder;
use bellwether_wire::{BodyError, Content};

/// Bytes that are compressed before the other tasks of the worker get their turn.
const SLICE: usize = 16 * 1024;

/// A body with its encoder.
#[derive(Debug)]
pub(crate) struct CompressedBody<B> {
    pub(crate) inner: B,
    /// None after the end of `inner`.
    encoder: Option<BodyEncoder>,
    /// Data that has been read and not yet compressed.
    input: Bytes,
    trailers: Option<Frame<Bytes>>,
    is_flushed: bool,
    /// Bytes that may be compressed in this turn.
    budget: usize,
}

impl<B: Content> CompressedBody<B> {
    pub(crate) fn new(inner: B, encoder: BodyEncoder) -> Self {
        Self {
            inner,
            encoder: Some(encoder),
            input: Bytes::new(),
            trailers: None,
            is_flushed: true,
            budget: SLICE,
        }
    }

    #[inline(never)]
    pub(crate) fn poll_frame(
        &mut self,
        task: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let failed = |_: io::Error| BodyError::Abandoned("compression failed");
        while let Some(encoder) = &mut self.encoder {
            if self.budget == 0 {
                self.budget = SLICE;
                // Unlike a plain wake-up, this also lets the runtime look at its sockets first.
                if std::pin::pin!(tokio::task::yield_now()).poll(task).is_pending() {
                    return Poll::Pending;
                }
            }
            let mut is_finished = false;
            if self.input.is_empty() {
                match Pin::new(&mut self.inner).poll_frame(task)? {
                    Poll::Pending if self.is_flushed => return Poll::Pending,
                    Poll::Pending => {
                        self.is_flushed = true;
                        encoder.input().flush().map_err(failed)?;
                    }
                    Poll::Ready(Some(frame)) if frame.is_data() => {
                        self.input = frame.into_data().unwrap_or_default();
                    }
                    Poll::Ready(trailers) => {
                        self.trailers = trailers;
                        is_finished = true;
                    }
                }
            } else {
                let slice = self.input.split_to(self.input.len().min(self.budget));
                self.budget -= slice.len();
                self.is_flushed = false;
                encoder.input().write_all(&slice).map_err(failed)?;
            }
            let output = match is_finished {
                true => (self.encoder.take())
                    .map_or(Ok(Bytes::new()), BodyEncoder::finish)
                    .map_err(failed)?,
                false => encoder.output(),
            };
            if !output.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(output))));
            }
        }
        Poll::Ready(self.trailers.take().map(Ok))
    }
}
