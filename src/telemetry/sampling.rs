//! Readings of the metric handles for the status of the proxy, which needs them every second and without a scrape.

use std::collections::BTreeMap;

use bellwether_core::{Reason, TerminatedBy};

use super::cells::Cell64;
use super::handles::{EndpointMetrics, ListenerMetrics, ProcessMetrics, RouteMetrics};
use super::labels::{ConnectionRejection, Label, OutcomeLabel};
use super::traffic::{RecentCounts, SampledCounter, TrafficSum, TrafficWindow};

impl RouteMetrics {
    /// Moves the window on by one sample, and adds the new requests to `all`.
    pub fn sample(&self, all: &mut TrafficSum) -> RecentCounts {
        let requests = self.cells.blocks().map(|block| block.duration.count()).sum();
        self.recent.sample(
            requests,
            |counter, count| all.add(counter, count),
            |report| {
                report(SampledCounter::Requests, requests);
                for (index, count) in (0..).zip(self.cells.histogram(|block| &block.ttfb).buckets) {
                    report(SampledCounter::Bucket(index), count);
                }
                let mut statuses = BTreeMap::new();
                self.cells
                    .blocks()
                    .for_each(|block| block.requests.failures(&mut statuses));
                if statuses.is_empty() {
                    return;
                }
                for (status, count) in statuses {
                    report(SampledCounter::Failed(status), count);
                }
                for reason in Reason::ALL.iter().filter(|reason| reason.status() >= 500) {
                    if !matches!(reason.fault(), TerminatedBy::Client | TerminatedBy::Admin) {
                        report(
                            SampledCounter::Rejected(*reason),
                            self.policies.sum(|block| &block.rejections[reason.index()]),
                        );
                    }
                }
            },
        )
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
            .flat_map(|block| &block.attempts)
            .map(Cell64::get)
            .sum();
        self.recent.sample(
            attempts,
            |_, _| {},
            |report| {
                report(SampledCounter::Requests, attempts);
                report(
                    SampledCounter::Failed(0),
                    self.cells
                        .sum(|block| &block.attempts[OutcomeLabel::Failure.index()]),
                );
                for (index, count) in (0..).zip(self.cells.histogram(|block| &block.duration).buckets) {
                    report(SampledCounter::Bucket(index), count);
                }
            },
        )
    }
}

impl ListenerMetrics {
    /// Takes a sample, and returns the connections in the window that each limit has refused, by its key.
    pub fn sample(&self) -> [(&'static str, u32); 2] {
        let refused = |window: &TrafficWindow, reason: ConnectionRejection| {
            let total = self.cells.sum(|block| &block.rejected[reason.index()]);
            window
                .sample(total, |_, _| {}, |report| report(SampledCounter::Requests, total))
                .requests
        };
        [
            (
                "max_connections",
                refused(&self.over_limits[0], ConnectionRejection::Limit),
            ),
            (
                "max_connections_per_ip",
                refused(&self.over_limits[1], ConnectionRejection::LimitPerIp),
            ),
        ]
    }

    /// Refused connections since the start, by reason.
    pub fn refusals(&self) -> BTreeMap<&'static str, u64> {
        let reasons = ConnectionRejection::ALL.iter();
        let counts = reasons.map(|reason| {
            (
                reason.word(),
                self.cells.sum(|block| &block.rejected[reason.index()]),
            )
        });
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
