//! Endpoint: one address of a cluster, with its settings from the configuration or from discovery, and its state.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bellwether_core::Moment;
use bellwether_core::arbiter::{Arbiter, Availability, Opinion, OpinionSource};
use bellwether_core::balance::{Load, SavedLoad};
use bellwether_core::breaker::{self, Breaker};
use bellwether_core::ejection::{self, Ejection, EjectionStatus};
use bellwether_core::health::{Checks, HealthVerdict};
use bellwether_core::heartbeat::Beats;
use bellwether_core::idle::{self, IdleLimit};
use bellwether_core::last_response::LastResponse;
use bellwether_core::limit::{Places, Unseated};
use bellwether_core::outlier::{self, EndpointStats};
use bellwether_core::panic::may_stand_alone;
use bellwether_core::recent::Recent;
use bellwether_core::standby::Standby;
use bellwether_core::versioned::VersionedState;
use http::HeaderValue;
use parking_lot::Mutex;

use super::accept_queue::AcceptQueue;
use super::active_breaker::ActiveBreaker;
use super::http2_support::Http2Support;
use super::last_failure::LastFailure;
use super::liveness::Watched;
use super::load_query::LoadReporting;
use super::pool::EndpointConnections;
use bellwether_consistency::group::writing_reads::ReplicaCredit;
use bellwether_net::SocketAddress;
use bellwether_net::drill::DrillSwitch;
use bellwether_telemetry::{EndpointMetrics, Locality};

/// A member of a cluster in one snapshot.
#[derive(Debug)]
pub struct Endpoint {
    /// Address to connect to.
    pub address: SocketAddress,
    /// The address as text, for logs, labels and the `{endpoint}` template.
    pub label: Arc<str>,
    /// Configured host name: for SNI and certificate verification, and for `Host` if so configured.
    pub host: Arc<str>,
    /// `host` (with the port where it was given) as a field value.
    pub authority: HeaderValue,
    /// Label `name`: the name under which registries may report the endpoint.
    pub name: Option<Arc<str>>,
    /// All labels, for display.
    pub labels: Arc<BTreeMap<String, String>>,
    /// Share of traffic relative to the other endpoints; 0 drains the endpoint.
    pub weight: u32,
    /// Priority; lower numbers are used first.
    pub priority: u8,
    /// Failure domain.
    pub zone: Option<Arc<str>>,
    /// Whether that is the zone of this proxy; `None` unless both are known.
    pub locality: Option<Locality>,
    /// Results of recent attempts; `None` without outlier detection.
    pub stats: Option<Arc<EndpointStats>>,
    /// Circuit breakers, in the order of the cluster's plans.
    pub guards: Box<[ActiveBreaker]>,
    /// State that is kept over reloads.
    pub state: Arc<EndpointState>,
    /// Metrics of the endpoint.
    pub metrics: Arc<EndpointMetrics>,
}

impl Endpoint {
    /// True if the endpoint may be picked.
    pub fn is_usable(&self) -> bool {
        self.weight > 0 && self.state.availability().is_available()
    }

    /// True if the endpoint may get requests that no other can answer, as writes are for a leader. With `all_are_asked` (no
    /// endpoint of the cluster is in service) failed checks are ignored.
    pub fn is_usable_alone(&self, all_are_asked: bool) -> bool {
        self.weight > 0 && may_stand_alone(self.state.availability(), all_are_asked)
    }

    /// True if the endpoint is ejected and waits for a request that tests it.
    pub fn is_due(&self, now: Moment) -> bool {
        let awaits = self.weight > 0 && self.state.availability().awaits_probe();
        awaits && self.state.ejection.standing(now) == EjectionStatus::Due
    }
}

