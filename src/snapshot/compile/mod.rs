//! Compilation of a configuration into a snapshot, the only link between the written and the running settings.
//!
//! Settings that this crate defines are compiled in the module of their subject, and those of other crates in the modules
//! here. Each turns what is written into checked settings, adds problems to the collector that was created when the file
//! was read, and continues, so that an operator sees all mistakes at once. Names become indices. Learned state comes
//! from the [`StateStore`].
//!
//! Only files of certificates and response bodies are opened here: binding, resolving and health checks begin when the
//! snapshot is published, from the [`Plan`]. `bellwether check` is [`dry_run`].
//!
//! Invariant: if there is an error in the collector, there is no snapshot.

pub(crate) mod acme;
pub(crate) mod client_auth;
pub(crate) mod cluster;
pub(crate) mod consul;
pub(crate) mod database;
pub mod diff;
pub(crate) mod expectations;
pub(crate) mod fleet;
pub(crate) mod health_check;
pub(crate) mod identity;
pub(crate) mod kept;
pub(crate) mod kubernetes;
pub(crate) mod leader;
pub(crate) mod meaning;
pub(crate) mod mesh_routes;
pub(crate) mod operation;
#[cfg(test)]
mod partial_tests;
pub(crate) mod plan;
pub(crate) mod raft;
pub(crate) mod registries;
#[cfg(test)]
mod reload_tests;
pub(crate) mod samples;
pub(crate) mod session;
pub(crate) mod sharing;
pub(crate) mod telemetry;
#[cfg(test)]
#[path = "../../../tests/integration/support/pki.rs"]
mod test_pki;
#[cfg(test)]
mod tests;
pub(crate) mod tls;
#[cfg(test)]
mod ways_tests;
pub(crate) mod workload;
pub(crate) mod written;

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::num::NonZero;
use std::path::Path;
use std::sync::Arc;

pub use plan::{
    AdminSettings, DiscoveryTask, LogSettings, MetricsSettings, Plan, ProbePlan, RuntimeSettings,
};
pub use samples::sample_requests;
pub use workload::Workload;

use crate::access_files::{AccessKind, NamedFiles};
use crate::identities::IdentityHeader;
use crate::own_files::OwnFiles;
use crate::{
    Certificates, ClusterId, OverloadSettings, Snapshot, StateStore, allow, guard, listener, mesh,
    replication, route, traces, transaction,
};
use bellwether_config::cluster::Cluster;
use bellwether_config::diagnostic::{Diagnostic, Diagnostics, Span};
use bellwether_config::partial::Section;
use bellwether_config::units::{self, WordOr};
use bellwether_config::{Advice, Document, Sp};
use bellwether_net::Address;
use bellwether_net::clock::Clock;
use bellwether_net::tls::{ClientTls, WorkloadIdentity};
use bellwether_raft::RaftClient;
use bellwether_remote::fleet::FleetStore;
use bellwether_telemetry::{Bounds, Recorder, RecorderSettings};

/// A compiled configuration, ready to be published.
#[derive(Debug)]
pub struct Compiled {
    /// Settings that requests use.
    pub snapshot: Snapshot,
    /// Tasks and settings of the process.
    pub plan: Plan,
}

