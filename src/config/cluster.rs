//! Clusters and their endpoints, as written.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::balance::BalancePolicy;
use bellwether_core::phi::SignsOfLife;
use bellwether_core::{Mode, panic};
use bellwether_route::HashKey;
use http::Method;

use super::edge::Sticky;
use super::leader::{Leader, Preset};
use super::replicate::Replicate;
use super::table::{List, Many, Map, Sp, object, words};
use super::tls::ClusterTls;
use super::units::{
    Auto, ConfigAddress, FilePath, NameServer, Percent, RegexText, Secret, StatusRange, Url, UrlPath, WordOr,
};

words! {
    for BalancePolicy: "load-balancing policy", "policies" {
        PeakEwma = "peak_ewma", LeastLoaded = "least_loaded", LeastRequest = "least_request", RoundRobin = "round_robin",
        Random = "random", RingHash = "ring_hash", Maglev = "maglev",
    }
}
words! {
    /// Protocol of connections to endpoints.
    UpstreamProtocol: "protocol", "protocols" { Auto = "auto", Http1 = "http1", Http2 = "http2" }
}
words! {
    /// Version of the PROXY header that is sent to endpoints.
    ProxyProtocolOut: "PROXY protocol version", "versions" { Off = "off", V1 = "v1", V2 = "v2" }
}
words! {
    /// Fixed role of an endpoint in a group.
    Role: "role", "roles" { Leader = "leader", Replica = "replica", Witness = "witness" }
}
words! {
    /// Role that is preferred between endpoints that are otherwise equal.
    Prefer: "preference", "preferences" { None = "none", Leader = "leader", Replica = "replica" }
}
words! {
    /// DNS record type.
    DnsRecord: "record type", "types" { A = "a", Srv = "srv" }
}
words! {
    /// Refresh interval that is no fixed time.
    Ttl: "value", "values" { Ttl = "ttl", Auto = "auto" }
}
words! {
    /// Worst state of its checks with which an instance in Consul is used.
    ConsulHealth: "state", "states" { Passing = "passing", Warning = "warning", Any = "any" }
}
words! {
    for SignsOfLife: "source", "sources" { Any = "any", Probe = "probe", Push = "push", Traffic = "traffic" }
}
words! {
    for panic::To: "choice", "choices" { All = "all", Reject = "reject" }
}

