//! Leaders of clusters, as written.

use std::sync::Arc;
use std::time::Duration;

pub use bellwether_consistency::group::{Durability, OnConflict};
use http::{HeaderName, Method};

use super::table::{List, Many, Map, Sp, object, words};
use super::tls::ClusterTls;
use super::units::{
    AnyValue, ConfigAddress, FilePath, GrpcMethod, GrpcStatus, Percent, Pointer, RegexText, Secret, Size,
    StatusRange, Url,
};

words! {
    /// Systems with built-in settings for finding the leader.
    Preset: "leader preset", "presets" {
        Patroni = "patroni", Etcd = "etcd", Consul = "consul", Vault = "vault", Rqlite = "rqlite", Webdis = "webdis",
        Orchestrator = "orchestrator", Postgres = "postgres", Redis = "redis", Sentinel = "sentinel", Mysql = "mysql",
    }
}

// Properties of presets that the check of a file needs. The requests of a preset are defined in `cluster`; a test of the
// compiler compares both.
impl Preset {
    /// True if the leader has an epoch.
    #[must_use]
    pub const fn has_epoch(self) -> bool {
        match self {
            Self::Patroni | Self::Etcd | Self::Consul | Self::Rqlite | Self::Postgres | Self::Sentinel => {
                true
            }
            Self::Vault | Self::Webdis | Self::Orchestrator | Self::Redis | Self::Mysql => false,
        }
    }

    /// True if members report their positions.
    #[must_use]
    pub const fn has_positions(self) -> bool {
        match self {
            Self::Patroni
            | Self::Etcd
            | Self::Consul
            | Self::Rqlite
            | Self::Webdis
            | Self::Postgres
            | Self::Redis
            | Self::Sentinel
            | Self::Mysql => true,
            Self::Vault | Self::Orchestrator => false,
        }
    }

    /// True if the members serve linearizable reads by default.
    #[must_use]
    pub const fn reads_linearizably(self) -> bool {
        matches!(self, Self::Etcd)
    }

    /// True if a request can ask the leader for a linearizable read.
    #[must_use]
    pub const fn has_strong_read(self) -> bool {
        matches!(self, Self::Consul | Self::Rqlite)
    }

    /// True if replicas report their lag as a time.
    #[must_use]
    pub const fn has_lag(self) -> bool {
        matches!(self, Self::Mysql)
    }

    /// True if members are asked in the protocol of their database alone.
    pub(crate) const fn is_native(self) -> bool {
        matches!(self, Self::Postgres | Self::Redis | Self::Sentinel | Self::Mysql)
    }

    /// True if endpoints can name a `database`.
    pub(crate) const fn has_database(self) -> bool {
        self.is_native() || matches!(self, Self::Patroni)
    }
}

words! {
    for Durability: "durability", "durabilities" { Async = "async", Quorum = "quorum" }
}
words! {
    for OnConflict: "reaction", "reactions" { HighestEpoch = "highest_epoch", KeepCurrent = "keep_current", RejectWrites = "reject_writes" }
}
words! {
    /// Treatment of running requests on the former leader.
    OldLeaderRequests: "reaction", "reactions" { Finish = "finish", Abort = "abort" }
}
words! {
    /// Meaning of the value in the registry: an address or a name.
    KeyMatch: "choice", "choices" { Address = "address", Name = "name" }
}

