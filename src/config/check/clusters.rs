//! Checks of clusters: sources of endpoints, load balancing, health checks, leaders.

use bellwether_core::balance::BalancePolicy;

use super::super::cluster::{Cluster, DiscoveryConsul, Endpoint, HealthCheck, Prefer, Role};
use super::super::diagnostic::{Diagnostic, Diagnostics, Span};
use super::super::effective::Effective;
use super::super::leader::{Leader, LeaderGrpc, Preset};
use super::super::table::Word as _;
use super::super::tls::ClusterTls;
use super::super::units::{ConfigAddress, Url};
use super::super::{Config, List, Sp, advice};
use super::{Alternatives, databases, elections, kubernetes};

pub(super) fn check(config: &Config, effective: &Effective, out: &mut Diagnostics) {
    if let Some(defaults) = &config.defaults.cluster {
        let keys = [
            ("endpoints", defaults.endpoints.as_ref().map(|field| field.key)),
            ("service", defaults.service.as_ref().map(|field| field.key)),
            ("discovery", defaults.discovery.as_ref().map(|field| field.key)),
        ];
        for (name, key) in keys.into_iter().filter_map(|(name, key)| Some((name, key?))) {
            out.push(
                Diagnostic::error("E0209", format!("`{name}` does not belong in `defaults.cluster`"))
                    .at(key, "move it to the cluster that it applies to"),
            );
        }
    }
    for (sentinel, name) in config.sentinel_clusters() {
        super::cluster_exists(config, "`leader.sentinel`", "asks", name, out);
        if !sentinel.addresses.is_empty() {
            out.push(databases::no_effect(
                "addresses",
                sentinel.addresses.key,
                "`cluster` has the Sentinels",
            ));
        }
    }
    let of_tcp: std::collections::HashSet<_> = config.tcp_clusters().map(|name| name.as_str()).collect();
    for ((name, cluster), (_, merged)) in config.clusters.iter().zip(&effective.clusters) {
        kubernetes::service(cluster, config, out);
        source(&name.value, cluster, name.span, out);
        endpoints(&name.value, cluster, !of_tcp.contains(name.as_str()), out);
        health_check(cluster, out);
        preference(cluster, config, out);
        elections::has_registry(&name.value, cluster, config, out);
        if let Some(leader) = &cluster.leader.value {
            leads(&name.value, cluster, merged, leader, out);
        }
        if let Some(tls) = &cluster.tls.value {
            certificate(tls, cluster.tls.key, out);
        }
    }
    for (name, cluster) in &effective.clusters {
        databases::check(&name.value, cluster, out);
        check_ports(cluster, out);
        elections::lives(&name.value, cluster, out);
        elections::local_endpoints(&name.value, cluster, config, out);
        if let Some(tls) = &cluster.tls.value
            && tls.insecure_skip_verify.value
        {
            out.push(
                Diagnostic::warning(
                    "W0508",
                    format!("certificates are not verified for cluster `{}`", name.value),
                )
                .at(
                    tls.insecure_skip_verify.span,
                    "any server at an endpoint's address is trusted",
                )
                .help(advice!(
                    "remove " RemoveMarked("it") ", and use `ca: FILE` to trust the CA that signs the endpoints' certificates"
                )),
            );
        }
        let lb = &cluster.load_balancing;
        if matches!(lb.policy.value, BalancePolicy::RingHash | BalancePolicy::Maglev) && lb.hash_on.is_none()
        {
            let word = lb.policy.value.word();
            out.push(
                Diagnostic::error(
                    "E0506",
                    format!("`{word}` of cluster `{}` has nothing to hash", name.value),
                )
                .at(lb.policy.span, "`hash_on` is missing")
                .help(advice!("write " Set("load_balancing: {{ policy: {word}, hash_on: client_ip }}"))),
            );
        }
    }
}

fn preference(cluster: &Sp<Cluster>, config: &Config, out: &mut Diagnostics) {
    let prefer = &cluster.load_balancing.prefer;
    let defaults = config
        .defaults
        .cluster
        .as_ref()
        .filter(|_| !cluster.leader.is_written());
    let has_leader = defaults.unwrap_or(cluster).leader.value.is_some();
    if prefer.value != Prefer::None && !has_leader && !out.has_errors_within(cluster.span) {
        out.push(
            Diagnostic::error("E0202", "`prefer` needs a cluster with `leader`")
                .at(prefer.key, "the endpoints have no roles")
                .help(advice!(
                    "add `leader`, or remove " RemoveMarked("it")
                    "; to prefer some endpoints without a leader, use their `priority` or `zone`"
                )),
        );
    }
}

