//! Read-only API: listeners, routes, clusters, endpoints, and the configuration in force.
//!
//! Each response is created from one snapshot, and uses the names of the configuration. Traffic is counted in `/metrics`;
//! this API answers the following questions: which endpoint, in which state, since when. `docs/admin-api.md` describes
//! the formats. Fields may be added, but not renamed.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse as _, Response};
use bellwether_core::Moment;
use bellwether_core::arbiter::{Opinion, OpinionSource};
use http::{HeaderMap, HeaderValue, header};
use serde::{Deserialize, Serialize};

use super::context::AdminContext;
use super::drills::DrillView;
use super::forecast::{self, TransactionCase};
use super::overrides::Shown as Override;
use super::problem::{self, Problem};
use bellwether_cluster::{self as cluster, Cluster, Endpoint, Protocol};
use bellwether_net::proxy_protocol::{Presence, ProxyVersion};
use bellwether_route::MatchSettings;
use bellwether_snapshot::shares::Share;
use bellwether_snapshot::sni::SniEntry;
use bellwether_snapshot::{Action, ClusterId, Direction, Listener, Route, Snapshot, Target, Tcp};

/// Available paths, which the root of the API lists.
const PATHS: &[&str] = &[
    "GET /livez",
    "GET /readyz",
    "GET /startupz",
    "GET /metrics",
    "POST /quitquitquit",
    "POST /v1/heartbeat",
    "GET /api/v1/overview",
    "GET /api/v1/stream",
    "GET /api/v1/search",
    "GET /api/v1/traffic",
    "GET /api/v1/listeners",
    "GET /api/v1/routes",
    "GET /api/v1/clusters",
    "GET /api/v1/clusters/{cluster}",
    "GET /api/v1/clusters/{cluster}/endpoints",
    "GET /api/v1/clusters/{cluster}/endpoints/{address}/override",
    "PUT, DELETE /api/v1/clusters/{cluster}/endpoints/{address}/override",
    "PUT, DELETE /api/v1/clusters/{cluster}/endpoints/{address}/drill",
    "GET, PUT, DELETE /api/v1/zones/{zone}/override",
    "GET /api/v1/breakers",
    "GET, PUT, DELETE /api/v1/breakers/{breaker}",
    "GET /api/v1/leaders",
    "GET /api/v1/leaders/{cluster}",
    "POST /api/v1/leaders/{cluster}/pause",
    "POST /api/v1/leaders/{cluster}/resume",
    "POST /api/v1/leaders/{cluster}/move",
    "POST /api/v1/leaders/{cluster}/accept-epoch",
    "GET /api/v1/sessions",
    "POST /api/v1/sessions/end",
    "GET /api/v1/transactions",
    "GET /api/v1/transactions/{id}",
    "POST /api/v1/transactions/{id}/{command}",
    "GET /api/v1/fleet",
    "POST /api/v1/fleet/replace",
    "GET /api/v1/copies",
    "GET /api/v1/copies/{cluster}",
    "POST /api/v1/copies/{cluster}/accept",
    "POST /api/v1/copies/{cluster}/skip",
    "GET /api/v1/stores",
    "GET /api/v1/stores/{cluster}",
    "POST /api/v1/stores/{cluster}/copied",
    "GET /api/v1/config",
    "GET /api/v1/events",
    "GET /api/v1/tap",
    "POST /api/v1/explain",
    "POST /api/v1/explain/sql",
    "POST /api/v1/cache/purge",
    "POST /api/v1/reload",
    "POST /api/v1/drain",
    "POST /api/v1/undrain",
    "GET, PUT /api/v1/log",
];

#[derive(Debug, Serialize)]
struct Index {
    name: &'static str,
    version: &'static str,
    revision: &'static str,
    /// Start time of the process, in seconds since 1970.
    started: u64,
    uptime_seconds: u64,
    generation: u64,
    config_hash: Arc<str>,
    ready: bool,
    draining: bool,
    waiting_for: Vec<String>,
    /// Number of open connections from clients.
    connections: u64,
    requests_in_flight: u64,
    paths: &'static [&'static str],
}

