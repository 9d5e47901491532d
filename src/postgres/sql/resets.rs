//! The `SET` and `RESET` statements of a script.

use squawk_lexer::TokenKind;

use super::Traits;
use super::token::{Name, tokens};
use crate::Catalog;
use crate::effects::SETS_LOCALLY;

pub(crate) struct SettingStatement {
    /// The place behind its last token.
    pub(crate) end: usize,
    /// The settings that it resets, if any.
    pub(crate) resets: Vec<Name>,
    pub(crate) is_local: bool,
}

/// All of them in their order. None if any other statement resets something.
pub(crate) fn setting_statements(script: &str, catalog: &Catalog) -> Option<Vec<SettingStatement>> {
    let all: Vec<_> = tokens(script).filter(|token| !token.is_comment()).collect();
    let mut found = Vec::new();
    for statement in all.split(|token| token.kind == TokenKind::Semi) {
        let Some((first, last)) = statement.first().zip(statement.last()) else {
            continue;
        };
        let mut traits = Traits::default();
        traits.add(statement, catalog, 0);
        if first.is(&["set", "reset"]) {
            found.push(SettingStatement {
                end: script.len() - last.from.len() + last.text().len(),
                resets: traits.resets().to_vec(),
                is_local: traits.has(SETS_LOCALLY),
            });
        // The server refuses `DISCARD ALL` in a script.
        } else if !traits.resets().is_empty() && !first.is(&["discard"]) {
            return None;
        }
    }
    Some(found)
}
