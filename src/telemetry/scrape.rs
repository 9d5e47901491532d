//! The series of each kind of handle, for one `GET /metrics`. Plain cells export themselves (`names.rs`).

use std::sync::atomic::Ordering;

use bellwether_core::breaker::{BreakerState, CHANGES};
use bellwether_core::shed::{OverloadLevel, Priority};

use super::cells::{CodeCells, CodeLabel, CodeSums, HistogramSum};
use super::handles::{
    BreakerMetrics, ClusterMetrics, EndpointMetrics, LeaderSeen, ProcessMetrics, RouteMetrics, Seldom,
};
use super::labels::*;
use super::names::{self, EndpointBlock};
use super::page::Scrape;
use super::process::ProcessUsage;
use super::recorder::BuildInfo;
use super::spans::SpanQueue;
use super::transactions::{RESULTS, STEP_RESULTS, TransactionMetrics};
use super::zeros::ShownZeros;

impl Scrape {
    fn requests(&mut self, route: &RouteMetrics) {
        let name = &*route.name;
        if !self.skips(names::REQUESTS) {
            for (code, outcome, count) in
                codes(&mut route.cells.blocks().flat_map(|b| [&b.requests, &b.lost_requests]))
            {
                self.counter(names::REQUESTS, &[name, &code, outcome], count);
            }
        }
        route.cells.export(self, &[name]);
    }

    pub(crate) fn route(&mut self, route: &RouteMetrics) {
        let name = &*route.name;
        // Ordering: Relaxed; it only chooses what is shown.
        if !route.hides_requests.load(Ordering::Relaxed) {
            self.requests(route);
        }
        if let Some(cache) = route.cache.get() {
            cache.export(self, &[name]);
        }
        if self.zeros == ShownZeros::All || route.policies.is_used() {
            route.policies.export(self, &[name]);
            self.consistency(route);
            if self.skips(names::GRPC_ERRORS) {
                return;
            }
            for status in 1..=16 {
                let count = route.policies.sum(|b| &b.grpc_errors[status]);
                if count > 0 {
                    self.counter(names::GRPC_ERRORS, &[name, &status.to_string()], count);
                }
            }
        }
    }

    /// Writes the reads and writes of a route that leads to a cluster with a leader.
    fn consistency(&mut self, route: &RouteMetrics) {
        let (name, cells) = (&*route.name, &route.policies);
        // Ordering: Relaxed; it only chooses what is shown.
        let promised = route.consistency.load(Ordering::Relaxed) as usize;
        if promised == 0 {
            return;
        }
        self.cells(names::OPERATIONS, &[name], cells, |b| &b.operations);
        for level in ConsistencyLabel::ALL {
            let is_counted = |kept: &ReadResult| cells.sum(|b| &b.reads[*level][*kept]) > 0;
            // Consistency levels of earlier configurations appear only if reads were counted for them.
            if level.index() + 1 == promised || ReadResult::ALL.iter().any(is_counted) {
                self.cells(names::CONSISTENCY_READS, &[name, level.word()], cells, |b| {
                    &b.reads[*level]
                });
            }
        }
    }

    pub(crate) fn breaker(&mut self, breaker: &BreakerMetrics) {
        let (cells, seen) = (&breaker.cells, *breaker.seen.lock());
        let name = [breaker.scope, &breaker.route, &breaker.cluster];
        let [scope, route, cluster] = name;
        // The breakers of endpoints share their counters; their states are in `bellwether_endpoint_breakers`.
        let is_one = !scope.ends_with("endpoint");
        for state in BreakerState::ALL.into_iter().filter(|_| is_one) {
            let is = flag(state == seen.state);
            self.gauge(names::BREAKER_STATE, &[scope, route, cluster, state.name()], is);
        }
        for (index, (to, cause)) in CHANGES.iter().enumerate() {
            let count = cells.sum(|b| &b.changes[index]);
            let labels = [scope, route, cluster, to.name(), cause.name()];
            self.counter(names::BREAKER_TRANSITIONS, &labels, count);
        }
        cells.export(self, &name);
        if !is_one {
            return;
        }
        self.gauge(names::BREAKER_FAILURE_RATIO, &name, seen.counts.failure_rate());
        self.gauge(names::BREAKER_SLOW_RATIO, &name, seen.counts.slow_rate());
        self.gauge(names::BREAKER_REQUESTS, &name, f64::from(seen.counts.total));
        self.gauge(names::BREAKER_OPEN_UNTIL, &name, seen.open_until as f64);
    }

