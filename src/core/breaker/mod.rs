//! Breaker: stops calls to a service that keeps failing, and finds out carefully when it works again.
//!
//! ```text
//!          trip                            open_until passed
//! CLOSED ───────▶ OPEN ◀──────────────┐ ─────────────────────▶ HALF_OPEN
//!   ▲  ▲           ▲    probes failed └──────────────────────────┘ │
//!   │  └───────────┼── ramp done ─── RECOVERING ◀── probes went well
//!   └── (no ramp) ─┼───────────────────────────────────────────────┘
//!                  └── trip again ───────┘         (open means refusing)
//! ```
//!
//! Unless a rate or a count is configured, only an outage opens the breaker: nothing but failures for two seconds. Calls that are
//! unlike all that failed still pass ([`alike`]), and the first good response closes it. Even that is no proof that the next call
//! would fail, so a breaker that nobody has configured only observes, unless its route has a fallback to offer.
//!
//! Every request meets the closed breaker, so admitting is one load and recording a success a few additions. Everything
//! else is rare and happens under a short lock, where the rules can be read one after another.
//!
//! Invariants:
//! * A result counts only for the generation that admitted the call, so a call that began long ago decides nothing. Where
//!   only outages open the breaker, a good response counts whenever it comes: it proves that the service works.
//! * A probe's place is held by a [`Permit`] and given back by dropping it, whatever became of the call; a probe without
//!   a result for too long blocks no other. A breaker that waits for ever is the most common breaker bug.
//! * A slow probe keeps no breaker open: it has passed once it has clearly outlasted the failures, and it no longer counts once a
//!   later probe has passed.
//! * At most `max_in_flight` probes at a time and `probes` in total per half-open period, not counting silent ones.
//! * An observing breaker goes through the same states as one that acts, and refuses nothing.
//! * What an operator ordered holds for all calls.
//!
//! The state machine is that of Hystrix and Resilience4j with generations, a ramp (Traefik) and growing open times.

pub(crate) mod alike;
mod kept;
mod permit;
mod row;
mod saved;
mod settings;
mod state;
mod verdict;

use std::sync::Arc;
use std::time::Duration;

use alike::Alike;
pub use alike::is_id;
pub(crate) use alike::operation_name;
pub use alike::{Details, LazyTraits, Traits};
pub use kept::BreakerPair;
pub use permit::Permit;
use permit::PermitKind;
use row::FailureRow;
pub use saved::SavedBreaker;
pub use settings::BreakerSettings;
pub use state::{BreakerCause, BreakerState, CHANGES, Transition};
use state::{GENERATION_STEP, STATE_BITS};

use crate::backoff::exponential;
use crate::moment::Moment;
use crate::rng::Prng;
use crate::sync::{AtomicU64, Mutex, Ordering};
use crate::window::{Window, WindowCounts};

/// Time in the closed state after which one earlier opening no longer counts.
const FORGET_AFTER: Duration = Duration::from_secs(600);
/// Longest half-open period without a verdict.
const HALF_OPEN_TIMEOUT: Duration = Duration::from_secs(60);
/// Time after a failure for which a probe waits for a harmless call. After that any call will do, because the service may be back,
/// and a route without reads would never find out.
const HARMLESS_PROBE_WAIT: Duration = Duration::from_secs(10);
/// Share of calls that pass at the start of the ramp.
const RAMP_START: f64 = 0.1;

/// Response of the breaker to a call that wants to pass.
#[derive(Debug)]
pub struct BreakerAdmission {
    /// Permit for the call, or the refusal.
    pub verdict: Result<Permit, BreakerRefusal>,
    /// Change of state that the question caused, if any.
    pub change: Option<Transition>,
}

/// Refusal of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BreakerRefusal {
    /// Time until the next try is worth while, for `Retry-After`; at least a second is sent.
    pub retry_after: Duration,
}

