//! Settings of routes that can be bundled in `policies` and preset in `defaults`, as written.

use std::sync::Arc;
use std::time::Duration;

pub use bellwether_core::Mode;
use bellwether_core::group::CapPreference;
pub use bellwether_core::group::CapPreference as CpOrAp;
pub use bellwether_core::group::consistency::OnStale;
pub use bellwether_core::shed::Priority;
use bellwether_core::turn;
use bellwether_route::HashKey;
use http::HeaderName;

use super::edge::{AllowEntry, AllowList, Compression, Cors, StatusOr};
use super::later::{Carrier, Slot};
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
    }
    /// All words of `fallback.when`.
    later FallbackWord { ConnectFailed = "connect_failed" as RetryExhausted, ProxyError = "proxy_error" as RetryExhausted }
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
    /// Endpoints that serve reads.
    ReadFrom: "choice", "choices" {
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
    /// Settings of routes.
    Policy = "policy" {
        /// time for the service: to read the next byte of an upload, and from the last byte to its response, including retries. auto = 60s, off for gRPC. Unless written, it is off for `leader: consul`
        timeout: Sp<Option<WordOr<Auto, Duration>>> = "auto" in (1, u32::MAX);
        /// time without a byte in either direction after the response has begun. auto = 5m, 1h for streams, gRPC and upgrades
        idle_timeout: Sp<Option<WordOr<Auto, Duration>>> = "auto" in (1, u32::MAX);
        /// time for the whole request and response
        max_duration: Sp<Option<Duration>> = "off" in (1, u32::MAX);
        /// retries on other endpoints; a bare number is `num_retries`
        retry: Sp<Option<Arc<Retry>>> = "1";
        /// refuses requests at once while the service is down
        circuit_breaker: Sp<Option<Arc<CircuitBreaker>>> = "{}" as "on";
        /// clients that may use the route: addresses, users, a login service or tokens; one entry of a list is enough
        allow: Sp<AllowList<AllowEntry>> = "off";
        /// lets pages of other origins call the route; a bare value is the origin
        cors: Sp<Option<Arc<Cors>>> = "off";
        /// compresses responses with gzip or zstd
        compression: Sp<Option<Arc<Compression>>> = "off";
        /// buffers requests and responses, for services that a slow client would block
        buffer: Sp<Option<Arc<super::content::Buffer>>> = "off";
        /// false leaves the route's requests out of the access log
        access_log: Sp<bool> = "true";
        /// changes to request headers, together with inherited ones
        request_headers: Option<Sp<Option<Arc<HeaderEdits>>>> = none;
        /// changes to response headers, together with inherited ones
        response_headers: Option<Sp<Option<Arc<HeaderEdits>>>> = none;
        /// translates gRPC-Web calls of browsers to gRPC
        grpc_web: Sp<bool> = "false";
        /// larger request bodies get 413
        max_body_size: Option<Sp<Option<Size>>> = none as "that of the listener";
        /// requests per time
        rate_limit: Sp<Option<Many<RateLimit>>> = "off";
        /// sends a slow request to another endpoint too
        hedge: Sp<Option<Arc<Hedge>>> = "off";
        /// serves requests when the cluster cannot
        fallback: Sp<Option<Arc<Fallback>>> = "off";
        /// injects delays and errors
        fault: Sp<Option<Arc<Fault>>> = "off";
        /// classifies requests as reads or writes; unknown requests write
        operation: Sp<Arc<Operation>> = "auto";
        /// guarantee for reads, if the cluster has a `leader`; registers are `strong` unless it is written
        consistency: Sp<Arc<Consistency>> = "eventual";
        /// delays the response to a write until this many replicas have the write too; off = passed on as soon as the leader responds, or a majority with `replicate`
        ack: Sp<Option<Ack>> = "off";
        /// lower priorities are refused first in an overload
        priority: Sp<Priority> = "normal";
        /// concurrent requests of the route
        max_in_flight: Sp<Option<u32>> = "off" in (1, u32::MAX);
        /// responses that count as failures for circuit breakers and ejection
        failure_when: Sp<Arc<FailureWhen>> = "{}";
    }
    later LaterPolicy in failure_when {}
}

