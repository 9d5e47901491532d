//! The move of an election to another registry, by a reload.
//!
//! Proxies that were not reloaded yet still elect in the former registry, so an election in the new one would give a second leader.
//!
//! Invariant: a proxy elects in a new registry only after the former one has had no leader for a whole lease, or has proved to be
//! the same. An equal lease is no proof, because a copy has it too.

use std::sync::Arc;

use bellwether_consistency::group::election::{ElectedLease, LeaseTerm};
use parking_lot::Mutex;

use super::elections::ElectionTask;
use super::origins::{self, Origins};
use crate::registry::RegistryMessage;
use crate::registry::lease::{LeaseStore, LeaseTiming};
use bellwether_cluster::group::registry::{Registry, RegistryPlace};
use bellwether_cluster::{Cluster, Endpoint};
use bellwether_config::Document;
use bellwether_config::diagnostic::{Diagnostic, Diagnostics, Span};
use bellwether_snapshot::Snapshot;
use bellwether_snapshot::compile::Plan;

/// History that outlives the task of an election.
pub(crate) type LastElected = Arc<Mutex<ElectionHistory>>;

#[derive(Default)]
pub(crate) struct ElectionHistory {
    /// Registry in which this proxy has last taken part.
    registry: Option<Registry>,
    /// Lease with the highest epoch that it has seen in any.
    pub(crate) lease: Option<ElectedLease>,
}

impl ElectionHistory {
    /// Remembers a lease, unless a later one is known.
    pub(crate) fn note(&mut self, lease: &ElectedLease) {
        let is_later = |known: &ElectedLease| known.epoch.term > lease.epoch.term;
        if !self.lease.as_ref().is_some_and(is_later) {
            self.lease = Some(lease.clone());
        }
    }
}

/// A cluster whose election still waits for its former registry, of which a new process would know nothing.
pub fn unfinished(snapshot: &Snapshot) -> Option<Arc<str>> {
    snapshot.clusters.iter().find_map(|cluster| {
        let leadership = cluster.leadership.as_ref()?;
        (leadership.election.is_some() && leadership.group.election.is_moving())
            .then(|| Arc::clone(&cluster.name))
    })
}

fn electing(snapshot: &Snapshot) -> impl Iterator<Item = (&Cluster, &Registry)> {
    snapshot.clusters.iter().filter_map(|cluster| {
        let leadership = cluster
            .leadership
            .as_ref()
            .filter(|leadership| leadership.election.is_some())?;
        Some((&**cluster, leadership.sources.registries.first()?))
    })
}

/// Pairs of a running cluster and its successor, perhaps under another name, that elect in different places.
fn moves<'a>(running: &'a Snapshot, next: &'a Snapshot) -> impl Iterator<Item = (&'a Cluster, &'a Cluster)> {
    let has =
        |snapshot: &Snapshot, name: &str| snapshot.clusters.iter().any(|cluster| *cluster.name == *name);
    electing(running).flat_map(move |(old, former)| {
        electing(next).filter_map(move |(new, registry)| {
            // A new cluster has no discovered endpoints yet.
            let is_renamed = || {
                let is_known = |endpoint: &Endpoint| {
                    old.endpoints
                        .iter()
                        .any(|known| known.address == endpoint.address)
                };
                !has(next, &old.name)
                    && !has(running, &new.name)
                    && (new.endpoints.is_empty() || new.endpoints.iter().any(is_known))
            };
            ((old.name == new.name || is_renamed()) && !former.is_same_place(registry)).then_some((old, new))
        })
    })
}

/// A cluster whose election a new process with the `next` configuration would move without waiting.
pub fn planned(running: &Snapshot, next: &Snapshot) -> Option<Arc<str>> {
    moves(running, next).next().map(|(old, _)| Arc::clone(&old.name))
}

/// Refuses a new name together with a new place for the lease, which with Raft is the name. The history belongs to the old name.
pub fn check_reload(running: &Snapshot, next: &Snapshot, document: &Document, out: &mut Diagnostics) {
    for (old, new) in moves(running, next).filter(|(old, new)| old.name != new.name) {
        let message = format!(
            "`{}` would elect a leader while that of `{}` still leads",
            new.name, old.name
        );
        out.push(
            Diagnostic::error("E0660", message)
                .at(span_of(new, document), "has another lease")
                .help(format!("remove `{}` on all proxies, wait for its `elect`, and then add `{}`", old.name, new.name))
                .note("with etcd, Redis or Kubernetes a cluster can be renamed at once if its key stays the same"),
        );
    }
}

