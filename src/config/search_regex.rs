//! Regexes of nginx, HAProxy, Caddy and Traefik, which search for a match. Ours must match the whole text.

use regex_syntax::ast::{self, Ast};
use regex_syntax::hir::literal::{ExtractKind, Extractor};
use regex_syntax::hir::{Class, Hir, HirKind, Look};

/// Parses a regex without Unicode classes, which are slow to build and do not matter to the checks.
pub(crate) fn parse(text: &str) -> Option<Hir> {
    let mut parser = regex_syntax::ParserBuilder::new()
        .unicode(false)
        .utf8(false)
        .build();
    parser.parse(text).ok()
}

/// A parsed regex.
pub(crate) struct SearchRegex<'a> {
    text: &'a str,
    hir: Hir,
}

impl<'a> SearchRegex<'a> {
    pub(crate) fn parse(text: &'a str) -> Option<Self> {
        Some(Self {
            text,
            hir: parse(text)?,
        })
    }

    /// The regex that matches a whole text if this one is found in it, with the same groups.
    pub(crate) fn whole(&self) -> String {
        let properties = self.hir.properties();
        let before = if properties.look_set_prefix().contains(Look::Start) {
            ""
        } else {
            ".*?"
        };
        let after = if properties.look_set_suffix().contains(Look::End) {
            ""
        } else {
            ".*"
        };
        match ast::parse::Parser::new().parse(self.text) {
            Ok(Ast::Alternation(_)) => format!("{before}(?:{}){after}", self.text),
            _ => format!("{before}{}{after}", self.text),
        }
    }

    /// True if it has an anchor, which only a search needs, and leaves an end without one.
    pub(crate) fn is_half_anchored(&self) -> bool {
        self.hir.properties().look_set().contains_anchor()
            && !(reaches(&self.hir, Look::Start) && reaches(&self.hir, Look::End))
    }

    pub(crate) fn begins_with_slash(&self) -> bool {
        let starts = Extractor::new().extract(&self.hir);
        (starts.literals()).is_some_and(|all| all.iter().all(|start| start.as_bytes().starts_with(b"/")))
    }

    /// True if it says at neither end what may come before or after it.
    pub(crate) fn is_bare(&self) -> bool {
        !reaches(&self.hir, Look::Start) && !reaches(&self.hir, Look::End)
    }

    /// True if it describes a piece of a path: it begins without a slash, stops at a dot, or is only a literal.
    pub(crate) fn is_piece_of_path(&self) -> bool {
        let any_literal = |kind, test: fn(&[u8]) -> bool| {
            let found = Extractor::new().kind(kind).extract(&self.hir);
            found
                .literals()
                .unwrap_or_default()
                .iter()
                .any(|literal| test(literal.as_bytes()))
        };
        self.hir.properties().is_literal()
            || !reaches(&self.hir, Look::Start)
                && any_literal(ExtractKind::Prefix, |text| !matches!(text, [] | [b'/', ..]))
            || !reaches(&self.hir, Look::End) && any_literal(ExtractKind::Suffix, |text| text.ends_with(b"."))
    }
}

/// True if every alternative has an anchor or a `.*` at this end.
fn reaches(hir: &Hir, end: Look) -> bool {
    match hir.kind() {
        HirKind::Look(look) => *look == end,
        HirKind::Capture(group) => reaches(&group.sub, end),
        HirKind::Alternation(all) => all.iter().all(|one| reaches(one, end)),
        HirKind::Concat(parts) if end == Look::Start => parts.first().is_some_and(|part| reaches(part, end)),
        HirKind::Concat(parts) => parts.last().is_some_and(|part| reaches(part, end)),
        HirKind::Repetition(repeated) => match repeated.sub.kind() {
            HirKind::Class(Class::Bytes(class)) => {
                repeated.max.is_none()
                    && class
                        .iter()
                        .any(|range| range.start() <= b'!' && range.end() >= b'~')
            }
            _ => reaches(&repeated.sub, end),
        },
        HirKind::Empty | HirKind::Literal(_) | HirKind::Class(_) => false,
    }
}
