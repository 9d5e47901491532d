//! Requests that the proxy answers with an error, and that no server sees.
//!
//! Invariant: a refused `BEGIN` ends its session. A server never refuses one, so many clients do not look at the result, and their
//! next statements would each be committed on their own.

use super::client::Refusal;
use super::message::Command;
use super::{Conditions, Session};
use crate::Report;
use crate::effects::BEGINS;
use crate::frame::Message;

impl Session {
    /// Answers the next request with an error. The session goes on, unless that request would have begun a transaction.
    pub fn refuse(&mut self, report: &Report) {
        let refusal = (!self.has_transaction()).then(|| {
            Box::new(Refusal {
                report: report.clone(),
                is_sent: false,
            })
        });
        if refusal.is_none() {
            report.write_error(&mut self.client.output);
            self.fail_transaction();
        }
        self.request.begin_skipping(refusal);
        (self.lexed, self.next) = (None, 0);
    }

    /// Drops the rest of a request that has been answered.
    pub(super) fn skip_unit(&mut self) {
        self.request.begin_skipping(None);
        (self.lexed, self.next) = (None, 0);
    }

    /// Drops one message of the request.
    pub(super) fn skip(&mut self, message: Message<'_>, conditions: &Conditions<'_>) {
        let begins = self.request.refusal().is_some() && self.effects_of(message, conditions) & BEGINS != 0;
        self.lexed = None;
        if let Some(refusal) = self.request.refusal() {
            if begins {
                let report = refusal.report.clone();
                return self.end(&report);
            }
            if !std::mem::replace(&mut refusal.is_sent, true) {
                refusal.report.write_error(&mut self.client.output);
            }
        }
        if self.request.skip(Command::of(message)) {
            self.end_unit();
        }
    }
}