/// Inputs and intermediate results of all sections.
pub(crate) struct CompileContext<'a> {
    pub(crate) document: &'a Document,
    pub(crate) registry: &'a StateStore,
    pub(crate) out: &'a mut Diagnostics,
    /// Proxy whose routes are compiled.
    pub(crate) workload: Workload,
    /// Snapshot in force, whose unchanged routes and clusters are kept.
    pub(crate) running: Option<&'a Snapshot>,
    pub(crate) shared: sharing::SharedSettings,
    /// Hash of the files that are read on the way.
    pub(crate) contents: DefaultHasher,
    /// Index of each cluster, by name.
    pub(crate) clusters: HashMap<&'a str, ClusterId>,
    /// The same indices in the order of the document, in which they ascend.
    pub(crate) cluster_ids: Vec<u32>,
    /// TLS contexts whose files are to be watched, collected on the way.
    pub(crate) certificates: Vec<Certificates>,
    /// Last context of each owner that connects. Many routes name one issuer, whose files are to be read once.
    pub(crate) tls_clients: HashMap<Arc<str>, Arc<ClientTls>>,
    /// Circuit breakers that routes require for endpoints.
    pub(crate) guards: guard::BreakerPlans,
    /// Store that proxies share.
    pub(crate) fleet: Option<Arc<FleetStore>>,
    /// Identity of the proxy.
    pub(crate) identity: Option<Arc<WorkloadIdentity>>,
    /// Shared by the clusters with `sidecars`.
    pub(crate) sidecar_tls: Option<Arc<bellwether_net::tls::MeshTls>>,
    /// Settings of the mesh.
    pub(crate) mesh: Option<Arc<crate::mesh::Mesh>>,
    /// Ports of the Services that it follows, by the names of their clusters.
    pub(crate) followed: HashMap<&'a str, &'a bellwether_remote::discovery::kubernetes::CalledPort>,
    /// Client of the voters.
    pub(crate) raft: Option<Arc<RaftClient>>,
    /// Clusters that the proxy replicates.
    pub(crate) replicated: Vec<Arc<crate::replication::ReplicatedCluster>>,
    /// Guarantees for sessions.
    pub(crate) sessions: session::SessionPlans,
    /// Files of addresses, users and token keys.
    pub(crate) access_files: NamedFiles,
    /// Clusters of login services.
    pub(crate) login_clusters: Vec<&'a Sp<String>>,
    /// Clusters to which an inbound listener leads.
    pub(crate) behind_inbound: std::collections::HashSet<&'a str>,
    /// Clusters to which a listener passes bytes.
    pub(crate) behind_tcp: std::collections::HashSet<&'a str>,
    /// Those of them to which it speaks PostgreSQL.
    pub(crate) behind_postgres: std::collections::HashSet<&'a str>,
    /// True if the proxy has just started, so that endpoints get their full share at once.
    pub(crate) at_start: bool,
}

impl<'a> CompileContext<'a> {
    pub(crate) fn new(
        document: &'a Document,
        registry: &'a StateStore,
        running: Option<&'a Snapshot>,
        generation: u64,
        workload: Workload,
        diagnostics: &'a mut Diagnostics,
    ) -> Self {
        let effective = &document.effective;
        let cluster_ids: Vec<u32> = match document.partial() {
            Some(layout) => layout.indices(Section::Clusters).collect(),
            None => (0..).take(effective.clusters.len()).collect(),
        };
        let clusters = effective.clusters.iter().zip(&cluster_ids);
        Self {
            running,
            shared: running.map(sharing::SharedSettings::after).unwrap_or_default(),
            contents: DefaultHasher::new(),
            document,
            registry,
            out: diagnostics,
            clusters: clusters
                .map(|((name, _), id)| (name.value.as_str(), ClusterId(*id)))
                .collect(),
            cluster_ids,
            certificates: Vec::new(),
            tls_clients: HashMap::new(),
            guards: guard::BreakerPlans::new(),
            fleet: None,
            identity: None,
            sidecar_tls: None,
            mesh: None,
            followed: HashMap::new(),
            raft: None,
            replicated: Vec::new(),
            sessions: session::SessionPlans::default(),
            access_files: NamedFiles::new(document, running),
            login_clusters: allow::login_clusters(document),
            behind_inbound: route::clusters_behind_inbound(document, &workload).collect(),
            behind_tcp: document.config.tcp_clusters().map(|name| name.as_str()).collect(),
            behind_postgres: (document.config.postgres_listeners())
                .map(|(_, own)| own.cluster.as_str())
                .collect(),
            workload,
            at_start: generation <= 1,
        }
    }

