//! Totals of a route or cluster since its start, which a sidecar reports to its controller without rendering a scrape.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bellwether_core::Reason;
use bellwether_core::status::Loss;

use super::cells::Cell64;
use super::handles::{ClusterMetrics, RouteMetrics};
use super::labels::{ConnectResult, OutcomeLabel};

const GRPC_DEADLINE_EXCEEDED: usize = 4;
const GRPC_PERMISSION_DENIED: usize = 7;

/// The requests of a route that have ended.
#[derive(Debug, Default)]
pub struct RouteTotals {
    /// All of them.
    pub requests: u64,
    /// Those that `status` counts as failed.
    pub failed: u64,
    /// Failures in which a time limit expired, or the client gave up on a service that hangs.
    pub timed_out: u64,
    /// Requests that are no failures, but whose client left before the response.
    pub cancelled: u64,
    /// Responses with 403 or gRPC's `PERMISSION_DENIED`.
    pub forbidden: u64,
    /// Requests that a rate limit of the proxy or of the service has refused.
    pub limited: u64,
    /// Retries, which are not included in `requests`.
    pub retries: u64,
    /// Time to the service's response head: the lower bound, upper bound and count of each bucket that is not empty.
    pub latency: Vec<(Duration, Duration, u64)>,
}

impl RouteMetrics {
    /// Number of requests that have ended. While it stays the same, so do the [totals](Self::totals).
    pub fn ended(&self) -> u64 {
        let blocks = self.cells.blocks();
        blocks.map(|block| block.request_duration.count()).sum()
    }

    /// Number of failed requests that the proxy has ended for one of these reasons.
    pub fn failed_for(&self, reasons: &[Reason]) -> u64 {
        let count =
            |reason: &Reason| self.policies.sum(|b| &b.failed[*reason]) + self.lost(Loss::Ended(*reason));
        reasons.iter().map(count).sum()
    }

    /// Reads the counters one after the other, so a request that ends meanwhile may be in only some of them.
    pub fn totals(&self) -> RouteTotals {
        let statuses = |outcome| {
            let mut statuses = BTreeMap::new();
            for block in self.cells.blocks() {
                block.requests.statuses(outcome, &mut statuses);
                block.lost_requests.statuses(outcome, &mut statuses);
            }
            statuses
        };
        let with_status = |outcome, status: u16| statuses(outcome).get(&status).copied().unwrap_or(0);
        let grpc = |status: usize| self.policies.sum(|b| &b.grpc_errors[status]);
        let retries = self.policies.blocks().flat_map(|block| &block.retries.0);
        RouteTotals {
            requests: self.ended(),
            failed: statuses(OutcomeLabel::Failure).values().sum(),
            timed_out: with_status(OutcomeLabel::Failure, 504)
                + grpc(GRPC_DEADLINE_EXCEEDED)
                + self.lost(Loss::GaveUp)
                + self.lost(Loss::Stalled),
            cancelled: with_status(OutcomeLabel::Ignored, Reason::ClientClosed.status()),
            forbidden: with_status(OutcomeLabel::Success, 403)
                + with_status(OutcomeLabel::Ignored, 403)
                + grpc(GRPC_PERMISSION_DENIED),
            limited: statuses(OutcomeLabel::Pushback).values().sum::<u64>()
                + self.policies.sum(|b| &b.rejections[Reason::RateLimited]),
            retries: retries.flat_map(|results| &results.0).map(Cell64::get).sum(),
            latency: self.latency(),
        }
    }

    fn lost(&self, loss: Loss) -> u64 {
        self.policies.sum(|b| &b.lost[loss.index()])
    }

    fn latency(&self) -> Vec<(Duration, Duration, u64)> {
        let bounds = self.cells.layout().latency.upper();
        let all = self.cells.histogram(|block| &block.ttfb).buckets;
        // The proxy's own errors come at once, and would make an overloaded service look fast.
        let own = self.policies.histogram(|block| &block.own_ttfb).buckets;
        let mut buckets = Vec::new();
        let mut lower = Duration::ZERO;
        for (index, count) in all.into_iter().enumerate() {
            let upper = bounds.get(index).copied().map_or(lower, Duration::from_nanos);
            let count = count.saturating_sub(own.get(index).copied().unwrap_or(0));
            if count > 0 {
                buckets.push((lower, upper, count));
            }
            lower = upper;
        }
        buckets
    }
}

// Ordering: Relaxed throughout; a lone value.
impl ClusterMetrics {
    /// Counts a TCP connection of a client for which no endpoint could be reached, however many were tried.
    #[cold]
    pub fn count_unserved_connection(&self) {
        self.unserved_connections.fetch_add(1, Ordering::Relaxed);
    }

    /// Number of such connections.
    pub fn unserved_connections(&self) -> u64 {
        self.unserved_connections.load(Ordering::Relaxed)
    }

    /// Number of connections that endpoints have accepted.
    pub fn successful_connects(&self) -> u64 {
        self.cells.sum(|b| &b.connects[ConnectResult::Ok])
    }

    /// Number of attempts to connect, with any result.
    pub fn attempted_connects(&self) -> u64 {
        let results = self.cells.blocks().flat_map(|block| &block.connects.0);
        results.map(Cell64::get).sum()
    }
}
