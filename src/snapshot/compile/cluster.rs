//! Clusters: settings, first members and discovery.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::{Moment, adaptive, budget, ejection, outlier, panic, phi};

use super::{
    CompileContext, DiscoveryTask, ProbePlan, address, consul, health_check, kubernetes, leader, tls,
};
use crate::blueprint::Blueprint;
use crate::mesh;
use crate::traces;
use bellwether_cluster::group::database::DATABASE_LABEL;
use bellwether_cluster::heartbeat;
use bellwether_cluster::{AdaptiveLimit, Cluster, ClusterSettings, OverloadOptions, Protocol};
use bellwether_config::tls::ClusterTls;
use bellwether_config::units::WordOr;
use bellwether_config::{Many, Sp, advice, cluster as written};
use bellwether_net::tls::{Alpn, ClientTls};
use bellwether_net::{Address, SocketAddress, proxy_protocol};
use bellwether_remote::discovery::fixed::{ConfiguredEndpoint, EndpointLocation};
use bellwether_remote::discovery::{
    CHECK_PORT_LABEL, DiscoveredEndpoint, DiscoverySource, dns, file, fixed, http as http_source, keep,
};
use bellwether_remote::{Server, Url, UrlError};
use bellwether_route::HashKey;
use bellwether_wire::http2::client::Keepalive;

/// A cluster and the tasks that it needs.
pub(crate) struct CompiledCluster {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) discovery: Option<Box<DiscoveryTask>>,
    pub(crate) probe: Option<ProbePlan>,
}

pub(crate) fn all(cx: &mut CompileContext<'_>) -> Vec<CompiledCluster> {
    let document = cx.document;
    document
        .effective
        .clusters
        .iter()
        .map(|(name, cluster)| one(name, cluster, cx))
        .collect()
}

pub(crate) fn one(
    name: &Sp<String>,
    cluster: &written::Cluster,
    cx: &mut CompileContext<'_>,
) -> CompiledCluster {
    let label: Arc<str> = name.value.as_str().into();
    let owner = format!("cluster {label}");
    let settings = settings(name, cluster, cx);
    let settings = cx.shared.clusters.share(settings);
    let tls = tls::client(&owner, &cluster.tls, alpn(settings.protocol), cx);
    let check = cluster.health_check.value.as_ref();
    let probe = check
        .and_then(|check| health_check::settings(check, cluster, tls.as_ref(), &owner, cx))
        .map(|settings| ProbePlan {
            cluster: Arc::clone(&label),
            settings: Arc::new(settings),
        });
    let leadership = leader::leadership(&label, cluster, probe.as_ref(), cx);
    let blueprint = Blueprint {
        name: Arc::clone(&label),
        transport: transport(&settings, tls.as_deref().map(ClientTls::settings)),
        policy: cluster.load_balancing.policy.value,
        guards: cx
            .clusters
            .get(name.value.as_str())
            .and_then(|id| cx.guards.get(id))
            .map(|guards| guards.as_slice().into())
            .unwrap_or_default(),
        settings,
        tls,
        leadership,
    };
    let source = source(&label, cluster, cx);
    let mut members = match &source {
        Sourced::Known(fixed) | Sourced::Told(DiscoverySource::Fixed(fixed)) => fixed.known(),
        Sourced::Told(_) | Sourced::Nowhere => Vec::new(),
    };
    if let Sourced::Told(source) = &source
        && let Some(last) = cx.registry.members(&label)
    {
        members = last_known(source, &last, members);
    }
    let at = if cx.at_start {
        Moment::ZERO
    } else {
        cx.registry.now()
    };
    let running = cx.running.and_then(|running| running.cluster_named(&label));
    let made = blueprint.assemble(&members, running, cx.registry, at, cx.at_start);
    let name_servers = made.settings.name_servers.clone();
    CompiledCluster {
        cluster: made,
        probe,
        discovery: match source {
            Sourced::Told(source) => Some(Box::new(DiscoveryTask {
                cluster: label,
                source,
                name_servers,
            })),
            Sourced::Known(_) | Sourced::Nowhere => None,
        },
    }
}

