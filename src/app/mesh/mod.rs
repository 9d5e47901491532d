//! The supervisor's part in a mesh: the directory of Services, the snapshot for those that are followed, and the status.

mod controller;
mod leaders;
mod names;
mod own_pod;
mod traffic;

use std::sync::Arc;
use std::time::Duration;

use bellwether_admin::findings::{MeshNotice, Notice};
use tokio::task::JoinSet;

pub(super) use self::controller::Controller;
pub(super) use self::traffic::TrafficMeter;
use super::supervisor::Supervisor;
use super::worker::WorkerOrder;
use bellwether_admin::Readiness;
use bellwether_config::render;
use bellwether_net::tls::Sidecar;
use bellwether_remote::discovery::DiscoveryEvent;
use bellwether_remote::discovery::kubernetes::{self, NamespaceWatch, ServiceDirectory};
use bellwether_remote::kubernetes::KubernetesApi;
use bellwether_snapshot::compile::Plan;
use bellwether_snapshot::mesh::{FollowState, Mesh, MeshState, PlainText};
use bellwether_snapshot::{Snapshot, StateStore};

/// Time after which the watch of Services is renewed, which also detects a dead connection.
const WATCH: Duration = Duration::from_secs(290);

/// Tasks of a mesh with this API server. Dropping them ends them.
pub(super) type MeshTasks = Option<(KubernetesApi, JoinSet<()>)>;

/// Adds the Services that are followed now to a snapshot and its plan. False if that has failed.
pub(super) fn add_services(
    snapshot: &mut Snapshot,
    plan: &mut Plan,
    running: &Snapshot,
    registry: &StateStore,
) -> bool {
    let added = bellwether_snapshot::mesh::follow_services(snapshot, plan, running, registry);
    added
        .inspect_err(|problems| {
            let text = render::text(problems, render::Look::default());
            tracing::error!("`defaults` cannot be applied to the Services of the mesh\n{text}");
        })
        .is_ok()
}

impl Supervisor {
    /// Starts and stops the tasks of the mesh.
    pub(super) fn reconcile_mesh(&mut self) {
        self.await_services();
        let Some(mesh) = self.plan.mesh.as_ref().map(|plan| Arc::clone(&plan.settings)) else {
            self.tasks.mesh = None;
            return;
        };
        if self.tasks.names.is_none() {
            let is_injected = self.tasks.controller.is_some();
            self.tasks.names = Some(names::start(
                Arc::clone(&mesh.state),
                Arc::clone(&self.admin),
                is_injected,
            ));
        }
        // Connections may have entered Services since this configuration was compiled.
        mesh.state.followed.changed.notify_one();
        if self.tasks.mesh.as_ref().is_some_and(|(api, _)| *api == mesh.api) {
            return;
        }
        let state = &mesh.state;
        state
            .addresses
            .runtime
            .get_or_init(tokio::runtime::Handle::current);
        let mut tasks = JoinSet::new();
        if self.tasks.controller.is_none() {
            state.directory.send_replace(ServiceDirectory::default());
            let watch = NamespaceWatch {
                api: mesh.api.clone(),
                timeout: WATCH,
                reads_pods: true,
                only_for: None,
            };
            tasks.spawn(kubernetes::follow_services(
                watch,
                state.directory.clone(),
                self.rng.next_u64(),
            ));
        }
        let awaited = Readiness::wait_for(&self.admin.readiness, "mesh: first discovery answer");
        let state = Arc::clone(state);
        tasks.spawn(async move {
            state.answered().await;
            drop(awaited);
            state.followed.changed.notify_one();
        });
        tasks.spawn(own_pod::start(&mesh, Arc::clone(&self.admin.readiness)));
        self.tasks.mesh = Some((mesh.api.clone(), tasks));
    }

    /// Keeps a strict sidecar unready until it knows the Services. It would send its TLS to servers outside the cluster.
    fn await_services(&mut self) {
        let is_blind = |mesh: &Mesh| mesh.is_strict && !mesh.state.directory.borrow().is_listed();
        let blind = self.plan.mesh.as_ref().filter(|plan| is_blind(&plan.settings));
        self.tasks.unlisted = blind
            .map(|_| Readiness::require(&self.admin.readiness, "mesh: the Services from the API server"));
    }

