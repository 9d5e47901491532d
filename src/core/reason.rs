//! Reason: the closed list of causes for which the proxy, and not an upstream, ends a request.
//!
//! A hundred things can go wrong and about forty can be reported. One list serves the access log, the metric label, the
//! header `x-bellwether-rejected`, the error body and the operator, so that a word seen in one place is found in all the
//! others. The tables of this file list the consequences of each word; no table has a `_` arm, so a new reason does not
//! compile until it has an entry in each.
//!
//! Statuses follow one sentence: **503 when no upstream can have acted, 502 when one was reached and broke, 504 when time
//! ran out, 4xx when the client is at fault, 500 only for bugs of the proxy.** A client may therefore repeat any request
//! after a 503 of the proxy. Where several attempts failed, the least certain one decides. Two reasons are finer than the
//! sentence: an exchange that idles is 408, and a TLS failure is 502 although no request was sent.
//!
//! Diagnosis has two more axes, which the shell keeps beside the reason: the side that ended the request
//! ([`TerminatedBy`]) and the step in which it ended ([`Phase`]).

use crate::named::named;

named! {
    /// Reason for which the proxy ended a request by itself.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
    #[repr(u8)]
    pub enum Reason {
        /// No route matches.
        NoRoute = "no_route",
        /// The route names a cluster that this snapshot does not have.
        NoUpstream = "no_upstream",
        /// The cluster has no endpoint, or none that may be used.
        NoEndpoint = "no_endpoint",
        /// The circuit breaker is open.
        BreakerOpen = "breaker_open",
        /// A concurrency limit is reached and nothing may queue.
        Overflow = "overflow",
        /// A concurrency limit is reached and so is its queue.
        QueueFull = "queue_full",
        /// The wait for a place under a limit or for a connection took too long.
        QueueTimeout = "queue_timeout",
        /// Shed: the proxy is overloaded and the request was not important enough.
        Overload = "overload",
        /// The proxy is at its memory limit.
        Memory = "memory",
        /// The rate limit is exhausted.
        RateLimited = "rate_limited",
        /// The state that the proxies share is out of reach, and `fleet.on_loss` is `reject`.
        FleetUnavailable = "fleet_unavailable",
        /// Refused by an access rule.
        Denied = "denied",
        /// The route needs a login, and the request has no valid one.
        Unauthenticated = "unauthenticated",
        /// The login cannot be checked now.
        AuthUnavailable = "auth_unavailable",
        /// A CORS preflight asks for an origin, method or header that the route does not allow.
        CorsRefused = "cors_refused",
        /// Failed on purpose by a `fault` policy; the policy's own status replaces the one here.
        FaultInjected = "fault_injected",
        /// The route does not allow this tunnel or protocol upgrade.
        UpgradeRefused = "upgrade_refused",
        /// The proxy is stopping and the time for running requests is over.
        Draining = "draining",
        /// No connection to an endpoint: refused, unreachable.
        ConnectFailed = "connect_failed",
        /// No connection within the connect timeout.
        ConnectTimeout = "connect_timeout",
        /// Connected, but the TLS handshake or the verification of the certificate failed.
        TlsFailed = "tls_failed",
        /// The endpoint reset the connection or the stream.
        UpstreamReset = "upstream_reset",
        /// The endpoint closed the connection before its response was complete.
        UpstreamClosed = "upstream_closed",
        /// The endpoint's response is not valid HTTP, or may not be passed on.
        UpstreamProtocol = "upstream_protocol",
        /// No response within the route's timeout.
        UpstreamTimeout = "upstream_timeout",
        /// No response within the timeout of one attempt, and no further attempt was allowed.
        PerTryTimeout = "per_try_timeout",
        /// The deadline that came with the request passed before an attempt could be made.
        DeadlineExpired = "deadline_expired",
        /// Every allowed attempt failed; where the last one has a response, that one is passed on instead.
        RetryExhausted = "retry_exhausted",
        /// Nothing moved for the idle timeout; after the response has begun it is reset instead.
        StreamIdle = "stream_idle",
        /// The exchange lasted longer than `max_duration`; after the response has begun it is reset instead.
        MaxDuration = "max_duration",
        /// The client disconnected; the status is only for the log.
        ClientClosed = "client_closed",
        /// The client did not send its request in time.
        ClientTimeout = "client_timeout",
        /// The request is not valid HTTP, or its framing is in doubt.
        ClientProtocol = "client_protocol",
        /// The request target is longer than the limit.
        UriTooLong = "uri_too_long",
        /// The header section is larger than the limit, in bytes or in fields.
        HeadersTooLarge = "headers_too_large",
        /// The body is larger than the route allows.
        BodyTooLarge = "body_too_large",
        /// The connection was not made for this authority (RFC 9110 section 15.5.20).
        Misdirected = "misdirected",
        /// The proxy does not forward this method (RFC 9110 section 9.1).
        MethodUnsupported = "method_unsupported",
        /// No endpoint is confirmed as leader.
        NoLeader = "no_leader",
        /// The endpoint was chosen as the leader, and leads no longer.
        LeaderChanged = "leader_changed",
        /// Two endpoints claim to lead in the same epoch.
        LeaderConflict = "leader_conflict",
        /// The claim to lead belongs to an older epoch than one already seen.
        EpochRegression = "epoch_regression",
        /// No replica can show how stale it is, and the route sets a limit for that.
        StalenessUnknown = "staleness_unknown",
        /// No replica has reached the position that the read needs.
        Behind = "behind",
        /// The data that the client has seen is lost on all members, and the route is set to report that instead of
        /// continuing.
        PositionLost = "position_lost",
        /// The proxy cannot reach enough of the group to know which member leads.
        Isolated = "isolated",
        /// The leader has executed a write, but too few replicas received it in time.
        Unreplicated = "unreplicated",
        /// Too few stores of a register have responded.
        NoQuorum = "no_quorum",
        /// The file of late writes cannot be used.
        CopiesUnavailable = "copies_unavailable",
        /// The store of transactions cannot be written.
        TransactionsUnavailable = "transactions_unavailable",
        /// The idempotency key belongs to a transaction with another request.
        KeyReused = "key_reused",
        /// A bug of the proxy.
        Internal = "internal",
    }
}

