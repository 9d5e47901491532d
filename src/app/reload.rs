//! Application of a configuration, at the start and at every change of the file.
//!
//! The order is: read, compile, wait for new sources of discovery (`pending_reload`), open new sockets.
//! Only if all of that has succeeded, the snapshot is published, workers accept from the new sockets and stop accepting from
//! the old ones, and tasks are started and stopped where they differ. An error before the publication changes nothing.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;

use bellwether_admin::findings::Notice;
use bellwether_consistency::group::GroupEvent;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::checks::{self, Checker};
use super::copies::{self, NewQueues};
use super::heartbeats::Watcher;
use super::pending_reload::{NewSources, PendingReload, ReloadRequests};
use super::sockets::{Fresh, Sockets};
use super::stop_times::StopTimes;
use super::supervisor::{Supervisor, Watched};
use super::watch::{FileWatch, WatchOptions};
use super::worker::WorkerOrder;
use super::{mesh, preflight, replicas, report, scratch, systemd};
use bellwether_admin::{ConfigText, Readiness, ReloadOutcome, ReloadReport};
use bellwether_cluster::{Cluster, Endpoint, probe};
use bellwether_config::Document;
use bellwether_config::diagnostic::{Diagnostic, Diagnostics};
use bellwether_leader::keeper::LeaderKeeper;
use bellwether_leader::{cluster_move, registry_move};
use bellwether_net::tcp;
use bellwether_remote::discovery::{self as discovery, DiscoveryEvent, Task};
use bellwether_snapshot::compile::{self as compile, Compiled, Plan};
use bellwether_snapshot::compile::{DiscoveryTask, diff};
use bellwether_snapshot::{Certificates, Listener, Snapshot};
use bellwether_telemetry::{EventKind, Recorder, ReloadResult, ReloadTrigger};

/// A valid configuration that differs from the one in force.
struct NextConfig {
    document: Document,
    compiled: Compiled,
    diagnostics: Diagnostics,
    changes: Vec<String>,
}

impl Supervisor {
    /// Reads the configuration, and applies it now or when its new sources have answered. It takes the place of a reload that
    /// is still waiting.
    pub(super) fn reload(&mut self, trigger: ReloadTrigger, answer: Option<oneshot::Sender<ReloadReport>>) {
        if answer.is_none() {
            self.tell_systemd(systemd::reloading);
        }
        if let Some(replacement) = &mut self.replacement {
            replacement.has_missed_reload = true;
        }
        let (mut requests, waiting) = match self.pending_reload.take() {
            Some(pending) => (pending.requests, Some(pending.sources)),
            None => {
                let earlier = self.tasks.config_writers.waiting.take();
                (earlier.unwrap_or(ReloadRequests::new(trigger)), None)
            }
        };
        requests.add(answer);
        self.reload_for(requests, waiting);
    }

    /// Carries out a reload. `waiting` are the sources of the one that it replaces.
    pub(super) fn reload_for(&mut self, requests: ReloadRequests, waiting: Option<NewSources>) {
        tokio::task::block_in_place(|| self.catch_up_with_access_files());
        let was_open = self.tasks.config_writers.are_active();
        let read = tokio::task::block_in_place(|| self.read_and_compile());
        if was_open || self.tasks.config_writers.are_active() {
            tracing::info!("the reload waits for a program that is writing the configuration");
            self.tasks.config_writers.waiting = Some(requests);
            return;
        }
        let report = match read {
            Ok(next) => match self.start_new_sources(&next.compiled.plan, waiting) {
                Some(sources) => {
                    self.pending_reload = Some(PendingReload {
                        document: next.document,
                        requests,
                        sources,
                    });
                    return;
                }
                None => tokio::task::block_in_place(|| self.put_in_force(next, None, requests.trigger)),
            },
            Err(report) => *report,
        };
        self.conclude_reload(requests, &report);
    }

    /// Applies the reload that has waited for its sources.
    pub(super) fn resume_reload(&mut self) {
        let Some(pending) = self.pending_reload.take() else {
            return;
        };
        // Compiled again, because the members of other clusters may have changed meanwhile.
        let report = tokio::task::block_in_place(|| match self.compile(pending.document) {
            Ok(next) => self.put_in_force(next, Some(pending.sources), pending.requests.trigger),
            Err(report) => *report,
        });
        self.conclude_reload(pending.requests, &report);
    }

