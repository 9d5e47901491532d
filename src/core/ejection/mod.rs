//! Ejection: an endpoint is taken out of service for a while and returns by passing one request.
//!
//! A timer alone cannot tell whether an endpoint has recovered, so detectors that return by time put a failing endpoint
//! back every few seconds and pay with a burst of failures each time. Here the end of the time only makes a probe *due*:
//! one request at a time may pass. If it succeeds, the endpoint is back in service and begins its slow start.
//!
//! *The cause decides about the return* ([`EjectionCause`]). If an endpoint refused connections, the proxy itself tries to
//! connect to it once a second, and no request waits for that: [`Ejection::awaits_test_connect`] says whether such a try is
//! needed, and [`Ejection::test_connected`] makes the probe due. An endpoint that failed after the connection
//! is out for longer each time ([`EjectionSettings::delay`]), jittered so that many proxies do not probe together, and
//! time spent in service shortens the next ejection again.
//!
//! *Early probes.* A request that has no other endpoint left may go to an ejected one before its time
//! ([`Ejection::try_early`]). A success brings the endpoint back. A failure changes nothing, or the requests that need
//! the endpoint most would keep it out.
//!
//! An active check may take the probe instead of a request, and should where there is no traffic. It proves no more than
//! it tests: after failures of requests that a check does not see, a request is the better probe.
//!
//! *Trials.* A time out of service that doubles is right where every failed probe costs a client its request, and long for an
//! endpoint that has recovered. So a request that can be repeated elsewhere may test the endpoint long before its time
//! ([`Ejection::try_trial`]). [`EjectionSettings::trials`] successes in a row, or some seconds of nothing but successes, bring it
//! back: an endpoint that fails most requests seldom has so many. A failed one puts off the next trial, and the
//! probe too, because such an endpoint would pass some probes. This at most doubles the time out
//! of service.
//!
//! *Rehearsals* do the same with copies of requests, for which no client waits, where a user asks for that
//! ([`Ejection::shadow_probe`]). [`SHADOW_PROBES`] successes in a row bring the probe forward; they do not replace it.
//!
//! An endpoint whose probe is due must stay visible to the picker, and should be preferred once: nothing else brings it
//! back. [`Ejection::standing`] tells this with one load in the usual case.
//!
//! Invariants:
//! * a probe that is dropped frees its slot, and one that never ends holds it no longer than
//!   [`EjectionSettings::probe_timeout`];
//! * a late result of a probe counts only for the ejection that it belongs to, and only the first result counts;
//! * an endpoint ejected in [`Mode::Observe`] is in service for the picker at every moment.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use crate::backoff::exponential;
use crate::blame::{FIRST_LOOK, patience};
use crate::mode::Mode;
use crate::moment::Moment;
use crate::outcome::AttemptOutcome;
use crate::rng::Prng;
use crate::sync::{AtomicU32, AtomicU64, Mutex, MutexGuard, Ordering};

/// Duration of ejections.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct EjectionSettings {
    /// Duration of the first ejection.
    pub base: Duration,
    /// Longest duration.
    pub max: Duration,
    /// Largest random addition, as a share of the duration.
    pub jitter: f64,
    /// Time in service after which one earlier ejection no longer counts.
    pub forget_after: Duration,
    /// Longest time for which a running probe keeps other requests from probing.
    pub probe_timeout: Duration,
    /// Successful trials in a row that bring an endpoint back; 0 for no trials.
    pub trials: u32,
}

impl Default for EjectionSettings {
    fn default() -> Self {
        Self {
            base: Duration::from_secs(5),
            max: Duration::from_secs(300),
            jitter: 0.5,
            forget_after: Duration::from_secs(600),
            probe_timeout: Duration::from_secs(30),
            trials: SHADOW_PROBES,
        }
    }
}

impl EjectionSettings {
    /// Times as Envoy has them: `base` times the number of ejections in a row, whatever their cause. Each ten seconds in service
    /// take one off that number.
    #[must_use]
    pub fn exact(base: Duration, max: Duration) -> Self {
        Self {
            base,
            max,
            jitter: 0.0,
            forget_after: RELAPSE,
            trials: 0,
            ..Self::default()
        }
    }

    /// True if neither chance nor trials change the times, as with [`EjectionSettings::exact`].
    #[must_use]
    #[inline]
    pub fn is_exact(&self) -> bool {
        self.trials == 0 && self.jitter == 0.0
    }

