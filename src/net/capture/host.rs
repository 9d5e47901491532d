//! Whether the network namespace of this process is that of a host, rather than of a pod.
//!
//! A container with `hostNetwork` has its own processes and files, so only what belongs to the network namespace counts.
//! Interfaces do not: a pod can have bridges too.

use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::{is_local, nftables};

/// Reason to take the network namespace for that of a host.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HostEvidence {
    /// Kubernetes reports this address for the node.
    #[error("its address {0} is that of the node")]
    NodeAddress(IpAddr),
    /// The kernel created the namespace at boot.
    #[error("it is the first one of this machine")]
    Initial,
    /// A kubelet or its container runtime listens on this path.
    #[error("the node's socket {0} belongs to it")]
    NodeSocket(String),
    /// A table or chain with this name exists.
    #[error("it has the node's firewall rules {0}")]
    NodeRules(String),
}

/// Looks for evidence of a host. `pod` and `node` are the addresses that Kubernetes reports, and may be empty.
pub fn host_evidence(pod: &[IpAddr], node: &[IpAddr]) -> Option<HostEvidence> {
    let is_here = |address: &IpAddr| is_local(SocketAddr::new(*address, 1));
    if let Some(shared) = node
        .iter()
        .find(|address| pod.contains(address) || is_here(address))
    {
        return Some(HostEvidence::NodeAddress(*shared));
    }
    // A pod can look like a host: it may be a virtual machine, or run containers itself.
    if !node.is_empty() && pod.iter().any(is_here) {
        return None;
    }
    is_initial()
        .then_some(HostEvidence::Initial)
        .or_else(node_socket)
        .or_else(node_rules)
}

/// The hardware address of the first interface that has one. Network plugins choose it at random for each pod.
#[must_use]
pub fn hardware_address() -> Option<[u8; 6]> {
    let interfaces = nix::ifaddrs::getifaddrs().ok()?;
    let mut addresses = interfaces.filter_map(|interface| interface.address?.as_link_addr()?.addr());
    addresses.find(|address| *address != [0; 6])
}

fn is_initial() -> bool {
    /// `NET_NS_INIT_INO`; older kernels give the namespace no fixed number.
    const INITIAL: u64 = 0xEFFF_FFF9;
    std::fs::metadata("/proc/self/ns/net").is_ok_and(|namespace| namespace.ino() == INITIAL)
        // A setting of the whole machine, which other namespaces do not show.
        || Path::new("/proc/sys/net/core/netdev_max_backlog").exists()
}

/// Finds a node that is itself a container, as with kind.
fn node_socket() -> Option<HostEvidence> {
    const ENDINGS: [&str; 4] = [
        "/kubelet.sock",
        "/run/containerd/containerd.sock",
        "/run/k3s/containerd/containerd.sock",
        "/run/crio/crio.sock",
    ];
    /// Flags of a listening socket. Connections to one are listed with its path too, in the namespace of their client.
    const LISTENING: &str = "00010000";
    let listed = std::fs::read("/proc/self/net/unix").ok()?;
    String::from_utf8_lossy(&listed).lines().find_map(|line| {
        let mut columns = line.split_whitespace();
        let flags = columns.nth(3)?;
        let path = columns.nth(3)?;
        (flags == LISTENING && ENDINGS.iter().any(|ending| path.ends_with(ending)))
            .then(|| HostEvidence::NodeSocket(path.to_owned()))
    })
}

fn node_rules() -> Option<HostEvidence> {
    let mut names = nftables::names().ok()?.into_iter();
    let name = names.find(|name| name.starts_with("KUBE-") || name == "kube-proxy")?;
    Some(HostEvidence::NodeRules(name))
}