impl Reason {
    /// Position in [`Reason::ALL`]: the index of a table of counters.
    #[must_use]
    pub const fn index(self) -> usize {
        self as usize
    }

    /// The reason with this name.
    #[must_use]
    pub fn parse(name: &[u8]) -> Option<Self> {
        Self::ALL
            .iter()
            .copied()
            .find(|reason| reason.name().as_bytes() == name)
    }

    /// HTTP status of the response.
    #[must_use]
    pub const fn status(self) -> u16 {
        match self {
            Self::NoRoute => 404,
            // No upstream can have acted.
            Self::NoUpstream
            | Self::NoEndpoint
            | Self::BreakerOpen
            | Self::Overflow
            | Self::QueueFull
            | Self::QueueTimeout
            | Self::Overload
            | Self::Memory
            | Self::FleetUnavailable
            | Self::AuthUnavailable
            | Self::FaultInjected
            | Self::Draining
            | Self::ConnectFailed
            | Self::NoLeader
            | Self::LeaderConflict
            | Self::EpochRegression
            | Self::StalenessUnknown
            | Self::Behind
            | Self::CopiesUnavailable
            | Self::TransactionsUnavailable
            | Self::NoQuorum
            | Self::Isolated => 503,
            Self::KeyReused => 422,
            Self::RateLimited => 429,
            Self::Unauthenticated => 401,
            Self::Denied | Self::CorsRefused | Self::UpgradeRefused => 403,
            // Time ran out.
            Self::ConnectTimeout
            | Self::UpstreamTimeout
            | Self::PerTryTimeout
            | Self::DeadlineExpired
            | Self::MaxDuration
            | Self::Unreplicated => 504,
            // An endpoint was reached and broke. TLS: an endpoint was reached, but the wrong one.
            Self::TlsFailed
            | Self::UpstreamReset
            | Self::UpstreamClosed
            | Self::UpstreamProtocol
            | Self::RetryExhausted
            | Self::LeaderChanged => 502,
            // 408 and not 504: the exchange as a whole stalled, and no attempt is to blame.
            Self::StreamIdle | Self::ClientTimeout => 408,
            // nginx's number; the client is no longer there to read it.
            Self::ClientClosed => 499,
            Self::ClientProtocol => 400,
            Self::UriTooLong => 414,
            Self::HeadersTooLarge => 431,
            Self::BodyTooLarge => 413,
            Self::Misdirected => 421,
            // The state that the client relies on no longer exists.
            Self::PositionLost => 409,
            Self::MethodUnsupported => 501,
            // Only bugs of the proxy.
            Self::Internal => 500,
        }
    }

