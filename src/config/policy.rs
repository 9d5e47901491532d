//! Settings of routes that can be bundled in `policies` and preset in `defaults`, as written.

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::CapPreference;
pub use bellwether_consistency::group::consistency::{OnStale, ReadFrom};
pub use bellwether_core::Mode;
pub use bellwether_core::shed::Priority;
use bellwether_core::turn;
use bellwether_route::HashKey;
use http::HeaderName;

use super::edge::{AllowEntry, AllowList, Compression, Cors, StatusOr};
use super::route::{DirectResponse, HeaderEdits};
use super::table::{Many, Sp, object, words};
use super::units::{
    AnyValue, Auto, FilePath, GrpcMethod, GrpcStatus, JsonPointer, MaxStaleness, MethodSet, Percent, Pointer,
    RateText, RetryCause, Size, StatusRange, WordOr,
};

words! {
    /// Effect of a request on data.
    OperationKind: "operation", "operations" { Auto = "auto", Read = "read", Write = "write" }
}
words! {
    /// Known interfaces for SQL over HTTP.
    SqlHttp: "interface", "interfaces" { Rqlite = "rqlite" }
}
words! {
    for Priority: "priority", "priorities" { Critical = "critical", High = "high", Normal = "normal", Low = "low" }
}
words! {
    for Mode: "mode", "modes" { Enforce = "enforce", Observe = "observe" }
}
words! {
    /// Scope of one circuit breaker.
    BreakerScope: "scope", "scopes" { Route = "route", Cluster = "cluster", Endpoint = "endpoint", RouteEndpoint = "route_endpoint" }
}
words! {
    /// Proxies that share the count of a rate limit.
    RateScope: "scope", "scopes" { Local = "local", Fleet = "fleet" }
}
words! {
    /// Response time after which a copy is sent, as a quantile.
    Quantile: "quantile", "quantiles" { P50 = "p50", P90 = "p90", P95 = "p95", P99 = "p99" }
}
words! {
    /// Causes for which a fallback is used.
    FallbackWhen: "reason", "reasons" {
        BreakerOpen = "breaker_open", NoEndpoint = "no_endpoint", NoLeader = "no_leader", Overflow = "overflow",
        UpstreamTimeout = "upstream_timeout", RetryExhausted = "retry_exhausted",
        ConnectFailed = "connect_failed", ProxyError = "proxy_error",
    }
}
words! {
    /// Clients that get an error page.
    PageClients: "choice", "choices" { Browsers = "browsers", All = "all" }
}
words! {
    /// Consistency of reads.
    ConsistencyPolicy: "consistency policy", "policies" {
        Eventual = "eventual", Monotonic = "monotonic", BoundedStaleness = "bounded_staleness",
        ReadYourWrites = "read_your_writes", Leader = "leader", Strong = "strong",
    }
}
words! {
    for CapPreference: "mode", "modes" { Cp = "cp", Ap = "ap" }
}
words! {
    for ReadFrom: "choice", "choices" {
        ReplicaPreferred = "replica_preferred", Replica = "replica", LeaderPreferred = "leader_preferred", Any = "any",
    }
}
words! {
    for OnStale: "reaction", "reactions" { Leader = "leader", Reject = "reject", Serve = "serve" }
}
words! {
    /// Reaction if the writes that a client has seen are lost.
    OnLost: "reaction", "reactions" { Reset = "reset", Reject = "reject" }
}
words! {
    /// Number of replicas that must have a write.
    AckCopies: "number of copies", "words" { Majority = "majority", All = "all" }
}
words! {
    /// Response to a write that too few replicas have in time.
    OnAckTimeout: "reaction", "reactions" { Fail = "fail", Accept = "accept" }
}
words! {
    /// Storage of the session token.
    TokenStore: "store", "stores" { Cookie = "cookie", Header = "header", Memory = "memory", Fleet = "fleet" }
}

