//! Pods by their addresses, for calls to headless Services and for the names of callers.
//!
//! The API server searches all pods for each question, so an answer is kept, and the longer the longer it has been the same.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::PATIENCE;
use bellwether_net::lru::Lru;
use bellwether_net::tls::Sidecar;
use bellwether_remote::discovery::kubernetes::{KnownPod, Pod, PodSidecar};
use bellwether_remote::kubernetes::KubernetesApi;

/// Number of addresses that are remembered.
const MAX_ADDRESSES: usize = 4096;
/// Shortest time for which an answer is used.
const KEPT_AT_LEAST: Duration = Duration::from_secs(2);
/// Longest time for which a pod is taken to have its address.
const POD_KEPT: Duration = Duration::from_secs(30);
/// Longest time for which an address is taken to be outside the cluster.
const OUTSIDE_KEPT: Duration = Duration::from_secs(300);
/// Longest wait for a new answer if there is an old one.
const PATIENCE_FOR_NEWS: Duration = Duration::from_millis(250);

/// What is at an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PodAnswer {
    /// `NAME.NAMESPACE` of the pod, if there is one.
    pub(super) name: Option<Arc<str>>,
    /// The same of its headless Service.
    pub(super) service: Option<Arc<str>>,
    pub(super) sidecar: PodSidecar,
}

impl From<Option<Pod>> for PodAnswer {
    fn from(pod: Option<Pod>) -> Self {
        let pod = pod.as_ref();
        Self {
            name: pod.map(|pod| pod.full_name().into()),
            service: pod.and_then(Pod::full_service_name).map(Arc::from),
            sidecar: pod.map_or(Sidecar::Outside.into(), Pod::sidecar),
        }
    }
}

impl From<KnownPod> for PodAnswer {
    fn from(pod: KnownPod) -> Self {
        Self {
            name: Some(pod.name.into()),
            service: pod.service.map(Arc::from),
            sidecar: pod.sidecar,
        }
    }
}

pub(super) type Found = Result<Option<Pod>, String>;

/// The question to the API server.
pub(super) async fn search(api: KubernetesApi, address: IpAddr) -> Found {
    Box::pin(Pod::at(&api, address)).await
}

/// Answers of the API server, by address.
#[derive(Debug, Default)]
pub struct PodAddresses {
    known: Lru<IpAddr, watch::Sender<AddressState>, MAX_ADDRESSES>,
    pub(super) targets: super::targets::KnownTargets,
    /// Runtime on which questions are asked.
    pub runtime: OnceLock<Handle>,
}

#[derive(Debug, Default)]
struct AddressState {
    /// The last answer, and since when it has been that.
    answer: Option<(PodAnswer, Instant)>,
    next_question: Option<Instant>,
    is_asking: bool,
}

impl PodAddresses {
    /// The pod at this address; none if the question has never been answered.
    pub(super) async fn find(
        &self,
        address: IpAddr,
        question: impl Future<Output = Found> + Send + 'static,
    ) -> Option<PodAnswer> {
        let entry = self.entry(address);
        self.ask_if_due(&entry, address, question);
        let patience = match entry.borrow().answer {
            Some(_) => PATIENCE_FOR_NEWS,
            None => PATIENCE,
        };
        drop(timeout(patience, entry.subscribe().wait_for(|state| !state.is_asking)).await);
        let state = entry.borrow();
        state.answer.as_ref().map(|(answer, _)| answer.clone())
    }

    pub(super) fn last_name(&self, address: IpAddr) -> Option<Arc<str>> {
        self.entry(address).borrow().answer.as_ref()?.0.name.clone()
    }

    pub(super) fn name_by(
        &self,
        address: IpAddr,
        question: impl Future<Output = Found> + Send + 'static,
    ) -> Option<Arc<str>> {
        let entry = self.entry(address);
        let known = entry.borrow().answer.as_ref().map(|(pod, _)| pod.name.clone());
        if known.is_none() {
            self.ask_if_due(&entry, address, question);
        }
        known.flatten()
    }

    /// Notes that a connection to this address has failed. It may soon belong to another pod, so its answer counts as new.
    pub(super) fn doubt(&self, address: IpAddr) {
        let Some(entry) = self.known.get(&address) else {
            return;
        };
        entry.send_modify(|state| {
            let now = Instant::now();
            if let Some((_, since)) = &mut state.answer {
                *since = now;
                state.next_question = state.next_question.min(Some(now + KEPT_AT_LEAST));
            }
        });
    }

    fn entry(&self, address: IpAddr) -> watch::Sender<AddressState> {
        self.known
            .get_or_insert_with(address, |_| watch::Sender::default())
    }

    fn ask_if_due(
        &self,
        entry: &watch::Sender<AddressState>,
        address: IpAddr,
        question: impl Future<Output = Found> + Send + 'static,
    ) {
        let Some(runtime) = self.runtime.get() else {
            return;
        };
        let is_due = entry.send_if_modified(|state| {
            let is_due = !state.is_asking && state.next_question.is_none_or(|next| next <= Instant::now());
            state.is_asking |= is_due;
            is_due
        });
        if is_due {
            let entry = entry.clone();
            runtime.spawn(async move {
                let found = question.await;
                entry.send_modify(|state| state.record(address, found));
            });
        }
    }
}

impl AddressState {
    fn record(&mut self, address: IpAddr, found: Found) {
        let now = Instant::now();
        let (answer, longest) = match found {
            Ok(pod @ Some(_)) => (PodAnswer::from(pod), POD_KEPT),
            Ok(None) => (PodAnswer::from(None), OUTSIDE_KEPT),
            Err(detail) => {
                tracing::warn!(%address, %detail, "the pod at an address cannot be looked up");
                (self.next_question, self.is_asking) = (Some(now + POD_KEPT / 3), false);
                return;
            }
        };
        let before = self.answer.take().filter(|(before, _)| *before == answer);
        let since = before.map_or(now, |(_, since)| since);
        *self = Self {
            answer: Some((answer, since)),
            next_question: Some(now + ((now - since) / 4).clamp(KEPT_AT_LEAST, longest)),
            is_asking: false,
        };
    }
}
