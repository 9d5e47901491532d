//! Admission of requests and of TCP connections: to the process, and to a cluster.
//!
//! Both wait at one point only: for a place at the cluster and one at an endpoint together. A limit of connections is a limit of
//! these places.

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::Operation;
use bellwether_core::limit::RequestClass;
use bellwether_core::overload::Source;
use bellwether_core::queue::fair::Flow;
use bellwether_core::queue::wait_until;
use bellwether_core::shed::{OverloadLevel, Priority};
use bellwether_core::written::Key;
use bellwether_core::{Deadline, Mode, Moment, Reason};

use crate::worker::Worker;
use bellwether_cluster::group::placement::Placement;
use bellwether_cluster::{Ask, Cluster, ClusterSeat, NoPick, Picked, QueueOptions, QueueRejection, Tried};
use bellwether_telemetry::{ShedReason, ShedScope};

/// A place under the limit of the cluster, if it has one, and the first endpoint; or why there is no endpoint.
pub(crate) type Entry = Result<(Option<ClusterSeat>, Picked), NoPick>;

/// Interval at which a waiter looks for new endpoints.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// Longest time for which a slow operation may wait by default.
const LONGEST_DEFAULT_WAIT: Duration = Duration::from_secs(15);

/// Checks that the process can afford more work of this priority.
#[inline]
pub(crate) fn check_overload(worker: &Worker, priority: Priority) -> Result<(), Reason> {
    let danger = worker.tools.overload.danger();
    if danger.level < OverloadLevel::High || danger.admits(priority, &mut worker.rng.borrow_mut()) {
        return Ok(());
    }
    Err(shed(worker, ShedScope::Process, priority, ShedReason::Overload))
}

/// Counts work that is shed, and returns the reason.
pub(crate) fn shed(worker: &Worker, scope: ShedScope, priority: Priority, reason: ShedReason) -> Reason {
    worker.metrics.shed(worker.id, scope, priority, reason);
    match reason {
        ShedReason::Overflow => Reason::Overflow,
        ShedReason::QueueFull => Reason::QueueFull,
        ShedReason::QueueTimeout => Reason::QueueTimeout,
        ShedReason::Overload => Reason::Overload,
    }
}

/// Returns the result of a wait in the queue; none if the leader that it is for changes before.
pub(crate) async fn while_placed<T>(
    placement: Option<&Placement>,
    waiting: impl Future<Output = T>,
) -> Option<T> {
    let Some(placement) = placement else {
        return Some(waiting.await);
    };
    tokio::select! {
        biased;
        result = waiting => Some(result),
        () = placement.outdated() => None,
    }
}

/// A request or a connection before a cluster.
pub(crate) struct Admission<'a> {
    pub(crate) worker: &'a Worker,
    pub(crate) cluster: &'a Cluster,
    pub(crate) ask: &'a Ask<'a>,
    pub(crate) operation: Operation,
    /// Endpoint to which the client is bound, and which it gets unless that is out.
    pub(crate) named: Option<usize>,
    /// The operation and the caller of an HTTP request, if a limit is near.
    pub(crate) source: Option<Source>,
}

