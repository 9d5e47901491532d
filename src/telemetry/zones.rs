//! The series about traffic between zones. They appear when a cluster first uses an endpoint whose zone can be compared with the proxy's.

use crate::cells::{Sharded, WorkerId};
use crate::handles::ClusterMetrics;
use crate::labels::{Direction, Locality};
use crate::names::ZoneBlock;

impl ClusterMetrics {
    /// Counts the start of an attempt at an endpoint with this locality.
    pub fn zone_attempt(&self, worker: WorkerId, locality: Locality) {
        self.zone_cells()
            .add(worker, 1, |block| &block.zone_attempts[locality]);
    }

    /// Counts bytes that were exchanged with an endpoint of this locality.
    pub fn zone_bytes(&self, worker: WorkerId, locality: Locality, direction: Direction, bytes: u64) {
        self.zone_cells()
            .add(worker, bytes, |block| &block.zone_bytes[locality][direction]);
    }

    /// The attempts so far at endpoints with this locality, and the bytes in both directions.
    pub fn zone_totals(&self, locality: Locality) -> (u64, u64) {
        self.zones.get().map_or((0, 0), |cells| {
            let bytes = |direction| cells.sum(|block| &block.zone_bytes[locality][direction]);
            (
                cells.sum(|block| &block.zone_attempts[locality]),
                bytes(Direction::Sent) + bytes(Direction::Received),
            )
        })
    }

    fn zone_cells(&self) -> &Sharded<ZoneBlock> {
        self.zones.get_or_init(|| Box::new(self.cells.sibling()))
    }
}
