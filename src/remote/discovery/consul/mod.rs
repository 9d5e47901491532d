//! Consul source: the instances of a service, followed with blocking queries.
//!
//! What Consul says about instances counts at once, also if it leaves none. Only a service that is missing altogether
//! is held, because a catalogue that has lost its data is empty until the agents register again.
//!
//! Invariant: a failure never changes the members, and a list that ACLs have emptied is a failure.

mod api;
mod catalogue;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::Prng;
use bellwether_core::backoff::exponential;
use futures_util::{StreamExt as _, stream};
use http::HeaderMap;
use tokio::time::Instant;

use self::api::Api;
pub use self::catalogue::ConsulSettings;
use self::catalogue::Instance;
use crate::Server;
use crate::discovery::dns::{AUTO_INTERVAL, DnsQuestion, KnownHosts, Resolver};
use crate::discovery::event::{
    DiscoveredEndpoint, DiscoveryEvent, MAX_MEMBERS, QueryResult, SourceKind, Task, normalize,
};
use crate::discovery::fixed::{ConfiguredEndpoint, EndpointLocation};
use crate::discovery::keep::{SourceAnswer, jittered};
use crate::discovery::pacing::ServerPace;

/// Shortest time between the beginnings of two queries, for a service that changes all the time.
const SPACING: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// Time for a response beyond its wait. Consul looks for a leader for 7 s before it says that there is none.
const PATIENCE: Duration = Duration::from_secs(10);
const NAMES_AT_ONCE: usize = 16;

/// Runs until the receiver of the events is closed.
pub(super) async fn run(
    server: &Server,
    headers: &HeaderMap,
    settings: &ConsulSettings,
    resolver: &Resolver,
    task: Task,
) {
    let api = Api {
        server,
        headers,
        settings,
    };
    let pace = ServerPace::of(&server.url.authority.as_str().into());
    let mut rng = Prng::new(task.seed);
    let mut follower = Follower {
        settings,
        resolver,
        members: None,
        missing_since: None,
        wait: settings.watch_timeout,
    };
    let mut index = 0;
    let mut failures = 0;
    let mut told = None;
    loop {
        let mut next = Instant::now() + SPACING;
        let wait = follower.wait;
        // Consul adds up to a sixteenth, and does not wait without an index.
        let limit = if index == 0 {
            PATIENCE
        } else {
            wait + wait / 16 + PATIENCE
        };
        let answer = pace
            .run(|| tokio::time::timeout(limit, api.instances(index, wait)))
            .await;
        let before = follower.members.clone();
        let (asked, detail) =
            match answer.unwrap_or_else(|_| Err(format!("Consul at {server} does not answer"))) {
                Ok((instances, latest)) => {
                    // Also a lower one, as after a restore: a query with the old index would miss changes.
                    index = latest;
                    failures = 0;
                    follower.take(instances).await
                }
                Err(why) => {
                    index = 0;
                    next = Instant::now()
                        + jittered(exponential(SPACING, failures, LONGEST_PAUSE), 20, rng.next_u64());
                    failures = failures.saturating_add(1);
                    (QueryResult::Failed, Some(why))
                }
            };
        let is_changed = follower.members != before;
        // Instances that are left out are logged once.
        let is_repeated = asked.is_success() && detail == told;
        let event = DiscoveryEvent {
            cluster: Arc::clone(&task.cluster),
            source: SourceKind::Http,
            at: Instant::now(),
            asked: if asked.is_success() && is_changed {
                QueryResult::Changed
            } else {
                asked
            },
            detail: detail.as_deref().filter(|_| !is_repeated).map(Arc::from),
            stale: !asked.is_success()
                && follower
                    .members
                    .as_ref()
                    .is_some_and(|members| !members.is_empty()),
            members: follower.members.clone().filter(|_| is_changed),
        };
        told = detail;
        if task.events.send(event).await.is_err() {
            return;
        }
        tokio::time::sleep_until(next).await;
    }
}

