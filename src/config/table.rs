//! Tables of the schema, one per block of the configuration, and the code that is generated from them.
//!
//! The `object!` macro takes the rows of a table (key, type, default, meaning) and generates the struct, its lowering
//! from the tree, its merging over defaults, its output for `config show`, and the rows that the JSON Schema, the
//! reference and the suggestions read. A derive macro could not keep the text of a default beside its field, and five
//! hand-written copies of sixty tables would soon differ.
//!
//! A default is written like a value in a file and read by the same parser, so it cannot be out of range.
//!
//! Invariant: lowering never stops at the first mistake; an invalid field gets its default, and the file is refused.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;

use super::advice::pasted;
use super::diagnostic::{Diagnostic, Diagnostics, Span};
use super::yaml::{Key, Node, NodeKind, Style};
use super::{advice, examples, suggest};
use crate::Cause;

/// A value with its position and that of its key.
///
/// Both positions of a default are [`Span::DEFAULT`] (or [`Span::PROFILE`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sp<T> {
    /// The value.
    pub value: T,
    /// Position of the value.
    pub span: Span,
    /// Position of its key; that of the value if there is no key (items of a list).
    pub key: Span,
}

impl<T> Sp<T> {
    /// A value that stands in no file.
    pub(crate) const fn unplaced(value: T) -> Self {
        Self {
            value,
            span: Span::DEFAULT,
            key: Span::DEFAULT,
        }
    }

    /// True if the value is written in a file.
    #[must_use]
    pub const fn is_written(&self) -> bool {
        self.span.is_written()
    }
}

impl<T: Lower> Sp<T> {
    /// Reads a value that stands under `key`.
    fn read(key: Span, node: &Node, cx: &mut Cx<'_>) -> Option<Self> {
        Some(Self {
            value: T::lower(node, cx)?,
            span: node.span,
            key,
        })
    }

    fn shown(&self) -> (ShownValue, Span) {
        (self.value.show(), self.span)
    }
}

/// Positions are left out, so that a value keeps its hash when lines are added above it.
impl<T: Hash> Hash for Sp<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.value.hash(state);
    }
}

impl<T> Deref for Sp<T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.value
    }
}

/// A single value or a list: `T+` in the tables. Routes and clusters that inherit it share its items.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Many<T>(pub Arc<[Sp<T>]>, u64);

impl<T: Hash> Many<T> {
    /// Hashes the items once, because thousands of routes may inherit thousands of them.
    pub(crate) fn new(items: Vec<Sp<T>>) -> Self {
        let mut hasher = DefaultHasher::new();
        items.hash(&mut hasher);
        Self(items.into(), hasher.finish())
    }
}

impl<T: Hash> Default for Many<T> {
    fn default() -> Self {
        Self::new(Vec::new())
    }
}

impl<T> Hash for Many<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.1.hash(state);
    }
}

/// A list: `[T]` in the tables.
#[derive(Clone, Debug, PartialEq, Eq, Default, Hash)]
pub struct List<T>(pub Vec<Sp<T>>);

impl<T> Deref for Many<T> {
    type Target = [Sp<T>];
    fn deref(&self) -> &[Sp<T>] {
        &self.0
    }
}

impl<T> Deref for List<T> {
    type Target = [Sp<T>];
    fn deref(&self) -> &[Sp<T>] {
        &self.0
    }
}

/// A map by name, in the order of the file: `{T}` in the tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Map<T> {
    /// Entries that could be read.
    pub(crate) entries: Vec<Entry<T>>,
    /// All names, including those of entries that could not be read, so that one mistake does not cause others.
    pub(crate) declared: Vec<(String, Span)>,
    /// Declared names, with their indices in `entries` if their values could be read.
    indices: BTreeMap<Box<str>, Option<usize>>,
}

/// An entry of a map.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Entry<T> {
    /// Name with its position.
    pub(crate) name: Sp<String>,
    /// Value; its `key` is the position of the name.
    pub(crate) value: Sp<T>,
}

impl<T: Hash> Hash for Map<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.entries.hash(state);
    }
}

impl<T> Default for Map<T> {
    fn default() -> Self {
        Self {
            entries: Vec::new(),
            declared: Vec::new(),
            indices: BTreeMap::new(),
        }
    }
}

impl<T> Map<T> {
    /// Value with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Sp<T>> {
        Some(&self.entries.get(self.position(name)?)?.value)
    }

    /// Index of a name in `entries`.
    #[must_use]
    pub(crate) fn position(&self, name: &str) -> Option<usize> {
        *self.indices.get(name)?
    }

    /// True if the name is defined, even if its value has mistakes.
    #[must_use]
    pub fn declares(&self, name: &str) -> bool {
        self.indices.contains_key(name)
    }

    /// Names and values in the order of the file.
    pub fn iter(&self) -> impl Iterator<Item = (&Sp<String>, &Sp<T>)> {
        self.entries.iter().map(|entry| (&entry.name, &entry.value))
    }

    /// Adds an entry whose name is not declared yet.
    pub(crate) fn push(&mut self, entry: Entry<T>) {
        self.declared.push((entry.name.value.clone(), entry.name.span));
        self.indices
            .insert(entry.name.value.as_str().into(), Some(self.entries.len()));
        self.entries.push(entry);
    }

    /// True if the map has no entries.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.declared.is_empty()
    }
}

