//! Load: the recent results of an endpoint, from which the cost of its next request is estimated.
//!
//! There is one per endpoint, shared by all workers, and alive across reloads, because a renamed endpoint is not faster.
//! It is written twice per attempt and read by every pick, so it is atomics and no lock.
//!
//! * *In flight*: attempts begun and not ended. Exact; all workers count together.
//! * *Estimate*: the peak EWMA of response times. A slower sample counts in full, but a far slower one only if the one
//!   before was so too: one slow response is one sample. Faster ones lower the estimate step by step. Successes feed it; a
//!   failure may raise it and never lowers it, or an endpoint that fails at once would look fast and swallow the traffic.
//! * *Latest*: the last four response times. One slow request says little about its endpoint, but four in a row do.
//! * *Silence*: while attempts wait for a response and none comes, the time since the last one is a lower bound of the
//!   next. Without it an endpoint that hangs looks as fast as it was until its first request times out, and a second's
//!   worth of requests is lost to it. An attempt whose content is still coming waits for its client, not for the endpoint
//!   ([`Load::unheard`], then [`Load::wait`]).
//! * *Abandoned*: a quick request that was given up during a silence counts as in flight until the endpoint responds. A frozen server
//!   would otherwise look idle whenever its clients have left. Only one counts, or the first endpoint to recover from a common stall
//!   would get all the traffic.
//! * *Rest*: a count-based average of the time from the head of a response to its end.
//! * *Success*: a count-based average share of successes, from 1.0, which makes fast failures expensive.
//! * *Room*: the number of unfinished requests up to which a near endpoint is preferred. It is learned only in a cluster with zones.
//!
//! A value and its time stamp belong together and therefore share one 64-bit word: 32 bits of `f32` and 32 bits of 1.05 ms
//! ticks.
//!
//! Invariants: an ignored attempt changes nothing but the counts; some seconds after its last sample a value has no effect,
//! because only traffic can correct it, and it must not keep that traffic away. An abandoned request does so for a minute at most.

use std::{
    sync::atomic::{AtomicU32, AtomicU64, Ordering},
    time::Duration,
};

use crate::{blame::FIRST_LOOK, moment::Moment, outcome::AttemptOutcome};

/// Shared record of one endpoint.
#[derive(Debug)]
// Two endpoints in one cache line would make workers wait for each other; 128 because neighbouring lines are fetched in
// pairs.
#[repr(align(128))]
pub struct Load {
    in_flight: AtomicU32,
    /// Number of those that have become tunnels.
    tunnels: AtomicU32,
    /// 1 if an attempt was [abandoned](Load::abandon) since the last response, and otherwise 0.
    abandoned: AtomicU32,
    /// Share of successes and its tick; [`FAULTLESS`] at the start.
    success: AtomicU64,
    /// Estimate in seconds as the bits of an `f32` (upper half), and its tick (lower half); `UNKNOWN` before the first
    /// sample. The sign is [`DOUBTED`].
    estimate: AtomicU64,
    /// The last four response times in milliseconds, 16 bits each; zero where there is none yet.
    latest: AtomicU64,
    /// Start of the latest attempt, in nanoseconds.
    picked: AtomicU64,
    picks: AtomicU64,
    /// Number of attempts that wait for the head of a response.
    waiting: AtomicU32,
    /// Start of the present silence in nanoseconds; meaningful only while an attempt waits.
    quiet_since: AtomicU64,
    /// Value of `quiet_since` when a page that is usually quick was last overdue.
    stuck_since: AtomicU64,
    /// Value of `quiet_since` when a page that is known to be slow last explained the silence.
    busy_since: AtomicU64,
    /// Number of waiting attempts with which the endpoint may have no worker left.
    workers: AtomicU32,
    /// Response time of the last success that was not overdue, in milliseconds; with [`UNANSWERED`].
    last_good: AtomicU32,
    /// The last 32 attempts, the newest in bit 0; an error of any kind is 1.
    errors: AtomicU32,
    /// Usual time from the head of a response to its end, in milliseconds.
    rest: AtomicU32,
    /// Number of waiting attempts that hang.
    hanging: AtomicU32,
    /// Number of attempts that a near endpoint has shown to serve in time together, in tenths.
    room: AtomicU32,
}

/// Learned values in a form that another process can take over.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct SavedLoad {
    /// Estimate after the last sample in seconds, and the age of that sample.
    pub estimate: Option<(f32, Duration)>,
    /// Share of recent attempts that succeeded, 0.0 to 1.0.
    pub success: f32,
    /// Part of the stored format; written as zero and not read.
    pub avoid_for: Duration,
}

