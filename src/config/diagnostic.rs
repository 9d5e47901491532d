//! Problems in a configuration: the type that all checks create and all outputs print.
//!
//! A [`Diagnostic`] has the exact position of the mistake, further positions if they matter, and at most one help and one
//! note. [`Diagnostics`] collects them together with the texts to which they refer, so that lowering, semantic checks and
//! `snapshot::compile` all push into the same list and all mistakes are shown at once.
//!
//! Invariant: a [`Span`] either refers to a text of [`SourceFiles`], or marks the value as a default.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};

use super::secrets::Secrets;
use super::suggestion::{Advice, Suggestion};

/// Position in one of the files that were read: a byte range, or a mark for a default.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Span {
    file: u16,
    start: u32,
    end: u32,
}

impl Span {
    /// Mark for a value that is a built-in default.
    pub const DEFAULT: Self = Self {
        file: u16::MAX,
        start: 0,
        end: 0,
    };
    /// Mark for a value that comes from `profile:`.
    pub(crate) const PROFILE: Self = Self {
        file: u16::MAX - 1,
        start: 0,
        end: 0,
    };

    /// Position of the bytes `start..end` of a file.
    #[must_use]
    pub(crate) fn new(file: FileId, start: usize, end: usize) -> Self {
        let clamp = |at: usize| u32::try_from(at).unwrap_or(u32::MAX);
        Self {
            file: file.0,
            start: clamp(start),
            end: clamp(end.max(start)),
        }
    }

    /// True if the value is written in a file, false for defaults.
    #[must_use]
    pub const fn is_written(self) -> bool {
        self.file < u16::MAX - 1
    }

    /// File of the position; none for defaults.
    #[must_use]
    pub(crate) const fn file(self) -> Option<FileId> {
        if self.is_written() {
            Some(FileId(self.file))
        } else {
            None
        }
    }

    /// Offset of the first byte.
    #[must_use]
    pub(crate) const fn start(self) -> usize {
        self.start as usize
    }

    /// Offset after the last byte.
    #[must_use]
    pub(crate) const fn end(self) -> usize {
        self.end as usize
    }

    /// Part of this span, with `from` and `to` in bytes from its start.
    #[must_use]
    pub(crate) fn part(self, from: usize, to: usize) -> Self {
        if !self.is_written() {
            return self;
        }
        Self::new(FileId(self.file), self.start() + from, self.start() + to)
    }

    /// The same range in another file.
    pub(crate) const fn in_file(self, file: FileId) -> Self {
        Self { file: file.0, ..self }
    }

    /// This span, extended over `other` if that is in the same file.
    pub(crate) fn covering(self, other: Self) -> Self {
        match self.file == other.file {
            true => Self {
                file: self.file,
                start: self.start.min(other.start),
                end: self.end.max(other.end),
            },
            false => self,
        }
    }

    /// True if `other` lies within this span.
    #[must_use]
    pub(crate) const fn contains(self, other: Self) -> bool {
        self.file == other.file && self.start <= other.start && other.end <= self.end
    }
}

impl fmt::Debug for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_written() {
            write!(f, "{}:{}..{}", self.file, self.start, self.end)
        } else if *self == Self::PROFILE {
            f.write_str("profile")
        } else {
            f.write_str("default")
        }
    }
}

/// Index of a file of the configuration.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct FileId(pub u16);

impl FileId {
    /// The main file.
    pub(crate) const MAIN: Self = Self(0);
}

/// Position as shown to people.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LineColumn {
    /// Line, counted from 1.
    pub line: usize,
    /// Column in characters, counted from 1.
    pub column: usize,
}

/// A file and its text.
#[derive(Clone, Debug)]
pub struct SourceFile {
    /// Name in messages, as the user wrote it.
    pub name: String,
    /// Path of the file; none for standard input and tests.
    pub path: Option<PathBuf>,
    /// Complete text of the file.
    pub text: String,
    line_starts: Vec<usize>,
    /// Number of characters before each block of the text. A generated file can be one line, too long to count along.
    characters: Vec<usize>,
}

