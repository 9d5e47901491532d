//! Connections to the application that show the address of their caller, without any privilege.
//!
//! For an IPv4 caller `A.B.C.D` the proxy connects from `127.B.C.D` with the TTL `A`, and capture rules put the two together again.
//! IPv6 has a single loopback address, so there the proxy connects from `::1` to the *caller's* address, and two rules swap that
//! into a connection from the caller to the pod.
//!
//! Invariant: the application never sees the loopback address, which it may trust, and it sees the pod's own address for another
//! caller only if the rules can do no better. The proxy cannot read the rules, which may lack these chains and may change while it
//! runs, so it tests them with a datagram to itself.

use std::cell::Cell;
use std::future::pending;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt::IpBindAddressNoPort};
use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::time::Instant;

use super::rules::{AS_ANY_CALLER, hop_limit_for};
use crate::tcp::{self, ConnectOptions};
use crate::{Io, SocketAddress};

/// Longest wait for a packet on loopback. It only passes if the packet has been dropped.
const TEST_TIMEOUT: Duration = Duration::from_millis(250);
/// Shown for a link-local IPv6 caller, whose address means nothing without its interface. It is in the discard prefix (RFC 6666).
const UNKNOWN_V6: Ipv6Addr = Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 1);
/// Shown for a caller `A.255.255.255`, for which loopback has only its broadcast address. It is the dummy address of RFC 7600.
const UNKNOWN_V4: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);
/// Time for which [`hidden_public_caller`] reports one connection.
const REPORTED_FOR: Duration = Duration::from_mins(1);

/// The latest public caller that the application saw as its own pod, with the time of that connection.
static HIDDEN_CALLER: Mutex<Option<(IpAddr, Instant)>> = Mutex::new(None);

thread_local! {
    /// The pod's IPv6 address, if the last test found rules that swap for it.
    static SWAPS_FOR: Cell<Option<IpAddr>> = const { Cell::new(None) };
}

/// Connects to an address of this pod: from that of `caller` where the capture rules can do that, and otherwise as usual.
///
/// # Errors
/// As [`tcp::connect`].
pub async fn connect_as(caller: IpAddr, address: &SocketAddress, options: &ConnectOptions) -> io::Result<Io> {
    let caller = caller.to_canonical();
    let Some(own) = address.ip() else {
        return tcp::connect(address, options).await;
    };
    let is_from_own_pod = caller == own.ip() || caller.is_loopback();
    if is_from_own_pod || options.is_to_sidecar || caller.is_ipv4() != own.is_ipv4() {
        return tcp::connect(address, options).await;
    }
    let stream = match caller {
        IpAddr::V4(caller) => connect_mapped(caller, own).await?,
        IpAddr::V6(caller) => connect_swapped(caller, own).await?,
    };
    if let Some(stream) = stream {
        options.apply(&stream)?;
        return Ok(stream.into());
    }
    if is_public(caller) {
        *HIDDEN_CALLER.lock().unwrap_or_else(PoisonError::into_inner) = Some((caller, Instant::now()));
    }
    tcp::connect(address, options).await
}

/// A caller with a public address that the application has seen as its own pod in the last minute.
pub fn hidden_public_caller() -> Option<IpAddr> {
    let (caller, at) = (*HIDDEN_CALLER.lock().unwrap_or_else(PoisonError::into_inner))?;
    (at.elapsed() < REPORTED_FOR).then_some(caller)
}

fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            let is_shared = matches!(address.octets(), [100, 64..128, ..]);
            !(address.is_private() || address.is_link_local() || is_shared)
        }
        IpAddr::V6(address) => !(address.is_unique_local() || address.is_unicast_link_local()),
    }
}

/// Connects through the rules that swap addresses; none if there are no such rules.
///
/// Without them the connection arrives nowhere, so it is safe to rely on an earlier test. That spares an application which closes
/// its connection after each response a test for each request.
async fn connect_swapped(caller: Ipv6Addr, own: SocketAddr) -> io::Result<Option<TcpStream>> {
    if SWAPS_FOR.get() != Some(own.ip()) {
        if unless_short(test_swap(own.ip()).await, own)? != Some(own.ip()) {
            return Ok(None);
        }
        SWAPS_FOR.set(Some(own.ip()));
    }
    let socket = bound_to(Ipv6Addr::LOCALHOST.into())?;
    ask_for_swap(&SockRef::from(&socket), own.ip())?;
    let shown = IpAddr::V6(match caller.is_unicast_link_local() {
        true => UNKNOWN_V6,
        false => caller,
    });
    let rules_are_gone = async {
        tokio::time::sleep(TEST_TIMEOUT).await;
        // An application with a full accept queue is just as silent, and that must not change the address that it sees.
        if !test_swap(own.ip()).await.is_ok_and(|seen| seen.is_loopback()) {
            pending::<()>().await;
        }
    };
    tokio::select! {
        biased;
        connected = socket.connect(SocketAddr::new(shown, own.port())) => connected.map(Some),
        () = rules_are_gone => {
            SWAPS_FOR.set(None);
            Ok(None)
        }
    }
}

