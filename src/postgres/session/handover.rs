//! What a connection is sent when it passes from one session to another: a reset if it needs one, and the settings that differ.
//!
//! Both run in a transaction of their own, or the client's `ROLLBACK` would bring the last session back. In the extended protocol they
//! are the head of the client's first pipeline. So they take no round trip, and after a failure the server skips the client's messages.
//!
//! The protocol promises that for neither a simple Query nor a command that has to come first in its pipeline. Before those the handover
//! ends with a Sync, and the client's message waits for the result. It need not wait if nothing but sequences is discarded.
//!
//! Invariant: until all of it is answered, nothing follows the client's first Sync or Query, and the client gets nothing.

use std::hash::{BuildHasher as _, RandomState};

use bytes::Buf as _;

use super::assignments::Assignments;
use super::cleanup::{Cleanup, Sequences, Trace};
use super::exchange::Owed;
use super::foreign_values::ForeignValues;
use super::inspection;
use super::link::Link;
use super::message::{Command, Response, Target, is_fatal};
use super::{PIECE, Session, Stage};
use crate::effects::{Effects, RECALLS, UTILITY};
use crate::frame::Message;

/// This overrides whatever default the last session had.
const BEGIN: &str = "begin isolation level read committed";
/// `DISCARD ALL` without its loss of statements, plans and the cached values of sequences.
const RESETS: [&str; 7] = [
    "set session authorization default",
    "reset role",
    "reset all",
    "close all",
    "unlisten *",
    "select pg_catalog.pg_advisory_unlock_all()",
    "discard temp",
];
pub(super) const DISCARD_SEQUENCES: &str = "discard sequences";

#[derive(Default)]
pub(super) struct Handover {
    /// Execute, Close and Sync messages that are not yet answered.
    commands: usize,
    is_synced: bool,
    /// The client's statements may run even if it fails.
    is_optional: bool,
    /// The client's messages behind them.
    pub(super) sent: Vec<u8>,
    pub(super) is_cancelled: bool,
    /// The content of the error with which it has failed.
    pub(super) error: Option<Vec<u8>>,
}

impl Link {
    /// Removes what the last session has left, and applies these settings. A clean connection that has them is sent nothing.
    ///
    /// Only `DISCARD SEQUENCES` hides the last session's `currval`, and once the next session has values of its own, that would take
    /// those away too. So it is sent now, unless it would waste cached values and the session has not `recalled` any.
    pub(super) fn hand_over(&mut self, mut cleanup: Cleanup, settings: &Assignments, has_recalled: bool) {
        let start = self.peer.output.len();
        while let Some((name, _)) = self.backend.prepared.pop_first() {
            Target::Statement(&name).write(&mut self.peer.output, Command::Close);
        }
        let sequences = self.backend.traces.sequences();
        let discards = sequences == Sequences::Values || (sequences == Sequences::Reserved && has_recalled);
        let is_optional = cleanup == Cleanup::Nothing && self.backend.settings == *settings;
        if !is_optional {
            self.backend.plans.run(&mut self.peer.output, BEGIN, 0, &[]);
            if cleanup >= Cleanup::Reset || !self.change_settings(settings) {
                cleanup = cleanup.max(Cleanup::Reset);
                self.reset(settings, cleanup);
            }
        }
        if discards {
            (self.backend.plans).run(&mut self.peer.output, DISCARD_SEQUENCES, 0, &[]);
            self.record(Trace::SequencesDiscarded);
        }
        if !is_optional {
            self.backend.plans.run(&mut self.peer.output, "commit", 0, &[]);
        }
        self.foreign = (self.backend.traces.sequences() != Sequences::Nothing).then(ForeignValues::default);
        self.record(Trace::Cleaned(cleanup));
        let (mut written, mut commands) = (&self.peer.output[start..], 0);
        while let Ok(Some(message)) = Message::first(written, written.len()) {
            commands += usize::from(matches!(Command::of(message), Command::Execute | Command::Close));
            written = &written[message.bytes().len()..];
        }
        self.handover = (commands > 0).then(|| Handover {
            commands,
            is_optional,
            ..Handover::default()
        });
        if is_optional && discards {
            self.sync_handover();
        }
    }

    /// Gives a connection that needs no reset the values that differ. False if that is not enough.
    fn change_settings(&mut self, settings: &Assignments) -> bool {
        let (backend, out) = (&mut self.backend, &mut self.peer.output);
        let Some(changes) = settings.changes_from(&backend.settings) else {
            return false;
        };
        let context = backend.settings.plan_context();
        for (name, digits) in changes {
            backend
                .plans
                .run(out, inspection::SET_ONE, context, &[name, digits]);
        }
        true
    }

