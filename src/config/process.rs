//! The process: admin listener, threads, draining, reload, fleet, and the tests of a configuration, as written.

use std::time::Duration;

use bellwether_consistency::group::Operation;
use bellwether_core::Mode;

use super::table::{Many, Map, Sp, object, words};
use super::tls::{ClusterTls, ListenerTls};
use super::units::{Auto, ConfigAddress, FilePath, OutputPath, RedisUrl, Secret, Size, WordOr};

words! {
    /// Reaction if the shared store cannot be reached.
    OnLoss: "reaction", "reactions" { Local = "local", Reject = "reject" }
}

object! {
    /// The admin listener serves the [admin API](admin-api.md), the dashboard and the metrics. Commands such as `bellwether status` connect to it.
    Admin = "admin" {
        /// The address to listen on. Any address other than loopback requires `auth` or `read_only`.
        address: Sp<ConfigAddress> = "127.0.0.1:9900";
        /// Whether the web dashboard is served.
        dashboard: Sp<bool> = "true";
        /// Rejects all admin requests that would change something.
        read_only: Sp<bool> = "false";
        /// Requires a bearer token for access to the admin listener. Without it, only root and the proxy's own user can send commands, open taps and read the configuration.
        auth: Option<Sp<AdminAuth>> = none;
        /// Serves the admin listener over TLS.
        tls: Sp<Option<ListenerTls>> = "off";
    }
}

object! {
    /// The bearer tokens that the admin listener accepts. Use `${file:…}` to keep them out of the configuration file.
    AdminAuth = "admin.auth" {
        /// The token for operators, which grants full access.
        bearer_token: Option<Sp<Secret>> = none;
        /// A token that grants read-only access.
        viewer_token: Option<Sp<Secret>> = none;
        /// A token with which endpoints can push their heartbeats. It grants no operator or viewer access.
        heartbeat_token: Option<Sp<Secret>> = none;
    }
}

object! {
    /// Settings of the proxy process as a whole.
    Runtime = "runtime" {
        /// The number of threads that handle traffic. `auto` follows the available CPUs, including the cgroup's CPU quota. A change requires a restart.
        worker_threads: Sp<WordOr<Auto, u32>> = "auto" in (1, 1_024);
        /// The timing of a graceful shutdown.
        drain: Sp<Drain> = "{}";
        /// Whether and when a changed configuration file is reloaded automatically.
        reload: Sp<Reload> = "{}";
        /// The availability zone in which this proxy runs, for `load_balancing.zone_aware`.
        zone: Option<Sp<String>> = none as "$BELLWETHER_ZONE";
        /// The namespace and service account of the application behind this proxy, as `NAMESPACE/ACCOUNT`. It decides which routes with `workloads` apply.
        workload: Option<Sp<String>> = none as "$BELLWETHER_WORKLOAD";
        /// The secret keys for session tokens and sticky cookies, which should be the same on all proxies of a service. The first key signs and all are accepted, so that you can rotate them. [Sticky sessions](edge.md#sticky-sessions) work across proxies without them.
        session_keys: Option<Sp<Many<Secret>>> = none as "for session tokens, a random key for each proxy";
        /// Sheds load when the proxy itself runs short of memory, file descriptors or CPU.
        overload: Sp<Option<Overload>> = "{}" as "on";
        /// Makes the proxy slower to eject endpoints while it is short of CPU or memory itself, because they all look slow then. Explicit thresholds and timeouts are not affected.
        self_health: Sp<bool> = "true";
        /// Limits on the flow-control windows of HTTP/2 and HTTP/3, which determine throughput over high-latency links.
        flow_control: Sp<FlowControl> = "{}";
        /// The disk space in which routes with `buffer` keep large bodies.
        buffer: Sp<super::content::BufferSpace> = "{}";
        /// A file that preserves what the proxy has learned across restarts, such as discovered endpoints, open circuit breakers and leader epochs.
        state_file: Option<Sp<OutputPath>> = none as "$BELLWETHER_STATE_FILE";
        /// The memory that all routes with a `cache` share.
        cache: Sp<super::content::CacheSpace> = "{}";
    }
}

