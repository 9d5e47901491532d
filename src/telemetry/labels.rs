//! Closed lists of label values.
//!
//! A label value is either a name from the configuration or a word from one of these lists, never text that a client or
//! an upstream sent. So the number of series is known before the first request, and every word can be exported as 0 in
//! advance (`zeros`): `rate()` then sees the first event instead of a series that appears at 1. Invariant: words are a public
//! contract (dashboards and alerts); the order only matters to this process.

use bellwether_consistency::group;
use bellwether_consistency::group::hold::HoldRefusal;
use bellwether_consistency::group::state::LeaderChangeCause;
use bellwether_core::arbiter::{self, Opinion, OpinionSource};
use bellwether_core::breaker::BreakerState;
use bellwether_core::heartbeat::Received;
use bellwether_core::outlier::{OutlierEvidence, Withheld};
use bellwether_core::retry::{RetryTrigger, RetryVeto};
use bellwether_core::shed::{OverloadLevel, Priority};
use bellwether_core::{AttemptOutcome, Reason, health};

/// A closed list of words for one label.
pub trait Label: Copy + 'static {
    /// All values, in the order of [`Label::index`].
    const ALL: &'static [Self];
    /// Number of words.
    const COUNT: usize = Self::ALL.len();
    /// Position in [`Label::ALL`].
    fn index(self) -> usize;
    /// Word as exported.
    fn word(self) -> &'static str;
}

macro_rules! labels {
    ($($(#[$doc:meta])* $name:ident { $($(#[$vdoc:meta])* $variant:ident = $word:literal,)+ })+) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum $name { $($(#[$vdoc])* $variant,)+ }

        impl Label for $name {
            const ALL: &'static [Self] = &[$(Self::$variant),+];
            fn index(self) -> usize { self as usize }
            fn word(self) -> &'static str {
                match self { $(Self::$variant => $word,)+ }
            }
        }
    )+};
}

