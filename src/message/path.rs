//! Normalisation of paths, for matching and for forwarding.
//!
//! A path that the rules of this proxy and a service interpret differently bypasses the rules: `//admin`, `/a/../admin` and
//! `/%61dmin` all reach `/admin` in most services. So a path is normalised *before* its route is looked up:
//!
//! - escapes of unreserved characters are decoded, the hex digits of all others become upper case (RFC 3986 section 6.2.2), and
//!   characters that a path may contain only as escapes are escaped: quotes, angle brackets, back-quotes, everything beyond
//!   ASCII, and a percent sign that begins no escape, as in `/50%-off`, which browsers send as it was typed;
//! - doubled slashes become one, then dot segments are resolved, including `%2e` (section 5.2.4); `..` above the root stays at
//!   the root;
//! - `%2F` and all other escapes stay: they are data, not separators.
//!
//! The service gets the path as it was sent wherever both mean the same, because signatures cover it and keys of object stores
//! contain doubled slashes. [`difference`] tells where they may not: dot segments are always resolved, and doubled slashes are
//! kept only if the same route matches every interpretation of the path ([`super::readings`]).
//!
//! Paths with more than one possible interpretation are refused: `%u0061`, which some services decode to a letter, `%00`, bytes
//! that are not allowed in a path, a backslash, and dot segments that appear only after a second decoding or without a path
//! parameter (`..%2f`, `%2e%2e%5c`, `..;`, `..%3b`).
//!
//! A path that is already normalised, as nearly every path is, is neither copied nor changed. The query is never changed:
//! [`check_query`] only refuses bytes that are not allowed there.
//!
//! Invariant: `normalise` is idempotent.

use percent_encoding::percent_encode_byte;
use std::borrow::Cow;

/// Reason why a path or query is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PathError {
    /// The path does not start with a slash.
    #[error("the path does not start with a slash")]
    NoSlash,
    /// `%u` and four hex digits, a non-standard escape.
    #[error("the path has an escape of the form %u0061, which not everybody reads")]
    BadEscape,
    /// `%00`.
    #[error("the path has an encoded NUL")]
    Nul,
    /// A control byte, a space, a backslash, a fragment or a question mark.
    #[error("the path or query has a character that must be percent-encoded")]
    Character,
    /// A dot segment after an encoded slash or backslash, or with a path parameter.
    #[error("the path hides a dot segment")]
    HiddenDots,
    /// A capture of a rewrite makes a dot segment.
    #[error("the rewritten path would have a dot segment")]
    RewrittenDots,
    /// A reading of the path belongs to another route, or to none.
    #[error("a service could read the escapes or semicolons of the path as the path of another route")]
    OtherRoute,
    /// The method in upper case belongs to another route, which restricts.
    #[error("a service could read the method in upper case, which belongs to another route")]
    MethodCase,
    /// The path has more readings than a login service is asked about.
    #[error("the path has too many readings to ask the login service about each")]
    TooManyReadings,
}

/// True if a path is normalised and has no other reading, as nearly every path is. If not, it needs a closer look.
#[inline]
pub fn is_simple(path: &str) -> bool {
    const SIMPLE: [bool; 256] = {
        let mut table = PLAIN;
        table[b';' as usize] = false;
        table
    };
    let mut previous = 0;
    path.starts_with('/')
        && path.bytes().all(|byte| {
            let begins_segment = std::mem::replace(&mut previous, byte) == b'/';
            SIMPLE[byte as usize] && !(begins_segment && matches!(byte, b'/' | b'.'))
        })
}

