//! Statements by which drivers cancel or end another session, such as `SELECT pg_cancel_backend($1)`.
//!
//! Only this plain form counts, because any other might not make the call, or might return something else than its result.

use super::Traits;
use super::set_config::index_of;
use super::token::Token;
use crate::effects::{Effects, SIGNALS};

/// What a client has asked the server to do to a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Signal {
    /// The ID that the client has named.
    pub process: u32,
    /// True for `pg_terminate_backend`.
    pub terminates: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum SignalCall {
    Bound(Signal),
    /// The process ID is the parameter with this index.
    Parameter {
        index: usize,
        terminates: bool,
    },
}

impl SignalCall {
    /// Reads what follows `SELECT`.
    fn of(tokens: &[Token<'_>]) -> Option<Self> {
        let tokens = match tokens {
            [star, from, rest @ ..] if star.is(&["*"]) && from.is(&["from"]) => rest,
            _ => tokens,
        };
        let tokens = match tokens {
            [schema, _dot, rest @ ..] if schema.is(&["pg_catalog"]) => rest,
            _ => tokens,
        };
        let [function, open, argument, rest @ ..] = tokens else {
            return None;
        };
        let terminates = function.is(&["pg_terminate_backend"]);
        if !(terminates || function.is(&["pg_cancel_backend"])) || !open.is(&["("]) {
            return None;
        }
        let rest = match rest {
            [colon, _, _type, rest @ ..] if colon.is(&[":"]) => rest,
            _ => rest,
        };
        let rest = match rest {
            [comma, _timeout, rest @ ..] if comma.is(&[","]) => rest,
            _ => rest,
        };
        let is_all = match rest {
            [close] | [close, _] => close.is(&[")"]),
            [close, word, _alias] => close.is(&[")"]) && word.is(&["as"]),
            _ => false,
        };
        match index_of(argument) {
            _ if !is_all => None,
            Some(index) => Some(Self::Parameter { index, terminates }),
            None => {
                let process = argument.text().trim_matches('\'').parse().ok()?;
                Some(Self::Bound(Signal { process, terminates }))
            }
        }
    }
}

/// The process IDs that a pool gives its clients have ten digits, so their text cannot be mistaken for a binary integer.
fn process_of(parameter: &[u8]) -> Option<u32> {
    match *parameter {
        [a, b, c, d] | [0, 0, 0, 0, a, b, c, d] => Some(u32::from_be_bytes([a, b, c, d])),
        _ => str::from_utf8(parameter).ok()?.parse().ok(),
    }
}

impl Traits {
    /// Returns the effect of a `SELECT` that sends a signal, and remembers the call.
    pub(super) fn signal_in(&mut self, select: &[Token<'_>]) -> Effects {
        SignalCall::of(select).map_or(0, |call| {
            self.changes.get_or_insert_default().signal = Some(call);
            SIGNALS
        })
    }

    pub(super) fn bind_signal(&mut self, parameters: &[Option<&[u8]>]) {
        if let Some(changes) = &mut self.changes
            && let Some(SignalCall::Parameter { index, terminates }) = changes.signal
        {
            let process = parameters.get(index).and_then(|value| process_of((*value)?));
            changes.signal = process.map(|process| SignalCall::Bound(Signal { process, terminates }));
        }
    }

    /// The signal that this text sends, if it has no other statement.
    pub(crate) fn signal(&self) -> Option<Signal> {
        match self.changes.as_ref()?.signal? {
            SignalCall::Bound(signal) if self.statements == 1 => Some(signal),
            _ => None,
        }
    }
}