    /// Result that a reload would have.
    pub(super) fn dry_run(&mut self) -> ReloadReport {
        let report = match tokio::task::block_in_place(|| self.read_and_compile()) {
            Ok(next) => self.reload_report(ReloadOutcome::Valid, next.changes, &next.diagnostics),
            Err(report) => *report,
        };
        tokio::spawn(scratch::release());
        report
    }

    fn conclude_reload(&mut self, requests: ReloadRequests, report: &ReloadReport) {
        tokio::spawn(scratch::release());
        let generation = report.generation;
        let result = match report.outcome {
            ReloadOutcome::Applied => ReloadResult::Applied,
            ReloadOutcome::Unchanged | ReloadOutcome::Valid => ReloadResult::Unchanged,
            ReloadOutcome::Refused => ReloadResult::Rejected,
        };
        if result == ReloadResult::Applied && !report.text.is_empty() {
            tracing::warn!("the configuration has warnings\n{}", report.text);
        }
        self.report_reload(report);
        self.publish_listeners();
        let metrics = self.registry.recorder().process();
        metrics.config_reloaded(result, requests.trigger);
        if requests.is_unattended {
            self.tell_systemd(|| systemd::ready(&self.status_line()));
            if result == ReloadResult::Rejected {
                tracing::error!(
                    reported = tracing::field::Empty,
                    "reload refused, generation {generation} stays in force\n{}",
                    report.text
                );
            } else if result == ReloadResult::Unchanged {
                tracing::info!(generation, "nothing to reload");
            }
        }
        for answer in requests.answers {
            drop(answer.send(report.clone()));
        }
    }

    fn reload_report(
        &self,
        outcome: ReloadOutcome,
        changes: Vec<String>,
        diagnostics: &Diagnostics,
    ) -> ReloadReport {
        report::report(outcome, self.cell.load().generation, changes, diagnostics)
    }

    fn refusal(&self, diagnostics: &Diagnostics) -> ReloadReport {
        self.reload_report(ReloadOutcome::Refused, Vec::new(), diagnostics)
    }

    fn read_and_compile(&mut self) -> Result<NextConfig, Box<ReloadReport>> {
        let baseline = self.plan.baseline.as_ref();
        if let Some(changes) = baseline.and_then(|baseline| scratch::on_own_heap(|| baseline.read_changes()))
        {
            match self.compile(changes) {
                // Advice needs the whole configuration.
                Err(report) if report.outcome == ReloadOutcome::Refused => {}
                result => return result,
            }
        }
        match scratch::on_own_heap(&mut self.load) {
            Ok(document) => self.compile(document),
            Err(diagnostics) => Err(Box::new(self.refusal(&diagnostics))),
        }
    }

    /// A cluster whose election is moving to another registry, or would with the file as it is now.
    pub(super) fn moving_election(&mut self) -> Option<Arc<str>> {
        let current = self.cell.load();
        let mut leaderships = current
            .clusters
            .iter()
            .filter_map(|cluster| cluster.leadership.as_ref());
        leaderships.find(|leadership| leadership.election.is_some())?;
        registry_move::unfinished(&current).or_else(|| {
            let document = scratch::on_own_heap(&mut self.load).ok()?;
            let (registry, mut ignored) = (&self.registry, document.diagnostics.clone());
            let next =
                scratch::on_own_heap(|| compile::compile_next(&document, registry, &current, &mut ignored))?;
            registry_move::planned(&current, &next.snapshot)
        })
    }

