//! Readings of the metric handles for the status of the proxy, which needs them every second and without a scrape.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bellwether_core::Reason;
use bellwether_core::retry::RetryVeto;
use bellwether_core::status::{Dropped, Loss, Tally, is_failure, is_rejection};

use super::cells::{Cell64, HistogramSum, WorkerId};
use super::handles::{
    ClusterMetrics, EndpointMetrics, ListenerMetrics, ProcessMetrics, RouteMetrics, TcpMetrics,
};
use super::labels::{ConnectionRejection, Label, OutcomeLabel, SpanResult};
use super::traffic::{RecentCounts, SampledCounter, TrafficSum};

/// Refused connections of a listener by cause, and all its connections.
#[derive(Debug, Default)]
pub(crate) struct ListenerRefusals {
    causes: BTreeMap<&'static str, (RecentRefusals, Tally)>,
    accepted: Tally,
}

/// Connections that a listener has refused for one cause.
#[derive(Debug, Clone)]
pub struct RecentRefusals {
    /// Word for the cause.
    pub kind: &'static str,
    /// Reason in the metrics.
    pub reason: ConnectionRejection,
    /// The cause in the words of the log.
    pub why: String,
    /// Number of connections.
    pub count: u64,
}

fn report_times(times: &HistogramSum, report: &mut dyn FnMut(SampledCounter, u64)) {
    for (index, count) in (0..).zip(&times.buckets) {
        report(SampledCounter::Bucket(index), *count);
    }
    report(SampledCounter::Millis, times.sum / 1_000_000);
}

impl RouteMetrics {
    /// Counts the reason of a request whose outcome is a failure, before [`RouteMetrics::request_ended`].
    pub fn request_failed(&self, worker: WorkerId, reason: Reason) {
        self.policies.add(worker, 1, |b| &b.failed[reason]);
    }

    /// Counts a request that has failed for its user and has no status that says so.
    pub fn request_lost(&self, worker: WorkerId, loss: Loss) {
        self.policies.add(worker, 1, |b| &b.lost[loss.index()]);
    }

    /// Moves the window on by one sample, and adds the new requests to `all`.
    pub fn sample(&self, all: &mut TrafficSum) -> RecentCounts {
        let requests = self
            .cells
            .blocks()
            .map(|block| block.request_duration.count())
            .sum();
        self.recent.sample(
            requests,
            |counter, count| all.add(counter, count),
            |report| {
                report(SampledCounter::Requests, requests);
                report_times(&self.cells.histogram(|block| &block.ttfb), report);
                for (status, count) in self.statuses(OutcomeLabel::Failure) {
                    report(SampledCounter::Failed(status), count);
                }
                report(
                    SampledCounter::Pushback,
                    self.statuses(OutcomeLabel::Pushback).values().sum(),
                );
                if !self.policies.is_used() {
                    return;
                }
                for reason in Reason::ALL.iter().copied() {
                    report(
                        SampledCounter::FailedFor(reason),
                        self.policies.sum(|block| &block.failed[reason]),
                    );
                    if is_rejection(reason) {
                        let count = self.policies.sum(|block| &block.rejections[reason]);
                        report(SampledCounter::Rejected(reason), count);
                    }
                }
                report(
                    SampledCounter::OverBudget,
                    self.policies.sum(|block| &block.vetoes[RetryVeto::Budget]),
                );
                let own = self.policies.blocks().map(|block| block.own_ttfb.count()).sum();
                report(SampledCounter::OwnResponses, own);
                for loss in Loss::all() {
                    report(
                        SampledCounter::Lost(loss),
                        self.policies.sum(|block| &block.lost[loss.index()]),
                    );
                }
            },
        )
    }

    /// Records an error or a fixed fallback of the proxy, which says nothing about the response times of the service.
    pub fn own_response(&self, worker: WorkerId, ttfb: Duration) {
        self.policies.record(worker, ttfb, |b| &b.own_ttfb);
    }

    /// Median time to the service's response head since the start; none before its first response.
    pub fn usual_response_time(&self) -> Option<Duration> {
        let mut all = TrafficSum::default();
        let own = self.policies.histogram(|block| &block.own_ttfb).buckets;
        for (index, count) in (0..).zip(self.cells.histogram(|block| &block.ttfb).buckets) {
            let count = count.saturating_sub(own.get(usize::from(index)).copied().unwrap_or(0));
            all.add(
                SampledCounter::Bucket(index),
                u32::try_from(count).unwrap_or(u32::MAX),
            );
        }
        let millis = all.quantile(0.5, &self.cells.layout().latency)?;
        Some(Duration::from_secs_f64(millis / 1000.0))
    }

    fn statuses(&self, outcome: OutcomeLabel) -> BTreeMap<u16, u64> {
        let mut statuses = BTreeMap::new();
        for block in self.cells.blocks() {
            block.requests.statuses(outcome, &mut statuses);
        }
        statuses
    }
}

