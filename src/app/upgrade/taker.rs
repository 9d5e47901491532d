//! The new process's end of the exchange: it receives sockets and state, and reports whether it takes over.

use std::collections::BTreeMap;
use std::env;
use std::fs::File;
use std::io::{self, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream as StdUnixStream;

use rustix::net::sockopt::{socket_acceptconn, socket_domain, socket_peercred, socket_type};
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SocketType, recvmsg,
};
use rustix::process::{Pid, getppid};

use super::{
    BATCH, FAILED, GO, KeySet, MAGIC, MAX_MANIFEST, MAX_REASON, MAX_STATE, Manifest, QuicManifest, READY,
    TIME_LIMIT, VARIABLE, VERSION, quic_key,
};
use bellwether_net::quic::{QuicHandover, QuicSockets};
use bellwether_net::tcp::BoundSocket;

/// UDP sockets from the old process.
pub(crate) struct InheritedQuic {
    pub(crate) sockets: QuicSockets,
    /// True if a client has ever tried to connect.
    pub(crate) has_arrivals: bool,
    /// The old process, also if it has ended meanwhile.
    pub(crate) giver: Option<Pid>,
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
    pub(crate) is_draining: bool,
    /// Reasons that operators gave for their orders, by breaker.
    pub(crate) breaker_reasons: BTreeMap<String, String>,
    pub(crate) key_sets: Vec<KeySet>,
    /// Socket of `svid_relay`, if the old process has an identity.
    pub(crate) svid_relay: Option<StdUnixStream>,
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

    pub(super) fn receive(mut peer: StdUnixStream) -> io::Result<Self> {
        let (mut magic, mut relay) = ([0; 4], Vec::new());
        magic[0] = receive_sockets(peer.as_fd(), &mut relay)?;
        peer.read_exact(&mut magic[1..])?;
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
            let before = descriptors.len();
            receive_sockets(peer.as_fd(), &mut descriptors)?;
            if descriptors.len() == before {
                return Err(invalid("a message without sockets"));
            }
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
            breaker_reasons: manifest.breaker_reasons,
            key_sets: manifest.key_sets,
            svid_relay: relay.pop().map(StdUnixStream::from),
        })
    }

    /// UDP sockets of the old process at this address.
    pub(crate) fn take_quic(&mut self, address: SocketAddr) -> Option<InheritedQuic> {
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
    pub(crate) fn take(&mut self, key: &str) -> Option<Vec<BoundSocket>> {
        let taken: Vec<BoundSocket> = self
            .sockets
            .extract_if(.., |(of, _)| of == key)
            .map(|(_, socket)| socket)
            .collect();
        (!taken.is_empty()).then_some(taken)
    }

    /// Keys of sockets that have not been taken, each once. Their listeners are not in the new configuration. The sockets
    /// are closed when this value is dropped.
    #[cfg(test)]
    pub(crate) fn keys(&self) -> Vec<&str> {
        let mut keys: Vec<&str> = self.sockets.iter().map(|(key, _)| key.as_str()).collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// The connection to the old process, for use after [`Self::report_ready`].
    pub(crate) fn link(&self) -> io::Result<StdUnixStream> {
        self.peer.try_clone()
    }

    /// State from the old process.
    pub(crate) fn state(&self) -> &[u8] {
        &self.state
    }

    /// Tells the old process to stop accepting, and waits for its confirmation. From then on, systemd accepts
    /// notifications from this process. Blocks for a moment; sockets that were not taken are closed.
    ///
    /// The old process is gone or no longer waits. If it gave up, it will stop this process; if it crashed, this process
    /// is the only one left. In both cases this process should continue to serve.
    pub(crate) fn report_ready(mut self) -> io::Result<()> {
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
pub(crate) fn distribute(sockets: Vec<BoundSocket>, workers: usize) -> io::Result<Vec<Vec<BoundSocket>>> {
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
pub(super) fn adopt(socket: OwnedFd) -> io::Result<BoundSocket> {
    if socket_type(&socket)? != SocketType::STREAM || !socket_acceptconn(&socket)? {
        return Err(invalid("a descriptor is no listening socket"));
    }
    match socket_domain(&socket)? {
        AddressFamily::INET | AddressFamily::INET6 => Ok(BoundSocket::Tcp(socket.into())),
        AddressFamily::UNIX => Ok(BoundSocket::Unix(socket.into())),
        _ => Err(invalid("a socket of an unknown address family")),
    }
}

/// Reads one byte, and the descriptors that travel with it.
fn receive_sockets(peer: BorrowedFd<'_>, into: &mut Vec<OwnedFd>) -> io::Result<u8> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(BATCH))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut byte = [0];
    let received = recvmsg(
        peer,
        &mut [IoSliceMut::new(&mut byte)],
        &mut control,
        RecvFlags::CMSG_CLOEXEC,
    )?;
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
    Ok(byte[0])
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
