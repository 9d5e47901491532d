//! State of a breaker that is handed to another process, and its restoration there.

use std::time::Duration;

use super::alike::Alike;
use super::row::{self, FailureRow};
use super::settings::BreakerSettings;
use super::state::{BreakerCause, BreakerState, GENERATION_STEP};
use super::{Breaker, HALF_OPEN_TIMEOUT, LockedState};
use crate::moment::Moment;
use crate::sync::{AtomicU64, Mutex};
use crate::window::{self, Window};

/// Longest duration of a restored state.
const LONGEST_RESTORED: Duration = Duration::from_secs(86_400);

/// State of a breaker in a form that another process can take over: durations instead of moments.
///
/// Without running probes and the traits of failed calls, because these end with the process that sent them.
/// Of the probes of a half-open period only the good ones are kept, so the successor sends others in place of the rest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedBreaker {
    /// State of the breaker.
    pub state: BreakerState,
    /// Reason why the breaker is not closed; `None` while it is.
    pub cause: Option<BreakerCause>,
    /// Time until the state ends; `None` if only calls end it.
    pub left: Option<Duration>,
    /// Time since the state began.
    pub elapsed: Duration,
    /// Openings in a row.
    pub openings: u32,
    /// Failures in a row.
    pub consecutive: u32,
    /// Time since the first failure of that row.
    pub failing_for: Option<Duration>,
    /// Number of successful probes.
    pub passed: u32,
    /// True after a success since the ramp began.
    pub ramp_success: bool,
    /// Calls in the window.
    pub window: window::SavedWindow,
}

impl Default for SavedBreaker {
    /// A closed breaker that has seen nothing.
    fn default() -> Self {
        Self {
            state: BreakerState::Closed,
            cause: None,
            left: None,
            elapsed: Duration::ZERO,
            openings: 0,
            consecutive: 0,
            failing_for: None,
            passed: 0,
            ramp_success: false,
            window: window::SavedWindow::default(),
        }
    }
}

impl Breaker {
    /// State to hand to another process.
    #[must_use]
    pub fn save(&self, now: Moment) -> SavedBreaker {
        self.locked(|inner| {
            let (state, until) = (self.state(), self.until());
            let row = self.row.seen().map(|row| row.at(now));
            SavedBreaker {
                state,
                cause: inner.cause,
                left: (until < Moment::FAR_FUTURE).then(|| until.since(now)),
                elapsed: now.since(self.entered()),
                openings: inner.openings,
                consecutive: row.map_or(0, |(failures, _)| failures),
                failing_for: row.map(|(_, lasting)| lasting),
                passed: inner.passed,
                ramp_success: inner.ramp_success,
                window: self.window.save(now),
            }
        })
    }

    /// A breaker that continues from a saved state. No saved value can make it stick: a state that ends by time has an
    /// end, at most a day away.
    #[must_use]
    pub fn restored(saved: &SavedBreaker, now: Moment) -> Self {
        let entered = now.minus(saved.elapsed);
        let until = match saved.state {
            BreakerState::Closed | BreakerState::Recovering => Moment::FAR_FUTURE,
            BreakerState::HalfOpen => now.plus(saved.left.unwrap_or_default().min(HALF_OPEN_TIMEOUT)),
            BreakerState::Open | BreakerState::ForcedOpen | BreakerState::ForcedClosed => {
                now.plus(saved.left.unwrap_or_default().min(LONGEST_RESTORED))
            }
        };
        let window = Window::restored(&saved.window, now);
        let counts = window.counts(now);
        let bad_until = if counts.failed + counts.slow > 0 {
            now.plus(window.length()).as_nanos()
        } else {
            0
        };
        let row = (saved.consecutive > 0).then(|| row::FailuresInRow {
            failures: saved.consecutive,
            // Older versions did not save the beginning of a row.
            began: now.minus(saved.failing_for.unwrap_or_default()),
        });
        Self {
            view: AtomicU64::new(GENERATION_STEP | saved.state as u64),
            until: AtomicU64::new(until.as_nanos()),
            entered: AtomicU64::new(entered.as_nanos()),
            row: FailureRow::new(row),
            bad_until: AtomicU64::new(bad_until),
            // The duration of the failures is unknown, so no probe can be said to outlast them until another one has failed.
            slowest_failure: AtomicU64::new(0),
            window,
            inner: Mutex::new(LockedState {
                opened: None,
                openings: saved.openings,
                closed: entered,
                shut: entered,
                cause: saved.cause.filter(|_| saved.state != BreakerState::Closed),
                probes: Vec::new(),
                next_ticket: 0,
                passed: saved.passed.min(u32::MAX / 2),
                failed: 0,
                slow: 0,
                ramp_success: saved.ramp_success,
                alike: Alike::default(),
            }),
        }
    }

    /// A breaker in the state of `before`, with the window that the settings ask for. The calls in the old window are
    /// forgotten, because they cannot be converted to another length.
    #[must_use]
    pub(crate) fn after(before: Option<&Self>, settings: &BreakerSettings, now: Moment) -> Self {
        let Some(before) = before else {
            return Self::new(settings.window);
        };
        let window = window::SavedWindow {
            length: settings.window,
            periods: Vec::new(),
        };
        Self::restored(
            &SavedBreaker {
                window,
                ..before.save(now)
            },
            now,
        )
    }
}
