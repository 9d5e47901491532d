//! Settings of a listener for PostgreSQL, beside those that it shares with [TCP listeners](crate::Tcp).

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::allow::AllowedNetworks;
use crate::compile::CompileContext;
use crate::route::policy;
use crate::{LeaderTerms, Listener, OnLeaderChange, Tcp, TcpTarget, allow, guard};
use bellwether_cluster::active_breaker::BreakerSpec;
use bellwether_config::Sp;
use bellwether_config::edge::AllowList;
use bellwether_config::policy::OnLost;
use bellwether_config::postgres::{ListenerPostgres, PostgresPool};
use bellwether_config::units::AddressItem;
use bellwether_consistency::group::consistency::{OnStale, ReadFrom};
use bellwether_consistency::group::{Operation, ReadPolicy};
use bellwether_remote::Password;

/// Rules for its sessions.
#[derive(Debug)]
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
    /// The extensions and languages whose functions pin a session.
    pub pinning_extensions: Arc<[String]>,
}

/// The sizes that are configured for one role or database.
#[derive(Clone, Copy, Debug, Default)]
pub struct PoolSizes {
    pub(crate) size: Option<usize>,
    pub(crate) min_size: Option<usize>,
}

/// Settings of the pools of a listener.
#[derive(Debug)]
pub struct PoolSettings {
    /// Connections for one role and database at one member.
    pub size: usize,
    /// Longest wait for one.
    pub wait: Duration,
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
        let pool = self.pool.as_ref()?;
        let own = [pool.roles.get(role), pool.databases.get(database)];
        let size = (own.iter().find_map(|sizes| (*sizes)?.size)).unwrap_or(pool.size);
        let min_size = (own.iter().find_map(|sizes| (*sizes)?.min_size)).unwrap_or(pool.min_size);
        Some(PoolLimits {
            size,
            min_size: min_size.min(size),
            idle_timeout: pool.idle_timeout,
            lifetime: pool.lifetime,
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
            .zip(self.postgres.as_deref())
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
}

/// Each session is a connection that writes. The policy chooses among the replicas for its reads.
pub(crate) fn connections(
    name: &str,
    written: &ListenerPostgres,
    cx: &mut CompileContext<'_>,
) -> Option<Tcp> {
    let metrics = cx.registry.recorder().tcp(name);
    metrics.show_postgres();
    if written.pool.value.is_some() {
        metrics.show_postgres_pool();
    }
    let consistency = &written.consistency;
    Some(Tcp {
        target: TcpTarget::Cluster(cx.cluster(&written.cluster)?),
        idle_timeout: written.idle_timeout.value,
        terms: LeaderTerms {
            operation: Operation::Write,
            policy: ReadPolicy {
                level: policy::level(
                    consistency.policy.value,
                    consistency.max_staleness.as_deref().copied(),
                ),
                wait: consistency.wait_for_replica.value.unwrap_or_default(),
                read_from: ReadFrom::Replica,
                on_stale: OnStale::Reject,
                ..ReadPolicy::default()
            },
            on_leader_change: OnLeaderChange::Close,
        },
        allow: networks(&written.allow, cx),
        metrics,
    })
}

pub(crate) fn sessions(written: &ListenerPostgres, cx: &mut CompileContext<'_>) -> Postgres {
    let users = written.users.iter().flat_map(|users| users.iter());
    let roles = written.allow_roles.iter().flat_map(|roles| roles.iter());
    Postgres {
        users: users
            .map(|(role, password)| (role.value.clone(), password.reveal().into()))
            .collect(),
        is_strict: written.consistency.on_lost.value == OnLost::Reject,
        breaker: guard::of_postgres(written, cx),
        roles: roles
            .map(|(role, allowed)| (role.value.clone(), networks(allowed, cx)))
            .collect(),
        trust: (written.trust.as_ref()).map(|trusted| allow::networks(Some(trusted), cx)),
        pool: written.pool.value.as_ref().map(pool),
        pinning_extensions: names(&written.pinning_extensions).collect(),
    }
}

fn pool(written: &PostgresPool) -> PoolSettings {
    let count = |written: &Option<Sp<u32>>| written.as_ref().map(|count| count.value as usize);
    let [databases, roles] = [&written.databases, &written.roles].map(|map| {
        (map.iter().flat_map(|map| map.iter()))
            .map(|(name, sizes)| {
                let (size, min_size) = (count(&sizes.size), count(&sizes.min_size));
                (name.value.clone(), PoolSizes { size, min_size })
            })
            .collect()
    });
    PoolSettings {
        size: written.size.value as usize,
        wait: written.wait.value,
        min_size: written.min_size.value as usize,
        idle_timeout: written.idle_timeout.value,
        lifetime: written.lifetime.value,
        databases,
        roles,
        console: names(&written.console).collect(),
    }
}

fn names(written: &[Sp<String>]) -> impl Iterator<Item = String> {
    written.iter().map(|name| name.value.clone())
}

fn networks(allowed: &AllowList<AddressItem>, cx: &mut CompileContext<'_>) -> AllowedNetworks {
    allow::networks(Some(&allowed.0).filter(|networks| !networks.is_empty()), cx)
}

pub(crate) fn captured(cx: &mut CompileContext<'_>) -> Option<CapturedPostgres> {
    let all = cx.document.config.captured_postgres();
    all.map(|(name, written)| {
        Some((
            name.as_str().into(),
            connections(name, written, cx)?.into(),
            sessions(written, cx),
        ))
    })
    .collect()
}
