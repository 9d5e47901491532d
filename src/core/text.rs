//! Text files in the encodings in which editors save them.
//!
//! Editors put a byte-order mark in front, Windows saves UTF-16, and `echo` ends a secret with a line break. None of that
//! is part of the text, so it is removed here, once for all readers of files.

use std::borrow::Cow;
use std::str::Utf8Error;

/// Continues a sentence about a text with a NUL byte, which is how UTF-16 without a byte-order mark looks when read as UTF-8.
pub const HAS_NUL: &str = "has a NUL byte (save the file as UTF-8)";

/// The text of a file in UTF-8, or in UTF-16 if a byte-order mark says so. Invalid bytes become U+FFFD.
///
/// This suits files whose comments may be in any encoding, such as bundles of certificates and lists of addresses.
#[must_use]
pub fn lossy(bytes: &[u8]) -> Cow<'_, str> {
    encoding_rs::UTF_8.decode(bytes).0
}

/// Like [`lossy`], for files in which every byte matters.
///
/// # Errors
/// Returned if any byte is invalid. The error names the first byte that is not UTF-8.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, Utf8Error> {
    match encoding_rs::UTF_8.decode(bytes) {
        (text, _, false) => Ok(text),
        // `encoding_rs` does not say where the error is.
        (_, _, true) => str::from_utf8(bytes).map(Cow::Borrowed),
    }
}

/// The secret without the line breaks at its end.
#[must_use]
pub fn secret(text: &str) -> &str {
    text.trim_end_matches(['\r', '\n'])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        let marked = format!("\u{feff}{text}");
        marked.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn the_same_text_is_read_from_every_way_to_save_it() {
        let text = "- café: 10.0.0.1\r\n# 𝄞\r\n";
        let ways = [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            utf16(text, u16::to_le_bytes),
            utf16(text, u16::to_be_bytes),
        ];
        for way in ways {
            assert_eq!(decode(&way).as_deref(), Ok(text), "{way:?}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn other_encodings_are_refused_where_they_show() {
        let other = b"caf\xe9 ";
        assert_eq!(decode(other).map_err(|error| error.valid_up_to()), Err(3));
        assert_eq!(lossy(other), "caf\u{fffd} ");
        assert!(decode(b"\xff\xfea\0b").is_err(), "half a character of UTF-16");
    }

    #[test]
    fn utf_16_without_a_mark_is_not_guessed() {
        assert_eq!(lossy(b"a\0b\0"), "a\0b\0");
    }

    #[test]
    fn a_secret_ends_before_its_line_break() {
        assert_eq!(secret("a b \r\n\n"), "a b ");
    }
}