/// Expected decision about a call, for callers that can choose between endpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdmissionForecast {
    /// The call would pass like any other.
    Free,
    /// The call would be a probe, and one is needed: nothing else closes the breaker.
    Due,
    /// The call would be refused, for this long.
    Shut(Duration),
}

/// Order of an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Force {
    /// Refuse everything.
    Open,
    /// Let everything pass; calls are counted.
    Closed,
}

/// Circuit breaker of one route, cluster or endpoint, shared by all workers.
#[derive(Debug)]
pub struct Breaker {
    /// State in the lowest bits, generation above.
    view: AtomicU64,
    /// Time at which an open breaker becomes half-open, or an order of an operator ends, in nanoseconds.
    until: AtomicU64,
    /// Time at which the present state began, in nanoseconds; in [`BreakerState::Recovering`] the start of the ramp.
    entered: AtomicU64,
    /// Failures in a row.
    row: FailureRow,
    /// Time at which the last slow or failed call leaves the window, in nanoseconds.
    bad_until: AtomicU64,
    /// Longest time that a failed call has taken since the window was last free of them, in nanoseconds.
    slowest_failure: AtomicU64,
    window: Window,
    inner: Mutex<LockedState>,
}

/// State that only the rare paths need. `view`, `until` and `entered` change only while it is locked.
#[derive(Debug)]
struct LockedState {
    /// Openings in a row that still count.
    openings: u32,
    /// Time at which the breaker last closed.
    closed: Moment,
    /// Time at which the breaker last left the closed state.
    shut: Moment,
    /// Time at which failures last opened the breaker; `None` after a sign of life.
    opened: Option<Moment>,
    /// Reason why the breaker is not closed; `None` while it is.
    cause: Option<BreakerCause>,
    /// Running probes: the ticket, and the time at which the probe began.
    probes: Vec<(u64, Moment)>,
    next_ticket: u64,
    passed: u32,
    failed: u32,
    slow: u32,
    /// True after a success since the ramp began.
    ramp_success: bool,
    alike: Alike,
}

/// State of a breaker, for the admin API and metrics.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct BreakerReport {
    /// Present state.
    pub state: BreakerState,
    /// Reason why the breaker is not closed; `None` while it is.
    pub cause: Option<BreakerCause>,
    /// Time at which the state ends; [`Moment::FAR_FUTURE`] if only calls end it.
    pub until: Moment,
    /// Calls in the window.
    pub counts: WindowCounts,
    /// Number of failures in a row, and the time since the first of them.
    pub row: (u32, Duration),
    /// Time since the breaker last left the closed state; zero while closed.
    pub shut_for: Duration,
    /// Openings in a row.
    pub openings: u32,
    /// Number of running probes.
    pub probes: usize,
    /// Share of calls that pass: 1.0 while closed, growing while recovering, else 0.0.
    pub share: f64,
}

impl Breaker {
    /// A closed breaker whose rates look back over `window`.
    #[must_use]
    pub fn new(window: Duration) -> Self {
        Self {
            view: AtomicU64::new(0),
            until: AtomicU64::new(u64::MAX),
            entered: AtomicU64::new(0),
            row: FailureRow::new(None),
            bad_until: AtomicU64::new(0),
            slowest_failure: AtomicU64::new(0),
            window: Window::new(window),
            inner: Mutex::new(LockedState {
                openings: 0,
                closed: Moment::ZERO,
                shut: Moment::ZERO,
                opened: None,
                cause: None,
                probes: Vec::new(),
                next_ticket: 0,
                passed: 0,
                failed: 0,
                slow: 0,
                ramp_success: false,
                alike: Alike::default(),
            }),
        }
    }

    /// True if the window has the length that the settings ask for.
    #[must_use]
    pub(crate) fn fits(&self, settings: &BreakerSettings) -> bool {
        self.window.is_over(settings.window)
    }

    /// Present state.
    #[must_use]
    pub fn state(&self) -> BreakerState {
        BreakerState::from_bits(self.view())
    }

