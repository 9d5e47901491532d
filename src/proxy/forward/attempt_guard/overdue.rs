//! Connects an attempt to the [rule for hangs](bellwether_core::hang).

use std::time::Duration;

use bellwether_core::balance::Load;
use bellwether_core::blame::Ending;
use bellwether_core::ejection::Ejection;
use bellwether_core::hang::{HangWatch, WaitingAttempt};
use bellwether_core::outlier::{Choice, Trouble};
use bellwether_core::pages::QuickPages;
use bellwether_core::{AttemptOutcome, Moment};

use super::AttemptGuard;
use crate::request::cx::RequestCx;

impl AttemptGuard {
    /// Teaches the cluster how long a response has taken.
    pub(crate) fn remember_page(&self, cx: &RequestCx, now: Moment) {
        let Some(took) = self.rtt else { return };
        cx.note_response(&self.cluster, self.ending, took, now);
        // An error such as 404 comes at once, and would make the endpoints that really serve the page look as if they hung.
        if self.ending == Ending::Answered && self.code < 400 {
            self.cluster.state.pages.record(|| cx.page(), took, now);
        }
    }

    /// Time after which the attempt is overdue; none if that has been reported, or would mean nothing.
    pub(crate) fn patience(&self) -> Option<Duration> {
        self.watch.patience(self, self.worker.tools.wheel.recent())
    }

    /// Reports a response head that is overdue. True if the endpoint is known to hang, and another one should get the request.
    #[cold]
    pub(crate) fn waits_in_vain(&mut self, cx: &RequestCx, now: Moment) -> bool {
        if !self.is_waiting {
            return false;
        }
        let left = cx.time.clock.borrow().left(now);
        let should_move = self.with_watch(|watch, attempt| watch.look(attempt, cx.page(), left, now));
        if let Some(outgoing) = &cx.view.outgoing {
            outgoing.metrics.note_hanging(self.load().hanging());
        }
        should_move
    }

    /// Reports an attempt that has ended while it waited.
    #[cold]
    pub(super) fn given_up(&mut self, now: Moment) {
        let ending = self.ending;
        self.with_watch(|watch, attempt| watch.given_up(attempt, ending, now));
    }

    /// Reports a body that has stopped coming.
    #[cold]
    pub(crate) fn stalled(&mut self, cx: &RequestCx, now: Moment) {
        self.with_watch(|watch, attempt| watch.stalled(attempt, cx.page(), now));
    }

    /// Records that more of the body has come. After a stall that shows that the endpoint only sends slowly.
    pub(crate) fn progressed(&mut self) {
        self.awaits_content = false;
        self.report_sample();
        if self.watch.progressed() {
            let now = self.worker.tools.wheel.recent();
            let attempted = self.attempted(AttemptOutcome::Slow, now);
            let mut rng = self.worker.rng.borrow_mut();
            self.cluster
                .attempted(self.index, None, attempted, self.event_cx(now), &mut rng);
        }
    }

    fn with_watch<T>(&mut self, step: impl FnOnce(&mut HangWatch, &mut Self) -> T) -> T {
        let mut watch = self.watch;
        let result = step(&mut watch, self);
        self.watch = watch;
        result
    }
}

impl WaitingAttempt for AttemptGuard {
    fn load(&self) -> &Load {
        &self.cluster.endpoints[self.index].state.load
    }

    fn ejection(&self) -> &Ejection {
        &self.cluster.endpoints[self.index].state.ejection
    }

    fn pages(&self) -> &QuickPages {
        &self.cluster.state.pages
    }

    fn usual_response_time(&self, now: Moment) -> Option<Duration> {
        self.cluster.usual_response_time(now)
    }

    fn is_compared(&self) -> bool {
        !self.is_judged && self.cluster.endpoints.len() > 1 && self.cluster.settings.outlier.is_some()
    }

    fn choice(&self) -> Choice {
        self.choice
    }

    fn is_probe(&self) -> bool {
        self.probe.is_some()
    }

    fn has_failed_before(&self) -> bool {
        self.has_failed_before
    }

    fn may_move(&self) -> bool {
        self.may_move && self.cluster.has_other_usable(self.index)
    }

    fn started(&self) -> Moment {
        self.started
    }

    fn asked(&self) -> Moment {
        self.asked
    }

    #[cold]
    fn report_overdue(&mut self, trouble: Trouble, now: Moment) {
        if self.is_write {
            self.record_result(true, now);
        }
        let probe = self.probe.take();
        let attempted = self.attempted(AttemptOutcome::Ignored, now);
        let mut rng = self.worker.rng.borrow_mut();
        self.cluster.overdue(
            self.index,
            probe,
            attempted,
            trouble,
            self.event_cx(now),
            &mut rng,
        );
    }
}
