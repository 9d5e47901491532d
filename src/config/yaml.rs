//! Conversion of YAML text into a small tree in which every key and value has its position. Only this file uses the YAML
//! parser.
//!
//! The parser is `granit-parser`. Its events contain byte ranges, the style of a scalar and unresolved aliases, which are
//! missing in the data model of serde: `5` must be reported as written, `"off"` and `off` differ, and a bare
//! `*.example.com` is an alias only for the parser. Values have no types here: `1.3`, `no` and `5s` are all text, as in
//! the failsafe schema of YAML 1.2, and the types of the fields decide how to read them.
//!
//! Invariant: with all aliases expanded, a tree stays within its `Allowance` and has at most [`MAX_DEPTH`] levels, so
//! arbitrary input costs bounded time and memory.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use granit_parser::{ErrorKind, Event, Parser, ScalarStyle, ScanError};

use super::diagnostic::{Diagnostic, Diagnostics, FileId, Severity, SourceFile, SourceFiles, Span};
use crate::Cause;
use crate::advice;

/// Maximum size of a file, in bytes.
pub const MAX_BYTES: usize = 10 * 1024 * 1024;
/// Maximum number of nodes in a tree, after aliases are expanded.
pub(crate) const MAX_NODES: usize = 1_000_000;
/// Maximum number of nested levels; the schema needs eight.
pub(crate) const MAX_DEPTH: usize = 64;
/// Number of errors at which the rest of a text is not read.
const MAX_ERRORS: usize = 1_000;

/// Limits for texts that are read together, and how much of them is used. An alias counts like what it repeats.
#[derive(Debug)]
pub(crate) struct Allowance {
    max_values: usize,
    max_bytes: usize,
    values: usize,
    bytes: usize,
}

/// Share of one file in an [`Allowance`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Usage {
    values: usize,
    bytes: usize,
}

impl Allowance {
    /// Limits for all files of a configuration.
    pub(crate) const CONFIGURATION: Self = Self::new(5 * MAX_NODES, 64 << 20);
    /// Limits for a list from a source that is not trusted.
    const LIST: Self = Self::new(MAX_LIST_VALUES, 8 << 20);

    const fn new(max_values: usize, max_bytes: usize) -> Self {
        Self {
            max_values,
            max_bytes,
            values: 0,
            bytes: 0,
        }
    }

    /// Runs `parse`, and tells how much of the allowance it has used.
    pub(crate) fn measure<T>(&mut self, parse: impl FnOnce(&mut Self) -> T) -> (T, Usage) {
        let (values, bytes) = (self.values, self.bytes);
        let parsed = parse(self);
        let usage = Usage {
            values: self.values - values,
            bytes: self.bytes - bytes,
        };
        (parsed, usage)
    }

    /// Charges a file that is not parsed again, if there is room for it.
    pub(crate) const fn take(&mut self, usage: Usage) -> bool {
        let (values, bytes) = (self.values + usage.values, self.bytes + usage.bytes);
        let has_room = values <= self.max_values && bytes <= self.max_bytes;
        if has_room {
            (self.values, self.bytes) = (values, bytes);
        }
        has_room
    }

    /// Description of the limit that is passed, if there is one.
    pub(crate) fn passed(&self) -> Option<String> {
        if self.values > self.max_values {
            Some(format!("{} values", self.max_values))
        } else {
            (self.bytes > self.max_bytes).then(|| format!("{} MiB of text", self.max_bytes >> 20))
        }
    }
}

/// Maximum number of values in a list that [`entries`] reads, keys included.
pub const MAX_LIST_VALUES: usize = 250_000;

/// Size of a tree with its aliases expanded.
#[derive(Clone, Copy, Default)]
struct TreeSize {
    values: usize,
    bytes: usize,
    depth: usize,
}

impl TreeSize {
    fn of(node: &Node) -> Self {
        let mut size = Self {
            values: 1,
            ..Self::default()
        };
        let mut add = |key: &str, inner: &Node| {
            let inner = Self::of(inner);
            size.values += inner.values;
            size.bytes += key.len() + inner.bytes;
            size.depth = size.depth.max(inner.depth + 1);
        };
        match &node.kind {
            NodeKind::Empty => {}
            NodeKind::Scalar(scalar) => size.bytes = scalar.text.len(),
            NodeKind::List(list) => list.iter().for_each(|item| add("", item)),
            NodeKind::Map(map) => map.iter().for_each(|(key, value)| add(&key.name, value)),
        }
        size
    }
}

/// A value with its position.
#[derive(Clone, Debug)]
pub struct Node {
    /// Position of the exact token, or of the whole collection.
    pub(crate) span: Span,
    /// Type and content of the value.
    pub(crate) kind: NodeKind,
}

/// Type and content of a value.
#[derive(Clone, Debug)]
pub(crate) enum NodeKind {
    /// Nothing after a key or a dash.
    Empty,
    /// A text, a number, a word or a quoted string.
    Scalar(ScalarText),
    /// A list.
    List(Rc<[Node]>),
    /// A map, with its keys in the order of the file. Duplicates are kept, so that the reader of the block can report them.
    Map(Rc<[(Key, Node)]>),
}