/// Connects through the rules that map a loopback address; none if they cannot restore this caller. Without them the application
/// would see that loopback address, so each connection has its own test.
///
/// IPv4 cannot swap as IPv6 does. The socket would have to be bound to the loopback interface, and the kernel would then send no
/// reset for a closed port.
async fn connect_mapped(caller: Ipv4Addr, own: SocketAddr) -> io::Result<Option<TcpStream>> {
    let shown = match caller.octets() {
        [0, ..] | [_, 255, 255, 255] => UNKNOWN_V4,
        _ => caller,
    };
    let [first, b, c, d] = shown.octets();
    let source = IpAddr::V4(Ipv4Addr::new(127, b, c, d));
    if unless_short(test_mapping(source, first, own.ip()).await, own)? != Some(IpAddr::V4(shown)) {
        return Ok(None);
    }
    let socket = bound_to(source)?;
    ask_for_mapping(&SockRef::from(&socket), first)?;
    socket.connect(own).await.map(Some)
}

/// The address that a test has seen. A lack of descriptors or ports says nothing about the rules, and callers can cause it, so it
/// fails the connection.
fn unless_short(tested: io::Result<IpAddr>, own: SocketAddr) -> io::Result<Option<IpAddr>> {
    match tested {
        Err(error) if tcp::is_shortage(&error, &own.into()) && !is_missing_address(&error) => Err(error),
        tested => Ok(tested.ok()),
    }
}

/// A test binds to addresses that a pod may lack, such as `::1`.
fn is_missing_address(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::AddrNotAvailable
}

fn bound_to(source: IpAddr) -> io::Result<TcpSocket> {
    let socket = match source {
        IpAddr::V4(_) => TcpSocket::new_v4()?,
        IpAddr::V6(_) => TcpSocket::new_v6()?,
    };
    // A port that `bind` chooses is lost to all other connections of the pod, until a minute after its close.
    setsockopt(&socket, IpBindAddressNoPort, &true)?;
    socket.bind(SocketAddr::new(source, 0))?;
    Ok(socket)
}

/// Marks a socket for the rules that lead it to the pod's address `own`.
fn ask_for_swap(socket: &SockRef<'_>, own: IpAddr) -> io::Result<()> {
    socket.set_priority(AS_ANY_CALLER)?;
    socket.set_unicast_hops_v6(hop_limit_for(own).into())
}

/// Marks a socket for the rules that replace the first number of its source address.
fn ask_for_mapping(socket: &SockRef<'_>, first: u8) -> io::Result<()> {
    socket.set_priority(AS_ANY_CALLER)?;
    socket.set_ttl_v4(first.into())
}

/// Sends a datagram as if the pod itself were the caller. It arrives from `own` if the rules swap, and otherwise from loopback.
async fn test_swap(own: IpAddr) -> io::Result<IpAddr> {
    let sender = std::net::UdpSocket::bind((Ipv6Addr::LOCALHOST, 0))?;
    ask_for_swap(&SockRef::from(&sender), own)?;
    source_seen(&sender, own).await
}

async fn test_mapping(source: IpAddr, first: u8, own: IpAddr) -> io::Result<IpAddr> {
    let sender = std::net::UdpSocket::bind((source, 0))?;
    ask_for_mapping(&SockRef::from(&sender), first)?;
    source_seen(&sender, own).await
}

/// Address from which a datagram of `sender` arrives at `own`.
async fn source_seen(sender: &std::net::UdpSocket, own: IpAddr) -> io::Result<IpAddr> {
    let receiver = UdpSocket::bind((own, 0)).await?;
    // The caller could send a datagram to that port itself.
    let mut nonce = [0; 16];
    aws_lc_rs::rand::fill(&mut nonce).or(Err(io::ErrorKind::Other))?;
    // The buffer of a new socket is empty, so this does not block.
    sender.send_to(&nonce, receiver.local_addr()?)?;
    let arrival = async {
        loop {
            let mut received = [0; 16];
            let (_, seen) = receiver.recv_from(&mut received).await?;
            if received == nonce {
                return Ok(seen.ip());
            }
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, arrival).await?
}
