//! Gate of a cluster: the places under its limits, and the queue of requests that wait for one.
//!
//! A `ClusterSeat` is a place at the cluster or at one of its endpoints. All workers share the counts. Dropping a seat
//! wakes the waiter that is next by priority, [fairness](bellwether_core::queue::fair) and time; it is not handed the place, because only the waiter knows which
//! endpoint can serve it. Waiting costs a lock and an allocation, but only when a limit is reached; a seat costs two
//! atomic operations, and without a limit there is no seat.
//!
//! Invariants: a notification that reaches no waiter would be lost, so every waiter that leaves the queue, served or not, wakes
//! the next one; and a place that becomes free between a waiter's last try and its sleep is seen by one of the two sides
//! ([`LineLength`]).

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};

use bellwether_core::Moment;
use bellwether_core::queue::fair::{Flow, Holders, Shares};
use bellwether_core::queue::line::{Line, LineLength, Spot};
use bellwether_core::queue::order::{Fate, STANDING};
use bellwether_core::shed::Priority;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::ClusterSettings;
use bellwether_net::clock::Clock;
use bellwether_net::wheel::Wheel;

/// Queue of the requests that wait for a place in a cluster.
#[derive(Debug, Default)]
pub struct RequestQueue {
    /// Number of waiters, so that a release without waiters does not take the lock.
    waiting: LineLength,
    line: LazyLock<Box<Mutex<Line<Waiter>>>>,
    shares: LazyLock<Box<Shares>>,
    /// Allocated when the first request has to wait.
    holders: OnceLock<Box<Mutex<Holders>>>,
    /// Clock, set by the first waiter for the releases that wake others.
    clock: OnceLock<Clock>,
}

/// Limits of the latest configuration. A request that has waited since an earlier one may use them if they are higher, or it
/// would hold up the queue.
// Ordering: Relaxed; lone values.
#[derive(Debug, Default)]
pub(super) struct LatestLimits {
    cluster: AtomicU32,
    endpoint: AtomicU32,
    connections: AtomicU32,
}

impl LatestLimits {
    pub(super) fn set(&self, settings: &ClusterSettings) {
        self.cluster
            .store(settings.max_in_flight.unwrap_or(u32::MAX), Ordering::Relaxed);
        self.endpoint.store(
            settings.max_in_flight_per_endpoint.unwrap_or(u32::MAX),
            Ordering::Relaxed,
        );
        self.connections
            .store(settings.max_connections.unwrap_or(u32::MAX), Ordering::Relaxed);
    }

    pub(super) fn of_connections(&self, own: &ClusterSettings) -> Option<u32> {
        Some(own.max_connections?.max(self.connections.load(Ordering::Relaxed)))
    }

    pub(super) fn of_cluster(&self, own: &ClusterSettings) -> Option<u32> {
        Some(own.max_in_flight?.max(self.cluster.load(Ordering::Relaxed)))
    }

    pub(super) fn of_endpoint(&self, own: &ClusterSettings) -> Option<u32> {
        Some(
            own.max_in_flight_per_endpoint?
                .max(self.endpoint.load(Ordering::Relaxed)),
        )
    }
}

type Waiter = (Flow, Arc<QueuedRequest>);

/// Notification of one waiter.
#[derive(Debug, Default)]
struct QueuedRequest {
    something: Notify,
    /// True if the waiter was removed from the queue.
    out: AtomicBool,
    /// True if the waiter itself has been held back. [`Shares`] counts different operations in one entry, and a healthy one must
    /// not be passed over because it has the entry of one that hangs.
    was_held_back: AtomicBool,
}

impl QueuedRequest {
    fn try_again(&self) {
        self.something.notify_one();
    }

    fn put_out((_, this): Waiter) {
        // Ordering: the notification behind it publishes it.
        this.out.store(true, Ordering::Relaxed);
        this.something.notify_one();
    }
}

