//! The values that a server reports by itself.

use crate::frame::{self, Message};
use crate::sql::Name;

/// Settings by which clients write and read values. Every server gets those that the client was told.
pub(super) const FORMATS: [&[u8]; 5] = [
    b"client_encoding",
    b"standard_conforming_strings",
    b"DateStyle",
    b"IntervalStyle",
    b"TimeZone",
];

/// What a server has said at the login.
#[derive(Clone, Default)]
pub struct Greeting {
    pub(super) formats: [Name; FORMATS.len()],
    key: Name,
    is_standby: bool,
}

impl Greeting {
    /// Takes note of a message.
    pub fn note(&mut self, message: Message<'_>) {
        let mut content = message.content();
        match message.kind() {
            b'K' => self.key = content.into(),
            b'S' => {
                let (name, value) = (frame::text(&mut content), frame::text(&mut content));
                self.is_standby |= (name, value) == (b"in_hot_standby", b"on");
                if let Some(index) = FORMATS.iter().position(|known| *known == name) {
                    self.formats[index] = value.into();
                }
            }
            _ => {}
        }
    }

    /// Process ID and secret, for a cancel.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// True if the server was in recovery. Those before version 14 do not tell.
    #[must_use]
    pub const fn is_standby(&self) -> bool {
        self.is_standby
    }

    /// True if the lexer reads a text as the server does.
    pub(super) fn can_lex(&self, text: &[u8]) -> bool {
        let [encoding, standard_strings, ..] = &self.formats;
        (&**encoding == b"UTF8" || text.is_ascii())
            && (&**standard_strings == b"on" || !text.contains(&b'\\'))
    }
}
