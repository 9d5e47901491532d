//! `pg_cancel_backend` and `pg_terminate_backend` with a process ID that a pool has given out at a login.
//!
//! The statement goes to the server as it is, which checks that the role may call the function, and then warns that it has no such
//! process. At that moment the shell looks for a session with this ID. If there is one, the client gets `true` and no warning.

use super::message::Response;
use super::{Conditions, PIECE, Session};
use crate::Signal;
use crate::effects::SIGNALS;
use crate::frame::Message;

/// How far the running statement's signal has got.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Signalling {
    /// There is none, or the server's own result applies.
    #[default]
    No,
    /// The server has not yet made the call.
    Expected(Signal),
    Delivered,
}

impl Session {
    /// Says that the shell has found the session for the signal in the news. Either way it has to advance this session again.
    pub const fn confirm_signal(&mut self) {
        self.signalling = Signalling::Delivered;
    }

    /// True if the request that waits for a connection sends a signal, which may be what frees one.
    pub fn waits_to_signal(&mut self, conditions: &Conditions<'_>) -> bool {
        let input = std::mem::take(&mut self.client.input);
        let signals = matches!(Message::first(&input, PIECE), Ok(Some(first)) if first.missing() == 0
            && self.effects_of(first, conditions) & SIGNALS != 0);
        self.client.input = input;
        signals
    }

    /// Takes a notice or the row of such a statement. Returns false if that has to wait for the shell.
    pub(super) fn take_signal_result(&mut self, message: Message<'_>) -> bool {
        if let Signalling::Expected(signal) = self.signalling {
            (self.news.signal, self.signalling) = (Some(signal), Signalling::No);
            return false;
        }
        if Response::of(message) == Response::Row {
            let is_binary = matches!(message.content().last(), Some(0 | 1));
            let value: &[u8] = if is_binary { &[1] } else { b"t" };
            Response::Row.write(&mut self.client.output, &[&[0, 1, 0, 0, 0, 1], value]);
            self.signalling = Signalling::No;
        }
        true
    }
}
