//! A reload that waits until its files are complete, or until its new clusters can serve.
//!
//! The sources of discovery that only the next configuration has are started ahead of it, with a channel of their own. Their
//! first results become part of its first snapshot, and the sources then go on as those of the running configuration.
//!
//! Invariant: nothing here touches the running configuration before `adopt_sources`, so dropping a pending reload undoes it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::file_events::FileEvents;
use super::members::{BATCH, members_of};
use super::namespaces::NamespaceTasks;
use super::supervisor::Supervisor;
use super::task_set::TaskSet;
use super::{identity, reload};
use bellwether_admin::ReloadReport;
use bellwether_config::Document;
use bellwether_net::tls::{Svid, WorkloadIdentity};
use bellwether_remote::discovery::fixed::EndpointLocation;
use bellwether_remote::discovery::{DiscoveredEndpoint, DiscoveryEvent, DiscoverySource};
use bellwether_snapshot::Snapshot;
use bellwether_snapshot::compile::{DiscoveryTask, Plan};
use bellwether_telemetry::ReloadTrigger;

/// Time for which a reload waits for its sources. Reloads that replace each other wait at most twice as long together.
const WAIT_LIMIT: Duration = Duration::from_secs(5);

/// A valid configuration that is not in force yet.
pub(super) struct PendingReload {
    pub(super) document: Document,
    pub(super) requests: ReloadRequests,
    pub(super) sources: NewSources,
}

/// Requests for a reload that get the same result.
pub(super) struct ReloadRequests {
    /// Trigger of the first request.
    pub(super) trigger: ReloadTrigger,
    pub(super) answers: Vec<oneshot::Sender<ReloadReport>>,
    /// True if a signal or a changed file is among them, so that the result goes to the log and to systemd.
    pub(super) is_unattended: bool,
}

impl ReloadRequests {
    pub(super) const fn new(trigger: ReloadTrigger) -> Self {
        Self {
            trigger,
            answers: Vec::new(),
            is_unattended: false,
        }
    }

    pub(super) fn add(&mut self, answer: Option<oneshot::Sender<ReloadReport>>) {
        self.is_unattended |= answer.is_none();
        self.answers.extend(answer);
    }
}

/// The programs that are writing a watched file of the configuration, and the reload that waits for them. The watch cannot tell this,
/// because it begins anew with each configuration, and is not the only cause of reloads.
#[derive(Default)]
pub(super) struct ConfigWriters {
    events: FileEvents,
    pub(super) waiting: Option<ReloadRequests>,
}

impl ConfigWriters {
    /// Follows these files from now on, wherever their links lead now. **Blocks**.
    pub(super) fn follow(&mut self, files: &BTreeSet<PathBuf>) {
        self.events.follow(files);
    }

    /// True if one of the files may be half written.
    pub(super) fn are_active(&self) -> bool {
        self.events.subscriber().has_open_writer()
    }

    /// Returns the waiting reload when the writers have finished. Can be cancelled and called again.
    pub(super) async fn finished(&mut self) -> ReloadRequests {
        // No event tells that a writer has run out of time.
        while self.waiting.is_some() && self.are_active() {
            _ = tokio::time::timeout(Duration::from_secs(1), self.events.next()).await;
        }
        match self.waiting.take() {
            Some(requests) => requests,
            None => std::future::pending().await,
        }
    }
}

/// Sources that the next configuration has and the running one lacks.
pub(super) struct NewSources {
    /// Sources of the whole configuration, to recognise a further reload with the same ones.
    planned: (Vec<DiscoveryTask>, Option<Arc<WorkloadIdentity>>),
    tasks: TaskSet<Arc<str>, DiscoveryTask>,
    namespaces: NamespaceTasks,
    first_svid: JoinSet<()>,
    /// What the new identity still has from an earlier time in force. Nobody has kept its authorities up to date.
    former_svid: Option<Arc<Svid>>,
    events: mpsc::Receiver<DiscoveryEvent>,
    /// Clusters without a complete result, with the host names that it must contain.
    awaited: HashMap<Arc<str>, Vec<Arc<str>>>,
    /// Last result of each cluster, with its last members.
    results: BTreeMap<Arc<str>, DiscoveryEvent>,
    /// Time at which the first of the reloads that replaced each other began to wait.
    began: Instant,
    deadline: Instant,
}

impl NewSources {
    /// Waits for the first result of every source. Can be cancelled and called again.
    async fn answered(&mut self) {
        while !self.awaited.is_empty()
            && let Some(mut event) = self.events.recv().await
        {
            let cluster = Arc::clone(&event.cluster);
            let before = self.results.remove(&cluster);
            event.members = event.members.or(before.and_then(|before| before.members));
            if let (Some(hosts), Some(members)) = (self.awaited.get(&cluster), &event.members)
                && has_all(members, hosts)
            {
                self.awaited.remove(&cluster);
            }
            self.results.insert(cluster, event);
        }
        self.first_svid.join_next().await;
    }
}