object! {
    /// [Leader routing](leadership.md) finds out which member of a replicated service is the leader (primary), so that writes go there and reads can go to replicas. The proxy can probe the members, watch a *registry* such as etcd that records the leader, or combine several sources. An *epoch* is a number that grows with every leader change, and a *position* is one that grows with every write. As a shorthand, you can give just the value of `preset`.
    Leader = "leader", short preset {
        /// Built-in settings for a known system. `postgres`, `mysql`, `redis` and `sentinel` log in to the database. The others supply defaults for `http`, which you can override key by key.
        preset: Option<Sp<Preset>> = none for tenants;
        /// Probes each endpoint for its role over HTTP.
        http: Option<Sp<LeaderHttp>> = none for tenants;
        /// Probes each endpoint for its role over gRPC instead of HTTP. With the `etcd` preset, `{}` is enough.
        grpc: Option<Sp<LeaderGrpc>> = none for tenants;
        /// The database user with which the proxy logs in to probe. With `patroni`, it lets the proxy read replication positions through SQL. An etcd with authentication needs a user with the `root` role.
        user: Option<Sp<String>> = none for tenants;
        /// The password for `user`.
        password: Option<Sp<Secret>> = none;
        /// TLS settings for the proxy's own login to the database.
        tls: Option<Sp<Option<Arc<ClusterTls>>>> = none as "off; the cluster's for Redis and behind a `postgres` listener";
        /// The PostgreSQL database to which the proxy logs in to probe.
        dbname: Option<Sp<String>> = none as "postgres" for tenants;
        /// Treats each endpoint that has no `database` as an application whose database listens on this port of the same host.
        database_port: Option<Sp<u32>> = none in (1, 65_535) for tenants;
        /// The Redis Sentinels to query with the `sentinel` preset.
        sentinel: Option<Sp<LeaderSentinel>> = none for tenants;
        /// Lets endpoints report their own role and epoch to `POST /v1/heartbeat` on the admin API. The cluster's `heartbeat.source` must be `push` or `any`.
        heartbeat: Option<Sp<bool>> = none;
        /// Treats the endpoint to which a DNS name resolves as the leader.
        dns: Option<Sp<LeaderDns>> = none;
        /// Makes the proxies [elect a leader](elections.md) among the endpoints, with a lease of this duration. The lease is stored in `kubernetes_lease`, `etcd_key` or `redis_lease`, or otherwise in `fleet.raft`.
        elect: Option<Sp<Duration>> = none in (2000, 3_600_000);
        /// Reads the leader from a Kubernetes Lease, whose `holderIdentity` must match an endpoint's name or address.
        kubernetes_lease: Option<Sp<LeaderLease>> = none for tenants;
        /// Reads the leader from the value of a key in etcd.
        etcd_key: Option<Sp<LeaderEtcdKey>> = none;
        /// Reads the leader from an expiring key in Redis. Redis can lose that key, so `strong` consistency is not available.
        redis_lease: Option<Sp<LeaderRedisLease>> = none;
        /// Takes the roles from each endpoint's `role` setting instead of detecting them.
        fixed @ "static": Option<Sp<bool>> = none;
        /// Whether an acknowledged write always survives a failover (`quorum`) or can be lost (`async`). With `async`, a success from a leader that has meanwhile been replaced is not passed on to the client.
        durability: Option<Sp<Durability>> = none as "by preset, else async" for tenants;
        /// Query parameters or headers that are added to `strong` reads, to request a linearizable read from the leader.
        strong_read: Option<Sp<StrongRead>> = none as "set by the `consul` and `rqlite` presets" for tenants;
        /// Declares that the leader checks with a quorum before it reports its position, like a Raft read index. Any member that has reached that position can then serve `strong` reads.
        position_is_confirmed: Sp<bool> = "false" for tenants;
        /// Declares that the leader checks with a quorum for every read, which the proxy cannot verify. Except with etcd, `strong` consistency requires this, `strong_read` or `position_is_confirmed`.
        assume_leader_linearizable: Sp<bool> = "false" for tenants;
        /// How to recognise a "not the leader" response. It triggers an immediate probe, and the request is sent to the current leader.
        from_responses: Option<Sp<FromResponses>> = none for tenants;
        /// How often each endpoint is probed, with jitter. While no leader is known, the interval drops to 200 ms.
        interval: Sp<Duration> = "1s" in (1, u32::MAX) for tenants;
        /// The time limit for a probe. A database that misses it is also tried on a second connection, and counts as unresponsive after four times this long.
        timeout: Sp<Duration> = "500ms" in (1, u32::MAX) for tenants;
        /// How long a report that a member is the leader stays valid without being confirmed again.
        max_age: Option<Sp<Duration>> = none as "5s; with patroni, 5s less than its `ttl`" in (1, u32::MAX) for tenants;
        /// Who gets writes if two members claim to be the leader (split brain), and [neither is excluded](databases.md#who-gets-the-writes). `highest_epoch` picks the higher epoch, and nobody in a tie. `keep_current` differs by keeping the current leader in a tie, and `reject_writes` picks nobody even beside an excluded member. A registry takes precedence over all three.
        on_conflict: Sp<OnConflict> = "highest_epoch" as "highest_epoch; equal epochs: reject_writes" for tenants;
        /// How long writes, and `leader` or `strong` reads, wait in the proxy while there is no usable leader. They then get 503 `no_leader` with `Retry-After`.
        hold: Sp<Option<Hold>> = "10s" for tenants;
        /// Protects the leader by limiting the percentage of replica reads that may fall back to it. Further reads wait for a replica, and then get 503 `behind`.
        max_fallback_reads: Sp<Option<Percent>> = "off" for tenants;
        /// Whether writes that are still running on the former leader after a leader change may finish, or are aborted at once.
        old_leader_requests: Sp<OldLeaderRequests> = "finish" for tenants;
        /// The header in which writes carry the current epoch, so that the service can reject those that were meant for a former leader (fencing).
        epoch_header: Sp<Option<HeaderName>> = "x-bellwether-epoch" for tenants;
    }
}