/// State of an address as a member of a cluster. Shared by all workers, kept over reloads.
#[derive(Debug)]
pub struct EndpointState {
    /// Unique number within the process; the key of connection pools.
    pub id: u64,
    /// Requests in flight, latency and success rate.
    pub load: Load,
    pub(super) load_reporting: LoadReporting,
    /// Opinions of all sources on the endpoint, and the availability that follows from them. Set them with
    /// [`Cluster::say`](super::Cluster::say), which also reports the change.
    pub arbiter: Arbiter,
    /// Times of the last answer, of the last local failure and of the last failed connect.
    pub last_response: LastResponse,
    /// Kind and time of the latest failed attempt.
    pub last_failure: LastFailure,
    /// Places under the limit per endpoint; used only where there is one.
    pub(super) places: LazyLock<Box<Places>>,
    pub(super) unseated: Unseated,
    /// State of the ejection; the arbiter has a copy.
    pub ejection: Arc<Ejection>,
    /// Latest times to the first byte, recorded where latency is compared.
    pub recent: Recent,
    /// Results of active health checks; `None` without checks.
    pub checks: Mutex<Option<Checks>>,
    pub(super) standby: Standby,
    /// True while health checks pass over HTTP/2, after the endpoint has refused one over HTTP/1.1.
    pub checks_need_http2: AtomicBool,
    /// Heartbeats and response headers in which the endpoint reported its own state.
    pub beats: LazyLock<Box<Mutex<Beats>>>,
    /// Detector of missing signs of life.
    pub(super) watched: LazyLock<Box<Mutex<Watched>>>,
    /// Greatest number of concurrent requests that the endpoint has asked for; `u32::MAX` if it has not.
    most: AtomicU32,
    tallies: VersionedState<EndpointStats>,
    breakers: VersionedState<Breaker>,
    /// Nanoseconds that a probe may take for an endpoint considered slow; 0 if it is not.
    slow: AtomicU64,
    /// True if a test connection to the endpoint is under way.
    is_test_connecting: AtomicBool,
    pub(super) connections: EndpointConnections,
    /// Time for which the endpoint keeps idle connections, as far as it has announced or shown it.
    pub idle: IdleLimit,
    /// Time from which on a TLS failure of this endpoint is logged again.
    pub(super) tls_told_again: Mutex<Moment>,
    /// True if the endpoint prefers HTTP/2 but accepts upgrades over HTTP/1.1 only.
    upgrades_over_http1: AtomicBool,
    /// Last accepted connection, and the connections that wait for one.
    pub(super) accept_queue: AcceptQueue,
    /// Support of HTTP/2, for gRPC calls.
    pub(super) http2: Http2Support,
    /// True if the endpoint leaves `Expect: 100-continue` unanswered.
    ignores_expect: AtomicBool,
    /// The failure that an operator is simulating, if any.
    pub drill: DrillSwitch,
    /// How many server errors it is still excused as the application of a replica.
    pub replica_credit: ReplicaCredit,
}

/// State of an endpoint for the next process, independent of this one's clock. Without the decisions of operators, which are
/// stored by name and handed over separately.
#[derive(Debug, Clone, PartialEq)]
pub struct SavedEndpoint {
    /// Latency and success rate.
    pub load: SavedLoad,
    /// State and remaining time of the ejection.
    pub ejection: ejection::SavedEjection,
    /// State of the endpoint's breaker, if it has one.
    pub breaker: Option<breaker::SavedBreaker>,
    /// Result of the health checks; `None` if the endpoint was not checked.
    pub verdict: Option<HealthVerdict>,
    /// Incarnation and sequence number of the newest heartbeat; older ones are rejected.
    pub newest: Option<(u64, u64)>,
    /// Time since the endpoint joined or returned; `None` if it was there from the start.
    pub joined_ago: Option<Duration>,
    /// Time for which the endpoint keeps idle connections.
    pub idle: idle::SavedIdleLimit,
}

impl EndpointState {
    /// Exports the state for the next process.
    pub fn save(&self, now: Moment) -> SavedEndpoint {
        let joined = self.arbiter.entered();
        SavedEndpoint {
            load: self.load.save(now),
            ejection: self.ejection.save(now),
            breaker: self.breakers.last().map(|breaker| breaker.save(now)),
            verdict: self.checks.lock().as_ref().map(Checks::verdict),
            newest: self.beats.lock().newest(),
            joined_ago: (joined > Moment::ZERO).then(|| now.since(joined)),
            idle: self.idle.save(now),
        }
    }

    /// Restores the state that the previous process exported.
    pub fn restored(saved: &SavedEndpoint, now: Moment) -> Self {
        let joined = saved.joined_ago.map_or(Moment::ZERO, |ago| now.minus(ago));
        let state = Self {
            load: Load::restored(&saved.load, now),
            idle: IdleLimit::restored(saved.idle, now),
            ..Self::new(joined)
        };
        state.ejection.restore(saved.ejection, now);
        *state.checks.lock() = saved.verdict.map(Checks::with);
        *state.beats.lock() = Beats::after(saved.newest);
        let down = |source, reason| {
            let evidence = "as the process before found".to_owned();
            state.arbiter.set(source, Opinion::Down, reason, evidence, now);
        };
        if saved.verdict.is_some_and(|verdict| !verdict.is_used()) {
            down(OpinionSource::Check, reason::CHECK_FAILED);
        }
        if state.ejection.is_out() {
            down(OpinionSource::Ejection, "taken_over");
        }
        if let Some(breaker) = &saved.breaker {
            state.breakers.put(Breaker::restored(breaker, now));
        }
        state
    }

