//! Listeners for PostgreSQL, as written.

use std::time::Duration;

use super::edge::AllowList;
use super::policy::{BreakerScope, CircuitBreaker, ConsistencyPolicy, OnLost};
use super::table::{Many, Map, Sp, object};
use super::units::{AddressItem, MaxStaleness, Secret};
use super::{Config, effective};

object! {
    /// A [PostgreSQL listener](postgres.md) sends writes to the primary, and can send reads to replicas and pool connections. As a shorthand, you can give just the value of `cluster`.
    ListenerPostgres = "listener.postgres", short cluster {
        /// The cluster of PostgreSQL servers. If it has no `leader`, each session stays on one server.
        cluster: Sp<String> = req;
        /// How fresh a replica must be to answer a read. By default, all queries run on the primary.
        consistency: Sp<PostgresConsistency> = "leader" for tenants;
        /// The client addresses that may connect.
        allow: Sp<AllowList<AddressItem>> = "off";
        /// The password of each database role, or its SCRAM or MD5 hash as in PgBouncer's `userlist.txt`. Use this if `leader.user` cannot read password verifiers from the server, as on managed services.
        users: Option<Sp<Map<Secret>>> = none;
        /// Closes a session that has run no transaction for this long.
        idle_timeout: Sp<Option<Duration>> = "off" in (1, u32::MAX) for tenants;
        /// Gives each replica a circuit breaker, which counts failed connections rather than failed queries. It never applies to the primary.
        circuit_breaker: Sp<Option<CircuitBreaker>> = "off";
        /// Maps each database role to the addresses from which it may log in. `"*"` covers the roles that are not listed. Clients must also pass `allow`.
        allow_roles: Option<Sp<Map<AllowList<AddressItem>>>> = none;
        /// The client addresses, besides the proxy's own, that may log in without a password when the server asks for none. The proxy checks the password of all other clients itself.
        trust: Option<Sp<Many<AddressItem>>> = none;
        /// Turns on connection pooling, so that many client sessions share a few server connections.
        pool: Sp<Option<PostgresPool>> = "off";
        /// The extensions and procedural languages that keep data for a session. A session that calls one of their volatile functions is [pinned](postgres-reference.md#pinned-sessions). A list that you set replaces the default one.
        pinning_extensions: Sp<Many<String>> = "[dblink, http, hypopg, orafce, pg_background, pg_variables, pgtt, session_variable, set_user, pljava, pllua, plluau, plperl, plperlu, plpython3u, plr, pltcl, pltclu, plv8]";
    }
}

object! {
    /// [Connection pooling](postgres-pool.md) gives a session a server connection only while it is running a transaction. As a shorthand, you can give just the value of `size`.
    PostgresPool = "listener.postgres.pool", short size {
        /// The maximum number of connections to each server for each combination of role and database, across all worker threads. Pinned sessions, such as those that hold an advisory lock, do not count.
        size: Sp<u32> = req in (1, 10_000);
        /// How long a transaction waits for a free connection before it fails with error 53300.
        wait: Sp<Duration> = "30s";
        /// The number of connections to the primary that are opened in advance when a client connects, and that `idle_timeout` leaves open.
        min_size: Sp<u32> = "0" in (0, 10_000);
        /// Closes a server connection that has not been used for this long. The last one stays open while the pool has clients.
        idle_timeout: Sp<Option<Duration>> = "10m" in (1, u32::MAX);
        /// Replaces a server connection between two transactions once it is this old, which frees the memory of its process.
        lifetime: Sp<Option<Duration>> = "1h" in (1, u32::MAX);
        /// Other sizes for individual databases.
        databases: Option<Sp<Map<PoolSizes>>> = none;
        /// Other sizes for individual roles. These take precedence over `databases`.
        roles: Option<Sp<Map<PoolSizes>>> = none;
        /// The roles that may use the [read-only console](postgres-pool.md#use-pgbouncers-console-and-exporters), by connecting to the database `pgbouncer`.
        console: Sp<Many<String>> = "[]";
    }
}

object! {
    /// The pool sizes of one role or database. As a shorthand, you can give just the value of `size`.
    PoolSizes = "listener.postgres.pool.sizes", short size {
        /// The maximum number of connections.
        size: Option<Sp<u32>> = none as "the pool's" in (1, 10_000);
        /// The minimum number of connections.
        min_size: Option<Sp<u32>> = none as "the pool's" in (0, 10_000);
    }
}

object! {
    /// Decides when a PostgreSQL read [may run on a replica](postgres.md#send-reads-to-replicas). As a shorthand, you can give just the value of `policy`.
    PostgresConsistency = "listener.postgres.consistency", short policy {
        /// `leader` runs every read on the primary. `read_your_writes` uses a replica once it has the commits of all clients, `bounded_staleness` while it is within `max_staleness`, and `eventual` however far it lags. `monotonic` and `strong` are not available.
        policy: Sp<ConsistencyPolicy> = "leader" for tenants;
        /// How far a replica may lag, as a duration or an amount of WAL. `bounded_staleness` requires it.
        max_staleness: Option<Sp<MaxStaleness>> = none for tenants;
        /// How long a `read_your_writes` read waits for its replica to catch up before it runs on the primary instead.
        wait_for_replica: Sp<Option<Duration>> = "5ms" for tenants;
        /// What happens to a session whose commits may have been lost in a failover. `reset` sends it a WARNING and continues, and `reject` closes it.
        on_lost: Sp<OnLost> = "reset" for tenants;
    }
}

impl ListenerPostgres {
    /// The `circuit_breaker`, with the defaults for endpoints.
    #[must_use]
    pub fn breaker(&self) -> Option<CircuitBreaker> {
        let mut breaker = self.circuit_breaker.value.clone()?;
        breaker.scope.value = BreakerScope::Endpoint;
        effective::complete(&mut breaker, true);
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
