//! Explains why an endpoint that is in rotation gets less traffic than the others.

use bellwether_cluster::{Cluster, Endpoint};
use bellwether_core::Moment;
use bellwether_core::balance::{BalancePolicy, Distance};
use bellwether_core::slow_start::SlowStart;
use bellwether_telemetry::Locality;

/// With fewer requests at the busiest endpoint, a difference is mostly chance.
const LEAST_REQUESTS: u32 = 20;

/// The recent traffic of a cluster's endpoints.
pub(super) struct Shares<'a> {
    cluster: &'a Cluster,
    busiest: Option<&'a Endpoint>,
    now: Moment,
}

fn requests(endpoint: &Endpoint) -> u32 {
    endpoint.metrics.recent.counts().requests
}

impl<'a> Shares<'a> {
    pub(super) fn of(cluster: &'a Cluster, now: Moment) -> Self {
        let counted = cluster
            .endpoints
            .iter()
            .filter(|endpoint| endpoint.is_usable() && endpoint.metrics.is_exclusive());
        let busiest = counted
            .max_by_key(|endpoint| requests(endpoint))
            .filter(|endpoint| requests(endpoint) >= LEAST_REQUESTS);
        Self {
            cluster,
            busiest,
            now,
        }
    }

    /// A clause that can follow "because", if the endpoint gets under two thirds of what the busiest one gets and the reason is known.
    pub(super) fn reason(&self, endpoint: &Endpoint) -> Option<String> {
        let (cluster, busiest) = (self.cluster, self.busiest?);
        if !cluster.is_reported_up(endpoint, self.now)
            || 3 * u64::from(requests(endpoint)) >= 2 * u64::from(requests(busiest))
        {
            return None;
        }
        let (settings, own, other) = (&cluster.settings, &endpoint.state, &busiest.state);
        let warmth = |endpoint: &Endpoint| {
            settings
                .slow_start
                .map(|window| SlowStart { window }.factor(endpoint.state.arbiter.entered(), self.now))
        };
        let distance = |endpoint: &Endpoint| {
            let index = cluster
                .endpoints
                .iter()
                .position(|known| known.state.id == endpoint.state.id)?;
            cluster.balancer.distance(index)
        };
        let member = |endpoint: &Endpoint| {
            cluster
                .leadership
                .as_ref()?
                .group
                .snapshot()
                .member(0, endpoint.state.id)
        };
        let reasons = [
            (
                endpoint.priority > busiest.priority,
                "it is a backup: its `priority` number is higher",
            ),
            (endpoint.weight < busiest.weight, "its `weight` is lower"),
            (
                cluster.balancer.policy().is_hashing() || settings.sticky.is_some(),
                "fewer or quieter clients are assigned to it by their key or cookie",
            ),
            (
                warmth(endpoint) < warmth(busiest),
                "it has just joined or returned, and is in slow start",
            ),
            (
                own.arbiter.share() < other.arbiter.share(),
                "its heartbeats ask for a lower weight",
            ),
            (
                own.arbiter.factor() < other.arbiter.factor(),
                "its heartbeats or health checks show that it is degraded",
            ),
            (
                distance(busiest) == Some(Distance::Near) && distance(endpoint) == Some(Distance::Far),
                match endpoint.locality {
                    Some(Locality::SameZone) => "the topology hints name other endpoints for this proxy",
                    _ => "it is not in this proxy's zone",
                },
            ),
            (
                member(endpoint) != member(busiest),
                "its role and the consistency policy decide which requests it may serve",
            ),
        ];
        let known = reasons
            .into_iter()
            .find_map(|(applies, reason)| applies.then(|| reason.to_owned()));
        known.or_else(|| self.measured_reason(endpoint, busiest))
    }

    fn measured_reason(&self, endpoint: &Endpoint, busiest: &Endpoint) -> Option<String> {
        if !matches!(
            self.cluster.balancer.policy(),
            BalancePolicy::PeakEwma | BalancePolicy::LeastLoaded | BalancePolicy::LeastRequest
        ) {
            return None;
        }
        let (own, other) = (&endpoint.state.load, &busiest.state.load);
        if own.success(self.now) < 0.9 * other.success(self.now) {
            return Some("more of its recent requests have failed".to_owned());
        }
        // Without decay, the estimate is that of the last responses.
        let [mine, theirs] = [own, other].map(|load| {
            load.estimate(Moment::ZERO, f32::INFINITY)
                .unwrap_or_default()
                .max(load.silence(self.now))
                * 1e3
        });
        if mine > theirs {
            return Some(format!(
                "the load balancer prefers faster endpoints, and it has taken {mine:.1} ms where {} takes {theirs:.1} ms",
                busiest.label
            ));
        }
        Some("the load balancer has found the others faster or less busy in the last few seconds".to_owned())
    }
}
