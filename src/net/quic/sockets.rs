//! UDP sockets of a listener, and the program with which the kernel chooses among them.
//!
//! A listener has two banks of sockets in one `SO_REUSEPORT` group, and a process reads one bank. Each connection ID begins with
//! the index of its socket, and the program sends a packet there. Packets that begin a connection go to the active bank. A new
//! process reads the other bank and makes it the active one, while the old process finishes its connections.
//!
//! Invariant: no socket of a group is closed before the others, because the kernel would move the last one into the gap.

use std::io;
use std::net::{SocketAddr, UdpSocket};

use aws_lc_rs::hmac;
use nix::libc::{self, sock_filter, sock_fprog};
use nix::sys::socket::{setsockopt, sockopt::AttachReusePortCbpf};
use socket2::{Domain, Protocol, SockRef, Socket, Type};

/// Length of a connection ID: the index of the socket, [`ID_TAG`], and random bytes.
pub(super) const ID_LENGTH: usize = 10;
/// Tells the IDs of the proxy from those that clients choose for their first packets.
pub(super) const ID_TAG: [u8; 2] = *b"bw";
/// Size of the buffers that each socket asks for.
pub const WANTED_BUFFER: usize = 4 << 20;
/// Greatest size of a bank, because an index is one byte.
const MAX_BANK: usize = 128;

/// All UDP sockets of a listener, in the order of their group.
pub struct QuicSockets {
    /// Two banks, or a single socket if the kernel takes no program.
    all: Vec<UdpSocket>,
    handover: QuicHandover,
}

/// What a new process needs beside the sockets.
#[derive(Clone, Copy)]
pub struct QuicHandover {
    /// True if the process reads the second bank.
    pub is_second_bank: bool,
    /// Source of the keys for stateless resets and Retry tokens.
    pub secret: [u8; 32],
}

/// A socket for one worker.
#[derive(Debug)]
pub struct QuicSocket {
    pub(super) socket: UdpSocket,
    pub(super) index: u8,
    /// Differs between sockets, so that none can be made to reset a connection of another (RFC 9000 §21.11).
    pub(super) key: hmac::Tag,
}

impl QuicSockets {
    /// Opens the sockets for so many workers.
    ///
    /// # Errors
    /// The error of the kernel.
    pub fn bind(address: SocketAddr, workers: usize) -> io::Result<Self> {
        Self::bind_with(address, workers, Self::steer)
    }

    fn bind_with(
        address: SocketAddr,
        workers: usize,
        steer: impl FnOnce(&Self) -> io::Result<()>,
    ) -> io::Result<Self> {
        // First without sharing: joining the group of another process would succeed silently.
        let address = bind(address, false)?.local_addr()?;
        let count = 2 * workers.clamp(1, MAX_BANK);
        let mut secret = [0; 32];
        aws_lc_rs::rand::fill(&mut secret).map_err(io::Error::other)?;
        let mut sockets = Self {
            all: (0..count)
                .map(|_| bind(address, true))
                .collect::<io::Result<_>>()?,
            handover: QuicHandover {
                is_second_bank: false,
                secret,
            },
        };
        if let Err(error) = steer(&sockets) {
            tracing::warn!(%address, %error, "the kernel does not steer QUIC packets, so one worker serves HTTP/3");
            sockets.all.truncate(1);
        }
        Ok(sockets)
    }

    /// Takes the sockets of a previous process, to read the bank that it does not. New connections follow after [`Self::steer`].
    pub const fn inherit(all: Vec<UdpSocket>, previous: QuicHandover) -> Self {
        let handover = QuicHandover {
            is_second_bank: all.len() > 1 && !previous.is_second_bank,
            secret: previous.secret,
        };
        Self { all, handover }
    }

    /// All sockets in their order, and the rest of what [`Self::inherit`] takes.
    pub fn handover(&self) -> (&[UdpSocket], QuicHandover) {
        (&self.all, self.handover)
    }

