//! Application of the results of discovery.
//!
//! Publishing a snapshot takes time in proportion to the number of clusters, and at the start every cluster has a result.
//! So the results that are waiting are published together, and a pause after each publication lets more of them gather.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::supervisor::{Supervisor, seconds_since_epoch};
use super::worker::WorkerOrder;
use bellwether_cluster::{Cluster, Endpoint};
use bellwether_core::status::words::one_line;
use bellwether_remote::discovery::{DiscoveredEndpoint, DiscoveryEvent, DiscoverySource, QueryResult};
use bellwether_snapshot::Snapshot;
use bellwether_telemetry::{DiscoveryResult, EventKind, WorkerId};

/// Maximum number of results that wait, and that are published together.
pub(super) const BATCH: usize = 1024;

/// Pause after a change of members, for each cluster: 0.1 s with 10,000 clusters.
const PAUSE_PER_CLUSTER: Duration = Duration::from_micros(10);

type ResultsByCluster = BTreeMap<Arc<str>, DiscoveryEvent>;

impl Supervisor {
    /// Applies a result of discovery, and those that are waiting behind it.
    pub(super) fn discovered(&mut self, first: DiscoveryEvent) {
        let waiting = std::iter::from_fn(|| self.inbox.discovery.try_recv().ok());
        let events: Vec<_> = std::iter::once(first).chain(waiting).take(BATCH).collect();
        let mut changes = ResultsByCluster::new();
        for event in events {
            // A reload has stopped this source while its result waited. It must not replace the configured endpoints.
            if !self.tasks.discovery.contains(&event.cluster) {
                continue;
            }
            // No list of members is skipped: an endpoint that left and came back starts slowly.
            if changes.contains_key(&event.cluster) {
                self.change_members(&std::mem::take(&mut changes));
            }
            self.record_discovery(&event);
            if event.members.is_some() {
                changes.insert(Arc::clone(&event.cluster), event);
                continue;
            }
            self.release_callers(&event);
            // That a service does not exist is an answer too, and must not keep traffic from the others.
            if event.asked != QueryResult::Failed {
                self.tasks.undiscovered.remove(&event.cluster);
            }
        }
        if !changes.is_empty() {
            self.change_members(&changes);
        }
    }

    /// Makes configured endpoints the last known members of clusters that no longer have discovery. If it is switched on
    /// again, they serve until its first result, and not the endpoints that it found long ago.
    pub(super) fn remember_configured_members(&self, snapshot: &Snapshot) {
        for cluster in &snapshot.clusters {
            let name = &cluster.name;
            if !self.tasks.discovery.contains(name) && self.registry.members(name).is_some() {
                self.registry.remember_members(name, &members_of(cluster));
            }
        }
    }

    fn change_members(&mut self, changes: &ResultsByCluster) {
        let before = self.cell.load();
        let mut next = Snapshot::clone(&before);
        for (name, event) in changes {
            next.set_members(
                name,
                event.members.as_deref().unwrap_or_default(),
                &self.registry,
                self.clock.now(),
            );
        }
        let next = Arc::new(next);
        self.publish(Arc::clone(&next));
        self.reconcile_probes(&next, &|name| changes.contains_key(name));
        for worker in &self.workers {
            worker.send(WorkerOrder::Sweep);
        }
        let pause = PAUSE_PER_CLUSTER * u32::try_from(next.clusters.len()).unwrap_or(u32::MAX);
        self.tasks.members_paused_until = Some(tokio::time::Instant::now() + pause);
        let endpoints = |count| format!("{count} endpoint{}", if count == 1 { "" } else { "s" });
        for (name, event) in changes {
            if let Some((before, after)) = before.cluster_named(name).zip(next.cluster_named(name)) {
                let (from, to) = (
                    endpoints(before.endpoints.len()),
                    endpoints(after.endpoints.len()),
                );
                self.event(EventKind::Discovery, &**name, from, to, self.source_name(event));
                self.count_endpoints(after);
            }
            self.tasks.undiscovered.remove(name);
            self.release_callers(event);
        }
    }

    fn source_name(&self, event: &DiscoveryEvent) -> &'static str {
        match self
            .tasks
            .discovery
            .get(&event.cluster)
            .map(|source| &source.source)
        {
            Some(DiscoverySource::Http(http)) if http.consul().is_some() => "consul",
            _ => event.source.as_str(),
        }
    }

    /// Writes a result to the metrics, the status and the log.
    fn record_discovery(&self, event: &DiscoveryEvent) {
        let recorder = self.registry.recorder();
        let metrics = recorder.cluster(&event.cluster);
        let result = match event.asked {
            QueryResult::Changed => DiscoveryResult::Changed,
            QueryResult::Unchanged | QueryResult::Held => DiscoveryResult::Unchanged,
            QueryResult::Empty => DiscoveryResult::Empty,
            QueryResult::Failed => DiscoveryResult::Failed,
        };
        metrics.discovery_updated(WorkerId::CONTROL, result, seconds_since_epoch());
        metrics.set_discovery_stale(event.stale);
        let is_known = self.report_discovery(event);
        if is_known && event.members.is_none() {
            return;
        }
        if let Some(detail) = event.detail.as_deref().map(one_line) {
            let (cluster, source) = (&*event.cluster, self.source_name(event));
            match event.asked {
                QueryResult::Failed | QueryResult::Empty if event.stale => {
                    tracing::warn!(cluster, source, %detail, "discovery found no endpoints; the previous ones stay in use");
                }
                QueryResult::Failed | QueryResult::Empty => {
                    tracing::warn!(cluster, source, %detail, "discovery found no endpoints");
                }
                QueryResult::Changed | QueryResult::Unchanged => {
                    tracing::warn!(cluster, source, %detail, "discovery left out invalid entries");
                }
                QueryResult::Held => {}
            }
        }
    }
}

/// Members of a cluster whose endpoints are configured by address.
pub(super) fn members_of(cluster: &Cluster) -> Vec<DiscoveredEndpoint> {
    let member = |endpoint: &Endpoint| DiscoveredEndpoint {
        address: endpoint.address.clone(),
        host: None,
        weight: endpoint.weight,
        zone: endpoint.zone.clone(),
        priority: endpoint.priority,
        labels: Arc::clone(&endpoint.labels),
    };
    cluster.endpoints.iter().map(member).collect()
}