/// The members that follow from the answers so far.
struct Follower<'a> {
    settings: &'a ConsulSettings,
    resolver: &'a Resolver,
    /// None while the cluster keeps those from before this task.
    members: Option<Vec<DiscoveredEndpoint>>,
    missing_since: Option<Instant>,
    /// Time after which the members may change although the catalogue does not.
    wait: Duration,
}

impl Follower<'_> {
    /// Applies an answer. Returns its result, and what is amiss.
    async fn take(&mut self, instances: Vec<Instance>) -> (QueryResult, Option<String>) {
        self.wait = self.settings.watch_timeout;
        if instances.is_empty() {
            let since = self.missing_since.get_or_insert_with(Instant::now);
            match self.settings.hold.saturating_sub(since.elapsed()) {
                Duration::ZERO => self.members = Some(Vec::new()),
                left => self.wait = self.wait.min(left.max(SPACING)),
            }
            return (
                QueryResult::Empty,
                Some(format!("Consul has no service `{}`", self.settings.service)),
            );
        }
        self.missing_since = None;
        let (mut members, detail) = match self.settings.select(instances) {
            Ok(selected) => self.locate(&selected).await,
            Err(why) => (Vec::new(), Some(why)),
        };
        normalize(&mut members);
        let result = match members.len() {
            0 => QueryResult::Empty,
            1..=MAX_MEMBERS => QueryResult::Unchanged,
            count => {
                return (
                    QueryResult::Failed,
                    Some(format!("{count} instances, at most {MAX_MEMBERS} are accepted")),
                );
            }
        };
        self.members = Some(members);
        (result, detail)
    }

    /// Addresses of the instances, and the reason why one of them has none.
    async fn locate(&mut self, instances: &[Instance]) -> (Vec<DiscoveredEndpoint>, Option<String>) {
        let mut members = Vec::new();
        let mut names = BTreeMap::new();
        let mut left_out = None;
        for instance in instances {
            match instance.endpoint() {
                Ok(entry) => match &entry.place {
                    EndpointLocation::Address(address) => members.push(entry.member(address.clone(), None)),
                    EndpointLocation::Name { host, port } => {
                        drop(names.insert((Arc::clone(host), *port), entry));
                    }
                },
                Err(why) => left_out = Some(why),
            }
        }
        if !names.is_empty() {
            self.wait = self.wait.min(AUTO_INTERVAL);
        }
        let lookups: Vec<_> = names
            .iter()
            .map(|((host, port), entry)| self.resolve(host, *port, entry))
            .collect();
        let mut lookups = stream::iter(lookups).buffered(NAMES_AT_ONCE);
        while let Some((found, trouble)) = lookups.next().await {
            members.extend(found);
            left_out = left_out.or(trouble);
        }
        (members, left_out)
    }

    /// Addresses of an instance that is registered by name. If the lookup fails, the known ones and the reason.
    async fn resolve(
        &self,
        host: &Arc<str>,
        port: u16,
        entry: &ConfiguredEndpoint,
    ) -> (Vec<DiscoveredEndpoint>, Option<String>) {
        let question = DnsQuestion::Addresses {
            host: Arc::clone(host),
            port,
        };
        let member = |found: &DiscoveredEndpoint| entry.member(found.address.clone(), found.host.clone());
        match Box::pin(self.resolver.ask(&question, &mut KnownHosts::default())).await {
            SourceAnswer::Members(found, _) => (found.iter().map(member).collect(), None),
            SourceAnswer::Empty(why) => (Vec::new(), Some(format!("{host}: {why}"))),
            SourceAnswer::Failed(why) => {
                let known = self.members.iter().flatten().filter(|known| {
                    known.host.as_deref() == Some(host.trim_end_matches('.'))
                        && known.address.ip().is_some_and(|address| address.port() == port)
                });
                (known.map(member).collect(), Some(format!("{host}: {why}")))
            }
        }
    }
}
