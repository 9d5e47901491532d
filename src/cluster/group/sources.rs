//! Sources that name the leader of a cluster. The reports of several sources are merged by their authority.

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::position::PositionType;
use bellwether_consistency::group::{EpochKind, ObservationSource};

use super::database::DatabaseSettings;
use super::question::Question;
use super::registry::{FAST_POLL, Registry, RegistryTiming};
use bellwether_remote::redis::RedisAccess;

/// Sources that name the leader.
#[derive(Debug)]
pub struct LeaderSources {
    /// Query to every endpoint.
    pub question: Option<Question>,
    /// True if endpoints push their role; see [`beats`](super::beats).
    pub hears_beats: bool,
    /// The address of the endpoint that the configuration names as the leader.
    pub fixed: Option<Arc<str>>,
    /// Registries that are asked in addition to the members.
    pub registries: Vec<Registry>,
    /// Interval of the probes.
    pub interval: Duration,
    /// Time limit for their answers.
    pub timeout: Duration,
    /// Validity of an answer.
    pub max_age: Duration,
}

impl LeaderSources {
    /// Settings for databases, if the question goes to those of the endpoints.
    pub fn database(&self) -> Option<&Arc<DatabaseSettings>> {
        self.question.as_ref()?.login.as_ref()?.database.as_ref()
    }

    /// Sentinels that name the leader. They report as [`ObservationSource::RedisLease`].
    pub fn sentinels(&self) -> Option<&RedisAccess> {
        self.database()?.sentinels.as_ref()
    }

    /// Name of a source in explanations. Databases and Sentinels report as the source that is most like them.
    pub fn name_of(&self, source: ObservationSource) -> &'static str {
        match (source, self.database()) {
            (ObservationSource::HttpProbe, Some(database)) if !database.has_patroni => database.engine.name(),
            (ObservationSource::RedisLease, _) if self.sentinels().is_some() => "sentinel",
            _ => source.name(),
        }
    }

    /// Kind of the epochs that members report.
    pub(crate) fn epochs(&self) -> EpochKind {
        let reading = self.question.as_ref().map(|question| &question.reading);
        let asked = reading.and_then(|reading| reading.epoch.as_ref());
        asked.map_or(EpochKind::Application, |(kind, _)| *kind)
    }

    /// Type of the positions that members report.
    pub(crate) fn positions(&self) -> PositionType {
        let reading = self.question.as_ref().map(|question| &question.reading);
        let asked = reading.and_then(|reading| reading.position.as_ref());
        asked.map_or(PositionType::U64, |(kind, _)| *kind)
    }

    /// Interval of the probes while no leader is known.
    pub fn hurried(&self) -> Duration {
        self.interval.min(FAST_POLL)
    }

    /// Pace of the queries to registries.
    pub const fn pace(&self) -> RegistryTiming {
        RegistryTiming {
            interval: self.interval,
            timeout: self.timeout,
            max_age: self.max_age,
        }
    }
}
