//! Passes the end of each attempt on to the operations, the evidence and the limit, and switches the protection on and off.

use std::time::Duration;

use super::evidence::{Evidence, Patience, STALE, Wasted};
use super::growth::Growth;
use super::limit::{Episode, Service, Verdict};
use super::operations::{Operation, Operations};
use super::{AttemptEnd, Sent, Slot, Source};
use crate::blame::{FIRST_LOOK, is_far_longer, was_patient};
use crate::moment::Moment;
use crate::operation::OperationId;

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) operations: Operations,
    pub(super) growth: Option<Growth>,
    evidence: Option<Evidence>,
    pub(super) episode: Option<Episode>,
    /// Time until which patient clients count as served. That is as long after their last response as that response took.
    patient_until: Moment,
    /// Time by which the last episode had let go of its requests. They have used up some of their clients' patience in its queue.
    released: Moment,
    /// End of the time in which every response is recorded, because any of them may refute the evidence.
    pub(super) suspicious_until: Moment,
}

/// What it means that a request was given up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Abandonment {
    /// It is normal for its operation, or the service had no more requests than usual.
    Ordinary,
    /// It waited unusually long, but later requests for its operation have been served.
    Overtaken,
    /// A queue at the service would explain it.
    Starved,
}

impl State {
    pub(super) fn expire(&mut self, now: Moment) {
        self.episode.take_if(|episode| episode.is_over(now));
        self.evidence.take_if(|evidence| evidence.is_stale(now));
        if (self.episode.as_ref()).is_some_and(|episode| episode.has_drained_in_vain(now)) {
            self.let_go(now);
        }
    }

    /// Ends an episode that does not help.
    fn let_go(&mut self, now: Moment) {
        if let Some(episode) = self.episode.take() {
            self.released = now.plus(episode.patience().mean / 8);
        }
    }

    /// True if a request that `arrived` at that time has to wait for a slot.
    pub(super) fn holds(&self, source: Source, arrived: Moment, now: Moment) -> bool {
        self.episode.as_ref().is_some_and(|episode| {
            !source.is_exempt
                && self.operations.is_starving(source.page, episode.began())
                && !episode.is_outwaited(arrived, now)
        })
    }

    /// Takes a sample of the good responses.
    pub(super) fn learn(&mut self, page: OperationId, took: Duration, sent: Sent, now: Moment) {
        let ahead = sent.ahead;
        self.operations.rare.normal.learn(took, ahead, now);
        let own = &mut self.operations.remember(page, now).normal;
        own.learn(took, ahead, now);
        let own = *own;
        let normal = if own.is_rare() {
            self.operations.rare.normal
        } else {
            own
        };
        let time = normal.time().unwrap_or(took);
        let is_slow = took > 2 * time + FIRST_LOOK;
        if self.episode.is_some() {
            // The queue is in the proxy now, and the overload is reported instead.
            self.growth = None;
        } else if is_slow && !normal.copes_with(ahead) {
            self.growth = Some(Growth::after(self.growth, (took, ahead), time, now));
        }
    }

    pub(super) fn answered(
        &mut self,
        (sent, page): (Moment, OperationId),
        slot: Option<&Slot>,
        (end, took): (AttemptEnd, Duration),
        now: Moment,
    ) {
        let since = self.episode.as_ref().map_or(Moment::ZERO, Episode::began);
        let was_starving = self.operations.is_starving(page, since);
        let patience = (self.episode.as_ref().map(Episode::patience))
            .or_else(|| self.evidence.as_ref().map(Evidence::patience));
        let is_late = patience.is_some_and(|patience| patience.is_exceeded_by(took));
        if let Some(episode) = self.episode.as_mut().filter(|_| was_starving || slot.is_some()) {
            episode.count_response(end, now);
            if episode.answered(slot, (sent, took), now) == Verdict::LimitDoesNotHelp {
                self.let_go(now);
            }
        }
        let operation = self.operations.remember(page, now);
        operation.respond();
        if is_late {
            if was_starving {
                self.patient_until = self.patient_until.max(now.plus(took));
                if let Some(evidence) = &mut self.evidence {
                    evidence.answered_late();
                }
            }
            return;
        }
        // While the limit is what keeps an operation served, the operation has to stay under it.
        let is_limited = self
            .episode
            .as_ref()
            .is_some_and(|episode| !episode.is_draining());
        let mut serve = |operation: &mut Operation| {
            if operation.serve(sent) && !is_limited {
                operation.missed = None;
                self.evidence = None;
            }
        };
        serve(operation);
        if operation.normal.is_rare() {
            serve(&mut self.operations.rare);
        }
    }

