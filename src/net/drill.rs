//! Failure drills: connections that behave as if their peer were dead, hanging or slow.
//!
//! A drill acts on the bytes of a connection, so everything above it (protocols, timeouts, retries, health checks) reacts as it
//! would to the real failure, without knowing about drills.
//!
//! Invariant: a write that succeeds has been passed to the real connection. A drill only refuses writes, and delays or drops what
//! the peer sends. What the proxy concludes about whether a request was sent is therefore as true as it is without a drill.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use super::io::{IdleState, Io};

/// Number of bytes that one connection holds back. Beyond that the peer has to wait, as it does for a slow reader.
const MOST_HELD: usize = 1 << 20;
/// Interval at which a connection that holds bytes back looks whether its drill has ended. With a timer, connections need not
/// register anywhere, which would cost them a lock even if there never is a drill.
const RECHECK: Duration = Duration::from_millis(50);

/// The failure that a drill simulates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrillFault {
    /// New connections are refused, and open ones are reset when they are next used.
    Fail,
    /// The peer receives what is sent to it, but nothing that it sends arrives until the drill ends.
    Hang,
    /// Everything that the peer sends arrives this much later.
    Slow(Duration),
}

/// The drill of one peer, shared by all connections to it. Clones refer to the same switch, and only they are equal.
// Ordering: Relaxed; the value stands alone, and a reader may act on one that is a moment old.
#[derive(Debug, Clone, Default)]
pub struct DrillSwitch(Arc<AtomicU64>);

impl DrillSwitch {
    const OFF: u64 = 0;
    const FAIL: u64 = u64::MAX;
    const HANG: u64 = u64::MAX - 1;

    /// Starts a drill, replaces it, or ends it with `None`.
    pub fn set(&self, fault: Option<DrillFault>) {
        let value = match fault {
            None => Self::OFF,
            Some(DrillFault::Fail) => Self::FAIL,
            Some(DrillFault::Hang) => Self::HANG,
            Some(DrillFault::Slow(delay)) => delay.as_nanos().min(Self::HANG.into()) as u64,
        };
        self.0.store(value, Ordering::Relaxed);
    }

    /// The failure that is simulated now. This costs one relaxed atomic load.
    #[inline]
    pub fn fault(&self) -> Option<DrillFault> {
        match self.setting().0 {
            Self::OFF => None,
            Self::FAIL => Some(DrillFault::Fail),
            Self::HANG => Some(DrillFault::Hang),
            nanos => Some(DrillFault::Slow(Duration::from_nanos(nanos))),
        }
    }

    /// The same as [`Self::fault`], in a form that is cheaper to store and to compare.
    #[inline]
    pub fn setting(&self) -> DrillSetting {
        DrillSetting(self.0.load(Ordering::Relaxed))
    }

    /// To be called before connecting to the peer.
    ///
    /// # Errors
    /// `ConnectionRefused` while the peer is simulated to be dead.
    pub fn allow_connect(&self) -> io::Result<()> {
        match self.fault() {
            Some(DrillFault::Fail) => Err(io::Error::new(
                io::ErrorKind::ConnectionRefused,
                "Connection refused (failure drill)",
            )),
            _ => Ok(()),
        }
    }

    /// Makes a connection follow this switch from now on, at the price of one atomic load for each read and write.
    pub fn attach(&self, io: Io) -> Io {
        Io::drilled(DrilledStream {
            io,
            switch: self.clone(),
            state: StreamState::Passing,
        })
    }
}

impl PartialEq for DrillSwitch {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for DrillSwitch {}

/// The position of a [`DrillSwitch`] at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DrillSetting(u64);

/// A connection that follows a [`DrillSwitch`].
pub(super) struct DrilledStream {
    pub(super) io: Io,
    switch: DrillSwitch,
    state: StreamState,
}

enum StreamState {
    Passing,
    /// Bytes have been read from the peer, and the reader has not been given them yet.
    Holding(Box<HeldBytes>),
    /// The connection has met [`DrillFault::Fail`]. It stays broken after the drill, because it may have lost bytes.
    Reset,
}

#[derive(Default)]
struct HeldBytes {
    /// What has been read, with the time of its arrival.
    chunks: VecDeque<(Instant, Bytes)>,
    length: usize,
    /// The end of the stream or its error, if one has followed the chunks.
    end: Option<io::Result<()>>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl DrilledStream {
    /// The current fault, or the error with which every operation on a broken connection fails.
    pub(super) fn check(&mut self) -> io::Result<Option<DrillFault>> {
        let fault = self.switch.fault();
        if fault == Some(DrillFault::Fail) {
            // The peer must not take the coming close for the regular end of a message.
            self.io.abort();
            self.state = StreamState::Reset;
        }
        match self.state {
            StreamState::Reset => Err(io::Error::new(
                io::ErrorKind::ConnectionReset,
                "Connection reset (failure drill)",
            )),
            StreamState::Passing | StreamState::Holding(_) => Ok(fault),
        }
    }

    pub(super) fn idle_state(&mut self) -> IdleState {
        match (self.check(), &self.state) {
            (Err(_), _) => IdleState::Closed,
            (Ok(_), StreamState::Holding(_)) => IdleState::Readable,
            (Ok(_), _) => self.io.idle_state(),
        }
    }

    pub(super) fn poll_read(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let fault = self.check()?;
        if fault.is_none() && matches!(self.state, StreamState::Passing) {
            return Pin::new(&mut self.io).poll_read(cx, buf);
        }
        self.poll_delayed(fault, cx, buf)
    }

    #[cold]
    fn poll_delayed(
        &mut self,
        fault: Option<DrillFault>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut held = match std::mem::replace(&mut self.state, StreamState::Passing) {
            StreamState::Holding(held) => held,
            StreamState::Passing | StreamState::Reset => Box::default(),
        };
        if fault.is_some() {
            held.fill(&mut self.io, cx);
        }
        let result = held.poll_release(fault, cx, buf);
        if !held.chunks.is_empty() || held.end.is_some() {
            self.state = StreamState::Holding(held);
        }
        result
    }
}

impl HeldBytes {
    /// Reads ahead, so that each chunk is delayed from its own arrival. Otherwise the delays of the responses that share an HTTP/2
    /// connection would add up.
    fn fill(&mut self, io: &mut Io, cx: &mut Context<'_>) {
        let mut space = [0; 8 << 10];
        while self.end.is_none() && self.length < MOST_HELD {
            let mut chunk = ReadBuf::new(&mut space);
            match Pin::new(&mut *io).poll_read(cx, &mut chunk) {
                Poll::Pending => return,
                Poll::Ready(Ok(())) if !chunk.filled().is_empty() => {
                    self.length += chunk.filled().len();
                    let bytes = Bytes::copy_from_slice(chunk.filled());
                    self.chunks.push_back((Instant::now(), bytes));
                }
                Poll::Ready(end) => self.end = Some(end),
            }
        }
    }

