//! The end of the process: draining, and the handover to a new process.
//!
//! The order of the steps ensures that no request is lost. First the senders of requests learn that the proxy is leaving:
//! `/readyz` fails, and every HTTP/1.1 response ends its connection, so that no client sends a request on a connection
//! that is being closed. HTTP/2 does not need this time, because its GOAWAY tells which requests were accepted. After
//! `drain.min` the proxy stops accepting connections, serves those that are queued, sends GOAWAY, and closes idle
//! connections. The remaining requests have until `drain.max`.
//!
//! A new process has the same sockets, so after a handover the old one stops accepting at once. Everything else is the same.

use std::sync::Arc;
use std::time::Duration;

use rustix::process;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::access_files::Lifecycle;
use super::supervisor::{ProcessEnd, Signal, Supervisor, due, told};
use super::upgrade::{Handover, NotReplaced};
use super::worker::{Handle, WorkerOrder};
use super::{svid_relay, systemd};
use bellwether_admin::findings::{Notice, Shutdown};
use bellwether_admin::{OperatorCommand, OrdersRefused};
use bellwether_snapshot::Direction;
use bellwether_telemetry::{DrainState, EventDetails, EventKind, ReloadTrigger};

/// Interval at which a drain checks whether it is finished.
const DRAIN_STEP: Duration = Duration::from_millis(20);
/// Time before the end of a replaced process in which sessions of PostgreSQL finish their transactions.
const LAST_TRANSACTIONS: Duration = Duration::from_secs(5);
/// Time limit for a worker to follow orders, which normally takes microseconds.
const OBEDIENCE: Duration = Duration::from_secs(1);

/// Reason for the end of the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Leaving {
    /// Order of an operator, or SIGTERM.
    Told,
    /// Ctrl-C. No load balancer has to notice, so `drain.min` is skipped.
    Interrupted,
    /// Order to end without waiting.
    Now,
    /// A new process has taken over the sockets.
    Replaced,
}

impl Leaving {
    /// Reason that a signal stands for.
    pub(super) fn by_signal(number: i32) -> Self {
        if number == Signal::INTERRUPT {
            Self::Interrupted
        } else {
            Self::Told
        }
    }
}

/// A handover to a new process.
pub(super) struct Replacement {
    task: AbortHandle,
    /// True if a reload ran meanwhile. The process that goes on repeats it: the new one may have read the files
    /// before that, and this one may have left it to the new one.
    pub(super) has_missed_reload: bool,
    _orders: OrdersRefused,
}

fn signal_successor(pid: u32, signal: process::Signal) {
    if let Some(child) = process::Pid::from_raw(pid.cast_signed()) {
        // Fails only if it has ended.
        _ = process::kill_process(child, signal);
    }
}

impl Supervisor {
    /// Drains the proxy and ends everything, as far as there is time.
    pub(super) async fn drain(&mut self, leaving: Leaving) -> ProcessEnd {
        const BOTH: [Direction; 2] = [Direction::Inbound, Direction::Outbound];
        let runtime = &self.plan.runtime;
        let (min, max) = match leaving {
            Leaving::Told => (self.stop_times.min, self.stop_times.max),
            Leaving::Replaced => (runtime.drain_min, runtime.drain_max),
            Leaving::Interrupted => (Duration::ZERO, runtime.drain_max),
            Leaving::Now => (Duration::ZERO, Duration::ZERO),
        };
        // The application may still need its outbound listener after all inbound requests have ended. After a handover,
        // the new process provides one. An embedded proxy is stopped by the application itself.
        let out_last = runtime.wait_for_app && leaving != Leaving::Replaced && self.embedded.is_none();
        if let Some(replacement) = self.replacement.take() {
            // The new process must not continue to serve if the service is to end.
            replacement.task.abort();
            if let Ok(Ok(ready)) = self.inbox.replaced.try_recv() {
                signal_successor(ready, process::Signal::TERM);
            }
            self.sockets.quic.steer();
        }
        self.pending_reload = None;
        self.tasks.config_writers.waiting = None;
        bellwether_admin::end_drills(&self.admin);
        self.tell_systemd(|| systemd::stopping("draining"));
        tracing::info!(?min, ?max, "draining");
        let (quiet, ends) = (Instant::now() + min, Instant::now() + min + max);
        let closes = self.clock.now().plus(min);
        self.report_shutdown(Shutdown::Announced(closes));
        if let Some(configured) = &self.cell.load().transactions {
            configured.store.stop_recovery();
        }
        let announced = if out_last { &BOTH[..1] } else { &BOTH };
        self.announce(announced).await;
        self.admin.readiness.set_draining(true);
        self.admin_drain_state(DrainState::Announced);
        if leaving == Leaving::Replaced {
            // The new process answers the watchdog from now on.
            self.watchdog = None;
            self.keep_sessions(ends - (max / 10).min(LAST_TRANSACTIONS));
            for address in self.sockets.quic.unsteered() {
                (self.workers.iter()).for_each(|worker| worker.send(WorkerOrder::CloseQuic(address)));
            }
            self.stop_accepting(&BOTH).await;
        }
        let waited = match leaving {
            // Load balancers may still send new connections.
            Leaving::Told | Leaving::Interrupted | Leaving::Now => self.pause(quiet).await,
            Leaving::Replaced => self.until_idle(&BOTH, quiet).await,
        };
        if let Some(ended) = waited {
            return ended;
        }
        self.admin_drain_state(DrainState::Draining);
        for (index, directions) in BOTH.chunks(1).enumerate() {
            if out_last
                && index > 0
                && let Some(ended) = self.until_idle(directions, ends).await
            {
                return ended;
            }
            self.stop_accepting(directions).await;
            self.report_shutdown(Shutdown::Closed(closes.plus(max)));
            self.end_connections(directions).await;
            if let Some(ended) = self.until_idle(directions, ends).await {
                return ended;
            }
        }
        self.finish(leaving, ends).await
    }