fn source(name: &str, cluster: &Sp<Cluster>, at: Span, out: &mut Diagnostics) {
    let written = [
        cluster.endpoints.as_ref().map(|field| field.key),
        cluster.discovery.as_ref().map(|field| field.key),
    ];
    let what = format!("cluster `{name}`");
    let choice = Alternatives {
        what: &what,
        plural: "sources",
        keys: &["endpoints", "discovery"],
        written: &written,
    };
    if out.has_errors_within(cluster.span) {
        choice.at_most_one(out);
    } else {
        choice.exactly_one(at, out);
    }
    if let Some(discovery) = &cluster.discovery {
        let written = [
            discovery.dns.as_ref().map(|field| field.key),
            discovery.file.as_ref().map(|field| field.key),
            discovery.http.as_ref().map(|field| field.key),
            discovery.kubernetes.as_ref().map(|field| field.key),
            discovery.consul.as_ref().map(|field| field.key),
        ];
        let what = format!("discovery of cluster `{name}`");
        let keys = ["dns", "file", "http", "kubernetes", "consul"];
        let choice = Alternatives {
            what: &what,
            plural: "sources",
            keys: &keys,
            written: &written,
        };
        if out.has_errors_within(discovery.span) {
            choice.at_most_one(out);
        } else {
            choice.exactly_one(discovery.key, out);
            if let Some(written) = &discovery.kubernetes {
                kubernetes::check(written, out);
            }
            if let Some(http) = &discovery.http {
                unused_tls(&http.url, &http.tls, out);
            }
            if let Some(written) = &discovery.consul {
                consul(written, out);
            }
        }
    }
}

fn unused_tls(url: &Sp<Url>, tls: &Sp<ClusterTls>, out: &mut Diagnostics) {
    if !url.0.starts_with("http://") || !tls.has_settings() {
        return;
    }
    let secure = url.0.replacen("http", "https", 1);
    let error = Diagnostic::error(
        "E0306",
        "`tls` has settings, but the list would be fetched in plain text",
    );
    out.push(match url.is_written() {
        true => error.at(
            url.span,
            advice!("write " Replace("{secure}") ", or remove `tls`"),
        ),
        false => error.at(tls.key, "this needs a `server` that begins with https"),
    });
}

fn consul(written: &DiscoveryConsul, out: &mut Diagnostics) {
    unused_tls(&written.server, &written.tls, out);
    Alternatives {
        what: "discovery.consul",
        plural: "tokens",
        keys: &["token", "token_file"],
        written: &[
            written.token.as_ref().map(|field| field.key),
            written.token_file.as_ref().map(|field| field.key),
        ],
    }
    .at_most_one(out);
    let tags = written.tags.iter().flat_map(|tags| tags.iter());
    for name in tags.chain(&written.datacenter).chain([&written.service]) {
        if name.trim().is_empty() {
            out.push(
                Diagnostic::error("E0202", "a name in `discovery.consul` is empty")
                    .at(name.span, "fill it in"),
            );
        }
    }
}

fn endpoints(name: &str, cluster: &Sp<Cluster>, speaks_http: bool, out: &mut Diagnostics) {
    let Some(list) = &cluster.endpoints else { return };
    if out.has_errors_within(list.span) {
        return;
    }
    if list.is_empty() {
        out.push(
            Diagnostic::warning("W0507", format!("cluster `{name}` has no endpoint"))
                .at(
                    list.span,
                    "its requests get 503, and its TCP connections are reset",
                )
                .help(advice!("write " Set("endpoints: [127.0.0.1:9001]"))),
        );
    } else if list.iter().all(|endpoint| endpoint.weight.value == 0) {
        let at = list.first().map_or(list.span, |endpoint| endpoint.weight.span);
        out.push(
            Diagnostic::error(
                "E0507",
                format!("every endpoint of cluster `{name}` has weight 0"),
            )
            .at(at, "an endpoint with weight 0 gets no new requests")
            .help("give at least one endpoint a weight of 1 or more"),
        );
    }
    let mut seen = std::collections::HashMap::new();
    for endpoint in list.iter() {
        if let Some(first) = seen.insert(&endpoint.address.value, endpoint.address.span) {
            out.push(
                Diagnostic::error("E0106", format!("cluster `{name}` has this endpoint twice"))
                    .at(endpoint.address.span, "again")
                    .also(first, "first here")
                    .help("to send it more requests, give it a `weight`"),
            );
        }
    }
    if list.len() > 1
        && cluster.health_check.value.is_none()
        && !cluster.health_check.is_written()
        && speaks_http
        && !cluster.logs_in_at_endpoints()
    {
        let at = cluster.endpoints.as_ref().map_or(cluster.key, |list| list.key);
        out.push(
            Diagnostic::hint(
                "H0701",
                format!(
                    "cluster `{name}` has {} endpoints and no health check",
                    list.len()
                ),
            )
            .at(at, "a dead endpoint is detected only when requests to it fail")
            .help(advice!("add " Add("health_check: /healthz"))),
        );
    }
}

