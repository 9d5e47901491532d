//! Keeps one tenant's types away from the next tenant.
//!
//! PL/pgSQL resolves the types of a function's variables once for each server process, and no reset undoes that. If the schemas
//! have different types of that name, the function then returns wrong data under another `search_path`. So a connection remembers
//! the schemas under which it has run such a function, and a session with other schemas gets a new connection.
//!
//! Invariant: such a function never runs with types that another session has resolved in other schemas, unless they are alike and
//! the session cannot change its connection.

use xxhash_rust::xxh3::xxh3_64;

use super::Session;
use super::cleanup::Trace;
use super::exchange::{Owed, Unsynced};
use super::link::Link;
use super::message::Status;
use super::supply::Lack;
use crate::Report;
use crate::effects::{BEGINS, DEFINES, Effects, HIDES, MISTYPED, PARTS, REPATHS, SETS, SETS_ANY, TYPED};
use crate::frame::Message;
use crate::sql::Traits;

/// After these, the search path may stand for other schemas.
const MOVES: Effects = REPATHS | SETS_ANY | DEFINES;
/// After these, the session may be unable to change its connection.
const BINDS: Effects = BEGINS | HIDES | PARTS & !(SETS | SETS_ANY);

/// What is known of the schemas in a session's search path, as a hash.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Schemas {
    #[default]
    Unknown,
    /// The end of the transaction may change them, so the answer is only good for the next statement.
    Passing(u64),
    Lasting(u64),
}

impl Schemas {
    const fn hash(self) -> Option<u64> {
        match self {
            Self::Unknown => None,
            Self::Passing(hash) | Self::Lasting(hash) => Some(hash),
        }
    }
}

impl Link {
    /// Asks for the schemas between two messages of the client.
    pub(super) fn ask_for_schemas(&mut self) {
        self.run_aside("select pg_catalog.current_schemas(false)", Owed::Schemas);
    }
}

impl Session {
    /// The hash of the schemas in its search path, if it has needed to know them.
    #[must_use]
    pub const fn schemas(&self) -> Option<u64> {
        self.state.schemas.hash()
    }

    pub(super) fn take_schemas(&mut self, row: Message<'_>) {
        let hash = xxh3_64(row.content());
        self.state.schemas = match self.transaction.effects & MOVES {
            0 => Schemas::Lasting(hash),
            _ => Schemas::Passing(hash),
        };
    }

    /// Asks for a new connection, and succeeds only if the session cannot take one.
    fn leave_if_possible(&self, link: &Link) -> Result<(), Lack> {
        let residue = &self.state.residue;
        if self.has_transaction() || link.exchange.unsynced() >= Unsynced::Begin {
            Ok(())
        } else if residue.unknown() != 0 && !residue.has_failed_inspection() {
            Err(Lack::Inspection)
        } else if self.can_change_connection() {
            Err(Lack::Login(Report::FOREIGN_TYPES))
        } else {
            Ok(())
        }
    }

    /// Succeeds if a statement may run on this connection, and then records which types it resolves.
    pub(super) fn check_types(&mut self, link: &mut Link, traits: &Traits) -> Result<(), Lack> {
        let is_typed = link.is_pooled && traits.has(TYPED);
        let is_binding = traits.has(BINDS) && !self.has_transaction();
        if (is_typed || is_binding) && link.backend.traces.may_have_unrecorded_types(self.state.hidden) {
            self.leave_if_possible(link)?;
        }
        // In a failed transaction, a single statement does not run, and the server answers no question.
        let has_failed = self.status == Status::Failed;
        if (is_typed && !(has_failed && traits.statements == 1)) || (is_binding && link.has_foreign_types) {
            let schemas = match is_typed && (has_failed || traits.has(REPATHS)) {
                true => None,
                false => Some(self.schemas().ok_or(Lack::Schemas)?),
            };
            if link.has_foreign_types && schemas != link.backend.types() {
                self.leave_if_possible(link)?;
                if traits.has(MISTYPED) {
                    return Err(Lack::Login(Report::FOREIGN_TYPES));
                }
            }
            if is_typed {
                link.record(Trace::ResolvedTypes(schemas));
            }
        }
        if traits.has(MOVES) || matches!(self.state.schemas, Schemas::Passing(_)) {
            self.state.schemas = Schemas::Unknown;
        }
        Ok(())
    }
}
