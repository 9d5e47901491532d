//! The registry of metric handles, and the response to a scrape.
//!
//! Handles are found by name: a reload that still uses a name gets the same handle, so its counters continue. When a
//! handle is no longer in use (route renamed, endpoint gone, last request of the old configuration finished), it is
//! exported for another ten minutes, so that its last events are scraped, and then dropped. So nothing leaks, and nothing
//! has to be removed by hand. Gauges end earlier, with their subject ([`Recorder::set_current`]).
//!
//! A scrape copies the list of handles under a mutex that no worker ever takes, adds up their cells, and writes the result
//! to a new page. The page keeps nothing from earlier scrapes, so it cannot disagree with the cells.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::cells::{Bounds, Layout};
use super::handles::{
    BreakerMetrics, ClusterMetrics, EndpointMetrics, ListenerMetrics, ProcessMetrics, QuicMetrics,
    RateMetrics, RouteMetrics, TcpMetrics,
};
use super::page::Scrape;
use super::process::ProcessUsage;
use super::stream::{ScrapeStream, Subject};
use super::zeros::{ShownZeros, Zeros};

/// Settings of a [`Recorder`].
#[derive(Debug, Clone)]
pub struct RecorderSettings {
    /// Number of data-plane workers; their [`WorkerId`](super::WorkerId)s are 0 to `workers` - 1.
    pub workers: usize,
    /// Labels added to every series.
    pub labels: Vec<(String, String)>,
    /// Buckets of the durations of requests, attempts and connects.
    pub buckets: Bounds,
    /// Maximum number of endpoints per cluster that have series of their own.
    pub max_endpoints: usize,
    /// Build information, exported as `bellwether_build_info`.
    pub build: BuildInfo,
}

impl Default for RecorderSettings {
    fn default() -> Self {
        Self {
            workers: 1,
            labels: Vec::new(),
            buckets: Bounds::latency(),
            max_endpoints: 100,
            build: BuildInfo::default(),
        }
    }
}

/// Versions from which this program was built.
#[derive(Debug, Clone, Copy)]
pub struct BuildInfo {
    /// Version of the package.
    pub version: &'static str,
    /// Revision of the sources, or "unknown".
    pub revision: &'static str,
    /// Version of the compiler, or "unknown".
    pub rustc: &'static str,
}

impl Default for BuildInfo {
    fn default() -> Self {
        Self {
            version: env!("CARGO_PKG_VERSION"),
            revision: "unknown",
            rustc: "unknown",
        }
    }
}

/// Time for which an unused handle is still exported.
const KEEP_UNUSED: Duration = Duration::from_secs(600);

/// Name of the handle for all endpoints above the limit.
const OTHER: &str = "other";

/// Name of the route for requests that matched none.
const NO_ROUTE: &str = "none";

/// Owner of all handles of one proxy instance.
#[derive(Debug)]
pub struct Recorder {
    pub(crate) layout: Arc<Layout>,
    build: BuildInfo,
    process: Arc<ProcessMetrics>,
    unrouted: Arc<RouteMetrics>,
    known: Mutex<KnownMetrics>,
}

/// A handle, and the time since which it has been unused.
#[derive(Debug)]
struct KnownHandle<H> {
    handle: Arc<Registered<H>>,
    unused_since: Option<Instant>,
    was_current: bool,
}

/// The recorder's own reference to a handle. Scrapes share it, so that they do not count as users of the handle.
#[derive(Debug)]
pub(crate) struct Registered<H> {
    handle: Arc<H>,
    // Ordering: Relaxed; it only chooses what is shown.
    is_removed: AtomicBool,
}

impl<H> Registered<H> {
    pub(crate) fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Relaxed)
    }
}

/// Handles of the listeners, routes, clusters, endpoints and breakers that are in force.
#[derive(Debug, Default)]
pub struct CurrentHandles(HashSet<usize>);

impl CurrentHandles {
    /// Adds a handle, which is known by its address.
    pub fn add<H>(&mut self, handle: &Arc<H>) {
        self.0.insert(Arc::as_ptr(handle).addr());
    }