labels! {
    /// Result of a request or an attempt, as label `outcome`.
    OutcomeLabel {
        /// A response that is no failure by the rules of the route.
        Success = "success",
        /// A successful response, but slower than the route expects.
        Slow = "slow",
        /// No response, or one that is a failure by the rules of the route.
        Failure = "failure",
        /// The upstream asked for fewer requests (429, 503 with `Retry-After`).
        Pushback = "pushback",
        /// No evidence about the upstream: the client disconnected, or the proxy refused the request.
        Ignored = "ignored",
    }

    /// End of a request or connection of a caller in a mesh.
    CallerResult {
        /// It was served, or the caller has ended it.
        Success = "success",
        /// The sidecar has not admitted the caller.
        Denied = "denied",
        /// The application has failed, or could not be reached.
        Failure = "failure",
    }

    /// Reason for closing a client connection before its first request.
    ConnectionRejection {
        /// `limits.connections` of the listener is reached.
        Limit = "limit",
        /// `limits.connections_per_ip` is reached.
        LimitPerIp = "limit_per_ip",
        /// The first bytes are no PROXY header, or the peer's address may not send one.
        ProxyProtocol = "proxy_protocol",
        /// The TLS handshake failed.
        Tls = "tls",
        /// A TLS handshake, PROXY header or protocol preface did not arrive in time.
        Timeout = "timeout",
        /// The client caused more work than requests, by resets or control frames.
        Flood = "flood",
        /// A listener with `original_destination` got a connection that was not redirected.
        NotCaptured = "not_captured",
        /// A captured connection came from the proxy, or was meant for it.
        Loop = "loop",
        /// The port is closed to this client: by `accept_from`, or for a captured connection by `other_ports`.
        Port = "port",
    }

    /// Server that has answered a read of PostgreSQL: a replica, or the primary for a reason.
    PostgresRead {
        /// A replica.
        Replica = "replica",
        /// The level is `leader`.
        Consistency = "consistency",
        /// It names something that only the primary has right.
        Statement = "statement",
        /// Its transaction has done more than read, or keeps a snapshot.
        Transaction = "transaction",
        /// Its session has state that a replica would lack.
        Session = "session",
        /// It came together with other messages.
        Protocol = "protocol",
        /// The names of the database were not loaded.
        Catalog = "catalog",
        /// No replica was fresh enough.
        Behind = "behind",
        /// No replica could be used.
        NoReplica = "no_replica",
        /// A replica has failed to answer it.
        ReplicaError = "replica_error",
        /// Its session was expected to end before a second login had paid off.
        NewSession = "new_session",
    }

    /// Fate of a session of PostgreSQL that has lost its primary.
    PostgresFailover {
        /// It goes on.
        Kept = "kept",
        /// It had work under way, or was bound to the server.
        Closed = "closed",
    }

    /// End of the wait for a connection of a pool for PostgreSQL.
    PostgresLoan {
        /// The session has got its last one back.
        Own = "own",
        /// It has got that of another session.
        Shared = "shared",
        /// It has opened one.
        Opened = "opened",
        /// It has got none.
        Timeout = "timeout",
    }

    /// What keeps a session of PostgreSQL from sharing its connection.
    PostgresBond {
        /// A temporary object.
        Temporary = "temporary",
        /// An advisory lock.
        Lock = "lock",
        /// A held cursor.
        Cursor = "cursor",
        /// A `PREPARE`, or statements beyond the limits.
        Prepared = "prepared",
        /// A `LISTEN`.
        Listen = "listen",
        /// An ID for which it is expected to ask.
        Sequence = "sequence",
        /// Code that the proxy cannot read.
        Unknown = "unknown",
    }

    /// Fate of a span, as label `result` of `spans_total`.
    SpanResult {
        /// The collector has accepted it.
        Exported = "exported",
        /// The buffer of its worker was full.
        QueueFull = "queue_full",
        /// The collector was unavailable, also for the retry.
        Failed = "failed",
        /// The collector has refused it.
        Rejected = "rejected",
    }

    /// Reason why an attempt failed, as label `reason` of `upstream_failures_total`.
    UpstreamFailure {
        /// The connection was refused, or the network reported an error.
        ConnectRefused = "connect_refused",
        /// `connect_timeout` expired.
        ConnectTimeout = "connect_timeout",
        /// The TLS handshake failed, or the certificate is not acceptable.
        Tls = "tls",
        /// The connection or the stream was reset.
        Reset = "reset",
        /// The response is not valid HTTP.
        Protocol = "protocol",
        /// The response ended before its announced end.
        Truncated = "truncated",
        /// `per_try_timeout` expired.
        PerTryTimeout = "per_try_timeout",
        /// The status is a failure by the rules of the route.
        Status = "status",
        /// The gRPC status is a failure by the rules of the route.
        Grpc = "grpc",
    }

    /// Limit that was full when a request was shed, as label `scope` of `shed_total`.
    ShedScope {
        /// `max_in_flight` of a route.
        Route = "route",
        /// `limits` of a cluster, or its adaptive limit.
        Cluster = "cluster",
        /// The overload guard of the process.
        Process = "process",
    }

    /// How the cache has handled a request.
    CacheResult {
        /// A fresh response came from the cache.
        Hit = "hit",
        /// The request has shared the response to another one.
        Collapsed = "collapsed",
        /// An expired response came from the cache while it was being refreshed.
        Stale = "stale",
        /// A response came from the cache in place of an error.
        StaleIfError = "stale_if_error",
        /// The service has confirmed that the cached response is still valid.
        Revalidated = "revalidated",
        /// The request was forwarded, because the cache had no suitable response.
        Miss = "miss",
        /// The request was forwarded, because the cache does not handle its kind.
        Bypass = "bypass",
    }

    /// Reason why the cache has not stored a response.
    NotStored {
        /// The response does not say how long it is fresh, and the route has no `ttl` for it.
        NoLifetime = "no_lifetime",
        /// It had expired when it arrived, and cannot be revalidated.
        Expired = "expired",
        /// It says `no-store`.
        NoStore = "no_store",
        /// It says `private`, or carries the session token of another proxy.
        Private = "private",
        /// It sets a cookie.
        SetCookie = "set_cookie",
        /// The request had credentials, and the response does not say that it may be shared.
        Credentials = "credentials",
        /// No other request could match its `Vary`.
        Vary = "vary",
        /// One of its caching headers is malformed.
        Malformed = "malformed",
        /// Its status cannot be cached.
        Status = "status",
        /// It is an event stream, or has trailers.
        Stream = "stream",
        /// It exceeds `max_response_size`.
        TooLarge = "too_large",
        /// Responses that are in use occupy the whole cache.
        NoRoom = "no_room",
        /// It broke off.
        Incomplete = "incomplete",
        /// The route's consistency level would never allow its use, or the request may have written.
        Consistency = "consistency",
    }

    /// Reason why a route used its fallback.
    FallbackCause {
        /// The circuit breaker was open.
        BreakerOpen = "breaker_open",
        /// No endpoint was available.
        NoEndpoint = "no_endpoint",
        /// The leader was unknown.
        NoLeader = "no_leader",
        /// A concurrency limit, its queue, or the process as a whole was full.
        Overflow = "overflow",
        /// The upstream did not respond in time.
        UpstreamTimeout = "upstream_timeout",
        /// Every allowed attempt failed.
        RetryExhausted = "retry_exhausted",
        /// The status of the response has an error page.
        Status = "status",
    }

    /// Reason why a request was shed.
    ShedReason {
        /// The limit was full, and it has no queue.
        Overflow = "overflow",
        /// The queue was full.
        QueueFull = "queue_full",
        /// The time limit of the queue expired.
        QueueTimeout = "queue_timeout",
        /// The overload guard refused the request.
        Overload = "overload",
    }

    /// Consequence for a request above a rate limit, as label `enforced`.
    Enforced {
        /// The request was refused.
        Yes = "true",
        /// The limit is in mode observe.
        No = "false",
    }

    /// Decision of a circuit breaker about a request.
    BreakerCall {
        /// The request passed.
        Admitted = "admitted",
        /// The request passed as one of the few that test a half-open breaker.
        Probe = "probe",
        /// The request was refused.
        Rejected = "rejected",
        /// The request passed only because the breaker is in mode observe.
        WouldReject = "would_reject",
    }

    /// Direction of bytes between proxy and upstream, as label `direction`.
    Direction {
        /// To the upstream.
        Sent = "sent",
        /// From the upstream.
        Received = "received",
    }

    /// Zone of an endpoint in relation to that of the proxy, as label `locality`.
    Locality {
        /// In the proxy's own zone.
        SameZone = "same_zone",
        /// In another one.
        OtherZone = "other_zone",
    }

    /// State of an upstream connection.
    ConnectionState {
        /// Used by at least one request.
        Active = "active",
        /// In the pool, without a request.
        Idle = "idle",
        /// Connecting, or in a handshake.
        Connecting = "connecting",
        /// Finishing its requests, and closed to new ones.
        Draining = "draining",
    }

    /// Result of connecting to an upstream.
    ConnectResult {
        /// Ready for a request.
        Ok = "ok",
        /// The connection was refused.
        Refused = "refused",
        /// `connect_timeout` expired.
        Timeout = "timeout",
        /// No route to the address.
        Unreachable = "unreachable",
        /// The TLS handshake failed, or the certificate is not acceptable.
        Tls = "tls",
        /// The HTTP handshake failed.
        Protocol = "protocol",
        /// Any other error, such as a lack of descriptors or ports.
        Error = "error",
    }

    /// Reason why an upstream connection was closed.
    CloseReason {
        /// The connection was idle for too long, or the pool was full.
        Idle = "idle",
        /// The upstream closed the connection just as the proxy was about to reuse it.
        Race = "race",
        /// The upstream announced the end, by GOAWAY or `connection: close`.
        Goaway = "goaway",
        /// A transport or protocol error.
        Error = "error",
        /// `max_age` of the pool is reached.
        MaxAge = "max_age",
        /// The proxy abandoned an exchange in the middle, after which the framing is lost.
        Aborted = "aborted",
    }

    /// Side of the proxy, as label `side`.
    Side {
        /// Towards clients.
        Downstream = "downstream",
        /// Towards upstreams.
        Upstream = "upstream",
    }

    /// Result of a client's first QUIC packet.
    QuicHandshake {
        /// The connection is served.
        Established = "established",
        /// The client was asked to prove its address first.
        Retry = "retry",
        /// A limit, an overload or a drain has kept the client out.
        Refused = "refused",
        /// TLS has failed, or the client has not finished in time.
        Failed = "failed",
    }

    /// Result of a TLS handshake.
    TlsResult {
        /// Successful, with a full key exchange.
        Full = "full",
        /// Successful, resumed from a ticket.
        Resumed = "resumed",
        /// Not finished in time.
        Timeout = "timeout",
        /// A certificate was rejected, by either side.
        Certificate = "certificate",
        /// The peer closed the connection.
        Closed = "closed",
        /// Any other error: version, cipher, ALPN, or no TLS at all.
        Protocol = "protocol",
    }

    /// State of an endpoint. If several apply, the first in this order counts.
    EndpointLabel {
        /// Disabled by an operator.
        AdminDown = "admin_down",
        /// Finishing its requests, without new ones.
        Draining = "draining",
        /// The health check failed, or the endpoint reports itself as unable to serve.
        CheckFailed = "check_failed",
        /// Heartbeats are missing.
        HeartbeatLost = "heartbeat_lost",
        /// Ejected by outlier detection.
        Ejected = "ejected",
        /// The circuit breaker of the endpoint is open.
        BreakerOpen = "breaker_open",
        /// In service with a quarter of its share.
        Degraded = "degraded",
        /// In service.
        Available = "available",
    }

    /// Consequence for an outlier; all but the first have `enforced="false"`.
    EjectionResult {
        /// The endpoint was ejected.
        Enforced = "none",
        /// Not ejected: the policy is in mode observe.
        Observed = "observe",
        /// Not ejected: `max_ejection_percent` is reached.
        Cap = "max_ejection_percent",
        /// Not ejected: no other endpoint is available.
        LastAvailable = "last_available",
        /// Not ejected: the proxy itself is too slow to judge.
        SelfHealth = "self_health",
    }

    /// Rule by which an outlier was detected.
    Detector {
        /// 502, 503, 504 in a row.
        Gateway = "consecutive_gateway",
        /// Failed connections, or broken and missing responses, in a row.
        Local = "consecutive_local",
        /// Any 5xx in a row.
        ServerErrors = "consecutive_5xx",
        /// Failures in a row whose retries succeeded at other endpoints.
        Retried = "retried",
        /// Share of failures.
        Ratio = "ratio",
        /// Failures within a short time, compared with the other endpoints.
        Surge = "surge",
        /// Response time, compared with the other endpoints.
        Latency = "latency",
        /// Overdue responses, while other endpoints respond.
        Silence = "silence",
        /// Requests that are turned away, or fail for several keys, while other endpoints serve theirs.
        Unserved = "unserved",
    }

    /// Result of a health check.
    CheckResult {
        /// The response was as expected.
        Pass = "pass",
        /// The response was not as expected.
        Fail = "fail",
        /// No response in time.
        Timeout = "timeout",
        /// The connection failed.
        Refused = "refused",
        /// Skipped, because requests were successful.
        Suppressed = "suppressed",
        /// Interrupted by a reload, and ignored.
        Cancelled = "cancelled",
    }

    /// Result of a heartbeat.
    HeartbeatResult {
        /// Accepted as the newest one.
        Accepted = "accepted",
        /// Older than one received before.
        Stale = "stale",
        /// No such endpoint.
        Unknown = "unknown",
        /// Sent without authority, or invalid.
        Rejected = "rejected",
    }

    /// Source of a change of an endpoint's health.
    HealthSource {
        /// The active check.
        Check = "check",
        /// An operator.
        Admin = "admin",
        /// Discovery.
        Discovery = "discovery",
        /// The detector of missing heartbeats.
        Heartbeat = "heartbeat",
        /// The endpoint itself.
        Agent = "agent",
        /// Outlier detection.
        Ejection = "ejection",
        /// The endpoint's circuit breaker.
        Breaker = "breaker",
    }

    /// New opinion of a source about an endpoint.
    HealthTo {
        /// In service.
        Up = "up",
        /// Out of service.
        Down = "down",
        /// Finishing its requests, without new ones.
        Draining = "draining",
        /// In service with a quarter of its share.
        Degraded = "degraded",
    }

    /// Result of a retry.
    RetryResult {
        /// The retry succeeded.
        Success = "success",
        /// The retry failed as well.
        Failure = "failure",
    }

    /// Result of a hedge, the copy of a slow request.
    HedgeResult {
        /// The response to the copy came first and was used.
        Won = "won",
        /// The response to the copy was not used.
        Lost = "lost",
        /// Not sent: the budget is empty, or no other endpoint is available.
        Vetoed = "vetoed",
    }

    /// Stage at which the deadline of a request had expired.
    DeadlineStage {
        /// On arrival of the request.
        Arrival = "arrival",
        /// During the pause before a retry.
        Backoff = "backoff",
        /// During an attempt.
        Attempt = "attempt",
    }

    /// Result of reading the configuration.
    ReloadResult {
        /// The new configuration is in force.
        Applied = "applied",
        /// The content is the same as before.
        Unchanged = "unchanged",
        /// The configuration is invalid; the old one stays in force.
        Rejected = "rejected",
    }

    /// Trigger for reading the configuration.
    ReloadTrigger {
        /// The start of the process.
        Start = "start",
        /// A file changed.
        File = "file",
        /// SIGHUP.
        Signal = "signal",
        /// The admin API.
        Admin = "admin",
    }

    /// Result of a discovery update.
    DiscoveryResult {
        /// The members changed.
        Changed = "changed",
        /// The same members.
        Unchanged = "unchanged",
        /// An empty response, which was ignored.
        Empty = "empty",
        /// No valid response.
        Failed = "failed",
    }

    /// Stage of the shutdown of the process.
    DrainState {
        /// Accepting requests.
        Serving = "serving",
        /// Not ready, but still accepting requests.
        Announced = "announced",
        /// Finishing requests without accepting new ones.
        Draining = "draining",
        /// Finished.
        Stopped = "stopped",
    }

    /// Result of asking a member of a group, or a registry, for the leader.
    LeaderProbe {
        /// A valid response.
        Answered = "answered",
        /// A response without usable information.
        Unreadable = "unreadable",
        /// No connection.
        Refused = "refused",
        /// No response in time.
        Timeout = "timeout",
        /// The connection broke.
        Broken = "broken",
    }

    /// Result of an attempt to write the lease of an elected leader.
    ElectionResult {
        /// An endpoint got the lease.
        Won = "won",
        /// Another proxy was faster, or the lease has ended.
        Lost = "lost",
        /// The lease was renewed.
        Renewed = "renewed",
        /// The registry did not respond, or refused.
        Failed = "failed",
    }

    /// Reason for a change of leader.
    LeaderChange {
        /// No leader was known before.
        Discovered = "discovered",
        /// Another member leads in a higher epoch.
        HigherEpoch = "higher_epoch",
        /// The previous leader was gone.
        Lost = "lost",
        /// The configuration or an operator named the leader.
        Manual = "manual",
    }

    /// Result of issuing or reading a session token.
    SessionToken {
        /// Issued to a client.
        Issued = "issued",
        /// Received and valid.
        Accepted = "accepted",
        /// Received, but so old that it no longer restricts reads.
        Expired = "expired",
        /// Signed with an unknown key.
        Foreign = "foreign",
        /// Not in the format of a token.
        Malformed = "malformed",
        /// The writes that the session has seen are lost on all members.
        Lost = "lost",
    }

    /// Question to the store that proxies share.
    FleetQuestion {
        /// Rate limits of a request.
        RateLimit = "rate_limit",
        /// Session of a client.
        Session = "session",
        /// Change of the session of a client.
        StoreSession = "store_session",
    }

    /// Result of a question to the store that proxies share.
    FleetResult {
        /// Answered in time.
        Answered = "answered",
        /// Not answered in time.
        Late = "late",
        /// Not asked, because there is no connection, or refused.
        Lost = "lost",
    }

    /// Effect on data of a request to a cluster with a leader.
    OperationLabel {
        /// No change.
        Read = "read",
        /// A possible change.
        Write = "write",
    }

    /// Role of the endpoint that served a request to a cluster with a leader.
    ServedBy {
        /// The one that leads.
        Leader = "leader",
        /// Any other member.
        Replica = "replica",
        /// The request was sent to no endpoint.
        None = "none",
    }

    /// Consistency level of the reads of a route.
    ConsistencyLabel {
        /// Data of any age.
        Eventual = "eventual",
        /// Never older data than the session has seen before.
        Monotonic = "monotonic",
        /// No older data than a bound.
        BoundedStaleness = "bounded_staleness",
        /// At least the session's own writes.
        ReadYourWrites = "read_your_writes",
        /// The data of the leader.
        Leader = "leader",
        /// Linearizable.
        Strong = "strong",
    }

    /// Result of a read with regard to its consistency level.
    ReadResult {
        /// Level kept, by a replica.
        Replica = "replica",
        /// Level kept, by the leader.
        Leader = "leader",
        /// Level kept, after waiting for an endpoint that could.
        Waited = "waited",
        /// Level not kept; served all the same, and marked as stale.
        StaleServed = "stale_served",
        /// Level not kept; refused.
        StaleRejected = "stale_rejected",
    }

    /// Result of waiting for a leader.
    LeaderWait {
        /// A leader was found, and the request was sent.
        Sent = "sent",
        /// The time limit expired, the client disconnected, or the proxy stopped.
        TimedOut = "timed_out",
        /// The request could not wait: a limit of the queue was full, or the failover takes too long.
        Rejected = "rejected",
    }
}