    /// Duration of the `nth` ejection in a row: exact, or doubling and jittered; never above the maximum.
    ///
    /// Room for the jitter is left below the maximum, so endpoints that are out for the longest time are not probed in
    /// phase either.
    #[must_use]
    pub(crate) fn delay(&self, nth: u32, rng: &mut Prng) -> Duration {
        let jitter = self.jitter.clamp(0.0, 1.0);
        let max = self.max.max(self.base);
        if self.is_exact() {
            return self.base.saturating_mul(nth).min(max);
        }
        let longest = max.div_f64(1.0 + jitter);
        let grown = exponential(self.base, nth.saturating_sub(1), longest);
        grown.mul_f64(1.0 + jitter * rng.unit()).min(max)
    }
}

/// Cause of an ejection, which decides what brings the endpoint back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EjectionCause {
    /// Failed connections: the endpoint returns after a successful connection and then a successful request.
    Connections,
    /// Bad or missing responses: the endpoint returns after enough good trials, or after its time and a successful request.
    Answers,
    /// No response at all: the same, but one response is proof enough.
    Silence,
}

/// Ejection state of one endpoint, shared by all workers.
#[derive(Debug)]
pub struct Ejection {
    /// 0 in service, else the end of the ejection in nanoseconds with [`OUT`] and perhaps [`SHADOW`] or [`TEST_CONNECT`] in its
    /// low bits.
    word: AtomicU64,
    /// End of the running probe's right to its slot, in nanoseconds; 0 or past when the slot is free.
    probe: AtomicU64,
    /// Earliest start of the next rehearsal, in nanoseconds.
    rehearsal: AtomicU64,
    /// Successful rehearsals in a row.
    rehearsed: AtomicU32,
    /// Earliest start of the next trial, in nanoseconds.
    trial: AtomicU64,
    /// Evidence that the endpoint hangs: [`SILENT`] after an ejection for that, and one more for each overdue probe.
    silences: AtomicU32,
    /// Past ejections. The lock is held while `word` changes.
    history: Mutex<EjectionHistory>,
}

#[derive(Debug, Clone, Copy, Default)]
struct EjectionHistory {
    /// Ejections in a row that still count.
    nth: u32,
    ejected_at: Moment,
    /// Time at which the first probe was to be due.
    until: Moment,
    returned_at: Moment,
    /// Ejections in a row that came within [`RELAPSE`] of a return.
    relapses: u32,
    /// Successful test connections in a row, during this ejection.
    connections: u32,
    /// Successful trials in a row, and the time of the first of them.
    trials: (u32, Moment),
    /// True if the endpoint was ejected for [`EjectionCause::Silence`].
    is_for_silence: bool,
    /// True if it is out for [`EjectionCause::Connections`], and has failed in no other way since.
    is_for_connections: bool,
    /// Start of the first request that got no response before the last ejection for silence.
    silent_since: Moment,
    /// Time after which the client of a test has left, and when.
    lost_test: Option<(Duration, Moment)>,
}

/// Standing of an endpoint, for the picker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EjectionStatus {
    /// In service.
    In,
    /// Ejected, and no probe is due yet.
    Out,
    /// Ejected, and the next request may pass as a probe.
    Due,
    /// Ejected, and a probe is running.
    Probing,
}

/// Right to send one request to an ejected endpoint.
///
/// Ends with [`Probe::judge`]; dropping it frees the slot and says nothing about the endpoint.
#[derive(Debug)]
#[must_use = "a probe that is dropped gives its slot back"]
pub struct Probe {
    ejection: Arc<Ejection>,
    /// Value of `Ejection::word` at the start, which identifies the ejection that the probe belongs to.
    word: u64,
    /// Value that the probe put into `Ejection::probe`.
    deadline: u64,
    /// True for a probe that began before it was due.
    early: bool,
    /// True for a trial, which is early too.
    is_trial: bool,
}

/// A new ejection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ejected {
    /// Number of ejections in a row, with this one.
    pub nth: u32,
    /// Cause of the ejection.
    pub cause: EjectionCause,
    /// Planned time of the first probe; rehearsals and tries to connect can move it.
    pub until: Moment,
}