pub(super) async fn index(State(context): State<Arc<AdminContext>>) -> Response {
    let snapshot = context.cell.load();
    let seconds = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let started = seconds(context.started);
    let routes = snapshot.routes.iter().map(|route| route.metrics.in_flight());
    problem::ok(&Index {
        name: "bellwether",
        version: context.build.version,
        revision: context.build.revision,
        started,
        uptime_seconds: seconds(SystemTime::now()).saturating_sub(started),
        generation: snapshot.generation,
        config_hash: Arc::clone(&snapshot.hash),
        ready: context.readiness.is_ready(),
        draining: context.readiness.is_draining(),
        waiting_for: context.readiness.waiting_for(),
        connections: snapshot.listeners.iter().map(|l| l.metrics.connections()).sum(),
        requests_in_flight: routes.sum::<u64>() + snapshot.unrouted.in_flight(),
        paths: PATHS,
    })
}

#[derive(Debug, Serialize)]
struct Listeners<'a> {
    generation: u64,
    listeners: Vec<ListenerView<'a>>,
}

#[derive(Debug, Serialize)]
struct ListenerView<'a> {
    name: &'a str,
    address: String,
    direction: &'static str,
    protocols: Vec<&'static str>,
    tls: Option<TlsView>,
    proxy_protocol: Option<&'static str>,
    connections: u64,
    max_connections: Option<u32>,
    /// With `auto`, the number that every address may have.
    max_connections_per_ip: Option<u32>,
    /// Names of the routes, in the order in which they are matched.
    routes: Vec<&'a str>,
    /// Cluster to which a TCP listener forwards.
    cluster: Option<&'a str>,
    /// Its clusters, if it has several.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    weighted_clusters: Vec<ClusterShare>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    sni: Vec<SniView>,
}

#[derive(Debug, Serialize)]
struct SniView {
    /// None for all other names.
    names: Option<Vec<String>>,
    /// Empty if the listener serves the connections.
    clusters: Vec<ClusterShare>,
    terminate: bool,
}

impl SniView {
    fn new(entry: &SniEntry, snapshot: &Snapshot) -> Self {
        Self {
            names: (entry.names.as_ref()).map(|names| names.iter().map(ToString::to_string).collect()),
            clusters: (entry.tcp.as_ref()).map_or_else(Vec::new, |tcp| ClusterShare::of_tcp(tcp, snapshot)),
            terminate: entry.terminate.is_some(),
        }
    }
}

#[derive(Debug, Serialize)]
struct TlsView {
    certificates: Vec<CertificateView>,
    client_certificates: &'static str,
}

#[derive(Debug, Serialize)]
struct CertificateView {
    file: String,
    names: Vec<String>,
    /// Start of validity, in seconds since 1970.
    not_before: i64,
    /// End of validity, in seconds since 1970.
    not_after: i64,
}

/// Names of the protocols that a listener speaks.
pub(super) fn protocols(listener: &Listener) -> Vec<&'static str> {
    let protocols = [
        (
            listener.postgres.is_none() && listener.all_tcp().next().is_some(),
            "tcp",
        ),
        (listener.postgres.is_some(), "postgres"),
        (listener.http1.is_some(), "http1"),
        (listener.http2.is_some(), "http2"),
        (listener.http3.is_some(), "http3"),
    ];
    protocols
        .into_iter()
        .filter_map(|(spoken, name)| spoken.then_some(name))
        .collect()
}

impl<'a> ListenerView<'a> {
    fn new(listener: &'a Listener, snapshot: &'a Snapshot) -> Self {
        let tls = listener.tls.as_ref().map(|tls| TlsView {
            certificates: tls
                .certificates()
                .iter()
                .map(|facts| CertificateView {
                    file: snapshot.mask.quotation(&facts.file.to_string_lossy()),
                    names: facts.names.clone(),
                    not_before: facts.not_before,
                    not_after: facts.not_after,
                })
                .collect(),
            client_certificates: match &tls.settings().client_auth {
                None if tls.settings().spiffe.is_some() => "required",
                None => "off",
                Some(auth) if auth.required => "required",
                Some(auth) if auth.is_lenient => "lenient",
                Some(_) => "optional",
            },
        });
        Self {
            name: &listener.name,
            address: listener.address.to_string(),
            direction: match listener.direction {
                Direction::Inbound => "inbound",
                Direction::Outbound => "outbound",
            },
            protocols: protocols(listener),
            tls,
            proxy_protocol: listener.proxy_protocol.map(|presence| match presence {
                Presence::Required => "required",
                Presence::Optional => "optional",
            }),
            connections: listener.metrics.connections(),
            max_connections: listener.max_connections,
            max_connections_per_ip: listener.max_connections_per_ip.most(|| 0),
            routes: listener
                .routes
                .iter()
                .filter_map(|index| snapshot.routes.get(*index as usize))
                .map(|route| &*route.name)
                .collect(),
            cluster: match listener.tcp.as_ref().map(|tcp| tcp.target.clusters()) {
                Some([id]) => snapshot.cluster(*id).map(|cluster| &*cluster.name),
                Some(_) | None => None,
            },
            weighted_clusters: (listener.tcp.as_ref())
                .filter(|tcp| tcp.target.clusters().len() > 1)
                .map_or_else(Vec::new, |tcp| ClusterShare::of_tcp(tcp, snapshot)),
            sni: (listener.sni.iter().flat_map(|table| table.entries()))
                .map(|entry| SniView::new(entry, snapshot))
                .collect(),
        }
    }
}