/// Type of a field, for the schema, the reference and messages.
#[derive(Clone, Debug)]
pub enum FieldType {
    /// `true` or `false`.
    Bool,
    /// A whole number.
    Int,
    /// Text in a certain format.
    Text {
        /// Noun as in the tables, for example `duration`.
        noun: &'static str,
        /// ECMA regex for the JSON Schema; empty if any text is allowed.
        pattern: &'static str,
        /// Example of a valid value.
        example: &'static str,
    },
    /// A word from a closed list.
    Words(&'static [&'static str]),
    /// Any value.
    Any,
    /// Any value, list or map.
    Json,
    /// `off`, or the inner type.
    Off(Box<Self>),
    /// Either of two types.
    Either(Box<Self>, Box<Self>),
    /// A single value or a list.
    Many(Box<Self>),
    /// A list.
    List(Box<Self>),
    /// A map by name.
    Map(Box<Self>),
    /// A block with its own table.
    Object(fn() -> Table),
}

/// A table of the schema.
#[derive(Clone, Debug)]
pub struct Table {
    /// Name in the reference.
    pub name: &'static str,
    /// Description of the block.
    pub doc: &'static str,
    /// Field for which a bare value stands.
    pub short: Option<&'static str>,
    /// True if `true` stands for the block with its defaults.
    pub short_true: bool,
    /// Rows in order, followed by those of a flattened table.
    pub rows: Vec<TableRow>,
    /// Table whose rows are also allowed in this block.
    pub flat: Option<&'static str>,
}

/// A row of a table.
#[derive(Clone, Debug)]
pub struct TableRow {
    /// Name of the key.
    pub key: &'static str,
    /// Type of the value.
    pub ty: FieldType,
    /// Value if the key is missing.
    pub fallback: MissingValue,
    /// Text for the default in the reference, if the fallback does not describe it.
    pub shown: Option<&'static str>,
    /// Smallest and largest number that are allowed.
    pub range: Option<(u32, u32)>,
    /// Meaning of the key.
    pub doc: &'static str,
    /// True if a tenant may set the key in a Kubernetes policy. The keys inside a block each need their own mark.
    pub is_for_tenants: bool,
    /// True if the row comes from a flattened table.
    pub flat: bool,
}

/// Value of a missing key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingValue {
    /// The key must be written.
    Required,
    /// There is no value.
    Absent,
    /// Default, as it would be written.
    Text(&'static str),
}

/// State of the lowering: collected problems and current position.
#[derive(Debug)]
pub struct Cx<'a> {
    /// Collector of problems.
    pub(crate) out: &'a mut Diagnostics,
    /// Access to the sources of `${…}`.
    pub(crate) reader: &'a super::read::ConfigReader,
    /// Number of bytes that `${…}` has filled in so far.
    pub(crate) filled: usize,
    /// Names from the root to the current position.
    path: Vec<String>,
    /// Shared blocks that were read from defaults, each with its short form if the default has one.
    defaults: Vec<(Option<String>, Box<dyn Any>)>,
}

impl<'a> Cx<'a> {
    /// Creates the state for the top of a file.
    pub(crate) fn new(out: &'a mut Diagnostics, reader: &'a super::read::ConfigReader) -> Self {
        Self {
            out,
            reader,
            filled: 0,
            path: Vec::new(),
            defaults: Vec::new(),
        }
    }

    /// Path of the current position with dots, or `the configuration` at the top.
    #[must_use]
    pub(crate) fn path(&self) -> String {
        let mut path = String::new();
        for part in &self.path {
            if !path.is_empty() && !part.starts_with('[') {
                path.push('.');
            }
            path.push_str(part);
        }
        path
    }

    fn place(&self) -> String {
        if self.path.is_empty() {
            "the configuration".to_owned()
        } else {
            format!("`{}`", self.path())
        }
    }

    /// Last name in the path, which is the field that is being read.
    #[must_use]
    pub(crate) fn field(&self) -> &str {
        self.path
            .iter()
            .rev()
            .find(|part| !part.starts_with('['))
            .map_or("the configuration", String::as_str)
    }

    /// True below this key of the top level.
    pub(crate) fn is_within(&self, key: &str) -> bool {
        self.path.first().is_some_and(|first| first == key)
    }

    /// Marks the value that was read from a node as one that may be shown.
    pub(crate) fn public<T>(&mut self, node: &Node, value: T) -> T {
        self.out.secrets.publish(node.span);
        value
    }

    /// Calls `work` one level deeper.
    pub(crate) fn within<R>(&mut self, part: impl Into<String>, work: impl FnOnce(&mut Self) -> R) -> R {
        self.enter(part);
        let result = work(self);
        self.leave();
        result
    }

    fn enter(&mut self, part: impl Into<String>) {
        self.path.push(part.into());
    }

    fn leave(&mut self) {
        self.path.pop();
    }