/// Effect of a probe's result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Conclusion {
    /// The endpoint is back in service; its slow start begins, and its statistics must be cleared.
    Returned,
    /// The endpoint is ejected again.
    Again(Ejected),
    /// The request said nothing about the endpoint; the slot is free.
    Released,
    /// The ejection that the probe belongs to has already ended, or its state has changed.
    Stale,
}

/// Ejection state of an endpoint, for the admin API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EjectionReport {
    /// Standing of the endpoint.
    pub standing: EjectionStatus,
    /// Ejections in a row; kept for a while after the return.
    pub nth: u32,
    /// Time at which the next probe is or was due; `None` in service.
    pub until: Option<Moment>,
}

/// Ejection state that is handed to the next process, with lengths of time instead of moments of this process's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SavedEjection {
    /// Ejections in a row.
    pub nth: u32,
    /// Remaining time until the next probe; `None` in service.
    pub left: Option<Duration>,
}

impl Ejection {
    /// An endpoint in service that was never ejected.
    #[must_use]
    pub(crate) fn new() -> Self {
        Self {
            word: AtomicU64::new(IN),
            probe: AtomicU64::new(0),
            rehearsal: AtomicU64::new(0),
            rehearsed: AtomicU32::new(0),
            trial: AtomicU64::new(0),
            silences: AtomicU32::new(0),
            history: Mutex::new(EjectionHistory::default()),
        }
    }

    /// Standing of the endpoint. One load while it is in service.
    #[must_use]
    pub fn standing(&self, now: Moment) -> EjectionStatus {
        // Ordering: Relaxed; a picker may act on a state that is a moment old.
        let word = self.word.load(Ordering::Relaxed);
        if word == IN || is_shadow(word) {
            EjectionStatus::In
        } else if now < end_of(word) {
            EjectionStatus::Out
        } else if now.as_nanos() < self.probe.load(Ordering::Relaxed) {
            EjectionStatus::Probing
        } else {
            EjectionStatus::Due
        }
    }

    /// True if the endpoint is ejected, in either mode.
    #[must_use]
    pub fn is_out(&self) -> bool {
        // Ordering: Relaxed, as in `standing`.
        self.word.load(Ordering::Relaxed) != IN
    }

    /// True if the endpoint is ejected in [`Mode::Observe`] only, and so still in service.
    #[must_use]
    pub fn is_shadow(&self) -> bool {
        // Ordering: Relaxed, as in `standing`.
        is_shadow(self.word.load(Ordering::Relaxed))
    }

    /// Ejects the endpoint. `None` if it is ejected already.
    pub fn eject(
        &self,
        settings: &EjectionSettings,
        cause: EjectionCause,
        mode: Mode,
        now: Moment,
        rng: &mut Prng,
    ) -> Option<Ejected> {
        let mut history = self.lock();
        if self.is_out() {
            return None;
        }
        let forgotten = now.since(history.returned_at).as_nanos() / settings.forget_after.as_nanos().max(1);
        let forgotten = u32::try_from(forgotten).unwrap_or(u32::MAX);
        history.nth = history.nth.saturating_sub(forgotten);
        let is_relapse = history.returned_at > Moment::ZERO && now.since(history.returned_at) < RELAPSE;
        history.relapses = if is_relapse {
            MAX_RELAPSES.min(history.relapses + 1)
        } else {
            0
        };
        history.is_for_silence = cause == EjectionCause::Silence;
        Some(self.put_out_for(cause, Duration::ZERO, settings, &mut history, mode, now, rng))
    }

    /// Right to probe the endpoint, if a probe is due and none is running.
    pub fn try_probe(self: &Arc<Self>, settings: &EjectionSettings, now: Moment) -> Option<Probe> {
        let is_due = matches!(self.standing(now), EjectionStatus::Due);
        is_due.then(|| self.take_probe(settings, now)).flatten()
    }

    /// Right to probe the endpoint before a probe is due, for a request without another endpoint. `None` if a probe is
    /// running.
    pub fn try_early(self: &Arc<Self>, settings: &EjectionSettings, now: Moment) -> Option<Probe> {
        (!settings.is_exact()).then(|| self.take_probe(settings, now))?
    }

