//! Serialized content of the registry, for another process: breakers, budgets, ejections, checks, load, members.
//!
//! Records have the same keys as in the [`StateStore`]: route name, cluster name, cluster name and address. A new process
//! restores them before it compiles its configuration, which then finds everything as after a reload; records of removed
//! objects are dropped later.
//!
//! Not saved: connections and requests in flight, which stay with the old process; the tallies of outlier detection and
//! the rhythm of heartbeats, which are learned anew within seconds; TLS sessions.
//!
//! Invariant: times are durations relative to the moment of saving, because no clock crosses processes. Records are
//! trusted only as far as that every restored state ends within a day; `bellwether_core` ensures this.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::copies::IncompleteCause;
use bellwether_consistency::group::bytes::{from_base64url, to_base64url};
use bellwether_core::balance::SavedLoad;
use bellwether_core::breaker::{self, Breaker, BreakerCause, BreakerState};
use bellwether_core::budget::{self, Budget};
use bellwether_core::health::HealthVerdict;
use bellwether_core::{Moment, ejection, idle, window};
use serde::{Deserialize, Serialize};

use super::registry::{KeptRecord, StateStore};
use bellwether_cluster::group::record::{GroupRecord as LeaderRecord, ServerRecord};
use bellwether_cluster::{EndpointState, endpoint};
use bellwether_net::SocketAddress;
use bellwether_remote::discovery::{DiscoveredEndpoint, MAX_MEMBERS};

/// Content of a [`StateStore`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedState {
    routes: BTreeMap<Arc<str>, RouteRecord>,
    clusters: BTreeMap<Arc<str>, ClusterRecord>,
    /// Secret for signing session tokens if no key is configured, in base64url.
    #[serde(default)]
    session_secret: String,
    /// Endpoints of clusters whose copies have no file, each with the number of its [`IncompleteCause`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    copies: BTreeMap<Arc<str>, BTreeMap<Arc<str>, u8>>,
}

impl SavedState {
    /// True if it has the endpoints of copies, which version 1 of the format lacks.
    #[must_use]
    pub fn has_copies(&self) -> bool {
        !self.copies.is_empty()
    }

