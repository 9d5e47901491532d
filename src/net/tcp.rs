//! Sockets of the operating system: listening, connecting and accepting, over TCP and Unix sockets.
//!
//! Every worker listens on a socket of its own in one `SO_REUSEPORT` group, so the kernel spreads connections and no worker waits
//! for another. The price is that a second process of the same user could join the group unnoticed; [`bind_workers`] therefore
//! first tries the address without the option, which fails if the address is in use. Invariant: every socket created here is
//! non-blocking and closed on exec.

use std::fmt;
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener as StdTcpListener, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::{UnixListener as StdUnixListener, UnixStream as StdUnixStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};

use super::address::SocketAddress;
use super::io::{Io, PeerInfo};

/// Options of a listening socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListenOptions {
    /// True if several sockets may share the address, over which the kernel then spreads connections. With [`bind_workers`] this
    /// includes sockets of other processes, as when a running binary is replaced.
    pub reuse_port: bool,
    /// Number of connections that the kernel queues before they are accepted; capped by `net.core.somaxconn`.
    pub backlog: u32,
    /// True if an IPv6 wildcard socket does not accept IPv4.
    pub v6only: bool,
    /// Permission bits of a Unix socket's file; `None` leaves them to the umask.
    pub mode: Option<u32>,
}

impl Default for ListenOptions {
    fn default() -> Self {
        Self {
            reuse_port: false,
            backlog: 4096,
            v6only: false,
            mode: None,
        }
    }
}

/// Keep-alive probes of a TCP connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keepalive {
    /// Time without traffic before the first probe.
    pub idle: Duration,
    /// Interval between probes.
    pub interval: Duration,
    /// Number of unanswered probes after which the connection counts as dead.
    pub retries: u32,
}

impl Default for Keepalive {
    /// Detects a vanished peer after a minute and a half, well within the usual idle timeout of NAT and firewalls, five minutes.
    fn default() -> Self {
        Self {
            idle: Duration::from_secs(60),
            interval: Duration::from_secs(10),
            retries: 3,
        }
    }
}

/// Options of a connected TCP socket, on either side. Unix sockets need none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectOptions {
    /// True to send small segments at once (`TCP_NODELAY`).
    pub nodelay: bool,
    /// Keep-alive probes; `None` turns them off.
    pub keepalive: Option<Keepalive>,
    /// True if the connection is meant for the sidecar in front of the address. Where that address is one of this pod, the
    /// capture rules then lead it to the inbound listener, and not to the application.
    pub is_to_sidecar: bool,
}

impl Default for ConnectOptions {
    fn default() -> Self {
        Self {
            nodelay: true,
            keepalive: Some(Keepalive::default()),
            is_to_sidecar: false,
        }
    }
}

impl ConnectOptions {
    fn are_set(&self, stream: &TcpStream) -> bool {
        let socket = SockRef::from(stream);
        let idle = socket
            .keepalive()
            .and_then(|is_on| is_on.then(|| socket.tcp_keepalive_time()).transpose());
        socket.tcp_nodelay().ok() == Some(self.nodelay)
            && idle.ok() == Some(self.keepalive.map(|keepalive| keepalive.idle))
    }

    /// Sets the options on a socket. Connections inherit those of a listening one.
    ///
    /// # Errors
    /// The error of the kernel; it can be any after a reset by the peer, and the connection is dead then anyway.
    pub(crate) fn apply(&self, stream: &impl AsFd) -> io::Result<()> {
        let socket = SockRef::from(stream);
        if self.nodelay {
            socket.set_tcp_nodelay(true)?;
        }
        if let Some(keepalive) = &self.keepalive {
            let keepalive = TcpKeepalive::new()
                .with_time(keepalive.idle)
                .with_interval(keepalive.interval)
                .with_retries(keepalive.retries);
            socket.set_tcp_keepalive(&keepalive)?;
        }
        Ok(())
    }
}

/// Connects to an address that is already resolved. Dropping the future cancels the attempt.
///
/// # Errors
/// The error of the kernel: `ConnectionRefused`, `TimedOut`, `NotFound` for a Unix path, and so on.
pub async fn connect(address: &SocketAddress, options: &ConnectOptions) -> io::Result<Io> {
    match address {
        SocketAddress::Ip(address) => {
            let stream = match options.is_to_sidecar {
                true => connect_to_sidecar(*address).await?,
                false => TcpStream::connect(address).await?,
            };
            options.apply(&stream)?;
            Ok(stream.into())
        }
        SocketAddress::Unix(path) => Ok(UnixStream::connect(path).await?.into()),
    }
}

