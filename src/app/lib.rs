//! The composition root: all long-lived objects are created here, once.
//!
//! There are two kinds of threads: workers, with a runtime each, which serve requests without waiting for locks of
//! others, and a control runtime for everything else. [`start`] creates all of them from a configuration.

mod access_files;
mod acme;
mod checks;
mod copies;
mod drain;
pub mod embedded;
mod file_events;
mod handover_state;
mod heartbeats;
mod identity;
mod members;
mod memory;
mod mesh;
mod metrics_listener;
mod namespaces;
mod pending_reload;
mod preflight;
mod pressure;
mod quic;
mod reload;
mod replicas;
mod report;
pub mod scratch;
pub mod sockets;
mod status;
mod stop_times;
mod supervisor;
mod svid_relay;
pub mod systemd;
mod task_set;
mod test_connects;
mod traces;
mod transactions;
pub mod upgrade;
mod upkeep;
mod voter;
pub mod watch;
mod worker;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use bellwether_core::Prng;

use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use bellwether_admin::{self as admin, AdminContext, Readiness, Security};
use bellwether_config::Document;
use bellwether_config::diagnostic::{Diagnostic, Diagnostics, Span};
use bellwether_leader::epochs::Epochs;
use bellwether_leader::origins::Origins;
use bellwether_leader::registry_move;
use bellwether_net::clock::Clock;
use bellwether_net::{Address, SocketAddress, tcp};
use bellwether_proxy::listen::listener::ConnectionCounts;
use bellwether_remote::discovery::dns;
use bellwether_remote::link::{PodFiles, SidecarLink};
use bellwether_snapshot::cell::Cell;
use bellwether_snapshot::compile;
use bellwether_snapshot::memory::RestoredCounts;
use bellwether_snapshot::registry::StateStore;
use bellwether_store::StoreUpkeep;
use bellwether_telemetry::{
    AccessLog, AccessOutput, BuildInfo, EventDetails, EventKind, Events, LogControl, Recorder,
    RecorderSettings, Sink, Vitals,
};
use handover_state::HandoverState;
pub use preflight::preflight;
use sockets::Sockets;
use stop_times::StopTimes;
use supervisor::{Inbox, Outbox, Supervisor, Tasks};
pub use supervisor::{ProcessEnd, ReadConfig as Source, Signal};

/// Exit code if the machine does not provide a resource.
const MACHINE_REFUSES: u8 = 4;

const BUILD: BuildInfo = BuildInfo {
    version: env!("CARGO_PKG_VERSION"),
    revision: bellwether_version::REVISION,
    rustc: bellwether_version::RUSTC,
};

/// Inputs for starting the proxy.
pub struct StartOptions {
    /// First configuration, without errors.
    pub document: Document,
    /// Function that reads the configuration again.
    pub source: Source,
    /// Control of the log level.
    pub log: LogControl,
    /// Seed from which all random numbers follow.
    pub seed: u64,
    /// Sockets from a previous process or from systemd.
    pub sockets: Sockets,
    /// Program and arguments for starting the next process.
    pub successor: upgrade::Successor,
    /// Signals to the process.
    pub signals: mpsc::Receiver<Signal>,
    /// Start time of the process, for the banner.
    pub began: Instant,
}

/// A proxy that serves requests.
pub struct RunningProxy {
    /// Task that applies all changes. It must be run, and ends with the process.
    pub supervisor: Supervisor,
    /// Actual address of each listener, by name.
    pub listeners: Vec<(Arc<str>, SocketAddress)>,
    /// Actual address of the admin listener; none if it is off.
    pub admin: Option<SocketAddress>,
    /// Summary of the configuration in force.
    pub banner: String,
    /// Warnings and hints.
    pub diagnostics: Diagnostics,
    /// Admin listeners, which are served when the process is ready; until then, a previous process responds at the same
    /// addresses.
    operators: Operators,
}