    pub(crate) fn error(
        &mut self,
        code: &'static str,
        message: impl Into<String>,
        at: Span,
        label: impl Into<Advice>,
    ) {
        self.out.push(Diagnostic::error(code, message).at(at, label));
    }

    /// Name and settings of a cluster.
    pub(crate) fn written_cluster(&self, id: ClusterId) -> Option<&'a (Sp<String>, Cluster)> {
        let position = self.cluster_ids.binary_search(&id.0).ok()?;
        self.document.effective.clusters.get(position)
    }

    pub(crate) fn cluster_name(&self, id: ClusterId) -> Option<&str> {
        let (name, _) = self.written_cluster(id)?;
        Some(name)
    }

    pub(crate) fn cluster(&mut self, name: &Sp<String>) -> Option<ClusterId> {
        let found = self.clusters.get(name.value.as_str()).copied();
        if found.is_none() {
            self.error(
                "E0401",
                format!("cluster `{}` does not exist", name.value),
                name.span,
                "",
            );
        }
        found
    }
}

/// Compiles a configuration into a snapshot. **Blocks** on the files that it names.
///
/// `diagnostics` must contain the problems of the document; new ones are added. None if there is any error.
pub fn compile(
    document: &Document,
    registry: &StateStore,
    generation: u64,
    diagnostics: &mut Diagnostics,
) -> Option<Compiled> {
    for_serving(document, registry, None, generation, diagnostics)
}

/// Compiles the configuration that follows `running`, and keeps its routes and clusters where they are unchanged.
/// Otherwise like [`compile`].
pub fn compile_next(
    document: &Document,
    registry: &StateStore,
    running: &Snapshot,
    diagnostics: &mut Diagnostics,
) -> Option<Compiled> {
    for_serving(
        document,
        registry,
        Some(running),
        running.generation + 1,
        diagnostics,
    )
}

/// Like [`compile_next`], also for a document from [`Plan::baseline`] of `plan`, which belongs to `running`. Such
/// a document can be refused without an error; only a complete one then tells whether the configuration is valid.
pub fn compile_changes(
    document: &Document,
    registry: &StateStore,
    (running, plan): (&Snapshot, &Plan),
    diagnostics: &mut Diagnostics,
) -> Option<Compiled> {
    let mut compiled = compile_next(document, registry, running, diagnostics)?;
    if let Some(layout) = document.partial() {
        compiled.plan.outline = compiled.plan.outline.completed(layout, &plan.outline)?;
        compiled.plan.pattern_bytes += plan.pattern_bytes;
    }
    (compiled.plan.pattern_bytes <= sharing::MAX_PATTERN_BYTES).then_some(compiled)
}

fn for_serving(
    document: &Document,
    registry: &StateStore,
    running: Option<&Snapshot>,
    generation: u64,
    out: &mut Diagnostics,
) -> Option<Compiled> {
    let workload = Workload::of(document);
    workload.require(document, out);
    let cx = CompileContext::new(document, registry, running, generation, workload.clone(), out);
    let mut compiled = build(cx, generation)?;
    expectations::all(document, &compiled.snapshot, &workload, out);
    compiled.plan.baseline = kept::baseline(document, &compiled, out);
    (!out.has_errors()).then_some(compiled)
}