    /// Reports a value of the wrong type.
    pub(crate) fn wrong_shape(&mut self, node: &Node, wanted: &FieldType) {
        let field = self.field().to_owned();
        // YAML reads `{client_ip}` without quotes as a block with one empty key.
        if let (NodeKind::Map(entries), true) = (&node.kind, wanted.is_text())
            && let [
                (
                    key,
                    Node {
                        kind: NodeKind::Empty,
                        ..
                    },
                ),
            ] = &**entries
        {
            let text = format!("{{{}}}", key.name);
            self.out
                .push(Diagnostic::error("E0110", format!("`{text}` must be quoted")).at(
                    node.span,
                    advice!("quote it: write " Yaml("\"{text}\"") " (a bare {{ starts a block)"),
                ));
            return;
        }
        let mut diagnostic = Diagnostic::error("E0203", format!("`{field}` wants {}", wanted.wanted()));
        let found = node.noun();
        let label = match (&node.kind, wanted) {
            (NodeKind::Scalar(_), FieldType::List(item)) => {
                let mut text = self.out.sources.slice(node.span).to_owned();
                // A value that needs no quotes on its own, such as `${APP_HOST}:80`, may need them between brackets.
                if !text.starts_with(['"', '\'']) && text.contains(['{', '}', '[', ']', ',']) {
                    text = format!("\"{text}\"");
                }
                let each = if matches!(**item, FieldType::Object(_)) {
                    "block"
                } else {
                    "value"
                };
                let each = if field == "endpoints" { "endpoint" } else { each };
                advice!("write " Yaml("[{text}]") " or one `- ` line per {each}")
            }
            (_, FieldType::Off(inner)) if inner.is_text() => {
                advice!("found {found}; write for example " Sample("{}", inner.example()))
            }
            _ if wanted.is_text() => {
                advice!("found {found}; write for example " Sample("{}", wanted.example()))
            }
            _ => {
                diagnostic.help = Some(match self.path.is_empty() {
                    true => "the file is YAML, as in `listeners: { web: \":8080\" }`; docs/migrating.md compares it with other proxies".to_owned(),
                    false => format!("for example `{}`", wanted.example()),
                });
                advice!("found {found}")
            }
        };
        let at = clip(self.out, node.span);
        diagnostic = diagnostic.at(at, label);
        if matches!(node.kind, NodeKind::List(_)) {
            diagnostic = diagnostic.because(Cause::List);
        }
        self.out.push(pasted::wrong_shape(diagnostic, node));
    }
}

/// First line of a position, for labels.
pub(crate) fn clip(out: &Diagnostics, span: Span) -> Span {
    let len = out.sources.slice(span).lines().next().map_or(0, str::len);
    if len == 0 { span } else { span.part(0, len) }
}

impl FieldType {
    /// True for types of single values.
    #[must_use]
    pub(crate) fn is_text(&self) -> bool {
        match self {
            Self::Bool | Self::Int | Self::Text { .. } | Self::Words(_) | Self::Json | Self::Any => true,
            Self::Many(inner) | Self::Off(inner) => inner.is_text(),
            Self::Either(a, b) => a.is_text() && b.is_text(),
            Self::List(_) | Self::Map(_) | Self::Object(_) => false,
        }
    }

    /// Description of the expected value.
    #[must_use]
    pub fn wanted(&self) -> String {
        match self {
            Self::Bool => "true or false".to_owned(),
            Self::Int => "a whole number".to_owned(),
            Self::Text { noun, .. } => article(noun),
            Self::Words(words) => format!("one of {}", words.join(", ")),
            Self::Json | Self::Any => "a value".to_owned(),
            Self::Off(inner) => format!("`off` or {}", inner.wanted()),
            Self::Either(a, b) => format!("{} or {}", a.wanted(), b.wanted()),
            Self::Many(inner) => format!("{} or a list of them", inner.wanted()),
            Self::List(_) => "a list".to_owned(),
            Self::Map(inner) => match **inner {
                Self::Object(_) => "a map: a name, and a block under it".to_owned(),
                _ => "a map of names and values".to_owned(),
            },
            Self::Object(table) => {
                let table = table();
                match table.short {
                    Some(short) => format!("{} or a block of keys", article(&short.replace('_', " "))),
                    None => "a block of keys".to_owned(),
                }
            }
        }
    }

    /// Example of a valid value.
    #[must_use]
    pub(crate) fn example(&self) -> String {
        match self {
            Self::Bool => "true".to_owned(),
            Self::Int | Self::Json | Self::Any => "1".to_owned(),
            Self::Text { example, .. } => (*example).to_owned(),
            Self::Words(words) => words.first().copied().unwrap_or("").to_owned(),
            Self::Off(inner) | Self::Many(inner) => inner.example(),
            Self::Either(a, _) => a.example(),
            Self::List(inner) => format!("[{}]", inner.example()),
            Self::Map(inner) => format!("{{ name: {} }}", inner.example()),
            Self::Object(table) => examples::of_block(&table()),
        }
    }
}

/// Noun with its article: `duration` becomes `a duration`.
#[must_use]
pub(crate) fn article(noun: &str) -> String {
    let an = noun.starts_with(['a', 'e', 'i', 'o']) || noun.starts_with("HTTP");
    if noun == "text" {
        return "text".to_owned();
    }
    format!("{} {noun}", if an { "an" } else { "a" })
}

/// A value in the output of `config show`.
#[derive(Clone, Debug, PartialEq)]
pub enum ShownValue {
    /// A single value, as it would be written.
    Text(String),
    /// YAML on one line, which is shown as it is.
    Verbatim(String),
    /// Parts of a line of JSON, and their origins.
    Json(Vec<(Self, Span)>),
    /// A value that must not be shown.
    Secret,
    /// Items and their origins.
    List(Vec<(Self, Span)>),
    /// Keys, values, and their origins.
    Map(Vec<(String, Self, Span)>),
}

