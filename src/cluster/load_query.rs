//! The caller's side of `least_loaded`: querying the proxies in front of a few endpoints for their load.
//!
//! Each request names the port of its connection in [`LOAD`]. A Bellwether that trusts this proxy puts a report into its response if
//! it sees that port, which shows that no other proxy is in between. A query is sent only on an open connection whose last response had
//! such a report, so it never reaches an application, an older sidecar, or whatever has taken over the address since. It is an
//! `OPTIONS *` with `Max-Forwards: 0`, which a proxy never forwards.
//!
//! Invariant: a query can only change which endpoint gets the request. Without an answer, that is the default balancer's choice.

use std::cell::RefCell;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bellwether_consistency::group::Operation;
use bellwether_core::occupancy::{LoadReport, PATIENCE, QUERIED};
use bellwether_core::{Moment, Prng, pick};
use bellwether_headers::Headers;
use bellwether_message::replay::ReplayUpload;
use bellwether_wire::{OutgoingRequest, ReceivedHead};
use http::{HeaderName, HeaderValue, Method, header};

use crate::exchange::{Checkout, Exchange};
use crate::pool::Pools;
use crate::{Ask, Cluster};

/// Header that requests a report, and that carries it in the response.
pub const LOAD: HeaderName = HeaderName::from_static("x-bellwether-load");
/// Value of [`LOAD`] in a query.
const WANTED: HeaderValue = HeaderValue::from_static("report");
/// Start of its value in other requests. That value is no report, in case an application echoes it.
const PORT: &str = "port=";
/// End of a report that recommends queries.
const QUEUE: &str = ";queue";

/// Time after which an unanswered query is given up, with its connection.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Value of [`LOAD`] in a request that is sent from this port.
pub fn write_port(port: u16) -> Option<HeaderValue> {
    HeaderValue::try_from(format!("{PORT}{port}")).ok()
}

/// The port that a request names in [`LOAD`].
pub fn read_port(value: &str) -> Option<u16> {
    value.strip_prefix(PORT)?.parse().ok()
}

/// Value of [`LOAD`] in a response, such as `3` or `3;queue`.
pub fn write_report(report: LoadReport) -> Option<HeaderValue> {
    let queue = if report.has_queue { QUEUE } else { "" };
    HeaderValue::try_from(format!("{}{queue}", report.requests)).ok()
}

fn read_report(value: &str) -> Option<LoadReport> {
    let number = value.strip_suffix(QUEUE);
    Some(LoadReport {
        requests: number.unwrap_or(value).parse().ok()?,
        has_queue: number.is_some(),
    })
}

/// What all workers know about the queries of one endpoint. Ordering: Relaxed; hints.
#[derive(Debug, Default)]
pub(crate) struct LoadReporting {
    /// True if its last response had a report. It saves looking at its connections.
    reports: AtomicBool,
    /// Number of queries that are unanswered although their requests have gone on. No further one is sent meanwhile.
    overdue: AtomicU32,
}

impl Cluster {
    /// Takes the report out of a response, and notes on its connection whether there was one.
    pub fn take_report(
        &self,
        index: usize,
        exchange: &mut Exchange,
        headers: &mut Headers,
    ) -> Option<LoadReport> {
        let report = (headers.get(LOAD).and_then(|value| value.as_str())).and_then(read_report);
        headers.remove(LOAD);
        exchange.set_reports_load(report.is_some());
        let reports = &self.endpoints[index].state.load_reporting.reports;
        if reports.load(Ordering::Relaxed) != report.is_some() {
            reports.store(report.is_some(), Ordering::Relaxed);
        }
        report.inspect(|report| self.state.recommendations.record(*report))
    }

    /// True if endpoints have lately reported that requests wait for one another.
    #[inline]
    pub fn has_queues(&self) -> bool {
        self.state.recommendations.any()
    }

