//! The state machine of one transaction.
//!
//! The caller asks [`Coordinator::next`] for an effect, performs it, and reports responses. A write must be durable
//! before `next` is called again.
//!
//! Invariants:
//! * Nothing is sent before the transaction is stored, and no `do` before the result of the previous one is. So after a
//!   crash exactly the next step is in doubt (all open ones with `together`).
//! * No `confirm` or `undo` is sent before the decision is stored, nor while a `do` of its step may still be running.
//! * A `do` that may have been executed is sent again only if its rules allow that, or its service asks for it, and
//!   only while the service can be expected to know its key.
//! * A doubt ends by a result for the step's key, by its `undo`, or by an operator: not by another refusal, nor by time.
//! * A `confirm` or `undo` is repeated until it succeeds or an operator skips it.

use std::time::Duration;

use super::progress::{
    AbortCause, STUCK_AFTER, StepProgress, StepState, TransactionProgress, TransactionState,
};
use super::rules::{StepResult, TransactionRules, UndoKind, Verb};
use bellwether_core::backoff::exponential;
use bellwether_core::moment::Moment;

/// Pause after the first failure of a request.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// Longest pause before the decision, while the deadline runs.
const MAX_PAUSE_UNDECIDED: Duration = Duration::from_secs(1);
/// Longest pause after the decision.
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// A running transaction.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Coordinator {
    rules: TransactionRules,
    progress: TransactionProgress,
    timings: Vec<StepTiming>,
    /// End of the time in which a `do` is sent before the decision.
    deadline: Moment,
    /// End of the time in which a `do` is repeated for the sake of its `undo`.
    repeat_until: Moment,
    needs_write: bool,
}

/// State of a step that a crash loses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct StepTiming {
    /// Request in flight, and the time at which it was sent.
    in_flight: Option<(Verb, Moment)>,
    /// End of the pause after a failure.
    retry_at: Moment,
    /// End of the timeout of the last `do` without a clear result.
    quiet_at: Moment,
}

/// Next action of the caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransactionEffect {
    /// Store [`Coordinator::progress`]. If another proxy has taken the transaction over, stop.
    Write,
    /// Start this request of this step, and pass its result to [`Coordinator::report`] later.
    Send(usize, Verb),
    /// Wait for a result or an operator, at most until this moment.
    Wait(Moment),
    /// Nothing is left to do.
    End,
}

/// Command of an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intervention {
    /// End all pauses.
    Retry,
    /// Undo a transaction that is not decided.
    Undo,
    /// Count the open request of this step as executed.
    Skip(usize),
}

/// Reason why a command does not apply, as a sentence for the operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NotApplicable(pub &'static str);

impl Coordinator {
    /// Begins a transaction. The first effect is a write.
    #[must_use]
    pub fn begin(rules: TransactionRules, deadline: Moment) -> Self {
        let pending = StepProgress {
            state: StepState::Pending,
            failures: 0,
            was_in_doubt: false,
            is_running: false,
        };
        Self {
            progress: TransactionProgress {
                state: TransactionState::Doing,
                steps: vec![pending; rules.steps.len()],
                cause: None,
            },
            timings: vec![StepTiming::default(); rules.steps.len()],
            rules,
            deadline,
            repeat_until: Moment::FAR_FUTURE,
            needs_write: true,
        }
    }

    /// Continues a stored transaction, whose previous owner may have sent requests until `now`. `progress` must have as
    /// many steps as `rules`.
    #[must_use]
    pub fn recover(
        rules: TransactionRules,
        progress: TransactionProgress,
        deadline: Moment,
        now: Moment,
    ) -> Self {
        let mut this = Self {
            progress,
            ..Self::begin(rules, deadline)
        };
        let may_have_sent = this.progress.cause.is_none() || this.rules.together;
        if this.progress.state == TransactionState::Doing && may_have_sent {
            for (step, _) in this.current_requests() {
                this.doubt(step, now);
            }
        }
        for step in 0..this.timings.len() {
            if this.progress.steps[step].was_in_doubt {
                this.timings[step].quiet_at = now.plus(this.timeout(step));
            }
        }
        this
    }

    /// Sets the moment from which services may have forgotten the keys of this transaction, so that a repeated `do` would
    /// be executed again. A step that is still in doubt then waits for an operator.
    #[must_use]
    pub const fn repeating_until(mut self, until: Moment) -> Self {
        self.repeat_until = until;
        self
    }

