//! Results of the last attempts at one endpoint, shared by all workers.

use std::num::NonZeroU32;
use std::sync::OnceLock;
use std::time::Duration;

use super::statistics::surprise;
use super::streak::Streak;
use super::written::{Kind, WrittenCounts};
use super::{
    Attempted, Choice, FailureStage, OutlierEvidence, OutlierSettings, ResponseSample, Standard, Trouble,
    Withheld,
};
use crate::blame::LEAST_PATIENCE;
use crate::moment::Moment;
use crate::outcome::{AttemptOutcome, Origin};
use crate::self_health::Score;
use crate::sync::{AtomicU32, AtomicU64, Ordering};
use crate::window::{CallResult, Window, WindowCounts};
use crate::written::{AtomicKeys, WrittenKeys};

/// Results of the last attempts at one endpoint.
#[derive(Debug)]
// Two endpoints in one cache line would make workers wait for each other.
#[repr(align(128))]
pub struct EndpointStats {
    /// Failures in a row: see [`Rows`].
    rows: AtomicU64,
    last: LastAttempts,
    /// Failures in a row whose retries on other endpoints succeeded.
    retried: AtomicU32,
    /// Share of failures on the siblings when the detector last looked, as the bits of an `f32`: keeps failures that all
    /// endpoints have from calling the detector each time.
    others: AtomicU32,
    /// Attempts; those that were overdue count as slow.
    window: Window,
    /// Failures of requests that had failed before, and successes that took long. They count against
    /// no endpoint, but show that this one is no better than another.
    asides: Window,
    pub(super) streak: Streak,
    responses: ResponseSample,
    /// Time at which the statistics were last cleared, in nanoseconds: attempts that began earlier say nothing about the time
    /// since.
    since: AtomicU64,

    /// Last reason why an ejection was withheld, so that it is reported once.
    withheld: AtomicU32,
    /// Time of the last ejection by comparison with siblings, in nanoseconds; 0 for none.
    fell: AtomicU64,
    /// Time at which the last exchange broke that was counted, in nanoseconds.
    broke: AtomicU64,
    pub(super) keys: AtomicKeys,
    /// Allocated where a rule is written.
    written: OnceLock<Box<WrittenCounts>>,
}

impl EndpointStats {
    /// Statistics of an endpoint that never got a request.
    #[must_use]
    pub fn new(window: Duration) -> Self {
        Self {
            rows: AtomicU64::new(0),
            last: LastAttempts::new(),
            retried: AtomicU32::new(0),
            others: AtomicU32::new(0),
            window: Window::new(window),
            asides: Window::new(window),
            streak: Streak::default(),
            responses: ResponseSample::default(),
            since: AtomicU64::new(0),

            withheld: AtomicU32::new(0),
            fell: AtomicU64::new(0),
            broke: AtomicU64::new(0),
            keys: AtomicKeys::default(),
            written: OnceLock::new(),
        }
    }

    /// Statistics with the window that the settings ask for, which take over the failures in a row from `before`.
    #[must_use]
    pub fn after(before: Option<&Self>, settings: &OutlierSettings) -> Self {
        let new = Self::new(settings.window);
        if let Some(before) = before {
            // Ordering: Relaxed; attempts that end meanwhile are counted in one of the two.
            for (new, before) in [
                (&new.rows, &before.rows),
                (&new.last.0, &before.last.0),
                (&new.since, &before.since),
            ] {
                new.store(before.load(Ordering::Relaxed), Ordering::Relaxed);
            }
        }
        new
    }

    /// Records an attempt that has ended, with all of its body. True if [`super::OutlierDetector::judge_suspect`] has to
    /// look at the endpoint now.
    #[must_use]
    #[inline]
    pub fn observe(&self, settings: &OutlierSettings, attempted: &Attempted, now: Moment) -> bool {
        if self.keys.get().has_ejection_rule() {
            return self.observe_written(settings, attempted, now);
        }
        self.observe_automatic(settings, attempted, now)
    }

    /// The sample in which rejections are compared.
    #[must_use]
    pub const fn responses(&self) -> &ResponseSample {
        &self.responses
    }

    /// Makes the written counts and rates exact.
    pub fn set_written(&self, keys: WrittenKeys) {
        if self.keys.replace(keys).has_ejection_rule() != keys.has_ejection_rule() {
            self.clear_written();
        }
    }

