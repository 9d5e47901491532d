//! Protections that act on their own, each with its effect, the setting that turns it off, and what would happen then.
//!
//! They are shown beside the problems, not among them: a slow start after a deployment is nothing to repair.

use bellwether_core::balance::ZoneDoubt;
use bellwether_core::status::words::counted;

/// A protection that acts at present.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protection {
    /// Failures have opened a circuit breaker.
    Breaker,
    /// So many endpoints are ejected.
    Ejection(u64),
    /// Endpoints that are out get requests.
    Panic,
    /// The same, although a route of theirs has a fallback cluster.
    PanicBeforeFallback,
    /// So many endpoints get less than their share.
    SlowStart(u64),
    /// So many retries were refused.
    RetryBudget(u64),
    /// So many requests wait for an endpoint to accept connections again.
    RestartWait(u64),
    /// So many requests got no place under a concurrency limit.
    Queue(u64),
    /// This percentage of the attempts went to other zones, for this reason if the near endpoints as a whole do worse.
    ZoneSpill(u64, Option<ZoneDoubt>),
    /// The overload level is raised.
    Overload,
    /// The process distrusts its own measurements.
    SelfHealth,
    /// Overload protection limits the requests to a service.
    ServiceOverload,
}

impl Protection {
    /// Name in the API.
    #[must_use]
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Breaker => "circuit_breaker",
            Self::Ejection(_) => "ejection",
            Self::Panic | Self::PanicBeforeFallback => "panic",
            Self::SlowStart(_) => "slow_start",
            Self::RetryBudget(_) => "retry_budget",
            Self::RestartWait(_) => "restart_wait",
            Self::Queue(_) => "queue",
            Self::ZoneSpill(..) => "zone_spill",
            Self::Overload => "overload",
            Self::SelfHealth => "self_health",
            Self::ServiceOverload => "overload_protection",
        }
    }

    /// Setting that turns it off.
    #[must_use]
    pub(crate) const fn off(self) -> &'static str {
        match self {
            Self::Breaker => "circuit_breaker: off",
            Self::Ejection(_) => "outlier_detection: off",
            Self::Panic | Self::PanicBeforeFallback => "panic: off",
            Self::SlowStart(_) => "slow_start: off",
            Self::RetryBudget(_) => "retry_budget: off",
            Self::RestartWait(_) => "limits.max_queue: 0",
            Self::Queue(_) => "limits.max_in_flight: off",
            Self::ZoneSpill(..) => "load_balancing.zone_aware: false",
            Self::Overload => "runtime.overload: off",
            Self::SelfHealth => "runtime.self_health: off",
            Self::ServiceOverload => "overload_protection: off",
        }
    }

    /// What would happen with the setting `off`, in a sentence. A setting is never shown without this, because a protection that
    /// acts may be all that keeps the service up.
    #[must_use]
    pub(crate) fn without(self, off: &str) -> String {
        let effect = match self {
            Self::Breaker => "these requests would go to the failing service",
            Self::Ejection(_) => {
                "ejected endpoints would get requests again, although they may still fail them"
            }
            Self::Panic => "these requests would be refused with 503",
            Self::PanicBeforeFallback => {
                "these requests would go to their route's fallback cluster, or be refused with 503 if it has none"
            }
            Self::SlowStart(_) => "new and recovered endpoints would get their full share at once",
            Self::RetryBudget(_) => "these retries would add to the load of the failing service",
            Self::RestartWait(_) => "these requests would fail at once",
            Self::Queue(_) => "the service would get these requests too, which may overload it",
            Self::ZoneSpill(..) => "requests would be spread evenly over all zones",
            Self::Overload => "the proxy could run out of memory or file descriptors, and fail all requests",
            Self::SelfHealth => "the proxy could eject healthy endpoints for its own slowness",
            Self::ServiceOverload => {
                "the service would get all requests, which may make all of its responses too late"
            }
        };
        format!("With `{off}`, {effect}.")
    }

    /// Its effect, in a sentence.
    #[must_use]
    pub(crate) fn does(self) -> String {
        match self {
            Self::ServiceOverload => "Overload protection is limiting the number of concurrent requests.".to_owned(),
            Self::Breaker => "The circuit breaker is refusing requests until its probe requests succeed.".to_owned(),
            Self::Ejection(count) => format!("Outlier detection has ejected {}.", counted(count, "endpoint")),
            Self::Panic => "Panic mode is sending requests to unhealthy endpoints.".to_owned(),
            Self::PanicBeforeFallback => "Panic mode is sending requests to unhealthy endpoints. A fallback cluster comes first only if it \
                passes a health check, real requests do not contradict the checks, and `panic` is not set."
                .to_owned(),
            Self::SlowStart(count) => {
                format!("Slow start is gradually increasing the traffic to {}.", counted(count, "endpoint"))
            }
            Self::RetryBudget(count) => format!(
                "The retry budget was exhausted, which left {} without a retry in the last 10 s.",
                counted(count, "request")
            ),
            Self::RestartWait(count) => {
                format!("The proxy is holding {} until an endpoint accepts connections again.", counted(count, "request"))
            }
            Self::Queue(count) => format!(
                "A concurrency limit refused {} in the last 10 s.",
                counted(count, "request")
            ),
            Self::ZoneSpill(percent, doubt) => {
                let because = match doubt {
                    None => "",
                    Some(ZoneDoubt::Failures) => ", because more requests fail in this one",
                    Some(ZoneDoubt::Throttling) => ", because more requests are rate-limited in this one",
                    Some(ZoneDoubt::Rejections) => ", because more requests are rejected in this one",
                    Some(ZoneDoubt::Slowness) => ", because responses are slower in this one",
                };
                format!("Zone-aware routing is sending {percent} % of the requests to other zones{because}.")
            }
            Self::Overload => "Overload protection is shedding load.".to_owned(),
            Self::SelfHealth => {
                "The proxy suspects that it is unhealthy itself, so it is slower to remove endpoints from rotation.".to_owned()
            }
        }
    }
}