impl Load {
    /// Record of an endpoint without any attempts.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            in_flight: AtomicU32::new(0),
            tunnels: AtomicU32::new(0),
            abandoned: AtomicU32::new(0),
            success: AtomicU64::new(FAULTLESS),
            estimate: AtomicU64::new(UNKNOWN),
            latest: AtomicU64::new(0),
            picked: AtomicU64::new(0),
            picks: AtomicU64::new(0),
            waiting: AtomicU32::new(0),
            quiet_since: AtomicU64::new(0),
            stuck_since: AtomicU64::new(u64::MAX),
            busy_since: AtomicU64::new(u64::MAX),
            workers: AtomicU32::new(u32::MAX),
            last_good: AtomicU32::new(0),
            errors: AtomicU32::new(0),
            rest: AtomicU32::new(0),
            hanging: AtomicU32::new(0),
            room: AtomicU32::new(2 * ONE_PLACE),
        }
    }

    /// State to hand to another process, without attempts in flight, which belong to this one.
    #[must_use]
    pub fn save(&self, now: Moment) -> SavedLoad {
        // Ordering: Relaxed; one word holds all that belongs together.
        let estimate = unpack(self.estimate.load(Ordering::Relaxed));
        let age = |stamp| Duration::from_nanos(u64::from(elapsed(stamp, tick(now))) << TICK_BITS);
        SavedLoad {
            estimate: estimate.map(|(value, stamp)| (value, age(stamp))),
            success: self.success(now),
            avoid_for: Duration::ZERO,
        }
    }

    /// A record with the state of another process; impossible values count as none.
    #[must_use]
    pub fn restored(saved: &SavedLoad, now: Moment) -> Self {
        let mut load = Self::new();
        if let Some((value, age)) = saved.estimate
            && value.is_finite()
            && value >= 0.0
        {
            load.estimate = AtomicU64::new(pack(value, tick(now.minus(age))));
            load.latest = AtomicU64::new(u64::from((value * 1000.0) as u16) * EACH_OF_FOUR);
        }
        if saved.success < 1.0 && saved.success.is_finite() {
            load.success = AtomicU64::new(pack(saved.success.max(0.0), tick(now)));
        }
        load
    }

    /// Counts an attempt that begins, and waits. Exactly one of [`Load::heard`] and [`Load::unheard`] must follow, and
    /// then exactly one of [`Load::finish`], [`Load::end_ignored`] and [`Load::end_at_least`].
    pub fn begin(&self, now: Moment) {
        // Ordering: Relaxed; counts guard no other memory, and a pick may see them late.
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        self.picks.fetch_add(1, Ordering::Relaxed);
        self.picked.store(now.as_nanos(), Ordering::Relaxed);
        self.wait(now);
    }

    /// Counts an attempt that waits again after [`Load::unheard`], because the endpoint now has the whole request.
    pub fn wait(&self, now: Moment) {
        // Ordering: Relaxed, as in `begin`.
        if self.waiting.fetch_add(1, Ordering::Relaxed) == 0 {
            self.quiet_since.store(now.as_nanos(), Ordering::Relaxed);
        }
    }

    /// Records the head of a response, of whatever kind: the endpoint is not silent.
    pub fn heard(&self, now: Moment) {
        self.unheard();
        // Ordering: Relaxed; a lone value. A busy endpoint responds thousands of times a second, and not every time needs
        // a write.
        let before = self.quiet_since.load(Ordering::Relaxed);
        if now.as_nanos() > before.saturating_add(GRAIN) {
            self.quiet_since.store(now.as_nanos(), Ordering::Relaxed);
        }
        if self.abandoned() != 0 {
            self.abandoned.store(0, Ordering::Relaxed);
        }
    }

    /// Keeps counting an overdue attempt that was given up, unless the endpoint has responded to another since it was `asked`.
    pub(crate) fn abandon(&self, asked: Moment) {
        // Ordering: Relaxed; a pick is a guess anyway.
        if self.quiet_since.load(Ordering::Relaxed) <= asked.as_nanos() {
            self.abandoned.store(1, Ordering::Relaxed);
        }
    }

    /// Number of abandoned attempts that still count.
    #[inline]
    pub(super) fn abandoned(&self) -> u32 {
        // Ordering: Relaxed; a pick is a guess anyway.
        self.abandoned.load(Ordering::Relaxed)
    }

    /// Records that an attempt stopped waiting without a response: it was given up, or its client is still sending.
    pub fn unheard(&self) {
        // Ordering: Relaxed, as in `begin`.
        let before = self.waiting.fetch_sub(1, Ordering::Relaxed);
        debug_assert!(before > 0, "an answer was waited for less often than it came");
    }

    /// Records that the present silence is no wait for an event, because it includes a page that is usually quick.
    pub fn seems_stuck(&self) {
        // Ordering: Relaxed; a pick is a guess anyway.
        let since = self.quiet_since.load(Ordering::Relaxed);
        self.stuck_since.store(since, Ordering::Relaxed);
    }

    /// Records that a page which is known to be slow has waited since `asked`. That explains the present silence, unless the
    /// endpoint has responded to others meanwhile: a server with one worker could not.
    pub(crate) fn seems_busy(&self, asked: Moment) {
        // Ordering: Relaxed; a pick is a guess anyway.
        let since = self.quiet_since.load(Ordering::Relaxed);
        if since <= asked.plus(FIRST_LOOK).as_nanos() {
            self.busy_since.store(since, Ordering::Relaxed);
        } else if !self.is_present_silence(&self.busy_since) {
            self.workers.store(u32::MAX, Ordering::Relaxed);
        }
    }

    /// Forgets response times and successes, because the endpoint is a new process, or as good as one.
    pub fn forget(&self) {
        // Ordering: Relaxed; lone values.
        self.estimate.store(UNKNOWN, Ordering::Relaxed);
        self.latest.store(0, Ordering::Relaxed);
        self.success.store(FAULTLESS, Ordering::Relaxed);
        self.errors.store(0, Ordering::Relaxed);
        self.abandoned.store(0, Ordering::Relaxed);
    }

    /// Records whether an attempt has ended in an error, also one that is no failure, such as 404.
    #[inline]
    pub fn record_error(&self, is_error: bool) {
        // Ordering: Relaxed; a sample that loses a race is lost. Without errors nothing is written.
        let before = self.errors.load(Ordering::Relaxed);
        if is_error || before != 0 {
            self.errors
                .store(before << 1 | u32::from(is_error), Ordering::Relaxed);
        }
    }

    /// Records the time from the head of a response to its end.
    #[inline]
    pub fn record_rest(&self, rest: Duration) {
        // Ordering: Relaxed; a sample that loses a race is lost. Without long responses nothing is written.
        let before = self.rest.load(Ordering::Relaxed);
        if before != 0 || rest >= FIRST_LOOK {
            // One connection that has lasted for hours must not outweigh all requests after it.
            let millis = rest.min(2 * MEMORY).as_millis() as u32;
            self.rest.store((7 * before + millis) / 8, Ordering::Relaxed);
        }
    }

    /// Usual time from the head of a response to its end, in seconds.
    pub(super) fn rest(&self) -> f32 {
        // Ordering: Relaxed; a pick is a guess anyway.
        self.rest.load(Ordering::Relaxed) as f32 / 1000.0
    }

    /// Counts an attempt that begins to hang, or one that no longer does.
    pub(crate) fn count_hanging(&self, hangs: bool) {
        // Ordering: Relaxed; a lone count.
        match hangs {
            true => self.hanging.fetch_add(1, Ordering::Relaxed),
            false => self.hanging.fetch_sub(1, Ordering::Relaxed),
        };
    }

    /// Number of attempts that have waited for seconds, although their page is usually quick.
    #[must_use]
    pub fn hanging(&self) -> u32 {
        // Ordering: Relaxed; for display.
        self.hanging.load(Ordering::Relaxed)
    }

    /// True if one more request is within what the endpoint has shown to serve in time. Unfinished bodies count, or an endpoint that sends
    /// heads and then stalls would keep all requests until the first clients give up.
    pub(super) fn has_room(&self) -> bool {
        // Ordering: Relaxed; a pick is a guess anyway.
        self.requests() < self.room.load(Ordering::Relaxed) / ONE_PLACE
    }

    /// Learns from a response, if at least half of the room was in use. While that is full, it grows by a tenth in each response time,
    /// which is slow enough for the late responses of a queue to stop it.
    pub(super) fn adjust_room(&self, is_late: bool) {
        // Ordering: Relaxed; a sample that loses a race is lost.
        let room = self.room.load(Ordering::Relaxed);
        if (self.requests() + 1).saturating_mul(2 * ONE_PLACE) >= room {
            // A response that ends in time shows that the streams beside it are not in its way.
            let streams = self.requests().saturating_sub(self.waiting());
            let next = match is_late {
                true => (room - ONE_PLACE / 2).max(ONE_PLACE),
                false => room.max(streams.saturating_mul(ONE_PLACE)).saturating_add(1),
            };
            self.room.store(next, Ordering::Relaxed);
        }
    }

    /// Time in seconds for which the latest attempt has waited without any response. Unlike [`Load::silence`], it is 0 at an endpoint
    /// that holds long polls and has answered the requests after them.
    pub(super) fn unanswered_for(&self, now: Moment) -> f32 {
        // Ordering: Relaxed; a pick is a guess anyway.
        match self.picked.load(Ordering::Relaxed) >= self.quiet_since.load(Ordering::Relaxed) {
            true => self.silence(now).min(self.since_picked(now)),
            false => 0.0,
        }
    }

    /// True if the share of errors is an eighth above that of `other`, or if `other` serves more than
    /// twice as many of its requests.
    #[inline]
    pub(super) fn has_more_errors_than(&self, other: &Self) -> bool {
        // Ordering: Relaxed; a pick is a guess anyway.
        let own = self.errors.load(Ordering::Relaxed);
        if own == 0 {
            return false;
        }
        let (served, there) = (
            own.count_zeros(),
            other.errors.load(Ordering::Relaxed).count_zeros(),
        );
        there >= served + u32::BITS / 8 || there > 2 * served
    }

    /// True if most of the last attempts have ended in an error, counting from the first that did.
    #[inline]
    pub(super) fn fails_most(&self) -> bool {
        // Ordering: Relaxed; a pick is a guess anyway.
        let errors = self.errors.load(Ordering::Relaxed);
        errors != 0 && 2 * errors.count_ones() > u32::BITS - errors.leading_zeros()
    }

    /// Ends an attempt that says nothing about the endpoint.
    pub fn end_ignored(&self) {
        // Ordering: Relaxed, as in `begin`; additions to one atomic are never lost.
        let before = self.in_flight.fetch_sub(1, Ordering::Relaxed);
        debug_assert!(before > 0, "an attempt ended that had not begun");
    }

    /// Ends an attempt that was given up because another was faster: the endpoint takes at least `waited`.
    pub fn end_at_least(&self, waited: Duration, now: Moment) {
        self.end_ignored();
        let Some(estimate) = self.estimate(now, f32::INFINITY) else {
            // An endpoint that has never responded would otherwise pass for a typical one for ever. As with any slow sample, it
            // takes a second one to count.
            // Ordering: Relaxed; a lone value.
            if self
                .last_good
                .swap(UNANSWERED | NEVER_ANSWERED, Ordering::Relaxed)
                & NEVER_ANSWERED
                != 0
            {
                self.observe(waited, now, SampleEffect::Typical);
            }
            return;
        };
        if estimate < waited.as_secs_f32() {
            // Ordering: Relaxed; a lone value.
            self.last_good.fetch_or(UNANSWERED, Ordering::Relaxed);
            // A worker goes on with a slow page that nobody waits for, so this sample needs no second one to count.
            if self.is_present_silence(&self.busy_since) {
                self.estimate.fetch_or(DOUBTED, Ordering::Relaxed);
            }
        }
        self.observe(waited, now, SampleEffect::OnlyIfSlower);
    }

    /// Ends an attempt with an outcome. `rtt` is the time from sending to the response head, or to the failure.
    pub fn finish(&self, rtt: Duration, outcome: AttemptOutcome, now: Moment) {
        self.end_ignored();
        self.went(rtt, outcome, now);
    }

    /// Records the outcome of an attempt that continues, such as a connection that was opened as requested. The attempt
    /// ends with [`Load::end_ignored`].
    pub fn went(&self, rtt: Duration, outcome: AttemptOutcome, now: Moment) {
        match outcome {
            AttemptOutcome::Success | AttemptOutcome::Slow => {
                if outcome == AttemptOutcome::Success {
                    // Ordering: Relaxed; a lone value.
                    self.last_good.store(rtt.as_millis() as u32, Ordering::Relaxed);
                } else {
                    self.last_good
                        .fetch_and(!(UNANSWERED | NEVER_ANSWERED), Ordering::Relaxed);
                }
                self.judge(1.0, now);
                self.observe(rtt, now, SampleEffect::Typical);
            }
            AttemptOutcome::Failure(_) | AttemptOutcome::Pushback(_) => {
                self.judge(0.0, now);
                self.observe(rtt, now, SampleEffect::OnlyIfSlower);
            }
            AttemptOutcome::Ignored => {}
        }
    }

    /// Records the response time of a request that no client waited for.
    pub fn learn(&self, rtt: Duration, now: Moment) {
        self.observe(rtt, now, SampleEffect::Typical);
    }

    /// Response time of the last success that was not overdue; zero before the first. Unlike the estimate, a hang leaves it.
    #[must_use]
    pub fn last_good(&self) -> Duration {
        // Ordering: Relaxed; a lone value.
        let word = self.last_good.load(Ordering::Relaxed);
        Duration::from_millis((word & !(UNANSWERED | NEVER_ANSWERED)).into())
    }

    /// Time in seconds that responses take. Unlike the estimate it does not grow with attempts that were given up, or an
    /// endpoint that hangs would set its own standard.
    #[must_use]
    pub fn response_time(&self, now: Moment) -> Option<f32> {
        let estimate = self.estimate(now, f32::INFINITY)?;
        // Ordering: Relaxed; a lone value.
        match self.last_good.load(Ordering::Relaxed) & (UNANSWERED | NEVER_ANSWERED) {
            0 => Some(estimate),
            UNANSWERED => Some(self.last_good().as_secs_f32().clamp(FLOOR, estimate)),
            _ => None,
        }
    }

    /// Number of attempts in flight, of all workers.
    #[must_use]
    pub fn in_flight(&self) -> u32 {
        // Ordering: Relaxed; a pick is a guess anyway.
        self.in_flight.load(Ordering::Relaxed)
    }

    /// Counts an attempt that becomes a tunnel, such as a WebSocket, or a tunnel that closes.
    pub fn count_tunnel(&self, is_open: bool) {
        // Ordering: Relaxed; a lone count.
        match is_open {
            true => self.tunnels.fetch_add(1, Ordering::Relaxed),
            false => self.tunnels.fetch_sub(1, Ordering::Relaxed),
        };
    }

    /// Number of attempts that are in flight or abandoned, apart from tunnels, which are mostly idle and keep no request waiting.
    pub(super) fn requests(&self) -> u32 {
        // Ordering: Relaxed; a pick is a guess anyway.
        (self.in_flight() + self.abandoned()).saturating_sub(self.tunnels.load(Ordering::Relaxed))
    }

    /// Number of attempts that wait for the head of a response.
    #[must_use]
    pub fn waiting(&self) -> u32 {
        // Ordering: Relaxed; for display.
        self.waiting.load(Ordering::Relaxed)
    }

    /// Number of all attempts so far.
    #[must_use]
    pub fn picks(&self) -> u64 {
        // Ordering: Relaxed; for display.
        self.picks.load(Ordering::Relaxed)
    }

    /// Share of recent attempts that succeeded, 0.0 to 1.0.
    #[must_use]
    #[inline]
    pub fn success(&self, now: Moment) -> f32 {
        // Ordering: Relaxed; one word holds all that belongs together.
        match self.success.load(Ordering::Relaxed) {
            FAULTLESS => 1.0,
            word => unpack(word).map_or(1.0, |(value, stamp)| {
                // Fading begins after a pause, or it would undo the failures of an endpoint that is still being asked.
                let kept = kept_for(2.0 * MEMORY_TICKS, stamp, tick(now)) / (1.0 - UNFADED);
                1.0 - (1.0 - value) * kept.min(1.0)
            }),
        }
    }

    /// True if the endpoint should get a request although `other` is cheaper. Requests that wait make it look busy, and only a
    /// further one shows whether they wait for an event or the endpoint hangs. That comes soon if it `is_harmless` to lose
    /// it, and less often the longer the silence lasts. No other request is risked where the endpoint [seems
    /// stuck](Load::seems_stuck). Where it [seems busy](Load::seems_busy), a sample may wait behind the slow pages: so one comes
    /// soon only if fewer wait than at the last one, or if the endpoint has since shown a free worker beside a slow page.
    #[must_use]
    pub(super) fn needs_sample(&self, other: &Self, is_harmless: impl FnOnce() -> bool, now: Moment) -> bool {
        let silence = self.silence(now);
        if silence < SOONEST_SAMPLE {
            return self.abandoned() != 0 && self.since_picked(now) >= AFTER_ABANDONED;
        }
        let Some(usual) = other.estimate(now, f32::INFINITY) else {
            return false;
        };
        let is_harmless = is_harmless();
        if !is_harmless && self.is_present_silence(&self.stuck_since) {
            return false;
        }
        let (is_busy, waiting) = (self.is_present_silence(&self.busy_since), self.waiting());
        // Ordering: Relaxed; a lone value.
        let least = match is_harmless && !(is_busy && waiting >= self.workers.load(Ordering::Relaxed)) {
            true => SOONEST_SAMPLE,
            false => MEMORY.as_secs_f32(),
        };
        let pause = (silence / 4.0).clamp(least, MEMORY.as_secs_f32());
        let is_due = self.since_picked(now).min(silence) >= pause.max(3.0 * usual);
        if is_due && is_busy {
            self.workers.fetch_min(waiting, Ordering::Relaxed);
        }
        is_due
    }

    fn is_present_silence(&self, since: &AtomicU64) -> bool {
        // Ordering: Relaxed; a pick is a guess anyway.
        since.load(Ordering::Relaxed) == self.quiet_since.load(Ordering::Relaxed)
    }

    /// Time in seconds for which attempts have waited without any response; 0 if none waits.
    #[must_use]
    #[inline]
    pub fn silence(&self, now: Moment) -> f32 {
        // Ordering: Relaxed; a pick is a guess anyway.
        if self.waiting.load(Ordering::Relaxed) == 0 {
            return 0.0;
        }
        seconds_since(self.quiet_since.load(Ordering::Relaxed), now)
    }

    /// Expected response time in seconds at `now`, at least a millisecond; `None` before the first sample.
    ///
    /// An estimate above `rest` decays towards it while no sample comes, so that an endpoint which was slow once gets
    /// requests again. One below stays, because silence does not make an endpoint slower.
    #[must_use]
    pub fn estimate(&self, now: Moment, rest: f32) -> Option<f32> {
        // Ordering: Relaxed; one word holds all that belongs together.
        let (value, stamp) = unpack(self.estimate.load(Ordering::Relaxed))?;
        let decayed = if value > rest {
            rest + (value - rest) * kept(stamp, tick(now))
        } else {
            value
        };
        Some(decayed.max(FLOOR))
    }

    /// Shortest of the last four response times, in seconds.
    #[inline]
    pub(super) fn quickest(&self) -> f32 {
        // Ordering: Relaxed; a pick is a guess anyway.
        f32::from(least_of_four(self.latest.load(Ordering::Relaxed))) / 1000.0
    }

    /// Time in seconds since the latest attempt began.
    #[inline]
    pub(super) fn since_picked(&self, now: Moment) -> f32 {
        // Ordering: Relaxed; a lone value.
        seconds_since(self.picked.load(Ordering::Relaxed), now)
    }

    /// Estimate after the last sample, in seconds.
    #[cfg(test)]
    fn last_estimate(&self) -> Option<f32> {
        // Ordering: Relaxed; one word holds all that belongs together.
        unpack(self.estimate.load(Ordering::Relaxed)).map(|(value, _)| value)
    }

    #[inline]
    fn judge(&self, verdict: f32, now: Moment) {
        // Ordering: Relaxed; a lone value. A verdict that loses a race is lost: the average is of a sample anyway, and
        // the usual case (all is well, and was) must not write to a shared line.
        if verdict == 1.0 && self.success.load(Ordering::Relaxed) == FAULTLESS {
            return;
        }
        let before = self.success(now);
        let after = before + (verdict - before) * SUCCESS_ALPHA;
        // Close to 1.0 the step rounds to nothing; snapping lets a recovered endpoint reach the quiet state again.
        let word = if after > 0.9999 {
            FAULTLESS
        } else {
            pack(after, tick(now))
        };
        self.success.store(word, Ordering::Relaxed);
    }

    fn observe(&self, rtt: Duration, now: Moment, observation: SampleEffect) {
        let rtt = rtt.as_secs_f32();
        let millis = (rtt * 1000.0) as u16;
        // Ordering: Relaxed; a sample that loses a race is lost.
        let latest = self.latest.load(Ordering::Relaxed);
        match observation {
            SampleEffect::Typical => self
                .latest
                .store(latest << 16 | u64::from(millis), Ordering::Relaxed),
            // Time that was spent in vain needs no confirmation.
            SampleEffect::OnlyIfSlower if millis > least_of_four(latest) => {
                self.latest
                    .store(u64::from(millis) * EACH_OF_FOUR, Ordering::Relaxed);
            }
            SampleEffect::OnlyIfSlower => {}
        }
        let now = tick(now);
        let mut word = self.estimate.load(Ordering::Relaxed);
        // Ordering: Relaxed; the word is complete in itself.
        while let Some(next) = observed(word, rtt, now, observation)
            && let Err(current) =
                self.estimate
                    .compare_exchange_weak(word, next, Ordering::Relaxed, Ordering::Relaxed)
        {
            word = current;
        }
    }
}