object! {
    /// These settings control how a route handles its requests. You can put them directly on a route, in a named entry of `policies`, or in `defaults.route`.
    Policy = "policy" {
        /// How long the service has from the end of the request to its response headers, including retries. It also limits how long the service may stop reading an upload. `auto` is 60 s, with no limit for gRPC. With `leader: consul`, it is off by default.
        timeout: Sp<Option<WordOr<Auto, Duration>>> = "auto" in (1, u32::MAX) for tenants;
        /// How long a response that has begun may go without data in either direction. `auto` is 5 minutes, or 1 hour for streams, gRPC and upgrades such as WebSocket.
        idle_timeout: Sp<Option<WordOr<Auto, Duration>>> = "auto" in (1, u32::MAX) for tenants;
        /// The time limit for the whole exchange, including the upload and the response body.
        max_duration: Sp<Option<Duration>> = "off" in (1, u32::MAX) for tenants;
        /// Retries failed requests, on another endpoint if there is one. A number sets the maximum number of retries.
        retry: Sp<Option<Arc<Retry>>> = "1" for tenants;
        /// Detects that the service is down. The default breaker rejects nothing, and only diverts requests to a `fallback`. One that you configure, if only as `{ mode: enforce }`, responds with 503 immediately while it is open.
        circuit_breaker: Sp<Option<Arc<CircuitBreaker>>> = "{}" as "on" for tenants;
        /// Restricts access by IP address, client certificate, password, authentication service or JWT. If you give a list, a request has to satisfy any one entry.
        allow: Sp<AllowList<AllowEntry>> = "off" for tenants;
        /// Lets web pages on other origins call the route (CORS). A single value is the origin to allow.
        cors: Sp<Option<Arc<Cors>>> = "off" for tenants;
        /// Compresses responses with gzip or zstd.
        compression: Sp<Option<Arc<Compression>>> = "off" for tenants;
        /// Buffers requests and responses, so that slow clients do not tie up the service's workers.
        buffer: Sp<Option<Arc<super::content::Buffer>>> = "off" for tenants;
        /// Whether the route's requests are written to the access log.
        access_log: Sp<bool> = "true";
        /// Sets, adds or removes request headers. Inherited edits still apply, unless you set this to `off`.
        request_headers: Option<Sp<Option<Arc<HeaderEdits>>>> = none for tenants;
        /// Sets, adds or removes response headers. Inherited edits still apply, unless you set this to `off`.
        response_headers: Option<Sp<Option<Arc<HeaderEdits>>>> = none for tenants;
        /// Translates gRPC-Web calls from browsers into ordinary gRPC.
        grpc_web: Sp<bool> = "false" for tenants;
        /// The maximum size of a request body. Larger requests get 413.
        max_body_size: Option<Sp<Option<Size>>> = none as "that of the listener" for tenants;
        /// Limits the request rate, for the whole route or for each client. A request must pass every limit in a list.
        rate_limit: Sp<Option<Many<RateLimit>>> = "off" for tenants;
        /// Reduces tail latency by also sending a slow request to another endpoint, and using the first successful response.
        hedge: Sp<Option<Arc<Hedge>>> = "off" for tenants;
        /// A backup cluster or a fixed response for requests that the route's own cluster cannot serve.
        fallback: Sp<Option<Arc<Fallback>>> = "off" for tenants;
        /// Injects delays and errors, to test how clients cope with them.
        fault: Sp<Option<Arc<Fault>>> = "off" for tenants;
        /// How reads are told from writes, so that writes reach the leader. By default, the HTTP method decides.
        operation: Sp<Arc<Operation>> = "auto" for tenants;
        /// How fresh the data of a read must be, if the cluster has a `leader`. By default, the leader serves all reads. For a cluster with `replicate.versions`, the default is `strong`.
        consistency: Sp<Arc<Consistency>> = "leader" for tenants;
        /// Delays the response to a write until this many replicas have the write too. With `off`, the client waits only for the leader, or for a majority of the endpoints in a cluster with `replicate`.
        ack: Sp<Option<Ack>> = "off" for tenants;
        /// How important the route's requests are. In an overload, lower priorities are shed first.
        priority: Sp<Priority> = "normal" for tenants;
        /// The maximum number of concurrent requests on the route. Further requests get 503 without being queued.
        max_in_flight: Sp<Option<u32>> = "off" in (1, u32::MAX) for tenants;
        /// Which responses count as failures for circuit breakers and outlier detection.
        failure_when: Sp<Arc<FailureWhen>> = "{}" for tenants;
        /// Keeps responses in memory, and serves them to other clients for as long as their headers allow.
        cache: Sp<Option<Arc<super::content::Cache>>> = "off" for tenants;
    }
}

