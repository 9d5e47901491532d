//! The tokens of a text, with the names and strings that the server reads from them.

use std::borrow::Cow;

use smallvec::SmallVec;
use squawk_lexer::{LiteralKind, TokenKind, tokenize};

use crate::startup::MAX_NAME;

/// A name as the server reads it.
pub(crate) type Name = SmallVec<[u8; 32]>;

pub(super) struct Token<'a> {
    pub(super) kind: TokenKind,
    /// The text from the token on.
    pub(super) from: &'a str,
    length: u32,
}

/// All tokens but white space.
pub(super) fn tokens(text: &str) -> impl Iterator<Item = Token<'_>> {
    let mut rest = text;
    tokenize(text).filter_map(move |lexed| {
        let from = rest;
        rest = &rest[lexed.len as usize..];
        (!matches!(lexed.kind, TokenKind::Whitespace)).then_some(Token {
            kind: lexed.kind,
            from,
            length: lexed.len,
        })
    })
}

/// All names in a text, also those in its strings, which may be run.
pub(crate) fn names(text: &str) -> Vec<Name> {
    let mut all = Vec::new();
    for token in tokens(text) {
        match token.string() {
            Some(string) => all.extend(tokens(&string).filter(Token::is_name).map(|token| token.name())),
            None if token.is_name() => all.push(token.name()),
            None => {}
        }
    }
    all.sort_unstable();
    all.dedup();
    all
}

impl Token<'_> {
    pub(super) fn text(&self) -> &str {
        &self.from[..self.length as usize]
    }

    pub(super) fn is(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.text().eq_ignore_ascii_case(word))
    }

    pub(super) const fn is_name(&self) -> bool {
        matches!(self.kind, TokenKind::Ident | TokenKind::QuotedIdent { .. })
    }

    pub(super) const fn is_comment(&self) -> bool {
        matches!(self.kind, TokenKind::LineComment | TokenKind::BlockComment { .. })
    }

    pub(super) fn name(&self) -> Name {
        let cut = |name: &str| Name::from_slice(&name.as_bytes()[..name.floor_char_boundary(MAX_NAME)]);
        match self
            .text()
            .strip_prefix('"')
            .and_then(|text| text.strip_suffix('"'))
        {
            Some(quoted) if quoted.contains('"') => cut(&quoted.replace("\"\"", "\"")),
            Some(quoted) => cut(quoted),
            None => {
                let mut name = cut(self.text());
                name.make_ascii_lowercase();
                name
            }
        }
    }

    /// The content of a string without escapes.
    pub(super) fn string(&self) -> Option<Cow<'_, str>> {
        let (TokenKind::Literal { kind }, text) = (self.kind, self.text()) else {
            return None;
        };
        match kind {
            LiteralKind::Str { terminated: true } => {
                Some(text.get(1..text.len() - 1)?.replace("''", "'").into())
            }
            LiteralKind::DollarQuotedString { terminated: true } => {
                let tag = text.get(1..)?.find('$')? + 2;
                text.get(tag..text.len().checked_sub(tag)?).map(Into::into)
            }
            _ => None,
        }
    }

    /// True for a string that looks like a date, whose value depends on the time zone in which it is parsed.
    pub(super) fn is_date(&self) -> bool {
        matches!(
            self.text().as_bytes(),
            [b'\'', b'1' | b'2', _, _, b'0'..=b'9', b'-', ..]
        )
    }

    pub(super) fn is_relative_date(&self) -> bool {
        let mut words = self.text().split(|c: char| !c.is_ascii_alphabetic());
        self.length < 40
            && words.any(|word| {
                ["now", "today", "tomorrow", "yesterday"]
                    .iter()
                    .any(|date| word.eq_ignore_ascii_case(date))
            })
    }
}
