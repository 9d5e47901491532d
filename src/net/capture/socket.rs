//! Facts that the kernel has about a redirected connection.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;

use rustix::net::netlink::SOCK_DIAG;
use socket2::{Domain, SockRef, Socket, Type};

use super::netlink::{self, ACK, field};
use super::rules::TO_SIDECAR;
use crate::Io;

/// Address that the client connected to, before it was redirected to `local`; none if it was not redirected.
pub fn original_destination(io: &Io, local: SocketAddr) -> Option<SocketAddr> {
    let socket = SockRef::from(io.as_tcp()?);
    // The family of the connection counts, not that of a dual-stack socket.
    let original = match local.ip().to_canonical() {
        IpAddr::V4(_) => socket.original_dst_v4(),
        IpAddr::V6(_) => socket.original_dst_v6(),
    };
    let original = original.ok()?.as_socket()?;
    // For a tracked connection that was not redirected, the kernel returns the local address.
    Some(SocketAddr::new(original.ip(), original.port())).filter(|original| *original != local)
}

/// User that this process runs as.
pub fn own_user() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// A TCP socket of this network namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SocketFacts {
    pub(crate) is_listening: bool,
    /// A closed socket has the inode 0, and may be reported as root's.
    pub(crate) inode: u32,
    pub(crate) user: u32,
    has_received_data: bool,
}

/// The socket that is connected from `source` to `destination`, or else one that listens at `source`; see sock_diag(7).
pub(crate) fn find_socket(source: SocketAddr, destination: SocketAddr) -> io::Result<Option<SocketFacts>> {
    const BY_FAMILY: u16 = 20;
    const LISTENING: u8 = 10;
    /// `INET_DIAG_INFO`, the attribute with `tcp_info`.
    const INFO: u16 = 2;
    let (family, tcp) = (if source.is_ipv4() { 2 } else { 10 }, 6);
    let (all_states, any_interface, no_cookie) = ([0xff; 4], [0; 4], [0xff; 8]);
    // `inet_diag_req_v2`
    let query: [&[u8]; 8] = [
        &[family, tcp, 1 << (INFO - 1), 0],
        &all_states,
        &source.port().to_be_bytes(),
        &destination.port().to_be_bytes(),
        &padded(source.ip()),
        &padded(destination.ip()),
        &any_interface,
        &no_cookie,
    ];
    let found = match netlink::exchange(SOCK_DIAG, &netlink::request(BY_FAMILY, ACK, &query.concat())) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        found => found?,
    };
    // `inet_diag_msg`
    Ok(found.iter().find_map(|socket| {
        let info = netlink::values(socket.get(72..).unwrap_or_default(), INFO).next();
        let data_segments_in = info
            .and_then(|info| field(info, 152))
            .map_or(0, u32::from_ne_bytes);
        Some(SocketFacts {
            is_listening: field(socket, 1)? == [LISTENING],
            user: u32::from_ne_bytes(field(socket, 64)?),
            inode: u32::from_ne_bytes(field(socket, 68)?),
            has_received_data: data_segments_in > 0,
        })
    }))
}

/// True if a socket of this process's user has connected from `source` to `destination`, and has received no data yet.
///
/// # Errors
/// The process may not use netlink.
pub fn is_from_own_user(source: SocketAddr, destination: SocketAddr) -> io::Result<bool> {
    Ok(find_socket(source, destination)?.is_some_and(|socket| {
        !socket.has_received_data && !socket.is_listening && socket.inode != 0 && socket.user == own_user()
    }))
}

/// True if the address belongs to this host: the kernel then chooses it as the source too. No packet is sent.
pub fn is_local(address: SocketAddr) -> bool {
    let any: IpAddr = match address {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let source = || {
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect(address)?;
        socket.local_addr()
    };
    address.ip().is_loopback() || source().is_ok_and(|source| source.ip() == address.ip())
}

/// True if the pod with the address `own` has capture rules with this inbound port. Reading them needs a privilege, so this calls
/// the pod as its proxy would: only the rules can lead that call to loopback. It blocks, and must run as the proxy's user.
///
/// # Errors
/// The port is in use.
pub fn is_redirected_to(own: IpAddr, port: u16) -> io::Result<bool> {
    let loopback: IpAddr = match own {
        IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
    };
    let listener = TcpListener::bind((loopback, port))?;
    listener.set_nonblocking(true)?;
    let called = SocketAddr::new(own, port);
    let caller = Socket::new(Domain::for_address(called), Type::STREAM, None)?;
    caller.set_priority(TO_SIDECAR)?;
    // Leaves nothing on the port that the proxy is about to bind.
    caller.set_linger(Some(Duration::ZERO))?;
    Ok(caller
        .connect_timeout(&called.into(), Duration::from_secs(1))
        .is_ok()
        && listener.accept().is_ok_and(|(_, from)| !from.ip().is_loopback()))
}

fn padded(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => (u128::from(address.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(address) => address.octets(),
    }
}
