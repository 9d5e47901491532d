//! Registries that name the leader of a group: the tasks that follow them, and the translation of their answers for the
//! group.
//!
//! A registry returns names, but the group knows members. Each name is looked up in the current endpoints whenever the
//! registry reports it, so an endpoint that joins later is found with the next report.
//!
//! If the settings change, all tasks are started anew.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::GroupEvent;
use bellwether_consistency::group::observation::{Observation, ObservationSource, Role};
use bellwether_core::status::SourceTrouble;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::databases::Databases;
use super::elections::ElectionTask;
use super::keeper::LeaderKeeper;
use super::registry_move::LastElected;
use crate::registry::{NamedLeader, RegistryMessage, RegistryReports, sentinel};
use bellwether_cluster::group::Leadership;
use bellwether_cluster::group::registry::names::{self, Meant};
use bellwether_cluster::group::registry::{Registry, RegistryTiming};
use bellwether_cluster::probe::CheckTarget;
use bellwether_remote::redis::RedisAccess;
use bellwether_telemetry::{LeaderProbe, WorkerId};

/// Source as which Sentinels report.
const SENTINELS: ObservationSource = ObservationSource::RedisLease;

/// Followed registries, and the state of each.
pub(super) struct Registries {
    followed: Vec<Registry>,
    sentinels: Option<RedisAccess>,
    sentinel_endpoints: Vec<CheckTarget>,
    sentinel_trouble: Option<SourceTrouble>,
    pace: Option<RegistryTiming>,
    /// Duration of leases, if they are written too.
    elects: Option<Duration>,
    last_elected: LastElected,
    words: mpsc::Receiver<(ObservationSource, RegistryMessage)>,
    /// Tasks that follow the registries. They end when this value is dropped.
    _tasks: JoinSet<()>,
    standing: BTreeMap<ObservationSource, RegistryStatus>,
}

/// State of a registry, so that only changes are logged.
#[derive(Debug, Clone, PartialEq, Eq)]
enum RegistryStatus {
    /// The registry names a member, or reports that there is no leader.
    Fine,
    /// The registry does not respond.
    Silent,
    /// The registry names a leader that is no endpoint of the cluster.
    Stranger(Vec<Arc<str>>),
}

impl Registries {
    /// No registries yet.
    pub(super) fn none() -> Self {
        Self {
            followed: Vec::new(),
            sentinels: None,
            sentinel_endpoints: Vec::new(),
            sentinel_trouble: None,
            pace: None,
            elects: None,
            last_elected: LastElected::default(),
            words: mpsc::channel(1).1,
            _tasks: JoinSet::new(),
            standing: BTreeMap::new(),
        }
    }

    /// Follows the registries of the current configuration.
    pub(super) fn follow(&mut self, keeper: &LeaderKeeper, leadership: &Leadership) {
        let (wanted, pace) = (&leadership.sources.registries, leadership.sources.pace());
        let elects = leadership.election.as_ref().map(|election| election.lasts);
        let is_same = (self.pace, self.elects) == (Some(pace), elects);
        let sentinels = leadership.sources.sentinels();
        let sentinel_endpoints = sentinel_endpoints(keeper, leadership).unwrap_or_default();
        if *wanted == self.followed
            && sentinel_endpoints == self.sentinel_endpoints
            && sentinels == self.sentinels.as_ref()
            && (wanted.is_empty() && sentinels.is_none() || is_same)
        {
            return;
        }
        let now = keeper.control_cx.now();
        for source in sources(&self.followed, self.sentinels.as_ref()) {
            if self.standing.get(&source) == Some(&RegistryStatus::Silent) {
                leadership.apply(GroupEvent::ProviderBack(source), now);
            }
            if sources(wanted, sentinels).all(|stays| stays != source) {
                leadership.apply(GroupEvent::Vacant(source, now), now);
            }
        }
        let (words, heard) = mpsc::channel(8);
        let mut tasks = JoinSet::new();
        let reports = |source| RegistryReports {
            source,
            words: words.clone(),
            group: Arc::clone(&leadership.group),
            clock: keeper.control_cx.clock,
        };
        if let Some(sentinels) = sentinels {
            tasks.spawn(sentinel::follow(
                sentinels.clone(),
                sentinel_endpoints.clone(),
                pace,
                reports(SENTINELS),
            ));
        }
        for registry in wanted {
            let report = reports(registry.source());
            let registry = registry.clone();
            match elects {
                None => tasks.spawn(async move { crate::registry::follow(&registry, pace, report).await }),
                Some(lasts) => tasks.spawn(
                    ElectionTask {
                        cluster: Arc::clone(&keeper.cluster),
                        control_cx: keeper.control_cx.clone(),
                        origins: Arc::clone(&keeper.origins),
                        registry,
                        pace,
                        report,
                        lasts,
                        last_elected: Arc::clone(&self.last_elected),
                    }
                    .run(),
                ),
            };
        }
        *self = Self {
            followed: wanted.clone(),
            sentinels: sentinels.cloned(),
            sentinel_endpoints,
            sentinel_trouble: None,
            pace: Some(pace),
            elects,
            last_elected: Arc::clone(&self.last_elected),
            words: heard,
            _tasks: tasks,
            standing: BTreeMap::new(),
        };
    }

    /// For each registry, whether it has been asked at least once, with any result.
    pub(super) fn heard(&self) -> impl Iterator<Item = bool> {
        sources(&self.followed, self.sentinels.as_ref()).map(|source| self.standing.contains_key(&source))
    }

