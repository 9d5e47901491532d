//! The edits that the words of a diagnostic ask for.
//!
//! Checks word their advice with a few phrases, and the edits are read from these. So the text that is tried is the text
//! that is printed, and a new check needs no code here.
//!
//! | phrase | edit |
//! |---|---|
//! | write `VALUE`, did you mean `VALUE`, such as `VALUE` | replaces the marked text |
//! | write `key: value`, add `key: value` | sets the key in the nearest block that can have it |
//! | add `key: value` to `clusters.app` | sets the key in that block |
//! | write `{ key: value }` | sets the keys in the marked block |
//! | write `key: value` instead | replaces the marked entry |
//! | write `VALUE`, and `key: value` | does both |
//! | write 1 to 16, write at least 1ms | replaces the marked number by the nearest of these |
//! | move it under `key` | moves the marked entry |
//! | remove it, remove `key` | removes the marked entry, or the nearest one with that key |

use super::draft::Draft;
use super::edit::{OnConflict, TextEdit};
use super::place::TreePlace;
use crate::diagnostic::{Diagnostic, Span};
use crate::flow;

const VERBS: [&str; 8] = [
    "such as ",
    "write ",
    "did you mean ",
    "add ",
    "remove ",
    "move it under ",
    "give a default: ",
    "name it: ",
];

/// All edits that a diagnostic suggests, in its order.
pub(super) fn edits(draft: &Draft, problem: &Diagnostic) -> Vec<TextEdit> {
    // In a message about a tag or a separator, "remove it" does not mean an entry.
    if problem.code == "E0108" {
        return Vec::new();
    }
    let labels = problem.primary.iter().chain(&problem.secondary);
    let places: Vec<TreePlace<'_>> = labels
        .clone()
        .filter_map(|label| draft.place(label.span))
        .collect();
    let mut edits = Vec::new();
    for label in labels {
        for (verb, rest) in clauses(&label.text) {
            let (settings, values) = (
                settings(verb, rest, &places),
                values(verb, rest, label.span, draft),
            );
            if rest.contains(", and `") {
                edits.extend(
                    values
                        .into_iter()
                        .zip(settings)
                        .map(|(value, setting)| value.and(setting)),
                );
            } else {
                edits.extend(settings.into_iter().chain(values));
            }
        }
    }
    for (verb, rest) in problem
        .help
        .iter()
        .chain(&problem.note)
        .flat_map(|text| clauses(text))
    {
        edits.extend(settings(verb, rest, &places));
        if verb == "did you mean " {
            edits.extend(values(verb, rest, problem.span(), draft));
        }
    }
    edits
}

/// Takes a suggestion for the marked text out of the label, after it has failed.
pub(super) fn withdraw(problem: &mut Diagnostic) {
    let Some(label) = &mut problem.primary else { return };
    if let Some(blocks) = label.text.strip_prefix("move it under ") {
        label.text = format!("it is a key of {blocks}");
    }
    let is_replacement = |(verb, rest): &(&str, &str)| match *verb {
        "did you mean " => true,
        // Only a bare list of values; a sentence around them explains something that stays true.
        "write " => {
            let mut between = rest.split(" (").next().unwrap_or(rest).split('`').step_by(2);
            between.all(|words| ["", ", ", " or "].contains(&words))
                && !rest.split('`').skip(1).step_by(2).any(|text| text.contains(": "))
        }
        _ => false,
    };
    let clause = clauses(&label.text).into_iter().find(is_replacement);
    if let Some((kept, _)) = clause.and_then(|(verb, _)| label.text.split_once(verb)) {
        label.text = kept
            .rsplit_once([':', ';', ','])
            .map_or("", |(kept, _)| kept)
            .to_owned();
    }
}

/// Each verb of a text, with the words up to the next one.
fn clauses(text: &str) -> Vec<(&'static str, &str)> {
    let mut verbs: Vec<(usize, &'static str)> = Vec::new();
    for verb in VERBS {
        let is_prose = |at: &usize| {
            let before = &text[..*at];
            !before.ends_with(char::is_alphabetic) && before.matches(['`', '"']).count().is_multiple_of(2)
        };
        verbs.extend(
            text.match_indices(verb)
                .map(|(at, _)| at)
                .take(8)
                .filter(is_prose)
                .map(|at| (at, verb)),
        );
    }
    verbs.sort_unstable();
    let ends = verbs.iter().skip(1).map(|(at, _)| *at).chain([text.len()]);
    verbs
        .iter()
        .zip(ends)
        .filter_map(|((at, verb), end)| Some((*verb, text.get(at + verb.len()..end)?)))
        .collect()
}

/// The parts of a text between backticks.
pub(super) fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.split('`')
        .skip(1)
        .step_by(2)
        .filter(|part| !part.contains('…'))
}

