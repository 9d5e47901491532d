//! SPIFFE IDs, and patterns for them and for other names with segments.
//!
//! `*` stands for one or more characters inside one segment, so a pattern matches only names with as many segments as it has.

use std::fmt;

/// Beginning of every ID.
pub const SCHEME: &str = "spiffe://";

/// True for the ID of a workload: it has a path, and none of the spellings that parsers of URIs read differently (SPIFFE-ID §2).
#[must_use]
pub fn is_workload_id(text: &str) -> bool {
    let parts = text.strip_prefix(SCHEME).and_then(|rest| rest.split_once('/'));
    parts.is_some_and(|(domain, path)| {
        is_word(domain)
            && !domain.contains(char::is_uppercase)
            && path
                .split('/')
                .all(|segment| is_word(segment) && !matches!(segment, "." | ".."))
    })
}

fn is_word(text: &str) -> bool {
    !text.is_empty()
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}

/// Pattern for the IDs of workloads, such as `spiffe://prod/ns/shop/sa/*`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdPattern(pub Box<str>);

impl IdPattern {
    /// Advice for a text that can match no ID; `None` for a usable pattern.
    #[must_use]
    pub fn mistake(text: &str) -> Option<&'static str> {
        if text.contains([' ', ',']) {
            return Some("write several names as a list");
        }
        let parts = text.split_once("://");
        let Some((scheme, rest)) = parts.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("spiffe")) else {
            return Some("write a SPIFFE ID such as `spiffe://prod/ns/shop/sa/*`");
        };
        let (domain, path) = rest.split_once('/').unwrap_or((rest, ""));
        if domain.is_empty() || path.split('/').any(str::is_empty) {
            Some("write the whole ID, with `*` for each segment that may vary: `spiffe://prod/ns/*/sa/*`")
        } else if scheme != "spiffe" || domain.contains(char::is_uppercase) {
            Some("write the scheme and the trust domain in lower case")
        } else if !is_workload_id(&text.replace('*', "x")) {
            Some("its segments are letters, digits, `.`, `-` and `_`, as in `spiffe://prod/ns/shop/sa/*`")
        } else {
            None
        }
    }

    /// True if there is an ID, and one of the patterns matches it.
    #[must_use]
    pub fn any_matches(patterns: &[Self], id: Option<&str>) -> bool {
        id.is_some_and(|id| patterns.iter().any(|pattern| matches(&pattern.0, id, b'/')))
    }
}

impl fmt::Display for IdPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// True if the pattern matches the name. If the name is a pattern too, true implies that it matches no further names.
#[must_use]
pub fn matches(pattern: &str, name: &str, separator: u8) -> bool {
    let mut pattern = pattern.as_bytes().split(|b| *b == separator);
    let mut segments = name.as_bytes().split(|b| *b == separator);
    loop {
        match (pattern.next(), segments.next()) {
            (None, None) => return true,
            (Some(pattern), Some(segment)) if segment_matches(pattern, segment) => {}
            _ => return false,
        }
    }
}

/// Matches one segment; `*` is one or more bytes. Backtracks to the last star only, which is sufficient and at worst quadratic.
fn segment_matches(pattern: &[u8], segment: &[u8]) -> bool {
    let (mut p, mut s) = (0, 0);
    let mut last_star = None;
    while s < segment.len() {
        match pattern.get(p) {
            Some(b'*') => {
                s += 1;
                p += 1;
                last_star = Some((p, s));
            }
            Some(byte) if *byte == segment[s] => {
                s += 1;
                p += 1;
            }
            _ => match last_star {
                Some((after, taken)) => {
                    p = after;
                    s = taken + 1;
                    last_star = Some((after, s));
                }
                None => return false,
            },
        }
    }
    p == pattern.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_has_a_path_and_one_spelling() {
        assert!(is_workload_id("spiffe://my_domain.example-1/ns/Shop/sa/a.b_c-1"));
        for rest in [
            "prod",
            "prod/",
            "/a",
            "Prod/a",
            "prod:1/a",
            "ann@prod/a",
            "prod//a",
            "prod/a/",
            "prod/a/../b",
            "prod/./a",
            "prod/a%2Fb",
            "prod/a?b",
            "prod/a#b",
            "prod/a;URI=b",
            "prod/*",
        ] {
            assert!(!is_workload_id(&format!("{SCHEME}{rest}")), "{rest}");
        }
        assert!(!is_workload_id("https://prod/a"));
    }

    #[test]
    fn stars_backtrack() {
        assert!(segment_matches(b"a*bc", b"abbc"));
        assert!(segment_matches(b"*a*", b"xaay"));
        assert!(!segment_matches(b"*", b""));
        assert!(!segment_matches(b"a*", b"a"));
        assert!(!segment_matches(b"a*b", b"ab"));
        assert!(segment_matches(b"**", b"ab"));
    }
}
