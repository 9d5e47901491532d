//! Arbiter: decides whether an endpoint may be used, from what all sources report about it.
//!
//! Discovery, operators, active checks, heartbeats, the endpoint itself, ejection and its circuit breaker each know
//! something, and none of them may undo what another has done: a passed check does not bring back an endpoint that fails
//! for users, and the end of an ejection does not override an operator. So each source has an opinion of its own and
//! changes no other. An endpoint is available while no source is against it: one is enough to remove it, all that removed
//! it must agree before it returns, and a source without an opinion has no vote.
//!
//! The picker reads one word ([`Arbiter::availability`]): a bit per source and degree. The grounds of each bit (reason,
//! evidence, times) are behind a lock, because only the admin API reads them.
//!
//! Precedence matters only for the one word that describes an endpoint ([`EndpointStatus`]), not for whether it is used:
//! decisions of operators come before observations, and answers to checks before conclusions from traffic.

use std::sync::PoisonError;

use crate::moment::Moment;
use crate::sync::{AtomicU32, AtomicU64, Mutex, MutexGuard, Ordering};

/// Source of an opinion about an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum OpinionSource {
    /// Service discovery, which lists the endpoints.
    Discovery,
    /// An operator, through the admin API.
    Admin,
    /// Active checks.
    Check,
    /// The detector of missing heartbeats.
    Heartbeat,
    /// The endpoint's own report: a pushed state, or a drain header in a response.
    Agent,
    /// Outlier ejection.
    Ejection,
    /// The endpoint's circuit breaker.
    Breaker,
}

/// Opinion of one source about an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Opinion {
    /// No opinion, and so no vote.
    #[default]
    Unknown,
    /// Usable.
    Up,
    /// Usable, with a quarter of its share.
    Degraded,
    /// Finishes its running requests and gets no new ones.
    Draining,
    /// Not usable.
    Down,
}

/// Opinion of one source, with its grounds.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Ground {
    /// The opinion itself.
    pub opinion: Opinion,
    /// Reason code, as in events: `connect_refused`, `consecutive_gateway`, `drained`.
    pub reason: &'static str,
    /// Measured values behind the opinion, for display.
    pub evidence: String,
    /// Time since which the source has had this opinion.
    pub since: Moment,
    /// Time at which the source last confirmed it.
    pub said: Moment,
}

/// Availability of an endpoint, and the sources that are against it: what the picker reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Availability {
    /// A bit per source for each opinion: down from bit 0, draining from bit 8, degraded from bit 16.
    bits: u32,
}

/// State of an endpoint in one word. Where several apply, the first in this order is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum EndpointStatus {
    /// No longer listed by discovery.
    Gone,
    /// Taken out by an operator.
    AdminDown,
    /// Finishing its running requests.
    Draining,
    /// Failing its active checks, or down by its own report.
    CheckFailed,
    /// Missing heartbeats.
    HeartbeatLost,
    /// Ejected as an outlier.
    Ejected,
    /// Refused by its open circuit breaker.
    BreakerOpen,
    /// Used with a quarter of its share.
    Degraded,
    /// In service.
    Available,
}

/// Effect of an opinion on the availability of an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AvailabilityChange {
    /// Availability before the opinion.
    pub before: Availability,
    /// Availability after it.
    pub after: Availability,
}

/// Opinions about one endpoint, shared by all workers.
#[derive(Debug)]
pub struct Arbiter {
    /// Bits of [`Availability`]; written under the lock.
    word: AtomicU32,
    /// Share of its weight that the endpoint asked for, as the bits of an `f32`; 1.0 unless it asked.
    share: AtomicU32,
    /// Time at which the endpoint joined or last became available, in nanoseconds.
    entered: AtomicU64,
    /// Grounds by source. Most sources never give an opinion.
    grounds: Mutex<[Option<Box<Ground>>; SOURCES.len()]>,
}

impl Arbiter {
    /// An endpoint without any opinions, which may be used. Its slow start counts from `joined`; [`Moment::ZERO`] for an
    /// endpoint of the initial configuration.
    #[must_use]
    pub fn new(joined: Moment) -> Self {
        Self {
            word: AtomicU32::new(0),
            share: AtomicU32::new(1.0f32.to_bits()),
            entered: AtomicU64::new(joined.as_nanos()),
            grounds: Mutex::new(Default::default()),
        }
    }

