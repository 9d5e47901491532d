//! Output of diagnostics for people and tools, shared by `check`, `run`, `reload` and the admin API.
//!
//! The format is that of rustc. A renderer of our own is necessary because the caret must be exactly below wide
//! characters, long lines must be cropped around the mistake, and golden tests need the same text byte for byte.
//!
//! Invariant: every format of [`Diagnostics`] shows a copy that is masked.

use std::fmt::Write as _;

use serde_json::{Value, json};
use unicode_width::UnicodeWidthChar as _;

use super::diagnostic::{Diagnostic, Diagnostics, Fix, Severity, SourceFile, SourceFiles, SpanLabel};
use super::secrets::masked;

/// Maximum number of diagnostics in one run. More would not help.
pub(crate) const SHOWN: usize = 20;

/// Format of the text output.
#[derive(Clone, Copy, Debug)]
pub struct Look {
    /// True for ANSI colours.
    pub color: bool,
    /// Width of the terminal, in columns.
    pub width: usize,
    /// True if hints are shown too.
    pub hints: bool,
}

impl Default for Look {
    fn default() -> Self {
        Self {
            color: false,
            width: 100,
            hints: false,
        }
    }
}

/// Diagnostics as text, in the order of the files, up to the maximum number.
#[must_use]
pub fn text(diagnostics: &Diagnostics, look: Look) -> String {
    listed(diagnostics, look, one)
}

/// Like [`text`], without the lines of the files: a log has other readers than the file, and any value may be a secret.
#[must_use]
pub fn for_log(diagnostics: &Diagnostics) -> String {
    listed(diagnostics, Look::default(), |diagnostic, sources, _| {
        let mut out = format!(
            "{}[{}]: {}\n",
            diagnostic.severity.word(),
            diagnostic.code,
            diagnostic.message
        );
        for mark in marks(diagnostic, sources) {
            let arrow = if mark.primary { "-->" } else { ":::" };
            let place = format!(
                "{}:{}:{}  {}",
                mark.source.name, mark.line, mark.column, mark.label.text
            );
            let _infallible = writeln!(out, "  {arrow} {}", place.trim_end());
        }
        for (word, text) in [("note", &diagnostic.note), ("help", &diagnostic.help)] {
            out.extend(text.iter().map(|text| format!("   = {word}: {text}\n")));
        }
        out
    })
}

fn listed(
    diagnostics: &Diagnostics,
    look: Look,
    one: fn(&Diagnostic, &SourceFiles, Look) -> String,
) -> String {
    let is_shown = |diagnostic: &&Diagnostic| look.hints || diagnostic.is_always_shown();
    // Masking reads every line of every file.
    if diagnostics.untried == 0 && !diagnostics.iter().any(|diagnostic| is_shown(&diagnostic)) {
        return String::new();
    }
    let diagnostics = &masked(diagnostics);
    let mut out = String::new();
    let list: Vec<&Diagnostic> = diagnostics.sorted().into_iter().filter(is_shown).collect();
    for diagnostic in list.iter().take(SHOWN) {
        if !out.is_empty() {
            out.push('\n');
        }
        out.push_str(&one(diagnostic, &diagnostics.sources, look));
    }
    if list.len() > SHOWN {
        let _infallible = writeln!(out, "\n… and {} more", list.len() - SHOWN);
    }
    if diagnostics.untried > 0 {
        let _infallible = writeln!(
            out,
            "\nnote: the advice for {} of these was not tried, because the configuration is too large",
            diagnostics.untried
        );
    }
    out
}

/// Numbers of errors and warnings, as `2 errors, 1 warning`.
#[must_use]
pub fn counts(diagnostics: &Diagnostics) -> String {
    let mut parts = Vec::new();
    for (severity, word) in [(Severity::Error, "error"), (Severity::Warning, "warning")] {
        match diagnostics.count(severity) {
            0 => {}
            1 => parts.push(format!("1 {word}")),
            n => parts.push(format!("{n} {word}s")),
        }
    }
    parts.join(", ")
}