    fn clear_written(&self) {
        if let Some(counts) = self.written.get() {
            counts.clear();
        }
    }

    fn observe_written(&self, settings: &OutlierSettings, attempted: &Attempted, now: Moment) -> bool {
        let Some(kind) = Kind::of(attempted).filter(|_| !self.is_outdated(attempted.began)) else {
            return false;
        };
        self.written
            .get_or_init(|| Box::new(WrittenCounts::new(settings.window)))
            .record(kind, now);
        if !kind.is_claimed(self.keys.get()) {
            return self.observe_automatic(settings, attempted, now);
        }
        self.set_aside(now);
        self.withheld.load(Ordering::Relaxed) == 0 && self.written_finding(settings, now).is_some()
    }

    /// The written rule that is met.
    pub(super) fn written_finding(&self, settings: &OutlierSettings, now: Moment) -> Option<OutlierEvidence> {
        self.written
            .get()?
            .finding(self.keys.get(), settings, self.others(), now)
    }

    /// Records a failure that the automatic rules do not hold against the endpoint.
    fn set_aside(&self, now: Moment) {
        self.asides.record(CallResult::Failed, now);
        self.streak.failed(now);
    }

    #[inline]
    fn observe_automatic(&self, settings: &OutlierSettings, attempted: &Attempted, now: Moment) -> bool {
        match attempted.outcome {
            AttemptOutcome::Failure(_) | AttemptOutcome::Pushback(_) => {
                self.observe_trouble(settings, attempted, now)
            }
            outcome => {
                if attempted.took >= LEAST_PATIENCE && outcome != AttemptOutcome::Ignored {
                    self.asides.record(CallResult::Slow, now);
                }
                self.record(settings, outcome, attempted.kind, attempted.began, now)
            }
        }
    }

    #[cold]
    fn observe_trouble(&self, settings: &OutlierSettings, attempted: &Attempted, now: Moment) -> bool {
        let Attempted {
            kind, began, choice, ..
        } = *attempted;
        let outcome = match attempted.outcome {
            // A 503 is a failure, with or without `Retry-After`.
            AttemptOutcome::Pushback(_) if kind == FailureStage::Gateway => {
                AttemptOutcome::Failure(Origin::Remote)
            }
            // A 429 is often the correct response, so it is left to the rule for rejections.
            AttemptOutcome::Pushback(_) => return false,
            outcome => outcome,
        };
        let is_break = outcome == AttemptOutcome::Failure(Origin::Local) && kind == FailureStage::Other;
        if (attempted.has_failed_before && !kind.is_unconnected())
            || (is_break && self.broke_with_others(began, now))
        {
            self.set_aside(now);
            return false;
        }
        let is_suspect = self.record(settings, outcome, kind, began, now);
        match (settings.standard, kind) {
            (Standard::Siblings, _) | (_, FailureStage::ConnectFailed | FailureStage::ConnectTimeout) => {
                is_suspect
            }
            (_, FailureStage::RefusedBehind) => {
                self.not_served(settings, Trouble::Refusal, choice, began, now)
            }
            _ => self.not_served(settings, Trouble::Failure, choice, began, now),
        }
    }

    /// Records a broken exchange. True if it was in flight when another broke a moment ago. A restart breaks all of them at once,
    /// which is one failure and not a row. The refused connections that follow eject the endpoint only until it is back.
    fn broke_with_others(&self, began: Moment, now: Moment) -> bool {
        // Ordering: Relaxed; two workers that race count one failure too many.
        let last = Moment::from_nanos(self.broke.load(Ordering::Relaxed));
        let is_same_event = began < last && now.since(last) < AT_ONCE;
        if !is_same_event {
            self.broke.store(now.as_nanos(), Ordering::Relaxed);
        }
        is_same_event
    }

    /// Records a request that `began` then and was not served, once. True if the detector has to look.
    #[must_use]
    pub fn not_served(
        &self,
        settings: &OutlierSettings,
        trouble: Trouble,
        choice: Choice,
        began: Moment,
        now: Moment,
    ) -> bool {
        if choice == Choice::Sole || self.is_outdated(began) {
            return false;
        }
        if trouble.is_overdue() {
            self.window.record(CallResult::Slow, now);
        }
        let count = self.streak.not_served(trouble, choice, began, now);
        count
            .zip(threshold(settings, trouble))
            .is_some_and(|(count, least)| count >= least)
    }

