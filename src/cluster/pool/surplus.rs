//! The number of idle connections without `max_idle_per_endpoint`: those of HTTP/1.1, and those of HTTP/2 that are used like them.
//!
//! Every connection returns to its pool, so a steady load opens none. But at servers such as Apache with `prefork` an idle
//! connection holds a process, while new ones wait in the accept queue. So only [`KEPT`] of an endpoint stay until their timeout.
//! The surplus is closed after [`LINGER`], and at once to make way for each new connection that has had no response. A server
//! may have fewer processes than that, so any idle connection makes way once new ones have been passed over for unusually long.
//!
//! Where each client has a pool of its own, the idle connection that holds the process is another client's. A calling sidecar keeps
//! its connections after its application has closed its own, so those can be many, and they make way across pools.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bellwether_core::Moment;
use bellwether_core::blame::FIRST_LOOK;
use parking_lot::Mutex;

use super::limit::{SharedPool, close_one_idle};
use super::{OpenConnection, Pool};

/// Well below the 150 processes that Apache has by default.
const KEPT: usize = 64;
const LINGER: Duration = Duration::from_secs(2);
/// Time for which a connection is merely between two requests; also the interval of the checks.
const PAUSE: Duration = Duration::from_millis(20);

/// New connections to an endpoint that have had no response. Those without a request count too: they stand in the same accept queue.
#[derive(Debug, Default)]
pub(super) struct Unanswered {
    counts: Mutex<Counts>,
    /// Tells without the lock whether any is unaided. Ordering: Relaxed; a hint.
    any_unaided: AtomicBool,
}

#[derive(Debug, Default)]
struct Counts {
    all: usize,
    /// The start of those for which no idle connection has been closed, the oldest first. One each is enough, so a slow response
    /// does not empty the pool.
    unaided: VecDeque<Moment>,
    /// The times at which another client's connection made way for one of the rest, the oldest first.
    aided: VecDeque<Moment>,
    /// How long the last response took, without its wait for such aid. With that wait, each delay would excuse a longer one.
    usual: Duration,
}

impl Unanswered {
    #[cold]
    pub(super) fn add(&self, now: Moment) {
        self.change(|counts| {
            counts.all += 1;
            counts.unaided.push_back(now);
        });
    }

    #[cold]
    pub(super) fn remove(&self) {
        self.change(|counts| {
            counts.all -= 1;
            counts.aided.pop_front();
            // A server accepts its connections in order.
            if counts.unaided.len() > counts.all {
                counts.unaided.pop_front();
            }
        });
    }

    /// Notes that the oldest of these connections has got its response.
    #[cold]
    pub(super) fn record_response(&self, now: Moment) {
        self.change(|counts| {
            if let Some(since) = counts.aided.front().or(counts.unaided.front()) {
                counts.usual = now.since(*since);
            }
        });
    }

    /// True if the oldest unaided connection has waited unusually long.
    fn is_overdue(&self, now: Moment) -> bool {
        let counts = self.counts.lock();
        let patience = PAUSE.max(2 * counts.usual);
        counts
            .unaided
            .front()
            .is_some_and(|since| now.since(*since) >= patience)
    }

    fn record_aid(&self, now: Moment) {
        self.change(|counts| {
            if counts.unaided.pop_front().is_some() {
                counts.aided.push_back(now);
            }
        });
    }

    /// True if the caller is to close an idle connection, for a new one that was opened before `opened`.
    fn make_way(&self, opened: Moment) -> bool {
        self.change(|counts| counts.unaided.pop_front_if(|since| *since < opened).is_some())
    }

    fn is_any_unaided(&self) -> bool {
        self.any_unaided.load(Ordering::Relaxed)
    }

    fn change<T>(&self, change: impl FnOnce(&mut Counts) -> T) -> T {
        let mut counts = self.counts.lock();
        let result = change(&mut counts);
        self.any_unaided
            .store(!counts.unaided.is_empty(), Ordering::Relaxed);
        result
    }
}

impl Pool {
    /// Starts to watch for a surplus, if there can be one. A login ends with its connection, so that is never surplus.
    #[inline]
    pub(super) fn trim_soon(self: &Rc<Self>) {
        if self.may_trim() && !self.trimming.replace(true) {
            self.spawn_trimming();
        }
    }

    pub(super) fn may_have_surplus(&self) -> bool {
        self.endpoint.connections.open() as usize > KEPT && self.may_trim()
    }

    #[inline]
    fn may_trim(&self) -> bool {
        let connections = &self.endpoint.connections;
        (connections.open() as usize > KEPT || connections.unanswered.is_any_unaided())
            && self.idle_limit().is_none()
            && self.owner.login.is_none()
    }

    #[cold]
    fn spawn_trimming(self: &Rc<Self>) {
        // Weak, so that a pool that is removed closes its connections at once.
        let pool = Rc::downgrade(self);
        let wheel = self.owner.tools.wheel.clone();
        tokio::task::spawn_local(async move {
            loop {
                wheel.sleep_until(wheel.now().plus(PAUSE)).await;
                let Some(pool) = pool.upgrade() else { return };
                if !(pool.may_trim() && pool.trim(wheel.now())) {
                    return pool.trimming.set(false);
                }
            }
        });
    }

    /// True if a connection that has been idle for this long is not surplus, or is not due to be closed yet.
    pub(super) fn outlasts_trimming(&self, guard: &mut OpenConnection, idle: Duration) -> bool {
        let unanswered = &self.endpoint.connections.unanswered;
        idle < PAUSE || guard.keep(KEPT) || (idle < LINGER && !unanswered.make_way(Moment::FAR_FUTURE))
    }

    /// Closes an idle connection of any client for each new one that is overdue. True if more can become overdue.
    fn make_way_among_clients(&self, now: Moment) -> bool {
        let unanswered = &self.endpoint.connections.unanswered;
        while unanswered.is_overdue(now) {
            if !close_one_idle(&self.endpoint, SharedPool::is_for_one_address) {
                // The next sweep starts the trimming again.
                return false;
            }
            unanswered.record_aid(now);
        }
        unanswered.is_any_unaided()
    }

    /// Closes the surplus that is due. True if more can become due.
    fn trim(&self, now: Moment) -> bool {
        let unanswered = &self.endpoint.connections.unanswered;
        // A connection that is idle has been served, while one that was opened this long ago has not.
        let overdue = now.minus(FIRST_LOOK.max(2 * self.endpoint.load.last_good()));
        let has_surplus = self.may_have_surplus();
        // Only a pool that is opening a connection looks at the others, so that a thousand idle ones do not.
        let is_opening = self.shared.is_for_one_address() && self.idle.len() == 0;
        if is_opening {
            return self.make_way_among_clients(now);
        }
        self.idle.with(|idle| {
            idle.retain_mut(|entry| {
                !unanswered.make_way(overdue)
                    && (!has_surplus || self.outlasts_trimming(&mut entry.guard, now.since(entry.since)))
            });
            idle.iter()
                .any(|entry| unanswered.is_any_unaided() || (has_surplus && !entry.guard.is_kept()))
        })
    }
}