/// Time in nanoseconds within which responses are recorded as one.
const GRAIN: u64 = 1_000_000;

impl Default for Load {
    fn default() -> Self {
        Self::new()
    }
}

/// Allowed effect of a sample on the estimate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SampleEffect {
    Typical,
    OnlyIfSlower,
}

/// Word after a sample, or `None` if it stays as it is.
fn observed(word: u64, rtt: f32, now: u32, observation: SampleEffect) -> Option<u64> {
    let Some((value, stamp)) = unpack(word) else {
        return (observation == SampleEffect::Typical).then(|| pack(rtt, now));
    };
    if rtt > value {
        let is_outlier = rtt > OUTLIER * value.max(FLOOR) && word & DOUBTED == 0;
        return Some(if is_outlier {
            word | DOUBTED
        } else {
            pack(rtt, now)
        });
    }
    // What is left of an old estimate is no reason to ignore a slow sample.
    if observation == SampleEffect::OnlyIfSlower && rtt > value * kept(stamp, now) && 2.0 * rtt > value {
        return Some(pack(rtt, now));
    }
    // A busy endpoint responds many times within one tick, and one of them is sample enough.
    if observation == SampleEffect::OnlyIfSlower || elapsed(stamp, now) == 0 {
        return None;
    }
    let kept = kept(stamp, now).min(MOST_KEPT);
    Some(pack(value * kept + rtt * (1.0 - kept), now))
}

