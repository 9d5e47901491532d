//! What a connection is sent when it passes from one session to another: a reset if it needs one, and the settings that differ.
//!
//! Both go before the client's first request, in the extended protocol and without a Sync. So they take no round trip, and after a
//! failure the server skips that request, even a Query. They are committed, or the client's `ROLLBACK` would bring the last session back.
//! Even a statement that no rollback undoes needs that commit: from version 18, the server would otherwise run the client's Query in
//! the same implicit transaction, acknowledge it, and leave it uncommitted.
//!
//! Invariant: until all of it is answered, nothing follows the first Sync or Query, and the client gets nothing.

use bytes::Buf as _;

use super::assignments::Assignments;
use super::cleanup::{Cleanup, Trace};
use super::exchange::Owed;
use super::inspection;
use super::link::Link;
use super::message::{Command, Response, Target};
use super::{PIECE, Session, Stage};
use crate::frame::Message;

/// This overrides whatever default the last session had.
const BEGIN: &str = "begin isolation level read committed";
/// `DISCARD ALL` without its loss of statements and plans.
const RESETS: [&str; 8] = [
    "set session authorization default",
    "reset role",
    "reset all",
    "close all",
    "unlisten *",
    "select pg_catalog.pg_advisory_unlock_all()",
    "discard temp",
    DISCARD_SEQUENCES,
];
const DISCARD_SEQUENCES: &str = "discard sequences";

#[derive(Default)]
pub(super) struct Handover {
    /// Execute and Close messages that are not yet answered.
    commands: usize,
    /// The client's messages behind them.
    pub(super) sent: Vec<u8>,
    pub(super) is_cancelled: bool,
    /// The content of the error with which it has failed.
    pub(super) error: Option<Vec<u8>>,
}

impl Link {
    /// Removes what the last session has left, and applies these settings. A clean connection that has them is sent nothing.
    pub(super) fn hand_over(&mut self, mut cleanup: Cleanup, settings: &Assignments) {
        let start = self.peer.output.len();
        if cleanup >= Cleanup::Reset
            || ((cleanup == Cleanup::Sequences || self.backend.settings != *settings)
                && !self.change_settings(settings, cleanup))
        {
            cleanup = cleanup.max(Cleanup::Reset);
            self.reset(settings, cleanup);
        }
        self.record(Trace::Cleaned(cleanup));
        while let Some((name, _)) = self.backend.prepared.pop_first() {
            Target::Statement(&name).write(&mut self.peer.output, Command::Close);
        }
        let (mut written, mut commands) = (&self.peer.output[start..], 0);
        while let Ok(Some(message)) = Message::first(written, written.len()) {
            commands += usize::from(matches!(Command::of(message), Command::Execute | Command::Close));
            written = &written[message.bytes().len()..];
        }
        self.handover = (commands > 0).then(|| Handover {
            commands,
            ..Handover::default()
        });
    }

    /// Gives a connection that needs no reset the values that differ. False if that is not enough.
    fn change_settings(&mut self, settings: &Assignments, cleanup: Cleanup) -> bool {
        let (backend, out) = (&mut self.backend, &mut self.peer.output);
        let Some(changes) = settings.changes_from(&backend.settings) else {
            return false;
        };
        let context = backend.settings.plan_context();
        backend.plans.run(out, BEGIN, 0, &[]);
        if cleanup == Cleanup::Sequences {
            backend.plans.run(out, DISCARD_SEQUENCES, 0, &[]);
        }
        for (name, digits) in changes {
            backend
                .plans
                .run(out, inspection::SET_ONE, context, &[name, digits]);
        }
        backend.plans.run(out, "commit", 0, &[]);
        true
    }

    fn reset(&mut self, settings: &Assignments, cleanup: Cleanup) {
        let (backend, out) = (&mut self.backend, &mut self.peer.output);
        let resets: &[&str] = if cleanup >= Cleanup::Discard {
            inspection::parse(out, &[0], b"discard all");
            inspection::execute(out, &[0], &[]);
            backend.plans.clear();
            &[]
        } else {
            &RESETS
        };
        for text in [BEGIN].iter().chain(resets) {
            backend.plans.run(out, text, 0, &[]);
        }
        if !settings.is_empty() {
            let [names, values] = settings.lists();
            backend.plans.run(out, inspection::SET, 0, &[&names, &values]);
        }
        backend.plans.run(out, "commit", 0, &[]);
    }

    /// True if a message has to wait for the end of the handover.
    pub(super) fn holds_back(&mut self, message: Message<'_>) -> bool {
        let Some(handover) = &self.handover else {
            return false;
        };
        if matches!(
            self.exchange.owed().next_back(),
            Some(Owed::Sync | Owed::Split | Owed::Query(_))
        ) {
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
                Ok(Some(message)) if Response::of(message) == Response::Error => {
                    (handover.error, self.last_words) = (Some(message.content().into()), Some(Vec::new()));
                }
                Ok(Some(message)) if message.missing() == 0 => {
                    handover.commands -= usize::from(matches!(
                        Response::of(message),
                        Response::Completed | Response::Closed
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