/// Settings of the overload protection, or none if it is off.
pub(crate) fn overload(cluster: &written::Cluster, is_on_by_default: bool) -> Option<OverloadOptions> {
    let explicit = cluster.overload_protection.as_ref();
    let (queue, timeout) = (&cluster.limits.max_queue, &cluster.limits.queue_timeout);
    let options = OverloadOptions {
        max_queue: match queue.is_written() {
            true => queue.value,
            false => bellwether_core::overload::DEFAULT_QUEUE,
        },
        queue_timeout: timeout.is_written().then_some(timeout.value),
        holds_writes: explicit.is_some(),
    };
    explicit
        .map_or(is_on_by_default, |explicit| explicit.value)
        .then_some(options)
}

fn settings(name: &str, cluster: &written::Cluster, cx: &mut CompileContext<'_>) -> ClusterSettings {
    let pool = &cluster.connection_pool;
    let mesh = mesh::of_cluster(cluster, cx);
    let leader = cluster.leader.value.as_ref();
    let adaptive = cluster.adaptive_concurrency.value.as_ref();
    let has_own_limit = cluster.limits.max_in_flight.value.is_some()
        || cluster.limits.max_in_flight_per_endpoint.value.is_some()
        || adaptive.is_some_and(|adaptive| adaptive.mode.value.enforces());
    ClusterSettings {
        keeps_version: mesh.is_some(),
        mesh: mesh.or_else(|| super::identity::sidecars(cluster, cx)),
        protocol: match cluster.protocol.value {
            written::UpstreamProtocol::Auto => Protocol::Auto,
            written::UpstreamProtocol::Http1 => Protocol::Http1,
            written::UpstreamProtocol::Http2 => Protocol::Http2,
        },
        connect_timeout: match cluster.connect_timeout.value {
            WordOr::Word(_) => Duration::from_secs(1),
            WordOr::Value(timeout) => timeout,
        },
        // The caller of a sidecar knows other pods.
        waits_for_accept: matches!(cluster.connect_timeout.value, WordOr::Word(_))
            && (cx.document.config.profile.value != bellwether_config::Profile::Sidecar
                || !cx.behind_inbound.contains(name)),
        // From an inbound listener, a connection to the own pod is meant for the application, and would come back.
        is_to_sidecars: cluster.tls.value.is_some() && !cx.behind_inbound.contains(name),
        tcp_keepalive: pool.tcp_keepalive.value,
        proxy_protocol: match cluster.proxy_protocol.value {
            written::ProxyProtocolOut::Off => None,
            written::ProxyProtocolOut::V1 => Some(proxy_protocol::ProxyVersion::V1),
            written::ProxyProtocolOut::V2 => Some(proxy_protocol::ProxyVersion::V2),
        },
        max_connections: pool.max_connections_per_endpoint.value,
        max_idle: match pool.max_idle_per_endpoint.is_written() {
            true => pool.max_idle_per_endpoint.value as usize,
            false => ClusterSettings::IDLE_AS_NEEDED,
        },
        idle_timeout: match pool.idle_timeout.value {
            WordOr::Word(_) => None,
            WordOr::Value(timeout) => Some(timeout),
        },
        max_requests: pool.max_requests_per_connection.value,
        max_in_flight: cluster.limits.max_in_flight.value,
        max_in_flight_per_endpoint: cluster.limits.max_in_flight_per_endpoint.value,
        max_queue: cluster.limits.max_queue.value,
        queue_timeout: cluster.limits.queue_timeout.value,
        adaptive: adaptive.map(adaptive_limit),
        slow_start: cluster.slow_start.value,
        heartbeat: heartbeat(cluster).map(|settings| heartbeat::HeartbeatSettings {
            probes_by_request: cluster.leader.value.is_none() && !carries_tcp(name, cx),
            ..settings
        }),
        heeds_answers: cluster.health_check.value.is_some() || heartbeat(cluster).is_some(),
        outlier: cluster
            .outlier_detection
            .value
            .as_ref()
            .map(|written| outlier_settings(written, cluster)),
        load_bound: (cluster.load_balancing.hash_balance_factor.value).map(|percent| percent as f32 / 100.0),
        rehearsals: cluster
            .outlier_detection
            .value
            .as_ref()
            .is_some_and(|written| written.rehearsals.value),
        panic: cluster.panic.value.as_ref().map(panic_settings),
        retry_budget: cluster.retry_budget.value.as_deref().map(retry_budget),
        zone: own_zone(cx),
        is_zone_aware: cluster.load_balancing.zone_aware.value,
        drained_zones: drained_zones(cluster),
        sticky: crate::edge::sticky(name, cluster),
        hash_on: hash_keys(cluster.load_balancing.hash_on.as_ref()),
        written: super::written::of_cluster(cluster),
        keepalive: (pool.http2_keepalive.value.as_ref())
            .map(|keepalive| Keepalive::new(keepalive.interval.value, keepalive.timeout.value)),
        is_postgres: cx.behind_postgres.contains(name),
        check_steps: (cluster.health_check.value.as_ref()).and_then(|check| health_check::steps(check, cx)),
        name_servers: name_servers(cluster, cx),
        delays_readiness: cluster.delays_readiness.value,
        has_auto_connect_timeout: matches!(cluster.connect_timeout.value, WordOr::Word(_)),
        has_written_max_requests: pool.max_requests_per_connection.is_written(),
        overload: overload(cluster, !has_own_limit),
        tenant: hash_keys(cluster.tenant.as_ref()),
        waits_out_stalls: (leader.and_then(|leader| leader.hold.value.as_ref()))
            .is_some_and(|hold| !hold.max_wait.is_written() && !hold.max_failover.is_written()),
        has_explicit_max_age: leader.is_some_and(|leader| leader.max_age.is_some() || leader.elect.is_some()),
        lists_one_server: leader.is_some() && lists_one_server(cluster),
        learns_writing_reads: leader.is_some_and(|leader| {
            super::leader::fronts_databases(cluster, leader)
                && (leader.from_responses.as_ref()).is_none_or(|responses| responses.behind_status.is_none())
        }),
    }
}

