//! `Io`, the byte stream type of the data path, and information about its peer.
//!
//! An enum and not a `Box<dyn …>`, because nearly every stream is a plain TCP socket, which then costs neither an allocation nor
//! an indirect call; TLS is boxed, so that an idle plain connection does not pay for its size. Bytes that were read too early
//! (after a PROXY header, during protocol detection, while watching an idle connection) are put back with [`Io::prefixed`]; the
//! first read past them removes the layer again. Invariant: no method loses bytes; bytes read by [`Io::idle_state`] are
//! put back.

use std::fmt;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::net::SendFlags;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio::task::coop::unconstrained;

use super::address::SocketAddress;
use super::drill::DrilledStream;
use super::proxy_protocol::Proxied;
use super::tls::{Alpn, ClientStream, ServerStream, TlsInfo};

/// A connected, bidirectional stream of bytes.
pub struct Io(IoKind);

/// Stream that can be carried inside an [`Io`].
pub trait IoStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> IoStream for T {}

enum IoKind {
    Tcp(TcpStream),
    Unix(UnixStream),
    TlsServer(Box<ServerStream>),
    TlsClient(Box<ClientStream>),
    Boxed(Box<dyn IoStream>),
    Prefixed(Box<Prefixed>),
    /// Stream that a failure drill can break or delay.
    Drilled(Box<DrilledStream>),
    /// Socket whose reset a write has met. It reports that only once, so a read would take it for an end.
    Reset(Box<Io>),
    /// Placeholder while an empty prefix is being removed; never visible to a caller.
    Gone,
}

struct Prefixed {
    bytes: Bytes,
    io: Io,
}

/// State of an idle connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdleState {
    /// Nothing has arrived; the connection is usable.
    Quiet,
    /// Bytes have arrived. On an idle upstream connection they belong to no request, so it must not be used again.
    Readable,
    /// The peer closed or reset the connection, or violated TLS.
    Closed,
}

impl Io {
    /// Wraps any stream, at the price of one indirect call per read and write.
    pub fn boxed(stream: impl IoStream + 'static) -> Self {
        Self(IoKind::Boxed(Box::new(stream)))
    }

    /// Returns the stream with `bytes` before the bytes that are still to come.
    #[must_use]
    pub fn prefixed(self, bytes: Bytes) -> Self {
        if bytes.is_empty() {
            self
        } else {
            Self(IoKind::Prefixed(Box::new(Prefixed { bytes, io: self })))
        }
    }

    /// Channel binding `tls-server-end-point` (RFC 5929) of a TLS connection to a server.
    pub fn server_end_point(&self) -> Option<Vec<u8>> {
        let stream = match &self.0 {
            IoKind::TlsClient(stream) => stream,
            IoKind::Drilled(drilled) => return drilled.io.server_end_point(),
            _ => return None,
        };
        crate::tls::end_point_hash(stream.get_ref().1.peer_certificates()?.first()?)
    }

    /// True for TCP without TLS.
    pub const fn is_plain_tcp(&self) -> bool {
        self.as_tcp().is_some()
    }

    /// False if the runtime has seen no event since a read last had to wait. Costs no system call.
    #[inline]
    pub fn may_be_readable(&self) -> bool {
        self.as_tcp()
            .is_none_or(|stream| stream.try_io(Interest::READABLE, || Ok(())).is_ok())
    }