    /// Compiles a configuration. The error is the report of one that is refused or unchanged.
    fn compile(&self, document: Document) -> Result<NextConfig, Box<ReloadReport>> {
        let current = self.cell.load();
        let mut diagnostics = document.diagnostics.clone();
        compile::check_restart_only(&self.plan, &document, &mut diagnostics);
        let (registry, running) = (&self.registry, (&*current, &self.plan));
        let compiled =
            scratch::on_own_heap(|| compile::compile_changes(&document, registry, running, &mut diagnostics));
        if let Some(compiled) = &compiled {
            bellwether_snapshot::transaction::check_same_store(
                &current,
                &compiled.snapshot,
                &document,
                &mut diagnostics,
            );
            copies::check_same_folders(&current, &compiled.snapshot, &document, &mut diagnostics);
            copies::inherit(&current, &compiled.snapshot);
            replicas::check_reload(&current, &compiled.snapshot, &document, &mut diagnostics);
            registry_move::check_reload(&current, &compiled.snapshot, &document, &mut diagnostics);
        }
        let Some(compiled) = compiled.filter(|_| !diagnostics.has_errors()) else {
            return Err(Box::new(self.refusal(&diagnostics)));
        };
        if compiled.snapshot.hash == current.hash && compiled.plan.contents == self.plan.contents {
            return Err(Box::new(self.reload_report(
                ReloadOutcome::Unchanged,
                Vec::new(),
                &diagnostics,
            )));
        }
        preflight::outputs(&document, &mut diagnostics);
        let changes = diff::between(&self.plan.outline, &compiled.plan.outline).to_string();
        Ok(NextConfig {
            document,
            compiled,
            diagnostics,
            changes: changes.lines().map(str::to_owned).collect(),
        })
    }

    /// Opens what a configuration needs, and applies it if that succeeds.
    fn put_in_force(
        &mut self,
        next: NextConfig,
        sources: Option<NewSources>,
        trigger: ReloadTrigger,
    ) -> ReloadReport {
        let NextConfig {
            document,
            mut compiled,
            mut diagnostics,
            changes,
        } = next;
        let Some(queues) = NewQueues::open(&compiled.snapshot, &document, &mut diagnostics) else {
            return self.refusal(&diagnostics);
        };
        let Some(fresh) = self.bind(&compiled.snapshot.listeners, &document, &mut diagnostics) else {
            return self.refusal(&diagnostics);
        };
        // The last step that can fail, because it takes effect at once.
        if let Err(problem) = self.move_metrics(&compiled.plan, &document) {
            self.sockets.quic.close_unsent();
            diagnostics.push(*problem);
            return self.refusal(&diagnostics);
        }

        self.stop_times = StopTimes::of(&document);
        if let Some(sources) = sources {
            self.adopt_sources(sources, &mut compiled.snapshot);
        }
        let generation = compiled.snapshot.generation;
        self.admin.config.store(Arc::new(ConfigText::of(&document)));
        self.apply(compiled, fresh);
        queues.start(&self.workers);
        self.publish_facts(trigger, &changes);
        tracing::info!(generation, changes = changes.join("; "), "reloaded");
        self.reload_report(ReloadOutcome::Applied, changes, &diagnostics)
    }

    /// Opens sockets for listeners that have none. If one fails, all new ones are closed.
    fn bind(
        &mut self,
        listeners: &[Arc<Listener>],
        document: &Document,
        diagnostics: &mut Diagnostics,
    ) -> Option<Vec<Fresh>> {
        // The new process could not bind a UDP port that this one opens now, and would refuse the reload that is passed on.
        let running = self.cell.load();
        let opens_udp = |listener: &&Arc<Listener>| {
            listener.http3.is_some()
                && running
                    .successor(listener)
                    .is_none_or(|before| before.http3.is_none())
        };
        if self.replacement.is_some()
            && let Some(listener) = listeners.iter().find(opens_udp)
        {
            let message = format!(
                "listener `{}` cannot open its port for `http3` during a replacement",
                listener.name
            );
            let help = "this reload is repeated when the replacement has succeeded or failed";
            diagnostics.push(Diagnostic::error("E0603", message).help(help));
            return None;
        }
        bind(
            &mut self.sockets,
            listeners,
            self.workers.len(),
            document,
            diagnostics,
        )
    }

    fn apply(&mut self, compiled: Compiled, fresh: Vec<Fresh>) {
        let Compiled {
            mut snapshot,
            mut plan,
        } = compiled;
        mesh::add_services(&mut snapshot, &mut plan, &self.cell.load(), &self.registry);
        report::mask_log(Arc::clone(&snapshot.mask));
        configure(self.registry.recorder(), &plan);
        if plan.log.level != self.plan.log.level {
            self.admin.log.set_level(plan.log.level);
        }
        report::switch_access_log(
            &self.log,
            self.plan.access_output.as_ref(),
            plan.access_output.as_ref(),
        );
        self.plan = plan;
        let before = self.cell.load();
        self.publish(Arc::new(snapshot));
        bellwether_snapshot::cache::follow_reload(&before, &self.cell.load());
        self.listen(fresh);
        // It may never have seen the files as they were read now, and would then miss their return to what it knows.
        self.tasks.watches.stop(&Watched::Config);
        self.reconcile();
    }

