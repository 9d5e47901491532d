//! Permission for one call to pass, and the limited places for probes.

use std::sync::Arc;

use super::settings::BreakerSettings;
use super::{Breaker, LockedState};
use crate::moment::Moment;
use crate::window::WindowCounts;

/// Permission for one call to pass. Dropping it without a result says nothing about the call, and frees its place.
#[derive(Debug)]
#[must_use = "a permit that is dropped gives its place back"]
pub struct Permit {
    pub(super) generation: u64,
    pub(super) kind: PermitKind,
}

#[derive(Debug)]
pub(super) enum PermitKind {
    /// An ordinary call.
    Live,
    /// A call that tests the service while the breaker is half-open.
    Probe(ProbePlace),
    /// A call that has nothing in common with the failed ones.
    Stranger,
    /// A call that the breaker would refuse in [`Mode::Enforce`](crate::Mode::Enforce).
    Shadow,
}

impl Permit {
    /// True if the call is a probe: never retried, never hedged, never mirrored.
    #[must_use]
    pub const fn is_probe(&self) -> bool {
        matches!(self.kind, PermitKind::Probe(_) | PermitKind::Stranger)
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
                inner
                    .probes
                    .push((inner.next_ticket, now.plus(settings.probe_timeout)));
                inner.next_ticket
            })
        })?;
        Some(ProbePlace {
            breaker: Arc::clone(self),
            ticket,
        })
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
        let under_way = self.probes.iter().filter(|(_, silent)| now < *silent).count();
        under_way < settings.max_in_flight.max(1) as usize
            && judged + under_way < settings.probes.max(1) as usize
    }

    pub(super) fn leave(&mut self, ticket: u64) {
        self.probes.retain(|(held, _)| *held != ticket);
    }
}
