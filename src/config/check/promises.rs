//! Checks of consistency levels: a level that a cluster cannot provide is refused, with the line to write.
//!
//! Each level depends on properties of the upstream system: a known leader, linearizable reads, the positions of members.
//! Without this check, clients would notice only in a failover that one is missing. `eventual` needs nothing, and a
//! default is not checked.

use super::super::cluster::Cluster;
use super::super::diagnostic::{Diagnostic, Diagnostics};
use super::super::effective::Effective;
use super::super::leader::{Leader, Preset};
use super::super::policy::{Consistency, ConsistencyPolicy, OnAckTimeout, OperationKind, Policy, TokenStore};
use super::super::route::Route;
use super::super::table::Word as _;
use super::super::units::{MaxStaleness, Scalar as _};
use super::super::{Config, Sp, Span, advice, read_level};

pub(super) fn check(config: &Config, effective: &Effective, out: &mut Diagnostics) {
    let mut checked = std::collections::HashSet::new();
    for (route, policy) in config.routes.iter().zip(&effective.policies) {
        if checked.insert(policy.consistency.span) {
            unused_session(&policy.consistency, out);
        }
        for cluster in route.cluster_names() {
            // As for a followed Service, `defaults` ask nothing of it.
            let is_service = config
                .clusters
                .get(cluster)
                .is_some_and(|written| written.service.is_some());
            if is_service
                && route.policy_name.is_none()
                && !route.policy.consistency.is_written()
                && !route.policy.ack.is_written()
            {
                continue;
            }
            promise(config, effective, &policy.consistency, cluster, Spoken::Http, out);
            let index = config.clusters.position(cluster);
            if let Some((_, settings)) = index.and_then(|index| effective.clusters.get(index)) {
                ack(cluster, settings, policy, out);
                cache(config, route, policy, cluster, settings, out);
            }
        }
    }
    let tcp = config
        .listeners
        .iter()
        .flat_map(|(_, listener)| listener.all_tcp());
    // Levels with sessions are refused on TCP listeners in any case.
    for tcp in tcp.filter(|tcp| !needs_session(tcp.consistency.policy.value)) {
        let consistency = read_level::of_tcp(tcp);
        for cluster in tcp.cluster_names() {
            promise(config, effective, &consistency, cluster, Spoken::Bytes, out);
        }
    }
}

/// True if a level depends on earlier reads and writes of the same client.
pub(super) const fn needs_session(policy: ConsistencyPolicy) -> bool {
    matches!(
        policy,
        ConsistencyPolicy::ReadYourWrites | ConsistencyPolicy::Monotonic
    )
}

/// Type of the traffic. Requests over HTTP can ask for a linearizable read, TCP connections cannot.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Spoken {
    Http,
    Bytes,
}

