//! Tasks of Kubernetes discovery: one for each namespace, shared by all clusters with a service there.

use std::sync::Arc;

use bellwether_core::Prng;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use bellwether_remote::discovery::kubernetes::{self, KubernetesService, NamespaceWatch, ServiceFollower};
use bellwether_remote::discovery::{DiscoveryEvent, DiscoverySource};
use bellwether_snapshot::compile::DiscoveryTask;
use bellwether_snapshot::registry::StateStore;

/// Running watches. Dropping an entry ends its task.
#[derive(Default)]
pub(super) struct NamespaceTasks(Vec<(SharedWatch, JoinSet<()>)>);

/// A watch with the clusters that it serves.
#[derive(PartialEq)]
struct SharedWatch {
    settings: NamespaceWatch,
    clusters: Vec<(Arc<str>, KubernetesService)>,
}

impl NamespaceTasks {
    /// Starts and stops watches until they match the plan.
    pub(super) fn reconcile(
        &mut self,
        plan: &[DiscoveryTask],
        registry: &StateStore,
        events: &mpsc::Sender<DiscoveryEvent>,
        rng: &mut Prng,
    ) {
        let wanted = shared_watches(plan);
        self.0.retain(|(running, _)| wanted.contains(running));
        let missing = self.start_missing(plan, registry, events, rng);
        self.adopt(missing);
    }

    /// Takes over watches that were started for the next plan.
    pub(super) fn adopt(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Starts the watches of a plan that are not running here.
    pub(super) fn start_missing(
        &self,
        plan: &[DiscoveryTask],
        registry: &StateStore,
        events: &mpsc::Sender<DiscoveryEvent>,
        rng: &mut Prng,
    ) -> Self {
        let mut started = Vec::new();
        let mesh = registry.mesh();
        let zone = std::env::var("BELLWETHER_ZONE")
            .ok()
            .filter(|zone| !zone.is_empty())
            .or_else(|| mesh.own_zone());
        for watch in shared_watches(plan) {
            if self.0.iter().any(|(running, _)| *running == watch) {
                continue;
            }
            let clusters = watch.clusters.iter().map(|(cluster, service)| {
                let inherited = registry.members(cluster).unwrap_or_default();
                ServiceFollower::new(Arc::clone(cluster), service.clone(), &inherited)
                    .near(mesh.own_node(), zone.clone())
            });
            let mut task = JoinSet::new();
            let (clusters, events) = (clusters.collect(), events.clone());
            match super::mesh::told_namespace(&watch.settings, &mesh) {
                Some(namespace) => task.spawn(kubernetes::follow_told(
                    mesh.directory.subscribe(),
                    namespace,
                    clusters,
                    events,
                )),
                None => task.spawn(kubernetes::run(
                    watch.settings.clone(),
                    clusters,
                    events,
                    rng.next_u64(),
                )),
            };
            started.push((watch, task));
        }
        Self(started)
    }
}

fn shared_watches(plan: &[DiscoveryTask]) -> Vec<SharedWatch> {
    let mut watches: Vec<SharedWatch> = Vec::new();
    for task in plan {
        let DiscoverySource::Kubernetes { watch, service } = &task.source else {
            continue;
        };
        let cluster = (Arc::clone(&task.cluster), service.clone());
        match watches.iter_mut().find(|known| known.settings == *watch) {
            Some(known) => known.clusters.push(cluster),
            None => watches.push(SharedWatch {
                settings: watch.clone(),
                clusters: vec![cluster],
            }),
        }
    }
    watches
}
