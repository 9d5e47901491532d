//! Kubernetes as a registry: a Lease, which its holder renews for as long as it leads.
//!
//! The lease is listed, then watched from there. Its end is determined in the same way as by Kubernetes' own candidates: it is
//! valid for its duration after *this process* has seen it change. The times in it are from another clock and are used only for
//! the first lease that is found, which is invalid if it has not been renewed for its duration.
//!
//! A watch without events may be dead, so the list is requested again well before the last report expires. Where watches are
//! refused or cut, only the list is used, at each interval.
//!
//! According to its documentation, a Kubernetes lease does not fence anything: the epoch only orders the holders. A holder that
//! renews its lease keeps its epoch, whatever the lease counts; see [`tenure`](bellwether_consistency::group::state::tenure) for leases
//! that are created again.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bellwether_consistency::group::state::tenure::RegistryCount;
use bellwether_consistency::group::{Epoch, EpochKind};
use bellwether_core::Moment;
use http::header::CONTENT_TYPE;
use http::{Method, Request, StatusCode};
use http_body_util::Full;
use serde_json::Value;

use super::report::{NamedLeader, RegistryMessage, RegistryReports};
use super::watches::Watches;
use bellwether_cluster::group::registry::names::By;
use bellwether_cluster::group::registry::{KubernetesSettings, RegistryTiming};
use bellwether_remote::client::MOST;
use bellwether_remote::kubernetes::{KubernetesClient, encoded};
use bellwether_remote::{PAUSE, ResponseBody};

/// State of a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KubernetesLease {
    /// Unique id, which distinguishes leases with the same name.
    uid: String,
    pub(super) holder: Arc<str>,
    pub(super) duration: Duration,
    /// Time of the last renewal as written, because it is only compared.
    pub(super) renewed: String,
    pub(super) epoch: Epoch,
}

/// State of a lease, with the time since which it is known.
#[derive(Debug, Clone, PartialEq, Eq)]
struct LeaseSeen {
    lease: KubernetesLease,
    /// Epoch of the lease when its holder acquired it.
    epoch: Epoch,
    at: Moment,
    /// Time for which the lease is valid from `at` on.
    ttl: Duration,
}

/// Follows the lease for ever.
pub(super) async fn follow(settings: &KubernetesSettings, pace: RegistryTiming, report: &RegistryReports) {
    let mut follower = LeaseFollower::new(settings, pace, report);
    loop {
        let Err(why) = follower.run().await;
        report.silent(why).await;
        tokio::time::sleep(PAUSE).await;
    }
}

struct LeaseFollower<'a> {
    settings: &'a KubernetesSettings,
    pace: RegistryTiming,
    report: &'a RegistryReports,
    watches: Watches,
    has_asked: bool,
    /// Kept over connections, so that a lease that expires during an outage has ended.
    seen: Option<LeaseSeen>,
}

/// Parameters of requests to the API server.
pub(super) struct ApiAccess {
    client: KubernetesClient,
    /// Path and query of a list that contains at most this lease.
    list: String,
}

impl<'a> LeaseFollower<'a> {
    fn new(settings: &'a KubernetesSettings, pace: RegistryTiming, report: &'a RegistryReports) -> Self {
        Self {
            settings,
            pace,
            report,
            watches: Watches::default(),
            has_asked: false,
            seen: None,
        }
    }

    async fn run(&mut self) -> Result<Infallible, String> {
        loop {
            // Read again for each list, because tokens are replaced every hour.
            let access = self.in_time(access(self.settings)).await?;
            let sent_at = self.report.clock.now();
            let list = self.in_time(access.read()).await?;
            let version = list["metadata"]["resourceVersion"].as_str().unwrap_or_default();
            self.see(lease(&list["items"][0]), sent_at, SystemTime::now());
            self.send_report().await;
            let pause = self.watches.pause(self.report.clock.now());
            if pause.is_zero() {
                self.watch(&access, version).await;
            } else {
                tokio::time::sleep(pause.min(self.pace.interval)).await;
            }
        }
    }

    /// Follows the changes until there have been none for a while, or until the watch ends.
    async fn watch(&mut self, access: &ApiAccess, version: &str) {
        let opening = async {
            let request = access.get(&format!("&watch=1&resourceVersion={version}"))?;
            Ok(access.client.server.open().await?.watch(request).await?)
        };
        let opened = self.in_time(opening).await;
        let since = self.report.clock.now();
        let (lived, why) = match opened {
            Err(why) => (Duration::ZERO, why),
            Ok(mut changes) => match self.hear(&mut changes).await {
                None => {
                    self.watches = Watches::default();
                    return;
                }
                Some(why) => (self.report.clock.now().since(since), why),
            },
        };
        let now = self.report.clock.now();
        self.watches.ended(lived, now, &access.client.server, &why);
    }

