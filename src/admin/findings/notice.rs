//! Conditions that are judged on their own: of the process, of its files, and orders of operators.

use std::time::Duration;

use super::acme::DueCertificate;
use super::http3::Http3Notice;
use super::mesh::MeshNotice;
use super::rejected::{RejectedConnections, RejectedRequests};
use super::shutdown::{STOPPING, Shutdown};
use bellwether_core::moment::Moment;
use bellwether_core::shed::OverloadLevel;
use bellwether_core::status::words::{counted, shell_word, span};
use bellwether_core::status::{Dropped, Finding, Impact, PRESENT};

/// What keeps the proxy from accepting connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// The system call fails.
    AcceptFails,
    /// Every listener has reached its `max_connections`.
    ListenersFull,
}

impl Obstacle {
    /// What `/readyz` is waiting for.
    #[must_use]
    pub const fn condition(self) -> &'static str {
        match self {
            Self::AcceptFails => "the resources to accept connections",
            Self::ListenersFull => "a listener that is below its max_connections",
        }
    }
}

/// A condition that may need the attention of an operator.
#[derive(Debug, Clone, PartialEq)]
#[expect(missing_docs, reason = "the comment of each variant covers its fields")]
pub enum Notice {
    /// The last reload was refused with this error.
    ReloadRefused { error: String },
    /// The configuration files have changed, and no reload has followed.
    ReloadOverdue,
    /// The last query of a cluster's discovery gave no usable result.
    DiscoveryStale { cluster: String, error: String },
    /// A condition of the mesh.
    Mesh(MeshNotice),
    /// A condition of a listener with HTTP/3.
    Http3(Http3Notice),
    /// A certificate is in use; `left` is zero after its expiry.
    Certificate {
        file: String,
        owner: String,
        lifetime: Duration,
        left: Duration,
    },
    /// ACME has not issued or not renewed a certificate.
    CertificateDue(DueCertificate),
    /// A changed certificate file could not be loaded.
    CertificateRefused { owner: String, error: String },
    /// A listener has refused connections in the last seconds, because of the limit with this key.
    ConnectionLimit {
        listener: String,
        key: &'static str,
        refused: u64,
    },
    /// A listener has closed connections for another cause.
    RejectedConnections(RejectedConnections),
    /// Rules have rejected requests.
    RejectedRequests(RejectedRequests),
    /// So many things were dropped in the last seconds.
    Dropped { what: Dropped, count: u64 },
    /// The overload guard is at this level.
    Overload {
        level: OverloadLevel,
        is_enforced: bool,
        refuses_requests: bool,
        evidence: String,
    },
    /// The memory budget keeps the cache below its configured size.
    CacheReduced { evidence: String },
    /// No connections are accepted, for another reason than the overload guard.
    NotAccepting(Obstacle),
    /// The process distrusts its own measurements; `throttled` is the share of time without the CPU.
    Unwell { lag: Duration, throttled: f32 },
    /// Readiness has waited for this condition longer than a start usually takes.
    NotReady { condition: String },
    /// Transactions of a route cannot finish.
    StuckTransactions { route: String, count: u64 },
    /// An endpoint lacks copied writes that are still queued, the oldest of this age.
    LateWrites {
        cluster: String,
        address: String,
        count: u64,
        age: Duration,
    },
    /// An endpoint lacks copied writes that it will not get.
    Incomplete { cluster: String, address: String },
    /// The Redis of the fleet cannot be reached.
    FleetUnreachable,
    /// The Raft voter of this proxy is not part of a majority.
    NoQuorum,
    /// The proxy drains.
    Draining,
    /// The proxy has been told to stop.
    Stopping(Shutdown),
    /// An operator holds a breaker open; `is_noticed` is false if a fallback serves the routes without errors.
    ForcedOpen {
        breaker: String,
        routes: Vec<String>,
        is_noticed: bool,
        reason: String,
        until: Moment,
    },
    /// An operator holds a breaker closed.
    ForcedClosed {
        breaker: String,
        reason: String,
        until: Moment,
    },
    /// An operator has drained an endpoint.
    Drained {
        cluster: String,
        address: String,
        reason: String,
        until: Moment,
    },
    /// An operator has drained a zone.
    ZoneDrained {
        zone: String,
        reason: String,
        until: Moment,
    },
}

impl Notice {
    /// True if a certificate should have been renewed by now: in the last fifth of its lifetime, at most 14 days.
    #[must_use]
    pub(crate) fn expires_soon(lifetime: Duration, left: Duration) -> bool {
        left <= (lifetime / 5).min(Duration::from_secs(14 * 86_400))
    }