object! {
    /// What the proxy adds to a [`strong` read](leadership.md#strong-reads) to request a linearizable read from the leader.
    StrongRead = "leader.strong_read" {
        /// The query parameters to set on the read, such as `{ level: linearizable }`.
        query: Option<Sp<Map<String>>> = none for tenants;
        /// The request headers to set on the read.
        headers: Option<Sp<Map<String>>> = none for tenants;
    }
}

object! {
    /// During a [failover](leadership.md#failovers), the proxy holds writes until there is a new leader, instead of failing them. A request that exceeds one of these limits gets 503 `no_leader`. As a shorthand, you can give just the value of `max_wait`.
    Hold = "leader.hold", short max_wait {
        /// How long each request may wait for a leader. Unless you set this or `max_failover` explicitly, time in which a database primary is [merely stalled](leadership.md#when-the-primary-stalls) does not count.
        max_wait: Sp<Duration> = "10s" as "10s; 1m with patroni" for tenants;
        /// The maximum number of requests that can wait for a leader.
        max_requests: Sp<u32> = "1000" as "1000; 1000000 with `postgres.pool`" in (1, 1_000_000) for tenants;
        /// The memory that the bodies of all waiting requests may use together.
        max_bytes: Sp<Size> = "16MiB";
        /// Requests with a larger body are rejected instead of held. By default, a body of any size can wait, because the proxy reads only its first 64 KiB in the meantime.
        max_body: Option<Sp<Size>> = none;
        /// Once a failover has lasted this long, requests fail instead of waiting.
        max_failover: Sp<Option<Duration>> = "20s" as "20s; 1m with patroni; at least `max_wait`" for tenants;
        /// Stops holding requests while the leader is flapping. Failovers that follow each other within this time form a series, and requests wait only for the first three. With `0s`, they wait for every failover.
        min_between: Sp<Duration> = "0s" for tenants;
    }
}

