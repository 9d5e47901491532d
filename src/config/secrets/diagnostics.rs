//! Diagnostics without secrets: in their words, in the lines that they show, and in their fixes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::{Mask, STARS, SecretPart, SecretValue, credentials};
use crate::diagnostic::{Diagnostic, Diagnostics, FileId, Fix, SourceFile, SourceFiles, Span, SpanLabel};

/// Greatest number of secrets at one position that are taken apart.
const MAX_RELATED: usize = 32;
/// Length in bytes from which a secret is masked in diagnostics that point elsewhere, such as a failed test.
const SHORTEST: usize = 3;
/// Greatest number of characters of a sentence, which can quote a value of any length.
const LONGEST: usize = 2_000;

/// A copy of the diagnostics that can be shown. All positions stay the same.
pub(crate) fn masked(found: &Diagnostics) -> Diagnostics {
    let mut shown = Diagnostics::default();
    shown.untried = found.untried;
    if found.iter().next().is_none() {
        return shown;
    }
    let written = written_credentials(found);
    for (file, source) in (0..).map(FileId).zip(found.sources.iter()) {
        let spans = written.iter().filter(|span| span.file() == Some(file));
        let mut text = starred(&source.text, spans.copied());
        let pasted = found.iter().filter(|problem| problem.is_pasted);
        let labels = pasted.flat_map(|problem| problem.primary.iter().chain(&problem.secondary));
        let labels: Vec<_> = labels.filter(|label| label.span.file() == Some(file)).collect();
        keep_only_names(&mut text, source, &labels);
        shown.sources.add(&source.name, source.path.clone(), text);
    }
    let everywhere = found.secrets.mask(None);
    for problem in found.iter() {
        let mut problem = problem.clone();
        // The labels of pasted lines quote no arguments, so masking words could only damage the advice.
        let related = match problem.is_pasted {
            true => Mask::default(),
            false => related(&problem, found, &written),
        };
        let is_secret = |fix: &Fix| !related.is_empty() || has_stars(fix, &found.sources, &shown.sources);
        // A tool would write the stars into the file.
        problem.fix.take_if(|fix| is_secret(fix));
        problem.suggestions.clear();
        let labels = problem.primary.iter_mut().chain(&mut problem.secondary);
        let texts = labels.map(|label| &mut label.text).chain([&mut problem.message]);
        for text in texts.chain(&mut problem.help).chain(&mut problem.note) {
            *text = everywhere
                .replace(&related.quotation(text), SHORTEST)
                .into_owned();
            if let Some((at, _)) = text.char_indices().nth(LONGEST) {
                text.replace_range(at.., "…");
            }
        }
        shown.append(problem);
    }
    shown
}

/// Blanks the lines with these labels, except for the names of their directives.
///
/// Any argument or comment of another proxy can be a secret, and no list of the directives that have one would be complete.
fn keep_only_names(shown: &mut String, source: &SourceFile, labels: &[&SpanLabel]) {
    let mut lines: BTreeMap<usize, Vec<&SpanLabel>> = BTreeMap::new();
    for label in labels {
        let line = source.position(label.span.start()).line;
        lines.entry(line).or_default().push(label);
    }
    for (number, labels) in lines {
        let line = source.line(number);
        let before = &source.text[..source.floor(labels[0].span.start())];
        let start = before.rfind('\n').map_or(0, |at| at + 1);
        let mut blanked: String = line.chars().map(blank).collect();
        let mut names = Vec::new();
        for label in labels {
            let from = label.span.start() - start;
            let Some(marked) = line.get(from..line.len().min(label.span.end() - start)) else {
                continue;
            };
            // In YAML, a label can also be at an argument, such as an item of a list.
            blanked.replace_range(
                from..from + marked.len(),
                &marked.chars().map(star).collect::<String>(),
            );
            let word = marked.split([' ', '\t']).next().unwrap_or("");
            let named = label
                .text
                .strip_prefix('`')
                .and_then(|text| text.split([' ', '`']).next());
            if named == Some(word) || crate::advice::pasted::is_known(word) {
                let end = from + word.len();
                names.push(from..end + usize::from(line[end..].starts_with(':')));
            }
        }
        for name in names {
            blanked.replace_range(name.clone(), &line[name]);
        }
        shown.replace_range(start..start + line.len(), &blanked);
    }
}

/// A sign with the same length in bytes as a character.
fn star(c: char) -> char {
    match c.len_utf8() {
        _ if c == '\n' || c == '\r' => c,
        1 => '*',
        2 => '·',
        3 => '•',
        _ => '\u{1f784}',
    }
}

/// Like [`star`], but a space if there is one of that length.
fn blank(c: char) -> char {
    match c.len_utf8() {
        1 => ' ',
        2 => '\u{a0}',
        3 => '\u{2002}',
        _ => star(c),
    }
}

