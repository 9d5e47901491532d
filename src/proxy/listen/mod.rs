//! Listeners and client connections of one worker.
//!
//! Each worker accepts from its own socket of a listener's group. Limits that hold over all workers (connections in total and per
//! client) are counted in [`ListenerCounts`]; everything else belongs to the worker.

mod capture;
pub(crate) mod connection;
pub(crate) mod followed;
pub(crate) mod frontend;
pub mod listener;
mod load_reports;
mod mesh;
mod postgres;
pub mod quic;
pub(crate) mod refusal;
mod sni;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use bellwether_core::limit::ClientLimit;
use bellwether_core::shed::OverloadLevel;
use parking_lot::Mutex;

use bellwether_net::address::network_of;
use bellwether_net::tcp::descriptor_limit;
use bellwether_snapshot::Listener;

/// Open connections of all listeners, which share the descriptors of the process.
static ALL_CONNECTIONS: AtomicU32 = AtomicU32::new(0);

/// Counts of one listener over all workers.
#[derive(Debug, Default)]
pub struct ListenerCounts {
    connections: AtomicU32,
    clients: Mutex<HashMap<IpAddr, u32>>,
    /// Times and counts of log lines about refused connections.
    refusals: refusal::RefusalLog,
    has_advertised: AtomicBool,
    load: load_reports::ListenerLoad,
}

/// Place of a connection under its listener's limits; dropping it gives the place back.
#[derive(Debug)]
pub(crate) struct ConnectionPlace {
    shared: Arc<ListenerCounts>,
    client: Option<IpAddr>,
}

impl ListenerCounts {
    /// Number of open connections.
    pub fn connections(&self) -> u32 {
        self.connections.load(Ordering::Relaxed)
    }

    /// True if a response has advertised HTTP/3.
    pub fn has_advertised(&self) -> bool {
        self.has_advertised.load(Ordering::Relaxed)
    }

    /// Ask [`Self::has_advertised`] first, so that the workers do not take the cache line from each other.
    pub(crate) fn record_advertisement(&self) {
        self.has_advertised.store(true, Ordering::Relaxed);
    }

    /// Number of connections of this client, as far as they are counted.
    pub(crate) fn of_client(&self, client: IpAddr) -> u32 {
        self.clients.lock().get(&network_of(client)).copied().unwrap_or(0)
    }

    /// Number of connections that clients could still open without harm.
    pub(crate) fn free(&self, listener: &Listener, level: OverloadLevel) -> u32 {
        if level >= OverloadLevel::High {
            return 0;
        }
        // A connection with a request needs a second descriptor for its endpoint.
        let affordable = u32::try_from(descriptor_limit() / 2).unwrap_or(u32::MAX);
        let in_listener = (listener.max_connections.unwrap_or(u32::MAX)).saturating_sub(self.connections());
        in_listener.min(affordable.saturating_sub(ALL_CONNECTIONS.load(Ordering::Relaxed)))
    }

    /// Counts a new connection; `None` if `limit` are open.
    pub(crate) fn enter(self: &Arc<Self>, limit: Option<u32>) -> Option<ConnectionPlace> {
        // Ordering: the count itself is exact; nothing else is published through it.
        let before = self.connections.fetch_add(1, Ordering::Relaxed);
        if limit.is_some_and(|limit| before >= limit) {
            self.connections.fetch_sub(1, Ordering::Relaxed);
            return None;
        }
        ALL_CONNECTIONS.fetch_add(1, Ordering::Relaxed);
        Some(ConnectionPlace {
            shared: Arc::clone(self),
            client: None,
        })
    }
}

impl ConnectionPlace {
    /// Connection counts of the listener.
    pub(crate) fn crowd(&self) -> Arc<ListenerCounts> {
        Arc::clone(&self.shared)
    }

    /// Counts the connection for its client; false if the client already has as many as `limit` allows.
    pub(crate) fn for_client(
        &mut self,
        client: IpAddr,
        limit: ClientLimit,
        free: impl FnOnce(&ListenerCounts) -> u32,
    ) -> bool {
        let client = network_of(client);
        let mut clients = self.shared.clients.lock();
        let count = clients.entry(client).or_insert(0);
        let free = || match *count < ClientLimit::ALWAYS {
            // Spares most connections a system call.
            true => 0,
            false => free(&self.shared),
        };
        if limit.most(free).is_some_and(|most| *count >= most) {
            return false;
        }
        *count += 1;
        self.client = Some(client);
        true
    }
}

impl Drop for ConnectionPlace {
    fn drop(&mut self) {
        self.shared.connections.fetch_sub(1, Ordering::Relaxed);
        ALL_CONNECTIONS.fetch_sub(1, Ordering::Relaxed);
        let Some(client) = self.client else { return };
        let mut clients = self.shared.clients.lock();
        if let Some(count) = clients.get_mut(&client) {
            *count -= 1;
            if *count == 0 {
                clients.remove(&client);
            }
        }
    }
}
