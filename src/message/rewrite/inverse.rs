//! The way back from a rewritten path to the paths that a client can send for it.
//!
//! The results are candidates. Whoever uses one must check that the route matches it, and where the rewrite really takes it.

use std::cell::Cell;

use regex_syntax::hir::{Hir, HirKind};

use super::super::template::{Template, ValueSource};
use super::{Rewrite, RewriteKind};

/// Stands for a capture while a pattern or a substitution is written out. No encoding changes it.
const CAPTURE: &str = "0capture0of0the0rewrite0";

/// A rewrite that keeps one part of the path, and replaces the text before and after it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct InverseRewrite {
    sent: (String, String),
    rewritten: (String, String),
}

impl InverseRewrite {
    fn of_start(sent: &str, rewritten: &str) -> Self {
        Self {
            sent: (sent.to_owned(), String::new()),
            rewritten: (rewritten.to_owned(), String::new()),
        }
    }

    /// The path that may be rewritten to `target`. Letter case is ignored, as some file systems do.
    #[must_use]
    pub fn source_of(&self, target: &str) -> Option<String> {
        let (before, after) = &self.rewritten;
        let (start, rest) = target.split_at_checked(before.len())?;
        let (kept, end) = rest.split_at_checked(rest.len().checked_sub(after.len())?)?;
        let fits = start.eq_ignore_ascii_case(before) && end.eq_ignore_ascii_case(after);
        fits.then(|| [&self.sent.0, kept, &self.sent.1].concat())
    }
}

impl Rewrite {
    /// The ways back for a route that matches by these `prefixes`. A regex is reversed if its substitution has exactly one capture.
    /// A [fixed path](Self::fixed_path) keeps nothing of the request's path, so it has no way back.
    #[must_use]
    pub fn inverses(&self, prefixes: &[String]) -> Vec<InverseRewrite> {
        match self.path.as_ref().map(|path| &path.0) {
            None => vec![InverseRewrite::default()],
            Some(RewriteKind::Prefix(new)) if prefixes.is_empty() => {
                vec![InverseRewrite::of_start("", new.trim_end_matches('/'))]
            }
            Some(RewriteKind::Prefix(new)) => (prefixes.iter())
                .map(|prefix| InverseRewrite::of_start(prefix, new.trim_end_matches('/')))
                .collect(),
            Some(RewriteKind::Whole(_)) => Vec::new(),
            Some(RewriteKind::Regex {
                regex, substitution, ..
            }) => {
                // A path that the regex does not match stays as it is.
                let mut all = vec![InverseRewrite::default()];
                all.extend(of_regex(&regex.text, substitution));
                all
            }
        }
    }

    /// The path that replaces that of every request, if there is one.
    #[must_use]
    pub fn fixed_path(&self) -> Option<&str> {
        match &self.path.as_ref()?.0 {
            RewriteKind::Whole(new) => Some(without_query(new)),
            RewriteKind::Prefix(_) | RewriteKind::Regex { .. } => None,
        }
    }

    /// The text with which every rewritten path begins.
    #[must_use]
    pub fn fixed_start(&self) -> String {
        match self.path.as_ref().map(|path| &path.0) {
            None => String::new(),
            Some(RewriteKind::Prefix(new) | RewriteKind::Whole(new)) => without_query(new).to_owned(),
            Some(RewriteKind::Regex { substitution, .. }) => {
                let mut text = String::new();
                substitution.fill(&mut text, |_| CAPTURE);
                let path = without_query(&text);
                let start = path.split_once(CAPTURE).map_or(path, |(start, _)| start);
                start.to_owned()
            }
        }
    }
}

fn without_query(target: &str) -> &str {
    target.split_once('?').map_or(target, |(path, _)| path)
}

fn of_regex(pattern: &str, substitution: &Template) -> Option<InverseRewrite> {
    let group = Cell::new(None);
    let mut rewritten = String::new();
    substitution.fill(&mut rewritten, |source| {
        if let ValueSource::Capture(index) = source {
            group.set(group.get().or(Some(*index)));
        }
        CAPTURE
    });
    let mut sent = String::new();
    write_shortest(&regex_syntax::parse(pattern).ok()?, group.get()?, &mut sent)?;
    Some(InverseRewrite {
        sent: around_capture(&sent)?,
        rewritten: around_capture(without_query(&rewritten))?,
    })
}

fn around_capture(text: &str) -> Option<(String, String)> {
    let (before, after) = text.split_once(CAPTURE)?;
    (!after.contains(CAPTURE)).then(|| (before.to_owned(), after.to_owned()))
}

/// Writes a text that the pattern matches, with [`CAPTURE`] for `group`. Gives up at a wildcard outside that group.
fn write_shortest(hir: &Hir, group: usize, out: &mut String) -> Option<()> {
    match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => {}
        HirKind::Literal(text) => out.push_str(str::from_utf8(&text.0).ok()?),
        HirKind::Class(_) => return None,
        HirKind::Capture(capture) if capture.index as usize == group => out.push_str(CAPTURE),
        HirKind::Capture(capture) => write_shortest(&capture.sub, group, out)?,
        HirKind::Repetition(repeated) => {
            let has_captures = repeated.sub.properties().explicit_captures_len() > 0;
            if repeated.min > 0 || has_captures {
                write_shortest(&repeated.sub, group, out)?;
            }
        }
        HirKind::Concat(parts) => parts
            .iter()
            .try_for_each(|part| write_shortest(part, group, out))?,
        HirKind::Alternation(choices) => write_shortest(choices.first()?, group, out)?,
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::super::PathRewrite;
    use super::*;

    #[test]
    fn a_regex_with_one_capture_is_reversed() {
        for (pattern, substitution, target, source) in [
            ("/staff/(.*)", "/internal/$1", "/internal/a/b", Some("/staff/a/b")),
            ("/staff(/|$)(.*)", "/$2", "/a", Some("/staff/a")),
            (
                "^/p/([0-9]+)/?$",
                "/pages/$1.html?a",
                "/pages/7.html",
                Some("/p/7"),
            ),
            ("/staff/(.*)", "/internal/$1", "/public/a", None),
            ("/(a+)/(.*)", "/$2/$1", "/b/a", None),
        ] {
            let rewrite = Rewrite::new(PathRewrite::regex(pattern, substitution).ok(), None).unwrap();
            let inverses = rewrite.inverses(&[]);
            let found = inverses.get(1).and_then(|inverse| inverse.source_of(target));
            assert_eq!(found.as_deref(), source, "{pattern}");
        }
    }
}