fn build(mut cx: CompileContext<'_>, generation: u64) -> Option<Compiled> {
    bellwether_net::tls::forget_system_roots();
    let (document, registry) = (cx.document, cx.registry);
    document.recording.hash_contents(&mut cx.contents);
    cx.identity = identity::workload(&mut cx);
    cx.mesh = mesh::settings(&mut cx);
    cx.guards = guard::plans(&cx);
    cx.fleet = fleet::store(&mut cx);
    let voter = raft::voter(&mut cx);
    cx.sessions = session::plans(&mut cx);
    cx.replicated = replication::clusters(&mut cx);
    let clusters = kept::clusters(cluster::all(&mut cx), &cx)?;
    let mut routes = kept::routes(route::all(&mut cx), &cx)?;
    let listeners = listener::all(&mut routes, &mut cx);
    let transactions = transaction::store(&mut cx);
    let telemetry = telemetry::all(&mut cx);
    let tracing = traces::settings(&mut cx);
    let admin = admin(&mut cx);
    let session_keys = session::keys(&cx);
    let certificates = std::mem::take(&mut cx.certificates);
    let mesh = mesh::plan(&cx);
    let access_files = cx.access_files.planned();
    let all_clusters: Box<[_]> = clusters.iter().map(|made| Arc::clone(&made.cluster)).collect();
    let compiled_routes = routes.iter().flatten().map(|made| &*made.route);
    let own_files = OwnFiles::new(document, compiled_routes, telemetry.access_output.as_ref());
    let compiled = Compiled {
        snapshot: Snapshot {
            generation,
            replication: replication::all(&mut cx),
            hash: hash(document),
            mask: Arc::new(mask(&routes, &clusters, &cx)),
            listeners: listeners.into(),
            routes: routes
                .iter()
                .flatten()
                .map(|made| Arc::clone(&made.route))
                .collect(),
            origins: routes.into_iter().flatten().map(|made| made.origin).collect(),
            clusters: all_clusters,
            cluster_ids: crate::ids_by_name(clusters.iter().map(|made| Arc::clone(&made.cluster.name))),
            services: Arc::default(),
            called: None,
            access_files: cx.access_files.all(),
            own_files: Arc::new(own_files),
            identities: IdentityHeader::all(document),
            overload: overload(document),
            fleet: cx.fleet,
            raft: cx.raft,
            transactions,
            session_keys,
            unrouted: registry.recorder().unrouted(),
            tracing,
            access_log: telemetry.access_log,
            access_fields: telemetry.access_fields,
            redacted_headers: telemetry.redacted_headers,
        },
        plan: Plan {
            discovery: clusters
                .iter()
                .filter_map(|made| made.discovery.as_deref().cloned())
                .collect(),
            probes: clusters.iter().filter_map(|made| made.probe.clone()).collect(),
            certificates,
            identity: cx.identity,
            mesh,
            admin,
            voter,
            metrics: telemetry.metrics,
            log: telemetry.log,
            access_output: telemetry.access_output,
            runtime: runtime(document),
            outline: diff::Outline::of(document),
            baseline: None,
            pattern_bytes: cx.shared.pattern_bytes,
            flow_control: document.effective.runtime.flow_control.value.clone(),
            has_self_health: document.effective.runtime.self_health.value,
            profile: document.config.profile.value,
            files: document
                .diagnostics
                .sources
                .iter()
                .filter_map(|source| source.path.clone())
                .collect(),
            user_files: (access_files.keys())
                .filter(|(kind, _)| *kind != AccessKind::Addresses)
                .map(|(_, path)| path.clone())
                .chain(cx.shared.bodies.keys().cloned())
                .collect(),
            access_files,
            recording: Arc::clone(&document.recording),
            contents: cx.contents.finish(),
        },
    };
    (!cx.out.has_errors()).then_some(compiled)
}

fn mask(
    routes: &[Option<route::CompiledRoute>],
    clusters: &[cluster::CompiledCluster],
    cx: &CompileContext<'_>,
) -> bellwether_config::Mask {
    let mut secrets = cx.document.diagnostics.secrets.clone();
    if cx.document.partial().is_some() {
        let routes = routes.iter().flatten().map(|made| &*made.route.name);
        secrets.publish_kept(routes.chain(clusters.iter().map(|made| &*made.cluster.name)));
    }
    secrets.mask(cx.running.map(|running| &*running.mask))
}

/// Compiles like [`compile`], but without links to running state: for `bellwether check`. **Blocks** on the files that it
/// names.
pub fn dry_run(document: &Document, diagnostics: &mut Diagnostics) -> Option<Compiled> {
    dry_run_as(document, &Workload::of(document), diagnostics)
}

