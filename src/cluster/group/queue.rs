//! Queue of requests that wait for the leader of a group, over all workers.
//!
//! [`Hold`] decides which requests wait, for how long and in which order; the queue keeps them. There is one queue for all
//! workers, because all requests will go to one leader. A released request gets a [`Pass`], which counts it as running
//! until the pass is dropped.
//!
//! Invariants: with a leader and an empty queue a request reads one atomic; a request that leaves while it is released makes
//! room for the next.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bellwether_consistency::group::hold::{Hold, HoldDecision, HoldLimits, HoldRefusal};
use bellwether_core::{Mode, Moment, Phase};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use bellwether_message::replay::{ContentFailure, Replay};
use bellwether_net::wheel::Wheel;

/// Interval at which a waiting request checks its time limit, and whether more requests may be released.
const LOOK_AGAIN: Duration = Duration::from_millis(200);

/// Requests that wait for a leader.
#[derive(Debug, Default)]
pub struct LeaderQueue {
    /// True if new requests have to ask: others wait, or there is no leader.
    is_busy: AtomicBool,
    /// Id of the endpoint that leads but fails its health check; 0 for none.
    failing: AtomicU64,
    /// Time until which the leader is known to be only stalling, in nanoseconds.
    stalled_until: AtomicU64,
    /// Has a further owner for each open connection that may write.
    writers: Arc<()>,
    inner: Mutex<LeaderQueueState>,
}

/// The client of a request or connection that waits.
pub trait WaitingClient {
    /// Called before each wait.
    fn begins_to_wait(&mut self);

    /// Number of bytes that the client will send, if that is known.
    fn size(&self) -> Option<u64>;

    /// Number of its bytes that are kept.
    fn kept(&self) -> u64;

    /// Waits for further bytes, unless more than `most` are kept, and returns the number of all. Fails if it cannot wait on.
    fn read_ahead(&mut self, most: u64) -> impl Future<Output = Result<u64, HoldRefusal>>;

    /// True if the client is known to have left during the wait.
    fn has_left(&self) -> bool;
}

/// The client of an HTTP request.
#[derive(Debug)]
pub struct WaitingRequest<'a> {
    size: Option<u64>,
    body: &'a Replay,
    phase: &'a Cell<Phase>,
}

impl<'a> WaitingRequest<'a> {
    /// `size` is that of the body, if known.
    pub const fn new(size: Option<u64>, body: &'a Replay, phase: &'a Cell<Phase>) -> Self {
        Self { size, body, phase }
    }
}

impl WaitingClient for WaitingRequest<'_> {
    fn begins_to_wait(&mut self) {
        self.phase.set(Phase::Queue);
    }

    fn size(&self) -> Option<u64> {
        self.size
    }

    fn kept(&self) -> u64 {
        self.body.received()
    }

    async fn read_ahead(&mut self, most: u64) -> Result<u64, HoldRefusal> {
        self.body.read_ahead(most).await.map_err(|failure| match failure {
            ContentFailure::TooLarge => HoldRefusal::BodyTooLarge,
            ContentFailure::Gone | ContentFailure::Malformed => HoldRefusal::ClientGone,
        })
    }

    fn has_left(&self) -> bool {
        self.body.failure().is_some() || self.body.is_abandoned()
    }
}

/// An open connection that may write, which no pause holds. It is counted until this is dropped.
#[derive(Debug)]
pub struct OpenWriter {
    _counted: Arc<()>,
}

#[derive(Debug, Default)]
struct LeaderQueueState {
    hold: Hold,
    waiting: VecDeque<Waiter>,
    /// Number of released requests that have not ended.
    under_way: u32,
    last: u64,
}

impl LeaderQueueState {
    /// Place of a request in the queue, which is sorted by number; none if it has been released.
    fn place_of(&self, number: u64) -> Option<usize> {
        self.waiting
            .binary_search_by_key(&number, |waiter| waiter.number)
            .ok()
    }
}

#[derive(Debug)]
struct Waiter {
    number: u64,
    body: u64,
    go: oneshot::Sender<()>,
}

/// Permission of a request that has waited to go to the leader. Requests that did not wait need none.
#[derive(Debug)]
pub struct Pass {
    queue: Arc<LeaderQueue>,
    limits: HoldLimits,
    wheel: Wheel,
    has_missed_leader: bool,
}

/// State of a queue, for people and metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueStatus {
    /// Number of waiting requests.
    pub waiting: u32,
    /// Size of their bodies.
    pub bytes: u64,
    /// Number of requests that have ever waited.
    pub held: u64,
    /// True if an operator has paused the group.
    pub paused: bool,
}

impl LeaderQueue {
    /// True if a request has to [wait](Self::hold) although there is a leader: others wait before it, or an operator
    /// has paused the group.
    pub fn is_busy(&self) -> bool {
        // Ordering: Relaxed; a request that just misses the first of the queue overtakes it, as if it had come earlier.
        self.is_busy.load(Ordering::Relaxed)
    }