    /// Current availability, read with one atomic load.
    #[must_use]
    pub fn availability(&self) -> Availability {
        // Ordering: Relaxed; a picker may act on a word that is a moment old.
        Availability {
            bits: self.word.load(Ordering::Relaxed),
        }
    }

    /// Share of its weight that the endpoint gets apart from slow start: what it asked for, and a quarter of that when it
    /// is degraded. Two atomic loads.
    #[must_use]
    pub fn factor(&self) -> f32 {
        self.share() * self.availability().factor()
    }

    /// Share of its weight that the endpoint asked for.
    #[must_use]
    pub fn share(&self) -> f32 {
        // Ordering: Relaxed; a lone value.
        f32::from_bits(self.share.load(Ordering::Relaxed))
    }

    /// Time at which the endpoint joined or last became available.
    #[must_use]
    pub fn entered(&self) -> Moment {
        // Ordering: Relaxed; a lone value, and slow start tolerates an old one.
        Moment::from_nanos(self.entered.load(Ordering::Relaxed))
    }

    /// Ends the slow start.
    pub fn set_warm(&self) {
        // Ordering: Relaxed; a lone value.
        self.entered.store(0, Ordering::Relaxed);
    }

    /// Sets the share of its weight that the endpoint asked for. A negative or non-finite value is a bug of the caller
    /// and counts as 1.0.
    pub fn set_share(&self, share: f32) {
        let share = if share.is_finite() && share >= 0.0 {
            share
        } else {
            1.0
        };
        // Ordering: Relaxed; a lone value.
        self.share.store(share.to_bits(), Ordering::Relaxed);
    }

    /// Records the opinion of a source. Repeating an opinion renews its evidence and keeps [`Ground::since`].
    pub fn set(
        &self,
        source: OpinionSource,
        opinion: Opinion,
        reason: &'static str,
        evidence: String,
        now: Moment,
    ) -> AvailabilityChange {
        self.set_to(source, now, || (opinion, reason, evidence))
    }