    pub(super) fn listen(&mut self, fresh: Vec<Fresh>) {
        for mut fresh in fresh {
            self.sockets.keep(&mut fresh);
            for (worker, sockets) in self.workers.iter().zip(fresh.sockets) {
                worker.send(WorkerOrder::Listen {
                    key: Arc::clone(&fresh.key),
                    listener: Arc::clone(&fresh.listener),
                    shared: Arc::clone(&fresh.shared),
                    sockets,
                    options: tcp::ConnectOptions::default(),
                });
                if self.admin.readiness.is_draining() {
                    worker.send(WorkerOrder::Announce {
                        key: Arc::clone(&fresh.key),
                    });
                }
            }
        }
    }

    /// Starts and stops tasks until they match the current snapshot and plan.
    pub(super) fn reconcile(&mut self) {
        let snapshot = self.cell.load();
        for key in self.sockets.reconcile(&snapshot.listeners) {
            for worker in &self.workers {
                worker.send(WorkerOrder::Drain {
                    key: Arc::clone(&key),
                });
            }
        }
        self.reconcile_quic();
        for worker in &self.workers {
            worker.send(WorkerOrder::Sweep);
            worker.send(WorkerOrder::Review);
        }
        self.reconcile_identity();
        self.reconcile_mesh();
        self.reconcile_discovery();
        self.remember_configured_members(&snapshot);
        self.reconcile_probes(&snapshot, &|_| true);
        self.reconcile_heartbeats(&snapshot);
        self.reconcile_leaders(&snapshot);
        self.reconcile_watches();
        self.reconcile_access_files();
        if let (Some(voter), Some(settings)) = (&self.voter, &self.plan.voter) {
            voter.update(settings.clone());
        }
        if let Some(security) = crate::admin_security(&self.plan) {
            self.admin.security.store(Arc::new(security));
        }
        for cluster in &snapshot.clusters {
            self.count_endpoints(cluster);
        }
    }

    pub(super) fn reconcile_discovery(&mut self) {
        if let Some(controller) = &self.tasks.controller {
            controller.reconcile(&self.plan);
        }
        let wanted = self.plan.discovery.clone();
        let snapshot = self.cell.load();
        let delays_readiness = |name: &str| {
            (snapshot.cluster_named(name)).is_none_or(|cluster| cluster.settings.delays_readiness)
        };
        self.tasks.namespaces.reconcile(
            &self.plan.discovery,
            &self.registry,
            &self.outbox.discovery,
            &mut self.rng,
        );
        let sources = wanted
            .iter()
            .map(|source| (Arc::clone(&source.cluster), source.clone()));
        let mut to_start = self.tasks.discovery.reconcile(sources);
        self.tasks
            .undiscovered
            .retain(|cluster, _| self.tasks.discovery.contains(cluster) && delays_readiness(cluster));
        for source in &wanted {
            let cluster = &source.cluster;
            let is_new = to_start.contains_key(cluster);
            // A broken Service of a mesh must not make its callers unready.
            let is_awaited = !snapshot.services.by_name.contains_key(cluster) && delays_readiness(cluster);
            if is_new && is_awaited && self.registry.members(cluster).is_none() {
                let what = format!("cluster {cluster}: first discovery answer");
                let awaited = Readiness::wait_for(&self.admin.readiness, what);
                self.tasks.undiscovered.insert(Arc::clone(cluster), awaited);
            }
            if let Some((_, cancel)) = to_start.remove(cluster) {
                self.start_source(
                    source,
                    watch_options(&self.plan),
                    self.outbox.discovery.clone(),
                    cancel,
                );
            }
        }
    }

