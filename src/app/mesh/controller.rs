//! A sidecar with a controller: the poll, and the reloads that put its files in force.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::Deserialize as _;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::leaders::{GroupReports, SharedGroup, called_port, known_orders};
use super::names;
use super::traffic::TrafficMeter;
use bellwether_admin::{AdminContext, OperatorCommand, ReloadOutcome};
use bellwether_cluster::group::Leadership;
use bellwether_remote::discovery::DiscoverySource;
use bellwether_remote::discovery::kubernetes::{Pod, refresh};
use bellwether_remote::link::protocol::{Calls, Own};
use bellwether_remote::link::{CallWindow, Parts, PodFiles, SidecarLink};
use bellwether_snapshot::compile::{DiscoveryTask, Plan};
use bellwether_snapshot::mesh::{MeshState, OwnPod};
use bellwether_telemetry::CallerCount;

/// Number of callers without a certificate that a pod names to the controller.
const NAMED_CALLERS: usize = 10;
/// Least time between two reports that news of the traffic brings forward, so that an incident does not flood the controller.
const BETWEEN_NEWS: std::time::Duration = std::time::Duration::from_secs(3);

/// The supervisor's end of the link.
pub(crate) struct Controller {
    /// Services that are called, or whose endpoints a cluster has, as `NAMESPACE/NAME`.
    followed: watch::Sender<BTreeSet<String>>,
    /// Signals a change of the called ports.
    called: watch::Sender<()>,
    groups: GroupReports,
    state: Arc<MeshState>,
    admin: Arc<AdminContext>,
    task: JoinSet<()>,
}

impl Controller {
    pub(crate) fn start(
        mut link: SidecarLink,
        files: PodFiles,
        state: Arc<MeshState>,
        admin: Arc<AdminContext>,
        meter: Arc<TrafficMeter>,
    ) -> Self {
        meter.start(&admin);
        state.names.keep_in(|| link.names_file());
        let own = link.attach(&state.directory);
        describe_pod(&state, &own.borrow());
        let ((followed, services), (called, calls)) = (watch::channel(BTreeSet::new()), watch::channel(()));
        let mut this = Self {
            followed: followed.clone(),
            called,
            groups: GroupReports::default(),
            state: Arc::clone(&state),
            admin: Arc::clone(&admin),
            task: JoinSet::new(),
        };
        let groups = this.groups.subscribe();
        let mut news = groups.clone();
        let (hurried, urgent) = (followed.clone(), Arc::clone(&meter));
        this.task.spawn(async move {
            loop {
                urgent.has_news().await;
                hurried.send_modify(|_| ());
                tokio::time::sleep(BETWEEN_NEWS).await;
            }
        });
        // A new leader or a receipt does not wait for the end of the poll.
        this.task.spawn(async move {
            while news.changed().await.is_ok() {
                followed.send_modify(|_| ());
            }
        });
        this.task.spawn(async move {
            let (refusals, mut window) = (watch::Sender::new(Vec::new()), CallWindow::default());
            let report = || {
                let mut report = window.report(
                    admin.recorder.callers().into_iter().map(totals).collect(),
                    Instant::now(),
                );
                report.problems.clone_from(&refusals.borrow());
                report.orders = known_orders(&state.directory.borrow());
                report.groups = groups.borrow().values().cloned().collect();
                report.traffic = Some(Arc::new(meter.report(&admin)));
                let snapshot = admin.cell.load();
                if names::is_blind(&state, &snapshot, |egress| &egress.all) {
                    report.problems.push(names::BLIND.to_owned());
                }
                let callers = snapshot
                    .listeners
                    .iter()
                    .find_map(|listener| listener.mesh())
                    // A strict pod has refused these callers, which is what it is meant to do.
                    .filter(|mesh| !mesh.is_strict)
                    .map(super::plain_callers);
                report.problems.extend(
                    callers
                        .iter()
                        .flatten()
                        .take(NAMED_CALLERS)
                        .map(|caller| format!("gets plain text from {caller}")),
                );
                report
            };
            tokio::join!(
                Box::pin(link.run(services, report)),
                load_files(files, own, calls, &state, &admin, &refusals)
            );
        });
        this
    }

