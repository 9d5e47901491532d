//! A sidecar's part in the one view of a leader: for each cluster it inherits an epoch, reports whom it follows, and obeys orders.
//!
//! Invariant: only a cluster that starts inherits. So nothing that other sidecars report takes a leader from one that writes.

mod inherited;
mod orders;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::state::Durable;
use bellwether_consistency::group::{Epoch, EpochKind, GroupEvent, GroupPhase, Member, Role};
use bellwether_core::Moment;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::inherited::Verdict;
use bellwether_admin::{AdminContext, LeaderOrders};
use bellwether_cluster::group::{Group, GroupSnapshot, Leadership};
use bellwether_cluster::{Cluster, Endpoint};
use bellwether_remote::discovery::kubernetes::{EntryKind, ServiceDirectory};
use bellwether_remote::link::leaders::{GroupReport, KnownLeader, Order, ServiceLeaders};
use bellwether_snapshot::mesh::MeshState;

/// Least time between two reviews; the state of a group can change with every write.
const PAUSE: Duration = Duration::from_millis(100);

/// By the name of the cluster.
pub(super) type GroupReports = watch::Sender<BTreeMap<Arc<str>, GroupReport>>;

fn entry(directory: &ServiceDirectory, service: &str) -> ServiceLeaders {
    let key = format!("{}{service}", EntryKind::Leaders.prefix());
    directory
        .told()
        .and_then(|told| told.entries().read(&key))
        .unwrap_or_default()
}

/// The IDs of the orders in the directory.
pub(super) fn known_orders(directory: &ServiceDirectory) -> Option<BTreeSet<u64>> {
    let entries = directory.told()?.entries();
    let keys = entries.keys(EntryKind::Leaders.prefix());
    Some(
        keys.filter_map(|key| Some(entries.read::<ServiceLeaders>(key)?.order?.id))
            .collect(),
    )
}

/// `NAMESPACE/NAME` and port of a cluster that the controller has named: `NAME.NAMESPACE:PORT`, perhaps with more after `/`.
pub(super) fn called_port(cluster: &str) -> Option<(String, u16)> {
    let (host, port) = cluster.split('/').next()?.split_once(':')?;
    let (name, namespace) = host.split_once('.')?;
    Some((format!("{namespace}/{name}"), port.parse().ok()?))
}

/// A cluster with a leader, whose members are the pods of a Service.
pub(super) struct SharedGroup {
    pub(super) cluster: Arc<str>,
    /// `NAMESPACE/NAME`
    pub(super) service: String,
    pub(super) state: Arc<MeshState>,
    pub(super) admin: Arc<AdminContext>,
    pub(super) reports: GroupReports,
}

impl SharedGroup {
    /// To be called before any member is asked, so that no write gets past an epoch or a pause.
    pub(super) fn start(self, leadership: &Leadership, cancel: CancellationToken) {
        let now = self.admin.clock.now();
        let order = entry(&self.state.directory.borrow(), &self.service).order;
        let pause = order.filter(Order::holds_writes);
        if let Some((left, limits)) = pause.as_ref().and_then(orders::left).zip(leadership.hold) {
            leadership.group.queue.pause(&limits, left, now);
        }
        let recorded = self.recorded();
        self.keep(recorded.as_ref().and_then(|leader| leader.address));
        let inherited =
            recorded.filter(|leader| leader.epoch().is_some_and(|epoch| counts_by(leadership, epoch)));
        if let Some(epoch) = inherited.as_ref().and_then(KnownLeader::epoch) {
            let durable = Durable {
                epochs: vec![epoch],
                ..Durable::default()
            };
            leadership.apply(GroupEvent::Restored(durable), now);
        }
        let mut report = GroupReport::default();
        report.service.clone_from(&self.service);
        report.port = self.port();
        report.hold = leadership.max_wait();
        self.reports
            .send_modify(|all| _ = all.insert(Arc::clone(&self.cluster), report));

        let group = Arc::clone(&leadership.group);
        tokio::spawn(async move {
            let orders = LeaderOrders::new(Arc::clone(&self.admin), Arc::clone(&self.cluster));
            tokio::select! {
                biased;
                () = cancel.cancelled() => {}
                () = self.follow(&group, inherited) => {}
                () = orders::obey(&self, &orders) => {}
            }
            // Otherwise a later task has the cluster already.
            if self.with_cluster(|_, _| ()).is_none() {
                self.keep(None);
                self.reports.send_modify(|all| _ = all.remove(&self.cluster));
            }
        });
    }

    fn port(&self) -> Option<u16> {
        called_port(&self.cluster).map(|(_, port)| port)
    }

    /// The leader in the status of the policy.
    fn recorded(&self) -> Option<KnownLeader> {
        entry(&self.state.directory.borrow(), &self.service)
            .ports
            .remove(&self.port()?)
    }

    fn keep(&self, address: Option<IpAddr>) {
        (self.state.directory).send_if_modified(|directory| directory.keep_member(&self.cluster, address));
    }