    /// After a handover nobody sees this, because the status is then that of the new process.
    fn report_shutdown(&self, stage: Shutdown) {
        self.admin
            .kept
            .status
            .report("shutdown", Some(Notice::Stopping(stage)));
    }

    /// Lets sessions of PostgreSQL stay, so that their pools can retire them. After `until` they end between two transactions.
    fn keep_sessions(&self, until: Instant) {
        for cluster in self
            .cell
            .load()
            .clusters
            .iter()
            .filter(|cluster| cluster.settings.is_postgres)
        {
            cluster.keep_sessions(true);
            let cluster = Arc::clone(cluster);
            tokio::spawn(async move {
                tokio::time::sleep_until(until).await;
                cluster.keep_sessions(false);
                cluster.settle_sessions(false).await;
            });
        }
    }

    /// Waits for transactions and copies of writes, which can run without a connection, and ends the workers.
    async fn finish(&mut self, leaving: Leaving, ends: Instant) -> ProcessEnd {
        let snapshot = self.cell.load();
        let has_transactions = || {
            snapshot
                .transactions
                .as_ref()
                .is_some_and(|configured| configured.store.active() > 0)
        };
        while (!super::copies::close(&snapshot) || has_transactions()) && Instant::now() < ends {
            if let Some(ended) = self.pause(Instant::now() + DRAIN_STEP).await {
                return ended;
            }
        }
        let cut = self.connections(&[Direction::Inbound, Direction::Outbound]);
        if leaving != Leaving::Replaced {
            self.remember().await;
        }
        self.admin_drain_state(DrainState::Stopped);
        self.stop_workers().await;
        if let Some(keeper) = self.transactions.take() {
            keeper.stop().await;
        }
        self.spans.finish().await;
        if cut == 0 {
            tracing::info!("drained");
            ProcessEnd::Drained
        } else {
            tracing::warn!(connections = cut, "stopped with connections cut off");
            ProcessEnd::Cut(cut)
        }
    }

    async fn until_idle(&mut self, directions: &[Direction], ends: Instant) -> Option<ProcessEnd> {
        while self.connections(directions) > 0 && Instant::now() < ends {
            if let Some(ended) = self.pause(Instant::now() + DRAIN_STEP).await {
                return Some(ended);
            }
        }
        None
    }

    /// Makes every HTTP/1.1 response announce the end of its connection from now on.
    pub(super) async fn announce(&self, directions: &[Direction]) {
        self.order(directions, |key| WorkerOrder::Announce { key }).await;
    }

    /// Makes readiness fail and asks clients to leave, without ending the process.
    pub(super) async fn drain_and_stay(&self) {
        self.announce(&[Direction::Inbound]).await;
        self.admin.readiness.set_draining(true);
        self.admin_drain_state(DrainState::Announced);
    }

    /// Reverts [`Self::announce`].
    pub(super) async fn retract(&self) {
        let both = [Direction::Inbound, Direction::Outbound];
        self.order(&both, |key| WorkerOrder::Retract { key }).await;
    }

