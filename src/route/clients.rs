//! Conditions on the client's address: the networks of all routes in one prefix trie.
//!
//! A file of addresses changes while the table is in use, so it is searched only for a route that matches otherwise.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use prefix_trie::joint::JointPrefixMap;

use super::MatchSettings;
use super::addresses::{AddressFile, AddressUse, Addresses};
use super::rows::{RouteSet, Union};

#[derive(Debug)]
pub(super) struct Clients {
    by_network: JointPrefixMap<IpNet, RouteSet>,
    /// Routes without a condition on the address, and those with `files`.
    any: RouteSet,
    /// The files of addresses, by the index of their route.
    files: BTreeMap<usize, Vec<Addresses>>,
    /// Those of the files that lose addresses when they are damaged, each once.
    losing: Vec<AddressFile>,
}

impl Clients {
    /// None if no route has such a condition.
    pub(super) fn new(routes: &[MatchSettings]) -> Option<Self> {
        let mut by_network: BTreeMap<IpNet, Vec<usize>> = BTreeMap::new();
        let mut files: BTreeMap<usize, Vec<Addresses>> = BTreeMap::new();
        for (index, route) in routes.iter().enumerate() {
            for entry in &route.client_ip {
                match entry {
                    Addresses::File(_) => files.entry(index).or_default().push(entry.clone()),
                    Addresses::Fixed(network) => by_network.entry(network.trunc()).or_default().push(index),
                }
            }
        }
        if by_network.is_empty() && files.is_empty() {
            return None;
        }
        let may_match_any = |index: &usize| routes[*index].client_ip.is_empty() || files.contains_key(index);
        let losing = files.values().flatten().filter_map(|entry| match entry {
            Addresses::File(file) if file.used == AddressUse::Admits => {
                Some((Arc::as_ptr(&file.live), file.clone()))
            }
            Addresses::File(_) | Addresses::Fixed(_) => None,
        });
        Some(Self {
            losing: losing.collect::<BTreeMap<_, _>>().into_values().collect(),
            by_network: by_network
                .into_iter()
                .map(|(network, routes)| (network, RouteSet::of(routes)))
                .collect(),
            any: RouteSet::of((0..routes.len()).filter(may_match_any)),
            files,
        })
    }

    /// The routes whose condition holds, and those that [`Self::confirms`] has to decide about.
    pub(super) fn lookup(&self, client: IpAddr) -> Union<'_> {
        let mut routes = self.listing(client);
        routes.add(&self.any);
        routes
    }

    /// True if the condition holds for a route that [`Self::lookup`] has found.
    pub(super) fn confirms(&self, index: usize, client: IpAddr) -> bool {
        self.files.get(&index).is_none_or(|files| {
            files.iter().any(|file| file.contains(client)) || self.listing(client).contains(index)
        })
    }

    pub(super) fn has_lost(&self, client: IpAddr) -> bool {
        self.losing.iter().any(|file| file.has_lost(client))
    }

    /// The routes with a network that has this client. IPv4 clients of a dual-stack socket count as IPv4.
    #[inline]
    fn listing(&self, client: IpAddr) -> Union<'_> {
        let mut routes = Union::default();
        for row in self.by_network.cover_values(&IpNet::from(client.to_canonical())) {
            routes.add(row);
        }
        routes
    }
}