/// Length of a block of text in bytes.
const BLOCK: usize = 256;

/// Number of characters that begin in these bytes of UTF-8.
fn characters(bytes: &[u8]) -> usize {
    bytes.iter().filter(|byte| **byte & 0xc0 != 0x80).count()
}

impl SourceFile {
    fn new(name: String, path: Option<PathBuf>, text: String) -> Self {
        let line_starts = std::iter::once(0).chain(
            text.bytes()
                .enumerate()
                .filter(|(_, b)| *b == b'\n')
                .map(|(i, _)| i + 1),
        );
        let line_starts = line_starts.collect();
        let sums = text.as_bytes().chunks(BLOCK).scan(0, |sum, block| {
            *sum += characters(block);
            Some(*sum)
        });
        Self {
            name,
            path,
            characters: std::iter::once(0).chain(sums).collect(),
            text,
            line_starts,
        }
    }

    fn characters_before(&self, offset: usize) -> usize {
        let block = offset / BLOCK;
        let rest = self
            .text
            .as_bytes()
            .get(block * BLOCK..offset)
            .unwrap_or_default();
        self.characters.get(block).copied().unwrap_or(0) + characters(rest)
    }

    /// Line and column of a byte offset.
    #[must_use]
    pub(crate) fn position(&self, offset: usize) -> LineColumn {
        let offset = self.floor(offset);
        let line = self
            .line_starts
            .partition_point(|start| *start <= offset)
            .saturating_sub(1);
        let start = self.line_starts.get(line).copied().unwrap_or(0);
        let column = self
            .characters_before(offset)
            .saturating_sub(self.characters_before(start));
        LineColumn {
            line: line + 1,
            column: column + 1,
        }
    }

    /// Text of a line, without its line break. Lines are counted from 1.
    #[must_use]
    pub(crate) fn line(&self, line: usize) -> &str {
        let Some(start) = self.line_starts.get(line.saturating_sub(1)) else {
            return "";
        };
        let end = self.line_starts.get(line).copied().unwrap_or(self.text.len());
        self.text
            .get(*start..end)
            .unwrap_or("")
            .trim_end_matches(['\n', '\r'])
    }

    /// Number of lines.
    #[must_use]
    pub fn lines(&self) -> usize {
        let full = self.line_starts.len();
        if self.text.ends_with('\n') || self.text.is_empty() {
            full - 1
        } else {
            full
        }
    }

    /// Nearest character boundary at or before `offset`.
    pub(crate) fn floor(&self, offset: usize) -> usize {
        let mut at = offset.min(self.text.len());
        while !self.text.is_char_boundary(at) {
            at -= 1;
        }
        at
    }
}

/// All files of a configuration, in the order in which they were read.
#[derive(Clone, Debug, Default)]
pub struct SourceFiles {
    files: Vec<SourceFile>,
    pub(crate) noted: Box<NotedValues>,
}

/// Positions that are collected while values are lowered.
#[derive(Clone, Debug, Default)]
pub(crate) struct NotedValues {
    /// Values in which a `${…}` without a default was blank, and whether one of those stood behind other text.
    pub(crate) blank_fills: std::collections::BTreeMap<Span, bool>,
    /// Values that name a file.
    pub(crate) paths: Vec<Span>,
}

impl SourceFiles {
    /// Adds a file.
    pub(crate) fn add(&mut self, name: impl Into<String>, path: Option<PathBuf>, text: String) -> FileId {
        // The reader refuses configurations with more files; the limit here only prevents an overflow.
        let id = FileId(u16::try_from(self.files.len()).unwrap_or(u16::MAX - 2));
        self.files.push(SourceFile::new(name.into(), path, text));
        id
    }

    /// File of a position; none for defaults.
    #[must_use]
    pub fn of(&self, span: Span) -> Option<&SourceFile> {
        self.files.get(span.file()?.0 as usize)
    }

