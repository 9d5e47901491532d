//! Connects an attempt to the rule for hangs, as `src/proxy/forward/attempt_guard/overdue.rs` does.

use std::time::Duration;

use bellwether_core::balance::Load;
use bellwether_core::blame::{self, Ending};
use bellwether_core::ejection::{Ejection, EjectionCause, EjectionStatus};
use bellwether_core::hang::{self, HangWatch, WaitingAttempt};
use bellwether_core::outlier::{Choice, Trouble};
use bellwether_core::pages::QuickPages;
use bellwether_core::retry::Exposure;
use bellwether_core::{AttemptOutcome, Moment, Origin};

use super::{Attempt, Event, Sim};
use crate::settings::Rule;

struct Waiting<'a> {
    sim: &'a mut Sim,
    attempt: &'a mut Attempt,
}

impl Sim {
    pub(super) fn look(&mut self, id: u32, number: u16) {
        let Some(mut request) = self.take(id) else { return };
        let Some(place) = request.attempts.iter().position(|a| a.number == number) else {
            self.requests[id as usize] = Some(request);
            return;
        };
        if request.order.is_stream && request.forwarded {
            // Only a body with a length is expected to keep coming.
            self.requests[id as usize] = Some(request);
            return;
        }
        let now = self.now;
        let page = request.order.operation.page;
        let left = Some(request.deadline.since(now));
        let is_held_back = !request.forwarded;
        let moves = self.with_watch(&mut request.attempts[place], |watch, waiting| {
            let Some(head) = waiting.attempt.rtt else {
                return watch.look(waiting, page, left, now);
            };
            let quiet = now.since(waiting.attempt.started.plus(head));
            let has_stalled = watch
                .patience(waiting, now)
                .is_some_and(|patience| quiet >= patience);
            if has_stalled && !is_held_back {
                watch.stalled(waiting, page, now);
            }
            has_stalled && is_held_back
        });
        if moves {
            return self.failed(id, request, place, Ending::Silent, Exposure::Maybe, "silent");
        }
        self.schedule(
            blame::next_look(now.since(request.arrived)),
            Event::Look { request: id, number },
        );
        self.requests[id as usize] = Some(request);
    }

    pub(super) fn given_up(&mut self, attempt: &mut Attempt, ending: Ending) {
        let now = self.now;
        if attempt.rtt.is_none() {
            self.with_watch(attempt, |watch, waiting| watch.given_up(waiting, ending, now));
        }
    }

    fn with_watch<T>(
        &mut self,
        attempt: &mut Attempt,
        step: impl FnOnce(&mut HangWatch, &mut Waiting<'_>) -> T,
    ) -> T {
        let mut watch = attempt.watch;
        let result = step(&mut watch, &mut Waiting { sim: self, attempt });
        attempt.watch = watch;
        result
    }
}

impl WaitingAttempt for Waiting<'_> {
    fn load(&self) -> &Load {
        match self.sim.settings.has(Rule::Busy) {
            true => &self.sim.proxy.endpoints[self.attempt.server].load,
            false => &self.sim.unread_load,
        }
    }

    fn ejection(&self) -> &Ejection {
        &self.sim.proxy.endpoints[self.attempt.server].ejection
    }

    fn pages(&self) -> &QuickPages {
        &self.sim.proxy.pages
    }

    fn usual_response_time(&self, now: Moment) -> Option<Duration> {
        let endpoints = self.sim.proxy.endpoints.iter();
        let usable = endpoints.filter(|endpoint| endpoint.arbiter.availability().is_available());
        hang::usual_response_time(usable.filter_map(|endpoint| endpoint.load.response_time(now)))
    }

    fn is_compared(&self) -> bool {
        self.sim.proxy.endpoints.len() > 1
            && self.sim.settings.outlier.is_some()
            && self.sim.settings.has(Rule::Silence)
    }

    fn choice(&self) -> Choice {
        self.attempt.choice
    }

    fn is_probe(&self) -> bool {
        self.attempt.rights.ejection.is_some()
    }

    fn has_failed_before(&self) -> bool {
        self.attempt.has_failed_before
    }

    fn may_move(&self) -> bool {
        self.attempt.may_move && self.sim.somebody_but(self.attempt.server)
    }

    fn started(&self) -> Moment {
        self.attempt.started
    }

    fn asked(&self) -> Moment {
        self.attempt.started
    }

    fn report_overdue(&mut self, trouble: Trouble, now: Moment) {
        let Attempt {
            server,
            choice,
            started,
            ..
        } = *self.attempt;
        let settings = self.sim.settings.outlier.expect("the attempt is compared");
        let endpoint = &self.sim.proxy.endpoints[server];
        if trouble == Trouble::Silence {
            endpoint.load.seems_stuck();
        }
        if let Some(trial) = self.attempt.rights.ejection.take() {
            self.sim.judge(
                server,
                trial,
                AttemptOutcome::Failure(Origin::Local),
                EjectionCause::Silence,
            );
        } else if endpoint.ejection.standing(now) == EjectionStatus::In
            && endpoint
                .stats
                .not_served(&settings, trouble, choice, started, now)
        {
            self.sim.judge_suspect(server);
        }
    }
}