    /// Decides whether a call may pass.
    pub fn admit(
        self: &Arc<Self>,
        settings: &BreakerSettings,
        traits_of: LazyTraits<'_>,
        now: Moment,
        rng: &mut Prng,
    ) -> BreakerAdmission {
        let view = self.view();
        if view & STATE_BITS == BreakerState::Closed as u64 {
            return BreakerAdmission {
                verdict: Ok(Permit {
                    generation: view,
                    began: now,
                    kind: PermitKind::Live,
                }),
                change: None,
            };
        }
        self.admit_slowly(settings, traits_of, now, rng)
    }

    /// True if a call whose loss would hurt, such as a write, should be refused so that a harmless one becomes the probe. A call
    /// that is unlike the failed ones passes as usual. Changes nothing.
    pub fn prefers_other_probe(
        &self,
        settings: &BreakerSettings,
        traits_of: LazyTraits<'_>,
        now: Moment,
    ) -> bool {
        if !self.state().is_outage() || !settings.mode.enforces() {
            return false;
        }
        self.locked(|inner| {
            let unanswered = inner.probes.iter().map(|(_, began)| *began);
            let is_known_to_fail =
                (unanswered.chain(inner.opened)).any(|at| now.since(at) < HARMLESS_PROBE_WAIT);
            let is_stranger = settings.is_for_outages() && inner.alike.is_unconcerned(traits_of());
            is_known_to_fail && !is_stranger
        })
    }

    /// Expected decision about a call at `now`. Changes nothing: the call still needs [`Breaker::admit`].
    #[must_use]
    pub fn forecast(&self, settings: &BreakerSettings, now: Moment) -> AdmissionForecast {
        let state = self.state();
        if state == BreakerState::Closed {
            return AdmissionForecast::Free;
        }
        let acts = settings.mode.enforces() || state == BreakerState::ForcedOpen;
        match state {
            BreakerState::Closed | BreakerState::ForcedClosed | BreakerState::Recovering => {
                AdmissionForecast::Free
            }
            _ if !acts => AdmissionForecast::Free,
            BreakerState::Open | BreakerState::ForcedOpen if now >= self.until() => AdmissionForecast::Due,
            BreakerState::Open | BreakerState::ForcedOpen => AdmissionForecast::Shut(self.until().since(now)),
            BreakerState::HalfOpen => {
                if self.locked(|inner| inner.has_place(settings, now)) {
                    AdmissionForecast::Due
                } else {
                    AdmissionForecast::Shut(Duration::ZERO)
                }
            }
        }
    }

    #[cold]
    fn admit_slowly(
        self: &Arc<Self>,
        settings: &BreakerSettings,
        traits_of: LazyTraits<'_>,
        now: Moment,
        rng: &mut Prng,
    ) -> BreakerAdmission {
        let change = if self.is_due(settings, now) {
            self.tick(settings, now)
        } else {
            None
        };
        let view = self.view();
        let pass = |kind| Permit {
            generation: view,
            began: now,
            kind,
        };
        let is_stranger =
            || settings.is_for_outages() && self.locked(|inner| inner.alike.is_unconcerned(traits_of()));
        let verdict = match BreakerState::from_bits(view) {
            BreakerState::Closed | BreakerState::ForcedClosed => Ok(pass(PermitKind::Live)),
            BreakerState::Open if is_stranger() => Ok(pass(PermitKind::Stranger)),
            BreakerState::Open | BreakerState::ForcedOpen => Err(self.until().since(now)),
            BreakerState::Recovering if rng.chance(self.share(settings, now)) => Ok(pass(PermitKind::Live)),
            BreakerState::Recovering => Err(Duration::ZERO),
            BreakerState::HalfOpen => match self.take_place(settings, view, now) {
                Some(place) => Ok(pass(PermitKind::Probe(place))),
                None if is_stranger() => Ok(pass(PermitKind::Stranger)),
                None => Err(Duration::ZERO),
            },
        };
        let verdict = match verdict {
            Err(_)
                if !settings.mode.enforces() && BreakerState::from_bits(view) != BreakerState::ForcedOpen =>
            {
                Ok(pass(PermitKind::Shadow))
            }
            other => other.map_err(|retry_after| BreakerRefusal { retry_after }),
        };
        BreakerAdmission { verdict, change }
    }