object! {
    /// A cluster is a group of backend servers, called endpoints, that provide the same service. Other proxies call it an upstream or a backend.
    Cluster = "cluster" {
        /// A fixed list of the cluster's servers. Set either this or `discovery`.
        endpoints: Option<Sp<List<Endpoint>>> = none;
        /// Finds the endpoints dynamically, through DNS, a file, an HTTP API, Kubernetes or Consul.
        discovery: Option<Sp<Arc<Discovery>>> = none;
        /// In a `mesh`, makes this the cluster for a Kubernetes Service, in place of the one that the sidecar would create automatically.
        service: Option<Sp<Arc<super::mesh::ClusterService>>> = none;
        /// The DNS servers that resolve the endpoints' names and `leader.dns`, such as `10.0.0.2` or `127.0.0.1:8600`.
        resolvers: Option<Sp<Many<NameServer>>> = none as "those of the system";
        /// Whether a starting proxy waits for this cluster's endpoints to be discovered before it reports itself as ready.
        delays_readiness: Sp<bool> = "true";
        /// How an endpoint is chosen for each request.
        load_balancing: Sp<LoadBalancing> = "peak_ewma" for tenants;
        /// [Drains](zones.md#drain-a-zone) these zones: their endpoints get new requests only if no other can serve them.
        drain_zones: Option<Sp<Many<String>>> = none for tenants;
        /// Turns on sticky sessions, which use a cookie to keep sending each client to the same endpoint.
        sticky: Sp<Option<Arc<Sticky>>> = "off" for tenants;
        /// The HTTP version for connections to endpoints. `auto` negotiates it by ALPN with `tls`, and otherwise uses HTTP/1.1, except that gRPC calls use HTTP/2 if the endpoint supports it.
        protocol: Sp<UpstreamProtocol> = "auto" for tenants;
        /// Encrypts connections to endpoints. `true` verifies each endpoint's host name against the system's root certificates.
        tls: Sp<Option<Arc<ClusterTls>>> = "off";
        /// Uses the mesh's mutual TLS to call endpoints that have the label `sidecar: NAMESPACE/ACCOUNT` through their sidecars. It requires `identity`.
        sidecars: Option<Sp<bool>> = none as "false";
        /// Sends the client's address to endpoints in a PROXY protocol header. The proxy's own connections, such as health checks, send LOCAL (UNKNOWN in v1).
        proxy_protocol: Sp<ProxyProtocolOut> = "off" for tenants;
        /// Probes each endpoint regularly, and removes those that fail from rotation. A string is the HTTP path to request.
        health_check: Sp<Option<Arc<HealthCheck>>> = "off" for tenants;
        /// Removes an endpoint from rotation when it stops showing signs of life.
        heartbeat: Option<Sp<Option<Arc<Heartbeat>>>> = none as "off; on with `leader`, unless that logs in at the endpoints";
        /// Watches the results of real requests, and temporarily ejects endpoints that do worse than the others.
        outlier_detection: Sp<Option<Arc<OutlierDetection>>> = "{}" as "on" for tenants;
        /// Whether unhealthy endpoints are used as a last resort when too few healthy ones are left. Unless you set this explicitly, a [healthy fallback cluster](resilience.md#a-healthy-fallback-comes-before-panic-mode) comes first, and an endpoint that looks like a database standby gets no writes.
        panic: Sp<Option<Panic>> = "{}" as "on, 0%" for tenants;
        /// The time over which a new or recovered endpoint ramps up to its full share of the traffic, starting at a tenth. Set it for a service that needs to warm up.
        slow_start: Sp<Option<Duration>> = "off" for tenants;
        /// The time limit for connecting to an endpoint, including the TLS handshake. `auto` allows 1 s, or up to 30 s while a busy endpoint is still accepting other connections, plus 5 s for TLS.
        connect_timeout: Sp<WordOr<Auto, Duration>> = "auto" in (1, u32::MAX) for tenants;
        /// How connections to endpoints are limited, reused and kept alive.
        connection_pool: Sp<Arc<ConnectionPool>> = "{}" for tenants;
        /// Fixed limits on concurrent requests, and the queue for requests that exceed them.
        limits: Sp<Arc<ClusterLimits>> = "{}" for tenants;
        /// Adjusts a limit on concurrent requests automatically, based on response times.
        adaptive_concurrency: Sp<Option<AdaptiveConcurrency>> = "off" for tenants;
        /// Limits retries to a share of the traffic, so that they cannot overload a failing cluster.
        retry_budget: Sp<Option<Arc<RetryBudget>>> = "{}" as "on" for tenants;
        /// How the proxy finds the leader (primary), so that it can send writes there and reads to replicas. A single word names a preset, such as `etcd`.
        leader: Sp<Option<Arc<Leader>>> = "off" for tenants;
        /// Copies every write to all endpoints, for services without replication of their own. With `true`, undelivered writes are kept only in memory.
        replicate: Sp<Option<Arc<Replicate>>> = "off";
        /// When all clients of an operation give up waiting for the service, queues requests in the proxy and sheds those that the service cannot answer in time. HTTP writes are included only if you set this to `true` explicitly.
        overload_protection: Option<Sp<bool>> = none as "true, unless the cluster has a `max_in_flight`, a `max_in_flight_per_endpoint` or an enforced `adaptive_concurrency`" for tenants;
        /// The request attribute that names the caller, such as `header:x-tenant`, so that [queues](overload.md#share-the-service-between-callers) can give each caller a fair share. Of a list, the first attribute that the request has counts. Without one, the caller is the client's mesh identity or address.
        tenant: Option<Sp<Many<HashKey>>> = none for tenants;
    }
}

impl Cluster {
    /// Preset of `leader`.
    #[must_use]
    pub fn preset(&self) -> Option<Preset> {
        self.leader.value.as_ref()?.preset.as_deref().copied()
    }

    /// True if a listed endpoint is given a share.
    pub(crate) fn has_written_weights(&self) -> bool {
        let mut endpoints = self.endpoints.iter().flat_map(|list| list.iter());
        endpoints.any(|endpoint| endpoint.weight.is_written() && endpoint.weight.value > 0)
    }

