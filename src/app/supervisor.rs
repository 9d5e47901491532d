//! The task that applies all changes.
//!
//! A single task on the control runtime performs every change. File watchers, signals, operators, discovery and health
//! checks send it messages, and only this task compiles, opens sockets, publishes snapshots, and starts or stops tasks. A
//! start is a reload from an empty state. The application of a configuration is in `reload`, the end of the process in
//! `drain`.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bellwether_core::Prng;
use bellwether_core::arbiter::{Opinion, OpinionSource};
use bellwether_core::status::words::one_line;
use tokio::sync::{Notify, mpsc};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, Interval};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::AbortOnDropHandle;

use super::access_files::{AccessFiles, AccessNews, Lifecycle};
use super::acme::AcmeTask;
use super::drain::{Leaving, Replacement};
use super::handover_state::Saving;
use super::namespaces::NamespaceTasks;
use super::pending_reload::{self, ConfigWriters, PendingReload};
use super::sockets::{Fresh, Sockets};
use super::stop_times::StopTimes;
use super::task_set::TaskSet;
use super::traces::SpanExportTask;
use super::transactions::StoreKeeper;
use super::upgrade::{NotReplaced, Successor};
use super::upkeep::upkeep;
use super::worker::Handle;
use super::{checks, systemd, test_connects};
use bellwether_admin::{AdminContext, Awaited, OperatorCommand};
use bellwether_cluster::health::{self, SourceOpinion};
use bellwether_cluster::outliers::EventContext;
use bellwether_cluster::{Cluster, heartbeat, probe};
use bellwether_config::Document;
use bellwether_config::diagnostic::Diagnostics;
use bellwether_leader::epochs::Epochs;
use bellwether_leader::origins::Origins;
use bellwether_net::SocketAddress;
use bellwether_net::clock::Clock;
use bellwether_net::tls::WorkloadIdentity;
use bellwether_remote::discovery::{self as discovery, DiscoveryEvent};
use bellwether_snapshot::cell::Cell;
use bellwether_snapshot::compile::{DiscoveryTask, Plan};
use bellwether_snapshot::control::ControlContext;
use bellwether_snapshot::memory::address_of;
use bellwether_snapshot::registry::StateStore;
use bellwether_snapshot::{Certificates, Snapshot};
use bellwether_telemetry::{
    AccessLog, ConfigInForce, DrainState, EndpointLabel, EventDetails, EventKind, Events, IsShown, Label,
    ReloadResult, ReloadTrigger, Vitals, WorkerId,
};

/// Function that reads the configuration.
pub type ReadConfig = Box<dyn Fn() -> Result<Document, Diagnostics> + Send>;

/// State that outlives a configuration, and the task that changes it.
pub struct Supervisor {
    pub(super) load: ReadConfig,
    pub(super) registry: StateStore,
    pub(super) clock: Clock,
    pub(super) rng: Prng,
    pub(super) cell: Arc<Cell>,
    pub(super) workers: Vec<Handle>,
    pub(super) sockets: Sockets,
    pub(super) plan: Plan,
    pub(super) stop_times: StopTimes,
    pub(super) events: Arc<Events>,
    pub(super) admin: Arc<AdminContext>,
    pub(super) vitals: Arc<Vitals>,
    pub(super) overload: Arc<bellwether_core::shed::Overload>,
    pub(super) log: Arc<AccessLog>,
    pub(super) spans: SpanExportTask,
    /// Ends the admin listeners when cancelled.
    pub(crate) operators: CancellationToken,
    /// Tasks of the admin listeners, which end when their last responses are sent.
    pub(super) serving_operators: Vec<JoinHandle<()>>,
    pub(super) resolver: Arc<discovery::dns::Resolver>,
    pub(super) tasks: Tasks,
    pub(super) inbox: Inbox,
    pub(super) outbox: Outbox,
    /// Program and arguments with which this process was started, for starting the next one.
    pub(super) successor: Successor,
    /// Handover to a new process, until its result has been handled.
    pub(super) replacement: Option<Replacement>,
    /// Reload that waits for its new sources, if there is one.
    pub(super) pending_reload: Option<PendingReload>,
    /// True after the first signal to stop. A second one ends the process at once.
    pub(super) signalled: bool,
    /// Stored epochs; none if they are not kept after the process ends.
    pub(super) epochs: Option<Arc<Epochs>>,
    pub(super) origins: Arc<Origins>,
    /// Task that keeps the store of transactions open; none without one.
    pub(super) transactions: Option<StoreKeeper>,
    /// Raft voter; none if this proxy does not vote, or has handed over to a new process.
    pub(super) voter: Option<bellwether_raft::Voter>,
    /// Timer for messages to the watchdog of systemd; none if there is no watchdog.
    pub(super) watchdog: Option<Interval>,
    /// Set if the process belongs to another program.
    pub(super) embedded: Option<Arc<super::embedded::OpenListeners>>,
}

