//! Turns counters that only grow into the calls since the previous sample.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bellwether_core::Reason;
use bellwether_core::status::Loss;
use bellwether_remote::link::traffic::{Addressed, Counts, ZoneTraffic};
use bellwether_telemetry::calls::{CallFailure, CallMetrics};
use bellwether_telemetry::{CallerCount, ClusterMetrics, Locality, RouteMetrics};

use super::edges::EdgeKey;

const UNREACHABLE: &[Reason] = &[
    Reason::NoEndpoint,
    Reason::ConnectFailed,
    Reason::ConnectTimeout,
    Reason::TlsFailed,
];
const SHED: &[Reason] = &[
    Reason::Overload,
    Reason::Overflow,
    Reason::QueueFull,
    Reason::QueueTimeout,
];

/// The totals at the previous sample.
#[derive(Default)]
pub(super) struct Readings {
    /// By the address of a metrics handle. A name would not do: a route that returns after a while may or may not get its
    /// old counters back. The weak reference keeps the address from being reused.
    handles: BTreeMap<usize, (Weak<dyn Any + Send + Sync>, Counts)>,
    /// What this sample has read from each route. Two rows can share one: that of a Service, and that of its backend.
    of_routes: BTreeMap<usize, Counts>,
    /// The same for the traffic between zones, by the handle of its cluster.
    of_zones: BTreeMap<usize, ZoneTraffic>,
    callers: BTreeMap<(String, u16), Counts>,
}

impl Readings {
    pub(super) fn end_sample(&mut self) {
        self.of_routes.clear();
        self.of_zones.clear();
        self.handles.retain(|_, (handle, _)| handle.strong_count() > 0);
    }

    pub(super) fn new_requests(&mut self, route: &Arc<RouteMetrics>) -> Counts {
        let address = Arc::as_ptr(route).addr();
        if let Some(known) = self.of_routes.get(&address) {
            return known.clone();
        }
        let new = self.read_route(route);
        self.of_routes.insert(address, new.clone());
        new
    }

    pub(super) fn new_calls(&mut self, metrics: &Arc<CallMetrics>, key: &EdgeKey) -> Counts {
        let mut now = Counts {
            retries: metrics.retries(),
            ..Counts::default()
        };
        let outcomes = &mut now.outcomes;
        for (failure, count) in metrics.failures() {
            let is_outside = key.addressed == Addressed::Outside;
            let reason = match failure {
                CallFailure::Lost(Loss::Ended(reason)) => Some(reason),
                _ => None,
            };
            match failure {
                CallFailure::Denied if is_outside => outcomes.denied += count,
                CallFailure::Forbidden if is_outside => {}
                CallFailure::Forbidden => outcomes.denied += count,
                CallFailure::Limited => outcomes.limited += count,
                CallFailure::Cancelled => outcomes.cancelled += count,
                CallFailure::Status(_) | CallFailure::Lost(_) | CallFailure::Denied => {
                    outcomes.failed += count;
                }
            }
            let is_late = matches!(
                failure,
                CallFailure::Status(504) | CallFailure::Lost(Loss::GaveUp | Loss::Stalled)
            );
            match reason {
                Some(reason) if UNREACHABLE.contains(&reason) => outcomes.unreachable += count,
                Some(reason) if SHED.contains(&reason) => outcomes.shed += count,
                Some(Reason::BreakerOpen) => outcomes.breaker_open += count,
                _ if is_late || reason.is_some_and(|reason| reason.status() == 504) => {
                    outcomes.timed_out += count;
                }
                _ => {}
            }
        }
        outcomes.requests = metrics.calls();
        if !key.is_http {
            outcomes.cancelled = metrics.waits().given_up;
        }
        for (lower, upper, count) in metrics.latency() {
            now.latency.record(lower, upper, count);
        }
        advance(self.of(metrics), now)
    }

    fn read_route(&mut self, route: &Arc<RouteMetrics>) -> Counts {
        let before = self.of(route);
        if route.ended() == before.outcomes.requests {
            return Counts::default();
        }
        let totals = route.totals();
        let mut now = Counts::default();
        now.outcomes.requests = totals.requests;
        now.outcomes.failed = totals.failed;
        now.outcomes.unreachable = route.failed_for(UNREACHABLE);
        now.outcomes.timed_out = totals.timed_out;
        now.outcomes.shed = route.failed_for(SHED);
        now.outcomes.breaker_open = route.failed_for(&[Reason::BreakerOpen]);
        now.outcomes.denied = totals.forbidden;
        now.outcomes.limited = totals.limited;
        now.outcomes.cancelled = totals.cancelled;
        now.retries = totals.retries;
        for (lower, upper, count) in totals.latency {
            now.latency.record(lower, upper, count);
        }
        let mut new = advance(before, now);
        // `status` excuses a gRPC call whose deadline was very short, but its caller has got an error all the same.
        new.outcomes.failed = new.outcomes.failed.max(new.outcomes.timed_out);
        new
    }

    pub(super) fn new_connections(&mut self, cluster: &Arc<ClusterMetrics>) -> Counts {
        let mut now = Counts {
            retries: cluster.attempted_connects(),
            // These are read separately.
            zones: self.of(cluster).zones,
            ..Counts::default()
        };
        now.outcomes.failed = cluster.unserved_connections();
        now.outcomes.unreachable = now.outcomes.failed;
        now.outcomes.requests = cluster.successful_connects() + now.outcomes.failed;
        let mut new = advance(self.of(cluster), now);
        // The first attempt of each connection is no retry.
        new.retries = new.retries.saturating_sub(new.outcomes.requests);
        new
    }

    pub(super) fn new_zone_traffic(&mut self, cluster: &Arc<ClusterMetrics>) -> Counts {
        let address = Arc::as_ptr(cluster).addr();
        let zones = self.of_zones.get(&address).copied().unwrap_or_else(|| {
            let (same_attempts, same_bytes) = cluster.zone_totals(Locality::SameZone);
            let (crossing_attempts, crossing_bytes) = cluster.zone_totals(Locality::OtherZone);
            let before = self.of(cluster);
            let now = Counts {
                zones: ZoneTraffic {
                    attempts: same_attempts + crossing_attempts,
                    crossing_attempts,
                    bytes: same_bytes + crossing_bytes,
                    crossing_bytes,
                },
                ..before.clone()
            };
            advance(before, now).zones
        });
        self.of_zones.insert(address, zones);
        Counts {
            zones,
            ..Counts::default()
        }
    }

    pub(super) fn new_calls_from(&mut self, caller: &CallerCount) -> Counts {
        let mut now = Counts::default();
        now.outcomes.denied = caller.denied;
        now.outcomes.failed = caller.failed_requests.saturating_sub(caller.denied);
        now.outcomes.requests = match caller.requests {
            0 => caller.connections,
            requests => requests + caller.failed_connections,
        };
        advance(
            self.callers
                .entry((caller.peer.clone(), caller.port))
                .or_default(),
            now,
        )
    }

    fn of<H: Any + Send + Sync>(&mut self, handle: &Arc<H>) -> &mut Counts {
        let weak: Weak<H> = Arc::downgrade(handle);
        let entry = self.handles.entry(weak.as_ptr().addr());
        &mut entry.or_insert((weak, Counts::default())).1
    }
}

fn advance(before: &mut Counts, now: Counts) -> Counts {
    let new = now.since(before);
    *before = now;
    new
}
