//! Measures the memory of the proxy, and carries out what its [budget](bellwether_core::memory) demands of the cache and the
//! allocator.

use std::fmt;
use std::sync::Arc;

use bellwether_admin::findings::Notice;
use bellwether_core::Moment;
use bellwether_core::memory::{MemoryBudget, MemoryLimit, MemorySample, MemoryVerdict, Supply, Traffic};
use bellwether_core::shed::Overload;
use bellwether_snapshot::{Snapshot, cache};
use bellwether_telemetry::{Cgroup, ResidentMemory};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::worker::WorkerOrder;

/// Keeps the proxy within its budget.
pub(super) struct MemoryKeeper {
    budget: MemoryBudget,
    is_embedded: bool,
    workers: Vec<mpsc::UnboundedSender<WorkerOrder>>,
    /// Index of the worker that returns its free pages next.
    next_worker: usize,
    freeing: Option<JoinHandle<()>>,
}

/// A measurement, and what follows from it.
#[derive(Debug, Clone, Copy)]
pub(super) struct MemoryReading {
    pub(super) sample: MemorySample,
    pub(super) verdict: MemoryVerdict,
}

impl MemoryKeeper {
    pub(super) fn new(workers: Vec<mpsc::UnboundedSender<WorkerOrder>>, is_embedded: bool) -> Self {
        Self {
            budget: MemoryBudget::default(),
            is_embedded,
            workers,
            next_worker: 0,
            freeing: None,
        }
    }

    /// Judges the memory as it is now. None without a limit, or if the overload guard is off.
    pub(super) fn read(
        &mut self,
        snapshot: &Snapshot,
        cgroup: &Cgroup,
        overload: &Overload,
        now: Moment,
    ) -> Option<MemoryReading> {
        let sample = self.measure(snapshot, cgroup)?;
        let verdict = self.budget.observe(&sample, || traffic(snapshot, overload), now);
        Some(MemoryReading { sample, verdict })
    }

    fn measure(&self, snapshot: &Snapshot, cgroup: &Cgroup) -> Option<MemorySample> {
        let cache = cache::store(snapshot).map_or(0, |(store, _)| store.bytes());
        if let Some(max) = snapshot.overload.as_ref()?.max_memory {
            return Some(MemorySample {
                own: ResidentMemory::read()?.total,
                cache,
                limit: MemoryLimit::Explicit(max),
            });
        }
        let group = cgroup.memory()?;
        let own = if self.is_embedded {
            // The heap belongs to the application as well, and the cache is the only part that is known to be ours.
            cache
        } else {
            // Buffered bodies take memory if their folder is a tmpfs, which the group counts as shared memory.
            ResidentMemory::read()?.anonymous + bellwether_proxy::buffered_on_disk().min(group.shared)
        };
        let limit = MemoryLimit::Shared {
            limit: group.limit,
            free: group.free,
        };
        Some(MemorySample { own, cache, limit })
    }

    /// Holds the cache to its part of the budget, and frees what is beyond that. Without a reading, only `max_size` limits it.
    pub(super) fn enforce(
        &mut self,
        snapshot: &Snapshot,
        reading: Option<&MemoryReading>,
        is_new_second: bool,
    ) {
        let store = cache::store(snapshot).map(|(store, _)| Arc::clone(store));
        let ceiling = reading.map_or(u64::MAX, |reading| reading.verdict.cache_ceiling);
        if let Some(store) = &store {
            store.set_ceiling(ceiling);
        }
        let Some(MemoryReading { sample, verdict }) = reading else {
            return;
        };
        let is_due = match verdict.supply {
            Supply::Ample => false,
            Supply::AwaitingCache => true,
            Supply::Tight | Supply::NothingToFree | Supply::Short => is_new_second || sample.cache > ceiling,
        };
        if !is_due || self.freeing.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let workers = self.next_workers();
        let resident = sample.own;
        // Evicting a million small responses takes long enough to delay health checks and the admin API.
        self.freeing = Some(tokio::task::spawn_blocking(move || {
            if let Some(store) = store {
                store.shrink_to(ceiling);
            }
            for worker in workers {
                // A worker that has ended has no memory.
                drop(worker.send(WorkerOrder::ReturnMemory(resident)));
            }
        }));
    }

    /// The workers take turns, because returning memory takes a little memory first.
    fn next_workers(&mut self) -> Vec<mpsc::UnboundedSender<WorkerOrder>> {
        let count = self.workers.len().div_ceil(8);
        let first = self.next_worker;
        self.next_worker = (first + count) % self.workers.len().max(1);
        self.workers
            .iter()
            .cycle()
            .skip(first)
            .take(count)
            .cloned()
            .collect()
    }
}

fn traffic(snapshot: &Snapshot, overload: &Overload) -> Traffic {
    let connections = snapshot
        .listeners
        .iter()
        .map(|listener| listener.metrics.open_connections());
    let requests = snapshot.routes.iter().map(|route| route.metrics.in_flight());
    Traffic {
        exchanges: connections.chain(requests).sum(),
        extra: overload.windows().used() + bellwether_proxy::buffered_on_disk(),
    }
}

impl MemoryReading {
    /// The notice for a cache that has reached its part of the budget before its `max_size`.
    pub(super) fn cache_notice(&self, snapshot: &Snapshot) -> Option<Notice> {
        let (_, max_size) = cache::store(snapshot)?;
        let ceiling = self.verdict.cache_ceiling;
        // A full cache is always a few responses short of its limit.
        let is_held_back = ceiling < max_size && self.sample.cache >= ceiling - ceiling / 8;
        is_held_back.then(|| Notice::CacheReduced {
            evidence: format!(
                "The cache has {} MiB, although `runtime.cache.max_size` allows {} MiB ({self}).",
                self.sample.cache >> 20,
                max_size >> 20,
            ),
        })
    }
}

impl fmt::Display for MemoryReading {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let budget = self.sample.budget();
        write!(f, "memory {:.0} % used of ", self.sample.share() * 100.0)?;
        match self.sample.limit {
            MemoryLimit::Explicit(max) => write!(f, "a `max_memory` of {} MiB", max >> 20)?,
            MemoryLimit::Shared { limit, .. } => write!(
                f,
                "the {} MiB that are left to the proxy in a control group of {} MiB",
                budget >> 20,
                limit >> 20
            )?,
        }
        match self.verdict.supply {
            Supply::AwaitingCache => f.write_str(", which the cache is giving back"),
            Supply::NothingToFree => f.write_str(", which refusing requests would not free"),
            Supply::Ample | Supply::Tight | Supply::Short => Ok(()),
        }
    }
}
