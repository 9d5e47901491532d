//! A cached response as one more replica, which has stopped replicating at the moment that it was read.
//!
//! The proxy seldom knows the exact position behind a response, so it keeps two bounds. The member's position from before the
//! request tells which writes the response certainly includes. Its position from after the response tells how far a session
//! may have seen by reading it.
//!
//! Invariant: above `eventual`, a response counts only under the leader under which it was read. A replica rolls back the
//! writes that a failover has lost, but a cached response cannot, and the new leader reuses their positions.

use std::time::Duration;

use super::consistency::{ConsistencyLevel, Need, StalenessBound};
use super::epoch::Epoch;
use super::lineage::{Coverage, Lineage};
use super::observation::Member;
use super::position::Position;
use super::view::{Following, GroupPhase, LeaderKnowledge};
use bellwether_core::moment::Moment;

/// What is known about the state of the data behind a cached response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Provenance {
    /// The response includes every write up to this position.
    pub at_least: Option<(Lineage, Position)>,
    /// The response includes no write beyond this position.
    pub at_most: Option<(Lineage, Position)>,
    /// When the request was sent.
    pub requested: Moment,
    /// The largest age that the member's data could have at that time.
    lag: Option<Duration>,
    /// The epoch of the leader at that time, or none if the member was not known to follow one.
    epoch: Option<Epoch>,
}

impl Provenance {
    /// Describes the response of `member`. `view` must be from before the request was sent, because the member may have moved
    /// on since it responded.
    #[must_use]
    pub fn new(view: &LeaderKnowledge, member: Member, requested: Moment) -> Self {
        let follows = (view.member(member)).is_some_and(|known| known.following == Following::Confirmed);
        let is_trusted = follows && view.trusted().contains(member) && !is_in_doubt(view);
        Self {
            at_least: view.member(member).and_then(|known| known.position.clone()),
            at_most: None,
            requested,
            lag: (view.staleness(member, requested)).map(|staleness| staleness.age()),
            epoch: view.incumbent.filter(|_| is_trusted).map(|leader| leader.epoch),
        }
    }

    /// Takes the position that the response itself has named.
    pub fn set_exact(&mut self, at: (Lineage, Position)) {
        self.at_least = Some(at.clone());
        self.at_most = Some(at);
    }

    /// The largest age that the data can have now, if anything limits it.
    #[must_use]
    pub fn staleness(&self, now: Moment) -> Option<Duration> {
        Some(self.lag?.saturating_add(now.since(self.requested)))
    }

    /// True if the response keeps the promise of `level` to a read that has to see `need`.
    #[must_use]
    pub fn keeps(
        &self,
        level: ConsistencyLevel,
        need: Need<'_>,
        view: &LeaderKnowledge,
        now: Moment,
    ) -> bool {
        match level {
            ConsistencyLevel::Eventual => true,
            ConsistencyLevel::Leader | ConsistencyLevel::Strong => false,
            _ if !self.is_of_present_leader(view) => false,
            ConsistencyLevel::BoundedStaleness(StalenessBound::Age(most)) => {
                self.staleness(now).is_some_and(|age| age <= most)
            }
            ConsistencyLevel::BoundedStaleness(StalenessBound::Distance(most)) => {
                self.distance(view).is_some_and(|behind| behind <= most)
            }
            ConsistencyLevel::Monotonic | ConsistencyLevel::ReadYourWrites => match (need, &self.at_least) {
                (Need::Nothing, _) => true,
                (Need::Position(lineage, position), Some((own, at))) => {
                    view.forks.satisfies((*own, at), (lineage, position)) == Coverage::Covered
                }
                (Need::Position(..), None) | (Need::Leader, _) => false,
            },
        }
    }

    fn is_of_present_leader(&self, view: &LeaderKnowledge) -> bool {
        let Some(epoch) = self.epoch else {
            return false;
        };
        let is_same_history = match (&self.at_least, view.lineage) {
            (Some((own, _)), Some(present)) => *own == present,
            _ => true,
        };
        let is_outbid = view.highest_like(epoch).is_some_and(|highest| highest > epoch);
        view.incumbent.is_some_and(|leader| leader.epoch == epoch)
            && is_same_history
            && !is_outbid
            && !is_in_doubt(view)
    }

    fn distance(&self, view: &LeaderKnowledge) -> Option<u64> {
        let (_, at) = self.at_least.as_ref()?;
        let (_, leads_at) = view.member(view.incumbent?.member)?.position.as_ref()?;
        leads_at.distance(at)
    }
}

const fn is_in_doubt(view: &LeaderKnowledge) -> bool {
    matches!(view.phase, GroupPhase::Conflict | GroupPhase::Fenced)
}