    /// True for an attempt from before the endpoint's return. Requests that hung before an ejection end after the return,
    /// and would eject the recovered endpoint again.
    fn is_outdated(&self, began: Moment) -> bool {
        // Ordering: Relaxed; a lone value.
        began < Moment::from_nanos(self.since.load(Ordering::Relaxed))
    }

    /// Number of attempts that have failed since the last success.
    #[must_use]
    pub fn failures_in_a_row(&self) -> u32 {
        self.streak.failures()
    }

    /// True if the latest attempts have failed, a moment ago.
    #[must_use]
    pub fn has_just_failed(&self, now: Moment) -> bool {
        self.streak.failures() >= 2 && now.since(self.streak.last_failure()) < JUST_NOW
    }

    /// True if the endpoint has failed lately.
    #[must_use]
    pub fn has_record(&self, settings: &OutlierSettings, now: Moment) -> bool {
        let has_failed = self.last.word() != 0 || self.streak.failures() > 0;
        has_failed && now.since(self.streak.last_failure()) < settings.lately
    }

    /// Counts the success or failure of a first attempt that `began` then. True if the detector has to look.
    #[must_use]
    pub(crate) fn record(
        &self,
        settings: &OutlierSettings,
        outcome: AttemptOutcome,
        kind: FailureStage,
        began: Moment,
        now: Moment,
    ) -> bool {
        if self.is_outdated(began) {
            return false;
        }
        match outcome {
            AttemptOutcome::Success => {
                self.window.record(CallResult::Good, now);
                self.went_well(now);
            }
            // It was counted when it became overdue.
            AttemptOutcome::Slow => self.went_well(now),
            AttemptOutcome::Failure(origin) => return self.record_failure(settings, origin, kind, now),
            AttemptOutcome::Ignored | AttemptOutcome::Pushback(_) => {}
        }
        false
    }

    /// Counts a failure. True if it makes the endpoint suspect.
    fn record_failure(
        &self,
        settings: &OutlierSettings,
        origin: Origin,
        kind: FailureStage,
        now: Moment,
    ) -> bool {
        self.window.record(CallResult::Failed, now);
        self.streak.failed(now);
        let latest = match (origin, kind) {
            (_, FailureStage::ConnectFailed | FailureStage::ConnectTimeout) => {
                let (before, after) = self.lengthen(Rows::with_unconnected);
                let found = |rows: Rows| rows.unconnected(settings, Score::WELL).is_some();
                // Of the workers that share a row one returns true.
                return found(after) && !found(before);
            }
            (Origin::Remote, FailureStage::Gateway) => Latest::Gateway,
            (Origin::Remote, FailureStage::ServerError) => Latest::ServerError,
            (_, FailureStage::RefusedBehind) => Latest::RefusedBehind,
            _ => Latest::Broken,
        };
        self.last.record(true);
        self.lengthen(|rows| rows.with_failure(latest));
        // Reasons that withhold an ejection are checked again by the next sweep.
        self.withheld.load(Ordering::Relaxed) == 0
            && settings.standard == Standard::Siblings
            && self
                .row(settings, |_| self.others())
                .or_else(|| self.surge(settings, |_| self.others()))
                .is_some()
    }

    fn went_well(&self, now: Moment) {
        if self.streak.succeeded(now) {
            self.excuse(now);
        }
        self.last.record(false);
        // Ordering: Relaxed; of a success and a failure at the same time either may be first. Looking first keeps the
        // usual case from writing to a shared line.
        if self.rows.load(Ordering::Relaxed) != 0 {
            self.rows.store(0, Ordering::Relaxed);
        }
        if self.retried.load(Ordering::Relaxed) != 0 {
            self.retried.store(0, Ordering::Relaxed);
        }
    }

    /// Records the result of a retry on another endpoint, after a failure here. True if the detector has to look.
    #[must_use]
    pub fn retried(&self, settings: &OutlierSettings, well: bool) -> bool {
        if settings.standard != Standard::Retries || self.keys.get().has_ejection_rule() {
            return false;
        }
        // Ordering: Relaxed; a lone count.
        if !well {
            self.retried.store(0, Ordering::Relaxed);
            return false;
        }
        let count = self.retried.fetch_add(1, Ordering::Relaxed).saturating_add(1);
        let most = settings.consecutive_gateway_errors;
        most.is_some_and(|most| count >= most.get())
            && self.withheld.load(Ordering::Relaxed) == 0
            && self.fails_most()
    }

