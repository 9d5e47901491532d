//! Access to endpoints for tasks of the control runtime, which report opinions about them.
//!
//! A task that watches an endpoint outlives many snapshots. It knows the endpoint by cluster and ID, and looks it up in
//! the current snapshot for each report. Reports about removed endpoints are dropped.

use std::sync::Arc;

use bellwether_core::Moment;
use bellwether_core::self_health::Score;

use crate::cell::Cell;
use bellwether_cluster::Cluster;
use bellwether_cluster::outliers::EventContext;
use bellwether_net::clock::Clock;
use bellwether_telemetry::{Events, Vitals, WorkerId};

/// Objects that tasks need for their reports.
#[derive(Debug, Clone)]
pub struct ControlContext {
    pub cell: Arc<Cell>,
    pub clock: Clock,
    pub events: Arc<Events>,
    pub vitals: Arc<Vitals>,
}

impl ControlContext {
    /// Current time.
    pub fn now(&self) -> Moment {
        self.clock.now()
    }

    /// Health of the process itself, which limits how far it may judge endpoints.
    pub fn score(&self) -> Score {
        self.vitals.score()
    }

    /// Calls `speak` with the endpoint of this ID; none if it is no longer a member.
    pub fn about<T>(
        &self,
        cluster: &str,
        id: u64,
        speak: impl FnOnce(&Cluster, usize, EventContext<'_>) -> T,
    ) -> Option<T> {
        let spoken = self.with(cluster, |cluster, event_cx| {
            let index = cluster.endpoints.iter().position(|e| e.state.id == id)?;
            Some(speak(cluster, index, event_cx))
        });
        spoken.flatten()
    }

    /// Calls `speak` with this cluster; none if it no longer exists.
    pub fn with<T>(&self, cluster: &str, speak: impl FnOnce(&Cluster, EventContext<'_>) -> T) -> Option<T> {
        let snapshot = self.cell.load();
        let cluster = snapshot.cluster_named(cluster)?;
        let event_cx = EventContext {
            worker: WorkerId::CONTROL,
            events: &self.events,
            generation: snapshot.generation,
            now: self.now(),
            score: self.score(),
        };
        Some(speak(cluster, event_cx))
    }
}