object! {
    /// An HTTP probe that [queries each endpoint's role](leadership.md#what-the-service-must-provide). To say where a value is in the response, give a JSON pointer such as `/epoch`, or `header:NAME`. If you list several, the first one that is present is used.
    LeaderHttp = "leader.http" {
        /// The port to probe, if it differs from the one that serves traffic.
        port: Option<Sp<u32>> = none as "endpoint's" in (1, 65_535) for tenants;
        /// The path at which each member reports its state.
        path: Option<Sp<String>> = none as "required without a preset" for tenants;
        /// The HTTP method of the probe.
        method: Sp<Method> = "GET" for tenants;
        /// The request body of the probe.
        body: Option<Sp<String>> = none for tenants;
        /// Headers to send with the probe.
        headers: Option<Sp<Map<String>>> = none for tenants;
        /// TLS settings for the probe.
        tls: Option<Sp<Option<Arc<ClusterTls>>>> = none as "cluster's";
        /// A member is the leader if its response meets all of these conditions.
        leader_when: Option<Sp<Many<Condition>>> = none as "{status: \"200-299\"}" for tenants;
        /// A member that is not the leader is a replica if its response meets all of these conditions.
        replica_when: Option<Sp<Many<Condition>>> = none as "answered, 2xx, and not leader" for tenants;
        /// A replica whose response meets any of these conditions gets no reads, but still counts for `ack`.
        reserved_when: Option<Sp<Many<Condition>>> = none for tenants;
        /// Applies to a response that shows neither a leader nor a replica. If it meets any of these conditions, the member has stepped down. Otherwise the response is ignored.
        idle_when: Option<Sp<Many<Condition>>> = none as "the answer has the values that `leader_when` reads" for tenants;
        /// Where the response has the epoch, a number that grows with every election, such as a Raft term. A replica should report the epoch of the leader that it replicates from, or none.
        epoch: Option<Sp<Many<Pointer>>> = none for tenants;
        /// Where the response has the ID of the replicated cluster. A member that reports a different ID is ignored.
        cluster_id: Option<Sp<Many<Pointer>>> = none for tenants;
        /// A condition that shows that the response is up to date. A claim to be the leader counts only if it is met.
        fresh_when: Option<Sp<Condition>> = none for tenants;
        /// Where the response has the replication position, a number that grows with every write.
        position: Option<Sp<Many<Pointer>>> = none for tenants;
        /// A replica's position counts only if the response meets this condition. Use it for systems that report a position before its data can be read.
        settled_when: Option<Sp<Condition>> = none for tenants;
        /// Where the response has the ID of the data's history, which changes when a replica is promoted. It is for systems in which a failover can lose writes.
        timeline: Option<Sp<Many<Pointer>>> = none for tenants;
        /// Where the response has the replication lag in milliseconds, for systems that report no position.
        lag_ms: Option<Sp<Many<Pointer>>> = none for tenants;
        /// Where the response has the Unix time, in seconds, at which the member last heard from its own registry. It is compared with the `Date` header, and `max_age` counts from that time.
        last_contact: Option<Sp<Many<Pointer>>> = none for tenants;
        /// Ignores `last_contact` if the response meets any of these conditions, which show that the leader is deliberately running without its registry.
        alone_when: Option<Sp<Many<Condition>>> = none for tenants;
    }
}