    /// True if the peer has closed its side, even behind unread bytes. Asks the kernel, because the end may have come with the
    /// bytes that were just read.
    pub fn has_peer_closed(&self) -> bool {
        let mut asked = [match &self.0 {
            IoKind::Tcp(stream) => PollFd::new(stream, PollFlags::RDHUP),
            IoKind::Unix(stream) => PollFd::new(stream, PollFlags::RDHUP),
            IoKind::TlsServer(stream) => return stream.get_ref().0.has_peer_closed(),
            IoKind::TlsClient(stream) => return stream.get_ref().0.has_peer_closed(),
            IoKind::Prefixed(prefixed) => return prefixed.io.has_peer_closed(),
            IoKind::Drilled(drilled) => return drilled.io.has_peer_closed(),
            IoKind::Reset(_) => return true,
            IoKind::Boxed(_) | IoKind::Gone => return false,
        }];
        rustix::event::poll(&mut asked, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }

    /// True if the peer has closed its side, or has sent so much that its end could not arrive before more is read.
    pub fn may_have_closed(&self) -> bool {
        /// Well below what the smallest usual receive buffer takes.
        const MUCH: u64 = 16 << 10;
        let unread = match &self.0 {
            IoKind::Tcp(stream) => rustix::io::ioctl_fionread(stream).unwrap_or(0),
            IoKind::TlsServer(stream) => return stream.get_ref().0.may_have_closed(),
            IoKind::Prefixed(prefixed) => return prefixed.io.may_have_closed(),
            IoKind::Drilled(drilled) => return drilled.io.may_have_closed(),
            _ => 0,
        };
        unread > MUCH || self.has_peer_closed()
    }

    /// True if the kernel has bytes for a plain TCP connection, whether or not the runtime has seen their event.
    pub fn has_unread(&self) -> bool {
        self.as_tcp()
            .is_some_and(|stream| rustix::io::ioctl_fionread(stream).is_ok_and(|unread| unread > 0))
    }

    /// The socket of a plain TCP connection.
    pub(super) const fn as_tcp(&self) -> Option<&TcpStream> {
        match &self.0 {
            IoKind::Tcp(stream) => Some(stream),
            _ => None,
        }
    }

    pub(super) const fn as_unix(&self) -> Option<&UnixStream> {
        match &self.0 {
            IoKind::Unix(stream) => Some(stream),
            _ => None,
        }
    }

    pub(super) fn tls_server(stream: ServerStream) -> Self {
        Self(IoKind::TlsServer(Box::new(stream)))
    }

    pub(super) fn tls_client(stream: ClientStream) -> Self {
        Self(IoKind::TlsClient(Box::new(stream)))
    }

    pub(super) fn drilled(stream: DrilledStream) -> Self {
        Self(IoKind::Drilled(Box::new(stream)))
    }

    /// Returns the state of a connection from which nothing is reading.
    ///
    /// On a plain socket this is one atomic load while the runtime has seen no event, and one read otherwise (measured: a quiet
    /// connection costs a system call in one case of a million, the first). On TLS, records without data (session tickets, key
    /// updates) are processed and count as quiet. Bytes that were read are kept for the next reader.
    pub fn idle_state(&mut self) -> IdleState {
        let mut byte = [0; 1];
        // `try_read` checks tokio's cached readiness first, and makes no system call if nothing is readable.
        let read = match &mut self.0 {
            IoKind::Tcp(stream) => stream.try_read(&mut byte),
            IoKind::Unix(stream) => stream.try_read(&mut byte),
            IoKind::Prefixed(_) => return IdleState::Readable,
            IoKind::Drilled(drilled) => return drilled.idle_state(),
            _ => self.read_now(&mut byte),
        };
        match read {
            Ok(1..) => {
                self.put_back(Bytes::copy_from_slice(&byte));
                IdleState::Readable
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => IdleState::Quiet,
            Ok(0) | Err(_) => IdleState::Closed,
        }
    }

    /// Reads bytes that were put back. After the last one the stream is the inner one again.
    fn read_prefix(&mut self, buf: &mut ReadBuf<'_>) {
        let IoKind::Prefixed(prefixed) = &mut self.0 else {
            return;
        };
        let count = prefixed.bytes.len().min(buf.remaining());
        buf.put_slice(&prefixed.bytes[..count]);
        prefixed.bytes.advance(count);
        if prefixed.bytes.is_empty()
            && let IoKind::Prefixed(drained) = std::mem::replace(&mut self.0, IoKind::Gone)
        {
            self.0 = drained.io.0;
        }
    }

    /// Moves the socket of a connection to an endpoint to the runtime of this thread, so that its events wake no other.
    ///
    /// # Errors
    /// The kernel has refused, and the connection is closed.
    pub fn move_here(&mut self) -> io::Result<()> {
        self.0 = match std::mem::replace(&mut self.0, IoKind::Gone) {
            IoKind::Tcp(stream) => IoKind::Tcp(TcpStream::from_std(stream.into_std()?)?),
            IoKind::Unix(stream) => IoKind::Unix(UnixStream::from_std(stream.into_std()?)?),
            IoKind::TlsClient(mut stream) => {
                stream.get_mut().0.move_here()?;
                IoKind::TlsClient(stream)
            }
            IoKind::Drilled(mut drilled) => {
                drilled.io.move_here()?;
                IoKind::Drilled(drilled)
            }
            other => other,
        };
        Ok(())
    }

    /// Removes a plain connection from its runtime, so that it can move to another one.
    ///
    /// # Errors
    /// The connection itself, when it is not plain or cannot be removed.
    pub fn detach(self) -> Result<Detached, Self> {
        match self.0 {
            IoKind::Tcp(stream) => stream
                .into_std()
                .map(Detached::Tcp)
                .map_err(|_gone| Self(IoKind::Gone)),
            IoKind::Unix(stream) => stream
                .into_std()
                .map(Detached::Unix)
                .map_err(|_gone| Self(IoKind::Gone)),
            other => Err(Self(other)),
        }
    }

    /// True if the peer is a sidecar of a mesh.
    pub fn is_of_mesh(&self) -> bool {
        let protocol = match &self.0 {
            IoKind::TlsServer(stream) => stream.get_ref().1.alpn_protocol(),
            IoKind::TlsClient(stream) => stream.get_ref().1.alpn_protocol(),
            IoKind::Prefixed(prefixed) => return prefixed.io.is_of_mesh(),
            IoKind::Drilled(drilled) => return drilled.io.is_of_mesh(),
            IoKind::Tcp(_) | IoKind::Unix(_) | IoKind::Boxed(_) | IoKind::Reset(_) | IoKind::Gone => None,
        };
        matches!(
            protocol.and_then(Alpn::from_wire),
            Some(Alpn::MeshHttp | Alpn::MeshTcp)
        )
    }

    /// Makes the coming close a reset (RST instead of FIN), for incomplete responses whose end is the end of the connection.
    pub fn abort(&mut self) {
        match &mut self.0 {
            // An error is ignored, because the socket is about to be closed anyway.
            IoKind::Tcp(stream) => {
                drop(socket2::SockRef::from(&*stream).set_linger(Some(std::time::Duration::ZERO)));
            }
            IoKind::TlsServer(stream) => stream.get_mut().0.abort(),
            IoKind::TlsClient(stream) => stream.get_mut().0.abort(),
            IoKind::Prefixed(prefixed) => prefixed.io.abort(),
            IoKind::Drilled(drilled) => drilled.io.abort(),
            IoKind::Unix(_) | IoKind::Boxed(_) | IoKind::Reset(_) | IoKind::Gone => {}
        }
    }

    /// Acknowledges received bytes at once, and later ones until something is sent.
    ///
    /// The kernel delays an acknowledgement for up to 40 ms, to send it along with data. A peer that writes the head and the
    /// content of a message separately, with Nagle's algorithm on, sends the content only when the head is acknowledged (RFC 1122
    /// §4.2.3.2 and §4.2.3.4). Call this when a head has arrived without its content, and nowhere else, because it costs a system
    /// call and a packet.
    pub fn acknowledge(&self) {
        match &self.0 {
            // If this fails, the content just arrives later.
            IoKind::Tcp(stream) => drop(socket2::SockRef::from(stream).set_tcp_quickack(true)),
            IoKind::TlsServer(stream) => stream.get_ref().0.acknowledge(),
            IoKind::TlsClient(stream) => stream.get_ref().0.acknowledge(),
            IoKind::Prefixed(prefixed) => prefixed.io.acknowledge(),
            IoKind::Drilled(drilled) => drilled.io.acknowledge(),
            IoKind::Unix(_) | IoKind::Boxed(_) | IoKind::Reset(_) | IoKind::Gone => {}
        }
    }

    /// The stream below TLS and the bytes that were put back.
    fn lowest(&self) -> &Self {
        match &self.0 {
            IoKind::TlsServer(stream) => stream.get_ref().0.lowest(),
            IoKind::TlsClient(stream) => stream.get_ref().0.lowest(),
            IoKind::Prefixed(prefixed) => prefixed.io.lowest(),
            IoKind::Drilled(drilled) => drilled.io.lowest(),
            IoKind::Tcp(_) | IoKind::Unix(_) | IoKind::Boxed(_) | IoKind::Reset(_) | IoKind::Gone => self,
        }
    }

    /// True for a Unix socket, with or without TLS.
    pub fn is_unix(&self) -> bool {
        matches!(self.lowest().0, IoKind::Unix(_))
    }

    /// Port of this end of a TCP connection, with or without TLS.
    pub fn local_port(&self) -> Option<u16> {
        Some(self.lowest().as_tcp()?.local_addr().ok()?.port())
    }

    /// Has the kernel accept writes only while fewer bytes than these are unsent (`TCP_NOTSENT_LOWAT`), where it can.
    pub fn limit_unsent(&self, bytes: u32) {
        if let Some(stream) = self.lowest().as_tcp() {
            drop(socket2::SockRef::from(stream).set_tcp_notsent_lowat(bytes));
        }
    }

    /// Has the kernel give up on unacknowledged bytes as soon as on keep-alive probes, if those are on (`TCP_USER_TIMEOUT`). It
    /// would otherwise try for a quarter of an hour. A shorter time would also cut the number of probes.
    pub fn limit_unacknowledged(&self) {
        let limit = |socket: socket2::SockRef<'_>| {
            let probing = socket.tcp_keepalive_interval()? * socket.tcp_keepalive_retries()?;
            let timeout = socket.tcp_keepalive_time()? + probing;
            socket.set_tcp_user_timeout(socket.keepalive()?.then_some(timeout))
        };
        drop(self.lowest().as_tcp().map(|stream| limit(stream.into())));
    }

    /// Reads once, without waiting and without leaving a waker.
    fn read_now(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let mut buffer = ReadBuf::new(bytes);
        let read = poll_fn(|cx| Pin::new(&mut *self).poll_read(cx, &mut buffer));
        // Without the cooperative budget, because an exhausted one would look like a quiet connection.
        match pin!(unconstrained(read)).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => result.map(|()| buffer.filled().len()),
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    /// Sends a few bytes to a TCP socket that has room; none if it has to be polled. This skips tokio's budget, which reads use up
    /// anyway, and libc's points of cancellation. Long writes are left to tokio, which saves a call when they fill the socket.
    #[inline]
    fn send_short(&self, bytes: &[u8], flags: SendFlags) -> Option<io::Result<usize>> {
        const SHORT: usize = 8 << 10;
        let stream = self.as_tcp().filter(|_| bytes.len() <= SHORT)?;
        let send = || Ok(rustix::net::send(stream, bytes, flags | SendFlags::NOSIGNAL)?);
        match stream.try_io(Interest::WRITABLE, send) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => None,
            sent => Some(sent),
        }
    }

    /// Writes bytes that may wait in the kernel for the next write, so that both leave in one packet. That write has to follow at once.
    pub fn poll_write_before_more(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.send_short(bytes, SendFlags::MORE) {
            Some(result) => self.written(Poll::Ready(result)),
            None => Pin::new(self).poll_write(cx, bytes),
        }
    }

    /// Passes on the result of a write, and keeps a reset for the reader.
    #[inline]
    pub(super) fn written(&mut self, result: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Err(error)) = &result {
            self.keep_reset(error);
        }
        result
    }

