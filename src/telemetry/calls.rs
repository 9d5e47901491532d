//! Calls by what was called, for `status` and the service graph, where the counters of routes and clusters cannot tell.
//!
//! That is so for pods that are called by address, for outside hosts, for each backend of a weighted route, and for the time that
//! TCP clients wait. Applications choose the names of hosts, so these counters are bounded in number and never become metrics.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use bellwether_core::Reason;
use bellwether_core::status::{EgressNote, Loss};
use parking_lot::Mutex;

use crate::cells::{Layout, nanos};
use crate::traffic::{RecentCounts, SampledCounter, TrafficWindow};
use crate::{ClusterMetrics, ProcessMetrics};

/// Greatest number of ports of outside hosts, and of ports inside the cluster. Neither kind can crowd out the other.
const MAX_OUTSIDE: usize = 128;
const MAX_INSIDE: usize = 256;
/// Number of samples without a call after which a target makes room for a new one.
const REPLACEABLE_AFTER: u32 = 300;
/// Number of samples for which an objection of the egress policy outlasts calls that it allows.
const OBJECTION_LASTS: u32 = 10;
/// Greatest number of other hosts that are noted for one target.
const MAX_OTHER_HOSTS: usize = 8;
/// The name under which the calls beyond the limits are counted.
pub const OTHER_HOSTS: &str = "(other)";

/// What a call is for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallTarget {
    /// `NAMESPACE/NAME`
    Service(Arc<str>),
    /// `NAMESPACE/NAME` of a pod whose port belongs to no Service.
    Pod(Arc<str>),
    /// A host name, or an address.
    Outside(Arc<str>),
}

impl CallTarget {
    /// Its name.
    pub const fn name(&self) -> &Arc<str> {
        match self {
            Self::Service(name) | Self::Pod(name) | Self::Outside(name) => name,
        }
    }

    const fn is_outside(&self) -> bool {
        matches!(self, Self::Outside(_))
    }
}

/// One port of a target.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallKey {
    /// What is called.
    pub target: CallTarget,
    /// The port that the application has connected to.
    pub port: u16,
    /// False if a call is a connection whose bytes are passed on.
    pub is_http: bool,
}

impl fmt::Display for CallKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.target.name() {
            name if name.contains(':') => write!(f, "[{name}]:{}", self.port),
            name => write!(f, "{name}:{}", self.port),
        }
    }
}

/// How a call has ended, unless it has succeeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallFailure {
    /// The server has responded with this status, which is 200 for a gRPC error.
    Status(u16),
    /// There was no complete response.
    Lost(Loss),
    /// The response was 403 or gRPC's `PERMISSION_DENIED`.
    Forbidden,
    /// A rate limit has refused it.
    Limited,
    /// The client has stopped waiting.
    Cancelled,
    /// The egress policy has refused it.
    Denied,
}

/// How a wait for a response has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitEnd {
    /// The server has responded after this time.
    Responded(Duration),
    /// The client has left after waiting for a while.
    GivenUp,
    /// In any other way.
    Over,
}

/// The waits of one handle since its start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WaitTotals {
    /// All of them.
    pub begun: u64,
    /// Those that have ended with a response.
    pub responded: u64,
    /// Those that their clients have given up.
    pub given_up: u64,
    /// Those that still last.
    pub waiting: u64,
    /// TCP connections that the server has ended without sending anything.
    pub dropped: u64,
    /// Those that it has closed after their clients had given up.
    pub signs_of_life: u64,
}

/// The latest objection of the egress policy. One target can have allowed and denied addresses, and `status` looks only once a
/// second, so the next allowed call must not erase it.
#[derive(Debug)]
struct Objection {
    note: EgressNote,
    samples: u32,
    has_allowed_since: bool,
}

/// The calls to one target. Ordering: Relaxed throughout; lone values.
#[derive(Debug)]
pub struct CallMetrics {
    layout: Arc<Layout>,
    calls: AtomicU64,
    retries: AtomicU64,
    /// Successful calls do not take this lock.
    failures: Mutex<Vec<(CallFailure, u64)>>,
    waits_begun: AtomicU64,
    waits_given_up: AtomicU64,
    waits_over: AtomicU64,
    dropped: AtomicU64,
    signs_of_life: AtomicU64,
    /// The waits that ended with a response, by their length.
    buckets: Box<[AtomicU64]>,
    open_connections: AtomicU32,
    hanging: AtomicU32,
    server_speaks_first: AtomicBool,
    idle_samples: AtomicU32,
    egress: Mutex<Option<Objection>>,
    other_hosts: Mutex<Vec<Arc<str>>>,
    /// The configured route of the latest failed request.
    failed_route: Mutex<Option<Arc<str>>>,
    /// Calls of the last seconds.
    pub recent: TrafficWindow,
}