/// Refuses a start that would move an election. It could not wait as a reload does: credentials of registries are not stored.
pub fn check_start(
    origins: &Origins,
    next: &Snapshot,
    plan: &Plan,
    document: &Document,
) -> Option<Diagnostic> {
    let path = origins.path.as_ref()?.display();
    let stored = origins.all();
    electing(next).find_map(|(cluster, registry)| {
        let renamed = || {
            let listed = origins::listed(cluster, plan);
            let mut removed = stored.iter().filter(|(name, origin)| origin.registry.is_some() && next.cluster_named(name).is_none());
            removed.find_map(|(_, origin)| (!origin.listed.is_disjoint(&listed)).then_some(origin))
        };
        let former = stored.get(&cluster.name).or_else(renamed)?.registry.as_ref()?;
        if former.is_same(&RegistryPlace::of(registry)?) {
            return None;
        }
        let message = format!("`{}` would elect a leader while that of its former registry may still lead", cluster.name);
        Some(
            Diagnostic::error("E0660", message)
                .at(span_of(cluster, document), format!("was elected in {former}"))
                .help("start with the former registry, and change it by a reload")
                .note(format!("if no proxy has used the former one for a whole `elect`, or only its address has changed, delete {path}")),
        )
    })
}

fn span_of(cluster: &Cluster, document: &Document) -> Span {
    let mut clusters = document.effective.clusters.iter();
    let written = clusters.find(|(name, _)| name.value == *cluster.name);
    written.map_or(Span::DEFAULT, |(name, _)| name.span)
}

impl ElectionTask {
    /// Returns when this proxy may elect in `store`.
    pub(super) async fn enter_registry(&self, store: &mut LeaseStore<'_>, timing: LeaseTiming) {
        let former = self.last_elected.lock().registry.clone();
        if let Some(former) = former.filter(|former| !former.is_same_place(&self.registry))
            && let Some(mut former_store) = LeaseStore::new(&former, timing)
        {
            let why = format!(
                "the registry has changed, and the lease in the former one ({}) must run out first: give all proxies the same registry",
                former.source().name()
            );
            self.report.group.election.set_moving(true);
            self.await_former(store, &mut former_store, why.into()).await;
        }
        let origins = Arc::clone(&self.origins);
        origins.with(&self.cluster, |origin| {
            origin.registry = RegistryPlace::of(&self.registry);
        });
        origins.save().await;
        self.report.group.election.set_moving(false);
        self.last_elected.lock().registry = Some(self.registry.clone());
    }

    async fn await_former(&self, store: &mut LeaseStore<'_>, former: &mut LeaseStore<'_>, why: Arc<str>) {
        let mut known = self.last_elected.lock().lease.clone();
        let lasts = known.as_ref().map_or(self.lasts, |lease| lease.lasts);
        let mut free_at = self.control_cx.now().plus(lasts * 2);
        let mut in_both = None;
        while self.control_cx.now() < free_at && !store.is_also_behind(former).await {
            self.report.group.election.report(Some(Arc::clone(&why)));
            self.report.say(RegistryMessage::Silent(Arc::clone(&why))).await;
            if let Ok((_, Some(lease))) = former.read().await {
                let now = self.control_cx.now();
                let is_unchanged = known.as_ref().is_some_and(|known| known.term == lease.term);
                free_at = match lease.term {
                    LeaseTerm::Left(left) => free_at.max(now.plus(left + lease.lasts)),
                    LeaseTerm::Renewed(_) if is_unchanged => free_at,
                    LeaseTerm::Renewed(_) => now.plus(lease.lasts * 2),
                };
                self.last_elected.lock().note(&lease);
                // One renewal that shows in both is written to one registry.
                if matches!(lease.term, LeaseTerm::Renewed(_))
                    && store
                        .read()
                        .await
                        .is_ok_and(|(_, found)| found.as_ref() == Some(&lease))
                    && in_both
                        .replace(lease.term.clone())
                        .is_some_and(|before| before != lease.term)
                {
                    return;
                }
                known = Some(lease);
            }
            tokio::time::sleep(self.lasts.min(lasts) / 8).await;
        }
    }
}