/// Failure of a start. All objects and threads of the attempt are gone.
#[derive(Debug)]
pub struct NotStarted {
    /// Problems that prevented the start.
    pub diagnostics: Diagnostics,
    /// Exit code: 3 for the configuration, 4 for the machine.
    pub code: u8,
    /// Connection to a previous process that waits for the result.
    pub inherited: Option<upgrade::Inherited>,
}

impl RunningProxy {
    /// Reports to a previous process and to systemd that this process serves, and starts the admin listeners.
    pub fn report_ready(&mut self) {
        // Before the old process is told, so that no new connection reaches it after it has ended.
        self.supervisor.sockets.quic.steer();
        if let Some(inherited) = self.supervisor.sockets.inherited.take() {
            let link = inherited.link();
            match tokio::task::block_in_place(|| inherited.report_ready()).and(link) {
                Ok(link) => bellwether_admin::follow_predecessor(&self.supervisor.admin, link),
                Err(error) => {
                    tracing::warn!(%error, "the previous process was not told that this one serves");
                }
            }
        }
        if let Some(listener) = self.operators.admin.take() {
            let context = &self.supervisor.admin;
            let cancel = self.supervisor.operators.clone();
            let serving = admin::serve(
                listener,
                admin::router(context),
                Some(Arc::clone(context)),
                cancel,
            );
            self.supervisor.serving_operators.push(tokio::spawn(serving));
        }
        if let Some(listener) = self.operators.metrics.take() {
            self.supervisor.serve_metrics(listener);
        }
        if let Some(activated) = self.supervisor.sockets.activated.take() {
            for address in activated.left() {
                tracing::warn!(%address, "systemd passed a socket that no listener wants");
            }
        }
        self.supervisor
            .tell_systemd(|| systemd::ready(&self.supervisor.status_line()));
    }
}

/// Objects that outlive every configuration.
struct SharedState {
    clock: Clock,
    recorder: Arc<Recorder>,
    registry: StateStore,
    events: Arc<Events>,
}

/// Resources of the first configuration. Opening them is the part of a start that can fail.
struct OpenedResources {
    plan: compile::Plan,
    /// Sockets of the listeners.
    fresh: Vec<sockets::Fresh>,
    epochs: Option<Arc<Epochs>>,
    origins: Arc<Origins>,
    store: Option<StoreUpkeep>,
    parts: worker::Parts,
    workers: Vec<worker::Handle>,
    rng: Prng,
    admin: Arc<AdminContext>,
    commands: mpsc::Receiver<admin::OperatorCommand>,
    voter: Option<bellwether_raft::Voter>,
    operators: Operators,
}

/// Starts the proxy, which with a `link` is a sidecar with a controller. Must be called on the control runtime.
///
/// # Errors
/// The configuration has errors, or the machine does not provide a resource.
#[expect(
    clippy::result_large_err,
    reason = "it is returned once in the life of a process"
)]
pub async fn start(
    options: StartOptions,
    link: Option<(SidecarLink, PodFiles)>,
) -> Result<RunningProxy, NotStarted> {
    Box::pin(start_in(options, link, None)).await
}

