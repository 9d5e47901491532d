//! Gives a primary the prepared statements of the session, each when a message needs it. They keep the client's names.
//!
//! Invariant: a statement that was prepared anew is used only after the server has shown that it has the columns which the client knows.

use std::rc::Rc;

use super::exchange::{Owed, Unsynced};
use super::inspection;
use super::link::Link;
use super::message::{Command, Status};
use super::statements;
use super::{Conditions, Session, Stage};
use crate::effects::LISTS;
use crate::frame::{self, Message};
use crate::sql::{Name, Traits};

/// What a message needs, and the server lacks.
enum Lack {
    Statement(Name),
    /// Any statement of this name, which is only removed or found taken. The real one might no longer be valid.
    Name(Name),
    All,
    /// A list of statements without those of handovers.
    CleanList,
}

impl Session {
    /// True if the primary has all that the message needs.
    pub(super) fn supply(
        &mut self,
        link: &mut Link,
        message: Message<'_>,
        conditions: &Conditions<'_>,
    ) -> bool {
        if self.is_untracked || !link.exchange.takes_commands() {
            return true;
        }
        if link.exchange.is_being_supplied() {
            return false;
        }
        if self.statements.is_empty() && !link.backend.has_resets {
            return true;
        }
        let outdated = link.outdated.take();
        let Some(lack) = self.lack(link, message, conditions) else {
            return true;
        };
        // What came before may remove the statement.
        if link.exchange.owes_client() {
            if link.exchange.unsynced() != Unsynced::Nothing {
                link.flush();
            }
            return false;
        }
        // After a failure the server would skip a Query, and no Sync follows that.
        let finish = if link.exchange.unsynced() == Unsynced::Nothing {
            Link::split
        } else {
            Link::flush
        };
        match lack {
            Lack::Statement(name) if outdated.as_ref() == Some(&name) => {
                link.fail_as_outdated();
                return true;
            }
            Lack::Statement(name) => {
                let Some(statement) = self.statements.get(&name) else {
                    return true;
                };
                statement.prepare(&mut link.peer.output);
                for owed in [
                    Owed::Supply(name.clone()),
                    Owed::Supply(name),
                    Owed::Check(Rc::clone(statement)),
                ] {
                    link.exchange.expect(owed);
                }
                link.flush();
            }
            Lack::Name(name) => {
                inspection::parse(&mut link.peer.output, &[&*name, &[0]].concat(), b"");
                link.exchange.expect(Owed::Supply(name));
                finish(link);
            }
            Lack::CleanList => {
                link.close_resets();
                finish(link);
            }
            Lack::All => {
                self.supply_all(link);
                if !link.exchange.owes_proxy() {
                    return self.supply(link, message, conditions);
                }
            }
        }
        self.request.enter(Stage::Admitted);
        false
    }

    fn lack(&mut self, link: &Link, message: Message<'_>, conditions: &Conditions<'_>) -> Option<Lack> {
        let (kind, mut content) = (Command::of(message), message.content());
        match kind {
            Command::Bind => _ = frame::text(&mut content),
            Command::Describe => content = content.strip_prefix(b"S")?,
            Command::Parse | Command::Query => self.lexed = Some(self.lex(message, conditions)),
            _ => return None,
        }
        let name = if kind == Command::Query {
            Name::new()
        } else {
            statements::name(&mut content)
        };
        let own = |name: &Name| self.statements.get(name).filter(|_| !name.is_empty());
        let is_missing = |name: &Name| own(name).is_some() && !link.backend.prepared.contains_key(name);
        let of_text = |traits: &Traits| {
            if traits.has(LISTS) && link.backend.has_resets {
                return Some(Lack::CleanList);
            }
            if traits.has(LISTS)
                && !link.has_all
                && link.exchange.unsynced() == Unsynced::Nothing
                && self.status != Status::Failed
            {
                return Some(Lack::All);
            }
            traits
                .deallocated
                .iter()
                .find(|name| is_missing(name))
                .cloned()
                .map(Lack::Name)
        };
        match kind {
            Command::Parse if is_missing(&name) => Some(Lack::Name(name)),
            Command::Parse | Command::Query => of_text(self.lexed.as_ref()?),
            _ if own(&name).is_some_and(|statement| !link.has(statement)) => Some(Lack::Statement(name)),
            _ => of_text(
                &self
                    .upcoming(Some(link), &name)
                    .or_else(|| own(&name))?
                    .traits(conditions.catalog),
            ),
        }
    }

    fn supply_all(&self, link: &mut Link) {
        link.has_all = true;
        let lacking: Vec<_> = self
            .statements
            .named()
            .filter(|statement| !link.has(statement))
            .collect();
        for statement in lacking {
            // One that is no longer valid must not fail the transaction.
            if self.has_transaction() {
                inspection::run(&mut link.peer.output, "savepoint bellwether", &[]);
            }
            link.prepare(statement);
            if self.has_transaction() {
                inspection::run(&mut link.peer.output, "rollback to bellwether", &[]);
                inspection::run(&mut link.peer.output, "release bellwether", &[]);
                link.sync();
            }
        }
    }
}