pub(super) async fn listeners(State(context): State<Arc<AdminContext>>) -> Response {
    let snapshot = context.cell.load();
    problem::ok(&Listeners {
        generation: snapshot.generation,
        listeners: snapshot
            .listeners
            .iter()
            .map(|listener| ListenerView::new(listener, &snapshot))
            .collect(),
    })
}

#[derive(Debug, Serialize)]
struct Routes<'a> {
    generation: u64,
    routes: Vec<RouteView<'a>>,
}

#[derive(Debug, Serialize)]
struct RouteView<'a> {
    name: &'a str,
    origin: &'a str,
    listeners: Vec<&'a str>,
    /// Conditions in the words of the configuration; all must match.
    #[serde(rename = "match")]
    wants: Vec<String>,
    action: ActionView,
    /// Folder that is asked before the action.
    #[serde(skip_serializing_if = "Option::is_none")]
    files: Option<String>,
    timeout_seconds: Option<f64>,
    retries: u32,
    /// The first mirror.
    mirror: Option<String>,
    /// All mirrors, if there are several.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    mirrors: Vec<String>,
    in_flight: u64,
    max_in_flight: Option<u32>,
}

/// Action of a route.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(crate) enum ActionView {
    /// Forwards the request to one of these clusters.
    Forward {
        /// Clusters with their shares.
        clusters: Vec<ClusterShare>,
        /// Shares to which the proxy responds itself.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        statuses: Vec<StatusShare>,
    },
    /// Sends the request to a cluster that the proxy replicates.
    Replicate {
        /// Name of the cluster.
        cluster: String,
        /// Endpoints that writes and reads need, as a sentence.
        rule: String,
    },
    /// Redirects the client.
    Redirect,
    /// Responds without an endpoint.
    DirectResponse {
        /// Status of the response.
        status: u16,
    },
    /// Runs a transaction.
    Transaction {
        /// Courses that it can take.
        cases: Vec<TransactionCase>,
    },
}

/// Share of a route's requests that a cluster gets.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct ClusterShare {
    /// Name of the cluster.
    pub(crate) cluster: String,
    /// Share, from 0.0 to 1.0.
    pub(crate) share: f64,
}

impl ClusterShare {
    pub(super) fn of_tcp(tcp: &Tcp, snapshot: &Snapshot) -> Vec<Self> {
        Self::all(tcp.target.clusters(), |index| tcp.target.share(index), snapshot)
    }

    fn all(clusters: &[ClusterId], share: impl Fn(usize) -> f64, snapshot: &Snapshot) -> Vec<Self> {
        let one = |(index, id): (usize, &ClusterId)| Self {
            cluster: snapshot
                .cluster(*id)
                .map_or("?", |cluster| &cluster.name)
                .to_owned(),
            share: share(index),
        };
        clusters.iter().enumerate().map(one).collect()
    }
}

/// Share of a route's requests that get a status.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct StatusShare {
    /// Status of the response.
    pub(crate) status: u16,
    /// Share, from 0.0 to 1.0.
    pub(crate) share: f64,
}