    /// File with this index.
    #[must_use]
    pub(crate) fn get(&self, file: FileId) -> Option<&SourceFile> {
        self.files.get(file.0 as usize)
    }

    /// Size of all files together.
    #[must_use]
    pub(crate) fn bytes(&self) -> usize {
        self.files.iter().map(|file| file.text.len()).sum()
    }

    /// All files.
    pub fn iter(&self) -> impl Iterator<Item = &SourceFile> {
        self.files.iter()
    }

    /// Line and column at which a span starts.
    #[must_use]
    pub fn position(&self, span: Span) -> Option<LineColumn> {
        Some(self.of(span)?.position(span.start()))
    }

    /// Text of a span.
    #[must_use]
    pub fn slice(&self, span: Span) -> &str {
        self.of(span)
            .and_then(|source| source.text.get(span.start()..span.end()))
            .unwrap_or("")
    }

    /// Origin of a value: `file:line`, `default` or `profile`.
    #[must_use]
    pub fn origin(&self, span: Span) -> String {
        let Some(source) = self.of(span) else {
            return format!("{span:?}");
        };
        // Columns are not counted, because a generated file can be one long line.
        let line = source.line_starts.partition_point(|start| *start <= span.start());
        format!("{}:{line}", source.name)
    }

    /// Directory for relative paths that are written at `span`.
    #[must_use]
    pub fn directory(&self, span: Span) -> PathBuf {
        let path = self
            .of(span)
            .or_else(|| self.files.first())
            .and_then(|source| source.path.as_deref());
        path.and_then(Path::parent)
            .map(Path::to_path_buf)
            .unwrap_or_default()
    }
}

/// Severity of a problem.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Severity {
    /// The configuration is refused.
    Error,
    /// The configuration is accepted, but probably contains a mistake; refused with `--strict`.
    Warning,
    /// Advice, shown with `-v`.
    Hint,
}

impl Severity {
    /// Word at the beginning of the first line.
    #[must_use]
    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warning",
            Self::Hint => "hint",
        }
    }
}

/// A position and the text beside it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SpanLabel {
    /// Position of the exact token.
    pub span: Span,
    /// Text beside the caret; can be empty.
    pub text: String,
}

/// A problem in a configuration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Diagnostic {
    /// Error, warning or hint.
    pub severity: Severity,
    /// Code such as `E0201`. A code never changes its meaning.
    pub code: &'static str,
    /// First line: the problem in the words of the user, in lower case and without a full stop.
    pub message: String,
    /// Position of the mistake; none if there is no file (E0606).
    pub primary: Option<SpanLabel>,
    /// Other relevant positions, in the order of the file.
    pub secondary: Vec<SpanLabel>,
    /// Suggestion for a correction.
    pub help: Option<String>,
    /// Additional fact.
    pub note: Option<String>,
    /// Change of the text that was tried and mends the problem.
    pub fix: Option<Box<Fix>>,
    /// Changes that the texts suggest, each with the position of its label; none for help and note.
    pub(crate) suggestions: Vec<(Option<Span>, Suggestion)>,
    /// Text beside the caret if no suggestion mends the problem; none if it stays.
    pub(crate) label_otherwise: Option<String>,
    /// Fact from which an edit can be found.
    pub(crate) cause: Option<crate::Cause>,
    /// True if the labels are at directives of another proxy, of whose lines only the names may be shown.
    pub(crate) is_pasted: bool,
    /// The value to which YAML has joined those directives, if it has.
    pub(crate) folded_into: Option<Span>,
    /// True for a hint that is shown without `-v`.
    is_notice: bool,
}

/// A change that was applied in memory, after which the problem was gone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fix {
    /// True if the change makes a choice or has sample values, false if it only corrects the form.
    pub(crate) is_example: bool,
    /// Number of errors that are reported only after the change.
    pub(crate) uncovers: usize,
    /// Changed lines, in the order of the files.
    pub(crate) changes: Vec<ChangedLines>,
}