/// Connects with the priority that the capture rules look for. Only the opening packet needs it, and the others would be
/// queued by it. A sandbox without priorities has no such rules either, so errors about it are ignored.
async fn connect_to_sidecar(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    _ = SockRef::from(&socket).set_priority(super::capture::TO_SIDECAR);
    // The last packet of TCP's handshake then waits for the first of TLS, so a sidecar never sees this client silent.
    _ = SockRef::from(&socket).set_tcp_quickack(false);
    let stream = socket.connect(address).await?;
    _ = SockRef::from(&stream).set_priority(0);
    Ok(stream)
}

/// True if [`connect`] failed because this process or its machine is out of descriptors, ports or memory, which says nothing
/// about the peer.
pub fn is_shortage(error: &io::Error, peer: &SocketAddress) -> bool {
    match Errno::from_io_error(error) {
        Some(Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM) => true,
        // Also the error for a peer that no local address can reach, such as `::1` where IPv6 is off.
        Some(Errno::ADDRNOTAVAIL) => peer.ip().is_some_and(has_source_address),
        _ => false,
    }
}

/// True if the kernel has a local address from which to reach `peer`. Connecting a UDP socket sends nothing.
fn has_source_address(peer: SocketAddr) -> bool {
    let any = match peer {
        SocketAddr::V4(_) => SocketAddr::from(([0; 4], 0)),
        SocketAddr::V6(_) => SocketAddr::from(([0_u8; 16], 0)),
    };
    UdpSocket::bind(any)
        .and_then(|socket| socket.connect(peer))
        .is_ok()
}

/// Listening socket that belongs to no runtime yet; it can be sent to the worker that will accept from it.
#[derive(Debug)]
pub enum BoundSocket {
    /// TCP.
    Tcp(StdTcpListener),
    /// Unix.
    Unix(StdUnixListener),
}

impl BoundSocket {
    /// Returns the local address, with the port that the system chose.
    ///
    /// # Errors
    /// The error of the kernel; not known to happen.
    pub fn local_addr(&self) -> io::Result<SocketAddress> {
        match self {
            Self::Tcp(listener) => listener.local_addr().map(SocketAddress::Ip),
            Self::Unix(listener) => listener
                .local_addr()
                .map(|address| unix_address(address.as_pathname())),
        }
    }

    /// Duplicates the socket: both accept from one queue, and it closes when both are dropped.
    ///
    /// # Errors
    /// The error of the kernel, for example when no descriptor is left.
    pub fn try_clone(&self) -> io::Result<Self> {
        match self {
            Self::Tcp(listener) => listener.try_clone().map(Self::Tcp),
            Self::Unix(listener) => listener.try_clone().map(Self::Unix),
        }
    }
}

impl AsFd for BoundSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Tcp(listener) => listener.as_fd(),
            Self::Unix(listener) => listener.as_fd(),
        }
    }
}

/// Opens one TCP listening socket.
///
/// # Errors
/// The error of the kernel: `AddrInUse` (see [`holder`]), `PermissionDenied` below port 1024, `AddrNotAvailable`.
pub fn listen(address: &SocketAddr, options: &ListenOptions) -> io::Result<StdTcpListener> {
    let socket = bind(address, options)?;
    socket.listen(i32::try_from(options.backlog).unwrap_or(i32::MAX))?;
    Ok(socket.into())
}