fn lists_one_server(cluster: &written::Cluster) -> bool {
    cluster.endpoints.as_ref().is_some_and(|endpoints| {
        let mut servers =
            (endpoints.iter()).map(|endpoint| &endpoint.database.as_ref().unwrap_or(&endpoint.address).value);
        servers
            .next()
            .is_some_and(|first| servers.all(|other| other == first))
    })
}

fn adaptive_limit(written: &written::AdaptiveConcurrency) -> AdaptiveLimit {
    AdaptiveLimit {
        mode: written.mode.value,
        range: adaptive::Range {
            min: written.min.value,
            max: written.max.value,
        },
    }
}

fn panic_settings(written: &written::Panic) -> panic::PanicSettings {
    panic::PanicSettings {
        threshold: written.threshold.fraction(),
        to: written.to.value,
    }
}

fn retry_budget(written: &written::RetryBudget) -> budget::BudgetSettings {
    budget::BudgetSettings {
        share: written.percent.fraction(),
        per_second: written.min_per_second.value,
        window: written.window.value,
    }
}

/// True if a TCP listener uses the cluster, whose endpoints then need not speak HTTP.
fn carries_tcp(name: &str, cx: &CompileContext<'_>) -> bool {
    cx.behind_tcp.contains(name)
}

/// Settings for detecting silent endpoints. A cluster with a leader has them by default: writes cannot go elsewhere, so
/// the loss of the leader should be noticed early.
fn heartbeat(cluster: &written::Cluster) -> Option<heartbeat::HeartbeatSettings> {
    let outlier = cluster.outlier_detection.value.as_ref();
    let max_percent = outlier.map_or(0.5, |outlier| outlier.max_ejection_percent.fraction());
    let Some(written) = &cluster.heartbeat else {
        return cluster
            .leader
            .value
            .as_ref()
            .filter(|_| !cluster.logs_in_at_endpoints())
            .map(|_| heartbeat::HeartbeatSettings {
                signs: phi::SignsOfLife::Any,
                probes_by_request: false,
                phi: phi::PhiSettings::default(),
                max_percent,
            });
    };
    let written = written.value.as_ref()?;
    let has_cap = outlier.is_some_and(|outlier| outlier.max_ejection_percent.is_written());
    let threshold = f64::from(written.phi_threshold.value);
    Some(heartbeat::HeartbeatSettings {
        signs: written.source.value,
        probes_by_request: false,
        phi: phi::PhiSettings {
            interval: written.interval.value,
            phi_threshold: threshold,
            // The usual ratio of 3 to 8.
            degraded_at: threshold * 0.375,
            acceptable_pause: written.acceptable_pause.value,
            timeout: written.timeout.value,
        },
        max_percent: match written.timeout.is_some() && !has_cap {
            true => 1.0,
            false => max_percent,
        },
    })
}

