//! Checks of replicated clusters: their members are fixed, and no write can reach only one of them.

use crate::cluster::Cluster;
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::effective::Effective;
use crate::policy::{ConsistencyPolicy, Policy};
use crate::replicate::{KeptVersions, Replicate};
use crate::route::Route;
use crate::table::{Lower as _, ShownValue, Word as _, clip};
use crate::units::WordOr;
use crate::{Config, Sp, advice};

const MAX_ENDPOINTS: usize = 64;
/// Keys of a route that have no meaning for a register.
const NOT_FOR_REGISTERS: [&str; 7] = [
    "ack",
    "retry",
    "hedge",
    "circuit_breaker",
    "operation",
    "failure_when",
    "idle_timeout",
];

pub(super) fn check(config: &Config, effective: &Effective, out: &mut Diagnostics) {
    let replicated: Vec<_> = (effective.clusters.iter())
        .filter_map(|(name, cluster)| Some((name.value.as_str(), cluster, cluster.replicate.value.as_ref()?)))
        .collect();
    for (name, cluster, replicate) in &replicated {
        members(cluster, out);
        storage(name, cluster, replicate, out);
        stores(replicate, out);
    }
    let find = |name: &Sp<String>| replicated.iter().find(|(known, ..)| *known == name.value);
    let mut indirect: Vec<&Sp<String>> = config.tcp_clusters().collect();
    for (route, policy) in config.routes.iter().zip(&effective.policies) {
        let found = route.cluster.as_ref().and_then(find);
        if let Some((_, cluster, replicate)) = found {
            keys(route, replicate, out);
            guarantees(policy, cluster, replicate, out);
        }
        let versions = found.and_then(|(.., replicate)| replicate.versions.as_ref());
        if let Some(conflicts) = &route.conflicts
            && versions.is_none_or(|versions| versions.value != KeptVersions::All)
        {
            let error = Diagnostic::error(
                "E0209",
                "`conflicts` needs a cluster with `replicate: { versions: all }`",
            );
            out.push(
                error
                    .at(conflicts.key, "")
                    .help(advice!("remove " RemoveMarked("it"))),
            );
        }
        indirect.extend(route.weighted_names());
        indirect.extend(route.mirrors().map(|mirror| &mirror.cluster));
        indirect.extend(
            policy
                .fallback
                .value
                .iter()
                .filter_map(|fallback| fallback.cluster.as_ref()),
        );
        indirect.extend(
            route
                .transaction
                .iter()
                .flat_map(|all| all.steps.iter().map(|step| &step.cluster)),
        );
    }
    indirect.extend(effective.logins().map(|login| &login.cluster));
    for name in indirect.into_iter().filter(|name| find(name).is_some()) {
        out.push(
            Diagnostic::error(
                "E0511",
                format!("cluster `{}` cannot replicate these writes", name.value),
            )
            .at(name.span, "they would reach only one endpoint")
            .help("a cluster with `replicate` can only be the `cluster` of a route"),
        );
    }
}

fn members(cluster: &Cluster, out: &mut Diagnostics) {
    let key = cluster.replicate.key;
    if cluster.leader.value.is_some() {
        out.push(
            Diagnostic::error("E0205", "a cluster cannot have both `replicate` and `leader`")
                .at(key, "")
                .also(cluster.leader.key, "a service with a leader replicates by itself")
                .help("remove one of them"),
        );
    }
    if let Some(discovery) = &cluster.discovery {
        out.push(
            Diagnostic::error("E0511", "`replicate` needs a fixed list of endpoints")
                .at(key, "")
                .also(
                    discovery.key,
                    "an endpoint would miss every write that arrives while it is not listed",
                )
                .help("list them under `endpoints`; host names may change their addresses"),
        );
    }
    if let Some(endpoints) = cluster.endpoints.as_ref().filter(|all| all.is_empty())
        && !out.has_errors_within(endpoints.span)
    {
        out.push(
            Diagnostic::error("E0206", "`replicate` has no endpoint")
                .at(endpoints.span, "the list is empty; write at least one address"),
        );
    }
    if let Some(endpoints) = cluster.endpoints.as_ref().filter(|all| all.len() > MAX_ENDPOINTS) {
        let message = format!("`replicate` cannot have {} endpoints", endpoints.len());
        out.push(
            Diagnostic::error("E0312", message)
                .at(endpoints.key, advice!("write at most " Bound("{MAX_ENDPOINTS}"))),
        );
    }
}

