//! The old process's end of the exchange: it starts the new one, sends everything, and waits for the result.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::UnixStream;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::{
    BATCH, FAILED, GO, KeySet, MAGIC, MAX_MANIFEST, MAX_REASON, MAX_STATE, Manifest, QuicManifest, READY,
    Successor, TIME_LIMIT, VARIABLE, VERSION, quic_key,
};
use crate::systemd;
use bellwether_net::quic::{QuicHandover, QuicSockets};

/// Time limit for a process that has closed its end to exit, so that its exit status can be reported.
const LAST_WORDS: Duration = Duration::from_secs(2);

/// Reason why the old process continues to serve.
#[derive(Debug, thiserror::Error)]
pub enum NotReplaced {
    /// The program could not be started.
    #[error("{} cannot be started: {error}", .program.display())]
    Start {
        /// Path of the program.
        program: PathBuf,
        /// Error of the system.
        error: io::Error,
    },
    /// The new process refused to take over, for this reason.
    #[error("the new process refused: {0}")]
    Refused(String),
    /// The new process ended before it was ready. Its own messages have the reason.
    #[error("the new process ended before it was ready ({0})")]
    Ended(ExitStatus),
    /// The new process was not ready in time, and was stopped.
    #[error("the new process was not ready after {} s and was stopped", .0.as_secs())]
    TooSlow(Duration),
    /// The election of this cluster is moving to another registry.
    #[error(
        "the election of `{0}` is moving to another registry, and a new process could elect a second leader: reload all proxies, wait until `bellwether leader {0}` shows a leader, and try again"
    )]
    RegistryMoves(String),
    /// An operator has paused the writes of this cluster. No order could release those that wait in a replaced process.
    #[error("the writes of `{0}` are paused: try again after `bellwether leader {0} resume`")]
    Paused(String),
    /// The process before this one has not ended, and reads the UDP sockets that the next one would need.
    #[error(
        "the previous process ({0}) still drains, and HTTP/3 has sockets for two processes only: try again when it has ended"
    )]
    StillDraining(i32),
    /// The communication failed.
    #[error("the exchange with the new process failed: {0}")]
    Broken(#[from] io::Error),
}

/// Sockets and state for the new process, collected before it is started.
///
/// The sockets are duplicates: the old process keeps its own, and continues with them if the handover fails. When
/// [`Handover::spawn`] returns, all duplicates are closed, so a socket closes when the workers close theirs.
#[derive(Debug)]
pub struct Handover {
    sockets: Vec<(String, OwnedFd)>,
    quic: Vec<QuicManifest>,
    state: Vec<u8>,
    /// True if an operator has drained the proxy, so that the new process must not report readiness either.
    pub(crate) is_draining: bool,
    /// Reasons that operators gave for their orders, by breaker.
    pub(crate) breaker_reasons: BTreeMap<String, String>,
    pub(crate) key_sets: Vec<KeySet>,
    /// Socket of `svid_relay` for the new process.
    pub(crate) svid_relay: Option<StdUnixStream>,
    /// Gets the connection to the new process once that serves.
    pub(crate) link: Option<oneshot::Sender<StdUnixStream>>,
    /// Time limit for the new process to become ready.
    pub(crate) wait_limit: Duration,
}

impl Handover {
    /// Creates a handover without sockets. `state` is not interpreted here; it should contain a version of its own.
    pub const fn new(state: Vec<u8>) -> Self {
        Self {
            sockets: Vec::new(),
            quic: Vec::new(),
            state,
            is_draining: false,
            breaker_reasons: BTreeMap::new(),
            key_sets: Vec::new(),
            svid_relay: None,
            link: None,
            wait_limit: TIME_LIMIT,
        }
    }

    /// Adds a listening socket. All sockets of one listener have the same key, and **all** of a key must be added: if a
    /// socket of an `SO_REUSEPORT` group is missing, its waiting connections are lost.
    ///
    /// # Errors
    /// The kernel cannot duplicate the descriptor, for example because none is left.
    pub fn add(&mut self, key: &str, socket: impl AsFd) -> io::Result<()> {
        let socket = socket.as_fd().try_clone_to_owned()?;
        self.sockets.push((key.to_owned(), socket));
        Ok(())
    }

    /// Adds the UDP sockets of a listener.
    pub(crate) fn add_quic(
        &mut self,
        address: SocketAddr,
        sockets: &QuicSockets,
        has_arrivals: bool,
    ) -> io::Result<()> {
        let key = quic_key(address);
        let (
            all,
            QuicHandover {
                is_second_bank,
                secret,
            },
        ) = sockets.handover();
        all.iter().try_for_each(|socket| self.add(&key, socket))?;
        self.quic.push(QuicManifest {
            key,
            is_second_bank,
            secret,
            has_arrivals,
        });
        Ok(())
    }

    /// Starts `successor`, hands over everything, and waits until the new process is ready. Returns its process ID; the
    /// caller then stops accepting and drains. The files of Unix sockets must stay, because they belong to the new
    /// process now.
    ///
    /// Dropping the future stops the new process.
    ///
    /// # Errors
    /// The new process does not take over. It is stopped, and the caller continues as before.
    pub async fn spawn(self, successor: &Successor) -> Result<u32, NotReplaced> {
        let (ours, theirs) = StdUnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let ours = UnixStream::from_std(ours)?;
        let child = Command::new(&successor.program)
            .args(&successor.arguments)
            .env(VARIABLE, VERSION.to_string())
            // The variables of systemd name the process for which they are meant. The watchdog is meant for the process
            // that serves, so without the name it applies to the new process. The sockets arrive by this handover.
            .env_remove("WATCHDOG_PID")
            .env_remove("LISTEN_PID")
            .env_remove("LISTEN_FDS")
            .env_remove("LISTEN_FDNAMES")
            .stdin(Stdio::from(OwnedFd::from(theirs)))
            .spawn()
            .map_err(|error| NotReplaced::Start {
                program: successor.program.clone(),
                error,
            })?;
        let mut child = Starting(Some(child));
        let wait_limit = self.wait_limit;
        match timeout(wait_limit, self.exchange(ours, &mut child)).await {
            Ok(Ok(())) => Ok(child.keep()),
            Ok(Err(error)) => Err(error),
            Err(_elapsed) => Err(NotReplaced::TooSlow(wait_limit)),
        }
    }

