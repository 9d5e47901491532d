//! Results of calls, and the changes of state that follow from them.

use std::time::Duration;

use super::alike::LazyTraits;
use super::permit::{Permit, PermitKind};
use super::settings::{BreakerSettings, OUTAGE_FAILURES};
use super::state::{BreakerCause, BreakerState, STATE_BITS, Transition};
use super::{Breaker, HALF_OPEN_TIMEOUT};
use crate::moment::Moment;
use crate::outcome::{AttemptOutcome, Origin};
use crate::sync::Ordering;
use crate::window::{CallResult, WindowCounts};

impl Breaker {
    /// Records the outcome of a call. Called at the head of the response, so that long responses count too; see
    /// [`Breaker::waits_for_end`] for the exceptions. Ordinary successes of a closed breaker cost a few additions.
    #[expect(clippy::needless_pass_by_value, reason = "a call has only one outcome")]
    pub fn record(
        &self,
        settings: &BreakerSettings,
        permit: Permit,
        outcome: AttemptOutcome,
        traits_of: LazyTraits<'_>,
        now: Moment,
    ) -> Option<Transition> {
        let view = self.view();
        if matches!(outcome, AttemptOutcome::Failure(_) | AttemptOutcome::Pushback(_)) {
            // A server that has refused connections and is then silent may still be starting, so its fallback is the better choice.
            let took = match settings.has_fallback && outcome == AttemptOutcome::Failure(Origin::Local) {
                true => HALF_OPEN_TIMEOUT,
                false => now.since(permit.began),
            };
            self.time_failure(took, now);
        }
        if !matches!(permit.kind, PermitKind::Live) || permit.generation != view {
            return self.judge_recovery(settings, &permit, outcome, traits_of, now);
        }
        let sample = sample(outcome)?;
        self.window.record(sample, now);
        // The usual call: a good one in a window of good ones changes nothing.
        if sample == CallResult::Good
            && now.as_nanos() >= self.bad_until.load(Ordering::Relaxed)
            && view & STATE_BITS == BreakerState::Closed as u64
        {
            self.row.end();
            return None;
        }
        self.judge_in_doubt(settings, view, outcome, traits_of, now)
    }

    /// Notes how long a failure took. The first one after a calm time replaces what is known.
    #[cold]
    fn time_failure(&self, took: Duration, now: Moment) {
        // Ordering: Relaxed; values of their own.
        if self.state() == BreakerState::Closed && now.as_nanos() >= self.bad_until.load(Ordering::Relaxed) {
            self.slowest_failure.store(0, Ordering::Relaxed);
        }
        let took = Moment::ZERO.plus(took).as_nanos().max(1);
        self.slowest_failure.fetch_max(took, Ordering::Relaxed);
    }

    /// Judges a call that was slow or failed, or that follows such calls.
    fn judge_in_doubt(
        &self,
        settings: &BreakerSettings,
        view: u64,
        outcome: AttemptOutcome,
        traits_of: LazyTraits<'_>,
        now: Moment,
    ) -> Option<Transition> {
        let sample = sample(outcome)?;
        if sample != CallResult::Good {
            self.is_bad(now);
        }
        let row = if sample == CallResult::Failed {
            let row = self.row.fail(now);
            if settings.outage.is_some() {
                let traits = traits_of();
                self.locked(|inner| inner.alike.failed_in(row.began, traits));
            }
            row.at(now)
        } else {
            self.row.end();
            (0, Duration::ZERO)
        };
        match BreakerState::from_bits(view) {
            BreakerState::Closed => self.judge(settings, view, row, outcome, now),
            BreakerState::Recovering => {
                if sample != CallResult::Failed {
                    self.locked(|inner| inner.ramp_success = true);
                }
                self.judge(settings, view, row, outcome, now)
                    .or_else(|| self.tick(settings, now))
            }
            _ => None,
        }
    }

    /// Notes that the response to a call has begun well. True if its outcome must be recorded at the end instead, because
    /// configured rules count how calls end. For an outage the head is enough, so that endless streams also show that the
    /// service works.
    pub fn waits_for_end(&self, settings: &BreakerSettings, permit: &Permit) -> bool {
        if settings.is_for_outages() || !matches!(permit.kind, PermitKind::Live) {
            return false;
        }
        if permit.generation == self.view() {
            // Responses that all break off are failures in a row, so with a rule for these the head ends no row.
            if settings.consecutive.is_none() {
                self.row.end();
            }
            if self.state() == BreakerState::Recovering {
                self.locked(|inner| inner.ramp_success = true);
            }
        }
        true
    }

