//! Handles with which the rest of the program counts: one struct of cells per listener, route, cluster or other named object.
//!
//! A handle is made once, when a configuration is compiled, by asking the [`Recorder`](super::Recorder) for it by name,
//! and kept as a field. Counting is then an index and an addition, without hashing labels or looking up names. The same
//! name returns the same handle, so counters continue over a reload.
//!
//! Every method that counts takes the [`WorkerId`] of the calling thread ([`WorkerId::CONTROL`] for threads that are not
//! workers). Invariant: whatever one method adds to a gauge must be subtracted by its counterpart, on any worker.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use bellwether_core::adaptive::Readings;
use bellwether_core::breaker::{BreakerState, CHANGES, Permit, Transition};
use bellwether_core::retry::{RetryTrigger, RetryVeto};
use bellwether_core::shed::{OverloadLevel, Priority};
use bellwether_core::status::{FullConnection, UntrustedProxy};
use bellwether_core::window::WindowCounts;
use bellwether_core::{Mode, Reason};

use super::cells::{CodeCells, Layout, Sharded, WorkerId, nanos};
use super::labels::*;
use super::names::{
    BreakerBlock, ClusterBlock, EndpointBlock, HealthBlock, LeaderBlock, ListenerBlock, PolicyBlock,
    ProcessBlock, QuicBlock, RateBlock, RouteBlock, TcpBlock,
};
use super::sampling::ListenerRefusals;
use super::spans::SpanQueue;
use super::traffic::TrafficWindow;
use super::transactions::TransactionMetrics;
use super::unanswered::Unanswered;

/// Result of a request, for [`RouteMetrics::request_ended`].
#[derive(Clone, Copy, Debug)]
pub struct RequestEnd {
    /// Status sent; 0 if there was no response.
    pub code: u16,
    /// Result of the request, as the policies see it.
    pub outcome: OutcomeLabel,
    /// Time from the request head to the last byte of the response.
    pub duration: Duration,
    /// Time from the request head to the response head; none without a response.
    pub ttfb: Option<Duration>,
    /// Time in the proxy minus the time spent waiting for the upstream; none if no endpoint was tried.
    pub overhead: Option<Duration>,
    /// Number of attempts; 0 if no endpoint was tried.
    pub attempts: u32,
}

/// Result of an attempt, for [`ClusterMetrics::attempt_ended`].
#[derive(Clone, Copy, Debug)]
pub struct AttemptEnd {
    /// Status received; 0 if there was no response.
    pub code: u16,
    /// Result of the attempt, as the policies see it.
    pub outcome: OutcomeLabel,
    /// Time from the choice of the endpoint to the end of the response.
    pub duration: Duration,
}

/// Metrics of a listener: connections from clients.
#[derive(Debug)]
pub struct ListenerMetrics {
    pub(crate) name: Arc<str>,
    pub(crate) cells: Sharded<ListenerBlock>,
    /// Refused connections by cause, for the status.
    pub(crate) refused: parking_lot::Mutex<ListenerRefusals>,
    full_connection: parking_lot::Mutex<Option<FullConnection<IpAddr>>>,
}

impl ListenerMetrics {
    pub(crate) fn new(name: Arc<str>, layout: &Arc<Layout>) -> Self {
        Self {
            name,
            cells: Sharded::new(layout),
            refused: parking_lot::Mutex::default(),
            full_connection: parking_lot::Mutex::default(),
        }
    }

    /// Records a connection at its limit of streams, for the status.
    pub fn note_full_connection(&self, seen: FullConnection<IpAddr>) {
        *self.full_connection.lock() = Some(seen);
    }

    /// The latest such connection.
    pub fn full_connection(&self) -> Option<FullConnection<IpAddr>> {
        *self.full_connection.lock()
    }

    /// Counts an accepted connection, even if it is rejected later.
    #[inline]
    pub fn connection_opened(&self, worker: WorkerId) {
        let slot = self.cells.at(worker);
        slot.block.accepted.add(slot.access, 1);
        slot.block.open.add(slot.access, 1);
    }

    /// Number of open connections, over all workers.
    pub fn open_connections(&self) -> u64 {
        self.cells.level(|block| &block.open) as u64
    }

    /// Counts the end of an accepted connection.
    #[inline]
    pub fn connection_closed(&self, worker: WorkerId) {
        self.cells.sub(worker, 1, |b| &b.open);
    }

    /// Counts a connection that was closed before its first request, in addition to opening and closing it.
    pub fn connection_rejected(&self, worker: WorkerId, reason: ConnectionRejection) {
        self.cells.add(worker, 1, |b| &b.rejected[reason]);
    }

    /// Counts the cause of a failed TLS handshake.
    pub fn handshake_failed(&self, worker: WorkerId, cause: &'static str) {
        *self
            .cells
            .at(worker)
            .block
            .failed_handshakes
            .lock()
            .entry(cause)
            .or_default() += 1;
    }

    /// Number of open connections, over all workers.
    pub fn connections(&self) -> u64 {
        self.cells.level(|block| &block.open) as u64
    }
}

/// Metrics of a listener with HTTP/3.
#[derive(Debug)]
pub struct QuicMetrics {
    pub(crate) listener: Arc<str>,
    pub(crate) cells: Sharded<QuicBlock>,
}

