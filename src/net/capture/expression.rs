//! Conditions and verdicts of an nftables rule. Numbers are those of `linux/netfilter/nf_tables.h`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use ipnet::IpNet;

use super::netlink::{NetlinkAttributes, attributes, field, values};

/// `NFT_REG_1`: every condition loads a value into this register and compares it.
const REGISTER: u32 = 1;

/// Expressions of one rule, in the order of their evaluation.
#[derive(Debug, Default, Clone)]
pub(super) struct RuleExpressions(pub(super) NetlinkAttributes);

impl RuleExpressions {
    /// `meta l4proto tcp`
    pub(super) fn tcp() -> Self {
        Self::of_protocol(6)
    }

    /// `meta l4proto udp`
    pub(super) fn udp() -> Self {
        Self::of_protocol(17)
    }

    /// `meta l4proto icmp` or `meta l4proto icmpv6`
    pub(super) fn icmp(family_of: IpAddr) -> Self {
        Self::of_protocol(if family_of.is_ipv4() { 1 } else { 58 })
    }

    fn of_protocol(protocol: u8) -> Self {
        const L4PROTO: u32 = 16;
        Self::default().meta(L4PROTO).equals(&[protocol])
    }

    /// `meta skuid USER`
    pub(super) fn of_user(self, user: u32) -> Self {
        self.meta(SKUID).equals(&user.to_ne_bytes())
    }

    /// `meta skuid >= 0`, which fails for a packet that no process has sent.
    pub(super) fn of_any_user(self) -> Self {
        self.meta(SKUID).compare(AT_LEAST, &[0; 4])
    }

    /// `meta priority PRIORITY`
    pub(super) fn with_priority(self, priority: u32) -> Self {
        const PRIORITY: u32 = 2;
        self.meta(PRIORITY).equals(&priority.to_ne_bytes())
    }

    /// `iif lo`
    pub(super) fn on_loopback(self) -> Self {
        self.meta(IIF).equals(&LOOPBACK_INDEX)
    }

    /// `iif != lo`
    pub(super) fn not_on_loopback(self) -> Self {
        self.meta(IIF).compare(DIFFERENT, &LOOPBACK_INDEX)
    }

    /// `oif != lo`
    pub(super) fn leaving_the_host(self) -> Self {
        const OIF: u32 = 5;
        self.meta(OIF).compare(DIFFERENT, &LOOPBACK_INDEX)
    }

    /// `th sport PORT`
    pub(super) fn with_source_port(self, port: u16) -> Self {
        self.load(TRANSPORT_HEADER, 0, 2).equals(&port.to_be_bytes())
    }

    /// `ip saddr NETWORK` or `ip6 saddr NETWORK`, in a table of the network's own family.
    pub(super) fn with_source_in(self, network: IpNet) -> Self {
        let (offset, length) = match network {
            IpNet::V4(_) => (12, 4),
            IpNet::V6(_) => (8, 16),
        };
        self.in_network(network, offset, length)
    }

    /// `@th,112,16 0`: a DNS message over UDP whose section of answers is empty.
    pub(super) fn without_dns_answers(self) -> Self {
        let (udp_header, count_of_answers) = (8, 6);
        self.load(TRANSPORT_HEADER, udp_header + count_of_answers, 2)
            .equals(&[0; 2])
    }

    /// `th dport PORT`
    pub(super) fn for_port(self, port: u16) -> Self {
        self.load(TRANSPORT_HEADER, 2, 2).equals(&port.to_be_bytes())
    }

    /// `ip daddr NETWORK` or `ip6 daddr NETWORK`
    pub(super) fn for_network(self, network: IpNet) -> Self {
        self.in_family_of(network.addr()).with_destination_in(network)
    }

    /// The same in a table of the network's own family. A test of the family there crashes `nft list ruleset` of version 1.0.
    pub(super) fn with_destination_in(self, network: IpNet) -> Self {
        let (offset, length) = match network {
            IpNet::V4(_) => (16, 4),
            IpNet::V6(_) => (24, 16),
        };
        self.in_network(network, offset, length)
    }

    fn in_network(self, network: IpNet, offset: u32, length: u32) -> Self {
        self.load(NETWORK_HEADER, offset, length)
            .mask(&octets(network.netmask()))
            .equals(&octets(network.network()))
    }

    /// `ip6 hoplimit LIMIT`
    pub(super) fn with_hop_limit(self, limit: u8) -> Self {
        self.in_family_of(Ipv6Addr::LOCALHOST.into())
            .load(NETWORK_HEADER, 7, 1)
            .equals(&[limit])
    }

    /// `ip saddr 127.0.0.0/8`
    pub(super) fn with_loopback_source(self) -> Self {
        self.in_family_of(Ipv4Addr::LOCALHOST.into())
            .load(NETWORK_HEADER, 12, 1)
            .equals(&[127])
    }