fn promise(
    config: &Config,
    effective: &Effective,
    promised: &Consistency,
    name: &Sp<String>,
    spoken: Spoken,
    out: &mut Diagnostics,
) {
    let mut level = promised.policy.clone();
    if let Some(bound) = promised.max_staleness.as_ref().filter(|_| !level.is_written()) {
        // The bound has chosen the level.
        level.span = bound.span;
    }
    if !level.is_written() || level.value == ConsistencyPolicy::Eventual {
        return;
    }
    let holds = config
        .clusters
        .position(name)
        .and_then(|index| effective.clusters.get(index));
    let (Some(written), Some((declared, cluster))) = (config.clusters.get(name), holds) else {
        return;
    };
    // The missing setting may be one that could not be read. Replicated clusters have their own check.
    if out.has_errors_within(written.span) || cluster.replicate.value.is_some() {
        return;
    }
    let Some(leader) = &cluster.leader.value else {
        if !promised.policy.is_written() {
            return;
        }
        let (word, name) = (level.value.word(), &name.value);
        out.push(
            Diagnostic::error(
                "E0502",
                format!("`consistency: {word}` needs a leader, and cluster `{name}` has none"),
            )
            .at(level.span, "")
            .also(declared.span, "no `leader:` here")
            .help(match level.value {
                ConsistencyPolicy::Strong => advice!(
                    "add " Add("leader: etcd") " (or another source that can prove `strong`) to "
                    Within("clusters.{name}")
                ),
                _ => advice!(
                    "add " Add("leader: patroni") " (or etcd, consul, vault, rqlite, or your own probe) to "
                    Within("clusters.{name}")
                ),
            }),
        );
        return;
    };
    match level.value {
        ConsistencyPolicy::Eventual | ConsistencyPolicy::Leader => {}
        ConsistencyPolicy::Strong => strong(name, cluster, leader, &level, spoken, out),
        ConsistencyPolicy::BoundedStaleness => {
            let is_time = promised
                .max_staleness
                .as_ref()
                .is_none_or(|most| matches!(most.value, MaxStaleness::Time(_)));
            // GTIDs tell who is ahead, but not how far.
            let has_distance = leader.asks_positions() && cluster.preset() != Some(Preset::Mysql);
            if !(has_distance || leader.is_pushed() || (is_time && leader.asks_lag())) {
                out.push(no_positions(
                    name,
                    cluster,
                    leader,
                    level.value.word(),
                    level.span,
                ));
            }
            bound(name, leader, promised.max_staleness.as_ref(), out);
        }
        ConsistencyPolicy::ReadYourWrites | ConsistencyPolicy::Monotonic => {
            session(name, cluster, leader, promised, out);
        }
    }
}

/// A session needs the position behind each response. Without one, an operator may choose to go by time.
fn session(name: &str, cluster: &Cluster, leader: &Leader, promised: &Consistency, out: &mut Diagnostics) {
    let level = &promised.policy;
    let is_named = promised.token.response_header.is_some() || promised.token.response_json.is_some();
    let may_pin = level.value == ConsistencyPolicy::ReadYourWrites;
    if leader.asks_positions() {
        return;
    }
    if is_named || (may_pin && promised.pin_to_leader.is_written()) {
        return out.push(
            Diagnostic::notice(
                "H0704",
                format!(
                    "cluster `{name}` guarantees `{}` only for clients with a session",
                    level.value.word()
                ),
            )
            .at(
                level.span,
                "other clients can miss what they have written through another proxy",
            )
            .also(
                cluster.leader.key,
                "the proxy cannot query the leader for its replication position",
            )
            .note("their reads from replicas are labelled `best-effort`"),
        );
    }
    out.push(match may_pin {
        true => cannot_promise(name, cluster, level.value.word(), level.span)
            .help(advice!(
                "write " Set("consistency: {{ policy: read_your_writes, pin_to_leader: 5s }}")
                ", so that a client reads from the leader for that long after a write"
            ))
            .note("a guarantee needs positions: `preset: postgres` with the `database` of each endpoint, or `position` in `leader.http`"),
        false => no_positions(name, cluster, leader, level.value.word(), level.span),
    });
}

/// A key names a session only where the proxy keeps the token.
fn unused_session(consistency: &Consistency, out: &mut Diagnostics) {
    let Some(session) = &consistency.session else {
        return;
    };
    let warning = |why| Diagnostic::warning("W0518", "`session` has no effect").at(session.key, why);
    if !needs_session(consistency.policy.value) {
        out.push(warning("only `read_your_writes` and `monotonic` have sessions").help("remove it"));
    } else if matches!(
        consistency.token.store.value,
        TokenStore::Cookie | TokenStore::Header
    ) {
        let help = "remove it, because the consistency level also applies to clients without a token, or \
            set `token.store` to `memory` or `fleet`";
        out.push(warning("the client keeps the token").help(help));
    }
}

