//! The addresses of the host names in egress policies, as the sidecar's own resolver gives them.
//!
//! Large providers answer each query with other addresses, so the recent ones are all kept. A name is looked up again when a call
//! does not match them, and the last answer stays in use while DNS fails.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bellwether_net::lru::Lru;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

/// Number of names that are remembered. A wildcard lets the application choose any number of them.
const MAX_NAMES: usize = 1024;
const MAX_ADDRESSES: usize = 64;
/// For how long an address counts as the name's after the last answer that had it.
const KEPT: Duration = Duration::from_secs(300);
/// Shortest time between two lookups of a name.
const PAUSE: Duration = Duration::from_secs(1);
/// Longest wait of a call for a lookup.
const PATIENCE: Duration = Duration::from_secs(5);

/// The system's resolver blocks a thread for each lookup, also after its caller has given up.
static LOOKUPS: Semaphore = Semaphore::const_new(8);

#[derive(Debug, Default)]
pub(super) struct HostAddresses(Lru<Box<str>, Arc<Host>, MAX_NAMES>);

#[derive(Debug, Default)]
struct Host {
    /// Each with the time of its last answer, the newest first.
    addresses: Mutex<Vec<(IpAddr, Instant)>>,
    /// The end of the last lookup. It stays locked during a lookup, so that calls share one.
    looked_up: tokio::sync::Mutex<Option<Instant>>,
}

impl HostAddresses {
    /// The addresses of a name, the newest first. They are current unless `wanted` is among them.
    pub(super) async fn of(&self, name: &str, wanted: IpAddr) -> Vec<IpAddr> {
        let host = self.0.get_or_insert_with(name.into(), |_| Arc::default());
        let is_known = |&(address, at): &(IpAddr, Instant)| address == wanted && at.elapsed() < KEPT;
        if !host.addresses.lock().iter().any(is_known) {
            drop(timeout(PATIENCE, host.look_up(name)).await);
        }
        let addresses = host.addresses.lock();
        addresses.iter().map(|(address, _)| *address).collect()
    }
}

impl Host {
    async fn look_up(&self, name: &str) {
        let mut looked_up = self.looked_up.lock().await;
        if looked_up.is_some_and(|at| at.elapsed() < PAUSE) {
            return;
        }
        let permit = LOOKUPS.acquire().await;
        let query = (name.to_owned(), 0);
        let found = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            std::net::ToSocketAddrs::to_socket_addrs(&query)
        });
        let found = found.await;
        let now = *looked_up.insert(Instant::now());
        if let Ok(Ok(found)) = found {
            let mut current = Vec::from_iter(found.map(|address| (address.ip().to_canonical(), now)));
            let mut addresses = self.addresses.lock();
            addresses.retain(|(old, at)| now - *at < KEPT && current.iter().all(|(new, _)| new != old));
            current.append(&mut addresses);
            current.truncate(MAX_ADDRESSES);
            *addresses = current;
        }
    }
}