    pub(super) fn finding(&self) -> Option<Finding> {
        Some(match self {
            Self::ReloadRefused { error } => reload_refused(error),
            Self::ReloadOverdue => reload_overdue(),
            Self::DiscoveryStale { cluster, error } => discovery_stale(cluster, error),
            Self::Certificate {
                file,
                owner,
                lifetime,
                left,
            } => Self::expires_soon(*lifetime, *left).then(|| certificate(file, owner, *left))?,
            Self::Mesh(notice) => notice.finding(),
            Self::Http3(notice) => notice.finding(),
            Self::CertificateDue(due) => due.finding(),
            Self::CertificateRefused { owner, error } => certificate_refused(owner, error),
            Self::ConnectionLimit {
                listener,
                key,
                refused,
            } => connection_limit(listener, key, *refused),
            Self::RejectedConnections(rejected) => rejected.finding()?,
            Self::RejectedRequests(rejected) => rejected.finding()?,
            Self::Dropped { what, count } => (*count > 0).then(|| what.finding(*count))?,
            Self::Overload {
                level,
                is_enforced,
                refuses_requests,
                evidence,
            } => overload(*level, *is_enforced, *refuses_requests)?.why(evidence),
            Self::CacheReduced { evidence } => cache_reduced().why(evidence),
            Self::NotAccepting(obstacle) => not_accepting(*obstacle),
            Self::Unwell { lag, throttled } => slow_machine(*lag, *throttled),
            Self::NotReady { condition } => not_ready(condition),
            Self::StuckTransactions { route, count } => stuck(route, *count),
            Self::LateWrites {
                cluster,
                address,
                count,
                age,
            } => late_writes(cluster, address, *count, *age)?,
            Self::Incomplete { cluster, address } => incomplete(cluster, address),
            Self::FleetUnreachable => fleet_unreachable(),
            Self::NoQuorum => no_quorum(),
            Self::Draining => draining(),
            Self::Stopping(shutdown) => shutdown.finding(),
            Self::ForcedOpen {
                breaker,
                routes,
                is_noticed,
                reason,
                until,
            } => order(
                forced_open(breaker, routes, Impact::refusing_if(*is_noticed)),
                reason,
                *until,
            ),
            Self::ForcedClosed {
                breaker,
                reason,
                until,
            } => order(forced_closed(breaker), reason, *until),
            Self::Drained {
                cluster,
                address,
                reason,
                until,
            } => order(drained(cluster, address), reason, *until),
            Self::ZoneDrained { zone, reason, until } => order(super::zone::drained(zone), reason, *until),
        })
    }
}

fn reload_refused(error: &str) -> Finding {
    Finding::new(
        "reload_refused",
        "config",
        Impact::Later,
        "The new configuration was refused",
    )
    .why(format!("{error}."))
    .does("Keeps running with the previous configuration.")
    .you("Correct the file before the next restart. This command retries the reload and shows all errors.")
    .command(&["reload"])
}

fn reload_overdue() -> Finding {
    Finding::new(
        "reload_overdue",
        "config",
        Impact::Later,
        "The changed configuration has not been applied",
    )
    .why("The configuration files have changed, but the proxy has not reloaded them.")
    .does("Keeps running with the previous configuration.")
    .you("Apply the change with this command, or revert the files.")
    .command(&["reload"])
}

fn discovery_stale(cluster: &str, error: &str) -> Finding {
    let mut finding = Finding::new(
        "discovery_stale",
        cluster,
        Impact::Later,
        format!("Service discovery for {cluster} is failing"),
    );
    finding.cluster = Some(cluster.to_owned());
    finding
        .why(format!("The last query returned no endpoints: {error}."))
        .does("Keeps retrying the query. Until it succeeds, the proxy does not notice new or removed endpoints.")
        .you("Fix the discovery source before you next deploy the service.")
}

/// Makes a failed discovery part of the outage of a cluster that it has left without endpoints.
pub(super) fn explain_by_discovery(outage: &mut Finding, cluster: &str, others: &mut [Finding]) {
    if let Some(discovery) = others
        .iter_mut()
        .find(|other| other.cause == "discovery_stale" && other.cluster.as_deref() == Some(cluster))
    {
        discovery.explained_by.push(outage.id.clone());
        outage.why = format!("{}. {}", discovery.title, discovery.why);
        "Check the spelling of the name in the configuration, and that DNS or the registry lists a running instance for it.".clone_into(&mut outage.you);
    }
}

fn certificate(file: &str, owner: &str, left: Duration) -> Finding {
    let (impact, title) = match left.is_zero() {
        true => (Impact::Refusing, "A certificate has expired".to_owned()),
        false => (Impact::Later, format!("A certificate expires in {}", span(left))),
    };
    Finding::new("certificate_expires", file, impact, title)
        .why(format!("{file} is in use by {owner}."))
        .does("Loads a new certificate as soon as the file changes.")
        .you("Renew the certificate. You do not need to restart the proxy.")
}

