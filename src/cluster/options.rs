//! Settings of a cluster that are newer than [`ClusterSettings`](crate::ClusterSettings), whose fields are released.
//!
//! The options travel with their cluster, so no way of making one can forget them. [`Cluster`] has no field to spare either: its
//! balancer carries them, which only this file knows.

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};

use bellwether_core::written::{Key, WrittenKeys};
use bellwether_wire::http2::client::Keepalive;

use crate::Cluster;
use crate::probe::Step;

/// Further settings of a cluster. A new key gets a field here.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct ClusterOptions {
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
    /// True if the proxy is ready before the endpoints have been found.
    pub skips_readiness: bool,
    /// True for `connect_timeout: auto`, which does not include TLS.
    pub has_auto_connect_timeout: bool,
    /// True if `max_requests_per_connection` is written, also as `off`.
    pub has_written_max_requests: bool,
    /// Settings of the overload protection; none if it is off.
    pub overload: Option<crate::OverloadOptions>,
    /// Value of `tenant`.
    #[doc(hidden)]
    pub tenant: Vec<bellwether_route::HashKey>,
    /// True if requests wait for a stalled primary beyond `leader.hold`, whose time limits are then defaults.
    pub waits_out_stalls: bool,
    /// True if `leader.max_age` is set, so that it does not follow Patroni's `ttl`.
    #[doc(hidden)]
    pub has_explicit_max_age: bool,
    /// True if the configuration names a single server, or only applications in front of a single database.
    #[doc(hidden)]
    pub lists_one_server: bool,
    /// True if a replica's server error is taken as a sign that the read has tried to write.
    pub learns_writing_reads: bool,
}

static DEFAULTS: LazyLock<Arc<ClusterOptions>> = LazyLock::new(Arc::default);

impl Cluster {
    /// Further settings; the defaults if it was given none.
    #[inline]
    pub fn options(&self) -> &ClusterOptions {
        self.balancer.attachment().unwrap_or_else(|| &**DEFAULTS)
    }

    /// The same, to keep.
    pub fn shared_options(&self) -> Arc<ClusterOptions> {
        self.balancer
            .shared_attachment()
            .unwrap_or_else(|| Arc::clone(&DEFAULTS))
    }

    /// Gives the cluster its options.
    #[must_use]
    pub fn with_options(mut self, options: Arc<ClusterOptions>) -> Self {
        self.balancer.attach(options);
        self
    }

    /// Tells the state that outlives a reload which settings are in force. Call it before the cluster serves.
    pub fn activate(&self) {
        self.state.overrides.clear();
        self.tell_state(self.options().written);
        if let Some(leadership) = &self.leadership {
            leadership
                .group
                .set_name_servers(self.options().name_servers.clone());
        }
    }

    /// The queue and the statistics serve requests of several snapshots at once, so they follow the latest.
    pub(crate) fn tell_state(&self, keys: WrittenKeys) {
        self.state.latest_limits.set(&self.settings);
        self.state.gate.freed();
        let is_fifo = keys.has(Key::QueueTimeout);
        if self.state.written.replace(keys).has(Key::QueueTimeout) != is_fifo {
            self.state.gate.set_fifo(is_fifo);
        }
        for stats in (self.endpoints.iter()).filter_map(|endpoint| endpoint.stats.as_ref()) {
            stats.set_written(keys);
        }
    }
}
