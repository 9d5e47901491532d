//! Facts about routes and clusters, from which problems are found.

use std::time::Duration;

use super::silence::Hang;
use bellwether_consistency::group::GroupPhase;
use bellwether_core::breaker::BreakerReport;
use bellwether_core::diversion::DiversionGrounds;
use bellwether_core::moment::Moment;
use bellwether_core::status::{FailureCounts, PRESENT};

/// State of a route, or of a TCP listener, whose connections count as requests.
#[derive(Debug, Clone, Default)]
pub(crate) struct RouteFacts {
    /// Name of the route.
    pub(crate) name: String,
    /// True for a TCP listener, whose name is `listener NAME`.
    pub(crate) is_listener: bool,
    /// Cluster to which its failures are attributed; none if it does not forward.
    pub(crate) cluster: Option<String>,
    /// Requests of the last ten seconds.
    pub(crate) requests: u64,
    /// Failed requests among `requests`.
    pub(crate) failed: u64,
    /// Kinds of these failures.
    pub(crate) failures: FailureCounts,
    /// Failures since the previous judgement.
    pub(crate) newly_failed: u64,
    /// Seconds since the last failure.
    pub(crate) failed_ago: u8,
    /// Requests since the last second with a failure.
    pub(crate) successes_in_row: u64,
    /// True if a fallback serves the requests that a breaker refuses.
    pub(crate) has_fallback: bool,
    /// Breaker that refuses requests because of failures.
    pub(crate) breaker: Option<BreakerFacts>,
    /// Name of a breaker that failures have opened, and that only observes.
    pub(crate) observing_breaker: Option<String>,
}

impl RouteFacts {
    /// True if requests fail at present.
    #[must_use]
    pub(crate) const fn fails(&self) -> bool {
        self.failed > 0 && self.failed_ago < PRESENT
    }

    /// Name with its kind.
    pub(super) fn subject(&self) -> String {
        match self.is_listener {
            true => self.name.clone(),
            false => format!("route {}", self.name),
        }
    }
}

/// State of a circuit breaker that has opened.
#[derive(Debug, Clone)]
pub(crate) struct BreakerFacts {
    /// Name of the breaker.
    pub(crate) id: String,
    /// Present state.
    pub(crate) report: BreakerReport,
    /// First opening in a row.
    pub(crate) since: Moment,
    /// Failures of the ten seconds before that opening.
    pub(crate) failures: FailureCounts,
}

/// State of a cluster.
#[derive(Debug, Clone, Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "facts that are true or not on their own"
)]
pub(crate) struct ClusterFacts {
    /// Name of the cluster.
    pub(crate) name: String,
    /// Number of endpoints, without those that are drained on purpose.
    pub(crate) endpoints: usize,
    /// Endpoints among them that are out of service, or fail all attempts.
    pub(crate) troubled: Vec<EndpointFacts>,
    /// True if a TCP listener or a route without a working fallback depends on the cluster.
    pub(crate) is_needed: bool,
    /// Where the requests of its routes go.
    pub(crate) traffic: ClusterTraffic,
    /// True if the latest attempts at some endpoint have succeeded, or only a doubtful health check says that they would not.
    pub(crate) succeeds: bool,
    /// Requests of all its routes in the last ten seconds.
    pub(crate) requests: u64,
    /// Requests that wait because of a concurrency limit.
    pub(crate) queued: u32,
    /// Set if none of its endpoints responds.
    pub(crate) hang: Option<Hang>,
    /// True if only endpoints of a lower priority work.
    pub(crate) uses_standby: bool,
    /// True if a drained zone serves, because no other endpoint does.
    pub(crate) uses_drained_zone: bool,
    /// True if so few endpoints are available that the panic settings apply.
    pub(crate) is_in_panic: bool,
    /// Leadership, unless a leader takes writes.
    pub(crate) leader: Option<LeaderFacts>,
}

/// Where the requests go that routes have for a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum ClusterTraffic {
    /// To the cluster itself.
    #[default]
    Direct,
    /// There are none, because its weight is 0 wherever it is named.
    Idle,
    /// Some routes send them to these fallback clusters.
    PartlyDiverted { to: String },
    /// All routes do.
    Diverted { to: String, grounds: DiversionGrounds },
}

/// State of an endpoint that is out of service, or fails all attempts.
#[derive(Debug, Clone, Default)]
pub(crate) struct EndpointFacts {
    /// Address of the endpoint.
    pub(crate) address: String,
    /// Trouble in words that can follow the address: `responds with 503`.
    pub(crate) trouble: String,
    /// Kind of the trouble.
    pub(crate) kind: TroubleKind,
    /// True if it hangs.
    pub(crate) hangs: bool,
    /// True if the failures are old, and no attempt has confirmed or ended them.
    pub(crate) is_unconfirmed: bool,
    /// True if only a request can bring it back into service, and its cluster gets none.
    pub(crate) awaits_traffic: bool,
    /// Time since which the endpoint is out of service; none if it still gets requests.
    pub(crate) out_since: Option<Moment>,
    /// Time of the next test request, if one is planned.
    pub(crate) next_test: Option<Moment>,
    /// Time for which a test request has been due while the cluster had traffic.
    pub(crate) test_due_for: Duration,
}

/// The kinds of an endpoint's trouble that have advice of their own.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum TroubleKind {
    /// The TLS handshake fails.
    Tls,
    /// Connections are not accepted in time.
    ConnectsLate,
    /// It rejects the requests that other endpoints serve.
    Rejects,
    /// It closes connections without a response.
    ClosesUnanswered,
    /// Any other.
    #[default]
    Other,
}

/// State of a cluster in which no leader takes writes.
#[derive(Debug, Clone, Default)]
pub(crate) struct LeaderFacts {
    /// Phase of the group; steady if an operator has paused writes.
    pub(crate) phase: GroupPhase,
    /// Reason for the phase.
    pub(crate) why: String,
    /// Writes that wait.
    pub(crate) waiting: u32,
    /// Longest wait of a write; none if writes do not wait.
    pub(crate) max_wait: Option<Duration>,
    /// True if a member claims to lead in an epoch that is over.
    pub(crate) has_stale_claim: bool,
}
