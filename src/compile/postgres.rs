//! Listeners for PostgreSQL.

use bellwether_core::group::consistency::{OnStale, ReadFrom};
use bellwether_core::group::{Operation, ReadPolicy};

use super::{CompileContext, allow, breaker, policy};
use bellwether_config::Sp;
use bellwether_config::edge::AllowList;
use bellwether_config::policy::OnLost;
use bellwether_config::postgres::{ListenerPostgres, PostgresPool};
use bellwether_config::units::AddressItem;
use bellwether_snapshot::edge::AllowedNetworks;
use bellwether_snapshot::postgres::{CapturedPostgres, PoolControls, PoolSettings, PoolSizes, Postgres};
use bellwether_snapshot::{LeaderTerms, OnLeaderChange, Tcp, TcpTarget};

/// Each session is a connection that writes. The policy chooses among the replicas for its reads.
pub(super) fn connections(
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

pub(super) fn sessions(written: &ListenerPostgres, cx: &mut CompileContext<'_>) -> Postgres {
    let mut settings = Postgres::default();
    let users = written.users.iter().flat_map(|users| users.iter());
    settings.users = users
        .map(|(role, password)| (role.value.clone(), password.reveal().into()))
        .collect();
    settings.is_strict = written.consistency.on_lost.value == OnLost::Reject;
    settings.breaker = breaker::of_postgres(written, cx);
    let roles = written.allow_roles.iter().flat_map(|roles| roles.iter());
    settings.roles = roles
        .map(|(role, allowed)| (role.value.clone(), networks(allowed, cx)))
        .collect();
    settings.trust = (written.trust.as_ref()).map(|trusted| allow::networks(Some(trusted), cx));
    settings.pool = written.pool.value.as_ref().map(|written| {
        let mut pool = PoolSettings::default();
        (pool.size, pool.wait) = (written.size.value as usize, written.wait.value);
        pool
    });
    settings.pool_controls = (written.pool.value.as_ref().map(pool_controls)).unwrap_or_default();
    settings.pinning_extensions = names(&written.pinning_extensions).collect();
    settings
}

fn pool_controls(written: &PostgresPool) -> PoolControls {
    let count = |written: &Option<Sp<u32>>| written.as_ref().map(|count| count.value as usize);
    let [databases, roles] = [&written.databases, &written.roles].map(|map| {
        (map.iter().flat_map(|map| map.iter()))
            .map(|(name, sizes)| {
                let (size, min_size) = (count(&sizes.size), count(&sizes.min_size));
                (name.value.clone(), PoolSizes { size, min_size })
            })
            .collect()
    });
    PoolControls {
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

pub(super) fn captured(cx: &mut CompileContext<'_>) -> Option<CapturedPostgres> {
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
