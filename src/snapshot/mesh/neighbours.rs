//! Which addresses may be those of pods while the API server does not say. Pure.
//!
//! A strict sidecar sends its TLS to all of them, which a database outside the cluster does not understand.

use std::net::IpAddr;

use bellwether_route::addresses::Addresses;
use ipnet::IpNet;

/// One address of each private block of IPv4. No cluster has pods in all of them.
const BLOCKS: [[u8; 4]; 4] = [[10, 0, 0, 0], [172, 16, 0, 0], [192, 168, 0, 0], [100, 64, 0, 0]];

/// For an address in `networks`. If they are simply all private ones, the cluster is taken to lie around this pod.
pub(super) fn may_be_pod(address: IpAddr, own: &[IpAddr], networks: &[Addresses]) -> bool {
    let is_listed = |block: [u8; 4]| {
        networks.iter().any(|entry| match entry {
            Addresses::Fixed(network) => network.network() == IpAddr::from(block),
            Addresses::File(_) => entry.contains(block.into()),
        })
    };
    let is_near = |own: &IpAddr| {
        IpNet::new(*own, if own.is_ipv4() { 12 } else { 48 }).is_ok_and(|around| around.contains(&address))
    };
    !BLOCKS.into_iter().all(is_listed) || own.is_empty() || own.iter().any(is_near)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_networks_hold_and_the_default_is_narrowed() {
        let networks = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10"]
            .map(|text| Addresses::Fixed(text.parse().unwrap()));
        let [own, pod, database] = [[10, 244, 0, 5], [10, 245, 3, 1], [10, 0, 3, 7]].map(IpAddr::from);
        assert!(may_be_pod(pod, &[own], &networks));
        assert!(!may_be_pod(database, &[own], &networks));
        assert!(may_be_pod(database, &[own], &networks[..1]));
        assert!(may_be_pod(database, &[], &networks));
    }
}
