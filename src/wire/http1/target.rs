//! Request targets with bytes that `http::Uri` does not accept.
//!
//! Many tools do not escape their targets: queries of Prometheus and Elasticsearch are full of quotes, and paths contain names in
//! all languages. RFC 3986 wants these bytes percent-encoded, but services accept them either way. So such a target is stored
//! twice: percent-encoded as the `Uri`, which all decisions use, and as [`WrittenTarget`], which is sent to the service.
//!
//! Invariant: no accepted byte ends a target or a line for any parser. Bytes outside ASCII must be UTF-8, because a lone 0x85 or
//! 0xA0 is white space to servers that read Latin-1, and would be cut off.

use std::borrow::Cow;

/// Path and query of a request as they arrived, where its `Uri` spells them differently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WrittenTarget(Box<str>);

impl WrittenTarget {
    /// Path and query.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Converts path and query to the form that a `Uri` accepts, and keeps them as they arrived. `None` for bytes that no target may
/// contain: a control, a space, a fragment, an incomplete character, or a backslash in the path, which some servers read as a
/// slash.
pub fn read(target: &[u8]) -> Option<(Vec<u8>, WrittenTarget)> {
    read_with(target, false)
}

/// As [`read`]. A backslash that is taken stays in both forms, as it does in HTTP/2, so that normalisation sees it.
pub(crate) fn read_with(target: &[u8], takes_backslashes: bool) -> Option<(Vec<u8>, WrittenTarget)> {
    let query = target
        .iter()
        .position(|&byte| byte == b'?')
        .unwrap_or(target.len());
    let is_refused = |(at, &byte): (usize, &u8)| {
        byte <= b' ' || byte == 0x7f || byte == b'#' || (byte == b'\\' && at < query && !takes_backslashes)
    };
    if target.iter().enumerate().any(is_refused) {
        return None;
    }
    let written = WrittenTarget(std::str::from_utf8(target).ok()?.into());
    Some((encoded(target).into_owned(), written))
}

/// Percent-encodes the bytes of path and query that RFC 3986 does not allow and that a `Uri` refuses.
pub fn encoded(target: &[u8]) -> Cow<'_, [u8]> {
    let mut is_query = false;
    let mut is_encoded = |byte: u8| {
        is_query |= byte == b'?';
        !byte.is_ascii_graphic() || matches!(byte, b'"' | b'<' | b'>') || (byte == b'`' && !is_query)
    };
    let Some(first) = target.iter().position(|&byte| is_encoded(byte)) else {
        return Cow::Borrowed(target);
    };
    let (start, rest) = target.split_at(first);
    let mut out = start.to_vec();
    for &byte in rest {
        if is_encoded(byte) {
            out.extend(percent_encoding::percent_encode_byte(byte).bytes());
        } else {
            out.push(byte);
        }
    }
    Cow::Owned(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(target: &[u8]) -> Option<(String, String)> {
        let (encoded, written) = read(target)?;
        Some((String::from_utf8(encoded).unwrap(), written.as_str().to_owned()))
    }

    #[test]
    fn a_target_is_carried_in_both_spellings() {
        for (target, encoded) in [
            ("/q?up{job=\"a\"}", "/q?up{job=%22a%22}"),
            ("/<a>`?<b>`", "/%3Ca%3E%60?%3Cb%3E`"),
            ("/caf\u{e9}?\u{fc}", "/caf%C3%A9?%C3%BC"),
            ("/%3c\"", "/%3c%22"),
        ] {
            let expected = (encoded.to_owned(), target.to_owned());
            assert_eq!(of(target.as_bytes()), Some(expected), "{target}");
        }
    }

    #[test]
    fn what_ends_a_target_for_some_reader_is_refused() {
        for target in [
            "/a b\"",
            "/\"\t",
            "/\"\r\n",
            "/\"\0",
            "/\"\u{7f}",
            "/\"#a",
            "/\"\\a",
            "/?\"#",
        ] {
            assert_eq!(of(target.as_bytes()), None, "{target:?}");
        }
        assert!(of(b"/admin\xa0").is_none());
        assert!(of(b"/\"?\\").is_some());
    }
}