    /// Sets whether there is a leader. That is asked under the lock, so that no thread overwrites a newer answer with its older one.
    pub(crate) fn set_leader(&self, has_leader: impl FnOnce() -> bool, limits: &HoldLimits, now: Moment) {
        let mut inner = self.inner.lock();
        if has_leader() {
            inner.hold.leader(now);
        } else {
            inner.hold.leaderless(limits, now);
        }
        self.release(&mut inner, limits, now);
    }

    /// Sets the time until which the leader is known to be only stalling; none if it is not stalling `now`.
    pub fn set_stall(&self, until: Option<Moment>, now: Moment) {
        let before = self.stalled_until();
        let until = until.unwrap_or(before.min(now));
        if until != before {
            self.inner.lock().hold.stall(until);
            // Ordering: Relaxed, here and below; a lone value that waiting requests read again and again.
            self.stalled_until.store(until.as_nanos(), Ordering::Relaxed);
        }
    }

    /// True if the leader is only stalling.
    pub fn is_stalled(&self, now: Moment) -> bool {
        now < self.stalled_until()
    }

    /// End of the present or last stall. A wait for the leader counts from then, if it began earlier.
    pub(super) fn stalled_until(&self) -> Moment {
        Moment::from_nanos(self.stalled_until.load(Ordering::Relaxed))
    }

    /// Names the leader that has to pass its health check before requests go. True if the queue needs an update then.
    pub(super) fn await_check_of(&self, leader: Option<u64>) -> bool {
        // Ordering: Relaxed, here and below; the update takes the lock.
        self.failing.swap(leader.unwrap_or(0), Ordering::Relaxed) != 0 || leader.is_some()
    }

    pub(super) fn awaits_check_of(&self, leader: Option<u64>) -> bool {
        leader == Some(self.failing.load(Ordering::Relaxed))
    }

    /// Counts an open connection that may write.
    pub fn open_writer(&self) -> OpenWriter {
        OpenWriter {
            _counted: Arc::clone(&self.writers),
        }
    }

    /// Number of open connections that may write.
    pub fn open_writers(&self) -> usize {
        Arc::strong_count(&self.writers) - 1
    }

    /// Pauses the group: requests wait from now on, `most` at the longest.
    pub fn pause(&self, limits: &HoldLimits, most: Duration, now: Moment) {
        let mut inner = self.inner.lock();
        inner.hold.pause(most, now);
        self.release(&mut inner, limits, now);
    }

    /// Ends a pause. The requests go with the next [`set_leader`](Self::set_leader).
    pub fn resume(&self) {
        self.inner.lock().hold.resume();
    }

    /// True if an operator has paused the group.
    pub fn is_paused(&self, now: Moment) -> bool {
        self.is_busy() && self.inner.lock().hold.is_paused(now)
    }

    /// True if a request without a body would wait if it came now.
    pub fn would_hold(&self, limits: &HoldLimits, now: Moment) -> bool {
        let mut hold = self.inner.lock().hold.clone();
        !matches!(
            hold.admit(limits, Mode::Observe, None, now),
            HoldDecision::Refuse(_)
        )
    }

    /// State of the queue.
    pub fn standing(&self, now: Moment) -> QueueStatus {
        let inner = self.inner.lock();
        QueueStatus {
            waiting: inner.hold.waiting(),
            bytes: inner.hold.bytes(),
            held: inner.hold.held(),
            paused: inner.hold.is_paused(now),
        }
    }

    /// Number of requests that were refused or gave up for this reason.
    pub fn count(&self, why: HoldRefusal) -> u64 {
        self.inner.lock().hold.count(why)
    }

