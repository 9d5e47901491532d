//! Ties the pools that only one client can use to that client's own connections.
//!
//! A connection that shows a client's address is of no use to anybody else. At servers such as Apache with `prefork` it occupies a
//! process for as long as it is open, so callers that have left would lock out the new ones.
//!
//! Invariant: when one of a client's connections ends, its pools keep no more idle connections than it still has open, and after
//! the last one they keep none. Each worker counts for itself, because a connection returns to the worker that has used it.

use std::cell::RefCell;
use std::rc::Rc;

use bellwether_net::PeerInfo;

use super::{ClientKey, PoolKey, Pools, PoolsState, Sharing, Speaks, client_key};
use crate::Cluster;

/// A client's connection, as the pools count it. It must be dropped when that connection ends.
#[derive(Debug, Default)]
pub struct ClientConnection(RefCell<Vec<Counted>>);

/// One connection in the count of a client.
#[derive(Debug)]
struct Counted {
    client: ClientKey,
    pools: Rc<PoolsState>,
}

impl ClientConnection {
    /// Notes that this connection sends a request to a cluster whose connections show its client.
    #[inline]
    pub fn uses(&self, pools: &Pools, cluster: &Cluster, peer: &PeerInfo) {
        let Some(client) = client_key(cluster, peer) else {
            return;
        };
        let mut counted = self.0.borrow_mut();
        if counted.iter().all(|known| known.client != client) {
            *pools.inner.clients.borrow_mut().entry(client).or_default() += 1;
            counted.push(Counted {
                client,
                pools: Rc::clone(&pools.inner),
            });
        }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let mut clients = self.pools.clients.borrow_mut();
        let others = clients.remove(&self.client).unwrap_or(1) - 1;
        if others > 0 {
            clients.insert(self.client, others);
        }
        let lowest = PoolKey {
            client: Some(self.client),
            endpoint: 0,
            transport: 0,
            speaks: Speaks::Preferred,
            sharing: Sharing::Http1,
        };
        let highest = PoolKey {
            endpoint: u64::MAX,
            ..lowest
        };
        let mut pools = self.pools.pools.borrow_mut();
        if others == 0 {
            // An exchange that is still running keeps its pool alive, and its connection closes with it.
            pools.extract_if(lowest..highest, |_, _| true).for_each(drop);
            return;
        }
        for (_, pool) in pools.range(lowest..highest) {
            pool.idle.with(|idle| {
                let is_own = |entry: &super::exclusive::Idle| entry.guard.worker == self.pools.worker;
                let surplus = idle
                    .iter()
                    .filter(|entry| is_own(entry))
                    .count()
                    .saturating_sub(others);
                idle.extract_if(.., |entry| is_own(entry))
                    .take(surplus)
                    .for_each(drop);
            });
        }
    }
}
