//! The reset of a connection that another session has had, and the settings of its new one.
//!
//! Both go before the client's first unit, in the extended protocol and without a Sync. So they take no round trip, and after a
//! failure the server skips that unit, even a Query. They are committed, or the client's `ROLLBACK` would bring the last session back.
//!
//! Invariant: until all of it is answered, nothing follows the first Sync or Query, and the client gets nothing.

use bytes::Buf as _;

use super::exchange::Owed;
use super::inspection::{self, Assignments};
use super::link::Link;
use super::message::{Command, Response, Target, sqlstate};
use super::statements::Statements;
use super::{PIECE, Session, Stage};
use crate::code_check;
use crate::frame::{self, Message};

/// Whatever default the last session had.
const BEGIN: &str = "begin isolation level read committed";
/// The place of the [`code_check`].
const CHECK: &str = "";
/// `DEALLOCATE ALL` would take the proxy's statements too. So this fails, like the [`code_check`], if unseen code has run a `PREPARE`.
const NO_PREPARE: &str = "select pg_catalog.textcat('bellwether replaces this connection, because of a PREPARE at ', prepare_time::text)::int \
from pg_catalog.pg_prepared_statement() where from_sql";
/// `DISCARD ALL` without its loss of statements and plans. The last three follow it.
const RESETS: [&str; 13] = [
    BEGIN,
    "set session authorization default",
    "reset role",
    "reset all",
    "close all",
    "unlisten *",
    "select pg_catalog.pg_advisory_unlock_all()",
    "discard temp",
    "discard sequences",
    NO_PREPARE,
    CHECK,
    inspection::SET,
    "commit",
];

fn name_of_reset(index: usize) -> [u8; 13] {
    let mut name = *b"bellwether/a\0";
    name[11] += index as u8;
    name
}

#[derive(Default)]
pub(super) struct Handover {
    /// Commands that are not yet answered.
    commands: usize,
    /// The client's messages behind them.
    pub(super) sent: Vec<u8>,
    pub(super) is_cancelled: bool,
    pub(super) has_failed: bool,
    has_found_new_code: bool,
}

impl Link {
    /// Statements and plans are kept only if they mean the same to the new session, which `is_alike` says.
    pub(super) fn hand_over(&mut self, settings: &Assignments, statements: &Statements, is_alike: bool) {
        let (backend, out) = (&mut self.backend, &mut self.peer.output);
        let others: Vec<_> = (backend.prepared)
            .extract_if(.., |name, known| {
                !(is_alike && statements.get(name).is_some_and(|own| known.adopt(own)))
            })
            .collect();
        let texts: &[&str] = match is_alike {
            true => &RESETS,
            false => &["discard all", BEGIN, CHECK, inspection::SET, "commit"],
        };
        for (name, _) in others.iter().filter(|_| is_alike) {
            Target::Statement(name).write(out, Command::Close);
        }
        let mut commands = 0;
        for (index, text) in texts.iter().enumerate() {
            let name: &[u8] = if is_alike { &name_of_reset(index) } else { &[0] };
            let (statement, is_due) = match *text {
                CHECK => match &self.code_check {
                    Some(check) => (&*check.statement, true),
                    None => continue,
                },
                inspection::SET => (*text, !settings.is_empty()),
                _ => (*text, true),
            };
            if (is_alike && !backend.has_resets) || (!is_alike && is_due) {
                inspection::parse(out, name, statement.as_bytes());
            }
            match *text {
                _ if !is_due => continue,
                inspection::SET => inspection::execute(out, name, &settings.parameters()),
                _ => inspection::execute(out, name, &[]),
            }
            commands += 1;
        }
        backend.has_resets = is_alike;
        self.handover = Some(Handover {
            commands,
            ..Handover::default()
        });
    }

    /// Removes the statements of handovers, before the client looks at its own.
    pub(super) fn close_resets(&mut self) {
        self.backend.has_resets = false;
        for name in (0..RESETS.len()).map(name_of_reset) {
            Command::Close.write(&mut self.peer.output, &[b"S", &name]);
            self.exchange
                .expect(Owed::Supply(frame::text(&mut &name[..]).into()));
        }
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
        while let Some(handover) = self.handover.as_mut().filter(|handover| !handover.has_failed) {
            match Message::first(&self.peer.input, PIECE) {
                Ok(None) => {
                    self.peer.is_starved = true;
                    break;
                }
                Ok(Some(message)) if Response::of(message) == Response::Error => {
                    (handover.has_failed, self.last_words) = (true, Some(Vec::new()));
                    handover.has_found_new_code = sqlstate(message.content()) == code_check::CHANGED;
                }
                Ok(Some(message)) if message.missing() == 0 => {
                    handover.commands -= usize::from(Response::of(message) == Response::Completed);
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
        let failed =
            (self.primary).take_if(|link| link.handover.as_ref().is_some_and(|handover| handover.has_failed));
        let Some(handover) = failed.and_then(|link| link.handover) else {
            return;
        };
        if handover.is_cancelled {
            self.request.set_cancelled(true);
        }
        self.news.has_defined |= handover.has_found_new_code;
        self.unanswered.give_up();
        if !self.is_at_replica() && !self.request.is_skipping() {
            self.client.put_back(&handover.sent);
            self.request.enter(Stage::New);
            self.lexed = None;
        }
    }
}
