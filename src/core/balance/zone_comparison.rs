//! Zone comparison: whether the near endpoints of a cluster do worse than the far ones.
//!
//! Failures, rejections and slow responses are normal in many services, so only a difference counts. The far endpoints get few requests,
//! and are presumed to be fine where little is known about them. That corrects itself: the resulting doubt sends them requests, and it
//! ends as soon as those show the same errors or response times.
//!
//! The comparison is shared by all workers and survives reloads. Results count for [`MEMORY`], so a zone that has recovered is preferred
//! again after that time at the latest.

use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use super::{Load, zone::Distance};
use crate::moment::Moment;
use crate::outcome::AttemptOutcome;
use crate::window::{CallResult, Window};

/// How an attempt has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ZoneSample {
    /// The head of a response that is no error came after this time.
    Served(Duration),
    /// A client error, such as 404, came after this time.
    Rejected(Duration),
    /// The endpoint asked for fewer requests, as with 429.
    Throttled,
    /// It failed.
    Failed,
    /// Nobody waited any longer after this time.
    Abandoned(Duration),
}

impl ZoneSample {
    /// The sample of an attempt whose request was sent completely. `head` is the time until its response, unless the client was left
    /// waiting for that or for its body.
    #[must_use]
    pub const fn of(
        outcome: AttemptOutcome,
        is_error: bool,
        head: Option<Duration>,
        waited: Duration,
    ) -> Self {
        match (outcome, head) {
            (AttemptOutcome::Failure(_), _) => Self::Failed,
            (AttemptOutcome::Pushback(_), _) => Self::Throttled,
            (_, None) => Self::Abandoned(waited),
            (_, Some(head)) if is_error => Self::Rejected(head),
            (_, Some(head)) => Self::Served(head),
        }
    }
}

/// The way in which the near endpoints do worse.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ZoneDoubt {
    /// More of their requests fail.
    Failures = 1,
    /// They ask for fewer requests more often. A quota that suffices for a third of the traffic must not get all of it.
    Throttling,
    /// More of their requests get a client error.
    Rejections,
    /// Their responses take longer.
    Slowness,
}

/// The recent results of a cluster's near and far endpoints, and what follows from them.
///
/// Ordering: Relaxed throughout. Each value stands alone, and a verdict that is a moment old does no harm.
#[derive(Debug)]
pub struct ZoneComparison {
    near: Errors,
    far: Errors,
    /// The far errors over [`LONG_MEMORY`].
    far_usual: Errors,
    near_times: Times<64>,
    far_times: Times<32>,
    /// The number of a [`ZoneDoubt`], or 0.
    doubt: AtomicU8,
    /// [`Self::late_after`] as the bits of an `f32`.
    late_after: AtomicU32,
    /// Time of the next comparison, in nanoseconds.
    due: AtomicU64,
}

impl Default for ZoneComparison {
    fn default() -> Self {
        Self {
            near: Errors::new(MEMORY),
            far: Errors::new(MEMORY),
            far_usual: Errors::new(LONG_MEMORY),
            near_times: Times::new(),
            far_times: Times::new(),
            doubt: AtomicU8::new(0),
            late_after: AtomicU32::new(LATE_WHILE_UNKNOWN.to_bits()),
            due: AtomicU64::new(0),
        }
    }
}

impl ZoneComparison {
    /// Records an attempt at an endpoint with this load.
    pub(super) fn record(&self, distance: Distance, load: &Load, sample: ZoneSample, now: Moment) {
        let is_late = |time: Duration| time.as_secs_f32() > self.late_after();
        let (error, time) = match sample {
            ZoneSample::Served(time) => (None, Some(time)),
            ZoneSample::Rejected(time) => (Some(ZoneDoubt::Rejections), Some(time)),
            ZoneSample::Throttled => (Some(ZoneDoubt::Throttling), None),
            // A client that leaves early says nothing about the endpoint.
            ZoneSample::Abandoned(waited) if !is_late(waited) => return,
            ZoneSample::Abandoned(_) | ZoneSample::Failed => (Some(ZoneDoubt::Failures), None),
        };
        if distance == Distance::Far {
            self.far.record(error, now);
            self.far_usual.record(error, now);
            if let Some(time) = time {
                self.far_times.record(time, now);
            }
            return;
        }
        self.near.record(error, now);
        if let Some(time) = time {
            self.near_times.record(time, now);
            load.adjust_room(is_late(time));
        }
        // Once a quota is used up, every further request is lost, so the next pick compares at once.
        if sample == ZoneSample::Throttled && self.doubt.load(Ordering::Relaxed) == 0 {
            self.due.store(0, Ordering::Relaxed);
        }
    }