    /// Judges a request that was given up, and notes it for its operation.
    pub(super) fn classify(
        &mut self,
        wasted: &Wasted,
        page: OperationId,
        end: AttemptEnd,
        now: Moment,
    ) -> Abandonment {
        let (sent, waited) = (wasted.sent.at, wasted.waited);
        let known = self.operations.get(page).map(|operation| operation.normal);
        let normal = known.unwrap_or(self.operations.rare.normal);
        let is_late = was_patient(waited, known.and_then(|known| known.time()))
            // A short deadline is meant seriously, unlike a quick disconnect.
            || (end == AttemptEnd::TimedOut && is_far_longer(waited, normal.time()));
        if !is_late && waited < FIRST_LOOK {
            return Abandonment::Ordinary;
        }
        // An operation that is abandoned again and again, and has never been answered, is a long poll or a slow report. One that
        // is seen for the first time is more likely another article or product, so it is judged like the rest of the service.
        let overdue_after = normal.time().filter(|time| is_late && waited > *time);
        let is_unusual = overdue_after.is_some() && !normal.copes_with(wasted.sent.ahead);
        let is_rare = known.is_none_or(|known| known.is_rare());
        let is_rare_one_served = is_rare && self.operations.rare.has_overtaken(sent);
        let operation = self.operations.remember(page, now);
        let is_overtaken = operation.has_overtaken(sent) || (is_unusual && is_rare_one_served);
        if !is_overtaken {
            // A slow report is no evidence of an overload. But it may be what occupies the workers, so it waits with the rest.
            operation.miss(sent);
            operation.unanswered = operation.unanswered.saturating_add(1);
            if let Some(time) = overdue_after {
                operation.count_abandoned(waited, time, now);
            }
        }
        if overdue_after.is_some() {
            self.suspicious_until = now.plus(STALE);
        }
        if !is_unusual {
            return Abandonment::Ordinary;
        }
        if is_overtaken {
            return Abandonment::Overtaken;
        }
        if is_rare {
            self.operations.rare.miss(sent);
        }
        Abandonment::Starved
    }

    pub(super) fn abandoned(
        &mut self,
        (wasted, source): (&Wasted, Source),
        slot: Option<&Slot>,
        abandonment: Abandonment,
        endpoints: u32,
        now: Moment,
    ) {
        if source.is_exempt {
            return;
        }
        let operation = (self.operations.get(source.page))
            .filter(|own| !own.normal.is_rare())
            .unwrap_or(&self.operations.rare);
        let service = |patience: Patience| Service {
            normal: operation.normal,
            // Slow responses from before the last episode have proved misleading, but one that has ended it is a fresh sign.
            has_slowed: (operation.normal).has_slowed(patience.mean, self.released.minus(patience.mean / 4)),
            starves_since: operation.first_miss,
            endpoints,
        };
        if let Some(episode) = &mut self.episode {
            let service = service(episode.patience());
            if (slot.is_some() || abandonment == Abandonment::Starved)
                && episode.abandoned(slot, wasted.waited, service, now) == Verdict::LimitDoesNotHelp
            {
                self.let_go(now);
            }
        } else if abandonment == Abandonment::Starved && wasted.sent.at >= self.released {
            let evidence = self.evidence.get_or_insert_with(|| Evidence::new(now));
            evidence.add(wasted, now);
            let service = service(evidence.patience());
            if now >= self.patient_until && evidence.suffices(wasted, &service) {
                let offered = wasted.sent_per_second();
                self.episode = Some(Episode::new(service, evidence.patience(), offered, now));
                self.evidence = None;
            }
        }
    }
}