    fn report(&self, change: impl FnOnce(&mut GroupReport)) {
        self.reports.send_if_modified(|all| {
            all.get_mut(&self.cluster).is_some_and(|report| {
                let before = report.clone();
                change(report);
                *report != before
            })
        });
    }

    fn with_cluster(&self, act: impl FnOnce(&Cluster, &Leadership)) -> Option<()> {
        let snapshot = self.admin.cell.load();
        let cluster = snapshot.cluster_named(&self.cluster)?;
        act(cluster, cluster.leadership.as_ref()?);
        Some(())
    }

    async fn follow(&self, group: &Group, mut inherited: Option<KnownLeader>) {
        let mut changes = group.subscribe();
        loop {
            self.with_cluster(|cluster, leadership| {
                inherited.take_if(|inherited| self.settle(inherited, cluster, leadership));
                self.review(cluster, leadership);
            });
            tokio::time::sleep(PAUSE).await;
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Gives up an inherited epoch that is refuted. True once this sidecar goes by what it has seen itself.
    fn settle(&self, inherited: &KnownLeader, cluster: &Cluster, leadership: &Leadership) -> bool {
        let now = self.admin.clock.now();
        let group = leadership.group.snapshot();
        let is_highest = |epoch: &Epoch| group.view.highest_like(*epoch) == Some(*epoch);
        let Some(epoch) = inherited.epoch().filter(is_highest) else {
            return true;
        };
        let named = member(cluster, &group, |endpoint| {
            endpoint.name.as_deref() == Some(&*inherited.pod)
        });
        let verdict = leadership.group.with(|state| {
            let current = |member| state.said(member).iter().filter(|said| now < said.usable_until());
            let all = Vec::from_iter(group.view.all().flat_map(|(member, _)| current(member)));
            let of_named = Vec::from_iter(named.into_iter().flat_map(current));
            inherited::judge(epoch, inherited.cluster_id.as_deref(), &all, &of_named)
        });
        if verdict == Verdict::Refuted {
            tracing::warn!(
                cluster = &*self.cluster,
                "other callers have seen {} lead in epoch {}, but the members contradict that",
                inherited.pod,
                epoch.number()
            );
            leadership.apply(GroupEvent::AcceptEpoch, now);
        }
        verdict != Verdict::Open
    }

    /// Reports the leader, and keeps it a member whether its pod is ready or not.
    fn review(&self, cluster: &Cluster, leadership: &Leadership) {
        let group = leadership.group.snapshot();
        let durable = leadership.group.durable();
        let leader = leader(cluster, &group, &durable, self.admin.clock.now());
        let kept = self.state.directory.borrow().kept_member(&self.cluster);
        let kept = member(cluster, &group, |endpoint| address(endpoint) == kept);
        let has_resigned =
            (kept.and_then(|kept| group.view.member(kept))).is_some_and(|kept| kept.role == Role::Follower);
        match &leader {
            Some(leader) => self.keep(leader.address),
            // Between two that claim to lead, readiness may still decide.
            None if has_resigned || group.view.phase == GroupPhase::Conflict => self.keep(None),
            None => {}
        }
        let is_given_up = |abandoned: &Epoch| {
            let recorded = self.recorded().and_then(|recorded| recorded.epoch());
            recorded.is_some_and(|recorded| *abandoned >= recorded)
        };
        let has_accepted_lower = durable.abandoned.iter().any(is_given_up);
        self.report(|report| {
            report.hold = leadership.max_wait();
            report.has_accepted_lower = has_accepted_lower;
            report.is_confirmed = leader.is_some();
            report.leader = leader.or_else(|| report.leader.take());
        });
    }
}

/// False for an epoch that members would never reach, and that would keep those without epochs out for ever.
fn counts_by(leadership: &Leadership, epoch: Epoch) -> bool {
    let asked = (leadership.sources.question.as_ref()).and_then(|question| question.reading.epoch.as_ref());
    is_shared(epoch) && (leadership.settings.registry || asked.is_some_and(|(kind, _)| *kind == epoch.kind))
}

/// False for the counts that each proxy keeps by itself.
const fn is_shared(epoch: Epoch) -> bool {
    !matches!(epoch.kind, EpochKind::Proxy | EpochKind::Static)
}

fn address(endpoint: &Endpoint) -> Option<IpAddr> {
    Some(endpoint.address.ip()?.ip())
}

fn member(cluster: &Cluster, group: &GroupSnapshot, is_it: impl Fn(&Endpoint) -> bool) -> Option<Member> {
    let index = cluster.endpoints.iter().position(is_it)?;
    group.member(index, cluster.endpoints[index].state.id)
}

fn leader(cluster: &Cluster, group: &GroupSnapshot, durable: &Durable, now: Moment) -> Option<KnownLeader> {
    let leader = group.view.leader_at(now)?;
    let endpoint = &cluster.endpoints[group.endpoint(&cluster.endpoints, leader.member)?];
    Some(KnownLeader {
        pod: endpoint.name.as_deref().unwrap_or_default().to_owned(),
        address: address(endpoint),
        epoch: is_shared(leader.epoch).then(|| leader.epoch.to_string()),
        cluster_id: durable.cluster_id.as_deref().map(str::to_owned),
    })
}
