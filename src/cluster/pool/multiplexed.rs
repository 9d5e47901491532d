//! HTTP/2 connections, which carry many exchanges at once.
//!
//! Servers end a connection that cancels too many streams: Netty after 200 in 30 s. So the cancels of all clients must not add up on
//! one. Open streams count like cancels, because all of them may be cancelled at once.
//!
//! A server that merely offers HTTP/2 is made for browsers, and takes a connection for one user: Apache runs six of its requests at a
//! time, and Hypercorn ends it after a thousand. So such connections are used like those of HTTP/1.1 until there are [`MOST_APART`].

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bellwether_core::Moment;
use bellwether_net::drill::DrillSetting;
use bellwether_telemetry::{CloseReason, ConnectionState, WorkerId};
use bellwether_wire::http2::client::Http2Connection;
use parking_lot::Mutex;

use super::{OpenConnection, Pool, PooledConnection, SWEEP, Sharing, spare};
use crate::connect::EndpointTrust;
use crate::{Cluster, EndpointState};

/// Idle timeout, unless one is configured.
const IDLE: Duration = Duration::from_secs(300);
/// Least time between two tests of a connection for the silence of others. Servers limit frames without requests.
const TEST_AGAIN: Duration = Duration::from_secs(10);
/// Number of open streams and recent cancels at which further requests get another connection.
const MOST_CANCELS: usize = 100;
const CANCELS_COUNT_FOR: Duration = Duration::from_secs(30);
/// Number of connections from which a pool that spreads shares them. Each costs memory, and time in the search for a free one.
const MOST_APART: usize = 128;
/// Requests on a connection of a pool that spreads, unless a number is written. Servers expect no more, because nginx sends no more.
const MOST_EXCHANGES: u32 = 1000;

#[derive(Debug)]
pub(super) struct Multiplexed {
    pub(super) connection: Http2Connection,
    usage: Arc<Usage>,
    trust: Option<Box<EndpointTrust>>,
    drill: DrillSetting,
    used: Moment,
    /// Time after which the silence of another connection is a reason to test this one.
    trusted_until: Moment,
    pub(super) is_spare: bool,
    cancels: Cancels,
    /// Applies without `max_requests_per_connection`.
    most_exchanges: u32,
}

#[derive(Debug, Default)]
struct Cancels {
    total: u32,
    /// Times of the latest that still count, the oldest first.
    recent: VecDeque<Moment>,
}

impl Cancels {
    fn follow(&mut self, total: u32, now: Moment) {
        let new = total.wrapping_sub(std::mem::replace(&mut self.total, total));
        for _ in (0..new).take(MOST_CANCELS) {
            self.recent.push_back(now);
        }
        while let Some(oldest) = self.recent.front()
            && (self.recent.len() > MOST_CANCELS || now.since(*oldest) >= CANCELS_COUNT_FOR)
        {
            self.recent.pop_front();
        }
    }
}

/// Counts a connection until it has left its pool and its last exchange has ended.
#[derive(Debug)]
struct Usage {
    /// Ordering: see [`super::limit::Queue`].
    leases: AtomicUsize,
    /// True if an exchange has been counted as failed because this connection broke.
    is_blamed: AtomicBool,
    endpoint: Arc<EndpointState>,
    guard: Mutex<OpenConnection>,
}

/// Right to one stream. It begins at checkout, so that two workers cannot both take the last one.
#[derive(Debug)]
pub(crate) struct StreamLease(Arc<Usage>);

impl StreamLease {
    /// True if this is the first exchange to fail with the connection: forty requests that are lost with one connection are one
    /// failure of the endpoint.
    pub(crate) fn blame(&self) -> bool {
        !self.0.is_blamed.swap(true, Ordering::Relaxed)
    }

    pub(crate) fn local_port(&self) -> u16 {
        self.0.guard.lock().local_port
    }

    pub(crate) fn reports_load(&self) -> bool {
        self.0.guard.lock().reports_load
    }

    pub(crate) fn set_reports_load(&self, reports: bool) {
        self.0.guard.lock().reports_load = reports;
    }
}

