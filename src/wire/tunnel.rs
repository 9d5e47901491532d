//! Tunnels: raw bytes copied both ways, after a switch of protocols (WebSocket, extended CONNECT) and on TCP listeners.
//!
//! Each direction ends on its own: when one side closes its half, the other direction goes on until it ends too, or until no byte
//! has moved in either direction for the idle time. A direction holds one buffer, and only while there are bytes in it.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::AsyncWrite;

use super::http2::StreamTunnel;
use bellwether_net::Io;
use bellwether_net::wheel::Wheel;

/// Size of the buffer of one direction.
const BUFFER: usize = 16 * 1024;

thread_local! {
    /// Buffer that all tunnels of a worker read into. It is replaced only if a slow receiver still has a part of it.
    static SPARE: Cell<BytesMut> = Cell::default();
}

/// Time limit for a last message and the end of the stream after it.
const FAREWELL: Duration = Duration::from_secs(1);

/// Time for which the rest of a stream that is reset waits for a client that does not read.
const DRAIN: Duration = Duration::from_secs(5);

/// End of a tunnel.
#[derive(Debug)]
pub enum Tunnel {
    /// A whole connection.
    Stream(Box<ConnectionTunnel>),
    /// Single HTTP/2 stream.
    Http2(Box<StreamTunnel>),
}

/// Connection with bytes that were read ahead.
#[derive(Debug)]
pub struct ConnectionTunnel {
    io: Io,
    early: Bytes,
    /// Bytes that are not yet written; empty while TLS may still hold the last of them.
    pending: Option<Bytes>,
    /// Error with which reading has ended.
    read_error: Option<io::Error>,
}

/// Many programs close without TLS's `close_notify`, and a reset would destroy what their peer has yet to read. A sidecar does so
/// only when it dies.
fn is_orderly_end(error: &io::Error, io: &Io) -> bool {
    error.kind() == io::ErrorKind::UnexpectedEof && !io.is_of_mesh()
}

impl Tunnel {
    /// Creates the end for a whole connection; `early` was read from it before the switch.
    pub fn stream(io: Io, early: Bytes) -> Self {
        Self::Stream(Box::new(ConnectionTunnel {
            io,
            early,
            pending: None,
            read_error: None,
        }))
    }

