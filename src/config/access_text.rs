//! The text of an access file, however it was saved, and how far its writer has got. Pure.

use std::sync::Arc;

use bellwether_core::text;

/// What ends a line in some editor or on some system. A reader that overlooked one would take the next line for part of a comment.
const OTHER_LINE_BREAKS: [char; 6] = ['\r', '\u{b}', '\u{c}', '\u{85}', '\u{2028}', '\u{2029}'];

/// How far the writer of a file had got when it was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The file has not changed for a while, so it counts as finished.
    Still,
    /// The file keeps changing, but a writer has closed or replaced it since the previous reading.
    Closed,
    /// The file has changed recently.
    Moving,
    /// A writer still has the file open, so even a long pause does not mean that it has finished.
    Open,
}

impl Progress {
    /// True if nothing more is expected of `last`, which follows the last line break. `earlier` is that of the previous reading.
    #[must_use]
    pub fn has_written(self, last: &str, earlier: &str) -> bool {
        match self {
            Self::Still => true,
            Self::Closed | Self::Moving => last.is_empty() || last == earlier,
            Self::Open => last.is_empty(),
        }
    }
}

/// The lines that end in a line break, and the rest.
#[must_use]
pub fn split_last_line(text: &str) -> (&str, &str) {
    text.split_at(text.rfind('\n').map_or(0, |at| at + 1))
}

/// Decodes a file, and ends each line with a line feed. Invalid bytes become U+FFFD, which does no harm in a comment.
#[must_use]
pub fn plain_text(bytes: &[u8]) -> Arc<str> {
    let text = text::lossy(bytes);
    // A long list is read several times a second while it grows, and these searches are much quicker than one by character.
    if text.is_ascii() && !b"\r\x0b\x0c".iter().any(|byte| text.as_bytes().contains(byte)) {
        return text.into();
    }
    let text = text.replace("\r\n", "\n").replace(OTHER_LINE_BREAKS, "\n");
    // Files that were joined with `cat` have a byte-order mark at the start of each part.
    text.replace("\n\u{feff}", "\n").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf_16_without_a_mark_admits_nobody_and_opens_no_blocklist() {
        use crate::access_files::AddressList;

        let earlier = AddressList::first("list", &Ok(plain_text(b"192.0.2.1\n")));
        for text in ["192.0.2.2", "192.0.2.2\n", "# banned\r\n192.0.2.2\r\n"] {
            for order in [u16::to_le_bytes, u16::to_be_bytes] {
                let bytes: Vec<u8> = text.encode_utf16().flat_map(order).collect();
                let list = earlier.next(&Ok(plain_text(&bytes)), Progress::Still);
                assert!(list.in_force().admitted.is_empty(), "{bytes:?}");
                assert!(!list.in_force().blocked.is_empty(), "{bytes:?}");
                assert_eq!(list.flaws()[0].kind.why(), text::HAS_NUL, "{bytes:?}");
            }
        }
    }

    #[test]
    fn every_way_to_save_a_list_gives_the_same_text() {
        let utf16: Vec<u8> = "\u{feff}# a\r\n1\r\n"
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        let ways = [
            "# a\n1\n",
            "# a\r1\r",
            "# a\u{2028}1\u{85}",
            "\u{feff}# a\r\n\u{feff}1\n",
        ];
        for way in ways.map(str::as_bytes).into_iter().chain([&utf16[..]]) {
            assert_eq!(&*plain_text(way), "# a\n1\n", "{way:?}");
        }
        assert_eq!(&*plain_text(b"1 # B\xfcro\x85 2"), "1 # B\u{fffd}ro\u{fffd} 2");
    }
}
