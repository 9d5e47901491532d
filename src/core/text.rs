//! Text files in the encodings in which editors save them.
//!
//! Editors put a byte-order mark in front, Windows saves UTF-16, and `echo` ends a secret with a line break. None of that
//! is part of the text, so it is removed here, once for all readers of files.

use std::borrow::Cow;
use std::str::Utf8Error;

/// The text of a file in UTF-8 or UTF-16, without its byte-order mark.
///
/// # Errors
/// Returned for bytes that are neither UTF-8 nor UTF-16.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, Utf8Error> {
    match utf8(bytes) {
        Cow::Borrowed(bytes) => std::str::from_utf8(bytes).map(Cow::Borrowed),
        Cow::Owned(bytes) => String::from_utf8(bytes)
            .map(Cow::Owned)
            .map_err(|error| error.utf8_error()),
    }
}

/// Like [`decode`], for files that may contain other bytes too, such as bundles of certificates with remarks in any
/// encoding. Bytes that are neither UTF-8 nor UTF-16 stay as they are.
#[must_use]
pub fn utf8(bytes: &[u8]) -> Cow<'_, [u8]> {
    match bytes {
        [0xef, 0xbb, 0xbf, rest @ ..] => Cow::Borrowed(rest),
        [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes),
        // Without a mark: texts begin with an ASCII character, and none has a zero byte.
        [1..=0x7f, 0, ..] => wide(bytes, u16::from_le_bytes),
        [0, 1..=0x7f, ..] => wide(bytes, u16::from_be_bytes),
        _ => Cow::Borrowed(bytes),
    }
}

fn wide(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Cow<'_, [u8]> {
    let (pairs, _half) = bytes.as_chunks::<2>();
    let text: String = char::decode_utf16(pairs.iter().map(|pair| unit(*pair)))
        .map(|found| found.unwrap_or(char::REPLACEMENT_CHARACTER))
        .collect();
    Cow::Owned(text.into_bytes())
}

/// The secret without the line breaks at its end.
#[must_use]
pub fn secret(text: &str) -> &str {
    text.trim_end_matches(['\r', '\n'])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, mark: bool, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        let mark = mark.then_some('\u{feff}');
        let text: String = mark.into_iter().chain(text.chars()).collect();
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn the_same_text_is_read_from_every_way_to_save_it() {
        let text = "- café: 10.0.0.1\r\n# 𝄞\r\n";
        let ways = [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            utf16(text, true, u16::to_le_bytes),
            utf16(text, true, u16::to_be_bytes),
            utf16(text, false, u16::to_le_bytes),
            utf16(text, false, u16::to_be_bytes),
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
        assert_eq!(*utf8(other), *other);
    }

    #[test]
    fn a_secret_ends_before_its_line_break() {
        assert_eq!(secret("a b \r\n\n"), "a b ");
    }
}