impl Drop for StreamLease {
    fn drop(&mut self) {
        self.0.leases.fetch_sub(1, Ordering::SeqCst);
        self.0.endpoint.connections.queue.wake();
    }
}

impl Multiplexed {
    fn new(connection: Http2Connection, mut guard: OpenConnection, most_exchanges: u32, now: Moment) -> Self {
        guard.reason = CloseReason::Goaway;
        guard.worker = WorkerId::CONTROL;
        guard.end_unanswered();
        Self {
            connection,
            trust: guard.trust.take(),
            drill: guard.drill,
            usage: Arc::new(Usage {
                leases: AtomicUsize::new(0),
                is_blamed: AtomicBool::new(false),
                endpoint: Arc::clone(&guard.endpoint),
                guard: Mutex::new(guard),
            }),
            used: now,
            trusted_until: now,
            is_spare: false,
            cancels: Cancels::default(),
            most_exchanges,
        }
    }

    pub(super) fn lease(&self) -> PooledConnection {
        self.usage.leases.fetch_add(1, Ordering::SeqCst);
        PooledConnection::Http2(self.connection.clone(), StreamLease(Arc::clone(&self.usage)))
    }

    fn leases(&self) -> usize {
        self.usage.leases.load(Ordering::SeqCst)
    }

    fn has_room(&mut self, most_cancels: usize) -> bool {
        if self.leases() + self.cancels.recent.len() >= most_cancels {
            return false;
        }
        // The connection counts only the streams that have started.
        let have_all_started = self.leases() <= self.connection.active();
        self.connection.has_room() && (have_all_started || self.leases() < self.connection.max_streams())
    }

    /// True if the connection takes further exchanges, of at most `limit`. Otherwise it drains: it counts as draining until
    /// its last exchange ends.
    fn is_usable(
        &mut self,
        limit: Option<u32>,
        most_cancels: usize,
        drill: DrillSetting,
        now: Moment,
    ) -> bool {
        self.cancels.follow(self.connection.resets(), now);
        // Kept, such connections would pile up with the rate of cancels.
        let is_spent = self.cancels.recent.len() >= most_cancels && self.leases() == 0;
        if self.connection.is_silent() {
            self.usage
                .endpoint
                .connections
                .silence
                .store(now.as_nanos(), Ordering::Relaxed);
        }
        let is_usable = !is_spent
            && self.drill == drill
            && !self.connection.is_closed()
            && self.connection.exchanges() < limit.unwrap_or(self.most_exchanges)
            && self.trust.as_ref().is_none_or(|trust| !trust.has_ended(now));
        if !is_usable {
            self.usage.guard.lock().moved(ConnectionState::Draining);
        }
        is_usable
    }
}

/// Closes up to `count` connections that have not been used after `used`. Returns their number.
pub(super) fn close_idle(list: &mut Vec<Multiplexed>, count: usize, used: Moment) -> usize {
    list.extract_if(.., |entry| entry.leases() == 0 && entry.used <= used)
        .take(count)
        .inspect(|entry| entry.usage.guard.lock().reason = CloseReason::Idle)
        .count()
}

impl Pool {
    /// Makes the entry for a connection that has just been opened.
    pub(super) fn multiplex(
        &self,
        connection: Http2Connection,
        guard: OpenConnection,
        cluster: &Cluster,
    ) -> Multiplexed {
        let most_exchanges = match self.spreads && !cluster.settings.has_written_max_requests {
            true => MOST_EXCHANGES,
            false => u32::MAX,
        };
        Multiplexed::new(connection, guard, most_exchanges, self.owner.tools.wheel.recent())
    }

    /// True while a request opens a connection for itself, without waiting for others.
    pub(super) fn keeps_apart(&self) -> bool {
        self.spreads && self.multiplexed.len() + (Arc::strong_count(&self.opening.under_way) - 1) < MOST_APART
    }

    /// Number of recent cancels with which a connection without streams is closed.
    const fn spent_at(&self) -> usize {
        if self.spreads { 1 } else { MOST_CANCELS }
    }