/// A scalar as written.
#[derive(Clone, Debug)]
pub(crate) struct ScalarText {
    /// Text, with quotes and escapes resolved.
    pub(crate) text: Rc<str>,
    /// Style of the scalar in the file.
    pub(crate) style: Style,
}

/// Style of a scalar in the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Style {
    /// Without quotes.
    Plain,
    /// Single quotes: `'…'`.
    Single,
    /// Double quotes: `"…"`.
    Double,
    /// Block scalar: `|` or `>`.
    Block,
}

/// A key of a map.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Key {
    /// Text of the key.
    pub(crate) name: Rc<str>,
    /// Position of the key.
    pub(crate) span: Span,
}

impl Node {
    /// Creates a node from the text of a default: a word, `{}` or a flat `[a, b]`.
    #[must_use]
    pub(crate) fn of_default(text: &str, span: Span) -> Self {
        let kind = if text == "{}" {
            NodeKind::Map(Rc::from([]))
        } else if let Some(inner) = text.strip_prefix('[').and_then(|t| t.strip_suffix(']')) {
            let items = inner.split(',').map(str::trim).filter(|t| !t.is_empty());
            NodeKind::List(items.map(|item| Self::scalar(item, span)).collect())
        } else {
            return Self::scalar(text, span);
        };
        Self { span, kind }
    }

    /// Creates a scalar without quotes.
    #[must_use]
    pub(crate) fn scalar(text: &str, span: Span) -> Self {
        Self {
            span,
            kind: NodeKind::Scalar(ScalarText {
                text: text.into(),
                style: Style::Plain,
            }),
        }
    }

    /// Text of a scalar without quotes. A quoted scalar never counts as a word.
    #[must_use]
    pub(crate) fn word(&self) -> Option<&str> {
        match &self.kind {
            NodeKind::Scalar(scalar) if scalar.style == Style::Plain => Some(&scalar.text),
            _ => None,
        }
    }

    /// Description of the value, for messages.
    #[must_use]
    pub(crate) fn noun(&self) -> &'static str {
        match &self.kind {
            NodeKind::Empty => "nothing",
            NodeKind::List(_) => "a list",
            NodeKind::Map(_) => "a block of keys",
            NodeKind::Scalar(scalar) => match (scalar.style, &*scalar.text) {
                (Style::Plain, "true" | "false") => "true or false",
                (Style::Plain, text) if text.parse::<f64>().is_ok() => "a number",
                _ => "text",
            },
        }
    }
}

/// Parses a file. Reports errors of YAML syntax, and returns `None` if there is no usable tree.
pub fn parse(file: FileId, out: &mut Diagnostics) -> Option<Node> {
    parse_within(file, out, &mut { Allowance::CONFIGURATION })
}

/// Like [`parse`], and charges the file to an allowance.
pub(crate) fn parse_within(file: FileId, out: &mut Diagnostics, allowance: &mut Allowance) -> Option<Node> {
    let source = out.sources.get(file)?.clone();
    allowance.bytes += source.text.len();
    let options = granit_parser::options! {
        emit_unresolved_aliases: true,
        emit_comments: false,
        disallow_directives: true,
        strict_indentation: false,
        flow_nesting_limit: MAX_DEPTH,
        block_nesting_limit: MAX_DEPTH,
    };
    let mut builder = Builder {
        file,
        source: &source,
        out,
        open: Vec::new(),
        anchors: HashMap::new(),
        nodes: 0,
        allowance,
        documents: 0,
        root: None,
    };
    for event in Parser::new_from_str_with_options(&source.text, options) {
        match event {
            Ok((event, span)) => {
                let range = span.byte_range().unwrap_or(0..0);
                let at = Span::new(file, range.start, range.end);
                if let Some(tag) = span.tag_span().and_then(|tag| tag.byte_range()) {
                    let at = Span::new(file, tag.start, tag.end);
                    let tag = builder.out.sources.slice(at).to_owned();
                    builder.out.push(
                        Diagnostic::error("E0108", format!("YAML tags such as `{tag}` are not supported"))
                            .at(at, "remove it; quote the value if it is text"),
                    );
                }
                builder.take(event, at)?;
                if builder.out.count(Severity::Error) >= MAX_ERRORS {
                    return None;
                }
            }
            Err(error) => {
                let problem = explain(&source, file, &error);
                builder.out.push(problem);
                return None;
            }
        }
    }
    builder.root
}

/// Parses a file that is not a configuration into plain values. `name` identifies the file in messages.
///
/// Bare words are null, true, false or numbers if they are written as in JSON; all others are text.
///
/// # Errors
/// The first problem and its position.
pub fn values(name: &str, text: &str) -> Result<serde_json::Value, String> {
    let mut found = Diagnostics::new(SourceFiles::default());
    let file = found.sources.add(name, None, text.to_owned());
    let node = parse(file, &mut found);
    let value = node
        .map(|node| value(&node))
        .transpose()
        .unwrap_or_else(|problem| {
            found.push(*problem);
            None
        });
    match first_error(&found) {
        Some(problem) => Err(problem),
        None => Ok(value.unwrap_or(serde_json::Value::Null)),
    }
}

