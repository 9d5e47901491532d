//! Addresses that change while a configuration stays in force, and the references by which its lists name them.
//!
//! The released types keep a list of addresses as plain [`IpNet`] values, and have no room for a pointer. A reference is therefore an
//! `IpNet` too, which is resolved in one table for the whole process. It lies in `::ffff:240.0.0.0/100`. No client and no configured
//! block can be mistaken for one, because IPv4-mapped addresses are converted to IPv4 in both.
//!
//! Invariant: a list that may hold references is searched with [`covers`] or [`referenced`], and its owner keeps the
//! [`LiveAddresses`] alive.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, LazyLock};

use arc_swap::ArcSwap;
use ipnet::IpNet;

use crate::address_set::AddressSet;

/// The bits that every reference begins with. They are followed by the number of the file, and by two bits for the use.
const PREFIX: u128 = 0xffff_f000_0000;
const USE_BITS: u32 = 2;
const FILE_BITS: u32 = 26;

static FILES: LazyLock<ArcSwap<BTreeMap<u32, Arc<PublishedFile>>>> = LazyLock::new(ArcSwap::default);

struct PublishedFile {
    name: Arc<str>,
    sets: AddressesByUse,
}

/// What a list does with its addresses. That decides which mistake is the safe one while its file is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressUse {
    /// It lets them in, so a doubtful address is left out.
    Admits,
    /// Both a missing and an additional address could let a client in, as in `trusted_proxies`.
    Identifies,
    /// It keeps them out, so a doubtful address counts.
    Blocks,
}

/// The addresses of one file for each [`AddressUse`]. While the file is whole, they are one set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct AddressesByUse {
    /// For [`AddressUse::Admits`].
    pub admitted: Arc<AddressSet>,
    /// For [`AddressUse::Identifies`].
    pub identified: Arc<AddressSet>,
    /// For [`AddressUse::Blocks`].
    pub blocked: Arc<AddressSet>,
}

/// The published addresses of one file. Once this is dropped, its references match nobody.
#[derive(Debug)]
pub struct LiveAddresses {
    number: u32,
    name: Arc<str>,
}

impl LiveAddresses {
    /// Publishes the first addresses of the file with this name.
    #[must_use]
    pub fn new(name: &str, sets: AddressesByUse) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = loop {
            // Ordering: Relaxed; a lone counter.
            let number = NEXT.fetch_add(1, Ordering::Relaxed) % (1 << FILE_BITS);
            if !FILES.load().contains_key(&number) {
                break number;
            }
        };
        let live = Self {
            number,
            name: name.into(),
        };
        live.replace(sets);
        live
    }

    /// Puts other addresses in force for every list that refers to this file.
    pub fn replace(&self, sets: AddressesByUse) {
        let name = Arc::clone(&self.name);
        let file = Arc::new(PublishedFile { name, sets });
        FILES.rcu(|files| {
            let mut files = BTreeMap::clone(files);
            files.insert(self.number, Arc::clone(&file));
            files
        });
    }

    /// The entry that stands for this file in a list.
    #[must_use]
    pub fn reference(&self, used: AddressUse) -> IpNet {
        let bits = PREFIX as u32 | self.number << USE_BITS | used as u32;
        IpAddr::from(Ipv4Addr::from_bits(bits).to_ipv6_mapped()).into()
    }
}

impl Drop for LiveAddresses {
    fn drop(&mut self) {
        FILES.rcu(|files| {
            let mut files = BTreeMap::clone(files);
            files.remove(&self.number);
            files
        });
    }
}

/// The number of the file, and that of the use; none for an ordinary block.
#[inline]
fn decode(entry: &IpNet) -> Option<(u32, u32)> {
    let IpNet::V6(entry) = entry else {
        return None;
    };
    let bits = entry.addr().to_bits();
    let own = bits as u32 % (1 << (FILE_BITS + USE_BITS));
    (bits - u128::from(own) == PREFIX).then_some((own >> USE_BITS, own % (1 << USE_BITS)))
}

/// True if this entry of a list stands for a file.
#[inline]
#[must_use]
pub fn is_reference(entry: &IpNet) -> bool {
    decode(entry).is_some()
}

/// True if the entry stands for a file that has this address now. Takes no lock.
#[must_use]
pub fn referenced(entry: &IpNet, client: IpAddr) -> bool {
    let Some((number, used)) = decode(entry) else {
        return false;
    };
    FILES.load().get(&number).is_some_and(|file| {
        let sets = &file.sets;
        let by_use = [&sets.admitted, &sets.identified, &sets.blocked];
        by_use.get(used as usize).is_some_and(|set| set.contains(client))
    })
}

/// True if the block, or the file that it stands for, has this client. IPv4 clients of a dual-stack socket count as IPv4.
#[inline]
#[must_use]
pub fn covers(entry: &IpNet, client: IpAddr) -> bool {
    entry.contains(&client.to_canonical()) || (is_reference(entry) && referenced(entry, client))
}

/// The entry as the configuration has it.
#[must_use]
pub fn describe(entry: &IpNet) -> String {
    let file = decode(entry).and_then(|(number, _)| FILES.load().get(&number).cloned());
    file.map_or_else(|| entry.to_string(), |file| format!("${{file:{}}}", file.name))
}