/// Normalises the path of a request; borrows it if it already is normalised.
///
/// The path is without query. `*` (`OPTIONS *`) is not a path: the caller forwards it unchanged.
///
/// # Errors
/// The path has no single interpretation; the request is to be answered with 400.
pub fn normalise(path: &str) -> Result<Cow<'_, str>, PathError> {
    if path.is_empty() {
        // RFC 9112 section 3.2.1: an empty path is sent as a slash.
        return Ok(Cow::Borrowed("/"));
    }
    if !path.starts_with('/') {
        return Err(PathError::NoSlash);
    }
    if is_plain(path.as_bytes())? {
        return Ok(Cow::Borrowed(path));
    }
    let resolved = resolve(&respell(path)?)?;
    // If all escapes could stay, the original bytes are forwarded.
    Ok(if resolved == path {
        Cow::Borrowed(path)
    } else {
        Cow::Owned(resolved)
    })
}

/// Difference between a path and its normalised form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PathDifference {
    /// At most in escapes: every service treats the two as equal.
    Escapes,
    /// In doubled slashes, which some services merge and others do not. Contains the path with them, but otherwise normalised.
    Slashes(String),
    /// In dot segments, which the client should have resolved.
    Dots,
}

/// Difference between a path that [`normalise`] accepts and its result.
pub fn difference(path: &str) -> PathDifference {
    let Ok(path) = respell(path) else {
        return PathDifference::Dots;
    };
    if path.split('/').any(|segment| matches!(segment, "." | "..")) {
        PathDifference::Dots
    } else if path.contains("//") {
        PathDifference::Slashes(path)
    } else {
        PathDifference::Escapes
    }
}

/// Both forms of the path of a request.
#[derive(Clone, Copy, Debug)]
pub struct Spellings<'a> {
    /// Normalised form, for matching.
    pub one: &'a str,
    /// Form that is forwarded.
    pub sent: &'a str,
}

impl<'a> Spellings<'a> {
    /// Part of the forwarded path after a prefix of the normalised one.
    pub(crate) fn behind(&self, prefix: &str) -> &'a str {
        // Without dot segments, both forms have the same segments in the same order.
        let segments = prefix.matches('/').count();
        let end = self.sent.match_indices('/').nth(segments);
        let (start, rest) = self.sent.split_at(end.map_or(self.sent.len(), |(at, _)| at));
        if start == prefix || respell(start).is_ok_and(|start| start == prefix) {
            rest
        } else {
            self.one.strip_prefix(prefix).unwrap_or(self.one)
        }
    }

    /// Path with its doubled slashes if they are forwarded, otherwise normalised; normalised in all other respects.
    pub fn with_slashes(&self) -> Cow<'a, str> {
        match self.sent.contains("//").then(|| difference(self.sent)) {
            Some(PathDifference::Slashes(doubled)) => Cow::Owned(doubled),
            Some(PathDifference::Escapes | PathDifference::Dots) | None => Cow::Borrowed(self.one),
        }
    }
}

impl<'a> From<&'a str> for Spellings<'a> {
    fn from(one: &'a str) -> Self {
        Self { one, sent: one }
    }
}

/// Path for the service after a rewrite: normalised, except for doubled slashes after the first segment.
///
/// # Errors
/// As [`normalise`].
pub(crate) fn forwardable(path: &str) -> Result<Cow<'_, str>, PathError> {
    let one = normalise(path)?;
    if matches!(one, Cow::Borrowed(_)) {
        return Ok(one);
    }
    Ok(match difference(path) {
        PathDifference::Slashes(doubled) => Cow::Owned(single_start(doubled)),
        PathDifference::Escapes | PathDifference::Dots => one,
    })
}

/// Reduces several slashes at the start to one, because otherwise the first segment would be taken for a host.
pub(super) fn single_start(mut path: String) -> String {
    let slashes = path.len() - path.trim_start_matches('/').len();
    path.drain(1..slashes.max(1));
    path
}

/// Refuses a query with bytes that are not allowed there. Escapes are left to the service.
///
/// # Errors
/// The request is to be answered with 400.
pub(crate) fn check_query(query: &str) -> Result<(), PathError> {
    // Quotes, backslashes and braces are invalid in a query but common, and no rule of this proxy depends on them.
    if query.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#') {
        Ok(())
    } else {
        Err(PathError::Character)
    }
}

