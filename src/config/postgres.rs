//! Listeners for PostgreSQL, as written.

use std::time::Duration;

use super::edge::AllowList;
use super::policy::{BreakerScope, CircuitBreaker, ConsistencyPolicy, OnLost};
use super::table::{Many, Map, Sp, object};
use super::units::{Cidr, MaxStaleness, Secret};
use super::{Config, effective};

object! {
    /// A listener that speaks the protocol of PostgreSQL. A bare value is the cluster.
    ListenerPostgres = "listener.postgres", short cluster {
        /// the servers; without a `leader`, a session stays on one of them
        cluster: Sp<String> = req;
        /// which reads replicas may answer
        consistency: Sp<PostgresConsistency> = "leader";
        /// addresses that may connect
        allow: Sp<AllowList<Cidr>> = "off";
        /// role → password, where `leader.user` cannot read verifiers
        users: Option<Sp<Map<Secret>>> = none;
        /// closes sessions that have had no transaction for this long
        idle_timeout: Sp<Option<Duration>> = "off" in (1, u32::MAX);
        /// for connections to each endpoint but the primary
        circuit_breaker: Sp<Option<CircuitBreaker>> = "off";
    }
    later LaterListenerPostgres in users {
        /// role → addresses from which it may log in, besides `allow`; `"*"` stands for all other roles
        allow_roles: Option<Sp<Map<AllowList<Cidr>>>> = none;
        /// addresses that need no password where the server asks for none, besides the proxy's own
        trust: Option<Sp<Many<Cidr>>> = none;
        /// lets idle sessions lend their connections
        pool: Sp<Option<PostgresPool>> = "off";
    }
}

object! {
    /// Connections that sessions share. A bare number is `size`.
    PostgresPool = "listener.postgres.pool", short size, #[non_exhaustive] {
        /// connections for one role and database at each member, over all workers; bound sessions have their own
        size: Sp<u32> = req in (1, 10_000);
        /// longest wait of a transaction for one of them
        wait: Sp<Duration> = "30s";
    }
}

object! {
    /// Reads on replicas. A bare value is `policy`.
    PostgresConsistency = "listener.postgres.consistency", short policy {
        /// `leader` = none; `read_your_writes` sees the commits of all clients; `monotonic` and `strong` are not possible
        policy: Sp<ConsistencyPolicy> = "leader";
        /// required by `bounded_staleness`: a time, or a size of WAL
        max_staleness: Option<Sp<MaxStaleness>> = none;
        /// with `read_your_writes`: longest wait for a replica to catch up, before the primary answers
        wait_for_replica: Sp<Option<Duration>> = "5ms";
        /// if a failover may have lost commits of a session: reset = a WARNING; reject = the session is closed
        on_lost: Sp<OnLost> = "reset";
    }
}

impl ListenerPostgres {
    /// The `circuit_breaker`, with the defaults for endpoints.
    #[must_use]
    pub fn breaker(&self) -> Option<CircuitBreaker> {
        let mut breaker = self.circuit_breaker.value.clone()?;
        breaker.scope.value = BreakerScope::Endpoint;
        effective::complete(&mut breaker);
        Some(breaker)
    }
}

impl Config {
    /// Names and settings of the listeners for PostgreSQL, and of the clusters that serve captured calls as one.
    pub fn postgres_listeners(&self) -> impl Iterator<Item = (&Sp<String>, &Sp<ListenerPostgres>)> {
        self.listeners
            .iter()
            .filter_map(|(name, listener)| Some((name, listener.postgres.as_ref()?)))
            .chain(self.captured_postgres())
    }

    /// Names of the clusters with `service.postgres`, and its settings.
    pub fn captured_postgres(&self) -> impl Iterator<Item = (&Sp<String>, &Sp<ListenerPostgres>)> {
        self.clusters
            .iter()
            .filter_map(|(name, cluster)| Some((name, cluster.service.as_ref()?.postgres.as_ref()?)))
    }

    /// True if one of them uses this cluster.
    #[must_use]
    pub fn speaks_postgres_to(&self, cluster: &str) -> bool {
        self.postgres_listeners()
            .any(|(_, postgres)| postgres.cluster.value == cluster)
    }
}
