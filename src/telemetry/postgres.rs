//! Metrics that a listener for PostgreSQL has beside those of a TCP listener.

use std::collections::VecDeque;
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;

use crate::cells::Sharded;
use crate::labels::{PostgresBond, PostgresFailover, PostgresLoan, PostgresRead};
use crate::names::{PostgresBlock, PostgresPoolBlock};
use crate::{Label as _, TcpMetrics, WorkerId};

/// Samples over which reads count as recent.
const SAMPLES: usize = 60;

type Reads = [u64; PostgresRead::COUNT];

#[derive(Debug)]
pub(crate) struct PostgresCells {
    pub(crate) cells: Sharded<PostgresBlock>,
    pub(crate) pool: OnceLock<Sharded<PostgresPoolBlock>>,
    earlier: Mutex<VecDeque<Reads>>,
}

impl PostgresCells {
    fn reads(&self) -> Reads {
        std::array::from_fn(|index| self.cells.sum(|block| &block.reads[PostgresRead::ALL[index]]))
    }
}

impl TcpMetrics {
    fn of_postgres(&self) -> &PostgresCells {
        self.postgres.get_or_init(|| PostgresCells {
            cells: Sharded::new(&self.layout),
            pool: OnceLock::new(),
            earlier: Mutex::new([Reads::default()].into()),
        })
    }

    /// Exports the series of PostgreSQL from now on.
    pub fn show_postgres(&self) {
        self.of_postgres();
    }

    /// Counts a read.
    pub fn postgres_read(&self, worker: WorkerId, result: PostgresRead) {
        let slot = self.of_postgres().cells.at(worker);
        slot.block.reads[result].add(slot.access, 1);
    }

    /// Counts a session that has lost its primary.
    pub fn postgres_failover(&self, worker: WorkerId, result: PostgresFailover) {
        let slot = self.of_postgres().cells.at(worker);
        slot.block.failovers[result].add(slot.access, 1);
    }

    fn of_pool(&self) -> &Sharded<PostgresPoolBlock> {
        self.of_postgres().pool.get_or_init(|| Sharded::new(&self.layout))
    }

    /// Exports those of a pool too.
    pub fn show_postgres_pool(&self) {
        self.of_pool();
    }

    /// Counts a session that asks its pool for a connection.
    pub fn postgres_wait_began(&self, worker: WorkerId) {
        let slot = self.of_pool().at(worker);
        slot.block.waiting.add(slot.access, 1);
    }

    /// The counterpart; without a result if the session no longer needs one.
    pub fn postgres_wait_ended(&self, worker: WorkerId, result: Option<PostgresLoan>, waited: Duration) {
        let slot = self.of_pool().at(worker);
        slot.block.waiting.sub(slot.access, 1);
        if let Some(result) = result {
            self.of_pool().record(worker, waited, |block| &block.wait[result]);
        }
    }

    /// Counts a session in a pool under another bond.
    pub fn postgres_bond_moved(
        &self,
        worker: WorkerId,
        from: Option<PostgresBond>,
        to: Option<PostgresBond>,
    ) {
        let slot = self.of_pool().at(worker);
        if let Some(from) = from {
            slot.block.bound[from].sub(slot.access, 1);
        }
        if let Some(to) = to {
            slot.block.bound[to].add(slot.access, 1);
        }
    }

    pub(crate) fn sample_reads(&self) {
        if let Some(postgres) = self.postgres.get() {
            let mut earlier = postgres.earlier.lock();
            earlier.push_front(postgres.reads());
            earlier.truncate(SAMPLES);
        }
    }

    /// Reads of the last minute.
    pub fn recent_reads(&self) -> impl Iterator<Item = (PostgresRead, u64)> {
        let postgres = self.of_postgres();
        let before = postgres.earlier.lock().back().copied().unwrap_or_default();
        let counts = postgres
            .reads()
            .into_iter()
            .zip(before)
            .map(|(now, before)| now.saturating_sub(before));
        PostgresRead::ALL.iter().copied().zip(counts)
    }
}