fn bind(address: &SocketAddr, options: &ListenOptions) -> io::Result<Socket> {
    // `Socket::new` sets close-on-exec.
    let socket = Socket::new(Domain::for_address(*address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    // Allows a restart while old connections are still in TIME_WAIT.
    socket.set_reuse_address(true)?;
    if options.reuse_port {
        socket.set_reuse_port(true)?;
    }
    if address.is_ipv6() {
        socket.set_only_v6(options.v6only)?;
    }
    socket.bind(&(*address).into())?;
    Ok(socket)
}

/// Opens a Unix listening socket. The file of a process that has ended is replaced, that of a running one is not.
///
/// # Errors
/// `AddrInUse` when a process listens at the path or when the path is not a socket; else the error of the kernel.
pub fn listen_unix(path: &Path, options: &ListenOptions) -> io::Result<StdUnixListener> {
    match fs::symlink_metadata(path) {
        Ok(found) if !found.file_type().is_socket() => {
            return Err(io::Error::new(
                io::ErrorKind::AddrInUse,
                "the path exists and is not a socket",
            ));
        }
        Ok(_) => match StdUnixStream::connect(path) {
            // Only this error proves that no process listens; a full backlog or a denied permission does not.
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path)?,
            Ok(_) | Err(_) => return Err(io::ErrorKind::AddrInUse.into()),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.bind(&socket2::SockAddr::unix(path)?)?;
    if let Some(mode) = options.mode {
        // No client can connect between bind and listen, so the wider mode has no effect.
        fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
    }
    socket.listen(i32::try_from(options.backlog).unwrap_or(i32::MAX))?;
    Ok(socket.into())
}

/// Opens one listening socket per worker for one address; with port 0 all of them share the port that the system chose.
///
/// Unless `reuse_port` is set, an address that another process listens on is an error, even where the kernel would allow to share
/// it.
///
/// # Errors
/// As [`listen`] and [`listen_unix`]; either all workers get their socket or none.
pub fn bind_workers(
    address: &SocketAddress,
    workers: usize,
    options: &ListenOptions,
) -> io::Result<Vec<BoundSocket>> {
    match address {
        SocketAddress::Ip(address) => {
            // First without sharing: joining the group of another process of the same user would succeed silently and take half
            // of its connections.
            let mut address = *address;
            if address.port() != 0 && !options.reuse_port {
                drop(bind(&address, options)?);
            }
            let shared = ListenOptions {
                reuse_port: true,
                ..*options
            };
            let mut bound = Vec::with_capacity(workers);
            for _ in 0..workers {
                let listener = listen(&address, &shared)?;
                address.set_port(listener.local_addr()?.port());
                bound.push(BoundSocket::Tcp(listener));
            }
            Ok(bound)
        }
        SocketAddress::Unix(path) => {
            // Unix sockets have no groups; the workers accept from one queue.
            let first = listen_unix(path, options)?;
            let mut bound = Vec::with_capacity(workers);
            for _ in 1..workers {
                bound.push(BoundSocket::Unix(first.try_clone()?));
            }
            bound.push(BoundSocket::Unix(first));
            Ok(bound)
        }
    }
}

/// Listening socket in a worker's runtime.
#[derive(Debug)]
pub struct WorkerListener {
    socket: ListenSocket,
    local: SocketAddress,
    options: ConnectOptions,
    /// True once connections arrive with the options set. Those that were queued before the listener had them come first.
    inherits: AtomicBool,
}

#[derive(Debug)]
enum ListenSocket {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl WorkerListener {
    /// Adds a bound socket to the current runtime. `options` are set on every connection.
    ///
    /// # Errors
    /// The error of the kernel when the socket was registered.
    pub fn new(bound: BoundSocket, options: ConnectOptions) -> io::Result<Self> {
        let local = bound.local_addr()?;
        let socket = match bound {
            BoundSocket::Tcp(listener) => {
                // If this fails, each connection gets them itself.
                drop(options.apply(&listener));
                ListenSocket::Tcp(TcpListener::from_std(listener)?)
            }
            BoundSocket::Unix(listener) => ListenSocket::Unix(UnixListener::from_std(listener)?),
        };
        Ok(Self {
            socket,
            local,
            options,
            inherits: AtomicBool::new(false),
        })
    }

    /// Local address of the socket.
    pub const fn local_addr(&self) -> &SocketAddress {
        &self.local
    }

    /// Waits for the next connection. Cancel safe.
    ///
    /// # Errors
    /// Errors of the listener itself, for example when no descriptor is left (see [`is_exhausted`]): wait a moment and continue.
    /// A connection that failed while it was queued is skipped.
    pub async fn accept(&self) -> io::Result<(Io, PeerInfo)> {
        loop {
            match self.accept_one().await {
                Err(error) if is_about_the_connection(&error) => {}
                result => return result,
            }
        }
    }

    async fn accept_one(&self) -> io::Result<(Io, PeerInfo)> {
        let (io, peer, local) = match &self.socket {
            ListenSocket::Tcp(listener) => {
                let (stream, peer) = listener.accept().await?;
                if !self.inherits.load(Ordering::Relaxed) {
                    self.inherits
                        .store(self.options.are_set(&stream), Ordering::Relaxed);
                    // Fails if the peer has already reset the connection; the first read reports that.
                    drop(self.options.apply(&stream));
                }
                // On a wildcard listener only the connection has the address that the client used.
                let local = match &self.local {
                    SocketAddress::Ip(address) if address.ip().is_unspecified() => stream
                        .local_addr()
                        .map_or_else(|_| self.local.clone(), |a| canonical(a).into()),
                    SocketAddress::Ip(_) | SocketAddress::Unix(_) => self.local.clone(),
                };
                (Io::from(stream), SocketAddress::Ip(canonical(peer)), local)
            }
            ListenSocket::Unix(listener) => {
                let (stream, peer) = listener.accept().await?;
                (
                    Io::from(stream),
                    unix_address(peer.as_pathname()),
                    self.local.clone(),
                )
            }
        };
        Ok((
            io,
            PeerInfo {
                peer,
                local,
                tls: None,
                proxied: None,
            },
        ))
    }
}

fn unix_address(path: Option<&Path>) -> SocketAddress {
    SocketAddress::Unix(path.map_or_else(|| Arc::from(Path::new("")), Arc::from))
}

/// Converts `::ffff:a.b.c.d`, the address of an IPv4 client on a dual-stack socket, to `a.b.c.d`, as access lists and logs expect
/// it.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// True for errors that concern only the new connection: accept(2) returns those that are already pending on it.
fn is_about_the_connection(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionRefused
            | io::ErrorKind::NetworkDown
            | io::ErrorKind::NetworkUnreachable
            | io::ErrorKind::HostUnreachable
            | io::ErrorKind::Interrupted
    )
}

/// True if an accept or connect failed because the process or the machine has no descriptor or memory left.
pub fn is_exhausted(error: &io::Error) -> bool {
    use rustix::io::Errno;
    error.raw_os_error().is_some_and(|code| {
        [Errno::MFILE, Errno::NFILE, Errno::NOBUFS, Errno::NOMEM].contains(&Errno::from_raw_os_error(code))
    })
}

/// Process that listens on a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holder {
    /// Process id.
    pub(crate) pid: u32,
    /// Short name, as shown by `ps`.
    pub(crate) name: String,
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "process {} ({})", self.pid, self.name)
    }
}