    /// False if there is only one socket, which two processes cannot share.
    pub const fn is_steered(&self) -> bool {
        self.all.len() > 1
    }

    /// Size of a receive buffer, as the kernel has granted it.
    pub fn buffer(&self) -> Option<usize> {
        // Linux reports twice the size, for its bookkeeping.
        Some(SockRef::from(self.all.first()?).recv_buffer_size().ok()? / 2)
    }

    fn bank(&self) -> std::ops::Range<usize> {
        let size = self.all.len().div_ceil(2);
        let start = if self.handover.is_second_bank { size } else { 0 };
        start..start + size
    }

    /// Sends new connections to the bank of this process.
    ///
    /// # Errors
    /// The kernel refuses the program.
    pub fn steer(&self) -> io::Result<()> {
        let [first, _, ..] = &self.all[..] else {
            return Ok(());
        };
        let bank = self.bank();
        let mut program = program(bank.start as u32, bank.len() as u32);
        let program = sock_fprog {
            len: program.len() as u16,
            filter: program.as_mut_ptr(),
        };
        Ok(setsockopt(first, AttachReusePortCbpf, &program)?)
    }

    /// Duplicates of the sockets of this process, for each worker. A worker may get several, or none.
    ///
    /// # Errors
    /// No descriptor is left.
    pub fn distribute(&self, workers: usize) -> io::Result<Vec<Vec<QuicSocket>>> {
        let mut shares: Vec<Vec<QuicSocket>> = (0..workers).map(|_| Vec::new()).collect();
        for (index, worker) in self.bank().zip((0..workers).cycle()) {
            shares[worker].push(self.duplicate(index)?);
        }
        Ok(shares)
    }

    /// Duplicates of the sockets that the previous process has read, and the next one will.
    pub fn other_bank(&self) -> impl Iterator<Item = io::Result<QuicSocket>> {
        let others = (0..self.all.len()).filter(|index| !self.bank().contains(index));
        others.map(|index| self.duplicate(index))
    }

    fn duplicate(&self, index: usize) -> io::Result<QuicSocket> {
        let secret = hmac::Key::new(hmac::HMAC_SHA256, &self.handover.secret);
        Ok(QuicSocket {
            socket: self.all[index].try_clone()?,
            index: index as u8,
            key: hmac::sign(&secret, &[index as u8]),
        })
    }
}

impl std::fmt::Debug for QuicSockets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(&self.all).finish()
    }
}

fn bind(address: SocketAddr, is_shared: bool) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_nonblocking(true)?;
    socket.set_reuse_port(is_shared)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    // Less is granted without an error.
    socket.set_recv_buffer_size(WANTED_BUFFER)?;
    socket.set_send_buffer_size(WANTED_BUFFER)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Classic BPF, which needs no privilege. It sees the UDP payload (RFC 8999 §5), and returns the index of a socket.
