//! Shed: the order in which requests are refused in an overload, and the work that the proxy gives up when it is itself
//! in danger.
//!
//! *Overload of a limit* is a question of order. Each [`Priority`] may fill its own part of the same limit: low requests
//! 70 %, normal and high ones all of it, critical ones 110 %. So the last places are kept for important requests, without
//! measuring anything. Under an adaptive limit a retry counts one class lower, because it is the second time for the same
//! request.
//!
//! *Overload of the process* is a question of survival: memory, file descriptors, and the lag of the workers' event
//! loops. The worst of them gives a [`OverloadLevel`]; each level gives up more of what clients can do without. Levels
//! rise at once and fall late: a level is left downwards after [`DWELL`] at the earliest, and only when the sample is
//! clearly below where it began, by 5 points of memory and descriptors or by half of the lag (lag is noisier than a
//! gauge).
//!
//! Shedding frees what is short. A refused request or a missing retry frees no descriptor, so a shortage of descriptors
//! closes idle connections ([`OverloadGuard::surplus`]), and otherwise only limits what holds or opens connections
//! ([`Danger::connection_level`]).
//!
//! Invariant: critical and high requests are never shed by a level, only by a full limit; whatever a level
//! forbids, every higher one forbids too.

use std::time::Duration;

use crate::{
    flow::WindowBudget,
    moment::Moment,
    rng::Prng,
    sync::{AtomicU32, Ordering},
};

/// Importance of a request, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Priority {
    /// Refused first.
    Low,
    /// Default of requests without a priority.
    #[default]
    Normal,
    /// Refused only by a full limit.
    High,
    /// Refused only at a tenth above the limit.
    Critical,
}

impl Priority {
    /// Every priority, the least important first.
    pub const ALL: [Self; 4] = [Self::Low, Self::Normal, Self::High, Self::Critical];

    /// Name in the configuration, headers and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Low => "low",
            Self::Normal => "normal",
            Self::High => "high",
            Self::Critical => "critical",
        }
    }

    /// Priority of that name, as a trusted `x-bellwether-priority` carries it; `None` for any other text.
    #[must_use]
    pub fn parse(word: &[u8]) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|priority| priority.name().as_bytes() == word)
    }

    /// Priority of attempt number `attempt`, counted from 1: retries count one class lower.
    #[must_use]
    pub const fn of_attempt(self, attempt: u32) -> Self {
        match self {
            _ if attempt <= 1 => self,
            Self::Critical => Self::High,
            Self::High => Self::Normal,
            Self::Normal | Self::Low => Self::Low,
        }
    }

    /// Part of `limit` that requests of this priority may fill, to be used as the limit of
    /// [`Limit::try_acquire`](crate::limit::Limit::try_acquire).
    ///
    /// Parts are rounded towards the limit, so that a limit of one is still one for every priority.
    #[must_use]
    pub const fn share(self, limit: u32) -> u32 {
        let limit = limit as u64;
        let share = match self {
            Self::Low => (limit * 70).div_ceil(100),
            Self::Normal | Self::High => limit,
            Self::Critical => limit * 110 / 100,
        };
        if share > u32::MAX as u64 {
            u32::MAX
        } else {
            share as u32
        }
    }
}

/// Danger that the process is in, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum OverloadLevel {
    /// No danger.
    #[default]
    Normal,
    /// Extra work is given up: hedges, retries, mirrors, big replay buffers, long idle times.
    Elevated,
    /// Less important work is given up: low requests, then normal ones.
    High,
    /// New work is given up: no connection is accepted, the largest streams are reset.
    Critical,
}

impl OverloadLevel {
    /// Every level, the best first.
    pub const ALL: [Self; 4] = [Self::Normal, Self::Elevated, Self::High, Self::Critical];

