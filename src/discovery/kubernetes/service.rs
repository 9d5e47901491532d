//! Members of one cluster over time: turns the states of its service into events. Pure.
//!
//! A slice without ready endpoints is accepted at once, because the addresses of pods that are gone soon belong to others.
//! A service without any slice may be in the middle of being replaced, so its members stay for `hold`. Both count as an
//! answer for readiness: otherwise two services that call each other could never start.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::super::event::{DiscoveredEndpoint, DiscoveryEvent, QueryResult, SourceKind};
use super::slices::{EndpointSlices, ServicePort, ServiceState};

/// Service whose endpoints are the members of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KubernetesService {
    /// Name of the Service.
    pub name: String,
    /// Port of the members.
    pub port: ServicePort,
    /// Time for which the members stay after the last slice has been deleted.
    pub hold: Duration,
}

/// State of one cluster.
#[derive(Debug)]
pub struct ServiceFollower {
    cluster: Arc<str>,
    pub(super) service: KubernetesService,
    /// Members of the last event that had some; `None` before the first.
    reported: Option<Vec<DiscoveredEndpoint>>,
    has_members: bool,
    /// End of `hold`, while it runs.
    pub(super) held_until: Option<Instant>,
}

impl ServiceFollower {
    /// Creates the state. `inherited` are the members from before a reload or a restart.
    pub fn new(cluster: Arc<str>, service: KubernetesService, inherited: &[DiscoveredEndpoint]) -> Self {
        Self {
            cluster,
            service,
            reported: None,
            has_members: !inherited.is_empty(),
            held_until: None,
        }
    }

    /// Event for the present slices.
    pub(super) fn update(
        &mut self,
        slices: &EndpointSlices,
        namespace: &str,
        now: Instant,
    ) -> DiscoveryEvent {
        let subject = format!("service {namespace}/{}", self.service.name);
        let held_until = self.held_until.take();
        let (members, lack) = match slices.state(&self.service.name, &self.service.port) {
            ServiceState::Unusable(why) => return self.failed(&format!("{subject} {why}"), now),
            ServiceState::Members(members) => (members, None),
            ServiceState::Missing => {
                let lack = format!("{subject} has no EndpointSlice; check that it exists and has a selector");
                let until = held_until.unwrap_or(now + self.service.hold);
                if self.has_members && now < until {
                    self.held_until = Some(until);
                    return DiscoveryEvent {
                        asked: QueryResult::Empty,
                        ..self.failed(&lack, now)
                    };
                }
                (Vec::new(), Some(lack))
            }
        };
        self.has_members = !members.is_empty();
        let is_changed = self.reported.as_ref() != Some(&members);
        DiscoveryEvent {
            cluster: Arc::clone(&self.cluster),
            source: SourceKind::Kubernetes,
            at: now,
            asked: match (&lack, is_changed) {
                (Some(_), _) => QueryResult::Empty,
                (None, true) => QueryResult::Changed,
                (None, false) => QueryResult::Unchanged,
            },
            detail: lack.map(Arc::from),
            stale: false,
            members: is_changed.then(|| self.reported.insert(members).clone()),
        }
    }

    /// Event for a failure, which never changes the members.
    pub(super) fn failed(&self, why: &str, now: Instant) -> DiscoveryEvent {
        DiscoveryEvent {
            cluster: Arc::clone(&self.cluster),
            source: SourceKind::Kubernetes,
            at: now,
            asked: QueryResult::Failed,
            detail: Some(why.into()),
            stale: self.has_members,
            members: None,
        }
    }
}
