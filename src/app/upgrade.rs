//! Replacement of the running executable: the old process starts the new one, and hands over its listening sockets.
//!
//! The sockets are handed over, not only their addresses: a connection that waits in a socket's queue when its last owner
//! closes it is reset by the kernel, so with two independent `SO_REUSEPORT` groups a busy proxy would lose some requests
//! in every handover. With the same sockets in both processes this cannot happen.
//!
//! The processes communicate over a socket pair, which is the standard input of the new process. No other process can
//! connect to it, it needs no path, and its end of file shows that the peer is gone. The kernel reports the creator of
//! the pair (`SO_PEERCRED`), by which the new process verifies that its parent is at the other end, and that the
//! environment variable was not inherited from a process further up.
//!
//! ```text
//! old                                                new
//!  |-- "BWHO" version ------------------------------->|  any other version: failed, with the reason
//!  |-- length, {"sockets":[key..],"state":length} --->|
//!  |-- one byte + up to 200 descriptors, repeated --->|
//!  |-- state ---------------------------------------->|
//!  |                                                  |  reads its configuration, starts its workers
//!  |<------------------------- ready, or failed: text |
//!  |   tells systemd the new main process             |
//!  |-- go ------------------------------------------->|  tells systemd that it is ready
//!  |   stops accepting, drains, exits                 |
//! ```
//!
//! Invariants: until the new process has reported that it is ready, the old one serves as before. A failed handover
//! leaves no process behind. Numbers are big endian.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fmt;
use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::net::sockopt::{socket_acceptconn, socket_domain, socket_peercred, socket_type};
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketType, recvmsg, sendmsg,
};
use rustix::process::{Pid, getppid};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

use super::handover_svid::HandoverSvid;
use super::systemd;
use bellwether_net::quic::{QuicHandover, QuicSockets};
use bellwether_net::tcp::BoundSocket;

/// Environment variable of the new process, with the highest version of the handover protocol that the old one supports.
pub const VARIABLE: &str = "BELLWETHER_UPGRADE";

/// Default time limit for the new process to become ready; see [`Handover::wait_limit`].
pub const TIME_LIMIT: Duration = Duration::from_secs(30);

/// Version of the handover protocol. The content of the state has its own version.
const VERSION: u32 = 1;
const MAGIC: [u8; 4] = *b"BWHO";
/// Number of descriptors per message. The kernel allows 253 (`SCM_MAX_FD`).
const BATCH: usize = 200;
/// Has room for the authorities of an SVID. Earlier versions read 1 MiB.
const MAX_MANIFEST: usize = 64 << 20;
const MAX_STATE: usize = 64 << 20;
/// Maximum length of the reason for a failure, which can contain all problems of a configuration.
const MAX_REASON: usize = 64 * 1024;
const READY: u8 = b'R';
const FAILED: u8 = b'F';
const GO: u8 = b'G';
/// Time limit for a process that has closed its end to exit, so that its exit status can be reported.
const LAST_WORDS: Duration = Duration::from_secs(2);

/// Description of the sockets and the state that follow.
#[derive(Debug, Serialize, Deserialize)]
struct Manifest {
    /// Key of each socket, in the order in which they are sent.
    sockets: Vec<String>,
    /// Length of the state in bytes.
    state: usize,
    /// Listeners with HTTP/3. Without any, earlier versions understand the exchange.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    quic: Vec<QuicManifest>,
    /// Not part of the state, which is also saved for a restart. Earlier versions ignore it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_draining: bool,
    /// Not part of the state either, because it has a private key. Earlier versions ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    svid: Option<HandoverSvid>,
}

/// Description of the UDP sockets that have this key.
#[derive(Clone, Serialize, Deserialize)]
struct QuicManifest {
    key: String,
    is_second_bank: bool,
    secret: [u8; 32],
    has_arrivals: bool,
}

impl fmt::Debug for QuicManifest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.key)
    }
}

/// UDP sockets from the old process.
pub(super) struct InheritedQuic {
    pub(super) sockets: QuicSockets,
    /// True if a client has ever tried to connect.
    pub(super) has_arrivals: bool,
    /// The old process, also if it has ended meanwhile.
    pub(super) giver: Option<Pid>,
}

