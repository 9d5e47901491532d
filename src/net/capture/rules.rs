//! The chains and rules that capture connections.
//!
//! Only the opening packet of a connection is redirected. Connection tracking takes a connection from before the rules
//! for a new one, and redirecting it would break it: for example the proxy's own watch of the Kubernetes API.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use super::expression::{RuleExpressions, octets};

/// Socket priority of a connection that the proxy opens to a sidecar. Unlike a mark it needs no privilege, and no type of
/// service implies it.
pub(crate) const TO_SIDECAR: u32 = 5;
/// The same for a connection to the application that is to show the address of its caller.
pub(super) const AS_ANY_CALLER: u32 = 1;

/// The chain that redirects the connections of local processes.
pub(super) const OUTBOUND_CHAIN: &str = "outbound";

/// Hop limit by which a swapped IPv6 connection says which address of the pod it is for, because its destination is taken by
/// the caller's. Addresses that differ in a single byte get different values, unless that byte is 0 in one and 255 in the other.
pub(super) fn hop_limit_for(own: IpAddr) -> u8 {
    let sum: u32 = octets(own).into_iter().map(u32::from).sum();
    (sum % 255) as u8 + 1
}

/// Selection of the connections to capture.
#[derive(Debug, Clone)]
pub struct CaptureRules {
    /// Port of the listener for connections from other hosts; none leaves them alone.
    pub inbound: Option<u16>,
    /// Port of the listener for connections of local processes; none leaves them alone.
    pub outbound: Option<u16>,
    /// Users whose connections are not captured. The proxy must run as one of them.
    pub except_users: Vec<u32>,
    /// Local ports that other hosts reach directly.
    pub except_inbound_ports: Vec<u16>,
    /// Remote ports that local processes reach directly.
    pub except_outbound_ports: Vec<u16>,
    /// Networks that local processes reach directly.
    pub except_networks: Vec<IpNet>,
    /// True on a host, where ports that other rules forward to containers are left to these.
    pub is_host: bool,
}

/// A base chain of nftables.
pub(super) struct RuleChain {
    pub(super) name: &'static str,
    pub(super) kind: &'static str,
    pub(super) hook: u32,
    pub(super) priority: i32,
    pub(super) rules: Vec<DescribedRule>,
}

/// A rule and its description, which is stored as its comment.
type DescribedRule = (String, RuleExpressions);

impl CaptureRules {
    /// True if DNS answers are copied too. Only a pod's sidecar reads them, and a host may receive a great many.
    #[must_use]
    pub const fn copies_dns(&self) -> bool {
        self.outbound.is_some() && !self.is_host
    }

    pub(super) fn chains(&self) -> Vec<RuleChain> {
        let nat = |name, hook, rules| RuleChain {
            name,
            kind: "nat",
            hook,
            priority: DSTNAT,
            rules,
        };
        let outbound = self
            .outbound
            .map(|port| nat(OUTBOUND_CHAIN, OUTPUT, self.outbound_rules(port)));
        let inbound = self.inbound.map(|port| RuleChain {
            priority: if self.is_host { AFTER_DSTNAT } else { DSTNAT },
            ..nat("inbound", PREROUTING, self.inbound_rules(port))
        });
        let own_pod = self
            .inbound
            .map(|port| nat("own_pod", OUTPUT, self.own_pod_rules(port)));
        let guard = RuleChain {
            name: "guard",
            kind: "filter",
            hook: INPUT,
            priority: 0,
            rules: self.guard_rules(),
        };
        let missed = self.outbound.map(|_| RuleChain {
            name: "missed",
            kind: "filter",
            hook: OUTPUT,
            priority: 0,
            rules: self.missed_rules(),
        });
        [outbound, inbound, own_pod, Some(guard), missed]
            .into_iter()
            .flatten()
            .collect()
    }

    /// Shows any caller to the application. For the pod's IPv6 `addresses`, the first chain replaces the destination, which is the
    /// caller's address, and the second makes that address the source. IPv4 needs only the second.
    pub(super) fn any_caller_chains(&self, addresses: &BTreeSet<IpAddr>) -> Vec<RuleChain> {
        // A host's other rules may trust or translate the addresses of callers, so they are restored only in a pod.
        if self.inbound.is_none() || self.is_host {
            return Vec::new();
        }
        let (mut to_pod, mut from_caller) = (Vec::new(), Vec::new());
        for user in &self.except_users {
            let of_proxy = RuleExpressions::default()
                .with_priority(AS_ANY_CALLER)
                .of_user(*user);
            from_caller.extend(ipv4_caller_rules(&of_proxy, *user));
            for own in addresses.iter().filter(|own| own.is_ipv6()) {
                let marked = of_proxy.clone().with_hop_limit(hop_limit_for(*own));
                to_pod.push((
                    format!("lead user {user} to the application at {own}"),
                    marked.clone().send_to(*own),
                ));
                from_caller.push((
                    format!("let user {user} show any caller to {own}"),
                    marked.for_network((*own).into()).send_from_first_destination(),
                ));
            }
        }
        let nat = |name, hook, priority, rules| RuleChain {
            name,
            kind: "nat",
            hook,
            priority,
            rules,
        };
        vec![
            nat("application", OUTPUT, DSTNAT, to_pod),
            nat("any_caller", POSTROUTING, SRCNAT, from_caller),
        ]
    }

    fn outbound_rules(&self, port: u16) -> Vec<DescribedRule> {
        let mut rules = self.outbound_exceptions(&RuleExpressions::tcp());
        rules.push(redirect(RuleExpressions::tcp(), port));
        rules
    }