    /// gRPC status code of the response (gRPC "Status codes and their use").
    #[must_use]
    pub const fn grpc(self) -> u8 {
        match self {
            // UNIMPLEMENTED
            Self::NoRoute | Self::Misdirected | Self::MethodUnsupported => 12,
            // UNAVAILABLE
            Self::NoUpstream
            | Self::NoEndpoint
            | Self::BreakerOpen
            | Self::Overflow
            | Self::QueueFull
            | Self::QueueTimeout
            | Self::Overload
            | Self::Memory
            | Self::FleetUnavailable
            | Self::AuthUnavailable
            | Self::FaultInjected
            | Self::Draining
            | Self::ConnectFailed
            | Self::ConnectTimeout
            | Self::TlsFailed
            | Self::UpstreamReset
            | Self::UpstreamClosed
            | Self::RetryExhausted
            | Self::NoLeader
            | Self::LeaderChanged
            | Self::LeaderConflict
            | Self::EpochRegression
            | Self::StalenessUnknown
            | Self::Behind
            | Self::CopiesUnavailable
            | Self::TransactionsUnavailable
            | Self::NoQuorum
            | Self::Isolated => 14,
            // INVALID_ARGUMENT
            Self::KeyReused => 3,
            // ABORTED: the client has to read again and start over.
            Self::PositionLost => 10,
            // RESOURCE_EXHAUSTED
            Self::RateLimited | Self::UriTooLong | Self::HeadersTooLarge | Self::BodyTooLarge => 8,
            // PERMISSION_DENIED
            Self::Denied | Self::CorsRefused | Self::UpgradeRefused => 7,
            // UNAUTHENTICATED
            Self::Unauthenticated => 16,
            // INTERNAL
            Self::UpstreamProtocol | Self::ClientProtocol | Self::Internal => 13,
            // DEADLINE_EXCEEDED
            Self::UpstreamTimeout
            | Self::PerTryTimeout
            | Self::DeadlineExpired
            | Self::StreamIdle
            | Self::MaxDuration
            | Self::Unreplicated => 4,
            // CANCELLED
            Self::ClientClosed | Self::ClientTimeout => 1,
        }
    }

    /// Side that ended the request.
    #[must_use]
    pub const fn fault(self) -> TerminatedBy {
        match self {
            Self::NoRoute
            | Self::NoUpstream
            | Self::BreakerOpen
            | Self::RateLimited
            | Self::FleetUnavailable
            | Self::AuthUnavailable
            | Self::Denied
            | Self::Unauthenticated
            | Self::CorsRefused
            | Self::FaultInjected
            | Self::UpgradeRefused
            | Self::Isolated => TerminatedBy::Policy,
            Self::NoEndpoint
            | Self::ConnectFailed
            | Self::TlsFailed
            | Self::UpstreamReset
            | Self::UpstreamClosed
            | Self::UpstreamProtocol
            | Self::RetryExhausted
            | Self::NoLeader
            | Self::LeaderChanged
            | Self::LeaderConflict
            | Self::EpochRegression
            | Self::StalenessUnknown
            | Self::Behind
            | Self::PositionLost
            | Self::NoQuorum
            | Self::Unreplicated => TerminatedBy::Upstream,
            Self::Overflow
            | Self::QueueFull
            | Self::QueueTimeout
            | Self::Overload
            | Self::Memory
            | Self::CopiesUnavailable
            | Self::TransactionsUnavailable
            | Self::Internal => TerminatedBy::Resource,
            Self::Draining => TerminatedBy::Admin,
            Self::ConnectTimeout
            | Self::UpstreamTimeout
            | Self::PerTryTimeout
            | Self::DeadlineExpired
            | Self::StreamIdle
            | Self::MaxDuration => TerminatedBy::Timeout,
            Self::ClientClosed
            | Self::ClientTimeout
            | Self::ClientProtocol
            | Self::UriTooLong
            | Self::HeadersTooLarge
            | Self::BodyTooLarge
            | Self::Misdirected
            | Self::KeyReused
            | Self::MethodUnsupported => TerminatedBy::Client,
        }
    }