fn program(start: u32, size: u32) -> [sock_filter; 14] {
    use libc::{BPF_A, BPF_ABS, BPF_ADD, BPF_ALU, BPF_B, BPF_H, BPF_JEQ, BPF_JMP, BPF_JSET};
    use libc::{BPF_LD, BPF_MOD, BPF_RET};
    // A jump skips `jt` instructions if its test holds, and `jf` otherwise.
    let jump = |code: u32, k, jt, jf| sock_filter {
        code: code as u16,
        jt,
        jf,
        k,
    };
    let step = |code, k| jump(code, k, 0, 0);
    let byte_at = |offset| step(BPF_LD | BPF_B | BPF_ABS, offset);
    let done = step(BPF_RET | BPF_A, 0);
    [
        byte_at(0),
        jump(BPF_JMP | BPF_JSET, 0x80, 2, 0),
        // A short header: the ID follows the first byte.
        byte_at(1),
        done,
        // A long header: the version, the length of the ID, and the ID.
        byte_at(5),
        jump(BPF_JMP | BPF_JEQ, ID_LENGTH as u32, 0, 4),
        step(BPF_LD | BPF_H | BPF_ABS, 7),
        jump(BPF_JMP | BPF_JEQ, u16::from_be_bytes(ID_TAG).into(), 0, 2),
        byte_at(6),
        done,
        // The client has chosen the ID, at random.
        byte_at(6),
        step(BPF_ALU | BPF_MOD, size),
        step(BPF_ALU | BPF_ADD, start),
        done,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn any() -> SocketAddr {
        "127.0.0.1:0".parse().unwrap()
    }

    /// Sends a packet from a new port, and returns the index of the socket that has got it.
    fn arrives_at(sockets: &QuicSockets, packet: &[u8]) -> usize {
        let to = sockets.all[0].local_addr().unwrap();
        UdpSocket::bind(any()).unwrap().send_to(packet, to).unwrap();
        loop {
            if let Some(index) = sockets.all.iter().position(|one| one.recv(&mut [0; 64]).is_ok()) {
                return index;
            }
            std::thread::yield_now();
        }
    }

    fn short(index: u8) -> Vec<u8> {
        [&[0x40, index][..], &ID_TAG, &[7; 20]].concat()
    }

    fn long(first: u8, tag: [u8; 2]) -> Vec<u8> {
        [&[0xc0, 0, 0, 0, 1, 10, first][..], &tag, &[7; 20]].concat()
    }

    #[test]
    fn packets_follow_their_id_from_any_port_and_without_the_program_they_do_not() {
        let strays = |sockets: QuicSockets| {
            (0..100u8)
                .filter(|n| arrives_at(&sockets, &short(n % 4)) != usize::from(n % 4))
                .count()
        };
        assert_eq!(strays(QuicSockets::bind(any(), 2).unwrap()), 0);
        assert!(strays(QuicSockets::bind_with(any(), 2, |_| Ok(())).unwrap()) > 25);
    }

    #[test]
    fn new_connections_go_to_the_process_that_has_steered_last() {
        let old = QuicSockets::bind(any(), 2).unwrap();
        let (all, handover) = old.handover();
        let new = QuicSockets::inherit(all.iter().map(|one| one.try_clone().unwrap()).collect(), handover);
        let first_packets = || [8, 9].map(|first| arrives_at(&old, &long(first, *b"xy")));
        assert_eq!(first_packets(), [0, 1]);
        new.steer().unwrap();
        assert_eq!(first_packets(), [2, 3]);
        assert_eq!(arrives_at(&old, &long(1, ID_TAG)), 1);
        assert_eq!(arrives_at(&old, &short(1)), 1);
        old.steer().unwrap();
        assert_eq!(first_packets(), [0, 1]);
    }

    #[test]
    fn every_socket_of_the_bank_has_one_worker() {
        let sockets = QuicSockets::bind(any(), 3).unwrap();
        let indices = |workers| -> Vec<Vec<u8>> {
            let shares = sockets.distribute(workers).unwrap().into_iter();
            shares
                .map(|share| share.iter().map(|one| one.index).collect())
                .collect()
        };
        assert_eq!(indices(2), [vec![0, 2], vec![1]]);
        assert_eq!(indices(4), [vec![0], vec![1], vec![2], vec![]]);
    }

    #[test]
    fn without_a_program_one_socket_gets_everything() {
        let sockets = QuicSockets::bind_with(any(), 4, |_| Err(io::ErrorKind::Unsupported.into())).unwrap();
        assert!(!sockets.is_steered());
        assert_eq!(sockets.distribute(4).unwrap().iter().flatten().count(), 1);
        assert!((0..20).all(|n| arrives_at(&sockets, &long(n, *b"xy")) == 0));
    }

    #[test]
    fn the_port_of_another_group_is_in_use() {
        let first = QuicSockets::bind(any(), 1).unwrap();
        let error = QuicSockets::bind(first.all[0].local_addr().unwrap(), 1).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    }
}