/// Starts a proxy in a process of its own, or in that of another program.
#[expect(
    clippy::result_large_err,
    reason = "it is returned once in the life of a process"
)]
async fn start_in(
    mut options: StartOptions,
    link: Option<(SidecarLink, PodFiles)>,
    embedded: Option<Arc<embedded::OpenListeners>>,
) -> Result<RunningProxy, NotStarted> {
    let owns_process = embedded.is_none();
    report::mask_log(Arc::new(options.document.diagnostics.secrets.mask(None)));
    let mut diagnostics = options.document.diagnostics.clone();
    let shared = SharedState::new(&options.document);
    let handover_state = restore_state(&options, &shared);
    let mut opened = match open(&mut options, &shared, owns_process, &mut diagnostics) {
        Ok(opened) => opened,
        Err(code) => {
            return Err(NotStarted {
                diagnostics,
                code,
                inherited: options.sockets.inherited,
            });
        }
    };
    preflight(&options.document, &mut diagnostics);
    let admin = opened.operators.admin.as_ref();
    let admin = admin.map(|listener| listener.local_addr().clone());
    let (outbox, inbox) = channels(opened.commands, options.signals);
    let mut supervisor = Supervisor {
        transactions: transactions::start(opened.store, &opened.parts.cell, &opened.workers).await,
        spans: traces::SpanExportTask::start(&opened.parts.cell, &shared.recorder, opened.rng.split()),
        load: options.source,
        registry: shared.registry,
        clock: shared.clock,
        rng: opened.rng,
        cell: opened.parts.cell,
        workers: opened.workers,
        sockets: options.sockets,
        plan: opened.plan,
        stop_times: StopTimes::of(&options.document),
        events: shared.events,
        admin: opened.admin,
        vitals: opened.parts.vitals,
        overload: opened.parts.overload,
        log: opened.parts.log,
        resolver: Arc::new(dns::Resolver::default()),
        tasks: Tasks::default(),
        inbox,
        outbox,
        operators: CancellationToken::new(),
        serving_operators: Vec::new(),
        successor: options.successor,
        replacement: None,
        pending_reload: None,
        signalled: false,
        epochs: opened.epochs,
        origins: opened.origins,
        voter: opened.voter,
        watchdog: watchdog().filter(|_| owns_process),
        embedded,
    };
    if let Some(handover_state) = handover_state {
        handover_state.go_on(&supervisor.admin);
    }
    if let Some(old) = &supervisor.sockets.inherited {
        let status = &supervisor.admin.kept.status;
        status.restore_breaker_reasons(&old.breaker_reasons, supervisor.clock.now());
        for set in &old.key_sets {
            set.restore(&supervisor.registry);
        }
    }
    let meter = mesh::TrafficMeter::offer(&supervisor.admin, supervisor.operators.clone());
    supervisor.tasks.controller = link.map(|(link, files)| {
        mesh::Controller::start(
            link,
            files,
            supervisor.registry.mesh(),
            Arc::clone(&supervisor.admin),
            meter,
        )
    });
    supervisor.take_over_svid().await;
    supervisor.begin(opened.fresh);
    if (supervisor.sockets.inherited.as_ref()).is_some_and(|old| old.is_draining) {
        supervisor.drain_and_stay().await;
    }
    watch_pressure(&supervisor, &shared.recorder);
    // The proxy is ready when every worker accepts connections.
    supervisor.obeyed().await;
    let took = options.began.elapsed();
    Ok(RunningProxy {
        listeners: addresses(&supervisor),
        banner: banner(&supervisor, &options.document, admin.as_ref(), took),
        supervisor,
        admin,
        diagnostics,
        operators: opened.operators,
    })
}

impl SharedState {
    fn new(document: &Document) -> Self {
        let clock = Clock::start();
        let recorder = Arc::new(Recorder::new(RecorderSettings {
            build: BUILD,
            ..compile::recorder_settings(document)
        }));
        Self {
            clock,
            registry: StateStore::new(Arc::clone(&recorder), clock),
            recorder,
            events: Arc::default(),
        }
    }
}