    /// Reads the next bytes; `None` at the end of this direction.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        match self {
            Self::Stream(stream) => {
                if !stream.early.is_empty() {
                    return Poll::Ready(Ok(Some(std::mem::take(&mut stream.early))));
                }
                let mut buffer = SPARE.take();
                buffer.reserve(BUFFER);
                let read = tokio_util::io::poll_read_buf(Pin::new(&mut stream.io), cx, &mut buffer);
                let bytes = (!buffer.is_empty()).then(|| buffer.split().freeze());
                SPARE.set(buffer);
                Poll::Ready(match ready!(read) {
                    Ok(_) => Ok(bytes),
                    Err(error) if is_orderly_end(&error, &stream.io) => Ok(None),
                    Err(error) => Err(stream.read_error.insert(error).kind().into()),
                })
            }
            Self::Http2(stream) => stream.poll_read(cx),
        }
    }

    /// Takes bytes for sending; call only after [`Tunnel::poll_ready`] was ready.
    fn start_write(&mut self, bytes: Bytes) {
        match self {
            Self::Stream(stream) => stream.pending = Some(bytes),
            Self::Http2(stream) => stream.start_write(bytes),
        }
    }

    /// Ready when everything taken so far has been sent.
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Stream(stream) => {
                let Some(pending) = &mut stream.pending else {
                    return Poll::Ready(Ok(()));
                };
                while !pending.is_empty() {
                    let count = ready!(Pin::new(&mut stream.io).poll_write(cx, pending))?;
                    if count == 0 {
                        return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
                    }
                    pending.advance(count);
                }
                let flushed = ready!(Pin::new(&mut stream.io).poll_flush(cx));
                stream.pending = None;
                Poll::Ready(flushed)
            }
            Self::Http2(stream) => stream.poll_ready(cx),
        }
    }

    /// Sends a last message to this side and ends the direction. Incoming bytes are still read for a moment, because closing a
    /// socket with unread bytes resets it and can destroy the message.
    pub async fn farewell(&mut self, words: Bytes, wheel: &Wheel) {
        let timer = wheel.timer();
        timer.set(wheel.now().plus(FAREWELL));
        let saying = async {
            poll_fn(|cx| self.poll_ready(cx)).await?;
            self.start_write(words);
            poll_fn(|cx| self.poll_ready(cx)).await?;
            poll_fn(|cx| self.poll_finish(cx)).await?;
            while poll_fn(|cx| self.poll_read(cx)).await?.is_some() {}
            io::Result::Ok(())
        };
        tokio::select! {
            // Errors do not matter: the tunnel ends in any case.
            _heard_or_not = saying => {}
            () = poll_fn(|cx| timer.poll_expired(cx)) => {}
        }
    }

    /// True if the peer has closed its side, or if unread bytes could hide that.
    pub fn may_have_closed(&self) -> bool {
        matches!(self, Self::Stream(stream) if stream.io.may_have_closed())
    }

    /// Reads the next bytes of a whole connection, and keeps them for the other side. False at its end.
    pub async fn read_ahead(&mut self) -> bool {
        self.try_read_ahead().await.unwrap_or(false)
    }

    /// Like [`Self::read_ahead`], but tells an orderly end from an abort.
    ///
    /// # Errors
    /// The peer has aborted the connection.
    pub async fn try_read_ahead(&mut self) -> io::Result<bool> {
        let Self::Stream(stream) = self else {
            return Ok(false);
        };
        poll_fn(|cx| {
            let mut early = BytesMut::from(std::mem::take(&mut stream.early));
            let read = tokio_util::io::poll_read_buf(Pin::new(&mut stream.io), cx, &mut early);
            stream.early = early.freeze();
            Poll::Ready(match ready!(read) {
                Err(error) if is_orderly_end(&error, &stream.io) => Ok(false),
                read => read.map(|count| count > 0),
            })
        })
        .await
    }

    /// Number of bytes that have been read ahead.
    pub fn bytes_ahead(&self) -> usize {
        match self {
            Self::Stream(stream) => stream.early.len(),
            Self::Http2(_) => 0,
        }
    }

    /// These bytes.
    pub fn ahead(&self) -> &[u8] {
        match self {
            Self::Stream(stream) => &stream.early,
            Self::Http2(_) => &[],
        }
    }

    /// Error with which reading from a whole connection has ended.
    pub fn take_read_error(&mut self) -> Option<io::Error> {
        match self {
            Self::Stream(stream) => stream.read_error.take(),
            Self::Http2(_) => None,
        }
    }

    /// Makes the coming close a reset, so that the peer does not take the received part for the whole.
    pub fn abort(&mut self) {
        match self {
            Self::Stream(stream) => stream.io.abort(),
            // A stream that is dropped before its end is reset.
            Self::Http2(_) => {}
        }
    }

    /// Ends this direction.
    fn poll_finish(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Stream(stream) => Pin::new(&mut stream.io).poll_shutdown(cx),
            Self::Http2(stream) => Poll::Ready(stream.finish()),
        }
    }
}

/// Number of bytes that a tunnel has carried.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Carried {
    /// Bytes from the client to the endpoint.
    pub up: u64,
    /// Bytes from the endpoint to the client.
    pub down: u64,
}

/// Reason why a tunnel ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TunnelEnd {
    /// Both sides had finished; or the endpoint had, and was gone when the client sent more.
    Finished,
    /// No byte moved for the idle time.
    Idle,
    /// The connection of this side failed.
    Broken(Side),
    /// The observer ended it ([`TunnelObserver::wish`]).
    Told,
}

/// Side of a tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// The side that connected to the proxy.
    Client,
    /// The side that the proxy connected to.
    Endpoint,
}

/// Decision whether a tunnel goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TunnelDecision {
    /// The tunnel goes on.
    GoOn,
    /// The tunnel ends now.
    End,
}

/// Observer of a tunnel, called from the tunnel's task.
pub trait TunnelObserver {
    /// Called before anything is moved. The observer may keep the task's waker, to end the tunnel later.
    fn wish(&mut self, cx: &mut Context<'_>) -> TunnelDecision;

    /// True if no bytes may move, as of the last [`wish`](Self::wish). The observer wakes the task when they may.
    fn holds_bytes(&self) -> bool {
        false
    }

    /// Called with the totals whenever bytes have moved.
    fn moved(&mut self, carried: Carried);

    /// Called with the endpoint's bytes before they are sent to the client.
    fn said(&mut self, _bytes: &[u8]) {}

    /// Called with the client's bytes before they are sent to the endpoint.
    fn client_said(&mut self, _bytes: &[u8]) {}

    /// Called once when the client has closed its half, or its connection has failed.
    fn client_finished(&mut self) {}

    /// The same for the endpoint.
    fn endpoint_finished(&mut self) {}
}

/// Observer that does nothing.
impl TunnelObserver for () {
    fn wish(&mut self, _cx: &mut Context<'_>) -> TunnelDecision {
        TunnelDecision::GoOn
    }

