//! Which sequences a statement certainly draws from, and which ones it passes to `currval`.
//!
//! A connection that holds a sequence's cached values keeps those of earlier sessions too. This shows when a session can only see its own.

use squawk_lexer::TokenKind;

use super::Traits;
use super::set_config::{index_of, parameters};
use super::token::{Name, Token, tokens};
use crate::Catalog;
use crate::effects::{Effects, RECALLS, RECALLS_INSIDE};

/// The value that a call asks for.
#[derive(Clone, Debug)]
pub(super) enum Recalled {
    Last,
    /// That of this sequence.
    Named(Name),
    /// The name is the parameter with this index.
    Parameter(usize),
    Unknown,
}

/// The name of a relation without its schema.
fn unqualified(text: &str) -> Option<Name> {
    Some(tokens(text).last()?.name())
}

impl Recalled {
    /// Reads the tokens after the opening parenthesis.
    fn of(arguments: &[Token<'_>], catalog: &Catalog) -> Self {
        match arguments {
            [function, _, rest @ ..] if function.is(&["pg_get_serial_sequence"]) => {
                match Self::of(rest, catalog) {
                    Self::Named(table) if let Some((_, sequence)) = catalog.serials.get(&table) => {
                        Self::Named(sequence.clone())
                    }
                    _ => Self::Unknown,
                }
            }
            [value, next, ..] if next.is(&[")", ",", ":"]) => match value.string() {
                Some(text) => unqualified(&text).map_or(Self::Unknown, Self::Named),
                None => index_of(value).map_or(Self::Unknown, Self::Parameter),
            },
            _ => Self::Unknown,
        }
    }
}

/// The table of an `INSERT`, and the tokens that name its columns. None if it may give a value for each.
fn target<'a>(insert: &'a [Token<'a>]) -> Option<(Name, &'a [Token<'a>])> {
    let (table, rest) = match insert {
        [_into, _, dot, table, rest @ ..] if dot.kind == TokenKind::Dot => (table, rest),
        [_into, table, rest @ ..] => (table, rest),
        _ => return None,
    };
    let columns = match rest {
        [first, ..] if first.is(&["default"]) => &[],
        [open, first, ..] if open.is(&["("]) && !first.is(&["(", "select", "values", "with", "table"]) => {
            &rest[..rest.iter().position(|token| token.is(&[")"]))?]
        }
        _ => return None,
    };
    Some((table.name(), columns))
}

impl Traits {
    pub(super) fn add_recall(
        &mut self,
        function: &[u8],
        arguments: &[Token<'_>],
        catalog: &Catalog,
    ) -> Effects {
        self.changes
            .get_or_insert_default()
            .recalled
            .push(match function {
                b"lastval" => Recalled::Last,
                _ => Recalled::of(arguments, catalog),
            });
        RECALLS
    }

    /// Adds the sequences from which a statement that begins with `first` draws for each of its rows.
    pub(super) fn add_draws(&mut self, first: &[u8], rest: &[Token<'_>], catalog: &Catalog) {
        let drawn = &mut self.changes.get_or_insert_default().drawn;
        if first == b"insert"
            && let Some((table, columns)) = target(rest)
            && let Some((column, sequence)) = catalog.serials.get(&table)
            && columns.iter().all(|token| token.name() != *column)
        {
            drawn.push(sequence.clone());
        }
        let is_conditional =
            |token: &Token<'_>| token.is(&["case", "coalesce", "conflict", "select", "where"]);
        if matches!(first, b"insert" | b"select") && !rest.iter().any(is_conditional) {
            for call in rest.windows(4).filter(|call| call[0].is(&["nextval"])) {
                if let Recalled::Named(name) = Recalled::of(&call[2..], catalog) {
                    drawn.push(name);
                }
            }
        }
    }

    /// The sequences that it draws from, unless it fails or affects no row.
    pub(crate) fn drawn(&self) -> &[Name] {
        self.changes.as_ref().map_or(&[], |changes| &changes.drawn)
    }

    /// True if it calls `currval` itself.
    pub(crate) fn names_sequence(&self) -> bool {
        (self.changes.iter().flat_map(|changes| &changes.recalled))
            .any(|call| !matches!(call, Recalled::Last))
    }

    /// True if it asks only for values that the session has drawn itself. `bind` is the content of its Bind, if it has one.
    pub(crate) fn recalls_only(&self, own: &[Name], bind: &[u8]) -> bool {
        let parameter = |index: usize| unqualified(str::from_utf8((*parameters(bind).get(index)?)?).ok()?);
        let mut calls = self.changes.iter().flat_map(|changes| &changes.recalled);
        !self.has(RECALLS_INSIDE)
            && !own.is_empty()
            && calls.all(|call| match call {
                Recalled::Last => true,
                Recalled::Named(name) => own.contains(name),
                Recalled::Parameter(index) => parameter(*index).is_some_and(|name| own.contains(&name)),
                Recalled::Unknown => false,
            })
    }
}
