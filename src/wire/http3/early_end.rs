//! Waits that let a browser see a response that has ended early: before its own end, or before that of the upload.

use std::future::poll_fn;
use std::rc::Rc;
use std::time::Duration;

use bellwether_net::wheel::TICK;

use super::server::{Settled, Shared};
use super::stream::Stream;
use super::uplink::{self, Arrived};
use crate::linger;

impl<S> Shared<S> {
    /// Lets the beginning of a broken response arrive, which its reset would discard. Chromium repeats even a POST that is reset
    /// before its head. Of a response that the client does not read, only the head is waited for.
    pub(super) async fn delay_reset(&self, stream: &Rc<Stream>, settled: Settled<'_>, is_read: bool) {
        /// Time for the client to read a head that it has acknowledged.
        const READ: Duration = Duration::from_millis(100);
        const LONGEST_PAUSE: Duration = Duration::from_millis(500);
        const AT_MOST: Duration = Duration::from_secs(60);
        let Self { streams, blocked, .. } = self;
        let wheel = &streams.tools.wheel;
        // It reads no head before its upload has ended.
        if stream.is_unread.get() && stream.incoming.borrow().guard.left().is_some() {
            _ = blocked.flush(stream);
            self.finish_upload(stream, false).await;
        }
        let delivered = async {
            if is_read {
                drop(poll_fn(|_| blocked.flush(stream)).await);
                stream.outgoing.borrow_mut().put_marker();
            }
            // If there is no room, the connection's task writes the rest.
            _ = blocked.flush(stream);
            let mut pause = TICK;
            while !stream.outgoing.borrow().is_acknowledged() {
                wheel.sleep_until(wheel.now().plus(pause)).await;
                pause = (2 * pause).min(LONGEST_PAUSE);
            }
            wheel.sleep_until(wheel.now().plus(READ)).await;
        };
        let given_up = async {
            let until = wheel.now().plus(AT_MOST);
            loop {
                wheel.sleep_until(wheel.now().plus(LONGEST_PAUSE)).await;
                // Only the reset frees what the client has not acknowledged.
                if wheel.now() >= until || streams.tools.level().resets_streams() {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            () = settled => {}
            () = delivered => {}
            () = given_up => {}
        }
    }

    /// Reads the rest of an upload whose response is complete. Chromium never shows the response to one that is stopped, so one of
    /// known length may go on while the client sends on any stream: its uploads may share a slow link.
    pub(super) async fn finish_upload(&self, stream: &Stream, is_call: bool) {
        const SILENCE: Duration = Duration::from_secs(10);
        let tools = &self.streams.tools;
        let began = tools.wheel.now();
        let mut heard = began;
        loop {
            let before = Arrived::on(&self.connection);
            linger::discard(tools, is_call, |cx| {
                (stream.incoming.borrow_mut().poll_content(cx)).map(Result::transpose)
            })
            .await;
            let (now, incoming) = (tools.wheel.now(), stream.incoming.borrow());
            if Arrived::on(&self.connection).has_frames_since(before) {
                heard = now;
            }
            let has_more = incoming.broken.is_none() && incoming.guard.left().is_some_and(|left| left > 0);
            let is_late = now >= heard.plus(SILENCE).min(began.plus(uplink::AT_MOST));
            if !has_more || is_late || tools.level().resets_streams() {
                return;
            }
        }
    }
}