impl CallMetrics {
    fn new(layout: &Arc<Layout>) -> Arc<Self> {
        Arc::new(Self {
            layout: Arc::clone(layout),
            calls: AtomicU64::new(0),
            retries: AtomicU64::new(0),
            failures: Mutex::default(),
            waits_begun: AtomicU64::new(0),
            waits_given_up: AtomicU64::new(0),
            waits_over: AtomicU64::new(0),
            dropped: AtomicU64::new(0),
            signs_of_life: AtomicU64::new(0),
            buckets: (0..=layout.latency.upper().len())
                .map(|_| AtomicU64::new(0))
                .collect(),
            open_connections: AtomicU32::new(0),
            hanging: AtomicU32::new(0),
            server_speaks_first: AtomicBool::new(false),
            idle_samples: AtomicU32::new(0),
            egress: Mutex::default(),
            other_hosts: Mutex::default(),
            failed_route: Mutex::default(),
            recent: TrafficWindow::default(),
        })
    }

    /// Counts a request that has ended, or a connection that has been opened or has failed to open.
    pub fn count_call(&self, failure: Option<CallFailure>, retries: u32) {
        self.calls.fetch_add(1, Ordering::Relaxed);
        if retries > 0 {
            self.retries.fetch_add(retries.into(), Ordering::Relaxed);
        }
        if let Some(failure) = failure {
            self.count_failure(failure);
        }
    }

    /// Counts the failure of a call that has been counted already.
    pub fn count_failure(&self, failure: CallFailure) {
        let mut failures = self.failures.lock();
        match failures.iter_mut().find(|(known, _)| *known == failure) {
            Some((_, count)) => *count += 1,
            None => failures.push((failure, 1)),
        }
    }

