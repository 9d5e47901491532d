//! The process: admin listener, threads, draining, reload, fleet, and the tests of a configuration, as written.

use std::time::Duration;

use bellwether_core::Mode;
use bellwether_core::group::Operation;

use super::table::{Many, Map, Sp, object, words};
use super::tls::{ClusterTls, ListenerTls};
use super::units::{Auto, ConfigAddress, FilePath, OutputPath, RedisUrl, Secret, Size, WordOr};

words! {
    /// Reaction if the shared store cannot be reached.
    OnLoss: "reaction", "reactions" { Local = "local", Reject = "reject" }
}

object! {
    /// The admin listener: API, dashboard, metrics.
    Admin = "admin" {
        /// an address other than loopback requires `auth` or `read_only`
        address: Sp<ConfigAddress> = "127.0.0.1:9900";
        /// the web page
        dashboard: Sp<bool> = "true";
        /// refuses requests that change something
        read_only: Sp<bool> = "false";
        /// access tokens
        auth: Option<Sp<AdminAuth>> = none;
        /// TLS for operators
        tls: Sp<Option<ListenerTls>> = "off";
    }
}

object! {
    /// Access tokens of the admin listener.
    AdminAuth = "admin.auth" {
        /// use `${file:…}`
        bearer_token: Option<Sp<Secret>> = none;
        /// read only
        viewer_token: Option<Sp<Secret>> = none;
        /// allows heartbeats of endpoints, nothing else
        heartbeat_token: Option<Sp<Secret>> = none;
    }
}

object! {
    /// The process.
    Runtime = "runtime" {
        /// auto = the CPU quota of the cgroup
        worker_threads: Sp<WordOr<Auto, u32>> = "auto" in (1, 1_024);
        /// graceful shutdown
        drain: Sp<Drain> = "{}";
        /// automatic reload of the file
        reload: Sp<Reload> = "{}";
        /// the zone of this proxy, for `load_balancing.zone_aware`
        zone: Option<Sp<String>> = none as "$BELLWETHER_ZONE";
        /// `NAMESPACE/ACCOUNT` of the application behind this proxy, for the `workloads` of routes
        workload: Option<Sp<String>> = none as "$BELLWETHER_WORKLOAD";
        /// keys for session tokens, the same for all proxies of a service; the first one signs
        session_keys: Option<Sp<Many<Secret>>> = none as "random: tokens of other proxies are not believed";
        /// load shedding when the proxy is short of memory, descriptors or CPU
        overload: Sp<Option<Overload>> = "{}" as "on";
        /// a proxy that is short of CPU or memory waits longer before it blames an endpoint; written counts and times hold all the same
        self_health: Sp<bool> = "true";
        /// how far the windows of HTTP/2 and HTTP/3 streams grow for distant peers
        flow_control: Sp<FlowControl> = "{}";
        /// disk space for routes with `buffer`
        buffer: Sp<super::content::BufferSpace> = "{}";
        /// file that keeps learned state over a restart: endpoints, breakers, leaders
        state_file: Option<Sp<OutputPath>> = none as "$BELLWETHER_STATE_FILE";
    }
}

object! {
    /// Load shedding when the proxy is short of memory, descriptors or CPU.
    Overload = "runtime.overload" {
        /// observe = levels are shown, but nothing is dropped
        mode: Sp<Mode> = "enforce";
        /// memory that the process may use
        max_memory: Option<Sp<Size>> = none as "limit of the control group, else physical memory";
    }
}

object! {
    /// Bytes that peers may send ahead on HTTP/2 and HTTP/3 streams.
    FlowControl = "runtime.flow_control" {
        /// greatest window of one stream, which is the most that it gets in a round trip; over HTTP/3 1.75 MiB at most
        max_window: Sp<Size> = "4MiB" in (256 * 1024, 256 * 1024 * 1024);
        /// memory by which all windows together may grow; one takes at most a quarter of what the others leave
        budget: Sp<Size> = "128MiB";
    }
}

object! {
    /// Graceful shutdown.
    Drain = "runtime.drain" {
        /// time in which the proxy is not ready but still accepts connections
        min: Sp<Duration> = "15s" as "5s sidecar, 15s edge; 2s for a stop outside Kubernetes and systemd";
        /// then the process exits; requests that are cut off are counted in the log (exit code 8)
        max: Sp<Duration> = "60s" as "30s sidecar, 60s edge; 6s for a stop in Docker without `min`";
        /// outbound listeners stay until the application has closed its connections
        wait_for_app: Sp<bool> = "false" as "true in profile sidecar";
    }
}