impl Policy {
    /// Header edits of both directions.
    pub(crate) fn header_edits(&self) -> impl Iterator<Item = &HeaderEdits> {
        let both = self.request_headers.iter().chain(&self.response_headers);
        both.filter_map(|edits| edits.value.as_deref())
    }

    /// Time limit for the response head; for `auto`, that of plain HTTP.
    #[must_use]
    pub fn timeout(&self) -> Option<Duration> {
        self.timeout.value.as_ref().map(|written| match written {
            WordOr::Word(_) => turn::TIMEOUT,
            WordOr::Value(timeout) => *timeout,
        })
    }
}

object! {
    /// Defines which of a service's responses count as failures for circuit breakers and outlier detection.
    FailureWhen = "failure_when" {
        /// The HTTP statuses that count as failures. If you set this explicitly, no other status can get an endpoint ejected.
        status: Sp<Many<StatusRange>> = "[500, 502-504]" for tenants;
        /// The gRPC statuses that count as failures, including those that arrive in trailers.
        grpc_status: Sp<Many<GrpcStatus>> = "[unknown, deadline_exceeded, internal, unavailable, data_loss]" for tenants;
        /// A successful response that takes longer than this is counted as slow. It is not a failure.
        slower_than: Sp<Option<Duration>> = "off" in (1, u32::MAX) for tenants;
    }
}

object! {
    /// [Retries](resilience.md#retries) hide a failure from the client by sending the request again, to another endpoint if there is one. As a shorthand, you can give just the value of `num_retries`.
    Retry = "retry", short num_retries {
        /// The maximum number of attempts after the first. Attempts that fail to connect do not count.
        num_retries: Sp<u32> = "1" in (0, 10) for tenants;
        /// The failures to retry. You can also list `per_try_timeout`, `5xx`, `not_leader`, an HTTP status, or a gRPC status such as `grpc:unavailable`. `5xx`, `gateway_error` and `reset` each include failed connections, resets and an explicit `per_try_timeout`. By default, any other failure is also retried if its endpoint has failed recently and another has not.
        retry_on: Sp<Many<RetryCause>> = "[connect_failure, refused_stream, reset, gateway_error]" for tenants;
        /// The methods that may be retried: `idempotent`, `all` or a list. A request that reached no endpoint is retried whatever its method, and a write with a precondition such as `If-Match` only then. With a `leader`, only reads are retried by default, because a repeated PUT could overwrite another client's write.
        methods: Sp<Many<MethodSet>> = "[idempotent]" as "idempotent; reads only if the cluster has a `leader`" for tenants;
        /// The header by which your service recognises a repeated request, such as `Idempotency-Key`. A request that has it is treated as idempotent, whatever its method, so set this only if the service honours the header.
        idempotency_key_header: Sp<Option<HeaderName>> = "off" for tenants;
        /// The time limit for each attempt. If `retry_on` includes `per_try_timeout`, `auto` divides the remaining time evenly among the remaining attempts.
        per_try_timeout: Sp<Option<WordOr<Auto, Duration>>> = "auto" in (1, u32::MAX) for tenants;
        /// How long to wait before each retry.
        backoff: Sp<Backoff> = "{}" for tenants;
        /// The longest `Retry-After` that the proxy waits for before retrying. After a 503, it tries another endpoint at once if there is one.
        retry_after_max: Sp<Duration> = "1s" for tenants;
        /// The largest request body that is kept so that it can be sent again in a retry.
        max_body_size: Sp<Size> = "64KiB";
    }
}

object! {
    /// Exponential backoff with full jitter. Before each retry, the proxy waits for `min` plus a random time.
    Backoff = "backoff" {
        /// A fixed wait before every retry, to which the random wait is added.
        min: Sp<Duration> = "0s" in (0, 3_600_000) for tenants;
        /// The upper bound of the random wait before the first retry, which doubles with each further retry. Unless you set this explicitly, the first retry is immediate.
        base: Sp<Duration> = "25ms" for tenants;
        /// The cap on the random wait. If you set `base`, the default is ten times that.
        max: Sp<Duration> = "250ms" for tenants;
    }
}