/// A single diagnostic as text, with any secrets that it has.
#[must_use]
pub fn one(diagnostic: &Diagnostic, sources: &SourceFiles, look: Look) -> String {
    let paint = Paint { on: look.color };
    let tone = match diagnostic.severity {
        Severity::Error => Tone::Red,
        Severity::Warning => Tone::Yellow,
        Severity::Hint => Tone::Cyan,
    };
    let mut out = String::new();
    let title = format!("{}[{}]", diagnostic.severity.word(), diagnostic.code);
    let _infallible = writeln!(
        out,
        "{}{}",
        paint.put(tone, &title),
        paint.put(Tone::Bold, &format!(": {}", diagnostic.message))
    );
    let marks = marks(diagnostic, sources);
    let digits = marks
        .iter()
        .map(|mark| mark.line.to_string().len())
        .max()
        .unwrap_or(1)
        .max(2);
    let bar = |n: &str| paint.put(Tone::Blue, &format!("{n:>digits$} |"));
    let mut file: Option<&str> = None;
    let mut line = 0;
    for mark in &marks {
        if file != Some(&mark.source.name) {
            let arrow = if file.is_none() { "-->" } else { ":::" };
            // The header names the position of the mistake, even if an earlier position is shown above it.
            let at = marks
                .iter()
                .find(|other| other.source.name == mark.source.name && other.primary)
                .unwrap_or(mark);
            let place = format!("{}:{}:{}", mark.source.name, at.line, at.column);
            let _infallible = writeln!(
                out,
                "{}{} {place}",
                " ".repeat(digits),
                paint.put(Tone::Blue, arrow)
            );
            file = Some(&mark.source.name);
            line = 0;
            if mark.source.text.is_empty() {
                continue;
            }
            let _infallible = writeln!(out, "{}", bar(""));
        }
        let row = ShownLine::of(mark, look.width.saturating_sub(digits + 3).max(20));
        if line != mark.line {
            let _infallible = writeln!(out, "{} {}", bar(&mark.line.to_string()), row.text);
            line = mark.line;
        }
        let caret = if mark.primary { "^" } else { "-" }.repeat(row.width);
        let space = if mark.label.text.is_empty() { "" } else { " " };
        let said = format!("{caret}{space}{}", mark.label.text);
        let said = paint.put(if mark.primary { tone } else { Tone::Blue }, &said);
        let _infallible = writeln!(out, "{} {}{said}", bar(""), " ".repeat(row.indent));
    }
    for (word, text) in [("note", &diagnostic.note), ("help", &diagnostic.help)] {
        if let Some(text) = text {
            let sign = paint.put(Tone::Blue, "=");
            let word = paint.put(Tone::Bold, &format!("{word}:"));
            let _infallible = writeln!(out, "{} {sign} {word} {text}", " ".repeat(digits));
        }
    }
    out.extend(
        diagnostic
            .fix
            .iter()
            .map(|fix| fix_text(fix, file, sources, digits, &paint)),
    );
    out
}

/// A fix as lines to remove (`-`) and to add (`+`), with the line numbers of the file as it is now.
fn fix_text<'a>(
    fix: &Fix,
    mut file: Option<&'a str>,
    sources: &'a SourceFiles,
    digits: usize,
    paint: &Paint,
) -> String {
    let (word, adapt) = if fix.is_example {
        ("example:", "; adapt it to what you mean")
    } else {
        ("fix:", "")
    };
    let more = match fix.uncovers {
        0 => String::new(),
        1 => "; 1 other error shows after it".to_owned(),
        count => format!("; {count} other errors show after it"),
    };
    let (gap, sign, word) = (
        " ".repeat(digits),
        paint.put(Tone::Blue, "="),
        paint.put(Tone::Bold, word),
    );
    let mut out = format!("{gap} {sign} {word} this change was tried{adapt}{more}\n");
    for change in &fix.changes {
        let Some(source) = sources.get(change.file) else {
            continue;
        };
        if file.replace(&source.name) != Some(&source.name) {
            let _infallible = writeln!(
                out,
                "{gap}{} {}:{}:1",
                paint.put(Tone::Blue, ":::"),
                source.name,
                change.line
            );
        }
        let removed =
            (change.line..change.line + change.removed).map(|line| (Some(line), '-', source.line(line)));
        let added = change
            .added
            .iter()
            .enumerate()
            .map(|(at, text)| ((at == 0).then_some(change.line), '+', text.as_str()));
        for (line, sign, text) in removed.chain(added) {
            let line = line.map_or_else(String::new, |line| line.to_string());
            let text: String = text.chars().map(|c| cell(c).0).collect();
            let tone = if sign == '-' { Tone::Red } else { Tone::Green };
            let _infallible = writeln!(
                out,
                "{}",
                paint.put(tone, format!("{line:>digits$} {sign} {text}").trim_end())
            );
        }
    }
    out
}

fn fix_json(fix: &Fix, sources: &SourceFiles) -> Value {
    let changes = fix.changes.iter().map(|change| {
        let file = sources.get(change.file).map(|source| &source.name);
        json!({ "file": file, "line": change.line, "remove": change.removed, "add": change.added })
    });
    json!({ "example": fix.is_example, "uncovers": fix.uncovers, "changes": changes.collect::<Vec<_>>() })
}

