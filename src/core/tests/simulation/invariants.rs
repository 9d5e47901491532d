//! Invariants that hold at every step, kept apart from the code under test.
//!
//! The records here are plain lists and counts of requests and responses. They are compared with what the policies report
//! and with the true state of the world. Each assertion begins with the name of its invariant; `cargo test` prints it with
//! the seed.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::breaker::{
    Breaker, BreakerCause, BreakerReport, BreakerSettings, BreakerState, CHANGES, Force, Permit, Traits,
    Transition,
};
use bellwether_core::ejection::{Conclusion, Ejected};
use bellwether_core::{AttemptOutcome, Moment, Prng, budget};

use crate::trace::{Note, Trace};

/// Interval of everything that is driven by time.
pub const TICK: Duration = Duration::from_secs(1);
/// Longest time that core keeps a breaker half open.
const HALF_OPEN_TIMEOUT: Duration = Duration::from_secs(60);

/// A breaker with the state that it should have.
#[derive(Debug)]
pub struct Watched {
    /// Those of the last result, so that no call is a stranger.
    pub traits: Traits,
    pub breaker: Arc<Breaker>,
    pub settings: BreakerSettings,
    /// Endpoint of the breaker; none for that of the route.
    of: Option<usize>,
    state: BreakerState,
    since: Moment,
    until: Moment,
    /// Changes of state so far: a permit of an earlier one decides nothing.
    epoch: u64,
    /// The probes under way, and when they will have been silent for too long.
    under_way: Vec<(u64, Moment)>,
    judged: u32,
    tickets: u64,
    /// False where probes cannot be followed from outside: those of an observing breaker look like other calls, and any good
    /// response counts like one where only outages open the breaker.
    counts_probes: bool,
    /// Number of openings.
    pub openings: u64,
}

/// A permit, and when it was given.
#[derive(Debug)]
pub struct Held {
    permit: Permit,
    epoch: u64,
    ticket: Option<u64>,
}

impl Held {
    pub fn is_likely_to_fail(&self) -> bool {
        self.permit.is_likely_to_fail()
    }

    pub fn is_probe(&self) -> bool {
        self.ticket.is_some()
    }
}

impl Watched {
    pub fn new(settings: BreakerSettings, of: Option<usize>) -> Self {
        Self {
            breaker: Arc::new(Breaker::new(settings.window)),
            counts_probes: settings.mode.enforces() && !settings.is_for_outages(),
            settings,
            of,
            state: BreakerState::Closed,
            since: Moment::ZERO,
            until: Moment::FAR_FUTURE,
            epoch: 0,
            under_way: Vec::new(),
            judged: 0,
            tickets: 0,
            traits: Traits::default(),
            openings: 0,
        }
    }

    pub fn state(&self) -> BreakerState {
        self.state
    }

    /// True if the breaker refuses requests.
    pub fn refuses(&self) -> bool {
        let acts = self.settings.mode.enforces() || self.state == BreakerState::ForcedOpen;
        acts && matches!(
            self.state,
            BreakerState::Open | BreakerState::HalfOpen | BreakerState::ForcedOpen
        )
    }

    pub fn admit(&mut self, now: Moment, rng: &mut Prng, trace: &mut Trace) -> Result<Held, Duration> {
        let admission = self.breaker.admit(&self.settings, &|| self.traits, now, rng);
        self.changed(admission.change, now, trace);
        let is_probe = admission.verdict.as_ref().is_ok_and(Permit::is_probe);
        self.judged += self.forget_lasting(usize::from(is_probe), now);
        let permit = match admission.verdict {
            Ok(permit) => permit,
            Err(refused) => {
                let may = self.settings.mode.enforces() || self.state == BreakerState::ForcedOpen;
                assert!(may, "observing refuses nothing: {:?}", self.state);
                let open = !matches!(self.state, BreakerState::Closed | BreakerState::ForcedClosed);
                assert!(open, "only who is not closed refuses: {:?}", self.state);
                self.check(now);
                return Err(refused.retry_after);
            }
        };
        let ticket = permit.is_probe().then(|| {
            self.tickets += 1;
            let silent = now.plus(self.settings.probe_timeout);
            self.under_way.push((self.tickets, silent));
            self.tickets
        });
        if permit.is_probe() && self.counts_probes {
            let most = self.settings.max_in_flight.max(1) as usize;
            let taken = self.heard_of(now);
            assert!(
                taken <= most,
                "half-open admits no more than it may: {taken} of {most} at a time"
            );
            let sum = taken as u32 + self.judged;
            let most = self.settings.probes.max(1);
            assert!(
                sum <= most,
                "half-open admits no more than it may: {sum} of {most} in all"
            );
        }
        self.check(now);
        Ok(Held {
            permit,
            epoch: self.epoch,
            ticket,
        })
    }