fn drained_zones(cluster: &written::Cluster) -> Vec<String> {
    let zones = cluster.drain_zones.iter().flat_map(|zones| zones.iter());
    zones.map(|zone| zone.value.clone()).collect()
}

/// Zone of the proxy: as configured, otherwise from the environment.
fn own_zone(cx: &CompileContext<'_>) -> Option<Arc<str>> {
    let written = cx
        .document
        .config
        .runtime
        .zone
        .as_ref()
        .map(|zone| zone.value.clone());
    let zone = written.or_else(|| std::env::var("BELLWETHER_ZONE").ok())?;
    (!zone.is_empty()).then(|| zone.into())
}

fn outlier_settings(
    written: &written::OutlierDetection,
    cluster: &written::Cluster,
) -> outlier::OutlierSettings {
    let is_sticky = cluster.sticky.value.is_some();
    let count = |count: Option<u32>| count.and_then(NonZeroU32::new);
    outlier::OutlierSettings {
        mode: written.mode.value,
        standard: match is_sticky || cluster.load_balancing.policy.value.is_hashing() {
            true => outlier::Standard::Retries,
            false => outlier::Standard::Siblings,
        },
        consecutive_gateway_errors: count(written.consecutive_gateway_errors.value),
        consecutive_local_errors: count(written.consecutive_local_errors.value),
        consecutive_5xx: count(written.consecutive_5xx.value),
        failure_rate: written.failure_rate.value.map(|rate| rate.fraction()),
        min_requests: written.min_requests.value,
        latency_factor: written.latency_factor.value.map(f64::from),
        window: written.window.value,
        max_ejection_percent: written.max_ejection_percent.fraction(),
        is_cap_strict: written.max_ejection_percent.is_written(),
        ejection: ejection_settings(written, is_sticky),
        ..outlier::OutlierSettings::default()
    }
}

fn ejection_settings(written: &written::OutlierDetection, is_sticky: bool) -> ejection::EjectionSettings {
    let base = written.base_ejection_time.value;
    let max = written.max_ejection_time.value;
    if written.base_ejection_time.is_written() {
        return ejection::EjectionSettings::exact(base, max);
    }
    ejection::EjectionSettings {
        trials: if written.rehearsals.value {
            0
        } else if is_sticky {
            // The client of the trial gets a cookie for the endpoint, which must then be in service.
            1
        } else {
            ejection::SHADOW_PROBES
        },
        base: base.min(max),
        max,
        ..ejection::EjectionSettings::default()
    }
}

pub(crate) fn hash_keys(keys: Option<&Sp<Many<HashKey>>>) -> Vec<HashKey> {
    let keys = keys.into_iter().flat_map(|keys| keys.iter());
    keys.map(|key| key.value.clone()).collect()
}

const fn alpn(protocol: Protocol) -> &'static [Alpn] {
    match protocol {
        Protocol::Auto => &[Alpn::Http2, Alpn::Http1],
        Protocol::Http1 => &[Alpn::Http1],
        Protocol::Http2 => &[Alpn::Http2],
    }
}

/// Hash of the settings on which connections depend. When it changes, existing connections are not reused.
fn transport(settings: &ClusterSettings, tls: Option<&bellwether_net::tls::ClientSettings>) -> u64 {
    let mesh = (settings.mesh.as_ref()).map(|mesh| (mesh.requires_sidecar, mesh.tls.client().settings()));
    let text = format!(
        "{:?} {:?} {tls:?} {mesh:?} {:?}",
        settings.protocol, settings.proxy_protocol, settings.keepalive
    );
    xxhash_rust::xxh3::xxh3_64(text.as_bytes())
}

