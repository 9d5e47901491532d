//! What the pools of all workers have in common, and the wait under `max_connections_per_endpoint`.
//!
//! Requests wait for that limit in the queue of the cluster, which gives out as many places at an endpoint as its connections can
//! carry. So a request with a place finds a connection, unless that is still opening or closing, or speaks another protocol.
//! Then it waits here. Only the first request looks, whenever something has become free. So nothing is handed over, and a request
//! that is cancelled takes nothing with it.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use bellwether_core::Moment;
use bellwether_core::written::Key;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use super::{
    Freshness, IdleList, Multiplexed, OpenConnection, Opening, Pool, PoolKey, PooledConnection, Retention,
    SWEEP, Sharing, exclusive, multiplexed,
};
use crate::{Cluster, Endpoint, EndpointState};

/// Requests that wait for something, in the order of their arrival.
///
/// Ordering: SeqCst. A request counts itself and then looks; whoever frees something does so and then reads the count. So one of
/// the two sees the other.
#[derive(Debug, Default)]
pub(super) struct Queue {
    len: AtomicUsize,
    /// Held by the first request; tokio's mutex is fair.
    front: tokio::sync::Mutex<()>,
    changed: Notify,
}

impl Queue {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len.load(Ordering::SeqCst)
    }

    /// Lets the first request look again.
    #[inline]
    pub(super) fn wake(&self) {
        if self.len() > 0 {
            self.changed.notify_one();
        }
    }

    /// Waits until the earlier requests have left and `find` succeeds.
    pub(super) async fn wait_for<T>(&self, mut find: impl FnMut() -> Option<T>) -> T {
        self.len.fetch_add(1, Ordering::SeqCst);
        let _counted = Queued(self);
        let _front = self.front.lock().await;
        loop {
            if let Some(found) = find() {
                return found;
            }
            self.changed.notified().await;
        }
    }
}

struct Queued<'a>(&'a Queue);

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.0.len.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Login, if the pool is private, and key.
type SharedKey = (Option<u64>, PoolKey);

/// Shared pools of an endpoint. The workers own them, so their connections close when no worker knows them any more.
pub(super) type SharedPools = Mutex<BTreeMap<SharedKey, Weak<SharedPool>>>;

/// What the pools with one key have in common.
#[derive(Debug)]
pub(super) struct SharedPool {
    /// One for each worker. Under a limit there is one for all, because its connections go to the requests in their order.
    idle: RwLock<Vec<Arc<IdleList>>>,
    pub(super) multiplexed: Arc<Mutex<Vec<Multiplexed>>>,
    pub(super) opening: Arc<Opening>,
    pub(super) retention: Mutex<Retention>,
    key: SharedKey,
    endpoint: Arc<EndpointState>,
}

impl SharedPool {
    pub(super) fn join(
        endpoint: &Arc<EndpointState>,
        login: Option<u64>,
        key: PoolKey,
        retention: Retention,
    ) -> Arc<Self> {
        let key = (login, key);
        let mut pools = endpoint.connections.pools.lock();
        let known = pools.entry(key).or_default();
        known.upgrade().unwrap_or_else(|| {
            let pool = Arc::new(Self {
                idle: RwLock::default(),
                multiplexed: Arc::default(),
                opening: Arc::default(),
                retention: Mutex::new(retention),
                key,
                endpoint: Arc::clone(endpoint),
            });
            *known = Arc::downgrade(&pool);
            pool
        })
    }

    /// Returns the list for a further worker's idle connections.
    pub(super) fn add_worker(&self) -> Arc<IdleList> {
        let mut lists = self.idle.write();
        if let (Some(common), Sharing::All) = (lists.first(), self.key.1.sharing) {
            return Arc::clone(common);
        }
        let own = Arc::default();
        lists.push(Arc::clone(&own));
        own
    }

    pub(super) fn remove_worker(&self, own: &Arc<IdleList>) {
        if self.key.1.sharing == Sharing::Http1 {
            self.idle.write().retain(|list| !Arc::ptr_eq(list, own));
        }
    }

    /// The list that can best spare a connection; none if all are empty.
    pub(super) fn longest_idle(&self) -> Option<Arc<IdleList>> {
        let lists = self.idle.read();
        lists
            .iter()
            .filter(|list| list.len() > 0)
            .max_by_key(|list| list.len())
            .cloned()
    }

    /// True if only one client can use it, and no login would end with its connections.
    pub(super) const fn is_for_one_address(&self) -> bool {
        self.key.0.is_none() && self.key.1.client.is_some()
    }

