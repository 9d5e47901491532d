//! Limits on reading the rest of an upload after its response.
//!
//! Many clients read a response only when they have sent all, and lose it if their upload is cut.

use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

use bellwether_core::Moment;
use bellwether_core::shed::OverloadLevel;
use bellwether_headers::{HeaderFlags, Headers};
use bellwether_net::wheel::Timer;
use bytes::Bytes;
use http_body::Frame;

use crate::Toolbox;

/// Time in which a client must send [`STEP_BYTES`] to be read on.
const STEP: Duration = Duration::from_secs(2);
const STEP_BYTES: usize = 16 * 1024;
/// Time for which it may go on sending.
const AT_MOST: Duration = Duration::from_secs(30);
/// The same for a call, so that one with a single message can end without a reset.
const OF_CALL: Duration = Duration::from_millis(250);
/// Greatest number of bytes that are read in an overload.
const IN_OVERLOAD: usize = 256 * 1024;

/// Progress of an upload that is read only to be dropped.
pub(crate) struct Linger<'a> {
    tools: &'a Toolbox,
    timer: &'a Timer,
    until: Moment,
    dropped: usize,
}

impl<'a> Linger<'a> {
    /// Sets the timer, which expires when the client sends too slowly.
    pub(crate) fn begin(tools: &'a Toolbox, timer: &'a Timer) -> Self {
        let now = tools.wheel.now();
        timer.set(now.plus(STEP));
        Self {
            tools,
            timer,
            until: now.plus(AT_MOST),
            dropped: 0,
        }
    }

    /// Counts bytes that were read; false if no more should be.
    pub(crate) fn goes_on_after(&mut self, count: usize) -> bool {
        let steps = self.dropped / STEP_BYTES;
        self.dropped = self.dropped.saturating_add(count);
        let now = self.tools.wheel.now();
        if self.dropped / STEP_BYTES > steps {
            self.timer.set(now.plus(STEP));
        }
        let is_overloaded = self.tools.connection_level() > OverloadLevel::Normal;
        now < self.until && !(is_overloaded && self.dropped > IN_OVERLOAD)
    }
}

/// True for a call of gRPC, gRPC-Web or Connect that may be a stream. Its client can send until it is stopped, and read the status
/// only then. Not for a browser, which may miss the response to an upload that is stopped.
pub(crate) fn is_call(headers: &Headers) -> bool {
    !headers.has(HeaderFlags::CONTENT_LENGTH)
        && headers.get(&http::header::CONTENT_TYPE).is_some_and(|kind| {
            let kind = kind.as_bytes();
            kind.starts_with(b"application/grpc") || kind.starts_with(b"application/connect+")
        })
        && !crate::streams::is_from_browser(headers)
}

/// Reads and drops the rest of a stream's content, until it ends, fails or takes too long.
pub(crate) async fn discard<E>(
    tools: &Toolbox,
    is_call: bool,
    mut poll_frame: impl FnMut(&mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, E>>>,
) {
    let timer = tools.wheel.timer();
    let mut linger = Linger::begin(tools, &timer);
    if is_call {
        linger.until = tools.wheel.now().plus(OF_CALL);
    }
    poll_fn(|cx| {
        loop {
            match poll_frame(cx) {
                Poll::Ready(Some(Ok(frame)))
                    if linger.goes_on_after(frame.data_ref().map_or(0, Bytes::len)) => {}
                Poll::Ready(_) => return Poll::Ready(()),
                Poll::Pending => return timer.poll_expired(cx),
            }
        }
    })
    .await;
}