/// Background tasks, by their keys.
#[derive(Default)]
pub(super) struct Tasks {
    pub(super) discovery: TaskSet<Arc<str>, DiscoveryTask>,
    pub(super) namespaces: NamespaceTasks,
    pub(super) mesh: super::mesh::MeshTasks,
    pub(super) controller: Option<super::mesh::Controller>,
    /// Records the names that the pod resolves.
    pub(super) names: Option<AbortOnDropHandle<()>>,
    /// Condition of readiness for a strict sidecar without the Services.
    pub(super) unlisted: Option<Awaited>,
    /// End of the pause after a change of members.
    pub(super) members_paused_until: Option<tokio::time::Instant>,
    pub(super) identity: Option<(Arc<WorkloadIdentity>, JoinSet<()>)>,
    /// SVIDs of the previous process, until the task of the identity is started with them.
    pub(super) svid_relay: Option<super::svid_relay::SvidRelay>,
    /// Conditions of readiness for certificate files that have expired.
    pub(super) renewals: Vec<Awaited>,
    pub(super) probes: TaskSet<(Arc<str>, SocketAddress), probe::EndpointCheck>,
    /// Detectors of silent endpoints, with the health check that they ask.
    pub(super) heartbeats:
        TaskSet<Arc<str>, (heartbeat::HeartbeatSettings, Option<Arc<probe::CheckSettings>>)>,
    pub(super) leaders: TaskSet<Arc<str>, ()>,
    pub(super) watches: TaskSet<Watched, BTreeSet<PathBuf>>,
    pub(super) config_writers: ConfigWriters,
    pub(super) access_files: AccessFiles,
    /// True if the latest reload was refused.
    pub(super) is_reload_refused: bool,
    pub(super) metrics_listener: Option<DropGuard>,
    pub(super) config_comparison: Option<AbortOnDropHandle<()>>,
    /// Conditions of readiness for clusters without a first response of discovery.
    pub(super) undiscovered: HashMap<Arc<str>, Awaited>,
}

/// Purpose of a watch of files.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Watched {
    Config,
    Certificates,
}

/// Channels from which the supervisor receives messages.
pub(super) struct Inbox {
    pub(super) commands: mpsc::Receiver<OperatorCommand>,
    pub(super) discovery: mpsc::Receiver<DiscoveryEvent>,
    pub(super) config_files: mpsc::Receiver<BTreeSet<PathBuf>>,
    pub(super) certificate_files: mpsc::Receiver<BTreeSet<PathBuf>>,
    pub(super) access_files: mpsc::Receiver<AccessNews>,
    pub(super) signals: mpsc::Receiver<Signal>,
    pub(super) replaced: mpsc::Receiver<Result<u32, NotReplaced>>,
}

/// Senders with which tasks reach the supervisor.
#[derive(Clone)]
pub(super) struct Outbox {
    pub(super) discovery: mpsc::Sender<DiscoveryEvent>,
    pub(super) config_files: mpsc::Sender<BTreeSet<PathBuf>>,
    pub(super) certificate_files: mpsc::Sender<BTreeSet<PathBuf>>,
    pub(super) access_files: mpsc::Sender<AccessNews>,
    pub(super) replaced: mpsc::Sender<Result<u32, NotReplaced>>,
}