/// Without a `Duration`, whose division each pick would pay for several times.
#[inline]
fn seconds_since(nanos: u64, now: Moment) -> f32 {
    now.as_nanos().saturating_sub(nanos).cast_signed() as f32 * 1e-9
}

fn least_of_four(word: u64) -> u16 {
    let part = |shift: u32| (word >> shift) as u16;
    part(0).min(part(16)).min(part(32)).min(part(48))
}

/// Share of an old value that remains between two ticks.
fn kept(stamp: u32, now: u32) -> f32 {
    kept_for(MEMORY_TICKS, stamp, now)
}

fn kept_for(memory: f32, stamp: u32, now: u32) -> f32 {
    (1.0 - elapsed(stamp, now) as f32 / memory).max(0.0)
}

/// Number of ticks between a stamp and now. Ticks wrap after 52 days; a stamp up to a minute ahead is from another
/// worker's clock.
const fn elapsed(stamp: u32, now: u32) -> u32 {
    let ticks = now.wrapping_sub(stamp);
    if ticks > u32::MAX - MINUTE_TICKS { 0 } else { ticks }
}

const fn tick(now: Moment) -> u32 {
    (now.as_nanos() >> TICK_BITS) as u32
}

const fn pack(seconds: f32, tick: u32) -> u64 {
    (seconds.to_bits() as u64) << 32 | tick as u64
}