    fn reset(&mut self, settings: &Assignments, cleanup: Cleanup) {
        let (backend, out) = (&mut self.backend, &mut self.peer.output);
        if cleanup >= Cleanup::Discard {
            for text in ["deallocate all", "discard plans"] {
                inspection::parse(out, &[0], text.as_bytes());
                inspection::execute(out, &[0], &[]);
            }
            backend.plans.clear();
        }
        for text in RESETS {
            backend.plans.run(out, text, 0, &[]);
        }
        if backend.traces.may_have_seed() {
            let seed = random_seed().to_string();
            (backend.plans).run(out, "select pg_catalog.setseed($1)", 0, &[seed.as_bytes()]);
        }
        if !settings.is_empty() {
            let [names, values] = settings.lists();
            backend.plans.run(out, inspection::SET, 0, &[&names, &values]);
        }
    }

    /// Ends the handover with a Sync of its own, unless the client has sent something behind it.
    fn sync_handover(&mut self) {
        if let Some(handover) = &mut self.handover
            && !handover.is_synced
            && handover.sent.is_empty()
        {
            inspection::sync(&mut self.peer.output);
            (handover.is_synced, handover.commands) = (true, handover.commands + 1);
        }
    }

    /// True if a message with these effects has to wait for the end of the handover.
    pub(super) fn holds_back(&mut self, message: Message<'_>, effects: Effects) -> bool {
        if Command::of(message) == Command::Query || effects & UTILITY != 0 {
            self.sync_handover();
        }
        let Some(handover) = &self.handover else {
            return false;
        };
        if (handover.is_synced && (!handover.is_optional || effects & RECALLS != 0))
            || matches!(
                self.exchange.owed().next_back(),
                Some(Owed::Sync | Owed::Split | Owed::Query(_))
            )
        {
            return true;
        }
        let is_answered = matches!(
            Command::of(message),
            Command::Parse
                | Command::Bind
                | Command::Describe
                | Command::Execute
                | Command::Close
                | Command::Sync
                | Command::Query
        );
        let can_follow = is_answered && handover.sent.len() + message.bytes().len() <= PIECE;
        if !can_follow {
            self.flush();
        }
        !can_follow
    }

    /// Takes the answers to the handover. True if there is none any more.
    pub(super) fn take_handover(&mut self) -> bool {
        while let Some(handover) = self.handover.as_mut().filter(|handover| handover.error.is_none()) {
            match Message::first(&self.peer.input, PIECE) {
                Ok(None) => {
                    self.peer.is_starved = true;
                    break;
                }
                Ok(Some(message))
                    if Response::of(message) == Response::Error
                        && handover.is_synced
                        && handover.is_optional =>
                {
                    // The client's statement runs all the same, so a fatal error is taken as the answer to that.
                    if is_fatal(message) || message.missing() > 0 {
                        self.handover = None;
                        break;
                    }
                    (handover.commands, self.foreign) = (1, Some(ForeignValues::default()));
                    self.backend.plans.distrust();
                    self.backend.traces.record(Trace::Failed);
                    self.peer.input.advance(message.bytes().len());
                }
                Ok(Some(message)) if Response::of(message) == Response::Error => {
                    (handover.error, self.last_words) = (Some(message.content().into()), Some(Vec::new()));
                }
                Ok(Some(message)) if message.missing() == 0 => {
                    handover.commands -= usize::from(matches!(
                        Response::of(message),
                        Response::Completed | Response::Closed | Response::Ready
                    ));
                    if Response::of(message) == Response::Setting {
                        self.backend.greeting.report(message.content());
                    }
                    self.peer.input.advance(message.bytes().len());
                    self.handover.take_if(|handover| handover.commands == 0);
                }
                // Only an error proves that nothing has run.
                _ => {
                    (self.peer.is_closed, self.peer.is_starved) = (true, true);
                    break;
                }
            }
        }
        self.handover.is_none()
    }
}

/// An argument for `setseed` that no client can know.
fn random_seed() -> f64 {
    let bits = RandomState::new().hash_one(());
    f64::from_bits(1_f64.to_bits() | bits >> 12) - 1.0
}

impl Session {
    /// Gives up a primary whose handover has failed. It has skipped what the client has sent, so that goes to the next one.
    pub(super) fn leave_failed_handover(&mut self) {
        let failed = (self.primary).take_if(|link| {
            link.handover
                .as_ref()
                .is_some_and(|handover| handover.error.is_some())
        });
        let Some(handover) = failed.and_then(|link| link.handover) else {
            return;
        };
        if handover.is_cancelled {
            self.request.set_cancelled(true);
        }
        self.unanswered.give_up();
        if !self.is_at_replica() && !self.request.is_skipping() {
            self.client.put_back(&handover.sent);
            self.request.enter(Stage::New);
            self.lexed = None;
        }
    }
}
