//! How long the client of a transaction waits, and what it gets if there is no result by then.
//!
//! Most clients take any 2xx for a success, but a running transaction can still be undone. Only a client that knows this gets 202.

use std::time::Duration;

use bellwether_headers::Headers;
use bellwether_message::repeatable::{IDEMPOTENCY_KEY, sender_forbids_repetition};
use bellwether_snapshot::transaction::TransactionRoute;

/// Time after the deadline for the `confirm` or `undo` requests. If they need longer, the transaction is stuck.
const SETTLING: Duration = Duration::from_secs(30);

/// Kind of client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Patience {
    /// It needs the result, and otherwise gets 504.
    Waits,
    /// It takes a 202, and asks again.
    Polls,
}

impl Patience {
    pub(super) fn of(headers: &Headers) -> Self {
        match prefers_async(headers) || is_step(headers) {
            true => Self::Polls,
            false => Self::Waits,
        }
    }

    /// Longest wait for the result.
    pub(super) fn wait(self, transaction: &TransactionRoute) -> Duration {
        match self {
            Self::Waits => Duration::from_millis(transaction.plan.deadline_ms) + SETTLING,
            Self::Polls => transaction.wait,
        }
    }
}

/// True for `Prefer: respond-async` (RFC 7240 section 4.1), also among other preferences.
fn prefers_async(headers: &Headers) -> bool {
    headers.get_all("prefer").any(|value| {
        let preferences = value.as_bytes().split(|byte| *byte == b',');
        preferences
            .filter_map(|preference| preference.split(|byte| *byte == b';').next())
            .any(|name| name.trim_ascii().eq_ignore_ascii_case(b"respond-async"))
    })
}

/// True for a step of another Bellwether's transaction, by the two of its headers that arrive from any peer. A step cannot send
/// `Prefer`, because an ordinary service that obeyed it would seem to have finished.
fn is_step(headers: &Headers) -> bool {
    sender_forbids_repetition(headers)
        && headers.get(IDEMPOTENCY_KEY).is_some_and(|key| {
            ["-do", "-confirm", "-undo"]
                .iter()
                .any(|verb| key.as_bytes().ends_with(verb.as_bytes()))
        })
}
