//! Characters that cannot be seen or look like others, as web pages and word processors leave them in a file.
//!
//! An error about indentation or an unknown key would mislead where such a character is its cause. Files without errors
//! are not examined, so the characters stay possible in values.

use std::collections::HashSet;

use super::diagnostic::{Diagnostic, Diagnostics, FileId, Span};

/// Name of a misleading character, and the character that was probably meant.
fn misleading(c: char) -> Option<(&'static str, Option<char>)> {
    Some(match c {
        ' ' | '\t' | '\r' | '\n' => return None,
        '\0' => ("a NUL byte", None),
        '\u{a0}' | '\u{202f}' => ("a no-break space", Some(' ')),
        '\u{feff}' => ("a byte-order mark", None),
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' => ("an invisible character", None),
        '“' | '”' | '„' => ("a typographic quote", Some('"')),
        '‘' | '’' => ("a typographic quote", Some('\'')),
        '–' | '—' | '−' => ("a typographic dash", Some('-')),
        '\u{ff01}'..='\u{ff5e}' => ("a full-width character", char::from_u32(u32::from(c) - 0xfee0)),
        c if c.is_control() => ("a control character", None),
        c if c.is_whitespace() => ("an unusual space", Some(' ')),
        _ => return None,
    })
}

/// Misleading characters of a line with their offsets. In quotes and comments only control characters count.
fn suspects(line: &str) -> impl Iterator<Item = (usize, char)> {
    let (mut closed_by, mut previous) = (None, ' ');
    line.char_indices().filter(move |(_, c)| {
        closed_by = match (closed_by, *c) {
            (None, '"' | '\'') if !previous.is_alphanumeric() => Some(*c),
            (None, '#') if previous == ' ' => Some('\n'),
            (open, c) => open.filter(|close| *close != c),
        };
        previous = *c;
        misleading(*c).is_some() && (closed_by.is_none() || c.is_control())
    })
}

/// A line with the characters that were probably meant.
pub(crate) fn retyped(line: &str) -> String {
    let mut wrong = suspects(line).peekable();
    let meant = |(at, c)| match wrong.next_if_eq(&(at, c)) {
        Some(_) => misleading(c)?.1,
        None => Some(c),
    };
    line.char_indices().filter_map(meant).collect()
}

/// Replaces the problems of a refused configuration by the characters that cause them, if there are any.
pub(crate) fn blame(found: Diagnostics) -> Diagnostics {
    if found.only_the_machine_refuses() || found.iter().any(|problem| problem.code == "E0109") {
        return found;
    }
    let errors = || found.iter().filter(|problem| problem.is_error());
    // The parser notices a broken line only at the next one.
    let broken: HashSet<_> = errors()
        .filter(|problem| problem.code == "E0101")
        .map(|problem| problem.span().file())
        .collect();
    let mut marked: Vec<Span> = errors().map(Diagnostic::span).collect();
    marked.sort();
    let mut causes = Vec::new();
    for (file, source) in (0..).map(FileId).zip(found.sources.iter()) {
        let mut start = 0;
        for line in source.text.split_inclusive('\n') {
            let span = |at: usize, c: char| Span::new(file, start + at, start + at + c.len_utf8());
            let value = line.find(": ").unwrap_or(line.len());
            let is_cause = |(at, c): &(usize, char)| {
                let here = span(*at, *c);
                let before = marked
                    .partition_point(|error| (error.file(), error.start()) <= (Some(file), here.start()));
                let is_marked = before
                    .checked_sub(1)
                    .and_then(|last| marked.get(last))
                    .is_some_and(|error| error.contains(here));
                let is_structure =
                    *at < value && (c.is_whitespace() || *c == '：' || line[..*at].trim_start().is_empty());
                is_marked || *c == '\0' || broken.contains(&Some(file)) && (c.is_control() || is_structure)
            };
            if let Some((at, c)) = suspects(line).find(is_cause)
                && let Some((name, meant)) = misleading(c)
            {
                let label = match meant {
                    Some(' ') => "replace it by an ordinary space".to_owned(),
                    Some(meant) => format!("replace it by {meant}"),
                    None if c == '\0' => "delete it, or save the file as UTF-8".to_owned(),
                    None => "delete it".to_owned(),
                };
                causes.push(
                    Diagnostic::error("E0111", format!("{name} (U+{:04X})", u32::from(c)))
                        .at(span(at, c), label),
                );
            }
            start += line.len();
        }
    }
    if causes.is_empty() {
        return found;
    }
    let mut out = Diagnostics::new(found.sources);
    out.secrets = found.secrets;
    causes.into_iter().for_each(|cause| out.push(cause));
    out
}