impl From<group::ConsistencyLevel> for ConsistencyLabel {
    fn from(level: group::ConsistencyLevel) -> Self {
        match level {
            group::ConsistencyLevel::Eventual => Self::Eventual,
            group::ConsistencyLevel::Monotonic => Self::Monotonic,
            group::ConsistencyLevel::BoundedStaleness(_) => Self::BoundedStaleness,
            group::ConsistencyLevel::ReadYourWrites => Self::ReadYourWrites,
            group::ConsistencyLevel::Leader => Self::Leader,
            group::ConsistencyLevel::Strong => Self::Strong,
        }
    }
}

impl From<LeaderChangeCause> for LeaderChange {
    fn from(cause: LeaderChangeCause) -> Self {
        match cause {
            LeaderChangeCause::Discovered => Self::Discovered,
            LeaderChangeCause::HigherEpoch => Self::HigherEpoch,
            LeaderChangeCause::Lost => Self::Lost,
            LeaderChangeCause::Manual => Self::Manual,
        }
    }
}

impl From<HoldRefusal> for LeaderWait {
    fn from(why: HoldRefusal) -> Self {
        match why {
            HoldRefusal::WindowExceeded | HoldRefusal::ClientGone | HoldRefusal::Shutdown => Self::TimedOut,
            HoldRefusal::BufferFull
            | HoldRefusal::BytesFull
            | HoldRefusal::BodyTooLarge
            | HoldRefusal::FailoverTooLong
            | HoldRefusal::TooRecent => Self::Rejected,
        }
    }
}