    /// Forgets the probes that the breaker no longer waits for, and returns their number. `new` ones are not recorded here yet.
    fn forget_lasting(&mut self, new: usize, now: Moment) -> u32 {
        let gone = self
            .under_way
            .len()
            .saturating_sub(self.report(now).probes.saturating_sub(new));
        for (_, silent) in self.under_way.drain(..gone).filter(|_| self.counts_probes) {
            let lasted = now.plus(self.settings.probe_timeout).since(silent);
            let least = TICK.min(self.settings.probe_timeout);
            assert!(lasted >= least, "only a slow probe ceases to count: {lasted:?}");
        }
        gone as u32
    }

    /// True if a request must be admitted as a probe now.
    pub fn is_due(&self, now: Moment) -> bool {
        let taken = self.heard_of(now);
        let free = taken < self.settings.max_in_flight.max(1) as usize
            && taken as u32 + self.judged < self.settings.probes.max(1);
        match self.state {
            BreakerState::Open => now >= self.until,
            // Asking lets time pass, which may end this period.
            BreakerState::HalfOpen => free && now < self.until,
            _ => false,
        }
    }

    /// Probes under way that have not been silent for too long.
    fn heard_of(&self, now: Moment) -> usize {
        let in_time = |(_, silent): &&(u64, Moment)| now < *silent;
        self.under_way.iter().filter(in_time).count()
    }

    /// Reports a result.
    pub fn record(&mut self, held: Held, outcome: AttemptOutcome, now: Moment, trace: &mut Trace) {
        let has_ceased = |ticket| self.under_way.iter().all(|(known, _)| *known != ticket);
        let late = held.epoch != self.epoch || held.ticket.is_some_and(has_ceased);
        let before = self.report(now);
        let change = self
            .breaker
            .record(&self.settings, held.permit, outcome, &|| self.traits, now);
        if late && self.counts_probes {
            assert!(change.is_none(), "a late result decides nothing: {change:?}");
            let after = self.report(now);
            assert_eq!(before, after, "a late result decides nothing");
        } else if let Some(ticket) = held.ticket {
            self.under_way.retain(|(known, _)| *known != ticket);
            self.judged += u32::from(outcome != AttemptOutcome::Ignored);
        }
        self.changed(change, now, trace);
        self.forget_lasting(0, now);
        self.check(now);
    }

    /// Returns a permit without a result.
    pub fn drop(&mut self, held: Held, now: Moment) {
        let Held {
            permit,
            epoch,
            ticket,
        } = held;
        drop(permit);
        if epoch == self.epoch
            && let Some(ticket) = ticket
        {
            self.under_way.retain(|(known, _)| *known != ticket);
        }
        self.check(now);
    }

    pub fn tick(&mut self, now: Moment, trace: &mut Trace) {
        let change = self.breaker.tick(&self.settings, now);
        self.changed(change, now, trace);
        self.judged += self.forget_lasting(0, now);
        self.check(now);
        if self.state == BreakerState::HalfOpen {
            let longest = HALF_OPEN_TIMEOUT + TICK;
            let spent = now.since(self.since);
            assert!(spent <= longest, "half-open ends in time: it lasts for {spent:?}");
        }
        if self.state == BreakerState::Open {
            let spent = now.since(self.since);
            let longest = self.settings.max_open + TICK;
            assert!(
                spent <= longest,
                "no opening is longer than the longest: {spent:?}"
            );
        }
    }