    fn copies(&mut self, cluster: &str, copies: &super::CopyMetrics) {
        if copies.endpoints.is_empty() {
            return;
        }
        for (result, count) in super::copies::COPY_RESULTS.iter().zip(copies.results) {
            self.counter(names::COPIES, &[cluster, result], count);
        }
        for (endpoint, status) in &copies.endpoints {
            self.gauge(
                names::LATE_WRITES,
                &[cluster, endpoint],
                status.late_writes as f64,
            );
            self.gauge(names::LATE_BYTES, &[cluster, endpoint], status.late_bytes as f64);
            self.gauge(
                names::INCOMPLETE,
                &[cluster, endpoint],
                status.is_incomplete.into(),
            );
        }
    }

    pub(crate) fn cluster(&mut self, cluster: &ClusterMetrics) {
        let name = &*cluster.name;
        if !self.skips(names::UPSTREAM_ATTEMPTS) {
            for (code, outcome, count) in codes(&mut cluster.cells.blocks().map(|b| &b.attempts)) {
                self.counter(names::UPSTREAM_ATTEMPTS, &[name, outcome, &code], count);
            }
        }
        cluster.cells.export(self, &[name]);
        if let Some(zones) = cluster.zones.get() {
            zones.export(self, &[name]);
        }
    }

    /// Writes the series of a cluster that can change without a request.
    pub(crate) fn cluster_state(&mut self, cluster: &ClusterMetrics) {
        let (name, cells) = (&*cluster.name, &cluster.health);
        cells.export(self, &[name]);
        self.copies(name, &cluster.copies.lock());
        self.concurrency(cluster);
        if let Some((gauges, shed)) = cluster.overload.read() {
            self.gauge(names::UPSTREAM_OVERLOADED, &[name], flag(gauges.is_engaged));
            self.gauge(names::UPSTREAM_OVERLOAD_LIMIT, &[name], f64::from(gauges.limit));
            self.gauge(
                names::UPSTREAM_OVERLOAD_CAPACITY,
                &[name],
                f64::from(gauges.served),
            );
            self.counter(names::UPSTREAM_OVERLOAD_SHED, &[name], shed);
        }
        self.endpoints(cluster);
        self.health(cluster);
        let panic = cluster.panic.load(Ordering::Relaxed);
        self.gauge(names::UPSTREAM_PANIC, &[name], flag(panic));
        let leader = cluster.leader.lock().clone();
        if let Some(seen) = leader {
            self.leader(cluster, &seen);
        }
        if cluster.discovered.load(Ordering::Relaxed) {
            self.cells(names::DISCOVERY_UPDATES, &[name], cells, |b| &b.discovery);
            let last = cluster.last_discovery.load(Ordering::Relaxed);
            self.gauge(names::DISCOVERY_LAST_SUCCESS, &[name], last as f64);
            self.gauge(
                names::DISCOVERY_STALE,
                &[name],
                flag(cluster.stale.load(Ordering::Relaxed)),
            );
        }
    }

    /// The adaptive limit of requests, where there is one.
    fn concurrency(&mut self, cluster: &ClusterMetrics) {
        let (name, cells) = (&*cluster.name, &cluster.cells);
        let concurrency = *cluster.concurrency.lock();
        if let Some(now) = concurrency {
            let labels = ["cluster", name];
            self.gauge(names::CONCURRENCY_LIMIT, &labels, f64::from(now.limit));
            self.gauge(names::CONCURRENCY_RTT_SHORT, &labels, now.short.as_secs_f64());
            self.gauge(names::CONCURRENCY_RTT_LONG, &labels, now.long.as_secs_f64());
            self.gauge(names::CONCURRENCY_GRADIENT, &labels, f64::from(now.gradient));
            let would = cells.sum(|b| &b.would_reject);
            self.counter(names::CONCURRENCY_WOULD_REJECT, &labels, would);
        }
    }