/// Signal to the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// SIGTERM or SIGINT: drain, then end. The number becomes part of the exit code if the end is forced.
    Stop(i32),
    /// SIGHUP: read the configuration again.
    Reload,
    /// SIGUSR1: reopen the access log.
    Reopen,
    /// SIGUSR2: hand over to a new process.
    Upgrade,
}

impl Signal {
    /// Number of SIGINT, the signal of Ctrl-C.
    pub const INTERRUPT: i32 = 2;
}

/// Result of the end of the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessEnd {
    /// All requests were finished.
    Drained,
    /// Some requests did not end in time, and this many connections were cut.
    Cut(u32),
    /// A second signal ended the process at once.
    Forced(i32),
}

/// Interval at which unused records of the registry are dropped.
const SWEEP: Duration = Duration::from_secs(30);

impl Supervisor {
    /// Runs until the process is to end.
    pub async fn run(mut self) -> ProcessEnd {
        let ended = self.supervise().await;
        self.end_streams().await;
        ended
    }

    pub(super) async fn supervise(&mut self) -> ProcessEnd {
        tokio::spawn(super::scratch::release());
        let issued = self.start_acme();
        let mut sweep = tokio::time::interval_at(Instant::now() + SWEEP, SWEEP);
        let mut second = tokio::time::interval(Duration::from_secs(1));
        let mut status_line = String::new();
        let mut saving = Saving::default();
        let mesh = self.registry.mesh();
        loop {
            tokio::select! {
                Some(signal) = self.inbox.signals.recv() => match signal {
                    Signal::Stop(number) => {
                        self.signalled = true;
                        return self.drain(Leaving::by_signal(number)).await;
                    }
                    Signal::Reload => self.reload(ReloadTrigger::Signal, None),
                    Signal::Reopen => self.log.reopen(),
                    Signal::Upgrade => self.replace(),
                },
                Some(command) = self.inbox.commands.recv() => {
                    if let Some(ended) = self.command(command).await {
                        return ended;
                    }
                }
                Some(outcome) = self.inbox.replaced.recv() => {
                    if let Some(ended) = self.replaced(outcome).await {
                        return ended;
                    }
                }
                Some(event) = next_discovery(&mut self.inbox.discovery, self.tasks.members_paused_until) => self.discovered(event),
                Some(_) = self.inbox.config_files.recv() => {
                    if self.plan.runtime.watch {
                        self.reload(ReloadTrigger::File, None);
                    }
                }
                requests = self.tasks.config_writers.finished() => self.reload_for(requests, None),
                () = pending_reload::is_due(&mut self.pending_reload) => self.resume_reload(),
                Some(files) = self.inbox.certificate_files.recv() => self.reload_certificates(&files),
                Some(news) = self.inbox.access_files.recv() => self.access_file_changed(&news, Lifecycle::Serving),
                () = mesh.followed.changed.notified() => self.follow_services(),
                () = issued.notified() => self.publish_certificates(),
                _ = second.tick() => {
                    self.await_renewals();
                    self.tend_quic();
                    self.send_status_line(&mut status_line);
                    let snapshot = self.cell.load();
                    self.tend_mesh(&snapshot);
                    if self.admin.kept.zone_drains.expire() {
                        self.apply_zone_drains();
                    }
                    let is_sidecar = self.plan.profile == bellwether_config::Profile::Sidecar || self.plan.mesh.is_some();
                    self.admin.readiness.limit_patience(is_sidecar, self.admin.started.elapsed().unwrap_or_default());
                    let mut rng = self.rng.split();
                    let agenda = self.admin.agenda();
                    upkeep(&agenda, self.event_cx(), &mut rng);
                    let control_cx = self.control_cx();
                    for cluster in agenda.clusters() {
                        self.count_endpoints(cluster);
                        test_connects::test_connect(cluster, &control_cx);
                    }
                    self.admin.finish_upkeep();
                    self.tend_state_file(&mut saving);
                }
                _ = sweep.tick() => {
                    self.registry.sweep(self.clock.now());
                    self.registry.recorder().retire(Instant::now());
                    saving.is_due = true;
                    self.tend_state_file(&mut saving);
                }
                () = due(&mut self.watchdog) => told(systemd::watchdog()),
            }
        }
    }