fn certificate_refused(owner: &str, error: &str) -> Finding {
    Finding::new(
        "certificate_refused",
        owner,
        Impact::Later,
        format!("A new certificate for {owner} was refused"),
    )
    .why(format!("{error}."))
    .does("Keeps using the previous certificate.")
    .you("Correct the file before the next restart.")
}

fn connection_limit(listener: &str, key: &str, refused: u64) -> Finding {
    let title = format!("Listener {listener} refuses connections");
    Finding::new(
        "connection_limit",
        &format!("{listener}/{key}"),
        Impact::Refusing,
        title,
    )
    .why(format!(
        "{} exceeded `{key}` in the last {PRESENT} s.",
        counted(refused, "connection")
    ))
    .does("Closes connections that exceed the limit and keeps serving the others.")
    .you("The proxy's log names one of these clients. Raise the limit if the traffic is legitimate.")
}

fn overload(level: OverloadLevel, is_enforced: bool, refuses_requests: bool) -> Option<Finding> {
    let (impact, does) = match level {
        OverloadLevel::Normal => return None,
        _ if !is_enforced => (
            Impact::Later,
            "Refuses nothing, because overload protection is in observe mode.",
        ),
        OverloadLevel::Elevated => (
            Impact::Covered,
            "Skips optional work, such as hedged and mirrored requests.",
        ),
        OverloadLevel::High if !refuses_requests => (Impact::Covered, "Closes idle connections."),
        OverloadLevel::Critical if !refuses_requests => (
            Impact::Refusing,
            "Closes idle connections, stops accepting new ones, and responds to /readyz with 503.",
        ),
        OverloadLevel::High => (
            Impact::Refusing,
            "Refuses requests, starting with the lowest priority.",
        ),
        OverloadLevel::Critical => (
            Impact::Refusing,
            "Refuses requests, stops accepting connections, and responds to /readyz with 503.",
        ),
    };
    let finding = Finding::new("overload", "process", impact, "The proxy is overloaded");
    Some(
        finding
            .does(does)
            .you("Give the proxy more of the resource that it is short of, or add more proxies."),
    )
}

fn cache_reduced() -> Finding {
    Finding::new(
        "cache_reduced",
        "process",
        Impact::Covered,
        "The cache is smaller than configured",
    )
    .does("Evicts cached responses early, to leave enough memory for requests.")
    .you("Give the proxy more memory, or lower `runtime.cache.max_size`.")
}

fn not_accepting(obstacle: Obstacle) -> Finding {
    let (why, you) = match obstacle {
        Obstacle::AcceptFails => (
            "The system keeps failing to accept connections, which usually means that the proxy has run out of file descriptors.",
            "Find the error in the proxy's log, and raise the limit that it names.",
        ),
        Obstacle::ListenersFull => (
            "Every listener has as many connections as its `max_connections` allows.",
            "Raise `max_connections`, or add more proxies.",
        ),
    };
    Finding::new(
        "not_accepting",
        "process",
        Impact::Refusing,
        "The proxy accepts no connections",
    )
    .why(why)
    .does("Keeps serving the open connections, and responds to /readyz with 503.")
    .you(you)
}

fn slow_machine(lag: Duration, throttled: f32) -> Finding {
    let mut finding = Finding::new(
        "slow_machine",
        "process",
        Impact::Waiting,
        "This machine is too slow",
    );
    // The process also distrusts itself when many clusters fail at once, which they report themselves.
    finding.may_begin = lag > Duration::from_millis(50) || throttled > 0.1;
    let quota = (throttled >= 0.01).then(|| {
        format!(
            " Its CPU quota throttles it {:.0} % of the time.",
            throttled * 100.0
        )
    });
    finding
        .why(format!(
            "The proxy's timers are firing {} ms late.{}",
            lag.as_millis(),
            quota.unwrap_or_default()
        ))
        .does("Stops ejecting endpoints for now, because its own delays make all of them look slow.")
        .you(
            "Look for other busy processes on this machine, or raise the proxy's CPU limit. The \
            services themselves may be fine.",
        )
}

fn not_ready(condition: &str) -> Finding {
    Finding::new("not_ready", "process", Impact::Later, "The proxy is not ready")
        .why(format!("A start-up step has not finished yet ({condition})."))
        .does("Responds to /readyz with 503, but still serves any requests that arrive.")
        .you("Check that this source can be reached from this machine.")
}