/// E0545: nothing is cached at the default level, and only the operator knows how old a response may be.
fn cache(
    config: &Config,
    route: &Route,
    policy: &Policy,
    name: &Sp<String>,
    cluster: &Cluster,
    out: &mut Diagnostics,
) {
    let (level, Some(leader)) = (&policy.consistency.policy, &cluster.leader.value) else {
        return;
    };
    let named = (route.policy_name.as_ref()).and_then(|name| config.policies.get(name));
    let is_of_defaults =
        !route.policy.cache.is_written() && !named.is_some_and(|named| named.cache.is_written());
    if policy.cache.value.is_none()
        || level.is_written()
        || level.value != ConsistencyPolicy::Leader
        || policy.operation.kind.value == OperationKind::Write
        // The owner of a Service can give it a leader at any time, which must not break the files of its callers.
        || (is_of_defaults && cluster.service.is_some())
    {
        return;
    }
    let help = match leader.asks_positions() {
        true => advice!(
            "add " Add("consistency: read_your_writes")
            " to the route, or `eventual` if clients may miss their own writes, or turn its `cache` off"
        ),
        false => advice!(
            "add " Add("consistency: eventual")
            " to the route if its responses may be stale, or turn its `cache` off"
        ),
    };
    out.push(
        Diagnostic::error(
            "E0545",
            format!("a `cache` in front of `{}` needs a consistency level", name.value),
        )
        .at(
            name.span,
            "this cluster has a leader, which serves every read by default",
        )
        .also(policy.cache.key, "so this would never be used")
        .help(help),
    );
}

/// Without positions, `ack` would fail each write after it has been executed.
fn ack(name: &str, cluster: &Cluster, policy: &Policy, out: &mut Diagnostics) {
    if let Some(ack) = &policy.ack.value
        && let Some(leader) = &cluster.leader.value
        && !(leader.asks_positions() || leader.is_pushed())
        && ack.on_timeout.value == OnAckTimeout::Fail
        && policy.operation.kind.value != OperationKind::Read
        && !out.has_errors_within(cluster.leader.span)
    {
        out.push(no_positions(name, cluster, leader, "ack", policy.ack.key));
    }
}

/// Checks `strong`. The leader alone does not guarantee linearizable reads: a member that has just lost its role may
/// still respond from memory.
fn strong(
    name: &str,
    cluster: &Cluster,
    leader: &Leader,
    level: &Sp<ConsistencyPolicy>,
    spoken: Spoken,
    out: &mut Diagnostics,
) {
    if let Some(lease) = &leader.redis_lease {
        out.push(
            Diagnostic::error("E0511", format!("cluster `{name}` cannot guarantee `strong`"))
                .at(level.span, "")
                .also(
                    lease.key,
                    "a Redis failover can lose the lease, and there may then be two leaders",
                )
                .help(advice!(
                    "write " Set("consistency: leader")
                    ", or let `etcd_key` or `kubernetes_lease` name the leader"
                )),
        );
        return;
    }
    let preset = leader.preset.as_ref().map(|preset| preset.value);
    let asks_quorum =
        preset.is_some_and(Preset::reads_linearizably) || leader.assume_leader_linearizable.value;
    let can_be_asked = preset.is_some_and(Preset::has_strong_read)
        || leader.strong_read.is_some()
        || leader.position_is_confirmed.value;
    if leader.position_is_confirmed.value && spoken == Spoken::Http && !leader.asks_positions() {
        out.push(no_positions(
            name,
            cluster,
            leader,
            level.value.word(),
            level.span,
        ));
    }
    if !asks_quorum && can_be_asked && spoken == Spoken::Bytes {
        out.push(
            Diagnostic::error(
                "E0511",
                format!("cluster `{name}` cannot guarantee `strong` over TCP"),
            )
            .at(level.span, "")
            .also(
                cluster.leader.key,
                "each read must ask the leader for that guarantee, but a TCP listener does not parse requests",
            )
            .help(advice!("write " Set("consistency: leader") ", or use a route")),
        );
    } else if !asks_quorum && !can_be_asked {
        out.push(
            Diagnostic::error("E0511", format!("cluster `{name}` cannot guarantee `strong`"))
                .at(level.span, "")
                .also(
                    cluster.leader.key,
                    "this leader may answer from memory after another member has already replaced it",
                )
                .help(advice!(
                    "write " Set("consistency: leader")
                    "; or specify in `clusters.{name}.leader` how a read is confirmed by a quorum: \
                     with `strong_read`, with `position_is_confirmed`, or with \
                     `assume_leader_linearizable` if every read is"
                )),
        );
    }
}