    /// Right to test the endpoint before a probe is due, for a request that can be repeated elsewhere. `None` if a probe is
    /// running, or the last trial was too recent.
    pub fn try_trial(self: &Arc<Self>, settings: &EjectionSettings, now: Moment) -> Option<Probe> {
        // Ordering: Relaxed; the slot of the probe decides between workers.
        if settings.trials == 0
            || now.as_nanos() < self.trial.load(Ordering::Relaxed)
            || self.awaits_test_connect(now)
        {
            return None;
        }
        let mut probe = self.take_probe(settings, now)?;
        probe.is_trial = probe.early;
        Some(probe)
    }

    /// Ends the trials until the next probe, because one of them has failed too late for another endpoint to make up for it.
    pub fn end_trials(&self) {
        // Ordering: Relaxed; a lone value.
        self.trial.store(u64::MAX, Ordering::Relaxed);
    }

    /// Records that the endpoint was ejected because requests wait there in vain, the first of which began at `since`.
    pub(crate) fn fell_silent(&self, since: Moment) {
        self.lock().silent_since = since;
        // Ordering: Relaxed; a lone value.
        self.silences.store(SILENT, Ordering::Relaxed);
    }

    /// True if an overdue request that `began` then should go to another endpoint, because this one hangs. A request from
    /// before the silence may be its cause, or a long poll, and would do the same elsewhere: it stays, unless the same
    /// request `is_quick` otherwise.
    #[must_use]
    pub(crate) fn lets_go(&self, began: Moment, is_quick: bool, now: Moment) -> bool {
        self.is_silent(now) && (is_quick || began > self.lock().silent_since)
    }

    /// Time for which a read that tests the endpoint waits, where the responses of others take `usual`.
    ///
    /// The endpoint may always have been slower than the others, as its `last_good` response shows, or be so after a restart:
    /// the time grows with failed tests. But the test is this proxy's idea, so it ends in time for a retry: within half of
    /// the request's `limit`, and well before the client of an earlier test left. So that a slow endpoint can pass, every
    /// fourth test leaves the retry only the time that it needs, and none ends before a usual response would have come.
    #[must_use]
    pub(crate) fn patience_of_test(
        &self,
        usual: Option<Duration>,
        last_good: Duration,
        limit: Option<Duration>,
        now: Moment,
    ) -> Duration {
        let failed = self.silences.load(Ordering::Relaxed).saturating_sub(SILENT);
        let patient = patience(usual)
            .max(last_good.saturating_mul(3))
            .saturating_mul(1 + (failed / 3).min(3));
        let lost = self
            .lock()
            .lost_test
            .filter(|(_, at)| now.since(*at) < HURRIED_FOR);
        let for_retry = |limit: Duration| match usual {
            Some(usual) if failed % 4 == 3 => (limit / 2).min(usual.saturating_mul(2) + limit / 10),
            _ => limit / 2,
        };
        let bounds = limit
            .map(|limit| limit.saturating_sub(for_retry(limit)))
            .into_iter()
            .chain(lost.map(|(waited, _)| waited / 3));
        let least = usual.unwrap_or_default().mul_f32(1.5);
        bounds.fold(patient, Duration::min).max(least)
    }

    /// Records that the client of a test has left after `waited`. True if the endpoint, where others take `usual`, has failed it.
    pub(crate) fn lost_test(&self, waited: Duration, usual: Option<Duration>, now: Moment) -> bool {
        let has_failed = waited >= usual.unwrap_or_default().saturating_mul(2).max(FIRST_LOOK / 2);
        if has_failed {
            self.lock().lost_test = Some((waited, now));
        }
        has_failed
    }

    /// True if the last ejection was for silence. Such an endpoint was frozen or busy, and is as warm as before.
    #[must_use]
    pub fn was_for_silence(&self) -> bool {
        self.lock().is_for_silence
    }

    /// True if the head of a response shows that the endpoint has recovered, because it has only refused connections. Waiting
    /// for the end of a stream would keep a restarted server out for seconds.
    #[must_use]
    pub fn is_ended_by_head(&self) -> bool {
        self.lock().is_for_connections
    }

    /// True if the endpoint is out and known to hang.
    #[must_use]
    pub(crate) fn is_silent(&self, now: Moment) -> bool {
        self.silences.load(Ordering::Relaxed) >= SILENT && self.standing(now) != EjectionStatus::In
    }

    /// Records a good response to a request from before the ejection. True if that makes the probe due: the silence for
    /// which the endpoint is out has ended.
    pub fn responded_late(&self, now: Moment) -> bool {
        let has_woken = self.lock().is_for_silence;
        has_woken && self.invite(now)
    }

