//! A transaction for which the pool had no connection. It fails as on a server: not at its `BEGIN`, and until the client ends it.
//!
//! psql goes on after an error. After a refused `BEGIN` it would commit each statement of its script, even before a `ROLLBACK`.

use bytes::Buf as _;

use super::{Conditions, PIECE, Session};
use crate::effects::BEGINS;
use crate::frame::{self, Message};
use crate::sql::{Control, Kind, Traits};
use crate::{Catalog, Report};

const ABORTED: Report = Report::fixed(
    "25P02",
    "current transaction is aborted, commands ignored until end of transaction block",
    "It has got no connection. Roll it back, and repeat it.",
);

pub(super) enum Unserved {
    /// Its first statement will get this error.
    Open(Box<Report>),
    Failed,
}

impl Session {
    pub(super) fn unserved(&self) -> Option<&Unserved> {
        self.lending.as_ref()?.unserved.as_ref()
    }

    pub(super) fn replace_unserved(&mut self, next: Option<Unserved>) -> Option<Unserved> {
        std::mem::replace(&mut self.lending.as_mut()?.unserved, next)
    }

    /// The transaction status that the client is told.
    pub(super) fn told_status(&self) -> u8 {
        match self.unserved() {
            None => self.status,
            Some(Unserved::Open(_)) => b'T',
            Some(Unserved::Failed) => b'E',
        }
    }

    /// Confirms a Query that is only a `BEGIN`, and keeps its error for the next statement. False for any other unit.
    pub(super) fn begin_unserved(&mut self, report: &Report) -> bool {
        if self.lending.is_none() || self.is_cancelled || self.told_status() != b'I' {
            return false;
        }
        let Ok(Some(query)) = Message::first(&self.client.input, PIECE) else {
            return false;
        };
        let catalog = Catalog::default();
        let begins = (self.single_statement(query, &Conditions::new(&catalog)))
            .is_some_and(|traits| traits.kind == Kind::Neutral && traits.has(BEGINS));
        if begins {
            self.client.input.advance(query.bytes().len());
            self.replace_unserved(Some(Unserved::Open(Box::new(report.clone()))));
            self.confirm(b"BEGIN\0");
        }
        begins
    }

    /// Answers the unit that begins with this message. True if it is confirmed, and false if it is refused.
    pub(super) fn answer_unserved(&mut self, message: Message<'_>, conditions: &Conditions<'_>) -> bool {
        let traits = self.single_statement(message, conditions).unwrap_or_default();
        match self.replace_unserved(Some(Unserved::Failed)) {
            // Drivers count `SET TRANSACTION` as a part of `BEGIN`, and some do not roll back when that fails.
            open @ Some(Unserved::Open(_)) if traits.control == Some(Control::Sets) => {
                self.replace_unserved(open);
                self.confirm(b"SET\0");
            }
            Some(Unserved::Open(report)) => self.refuse(&report),
            _ if traits.control == Some(Control::Ends) => {
                self.replace_unserved(None);
                self.confirm(b"ROLLBACK\0");
            }
            _ => self.refuse(&ABORTED),
        }
        !self.is_refused()
    }

    fn single_statement(&self, message: Message<'_>, conditions: &Conditions<'_>) -> Option<Traits> {
        (message.kind() == b'Q' && message.missing() == 0)
            .then(|| self.traits_of(message, conditions))
            .filter(|traits| traits.statements == 1)
    }

    /// Answers a Query that no server sees.
    pub(super) fn confirm(&mut self, tag: &[u8]) {
        self.forget(b"");
        frame::write(&mut self.client.output, b'C', &[tag]);
        self.skip_unit();
        self.end_unit();
    }
}