    /// Queries a few of the endpoints that the attempt may go to, and returns the best. Takes at most [`PATIENCE`].
    pub async fn least_loaded(
        self: &Arc<Self>,
        pools: &Pools,
        operation: Operation,
        ask: &Ask<'_>,
        prefers_http2: bool,
        rng: &RefCell<Prng>,
    ) -> Option<u32> {
        let shortlist = {
            let (now, candidates) = (pools.now(), self.candidates(operation, ask, pools.now()));
            let members = pick::in_service(&candidates, ask.needs, now);
            self.balancer.shortlist(&members, now, &mut rng.borrow_mut())
        };
        let (&first, rivals) = shortlist.split_first()?;
        let start = |index: &usize| Query::start(self, pools, *index, prefers_http2);
        let Some(query) = rivals.first().and_then(|_| start(&first)) else {
            return u32::try_from(first).ok();
        };
        let mut queries = Vec::with_capacity(QUERIED);
        queries.push(query);
        queries.extend(rivals.iter().filter_map(start).take(QUERIED - 1));

        let mut reports = Vec::with_capacity(QUERIED);
        let all = poll_fn(|task| {
            queries.retain_mut(|query| match query.poll(self, task) {
                Poll::Ready(report) => {
                    reports.extend(report.map(|report| (query.index, report.requests)));
                    false
                }
                Poll::Pending => true,
            });
            if queries.is_empty() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        // The timer wheel is too coarse for this.
        _ = tokio::time::timeout(PATIENCE, all).await;
        let now = pools.now();
        for query in queries {
            query.finish_later(Arc::clone(self), now);
        }
        // In the order of the shortlist, or the quickest to answer would win all ties.
        reports.sort_by_key(|(index, _)| shortlist.iter().position(|listed| listed == index));
        let candidates = self.candidates(operation, ask, now);
        let members = pick::in_service(&candidates, ask.needs, now);
        let chosen = (self.balancer).least_loaded(first, &reports, &members, now, &mut rng.borrow_mut());
        u32::try_from(chosen).ok()
    }
}

/// A query that is under way.
struct Query {
    index: usize,
    exchange: Exchange,
}

impl Query {
    /// None if the endpoint has no open connection on which it has reported its load.
    fn start(cluster: &Cluster, pools: &Pools, index: usize, prefers_http2: bool) -> Option<Self> {
        let endpoint = &cluster.endpoints[index];
        let LoadReporting { reports, overdue } = &endpoint.state.load_reporting;
        if !reports.load(Ordering::Relaxed) || overdue.load(Ordering::Relaxed) > 0 {
            return None;
        }
        let checkout = match prefers_http2 {
            true => Checkout::idle_for_grpc(pools, cluster, index, None),
            false => Checkout::idle(pools, cluster, index, None),
        };
        let checkout = checkout?.if_it_reports_load()?;
        let headers = Headers::from_iter([
            (header::HOST, endpoint.authority.clone()),
            (header::MAX_FORWARDS, HeaderValue::from_static("0")),
            (LOAD, WANTED),
        ]);
        let request = OutgoingRequest {
            method: &Method::OPTIONS,
            target: b"*",
            headers: &headers,
            added: &Headers::new(),
            upgrade: None,
        };
        let exchange = Exchange::start(checkout, &request, ReplayUpload::empty()).ok()?;
        Some(Self { index, exchange })
    }

    fn poll(&mut self, cluster: &Cluster, task: &mut Context<'_>) -> Poll<Option<LoadReport>> {
        let Ok(ReceivedHead::Final(mut head)) = ready!(self.exchange.poll_answer(task)) else {
            self.exchange.set_reports_load(false);
            return Poll::Ready(None);
        };
        let report = cluster.take_report(self.index, &mut self.exchange, &mut head.headers);
        if self.exchange.is_end_stream() {
            self.exchange.finish();
        }
        Poll::Ready(report)
    }

    /// Waits for the answer in a task, so that the connection can be used again. That wait is silence of the endpoint like any
    /// other, so the balancer avoids a frozen sidecar without losing a request to it.
    fn finish_later(mut self, cluster: Arc<Cluster>, now: Moment) {
        let endpoint = Arc::clone(&cluster.endpoints[self.index].state);
        endpoint.load_reporting.overdue.fetch_add(1, Ordering::Relaxed);
        endpoint.load.wait(now);
        tokio::task::spawn_local(async move {
            let answer = poll_fn(|task| self.poll(&cluster, task));
            if tokio::time::timeout(TIMEOUT, answer).await.is_err() {
                self.exchange.set_reports_load(false);
            }
            endpoint.load.unheard();
            endpoint.load_reporting.overdue.fetch_sub(1, Ordering::Relaxed);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_written_as_a_report_is_read_as_one() {
        for (requests, has_queue) in [(0, false), (17, true)] {
            let report = LoadReport { requests, has_queue };
            assert_eq!(
                read_report(write_report(report).unwrap().to_str().unwrap()),
                Some(report)
            );
        }
        for nonsense in ["", "port=80", "-1", "1.5", ";queue", "3;", "3, 4", "99999999999"] {
            assert_eq!(read_report(nonsense), None, "{nonsense}");
        }
    }
}