impl From<AttemptOutcome> for OutcomeLabel {
    fn from(outcome: AttemptOutcome) -> Self {
        match outcome {
            AttemptOutcome::Success => Self::Success,
            AttemptOutcome::Slow => Self::Slow,
            AttemptOutcome::Failure(_) => Self::Failure,
            AttemptOutcome::Pushback(_) => Self::Pushback,
            AttemptOutcome::Ignored => Self::Ignored,
        }
    }
}

impl From<arbiter::EndpointStatus> for EndpointLabel {
    fn from(state: arbiter::EndpointStatus) -> Self {
        match state {
            arbiter::EndpointStatus::AdminDown => Self::AdminDown,
            // An endpoint that has left the cluster is counted only between two snapshots, while it finishes its requests.
            arbiter::EndpointStatus::Draining | arbiter::EndpointStatus::Gone => Self::Draining,
            arbiter::EndpointStatus::CheckFailed => Self::CheckFailed,
            arbiter::EndpointStatus::HeartbeatLost => Self::HeartbeatLost,
            arbiter::EndpointStatus::Ejected => Self::Ejected,
            arbiter::EndpointStatus::BreakerOpen => Self::BreakerOpen,
            arbiter::EndpointStatus::Degraded => Self::Degraded,
            arbiter::EndpointStatus::Available => Self::Available,
        }
    }
}