fn storage(name: &str, cluster: &Cluster, replicate: &Replicate, out: &mut Diagnostics) {
    let late = replicate.late.as_ref().map(|late| late.key);
    let of_queue = late.or(replicate.max_late.as_ref().map(|max| max.key));
    match (&replicate.versions, of_queue) {
        (Some(versions), Some(key)) => out.push(
            Diagnostic::error("E0209", "registers have no late writes")
                .at(key, "")
                .also(versions.key, "reads repair a store that has missed a write")
                .help(advice!("remove " Remove("late") " and " Remove("max_late"))),
        ),
        // A `late` or `versions` that could not be read would seem to be missing.
        (None, _) if late.is_none() && !out.has_errors_within(cluster.replicate.span) => out.push(
            Diagnostic::error(
                "E0541",
                format!("cluster `{name}` has no place for undelivered writes"),
            )
            .at(
                cluster.replicate.key,
                "a restart would lose the writes that an endpoint has not received yet",
            )
            .help(advice!(
                "write " Set("replicate: {{ late: /var/lib/bellwether/late }}")
                ", or `late: memory` if these writes may be lost"
            ))
            .note("values that several clients overwrite need `replicate: { versions: latest }` instead"),
        ),
        _ => {}
    }
}

fn stores(replicate: &Replicate, out: &mut Diagnostics) {
    let of_registers = [
        replicate.leaving.as_ref().map(|list| list.key),
        replicate.etcd.as_ref().map(|etcd| etcd.key),
        replicate.roster_headers.as_ref().map(|headers| headers.key),
    ];
    if let (Some(_), Some(key)) = (&replicate.etcd, of_registers[2]) {
        let error = Diagnostic::error("E0209", "etcd does not support `roster_headers`");
        out.push(
            error
                .at(key, "")
                .help("log in with `etcd.user` and `etcd.password`"),
        );
    }
    if let (None, Some(key)) = (&replicate.versions, of_registers.into_iter().flatten().next()) {
        let error = Diagnostic::error(
            "E0209",
            "only registers have `etcd`, `leaving` and `roster_headers`",
        );
        out.push(
            error
                .at(key, "")
                .help(advice!("remove " RemoveMarked("it") ", or add " Add("versions: latest"))),
        );
    }
    if let Some(etcd) = replicate
        .etcd
        .as_ref()
        .filter(|etcd| etcd.user.is_some() != etcd.password.is_some())
    {
        let error = Diagnostic::error("E0209", "`user` and `password` must be set together");
        out.push(error.at(etcd.key, "").help("write both, or neither"));
    }
}

fn keys(route: &Route, replicate: &Replicate, out: &mut Diagnostics) {
    let ShownValue::Map(rows) = route.show() else {
        return;
    };
    for (key, _, span) in rows {
        let is_idle =
            key == "mirror" || (replicate.versions.is_some() && NOT_FOR_REGISTERS.contains(&key.as_str()));
        if span.is_written() && is_idle {
            let (message, at) = (
                format!("`{key}` does not apply to this replicated cluster"),
                clip(out, span),
            );
            out.push(
                Diagnostic::error("E0209", message)
                    .at(at, "")
                    .help(advice!("remove " RemoveMarked("it"))),
            );
        }
    }
}

fn guarantees(policy: &Policy, cluster: &Cluster, replicate: &Replicate, out: &mut Diagnostics) {
    let level = &policy.consistency.policy;
    let is_register = replicate.versions.is_some();
    if level.is_written()
        && level.value != ConsistencyPolicy::Eventual
        && !(is_register && level.value == ConsistencyPolicy::Strong)
    {
        let help = match is_register {
            true => advice!("write " Set("consistency: strong") ", which includes it"),
            false => {
                advice!(
                    "remove " RemoveMarked("it")
                    "; reads already avoid endpoints that are missing a write from this proxy"
                )
            }
        };
        let message = format!(
            "this replicated cluster cannot guarantee `{}`",
            level.value.word()
        );
        out.push(Diagnostic::error("E0511", message).at(level.span, "").help(help));
    }
    if let (Some(ack), Some(endpoints)) = (&policy.ack.value, &cluster.endpoints)
        && let WordOr::Value(copies) = ack.copies.value
        && copies as usize > endpoints.len()
    {
        out.push(
            Diagnostic::error("E0511", format!("no write can reach {copies} endpoints"))
                .at(ack.copies.span, "")
                .also(endpoints.key, format!("there are {}", endpoints.len()))
                .help(advice!("write " Set("ack: all"))),
        );
    }
}