/// Completes when a pending reload has nothing more to wait for, or no more time.
pub(super) async fn is_due(pending: &mut Option<PendingReload>) {
    let Some(PendingReload { sources, .. }) = pending else {
        return std::future::pending().await;
    };
    if timeout_at(sources.deadline, sources.answered()).await.is_err() {
        tracing::warn!(
            clusters = sources.awaited.len(),
            first = sources.awaited.keys().min().map(|name| &**name),
            "the reload waits no longer for the first results of its sources"
        );
    }
}

impl Supervisor {
    /// Starts the sources of `plan` that are not running; none if there is nothing to wait for. `earlier` are those of a reload
    /// that this one replaces.
    pub(super) fn start_new_sources(
        &mut self,
        plan: &Plan,
        earlier: Option<NewSources>,
    ) -> Option<NewSources> {
        let planned = (plan.discovery.clone(), plan.identity.clone());
        let now = Instant::now();
        let began = match earlier {
            Some(earlier) if earlier.planned == planned => return Some(earlier),
            Some(earlier) => earlier.began,
            None => now,
        };
        let is_running = |source: &DiscoveryTask| self.tasks.discovery.get(&source.cluster) == Some(source);
        let new: Vec<_> = planned
            .0
            .iter()
            .filter(|source| !is_running(source))
            .cloned()
            .collect();
        let (mut first_svid, mut former_svid) = (JoinSet::new(), None);
        if let Some(next) = plan
            .identity
            .as_ref()
            .filter(|_| plan.identity != self.plan.identity)
        {
            former_svid = next.svid();
            first_svid.spawn(identity::fetch_first(Arc::clone(next)));
        }
        if new.is_empty() && first_svid.is_empty() {
            return None;
        }
        let (sender, events) = mpsc::channel(BATCH);
        let options = reload::watch_options(plan);
        let mut tasks = TaskSet::default();
        for source in &new {
            let cancel = tasks.insert(Arc::clone(&source.cluster), source.clone());
            self.start_source(source, options, sender.clone(), cancel);
        }
        let running = &self.tasks.namespaces;
        Some(NewSources {
            planned,
            tasks,
            namespaces: running.start_missing(&plan.discovery, &self.registry, &sender, &mut self.rng),
            first_svid,
            former_svid,
            events,
            awaited: new
                .iter()
                .map(|source| (Arc::clone(&source.cluster), hosts(source)))
                .collect(),
            results: BTreeMap::new(),
            began,
            deadline: (now + WAIT_LIMIT).min(began + 2 * WAIT_LIMIT),
        })
    }

    /// Puts the results so far into the snapshot that is about to be published, and makes the sources the running ones.
    pub(super) fn adopt_sources(&mut self, sources: NewSources, snapshot: &mut Snapshot) {
        if let (Some(identity), Some(former)) = (&sources.planned.1, &sources.former_svid)
            && identity.svid().is_some_and(|svid| Arc::ptr_eq(&svid, former))
        {
            identity.forget();
        }
        let now = self.clock.now();
        for (cluster, result) in &sources.results {
            if let Some(members) = &result.members {
                snapshot.set_members(cluster, members, &self.registry, now);
            }
        }
        let running = self.cell.load();
        for DiscoveryTask { cluster, source, .. } in &sources.planned.0 {
            // A source that is late must not empty a cluster that had configured endpoints so far.
            if self.registry.members(cluster).is_none()
                && !matches!(source, DiscoverySource::Fixed(_))
                && !self.tasks.discovery.contains(cluster)
                && let Some(before) = running.cluster_named(cluster)
            {
                snapshot.set_members(cluster, &members_of(before), &self.registry, now);
            }
        }
        self.tasks.discovery.adopt(sources.tasks);
        self.tasks.namespaces.adopt(sources.namespaces);
        tokio::spawn(forward(
            sources.results,
            sources.events,
            self.outbox.discovery.clone(),
        ));
    }
}

/// Passes the results of adopted sources on until all of them have ended. The first results are repeated: for metrics, status
/// and log, and to overrule results of the former sources that are still queued.
async fn forward(
    first: BTreeMap<Arc<str>, DiscoveryEvent>,
    mut later: mpsc::Receiver<DiscoveryEvent>,
    supervisor: mpsc::Sender<DiscoveryEvent>,
) {
    // The supervisor exists until the process ends.
    for event in first.into_values() {
        drop(supervisor.send(event).await);
    }
    while let Some(event) = later.recv().await {
        drop(supervisor.send(event).await);
    }
}

/// Host names among configured endpoints. Each is resolved on its own, so the first list of members may lack some.
fn hosts(task: &DiscoveryTask) -> Vec<Arc<str>> {
    let DiscoverySource::Fixed(fixed) = &task.source else {
        return Vec::new();
    };
    let names = fixed.entries.iter().filter_map(|entry| match &entry.place {
        EndpointLocation::Name { host, .. } => Some(Arc::clone(host)),
        EndpointLocation::Address(_) => None,
    });
    names.collect()
}

fn has_all(members: &[DiscoveredEndpoint], hosts: &[Arc<str>]) -> bool {
    let has = |host| members.iter().any(|member| member.host.as_ref() == Some(host));
    hosts.iter().all(has)
}
