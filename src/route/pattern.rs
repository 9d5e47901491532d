//! Regular expressions from the configuration: they must match a whole value, and their size is limited.
//!
//! Patterns are anchored in their syntax tree, not by adding `^(?:` and `)$` to the text, because a comment in `(?x)` mode or an
//! unbalanced group could escape from that. The engine has no backtracking: matching is linear in the value. Only the automaton
//! needs a limit, see below.

use std::sync::Arc;

use regex_automata::meta;
use regex_syntax::hir::{Hir, HirKind, Look};

/// Greatest size of one pattern's automaton in bytes.
const ONE: usize = 1 << 20;

/// Regular expression that must match a whole value.
#[derive(Clone, Debug)]
pub struct Pattern(Arc<CompiledPattern>);

#[derive(Debug)]
struct CompiledPattern {
    source: String,
    segments: Box<str>,
    hir: Hir,
    regex: meta::Regex,
}

/// Reason why a pattern is refused; the text is the engine's, with its own caret under the error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// The syntax is invalid, or needs more than linear time.
    #[error("{0}")]
    Syntax(String),
    /// The automaton would be larger than allowed.
    #[error("too large once compiled: {0}")]
    TooLarge(String),
}

impl Pattern {
    /// Compiles a pattern in the syntax of the `regex` crate.
    ///
    /// # Errors
    /// The syntax is invalid, or the automaton too large.
    pub fn new(source: &str) -> Result<Self, PatternError> {
        let hir = regex_syntax::parse(source).map_err(|error| PatternError::Syntax(error.to_string()))?;
        let hir = Hir::concat(vec![Hir::look(Look::Start), hir, Hir::look(Look::End)]);
        let regex = build(&[&hir], ONE, meta::Config::new())?;
        Ok(Self(Arc::new(CompiledPattern {
            source: source.to_owned(),
            segments: first_segments(&hir),
            hir,
            regex,
        })))
    }

    /// Pattern as written.
    pub fn as_str(&self) -> &str {
        &self.0.source
    }

    /// Path, in whole segments and without a slash at the end, below which every match lies; often empty.
    pub(super) fn first_segments(&self) -> &str {
        &self.0.segments
    }

    /// True if the whole value matches.
    pub fn matches(&self, value: &[u8]) -> bool {
        self.0.regex.is_match(value)
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.0.source == other.0.source
    }
}

impl Eq for Pattern {}

/// Whole path segments with which every match of an anchored expression starts.
fn first_segments(hir: &Hir) -> Box<str> {
    let parts = match hir.kind() {
        HirKind::Concat(parts) => parts.as_slice(),
        _ => std::slice::from_ref(hir),
    };
    let mut literal: Vec<u8> = Vec::new();
    for part in parts {
        match part.kind() {
            HirKind::Look(_) => {}
            HirKind::Literal(bytes) => literal.extend_from_slice(&bytes.0),
            _ => break,
        }
    }
    // The text after the last slash may be an incomplete segment; a text without a slash at the start is not in the trie.
    let whole = memchr::memrchr(b'/', &literal).map_or(&[][..], |slash| &literal[..slash]);
    match std::str::from_utf8(whole) {
        Ok(text) if text.starts_with('/') => text.into(),
        _ => "".into(),
    }
}

/// Compiles one automaton for all patterns, so that a single pass over a path finds all patterns that match.
pub(super) fn all_at_once(patterns: &[&Pattern]) -> Result<meta::Regex, PatternError> {
    let hirs: Vec<&Hir> = patterns.iter().map(|pattern| &pattern.0.hir).collect();
    // MatchKind::All: every pattern is reported, not only the first one.
    let config = meta::Config::new()
        .match_kind(regex_automata::MatchKind::All)
        .which_captures(regex_automata::nfa::thompson::WhichCaptures::None);
    build(&hirs, 16 * ONE, config)
}

fn build(hirs: &[&Hir], nfa_limit: usize, config: meta::Config) -> Result<meta::Regex, PatternError> {
    meta::Builder::new()
        .configure(
            config
                .nfa_size_limit(Some(nfa_limit))
                .hybrid_cache_capacity(2 * ONE)
                .utf8_empty(false),
        )
        .build_many_from_hir(hirs)
        .map_err(|error| PatternError::TooLarge(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_whole_value_must_match() {
        let pattern = Pattern::new("a|ab").unwrap();
        assert!(pattern.matches(b"a"));
        assert!(pattern.matches(b"ab"));
        assert!(!pattern.matches(b"abc"));
        assert!(!pattern.matches(b"xa"));
    }

    #[test]
    fn a_comment_cannot_escape_the_anchors() {
        let pattern = Pattern::new("(?x) a b # c").unwrap();
        assert!(pattern.matches(b"ab"));
        assert!(!pattern.matches(b"abc"));
        assert!(matches!(Pattern::new("a)|(b"), Err(PatternError::Syntax(_))));
        let lines = Pattern::new("(?m)^a$").unwrap();
        assert!(!lines.matches(b"a\nb"));
    }

    #[test]
    fn a_pattern_is_filed_under_segments_that_every_match_has() {
        let filed = |source| Pattern::new(source).unwrap().first_segments().to_owned();
        assert_eq!(filed("/export/[0-9]{4}/.*"), "/export");
        assert_eq!(filed("^/a/b/c"), "/a/b");
        assert_eq!(filed("/a/bc*"), "/a");
        for none in [
            "/a",
            "/a/?",
            "(?i)/a/b/c",
            "/x/|/y/",
            ".*/b/",
            "a/b/",
            "",
            "(/a)?/b/",
            "/?a/",
        ] {
            assert_eq!(filed(none), "", "{none}");
        }
    }

    #[test]
    fn a_pattern_that_would_fill_the_memory_is_refused() {
        assert!(matches!(
            Pattern::new(r"(\w{1000}){1000}"),
            Err(PatternError::TooLarge(_))
        ));
        assert!(matches!(Pattern::new("(?=a)"), Err(PatternError::Syntax(_))));
    }
}
