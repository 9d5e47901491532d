//! Counts of an endpoint's connections over all workers, and the guard that keeps them right.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};

use bellwether_core::Moment;
use bellwether_net::drill::DrillSetting;
use bellwether_telemetry::{CloseReason, ClusterMetrics, ConnectionState, WorkerId};

use super::limit::{Queue, SharedPools};
use super::surplus::Unanswered;
use crate::connect::EndpointTrust;
use crate::{Cluster, ClusterState, EndpointState};

/// Streams that an HTTP/2 connection is expected to carry while its endpoint has never said (RFC 9113 section 6.5.2).
const USUAL_STREAMS: u32 = 100;

/// What all workers know of the connections to one endpoint.
#[derive(Debug, Default)]
pub(crate) struct EndpointConnections {
    /// Ordering: see [`Queue`].
    open: AtomicU32,
    /// Number of idle connections that may stay until their timeout. Ordering: Relaxed; a lone value.
    kept: AtomicUsize,
    /// Exchanges beyond one each that the connections under a limit can carry. Ordering: Relaxed; the gate orders its waiters.
    further_streams: AtomicU64,
    /// Exchanges that the last connection which was offered HTTP/2 could carry; 0 for none. Ordering: Relaxed; a lone value.
    last_streams: AtomicU32,
    pub(super) unanswered: Unanswered,
    /// Time in nanoseconds at which an HTTP/2 connection was last seen silent. Ordering: Relaxed; a lone value.
    pub(super) silence: AtomicU64,
    pub(super) queue: Queue,
    pub(super) pools: SharedPools,
}

impl EndpointConnections {
    pub(crate) fn open(&self) -> u32 {
        self.open.load(Ordering::Relaxed)
    }

    pub(crate) fn further_streams(&self) -> u32 {
        u32::try_from(self.further_streams.load(Ordering::Relaxed)).unwrap_or(u32::MAX)
    }
}

/// Counts one open connection for as long as it lives.
#[derive(Debug)]
pub(super) struct OpenConnection {
    pub(super) endpoint: Arc<EndpointState>,
    cluster: Arc<ClusterState>,
    metrics: Arc<ClusterMetrics>,
    /// Worker that uses the connection or did so last, and writes its metrics; [`WorkerId::CONTROL`] if several may at once.
    pub(super) worker: WorkerId,
    state: ConnectionState,
    pub(super) reason: CloseReason,
    /// Its part of [`EndpointConnections::further_streams`].
    further_streams: u32,
    is_kept: bool,
    is_unanswered: bool,
    /// True if the last response had a report of the endpoint's load, so that a query is safe to send.
    pub(super) reports_load: bool,
    /// Zero for a Unix socket.
    pub(super) local_port: u16,
    /// None without TLS.
    pub(super) trust: Option<Box<EndpointTrust>>,
    /// The endpoint's drill when the connection was opened. The connection is reused only while that stays the same.
    pub(super) drill: DrillSetting,
}

impl OpenConnection {
    /// None at the connection limit.
    pub(super) fn open(endpoint: &Arc<EndpointState>, cluster: &Cluster, worker: WorkerId) -> Option<Self> {
        let limit = cluster.state.latest_limits.of_connections(&cluster.settings);
        let limit = limit.unwrap_or(u32::MAX);
        let one_more = |open| (open < limit).then(|| open + 1);
        endpoint
            .connections
            .open
            .try_update(Ordering::SeqCst, Ordering::SeqCst, one_more)
            .ok()?;
        cluster
            .metrics
            .connection_moved(worker, None, Some(ConnectionState::Connecting));
        Some(Self {
            endpoint: Arc::clone(endpoint),
            cluster: Arc::clone(&cluster.state),
            metrics: Arc::clone(&cluster.metrics),
            worker,
            state: ConnectionState::Connecting,
            reason: CloseReason::Error,
            further_streams: 0,
            is_kept: false,
            is_unanswered: false,
            reports_load: false,
            local_port: 0,
            trust: None,
            drill: endpoint.drill.setting(),
        })
    }

    /// Counts a connection that is offered HTTP/2 like the last one, so that a burst is not refused during its handshake.
    pub(super) fn expect_streams(&mut self) {
        self.count_streams(
            match self.endpoint.connections.last_streams.load(Ordering::Relaxed) {
                0 => USUAL_STREAMS,
                last => last,
            },
        );
    }

    /// Records the number of exchanges that the connection has turned out to carry.
    pub(super) fn set_streams(&mut self, streams: usize) {
        let streams = u32::try_from(streams).unwrap_or(u32::MAX).max(1);
        self.endpoint
            .connections
            .last_streams
            .store(streams, Ordering::Relaxed);
        self.count_streams(streams);
    }

    fn count_streams(&mut self, streams: u32) {
        let further = streams - 1;
        let before = std::mem::replace(&mut self.further_streams, further);
        let sum = &self.endpoint.connections.further_streams;
        if further > before {
            sum.fetch_add((further - before).into(), Ordering::Relaxed);
            self.cluster.gate.freed();
        } else if further < before {
            sum.fetch_sub((before - further).into(), Ordering::Relaxed);
        }
    }

    pub(super) fn is_trusted(&self, now: Moment) -> bool {
        self.trust.as_ref().is_none_or(|trust| !trust.has_ended(now))
    }

    pub(super) fn moved(&mut self, to: ConnectionState) {
        self.metrics
            .connection_moved(self.worker, Some(self.state), Some(to));
        self.state = to;
    }

    /// Takes one of `places` for idle connections, unless it has one. False if none is free.
    pub(super) fn keep(&mut self, places: usize) -> bool {
        let kept = &self.endpoint.connections.kept;
        let one_more = |kept| (kept < places).then(|| kept + 1);
        self.is_kept = self.is_kept
            || kept
                .try_update(Ordering::Relaxed, Ordering::Relaxed, one_more)
                .is_ok();
        self.is_kept
    }

    pub(super) fn is_kept(&self) -> bool {
        self.is_kept
    }

    /// Gives up the place from [`Self::keep`].
    pub(super) fn release_place(&mut self) {
        if std::mem::take(&mut self.is_kept) {
            self.endpoint.connections.kept.fetch_sub(1, Ordering::Relaxed);
        }
    }

    pub(super) fn is_unanswered(&self) -> bool {
        self.is_unanswered
    }

    /// Counts the connection as one that has had no response since `now`.
    pub(super) fn await_answer(&mut self, now: Moment) {
        if !std::mem::replace(&mut self.is_unanswered, true) {
            self.endpoint.connections.unanswered.add(now);
        }
    }

    #[inline]
    pub(super) fn end_unanswered(&mut self) {
        if std::mem::take(&mut self.is_unanswered) {
            self.endpoint.connections.unanswered.remove();
        }
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.release_place();
        self.end_unanswered();
        self.count_streams(1);
        self.endpoint.connections.open.fetch_sub(1, Ordering::SeqCst);
        self.endpoint.connections.queue.wake();
        // Any worker may close an idle connection.
        let worker = match self.state {
            ConnectionState::Idle => WorkerId::CONTROL,
            _ => self.worker,
        };
        self.metrics.connection_moved(worker, Some(self.state), None);
        if self.state != ConnectionState::Connecting {
            self.metrics.connection_closed(worker, self.reason);
        }
    }
}