/// Compiles the configuration, and opens sockets, files, workers and the admin listeners. An error is the exit code; its
/// reason is in the diagnostics.
fn open(
    options: &mut StartOptions,
    shared: &SharedState,
    owns_process: bool,
    diagnostics: &mut Diagnostics,
) -> Result<OpenedResources, u8> {
    let (document, sockets) = (&options.document, &mut options.sockets);
    let Some(compiled) = compile::compile(document, &shared.registry, 1, diagnostics) else {
        return Err(match diagnostics.only_the_machine_refuses() {
            true => MACHINE_REFUSES,
            false => 3,
        });
    };
    let compile::Compiled { snapshot, plan } = compiled;
    let origins = Origins::open(plan.runtime.state_file.as_deref()).map_err(|error| {
        machine(
            diagnostics,
            "the `.origins` of `runtime.state_file` cannot be read",
            &error,
        )
    })?;
    if let Some(refusal) = registry_move::check_start(&origins, &snapshot, &plan, document) {
        diagnostics.push(refusal);
        return Err(3);
    }
    reload::configure(&shared.recorder, &plan);
    let count = plan.runtime.worker_threads;
    // A busy proxy runs out of descriptors first, so the soft limit is raised to the hard limit.
    if owns_process && let Err(error) = tcp::raise_descriptor_limit() {
        tracing::warn!(%error, "the limit of open files stays as it is");
    }
    let fresh = reload::bind(sockets, &snapshot.listeners, count, document, diagnostics);
    let fresh = fresh.ok_or(MACHINE_REFUSES)?;
    let (log, epochs) = open_files(&plan, &shared.recorder, diagnostics)?;
    let queues = copies::NewQueues::open(&snapshot, document, diagnostics).ok_or(MACHINE_REFUSES)?;
    let store = transactions::open(&snapshot, document, diagnostics).or(Err(MACHINE_REFUSES))?;
    let parts = worker::Parts {
        cell: Arc::new(Cell::new(Arc::new(snapshot))),
        clock: shared.clock,
        events: Arc::clone(&shared.events),
        log,
        metrics: shared.recorder.process(),
        load: Arc::new(ConnectionCounts::new(count)),
        vitals: Arc::new(Vitals::new(count)),
        overload: Arc::default(),
    };
    let mut rng = Prng::new(options.seed);
    let workers = worker::start(count, &parts, &mut rng)
        .map_err(|error| machine(diagnostics, "a worker could not be started", &error))?;
    queues.start(&workers);
    let (control, commands) = mpsc::channel(16);
    let log_level = options.log.clone();
    let admin = Arc::new(context(
        &parts,
        &shared.recorder,
        &plan,
        document,
        log_level,
        control,
    ));
    let opened = open_operators(&plan, sockets, document, diagnostics).and_then(|operators| {
        let voter = voter::open(&plan, sockets, &parts, document, diagnostics).ok()?;
        Some((operators, voter))
    });
    let Some((operators, voter)) = opened else {
        workers.into_iter().for_each(worker::Handle::stop);
        return Err(MACHINE_REFUSES);
    };
    Ok(OpenedResources {
        voter,
        plan,
        fresh,
        epochs,
        origins: Arc::new(origins),
        store,
        parts,
        workers,
        rng,
        admin,
        commands,
        operators,
    })
}

/// Access rules of the admin listener; none if it is off. A sidecar that systemd runs shares its loopback interface with a
/// whole machine, and not just with the containers of a pod.
fn admin_security(plan: &compile::Plan) -> Option<Security> {
    let is_in_pod = plan.profile == bellwether_config::Profile::Sidecar && !systemd::is_service();
    Some(Security::of(plan.admin.as_ref()?, is_in_pod))
}

/// State that the admin listener shows and changes.
fn context(
    parts: &worker::Parts,
    recorder: &Arc<Recorder>,
    plan: &compile::Plan,
    document: &Document,
    log: LogControl,
    control: mpsc::Sender<admin::OperatorCommand>,
) -> AdminContext {
    let metrics_path = plan.metrics.as_ref().map(|metrics| metrics.path.to_string());
    AdminContext {
        cell: Arc::clone(&parts.cell),
        clock: parts.clock,
        vitals: Arc::clone(&parts.vitals),
        recorder: Arc::clone(recorder),
        events: Arc::clone(&parts.events),
        log,
        readiness: Arc::new(Readiness::default()),
        control,
        security: ArcSwap::from_pointee(admin_security(plan).unwrap_or_default()),
        config: ArcSwap::from_pointee(admin::ConfigText::of(document)),
        metrics_path: metrics_path.unwrap_or_else(|| "/metrics".to_owned()),
        started: SystemTime::now(),
        build: BUILD,
        kept: admin::AdminState::default(),
    }
}

