//! The number of idle connections without `max_idle_per_endpoint`: those of HTTP/1.1, and those of HTTP/2 that are used like them.
//!
//! Every connection returns to its pool, so a steady load opens none. But at servers such as Apache with `prefork` an idle
//! connection holds a process, while new ones wait in the accept queue. So only [`KEPT`] of an endpoint stay until their timeout.
//! The surplus is closed after [`LINGER`], and at once to make way for each new connection that has had no response.

use std::rc::Rc;
use std::time::Duration;

use bellwether_core::Moment;
use parking_lot::Mutex;

use super::{OpenConnection, Pool};

/// Well below the 150 processes that Apache has by default.
const KEPT: usize = 64;
const LINGER: Duration = Duration::from_secs(2);
/// Time for which a connection is merely between two requests; also the interval of the checks.
const PAUSE: Duration = Duration::from_millis(20);

/// New connections to an endpoint that have had no response. Those without a request count too: they stand in the same accept queue.
#[derive(Debug, Default)]
pub(super) struct Unanswered(Mutex<Counts>);

#[derive(Debug, Default)]
struct Counts {
    all: u32,
    /// Those for which no idle connection has been closed. One each is enough, so a slow response does not empty the pool.
    unaided: u32,
}

impl Unanswered {
    #[cold]
    pub(super) fn add(&self) {
        let mut counts = self.0.lock();
        counts.all += 1;
        counts.unaided += 1;
    }

    #[cold]
    pub(super) fn remove(&self) {
        let mut counts = self.0.lock();
        counts.all -= 1;
        counts.unaided = counts.unaided.min(counts.all);
    }

    /// True if the caller is to close an idle connection.
    fn make_way(&self) -> bool {
        let mut counts = self.0.lock();
        let is_needed = counts.unaided > 0;
        counts.unaided -= u32::from(is_needed);
        is_needed
    }
}

impl Pool {
    /// Starts to watch for a surplus, if there can be one. A login ends with its connection, so that is never surplus.
    #[inline]
    pub(super) fn trim_soon(self: &Rc<Self>) {
        if self.may_have_surplus() && !self.trimming.replace(true) {
            self.spawn_trimming();
        }
    }

    pub(super) fn may_have_surplus(&self) -> bool {
        self.endpoint.connections.open() as usize > KEPT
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
                if !(pool.may_have_surplus() && pool.trim(wheel.now())) {
                    return pool.trimming.set(false);
                }
            }
        });
    }

    /// True if a connection that has been idle for this long is not surplus, or is not due to be closed yet.
    pub(super) fn outlasts_trimming(&self, guard: &mut OpenConnection, idle: Duration) -> bool {
        let unanswered = &self.endpoint.connections.unanswered;
        idle < PAUSE || guard.keep(KEPT) || (idle < LINGER && !unanswered.make_way())
    }

    /// Closes the surplus that is due. True if more can become due.
    fn trim(&self, now: Moment) -> bool {
        self.idle.with(|idle| {
            idle.retain_mut(|entry| self.outlasts_trimming(&mut entry.guard, now.since(entry.since)));
            idle.iter().any(|entry| !entry.guard.is_kept())
        })
    }
}