    /// Starts the source of a cluster.
    pub(super) fn start_source(
        &mut self,
        task: &DiscoveryTask,
        options: WatchOptions,
        events: mpsc::Sender<DiscoveryEvent>,
        cancel: CancellationToken,
    ) {
        let mut resolver = Arc::clone(&self.resolver);
        if let Some(servers) = &task.name_servers {
            Arc::make_mut(&mut resolver).servers = Some(servers.clone());
        }
        let context = Task {
            cluster: Arc::clone(&task.cluster),
            events,
            seed: self.rng.next_u64(),
            cancel: cancel.clone(),
        };
        let watch = move |path| {
            let (changes, work) = FileWatch::new([path], options).run(cancel);
            tokio::spawn(work);
            changes
        };
        tokio::spawn(discovery::run(task.source.clone(), resolver, watch, context));
    }

    /// Starts and stops the health checks of the clusters whose names are selected.
    pub(super) fn reconcile_probes(&mut self, snapshot: &Snapshot, is_selected: &dyn Fn(&str) -> bool) {
        let key =
            |cluster: &Cluster, endpoint: &Endpoint| (Arc::clone(&cluster.name), endpoint.address.clone());
        let mut wanted = Vec::new();
        let mut fingerprints = HashMap::new();
        for plan in self.plan.probes.iter().filter(|plan| is_selected(&plan.cluster)) {
            let Some(cluster) = snapshot.cluster_named(&plan.cluster) else {
                continue;
            };
            let fingerprint = probe::fingerprint(cluster, &plan.settings);
            cluster.state.diversion.configure_check(fingerprint);
            fingerprints.insert(&cluster.name, fingerprint);
            for endpoint in &cluster.endpoints {
                let check = probe::EndpointCheck::of(cluster, endpoint, &plan.settings);
                wanted.push((key(cluster, endpoint), check));
            }
        }
        let mut to_start = self
            .tasks
            .probes
            .reconcile_among(|(cluster, _)| is_selected(cluster), wanted);
        for cluster in snapshot
            .clusters
            .iter()
            .filter(|cluster| is_selected(&cluster.name))
        {
            for (index, endpoint) in cluster.endpoints.iter().enumerate() {
                let key = key(cluster, endpoint);
                if let Some((check, cancel)) = to_start.remove(&key) {
                    let checker = Checker {
                        cluster: Arc::clone(&cluster.name),
                        state: Arc::clone(&endpoint.state),
                        check,
                        fingerprint: fingerprints[&cluster.name],
                        control_cx: self.control_cx(),
                        rng: self.rng.split(),
                        cancel,
                    };
                    let what = format!("cluster {}: first health checks", cluster.name);
                    let awaited = (checker.is_unchecked())
                        .then(|| Readiness::wait_at_start(&self.admin.readiness, what));
                    tokio::spawn(checker.run(to_start.len(), awaited.flatten()));
                } else if !self.tasks.probes.contains(&key) {
                    checks::end(cluster, index, self.event_cx());
                }
            }
        }
    }

    fn reconcile_heartbeats(&mut self, snapshot: &Snapshot) {
        let checks = self.plan.probes.iter();
        let checks: HashMap<_, _> = checks.map(|plan| (&plan.cluster, &plan.settings)).collect();
        let mut wanted = Vec::new();
        let mut no_longer_watched = Vec::new();
        for cluster in &snapshot.clusters {
            if let Some(settings) = cluster.settings.heartbeat {
                let question = checks.get(&cluster.name).copied().cloned();
                wanted.push((Arc::clone(&cluster.name), (settings, question)));
            } else if self.tasks.heartbeats.contains(&cluster.name) {
                no_longer_watched.push(cluster);
            }
        }
        #[allow(clippy::iter_over_hash_type, reason = "the tasks are independent")]
        for (cluster, ((settings, question), cancel)) in self.tasks.heartbeats.reconcile(wanted) {
            let watcher = Watcher {
                cluster,
                settings,
                question,
                control_cx: self.control_cx(),
                cancel,
            };
            tokio::spawn(watcher.run());
        }
        for cluster in no_longer_watched {
            cluster.stop_watching(self.event_cx());
        }
    }