    /// Like [`Arbiter::set`], for a source whose state other threads change meanwhile: `think` runs under the lock, so
    /// that of two concurrent calls the later one does not record an older state.
    pub fn set_to(
        &self,
        source: OpinionSource,
        now: Moment,
        think: impl FnOnce() -> (Opinion, &'static str, String),
    ) -> AvailabilityChange {
        let mut grounds = self.lock();
        let (opinion, reason, evidence) = think();
        let ground = grounds[source.index()].get_or_insert_default();
        if ground.opinion != opinion || ground.reason != reason {
            ground.since = now;
        }
        ground.opinion = opinion;
        ground.reason = reason;
        ground.evidence = evidence;
        ground.said = now;

        let before = self.availability();
        let after = before.with(source, opinion);
        let change = AvailabilityChange { before, after };
        // Ordering: Relaxed; writers are ordered by the lock. The time is stored first, so that a picker that sees the
        // endpoint available again usually sees its slow start too.
        if change.is_return() {
            self.entered.store(now.as_nanos(), Ordering::Relaxed);
        }
        self.word.store(after.bits, Ordering::Relaxed);
        change
    }

    /// All opinions, in the order of their sources.
    #[must_use]
    pub fn grounds(&self) -> Vec<(OpinionSource, Ground)> {
        let grounds = self
            .lock()
            .each_ref()
            .map(|ground| ground.as_deref().cloned().unwrap_or_default());
        SOURCES.into_iter().zip(grounds).collect()
    }

    fn lock(&self) -> MutexGuard<'_, [Option<Box<Ground>>; SOURCES.len()]> {
        self.grounds.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Availability {
    /// True if new requests may be sent to the endpoint.
    #[must_use]
    pub const fn is_available(self) -> bool {
        self.bits & (DOWN | DRAINING) == 0
    }

    /// True if `source` alone keeps the endpoint out of service, so that a probe for it can bring the endpoint back.
    #[must_use]
    pub const fn is_removed_only_by(self, source: OpinionSource) -> bool {
        self.bits & (DOWN | DRAINING) == source.bit()
    }

    /// True if only ejection and the circuit breaker are against the endpoint: one successful request convinces both.
    /// They are asked together, or each would wait for the other to let go first.
    #[must_use]
    pub const fn awaits_probe(self) -> bool {
        let against = self.bits & (DOWN | DRAINING);
        let convincible = OpinionSource::Ejection.bit() | OpinionSource::Breaker.bit();
        against != 0 && against & !convincible == 0
    }

    /// True if the endpoint could be used if `source` had no vote.
    #[must_use]
    pub const fn but_for(self, source: OpinionSource) -> bool {
        let own = source.bit() | source.bit() << DRAINING_SHIFT;
        self.bits & (DOWN | DRAINING) & !own == 0
    }

    /// Opinion of `source`, as far as the bits tell: [`Opinion::Up`] also stands for [`Opinion::Unknown`].
    #[must_use]
    pub const fn opinion_of(self, source: OpinionSource) -> Opinion {
        if self.is_down_by(source) {
            Opinion::Down
        } else if self.is_drained_by(source) {
            Opinion::Draining
        } else if self.bits & (source.bit() << DEGRADED_SHIFT) != 0 {
            Opinion::Degraded
        } else {
            Opinion::Up
        }
    }

    /// True if `source` says that the endpoint is down.
    #[must_use]
    pub const fn is_down_by(self, source: OpinionSource) -> bool {
        self.bits & source.bit() != 0
    }

    /// True if `source` says that the endpoint is draining.
    #[must_use]
    pub const fn is_drained_by(self, source: OpinionSource) -> bool {
        self.bits & (source.bit() << DRAINING_SHIFT) != 0
    }

    /// Sources that say down or draining.
    pub fn removers(self) -> impl Iterator<Item = OpinionSource> {
        SOURCES
            .into_iter()
            .filter(move |&source| self.is_down_by(source) || self.is_drained_by(source))
    }

    /// Share of its weight that is left to the endpoint: a quarter if any source calls it degraded, else all.
    #[must_use]
    pub(crate) const fn factor(self) -> f32 {
        if self.bits & DEGRADED == 0 {
            1.0
        } else {
            DEGRADED_FACTOR
        }
    }

    /// State of the endpoint in one word, for metrics and displays.
    #[must_use]
    pub const fn state(self) -> EndpointStatus {
        if self.is_down_by(OpinionSource::Discovery) {
            EndpointStatus::Gone
        } else if self.is_down_by(OpinionSource::Admin) {
            EndpointStatus::AdminDown
        } else if self.bits & DRAINING != 0 {
            EndpointStatus::Draining
        } else if self.is_down_by(OpinionSource::Check) || self.is_down_by(OpinionSource::Agent) {
            EndpointStatus::CheckFailed
        } else if self.is_down_by(OpinionSource::Heartbeat) {
            EndpointStatus::HeartbeatLost
        } else if self.is_down_by(OpinionSource::Ejection) {
            EndpointStatus::Ejected
        } else if self.is_down_by(OpinionSource::Breaker) {
            EndpointStatus::BreakerOpen
        } else if self.bits & DEGRADED != 0 {
            EndpointStatus::Degraded
        } else {
            EndpointStatus::Available
        }
    }

    const fn with(self, source: OpinionSource, opinion: Opinion) -> Self {
        let bit = source.bit();
        let cleared = self.bits & !(bit | bit << DRAINING_SHIFT | bit << DEGRADED_SHIFT);
        let bits = match opinion {
            Opinion::Unknown | Opinion::Up => cleared,
            Opinion::Down => cleared | bit,
            Opinion::Draining => cleared | bit << DRAINING_SHIFT,
            Opinion::Degraded => cleared | bit << DEGRADED_SHIFT,
        };
        Self { bits }
    }
}

impl AvailabilityChange {
    /// True if the endpoint has just become unavailable.
    #[must_use]
    pub const fn is_removal(self) -> bool {
        self.before.is_available() && !self.after.is_available()
    }

    /// True if the endpoint has just become available, which begins its slow start.
    #[must_use]
    pub const fn is_return(self) -> bool {
        !self.before.is_available() && self.after.is_available()
    }
}

impl OpinionSource {
    /// Name in metrics, events and explanations.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Discovery => "discovery",
            Self::Admin => "admin",
            Self::Check => "check",
            Self::Heartbeat => "heartbeat",
            Self::Agent => "agent",
            Self::Ejection => "ejection",
            Self::Breaker => "breaker",
        }
    }