/// A type of values that can be read from the tree.
pub trait Lower: Sized + Clone + Debug {
    /// Type for schema, reference and messages.
    fn ty() -> FieldType;
    /// Reads a node. Reports problems, and returns `None` if there are any.
    fn lower(node: &Node, cx: &mut Cx<'_>) -> Option<Self>;
    /// The values that one item of a list stands for; none if it is an ordinary item.
    fn expand(_node: &Node, _cx: &mut Cx<'_>) -> Option<Vec<Self>> {
        None
    }
    /// Value for the output of `config show`.
    fn show(&self) -> ShownValue;
    /// Combines a value with the one of the level below: blocks are merged one level deep, everything else is replaced.
    #[must_use]
    fn over(&self, _base: &Self) -> Self {
        self.clone()
    }
    /// Unit of the number in a range check: none, or milliseconds.
    const UNIT: &'static str = "";
    /// Number for a range check; none if the value is not a number.
    fn number(&self) -> Option<u32> {
        None
    }
}

/// A field of a block, required or optional.
pub(crate) trait Field: Sized + Clone {
    /// Type for schema, reference and messages.
    fn ty() -> FieldType;
    /// Reads a written value.
    fn written(key: &Key, node: &Node, cx: &mut Cx<'_>) -> Option<Self>;
    /// Value if the key is missing or its value is invalid; none if there is no default.
    fn absent(fallback: MissingValue, cx: &mut Cx<'_>) -> Option<Self>;
    /// Value for the output of `config show`; none if it is absent.
    fn show(&self) -> Option<(ShownValue, Span)>;
    /// Combines a field with the one of the level below, and merges blocks.
    #[must_use]
    fn merged(&self, base: &Self) -> Self;
    /// Combines a field with the one of the level below, and replaces blocks.
    #[must_use]
    fn replaced(&self, base: &Self) -> Self;
    /// Unit of the number in a range check.
    const UNIT: &'static str;
    /// Number and position for a range check.
    fn number(&self) -> Option<(u32, Span)>;
}

impl<T: Lower> Field for Sp<T> {
    const UNIT: &'static str = T::UNIT;
    fn ty() -> FieldType {
        T::ty()
    }
    fn written(key: &Key, node: &Node, cx: &mut Cx<'_>) -> Option<Self> {
        Self::read(key.span, node, cx)
    }
    fn absent(fallback: MissingValue, cx: &mut Cx<'_>) -> Option<Self> {
        let MissingValue::Text(text) = fallback else {
            return None;
        };
        Self::read(Span::DEFAULT, &Node::of_default(text, Span::DEFAULT), cx)
    }
    fn show(&self) -> Option<(ShownValue, Span)> {
        Some(self.shown())
    }
    fn merged(&self, base: &Self) -> Self {
        if self.is_written() || self.span == Span::PROFILE {
            Self {
                value: self.value.over(&base.value),
                span: self.span,
                key: self.key,
            }
        } else {
            base.clone()
        }
    }
    fn replaced(&self, base: &Self) -> Self {
        if self.is_written() || self.span == Span::PROFILE {
            self.clone()
        } else {
            base.clone()
        }
    }
    fn number(&self) -> Option<(u32, Span)> {
        Some((self.value.number()?, self.span))
    }
}

impl<T: Lower> Field for Option<Sp<T>> {
    const UNIT: &'static str = T::UNIT;
    fn ty() -> FieldType {
        T::ty()
    }
    fn written(key: &Key, node: &Node, cx: &mut Cx<'_>) -> Option<Self> {
        Sp::read(key.span, node, cx).map(Some)
    }
    fn absent(_: MissingValue, _: &mut Cx<'_>) -> Option<Self> {
        Some(None)
    }
    fn show(&self) -> Option<(ShownValue, Span)> {
        self.as_ref().map(Sp::shown)
    }
    fn merged(&self, base: &Self) -> Self {
        match (self, base) {
            (Some(own), Some(base)) => Some(own.merged(base)),
            (Some(own), None) => Some(own.clone()),
            (None, base) => base.clone(),
        }
    }
    fn replaced(&self, base: &Self) -> Self {
        self.clone().or_else(|| base.clone())
    }
    fn number(&self) -> Option<(u32, Span)> {
        self.as_ref().and_then(Field::number)
    }
}

/// Keys of a block, with marks for those that have been read.
#[derive(Debug)]
pub struct Block<'n> {
    entries: &'n [(Key, Node)],
    used: Vec<bool>,
    span: Span,
    missing: Vec<(&'static str, String)>,
    failed: bool,
}

impl<'n> Block<'n> {
    /// Starts to read a block.
    #[must_use]
    pub(crate) fn new(entries: &'n [(Key, Node)], span: Span) -> Self {
        Self {
            entries,
            used: vec![false; entries.len()],
            span,
            missing: Vec::new(),
            failed: false,
        }
    }

    /// Reads a field. The parts that do not depend on its type are separate functions, because this one is compiled for
    /// every type.
    pub(crate) fn field<F: Field>(
        &mut self,
        name: &'static str,
        fallback: MissingValue,
        range: Option<(u32, u32)>,
        cx: &mut Cx<'_>,
    ) -> Option<F> {
        let Some((key, node)) = self.find(name, cx) else {
            let value = F::absent(fallback, cx);
            if value.is_none() {
                self.missing.push((name, examples::of_key(name, &F::ty())));
            }
            return value;
        };
        let mut value = None;
        if matches!(node.kind, NodeKind::Empty) {
            cx.out.push(no_value(key, &F::ty()));
        } else {
            cx.enter(name);
            value = F::written(key, node, cx);
            let number = range.zip(value.as_ref().and_then(Field::number));
            if let Some((range, number)) = number
                && !in_range(name, number, range, F::UNIT, cx.out)
            {
                if number.0 == 0 && matches!(F::ty(), FieldType::Off(_)) {
                    cx.out.advise_instead(number.1, zero_means_off());
                }
                value = None;
            }
            cx.leave();
        }
        let value = value.or_else(|| F::absent(fallback, cx));
        self.failed |= value.is_none();
        value
    }

    /// The field with this name, if it is written.
    fn find(&mut self, name: &'static str, cx: &mut Cx<'_>) -> Option<&'n (Key, Node)> {
        let mut found: Option<&'n (Key, Node)> = None;
        for (entry, used) in self.entries.iter().zip(&mut self.used) {
            if &*entry.0.name != name {
                continue;
            }
            *used = true;
            match found {
                None => found = Some(entry),
                Some((first, _)) => cx.out.push(
                    Diagnostic::error("E0106", format!("`{name}` is written twice"))
                        .at(entry.0.span, "written again")
                        .also(first.span, "first written here"),
                ),
            }
        }
        found
    }

    /// Reports missing and unknown keys.
    pub(crate) fn finish(self, table: fn() -> Table, cx: &mut Cx<'_>) {
        // Building the table takes time, so it is only done if there is a problem.
        if self.missing.is_empty() && !self.used.contains(&false) {
            return;
        }
        let table = table();
        if !self.missing.is_empty() {
            let at = self.entries.first().map_or(self.span, |(key, _)| key.span);
            // A key under another name is one mistake, not two.
            let unknown = self.entries.iter().zip(&self.used).filter(|(_, used)| !**used);
            let is_misnamed = |name: &str| {
                unknown
                    .clone()
                    .any(|((key, _), _)| suggest::stands_for(&key.name, name))
            };
            for (name, example) in self.missing.iter().filter(|(name, _)| !is_misnamed(name)) {
                let place = cx.place();
                cx.out.push(
                    Diagnostic::error("E0202", format!("{place} has no `{name}`"))
                        .at(at, advice!("add " Add("{name}: {example}"))),
                );
            }
        }
        for ((key, value), used) in self.entries.iter().zip(&self.used) {
            if *used || (table.name == "root" && key.name.starts_with("x-")) {
                continue;
            }
            let place = cx.path();
            let diagnostic = suggest::unknown_field(key, &table, &place);
            cx.out
                .push(pasted::unknown_key(diagnostic, key, value, table.name));
        }
    }
}

fn no_value(key: &Key, ty: &FieldType) -> Diagnostic {
    // Both the default and `off` would admit every client.
    if &*key.name == "allow" {
        return Diagnostic::error("E0204", "`allow` has no value")
            .at(key.span, advice!("write for example " Set("allow: 10.0.0.0/8")));
    }
    let example = match &*key.name {
        "health_check" => "/healthz".to_owned(),
        _ => ty.example(),
    };
    let noun = match ty.inner() {
        FieldType::Object(table) => {
            table().short.map_or(
                "block of keys",
                |short| if short == "path" { "path" } else { "value" },
            )
        }
        FieldType::List(_) | FieldType::Map(_) => {
            return Diagnostic::error("E0204", format!("`{}` has no value", key.name)).at(
                key.span,
                advice!("remove " RemoveMarked("the line") ", or write what belongs under it, indented"),
            );
        }
        _ => "value",
    };
    let noun = article(noun);
    let entry = format!("{}: {example}", key.name);
    let label = match ty {
        FieldType::Off(_) => advice!(
            "remove " RemoveMarked("the line") " for the default, write `off`, or give {noun}: " Set("{entry}")
        ),
        _ => advice!("remove " RemoveMarked("the line") " for the default, or give {noun}: `{entry}`"),
    };
    Diagnostic::error("E0204", format!("`{}` has no value", key.name)).at(key.span, label)
}

/// Advice for a zero that is refused. In other proxies it lifts a limit, so the smallest valid value would be its opposite.
fn zero_means_off() -> crate::Advice {
    advice!("to switch it off, write " Yaml("off"))
}

/// Checks a number, and reports it if it is out of range.
fn in_range(
    name: &str,
    (number, span): (u32, Span),
    (low, high): (u32, u32),
    unit: &str,
    out: &mut Diagnostics,
) -> bool {
    if (low..=high).contains(&number) {
        return true;
    }
    let range = match (high, unit) {
        (u32::MAX, "") => advice!("write a number of at least " Bound("{low}")),
        (u32::MAX, unit) => advice!("write at least " Bound("{low}{unit}")),
        _ => advice!("write a number from " Bound("{low}") " to " Bound("{high}")),
    };
    out.push(Diagnostic::error("E0312", format!("`{name}` cannot be {number}{unit}")).at(span, range));
    false
}

impl FieldType {
    /// Type without `off` and without the list of [`FieldType::Many`].
    #[must_use]
    pub fn inner(&self) -> &Self {
        match self {
            Self::Off(inner) | Self::Many(inner) => inner.inner(),
            other => other,
        }
    }
}

/// Words that other programs use for `true`.
pub(crate) const TRUE_LIKE: [&str; 13] = [
    "True", "TRUE", "yes", "Yes", "YES", "on", "On", "ON", "y", "Y", "1", "enabled", "enable",
];

/// Words that other programs use for `off`.
const OFF_LIKE: [&str; 11] = [
    "No", "NO", "disabled", "disable", "none", "null", "~", "no", "never", "Off", "OFF",
];

impl<T: Lower> Lower for Option<T> {
    const UNIT: &'static str = T::UNIT;
    fn ty() -> FieldType {
        FieldType::Off(Box::new(T::ty()))
    }
    fn lower(node: &Node, cx: &mut Cx<'_>) -> Option<Self> {
        match node.word() {
            Some("off" | "false" | "False" | "FALSE") => return Some(None),
            Some(word) if OFF_LIKE.contains(&word) => {
                let field = cx.field().to_owned();
                cx.out.push(
                    Diagnostic::error("E0313", format!("`{field}` is switched off with `off`"))
                        .at(node.span, advice!("write " Yaml("off"))),
                );
                return None;
            }
            _ => {}
        }
        if let NodeKind::Scalar(scalar) = &node.kind
            && scalar.style != Style::Plain
            && &*scalar.text == "off"
        {
            return Some(None);
        }
        let value = T::lower(node, cx);
        if value.is_none() && node.word() == Some("0") && T::ty().is_text() {
            cx.out.advise_instead(node.span, zero_means_off());
        }
        value.map(Some)
    }
    fn show(&self) -> ShownValue {
        self.as_ref()
            .map_or_else(|| ShownValue::Text("off".to_owned()), Lower::show)
    }
    fn over(&self, base: &Self) -> Self {
        match (self, base) {
            (Some(own), Some(base)) => Some(own.over(base)),
            _ => self.clone(),
        }
    }
    fn number(&self) -> Option<u32> {
        self.as_ref().and_then(Lower::number)
    }
}

/// A large block that many routes or clusters inherit or leave at its default, and so can share.
impl<T: Lower + 'static> Lower for Arc<T> {
    fn ty() -> FieldType {
        T::ty()
    }