    /// Counts of the window.
    #[must_use]
    pub fn counts(&self, now: Moment) -> WindowCounts {
        self.window.counts(now)
    }

    /// Counts of about the last `length`.
    pub(super) fn lately(&self, length: Duration, now: Moment) -> WindowCounts {
        self.window.counts_of(length, now)
    }

    /// Counts of about the last `length` that are only a standard for others.
    pub(super) fn asides(&self, length: Duration, now: Moment) -> WindowCounts {
        self.asides.counts_of(length, now)
    }

    /// True if the window has the length that the settings ask for.
    #[must_use]
    pub fn fits(&self, settings: &OutlierSettings) -> bool {
        self.window.is_over(settings.window)
    }

    /// Forgets all results, because the endpoint has returned. Attempts that began before `now` no longer count.
    pub fn clear(&self, now: Moment) {
        // Ordering: Relaxed; results that arrive meanwhile may count before or after.
        self.since.store(now.as_nanos(), Ordering::Relaxed);
        self.withheld.store(0, Ordering::Relaxed);
        self.forget();
        self.clear_written();
        self.responses.restart(None);
    }

    /// Forgets the failures of an outage that all endpoints shared. A few stay as a standard for others, because one success
    /// does not show that the outage is over.
    #[cold]
    pub(super) fn excuse(&self, now: Moment) {
        self.forget();
        for _ in 0..2 * MIN_FAILURES {
            self.asides.record(CallResult::Failed, now);
        }
    }

    /// Forgets all results, because their cause was not the endpoint.
    #[cold]
    pub(super) fn forget(&self) {
        // Ordering: Relaxed, as in `clear`.
        self.rows.store(0, Ordering::Relaxed);
        self.last.0.store(0, Ordering::Relaxed);
        self.retried.store(0, Ordering::Relaxed);
        self.others.store(0, Ordering::Relaxed);
        self.streak.clear();
        self.window.clear();
        self.asides.clear();
    }

    /// Finding that needs no comparison with siblings: failed connections, or failures whose retries succeeded.
    pub(super) fn absolute(&self, settings: &OutlierSettings, score: Score) -> Option<OutlierEvidence> {
        let retried = self.retried.load(Ordering::Relaxed);
        let most = settings.consecutive_gateway_errors;
        let is_retried =
            settings.standard == Standard::Retries && most.is_some_and(|most| retried >= most.get());
        let retried =
            (is_retried && self.fails_most()).then_some(OutlierEvidence::Retried { count: retried });
        self.rows().unconnected(settings, score).or(retried)
    }

    /// True unless the latest failures may be those of an endpoint that serves most of its requests. One that fails a third of them
    /// fails five in a row every few hundred, so each earlier failure among the last attempts calls for a longer row.
    pub(super) fn fails_most(&self) -> bool {
        let word = self.last.word();
        let row = word.trailing_ones();
        let earlier = word.count_ones() - row;
        (earlier == 0 && row > 0)
            || row >= MIN_FAILURES + 2 * earlier
            || (STRETCHES.iter()).any(|total| is_most(failed_in(word, *total), *total))
    }

    /// Finding from failures in a row, compared with the siblings: `others` returns their share of failures over that
    /// many of their last attempts.
    pub(super) fn row(
        &self,
        settings: &OutlierSettings,
        others: impl Fn(u32) -> f64,
    ) -> Option<OutlierEvidence> {
        let Rows {
            failed: count,
            latest,
            ..
        } = self.rows();
        // The test is the same for all kinds of failure. The latest one only decides which setting applies and how it is reported.
        let of_kind = match latest {
            Latest::Gateway => settings.consecutive_gateway_errors.or(settings.consecutive_5xx),
            Latest::ServerError => settings.consecutive_5xx,
            Latest::Broken | Latest::RefusedBehind => settings.consecutive_local_errors,
        };
        let is_of_kind = of_kind.is_some_and(|least| count >= least.get().min(LONGEST_ROW));
        let is_long = is_of_kind || (settings.failure_rate.is_some() && count >= MIN_FAILURES);
        let others = (is_long && self.fails_most()).then(|| others(count))?;
        (surprise(count, count, others) >= -settings.improbable.ln()).then_some(match latest {
            _ if !is_of_kind => OutlierEvidence::Streak { count, others },
            Latest::Gateway => OutlierEvidence::GatewayErrors { count, others },
            Latest::ServerError => OutlierEvidence::ServerErrors { count, others },
            Latest::Broken => OutlierEvidence::LocalErrors { count, others },
            Latest::RefusedBehind => OutlierEvidence::RefusedBehind { count, others },
        })
    }