    /// Takes the result of a trial: `None` for a success, else the wait that the endpoint asked for.
    fn tried(
        &self,
        settings: &EjectionSettings,
        history: &mut EjectionHistory,
        failure: Option<Duration>,
        now: Moment,
    ) -> Conclusion {
        if let Some(hint) = failure {
            // A trial at a silent endpoint keeps its client waiting, so there are fewer of them.
            let least = if self.is_silent(now) {
                LONGEST_TRIAL_PAUSE
            } else {
                PUT_OFF
            };
            let next = now.plus(hint.clamp(least, LONGEST_TRIAL_PAUSE));
            history.trials.0 = 0;
            // Ordering: Relaxed, as in `put_out`.
            self.trial.store(next.as_nanos(), Ordering::Relaxed);
            self.put_off(history, next.plus(PUT_OFF), now);
            return Conclusion::Released;
        }
        history.trials = match history.trials {
            (0, _) => (1, now),
            (count, first) => (count + 1, first),
        };
        let (count, first) = history.trials;
        if count >= settings.trials
            || now.since(first) >= TRIALS_FOR
            || (history.is_for_silence && history.relapses == 0)
        {
            self.put_in(history, now);
            return Conclusion::Returned;
        }
        self.trial
            .store(now.plus(SHADOW_PROBE_AFTER).as_nanos(), Ordering::Relaxed);
        Conclusion::Released
    }

    /// Time for which a running probe keeps others away. A restarted endpoint must not stay out for as long as its first request
    /// takes, which may be a report or a long poll.
    #[must_use]
    pub fn probe_timeout(&self, settings: &EjectionSettings) -> Duration {
        match self.is_ended_by_head() {
            true => settings.probe_timeout.min(PUT_OFF),
            false => settings.probe_timeout,
        }
    }

    fn take_probe(self: &Arc<Self>, settings: &EjectionSettings, now: Moment) -> Option<Probe> {
        // Ordering: Relaxed throughout; `judge` finds outdated words under the lock.
        let word = self.word.load(Ordering::Relaxed);
        if word == IN || is_shadow(word) {
            return None;
        }
        let held = self.probe.load(Ordering::Relaxed);
        if now.as_nanos() < held {
            return None;
        }
        let timeout = self.probe_timeout(settings).max(Duration::from_nanos(1));
        let deadline = now.plus(timeout).as_nanos();
        self.probe
            .compare_exchange(held, deadline, Ordering::Relaxed, Ordering::Relaxed)
            .ok()?;
        Some(Probe {
            ejection: Arc::clone(self),
            word,
            deadline,
            early: now < end_of(word),
            is_trial: false,
        })
    }

    /// True if the endpoint is out until it accepts a connection, which the proxy has to try itself.
    #[must_use]
    pub fn awaits_test_connect(&self, now: Moment) -> bool {
        // Ordering: Relaxed, as in `standing`.
        let word = self.word.load(Ordering::Relaxed);
        word & TEST_CONNECT != 0 && now < end_of(word)
    }

    /// Takes the result of a test connection. True if it makes the probe due.
    ///
    /// An endpoint that goes up and down breaks the requests in flight each time. So each relapse requires one more success in
    /// a row, unless the endpoint `is_needed` because no other is in service.
    pub fn test_connected(&self, has_succeeded: bool, is_needed: bool, now: Moment) -> bool {
        let mut history = self.lock();
        history.connections = if has_succeeded {
            history.connections.saturating_add(1)
        } else {
            0
        };
        let is_stable = history.connections > history.relapses;
        drop(history);
        has_succeeded && (is_stable || is_needed) && self.invite(now)
    }

    /// True, for exactly one caller at a time, if a copy of a request may be sent to the endpoint now: it is out for its
    /// responses, no probe is due yet, and the last rehearsal began at least [`SHADOW_PROBE_AFTER`] ago.
    #[must_use]
    pub fn shadow_probe(&self, now: Moment) -> bool {
        self.standing(now) == EjectionStatus::Out && !self.awaits_test_connect(now) && self.turn(now)
    }