    fn lower(node: &Node, cx: &mut Cx<'_>) -> Option<Self> {
        if node.span != Span::DEFAULT {
            return T::lower(node, cx).map(Self::new);
        }
        let mut known = cx
            .defaults
            .iter()
            .filter(|(short, _)| short.as_deref() == node.word());
        if let Some(block) = known.find_map(|(_, block)| block.downcast_ref::<Self>()) {
            return Some(Self::clone(block));
        }
        let block = Self::new(T::lower(node, cx)?);
        cx.defaults
            .push((node.word().map(str::to_owned), Box::new(Self::clone(&block))));
        Some(block)
    }

    fn show(&self) -> ShownValue {
        T::show(self)
    }

    fn over(&self, base: &Self) -> Self {
        Self::new(T::over(self, base))
    }
}

fn items<T: Lower>(list: &[Node], cx: &mut Cx<'_>) -> Vec<Sp<T>> {
    let mut out = Vec::with_capacity(list.len());
    for (at, node) in list.iter().enumerate() {
        if let Some(values) = expanded(node, cx) {
            out.extend(values);
            continue;
        }
        let value = cx.within(format!("[{at}]"), |cx| {
            if matches!(node.kind, NodeKind::Empty) {
                cx.out.push(
                    Diagnostic::error("E0204", format!("an item of `{}` is empty", cx.field())).at(
                        node.span,
                        advice!("remove " RemoveMarked("the dash") ", or write a value"),
                    ),
                );
                return None;
            }
            Sp::read(node.span, node, cx)
        });
        out.extend(value);
    }
    out
}

/// The result of [`Lower::expand`], in which every value has the position of the item.
fn expanded<T: Lower>(node: &Node, cx: &mut Cx<'_>) -> Option<Vec<Sp<T>>> {
    let placed = |value| Sp {
        value,
        span: node.span,
        key: node.span,
    };
    Some(T::expand(node, cx)?.into_iter().map(placed).collect())
}

fn show_items<T: Lower>(list: &[Sp<T>]) -> ShownValue {
    ShownValue::List(list.iter().map(Sp::shown).collect())
}

impl<T: Lower + Hash> Lower for Many<T> {
    fn ty() -> FieldType {
        FieldType::Many(Box::new(T::ty()))
    }
    fn lower(node: &Node, cx: &mut Cx<'_>) -> Option<Self> {
        Some(Self::new(match &node.kind {
            NodeKind::List(list) => items(list, cx),
            _ => expanded(node, cx).or_else(|| Some(vec![Sp::read(node.span, node, cx)?]))?,
        }))
    }
    fn show(&self) -> ShownValue {
        show_items(&self.0)
    }
}

impl<T: Lower> Lower for List<T> {
    fn ty() -> FieldType {
        FieldType::List(Box::new(T::ty()))
    }
    fn lower(node: &Node, cx: &mut Cx<'_>) -> Option<Self> {
        match &node.kind {
            NodeKind::List(list) => Some(Self(items(list, cx))),
            _ => {
                cx.wrong_shape(node, &Self::ty());
                None
            }
        }
    }
    fn show(&self) -> ShownValue {
        show_items(&self.0)
    }
}

impl<T: Lower> Lower for Map<T> {
    fn ty() -> FieldType {
        FieldType::Map(Box::new(T::ty()))
    }
    fn lower(node: &Node, cx: &mut Cx<'_>) -> Option<Self> {
        let NodeKind::Map(entries) = &node.kind else {
            cx.wrong_shape(node, &Self::ty());
            return None;
        };
        let mut map = Self::default();
        map.entries.reserve_exact(entries.len());
        let mut seen: std::collections::HashMap<Rc<str>, Span> =
            std::collections::HashMap::with_capacity(entries.len());
        for (key, node) in entries.iter() {
            if let Some(first) = seen.get(&*key.name) {
                let noun = suggest::singular(cx.field());
                let code = if first.file() == key.span.file() {
                    "E0106"
                } else {
                    "E0406"
                };
                cx.out.push(
                    Diagnostic::error(code, format!("{noun} `{}` is defined twice", key.name))
                        .at(key.span, "defined again")
                        .also(*first, "first defined here"),
                );
                continue;
            }
            seen.insert(key.name.clone(), key.span);
            map.declared.push((key.name.to_string(), key.span));
            let index = map.indices.entry(Box::from(&*key.name)).or_default();
            if matches!(node.kind, NodeKind::Empty) {
                let name = &key.name;
                let example = T::ty().example();
                cx.out.push(
                    Diagnostic::error("E0204", format!("`{}` has no value", key.name)).at(
                        key.span,
                        advice!("remove " RemoveMarked("the line") ", or give a value: `{name}: {example}`"),
                    ),
                );
                continue;
            }
            if let Some(value) = cx.within(&*key.name, |cx| Sp::read(key.span, node, cx)) {
                let name = Sp {
                    value: key.name.to_string(),
                    span: key.span,
                    key: key.span,
                };
                *index = Some(map.entries.len());
                map.entries.push(Entry { name, value });
            }
        }
        Some(map)
    }
    fn show(&self) -> ShownValue {
        let rows = self
            .iter()
            .map(|(name, value)| (name.value.clone(), value.shown().0, value.span));
        ShownValue::Map(rows.collect())
    }
}

/// Reads a block: the part that all blocks have in common.
pub(crate) fn lower_object<T>(
    node: &Node,
    table: fn() -> Table,
    short: Option<&'static str>,
    short_true: bool,
    cx: &mut Cx<'_>,
    fill: fn(&mut Block<'_>, &mut Cx<'_>) -> Option<T>,
) -> Option<T> {
    let synthetic;
    let entries: &[(Key, Node)] = match &node.kind {
        NodeKind::Map(entries) => entries,
        NodeKind::Scalar(scalar) if short_true && &*scalar.text == "true" => &[],
        NodeKind::Scalar(scalar) if short_true && short.is_none() && TRUE_LIKE.contains(&&*scalar.text) => {
            let message = format!("`{}` is switched on with `true`", cx.field());
            cx.out
                .push(Diagnostic::error("E0313", message).at(node.span, advice!("write " Yaml("true"))));
            return None;
        }
        NodeKind::Scalar(_) | NodeKind::List(_)
            if let Some(short) = short.filter(|short| fits_short(node, short, table)) =>
        {
            synthetic = [for_short(short, node)];
            &synthetic
        }
        _ => {
            cx.wrong_shape(node, &FieldType::Object(table));
            return None;
        }
    };
    let mut block = Block::new(entries, node.span);
    let value = fill(&mut block, cx);
    block.finish(table, cx);
    value
}

/// True if the key for which a bare value stands can take this one.
fn fits_short(node: &Node, short: &str, table: fn() -> Table) -> bool {
    let takes_list = |row: &TableRow| row.key == short && matches!(row.ty, FieldType::Many(_));
    matches!(node.kind, NodeKind::Scalar(_)) || table().rows.iter().any(takes_list)
}

/// Entry for which a bare value stands.
fn for_short(name: &str, node: &Node) -> (Key, Node) {
    let key = Key {
        name: name.into(),
        span: node.span,
    };
    (key, node.clone())
}

/// Converts the default of a row into a [`MissingValue`].
macro_rules! config_fallback {
    (req) => {
        $crate::table::MissingValue::Required
    };
    (none) => {
        $crate::table::MissingValue::Absent
    };
    ($text:literal) => {
        $crate::table::MissingValue::Text($text)
    };
}

/// Converts an optional part of a row into an `Option`.
macro_rules! config_option {
    () => {
        None
    };
    ($value:expr) => {
        Some($value)
    };
}

/// Key of a row. It differs from the name of the field if it is a keyword of Rust.
macro_rules! config_key {
    ($field:ident) => {
        stringify!($field)
    };
    ($field:ident $key:literal) => {
        $key
    };
}

/// True if a row ends with `for tenants`.
macro_rules! config_for_tenants {
    () => {
        false
    };
    (tenants) => {
        true
    };
}

/// Declares a table of the schema.
///
/// ```text
/// object! {
///     /// What it is.
///     Mirror = "route.mirror" {
///         /// Meaning.
///         cluster: Sp<String> = req;
///         /// Meaning.
///         percent: Sp<Percent> = "100%";
///     }
/// }
/// ```
///
/// Optional parts: after the default, `as "shown in the reference"` and `in (low, high)`; after the name of the table,
/// `short field` (a bare value stands for that field) and `short_true true`; as last line, `..policy: Policy` (the rows
/// of that table are also allowed).
///
/// A row that ends with `for tenants` may be set in a `BellwetherPolicy`, by anybody who can write one in their own
/// namespace. Leave the mark off a key that names a file, an address or a cluster, reaches the state of the fleet, or lets
/// one tenant fill the memory. If the proxy reads the value as a template, also list it in `translate/policy/permitted.rs`.
macro_rules! object {
    (
        $(#[doc = $doc:literal])*
        $name:ident = $table:literal $(, short $short:ident)? $(, short_true $short_true:literal)? {
            $(
                $(#[doc = $field_doc:literal])*
                $field:ident $(@ $key:literal)? : $ty:ty = $fallback:tt $(as $shown:literal)? $(in $range:tt)?
                    $(for $tenants:ident)? ;
            )*
            $( .. $flat:ident : $flat_ty:ty ; )?
        }
    ) => {
        $(#[doc = $doc])*
        #[derive(Clone, Debug, PartialEq, Eq, Hash)]
        pub struct $name {
            $( $(#[doc = $field_doc])* pub $field: $ty, )*
            $(
                #[doc = "The settings that may stand here too."]
                pub $flat: $flat_ty,
            )?
        }

        impl $name {
            /// Table from which this block was declared.
            #[must_use]
            pub fn table() -> $crate::table::Table {
                #[allow(unused_mut, reason = "only tables with a flattened one extend their rows")]
                let mut rows = vec![$(
                    $crate::table::TableRow {
                        key: $crate::table::config_key!($field $($key)?),
                        ty: <$ty as $crate::table::Field>::ty(),
                        fallback: $crate::table::config_fallback!($fallback),
                        shown: $crate::table::config_option!($($shown)?),
                        range: $crate::table::config_option!($($range)?),
                        doc: concat!($($field_doc, "\n",)* ""),
                        is_for_tenants: $crate::table::config_for_tenants!($($tenants)?),
                        flat: false,
                    },
                )*];
                let flat: Option<&'static str> = $crate::table::config_option!($(<$flat_ty>::table().name)?);
                $(
                    let more = <$flat_ty>::table();
                    rows.extend(more.rows.into_iter().map(|row| $crate::table::TableRow { flat: true, ..row }));
                )?
                $crate::table::Table {
                    name: $table,
                    doc: concat!($($doc, "\n",)* ""),
                    short: $crate::table::config_option!($(stringify!($short))?),
                    short_true: false $(|| $short_true)?,
                    rows,
                    flat,
                }
            }

            pub fn fill(block: &mut $crate::table::Block<'_>, cx: &mut $crate::table::Cx<'_>) -> Option<Self> {
                $(
                    let $field: Option<$ty> = block.field(
                        $crate::table::config_key!($field $($key)?),
                        $crate::table::config_fallback!($fallback),
                        $crate::table::config_option!($($range)?),
                        cx,
                    );
                )*
                $( let $flat = <$flat_ty>::fill(block, cx); )?
                Some(Self { $( $field: $field?, )* $( $flat: $flat?, )? })
            }

            /// Combines this block with the one of the level below: values of this one have priority, and inner blocks
            /// are merged.
            #[must_use]
            pub fn merged_over(&self, base: &Self) -> Self {
                Self { $( $field: $crate::table::Field::merged(&self.$field, &base.$field), )* $( $flat: self.$flat.merged_over(&base.$flat), )? }
            }
        }

        impl $crate::table::Lower for $name {
            fn ty() -> $crate::table::FieldType {
                $crate::table::FieldType::Object(Self::table)
            }
            fn lower(node: &$crate::yaml::Node, cx: &mut $crate::table::Cx<'_>) -> Option<Self> {
                let short: Option<&'static str> = $crate::table::config_option!($(stringify!($short))?);
                $crate::table::lower_object(node, Self::table, short, false $(|| $short_true)?, cx, Self::fill)
            }
            fn show(&self) -> $crate::table::ShownValue {
                #[allow(unused_mut, reason = "only tables with a flattened one extend their rows")]
                let mut rows: Vec<(String, $crate::table::ShownValue, $crate::diagnostic::Span)> = vec![];
                $(
                    if let Some((shown, span)) = $crate::table::Field::show(&self.$field) {
                        rows.push(($crate::table::config_key!($field $($key)?).to_owned(), shown, span));
                    }
                )*
                $(
                    if let $crate::table::ShownValue::Map(more) = $crate::table::Lower::show(&self.$flat) {
                        rows.extend(more);
                    }
                )?
                $crate::table::ShownValue::Map(rows)
            }
            fn over(&self, base: &Self) -> Self {
                Self { $( $field: $crate::table::Field::replaced(&self.$field, &base.$field), )* $( $flat: self.$flat.over(&base.$flat), )? }
            }
        }
    };
}

/// A value from a closed list of words.
pub trait Word: Copy {
    /// All words.
    const WORDS: &'static [&'static str];
    /// Word as written in the configuration.
    fn word(self) -> &'static str;
}

/// Declares a closed list of words, with a new enum or for one that is used at run time.
///
/// `words! { /// Doc. Role: "role", "roles" { Leader = "leader", … } }`
///
/// `words! { for Mode: "mode", "modes" { Enforce = "enforce", … } }`
macro_rules! words {
    (for $name:ty : $noun:literal, $plural:literal { $( $variant:ident = $word:literal ),* $(,)? }) => {
        impl $crate::table::Word for $name {
            const WORDS: &'static [&'static str] = &[$($word),*];

            fn word(self) -> &'static str {
                match self { $( Self::$variant => $word, )* }
            }
        }

        impl $crate::table::Lower for $name {
            fn ty() -> $crate::table::FieldType {
                $crate::table::FieldType::Words(&[$($word),*])
            }
            fn lower(node: &$crate::yaml::Node, cx: &mut $crate::table::Cx<'_>) -> Option<Self> {
                let text = $crate::units::text(node, &Self::ty(), cx)?;
                match &*text {
                    $( $word => Some(cx.public(node, Self::$variant)), )*
                    other => {
                        let diagnostic = $crate::suggest::unknown_word(other, node.span, $noun, $plural, &[$($word),*]);
                        cx.out.push(diagnostic);
                        None
                    }
                }
            }
            fn show(&self) -> $crate::table::ShownValue {
                $crate::table::ShownValue::Text($crate::table::Word::word(*self).to_owned())
            }
        }
    };
    (
        $(#[doc = $doc:literal])*
        $name:ident : $noun:literal, $plural:literal {
            $( $(#[doc = $word_doc:literal])* $variant:ident = $word:literal ),* $(,)?
        }
    ) => {
        $(#[doc = $doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum $name {
            $( $(#[doc = $word_doc])* #[doc = concat!("`", $word, "`")] $variant, )*
        }

        $crate::table::words! { for $name: $noun, $plural { $( $variant = $word ),* } }
    };
}

pub(crate) use {config_fallback, config_for_tenants, config_key, config_option, object, words};