    /// Waits until the client may go to the leader. Returns at once, without a pass, if there is a leader and nobody else
    /// waits. The client's own limit, `until`, may move while it waits.
    ///
    /// # Errors
    /// Reason why the client did not wait, or gave up. Dropping the future leaves the queue.
    pub(super) async fn hold(
        this: &Arc<Self>,
        limits: &HoldLimits,
        client: &mut impl WaitingClient,
        until: impl Fn() -> Moment,
        wheel: &Wheel,
    ) -> Result<Option<Pass>, HoldRefusal> {
        let now = wheel.now();
        let size = client.size();
        let (standing, end, why) = {
            let mut inner = this.inner.lock();
            match inner.hold.admit(limits, Mode::Enforce, size, now) {
                HoldDecision::Go => return Ok(None),
                HoldDecision::Refuse(why) => return Err(why),
                // Only with `Mode::Observe`.
                HoldDecision::Would => return Err(HoldRefusal::WindowExceeded),
                HoldDecision::Wait(end, why) => {
                    let (go, told) = oneshot::channel();
                    inner.last += 1;
                    let number = inner.last;
                    let body = limits.kept(size);
                    inner.waiting.push_back(Waiter { number, body, go });
                    this.release(&mut inner, limits, now);
                    let standing = Stand {
                        queue: Arc::clone(this),
                        number,
                        told: Some(told),
                        why: HoldRefusal::ClientGone,
                    };
                    (standing, end, why)
                }
            }
        };
        let mut standing = standing;
        let Some(mut told) = standing.told.take() else {
            return Err(why);
        };
        let expired = async {
            loop {
                let end = end.max(this.stalled_until().plus(limits.max_wait));
                let (end, why) = match until() {
                    own if own < end => (own, HoldRefusal::WindowExceeded),
                    _ => (end, why),
                };
                if wheel.now() >= end {
                    return why;
                }
                // The release widens with time, also while no response arrives that would set it off.
                wheel.sleep_until(end.min(wheel.now().plus(LOOK_AGAIN))).await;
                this.release(&mut this.inner.lock(), limits, wheel.now());
            }
        };
        let why = tokio::select! {
            biased;
            told = &mut told => told.err().map(|_| why),
            why = expired => Some(why),
            why = standing.read_ahead(client, limits), if size.is_none() => Some(why),
        };
        if let Some(why) = why
            && told.try_recv().is_err()
        {
            standing.why = why;
            return Err(why);
        }
        standing.number = 0;
        Ok(Some(Pass {
            queue: Arc::clone(this),
            limits: *limits,
            wheel: wheel.clone(),
            has_missed_leader: false,
        }))
    }

    /// Releases the requests that may go.
    fn release(&self, inner: &mut LeaderQueueState, limits: &HoldLimits, now: Moment) {
        let mut may_go = inner.hold.release(limits, inner.under_way, now);
        while may_go > 0
            && let Some(next) = inner.waiting.pop_front()
        {
            inner.hold.went(next.body, now);
            inner.under_way += 1;
            if next.go.send(()).is_err() {
                // The request left at this moment and has gone nowhere.
                inner.under_way -= 1;
                may_go = inner.hold.release(limits, inner.under_way, now);
                continue;
            }
            may_go -= 1;
        }
        let is_busy = inner.hold.is_holding() || !inner.waiting.is_empty();
        // Ordering: Relaxed; under the lock, and only a hint outside of it.
        self.is_busy.store(is_busy, Ordering::Relaxed);
    }
}

/// Place of a request in the queue. Dropping it leaves the queue.
struct Stand {
    queue: Arc<LeaderQueue>,
    /// 0 after the request has left the queue.
    number: u64,
    told: Option<oneshot::Receiver<()>>,
    why: HoldRefusal,
}

impl Stand {
    /// Reads the beginning of a body and counts it. Returns only if the request cannot go on waiting.
    async fn read_ahead(&self, client: &mut impl WaitingClient, limits: &HoldLimits) -> HoldRefusal {
        let mut kept = client.kept();
        loop {
            if let Err(why) = self.grow(kept, limits) {
                return why;
            }
            match client.read_ahead(limits.max_body).await {
                Ok(more) => kept = more,
                Err(why) => return why,
            }
        }
    }

    fn grow(&self, kept: u64, limits: &HoldLimits) -> Result<(), HoldRefusal> {
        let inner = &mut *self.queue.inner.lock();
        if let Some(place) = inner.place_of(self.number) {
            let waiter = &mut inner.waiting[place];
            inner.hold.grow(limits, waiter.body, kept)?;
            waiter.body = kept;
        }
        Ok(())
    }
}

impl Drop for Stand {
    fn drop(&mut self) {
        if self.number == 0 {
            return;
        }
        let mut inner = self.queue.inner.lock();
        let place = inner.place_of(self.number);
        // A request that was released at this moment is no longer in the queue, and has no pass either.
        match place.and_then(|place| inner.waiting.remove(place)) {
            Some(waiter) => inner.hold.left(waiter.body, self.why),
            None => inner.under_way = inner.under_way.saturating_sub(1),
        }
    }
}

impl Pass {
    /// Notes that no leader was there, so that the others wait for the next one.
    pub(crate) fn failed(mut self) {
        self.has_missed_leader = true;
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        let now = self.wheel.now();
        let mut inner = self.queue.inner.lock();
        inner.under_way = inner.under_way.saturating_sub(1);
        if self.has_missed_leader {
            inner.hold.failed();
        }
        self.queue.release(&mut inner, &self.limits, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_saw_no_leader_does_not_undo_the_news_of_one() {
        let (queue, limits) = (LeaderQueue::default(), HoldLimits::default());
        let (announced, announcement) = std::sync::mpsc::channel();
        std::thread::scope(|threads| {
            let overtaken = || {
                threads.spawn(|| {
                    queue.set_leader(|| true, &limits, Moment::ZERO);
                    announced.send(()).unwrap();
                });
                assert!(announcement.recv_timeout(Duration::from_millis(100)).is_err());
                false
            };
            queue.set_leader(overtaken, &limits, Moment::ZERO);
        });
        assert!(!queue.is_busy());
    }
}
