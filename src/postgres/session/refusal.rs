//! Units that the proxy answers with an error, and that no server sees.
//!
//! Invariant: nothing runs that was sent together with a refused `BEGIN`. A server never refuses that, so drivers do not wait for
//! its answer, and their next statement would be committed on its own.

use super::{Conditions, PIECE, Session, Unit};
use crate::Report;
use crate::effects::BEGINS;
use crate::frame::Message;
use crate::sql::Control;

pub(super) struct Refusal {
    report: Report,
    has_begin: bool,
}

impl Session {
    /// Answers the next unit with an error, or in a pool the one after its `BEGIN`. The session goes on.
    pub fn refuse(&mut self, report: &Report) {
        if self.begin_unserved(report) {
            return;
        }
        report.write(&mut self.client.output, b'E', b"ERROR");
        self.refusal = (self.told_status() == b'I').then(|| {
            Box::new(Refusal {
                report: report.clone(),
                has_begin: false,
            })
        });
        self.fail_transaction();
        self.skip_unit();
    }

    pub(super) const fn is_refused(&self) -> bool {
        matches!(self.unit, Unit::Refused(_))
    }

    pub(super) fn skip_unit(&mut self) {
        (self.unit, self.lexed, self.declined, self.is_cancelled) = (Unit::Refused(false), None, None, false);
        self.next = 0;
    }

    /// Drops a message of the unit. `rest` is what has come behind it.
    pub(super) fn skip(&mut self, message: Message<'_>, rest: &[u8], conditions: &Conditions<'_>) {
        if matches!(message.kind(), b'P' | b'B' | b'D' | b'E' | b'C') {
            self.unit = Unit::Refused(true);
        }
        if self.unserved().is_some() {
            if self.with_traits(message, conditions, |traits| traits.control) == Some(Some(Control::Ends)) {
                self.replace_unserved(None);
            }
            self.lexed = None;
        }
        let is_last = matches!(
            (message.kind(), &self.unit),
            (b'S', _) | (b'Q' | b'F', Unit::Refused(false))
        );
        if is_last {
            self.end_unit();
        }
        let Some(mut refusal) = self.refusal.take() else {
            return;
        };
        refusal.has_begin |= self.effects_of(message, conditions) & BEGINS != 0;
        self.lexed = None;
        if refusal.has_begin && message.bytes().len() + rest.len() >= PIECE {
            // The input is full, so nothing tells where the pipeline ends.
            self.end(&refusal.report);
        } else if !is_last {
            self.refusal = Some(refusal);
        } else if refusal.has_begin && !rest.is_empty() {
            self.refuse(&refusal.report);
            self.refusal = Some(refusal);
        }
    }
}