    /// Sends a notification, unless the service is another program.
    pub(super) fn tell_systemd(&self, send: impl FnOnce() -> std::io::Result<()>) {
        if self.embedded.is_none() {
            told(send());
        }
    }

    /// Starts the task for ACME. The result is notified of each new certificate.
    fn start_acme(&self) -> Arc<Notify> {
        let changed = Arc::<Notify>::default();
        let task = AcmeTask {
            control_cx: self.control_cx(),
            admin: Arc::clone(&self.admin),
            changed: Arc::clone(&changed),
        };
        tokio::spawn(task.run());
        changed
    }

    /// Starts to serve the first snapshot, whose sockets are already open.
    pub(super) fn begin(&mut self, fresh: Vec<Fresh>) {
        self.prepare(&self.cell.load().clusters);
        self.listen(fresh);
        self.reconcile();
        self.publish_facts(ReloadTrigger::Start, &[]);
        self.expect_reloads();
    }

    async fn command(&mut self, command: OperatorCommand) -> Option<ProcessEnd> {
        match command {
            OperatorCommand::Reload { dry_run, answer } => match dry_run {
                true => drop(answer.send(self.dry_run())),
                false => self.reload(ReloadTrigger::Admin, Some(answer)),
            },
            OperatorCommand::Drain { answer } => {
                self.drain_and_stay().await;
                answer.send(()).unwrap_or(());
            }
            OperatorCommand::Undrain { answer } => {
                self.retract().await;
                self.admin.readiness.set_draining(false);
                self.admin_drain_state(DrainState::Serving);
                drop(answer.send(Ok(())));
            }
            OperatorCommand::Quit { now: false } => return Some(self.drain(Leaving::Told).await),
            OperatorCommand::Quit { now: true } => return Some(self.drain(Leaving::Now).await),
            OperatorCommand::SetEndpoint {
                cluster,
                address,
                drained,
                reason,
                answer,
            } => {
                let done = self.set_endpoint(&cluster, &address, drained, reason);
                answer.send(done).unwrap_or_else(drop);
            }
            OperatorCommand::ApplyZoneDrains { answer } => {
                self.apply_zone_drains();
                answer.send(()).unwrap_or(());
            }
        }
        None
    }

    fn apply_zone_drains(&self) {
        let drained_zones = self.admin.kept.zone_drains.zones();
        for cluster in &self.cell.load().clusters {
            cluster.list(&drained_zones, self.event_cx());
            self.count_endpoints(cluster);
        }
    }

    fn set_endpoint(&self, cluster: &str, address: &str, drained: bool, reason: String) -> bool {
        let snapshot = self.cell.load();
        let found = snapshot.cluster_named(cluster).and_then(|known| {
            let index = known.endpoints.iter().position(|e| &*e.label == address)?;
            Some((known, index))
        });
        let (opinion, why) = match drained {
            true => (Opinion::Draining, health::reason::DRAINED),
            false => (Opinion::Up, health::reason::RESTORED),
        };
        let Some((known, index)) = found else {
            // Its record keeps the order while it is out of the cluster.
            if !drained && let Some(address) = address_of(address) {
                let now = self.clock.now();
                let record = self.registry.endpoint(&cluster.into(), &address, now);
                record
                    .arbiter
                    .set(OpinionSource::Admin, opinion, why, reason, now);
            }
            return false;
        };
        let said = SourceOpinion {
            source: OpinionSource::Admin,
            opinion,
            reason: why,
            evidence: reason,
        };
        known.say(index, said, self.event_cx());
        self.count_endpoints(known);
        true
    }

    // ---- telemetry ----