    /// True if listed endpoints of one priority have different shares.
    pub(crate) fn has_different_weights(&self) -> bool {
        let mut by_priority = std::collections::BTreeMap::new();
        let endpoints = self.endpoints.iter().flat_map(|list| list.iter());
        endpoints
            .filter(|endpoint| endpoint.weight.value > 0 && endpoint.role.as_deref() != Some(&Role::Witness))
            .any(|endpoint| {
                *by_priority
                    .entry(endpoint.priority.value)
                    .or_insert(endpoint.weight.value)
                    != endpoint.weight.value
            })
    }

    /// True if the endpoints are databases that `leader` logs in to, which is their health check too.
    #[must_use]
    pub fn logs_in_at_endpoints(&self) -> bool {
        let mut endpoints = self.endpoints.iter().flat_map(|list| list.iter());
        self.preset().is_some_and(Preset::is_native)
            && self
                .leader
                .value
                .iter()
                .all(|leader| leader.database_port.is_none())
            && endpoints.all(|endpoint| endpoint.database.is_none())
    }
}

object! {
    /// An endpoint is one backend server in a cluster. As a shorthand, you can give just the value of `address`.
    Endpoint = "endpoint", short address {
        /// The server's address, as `host:port` or `unix:PATH`.
        address: Sp<ConfigAddress> = req;
        /// The endpoint's share of the traffic, relative to the other endpoints. 0 drains it.
        weight: Sp<u32> = "1" in (0, 1_000_000);
        /// The availability zone in which the endpoint runs, for `load_balancing.zone_aware`.
        zone: Option<Sp<String>> = none;
        /// Endpoints with a higher number are backup servers, which are used only when those with lower numbers fail.
        priority: Sp<u32> = "0" in (0, 127);
        /// A fixed replication role, as `leader.static` requires. A `witness` gets no traffic.
        role: Option<Sp<Role>> = none;
        /// The port on which this endpoint is health-checked.
        health_check_port: Option<Sp<u32>> = none as "`health_check.port`" in (1, 65_535);
        /// The address of the database that this application instance uses. `leader` then probes that database to find the endpoint's role.
        database: Option<Sp<ConfigAddress>> = none;
        /// Arbitrary key-value labels. A leader registry such as etcd can identify the endpoint by its `name` label.
        labels: Option<Sp<Map<String>>> = none;
    }
}

object! {
    /// [Service discovery](operations.md#where-endpoints-come-from) keeps a cluster's endpoints up to date. Set exactly one source. If the source fails, the last known endpoints stay in use.
    Discovery = "discovery" {
        /// Resolves a DNS name regularly.
        dns: Option<Sp<DiscoveryDns>> = none as "exactly one key";
        /// Reads the endpoints from a file.
        file: Option<Sp<DiscoveryFile>> = none;
        /// Polls a URL that lists the endpoints.
        http: Option<Sp<DiscoveryHttp>> = none;
        /// Watches the endpoints of a Kubernetes Service.
        kubernetes: Option<Sp<DiscoveryKubernetes>> = none;
        /// Watches a service in Consul's catalogue. A string is the name of the service.
        consul: Option<Sp<DiscoveryConsul>> = none;
    }
}

object! {
    /// Uses each address to which a DNS name resolves as an endpoint.
    DiscoveryDns = "discovery.dns" {
        /// The name and port, such as `app.default.svc:8080`. Leave out the port for SRV records. `/etc/hosts` and `/etc/resolv.conf` apply as usual.
        name: Sp<String> = req;
        /// The type of DNS record to look up. `a` covers both A and AAAA.
        record: Sp<DnsRecord> = "a";
        /// The time between lookups. `auto` is 3 s, or the TTL if that is shorter. `ttl` follows the TTL, within a range of 1 s to 5 minutes.
        refresh: Sp<WordOr<Ttl, Duration>> = "auto" in (1, u32::MAX);
        /// How long the last endpoints are kept once the name no longer exists. If lookups merely fail, they are kept indefinitely.
        hold: Sp<Duration> = "30s";
    }
}