    #[cold]
    fn keep_reset(&mut self, error: &io::Error) {
        // After the peer's own end the error is a broken pipe.
        if error.kind() == io::ErrorKind::ConnectionReset
            && matches!(self.0, IoKind::Tcp(_) | IoKind::Unix(_))
        {
            let io = std::mem::replace(self, Self(IoKind::Gone));
            self.0 = IoKind::Reset(Box::new(io));
        }
    }

    fn put_back(&mut self, bytes: Bytes) {
        let io = std::mem::replace(self, Self(IoKind::Gone));
        *self = io.prefixed(bytes);
    }
}

impl From<TcpStream> for Io {
    fn from(stream: TcpStream) -> Self {
        Self(IoKind::Tcp(stream))
    }
}

impl From<UnixStream> for Io {
    fn from(stream: UnixStream) -> Self {
        Self(IoKind::Unix(stream))
    }
}

impl fmt::Debug for Io {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match &self.0 {
            IoKind::Tcp(_) => "Io::Tcp",
            IoKind::Unix(_) => "Io::Unix",
            IoKind::TlsServer(_) => "Io::TlsServer",
            IoKind::TlsClient(_) => "Io::TlsClient",
            IoKind::Boxed(_) => "Io::Boxed",
            IoKind::Prefixed(_) => "Io::Prefixed",
            IoKind::Drilled(_) => "Io::Drilled",
            IoKind::Reset(_) => "Io::Reset",
            IoKind::Gone => "Io::Gone",
        })
    }
}