object! {
    /// A [circuit breaker](resilience.md#circuit-breakers) opens when a service keeps failing, and then rejects requests with 503. After a while it becomes half-open, and lets a few requests through as probes to see whether it can close. By default, it opens only if all requests fail.
    CircuitBreaker = "circuit_breaker" {
        /// `observe` only reports what the breaker would do, in metrics and events, and rejects nothing. That is the mode of the default breaker, unless the route has a `fallback` to divert requests to.
        mode: Sp<Mode> = "observe" as "enforce" for tenants;
        /// Whether there is one breaker for each route, cluster, endpoint, or pair of route and endpoint. The last two are called per-endpoint breakers. With a `leader`, reads and writes have separate breakers.
        scope: Sp<BreakerScope> = "route" for tenants;
        /// Opens the breaker when all requests, and at least ten, have failed for this long. It is off by default if you set `failure_rate` or `consecutive_failures`, and for per-endpoint breakers.
        outage: Sp<Option<Duration>> = "2s" in (1, u32::MAX) for tenants;
        /// Opens the breaker when this percentage of the requests in `window` has failed. The default becomes 50% if you set `min_requests` or `window`, and for a per-endpoint breaker with no explicit threshold.
        failure_rate: Sp<Option<Percent>> = "off" for tenants;
        /// Opens the breaker when this percentage of the requests in `window` is slow. It requires `slow_call_duration`.
        slow_call_rate: Sp<Option<Percent>> = "off" for tenants;
        /// A request that takes longer than this counts as slow for `slow_call_rate`.
        slow_call_duration: Sp<Option<Duration>> = "off" in (1, u32::MAX) for tenants;
        /// Opens the breaker after this many failures in a row. The default is 5 for a per-endpoint breaker with no explicit threshold.
        consecutive_failures: Sp<Option<u32>> = "off" in (1, 1_000_000) for tenants;
        /// The period over which `failure_rate` and `slow_call_rate` are measured.
        window: Sp<Duration> = "10s" in (1, u32::MAX) for tenants;
        /// The number of requests that `window` must contain before a rate can open the breaker.
        min_requests: Sp<u32> = "20" in (1, 1_000_000) for tenants;
        /// How long the breaker stays open before it lets a probe through. The default is 5 s for a per-endpoint breaker.
        open_duration: Sp<Duration> = "1s" in (1, u32::MAX) for tenants;
        /// If this is longer than `open_duration`, the open time doubles whenever the breaker reopens, up to this limit. The default is 60 s for a per-endpoint breaker without an explicit `open_duration`.
        max_open_duration: Sp<Duration> = "1s" as "as `open_duration`" in (1, u32::MAX) for tenants;
        /// The number of probes that decide whether the breaker closes. One failure reopens it, unless `failure_rate` tolerates more. The default is 3 if you set a threshold other than `outage`.
        half_open_requests: Sp<u32> = "1" in (1, 1_000) for tenants;
        /// The maximum number of concurrent probes. A probe stops counting once it has gone unanswered for a second, or for `open_duration` if you set this explicitly.
        half_open_max_in_flight: Sp<u32> = "1" in (1, 1_000) for tenants;
        /// The time over which traffic is gradually restored after the probes have succeeded. Per-endpoint breakers use the cluster's `slow_start` instead.
        ramp: Sp<Option<Duration>> = "off" for tenants;
    }
}