object! {
    /// Reads a cluster's endpoints from a file, and applies changes to it automatically.
    DiscoveryFile = "discovery.file" {
        /// A YAML or JSON file with a list in the same format as `endpoints`. Invalid entries are logged and skipped.
        path: Sp<FilePath> = req;
    }
}

object! {
    /// Polls an HTTP API, such as an inventory service, for a cluster's endpoints.
    DiscoveryHttp = "discovery.http" {
        /// An HTTP or HTTPS URL that returns a JSON list in the same format as `endpoints`. `ETag` is supported, and invalid entries are logged and skipped.
        url: Sp<Url> = req;
        /// How often the URL is polled.
        interval: Sp<Duration> = "10s" in (1, u32::MAX);
        /// Headers to send with every poll, such as an access token.
        headers: Option<Sp<Map<Secret>>> = none;
        /// TLS settings for an HTTPS `url`.
        tls: Sp<ClusterTls> = "true" as "system roots";
    }
}

object! {
    /// Uses the instances of a service in Consul's catalogue as endpoints. As a shorthand, you can give just the value of `service`.
    DiscoveryConsul = "discovery.consul", short service {
        /// The name of the service in Consul.
        service: Sp<String> = req;
        /// The URL of a Consul agent's HTTP API.
        server: Sp<Url> = "http://127.0.0.1:8500";
        /// Uses only the instances that have all of these tags.
        tags: Option<Sp<Many<String>>> = none;
        /// The Consul datacenter in which to look up the service.
        datacenter: Option<Sp<String>> = none as "the agent's";
        /// The worst Consul health status at which an instance is still used. Instances in maintenance mode are never used.
        health: Sp<ConsulHealth> = "passing";
        /// A Consul ACL token with `service:read` and `node:read`.
        token: Option<Sp<Secret>> = none as "the agent's default token";
        /// A file that contains the ACL token. It is read again for each query.
        token_file: Option<Sp<FilePath>> = none;
        /// TLS settings for an HTTPS `server`.
        tls: Sp<ClusterTls> = "true" as "system roots";
        /// How long the last endpoints are kept after the service has disappeared from the catalogue.
        hold: Sp<Duration> = "30s" in (0, u32::MAX);
        /// How long a blocking query runs before it is renewed, which also detects a dead connection.
        watch_timeout: Sp<Duration> = "30s" in (1_000, 600_000);
    }
}

object! {
    /// Uses the pods of a Kubernetes Service as endpoints.
    DiscoveryKubernetes = "discovery.kubernetes" {
        /// The name of the Service whose EndpointSlices are watched.
        service: Sp<String> = req;
        /// The namespace of the Service.
        namespace: Option<Sp<String>> = none as "the proxy's own";
        /// The name of the Service's port. Unless the cluster has a `service` block, you can also give the pod's port number (`targetPort`).
        port: Option<Sp<String>> = none as "the only one";
        /// The URL of the Kubernetes API server.
        server: Option<Sp<Url>> = none as "that of the proxy's own cluster";
        /// A file with the bearer token for the API server. It is read again for each watch.
        token: Option<Sp<FilePath>> = none as "the service account's; none for another `server`";
        /// A file with the CA certificates that verify the API server.
        ca: Option<Sp<FilePath>> = none as "the service account's; system roots for another `server`";
        /// How long the last endpoints are kept after the Service has been deleted.
        hold: Sp<Duration> = "30s" in (0, u32::MAX);
        /// How long a watch runs before it is renewed, which also detects a dead connection.
        watch_timeout: Sp<Duration> = "290s" in (1_000, 3_600_000);
    }
}