    /// Name in events and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Normal => "normal",
            Self::Elevated => "elevated",
            Self::High => "high",
            Self::Critical => "critical",
        }
    }

    /// True if hedges may be sent.
    #[must_use]
    pub const fn allows_hedges(self) -> bool {
        matches!(self, Self::Normal)
    }

    /// True if retry policies may ask for another attempt. A request that was admitted is worth finishing, and the retry
    /// budget bounds the extra work.
    #[must_use]
    pub const fn allows_retries(self) -> bool {
        !matches!(self, Self::Critical)
    }

    /// True if requests may be mirrored.
    #[must_use]
    pub const fn allows_mirrors(self) -> bool {
        matches!(self, Self::Normal)
    }

    /// Size of a replay buffer in bytes, where the configured one is `size`.
    #[must_use]
    pub fn replay_size(self, size: u64) -> u64 {
        match self {
            Self::Normal => size,
            Self::Elevated | Self::High | Self::Critical => size.min(REPLAY_IN_NEED),
        }
    }

    /// Idle timeout, where the configured one is `timeout`.
    #[must_use]
    pub fn idle_timeout(self, timeout: Duration) -> Duration {
        match self {
            Self::Normal => timeout,
            Self::Elevated | Self::High | Self::Critical => timeout / 2,
        }
    }

    /// True if requests above a limit may wait for a place.
    #[must_use]
    pub const fn allows_queueing(self) -> bool {
        matches!(self, Self::Normal | Self::Elevated)
    }

    /// True if a client's connection stays open after this response. Decided at random, so that not all clients reconnect
    /// at once.
    #[must_use]
    pub fn keeps_alive(self, rng: &mut Prng) -> bool {
        match self {
            Self::Normal | Self::Elevated => true,
            Self::High => !rng.chance(CLOSING),
            Self::Critical => false,
        }
    }

    /// True if listeners accept connections; those for operators and probes always do.
    #[must_use]
    pub const fn allows_accepting(self) -> bool {
        !matches!(self, Self::Critical)
    }

    /// True if the largest streams are to be reset, and HTTP/2 connections of clients closed.
    #[must_use]
    pub const fn resets_streams(self) -> bool {
        matches!(self, Self::Critical)
    }
}

/// Measurements of the process.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ProcessSample {
    /// Share of the [memory budget](crate::memory) that is in use, 0.0 to 1.0; 0 without a limit.
    pub memory: f64,
    /// Lag of the workers' event loops, 99th percentile.
    pub lag: Duration,
    /// Share of the file descriptors or of the connections that is in use, whichever is larger, 0.0 to 1.0.
    pub descriptors: f64,
}

impl ProcessSample {
    /// Measurements of an idle process.
    pub const IDLE: Self = Self {
        memory: 0.0,
        lag: Duration::ZERO,
        descriptors: 0.0,
    };

    /// Level of each resource, where levels begin `points` below their share and at `lag_part` of their lag.
    fn levels(&self, points: f64, lag_part: f64) -> [(OverloadCause, OverloadLevel); 3] {
        let level = |reached: &dyn Fn(&Threshold) -> bool| {
            THRESHOLDS
                .iter()
                .rev()
                .find(|threshold| reached(threshold))
                .map_or(OverloadLevel::Normal, |threshold| threshold.level)
        };
        [
            (
                OverloadCause::Memory,
                level(&|t| self.memory >= t.memory - points),
            ),
            (
                OverloadCause::Lag,
                level(&|t| self.lag >= t.lag.mul_f64(lag_part)),
            ),
            (
                OverloadCause::Descriptors,
                level(&|t| self.descriptors >= t.descriptors - points),
            ),
        ]
    }

    /// Highest level and its cause; on a tie the first of the table.
    fn worst(&self, points: f64, lag_part: f64) -> (OverloadCause, OverloadLevel) {
        let [first, rest @ ..] = self.levels(points, lag_part);
        rest.into_iter()
            .fold(first, |worst, next| if next.1 > worst.1 { next } else { worst })
    }