fn health_check(cluster: &Sp<Cluster>, out: &mut Diagnostics) {
    let Some(check) = &cluster.health_check.value else {
        return;
    };
    let tcp = check.tcp.as_ref().filter(|tcp| tcp.value);
    let written = [
        check.path.as_ref().map(|field| field.key),
        check.grpc_service.as_ref().map(|field| field.key),
        tcp.map(|field| field.key),
        check.steps.as_ref().map(|field| field.key),
    ];
    let choice = Alternatives {
        what: "health_check",
        plural: "kinds",
        keys: &["path", "grpc_service", "tcp", "steps"],
        written: &written,
    };
    if out.has_errors_within(cluster.health_check.span) {
        choice.at_most_one(out);
    } else {
        choice.exactly_one(cluster.health_check.key, out);
        steps(check, out);
    }
    if check.timeout.value > check.interval.value
        && (check.timeout.is_written() || check.interval.is_written())
    {
        let at = if check.timeout.is_written() {
            &check.timeout
        } else {
            &check.interval
        };
        out.push(
            Diagnostic::warning(
                "W0502",
                "the timeout of `health_check` is longer than its interval",
            )
            .at(
                at.span,
                "the next check does not start while the previous one is still running",
            ),
        );
    }
}

fn steps(check: &HealthCheck, out: &mut Diagnostics) {
    let Some(steps) = &check.steps else { return };
    let lacking = |message| Diagnostic::error("E0202", message);
    if steps.is_empty() {
        out.push(lacking("`steps` is empty").at(steps.span, "a check that only connects has the kind `tcp`"));
    }
    for step in steps.iter() {
        let sent = [&step.send, &step.send_hex].map(|field| field.as_ref().map(|field| field.key));
        let expected = [
            step.expect.as_ref().map(|field| field.key),
            step.expect_hex.as_ref().map(|field| field.key),
            step.expect_regex.as_ref().map(|field| field.key),
        ];
        let what = "step of `health_check`";
        Alternatives {
            what,
            plural: "messages",
            keys: &["send", "send_hex"],
            written: &sent,
        }
        .at_most_one(out);
        Alternatives {
            what,
            plural: "expectations",
            keys: &["expect", "expect_hex", "expect_regex"],
            written: &expected,
        }
        .at_most_one(out);
        if sent.iter().chain(&expected).all(Option::is_none) {
            out.push(lacking("this step does nothing").at(step.span, "it needs `send`, `expect` or both"));
        }
        if let Some(send) = step.send.as_ref().filter(|send| send.reveal().ends_with("\\n")) {
            out.push(
                Diagnostic::warning("W0529", "`send` ends in a backslash and `n`, not in a line break")
                    .at(send.key, "YAML reads escapes only in double quotes"),
            );
        }
    }
}

/// Refuses ports of endpoints that no check would use.
fn check_ports(cluster: &Cluster, out: &mut Diagnostics) {
    for endpoint in cluster.endpoints.iter().flat_map(|list| list.iter()) {
        let Some(port) = &endpoint.health_check_port else {
            continue;
        };
        let why = match endpoint.address.value {
            ConfigAddress::Unix(_) => "a Unix socket has no ports",
            _ if cluster.health_check.value.is_none() && !out.has_errors() => {
                "the cluster has no `health_check`"
            }
            ConfigAddress::Tcp { .. } => continue,
        };
        out.push(
            Diagnostic::error("E0202", "`health_check_port` has no effect")
                .at(port.key, why)
                .help(advice!("remove " RemoveMarked("it"))),
        );
    }
}