/// Finds the process that listens at `address`, as far as permissions allow: for an error message, never for a decision.
///
/// Reads `/proc` and blocks for milliseconds; processes of other users are invisible without privileges.
pub fn holder(address: &SocketAddr) -> Option<Holder> {
    let inodes: Vec<String> = ["/proc/net/tcp", "/proc/net/tcp6"]
        .iter()
        .filter_map(|path| fs::read_to_string(path).ok())
        .flat_map(|table| listening_inodes(&table, address))
        .map(|inode| format!("socket:[{inode}]"))
        .collect();
    if inodes.is_empty() {
        return None;
    }
    fs::read_dir("/proc").ok()?.flatten().find_map(|process| {
        let pid: u32 = process.file_name().to_str()?.parse().ok()?;
        let mut descriptors = fs::read_dir(process.path().join("fd")).ok()?.flatten();
        let held = descriptors.any(|descriptor| {
            fs::read_link(descriptor.path()).is_ok_and(|target| {
                target
                    .to_str()
                    .is_some_and(|t| inodes.iter().any(|inode| inode == t))
            })
        });
        let name = fs::read_to_string(process.path().join("comm")).unwrap_or_default();
        held.then(|| Holder {
            pid,
            name: name.trim_end().to_owned(),
        })
    })
}

