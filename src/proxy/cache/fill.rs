//! Reads a body into the cache, as fast as the service sends it and whatever its clients do.
//!
//! A body of known length has its memory from the start, so other requests can read it while it arrives. A body of unknown length
//! may turn out too large, and the one connection could then serve several clients only at the pace of the slowest. So the others
//! wait for its end, and only the client that has asked for it reads along.
//!
//! Invariant: a body that has broken off is never stored.

use std::future::poll_fn;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll};

use bellwether_cache::{ContentWriter, Entry, Failure, PATIENCE, Progress, Ticket};
use bellwether_core::Reason;
use bellwether_net::wheel::Timer;
use bellwether_snapshot::Route;
use bellwether_telemetry::NotStored;
use bytes::Bytes;
use http_body::{Body as _, Frame};

use super::body::Remainder;
use super::report;
use crate::forward::body::Body;
use crate::worker::Worker;

pub(super) struct Fill {
    pub(super) body: Body,
    pub(super) writer: ContentWriter,
    pub(super) ticket: Ticket,
    pub(super) entry: Arc<Entry>,
    pub(super) replaced: Option<Arc<Entry>>,
    pub(super) is_shareable: bool,
    /// Where the client takes the body over if it cannot be stored.
    pub(super) remainder: Weak<Remainder>,
    pub(super) worker: Rc<Worker>,
    pub(super) route: Arc<Route>,
}

/// Why a body is not stored, and the frame that has been read but not written.
struct Stop(NotStored, Option<Frame<Bytes>>);

impl Fill {
    /// Takes what has arrived, and leaves the rest to a task. A small body is thus complete before its client gets the head.
    pub(super) async fn start(mut self) {
        if !self.is_shareable {
            self.ticket.stop_coalescing();
        } else if self.has_length() {
            self.ticket.share(&self.entry);
        }
        let mut running = Box::pin(self.run());
        if poll_fn(|task| Poll::Ready(running.as_mut().poll(task)))
            .await
            .is_pending()
        {
            tokio::task::spawn_local(running);
        }
    }

    fn has_length(&self) -> bool {
        self.entry.content.length().is_some()
    }

    async fn run(mut self) {
        let wheel = &self.worker.tools.wheel;
        let patience = wheel.timer();
        // The body may be an endless stream, or its endpoint may hang.
        patience.set(wheel.recent().plus(PATIENCE));
        let stored = match poll_fn(|task| self.poll_body(task, &patience)).await {
            Ok(()) => {
                (self.writer.finish()).and_then(|()| self.ticket.finish(&self.entry, self.is_shareable))
            }
            Err(Stop(reason, frame)) => {
                match reason {
                    NotStored::Incomplete => {
                        let failure = Failure::Proxy(Reason::UpstreamClosed);
                        self.ticket.release(Progress::Failed(failure));
                    }
                    _ => {
                        if let Some(outdated) = &self.replaced {
                            self.ticket.discard(outdated);
                        }
                        self.ticket.stop_coalescing();
                    }
                }
                if let (Some(remainder), Some(frame)) = (self.remainder.upgrade(), frame) {
                    remainder.set(frame, self.body);
                }
                Err(reason)
            }
        };
        match stored {
            Ok(()) => report::stored(&self.route),
            Err(reason) => report::not_stored(&self.worker, &self.route, reason),
        }
    }

    fn poll_body(&mut self, task: &mut Context<'_>, patience: &Timer) -> Poll<Result<(), Stop>> {
        while patience.poll_expired(task).is_ready() {
            if self.has_length() {
                self.ticket.release(Progress::Abandoned);
            } else if self.writer.has_readers() {
                self.ticket.stop_coalescing();
            } else {
                return Poll::Ready(Err(Stop(NotStored::Stream, None)));
            }
            patience.set(self.worker.tools.wheel.now().plus(PATIENCE));
        }
        while let Some(frame) = std::task::ready!(Pin::new(&mut self.body).poll_frame(task)) {
            let frame = frame.or(Err(Stop(NotStored::Incomplete, None)))?;
            let written = frame
                .data_ref()
                .map_or(Err(NotStored::Stream), |data| self.writer.write(data));
            if let Err(reason) = written {
                return Poll::Ready(Err(Stop(reason, Some(frame))));
            }
        }
        Poll::Ready(Ok(()))
    }
}