    /// Why the near endpoints are not preferred at present, if that is so.
    #[must_use]
    pub fn doubt(&self, now: Moment) -> Option<ZoneDoubt> {
        let due = self.due.load(Ordering::Relaxed);
        // The exchange lets one worker do the work.
        if now.as_nanos() >= due
            && (self.due)
                .compare_exchange(
                    due,
                    now.plus(REFRESH).as_nanos(),
                    Ordering::Relaxed,
                    Ordering::Relaxed,
                )
                .is_ok()
        {
            self.compare(now);
        }
        let doubt = self.doubt.load(Ordering::Relaxed);
        let mut all = ERRORS.into_iter().chain([ZoneDoubt::Slowness]);
        all.find(|known| *known as u8 == doubt)
    }

    /// Time in seconds that is clearly more than nearly all far responses take.
    pub(super) fn late_after(&self) -> f32 {
        f32::from_bits(self.late_after.load(Ordering::Relaxed))
    }

    #[cold]
    fn compare(&self, now: Moment) {
        let near_times = self.near_times.recent(0, now);
        let far_times = self.far_times.recent(FAR_TIMES_KEPT, now);
        let slowness = are_slower(&near_times, &far_times).then_some(ZoneDoubt::Slowness);
        let doubt = ERRORS
            .into_iter()
            .find(|kind| self.has_more(*kind, now))
            .or(slowness);
        self.doubt
            .store(doubt.map_or(0, |doubt| doubt as u8), Ordering::Relaxed);
        let late_after = quantile(&far_times, 0.9).map_or(LATE_WHILE_UNKNOWN, clearly_more_than);
        self.late_after.store(late_after.to_bits(), Ordering::Relaxed);
    }

    /// True if the near endpoints have more errors of this kind than the far ones explain.
    fn has_more(&self, kind: ZoneDoubt, now: Moment) -> bool {
        let far = self.far.share(kind, MEMORY, now).presumed_rate();
        let usual = self.far_usual.share(kind, LONG_MEMORY, now).presumed_rate();
        let explained = match kind {
            // The preference itself uses up quotas, and that cannot be seen among many 429s that clients deserve.
            ZoneDoubt::Throttling => far.min(MOST_USUAL_FAILURES),
            ZoneDoubt::Rejections => far.max(usual.min(MOST_USUAL_REJECTIONS)),
            ZoneDoubt::Failures | ZoneDoubt::Slowness => far.max(usual.min(MOST_USUAL_FAILURES)),
        };
        let tolerated = if kind == ZoneDoubt::Throttling {
            0.0
        } else {
            TOLERATED
        };
        // The successes before a fault would hide it for a while in the longer time alone.
        [MEMORY, MEMORY / 5]
            .into_iter()
            .any(|time| self.near.share(kind, time, now).exceeds(explained, tolerated))
    }
}

/// The kinds of errors. They are judged apart, or a service with many 404s could hide its failures.
const ERRORS: [ZoneDoubt; 3] = [ZoneDoubt::Failures, ZoneDoubt::Throttling, ZoneDoubt::Rejections];

/// The attempts on one side, and those among them with each of the [`ERRORS`].
#[derive(Debug)]
struct Errors {
    attempts: Window,
    by_kind: [Window; ERRORS.len()],
}

impl Errors {
    fn new(memory: Duration) -> Self {
        Self {
            attempts: Window::new(memory),
            by_kind: ERRORS.map(|_| Window::new(memory)),
        }
    }

    const fn of(&self, kind: ZoneDoubt) -> &Window {
        &self.by_kind[kind as usize - 1]
    }

    fn record(&self, error: Option<ZoneDoubt>, now: Moment) {
        self.attempts.record(CallResult::Good, now);
        if let Some(kind) = error {
            self.of(kind).record(CallResult::Good, now);
        }
    }

    fn share(&self, kind: ZoneDoubt, time: Duration, now: Moment) -> Share {
        // Errors first, so that there are never more of them than attempts.
        let count = self.of(kind).counts_of(time, now).total as f32;
        let total = self.attempts.counts_of(time, now).total as f32;
        Share { count, total }
    }
}

