//! Logins that no transaction waits for: they fill a pool up to its minimum, and replace connections that have reached their lifetime.
//!
//! An idle session makes them, because only sessions have the keys. Its client's next statement waits for one login at most.
//!
//! Such a login counts towards the pool's size from its start. Otherwise the transactions that arrive meanwhile would fill the pool
//! without it. Only the replacement for an old connection may be opened beside a full pool, since the old one stays until then.

use std::sync::Arc;
use std::time::Duration;

use bellwether_postgres::Role;
use tokio::time::timeout;

use super::Place;
use crate::tcp::postgres::caller::SessionCaller;
use crate::tcp::postgres::driver::Driver;
use crate::tcp::postgres::member::Server;

const TIME_LIMIT: Duration = Duration::from_secs(2);

impl Driver {
    /// True if the session is to call [`Self::open_ahead`].
    pub(in super::super) fn takes_login_request(&mut self) -> bool {
        let Some(place) = (self.primary.as_mut().and_then(Server::place))
            .filter(|place| place.pool.login_requests.is_open())
        else {
            return false;
        };
        let (pool, now) = (Arc::clone(&place.pool), self.cx.worker.tools.wheel.recent());
        // A connection that is opened before the first catalog might be replaced at its first use.
        self.catalog.get(now).0.is_loaded()
            && self.session.is_idle()
            && !self.is_held()
            && pool.login_requests.take(now)
    }

    pub(in super::super) async fn open_ahead(&mut self) -> Option<()> {
        let own = self.primary.as_mut()?.place()?;
        // A place of its own keeps the connection from being taken for this session's.
        let mut place = Place::new(Arc::clone(&own.pool), Arc::clone(&own.pools));
        let min_size = self.cx.pool_limits()?.min_size;
        let is_replacement = place.pool.login_requests.needs_proof();
        let has_room = place.reserve(if is_replacement { usize::MAX } else { min_size });
        if !has_room && !is_replacement {
            // Transactions have filled the pool since the request was made.
            place.pool.login_requests.allow_next();
            return None;
        }
        let is_mixed = (place.pool.connections().iter()).any(|facts| facts.is_anonymous);
        let anonymous = is_mixed.then(|| self.startup.shared());
        let mut caller = SessionCaller {
            client: &mut self.client,
            startup: anonymous.as_ref().unwrap_or(&self.startup),
            credentials: self.credentials.as_ref(),
            written: self.cx.written_password(),
            role: Role::Primary,
            is_idle: true,
        };
        let opened = timeout(
            TIME_LIMIT,
            self.cx.open_for(&mut place, &self.cluster, &mut caller),
        )
        .await;
        self.cx.cause = None;
        let now = self.cx.worker.tools.wheel.now();
        let Ok(Ok((login, connected))) = opened else {
            // This says nothing about the server, so another session may try.
            if caller.client.io.has_peer_closed() {
                place.pool.login_requests.allow_next();
            }
            return None;
        };
        let mut pooled = self.cx.pooled(*login, connected, caller.startup);
        self.pooling
            .as_ref()?
            .classify(&mut pooled, Role::Primary, &self.cluster);
        let backend = std::mem::take(&mut pooled.backend);
        place.opened(pooled);
        place.give(backend, now);
        place
            .pool
            .login_requests
            .set(place.pool.lacks_connections(min_size), now);
        Some(())
    }
}
