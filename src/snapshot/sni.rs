//! Entries of a listener's `sni`: what happens to a connection, by the name that its TLS handshake asks for.
//!
//! Invariant: a request for a host of one entry is never served over a connection of another. Browsers reuse a connection for
//! every name in its certificate, and would otherwise bring the requests of a passed name to the listener's routes.

use std::sync::Arc;

use super::{Listener, Tcp};
use bellwether_route::{HostMap, HostPattern};

/// The `sni` of a listener.
#[derive(Debug)]
pub struct SniTable {
    entries: Box<[SniEntry]>,
    by_name: HostMap,
    /// Index of the entry for all other names.
    for_others: Option<usize>,
    passes_bytes: bool,
}

/// Treatment of the connections that ask for certain names.
#[derive(Debug)]
pub struct SniEntry {
    /// Names; none for all others.
    pub names: Option<Box<[HostPattern]>>,
    /// Name of the entry in logs and metrics: the first of `names`, or `*`.
    pub label: Arc<str>,
    /// Destination of the bytes; none if the listener serves the connections.
    pub tcp: Option<Arc<Tcp>>,
    /// Protocols to negotiate, if the proxy ends TLS for `tcp`; none if TLS is passed through.
    pub terminate: Option<Box<[Vec<u8>]>>,
}

impl SniTable {
    /// Indexes entries, no two of which have the same name.
    pub fn new(entries: Box<[SniEntry]>) -> Self {
        let mut by_name = HostMap::default();
        for (index, entry) in entries.iter().enumerate() {
            for name in entry.names.iter().flatten() {
                by_name.insert(name, index);
            }
        }
        Self {
            by_name,
            for_others: entries.iter().position(|entry| entry.names.is_none()),
            passes_bytes: entries.iter().any(|entry| entry.tcp.is_some()),
            entries,
        }
    }

    /// All entries, in the order of the file.
    pub fn entries(&self) -> &[SniEntry] {
        &self.entries
    }

    /// True if an entry has `tcp`, so that the name is needed before the handshake.
    pub const fn passes_bytes(&self) -> bool {
        self.passes_bytes
    }

    /// Entry of a connection that asks for this name, or for none.
    pub fn find(&self, name: Option<&str>) -> Option<&SniEntry> {
        let index = name.and_then(|name| self.by_name.get(name)).or(self.for_others);
        self.entries.get(index?)
    }

    /// True if a request for `host` needs another connection than one that has asked for `server_name`.
    pub fn is_misdirected(&self, host: &str, server_name: Option<&str>) -> bool {
        self.find(Some(host)).is_some_and(|entry| {
            entry.tcp.is_some() || self.find(server_name).is_none_or(|own| !std::ptr::eq(own, entry))
        })
    }
}

impl Listener {
    /// Entry of `sni` for a connection that asks for this name.
    pub fn sni_entry(&self, name: Option<&str>) -> Option<&SniEntry> {
        self.sni.as_ref()?.find(name)
    }

    /// Destination of a connection that asks for this name; none if it is served with HTTP.
    pub fn tcp_for(&self, name: Option<&str>) -> Option<&Arc<Tcp>> {
        let of_entry = self.sni_entry(name).and_then(|entry| entry.tcp.as_ref());
        of_entry.or(self.tcp.as_ref())
    }

    /// All destinations of bytes, each with the entry of `sni` that it belongs to.
    pub fn all_tcp(&self) -> impl Iterator<Item = (Option<&SniEntry>, &Arc<Tcp>)> {
        let entries = self.sni.iter().flat_map(|table| table.entries());
        let by_name = entries.filter_map(|entry| Some((Some(entry), entry.tcp.as_ref()?)));
        self.tcp.iter().map(|tcp| (None, tcp)).chain(by_name)
    }
}