/// A ring of the last `N` response times on one side.
#[derive(Debug)]
struct Times<const N: usize> {
    /// The upper half of a word is the second of the response, counted from 1, and the lower half is its time as an `f32`.
    words: [AtomicU64; N],
    next: AtomicUsize,
}

impl<const N: usize> Times<N> {
    const fn new() -> Self {
        Self {
            words: [const { AtomicU64::new(0) }; N],
            next: AtomicUsize::new(0),
        }
    }

    fn record(&self, time: Duration, now: Moment) {
        let word = second(now) << 32 | u64::from(time.as_secs_f32().to_bits());
        self.words[self.next.fetch_add(1, Ordering::Relaxed) % N].store(word, Ordering::Relaxed);
    }

    /// The recent times in ascending order. The last `kept` ones count however old they are.
    fn recent(&self, kept: usize, now: Moment) -> Vec<f32> {
        let next = self.next.load(Ordering::Relaxed);
        let mut times = Vec::with_capacity(N);
        for age in 1..=N {
            let word = self.words[next.wrapping_sub(age) % N].load(Ordering::Relaxed);
            let is_recent = (word >> 32) + MEMORY.as_secs() > second(now);
            if word != 0 && (is_recent || age <= kept) {
                times.push(f32::from_bits(word as u32));
            }
        }
        times.sort_unstable_by(f32::total_cmp);
        times
    }
}

fn second(now: Moment) -> u64 {
    now.since(Moment::ZERO).as_secs() + 1
}

/// The attempts that had some kind of error, among all attempts.
#[derive(Debug, Clone, Copy)]
struct Share {
    count: f32,
    total: f32,
}

impl Share {
    /// The rate with one more attempt that is presumed to be fine, or two far errors in two attempts would explain anything.
    fn presumed_rate(self) -> f32 {
        (self.count / (self.total + 1.0)).min(1.0)
    }

    /// True if there are more errors than this rate explains, beyond chance and beyond the `tolerated` share. One is never enough.
    fn exceeds(self, rate: f32, tolerated: f32) -> bool {
        let deviation = (rate * (1.0 - rate) * self.total).sqrt();
        self.count > (rate + tolerated) * self.total + 1.5 + 2.5 * deviation
    }
}

/// True if a quarter, half or three quarters of the near responses take clearly longer than the corresponding far ones.
///
/// Means would follow a few long polls. Each near quantile is compared with a somewhat higher far one, because in a mix of quick and slow
/// operations, chance decides on which side of the gap between them a quantile falls.
fn are_slower(near: &[f32], far: &[f32]) -> bool {
    if near.len() < LEAST_NEAR_TIMES {
        return false;
    }
    // About two standard errors of the difference between two shares.
    let chance = (1.0 / near.len() as f32 + 1.0 / far.len().max(1) as f32).sqrt();
    [0.25, 0.5, 0.75].into_iter().any(|share| {
        let both = quantile(near, share).zip(quantile(far, share + chance));
        both.is_some_and(|(near, far)| near > clearly_more_than(far))
    })
}

fn quantile(sorted: &[f32], share: f32) -> Option<f32> {
    let last = sorted.len().checked_sub(1)?;
    Some(sorted[((share * sorted.len() as f32) as usize).min(last)])
}

/// Half as much again, and a few milliseconds that nobody notices.
fn clearly_more_than(seconds: f32) -> f32 {
    1.5 * seconds + 0.004
}

/// Time for which results count.
const MEMORY: Duration = Duration::from_secs(20);

/// Time for which far errors explain near ones, because it takes many requests to learn a small share. They explain only the following
/// shares, since a larger one is learned at once, and is probably from an outage that is over.
const LONG_MEMORY: Duration = Duration::from_mins(3);
const MOST_USUAL_FAILURES: f32 = 0.1;
const MOST_USUAL_REJECTIONS: f32 = 0.5;

/// Share of the near requests that may end in an error which they would not have had elsewhere.
const TOLERATED: f32 = 0.01;

/// Number of far response times that never expire, because a quiet proxy takes a sample only every few minutes.
const FAR_TIMES_KEPT: usize = 8;

/// Number of near response times from which on they are compared. One or two slow requests say little about their endpoint.
const LEAST_NEAR_TIMES: usize = 3;

/// Time in seconds after which a response is late, until a far endpoint has responded.
const LATE_WHILE_UNKNOWN: f32 = 1.0;

/// Longest age of the verdict.
const REFRESH: Duration = Duration::from_millis(100);