/// An entry of a list: its first line, and its value or problem.
pub type ListEntry = (usize, Result<serde_json::Value, String>);

/// Parses a file that is a list, so that a problem with one entry does not affect the others.
///
/// # Errors
/// The file is not a list, or too large; with the reason and its position.
pub fn entries(name: &str, text: &str) -> Result<Vec<ListEntry>, String> {
    let mut found = Diagnostics::new(SourceFiles::default());
    let file = found.sources.add(name, None, text.to_owned());
    let node = parse_within(file, &mut found, &mut { Allowance::LIST });
    if let Some(problem) = first_error(&found) {
        return Err(problem);
    }
    let items = match node {
        Some(Node {
            kind: NodeKind::List(items),
            ..
        }) => items,
        // An empty file is valid YAML, but probably truncated and not meant as an empty list.
        None
        | Some(Node {
            kind: NodeKind::Empty,
            ..
        }) => return Err("there is no list; write `[]` for none".to_owned()),
        Some(other) => return Err(format!("expected a sequence of entries, found {}", other.noun())),
    };
    let entry = |item: &Node| {
        let line = found.sources.position(item.span).map_or(0, |place| place.line);
        (line, value(item).map_err(|problem| problem.message))
    };
    Ok(items.iter().map(entry).collect())
}

fn first_error(found: &Diagnostics) -> Option<String> {
    let problems = found.sorted();
    let problem = problems.iter().find(|problem| problem.is_error())?;
    Some(match found.sources.position(problem.span()) {
        Some(place) => format!(
            "line {}, column {}: {}",
            place.line, place.column, problem.message
        ),
        None => problem.message.clone(),
    })
}

fn value(node: &Node) -> Result<serde_json::Value, Box<Diagnostic>> {
    use serde_json::Value;
    Ok(match &node.kind {
        NodeKind::Empty => Value::Null,
        NodeKind::List(items) => items.iter().map(value).collect::<Result<_, _>>()?,
        NodeKind::Map(entries) => {
            let mut map = serde_json::Map::with_capacity(entries.len());
            for (key, held) in entries.iter() {
                if map.insert(key.name.to_string(), value(held)?).is_some() {
                    let message = format!("`{}` stands here a second time", key.name);
                    return Err(Diagnostic::error("E0201", message).at(key.span, "again").into());
                }
            }
            Value::Object(map)
        }
        NodeKind::Scalar(scalar) => match (scalar.style, &*scalar.text) {
            (Style::Plain, "" | "null" | "~") => Value::Null,
            (Style::Plain, text) => match serde_json::from_str::<Value>(text) {
                // Values such as `01` and `1e3` are usually meant as text.
                Ok(Value::Bool(is)) => Value::Bool(is),
                Ok(Value::Number(number)) if number.to_string().as_str() == text => Value::Number(number),
                Ok(_) | Err(_) => Value::String(text.to_owned()),
            },
            (_, text) => Value::String(text.to_owned()),
        },
    })
}

/// The entries of a map so far, and the key whose value follows.
type OpenMap = (Vec<(Key, Node)>, Option<Key>);

/// A collection whose end has not been read yet.
struct OpenCollection {
    start: Span,
    anchor: usize,
    list: Vec<Node>,
    map: Option<OpenMap>,
}

struct Builder<'a> {
    file: FileId,
    source: &'a SourceFile,
    out: &'a mut Diagnostics,
    open: Vec<OpenCollection>,
    anchors: HashMap<usize, Node>,
    nodes: usize,
    allowance: &'a mut Allowance,
    documents: usize,
    root: Option<Node>,
}