/// Error of a stream in the state [`IoKind::Gone`].
fn gone() -> io::Error {
    io::ErrorKind::NotConnected.into()
}

impl AsyncRead for Io {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        match &mut this.0 {
            IoKind::Tcp(stream) => Pin::new(stream).poll_read(cx, buf),
            IoKind::Unix(stream) => Pin::new(stream).poll_read(cx, buf),
            IoKind::TlsServer(stream) => {
                let read = Pin::new(&mut *stream).poll_read(cx, buf);
                // The alert that refuses a renegotiation would otherwise wait for the next response, and the client for it.
                if read.is_pending() && stream.get_ref().1.wants_write() {
                    std::task::ready!(Pin::new(stream).poll_flush(cx))?;
                }
                read
            }
            IoKind::TlsClient(stream) => Pin::new(stream).poll_read(cx, buf),
            IoKind::Boxed(stream) => Pin::new(stream).poll_read(cx, buf),
            IoKind::Drilled(drilled) => drilled.poll_read(cx, buf),
            IoKind::Prefixed(_) => {
                this.read_prefix(buf);
                Poll::Ready(Ok(()))
            }
            IoKind::Reset(io) => {
                let before = buf.remaining();
                std::task::ready!(Pin::new(io).poll_read(cx, buf))?;
                Poll::Ready(match before > 0 && buf.remaining() == before {
                    true => Err(io::ErrorKind::ConnectionReset.into()),
                    false => Ok(()),
                })
            }
            IoKind::Gone => Poll::Ready(Err(gone())),
        }
    }
}

