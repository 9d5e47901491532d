//! What the primary has got and not answered, for as long as another primary could take it instead.

use super::PIECE;
use super::message::{Response, ends_ready, is_fatal};
use crate::frame::Message;

#[derive(Default)]
pub(super) struct Unanswered {
    bytes: Vec<u8>,
    /// All of it is harmless, and the client has seen nothing of the answer.
    is_repeatable: bool,
    /// A statement that makes servers crash must not go round for ever.
    was_repeated: bool,
}

impl Unanswered {
    /// Begins anew, between two transactions.
    pub(super) fn begin(&mut self) {
        self.bytes.clear();
        self.is_repeatable = !self.was_repeated;
    }

    pub(super) const fn is_repeatable(&self) -> bool {
        self.is_repeatable && !self.bytes.is_empty()
    }

    pub(super) const fn wants_more(&self) -> bool {
        self.is_repeatable
    }

    pub(super) fn add(&mut self, message: Message<'_>, is_harmless: bool) {
        self.is_repeatable &=
            is_harmless && message.missing() == 0 && self.bytes.len() + message.bytes().len() <= PIECE;
        if self.is_repeatable {
            self.bytes.extend_from_slice(message.bytes());
        }
    }

    /// After a byte of the answer, or a cancel.
    pub(super) const fn give_up(&mut self) {
        (self.is_repeatable, self.was_repeated) = (false, false);
    }

    pub(super) fn take(&mut self) -> Option<Vec<u8>> {
        self.is_repeatable().then(|| {
            (self.is_repeatable, self.was_repeated) = (false, true);
            std::mem::take(&mut self.bytes)
        })
    }

    pub(super) fn shrink(&mut self) {
        if !self.is_repeatable() {
            self.bytes = Vec::new();
        }
    }

    /// Length of the beginning of an answer that the server has sent together with its last words.
    pub(super) fn broken_off(&self, input: &[u8]) -> usize {
        let mut length = 0;
        if self.is_repeatable() && !ends_ready(input) {
            while let Ok(Some(message)) = Message::first(&input[length..], PIECE) {
                match Response::of(message) {
                    _ if is_fatal(message) => return length,
                    Response::Parsed
                    | Response::Bound
                    | Response::Parameters
                    | Response::Columns
                    | Response::NoColumns
                    | Response::Row
                    | Response::Notice => length += message.bytes().len(),
                    _ => break,
                }
            }
        }
        0
    }
}