    /// True if the passing of time alone changes something.
    fn is_due(&self, settings: &BreakerSettings, now: Moment) -> bool {
        match self.state() {
            BreakerState::Closed => false,
            BreakerState::Open | BreakerState::ForcedOpen | BreakerState::ForcedClosed => now >= self.until(),
            BreakerState::HalfOpen => true,
            BreakerState::Recovering => now.since(self.entered()) >= settings.ramp.unwrap_or_default(),
        }
    }

    /// Applies changes that only depend on time. Called by admissions when one is due, and regularly by a timer so that
    /// states change, and gauges are right, without traffic.
    pub fn tick(&self, settings: &BreakerSettings, now: Moment) -> Option<Transition> {
        if self.state() == BreakerState::Closed {
            return None;
        }
        self.locked(|inner| match self.state() {
            BreakerState::Open if now >= self.until() => {
                Some(self.half_open(inner, BreakerCause::OpenOver, now))
            }
            BreakerState::ForcedOpen | BreakerState::ForcedClosed if now >= self.until() => {
                Some(self.close(inner, BreakerCause::Operator, now))
            }
            BreakerState::HalfOpen => {
                if self.pass_lasting_probes(inner, settings, now) {
                    return Some(self.close_or_ramp(inner, settings, now));
                }
                if now < self.until() {
                    return None;
                }
                if !inner.probes.is_empty() || settings.rejects_probes(inner.judged()) {
                    return Some(self.reopen(inner, settings, BreakerCause::HalfOpenTimeout, None, now));
                }
                // Hardly any calls came. The results were good enough, or there were none: neither is a reason to refuse calls.
                Some(if inner.passed > 0 {
                    self.close_or_ramp(inner, settings, now)
                } else {
                    self.half_open(inner, BreakerCause::HalfOpenTimeout, now)
                })
            }
            BreakerState::Recovering
                if inner.ramp_success && now.since(self.entered()) >= settings.ramp.unwrap_or_default() =>
            {
                Some(self.close(inner, BreakerCause::RampDone, now))
            }
            _ => None,
        })
    }

    /// Applies the order of an operator until `until`.
    pub fn force(&self, force: Force, until: Moment, now: Moment) -> Option<Transition> {
        let to = match force {
            Force::Open => BreakerState::ForcedOpen,
            Force::Closed => BreakerState::ForcedClosed,
        };
        self.locked(|inner| {
            inner.cause = Some(BreakerCause::Operator);
            Some(self.enter(inner, to, BreakerCause::Operator, until, now))
        })
    }

    /// Closes the breaker, whatever its state, and forgets the past.
    pub fn reset(&self, now: Moment) -> Option<Transition> {
        self.locked(|inner| {
            inner.openings = 0;
            self.window.clear();
            (self.state() != BreakerState::Closed).then(|| self.close(inner, BreakerCause::Operator, now))
        })
    }

    /// Reacts to outside evidence that the service may work again: a new leader, or a health check that passes. The next
    /// call is a probe, however long the breaker was to stay open, and probes sent before no longer count against the
    /// service.
    pub fn sign_of_life(&self, now: Moment) -> Option<Transition> {
        if !self.state().is_outage() {
            return None;
        }
        self.locked(|inner| {
            inner.opened = None;
            let waits = self.state() == BreakerState::Open
                || self.state() == BreakerState::HalfOpen && !inner.probes.is_empty();
            waits.then(|| self.half_open(inner, BreakerCause::Invited, now))
        })
    }

