//! A scrape that is written chunk by chunk, because its text can be larger than the rest of the proxy.
//!
//! The format requires all series of a metric to stand together, while the cells are kept by route and cluster. A first pass
//! writes everything until it has filled a chunk, which completes a small scrape. For the remaining subjects it only surveys
//! which metrics they have. They are then visited again for each of these, when the reader gets that far.
//!
//! So different metrics of a large scrape are read at different times, while the lines of one histogram always agree.

use std::collections::VecDeque;
use std::fmt::{self, Write as _};
use std::sync::Arc;

use super::handles::{BreakerMetrics, ClusterMetrics, EndpointMetrics, RateMetrics, RouteMetrics};
use super::names::{self, Metric};
use super::page::{Pass, Scrape};
use super::recorder::Registered;
use super::zeros::ShownZeros;

/// An owner of series, of which a configuration can have very many.
pub(crate) enum Subject {
    Route(Arc<Registered<RouteMetrics>>),
    Breaker(Arc<Registered<BreakerMetrics>>),
    Rate(Arc<Registered<RateMetrics>>),
    Cluster(Arc<Registered<ClusterMetrics>>),
    ClusterState(Arc<Registered<ClusterMetrics>>),
    Endpoint(Arc<Registered<EndpointMetrics>>),
}

impl Subject {
    fn is_removed(&self) -> bool {
        match self {
            Self::Route(route) => route.is_removed(),
            Self::Breaker(breaker) => breaker.is_removed(),
            Self::Rate(rate) => rate.is_removed(),
            Self::Cluster(cluster) | Self::ClusterState(cluster) => cluster.is_removed(),
            Self::Endpoint(endpoint) => endpoint.is_removed(),
        }
    }

    fn write(&self, zeros: ShownZeros, scrape: &mut Scrape) {
        scrape.zeros = zeros;
        scrape.is_removed = self.is_removed();
        scrape.is_outbound = matches!(self, Self::Route(route) if route.is_outbound);
        match self {
            Self::Route(route) => scrape.route(route),
            Self::Breaker(breaker) => scrape.breaker(breaker),
            Self::Rate(rate) => rate.cells.export(scrape, &[&rate.route, &rate.policy]),
            Self::Cluster(cluster) => scrape.cluster(cluster),
            Self::ClusterState(cluster) => scrape.cluster_state(cluster),
            Self::Endpoint(endpoint) => scrape.endpoint(endpoint),
        }
    }
}

/// The chunks of one scrape, from [`Recorder::stream`](super::Recorder::stream). Each ends with a whole line.
pub struct ScrapeStream {
    scrape: Scrape,
    subjects: Vec<(Subject, ShownZeros)>,
    /// Metrics that are not finished yet.
    metrics: VecDeque<&'static Metric>,
    /// Index of the last metric whose `HELP` and `TYPE` lines have been written.
    introduced: Option<usize>,
    chunk_size: usize,
}

impl ScrapeStream {
    /// Makes the first pass. `scrape` already has the series of the listeners and the process.
    pub(crate) fn new(mut scrape: Scrape, subjects: Vec<(Subject, ShownZeros)>, chunk_size: usize) -> Self {
        for (index, (subject, zeros)) in subjects.iter().enumerate() {
            if matches!(scrape.pass, Pass::Survey(_)) || scrape.buffered() >= chunk_size {
                scrape.pass = Pass::Survey(index);
            }
            subject.write(*zeros, &mut scrape);
        }
        scrape.render_exporter();
        Self {
            scrape,
            subjects,
            metrics: names::all().collect(),
            introduced: None,
            chunk_size: chunk_size.max(1),
        }
    }

    /// True if it is known that no further chunk follows.
    pub fn is_finished(&self) -> bool {
        self.metrics.is_empty()
    }

