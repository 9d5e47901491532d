//! Kubernetes source: the EndpointSlices of services, with one watch for all clusters in a namespace.
//!
//! The slices are listed once. After that each watch continues at the last version that was seen, so that a restart of the API
//! server does not make all proxies list at the same time.
//!
//! Invariants: members change only while the API server responds; every watch has a deadline; every failure is followed by a
//! pause with jitter.

mod directory;
mod entries;
mod entry;
mod hints;
mod pods;
mod requests;
mod service;
mod sidecars;
mod slices;
mod told;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::Prng;
use bellwether_core::backoff::exponential;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};

pub use self::directory::{CalledPort, PortProtocol, ServiceDirectory, follow_services};
pub use self::entries::Entries;
pub use self::entry::{Entry, EntryKind};
pub use self::pods::{Pod, PodSidecar};
use self::requests::{ApiRequests, ObjectList, Resource, WatchEvent, WatchFailure};
pub use self::service::{KubernetesService, ServiceFollower};
use self::sidecars::PodSidecars;
pub use self::slices::{EndpointSlice, ServicePort, members};
use self::slices::{EndpointSlices, SERVICE_LABEL};
pub use self::told::{KnownPod, Told, follow_told, refresh};
use super::event::DiscoveryEvent;
use super::keep::jittered;
use crate::kubernetes::KubernetesApi;

/// Settings of a watch. Clusters with equal ones share it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamespaceWatch {
    /// Server, credentials and namespace.
    pub api: KubernetesApi,
    /// Time after which the server is to end each watch.
    pub timeout: Duration,
    /// True if each pod is read, to learn about its sidecar.
    pub reads_pods: bool,
    /// Cluster that shares its watch with no other, because it comes and goes, which would restart a shared one.
    /// Only the comparison of settings reads it.
    pub only_for: Option<Arc<str>>,
}

/// Follows the services until the receiver of the events is closed.
pub async fn run(
    settings: NamespaceWatch,
    clusters: Vec<ServiceFollower>,
    events: mpsc::Sender<DiscoveryEvent>,
    seed: u64,
) {
    let mut rng = Prng::new(seed);
    let mut follower = SliceFollower {
        sidecars: settings.reads_pods.then(PodSidecars::default),
        has_seen_state: clusters.iter().any(|cluster| cluster.has_members),
        settings,
        clusters,
        events,
        slices: EndpointSlices::default(),
        version: None,
        failures: 0,
    };
    while !follower.events.is_closed() {
        let began = Instant::now();
        let ended = follower.follow().await;
        let has_lasted = began.elapsed() >= STABLE.min(follower.settings.timeout);
        let delay = ended.as_ref().err().and_then(WatchFailure::retry_after);
        match ended {
            Ok(()) if has_lasted => {
                follower.failures = 0;
                continue;
            }
            Ok(()) => {}
            Err(failure) => follower.fail(failure).await,
        }
        sleep(delay.unwrap_or_default() + pause(&mut follower.failures, &mut rng)).await;
    }
}

/// Pause after one more failure.
fn pause(failures: &mut u32, rng: &mut Prng) -> Duration {
    let pause = exponential(FIRST_PAUSE, *failures, LONGEST_PAUSE);
    *failures = failures.saturating_add(1);
    jittered(pause, 50, rng.next_u64())
}

struct SliceFollower {
    settings: NamespaceWatch,
    clusters: Vec<ServiceFollower>,
    events: mpsc::Sender<DiscoveryEvent>,
    slices: EndpointSlices,
    sidecars: Option<PodSidecars>,
    /// True if members are known, so that a list must not be older than they are.
    has_seen_state: bool,
    /// Version of `slices`; `None` if they have to be listed.
    version: Option<String>,
    /// Number of pauses since a watch last worked.
    failures: u32,
}