    /// Like [`Breaker::sign_of_life`], for callers that only know the time of the last evidence: nothing happens if it is
    /// older than the present state.
    pub fn heed(&self, sign: Moment, now: Moment) -> Option<Transition> {
        if sign <= self.entered() {
            return None;
        }
        self.sign_of_life(now)
    }

    /// State and counts at `now`.
    #[must_use]
    pub fn report(&self, settings: &BreakerSettings, now: Moment) -> BreakerReport {
        self.locked(|inner| BreakerReport {
            state: self.state(),
            cause: inner.cause,
            until: self.until(),
            counts: self.window.counts(now),
            row: self.row.seen().map_or((0, Duration::ZERO), |row| row.at(now)),
            shut_for: self.shut_for(inner, now),
            openings: inner.openings,
            probes: inner.probes.len(),
            share: match self.state() {
                BreakerState::Closed | BreakerState::ForcedClosed => 1.0,
                BreakerState::Recovering => self.share(settings, now),
                BreakerState::Open | BreakerState::HalfOpen | BreakerState::ForcedOpen => 0.0,
            },
        })
    }

    fn reopen(
        &self,
        inner: &mut LockedState,
        settings: &BreakerSettings,
        cause: BreakerCause,
        hint: Option<Duration>,
        now: Moment,
    ) -> Transition {
        if self.state() == BreakerState::Closed {
            let calm = now.since(inner.closed).as_secs() / FORGET_AFTER.as_secs();
            inner.openings = inner
                .openings
                .saturating_sub(u32::try_from(calm).unwrap_or(u32::MAX));
        }
        let length = exponential(settings.open, inner.openings, settings.max_open);
        let length = length.max(hint.unwrap_or_default().min(settings.max_open));
        inner.openings = inner.openings.saturating_add(1);
        inner.opened = Some(now);
        inner.cause = Some(cause);
        let change = self.enter(inner, BreakerState::Open, cause, now.plus(length), now);
        self.window.clear();
        change
    }

    fn half_open(&self, inner: &mut LockedState, cause: BreakerCause, now: Moment) -> Transition {
        self.enter(
            inner,
            BreakerState::HalfOpen,
            cause,
            now.plus(HALF_OPEN_TIMEOUT),
            now,
        )
    }

    fn close_or_ramp(&self, inner: &mut LockedState, settings: &BreakerSettings, now: Moment) -> Transition {
        if settings.ramp.is_some_and(|ramp| !ramp.is_zero()) {
            self.enter(
                inner,
                BreakerState::Recovering,
                BreakerCause::ProbesPassed,
                Moment::FAR_FUTURE,
                now,
            )
        } else {
            self.close(inner, BreakerCause::ProbesPassed, now)
        }
    }

    fn close(&self, inner: &mut LockedState, cause: BreakerCause, now: Moment) -> Transition {
        inner.cause = None;
        inner.closed = now;
        self.enter(inner, BreakerState::Closed, cause, Moment::FAR_FUTURE, now)
    }

    /// Changes the state of the breaker, which no other function does. Called with `inner` locked.
    fn enter(
        &self,
        inner: &mut LockedState,
        to: BreakerState,
        cause: BreakerCause,
        until: Moment,
        now: Moment,
    ) -> Transition {
        inner.probes.clear();
        inner.passed = 0;
        inner.failed = 0;
        inner.slow = 0;
        inner.ramp_success = false;
        let before = self.view();
        let counts = self.window.counts(now);
        let row = self.row.seen().map_or((0, Duration::ZERO), |row| row.at(now));
        let shut_for = self.shut_for(inner, now);
        if before & STATE_BITS == BreakerState::Closed as u64 {
            inner.shut = now;
        }
        // Ordering: these are read after `view`, whose store below releases them.
        self.until.store(until.as_nanos(), Ordering::Relaxed);
        self.entered.store(now.as_nanos(), Ordering::Relaxed);
        self.row.end();
        let generation = (before & !STATE_BITS).wrapping_add(GENERATION_STEP);
        // Ordering: Release; a reader of the new state also sees its times.
        self.view.store(generation | to as u64, Ordering::Release);
        Transition {
            from: BreakerState::from_bits(before),
            to,
            cause,
            counts,
            row,
            shut_for,
            until,
        }
    }

