//! Entries of a listener's `sni`: what happens to a connection, by the name that its TLS handshake asks for.
//!
//! Invariant: a request for a host of one entry is never served over a connection of another. Browsers reuse a connection for
//! every name in its certificate, and would otherwise bring the requests of a passed name to the listener's routes.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{Listener, StateStore, Tcp};
use bellwether_net::Address;
use bellwether_route::{HostMap, HostPattern};

/// The `sni` of a listener.
#[derive(Debug)]
pub struct SniTable {
    entries: Box<[SniEntry]>,
    by_name: HostMap,
    /// Index of the entry for all other names.
    for_others: Option<usize>,
    passes_bytes: bool,
    /// For each entry, whether a certificate for its names is also valid for other names that the listener serves.
    // Ordering: Relaxed; lone flags.
    shares_certificate: Box<[AtomicBool]>,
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
    pub(crate) fn new(entries: Box<[SniEntry]>) -> Self {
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
            shares_certificate: entries.iter().map(|_| AtomicBool::new(false)).collect(),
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
        self.entries.get(self.index(name)?)
    }

    fn index(&self, name: Option<&str>) -> Option<usize> {
        name.and_then(|name| self.by_name.get(name)).or(self.for_others)
    }

    /// True if browsers may be sent to HTTP/3 for this host. Over TCP a repeated request gives Chromium the right connection,
    /// but over QUIC it sends every request on the wrong one first, and cannot repeat a streamed upload.
    pub fn suits_http3(&self, host: &str) -> bool {
        self.index(Some(host)).is_none_or(|index| {
            self.entries[index].tcp.is_none() && !self.shares_certificate[index].load(Ordering::Relaxed)
        })
    }

    /// Entries that advertise no HTTP/3 because of a certificate.
    pub(crate) fn sharing_certificates(&self) -> impl Iterator<Item = &SniEntry> {
        let flagged = self.entries.iter().zip(&self.shares_certificate);
        flagged.filter_map(|(entry, flag)| flag.load(Ordering::Relaxed).then_some(entry))
    }

    /// Takes the names in each certificate of the listener, for [`Self::suits_http3`]. True if that excludes an entry anew.
    fn note_certificates(&self, certificates: impl Iterator<Item = impl AsRef<[String]>>) -> bool {
        let mut below: HashMap<&str, BTreeSet<Option<usize>>> = HashMap::new();
        for (index, entry) in self.entries.iter().enumerate() {
            for name in entry.names.iter().flatten() {
                if let HostPattern::Exact(name) = name
                    && let Some((_, parent)) = name.split_once('.')
                {
                    below.entry(parent).or_default().insert(Some(index));
                }
            }
        }
        let mut shared = BTreeSet::new();
        for names in certificates {
            // `None` stands for names without an entry.
            let mut reached = BTreeSet::new();
            for name in names.as_ref() {
                // The `*` of a certificate is one label, and no host has the label `-`.
                reached.insert(self.index(Some(&name.replacen('*', "-", 1))));
                let named = name.strip_prefix("*.").and_then(|parent| below.get(parent));
                reached.extend(named.into_iter().flatten());
            }
            reached.retain(|index| index.is_none_or(|index| self.entries[index].tcp.is_none()));
            if reached.len() > 1 {
                shared.append(&mut reached);
            }
        }
        let mut is_new = false;
        for index in shared.into_iter().flatten() {
            is_new |= !self.shares_certificate[index].swap(true, Ordering::Relaxed);
        }
        is_new
    }

    /// True if a request for `host` needs another connection than one that has asked for `server_name`.
    pub fn is_misdirected(&self, host: &str, server_name: Option<&str>) -> bool {
        self.find(Some(host)).is_some_and(|entry| {
            entry.tcp.is_some() || self.find(server_name).is_none_or(|own| !std::ptr::eq(own, entry))
        })
    }
}

/// Names of the certificates for several hosts that listeners have served. They are never forgotten, because browsers keep
/// the connections that were made with them, and resume their sessions without end.
#[derive(Debug, Default)]
pub(super) struct ServedNames(HashMap<Place, BTreeSet<Vec<String>>>);

/// Sessions stay with the name of a listener, and connections with its address.
#[derive(Debug, PartialEq, Eq, Hash)]
enum Place {
    Name(Arc<str>),
    Address(Address),
}

impl Place {
    fn of(listener: &Listener) -> impl Iterator<Item = Self> {
        let address = Some(&listener.address).filter(|address| address.port() != Some(0));
        std::iter::once(Self::Name(Arc::clone(&listener.name))).chain(address.cloned().map(Self::Address))
    }
}

impl StateStore {
    /// Lets a new listener decide for which hosts it advertises HTTP/3. True if that excludes an entry of `sni` anew.
    pub(crate) fn choose_http3_hosts(&self, listener: &Listener) -> bool {
        let (Some(table), Some(tls), Some(_)) = (&listener.sni, &listener.tls, &listener.http3) else {
            return false;
        };
        let mut present = tls.joint_names();
        // So that the reload that orders a wildcard has the warning.
        let ordered = tls.settings().acme.iter().flat_map(|acme| acme.names.iter());
        present.extend(
            ordered
                .filter(|name| name.starts_with('*'))
                .map(|name| vec![name.clone()]),
        );
        let served = &self.known.lock().served_names.0;
        let former = Place::of(listener).filter_map(|place| served.get(&place));
        table.note_certificates(former.flatten().chain(&present))
    }

    /// As [`Self::choose_http3_hosts`], for a listener that has come into force or whose certificates have changed.
    pub fn note_served_certificates(&self, listener: &Listener) -> bool {
        let present = listener.tls.as_ref().map(|tls| tls.joint_names());
        if let Some(present) = present.filter(|names| !names.is_empty()) {
            let served = &mut self.known.lock().served_names.0;
            for place in Place::of(listener) {
                served.entry(place).or_default().extend(present.iter().cloned());
            }
        }
        self.choose_http3_hosts(listener)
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Those of three hosts that suit HTTP/3. Entries and certificates are separated by `;`, their names by `,`.
    fn suiting(entries: &str, certificates: &str) -> Vec<&'static str> {
        let entry = |names: &str| SniEntry {
            names: Some(
                names
                    .split(',')
                    .map(|name| HostPattern::parse(name).unwrap())
                    .collect(),
            ),
            label: names.into(),
            tcp: None,
            terminate: None,
        };
        let table = SniTable::new(entries.split(';').map(entry).collect());
        let names = |names: &str| names.split(',').map(str::to_owned).collect();
        let certificates: Vec<Vec<String>> = certificates.split(';').map(names).collect();
        table.note_certificates(certificates.iter());
        ["shop.a", "www.a", "b"]
            .into_iter()
            .filter(|host| table.suits_http3(host))
            .collect()
    }

    #[test]
    fn a_host_suits_http3_unless_the_connection_of_another_entry_can_carry_it() {
        assert_eq!(suiting("shop.a;*.a;b", "*.a;b"), ["b"]);
        assert_eq!(suiting("shop.a;www.a;b", "shop.a,b;www.a"), ["www.a"]);
        assert_eq!(
            suiting("shop.a", "*.a"),
            ["www.a", "b"],
            "hosts without an entry get no 421"
        );
        assert_eq!(suiting("shop.a;www.a;b", "shop.a;www.a;b").len(), 3);
        assert_eq!(suiting("*.a,b", "*.a,b").len(), 3);
        assert_eq!(suiting("x.shop.a;*.a", "*.a").len(), 3, "`*` is one label");
    }
}