    pub fn force(&mut self, force: Force, until: Moment, now: Moment, trace: &mut Trace) {
        let change = self.breaker.force(force, until, now);
        self.changed(change, now, trace);
        self.check(now);
    }

    pub fn sign_of_life(&mut self, now: Moment, trace: &mut Trace) {
        for (_, silent) in &mut self.under_way {
            // Nobody waits for them any more.
            *silent = now.min(*silent);
        }
        let change = self.breaker.sign_of_life(now);
        self.changed(change, now, trace);
        self.check(now);
    }

    /// Brings the next probe forward after an endpoint has shown a sign of life.
    pub fn heed(&mut self, sign_of_life: Moment, now: Moment, trace: &mut Trace) {
        if self.state == BreakerState::Closed || !self.settings.is_for_outages() {
            return;
        }
        let change = self.breaker.heed(sign_of_life, now);
        self.changed(change, now, trace);
    }

    /// Asserts that no permit is held.
    pub fn is_quiet(&self, now: Moment) {
        assert_eq!(self.report(now).probes, 0, "no probe leaks from a breaker");
    }

    fn report(&self, now: Moment) -> BreakerReport {
        self.breaker.report(&self.settings, now)
    }

    fn changed(&mut self, change: Option<Transition>, now: Moment, trace: &mut Trace) {
        let Some(change) = change else { return };
        let Transition { from, to, cause, .. } = change;
        let of = self.of;
        trace.note(now, Note::Breaker { of, from, to, cause });
        assert_eq!(from, self.state, "every change of a breaker is told: {change:?}");
        assert!(
            CHANGES.contains(&(to, cause)),
            "a breaker changes as it should: {change:?}"
        );
        if to == BreakerState::Open {
            self.openings += 1;
            let length = change.until.since(now);
            let most = self.settings.max_open;
            assert!(
                length <= most,
                "no opening is longer than the longest: {length:?}"
            );
        }
        if cause == BreakerCause::RampDone {
            let ramp = self.settings.ramp.unwrap_or_default();
            assert!(now.since(self.since) >= ramp, "a ramp takes its time");
        }
        self.state = to;
        self.since = now;
        self.until = change.until;
        self.epoch += 1;
        self.under_way.clear();
        self.judged = 0;
    }

    fn check(&self, now: Moment) {
        assert_eq!(
            self.breaker.state(),
            self.state,
            "every change of a breaker is told"
        );
        if self.state == BreakerState::HalfOpen && self.counts_probes {
            let (known, said) = (self.under_way.len(), self.report(now).probes);
            assert_eq!(known, said, "no probe leaks from a breaker");
        }
    }
}

/// Record of an endpoint's ejections.
#[derive(Debug, Default)]
pub struct Exile {
    /// End of the ejection, if it is enforced.
    pub until: Option<Moment>,
    /// Times out and returns so far: a probe of an earlier one decides nothing.
    pub epoch: u64,
    /// The last return; results of attempts that began before say nothing about the time after.
    pub returned: Moment,
    /// The probe under way, and when it began.
    pub probing: Option<(u64, Moment)>,
    tickets: u64,
    /// The last probe that came before its time.
    early: Option<u64>,
    /// Picks that could have probed and did not, in a row.
    pub passed_over: u32,
}

impl Exile {
    pub fn ejected(&mut self, ejected: &Ejected) {
        assert!(self.until.is_none(), "who is out is not ejected");
        self.until = Some(ejected.until);
        self.epoch += 1;
        self.probing = None;
        self.passed_over = 0;
    }

    pub fn came_back(&mut self, now: Moment) {
        self.until = None;
        self.epoch += 1;
        self.returned = now;
        self.probing = None;
        self.passed_over = 0;
    }

    /// True if a probe must be possible.
    pub fn is_due(&self, probe_timeout: Duration, now: Moment) -> bool {
        let free = self
            .probing
            .is_none_or(|(_, began)| now.since(began) >= probe_timeout);
        free && self.until.is_some_and(|until| now >= until)
    }

    /// Records that a failed trial has moved the next probe.
    pub fn put_off(&mut self, until: Option<Moment>) {
        if self.until.is_some() && until > self.until {
            self.until = until;
            self.epoch += 1;
        }
    }

