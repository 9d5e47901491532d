//! Finding or opening a connection for a request.
//!
//! A request that finds none waits for its own connection to open or for another one to come back, whichever is first: an endpoint
//! that is slow to accept must not fail a request while its other connections fall idle. A connection that no request needs any
//! more is kept for the next one.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use bellwether_net::PeerInfo;
use bellwether_telemetry::{ConnectResult, ConnectionState};
use tokio::sync::{Mutex, MutexGuard, oneshot};

use super::limit::{Queue, Room};
use super::{Freshness, OpenConnection, Pool, PoolTicket, PooledConnection, Sharing};
use crate::accept_queue::{time_left, with_time_left};
use crate::connect::{self, ConnectError, Opened, Speaks};
use crate::settings::Protocol;
use crate::{Cluster, Endpoint};

/// What the requests that open connections for one pool know of each other. Ordering: Relaxed; lone values.
#[derive(Debug, Default)]
pub(super) struct Opening {
    /// Right to open a connection that may turn out to be HTTP/2. Several requests at once need one, not several.
    pub(super) turn: Mutex<()>,
    /// True if the endpoint chose HTTP/1.1 the last time: then requests do not wait for one another's handshake.
    chose_http1: AtomicBool,
    /// Number of connections that could not be opened; wraps.
    failures: AtomicU32,
    /// Has a clone for each connection that is being opened for one request, also if that has taken another.
    pub(super) under_way: Arc<()>,
    /// Requests that would take a connection that comes back before their own is open.
    pub(super) racing: Queue,
}

impl Pool {
    /// Returns an open connection that can take an exchange now, and for which no other request waits.
    pub(crate) fn reuse(self: &Rc<Self>) -> Option<PooledConnection> {
        if self.sharing != Sharing::All {
            return self.take(0);
        }
        match self.endpoint.connections.queue.len() {
            // A request of this pool waits for a stream.
            1.. if self.opening.turn.try_lock().is_err() => None,
            ahead => self.take(ahead),
        }
    }

    /// The same for a request that has so many others `ahead` of it.
    #[inline]
    pub(super) fn take(self: &Rc<Self>, ahead: usize) -> Option<PooledConnection> {
        if self.multiplexed.len() > 0
            && let Some(stream) = self.take_stream()
        {
            return Some(stream);
        }
        self.take_idle(ahead)
    }

    /// Returns a connection for one exchange: an idle one, a multiplexed one with room, or a new one.
    pub(crate) async fn checkout(
        self: &Rc<Self>,
        cluster: &Arc<Cluster>,
        index: usize,
        freshness: Freshness,
        client: Option<&Rc<PeerInfo>>,
    ) -> Result<PooledConnection, ConnectError> {
        let mut _turn = None;
        if freshness == Freshness::Any {
            if let Some(lease) = self.reuse() {
                return Ok(lease);
            }
            if self.expects_to_share(cluster) {
                _turn = self.opening_turn(cluster).await;
                if let Some(lease) = self.take(self.endpoint.connections.queue.len()) {
                    return Ok(lease);
                }
            }
        }
        match self.room(cluster, freshness).await.ok_or(ConnectError::Limit)? {
            Room::Reuse(lease) => Ok(lease),
            Room::Open(mut guard) if self.expects_to_share(cluster) => {
                if self.sharing == Sharing::All {
                    guard.expect_streams();
                }
                self.open(
                    guard,
                    cluster,
                    &cluster.endpoints[index],
                    client.map(|client| &**client),
                )
                .await
            }
            Room::Open(guard) => {
                self.open_or_returned(guard, cluster, index, freshness, client)
                    .await
            }
        }
    }

