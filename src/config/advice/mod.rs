//! Advice that is tried before it is printed: an edit is applied in memory, and the configuration is checked again.
//!
//! Edits come from the suggestions of a diagnostic (`suggested.rs`) and from its code (`remedies.rs`). The first edit that
//! removes the problem and causes no other one becomes the [`Fix`] of the diagnostic. A suggested replacement that fails
//! is taken out of the message.
//!
//! A trial proves only that the result is valid. Whether it also does what another proxy does, `equivalence.rs` decides.
//! Whole blocks of other proxies get no edit, and `pasted.rs` explains each of their lines instead.
//!
//! Invariants: no file is written; problems are neither added nor removed, so the exit code stays; all trials together
//! cost at most [`BUDGET`].

mod directives;
mod draft;
mod edit;
mod equivalence;
pub(crate) mod pasted;
mod paths;
mod place;
mod remedies;
mod suggested;

use similar::{Algorithm, DiffTag};

use crate::Cause;
use crate::diagnostic::{ChangedLines, Diagnostic, Diagnostics, FileId, Fix, SourceFiles, Span};
use crate::{ConfigReader, Document, render};
use draft::Draft;
use edit::{EditKind, TextEdit};

/// Work of all trials together, in bytes of configuration that are checked.
pub const BUDGET: usize = 2 * 1024 * 1024;
/// Number of corrections that may build on each other, as in `timeoutSeconds: 5`, `timeout: 5`, `timeout: 5s`.
const DEPTH: usize = 3;
/// Number of new errors that are examined after an edit. Further ones are only counted.
const MOST_NEW: usize = 256;
/// Most bytes that one edit removes and adds. Longer ones would not be read, and comparing them takes quadratic time.
const LONGEST: usize = 32 * 1024;

/// Tries advice for the problems that will be shown, and returns the number of trials.
///
/// `rest` repeats the checks that found problems after the file was read.
pub fn advise(
    reader: &ConfigReader,
    found: &mut Diagnostics,
    rest: &dyn Fn(&Document, &mut Diagnostics),
) -> usize {
    let shown = found
        .iter()
        .enumerate()
        .filter(|(_, problem)| problem.is_always_shown());
    let mut shown: Vec<_> = shown
        .map(|(number, problem)| (problem.span(), problem.severity, number))
        .collect();
    shown.sort();
    shown.truncate(render::SHOWN);
    if shown.is_empty() || found.sources.bytes() > BUDGET {
        found.untried = shown.len();
        return 0;
    }
    let first = Draft::new(found);
    let allowed = BUDGET / first.cost();
    let mut trials = AdviceTrials {
        reader,
        rest,
        left: allowed,
    };
    let mut fixes: Vec<Fix> = Vec::new();
    let mut open: Vec<usize> = shown.iter().map(|(_, _, number)| *number).collect();
    for (_, _, number) in shown {
        if !open.contains(&number) {
            if let Some(problem) = found.get_mut(number) {
                problem
                    .note
                    .get_or_insert_with(|| "a fix shown above also fixes this".to_owned());
            }
            continue;
        }
        let mended = trials.mend(&first, number, &[]);
        if mended.is_none() && trials.left == 0 {
            found.untried += 1;
            continue;
        }
        let Some(problem) = found.get_mut(number) else {
            continue;
        };
        if !mended.as_ref().is_some_and(|mended| mended.is_as_worded)
            && let (Some(label), Some(text)) = (&mut problem.primary, problem.label_otherwise.take())
        {
            label.text = text;
        }
        if let Some(mended) = mended.as_ref().filter(|mended| mended.kind == EditKind::Layout) {
            open.retain(|number| mended.draft.problem(*number).is_some());
        }
        let fix = mended.map(|mended| mended.fix(&first));
        // One change can mend several problems, and must not be made twice.
        if let Some(fix) = fix.filter(|fix| !fix.changes.is_empty() && !fixes.contains(fix)) {
            fixes.push(fix.clone());
            problem.fix = Some(Box::new(fix));
        }
    }
    allowed - trials.left
}