    fn close_one_idle(&self) -> bool {
        let ever = Moment::from_nanos(u64::MAX);
        let close_one = |list: &Arc<IdleList>| list.with(|idle| exclusive::close_idle(idle, 1, ever)) > 0;
        self.idle.read().iter().any(close_one)
            || multiplexed::close_idle(&mut self.multiplexed.lock(), 1, ever) > 0
    }
}

impl Drop for SharedPool {
    fn drop(&mut self) {
        let mut pools = self.endpoint.connections.pools.lock();
        // Another worker may have made a successor already.
        if pools.get(&self.key).is_some_and(|pool| pool.strong_count() == 0) {
            pools.remove(&self.key);
        }
    }
}

/// Closes an idle connection to an endpoint in one of the pools that `may_close` allows. False if there is none.
pub(super) fn close_one_idle(endpoint: &EndpointState, may_close: impl Fn(&SharedPool) -> bool) -> bool {
    // Collected, because dropping a pool takes this lock.
    let pools: Vec<_> = (endpoint.connections.pools.lock().values())
        .filter_map(Weak::upgrade)
        .collect();
    pools.iter().any(|pool| may_close(pool) && pool.close_one_idle())
}

/// What lets a request go on.
pub(super) enum Room {
    Reuse(PooledConnection),
    Open(OpenConnection),
}

impl Pool {
    /// Counts a new connection, unless the limit is reached or other requests wait.
    pub(super) fn try_reserve(&self, cluster: &Cluster) -> Option<OpenConnection> {
        if self.sharing == Sharing::All && self.endpoint.connections.queue.len() > 0 {
            return None;
        }
        self.reserve(cluster)
    }

    fn reserve(&self, cluster: &Cluster) -> Option<OpenConnection> {
        OpenConnection::open(&self.endpoint, cluster, self.owner.worker)
    }

    /// Waits for a free connection, or for the right to open one. None after a short wait, and at once if the connections carry
    /// fewer exchanges than were expected: then the request has to go back to the queue.
    pub(super) async fn room(self: &Rc<Self>, cluster: &Cluster, freshness: Freshness) -> Option<Room> {
        if let Some(guard) = self.try_reserve(cluster) {
            return Some(Room::Open(guard));
        }
        let is_overbooked = || {
            let capacity = cluster.connection_capacity(&self.endpoint);
            capacity.is_some_and(|capacity| self.endpoint.places.in_flight() > capacity)
        };
        let look = || match self.find_room(cluster, freshness) {
            None if !is_overbooked() => None,
            room => Some(room),
        };
        tokio::select! {
            biased;
            room = self.endpoint.connections.queue.wait_for(look) => room,
            () = self.give_up(cluster) => None,
        }
    }

    /// Completes after the short wait. The default lasts while the only usable endpoint pauses: its silent connections may have room.
    async fn give_up(&self, cluster: &Cluster) {
        let wheel = &self.owner.tools.wheel;
        let mut deadline = wheel.now().plus(cluster.settings.short_wait());
        if cluster.settings.written.has(Key::QueueTimeout) {
            return wheel.sleep_until(deadline).await;
        }
        let is_other = |other: &Endpoint| other.is_usable() && other.state.id != self.endpoint.id;
        loop {
            let now = wheel.now();
            if self
                .multiplexed
                .with(|list| list.iter().any(|entry| entry.connection.is_silent()))
                && !cluster.endpoints.iter().any(is_other)
            {
                deadline = deadline.max(now.plus(3 * SWEEP));
            }
            if now >= deadline {
                return;
            }
            wheel.sleep_until(deadline.min(now.plus(SWEEP))).await;
        }
    }

    fn find_room(self: &Rc<Self>, cluster: &Cluster, freshness: Freshness) -> Option<Room> {
        let open = || {
            self.reserve(cluster)
                .or_else(|| self.replace_idle(cluster, freshness))
                .map(Room::Open)
        };
        match freshness {
            Freshness::Any => self.take(0).map(Room::Reuse).or_else(open),
            // A connection that carries streams is not stale, and they may never end.
            Freshness::Fresh => open().or_else(|| self.take_stream().map(Room::Reuse)),
        }
    }

    /// Takes the place of an idle connection that the request cannot use: one of another protocol or client, logins last.
    fn replace_idle(&self, cluster: &Cluster, freshness: Freshness) -> Option<OpenConnection> {
        let usable = (freshness == Freshness::Any).then_some(self.shared.key);
        let has_closed = close_one_idle(&self.endpoint, |pool| Some(pool.key) != usable);
        has_closed.then(|| self.reserve(cluster))?
    }
}