    /// Progress of memory or lag from `High` to `Critical`, 0.0 to 1.0.
    fn pressure(&self) -> f64 {
        let [_, high, critical] = &THRESHOLDS;
        let part = |value: f64, low: f64, high: f64| ((value - low) / (high - low)).clamp(0.0, 1.0);
        part(self.memory, high.memory, critical.memory).max(part(
            self.lag.as_secs_f64(),
            high.lag.as_secs_f64(),
            critical.lag.as_secs_f64(),
        ))
    }
}

/// Resource that causes a level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OverloadCause {
    /// Memory.
    Memory,
    /// Lag of the workers' event loops.
    Lag,
    /// File descriptors, or connections.
    Descriptors,
}

impl OverloadCause {
    /// Name in events.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Lag => "lag",
            Self::Descriptors => "descriptors",
        }
    }
}

/// Level over time: one per process, owned by the task that measures.
#[derive(Debug, Clone, Default)]
pub struct OverloadGuard {
    /// Level of all resources.
    overall: HeldLevel,
    /// Level of memory and lag alone.
    work: HeldLevel,
    pressure: f64,
    surplus: f64,
}

/// A level that rises at once and falls late.
#[derive(Debug, Clone, Default)]
struct HeldLevel {
    level: OverloadLevel,
    since: Moment,
    /// The resource that was last in short supply. When all are normal again, none is the worst, so the recovery names this one.
    cause: Option<OverloadCause>,
}

impl HeldLevel {
    fn observe(&mut self, sample: &ProcessSample, now: Moment) -> Option<LevelChange> {
        let (cause, reached) = sample.worst(0.0, 1.0);
        if reached > OverloadLevel::Normal {
            self.cause = Some(cause);
        }
        let next = if reached > self.level {
            reached
        } else {
            // Levels whose lower border has not been left. At most the present one: the border of the next is above it.
            let (_, held) = sample.worst(HYSTERESIS, 0.5);
            let held = held.min(self.level);
            if held < self.level && now.since(self.since) >= DWELL {
                held
            } else {
                self.level
            }
        };
        if next == self.level {
            return None;
        }
        let change = LevelChange {
            from: self.level,
            to: next,
            cause: self.cause.unwrap_or(cause),
        };
        self.level = next;
        self.since = now;
        Some(change)
    }
}

impl OverloadGuard {
    /// A guard that has seen no danger.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Processes a sample. Returns the change of the level of all resources, if there is one.
    pub fn observe(&mut self, sample: &ProcessSample, now: Moment) -> Option<LevelChange> {
        self.pressure = sample.pressure();
        let short = THRESHOLDS[0].descriptors;
        let begins = if self.surplus > 0.0 {
            short - HYSTERESIS
        } else {
            short
        };
        self.surplus = if sample.descriptors >= begins {
            sample.descriptors - (short - 2.0 * HYSTERESIS)
        } else {
            0.0
        };
        let work = ProcessSample {
            descriptors: 0.0,
            ..*sample
        };
        self.work.observe(&work, now);
        self.overall.observe(sample, now)
    }

    /// Share of the limit of descriptors that closing idle connections should free now: enough for the level to fall to
    /// normal, with room to spare.
    #[must_use]
    pub const fn surplus(&self) -> f64 {
        self.surplus
    }

    /// Present state, for [`Overload::post`].
    #[must_use]
    pub fn danger(&self) -> Danger {
        Danger {
            level: self.work.level.min(self.overall.level),
            connection_level: self.overall.level,
            pressure: (self.pressure * 255.0) as u8,
        }
    }
}

/// Change of the level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LevelChange {
    /// Level before.
    pub from: OverloadLevel,
    /// Level now.
    pub to: OverloadLevel,
    /// The resource that is worst now or, if all are normal, the last one that was not.
    pub cause: OverloadCause,
}

/// A level, and the distance to the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Danger {
    /// Level of memory and lag, which decides about requests.
    pub level: OverloadLevel,
    /// Level of all resources including descriptors, which decides about connections: accepting them, keeping them, and
    /// opening further ones for hedges and mirrors.
    pub connection_level: OverloadLevel,
    /// Progress from high to critical, 0 to 255.
    pressure: u8,
}