object! {
    /// [Load balancing](resilience.md#load-balancing) chooses an endpoint for each request. As a shorthand, you can give just the value of `policy`.
    LoadBalancing = "load_balancing", short policy {
        /// The algorithm. `peak_ewma` chooses the endpoint with the fewest requests in flight, but avoids one that is clearly slower or less reliable. [`least_loaded`](load-balancing.md) does the same with the requests of all callers, and `ring_hash` and `maglev` are consistent hashing. If `endpoints` have weights, the default becomes `round_robin`.
        policy: Sp<BalancePolicy> = "peak_ewma" for tenants;
        /// The request attributes to hash, such as `client_ip`, which `ring_hash` and `maglev` require. Requests that have none of them are spread evenly.
        hash_on: Option<Sp<Many<HashKey>>> = none for tenants;
        /// Bounds the load under `ring_hash` and `maglev`. While an endpoint has more than this percentage of the average load, its requests spill over to the next one.
        hash_balance_factor: Sp<Option<u32>> = "off" in (101, 10_000) for tenants;
        /// [Prefers endpoints](zones.md) in the proxy's own zone (`runtime.zone`), or those that Kubernetes' topology hints name, for as long as they do no worse than the others.
        zone_aware: Sp<bool> = "true" for tenants;
        /// In a cluster with a `leader`, the role that should serve reads for routes whose `consistency.read_from` is `any` or not set. With `replica`, a route without a consistency level reads at `eventual`, if all its clusters have this setting.
        prefer: Sp<Prefer> = "none" for tenants;
    }
}

object! {
    /// An active [health check](resilience.md#health-checks) finds a broken endpoint without waiting for client requests to fail. Set exactly one of `path`, `grpc_service`, `tcp` and `steps`. As a shorthand, you can give just the value of `path`.
    HealthCheck = "health_check", short path {
        /// Checks the endpoint with an HTTP request to this path.
        path: Option<Sp<UrlPath>> = none for tenants;
        /// Checks this service with the gRPC health protocol. `""` checks the server as a whole.
        grpc_service: Option<Sp<String>> = none for tenants;
        /// Checks only that the endpoint accepts a connection.
        tcp: Option<Sp<bool>> = none for tenants;
        /// Checks the endpoint by sending and expecting data, step by step on one connection.
        steps: Option<Sp<List<HealthCheckStep>>> = none;
        /// TLS settings for the check, which replace the cluster's whole `tls` block.
        tls: Option<Sp<Option<Arc<ClusterTls>>>> = none as "cluster's";
        /// The port to check, if it differs from the one that serves traffic.
        port: Option<Sp<u32>> = none as "endpoint's" in (1, 65_535) for tenants;
        /// The method of an HTTP check.
        method: Sp<Method> = "GET" for tenants;
        /// Headers to send with the check.
        headers: Option<Sp<Map<String>>> = none for tenants;
        /// The HTTP statuses that count as healthy.
        expect_status: Sp<Many<StatusRange>> = "[200-299]" as "200-299" for tenants;
        /// A regex that must match the whole response body, or its first 4 KiB if it is longer.
        expect_body: Option<Sp<RegexText>> = none;
        /// The time between checks. Unless you set it explicitly, it has 20% jitter, and drops to at most 1 s while an endpoint is failing.
        interval: Sp<Duration> = "5s" in (1, u32::MAX) for tenants;
        /// How long a check may take before it counts as failed.
        timeout: Sp<Duration> = "2s" in (1, u32::MAX) for tenants;
        /// The number of consecutive successful checks after which an endpoint is healthy again.
        healthy_threshold: Sp<u32> = "2" in (1, 100) for tenants;
        /// The number of consecutive failed checks after which an endpoint is unhealthy.
        unhealthy_threshold: Sp<u32> = "3" in (1, 100) for tenants;
    }
}

object! {
    /// One step of a [send-and-expect check](resilience.md#send-and-expect). It can send data, expect data, or do both.
    HealthCheckStep = "health_check.step" {
        /// The text to send, which is treated as a secret and never displayed. Escapes such as `\r\n` need double quotes.
        send: Option<Sp<Secret>> = none;
        /// The bytes to send, in hexadecimal.
        send_hex: Option<Sp<Secret>> = none;
        /// Text that the response must contain.
        expect: Option<Sp<String>> = none;
        /// Bytes that the response must contain, in hexadecimal.
        expect_hex: Option<Sp<String>> = none;
        /// A regex that must match some part of the response.
        expect_regex: Option<Sp<RegexText>> = none;
    }
}

