//! Sidecars of the pods in EndpointSlices. Slices do not have the service account, so each pod is read once.

use std::collections::{BTreeMap, BTreeSet};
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

/// What is known about the pods of one watch.
#[derive(Debug, Default)]
pub(super) struct PodSidecars {
    known: BTreeMap<PodReference, PodSidecar>,
    /// Why some pods are unknown, and when they are asked for again.
    pub(super) failure: Option<(String, Instant)>,
}

impl PodSidecars {
    pub(super) fn of(&self, reference: Option<&PodReference>, port: u16) -> Sidecar {
        match reference.filter(|reference| reference.is_pod()) {
            Some(pod) => self
                .known
                .get(pod)
                .map_or(Sidecar::Unknown, |known| known.at(port)),
            None => Sidecar::Outside,
        }
    }

    /// Reads the pods that are new among `present`, and forgets those that have left.
    pub(super) async fn update(&mut self, present: BTreeSet<PodReference>, requests: &ApiRequests) {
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

async fn read(pod: PodReference, requests: &ApiRequests) -> Result<(PodReference, PodSidecar), WatchFailure> {
    let namespace = pod.namespace.as_deref().unwrap_or(requests.namespace());
    let sidecar = match Pod::read(requests, namespace, pod.name.as_deref().unwrap_or_default()).await {
        Ok(found) if pod.uid.as_ref().is_none_or(|uid| uid == found.uid()) => found.sidecar(),
        // The pod is gone, and will leave the slice.
        Ok(_) | Err(WatchFailure::NotFound(_)) => Sidecar::Unknown.into(),
        Err(failure) => return Err(failure),
    };
    Ok((pod, sidecar))
}