/// Characters that are accepted unescaped in a path. `[ ] { } | ^` are outside the grammar, but browsers and tools send them and
/// all services treat them alike.
const PLAIN: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0x21;
    while byte < 0x7f {
        table[byte] = !matches!(byte as u8, b'"' | b'#' | b'%' | b'<' | b'>' | b'?' | b'\\' | b'`');
        byte += 1;
    }
    table
};

/// True for bytes that a normalised path contains unescaped.
pub(super) const fn is_plain_byte(byte: u8) -> bool {
    PLAIN[byte as usize]
}

/// True for bytes that are refused in every path.
const fn is_refused(byte: u8) -> bool {
    byte <= b' ' || matches!(byte, b'#' | b'?' | b'\\' | 0x7f)
}

/// True if there is nothing to normalise; refuses invalid bytes.
fn is_plain(path: &[u8]) -> Result<bool, PathError> {
    let mut plain = true;
    let mut previous = 0;
    for &byte in path {
        if !PLAIN[byte as usize] {
            if is_refused(byte) {
                return Err(PathError::Character);
            }
            plain = false;
        }
        // A segment that is empty or starts with a dot needs a closer look.
        plain &= previous != b'/' || (byte != b'/' && byte != b'.');
        previous = byte;
    }
    Ok(plain)
}

/// Decodes escapes of letters, digits and `-._~`, writes the hex digits of the others in upper case, and escapes all characters
/// that are not plain.
fn respell(path: &str) -> Result<String, PathError> {
    let mut out = String::with_capacity(path.len() + 16);
    let mut rest = path.as_bytes();
    while let Some((&byte, behind)) = rest.split_first() {
        rest = behind;
        let escaped = match byte {
            b'%' => {
                if let [b'u' | b'U', digits @ ..] = rest
                    && digits
                        .iter()
                        .take_while(|digit| digit.is_ascii_hexdigit())
                        .count()
                        >= 4
                {
                    return Err(PathError::BadEscape);
                }
                match escape(rest) {
                    None => b'%',
                    Some((0, _)) => return Err(PathError::Nul),
                    Some((byte, behind)) => {
                        rest = behind;
                        if byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~') {
                            out.push(byte as char);
                            continue;
                        }
                        byte
                    }
                }
            }
            byte if PLAIN[byte as usize] => {
                out.push(byte as char);
                continue;
            }
            byte => byte,
        };
        out.push_str(percent_encode_byte(escaped));
    }
    Ok(out)
}

/// The normalised path that names a file or folder below a root.
#[must_use]
pub fn of_file_name(name: &str) -> String {
    let mut path = String::with_capacity(name.len() + 1);
    path.push('/');
    for byte in name.bytes() {
        match is_plain_byte(byte) {
            true => path.push(byte as char),
            false => path.push_str(percent_encode_byte(byte)),
        }
    }
    path
}

/// Decodes all escapes, as often as any server does.
pub fn fully_decoded(path: &str) -> String {
    let once: Vec<u8> = percent_encoding::percent_decode_str(path).collect();
    let twice = percent_encoding::percent_decode(&once);
    twice.decode_utf8_lossy().into_owned()
}

/// Number of dot segments in a path, escaped or not.
pub(super) fn dot_segments(path: &str) -> Result<usize, PathError> {
    let path = respell(path)?;
    Ok(path
        .split('/')
        .filter(|segment| matches!(*segment, "." | ".."))
        .count())
}

/// Decodes the two hex digits after a percent sign; returns the byte and the rest, or `None` without two digits.
pub(super) fn escape(text: &[u8]) -> Option<(u8, &[u8])> {
    let [high, low, behind @ ..] = text else {
        return None;
    };
    let hex = |digit: u8| (digit as char).to_digit(16).map(|value| value as u8);
    Some((hex(*high)? << 4 | hex(*low)?, behind))
}