object! {
    /// [Heartbeats](resilience.md#heartbeats) detect an endpoint that has gone silent. Unless you set `timeout`, a phi accrual failure detector learns how much silence is suspicious.
    Heartbeat = "heartbeat" {
        /// What counts as a sign of life: responses to the proxy's probes (`probe`), heartbeats that the endpoint sends to the admin API (`push`), responses to clients (`traffic`), or `any` of them.
        source: Sp<SignsOfLife> = "any";
        /// The expected time between heartbeats.
        interval: Sp<Duration> = "1s" in (1, u32::MAX);
        /// The level of suspicion (phi) at which a silent endpoint leaves the rotation. At 8, the estimated chance of a false alarm is 1 in 10^8.
        phi_threshold: Sp<u32> = "8" in (1, 20);
        /// How much silence the failure detector tolerates as normal, for example for garbage collection.
        acceptable_pause: Sp<Duration> = "2s" in (1, u32::MAX);
        /// Removes an endpoint from rotation after this much silence, instead of using `phi_threshold`.
        timeout: Sp<Option<Duration>> = "off" in (1, u32::MAX);
    }
}

object! {
    /// [Outlier detection](resilience.md#ejection-outlier-detection) watches real requests, and ejects a failing endpoint by removing it from rotation for a while. By default, it compares endpoints with each other. A failure threshold that you set explicitly applies whatever the other endpoints do.
    OutlierDetection = "outlier_detection" {
        /// `observe` only reports outliers, in metrics and events, and ejects nothing.
        mode: Sp<Mode> = "enforce" for tenants;
        /// Ejects an endpoint after this many attempts in a row end with 502, 503, 504 or no response. By default, this applies only if other endpoints do better.
        consecutive_gateway_errors: Sp<Option<u32>> = "5" in (1, 1_000_000) for tenants;
        /// Ejects an endpoint after this many failed connections, resets or timeouts in a row. By default, resets and timeouts count only if other endpoints do better.
        consecutive_local_errors: Sp<Option<u32>> = "3" in (1, 1_000_000) for tenants;
        /// Ejects an endpoint after this many failures of any kind in a row.
        consecutive_5xx: Sp<Option<u32>> = "off" in (1, 1_000_000) for tenants;
        /// Ejects an endpoint when this percentage of its attempts in `window` has failed. Unless you set this or `min_requests` explicitly, it applies only if other endpoints do better.
        failure_rate: Sp<Option<Percent>> = "50%" for tenants;
        /// Ejects an endpoint whose 90th percentile response time is more than this many times the median of the other endpoints.
        latency_factor: Sp<Option<u32>> = "off" in (2, 1_000) for tenants;
        /// The number of attempts that an endpoint must have in `window` before it is judged by a rate.
        min_requests: Sp<u32> = "20" in (1, 1_000_000) for tenants;
        /// The period over which each endpoint's rates are measured.
        window: Sp<Duration> = "30s" in (1, u32::MAX) for tenants;
        /// How long an ejection lasts. An explicit value is multiplied by the number of consecutive ejections. By default, the time roughly doubles instead, and successful trial requests can end it early.
        base_ejection_time: Sp<Duration> = "5s" in (1, u32::MAX) for tenants;
        /// The upper limit on the length of an ejection.
        max_ejection_time: Sp<Duration> = "300s" in (1, u32::MAX) for tenants;
        /// The maximum percentage of endpoints that can be ejected at once, rounded down. Unless you set it explicitly, it always allows one ejection, and does not protect endpoints that fail every request.
        max_ejection_percent: Sp<Percent> = "50%" for tenants;
        /// Tests whether an ejected endpoint has recovered by sending it duplicates of GET requests, at most ten per second. Those requests are executed twice.
        rehearsals: Sp<bool> = "false" for tenants;
    }
}

object! {
    /// When too few endpoints are healthy, a cluster enters [panic mode](resilience.md#panic) and also uses the unhealthy ones, because some of them may still work.
    Panic = "panic" {
        /// Panic mode begins when the percentage of available endpoints is at or below this value. For writes to a leader, it begins only when none is available.
        threshold: Sp<Percent> = "0%" for tenants;
        /// What happens in panic mode. `all` also sends requests to unhealthy and ejected endpoints. `reject` fails requests instead, and never uses such an endpoint as a last resort.
        to: Sp<panic::To> = "all" for tenants;
    }
}

