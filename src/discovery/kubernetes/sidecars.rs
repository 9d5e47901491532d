//! Sidecars of the pods in EndpointSlices. Slices do not have the service account, so each pod is read once.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use tokio::time::{Instant, timeout_at};

use super::pods::{Pod, PodSidecar};
use super::requests::{ApiRequests, WatchFailure};
use super::slices::PodReference;
use bellwether_net::tls::Sidecar;

/// Number of pods that are read at the same time.
const AT_ONCE: usize = 8;
/// Time for which a change of members waits for its pods.
const PATIENCE: Duration = Duration::from_secs(2);
/// Pause before pods are asked for again.
const PAUSE: Duration = Duration::from_secs(5);

/// What a pod is found by.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PodKey {
    Reference(PodReference),
    Address(IpAddr),
}

/// What is known about the pods of one watch.
#[derive(Debug, Default)]
pub(super) struct PodSidecars {
    known: BTreeMap<PodKey, PodSidecar>,
    /// Why some pods are unknown, and when they are asked for again.
    pub(super) failure: Option<(String, Instant)>,
}

impl PodSidecars {
    pub(super) fn of(&self, pod: Option<&PodKey>, port: u16) -> Sidecar {
        let known = pod.and_then(|pod| self.known.get(pod));
        known.map_or(Sidecar::Unknown, |known| known.at(port))
    }

    /// Reads the pods that are new among `present`, and forgets those that have left.
    pub(super) async fn update(&mut self, present: BTreeSet<PodKey>, requests: &ApiRequests) {
        self.known.retain(|pod, _| present.contains(pod));
        if self
            .failure
            .as_ref()
            .is_some_and(|(_, next)| Instant::now() < *next)
        {
            return;
        }
        self.failure = None;
        let new: Vec<_> = present
            .into_iter()
            .filter(|pod| !self.known.contains_key(pod))
            .collect();
        let deadline = Instant::now() + PATIENCE;
        let mut answers = futures_util::stream::iter(new)
            .map(|pod| read(pod, requests))
            .buffer_unordered(AT_ONCE);
        let why = loop {
            match timeout_at(deadline, answers.next()).await {
                Ok(None) => return,
                Ok(Some(Ok((pod, sidecar)))) => drop(self.known.insert(pod, sidecar)),
                Ok(Some(Err(failure))) => break failure.into_text(),
                Err(_) => break format!("not all pods could be read within {PATIENCE:?}"),
            }
        };
        self.failure = Some((why, Instant::now() + PAUSE));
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
