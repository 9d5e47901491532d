//! The values that a server reports by itself.

use std::sync::Arc;

use bytes::BytesMut;

use super::login_values::LoginValues;
use super::message::Response;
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

pub(super) const APPLICATION: &[u8] = b"application_name";

/// What a server has said at the login.
#[derive(Clone, Default)]
pub struct Greeting {
    pub(super) formats: [Name; FORMATS.len()],
    key: Name,
    is_standby: bool,
    /// Contents of its `ParameterStatus` messages, each name once.
    reported: Vec<u8>,
    /// In a pool, what the login has got besides.
    pub login: Option<Arc<LoginValues>>,
}

impl Greeting {
    /// Takes note of a message.
    pub fn note(&mut self, message: Message<'_>) {
        let mut content = message.content();
        match Response::of(message) {
            Response::Key => self.key = content.into(),
            Response::Setting => {
                self.report(content);
                let (name, value) = (frame::text(&mut content), frame::text(&mut content));
                self.is_standby |= (name, value) == (b"in_hot_standby", b"on");
                if let Some(index) = FORMATS.iter().position(|known| *known == name) {
                    self.formats[index] = value.into();
                }
            }
            _ => {}
        }
    }

    pub(super) fn values(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = &self.reported[..];
        std::iter::from_fn(move || {
            (!rest.is_empty()).then(|| (frame::text(&mut rest), frame::text(&mut rest)))
        })
    }

    pub(super) fn value(&self, name: &[u8]) -> Option<&[u8]> {
        self.values()
            .find_map(|(known, value)| (known == name).then_some(value))
    }

    /// Takes note of the content of a `ParameterStatus`, but leaves the formats as they are.
    pub(super) fn report(&mut self, mut content: &[u8]) {
        let (name, value) = (frame::text(&mut content), frame::text(&mut content));
        let size = |(name, value): (&[u8], &[u8])| name.len() + value.len() + 2;
        let start: usize = self
            .values()
            .take_while(|(known, _)| *known != name)
            .map(size)
            .sum();
        let end = start + self.value(name).map_or(0, |old| size((name, old)));
        self.reported
            .splice(start..end, [name, &[0], value, &[0]].concat());
    }

    /// A `ParameterStatus` for each value that differs from what a client was told.
    pub(super) fn news_for(&self, told: &Self) -> BytesMut {
        let mut news = BytesMut::new();
        if self.reported != told.reported {
            for (name, value) in self
                .values()
                .filter(|(name, value)| told.value(name) != Some(value))
            {
                Response::Setting.write(&mut news, &[name, &[0], value, &[0]]);
            }
        }
        news
    }

    /// Process ID and secret, for a cancel.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// ID of the server's process.
    #[must_use]
    pub fn process(&self) -> u32 {
        self.key.first_chunk().map_or(0, |id| u32::from_be_bytes(*id))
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
