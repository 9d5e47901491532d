//! Statements and calls that set or read a setting. Its name is kept, so that the server can be asked for just that.

use squawk_lexer::TokenKind;

use super::Traits;
use super::sequences::Recalled;
use super::set_config::Call;
use super::signal::SignalCall;
use super::token::{Name, Token};
use crate::Catalog;
use crate::effects::{
    DIFFERS, Effects, HIDDEN, ISOLATES, READS_ANY, READS_SETTINGS, REPARSES, REPATHS, RESETS_MIDWAY, SEEDS,
    SETS, SETS_LOCALLY,
};

/// Among the [resets](Traits::resets), this stands for every setting except the role.
pub(crate) const ALL: &[u8] = b"all";

#[derive(Clone, Debug, Default)]
pub(super) struct Changes {
    resets: Vec<Name>,
    /// Calls of `set_config` that depend on parameters.
    pub(super) calls: Vec<Call>,
    /// Functions that the catalog lacks, and whose changes are therefore not known yet.
    pub(super) unknown: Vec<Name>,
    pub(super) signal: Option<SignalCall>,
    /// Sequences from which it draws unless it affects no row.
    pub(super) drawn: Vec<Name>,
    pub(super) recalled: Vec<Recalled>,
}

impl Traits {
    /// The settings that it returns to the values which they had at login.
    pub(crate) fn resets(&self) -> &[Name] {
        self.changes.as_ref().map_or(&[], |changes| &changes.resets)
    }

    pub(crate) fn unknown_calls(&self) -> &[Name] {
        self.changes.as_ref().map_or(&[], |changes| &changes.unknown)
    }

    pub(super) fn add_reset(&mut self, name: &[u8]) {
        let name = if name == b"session_authorization" {
            b"role"
        } else {
            name
        };
        self.changes.get_or_insert_default().resets.push(name.into());
    }

    /// Effects of what follows `SET` or `RESET`.
    pub(super) fn set(&mut self, tokens: &[Token<'_>], is_reset: bool) -> Effects {
        let known = self.settings.len();
        let mut effects = self.set_named(tokens);
        let is_default = matches!(tokens, [.., before, last] if last.is(&["default"]) || (before.is(&["zone"]) && last.is(&["local"])));
        if (is_reset || is_default)
            && let Some(name) = self.settings.get(known).cloned()
        {
            self.add_reset(&name);
            if effects & SETS_LOCALLY != 0 {
                effects |= RESETS_MIDWAY;
            }
        }
        effects
    }

    fn set_named(&mut self, tokens: &[Token<'_>]) -> Effects {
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

    /// Effects of a change to this setting. The name is empty if it is not known.
    pub(super) fn setting(&mut self, mut name: Name, is_local: bool) -> Effects {
        name.make_ascii_lowercase();
        let effects = match &*name {
            b"seed" => return SEEDS,
            b"transaction_isolation" | b"transaction_read_only" | b"transaction_deferrable" => {
                return ISOLATES;
            }
            b"search_path" | b"role" => REPATHS,
            b"session_authorization" => REPATHS | REPARSES,
            _ if is_plain(&name) && affects_plans(&name) => REPARSES,
            _ if is_plain(&name) => 0,
            _ if is_local => return SETS_LOCALLY | DIFFERS | REPARSES | REPATHS,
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
        && !name.ends_with(b".")
        && (name.iter()).all(|byte| byte.is_ascii_alphanumeric() || b"_.$".contains(byte))
}

/// False for the settings under which a cached plan stays right: it either does not depend on them, or the server plans it again.
pub(crate) fn affects_plans(name: &[u8]) -> bool {
    !(name.contains(&b'.')
        || name.ends_with(b"_timeout")
        || matches!(name, b"role" | b"search_path" | b"application_name"))
}