impl TcpMetrics {
    /// Moves the window on by one sample. A connection has failed if it got no endpoint; a later reset may be intended.
    pub fn sample(&self) -> RecentCounts {
        self.sample_reads();
        let connections = self.cells.blocks().map(|block| block.lifetime.count()).sum();
        self.recent.sample(
            connections,
            |_, _| {},
            |report| {
                report(SampledCounter::Requests, connections);
                for reason in Reason::ALL.iter().copied() {
                    let counter = match reason {
                        Reason::UpstreamReset | Reason::LeaderChanged => continue,
                        _ if is_failure(reason) => SampledCounter::Lost(Loss::Ended(reason)),
                        _ if is_rejection(reason) => SampledCounter::Rejected(reason),
                        _ => continue,
                    };
                    report(counter, self.cells.sum(|block| &block.ended[Some(reason)]));
                }
            },
        )
    }
}

// Ordering: Relaxed throughout; lone values.
impl ClusterMetrics {
    /// Counts a mirrored request that got no response.
    pub fn mirror_lost(&self) {
        self.mirrors_lost.fetch_add(1, Ordering::Relaxed);
        self.activity().touch();
    }

    /// Number of mirrored requests that got no response.
    pub fn mirrors_lost(&self) -> u64 {
        self.mirrors_lost.load(Ordering::Relaxed)
    }

    /// True if so few endpoints are available that their health is ignored.
    pub fn is_in_panic(&self) -> bool {
        self.panic.load(Ordering::Relaxed)
    }
}

impl EndpointMetrics {
    /// True if the handle counts for this endpoint alone.
    pub fn is_exclusive(&self) -> bool {
        !self.folded
    }

    /// Moves the window on by one sample. The window of a handle that several endpoints share stays empty.
    pub fn sample(&self) -> RecentCounts {
        if self.folded {
            return RecentCounts::default();
        }
        let attempts = self
            .cells
            .blocks()
            .flat_map(|block| &block.attempts.0)
            .map(Cell64::get)
            .sum();
        self.recent.sample(
            attempts,
            |_, _| {},
            |report| {
                report(SampledCounter::Requests, attempts);
                report(
                    SampledCounter::Failed(0),
                    self.cells.sum(|block| &block.attempts[OutcomeLabel::Failure]),
                );
                report_times(&self.cells.histogram(|block| &block.duration), report);
            },
        )
    }
}

impl ListenerMetrics {
    /// Counts a connection that was refused for a cause which has a remedy.
    pub fn client_refused(
        &self,
        kind: &'static str,
        reason: ConnectionRejection,
        why: impl FnOnce() -> String,
    ) {
        let mut refused = self.refused.lock();
        let (known, _) = refused.causes.entry(kind).or_insert_with(|| {
            let first = RecentRefusals {
                kind,
                reason,
                why: String::new(),
                count: 0,
            };
            (first, Tally::default())
        });
        known.count += 1;
        if known.why.is_empty() {
            known.why = why();
        }
    }

    /// Takes a sample, and returns the new connections of the last seconds, and the refusals among them.
    pub fn sample(&self) -> (u64, Vec<RecentRefusals>) {
        let mut refused = self.refused.lock();
        let accepted = refused.accepted.observe(self.cells.sum(|block| &block.accepted));
        let mut recent = Vec::new();
        for (all, tally) in refused.causes.values_mut() {
            match tally.observe(all.count) {
                // The next incident brings its own details.
                0 => all.why.clear(),
                count => recent.push(RecentRefusals { count, ..all.clone() }),
            }
        }
        (accepted, recent)
    }

    /// Refused connections since the start, by reason.
    pub fn refusals(&self) -> BTreeMap<&'static str, u64> {
        let reasons = ConnectionRejection::ALL.iter();
        let counts = reasons.map(|reason| (reason.word(), self.cells.sum(|block| &block.rejected[*reason])));
        counts.filter(|(_, count)| *count > 0).collect()
    }

    /// Failed TLS handshakes since the start, by cause.
    pub fn failed_handshakes(&self) -> BTreeMap<&'static str, u64> {
        let mut sums = BTreeMap::new();
        for (cause, count) in self
            .cells
            .blocks()
            .flat_map(|block| block.failed_handshakes.lock().clone())
        {
            *sums.entry(cause).or_default() += count;
        }
        sums
    }
}

impl ProcessMetrics {
    /// Numbers of the things that were dropped since the start.
    pub fn dropped(&self) -> Vec<(Dropped, u64)> {
        let lost = SpanResult::ALL
            .iter()
            .filter(|result| **result != SpanResult::Exported);
        let bugs = self.seldom.lock().violations.iter().map(|(_, count)| count).sum();
        let lines = self.lost_log_lines();
        vec![
            (Dropped::AccessLog, lines.access),
            (Dropped::Log, lines.diagnostic),
            (
                Dropped::Spans,
                lost.map(|result| self.spans.counted(*result)).sum(),
            ),
            (
                Dropped::TransactionResults,
                self.transactions.counts.lock().evicted,
            ),
            (Dropped::ByBug, bugs),
        ]
    }

    /// True if this proxy votes, and is not part of a working majority.
    pub fn lacks_quorum(&self) -> bool {
        *self.voter_up.lock() == Some(false)
    }

    /// Routes with stuck transactions, and their numbers.
    pub fn stuck_transactions(&self) -> Vec<(String, u64)> {
        let counts = self.transactions.counts.lock();
        let stuck = counts.routes.iter().filter(|(_, route)| route.stuck > 0);
        stuck
            .map(|(name, route)| (name.clone(), route.stuck.unsigned_abs().into()))
            .collect()
    }
}
