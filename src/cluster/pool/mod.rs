//! Pools of connections to endpoints.
//!
//! A worker takes one of its own idle HTTP/1.1 connections, or else one of another worker, and only then connects. HTTP/2
//! connections stay with their worker. Under a written connection limit the workers have all of them in common (`Sharing`).
//! A connection never leaves the pools with its `PoolKey` and its login.
//!
//! Idle connections have no task of their own: the reactor notices when a peer closes, and checkout asks it.
//!
//! Invariant: every connection is counted at its endpoint exactly as long as it exists, by a guard.

mod checkout;
mod clients;
mod count;
mod exclusive;
mod limit;
mod multiplexed;
mod spare;
mod surplus;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bellwether_core::Moment;
use bellwether_core::shed::IDLE_ENOUGH;

use self::checkout::Opening;
pub use self::clients::ClientConnection;
pub(super) use self::count::EndpointConnections;
use self::count::OpenConnection;
use self::exclusive::IdleList;
pub(super) use self::exclusive::PoolTicket;
use self::limit::SharedPool;
use self::multiplexed::Multiplexed;
pub(super) use self::multiplexed::StreamLease;
use super::connect::{self, ConnectError, Speaks};
use super::{Cluster, ClusterSettings, Endpoint, EndpointState};
use bellwether_net::{Io, PeerInfo};
use bellwether_telemetry::{CloseReason, ConnectResult, ConnectionState, WorkerId};
use bellwether_wire::{Toolbox, http1, http2};

const SWEEP: Duration = Duration::from_millis(250);

/// All pools of one worker.
#[derive(Debug, Clone)]
pub struct Pools {
    inner: Rc<PoolsState>,
}

/// Pools of one client, for connections that carry its login. Dropping them closes their connections.
#[derive(Debug)]
pub struct PrivatePools(Pools);

impl std::ops::Deref for PrivatePools {
    type Target = Pools;

    fn deref(&self) -> &Pools {
        &self.0
    }
}

impl Drop for PrivatePools {
    fn drop(&mut self) {
        self.0.retain(|_, _| false);
    }
}

#[derive(Debug)]
struct PoolsState {
    /// A tree, because comparing a few numbers is much cheaper than a hash that resists chosen keys.
    pools: RefCell<BTreeMap<PoolKey, Rc<Pool>>>,
    /// The number of open connections of each client that has pools of its own.
    clients: RefCell<BTreeMap<ClientKey, usize>>,
    tools: Toolbox,
    worker: WorkerId,
    sweeping: Cell<bool>,
    /// A unique number for the pools of one client, see [`PrivatePools`].
    login: Option<u64>,
}

/// Key of a pool: the endpoint, and the way in which connections to it are made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PoolKey {
    /// Source and destination of the client's connection, where the PROXY protocol announces them: the endpoint applies them to
    /// every request on the connection. An application behind a sidecar does the same with the address that the connection is from.
    /// It comes first, so that the pools of one client are neighbours.
    client: Option<ClientKey>,
    endpoint: u64,
    transport: u64,
    speaks: Speaks,
    sharing: Sharing,
}

type ClientKey = (SocketAddr, SocketAddr);

/// What an endpoint learns about a client from its connection.
fn client_key(cluster: &Cluster, peer: &PeerInfo) -> Option<ClientKey> {
    if cluster.settings.proxy_protocol.is_some() {
        return Some((peer.client()?, peer.destination()?));
    }
    // The application does not see the caller's port, so all connections of one caller share a pool.
    Some((SocketAddr::new(peer.peer.ip()?.ip(), 0), peer.local.ip()?))
}

/// Connections that the workers have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Sharing {
    /// Each has a list of idle ones, from which the others may take.
    Http1,
    /// Under `max_connections_per_endpoint`.
    All,
}

impl Sharing {
    fn of(settings: &ClusterSettings) -> Self {
        match settings.max_connections {
            Some(_) => Self::All,
            None => Self::Http1,
        }
    }
}

/// Connections of one endpoint that one worker can use.
#[derive(Debug)]
pub(crate) struct Pool {
    speaks: Speaks,
    sharing: Sharing,
    /// True if nobody has asked for HTTP/2 or for few connections, so that its requests meet on one only where they must.
    spreads: bool,
    endpoint: Arc<EndpointState>,
    idle: Arc<IdleList>,
    multiplexed: List<Multiplexed>,
    opening: Arc<Opening>,
    shared: Arc<SharedPool>,
    retention: Cell<Retention>,
    /// Time before which no spare connection is opened.
    next_spare: Cell<Moment>,
    /// True while a task closes surplus connections.
    trimming: Cell<bool>,
    owner: Rc<PoolsState>,
}

/// Settings by which connections are kept, as the latest request had them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Retention {
    max_connections: Option<u32>,
    max_idle: usize,
    idle_timeout: Option<Duration>,
    max_requests: Option<u32>,
}