impl QuicMetrics {
    /// Counts the result of an attempt to connect.
    pub fn handshake(&self, worker: WorkerId, result: QuicHandshake) {
        self.cells.add(worker, 1, |b| &b.handshakes[result]);
    }
}

/// Metrics of a TCP listener: results and durations of its connections.
#[derive(Debug)]
pub struct TcpMetrics {
    pub(crate) listener: Arc<str>,
    pub(crate) cells: Sharded<TcpBlock>,
    pub(crate) postgres: std::sync::OnceLock<crate::postgres::PostgresCells>,
    pub(crate) layout: Arc<Layout>,
    /// Connections that have ended in the last seconds.
    pub recent: TrafficWindow,
}

impl TcpMetrics {
    pub(crate) fn new(listener: Arc<str>, layout: &Arc<Layout>) -> Self {
        Self {
            listener,
            cells: Sharded::new(layout),
            recent: TrafficWindow::default(),
            postgres: std::sync::OnceLock::new(),
            layout: Arc::clone(layout),
        }
    }

    /// Counts the end of a connection and its duration; no reason means that both sides had finished.
    pub fn connection_ended(&self, worker: WorkerId, reason: Option<Reason>, duration: Duration) {
        let slot = self.cells.at(worker);
        slot.block.ended[reason].add(slot.access, 1);
        slot.block
            .lifetime
            .record(self.cells.layout(), slot.access, nanos(duration));
    }
}

/// Metrics of a route: its requests. The route `none` stands for requests that matched no route.
#[derive(Debug)]
pub struct RouteMetrics {
    pub(crate) name: Arc<str>,
    /// True if its series have the label `direction="outbound"`.
    pub(crate) is_outbound: bool,
    /// True if a scrape leaves out the number and the durations of its requests.
    pub(crate) hides_requests: AtomicBool,
    pub(crate) cells: Sharded<RouteBlock>,
    pub(crate) quiet_rounds: AtomicU8,
    pub(crate) policies: Sharded<PolicyBlock>,
    /// Boxed, because few routes have a cache.
    pub(crate) cache: std::sync::OnceLock<Box<Sharded<crate::names::CacheBlock>>>,
    /// Requests of the last seconds.
    pub recent: TrafficWindow,
    /// Requests that clients gave up.
    pub unanswered: Unanswered,
    /// Consistency level of reads as an index into [`ConsistencyLabel`] plus 1; 0 without a cluster that has a leader.
    pub(crate) consistency: AtomicU64,
    untrusted_proxy: parking_lot::Mutex<Option<UntrustedProxy<IpAddr>>>,
}

impl RouteMetrics {
    pub(crate) fn new(name: Arc<str>, layout: &Arc<Layout>) -> Self {
        Self {
            name,
            is_outbound: false,
            hides_requests: AtomicBool::new(false),
            cells: Sharded::new(layout),
            quiet_rounds: AtomicU8::new(0),
            policies: Sharded::new(layout),
            cache: std::sync::OnceLock::new(),
            consistency: AtomicU64::new(0),
            untrusted_proxy: parking_lot::Mutex::default(),
            unanswered: Unanswered::default(),
            recent: TrafficWindow::default(),
        }
    }

    /// Keeps this route's requests out of the series about clients' requests, where a sum would count each user twice.
    pub fn hide_requests(&self) {
        // Ordering: Relaxed; it only chooses what is shown.
        self.hides_requests.store(true, Ordering::Relaxed);
    }

    /// Notes a request that has passed `allow` by the address of a proxy. One example is enough, so no worker waits here.
    pub fn note_untrusted_proxy(&self, seen: UntrustedProxy<IpAddr>) {
        if let Some(mut latest) = self.untrusted_proxy.try_lock() {
            *latest = Some(seen);
        }
    }

    /// The latest such request.
    pub fn untrusted_proxy(&self) -> Option<UntrustedProxy<IpAddr>> {
        *self.untrusted_proxy.lock()
    }

    /// Sets the consistency level of the route's reads; none if it leads to no cluster with a leader.
    pub fn show_consistency(&self, promised: Option<ConsistencyLabel>) {
        let place = promised.map_or(0, |promised| promised.index() as u64 + 1);
        // Ordering: Relaxed; it only chooses what is shown.
        self.consistency.store(place, Ordering::Relaxed);
    }

    /// Counts a completed write to a cluster with a leader, by the role of the endpoint that served it.
    pub fn wrote(&self, worker: WorkerId, by: ServedBy) {
        self.policies
            .add(worker, 1, |b| &b.operations[OperationLabel::Write][by]);
    }

    /// Counts a completed read from a cluster with a leader, by the role of the endpoint that served it. `kept` tells
    /// whether the consistency level was kept; none if no endpoint responded.
    pub fn read(&self, worker: WorkerId, by: ServedBy, promised: ConsistencyLabel, kept: Option<ReadResult>) {
        let slot = self.policies.at(worker);
        slot.block.operations[OperationLabel::Read][by].add(slot.access, 1);
        if let Some(kept) = kept {
            slot.block.reads[promised][kept].add(slot.access, 1);
        }
    }