object! {
    /// A gRPC probe that queries each endpoint's role. Set either `health` or `method`. The proxy does not have your schema, so pointers into the response use field numbers: `/1/3` is field 3 of the message in field 1.
    LeaderGrpc = "leader.grpc" {
        /// The port to probe, if it differs from the one that serves traffic.
        port: Option<Sp<u32>> = none as "endpoint's" in (1, 65_535) for tenants;
        /// A service name to check with the gRPC health protocol. An endpoint that reports SERVING is the leader, and one that reports NOT_SERVING is a replica.
        health: Option<Sp<String>> = none for tenants;
        /// A unary gRPC method to call instead of the health check, as `package.Service/Method`.
        method: Option<Sp<GrpcMethod>> = none for tenants;
        /// The serialised request message for `method`, in base64.
        request: Option<Sp<String>> = none as "empty" for tenants;
        /// TLS settings for the probe.
        tls: Option<Sp<Option<Arc<ClusterTls>>>> = none as "cluster's";
        /// A member is the leader if its response meets all of these conditions.
        leader_when: Option<Sp<Many<Condition>>> = none as "the call succeeds" for tenants;
        /// A member that is not the leader is a replica if its response meets all of these conditions.
        replica_when: Option<Sp<Many<Condition>>> = none as "answered, and not leader" for tenants;
        /// A replica whose response meets any of these conditions gets no reads, but still counts for `ack`.
        reserved_when: Option<Sp<Many<Condition>>> = none for tenants;
        /// Applies to a response that shows neither a leader nor a replica. If it meets any of these conditions, the member has stepped down. Otherwise the response is ignored.
        idle_when: Option<Sp<Many<Condition>>> = none for tenants;
        /// Where the response has the epoch, a number that grows with every election, such as a Raft term. A replica should report the epoch of the leader that it replicates from, or none.
        epoch: Option<Sp<Many<Pointer>>> = none for tenants;
        /// Where the response has the ID of the replicated cluster. A member that reports a different ID is ignored.
        cluster_id: Option<Sp<Many<Pointer>>> = none for tenants;
        /// A condition that shows that the response is up to date. A claim to be the leader counts only if it is met.
        fresh_when: Option<Sp<Condition>> = none for tenants;
        /// Where the response has the replication position, a number that grows with every write.
        position: Option<Sp<Many<Pointer>>> = none for tenants;
        /// A replica's position counts only if the response meets this condition. Use it for systems that report a position before its data can be read.
        settled_when: Option<Sp<Condition>> = none for tenants;
        /// Where the response has the ID of the data's history, which changes when a replica is promoted. It is for systems in which a failover can lose writes.
        timeline: Option<Sp<Many<Pointer>>> = none for tenants;
        /// Where the response has the replication lag in milliseconds, for systems that report no position.
        lag_ms: Option<Sp<Many<Pointer>>> = none for tenants;
    }
}

object! {
    /// A condition on the response to a leader probe, such as `{ json: /role, equals: leader }`. It tests the status, or a value that you select with `json` or `header`.
    Condition = "condition" {
        /// The response must have one of these HTTP statuses.
        status: Option<Sp<Many<StatusRange>>> = none for tenants;
        /// A JSON pointer that selects the value to test. Without a comparison such as `equals`, the value must be present and not null, false, 0 or empty.
        json: Option<Sp<Pointer>> = none for tenants;
        /// The selected value must equal this one.
        equals: Option<Sp<AnyValue>> = none for tenants;
        /// The selected value must be one of these.
        one_of @ "in": Option<Sp<List<AnyValue>>> = none for tenants;
        /// The whole selected value must match this regex.
        matches: Option<Sp<RegexText>> = none;
        /// The selected value must equal the field at this pointer in the same response.
        equals_json: Option<Sp<Pointer>> = none for tenants;
        /// The selected value must be the host of the endpoint that was probed. Ports are ignored.
        equals_self: Option<Sp<bool>> = none for tenants;
        /// The selected value must be missing, null, false, 0 or empty.
        is_unset: Option<Sp<bool>> = none for tenants;
        /// Selects a response header to test with `equals`, `in` or `matches`.
        header: Option<Sp<HeaderName>> = none for tenants;
    }
}

object! {
    /// The [Redis Sentinels](databases.md#redis-and-sentinel) that tell the proxy which server is the primary.
    LeaderSentinel = "leader.sentinel" {
        /// The addresses of all Sentinels, of which a majority must respond. They are queried every 100 ms, or every `leader.interval` if that is shorter.
        addresses: Sp<Many<ConfigAddress>> = "[]" as "required without `cluster`";
        /// The name of a cluster whose endpoints are the Sentinels, as an alternative to `addresses`.
        cluster: Option<Sp<String>> = none;
        /// The name under which the Sentinels monitor the primary, such as `mymaster`.
        name: Sp<String> = req for tenants;
        /// The user with which the proxy logs in to the Sentinels. It requires `password`.
        user: Option<Sp<String>> = none for tenants;
        /// The password for the Sentinels. It is sent only to those that require one.
        password: Option<Sp<Secret>> = none as "user and password of `leader`";
        /// TLS settings for connections to the Sentinels.
        tls: Option<Sp<Option<Arc<ClusterTls>>>> = none as "that of `leader`";
    }
}