    fn mark<K, H>(&self, named: &mut ByKey<K, KnownHandle<H>>) {
        named.values_mut().for_each(|entry| {
            let is_current = self.0.contains(&Arc::as_ptr(&entry.handle.handle).addr());
            entry.was_current |= is_current;
            // Internal routes, such as the steps of transactions, are never listed.
            let is_removed = !is_current && (entry.was_current || entry.is_unused());
            entry.handle.is_removed.store(is_removed, Ordering::Relaxed);
        });
    }
}

impl<H> Deref for Registered<H> {
    type Target = H;

    fn deref(&self) -> &H {
        &self.handle
    }
}

impl<H> KnownHandle<H> {
    fn new(handle: Arc<H>) -> Self {
        Self {
            handle: Arc::new(Registered {
                handle,
                is_removed: AtomicBool::new(false),
            }),
            was_current: false,
            unused_since: None,
        }
    }

    /// The handle, for a user that keeps its series alive.
    fn share(&self) -> Arc<H> {
        Arc::clone(&self.handle.handle)
    }

    fn is_unused(&self) -> bool {
        Arc::strong_count(&self.handle.handle) == 1
    }

    /// Updates the time since which the handle has been unused; false if that is too long ago.
    fn keep(&mut self, now: Instant) -> bool {
        if !self.is_unused() {
            self.unused_since = None;
            return true;
        }
        let since = *self.unused_since.get_or_insert(now);
        now.saturating_duration_since(since) < KEEP_UNUSED
    }
}