impl SliceFollower {
    /// Lists the slices if necessary, and follows one watch to its end.
    async fn follow(&mut self) -> Result<(), WatchFailure> {
        let services: BTreeSet<_> = self
            .clusters
            .iter()
            .map(|cluster| &*cluster.service.name)
            .collect();
        let requests = ApiRequests::new(&self.settings.api, self.settings.reads_pods).await?;
        let target = requests.slices(&format!(
            "{SERVICE_LABEL} in ({})",
            Vec::from_iter(services).join(",")
        ));
        let (version, is_resumed) = match self.version.clone() {
            Some(version) => (version, true),
            None => (self.list(&requests, &target).await?, false),
        };
        let timeout = self.settings.timeout;
        let due = Instant::now() + timeout;
        let mut lines = requests.watch(&format!("{target}&"), &version, timeout).await?;
        let deadline = Instant::now() + timeout + GRACE.min(timeout);
        if is_resumed {
            // The service may have returned during the interruption, so `hold` begins again.
            if self.failures > 0 {
                self.clusters
                    .iter_mut()
                    .for_each(|cluster| cluster.held_until = None);
            }
            self.report(&requests, |_| true).await;
        }
        let mut is_silent = true;
        loop {
            let holds = self.clusters.iter().filter_map(|cluster| cluster.held_until);
            let retry = self.next_read_of_pods();
            let wake = holds.chain(retry).fold(deadline, Instant::min);
            match timeout_at(wake, lines.next()).await {
                Ok(Ok(line)) => {
                    self.apply(&line, &requests).await?;
                    (is_silent, self.failures) = (false, 0);
                }
                Ok(Err(why)) if lines.is_too_long() => {
                    return Err(requests.malformed(Resource::EndpointSlices, &why));
                }
                // A server that was restored from a backup waits for a version from the future, and sends no bookmarks.
                Ok(Err(_)) if is_silent && Instant::now() >= due => {
                    self.version = None;
                    return Ok(());
                }
                // Servers and load balancers end watches routinely. The next request shows whether there is a problem.
                Ok(Err(_)) => return Ok(()),
                Err(_) if wake == deadline => {
                    return Err(requests
                        .unavailable("the watch has outlived `watch_timeout`, so its connection is dead"));
                }
                Err(_) => {
                    self.report(&requests, |cluster| {
                        cluster.held_until == Some(wake) || retry == Some(wake)
                    })
                    .await;
                }
            }
        }
    }

    fn next_read_of_pods(&self) -> Option<Instant> {
        self.sidecars.as_ref()?.failure.as_ref().map(|(_, next)| *next)
    }

    /// Replaces all slices, and returns their version.
    async fn list(&mut self, requests: &ApiRequests, target: &str) -> Result<String, WatchFailure> {
        // Version 0 is served from the cache of any API server, so many proxies do not overload etcd. But it may be old.
        let any_version = if self.has_seen_state {
            ""
        } else {
            "&resourceVersion=0"
        };
        let target = format!("{target}{any_version}");
        let list: ObjectList<EndpointSlice> = requests.read(Resource::EndpointSlices, &target).await?;
        self.has_seen_state = true;
        self.slices = EndpointSlices::default();
        for slice in list.items {
            self.slices.put(slice);
        }
        self.slices.check_size().map_err(WatchFailure::Refused)?;
        self.report(requests, |_| true).await;
        Ok(self.version.insert(list.metadata.version).clone())
    }

    async fn apply(&mut self, line: &[u8], requests: &ApiRequests) -> Result<(), WatchFailure> {
        let event = serde_json::from_slice::<WatchEvent<EndpointSlice>>(line)
            .map_err(|error| requests.malformed(Resource::EndpointSlices, &error))?;
        let (version, service, before) = match event {
            WatchEvent::Error(status) => return Err(requests.failure(&status)),
            WatchEvent::Bookmark(mark) => (mark.metadata.version, None, None),
            WatchEvent::Modified(slice) => (
                slice.metadata.version.clone(),
                Some(slice.service().to_owned()),
                self.slices.put(slice),
            ),
            WatchEvent::Deleted(slice) => (
                slice.metadata.version.clone(),
                Some(slice.service().to_owned()),
                self.slices.remove(&slice),
            ),
        };
        self.version = Some(version);
        self.slices.check_size().map_err(WatchFailure::Refused)?;
        // A bookmark confirms all services, and a slice with a new label concerns two.
        let is_concerned = |cluster: &ServiceFollower| {
            let name = &cluster.service.name;
            service.as_ref().is_none_or(|service| service == name)
                || before.as_ref().is_some_and(|before| before.service() == name)
        };
        self.report(requests, is_concerned).await;
        Ok(())
    }

    async fn report(&mut self, requests: &ApiRequests, is_concerned: impl Fn(&ServiceFollower) -> bool) {
        if let Some(sidecars) = &mut self.sidecars {
            Box::pin(sidecars.update(&self.slices, requests)).await;
            sidecars.place = self
                .clusters
                .first()
                .map(|cluster| cluster.place.clone())
                .unwrap_or_default();
        }
        for cluster in &mut self.clusters {
            if is_concerned(cluster) {
                let event = cluster.update(
                    &self.slices,
                    self.sidecars.as_ref(),
                    requests.namespace(),
                    Instant::now(),
                );
                drop(self.events.send(event).await);
            }
        }
    }

    async fn fail(&mut self, failure: WatchFailure) {
        if !failure.is_passing() {
            self.version = None;
        }
        if !matches!(failure, WatchFailure::Expired) {
            let why = failure.into_text();
            for cluster in &self.clusters {
                drop(self.events.send(cluster.failed(&why, Instant::now())).await);
            }
        }
    }
}

/// Time that the server gets to end a watch after its timeout.
const GRACE: Duration = Duration::from_secs(5);
/// Duration of a watch after which the next one follows without a pause.
const STABLE: Duration = Duration::from_secs(5);
/// Pause after the first failure; it doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
/// Longest pause, before jitter.
const LONGEST_PAUSE: Duration = Duration::from_secs(20);
