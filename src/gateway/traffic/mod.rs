//! The traffic view: what callers see of each Service, and which Service is the likely cause when calls fail.
//!
//! The controller adds up the reports of sidecars and Gateways (`merge`), and follows their verdicts to the likely cause (`cause`).
//! A command then narrows the view to the
//! namespaces that its user has asked for and may see (`scope`). Because the judgement comes first, every command and every user
//! gets the same cause.
//!
//! These types are the `traffic` field of `edges --json`, so fields may be added but not changed.

mod cause;
mod history;
mod merge;
mod names;
mod scope;
#[cfg(test)]
mod tests;
mod text;
mod unreadable;

use std::collections::BTreeSet;

use bellwether_remote::link::traffic::{EgressState, Protocol, StatusProblem};
use serde::{Deserialize, Serialize};

pub(crate) use self::history::{EdgeHistory, History, OutsideCall, Recorded};
pub(crate) use self::merge::{Backend, Sidecar, Target, fails_unmeshed_callers, is_outside_host};
pub(crate) use self::scope::{Past, Source};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Traffic {
    pub(crate) calls: Vec<Call>,
    pub(crate) services: Vec<Service>,
    /// Number of Services that are left out because the user may not see their namespaces.
    pub(crate) hidden_services: usize,
    /// Number of likely causes among them.
    pub(crate) hidden_causes: usize,
    /// Sentences that say why the view is incomplete. They contain no names.
    pub(crate) notes: Vec<String>,
    /// Empty unless it was asked for.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) history: Vec<EdgeHistory>,
}

/// The calls of one workload to one port of a Service, of a workload or of an outside host. On a TCP port, a request is a new
/// connection.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Call {
    /// `NAMESPACE/WORKLOAD`
    pub(crate) from: String,
    /// True if that is the workload of a Gateway.
    pub(crate) from_gateway: bool,
    /// The name of a [`Service`].
    pub(crate) to: String,
    /// The Service whose routes have sent these calls to `to`. Its own row counts them too.
    pub(crate) via: Option<String>,
    pub(crate) port: u16,
    pub(crate) protocol: Protocol,
    #[serde(flatten)]
    pub(crate) figures: Figures,
    pub(crate) open_breakers: u32,
    pub(crate) ejected_endpoints: u32,
    /// Why these calls fail, if the `status` of a caller says that they do.
    pub(crate) trouble: Option<Cause>,
    pub(crate) egress: Option<EgressState>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Figures {
    pub(crate) requests_per_second: f64,
    /// From 0 to 1. None without requests, and where the responses cannot be read, unless all calls fail.
    pub(crate) success_rate: Option<f64>,
    /// Calls that were seen not to succeed. On a TCP port, there may be more.
    pub(crate) failures_per_second: f64,
    pub(crate) p50_ms: Option<f64>,
    pub(crate) p95_ms: Option<f64>,
    pub(crate) p99_ms: Option<f64>,
    pub(crate) retries_per_second: f64,
    /// Requests that an access policy, a rate limit, load shedding or a circuit breaker has turned away.
    pub(crate) refusals_per_second: f64,
    /// Responses of the server. On a TCP port, these are its first bytes after the client has sent something.
    pub(crate) responses_per_second: f64,
    /// Waits for a response that the client has given up.
    pub(crate) abandoned_per_second: f64,
    /// The shares of the attempts and of the bytes that went to another zone, from 0 to 1. None where zones are unknown.
    pub(crate) cross_zone_requests: Option<f64>,
    pub(crate) cross_zone_bytes: Option<f64>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Service {
    /// `NAMESPACE/NAME`, or an outside host, which has no slash.
    pub(crate) name: String,
    pub(crate) kind: Kind,
    /// The workloads behind it, named as in [`Call::from`].
    pub(crate) workloads: BTreeSet<String>,
    pub(crate) ready_pods: usize,
    /// The sum over all its callers.
    #[serde(flatten)]
    pub(crate) figures: Figures,
    pub(crate) trouble: Option<Cause>,
    /// The trouble in words that can follow the name, such as "has no ready pods". Empty without trouble.
    pub(crate) summary: String,
    pub(crate) likely_cause: bool,
    /// The likely causes that explain its trouble, unless it is one itself.
    pub(crate) caused_by: BTreeSet<String>,
    /// For a likely cause, what it calls without the sidecar being able to read the responses. Any of them may be the real cause.
    pub(crate) unreadable_dependencies: BTreeSet<String>,
    /// The `NAMESPACE/ACCOUNT` of callers that its policies have often denied lately.
    pub(crate) refused_callers: BTreeSet<String>,
    pub(crate) problems: Vec<Problem>,
}

/// What is called.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    /// Pods that are called on a port which no Service has.
    Workload,
    Outside,
    /// The Service of a Gateway's own pods.
    Gateway,
    #[default]
    #[serde(other)]
    Service,
}

/// A problem in the `status` of a pod that calls a Service or belongs to it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Problem {
    /// `NAMESPACE/POD`
    pub(crate) pod: String,
    #[serde(flatten)]
    pub(crate) status: StatusProblem,
}

/// Why calls fail. When callers disagree, the earlier variant wins, because it is the more specific.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Cause {
    NoPods,
    /// By the egress policy.
    Denied,
    Refused,
    Overloaded,
    Unreachable,
    Timeouts,
    Slow,
    /// Also stands for a cause that only a newer controller knows.
    #[serde(other)]
    Errors,
}
