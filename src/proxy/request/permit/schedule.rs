//! Times at which a permit is checked.

use std::task::Context;
use std::time::Duration;

use crate::worker::Worker;
use bellwether_net::wheel::Timer;
use bellwether_wire::DrainMember;

/// Causes of the next check of one permit.
#[derive(Debug, Default)]
pub(crate) struct ReviewSchedule {
    /// None before the first check.
    signal: Option<DrainMember>,
    /// Version of the snapshot at the last check. A request can arrive after a reload and before its signal.
    version: u64,
    expiry: Option<Box<Timer>>,
}

impl ReviewSchedule {
    /// True if the permit has to be checked now. Otherwise the task is woken when it has to.
    #[inline]
    pub(super) fn is_due(&self, worker: &Worker, task: &mut Context<'_>) -> bool {
        self.version != worker.reader.latest_version()
            || self
                .signal
                .as_ref()
                .is_none_or(|signal| signal.poll_draining(task))
            || self
                .expiry
                .as_ref()
                .is_some_and(|timer| timer.poll_expired(task).is_ready())
    }

    /// Begins a check.
    pub(super) fn restart(&mut self, worker: &Worker) {
        self.version = worker.reader.latest_version();
        self.signal = Some(worker.reviews.join());
        self.expiry = None;
    }

    /// Asks for another check after this time. Timers do not follow the wall clock, so it comes within an hour.
    pub(super) fn again_after(&mut self, left: Duration, worker: &Worker) {
        let wheel = &worker.tools.wheel;
        let timer = wheel.timer();
        timer.set(wheel.now().plus(left.min(Duration::from_hours(1))));
        self.expiry = Some(Box::new(timer));
    }
}
