//! Vitals: the latest measurements of this process, in one place for all parts that depend on them.
//!
//! The sampler (`app/pressure.rs`) writes once per [`SAMPLE`]; workers only report that they are awake
//! ([`Vitals::awake`]). Reading is one load per value and never waits. Shares refer to a limit, and are 0 if there is
//! none.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use bellwether_core::Moment;
use bellwether_core::self_health::Score;

use super::cells::WorkerId;

/// Interval between two measurements of the process.
pub const SAMPLE: Duration = Duration::from_millis(250);

/// Interval at which a worker reports that it is awake.
pub const WORKER_HEARTBEAT: Duration = Duration::from_millis(100);

/// A single measurement of the process.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct VitalSigns {
    /// Greatest delay of an event loop, of the workers and of the control runtime, since the previous measurement.
    pub lag: Duration,
    /// Share of the last second for which the kernel withheld the CPU.
    pub throttled: f32,
    /// Used share of the limit of descriptors.
    pub descriptors: f32,
}

/// The latest measurement, and the health score that follows from all measurements.
#[derive(Debug)]
pub struct Vitals {
    score: AtomicU8,
    is_scoring: AtomicBool,
    /// Delay in nanoseconds.
    lag: AtomicU64,
    /// Bits of an `f32`, as is the next.
    throttled: AtomicU32,
    descriptors: AtomicU32,
    loops: Box<[Loop]>,
}

/// Punctuality of one worker.
#[derive(Debug, Default)]
struct Loop {
    /// Time of the last report, in nanoseconds; 0 before the first.
    awake: AtomicU64,
    /// Greatest delay since it was last read, in nanoseconds.
    late: AtomicU64,
}

// Ordering (all of the following): Relaxed; the values are independent, and slightly old ones are good enough.
impl Vitals {
    /// Vitals of a healthy process with this many workers.
    pub fn new(workers: usize) -> Self {
        Self {
            score: AtomicU8::new(0),
            is_scoring: AtomicBool::new(true),
            lag: AtomicU64::new(0),
            throttled: AtomicU32::new(0),
            descriptors: AtomicU32::new(0),
            loops: (0..workers).map(|_| Loop::default()).collect(),
        }
    }

    /// Health of the process itself, which limits how far it may judge endpoints.
    pub fn score(&self) -> Score {
        Score::new(self.score.load(Ordering::Relaxed))
    }

    /// The latest measurement.
    pub fn reading(&self) -> VitalSigns {
        let share = |bits: &AtomicU32| f32::from_bits(bits.load(Ordering::Relaxed));
        VitalSigns {
            lag: Duration::from_nanos(self.lag.load(Ordering::Relaxed)),
            throttled: share(&self.throttled),
            descriptors: share(&self.descriptors),
        }
    }

    /// Reports that a worker is awake, `late` after the time for which it was scheduled. To be called every [`WORKER_HEARTBEAT`].
    pub fn awake(&self, worker: WorkerId, late: Duration, now: Moment) {
        if let Some(known) = self.loops.get(worker.index()) {
            known.awake.store(now.as_nanos(), Ordering::Relaxed);
            let late = u64::try_from(late.as_nanos()).unwrap_or(u64::MAX);
            known.late.fetch_max(late, Ordering::Relaxed);
        }
    }

    /// Greatest delay of a worker since the last call, including that of a worker that is blocked right now.
    pub fn lateness(&self, now: Moment) -> Duration {
        let late = self.loops.iter().map(|known| {
            let was = Duration::from_nanos(known.late.swap(0, Ordering::Relaxed));
            match known.awake.load(Ordering::Relaxed) {
                0 => was,
                awake => was.max(
                    now.since(Moment::from_nanos(awake))
                        .saturating_sub(WORKER_HEARTBEAT),
                ),
            }
        });
        late.max().unwrap_or_default()
    }

    /// Publishes a measurement.
    pub fn publish(&self, reading: &VitalSigns) {
        let lag = u64::try_from(reading.lag.as_nanos()).unwrap_or(u64::MAX);
        self.lag.store(lag, Ordering::Relaxed);
        let share = |bits: &AtomicU32, share: f32| bits.store(share.to_bits(), Ordering::Relaxed);
        share(&self.throttled, reading.throttled);
        share(&self.descriptors, reading.descriptors);
    }

    /// Publishes the health score.
    pub fn set_score(&self, score: Score) {
        self.score.store(score.value(), Ordering::Relaxed);
    }

    /// False if the score is to stay at zero.
    pub fn is_scoring(&self) -> bool {
        self.is_scoring.load(Ordering::Relaxed)
    }

    /// Applies `runtime.self_health`.
    pub fn set_scoring(&self, is_scoring: bool) {
        self.is_scoring.store(is_scoring, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_millis(millis))
    }

    #[test]
    fn the_latest_worker_counts_also_while_it_is_stuck() {
        let vitals = Vitals::new(2);
        assert_eq!(vitals.lateness(at(5_000)), Duration::ZERO, "not begun");
        vitals.awake(WorkerId::new(0), Duration::from_millis(3), at(1_000));
        vitals.awake(WorkerId::new(1), Duration::from_millis(70), at(1_000));
        assert_eq!(vitals.lateness(at(1_010)), Duration::from_millis(70));
        vitals.awake(WorkerId::new(0), Duration::ZERO, at(1_100));
        vitals.awake(WorkerId::new(1), Duration::ZERO, at(1_100));
        assert_eq!(vitals.lateness(at(1_150)), Duration::ZERO, "asked since");
        vitals.awake(WorkerId::new(0), Duration::ZERO, at(3_000));
        assert_eq!(vitals.lateness(at(3_000)), Duration::from_millis(1_800), "stuck");
        vitals.awake(WorkerId::CONTROL, Duration::from_secs(9), at(3_000));
        assert_eq!(vitals.lateness(at(3_000)), Duration::from_millis(1_800));
    }

    #[test]
    fn what_is_published_is_read() {
        let vitals = Vitals::new(0);
        assert_eq!(
            (vitals.reading(), vitals.score()),
            (VitalSigns::default(), Score::WELL)
        );
        let reading = VitalSigns {
            lag: Duration::from_millis(20),
            throttled: 0.5,
            descriptors: 0.125,
        };
        vitals.publish(&reading);
        vitals.set_score(Score::SUSPENDING);
        assert_eq!((vitals.reading(), vitals.score()), (reading, Score::SUSPENDING));
    }
}
