//! The edits for the suggestions of a diagnostic.

use super::draft::Draft;
use super::edit::{OnConflict, TextEdit};
use super::place::TreePlace;
use crate::diagnostic::{Diagnostic, Span};
use crate::{Suggestion, flow};

/// All edits that a diagnostic suggests, in its order.
pub(super) fn edits(draft: &Draft, problem: &Diagnostic) -> Vec<TextEdit> {
    let labels = problem.primary.iter().chain(&problem.secondary);
    let marks = Marks {
        draft,
        problem,
        places: labels.filter_map(|label| draft.place(label.span)).collect(),
    };
    let mut edits: Vec<TextEdit> = Vec::new();
    for (span, suggestion) in &problem.suggestions {
        let span = span.unwrap_or(problem.span());
        let value = |text| marks.value(span, text);
        let marked = marks.places.first();
        let edit = match suggestion {
            // Too little of what was written is left, as `/` of a URL.
            Suggestion::Replace(text) | Suggestion::Sample(text) if text.len() < 2 => None,
            Suggestion::Replace(text) if is_respelling(text, draft.sources.slice(span)) => Some(value(text)),
            Suggestion::Replace(text) | Suggestion::Sample(text) => Some(value(text).example()),
            Suggestion::Meant(text) => Some(value(text)),
            Suggestion::Yaml(text) => Some(TextEdit::replace(span, text)),
            Suggestion::YamlSample(text) => Some(TextEdit::replace(span, text).example()),
            Suggestion::Bound(text) => {
                (marks.nearest_bound(span) == Some(text)).then(|| value(text).example())
            }
            Suggestion::Set(entries) => marks.set(entries, OnConflict::Overwrite),
            Suggestion::Add(entries) => marks.set(entries, OnConflict::GiveUp),
            Suggestion::Within(_) => None,
            Suggestion::Also(entries) => {
                let both = edits.pop().zip(marks.set(entries, OnConflict::Overwrite));
                both.map(|(replacement, setting)| replacement.and(setting))
            }
            Suggestion::Block(text) => match marked.filter(|marked| marked.table().is_some()) {
                Some(block) => fill(block, text).map(TextEdit::example),
                None => Some(value(text).example()),
            },
            Suggestion::Instead(entries) => marked.and_then(|marked| marked.swap(entries)),
            Suggestion::MoveUnder(block) => marks.move_under(block),
            Suggestion::Remove(key) => {
                let entry = marks.around().find_map(|place| place.child(key));
                entry.and_then(|entry| entry.discard())
            }
            Suggestion::RemoveMarked(_) => marked.and_then(TreePlace::discard),
        };
        edits.extend(
            edit.map(|edit| edit.guess_unless(is_certain(problem, suggestion, draft.sources.slice(span)))),
        );
    }
    edits
}

/// False if a suggestion is only the most likely meaning of the marked text.
fn is_certain(problem: &Diagnostic, suggestion: &Suggestion, marked: &str) -> bool {
    let marked = marked.trim_matches(['"', '\'']);
    let letters = |text: &str| text.to_lowercase().replace(['-', '_'], "");
    match (problem.code, suggestion) {
        // Each program has its own unit for a bare number.
        ("E0301" | "E0302" | "E0303" | "E0304", _) => marked.parse::<f64>().is_err(),
        // Wildcards differ between proxies.
        ("H0710" | "W0645" | "E0637" | "E0638", _) => false,
        ("H0711", _) => crate::jobs::has_same_value(marked),
        // Two wrong letters may be another word.
        (_, Suggestion::Meant(word)) => strsim::osa_distance(&letters(word), &letters(marked)) <= 1,
        _ => true,
    }
}

/// The places at which a diagnostic points, the primary one first.
struct Marks<'a> {
    draft: &'a Draft,
    problem: &'a Diagnostic,
    places: Vec<TreePlace<'a>>,
}

impl<'a> Marks<'a> {
    fn suggestions(&self) -> impl Iterator<Item = &'a Suggestion> {
        self.problem.suggestions.iter().map(|(_, suggestion)| suggestion)
    }

    fn around(&self) -> impl Iterator<Item = &TreePlace<'a>> {
        self.places.iter().flat_map(TreePlace::outwards)
    }

    /// Replaces a text. A whole value gets the quotes that it needs.
    fn value(&self, span: Span, text: &str) -> TextEdit {
        let is_whole = self
            .draft
            .place(span)
            .is_some_and(|place| place.node.span == span);
        match is_whole && !text.starts_with(['{', '"']) {
            true => TextEdit::replace(span, flow::scalar(text)),
            false => TextEdit::replace(span, text),
        }
    }

    fn nearest_bound(&self, span: Span) -> Option<&'a String> {
        let number = |text: &str| {
            text.trim_end_matches(|c: char| !c.is_ascii_digit())
                .parse::<i128>()
                .ok()
        };
        let marked = number(self.draft.sources.slice(span))?;
        let distances = self.suggestions().filter_map(|suggestion| match suggestion {
            Suggestion::Bound(text) => Some((number(text)?.abs_diff(marked), text)),
            _ => None,
        });
        distances.min().map(|(_, text)| text)
    }

    /// Sets keys in the block that the diagnostic names, or else in the nearest one that can have the first of them.
    fn set(&self, entries: &str, conflict: OnConflict) -> Option<TextEdit> {
        let patch = flow::parse(&format!("{{ {entries} }}"))?;
        let (key, _) = patch.entries().first()?;
        let path = self.suggestions().find_map(|suggestion| match suggestion {
            Suggestion::Within(path) => Some(path),
            _ => None,
        });
        let below = |from: &TreePlace<'a>| {
            path?
                .split('.')
                .try_fold(from.clone(), |place, name| place.child(name))
        };
        let named = self.places.first()?.outwards().find_map(below);
        let has_key = |place: &&TreePlace<'_>| {
            place
                .table()
                .is_some_and(|table| table.rows.iter().any(|row| row.key == &*key.name))
        };
        let block = named
            .as_ref()
            .filter(has_key)
            .or_else(|| self.around().find(has_key))?;
        Some(block.merge(&patch, conflict)?.example())
    }

    /// Moves the marked entry, which is a choice if several blocks can have it.
    fn move_under(&self, block: &str) -> Option<TextEdit> {
        let marked = self.places.first()?;
        let moved = marked.swap(&format!(
            "{block}: {{ {}: {} }}",
            marked.name(),
            flow::line(marked.node)
        ))?;
        let blocks = self
            .suggestions()
            .filter(|other| matches!(other, Suggestion::MoveUnder(_)));
        Some(if blocks.count() > 1 {
            moved.example()
        } else {
            moved
        })
    }
}

/// Sets the keys of `text`, which is a whole block.
fn fill(block: &TreePlace<'_>, text: &str) -> Option<TextEdit> {
    let patch = flow::parse(text)?;
    match block.node.entries().is_empty() {
        true => Some(block.set(text)),
        false => block.merge(&patch, OnConflict::Overwrite),
    }
}

/// A replacement with other digits, or with more new letters than a unit or a scheme has, is no mere spelling.
fn is_respelling(new: &str, marked: &str) -> bool {
    let letters = |text: &str| text.matches(char::is_alphabetic).count();
    let digits = |text: &str| text.replace(|c: char| !('1'..='9').contains(&c), "");
    digits(new) == digits(marked) && letters(new) <= letters(marked) + 5
}