/// Inodes of the sockets in a `/proc/net/tcp{,6}` table whose listening address conflicts with `wanted`.
fn listening_inodes(table: &str, wanted: &SocketAddr) -> Vec<u64> {
    table
        .lines()
        .skip(1)
        .filter_map(|line| {
            // sl local_address rem_address st tx_queue:rx_queue tr:tm->when retrnsmt uid timeout inode
            let fields: Vec<&str> = line.split_ascii_whitespace().collect();
            let (Some(local), Some(&"0A"), Some(inode)) = (fields.get(1), fields.get(3), fields.get(9))
            else {
                return None;
            };
            let (ip, port) = local.split_once(':')?;
            let same_port = u16::from_str_radix(port, 16).ok()? == wanted.port();
            let ip = proc_ip(ip)?.to_canonical();
            let collides =
                ip.is_unspecified() || wanted.ip().is_unspecified() || ip == wanted.ip().to_canonical();
            if same_port && collides {
                inode.parse().ok()
            } else {
                None
            }
        })
        .collect()
}

/// Parses an address from `/proc/net/tcp`: 32-bit words in the machine's byte order, in hexadecimal.
pub(crate) fn proc_ip(text: &str) -> Option<IpAddr> {
    let mut bytes = [0; 16];
    for (word, chunk) in bytes.as_chunks_mut::<4>().0.iter_mut().zip(0..text.len() / 8) {
        let digits = text.get(chunk * 8..chunk * 8 + 8)?;
        word.copy_from_slice(&u32::from_str_radix(digits, 16).ok()?.to_ne_bytes());
    }
    match text.len() {
        8 => Some(IpAddr::from([bytes[0], bytes[1], bytes[2], bytes[3]])),
        32 => Some(IpAddr::from(bytes)),
        _ => None,
    }
}