    /// Finding from failures of most of the last attempts, compared with the siblings.
    pub(super) fn surge(
        &self,
        settings: &OutlierSettings,
        others: impl Fn(u32) -> f64,
    ) -> Option<OutlierEvidence> {
        settings.failure_rate?;
        let word = self.last.word();
        STRETCHES.into_iter().find_map(|total| {
            let failed = failed_in(word, total);
            let others = is_most(failed, total).then(|| others(total))?;
            let is_surprising = surprise(failed, total, others) >= -settings.improbable.ln();
            is_surprising.then_some(OutlierEvidence::Surge {
                failed,
                total,
                others,
            })
        })
    }

    /// Last attempts as a standard for others, the newest in bit 0; a failure is 1. The present streak is in it with the
    /// requests that had failed before.
    pub(super) fn last(&self) -> u64 {
        let word = self.last.word();
        let repeats = self.streak.failures().saturating_sub(word.trailing_ones());
        !(!word).checked_shl(repeats).unwrap_or(0)
    }

    fn others(&self) -> f64 {
        // Ordering: Relaxed; a lone value, and a moment late is fine.
        f64::from(f32::from_bits(self.others.load(Ordering::Relaxed)))
    }

    /// Stores the share of failures on the siblings.
    pub(super) fn compare_with(&self, others: f64) {
        self.others.store((others as f32).to_bits(), Ordering::Relaxed);
    }

    /// Applies a failure to the rows. Returns them from before and after it.
    fn lengthen(&self, longer: impl Fn(Rows) -> Rows) -> (Rows, Rows) {
        // Ordering: Relaxed; the word is complete in itself.
        let mut seen = self.rows.load(Ordering::Relaxed);
        loop {
            let before = Rows::unpack(seen);
            let after = longer(before);
            match self
                .rows
                .compare_exchange_weak(seen, after.pack(), Ordering::Relaxed, Ordering::Relaxed)
            {
                Ok(_) => return (before, after),
                Err(now) => seen = now,
            }
        }
    }

    pub(super) fn rows(&self) -> Rows {
        // Ordering: Relaxed, as in `lengthen`.
        Rows::unpack(self.rows.load(Ordering::Relaxed))
    }

    /// Stores the reason for which an ejection was withheld. True if it is a new one.
    pub(super) fn withhold(&self, reason: Withheld) -> bool {
        // Ordering: Relaxed; only the detector writes, under its lock.
        self.withheld.swap(reason.code(), Ordering::Relaxed) != reason.code()
    }

    /// Clears the reason for which an ejection was withheld, because there is no finding against the endpoint any more.
    pub(super) fn acquit(&self) {
        // Ordering: Relaxed, as in `withhold`.
        self.withheld.store(0, Ordering::Relaxed);
    }

    /// Stores the time of an ejection, if it was by comparison with siblings.
    pub(super) fn falls(&self, by_comparison: bool, now: Moment) {
        let fell = if by_comparison { now.as_nanos().max(1) } else { 0 };
        // Ordering: Relaxed, as in `withhold`.
        self.fell.store(fell, Ordering::Relaxed);
    }

    pub(super) fn fell_within(&self, length: Duration, now: Moment) -> bool {
        // Ordering: Relaxed, as in `withhold`.
        let fell = self.fell.load(Ordering::Relaxed);
        fell != 0 && now.since(Moment::from_nanos(fell)) <= length
    }
}

/// Number of requests in a row with this trouble from which on an endpoint can be ejected; none if that is switched off.
pub(super) fn threshold(settings: &OutlierSettings, trouble: Trouble) -> Option<u32> {
    let threshold = match trouble {
        Trouble::Silence | Trouble::LongWait(_) | Trouble::Refusal => settings.consecutive_local_errors,
        Trouble::Failure => settings.consecutive_gateway_errors,
    };
    threshold.map(NonZeroU32::get)
}

/// Time within which the connections of a process that ends are seen to break.
const AT_ONCE: Duration = Duration::from_millis(50);

/// Age up to which a failure says something about the present.
pub(super) const JUST_NOW: Duration = Duration::from_secs(2);