/// Scope, route and cluster; a name is empty if the scope has none.
type BreakerKey = (&'static str, Arc<str>, Arc<str>);
/// Smaller than a tree for the few endpoints of a cluster. Without a random seed, so that `Debug` output can be compared.
type ByKey<K, V> = HashMap<K, V, BuildHasherDefault<DefaultHasher>>;
type ByName<H> = ByKey<Arc<str>, KnownHandle<H>>;

#[derive(Debug)]
struct KnownMetrics {
    labels: Vec<(String, String)>,
    max_endpoints: usize,
    zeros: Zeros,
    listeners: ByName<ListenerMetrics>,
    /// Additional handles of TCP listeners.
    tcp: ByName<TcpMetrics>,
    /// Additional handles of listeners with HTTP/3.
    quic: ByName<QuicMetrics>,
    routes: ByName<RouteMetrics>,
    clusters: ByName<ClusterMetrics>,
    /// Circuit breakers by scope, route and cluster.
    breakers: ByKey<BreakerKey, KnownHandle<BreakerMetrics>>,
    /// Rate limits by route and policy.
    rates: ByKey<(Arc<str>, Arc<str>), KnownHandle<RateMetrics>>,
    /// Endpoints by cluster, then by address.
    endpoints: ByKey<Arc<str>, ByName<EndpointMetrics>>,
    /// Number of times that an endpoint got the shared handle because of `max_endpoints`.
    folded: u64,
}

/// Returns the handle of `name`, and creates it if it is missing.
fn find<H>(named: &mut ByName<H>, name: &str, make: impl FnOnce(Arc<str>) -> H) -> Arc<H> {
    if let Some(entry) = named.get(name) {
        return entry.share();
    }
    let name: Arc<str> = name.into();
    let handle = Arc::new(make(Arc::clone(&name)));
    named.insert(name, KnownHandle::new(Arc::clone(&handle)));
    handle
}

fn count_in_use<H>(named: &ByName<H>) -> usize {
    named
        .values()
        .filter(|entry| entry.unused_since.is_none())
        .count()
}

/// Handles in the order of their keys, which is that of a scrape.
fn handles<K: Ord, H>(named: &ByKey<K, KnownHandle<H>>) -> Vec<Arc<Registered<H>>> {
    sorted(named).map(|entry| Arc::clone(&entry.handle)).collect()
}

fn sorted<K: Ord, V>(map: &ByKey<K, V>) -> impl Iterator<Item = &V> {
    let mut entries: Vec<_> = map.iter().collect();
    entries.sort_unstable_by_key(|(key, _)| *key);
    entries.into_iter().map(|(_, value)| value)
}

/// Handles whose number grows with the routes and clusters, copied for one scrape.
struct RoutingHandles {
    zeros: Zeros,
    routes: Vec<Arc<Registered<RouteMetrics>>>,
    clusters: Vec<Arc<Registered<ClusterMetrics>>>,
    breakers: Vec<Arc<Registered<BreakerMetrics>>>,
    rates: Vec<Arc<Registered<RateMetrics>>>,
    endpoints: Vec<Arc<Registered<EndpointMetrics>>>,
}

impl RoutingHandles {
    fn of(known: &KnownMetrics) -> Self {
        let size = count_in_use(&known.routes).max(count_in_use(&known.clusters));
        Self {
            zeros: known.zeros.at_size(size),
            routes: handles(&known.routes),
            clusters: handles(&known.clusters),
            breakers: handles(&known.breakers),
            rates: handles(&known.rates),
            endpoints: sorted(&known.endpoints).flat_map(handles).collect(),
        }
    }

    /// The handles in the order of a scrape, each with the zeros that it shows.
    fn subjects(&self) -> Vec<(Subject, ShownZeros)> {
        let zeros = self.zeros;
        let used = self.routes.iter().filter(|route| route.cells.is_used());
        let used_routes: HashSet<_> = used.map(|route| &route.name).collect();
        let used = self.clusters.iter().filter(|cluster| cluster.cells.is_used());
        let used_clusters: HashSet<_> = used.map(|cluster| &cluster.name).collect();
        let mut subjects = Vec::new();
        let mut add = |subject, is_used| subjects.push((subject, zeros.of_handle(is_used)));
        for route in &self.routes {
            add(Subject::Route(Arc::clone(route)), route.cells.is_used());
        }
        for breaker in &self.breakers {
            let is_used = used_routes.contains(&breaker.route) || used_clusters.contains(&breaker.cluster);
            add(
                Subject::Breaker(Arc::clone(breaker)),
                is_used || breaker.cells.is_used(),
            );
        }
        for rate in &self.rates {
            add(Subject::Rate(Arc::clone(rate)), used_routes.contains(&rate.route));
        }
        for cluster in &self.clusters {
            add(Subject::Cluster(Arc::clone(cluster)), cluster.cells.is_used());
        }
        for cluster in &self.clusters {
            add(
                Subject::ClusterState(Arc::clone(cluster)),
                cluster.cells.is_used() || cluster.is_watched(),
            );
        }
        for endpoint in &self.endpoints {
            add(
                Subject::Endpoint(Arc::clone(endpoint)),
                used_clusters.contains(&endpoint.cluster),
            );
        }
        subjects
    }
}

impl Recorder {
    /// A recorder without any listener, route or cluster yet.
    pub fn new(settings: RecorderSettings) -> Self {
        let layout = Arc::new(Layout {
            workers: settings.workers,
            latency: settings.buckets,
            overhead: Bounds::overhead(),
            attempts: Bounds::of_counts(vec![1, 2, 3, 4, 5]),
            lasting: Bounds::lasting(),
            woken: Mutex::default(),
        });
        Self {
            build: settings.build,
            process: Arc::new(ProcessMetrics::new(&layout)),
            unrouted: Arc::new(RouteMetrics::new(NO_ROUTE.into(), &layout)),
            known: Mutex::new(KnownMetrics {
                labels: settings.labels,
                max_endpoints: settings.max_endpoints,
                zeros: Zeros::Auto,
                listeners: ByKey::default(),
                tcp: ByKey::default(),
                quic: ByKey::default(),
                routes: ByKey::default(),
                clusters: ByKey::default(),
                breakers: ByKey::default(),
                rates: ByKey::default(),
                endpoints: ByKey::default(),
                folded: 0,
            }),
            layout,
        }
    }

    /// Changes the settings that a reload may change. Workers and buckets may not change, because cells are created for
    /// them.
    pub fn reconfigure(&self, labels: Vec<(String, String)>, max_endpoints: usize, zeros: Zeros) {
        let mut known = self.known.lock();
        known.labels = labels;
        known.max_endpoints = max_endpoints;
        known.zeros = zeros;
    }

    /// Buckets of response times.
    pub fn buckets(&self) -> &Bounds {
        &self.layout.latency
    }

    /// Handle for the metrics of the process.
    pub fn process(&self) -> Arc<ProcessMetrics> {
        Arc::clone(&self.process)
    }

    /// Counts of the callers in a mesh, by peer and port.
    pub fn callers(&self) -> Vec<crate::CallerCount> {
        self.process.callers.counts()
    }

    /// The handle for requests that matched no route (`route="none"`).
    pub fn unrouted(&self) -> Arc<RouteMetrics> {
        Arc::clone(&self.unrouted)
    }

    /// Handle of this listener. It stays the same while it is in use, and ten minutes longer.
    pub fn listener(&self, name: &str) -> Arc<ListenerMetrics> {
        find(&mut self.known.lock().listeners, name, |name| {
            ListenerMetrics::new(name, &self.layout)
        })
    }

    /// Additional handle of this listener, if it is a TCP listener.
    pub fn tcp(&self, listener: &str) -> Arc<TcpMetrics> {
        find(&mut self.known.lock().tcp, listener, |name| {
            TcpMetrics::new(name, &self.layout)
        })
    }

    /// Additional handle of this listener, if it has HTTP/3.
    pub fn quic(&self, listener: &str) -> Arc<QuicMetrics> {
        find(&mut self.known.lock().quic, listener, |listener| QuicMetrics {
            listener,
            cells: super::cells::Sharded::new(&self.layout),
        })
    }

    /// Handle of this route.
    pub fn route(&self, name: &str) -> Arc<RouteMetrics> {
        if name == NO_ROUTE {
            return self.unrouted();
        }
        find(&mut self.known.lock().routes, name, |name| {
            RouteMetrics::new(name, &self.layout)
        })
    }

    /// A second handle with the name of a route that serves both directions. Its series have one more label, so a query for the
    /// name still finds both.
    pub fn outbound_route(&self, name: &str) -> Arc<RouteMetrics> {
        find(&mut self.known.lock().routes, &format!("{name} outbound"), |_| {
            let mut metrics = RouteMetrics::new(name.into(), &self.layout);
            metrics.is_outbound = true;
            metrics
        })
    }

    /// Handle of this cluster.
    pub fn cluster(&self, name: &str) -> Arc<ClusterMetrics> {
        find(&mut self.known.lock().clusters, name, |name| {
            ClusterMetrics::new(name, &self.layout, Arc::clone(&self.process))
        })
    }

    /// Handle of the circuit breaker of this scope, route and cluster; a name is empty if the scope has none.
    pub fn breaker(&self, scope: &'static str, route: &str, cluster: &str) -> Arc<BreakerMetrics> {
        let key: BreakerKey = (scope, route.into(), cluster.into());
        let mut known = self.known.lock();
        let entry = known
            .breakers
            .entry(key)
            .or_insert_with_key(|(scope, route, cluster)| {
                let (route, cluster) = (Arc::clone(route), Arc::clone(cluster));
                KnownHandle::new(Arc::new(BreakerMetrics::new(scope, route, cluster, &self.layout)))
            });
        entry.share()
    }

    /// Handle of a rate limit of this route.
    pub fn rate_limit(&self, route: &str, policy: &str) -> Arc<RateMetrics> {
        let mut known = self.known.lock();
        let entry = known
            .rates
            .entry((route.into(), policy.into()))
            .or_insert_with_key(|(route, policy)| {
                let (route, policy) = (Arc::clone(route), Arc::clone(policy));
                KnownHandle::new(Arc::new(RateMetrics::new(route, policy, &self.layout)))
            });
        entry.share()
    }

    /// Handle of this endpoint, or the shared one if the cluster already has `max_endpoints` handles.
    pub fn endpoint(&self, cluster: &str, endpoint: &str) -> Arc<EndpointMetrics> {
        let mut known = self.known.lock();
        let known = &mut *known;
        let cluster: Arc<str> = cluster.into();
        let named = known.endpoints.entry(Arc::clone(&cluster)).or_default();
        if let Some(entry) = named.get(endpoint) {
            return entry.share();
        }
        let fits = |named: &ByName<EndpointMetrics>| {
            named.len() - usize::from(named.contains_key(OTHER)) < known.max_endpoints
        };
        if !fits(named) {
            // The handle of an endpoint that has left makes room for a new one.
            let unused = named
                .iter()
                .filter(|(name, entry)| &***name != OTHER && entry.is_unused());
            let oldest =
                unused.min_by_key(|(name, entry)| (entry.unused_since.is_none(), entry.unused_since, *name));
            if let Some(oldest) = oldest.map(|(name, _)| Arc::clone(name)) {
                named.remove(&oldest);
            }
        }
        let folded = !fits(named);
        known.folded += u64::from(folded);
        let name = if folded { OTHER } else { endpoint };
        find(named, name, |name| {
            EndpointMetrics::new(cluster, name, folded, &self.layout)
        })
    }

    /// Response to `GET /metrics`, in the Prometheus text format 0.0.4.
    ///
    /// Takes time for each series and reads `/proc`, but neither waits for a worker nor makes one wait. The first
    /// call also calibrates the exporter's clock, which may take up to 0.2 s of one thread.
    pub fn render(&self) -> String {
        self.stream(usize::MAX).collect()
    }

    /// The same text in chunks of about `chunk_size` bytes. The stream holds no lock, so it may be read at any pace.
    pub fn stream(&self, chunk_size: usize) -> ScrapeStream {
        self.retire(Instant::now());
        let known = self.known.lock();
        let listeners = handles(&known.listeners);
        let tcp = handles(&known.tcp);
        let quic = handles(&known.quic);
        let routing = RoutingHandles::of(&known);
        let folded = known.folded;
        let labels = known.labels.clone();
        drop(known);

        let mut scrape = Scrape::new(labels);
        for listener in &listeners {
            scrape.is_removed = listener.is_removed();
            listener.cells.export(&mut scrape, &[&listener.name]);
        }
        scrape.is_removed = false;
        for quic in &quic {
            quic.cells.export(&mut scrape, &[&quic.listener]);
        }
        for tcp in &tcp {
            tcp.cells.export(&mut scrape, &[&tcp.listener]);
            if let Some(postgres) = tcp.postgres.get() {
                postgres.cells.export(&mut scrape, &[&tcp.listener]);
                if let Some(pool) = postgres.pool.get() {
                    pool.export(&mut scrape, &[&tcp.listener]);
                }
            }
        }
        scrape.route(&self.unrouted);
        scrape.folded(folded);
        self.process.callers.export(&mut scrape);
        scrape.transactions(&self.process.transactions);
        scrape.spans(&self.process.spans);
        scrape.process(&self.process, self.build);
        if let Some(usage) = ProcessUsage::read() {
            scrape.usage(&usage);
        }
        ScrapeStream::new(scrape, routing.subjects(), chunk_size)
    }

    /// Ends the gauges of all that has left the configuration or discovery. That cannot wait until a handle is unused,
    /// because an open connection can hold its route and its cluster for hours.
    pub fn set_current(&self, current: &CurrentHandles) {
        let mut known = self.known.lock();
        current.mark(&mut known.listeners);
        current.mark(&mut known.routes);
        current.mark(&mut known.clusters);
        current.mark(&mut known.breakers);
        known.endpoints.values_mut().for_each(|named| current.mark(named));
    }

    /// Drops handles that have been unused for too long. Called by every scrape, and at intervals.
    pub fn retire(&self, now: Instant) {
        let mut known = self.known.lock();
        known.listeners.retain(|_, entry| entry.keep(now));
        known.quic.retain(|_, entry| entry.keep(now));
        known.tcp.retain(|_, entry| entry.keep(now));
        known.routes.retain(|_, entry| entry.keep(now));
        known.clusters.retain(|_, entry| entry.keep(now));
        known.breakers.retain(|_, entry| entry.keep(now));
        known.rates.retain(|_, entry| entry.keep(now));
        known.endpoints.retain(|_, named| {
            named.retain(|_, entry| entry.keep(now));
            !named.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use bellwether_core::Reason;

    use super::super::exposition::Exposition;
    use super::super::labels::{ConnectionRejection, OutcomeLabel, RetryResult};
    use super::super::{AttemptEnd, ConfigInForce, IsShown, RequestEnd, WorkerId, names};
    use super::*;
    use bellwether_core::retry::RetryTrigger;

    const W0: WorkerId = WorkerId::new(0);
    const W1: WorkerId = WorkerId::new(1);

    fn recorder() -> Recorder {
        Recorder::new(RecorderSettings {
            workers: 2,
            max_endpoints: 2,
            ..RecorderSettings::default()
        })
    }

    fn end(code: u16, outcome: OutcomeLabel, millis: u64) -> RequestEnd {
        RequestEnd {
            code,
            outcome,
            duration: Duration::from_millis(millis),
            ttfb: Some(Duration::from_millis(millis)),
            overhead: Some(Duration::from_micros(40)),
            attempts: 1,
        }
    }

    #[test]
    fn a_scrape_of_everything_is_strictly_valid_and_lists_only_the_register() {
        let recorder = recorder();
        let (_l, route) = (recorder.listener("web"), recorder.route("api"));
        let tcp = recorder.tcp("db");
        tcp.show_postgres_pool();
        let _quic = recorder.quic("web");
        let _b = recorder.breaker("route", "api", "");
        let _limit = recorder.rate_limit("api", "client_ip");
        let (cluster, endpoint) = (
            recorder.cluster("backend"),
            recorder.endpoint("backend", "10.0.0.1:80"),
        );
        cluster.show(IsShown::Yes, IsShown::Yes);
        cluster
            .copies
            .lock()
            .endpoints
            .push(("10.0.0.1:80".into(), Default::default()));
        cluster.show_breakers(&[1, 0, 0, 0, 0, 0]);
        endpoint.set_phi(Some(0.5));
        let adaptive = bellwether_core::adaptive::Adaptive::new();
        let range = bellwether_core::adaptive::Range { min: 1, max: 9 };
        cluster.show_concurrency(Some(adaptive.readings(range)));
        cluster.overload.count_shed();
        cluster.zone_attempt(W0, crate::Locality::SameZone);
        route.show_consistency(Some(crate::ConsistencyLabel::Leader));
        cluster.show_leader(Some(crate::LeaderSeen {
            leader: Some("10.0.0.1:80".into()),
            staleness: vec![("10.0.0.2:80".into(), Duration::from_secs(1))],
            ..Default::default()
        }));
        let process = recorder.process();
        process.set_certificates(vec![("edge".into(), 2_000_000_000)]);
        process.invariant_violated("test");
        process.set_fleet(true);
        let _caller = process.caller_connected(W0, None, 80);
        route.grpc_error(W0, 12);
        process.seldom.lock().problems = [(("down", "later", "backend".to_owned()), 1)].into();
        process.set_voter_up(true);
        process.set_cache(Some(crate::CacheUsage::default()));
        route.cache_result(W0, crate::CacheResult::Hit);
        process.transactions.show_store("file");
        process
            .transactions
            .show_step("api", "pay", bellwether_consistency::transaction::Verb::Do);
        let config = ConfigInForce {
            hash: "ab".to_owned(),
            generation: 1,
            since: 1,
        };
        process.set_config(config);

        let scrape = Exposition::parse(&recorder.render()).unwrap();
        let shown: Vec<&str> = scrape
            .families
            .iter()
            .map(|family| family.name.as_str())
            .collect();
        let registered: Vec<&str> = names::all().map(|metric| metric.name).collect();
        assert_eq!(shown, registered);
        for (family, metric) in scrape.families.iter().zip(names::all()) {
            assert_eq!(family.kind, metric.kind.word(), "{}", metric.name);
            for sample in &family.samples {
                let labels: Vec<&str> = sample
                    .labels
                    .iter()
                    .map(|(name, _)| name.as_str())
                    .filter(|n| *n != "le")
                    .collect();
                assert_eq!(labels, metric.labels, "{}", metric.name);
            }
        }
    }

    #[test]
    fn what_workers_and_the_control_plane_count_is_added_up() {
        let recorder = recorder();
        let route = recorder.route("api");
        for worker in [W0, W1, WorkerId::CONTROL, W0] {
            route.request_started(worker);
            route.request_started(worker);
            route.request_ended(worker, &end(200, OutcomeLabel::Success, 3));
        }
        route.request_ended(W1, &end(503, OutcomeLabel::Failure, 20_000));
        route.request_ended(W1, &end(0, OutcomeLabel::Ignored, 1));
        route.request_ended(W1, &end(999, OutcomeLabel::Failure, 1));
        route.request_rejected(W0, Reason::NoEndpoint);
        route.retried(W1, RetryTrigger::Stale, RetryResult::Success);

        let scrape = Exposition::parse(&recorder.render()).unwrap();
        let value = |series: &str| scrape.value(series);
        assert_eq!(
            value("bellwether_requests_total{route=\"api\",code=\"200\",outcome=\"success\"}"),
            Some(4.0)
        );
        assert_eq!(
            value("bellwether_requests_total{route=\"api\",code=\"503\",outcome=\"failure\"}"),
            Some(1.0)
        );
        assert_eq!(
            value("bellwether_requests_total{route=\"api\",code=\"none\",outcome=\"ignored\"}"),
            Some(1.0)
        );
        assert_eq!(
            value("bellwether_requests_total{route=\"api\",code=\"other\",outcome=\"failure\"}"),
            Some(1.0)
        );
        assert_eq!(value("bellwether_requests_in_flight{route=\"api\"}"), Some(1.0));
        assert_eq!(route.in_flight(), 1);
        assert_eq!(
            value("bellwether_request_rejections_total{route=\"api\",reason=\"no_endpoint\"}"),
            Some(1.0)
        );
        assert_eq!(
            value("bellwether_request_rejections_total{route=\"api\",reason=\"no_route\"}"),
            Some(0.0)
        );
        let retries = "bellwether_retries_total{route=\"api\",trigger=\"stale\",result=\"success\"}";
        assert_eq!(value(retries), Some(1.0));
        let duration = "bellwether_request_duration_seconds";
        assert_eq!(
            value(&format!("{duration}_bucket{{route=\"api\",le=\"0.0025\"}}")),
            Some(2.0)
        );
        assert_eq!(
            value(&format!("{duration}_bucket{{route=\"api\",le=\"0.005\"}}")),
            Some(6.0)
        );
        assert_eq!(
            value(&format!("{duration}_bucket{{route=\"api\",le=\"10\"}}")),
            Some(6.0)
        );
        assert_eq!(
            value(&format!("{duration}_bucket{{route=\"api\",le=\"+Inf\"}}")),
            Some(7.0)
        );
        assert_eq!(value(&format!("{duration}_count{{route=\"api\"}}")), Some(7.0));
        assert!((value(&format!("{duration}_sum{{route=\"api\"}}")).unwrap() - 20.014).abs() < 1e-9);
    }

    #[test]
    fn a_gauge_that_goes_up_on_one_worker_may_come_down_on_another() {
        let recorder = recorder();
        let listener = recorder.listener("web");
        listener.connection_opened(W0);
        listener.connection_opened(W0);
        listener.connection_closed(W1);
        listener.connection_rejected(W1, ConnectionRejection::Tls);
        let scrape = Exposition::parse(&recorder.render()).unwrap();
        assert_eq!(
            scrape.value("bellwether_downstream_connections{listener=\"web\"}"),
            Some(1.0)
        );
        assert_eq!(
            scrape.value("bellwether_downstream_connections_total{listener=\"web\"}"),
            Some(2.0)
        );
        listener.connection_closed(WorkerId::CONTROL);
        listener.connection_closed(W1);
        assert_eq!(listener.connections(), 0, "one too many is shown as none");
    }

    #[test]
    fn counters_survive_a_reload_that_keeps_the_name() {
        let recorder = recorder();
        let before = recorder.cluster("backend");
        before.attempt_started(W0);
        let end = AttemptEnd {
            code: 200,
            outcome: OutcomeLabel::Success,
            duration: Duration::ZERO,
        };
        before.attempt_ended(W0, &end);
        let after = recorder.cluster("backend");
        assert!(Arc::ptr_eq(&before, &after));
        drop((before, after));
        let again = recorder.cluster("backend");
        again.attempt_ended(W1, &end);
        let scrape = Exposition::parse(&recorder.render()).unwrap();
        let series =
            "bellwether_upstream_attempts_total{cluster=\"backend\",outcome=\"success\",code=\"200\"}";
        assert_eq!(scrape.value(series), Some(2.0));
    }

    #[test]
    fn series_end_ten_minutes_after_the_last_holder_let_go() {
        let recorder = recorder();
        let (held, gone) = (recorder.route("held"), recorder.route("gone"));
        drop(gone);
        let start = Instant::now();
        let shown = || recorder.render().contains("route=\"gone\"");
        recorder.retire(start);
        assert!(shown());
        recorder.retire(start + KEEP_UNUSED - Duration::from_secs(1));
        assert!(shown());
        recorder.retire(start + KEEP_UNUSED);
        assert!(!shown());
        assert!(recorder.render().contains("route=\"held\""));
        drop(held);
    }

    #[test]
    fn a_scrape_that_is_under_way_does_not_keep_series_alive() {
        let recorder = recorder();
        drop((
            recorder.route("gone"),
            recorder.cluster("gone"),
            recorder.endpoint("gone", "a:1"),
        ));
        let start = Instant::now();
        recorder.retire(start);
        let scrape = RoutingHandles::of(&recorder.known.lock());
        recorder.retire(start + KEEP_UNUSED / 2);
        drop(scrape);
        assert!(recorder.render().contains("\"gone\""));
        recorder.retire(start + KEEP_UNUSED);
        assert!(!recorder.render().contains("\"gone\""));
    }

    #[test]
    fn endpoints_above_the_limit_share_one_handle_and_are_counted() {
        let recorder = recorder();
        let first = recorder.endpoint("c", "a:1");
        let _second = recorder.endpoint("c", "b:1");
        let third = recorder.endpoint("c", "c:1");
        let fourth = recorder.endpoint("c", "d:1");
        assert!(Arc::ptr_eq(&third, &fourth));
        third.attempt_started(W0);
        third.attempt_ended(W0, OutcomeLabel::Failure);
        let text = recorder.render();
        let scrape = Exposition::parse(&text).unwrap();
        let series =
            "bellwether_endpoint_attempts_total{cluster=\"c\",endpoint=\"other\",outcome=\"failure\"}";
        assert_eq!(scrape.value(series), Some(1.0));
        assert_eq!(
            scrape.value("bellwether_endpoint_up{cluster=\"c\",endpoint=\"other\"}"),
            None
        );
        let dropped = "bellwether_metrics_series_dropped_total{metric=\"bellwether_endpoint_up\"}";
        assert_eq!(scrape.value(dropped), Some(2.0));
        assert!(!text.contains("c:1"));

        drop(first);
        let fifth = recorder.endpoint("c", "e:1");
        assert_eq!(&*fifth.endpoint, "e:1", "an endpoint nobody holds makes room");
    }

    #[test]
    fn constant_labels_and_odd_names_are_escaped_once() {
        let odd = "a\"b\\c\\\\d\ne\\\"";
        let recorder = Recorder::new(RecorderSettings {
            labels: vec![("env".to_owned(), odd.to_owned())],
            ..RecorderSettings::default()
        });
        let route = recorder.route(odd);
        route.request_ended(W0, &end(200, OutcomeLabel::Success, 1));
        let scrape = Exposition::parse(&recorder.render()).unwrap();
        for family in &scrape.families {
            for sample in &family.samples {
                assert_eq!(
                    sample.labels[0],
                    ("env".to_owned(), odd.to_owned()),
                    "{}",
                    sample.name
                );
            }
        }
        for name in [
            "bellwether_requests_in_flight",
            "bellwether_request_duration_seconds_count",
        ] {
            let named = scrape
                .families
                .iter()
                .flat_map(|family| &family.samples)
                .filter(|sample| sample.name == name);
            let mut routes: Vec<&str> = named.map(|sample| sample.labels[1].1.as_str()).collect();
            routes.sort_unstable();
            assert_eq!(routes, [odd, "none"], "{name}");
        }
    }
}