    fn shut_for(&self, inner: &LockedState, now: Moment) -> Duration {
        match self.state() {
            BreakerState::Closed => Duration::ZERO,
            _ => now.since(inner.shut),
        }
    }

    /// Share of calls that pass at `now` while recovering.
    fn share(&self, settings: &BreakerSettings, now: Moment) -> f64 {
        let ramp = settings.ramp.unwrap_or_default();
        if ramp.is_zero() {
            return 1.0;
        }
        let done = now.since(self.entered()).as_secs_f64() / ramp.as_secs_f64();
        (RAMP_START + (1.0 - RAMP_START) * done).min(1.0)
    }

    fn view(&self) -> u64 {
        // Ordering: Acquire; pairs with the store in `enter`.
        self.view.load(Ordering::Acquire)
    }

    fn until(&self) -> Moment {
        // Ordering: Relaxed; after `view`.
        Moment::from_nanos(self.until.load(Ordering::Relaxed))
    }

    fn entered(&self) -> Moment {
        // Ordering: Relaxed; after `view`.
        Moment::from_nanos(self.entered.load(Ordering::Relaxed))
    }

    fn locked<T>(&self, change: impl FnOnce(&mut LockedState) -> T) -> T {
        // A panic while the lock was held left plain numbers behind, all of them valid.
        let mut inner = self
            .inner
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        change(&mut inner)
    }
}

#[cfg(all(test, not(loom)))]
mod tests;

#[cfg(loom)]
mod loom_tests {
    use super::*;
    use crate::outcome::{AttemptOutcome, Origin};

    fn settings() -> BreakerSettings {
        BreakerSettings {
            consecutive: Some(1),
            probes: 1,
            ramp: None,
            ..BreakerSettings::default()
        }
    }

    fn at(seconds: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_secs(seconds))
    }

    #[test]
    fn loom_two_callers_of_a_due_breaker_get_one_place() {
        loom::model(|| {
            let due = SavedBreaker {
                state: BreakerState::Open,
                openings: 1,
                ..SavedBreaker::default()
            };
            let breaker = Arc::new(Breaker::restored(&due, at(1)));
            let other = Arc::clone(&breaker);
            let ask = |breaker: &Arc<Breaker>| {
                breaker
                    .admit(&settings(), &Traits::default, at(2), &mut Prng::new(1))
                    .verdict
                    .ok()
            };
            let thread = loom::thread::spawn(move || ask(&other));
            let mine = ask(&breaker);
            let theirs = thread.join().expect("no panic");
            assert!(mine.is_some() != theirs.is_some(), "exactly one probe");
            drop((mine, theirs));
            assert_eq!(breaker.report(&settings(), at(2)).probes, 0);
        });
    }

    #[test]
    fn loom_a_verdict_and_a_drop_leave_no_probe() {
        loom::model(|| {
            let breaker = Arc::new(Breaker::new(Duration::from_secs(10)));
            let live = breaker
                .admit(&settings(), &Traits::default, at(1), &mut Prng::new(1))
                .verdict;
            let other = Arc::clone(&breaker);
            let thread = loom::thread::spawn(move || {
                let failure = AttemptOutcome::Failure(Origin::Remote);
                other.record(
                    &settings(),
                    live.expect("closed"),
                    failure,
                    &Traits::default,
                    at(1),
                );
            });
            let mine = breaker
                .admit(&settings(), &Traits::default, at(100), &mut Prng::new(3))
                .verdict;
            thread.join().expect("no panic");
            drop(mine);
            assert_eq!(breaker.report(&settings(), at(100)).probes, 0);
        });
    }
}
