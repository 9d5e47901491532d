//! HTTP/1.1 connections, which carry one exchange at a time. The most recently used one is taken first, so that the others expire.

use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bellwether_core::shed::OverloadLevel;
use bellwether_core::{Moment, idle};
use bellwether_telemetry::{CloseReason, ConnectionState};
use bellwether_wire::http1::client::Http1Connection;
use bellwether_wire::{ExchangeError, ReceivedHead};
use parking_lot::Mutex;

use super::{OpenConnection, Pool, PooledConnection, Sharing};
use crate::ClusterSettings;

/// Idle timeout of connections that carry a login, unless one is configured. The login ends with its connection.
const IDLE_LOGIN: Duration = Duration::from_secs(300);

/// Dropping it closes the connection as an idle one.
#[derive(Debug)]
pub(super) struct Idle {
    connection: Box<Http1Connection>,
    pub(super) guard: OpenConnection,
    pub(super) since: Moment,
}

/// Idle connections, the oldest first. Aligned, so that the lists of two workers share no cache line.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(super) struct IdleList {
    entries: Mutex<Vec<Idle>>,
    /// Lets other workers look without the lock. Ordering: Relaxed; a hint.
    len: AtomicUsize,
}

impl IdleList {
    #[inline]
    pub(super) fn with<R>(&self, change: impl FnOnce(&mut Vec<Idle>) -> R) -> R {
        let mut entries = self.entries.lock();
        let result = change(&mut entries);
        self.len.store(entries.len(), Ordering::Relaxed);
        result
    }

    pub(super) fn len(&self) -> usize {
        self.len.load(Ordering::Relaxed)
    }
}

/// Returns an HTTP/1.1 connection to its pool; dropping it closes and uncounts the connection.
#[derive(Debug)]
pub(crate) struct PoolTicket {
    pool: Rc<Pool>,
    guard: OpenConnection,
    /// Time that the connection had been idle before this exchange.
    lay: Duration,
    /// True if the connection is closed after this exchange.
    pub(crate) is_last: bool,
}

/// Closes up to `count` connections that have not been used after `used`, the oldest first. Returns their number.
pub(super) fn close_idle(list: &mut Vec<Idle>, count: usize, used: Moment) -> usize {
    list.extract_if(.., |entry| entry.since <= used)
        .take(count)
        .count()
}

impl Pool {
    /// The written `max_idle_per_endpoint`.
    pub(super) fn idle_limit(&self) -> Option<usize> {
        Some(self.retention.get().max_idle).filter(|limit| *limit != ClusterSettings::IDLE_AS_NEEDED)
    }

    /// Takes an idle connection, but leaves one for each of `ahead` requests that have waited longer.
    #[inline]
    pub(super) fn take_idle(self: &Rc<Self>, ahead: usize) -> Option<PooledConnection> {
        let now = self.owner.tools.wheel.recent();
        let worker = self.owner.worker;
        loop {
            let found = self.idle.with(|idle| {
                if idle.len() <= ahead {
                    return None;
                }
                // One that this worker has used last need not be moved.
                match idle.iter().rposition(|entry| entry.guard.worker == worker) {
                    Some(own) if own + 1 < idle.len() => Some(idle.remove(own)),
                    _ => idle.pop(),
                }
            });
            let mut entry = found.or_else(|| self.take_from_others())?;
            let lay = now.since(entry.since);
            // Checked here too, because the endpoint may close the connection between two sweeps.
            if self.is_reusable(&mut entry, lay, now, OverloadLevel::Normal)
                && (entry.guard.worker == worker || entry.connection.adopt())
            {
                let Idle {
                    connection,
                    mut guard,
                    ..
                } = entry;
                guard.worker = worker;
                guard.release_place();
                guard.moved(ConnectionState::Active);
                guard.reason = CloseReason::Error;
                let pool = Rc::clone(self);
                return Some(PooledConnection::Http1(
                    connection,
                    PoolTicket {
                        pool,
                        guard,
                        lay,
                        is_last: false,
                    },
                ));
            }
        }
    }

    #[cold]
    fn take_from_others(&self) -> Option<Idle> {
        if self.sharing == Sharing::All {
            return None;
        }
        self.shared.longest_idle()?.with(Vec::pop)
    }

    /// Also learns the endpoint's idle timeout from a connection that it has closed.
    #[inline]
    fn is_reusable(&self, entry: &mut Idle, lay: Duration, now: Moment, level: OverloadLevel) -> bool {
        if self.is_stale(&entry.guard, lay, now, level) {
            return false;
        }
        let is_open = entry.connection.is_reusable();
        if !is_open {
            self.endpoint.idle.closed_after(lay, now);
        }
        is_open
    }