impl ActionView {
    pub(super) fn new(action: &Action, snapshot: &Snapshot) -> Self {
        match action {
            Action::Forward(Target::Replicated(replicated)) => Self::Replicate {
                cluster: replicated.cluster.name.to_string(),
                rule: replicated.describe(),
            },
            Action::Forward(Target::Cluster(id) | Target::Among(id, _)) => Self::Forward {
                clusters: ClusterShare::all(&[*id], |_| 1.0, snapshot),
                statuses: Vec::new(),
            },
            Action::Forward(Target::Called) => Self::Forward {
                clusters: vec![ClusterShare {
                    cluster: bellwether_snapshot::capture::PASSED.to_owned(),
                    share: 1.0,
                }],
                statuses: Vec::new(),
            },
            Action::Forward(Target::Split { split, clusters, .. }) => Self::Forward {
                clusters: ClusterShare::all(clusters, |index| split.share(index), snapshot),
                statuses: Vec::new(),
            },
            Action::Forward(Target::Shares(shares)) => Self::Forward {
                clusters: ClusterShare::all(&shares.clusters, |index| shares.split.share(index), snapshot),
                statuses: (shares.entries.iter().enumerate())
                    .filter_map(|(index, entry)| match entry {
                        Share::Status(direct) => Some(StatusShare {
                            status: direct.status().as_u16(),
                            share: shares.split.share(index),
                        }),
                        Share::Cluster { .. } => None,
                    })
                    .collect(),
            },
            Action::Transaction(transaction) => Self::Transaction {
                cases: forecast::cases(&transaction.plan),
            },
            Action::Redirect(_) => Self::Redirect,
            Action::AcmeChallenge(_) => Self::DirectResponse { status: 200 },
            Action::Direct(answer) => Self::DirectResponse {
                status: answer.status().as_u16(),
            },
        }
    }
}

/// Conditions of a route, in the words of the configuration.
fn wants(settings: &MatchSettings) -> Vec<String> {
    let or = |parts: Vec<String>| parts.join(" or ");
    let mut wants = Vec::new();
    if !settings.hosts.is_empty() {
        let hosts = settings.hosts.iter().map(ToString::to_string).collect();
        wants.push(format!("host {}", or(hosts)));
    }
    wants.push(settings.path.to_string());
    if !settings.methods.is_empty() {
        let methods = settings.methods.iter().map(ToString::to_string).collect();
        wants.push(format!("method {}", or(methods)));
    }
    if let Some(grpc) = &settings.grpc {
        let methods = grpc.methods.join(" or ");
        let space = if methods.is_empty() { "" } else { " " };
        wants.push(format!("grpc {}{space}{methods}", grpc.service));
    }
    for (name, value) in &settings.headers {
        wants.push(format!("header {name} {value}"));
    }
    for (name, value) in &settings.query {
        wants.push(format!("query {name} {value}"));
    }
    if let Some(is_https) = settings.is_https {
        wants.push(if is_https { "scheme https" } else { "scheme http" }.to_owned());
    }
    if !settings.client_ip.is_empty() {
        let networks = settings.client_ip.iter().map(ToString::to_string).collect();
        wants.push(format!("client_ip {}", or(networks)));
    }
    if let Some(connection) = &settings.connection {
        if !connection.peers.is_empty() {
            wants.push(format!(
                "peer {}",
                or(connection.peers.iter().map(ToString::to_string).collect())
            ));
        }
        if !connection.ports.is_empty() {
            wants.push(format!(
                "port {}",
                or(connection.ports.iter().map(ToString::to_string).collect())
            ));
        }
    }
    wants
}

impl<'a> RouteView<'a> {
    fn new(route: &'a Route, origin: &'a str, snapshot: &'a Snapshot) -> Self {
        let mirrors = route
            .mirror
            .iter()
            .filter_map(|mirror| snapshot.cluster(mirror.cluster));
        let mirrors: Vec<_> = mirrors.map(|cluster| cluster.name.to_string()).collect();
        Self {
            name: &route.name,
            origin,
            listeners: Vec::new(),
            wants: Vec::new(),
            action: ActionView::new(&route.action, snapshot),
            files: route
                .files()
                .map(|files| snapshot.mask.quotation(&files.root.to_string_lossy())),
            timeout_seconds: route.timeout.map(|timeout| timeout.as_secs_f64()),
            retries: route.retry.as_ref().map_or(0, |retry| retry.policy.num_retries),
            mirror: mirrors.first().cloned(),
            mirrors: if mirrors.len() > 1 { mirrors } else { Vec::new() },
            in_flight: route.metrics.in_flight(),
            max_in_flight: route.max_in_flight,
        }
    }
}