/// Adjacent lines that a fix replaces.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ChangedLines {
    /// File of the lines.
    pub(crate) file: FileId,
    /// First line, counted from 1. If none is removed, the new lines go in front of it.
    pub(crate) line: usize,
    /// Number of lines that are removed.
    pub(crate) removed: usize,
    /// New lines, without line breaks.
    pub(crate) added: Vec<String>,
}

impl Diagnostic {
    fn new(severity: Severity, code: &'static str, message: impl Into<String>) -> Self {
        let message = message.into();
        Self {
            severity,
            code,
            message,
            primary: None,
            secondary: Vec::new(),
            help: None,
            note: None,
            fix: None,
            suggestions: Vec::new(),
            label_otherwise: None,
            cause: None,
            is_pasted: false,
            folded_into: None,
            is_notice: false,
        }
    }

    /// Creates an error, for which the configuration is refused.
    pub fn error(code: &'static str, message: impl Into<String>) -> Self {
        Self::new(Severity::Error, code, message)
    }

    /// Creates a warning about a probable mistake.
    pub fn warning(code: &'static str, message: impl Into<String>) -> Self {
        Self::new(Severity::Warning, code, message)
    }

    /// Creates a hint.
    pub(crate) fn hint(code: &'static str, message: impl Into<String>) -> Self {
        Self::new(Severity::Hint, code, message)
    }

    /// Creates a hint that is shown without `-v`. Unlike a warning, it does not fail `--strict`.
    pub fn notice(code: &'static str, message: impl Into<String>) -> Self {
        Self {
            is_notice: true,
            ..Self::hint(code, message)
        }
    }

    /// False for hints that only `-v` shows.
    #[must_use]
    pub fn is_always_shown(&self) -> bool {
        self.severity != Severity::Hint || self.is_notice
    }

    /// Text beside the caret.
    #[must_use]
    pub fn label(&self) -> &str {
        self.primary.as_ref().map_or("", |label| &label.text)
    }

    /// Sets the position of the mistake and the text beside the caret, which can be empty.
    #[must_use]
    pub fn at(mut self, span: Span, text: impl Into<Advice>) -> Self {
        let mut advice = text.into();
        self.label_otherwise = advice.otherwise.take();
        let text = self.take_in(Some(span), advice);
        self.primary = Some(SpanLabel { span, text });
        self
    }

    /// Adds a further position. Defaults are left out, because they are in no file.
    #[must_use]
    pub fn also(mut self, span: Span, text: impl Into<Advice>) -> Self {
        if span.is_written() {
            let text = self.take_in(Some(span), text.into());
            self.secondary.push(SpanLabel { span, text });
        }
        self
    }

    /// Sets the suggestion for a correction.
    #[must_use]
    pub fn help(mut self, text: impl Into<Advice>) -> Self {
        self.help = Some(self.take_in(None, text.into()));
        self
    }

    /// Sets the cause of the problem.
    #[must_use]
    pub fn because(mut self, cause: crate::Cause) -> Self {
        self.cause = Some(cause);
        self
    }

    /// Sets an additional fact.
    #[must_use]
    pub fn note(mut self, text: impl Into<Advice>) -> Self {
        self.note = Some(self.take_in(None, text.into()));
        self
    }

    /// Keeps the suggestions of an advice, and returns its text.
    fn take_in(&mut self, span: Option<Span>, advice: Advice) -> String {
        self.cause = advice.cause.or(self.cause.take());
        let suggestions = advice.suggestions.into_iter();
        self.suggestions
            .extend(suggestions.map(|suggestion| (span, suggestion)));
        advice.text
    }

    /// True if the severity is error.
    #[must_use]
    pub fn is_error(&self) -> bool {
        self.severity == Severity::Error
    }