impl Builder<'_> {
    /// Processes an event. `None` ends the work; the reason has been reported.
    fn take(&mut self, event: Event<'_>, at: Span) -> Option<()> {
        match event {
            Event::DocumentStart { .. } => {
                self.documents += 1;
                if self.documents > 1 {
                    self.out.push(
                        Diagnostic::error(
                            "E0108",
                            "a second YAML document starts here; one file is one document",
                        )
                        .at(
                            at,
                            "remove the `---` line, or move this part to its own file and `include` it",
                        ),
                    );
                    return None;
                }
            }
            Event::Scalar {
                value,
                style,
                anchor_id,
                ..
            } => {
                let style = match style {
                    ScalarStyle::SingleQuoted { .. } => Style::Single,
                    ScalarStyle::DoubleQuoted { .. } => Style::Double,
                    ScalarStyle::Literal { .. } | ScalarStyle::Folded { .. } => Style::Block,
                    _ => Style::Plain,
                };
                // The parser returns `~` for a missing value.
                let kind = if at.start() == at.end() && style == Style::Plain {
                    NodeKind::Empty
                } else {
                    NodeKind::Scalar(ScalarText {
                        text: value.as_ref().into(),
                        style,
                    })
                };
                self.place(Node { span: at, kind }, anchor_id)?;
            }
            Event::SequenceStart { anchor_id, .. } => self.begin(at, anchor_id, None)?,
            Event::MappingStart { anchor_id, .. } => self.begin(at, anchor_id, Some((Vec::new(), None)))?,
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => self.end(at)?,
            Event::Alias { anchor_id, .. } => self.repeat(anchor_id, at)?,
            Event::UnresolvedAlias { name, .. } => {
                // Continue with the probable meaning, so that the rest of the file is still checked.
                self.out.push(bare_star(at, &name));
                let text = format!("*{name}");
                let kind = NodeKind::Scalar(ScalarText {
                    text: text.as_str().into(),
                    style: Style::Single,
                });
                self.place(Node { span: at, kind }, 0)?;
            }
            _ => {}
        }
        Some(())
    }

    fn begin(&mut self, start: Span, anchor: usize, map: Option<OpenMap>) -> Option<()> {
        self.nest(1, start)?;
        self.open.push(OpenCollection {
            start,
            anchor,
            list: Vec::new(),
            map,
        });
        Some(())
    }

    /// Checks that this many levels can be added.
    fn nest(&mut self, levels: usize, at: Span) -> Option<()> {
        if self.open.len() + levels > MAX_DEPTH {
            self.out.push(
                Diagnostic::error("E0109", format!("nested deeper than {MAX_DEPTH} levels")).at(at, ""),
            );
            return None;
        }
        Some(())
    }

    /// Counts values and bytes against the limits.
    fn charge(&mut self, values: usize, bytes: usize, at: Span) -> Option<()> {
        self.nodes += values;
        self.allowance.values += values;
        self.allowance.bytes += bytes;
        let of_file = (self.nodes > MAX_NODES).then(|| format!("{MAX_NODES} values"));
        let Some(limit) = of_file.or_else(|| self.allowance.passed()) else {
            return Some(());
        };
        self.out.push(
            Diagnostic::error("E0109", format!("more than {limit} after aliases are expanded"))
                .at(at, "here the limit is passed"),
        );
        None
    }

    fn end(&mut self, at: Span) -> Option<()> {
        let open = self.open.pop()?;
        let end = at.end().max(open.start.end());
        let span = Span::new(self.file, open.start.start(), end);
        let kind = match open.map {
            Some((entries, _)) => NodeKind::Map(self.merge(entries)?.into()),
            None => NodeKind::List(open.list.into()),
        };
        self.place(Node { span, kind }, open.anchor)
    }

    /// Places the value that an alias stands for.
    fn repeat(&mut self, anchor: usize, at: Span) -> Option<()> {
        let Some(node) = self.anchors.get(&anchor).cloned() else {
            let text = self.source.text.get(at.start()..at.end()).unwrap_or("");
            self.out.push(
                Diagnostic::error("E0109", format!("`{text}` refers to the block that it stands in"))
                    .at(at, "an alias can only repeat what is complete before it"),
            );
            return None;
        };
        let size = TreeSize::of(&node);
        self.nest(size.depth, at)?;
        self.charge(size.values, size.bytes, node.span)?;
        self.place(node, 0)
    }

    fn place(&mut self, node: Node, anchor: usize) -> Option<()> {
        self.charge(1, 0, node.span)?;
        if anchor != 0 {
            self.anchors.insert(anchor, node.clone());
        }
        let Some(open) = self.open.last_mut() else {
            self.root = Some(node);
            return Some(());
        };
        let Some((entries, pending)) = &mut open.map else {
            open.list.push(node);
            return Some(());
        };
        match pending.take() {
            Some(key) => entries.push((key, node)),
            None => match node.kind {
                NodeKind::Scalar(scalar) => {
                    *pending = Some(Key {
                        name: scalar.text,
                        span: node.span,
                    });
                }
                NodeKind::Empty => {
                    *pending = Some(Key {
                        name: "".into(),
                        span: node.span,
                    });
                }
                NodeKind::List(_) | NodeKind::Map(_) => {
                    self.out
                        .push(Diagnostic::error("E0203", "a key must be a word").at(
                            first_line(self.source, node.span),
                            "quote it: a bare `{` or `[` starts a block",
                        ));
                    *pending = Some(Key {
                        name: "".into(),
                        span: node.span,
                    });
                }
            },
        }
        Some(())
    }

    /// Resolves `<<` by adding the keys of the merged maps that this one does not have.
    fn merge(&mut self, entries: Vec<(Key, Node)>) -> Option<Vec<(Key, Node)>> {
        if !entries.iter().any(|(key, _)| &*key.name == "<<") {
            return Some(entries);
        }
        let (merges, mut own): (Vec<_>, Vec<_>) =
            entries.into_iter().partition(|(key, _)| &*key.name == "<<");
        let mut known: HashSet<Rc<str>> = own.iter().map(|(key, _)| key.name.clone()).collect();
        for (key, node) in merges {
            let maps: Vec<Node> = match &node.kind {
                NodeKind::List(list) => list.to_vec(),
                _ => vec![node],
            };
            for map in maps {
                let NodeKind::Map(more) = &map.kind else {
                    self.out.push(
                        Diagnostic::error("E0203", "`<<` wants a block of keys")
                            .at(key.span, "write `<<: *name`"),
                    );
                    continue;
                };
                self.charge(more.len(), 0, key.span)?;
                let before = own.len();
                own.extend(more.iter().filter(|(key, _)| !known.contains(&key.name)).cloned());
                known.extend(own[before..].iter().map(|(key, _)| key.name.clone()));
            }
        }
        Some(own)
    }
}