    /// Number of endpoints per state, and their ejections.
    fn endpoints(&mut self, cluster: &ClusterMetrics) {
        let (name, cells) = (&*cluster.name, &cluster.health);
        for state in EndpointLabel::ALL {
            let count = cluster.endpoints[state.index()].load(Ordering::Relaxed);
            self.gauge(names::ENDPOINTS, &[name, state.word()], count as f64);
        }
        let shown = cluster.breakers.iter().map(|count| count.load(Ordering::Relaxed));
        if shown.clone().sum::<u64>() > 0 {
            for (state, count) in BreakerState::ALL.into_iter().zip(shown) {
                self.gauge(names::ENDPOINT_BREAKERS, &[name, state.name()], count as f64);
            }
        }
        for detector in Detector::ALL {
            for result in EjectionResult::ALL {
                let count = cells.sum(|b| &b.ejections[*detector][*result]);
                let enforced = matches!(result, EjectionResult::Enforced);
                // Rare results get a series only when they have happened.
                if enforced || count > 0 {
                    let labels = [
                        name,
                        detector.word(),
                        if enforced { "true" } else { "false" },
                        result.word(),
                    ];
                    self.counter(names::EJECTIONS, &labels, count);
                }
            }
        }
        let out = cluster.endpoints[EndpointLabel::Ejected.index()].load(Ordering::Relaxed);
        self.gauge(names::EJECTIONS_ACTIVE, &[name], out as f64);
    }

    /// Health checks, changes of health and heartbeats.
    fn health(&mut self, cluster: &ClusterMetrics) {
        let (name, cells) = (&*cluster.name, &cluster.health);
        if cluster.checked.load(Ordering::Relaxed) {
            self.cells(names::HEALTH_CHECKS, &[name], cells, |b| &b.checks);
        }
        for source in HealthSource::ALL {
            for to in HealthTo::ALL {
                let count = cells.sum(|b| &b.transitions[*source][*to]);
                let usual = matches!(to, HealthTo::Up | HealthTo::Down);
                // Rare states get a series only when they have happened.
                if usual || count > 0 {
                    let labels = [name, source.word(), to.word()];
                    self.counter(names::HEALTH_TRANSITIONS, &labels, count);
                }
            }
        }
        for result in HeartbeatResult::ALL {
            let count = cells.sum(|b| &b.heartbeats[*result]);
            // Most clusters receive no heartbeats.
            if count > 0 {
                self.counter(names::HEARTBEATS, &[name, result.word()], count);
            }
        }
    }

    fn leader(&mut self, cluster: &ClusterMetrics, seen: &LeaderSeen) {
        let name = &*cluster.name;
        self.gauge(names::LEADER_KNOWN, &[name], flag(seen.leader.is_some()));
        if let Some(endpoint) = &seen.leader {
            self.gauge(names::LEADER_INFO, &[name, endpoint], 1.0);
        }
        self.gauge(names::LEADER_EPOCH, &[name], seen.epoch as f64);
        self.gauge(names::LEADER_CLAIMS, &[name], seen.claims as f64);
        self.gauge(names::LEADER_CONFIRMED, &[name], seen.confirmed as f64);
        self.gauge(names::LEADER_WAITING, &[name], f64::from(seen.waiting));
        for (endpoint, age) in &seen.staleness {
            self.gauge(names::REPLICA_STALENESS, &[name, endpoint], age.as_secs_f64());
        }
        cluster.leadership.export(self, &[name]);
    }

    pub(crate) fn endpoint(&mut self, endpoint: &EndpointMetrics) {
        let (cluster, name, cells) = (&*endpoint.cluster, &*endpoint.endpoint, &endpoint.cells);
        cells.export(self, &[cluster, name]);
        // Weight, latency and state of several endpoints cannot be combined into one number.
        if !endpoint.folded {
            self.gauge(
                names::ENDPOINT_UP,
                &[cluster, name],
                flag(endpoint.up.load(Ordering::Relaxed)),
            );
            let weight = f64::from_bits(endpoint.weight.load(Ordering::Relaxed));
            self.gauge(names::ENDPOINT_WEIGHT, &[cluster, name], weight);
            let latency = f64::from_bits(endpoint.latency.load(Ordering::Relaxed));
            self.gauge(names::ENDPOINT_LATENCY, &[cluster, name], latency);
            let phi = f64::from_bits(endpoint.phi.load(Ordering::Relaxed));
            if !phi.is_nan() {
                self.gauge(names::ENDPOINT_PHI, &[cluster, name], phi);
            }
        }
    }