pub(super) async fn routes(State(context): State<Arc<AdminContext>>) -> Response {
    let snapshot = context.cell.load();
    let mut routes: Vec<_> = snapshot
        .routes
        .iter()
        .zip(snapshot.origins.iter())
        .map(|(route, origin)| RouteView::new(route, origin, &snapshot))
        .collect();
    for listener in &snapshot.listeners {
        for (at, index) in listener.routes.iter().enumerate() {
            if let Some(route) = routes.get_mut(*index as usize) {
                route.listeners.push(&listener.name);
                let mut conditions = listener.table.settings(at).map(wants).unwrap_or_default();
                if let services @ [_, ..] = listener.services_at(at) {
                    conditions.insert(0, format!("service {}", services.join(" or ")));
                }
                route.wants = conditions
                    .iter()
                    .map(|text| snapshot.mask.quotation(text))
                    .collect();
            }
        }
    }
    problem::ok(&Routes {
        generation: snapshot.generation,
        routes,
    })
}

#[derive(Debug, Serialize)]
struct Clusters<'a> {
    generation: u64,
    clusters: Vec<ClusterView<'a>>,
}

#[derive(Debug, Serialize)]
struct ClusterView<'a> {
    name: &'a str,
    load_balancing: &'static str,
    protocol: &'static str,
    tls: bool,
    proxy_protocol: Option<&'static str>,
    /// Number of members.
    endpoints: usize,
    /// Number of members in service.
    available: usize,
    in_flight: u64,
    max_in_flight: Option<u32>,
    /// Number of requests that wait because of a limit.
    waiting: u32,
    /// Adaptive limit; none if it is off.
    adaptive: Option<AdaptiveView>,
    connect_timeout_seconds: f64,
}

/// State of an adaptive limit.
#[derive(Debug, Serialize)]
struct AdaptiveView {
    /// True if the limit refuses requests, false if it only counts them.
    enforced: bool,
    limit: u32,
    /// Recent response time, in seconds.
    short_seconds: f64,
    /// Usual response time, in seconds.
    long_seconds: f64,
    gradient: f32,
}

impl AdaptiveView {
    fn new(cluster: &Cluster) -> Option<Self> {
        let (_, mode) = cluster.adaptive_limit()?;
        let readings = cluster.adaptive_readings()?;
        Some(Self {
            enforced: mode.enforces(),
            limit: readings.limit,
            short_seconds: readings.short.as_secs_f64(),
            long_seconds: readings.long.as_secs_f64(),
            gradient: readings.gradient,
        })
    }
}

impl<'a> ClusterView<'a> {
    fn new(cluster: &'a Cluster, now: Moment) -> Self {
        let cluster::ClusterSettings {
            protocol,
            proxy_protocol,
            connect_timeout,
            max_in_flight,
            ..
        } = &*cluster.settings;
        Self {
            name: &cluster.name,
            load_balancing: cluster.balancer.policy().name(),
            protocol: match protocol {
                Protocol::Auto => "auto",
                Protocol::Http1 => "http1",
                Protocol::Http2 => "http2",
            },
            tls: cluster.tls.is_some(),
            proxy_protocol: proxy_protocol.map(|version| match version {
                ProxyVersion::V1 => "v1",
                ProxyVersion::V2 => "v2",
            }),
            endpoints: cluster.endpoints.len(),
            available: cluster
                .endpoints
                .iter()
                .filter(|e| cluster.is_reported_up(e, now))
                .count(),
            in_flight: cluster.metrics.in_flight(),
            max_in_flight: *max_in_flight,
            waiting: cluster.state.gate().waiting(),
            adaptive: AdaptiveView::new(cluster),
            connect_timeout_seconds: connect_timeout.as_secs_f64(),
        }
    }
}

pub(super) async fn clusters(State(context): State<Arc<AdminContext>>) -> Response {
    let snapshot = context.cell.load();
    problem::ok(&Clusters {
        generation: snapshot.generation,
        clusters: snapshot
            .clusters
            .iter()
            .map(|c| ClusterView::new(c, context.clock.now()))
            .collect(),
    })
}

/// Cluster with this name, or the error response if there is none.
pub(super) fn find<'a>(snapshot: &'a Snapshot, name: &str) -> Result<&'a Arc<Cluster>, Problem> {
    let found = snapshot.cluster_named(name);
    found.ok_or_else(|| {
        let names: Vec<&str> = snapshot.clusters.iter().take(20).map(|c| &*c.name).collect();
        Problem::new(404, format!("there is no cluster `{}`", name.escape_default()))
            .help(format!("clusters: {}", names.join(", ")))
    })
}