object! {
    /// [Load shedding](resilience.md#overload-of-the-proxy) for when the proxy itself runs short of memory, file descriptors or CPU. An overloaded service is handled by its cluster's `overload_protection` instead.
    Overload = "runtime.overload" {
        /// `observe` only reports the overload level, and sheds nothing.
        mode: Sp<Mode> = "enforce";
        /// The resident memory that the process may use. As it approaches this amount, it first shrinks the cache and then sheds load in stages.
        max_memory: Option<Sp<Size>> = none as "what other processes leave of the control group's limit, if there is one";
    }
}

object! {
    /// An HTTP/2 or HTTP/3 stream can receive at most one flow-control window of data per round trip. The proxy grows these windows on high-latency links, which costs memory.
    FlowControl = "runtime.flow_control" {
        /// The largest window for one stream. HTTP/3 uses at most 1.75 MiB.
        max_window: Sp<Size> = "4MiB" in (256 * 1024, 256 * 1024 * 1024);
        /// The total memory by which all windows may grow. One stream can take at most a quarter of what the others have left.
        budget: Sp<Size> = "128MiB";
    }
}

object! {
    /// In a [graceful shutdown](operations.md#drain), the proxy first fails its readiness check, then stops accepting connections, and exits once the running requests have finished.
    Drain = "runtime.drain" {
        /// How long the proxy keeps accepting connections after it has reported itself as not ready, so that load balancers have time to notice.
        min: Sp<Duration> = "15s" as "5s sidecar, 15s edge; 2s for a stop outside Kubernetes and systemd";
        /// How long running requests may take to finish after `min`. The proxy then cuts off any that remain, logs their number and exits with code 8.
        max: Sp<Duration> = "60s" as "30s sidecar, 60s edge; 6s for a stop in Docker without `min`";
        /// Keeps outbound listeners open until the application has closed its connections, so that it can still make calls while it shuts down.
        wait_for_app: Sp<bool> = "false" as "true in profile sidecar";
    }
}

object! {
    /// The proxy can [reload its configuration](operations.md#hot-reload) automatically, without dropping connections.
    Reload = "runtime.reload" {
        /// Reloads the configuration when its file changes, even behind a symbolic link, as in a mounted ConfigMap.
        watch: Sp<bool> = "true";
        /// How long the file must stay unchanged before it is read, so that a burst of edits causes only one reload.
        debounce: Sp<Duration> = "250ms";
    }
}

object! {
    /// A fleet is a group of proxies that share state: rate limits and session tokens through Redis, and leader elections through Raft.
    Fleet = "fleet" {
        /// The Redis that stores rate limits with `scope: fleet` and session tokens with `store: fleet`.
        redis: Option<Sp<FleetRedis>> = none;
        /// Lets the proxies run the elections of `leader.elect` among themselves, for clusters that name no external registry.
        raft: Option<Sp<FleetRaft>> = none;
        /// The name of the fleet. Only proxies with the same name share state.
        name: Sp<String> = "default";
        /// What happens if Redis does not respond within 20 ms. With `local`, each proxy carries on by itself. With `reject`, the request gets 503 `fleet_unavailable`.
        on_loss: Sp<OnLoss> = "local";
    }
}

object! {
    /// The Redis server in which proxies keep their shared state. It must be version 5 or later, and Redis Cluster is not supported.
    FleetRedis = "fleet.redis" {
        /// The address of Redis, such as `redis://host:6379/0` or `unix:/run/redis.sock`. Use `rediss://` for TLS. If you list several and one does not respond, the next is tried.
        url: Sp<Many<RedisUrl>> = req;
        /// Treats the addresses as Redis Sentinels, and asks them for the primary with this name, such as `mymaster`.
        sentinel: Option<Sp<String>> = none;
        /// A Redis ACL user that may run scripts and use all keys that begin with `bellwether:`. It requires `password`.
        user: Option<Sp<String>> = none as "the default user";
        /// The password with which the proxy logs in to Redis.
        password: Option<Sp<Secret>> = none;
        /// TLS settings for `rediss://` addresses, including those of Sentinels.
        tls: Sp<ClusterTls> = "true" as "system roots";
    }
}