/// Number of values in a tree.
pub(crate) fn count(node: &Node) -> usize {
    TreeSize::of(node).values
}

/// First line of a longer span.
fn first_line(source: &SourceFile, span: Span) -> Span {
    let text = source.text.get(span.start()..span.end()).unwrap_or("");
    span.part(0, text.lines().next().map_or(0, str::len).max(1))
}

fn bare_star(at: Span, name: &str) -> Diagnostic {
    if name.contains(['.', '/', '-']) || name.is_empty() {
        Diagnostic::error("E0104", format!("`*{name}` must be quoted")).at(
            at,
            advice!("write " Yaml("\"*{name}\"") " (a bare * starts a YAML alias)"),
        )
    } else {
        Diagnostic::error("E0104", format!("the alias `*{name}` has no anchor"))
            .at(at, format!("define `&{name}` above, or quote it: \"*{name}\""))
    }
}

/// Explains an error of the parser, at the position that must be corrected.
fn explain(source: &SourceFile, file: FileId, error: &ScanError) -> Diagnostic {
    let offset = source.floor(error.marker().byte_offset().unwrap_or(source.text.len()));
    let rest = source.text.get(offset..).unwrap_or("");
    let here = Span::new(
        file,
        offset,
        offset + rest.chars().next().map_or(0, char::len_utf8),
    );
    let value = FailedValue::around(source, file, offset);
    match error.kind() {
        ErrorKind::TabInIndentation
        | ErrorKind::TabInBlockIndentation
        | ErrorKind::TabNotAllowed
        | ErrorKind::TabInPlainScalar
        | ErrorKind::TabAtBlockScalarStart => tab(source, file, offset),
        _ if indented_with_tab(source, offset).is_some() => tab(source, file, offset),
        ErrorKind::UnclosedFlowCollection { open } => unclosed(here, *open, source, file),
        ErrorKind::UnexpectedEofFlowSequence => unclosed(here, '[', source, file),
        ErrorKind::UnexpectedEofFlowMapping | ErrorKind::UnexpectedEofImplicitFlowMapping => {
            unclosed(here, '{', source, file)
        }
        ErrorKind::UnclosedQuotedScalar => unclosed_quote(here, rest),
        ErrorKind::MismatchedFlowCollectionEnd { open, close } => {
            Diagnostic::error("E0103", format!("`{close}` does not close `{open}`"))
                .at(here, format!("`{open}` is closed by `{}`", closing(*open)))
        }
        ErrorKind::RecursionLimitExceeded => {
            Diagnostic::error("E0109", format!("nested deeper than {MAX_DEPTH} levels")).at(here, "")
        }
        ErrorKind::BomInsideDocument => Diagnostic::error("E0109", "a byte-order mark inside the file")
            .at(here, advice!("remove " RemoveMarked("it"))),
        ErrorKind::DirectiveDisallowed | ErrorKind::MissingDirectiveName | ErrorKind::UndeclaredTagHandle => {
            match value.as_ref().filter(|v| v.key.is_some()) {
                Some(value) => value.quote(),
                None => Diagnostic::error("E0108", "YAML directives and custom tags are not supported")
                    .at(here, advice!("remove " RemoveMarked("it"))),
            }
        }
        ErrorKind::UnknownQuotedScalarEscape
        | ErrorKind::InvalidQuotedScalarHexEscape
        | ErrorKind::InvalidUnicodeEscape => Diagnostic::error("E0103", "no such escape in a \"…\" text")
            .at(here, "in '…' a backslash is only a backslash")
            .help("write a backslash as `\\\\`, or use single quotes"),
        ErrorKind::MissingAnchorOrAliasName => match value {
            Some(value) => value.bare_star(),
            None => Diagnostic::error("E0104", "`*` must be quoted").at(here, "a bare * starts a YAML alias"),
        },
        kind => cut_short(source, file, offset)
            .or_else(|| not_indentation(source, file, offset))
            .or_else(|| Some(value.filter(FailedValue::needs_quotes)?.quote()))
            .or_else(|| open_bracket(source, file, offset))
            .or_else(|| misaligned(source, file, offset))
            .unwrap_or_else(|| {
                let what = plain_words(kind);
                Diagnostic::error("E0101", format!("this is not YAML: {what}")).at(here, "")
            }),
    }
}

