//! The tables `bellwether` in the network namespace of this process. The one of the family `inet` captures connections. Those of
//! `ip` and `ip6` copy DNS answers, which the kernel cannot do in `inet`.
//!
//! Invariant: every change of a table is one transaction of the kernel, so a packet sees either all its old rules or all new ones.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use rustix::net::netlink::NETFILTER;

use super::netlink::{self, ACK, APPEND, CREATE, DUMP, NetlinkAttributes, attributes, values};
use super::rules::{CaptureRules, LOOPBACK, OUTBOUND_CHAIN, RuleChain};
use super::{dns, expression};

/// A rule as the kernel lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstalledRule {
    /// Name of its chain.
    pub chain: String,
    /// Comment of the rule; none if another program has added it without one.
    pub description: Option<String>,
    /// Packets that have matched.
    pub packets: Option<u64>,
}

/// Replaces the tables, or creates them. A kernel that cannot copy DNS answers is no error, because only egress policies with
/// names need them; [`dns::are_copied`] tells.
///
/// # Errors
/// The error of the kernel; nothing has changed then.
pub fn install(rules: &CaptureRules) -> io::Result<()> {
    let for_callers = rules.any_caller_chains(&own_addresses());
    // Only the chains for callers need the module `nft_nat`, and the proxy works without them.
    replace(INET, rules.chains().into_iter().chain(for_callers))
        .or_else(|_| replace(INET, rules.chains()))?;
    match rules.copies_dns() {
        true => copy_dns(),
        false => remove_dns(),
    }
    Ok(())
}

/// Adds the rules for DNS to a pod whose outbound connections are captured without them.
///
/// # Errors
/// The rules cannot be read.
pub fn complete() -> io::Result<()> {
    let rules = installed()?;
    let has = |chain| rules.iter().any(|rule| rule.chain == chain);
    if has(OUTBOUND_CHAIN) && !has(dns::COPY_CHAIN) {
        copy_dns();
    }
    Ok(())
}

/// Each family has its own transaction, because a kernel may lack IPv6.
fn copy_dns() {
    for loopback in LOOPBACK {
        drop(replace(
            expression::family(loopback.addr()),
            dns::chains(loopback),
        ));
    }
}

fn remove_dns() {
    for family in [IP, IP6] {
        drop(commit(family, &removal()));
    }
}

/// Addresses of this network namespace at which callers can reach an application.
fn own_addresses() -> BTreeSet<IpAddr> {
    let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let addresses = interfaces.filter_map(|interface| {
        let address = interface.address?;
        match address.as_sockaddr_in6() {
            Some(v6) if v6.ip().is_unicast_link_local() => None,
            Some(v6) => Some(IpAddr::V6(v6.ip())),
            None => Some(IpAddr::V4(address.as_sockaddr_in()?.ip())),
        }
    });
    addresses.filter(|address| !address.is_loopback()).collect()
}

fn replace(family: u8, chains: impl IntoIterator<Item = RuleChain>) -> io::Result<()> {
    let mut changes = removal();
    changes.push((NEW_TABLE, CREATE, table()));
    for chain in chains {
        let hook = attributes()
            .number(1, chain.hook)
            .number(2, chain.priority.cast_unsigned());
        let created = table()
            .text(CHAIN_NAME, chain.name)
            .nested(CHAIN_HOOK, &hook)
            .text(CHAIN_TYPE, chain.kind);
        changes.push((NEW_CHAIN, CREATE, created));
        for (description, expressions) in chain.rules {
            // Type 0, length and text: the form that `nft` shows as a comment.
            let comment = [&[0, description.len() as u8 + 1], description.as_bytes(), &[0]].concat();
            let rule = table()
                .text(RULE_CHAIN, chain.name)
                .nested(RULE_EXPRESSIONS, &expressions.0)
                .bytes(RULE_USERDATA, &comment);
            changes.push((NEW_RULE, CREATE | APPEND, rule));
        }
    }
    commit(family, &changes)
}

