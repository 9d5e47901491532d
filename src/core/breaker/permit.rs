//! Permission for one call to pass, and the limited places for probes.

use std::sync::Arc;
use std::time::Duration;

use super::settings::BreakerSettings;
use super::{Breaker, LockedState};
use crate::moment::Moment;
use crate::sync::Ordering;
use crate::window::WindowCounts;

/// Least time for which a probe must go on without failing in order to count as passed.
const LEAST_LASTING: Duration = Duration::from_secs(1);

/// Permission for one call to pass. Dropping it without a result says nothing about the call, and frees its place.
#[derive(Debug)]
#[must_use = "a permit that is dropped gives its place back"]
pub struct Permit {
    pub(super) generation: u64,
    pub(super) began: Moment,
    pub(super) kind: PermitKind,
}

#[derive(Debug)]
pub(super) enum PermitKind {
    /// An ordinary call.
    Live,
    /// A call that tests the service while the breaker is half-open.
    Probe(ProbePlace),
    /// A call that is unlike the failed ones.
    Stranger,
    /// A call that the breaker would refuse in [`Mode::Enforce`](crate::Mode::Enforce).
    Shadow,
}

impl Permit {
    /// True if the call is a probe of a breaker that refuses others: never retried, never hedged, never mirrored.
    #[must_use]
    pub const fn is_probe(&self) -> bool {
        matches!(&self.kind, PermitKind::Probe(place) if place.is_enforced)
    }

    /// True if the breaker expects the call to fail like those before it.
    #[must_use]
    pub const fn is_likely_to_fail(&self) -> bool {
        matches!(self.kind, PermitKind::Probe(_) | PermitKind::Shadow)
    }

    /// True if the call passes only because the breaker observes.
    #[must_use]
    pub const fn is_shadow(&self) -> bool {
        matches!(self.kind, PermitKind::Shadow)
    }
}

/// Place of a probe; dropping it frees the place.
#[derive(Debug)]
pub(super) struct ProbePlace {
    breaker: Arc<Breaker>,
    pub(super) ticket: u64,
    is_enforced: bool,
}

impl Drop for ProbePlace {
    fn drop(&mut self) {
        self.breaker.locked(|inner| inner.leave(self.ticket));
    }
}

impl Breaker {
    pub(super) fn take_place(
        self: &Arc<Self>,
        settings: &BreakerSettings,
        view: u64,
        now: Moment,
    ) -> Option<ProbePlace> {
        let ticket = self.locked(|inner| {
            let free = inner.has_place(settings, now) && self.view() == view;
            free.then(|| {
                inner.next_ticket += 1;
                inner.probes.push((inner.next_ticket, now));
                inner.next_ticket
            })
        })?;
        Some(ProbePlace {
            breaker: Arc::clone(self),
            ticket,
            is_enforced: settings.mode.enforces(),
        })
    }

    /// Counts the probes as passed that have lasted twice as long as any of the failures. The service no longer fails as it did, and
    /// waiting for a report or a long poll would prolong the outage. True if no further probe is needed.
    pub(super) fn pass_lasting_probes(
        &self,
        inner: &mut LockedState,
        settings: &BreakerSettings,
        now: Moment,
    ) -> bool {
        // Ordering: Relaxed; a value of its own.
        let slowest = Duration::from_nanos(self.slowest_failure.load(Ordering::Relaxed));
        if slowest.is_zero() || settings.slow_rate.is_some() {
            return false;
        }
        let lasting = slowest.saturating_mul(2).max(LEAST_LASTING);
        let passed = (inner.probes).extract_if(.., |(_, began)| now.since(*began) >= lasting);
        let passed = passed.count() as u32;
        inner.passed += passed;
        passed > 0 && inner.judged().total >= settings.probes
    }
}

impl LockedState {
    /// Results of the probes of this half-open period.
    pub(super) const fn judged(&self) -> WindowCounts {
        WindowCounts {
            total: self.passed + self.failed + self.slow,
            failed: self.failed,
            slow: self.slow,
        }
    }

    /// True if one more probe may run. Probes without a result for too long do not count.
    pub(super) fn has_place(&self, settings: &BreakerSettings, now: Moment) -> bool {
        let judged = self.judged().total as usize;
        let under_way = (self.probes.iter())
            .filter(|(_, began)| now.since(*began) < settings.probe_timeout)
            .count();
        under_way < settings.max_in_flight.max(1) as usize
            && judged + under_way < settings.probes.max(1) as usize
    }

    /// Ends a probe. False if it has ceased to count.
    pub(super) fn leave(&mut self, ticket: u64) -> bool {
        self.probes.extract_if(.., |(held, _)| *held == ticket).count() > 0
    }
}