/// A label with its line and column.
struct Mark<'a> {
    source: &'a SourceFile,
    label: &'a SpanLabel,
    primary: bool,
    line: usize,
    column: usize,
}

/// Labels of the primary file by line, then those of other files.
fn marks<'a>(diagnostic: &'a Diagnostic, sources: &'a SourceFiles) -> Vec<Mark<'a>> {
    let labels = diagnostic
        .primary
        .iter()
        .map(|l| (l, true))
        .chain(diagnostic.secondary.iter().map(|l| (l, false)));
    let mut marks: Vec<Mark<'a>> = labels
        .filter_map(|(label, primary)| {
            let source = sources.of(label.span)?;
            let at = source.position(label.span.start());
            Some(Mark {
                source,
                label,
                primary,
                line: at.line,
                column: at.column,
            })
        })
        .collect();
    let first = diagnostic.span().file();
    marks.sort_by_key(|mark| {
        (
            mark.label.span.file() != first,
            mark.label.span.file(),
            mark.line,
            !mark.primary,
        )
    });
    marks
}

/// A line as shown, and the position of the label below it.
struct ShownLine {
    text: String,
    indent: usize,
    width: usize,
}

/// Character as shown on a terminal, and its width in cells.
fn cell(c: char) -> (char, usize) {
    match c {
        '\t' => (' ', 1),
        c if c.is_control() => ('\u{fffd}', 1),
        c => (c, c.width().unwrap_or(0)),
    }
}

impl ShownLine {
    fn of(mark: &Mark<'_>, room: usize) -> Self {
        let line = mark.source.line(mark.line);
        let length = mark
            .source
            .text
            .get(mark.label.span.start()..mark.label.span.end())
            .map_or(1, |token| {
                token.lines().next().map_or(0, |first| first.chars().count())
            });
        // A line can have megabytes.
        let skipped = (mark.column - 1).saturating_sub(2 * room);
        let cells: Vec<(char, usize)> = line.chars().skip(skipped).take(4 * room).map(cell).collect();
        let from = (mark.column - 1 - skipped).min(cells.len());
        let to = (from + length).min(cells.len());
        let wide = |cells: &[(char, usize)]| cells.iter().map(|(_, w)| w).sum::<usize>();
        let part = |a: usize, b: usize| cells.get(a..b).unwrap_or(&[]);
        // A long line is cropped around the label, which starts after a third of the width.
        let (mut start, mut end) = (0, cells.len());
        if wide(&cells) > room {
            let before = room / 3;
            start = from;
            while start > 0 && wide(part(start - 1, from)) <= before {
                start -= 1;
            }
            end = start;
            while end < cells.len() && wide(part(start, end + 1)) + 2 <= room {
                end += 1;
            }
        }
        let shown: String = part(start, end).iter().map(|(c, _)| *c).collect();
        let (left, right) = (
            if start > 0 { "…" } else { "" },
            if end < cells.len() { "…" } else { "" },
        );
        let indent = wide(part(start, from)) + usize::from(start > 0);
        let width = wide(part(from, to.min(end).max(from))).max(1);
        Self {
            text: format!("{left}{shown}{right}").trim_end().to_owned(),
            indent,
            width,
        }
    }
}

#[derive(Clone, Copy)]
enum Tone {
    Red,
    Green,
    Yellow,
    Cyan,
    Blue,
    Bold,
}

struct Paint {
    on: bool,
}

impl Paint {
    fn put(&self, tone: Tone, text: &str) -> String {
        if !self.on {
            return text.to_owned();
        }
        let code = match tone {
            Tone::Red => "1;31",
            Tone::Green => "1;32",
            Tone::Yellow => "1;33",
            Tone::Cyan => "1;36",
            Tone::Blue => "1;34",
            Tone::Bold => "1",
        };
        format!("\u{1b}[{code}m{text}\u{1b}[0m")
    }
}

fn place(label: &SpanLabel, sources: &SourceFiles) -> Value {
    let Some(source) = sources.of(label.span) else {
        return Value::Null;
    };
    let (from, to) = (
        source.position(label.span.start()),
        source.position(label.span.end()),
    );
    json!({
        "file": source.name, "line": from.line, "column": from.column, "end_line": to.line, "end_column": to.column,
        "label": label.text,
    })
}