    /// State to be stored.
    #[must_use]
    pub const fn progress(&self) -> &TransactionProgress {
        &self.progress
    }

    /// True if nothing is left to do. An unknown transaction is over if no request depends on the decision.
    #[must_use]
    pub fn is_over(&self) -> bool {
        match self.progress.state {
            TransactionState::Done | TransactionState::Undone => true,
            TransactionState::Doing | TransactionState::Confirming | TransactionState::Undoing => false,
            TransactionState::Unknown => {
                let mut steps = self.rules.steps.iter();
                steps.all(|step| !step.has_confirm && step.undo == UndoKind::None)
            }
        }
    }

    /// True if the transaction needs the attention of an operator.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        match self.progress.state {
            TransactionState::Doing | TransactionState::Done | TransactionState::Undone => false,
            TransactionState::Unknown => !self.is_over(),
            TransactionState::Confirming | TransactionState::Undoing => {
                self.progress.steps.iter().any(StepProgress::is_stuck)
            }
        }
    }

    /// Decides what to do next.
    pub fn next(&mut self, now: Moment) -> TransactionEffect {
        self.decide(now);
        self.finish();
        self.give_up(now);
        if std::mem::take(&mut self.needs_write) {
            return TransactionEffect::Write;
        }
        if self.is_over() {
            return TransactionEffect::End;
        }
        let mut wake = Moment::FAR_FUTURE;
        if self.progress.state == TransactionState::Doing {
            if self.progress.cause.is_some() || now >= self.deadline {
                // The decision only waits for requests in flight.
                return TransactionEffect::Wait(wake);
            }
            wake = self.deadline;
        }
        for (step, verb) in self.current_requests() {
            let is_too_late = self.is_too_late(step, now);
            let timing = &mut self.timings[step];
            if timing.in_flight.is_some() || is_too_late {
                continue;
            }
            let due = match verb {
                Verb::Do => timing.retry_at,
                Verb::Confirm | Verb::Undo => timing.retry_at.max(timing.quiet_at),
            };
            if due <= now {
                timing.in_flight = Some((verb, now));
                return TransactionEffect::Send(step, verb);
            }
            wake = wake.min(due);
        }
        TransactionEffect::Wait(wake)
    }

    /// Takes the result of the request that is in flight for this step.
    pub fn report(&mut self, step: usize, result: StepResult, now: Moment) {
        let Some((verb, sent)) = self.timings[step].in_flight.take() else {
            return;
        };
        if self.progress.steps[step].state == StepState::Skipped {
            return;
        }
        match (verb, result) {
            (Verb::Do, _) => self.report_do(step, result, sent, now),
            (Verb::Confirm, StepResult::Done) => self.settle(step, StepState::Confirmed),
            (Verb::Undo, StepResult::Done) => self.settle(step, StepState::Undone),
            (Verb::Confirm | Verb::Undo, _) => self.pause(step, now),
        }
    }

    /// Extends the pause after the failure that was just reported, because the service asks for that.
    pub fn postpone(&mut self, step: usize, pause: Duration, now: Moment) {
        if self.progress.steps[step].failures > 0 {
            let retry_at = &mut self.timings[step].retry_at;
            *retry_at = now.plus(pause.min(MAX_PAUSE)).max(*retry_at);
        }
    }

    /// Applies the command of an operator.
    ///
    /// # Errors
    /// The command does not fit the state; nothing has changed.
    pub fn intervene(&mut self, command: Intervention) -> Result<(), NotApplicable> {
        use TransactionState::{Confirming, Doing, Done, Undoing, Undone, Unknown};
        let refuse = |why| Err(NotApplicable(why));
        match (command, self.progress.state) {
            (_, Done | Undone) => return refuse("the transaction has ended"),
            (Intervention::Retry, Unknown) => {
                return refuse(
                    "the step in doubt is not sent again; use `skip` if it was executed, otherwise `undo`",
                );
            }
            (Intervention::Retry, Doing | Confirming | Undoing) => {
                self.timings
                    .iter_mut()
                    .for_each(|timing| timing.retry_at = Moment::ZERO);
            }
            (Intervention::Undo, Confirming | Undoing) => {
                return refuse("the transaction is already decided");
            }
            (Intervention::Undo, Doing | Unknown) => self.cancel()?,
            (Intervention::Skip(_), Doing) => return refuse("the transaction is not decided yet"),
            (Intervention::Skip(step), Unknown) if self.rules.pivot() == Some(step) => {
                self.settle(step, StepState::Done);
                self.progress.cause = None;
                self.enter(Confirming);
            }
            (Intervention::Skip(step), Confirming | Undoing) if self.open_request(step).is_some() => {
                self.settle(step, StepState::Skipped);
            }
            (Intervention::Skip(_), Unknown | Confirming | Undoing) => {
                return refuse("the transaction does not wait for this step");
            }
        }
        self.needs_write = true;
        Ok(())
    }

    fn cancel(&mut self) -> Result<(), NotApplicable> {
        if self.progress.state == TransactionState::Doing
            && let Some(pivot) = self.rules.pivot()
            && (self.timings[pivot].in_flight.is_some()
                || self.progress.steps[pivot].state != StepState::Pending)
        {
            return Err(NotApplicable("the last step has been sent and cannot be undone"));
        }
        for step in 0..self.timings.len() {
            if let Some((_, sent)) = self.timings[step].in_flight {
                self.doubt(step, sent);
            }
        }
        self.progress.cause.get_or_insert(AbortCause::Operator);
        self.enter(TransactionState::Undoing);
        Ok(())
    }

    fn report_do(&mut self, step: usize, result: StepResult, sent: Moment, now: Moment) {
        let is_in_doubt = self.progress.steps[step].state == StepState::InDoubt;
        match result {
            StepResult::Done | StepResult::Unusable => {
                self.settle(step, StepState::Done);
                // With `together` the results are stored with the decision.
                self.needs_write |= !self.rules.together || self.progress.state != TransactionState::Doing;
                if result == StepResult::Unusable && self.rules.pivot() != Some(step) {
                    self.progress.cause.get_or_insert(AbortCause::Failed(step));
                }
            }
            // The first request with this key may still be running.
            StepResult::Conflict if is_in_doubt => self.pause(step, now),
            // The first request may have been executed: it can be the reason for this refusal, and services check
            // credentials before they look at the key.
            StepResult::Refused if is_in_doubt => {
                if self.undo_needs_result(step) || self.rules.pivot() == Some(step) {
                    self.pause(step, now);
                } else {
                    self.progress.cause.get_or_insert(AbortCause::Failed(step));
                }
            }
            StepResult::Refused | StepResult::Conflict | StepResult::Declined => {
                self.settle(step, StepState::Refused);
                self.progress.cause.get_or_insert(AbortCause::Refused(step));
            }
            StepResult::NotExecuted => self.pause(step, now),
            StepResult::InDoubt | StepResult::Running => {
                self.progress.steps[step].is_running |= result == StepResult::Running;
                self.doubt(step, sent);
                self.pause(step, now);
            }
        }
    }

    /// Leaves the state `doing` as soon as the result is clear and no request is in flight.
    fn decide(&mut self, now: Moment) {
        if self.progress.state != TransactionState::Doing {
            return;
        }
        let open = self.current_requests();
        let is_in_doubt = |step: usize| self.progress.steps[step].state == StepState::InDoubt;
        let failed = open.iter().map(|(step, _)| *step).find(|&step| {
            let repeats = self.rules.steps[step].action.is_some_and(|action| action.repeats)
                || self.progress.steps[step].is_running;
            self.timings[step].in_flight.is_none()
                && (now >= self.deadline || (is_in_doubt(step) && !repeats))
        });
        let is_unknown = self.rules.pivot().is_some_and(is_in_doubt);
        self.progress.cause = self.progress.cause.or(failed.map(AbortCause::Failed));
        if self.timings.iter().any(|timing| timing.in_flight.is_some()) {
            return;
        }
        match self.progress.cause {
            Some(_) if is_unknown => self.enter(TransactionState::Unknown),
            Some(_) => self.enter(TransactionState::Undoing),
            None if open.is_empty() => self.enter(TransactionState::Confirming),
            None => {}
        }
    }

    /// Ends a decided transaction without open requests.
    fn finish(&mut self) {
        let end = match self.progress.state {
            TransactionState::Confirming => TransactionState::Done,
            TransactionState::Undoing => TransactionState::Undone,
            TransactionState::Doing
            | TransactionState::Done
            | TransactionState::Undone
            | TransactionState::Unknown => return,
        };
        if self.current_requests().is_empty() {
            self.enter(end);
        }
    }

    /// Marks steps as stuck whose `do` may not be repeated any more, so that operators see them and other steps go on.
    fn give_up(&mut self, now: Moment) {
        for step in 0..self.timings.len() {
            if self.is_too_late(step, now) && !self.progress.steps[step].is_stuck() {
                self.progress.steps[step].failures = STUCK_AFTER;
                self.needs_write = true;
            }
        }
    }

    fn is_too_late(&self, step: usize, now: Moment) -> bool {
        now >= self.repeat_until
            && self.progress.state == TransactionState::Undoing
            && self.open_request(step) == Some(Verb::Do)
    }

    /// True if the `undo` of a step in doubt needs the response to its `do`, or would overtake it.
    fn undo_needs_result(&self, step: usize) -> bool {
        match self.rules.steps[step].undo {
            UndoKind::None => false,
            UndoKind::Plain => self.progress.steps[step].is_running,
            UndoKind::NeedsResponse => true,
        }
    }

    /// Open requests that do not have to wait for another step.
    fn current_requests(&self) -> Vec<(usize, Verb)> {
        let open = (0..self.timings.len()).filter_map(|step| Some((step, self.open_request(step)?)));
        let mut open: Vec<_> = open.collect();
        if self.progress.state == TransactionState::Undoing {
            open.reverse();
        }
        let blocks = |&(step, _): &(usize, Verb)| {
            self.progress.state == TransactionState::Doing || !self.progress.steps[step].is_stuck()
        };
        if !self.rules.together
            && let Some(last) = open.iter().position(blocks)
        {
            open.truncate(last + 1);
        }
        open
    }

    /// Request of a step that still has to succeed in the current state.
    fn open_request(&self, step: usize) -> Option<Verb> {
        let rules = self.rules.steps.get(step)?;
        match (self.progress.state, self.progress.steps[step].state, rules.undo) {
            (TransactionState::Doing, StepState::Pending | StepState::InDoubt, _) => {
                rules.action.map(|_| Verb::Do)
            }
            (TransactionState::Confirming, StepState::Pending | StepState::Done, _) => {
                rules.has_confirm.then_some(Verb::Confirm)
            }
            (TransactionState::Undoing, StepState::InDoubt, _) if self.undo_needs_result(step) => {
                Some(Verb::Do)
            }
            (TransactionState::Undoing, StepState::InDoubt | StepState::Done, undo) => {
                (undo != UndoKind::None).then_some(Verb::Undo)
            }
            _ => None,
        }
    }

    fn enter(&mut self, state: TransactionState) {
        self.progress.state = state;
        for (step, timing) in self.progress.steps.iter_mut().zip(&mut self.timings) {
            step.failures = 0;
            timing.retry_at = Moment::ZERO;
        }
        self.needs_write = true;
    }

    fn settle(&mut self, step: usize, state: StepState) {
        // A lost success only causes a repetition. But operators look at stuck transactions, so these are kept current.
        self.needs_write |= self.is_stuck();
        self.progress.steps[step].state = state;
        self.progress.steps[step].is_running = false;
        self.progress.steps[step].failures = 0;
        self.timings[step].retry_at = Moment::ZERO;
    }

    fn doubt(&mut self, step: usize, sent: Moment) {
        self.progress.steps[step].state = StepState::InDoubt;
        self.progress.steps[step].was_in_doubt = true;
        self.timings[step].quiet_at = sent.plus(self.timeout(step));
    }

    /// Counts a failure. The write lets operators see it from any proxy.
    fn pause(&mut self, step: usize, now: Moment) {
        let is_undecided = self.progress.state == TransactionState::Doing;
        let max = if is_undecided {
            MAX_PAUSE_UNDECIDED
        } else {
            MAX_PAUSE
        };
        let failures = &mut self.progress.steps[step].failures;
        self.timings[step].retry_at = now.plus(exponential(FIRST_PAUSE, *failures, max));
        *failures = failures.saturating_add(1);
        self.needs_write = true;
    }

    fn timeout(&self, step: usize) -> Duration {
        self.rules.steps[step]
            .action
            .map_or(Duration::ZERO, |action| action.timeout)
    }
}
