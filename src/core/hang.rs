//! Hang: when an attempt is overdue, and when its request goes to another endpoint.
//!
//! ```text
//!            no head in time, or its client leaves        the endpoint is ejected for its silence
//! IN TIME ─────────────────────────────────────▶ OVERDUE ────────────────────────────────────────▶ the request moves
//!    └── the body stops ──▶ STALLED ── it goes on ──▲
//! ```
//!
//! An overdue attempt is reported to outlier detection once, and goes on: it may be a slow page or a long poll. The owner
//! of the attempt calls [`HangWatch::look`] at the times of [`next_look`](crate::blame::next_look).

use std::time::Duration;

use crate::balance::Load;
use crate::blame::{Ending, is_far_longer, patience};
use crate::ejection::Ejection;
use crate::moment::Moment;
use crate::operation::OperationId;
use crate::outlier::{Choice, Trouble};
use crate::pages::QuickPages;

/// An attempt that waits for its endpoint, and what is known around it.
pub trait WaitingAttempt {
    /// Load of the endpoint.
    fn load(&self) -> &Load;
    /// Ejection of the endpoint.
    fn ejection(&self) -> &Ejection;
    /// Pages of the cluster.
    fn pages(&self) -> &QuickPages;
    /// [`usual_response_time`] of the cluster.
    fn usual_response_time(&self, now: Moment) -> Option<Duration>;
    /// True if outlier detection has several endpoints to compare, and no result of this attempt yet.
    fn is_compared(&self) -> bool;
    /// Way in which the endpoint was chosen.
    fn choice(&self) -> Choice;
    /// True if the attempt tests an ejected endpoint, and has not been reported.
    fn is_probe(&self) -> bool;
    /// True if the request has failed or waited in vain at another endpoint.
    fn has_failed_before(&self) -> bool;
    /// True if the request would be retried at another endpoint in service.
    fn may_move(&self) -> bool;
    /// Start of the attempt.
    fn started(&self) -> Moment;
    /// Time from which the endpoint could respond.
    fn asked(&self) -> Moment;
    /// Tells outlier detection that the response is overdue.
    fn report_overdue(&mut self, trouble: Trouble, now: Moment);
}

/// Lower median of the [`Load::response_time`] of a few endpoints in service.
pub fn usual_response_time(times: impl Iterator<Item = f32>) -> Option<Duration> {
    let mut sample = [0.0; 8];
    let mut count = 0;
    for (slot, seconds) in sample.iter_mut().zip(times) {
        *slot = seconds;
        count += 1;
    }
    sample[..count].sort_unstable_by(f32::total_cmp);
    Duration::try_from_secs_f32(sample[count.checked_sub(1)? / 2]).ok()
}

