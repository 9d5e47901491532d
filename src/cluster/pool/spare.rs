//! Spare HTTP/2 connections, for uploads that would wait behind those that the endpoint does not read.
//!
//! Healthy uploads fill a window too, and endpoints limit their connections. So a spare one is opened only when the window has
//! stopped moving, and used only when the endpoint has answered on it. Without one a request waits as it would have.

use std::rc::Rc;
use std::time::Duration;

use bellwether_net::PeerInfo;

use super::{Pool, PooledConnection};
use crate::connect::Opened;
use crate::{Cluster, Endpoint};

/// Time for which a window must stay full.
const STALL: Duration = Duration::from_millis(250);
/// Number of connections up to which a pool opens spare ones.
const MOST: usize = 32;
/// Time limit for opening one, and the pause after a failure.
const OPENING: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_secs(5);
/// Idle timeout of a spare connection, which may hold a place that another worker needs.
pub(super) const IDLE: Duration = Duration::from_secs(1);

impl Pool {
    /// Returns when the best connection of the pool takes content, or nothing can be done about that.
    pub(crate) async fn unblock(
        self: &Rc<Self>,
        cluster: &Cluster,
        endpoint: &Endpoint,
        client: Option<&PeerInfo>,
    ) {
        let wheel = &self.owner.tools.wheel;
        let limit = cluster.settings.max_connections.unwrap_or(u32::MAX);
        let mut turn = None;
        while self.endpoint.connections.open() < limit
            && self.multiplexed.len() < MOST
            && wheel.now() >= self.next_spare.get()
            && let Some(PooledConnection::Http2(best, _)) = self.take_stream()
            && let Some(since) = best.blocked_since(wheel.now())
        {
            let stalled = since.plus(STALL);
            if wheel.now() < stalled {
                turn = None;
                tokio::select! {
                    biased;
                    () = best.window_grown() => return,
                    () = wheel.sleep_until(stalled) => {}
                }
            } else if turn.is_none() {
                // Look again afterwards: an earlier request may have opened one.
                turn = Some(self.opening.turn.lock().await);
            } else {
                tokio::select! {
                    biased;
                    is_open = self.open_spare(cluster, endpoint, client) => if is_open { return },
                    () = wheel.sleep_until(wheel.now().plus(OPENING)) => {}
                }
                self.next_spare.set(wheel.now().plus(PAUSE));
            }
        }
    }

    async fn open_spare(
        self: &Rc<Self>,
        cluster: &Cluster,
        endpoint: &Endpoint,
        client: Option<&PeerInfo>,
    ) -> bool {
        let Some(mut guard) = self.try_reserve(cluster) else {
            return false;
        };
        let Ok(Opened::Http2(connection)) = self.connect(&mut guard, cluster, endpoint, client).await else {
            return false;
        };
        let mut spare = self.multiplex(connection, guard, cluster);
        spare.is_spare = true;
        // Kept from other requests until it works: an endpoint at its limit may accept a connection only to close it.
        spare.connection.settled().await;
        let works = spare.connection.has_room();
        if works {
            self.add_multiplexed(spare);
        }
        works
    }
}
