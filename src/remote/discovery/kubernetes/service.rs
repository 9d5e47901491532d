//! Members of one cluster over time: turns the states of its service into events. Pure.
//!
//! A slice without ready endpoints is accepted at once, because the addresses of pods that are gone soon belong to others.
//! A service without any slice may be in the middle of being replaced, so its members stay for `hold`. Both count as an
//! answer for readiness: otherwise two services that call each other could never start.
//! If the owners of a service change its ports, the members stay with the port that they had, and still follow the pods.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::super::event::{DiscoveredEndpoint, DiscoveryEvent, QueryResult, SourceKind};
use super::hints::Place;
use super::sidecars::PodSidecars;
use super::slices::{EndpointSlices, ServicePort, ServiceState};

/// Service whose endpoints are the members of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KubernetesService {
    /// Name of the Service.
    pub name: String,
    /// Port of the members.
    pub port: ServicePort,
    /// The only node whose pods are members, if the Service keeps calls on the node.
    pub node: Option<String>,
    /// Time for which the members stay after the last slice has been deleted.
    pub hold: Duration,
}

/// State of one cluster.
#[derive(Debug)]
pub struct ServiceFollower {
    pub(super) cluster: Arc<str>,
    pub(super) service: KubernetesService,
    /// Members of the last event that had some; `None` before the first.
    reported: Option<Vec<DiscoveredEndpoint>>,
    pub(super) has_members: bool,
    /// Number of the port that the members last had, and its name in the Service.
    last_port: Option<(u16, Option<String>)>,
    /// End of `hold`, while it runs.
    pub(super) held_until: Option<Instant>,
    pub(super) place: Place,
}

impl ServiceFollower {
    /// Creates the state. `inherited` are the members from before a reload or a restart.
    pub fn new(cluster: Arc<str>, service: KubernetesService, inherited: &[DiscoveredEndpoint]) -> Self {
        Self {
            cluster,
            service,
            reported: None,
            has_members: !inherited.is_empty(),
            last_port: port_of(inherited).map(|number| (number, None)),
            held_until: None,
            place: Place::default(),
        }
    }

    /// Marks the endpoints as near that the slices of a mesh mean for callers on this node or in this zone.
    #[must_use]
    pub fn near(self, node: Option<String>, zone: Option<String>) -> Self {
        Self {
            place: Place { node, zone },
            ..self
        }
    }

    /// Event for the present slices.
    pub(super) fn update(
        &mut self,
        slices: &EndpointSlices,
        sidecars: Option<&PodSidecars>,
        namespace: &str,
        now: Instant,
    ) -> DiscoveryEvent {
        let subject = format!("service {namespace}/{}", self.service.name);
        let held_until = self.held_until.take();
        let (state, wrong_port) = self.state(slices, sidecars);
        let unknown_pods = sidecars.and_then(|sidecars| sidecars.failure.as_ref());
        let problem =
            (wrong_port.map(|why| format!("{subject} {why}"))).or(unknown_pods.map(|(why, _)| why.clone()));
        let (members, lack) = match state {
            ServiceState::WrongPort(why) | ServiceState::Unusable(why) => {
                return self.failed(&format!("{subject} {why}"), now);
            }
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
        if let Some(number) = port_of(&members) {
            self.last_port = Some((number, slices.port_name(&self.service.name, number)));
        }
        let is_changed = self.reported.as_ref() != Some(&members);
        DiscoveryEvent {
            cluster: Arc::clone(&self.cluster),
            source: SourceKind::Kubernetes,
            at: now,
            asked: match (&lack, is_changed) {
                (Some(_), _) => QueryResult::Empty,
                (None, _) if problem.is_some() => QueryResult::Failed,
                (None, true) => QueryResult::Changed,
                (None, false) => QueryResult::Unchanged,
            },
            stale: lack.is_none() && problem.is_some(),
            detail: lack.or(problem).map(Arc::from),
            members: is_changed.then(|| self.reported.insert(members).clone()),
        }
    }

    /// State with the configured port, or else with the last one, and then what is wrong with the configured one.
    fn state(
        &self,
        slices: &EndpointSlices,
        sidecars: Option<&PodSidecars>,
    ) -> (ServiceState, Option<String>) {
        let with = |port: &ServicePort| slices.state(&self.service, port, sidecars);
        match (with(&self.service.port), &self.last_port) {
            (ServiceState::WrongPort(why), Some((number, name))) => {
                let by_name = name.clone().map(|name| with(&ServicePort::Named(name)));
                let by_name = by_name.filter(|state| !matches!(state, ServiceState::WrongPort(_)));
                (
                    by_name.unwrap_or_else(|| with(&ServicePort::Kept(*number))),
                    Some(why),
                )
            }
            (state, _) => (state, None),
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

fn port_of(members: &[DiscoveredEndpoint]) -> Option<u16> {
    Some(members.first()?.address.ip()?.port())
}
