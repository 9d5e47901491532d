//! A connection to a client or a server: read message by message for a login, then in bulk for a session.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bellwether_postgres::Peer;
use bellwether_postgres::frame::{self, Message};
use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead as _, AsyncReadExt as _, AsyncWrite as _, AsyncWriteExt as _, ReadBuf};

use bellwether_net::Io;

/// PostgreSQL's own limit for a password or a token.
pub(super) const MAX_LOGIN_MESSAGE: usize = 64 * 1024;

thread_local! {
    /// All sessions of a worker read into this, so that idle ones need no room.
    static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; 64 * 1024]);
}

pub(crate) struct Socket {
    pub(crate) io: Io,
    /// Bytes that a login has read and not used.
    pub(crate) input: BytesMut,
    /// Hash of the certificate for channel binding.
    pub(crate) binding: Option<Vec<u8>>,
    is_unflushed: bool,
}

impl Socket {
    pub(crate) fn new(io: Io) -> Self {
        Self {
            binding: io.server_end_point(),
            io,
            input: BytesMut::new(),
            is_unflushed: false,
        }
    }

    pub(crate) async fn fill(&mut self) -> io::Result<()> {
        self.input.reserve(512);
        match self.io.read_buf(&mut self.input).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// The kind and the content of the next message. Cancel safe.
    pub(super) async fn next(&mut self) -> io::Result<(u8, Bytes)> {
        loop {
            match Message::first(&self.input, MAX_LOGIN_MESSAGE) {
                Ok(None) => self.fill().await?,
                Ok(Some(message)) if message.missing() == 0 => {
                    let (length, next) = (
                        message.bytes().len(),
                        (message.kind(), Bytes::copy_from_slice(message.content())),
                    );
                    drop(self.input.split_to(length));
                    return Ok(next);
                }
                _ => return Err(io::ErrorKind::InvalidData.into()),
            }
        }
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.io.write_all(bytes).await?;
        self.io.flush().await
    }

    pub(super) async fn say(&mut self, kind: u8, parts: &[&[u8]]) -> io::Result<()> {
        let mut message = BytesMut::new();
        frame::write(&mut message, kind, parts);
        self.send(&message).await
    }

    /// Ends an idle connection to a server without a line in its log, if that needs no wait.
    pub(super) fn terminate(&mut self) {
        _ = Pin::new(&mut self.io).poll_write(&mut Context::from_waker(Waker::noop()), b"X\0\0\0\x04");
    }

    /// Reads once for the session. Returns the number of bytes, which is 0 at the end.
    pub(super) fn read(
        &mut self,
        peer: &mut Peer,
        is_readable: &mut bool,
        task: &mut Context<'_>,
    ) -> Option<usize> {
        if !self.input.is_empty() {
            let left = std::mem::take(&mut self.input);
            peer.receive(&left);
            return Some(left.len());
        }
        if !*is_readable || !peer.wants_input() {
            return None;
        }
        SCRATCH.with_borrow_mut(|scratch| {
            let mut read = ReadBuf::new(scratch);
            *is_readable = Pin::new(&mut self.io).poll_read(task, &mut read).is_ready();
            is_readable.then(|| {
                peer.receive(read.filled());
                read.filled().len()
            })
        })
    }

    /// Writes all that the connection takes, so that the task is woken for the rest. Returns the number of bytes. After an error
    /// they are dropped, because the reason may still be there to read.
    pub(super) fn write(&mut self, peer: &mut Peer, task: &mut Context<'_>) -> usize {
        let mut count = 0;
        while !peer.output().is_empty()
            && let Poll::Ready(written) = Pin::new(&mut self.io).poll_write(task, peer.output())
        {
            let taken = written
                .ok()
                .filter(|taken| *taken > 0)
                .unwrap_or(peer.output().len());
            peer.sent(taken);
            count += taken;
            self.is_unflushed = true;
        }
        self.is_unflushed = self.is_unflushed && Pin::new(&mut self.io).poll_flush(task).is_pending();
        count
    }
}

#[cfg(test)]
mod tests {
    use bellwether_postgres::{Greeting, Report, Session};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_partial_write_goes_on_when_there_is_room() {
        let (ours, mut theirs) = tokio::io::duplex(8);
        let (mut socket, mut session) = (Socket::new(Io::boxed(ours)), Session::new(Greeting::default()));
        session.warn(&Report::MALFORMED);
        tokio::spawn(async move { theirs.read_to_end(&mut Vec::new()).await });
        let writing = std::future::poll_fn(|task| {
            socket.write(session.client(), task);
            super::super::driver::ready_if(session.client().output().is_empty())
        });
        tokio::time::timeout(std::time::Duration::from_secs(1), writing)
            .await
            .unwrap();
    }
}
