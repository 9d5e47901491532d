//! The entries of a list of addresses: fixed blocks, and files whose addresses change while a configuration stays in force.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use ipnet::IpNet;

use crate::address_set::AddressSet;

/// An entry of a list of addresses. It is displayed as the configuration has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Addresses {
    /// A block.
    Fixed(IpNet),
    /// Whatever a file lists at the moment.
    File(AddressFile),
}

impl Addresses {
    /// True if the entry has this client. IPv4 clients of a dual-stack socket count as IPv4.
    #[inline]
    #[must_use]
    pub fn contains(&self, client: IpAddr) -> bool {
        match self {
            Self::Fixed(block) => block.contains(&client.to_canonical()),
            Self::File(file) => file.contains(client),
        }
    }
}

impl fmt::Display for Addresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fixed(block) => block.fmt(f),
            Self::File(file) => write!(f, "${{file:{}}}", file.live.name),
        }
    }
}

/// A file of addresses as one list uses it.
#[derive(Clone, Debug)]
pub struct AddressFile {
    /// The addresses, which all lists that name the file share.
    pub live: Arc<LiveAddresses>,
    /// What this list does with them.
    pub used: AddressUse,
}

impl AddressFile {
    /// True if the file has this address now. Takes no lock.
    #[must_use]
    pub fn contains(&self, client: IpAddr) -> bool {
        let sets = self.live.sets.load();
        match self.used {
            AddressUse::Admits => sets.admitted.contains(client),
            AddressUse::Identifies => sets.identified.contains(client),
            AddressUse::Blocks => sets.blocked.contains(client),
        }
    }

    /// True if the file may be meant to list this address, but does not admit it because it is damaged or half written.
    #[must_use]
    pub fn has_lost(&self, client: IpAddr) -> bool {
        let sets = self.live.sets.load();
        !Arc::ptr_eq(&sets.admitted, &sets.blocked)
            && sets.blocked.contains(client)
            && !sets.admitted.contains(client)
    }
}

/// Two files may have equal addresses today and differ tomorrow.
impl PartialEq for AddressFile {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.live, &other.live) && self.used == other.used
    }
}

impl Eq for AddressFile {}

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

/// The addresses that one file has in force.
#[derive(Debug)]
pub struct LiveAddresses {
    name: Box<str>,
    sets: ArcSwap<AddressesByUse>,
}

impl LiveAddresses {
    /// Begins with the first addresses of the file with this name.
    #[must_use]
    pub fn new(name: &str, sets: AddressesByUse) -> Self {
        Self {
            name: name.into(),
            sets: ArcSwap::from_pointee(sets),
        }
    }

    /// Puts other addresses in force for every list that refers to this file.
    pub fn replace(&self, sets: AddressesByUse) {
        self.sets.store(Arc::new(sets));
    }
}