object! {
    /// Finds the leader through DNS. The answer can be as old as its TTL.
    LeaderDns = "leader.dns" {
        /// A DNS name that resolves to the address of the current leader.
        name: Sp<String> = req;
    }
}

object! {
    /// A Kubernetes Lease whose holder is the cluster's leader.
    LeaderLease = "leader.lease" {
        /// The name of the Lease.
        name: Sp<String> = req for tenants;
        /// The namespace of the Lease.
        namespace: Option<Sp<String>> = none as "the proxy's own";
        /// The URL of the Kubernetes API server.
        server: Option<Sp<Url>> = none as "that of the proxy's own cluster";
        /// A file with the bearer token for the API server. It is read again regularly.
        token: Option<Sp<FilePath>> = none as "the service account's; none for another `server`";
        /// A file with the CA certificates that verify the API server.
        ca: Option<Sp<FilePath>> = none as "the service account's; system roots for another `server`";
    }
}

object! {
    /// A key in etcd whose value [names the cluster's leader](leadership.md#registries).
    LeaderEtcdKey = "leader.etcd_key" {
        /// The URLs of the etcd servers, such as `http://10.0.0.1:2379`. If one does not respond, the next is tried.
        endpoints: Sp<List<String>> = req;
        /// The key whose value names the leader, such as `/service/main/leader`.
        key: Sp<String> = req;
        /// Whether the key's value is compared with each endpoint's address, with or without the port, or with its `name` label.
        matches @ "match": Sp<KeyMatch> = "address";
        /// Treats `key` as the prefix of an etcd election, in which each candidate has a key and the oldest key names the leader.
        election: Sp<bool> = "false";
        /// TLS settings for `endpoints` that use HTTPS.
        tls: Sp<ClusterTls> = "true" as "system roots";
        /// An etcd user that may read the key, if etcd requires authentication.
        user: Option<Sp<String>> = none;
        /// The password for `user`.
        password: Option<Sp<Secret>> = none;
    }
}

object! {
    /// A [lease in Redis](leadership.md#a-lease-in-redis), which is a key that names the leader and expires unless the leader renews it.
    LeaderRedisLease = "leader.redis_lease" {
        /// The address of the Redis primary, or of any member of a Redis Cluster. If you list several and one does not respond, the next is tried.
        address: Sp<Many<ConfigAddress>> = req;
        /// Treats the addresses as Redis Sentinels, and asks them for the primary with this name, such as `mymaster`.
        sentinel: Option<Sp<String>> = none;
        /// The key whose value names the leader. In a Redis Cluster, use a hash tag as in `{db}:leader`, so that it is in the same slot as `fence`.
        key: Sp<String> = req;
        /// The key of a counter that each new holder of the lease increments. Its value is the leader's epoch.
        fence: Option<Sp<String>> = none as "the key and `:fence`";
        /// Whether the key's value is compared with each endpoint's address, with or without the port, or with its `name` label.
        matches @ "match": Sp<KeyMatch> = "address";
        /// A Redis ACL user that may read `key` and `fence`. It requires `password`.
        user: Option<Sp<String>> = none as "the default user";
        /// The password with which the proxy logs in to Redis.
        password: Option<Sp<Secret>> = none;
        /// TLS settings for connections to Redis and to any Sentinels.
        tls: Sp<Option<ClusterTls>> = "off";
    }
}