impl Danger {
    /// True if a request may be processed at all.
    ///
    /// On level high, low requests are refused, and a part of the normal ones that grows with the danger: refusing all of
    /// them would empty the process and fill it again, once a second.
    #[must_use]
    pub fn admits(self, priority: Priority, rng: &mut Prng) -> bool {
        match (self.level, priority) {
            (OverloadLevel::Normal | OverloadLevel::Elevated, _)
            | (_, Priority::High | Priority::Critical) => true,
            (OverloadLevel::High | OverloadLevel::Critical, Priority::Low)
            | (OverloadLevel::Critical, Priority::Normal) => false,
            (OverloadLevel::High, Priority::Normal) => !rng.chance(f64::from(self.pressure) / 255.0),
        }
    }
}

/// Present danger, shared with every worker.
#[derive(Debug)]
pub struct Overload {
    danger: AtomicU32,
    /// 1 while little memory is to spare.
    is_tight: AtomicU32,
    /// 1 if a listener has failed to accept a connection since the last measurement.
    accept_failed: AtomicU32,
    windows: WindowBudget,
}

impl Overload {
    /// No danger.
    #[must_use]
    pub(crate) fn new() -> Self {
        Self {
            danger: AtomicU32::new(0),
            is_tight: AtomicU32::new(0),
            accept_failed: AtomicU32::new(0),
            windows: WindowBudget::new(),
        }
    }

    /// Memory from which receive windows grow.
    #[must_use]
    pub const fn windows(&self) -> &WindowBudget {
        &self.windows
    }

    /// Publishes the danger to all workers.
    pub fn post(&self, danger: Danger) {
        let word =
            (danger.connection_level as u32) << 16 | (danger.level as u32) << 8 | u32::from(danger.pressure);
        // Ordering: Relaxed; one word, and a worker that reads it late sheds late.
        self.danger.store(word, Ordering::Relaxed);
    }

    /// Publishes the share of the memory limit that is in use.
    pub fn post_memory(&self, share: f64) {
        /// Well below the first level, because clients fill what they are granted faster than memory is measured.
        const TIGHT: f64 = 0.6;
        // Ordering: Relaxed, as above.
        self.is_tight.store(u32::from(share >= TIGHT), Ordering::Relaxed);
    }

    /// True if clients may quickly be granted more room to send ahead.
    #[must_use]
    pub fn has_spare_memory(&self) -> bool {
        // Ordering: Relaxed, as above.
        self.is_tight.load(Ordering::Relaxed) == 0
    }

    /// Records that the system has refused to accept a connection, usually for lack of descriptors.
    pub fn record_accept_failure(&self) {
        // Ordering: Relaxed, as above.
        self.accept_failed.store(1, Ordering::Relaxed);
    }

    /// True if such a failure has been recorded since the last call.
    #[must_use]
    pub fn take_accept_failure(&self) -> bool {
        // Ordering: Relaxed, as above.
        self.accept_failed.swap(0, Ordering::Relaxed) != 0
    }

    /// Danger that was published last.
    #[must_use]
    #[inline]
    pub fn danger(&self) -> Danger {
        // Ordering: Relaxed, as above.
        let word = self.danger.load(Ordering::Relaxed);
        let level = |bits: u32| match bits & 3 {
            0 => OverloadLevel::Normal,
            1 => OverloadLevel::Elevated,
            2 => OverloadLevel::High,
            _ => OverloadLevel::Critical,
        };
        Danger {
            level: level(word >> 8),
            connection_level: level(word >> 16),
            pressure: (word & 0xff) as u8,
        }
    }
}

impl Default for Overload {
    fn default() -> Self {
        Self::new()
    }
}

/// Values at which a level begins.
struct Threshold {
    level: OverloadLevel,
    memory: f64,
    lag: Duration,
    descriptors: f64,
}