fn cannot_promise(name: &str, cluster: &Cluster, word: &str, at: Span) -> Diagnostic {
    Diagnostic::error("E0511", format!("cluster `{name}` cannot guarantee `{word}`"))
        .at(at, "")
        .also(
            cluster.leader.key,
            "no source reports the members' replication positions",
        )
}

fn no_positions(name: &str, cluster: &Cluster, leader: &Leader, word: &str, at: Span) -> Diagnostic {
    let preset = leader.preset.as_ref().map(|preset| preset.value);
    if preset.is_some_and(Preset::is_native) {
        let possible = "this database's positions cannot be subtracted, so write `max_staleness` as a time";
        return cannot_promise(name, cluster, word, at).note(possible);
    }
    let mut add = match (&leader.http, preset) {
        _ if leader.grpc.is_some() => {
            advice!("add " Add("position: /3") " to " Within("clusters.{name}.leader.grpc"))
        }
        (Some(_), _) => {
            advice!("add " Add("position: /position") " to " Within("clusters.{name}.leader.http"))
        }
        (None, Some(_)) => {
            advice!("add " Add("http: {{ position: /position }}") " to " Within("clusters.{name}.leader"))
        }
        (None, None) => {
            advice!(
                "add "
                Add("http: {{ path: /replication, leader_when: {{ json: /role, equals: leader }}, position: /position }}")
                " to " Within("clusters.{name}.leader")
            )
        }
    };
    add.push(format_args!(", where each member reports its position"), None);
    cannot_promise(name, cluster, word, at).help(add)
}

/// Checks that the proxy can prove `max_staleness`. The position of a replica is compared with that of the leader at its
/// last check, so even a replica without delay seems up to two intervals old.
pub(super) fn bound(name: &str, leader: &Leader, written: Option<&Sp<MaxStaleness>>, out: &mut Diagnostics) {
    let Some(written) = written else {
        return;
    };
    let MaxStaleness::Time(age) = written.value else {
        return;
    };
    let every = leader.interval.value;
    let least = every * PROVABLE;
    if age >= least {
        return;
    }
    let mut diagnostic = Diagnostic::error(
        "E0511",
        format!(
            "cluster `{name}` cannot guarantee that reads are at most {} old",
            age.written()
        ),
    )
    .at(
        written.span,
        format!("the proxy cannot verify a bound below {}", least.written()),
    )
    .also(leader.interval.span, "the smallest bound is twice this interval")
    .help(advice!(
        "write " Set("max_staleness: {}", least.written())
        ", or a shorter `interval` in `clusters.{name}.leader`"
    ));
    if !leader.interval.is_written() {
        diagnostic = diagnostic.note(format!("members are probed every {} by default", every.written()));
    }
    out.push(diagnostic);
}

/// E0503: `bounded_staleness` without a bound.
pub(super) fn bounded(consistency: &Consistency, out: &mut Diagnostics) {
    needs_bound(&consistency.policy, consistency.max_staleness.as_ref(), out);
}

pub(super) fn needs_bound(
    policy: &Sp<ConsistencyPolicy>,
    bound: Option<&Sp<MaxStaleness>>,
    out: &mut Diagnostics,
) {
    if policy.value == ConsistencyPolicy::BoundedStaleness && bound.is_none() {
        out.push(
            Diagnostic::error("E0503", "`bounded_staleness` has no bound")
                .at(policy.span, "`max_staleness` is missing")
                .help(
                    advice!("write " Set("consistency: {{ policy: bounded_staleness, max_staleness: 2s }}")),
                ),
        );
    }
}

/// Apparent age of a replica without delay, in check intervals.
const PROVABLE: u32 = 2;
