//! Sidecars of the pods in EndpointSlices. Slices do not have the service account, so each pod is read once.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use tokio::time::{Instant, sleep, timeout_at};

use super::directory::Service;
use super::hints::Place;
use super::pods::{Pod, PodSidecar};
use super::requests::{ApiRequests, ObjectList, Resource, WatchFailure};
use super::slices::{EndpointSlice, EndpointSlices, PodReference};
use crate::kubernetes::encoded;
use bellwether_net::tls::Sidecar;

/// Number of pods in one response, which bounds the memory that a list takes.
const PAGE: usize = 100;
/// Number of pods that are read at the same time. More are listed.
const AT_ONCE: usize = 8;
/// Time for which a change of members waits for its pods.
const PATIENCE: Duration = Duration::from_secs(2);
/// Pause before pods are asked for again.
const PAUSE: Duration = Duration::from_secs(5);

/// What a pod is found by.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PodKey {
    Reference(PodReference),
    Address(IpAddr),
}

/// What is known about the pods of one watch.
#[derive(Debug, Default)]
pub(super) struct PodSidecars {
    known: BTreeMap<PodKey, PodSidecar>,
    /// True if the others will be known soon, so that they are not called before.
    expects_others: bool,
    pub(super) place: Place,
    /// Why some pods are unknown, and when they are asked for again.
    pub(super) failure: Option<(String, Instant)>,
}

impl PodSidecars {
    /// With all that the controller has said.
    pub(super) fn told(known: BTreeMap<PodKey, PodSidecar>, place: Place) -> Self {
        Self {
            known,
            expects_others: true,
            place,
            failure: None,
        }
    }

    pub(super) fn withholds(&self, pod: Option<&PodKey>, port: u16) -> bool {
        self.expects_others && self.of(pod, port) == Sidecar::Unknown
    }

    pub(super) fn of(&self, pod: Option<&PodKey>, port: u16) -> Sidecar {
        let known = pod.and_then(|pod| self.known.get(pod));
        known.map_or(Sidecar::Unknown, |known| known.at(port))
    }

    /// Reads the pods that are new in the slices, and forgets those that have left.
    pub(super) async fn update(&mut self, slices: &EndpointSlices, requests: &ApiRequests) {
        let mut present = slices.pods();
        self.known.retain(|pod, _| present.contains(pod));
        if self
            .failure
            .as_ref()
            .is_some_and(|(_, next)| Instant::now() < *next)
        {
            return;
        }
        present.retain(|pod| !self.known.contains_key(pod));
        let deadline = Instant::now() + PATIENCE;
        let failure = loop {
            match timeout_at(deadline, self.read_all(&mut present, slices, requests)).await {
                Ok(Err(WatchFailure::Unavailable(_))) if Instant::now() + PATIENCE / 2 < deadline => {
                    sleep(PATIENCE / 4).await;
                }
                Ok(done) => break done.err(),
                Err(_) => {
                    break Some(WatchFailure::Unavailable(format!(
                        "not all pods could be read within {PATIENCE:?}"
                    )));
                }
            }
        };
        let delay = failure.as_ref().and_then(WatchFailure::retry_after);
        self.expects_others = delay.is_some();
        self.failure = failure.map(|failure| {
            (
                failure.into_text(),
                Instant::now() + delay.unwrap_or(PAUSE).max(PATIENCE / 2),
            )
        });
    }

    /// Takes each pod out of `new` when it is known.
    async fn read_all(
        &mut self,
        new: &mut BTreeSet<PodKey>,
        slices: &EndpointSlices,
        requests: &ApiRequests,
    ) -> Result<(), WatchFailure> {
        let services: BTreeSet<&str> = slices.all().map(EndpointSlice::service).collect();
        for service in services {
            // A list has the known pods too.
            if new.len() > AT_ONCE.max(self.known.len() / 4) {
                self.list(new, service, requests).await?;
            }
        }
        let mut answers = futures_util::stream::iter(new.clone())
            .map(|pod| read(pod, requests))
            .buffer_unordered(AT_ONCE);
        while let Some((pod, sidecar)) = answers.next().await.transpose()? {
            new.remove(&pod);
            self.known.insert(pod, sidecar);
        }
        Ok(())
    }

    /// Reads the pods that a Service selects.
    async fn list(
        &mut self,
        new: &mut BTreeSet<PodKey>,
        service: &str,
        requests: &ApiRequests,
    ) -> Result<(), WatchFailure> {
        let namespace = format!("/api/v1/namespaces/{}", encoded(requests.namespace()));
        let target = format!(
            "{namespace}/services?fieldSelector=metadata.name%3D{}",
            encoded(service)
        );
        let found: ObjectList<Service> = requests.read(Resource::Services, &target).await?;
        let Some(selector) = found.items.first().and_then(Service::selector) else {
            return Ok(());
        };
        let mut next = String::new();
        loop {
            let target = format!(
                "{namespace}/pods?limit={PAGE}&labelSelector={}&continue={next}",
                encoded(&selector)
            );
            let page: ObjectList<Pod> = requests.read(Resource::Pods, &target).await?;
            let by_uid: BTreeMap<&str, &Pod> = page.items.iter().map(|pod| (pod.uid(), pod)).collect();
            new.retain(|key| {
                let PodKey::Reference(PodReference { uid: Some(uid), .. }) = key else {
                    return true;
                };
                let listed = by_uid.get(uid.as_str());
                self.known.extend(listed.map(|pod| (key.clone(), pod.sidecar())));
                listed.is_none()
            });
            next = encoded(&page.metadata.next_page);
            if next.is_empty() {
                return Ok(());
            }
        }
    }
}

async fn read(key: PodKey, requests: &ApiRequests) -> Result<(PodKey, PodSidecar), WatchFailure> {
    let sidecar = match &key {
        PodKey::Address(address) => {
            let found = Pod::find(requests, *address).await?;
            found.map_or(Sidecar::Outside.into(), |pod| pod.sidecar())
        }
        PodKey::Reference(pod) => {
            let namespace = pod.namespace.as_deref().unwrap_or(requests.namespace());
            match Pod::read(requests, namespace, pod.name.as_deref().unwrap_or_default()).await {
                Ok(found) if pod.uid.as_ref().is_none_or(|uid| uid == found.uid()) => found.sidecar(),
                // The pod is gone, and will leave the slice.
                Ok(_) | Err(WatchFailure::NotFound(_)) => Sidecar::Unknown.into(),
                Err(failure) => return Err(failure),
            }
        }
    };
    Ok((key, sidecar))
}