object! {
    /// The proxy keeps its [connections to endpoints](resilience.md#connections-to-endpoints) open, and reuses them for later requests.
    ConnectionPool = "connection_pool" {
        /// The maximum number of connections to each endpoint, across all worker threads. When they are all busy, requests go to another endpoint or wait in the cluster's queue.
        max_connections_per_endpoint: Sp<Option<u32>> = "off" in (1, 1_000_000) for tenants;
        /// The number of idle connections to keep for each endpoint, across all worker threads. An explicit value is a strict limit.
        max_idle_per_endpoint: Sp<u32> = "64" as "64, and more while the load needs them" in (0, 1_000_000) for tenants;
        /// How long an idle connection is kept. `auto` starts at 4 s, and then adapts to the endpoint's own keep-alive timeout.
        idle_timeout: Sp<WordOr<Auto, Duration>> = "auto" in (1, u32::MAX) for tenants;
        /// Closes a connection to an endpoint after it has carried this many requests.
        max_requests_per_connection: Sp<Option<u32>> = "off" as "off; 1000 for HTTP/2 negotiated by ALPN" in (1, u32::MAX) for tenants;
        /// How long a connection may be silent before TCP keep-alive probes test whether it is still alive.
        tcp_keepalive: Sp<Option<Duration>> = "30s" in (1, u32::MAX) for tenants;
        /// Sends regular PINGs on HTTP/2 connections, to detect those that have died silently.
        http2_keepalive: Sp<Option<Http2Keepalive>> = "off";
    }
}

object! {
    /// HTTP/2 PINGs detect a dead connection even if all its streams are only waiting for data, as a gRPC watch does.
    Http2Keepalive = "http2_keepalive" {
        /// Sends a PING after this much silence. Check your gRPC servers before lowering it, because they close connections that ping more often than they permit.
        interval: Sp<Duration> = "5m" in (1, u32::MAX);
        /// How long to wait for the reply to a PING before closing the connection and failing its requests.
        timeout: Sp<Duration> = "20s" in (1, u32::MAX);
    }
}

object! {
    /// [Concurrency limits](resilience.md#concurrency-limits-and-queues) keep a service from getting more requests than it can handle at once. Excess requests wait in a queue. Each proxy applies the limits separately.
    ClusterLimits = "cluster.limits" {
        /// The maximum number of concurrent requests to the whole cluster.
        max_in_flight: Sp<Option<u32>> = "off" in (1, u32::MAX) for tenants;
        /// The maximum number of concurrent requests to each endpoint.
        max_in_flight_per_endpoint: Sp<Option<u32>> = "off" in (1, u32::MAX) for tenants;
        /// The maximum number of requests that can wait in the queue. Further requests get 503.
        max_queue: Sp<u32> = "1024" as "1024, and 65536 for the automatic overload protection" in (0, 1_000_000) for tenants;
        /// How long a request may wait in the queue before it gets 503. Unless you set this explicitly, the last quarter of the route's `timeout` is left for the response, and a request that a fallback cluster would take waits for only 1 s.
        queue_timeout: Sp<Duration> = "15s" for tenants;
    }
}

object! {
    /// An [adaptive limit on concurrent requests](resilience.md#adaptive-concurrency), which rises while responses are as fast as usual and falls when they slow down.
    AdaptiveConcurrency = "adaptive_concurrency" {
        /// `observe` only reports the limit in metrics. Set `enforce` to queue or reject the requests above it.
        mode: Sp<Mode> = "observe" for tenants;
        /// The lowest value to which the concurrency limit can fall.
        min: Sp<u32> = "10" in (1, 1_000_000) for tenants;
        /// The highest value to which the concurrency limit can rise.
        max: Sp<u32> = "2000" in (1, 1_000_000) for tenants;
    }
}

object! {
    /// The retry budget limits retries to a share of the traffic, so that a retry storm cannot overload a failing cluster.
    RetryBudget = "retry_budget" {
        /// The maximum number of retries, as a percentage of the requests in `window`.
        percent: Sp<Percent> = "20%" for tenants;
        /// The number of retries per second that are allowed however little traffic there is.
        min_per_second: Sp<u32> = "3" in (0, 1_000_000) for tenants;
        /// The period over which requests and retries are counted.
        window: Sp<Duration> = "10s" in (1, u32::MAX) for tenants;
    }
}