    /// Message for the client: a plain sentence without a full stop, which names no cluster and no address.
    #[must_use]
    pub const fn title(self) -> &'static str {
        match self {
            Self::NoRoute => "No route matches this request",
            Self::NoUpstream => "The cluster of this route does not exist",
            Self::NoEndpoint => "No endpoint of the cluster can take this request",
            Self::BreakerOpen => "The circuit breaker is open after recent failures",
            Self::Overflow => "Too many requests are in flight",
            Self::QueueFull => "Too many requests are waiting",
            Self::QueueTimeout => "The request waited too long for its turn",
            Self::Overload => "The service or the proxy is overloaded",
            Self::Memory => "The proxy is short of memory",
            Self::RateLimited => "Too many requests in a short time",
            Self::FleetUnavailable => "The proxies cannot reach the state that they share",
            Self::Denied => "Access is denied",
            Self::Unauthenticated => "Valid credentials are required",
            Self::AuthUnavailable => "Credentials cannot be checked at the moment",
            Self::CorsRefused => "The route does not allow this cross-origin request",
            Self::FaultInjected => "This failure was injected on purpose",
            Self::UpgradeRefused => "The route does not allow this upgrade",
            Self::Draining => "The proxy is shutting down",
            Self::ConnectFailed => "The endpoint could not be reached",
            Self::ConnectTimeout => "Connecting to the endpoint took too long",
            Self::TlsFailed => "The TLS handshake with the endpoint failed",
            Self::UpstreamReset => "The endpoint reset the connection",
            Self::UpstreamClosed => "The endpoint closed the connection before its answer was complete",
            Self::UpstreamProtocol => "The endpoint sent an invalid answer",
            Self::UpstreamTimeout => "The upstream did not answer in time",
            Self::PerTryTimeout => "The attempt was not answered in time",
            Self::DeadlineExpired => "The deadline of the request has passed",
            Self::RetryExhausted => "Every allowed attempt failed",
            Self::StreamIdle => "The exchange was idle for too long",
            Self::MaxDuration => "The exchange lasted longer than allowed",
            Self::ClientClosed => "The client closed the connection",
            Self::ClientTimeout => "The request did not arrive in time",
            Self::ClientProtocol => "The request is malformed",
            Self::UriTooLong => "The request target is too long",
            Self::HeadersTooLarge => "The request headers are too large",
            Self::BodyTooLarge => "The request body is too large",
            Self::Misdirected => "This connection does not serve the requested authority",
            Self::MethodUnsupported => "The request method is not supported",
            Self::NoLeader => "No leader is known for this backend",
            Self::LeaderChanged => "The endpoint is no longer the leader",
            Self::LeaderConflict => "Two endpoints claim to be the leader",
            Self::EpochRegression => "The leader claims an epoch that has already passed",
            Self::StalenessUnknown => "No replica can prove how fresh it is",
            Self::Behind => "No replica has caught up with the position this read needs",
            Self::PositionLost => "What this client has seen was lost in a failover",
            Self::Isolated => "The proxy is cut off from the group and cannot tell who leads",
            Self::Unreplicated => "The write was executed, and too few replicas have it in time",
            Self::NoQuorum => "No majority of the stores has responded",
            Self::CopiesUnavailable => "The file of late writes is not available",
            Self::TransactionsUnavailable => "The store of transactions is not available",
            Self::KeyReused => "The idempotency key was already used for another request",
            Self::Internal => "The proxy made a mistake",
        }
    }

    /// Closest Envoy response flag, for searches and dashboards that use those; `-` when there is none.
    #[must_use]
    pub const fn envoy_flag(self) -> &'static str {
        match self {
            Self::NoRoute | Self::Misdirected => "NR",
            Self::NoUpstream => "NC",
            Self::NoEndpoint => "UH",
            Self::BreakerOpen | Self::Overflow | Self::QueueFull | Self::QueueTimeout => "UO",
            Self::Overload | Self::Memory => "OM",
            Self::RateLimited => "RL",
            Self::FleetUnavailable => "RLSE",
            Self::Denied | Self::Unauthenticated | Self::AuthUnavailable => "UAEX",
            Self::FaultInjected => "FI",
            Self::UpgradeRefused
            | Self::CorsRefused
            | Self::Draining
            | Self::NoLeader
            | Self::LeaderChanged
            | Self::LeaderConflict
            | Self::EpochRegression
            | Self::StalenessUnknown
            | Self::Behind
            | Self::PositionLost
            | Self::NoQuorum
            | Self::Isolated
            | Self::Unreplicated
            | Self::CopiesUnavailable
            | Self::TransactionsUnavailable
            | Self::KeyReused
            | Self::Internal => "-",
            Self::ConnectFailed | Self::ConnectTimeout | Self::TlsFailed => "UF",
            Self::UpstreamReset => "UR",
            Self::UpstreamClosed => "UC",
            Self::UpstreamProtocol => "UPE",
            Self::UpstreamTimeout | Self::PerTryTimeout => "UT",
            Self::DeadlineExpired => "DT",
            Self::RetryExhausted => "URX",
            Self::StreamIdle => "SI",
            Self::MaxDuration => "UMSDR",
            Self::ClientClosed => "DC",
            Self::ClientTimeout => "DR",
            Self::ClientProtocol
            | Self::UriTooLong
            | Self::HeadersTooLarge
            | Self::BodyTooLarge
            | Self::MethodUnsupported => "DPE",
        }
    }
}