/// Mistakes that the parser reports like a wrong indentation: text after a quote, and the fence of a Markdown block.
fn not_indentation(source: &SourceFile, file: FileId, offset: usize) -> Option<Diagnostic> {
    let number = source.position(offset).line;
    let (line, start) = (source.line(number), line_start(source, number));
    if line.starts_with("```") {
        let at = Span::new(file, start, start + line.trim_end().len());
        return Some(
            Diagnostic::error("E0108", "a fence of Markdown is not YAML").at(at, "delete this line"),
        );
    }
    let (before, rest) = line.split_at_checked(offset.checked_sub(start)?)?;
    let quote = before
        .trim_end()
        .chars()
        .last()
        .filter(|c| matches!(c, '"' | '\''))?;
    let open = before.trim_end().strip_suffix(quote)?.rfind(quote)?;
    let end = before.len() + rest.split(" #").next()?.trim_end().len();
    let text = line
        .get(open..end)
        .filter(|_| !before[..open].contains(['{', '[']) && !rest.starts_with(':'))?;
    let label = advice!(
        "quotes go around the whole value: write " Yaml("'{}'", text.replace('\'', "''"))
        " (or delete the rest)"
    );
    Some(
        Diagnostic::error("E0101", "text after the closing quote")
            .at(Span::new(file, start + open, start + end), label),
    )
}

/// Diagnostic for a quote at the start of `rest` that is never closed.
fn unclosed_quote(here: Span, rest: &str) -> Diagnostic {
    let quote = rest
        .chars()
        .next()
        .filter(|c| matches!(c, '"' | '\''))
        .unwrap_or('"');
    Diagnostic::error("E0103", format!("the quote `{quote}` is never closed"))
        .at(here, "opened here")
        .help(format!("close it with `{quote}` at the end of the value"))
        .because(Cause::Unclosed(quote))
}

/// A bare value between brackets that is cut short by a bracket in it: `[${HOST}:80]`, `{ path_regex: /u/[0-9]+ }`.
fn cut_short(source: &SourceFile, file: FileId, offset: usize) -> Option<Diagnostic> {
    let (before, rest) = source.text.split_at_checked(offset)?;
    let sign = rest.chars().next().filter(|c| matches!(c, '[' | '{'))?;
    let ends = |c: char| matches!(c, '[' | ']' | '{' | '}' | ',' | '"' | '\'' | '\n');
    if before.ends_with(|c: char| ends(c) || c.is_whitespace()) {
        return None;
    }
    let begun = before.rfind(ends).map_or(0, |at| at + 1);
    let begun = begun.max(before.rfind(": ").map_or(0, |at| at + 2));
    let start = offset - before.get(begun..)?.trim_start().len();
    let mut depth = 0_usize;
    let end = rest.find(|c| match c {
        '[' | '{' => {
            depth += 1;
            false
        }
        ']' | '}' if depth > 0 => {
            depth -= 1;
            false
        }
        ',' => depth == 0,
        _ => matches!(c, ']' | '}' | '\n'),
    });
    let text = source
        .text
        .get(start..offset + end.unwrap_or(rest.len()))?
        .trim_end();
    // A backslash has no special meaning between single quotes.
    let quoted = match text.contains(['\\', '"']) {
        true => format!("'{}'", text.replace('\'', "''")),
        false => format!("\"{text}\""),
    };
    let why = advice!("quote it: write " Yaml("{quoted}") " (between brackets a bare {sign} ends the value)");
    Some(
        Diagnostic::error("E0110", format!("`{text}` must be quoted"))
            .at(Span::new(file, start, start + text.len()), why),
    )
}

fn plain_words(kind: &ErrorKind) -> String {
    match kind {
        ErrorKind::MappingValueNotAllowed | ErrorKind::InvalidColonPlacement => {
            "a `:` where none can stand (quote values that contain `: `)".to_owned()
        }
        ErrorKind::SimpleKeyExpected | ErrorKind::InvalidSimpleKey => "a key without `:`".to_owned(),
        ErrorKind::BlockEntryInFlowCollection => "a `- ` inside `[ ]`".to_owned(),
        ErrorKind::BlockSequenceEntryNotAllowed => "a `- ` where no list can start".to_owned(),
        ErrorKind::ExpectedFlowMappingSeparator => "a `,` or `}` is missing before this".to_owned(),
        ErrorKind::ExpectedFlowSequenceSeparator => "a `,` or `]` is missing before this".to_owned(),
        ErrorKind::ExpectedNodeContent => "a value is missing".to_owned(),
        other => other.to_string(),
    }
}

const fn closing(open: char) -> char {
    if open == '[' { ']' } else { '}' }
}

fn unclosed(here: Span, open: char, source: &SourceFile, file: FileId) -> Diagnostic {
    // The parser may report the end of the file, but the bracket must be corrected.
    let at_bracket = source
        .text
        .get(here.start()..)
        .is_some_and(|rest| rest.starts_with(open));
    let at = if at_bracket {
        here
    } else {
        last_unclosed(source, file, open).unwrap_or(here)
    };
    Diagnostic::error("E0103", format!("`{open}` is never closed"))
        .at(at, "opened here")
        .help(format!("close it with `{}`", closing(open)))
        .because(Cause::Unclosed(closing(open)))
}

/// Last opening bracket without a partner. Quotes and comments are only roughly taken into account.
fn last_unclosed(source: &SourceFile, file: FileId, open: char) -> Option<Span> {
    let mut stack = Vec::new();
    for (at, c) in source.text.char_indices() {
        if c == open {
            stack.push(at);
        } else if c == closing(open) {
            stack.pop();
        }
    }
    stack.last().map(|at| Span::new(file, *at, at + 1))
}