struct AdviceTrials<'a> {
    reader: &'a ConfigReader,
    rest: &'a dyn Fn(&Document, &mut Diagnostics),
    left: usize,
}

struct MendedDraft {
    draft: Draft,
    kind: EditKind,
    /// True if the edit is one that the diagnostic suggests.
    is_as_worded: bool,
}

impl MendedDraft {
    fn fix(&self, first: &Draft) -> Fix {
        let new = self
            .draft
            .problems
            .iter()
            .filter(|(number, _)| *number >= first.next);
        Fix {
            is_example: matches!(self.kind, EditKind::Example | EditKind::Guess),
            uncovers: new.filter(|(_, problem)| problem.is_error()).count(),
            changes: changes(&first.sources, &self.draft.sources),
        }
    }
}

impl AdviceTrials<'_> {
    /// Result of the first edit that mends a problem. `within` are the edits that have caused it.
    fn mend(&mut self, draft: &Draft, number: usize, within: &[EditKind]) -> Option<MendedDraft> {
        if self.left == 0 || within.len() > DEPTH {
            return None;
        }
        let problem = draft.problem(number)?;
        let worded = suggested::edits(draft, problem)
            .into_iter()
            .map(|edit| (edit, true));
        let others = remedies::edits(draft, problem)
            .into_iter()
            .map(|edit| (edit, false));
        // A choice or a removal needs its own message, so it is never part of another fix. In a long edit of the layout, a
        // guess would be overlooked too.
        let is_plain = |edit: &TextEdit| {
            let is_hidden = edit.kind == EditKind::Guess && within.contains(&EditKind::Layout);
            edit.kind != EditKind::Example
                && !is_hidden
                && edit.splices.iter().any(|(_, new)| !new.is_empty())
        };
        let mut edits = worded
            .chain(others)
            .filter(|(edit, _)| within.is_empty() || is_plain(edit));
        edits.find_map(|(mut edit, is_as_worded)| {
            edit.splices.sort_by_key(|(span, _)| *span);
            let (draft, kind) = self.attempt(draft, number, &edit, within)?;
            Some(MendedDraft {
                draft,
                kind,
                is_as_worded,
            })
        })
    }

    /// Applies an edit and corrects what it causes; none if the place is not better afterwards.
    fn attempt(
        &mut self,
        draft: &Draft,
        number: usize,
        edit: &TextEdit,
        within: &[EditKind],
    ) -> Option<(Draft, EditKind)> {
        let problem = draft.problem(number)?;
        let mut next = self.check(draft, edit)?;
        let alike = |draft: &Draft| {
            draft
                .problems
                .iter()
                .filter(|(_, other)| other.code == problem.code)
                .count()
        };
        if next.problem(number).is_some() || !problem.is_error() && alike(&next) >= alike(draft) {
            return None;
        }
        let new = next
            .problems
            .iter()
            .filter(|(own, new)| *own >= draft.next && new.is_error());
        let mut caused: Vec<_> = new
            .take(MOST_NEW)
            .filter(|(_, new)| is_caused(problem, edit, new, &next))
            .map(|(own, new)| (new.span(), layer(new), *own))
            .collect();
        caused.sort();
        let mut kind = edit.kind;
        let within = [within, &[kind]].concat();
        for (_, layer, number) in caused {
            if next.problem(number).is_none() {
                continue;
            }
            if layer == CheckLayer::Syntax && self::layer(problem) != CheckLayer::Syntax {
                return None;
            }
            match self.mend(&next, number, &within) {
                Some(mended) => {
                    if mended.kind == EditKind::Guess {
                        kind = EditKind::Guess;
                    }
                    next = mended.draft;
                }
                None if edit.kind == EditKind::Layout => {}
                None => return None,
            }
        }
        Some((next, kind))
    }

    fn check(&mut self, draft: &Draft, edit: &TextEdit) -> Option<Draft> {
        let size: usize = edit
            .splices
            .iter()
            .map(|(span, new)| span.end() - span.start() + new.len())
            .sum();
        let files = draft.edited(edit).filter(|_| (1..=LONGEST).contains(&size))?;
        self.left = self.left.checked_sub(1)?;
        let found = match self.reader.read_edited(&files)? {
            Ok(document) => {
                let mut found = document.diagnostics.clone();
                (self.rest)(&document, &mut found);
                found
            }
            Err(found) => found,
        };
        let next = draft.successor(edit, &found);
        // An edit can make more text readable, for example that of included files.
        self.left = self
            .left
            .saturating_sub((next.cost() / draft.cost()).saturating_sub(1));
        Some(next)
    }
}