object! {
    /// Defines the responses with which a member [refuses a request](leadership.md#responses-that-refuse-a-request) because it is not the leader. Such a refusal proves that the request was not executed, so the proxy sends it to the current leader, even if it is a write.
    FromResponses = "leader.from_responses" {
        /// Treats a redirect to another member of the cluster as a refusal. Other redirects are passed on to the client.
        redirect: Sp<bool> = "true" for tenants;
        /// The statuses with which a member redirects requests to the leader.
        redirect_status: Option<Sp<Many<StatusRange>>> = none as "307, 308; `rqlite`: 301 too" for tenants;
        /// The response header in which a member names the current leader.
        header: Option<Sp<HeaderName>> = none for tenants;
        /// The HTTP statuses that mean "not the leader".
        not_leader_status: Sp<Many<StatusRange>> = "[421]" as "421; `etcd`: none" for tenants;
        /// The gRPC statuses that mean "not the leader", such as `failed_precondition`. If you also set `grpc_contains`, both must match.
        grpc_status: Option<Sp<Many<GrpcStatus>>> = none for tenants;
        /// A failed gRPC call is a refusal if its message or details contain one of these texts.
        grpc_contains: Option<Sp<Many<String>>> = none as "set by the `etcd` preset" for tenants;
        /// A response with any status is a refusal if its body contains one of these texts. It must have a `Content-Length` of at most 4 KiB, although a 5xx may omit that header. Choose texts that clients cannot get into a response, or a write could run twice.
        body_contains: Option<Sp<Many<String>>> = none as "set by the `webdis` preset" for tenants;
        /// Works like `body_contains`, but only for responses with a 5xx status.
        error_contains: Option<Sp<Many<String>>> = none as "set by the `etcd` and `vault` presets" for tenants;
        /// The statuses with which a replica shows that it cannot serve a read, for example because it lags. The read is then repeated on the leader.
        behind_status: Option<Sp<Many<StatusRange>>> = none as "500-599 where endpoints name a `database`; `vault`: 412" for tenants;
        /// Treats a response with a `fly-replay` header as a refusal, unless the header names another app.
        fly_replay: Sp<bool> = "true" for tenants;
    }
}

impl Leader {
    /// True if the registry of the election has a server on another machine.
    #[must_use]
    pub fn has_remote_registry(&self, config: &crate::Config) -> bool {
        if let Some(etcd) = &self.etcd_key {
            return !etcd.endpoints.iter().all(|url| is_local_url(url));
        }
        if let Some(redis) = &self.redis_lease {
            return !redis.address.iter().all(|address| address.is_local());
        }
        if let Some(lease) = &self.kubernetes_lease {
            let server = lease.server.as_ref();
            return server.is_none_or(|url| !is_local_url(&crate::units::Scalar::written(&url.value)));
        }
        let raft = config.fleet.value.as_ref().and_then(|fleet| fleet.raft.as_ref());
        raft.is_some_and(|raft| !raft.voters().all(|(_, address)| address.is_local()))
    }

    /// True if members tell their positions when they are asked.
    pub(crate) fn asks_positions(&self) -> bool {
        let of_preset = self.preset.as_ref().is_some_and(|preset| preset.has_positions());
        match &self.grpc {
            Some(grpc) => {
                grpc.position.is_some() || (of_preset && grpc.health.is_none() && grpc.method.is_none())
            }
            None => of_preset || self.http.as_ref().is_some_and(|http| http.position.is_some()),
        }
    }

    /// True if members tell their lag when they are asked.
    pub(crate) fn asks_lag(&self) -> bool {
        self.preset.as_ref().is_some_and(|preset| preset.has_lag())
            || self.http.as_ref().is_some_and(|http| http.lag_ms.is_some())
            || self.grpc.as_ref().is_some_and(|grpc| grpc.lag_ms.is_some())
    }

    /// True if members push their state, which may have a position and a lag.
    pub(crate) fn is_pushed(&self) -> bool {
        self.heartbeat.as_ref().is_some_and(|beats| beats.value)
    }

    /// True if the proxies elect the leader and no registry is named, so that `fleet.raft` keeps the lease.
    #[must_use]
    pub const fn is_elected_by_fleet(&self) -> bool {
        self.elect.is_some()
            && self.kubernetes_lease.is_none()
            && self.etcd_key.is_none()
            && self.redis_lease.is_none()
    }
}

/// True if the host of a URL is this machine.
fn is_local_url(url: &str) -> bool {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let host = match rest.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => rest.split([':', '/']).next(),
    };
    let host = host.unwrap_or_default();
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
}