    /// Starts and stops the tasks that find leaders, one per cluster with a leader. A task reads its settings each time,
    /// so a reload does not restart it.
    fn reconcile_leaders(&mut self, snapshot: &Snapshot) {
        self.origins.configure(snapshot, &self.plan, self.clock.now());
        tokio::spawn(Arc::clone(&self.origins).save());
        let led = snapshot
            .clusters
            .iter()
            .filter(|cluster| cluster.leadership.is_some());
        let mut to_start = self
            .tasks
            .leaders
            .reconcile(led.map(|cluster| (Arc::clone(&cluster.name), ())));
        for cluster in &snapshot.clusters {
            let Some(leadership) = &cluster.leadership else {
                cluster.metrics.show_leader(None);
                continue;
            };
            if let Some(((), cancel)) = to_start.remove(&cluster.name) {
                let known = self.epochs.as_ref().and_then(|epochs| epochs.of(&cluster.name));
                if let Some(durable) = known {
                    leadership.apply(GroupEvent::Restored(durable), self.clock.now());
                }
                if let Some(controller) = &self.tasks.controller {
                    controller.share_leader(&self.plan, &cluster.name, leadership, cancel.clone());
                }
                let group = Arc::clone(&leadership.group);
                let watch = cluster_move::watch(
                    Arc::clone(&cluster.name),
                    group,
                    self.control_cx(),
                    Arc::clone(&self.origins),
                );
                tokio::spawn(cancel.clone().run_until_cancelled_owned(watch));
                let keeper = LeaderKeeper {
                    cluster: Arc::clone(&cluster.name),
                    control_cx: self.control_cx(),
                    epochs: self.epochs.clone(),
                    origins: Arc::clone(&self.origins),
                    awaited: Some(Readiness::wait_for(
                        &self.admin.readiness,
                        format!("cluster {}: first leader probe", cluster.name),
                    )),
                    puzzling: BTreeMap::new(),
                    rng: self.rng.split(),
                    cancel,
                };
                tokio::spawn(keeper.run());
            }
        }
        for route in snapshot.routes.iter() {
            let mut clusters = route.action.clusters().iter();
            let leads = clusters.any(|id| {
                snapshot
                    .cluster(*id)
                    .is_some_and(|cluster| cluster.leadership.is_some())
            });
            route
                .metrics
                .show_consistency(leads.then(|| route.consistency.level.into()));
        }
    }

    fn reconcile_watches(&mut self) {
        let plan = &self.plan;
        self.registry.note_tls_in_force(&plan.certificates);
        let patterns = self.admin.config.load().patterns();
        let bodies = body_files(plan);
        let config = plan
            .files
            .iter()
            .chain(&bodies)
            .chain(&patterns)
            .filter(|_| plan.runtime.watch);
        self.tasks
            .config_writers
            .follow(&config.clone().cloned().collect());
        let certificates = plan.certificates.iter().flat_map(Certificates::files);
        let wanted: [(_, BTreeSet<_>); 2] = [
            (Watched::Config, config.cloned().collect()),
            (Watched::Certificates, certificates.collect()),
        ];
        let wanted = wanted.into_iter().filter(|(_, files)| !files.is_empty());
        #[allow(clippy::iter_over_hash_type, reason = "the tasks are independent")]
        for (watched, (files, cancel)) in self.tasks.watches.reconcile(wanted) {
            let (may_be_empty, changed) = match watched {
                Watched::Config => (&bodies[..], self.outbox.config_files.clone()),
                Watched::Certificates => (&[][..], self.outbox.certificate_files.clone()),
            };
            let mut watch = FileWatch::new(files, watch_options(plan)).reporting_empty(may_be_empty);
            // The files were read before this watch began. Certificates that have not changed are kept without a word.
            if watched == Watched::Certificates || self.admin.config.load().is_outdated() {
                watch.report_all();
            }
            let (mut changes, work) = watch.run(cancel);
            tokio::spawn(work);
            tokio::spawn(async move {
                while let Some(files) = changes.recv().await {
                    if changed.send(files).await.is_err() {
                        return;
                    }
                }
            });
        }
    }