/// Like [`dry_run`], for the proxy of a certain workload.
pub fn dry_run_as(
    document: &Document,
    workload: &Workload,
    diagnostics: &mut Diagnostics,
) -> Option<Compiled> {
    let compiled = untested(document, workload, diagnostics)?;
    expectations::all(document, &compiled.snapshot, workload, diagnostics);
    (!diagnostics.has_errors()).then_some(compiled)
}

/// Compiles without links to running state, and without running the `tests:`.
fn untested(document: &Document, workload: &Workload, out: &mut Diagnostics) -> Option<Compiled> {
    let recorder = Arc::new(Recorder::new(RecorderSettings::default()));
    let registry = StateStore::new(recorder, Clock::start());
    build(
        CompileContext::new(document, &registry, None, 1, workload.clone(), out),
        1,
    )
}

/// Settings of the diagnostic log, which are needed before anything is compiled.
pub fn log_settings(document: &Document) -> LogSettings {
    telemetry::log(&document.config.telemetry.log)
}

/// File in which learned state survives a restart. Needed before anything is compiled.
pub fn state_file(document: &Document) -> Option<&Path> {
    static FROM_ENVIRONMENT: std::sync::LazyLock<Option<std::ffi::OsString>> =
        std::sync::LazyLock::new(|| {
            std::env::var_os("BELLWETHER_STATE_FILE").filter(|path| !path.is_empty())
        });
    match &document.effective.runtime.state_file {
        Some(file) => Some(&file.path),
        None => FROM_ENVIRONMENT.as_deref().map(Path::new),
    }
}

/// Settings of the metrics recorder. Needed before the first snapshot is compiled; a reload can change only some of them.
pub fn recorder_settings(document: &Document) -> RecorderSettings {
    let metrics = document.config.telemetry.metrics.value.as_ref();
    let bounds = metrics
        .and_then(telemetry::buckets)
        .map(|buckets| Bounds::of_durations(&buckets));
    RecorderSettings {
        workers: worker_threads(document),
        buckets: bounds.unwrap_or_else(Bounds::latency),
        ..RecorderSettings::default()
    }
}

/// Reports changes in the next configuration that need a restart.
pub fn check_restart_only(running: &Plan, next: &Document, diagnostics: &mut Diagnostics) {
    let mut refuse = |what: &str, at: Span, label: String| {
        let help = match what {
            "fleet.raft" => {
                "restart the proxy to apply it, but only a reload may change the registry of an election, or two endpoints lead: add `fleet.raft` before a reload removes the old registry, and remove it when a reload has named the new one and `bellwether leader` shows a leader at every proxy"
            }
            _ => "restart the proxy to apply it; the other changes were not applied either",
        };
        let diagnostic = Diagnostic::error("E0608", format!("`{what}` cannot change while running"))
            .at(at, label)
            .help(help);
        diagnostics.push(diagnostic);
    };
    let threads = &next.effective.runtime.worker_threads;
    if worker_threads(next) != running.runtime.worker_threads {
        refuse(
            "runtime.worker_threads",
            threads.span,
            format!("was {}", running.runtime.worker_threads),
        );
    }
    let state_file = self::state_file(next);
    if state_file != running.runtime.state_file.as_deref() {
        let at = next.config.runtime.state_file.as_ref();
        let was = running.runtime.state_file.as_ref();
        refuse(
            "runtime.state_file",
            at.map_or(Span::DEFAULT, |file| file.span),
            was.map_or_else(
                || "there was none".to_owned(),
                |was| format!("was {}", was.display()),
            ),
        );
    }
    if let Some((at, was)) = raft::changed_voter(running.voter.as_ref(), next) {
        refuse("fleet.raft", at, was);
    }
    let admin = &next.config.admin;
    let address = admin.value.as_ref().map(|admin| address(&admin.address.value));
    let before = running.admin.as_ref().map(|admin| &admin.address);
    if address.as_ref() != before {
        let at = admin
            .value
            .as_ref()
            .map_or(admin.span, |admin| admin.address.span);
        let was = before.map_or_else(|| "was off".to_owned(), |before| format!("was {before}"));
        refuse("admin.address", at, was);
    }
    let metrics = next.config.telemetry.metrics.value.as_ref();
    if let (Some(metrics), Some(before)) = (metrics, &running.metrics) {
        let buckets = telemetry::buckets(metrics);
        if buckets != before.buckets {
            let at = metrics
                .buckets
                .as_ref()
                .map_or(next.config.telemetry.metrics.span, |buckets| buckets.span);
            refuse(
                "telemetry.metrics.buckets",
                at,
                "other bounds are in use".to_owned(),
            );
        }
    }
    telemetry::warn_of_restart(running.metrics.as_ref(), next, diagnostics);
}

