//! Moves bytes from a file or a plain TCP connection to a plain TCP connection through a pipe, so that they are not copied.
//!
//! A pipe is held only while it has bytes. Where there is none to be had, the caller reads and writes as usual.
//!
//! Invariant: only an empty pipe is used again, so no connection gets the bytes of another.

use std::cell::{Cell, RefCell};
use std::io;
use std::ops::Range;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::task::{Context, Poll, ready};

use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};
use tokio::io::Interest;

use super::io::Io;

/// Length from which a body is spliced. Below it, the further system calls cost about as much as copying.
pub const SPLICE_FROM: u64 = 64 * 1024;
/// Greatest number of bytes in a pipe.
const PIPE_BYTES: usize = 512 * 1024;
/// Greatest number of pipes of a worker. Bounds the descriptors and the kernel memory that slow clients can hold.
const MOST_PIPES: usize = 16;

thread_local! {
    /// Number of pipes of this worker.
    static OPEN: Cell<usize> = const { Cell::new(0) };
    /// An empty pipe. One is enough, because most are emptied at once.
    static SPARE: RefCell<Option<KernelPipe>> = const { RefCell::new(None) };
}

#[derive(Debug)]
struct KernelPipe {
    read: OwnedFd,
    write: OwnedFd,
}

impl KernelPipe {
    fn open() -> Option<Self> {
        if OPEN.get() >= MOST_PIPES {
            return None;
        }
        let (read, write) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK).ok()?;
        // Fails above the user's quota, where pipes are so small that copying is cheaper.
        fcntl_setpipe_size(&write, PIPE_BYTES).ok()?;
        OPEN.set(OPEN.get() + 1);
        Some(Self { read, write })
    }
}

impl Drop for KernelPipe {
    fn drop(&mut self) {
        OPEN.set(OPEN.get().saturating_sub(1));
    }
}

/// Bytes on their way through a pipe. Dropping them closes it.
#[derive(Debug, Default)]
pub struct Spliced {
    pipe: Option<KernelPipe>,
    length: usize,
}

impl Spliced {
    /// Takes up to `most` bytes that have arrived on a plain connection. None if there are no bytes or no pipe; an ordinary read
    /// then waits, or reports the end of the connection.
    pub fn read(from: &Io, most: u64) -> Option<Self> {
        let stream = from.as_tcp()?;
        let most = usize::try_from(most).unwrap_or(PIPE_BYTES).min(PIPE_BYTES);
        let read = || Self::fill(|pipe| splice(stream, None, pipe, None, most, SpliceFlags::NONBLOCK).ok());
        // The socket stays marked as readable, because `splice` also stops at urgent data, which a read passes.
        stream.try_io(Interest::READABLE, || Ok(read())).ok()?
    }

    /// Takes the start of a part of a file. The call would wait for the disk, so `is_cached` is first asked about the bytes
    /// that it is going to take. None if it says no, or if there are no bytes or no pipe.
    pub fn read_file(
        file: BorrowedFd<'_>,
        part: Range<u64>,
        is_cached: impl FnOnce(Range<u64>) -> bool,
    ) -> Option<Self> {
        let mut offset = part.start;
        // A pipe counts whole pages.
        let room = PIPE_BYTES as u64 - offset % PIPE_BYTES as u64;
        let most = room.min(part.end.saturating_sub(offset));
        Self::fill(|pipe| {
            if most == 0 || !is_cached(offset..offset + most) {
                return None;
            }
            splice(
                file,
                Some(&mut offset),
                pipe,
                None,
                most as usize,
                SpliceFlags::NONBLOCK,
            )
            .ok()
        })
    }

    /// Lends an empty pipe to `write`, which returns the number of bytes that it has put in.
    fn fill(write: impl FnOnce(&OwnedFd) -> Option<usize>) -> Option<Self> {
        let pipe = SPARE.take().or_else(KernelPipe::open)?;
        let Some(length @ 1..) = write(&pipe.write) else {
            SPARE.set(Some(pipe));
            return None;
        };
        Some(Self {
            pipe: Some(pipe),
            length,
        })
    }

    /// Number of bytes.
    pub const fn len(&self) -> usize {
        self.length
    }

    /// True if all bytes have been written.
    pub const fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Writes some of the bytes to a plain connection, and returns their number.
    pub fn poll_write(&mut self, cx: &mut Context<'_>, to: &mut Io) -> Poll<io::Result<usize>> {
        let result = self.poll_splice(cx, to);
        to.written(result)
    }

    fn poll_splice(&mut self, cx: &mut Context<'_>, to: &Io) -> Poll<io::Result<usize>> {
        let (Some(pipe), Some(stream)) = (&self.pipe, to.as_tcp()) else {
            return Poll::Ready(Err(io::ErrorKind::Unsupported.into()));
        };
        let count = loop {
            ready!(stream.poll_write_ready(cx))?;
            let write = || {
                Ok(splice(
                    &pipe.read,
                    None,
                    stream,
                    None,
                    self.length,
                    SpliceFlags::NONBLOCK,
                )?)
            };
            match stream.try_io(Interest::WRITABLE, write) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Ok(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => break written?,
            }
        };
        self.length -= count;
        if self.length == 0 {
            SPARE.set(self.pipe.take());
        }
        Poll::Ready(Ok(count))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// A connection on which these bytes have arrived, and its other end.
    async fn arrived(bytes: &[u8]) -> (Io, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut peer = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        peer.write_all(bytes).await.unwrap();
        let stream = listener.accept().await.unwrap().0;
        stream.readable().await.unwrap();
        (Io::from(stream), peer)
    }

    #[tokio::test]
    async fn dropped_bytes_reach_no_other_connection() {
        let (secret, _peer) = arrived(b"secret").await;
        assert_eq!(Spliced::read(&secret, 100).unwrap().len(), 6);
        let (mut io, mut peer) = arrived(b"public!").await;
        let mut spliced = Spliced::read(&io, 6).unwrap();
        assert_eq!(poll_fn(|cx| spliced.poll_write(cx, &mut io)).await.unwrap(), 6);
        let mut echo = [0; 6];
        peer.read_exact(&mut echo).await.unwrap();
        assert_eq!(&echo, b"public");
        assert_eq!(io.read_u8().await.unwrap(), b'!');
    }

    #[tokio::test]
    async fn a_reset_that_a_splice_has_met_is_no_end_for_the_reader() {
        let (from, _peer) = arrived(b"upload").await;
        let (mut to, peer) = arrived(b"half").await;
        Io::from(peer).abort();
        while !to.has_peer_closed() {
            tokio::task::yield_now().await;
        }
        let mut spliced = Spliced::read(&from, 6).unwrap();
        poll_fn(|cx| spliced.poll_write(cx, &mut to)).await.unwrap_err();
        to.read_to_end(&mut Vec::new()).await.unwrap_err();
    }

    #[tokio::test]
    async fn pipes_have_a_limit_and_come_back() {
        let (io, _peer) = arrived(&[0; 100]).await;
        let held: Vec<_> = std::iter::from_fn(|| Spliced::read(&io, 1)).collect();
        assert_eq!(held.len(), MOST_PIPES);
        drop(held);
        assert_eq!(Spliced::read(&io, 100).unwrap().len(), 100 - MOST_PIPES);
    }
}
