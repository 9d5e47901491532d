//! Settings of a cluster in one snapshot.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::adaptive::Range;
use bellwether_core::written::{Key, WrittenKeys};
use bellwether_core::{Mode, budget, outlier, panic};

use super::probe::Step;
use super::{Cluster, liveness};
use bellwether_message::sticky::StickyCookie;
use bellwether_net::proxy_protocol;
use bellwether_route::HashKey;
use bellwether_wire::http2::client::Keepalive;

/// Protocol spoken to endpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Protocol {
    /// The protocol that ALPN selects over TLS, HTTP/1.1 otherwise; for gRPC calls HTTP/2, if the endpoint speaks it.
    Auto,
    /// HTTP/1.1.
    Http1,
    /// HTTP/2, over plain TCP with prior knowledge.
    Http2,
}

/// Settings of a cluster.
#[derive(Debug, Clone, PartialEq)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct ClusterSettings {
    /// Protocol towards endpoints.
    pub protocol: Protocol,
    /// True if with `Protocol::Auto` a client that has chosen HTTP/2 by itself gets it from endpoints that speak it.
    pub keeps_version: bool,
    /// Settings for endpoints that may have sidecars; `None` outside a mesh.
    pub mesh: Option<super::MeshSettings>,
    /// Time limit for the TCP, TLS and HTTP/2 handshakes together.
    pub connect_timeout: Duration,
    /// True if a connection waits longer than that for an endpoint that accepts others.
    pub waits_for_accept: bool,
    /// True if connections are meant for the sidecars of the endpoints, also where one is the proxy's own pod.
    pub is_to_sidecars: bool,
    /// Interval of the kernel's TCP keep-alive probes.
    pub tcp_keepalive: Option<Duration>,
    /// Version of the PROXY header sent first on every connection.
    pub proxy_protocol: Option<proxy_protocol::ProxyVersion>,
    /// Greatest number of connections to one endpoint, over all workers.
    pub max_connections: Option<u32>,
    /// Greatest number of idle connections to one endpoint, over all workers; or [`Self::IDLE_AS_NEEDED`].
    pub max_idle: usize,
    /// Time after which an idle connection is closed. `None` derives it from what the endpoint announces or shows.
    pub idle_timeout: Option<Duration>,
    /// Number of exchanges after which a connection is closed.
    pub max_requests: Option<u32>,
    /// Greatest number of requests in flight in the whole cluster.
    pub max_in_flight: Option<u32>,
    /// Greatest number of requests in flight at one endpoint.
    pub max_in_flight_per_endpoint: Option<u32>,
    /// Greatest number of requests that wait for a place.
    pub max_queue: u32,
    /// Longest time that a request waits for a place.
    pub queue_timeout: Duration,
    /// Limit that follows response times; `None` when off.
    pub adaptive: Option<AdaptiveLimit>,
    /// Time in which a new endpoint grows to its full share of the traffic.
    pub slow_start: Option<Duration>,
    /// True if an endpoint can take itself out of service with a response header ([`bellwether_message::fail`]). Only with health
    /// checks or heartbeats, because nothing else would notice that it is back.
    pub heeds_answers: bool,
    /// Detection of silent endpoints; `None` when off.
    pub heartbeat: Option<liveness::HeartbeatSettings>,
    /// Outlier detection: conditions and durations of ejections; `None` when off.
    pub outlier: Option<outlier::OutlierSettings>,
    /// True if ejected endpoints get copies of requests, to find out early that they work again.
    pub rehearsals: bool,
    /// Threshold of available endpoints below which the cluster panics, and the behaviour then; `None` when off.
    pub panic: Option<panic::PanicSettings>,
    /// Limit on retries as a share of the requests; `None` for no limit.
    pub retry_budget: Option<budget::BudgetSettings>,
    /// Zone of this proxy, if the configuration or the environment names it.
    pub zone: Option<Arc<str>>,
    /// True if near endpoints are preferred.
    pub is_zone_aware: bool,
    /// Value of `drain_zones`.
    pub drained_zones: Vec<String>,
    /// Parts of the request that hashing policies hash.
    pub hash_on: Vec<HashKey>,
    /// Multiple of its share of the load above which a key passes its endpoint over; `None` for no bound.
    pub load_bound: Option<f32>,
    /// Cookie that keeps a client at one endpoint; `None` when off.
    pub sticky: Option<Arc<StickyCookie>>,
    /// Keys that displace an automatic rule.
    pub written: WrittenKeys,
    /// Regular PINGs of new HTTP/2 connections.
    pub keepalive: Option<Keepalive>,
    /// True if a listener speaks PostgreSQL to the cluster. TLS then has to be requested.
    pub is_postgres: bool,
    /// Value of `health_check.steps`.
    pub check_steps: Option<Arc<[Step]>>,
    /// Value of `resolvers`; none for those of the system.
    pub name_servers: Option<Vec<SocketAddr>>,
    /// True if the proxy is not ready until the endpoints have been found.
    pub delays_readiness: bool,
    /// True for `connect_timeout: auto`, which does not include TLS.
    pub has_auto_connect_timeout: bool,
    /// True if `max_requests_per_connection` is written, also as `off`.
    pub has_written_max_requests: bool,
    /// Settings of the overload protection; none if it is off.
    pub overload: Option<crate::OverloadOptions>,
    /// Value of `tenant`.
    pub tenant: Vec<HashKey>,
    /// True if requests wait for a stalled primary beyond `leader.hold`, whose time limits are then defaults.
    pub waits_out_stalls: bool,
    /// True if `leader.max_age` is set, so that it does not follow Patroni's `ttl`.
    pub has_explicit_max_age: bool,
    /// True if the configuration names a single server, or only applications in front of a single database.
    pub lists_one_server: bool,
    /// True if a replica's server error is taken as a sign that the read has tried to write.
    pub learns_writing_reads: bool,
}

impl ClusterSettings {
    /// Value of `max_idle` with which the number of idle connections follows the load.
    pub const IDLE_AS_NEEDED: usize = usize::MAX;

    /// Longest wait of a request that could be served elsewhere instead: by a fallback cluster, or, if it has its place and only
    /// lacks a connection, by another endpoint.
    pub fn short_wait(&self) -> Duration {
        match self.written.has(Key::QueueTimeout) {
            true => self.queue_timeout,
            false => self.queue_timeout.min(Duration::from_secs(1)),
        }
    }
}

/// Settings of a limit that follows response times.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct AdaptiveLimit {
    /// Enforcing limits refuse requests; others are only reported.
    pub mode: Mode,
    /// Bounds of the limit.
    pub range: Range,
}

impl Cluster {
    /// Tells the state that outlives a reload which settings are in force. Call it before the cluster serves.
    ///
    /// The queue and the statistics serve requests of several snapshots at once, so they follow the latest.
    pub fn activate(&self) {
        let keys = self.settings.written;
        self.state.latest_limits.set(&self.settings);
        self.state.gate.freed();
        for stats in (self.endpoints.iter()).filter_map(|endpoint| endpoint.stats.as_ref()) {
            stats.set_written(keys);
        }
        if let Some(leadership) = &self.leadership {
            leadership
                .group
                .set_name_servers(self.settings.name_servers.clone());
        }
    }
}