    pub(super) fn event(
        &self,
        kind: EventKind,
        subject: impl Into<String>,
        from: impl Into<String>,
        to: impl Into<String>,
        reason: impl Into<String>,
    ) {
        let event = self.events.push(EventDetails {
            kind,
            subject: subject.into(),
            from: from.into(),
            to: to.into(),
            reason: reason.into(),
            evidence: String::new(),
            generation: self.cell.load().generation,
        });
        // Starts, reloads and drains have log lines of their own with more details.
        if !matches!(kind, EventKind::Config | EventKind::Drain) {
            let from = Some(&*event.from).filter(|from| !from.is_empty());
            let (subject, to, reason) = (&*event.subject, &*event.to, &*event.reason);
            tracing::info!(subject, from, to, reason, "{}", kind.name());
        }
    }

    pub(super) fn count_endpoints(&self, cluster: &Cluster) {
        let mut counts = [0; EndpointLabel::COUNT];
        for endpoint in &cluster.endpoints {
            let label = EndpointLabel::from(cluster.reported_state(endpoint, self.clock.now()));
            counts[label.index()] += 1;
            endpoint
                .metrics
                .set_up(cluster.is_reported_up(endpoint, self.clock.now()));
            let expected = endpoint.state.load.estimate(self.clock.now(), f32::INFINITY);
            let expected = Duration::from_secs_f32(expected.unwrap_or_default());
            endpoint.metrics.set_latency(expected);
            let share = f64::from(endpoint.state.arbiter.factor());
            endpoint.metrics.set_weight(f64::from(endpoint.weight) * share);
        }
        for label in EndpointLabel::ALL {
            cluster.metrics.set_endpoints(*label, counts[label.index()]);
        }
    }

    /// Context for opinions about endpoints.
    pub(super) fn event_cx(&self) -> EventContext<'_> {
        EventContext {
            worker: WorkerId::CONTROL,
            events: &self.events,
            generation: self.cell.load().generation,
            now: self.clock.now(),
            score: self.vitals.score(),
        }
    }

    /// Context with which tasks report opinions about endpoints.
    pub(super) fn control_cx(&self) -> ControlContext {
        ControlContext {
            cell: Arc::clone(&self.cell),
            clock: self.clock,
            events: Arc::clone(&self.events),
            vitals: Arc::clone(&self.vitals),
        }
    }

    /// Prepares clusters before they serve: the initial state of new members, and the choice of exported series.
    fn prepare(&self, clusters: &[Arc<Cluster>]) {
        let checked: HashSet<&str> = self.plan.probes.iter().map(|plan| &*plan.cluster).collect();
        let told: HashSet<&str> = self.plan.discovery.iter().map(|task| &*task.cluster).collect();
        self.vitals.set_scoring(self.plan.has_self_health);
        self.plan.limit_windows(self.overload.windows());
        let drained_zones = self.admin.kept.zone_drains.zones();
        for cluster in clusters {
            cluster.activate();
            cluster.list(&drained_zones, self.event_cx());
            let (is_checked, is_told) = (checked.contains(&*cluster.name), told.contains(&*cluster.name));
            let shown = |shown: bool| if shown { IsShown::Yes } else { IsShown::No };
            cluster.metrics.show(shown(is_told), shown(is_checked));
            if is_checked {
                checks::prepare(cluster, self.event_cx());
            }
            cluster.list_members(self.clock.now());
        }
    }

    /// Publishes a snapshot.
    pub(super) fn publish(&self, next: Arc<Snapshot>) {
        let before = self.cell.load();
        let (new, replaced) = (not_shared(&next, &before), not_shared(&before, &next));
        // A reload can add health checks or discovery to a cluster that is otherwise unchanged.
        let is_reload = next.generation != before.generation;
        self.prepare(if is_reload { &next.clusters } else { &new });
        let members = new.iter().flat_map(|cluster| &cluster.endpoints);
        let listed: HashSet<u64> = members.map(|endpoint| endpoint.state.id).collect();
        let leadership: Vec<_> = new
            .iter()
            .filter_map(|cluster| cluster.leadership.clone())
            .collect();
        self.cell.store(next);
        for leadership in leadership {
            leadership.group.wake();
        }
        for cluster in &replaced {
            cluster.unlist(&listed, self.event_cx());
        }
    }

    pub(super) fn publish_facts(&self, trigger: ReloadTrigger, changes: &[String]) {
        let snapshot = self.cell.load();
        let process = self.registry.recorder().process();
        process.set_config(ConfigInForce {
            hash: snapshot.hash.to_string(),
            generation: snapshot.generation,
            since: seconds_since_epoch(),
        });
        if trigger == ReloadTrigger::Start {
            process.config_reloaded(ReloadResult::Applied, trigger);
        }
        let generation = snapshot.generation;
        self.events.push(EventDetails {
            kind: EventKind::Config,
            subject: "config".to_owned(),
            from: match trigger {
                ReloadTrigger::Start => String::new(),
                _ => format!("generation {}", generation - 1),
            },
            to: format!("generation {generation}"),
            reason: trigger.word().to_owned(),
            evidence: one_line(&changes.join("; ")),
            generation,
        });
        self.publish_certificates();
    }

    pub(super) fn publish_certificates(&self) {
        for listener in &self.cell.load().listeners {
            if self.registry.note_served_certificates(listener) {
                tracing::warn!(
                    listener = &*listener.name,
                    "a new certificate is valid for sites that `sni` keeps apart, so HTTP/3 is no longer advertised for them (W0634)"
                );
            }
        }
        let mut facts = Vec::new();
        for certificates in &self.plan.certificates {
            match certificates {
                Certificates::Server { tls, owner } => {
                    // A certificate that was not issued yet is exported as 0, so that an alert can find it.
                    if let Some(acme) = tls.acme() {
                        let missing = acme.names().filter(|name| name.certificate().is_none());
                        facts.extend(
                            missing.map(|name| (format!("{owner} {}", name.file.display()).into(), 0)),
                        );
                    }
                    for fact in tls.certificates().iter() {
                        facts.push((
                            format!("{owner} {}", fact.file.display()).into(),
                            u64::try_from(fact.not_after).unwrap_or(0),
                        ));
                    }
                }
                Certificates::Client { tls, owner } => {
                    if let Some(fact) = tls.identity() {
                        // The owner can be a URL.
                        let owner = self.cell.load().mask.text(owner);
                        facts.push((
                            format!("{owner} {}", fact.file.display()).into(),
                            u64::try_from(fact.not_after).unwrap_or(0),
                        ));
                    }
                }
            }
        }
        let svid = self.plan.identity.as_ref().and_then(|identity| identity.svid());
        facts.extend(svid.map(|svid| ("identity".into(), svid.not_after)));
        self.registry.recorder().process().set_certificates(facts);
    }

    pub(super) fn admin_drain_state(&self, state: DrainState) {
        self.registry.recorder().process().set_drain_state(state);
        self.event(
            EventKind::Drain,
            "process",
            "",
            bellwether_telemetry::Label::word(state),
            "",
        );
    }
}

