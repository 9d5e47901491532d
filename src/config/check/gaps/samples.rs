//! Paths that a regex is likely to match. They are only candidates, which the caller tests against the compiled regex.

use regex_syntax::hir::literal::Extractor;
use regex_syntax::hir::{Class, Hir, HirKind};

use crate::search_regex::parse;

/// Number of alternatives of a regex that are followed.
const MAX_TEXTS: usize = 8;
/// Greatest length of a sample, which nested repetitions would otherwise exceed by far.
const MAX_LENGTH: usize = 1024;

/// Those that go on below the shortest match come first, because a restriction covers other spellings of that match anyway.
pub(crate) fn paths(regex: &str) -> Vec<String> {
    let Some(hir) = parse(regex) else {
        return Vec::new();
    };
    let mut all = Vec::new();
    for text in [0, 1].into_iter().flat_map(|optional| texts(&hir, optional)) {
        let start = match text.chars().next() {
            Some('/') => "",
            Some('.') => "/x",
            _ => "/",
        };
        all.extend(["/x", "x", ""].map(|end| format!("{start}{text}{end}")));
    }
    all
}

/// `optional` says how often a part occurs that may be left out.
fn texts(hir: &Hir, optional: u32) -> Vec<String> {
    let all: Vec<String> = match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => vec![String::new()],
        HirKind::Literal(text) => vec![String::from_utf8_lossy(&text.0).into_owned()],
        HirKind::Class(class) => Vec::from_iter(member(class).map(String::from)),
        HirKind::Capture(group) => texts(&group.sub, optional),
        HirKind::Repetition(repeated) => {
            let count = (repeated.min.max(optional) as usize).min(MAX_LENGTH);
            (texts(&repeated.sub, optional)
                .iter()
                .map(|text| text.repeat(count)))
            .collect()
        }
        HirKind::Alternation(all) => all.iter().flat_map(|one| texts(one, optional)).collect(),
        HirKind::Concat(parts) => parts.iter().fold(vec![String::new()], |starts, part| {
            let ends = texts(part, optional);
            let joined =
                (starts.iter()).flat_map(|start| ends.iter().map(move |end| format!("{start}{end}")));
            joined.take(MAX_TEXTS).collect()
        }),
    };
    (all.into_iter()
        .filter(|text| text.len() <= MAX_LENGTH)
        .take(MAX_TEXTS))
    .collect()
}

fn member(class: &Class) -> Option<char> {
    let has = |wanted: &u8| match class {
        Class::Bytes(class) => (class.iter()).any(|range| (range.start()..=range.end()).contains(wanted)),
        Class::Unicode(class) => {
            (class.iter()).any(|range| (range.start()..=range.end()).contains(&char::from(*wanted)))
        }
    };
    let mut preferred = (*b"x")
        .into_iter()
        .chain(b'a'..=b'z')
        .chain(b'0'..=b'~')
        .chain(b'!'..=b'/');
    preferred.find(has).map(char::from)
}

/// True for a path that reaches the routes and the service as it is written.
pub(crate) fn is_plain(path: &str) -> bool {
    path.bytes()
        .all(|byte| byte.is_ascii_graphic() && !b"%?#\\;".contains(&byte))
        && !path.contains("//")
        && !path.split('/').any(|segment| matches!(segment, "." | ".."))
}

/// The longest prefix of whole segments below which all matches of a regex lie.
pub(super) fn common_segments(regex: &str) -> String {
    let found = parse(regex).map(|hir| Extractor::new().extract(&hir));
    let literals = found.as_ref().and_then(|found| found.literals());
    // The slash ends the last segment of a complete match.
    let starts: Vec<Vec<u8>> = (literals.unwrap_or_default().iter())
        .map(|start| [start.as_bytes(), if start.is_exact() { b"/" } else { b"" }].concat())
        .collect();
    let first = starts.first().map_or(&[][..], Vec::as_slice);
    let is_shared =
        |end: &usize| first[*end] == b'/' && starts.iter().all(|start| start.starts_with(&first[..=*end]));
    let end = (0..first.len()).rfind(is_shared).unwrap_or(0);
    format!("{}/", String::from_utf8_lossy(&first[..end]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_regex_lies_below_the_segments_that_all_its_matches_share() {
        for (regex, start) in [
            ("^/api/admin/.*$", "/api/admin/"),
            ("/api/admin(/.*)?", "/api/admin/"),
            ("/api/admin.*", "/api/"),
            ("/api/(keys|users)", "/api/"),
            ("/api/keys|/other", "/"),
            ("(?i)/api/.*", "/"),
            (r".*\.sql", "/"),
        ] {
            assert_eq!(common_segments(regex), start, "{regex}");
        }
    }

    #[test]
    fn nested_repetitions_make_no_long_samples() {
        assert_eq!(paths("/((a{900}){900}){900}"), Vec::<String>::new());
    }
}
