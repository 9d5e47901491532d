//! Checks of listeners for PostgreSQL.

use bellwether_core::password_hash::Hash;

use super::databases::{key, no_effect};
use super::{cluster_exists, promises};
use crate::cluster::{Cluster, ProxyProtocolOut};
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::effective::Effective;
use crate::leader::Preset;
use crate::listener::Listener;
use crate::policy::{BreakerScope, ConsistencyPolicy};
use crate::postgres::ListenerPostgres;
use crate::table::Word as _;
use crate::{Config, Sp, advice};

pub(super) fn check(config: &Config, effective: &Effective, out: &mut Diagnostics) {
    own_passwords(effective, out);
    let of_listeners = config
        .listeners
        .iter()
        .filter_map(|(name, listener)| Some((name, listener.postgres.as_ref()?, Some(listener))));
    let captured = config
        .captured_postgres()
        .map(|(name, postgres)| (name, postgres, None));
    for (name, postgres, listener) in of_listeners.chain(captured) {
        if let Some(listener) = listener {
            other_actions(listener, out);
        }
        keys(postgres, out);
        pool_sizes(postgres, out);
        verifiers(postgres, out);
        cluster_exists(
            config,
            &format!("listener `{}`", name.value),
            "sends to",
            &postgres.cluster,
            out,
        );
        let is_read = config
            .clusters
            .get(&postgres.cluster)
            .is_some_and(|written| !out.has_errors_within(written.span));
        let index = config.clusters.position(&postgres.cluster).filter(|_| is_read);
        if let Some((declared, cluster)) = index.and_then(|index| effective.clusters.get(index)) {
            servers(postgres, declared, cluster, out);
            if let Some(listener) = listener {
                relayed_tls(listener, postgres, cluster, out);
            }
            health_check(cluster, out);
            pool(postgres, cluster, out);
        }
    }
}

fn other_actions(listener: &Listener, out: &mut Diagnostics) {
    let capture = Some(&listener.original_destination).filter(|capture| capture.value.is_some());
    for (name, at) in [
        ("tcp", key(listener.tcp.as_ref())),
        ("sni", key(listener.sni.as_ref())),
        ("original_destination", key(capture)),
    ] {
        if let Some(at) = at {
            out.push(no_effect(
                name,
                at,
                "`postgres` handles every connection on this listener",
            ));
        }
    }
}

fn keys(postgres: &ListenerPostgres, out: &mut Diagnostics) {
    let (policy, bound) = (
        &postgres.consistency.policy,
        postgres.consistency.max_staleness.as_ref(),
    );
    promises::needs_bound(policy, bound, out);
    if let Some(bound) = bound.filter(|_| policy.value != ConsistencyPolicy::BoundedStaleness) {
        out.push(no_effect(
            "max_staleness",
            bound.key,
            "it applies only to `policy: bounded_staleness`",
        ));
    }
    // `config show` writes the default of routes.
    if let Some(breaker) = &postgres.circuit_breaker.value
        && breaker.scope.value == BreakerScope::Cluster
    {
        out.push(no_effect(
            "scope",
            breaker.scope.key,
            "here each endpoint has its own breaker",
        ));
    }
}

/// A verifier has four parts, of which the last two are keys in base64.
fn verifiers(postgres: &ListenerPostgres, out: &mut Diagnostics) {
    for (role, entry) in postgres.users.iter().flat_map(|users| users.iter()) {
        let parts: Vec<_> = entry.reveal().split(['$', ':']).collect();
        let is_whole = matches!(parts[..], [_, iterations, salt, stored, server]
            if iterations.parse::<u32>().is_ok() && !salt.is_empty() && [stored.len(), server.len()] == [44; 2]);
        if Hash::of(entry.reveal()) == Some(Hash::Scram) && !is_whole {
            out.push(
                Diagnostic::error("E0519", format!("the SCRAM verifier of `{}` is incomplete", role.value))
                    .at(role.span, "nobody could log in as this role")
                    .help("copy the whole value of `rolpassword` from `pg_authid`, and keep the shell from expanding its `$` signs"),
            );
        }
    }
}

/// A hash lets the proxy check a client, but it has no client when it logs in by itself.
fn own_passwords(effective: &Effective, out: &mut Diagnostics) {
    for (_, cluster) in effective.clusters.iter().filter(|(_, cluster)| logs_in(cluster)) {
        let password = (cluster.leader.value.as_ref()).and_then(|leader| leader.password.as_ref());
        if let Some(password) = password.filter(|password| Hash::of(password.reveal()).is_some()) {
            out.push(
                Diagnostic::error("E0519", "the proxy cannot log in with the hash of a password")
                    .at(password.key, "this is how the server stores the password")
                    .help("write the password itself; hashes work only in `postgres.users`"),
            );
        }
    }
}