#[derive(Debug, Serialize)]
struct OneCluster<'a> {
    #[serde(flatten)]
    cluster: ClusterView<'a>,
    members: Vec<EndpointView>,
}

pub(super) async fn cluster(
    State(context): State<Arc<AdminContext>>,
    Path(name): Path<String>,
) -> Result<Response, Problem> {
    let snapshot = context.cell.load();
    let cluster = find(&snapshot, &name)?;
    Ok(problem::ok(&OneCluster {
        cluster: ClusterView::new(cluster, context.clock.now()),
        members: members(&context, cluster),
    }))
}

#[derive(Debug, Serialize)]
struct Endpoints<'a> {
    cluster: &'a str,
    generation: u64,
    endpoints: Vec<EndpointView>,
}

/// An endpoint with its state.
#[derive(Debug, Serialize)]
pub(super) struct EndpointView {
    address: String,
    host: String,
    weight: u32,
    priority: u8,
    zone: Option<String>,
    /// True if the endpoint is in service: it has a weight, and no source objects to it.
    available: bool,
    /// State in one word; the first that applies.
    state: &'static str,
    /// Opinions about the endpoint, with their reasons.
    grounds: Vec<GroundView>,
    /// Result of the health checks; true if there are none.
    healthy: bool,
    /// True if an operator has drained the endpoint.
    drained: bool,
    /// Ejection by outlier detection; none if the endpoint is not ejected.
    ejected: Option<EjectedView>,
    in_flight: u32,
    /// Requests of the endpoint about its own traffic, from heartbeats.
    asked: Option<AskedView>,
    /// Expected response time in milliseconds; null before the first response.
    latency_estimate_ms: Option<f64>,
    /// Share of recent attempts that succeeded, 0.0 to 1.0.
    success: f64,
    connections: u32,
    /// Time in seconds after which an idle connection is closed, because the endpoint announced it or closed such
    /// connections itself.
    idle_limit_seconds: f64,
    /// Number of attempts since the endpoint is known.
    picks: u64,
    #[serde(rename = "override")]
    set_aside: Option<Override>,
    #[serde(skip_serializing_if = "Option::is_none")]
    drill: Option<DrillView>,
}

/// Opinion of a source about an endpoint.
#[derive(Debug, Serialize)]
struct GroundView {
    source: &'static str,
    opinion: &'static str,
    reason: &'static str,
    evidence: String,
    /// Start of the opinion, in seconds since 1970.
    since: u64,
    /// Time at which the source last confirmed it, in seconds since 1970.
    said: u64,
}

impl GroundView {
    fn all(endpoint: &Endpoint, now: Moment) -> Vec<Self> {
        let today = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let date = |moment: Moment| today.saturating_sub(now.since(moment)).as_secs();
        let grounds = endpoint.state.arbiter.grounds().into_iter();
        grounds
            .filter(|(_, ground)| ground.opinion != Opinion::Unknown)
            .map(|(source, ground)| Self {
                source: source.name(),
                opinion: ground.opinion.name(),
                reason: ground.reason,
                evidence: ground.evidence,
                since: date(ground.since),
                said: date(ground.said),
            })
            .collect()
    }
}

/// State of an ejection.
#[derive(Debug, Serialize)]
struct EjectedView {
    /// State: `out`, `probe_due` or `probing`.
    standing: &'static str,
    /// Number of consecutive ejections.
    times: u32,
    /// Time in seconds until the first probe.
    seconds_left: f64,
}

impl EjectedView {
    fn of(endpoint: &Endpoint, now: Moment) -> Option<Self> {
        if endpoint.is_in_service() {
            return None;
        }
        let view = endpoint.state.ejection.view(now);
        Some(Self {
            standing: view.standing.name(),
            times: view.nth,
            seconds_left: rounded(view.until?.since(now).as_secs_f64()),
        })
    }
}

/// Requests of an endpoint about its own traffic.
#[derive(Debug, Serialize)]
struct AskedView {
    /// Requested share of the configured weight.
    share: f64,
    load: Option<f32>,
    max_in_flight: Option<u32>,
    /// Time in seconds after which the request expires.
    seconds_left: f64,
}

impl AskedView {
    fn of(endpoint: &Endpoint, now: Moment) -> Option<Self> {
        let beats = endpoint.state.beats.lock();
        let beat = beats.current(now)?;
        Some(Self {
            share: rounded(f64::from(beats.share(endpoint.weight, now))),
            load: beat.load,
            max_in_flight: beat.max_in_flight,
            seconds_left: rounded(beats.until().since(now).as_secs_f64()),
        })
    }
}