object! {
    /// A [rate limit](edge.md#rate-limits) keeps clients from sending more requests than the service can handle, or more than their fair share.
    RateLimit = "rate_limit" {
        /// The sustained request rate to allow, such as `100/s`.
        rate: Sp<RateText> = req for tenants;
        /// How many requests may arrive at once before `rate` applies.
        burst: Option<Sp<u32>> = none as "one second's worth" in (1, u32::MAX) for tenants;
        /// What requests are counted by, such as `client_ip` or `header:x-tenant`. Each value gets its own allowance. By default, all clients of the route share one.
        key: Sp<Many<HashKey>> = "[route]" as "route" for tenants;
        /// With `local`, each proxy counts on its own. With `fleet`, the proxies share one count, which requires `fleet.redis`.
        scope: Sp<RateScope> = "local";
        /// `observe` counts the excess requests in metrics, but still serves them.
        mode: Sp<Mode> = "enforce" for tenants;
        /// The HTTP status for requests that exceed the limit.
        status: Sp<u32> = "429" in (400, 599) for tenants;
        /// The maximum number of different `key` values that are tracked at a time.
        max_keys: Sp<u32> = "10000" in (1, 10_000_000);
    }
}

object! {
    /// [Hedging](resilience.md#hedging) reduces tail latency by also sending a slow request to another endpoint. The client gets the first successful response.
    Hedge = "hedge" {
        /// How long to wait for a response before sending the extra request, as a duration or as a percentile of recent response times.
        delay: Sp<WordOr<Quantile, Duration>> = "p95" for tenants;
        /// The maximum number of extra attempts for one request.
        max_extra: Sp<u32> = "1" in (1, 3) for tenants;
        /// The maximum percentage of requests that are hedged, which limits the extra load.
        budget: Sp<Percent> = "5%" for tenants;
        /// The methods that may be hedged. Such a request can be executed more than once.
        methods: Sp<Many<MethodSet>> = "[GET, HEAD]" for tenants;
    }
}

object! {
    /// A [fallback](resilience.md#fallbacks) answers requests that the route's own cluster cannot serve, from a backup cluster, with a fixed response such as an [error page](edge.md#error-pages), or with both in that order.
    Fallback = "fallback" {
        /// The [failures](resilience.md#fallbacks) that trigger the fallback. `proxy_error` covers the proxy's own 5xx errors, but no response from the service. Unless you set this explicitly, a write that a serving cluster fails or has no room for does not go to the backup `cluster`. You can also list statuses, such as `404` or `5xx`, to replace those responses with `direct_response` as an error page. If you list only statuses, `cluster` is used as by default.
        when: Sp<Many<StatusOr<FallbackWhen>>> = "[breaker_open, no_endpoint, no_leader, overflow, upstream_timeout, retry_exhausted]" as "breaker_open, no_endpoint, no_leader, overflow, upstream_timeout, retry_exhausted" for tenants;
        /// Which clients get the error page for a status in `when`. `browsers` means those whose `Accept` header names `text/html`.
        clients: Sp<PageClients> = "browsers";
        /// The backup cluster that receives the request, unless an operator holds the circuit breaker open. Set this, `direct_response` or both.
        cluster: Option<Sp<String>> = none;
        /// A fixed response to send in place of the error. With `cluster`, it is for requests that cannot go there or that fail there too.
        direct_response: Option<Sp<Arc<DirectResponse>>> = none for tenants;
    }
}

impl Fallback {
    /// True if `when` lists only the statuses of the error page, and so says nothing about the use of `cluster`.
    #[must_use]
    pub fn selects_only_page(&self) -> bool {
        self.direct_response.is_some()
            && self
                .when
                .iter()
                .all(|when| matches!(when.value, StatusOr::Status(_)))
    }
}

object! {
    /// Fault injection delays or fails requests on purpose, so that you can test how clients cope.
    Fault = "fault" {
        /// Delays requests before they are forwarded.
        delay: Option<Sp<FaultDelay>> = none for tenants;
        /// Answers requests with an error instead of forwarding them.
        abort: Option<Sp<FaultAbort>> = none for tenants;
        /// Injects faults only into requests that have this header.
        require_header: Option<Sp<HeaderName>> = none for tenants;
    }
}

object! {
    /// An injected delay, which does not count towards the route's `timeout`.
    FaultDelay = "fault.delay" {
        /// How long each affected request is delayed.
        duration: Sp<Duration> = req for tenants;
        /// The percentage of requests to delay.
        percent: Sp<Percent> = "100%" for tenants;
    }
}

