//! Headers of a forwarded message, kept as the lines in which they arrived.
//!
//! A proxy reads few headers and passes on the rest, so [`Headers`] is one buffer of lines with a list of their places. Removing
//! a header removes its place, adding one appends a line, and writing copies neighbouring lines at once. Order and spelling
//! survive. A lookup by name walks the list; the names that every request asks for have a bit ([`HeaderFlags`]). An
//! `http::HeaderMap` is made only for libraries that need one.
//!
//! Invariant: every listed line is `name: value\r\n`, with a token as the name and no control byte but the tab in the value.

pub mod cookie;
pub mod date;
mod flags;
mod lines;
mod map;
mod parse;
mod search;
pub mod spelling;
#[cfg(test)]
mod tests;
mod value;

pub use flags::HeaderFlags;
pub use lines::{HeaderLine, Headers};
pub use map::AnyHeaders;
pub use parse::{LineError, MessageKind, is_token};
pub use value::{AsValue, TextValue, ValueRef, is_text, trim};