impl From<health::CheckResult> for CheckResult {
    fn from(result: health::CheckResult) -> Self {
        match result {
            health::CheckResult::Passed => Self::Pass,
            health::CheckResult::Failed(health::CheckFailure::Refused) => Self::Refused,
            health::CheckResult::Failed(health::CheckFailure::TimedOut) => Self::Timeout,
            health::CheckResult::Failed(health::CheckFailure::Unfit) => Self::Fail,
            health::CheckResult::Cancelled => Self::Cancelled,
        }
    }
}

impl From<Received> for HeartbeatResult {
    fn from(received: Received) -> Self {
        match received {
            Received::Accepted => Self::Accepted,
            Received::Stale => Self::Stale,
            Received::Unknown => Self::Unknown,
            Received::Forged | Received::Invalid(_) => Self::Rejected,
        }
    }
}

impl From<OpinionSource> for HealthSource {
    fn from(source: OpinionSource) -> Self {
        match source {
            OpinionSource::Discovery => Self::Discovery,
            OpinionSource::Admin => Self::Admin,
            OpinionSource::Check => Self::Check,
            OpinionSource::Heartbeat => Self::Heartbeat,
            OpinionSource::Agent => Self::Agent,
            OpinionSource::Ejection => Self::Ejection,
            OpinionSource::Breaker => Self::Breaker,
        }
    }
}