/// Starts to sample how busy the process is, and to look for problems.
fn watch_pressure(supervisor: &Supervisor, recorder: &Recorder) {
    let sampler = pressure::Sampler {
        admin: Arc::clone(&supervisor.admin),
        vitals: Arc::clone(&supervisor.vitals),
        cell: Arc::clone(&supervisor.cell),
        clock: supervisor.clock,
        events: Arc::clone(&supervisor.events),
        metrics: recorder.process(),
        overload: Arc::clone(&supervisor.overload),
        workers: supervisor.workers.iter().map(worker::Handle::sender).collect(),
        is_embedded: supervisor.embedded.is_some(),
    };
    tokio::spawn(sampler.run());
    tokio::spawn(admin::monitor(
        Arc::clone(&supervisor.admin),
        supervisor.operators.clone(),
    ));
}

/// State of the previous process: handed over by one that still runs, or read from the state file.
fn restore_state(options: &StartOptions, shared: &SharedState) -> Option<HandoverState> {
    if let Some(inherited) = &options.sockets.inherited {
        let age = options.began.elapsed();
        return restore(inherited.state(), &shared.registry, &shared.events, age);
    }
    let (state, age) = compile::state_file(&options.document).and_then(handover_state::kept)?;
    restore(&state, &shared.registry, &shared.events, age)
}

type OutputFiles = (Arc<AccessLog>, Option<Arc<Epochs>>);

/// Opens the access log and the file of epochs.
fn open_files(
    plan: &compile::Plan,
    recorder: &Recorder,
    diagnostics: &mut Diagnostics,
) -> Result<OutputFiles, u8> {
    let output = plan.access_output.clone().unwrap_or(AccessOutput::Stdout);
    let access = Sink::open(output)
        .and_then(|sink| AccessLog::start(sink, recorder.process()))
        .map_err(|error| machine(diagnostics, "the access log cannot be written", &error))?;
    let epochs = plan.runtime.state_file.as_deref().map(Epochs::open);
    let epochs = epochs.transpose().map_err(|error| {
        let what = "the leader epochs of `runtime.state_file` cannot be read";
        machine(diagnostics, what, &error)
    })?;
    Ok((Arc::new(access), epochs.map(Arc::new)))
}

/// Timer for systemd's watchdog, if it is on.
fn watchdog() -> Option<tokio::time::Interval> {
    systemd::watchdog_interval().map(|every| {
        let mut watchdog = tokio::time::interval(every);
        watchdog.set_missed_tick_behavior(MissedTickBehavior::Delay);
        watchdog
    })
}

/// Addresses of the listeners, by name.
fn addresses(supervisor: &Supervisor) -> Vec<(Arc<str>, SocketAddress)> {
    let snapshot = supervisor.cell.load();
    let bound = snapshot.listeners.iter().filter_map(|listener| {
        let socket = supervisor.sockets.of(&listener.name)?;
        Some((Arc::clone(&listener.name), socket.local.clone()))
    });
    bound.collect()
}

/// Text that a person at a terminal reads after the start.
fn banner(
    supervisor: &Supervisor,
    document: &Document,
    admin: Option<&SocketAddress>,
    took: Duration,
) -> String {
    let main = document.diagnostics.sources.iter().next();
    let admin = admin.map(|address| admin_url(address, supervisor.plan.admin.as_ref()));
    report::banner(
        &supervisor.cell.load(),
        &supervisor.plan,
        &supervisor.sockets,
        admin.as_deref(),
        main.map_or("", |source| &source.name),
        main.map_or(0, bellwether_config::diagnostic::SourceFile::lines),
        took,
    )
}

/// Restores the state of a previous process, and logs how much was restored or why it was refused.
fn restore(state: &[u8], registry: &StateStore, events: &Events, age: Duration) -> Option<HandoverState> {
    if state.is_empty() {
        return None;
    }
    let (handover_state, to, evidence) = match HandoverState::read(state) {
        Ok(mut handover_state) => {
            handover_state.age_by(age);
            let RestoredCounts {
                breakers,
                ejected,
                endpoints,
            } = handover_state.restore(registry, registry.now().minus(age));
            let evidence = format!(
                "{endpoints} endpoints, {ejected} of them ejected, and {breakers} breakers that are not closed"
            );
            tracing::info!("taken over from the previous process: {evidence}");
            (Some(handover_state), "recalled", evidence)
        }
        Err(error) => {
            tracing::warn!("the state of the previous process is not taken over: {error}");
            (None, "forgotten", error.to_string())
        }
    };
    events.push(EventDetails {
        kind: EventKind::Replacement,
        subject: "state".to_owned(),
        from: String::new(),
        to: to.to_owned(),
        reason: "hand_over".to_owned(),
        evidence,
        generation: 0,
    });
    handover_state
}

