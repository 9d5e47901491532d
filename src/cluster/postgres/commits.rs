//! Whether a new primary has all that a session has committed.
//!
//! No commit waits for its position. The next regular answer of the primary gives an upper bound.

use std::collections::VecDeque;

use bellwether_consistency::group::{Coverage, Lineage, Position};
use bellwether_core::Moment;
use parking_lot::Mutex;

use crate::Cluster;

const LINEAGES: usize = 8;

/// The last position of each recent primary, and when it was asked for.
#[derive(Default)]
pub(super) struct LastPositions(Mutex<VecDeque<(Lineage, Position, Moment)>>);

/// The last commit of a session.
#[derive(Debug)]
pub struct LastCommit {
    at: Moment,
    lineage: Lineage,
    bound: Option<Position>,
}

impl LastCommit {
    /// A commit on this history that the primary has acknowledged by `now`.
    #[must_use]
    pub const fn new(lineage: Lineage, now: Moment) -> Self {
        Self {
            at: now,
            lineage,
            bound: None,
        }
    }

    /// Looks for the bound. The sooner that is found, the closer it is.
    pub fn locate(&mut self, cluster: &Cluster) {
        if self.bound.is_none() {
            cluster.note_position();
            let known = cluster.state.postgres.last_positions.0.lock();
            let later = known
                .iter()
                .find(|(lineage, _, asked)| *lineage == self.lineage && *asked >= self.at);
            self.bound = later.map(|(_, position, _)| position.clone());
        }
    }

    /// True unless the present primary is known to have it.
    pub fn may_be_lost(&mut self, cluster: &Cluster) -> bool {
        self.locate(cluster);
        let Some((leadership, present)) = cluster.leadership.as_ref().zip(cluster.lineage()) else {
            return false;
        };
        let forks = &leadership.group.snapshot().view.forks;
        let is_kept = |bound| forks.satisfies((present, bound), (self.lineage, bound)) == Coverage::Covered;
        present != self.lineage && !self.bound.as_ref().is_some_and(is_kept)
    }
}

impl Cluster {
    /// The history that the primary writes.
    #[must_use]
    pub fn lineage(&self) -> Option<Lineage> {
        self.leadership.as_ref()?.group.snapshot().view.lineage
    }

    /// Keeps the primary's last position beyond its time as such.
    pub fn note_position(&self) {
        let last = self.leadership.as_ref().and_then(|leadership| {
            let leader = leadership.group.snapshot().view.leader?;
            leadership.group.with(|state| {
                state
                    .position(leader.member)
                    .map(|(lineage, position, asked)| (lineage, position.clone(), asked))
            })
        });
        if let Some(last) = last {
            let mut known = self.state.postgres.last_positions.0.lock();
            known.retain(|(lineage, ..)| *lineage != last.0);
            known.push_front(last);
            known.truncate(LINEAGES);
        }
    }
}