    /// Tells the poll and the files what is followed now.
    pub(crate) fn reconcile(&self, plan: &Plan) {
        let mut services: BTreeSet<String> = called(&self.state)
            .into_iter()
            .map(|(_, service)| service)
            .collect();
        services.extend(plan.discovery.iter().filter_map(|task| self.service_of(task)));
        if *self.followed.borrow() != services {
            self.followed.send_replace(services);
        }
        self.called.send_replace(());
    }

    /// Joins a new cluster with a leader to the other callers of its Service, if it has one.
    pub(crate) fn share_leader(
        &self,
        plan: &Plan,
        cluster: &Arc<str>,
        leadership: &Leadership,
        cancel: CancellationToken,
    ) {
        let task = plan.discovery.iter().find(|task| task.cluster == *cluster);
        // A cluster whose password is withheld has no discovery until it gets one.
        let named = called_port(cluster).map(|(service, _)| service);
        if let Some(service) = task.map_or(named, |task| self.service_of(task)) {
            let shared = SharedGroup {
                cluster: Arc::clone(cluster),
                service,
                state: Arc::clone(&self.state),
                admin: Arc::clone(&self.admin),
                reports: self.groups.clone(),
            };
            shared.start(leadership, cancel);
        }
    }

    fn service_of(&self, task: &DiscoveryTask) -> Option<String> {
        let DiscoverySource::Kubernetes { watch, service } = &task.source else {
            return None;
        };
        Some(format!(
            "{}/{}",
            super::told_namespace(watch, &self.state)?,
            service.name
        ))
    }
}

/// Each called port, with its Service.
fn called(state: &MeshState) -> Vec<(Arc<str>, String)> {
    state
        .followed
        .all()
        .into_iter()
        .map(|(name, port)| (name, format!("{}/{}", port.namespace, port.service)))
        .collect()
}

fn describe_pod(state: &MeshState, own: &Own) {
    state.own_pod.send_replace(OwnPod {
        pod: Pod::deserialize(&own.pod).ok(),
        zone: own.zone.clone(),
        has_answered: true,
    });
}

fn totals(count: CallerCount) -> Calls {
    Calls {
        peer: count.peer,
        port: count.port,
        requests: count.requests,
        connections: count.connections,
        failed: count.failed_requests + count.failed_connections,
        open: count.open_connections,
    }
}

/// Keeps the files of this pod and of the called Services in force, and releases the connections that wait for them.
async fn load_files(
    mut files: PodFiles,
    mut own: watch::Receiver<Own>,
    mut calls: watch::Receiver<()>,
    state: &MeshState,
    admin: &AdminContext,
    refusals: &watch::Sender<Vec<String>>,
) {
    let mut directory = state.directory.subscribe();
    let (mut tried, mut known) = (Parts::new(), BTreeSet::new());
    loop {
        let ports = called(state);
        let services: BTreeSet<_> = ports.iter().map(|(_, service)| service.clone()).collect();
        if !services.is_subset(&known) {
            refresh(directory.clone()).await;
        }
        known = services;
        let wanted = directory
            .borrow_and_update()
            .told()
            .map(|told| own.borrow().parts(&known, told.entries()));
        if let Some(wanted) = wanted.filter(|wanted| *wanted != tried) {
            refusals.send_replace(files.load(&wanted, || reload(admin)).await);
            tried = wanted;
        }
        for (port, service) in ports {
            state
                .followed
                .note_share(&port, !files.lacks_share(&service, &tried));
        }
        tokio::select! {
            Ok(()) = own.changed() => describe_pod(state, &own.borrow()),
            Ok(()) = directory.changed() => {}
            Ok(()) = calls.changed() => {}
            else => return,
        }
    }
}

async fn reload(admin: &AdminContext) -> Result<(), String> {
    let (answer, report) = oneshot::channel();
    drop(
        admin
            .control
            .send(OperatorCommand::Reload {
                dry_run: false,
                answer,
            })
            .await,
    );
    let report = report.await.or(Err("the proxy is ending"))?;
    if report.outcome != ReloadOutcome::Refused {
        return Ok(());
    }
    tracing::error!("files of the controller are refused\n{}", report.text);
    Err(bellwether_remote::link::protocol::first_error(&report.text))
}