/// Results of the last 64 attempts that got a connection, the newest in bit 0; a failure is 1. Unused bits look like
/// successes.
#[derive(Debug)]
struct LastAttempts(AtomicU64);

impl LastAttempts {
    fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    fn record(&self, failed: bool) {
        // Ordering: Relaxed; the word is complete in itself. Where nothing failed there is nothing to write.
        let mut seen = self.word();
        while (seen != 0 || failed)
            && let Err(now) = self.0.compare_exchange_weak(
                seen,
                seen << 1 | u64::from(failed),
                Ordering::Relaxed,
                Ordering::Relaxed,
            )
        {
            seen = now;
        }
    }

    fn word(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Number of failures among the last `total` attempts.
pub(super) fn failed_in(last: u64, total: u32) -> u32 {
    let mask = 1u64.checked_shl(total).map_or(u64::MAX, |bit| bit - 1);
    (last & mask).count_ones()
}

/// Failures in a row, before and after the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Rows {
    pub(super) unconnected: u32,
    pub(super) failed: u32,
    latest: Latest,
}

/// Kind of the latest failure after the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Latest {
    #[default]
    Broken,
    RefusedBehind,
    Gateway,
    ServerError,
}

impl Rows {
    const fn unpack(word: u64) -> Self {
        Self {
            unconnected: (word & ROW) as u32,
            failed: (word >> ROW_BITS & ROW) as u32,
            latest: [
                Latest::Broken,
                Latest::RefusedBehind,
                Latest::Gateway,
                Latest::ServerError,
            ][(word >> (2 * ROW_BITS) & 3) as usize],
        }
    }

    const fn pack(self) -> u64 {
        self.unconnected as u64 | (self.failed as u64) << ROW_BITS | (self.latest as u64) << (2 * ROW_BITS)
    }

    fn with_unconnected(self) -> Self {
        Self {
            unconnected: longer(self.unconnected),
            ..self
        }
    }

    fn with_failure(self, latest: Latest) -> Self {
        Self {
            // A response from the application shows that connections work.
            unconnected: if latest == Latest::ServerError {
                0
            } else {
                self.unconnected
            },
            failed: longer(self.failed),
            latest,
        }
    }

    /// Finding for too many failed connections in a row. An unwell proxy needs more of them.
    fn unconnected(self, settings: &OutlierSettings, score: Score) -> Option<OutlierEvidence> {
        let threshold = settings.consecutive_local_errors?.get();
        let threshold = score.stretch_count(threshold).min(LONGEST_ROW);
        let count = self.unconnected;
        (count >= threshold).then_some(OutlierEvidence::Connections { count, threshold })
    }
}

fn longer(row: u32) -> u32 {
    (row + 1).min(LONGEST_ROW)
}

const ROW_BITS: u32 = 16;
const ROW: u64 = (1 << ROW_BITS) - 1;
const LONGEST_ROW: u32 = ROW as u32;

/// Numbers of last attempts in which failures are counted.
const STRETCHES: [u32; 3] = [16, 32, 64];

/// Least number of failures or overdue responses that count, unless a setting for their kind has another.
pub(super) const MIN_FAILURES: u32 = 5;

/// True if so many of `total` attempts are a majority beyond chance. Where a third of them fail, failures get this far ahead of
/// successes about once in a million attempts.
const fn is_most(failed: u32, total: u32) -> bool {
    const LEAD: u32 = 16;
    failed >= total.saturating_sub(failed).saturating_add(LEAD)
}

#[cfg(loom)]
mod loom_tests {
    use super::*;
    use loom::sync::Arc;

    #[test]
    fn loom_of_two_workers_that_fill_a_row_one_is_told() {
        loom::model(|| {
            let settings = OutlierSettings {
                consecutive_local_errors: NonZeroU32::new(2),
                ..OutlierSettings::default()
            };
            let stats = Arc::new(EndpointStats::new(settings.window));
            let other = Arc::clone(&stats);
            let tells = |stats: &EndpointStats| {
                let (before, after) = stats.lengthen(Rows::with_unconnected);
                before.unconnected < 2 && after.unconnected == 2
            };
            let thread = loom::thread::spawn(move || tells(&other));
            let mine = tells(&stats);
            let theirs = thread.join().expect("no panic");
            assert!(mine != theirs);
            assert_eq!(stats.rows().unconnected, 2);
        });
    }
}