const fn unpack(word: u64) -> Option<(f32, u32)> {
    if word == UNKNOWN {
        None
    } else {
        Some((f32::from_bits(((word & !DOUBTED) >> 32) as u32), word as u32))
    }
}

/// Time without samples in which an estimate loses its effect; failures are remembered for twice as long.
const MEMORY: Duration = Duration::from_secs(5);

/// Part of the memory of failures, at its start, in which they keep their full effect.
const UNFADED: f32 = 0.1;

/// Share of an estimate that a faster sample leaves at most.
const MOST_KEPT: f32 = 0.9;

/// Factor above the estimate from which on a sample counts only if the next one confirms it.
const OUTLIER: f32 = 3.0;

/// Bit of the estimate that is set after such a sample.
const DOUBTED: u64 = 1 << 63;

/// Bit of `last_good` that is set from an attempt that has raised the estimate without a response, until the next good one.
const UNANSWERED: u32 = 1 << 31;

/// Bit of `last_good` that is set as well if the estimate rests on nothing but such attempts.
const NEVER_ANSWERED: u32 = 1 << 30;

/// Shortest time in seconds between two requests that test a silent endpoint. It is above [`FIRST_LOOK`], so that a slow
/// page can explain the silence first.
const SOONEST_SAMPLE: f32 = 0.28;