    /// Counts the start of a wait for a response; [`Self::end_wait`] is its counterpart.
    pub fn begin_wait(&self) {
        self.waits_begun.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts the end of a wait.
    pub fn end_wait(&self, end: WaitEnd) {
        let counter = match end {
            WaitEnd::Responded(time) => &self.buckets[self.layout.latency.bucket(nanos(time))],
            WaitEnd::GivenUp => &self.waits_given_up,
            WaitEnd::Over => &self.waits_over,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a TCP connection that the server has ended without sending anything.
    pub fn count_dropped(&self) {
        self.dropped.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts one that it has closed after its client had given up.
    pub fn count_sign_of_life(&self) {
        self.signs_of_life.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a TCP connection as open, until [`Self::connection_closed`].
    pub fn connection_opened(&self) {
        self.open_connections.fetch_add(1, Ordering::Relaxed);
    }

    /// Ends that count.
    pub fn connection_closed(&self) {
        self.open_connections.fetch_sub(1, Ordering::Relaxed);
    }

    /// Number of such connections.
    pub fn open_connections(&self) -> u32 {
        self.open_connections.load(Ordering::Relaxed)
    }

    /// Notes that so many requests wait far longer than usual.
    pub fn note_hanging(&self, count: u32) {
        self.hanging.fetch_max(count, Ordering::Relaxed);
    }

    /// The highest such number since the previous call.
    pub fn take_hanging(&self) -> u32 {
        self.hanging.swap(0, Ordering::Relaxed)
    }

    /// Notes which side has sent the first bytes of a connection.
    pub fn note_first_speaker(&self, is_server: bool) {
        self.server_speaks_first.store(is_server, Ordering::Relaxed);
    }

    /// True if a client that has just connected waits for a greeting, as in MySQL and SMTP.
    pub fn server_speaks_first(&self) -> bool {
        self.server_speaks_first.load(Ordering::Relaxed)
    }

    /// Notes the objection of the egress policy to the latest call, or that it had none.
    pub fn note_egress(&self, note: Option<EgressNote>) {
        match (note, &mut *self.egress.lock()) {
            (Some(note), objection) => {
                *objection = Some(Objection {
                    note,
                    samples: 0,
                    has_allowed_since: false,
                });
            }
            (None, Some(objection)) => objection.has_allowed_since = true,
            (None, None) => {}
        }
    }

    /// The latest objection, unless it is old and a call has been allowed since.
    pub fn egress(&self) -> Option<EgressNote> {
        self.egress
            .lock()
            .as_ref()
            .map(|objection| objection.note.clone())
    }

    /// Notes that a call has shown this target's name, but has gone to the address of another host. A policy must allow both.
    pub fn note_other_host(&self, host: Arc<str>) {
        let mut hosts = self.other_hosts.lock();
        if hosts.len() < MAX_OTHER_HOSTS && !hosts.contains(&host) {
            hosts.push(host);
        }
    }

    /// Those hosts.
    pub fn other_hosts(&self) -> Vec<Arc<str>> {
        self.other_hosts.lock().clone()
    }

    /// Notes the route of a failed request, so that `status` does not report the same failures twice.
    pub fn note_failed_route(&self, route: &Arc<str>) {
        *self.failed_route.lock() = Some(Arc::clone(route));
    }

    /// That route.
    pub fn failed_route(&self) -> Option<Arc<str>> {
        self.failed_route.lock().clone()
    }

    /// Number of calls since the start.
    pub fn calls(&self) -> u64 {
        self.calls.load(Ordering::Relaxed)
    }

    /// Number of retries since the start.
    pub fn retries(&self) -> u64 {
        self.retries.load(Ordering::Relaxed)
    }

    /// The calls that did not succeed.
    pub fn failures(&self) -> Vec<(CallFailure, u64)> {
        self.failures.lock().clone()
    }

    /// Reads the counters one after the other, so a wait that ends meanwhile may still count as lasting.
    pub fn waits(&self) -> WaitTotals {
        let responded = self
            .buckets
            .iter()
            .map(|count| count.load(Ordering::Relaxed))
            .sum();
        let given_up = self.waits_given_up.load(Ordering::Relaxed);
        let ended = responded + given_up + self.waits_over.load(Ordering::Relaxed);
        let begun = self.waits_begun.load(Ordering::Relaxed);
        WaitTotals {
            begun,
            responded,
            given_up,
            waiting: begun.saturating_sub(ended),
            dropped: self.dropped.load(Ordering::Relaxed),
            signs_of_life: self.signs_of_life.load(Ordering::Relaxed),
        }
    }

    /// The lower bound, upper bound and count of each bucket of response times that is not empty.
    pub fn latency(&self) -> impl Iterator<Item = (Duration, Duration, u64)> {
        let bounds = self.layout.latency.upper();
        let bound = |index: Option<usize>| Duration::from_nanos(index.map_or(0, |index| bounds[index]));
        let last = bounds.len().checked_sub(1);
        self.buckets.iter().enumerate().filter_map(move |(index, count)| {
            let count = count.load(Ordering::Relaxed);
            (count > 0).then(|| (bound(index.checked_sub(1)), bound(Some(index).min(last)), count))
        })
    }

    /// Moves the window on by one sample. To be called once a second.
    pub fn sample(&self) -> RecentCounts {
        self.egress.lock().take_if(|objection| {
            objection.samples = objection.samples.saturating_add(1);
            objection.has_allowed_since && objection.samples > OBJECTION_LASTS
        });
        let calls = self.calls();
        let counts = self.recent.sample(
            calls,
            |_, _| {},
            |report| {
                report(SampledCounter::Requests, calls);
                for (failure, count) in self.failures() {
                    match failure {
                        CallFailure::Status(status) => report(SampledCounter::Failed(status), count),
                        CallFailure::Lost(loss) => report(SampledCounter::Lost(loss), count),
                        CallFailure::Denied => report(SampledCounter::Rejected(Reason::Denied), count),
                        CallFailure::Forbidden | CallFailure::Limited | CallFailure::Cancelled => {}
                    }
                }
            },
        );
        match counts.requests {
            0 => _ = self.idle_samples.fetch_add(1, Ordering::Relaxed),
            _ => self.idle_samples.store(0, Ordering::Relaxed),
        }
        counts
    }
}

/// The targets that were called without a cluster of their own.
#[derive(Debug, Default)]
pub(crate) struct CalledTargets {
    /// Locked once for each connection and host.
    by_key: Mutex<BTreeMap<CallKey, Arc<CallMetrics>>>,
    /// Set once somebody reads the calls of clusters. Other proxies do not pay for counting them.
    has_reader: AtomicBool,
}

impl ProcessMetrics {
    /// The handle for the calls to this target. It stays until its place is needed, so that rare calls are remembered.
    pub fn calls_to(&self, key: CallKey) -> Arc<CallMetrics> {
        let mut known = self.called.by_key.lock();
        if let Some(metrics) = known.get(&key) {
            return Arc::clone(metrics);
        }
        let is_outside = key.target.is_outside();
        let rivals = || {
            known
                .iter()
                .filter(|(other, _)| other.target.is_outside() == is_outside)
        };
        let mut key = key;
        if rivals().count() >= if is_outside { MAX_OUTSIDE } else { MAX_INSIDE } {
            let idle_samples = |metrics: &CallMetrics| metrics.idle_samples.load(Ordering::Relaxed);
            let unused = rivals().filter(|(_, metrics)| Arc::strong_count(metrics) == 1);
            let longest = unused.max_by_key(|(_, metrics)| idle_samples(metrics));
            match longest.filter(|(_, metrics)| idle_samples(metrics) >= REPLACEABLE_AFTER) {
                Some((replaced, _)) => {
                    let replaced = replaced.clone();
                    known.remove(&replaced);
                }
                None if is_outside => {
                    key = CallKey {
                        target: CallTarget::Outside(OTHER_HOSTS.into()),
                        port: 0,
                        ..key
                    }
                }
                None => {
                    key = CallKey {
                        target: CallTarget::Pod(OTHER_HOSTS.into()),
                        port: 0,
                        ..key
                    }
                }
            }
        }
        Arc::clone(
            known
                .entry(key)
                .or_insert_with(|| CallMetrics::new(self.cells.shared_layout())),
        )
    }

    /// The same handle, if this target has been called before.
    pub fn known_calls_to(&self, key: &CallKey) -> Option<Arc<CallMetrics>> {
        self.called.by_key.lock().get(key).cloned()
    }

    /// All these handles.
    pub fn called_targets(&self) -> Vec<(CallKey, Arc<CallMetrics>)> {
        let known = self.called.by_key.lock();
        known
            .iter()
            .map(|(key, metrics)| (key.clone(), Arc::clone(metrics)))
            .collect()
    }

    /// Makes clusters count their calls from now on.
    pub fn count_calls_of_clusters(&self) {
        self.called.has_reader.store(true, Ordering::Relaxed);
    }
}

impl ClusterMetrics {
    /// The handle for its share of weighted routes. None if nobody would read it.
    #[inline]
    pub fn calls_to_count(&self) -> Option<&Arc<CallMetrics>> {
        let has_reader = self.process.called.has_reader.load(Ordering::Relaxed);
        has_reader.then(|| self.waits_to_count())
    }

    /// The same handle for the waits on its TCP connections, which `status` always reads.
    pub fn waits_to_count(&self) -> &Arc<CallMetrics> {
        self.calls
            .get_or_init(|| CallMetrics::new(self.cells.shared_layout()))
    }

    /// The same handle, if it has been used.
    pub fn calls(&self) -> Option<&Arc<CallMetrics>> {
        self.calls.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Recorder, RecorderSettings};

    #[test]
    fn a_rare_objection_is_not_erased_by_the_next_allowed_call() {
        let metrics = Recorder::new(RecorderSettings::default())
            .process()
            .calls_to(CallKey {
                target: CallTarget::Outside("pay.example".into()),
                port: 443,
                is_http: false,
            });
        metrics.note_egress(Some(EgressNote::WouldBeDenied("why".into())));
        metrics.note_egress(None);
        for _ in 0..=OBJECTION_LASTS {
            assert!(metrics.egress().is_some());
            metrics.sample();
        }
        assert_eq!(metrics.egress(), None);
    }

    #[test]
    fn hosts_beyond_the_limit_are_added_up_until_an_idle_one_makes_room() {
        let process = Recorder::new(RecorderSettings::default()).process();
        let key = |target| CallKey {
            target,
            port: 443,
            is_http: false,
        };
        let host = |number: usize| key(CallTarget::Outside(format!("host-{number}.example").into()));
        for number in 0..1000 {
            process.calls_to(host(number)).count_call(None, 0);
        }
        let all = process.called_targets();
        assert_eq!(all.len(), MAX_OUTSIDE + 1);
        assert_eq!(
            (&**all[0].0.target.name(), all[0].1.calls()),
            (OTHER_HOSTS, 1000 - MAX_OUTSIDE as u64)
        );
        let service = key(CallTarget::Service("shop/db".into()));
        process.calls_to(service.clone());
        assert!(process.known_calls_to(&service).is_some());

        for _ in 0..REPLACEABLE_AFTER + 10 {
            all[1].1.sample();
        }
        drop(all);
        process.calls_to(host(2000));
        assert!(process.known_calls_to(&host(2000)).is_some() && process.known_calls_to(&host(0)).is_none());
    }
}