impl From<Opinion> for HealthTo {
    fn from(opinion: Opinion) -> Self {
        match opinion {
            Opinion::Unknown | Opinion::Up => Self::Up,
            Opinion::Down => Self::Down,
            Opinion::Draining => Self::Draining,
            Opinion::Degraded => Self::Degraded,
        }
    }
}

impl From<Withheld> for EjectionResult {
    fn from(why: Withheld) -> Self {
        match why {
            Withheld::Cap => Self::Cap,
            Withheld::LastAvailable => Self::LastAvailable,
            Withheld::SelfHealth => Self::SelfHealth,
        }
    }
}

impl From<&OutlierEvidence> for Detector {
    fn from(finding: &OutlierEvidence) -> Self {
        match finding {
            OutlierEvidence::GatewayErrors { .. } => Self::Gateway,
            OutlierEvidence::Connections { .. }
            | OutlierEvidence::LocalErrors { .. }
            | OutlierEvidence::RefusedBehind { .. } => Self::Local,
            OutlierEvidence::ServerErrors { .. } => Self::ServerErrors,
            OutlierEvidence::Retried { .. } => Self::Retried,
            OutlierEvidence::FailureRate { .. } => Self::Ratio,
            OutlierEvidence::Surge { .. } | OutlierEvidence::Streak { .. } => Self::Surge,
            OutlierEvidence::Unserved { .. } | OutlierEvidence::PartlyUnserved { .. } => {
                match finding.is_silence() {
                    true => Self::Silence,
                    false => Self::Unserved,
                }
            }
            OutlierEvidence::Latency { .. } => Self::Latency,
        }
    }
}