    /// Processes changes; returns the reason why the watch has ended, or `None` if there were no changes for a while.
    async fn hear(&mut self, changes: &mut ResponseBody) -> Option<String> {
        while let Ok(line) = tokio::time::timeout(self.pace.max_age / 2, changes.next()).await {
            let change: Value = match line {
                Ok(line) => serde_json::from_slice(&line).unwrap_or_default(),
                Err(why) => return Some(why.into()),
            };
            let lease = match change["type"].as_str() {
                Some("ADDED" | "MODIFIED") => lease(&change["object"]),
                Some("DELETED") => None,
                // The start of the watch has been forgotten, or the event is unknown: the list has the state.
                _ => {
                    let why = change["object"]["message"].as_str();
                    return Some(why.unwrap_or("this is no change of a lease").to_owned());
                }
            };
            self.see(lease, self.report.clock.now(), SystemTime::now());
            self.send_report().await;
        }
        None
    }

    /// Stores the state of the lease; an unchanged one keeps its age. `wall` is the wall clock, for comparison with the times in
    /// the lease.
    fn see(&mut self, lease: Option<KubernetesLease>, at: Moment, wall: SystemTime) {
        let is_first = !std::mem::replace(&mut self.has_asked, true);
        let before = self.seen.take();
        self.seen = lease.map(|lease| match before {
            Some(before) if before.lease == lease => before,
            before => {
                let same = before.filter(|before| lease.is_renewal_of(&before.lease));
                let age = if is_first { lease.age(wall) } else { Duration::ZERO };
                LeaseSeen {
                    epoch: same.map_or(lease.epoch, |before| before.epoch),
                    at,
                    ttl: lease.duration.saturating_sub(age),
                    lease,
                }
            }
        });
    }

    async fn send_report(&self) {
        let now = self.report.clock.now();
        let holds = |seen: &&LeaseSeen| now < seen.at.plus(seen.ttl);
        let Some(seen) = self.seen.as_ref().filter(holds) else {
            self.report.say(RegistryMessage::Nobody(now)).await;
            return;
        };
        let (lease, at) = (&seen.lease, seen.at);
        // Most candidates are named after their pod, with a suffix that changes with every start.
        let names = match lease.holder.split_once('_') {
            Some((pod, _)) => vec![Arc::clone(&lease.holder), pod.into()],
            None => vec![Arc::clone(&lease.holder)],
        };
        let named = NamedLeader {
            names,
            by: By::Any,
            epoch: Some(self.report.number(seen.epoch, RegistryCount::Transitions, at)),
            sent_at: at,
            ttl: seen.ttl,
        };
        self.report.say(RegistryMessage::Leads(named)).await;
    }

    async fn in_time<T>(&self, doing: impl Future<Output = Result<T, String>>) -> Result<T, String> {
        let done = tokio::time::timeout(self.pace.timeout, doing).await;
        done.unwrap_or_else(|_elapsed| Err(format!("no answer within {:?}", self.pace.timeout)))
    }
}

impl KubernetesLease {
    /// True if the same holder has renewed the lease. Clients differ in the fields that they keep: some count each renewal as a
    /// transition, others acquire the lease anew each time.
    fn is_renewal_of(&self, before: &Self) -> bool {
        (&self.uid, &self.holder) == (&before.uid, &before.holder)
            && (self.epoch.term == before.epoch.term || self.epoch.tie == before.epoch.tie)
    }

    /// Time since the last renewal, if the holder's clock agrees with the local one.
    fn age(&self, wall: SystemTime) -> Duration {
        let renewed = humantime::parse_rfc3339(&self.renewed).ok();
        renewed
            .and_then(|renewed| wall.duration_since(renewed).ok())
            .unwrap_or_default()
    }
}

impl ApiAccess {
    /// Reads the list.
    pub(super) async fn read(&self) -> Result<Value, String> {
        let answer = self.client.server.fetch(self.get("")?, MOST).await?;
        let list: Value = serde_json::from_slice(answer.body()).unwrap_or_default();
        if answer.status() == StatusCode::OK && list["metadata"]["resourceVersion"].is_string() {
            return Ok(list);
        }
        Err(format!(
            "{} {}",
            self.client.server,
            Self::complaint(answer.status(), &list)
        ))
    }