/// The number of descriptors that this process may open (`RLIMIT_NOFILE`); `u64::MAX` without a limit.
pub fn descriptor_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Raises the soft limit to the hard one, which needs no privilege.
///
/// # Errors
/// The error of the kernel; the limit is unchanged then.
pub fn raise_descriptor_limit() -> io::Result<()> {
    let limit = getrlimit(Resource::Nofile);
    if limit.current != limit.maximum {
        setrlimit(
            Resource::Nofile,
            Rlimit {
                current: limit.maximum,
                maximum: limit.maximum,
            },
        )?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    fn local(port: u16) -> SocketAddress {
        SocketAddr::from(([127, 0, 0, 1], port)).into()
    }

    #[test]
    fn a_shortage_is_told_from_a_failure_of_the_peer() {
        for errno in [
            Errno::MFILE,
            Errno::NFILE,
            Errno::NOBUFS,
            Errno::NOMEM,
            Errno::ADDRNOTAVAIL,
        ] {
            assert!(is_shortage(&errno.into(), &local(1)), "{errno}");
        }
        assert!(!is_shortage(&Errno::CONNREFUSED.into(), &local(1)));
        // Without a zone no local address reaches it.
        let link_local: SocketAddr = "[fe80::1]:1".parse().unwrap();
        assert!(!is_shortage(&Errno::ADDRNOTAVAIL.into(), &link_local.into()));
    }

    fn port(bound: &BoundSocket) -> u16 {
        bound.local_addr().unwrap().ip().unwrap().port()
    }

    #[test]
    fn workers_share_the_port_the_system_chose_and_nobody_joins_them() {
        let bound = bind_workers(&local(0), 3, &ListenOptions::default()).unwrap();
        assert_eq!(bound.len(), 3);
        assert!(bound.iter().all(|b| port(b) == port(&bound[0])));
        let second = bind_workers(&local(port(&bound[0])), 1, &ListenOptions::default()).unwrap_err();
        assert_eq!(second.kind(), io::ErrorKind::AddrInUse);
        let successor = ListenOptions {
            reuse_port: true,
            ..ListenOptions::default()
        };
        assert_eq!(
            bind_workers(&local(port(&bound[0])), 2, &successor)
                .unwrap()
                .len(),
            2
        );
    }

    #[test]
    fn a_listening_socket_is_non_blocking_and_closed_on_exec() {
        let bound = listen(&local(0).ip().unwrap(), &ListenOptions::default()).unwrap();
        assert!(
            rustix::fs::fcntl_getfl(bound.as_fd())
                .unwrap()
                .contains(rustix::fs::OFlags::NONBLOCK)
        );
        assert!(
            rustix::io::fcntl_getfd(bound.as_fd())
                .unwrap()
                .contains(rustix::io::FdFlags::CLOEXEC)
        );
    }

    #[test]
    fn the_holder_of_a_port_is_found() {
        let listener = listen(&local(0).ip().unwrap(), &ListenOptions::default()).unwrap();
        let found = holder(&listener.local_addr().unwrap()).unwrap();
        assert_eq!(found.pid, std::process::id());
        assert!(found.to_string().starts_with(&format!("process {} (", found.pid)));
    }

    #[test]
    fn the_table_of_listening_sockets_is_read() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n   \
            0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000  1000        0 1001 1\n   \
            1: 0100007F:1F90 0100007F:9C40 01 00000000:00000000 00:00000000 00000000  1000        0 1002 1\n   \
            2: 00000000000000000000000000000000:1F90 00000000000000000000000000000000:0000 0A 00000000:00000000 00:00000000 00000000  1000        0 1003 1\n";
        if cfg!(target_endian = "little") {
            assert_eq!(
                listening_inodes(table, &"127.0.0.1:8080".parse().unwrap()),
                [1001, 1003]
            );
            assert_eq!(
                listening_inodes(table, &"127.0.0.2:8080".parse().unwrap()),
                [1003]
            );
            assert_eq!(
                listening_inodes(table, &"127.0.0.1:80".parse().unwrap()),
                Vec::<u64>::new()
            );
        }
    }

    #[tokio::test]
    async fn connections_have_their_options_whenever_they_were_queued() {
        let bound = bind_workers(&local(0), 1, &ListenOptions::default())
            .unwrap()
            .remove(0);
        let (target, options) = (bound.local_addr().unwrap(), ConnectOptions::default());
        let two = async || {
            [
                connect(&target, &options).await.unwrap(),
                connect(&target, &options).await.unwrap(),
            ]
        };
        let _before = two().await;
        let listener = WorkerListener::new(bound, options).unwrap();
        let _after = two().await;
        for _ in 0..4 {
            let (io, _) = listener.accept().await.unwrap();
            assert!(options.are_set(io.as_tcp().unwrap()));
        }
        assert!(listener.inherits.into_inner());
    }

    #[tokio::test]
    async fn a_dual_stack_listener_shows_ipv4_clients_as_ipv4() {
        let any: super::super::Address = ":0".parse().unwrap();
        let mut bound = bind_workers(&any.to_listen().unwrap(), 1, &ListenOptions::default()).unwrap();
        let listener = WorkerListener::new(bound.remove(0), ConnectOptions::default()).unwrap();
        let target = local(listener.local_addr().ip().unwrap().port());
        let options = ConnectOptions::default();
        let (client, accepted) = tokio::join!(connect(&target, &options), listener.accept());
        let (mut client, (mut server, info)) = (client.unwrap(), accepted.unwrap());
        assert!(info.peer.ip().unwrap().is_ipv4());
        assert_eq!(info.local, target);
        client.write_all(b"x").await.unwrap();
        assert_eq!(server.read_u8().await.unwrap(), b'x');
    }

    #[tokio::test]
    async fn a_stale_unix_socket_is_replaced_and_a_living_one_is_not() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("proxy.sock");
        let options = ListenOptions {
            mode: Some(0o600),
            ..ListenOptions::default()
        };
        drop(listen_unix(&path, &options).unwrap());
        let living = listen_unix(&path, &options).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(
            listen_unix(&path, &options).unwrap_err().kind(),
            io::ErrorKind::AddrInUse
        );

        let listener = WorkerListener::new(BoundSocket::Unix(living), ConnectOptions::default()).unwrap();
        let target = SocketAddress::Unix(path.as_path().into());
        let options = ConnectOptions::default();
        let (client, accepted) = tokio::join!(connect(&target, &options), listener.accept());
        client.unwrap();
        assert_eq!(accepted.unwrap().1.peer.to_string(), "unix:");
    }

    #[test]
    fn a_file_in_the_way_is_not_removed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("data");
        fs::write(&path, "precious").unwrap();
        assert!(listen_unix(&path, &ListenOptions::default()).is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), "precious");
    }

    #[test]
    fn the_descriptor_limit_can_be_raised() {
        raise_descriptor_limit().unwrap();
        let after = getrlimit(Resource::Nofile);
        assert_eq!(after.current, after.maximum);
    }
}
