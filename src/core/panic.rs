//! Panic: requests go to endpoints that were taken out when hardly any is available.
//!
//! Detectors err, and an outage of the detector must not be an outage of the service: when no endpoint is left, requests
//! go to those that detectors took out. Envoy panics when half are gone and then sends most traffic to dead hosts of a
//! small cluster; here the default is that none is left (0 %), for all requests or for one that has tried the others
//! ([`crate::pick`]). Even then no request goes to an endpoint that an operator or the endpoint itself took out: those
//! are not errors of a detector.
//! Writes to a leader never panic; the caller has to see to that.
//!
//! Panic is visible: [`Panic::observe`] reports when it begins and when it ends, and it ends by itself.

use std::time::Duration;

use crate::arbiter::{Availability, OpinionSource};
use crate::moment::Moment;
use crate::sync::{AtomicU64, Ordering};

/// Condition for panic, and what happens to requests then.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct PanicSettings {
    /// Share of available endpoints at or below which a cluster is in panic, 0.0 to 1.0.
    pub threshold: f64,
    /// Endpoints that get requests in panic.
    pub to: To,
}

/// Endpoints that get requests in panic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum To {
    /// All except those that were taken out on purpose.
    #[default]
    All,
    /// Only those in service: requests that find none are refused.
    Reject,
}

impl To {
    /// Name in events.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Reject => "reject",
        }
    }
}

impl PanicSettings {
    /// True if `available` endpoints of `total` mean panic. The total is without those that were taken out on purpose; a
    /// cluster without any others is not in panic.
    #[must_use]
    pub(crate) fn is_panic(&self, available: usize, total: usize) -> bool {
        total > 0 && available as f64 <= self.threshold * total as f64 + ROUNDING
    }

    /// True if panic sends requests to all endpoints ([`To::All`]).
    #[must_use]
    pub const fn asks_all(&self) -> bool {
        matches!(self.to, To::All)
    }
}

/// True if the endpoint may get a request that no other can serve, such as a write to a leader. An ejection or missing
/// heartbeats are only reasons to prefer other endpoints; a failed check or a removal on purpose is a reason to refuse.
/// With `all_are_asked`, because no endpoint is available, the check itself is taken to be wrong.
#[must_use]
pub const fn may_stand_alone(availability: Availability, all_are_asked: bool) -> bool {
    !is_taken_out(availability) && (all_are_asked || !availability.is_down_by(OpinionSource::Check))
}

/// True if an operator, discovery or the endpoint itself took the endpoint out, and not a detector. Such an endpoint does
/// not count in the total either.
#[must_use]
pub const fn is_taken_out(availability: Availability) -> bool {
    availability.is_down_by(OpinionSource::Discovery)
        || availability.is_down_by(OpinionSource::Admin)
        || availability.is_drained_by(OpinionSource::Admin)
        || availability.is_down_by(OpinionSource::Agent)
}

/// Panic state of a cluster, shared by all workers.
#[derive(Debug)]
pub struct Panic {
    /// Start of the panic, in nanoseconds; 0 without panic.
    since: AtomicU64,
}

/// Beginning or end of a panic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Edge {
    /// The panic has just begun.
    Began,
    /// The panic has just ended, after this long.
    Ended(Duration),
}

impl Panic {
    /// State of a cluster without panic.
    #[must_use]
    pub fn new() -> Self {
        Self {
            since: AtomicU64::new(0),
        }
    }

    /// Updates the state. Of the workers that see the same change, one gets it returned.
    pub fn observe(
        &self,
        settings: &PanicSettings,
        available: usize,
        total: usize,
        now: Moment,
    ) -> Option<Edge> {
        // Ordering: Relaxed throughout; the word stands alone.
        let since = self.since.load(Ordering::Relaxed);
        let (next, edge) = match (since, settings.is_panic(available, total)) {
            (0, true) => (now.as_nanos().max(1), Edge::Began),
            (1.., false) => (0, Edge::Ended(now.since(Moment::from_nanos(since)))),
            (0, false) | (1.., true) => return None,
        };
        self.since
            .compare_exchange(since, next, Ordering::Relaxed, Ordering::Relaxed)
            .is_ok()
            .then_some(edge)
    }

