//! Copies of a pod's DNS answers, from which its sidecar learns the names of addresses.
//!
//! A relay would put the sidecar between the application and its name server, and lookups would then fail whenever the sidecar
//! restarts or stalls. It could not even tell for which server a redirected datagram was meant. So the kernel copies each answer
//! to a loopback port instead, where it waits until the sidecar reads it.
//!
//! Invariants: no rule changes, delays or drops a query or an answer. No process can send to the ports of the copies, so the source
//! of a copy is the name server that the application has asked.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use bellwether_core::egress::DNS_PORT;
use ipnet::IpNet;
use socket2::{Domain, Socket, Type};

use super::expression::RuleExpressions;
use super::rules::{INPUT, LOOPBACK, OUTPUT, RuleChain};

/// The chain that makes the copies.
pub const COPY_CHAIN: &str = "dns";
/// Room for the answers that arrive while the sidecar is stalled. The kernel grants no more than `net.core.rmem_max`.
const BUFFER: usize = 1 << 20;

/// Which answers a socket gets. A search path yields several empty ones for each lookup, which must not crowd out the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answers {
    /// Those with at least one record.
    WithRecords,
    /// Errors, and answers that have no record.
    Empty,
}

impl Answers {
    const fn port(self) -> u16 {
        match self {
            Self::WithRecords => 15053,
            Self::Empty => 15054,
        }
    }

    /// Opens the non-blocking sockets for these copies, one for each family that the pod has.
    ///
    /// # Errors
    /// Another program has the port, or the process has no descriptors left.
    pub fn listen(self) -> io::Result<Vec<UdpSocket>> {
        let open = |loopback: IpAddr| -> io::Result<UdpSocket> {
            let address = SocketAddr::new(loopback, self.port());
            let socket = Socket::new(Domain::for_address(address), Type::DGRAM.nonblocking(), None)?;
            // For the next process of a zero-downtime upgrade. The kernel permits it only to the same user.
            socket.set_reuse_port(true)?;
            socket.set_recv_buffer_size(BUFFER)?;
            socket.bind(&address.into())?;
            Ok(socket.into())
        };
        let mut sockets = vec![open(Ipv4Addr::LOCALHOST.into())?];
        match open(Ipv6Addr::LOCALHOST.into()) {
            Ok(socket) => sockets.push(socket),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Err(error),
            Err(_no_ipv6) => {}
        }
        Ok(sockets)
    }
}

/// True if the answers of this name server are copied. Reading the rules needs a privilege, so this tries what they forbid.
#[must_use]
pub fn are_copied(server: IpAddr) -> bool {
    let loopback = LOOPBACK[usize::from(server.is_ipv6())].addr();
    let sent = UdpSocket::bind((loopback, 0))
        .and_then(|socket| socket.send_to(&[], (loopback, Answers::WithRecords.port())));
    sent.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
}

/// The chains of the family that has this loopback network.
pub(super) fn chains(loopback: IpNet) -> [RuleChain; 2] {
    let filter = |name, hook, rules| RuleChain {
        name,
        kind: "filter",
        hook,
        priority: 0,
        rules,
    };
    [
        filter(COPY_CHAIN, INPUT, copy_rules(loopback)),
        filter("dns_copy", OUTPUT, delivery_rules(loopback.addr())),
    ]
}

fn copy_rules(loopback: IpNet) -> Vec<(String, RuleExpressions)> {
    let answer = || RuleExpressions::udp().with_source_port(DNS_PORT).in_reply();
    let own = loopback.addr();
    vec![
        // Over IPv6, any process may send from a foreign address, and could thus answer its own query in the name of the server.
        (
            format!("copy answers of other hosts to {own}"),
            answer().not_on_loopback().copy_to(own),
        ),
        (
            format!("copy answers of a local cache to {own}"),
            answer().with_source_in(loopback).copy_to(own),
        ),
    ]
}

fn delivery_rules(own: IpAddr) -> Vec<(String, RuleExpressions)> {
    let to_own = || RuleExpressions::udp().with_destination_in(own.into());
    let copy = || RuleExpressions::udp().with_source_port(DNS_PORT).untracked();
    let [with_records, empty] =
        [Answers::WithRecords, Answers::Empty].map(|kind| SocketAddr::new(own, kind.port()));
    // Nearly all packets end here, and are spared the other rules.
    let mut rules = vec![("except TCP".to_owned(), RuleExpressions::tcp().accept())];
    rules.extend([with_records, empty].map(|address| {
        (
            format!("let nobody send to {address}"),
            to_own().for_port(address.port()).discard(),
        )
    }));
    // While no sidecar listens, the kernel would tell the name server that the port is closed.
    let complaint = RuleExpressions::icmp(own)
        .with_source_in(own.into())
        .leaving_the_host();
    rules.extend([
        (format!("keep errors of {own} in the pod"), complaint.discard()),
        // Other rules may have turned off the tracking of a name server that runs in this pod.
        (
            "except local name servers".to_owned(),
            copy().of_any_user().accept(),
        ),
        (
            format!("send empty answers to {empty}"),
            copy().without_dns_answers().rewrite_destination(empty).accept(),
        ),
        (
            format!("send the others to {with_records}"),
            copy().rewrite_destination(with_records).accept(),
        ),
    ]);
    rules
}