fn admin_url(address: &SocketAddress, settings: Option<&compile::AdminSettings>) -> String {
    let scheme = if settings.is_some_and(|settings| settings.tls.is_some()) {
        "https"
    } else {
        "http"
    };
    match address {
        SocketAddress::Ip(address) => format!("{scheme}://{address}"),
        SocketAddress::Unix(_) => address.to_string(),
    }
}

/// The listeners for operators, open but not served yet.
#[derive(Default)]
struct Operators {
    admin: Option<tcp::WorkerListener>,
    metrics: Option<tcp::WorkerListener>,
}

/// Opens the admin listener and the separate listener for metrics. None if one of them cannot be opened.
fn open_operators(
    plan: &compile::Plan,
    sockets: &mut Sockets,
    document: &Document,
    diagnostics: &mut Diagnostics,
) -> Option<Operators> {
    let mut open = |role, address, span| {
        (sockets.operators(role, address))
            .map_err(|error| diagnostics.push(unavailable(role, address, span, &error)))
            .ok()
    };
    let mut operators = Operators::default();
    if let Some(admin) = &plan.admin {
        let written = document.config.admin.value.as_ref();
        let span = written.map_or(Span::DEFAULT, |admin| admin.address.span);
        operators.admin = Some(open("admin", &admin.address, span)?);
    }
    if let Some(address) = metrics_listener::address(plan) {
        let span = metrics_listener::span(document);
        operators.metrics = Some(open(metrics_listener::ROLE, address, span)?);
    }
    Some(operators)
}

fn unavailable(role: &str, address: &Address, span: Span, error: &io::Error) -> Diagnostic {
    let diagnostic = Diagnostic::error(
        "E0603",
        format!("the {role} listener cannot use {address}: {error}"),
    )
    .at(span, "");
    if error.kind() != io::ErrorKind::AddrInUse {
        return diagnostic;
    }
    let holder = address
        .socket_addr()
        .and_then(|address: SocketAddr| tcp::holder(&address));
    diagnostic
        .note(holder.map_or_else(
            || "held by another process".to_owned(),
            |holder| format!("held by {holder}"),
        ))
        .help(match role {
            metrics_listener::ROLE => "stop it, or change `telemetry.metrics.address`",
            _ => "stop it, or set `admin.address` (or `admin: off`)",
        })
}

/// Reports a resource that the machine does not provide. Returns the exit code.
fn machine(diagnostics: &mut Diagnostics, what: &str, error: &io::Error) -> u8 {
    diagnostics.push(Diagnostic::error("E0609", format!("{what}: {error}")));
    MACHINE_REFUSES
}

fn channels(
    commands: mpsc::Receiver<admin::OperatorCommand>,
    signals: mpsc::Receiver<Signal>,
) -> (Outbox, Inbox) {
    let (discovery, discovered) = mpsc::channel(members::BATCH);
    let (config_files, config_changed) = mpsc::channel(4);
    let (certificate_files, certificates_changed) = mpsc::channel(4);
    let (access_files, access_changed) = mpsc::channel(256);
    let (replaced, replacements) = mpsc::channel(1);
    let outbox = Outbox {
        discovery,
        config_files,
        certificate_files,
        access_files,
        replaced,
    };
    let inbox = Inbox {
        commands,
        discovery: discovered,
        config_files: config_changed,
        certificate_files: certificates_changed,
        access_files: access_changed,
        signals,
        replaced: replacements,
    };
    (outbox, inbox)
}

/// Creates the control runtime.
///
/// # Errors
/// The system cannot create a thread.
pub fn runtime() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .max_blocking_threads(4)
        .thread_keep_alive(Duration::from_secs(5))
        .thread_name("control")
        .enable_all()
        .build()
}