    /// True, for exactly one caller at a time, if the next rehearsal may begin. Also used for endpoints in service that
    /// are only suspected.
    #[must_use]
    pub fn turn(&self, now: Moment) -> bool {
        // Ordering: Relaxed; the exchange only decides which caller may send one.
        let due = self.rehearsal.load(Ordering::Relaxed);
        now.as_nanos() >= due
            && self
                .rehearsal
                .compare_exchange(
                    due,
                    now.plus(SHADOW_PROBE_AFTER).as_nanos(),
                    Ordering::Relaxed,
                    Ordering::Relaxed,
                )
                .is_ok()
    }

    /// Records the result of a rehearsal. True if it was the last success needed: the probe of an ejected endpoint is now
    /// due.
    pub fn rehearsed(&self, well: bool, now: Moment) -> bool {
        // Ordering: Relaxed; a lone count. A rehearsal that belongs to an earlier ejection counts for this one: it began
        // less than a request ago.
        if !well {
            self.rehearsed.store(0, Ordering::Relaxed);
            self.put_off(&self.lock(), now.plus(PUT_OFF), now);
            return false;
        }
        let before = self.rehearsed.fetch_add(1, Ordering::Relaxed);
        if before + 1 < SHADOW_PROBES {
            return false;
        }
        self.rehearsed.store(0, Ordering::Relaxed);
        !self.is_out() || self.invite(now)
    }

    fn put_off(&self, history: &EjectionHistory, until: Moment, now: Moment) {
        // Ordering: Relaxed, as in `put_out`.
        let word = self.word.load(Ordering::Relaxed);
        if word == IN || word & (SHADOW | TEST_CONNECT) != 0 || end_of(word) <= now {
            return;
        }
        let last = history.until.plus(history.until.since(history.ejected_at));
        let end = until.min(last);
        if end > end_of(word) {
            self.word.store(pack(end, OUT), Ordering::Relaxed);
        }
    }

    /// Makes the probe due at once, because there are signs that the endpoint works again. True if it was not due yet.
    pub fn invite(&self, now: Moment) -> bool {
        let _history = self.lock();
        // Ordering: Relaxed, as in `put_out`.
        let word = self.word.load(Ordering::Relaxed);
        let invites = word != IN && !is_shadow(word) && end_of(word) > now;
        if invites {
            self.word.store(pack(now, OUT), Ordering::Relaxed);
            self.rehearsed.store(0, Ordering::Relaxed);
        }
        invites
    }

    /// Ends the ejection whatever its state, and forgets the earlier ones: at the request of an operator, or because the
    /// policy was switched off. False if the endpoint was in service.
    pub fn pardon(&self, now: Moment) -> bool {
        let mut history = self.lock();
        let was_out = self.is_out();
        if was_out {
            self.put_in(&mut history, now);
        }
        history.nth = 0;
        was_out
    }

    /// Ends an ejection in [`Mode::Observe`] after its time, because no request is a probe there. True if it ended one.
    pub(crate) fn expire(&self, now: Moment) -> bool {
        let mut history = self.lock();
        let word = self.word.load(Ordering::Relaxed);
        let over = is_shadow(word) && end_of(word) <= now;
        if over {
            self.put_in(&mut history, now);
        }
        over
    }

    /// Ends an ejection whose probe has been due for seconds without a request for it. True if it ended one.
    pub(crate) fn expire_unasked(&self, now: Moment) -> bool {
        self.expire_after(LONGEST_TRIAL_PAUSE, now).is_some()
    }

    /// Ends an ejection whose probe has been due for `wait`, and returns since when.
    pub(crate) fn expire_after(&self, wait: Duration, now: Moment) -> Option<Moment> {
        let mut history = self.lock();
        let word = self.word.load(Ordering::Relaxed);
        let over = self.standing(now) == EjectionStatus::Due && now.since(end_of(word)) >= wait;
        if over {
            self.put_in(&mut history, now);
        }
        over.then(|| end_of(word))
    }

    /// Complete state, for the admin API.
    #[must_use]
    pub fn view(&self, now: Moment) -> EjectionReport {
        let history = self.lock();
        let word = self.word.load(Ordering::Relaxed);
        EjectionReport {
            standing: self.standing(now),
            nth: history.nth,
            until: (word != IN).then(|| next_probe(word, now)),
        }
    }

    /// State to hand to the next process, without ejections in [`Mode::Observe`].
    #[must_use]
    pub fn save(&self, now: Moment) -> SavedEjection {
        let history = self.lock();
        let word = self.word.load(Ordering::Relaxed);
        SavedEjection {
            nth: history.nth,
            // The next process may test by a request what this one tests by connecting.
            left: (word != IN && !is_shadow(word)).then(|| next_probe(word, now).since(now)),
        }
    }