/// Side that ended a request: the log field `terminated_by`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum TerminatedBy {
    /// None: the request ran to its end.
    #[default]
    None,
    /// The client disconnected, stalled or sent what must not be forwarded.
    Client,
    /// An endpoint was missing, failed or broke off.
    Upstream,
    /// A rule of the configuration.
    Policy,
    /// A timeout or deadline.
    Timeout,
    /// The proxy itself: a limit of its own, or a bug.
    Resource,
    /// An operator: drain, shutdown.
    Admin,
}

impl TerminatedBy {
    /// Name in the log.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Client => "client",
            Self::Upstream => "upstream",
            Self::Policy => "proxy_policy",
            Self::Timeout => "proxy_timeout",
            Self::Resource => "proxy_resource",
            Self::Admin => "admin",
        }
    }
}

/// Progress of a request: the log field `phase`. Set by the step that runs, so it is right even when the request is
/// dropped there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Phase {
    /// The request head is being received and checked.
    #[default]
    Request,
    /// A route is being looked up and its rules are applied.
    Route,
    /// Waiting for a place under a limit or for a connection.
    Queue,
    /// Connecting to an endpoint.
    Connect,
    /// In the TLS handshake with an endpoint.
    Tls,
    /// Sending the request.
    Send,
    /// Waiting for the response head.
    Headers,
    /// Passing on the response body.
    Body,
    /// In a tunnel.
    Upgrade,
    /// Over.
    Done,
}