    /// True if it has the standings of servers, which versions 1 and 2 of the format lack.
    #[must_use]
    pub fn has_standings(&self) -> bool {
        self.clusters.values().any(|cluster| !cluster.servers.is_empty())
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RouteRecord {
    breaker: Option<OfBreaker>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    breaker_of_reads: Option<OfBreaker>,
    /// Circuit breakers for single endpoints that belong to this route alone: cluster, address, breaker.
    endpoints: Vec<(Arc<str>, String, OfBreaker)>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ClusterRecord {
    breaker: Option<OfBreaker>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    breaker_of_reads: Option<OfBreaker>,
    budget: Option<OfBudget>,
    /// Records of endpoints, by address.
    endpoints: BTreeMap<String, EndpointRecord>,
    /// Members from the last response of discovery.
    members: Option<Vec<OfMember>>,
    /// Leaders so far.
    #[serde(default)]
    leaders: Option<LeaderRecord>,
    /// Standings of the servers, by address.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    servers: BTreeMap<Arc<str>, ServerRecord>,
    /// Fingerprint of the health check that the cluster passed before its requests were diverted to a fallback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    passed_check: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct EndpointRecord {
    #[serde(with = "LoadRecord")]
    load: SavedLoad,
    #[serde(with = "EjectionRecord")]
    ejection: ejection::SavedEjection,
    breaker: Option<OfBreaker>,
    #[serde(with = "verdict")]
    check: Option<HealthVerdict>,
    /// Incarnation and sequence number of the newest heartbeat.
    heartbeat: Option<(u64, u64)>,
    joined_ago: Option<Duration>,
    #[serde(with = "IdleRecord")]
    idle: idle::SavedIdleLimit,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct OfMember {
    address: String,
    host: Option<Arc<str>>,
    weight: u32,
    zone: Option<Arc<str>>,
    priority: u8,
    labels: BTreeMap<String, String>,
}

/// Number of restored records, for the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RestoredCounts {
    /// Circuit breakers that are not closed.
    pub breakers: usize,
    /// Endpoints that are ejected.
    pub ejected: usize,
    /// Endpoints with a record.
    pub endpoints: usize,
}

impl StateStore {
    /// Serializes the content for another process.
    pub fn save(&self, now: Moment) -> SavedState {
        let known = self.known.lock();
        let mut places = HashMap::new();
        let mut endpoints: HashMap<&str, BTreeMap<_, _>> = HashMap::new();
        #[expect(clippy::iter_over_hash_type, reason = "what is made of it is a map again")]
        for ((cluster, address), kept) in &known.endpoints {
            places.insert(kept.value.id, (cluster, address));
            let record = EndpointRecord::of(kept.value.save(now));
            endpoints
                .entry(cluster)
                .or_default()
                .insert(address.to_string(), record);
        }
        let routes = known.routes.iter().map(|(name, route)| {
            let of_endpoints = route.value.breakers_of_endpoints();
            let of_endpoints = of_endpoints.into_iter().filter_map(|(id, breaker)| {
                let (cluster, address) = places.get(&id)?;
                let breaker = OfBreaker(breaker.save(now));
                Some((Arc::clone(cluster), address.to_string(), breaker))
            });
            let [breaker, breaker_of_reads] = saved(route.value.breakers.last(), now);
            let record = RouteRecord {
                breaker,
                breaker_of_reads,
                endpoints: of_endpoints.collect(),
            };
            (Arc::clone(name), record)
        });
        let clusters = known.clusters.iter().map(|(name, cluster)| {
            let members = known.members.get(name);
            let [breaker, breaker_of_reads] = saved(cluster.value.breakers.last(), now);
            let record = ClusterRecord {
                breaker,
                breaker_of_reads,
                budget: cluster
                    .value
                    .last_budget()
                    .map(|budget| OfBudget(budget.save(now))),
                endpoints: endpoints.remove(&**name).unwrap_or_default(),
                members: members.map(|members| members.iter().map(OfMember::of).collect()),
                leaders: cluster
                    .value
                    .known_group()
                    .map(|group| LeaderRecord::of(&group.durable())),
                servers: (cluster.value.known_group().into_iter())
                    .flat_map(|group| group.standings())
                    .map(|(address, known)| (address, ServerRecord::of(known)))
                    .collect(),
                passed_check: cluster.value.diversion.save(),
            };
            (Arc::clone(name), record)
        });
        let copies = known.copy_queues.iter().filter_map(|(name, queue)| {
            let queue = queue.upgrade().filter(|queue| queue.folder.is_none())?;
            let marks = queue.marks_to_hand_over().into_iter();
            let marks = marks.map(|(member, cause)| (member, cause.map_or(0, |cause| cause as u8)));
            Some((Arc::clone(name), marks.collect()))
        });
        SavedState {
            copies: copies.collect(),
            routes: routes.collect(),
            clusters: clusters.collect(),
            session_secret: to_base64url(self.session_secret()),
        }
    }

    /// Restores what another process saved at the moment that is `then` on the clock of this one. To be called before the
    /// first use of the registry, since existing records are not changed.
    pub fn restore(&self, memory: &SavedState, then: Moment) -> RestoredCounts {
        let mut restored_counts = RestoredCounts::default();
        if let Ok(secret) = from_base64url(memory.session_secret.as_bytes())
            && !secret.is_empty()
        {
            self.restore_session_secret(secret);
        }
        for (name, marks) in &memory.copies {
            let marks = marks.iter();
            let marks = marks.map(|(member, cause)| (Arc::clone(member), IncompleteCause::of_number(*cause)));
            self.known
                .lock()
                .copy_marks
                .insert(Arc::clone(name), marks.collect());
        }
        let mut breaker = |saved: &OfBreaker| {
            restored_counts.breakers += usize::from(saved.0.state != BreakerState::Closed);
            Breaker::restored(&saved.0, then)
        };
        for (name, of_route) in &memory.routes {
            let breakers = [&of_route.breaker, &of_route.breaker_of_reads];
            let breakers = breakers.map(|saved| saved.as_ref().map(&mut breaker));
            self.route(name).breakers.restore(breakers);
        }
        for (name, of_cluster) in &memory.clusters {
            let cluster = self.cluster(name);
            let breakers = [&of_cluster.breaker, &of_cluster.breaker_of_reads];
            let breakers = breakers.map(|saved| saved.as_ref().map(&mut breaker));
            cluster.breakers.restore(breakers);
            if let Some(passed) = of_cluster.passed_check {
                cluster.diversion.restore(passed);
            }
            if let Some(saved) = &of_cluster.budget {
                cluster.restore_budget(Budget::restored(&saved.0, then));
            }
            if let Some(durable) = of_cluster.leaders.as_ref().and_then(LeaderRecord::read) {
                let servers = of_cluster.servers.iter();
                let standings = servers.map(|(address, record)| (Arc::clone(address), record.read()));
                let group = cluster.group(then);
                group.restore(durable, then);
                group.restore_standings(standings.collect());
            }
            if let Some(members) = &of_cluster.members {
                let members = members.iter().take(MAX_MEMBERS);
                self.remember_members(name, &members.filter_map(OfMember::member).collect::<Vec<_>>());
            }
        }
        let now = self.now();
        let mut known = self.known.lock();
        for (name, of_cluster) in &memory.clusters {
            for (address, saved) in &of_cluster.endpoints {
                let Some(address) = address_of(address) else {
                    continue;
                };
                restored_counts.endpoints += 1;
                restored_counts.ejected += usize::from(saved.ejection.left.is_some());
                if let Some(OfBreaker(saved)) = &saved.breaker {
                    restored_counts.breakers += usize::from(saved.state != BreakerState::Closed);
                }
                known
                    .endpoints
                    .entry((Arc::clone(name), address))
                    .or_insert_with(|| {
                        let state = EndpointState::restored(&saved.saved(), then);
                        KeptRecord::new(Arc::new(state), now)
                    });
            }
        }
        for (name, of_route) in &memory.routes {
            for (cluster, address, OfBreaker(saved)) in &of_route.endpoints {
                let endpoint = address_of(address)
                    .and_then(|address| known.endpoints.get(&(Arc::clone(cluster), address)))
                    .map(|kept| &kept.value);
                if let (Some(endpoint), Some(route)) = (endpoint, known.routes.get(name)) {
                    restored_counts.breakers += usize::from(saved.state != BreakerState::Closed);
                    let breaker = Breaker::restored(saved, then);
                    route.value.restore_breaker_of(endpoint, breaker);
                }
            }
        }
        restored_counts
    }
}

fn saved(breakers: [Option<Arc<Breaker>>; 2], now: Moment) -> [Option<OfBreaker>; 2] {
    breakers.map(|breaker| breaker.map(|breaker| OfBreaker(breaker.save(now))))
}

impl EndpointRecord {
    fn of(saved: endpoint::SavedEndpoint) -> Self {
        let endpoint::SavedEndpoint {
            load,
            ejection,
            breaker,
            verdict,
            newest,
            joined_ago,
            idle,
        } = saved;
        Self {
            load,
            ejection,
            breaker: breaker.map(OfBreaker),
            check: verdict,
            heartbeat: newest,
            joined_ago,
            idle,
        }
    }

    fn saved(&self) -> endpoint::SavedEndpoint {
        endpoint::SavedEndpoint {
            load: self.load,
            ejection: self.ejection,
            breaker: self.breaker.as_ref().map(|OfBreaker(saved)| saved.clone()),
            verdict: self.check,
            newest: self.heartbeat,
            joined_ago: self.joined_ago,
            idle: self.idle,
        }
    }
}

impl OfMember {
    fn of(member: &DiscoveredEndpoint) -> Self {
        Self {
            address: member.address.to_string(),
            host: member.host.clone(),
            weight: member.weight,
            zone: member.zone.clone(),
            priority: member.priority,
            labels: (*member.labels).clone(),
        }
    }

    fn member(&self) -> Option<DiscoveredEndpoint> {
        Some(DiscoveredEndpoint {
            address: address_of(&self.address)?,
            host: self.host.clone(),
            weight: self.weight,
            zone: self.zone.clone(),
            priority: self.priority,
            labels: Arc::new(self.labels.clone()),
        })
    }
}

/// Parses an address in the format of its `Display`.
pub fn address_of(text: &str) -> Option<SocketAddress> {
    match text.strip_prefix("unix:") {
        Some(path) => Some(SocketAddress::Unix(Path::new(path).into())),
        None => text.parse().ok().map(SocketAddress::Ip),
    }
}

// ---- the records of the core, field by field ----

#[derive(Debug, Serialize, Deserialize)]
struct OfBreaker(#[serde(with = "BreakerRecord")] breaker::SavedBreaker);

#[derive(Debug, Serialize, Deserialize)]
struct OfBudget(#[serde(with = "BudgetRecord")] budget::SavedBudget);

#[derive(Serialize, Deserialize)]
#[serde(remote = "breaker::SavedBreaker", deny_unknown_fields)]
struct BreakerRecord {
    #[serde(with = "state")]
    state: BreakerState,
    #[serde(with = "cause")]
    cause: Option<BreakerCause>,
    left: Option<Duration>,
    elapsed: Duration,
    openings: u32,
    consecutive: u32,
    // Missing in records of versions without this rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    failing_for: Option<Duration>,
    passed: u32,
    ramp_success: bool,
    #[serde(with = "WindowRecord")]
    window: window::SavedWindow,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "budget::SavedBudget", deny_unknown_fields)]
struct BudgetRecord {
    #[serde(with = "WindowRecord")]
    offered: window::SavedWindow,
    #[serde(with = "WindowRecord")]
    granted: window::SavedWindow,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "window::SavedWindow", deny_unknown_fields)]
struct WindowRecord {
    length: Duration,
    periods: Vec<[u32; 4]>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "SavedLoad", deny_unknown_fields)]
struct LoadRecord {
    estimate: Option<(f32, Duration)>,
    success: f32,
    avoid_for: Duration,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "idle::SavedIdleLimit", deny_unknown_fields)]
struct IdleRecord {
    said: Option<Duration>,
    learned: Option<Duration>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "ejection::SavedEjection", deny_unknown_fields)]