/// Order of the checks. A mistake hides those of later layers at its place.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CheckLayer {
    Syntax,
    Form,
    Meaning,
    /// Files and variables that the configuration names.
    Machine,
}

fn layer(problem: &Diagnostic) -> CheckLayer {
    match problem.code {
        _ if matches!(problem.cause, Some(Cause::NoFile | Cause::NoVariable)) => CheckLayer::Machine,
        "E0306" if !problem.secondary.is_empty() => CheckLayer::Meaning,
        "E0106" => CheckLayer::Form,
        code if code.starts_with("E01") => CheckLayer::Syntax,
        code if code.starts_with("E02") || code.starts_with("E03") => CheckLayer::Form,
        _ => CheckLayer::Meaning,
    }
}

/// True if a new error is the fault of the edit, false if it was only hidden before.
fn is_caused(mended: &Diagnostic, edit: &TextEdit, new: &Diagnostic, draft: &Draft) -> bool {
    let written = draft::written(edit);
    let line = |span: Span| (span.file(), draft.sources.position(span).map(|at| at.line));
    let is_touched = |span: Span| {
        written.iter().any(|part| {
            part.file() == span.file() && part.start() <= span.end() && span.start() <= part.end()
        })
    };
    match (layer(mended), layer(new)) {
        _ if !mended.is_error() => true,
        (CheckLayer::Syntax, CheckLayer::Syntax) => {
            written.iter().any(|part| line(new.span()) <= line(*part))
        }
        (_, CheckLayer::Syntax) if draft.place(new.span()).is_none() => true,
        (old, CheckLayer::Machine) if old != CheckLayer::Machine => false,
        // A sample address that is taken gets a message of its own.
        _ if new.code == "E0505" && mended.code != "E0505" => false,
        (old, later) if old < later && edit.kind != EditKind::Example => false,
        // Of three alternatives, the third is reported when the second is gone.
        _ if mended.code == "E0205" && new.code == "E0205" => false,
        _ if mended.code == "E0202" && new.cause == Some(Cause::NoSection) => false,
        _ => {
            let key = draft
                .place(new.span())
                .and_then(|place| place.key.map(|key| key.span));
            let related = new.secondary.iter().map(|label| label.span);
            related.chain(key).chain([new.span()]).any(is_touched)
        }
    }
}

/// Lines that differ between two versions of the files.
fn changes(before: &SourceFiles, after: &SourceFiles) -> Vec<ChangedLines> {
    let mut changes = Vec::new();
    for (file, old) in (0..).map(FileId).zip(before.iter()) {
        let Some(new) = after
            .iter()
            .find(|new| new.name == old.name && new.text != old.text)
        else {
            continue;
        };
        let (old, new): (Vec<&str>, Vec<&str>) = (old.text.lines().collect(), new.text.lines().collect());
        let (mut line, mut rest) = (1, new.iter().copied());
        for operation in similar::capture_diff_slices(Algorithm::Myers, &old, &new) {
            let (tag, removed, added) = operation.as_tag_tuple();
            let added = rest.by_ref().take(added.len()).map(str::to_owned).collect();
            if tag != DiffTag::Equal {
                changes.push(ChangedLines {
                    file,
                    line,
                    removed: removed.len(),
                    added,
                });
            }
            line += removed.len();
        }
    }
    changes
}