    /// Start of the panic; `None` without one.
    #[must_use]
    pub fn since(&self) -> Option<Moment> {
        // Ordering: Relaxed; a lone value.
        match self.since.load(Ordering::Relaxed) {
            0 => None,
            nanos => Some(Moment::from_nanos(nanos)),
        }
    }
}

impl Default for Panic {
    fn default() -> Self {
        Self::new()
    }
}

/// Tolerance for rounding: 30 % of ten is three, also in binary.
const ROUNDING: f64 = 1e-9;

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::arbiter::{Arbiter, Opinion};

    fn at(seconds: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_secs(seconds))
    }

    fn share(percent: u32) -> PanicSettings {
        PanicSettings {
            threshold: f64::from(percent) / 100.0,
            to: To::All,
        }
    }

    #[test]
    fn by_default_only_nobody_is_too_few() {
        let settings = PanicSettings::default();
        assert!(settings.is_panic(0, 3));
        assert!(!settings.is_panic(1, 100));
        assert!(!settings.is_panic(0, 0), "an empty cluster does not panic");
    }

    #[test]
    fn the_threshold_itself_is_panic() {
        assert!(share(20).is_panic(1, 5));
        assert!(share(30).is_panic(3, 10));
        assert!(!share(20).is_panic(2, 5));
    }

    #[test]
    fn scenario_16_who_was_drained_is_not_asked() {
        let verdict = |source, opinion| {
            let arbiter = Arbiter::new(Moment::ZERO);
            arbiter.set(source, opinion, "test", String::new(), at(0));
            !is_taken_out(arbiter.availability())
        };
        for source in [
            OpinionSource::Check,
            OpinionSource::Heartbeat,
            OpinionSource::Ejection,
            OpinionSource::Breaker,
        ] {
            assert!(verdict(source, Opinion::Down), "{source:?} may be wrong");
        }
        assert!(
            verdict(OpinionSource::Agent, Opinion::Draining),
            "better than nobody"
        );
        assert!(!verdict(OpinionSource::Agent, Opinion::Down));
        assert!(!verdict(OpinionSource::Admin, Opinion::Down));
        assert!(!verdict(OpinionSource::Admin, Opinion::Draining));
        assert!(!verdict(OpinionSource::Discovery, Opinion::Down));
    }

    #[test]
    fn scenario_16_panic_begins_and_ends_once() {
        let panic = Panic::new();
        let settings = PanicSettings::default();
        assert_eq!(panic.observe(&settings, 2, 3, at(1)), None);
        assert_eq!(panic.observe(&settings, 0, 3, at(2)), Some(Edge::Began));
        assert_eq!(panic.observe(&settings, 0, 3, at(3)), None);
        assert_eq!(panic.since(), Some(at(2)));
        let ended = Edge::Ended(Duration::from_secs(4));
        assert_eq!(panic.observe(&settings, 1, 3, at(6)), Some(ended));
        assert_eq!(panic.since(), None);
    }

    #[test]
    fn of_many_workers_one_is_told() {
        let panic = Panic::new();
        let settings = PanicSettings::default();
        let told: usize = std::thread::scope(|scope| {
            let workers: Vec<_> = (0..4)
                .map(|_| {
                    scope.spawn(|| {
                        (0..1_000)
                            .filter_map(|_| panic.observe(&settings, 0, 3, at(1)))
                            .count()
                    })
                })
                .collect();
            workers
                .into_iter()
                .map(|worker| worker.join().expect("no panic"))
                .sum()
        });
        assert_eq!(told, 1);
    }
}
