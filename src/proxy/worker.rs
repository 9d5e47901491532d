//! Data that all requests and connections of a worker share.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bellwether_core::{Moment, Prng};

use crate::leader::lease::LeaderLeases;
use crate::listen::followed::FollowedListeners;
use bellwether_cluster::Cluster;
use bellwether_cluster::outliers::EventContext;
use bellwether_cluster::pool::Pools;
use bellwether_message::request_id::RequestId;
use bellwether_remote::fleet::link::FleetLink;
use bellwether_snapshot::cell::SnapshotReader;
use bellwether_telemetry::{AccessWriter, Events, ProcessMetrics, Vitals, WorkerId};
use bellwether_wire::{Drain, DrainMember, Toolbox};

/// Data that all requests of a worker share. Created by `app`, once per worker.
#[derive(Debug)]
pub struct Worker {
    /// Number of the worker.
    pub id: WorkerId,
    /// Timers, clock, `date` header.
    pub tools: Toolbox,
    /// Connections to endpoints.
    pub pools: Pools,
    /// Random numbers, seeded once.
    pub rng: RefCell<Prng>,
    /// Current snapshot.
    pub reader: SnapshotReader,
    /// Access log.
    pub log: AccessWriter,
    /// Metrics of the process.
    pub metrics: Arc<ProcessMetrics>,
    /// Log of events.
    pub events: Arc<Events>,
    /// Health of the process itself.
    pub vitals: Arc<Vitals>,
    /// Connection to the store that proxies share.
    pub fleet: FleetLink,
    /// Connections that end when their leader no longer leads.
    pub leases: Rc<LeaderLeases>,
    /// Connections and streams that end when their permission is withdrawn.
    pub reviews: Reviews,
    /// Begins when the worker shuts down: connections that would last longer are cut.
    pub cut_off: Rc<Drain>,
    /// Last time that a large exchange was aborted for lack of memory.
    pub cut: Cell<Moment>,
    /// Wall clock minus monotonic clock, and when they were last compared.
    pub wall: Cell<(Duration, Moment)>,
}

impl Worker {
    /// Time since 1970 at `now`; the clocks are compared once a second.
    pub(crate) fn since_epoch(&self, now: Moment) -> Duration {
        const COMPARE_AFTER: Duration = Duration::from_secs(1);
        let (offset, compared) = self.wall.get();
        if offset != Duration::ZERO && now.since(compared) < COMPARE_AFTER {
            return offset + now.since(Moment::ZERO);
        }
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.wall.set((wall.saturating_sub(now.since(Moment::ZERO)), now));
        wall
    }

    /// Makes open connections, streams and tunnels give up their snapshots. To be called after a new one has been published.
    pub fn release_old_snapshots(&self) {
        self.reviews.listeners.release(&self.reader.current());
        self.reviews.replacement.take().begin();
    }

    /// A cluster as the present snapshot has it.
    pub(crate) fn cluster_now(&self, name: &str) -> Option<Arc<Cluster>> {
        self.reader.current().cluster_named(name).cloned()
    }

    /// Context for a decision about endpoints, under the configuration with this number.
    pub(crate) fn event_cx(&self, generation: u64, now: Moment) -> EventContext<'_> {
        EventContext {
            worker: self.id,
            events: &self.events,
            generation,
            now,
            score: self.vitals.score(),
        }
    }

    /// Creates a request ID for input that could not be parsed.
    pub(super) fn fresh_id(&self, now: Moment) -> RequestId {
        let millis = u64::try_from(self.since_epoch(now).as_millis()).unwrap_or(0);
        RequestId::make(millis, &mut self.rng.borrow_mut())
    }
}

/// Tells the open connections and streams of a worker about changes of the configuration.
#[derive(Debug, Default)]
pub struct Reviews {
    /// Signal to all permits that rules have changed.
    rules: RefCell<Rc<Drain>>,
    /// Signal that the snapshot has been replaced, which a change of endpoints does too.
    replacement: RefCell<Rc<Drain>>,
    pub(crate) listeners: FollowedListeners,
}

impl Reviews {
    /// Makes every permit check itself, also those of connections on which nothing moves.
    pub fn begin(&self) {
        self.rules.take().begin();
    }

    /// Waits for the next signal, which comes as the start of a drain.
    pub(super) fn join(&self) -> DrainMember {
        self.rules.borrow().join()
    }

    /// Waits for the next [`Worker::release_old_snapshots`] in the same way.
    pub(super) fn join_replacement(&self) -> DrainMember {
        self.replacement.borrow().join()
    }
}