    /// Counts the start of a request on this route; [`RouteMetrics::request_ended`] is its counterpart.
    #[inline]
    pub fn request_started(&self, worker: WorkerId) {
        self.cells.add(worker, 1, |b| &b.requests_in_flight);
        self.activity().touch();
    }

    /// Takes back [`RouteMetrics::request_started`] for a request that turns out to belong to another route.
    #[cold]
    pub fn request_moved(&self, worker: WorkerId) {
        self.cells.sub(worker, 1, |b| &b.requests_in_flight);
    }

    /// Counts the end of a request, on any worker and with any result.
    #[inline]
    pub fn request_ended(&self, worker: WorkerId, end: &RequestEnd) {
        self.count_end(worker, end, |block| &block.requests);
    }

    /// Like [`RouteMetrics::request_ended`], after [`RouteMetrics::request_lost`]. A scrape shows no difference, but the
    /// status does not count the failure a second time.
    #[cold]
    pub fn lost_request_ended(&self, worker: WorkerId, end: &RequestEnd) {
        self.count_end(worker, end, |block| &block.lost_requests);
    }

    #[inline(always)]
    fn count_end(&self, worker: WorkerId, end: &RequestEnd, codes: impl FnOnce(&RouteBlock) -> &CodeCells) {
        let layout = self.cells.layout();
        let slot = self.cells.at(worker);
        let (block, access) = (slot.block, slot.access);
        block.requests_in_flight.sub(access, 1);
        codes(block).add(access, end.code, end.outcome);
        block.request_duration.record(layout, access, nanos(end.duration));
        if let Some(ttfb) = end.ttfb {
            block.ttfb.record(layout, access, nanos(ttfb));
        }
        if let Some(overhead) = end.overhead {
            block.overhead.record(layout, access, nanos(overhead));
        }
        if end.attempts > 0 {
            block
                .request_attempts
                .record(layout, access, u64::from(end.attempts));
        }
    }

    /// Counts a request that the proxy ended itself, in addition to [`RouteMetrics::request_ended`].
    pub fn request_rejected(&self, worker: WorkerId, reason: Reason) {
        self.policies.add(worker, 1, |b| &b.rejections[reason]);
    }

    /// Counts a call whose gRPC status is not OK. A number that gRPC does not define counts as `UNKNOWN`.
    #[cold]
    pub fn grpc_error(&self, worker: WorkerId, status: u8) {
        self.policies.add(worker, 1, |b| {
            b.grpc_errors
                .get(usize::from(status))
                .unwrap_or(&b.grpc_errors[2])
        });
    }

    /// Counts a completed retry.
    pub fn retried(&self, worker: WorkerId, trigger: RetryTrigger, result: RetryResult) {
        self.policies.add(worker, 1, |b| &b.retries[trigger][result]);
    }

    /// Counts the result of a hedge.
    pub fn hedged(&self, worker: WorkerId, result: HedgeResult) {
        self.policies.add(worker, 1, |b| &b.hedges[result]);
    }

    /// Counts a failed attempt that was not retried.
    pub fn retry_vetoed(&self, worker: WorkerId, veto: RetryVeto) {
        self.policies.add(worker, 1, |b| &b.vetoes[veto]);
    }

    /// Counts a request whose deadline expired.
    pub fn deadline_expired(&self, worker: WorkerId, stage: DeadlineStage) {
        self.policies.add(worker, 1, |b| &b.deadlines[stage]);
    }

    /// Counts a request that the fallback of the route served.
    pub fn fell_back(&self, worker: WorkerId, cause: FallbackCause) {
        self.policies.add(worker, 1, |b| &b.fallbacks[cause]);
    }

    /// Number of running requests, over all workers.
    pub fn in_flight(&self) -> u64 {
        self.cells.level(|block| &block.requests_in_flight) as u64
    }
}

/// Presence of a family of series in a scrape.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IsShown {
    /// The series are exported.
    Yes,
    /// The series are not exported.
    No,
}

/// Metrics of a circuit breaker: its decisions, its state changes, and its state when it was last sampled.
#[derive(Debug)]
pub struct BreakerMetrics {
    pub(crate) scope: &'static str,
    pub(crate) route: Arc<str>,
    pub(crate) cluster: Arc<str>,
    pub(crate) cells: Sharded<BreakerBlock>,
    pub(crate) seen: parking_lot::Mutex<BreakerSeen>,
}

/// State of a circuit breaker when it was last sampled.
#[derive(Clone, Copy, Debug)]
pub struct BreakerSeen {
    /// Closed, open, half-open or recovering.
    pub state: BreakerState,
    /// Results in the window.
    pub counts: WindowCounts,
    /// Time at which an open breaker tries again, in seconds since 1970; 0 if it is not open.
    pub open_until: u64,
}

impl BreakerMetrics {
    pub(crate) fn new(scope: &'static str, route: Arc<str>, cluster: Arc<str>, layout: &Arc<Layout>) -> Self {
        Self {
            scope,
            route,
            cluster,
            cells: Sharded::new(layout),
            seen: parking_lot::Mutex::new(BreakerSeen {
                state: BreakerState::Closed,
                counts: WindowCounts::default(),
                open_until: 0,
            }),
        }
    }