/// An inherited minimum gives way to a smaller size, but one that stands beside its size contradicts it.
fn pool_sizes(postgres: &ListenerPostgres, out: &mut Diagnostics) {
    let Some(pool) = &postgres.pool.value else {
        return;
    };
    let maps = pool.databases.iter().chain(&pool.roles);
    let own = (maps.flat_map(|map| map.iter()))
        .filter_map(|(_, sizes)| sizes.min_size.as_ref().zip(sizes.size.as_ref()));
    for (min, size) in own.chain([(&pool.min_size, &pool.size)]) {
        if min.value > size.value {
            out.push(
                Diagnostic::error("E0312", "the pool's `min_size` is larger than its `size`")
                    .at(
                        min.span,
                        format!("the pool has at most {} connections", size.value),
                    )
                    .help("lower `min_size`, or raise `size`"),
            );
        }
    }
}

/// Channel binding is there to stop a relay.
fn relayed_tls(listener: &Listener, postgres: &ListenerPostgres, cluster: &Cluster, out: &mut Diagnostics) {
    if listener.tls.value.is_some()
        && cluster.tls.value.is_some()
        && postgres
            .users
            .as_ref()
            .is_none_or(|users| users.iter().next().is_none())
        && !logs_in(cluster)
    {
        out.push(
            Diagnostic::warning(
                "W0517",
                "with TLS on both sides, logins with SCRAM cannot be relayed",
            )
            .at(
                listener.tls.key,
                "libpq clients are refused, unless this is the database server's own certificate",
            )
            .help("list the passwords in `postgres.users`, or give the cluster a `leader` with a `user`"),
        );
    }
}

fn health_check(cluster: &Cluster, out: &mut Diagnostics) {
    let mut endpoints = cluster.endpoints.iter().flat_map(|list| list.iter());
    if let Some(check) = &cluster.health_check.value
        && (check.path.is_some() || check.grpc_service.is_some())
        && check.port.is_none()
        && endpoints.any(|endpoint| endpoint.health_check_port.is_none())
    {
        out.push(
            Diagnostic::error("E0514", "PostgreSQL would fail every health check over HTTP")
                .at(cluster.health_check.key, "this sends an HTTP request to the database's port")
                .help(
                    advice!("write " Set("health_check: {{ tcp: true }}") ", or set `port` to that of an HTTP agent"),
                ),
        );
    }
}

fn pool(postgres: &ListenerPostgres, cluster: &Cluster, out: &mut Diagnostics) {
    let (name, pool) = (&postgres.cluster.value, &postgres.pool);
    let (why, help) = match pool.value {
        Some(_) if !logs_in(cluster) => (
            "the proxy must read the catalog to track the state of a session",
            format!(
                "give `clusters.{name}.leader` the preset postgres or patroni, a `user` and its \
                 `password`, even for a single server"
            ),
        ),
        Some(_) if cluster.proxy_protocol.value != ProxyProtocolOut::Off => (
            "a PROXY header names one client for the whole connection",
            format!("remove `pool`, or `clusters.{name}.proxy_protocol`"),
        ),
        _ => return,
    };
    out.push(
        Diagnostic::error("E0511", format!("sessions cannot share connections to `{name}`"))
            .at(pool.key, why)
            .help(help),
    );
}

fn logs_in(cluster: &Cluster) -> bool {
    matches!(cluster.preset(), Some(Preset::Postgres | Preset::Patroni))
        && cluster
            .leader
            .value
            .as_ref()
            .is_some_and(|leader| leader.user.is_some())
}

fn servers(postgres: &ListenerPostgres, declared: &Sp<String>, cluster: &Cluster, out: &mut Diagnostics) {
    let (name, policy) = (&declared.value, &postgres.consistency.policy);
    let leader = cluster.leader.value.as_ref();

    let refusal = |why| {
        Diagnostic::error(
            "E0511",
            format!("cluster `{name}` cannot guarantee `{}`", policy.value.word()),
        )
        .at(policy.span, why)
    };
    let add_login =
        format!("give `clusters.{name}.leader` the preset postgres or patroni, a `user` and its `password`");
    match (policy.value, leader) {
        (ConsistencyPolicy::Strong | ConsistencyPolicy::Monotonic, _) => out.push(
            refusal("a PostgreSQL replica can show a commit before the primary does")
                .help(advice!("write " Set("consistency: leader") ", or `read_your_writes` for replicas that have every acknowledged commit")),
        ),
        (_, Some(leader)) if logs_in(cluster) => promises::bound(name, leader, postgres.consistency.max_staleness.as_ref(), out),
        (ConsistencyPolicy::Leader, None) => {}
        (ConsistencyPolicy::Leader, Some(_)) => out.push(
            Diagnostic::warning("W0517", format!("the proxy has no database login of its own for `{name}`"))
                .at(cluster.leader.key, "without one, a session is disconnected when its primary fails")
                .help(add_login),
        ),
        _ => out.push(refusal("to send reads to replicas, the proxy must query WAL positions and the catalog").also(declared.span, "the proxy cannot query these servers").help(add_login)),
    }
}