    /// True if a connection has been idle too long, or is no longer trusted. The timeout is halved while the process is short of resources.
    fn is_stale(&self, guard: &OpenConnection, lay: Duration, now: Moment, level: OverloadLevel) -> bool {
        match self.retention.get().idle_timeout {
            _ if !guard.is_trusted(now) || guard.drill != guard.endpoint.drill.setting() => true,
            Some(timeout) => lay >= level.idle_timeout(timeout),
            None if lay < idle::LEAST => false,
            None if self.owner.login.is_some() => lay >= level.idle_timeout(IDLE_LOGIN),
            None => lay >= level.idle_timeout(guard.endpoint.idle.limit(now)),
        }
    }

    /// True if `max_idle_per_endpoint` lets a connection stay. Those of a login cannot be replaced, and do not count.
    #[inline]
    pub(super) fn may_keep(&self, guard: &mut OpenConnection) -> bool {
        self.idle_limit()
            .is_none_or(|limit| self.owner.login.is_some() || guard.keep(limit))
    }

    pub(super) fn sweep_idle(&self, now: Moment) {
        let level = self.owner.tools.level();
        let is_awaited = self.endpoint.connections.queue.len() > 0;
        self.idle.with(|idle| {
            idle.retain_mut(|entry| {
                self.is_reusable(entry, now.since(entry.since), now, level)
                    && (is_awaited || self.may_keep(&mut entry.guard))
            });
        });
    }
}

impl PoolTicket {
    /// Ticket of a connection that this worker has just opened.
    pub(super) fn new(pool: &Rc<Pool>, guard: OpenConnection) -> Self {
        Self {
            pool: Rc::clone(pool),
            guard,
            lay: Duration::ZERO,
            is_last: false,
        }
    }

    /// Gives the connection back for the next exchange, or closes it.
    pub(crate) fn finish(self, connection: Option<Box<Http1Connection>>) {
        let Self {
            pool,
            mut guard,
            is_last,
            ..
        } = self;
        let Some(connection) = connection else {
            guard.reason = CloseReason::Goaway;
            return;
        };
        let max_requests = pool.retention.get().max_requests;
        if is_last || max_requests.is_some_and(|limit| connection.exchanges() >= limit) {
            guard.reason = CloseReason::MaxAge;
            return;
        }
        guard.reason = CloseReason::Idle;
        let queue = &pool.endpoint.connections.queue;
        // A connection for which a request waits is not idle. A limit of 0 is the way to turn reuse off.
        let is_awaited = || pool.idle.len() < queue.len();
        if pool.retention.get().max_idle == 0 || !(pool.may_keep(&mut guard) || is_awaited()) {
            return;
        }
        guard.moved(ConnectionState::Idle);
        let since = pool.owner.tools.wheel.recent();
        pool.idle.with(|idle| {
            idle.push(Idle {
                connection,
                guard,
                since,
            });
        });
        pool.opening.racing.wake();
        queue.wake();
        pool.trim_soon();
    }

    /// Records that the endpoint serves this connection.
    #[inline]
    pub(crate) fn record_response(&mut self, answer: Result<&ReceivedHead, &ExchangeError>) {
        if self.guard.is_unanswered() {
            let now = self.pool.owner.tools.wheel.recent();
            self.guard.endpoint.connections.unanswered.record_response(now);
            self.guard.end_unanswered();
            self.guard.endpoint.http2.record_http1(answer);
        }
    }

    pub(crate) const fn local_port(&self) -> u16 {
        self.guard.local_port
    }

    pub(crate) const fn reports_load(&self) -> bool {
        self.guard.reports_load
    }

    pub(crate) const fn set_reports_load(&mut self, reports: bool) {
        self.guard.reports_load = reports;
    }

    /// Takes the endpoint's own idle timeout (`keep-alive: timeout=N`, seconds).
    pub(crate) fn endpoint_says(&self, seconds: u64) {
        self.guard.endpoint.idle.says(seconds);
    }

    /// Closes the connection, because it was stale or the exchange was cancelled.
    pub(crate) fn close(mut self, reason: CloseReason) {
        if reason == CloseReason::Race {
            let now = self.pool.owner.tools.wheel.recent();
            self.guard.endpoint.idle.closed_after(self.lay, now);
        }
        self.guard.reason = reason;
    }
}
