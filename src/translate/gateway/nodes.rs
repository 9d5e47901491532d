//! Keeps the addresses of nodes out of `allow`, on a Gateway that can see a node in place of any client.
//!
//! The rest of such a rule stays in force, because many networks keep the addresses of clients whatever the Service says.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::{Value, json};

use crate::backend::Scope;
use crate::ingress::addresses::AddressRules;
use crate::kind::{Kind, Name};
use crate::objects::Spec;
use crate::policy::allow;
use crate::workload;
use crate::yaml::Keys;

/// Each cuts a rule into several more blocks. Above this number, neighbouring nodes are taken together.
const MAX_BLOCKS: usize = 256;
/// The proxy refuses an empty list.
const NOBODY: &str = "0.0.0.0/32";
/// Where network plugins note the address that a node has in their tunnel.
const TUNNELS: [&str; 7] = [
    "projectcalico.org/IPv4IPIPTunnelAddr",
    "projectcalico.org/IPv4VXLANTunnelAddr",
    "projectcalico.org/IPv6VXLANTunnelAddr",
    "projectcalico.org/IPv4WireguardInterfaceAddr",
    "projectcalico.org/IPv6WireguardInterfaceAddr",
    "network.cilium.io/ipv4-cilium-host",
    "network.cilium.io/ipv6-cilium-host",
];

/// The addresses and blocks from which a Node can pass on the connections of others.
#[must_use]
pub fn node_addresses(node: &Value) -> Vec<String> {
    let own = allow::list(&node["status"]["addresses"])
        .iter()
        .map(|entry| &entry["address"]);
    let tunnels = TUNNELS.iter().map(|key| &node["metadata"]["annotations"][key]);
    let block = |text: &Value| allow::block(text.as_str()?);
    // Its tunnel and its bridge have the first two addresses of its pods' range.
    let ranges = allow::list(&node["spec"]["podCIDRs"]).iter().filter_map(block);
    let bridges = ranges.filter_map(|range| range.subnets(range.max_prefix_len() - 1).ok()?.next());
    let all = own.chain(tunnels).filter_map(block).chain(bridges);
    all.map(|block| block.to_string()).collect()
}

/// At most [`MAX_BLOCKS`] blocks that cover these. The closest are joined first, so one without neighbours stays as it is.
pub(crate) fn covering(addresses: &BTreeSet<String>) -> Vec<IpNet> {
    let mut blocks = Vec::from_iter(addresses.iter().filter_map(|text| allow::block(text)));
    blocks.sort_unstable();
    // A bit of IPv4 is worth four of IPv6.
    for length in (0..32).rev() {
        if blocks.len() <= MAX_BLOCKS {
            break;
        }
        blocks.dedup_by(|next, kept| {
            let shortest = length * (kept.max_prefix_len() / 32);
            let mut wider = std::iter::successors(Some(*kept), |block| {
                block.supernet().filter(|wider| wider.prefix_len() >= shortest)
            });
            let joined = wider.find(|block| block.contains(&*next));
            *kept = joined.unwrap_or(*kept);
            joined.is_some()
        });
    }
    blocks.into_iter().collect()
}

impl Scope<'_, '_> {
    /// Changes the `allow` among the keys of a route or of `tcp`, which has been checked.
    pub(crate) fn refuse_nodes(&mut self, keys: &mut Keys) {
        let gateway = self.gateway.filter(|gateway| gateway.may_hide_clients());
        let (Some(allow), Some(gateway)) = (keys.get_mut("allow"), gateway) else {
            return;
        };
        let service = Name::new(
            gateway.object.namespace(),
            &workload::name(&gateway.object.name().name),
        );
        let mut nodes = self.lookup.nodes().to_vec();
        for slice in self.lookup.about(Kind::EndpointSlice, &service) {
            if let Spec::Slice(slice, _) = &slice.spec {
                nodes.extend(slice.named_pods().flat_map(|(address, ..)| routers(address)));
            }
        }
        remove(allow, &nodes);
    }
}

/// The first address of each subnet that a pod may be in. Not every Node names the range of its pods, whose router it is.
fn routers(pod: IpAddr) -> impl Iterator<Item = IpNet> {
    let lengths = if pod.is_ipv4() { 16..=26 } else { 48..=122 };
    let subnets = std::iter::successors(Some(IpNet::from(pod)), |subnet| subnet.supernet());
    subnets
        .filter(move |subnet| lengths.contains(&subnet.prefix_len()))
        .filter_map(|subnet| subnet.subnets(subnet.max_prefix_len()).ok()?.nth(1))
}

fn remove(allow: &mut Value, nodes: &[IpNet]) {
    if let Value::Object(entry) = allow {
        if let Some(blocks) = entry.get_mut("client_ip") {
            remove(blocks, nodes);
        }
        return;
    }
    let mut kept = Vec::new();
    for item in allow::list(allow) {
        let has_node = |block: &IpNet| {
            nodes
                .iter()
                .any(|node| block.contains(node) || node.contains(block))
        };
        // A block of all addresses is meant to admit everybody.
        match item
            .as_str()
            .and_then(allow::block)
            .filter(|block| block.prefix_len() > 0 && has_node(block))
        {
            Some(block) => kept.extend(
                AddressRules::difference(block, nodes)
                    .into_iter()
                    .map(Value::from),
            ),
            None => kept.push(item.clone()),
        }
    }
    for entry in kept.iter_mut().filter(|item| item.is_object()) {
        remove(entry, nodes);
    }
    if kept != allow::list(allow) {
        *allow = if kept.is_empty() {
            json!([NOBODY])
        } else {
            kept.into()
        };
    }
}