    /// Creates the state of a new endpoint. `joined` is `Moment::ZERO` for endpoints that are there from the start.
    pub fn new(joined: Moment) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        Self {
            // Ordering: only uniqueness matters.
            id: NEXT.fetch_add(1, Ordering::Relaxed),
            load: Load::default(),
            arbiter: Arbiter::new(joined),
            last_response: LastResponse::new(),
            last_failure: LastFailure::default(),
            places: LazyLock::default(),
            unseated: Unseated::default(),
            ejection: Arc::default(),
            recent: Recent::new(),
            checks: Mutex::default(),
            standby: Standby::default(),
            load_reporting: LoadReporting::default(),
            checks_need_http2: AtomicBool::new(false),
            beats: LazyLock::default(),
            watched: LazyLock::default(),
            most: AtomicU32::new(u32::MAX),
            tallies: VersionedState::default(),
            breakers: VersionedState::default(),
            slow: AtomicU64::new(0),
            is_test_connecting: AtomicBool::new(false),
            connections: EndpointConnections::default(),
            idle: IdleLimit::new(),
            tls_told_again: Mutex::default(),
            upgrades_over_http1: AtomicBool::new(false),
            accept_queue: AcceptQueue::new(),
            http2: Http2Support::default(),
            ignores_expect: AtomicBool::new(false),
            drill: DrillSwitch::default(),
            replica_credit: ReplicaCredit::default(),
        }
    }

    /// True if the endpoint accepts upgrades over HTTP/1.1 only, although it prefers HTTP/2.
    pub(super) fn upgrades_over_http1(&self) -> bool {
        // Ordering: Relaxed; a lone value, and to find out once more does no harm.
        self.upgrades_over_http1.load(Ordering::Relaxed)
    }

    /// Records whether upgrades need HTTP/1.1.
    pub(super) fn set_upgrades_over_http1(&self, is_so: bool) {
        // Ordering: Relaxed, as above.
        self.upgrades_over_http1.store(is_so, Ordering::Relaxed);
    }

    /// True if the endpoint leaves `Expect: 100-continue` unanswered.
    pub fn ignores_expect(&self) -> bool {
        // Ordering: Relaxed; a lone value, and to find out once more does little harm.
        self.ignores_expect.load(Ordering::Relaxed)
    }

    /// Records whether `Expect: 100-continue` stays unanswered.
    pub fn set_ignores_expect(&self, is_so: bool) {
        // Ordering: Relaxed, as above.
        self.ignores_expect.store(is_so, Ordering::Relaxed);
    }

    /// Availability of the endpoint, and the sources that are against it. One atomic load.
    pub fn availability(&self) -> Availability {
        self.arbiter.availability()
    }

    /// Results of recent attempts, over the window of the settings.
    pub fn stats(&self, settings: &outlier::OutlierSettings) -> Arc<EndpointStats> {
        self.tallies.take(
            |stats| stats.fits(settings),
            |last| EndpointStats::after(last.map(|last| &**last), settings),
        )
    }

    /// Circuit breaker that all routes to the endpoint share.
    pub fn breaker(&self, settings: &breaker::BreakerSettings, now: Moment) -> Arc<Breaker> {
        self.breakers.breaker(settings, now)
    }

    /// Marks the endpoint as slow until a probe takes at most `bound`; `None` removes the mark.
    pub(super) fn set_slow(&self, bound: Option<Duration>) {
        let nanos = bound.map_or(0, |bound| u64::try_from(bound.as_nanos()).unwrap_or(u64::MAX));
        self.slow.store(nanos, Ordering::Relaxed);
    }

    /// True if the endpoint is considered slow, and therefore gets almost no traffic that could show otherwise.
    pub(super) fn is_suspect(&self) -> bool {
        self.slow.load(Ordering::Relaxed) > 0
    }

    /// True if a probe that took this long confirms that the endpoint is slow.
    pub(super) fn is_still_slow(&self, took: Duration) -> bool {
        let bound = self.slow.load(Ordering::Relaxed);
        bound > 0 && took.as_nanos() > u128::from(bound)
    }

    /// Claims the test connection; false if another one is under way.
    pub(super) fn begin_test_connect(&self) -> bool {
        // Ordering: Relaxed; the exchange only decides which caller makes the test.
        !self.is_test_connecting.swap(true, Ordering::Relaxed)
    }

    pub(super) fn end_test_connect(&self) {
        // Ordering: Relaxed, as above.
        self.is_test_connecting.store(false, Ordering::Relaxed);
    }

    pub(super) fn forget_latencies(&self) {
        self.load.forget();
        self.recent.clear();
    }

    /// Forgets latencies and failures from before the endpoint returned to service.
    pub(super) fn starts_anew(&self, now: Moment) {
        self.forget_latencies();
        if let Some(stats) = self.tallies.last() {
            stats.clear(now);
        }
    }

    // Ordering (all of the following): each value stands alone and a reader may act on one that is a moment old.

    /// Stores the greatest number of concurrent requests that the endpoint asks for; `None` for any number.
    pub(super) fn ask_at_most(&self, most: Option<u32>) {
        self.most.store(most.unwrap_or(u32::MAX), Ordering::Relaxed);
    }

    pub(super) fn asked_at_most(&self) -> u32 {
        self.most.load(Ordering::Relaxed)
    }

    /// Number of open connections over all workers.
    pub fn connections(&self) -> u32 {
        self.connections.open()
    }
}