    /// Counts a request that the breaker let pass.
    #[inline]
    pub fn passed(&self, worker: WorkerId, permit: &Permit) {
        let answer = match () {
            () if permit.is_probe() => BreakerCall::Probe,
            () if permit.is_shadow() => BreakerCall::WouldReject,
            () => BreakerCall::Admitted,
        };
        self.called(worker, answer);
    }

    /// Counts a decision of the breaker about a request.
    #[inline]
    pub fn called(&self, worker: WorkerId, answer: BreakerCall) {
        self.cells.add(worker, 1, |b| &b.calls[answer]);
    }

    /// Counts a change of state.
    pub fn changed(&self, worker: WorkerId, change: &Transition) {
        let kind = (change.to, change.cause);
        if let Some(index) = CHANGES.iter().position(|known| *known == kind) {
            self.cells.add(worker, 1, |b| &b.changes[index]);
        }
    }

    /// Sets the state that a scrape exports.
    pub fn show(&self, seen: BreakerSeen) {
        *self.seen.lock() = seen;
    }
}

/// Metrics of one rate limit of a route.
#[derive(Debug)]
pub struct RateMetrics {
    pub(crate) route: Arc<str>,
    pub(crate) policy: Arc<str>,
    pub(crate) cells: Sharded<RateBlock>,
}

impl RateMetrics {
    pub(crate) fn new(route: Arc<str>, policy: Arc<str>, layout: &Arc<Layout>) -> Self {
        Self {
            route,
            policy,
            cells: Sharded::new(layout),
        }
    }

    /// Counts a request above the limit: refused, or only observed.
    pub fn limited(&self, worker: WorkerId, mode: Mode) {
        let enforced = match mode {
            Mode::Enforce => Enforced::Yes,
            Mode::Observe => Enforced::No,
        };
        self.cells.add(worker, 1, |b| &b.limited[enforced]);
    }

    /// Counts keys that were still in use and were forgotten because of `max_keys`.
    pub fn evicted(&self, worker: WorkerId, keys: u32) {
        self.cells.add(worker, u64::from(keys), |b| &b.evicted);
    }
}

/// Metrics of a cluster: attempts, connections, health, discovery, leader.
#[derive(Debug)]
pub struct ClusterMetrics {
    pub(crate) name: Arc<str>,
    pub(crate) cells: Sharded<ClusterBlock>,
    pub(crate) quiet_rounds: AtomicU8,
    pub(crate) leadership: Sharded<LeaderBlock>,
    pub(crate) health: Sharded<HealthBlock>,
    /// Boxed, because many clusters have no zones.
    pub(crate) zones: std::sync::OnceLock<Box<Sharded<crate::names::ZoneBlock>>>,
    /// Requests that clients gave up.
    pub unanswered: Unanswered,
    /// Mirrored requests that got no response, for the status.
    pub(crate) mirrors_lost: AtomicU64,
    pub(crate) unserved_connections: AtomicU64,
    pub(crate) calls: std::sync::OnceLock<Arc<crate::calls::CallMetrics>>,
    /// Late writes, if the proxy copies writes to every endpoint.
    pub copies: parking_lot::Mutex<super::CopyMetrics>,
    /// Number of endpoints per state, as set by [`ClusterMetrics::set_endpoints`].
    pub(crate) endpoints: [AtomicU64; EndpointLabel::COUNT],
    /// True if the members come from discovery, so that its series are exported.
    pub(crate) discovered: AtomicBool,
    /// Time of the last valid response of discovery, in seconds since 1970; 0 for never.
    pub(crate) last_discovery: AtomicU64,
    pub(crate) stale: AtomicBool,
    /// True if the cluster has health checks, so that their series are exported.
    pub(crate) checked: AtomicBool,
    /// Number of the endpoints' circuit breakers per state; all 0 if they have none.
    pub(crate) breakers: [AtomicU64; BreakerState::ALL.len()],
    /// True if so few endpoints are available that their health is ignored.
    pub(crate) panic: AtomicBool,
    /// Adaptive limit when it was last sampled; none if the cluster has none.
    pub(crate) concurrency: parking_lot::Mutex<Option<Readings>>,
    /// State of the overload protection.
    pub overload: super::OverloadMetrics,
    /// Leader when it was last sampled; none for a cluster without leaders.
    pub(crate) leader: parking_lot::Mutex<Option<Box<LeaderSeen>>>,
    pub(crate) process: Arc<ProcessMetrics>,
}

/// State of leadership in a cluster, as exported by a scrape.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderSeen {
    /// Endpoint that accepts writes; none while no leader is known.
    pub leader: Option<Arc<str>>,
    /// Epoch of the current or last leader.
    pub epoch: u64,
    /// Number of members that claim to lead.
    pub claims: usize,
    /// Time at which a leader was last known, in seconds since 1970; 0 for never.
    pub confirmed: u64,
    /// Number of requests that are waiting for a leader.
    pub waiting: u32,
    /// Highest possible age of the data of each replica for which it is known.
    pub staleness: Vec<(Arc<str>, Duration)>,
}

impl ClusterMetrics {
    /// Counts an outlier, and what followed for it.
    pub fn ejected(&self, worker: WorkerId, detector: Detector, result: EjectionResult) {
        self.health.add(worker, 1, |b| &b.ejections[detector][result]);
    }

