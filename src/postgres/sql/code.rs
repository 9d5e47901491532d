//! The body of a function or of `DO`, in SQL or PL/pgSQL.

use squawk_lexer::TokenKind;

use super::Traits;
use super::token::{Token, tokens};
use crate::Catalog;
use crate::effects::{DEFINES, DIFFERS, HIDDEN, READS_ANY, TEMPORARY, VOLATILE, WRITES};

/// Code in strings in code is followed this far.
const MAX_DEPTH: u8 = 4;
/// First words of the statements that can change the session or the catalog.
const COMMANDS: &[&str] = &[
    "set",
    "reset",
    "listen",
    "unlisten",
    "create",
    "alter",
    "drop",
    "import",
    "prepare",
    "deallocate",
    "discard",
    "do",
    "call",
    "load",
];
const WRITING: &[&str] = &[
    "insert", "update", "delete", "merge", "truncate", "copy", "notify", "refresh",
];
/// A statement that is put together at run time cannot become a `SET` if it begins with one of these.
const HARMLESS_BEGINNINGS: &[&str] = &[
    "select", "with", "create", "alter", "drop", "analyze", "lock", "comment", "grant", "revoke", "reindex",
];

impl Traits {
    pub(crate) fn of_code(text: &str, catalog: &Catalog) -> Self {
        let mut traits = Self::default();
        traits.add_code(text, catalog, 0);
        traits
    }

    /// Adds the code in the string of `DO`, or after the `AS` of a function.
    pub(super) fn add_body(&mut self, statement: &[Token<'_>], catalog: &Catalog, depth: u8) {
        let after = |word: &'static str| {
            statement
                .windows(2)
                .find(|pair| pair[0].is(&[word]))
                .map(|pair| &pair[1])
        };
        let is_readable =
            after("language").is_none_or(|name| name.is(&["sql", "plpgsql", "'sql'", "'plpgsql'"]));
        let body = after("as").or_else(|| {
            statement
                .iter()
                .find(|token| !token.is_name() && !token.is(&["'plpgsql'"]))
        });
        match body.and_then(Token::string).filter(|_| is_readable) {
            Some(body) => self.add_code(&body, catalog, depth + 1),
            None => self.effects |= HIDDEN | DEFINES,
        }
        self.effects |= VOLATILE;
    }

    fn add_code(&mut self, text: &str, catalog: &Catalog, depth: u8) {
        if depth > MAX_DEPTH {
            self.effects |= HIDDEN | DEFINES;
            return;
        }
        let all: Vec<_> = tokens(text).filter(|token| !token.is_comment()).collect();
        let statements = self.statements;
        if all.iter().any(|token| token.is(WRITING)) {
            self.effects |= WRITES;
        }
        if (all.windows(2)).any(|pair| pair[0].is(&["into"]) && pair[1].is(&["temp", "temporary"])) {
            self.effects |= TEMPORARY;
        }
        let ends =
            |token: &Token<'_>| token.kind == TokenKind::Semi || token.is(&["begin", "then", "else", "loop"]);
        let mut runs_variable = false;
        for statement in all.split(ends) {
            match statement {
                [first, second, ..] if first.is(COMMANDS) && !second.is(&[":", "=", "."]) => {
                    self.add(statement, catalog, depth);
                }
                [first, ..] if first.is(&["grant", "revoke"]) => self.effects |= WRITES,
                _ => {
                    if let Some(at) = statement.iter().position(|token| token.is(&["execute"])) {
                        runs_variable |= !self.add_dynamic(&statement[at + 1..], catalog, depth);
                    }
                }
            }
        }
        if runs_variable {
            // Its value is put together from the strings of this code.
            let strings = || all.iter().filter_map(Token::string);
            let is_command = |text: &str| begins_with(text, COMMANDS) && !is_harmless(text);
            match strings().any(|text| is_harmless(&text)) && !strings().any(|text| is_command(&text)) {
                true => self.add_strings(&all, catalog, depth),
                false => self.effects |= HIDDEN | DEFINES,
            }
        }
        self.scan(&all, false, catalog);
        self.statements = statements;
    }

    /// Adds what follows `EXECUTE`. False if that does not begin with a string.
    fn add_dynamic(&mut self, expression: &[Token<'_>], catalog: &Catalog, depth: u8) -> bool {
        let first = expression
            .iter()
            .find(|token| !token.is(&["(", "format", "pg_catalog", "."]));
        match first.and_then(Token::string) {
            Some(text) if is_harmless(&text) => self.add_strings(expression, catalog, depth),
            Some(_) => self.effects |= HIDDEN | DEFINES,
            None => return false,
        }
        true
    }

    fn add_strings(&mut self, tokens: &[Token<'_>], catalog: &Catalog, depth: u8) {
        self.effects |= DIFFERS | READS_ANY;
        for text in tokens.iter().filter_map(Token::string) {
            self.add_code(&text, catalog, depth + 1);
        }
    }
}

fn begins_with(text: &str, words: &[&str]) -> bool {
    tokens(text).next().is_some_and(|word| word.is(words))
}

fn is_harmless(text: &str) -> bool {
    begins_with(text, HARMLESS_BEGINNINGS) || begins_with(text, WRITING)
}
