//! The end of a text that is too long to be analysed.
//!
//! The server can be asked for everything that it leaves, except for a custom setting whose name the proxy does not know. So the
//! text is searched, as it streams past, for anything that may set one. A false match only pins the session.

use std::sync::LazyLock;

use regex::bytes::Regex;

/// Bytes that are searched again together with the next piece, which is more than a match needs.
const OVERLAP: usize = 1024;

static CUSTOM_SETTING: LazyLock<Option<Regex>> = LazyLock::new(|| {
    let (word, gap) = (r#"[\w"$&\x80-\xff]+"#, r"/\*|--|\s{64}");
    let name = format!(r"{word}(\s*\.\s*{word})+\s*(=|\bto\b)|{word}(\s*\.\s*{word})*[\s.]*({gap})");
    Regex::new(&format!(
        r"(?i-u)\bset_config\b|\bset\b\s*(session\b\s*)?({gap}|{name})"
    ))
    .ok()
});

pub(crate) struct Tail(Vec<u8>);

impl Tail {
    /// Begins behind the part that was analysed, whose last statement may be cut off.
    pub(crate) fn after(head: &[u8]) -> Self {
        Self(head[head.len().saturating_sub(OVERLAP)..].into())
    }

    /// Takes the next piece, and returns true if that may set a custom setting.
    pub(crate) fn may_set(&mut self, piece: &[u8]) -> bool {
        self.0.drain(..self.0.len().saturating_sub(OVERLAP));
        self.0.extend_from_slice(piece);
        CUSTOM_SETTING
            .as_ref()
            .is_none_or(|pattern| pattern.is_match(&self.0))
    }
}