    pub(crate) fn new(name: Arc<str>, layout: &Arc<Layout>, process: Arc<ProcessMetrics>) -> Self {
        Self {
            process,
            name,
            cells: Sharded::new(layout),
            quiet_rounds: AtomicU8::new(0),
            leadership: Sharded::new(layout),
            health: Sharded::new(layout),
            zones: std::sync::OnceLock::new(),
            endpoints: Default::default(),
            unanswered: Unanswered::default(),
            mirrors_lost: AtomicU64::new(0),
            unserved_connections: AtomicU64::new(0),
            calls: std::sync::OnceLock::new(),
            copies: parking_lot::Mutex::default(),
            discovered: AtomicBool::new(false),
            last_discovery: AtomicU64::new(0),
            stale: AtomicBool::new(false),
            checked: AtomicBool::new(false),
            breakers: Default::default(),
            panic: AtomicBool::new(false),
            concurrency: parking_lot::Mutex::new(None),
            overload: super::OverloadMetrics::default(),
            leader: parking_lot::Mutex::new(None),
        }
    }

    /// Chooses whether the series of discovery and of health checks are exported. At first they are not, because in a
    /// cluster without the two they would always be 0.
    pub fn show(&self, discovery: IsShown, checks: IsShown) {
        self.discovered
            .store(discovery == IsShown::Yes, Ordering::Relaxed);
        self.checked.store(checks == IsShown::Yes, Ordering::Relaxed);
    }

    /// Counts the start of an attempt; [`ClusterMetrics::attempt_ended`] is its counterpart.
    #[inline]
    pub fn attempt_started(&self, worker: WorkerId) {
        self.cells.add(worker, 1, |b| &b.attempts_in_flight);
        self.activity().touch();
    }

    /// Counts the end of an attempt, with any result.
    #[inline]
    pub fn attempt_ended(&self, worker: WorkerId, end: &AttemptEnd) {
        let slot = self.cells.at(worker);
        let (block, access) = (slot.block, slot.access);
        block.attempts_in_flight.sub(access, 1);
        block.attempts.add(access, end.code, end.outcome);
        block
            .attempt_duration
            .record(self.cells.layout(), access, nanos(end.duration));
    }

    /// Counts the end of an HTTP attempt here and at its endpoint, with one search for the bucket of its duration.
    #[inline]
    pub fn attempt_ended_at(&self, endpoint: &EndpointMetrics, worker: WorkerId, end: &AttemptEnd) {
        let duration = nanos(end.duration);
        let bucket = self.cells.layout().latency.bucket(duration);
        let slot = self.cells.at(worker);
        slot.block.attempts_in_flight.sub(slot.access, 1);
        slot.block.attempts.add(slot.access, end.code, end.outcome);
        slot.block
            .attempt_duration
            .record_in(bucket, slot.access, duration);
        let slot = endpoint.cells.at(worker);
        slot.block.in_flight.sub(slot.access, 1);
        slot.block.duration.record_in(bucket, slot.access, duration);
        slot.block.attempts[end.outcome].add(slot.access, 1);
    }

    /// Counts the reason of a failed attempt, in addition to [`ClusterMetrics::attempt_ended`].
    pub fn attempt_failed(&self, worker: WorkerId, reason: UpstreamFailure) {
        self.cells.add(worker, 1, |b| &b.failures[reason]);
    }

    /// Counts a request above an adaptive limit in mode observe.
    pub fn would_reject(&self, worker: WorkerId) {
        self.cells.add(worker, 1, |b| &b.would_reject);
    }

    /// Sets the state of leadership that a scrape exports; none for a cluster without leaders.
    pub fn show_leader(&self, seen: Option<LeaderSeen>) {
        *self.leader.lock() = seen.map(Box::new);
    }

    /// State of leadership when it was last sampled.
    pub fn leader_seen(&self) -> Option<LeaderSeen> {
        self.leader.lock().as_deref().cloned()
    }

    /// Counts a request to a member for its role.
    pub fn leader_probed(&self, worker: WorkerId, result: LeaderProbe) {
        self.leadership.add(worker, 1, |b| &b.leader_probes[result]);
    }

    /// Counts an attempt to write the lease of an elected leader.
    pub fn elected(&self, worker: WorkerId, result: ElectionResult) {
        self.leadership.add(worker, 1, |b| &b.elections[result]);
    }

    /// Counts a change of leader, and the time `gap` in which no member accepted writes.
    pub fn leader_changed(&self, worker: WorkerId, why: LeaderChange, gap: Duration) {
        let slot = self.leadership.at(worker);
        slot.block.leader_changes[why].add(slot.access, 1);
        slot.block
            .leader_gap
            .record(self.leadership.layout(), slot.access, nanos(gap));
    }

    /// Records the highest possible age of a replica's data, whenever the replica has reported its position.
    pub fn replica_lags(&self, worker: WorkerId, lag: Duration) {
        self.leadership.record(worker, lag, |b| &b.replica_lag);
    }

    /// Counts a session token that was issued or received.
    pub fn session_token(&self, worker: WorkerId, result: SessionToken) {
        self.leadership.add(worker, 1, |b| &b.session_tokens[result]);
    }