/// Connections of one worker, or of all.
#[derive(Debug)]
enum List<T> {
    Own(RefCell<Vec<T>>),
    Shared(Arc<parking_lot::Mutex<Vec<T>>>),
}

impl<T> List<T> {
    fn new(shared: Option<&Arc<parking_lot::Mutex<Vec<T>>>>) -> Self {
        shared
            .cloned()
            .map_or_else(|| Self::Own(RefCell::default()), Self::Shared)
    }

    #[inline]
    fn with<R>(&self, change: impl FnOnce(&mut Vec<T>) -> R) -> R {
        match self {
            Self::Own(list) => change(&mut list.borrow_mut()),
            Self::Shared(list) => change(&mut list.lock()),
        }
    }

    #[inline]
    fn len(&self) -> usize {
        self.with(|list| list.len())
    }
}

/// A connection in use.
#[derive(Debug)]
pub(super) enum PooledConnection {
    Http1(Box<http1::client::Http1Connection>, PoolTicket),
    Http2(http2::client::Http2Connection, StreamLease),
}

/// Counts a connection that is not shared or reused, for as long as it exists.
#[derive(Debug)]
pub struct Held(OpenConnection);

impl Held {
    /// For a connection that any worker may close.
    #[must_use]
    pub const fn for_all_workers(mut self) -> Self {
        self.0.worker = WorkerId::CONTROL;
        self
    }

    /// Ends the count of a connection that was closed after all of its bytes.
    pub fn finish(mut self) {
        self.0.reason = CloseReason::Goaway;
    }

    /// Ends the count of a connection that was cancelled.
    pub fn abort(mut self) {
        self.0.reason = CloseReason::Aborted;
    }
}

/// Requirement of a request on its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    /// Any usable connection.
    Any,
    /// A new connection, after an idle one turned out to be stale.
    Fresh,
}

impl Pools {
    /// Creates the pools of one worker, without connections.
    pub fn new(tools: Toolbox, worker: WorkerId) -> Self {
        Self::empty(tools, worker, None)
    }

    /// Creates pools on the same worker that share no connection with these.
    pub fn private(&self) -> PrivatePools {
        static LOGINS: AtomicU64 = AtomicU64::new(0);
        let login = LOGINS.fetch_add(1, Ordering::Relaxed);
        PrivatePools(Self::empty(
            self.inner.tools.clone(),
            self.inner.worker,
            Some(login),
        ))
    }

    pub(super) fn is_private(&self) -> bool {
        self.inner.login.is_some()
    }

    fn empty(tools: Toolbox, worker: WorkerId, login: Option<u64>) -> Self {
        let inner = PoolsState {
            pools: RefCell::default(),
            clients: RefCell::default(),
            tools,
            worker,
            sweeping: Cell::new(false),
            login,
        };
        Self {
            inner: Rc::new(inner),
        }
    }

    pub(super) fn now(&self) -> Moment {
        self.inner.tools.wheel.recent()
    }

    /// Returns the pool of an endpoint, with the settings of the present snapshot.
    pub(super) fn of(
        &self,
        cluster: &Cluster,
        endpoint: &Endpoint,
        client: Option<&PeerInfo>,
        speaks: Speaks,
    ) -> Rc<Pool> {
        let key = PoolKey {
            endpoint: endpoint.state.id,
            transport: cluster.transport,
            client: client.and_then(|peer| client_key(cluster, peer)),
            speaks,
            sharing: Sharing::of(&cluster.settings),
        };
        let retention = Retention {
            max_connections: cluster.settings.max_connections,
            max_idle: cluster.settings.max_idle,
            idle_timeout: cluster.settings.idle_timeout,
            max_requests: cluster.settings.max_requests,
        };
        let mut pools = self.inner.pools.borrow_mut();
        // A lookup is cheaper than an entry, which moves the key.
        let pool = pools.get(&key).cloned().unwrap_or_else(|| {
            let pool = Rc::new(Pool::new(key, retention, cluster, &endpoint.state, &self.inner));
            pools.insert(key, Rc::clone(&pool));
            self.inner.sweep_soon();
            pool
        });
        if pool.retention.get() != retention {
            pool.retention.set(retention);
            *pool.shared.retention.lock() = retention;
        }
        pool
    }

