//! Changes to the text of a configuration. All other lines stay as they are, with their comments.
//!
//! An edit need not be right in every layout of YAML, because it is tried before it is shown.

use super::place::{TreePlace, line_around};
use crate::diagnostic::Span;
use crate::flow;
use crate::yaml::{Key, Node, NodeKind};

/// Replacements of text that belong together.
#[derive(Clone, Default)]
pub(super) struct TextEdit {
    pub(super) splices: Vec<(Span, String)>,
    pub(super) kind: EditKind,
}

/// Relation of an edit to what the file says.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum EditKind {
    /// Says the same in the right form.
    #[default]
    Correction,
    /// Keeps the written values, but may not do what they meant. Shown as an example, as is any edit that builds on it.
    Guess,
    /// Makes a choice or uses a sample value.
    Example,
    /// Moves blocks whose content may still have mistakes.
    Layout,
}

/// Treatment of a key that already has another value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnConflict {
    GiveUp,
    Overwrite,
}

impl TextEdit {
    pub(super) fn replace(span: Span, text: impl Into<String>) -> Self {
        Self {
            splices: vec![(span, text.into())],
            ..Self::default()
        }
    }

    pub(super) fn and(mut self, other: Self) -> Self {
        self.splices.extend(other.splices);
        self
    }

    pub(super) fn guess(self) -> Self {
        self.guess_unless(false)
    }

    pub(super) fn guess_unless(mut self, is_certain: bool) -> Self {
        if !is_certain && self.kind == EditKind::Correction {
            self.kind = EditKind::Guess;
        }
        self
    }

    pub(super) fn example(mut self) -> Self {
        self.kind = EditKind::Example;
        self
    }
}