    /// Gives the reader the oldest chunk once that is due. The end of the stream has no delay of its own, because the proxy would
    /// otherwise send requests on connections that the peer has closed.
    fn poll_release(
        &mut self,
        fault: Option<DrillFault>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Some((arrived, bytes)) = self.chunks.front_mut() else {
            return self.end.take().map_or(Poll::Pending, Poll::Ready);
        };
        let delay = match fault {
            None => Duration::ZERO,
            Some(DrillFault::Slow(delay)) => delay,
            Some(DrillFault::Hang | DrillFault::Fail) => Duration::MAX,
        };
        while let left = delay.saturating_sub(arrived.elapsed())
            && !left.is_zero()
        {
            let timer = Box::pin(sleep_until(Instant::now() + left.min(RECHECK)));
            ready!(self.timer.insert(timer).as_mut().poll(cx));
        }
        let count = bytes.len().min(buf.remaining());
        buf.put_slice(&bytes[..count]);
        bytes.advance(count);
        self.length -= count;
        if bytes.is_empty() {
            self.chunks.pop_front();
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::memory;

    const SECOND: Duration = Duration::from_secs(1);

    /// A switch, a connection that follows it, and the peer's end.
    fn connection(fault: Option<DrillFault>) -> (DrillSwitch, Io, Io) {
        let switch = DrillSwitch::default();
        switch.set(fault);
        let (near, far) = memory::pair(1024);
        let near = switch.attach(near);
        (switch, near, far)
    }

    #[tokio::test(start_paused = true)]
    async fn each_byte_is_delayed_from_its_own_arrival() {
        let (_switch, mut near, mut far) = connection(Some(DrillFault::Slow(10 * SECOND)));
        let start = Instant::now();
        let send = async {
            far.write_u8(1).await.unwrap();
            sleep(SECOND).await;
            far.write_u8(2).await.unwrap();
        };
        let receive = async {
            let first = (near.read_u8().await.unwrap(), start.elapsed().as_secs());
            [first, (near.read_u8().await.unwrap(), start.elapsed().as_secs())]
        };
        assert_eq!(tokio::join!(send, receive).1, [(1, 10), (2, 11)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_hang_holds_a_limited_amount_and_loses_nothing() {
        let (switch, mut near, mut far) = connection(Some(DrillFault::Hang));
        let sent: Vec<u8> = (0..3 * MOST_HELD).map(|index| (index % 251) as u8).collect();
        let mut sending = tokio::spawn({
            let sent = sent.clone();
            async move { far.write_all(&sent).await.unwrap() }
        });
        assert!(timeout(5 * SECOND, near.read_u8()).await.is_err());
        assert!(timeout(SECOND, &mut sending).await.is_err());
        switch.set(None);
        let mut received = Vec::new();
        near.read_to_end(&mut received).await.unwrap();
        assert!(received == sent);
    }

    #[tokio::test]
    async fn a_failed_connection_sends_nothing_and_stays_broken() {
        let (switch, mut near, mut far) = connection(None);
        near.write_all(b"before").await.unwrap();
        switch.set(Some(DrillFault::Fail));
        assert!(switch.allow_connect().is_err());
        assert!(near.write_all(b"during").await.is_err());
        switch.set(None);
        assert!(switch.allow_connect().is_ok());
        assert!(near.write_all(b"after").await.is_err());
        assert_eq!(near.idle_state(), IdleState::Closed);
        drop(near);
        let mut received = String::new();
        far.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "before");
    }
}