fn certificate(tls: &ClusterTls, at: Span, out: &mut Diagnostics) {
    let missing = match (&tls.cert, &tls.key) {
        (Some(cert), None) => Some(("key", cert.key)),
        (None, Some(key)) => Some(("cert", key.key)),
        _ => None,
    };
    if let Some((name, other)) = missing {
        let at = if other.is_written() { other } else { at };
        out.push(
            Diagnostic::error("E0202", format!("`tls` has no `{name}`"))
                .at(at, format!("this needs `{name}` beside it")),
        );
    }
}

fn leads(name: &str, cluster: &Sp<Cluster>, merged: &Cluster, leader: &Leader, out: &mut Diagnostics) {
    let is_static = leader.fixed.as_ref().filter(|fixed| fixed.value);
    let beats = leader.heartbeat.as_ref().filter(|beats| beats.value);
    let sources = [
        leader.preset.as_ref().map(|field| field.key),
        leader.http.as_ref().map(|field| field.key),
        leader.grpc.as_ref().map(|field| field.key),
        beats.map(|field| field.key),
        leader.dns.as_ref().map(|field| field.key),
        leader.kubernetes_lease.as_ref().map(|field| field.key),
        leader.etcd_key.as_ref().map(|field| field.key),
        leader.redis_lease.as_ref().map(|field| field.key),
        leader.elect.as_ref().map(|field| field.key),
        is_static.map(|field| field.key),
    ];
    elections::check(name, leader, out);
    if sources.iter().all(Option::is_none) && !out.has_errors_within(cluster.leader.span) {
        out.push(
            Diagnostic::error("E0206", format!("`leader` of cluster `{name}` has no source")).at(
                cluster.leader.key,
                crate::Advice::one_of(&[
                    "preset",
                    "http",
                    "grpc",
                    "heartbeat",
                    "dns",
                    "kubernetes_lease",
                    "etcd_key",
                    "redis_lease",
                    "static",
                ]),
            ),
        );
        return;
    }
    if let Some(http) = &leader.http
        && http.path.is_none()
        && leader.preset.is_none()
        && !out.has_errors_within(http.span)
    {
        out.push(
            Diagnostic::error("E0202", format!("`clusters.{name}.leader.http` has no `path`"))
                .at(http.key, advice!("add " Add("path: /raft"))),
        );
    }
    if let Some(grpc) = &leader.grpc {
        calls(name, leader, grpc, out);
    }
    if let Some(beats) = beats {
        hears_beats(name, [cluster, merged], beats.key, out);
    }
    if let (Some(fixed), Some(list)) = (is_static, &cluster.endpoints) {
        one_static_leader(name, fixed.span, list, out);
    }
    epochs(name, cluster, leader, out);
}

/// Checks that the cluster, as written or with its defaults, receives the heartbeats that would name its leader.
fn hears_beats(name: &str, cluster: [&Cluster; 2], beats: Span, out: &mut Diagnostics) {
    let mut heartbeats = cluster
        .iter()
        .filter_map(|cluster| cluster.heartbeat.as_ref()?.value.as_ref());
    let listens = heartbeats.any(|heartbeat| heartbeat.source.hears_beats());
    if !listens {
        out.push(
            Diagnostic::error("E0202", format!("cluster `{name}` does not accept heartbeats"))
                .at(beats, "this expects heartbeats to identify the leader")
                .help(advice!("add " Add("heartbeat: {{ source: push }}") " to " Within("clusters.{name}"))),
        );
    }
}

/// Checks that exactly one endpoint is marked as the leader.
fn one_static_leader(name: &str, fixed: Span, list: &Sp<List<Endpoint>>, out: &mut Diagnostics) {
    let leaders: Vec<Span> = list
        .iter()
        .filter_map(|e| e.role.as_ref())
        .filter(|role| role.value == Role::Leader)
        .map(|role| role.span)
        .collect();
    match leaders.as_slice() {
        [_] => {}
        [] => out.push(
            Diagnostic::error(
                "E0509",
                format!("`leader: {{ static: true }}`, and no endpoint of `{name}` is the leader"),
            )
            .at(fixed, "")
            .also(list.key, "no endpoint has `role: leader`"),
        ),
        [first, second, ..] => out.push(
            Diagnostic::error(
                "E0509",
                format!("cluster `{name}` has {} static leaders", leaders.len()),
            )
            .at(*second, "second leader")
            .also(*first, "first leader"),
        ),
    }
}