    async fn stop_accepting(&mut self, directions: &[Direction]) {
        for key in self.keys(directions) {
            self.sockets.release(&key);
        }
        self.publish_listeners();
        self.order(directions, |key| WorkerOrder::StopAccepting { key })
            .await;
        // A worker may still be passing its last accepted connection on to another one.
        self.obeyed().await;
    }

    async fn end_connections(&self, directions: &[Direction]) {
        for address in self.sockets.quic.addresses(directions) {
            (self.workers.iter()).for_each(|worker| worker.send(WorkerOrder::DrainQuic(address)));
        }
        self.order(directions, |key| WorkerOrder::Drain { key }).await;
    }

    /// Sends an order about all listeners of these directions to all workers, and waits until they have followed it.
    async fn order(&self, directions: &[Direction], order: impl Fn(Arc<str>) -> WorkerOrder) {
        for key in self.keys(directions) {
            for worker in &self.workers {
                worker.send(order(Arc::clone(&key)));
            }
        }
        self.obeyed().await;
    }

    /// Waits until all workers have finished their orders so far.
    pub(super) async fn obeyed(&self) {
        let waiting: Vec<_> = self
            .workers
            .iter()
            .map(|worker| {
                let (done, obeyed) = oneshot::channel();
                worker.send(WorkerOrder::Settle { done });
                obeyed
            })
            .collect();
        let all = async {
            for worker in waiting {
                // A worker that has panicked has no orders left.
                drop(worker.await);
            }
        };
        if tokio::time::timeout(OBEDIENCE, all).await.is_err() {
            tracing::warn!("a worker does not follow");
        }
    }

    fn keys(&self, directions: &[Direction]) -> Vec<Arc<str>> {
        let open = self.sockets.iter();
        open.filter(|(_, open)| directions.contains(&open.listener.direction))
            .map(|(key, _)| Arc::clone(key))
            .collect()
    }

    fn connections(&self, directions: &[Direction]) -> u32 {
        self.sockets.connections(directions)
    }

    /// Waits while serving operators. A second signal ends the process at once.
    async fn pause(&mut self, until: Instant) -> Option<ProcessEnd> {
        loop {
            tokio::select! {
                () = tokio::time::sleep_until(until) => return None,
                () = due(&mut self.watchdog) => told(systemd::watchdog()),
                // Requests still arrive, and endpoints are often replaced at the same time as the proxy.
                Some(event) = self.inbox.discovery.recv() => self.discovered(event),
                Some(files) = self.inbox.certificate_files.recv() => self.reload_certificates(&files),
                Some(news) = self.inbox.access_files.recv() => self.access_file_changed(&news, Lifecycle::Stopping),
                Some(signal) = self.inbox.signals.recv() => {
                    // This can be the first signal, if the drain has another reason.
                    if let Signal::Stop(number) = signal
                        && std::mem::replace(&mut self.signalled, true)
                    {
                        self.log_settle();
                        return Some(ProcessEnd::Forced(number));
                    }
                }
                Some(command) = self.inbox.commands.recv() => match command {
                    OperatorCommand::Undrain { answer } => {
                        drop(answer.send(Err("the process is stopping".to_owned())));
                    }
                    OperatorCommand::Quit { now: true } => {
                        self.log_settle();
                        return Some(ProcessEnd::Cut(self.connections(&[Direction::Inbound, Direction::Outbound])));
                    }
                    OperatorCommand::Drain { answer } => drop(answer.send(())),
                    // Dropping the sender reports that the order is refused.
                    OperatorCommand::Reload { .. } | OperatorCommand::Quit { now: false } | OperatorCommand::SetEndpoint { .. }
                    | OperatorCommand::ApplyZoneDrains { .. } => {}
                },
            }
        }
    }

    async fn stop_workers(&mut self) {
        let stop = |worker: &Handle| {
            let (done, stopped) = oneshot::channel();
            worker.send(WorkerOrder::Stop { done });
            stopped
        };
        let stopping: Vec<_> = self.workers.iter().map(stop).collect();
        for stopped in stopping {
            // A worker that has panicked has stopped too.
            drop(tokio::time::timeout(OBEDIENCE, stopped).await);
        }
        self.log_settle();
    }

    // ---- handover to a new process ----