    fn outbound_exceptions(&self, among: &RuleExpressions) -> Vec<DescribedRule> {
        let users = self.except_users.iter().map(|user| except_user(among, *user));
        // The original destination has no interface, so the proxy could not reach a link-local address.
        let networks = LOOPBACK.iter().chain([&LINK_LOCAL]).chain(&self.except_networks);
        let ports = self.except_outbound_ports.iter();
        users
            .chain(networks.map(|network| except_network(among, *network)))
            .chain(ports.map(|port| except_port(among, *port)))
            .collect()
    }

    /// An attempt of the proxy that got no answer stays tracked for two minutes. If the application then gets the same source port,
    /// its opening packet counts as a repetition and does not pass the outbound chain.
    fn missed_rules(&self) -> Vec<DescribedRule> {
        let missed = RuleExpressions::tcp().opening().not_redirected();
        let mut rules = self.outbound_exceptions(&missed);
        rules.push((
            "refuse connections that were not redirected".to_owned(),
            missed.refuse(),
        ));
        rules
    }

    fn inbound_rules(&self, port: u16) -> Vec<DescribedRule> {
        // Otherwise a neighbour could use the proxy to reach loopback addresses, or as a relay to other hosts.
        let all = RuleExpressions::tcp();
        let mut rules = Vec::from(LOOPBACK.map(|network| except_network(&all, network)));
        let ports = self.except_inbound_ports.iter();
        rules.extend(ports.map(|port| except_port(&all, *port)));
        rules.push(redirect(RuleExpressions::tcp().for_this_host(), port));
        rules
    }

    /// Local packets do not pass the inbound chain. These rules do its work for the proxy's calls to the sidecar of an endpoint
    /// that is its own pod. What the inbound listener passes on has no such priority, and reaches the application.
    fn own_pod_rules(&self, port: u16) -> Vec<DescribedRule> {
        let to_sidecar = || RuleExpressions::tcp().with_priority(TO_SIDECAR);
        let mut rules = Vec::new();
        rules.extend(LOOPBACK.map(|network| except_network(&to_sidecar(), network)));
        let ports = self.except_inbound_ports.iter();
        rules.extend(ports.map(|port| except_port(&to_sidecar(), *port)));
        for user in &self.except_users {
            let rule = to_sidecar()
                .of_user(*user)
                .for_this_host()
                .opening()
                .redirect(port);
            rules.push((format!("redirect calls of user {user} to port {port}"), rule));
        }
        rules
    }

    fn guard_rules(&self) -> Vec<DescribedRule> {
        // An invalid packet is not translated. It would find no socket, and the reset would end the real connection.
        let invalid = RuleExpressions::tcp().invalid().discard();
        let mut rules = vec![("drop invalid packets".to_owned(), invalid)];
        let Some(listener) = self.inbound else {
            return rules;
        };
        // A connection that is tracked before its opening packet arrives does not pass the inbound chain again.
        let missed = || RuleExpressions::tcp().opening().not_redirected();
        rules.push(("except local clients".to_owned(), missed().on_loopback().accept()));
        for port in self.except_inbound_ports.iter().chain([&listener]) {
            rules.push(except_port(&missed(), *port));
        }
        rules.push((
            "drop connections that were not redirected".to_owned(),
            missed().discard(),
        ));
        rules
    }
}

/// Replaces the 127 of a loopback source by the packet's TTL. A rule cannot combine two fields of a packet, so these assemble the
/// address in the packet's mark, bit by bit.
fn ipv4_caller_rules(of_proxy: &RuleExpressions, user: u32) -> Vec<DescribedRule> {
    let mapped = || of_proxy.clone().with_loopback_source();
    let mut rules = vec![(
        format!("read the IPv4 caller of user {user}"),
        mapped().mark_with_source(),
    )];
    for bit in 0..8 {
        rules.push((
            format!("read bit {bit} of its network"),
            mapped().copy_ttl_bit_to_mark(1 << bit),
        ));
    }
    rules.push((
        format!("let user {user} show any IPv4 caller"),
        mapped().send_from_mark(),
    ));
    rules
}

fn except_user(among: &RuleExpressions, user: u32) -> DescribedRule {
    (
        format!("except user {user}"),
        among.clone().of_user(user).accept(),
    )
}

fn except_port(among: &RuleExpressions, port: u16) -> DescribedRule {
    (
        format!("except port {port}"),
        among.clone().for_port(port).accept(),
    )
}

fn except_network(among: &RuleExpressions, network: IpNet) -> DescribedRule {
    (
        format!("except network {}", network.trunc()),
        among.clone().for_network(network).accept(),
    )
}

fn redirect(condition: RuleExpressions, port: u16) -> DescribedRule {
    (
        format!("redirect to port {port}"),
        condition.opening().redirect(port),
    )
}

pub(super) const LOOPBACK: [IpNet; 2] = [
    IpNet::new_assert(IpAddr::V4(Ipv4Addr::LOCALHOST), 8),
    IpNet::new_assert(IpAddr::V6(Ipv6Addr::LOCALHOST), 128),
];
const LINK_LOCAL: IpNet = IpNet::new_assert(IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0)), 10);

const PREROUTING: u32 = 0;
pub(super) const INPUT: u32 = 1;
pub(super) const OUTPUT: u32 = 3;
const POSTROUTING: u32 = 4;
/// Usual priority of chains that change the source.
const SRCNAT: i32 = 100;
/// Usual priority of chains that change the destination.
const DSTNAT: i32 = -100;
/// Behind those of Docker and kube-proxy. Among chains of equal priority, the one that was added last would run first.
const AFTER_DSTNAT: i32 = -90;