struct EjectionRecord {
    nth: u32,
    left: Option<Duration>,
}

mod state {
    use super::{BreakerState, Deserialize};

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
    pub(super) fn serialize<S: serde::Serializer>(state: &BreakerState, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(state.name())
    }

    pub(super) fn deserialize<'de, D: serde::Deserializer<'de>>(from: D) -> Result<BreakerState, D::Error> {
        let word = String::deserialize(from)?;
        let mut all = BreakerState::ALL.into_iter();
        all.find(|state| state.name() == word)
            .ok_or_else(|| serde::de::Error::custom(format!("`{}` is no state", word.escape_default())))
    }
}

mod verdict {
    use super::{Deserialize, HealthVerdict};

    const WORDS: [(HealthVerdict, &str); 4] = [
        (HealthVerdict::Unknown, "unknown"),
        (HealthVerdict::Pending, "pending"),
        (HealthVerdict::Up, "up"),
        (HealthVerdict::Down, "down"),
    ];

    #[expect(
        clippy::trivially_copy_pass_by_ref,
        clippy::ref_option,
        reason = "serde calls it so"
    )]
    pub(super) fn serialize<S: serde::Serializer>(
        verdict: &Option<HealthVerdict>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        match WORDS.iter().find(|(known, _)| Some(*known) == *verdict) {
            Some((_, word)) => to.serialize_some(word),
            None => to.serialize_none(),
        }
    }

    pub(super) fn deserialize<'de, D: serde::Deserializer<'de>>(
        from: D,
    ) -> Result<Option<HealthVerdict>, D::Error> {
        let Some(word) = Option::<String>::deserialize(from)? else {
            return Ok(None);
        };
        let found = WORDS.iter().find(|(_, known)| *known == word);
        found
            .map(|(verdict, _)| Some(*verdict))
            .ok_or_else(|| serde::de::Error::custom(format!("`{}` is no verdict", word.escape_default())))
    }
}

mod cause {
    use super::{BreakerCause, Deserialize};

    #[expect(
        clippy::trivially_copy_pass_by_ref,
        clippy::ref_option,
        reason = "serde calls it so"
    )]
    pub(super) fn serialize<S: serde::Serializer>(
        cause: &Option<BreakerCause>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        match cause {
            Some(cause) => to.serialize_some(cause.name()),
            None => to.serialize_none(),
        }
    }

    pub(super) fn deserialize<'de, D: serde::Deserializer<'de>>(
        from: D,
    ) -> Result<Option<BreakerCause>, D::Error> {
        let Some(word) = Option::<String>::deserialize(from)? else {
            return Ok(None);
        };
        let found = BreakerCause::ALL.into_iter().find(|cause| cause.name() == word);
        found
            .map(Some)
            .ok_or_else(|| serde::de::Error::custom(format!("`{}` is no cause", word.escape_default())))
    }
}