impl TreePlace<'_> {
    /// Replaces the value.
    pub(super) fn set(&self, value: &str) -> TextEdit {
        match self.key {
            Some(key) => TextEdit::replace(self.span(key.span.end()..self.end()), format!(": {value}")),
            None => TextEdit::replace(self.span(self.node.span.start()..self.end()), value),
        }
    }

    /// Removes a setting without replacement, unless it restricts access.
    pub(super) fn discard(&self) -> Option<TextEdit> {
        let restricts = self
            .outwards()
            .any(|place| matches!(place.name(), "allow" | "auth" | "client_auth"));
        self.remove().filter(|_| !restricts).map(TextEdit::example)
    }

    /// Removes the entry or item. A block stays even if it is empty then, because `tls: {}` still switches TLS on.
    pub(super) fn remove(&self) -> Option<TextEdit> {
        let parent = self.parent.as_deref()?;
        let siblings = parent.children();
        if siblings.len() == 1 {
            let is_block = self.key.is_some() && parent.table().is_some();
            return if is_block {
                Some(parent.set("{}"))
            } else {
                parent.remove()
            };
        }
        let (start, end) = (self.start(), self.end());
        let line = line_around(self.text, start).start;
        let range = if !parent.is_flow() && self.text.get(line..start)?.trim().is_empty() {
            line..line_around(self.text, end).end
        } else if let Some(next) = siblings.iter().find(|sibling| sibling.start() > start) {
            start..next.start()
        } else {
            siblings.iter().rfind(|sibling| sibling.start() < start)?.end()..end
        };
        Some(TextEdit::replace(self.span(range), ""))
    }

    /// Replaces the entry by others, written as `a: 1, b: 2`. Keys that the block has already are merged.
    pub(super) fn swap(&self, entries: &str) -> Option<TextEdit> {
        let parent = self.parent.as_deref()?;
        let patch = flow::parse(&format!("{{ {entries} }}"))?;
        let (edit, new) = parent.merge_known(&patch, Some(self.key?), OnConflict::GiveUp)?;
        if new.is_empty() {
            return Some(edit.and(self.remove()?));
        }
        let span = self.span(self.start()..self.end());
        Some(edit.and(TextEdit::replace(span, parent.write(&new, self.column()))))
    }

    /// Adds entries to the block, written as `a: 1, b: 2`.
    pub(super) fn add(&self, entries: &str) -> Option<TextEdit> {
        self.merge(&flow::parse(&format!("{{ {entries} }}"))?, OnConflict::GiveUp)
    }

    /// Merges a value into this one: blocks key by key, lists by appending.
    pub(super) fn merge(&self, patch: &Node, conflict: OnConflict) -> Option<TextEdit> {
        if self.is_alias() {
            return None;
        }
        // A single name is a list of one.
        if self.name() == "remove" && conflict == OnConflict::GiveUp {
            let names: Vec<String> = self
                .node
                .items()
                .iter()
                .chain(patch.items())
                .map(flow::line)
                .collect();
            return Some(self.set(&format!("[{}]", names.join(", "))));
        }
        let Some(last) = self.children().into_iter().max_by_key(Self::start) else {
            return self.merge_leaf(patch, conflict);
        };
        let (edit, text) = match (&self.node.kind, &patch.kind) {
            (NodeKind::Map(_), NodeKind::Map(_)) => {
                let (edit, new) = self.merge_known(patch, None, conflict)?;
                (edit, self.write(&new, last.column()))
            }
            (NodeKind::List(_), NodeKind::List(items)) if conflict == OnConflict::GiveUp => {
                let write = |item| {
                    if self.is_flow() {
                        flow::line(item)
                    } else {
                        flow::item(item, last.column())
                    }
                };
                let items: Vec<String> = items.iter().map(write).collect();
                (TextEdit::default(), items.join(&self.separator(last.column())))
            }
            (NodeKind::Map(_), NodeKind::Scalar(_)) => {
                let long = format!("{}: {}", self.table()?.short?, flow::line(patch));
                return self.merge(&flow::parse(&long)?, conflict);
            }
            _ => return (conflict == OnConflict::Overwrite).then(|| self.set(&flow::line(patch))),
        };
        if text.is_empty() {
            return Some(edit);
        }
        let (at, text) = match self.is_flow() {
            true => (last.end(), format!(", {text}")),
            false => (
                line_around(self.text, last.end()).end,
                format!("{}{text}\n", " ".repeat(last.column())),
            ),
        };
        Some(edit.and(TextEdit::replace(self.span(at..at), text)))
    }

    /// Merges into a value without parts. The short form of a block becomes the long one.
    fn merge_leaf(&self, patch: &Node, conflict: OnConflict) -> Option<TextEdit> {
        let Some(own) = self.node.text() else {
            return Some(self.set(&flow::line(patch)));
        };
        if patch.text() == Some(own) {
            return Some(TextEdit::default());
        }
        let short = self.table().and_then(|table| table.short);
        if let Some(short) = short.filter(|short| !patch.entries().is_empty() && patch.get(short).is_none()) {
            let more: Vec<String> = patch.entries().iter().map(flow::pair).collect();
            return Some(self.set(&format!(
                "{{ {short}: {}, {} }}",
                flow::line(self.node),
                more.join(", ")
            )));
        }
        (conflict == OnConflict::Overwrite).then(|| self.set(&flow::line(patch)))
    }

    /// Merges the entries whose keys the block has, and returns the others.
    fn merge_known(
        &self,
        patch: &Node,
        except: Option<&Key>,
        conflict: OnConflict,
    ) -> Option<(TextEdit, Vec<(Key, Node)>)> {
        let children = self.children();
        let (mut edit, mut new) = (TextEdit::default(), Vec::new());
        for (key, value) in patch.entries() {
            match children
                .iter()
                .find(|child| child.name() == &*key.name && child.key != except)
            {
                Some(child) => edit = edit.and(child.merge(value, conflict)?),
                None => new.push((key.clone(), value.clone())),
            }
        }
        Some((edit, new))
    }

    /// Entries in the style of this block.
    fn write(&self, entries: &[(Key, Node)], column: usize) -> String {
        let write = |entry| {
            if self.is_flow() {
                flow::pair(entry)
            } else {
                flow::indented(entry, column)
            }
        };
        entries
            .iter()
            .map(write)
            .collect::<Vec<_>>()
            .join(&self.separator(column))
    }

    fn separator(&self, column: usize) -> String {
        if self.is_flow() {
            ", ".to_owned()
        } else {
            flow::new_line(column)
        }
    }

    /// Moves an item in front of another one.
    pub(super) fn move_before(&self, other: &Self) -> Option<TextEdit> {
        let list = other.parent.as_deref()?;
        let text = if list.is_flow() {
            flow::line(self.node)
        } else if self.column() == other.column() {
            self.text
                .get(self.start()..line_around(self.text, self.end()).end)?
                .trim_end()
                .to_owned()
        } else {
            flow::item(self.node, other.column())
        };
        let at = other.span(other.start()..other.start());
        Some(TextEdit::replace(at, text + &list.separator(other.column())).and(self.remove()?))
    }
}