impl EndpointView {
    fn new(
        cluster: &Cluster,
        endpoint: &Endpoint,
        set_aside: Option<Override>,
        drill: Option<DrillView>,
        now: Moment,
    ) -> Self {
        let (state, load) = (&endpoint.state, &endpoint.state.load);
        let availability = state.availability();
        // The estimate without decay is that of the last responses, which stays the same without new requests.
        let estimate = load.estimate(Moment::ZERO, f32::INFINITY);
        Self {
            address: endpoint.label.to_string(),
            host: endpoint.host.to_string(),
            weight: endpoint.weight,
            priority: endpoint.priority,
            zone: endpoint.zone.as_deref().map(str::to_owned),
            available: cluster.is_reported_up(endpoint, now),
            state: cluster.reported_state(endpoint, now).name(),
            grounds: GroundView::all(endpoint, now),
            healthy: !availability.is_down_by(OpinionSource::Check)
                && !cluster.fails_leader_probe(endpoint, now),
            drained: availability.is_drained_by(OpinionSource::Admin),
            ejected: EjectedView::of(endpoint, now),
            in_flight: load.in_flight(),
            asked: AskedView::of(endpoint, now),
            latency_estimate_ms: estimate.map(|seconds| rounded(f64::from(seconds) * 1e3)),
            success: rounded(f64::from(load.success(now))),
            connections: state.connections(),
            idle_limit_seconds: rounded(state.idle.limit(now).as_secs_f64()),
            picks: load.picks(),
            set_aside,
            drill,
        }
    }
}

/// Rounds to three decimal places, because more would only be noise of the estimate.
fn rounded(value: f64) -> f64 {
    (value * 1e3).round() / 1e3
}

fn members(context: &AdminContext, cluster: &Cluster) -> Vec<EndpointView> {
    let endpoints = cluster.endpoints.iter();
    endpoints
        .map(|endpoint| {
            EndpointView::new(
                cluster,
                endpoint,
                context.kept.overrides.get(&cluster.name, &endpoint.label),
                context.kept.drills.get(&cluster.name, &endpoint.label),
                context.clock.now(),
            )
        })
        .collect()
}

pub(super) async fn endpoints(
    State(context): State<Arc<AdminContext>>,
    Path(name): Path<String>,
) -> Result<Response, Problem> {
    let snapshot = context.cell.load();
    let cluster = find(&snapshot, &name)?;
    Ok(problem::ok(&Endpoints {
        cluster: &cluster.name,
        generation: snapshot.generation,
        endpoints: members(&context, cluster),
    }))
}

#[derive(Debug, Deserialize)]
pub(super) struct ConfigQuery {
    #[serde(default)]
    origin: Option<String>,
}

#[derive(Debug, Serialize)]
struct ConfigView<'a> {
    generation: u64,
    hash: &'a str,
    file: &'a str,
    /// Configuration as YAML, with defaults and masked secrets.
    effective: &'a str,
}

pub(super) async fn config(
    State(context): State<Arc<AdminContext>>,
    Query(query): Query<ConfigQuery>,
    headers: HeaderMap,
) -> Response {
    let (snapshot, config) = (context.cell.load(), context.config.load_full());
    let with_origins = query
        .origin
        .is_some_and(|origin| !matches!(&*origin, "0" | "false"));
    let shown = Arc::clone(&config);
    let Ok(Some(text)) = tokio::task::spawn_blocking(move || shown.text(with_origins)).await else {
        return Problem::new(500, "the configuration could not be rendered").into_response();
    };
    let accept = headers.get(header::ACCEPT).map(HeaderValue::as_bytes);
    if accept.is_some_and(|accept| accept.starts_with(b"application/yaml")) {
        let headers = [
            (header::CONTENT_TYPE, "application/yaml"),
            (header::CACHE_CONTROL, "no-store"),
        ];
        return (headers, text).into_response();
    }
    problem::ok(&ConfigView {
        generation: snapshot.generation,
        hash: &snapshot.hash,
        file: &config.file,
        effective: &text,
    })
}

#[derive(Debug, Serialize)]
struct LogView {
    level: &'static str,
}

pub(super) async fn log(State(context): State<Arc<AdminContext>>) -> Response {
    problem::ok(&LogView {
        level: context.log.level().name(),
    })
}