    /// Publishes a snapshot with the Services that are followed now.
    pub(super) fn follow_services(&mut self) {
        self.await_services();
        let running = self.cell.load();
        let mut next = Snapshot::clone(&running);
        if self.plan.mesh.is_none() || !add_services(&mut next, &mut self.plan, &running, &self.registry) {
            return;
        }
        let next = Arc::new(next);
        self.publish(Arc::clone(&next));
        self.reconcile_discovery();
        for worker in &self.workers {
            worker.send(WorkerOrder::Sweep);
        }
        let mesh = self.registry.mesh();
        let is_written = |cluster: &str| {
            self.plan
                .mesh
                .as_ref()
                .is_some_and(|mesh| mesh.is_written(cluster))
        };
        #[allow(clippy::iter_over_hash_type, reason = "the Services are independent")]
        for (name, (_, cluster)) in &next.services.by_name {
            // A written cluster has been followed all along.
            if next
                .cluster(*cluster)
                .is_some_and(|cluster| is_written(&cluster.name))
            {
                mesh.followed.advance(name, FollowState::Ready);
            }
        }
        self.admin.kept.status.retain(|notice| match notice {
            Notice::DiscoveryStale { cluster, .. } => next.cluster_named(cluster).is_some(),
            _ => true,
        });
    }

    /// Releases the connections that wait for this result of discovery. Its members must have been published.
    pub(super) fn release_callers(&self, event: &DiscoveryEvent) {
        if let Some(plan) = &self.plan.mesh {
            let state = match event.members {
                Some(_) => FollowState::Ready,
                // Left to kube-proxy, a call would go past the leader.
                None if plan.is_written(&event.cluster) => FollowState::Ready,
                None => FollowState::Failed,
            };
            plan.settings.state.followed.advance(&event.cluster, state);
        }
    }

    /// Drops idle Services and the idle connections of a drain, and reports the conditions of the mesh. To be called every second.
    pub(super) fn tend_mesh(&mut self, snapshot: &Snapshot) {
        self.await_services();
        let idle_timeout = self.plan.mesh.as_ref().map(|plan| plan.settings.idle_timeout);
        let dropped = self
            .registry
            .mesh()
            .followed
            .drop_idle(idle_timeout.unwrap_or_default());
        if !dropped.is_empty() {
            // At once, so that a Service that is called again meanwhile gets a new first answer.
            self.plan.discovery.retain(|task| {
                !dropped.contains(&task.cluster)
                    || self
                        .plan
                        .mesh
                        .as_ref()
                        .is_some_and(|mesh| mesh.is_written(&task.cluster))
            });
            self.reconcile_discovery();
            self.follow_services();
        }
        if self.plan.mesh.is_some() && self.admin.readiness.is_draining() {
            for worker in &self.workers {
                worker.send(WorkerOrder::CloseIdleInbound);
            }
        }
        let status = &self.admin.kept.status;
        let notices = self
            .plan
            .mesh
            .as_ref()
            .map(|plan| notices(&plan.settings, snapshot));
        for (key, notice) in ["mesh/callers", "mesh/calls", "mesh/services"]
            .into_iter()
            .zip(notices.unwrap_or_default())
        {
            status.report(key, notice.map(Notice::Mesh));
        }
    }
}

/// The namespace of a watch that the controller's directory answers in place of the API server.
pub(super) fn told_namespace(watch: &NamespaceWatch, state: &MeshState) -> Option<Arc<str>> {
    state
        .directory
        .borrow()
        .told()
        .filter(|_| watch.api.server.is_none())?;
    (watch.api.namespace.clone()).or_else(|| Some(state.own_pod.borrow().pod.as_ref()?.namespace().into()))
}

fn plain_callers(mesh: &Mesh) -> Vec<String> {
    let named = |peer| match peer {
        PlainText::From(address, port) => Some(match mesh.name_at(address) {
            Some(pod) => format!("{pod} ({address}) to port {port}"),
            None => format!("{address} to port {port}"),
        }),
        PlainText::To(_) => None,
    };
    mesh.state
        .plain_text
        .recent()
        .into_iter()
        .filter_map(named)
        .collect()
}

fn notices(mesh: &Mesh, snapshot: &Snapshot) -> [Option<MeshNotice>; 3] {
    let is_strict = mesh.is_strict;
    let callers = plain_callers(mesh);
    let mut called = Vec::new();
    for peer in mesh.state.plain_text.recent() {
        if let PlainText::To(name) = peer {
            called.push(name.to_string());
        }
    }
    for (name, port) in mesh.state.followed.all() {
        let cluster = (snapshot.services.by_name.get(&name)).and_then(|(_, id)| snapshot.cluster(*id));
        let mut endpoints = cluster
            .iter()
            .filter(|cluster| cluster.tls.is_none())
            .flat_map(|cluster| &cluster.endpoints);
        if endpoints.any(|endpoint| Sidecar::in_labels(&endpoint.labels) == Sidecar::Absent)
            && !mesh.admits_plain_text(&format!("{}.{}", port.service, port.namespace))
        {
            called.push(name.to_string());
        }
    }
    let directory = mesh.state.directory.borrow();
    [
        (!callers.is_empty()).then_some(MeshNotice::PlainCallers { callers, is_strict }),
        (!called.is_empty()).then_some(MeshNotice::PlainCalls { called, is_strict }),
        directory.failure.as_ref().map(|error| MeshNotice::NoServices {
            error: error.to_string(),
            is_listed: directory.is_listed(),
            is_strict,
        }),
    ]
}
