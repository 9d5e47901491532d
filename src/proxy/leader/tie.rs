//! The tie of an open request, stream or connection to its member, which ends it when it may no longer stay there.
//!
//! What goes on writing holds a [lease](super::lease), and ends with it at once. While that is in doubt its bytes
//! wait, as long as a new write would. Everything is also
//! [reviewed](bellwether_consistency::group::review) every few seconds. Until the first review a tie costs one timer.

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bellwether_consistency::group::review::{GRACE, Open, Review, Verdict};
use bellwether_consistency::group::{CapPreference, LeaderRouting, MemberStatus, Operation};
use bellwether_core::{Moment, Reason};

use crate::leader::lease::{LeaderClaim, LeaseGuard, LeaseState};
use crate::worker::Worker;
use bellwether_cluster::group::placement::Placement;
use bellwether_cluster::group::queue::OpenWriter;
use bellwether_cluster::{Cluster, Endpoint};
use bellwether_net::wheel::Timer;

#[derive(Debug)]
pub(crate) struct Tie {
    worker: Rc<Worker>,
    cluster: Arc<str>,
    /// IDs of the endpoint, and of its member, which outlasts it.
    endpoint: u64,
    member: Option<u64>,
    lease: Option<LeaseGuard>,
    /// Longest wait while the lease is in doubt, and its end. It counts from the first look, because this process may have stood.
    hold: Duration,
    waits_until: Option<Moment>,
    waits: bool,
    /// With `mode: ap` the lease holds although another member claims to lead too.
    bears_conflict: bool,
    writer: Option<OpenWriter>,
    review: Review,
    subject: (Open, Operation),
    timer: Timer,
    /// Bytes that the member had sent at the last review.
    received: u64,
    verdict: Verdict,
}

impl Tie {
    /// Ties the present attempt of a placement to its endpoint.
    pub(crate) fn new(
        worker: &Rc<Worker>,
        cluster: &Cluster,
        index: usize,
        routing: &LeaderRouting,
        open: Open,
    ) -> Box<Self> {
        let wheel = &worker.tools.wheel;
        let review = Review::new(open, routing);
        let timer = wheel.timer();
        timer.set(wheel.recent().plus(review.interval()));
        Box::new(Self {
            worker: Rc::clone(worker),
            cluster: Arc::clone(&cluster.name),
            endpoint: cluster.endpoints[index].state.id,
            member: member_of(cluster, index),
            lease: None,
            hold: Duration::ZERO,
            waits_until: None,
            waits: false,
            bears_conflict: routing.policy.choice == CapPreference::Ap,
            writer: None,
            review,
            subject: (open, routing.operation),
            timer,
            received: 0,
            verdict: Verdict::Stay,
        })
    }

    /// Lets it last only while its member leads, if it was placed there for that reason.
    pub(crate) fn lease(&mut self, placement: &Placement) {
        if self.lease.is_some() || placement.routing().leader().is_none() {
            return;
        }
        let group = &placement.leadership().group;
        match LeaderClaim::for_open(&group.snapshot()).filter(|claim| Some(claim.endpoint) == self.member) {
            Some(claim) => {
                self.hold = placement.leadership().max_wait();
                self.worker.leases.follow(&self.cluster, group);
                self.lease = Some(self.worker.leases.join(&self.cluster, claim));
            }
            None => self.verdict = Verdict::End(Reason::LeaderChanged),
        }
    }

    /// Counts it among the connections that a pause cannot hold, if it may write.
    pub(crate) fn count_writer(&mut self, placement: &Placement) {
        let queue = &placement.leadership().group.queue;
        self.writer = (placement.routing().operation == Operation::Write).then(|| queue.open_writer());
    }

    /// Goes on with the response of an attempt, which a copy at another endpoint may have given.
    pub(crate) fn continue_as(
        &mut self,
        open: Open,
        cluster: &Cluster,
        index: usize,
        routing: &LeaderRouting,
    ) {
        (self.review, self.subject) = (Review::new(open, routing), (open, routing.operation));
        if self.endpoint != cluster.endpoints[index].state.id {
            (self.endpoint, self.member) = (cluster.endpoints[index].state.id, member_of(cluster, index));
        }
        if open == Open::Transfer {
            (self.lease, self.waits) = (None, false);
        }
    }