/// Access files do not count, because they change while the configuration stays the same.
fn hash(document: &Document) -> Arc<str> {
    let mut hash = xxhash_rust::xxh3::Xxh3::new();
    for source in document.diagnostics.sources.iter() {
        hash.update(source.text.as_bytes());
        hash.update(&[0]);
    }
    format!("{:08x}", hash.digest() >> 32).into()
}

fn worker_threads(document: &Document) -> usize {
    match document.effective.runtime.worker_threads.value {
        // This number takes affinity masks and the quota of the control group into account.
        WordOr::Word(_) => std::thread::available_parallelism().map_or(1, NonZero::get),
        WordOr::Value(threads) => threads as usize,
    }
}

fn overload(document: &Document) -> Option<OverloadSettings> {
    let written = document.effective.runtime.overload.value.as_ref()?;
    Some(OverloadSettings {
        mode: written.mode.value,
        max_memory: written.max_memory.as_ref().map(|max| max.0),
        // On a full node even an idle sidecar is late, and refusing its few requests relieves nothing.
        counts_lag: document.config.mesh.value.is_none() || document.effective.runtime.overload.is_written(),
    })
}

fn runtime(document: &Document) -> RuntimeSettings {
    let runtime = &document.effective.runtime;
    RuntimeSettings {
        worker_threads: worker_threads(document),
        drain_min: runtime.drain.min.value,
        drain_max: runtime.drain.max.value,
        wait_for_app: runtime.drain.wait_for_app.value,
        watch: runtime.reload.watch.value,
        debounce: runtime.reload.debounce.value,
        state_file: state_file(document).map(Path::to_path_buf),
    }
}

fn admin(cx: &mut CompileContext<'_>) -> Option<AdminSettings> {
    let document = cx.document;
    let written = document.config.admin.value.as_ref()?;
    let token = |token: Option<&Sp<units::Secret>>| token.map(|token| Arc::from(token.reveal()));
    let auth = written.auth.as_ref();
    Some(AdminSettings {
        address: address(&written.address.value),
        read_only: written.read_only.value,
        dashboard: written.dashboard.value,
        bearer_token: match auth {
            Some(auth) if auth.is_empty() => Some(Arc::from("")),
            _ => token(auth.and_then(|auth| auth.bearer_token.as_ref())),
        },
        viewer_token: token(auth.and_then(|auth| auth.viewer_token.as_ref())),
        heartbeat_token: token(auth.and_then(|auth| auth.heartbeat_token.as_ref())),
        tls: tls::server(
            "admin",
            &written.tls,
            &[],
            None,
            &[bellwether_net::tls::Alpn::Http1],
            cx,
        ),
    })
}

/// Converts an address into the type of the sockets.
pub(crate) fn address(written: &units::ConfigAddress) -> Address {
    match written {
        units::ConfigAddress::Unix(path) => Address::Unix(path.clone()),
        units::ConfigAddress::Tcp { host, port } => Address::Tcp {
            host: match host {
                None => String::new(),
                Some(units::ConfigHost::Ip(ip)) => ip.to_string(),
                Some(units::ConfigHost::Name(name)) => name.clone(),
            },
            port: *port,
        },
    }
}