    /// Records that the endpoint seems to work again.
    pub fn invited(&mut self, now: Moment) {
        assert!(
            self.until.is_some_and(|until| until > now),
            "who is due needs no knock"
        );
        self.until = Some(now);
        // An early probe keeps its place and decides nothing any more.
        self.epoch += 1;
    }

    /// A probe begins that is due or not, because there is nobody else to ask.
    pub fn probes_early(&mut self, probe_timeout: Duration, now: Moment) -> u64 {
        let until = self.until.expect("who is probed is out");
        let free = self
            .probing
            .is_none_or(|(_, began)| now.since(began) >= probe_timeout);
        assert!(free, "one probe at a time");
        self.tickets += 1;
        self.probing = Some((self.tickets, now));
        if now < until {
            self.early = Some(self.tickets);
        }
        self.tickets
    }

    /// A probe begins; the books' name for it.
    pub fn probes(&mut self, probe_timeout: Duration, now: Moment) -> u64 {
        assert!(
            self.is_due(probe_timeout, now),
            "one probe at a time, and none before it is due"
        );
        self.tickets += 1;
        self.probing = Some((self.tickets, now));
        self.passed_over = 0;
        self.tickets
    }

    /// A probe ended without a word.
    pub fn released(&mut self, ticket: u64) {
        if self.probing.is_some_and(|(held, _)| held == ticket) {
            self.probing = None;
        }
    }

    pub fn judged(
        &mut self,
        epoch: u64,
        ticket: u64,
        conclusion: Conclusion,
        outcome: AttemptOutcome,
        now: Moment,
    ) {
        let went_well = matches!(outcome, AttemptOutcome::Success | AttemptOutcome::Slow);
        // A trial may need further successes.
        let is_early = epoch == self.epoch && self.early == Some(ticket);
        let keeps_nobody_out = is_early && (!went_well || conclusion == Conclusion::Released);
        if outcome == AttemptOutcome::Ignored || keeps_nobody_out {
            assert_eq!(
                conclusion,
                Conclusion::Released,
                "what says nothing decides nothing"
            );
            self.released(ticket);
            return;
        }
        let stale = conclusion == Conclusion::Stale;
        assert_eq!(
            stale,
            epoch != self.epoch,
            "a late result decides nothing: {conclusion:?}"
        );
        match conclusion {
            Conclusion::Returned => self.came_back(now),
            Conclusion::Again(ejected) => {
                self.until = None;
                self.ejected(&ejected);
            }
            Conclusion::Released | Conclusion::Stale => self.released(ticket),
        }
    }
}

/// Record of a retry budget: exact, by list.
#[derive(Debug)]
pub struct Ledger {
    settings: budget::BudgetSettings,
    /// Numbers of the periods, the window being ten.
    offered: VecDeque<u64>,
    granted: VecDeque<u64>,
    pub in_flight: u32,
}

impl Ledger {
    pub fn new(settings: budget::BudgetSettings) -> Self {
        Self {
            settings,
            offered: VecDeque::new(),
            granted: VecDeque::new(),
            in_flight: 0,
        }
    }

    pub fn offer(&mut self, now: Moment) {
        let period = self.period(now);
        self.offered.push_back(period);
    }

    pub fn granted(&mut self, now: Moment) {
        let period = self.period(now);
        self.granted.push_back(period);
        for list in [&mut self.offered, &mut self.granted] {
            while list.front().is_some_and(|first| first + 10 <= period) {
                list.pop_front();
            }
        }
        let most = self.settings.share * self.offered.len() as f64
            + f64::from(self.settings.per_second) * self.settings.window.as_secs_f64();
        let granted = self.granted.len();
        assert!(
            granted as f64 <= most + 1e-9,
            "retries stay within their budget: {granted} of {most}"
        );
        self.in_flight += 1;
    }

    fn period(&self, now: Moment) -> u64 {
        now.as_nanos() / (self.settings.window.as_nanos() as u64 / 10)
    }
}

/// Number of endpoints of a group that may be ejected, computed independently of core.
pub fn most_out(group: usize, percent: f64) -> usize {
    match group {
        0 | 1 => 0,
        _ => ((group as f64 * percent) as usize).max(1),
    }
}