    /// The reason for ending it now; otherwise the task is woken to ask again. `received` counts the bytes of the member.
    pub(crate) fn poll_ended(&mut self, task: &mut Context<'_>, received: u64) -> Option<Reason> {
        if let Some(lease) = &self.lease {
            // The clock is read again, because the cached time of a worker that has slept is old.
            let now = self.worker.tools.wheel.now();
            let state = lease.poll_state(now, task);
            if state != LeaseState::Revoked && lease.is_disputed() && !self.bears_conflict {
                return Some(Reason::LeaderConflict);
            }
            let until = (state != LeaseState::Valid).then(|| self.waits_until.unwrap_or(now.plus(self.hold)));
            self.waits_until = until;
            let had_waited = std::mem::replace(&mut self.waits, until.is_some_and(|until| now < until));
            match (state, until) {
                (LeaseState::Revoked, _) => return Some(Reason::LeaderChanged),
                (_, Some(until)) if self.waits => {
                    self.timer.set(until);
                    if self.timer.poll_expired(task).is_ready() {
                        task.waker().wake_by_ref();
                    }
                    return None;
                }
                (LeaseState::InDoubt, _) => return Some(Reason::LeaderChanged),
                _ if had_waited => self.timer.set(now.plus(self.review.interval())),
                _ => {}
            }
        }
        while !matches!(self.verdict, Verdict::End(_)) && self.timer.poll_expired(task).is_ready() {
            let now = self.worker.tools.wheel.now();
            let has_sent = std::mem::replace(&mut self.received, received) != received;
            self.verdict = self.look(has_sent, now).unwrap_or(Verdict::Stay);
            self.timer.set(now.plus(self.review.interval()));
        }
        match self.verdict {
            Verdict::End(reason) => Some(reason),
            _ => None,
        }
    }

    /// True if no bytes may move, as of the last [`poll_ended`](Self::poll_ended).
    pub(crate) const fn waits(&self) -> bool {
        self.waits
    }

    /// The reason for ending a connection in its next pause.
    pub(crate) const fn ends_in_pause(&self) -> Option<Reason> {
        match self.verdict {
            Verdict::EndInPause(reason) => Some(reason),
            _ => None,
        }
    }

    /// Reviews it by the present configuration; none if that no longer has the group.
    #[cold]
    fn look(&mut self, has_sent: bool, now: Moment) -> Option<Verdict> {
        let snapshot = self.worker.reader.current();
        let cluster = snapshot.cluster_named(&self.cluster)?;
        let group = cluster.leadership.as_ref()?.group.snapshot();
        let own = cluster
            .endpoints
            .iter()
            .find(|endpoint| endpoint.state.id == self.endpoint);
        let member = group
            .member(0, self.endpoint)
            .or_else(|| group.with_id(self.member?));
        // An application may keep a read waiting for its stopped database. Whatever else is open there ends with that database.
        let has_stopped =
            |member| self.subject == (Open::Request, Operation::Read) && group.has_stopped(member);
        let is_down = member.is_none_or(|member| {
            group.is_silent(cluster, member, now) || group.is_frozen(member) || has_stopped(member)
        }) || own.is_some_and(Endpoint::is_down);
        let status = |other| {
            let refuses = |index: usize| {
                cluster.endpoints[index]
                    .state
                    .last_response
                    .refused_within(GRACE, now)
            };
            match group.status(cluster, other, now) {
                // A client that was sent there would only come back.
                _ if group.endpoints(&cluster.endpoints, other).all(refuses) => MemberStatus::Out,
                // Only a new connection brings it back.
                MemberStatus::ProbeDue => MemberStatus::InService,
                status => status,
            }
        };
        Some(
            self.review
                .look(&group.view, member, status, (is_down, has_sent), now),
        )
    }
}

fn member_of(cluster: &Cluster, index: usize) -> Option<u64> {
    let group = cluster.leadership.as_ref()?.group.snapshot();
    group.id(group.member(index, cluster.endpoints[index].state.id)?)
}

/// Returns the result of `work`, unless the tie ends it before.
pub(crate) async fn while_tied<F: Future>(mut tie: Option<&mut Tie>, work: F) -> Result<F::Output, Reason> {
    let mut work = pin!(work);
    poll_fn(
        |task| match tie.as_mut().and_then(|tie| tie.poll_ended(task, 0)) {
            Some(reason) => Poll::Ready(Err(reason)),
            None if tie.as_ref().is_some_and(|tie| tie.waits()) => Poll::Pending,
            None => work.as_mut().poll(task).map(Ok),
        },
    )
    .await
}