object! {
    /// Automatic reload of the file.
    Reload = "runtime.reload" {
        /// reloads when the file changes, also through a symbolic link
        watch: Sp<bool> = "true";
        /// time without further changes before the file is read
        debounce: Sp<Duration> = "250ms";
    }
}

object! {
    /// State that proxies share.
    Fleet = "fleet" {
        /// keeps rate limits with `scope: fleet` and session tokens with `store: fleet`
        redis: Option<Sp<FleetRedis>> = none;
        /// the proxies themselves keep the leases of clusters with `leader.elect` that name no registry
        raft: Option<Sp<FleetRaft>> = none;
        /// proxies with the same name share
        name: Sp<String> = "default";
        /// if Redis does not answer within 20 ms: local = each proxy goes on alone, reject = 503 `fleet_unavailable`
        on_loss: Sp<OnLoss> = "local";
    }
}

object! {
    /// Redis 5 or later, but no Redis Cluster.
    FleetRedis = "fleet.redis" {
        /// `redis://host:6379/0`, `rediss://` for TLS, or `unix:/run/redis.sock`; if one does not respond, the next one is asked
        url: Sp<Many<RedisUrl>> = req;
        /// the addresses are Sentinels, which know the primary by this name, such as `mymaster`
        sentinel: Option<Sp<String>> = none;
        /// user that may run scripts and use all keys that begin with `bellwether:`; needs `password`
        user: Option<Sp<String>> = none as "the default user";
        /// password of that user
        password: Option<Sp<Secret>> = none;
        /// for `rediss://`, also to Sentinels
        tls: Sp<ClusterTls> = "true" as "system roots";
    }
}

object! {
    /// Three or five proxies that vote. Further proxies leave out `name`, `address` and `file`, and ask the voters.
    FleetRaft = "fleet.raft" {
        /// name of this voter; a change needs a restart
        name: Option<Sp<String>> = none;
        /// address at which this voter listens and the others reach it; a change needs a restart
        address: Option<Sp<ConfigAddress>> = none;
        /// file for its vote and log, created at the first start; a change needs a restart
        file: Option<Sp<OutputPath>> = none;
        /// addresses of the other voters, by name
        peers: Sp<Map<ConfigAddress>> = req;
        /// mutual TLS between the proxies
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
    /// Mutual TLS between proxies. The files are watched, and reloaded on change.
    FleetTls = "fleet.raft.tls" {
        /// authorities that sign the certificates of the proxies, or these certificates themselves
        ca: Sp<FilePath> = req;
        /// certificate of this proxy, as a server and as a client
        cert: Sp<FilePath> = req;
        /// key of the certificate
        key: Sp<FilePath> = req;
        /// DNS name that the certificates of all proxies must have; needed if `ca` signs for others too
        name: Option<Sp<String>> = none as "voters: the host of their address; clients: any";
    }
}

object! {
    /// A request and the route that it must take.
    Test = "test" {
        /// `GET https://shop.example/api`
        request: Sp<String> = req;
        /// the listener that receives it
        listener: Option<Sp<String>> = none as "first that fits";
        /// `NAMESPACE/ACCOUNT` of the proxy that receives it
        workload: Option<Sp<String>> = none as "`runtime.workload` as written, else no route with `workloads`";
        /// SPIFFE ID of the client
        peer: Option<Sp<String>> = none as "no certificate";
        /// request headers
        headers: Option<Sp<Map<String>>> = none;
        /// request body, if `operation` depends on it
        body: Option<Sp<String>> = none;
        /// the expected result
        expect: Sp<Expect> = req;
    }
}

object! {
    /// The expected result of a test.
    Expect = "test.expect" {
        /// name of the route
        route: Option<Sp<String>> = none;
        /// name of the cluster
        cluster: Option<Sp<String>> = none;
        /// direct responses, redirects, 404, and the 403 of `allow.peers`
        status: Option<Sp<u32>> = none in (100, 599);
        /// target of a redirect
        location: Option<Sp<String>> = none;
        /// after rewrite
        path: Option<Sp<String>> = none;
        /// classification as a read or a write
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
