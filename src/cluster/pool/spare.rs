//! Spare HTTP/2 connections, for uploads that would wait behind those that the endpoint does not read.
//!
//! Healthy uploads fill a window too, and endpoints limit their connections. So a spare one is opened only when the window has
//! stopped moving, and used only when the endpoint has answered on it. Without one a request waits as it would have.

use std::rc::Rc;
use std::time::Duration;

use bellwether_net::PeerInfo;

use super::{OpeningTurn, Pool, PooledConnection, SharedConnection};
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
        // Under a limit, the spare connection could be the one that another worker lacks.
        while cluster.settings.max_connections.is_none()
            && self.shared.borrow().len() < MOST
            && wheel.now() >= self.next_spare.get()
            && let Some(PooledConnection::Http2(best, _)) = self.share()
            && let Some(since) = best.blocked_since(wheel.now())
        {
            let stalled = since.plus(STALL);
            if wheel.now() < stalled {
                tokio::select! {
                    biased;
                    () = best.window_grown() => return,
                    () = wheel.sleep_until(stalled) => {}
                }
            } else if self.connecting.get() {
                self.connected.notified().await;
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
        let Ok(PooledConnection::Http2(mut connection, _)) = self.open(cluster, endpoint, client).await
        else {
            return false;
        };
        // Kept from other requests until it works: an endpoint at its limit may accept a connection only to close it.
        let spare = self.shared.borrow_mut().pop().map(|entry| SharedConnection {
            is_spare: true,
            ..entry
        });
        let _turn = OpeningTurn::take(self);
        connection.settled().await;
        let works = connection.has_room();
        self.shared.borrow_mut().extend(spare.filter(|_| works));
        works
    }
}