    /// Writes how often an endpoint got the shared handle, for each metric of endpoints.
    pub(crate) fn folded(&mut self, folded: u64) {
        let sampled = [
            names::ENDPOINT_UP,
            names::ENDPOINT_WEIGHT,
            names::ENDPOINT_LATENCY,
            names::ENDPOINT_PHI,
        ];
        for metric in sampled.iter().chain(EndpointBlock::METRICS) {
            self.counter(names::METRICS_SERIES_DROPPED, &[metric.name], folded);
        }
    }

    pub(crate) fn process(&mut self, process: &ProcessMetrics, build: BuildInfo) {
        let cells = &process.cells;
        cells.export(self, &[]);
        self.load(process);
        let lost = process.lost_log_lines();
        self.counter(names::DIAGNOSTIC_LOG_DROPPED, &[], lost.diagnostic);
        for result in [HeartbeatResult::Unknown, HeartbeatResult::Rejected] {
            let count = cells.sum(|b| &b.heartbeats[result]);
            self.counter(names::HEARTBEATS, &["none", result.word()], count);
        }
        let state = process.drain.load(Ordering::Relaxed);
        for drain in DrainState::ALL {
            self.gauge(
                names::DRAIN_STATE,
                &[drain.word()],
                flag(drain.index() as u64 == state),
            );
        }
        self.gauge(
            names::BUILD_INFO,
            &[build.version, build.revision, build.rustc],
            1.0,
        );
        self.seldom(&process.seldom.lock());
    }

    /// Writes how busy the process is, and what it refuses because of that.
    fn load(&mut self, process: &ProcessMetrics) {
        let (cells, layout) = (&process.cells, process.cells.layout());
        let score = process.self_health.load(Ordering::Relaxed);
        self.gauge(names::SELF_HEALTH, &[], score as f64);
        self.gauge(
            names::FLOW_CONTROL,
            &[],
            process.flow_control.load(Ordering::Relaxed) as f64,
        );
        self.gauge(
            names::BUFFER_DISK,
            &[],
            process.buffered.load(Ordering::Relaxed) as f64,
        );
        let level = process.overload.load(Ordering::Relaxed);
        for known in OverloadLevel::ALL {
            self.gauge(
                names::OVERLOAD_LEVEL,
                &[known.name()],
                flag(known as u64 == level),
            );
        }
        for scope in ShedScope::ALL {
            for priority in Priority::ALL {
                for reason in ShedReason::ALL {
                    let count = cells.sum(|b| &b.shed[*scope][priority][*reason]);
                    // Rare results get a series only when they have happened.
                    if count > 0 || priority == Priority::Normal {
                        let labels = [scope.word(), priority.word(), reason.word()];
                        self.counter(names::SHED, &labels, count);
                    }
                }
            }
        }
        let cache = process.seldom.lock().cache;
        if let Some(cache) = cache {
            self.gauge(names::CACHE_BYTES, &[], cache.bytes as f64);
            self.gauge(names::CACHE_MAX_BYTES, &[], cache.max_bytes as f64);
            self.gauge(names::CACHE_RESPONSES, &[], cache.responses as f64);
            self.counter(names::CACHE_EVICTIONS, &[], cache.evictions);
        }
        let voter_up = *process.voter_up.lock();
        if let Some(is_up) = voter_up {
            self.gauge(names::FLEET_VOTER_UP, &[], f64::from(is_up));
        }
        if process.has_fleet.load(Ordering::Relaxed) {
            self.cells(names::FLEET_QUESTIONS, &[], cells, |b| &b.fleet);
            let connections = cells.sum(|b| &b.fleet_connections);
            self.gauge(names::FLEET_CONNECTIONS, &[], connections as f64);
        }
        for worker in 0..layout.workers {
            let mut sum = HistogramSum::default();
            if let Some(block) = cells.block(worker) {
                sum.add(&block.lag);
            }
            self.histogram(names::RUNTIME_LAG, &[&worker.to_string()], &layout.overhead, &sum);
        }
    }

    pub(crate) fn spans(&mut self, queue: &SpanQueue) {
        for result in SpanResult::ALL {
            self.counter(names::SPANS, &[result.word()], queue.counted(*result));
        }
    }

