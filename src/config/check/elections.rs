//! Checks of elections: whether the proxies can elect a leader, and whether requests wait long enough for it.

use super::super::cluster::Cluster;
use super::super::diagnostic::{Diagnostic, Diagnostics, Span};
use super::super::leader::{KeyMatch, Leader};
use super::super::units::Scalar as _;
use super::super::{Config, advice};
use crate::Cause;

/// Checks that a cluster with `leader.elect` has a place for its lease.
pub(super) fn has_registry(name: &str, cluster: &Cluster, config: &Config, out: &mut Diagnostics) {
    let leader = cluster
        .leader
        .value
        .as_ref()
        .filter(|leader| leader.is_elected_by_fleet());
    let Some(elect) = leader.and_then(|leader| leader.elect.as_ref()) else {
        return;
    };
    let has_raft = config
        .fleet
        .value
        .as_ref()
        .is_some_and(|fleet| fleet.raft.is_some());
    if has_raft || out.has_errors_within(cluster.leader.span) || out.has_errors_within(config.fleet.span) {
        return;
    }
    out.push(
        Diagnostic::error("E0511", format!("cluster `{name}` cannot elect a leader"))
            .at(elect.key, "the proxies have no place to keep the lease")
            .help("add one of kubernetes_lease, etcd_key or redis_lease beside it, or `fleet.raft` at the top level").because(Cause::NeedsOneOf(vec!["kubernetes_lease", "etcd_key", "redis_lease"])),
    );
}

/// Checks `leader.elect` against the other settings of the leader.
pub(super) fn check(name: &str, leader: &Leader, out: &mut Diagnostics) {
    let Some(elect) = &leader.elect else {
        return;
    };
    let registries = [
        leader.kubernetes_lease.as_ref().map(|field| field.key),
        leader.etcd_key.as_ref().map(|field| field.key),
        leader.redis_lease.as_ref().map(|field| field.key),
    ];
    let mut written = registries.into_iter().flatten();
    let (first, second) = (written.next(), written.next());
    if let (Some(first), Some(second)) = (first, second) {
        out.push(
            Diagnostic::error(
                "E0205",
                format!("the leader of `{name}` is elected in two registries"),
            )
            .at(second, "keep either this one")
            .also(first, "or this one"),
        );
    }
    decided(name, leader, elect.key, out);
    if let Some(lease) = &leader.redis_lease {
        out.push(
            Diagnostic::hint(
                "H0703",
                format!("cluster `{name}` may have two leaders when Redis fails over"),
            )
            .at(
                lease.key,
                "the lease may not have been replicated to the new Redis primary yet",
            )
            .help("if two leaders would do harm, use `etcd_key` or `kubernetes_lease`"),
        );
    }
    let Some(hold) = leader
        .hold
        .value
        .as_ref()
        .filter(|hold| hold.max_wait.value <= elect.value)
    else {
        return;
    };
    let (lasts, waits) = (elect.value.written(), hold.max_wait.value.written());
    out.push(
        Diagnostic::warning("W0502", format!("writes to `{name}` fail when its leader does"))
            .at(
                elect.span,
                format!("the next leader takes over after {lasts}, but writes wait only for {waits}"),
            )
            .help(advice!("write a shorter `elect`, or " Set("hold: {}", (elect.value * 2).written()))),
    );
}

/// Checks that no other source decides who leads.
fn decided(name: &str, leader: &Leader, elect: Span, out: &mut Diagnostics) {
    let others = [
        ("preset", leader.preset.as_ref().map(|field| field.key)),
        ("dns", leader.dns.as_ref().map(|field| field.key)),
        (
            "static",
            leader
                .fixed
                .as_ref()
                .filter(|fixed| fixed.value)
                .map(|field| field.key),
        ),
    ];
    for (key, at) in others.into_iter().filter_map(|(key, at)| Some((key, at?))) {
        out.push(
            Diagnostic::error("E0205", format!("two mechanisms choose the leader of `{name}`"))
                .at(elect, "here the proxies elect one")
                .also(at, format!("and the system behind `{key}` also chooses one"))
                .help(advice!("remove " Remove("elect") " if the service elects its own leader")),
        );
    }
    if let Some(max_age) = &leader.max_age {
        out.push(
            Diagnostic::error(
                "E0205",
                format!("two settings define the length of the leader's lease in `{name}`"),
            )
            .at(max_age.key, "this one has no effect")
            .also(elect, "because the proxies elect the leader for this long")
            .help(advice!("remove " Remove("max_age"))),
        );
    }
    if let Some(key) = leader.etcd_key.as_ref().filter(|key| key.election.value) {
        out.push(
            Diagnostic::error("E0205", format!("two elections choose the leader of `{name}`"))
                .at(key.election.span, "here each candidate writes a key of its own")
                .also(elect, "here the proxies write one key for all candidates")
                .help("remove one of the two"),
        );
    }
}

/// Checks that the proxies know which endpoints live. `cluster` has all defaults, which may contain a health check.
pub(super) fn lives(name: &str, cluster: &Cluster, out: &mut Diagnostics) {
    let leader = cluster.leader.value.as_ref();
    let Some(elect) = leader.and_then(|leader| leader.elect.as_ref()) else {
        return;
    };
    let heartbeat = cluster
        .heartbeat
        .as_ref()
        .and_then(|heartbeat| heartbeat.value.as_ref());
    let listens = heartbeat.is_some_and(|heartbeat| heartbeat.source.hears_beats());
    if listens || cluster.health_check.value.is_some() || out.has_errors_within(cluster.health_check.span) {
        return;
    }
    out.push(
        Diagnostic::error("E0511", format!("cluster `{name}` cannot elect a leader"))
            .at(
                elect.key,
                "the proxy has no way to tell which endpoints are alive",
            )
            .help(advice!(
                "add " Add("health_check: /healthz") ", or " Add("heartbeat: {{ source: push }}")
                " if the endpoints send heartbeats"
            )),
    );
}

/// W0570: an address that means another endpoint on each machine, in a registry that machines share.
pub(super) fn local_endpoints(name: &str, cluster: &Cluster, config: &Config, out: &mut Diagnostics) {
    let Some(leader) = cluster
        .leader
        .value
        .as_ref()
        .filter(|leader| leader.elect.is_some())
    else {
        return;
    };
    if out.has_errors_within(cluster.leader.span) || !leader.has_remote_registry(config) {
        return;
    }
    let etcd = leader.etcd_key.as_ref().map(|etcd| etcd.matches.value);
    let redis = leader.redis_lease.as_ref().map(|redis| redis.matches.value);
    let by_address = etcd.or(redis) == Some(KeyMatch::Address);
    let mut endpoints = cluster.endpoints.iter().flat_map(|endpoints| endpoints.iter());
    let local = endpoints.find(|endpoint| {
        let is_named = endpoint
            .labels
            .as_ref()
            .is_some_and(|labels| labels.declares("name"));
        endpoint.address.is_local() && (by_address || !is_named)
    });
    if let Some(endpoint) = local {
        out.push(
            Diagnostic::warning(
                "W0570",
                format!("other machines cannot reach this candidate of `{name}`"),
            )
            .at(
                endpoint.address.span,
                advice!(
                    "this address is local, but the registry is on another machine; use an address such as "
                    Sample("10.0.0.7:9001")
                ),
            )
            .note("while this candidate is the leader, proxies on other machines have no leader to send requests to")
            .help("list the endpoints of all machines, by addresses that every proxy can reach"),
        );
    }
}