impl FallbackCause {
    /// The cause for which a request with this reason may use the fallback; none if no fallback is used.
    pub const fn of(reason: Reason) -> Option<Self> {
        Some(match reason {
            Reason::BreakerOpen => Self::BreakerOpen,
            Reason::NoEndpoint | Reason::NoUpstream | Reason::NoQuorum => Self::NoEndpoint,
            Reason::NoLeader
            | Reason::LeaderChanged
            | Reason::LeaderConflict
            | Reason::EpochRegression
            | Reason::Isolated => Self::NoLeader,
            Reason::Overflow
            | Reason::QueueFull
            | Reason::QueueTimeout
            | Reason::Overload
            | Reason::Memory => Self::Overflow,
            Reason::UpstreamTimeout | Reason::PerTryTimeout => Self::UpstreamTimeout,
            Reason::RetryExhausted
            | Reason::ConnectFailed
            | Reason::ConnectTimeout
            | Reason::TlsFailed
            | Reason::UpstreamReset
            | Reason::UpstreamClosed
            | Reason::UpstreamProtocol => Self::RetryExhausted,
            Reason::NoRoute
            | Reason::RateLimited
            | Reason::FleetUnavailable
            | Reason::Denied
            | Reason::Unauthenticated
            | Reason::AuthUnavailable
            | Reason::CorsRefused
            | Reason::FaultInjected
            | Reason::UpgradeRefused
            | Reason::Draining
            | Reason::DeadlineExpired
            | Reason::StreamIdle
            | Reason::MaxDuration
            | Reason::ClientClosed
            | Reason::ClientTimeout
            | Reason::ClientProtocol
            | Reason::UriTooLong
            | Reason::HeadersTooLarge
            | Reason::BodyTooLarge
            | Reason::Misdirected
            | Reason::MethodUnsupported
            | Reason::StalenessUnknown
            | Reason::Behind
            | Reason::PositionLost
            | Reason::Unreplicated
            | Reason::TransactionsUnavailable
            | Reason::CopiesUnavailable
            | Reason::KeyReused
            | Reason::Internal => return None,
        })
    }
}