impl Policy {
    /// Header edits of both directions.
    pub fn header_edits(&self) -> impl Iterator<Item = &HeaderEdits> {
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
    /// Responses that count as failures.
    FailureWhen = "failure_when" {
        /// responses with these statuses
        status: Sp<Many<StatusRange>> = "[500, 502-504]";
        /// read from trailers
        grpc_status: Sp<Many<GrpcStatus>> = "[unknown, deadline_exceeded, internal, unavailable, data_loss]";
        /// counts as slow, not failed
        slower_than: Sp<Option<Duration>> = "off" in (1, u32::MAX);
    }
}

/// A policy has no list of its own that is always there.
impl Carrier for FailureWhen {
    fn slot(&self) -> Option<&Slot> {
        self.status.slot()
    }

    fn set_slot(&mut self, slot: Slot) {
        self.status.set_slot(slot);
    }
}

object! {
    /// Retries on other endpoints. A bare number is `num_retries`.
    Retry = "retry", short num_retries {
        /// attempts after the first; failed connections are not counted
        num_retries: Sp<u32> = "1" in (0, 10);
        /// also: per_try_timeout, 5xx, a status, `grpc:unavailable`, not_leader. 5xx, gateway_error and reset include failed connections, resets and a written `per_try_timeout`. Unless it is written, any failure is retried if its endpoint has failed lately and another has not
        retry_on: Sp<Many<RetryCause>> = "[connect_failure, refused_stream, reset, gateway_error]";
        /// `idempotent`, `all`, or a list; requests that no endpoint has seen are always retried. With a leader the default is stricter, because a repeated PUT can undo that of another client
        methods: Sp<Many<MethodSet>> = "[idempotent]" as "idempotent; reads only if the cluster has a `leader`";
        /// a request with this header counts as idempotent
        idempotency_key_header: Sp<HeaderName> = "idempotency-key" as "Idempotency-Key";
        /// time for one attempt. auto = the remaining time divided by the remaining attempts, if `retry_on` has per_try_timeout
        per_try_timeout: Sp<Option<WordOr<Auto, Duration>>> = "auto" in (1, u32::MAX);
        /// full jitter
        backoff: Sp<Backoff> = "{}";
        /// longest `Retry-After` that the proxy waits for; after a 503 another endpoint is asked at once
        retry_after_max: Sp<Duration> = "1s";
        /// larger bodies are not kept for a retry
        max_body_size: Sp<Size> = "64KiB";
    }
}

object! {
    /// Wait before a retry.
    Backoff = "backoff" {
        /// the least wait before every retry; the random wait is added to it
        min: Sp<Duration> = "0s" in (0, 3_600_000);
        /// the longest random wait before the first retry, doubled for each further one. Unless it is written, the first retry is immediate
        base: Sp<Duration> = "25ms";
        /// the longest random wait; ten times a written `base`
        max: Sp<Duration> = "250ms";
    }
}

object! {
    /// Refuses requests while the service is down. By default it opens only if all requests fail.
    CircuitBreaker = "circuit_breaker" {
        /// observe = metrics and events only
        mode: Sp<Mode> = "enforce";
        /// with a `leader`, reads and writes have separate breakers
        scope: Sp<BreakerScope> = "route";
        /// opens if all requests, at least ten, have failed for this long; off by default beside `failure_rate` or `consecutive_failures`, and with an endpoint scope
        outage: Sp<Option<Duration>> = "2s" in (1, u32::MAX);
        /// opens at this share of failures; 50% if `min_requests` or `window` is set, and with an endpoint scope without a rule
        failure_rate: Sp<Option<Percent>> = "off";
        /// opens at this share of slow requests; needs `slow_call_duration`
        slow_call_rate: Sp<Option<Percent>> = "off";
        /// requests that take longer are slow
        slow_call_duration: Sp<Option<Duration>> = "off" in (1, u32::MAX);
        /// opens after this many failures in a row; 5 by default with an endpoint scope without a rule
        consecutive_failures: Sp<Option<u32>> = "off" in (1, 1_000_000);
        /// period over which rates are calculated
        window: Sp<Duration> = "10s" in (1, u32::MAX);
        /// rates are not calculated from fewer requests
        min_requests: Sp<u32> = "20" in (1, 1_000_000);
        /// time until a request tests the service; 5s with an endpoint scope. Unless it is set, the default breaker tests a short outage every 150 ms
        open_duration: Sp<Duration> = "1s" in (1, u32::MAX);
        /// if longer than `open_duration`, each further opening lasts twice as long, up to this; 60s with an endpoint scope without `open_duration`
        max_open_duration: Sp<Duration> = "1s" as "as `open_duration`" in (1, u32::MAX);
        /// probes before it closes, of which `failure_rate` says how many may fail; 3 if other rules than `outage` are set
        half_open_requests: Sp<u32> = "1" in (1, 1_000);
        /// concurrent probes, not counting those without a response for `open_duration`
        half_open_max_in_flight: Sp<u32> = "1" in (1, 1_000);
        /// time in which the traffic returns; endpoints use the cluster's `slow_start` instead
        ramp: Sp<Option<Duration>> = "off";
    }
}

object! {
    /// Limits requests per time.
    RateLimit = "rate_limit" {
        /// requests per time
        rate: Sp<RateText> = req;
        /// requests that are allowed at once
        burst: Option<Sp<u32>> = none as "one second's worth" in (1, u32::MAX);
        /// requests with the same key share the limit
        key: Sp<Many<HashKey>> = "[route]" as "route";
        /// fleet needs `fleet:`
        scope: Sp<RateScope> = "local";
        /// observe = metrics only
        mode: Sp<Mode> = "enforce";
        /// status of the refusal
        status: Sp<u32> = "429" in (400, 599);
        /// keys that are remembered
        max_keys: Sp<u32> = "10000" in (1, 10_000_000);
    }
}

object! {
    /// Sends slow requests to another endpoint too.
    Hedge = "hedge" {
        /// time after which the hedge is sent
        delay: Sp<WordOr<Quantile, Duration>> = "p95";
        /// hedges per request
        max_extra: Sp<u32> = "1" in (1, 3);
        /// share of requests that may be copied
        budget: Sp<Percent> = "5%";
        /// methods of requests that may be copied
        methods: Sp<Many<MethodSet>> = "[GET, HEAD]";
    }
}

object! {
    /// Serves requests when the cluster cannot.
    Fallback = "fallback" {
        /// reason words, of which `proxy_error` is for all errors of the proxy and no response of the service; or statuses (`404`, `5xx`) at which browsers get `direct_response` as an error page
        when: Sp<Many<StatusOr<FallbackWhen>>> = "[breaker_open, no_endpoint, no_leader, overflow, upstream_timeout, retry_exhausted]" as "the words up to `retry_exhausted`";
        /// clients that get the error page; browsers = those that accept `text/html`
        clients: Sp<PageClients> = "browsers";
        /// one of cluster, direct_response
        cluster: Option<Sp<String>> = none;
        /// responds without a service
        direct_response: Option<Sp<Arc<DirectResponse>>> = none;
    }
}

object! {
    /// Injects delays and errors.
    Fault = "fault" {
        /// delays requests
        delay: Option<Sp<FaultDelay>> = none;
        /// fails requests
        abort: Option<Sp<FaultAbort>> = none;
        /// only requests carrying this header
        require_header: Option<Sp<HeaderName>> = none;
    }
}

object! {
    /// Makes requests slow.
    FaultDelay = "fault.delay" {
        /// length of the delay
        duration: Sp<Duration> = req;
        /// share of the requests
        percent: Sp<Percent> = "100%";
    }
}

object! {
    /// Makes requests fail.
    FaultAbort = "fault.abort" {
        /// status of the response
        status: Sp<u32> = "503" in (200, 599);
        /// share of the requests
        percent: Sp<Percent> = "100%";
    }
}

object! {
    /// Classifies requests as reads or writes. A bare word is the kind. The first of these that applies decides: `x-bellwether-op: write` from the client, `kind`, `grpc`, the body, the method. Unknown requests write.
    Operation = "operation", short kind {
        /// `auto`: by `grpc`, the body or the method; GET, HEAD, OPTIONS, TRACE and QUERY read, all others and upgrades (WebSocket) write
        kind: Sp<OperationKind> = "auto";
        /// gRPC methods that read; unknown methods write
        grpc: Option<Sp<OperationGrpc>> = none;
        /// GraphQL: a query reads, a mutation writes (and is refused with 405 if it comes with GET); at most one of graphql, jsonrpc, json, sql_http, which look at 64KiB of content
        graphql: Option<Sp<OperationGraphql>> = none;
        /// JSON-RPC: the methods that read
        jsonrpc: Option<Sp<OperationJsonrpc>> = none;
        /// a field in the JSON body of a POST decides
        json: Option<Sp<OperationJson>> = none;
        /// rqlite: `/db/query` reads, `/db/execute` writes, `/db/request` reads if it has a `level` and only SELECT
        sql_http: Option<Sp<SqlHttp>> = none;
        /// accepts `x-bellwether-op: read` from clients too
        client_may_weaken: Sp<bool> = "false";
    }
}

object! {
    /// Classification of gRPC methods. A bare value is the descriptor set.
    OperationGrpc = "operation.grpc", short descriptor_set {
        /// methods that only read: `package.Service/Method`, or `package.Service/*` for all that no list contains
        read_methods: Sp<Many<GrpcMethod>> = "[]";
        /// methods that write, but can be repeated: retried if the request has an idempotency key
        idempotent_methods: Sp<Many<GrpcMethod>> = "[]";
        /// file of `protoc --include_imports --descriptor_set_out`, whose `idempotency_level` applies to methods that no list contains
        descriptor_set: Option<Sp<FilePath>> = none;
    }
}

object! {
    /// Classification of GraphQL requests. `true` is enough.
    OperationGraphql = "operation.graphql", short_true true {
        /// IDs of persisted documents that only read, or prefixes (`read_*`); all others write
        persisted_reads: Sp<Many<String>> = "[]";
    }
}

object! {
    /// Classification of JSON-RPC requests.
    OperationJsonrpc = "operation.jsonrpc" {
        /// methods that only read, or prefixes (`eth_get*`); a batch reads if all its calls do
        read_methods: Sp<Many<String>> = req;
    }
}

object! {
    /// Classification by a field of a JSON body.
    OperationJson = "operation.json" {
        /// pointer to the field
        path: Sp<JsonPointer> = req;
        /// values that mean a read; all others write
        equals: Sp<Many<AnyValue>> = req;
    }
}

object! {
    /// Consistency level of reads. A bare word is the policy.
    Consistency = "consistency", short policy {
        /// `leader` = data of the current leader; `strong` = linearizable, refused by `check` where that is not possible
        policy: Sp<ConsistencyPolicy> = "eventual" as "eventual; `leader` for routes to consul, vault, rqlite, webdis and orchestrator";
        /// ap = respond even if the guarantee cannot be kept, with `x-bellwether-consistency: degraded`
        mode: Sp<CapPreference> = "cp";
        /// among endpoints that satisfy the policy
        read_from: Sp<ReadFrom> = "replica_preferred";
        /// required by `bounded_staleness`: a time, a size, or a number of positions
        max_staleness: Option<Sp<MaxStaleness>> = none;
        /// key under which the proxy keeps the token; required by `store: memory` and `fleet`
        session: Option<Sp<Many<HashKey>>> = none;
        /// signed, carried by the client, valid at every proxy with the same `runtime.session_keys`
        token: Sp<Token> = "{}" as "cookie";
        /// if the service reports no positions: how long a session reads from the leader after a write; later reads are labelled best-effort
        pin_to_leader: Sp<Duration> = "2s";
        /// longest wait of a read for a replica to catch up
        wait_for_replica: Sp<Option<Duration>> = "300ms";
        /// action if no replica is fresh enough
        on_stale: Sp<OnStale> = "leader";
        /// if a failover has lost data that the client has seen: reset = continue with what is left, labelled; reject = respond once with 409 `position_lost`
        on_lost: Sp<OnLost> = "reset";
    }
}

object! {
    /// Holds back the response to a write until replicas have the write. Needs positions, or `replicate`. A bare value is `copies`.
    Ack = "ack", short copies {
        /// replicas besides the leader, or endpoints with `replicate`: a number, `majority` (of all, with the leader), `all`
        copies: Sp<WordOr<AckCopies, u32>> = "majority" in (1, 64);
        /// longest wait for the replicas
        within: Sp<Duration> = "500ms" in (1, u32::MAX);
        /// fail = 504, accept = the response, with 202 for a 2xx; both with `x-bellwether-outcome: executed-unreplicated`
        on_timeout: Sp<OnAckTimeout> = "fail";
    }
}

object! {
    /// The session token.
    Token = "consistency.token" {
        /// response header of the leader with the position after the write; without it `response_json` is used, or the leader is asked after each write
        response_header: Option<Sp<HeaderName>> = none;
        /// field in the response body with the position
        response_json: Option<Sp<Pointer>> = none;
        /// request header that tells the service what the client has seen
        request_header: Option<Sp<HeaderName>> = none;
        /// the token is kept by the client (cookie, or header `x-bellwether-session`), by this proxy, or by the fleet
        store: Sp<TokenStore> = "cookie";
    }
}
