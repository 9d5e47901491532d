//! Circuit breakers of endpoints, which refuse attempts instead of requests.
//!
//! The picker skips an endpoint whose breaker refuses, sends it a probe once one is due, and the breaker learns the result of every
//! attempt. A breaker that gets no request stays open for ever, so an endpoint whose probe is due is tried first, and also found
//! when no other is left.
//!
//! An endpoint's breaker has no ramp of its own after it closes: the slow start of the endpoint takes its place, because two
//! ramps on top of one another would starve the endpoint.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bellwether_core::arbiter::{Opinion, OpinionSource};
use bellwether_core::breaker::{AdmissionForecast, BreakerState, Permit, Traits, Transition};
use bellwether_core::{AttemptOutcome, Moment, Prng};

use super::endpoint::reason;
use super::health::SourceOpinion;
use super::outliers::{Attempted, EventContext};
use super::{Cluster, Endpoint};

impl Endpoint {
    /// Decision of the endpoint's breaker about an attempt; `guard` is the index of the breaker among those of the endpoint,
    /// `None` without a breaker.
    pub(super) fn forecast(&self, guard: Option<usize>, now: Moment) -> AdmissionForecast {
        let Some(active_breaker) = guard.and_then(|guard| self.guards.get(guard)) else {
            return AdmissionForecast::Free;
        };
        active_breaker.breaker.forecast(&active_breaker.settings, now)
    }
}

impl Cluster {
    /// Records that an endpoint of the cluster is new or has recovered, so that open breakers may test it at once.
    pub(super) fn shows_life(&self, at: Moment) {
        // Ordering: Relaxed; a lone value.
        self.state.alive.fetch_max(at.as_nanos(), Ordering::Relaxed);
    }

    /// Time at which an endpoint last joined or recovered; [`Moment::ZERO`] if never.
    pub fn last_sign_of_life(&self) -> Moment {
        // Ordering: Relaxed; a lone value.
        Moment::from_nanos(self.state.alive.load(Ordering::Relaxed))
    }

    /// Asks the breaker of an endpoint to admit an attempt. A refusal means that another request has taken the last permit since
    /// the endpoint was picked.
    pub fn ask(
        &self,
        index: usize,
        guard: usize,
        event_cx: EventContext<'_>,
        rng: &mut Prng,
    ) -> Result<Option<Permit>, Duration> {
        let Some(active_breaker) = self.endpoints[index].guards.get(guard) else {
            return Ok(None);
        };
        // An attempt that one endpoint refuses goes to another one, so clients are not told apart here.
        active_breaker
            .admit(&Traits::default, event_cx.worker, event_cx.now, rng, |change| {
                self.breaker_changed(index, guard, change, event_cx);
            })
            .map(Some)
    }

    /// True if the breaker of an endpoint needs the end of a response that has just begun.
    pub fn waits_for_end(&self, index: usize, guard: usize, permit: &Permit) -> bool {
        let active_breaker = self.endpoints[index].guards.get(guard);
        active_breaker.is_some_and(|active_breaker| {
            active_breaker
                .breaker
                .waits_for_end(&active_breaker.settings, permit)
        })
    }

    /// Passes the result of an attempt to the breaker of its endpoint.
    pub fn judged(
        &self,
        index: usize,
        guard: usize,
        permit: Permit,
        attempted: Attempted,
        event_cx: EventContext<'_>,
    ) {
        let Attempted { outcome, took, .. } = attempted;
        let Some(active_breaker) = self.endpoints[index].guards.get(guard) else {
            return;
        };
        let outcome = match outcome {
            AttemptOutcome::Success if active_breaker.slow.is_some_and(|slow| took > slow) => {
                AttemptOutcome::Slow
            }
            outcome => outcome,
        };
        let change = active_breaker.breaker.record(
            &active_breaker.settings,
            permit,
            outcome,
            &Traits::default,
            event_cx.now,
        );
        if let Some(change) = &change {
            self.breaker_changed(index, guard, change, event_cx);
        }
    }

    /// Advances the breakers of all endpoints, and updates the number of breakers in each state.
    pub(super) fn tick_breakers(&self, event_cx: EventContext<'_>) {
        if self.guards.is_empty() {
            // A reload may have removed them.
            self.metrics.show_breakers(&[0; BreakerState::ALL.len()]);
            return;
        }
        let mut states = [0_u64; BreakerState::ALL.len()];
        for (index, endpoint) in self.endpoints.iter().enumerate() {
            for (guard, active_breaker) in endpoint.guards.iter().enumerate() {
                if let Some(change) = active_breaker
                    .breaker
                    .tick(&active_breaker.settings, event_cx.now)
                {
                    self.breaker_changed(index, guard, &change, event_cx);
                }
                let state = active_breaker.breaker.state();
                if let Some(place) = BreakerState::ALL.iter().position(|known| *known == state) {
                    states[place] += 1;
                }
            }
        }
        self.metrics.show_breakers(&states);
        let shut = BreakerState::ALL.iter().zip(states).any(|(state, count)| {
            count > 0 && !matches!(state, BreakerState::Closed | BreakerState::ForcedClosed)
        });
        // Ordering: Relaxed; one that this overwrites is found by the next tick.
        self.state.any_shut.store(shut, Ordering::Relaxed);
    }

    fn breaker_changed(&self, index: usize, guard: usize, change: &Transition, event_cx: EventContext<'_>) {
        let endpoint = &self.endpoints[index];
        let Some(active_breaker) = endpoint.guards.get(guard) else {
            return;
        };
        let is_shared = self.guards.get(guard).is_some_and(|plan| plan.route.is_none());
        let opinion = match change.to {
            BreakerState::Closed | BreakerState::ForcedClosed => Some((Opinion::Up, reason::BREAKER_CLOSED)),
            BreakerState::Open | BreakerState::ForcedOpen => Some((Opinion::Degraded, reason::BREAKER_OPEN)),
            BreakerState::HalfOpen | BreakerState::Recovering => None,
        };
        if matches!(change.to, BreakerState::Open | BreakerState::ForcedOpen) {
            // Ordering: Relaxed; a hint that the next tick sets right.
            self.state.any_shut.store(true, Ordering::Relaxed);
        }
        if change.to == BreakerState::Closed {
            endpoint.state.starts_anew(event_cx.now);
        }
        // The breaker itself stops the routes that use it; with this opinion the other routes send the endpoint less.
        if let (true, Some((opinion, reason))) = (is_shared, opinion) {
            let said = SourceOpinion {
                source: OpinionSource::Breaker,
                opinion,
                reason,
                evidence: change.cause.name().to_owned(),
            };
            self.say(index, said, event_cx);
        }
        active_breaker.changed(event_cx.worker, event_cx.events, event_cx.generation, change);
    }
}
