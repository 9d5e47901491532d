//! Netlink messages and their attributes, as described in netlink(7).
//!
//! The kernel handles a request during `send`, and each further part of a list during `recv`, so nothing here waits.

use std::io;
use std::os::fd::OwnedFd;

use rustix::net::{AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType};

/// `NLM_F_ACK`: success is reported too.
pub(super) const ACK: u16 = 0x4;
/// `NLM_F_DUMP`: the response is a list.
pub(super) const DUMP: u16 = 0x300;
/// `NLM_F_CREATE`.
pub(super) const CREATE: u16 = 0x400;
/// `NLM_F_APPEND`.
pub(super) const APPEND: u16 = 0x800;

const REQUEST: u16 = 0x1;
const ERROR: u16 = 2;
const DONE: u16 = 3;
const NESTED: u16 = 0x8000;
/// Bits of an attribute's type without its flags.
const TYPE_MASK: u16 = 0x3fff;
/// Size of `nlmsghdr`.
const HEADER: usize = 16;

/// Encoded attributes.
#[derive(Debug, Default, Clone)]
pub(super) struct NetlinkAttributes(pub(super) Vec<u8>);

impl NetlinkAttributes {
    pub(super) fn bytes(mut self, kind: u16, value: &[u8]) -> Self {
        let length = u16::try_from(4 + value.len()).unwrap_or(u16::MAX);
        self.0.extend(length.to_ne_bytes());
        self.0.extend(kind.to_ne_bytes());
        self.0.extend(value);
        self.0.resize(self.0.len().next_multiple_of(4), 0);
        self
    }

    /// Adds a number in network byte order, which netfilter uses.
    pub(super) fn number(self, kind: u16, value: u32) -> Self {
        self.bytes(kind, &value.to_be_bytes())
    }

    pub(super) fn text(self, kind: u16, value: &str) -> Self {
        self.bytes(kind, &[value.as_bytes(), &[0]].concat())
    }

    pub(super) fn nested(self, kind: u16, inner: &Self) -> Self {
        self.bytes(kind | NESTED, &inner.0)
    }
}

/// Starts an empty list of attributes.
pub(super) fn attributes() -> NetlinkAttributes {
    NetlinkAttributes::default()
}

/// Values of all attributes of one type.
pub(super) fn values(mut rest: &[u8], kind: u16) -> impl Iterator<Item = &[u8]> {
    let all = std::iter::from_fn(move || {
        let length = usize::from(u16::from_ne_bytes(field(rest, 0)?));
        let found = (u16::from_ne_bytes(field(rest, 2)?), rest.get(4..length)?);
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some(found)
    });
    all.filter_map(move |(found, value)| (found & TYPE_MASK == kind).then_some(value))
}

/// Bytes of the field at an offset of a C structure.
pub(super) fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

/// Encodes a request.
pub(super) fn request(kind: u16, flags: u16, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(HEADER + payload.len()).unwrap_or(u32::MAX);
    let mut message = Vec::with_capacity(HEADER + payload.len());
    message.extend(length.to_ne_bytes());
    message.extend(kind.to_ne_bytes());
    message.extend((REQUEST | flags).to_ne_bytes());
    // Sequence number and port are not needed on a socket with one exchange.
    message.extend([0; 8]);
    message.extend(payload);
    message
}

/// Sends requests, and returns the payloads of all responses up to the first acknowledgement or the end of a list.
pub(super) fn exchange(protocol: Protocol, requests: &[u8]) -> io::Result<Vec<Vec<u8>>> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket: OwnedFd =
        rustix::net::socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, Some(protocol))?;
    rustix::net::send(&socket, requests, SendFlags::empty())?;
    let (mut buffer, mut payloads) = ([0; 8192], Vec::new());
    loop {
        let (count, _) = rustix::net::recv(&socket, &mut buffer[..], RecvFlags::empty())?;
        let mut rest = &buffer[..count];
        while let (Some(length), Some(kind)) = (field(rest, 0), field(rest, 4)) {
            let length = u32::from_ne_bytes(length) as usize;
            if let ERROR | DONE = u16::from_ne_bytes(kind) {
                return match field(rest, HEADER).map_or(0, i32::from_ne_bytes) {
                    0.. => Ok(payloads),
                    code => Err(io::Error::from_raw_os_error(-code)),
                };
            }
            payloads.push(
                rest.get(HEADER..length)
                    .ok_or(io::ErrorKind::InvalidData)?
                    .to_vec(),
            );
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}