    /// Records how long a request waited for a leader.
    pub fn leader_awaited(&self, worker: WorkerId, result: LeaderWait, waited: Duration) {
        self.leadership.record(worker, waited, |b| &b.leader_wait[result]);
    }

    /// Sets the adaptive limit that a scrape exports; none if the cluster has none.
    pub fn show_concurrency(&self, readings: Option<Readings>) {
        *self.concurrency.lock() = readings;
    }

    /// Counts a request that begins to wait because of a limit; [`ClusterMetrics::queue_left`] is its counterpart.
    pub fn queue_joined(&self, worker: WorkerId) {
        self.cells.add(worker, 1, |b| &b.queued);
    }

    /// Counts the end of the wait, whether the request is served or not.
    pub fn queue_left(&self, worker: WorkerId, waited: Duration) {
        let slot = self.cells.at(worker);
        slot.block.queued.sub(slot.access, 1);
        slot.block
            .queue_wait
            .record(self.cells.layout(), slot.access, nanos(waited));
    }

    /// Counts bytes of heads and bodies, before TLS.
    #[inline]
    pub fn bytes(&self, worker: WorkerId, direction: Direction, n: u64) {
        self.cells.add(worker, n, |b| &b.bytes[direction]);
    }

    /// Counts a change of a connection's state; `None` stands for a connection that does not exist.
    #[inline]
    pub fn connection_moved(
        &self,
        worker: WorkerId,
        from: Option<ConnectionState>,
        to: Option<ConnectionState>,
    ) {
        let slot = self.cells.at(worker);
        if let Some(from) = from {
            slot.block.connections[from].sub(slot.access, 1);
        }
        if let Some(to) = to {
            slot.block.connections[to].add(slot.access, 1);
        }
    }

    /// Counts a TLS handshake with an endpoint.
    pub fn tls_handshake(&self, worker: WorkerId, result: TlsResult) {
        self.process.tls_handshake(worker, Side::Upstream, result);
    }

    /// Counts an attempt to connect and its duration, including TLS and HTTP handshakes.
    pub fn connect_ended(&self, worker: WorkerId, result: ConnectResult, duration: Duration) {
        let slot = self.cells.at(worker);
        slot.block.connects[result].add(slot.access, 1);
        slot.block
            .connect_duration
            .record(self.cells.layout(), slot.access, nanos(duration));
    }

    /// Counts the reason for closing a connection, in addition to [`ClusterMetrics::connection_moved`].
    pub fn connection_closed(&self, worker: WorkerId, reason: CloseReason) {
        self.cells.add(worker, 1, |b| &b.closed[reason]);
    }

    /// Counts a completed health check.
    pub fn health_checked(&self, worker: WorkerId, result: CheckResult) {
        self.health.add(worker, 1, |b| &b.checks[result]);
    }

    /// Counts a received heartbeat.
    pub fn heartbeat_received(&self, worker: WorkerId, result: HeartbeatResult) {
        self.health.add(worker, 1, |b| &b.heartbeats[result]);
    }

    /// Counts a change of the health of an endpoint.
    pub fn health_changed(&self, worker: WorkerId, source: HealthSource, to: HealthTo) {
        self.health.add(worker, 1, |b| &b.transitions[source][to]);
        self.activity().touch();
    }

    /// Sets the number of the endpoints' circuit breakers per state, in the order of [`BreakerState::ALL`].
    pub fn show_breakers(&self, states: &[u64; BreakerState::ALL.len()]) {
        for (shown, count) in self.breakers.iter().zip(states) {
            shown.store(*count, Ordering::Relaxed);
        }
    }

    /// Sets the number of endpoints in one state.
    pub fn set_endpoints(&self, state: EndpointLabel, count: u64) {
        self.endpoints[state.index()].store(count, Ordering::Relaxed);
    }

    /// Sets whether so few endpoints are available that their health is ignored.
    pub fn set_panic(&self, panic: bool) {
        self.panic.store(panic, Ordering::Relaxed);
    }

    /// Counts a response of discovery. `now`, in seconds since 1970, is kept as the time of the last valid response.
    pub fn discovery_updated(&self, worker: WorkerId, result: DiscoveryResult, now: u64) {
        let slot = self.health.at(worker);
        slot.block.discovery[result].add(slot.access, 1);
        match result {
            DiscoveryResult::Changed | DiscoveryResult::Unchanged => {
                self.last_discovery.store(now, Ordering::Relaxed);
            }
            DiscoveryResult::Empty | DiscoveryResult::Failed => {}
        }
    }

    /// Sets whether the members are older than their source allows.
    pub fn set_discovery_stale(&self, stale: bool) {
        self.stale.store(stale, Ordering::Relaxed);
    }

    /// Number of running attempts, over all workers.
    pub fn in_flight(&self) -> u64 {
        self.cells.level(|block| &block.attempts_in_flight) as u64
    }
}