/// Used share of the memory budget from which optional work is given up.
pub(crate) const MEMORY_ELEVATED: f64 = 0.80;
/// Used share of the memory budget from which requests are refused.
pub(crate) const MEMORY_HIGH: f64 = 0.90;

const THRESHOLDS: [Threshold; 3] = [
    Threshold {
        level: OverloadLevel::Elevated,
        memory: MEMORY_ELEVATED,
        lag: Duration::from_millis(20),
        descriptors: 0.80,
    },
    Threshold {
        level: OverloadLevel::High,
        memory: MEMORY_HIGH,
        lag: Duration::from_millis(100),
        descriptors: 0.90,
    },
    Threshold {
        level: OverloadLevel::Critical,
        memory: 0.95,
        lag: Duration::from_millis(500),
        descriptors: 0.97,
    },
];

/// Distance below the beginning of its level at which a share no longer counts.
const HYSTERESIS: f64 = 0.05;

/// Least time before a level falls.
pub(crate) const DWELL: Duration = Duration::from_secs(1);

/// Time without use after which a connection may be closed to free its descriptor. Before, its next request is likely to
/// be under way.
pub const IDLE_ENOUGH: Duration = Duration::from_millis(500);

/// Largest replay buffer from level elevated on, in bytes.
const REPLAY_IN_NEED: u64 = 16 * 1024;

/// Share of responses on level high after which the connection is closed.
const CLOSING: f64 = 0.2;

#[cfg(test)]
#[cfg(not(loom))]
mod tests {
    use super::*;
    use crate::limit::Limit;
    use proptest::prelude::*;

