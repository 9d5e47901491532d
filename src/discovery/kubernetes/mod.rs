//! Kubernetes source: the EndpointSlices of services, with one watch for all clusters in a namespace.
//!
//! The slices are listed once. After that each watch continues at the last version that was seen, so that a restart of the API
//! server does not make all proxies list at the same time.
//!
//! Invariants: members change only while the API server responds; every watch has a deadline; every failure is followed by a
//! pause with jitter.

mod requests;
mod service;
mod slices;

use std::time::Duration;

use bellwether_core::Prng;
use bellwether_core::backoff::exponential;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};

use self::requests::{SliceEvent, SliceRequests, WatchFailure};
pub use self::service::{KubernetesService, ServiceFollower};
use self::slices::EndpointSlices;
pub use self::slices::ServicePort;
use super::event::DiscoveryEvent;
use super::keep::jittered;
use bellwether_remote::kubernetes::KubernetesApi;

/// Settings of a watch. Clusters with equal ones share it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamespaceWatch {
    /// Server, credentials and namespace.
    pub api: KubernetesApi,
    /// Time after which the server is to end each watch.
    pub timeout: Duration,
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
        match ended {
            Ok(()) if has_lasted => {
                follower.failures = 0;
                continue;
            }
            Ok(()) => {}
            Err(failure) => follower.fail(failure).await,
        }
        let pause = exponential(FIRST_PAUSE, follower.failures, LONGEST_PAUSE);
        follower.failures = follower.failures.saturating_add(1);
        sleep(jittered(pause, 50, rng.next_u64())).await;
    }
}

struct SliceFollower {
    settings: NamespaceWatch,
    clusters: Vec<ServiceFollower>,
    events: mpsc::Sender<DiscoveryEvent>,
    slices: EndpointSlices,
    /// Version of `slices`; `None` if they have to be listed.
    version: Option<String>,
    /// Number of pauses since a watch last worked.
    failures: u32,
}

impl SliceFollower {
    /// Lists the slices if necessary, and follows one watch to its end.
    async fn follow(&mut self) -> Result<(), WatchFailure> {
        let services = self
            .clusters
            .iter()
            .map(|cluster| &*cluster.service.name)
            .collect();
        let requests = SliceRequests::new(&self.settings.api, services).await?;
        let (version, is_resumed) = match self.version.clone() {
            Some(version) => (version, true),
            None => (self.list(&requests).await?, false),
        };
        let timeout = self.settings.timeout;
        let due = Instant::now() + timeout;
        let mut lines = requests.watch(&version, timeout).await?;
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
            let wake = holds.fold(deadline, Instant::min);
            match timeout_at(wake, lines.next()).await {
                Ok(Ok(line)) => {
                    self.apply(&line, &requests).await?;
                    (is_silent, self.failures) = (false, 0);
                }
                Ok(Err(why)) if lines.is_too_long() => return Err(requests.malformed(&why)),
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
                    self.report(&requests, |cluster| cluster.held_until == Some(wake))
                        .await;
                }
            }
        }
    }

    /// Replaces all slices, and returns their version.
    async fn list(&mut self, requests: &SliceRequests) -> Result<String, WatchFailure> {
        let list = requests.list().await?;
        self.slices = EndpointSlices::default();
        for slice in list.items {
            self.slices.put(slice);
        }
        self.slices.check_size().map_err(WatchFailure::Refused)?;
        self.report(requests, |_| true).await;
        Ok(self.version.insert(list.metadata.version).clone())
    }

    async fn apply(&mut self, line: &[u8], requests: &SliceRequests) -> Result<(), WatchFailure> {
        let event = serde_json::from_slice(line).map_err(|error| requests.malformed(&error))?;
        let (version, service, before) = match event {
            SliceEvent::Error(status) => return Err(requests.failure(&status)),
            SliceEvent::Bookmark(mark) => (mark.metadata.version, None, None),
            SliceEvent::Modified(slice) => (
                slice.metadata.version.clone(),
                Some(slice.service().to_owned()),
                self.slices.put(slice),
            ),
            SliceEvent::Deleted(slice) => (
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

    async fn report(&mut self, requests: &SliceRequests, is_concerned: impl Fn(&ServiceFollower) -> bool) {
        for cluster in &mut self.clusters {
            if is_concerned(cluster) {
                let event = cluster.update(&self.slices, requests.namespace(), Instant::now());
                drop(self.events.send(event).await);
            }
        }
    }

    async fn fail(&mut self, failure: WatchFailure) {
        if !matches!(failure, WatchFailure::Unavailable(_)) {
            self.version = None;
        }
        if let WatchFailure::Unavailable(why) | WatchFailure::Refused(why) = failure {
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
