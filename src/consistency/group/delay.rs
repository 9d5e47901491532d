//! Delay: the time that a replica takes to get a write, so that no read waits for one that cannot be in time.
//!
//! The proxy sees neither commit nor replay, only positions. A replica that still lacks a position shows that the delay is at
//! least so long, and one that has got a position that it is at most so long. The estimate stays between the latest of these.

use std::time::Duration;

use bellwether_core::moment::Moment;

use super::lineage::{Coverage, Forks, Lineage};
use super::position::Position;

/// A position of the leader, and the time since which it is known.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Reached {
    pub(crate) lineage: Lineage,
    pub(crate) position: Position,
    pub(crate) at: Moment,
}

impl Reached {
    fn is_in(&self, replica: (Lineage, &Position), forks: &Forks) -> bool {
        forks.satisfies(replica, (self.lineage, &self.position)) == Coverage::Covered
    }
}

/// Delay of one replica.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct Delay {
    pub(crate) estimate: Duration,
    /// The oldest position that it is not known to have.
    awaited: Option<Reached>,
}

impl Delay {
    /// Takes a new position of the leader. Those of a former history may never arrive.
    pub(super) fn expect(&mut self, reached: &Reached) {
        if (self.awaited.as_ref()).is_none_or(|awaited| awaited.lineage != reached.lineage) {
            self.awaited = Some(reached.clone());
        }
    }

    /// Takes the position of the replica as of `asked`. `gained` is set if it has moved, to the last time at which the leader
    /// had no more than that.
    pub(super) fn hear(
        &mut self,
        replica: (Lineage, &Position),
        gained: Option<Moment>,
        latest: &Reached,
        forks: &Forks,
        asked: Moment,
    ) {
        let is_level = latest.is_in(replica, forks);
        if let Some(since) = gained.map(|then| if is_level { latest.at } else { then }) {
            self.estimate = self.estimate.min(asked.since(since));
        }
        match &self.awaited {
            Some(awaited) if !awaited.is_in(replica, forks) => {
                self.estimate = self.estimate.max(asked.since(awaited.at));
            }
            _ => self.awaited = (!is_level).then(|| latest.clone()),
        }
    }
}