    /// Takes over the state from another process. Limits the rest of the ejection to one day, whatever that state says.
    pub fn restore(&self, saved: SavedEjection, now: Moment) {
        let mut history = self.lock();
        match saved.left {
            Some(left) => {
                history.nth = saved.nth.max(1);
                self.put_out(&mut history, now.plus(left.min(LONGEST_RESTORED)), OUT, now);
            }
            None => {
                history.nth = saved.nth;
                history.returned_at = now;
            }
        }
    }

    /// Ejects the endpoint for at least `least`, as the cause requires. Failed connections do not prolong the next
    /// ejection: no request waits while the proxy tries to connect.
    #[expect(
        clippy::too_many_arguments,
        reason = "one decision, all of whose grounds are values"
    )]
    fn put_out_for(
        &self,
        cause: EjectionCause,
        least: Duration,
        settings: &EjectionSettings,
        history: &mut EjectionHistory,
        mode: Mode,
        now: Moment,
        rng: &mut Prng,
    ) -> Ejected {
        let cause = match cause {
            EjectionCause::Connections if settings.is_exact() => EjectionCause::Answers,
            cause => cause,
        };
        history.is_for_connections = cause == EjectionCause::Connections;
        let (delay, flags) = match (cause, mode) {
            (EjectionCause::Connections, Mode::Enforce) => {
                (settings.max.max(settings.base), OUT | TEST_CONNECT)
            }
            // The proxy does not try to connect to an endpoint that is ejected in `Mode::Observe`.
            (EjectionCause::Connections, Mode::Observe) => (settings.delay(1, rng), OUT | SHADOW),
            (EjectionCause::Answers | EjectionCause::Silence, mode) => {
                history.nth = history.nth.saturating_add(1);
                let shadow = if mode.enforces() { 0 } else { SHADOW };
                (settings.delay(history.nth, rng).max(least), OUT | shadow)
            }
        };
        let until = self.put_out(history, now.plus(delay), flags, now);
        Ejected {
            nth: history.nth.max(1),
            cause,
            until,
        }
    }

    fn put_out(&self, history: &mut EjectionHistory, until: Moment, flags: u64, now: Moment) -> Moment {
        history.ejected_at = now;
        history.until = until;
        history.connections = 0;
        history.trials.0 = 0;
        let word = pack(until, flags);
        // Ordering: Relaxed; writers are ordered by the lock, readers may be late.
        self.probe.store(0, Ordering::Relaxed);
        self.rehearsed.store(0, Ordering::Relaxed);
        self.trial.store(now.plus(PUT_OFF).as_nanos(), Ordering::Relaxed);
        self.word.store(word, Ordering::Relaxed);
        end_of(word)
    }

    fn put_in(&self, history: &mut EjectionHistory, now: Moment) {
        history.returned_at = now;
        history.lost_test = None;
        // Ordering: Relaxed, as in `put_out`.
        self.word.store(IN, Ordering::Relaxed);
        self.silences.store(0, Ordering::Relaxed);
        self.probe.store(0, Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, EjectionHistory> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Successful rehearsals in a row that bring the probe forward: an endpoint that fails seven requests of ten has one such
/// row in four hundred tries.
pub const SHADOW_PROBES: u32 = 5;

/// Least time between the starts of two rehearsals.
pub(crate) const SHADOW_PROBE_AFTER: Duration = Duration::from_millis(100);

/// Time between two tries to connect to an endpoint that refused connections.
pub(crate) const TEST_CONNECT_INTERVAL: Duration = Duration::from_secs(1);

/// Time after a return in which another ejection is a relapse.
const RELAPSE: Duration = Duration::from_secs(10);
/// Bound of the count of relapses: an endpoint that stays up is back within ten seconds.
const MAX_RELAPSES: u32 = 7;

/// Time by which a failed trial or rehearsal puts off the next test.
const PUT_OFF: Duration = Duration::from_secs(1);
/// Longest time between two trials, whatever the endpoint asks for.
const LONGEST_TRIAL_PAUSE: Duration = Duration::from_secs(4);
/// Time of nothing but successful trials that is enough where requests are rare.
const TRIALS_FOR: Duration = Duration::from_secs(2);
/// Time for which tests are short after one has lost its client. Short tests cannot show that a slow endpoint works.
const HURRIED_FOR: Duration = Duration::from_secs(30);
/// Number of overdue probes that show that an endpoint hangs; one alone may have been a slow page.
const SILENT: u32 = 2;

impl Probe {
    /// Applies the result of the request; `cause` is the cause of the next ejection if the endpoint failed. Pushback
    /// keeps the endpoint out, at least for the time that it asked for.
    pub fn judge(
        self,
        settings: &EjectionSettings,
        outcome: AttemptOutcome,
        cause: EjectionCause,
        now: Moment,
        rng: &mut Prng,
    ) -> Conclusion {
        let hint = match outcome {
            AttemptOutcome::Success | AttemptOutcome::Slow => None,
            AttemptOutcome::Ignored => return Conclusion::Released,
            AttemptOutcome::Failure(_) | AttemptOutcome::Pushback(None) => Some(Duration::ZERO),
            AttemptOutcome::Pushback(Some(hint)) => Some(hint.min(settings.max)),
        };
        let ejection = &self.ejection;
        let mut history = ejection.lock();
        if ejection.word.load(Ordering::Relaxed) != self.word {
            return Conclusion::Stale;
        }
        match (hint, cause) {
            (Some(_), EjectionCause::Silence) => {
                ejection.silences.fetch_add(1, Ordering::Relaxed);
            }
            _ => ejection.silences.store(0, Ordering::Relaxed),
        }
        match hint {
            // A stream that has lasted until a probe is due has passed that too.
            _ if self.is_trial && (hint.is_some() || now < end_of(self.word)) => {
                ejection.tried(settings, &mut history, hint, now)
            }
            Some(_) if self.early => Conclusion::Released,
            None => {
                ejection.put_in(&mut history, now);
                Conclusion::Returned
            }
            Some(hint) => {
                let mode = Mode::Enforce;
                Conclusion::Again(ejection.put_out_for(cause, hint, settings, &mut history, mode, now, rng))
            }
        }
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        // Ordering: Relaxed; only the slot's own value matters. A slot that a later probe took over, or that a result has
        // emptied, stays as it is.
        let _held =
            self.ejection
                .probe
                .compare_exchange(self.deadline, 0, Ordering::Relaxed, Ordering::Relaxed);
    }
}

impl Default for Ejection {
    fn default() -> Self {
        Self::new()
    }
}

impl EjectionStatus {
    /// Name in explanations.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::In => "in",
            Self::Out => "out",
            Self::Due => "probe_due",
            Self::Probing => "probing",
        }
    }
}

