//! Leader claims in the heartbeats that endpoints push.
//!
//! A report dates from its arrival and holds for as long as the beat does, `max_age` at most, so silence ends every
//! claim. The sender has been authenticated before anything is read here ([`bellwether_core::heartbeat`]).
//!
//! Invariant: a claim to lead names an epoch. Nothing else tells two leaders apart where each endpoint reports only on
//! itself.

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::observation::{Observation, ObservationSource, Role};
use bellwether_consistency::group::{Epoch, Lineage};
use bellwether_core::Moment;

use super::Leadership;
use super::question::HIGHEST_EPOCH;

/// Part of a heartbeat that is about the group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupBeat {
    /// Role.
    pub role: Role,
    /// Epoch of the report.
    pub epoch: Option<u64>,
    /// Position.
    pub position: Option<String>,
    /// Cluster ID.
    pub cluster_id: Option<String>,
    /// History that is written.
    pub timeline: Option<String>,
    /// Replication lag.
    pub lag: Option<Duration>,
}

/// Mistake in a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidGroupBeat {
    /// The endpoint claims to lead, without an epoch.
    #[error("who leads names its `epoch`, a number that grows with every election")]
    NoEpoch,
    /// The number is not a valid epoch.
    #[error("{0} is no epoch")]
    BadEpoch(u64),
    /// The positions of this cluster are written in another way.
    #[error("`{0}` is no position of this cluster")]
    BadPosition(Box<str>),
}

impl Leadership {
    /// Reads the observation in a heartbeat of the endpoint with this ID, which is valid for `ttl`; none where
    /// heartbeats do not determine the leader, or if the endpoint is no member yet.
    ///
    /// # Errors
    /// The heartbeat makes no sense here.
    pub fn read_beat(
        &self,
        word: &GroupBeat,
        id: u64,
        ttl: Duration,
        now: Moment,
    ) -> Result<Option<Observation>, InvalidGroupBeat> {
        if !self.sources.hears_beats || *word == GroupBeat::default() {
            return Ok(None);
        }
        if let Some(epoch) = word.epoch.filter(|epoch| *epoch > HIGHEST_EPOCH) {
            return Err(InvalidGroupBeat::BadEpoch(epoch));
        }
        if word.role == Role::Leader && word.epoch.is_none() {
            return Err(InvalidGroupBeat::NoEpoch);
        }
        let position = word.position.as_deref().map(|text| {
            let position = self.sources.positions().parse(text);
            position.map_err(|_not_one| InvalidGroupBeat::BadPosition(text.into()))
        });
        let position = position.transpose()?;
        let Some((member, generation)) = self.group.place(id) else {
            return Ok(None);
        };
        let cluster_id = word.cluster_id.as_deref();
        let timeline = word.timeline.as_deref();
        Ok(Some(Observation {
            role: word.role,
            epoch: word.epoch.map(|term| Epoch::new(self.sources.epochs(), term)),
            position,
            lineage: timeline.map(|timeline| Lineage::of(cluster_id.unwrap_or(""), timeline)),
            cluster_id: cluster_id.map(Arc::from),
            lag: word.lag,
            ttl: ttl.min(self.settings.claim_ttl),
            ..Observation::new(member, generation, ObservationSource::Heartbeat, now)
        }))
    }
}