/// Source of the members.
enum Sourced {
    /// All members are addresses.
    Known(fixed::FixedSettings),
    /// Members come from a discovery task.
    Told(DiscoverySource),
    /// No valid source; the problem has been reported.
    Nowhere,
}

fn source(name: &str, cluster: &written::Cluster, cx: &mut CompileContext<'_>) -> Sourced {
    if let Some(endpoints) = &cluster.endpoints {
        let fixed = fixed::FixedSettings {
            entries: endpoints.iter().map(|endpoint| entry(endpoint, cx)).collect(),
            keep: dns::keep_settings(keep::QueryInterval::AUTO),
        };
        return match fixed.has_names() {
            true => Sourced::Told(DiscoverySource::Fixed(fixed)),
            false => Sourced::Known(fixed),
        };
    }
    let Some(discovery) = &cluster.discovery else {
        return Sourced::Nowhere;
    };
    let told = if let Some(dns) = &discovery.dns {
        dns_source(dns, cx)
    } else if let Some(file) = &discovery.file {
        Some(DiscoverySource::File(file::FileSettings {
            path: file.path.path.clone(),
        }))
    } else if let Some(written) = &discovery.kubernetes {
        kubernetes::discovery(name, written, mesh::of_cluster(cluster, cx).is_some(), cx)
    } else if let Some(http) = &discovery.http {
        list_source(name, http, cx)
    } else if let Some(written) = &discovery.consul {
        let server = server(name, &written.server, Url::server, &written.tls, cx);
        server.and_then(|server| consul::source(server, written, cx))
    } else {
        None
    };
    told.map_or(Sourced::Nowhere, Sourced::Told)
}

fn list_source(
    name: &str,
    written: &written::DiscoveryHttp,
    cx: &mut CompileContext<'_>,
) -> Option<DiscoverySource> {
    const RESERVED: [&str; 5] = [
        "connection",
        "content-length",
        "if-none-match",
        "te",
        "transfer-encoding",
    ];
    let headers = traces::headers(written.headers.as_ref(), &RESERVED, cx);
    let server = server(name, &written.url, Url::http, &written.tls, cx)?;
    let settings = http_source::HttpSourceSettings::new(server, headers, written.interval.value);
    Some(DiscoverySource::Http(settings))
}

/// The server that a cluster asks for its endpoints.
fn server(
    name: &str,
    url: &Sp<bellwether_config::units::Url>,
    parse: fn(&str) -> Result<Url, UrlError>,
    tls: &ClusterTls,
    cx: &mut CompileContext<'_>,
) -> Option<Server> {
    let at = url.span;
    let url = parse(&url.0)
        .map_err(|why| {
            cx.error(
                "E0306",
                "this address cannot be queried for endpoints",
                at,
                why.to_string(),
            );
        })
        .ok()?;
    let owner = format!("cluster {name} (discovery)");
    let tls = match url.is_tls {
        true => Some(tls::wanted(&owner, tls, at, &[Alpn::Http1], cx)?),
        false => None,
    };
    Some(Server { url, tls })
}

/// None for those of the system, which an empty list stands for too.
fn name_servers(cluster: &written::Cluster, cx: &mut CompileContext<'_>) -> Option<Vec<SocketAddr>> {
    let written = cluster.resolvers.as_ref().filter(|servers| !servers.is_empty())?;
    if !dns::KNOWS_SERVICES {
        cx.error(
            "E0610",
            "`resolvers` is not supported by this build",
            written.key,
            "feature `dns` is off",
        );
    }
    let mut servers = Vec::new();
    for server in written.iter() {
        match address(&server.0).socket_addr() {
            Some(server) => servers.push(server),
            None => cx.error(
                "E0306",
                "a cluster's DNS server cannot be given as a host name",
                server.span,
                "write its IP address",
            ),
        }
    }
    Some(servers)
}