/// Forwards a write method to the inner stream; a prefix concerns reading only.
macro_rules! forward {
    ($io:expr, $stream:ident => $call:expr, $gone:expr) => {
        match &mut $io.0 {
            IoKind::Tcp(inner) => {
                let $stream = Pin::new(inner);
                $call
            }
            IoKind::Unix(inner) => {
                let $stream = Pin::new(inner);
                $call
            }
            IoKind::TlsServer(inner) => {
                let $stream = Pin::new(inner);
                $call
            }
            IoKind::TlsClient(inner) => {
                let $stream = Pin::new(inner);
                $call
            }
            IoKind::Boxed(inner) => {
                let $stream = Pin::new(inner);
                $call
            }
            IoKind::Prefixed(inner) => {
                let $stream = Pin::new(&mut inner.io);
                $call
            }
            IoKind::Drilled(inner) => {
                inner.check()?;
                let $stream = Pin::new(&mut inner.io);
                $call
            }
            IoKind::Reset(inner) => {
                let $stream = Pin::new(inner);
                $call
            }
            IoKind::Gone => $gone,
        }
    };
}

impl AsyncWrite for Io {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let result = match this.send_short(buf, SendFlags::empty()) {
            Some(result) => Poll::Ready(result),
            None => forward!(this, stream => stream.poll_write(cx, buf), Poll::Ready(Err(gone()))),
        };
        this.written(result)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        forward!(self.get_mut(), stream => stream.poll_flush(cx), Poll::Ready(Err(gone())))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        forward!(self.get_mut(), stream => stream.poll_shutdown(cx), Poll::Ready(Err(gone())))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [only] = bufs {
            return self.poll_write(cx, only);
        }
        let this = self.get_mut();
        let result = forward!(this, stream => stream.poll_write_vectored(cx, bufs), Poll::Ready(Err(gone())));
        this.written(result)
    }

    fn is_write_vectored(&self) -> bool {
        match &self.0 {
            IoKind::Tcp(_) | IoKind::Unix(_) => true,
            IoKind::TlsServer(stream) => stream.is_write_vectored(),
            IoKind::TlsClient(stream) => stream.is_write_vectored(),
            IoKind::Boxed(stream) => stream.is_write_vectored(),
            IoKind::Prefixed(prefixed) => prefixed.io.is_write_vectored(),
            IoKind::Drilled(drilled) => drilled.io.is_write_vectored(),
            IoKind::Reset(_) | IoKind::Gone => false,
        }
    }
}

/// Plain connection between two runtimes.
#[derive(Debug)]
pub enum Detached {
    /// TCP.
    Tcp(std::net::TcpStream),
    /// Unix.
    Unix(std::os::unix::net::UnixStream),
}

