//! Statements and calls that set or read a setting. Its name is kept, so that the server can be asked for just that.

use squawk_lexer::TokenKind;

use super::Traits;
use super::token::{Name, Token};
use crate::Catalog;
use crate::effects::{
    DIFFERS, Effects, HIDDEN, ISOLATES, READS_ANY, READS_SETTINGS, SETS, SETS_LOCALLY, UNSYNCS,
};

impl Traits {
    /// Effects of what follows `SET` or `RESET`.
    pub(super) fn set(&mut self, tokens: &[Token<'_>]) -> Effects {
        let (is_local, tokens) = match tokens {
            [_, dot, ..] if dot.kind == TokenKind::Dot => (false, tokens),
            [scope, rest @ ..] if scope.is(&["session", "local"]) => (scope.is(&["local"]), rest),
            _ => (false, tokens),
        };
        let mut name = Name::new();
        for part in tokens.chunks(2) {
            name.extend(part[0].name());
            if part.get(1).is_none_or(|next| next.kind != TokenKind::Dot) {
                break;
            }
            name.push(b'.');
        }
        let names: &[&str] = match &*name {
            b"constraints" => return 0,
            b"transaction"
                if !tokens
                    .iter()
                    .any(|token| token.is(&["isolation", "snapshot", "write"])) =>
            {
                return 0;
            }
            b"transaction" => return ISOLATES,
            b"characteristics" => &[
                "default_transaction_isolation",
                "default_transaction_read_only",
                "default_transaction_deferrable",
            ],
            b"session" | b"authorization" => &["session_authorization"],
            b"time" => &["timezone"],
            b"names" => &["client_encoding"],
            b"schema" => &["search_path"],
            b"xml" => &["xmloption"],
            _ => return self.setting(name, is_local),
        };
        (names.iter()).fold(0, |all, name| {
            all | self.setting(name.as_bytes().into(), is_local)
        })
    }

    pub(super) fn set_config(&mut self, arguments: &[Token<'_>]) -> Effects {
        /// Keeps nested calls from taking quadratic time.
        const MOST: usize = 256;
        let mut depth = 1;
        let end = arguments.iter().take(MOST).position(|token| {
            depth += i32::from(token.kind == TokenKind::OpenParen)
                - i32::from(token.kind == TokenKind::CloseParen);
            depth == 0
        });
        let is_local = matches!(&arguments[..end.unwrap_or(0)], [.., comma, last] if comma.kind == TokenKind::Comma && last.is(&["true"]));
        match named(arguments) {
            Some(name) => self.setting(name, is_local),
            None if is_local => SETS_LOCALLY | DIFFERS | UNSYNCS,
            None => HIDDEN,
        }
    }

    pub(super) fn current_setting(&mut self, arguments: &[Token<'_>], catalog: &Catalog) -> Effects {
        match named(arguments).filter(is_plain) {
            Some(name) if catalog.settings.contains(&name) => READS_SETTINGS,
            Some(name) if !name.contains(&b'.') => DIFFERS,
            name => {
                self.settings.extend(name);
                DIFFERS | READS_ANY
            }
        }
    }

    fn setting(&mut self, mut name: Name, is_local: bool) -> Effects {
        name.make_ascii_lowercase();
        let effects = match &*name {
            b"synchronous_commit" => UNSYNCS,
            b"seed" => return HIDDEN,
            b"transaction_isolation" | b"transaction_read_only" | b"transaction_deferrable" => {
                return ISOLATES;
            }
            _ if is_plain(&name) => 0,
            _ if is_local => return SETS_LOCALLY | DIFFERS | UNSYNCS,
            _ => return HIDDEN,
        };
        self.settings.push(name);
        effects | if is_local { SETS_LOCALLY } else { SETS }
    }
}

/// The first argument of a call, if it is a string and nothing else. The server prints one with a cast.
fn named(arguments: &[Token<'_>]) -> Option<Name> {
    let (name, rest) = arguments.split_first()?;
    let end = match rest {
        [colon, _, text, end, ..] if colon.kind == TokenKind::Colon && text.is(&["text"]) => end,
        _ => rest.first()?,
    };
    let name = name.string().filter(|_| end.is(&[",", ")"]))?;
    Some(name.to_ascii_lowercase().as_bytes().into())
}

fn is_plain(name: &Name) -> bool {
    (1..=256).contains(&name.len())
        && (name.iter()).all(|byte| byte.is_ascii_alphanumeric() || b"_.$".contains(byte))
}