    /// What is wrong with the Sentinels.
    pub(super) fn trouble(&self) -> Option<SourceTrouble> {
        self.sentinel_trouble.clone()
    }

    /// Next report of a registry; waits forever without registries.
    pub(super) async fn next(&mut self) -> (ObservationSource, RegistryMessage) {
        match self.words.recv().await {
            Some(word) => word,
            None => std::future::pending().await,
        }
    }

    /// Processes a report of a registry.
    pub(super) fn take(
        &mut self,
        keeper: &LeaderKeeper,
        leadership: &Leadership,
        databases: Option<&Databases>,
        source: ObservationSource,
        word: RegistryMessage,
    ) {
        let now = keeper.control_cx.now();
        let back = |leadership: &Leadership| leadership.apply(GroupEvent::ProviderBack(source), now);
        let (result, standing, why) = match word {
            RegistryMessage::Silent(why) => {
                // An elected leader is believed for its lease anyway. Then requests wait for the next one, as in any failover.
                if leadership.election.is_none() {
                    leadership.apply(GroupEvent::ProviderLost(source), now);
                }
                (LeaderProbe::Broken, RegistryStatus::Silent, why.to_string())
            }
            RegistryMessage::Nobody(asked_at) => {
                back(leadership);
                leadership.apply(GroupEvent::Vacant(source, asked_at), now);
                (LeaderProbe::Answered, RegistryStatus::Fine, String::new())
            }
            RegistryMessage::Leads(named) => match meant(keeper, leadership, databases, source, &named) {
                Ok(said) => {
                    // Before the registry counts as available again; otherwise there would be a moment without a leader.
                    leadership.apply(GroupEvent::Observed(said), now);
                    back(leadership);
                    (LeaderProbe::Answered, RegistryStatus::Fine, String::new())
                }
                Err(why) => {
                    back(leadership);
                    leadership.apply(GroupEvent::Vacant(source, named.sent_at), now);
                    (
                        LeaderProbe::Unreadable,
                        RegistryStatus::Stranger(named.names),
                        why,
                    )
                }
            },
        };
        keeper.control_cx.with(&keeper.cluster, |cluster, _| {
            cluster.metrics.leader_probed(WorkerId::CONTROL, result);
        });
        if source == SENTINELS && self.sentinels.is_some() {
            self.sentinel_trouble = standing.sentinel_remedy().map(|remedy| {
                SourceTrouble::new("Sentinel", &format!("reports no usable primary: {why}"), remedy)
            });
        }
        let name = leadership.sources.name_of(source);
        let before = self
            .standing
            .insert(source, standing.clone())
            .unwrap_or(RegistryStatus::Fine);
        if before != standing {
            if standing != RegistryStatus::Fine {
                tracing::warn!(cluster = &*keeper.cluster, registry = name, %why, "the leader cannot be read from the registry");
            }
            keeper.event(before.word(), standing.word(), name, why);
        }
    }
}

fn sentinel_endpoints(keeper: &LeaderKeeper, leadership: &Leadership) -> Option<Vec<CheckTarget>> {
    let name = leadership.sources.database()?.sentinel_cluster.as_ref()?;
    keeper.control_cx.with(name, |cluster, _| {
        cluster
            .endpoints
            .iter()
            .map(|endpoint| CheckTarget::of(cluster, endpoint))
            .collect()
    })
}

fn sources(
    registries: &[Registry],
    sentinels: Option<&RedisAccess>,
) -> impl Iterator<Item = ObservationSource> {
    registries
        .iter()
        .map(Registry::source)
        .chain(sentinels.map(|_| SENTINELS))
}

impl RegistryStatus {
    const fn sentinel_remedy(&self) -> Option<&'static str> {
        match self {
            Self::Fine => None,
            Self::Silent => Some(
                "A majority of the Sentinels must answer. Check that they are running, and that the \
                 settings in `leader.sentinel` are correct.",
            ),
            Self::Stranger(_) => Some(
                "List every member as an endpoint or `database`, using the same address that the Sentinels use for it.",
            ),
        }
    }

    const fn word(&self) -> &'static str {
        match self {
            Self::Fine => "answers",
            Self::Silent => "silent",
            Self::Stranger(_) => "names a stranger",
        }
    }
}

/// Observation about a member that follows from a report, or the reason why there is none.
fn meant(
    keeper: &LeaderKeeper,
    leadership: &Leadership,
    databases: Option<&Databases>,
    source: ObservationSource,
    named: &NamedLeader,
) -> Result<Observation, String> {
    let found = keeper.control_cx.with(&keeper.cluster, |cluster, _| {
        let found = match names::find(&cluster.endpoints, &named.names, named.by) {
            Meant::One(place) => Ok(cluster.endpoints[place].state.id),
            Meant::Nobody => Err("which is no endpoint of this cluster"),
            Meant::Several => Err("which could be any of several endpoints"),
        };
        found.or_else(|why| (databases.and_then(|databases| databases.named(&named.names))).ok_or(why))
    });
    let id = match found {
        Some(Ok(id)) => id,
        Some(Err(why)) => return Err(format!("it names `{}`, {why}", named.names.join("`, `"))),
        None => return Err("the cluster is gone".to_owned()),
    };
    let (member, generation) = leadership.group.place(id).ok_or("the members are changing")?;
    let mut said = Observation::new(member, generation, source, named.sent_at);
    said.received_at = keeper.control_cx.now();
    said.role = Role::Leader;
    said.epoch = named.epoch;
    said.ttl = named.ttl;
    Ok(said)
}
