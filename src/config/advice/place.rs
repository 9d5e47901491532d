//! A value of a file with the blocks around it, its type in the schema, and the text that it covers.

use std::ops::Range;
use std::rc::Rc;

use crate::Config;
use crate::diagnostic::{FileId, Span};
use crate::table::{FieldType, Table};
use crate::yaml::{Key, Node, NodeKind};

/// A value in the tree of one file.
#[derive(Clone)]
pub(super) struct TreePlace<'a> {
    /// Text of the whole file.
    pub(super) text: &'a str,
    pub(super) node: &'a Node,
    /// Key of the value; none for the root and for items of lists.
    pub(super) key: Option<&'a Key>,
    pub(super) parent: Option<Rc<Self>>,
}

impl<'a> TreePlace<'a> {
    pub(super) fn top(text: &'a str, node: &'a Node) -> Self {
        Self {
            text,
            node,
            key: None,
            parent: None,
        }
    }

    /// The innermost value whose key or text contains a position.
    pub(super) fn find(self, span: Span) -> Self {
        let within = |child: &Self| {
            child.key.is_some_and(|key| key.span.contains(span))
                || !child.is_alias() && child.node.span.start() <= span.start() && span.end() <= child.end()
        };
        match self.children().into_iter().find(within) {
            Some(child) => child.find(span),
            None => self,
        }
    }

    pub(super) fn children(&self) -> Vec<Self> {
        let parent = Rc::new(self.clone());
        let child = |key, node| Self {
            text: self.text,
            node,
            key,
            parent: Some(Rc::clone(&parent)),
        };
        match &self.node.kind {
            NodeKind::Map(entries) => entries.iter().map(|(key, node)| child(Some(key), node)).collect(),
            NodeKind::List(items) => items.iter().map(|node| child(None, node)).collect(),
            NodeKind::Empty | NodeKind::Scalar(_) => Vec::new(),
        }
    }

    pub(super) fn child(&self, name: &str) -> Option<Self> {
        self.children().into_iter().find(|child| child.name() == name)
    }

    /// The value itself, then the collections around it, innermost first.
    pub(super) fn outwards(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |place| place.parent.as_deref())
    }

    pub(super) fn root(&self) -> &Self {
        self.outwards().last().unwrap_or(self)
    }

    /// The nearest block of this table, which can be the value itself.
    pub(super) fn inside(&self, table: &str) -> Option<&Self> {
        self.outwards()
            .find(|place| place.table().is_some_and(|own| own.name == table))
    }

    /// The nearest value that is an item of a list.
    pub(super) fn item(&self) -> Option<&Self> {
        self.outwards()
            .find(|place| place.key.is_none() && place.parent.is_some())
    }

    pub(super) fn name(&self) -> &'a str {
        self.key.map_or("", |key| &key.name)
    }

    /// Type that the schema wants here; none below an unknown key.
    pub(super) fn ty(&self) -> Option<FieldType> {
        let Some(parent) = &self.parent else {
            return Some(FieldType::Object(Config::table));
        };
        let outer = parent.ty()?;
        match (outer.inner(), self.key) {
            (FieldType::List(inner), None) | (FieldType::Map(inner), Some(_)) => Some((**inner).clone()),
            (inner, None) => Some(inner.clone()),
            (inner, Some(key)) => {
                let row = table_of(inner)?
                    .rows
                    .into_iter()
                    .find(|row| row.key == &*key.name);
                row.map(|row| row.ty)
            }
        }
    }

    pub(super) fn table(&self) -> Option<Table> {
        table_of(&self.ty()?)
    }

    /// True for a collection between brackets.
    pub(super) fn is_flow(&self) -> bool {
        // A list whose dashes are not indented begins at its first item.
        let open = if matches!(self.node.kind, NodeKind::List(_)) {
            '['
        } else {
            '{'
        };
        self.after(self.node.span.start()).starts_with(open)
    }

    /// True if the value is written elsewhere, at its anchor.
    pub(super) fn is_alias(&self) -> bool {
        let from = self
            .key
            .map(|key| key.span)
            .or(self.parent.as_ref().map(|parent| parent.node.span));
        from.is_some_and(|from| self.node.span.start() < from.start())
    }

    /// Offset of the key, or of the dash of an item.
    pub(super) fn start(&self) -> usize {
        let start = self.key.map_or(self.node.span, |key| key.span).start();
        let dash = self.before(start).trim_end().strip_suffix('-');
        dash.filter(|_| self.key.is_none()).map_or(start, str::len)
    }

    /// Offset after the value. The span of an indented block would include the comments after it.
    pub(super) fn end(&self) -> usize {
        let after_key = self.key.map_or(0, |key| key.span.end() + 1);
        if self.is_alias() {
            let rest = self.after(after_key);
            return after_key + rest.find([',', '}', '\r', '\n']).unwrap_or(rest.len());
        }
        match &self.node.kind {
            NodeKind::Empty if self.key.is_some() => after_key,
            NodeKind::Map(_) | NodeKind::List(_) if !self.is_flow() => {
                self.children().iter().map(Self::end).max().unwrap_or(after_key)
            }
            _ => self.before(self.node.span.end()).trim_end().len(),
        }
    }

    /// Column of the key or dash, counted from 0.
    pub(super) fn column(&self) -> usize {
        self.start() - line_around(self.text, self.start()).start
    }

    pub(super) fn span(&self, range: Range<usize>) -> Span {
        Span::new(
            self.node.span.file().unwrap_or(FileId::MAIN),
            range.start,
            range.end,
        )
    }

    pub(super) fn before(&self, offset: usize) -> &'a str {
        self.text.get(..offset).unwrap_or("")
    }

    pub(super) fn after(&self, offset: usize) -> &'a str {
        self.text.get(offset..).unwrap_or("")
    }
}

fn table_of(ty: &FieldType) -> Option<Table> {
    match ty.inner() {
        FieldType::Object(table) => Some(table()),
        FieldType::Either(a, b) => table_of(a).or_else(|| table_of(b)),
        _ => None,
    }
}

/// The line in which an offset lies, with its line break.
pub(super) fn line_around(text: &str, offset: usize) -> Range<usize> {
    let (before, after) = text.split_at_checked(offset).unwrap_or((text, ""));
    let start = before.rfind('\n').map_or(0, |at| at + 1);
    start..after.find('\n').map_or(text.len(), |at| offset + at + 1)
}