    /// Creates the lease (`POST`) or replaces it (`PUT`).
    pub(super) async fn write(
        &self,
        method: Method,
        name: &str,
        object: &Value,
    ) -> Result<(StatusCode, Value), String> {
        let leases = self.list.split('?').next().unwrap_or_default();
        let path = match method == Method::PUT {
            true => format!("{leases}/{}", encoded(name)),
            false => leases.to_owned(),
        };
        let request = self
            .client
            .request(&path)
            .method(method)
            .header(CONTENT_TYPE, "application/json");
        let request = request.body(Full::from(object.to_string()));
        let request = request.map_err(|error| error.to_string())?;
        let answer = self.client.server.fetch(request, MOST).await?;
        let said = serde_json::from_slice(answer.body()).unwrap_or_default();
        Ok((answer.status(), said))
    }

    /// Text for an answer that is none of those expected.
    pub(super) fn complaint(status: StatusCode, said: &Value) -> String {
        let why = said["message"].as_str().unwrap_or("this is no list of leases");
        format!("answered {status}: {why}")
    }

    fn get(&self, more: &str) -> Result<Request<Full<bytes::Bytes>>, String> {
        let request = self.client.request(&format!("{}{more}", self.list));
        request.body(Full::default()).map_err(|error| error.to_string())
    }
}

/// Reads the credentials for requests about the lease.
pub(super) async fn access(settings: &KubernetesSettings) -> Result<ApiAccess, String> {
    let client = settings.api.client().await?;
    let leases = client.collection("coordination.k8s.io", "leases");
    let list = format!(
        "{leases}?fieldSelector=metadata.name%3D{}",
        encoded(&settings.name)
    );
    Ok(ApiAccess { client, list })
}

/// Parses a lease; `None` if it has no holder.
pub(super) fn lease(written: &Value) -> Option<KubernetesLease> {
    let spec = &written["spec"];
    let holder = spec["holderIdentity"]
        .as_str()
        .filter(|holder| !holder.is_empty())?;
    let time = |name: &str| spec[name].as_str().unwrap_or_default();
    let acquired = humantime::parse_rfc3339(time("acquireTime")).ok();
    let acquired = acquired.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    let acquired = acquired.map_or(0, |since| u64::try_from(since.as_micros()).unwrap_or(u64::MAX));
    Some(KubernetesLease {
        uid: written["metadata"]["uid"].as_str().unwrap_or_default().to_owned(),
        holder: holder.into(),
        duration: Duration::from_secs(spec["leaseDurationSeconds"].as_u64().unwrap_or(USUAL)),
        renewed: time("renewTime").to_owned(),
        epoch: Epoch::with_tie(
            EpochKind::K8sLease,
            spec["leaseTransitions"].as_u64().unwrap_or(0),
            acquired,
        ),
    })
}

/// Duration in seconds of a lease without one: the default of Kubernetes' candidates.
const USUAL: u64 = 15;

#[cfg(test)]
mod tests {
    use bellwether_consistency::group::ObservationSource;
    use serde_json::json;
    use tokio::sync::mpsc;

    use super::*;
    use bellwether_cluster::group::Group;
    use bellwether_net::clock::Clock;
    use bellwether_remote::kubernetes::KubernetesApi;

    const PACE: RegistryTiming = RegistryTiming {
        interval: Duration::from_secs(1),
        timeout: Duration::from_secs(1),
        max_age: Duration::from_secs(5),
    };

    /// Reports for a series of leases, each given with the time at which it is found, on the wall clock too. None where
    /// there is no leader.
    async fn said(found: &[(u64, Value)]) -> Vec<Option<(String, Epoch)>> {
        let clock = Clock::start();
        let began = clock.now();
        let (words, mut heard) = mpsc::channel(1);
        let report = RegistryReports {
            source: ObservationSource::KubernetesLease,
            words,
            group: Arc::new(Group::new(began)),
            clock,
        };
        let settings = KubernetesSettings {
            name: "db".into(),
            api: KubernetesApi::default(),
        };
        let mut follower = LeaseFollower::new(&settings, PACE, &report);
        let mut said = Vec::new();
        for (second, written) in found {
            let at = began.plus(Duration::from_secs(*second));
            tokio::time::sleep(at.since(clock.now())).await;
            follower.see(lease(written), at, UNIX_EPOCH + Duration::from_secs(*second));
            follower.send_report().await;
            said.push(match heard.recv().await {
                Some((_, RegistryMessage::Leads(named))) => {
                    Some((named.names[0].to_string(), named.epoch.unwrap()))
                }
                _ => None,
            });
        }
        said
    }

