//! Keeps `currval` and `lastval` from giving another session's value, on a connection that has not got `DISCARD SEQUENCES`.
//!
//! That discard would waste the values which a sequence with `CACHE` has reserved, so it waits until a session calls one of the two. By
//! then it would take the session's own values away too. So the call goes through if it only asks for what the session has drawn
//! itself, which the text of a statement often shows, and the locks of an open transaction always do.

use super::Session;
use super::cleanup::Trace;
use super::exchange::{Owed, Unsynced};
use super::handover::DISCARD_SEQUENCES;
use super::inspection;
use super::link::Link;
use super::message::Status;
use super::supply::Lack;
use crate::effects::RECALLS;
use crate::frame::{self, Message};
use crate::sql::{Name, Traits};

/// `nextval` holds such a lock until its transaction ends.
const DRAWN: &str =
    "select relname from pg_catalog.pg_lock_status() join pg_catalog.pg_class on pg_class.oid = relation
where pid = pg_catalog.pg_backend_pid() and relkind = 'S' and mode = 'RowExclusiveLock'";

#[derive(Default)]
pub(super) struct ForeignValues {
    /// The sequences from which the session has certainly drawn on this connection.
    own: Vec<Name>,
    /// How many of them it had before its last statement.
    before: usize,
    /// It has run nothing since the server has listed its locks.
    has_asked: bool,
}

impl ForeignValues {
    /// Records the sequences from which a statement that begins to run is going to draw.
    pub(super) fn draws(&mut self, names: &[Name]) {
        (self.before, self.has_asked) = (self.own.len(), false);
        names.iter().for_each(|name| self.add(name));
    }

    /// Takes that back, because it has failed or affected no row.
    pub(super) fn may_not_have_drawn(&mut self) {
        self.own.truncate(self.before);
    }

    pub(super) fn take_locked(&mut self, row: Message<'_>) {
        frame::columns(row.content()).for_each(|name| self.add(name));
    }

    fn add(&mut self, name: &[u8]) {
        if self.own.iter().all(|own| **own != *name) {
            self.own.push(name.into());
        }
    }
}

impl Link {
    /// True if `lastval` cannot give another session's value.
    pub(super) fn has_own_last_value(&self) -> bool {
        self.foreign
            .as_ref()
            .is_none_or(|foreign| !foreign.own.is_empty())
    }

    /// Asks for the sequences of the open transaction, between two messages of the client.
    pub(super) fn ask_for_drawn(&mut self) {
        self.foreign
            .iter_mut()
            .for_each(|foreign| foreign.has_asked = true);
        self.run_aside(DRAWN, Owed::Drawn);
    }

    /// Hides the other sessions' values, between two messages of the client.
    pub(super) fn discard_sequences(&mut self) {
        self.run_aside(DISCARD_SEQUENCES, Owed::Discard);
    }

    /// Records that the server has done so.
    pub(super) fn has_discarded_sequences(&mut self) {
        self.foreign = None;
        self.record(Trace::SequencesDiscarded);
    }

    /// Runs a statement between two messages of the client. Its Execute is `owed`.
    pub(super) fn run_aside(&mut self, statement: &str, owed: Owed) {
        inspection::run(&mut self.peer.output, statement, &[]);
        self.exchange.expect_aside(inspection::MESSAGES_OF_RUN - 2);
        self.exchange.expect(owed);
        self.exchange.expect_aside(1);
    }
}

impl Session {
    /// Succeeds unless a statement could get the value of another session. `bind` is the content of its Bind, if it has one.
    pub(super) fn check_recalls(&self, link: &Link, traits: &Traits, bind: &[u8]) -> Result<(), Lack> {
        let Some(foreign) = link.foreign.as_ref().filter(|_| traits.has(RECALLS)) else {
            return Ok(());
        };
        let has_transaction = self.status == Status::Open || link.exchange.unsynced() == Unsynced::Work;
        match self.status {
            // They show whether its last statement has drawn a value.
            _ if link.exchange.owes_client() => Err(Lack::Responses),
            _ if traits.recalls_only(&foreign.own, bind) => Ok(()),
            Status::Failed if traits.statements == 1 => Ok(()),
            _ if has_transaction && !foreign.has_asked => Err(Lack::Drawn),
            _ => Err(Lack::Sequences),
        }
    }
}