    fn at(millis: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_millis(millis))
    }

    fn memory(memory: f64) -> ProcessSample {
        ProcessSample {
            memory,
            ..ProcessSample::IDLE
        }
    }

    fn lag(millis: u64) -> ProcessSample {
        ProcessSample {
            lag: Duration::from_millis(millis),
            ..ProcessSample::IDLE
        }
    }

    fn descriptors(descriptors: f64) -> ProcessSample {
        ProcessSample {
            descriptors,
            ..ProcessSample::IDLE
        }
    }

    fn level_of(sample: ProcessSample) -> OverloadLevel {
        let mut guard = OverloadGuard::new();
        guard.observe(&sample, at(0));
        guard.danger().connection_level
    }

    fn dangers() -> impl Iterator<Item = Danger> {
        OverloadLevel::ALL.into_iter().flat_map(|level| {
            [0, 128, 255].map(|pressure| Danger {
                level,
                connection_level: level.max(OverloadLevel::Elevated),
                pressure,
            })
        })
    }

    #[test]
    fn each_priority_fills_its_part_of_the_limit() {
        let shares = |limit| Priority::ALL.map(|priority| priority.share(limit));
        assert_eq!(shares(100), [70, 100, 100, 110]);
        assert_eq!(shares(1), [1, 1, 1, 1]);
        assert_eq!(shares(5), [4, 5, 5, 5]);
        assert_eq!(shares(0), [0, 0, 0, 0]);
        assert_eq!(shares(u32::MAX)[3], u32::MAX);
    }

    #[test]
    fn the_least_important_are_refused_first() {
        let limit = Limit::new();
        let mut admitted = [0; 4];
        for _ in 0..200 {
            for (index, priority) in Priority::ALL.into_iter().enumerate() {
                admitted[index] += u32::from(limit.try_acquire(priority.share(100)));
            }
        }
        assert_eq!(limit.in_flight(), 110);
        assert_eq!(admitted, [18, 28, 27, 37]);
    }

    #[test]
    fn a_retry_counts_one_class_lower() {
        assert_eq!(Priority::ALL.map(|p| p.of_attempt(1)), Priority::ALL);
        assert_eq!(
            Priority::ALL.map(|p| p.of_attempt(2)),
            [Priority::Low, Priority::Low, Priority::Normal, Priority::High]
        );
        assert_eq!(Priority::Critical.of_attempt(3), Priority::High);
    }

    #[test]
    fn words_are_read_back() {
        for priority in Priority::ALL {
            assert_eq!(Priority::parse(priority.name().as_bytes()), Some(priority));
        }
        assert_eq!(Priority::parse(b"High"), None);
        assert_eq!(Priority::parse(b""), None);
    }

    #[test]
    fn levels_begin_where_the_table_says() {
        use OverloadLevel::{Critical, Elevated, High, Normal};
        let table = [
            (memory(0.79), Normal),
            (memory(0.80), Elevated),
            (memory(0.90), High),
            (memory(0.95), Critical),
            (lag(19), Normal),
            (lag(20), Elevated),
            (lag(100), High),
            (lag(500), Critical),
            (descriptors(0.79), Normal),
            (descriptors(0.80), Elevated),
            (descriptors(0.95), High),
            (descriptors(0.97), Critical),
        ];
        for (sample, level) in table {
            assert_eq!(level_of(sample), level, "{sample:?}");
        }
    }

    #[test]
    fn the_worst_resource_decides_and_is_named() {
        let mut guard = OverloadGuard::new();
        let sample = ProcessSample {
            memory: 0.85,
            lag: Duration::from_millis(150),
            descriptors: 0.1,
        };
        assert_eq!(
            guard.observe(&sample, at(0)),
            Some(LevelChange {
                from: OverloadLevel::Normal,
                to: OverloadLevel::High,
                cause: OverloadCause::Lag
            })
        );
    }

    #[test]
    fn a_recovery_names_the_resource_that_was_short() {
        let mut guard = OverloadGuard::new();
        guard.observe(&lag(150), at(0));
        let change = guard.observe(&ProcessSample::IDLE, at(5000)).unwrap();
        assert_eq!(
            (change.to, change.cause),
            (OverloadLevel::Normal, OverloadCause::Lag)
        );
    }

    #[test]
    fn a_level_rises_at_once_and_falls_late() {
        let mut guard = OverloadGuard::new();
        assert!(guard.observe(&memory(0.81), at(0)).is_some());
        assert!(guard.observe(&memory(0.96), at(1)).is_some());
        assert_eq!(guard.observe(&ProcessSample::IDLE, at(1000)), None);
        let change = guard.observe(&ProcessSample::IDLE, at(1001)).unwrap();
        assert_eq!(
            (change.from, change.to),
            (OverloadLevel::Critical, OverloadLevel::Normal)
        );
    }

    #[test]
    fn a_level_falls_only_clearly_below_its_beginning() {
        let mut guard = OverloadGuard::new();
        guard.observe(&memory(0.91), at(0));
        assert_eq!(guard.observe(&memory(0.86), at(5000)), None);
        let change = guard.observe(&memory(0.84), at(6000)).unwrap();
        assert_eq!(change.to, OverloadLevel::Elevated);
        assert_eq!(guard.observe(&memory(0.76), at(9000)), None);
        assert_eq!(
            guard.observe(&memory(0.74), at(9000)).unwrap().to,
            OverloadLevel::Normal
        );

        let mut guard = OverloadGuard::new();
        guard.observe(&lag(120), at(0));
        assert_eq!(guard.observe(&lag(50), at(5000)), None);
        assert_eq!(
            guard.observe(&lag(49), at(5000)).unwrap().to,
            OverloadLevel::Elevated
        );
    }

    #[test]
    fn what_a_level_forbids_every_higher_one_forbids() {
        let allowed = |level: OverloadLevel| {
            [
                level.allows_hedges(),
                level.allows_retries(),
                level.allows_mirrors(),
                level.replay_size(64 * 1024) == 64 * 1024,
                level.idle_timeout(DWELL) == DWELL,
                level.allows_queueing(),
                level.allows_accepting(),
                !level.resets_streams(),
            ]
        };
        assert_eq!(allowed(OverloadLevel::Normal), [true; 8]);
        assert_eq!(allowed(OverloadLevel::Critical), [false; 8]);
        for pair in OverloadLevel::ALL.windows(2) {
            let (lower, higher) = (allowed(pair[0]), allowed(pair[1]));
            assert!(lower.iter().zip(higher).all(|(lower, higher)| *lower || !higher));
        }
        assert_eq!(OverloadLevel::Elevated.replay_size(100), 100);
    }

    #[test]
    fn clients_are_sent_away_a_few_at_a_time() {
        let mut rng = Prng::new(1);
        let mut kept = |level: OverloadLevel| (0..1000).filter(|_| level.keeps_alive(&mut rng)).count();
        assert_eq!(
            (kept(OverloadLevel::Elevated), kept(OverloadLevel::Critical)),
            (1000, 0)
        );
        assert!((750..850).contains(&kept(OverloadLevel::High)));
    }

    #[test]
    fn low_ones_go_first_and_then_more_and_more_normal_ones() {
        let mut rng = Prng::new(1);
        let mut share = |sample: ProcessSample, priority| {
            let mut guard = OverloadGuard::new();
            guard.observe(&sample, at(0));
            (0..1000)
                .filter(|_| guard.danger().admits(priority, &mut rng))
                .count()
        };
        assert_eq!(share(memory(0.89), Priority::Low), 1000);
        assert_eq!(share(memory(0.90), Priority::Low), 0);
        assert!(share(memory(0.901), Priority::Normal) > 950);
        assert!((400..600).contains(&share(memory(0.925), Priority::Normal)));
        assert!((400..600).contains(&share(lag(300), Priority::Normal)));
        assert_eq!(share(memory(0.95), Priority::Normal), 0);
        assert_eq!(share(memory(1.5), Priority::High), 1000);
    }

    #[test]
    fn a_shortage_of_descriptors_refuses_no_request() {
        let mut guard = OverloadGuard::new();
        guard.observe(&descriptors(1.0), at(0));
        let danger = guard.danger();
        assert_eq!(danger.level, OverloadLevel::Normal);
        assert!(danger.admits(Priority::Low, &mut Prng::new(1)));
        assert!(!danger.connection_level.allows_accepting());
    }

    #[test]
    fn idle_connections_are_closed_until_the_level_can_fall() {
        let mut guard = OverloadGuard::new();
        let percents = [0.79, 0.98, 0.76, 0.74, 0.79].map(|share| {
            guard.observe(&descriptors(share), at(0));
            (guard.surplus() * 100.0).round()
        });
        assert_eq!(percents, [0.0, 28.0, 6.0, 0.0, 0.0]);
        guard.observe(&memory(1.0), at(0));
        assert_eq!(guard.surplus(), 0.0);
    }

    #[test]
    fn what_was_posted_is_read() {
        let overload = Overload::new();
        assert_eq!(overload.danger(), Danger::default());
        for danger in dangers() {
            overload.post(danger);
            assert_eq!(overload.danger(), danger);
        }
    }

    proptest! {
        #[test]
        fn a_level_is_never_below_what_the_sample_asks_and_stays_a_second(
            samples in proptest::collection::vec((0.5f64..1.1, 0u64..700, 0.5f64..1.1, 0u64..600), 1..100),
        ) {
            let mut guard = OverloadGuard::new();
            let mut now = at(0);
            let mut entered = now;
            for (memory, millis, descriptors, gap) in samples {
                now = now.plus(Duration::from_millis(gap));
                let sample = ProcessSample { memory, lag: Duration::from_millis(millis), descriptors };
                if let Some(change) = guard.observe(&sample, now) {
                    prop_assert!(change.to > change.from || now.since(entered) >= DWELL);
                    entered = now;
                }
                prop_assert!(guard.danger().connection_level >= level_of(sample));
            }
        }

        #[test]
        fn a_more_important_request_is_admitted_wherever_a_lesser_one_is(seed in any::<u64>()) {
            for danger in dangers() {
                let admitted = Priority::ALL.map(|priority| danger.admits(priority, &mut Prng::new(seed)));
                prop_assert!(admitted.windows(2).all(|pair| pair[0] <= pair[1]));
            }
        }
    }
}