    /// Replaces the text in `chunk` with the next chunk, which is empty after the last one.
    pub fn read_into(&mut self, chunk: &mut String) {
        chunk.clear();

        while chunk.len() < self.chunk_size
            && let Some(&metric) = self.metrics.front()
        {
            let lines = self.scrape.lines_of(metric);
            if !lines.is_empty() && self.introduced != Some(metric.index) {
                self.introduced = Some(metric.index);
                let name = metric.name;
                // Writing into a String cannot fail.
                _ = writeln!(chunk, "# HELP {name} {}", metric.help.replace('\\', "\\\\"));
                _ = writeln!(chunk, "# TYPE {name} {}", metric.kind.word());
            }
            chunk.push_str(lines);
            lines.clear();
            if let Some(index) = self.scrape.next_surveyed(metric) {
                let (subject, zeros) = &self.subjects[index];
                self.scrape.pass = Pass::Family(metric.index);
                subject.write(*zeros, &mut self.scrape);
            } else {
                self.scrape.lines_of(metric).shrink_to_fit();
                self.metrics.pop_front();
            }
        }
    }
}

impl Iterator for ScrapeStream {
    type Item = String;

    fn next(&mut self) -> Option<String> {
        let mut chunk = String::new();
        self.read_into(&mut chunk);
        (!chunk.is_empty()).then_some(chunk)
    }
}

impl fmt::Debug for ScrapeStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScrapeStream")
            .field("metric", &self.metrics.front())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bellwether_core::adaptive::{Adaptive, Range};

    use crate::exposition::Exposition;
    use crate::{IsShown, LeaderSeen, Recorder, RecorderSettings, WorkerId, Zeros};

    /// A recorder whose subjects differ in the metrics that they have.
    fn varied(size: usize, zeros: Zeros) -> Recorder {
        let recorder = Recorder::new(RecorderSettings::default());
        recorder.reconfigure(vec![("zone".into(), "a\"b".into())], 10, zeros);
        for number in 0..size {
            let name = &number.to_string();
            let route = recorder.route(name);
            let cluster = recorder.cluster(name);
            recorder.endpoint(name, "10.0.0.1:80");
            recorder.breaker("route", name, "");
            recorder.rate_limit(name, "client_ip");
            if number % 2 == 1 {
                route.request_started(WorkerId::CONTROL);
                route.grpc_error(WorkerId::CONTROL, 12);
                cluster.attempt_started(WorkerId::CONTROL);
            }
            if number % 3 == 1 {
                cluster.show(IsShown::Yes, IsShown::Yes);
                cluster.show_concurrency(Some(Adaptive::new().readings(Range { min: 1, max: 9 })));
                cluster.show_leader(Some(LeaderSeen {
                    staleness: vec![("10.0.0.1:80".into(), Duration::from_secs(1))],
                    ..LeaderSeen::default()
                }));
            }
        }
        recorder
    }

    #[test]
    fn the_text_does_not_depend_on_the_size_of_the_chunks() {
        fn stable(text: &str) -> Vec<&str> {
            let varies = |line: &&str| line.starts_with("process_") || line.contains("_log_dropped");
            text.lines().filter(|line| !varies(line)).collect()
        }
        for zeros in [Zeros::All, Zeros::Minimal] {
            let recorder = varied(12, zeros);
            let whole = recorder.render();
            Exposition::parse(&whole).unwrap();
            for size in [0, 1000, whole.len() / 3, whole.len() * 2 / 3] {
                let chunks: Vec<String> = recorder.stream(size).collect();
                assert!(chunks.len() > 1);
                assert_eq!(stable(&chunks.concat()), stable(&whole), "{zeros:?}, {size}");
            }
        }
    }

    #[test]
    fn a_large_scrape_holds_little_text_at_any_time() {
        const SIZE: usize = 64 * 1024;
        let mut stream = varied(200, Zeros::All).stream(SIZE);
        let mut total = 0;
        while let Some(chunk) = stream.next() {
            assert!(chunk.len() + stream.scrape.buffered() < 3 * SIZE);
            total += chunk.len();
        }
        assert!(total > 50 * SIZE, "{total}");
    }
}