    const fn index(self) -> usize {
        match self {
            Self::Discovery => 0,
            Self::Admin => 1,
            Self::Check => 2,
            Self::Heartbeat => 3,
            Self::Agent => 4,
            Self::Ejection => 5,
            Self::Breaker => 6,
        }
    }

    const fn bit(self) -> u32 {
        1 << self.index()
    }
}

impl Opinion {
    /// Name in explanations.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Up => "up",
            Self::Degraded => "degraded",
            Self::Draining => "draining",
            Self::Down => "down",
        }
    }
}

impl EndpointStatus {
    /// Name in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Gone => "gone",
            Self::AdminDown => "admin_down",
            Self::Draining => "draining",
            Self::CheckFailed => "check_failed",
            Self::HeartbeatLost => "heartbeat_lost",
            Self::Ejected => "ejected",
            Self::BreakerOpen => "breaker_open",
            Self::Degraded => "degraded",
            Self::Available => "available",
        }
    }
}

const SOURCES: [OpinionSource; 7] = [
    OpinionSource::Discovery,
    OpinionSource::Admin,
    OpinionSource::Check,
    OpinionSource::Heartbeat,
    OpinionSource::Agent,
    OpinionSource::Ejection,
    OpinionSource::Breaker,
];

const DRAINING_SHIFT: u32 = 8;
const DEGRADED_SHIFT: u32 = 16;
const DOWN: u32 = 0xff;
const DRAINING: u32 = 0xff << DRAINING_SHIFT;
const DEGRADED: u32 = 0xff << DEGRADED_SHIFT;