object! {
    /// An injected error, which does not count against any endpoint or circuit breaker.
    FaultAbort = "fault.abort" {
        /// The HTTP status that the affected requests get.
        status: Sp<u32> = "503" in (200, 599) for tenants;
        /// The percentage of requests to fail.
        percent: Sp<Percent> = "100%" for tenants;
    }
}

object! {
    /// [Classifies requests as reads or writes](leadership.md#which-requests-write), because only reads may go to a replica. The first of these that applies decides: the client's header `x-bellwether-op: write`, `kind`, `grpc`, the body, and the HTTP method. A request that cannot be classified is a write. You can set at most one of `graphql`, `jsonrpc`, `json` and `sql_http`, which inspect up to 64 KiB of the body. As a shorthand, you can give just the value of `kind`.
    Operation = "operation", short kind {
        /// `read` or `write` applies to all of the route's requests. `auto` uses the other keys, and then the method: GET, HEAD, OPTIONS, TRACE and QUERY are reads, while other methods and WebSocket upgrades are writes.
        kind: Sp<OperationKind> = "auto" for tenants;
        /// Says which gRPC methods are reads. All others are writes.
        grpc: Option<Sp<OperationGrpc>> = none for tenants;
        /// Treats GraphQL queries as reads and mutations as writes. A mutation that is sent with GET is rejected with 405.
        graphql: Option<Sp<OperationGraphql>> = none for tenants;
        /// Says which JSON-RPC methods are reads. All others are writes.
        jsonrpc: Option<Sp<OperationJsonrpc>> = none for tenants;
        /// Classifies a POST by a field in its JSON body.
        json: Option<Sp<OperationJson>> = none for tenants;
        /// Classifies requests to rqlite's API. `/db/query` is a read and `/db/execute` is a write. `/db/request` is a read if it has a `level` parameter and only SELECT statements.
        sql_http: Option<Sp<SqlHttp>> = none for tenants;
        /// Lets clients declare a request to be a read with the header `x-bellwether-op: read`. Otherwise they can only declare writes.
        client_may_weaken: Sp<bool> = "false" for tenants;
    }
}

object! {
    /// Tells gRPC reads from writes, which the HTTP method cannot do because every call is a POST. As a shorthand, you can give just the value of `descriptor_set`.
    OperationGrpc = "operation.grpc", short descriptor_set {
        /// The methods that only read, as `package.Service/Method`. `package.Service/*` covers all of a service's methods that are not listed by name.
        read_methods: Sp<Many<GrpcMethod>> = "[]" for tenants;
        /// The methods that write but are safe to repeat. They are routed as writes, and retried only as far as `retry` allows.
        idempotent_methods: Sp<Many<GrpcMethod>> = "[]" for tenants;
        /// A file generated by `protoc --include_imports --descriptor_set_out`. Methods that are in neither list are classified by their `idempotency_level` option in this file.
        descriptor_set: Option<Sp<FilePath>> = none;
    }
}

object! {
    /// Treats GraphQL queries as reads and mutations as writes. Set it to `true` to use the defaults.
    OperationGraphql = "operation.graphql", short_true true {
        /// The IDs of persisted queries that only read, or prefixes such as `read_*`. All other persisted queries count as writes.
        persisted_reads: Sp<Many<String>> = "[]" for tenants;
    }
}

object! {
    /// Tells JSON-RPC reads from writes by the name of the method.
    OperationJsonrpc = "operation.jsonrpc" {
        /// The methods that only read, or prefixes such as `eth_get*`. A batch is a read only if all its calls are.
        read_methods: Sp<Many<String>> = req for tenants;
    }
}

object! {
    /// Tells reads from writes by a field in the request's JSON body.
    OperationJson = "operation.json" {
        /// A JSON pointer to the field, such as `/action`.
        path: Sp<JsonPointer> = req for tenants;
        /// The values of the field that mark a read. Any other value marks a write.
        equals: Sp<Many<AnyValue>> = req for tenants;
    }
}