/// Metrics of an endpoint. Above the limit of endpoints per cluster, all others share one handle with the name `other`.
#[derive(Debug)]
pub struct EndpointMetrics {
    pub(crate) cluster: Arc<str>,
    pub(crate) endpoint: Arc<str>,
    /// True if the handle stands for several endpoints; then states that cannot be added up are not exported.
    pub(crate) folded: bool,
    pub(crate) cells: Sharded<EndpointBlock>,
    /// Attempts of the last seconds.
    pub recent: TrafficWindow,
    /// Requests that clients gave up.
    pub unanswered: Unanswered,
    pub(crate) up: AtomicBool,
    /// Weight, as bits of an `f64`.
    pub(crate) weight: AtomicU64,
    /// Expected response time in seconds, as bits of an `f64`.
    pub(crate) latency: AtomicU64,
    /// Suspicion that the endpoint is down, as bits of an `f64`; not a number if heartbeats are not watched.
    pub(crate) phi: AtomicU64,
}

impl EndpointMetrics {
    pub(crate) fn new(cluster: Arc<str>, endpoint: Arc<str>, folded: bool, layout: &Arc<Layout>) -> Self {
        Self {
            cluster,
            endpoint,
            folded,
            cells: Sharded::new(layout),
            recent: TrafficWindow::default(),
            unanswered: Unanswered::default(),
            up: AtomicBool::new(true),
            weight: AtomicU64::new(1_f64.to_bits()),
            latency: AtomicU64::new(0_f64.to_bits()),
            phi: AtomicU64::new(f64::NAN.to_bits()),
        }
    }

    /// Counts the start of an attempt; [`EndpointMetrics::attempt_ended`] is its counterpart.
    #[inline]
    pub fn attempt_started(&self, worker: WorkerId) {
        self.cells.add(worker, 1, |b| &b.in_flight);
    }

    /// Counts the end of an attempt, with any result.
    #[inline]
    pub fn attempt_ended(&self, worker: WorkerId, outcome: OutcomeLabel) {
        let slot = self.cells.at(worker);
        slot.block.in_flight.sub(slot.access, 1);
        slot.block.attempts[outcome].add(slot.access, 1);
    }

    /// Sets whether the endpoint may be picked.
    pub fn set_up(&self, up: bool) {
        self.up.store(up, Ordering::Relaxed);
    }

    /// Sets the weight, as configured or discovered.
    pub fn set_weight(&self, weight: f64) {
        self.weight.store(weight.to_bits(), Ordering::Relaxed);
    }

    /// Sets the suspicion that a silent endpoint is down; none if its heartbeats are not watched.
    pub fn set_phi(&self, phi: Option<f64>) {
        self.phi
            .store(phi.unwrap_or(f64::NAN).to_bits(), Ordering::Relaxed);
    }

    /// Sets the response time that the load balancer expects.
    pub fn set_latency(&self, latency: Duration) {
        self.latency
            .store(latency.as_secs_f64().to_bits(), Ordering::Relaxed);
    }
}

/// Metrics of the process.
#[derive(Debug)]
pub struct ProcessMetrics {
    pub(crate) cells: Sharded<ProcessBlock>,
    pub(crate) callers: crate::callers::Callers,
    pub(crate) called: crate::calls::CalledTargets,
    /// Stage of the shutdown, as an index into [`DrainState`].
    pub(crate) drain: AtomicU64,
    pub(crate) self_health: AtomicU64,
    pub(crate) flow_control: AtomicU64,
    pub(crate) buffered: AtomicU64,
    /// Overload level, as an index into [`OverloadLevel`].
    pub(crate) overload: AtomicU64,
    pub(crate) seldom: parking_lot::Mutex<Seldom>,
    /// True if proxies share a store, so that its series are exported.
    pub(crate) has_fleet: AtomicBool,
    /// Metrics of transactions and their store.
    pub transactions: Arc<TransactionMetrics>,
    /// Spans that wait for their export, and the counts of earlier ones.
    pub spans: Arc<SpanQueue>,
    /// Operators who watch live requests.
    pub tap: Arc<crate::Tap>,
    /// True if the voter is part of a working majority; none if this proxy does not vote.
    pub(crate) voter_up: parking_lot::Mutex<Option<bool>>,
}

/// Values that change so seldom that a mutex is the simplest solution.
#[derive(Debug, Default)]
pub(crate) struct Seldom {
    pub(crate) config: Option<ConfigInForce>,
    pub(crate) last_reload_successful: bool,
    pub(crate) cache: Option<crate::cache::CacheUsage>,
    pub(crate) problems: super::problems::ProblemCounts,
    /// Name and expiry time (seconds since 1970) of each certificate in use.
    pub(crate) certificates: Vec<(Arc<str>, u64)>,
    /// Place in the code and number of violated invariants.
    pub(crate) violations: Vec<(&'static str, u64)>,
}

/// Numbers of lines that were lost because their output was too slow or failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LostLogLines {
    /// Lines of the access log.
    pub(crate) access: u64,
    /// Lines of the diagnostic log on standard error.
    pub(crate) diagnostic: u64,
}

/// The configuration in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigInForce {
    /// Hash of the file as read, in hexadecimal.
    pub hash: String,
    /// Number of the snapshot, counted from 1.
    pub generation: u64,
    /// Time since which it is in force, in seconds since 1970.
    pub since: u64,
}