/// Completes when a message to the watchdog of systemd is due. The timer belongs to the caller, because the loops that
/// call this would restart a new one in each iteration, and it would never expire.
pub(super) async fn due(watchdog: &mut Option<Interval>) {
    match watchdog {
        Some(watchdog) => {
            watchdog.tick().await;
        }
        None => std::future::pending().await,
    }
}

/// Logs a failed message to systemd. It has no other consequences.
pub(super) fn told(sent: std::io::Result<()>) {
    if let Err(error) = sent {
        tracing::debug!(%error, "systemd was not told");
    }
}

pub(super) fn seconds_since_epoch() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs())
}

/// Clusters that `snapshot` does not share with `other`.
fn not_shared(snapshot: &Snapshot, other: &Snapshot) -> Vec<Arc<Cluster>> {
    let mut others = other.clusters.iter();
    let clusters = snapshot.clusters.iter();
    clusters
        .filter(|cluster| others.next().is_none_or(|other| !Arc::ptr_eq(cluster, other)))
        .cloned()
        .collect()
}

/// Waits for the next result of discovery, but at least until the pause has ended.
async fn next_discovery(
    results: &mut mpsc::Receiver<discovery::DiscoveryEvent>,
    paused_until: Option<tokio::time::Instant>,
) -> Option<discovery::DiscoveryEvent> {
    if let Some(end) = paused_until {
        tokio::time::sleep_until(end).await;
    }
    results.recv().await
}