    /// Notes that the window now holds a slow or failed call.
    fn is_bad(&self, now: Moment) {
        let until = now.plus(self.window.length()).as_nanos();
        // Ordering: Relaxed; a value of its own.
        self.bad_until.fetch_max(until, Ordering::Relaxed);
    }

    /// Opens the breaker if the window or the failures in a row call for it.
    fn judge(
        &self,
        settings: &BreakerSettings,
        view: u64,
        row: (u32, Duration),
        outcome: AttemptOutcome,
        now: Moment,
    ) -> Option<Transition> {
        let (failures, lasting) = row;
        let cause = if settings.consecutive.is_some_and(|most| failures >= most) {
            BreakerCause::Consecutive
        } else if failures >= OUTAGE_FAILURES
            && settings.outage.is_some_and(|outage| lasting >= outage)
            && !self.locked(|inner| inner.alike.may_be_bad_requests())
        {
            BreakerCause::Outage
        } else {
            self.judge_rates(settings, now)?
        };
        self.locked(|inner| {
            // True unless another call changed the state first.
            (self.view() == view).then(|| self.reopen(inner, settings, cause, hint(outcome), now))
        })
    }

    fn judge_rates(&self, settings: &BreakerSettings, now: Moment) -> Option<BreakerCause> {
        if settings.failure_rate.is_none() && settings.slow_rate.is_none() {
            return None;
        }
        let counts = self.window.counts(now);
        if counts.total < settings.min_requests.max(1) {
            return None;
        }
        settings.rate_reached(counts)
    }

    /// Applies the result of a probe. Where only outages open the breaker, any good response counts like one, whenever its call began.
    #[cold]
    fn judge_recovery(
        &self,
        settings: &BreakerSettings,
        permit: &Permit,
        outcome: AttemptOutcome,
        traits_of: LazyTraits<'_>,
        now: Moment,
    ) -> Option<Transition> {
        let result = match outcome {
            AttemptOutcome::Ignored => return None,
            AttemptOutcome::Slow if settings.slow_rate.is_some() => CallResult::Slow,
            AttemptOutcome::Success | AttemptOutcome::Slow => CallResult::Good,
            AttemptOutcome::Failure(_) | AttemptOutcome::Pushback(_) => CallResult::Failed,
        };
        let traits = (result != CallResult::Good && settings.is_for_outages()).then(traits_of);
        if result == CallResult::Good && settings.is_for_outages() {
            self.row.end();
        }
        self.locked(|inner| {
            let state = self.state();
            let is_probe = matches!(&permit.kind, PermitKind::Probe(place) if inner.leave(place.ticket));
            if !(is_probe || (settings.is_for_outages() && state.is_outage())) {
                return None;
            }
            if let Some(traits) = traits {
                inner.alike.failed(traits);
            }
            match result {
                CallResult::Good => {
                    inner.passed += 1;
                    // The silent probes from before it tell how the service was, and not how it is.
                    let is_outdated =
                        |began| began < permit.began && now.since(began) >= settings.probe_timeout;
                    inner.probes.retain(|(_, began)| !is_outdated(*began));
                }
                _ if !is_probe => return None,
                CallResult::Slow => inner.slow += 1,
                CallResult::Failed => inner.failed += 1,
            }
            let in_a_row = if result == CallResult::Failed {
                self.row.fail(now).failures
            } else {
                self.row.end();
                0
            };
            let (judged, wanted) = (inner.judged(), settings.probes.max(1));
            // The probes that are still to come count as good, so none is sent once the verdict is certain.
            let at_best = WindowCounts {
                total: judged.total.max(wanted),
                ..judged
            };
            if settings.rejects_probes(at_best)
                || settings.consecutive.is_some_and(|most| in_a_row >= most.max(1))
            {
                return Some(self.reopen(inner, settings, BreakerCause::ProbeFailed, hint(outcome), now));
            }
            if judged.total >= wanted {
                return Some(self.close_or_ramp(inner, settings, now));
            }
            let passed = inner.passed;
            let change =
                (state == BreakerState::Open).then(|| self.half_open(inner, BreakerCause::Invited, now));
            inner.passed = passed;
            change
        })
    }
}

/// Effect of an outcome on the window; pushback asks for fewer calls and is no failure of the service.
const fn sample(outcome: AttemptOutcome) -> Option<CallResult> {
    match outcome {
        AttemptOutcome::Success => Some(CallResult::Good),
        AttemptOutcome::Slow => Some(CallResult::Slow),
        AttemptOutcome::Failure(_) => Some(CallResult::Failed),
        AttemptOutcome::Pushback(_) | AttemptOutcome::Ignored => None,
    }
}

const fn hint(outcome: AttemptOutcome) -> Option<Duration> {
    match outcome {
        AttemptOutcome::Pushback(hint) => hint,
        _ => None,
    }
}
