//! Admission of requests and of TCP connections: to the process, and to a cluster.
//!
//! Both wait at one point only: for a place at the cluster and one at an endpoint together. A limit of connections is a limit of
//! these places.

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::Operation;
use bellwether_core::bulkhead::Target;
use bellwether_core::limit::RequestClass;
use bellwether_core::overload::Source;
use bellwether_core::queue::fair::Flow;
use bellwether_core::queue::order::Fate;
use bellwether_core::queue::wait_until;
use bellwether_core::shed::{OverloadLevel, Priority};
use bellwether_core::written::Key;
use bellwether_core::{Deadline, Mode, Moment, Reason};

use crate::worker::Worker;
use bellwether_cluster::group::placement::Placement;
use bellwether_cluster::{
    Ask, Cluster, ClusterSeat, NoPick, Picked, QueueOptions, QueueRejection, Tried, Turn,
};
use bellwether_telemetry::{ShedReason, ShedScope};

/// A place under the limit of the cluster, if it has one, and the first endpoint; or why there is no endpoint.
pub(crate) type Entry = Result<(Option<ClusterSeat>, Picked), NoPick>;

/// Interval at which a waiter looks for new endpoints.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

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
    pub(crate) source: Option<(Source, Target<'a>)>,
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
        match (cluster.state.gate().waiting() == 0).then(|| self.turn())? {
            Turn::Entered(entry) => Some(entry),
            Turn::Full | Turn::HeldBack => None,
        }
    }

    /// Takes the places, unless other operations need them.
    fn turn(&self) -> Turn<Entry> {
        let (cluster, now) = (self.cluster, self.worker.tools.wheel.recent());
        let target = self.source.map(|(_, target)| target);
        let is_held_back = target.is_some_and(|target| cluster.holds_back(target, now));
        if let Some((culprit, may_pass)) = target.and_then(|target| cluster.culprit(target, self.ask, now))
            && (may_pass || !is_held_back)
            && self.named != Some(culprit as usize)
        {
            let tried = (self.ask.tried.iter().copied().chain([culprit])).collect();
            let ask = &Ask {
                tried: &tried,
                ..*self.ask
            };
            if let Ok(places) = (Admission { ask, ..*self }).take_places() {
                return Turn::Entered(Ok(places));
            }
        }
        match is_held_back {
            true => Turn::HeldBack,
            false => self.try_places().map_or(Turn::Full, Turn::Entered),
        }
    }

    fn flow(&self) -> Flow {
        self.source.map(|(source, _)| source.flow()).unwrap_or_default()
    }

    /// True if the cluster has a queue, and the process can afford to use it.
    pub(crate) fn may_wait(&self) -> bool {
        self.cluster.settings.max_queue > 0 && self.worker.tools.level().allows_queueing()
    }

    /// Waits in the queue of the cluster. If its endpoints change meanwhile, the entry is one of the cluster that is returned.
    pub(crate) async fn wait(
        &self,
        deadline: Deadline,
        has_fallback: bool,
    ) -> Result<(Entry, Option<Arc<Cluster>>), Reason> {
        let Self {
            worker, cluster, ask, ..
        } = *self;
        if !self.may_wait() {
            return Err(self.refuse(ShedReason::Overflow));
        }
        let wheel = &worker.tools.wheel;
        let since = wheel.now();
        let longest = match has_fallback {
            true => cluster.settings.short_wait(),
            false => cluster.settings.queue_timeout,
        };
        let until = match cluster.settings.written.has(Key::QueueTimeout) {
            true => since.plus(deadline.left(since).map_or(longest, |left| left.min(longest))),
            false => wait_until(longest, deadline, since),
        };
        let options = QueueOptions {
            priority: ask.priority,
            until,
            capacity: cluster.settings.max_queue,
            is_overloaded: false,
        };
        let _queued = Queued::new(cluster, worker, since);
        let gate = cluster.state.gate();
        let mut unserved = Unserved {
            admission: self,
            since: Some(since),
        };
        let waiting = gate.wait(self.flow(), options, wheel, || {
            let later = self.later();
            match later
                .as_ref()
                .map_or_else(|| self.turn(), |later| self.turn_in(later))
            {
                Turn::Entered(entry) => Turn::Entered((entry, later)),
                Turn::Full => Turn::Full,
                Turn::HeldBack => Turn::HeldBack,
            }
        });
        let waited = tokio::select! {
            biased;
            waited = waiting => waited,
            never = self.announce_new_endpoints() => match never {},
        };
        if !matches!(waited, Err(QueueRejection::Late)) {
            unserved.since = None;
        }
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

    fn turn_in(&self, later: &Cluster) -> Turn<Entry> {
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
        admission.turn()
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
            .and_then(|index| cluster.enter_at(index, operation, ask, now))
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

/// Tells the queue of a waiter whose time has run out, or whose client has disconnected.
struct Unserved<'a> {
    admission: &'a Admission<'a>,
    /// Start of the wait; none if it has ended in another way.
    since: Option<Moment>,
}

impl Drop for Unserved<'_> {
    fn drop(&mut self) {
        let Admission {
            worker, cluster, ask, ..
        } = self.admission;
        if let Some(since) = self.since {
            let now = worker.tools.wheel.now();
            cluster.state.gate().record(ask.priority, Fate::Lost, since, now);
        }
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