impl Admission<'_> {
    /// Takes the places. None if that needs a [`wait`](Self::wait).
    #[inline]
    pub(crate) fn enter(&self) -> Option<Entry> {
        let cluster = self.cluster;
        if !cluster.is_limited() {
            return Some(self.take_places());
        }
        if self.above_adaptive() == Some(Mode::Observe) {
            cluster.metrics.would_reject(self.worker.id);
        }
        // Those that wait are not overtaken.
        (cluster.state.gate().waiting() == 0 && !self.is_held_back()).then(|| self.try_places())?
    }

    /// True if the operation may not have another slot, because other operations need them.
    fn is_held_back(&self) -> bool {
        let now = self.worker.tools.wheel.recent();
        (self.source).is_some_and(|source| self.cluster.holds_back(source.page(), now))
    }

    fn flow(&self) -> Flow {
        self.source.map(Source::flow).unwrap_or_default()
    }

    /// The default time in the queue. The clients of a slow operation expect to wait, and its slots become free only rarely.
    fn default_wait(&self) -> Duration {
        let source = self.source.filter(|_| self.cluster.is_bounded());
        let usual = source.and_then(|source| self.cluster.state.bulkhead().usual_time(source.page()));
        let slow = usual.map_or(Duration::ZERO, |usual| LONGEST_DEFAULT_WAIT.min(2 * usual));
        self.cluster.settings.queue_timeout.max(slow)
    }

    /// True if the cluster has a queue, and the process can afford to use it.
    pub(crate) fn may_wait(&self) -> bool {
        self.cluster.settings.max_queue > 0 && self.worker.tools.level().allows_queueing()
    }

    /// Waits in the queue of the cluster. If its endpoints change meanwhile, the entry is one of the cluster that is returned.
    pub(crate) async fn wait(&self, deadline: Deadline) -> Result<(Entry, Option<Arc<Cluster>>), Reason> {
        let Self {
            worker, cluster, ask, ..
        } = *self;
        if !self.may_wait() {
            return Err(self.refuse(ShedReason::Overflow));
        }
        let wheel = &worker.tools.wheel;
        let since = wheel.now();
        let longest = cluster.settings.queue_timeout;
        let until = match cluster.settings.written.has(Key::QueueTimeout) {
            true => since.plus(deadline.left(since).map_or(longest, |left| left.min(longest))),
            false => wait_until(self.default_wait(), deadline, since),
        };
        let options = QueueOptions {
            priority: ask.priority,
            until,
            capacity: cluster.settings.max_queue,
        };
        let _queued = Queued::new(cluster, worker, since);
        let gate = cluster.state.gate();
        let waiting = gate.wait(self.flow(), options, wheel, || match self.later() {
            _ if self.is_held_back() => {
                gate.shares().hold_back(self.flow());
                None
            }
            Some(later) => Some((self.try_places_in(&later)?, Some(later))),
            None => Some((self.try_places()?, None)),
        });
        let waited = tokio::select! {
            biased;
            waited = waiting => waited,
            never = self.announce_new_endpoints() => match never {},
        };
        waited.map_err(|rejection| match rejection {
            QueueRejection::Full => self.refuse(ShedReason::QueueFull),
            QueueRejection::Late => self.refuse(ShedReason::QueueTimeout),
        })
    }

    /// The cluster of the present snapshot, if it has other endpoints. Members and breakers are numbered for one snapshot.
    fn later(&self) -> Option<Arc<Cluster>> {
        let may_follow = self.ask.among.is_none() && self.ask.guard.is_none();
        let present = self.worker.cluster_now(&self.cluster.name);
        present.filter(|present| may_follow && present.has_other_endpoints_than(self.cluster))
    }

    /// Wakes the queue when the endpoints change, a request without a seat may have ended, or an operation that was held back may have
    /// a slot again, because no place is released then.
    async fn announce_new_endpoints(&self) -> std::convert::Infallible {
        let (wheel, mut known) = (&self.worker.tools.wheel, None);
        loop {
            wheel.sleep_until(wheel.now().plus(LOOK_AGAIN)).await;
            let later = self.later();
            if later.as_ref().map(Arc::as_ptr) != known.as_ref().map(Arc::as_ptr)
                || self.cluster.has_unseated()
                || self.cluster.state.gate().shares().reconsider(self.flow())
            {
                self.cluster.state.gate().freed();
            }
            known = later;
        }
    }

    fn try_places_in(&self, later: &Cluster) -> Option<Entry> {
        let named = self.named.map(|index| self.cluster.endpoints[index].state.id);
        let admission = Admission {
            cluster: later,
            // What was tried are places in the old list.
            ask: &Ask {
                tried: &Tried::new(),
                ..*self.ask
            },
            named: named.and_then(|id| {
                later
                    .endpoints
                    .iter()
                    .position(|endpoint| endpoint.state.id == id)
            }),
            ..*self
        };
        admission.try_places()
    }

    fn try_places(&self) -> Option<Entry> {
        Some(self.take_places()).filter(|entry| !matches!(entry, Err(NoPick::AtLimit)))
    }

    #[inline]
    fn take_places(&self) -> Entry {
        let Self {
            worker,
            cluster,
            ask,
            operation,
            named,
            ..
        } = *self;
        let now = worker.tools.wheel.recent();
        named
            .and_then(|index| cluster.enter_at(index, ask, now))
            .unwrap_or_else(|| cluster.enter(operation, ask, now, &mut worker.rng.borrow_mut()))
    }

    /// Mode of the adaptive limit, if that is in the way. It does not apply to streams and connections.
    fn above_adaptive(&self) -> Option<Mode> {
        let mode = self.cluster.is_above_adaptive(self.ask.priority);
        mode.filter(|_| self.ask.request_class == RequestClass::Brief)
    }

    fn refuse(&self, reason: ShedReason) -> Reason {
        // The adaptive limit is no setting: the cluster is overloaded.
        let reason = match self.above_adaptive() {
            Some(Mode::Enforce) => ShedReason::Overload,
            Some(Mode::Observe) | None => reason,
        };
        shed(self.worker, ShedScope::Cluster, self.ask.priority, reason)
    }
}

/// Counts a waiter until it leaves the queue, also if its client disconnects.
pub(crate) struct Queued<'a> {
    cluster: &'a Cluster,
    worker: &'a Worker,
    since: Moment,
}

impl<'a> Queued<'a> {
    pub(crate) fn new(cluster: &'a Cluster, worker: &'a Worker, since: Moment) -> Self {
        cluster.metrics.queue_joined(worker.id);
        Self {
            cluster,
            worker,
            since,
        }
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        let waited = self.worker.tools.wheel.now().since(self.since);
        self.cluster.metrics.queue_left(self.worker.id, waited);
    }
}