/// Checks that two leaders can be told apart: by epochs that all sources give and that can be compared.
fn epochs(name: &str, cluster: &Cluster, leader: &Leader, out: &mut Diagnostics) {
    let beats = leader.heartbeat.as_ref().filter(|beats| beats.value);
    let preset_epoch = leader.preset.as_ref().is_some_and(|preset| preset.has_epoch());
    let asked_epoch = preset_epoch
        || leader.http.as_ref().is_some_and(|http| http.epoch.is_some())
        || leader.grpc.as_ref().is_some_and(|grpc| grpc.epoch.is_some());
    let is_asked = leader.preset.is_some() || leader.http.is_some() || leader.grpc.is_some();
    if let (Some(beats), true, false) = (beats, is_asked, asked_epoch) {
        out.push(
            Diagnostic::error(
                "E0511",
                format!(
                    "endpoints of `{name}` report an epoch in their heartbeats, but not when they are probed"
                ),
            )
            .at(beats.key, "the two kinds of report cannot be compared")
            .help(advice!("add `epoch:` to the probe, or remove " Remove("heartbeat") " or the probe")),
        );
        return;
    }
    let has_epoch = asked_epoch
        || leader.fixed.as_ref().is_some_and(|fixed| fixed.value)
        || beats.is_some()
        || leader.elect.is_some()
        || leader.etcd_key.is_some()
        || leader.kubernetes_lease.is_some()
        || leader.redis_lease.is_some();
    // Redis and MySQL have no epoch that could be added.
    if !has_epoch
        && !cluster.preset().is_some_and(Preset::is_native)
        && !out.has_errors_within(cluster.leader.span)
    {
        out.push(
            Diagnostic::warning("W0504", format!("no source of cluster `{name}` reports an epoch"))
                .at(cluster.leader.key, "if two members claim to be the leader, the proxy cannot tell which is right")
                .help(match leader.preset {
                    Some(_) => {
                        advice!("this system has no epochs, so the proxy refuses writes while two members claim to be the leader")
                    }
                    None => advice!(
                        "if the members report an epoch, say where to find it, as in " Add("http: {{ epoch: /term }}")
                        "; `etcd_key` and `kubernetes_lease` always provide one"
                    ),
                }),
        );
    }
}

/// Checks that `grpc` names only one method to call.
fn calls(name: &str, leader: &Leader, grpc: &Sp<LeaderGrpc>, out: &mut Diagnostics) {
    let preset = leader.preset.as_ref();
    let of_preset = preset.is_some_and(|preset| preset.value == Preset::Etcd);
    let named = [
        grpc.health.as_ref().map(|f| f.key),
        grpc.method.as_ref().map(|f| f.key),
    ];
    let mut named = named.into_iter().flatten();
    let (first, second) = (named.next(), named.next());
    if let Some(http) = &leader.http {
        out.push(
            Diagnostic::error(
                "E0205",
                format!("endpoints of `{name}` are probed over both HTTP and gRPC"),
            )
            .at(grpc.key, "keep either this one")
            .also(http.key, "or this one"),
        );
    }
    match (first, second) {
        (None, _) if !of_preset && !out.has_errors_within(grpc.span) => out.push(
            Diagnostic::error(
                "E0202",
                format!("`clusters.{name}.leader.grpc` has no method to call"),
            )
            .at(
                grpc.key,
                advice!("add " Add("health: NAME") " or " Add("method: package.Service/Method")),
            ),
        ),
        (Some(first), Some(second)) => out.push(
            Diagnostic::error(
                "E0205",
                format!("`clusters.{name}.leader.grpc` calls two methods"),
            )
            .at(second, "keep either this one")
            .also(first, "or this one"),
        ),
        (Some(first), None) => {
            if let Some(preset) = preset {
                out.push(
                    Diagnostic::error(
                        "E0205",
                        format!("endpoints of `{name}` have two different role probes"),
                    )
                    .at(first, "this call is one probe")
                    .also(preset.span, "the preset has a probe of its own"),
                );
            }
        }
        (None, _) => {}
    }
}
