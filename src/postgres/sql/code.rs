//! The body of a function or of `DO`, in SQL or PL/pgSQL.

use std::collections::{BTreeMap, BTreeSet};

use squawk_lexer::TokenKind;

use super::Traits;
use super::token::{Name, Token, tokens};
use crate::Catalog;
use crate::effects::{
    DEFINES, DIFFERS, FOLDS, HIDDEN, READS_ANY, RESETS_MIDWAY, TEMPORARY, VOLATILE, WRITES,
};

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
        let mut variables = Vec::new();
        for statement in all.split(ends_statement) {
            match statement {
                [first, second, ..] if first.is(COMMANDS) && !second.is(&[":", "=", "."]) => {
                    self.add(statement, catalog, depth);
                }
                [first, ..] if first.is(&["grant", "revoke"]) => self.effects |= WRITES,
                _ => {
                    if let Some(at) = statement.iter().position(|token| token.is(&["execute"])) {
                        variables.extend(self.add_dynamic(&statement[at + 1..], catalog, depth));
                    }
                }
            }
        }
        if !variables.is_empty() {
            let is_command = |text: &str| begins_with(text, COMMANDS) && !is_harmless(text);
            let has_command = all.iter().filter_map(Token::string).any(|text| is_command(&text));
            match !has_command && are_harmless(variables, &all) {
                true => self.add_strings(&all, catalog, depth),
                false => self.add_unreadable(&all, catalog, depth),
            }
        }
        if all.iter().any(Token::is_date) {
            self.effects |= FOLDS;
        }
        self.scan(&all, false, catalog);
        if !self.resets().is_empty() {
            self.effects |= RESETS_MIDWAY;
        }
        self.statements = statements;
    }

    /// Adds what follows `EXECUTE`, or returns the variable with which that begins.
    fn add_dynamic(&mut self, expression: &[Token<'_>], catalog: &Catalog, depth: u8) -> Option<Name> {
        match Beginning::of(expression) {
            Beginning::Harmless => self.add_strings(expression, catalog, depth),
            Beginning::Variable(name) => return Some(name),
            Beginning::Unknown => self.add_unreadable(expression, catalog, depth),
        }
        None
    }

    /// Adds a statement that is put together from these tokens and from something unknown.
    fn add_unreadable(&mut self, tokens: &[Token<'_>], catalog: &Catalog, depth: u8) {
        self.effects |= catalog.unreadable() | DEFINES;
        self.add_quoted_sets(tokens, catalog, depth);
    }

    /// Adds the strings that begin with `SET`, because the server can only be asked for a custom setting by its name.
    pub(super) fn add_quoted_sets(&mut self, tokens: &[Token<'_>], catalog: &Catalog, depth: u8) {
        for text in tokens
            .iter()
            .filter_map(Token::string)
            .filter(|text| begins_with(text, &["set"]))
        {
            match is_harmless(&text) {
                true => self.add_code(&text, catalog, depth + 1),
                false => self.effects |= HIDDEN,
            }
        }
    }

    fn add_strings(&mut self, tokens: &[Token<'_>], catalog: &Catalog, depth: u8) {
        self.effects |= DIFFERS | READS_ANY;
        for text in tokens.iter().filter_map(Token::string) {
            self.add_code(&text, catalog, depth + 1);
        }
    }
}

/// How the text of a statement that is put together at run time begins.
enum Beginning {
    Harmless,
    Variable(Name),
    Unknown,
}

impl Beginning {
    fn of(expression: &[Token<'_>]) -> Self {
        let skipped = ["(", "select", "format", "concat", "pg_catalog", "."];
        match expression.iter().find(|token| !token.is(&skipped)) {
            Some(first) if first.string().is_some_and(|text| is_harmless(&text)) => Self::Harmless,
            Some(first) if first.is_name() => Self::Variable(first.name()),
            _ => Self::Unknown,
        }
    }
}

/// True if the code declares these variables, and gives them only values that begin harmlessly. An argument or a row could be a `SET`.
fn are_harmless(mut variables: Vec<Name>, code: &[Token<'_>]) -> bool {
    let mut declared = BTreeSet::new();
    let mut values = BTreeMap::<Name, Vec<Beginning>>::new();
    let mut assign = |variable: &Token<'_>, value| values.entry(variable.name()).or_default().push(value);
    for statement in code.split(|token| ends_statement(token) || token.is(&["declare"])) {
        let [first, second, ..] = statement else { continue };
        let after =
            |words: &[&str]| Some(&statement[statement.iter().position(|token| token.is(words))? + 1..]);
        if second.is(&["text", "varchar", "character", "constant"]) {
            declared.insert(first.name());
        }
        if let Some(value) = after(&["=", "default"]) {
            assign(first, Beginning::of(value));
        }
        for (place, target) in after(&["into", "for", "foreach"])
            .unwrap_or_default()
            .iter()
            .enumerate()
        {
            match place {
                _ if target.is(&["from", "in", "using", "("]) => break,
                0 => assign(target, Beginning::of(statement)),
                _ => assign(target, Beginning::Unknown),
            }
        }
    }
    while let Some(variable) = variables.pop() {
        if !declared.contains(&variable) {
            return false;
        }
        for value in values.remove(&variable).unwrap_or_default() {
            match value {
                Beginning::Harmless => {}
                Beginning::Variable(other) => variables.push(other),
                Beginning::Unknown => return false,
            }
        }
    }
    true
}

fn ends_statement(token: &Token<'_>) -> bool {
    token.kind == TokenKind::Semi || token.is(&["begin", "then", "else", "loop"])
}

fn begins_with(text: &str, words: &[&str]) -> bool {
    tokens(text).next().is_some_and(|word| word.is(words))
}

/// True if the beginning of a statement shows what it does to the session.
fn is_harmless(text: &str) -> bool {
    (begins_with(text, &["set", "reset"]) && tokens(text).nth(1).is_some())
        || begins_with(text, HARMLESS_BEGINNINGS)
        || begins_with(text, WRITING)
}
