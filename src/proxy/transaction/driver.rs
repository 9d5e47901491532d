//! The task that performs the effects of one transaction. It does not depend on the client, which may disconnect.

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::transaction::{
    Coordinator, Intervention, NotApplicable, StepResult, StepState, TransactionEffect, TransactionState,
    Verb,
};
use bellwether_core::{Moment, Reason};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::compose;
use super::step::{StepEnd, StepSender};
use bellwether_store::record::{StepReply, StoredCommand, TransactionRecord};
use bellwether_store::{OwnedTransaction, TransactionStore};
use bellwether_telemetry::{EventDetails, EventKind};

/// Pause while the store is out of reach.
const STORE_PAUSE: Duration = Duration::from_millis(250);
/// Longest time for which a waiting transaction does not notice that it was taken over.
const MAX_SLEEP: Duration = Duration::from_secs(5);

/// A running transaction.
pub(super) struct TransactionDriver {
    pub(super) store: Arc<TransactionStore>,
    pub(super) owned: OwnedTransaction,
    pub(super) coordinator: Coordinator,
    pub(super) sender: StepSender,
    /// Request that waits for the result.
    pub(super) client: Option<oneshot::Sender<TransactionRecord>>,
}

impl TransactionDriver {
    /// Runs a stored transaction until it ends or belongs to another process.
    pub(super) async fn run(mut self) {
        let wheel = self.sender.worker.tools.wheel.clone();
        let mut requests = JoinSet::new();
        // A command that was given while no process ran the transaction comes before any request.
        if let Ok(command) = self.owned.seat.commands.try_recv() {
            self.obey(command);
        }
        loop {
            let effect = match self.coordinator.is_over() || self.store.holds(&self.owned) {
                true => self.coordinator.next(wheel.now()),
                false => {
                    tokio::time::sleep(STORE_PAUSE).await;
                    TransactionEffect::Write
                }
            };
            let is_owner = match effect {
                TransactionEffect::End => return,
                TransactionEffect::Write => self.write().await,
                TransactionEffect::Send(step, verb) => {
                    let end = self.sender.send(&self.owned.record, step, verb);
                    requests.spawn_local(async move { (step, verb, end.await) });
                    true
                }
                TransactionEffect::Wait(until) => tokio::select! {
                    Some(ended) = requests.join_next() => {
                        // After a panic the transaction is recovered from its record.
                        let Ok((step, verb, end)) = ended else { return };
                        self.report(step, verb, end, wheel.now());
                        true
                    }
                    Some(command) = self.owned.seat.commands.recv() => {
                        self.obey(command);
                        self.write().await
                    }
                    () = wheel.sleep_until(until.min(wheel.now().plus(MAX_SLEEP))) => true,
                },
            };
            if !is_owner {
                return tracing::info!(
                    transaction = self.owned.record.id,
                    "another process has taken the transaction over"
                );
            }
        }
    }

    /// Stores the state, however long that takes. Returns false if the transaction belongs to another process.
    async fn write(&mut self) -> bool {
        let before = self.owned.record.progress.state;
        loop {
            match self.store.replace(&mut self.owned, &self.coordinator).await {
                Ok(true) => break,
                Ok(false) => return false,
                // The store reports its failures.
                Err(_) => tokio::time::sleep(STORE_PAUSE).await,
            }
        }
        let record = &self.owned.record;
        let state = record.progress.state;
        if state != before {
            self.store
                .metrics()
                .reached(&record.plan.route, state, record.age(self.store.now_ms()));
        }
        let became_stuck = self.owned.seat.set_stuck(record.is_stuck) && record.is_stuck;
        if became_stuck || (state == TransactionState::Unknown && state != before) {
            let (id, last) = (&record.id, record.history.last());
            let last = last.map_or_else(String::new, |last| format!("{}: {}", last.event, last.result));
            tracing::warn!(
                route = record.plan.route,
                state = state.name(),
                last,
                "a transaction needs attention; see `bellwether transaction {id}`"
            );
            self.event(
                if became_stuck { "stuck" } else { "unknown" },
                "step_failed",
                last,
            );
        }
        if let Some(client) = self.client.take_if(|_| record.has_result()) {
            drop(client.send(record.clone()));
        }
        true
    }