/// Result of a waiter's try to get a place.
#[derive(Debug)]
pub enum Turn<T> {
    /// It has a place.
    Entered(T),
    /// No place is free.
    Full,
    /// Its operation may not have another place, so the next waiter should try.
    HeldBack,
}

/// Reason why a request stopped waiting without a place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueueRejection {
    /// The queue is full.
    Full,
    /// The time limit has passed.
    Late,
}

/// Conditions under which a request waits.
#[derive(Debug, Clone, Copy)]
pub struct QueueOptions {
    /// Priority in the queue.
    pub priority: Priority,
    /// End of the waiting time.
    pub until: Moment,
    /// Number of waiters at which the queue is full.
    pub capacity: u32,
    /// True if clients are already known to give up, so that the newest request is served first from the start.
    pub is_overloaded: bool,
}

impl RequestQueue {
    /// Learns how a request has ended that joined the queue at `since`, which decides the [order](bellwether_core::queue::order).
    pub fn record(&self, priority: Priority, fate: Fate, since: Moment, now: Moment) {
        if self.waiting() > 0 {
            self.line.lock().record(priority, fate, since, now);
        }
    }

    /// True if waiting requests are being lost.
    pub fn is_overloaded(&self) -> bool {
        self.waiting() > 0 && self.line.lock().is_overloaded()
    }

    /// Number of waiters.
    pub fn waiting(&self) -> u32 {
        self.waiting.count()
    }

    /// Who holds the slots for which the queue waits. Whoever takes one counts it here.
    pub fn shares(&self) -> &Shares {
        &self.shares
    }

    /// Takes a request that has to wait, so that the status can name who holds most of the slots.
    pub fn note_holders(
        &self,
        flow: Flow,
        operation: (&str, &str),
        caller: impl FnOnce() -> String,
        now: Moment,
    ) {
        let mut holders = self.holders.get_or_init(Box::default).lock();
        holders.note(self.shares.held(flow), operation, caller, now);
    }

    /// True if a request has ever had to wait.
    pub(super) fn has_had_waiters(&self) -> bool {
        self.holders.get().is_some()
    }

    /// Sentences that name who holds most of the slots, if anybody does.
    pub fn describe_holders(&self, now: Moment) -> Option<String> {
        self.holders.get()?.lock().describe(now)
    }

    /// Waits until `enter` finds a place, behind the flows that hold fewer slots. `enter` is called on this worker only.
    ///
    /// # Errors
    /// The reason why no place was found. Dropping the future leaves the queue.
    pub async fn wait<T>(
        &self,
        flow: Flow,
        wait_limit: QueueOptions,
        wheel: &Wheel,
        mut enter: impl FnMut() -> Turn<T>,
    ) -> Result<T, QueueRejection> {
        self.clock.get_or_init(|| wheel.clock());
        let now = wheel.now();
        if self.outranks_all(wait_limit.priority, now)
            && let Turn::Entered(entered) = enter()
        {
            return Ok(entered);
        }
        let standing = self.stand(flow, wait_limit, now).ok_or(QueueRejection::Full)?;
        let timer = wheel.timer();
        timer.set(standing.spot.until());
        // A newcomer tries only if no waiter is before it; a waiter that was woken tries in any case.
        let mut may_try = standing.is_next(now);
        if !may_try {
            // No place is released when another endpoint becomes usable.
            self.wake_next();
        }
        let note_loss = || {
            if wheel.recent().since(now) >= STANDING {
                self.line.lock().serve_newest_first(wait_limit.priority);
            }
        };
        loop {
            if may_try {
                match enter() {
                    Turn::Entered(entered) => {
                        if self.waiting() >= wait_limit.capacity {
                            note_loss();
                        }
                        return Ok(entered);
                    }
                    Turn::Full => {}
                    Turn::HeldBack => standing.hold_back(),
                }
            }
            let told = standing.told.something.notified();
            let mut told = std::pin::pin!(told);
            may_try = std::future::poll_fn(|task| {
                if timer.poll_expired(task).is_ready() {
                    return std::task::Poll::Ready(false);
                }
                told.as_mut().poll(task).map(|()| true)
            })
            .await;
            // Before the clock, because a waiter is also put out when its time has passed.
            let is_out = standing.told.out.load(Ordering::Relaxed);
            if !may_try || wheel.now() >= standing.spot.until() {
                note_loss();
                return Err(QueueRejection::Late);
            }
            if is_out {
                return Err(QueueRejection::Full);
            }
        }
    }

