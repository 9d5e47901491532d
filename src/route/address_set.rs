//! A set of addresses as sorted ranges. It needs 8 bytes for an IPv4 entry, and two sets are joined in linear time.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use ipnet::{IpNet, Ipv4Net};

/// The addresses from one to another, both included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AddressRange {
    /// The first and the last IPv4 address.
    V4(u32, u32),
    /// The first and the last IPv6 address.
    V6(u128, u128),
}

impl AddressRange {
    /// None if the addresses are of different families, or in descending order.
    #[must_use]
    pub fn between(first: IpAddr, last: IpAddr) -> Option<Self> {
        match (first.to_canonical(), last.to_canonical()) {
            (IpAddr::V4(first), IpAddr::V4(last)) if first <= last => {
                Some(Self::V4(first.into(), last.into()))
            }
            (IpAddr::V6(first), IpAddr::V6(last)) if first <= last => {
                Some(Self::V6(first.into(), last.into()))
            }
            _ => None,
        }
    }
}

impl From<IpNet> for AddressRange {
    fn from(block: IpNet) -> Self {
        match canonical(block) {
            IpNet::V4(block) => Self::V4(block.network().into(), block.broadcast().into()),
            IpNet::V6(block) => Self::V6(block.network().into(), block.broadcast().into()),
        }
    }
}

/// Turns a block of IPv4-mapped addresses into IPv4. Clients are compared in that form, so it would otherwise match nobody.
#[must_use]
pub fn canonical(block: IpNet) -> IpNet {
    const MAPPED_PREFIX: u8 = (Ipv6Addr::BITS - u32::BITS) as u8;
    match (block, block.addr().to_canonical()) {
        (IpNet::V6(mapped), IpAddr::V4(address)) if mapped.prefix_len() >= MAPPED_PREFIX => {
            Ipv4Net::new_assert(address, mapped.prefix_len() - MAPPED_PREFIX).into()
        }
        _ => block,
    }
}

/// A set of addresses. Its ranges ascend and do not overlap.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct AddressSet {
    v4: Box<[(u32, u32)]>,
    v6: Box<[(u128, u128)]>,
}

impl AddressSet {
    /// True if the address is in the set. IPv4 clients of a dual-stack socket count as IPv4.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        match address.to_canonical() {
            IpAddr::V4(address) => is_within(&self.v4, address.into()),
            IpAddr::V6(address) => is_within(&self.v6, address.into()),
        }
    }

    /// True if the set has no address.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.v4.is_empty() && self.v6.is_empty()
    }

    /// The addresses that are in either set. If one set already has them all, it is shared and not copied.
    #[must_use]
    pub fn union(first: &Arc<Self>, second: &Arc<Self>) -> Arc<Self> {
        if second.is_empty() || Arc::ptr_eq(first, second) {
            return Arc::clone(first);
        }
        let both = Self {
            v4: joined([&*first.v4, &*second.v4].concat()),
            v6: joined([&*first.v6, &*second.v6].concat()),
        };
        let equal = [first, second].into_iter().find(|set| ***set == both);
        equal.map_or_else(|| Arc::new(both), Arc::clone)
    }
}

impl FromIterator<AddressRange> for AddressSet {
    fn from_iter<I: IntoIterator<Item = AddressRange>>(ranges: I) -> Self {
        let mut v4 = Vec::new();
        let mut v6 = Vec::new();
        for range in ranges {
            match range {
                AddressRange::V4(first, last) => v4.push((first, last)),
                AddressRange::V6(first, last) => v6.push((first, last)),
            }
        }
        Self {
            v4: joined(v4),
            v6: joined(v6),
        }
    }
}

impl std::fmt::Debug for AddressSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ranges", self.v4.len() + self.v6.len())
    }
}

fn is_within<T: Ord + Copy>(ranges: &[(T, T)], address: T) -> bool {
    let after = ranges.partition_point(|(first, _)| *first <= address);
    ranges[..after].last().is_some_and(|(_, last)| address <= *last)
}

/// Sorts ranges, and makes one of those that overlap.
fn joined<T: Ord + Copy>(mut ranges: Vec<(T, T)>) -> Box<[(T, T)]> {
    // Unlike the unstable sort, this one merges two sorted runs in linear time.
    ranges.sort();
    ranges.dedup_by(|later, earlier| {
        let overlaps = later.0 <= earlier.1;
        if overlaps {
            earlier.1 = earlier.1.max(later.1);
        }
        overlaps
    });
    ranges.into()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_union_contains_exactly_the_addresses_of_its_ranges(
            ranges in proptest::collection::vec((0_u32..60, 0_u32..6), 0..12),
            split in 0_usize..12,
        ) {
            let set = |ranges: &[(u32, u32)]| {
                Arc::new(ranges.iter().map(|(first, more)| AddressRange::V4(*first, first + more)).collect())
            };
            let (left, right) = ranges.split_at(split.min(ranges.len()));
            let union = AddressSet::union(&set(left), &set(right));
            for number in 0..70 {
                let is_listed = ranges.iter().any(|(first, more)| (*first..=first + more).contains(&number));
                let address = Ipv4Addr::from(number);
                prop_assert_eq!(union.contains(address.into()), is_listed);
                prop_assert_eq!(union.contains(address.to_ipv6_mapped().into()), is_listed);
            }
        }
    }
}