    /// Waits for the handshakes of earlier requests. None if they have shown that each request should open its own connection.
    async fn opening_turn(&self, cluster: &Cluster) -> Option<MutexGuard<'_, ()>> {
        let failures = || self.opening.failures.load(Ordering::Relaxed);
        let before = failures();
        let turn = self.opening.turn.lock().await;
        // After a failure, waiting for one another in turn would take the sum of all timeouts.
        (failures() == before && self.expects_to_share(cluster)).then_some(turn)
    }

    /// Returns a connection for this request alone: a new one, or one that comes back before the new one is open.
    async fn open_or_returned(
        self: &Rc<Self>,
        guard: OpenConnection,
        cluster: &Arc<Cluster>,
        index: usize,
        freshness: Freshness,
        client: Option<&Rc<PeerInfo>>,
    ) -> Result<PooledConnection, ConnectError> {
        let (mut done, opened) = oneshot::channel();
        let (pool, cluster, client) = (Rc::clone(self), Arc::clone(cluster), client.cloned());
        let under_way = Arc::clone(&self.opening.under_way);
        let opening = async move {
            let _under_way = under_way;
            let wheel = &pool.owner.tools.wheel;
            let unwanted = async {
                done.closed().await;
                // Long enough to become a spare connection, but not for a place in a full accept queue.
                wheel
                    .sleep_until(wheel.now().plus(cluster.settings.connect_timeout))
                    .await;
            };
            let opened = tokio::select! {
                biased;
                opened = pool.open(guard, &cluster, &cluster.endpoints[index], client.as_deref()) => opened,
                () = unwanted => return,
            };
            if let Err(Ok(PooledConnection::Http1(connection, ticket))) = done.send(opened) {
                ticket.finish(Some(connection));
            }
        };
        tokio::task::spawn_local(with_time_left(time_left(), opening));
        tokio::select! {
            biased;
            opened = opened => {
                opened.unwrap_or_else(|_gone| Err(ConnectError::Failed(io::Error::other("the worker is ending"))))
            }
            lease = self.opening.racing.wait_for(|| self.take(0)), if freshness == Freshness::Any => Ok(lease),
        }
    }

    async fn open(
        self: &Rc<Self>,
        mut guard: OpenConnection,
        cluster: &Cluster,
        endpoint: &Endpoint,
        client: Option<&PeerInfo>,
    ) -> Result<PooledConnection, ConnectError> {
        let was_offered_http2 = self.expects_http2(cluster);
        Ok(match self.connect(&mut guard, cluster, endpoint, client).await? {
            Opened::Http1(connection) => {
                if was_offered_http2 {
                    guard.set_streams(1);
                }
                if self.shared.is_for_one_address() {
                    self.trim_soon();
                }
                PooledConnection::Http1(connection, PoolTicket::new(self, guard))
            }
            Opened::Http2(connection) => {
                if self.sharing == Sharing::All {
                    // Requests beyond the peer's number of streams belong into the queue.
                    let wheel = &self.owner.tools.wheel;
                    tokio::select! {
                        biased;
                        () = connection.settled() => {}
                        () = wheel.sleep_until(wheel.now().plus(cluster.settings.connect_timeout)) => {}
                    }
                }
                let entry = self.multiplex(connection, guard, cluster);
                let lease = entry.lease();
                self.add_multiplexed(entry);
                lease
            }
        })
    }

    /// Opens the connection that `guard` counts, and records the result.
    pub(super) async fn connect(
        &self,
        guard: &mut OpenConnection,
        cluster: &Cluster,
        endpoint: &Endpoint,
        client: Option<&PeerInfo>,
    ) -> Result<Opened, ConnectError> {
        let worker = self.owner.worker;
        let wheel = &self.owner.tools.wheel;
        let started = wheel.now();
        guard.await_answer(started);
        let opened = connect::open(cluster, endpoint, client, self.speaks, &self.owner.tools, worker).await;
        let result = opened
            .as_ref()
            .map_or_else(ConnectError::result, |_| ConnectResult::Ok);
        cluster
            .metrics
            .connect_ended(worker, result, wheel.now().since(started));
        let (opened, trust, local_port) =
            opened.inspect_err(|_| _ = self.opening.failures.fetch_add(1, Ordering::Relaxed))?;
        guard.trust = trust;
        guard.local_port = local_port;
        guard.moved(ConnectionState::Active);
        self.opening
            .chose_http1
            .store(matches!(opened, Opened::Http1(_)), Ordering::Relaxed);
        Ok(opened)
    }

    fn expects_to_share(&self, cluster: &Cluster) -> bool {
        self.expects_http2(cluster) && !self.keeps_apart()
    }

    fn expects_http2(&self, cluster: &Cluster) -> bool {
        let is_offered = match (self.speaks, cluster.settings.protocol) {
            (Speaks::Http1, _) | (_, Protocol::Http1) => false,
            (Speaks::Http2, _) | (Speaks::Preferred, Protocol::Http2) => true,
            (Speaks::Preferred, Protocol::Auto) => cluster.tls.is_some(),
        };
        is_offered && !self.opening.chose_http1.load(Ordering::Relaxed)
    }
}
