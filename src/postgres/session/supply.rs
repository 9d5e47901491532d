//! Gives a primary what the client's next message needs, when the session has not been on this connection from its start.
//!
//! A statement is executed through a [shared copy](super::plans) where it can be. It is prepared under the client's name when SQL
//! may refer to that name, as `EXECUTE`, `DEALLOCATE` and `pg_prepared_statements` do.
//!
//! Invariant: a statement that was prepared anew is used only after the server has shown that it has the columns which the client knows.

use std::rc::Rc;
use std::time::Duration;

use super::cleanup::Trace;
use super::exchange::{Owed, Unsynced};
use super::inspection;
use super::link::Link;
use super::login_settings::Script;
use super::message::{Command, Status, Target};
use super::plans::PlanKey;
use super::statements::{self, Statement};
use super::{Conditions, Session, Stage};
use crate::Report;
use crate::effects::{
    BINDS_SETTINGS, LISTS, PREPARES, REPARSES, RESETS_MIDWAY, SETS_ANY, TEMPORARY, TRANSIENT, releases,
};
use crate::frame::{self, Message};
use crate::sql::{ALL, Name, Traits};

/// Whether a message can be sent.
#[derive(PartialEq, Eq)]
pub(super) enum Supplied {
    Yes,
    /// After the server's next responses.
    Soon,
    /// Not on this connection. A session that cannot take another ends with this error.
    No(Report),
}

/// What a message needs, and the server lacks.
pub(super) enum Lack {
    LoginSettings,
    /// The responses to everything that was sent before.
    Responses,
    Statement(Rc<Statement>, Option<PlanKey>),
    /// Any statement of this name, which is only removed or found taken. The real one might no longer be valid.
    Name(Name),
    All,
    /// A list of statements without the shared ones.
    CleanList,
    /// The schemas of the session's search path, as the server sees them.
    Schemas,
    /// The sequences from which its transaction has drawn.
    Drawn,
    /// Sequences without the values of other sessions.
    Sequences,
    /// The knowledge of what the session would have to take to another connection.
    Inspection,
    /// Room in the pool for one more pinned session.
    Room,
    /// A connection that has just logged in.
    Login(Report),
}