object! {
    /// Replicas can lag behind their leader, so a route's consistency level defines how fresh the data of a read must be. The guide [compares the levels](primary-replica.md#choose-a-consistency-level). As a shorthand, you can give just the value of `policy`.
    Consistency = "consistency", short policy {
        /// The consistency level. `eventual` accepts any lag, and `bounded_staleness` up to `max_staleness`. `monotonic` never shows a client older data than it has seen, and `read_your_writes` also shows it its own writes. `leader` reads from the leader. `strong` is linearizable, and is a configuration error if the service cannot provide that. If you name no level, `max_staleness` selects `bounded_staleness`, and `read_from` or `mode: ap` selects `eventual`.
        policy: Sp<ConsistencyPolicy> = "leader" as "leader, unless another setting asks for replicas" for tenants;
        /// What matters more when the level cannot be met. With `cp` (consistency), the read waits or fails. With `ap` (availability), it gets the data that is available, marked with `x-bellwether-consistency: degraded`.
        mode: Sp<CapPreference> = "cp" for tenants;
        /// Which of the endpoints that meet the level serve reads. `replica_preferred` and `leader_preferred` use the other role only if necessary, `replica` selects only replicas, and `any` treats all alike.
        read_from: Sp<ReadFrom> = "replica_preferred" for tenants;
        /// How far a replica may lag, as a duration, a size, or a difference in replication position. `bounded_staleness` requires it.
        max_staleness: Option<Sp<MaxStaleness>> = none for tenants;
        /// The request attribute that identifies a client's session, such as `header:authorization`. It is required if `token.store` is `memory` or `fleet`.
        session: Option<Sp<Many<HashKey>>> = none for tenants;
        /// Settings for the session token, which records what a client has written and read for `read_your_writes` and `monotonic`.
        token: Sp<Token> = "{}" as "cookie" for tenants;
        /// How long a client reads from the leader after a write, if the service reports no replication positions. Choose more than your replication lag. Later reads are marked `best-effort`.
        pin_to_leader: Sp<Duration> = "2s" for tenants;
        /// How long a read may wait for a replica to catch up.
        wait_for_replica: Sp<Option<Duration>> = "300ms" for tenants;
        /// What happens if no replica is fresh enough. `leader` sends the read to the leader, `reject` fails it, and `serve` returns stale data with a header that says so.
        on_stale: Sp<OnStale> = "leader" for tenants;
        /// What happens if a failover has lost data that the client has already seen. `reset` continues with the remaining data and says so in a header, and `reject` responds once with 409 `position_lost`.
        on_lost: Sp<OnLost> = "reset" for tenants;
    }
}

object! {
    /// [Delays the response to a write](leadership.md#waiting-for-replicas) until replicas have it too, so that it can survive a failover. The cluster must report replication positions, or use `replicate`. As a shorthand, you can give just the value of `copies`.
    Ack = "ack", short copies {
        /// How many replicas, besides the leader, must have the write. `majority` means a majority of all members, including the leader. With `replicate`, this counts endpoints.
        copies: Sp<WordOr<AckCopies, u32>> = "majority" in (1, 64) for tenants;
        /// How long to wait for the replicas to confirm the write.
        within: Sp<Duration> = "500ms" in (1, u32::MAX) for tenants;
        /// What the client gets if the replicas are too slow. `fail` responds with 504, and `accept` passes the response on, with any 2xx changed to 202. Both add `x-bellwether-outcome: executed-unreplicated`.
        on_timeout: Sp<OnAckTimeout> = "fail" for tenants;
    }
}

object! {
    /// A [session token](leadership.md#sessions) records the replication position that a client has reached, so that its reads go only to replicas that have caught up. It is signed, and is valid at every proxy with the same `runtime.session_keys`.
    Token = "consistency.token" {
        /// The response header in which the service reports its replication position. Without this or `response_json`, the proxy queries the leader for it after each write.
        response_header: Option<Sp<HeaderName>> = none for tenants;
        /// The field of the JSON response body in which the service reports its replication position.
        response_json: Option<Sp<Pointer>> = none for tenants;
        /// A request header in which the proxy tells the service the position that the client must see.
        request_header: Option<Sp<HeaderName>> = none for tenants;
        /// Where the token is kept. The client keeps it with `cookie`, or with `header` in `x-bellwether-session`. `memory` keeps it in this proxy, and `fleet` in the Redis that the proxies share.
        store: Sp<TokenStore> = "cookie" for tenants;
    }
}