    /// `counter meta mark set ip saddr & 0.255.255.255`
    pub(super) fn mark_with_source(self) -> Self {
        self.add("counter", &attributes())
            .load(NETWORK_HEADER, 12, 4)
            .mask(&[0, 255, 255, 255])
            .set_mark(REGISTER)
    }

    /// `ip ttl & BIT == BIT counter meta mark set meta mark | BIT.0.0.0`
    pub(super) fn copy_ttl_bit_to_mark(self, bit: u8) -> Self {
        self.load(NETWORK_HEADER, 8, 1)
            .mask(&[bit])
            .equals(&[bit])
            .add("counter", &attributes())
            .meta(MARK)
            .mask_and_xor(&[!bit, 255, 255, 255], &[bit, 0, 0, 0])
            .set_mark(REGISTER)
    }

    /// `counter snat ip to meta mark`, which also clears the mark, so that no other rule acts on it.
    pub(super) fn send_from_mark(self) -> Self {
        let second_register = 2;
        let zero = attributes().number(1, second_register).nested(2, &data(&[0; 4]));
        self.add("counter", &attributes())
            .meta(MARK)
            .add("immediate", &zero)
            .set_mark(second_register)
            .translate(SOURCE_NAT, Ipv4Addr::LOCALHOST.into())
    }

    fn set_mark(self, register: u32) -> Self {
        self.add("meta", &attributes().number(2, MARK).number(3, register))
    }

    /// `counter dnat to ADDRESS`
    pub(super) fn send_to(self, address: IpAddr) -> Self {
        self.add("counter", &attributes())
            .add("immediate", &into_register().nested(2, &data(&octets(address))))
            .translate(DESTINATION_NAT, address)
    }

    /// `counter snat ip6 to ct original ip6 daddr`
    pub(super) fn send_from_first_destination(self) -> Self {
        let destination = 22;
        let original_direction = [0];
        let lookup = into_register()
            .number(2, destination)
            .bytes(3, &original_direction);
        self.add("counter", &attributes())
            .add("ct", &lookup)
            .translate(SOURCE_NAT, Ipv6Addr::LOCALHOST.into())
    }

    /// `fib daddr type local`
    pub(super) fn for_this_host(self) -> Self {
        let (address_type, of_destination, local) = (3, 2, 2_u32);
        let lookup = into_register().number(2, address_type).number(3, of_destination);
        self.add("fib", &lookup).equals(&local.to_ne_bytes())
    }

    /// `tcp flags & (syn | ack) == syn`
    pub(super) fn opening(self) -> Self {
        let (syn, ack) = (0x02, 0x10);
        self.load(TRANSPORT_HEADER, 13, 1)
            .mask(&[syn | ack])
            .equals(&[syn])
    }

    /// `ct state & invalid == invalid`
    pub(super) fn invalid(self) -> Self {
        let (state, invalid) = (0, 1_u32.to_ne_bytes());
        self.conntrack(state).mask(&invalid).equals(&invalid)
    }

    /// `ct state & untracked == untracked`
    pub(super) fn untracked(self) -> Self {
        let (state, untracked) = (0, 64_u32.to_ne_bytes());
        self.conntrack(state).mask(&untracked).equals(&untracked)
    }

    /// `ct direction reply`
    pub(super) fn in_reply(self) -> Self {
        let (direction, reply) = (1, [1]);
        self.conntrack(direction).equals(&reply)
    }

    /// `counter dup to ADDRESS device lo`. The copy is untracked, and passes the output hook.
    pub(super) fn copy_to(self, loopback: IpAddr) -> Self {
        let second_register = 2;
        let device = attributes()
            .number(1, second_register)
            .nested(2, &data(&LOOPBACK_INDEX));
        self.add("counter", &attributes())
            .add("immediate", &into_register().nested(2, &data(&octets(loopback))))
            .add("immediate", &device)
            .add(
                "dup",
                &attributes().number(1, REGISTER).number(2, second_register),
            )
    }

    /// `udp dport set PORT ip daddr set ADDRESS`. NAT would not do, because it applies only to tracked packets.
    pub(super) fn rewrite_destination(self, destination: SocketAddr) -> Self {
        let (offset, header_checksum) = match destination {
            SocketAddr::V4(_) => (16, Some(10)),
            SocketAddr::V6(_) => (24, None),
        };
        self.store(TRANSPORT_HEADER, 2, &destination.port().to_be_bytes(), None)
            .store(NETWORK_HEADER, offset, &octets(destination.ip()), header_checksum)
    }

    /// Writes a field, and corrects the checksum of UDP and the one at `checksum` in the same header.
    fn store(self, header: u32, offset: u32, value: &[u8], checksum: Option<u32>) -> Self {
        // `NFT_PAYLOAD_L4CSUM_PSEUDOHDR`. Unlike the offset of UDP's checksum, it spares a datagram that was sent without one.
        let corrects_transport = 1;
        let field = attributes()
            .number(5, REGISTER)
            .number(2, header)
            .number(3, offset)
            .number(4, value.len() as u32)
            .number(6, checksum.is_some().into())
            .number(7, checksum.unwrap_or(0))
            .number(8, corrects_transport);
        self.add("immediate", &into_register().nested(2, &data(value)))
            .add("payload", &field)
    }