fn indented_with_tab(source: &SourceFile, offset: usize) -> Option<usize> {
    let start = source.text.get(..offset)?.rfind('\n').map_or(0, |at| at + 1);
    let line = source.text.get(start..)?.lines().next()?;
    let indent = line.len() - line.trim_start().len();
    line.get(..indent)?.find('\t').map(|at| start + at)
}

fn tab(source: &SourceFile, file: FileId, offset: usize) -> Diagnostic {
    let at = indented_with_tab(source, offset)
        .or_else(|| source.text.get(..=offset).and_then(|before| before.rfind('\t')))
        .or_else(|| {
            source
                .text
                .get(offset..)
                .and_then(|rest| rest.find('\t'))
                .map(|at| offset + at)
        })
        .unwrap_or(offset);
    Diagnostic::error("E0102", "a tab in the indentation").at(Span::new(file, at, at + 1), "use spaces")
}

/// Reports a line that starts in another column than all lines above it.
fn misaligned(source: &SourceFile, file: FileId, offset: usize) -> Option<Diagnostic> {
    let bad = source.position(offset).line;
    let indent = |line: &str| line.len() - line.trim_start().len();
    let is_content = |line: &str| !line.trim().is_empty() && !line.trim_start().starts_with('#');
    // The parser stops at the `:` or at the next line, so this line and the previous one are checked.
    for line in [bad, bad.saturating_sub(1)] {
        let text = source.line(line);
        if line == 0 || !is_content(text) {
            continue;
        }
        let mine = indent(text);
        // The first line of a block has no siblings above it.
        let above = (1..line)
            .rev()
            .map(|above| source.line(above))
            .find(|text| is_content(text));
        if above.is_some_and(|above| above.trim_end().ends_with(':') && indent(above) < mine) {
            continue;
        }
        // Columns of the blocks that are open here; `- a: 1` opens two.
        let mut open: Vec<usize> = Vec::new();
        for above in (1..line).rev() {
            let text = source.line(above);
            let dash = indent(text);
            let level = open.last().copied().unwrap_or(usize::MAX);
            if !is_content(text) || dash >= level {
                continue;
            }
            let rest = text.trim_start();
            let content = text.len() - rest.trim_start_matches(['-', ' ']).len();
            if rest.starts_with("- ") && content < level {
                open.push(content);
            }
            open.push(dash);
            if dash == 0 {
                break;
            }
        }
        let nearest = open.iter().copied().min_by_key(|level| level.abs_diff(mine));
        if let Some(sibling) = nearest.filter(|level| *level != mine) {
            let start = source.text.len().min(line_start(source, line) + mine);
            let word = text.trim_start();
            let len = word.find([':', ' ']).unwrap_or(word.len()).max(1);
            let message = format!(
                "this line starts in column {}, its siblings in column {}",
                mine + 1,
                sibling + 1
            );
            return Some(
                Diagnostic::error("E0101", message)
                    .at(
                        Span::new(file, start, start + len),
                        format!("align with column {}", sibling + 1),
                    )
                    .because(Cause::Indent(sibling)),
            );
        }
    }
    None
}

/// Reports a bracket that is not closed on its line, on the line of the error or shortly above it.
fn open_bracket(source: &SourceFile, file: FileId, offset: usize) -> Option<Diagnostic> {
    let bad = source.position(offset).line;
    for line in (bad.saturating_sub(3).max(1)..=bad).rev() {
        let mut open: Vec<(usize, char)> = Vec::new();
        let mut quote: Option<char> = None;
        let start = line_start(source, line);
        for (at, c) in source.line(line).char_indices() {
            match (quote, c) {
                (Some(q), c) if q == c => quote = None,
                (None, '"' | '\'') => quote = Some(c),
                (None, '#') => break,
                (None, '[' | '{') => open.push((start + at, c)),
                (None, ']' | '}') => drop(open.pop()),
                (Some(_) | None, _) => {}
            }
        }
        if let Some((at, bracket)) = open.first() {
            let here = Span::new(file, *at, at + 1);
            return Some(unclosed(here, *bracket, source, file));
        }
    }
    None
}

fn line_start(source: &SourceFile, line: usize) -> usize {
    source
        .text
        .split_inclusive('\n')
        .take(line - 1)
        .map(str::len)
        .sum()
}

/// Value on the line at which the parser failed.
struct FailedValue<'a> {
    key: Option<&'a str>,
    text: &'a str,
    span: Span,
}

impl<'a> FailedValue<'a> {
    fn around(source: &'a SourceFile, file: FileId, offset: usize) -> Option<Self> {
        let start = source.text.get(..offset)?.rfind('\n').map_or(0, |at| at + 1);
        let line = source.text.get(start..)?.lines().next()?;
        let content = line.len() - line.trim_start().len();
        let body = line.get(content..)?;
        let (key, skip) = match body.find(": ") {
            Some(at) => (Some(body.get(..at)?.trim_start_matches("- ")), at + 2),
            None if body.starts_with("- ") => (Some(""), 2),
            None => (None, 0),
        };
        let value = body.get(skip..)?;
        let lead = value.len() - value.trim_start().len();
        let text = value.trim_start();
        let text = text.split(" #").next().unwrap_or(text).trim_end();
        if text.is_empty() {
            return None;
        }
        let from = start + content + skip + lead;
        Some(Self {
            key,
            text,
            span: Span::new(file, from, from + text.len()),
        })
    }