impl Session {
    pub(super) fn supply(
        &mut self,
        link: &mut Link,
        message: Message<'_>,
        conditions: &Conditions<'_>,
    ) -> Supplied {
        link.alias = None;
        if self.is_untracked || !link.exchange.takes_commands() {
            return Supplied::Yes;
        }
        if link.exchange.is_being_supplied() {
            return Supplied::Soon;
        }
        link.may_drop_statements &= link.exchange.owes_client();
        let outdated = link.outdated.take();
        let Err(lack) = self.check_message(link, message, conditions) else {
            return Supplied::Yes;
        };
        let is_synced = link.exchange.unsynced() == Unsynced::Nothing;
        // What came before may remove the statement.
        if link.exchange.owes_client() {
            if !is_synced {
                link.flush();
            }
            return Supplied::Soon;
        }
        // After a failure the server would skip a Query, and no Sync follows that.
        let finish = if is_synced { Link::split } else { Link::flush };
        match lack {
            Lack::Login(report) => return Supplied::No(report),
            Lack::Schemas => {
                link.ask_for_schemas();
                finish(link);
            }
            Lack::Drawn => {
                link.ask_for_drawn();
                finish(link);
            }
            Lack::Sequences => {
                self.state.has_recalled = true;
                link.discard_sequences();
                finish(link);
            }
            Lack::Inspection => {
                let parts = self.state.residue.unknown();
                self.state.question(parts, false, conditions.catalog).send(link);
            }
            Lack::Responses => {}
            // The server would not skip a Query.
            Lack::Room if Command::of(message) == Command::Query => return Supplied::No(Report::NOT_PINNED),
            Lack::Room => {
                self.news.was_not_pinned = true;
                link.fail_as_not_pinned();
                return Supplied::Yes;
            }
            Lack::LoginSettings => self.state.login.apply_again(link),
            Lack::Statement(statement, _) if outdated.as_ref() == Some(&statement.name) => {
                link.fail_as_outdated();
                return Supplied::Yes;
            }
            Lack::Statement(statement, key) => {
                link.write_statement(&statement, key, conditions.now);
                // One response for each Close, and one for the Parse.
                match key {
                    Some(_) => link.exchange.expect_aside(3),
                    None => (0..2).for_each(|_| link.exchange.expect(Owed::Supply(statement.name.clone()))),
                }
                link.exchange.expect(Owed::Check(statement, key));
                link.flush();
            }
            Lack::Name(name) => {
                inspection::parse(&mut link.peer.output, &[&*name, &[0]].concat(), b"");
                link.exchange.expect(Owed::Supply(name));
                finish(link);
            }
            Lack::CleanList => {
                link.exchange
                    .expect_aside(link.backend.plans.close_all(&mut link.peer.output));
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
        Supplied::Soon
    }

    /// Succeeds if the message can be sent now, and then records what it does to the connection.
    fn check_message(
        &mut self,
        link: &mut Link,
        message: Message<'_>,
        conditions: &Conditions<'_>,
    ) -> Result<(), Lack> {
        let (command, mut content) = (Command::of(message), message.content());
        let name = match command {
            Command::Query | Command::FunctionCall => Name::new(),
            Command::Parse => statements::name(&mut content),
            Command::Bind => {
                frame::text(&mut content);
                statements::name(&mut content)
            }
            Command::Describe if let Some(Target::Statement(mut name)) = Target::of(message) => {
                statements::name(&mut name)
            }
            _ => {
                link.may_drop_statements |=
                    command == Command::Close && matches!(Target::of(message), Some(Target::Statement(_)));
                return Ok(());
            }
        };
        match command {
            _ if !link.lacking.is_empty() => return Err(Lack::LoginSettings),
            Command::FunctionCall => return Ok(()),
            Command::Parse if self.is_missing(link, &name) => return Err(Lack::Name(name)),
            Command::Parse | Command::Query => {
                let traits = self.lex(message, conditions);
                let result = match command {
                    Command::Query => self.check_query(link, &traits, message, conditions),
                    _ => self.check_text(link, &traits, false),
                };
                self.lexed = Some(traits);
                return result;
            }
            _ => {}
        }
        let own = self.statements.get(&name).filter(|_| !name.is_empty());
        if let Some(statement) = own.filter(|statement| !link.has(statement)) {
            let traits = statement.traits(conditions.catalog);
            self.check_list(link, &traits)?;
            link.alias = link
                .plan_key(statement, traits.effects, conditions.catalog.generation)
                .filter(|_| conditions.knows(&traits));
            if link.may_drop_statements
                || !link
                    .alias
                    .is_some_and(|key| link.backend.plans.touch(key, statement.parsed))
            {
                return Err(Lack::Statement(Rc::clone(statement), link.alias));
            }
        }
        let Some(statement) = self.upcoming(Some(link), &name).or(own).cloned() else {
            link.plan_context = None;
            return Ok(());
        };
        let (traits, runs) = (statement.traits(conditions.catalog), command == Command::Bind);
        if runs {
            self.check_recalls(link, &traits, message.content())?;
            self.check_pin(&traits, conditions)?;
        }
        match runs && traits.has(BINDS_SETTINGS) {
            true => self.check_text(link, &traits.bound(message.content()), runs),
            false => self.check_text(link, &traits, runs),
        }
    }

    fn check_query(
        &mut self,
        link: &mut Link,
        traits: &Traits,
        query: Message<'_>,
        conditions: &Conditions<'_>,
    ) -> Result<(), Lack> {
        self.check_recalls(link, traits, &[])?;
        self.check_pin(traits, conditions)?;
        if !traits.has(RESETS_MIDWAY) || !link.backend.is_anonymous || self.can_change_connection() {
            return self.check_text(link, traits, true);
        }
        // The results that are to be hidden have to be the next ones.
        if link.exchange.owes_client() {
            return Err(Lack::Responses);
        }
        let text = Some(frame::text(&mut query.content()))
            .filter(|text| query.missing() == 0 && self.state.told.can_lex(text));
        link.script =
            (text.and_then(|text| self.state.login.script(text, conditions.catalog))).unwrap_or_default();
        let result = self.check_text(link, traits, true);
        if result.is_err() {
            link.script = Script::default();
        }
        result
    }

    /// Succeeds unless a statement would pin the session although its pool cannot afford that.
    fn check_pin(&mut self, traits: &Traits, conditions: &Conditions<'_>) -> Result<(), Lack> {
        match (self.new_bond(traits.effects), &mut self.lending) {
            (Some(_), Some(_)) if conditions.refuses_pinning => return Err(Lack::Room),
            (Some(bond), Some(lending)) => lending.expected = Some(bond),
            _ => {}
        }
        Ok(())
    }

    fn is_missing(&self, link: &Link, name: &Name) -> bool {
        !name.is_empty() && self.statements.get(name).is_some() && !link.backend.prepared.contains_key(name)
    }

    /// Succeeds unless the statement sees the list of prepared ones, and that can still be made the session's own.
    fn check_list(&self, link: &Link, traits: &Traits) -> Result<(), Lack> {
        if traits.has(LISTS) && !link.backend.plans.is_empty() {
            return Err(Lack::CleanList);
        }
        if traits.has(LISTS)
            && !link.has_all
            && link.exchange.unsynced() == Unsynced::Nothing
            && self.status != Status::Failed
        {
            return Err(Lack::All);
        }
        Ok(())
    }

    /// The same as [`Self::check_message`] for the SQL of the message, which it either `runs` or only prepares.
    fn check_text(&mut self, link: &mut Link, traits: &Traits, runs: bool) -> Result<(), Lack> {
        self.check_list(link, traits)?;
        if let Some(name) = traits.deallocated.iter().find(|name| self.is_missing(link, name)) {
            return Err(Lack::Name(name.clone()));
        }
        if !runs {
            return Ok(());
        }
        // The server refuses another size once its process has used a temporary table, whichever session that belonged to.
        if link.backend.traces.has_used_temporary_table()
            && traits.settings.iter().any(|name| **name == *b"temp_buffers")
            && link.exchange.unsynced() < Unsynced::Begin
            && self.can_change_connection()
        {
            return Err(Lack::Login(Report::NOT_RESET));
        }
        self.check_types(link, traits)?;
        if !traits.resets().is_empty() {
            self.check_resets(link, traits)?;
        }
        link.may_drop_statements |= traits.has(releases(PREPARES));
        if traits.has(REPARSES | SETS_ANY | TEMPORARY) {
            link.plan_context = None;
        } else if traits.has(TRANSIENT) {
            // The new table may hide another of the same name, which the server would not notice in an existing plan.
            link.plan_context = link.plan_context.map(|_| !link.backend.settings.plan_context());
        }
        Ok(())
    }

    fn check_resets(&mut self, link: &mut Link, traits: &Traits) -> Result<(), Lack> {
        let taken = self.state.login.taken_by(traits.resets());
        if link.backend.is_anonymous && !taken.is_empty() && self.lending.is_some() {
            if traits.has(RESETS_MIDWAY)
                && !link.script.is_ready()
                && self.state.login.note_midway(traits.resets())
            {
                return Err(Lack::Login(Report::NOT_RESET));
            }
            // The next error has to be one that undoes this reset.
            if link.exchange.has_unit_under_way() {
                return Err(Lack::Responses);
            }
            if link.script.is_ready() {
                link.record(Trace::Restored);
            } else {
                (link.lacking, link.is_untold) = (taken, true);
            }
        }
        if self.state.is_altered && traits.resets().iter().any(|name| **name == *ALL) {
            link.plan_context = None;
        }
        Ok(())
    }

    pub(super) fn can_change_connection(&self) -> bool {
        self.lending.is_some() && !self.has_transaction() && self.bond().is_none()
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
            link.prepare(statement, None, Duration::ZERO);
            if self.has_transaction() {
                inspection::run(&mut link.peer.output, "rollback to bellwether", &[]);
                inspection::run(&mut link.peer.output, "release bellwether", &[]);
                link.sync();
            }
        }
    }
}
