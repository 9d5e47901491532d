//! Settings of a listener for PostgreSQL, beside those that it shares with [TCP listeners](super::Tcp).

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::edge::AllowedNetworks;
use super::{Listener, Tcp};
use bellwether_cluster::active_breaker::BreakerSpec;
use bellwether_remote::Password;

/// Rules for its sessions.
#[derive(Debug, Default)]
pub struct Postgres {
    /// Passwords by role.
    pub users: HashMap<String, Password>,
    /// True if a session ends whose commits may be lost.
    pub is_strict: bool,
    /// Breaker of each endpoint.
    pub breaker: Option<BreakerSpec>,
    /// Addresses by role; `*` stands for all other roles.
    pub roles: HashMap<String, AllowedNetworks>,
    /// Addresses that need no password where the server asks for none.
    pub trust: Option<AllowedNetworks>,
    /// Set if sessions share connections.
    pub pool: Option<PoolSettings>,
    /// The other settings of `pool`.
    pub pool_controls: PoolControls,
    /// The extensions and languages whose functions pin a session.
    pub pinning_extensions: Arc<[String]>,
}

/// The sizes that are configured for one role or database.
#[derive(Clone, Copy, Debug, Default)]
pub struct PoolSizes {
    pub size: Option<usize>,
    pub min_size: Option<usize>,
}

/// What a listener's `pool` sets apart from its [`PoolSettings`].
#[derive(Debug, Default)]
pub struct PoolControls {
    pub min_size: usize,
    pub idle_timeout: Option<Duration>,
    pub lifetime: Option<Duration>,
    pub databases: HashMap<String, PoolSizes>,
    pub roles: HashMap<String, PoolSizes>,
    /// The roles that may use the console.
    pub console: Vec<String>,
}

/// The limits of the pool of one role and database.
#[derive(Clone, Copy, Debug)]
pub struct PoolLimits {
    pub size: usize,
    pub min_size: usize,
    pub idle_timeout: Option<Duration>,
    pub lifetime: Option<Duration>,
}

/// Limits of the pools of a listener.
#[derive(Clone, Copy, Debug, Default)]
pub struct PoolSettings {
    /// Connections for one role and database at one member.
    pub size: usize,
    /// Longest wait for one.
    pub wait: Duration,
}

impl Postgres {
    /// True if a role may log in from this address.
    #[must_use]
    pub fn admits(&self, role: &str, client: IpAddr) -> bool {
        let rule = self.roles.get(role).or_else(|| self.roles.get("*"));
        rule.is_none_or(|networks| networks.admit(client))
    }

    /// The limits for this role and database, if the listener has a pool.
    #[must_use]
    pub fn pool_limits(&self, role: &str, database: &str) -> Option<PoolLimits> {
        let controls = &self.pool_controls;
        let own = [controls.roles.get(role), controls.databases.get(database)];
        let size = (own.iter().find_map(|sizes| (*sizes)?.size)).unwrap_or(self.pool?.size);
        let min_size = (own.iter().find_map(|sizes| (*sizes)?.min_size)).unwrap_or(controls.min_size);
        Some(PoolLimits {
            size,
            min_size: min_size.min(size),
            idle_timeout: controls.idle_timeout,
            lifetime: controls.lifetime,
        })
    }
}

/// What an outbound listener has for each cluster with `service.postgres`: its name, and the settings of a listener.
pub type CapturedPostgres = Vec<(Arc<str>, Arc<Tcp>, Postgres)>;

impl Listener {
    /// Name and settings of all that speaks PostgreSQL here: the listener itself, or the clusters of captured calls.
    pub fn all_postgres(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<Tcp>, &Postgres)> {
        let own = self
            .tcp
            .as_ref()
            .zip(self.postgres())
            .map(|(tcp, postgres)| (&self.name, tcp, postgres));
        let captured = self.captured_postgres.as_deref().into_iter().flatten();
        own.into_iter()
            .chain(captured.map(|(name, tcp, postgres)| (name, tcp, postgres)))
    }

    /// The rules for sessions that belong to `tcp`, if it is for PostgreSQL.
    pub fn postgres_of(&self, tcp: &Arc<Tcp>) -> Option<&Postgres> {
        self.all_postgres()
            .find_map(|(_, own, postgres)| Arc::ptr_eq(own, tcp).then_some(postgres))
    }

    /// Set if the listener speaks PostgreSQL. It has `tcp` too.
    #[must_use]
    pub fn postgres(&self) -> Option<&Postgres> {
        self.postgres.as_deref()
    }
}