    async fn exchange(mut self, mut peer: UnixStream, child: &mut Starting) -> Result<(), NotReplaced> {
        // A process that refuses sends its reason and closes without reading the rest, so a failed write is not conclusive.
        let sent = self.send(&mut peer).await;
        let link = self.link.take();
        // The new process has its own duplicates. These would keep a socket open after the workers have closed it.
        drop(self);
        match answer(&mut peer).await {
            Ok(SuccessorAnswer::Ready) => {
                sent?;
                // The order matters: systemd accepts notifications only from the main process, and reads them in the
                // order of sending.
                drop(systemd::main_pid(child.id()));
                peer.write_all(&[GO]).await?;
                if let (Some(link), Ok(peer)) = (link, peer.into_std()) {
                    drop(link.send(peer));
                }
                Ok(())
            }
            Ok(SuccessorAnswer::Failed(reason)) => Err(NotReplaced::Refused(reason)),
            Err(error) => match child.last_words().await {
                Some(status) => Err(NotReplaced::Ended(status)),
                None => Err(error.into()),
            },
        }
    }

    async fn send(&self, peer: &mut UnixStream) -> io::Result<()> {
        let manifest = Manifest {
            sockets: self.sockets.iter().map(|(key, _)| key.clone()).collect(),
            state: self.state.len(),
            quic: self.quic.clone(),
            is_draining: self.is_draining,
            breaker_reasons: self.breaker_reasons.clone(),
            key_sets: self.key_sets.clone(),
        };
        let manifest = serde_json::to_vec(&manifest)?;
        if manifest.len() > MAX_MANIFEST || self.state.len() > MAX_STATE {
            return Err(io::Error::other(
                "there is more to hand over than the exchange allows",
            ));
        }
        match &self.svid_relay {
            Some(relay) => {
                let send = || send_sockets(peer.as_fd(), MAGIC[0], &[relay.as_fd()]);
                peer.async_io(Interest::WRITABLE, send).await?;
            }
            None => peer.write_u8(MAGIC[0]).await?,
        }
        peer.write_all(&MAGIC[1..]).await?;
        peer.write_u32(VERSION).await?;
        peer.write_u32(u32::try_from(manifest.len()).unwrap_or(u32::MAX))
            .await?;
        peer.write_all(&manifest).await?;
        for batch in self.sockets.chunks(BATCH) {
            let sockets: Vec<BorrowedFd<'_>> = batch.iter().map(|(_, socket)| socket.as_fd()).collect();
            peer.async_io(Interest::WRITABLE, || send_sockets(peer.as_fd(), 0, &sockets))
                .await?;
        }
        peer.write_all(&self.state).await
    }
}

pub(super) fn send_sockets(peer: BorrowedFd<'_>, byte: u8, sockets: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(BATCH))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !control.push(SendAncillaryMessage::ScmRights(sockets)) {
        return Err(io::Error::other("a batch of sockets is larger than its buffer"));
    }
    // Descriptors can only be sent with at least one byte of data.
    sendmsg(peer, &[IoSlice::new(&[byte])], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

enum SuccessorAnswer {
    Ready,
    Failed(String),
}

async fn answer(peer: &mut UnixStream) -> io::Result<SuccessorAnswer> {
    match peer.read_u8().await? {
        READY => Ok(SuccessorAnswer::Ready),
        FAILED => {
            let length = usize::try_from(peer.read_u32().await?).unwrap_or(usize::MAX);
            let mut reason = vec![0; length.min(MAX_REASON)];
            peer.read_exact(&mut reason).await?;
            Ok(SuccessorAnswer::Failed(
                String::from_utf8_lossy(&reason).into_owned(),
            ))
        }
        other => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("an answer of kind {other}"),
        )),
    }
}

/// A process that has not taken over yet. Dropping this value stops it.
struct Starting(Option<Child>);

impl Starting {
    fn id(&self) -> u32 {
        self.0.as_ref().map_or(0, Child::id)
    }

    /// Lets the new process outlive this one, and returns its ID. The process that adopts it will reap it.
    fn keep(mut self) -> u32 {
        self.0.take().map_or(0, |child| child.id())
    }

    /// Exit status, if the process ends soon.
    async fn last_words(&mut self) -> Option<ExitStatus> {
        // The process has closed its end, so it is about to exit. Polling is simpler than a notification, and this is rare.
        let deadline = sleep(LAST_WORDS);
        tokio::pin!(deadline);
        loop {
            if let Some(status) = self.0.as_mut()?.try_wait().ok()? {
                return Some(status);
            }
            tokio::select! {
                () = &mut deadline => return None,
                () = sleep(Duration::from_millis(10)) => {}
            }
        }
    }
}

impl Drop for Starting {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0 {
            // Both calls fail only if the process is already gone. After the kill, waiting takes too little time to need
            // a thread.
            drop(child.kill());
            drop(child.wait());
        }
    }
}

impl fmt::Debug for Starting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Starting({})", self.id())
    }
}