fn quic_key(address: SocketAddr) -> String {
    format!("quic {address}")
}

/// Program that replaces this one, with its arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Successor {
    /// Path of the executable.
    pub program: PathBuf,
    /// Arguments without the name of the program.
    pub arguments: Vec<OsString>,
}

impl Successor {
    /// Program and arguments of this process. To be called at the start, because the file can be replaced later.
    ///
    /// The name with which the program was called has priority, because a symbolic link such as `current/bellwether` may
    /// lead to another file later. `/proc/self/exe` is only used if that name leads nowhere: it continues to name the old
    /// file, with the suffix ` (deleted)` after a replacement.
    ///
    /// # Errors
    /// The error of the system, if neither path is known.
    pub fn capture() -> io::Result<Self> {
        let mut arguments = env::args_os();
        let named = arguments.next().and_then(|name| find(&name));
        let program = match named {
            Some(program) => program,
            None => without_deleted(env::current_exe()?),
        };
        Ok(Self {
            program,
            arguments: arguments.collect(),
        })
    }
}

/// Absolute path of the program `name`, found like in a shell.
fn find(name: &OsStr) -> Option<PathBuf> {
    let named = Path::new(name);
    if name.as_bytes().contains(&b'/') {
        return std::path::absolute(named).ok().filter(|path| is_program(path));
    }
    env::split_paths(&env::var_os("PATH")?)
        .filter(|folder| folder.is_absolute())
        .map(|folder| folder.join(named))
        .find(|path| is_program(path))
}

fn is_program(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
}

/// Removes the suffix that the link of a process has after its file was removed or replaced, see proc(5).
fn without_deleted(path: PathBuf) -> PathBuf {
    let mut bytes = path.into_os_string().into_vec();
    if bytes.ends_with(b" (deleted)") {
        bytes.truncate(bytes.len() - b" (deleted)".len());
    }
    OsString::from_vec(bytes).into()
}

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
    pub(super) is_draining: bool,
    pub(super) svid: Option<HandoverSvid>,
    /// Time limit for the new process to become ready.
    pub wait_limit: Duration,
}