    fn moved(&mut self, _carried: Carried) {}
}

#[derive(Debug)]
struct CopyDirection {
    from: Side,
    to: Side,
    read_done: bool,
    finished: bool,
}

impl CopyDirection {
    fn new(from: Side, to: Side) -> Self {
        Self {
            from,
            to,
            read_done: false,
            finished: false,
        }
    }
}

/// Copies both ways until both directions have ended.
pub async fn copy(
    client: &mut Tunnel,
    endpoint: &mut Tunnel,
    wheel: &Wheel,
    idle: Option<Duration>,
    watch: &mut impl TunnelObserver,
) -> (Carried, TunnelEnd) {
    let mut carried = Carried::default();
    let mut up = CopyDirection::new(Side::Client, Side::Endpoint);
    let mut down = CopyDirection::new(Side::Endpoint, Side::Client);
    let timer = wheel.timer();
    if let Some(idle) = idle {
        timer.set(wheel.now().plus(idle));
    }
    let mut was_draining = false;
    let ended = poll_fn(|cx| {
        if watch.wish(cx) == TunnelDecision::End {
            return Poll::Ready(TunnelEnd::Told);
        }
        if watch.holds_bytes() {
            return Poll::Pending;
        }
        let before = carried;
        let was_reading = !up.read_done;
        let first = poll_direction(cx, client, endpoint, &mut up, &mut carried.up, |bytes| {
            watch.client_said(bytes);
        });
        if was_reading && (up.read_done || first == Err(Side::Client)) {
            watch.client_finished();
        }
        let was_open = !down.read_done;
        let second = poll_direction(cx, endpoint, client, &mut down, &mut carried.down, |bytes| {
            watch.said(bytes);
        });
        if was_open && (down.read_done || first.and(second) == Err(Side::Endpoint)) {
            watch.endpoint_finished();
        }
        if carried != before {
            watch.moved(carried);
        }
        // A stream that is reset keeps what has arrived (RFC 9113 §8.1), and its reader learns of the reset after that.
        let is_draining =
            first == Err(Side::Endpoint) && matches!(endpoint, Tunnel::Http2(_)) && !down.finished;
        match if is_draining { second } else { first.and(second) } {
            // The endpoint had finished; further bytes of the client have no receiver.
            Err(Side::Endpoint) if down.finished => return Poll::Ready(TunnelEnd::Finished),
            Err(side) => return Poll::Ready(TunnelEnd::Broken(side)),
            Ok(()) if up.finished && down.finished => return Poll::Ready(TunnelEnd::Finished),
            Ok(()) => {}
        }
        if let Some(idle) = if is_draining { Some(DRAIN) } else { idle } {
            if std::mem::replace(&mut was_draining, is_draining) != is_draining || carried != before {
                timer.set(wheel.now().plus(idle));
            }
            if timer.poll_expired(cx).is_ready() {
                return Poll::Ready(first.map_or_else(TunnelEnd::Broken, |()| TunnelEnd::Idle));
            }
        }
        Poll::Pending
    })
    .await;
    (carried, ended)
}

/// Moves bytes while both sides allow it; returns the side that has failed, if one has. Each call moves a bounded amount, so that
/// other directions get their turn.
fn poll_direction(
    cx: &mut Context<'_>,
    from: &mut Tunnel,
    to: &mut Tunnel,
    state: &mut CopyDirection,
    count: &mut u64,
    mut pass: impl FnMut(&[u8]),
) -> Result<(), Side> {
    let (at_from, at_to) = (state.from, state.to);
    for _ in 0..16 {
        if state.finished {
            return Ok(());
        }
        match to.poll_ready(cx) {
            Poll::Ready(Ok(())) => {}
            Poll::Ready(Err(_)) => return Err(at_to),
            Poll::Pending => return Ok(()),
        }
        if state.read_done {
            match to.poll_finish(cx) {
                Poll::Ready(result) => result.map_err(|_broken| at_to)?,
                Poll::Pending => return Ok(()),
            }
            state.finished = true;
            return Ok(());
        }
        match from.poll_read(cx) {
            Poll::Ready(Ok(Some(bytes))) => {
                *count += bytes.len() as u64;
                pass(&bytes);
                to.start_write(bytes);
            }
            Poll::Ready(Ok(None)) => state.read_done = true,
            Poll::Ready(Err(_)) => return Err(at_from),
            Poll::Pending => return Ok(()),
        }
    }
    cx.waker().wake_by_ref();
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::task::JoinHandle;

    use super::*;
    use crate::Toolbox;
    use crate::testing::{Raw, run, secs, sleep};
    use bellwether_net::memory;

    /// Bytes that a socket buffers for a peer that does not read.
    const CAPACITY: usize = 4 * 1024;

    struct Ends {
        client: Raw,
        endpoint: Raw,
        carried: JoinHandle<(Carried, TunnelEnd)>,
    }

    fn tunnel(tools: &Toolbox, early: &'static [u8], idle: Option<Duration>) -> Ends {
        let (client, near) = memory::pair(CAPACITY);
        let (endpoint, far) = memory::pair(CAPACITY);
        let wheel = tools.wheel.clone();
        let carried = tokio::task::spawn_local(async move {
            let mut near = Tunnel::stream(near, Bytes::from_static(early));
            let mut far = Tunnel::stream(far, Bytes::new());
            copy(&mut near, &mut far, &wheel, idle, &mut ()).await
        });
        Ends {
            client: Raw { io: client },
            endpoint: Raw { io: endpoint },
            carried,
        }
    }

    fn heard(text: &str, closed: bool) -> (String, bool) {
        (text.to_owned(), closed)
    }

    #[test]
    fn bytes_that_tls_holds_reach_a_slow_receiver_without_further_ones() {
        run(|tools| async move {
            let (mut client, near) = memory::pair(CAPACITY);
            let (mut endpoint, far) = memory::pair(CAPACITY);
            // Like TLS, this takes more than the socket has room for.
            let far = Io::boxed(tokio::io::BufWriter::with_capacity(4 * BUFFER, far));
            let wheel = tools.wheel.clone();
            tokio::task::spawn_local(async move {
                let [mut near, mut far] = [near, far].map(|io| Tunnel::stream(io, Bytes::new()));
                copy(&mut near, &mut far, &wheel, None, &mut ()).await
            });
            let mut message = [7; 2 * CAPACITY];
            client.write_all(&message).await.unwrap();
            sleep(secs(1)).await;
            tokio::select! {
                read = endpoint.read_exact(&mut message) => assert_eq!(read.unwrap(), 2 * CAPACITY),
                () = sleep(secs(10)) => panic!("the end of the message is stuck"),
            }
        });
    }

    #[test]
    fn either_side_may_end_first_and_the_other_goes_on() {
        run(|tools| async move {
            for client_first in [true, false] {
                let Ends {
                    client,
                    endpoint,
                    carried,
                } = tunnel(&tools, b"", None);
                let (mut first, mut second) = if client_first {
                    (client, endpoint)
                } else {
                    (endpoint, client)
                };
                first.send("that is all").await;
                first.io.shutdown().await.unwrap();
                assert_eq!(second.receive().await, heard("that is all", true));
                // Long after, and more than once.
                for _ in 0..3 {
                    sleep(secs(1000)).await;
                    second.send("not here").await;
                    assert_eq!(first.receive().await, heard("not here", false));
                }
                assert!(!carried.is_finished());
                second.io.shutdown().await.unwrap();
                assert_eq!(first.receive().await, heard("", true));
                let (up, down) = if client_first { (11, 24) } else { (24, 11) };
                assert_eq!(
                    carried.await.unwrap(),
                    (Carried { up, down }, TunnelEnd::Finished)
                );
            }
        });
    }

    #[test]
    fn what_was_read_before_the_switch_comes_first() {
        run(|tools| async move {
            let mut ends = tunnel(&tools, b"early ", None);
            ends.client.send("late").await;
            assert_eq!(ends.endpoint.receive().await, heard("early late", false));
        });
    }

    #[test]
    fn a_side_that_does_not_read_stops_the_other_and_only_in_that_direction() {
        run(|tools| async move {
            let Ends {
                client,
                mut endpoint,
                carried,
            } = tunnel(&tools, b"", None);
            let written = Rc::new(Cell::new(0));
            let (mut read, mut write) = tokio::io::split(client.io);
            let count = Rc::clone(&written);
            let writing = tokio::task::spawn_local(async move {
                for _ in 0..1000 {
                    write.write_all(&[b'x'; 1000]).await.unwrap();
                    count.set(count.get() + 1000);
                }
                write.shutdown().await.unwrap();
            });
            sleep(secs(10)).await;
            // Both sockets are full, and so is the one buffer between them.
            assert!(written.get() <= 2 * CAPACITY + BUFFER, "{}", written.get());
            endpoint.send("still here").await;
            let mut back = [0; 10];
            tokio::io::AsyncReadExt::read_exact(&mut read, &mut back)
                .await
                .unwrap();
            assert_eq!(&back, b"still here");
            let (all, closed) = endpoint.receive().await;
            assert_eq!((all.len(), closed), (1_000_000, true));
            writing.await.unwrap();
            drop(endpoint);
            assert_eq!(carried.await.unwrap().0.up, 1_000_000);
        });
    }

    #[test]
    fn it_ends_when_nothing_moves_in_either_direction() {
        run(|tools| async move {
            let mut ends = tunnel(&tools, b"", Some(secs(10)));
            for _ in 0..5 {
                sleep(secs(8)).await;
                ends.endpoint.send("tick").await;
                assert_eq!(ends.client.receive().await.0, "tick");
            }
            let (_, ended) = tokio::time::timeout(secs(11), ends.carried)
                .await
                .expect("it ends")
                .unwrap();
            assert_eq!(ended, TunnelEnd::Idle);
            assert_eq!(ends.client.receive().await, heard("", true));
            assert_eq!(ends.endpoint.receive().await, heard("", true));
        });
    }

    #[test]
    fn a_side_that_breaks_takes_the_other_along() {
        run(|tools| async move {
            let mut ends = tunnel(&tools, b"", None);
            drop(ends.client);
            ends.endpoint.send("anybody?").await;
            assert_eq!(ends.carried.await.unwrap().1, TunnelEnd::Broken(Side::Client));
            assert!(ends.endpoint.receive().await.1);
        });
    }

    #[test]
    fn what_an_endpoint_that_has_finished_does_not_hear_is_no_failure() {
        run(|tools| async move {
            let mut ends = tunnel(&tools, b"", None);
            ends.endpoint.send("that is all").await;
            ends.endpoint.io.shutdown().await.unwrap();
            assert_eq!(ends.client.receive().await, heard("that is all", true));
            drop(ends.endpoint);
            ends.client.send("thank you").await;
            assert_eq!(ends.carried.await.unwrap().1, TunnelEnd::Finished);
        });
    }

    /// Ends the tunnel when told, and keeps what it was told.
    #[derive(Default)]
    struct Guard {
        over: Rc<Cell<bool>>,
        waker: Rc<std::cell::RefCell<Option<std::task::Waker>>>,
        seen: Rc<Cell<Carried>>,
    }

    impl TunnelObserver for Guard {
        fn wish(&mut self, cx: &mut Context<'_>) -> TunnelDecision {
            *self.waker.borrow_mut() = Some(cx.waker().clone());
            if self.over.get() {
                TunnelDecision::End
            } else {
                TunnelDecision::GoOn
            }
        }

        fn moved(&mut self, carried: Carried) {
            self.seen.set(carried);
        }
    }

    #[test]
    fn who_watches_sees_what_moves_and_may_end_it_before_anything_more_does() {
        run(|tools| async move {
            let (client, near) = memory::pair(CAPACITY);
            let (endpoint, far) = memory::pair(CAPACITY);
            let (mut client, mut endpoint) = (Raw { io: client }, Raw { io: endpoint });
            let mut guard = Guard::default();
            let (over, waker) = (Rc::clone(&guard.over), Rc::clone(&guard.waker));
            let (seen, wheel) = (Rc::clone(&guard.seen), tools.wheel.clone());
            let carried = tokio::task::spawn_local(async move {
                let mut near = Tunnel::stream(near, Bytes::new());
                let mut far = Tunnel::stream(far, Bytes::new());
                copy(&mut near, &mut far, &wheel, None, &mut guard).await
            });
            client.send("hello").await;
            assert_eq!(endpoint.receive().await.0, "hello");
            assert_eq!(seen.get(), Carried { up: 5, down: 0 });
            over.set(true);
            client.send("too late").await;
            waker.borrow_mut().take().expect("it waits").wake();
            assert_eq!(
                carried.await.unwrap(),
                (Carried { up: 5, down: 0 }, TunnelEnd::Told)
            );
            assert_eq!(endpoint.receive().await, heard("", true));
        });
    }
}