const LONGEST_RESTORED: Duration = Duration::from_secs(86_400);

const IN: u64 = 0;
const OUT: u64 = 0b01;
const SHADOW: u64 = 0b10;
/// Set while the proxy tries to connect to the endpoint.
const TEST_CONNECT: u64 = 0b100;
const FLAGS: u64 = 0b111;

const fn pack(until: Moment, flags: u64) -> u64 {
    (until.as_nanos() & !FLAGS) | flags
}

/// Earliest time at which a probe may be due: each try to connect may succeed.
fn next_probe(word: u64, now: Moment) -> Moment {
    match word & TEST_CONNECT {
        0 => end_of(word),
        _ => end_of(word).min(now.plus(TEST_CONNECT_INTERVAL)),
    }
}

const fn is_shadow(word: u64) -> bool {
    word & SHADOW != 0
}

const fn end_of(word: u64) -> Moment {
    Moment::from_nanos(word & !FLAGS)
}

#[cfg(all(test, not(loom)))]
mod tests;

#[cfg(loom)]
mod loom_tests {
    use super::*;

    #[test]
    fn loom_two_workers_share_one_probe() {
        loom::model(|| {
            let settings = EjectionSettings::default();
            let ejection = Arc::new(Ejection::new());
            let now = Moment::from_nanos(1 << 40);
            let ejected = ejection.eject(
                &settings,
                EjectionCause::Answers,
                Mode::Enforce,
                now,
                &mut Prng::new(1),
            );
            let due = ejected.expect("in service").until;
            let other = Arc::clone(&ejection);
            let thread = loom::thread::spawn(move || other.try_probe(&settings, due));
            let mine = ejection.try_probe(&settings, due);
            let theirs = thread.join().expect("no panic");
            assert!(mine.is_some() != theirs.is_some());
        });
    }
}