/// Time in seconds after which an endpoint with an abandoned request gets another, although others are idle. Each such sample may be lost.
const AFTER_ABANDONED: f32 = 60.0;

/// Room for one attempt.
const ONE_PLACE: u32 = 10;

/// Factor that repeats 16 bits four times.
const EACH_OF_FOUR: u64 = 0x0001_0001_0001_0001;

/// Share of successes of an endpoint without recent failures.
const FAULTLESS: u64 = pack(1.0, 0);

/// Least estimate in seconds: below it, differences are noise of the proxy itself.
const FLOOR: f32 = 0.001;

/// Weight of one attempt in the success average: the last fifty or so count.
const SUCCESS_ALPHA: f32 = 0.02;

/// Number of bits by which nanoseconds are shortened to ticks of about 1.05 ms.
const TICK_BITS: u32 = 20;
const MEMORY_TICKS: f32 = MEMORY.as_nanos() as f32 / (1u64 << TICK_BITS) as f32;
const MINUTE_TICKS: u32 = (60_000_000_000u64 >> TICK_BITS) as u32;

/// Mark for a missing estimate: its upper half is a NaN, which no sample has.
const UNKNOWN: u64 = u64::MAX;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::Origin;
    use proptest::prelude::*;

    const FAILURE: AttemptOutcome = AttemptOutcome::Failure(Origin::Remote);

    fn at(millis: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_millis(millis))
    }

    fn attempt(load: &Load, rtt: u64, outcome: AttemptOutcome, now: Moment) {
        load.begin(at(0));
        load.unheard();
        load.finish(Duration::from_millis(rtt), outcome, now);
    }

    fn near(a: f32, b: f32) -> bool {
        (a - b).abs() <= b.abs() * 0.01 + 1e-6
    }

    #[test]
    fn one_slow_answer_is_one_sample_and_two_are_believed() {
        let load = Load::new();
        for (rtt, now) in [(10, 0), (500, 10), (10, 20), (500, 30)] {
            attempt(&load, rtt, AttemptOutcome::Success, at(now));
            assert!(near(load.last_estimate().unwrap(), 0.01), "at {now}");
        }
        attempt(&load, 500, AttemptOutcome::Success, at(40));
        assert!(near(load.last_estimate().unwrap(), 0.5));
        attempt(&load, 10, AttemptOutcome::Success, at(2_540));
        assert!(
            near(load.last_estimate().unwrap(), 0.255),
            "half of it is forgotten"
        );
    }

    #[test]
    fn many_samples_within_a_tick_still_move_the_estimate_as_time_passes() {
        let load = Load::new();
        attempt(&load, 100, AttemptOutcome::Success, at(0));
        for micros in 0..100_000u64 / 100 {
            attempt(
                &load,
                10,
                AttemptOutcome::Success,
                Moment::from_nanos(micros * 100_000),
            );
        }
        let expected = 0.01;
        assert!(
            near(load.last_estimate().unwrap(), expected),
            "{:?}",
            load.last_estimate()
        );
    }

    #[test]
    fn silence_decays_towards_rest_and_not_to_zero() {
        let load = Load::new();
        attempt(&load, 5000, AttemptOutcome::Success, at(0));
        assert!(near(load.estimate(at(0), 0.02).unwrap(), 5.0));
        assert!(near(load.estimate(at(2_500), 0.02).unwrap(), 2.51));
        assert!(near(load.estimate(at(5_010), 0.02).unwrap(), 0.02));
        assert!(near(load.estimate(at(600_000), 9.0).unwrap(), 5.0));
    }

    #[test]
    fn silence_lasts_from_the_last_answer_on_while_somebody_waits() {
        let load = Load::new();
        assert_eq!(load.silence(at(5)), 0.0);
        load.begin(at(100));
        load.begin(at(150));
        assert!(near(load.silence(at(300)), 0.2), "since the first of them");
        load.heard(at(400));
        assert!(near(load.silence(at(600)), 0.2), "since the last answer");
        load.unheard();
        assert_eq!(load.silence(at(900)), 0.0, "nobody waits");
        load.begin(at(1000));
        assert_eq!(load.silence(at(1000)), 0.0);
        load.unheard();
    }

    #[test]
    fn an_upload_is_no_silence_of_the_endpoint() {
        let load = Load::new();
        load.begin(at(0));
        load.unheard();
        assert_eq!(load.silence(at(60_000)), 0.0, "the client is sending");
        load.wait(at(60_000));
        assert!(
            near(load.silence(at(60_500)), 0.5),
            "since the endpoint has all of it"
        );
        load.heard(at(60_600));
        load.end_ignored();
        assert_eq!((load.silence(at(90_000)), load.in_flight()), (0.0, 0));
    }

    #[test]
    fn an_endpoint_that_has_never_responded_looks_slow_after_two_abandoned_attempts() {
        let load = Load::new();
        for estimate in [None, Some(0.3)] {
            load.begin(at(1));
            load.unheard();
            load.end_at_least(Duration::from_millis(300), at(301));
            assert_eq!(load.last_estimate(), estimate);
        }
        assert_eq!(
            load.response_time(at(301)),
            None,
            "it sets no standard for a hang"
        );
        attempt(&load, 110, AttemptOutcome::Success, at(400));
        assert!(load.response_time(at(510)).is_some());
    }

    #[test]
    fn who_loses_against_a_copy_took_at_least_so_long() {
        let load = Load::new();
        attempt(&load, 110, AttemptOutcome::Success, at(0));
        load.begin(at(1));
        load.unheard();
        load.end_at_least(Duration::from_millis(300), at(301));
        assert!(near(load.last_estimate().unwrap(), 0.3));
        assert_eq!((load.in_flight(), load.success(at(0))), (0, 1.0));
        load.forget();
        assert_eq!(load.last_estimate(), None);
    }

    #[test]
    fn the_floor_holds() {
        let load = Load::new();
        load.begin(at(0));
        load.unheard();
        load.finish(Duration::from_micros(20), AttemptOutcome::Success, at(0));
        assert_eq!(load.estimate(at(0), 0.0), Some(FLOOR));
    }

    #[test]
    fn a_failure_raises_the_estimate_and_never_lowers_it() {
        let load = Load::new();
        attempt(&load, 1, FAILURE, at(0));
        assert_eq!(load.estimate(at(0), 0.0), None);
        attempt(&load, 10, AttemptOutcome::Success, at(0));
        attempt(&load, 1, FAILURE, at(60_000));
        assert!(near(load.last_estimate().unwrap(), 0.01));
        attempt(&load, 25, FAILURE, at(60_000));
        assert!(near(load.last_estimate().unwrap(), 0.025));
    }

    #[test]
    fn success_follows_about_fifty_attempts_and_recovers_fully() {
        let load = Load::new();
        for _ in 0..50 {
            attempt(&load, 1, FAILURE, at(0));
        }
        assert!(
            near(load.success(at(0)), 0.98f32.powi(50)),
            "{}",
            load.success(at(0))
        );
        for _ in 0..1000 {
            attempt(&load, 1, AttemptOutcome::Success, at(0));
        }
        assert_eq!(load.success(at(0)), 1.0);
    }

    #[test]
    fn failures_are_forgotten_without_traffic() {
        let load = Load::new();
        for _ in 0..500 {
            attempt(
                &load,
                1,
                AttemptOutcome::Pushback(Some(Duration::from_secs(60))),
                at(1000),
            );
        }
        assert!(load.success(at(1000)) < 0.01);
        assert_eq!(load.success(at(11_010)), 1.0);
    }

    #[test]
    fn what_was_learned_survives_the_process() {
        let old = Load::new();
        attempt(&old, 200, AttemptOutcome::Success, at(1000));
        attempt(&old, 1, FAILURE, at(1000));
        let hint = AttemptOutcome::Pushback(Some(Duration::from_secs(7)));
        attempt(&old, 1, hint, at(1000));
        // Five seconds later, and by another clock.
        let new = Load::restored(&old.save(at(6000)), at(900_000));
        for wait in [0, 3000, 30_000] {
            let (a, b) = (
                old.estimate(at(6000 + wait), 0.01),
                new.estimate(at(900_000 + wait), 0.01),
            );
            assert!((a.unwrap() - b.unwrap()).abs() < 1e-3, "{a:?} {b:?}");
        }
        assert_eq!(new.success(at(900_000)), old.success(at(6000)));
        assert_eq!((new.in_flight(), new.picks()), (0, 0));
        assert_eq!(
            Load::restored(&Load::new().save(at(1)), at(2)).estimate(at(2), 0.0),
            None
        );
    }

    proptest! {
        #[test]
        fn nonsense_is_not_restored(value: f32, age: u64, success: f32, avoid: u64, now: u64) {
            let saved = SavedLoad {
                estimate: Some((value, Duration::from_nanos(age))),
                success,
                avoid_for: Duration::from_nanos(avoid),
            };
            let now = Moment::from_nanos(now);
            let load = Load::restored(&saved, now);
            prop_assert!((0.0..=1.0).contains(&load.success(now)));
            prop_assert!(load.estimate(now, 1.0).is_none_or(|known| known.is_finite() && known > 0.0));
        }
    }

    #[test]
    fn ignored_attempts_leave_no_trace() {
        let load = Load::new();
        load.begin(at(0));
        assert_eq!(load.in_flight(), 1);
        load.unheard();
        load.finish(Duration::from_secs(9), AttemptOutcome::Ignored, at(0));
        load.begin(at(0));
        load.unheard();
        load.end_ignored();
        assert_eq!(
            (load.in_flight(), load.success(at(0)), load.last_estimate()),
            (0, 1.0, None)
        );
        assert_eq!(load.picks(), 2);
    }

    #[test]
    fn a_clock_read_earlier_and_published_later_does_no_harm() {
        let load = Load::new();
        attempt(&load, 100, AttemptOutcome::Success, at(5000));
        attempt(&load, 10, AttemptOutcome::Success, at(4000));
        assert!(near(load.last_estimate().unwrap(), 0.1));
        assert!(near(load.estimate(at(4000), 0.0).unwrap(), 0.1));
    }

    #[test]
    fn stamps_survive_the_wrap_of_their_ticks() {
        let load = Load::new();
        let before = Moment::from_nanos((u64::from(u32::MAX) - 10) << TICK_BITS);
        attempt(&load, 1000, AttemptOutcome::Success, before);
        let after = before.plus(MEMORY / 2);
        assert!(near(load.estimate(after, 0.0).unwrap(), 0.5));
    }

    #[test]
    fn workers_count_together() {
        let load = Load::new();
        std::thread::scope(|scope| {
            for worker in 0..4u64 {
                let load = &load;
                scope.spawn(move || {
                    for i in 0..10_000 {
                        attempt(load, 10 + worker, AttemptOutcome::Success, at(i));
                    }
                });
            }
        });
        assert_eq!((load.in_flight(), load.picks()), (0, 40_000));
        let estimate = load.last_estimate().unwrap();
        assert!((0.0099..0.0131).contains(&estimate), "{estimate}");
    }

    proptest! {
        #[test]
        fn the_estimate_lies_within_what_was_seen(samples in proptest::collection::vec((1u64..10_000, 0u64..5_000), 1..50)) {
            let load = Load::new();
            let mut now = 0;
            for &(rtt, gap) in &samples {
                now += gap;
                attempt(&load, rtt, AttemptOutcome::Success, at(now));
            }
            let fastest = samples.iter().map(|s| s.0).min().unwrap() as f32 / 1000.0;
            let slowest = samples.iter().map(|s| s.0).max().unwrap() as f32 / 1000.0;
            let estimate = load.last_estimate().unwrap();
            prop_assert!(fastest * 0.999 <= estimate && estimate <= slowest * 1.001);
        }
    }
}

#[cfg(all(test, loom))]
mod loom_tests {
    use super::*;
    use loom::{sync::Arc, thread};

    #[test]
    fn loom_what_began_ends_and_nobody_is_waited_for_any_more() {
        let mut model = loom::model::Builder::new();
        model.preemption_bound = Some(3);
        model.check(|| {
            let load = Arc::new(Load::new());
            let other = Arc::clone(&load);
            let at = |millis| Moment::ZERO.plus(Duration::from_millis(millis));
            let attempt = move |load: &Load| {
                load.begin(at(100));
                load.heard(at(110));
                load.finish(Duration::from_millis(10), AttemptOutcome::Success, at(110));
            };
            let thread = thread::spawn(move || attempt(&other));
            attempt(&load);
            thread.join().unwrap();
            assert_eq!((load.in_flight(), load.picks()), (0, 2));
            assert_eq!(load.silence(at(10_000)), 0.0);
            let estimate = load.estimate(at(110), f32::INFINITY).unwrap();
            assert!((0.0099..=0.0101).contains(&estimate), "{estimate}");
        });
    }
}
