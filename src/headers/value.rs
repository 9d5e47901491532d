//! Checked values of headers.

use std::fmt;

use http::HeaderValue;

use crate::search;

/// Value of a header. Like [`HeaderValue`] it has no control byte but the tab, so it cannot end its line.
#[derive(Clone, Copy)]
pub struct ValueRef<'a> {
    pub(crate) bytes: &'a [u8],
    /// True for secrets, which stay out of logs and HPACK's table.
    pub(crate) is_sensitive: bool,
}

impl<'a> ValueRef<'a> {
    /// Checks bytes; none if no header may have them.
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Option<Self> {
        is_text(bytes).then_some(Self {
            bytes,
            is_sensitive: false,
        })
    }

    /// Bytes of the value.
    pub const fn as_bytes(self) -> &'a [u8] {
        self.bytes
    }

    /// The value as text; none unless it is ASCII.
    pub fn as_str(self) -> Option<&'a str> {
        str::from_utf8(self.bytes).ok().filter(|text| text.is_ascii())
    }

    /// True for an empty value.
    pub const fn is_empty(self) -> bool {
        self.bytes.is_empty()
    }

    /// True for a secret.
    pub const fn is_sensitive(self) -> bool {
        self.is_sensitive
    }

    /// Copies the value as text; none unless it is UTF-8.
    #[inline]
    pub fn to_text(self) -> Option<TextValue> {
        Some(TextValue(str::from_utf8(self.bytes).ok()?.into()))
    }

    /// Copies the value.
    pub fn to_value(self) -> HeaderValue {
        // Both types allow the same bytes, so the empty value is never used.
        let mut value =
            HeaderValue::from_bytes(self.bytes).unwrap_or_else(|_invalid| HeaderValue::from_static(""));
        value.set_sensitive(self.is_sensitive);
        value
    }
}

impl fmt::Debug for ValueRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_value().fmt(f)
    }
}

impl AsRef<[u8]> for ValueRef<'_> {
    fn as_ref(&self) -> &[u8] {
        self.bytes
    }
}

impl<T: AsRef<[u8]>> PartialEq<T> for ValueRef<'_> {
    fn eq(&self, other: &T) -> bool {
        self.bytes == other.as_ref()
    }
}

/// Value that is read as text and written as a header, without another check.
#[derive(Clone, Debug, Default)]
pub struct TextValue(std::rc::Rc<str>);

impl std::ops::Deref for TextValue {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

/// A checked value, owned or borrowed.
pub trait AsValue {
    /// Borrows the value.
    fn as_value(&self) -> ValueRef<'_>;
}

impl AsValue for ValueRef<'_> {
    fn as_value(&self) -> ValueRef<'_> {
        *self
    }
}

impl AsValue for HeaderValue {
    #[inline]
    fn as_value(&self) -> ValueRef<'_> {
        ValueRef {
            bytes: self.as_bytes(),
            is_sensitive: self.is_sensitive(),
        }
    }
}

impl AsValue for TextValue {
    fn as_value(&self) -> ValueRef<'_> {
        ValueRef {
            bytes: self.as_bytes(),
            is_sensitive: false,
        }
    }
}

impl<T: AsValue> AsValue for &T {
    #[inline]
    fn as_value(&self) -> ValueRef<'_> {
        (*self).as_value()
    }
}

/// True for visible characters, spaces, tabs and obs-text (RFC 9110 §5.5).
#[inline]
pub fn is_text(bytes: &[u8]) -> bool {
    search::is_short_text(bytes)
        || bytes
            .iter()
            .all(|&byte| !byte.is_ascii_control() || byte == b'\t')
}

/// Removes spaces and tabs at both ends (OWS, RFC 9110 §5.6.3).
#[inline]
pub fn trim(mut bytes: &[u8]) -> &[u8] {
    while let [b' ' | b'\t', rest @ ..] = bytes {
        bytes = rest;
    }
    while let [rest @ .., b' ' | b'\t'] = bytes {
        bytes = rest;
    }
    bytes
}
