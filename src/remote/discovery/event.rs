//! Events that all sources send, and the endpoints in them.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use bellwether_net::SocketAddress;

/// Greatest number of members from one source. An answer with more is refused as a failure, never cut.
pub const MAX_MEMBERS: usize = 4096;

/// Label with the port for the health check of one endpoint.
pub const CHECK_PORT_LABEL: &str = "bellwether/health_check_port";

/// Label of the endpoints that a source means for this proxy. If any endpoint has it, it takes the place of zones in load balancing.
pub const NEAR_LABEL: &str = "bellwether/near";

/// Endpoint as described by a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiscoveredEndpoint {
    /// Address of the endpoint; its identity within the cluster.
    pub address: SocketAddress,
    /// Name under which the address was found, for SNI and certificate verification; `None` for a plain address.
    pub host: Option<Arc<str>>,
    /// Share of the traffic relative to the other members; 0 drains the member.
    pub weight: u32,
    /// Zone (failure domain) of the endpoint.
    pub zone: Option<Arc<str>>,
    /// Priority; higher numbers are used only when lower ones fail.
    pub priority: u8,
    /// Labels for display and metrics.
    pub labels: Arc<BTreeMap<String, String>>,
}

impl DiscoveredEndpoint {
    /// Member with weight 1 and no other properties.
    pub fn new(address: SocketAddress) -> Self {
        Self {
            address,
            host: None,
            weight: 1,
            zone: None,
            priority: 0,
            labels: Arc::default(),
        }
    }
}

/// Sorts by address and drops all but the first of equal addresses: the form in which sets are compared and sent.
pub(crate) fn normalize(members: &mut Vec<DiscoveredEndpoint>) {
    members.sort_by(|a, b| order(&a.address, &b.address));
    members.dedup_by(|later, first| later.address == first.address);
}

/// Orders IP addresses before paths.
pub(super) fn order(a: &SocketAddress, b: &SocketAddress) -> Ordering {
    match (a, b) {
        (SocketAddress::Ip(a), SocketAddress::Ip(b)) => a.cmp(b),
        (SocketAddress::Ip(_), SocketAddress::Unix(_)) => Ordering::Less,
        (SocketAddress::Unix(_), SocketAddress::Ip(_)) => Ordering::Greater,
        (SocketAddress::Unix(a), SocketAddress::Unix(b)) => a.cmp(b),
    }
}

/// Kind of a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceKind {
    /// Endpoints written in the configuration, some of them by name.
    Fixed,
    /// `discovery.dns`
    Dns,
    /// `discovery.file`
    File,
    /// `discovery.http` and `discovery.consul`
    Http,
    /// `discovery.kubernetes`
    Kubernetes,
}

impl SourceKind {
    /// Name for logs and events.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Fixed => "fixed",
            Self::Dns => "dns",
            Self::File => "file",
            Self::Http => "http",
            Self::Kubernetes => "kubernetes",
        }
    }
}

/// Result of a query to the source: the label `result` of `bellwether_discovery_updates_total`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueryResult {
    /// Good answer that changed the members.
    Changed,
    /// Good answer without changes.
    Unchanged,
    /// Good answer that would remove most members at once; the removal waits for a second one.
    Held,
    /// The source reports that there are no members (NXDOMAIN, no records, an empty list).
    Empty,
    /// No usable answer: timeout, SERVFAIL, a file that does not parse.
    Failed,
}

impl QueryResult {
    /// True if the source gave a good answer, which updates `discovery_last_success_timestamp_seconds`.
    pub const fn is_success(self) -> bool {
        match self {
            Self::Changed | Self::Unchanged | Self::Held => true,
            Self::Empty | Self::Failed => false,
        }
    }
}

/// Result of one query to a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiscoveryEvent {
    /// Cluster that the source belongs to.
    pub cluster: Arc<str>,
    /// Kind of the source.
    pub source: SourceKind,
    /// Time of the answer.
    pub at: Instant,
    /// Result of the query.
    pub asked: QueryResult,
    /// Description of an error; `None` without one. With a good answer: the entries that were left out.
    pub detail: Option<Arc<str>>,
    /// True if the members in use are older than the source's last answer (`bellwether_discovery_stale`).
    pub stale: bool,
    /// The complete new set of members, when it changed. If it is empty, the cluster has no endpoints now.
    pub members: Option<Vec<DiscoveredEndpoint>>,
}

/// Context of a source task, in addition to its settings.
#[derive(Clone, Debug)]
pub struct Task {
    /// Cluster that the members belong to.
    pub cluster: Arc<str>,
    /// Destination of events. Bounded: a slow receiver slows the source down. The task ends when the receiver is closed.
    pub events: mpsc::Sender<DiscoveryEvent>,
    /// Seed for the jitter; different for every task, so that sources do not query in phase.
    pub seed: u64,
    /// Signal to end the task.
    pub cancel: CancellationToken,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn normal_form_is_sorted_and_unique() {
        let member = |text: &str| DiscoveredEndpoint::new(SocketAddress::Ip(text.parse().unwrap()));
        let mut members = vec![
            member("10.0.0.2:80"),
            member("10.0.0.1:80"),
            member("10.0.0.2:80"),
        ];
        normalize(&mut members);
        assert_eq!(members, vec![member("10.0.0.1:80"), member("10.0.0.2:80")]);
    }
}