    pub(super) fn reload_certificates(&mut self, files: &BTreeSet<PathBuf>) {
        for certificates in &self.plan.certificates {
            if !certificates.files().iter().any(|file| files.contains(file)) {
                continue;
            }
            let (changed, problems) = tokio::task::block_in_place(|| certificates.reload());
            if changed == bellwether_net::tls::Changed::Yes {
                self.event(
                    EventKind::Certificate,
                    certificates.owner().to_string(),
                    "",
                    "certificates reloaded",
                    "file",
                );
            }
            let owner = certificates.owner();
            let notice = problems.first().map(|problem| Notice::CertificateRefused {
                owner: owner.to_string(),
                error: problem.to_string(),
            });
            self.admin
                .kept
                .status
                .report(&format!("certificate/{owner}"), notice);
            for problem in problems {
                tracing::error!(
                    reported = tracing::field::Empty,
                    of = &**certificates.owner(),
                    "a certificate file was not reloaded, what it held before stays in force: {problem}"
                );
            }
        }
        for worker in &self.workers {
            worker.send(WorkerOrder::Review);
        }
        self.publish_certificates();
    }
}

/// The files of `body_file`. They cause a reload, unlike the access files beside them, which are followed on their own.
pub(super) fn body_files(plan: &Plan) -> Vec<PathBuf> {
    let access_files = plan.recording.access_files();
    let others = plan.user_files.iter().filter(|file| !access_files.contains(file));
    others.cloned().collect()
}

pub(super) fn watch_options(plan: &Plan) -> WatchOptions {
    WatchOptions {
        settle: plan.runtime.debounce,
        ..WatchOptions::default()
    }
}

/// Applies the settings of metrics that a reload can change.
pub(super) fn configure(recorder: &Recorder, plan: &Plan) {
    if let Some(metrics) = &plan.metrics {
        recorder.reconfigure(metrics.labels.clone(), metrics.max_endpoints, metrics.zeros);
    }
}

/// Opens sockets for listeners that have none. If one fails, all new ones are closed.
pub(super) fn bind(
    sockets: &mut Sockets,
    listeners: &[Arc<Listener>],
    workers: usize,
    document: &Document,
    diagnostics: &mut Diagnostics,
) -> Option<Vec<Fresh>> {
    let mut fresh = Vec::new();
    for listener in listeners {
        let mut chances = if listener.address.port() == Some(0) { 8 } else { 1 };
        while chances > 0 {
            chances -= 1;
            let opened = match sockets.bind(listener, workers) {
                Ok(opened) => opened,
                Err(error) => {
                    diagnostics.push(unbindable(listener, &error, false, document));
                    break;
                }
            };
            match sockets.bind_quic(listener, opened.as_ref(), workers) {
                Ok(()) => fresh.extend(opened),
                // The kernel has chosen the port without regard to UDP.
                Err(_) if chances > 0 => continue,
                Err(error) => diagnostics.push(unbindable(listener, &error, true, document)),
            }
            break;
        }
    }
    if diagnostics.has_errors() {
        sockets.quic.close_unsent();
        return None;
    }
    Some(fresh)
}

fn unbindable(listener: &Listener, error: &std::io::Error, is_udp: bool, document: &Document) -> Diagnostic {
    let span = document
        .config
        .listeners
        .get(&listener.name)
        .map_or(bellwether_config::diagnostic::Span::DEFAULT, |written| {
            written.address.span
        });
    let name = &listener.name;
    let address = format!(
        "{}{}",
        listener.address,
        if is_udp { " for `http3` (UDP)" } else { "" }
    );
    match error.kind() {
        std::io::ErrorKind::AddrInUse => {
            let holder = listener.address.socket_addr().filter(|_| !is_udp).and_then(|address| tcp::holder(&address));
            let label = holder.map_or_else(|| "held by another process".to_owned(), |holder| format!("held by {holder}"));
            Diagnostic::error(
                "E0603",
                format!("listener `{name}` cannot use {address}: the address is already in use"),
            )
            .at(span, label)
            .help(match is_udp {
                true => "stop it, or choose another port; if it is a replaced proxy that drains, reload when it has ended",
                false => "stop it, or choose another port",
            })
        }
        std::io::ErrorKind::PermissionDenied => Diagnostic::error(
            "E0605",
            format!("listener `{name}` may not use {address}: permission denied"),
        )
        .at(span, "ports below 1024 need a capability")
        .help(
            "`setcap cap_net_bind_service=+ep` on the binary, `AmbientCapabilities=CAP_NET_BIND_SERVICE` under systemd, \
             or `sysctl net.ipv4.ip_unprivileged_port_start`",
        ),
        _ => Diagnostic::error("E0603", format!("listener `{name}` cannot use {address}: {error}")).at(span, ""),
    }
}