/// Edits of keys.
fn settings<'a>(verb: &str, rest: &str, places: &[TreePlace<'a>]) -> Vec<TextEdit> {
    let Some(marked) = places.first() else {
        return Vec::new();
    };
    let around = || places.iter().flat_map(TreePlace::outwards);
    let edit = |text: &str| match verb {
        "move it under " => {
            let moved = marked.swap(&format!(
                "{text}: {{ {}: {} }}",
                marked.name(),
                flow::line(marked.node)
            ))?;
            Some(if quoted(rest).count() > 1 {
                moved.example()
            } else {
                moved
            })
        }
        "remove " => around().find_map(|place| place.child(text))?.discard(),
        _ if !text.contains(": ") => None,
        _ if text.starts_with('{') && marked.table().is_some() => {
            let block = flow::parse(text)?;
            let edit = if marked.node.entries().is_empty() {
                marked.set(text)
            } else {
                marked.merge(&block, OnConflict::Overwrite)?
            };
            Some(edit.example())
        }
        _ if rest.contains(&format!("{text}` instead")) => marked.swap(text),
        _ => {
            let patch = flow::parse(&format!("{{ {text} }}"))?;
            let (key, _) = patch.entries().first()?;
            let path = rest
                .split_once(" to `")
                .and_then(|(_, path)| path.split('`').next());
            let below = |from: &TreePlace<'a>| {
                path?
                    .split('.')
                    .try_fold(from.clone(), |place, name| place.child(name))
            };
            let named = marked.outwards().find_map(below);
            let has_key = |place: &&TreePlace<'_>| {
                place
                    .table()
                    .is_some_and(|table| table.rows.iter().any(|row| row.key == &*key.name))
            };
            let block = named
                .as_ref()
                .filter(has_key)
                .or_else(|| around().find(has_key))?;
            let conflict = if verb == "add " {
                OnConflict::GiveUp
            } else {
                OnConflict::Overwrite
            };
            Some(block.merge(&patch, conflict)?.example())
        }
    };
    if verb == "remove " && !rest.starts_with('`') {
        let is_marked = ["it", "the line", "the dash"]
            .iter()
            .any(|words| rest.starts_with(words));
        return marked.discard().filter(|_| is_marked).into_iter().collect();
    }
    quoted(rest).filter_map(edit).collect()
}

/// Replacements of the marked text.
fn values(verb: &str, rest: &str, span: Span, draft: &Draft) -> Vec<TextEdit> {
    if matches!(verb, "add " | "remove " | "move it under ") {
        return Vec::new();
    }
    let is_whole = draft.place(span).is_some_and(|place| place.node.span == span);
    let literal = |text: &str| TextEdit::replace(span, text);
    let value = |text: &str| match is_whole && !text.starts_with(['{', '"']) {
        true => literal(&flow::scalar(text)),
        false => literal(text),
    };
    let bare = rest
        .rsplit_once(" (")
        .map_or(rest, |(bare, _)| bare)
        .trim_end_matches('?');
    if verb == "give a default: " || verb == "such as " && bare.starts_with('"') {
        return vec![literal(bare).example()];
    }
    if bare.parse::<u32>().is_ok() {
        return vec![literal(bare).example()];
    }
    if bare.starts_with(['"', '\'']) || !bare.contains([' ', '`']) {
        return vec![literal(bare)];
    }
    if bare.starts_with('[') {
        return bare
            .rfind(']')
            .map(|end| literal(&bare[..=end]))
            .into_iter()
            .collect();
    }
    let marked = draft.sources.slice(span);
    if bare.contains('`') {
        // A replacement with other digits, or with more new letters than a unit or a scheme has, is no mere spelling.
        let letters = |text: &str| text.matches(char::is_alphabetic).count();
        let digits = |text: &str| text.replace(|c: char| !('1'..='9').contains(&c), "");
        let is_same = |text: &str| {
            verb == "did you mean "
                || verb == "write "
                    && bare.starts_with('`')
                    && digits(text) == digits(marked)
                    && letters(text) <= letters(marked) + 5
        };
        let texts = quoted(bare)
            .filter(|text| text.len() > 1 || verb == "did you mean ")
            .filter(|text| text.starts_with('{') || !text.contains(": "));
        return texts
            .map(|text| {
                if is_same(text) {
                    value(text)
                } else {
                    value(text).example()
                }
            })
            .collect();
    }
    let number = |text: &str| {
        text.trim_end_matches(|c: char| !c.is_ascii_digit())
            .parse::<i128>()
            .ok()
    };
    let bounds = bare
        .split([' ', ','])
        .filter_map(|word| Some((number(word)?.abs_diff(number(marked)?), word)));
    bounds
        .min()
        .map(|(_, word)| value(word).example())
        .into_iter()
        .collect()
}