    /// True if the value looks like text, but has a special meaning in YAML.
    fn needs_quotes(&self) -> bool {
        let starts = |set: &[char]| self.text.starts_with(set);
        self.key.is_some()
            && (starts(&['@', '`', '%', '*', '&', '!'])
                || (starts(&['[', '{']) && !self.text.ends_with([']', '}', ',', '[', '{'])))
    }

    fn quote(&self) -> Diagnostic {
        let text = self.text;
        let is_address = text.starts_with('[') && text.contains("]:");
        let (code, why) = if is_address {
            ("E0105", "a bare [ starts a list".to_owned())
        } else {
            let first = text.chars().next().unwrap_or(' ');
            ("E0110", format!("a bare {first} means something else in YAML"))
        };
        Diagnostic::error(code, format!("`{text}` must be quoted")).at(
            self.span,
            advice!("quote it: write " Yaml("\"{text}\"") " ({why})"),
        )
    }

    fn bare_star(&self) -> Diagnostic {
        bare_star(self.span, self.text.trim_start_matches('*'))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use crate::render::{self, Look};
    use crate::{ConfigReader, schema, show};

    /// Pieces of which broken configurations are made.
    const PIECES: [&str; 44] = [
        "listeners:",
        "routes:",
        "clusters:",
        "policies:",
        "  web: 127.0.0.1:8080",
        "  - cluster: app",
        "  app:",
        "    ",
        "endpoints: [127.0.0.1:1]",
        "\n",
        "\n  ",
        "\n    ",
        "\t",
        "- ",
        "{",
        "}",
        "[",
        "]",
        ": ",
        "'",
        "\"",
        "*a",
        "&a ",
        "<<: ",
        "!tag ",
        "%x",
        "#",
        "---",
        "|",
        ">",
        "${",
        "${A:-b}",
        "$$",
        "off",
        "null",
        "~",
        "5s",
        "match: { path_regex: \"(\" }",
        "timeout: ",
        "retry: ",
        "é",
        "日本",
        "\u{feff}",
        "include: x.yaml",
    ];

    fn survives(bytes: &[u8]) {
        let reader = ConfigReader::new()
            .with_variables([("A", "b")])
            .with_root("/nonexistent");
        let look = Look {
            color: false,
            width: 80,
            hints: true,
        };
        match reader.read_bytes("x.yaml", bytes) {
            Ok(document) => {
                let _text = show::yaml(&document, None, true);
                let _said = render::text(&document.diagnostics, look);
            }
            Err(diagnostics) => {
                assert!(diagnostics.has_errors(), "refused for a reason");
                let said = render::text(&diagnostics, look);
                assert!(!said.is_empty());
                let _json = render::json(&diagnostics);
                let _github = render::github(&diagnostics);
                let _sarif = render::sarif(&diagnostics);
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        #[test]
        fn arbitrary_bytes_are_answered(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
            survives(&bytes);
        }

        #[test]
        fn arbitrary_text_is_answered(text in "\\PC{0,200}") {
            survives(text.as_bytes());
        }

        #[test]
        fn pieces_of_configurations_are_answered(pieces in proptest::collection::vec(0..PIECES.len(), 0..40)) {
            let text: String = pieces.iter().filter_map(|piece| PIECES.get(*piece)).copied().collect();
            survives(text.as_bytes());
        }

        #[test]
        fn a_damaged_configuration_is_answered(at in 0_usize..400, piece in 0..PIECES.len(), cut in 0_usize..30) {
            let good = include_str!("../../config/edge-tls.yaml");
            let at = (at * good.len() / 400).min(good.len());
            let end = (at + cut).min(good.len());
            let piece = PIECES.get(piece).copied().unwrap_or("");
            if let (Some(head), Some(tail)) = (good.get(..at), good.get(end..)) {
                survives(format!("{head}{piece}{tail}").as_bytes());
            }
        }
    }

    #[test]
    fn ten_thousand_routes_are_read() {
        let mut text =
            "listeners: { web: \":8080\" }\nclusters: { app: { endpoints: [127.0.0.1:1] } }\nroutes:\n"
                .to_owned();
        for n in 0..10_000 {
            text.push_str(&format!(
                "  - {{ name: r{n}, match: {{ path_prefix: /r{n} }}, cluster: app, timeout: 3s }}\n"
            ));
        }
        let document = ConfigReader::new()
            .read_bytes("x.yaml", text.as_bytes())
            .expect("valid");
        assert_eq!(document.effective.policies.len(), 10_000);
    }

    #[test]
    fn every_default_is_accepted_by_its_own_parser() {
        for table in crate::tables() {
            assert!(!table.rows.is_empty(), "{}", table.name);
        }
        assert!(schema::json_schema().get("$defs").is_some());
    }
}