/// Removes empty segments, then dot segments.
fn resolve(path: &str) -> Result<String, PathError> {
    let mut out = String::with_capacity(path.len());
    let mut segments = path.split('/').skip(1).peekable();
    while let Some(segment) = segments.next() {
        let last = segments.peek().is_none();
        match segment {
            "" | "." => {}
            ".." => out.truncate(out.rfind('/').unwrap_or(0)),
            _ if hides_dots(segment) => return Err(PathError::HiddenDots),
            _ => {
                out.push('/');
                out.push_str(segment);
                continue;
            }
        }
        if last {
            // "/a/", "/a/." and "/a/b/.." are directories: the slash stays.
            out.push('/');
        }
    }
    Ok(out)
}

/// True if the segment becomes a dot segment by a second decoding, or without its path parameter.
fn hides_dots(segment: &str) -> bool {
    let is_dots = |part: &str| {
        let name = part.split_once(';').map_or(part, |(name, _)| name);
        matches!(name, "." | "..")
    };
    if !segment.contains('%') {
        return is_dots(segment);
    }
    // A hidden dot segment needs a dot, or an escape that finally decodes to one.
    if !segment.contains('.') && !segment.contains("%25") {
        return false;
    }
    // Hex digits are upper case by now. `%25` is a percent sign: `%252e` and `%252F` are the second decoding.
    let twice = segment
        .replace("%25", "%")
        .replace("%2e", ".")
        .replace("%2E", ".");
    let encoded = [
        ("%2F", "/"),
        ("%2f", "/"),
        ("%5C", "/"),
        ("%5c", "/"),
        ("%3B", ";"),
        ("%3b", ";"),
    ];
    encoded
        .iter()
        .fold(twice, |text, (escape, plain)| text.replace(escape, plain))
        .split('/')
        .any(is_dots)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_path_in_its_one_spelling_is_borrowed() {
        for path in [
            "/",
            "/a",
            "/a/b/",
            "/a.b/..c/d..",
            "/caf%C3%A9",
            "/a%2Fb",
            "/a%20b",
            "/~x/;p=1,2/(y)",
            "/...",
            "/.well-known/x",
        ] {
            assert_eq!(normalise(path), Ok(Cow::Borrowed(path)));
            assert!(matches!(normalise(path), Ok(Cow::Borrowed(_))), "{path}");
        }
        assert_eq!(normalise("").unwrap(), "/");
    }

    #[test]
    fn other_spellings_become_it() {
        for (path, one) in [
            ("//", "/"),
            ("//admin", "/admin"),
            ("/a//b///c", "/a/b/c"),
            ("/a/./b", "/a/b"),
            ("/a/../b", "/b"),
            ("/a//../b", "/b"),
            ("/a/b/..", "/a/"),
            ("/a/b/../", "/a/"),
            ("/a/.", "/a/"),
            ("/..", "/"),
            ("/../../etc/passwd", "/etc/passwd"),
            ("/%2e%2E/x", "/x"),
            ("/a/.%2e/b", "/b"),
            ("/%61dmin", "/admin"),
            ("/%7Euser", "/~user"),
            ("/a%2fb", "/a%2Fb"),
            ("/a%5cb", "/a%5Cb"),
            ("/x%c3%a9", "/x%C3%A9"),
            ("/x\u{e9}", "/x%C3%A9"),
            ("/a\"<b>`", "/a%22%3Cb%3E%60"),
            ("/%", "/%25"),
            ("/%2", "/%252"),
            ("/50%-off", "/50%25-off"),
            ("/%zz/%up/%\u{e9}", "/%25zz/%25up/%25%C3%A9"),
        ] {
            assert_eq!(normalise(path).as_deref(), Ok(one), "{path}");
        }
    }

    #[test]
    fn what_has_no_single_reading_is_refused() {
        use PathError::*;
        for (path, why) in [
            ("a", NoSlash),
            ("*", NoSlash),
            ("http://x/", NoSlash),
            ("/%u0061dmin", BadEscape),
            ("/a%U002f", BadEscape),
            ("/a%00b", Nul),
            ("/a b", Character),
            ("/a\tb", Character),
            ("/a\u{7f}", Character),
            ("/a\\b", Character),
            ("/a#b", Character),
            ("/a?b", Character),
            ("/..%2fadmin", HiddenDots),
            ("/a/%2e%2e%2Fadmin", HiddenDots),
            ("/a%2f..%2fb", HiddenDots),
            ("/..%5cx", HiddenDots),
            ("/..;/admin", HiddenDots),
            ("/a/..;x=1/b", HiddenDots),
            ("/%252e%252e/x", HiddenDots),
            ("/%%32e%%32%65/x", HiddenDots),
            ("/..%252fx", HiddenDots),
            ("/..%3Bx/admin", HiddenDots),
            ("/..%253bx/admin", HiddenDots),
        ] {
            assert_eq!(normalise(path), Err(why), "{path}");
        }
    }

    #[test]
    fn where_spellings_differ_decides_which_goes_on() {
        let slashes = |path: &str| PathDifference::Slashes(path.to_owned());
        for (path, difference_is) in [
            ("/%61/x%c3%a9\"", PathDifference::Escapes),
            ("/bucket//%6bey%2f", slashes("/bucket//key%2F")),
            ("//host/admin", slashes("//host/admin")),
            ("/a/%2E/b", PathDifference::Dots),
            ("/a//../b", PathDifference::Dots),
        ] {
            assert_eq!(difference(path), difference_is, "{path}");
        }
    }

    #[test]
    fn what_follows_a_prefix_is_found_in_the_spelling_that_was_sent() {
        for (one, sent, prefix, rest) in [
            ("/api/a/b", "/api/a//b", "/api", "/a//b"),
            ("/api/a", "/%61pi/%61", "/api", "/%61"),
            ("/api", "/api", "/api", ""),
            ("/a/b", "/a//b", "", "/a//b"),
            // The prefix itself was spelled with a doubled slash.
            ("/a/b/c", "/a//b//c", "/a/b", "/c"),
        ] {
            assert_eq!(Spellings { one, sent }.behind(prefix), rest, "{sent}");
        }
    }

    #[test]
    fn what_a_rewrite_makes_never_begins_with_a_host() {
        for (path, made) in [
            ("/a//b", "/a//b"),
            ("//a//b", "/a//b"),
            ("///", "/"),
            ("/a//../b", "/b"),
        ] {
            assert_eq!(forwardable(path).unwrap(), made, "{path}");
        }
    }

    #[test]
    fn a_query_is_only_looked_at() {
        assert_eq!(check_query("a=1&b=%zz&c=[]{}|\\\"//../"), Ok(()));
        assert_eq!(check_query("a b"), Err(PathError::Character));
        assert_eq!(check_query("a\u{e9}"), Err(PathError::Character));
        assert_eq!(check_query("a#b"), Err(PathError::Character));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn normalising_twice_changes_nothing(path in "/([a-cA./;%]|%2[eEfF5]|%5[cC]|%25|%61|[é\\\\]){0,12}") {
            if let Ok(once) = normalise(&path) {
                prop_assert!(once.starts_with('/'));
                prop_assert!(!once.contains("//"));
                prop_assert!(!once.split('/').any(|segment| segment == "." || segment == ".."));
                let twice = normalise(&once);
                prop_assert_eq!(twice.as_deref(), Ok(&*once));
                prop_assert!(matches!(twice, Ok(Cow::Borrowed(_))));
            }
        }

        #[test]
        fn a_simple_path_needs_no_closer_look(path in "/?[a./;%2F\\\\ ]{0,8}") {
            if is_simple(&path) {
                prop_assert_eq!(normalise(&path), Ok(Cow::Borrowed(&*path)));
                prop_assert!(super::super::readings::of(&path).is_empty());
            }
        }

        #[test]
        fn no_text_can_disturb_it(path in ".{0,60}") {
            drop(normalise(&path));
        }
    }
}