    /// `ct status & dnat == 0`
    pub(super) fn not_redirected(self) -> Self {
        let (status, dnat) = (2, 32_u32.to_ne_bytes());
        self.conntrack(status).mask(&dnat).equals(&[0; 4])
    }

    /// `counter accept`
    pub(super) fn accept(self) -> Self {
        self.verdict(1)
    }

    /// `counter drop`
    pub(super) fn discard(self) -> Self {
        self.verdict(0)
    }

    /// `counter reject with tcp reset`
    pub(super) fn refuse(self) -> Self {
        let with_reset = 1;
        self.add("counter", &attributes())
            .add("reject", &attributes().number(1, with_reset))
    }

    /// `counter redirect to :PORT`
    pub(super) fn redirect(self, port: u16) -> Self {
        let has_port = 2;
        self.add("counter", &attributes())
            .add(
                "immediate",
                &into_register().nested(2, &data(&port.to_be_bytes())),
            )
            .add("redir", &attributes().number(1, REGISTER).number(3, has_port))
    }

    /// Replaces the source or the destination by the address in the register, which is of the same family as `address`.
    fn translate(self, kind: u32, address: IpAddr) -> Self {
        let nat = attributes().number(1, kind).number(2, family(address).into());
        self.add("nat", &nat.number(3, REGISTER))
    }

    fn in_family_of(self, address: IpAddr) -> Self {
        const NFPROTO: u32 = 15;
        self.meta(NFPROTO).equals(&[family(address)])
    }

    fn verdict(self, code: u32) -> Self {
        let verdict_register = 0;
        let verdict = attributes().nested(2, &attributes().number(1, code));
        self.add("counter", &attributes()).add(
            "immediate",
            &attributes().number(1, verdict_register).nested(2, &verdict),
        )
    }

    fn meta(self, key: u32) -> Self {
        self.add("meta", &into_register().number(2, key))
    }

    fn conntrack(self, key: u32) -> Self {
        self.add("ct", &into_register().number(2, key))
    }

    fn load(self, header: u32, offset: u32, length: u32) -> Self {
        self.add(
            "payload",
            &into_register()
                .number(2, header)
                .number(3, offset)
                .number(4, length),
        )
    }

    fn mask(self, mask: &[u8]) -> Self {
        self.mask_and_xor(mask, &vec![0; mask.len()])
    }

    fn mask_and_xor(self, mask: &[u8], xor: &[u8]) -> Self {
        let length = mask.len() as u32;
        let in_place = attributes().number(1, REGISTER).number(2, REGISTER);
        self.add(
            "bitwise",
            &in_place
                .number(3, length)
                .nested(4, &data(mask))
                .nested(5, &data(xor)),
        )
    }

    fn equals(self, value: &[u8]) -> Self {
        self.compare(EQUAL, value)
    }

    fn compare(self, operator: u32, value: &[u8]) -> Self {
        self.add(
            "cmp",
            &attributes()
                .number(1, REGISTER)
                .number(2, operator)
                .nested(3, &data(value)),
        )
    }

    fn add(self, name: &str, arguments: &NetlinkAttributes) -> Self {
        let expression = attributes().text(NAME, name).nested(ARGUMENTS, arguments);
        Self(self.0.nested(ELEMENT, &expression))
    }
}

/// Number of packets in the counter of a rule that the kernel has listed.
pub(super) fn packets(expressions: &[u8]) -> Option<u64> {
    const PACKETS: u16 = 2;
    let counter =
        values(expressions, ELEMENT).find(|one| values(one, NAME).any(|name| name == b"counter\0"))?;
    let count = values(values(counter, ARGUMENTS).next()?, PACKETS).next()?;
    field(count, 0).map(u64::from_be_bytes)
}

fn into_register() -> NetlinkAttributes {
    attributes().number(1, REGISTER)
}

fn data(value: &[u8]) -> NetlinkAttributes {
    attributes().bytes(1, value)
}

pub(super) const fn family(address: IpAddr) -> u8 {
    if address.is_ipv4() { 2 } else { 10 }
}

pub(super) fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    }
}

const ELEMENT: u16 = 1;
const NAME: u16 = 1;
const ARGUMENTS: u16 = 2;
const NETWORK_HEADER: u32 = 1;
const TRANSPORT_HEADER: u32 = 2;
const SOURCE_NAT: u32 = 0;
const DESTINATION_NAT: u32 = 1;
const MARK: u32 = 3;
const IIF: u32 = 4;
const SKUID: u32 = 10;
const EQUAL: u32 = 0;
const DIFFERENT: u32 = 1;
const AT_LEAST: u32 = 5;
/// The loopback interface has this index in every namespace.
const LOOPBACK_INDEX: [u8; 4] = 1_u32.to_ne_bytes();