/// True if an endpoint has sent no response for so long that one is overdue. Requests then no longer wait for a place there
/// rather than go to a backup, whose responses are also what an ejection needs for its comparison.
#[must_use]
pub(crate) fn is_silent(load: &Load, now: Moment) -> bool {
    load.silence(now) >= patience(usual_response_time(load.response_time(now).into_iter())).as_secs_f32()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Stage {
    #[default]
    InTime,
    Overdue,
    Stalled,
}

/// State of the rule for one attempt.
#[derive(Debug, Clone, Copy)]
pub struct HangWatch {
    stage: Stage,
    /// Meaning of an overdue response for this page, as of the last look.
    trouble: Trouble,
    /// True while it is counted by [`Load::hanging`].
    hangs: bool,
}

/// Wait from which a page that is usually quick hangs. `status` then says so within five seconds.
const HANGS_AFTER: Duration = Duration::from_millis(3500);

impl Default for HangWatch {
    #[inline]
    fn default() -> Self {
        Self {
            stage: Stage::InTime,
            trouble: Trouble::LongWait(OperationId::default()),
            hangs: false,
        }
    }
}

impl HangWatch {
    /// True if the attempt has been reported as overdue.
    #[must_use]
    #[inline]
    pub fn is_overdue(&self) -> bool {
        self.stage != Stage::InTime
    }

    /// True if the body has stopped, and has not moved since.
    #[must_use]
    #[inline]
    pub fn is_stalled(&self) -> bool {
        self.stage == Stage::Stalled
    }

    /// Time after which the attempt is overdue; none if that has been reported, or would mean nothing.
    pub fn patience(&self, attempt: &impl WaitingAttempt, now: Moment) -> Option<Duration> {
        let is_watched = !self.is_overdue() && attempt.is_compared() && attempt.choice() != Choice::Sole;
        is_watched.then(|| patience(attempt.usual_response_time(now)))
    }

    /// Looks at an attempt without a response head. True if its request should go to another endpoint now.
    ///
    /// `left` is the time that the request still has.
    pub fn look(
        &mut self,
        attempt: &mut impl WaitingAttempt,
        page: OperationId,
        left: Option<Duration>,
        now: Moment,
    ) -> bool {
        let waited = now.since(attempt.asked());
        let usual = attempt.usual_response_time(now);
        let is_quick = attempt.pages().is_quicker(page, waited);
        self.trouble = Trouble::overdue(page, is_quick);
        if is_quick && attempt.has_failed_before() && waited >= patience(usual) / 2 {
            attempt.pages().moved_in_vain(now);
        }
        if is_quick && waited >= HANGS_AFTER && !std::mem::replace(&mut self.hangs, true) {
            attempt.load().count_hanging(true);
        }
        if attempt.pages().is_slow(page, waited) {
            attempt.load().seems_busy(attempt.asked());
        }
        let mut is_failed_test = false;
        match self.patience(attempt, now) {
            Some(_) if attempt.is_probe() => is_failed_test = self.look_at_test(attempt, usual, left, now),
            Some(patience) if waited >= patience => self.report(attempt, now),
            _ => {}
        }
        // An ID or a query can make the oldest request a heavy one, which would block the next endpoint too.
        let is_harmless = is_quick && page.is_plain() && attempt.pages().are_trusted(now);
        self.is_overdue()
            && attempt.may_move()
            && (is_failed_test || attempt.ejection().lets_go(attempt.started(), is_harmless, now))
    }

    /// Takes the head of the response.
    #[inline]
    pub fn answered(&mut self, load: &Load) {
        if std::mem::take(&mut self.hangs) {
            load.count_hanging(false);
        }
    }

    /// True if a test of an ejected endpoint has just failed, and its client should not wait any longer.
    fn look_at_test(
        &mut self,
        attempt: &mut impl WaitingAttempt,
        usual: Option<Duration>,
        left: Option<Duration>,
        now: Moment,
    ) -> bool {
        let waited = now.since(attempt.asked());
        let left = left.filter(|_| attempt.may_move());
        let limit = left.map(|left| left.saturating_add(waited));
        let allowed = attempt
            .ejection()
            .patience_of_test(usual, attempt.load().last_good(), limit, now);
        if waited < allowed {
            return false;
        }

        self.report(attempt, now);
        // No other endpoint can make up for this trial, nor for the next one.
        if left.zip(usual).is_some_and(|(left, needed)| left < needed) {
            attempt.ejection().end_trials();
        }
        true
    }

    /// Takes the end of an attempt without a response head. Even before it is overdue, that may show a hang.
    pub fn given_up(&mut self, attempt: &mut impl WaitingAttempt, ending: Ending, now: Moment) {
        let waited = now.since(attempt.asked());
        self.answered(attempt.load());
        if let (Trouble::LongWait(page), Ending::ClientLeft | Ending::TimedOut) = (self.trouble, ending)
            && page != OperationId::default()
        {
            attempt.pages().abandoned(page);
        }
        let is_evidence = match ending {
            Ending::ClientLeft | Ending::ClientDeadlineShort if attempt.is_probe() => attempt
                .ejection()
                .lost_test(waited, attempt.usual_response_time(now), now),
            Ending::ClientLeft => self
                .patience(attempt, now)
                .is_some_and(|patience| waited >= patience / 2),
            _ => false,
        };
        if is_evidence {
            self.report(attempt, now);
        }
        let may_be_held = matches!(
            ending,
            Ending::ClientLeft | Ending::ClientDeadlineShort | Ending::TimedOut | Ending::AttemptTimedOut
        );
        // Deadlines between services can be shorter than any patience.
        let is_late = || {
            self.is_overdue()
                || (self.patience(attempt, now).is_some()
                    && is_far_longer(waited, attempt.usual_response_time(now)))
        };
        if may_be_held && self.trouble == Trouble::Silence && is_late() {
            attempt.load().abandon(attempt.asked());
        }
    }

    /// Takes a body that has not moved for [`HangWatch::patience`].
    pub fn stalled(&mut self, attempt: &mut impl WaitingAttempt, page: OperationId, now: Moment) {
        self.trouble = Trouble::overdue(page, attempt.pages().is_quicker(page, now.since(attempt.asked())));
        let was_probe = attempt.is_probe();
        self.report(attempt, now);
        self.stage = Stage::Stalled;
        // A response that has begun cannot be repeated, so each further trial would cost a request.
        if was_probe {
            attempt.ejection().end_trials();
        }
    }

    /// Takes more of the body. True after a stall: the endpoint only sends slowly.
    #[inline]
    pub fn progressed(&mut self) -> bool {
        let was_stalled = self.is_stalled();
        if was_stalled {
            self.stage = Stage::Overdue;
        }
        was_stalled
    }

    fn report(&mut self, attempt: &mut impl WaitingAttempt, now: Moment) {
        self.stage = Stage::Overdue;
        attempt.report_overdue(self.trouble, now);
    }
}