    fn report(&mut self, step: usize, verb: Verb, mut end: StepEnd, now: Moment) {
        if (verb, end.result) == (Verb::Do, StepResult::Done) {
            self.take_values(step, &mut end);
        }
        let record = &mut self.owned.record;
        let progress = self.coordinator.progress();
        // The client must not read "not executed" about a step that an earlier request may have executed.
        let hides_doubt =
            end.result == StepResult::NotExecuted && progress.steps[step].state == StepState::InDoubt;
        if progress.state == TransactionState::Doing && !hides_doubt {
            match end.result != StepResult::Done || record.plan.answer == Some(step) {
                true => record.replies.insert(step, end.reply),
                false => record.replies.remove(&step),
            };
        }
        let name = &record.plan.steps[step].name;
        self.store
            .metrics()
            .step_ended(&record.plan.route, name, verb, end.result);
        record.note(self.store.now_ms(), format!("{name}.{}", verb.name()), end.note);
        self.coordinator.report(step, end.result, now);
        if let Some(pause) = end.retry_after {
            self.coordinator.postpone(step, pause, now);
        }
    }

    /// Keeps the values that other requests need from a successful response.
    fn take_values(&mut self, step: usize, end: &mut StepEnd) {
        let StepReply::Response { body, .. } = &end.reply else {
            return;
        };
        let record = &mut self.owned.record;
        let content = body.as_ref().map_or(&[][..], AsRef::as_ref);
        let Err(why) = compose::extract(
            &record.plan,
            &record.plan.steps[step].name,
            content,
            &mut record.inputs.values,
        ) else {
            return;
        };
        let (result, reason, why) = match body {
            None if end.is_truncated => (
                StepResult::InDoubt,
                Reason::UpstreamClosed,
                "the body is incomplete",
            ),
            None => (
                StepResult::Unusable,
                Reason::UpstreamProtocol,
                "the body is longer than 64 KiB",
            ),
            Some(_) => (StepResult::Unusable, Reason::UpstreamProtocol, why.as_str()),
        };
        end.note = format!("{}, but {why}", end.note);
        end.result = result;
        end.reply = StepReply::Failure(reason.name().to_owned());
    }

    fn obey(&mut self, command: StoredCommand) {
        let record = &mut self.owned.record;
        if record
            .last_command
            .as_ref()
            .is_some_and(|(token, _)| *token == command.token)
        {
            return;
        }
        // For an unknown transaction `undo` says that the last step was not executed, which this operator has not said.
        let is_outdated =
            command.is_for_undecided && self.coordinator.progress().state == TransactionState::Unknown;
        let refusal = match is_outdated {
            true => Some(NotApplicable(
                "the transaction has become unknown meanwhile; look its last step up at the service",
            )),
            false => self.coordinator.intervene(command.intervention).err(),
        };
        record.last_command = Some((command.token, refusal.map(|refusal| refusal.0.to_owned())));
        if refusal.is_some() {
            return;
        }
        let what = match command.intervention {
            Intervention::Retry => "retry".to_owned(),
            Intervention::Undo => "undo".to_owned(),
            Intervention::Skip(step) => format!("skip {}", record.plan.steps[step].name),
        };
        tracing::info!(
            transaction = record.id,
            command = what,
            reason = command.reason,
            "command of an operator"
        );
        record.note(
            self.store.now_ms(),
            format!("operator: {what}"),
            command.reason.clone(),
        );
        self.event(&what, "operator", command.reason);
    }

    fn event(&self, to: &str, reason: &str, evidence: String) {
        let (worker, record) = (&self.sender.worker, &self.owned.record);
        worker.events.push(EventDetails {
            kind: EventKind::Transaction,
            subject: format!("{}/{}", record.plan.route, record.id),
            from: record.progress.state.name().to_owned(),
            to: to.to_owned(),
            reason: reason.to_owned(),
            evidence,
            generation: worker.reader.current().generation,
        });
    }
}