/// Reasons of opinions, as they appear in events. Each belongs to one source, so that an event does not have to name the source
/// separately.
pub mod reason {
    /// Discovery lists the endpoint.
    pub(crate) const LISTED: &str = "listed";
    /// Discovery lists the endpoint with the weight 0.
    pub(crate) const WEIGHT_ZERO: &str = "weight_zero";
    /// The endpoint's zone is drained.
    pub const ZONE_DRAINED: &str = "zone_drained";
    /// Discovery or the configuration no longer lists the endpoint.
    pub(crate) const NOT_LISTED: &str = "not_listed";
    /// An operator drained the endpoint.
    pub const DRAINED: &str = "drained";
    /// An operator restored the endpoint, or the override ended.
    pub const RESTORED: &str = "restored";
    /// Active checks pass.
    pub const CHECK_PASSED: &str = "check_passed";
    /// Active checks get an answer that is not as expected.
    pub const CHECK_FAILED: &str = "check_failed";
    /// Active checks get no connection, or one that breaks.
    pub const CHECK_REFUSED: &str = "check_refused";
    /// Active checks get no answer in time.
    pub const CHECK_TIMEOUT: &str = "check_timeout";
    /// The endpoint is new and will be used after its first passed check.
    pub const CHECK_PENDING: &str = "check_pending";
    /// The endpoint reports nothing about itself, or its report has expired.
    pub(crate) const AGENT_SILENT: &str = "agent_silent";
    /// The endpoint reports that it is healthy.
    pub(crate) const AGENT_UP: &str = "agent_up";
    /// The endpoint reports that it is shutting down.
    pub(crate) const AGENT_DRAIN: &str = "agent_drain";
    /// The endpoint reports that it cannot serve.
    pub(crate) const AGENT_DOWN: &str = "agent_down";
    /// No sign of life was ever received.
    pub(crate) const HEARTBEAT_NONE: &str = "heartbeat_none";
    /// Signs of life arrive as expected.
    pub(crate) const HEARTBEAT_FINE: &str = "heartbeat_fine";
    /// The next sign of life is late.
    pub(crate) const HEARTBEAT_LATE: &str = "heartbeat_late";
    /// Signs of life have stopped.
    pub(crate) const HEARTBEAT_LOST: &str = "heartbeat_lost";
    /// Signs of life have stopped, but as many endpoints as allowed are out already.
    pub const HEARTBEAT_KEPT: &str = "heartbeat_kept";
    /// Signs of life have stopped, but this process is itself too starved of CPU or memory to judge.
    pub(crate) const HEARTBEAT_UNSURE: &str = "heartbeat_unsure";
    /// Heartbeats are no longer monitored.
    pub(crate) const HEARTBEAT_OFF: &str = "heartbeat_off";
    /// The endpoint's breaker is open: routes that use it avoid the endpoint.
    pub(crate) const BREAKER_OPEN: &str = "breaker_open";
    /// The endpoint's breaker is closed.
    pub(crate) const BREAKER_CLOSED: &str = "breaker_closed";
    /// Active checks are off.
    pub const CHECK_OFF: &str = "check_off";
}
