//! What a sidecar reports about its traffic: its calls, the callers that it admits, and its problems.
//!
//! A report never says whose it is, because the controller takes that from the pod's token. Both ends call
//! [`TrafficReport::bound`], so no pod can make the controller keep more than a fixed amount of it.

mod backlog;
mod counts;
mod window;

pub use bellwether_core::status::is_often_rejected;
use serde::{Deserialize, Serialize};

pub use self::backlog::Backlog;
pub use self::counts::{Counts, Latency, Outcomes, ZoneTraffic};
pub use self::window::{Activity, ActivityWindow};

/// Greatest number of called ports in a report, and of callers.
const MAX_ROWS: usize = 64;
const MAX_PROBLEMS: usize = 8;
/// Greatest number of ports of outside hosts. A sidecar knows no more than these.
const MAX_OUTSIDE: usize = 130;
/// Greatest length of a name or sentence, in bytes. It fits the longest `NAMESPACE/ACCOUNT`.
const MAX_TEXT: usize = 320;

/// The traffic of one pod.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TrafficReport {
    /// Length of the window that [`Activity::recent`] covers, in seconds.
    pub seconds: f64,
    /// The ports of Services that it has called.
    pub outbound: Vec<Outbound>,
    /// Its callers.
    pub inbound: Vec<Inbound>,
    /// Its own ports on which overload protection holds requests back.
    pub overloaded_ports: Vec<u16>,
    /// Its problems, the worst first, each with the `NAMESPACE/NAME` of the called Service that it is about, if any.
    pub problems: Vec<(Option<String>, StatusProblem)>,
    /// True if called ports or callers were left out.
    pub is_truncated: bool,
    /// Every pod must set this, because a controller of 0.5.0 otherwise disregards the verdicts in its rows.
    pub has_verdicts: bool,
    /// The outside hosts that it has called since its start, each with a port.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub outside: Vec<(String, u16)>,
}

/// The calls to one port of a Service.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Outbound {
    /// `NAMESPACE/NAME`
    pub service: String,
    /// The Service's port.
    pub port: u16,
    /// How the sidecar treats that port.
    pub protocol: Protocol,
    /// Requests, or connections on a TCP port.
    pub activity: Activity,
    /// Number of circuit breakers that refuse calls.
    #[serde(skip_serializing_if = "is_default")]
    pub open_breakers: u32,
    /// Number of endpoints that outlier detection has ejected.
    #[serde(skip_serializing_if = "is_default")]
    pub ejected_endpoints: u32,
    /// Whether the Service keeps up.
    #[serde(skip_serializing_if = "is_default")]
    pub pace: Pace,
    /// True if routes send calls to other Services, so that this one needs no pods of its own.
    #[serde(skip_serializing_if = "is_default")]
    pub is_rerouted: bool,
    /// How the calls were addressed, which also tells what `service` names.
    #[serde(skip_serializing_if = "is_default")]
    pub addressed: Addressed,
    /// The Service whose routes have sent the calls to this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub via: Option<String>,
    /// What `status` says about these calls.
    #[serde(skip_serializing_if = "is_default")]
    pub verdict: Verdict,
    /// Number of requests or TCP connections that wait for a response.
    #[serde(skip_serializing_if = "is_default")]
    pub waiting: u64,
    /// Set if the egress policy objects to these calls.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub egress: Option<EgressState>,
}

/// What the application has connected to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Addressed {
    /// A pod of the Service. The port is the container's.
    PodOfService,
    /// A pod whose port belongs to no Service. The row names the pod.
    Pod,
    /// An outside host. The row has its name or address.
    Outside,
    /// The Service's own address.
    #[default]
    #[serde(other)]
    Service,
}

/// What `status` says about the calls of a row. The worst is first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Users get errors or wait because of them.
    Failing,
    /// That was so at the last call, which is too long ago to describe the present.
    FailedLast,
    /// Neither of these.
    #[default]
    #[serde(other)]
    Fine,
}

/// The objection of an egress policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EgressState {
    /// The calls are refused.
    Denied,
    /// A policy in audit mode would refuse them.
    #[serde(other)]
    WouldBeDenied,
}

/// The calls of one caller to one port of the pod. Only `requests`, `denied` and `failed` are counted.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Inbound {
    /// `NAMESPACE/ACCOUNT`, or `plain`.
    pub peer: String,
    /// The container's port.
    pub port: u16,
    /// Requests, or connections on a TCP port.
    pub activity: Activity,
}

/// How a sidecar treats a port.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Protocol {
    /// It parses requests, including those of gRPC.
    #[default]
    Http,
    /// It passes bytes on. A word from a newer sidecar is read as this one, so that its poll does not fail.
    #[serde(other)]
    Tcp,
}

/// Whether a Service keeps up. The counts cannot tell, because they lack the requests that still wait. The worst is first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Pace {
    /// Overload protection holds requests back, or its [`Backlog`] is growing.
    Overloaded,
    /// No endpoint responds.
    Hanging,
    /// Neither of these.
    #[default]
    #[serde(other)]
    Normal,
}

/// A problem of `bellwether status`, with the field names of its JSON.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StatusProblem {
    /// Its kind, for programs.
    pub cause: String,
    /// Its effect on users, for programs.
    pub state: String,
    /// That effect in words.
    pub effect: String,
    /// The problem in a few words.
    pub title: String,
    /// The evidence.
    pub why: String,
    /// What the sidecar does about it.
    pub does: String,
    /// Advice for the operator.
    pub you: String,
}

impl TrafficReport {
    /// Cuts the report down to its limits. Rows with failures are kept first, and then the busiest.
    pub fn bound(&mut self) {
        self.is_truncated |= self.outbound.len().max(self.inbound.len()) > MAX_ROWS;
        self.outbound
            .sort_by_key(|row| (row.verdict, row.pace, row.activity.rank()));
        self.inbound.sort_by_key(|row| row.activity.rank());
        keep_first(&mut self.outbound, MAX_ROWS);
        keep_first(&mut self.inbound, MAX_ROWS);
        keep_first(&mut self.overloaded_ports, MAX_ROWS);
        keep_first(&mut self.problems, MAX_PROBLEMS);
        keep_first(&mut self.outside, MAX_OUTSIDE);
        self.outside.iter_mut().for_each(|(host, _)| shorten(host));
        for row in &mut self.outbound {
            shorten(&mut row.service);
            row.via.iter_mut().for_each(shorten);
            row.activity.recent.latency.bound();
        }
        for row in &mut self.inbound {
            shorten(&mut row.peer);
            row.activity.recent.latency = Latency::default();
        }
        for (service, problem) in &mut self.problems {
            let StatusProblem {
                cause,
                state,
                effect,
                title,
                why,
                does,
                you,
            } = problem;
            let texts = [cause, state, effect, title, why, does, you];
            texts.into_iter().chain(service).for_each(shorten);
        }
    }
}

fn keep_first<T>(items: &mut Vec<T>, most: usize) {
    items.truncate(most);
    items.shrink_to_fit();
}

fn shorten(text: &mut String) {
    while text.len() > MAX_TEXT {
        text.pop();
    }
    text.shrink_to_fit();
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