const DEGRADED_FACTOR: f32 = 0.25;

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::time::Duration;

    const OPINIONS: [Opinion; 5] = [
        Opinion::Unknown,
        Opinion::Up,
        Opinion::Degraded,
        Opinion::Draining,
        Opinion::Down,
    ];

    fn at(seconds: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_secs(seconds))
    }

    fn say(arbiter: &Arbiter, source: OpinionSource, opinion: Opinion, seconds: u64) -> AvailabilityChange {
        arbiter.set(source, opinion, "test", String::new(), at(seconds))
    }

    #[test]
    fn one_removes_and_everybody_who_removed_must_agree_to_return() {
        let arbiter = Arbiter::new(Moment::ZERO);
        assert!(arbiter.availability().is_available(), "unknown is not down");
        assert!(say(&arbiter, OpinionSource::Check, Opinion::Down, 1).is_removal());
        assert!(!say(&arbiter, OpinionSource::Ejection, Opinion::Down, 2).is_removal());
        assert!(
            !say(&arbiter, OpinionSource::Check, Opinion::Up, 3).is_return(),
            "green is not enough"
        );
        assert!(arbiter.availability().is_removed_only_by(OpinionSource::Ejection));
        assert_eq!(arbiter.entered(), Moment::ZERO);
        assert!(
            arbiter
                .set(
                    OpinionSource::Ejection,
                    Opinion::Unknown,
                    "",
                    String::new(),
                    at(4)
                )
                .is_return()
        );
        assert_eq!(arbiter.entered(), at(4), "slow start counts from the return");
    }

    #[test]
    fn draining_ends_new_requests_and_keeps_sessions() {
        let arbiter = Arbiter::new(Moment::ZERO);
        assert!(say(&arbiter, OpinionSource::Agent, Opinion::Draining, 1).is_removal());
        let now = arbiter.availability();
        assert!(!now.is_available() && now.bits & DOWN == 0);
        assert!(!now.is_removed_only_by(OpinionSource::Ejection));
        say(&arbiter, OpinionSource::Ejection, Opinion::Down, 2);
        assert!(
            !arbiter.availability().is_removed_only_by(OpinionSource::Ejection),
            "no probe while it drains"
        );
    }

    #[test]
    fn degraded_is_a_quarter_of_what_it_asked_for() {
        let arbiter = Arbiter::new(Moment::ZERO);
        assert_eq!(arbiter.factor(), 1.0);
        arbiter.set_share(0.5);
        say(&arbiter, OpinionSource::Heartbeat, Opinion::Degraded, 1);
        assert!(arbiter.availability().is_available());
        assert_eq!(arbiter.factor(), 0.125);
        arbiter.set_share(f32::NAN);
        assert_eq!(arbiter.factor(), 0.25);
    }

    #[test]
    fn the_grounds_say_who_why_and_since_when() {
        let arbiter = Arbiter::new(Moment::ZERO);
        let evidence = |n: u32| format!("{n} of 3 checks failed");
        arbiter.set(OpinionSource::Check, Opinion::Down, "timeout", evidence(3), at(1));
        arbiter.set(OpinionSource::Check, Opinion::Down, "timeout", evidence(4), at(9));
        let (source, ground) = arbiter.grounds()[2].clone();
        assert_eq!(source, OpinionSource::Check);
        let expected = Ground {
            opinion: Opinion::Down,
            reason: "timeout",
            evidence: evidence(4),
            since: at(1),
            said: at(9),
        };
        assert_eq!(ground, expected);
        let removers: Vec<_> = arbiter
            .availability()
            .removers()
            .map(OpinionSource::name)
            .collect();
        assert_eq!(removers, ["check"]);
    }

    #[test]
    fn the_state_is_the_first_that_applies() {
        let arbiter = Arbiter::new(Moment::ZERO);
        let mut seen = vec![arbiter.availability().state().name()];
        for (source, opinion) in [
            (OpinionSource::Heartbeat, Opinion::Degraded),
            (OpinionSource::Breaker, Opinion::Down),
            (OpinionSource::Ejection, Opinion::Down),
            (OpinionSource::Heartbeat, Opinion::Down),
            (OpinionSource::Check, Opinion::Down),
            (OpinionSource::Agent, Opinion::Draining),
            (OpinionSource::Admin, Opinion::Down),
            (OpinionSource::Discovery, Opinion::Down),
        ] {
            say(&arbiter, source, opinion, 1);
            seen.push(arbiter.availability().state().name());
        }
        let expected = [
            "available",
            "degraded",
            "breaker_open",
            "ejected",
            "heartbeat_lost",
            "check_failed",
            "draining",
            "admin_down",
            "gone",
        ];
        assert_eq!(seen, expected);
    }

    proptest! {
        /// The word is what the opinions say, whatever the order they came in.
        #[test]
        fn the_word_agrees_with_the_opinions(steps in prop::collection::vec((0usize..7, 0usize..5), 0..40)) {
            let arbiter = Arbiter::new(Moment::ZERO);
            for (second, (source, opinion)) in steps.into_iter().enumerate() {
                let before = arbiter.availability();
                let change = say(&arbiter, SOURCES[source], OPINIONS[opinion], second as u64);
                prop_assert_eq!((change.before, change.after), (before, arbiter.availability()));
                let grounds = arbiter.grounds();
                let has = |wanted: Opinion| grounds.iter().any(|(_, ground)| ground.opinion == wanted);
                let now = arbiter.availability();
                prop_assert_eq!(now.is_available(), !has(Opinion::Down) && !has(Opinion::Draining));
                prop_assert_eq!(now.bits & DOWN == 0, !has(Opinion::Down));
                prop_assert_eq!(now.factor() < 1.0, has(Opinion::Degraded));
                if change.is_return() {
                    prop_assert_eq!(arbiter.entered(), at(second as u64));
                }
                for (source, ground) in grounds {
                    let voiced = match ground.opinion {
                        Opinion::Unknown => Opinion::Up,
                        opinion => opinion,
                    };
                    prop_assert_eq!(now.opinion_of(source), voiced);
                    let others = now.removers().any(|other| other != source);
                    prop_assert_eq!(now.but_for(source), !others);
                }
            }
        }
    }

    #[test]
    fn scenario_45_sources_do_not_overwrite_each_other() {
        let arbiter = Arbiter::new(Moment::ZERO);
        std::thread::scope(|scope| {
            for source in SOURCES {
                let arbiter = &arbiter;
                scope.spawn(move || {
                    for step in 0..2_000usize {
                        say(arbiter, source, OPINIONS[step % 5], step as u64);
                    }
                    say(arbiter, source, Opinion::Down, 9_999);
                });
            }
        });
        assert_eq!(arbiter.availability().removers().count(), SOURCES.len());
        for source in SOURCES {
            assert!(!arbiter.availability().is_available());
            arbiter.set(source, Opinion::Unknown, "", String::new(), at(10_000));
        }
        assert!(arbiter.availability().is_available());
    }
}