/// Deletes the tables, if they exist.
///
/// # Errors
/// The error of the kernel.
pub fn remove() -> io::Result<()> {
    commit(INET, &removal())?;
    remove_dns();
    Ok(())
}

/// Lists the rules of the tables; empty if they do not exist.
///
/// # Errors
/// The error of the kernel.
pub fn installed() -> io::Result<Vec<InstalledRule>> {
    let mut listed = Vec::new();
    for family in [INET, IP, IP6] {
        listed.extend(netlink::exchange(
            NETFILTER,
            &message(family, GET_RULE, DUMP, &table()),
        )?);
    }
    let rules = listed.iter().filter_map(|payload| {
        let value = |kind| values(payload.get(MESSAGE_HEAD..)?, kind).next();
        Some(InstalledRule {
            chain: text(value(RULE_CHAIN)?),
            description: value(RULE_USERDATA)
                .and_then(|comment| comment.get(2..))
                .map(text),
            packets: value(RULE_EXPRESSIONS).and_then(expression::packets),
        })
    });
    Ok(rules.collect())
}

/// Names of the chains of all programs, and of their tables.
pub(super) fn names() -> io::Result<Vec<String>> {
    let any_family = [0; 4];
    let request = netlink::request(u16::from(SUBSYSTEM) << 8 | GET_CHAIN, DUMP, &any_family);
    let listed = netlink::exchange(NETFILTER, &request)?;
    let chains = listed.iter().filter_map(|payload| payload.get(MESSAGE_HEAD..));
    let names = chains.flat_map(|chain| values(chain, TABLE_NAME).chain(values(chain, CHAIN_NAME)));
    Ok(names.map(text).collect())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim_end_matches('\0').to_owned()
}

/// Type, flags and attributes of a message.
type TableChange = (u16, u16, NetlinkAttributes);

/// Creates the table before it deletes it, because deleting a missing table would fail the transaction.
fn removal() -> Vec<TableChange> {
    vec![(NEW_TABLE, CREATE, table()), (DELETE_TABLE, 0, table())]
}

/// The table's name, which tables, chains and rules have in the same attribute.
fn table() -> NetlinkAttributes {
    attributes().text(TABLE_NAME, "bellwether")
}

fn commit(family: u8, changes: &[TableChange]) -> io::Result<()> {
    let of_nftables = [0, 0, 0, SUBSYSTEM];
    let mut batch = netlink::request(BATCH_BEGIN, 0, &of_nftables);
    for (index, (kind, flags, attributes)) in changes.iter().enumerate() {
        // All errors are reported before the acknowledgement of the last change.
        let ack = if index + 1 == changes.len() { ACK } else { 0 };
        batch.extend(message(family, *kind, flags | ack, attributes));
    }
    batch.extend(netlink::request(BATCH_END, 0, &of_nftables));
    netlink::exchange(NETFILTER, &batch).map(drop)
}

fn message(family: u8, kind: u16, flags: u16, attributes: &NetlinkAttributes) -> Vec<u8> {
    netlink::request(
        u16::from(SUBSYSTEM) << 8 | kind,
        flags,
        &[&[family, 0, 0, 0][..], &attributes.0].concat(),
    )
}

/// The size of `nfgenmsg`, which begins with the family.
const MESSAGE_HEAD: usize = 4;
/// The family that covers IPv4 and IPv6.
const INET: u8 = 1;
const IP: u8 = 2;
const IP6: u8 = 10;
const SUBSYSTEM: u8 = 10;
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;

const NEW_TABLE: u16 = 0;
const DELETE_TABLE: u16 = 2;
const NEW_CHAIN: u16 = 3;
const GET_CHAIN: u16 = 4;
const NEW_RULE: u16 = 6;
const GET_RULE: u16 = 7;

const TABLE_NAME: u16 = 1;
const CHAIN_NAME: u16 = 3;
const CHAIN_HOOK: u16 = 4;
const CHAIN_TYPE: u16 = 7;
const RULE_CHAIN: u16 = 2;
const RULE_EXPRESSIONS: u16 = 4;
const RULE_USERDATA: u16 = 7;