/// Diagnostics as JSON in a stable format: `{"diagnostics": […], "errors": 1, "warnings": 0, "hints": 0}`.
#[must_use]
pub fn json(diagnostics: &Diagnostics) -> Value {
    let diagnostics = &masked(diagnostics);
    let list = diagnostics.sorted().into_iter().map(|d| {
        let mut value = json!({ "severity": d.severity.word(), "code": d.code, "message": d.message });
        if let (Some(object), Some(label)) = (value.as_object_mut(), &d.primary)
            && let Value::Object(place) = place(label, &diagnostics.sources)
        {
            object.extend(place);
        }
        if let Some(object) = value.as_object_mut() {
            let others: Vec<Value> = d
                .secondary
                .iter()
                .map(|label| place(label, &diagnostics.sources))
                .collect();
            if !others.is_empty() {
                object.insert("related".to_owned(), Value::Array(others));
            }
            object.extend(
                d.fix
                    .iter()
                    .map(|fix| ("fix".to_owned(), fix_json(fix, &diagnostics.sources))),
            );
            for (key, text) in [("help", &d.help), ("note", &d.note)] {
                if let Some(text) = text {
                    object.insert(key.to_owned(), Value::String(text.clone()));
                }
            }
        }
        value
    });
    let list: Vec<Value> = list.collect();
    json!({
        "diagnostics": list,
        "errors": diagnostics.count(Severity::Error),
        "warnings": diagnostics.count(Severity::Warning),
        "hints": diagnostics.count(Severity::Hint),
    })
}

/// Diagnostics as annotations of GitHub Actions, one per line.
#[must_use]
pub fn github(diagnostics: &Diagnostics) -> String {
    let diagnostics = &masked(diagnostics);
    let data = |text: &str| text.replace('%', "%25").replace('\r', "%0D").replace('\n', "%0A");
    let property = |text: &str| data(text).replace(':', "%3A").replace(',', "%2C");
    let mut out = String::new();
    for d in diagnostics.sorted() {
        let command = match d.severity {
            Severity::Error => "error",
            Severity::Warning => "warning",
            Severity::Hint => "notice",
        };
        let mut at = format!("title={}", d.code);
        let mut said = d.message.clone();
        if let Some(label) = &d.primary {
            if let Some(source) = diagnostics.sources.of(label.span) {
                let (from, to) = (
                    source.position(label.span.start()),
                    source.position(label.span.end()),
                );
                let _infallible = write!(
                    at,
                    ",file={},line={},col={}",
                    property(&source.name),
                    from.line,
                    from.column
                );
                if from.line == to.line {
                    let _infallible = write!(at, ",endColumn={}", to.column);
                }
            }
            if !label.text.is_empty() {
                said = format!("{said}: {}", label.text);
            }
        }
        for (word, text) in [("help", &d.help), ("note", &d.note)] {
            if let Some(text) = text {
                let _infallible = write!(said, "\n{word}: {text}");
            }
        }
        let _infallible = writeln!(out, "::{command} {at}::{}", data(&said));
    }
    out
}

/// Diagnostics as SARIF 2.1.0, for code scanning tools.
#[must_use]
pub fn sarif(diagnostics: &Diagnostics) -> Value {
    let diagnostics = &masked(diagnostics);
    let location = |label: &SpanLabel| {
        let source = diagnostics.sources.of(label.span)?;
        let (from, to) = (
            source.position(label.span.start()),
            source.position(label.span.end()),
        );
        Some(json!({
            "physicalLocation": {
                "artifactLocation": { "uri": source.name },
                "region": {
                    "startLine": from.line, "startColumn": from.column, "endLine": to.line, "endColumn": to.column,
                },
            },
            "message": { "text": label.text },
        }))
    };
    let results = diagnostics.sorted().into_iter().map(|d| {
        let level = match d.severity {
            Severity::Error => "error",
            Severity::Warning => "warning",
            Severity::Hint => "note",
        };
        let mut text = d.message.clone();
        if let Some(help) = &d.help {
            let _infallible = write!(text, " ({help})");
        }
        json!({
            "ruleId": d.code,
            "level": level,
            "message": { "text": text },
            "locations": d.primary.iter().filter_map(location).collect::<Vec<_>>(),
            "relatedLocations": d.secondary.iter().filter_map(location).collect::<Vec<_>>(),
        })
    });
    json!({
        "$schema": "https://json.schemastore.org/sarif-2.1.0.json",
        "version": "2.1.0",
        "runs": [{
            "tool": { "driver": { "name": "bellwether", "version": env!("CARGO_PKG_VERSION") } },
            "results": results.collect::<Vec<_>>(),
        }],
    })
}