fn stuck(route: &str, count: u64) -> Finding {
    let title = format!("Route {route} has {}", counted(count, "stuck transaction"));
    let mut finding = Finding::new("transactions_stuck", route, Impact::Waiting, title);
    finding.route = Some(route.to_owned());
    finding
        .why("A step keeps failing or has an unknown result, so the work is neither complete nor undone.")
        .does("Keeps the transaction records, even across a restart.")
        .you("Fix the service and retry the step, or carry out the step manually and then skip it.")
        .command(&["transaction", "--state", "stuck"])
}

fn late_writes(cluster: &str, address: &str, count: u64, age: Duration) -> Option<Finding> {
    // Under load, some write is always on its way.
    (age >= Duration::from_secs(5)).then(|| {
        of_endpoint("late_writes", cluster, address, "is behind")
            .why(format!(
                "This endpoint is missing {}, the oldest of which arrived {} ago.",
                counted(count, "write"),
                span(age)
            ))
            .does("Keeps trying to deliver the missing writes, and prefers other endpoints for reads.")
            .you("Fix the endpoint before its backlog reaches `max_late`. This command shows why the deliveries fail.")
            .command(&["copies", cluster])
    })
}

fn incomplete(cluster: &str, address: &str) -> Finding {
    of_endpoint("incomplete", cluster, address, "is incomplete")
        .why("This endpoint is new, has missed a write, or may have applied a write out of order.")
        .does("Still sends new writes to this endpoint, but sends reads to endpoints that have all the data.")
        .you(format!("Copy the missing data from another endpoint. Only after that, mark this one as complete with `bellwether copies {} accept {}`.", shell_word(cluster), shell_word(address)))
        .command(&["copies", cluster])
}

fn fleet_unreachable() -> Finding {
    Finding::new(
        "fleet_unreachable",
        "redis",
        Impact::Later,
        "The fleet's Redis server cannot be reached",
    )
    .why("At least one of the proxy's workers has no connection to Redis.")
    .does(
        "Keeps trying to reconnect. In the meantime, limits and sessions are not shared with other proxies.",
    )
    .you("Check that Redis is running. The proxy's log shows the connection error.")
}

fn no_quorum() -> Finding {
    Finding::new(
        "no_quorum",
        "raft",
        Impact::Later,
        "This proxy is not part of a Raft majority",
    )
    .why("This proxy is a Raft voter, and it does not know of a working Raft leader.")
    .does("Keeps contacting the other voters. Leases cannot be renewed without a majority.")
    .you("Check that the other voters are running and can be reached.")
    .command(&["fleet"])
}

fn draining() -> Finding {
    let mut finding = Finding::new("draining", "process", Impact::Covered, "The proxy is draining");
    // A shutdown drains too, but `undrain` cannot end it.
    finding.explained_by.push(format!("{STOPPING}/process"));
    finding
        .why("The proxy was told to drain.")
        .does("Responds to /readyz with 503 and finishes the requests that are in flight.")
        .you("End the drain when you want the proxy to receive traffic again.")
        .command(&["undrain"])
}

fn forced_open(breaker: &str, routes: &[String], impact: Impact) -> Finding {
    let mut finding = Finding::new(
        "forced_open",
        breaker,
        impact,
        format!("{breaker} is in maintenance"),
    );
    finding.routes = routes.to_vec();
    finding
        .does("Holds the circuit breaker open, so no request gets through.")
        .command(&["breaker", breaker, "close"])
}

fn forced_closed(breaker: &str) -> Finding {
    Finding::new(
        "forced_closed",
        breaker,
        Impact::Later,
        format!("Circuit breaker {breaker} is held closed"),
    )
    .does("Forwards all requests, even if they fail.")
    .command(&["breaker", breaker, "close"])
}

fn of_endpoint(cause: &'static str, cluster: &str, address: &str, state: &str) -> Finding {
    let title = format!("{cluster}: {address} {state}");
    let mut finding = Finding::new(cause, &format!("{cluster}/{address}"), Impact::Covered, title);
    (finding.cluster, finding.endpoint) = (Some(cluster.to_owned()), Some(address.to_owned()));
    finding
}

fn drained(cluster: &str, address: &str) -> Finding {
    of_endpoint("drained", cluster, address, "is drained")
        .does("Sends no new requests to this endpoint.")
        .command(&["endpoint", cluster, address, "undrain"])
}

/// Adds the parts that all orders of operators have.
fn order(mut finding: Finding, reason: &str, until: Moment) -> Finding {
    finding.until = Some(until);
    finding.does.push_str(" The override expires {until}.");
    let why = match reason {
        "" => "An operator set this override.".to_owned(),
        reason => format!("An operator set this override: \"{reason}\"."),
    };
    finding
        .why(why)
        .you("No action is needed. To end the override early, run this command.")
}