    /// Starts a new process and hands over the sockets; [`Self::replaced`] receives the result. Until the new process is
    /// ready, this one continues to serve and to apply changes.
    pub(super) fn replace(&mut self) {
        if self.replacement.is_some() {
            tracing::warn!("a successor is being started already");
            return;
        }
        if let Some(cluster) = self.moving_election() {
            return self.not_replaced(&NotReplaced::RegistryMoves(cluster.to_string()));
        }
        if let Some(pid) = self.sockets.quic.draining_predecessor() {
            return self.not_replaced(&NotReplaced::StillDraining(pid.as_raw_nonzero().get()));
        }
        let orders = self.admin.kept.orders.close();
        if let Some(cluster) = self.paused_cluster() {
            return self.not_replaced(&NotReplaced::Paused(cluster));
        }
        let mut handover = Handover::new(self.handover_state());
        handover.is_draining = self.admin.readiness.is_draining();
        handover.breaker_reasons = self.admin.kept.status.breaker_reasons();
        handover.key_sets = super::upgrade::KeySet::all(&self.registry);
        handover.svid_relay = match self.plan.identity.clone().map(svid_relay::offer).transpose() {
            Ok(socket) => socket,
            Err(error) => return self.not_replaced(&NotReplaced::Broken(error)),
        };
        if let Err(error) = self.sockets.quic.hand_over(&mut handover) {
            return self.not_replaced(&NotReplaced::Broken(error));
        }
        for (key, socket) in self.sockets.copies() {
            if let Err(error) = handover.add(key, socket) {
                self.not_replaced(&NotReplaced::Broken(error));
                return;
            }
        }
        let ((link, linked), admin) = (oneshot::channel(), Arc::clone(&self.admin));
        handover.link = Some(link);
        tokio::spawn(async move {
            bellwether_admin::obey_successor(admin, linked.await.ok()?)
                .await
                .ok()
        });
        let successor = self.successor.clone();
        let outcome = self.outbox.replaced.clone();
        let started = tokio::spawn(async move {
            let spawned = handover.spawn(&successor).await;
            // The supervisor exists until the process ends.
            drop(outcome.send(spawned).await);
        });
        self.replacement = Some(Replacement {
            task: started.abort_handle(),
            has_missed_reload: self.pending_reload.is_some() || self.tasks.config_writers.waiting.is_some(),
            _orders: orders,
        });
    }

    fn paused_cluster(&self) -> Option<String> {
        let (snapshot, now) = (self.cell.load(), self.clock.now());
        snapshot.clusters.iter().find_map(|cluster| {
            let queue = &cluster.leadership.as_ref()?.group.queue;
            queue.standing(now).paused.then(|| cluster.name.to_string())
        })
    }

    /// Handles the result of a handover: drains this process if the new one is ready, otherwise continues.
    pub(super) async fn replaced(&mut self, outcome: Result<u32, NotReplaced>) -> Option<ProcessEnd> {
        // Orders stay refused while this lives, which includes the drain.
        let replacement = self.replacement.take();
        let repeats_reload = replacement.as_ref().is_some_and(|it| it.has_missed_reload);
        match outcome {
            Ok(pid) => {
                if repeats_reload {
                    signal_successor(pid, process::Signal::HUP);
                }
                tracing::info!(pid, "replaced by a new process");
                self.report_replacement("replaced", format!("process {pid} serves"));
                // The new process has the sockets of the admin listener too.
                self.operators.cancel();
                // The voter of the new process waits for the file.
                self.voter = None;
                let ended = self.drain(Leaving::Replaced).await;
                for serving in self.serving_operators.drain(..) {
                    // These tasks have their own time limit, and one that has panicked has no responses left.
                    drop(serving.await);
                }
                Some(ended)
            }
            Err(error) => {
                self.sockets.quic.take_back();
                self.not_replaced(&error);
                if repeats_reload {
                    self.reload(ReloadTrigger::Signal, None);
                }
                None
            }
        }
    }

    fn not_replaced(&self, error: &NotReplaced) {
        tracing::error!(
            reported = tracing::field::Empty,
            "not replaced, this process goes on: {error}"
        );
        self.report_replacement("refused", error.to_string());
    }

    fn report_replacement(&self, to: &str, evidence: String) {
        self.events.push(EventDetails {
            kind: EventKind::Replacement,
            subject: "process".to_owned(),
            from: String::new(),
            to: to.to_owned(),
            reason: "signal".to_owned(),
            evidence,
            generation: self.cell.load().generation,
        });
    }

    fn log_settle(&self) {
        let log = Arc::clone(&self.log);
        tokio::task::block_in_place(move || log.settle(Duration::from_secs(2)));
    }
}