    /// Opens a connection for a single use, whose bytes are only passed through. At the connection limit it replaces an idle one,
    /// or fails at once: the wait for a place is in the queue of the cluster.
    ///
    /// # Errors
    /// The reason why no connection could be opened.
    pub async fn dedicated(
        &self,
        cluster: &Cluster,
        index: usize,
        client: Option<&PeerInfo>,
    ) -> Result<(Io, Held), ConnectError> {
        let (endpoint, worker) = (&cluster.endpoints[index], self.inner.worker);
        let wheel = &self.inner.tools.wheel;
        let open = || OpenConnection::open(&endpoint.state, cluster, worker);
        let in_place_of_idle = || limit::close_one_idle(&endpoint.state, |_| true).then(open)?;
        let mut guard = open().or_else(in_place_of_idle).ok_or(ConnectError::Limit)?;
        let started = wheel.now();
        let opened = connect::open_unnamed(cluster, endpoint, client, wheel, worker).await;
        let result = opened
            .as_ref()
            .map_or_else(ConnectError::result, |_| ConnectResult::Ok);
        cluster
            .metrics
            .connect_ended(worker, result, wheel.now().since(started));
        let io = opened?;
        guard.moved(ConnectionState::Active);
        Ok((io, Held(guard)))
    }

    /// Closes idle connections to all endpoints for which `known` is false; it gets the endpoint's id and the transport.
    pub fn retain(&self, mut known: impl FnMut(u64, u64) -> bool) {
        self.inner
            .pools
            .borrow_mut()
            .retain(|key, _| known(key.endpoint, key.transport));
    }

    /// Closes up to `count` connections that have not been used for a moment, to free their descriptors. Returns their number.
    pub fn close_idle(&self, count: usize) -> usize {
        let now = self.inner.tools.wheel.now();
        let mut closed = 0;
        for pool in self.inner.pools.borrow().values() {
            closed += pool.close_idle(count - closed, now.minus(IDLE_ENOUGH));
        }
        closed
    }

    /// Number of idle and shared connections, for inspection.
    #[cfg(test)]
    pub(crate) fn connections(&self) -> usize {
        self.inner
            .pools
            .borrow()
            .values()
            .map(|pool| pool.connections())
            .sum()
    }
}

impl Pool {
    #[cold]
    fn new(
        key: PoolKey,
        retention: Retention,
        cluster: &Cluster,
        endpoint: &Arc<EndpointState>,
        owner: &Rc<PoolsState>,
    ) -> Self {
        let shared = SharedPool::join(endpoint, owner.login, key, retention);
        *shared.retention.lock() = retention;
        let limited = (key.sharing == Sharing::All).then_some(&shared);
        Self {
            speaks: key.speaks,
            sharing: key.sharing,
            spreads: cluster.negotiates() && key.speaks == Speaks::Preferred && limited.is_none(),
            endpoint: Arc::clone(endpoint),
            idle: shared.add_worker(),
            multiplexed: List::new(limited.map(|shared| &shared.multiplexed)),
            opening: limited.map_or_else(Arc::default, |shared| Arc::clone(&shared.opening)),
            shared,
            retention: Cell::new(retention),
            next_spare: Cell::default(),
            trimming: Cell::new(false),
            owner: Rc::clone(owner),
        }
    }

    fn connections(&self) -> usize {
        self.idle.len() + self.multiplexed.len()
    }

    /// Closes up to `count` connections that have not been used after `used`. Returns their number.
    fn close_idle(&self, count: usize, used: Moment) -> usize {
        let closed = self.idle.with(|list| exclusive::close_idle(list, count, used));
        closed
            + self
                .multiplexed
                .with(|list| multiplexed::close_idle(list, count - closed, used))
    }

    /// Closes connections that have been idle too long; returns whether any are left.
    fn sweep(self: &Rc<Self>, now: Moment) -> bool {
        // This worker may have had no request since a reload.
        self.retention.set(*self.shared.retention.lock());
        // A reload has set a limit, and the requests that wait cannot reach the connections from before.
        if self.sharing != Sharing::All && self.endpoint.connections.queue.len() > 0 {
            self.close_idle(usize::MAX, now);
        }
        self.sweep_idle(now);
        self.sweep_multiplexed(now);
        self.trim_soon();
        // An HTTP/2 peer may have raised its limit of streams, which nothing reports.
        self.endpoint.connections.queue.wake();
        self.connections() > 0
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.shared.remove_worker(&self.idle);
    }
}

impl PoolsState {
    /// Starts the sweep unless it is running.
    fn sweep_soon(self: &Rc<Self>) {
        if !self.sweeping.replace(true) {
            tokio::task::spawn_local(Rc::clone(self).sweep_until_empty());
        }
    }

    /// Closes idle connections at intervals, as long as there are pools.
    async fn sweep_until_empty(self: Rc<Self>) {
        let wheel = &self.tools.wheel;
        while self.sweeping.get() {
            wheel.sleep_until(wheel.now().plus(SWEEP)).await;
            let now = wheel.now();
            let mut pools = self.pools.borrow_mut();
            // An empty pool without users is removed.
            pools.retain(|_, pool| pool.sweep(now) || Rc::strong_count(pool) > 1);
            self.sweeping.set(!pools.is_empty());
        }
    }
}

#[cfg(test)]
mod tests;