/// Makes labels of enums that have their own list and words.
macro_rules! labels_of_core {
    ($($name:ty: $all:expr;)+) => {$(
        impl Label for $name {
            const ALL: &'static [Self] = $all;
            fn index(self) -> usize { self as usize }
            fn word(self) -> &'static str { self.name() }
        }
    )+};
}

labels_of_core! {
    BreakerState: &Self::ALL;
    OverloadLevel: &Self::ALL;
    Priority: &Self::ALL;
    Reason: Self::ALL;
    RetryTrigger: Self::ALL;
    RetryVeto: Self::ALL;
}

/// Reason for the end of a TCP connection; none if both sides had finished.
pub(crate) type TcpEnd = Option<Reason>;

impl Label for TcpEnd {
    const ALL: &'static [Self] = &{
        let mut all = [None; Reason::COUNT + 1];
        let mut index = 0;
        while index < Reason::COUNT {
            all[index + 1] = Some(Reason::ALL[index]);
            index += 1;
        }
        all
    };
    fn index(self) -> usize {
        self.map_or(0, |reason| reason.index() + 1)
    }
    fn word(self) -> &'static str {
        self.map_or("none", Reason::name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check<L: Label + std::fmt::Debug>() {
        let mut words = Vec::new();
        for (i, label) in L::ALL.iter().enumerate() {
            assert_eq!(label.index(), i);
            assert!(
                label.word().bytes().all(|b| b.is_ascii_lowercase() || b == b'_'),
                "{label:?}"
            );
            assert!(!words.contains(&label.word()), "{label:?} repeats a word");
            words.push(label.word());
        }
    }

    #[test]
    fn the_outcomes_of_core_keep_their_words() {
        use bellwether_core::outcome::Origin;
        for outcome in [
            AttemptOutcome::Success,
            AttemptOutcome::Slow,
            AttemptOutcome::Failure(Origin::Local),
            AttemptOutcome::Pushback(None),
            AttemptOutcome::Ignored,
        ] {
            assert_eq!(OutcomeLabel::from(outcome).word(), outcome.name());
        }
    }

    #[test]
    fn every_list_has_distinct_words_in_snake_case_in_index_order() {
        check::<Reason>();
        check::<TcpEnd>();
        check::<OutcomeLabel>();
        check::<ConnectionRejection>();
        check::<UpstreamFailure>();
        check::<Direction>();
        check::<Locality>();
        check::<ConnectionState>();
        check::<ConnectResult>();
        check::<CloseReason>();
        check::<Side>();
        check::<QuicHandshake>();
        check::<TlsResult>();
        check::<EndpointLabel>();
        check::<CheckResult>();
        check::<HealthSource>();
        check::<HeartbeatResult>();
        check::<HealthTo>();
        check::<RetryTrigger>();
        check::<RetryResult>();
        check::<RetryVeto>();
        check::<DeadlineStage>();
        check::<HedgeResult>();
        check::<ReloadResult>();
        check::<ReloadTrigger>();
        check::<DiscoveryResult>();
        check::<DrainState>();
        check::<LeaderProbe>();
        check::<ElectionResult>();
        check::<LeaderChange>();
        check::<LeaderWait>();
        check::<SessionToken>();
        check::<FleetQuestion>();
        check::<FleetResult>();
        check::<OperationLabel>();
        check::<ServedBy>();
        check::<ConsistencyLabel>();
        check::<ReadResult>();
    }
}