impl Handover {
    /// Creates a handover without sockets. `state` is not interpreted here; it should contain a version of its own.
    pub const fn new(state: Vec<u8>) -> Self {
        Self {
            sockets: Vec::new(),
            quic: Vec::new(),
            state,
            is_draining: false,
            svid: None,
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
    pub(super) fn add_quic(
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

    async fn exchange(self, mut peer: UnixStream, child: &mut Starting) -> Result<(), NotReplaced> {
        // A process that refuses sends its reason and closes without reading the rest, so a failed write is not conclusive.
        let sent = self.send(&mut peer).await;
        // The new process has its own duplicates. These would keep a socket open after the workers have closed it.
        drop(self);
        match answer(&mut peer).await {
            Ok(SuccessorAnswer::Ready) => {
                sent?;
                // The order matters: systemd accepts notifications only from the main process, and reads them in the
                // order of sending.
                drop(systemd::main_pid(child.id()));
                peer.write_all(&[GO]).await?;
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
            svid: self.svid.clone(),
        };
        let manifest = serde_json::to_vec(&manifest)?;
        if manifest.len() > MAX_MANIFEST || self.state.len() > MAX_STATE {
            return Err(io::Error::other(
                "there is more to hand over than the exchange allows",
            ));
        }
        peer.write_all(&MAGIC).await?;
        peer.write_u32(VERSION).await?;
        peer.write_u32(u32::try_from(manifest.len()).unwrap_or(u32::MAX))
            .await?;
        peer.write_all(&manifest).await?;
        for batch in self.sockets.chunks(BATCH) {
            let sockets: Vec<BorrowedFd<'_>> = batch.iter().map(|(_, socket)| socket.as_fd()).collect();
            peer.async_io(Interest::WRITABLE, || send_sockets(peer.as_fd(), &sockets))
                .await?;
        }
        peer.write_all(&self.state).await
    }
}

fn send_sockets(peer: BorrowedFd<'_>, sockets: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(BATCH))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !control.push(SendAncillaryMessage::ScmRights(sockets)) {
        return Err(io::Error::other("a batch of sockets is larger than its buffer"));
    }
    // Descriptors can only be sent with at least one byte of data.
    sendmsg(peer, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL)?;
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

/// Sockets and state from the old process. If this value is dropped without [`Inherited::report_ready`], the old process
/// continues to serve.
#[derive(Debug)]
pub struct Inherited {
    peer: StdUnixStream,
    sockets: Vec<(String, BoundSocket)>,
    quic: Vec<(QuicManifest, Vec<UdpSocket>)>,
    state: Vec<u8>,
    /// True if an operator had drained the old process.
    pub(super) is_draining: bool,
    pub(super) svid: Option<HandoverSvid>,
}

impl Inherited {
    /// Receives the handover of the old process; `None` if this process was started normally.
    ///
    /// Blocks until everything has arrived. To be called at the start, before threads exist, and before any socket is
    /// opened. The standard input is `/dev/null` afterwards.
    ///
    /// `Unsupported` if the old process uses another version (which is reported to it), `InvalidData` if the received
    /// data is invalid, otherwise the error of the kernel. This process should then exit; the old one continues.
    pub fn receive_from_env() -> io::Result<Option<Self>> {
        if env::var_os(VARIABLE).is_none() {
            return Ok(None);
        }
        let stdin = io::stdin();
        // The variable may have been inherited through a process that started this one for another reason. Then the
        // standard input is no socket that the parent created.
        let parent = getppid();
        if !socket_peercred(stdin.as_fd()).is_ok_and(|peer| Some(peer.pid) == parent) {
            return Ok(None);
        }
        let peer = StdUnixStream::from(stdin.as_fd().try_clone_to_owned()?);
        // The standard input is the last other copy of the socket. It must be closed, so that the old process notices
        // when this one closes its end.
        rustix::stdio::dup2_stdin(File::open("/dev/null")?)?;
        peer.set_nonblocking(false)?;
        peer.set_read_timeout(Some(TIME_LIMIT))?;
        peer.set_write_timeout(Some(TIME_LIMIT))?;
        Self::receive(peer).map(Some)
    }

    fn receive(mut peer: StdUnixStream) -> io::Result<Self> {
        let mut magic = [0; 4];
        peer.read_exact(&mut magic)?;
        let version = read_u32(&mut peer)?;
        if magic != MAGIC || version != VERSION {
            let reason = format!(
                "version {version} of the socket exchange was offered, this binary speaks version {VERSION}; restart \
                 instead"
            );
            report(&mut peer, FAILED, &reason)?;
            return Err(io::Error::new(io::ErrorKind::Unsupported, reason));
        }
        let length = usize::try_from(read_u32(&mut peer)?).unwrap_or(usize::MAX);
        let manifest: Manifest = serde_json::from_slice(&read_vec(&mut peer, length, MAX_MANIFEST)?)?;
        let mut descriptors = Vec::with_capacity(manifest.sockets.len());
        while descriptors.len() < manifest.sockets.len() {
            receive_sockets(peer.as_fd(), &mut descriptors)?;
        }
        if descriptors.len() != manifest.sockets.len() {
            return Err(invalid("more sockets arrived than were announced"));
        }
        let mut quic: Vec<_> = manifest
            .quic
            .into_iter()
            .map(|about| (about, Vec::new()))
            .collect();
        let mut sockets = Vec::new();
        for (key, socket) in manifest.sockets.into_iter().zip(descriptors) {
            match quic.iter_mut().find(|(about, _)| about.key == key) {
                Some((_, all)) if socket_type(&socket)? == SocketType::DGRAM => {
                    all.push(UdpSocket::from(socket));
                }
                _ => sockets.push((key, adopt(socket)?)),
            }
        }
        let state = read_vec(&mut peer, manifest.state, MAX_STATE)?;
        Ok(Self {
            peer,
            sockets,
            quic,
            state,
            is_draining: manifest.is_draining,
            svid: manifest.svid,
        })
    }

    /// UDP sockets of the old process at this address.
    pub(super) fn take_quic(&mut self, address: SocketAddr) -> Option<InheritedQuic> {
        let key = quic_key(address);
        let (about, all) = self.quic.extract_if(.., |(about, _)| about.key == key).next()?;
        let previous = QuicHandover {
            is_second_bank: about.is_second_bank,
            secret: about.secret,
        };
        Some(InheritedQuic {
            sockets: QuicSockets::inherit(all, previous),
            has_arrivals: about.has_arrivals,
            giver: socket_peercred(&self.peer).ok().map(|peer| peer.pid),
        })
    }

    /// Listening sockets of the old process for `key`, each once; `None` if there are none.
    ///
    /// The caller must accept from **all** of them, with any number of workers (see [`distribute`]): the kernel spreads
    /// new connections over all sockets of the group, and those on an unserved socket would hang.
    pub fn take(&mut self, key: &str) -> Option<Vec<BoundSocket>> {
        let taken: Vec<BoundSocket> = self
            .sockets
            .extract_if(.., |(of, _)| of == key)
            .map(|(_, socket)| socket)
            .collect();
        (!taken.is_empty()).then_some(taken)
    }

    /// Keys of sockets that have not been taken, each once. Their listeners are not in the new configuration. The sockets
    /// are closed when this value is dropped.
    pub fn keys(&self) -> Vec<&str> {
        let mut keys: Vec<&str> = self.sockets.iter().map(|(key, _)| key.as_str()).collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// State from the old process.
    pub fn state(&self) -> &[u8] {
        &self.state
    }

    /// Tells the old process to stop accepting, and waits for its confirmation. From then on, systemd accepts
    /// notifications from this process. Blocks for a moment; sockets that were not taken are closed.
    ///
    /// The old process is gone or no longer waits. If it gave up, it will stop this process; if it crashed, this process
    /// is the only one left. In both cases this process should continue to serve.
    pub fn report_ready(mut self) -> io::Result<()> {
        self.peer.write_all(&[READY])?;
        let mut go = [0];
        self.peer.read_exact(&mut go)?;
        if go == [GO] {
            Ok(())
        } else {
            Err(invalid("an unknown answer to being ready"))
        }
    }

    /// Reports to the old process why this one does not take over, for its log. The caller must then exit.
    ///
    /// # Errors
    /// The old process is gone.
    pub fn report_failed(mut self, reason: &str) -> io::Result<()> {
        report(&mut self.peer, FAILED, reason)
    }
}

/// Distributes sockets so that each of `workers` has at least one, and each socket has a worker.
///
/// If there are more workers than sockets, some share a socket, and with it a queue. After the next normal start, each
/// has its own again.
///
/// # Errors
/// The kernel cannot duplicate a descriptor, for example because none is left.
pub fn distribute(sockets: Vec<BoundSocket>, workers: usize) -> io::Result<Vec<Vec<BoundSocket>>> {
    let mut shares: Vec<Vec<BoundSocket>> = (0..workers).map(|_| Vec::new()).collect();
    let given = sockets.len();
    if given == 0 || workers == 0 {
        return Ok(shares);
    }
    for (index, socket) in sockets.into_iter().enumerate() {
        shares[index % workers].push(socket);
    }
    for worker in given..workers {
        let shared = shares[worker % given][0].try_clone()?;
        shares[worker].push(shared);
    }
    Ok(shares)
}

/// Converts a descriptor of unknown origin into a listening socket, if it is a stream socket that listens.
fn adopt(socket: OwnedFd) -> io::Result<BoundSocket> {
    if socket_type(&socket)? != SocketType::STREAM || !socket_acceptconn(&socket)? {
        return Err(invalid("a descriptor is no listening socket"));
    }
    match socket_domain(&socket)? {
        AddressFamily::INET | AddressFamily::INET6 => Ok(BoundSocket::Tcp(socket.into())),
        AddressFamily::UNIX => Ok(BoundSocket::Unix(socket.into())),
        _ => Err(invalid("a socket of an unknown address family")),
    }
}

fn receive_sockets(peer: BorrowedFd<'_>, into: &mut Vec<OwnedFd>) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(BATCH))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut byte = [0];
    let received = recvmsg(
        peer,
        &mut [IoSliceMut::new(&mut byte)],
        &mut control,
        RecvFlags::CMSG_CLOEXEC,
    )?;
    let before = into.len();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(sockets) = message {
            into.extend(sockets);
        }
    }
    if received.bytes == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    // recvmsg(2): if this process has no free descriptors, the rest is closed, and only this flag shows it.
    if received.flags.contains(ReturnFlags::CTRUNC) {
        return Err(io::Error::other(
            "there are too few file descriptors for the sockets",
        ));
    }
    if into.len() == before {
        return Err(invalid("a message without sockets"));
    }
    Ok(())
}

fn report(peer: &mut StdUnixStream, kind: u8, reason: &str) -> io::Result<()> {
    let reason = &reason.as_bytes()[..reason.len().min(MAX_REASON)];
    let mut message = vec![kind];
    message.extend(u32::try_from(reason.len()).unwrap_or(0).to_be_bytes());
    message.extend(reason);
    peer.write_all(&message)
}

fn read_u32(peer: &mut StdUnixStream) -> io::Result<u32> {
    let mut bytes = [0; 4];
    peer.read_exact(&mut bytes)?;
    Ok(u32::from_be_bytes(bytes))
}

fn read_vec(peer: &mut StdUnixStream, length: usize, limit: usize) -> io::Result<Vec<u8>> {
    if length > limit {
        return Err(invalid("a length beyond its limit"));
    }
    let mut bytes = vec![0; length];
    peer.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handover_state::HandoverState;
    use bellwether_net::clock::Clock;
    use bellwether_net::tcp::{ListenOptions, bind_workers};
    use bellwether_net::{Address, SocketAddress};
    use bellwether_snapshot::StateStore;
    use bellwether_telemetry::{Recorder, RecorderSettings};
    use std::net::TcpStream;
    use std::sync::mpsc;
    use std::thread;

    /// The test binary again, running only [`successor`]; what it does is written in the state.
    fn successor_process() -> Successor {
        let this = env::current_exe().unwrap();
        let script = r#"exec "$0" "$@" >/dev/null"#;
        Successor {
            program: "/bin/sh".into(),
            arguments: ["-c".as_ref(), script.as_ref(), this.as_os_str()]
                .into_iter()
                .chain(["--exact", "upgrade::tests::successor"].map(OsStr::new))
                .map(OsStr::to_owned)
                .collect(),
        }
    }

    fn listen(workers: usize) -> (SocketAddress, Vec<BoundSocket>) {
        let any: Address = "127.0.0.1:0".parse().unwrap();
        let bound = bind_workers(&any.to_listen().unwrap(), workers, &ListenOptions::default()).unwrap();
        (bound[0].local_addr().unwrap(), bound)
    }

    fn handover(sockets: &[BoundSocket], state: impl Into<Vec<u8>>) -> Handover {
        let mut handover = Handover::new(state.into());
        for socket in sockets {
            handover.add("web", socket).unwrap();
        }
        handover
    }

    /// The successor process that the other tests start; not a test itself.
    #[test]
    fn successor() {
        if env::var_os(VARIABLE).is_none() {
            return;
        }
        let Some(mut inherited) = Inherited::receive_from_env().unwrap() else {
            assert_eq!(env::var(VARIABLE).as_deref(), Ok("leaked"));
            return;
        };
        let state = String::from_utf8(inherited.state().to_vec()).unwrap();
        let (task, expected) = state.trim_end().split_once(' ').unwrap();
        let expected: usize = expected.parse().unwrap();
        match task {
            "serve" => {
                // Three workers, whatever the old process had.
                let shares = distribute(inherited.take("web").unwrap(), 3).unwrap();
                assert!(shares.iter().all(|share| !share.is_empty()));
                let (answered, answers) = mpsc::channel();
                for socket in shares.into_iter().flatten() {
                    let answered = answered.clone();
                    thread::spawn(move || serve(socket, &answered));
                }
                inherited.report_ready().unwrap();
                for _ in 0..expected {
                    answers.recv_timeout(Duration::from_secs(20)).unwrap();
                }
            }
            "count" => {
                assert_eq!(inherited.keys(), ["web"]);
                assert_eq!(inherited.take("web").unwrap().len(), expected);
                assert!(inherited.take("web").is_none());
                inherited.report_ready().unwrap();
            }
            "refuse" => inherited
                .report_failed("listener `web` has no certificate")
                .unwrap(),
            "leave" => {}
            "hang" => thread::park(),
            other => panic!("unknown task {other}"),
        }
    }

    fn serve(socket: BoundSocket, answered: &mpsc::Sender<()>) {
        let BoundSocket::Tcp(listener) = socket else {
            panic!("not TCP")
        };
        // All duplicates of a descriptor share this flag; the old process no longer accepts.
        listener.set_nonblocking(false).unwrap();
        while let Ok((mut client, _)) = listener.accept() {
            client.write_all(b"new").unwrap();
            answered.send(()).unwrap();
        }
    }

    #[tokio::test]
    async fn connections_that_wait_during_the_exchange_are_answered_by_the_new_process() {
        const CLIENTS: usize = 40;
        let (address, sockets) = listen(2);
        let connect = || TcpStream::connect(address.ip().unwrap()).unwrap();
        let before: Vec<TcpStream> = (0..CLIENTS).map(|_| connect()).collect();
        let handover = handover(&sockets, format!("serve {}", 2 * CLIENTS));
        let pid = handover.spawn(&successor_process()).await.unwrap();
        assert_ne!(pid, std::process::id());
        drop(sockets);
        let after: Vec<TcpStream> = (0..CLIENTS).map(|_| connect()).collect();
        for mut client in before.into_iter().chain(after) {
            let mut answer = String::new();
            client.read_to_string(&mut answer).unwrap();
            assert_eq!(answer, "new");
        }
    }

    #[tokio::test]
    async fn more_sockets_than_one_message_takes_and_a_large_state_arrive() {
        let (_, sockets) = listen(1);
        let mut handover = Handover::new(format!("count 450{}", " ".repeat(1 << 20)).into());
        for _ in 0..450 {
            handover.add("web", &sockets[0]).unwrap();
        }
        handover.spawn(&successor_process()).await.unwrap();
    }

    #[tokio::test]
    async fn the_old_process_goes_on_when_the_new_one_refuses() {
        let (address, sockets) = listen(1);
        let outcome = handover(&sockets, "refuse 0").spawn(&successor_process()).await;
        assert_eq!(
            outcome.unwrap_err().to_string(),
            "the new process refused: listener `web` has no certificate"
        );
        let BoundSocket::Tcp(listener) = &sockets[0] else {
            panic!("not TCP")
        };
        listener.set_nonblocking(false).unwrap();
        let _client = TcpStream::connect(address.ip().unwrap()).unwrap();
        listener.accept().unwrap();
    }

    #[tokio::test]
    async fn a_new_process_that_ends_early_is_noticed_with_its_status() {
        let outcome = handover(&listen(1).1, "leave 0")
            .spawn(&successor_process())
            .await;
        let Err(NotReplaced::Ended(status)) = outcome else {
            panic!("{outcome:?}")
        };
        assert!(status.success());
    }

    #[tokio::test]
    async fn a_new_process_that_never_becomes_ready_is_stopped() {
        let mut handover = handover(&listen(1).1, "hang 0");
        handover.wait_limit = Duration::from_millis(300);
        let outcome = handover.spawn(&successor_process()).await;
        assert!(matches!(outcome, Err(NotReplaced::TooSlow(_))), "{outcome:?}");
    }

    #[tokio::test]
    async fn a_program_that_is_not_there_is_named() {
        let successor = Successor {
            program: "/nowhere/bellwether".into(),
            arguments: Vec::new(),
        };
        let error = Handover::new(Vec::new()).spawn(&successor).await.unwrap_err();
        assert!(
            error
                .to_string()
                .starts_with("/nowhere/bellwether cannot be started: ")
        );
    }

    #[tokio::test]
    async fn a_program_that_knows_nothing_of_the_exchange_has_not_taken_over() {
        let successor = Successor {
            program: "/bin/true".into(),
            arguments: Vec::new(),
        };
        let outcome = handover(&listen(1).1, "x").spawn(&successor).await;
        assert!(matches!(outcome, Err(NotReplaced::Ended(_))), "{outcome:?}");
    }

    #[test]
    fn an_environment_variable_alone_is_no_exchange() {
        let successor = successor_process();
        let status = Command::new(successor.program)
            .args(successor.arguments)
            .env(VARIABLE, "leaked")
            .stdin(Stdio::null())
            .status()
            .unwrap();
        assert!(status.success());
    }

    /// Sent by the released 0.1.0, with an open breaker, an ejected and a drained endpoint, and a leader.
    #[test]
    fn an_exchange_of_version_1_is_taken_over() {
        let sent = include_bytes!("../../tests/stored/handover-1.bin");
        // The descriptors travel with the byte between manifest and state.
        let at = sent.iter().rposition(|byte| *byte == 0).unwrap();
        let (address, sockets) = listen(2);
        let (mut old, new) = StdUnixStream::pair().unwrap();
        old.write_all(&sent[..at]).unwrap();
        send_sockets(old.as_fd(), &[sockets[0].as_fd(), sockets[1].as_fd()]).unwrap();
        old.write_all(&sent[at + 1..]).unwrap();

        let mut inherited = Inherited::receive(new).unwrap();
        for key in ["127.0.0.1:57769", "admin 127.0.0.1:40135"] {
            assert_eq!(inherited.take(key).unwrap()[0].local_addr().unwrap(), address);
        }
        let recorder = Recorder::new(RecorderSettings::default());
        let store = StateStore::new(recorder.into(), Clock::start());
        let counts = HandoverState::read(inherited.state())
            .unwrap()
            .restore(&store, store.now());
        assert_eq!((counts.endpoints, counts.ejected, counts.breakers), (4, 1, 1));
    }

    #[test]
    fn another_version_is_refused_with_the_reason() {
        let (mut old, new) = StdUnixStream::pair().unwrap();
        old.write_all(b"BWHO\0\0\0\x07").unwrap();
        let error = Inherited::receive(new).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::Unsupported);
        let mut answer = Vec::new();
        old.read_to_end(&mut answer).unwrap();
        assert_eq!(answer[0], FAILED);
        assert!(String::from_utf8_lossy(&answer[5..]).contains("version 7 of the socket exchange"));
    }

    #[test]
    fn what_is_no_listening_socket_is_not_adopted() {
        let (connected, _peer) = StdUnixStream::pair().unwrap();
        assert!(adopt(connected.into()).is_err());
        assert!(adopt(File::open("/dev/null").unwrap().into()).is_err());
    }

    #[test]
    fn every_worker_gets_a_socket_and_every_socket_a_worker() {
        for (sockets, workers) in [(1, 4), (4, 1), (3, 2), (2, 5), (2, 2)] {
            let shares = distribute(listen(sockets).1, workers).unwrap();
            assert_eq!(shares.len(), workers);
            assert!(shares.iter().all(|share| !share.is_empty()));
            let total: usize = shares.iter().map(Vec::len).sum();
            assert_eq!(total, sockets.max(workers));
        }
        assert!(distribute(Vec::new(), 2).unwrap().iter().all(Vec::is_empty));
    }

    #[test]
    fn a_replaced_binary_is_found_under_its_old_name() {
        assert_eq!(
            without_deleted("/usr/bin/bellwether (deleted)".into()),
            Path::new("/usr/bin/bellwether")
        );
        assert_eq!(
            find(OsStr::new("sh")).unwrap().file_name(),
            Some(OsStr::new("sh"))
        );
        assert_eq!(find(OsStr::new("/bin/sh")), Some("/bin/sh".into()));
        assert_eq!(find(OsStr::new("/nowhere/sh")), None);
        assert!(Successor::capture().unwrap().program.is_absolute());
    }
}