impl Phase {
    /// Name in the log.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Request => "request",
            Self::Route => "route",
            Self::Queue => "queue",
            Self::Connect => "connect",
            Self::Tls => "tls",
            Self::Send => "send",
            Self::Headers => "headers",
            Self::Body => "body",
            Self::Upgrade => "upgrade",
            Self::Done => "done",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The contract as a reader sees it. A change here is a change for every dashboard.
    const GOLDEN: &str = "\
no_route           404 12 proxy_policy   NR    No route matches this request
no_upstream        503 14 proxy_policy   NC    The cluster of this route does not exist
no_endpoint        503 14 upstream       UH    No endpoint of the cluster can take this request
breaker_open       503 14 proxy_policy   UO    The circuit breaker is open after recent failures
overflow           503 14 proxy_resource UO    Too many requests are in flight
queue_full         503 14 proxy_resource UO    Too many requests are waiting
queue_timeout      503 14 proxy_resource UO    The request waited too long for its turn
overload           503 14 proxy_resource OM    The service or the proxy is overloaded
memory             503 14 proxy_resource OM    The proxy is short of memory
rate_limited       429  8 proxy_policy   RL    Too many requests in a short time
fleet_unavailable  503 14 proxy_policy   RLSE  The proxies cannot reach the state that they share
denied             403  7 proxy_policy   UAEX  Access is denied
unauthenticated    401 16 proxy_policy   UAEX  Valid credentials are required
auth_unavailable   503 14 proxy_policy   UAEX  Credentials cannot be checked at the moment
cors_refused       403  7 proxy_policy   -     The route does not allow this cross-origin request
fault_injected     503 14 proxy_policy   FI    This failure was injected on purpose
upgrade_refused    403  7 proxy_policy   -     The route does not allow this upgrade
draining           503 14 admin          -     The proxy is shutting down
connect_failed     503 14 upstream       UF    The endpoint could not be reached
connect_timeout    504 14 proxy_timeout  UF    Connecting to the endpoint took too long
tls_failed         502 14 upstream       UF    The TLS handshake with the endpoint failed
upstream_reset     502 14 upstream       UR    The endpoint reset the connection
upstream_closed    502 14 upstream       UC    The endpoint closed the connection before its answer was complete
upstream_protocol  502 13 upstream       UPE   The endpoint sent an invalid answer
upstream_timeout   504  4 proxy_timeout  UT    The upstream did not answer in time
per_try_timeout    504  4 proxy_timeout  UT    The attempt was not answered in time
deadline_expired   504  4 proxy_timeout  DT    The deadline of the request has passed
retry_exhausted    502 14 upstream       URX   Every allowed attempt failed
stream_idle        408  4 proxy_timeout  SI    The exchange was idle for too long
max_duration       504  4 proxy_timeout  UMSDR The exchange lasted longer than allowed
client_closed      499  1 client         DC    The client closed the connection
client_timeout     408  1 client         DR    The request did not arrive in time
client_protocol    400 13 client         DPE   The request is malformed
uri_too_long       414  8 client         DPE   The request target is too long
headers_too_large  431  8 client         DPE   The request headers are too large
body_too_large     413  8 client         DPE   The request body is too large
misdirected        421 12 client         NR    This connection does not serve the requested authority
method_unsupported 501 12 client         DPE   The request method is not supported
no_leader          503 14 upstream       -     No leader is known for this backend
leader_changed     502 14 upstream       -     The endpoint is no longer the leader
leader_conflict    503 14 upstream       -     Two endpoints claim to be the leader
epoch_regression   503 14 upstream       -     The leader claims an epoch that has already passed
staleness_unknown  503 14 upstream       -     No replica can prove how fresh it is
behind             503 14 upstream       -     No replica has caught up with the position this read needs
position_lost      409 10 upstream       -     What this client has seen was lost in a failover
isolated           503 14 proxy_policy   -     The proxy is cut off from the group and cannot tell who leads
unreplicated       504  4 upstream       -     The write was executed, and too few replicas have it in time
no_quorum          503 14 upstream       -     No majority of the stores has responded
copies_unavailable 503 14 proxy_resource -     The file of late writes is not available
transactions_unavailable 503 14 proxy_resource -     The store of transactions is not available
key_reused         422  3 client         -     The idempotency key was already used for another request
internal           500 13 proxy_resource -     The proxy made a mistake
";

    #[test]
    fn the_tables_read_as_published() {
        let printed: String = Reason::ALL
            .iter()
            .map(|reason| {
                format!(
                    "{:<18} {} {:>2} {:<14} {:<5} {}\n",
                    reason.name(),
                    reason.status(),
                    reason.grpc(),
                    reason.fault().name(),
                    reason.envoy_flag(),
                    reason.title(),
                )
            })
            .collect();
        assert_eq!(printed, GOLDEN);
    }

    #[test]
    fn the_index_is_the_place_in_the_list() {
        for (place, reason) in Reason::ALL.iter().enumerate() {
            assert_eq!(reason.index(), place, "{reason:?}");
        }
    }

    #[test]
    fn no_two_reasons_share_a_word() {
        let words: std::collections::BTreeSet<_> = Reason::ALL.iter().map(|reason| reason.name()).collect();
        assert_eq!(words.len(), Reason::ALL.len());
    }

    #[test]
    fn a_client_fault_is_a_4xx_except_for_the_method_nobody_implements() {
        for reason in Reason::ALL
            .iter()
            .filter(|reason| reason.fault() == TerminatedBy::Client)
        {
            let status = reason.status();
            assert!(
                (400..500).contains(&status) || *reason == Reason::MethodUnsupported,
                "{reason:?}"
            );
        }
    }

    #[test]
    fn only_a_bug_is_a_500() {
        let bugs: Vec<_> = Reason::ALL
            .iter()
            .filter(|reason| reason.status() == 500)
            .collect();
        assert_eq!(bugs, [&Reason::Internal]);
    }
}