    /// Position of the mistake, or [`Span::DEFAULT`].
    #[must_use]
    pub fn span(&self) -> Span {
        self.primary.as_ref().map_or(Span::DEFAULT, |label| label.span)
    }
}

/// Collector of problems, with the texts to which they refer.
#[derive(Clone, Debug, Default)]
pub struct Diagnostics {
    /// Files to which the positions refer.
    pub sources: SourceFiles,
    /// Number of problems whose advice was not tried, because that would take too long.
    pub untried: usize,
    /// Values of the files that must not be shown.
    pub secrets: Box<Secrets>,
    list: Vec<Diagnostic>,
    /// Position of each error, with its index in `list`. Checks look for errors once per route.
    errors: BTreeSet<(Span, usize)>,
}

impl Diagnostics {
    /// Creates an empty collector for these files.
    #[must_use]
    pub(crate) fn new(sources: SourceFiles) -> Self {
        Self {
            sources,
            untried: 0,
            secrets: Box::default(),
            list: Vec::new(),
            errors: BTreeSet::new(),
        }
    }

    /// Adds a problem, unless the same one is already there.
    pub fn push(&mut self, diagnostic: Diagnostic) {
        // Checking the latest entries is enough: duplicates arise only if one anchor is read at several aliases, close
        // together.
        if diagnostic.primary.is_some() && self.list.iter().rev().take(64).any(|seen| *seen == diagnostic) {
            return;
        }
        self.append(diagnostic);
    }

    /// Gives the last problem another label, if it is one at this position.
    pub(crate) fn advise_instead(&mut self, span: Span, advice: Advice) {
        if let Some(mut last) = self.list.pop_if(|last| last.span() == span) {
            self.errors.remove(&(span, self.list.len()));
            last.suggestions.clear();
            self.push(last.at(span, advice));
        }
    }

    /// Adds a problem, even if the same one is already there.
    pub(crate) fn append(&mut self, diagnostic: Diagnostic) {
        if diagnostic.is_error() {
            self.errors.insert((diagnostic.span(), self.list.len()));
        }
        self.list.push(diagnostic);
    }

    /// All problems, in the order of the files.
    #[must_use]
    pub fn sorted(&self) -> Vec<&Diagnostic> {
        let mut list: Vec<&Diagnostic> = self.list.iter().collect();
        list.sort_by_key(|d| (d.span(), d.severity));
        list
    }

    /// All problems, in the order in which they were found.
    pub fn iter(&self) -> impl Iterator<Item = &Diagnostic> {
        self.list.iter()
    }

    pub(crate) fn get_mut(&mut self, index: usize) -> Option<&mut Diagnostic> {
        self.list.get_mut(index)
    }

    /// Number of problems with this severity.
    #[must_use]
    pub fn count(&self, severity: Severity) -> usize {
        if severity == Severity::Error {
            return self.errors.len();
        }
        self.list.iter().filter(|d| d.severity == severity).count()
    }

    /// True if the configuration must be refused.
    #[must_use]
    pub fn has_errors(&self) -> bool {
        !self.errors.is_empty()
    }

    /// True if all errors come from the machine and not from the text: files that are missing or cannot be read,
    /// addresses and ports that cannot be used.
    #[must_use]
    pub fn only_the_machine_refuses(&self) -> bool {
        let of_the_machine = |d: &Diagnostic| matches!(d.code, "E0601" | "E0603" | "E0605" | "E0606");
        self.has_errors() && self.list.iter().filter(|d| d.is_error()).all(of_the_machine)
    }

    /// True if there is an error within this span.
    #[must_use]
    pub(crate) fn has_errors_within(&self, span: Span) -> bool {
        let (first, last) = (
            Span {
                end: span.start,
                ..span
            },
            Span {
                start: span.end,
                ..span
            },
        );
        let mut beginning_within = self.errors.range((first, 0)..=(last, usize::MAX));
        span.is_written() && beginning_within.any(|(error, _)| span.contains(*error))
    }
}