fn entry(endpoint: &written::Endpoint, cx: &CompileContext<'_>) -> ConfiguredEndpoint {
    let place = match address(&endpoint.address.value) {
        // For a client, an empty host means this machine.
        Address::Tcp { host, port } if host.is_empty() => {
            EndpointLocation::Address(SocketAddress::Ip((std::net::Ipv4Addr::LOCALHOST, port).into()))
        }
        address => EndpointLocation::from(&address),
    };
    let is_witness = endpoint
        .role
        .as_ref()
        .is_some_and(|role| role.value == written::Role::Witness);
    let mut labels: BTreeMap<String, String> = endpoint
        .labels
        .iter()
        .flat_map(|labels| labels.iter())
        .map(|(name, value)| (name.value.clone(), value.value.clone()))
        .collect();
    if let Some(port) = &endpoint.health_check_port {
        labels.insert(CHECK_PORT_LABEL.to_owned(), port.value.to_string());
    }
    if let Some(database) = &endpoint.database {
        labels.insert(DATABASE_LABEL.to_owned(), address(database).to_string());
    }
    ConfiguredEndpoint {
        place,
        // A witness votes, but serves no requests.
        weight: if is_witness { 0 } else { endpoint.weight.value },
        zone: endpoint.zone.as_ref().map(|zone| zone.value.as_str().into()),
        priority: u8::try_from(endpoint.priority.value).unwrap_or(u8::MAX),
        labels: cx.shared.labels.share(labels),
    }
}

fn dns_source(written: &written::DiscoveryDns, cx: &mut CompileContext<'_>) -> Option<DiscoverySource> {
    let name = written.name.value.as_str();
    let question = match written.record.value {
        written::DnsRecord::Srv if !dns::KNOWS_SERVICES => {
            cx.error(
                "E0610",
                "`srv` is not supported by this build",
                written.record.span,
                "feature `dns` is off",
            );
            return None;
        }
        written::DnsRecord::Srv => dns::DnsQuestion::Services { name: name.into() },
        written::DnsRecord::A => {
            let split = name
                .rsplit_once(':')
                .map(|(host, port)| (host, port.parse::<u16>()));
            let Some((host, Ok(port))) = split else {
                cx.error(
                    "E0306",
                    format!("`{name}` has no port"),
                    written.name.span,
                    advice!("write " Replace("{name}:8080")).or_say(""),
                );
                return None;
            };
            dns::DnsQuestion::Addresses {
                host: host.into(),
                port,
            }
        }
    };
    let pace = match written.refresh.value {
        WordOr::Word(bellwether_config::cluster::Ttl::Auto) => keep::QueryInterval::AUTO,
        WordOr::Word(bellwether_config::cluster::Ttl::Ttl) => dns::pace(None),
        WordOr::Value(interval) => dns::pace(Some(interval)),
    };
    let mut keep = dns::keep_settings(pace);
    keep.hold = written.hold.value;
    Some(DiscoverySource::Dns(dns::DnsSettings { question, keep }))
}

/// Members from the last response of discovery, until the next one arrives. Endpoints of the configuration are kept only
/// if they are still in it, with their new settings.
fn last_known(
    source: &DiscoverySource,
    last: &[DiscoveredEndpoint],
    known: Vec<DiscoveredEndpoint>,
) -> Vec<DiscoveredEndpoint> {
    let DiscoverySource::Fixed(fixed) = source else {
        return last.to_vec();
    };
    let mut members = known;
    for entry in &fixed.entries {
        let EndpointLocation::Name { host, port } = &entry.place else {
            continue;
        };
        for member in last {
            let is_same = member.host.as_ref() == Some(host)
                && member.address.ip().is_some_and(|address| address.port() == *port)
                && members.iter().all(|known| known.address != member.address);
            if is_same {
                members.push(DiscoveredEndpoint {
                    address: member.address.clone(),
                    host: member.host.clone(),
                    weight: entry.weight,
                    zone: entry.zone.clone(),
                    priority: entry.priority,
                    labels: Arc::clone(&entry.labels),
                });
            }
        }
    }
    members
}
