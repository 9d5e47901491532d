//! An attempt whose response is overdue: reported to outlier detection while it goes on, and given up if its endpoint hangs.

use std::time::Duration;

use bellwether_core::blame::Ending;
use bellwether_core::outlier::{Choice, Trouble};
use bellwether_core::pages::Page;
use bellwether_core::{AttemptOutcome, Moment, pages};

use super::AttemptGuard;
use crate::request::cx::RequestCx;

impl AttemptGuard {
    /// Teaches the cluster how long the page of a good response has taken.
    #[inline]
    pub(crate) fn remember_page(&self, cx: &RequestCx, now: Moment) {
        if let (Ending::Answered, Some(took), 2..) = (self.ending, self.rtt, self.cluster.endpoints.len()) {
            self.cluster.state.pages.record(|| cx.page(), took, now);
        }
    }

    /// Time after which the attempt is overdue; none if that has been reported, or would mean nothing.
    pub(crate) fn patience(&self) -> Option<Duration> {
        let cluster = &self.cluster;
        let is_watched = !self.is_overdue
            && !self.is_judged
            && self.choice != Choice::Sole
            && cluster.endpoints.len() > 1
            && cluster.settings.outlier.is_some();
        is_watched.then(|| cluster.patience(self.worker.tools.wheel.recent()))
    }

    /// Reports a response head that is overdue. True if the endpoint is known to hang, and another one should get the request.
    #[cold]
    pub(crate) fn waits_in_vain(&mut self, cx: &RequestCx, now: Moment) -> bool {
        if !self.is_waiting || self.cluster.endpoints.len() < 2 {
            return false;
        }
        self.look_up_page(cx, now);
        let waited = now.since(self.asked);
        let mut is_failed_test = false;
        if let Some(usual) = self.patience() {
            let state = &self.cluster.endpoints[self.index].state;
            let left = cx.time.clock.borrow().left(now).filter(|_| self.may_move);
            let response = self.is_probe().then(|| self.cluster.usual_response_time(now));
            let patience = response.map_or(usual, |response| {
                let limit = left.map(|left| left.saturating_add(waited));
                (state.ejection).patience_of_test(response, state.load.last_good(), limit, now)
            });
            if waited >= patience {
                is_failed_test = self.is_probe() && (state.ejection.is_silent(now) || patience < usual);
                self.report_overdue(now);
                // No other endpoint can make up for this trial, nor for the next one.
                if left
                    .zip(response.flatten())
                    .is_some_and(|(left, needed)| left < needed)
                {
                    self.cluster.endpoints[self.index].state.ejection.end_trials();
                }
            }
        }
        self.is_overdue
            && self.may_move
            && (is_failed_test
                || self.cluster.endpoints[self.index].state.ejection.lets_go(
                    self.started,
                    self.trouble == Trouble::Silence
                        && self.cluster.state.pages.are_trusted(now)
                        && pages::is_plain(cx.uri.path(), cx.uri.query()),
                    now,
                ))
            && self.cluster.has_other_usable(self.index)
    }

    /// Reports an attempt whose client has given up. Even before it is overdue, that may show that its endpoint hangs.
    #[cold]
    pub(super) fn given_up(&mut self, now: Moment) {
        let waited = now.since(self.asked);
        if let (Trouble::LongWait(page), Ending::ClientLeft | Ending::TimedOut) = (self.trouble, self.ending)
            && page != Page::default()
        {
            self.cluster.state.pages.abandoned(page);
        }
        let is_evidence = match self.ending {
            Ending::ClientLeft | Ending::ClientDeadlineShort if self.is_probe() => {
                let usual = self.cluster.usual_response_time(now);
                self.cluster.endpoints[self.index]
                    .state
                    .ejection
                    .lost_test(waited, usual, now)
            }
            Ending::ClientLeft => self.patience().is_some_and(|patience| waited >= patience / 2),
            _ => false,
        };
        if is_evidence {
            self.report_overdue(now);
        }
    }

    fn look_up_page(&mut self, cx: &RequestCx, now: Moment) {
        let (page, pages, waited) = (cx.page(), &self.cluster.state.pages, now.since(self.asked));
        self.trouble = Trouble::overdue(page, pages.is_quicker(page, waited));
        if self.is_waiting
            && self.has_failed_before
            && self.trouble == Trouble::Silence
            && waited >= self.cluster.patience(now) / 2
        {
            pages.moved_in_vain(now);
        }
        if self.is_waiting && pages.is_slow(page, waited) {
            self.cluster.endpoints[self.index]
                .state
                .load
                .seems_busy(self.asked);
        }
    }

    /// Reports a body that has stopped coming.
    #[cold]
    pub(crate) fn stalled(&mut self, cx: &RequestCx, now: Moment) {
        self.look_up_page(cx, now);
        self.is_stalled = true;
        let was_probe = self.is_probe();
        self.report_overdue(now);
        if was_probe {
            self.cluster.endpoints[self.index].state.ejection.end_trials();
        }
    }

    /// Records that more of the body has come. After a stall that shows that the endpoint only sends slowly.
    #[inline]
    pub(crate) fn progressed(&mut self) {
        if std::mem::take(&mut self.is_stalled) {
            let now = self.worker.tools.wheel.recent();
            let attempted = self.attempted(AttemptOutcome::Slow, now);
            let mut rng = self.worker.rng.borrow_mut();
            self.cluster
                .attempted(self.index, None, attempted, self.event_cx(now), &mut rng);
        }
    }

    #[cold]
    fn report_overdue(&mut self, now: Moment) {
        self.is_overdue = true;
        let probe = self.probe.take();
        let attempted = self.attempted(AttemptOutcome::Ignored, now);
        let mut rng = self.worker.rng.borrow_mut();
        self.cluster.overdue(
            self.index,
            probe,
            attempted,
            self.trouble,
            self.event_cx(now),
            &mut rng,
        );
    }
}