object! {
    /// Three or five proxies, the *voters*, form a Raft group that stores the results of [leader elections](elections.md#without-a-registry). Any further proxies leave out `name`, `address` and `file`, and query the voters.
    FleetRaft = "fleet.raft" {
        /// The name of this voter. A change requires a restart.
        name: Option<Sp<String>> = none;
        /// The address on which this voter listens, and at which the other proxies reach it. A change requires a restart.
        address: Option<Sp<ConfigAddress>> = none;
        /// The file for this voter's Raft log and vote, which is created at the first start. A change requires a restart.
        file: Option<Sp<OutputPath>> = none;
        /// The addresses of the other voters, by name.
        peers: Sp<Map<ConfigAddress>> = req;
        /// The certificates for mutual TLS between the proxies.
        tls: Sp<FleetTls> = req;
    }
}

impl FleetRaft {
    /// Names and addresses of all voters, including this proxy if it votes.
    pub fn voters(&self) -> impl Iterator<Item = (&Sp<String>, &Sp<ConfigAddress>)> {
        let own = self.name.as_ref().zip(self.address.as_ref());
        own.into_iter().chain(self.peers.iter())
    }
}

object! {
    /// Mutual TLS between the proxies of a Raft group. The files are reloaded when they change.
    FleetTls = "fleet.raft.tls" {
        /// A file with the CA certificates that verify the other proxies, or with the proxies' certificates themselves.
        ca: Sp<FilePath> = req;
        /// A file with this proxy's certificate, which it uses both as a server and as a client.
        cert: Sp<FilePath> = req;
        /// A file with the private key for `cert`.
        key: Sp<FilePath> = req;
        /// A DNS name that every proxy's certificate must contain. Set it if the CA also issues certificates for anything else.
        name: Option<Sp<String>> = none as "voters: the host of their address; clients: any";
    }
}

object! {
    /// A routing test describes a sample request and what should happen to it. Tests send no traffic, and are run by `bellwether check` and before every reload.
    Test = "test" {
        /// The method and URL of the sample request, such as `GET https://shop.example/api`.
        request: Sp<String> = req;
        /// The name of the listener on which the request arrives.
        listener: Option<Sp<String>> = none as "first that fits";
        /// The workload whose proxy receives the request, as `NAMESPACE/ACCOUNT`, for testing routes with `workloads`.
        workload: Option<Sp<String>> = none as "an explicit `runtime.workload`; otherwise routes with `workloads` are skipped";
        /// The SPIFFE ID in the client's certificate.
        peer: Option<Sp<String>> = none as "no certificate";
        /// The headers of the sample request.
        headers: Option<Sp<Map<String>>> = none;
        /// The body of the sample request, in case the route's `operation` inspects it.
        body: Option<Sp<String>> = none;
        /// What must happen to the request for the test to pass.
        expect: Sp<Expect> = req;
    }
}

object! {
    /// The expected result of a routing test. Only the keys that you set are compared.
    Expect = "test.expect" {
        /// The name of the route that the request must match.
        route: Option<Sp<String>> = none;
        /// The name of the cluster to which the request must go.
        cluster: Option<Sp<String>> = none;
        /// The status with which the proxy itself must respond: that of a direct response or redirect, 404 if no route matches, or 403 from `allow.peers`.
        status: Option<Sp<u32>> = none in (100, 599);
        /// The URL to which the request must be redirected.
        location: Option<Sp<String>> = none;
        /// The path that the service must receive, after any `rewrite`.
        path: Option<Sp<String>> = none;
        /// Whether the request must be classified as a read or as a write.
        operation: Option<Sp<Operation>> = none;
    }
}

impl AdminAuth {
    /// True if the block names no token.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.bearer_token.is_none() && self.viewer_token.is_none() && self.heartbeat_token.is_none()
    }
}
