//! Opens the files of late writes, and gives the queue of each cluster to a worker, as well as each change of stores.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bellwether_consistency::copies::CopyLog;

use super::replicas;
use super::worker::{Handle, WorkerOrder};
use bellwether_config::Document;
use bellwether_config::diagnostic::{Diagnostic, Diagnostics, Span};
use bellwether_snapshot::Snapshot;
use bellwether_snapshot::replication::{
    CopyQueue, EndpointMarks, RegisterSettings, ReplicatedCluster, endpoints_of,
};
use bellwether_store::late_writes::LateWrites;

/// Work of replicated clusters that has no task yet.
pub(super) struct NewQueues {
    queues: Vec<(Arc<CopyQueue>, Option<Arc<LateWrites>>)>,
    changes: Vec<Arc<RegisterSettings>>,
}

impl NewQueues {
    /// **Blocks** on the files. None if one cannot be used.
    pub(super) fn open(snapshot: &Snapshot, document: &Document, out: &mut Diagnostics) -> Option<Self> {
        let mut opened = Vec::new();
        for (cluster, queue) in snapshot
            .copy_queues()
            .filter(|(_, queue)| queue.inbox.lock().is_some())
        {
            let file = queue.folder.as_ref().map(|folder| {
                LateWrites::open(folder, &cluster.name).inspect_err(|error| {
                    let message = format!(
                        "late writes of cluster `{}` cannot be stored in {}: {error}",
                        cluster.name,
                        folder.display()
                    );
                    out.push(Diagnostic::error("E0609", message).at(place(document, &cluster.name), ""));
                })
            });
            let file = file.transpose().ok()?;
            // The task reports a file that cannot be read.
            if let Some(stored) = file.as_ref().and_then(|file| file.load_endpoints().ok())
                && let Some(error) = replicas::of_copies(&stored.statuses(), cluster)
            {
                out.push(error.at(place(document, &cluster.name), ""));
                return None;
            }
            // Marks say nothing about a list without any endpoint that has the data.
            let mut inherited = CopyLog::default();
            inherited.inherit(queue.inherited.lock().clone());
            if replicas::of_copies(&inherited.statuses(), cluster).is_some() {
                queue.inherited.lock().clear();
            }
            opened.push((Arc::clone(queue), file));
        }
        let changes = snapshot
            .registers()
            .filter(|(_, settings)| settings.listed.is_change());
        Some(Self {
            queues: opened,
            changes: changes.map(|(_, settings)| Arc::clone(settings)).collect(),
        })
    }

    /// Starts the tasks. Their snapshot must have been published.
    pub(super) fn start(self, workers: &[Handle]) {
        for (settings, worker) in self.changes.into_iter().zip(workers.iter().cycle()) {
            worker.send(WorkerOrder::ChangeStores(settings));
        }
        for ((queue, file), worker) in self.queues.into_iter().zip(workers.iter().cycle()) {
            let inbox = queue.inbox.lock().take();
            if let Some(inbox) = inbox {
                worker.send(WorkerOrder::Deliver(queue, file, inbox));
            }
        }
    }
}

/// Tells each new queue which of its members were in the cluster that it replaces: one of the same name, or one that is gone.
/// The others are then new, and lack the earlier writes.
pub(super) fn inherit(running: &Snapshot, next: &Snapshot) {
    let served = |cluster: &ReplicatedCluster| -> EndpointMarks {
        let namesake = running.cluster_named(&cluster.name);
        let gone = running
            .clusters
            .iter()
            .filter(|old| namesake.is_none() && next.cluster_named(&old.name).is_none());
        let former: Vec<_> = gone.chain(namesake).collect();
        let known = (cluster.members.iter()).filter(|member| {
            former
                .iter()
                .any(|old| endpoints_of(old, member).iter().next().is_some())
        });
        known.map(|member| (Arc::clone(member), None)).collect()
    };
    for (cluster, queue) in next
        .copy_queues()
        .filter(|(_, queue)| queue.inbox.lock().is_some())
    {
        *queue.inherited.lock() = served(cluster);
    }
}

/// Refuses a reload that would leave late writes behind in another folder.
pub(super) fn check_same_folders(
    running: &Snapshot,
    next: &Snapshot,
    document: &Document,
    out: &mut Diagnostics,
) {
    for (cluster, queue) in running.copy_queues() {
        if next
            .copy_queues()
            .any(|(other, new)| other.name == cluster.name && new.folder != queue.folder)
        {
            let name = &cluster.name;
            out.push(
                Diagnostic::error("E0608", "`replicate.late` cannot change while running")
                    .at(place(document, name), "")
                    .help(format!(
                        "restart the proxy when `bellwether copies {name}` shows no late writes"
                    )),
            );
        }
    }
}

/// Asks all tasks to end; true if they have.
pub(super) fn close(snapshot: &Snapshot) -> bool {
    for (_, queue) in snapshot.copy_queues() {
        // Ordering: Relaxed; a lone flag.
        queue.is_closing.store(true, Ordering::Relaxed);
    }
    snapshot.copy_queues().all(|(_, queue)| queue.orders.is_closed())
}

pub(super) fn place(document: &Document, cluster: &str) -> Span {
    let found = document
        .effective
        .clusters
        .iter()
        .find(|(name, _)| name.value == cluster);
    found.map_or(Span::DEFAULT, |(_, cluster)| cluster.replicate.key)
}