/// Positions of the credentials that stand in the files themselves.
fn written_credentials(found: &Diagnostics) -> BTreeSet<Span> {
    let mut spans = Vec::new();
    for (span, _) in found
        .secrets
        .values
        .iter()
        .filter(|(_, value)| value.shown.is_none())
    {
        let text = found.sources.slice(*span);
        let quote = usize::from(text.len() > 1 && text.starts_with(['"', '\'']));
        spans.push(span.part(quote, text.len() - quote));
    }
    for (file, source) in (0..).map(FileId).zip(found.sources.iter()) {
        let mut start = 0;
        // Indentation of a key whose credential is on the next lines, as a list or a long text.
        let mut open = None;
        let mut is_in_private_key = false;
        for line in source.text.split_inclusive('\n') {
            let mut ranges = credentials::in_line(line);
            let indent = line.len() - line.trim_start_matches([' ', '-']).len();
            let entry = line[indent..].trim_end();
            if line.contains("PRIVATE KEY-----") {
                is_in_private_key = !line.contains("-----END");
            } else if is_in_private_key && !entry.contains(": ") {
                ranges.push(indent..indent + entry.len());
            }
            match entry
                .split_once(": ")
                .or_else(|| Some((entry.strip_suffix(':')?, "")))
            {
                Some((key, value)) => {
                    let continues = value.is_empty() || value.starts_with(['|', '>', '#']);
                    open = (continues && credentials::is_credential(key, "")).then_some(indent);
                }
                None if open.is_some_and(|key| indent > key) => ranges.push(indent..indent + entry.len()),
                None => {}
            }
            spans.extend(
                ranges
                    .into_iter()
                    .map(|range| Span::new(file, start + range.start, start + range.end)),
            );
            start += line.len();
        }
    }
    spans.extend(
        found
            .iter()
            .filter_map(|problem| random_value(problem, &found.sources)),
    );
    let parts = |span: Span| {
        let parts = literal_parts(found.sources.slice(span)).into_iter();
        parts.map(move |(from, to)| span.part(from, to))
    };
    spans.into_iter().flat_map(parts).collect()
}

/// The value of an unknown key, if it looks like a credential. Its name may be one that nobody has thought of.
fn random_value(problem: &Diagnostic, sources: &SourceFiles) -> Option<Span> {
    let key = matches!(problem.code, "E0201" | "E0207" | "E0209").then(|| problem.span())?;
    let text = &sources.of(key)?.text;
    let rest = text.get(key.end()..)?.strip_prefix(':')?.trim_start_matches(' ');
    let value = rest.split([',', '{', '}', '\n']).next()?.trim_end();
    let start = text.len() - rest.len();
    let is_random = credentials::looks_random(value) && !value.contains("://");
    // Outside a transaction, `pass` is a password.
    (is_random || sources.slice(key) == "pass").then_some(Span::new(key.file()?, start, start + value.len()))
}

/// Ranges of a text outside its `${NAME}`, and those of their defaults.
fn literal_parts(text: &str) -> Vec<(usize, usize)> {
    let mut parts = Vec::new();
    let mut at = 0;
    while let Some(open) = text[at..].find("${").map(|open| at + open) {
        let close = text[open..].find('}').map_or(text.len(), |close| open + close);
        parts.push((at, open));
        parts.extend(text[open..close].find(":-").map(|sign| (open + sign + 2, close)));
        at = text.len().min(close + 1);
    }
    parts.push((at, text.len()));
    parts.retain(|(from, to)| from < to);
    parts
}

/// The text with a sign for each character in the spans, which ascend. The signs keep the lengths in bytes.
fn starred(text: &str, spans: impl Iterator<Item = Span>) -> String {
    let mut out = String::with_capacity(text.len());
    for span in spans {
        out.push_str(text.get(out.len()..span.start()).unwrap_or(""));
        out.extend(text.get(out.len()..span.end()).unwrap_or("").chars().map(star));
    }
    out.push_str(text.get(out.len()..).unwrap_or(""));
    out
}

/// Mask for the secrets at which a diagnostic points. Its advice may quote any part of them.
fn related(problem: &Diagnostic, found: &Diagnostics, written: &BTreeSet<Span>) -> Mask {
    let mut mask = Mask::default();
    for label in problem.primary.iter().chain(&problem.secondary) {
        // A label may mark the key, and quote the value after its `: `.
        let reach = label.span.end() - label.span.start() + 3;
        let before_end = (Bound::Unbounded, Bound::Excluded(label.span.part(reach, reach)));
        let touches = |span: &Span| span.file() == label.span.file() && span.end() > label.span.start();
        let values = found.secrets.values.range(before_end).rev();
        for (_, value) in values.take_while(|(span, _)| touches(span)).take(MAX_RELATED) {
            let SecretValue { text, shown, parts } = &**value;
            parts
                .iter()
                .take(MAX_RELATED)
                .for_each(|part| mask.add_words(part));
            mask.add_value(text, shown.as_deref().unwrap_or(STARS), parts);
        }
        let spans = written.range(before_end).rev();
        for span in spans.take_while(|span| touches(span)).take(MAX_RELATED) {
            mask.add_words(&SecretPart {
                text: found.sources.slice(*span).to_owned(),
                stand_in: STARS.to_owned(),
            });
        }
    }
    mask
}

/// True if a fix changes a line that is shown with stars.
fn has_stars(fix: &Fix, real: &SourceFiles, shown: &SourceFiles) -> bool {
    fix.changes.iter().any(|change| {
        let files = real.get(change.file).zip(shown.get(change.file));
        let mut lines = change.line..change.line + change.removed;
        files.is_some_and(|(real, shown)| lines.any(|line| real.line(line) != shown.line(line)))
    })
}