    /// Returns an HTTP/2 connection that has room for another exchange. If uploads block all, it is the one that has moved last.
    pub(super) fn take_stream(&self) -> Option<PooledConnection> {
        // Handshakes do not count here, or a burst would crowd onto the first connections that are ready.
        let most = if self.spreads && self.multiplexed.len() < MOST_APART {
            1
        } else {
            MOST_CANCELS
        };
        self.take_stream_below(most).or_else(|| {
            // A written limit wins: no request waits for the sake of cancels.
            let limit = self.retention.get().max_connections?;
            (self.endpoint.connections.open() >= limit).then(|| self.take_stream_below(usize::MAX))?
        })
    }

    fn take_stream_below(&self, most_cancels: usize) -> Option<PooledConnection> {
        let limit = self.retention.get().max_requests;
        let now = self.owner.tools.wheel.recent();
        let ideal = (Moment::FAR_FUTURE, Reverse(0));
        let drill = self.endpoint.drill.setting();
        self.multiplexed.with(|list| {
            list.retain_mut(|entry| entry.is_usable(limit, self.spent_at(), drill, now));
            let mut best = None;
            for entry in list {
                let blocked_since = entry.connection.blocked_since(now).unwrap_or(Moment::FAR_FUTURE);
                let rank = (
                    blocked_since,
                    Reverse(if self.spreads { entry.leases() } else { 0 }),
                );
                if best.as_ref().is_none_or(|(_, known)| rank > *known) && entry.has_room(most_cancels) {
                    best = Some((entry, rank));
                    if rank == ideal {
                        break;
                    }
                }
            }
            let (entry, _) = best?;
            entry.used = now;
            Some(entry.lease())
        })
    }

    /// Lets the limit of connections admit as many requests as the peer allows streams.
    fn count_streams(&self, entry: &Multiplexed) {
        if self.sharing == Sharing::All {
            let streams = entry.connection.max_streams();
            entry.usage.guard.lock().set_streams(streams);
        }
    }

    pub(super) fn add_multiplexed(&self, entry: Multiplexed) {
        self.count_streams(&entry);
        self.multiplexed.with(|list| list.push(entry));
        self.endpoint.connections.queue.wake();
    }

    pub(super) fn sweep_multiplexed(&self, now: Moment) {
        let timeout = self
            .owner
            .tools
            .level()
            .idle_timeout(self.retention.get().idle_timeout.unwrap_or(IDLE));
        let silence = Moment::from_nanos(self.endpoint.connections.silence.load(Ordering::Relaxed));
        // A worker cannot take the HTTP/2 connections of another, so its first one is never surplus.
        let mut keeps_one = false;
        let mut stays = |entry: &mut Multiplexed| {
            // What has dropped one connection has often dropped those of the other workers too.
            if silence > entry.trusted_until {
                entry.trusted_until = now.plus(TEST_AGAIN);
                entry.connection.test();
            }
            // The peer may have changed its number, which nothing reports.
            self.count_streams(entry);
            if entry.leases() > 0 {
                entry.used = now;
            }
            let lay = now.since(entry.used);
            let mut guard = entry.usage.guard.lock();
            // Between two requests a connection does not count as idle.
            let is_allowed = if lay < SWEEP {
                guard.release_place();
                true
            } else if self.spreads && keeps_one && self.may_have_surplus() {
                self.outlasts_trimming(&mut guard, lay)
            } else {
                self.may_keep(&mut guard)
            };
            let stays = is_allowed && lay <= timeout && !(entry.is_spare && lay >= spare::IDLE);
            if !stays {
                guard.reason = CloseReason::Idle;
            }
            keeps_one |= stays;
            stays
        };
        let limit = self.retention.get().max_requests;
        let drill = self.endpoint.drill.setting();
        self.multiplexed.with(|list| {
            list.retain_mut(|entry| stays(entry) && entry.is_usable(limit, self.spent_at(), drill, now));
        });
    }
}