impl ProcessMetrics {
    pub(crate) fn new(layout: &Arc<Layout>) -> Self {
        Self {
            cells: Sharded::new(layout),
            callers: crate::callers::Callers::new(layout),
            called: crate::calls::CalledTargets::default(),
            drain: AtomicU64::new(0),
            self_health: AtomicU64::new(0),
            flow_control: AtomicU64::new(0),
            buffered: AtomicU64::new(0),
            overload: AtomicU64::new(0),
            seldom: parking_lot::Mutex::new(Seldom {
                last_reload_successful: true,
                ..Seldom::default()
            }),
            has_fleet: AtomicBool::new(false),
            transactions: Arc::default(),
            spans: Arc::new(SpanQueue::new(layout.workers)),
            tap: Arc::default(),
            voter_up: parking_lot::Mutex::default(),
        }
    }

    /// Counts a TLS handshake.
    pub fn tls_handshake(&self, worker: WorkerId, side: Side, result: TlsResult) {
        self.cells.add(worker, 1, |b| &b.tls[side][result]);
    }

    /// Records how late a timer of a worker fired.
    pub fn runtime_lag(&self, worker: WorkerId, lag: Duration) {
        self.cells.record(worker, lag, |b| &b.lag);
    }

    /// Counts a request that was shed.
    pub fn shed(&self, worker: WorkerId, scope: ShedScope, priority: Priority, reason: ShedReason) {
        self.cells.add(worker, 1, |b| &b.shed[scope][priority][reason]);
    }

    /// Counts a question to the store that proxies share.
    pub fn fleet_asked(&self, worker: WorkerId, question: FleetQuestion, result: FleetResult) {
        self.cells.add(worker, 1, |b| &b.fleet[question][result]);
    }

    /// Counts the connection of a worker to the store that proxies share, or its end.
    pub fn fleet_connected(&self, worker: WorkerId, is_open: bool) {
        let slot = self.cells.at(worker);
        match is_open {
            true => slot.block.fleet_connections.add(slot.access, 1),
            false => slot.block.fleet_connections.sub(slot.access, 1),
        }
    }

    /// Sets whether proxies share a store.
    pub fn set_fleet(&self, has_fleet: bool) {
        self.has_fleet.store(has_fleet, Ordering::Relaxed);
    }

    /// Sets whether the Raft voter of this proxy is part of a working majority.
    pub fn set_voter_up(&self, is_up: bool) {
        *self.voter_up.lock() = Some(is_up);
    }

    /// Counts lines of the access log that were lost because the writer was too slow or failed.
    pub(crate) fn access_log_dropped(&self, worker: WorkerId, lines: u64) {
        self.cells.add(worker, lines, |b| &b.access_log_dropped);
    }

    /// Lines that the logs have lost since the start.
    pub(crate) fn lost_log_lines(&self) -> LostLogLines {
        LostLogLines {
            access: self.cells.sum(|block| &block.access_log_dropped),
            diagnostic: super::diagnostics::lost_lines(),
        }
    }

    /// Counts a configuration that was read.
    pub fn config_reloaded(&self, result: ReloadResult, trigger: ReloadTrigger) {
        let slot = self.cells.at(WorkerId::CONTROL);
        slot.block.reloads[result][trigger].add(slot.access, 1);
        self.seldom.lock().last_reload_successful = match result {
            ReloadResult::Applied | ReloadResult::Unchanged => true,
            ReloadResult::Rejected => false,
        };
    }

    /// Sets the configuration in force.
    pub fn set_config(&self, config: ConfigInForce) {
        self.seldom.lock().config = Some(config);
    }

    /// Replaces the list of certificates in use: name and expiry time in seconds since 1970.
    pub fn set_certificates(&self, certificates: Vec<(Arc<str>, u64)>) {
        self.seldom.lock().certificates = certificates;
    }

    /// Sets the stage of the shutdown.
    pub fn set_drain_state(&self, state: DrainState) {
        self.drain.store(state.index() as u64, Ordering::Relaxed);
    }

    /// Counts a heartbeat that belongs to no known cluster.
    pub fn heartbeat_received(&self, worker: WorkerId, result: HeartbeatResult) {
        self.cells.add(worker, 1, |b| &b.heartbeats[result]);
    }

    /// Sets the overload level.
    pub fn set_overload(&self, level: OverloadLevel) {
        self.overload.store(level as u64, Ordering::Relaxed);
    }

    /// Sets the health of the process, from 0 (good) to 7.
    pub fn set_self_health(&self, score: u8) {
        self.self_health.store(u64::from(score), Ordering::Relaxed);
    }

    /// Sets the bytes of buffered bodies on disk.
    pub fn set_buffered(&self, bytes: u64) {
        self.buffered.store(bytes, Ordering::Relaxed);
    }

    /// Sets the bytes by which receive windows have grown.
    pub fn set_flow_control(&self, bytes: u64) {
        self.flow_control.store(bytes, Ordering::Relaxed);
    }

    /// Counts a violated invariant; `site` is its place in the code.
    #[cold]
    pub fn invariant_violated(&self, site: &'static str) {
        let mut seldom = self.seldom.lock();
        match seldom.violations.iter_mut().find(|(known, _)| *known == site) {
            Some((_, count)) => *count += 1,
            None => seldom.violations.push((site, 1)),
        }
    }
}