    /// A lease of ten seconds that was acquired and renewed at these seconds.
    fn held(holder: &str, transitions: u64, acquired: u64, renewed: u64) -> Value {
        let time = |second: u64| {
            humantime::format_rfc3339_micros(UNIX_EPOCH + Duration::from_secs(second)).to_string()
        };
        json!({ "metadata": { "uid": "1" }, "spec": {
            "holderIdentity": holder, "leaseDurationSeconds": 10, "leaseTransitions": transitions,
            "acquireTime": time(acquired), "renewTime": time(renewed),
        } })
    }

    fn epoch(transitions: u64, acquired: u64) -> Epoch {
        Epoch::with_tie(EpochKind::K8sLease, transitions, acquired * 1_000_000)
    }

    /// Of leases that are found two seconds apart.
    async fn epochs(leases: [Value; 3]) -> Vec<Epoch> {
        let found: Vec<_> = [1, 3, 5].into_iter().zip(leases).collect();
        let said = said(&found).await;
        said.into_iter().map(|said| said.unwrap().1).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_holder_that_renews_stays_in_its_epoch_whatever_it_counts() {
        let as_usual = [held("a", 3, 1, 1), held("a", 3, 1, 3), held("a", 3, 1, 5)];
        assert_eq!(epochs(as_usual).await, [epoch(3, 1); 3]);
        let counts = [held("a", 3, 1, 1), held("a", 4, 1, 3), held("a", 5, 1, 5)];
        assert_eq!(epochs(counts).await, [epoch(3, 1); 3]);
        let acquires_again = [held("a", 3, 1, 1), held("a", 3, 3, 3), held("a", 3, 5, 5)];
        assert_eq!(epochs(acquires_again).await, [epoch(3, 1); 3]);
        let another = [held("a", 3, 1, 1), held("b", 4, 3, 3), held("a", 5, 5, 5)];
        assert_eq!(epochs(another).await, [epoch(3, 1), epoch(4, 3), epoch(5, 5)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_that_nobody_renews_any_more_when_we_start_is_believed_when_somebody_does() {
        let holder = |said: &Option<(String, Epoch)>| said.as_ref().map(|(holder, _)| holder.clone());
        let dead = held("a", 3, 1, 1);
        let found = [
            (100, dead.clone()),
            (102, dead.clone()),
            (104, held("a", 3, 1, 104)),
        ];
        let heard: Vec<_> = said(&found).await.iter().map(holder).collect();
        assert_eq!(heard, [None, None, Some("a".to_owned())]);
        // One that lives is believed at once, and as long as it was renewed.
        let found = [
            (100, held("a", 3, 1, 97)),
            (106, held("a", 3, 1, 97)),
            (108, held("a", 3, 1, 97)),
        ];
        let heard: Vec<_> = said(&found).await.iter().map(holder).collect();
        assert_eq!(heard, [Some("a".to_owned()), Some("a".to_owned()), None]);
        // A lease that changes during the watch was written just now, whatever time it contains.
        let found = [(100, Value::Null), (102, dead)];
        let heard: Vec<_> = said(&found).await.iter().map(holder).collect();
        assert_eq!(heard, [None, Some("a".to_owned())]);
    }

    #[test]
    fn a_lease_orders_holders_by_transitions_and_then_by_when_it_was_acquired() {
        let of = |transitions: u64, acquired: &str| {
            let spec =
                json!({ "holderIdentity": "a", "leaseTransitions": transitions, "acquireTime": acquired });
            lease(&json!({ "spec": spec })).unwrap().epoch
        };
        let first = of(3, "2026-01-01T10:00:00.000000Z");
        assert!(first < of(3, "2026-01-01T10:00:00.000001Z"));
        assert!(of(3, "2030-01-01T10:00:00.000000Z") < of(4, "2026-01-01T10:00:00.000000Z"));
        assert_eq!((first.term, first.tie), (3, 1_767_261_600_000_000));
    }

    #[test]
    fn a_lease_without_a_holder_is_nobodys() {
        assert_eq!(lease(&Value::Null), None);
        assert_eq!(lease(&json!({ "spec": { "holderIdentity": "" } })), None);
    }
}
