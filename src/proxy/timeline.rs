//! The [`Timeline`] of a request or a TCP connection, and the reason for the choice of an endpoint.
//!
//! Invariant: a timeline exists only if a tap was open at the arrival, or from the first attempt that fails or is hedged. Any
//! other request pays for it with one relaxed load and a few tests of a pointer.

use std::cell::{OnceCell, RefCell, RefMut};
use std::future::poll_fn;
use std::pin::Pin;

use bellwether_consistency::group::{Basis, ConsistencyLevel, Member, Operation, Set};
use bellwether_core::Moment;

use crate::worker::Worker;
use bellwether_cluster::group::placement::Placement;
use bellwether_cluster::{Cluster, Picked};
use bellwether_telemetry::{AttemptKind, AttemptRecord, Timeline, WaitKind};

/// A timeline that is allocated when it is needed. Hedged attempts share it.
#[derive(Debug, Default)]
pub(crate) struct LazyTimeline(OnceCell<Box<RefCell<Timeline>>>);

impl LazyTimeline {
    /// The timeline of something that arrives while a tap is open.
    #[cold]
    pub(crate) fn watched() -> Self {
        let timeline = Self::default();
        timeline.start().is_watched = true;
        timeline
    }

    #[inline]
    pub(crate) fn is_started(&self) -> bool {
        self.0.get().is_some()
    }

    #[cold]
    pub(crate) fn start(&self) -> RefMut<'_, Timeline> {
        self.0.get_or_init(Box::default).borrow_mut()
    }

    /// The timeline, for what only a tap shows.
    #[inline]
    pub(crate) fn for_tap(&self) -> Option<RefMut<'_, Timeline>> {
        Some(self.0.get()?.borrow_mut()).filter(|timeline| timeline.is_watched)
    }

    #[inline]
    pub(crate) fn begin_wait(&self, worker: &Worker, kind: WaitKind) {
        if let Some(mut timeline) = self.for_tap() {
            timeline.begin_wait(kind, worker.tools.wheel.now());
        }
    }

    #[inline]
    pub(crate) fn end_wait(&self, worker: &Worker) {
        if let Some(mut timeline) = self.for_tap() {
            timeline.end_wait(worker.tools.wheel.now());
        }
    }

    /// Ends the wait for a step that is usually ready at once. On a busy machine that takes time too, but is no wait.
    #[inline]
    pub(crate) fn end_wait_if(&self, worker: &Worker, has_waited: bool) {
        if has_waited {
            self.end_wait(worker);
        } else if let Some(mut timeline) = self.for_tap() {
            timeline.discard_wait();
        }
    }

    /// Records what a cluster with a leader is asked for.
    #[inline]
    pub(crate) fn promised(&self, operation: Operation, level: ConsistencyLevel) {
        if let Some(mut timeline) = self.for_tap() {
            (timeline.operation, timeline.consistency) = match operation {
                Operation::Read => ("read", level.name()),
                Operation::Write => ("write", ""),
            };
        }
    }

    #[cold]
    pub(crate) fn begin_attempt(&self, kind: AttemptKind, pick: &PickFacts<'_>, now: Moment) {
        let mut timeline = self.start();
        let mut attempt = attempt_at(pick.cluster, pick.picked.index, kind, now);
        if timeline.is_watched {
            attempt.chosen_by = pick.chosen_by();
        }
        timeline.begin_attempt(attempt);
    }

    /// Starts the timeline after the fact, with the only attempt so far. One that has attempts stays as it is.
    #[cold]
    pub(crate) fn catch_up(&self, kind: AttemptKind, cluster: &Cluster, index: usize, began: Moment) {
        let mut timeline = self.start();
        if !timeline.has_attempts() {
            timeline.begin_attempt(attempt_at(cluster, index, kind, began));
        }
    }

    /// Ends the timeline, if there is one.
    #[inline]
    pub(crate) fn finish(&self, arrived: Moment, now: Moment) -> Option<RefMut<'_, Timeline>> {
        let mut timeline = self.0.get()?.borrow_mut();
        timeline.finish(arrived, now);
        Some(timeline)
    }
}

/// Runs a step, and also returns whether it had to wait.
pub(crate) fn noting_wait<F: Future>(mut step: Pin<&mut F>) -> impl Future<Output = (F::Output, bool)> {
    let mut has_waited = false;
    poll_fn(move |task| {
        let polled = step.as_mut().poll(task);
        has_waited |= polled.is_pending();
        polled.map(|output| (output, has_waited))
    })
}

fn attempt_at(cluster: &Cluster, index: usize, kind: AttemptKind, began: Moment) -> AttemptRecord {
    AttemptRecord::new(&cluster.name, &cluster.endpoints[index].label, kind, began)
}

/// A pick that has just been made, and what went into it.
pub(crate) struct PickFacts<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) picked: &'a Picked,
    pub(crate) tried: &'a [u32],
    pub(crate) among: Option<&'a Set>,
    pub(crate) hash: Option<u64>,
    pub(crate) placement: Option<&'a Placement>,
    /// Word for a rule of the protocol that has named the endpoint.
    pub(crate) named_by: Option<&'static str>,
}

impl PickFacts<'_> {
    /// Word for the narrowest rule behind the pick.
    fn chosen_by(&self) -> &'static str {
        let policy = self.cluster.balancer.policy();
        if self.picked.probe.is_some() {
            "ejection_probe"
        } else if let Some(rule) = self.named_by {
            rule
        } else if (self.placement).is_some_and(|placement| placement.routing().leader().is_some()) {
            "leader"
        } else if !self.cluster.endpoints[self.picked.index].is_usable() {
            "panic"
        } else if let Some(rule) = self.by_freshness() {
            rule
        } else if self.cluster.endpoints.len() == 1 {
            "only_endpoint"
        } else if !self.has_alternative() {
            "only_one_left"
        } else if policy.is_hashing() && self.hash.is_none() {
            "no_hash_key"
        } else {
            policy.name()
        }
    }

    fn by_freshness(&self) -> Option<&'static str> {
        let placement = self.placement?;
        let routing = placement.routing();
        match routing.basis() {
            Basis::Degraded(_) => Some("degraded"),
            Basis::Unproven => Some("maybe_fresh"),
            Basis::Proven if routing.policy.level != ConsistencyLevel::Eventual => Some("fresh_enough"),
            Basis::Proven | Basis::Leader(_) => None,
        }
    }

    /// True if another endpoint in service was allowed.
    fn has_alternative(&self) -> bool {
        (0..=u16::MAX)
            .zip(&self.cluster.endpoints)
            .any(|(other, endpoint)| {
                usize::from(other) != self.picked.index
                    && endpoint.weight > 0
                    && endpoint.is_usable()
                    && !self.tried.contains(&other.into())
                    && self.among.is_none_or(|among| among.contains(Member(other)))
            })
    }
}