    pub(crate) fn transactions(&mut self, metrics: &TransactionMetrics) {
        let counts = metrics.counts.lock();
        let Some(store) = counts.store else { return };
        let sum = |cells| {
            let mut sum = HistogramSum::default();
            sum.add(cells);
            sum
        };
        for (route, counts) in &counts.routes {
            for (result, count) in RESULTS.into_iter().zip(counts.results) {
                self.counter(names::TRANSACTIONS, &[route, result.name()], count);
            }
            self.gauge(names::TRANSACTIONS_RUNNING, &[route], counts.running.into());
            self.gauge(names::TRANSACTIONS_STUCK, &[route], counts.stuck.into());
            self.histogram(
                names::TRANSACTION_DURATION,
                &[route],
                &metrics.bounds,
                &sum(&counts.durations),
            );
            for ((step, verb), results) in &counts.steps {
                for (result, count) in STEP_RESULTS.into_iter().zip(results) {
                    self.counter(
                        names::TRANSACTION_STEPS,
                        &[route, step, verb.name(), result],
                        *count,
                    );
                }
            }
        }
        self.counter(names::TRANSACTIONS_RECOVERED, &[], counts.recovered);
        self.counter(names::TRANSACTIONS_EVICTED, &[], counts.evicted);
        self.histogram(
            names::STORE_WRITE,
            &[store],
            &metrics.bounds,
            &sum(&metrics.commits),
        );
        self.counter(names::STORE_ERRORS, &[store], counts.errors);
    }

    /// Writes the problems, the configuration in force, certificates and violated invariants.
    fn seldom(&mut self, seldom: &Seldom) {
        for ((kind, severity, subject), count) in &seldom.problems {
            self.gauge(names::PROBLEMS, &[kind, severity, subject], f64::from(*count));
        }
        self.gauge(
            names::CONFIG_LAST_RELOAD_SUCCESSFUL,
            &[],
            flag(seldom.last_reload_successful),
        );
        let since = seldom.config.as_ref().map_or(0, |config| config.since);
        self.gauge(names::CONFIG_LAST_SUCCESS, &[], since as f64);
        if let Some(config) = &seldom.config {
            self.gauge(
                names::CONFIG_INFO,
                &[&config.hash, &config.generation.to_string()],
                1.0,
            );
        }
        for (name, not_after) in &seldom.certificates {
            self.gauge(names::CERTIFICATE_NOT_AFTER, &[name], *not_after as f64);
        }
        for (site, count) in &seldom.violations {
            self.counter(names::INVARIANT_VIOLATIONS, &[site], *count);
        }
    }

    pub(crate) fn usage(&mut self, usage: &ProcessUsage) {
        self.fraction(names::PROCESS_CPU, usage.cpu);
        self.gauge(names::PROCESS_RESIDENT, &[], usage.resident as f64);
        self.gauge(names::PROCESS_VIRTUAL, &[], usage.virtual_ as f64);
        self.gauge(names::PROCESS_THREADS, &[], usage.threads as f64);
        self.gauge(names::PROCESS_START, &[], usage.started);
        if let Some(fds) = usage.open_fds {
            self.gauge(names::PROCESS_OPEN_FDS, &[], fds as f64);
        }
        if let Some(fds) = usage.max_fds {
            self.gauge(names::PROCESS_MAX_FDS, &[], fds as f64);
        }
    }
}

/// Counts by the words for status and outcome.
fn codes(
    cells: &mut dyn Iterator<Item = &CodeCells>,
) -> impl Iterator<Item = (String, &'static str, u64)> + use<> {
    let mut sums = CodeSums::default();
    cells.for_each(|cells| cells.collect(&mut sums));
    // The most common status is exported before it first occurs, so that its rate has a beginning.
    sums.0
        .entry((CodeLabel::Status(200), OutcomeLabel::Success.index()))
        .or_default();
    let counts = sums.0.into_iter();
    counts.map(|((code, outcome), count)| (code.word(), OutcomeLabel::ALL[outcome].word(), count))
}

fn flag(set: bool) -> f64 {
    if set { 1.0 } else { 0.0 }
}

impl CodeLabel {
    fn word(self) -> String {
        match self {
            Self::None => "none".to_owned(),
            Self::Other => "other".to_owned(),
            Self::Status(code) => code.to_string(),
        }
    }
}
