//! Units that the proxy answers with an error, and that no server sees.
//!
//! Invariant: nothing runs that was sent together with a refused `BEGIN`. A server never refuses that, so drivers do not wait for
//! its answer, and their next statement would be committed on its own.
//!
//! psql goes on even after the error, so its transaction counts as aborted. That of a driver must not: many send no `ROLLBACK` after
//! a failed `BEGIN`, and their pools would keep a connection on which everything fails.

use super::client::Refusal;
use super::message::{Command, Response, sqlstate};
use super::{Conditions, PIECE, Session};
use crate::effects::BEGINS;
use crate::frame::{self, Message};
use crate::{Report, sql};

const ABORTED: Report = Report::fixed(
    "25P02",
    "current transaction is aborted, commands ignored until end of transaction block",
    "Its BEGIN has been refused. Send ROLLBACK, and repeat the transaction.",
);

const MISTAKEN: Report = Report::fixed(
    "08006",
    "the client has continued a transaction whose BEGIN was refused",
    "Connect again.",
);

const NO_TRANSACTION: &[u8] = b"25P01";

impl Session {
    /// Answers the next unit with an error. The session goes on.
    pub fn refuse(&mut self, report: &Report) {
        report.write_error(&mut self.client.output);
        self.request.refusal = (!self.has_transaction()).then(|| {
            Box::new(Refusal {
                report: report.clone(),
                has_begin: false,
            })
        });
        self.fail_transaction();
        self.skip_unit();
    }

    /// True if the client is in a failed transaction that no server has.
    pub(super) fn is_aborted(&self) -> bool {
        self.request.is_begin_refused && *self.state.application == *b"psql"
    }

    /// Ends the session if this error shows that the client takes its refused transaction for open. asyncpg does so for good, and
    /// sends `SAVEPOINT` in place of each later `BEGIN`.
    pub(super) fn ends_as_mistaken(&mut self, error: Message<'_>) -> bool {
        let is_mistaken = self.request.is_begin_refused && sqlstate(error.content()) == NO_TRANSACTION;
        if is_mistaken {
            self.end(&MISTAKEN);
        }
        is_mistaken
    }

    /// Answers a unit of the transaction whose `BEGIN` was refused.
    pub(super) fn answer_aborted(&mut self, message: Message<'_>) {
        self.request.is_begin_refused = Command::of(message) != Command::Query
            || !sql::only_ends_transaction(frame::text(&mut message.content()));
        if self.request.is_begin_refused {
            self.refuse(&ABORTED);
        } else {
            Response::Completed.write(&mut self.client.output, &[b"ROLLBACK\0"]);
            self.skip_unit();
        }
    }

    pub(super) fn skip_unit(&mut self) {
        self.request.begin_skipping();
        (self.lexed, self.next) = (None, 0);
    }

    /// Drops a message of the unit. `rest` is what has come behind it.
    pub(super) fn skip(&mut self, message: Message<'_>, rest: &[u8], conditions: &Conditions<'_>) {
        let is_last = self.request.skip(Command::of(message));
        let mut refusal = self.request.refusal.take();
        if let Some(refusal) = &mut refusal {
            refusal.has_begin |= self.effects_of(message, conditions) & BEGINS != 0;
            self.request.is_begin_refused |= refusal.has_begin;
            self.lexed = None;
        }
        if is_last {
            self.end_unit();
        }
        let Some(refusal) = refusal else {
            return;
        };
        if refusal.has_begin && message.bytes().len() + rest.len() >= PIECE {
            // The input is full, so nothing tells where the pipeline ends.
            self.end(&refusal.report);
        } else if !is_last {
            self.request.refusal = Some(refusal);
        } else if refusal.has_begin && !rest.is_empty() {
            self.refuse(&refusal.report);
            self.request.refusal = Some(refusal);
        }
    }
}