impl Detached {
    /// Adds the connection to the current runtime.
    ///
    /// # Errors
    /// The error of the kernel when the socket was registered.
    pub fn attach(self) -> io::Result<Io> {
        Ok(match self {
            Self::Tcp(stream) => TcpStream::from_std(stream)?.into(),
            Self::Unix(stream) => UnixStream::from_std(stream)?.into(),
        })
    }
}

/// Information about the peer of a connection.
#[derive(Debug, Clone)]
pub struct PeerInfo {
    /// Address of the peer's end of the socket.
    pub peer: SocketAddress,
    /// Address of the local end of the socket; for a captured connection, its original destination.
    pub local: SocketAddress,
    /// Result of the TLS handshake; `None` on a plain connection.
    pub tls: Option<TlsInfo>,
    /// Addresses from a trusted peer's PROXY header; `None` without one.
    pub proxied: Option<Proxied>,
}

impl PeerInfo {
    /// Address of the client: from the PROXY header if there was one, else from the socket.
    pub fn client(&self) -> Option<SocketAddr> {
        self.proxied
            .map_or_else(|| self.peer.ip(), |proxied| Some(proxied.source))
    }

    /// Address that the client connected to: from the PROXY header if there was one, else the local end of the socket.
    pub fn destination(&self) -> Option<SocketAddr> {
        self.proxied
            .map_or_else(|| self.local.ip(), |proxied| Some(proxied.destination))
    }
}

#[cfg(test)]
mod tests {
    use super::super::memory;
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    async fn tcp_pair() -> (Io, Io) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (client, server) = tokio::join!(TcpStream::connect(address), listener.accept());
        (client.unwrap().into(), server.unwrap().0.into())
    }

    #[tokio::test]
    async fn a_prefix_is_read_first_and_then_vanishes() {
        let (mut client, server) = memory::pair(64);
        client.write_all(b"world").await.unwrap();
        client.shutdown().await.unwrap();
        let mut server = server.prefixed(Bytes::from_static(b"hello "));
        assert_eq!(server.idle_state(), IdleState::Readable);
        let mut first = [0; 3];
        server.read_exact(&mut first).await.unwrap();
        assert_eq!(&first, b"hel");
        let mut rest = String::new();
        server.read_to_string(&mut rest).await.unwrap();
        assert_eq!(rest, "lo world");
        assert_eq!(format!("{server:?}"), "Io::Boxed");
    }

    #[tokio::test]
    async fn an_idle_socket_is_quiet_until_something_arrives_and_loses_nothing() {
        let (mut client, mut server) = tcp_pair().await;
        assert_eq!(server.idle_state(), IdleState::Quiet);
        client.write_all(b"unasked").await.unwrap();
        server.as_tcp().unwrap().readable().await.unwrap();
        assert_eq!(server.idle_state(), IdleState::Readable);
        let mut text = [0; 7];
        server.read_exact(&mut text).await.unwrap();
        assert_eq!(&text, b"unasked");
        assert_eq!(server.idle_state(), IdleState::Quiet);
    }

    #[tokio::test]
    async fn an_idle_socket_says_when_the_peer_left() {
        let (client, mut server) = tcp_pair().await;
        drop(client);
        server.as_tcp().unwrap().readable().await.unwrap();
        assert_eq!(server.idle_state(), IdleState::Closed);

        let (client, mut server) = memory::pair(8);
        assert_eq!(server.idle_state(), IdleState::Quiet);
        drop(client);
        assert_eq!(server.idle_state(), IdleState::Closed);
    }

    #[tokio::test]
    async fn a_reset_that_a_write_has_met_is_no_end_for_the_reader() {
        for has_ended in [false, true] {
            let (mut client, mut server) = tcp_pair().await;
            server.write_all(b"half").await.unwrap();
            if has_ended {
                server.shutdown().await.unwrap();
            }
            server.abort();
            drop(server);
            while client.write_all(b"more").await.is_ok() {}
            let mut text = Vec::new();
            assert_eq!(client.read_to_end(&mut text).await.is_ok(), has_ended);
            assert_eq!(text, b"half");
        }
    }

    #[test]
    fn an_io_may_be_handed_to_another_worker() {
        fn may_be_sent<T: Send + Unpin + 'static>() {}
        may_be_sent::<Io>();
        may_be_sent::<PeerInfo>();
    }

    #[test]
    fn an_io_is_small() {
        // Every connection and every pool slot holds one; TLS state is behind a box.
        assert!(size_of::<Io>() <= 48, "{}", size_of::<Io>());
    }
}