    /// Wakes the next waiter after a release.
    pub fn freed(&self) {
        if self.waiting.any_after_release() {
            self.wake_next();
        }
    }

    #[cold]
    fn wake_next(&self) {
        let now = self.clock.get().map_or(Moment::ZERO, Clock::now);
        let mut line = self.line.lock();
        if let Some((_, (_, told))) = self.next(&mut line, now) {
            told.try_again();
        }
    }

    fn next<'a>(&self, line: &'a mut Line<Waiter>, now: Moment) -> Option<(Spot, &'a Waiter)> {
        line.next(now, QueuedRequest::put_out, |waiter| self.rank(waiter))
    }

    fn rank(&self, (flow, request): &Waiter) -> Option<u32> {
        // Ordering: Relaxed; the waiter takes the lock of the line after it has set the flag.
        match request.was_held_back.load(Ordering::Relaxed) {
            true => self.shares.rank(*flow),
            false => Some(self.shares.weight(*flow)),
        }
    }

    /// True if all waiters have a lower priority.
    fn outranks_all(&self, priority: Priority, now: Moment) -> bool {
        let mut line = self.line.lock();
        self.next(&mut line, now)
            .is_none_or(|(spot, _)| spot.class() < priority)
    }

    fn stand(&self, flow: Flow, wait_limit: QueueOptions, now: Moment) -> Option<QueueEntry<'_>> {
        let told = Arc::<QueuedRequest>::default();
        let QueueOptions {
            priority,
            until,
            capacity,
            is_overloaded,
        } = wait_limit;
        let mut line = self.line.lock();
        let push = |line: &mut Line<Waiter>, waiter| {
            line.push(
                waiter,
                priority,
                until,
                capacity as usize,
                now,
                QueuedRequest::put_out,
            )
        };
        let spot = match push(&mut line, (flow, Arc::clone(&told))) {
            Ok(spot) => spot,
            Err(_) if line.len() != capacity as usize => return None,
            Err(waiter) => {
                let heavier = line.displace(priority, &waiter, |waiter| self.rank(waiter))?;
                QueuedRequest::put_out(heavier);
                push(&mut line, waiter).ok()?
            }
        };
        if is_overloaded {
            line.serve_newest_first(priority);
        }
        drop(line);
        self.waiting.join();
        Some(QueueEntry {
            gate: self,
            flow,
            spot,
            told,
        })
    }
}

/// Position in the queue, until it is dropped.
struct QueueEntry<'a> {
    gate: &'a RequestQueue,
    flow: Flow,
    spot: Spot,
    told: Arc<QueuedRequest>,
}

impl QueueEntry<'_> {
    /// Leaves the place that this waiter may not have to the next one.
    fn hold_back(&self) {
        self.told.was_held_back.store(true, Ordering::Relaxed);
        self.gate.shares.hold_back(self.flow);
        self.gate.wake_next();
    }

    fn is_next(&self, now: Moment) -> bool {
        let mut line = self.gate.line.lock();
        self.gate
            .next(&mut line, now)
            .is_some_and(|(spot, _)| spot == self.spot)
    }
}

impl Drop for QueueEntry<'_> {
    fn drop(&mut self) {
        self.gate.line.lock().remove(self.spot);
        self.gate.waiting.leave();
        // Only waiters keep a flow under review, so none may leave it held back.
        self.gate.shares.reconsider(self.flow);
        // A notification that this waiter did not use is for the next one, and there may be room for two.
        self.gate.wake_next();
    }
}
