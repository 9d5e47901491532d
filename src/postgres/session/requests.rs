//! The messages of the client.

use std::rc::Rc;

use bytes::Buf as _;

use super::cleanup::Trace;
use super::exchange::{Binding, Owed, Own, Subject, Unsynced};
use super::inspection;
use super::lending::Drawn;
use super::link::Link;
use super::message::{Command, Response, Status, Target, begins_with_text, write_renamed};
use super::statements::{self, Statement};
use super::supply::Supplied;
use super::{Conditions, PIECE, Role, Session, Stage, Step};
use crate::Report;
use crate::effects::{
    BEGINS, BINDS_SETTINGS, CALLS, DEFINES, DRAWS, Effects, HIDES, ISOLATES, NEEDS_PRIMARY, PARTS, RECALLS,
    SIGNALS, WRITES,
};
use crate::frame::{self, Message};
use crate::sql::{Kind, Tail, Traits};

/// Longest text of SQL that is read to its end.
const MAX_TEXT: usize = 1 << 20;

impl Session {
    pub(super) fn take_requests(&mut self, conditions: &Conditions<'_>) -> Step {
        loop {
            if self.tail.is_some() {
                self.search_tail();
            }
            if self.request.has_ended()
                || !self
                    .client
                    .pass_rest(self.primary.as_mut().map(|primary| &mut primary.peer))
            {
                return Step::Wait;
            }
            self.check_chosen_read(conditions);
            self.send_prepared_read(conditions);
            // A switchover does not wait for the replica, so neither does its inspection.
            if self.is_at_replica()
                && (self.prepares_to_move
                    || self
                        .lending
                        .as_ref()
                        .is_some_and(|lending| lending.asks.is_some()))
            {
                self.is_primary_occupied(conditions);
            }
            if self.is_at_replica()
                || *self.request.stage() == Stage::Chosen
                || self.is_primary_occupied(conditions)
            {
                return Step::Wait;
            }
            let input = std::mem::take(&mut self.client.input);
            let taken = self.take_request(&input, conditions);
            self.client.input = input;
            match taken {
                Ok(count) => self.client.input.advance(count),
                Err(step) => return step,
            }
        }
    }

    /// Looks at the piece of a long statement that is about to be passed on.
    fn search_tail(&mut self) {
        let left = self.client.rest.0;
        if left == 0 {
            self.tail = None;
        }
        if let (Some(tail), Some(primary)) = (&mut self.tail, &self.primary)
            && !primary.peer.is_full()
            && tail.may_set(&self.client.input[..left.min(self.client.input.len())])
        {
            self.state.residue.add(HIDES);
            self.tail = None;
        }
    }

    /// True while the primary answers the proxy. Begins an inspection that is due.
    #[inline]
    fn is_primary_occupied(&mut self, conditions: &Conditions<'_>) -> bool {
        let Some(primary) = &mut self.primary else {
            self.prepares_to_move = false;
            return false;
        };
        if self.status != Status::Idle || primary.exchange.is_working() || primary.exchange.owes_proxy() {
            return primary.exchange.owes_proxy();
        }
        self.begin_due_inspection(conditions)
    }

    /// True if one has begun.
    #[inline(never)]
    fn begin_due_inspection(&mut self, conditions: &Conditions<'_>) -> bool {
        let Some(primary) = &mut self.primary else {
            return false;
        };
        let due = if let Some(carries_value) = self.lending.as_mut().and_then(|lending| lending.asks.take()) {
            if carries_value && primary.has_own_last_value() {
                inspection::ask_last_value(primary);
            } else if self.state.residue.unknown() == 0 {
                primary.sync();
            }
            Some(self.state.residue.unknown()).filter(|parts| *parts != 0)
        } else if *self.request.stage() != Stage::Admitted
            && std::mem::take(&mut self.prepares_to_move)
            && !self.state.residue.is_pinned_for_good()
        {
            if self.state.has_drawn() && primary.has_own_last_value() {
                inspection::ask_last_value(primary);
            }
            self.state.due_in_pause(conditions.is_catalog_current)
        } else if primary.exchange.is_quiet()
            && !conditions.is_brief
            && !self.state.residue.is_pinned_for_good()
        {
            self.state
                .due(conditions.uses_replicas, conditions.is_catalog_current)
        } else {
            None
        };
        if let Some(parts) = due {
            self.inspect(parts, false, conditions);
        }
        self.primary
            .as_ref()
            .is_some_and(|primary| primary.exchange.owes_proxy())
    }

    pub(super) fn inspect(&mut self, parts: Effects, is_for_read: bool, conditions: &Conditions<'_>) {
        if let Some(primary) = &mut self.primary {
            self.state.login.apply_again(primary);
            self.state
                .question(parts, is_for_read, conditions.catalog)
                .send(primary);
        }
    }

    /// Inspects a pooled connection that would be closed with its session on mere suspicion, such as that of a lock which was released.
    /// True until that is done.
    pub(super) fn inspects_before_end(&mut self, conditions: &Conditions<'_>) -> bool {
        let Some(primary) = self
            .primary
            .as_ref()
            .filter(|primary| primary.is_pooled && primary.exchange.is_quiet())
        else {
            return false;
        };
        let (residue, is_under_way) = (&self.state.residue, primary.exchange.owes_proxy());
        let is_useful = !self.is_untracked
            && !self.has_transaction()
            && !self.client.is_inside_message()
            && !residue.has_only_settings()
            && residue.lasting_bond().is_none()
            && !residue.has_failed_inspection();
        if is_useful && !is_under_way {
            self.inspect(residue.unknown(), false, conditions);
        }
        is_useful
    }

    /// Handles the first message. Returns the number of bytes that are done with.
    fn take_request(&mut self, input: &[u8], conditions: &Conditions<'_>) -> Result<usize, Step> {
        let enough = if begins_with_text(input) && !self.request.is_skipping() {
            MAX_TEXT
        } else {
            PIECE
        };
        let Ok(message) = Message::first(input, enough) else {
            self.end(&Report::MALFORMED);
            return Err(Step::End);
        };
        // The rest of a long statement stays in the socket until there is a connection for it, so that waiting costs little memory.
        if message.is_none()
            && enough == MAX_TEXT
            && input.len() >= PIECE
            && !self.is_busy()
            && !self.is_untracked
            && !self.request.is_cancelled()
            && !self.client.is_closed
        {
            self.client.is_starved = false;
            return Err(Step::Primary);
        }
        self.client.is_starved = message.is_none();
        let message = message.ok_or(Step::Wait)?;
        if Command::of(message) == Command::Terminate {
            if self.inspects_before_end(conditions) {
                return Err(Step::Wait);
            }
            // What it has sent before is still answered.
            if self
                .primary
                .as_ref()
                .is_none_or(|primary| !primary.exchange.owes_client() || self.client.is_closed)
            {
                self.request.end_session();
            }
            for link in self
                .primary
                .iter_mut()
                .chain(&mut self.replica)
                .filter(|_| self.request.has_ended() && self.lending.is_none())
            {
                Command::Terminate.write(&mut link.peer.output, &[]);
            }
            return Err(Step::Wait);
        }
        if self.request.is_cancelled() && !self.request.is_skipping() {
            self.refuse(&Report::CANCELLED);
        }
        if conditions.refuses_pinning && !self.request.is_skipping() {
            self.refuse_to_pin(message, conditions);
        }
        if self.request.is_skipping() {
            if self.client.is_full() {
                return Err(Step::Wait);
            }
            self.skip(message, conditions);
            self.client.rest = (message.missing(), false);
            return Ok(message.bytes().len());
        }
        self.route(message, input, conditions)?;
        let mut primary = self.primary.take().ok_or(Step::Primary)?;
        if primary.is_later {
            let supplied = if primary.handover.is_some()
                && primary.holds_back(message, self.effects_of(message, conditions))
            {
                Supplied::Soon
            } else {
                self.supply(&mut primary, message, conditions)
            };
            if let Supplied::No(report) = &supplied {
                if self.can_change_connection() && !primary.exchange.is_working() {
                    self.request.enter(Stage::ForPrimary);
                    return Err(Step::Primary);
                }
                self.end(report);
            }
            if supplied != Supplied::Yes {
                self.primary = Some(primary);
                return Err(Step::Wait);
            }
            if let Some(handover) = &mut primary.handover {
                handover.sent.extend_from_slice(message.bytes());
            }
        }
        if self.status == Status::Idle && !primary.exchange.is_working() {
            self.unanswered.begin();
        }
        self.send(&mut primary, Role::Primary, message, conditions);
        if message.missing() > 0 && enough == MAX_TEXT {
            self.tail = Some(Tail::after(message.bytes()));
            if conditions.catalog.keeps_session_data() {
                primary.record(Trace::RanUnjudged);
            }
        }
        (self.primary, self.is_primary_spared) = (Some(primary), false);
        self.request.enter(Stage::New);
        self.client.rest = (message.missing(), true);
        Ok(message.bytes().len())
    }

    /// Succeeds if the message may go to the primary now.
    fn route(&mut self, message: Message<'_>, input: &[u8], conditions: &Conditions<'_>) -> Result<(), Step> {
        let primary = self.primary.as_deref();
        if let Some(primary) = primary {
            let begins_unit = primary.exchange.unsynced() == Unsynced::Nothing
                && primary.exchange.takes_commands()
                && matches!(
                    Command::of(message),
                    Command::Query | Command::Parse | Command::Bind
                );
            // An earlier `DISCARD ALL` must not erase what is found in the tail of a long statement.
            if primary.peer.is_full()
                || ((conditions.is_held || message.missing() > 0)
                    && begins_unit
                    && primary.exchange.owes_client())
            {
                return Err(Step::Wait);
            }
        }
        if *self.request.stage() == Stage::New
            && conditions.uses_replicas
            && !self.state.residue.is_pinned_for_good()
            && primary.is_none_or(|primary| {
                primary.exchange.takes_commands() && primary.exchange.unsynced() < Unsynced::Work
            })
        {
            let planned = self.plan(input, conditions);
            self.request.enter(planned);
            self.client.is_starved = *self.request.stage() == Stage::New;
            // The read has to see what came before it.
            if matches!(*self.request.stage(), Stage::Offered(_))
                && self
                    .primary
                    .as_deref()
                    .is_some_and(|primary| primary.exchange.has_unit_under_way())
            {
                self.request.enter(Stage::New);
                self.lexed = None;
            }
            if *self.request.stage() == Stage::New {
                return Err(Step::Wait);
            }
        }
        if let Stage::Offered(read) = self.request.stage() {
            return Err(self.step_for(read));
        }
        let is_admitted = self.is_untracked || self.is_busy();
        let may_need_more = self.transaction.has_read_elsewhere || self.lacks_last_value;
        let may_recall = || (self.lending.as_ref()).is_some_and(|lending| lending.drawn != Drawn::Nothing);
        if !self.is_untracked && (may_need_more || (!is_admitted && (conditions.is_held || may_recall()))) {
            self.next = self.effects_of(message, conditions);
        }
        match &mut self.primary {
            _ if !is_admitted => return Err(Step::Primary),
            Some(primary) if may_need_more && !primary.exchange.is_working() => {
                if self.next & ISOLATES != 0 && std::mem::take(&mut self.transaction.has_read_elsewhere) {
                    primary.take_snapshot();
                } else if self.next & RECALLS != 0
                    && self.status != Status::Failed
                    && std::mem::take(&mut self.lacks_last_value)
                    && let Some(value) = self.state.last_value
                {
                    let discards = !primary.has_own_last_value();
                    inspection::restore_last_value(value, discards, &mut primary.peer.output);
                    primary.record(Trace::Restored);
                    primary
                        .exchange
                        .begin_own(if discards { Own::Discard } else { Own::Other });
                }
                if primary.exchange.owes_proxy() {
                    return Err(Step::Wait);
                }
            }
            // The proxy's own statement can only follow the answers to a pipeline.
            Some(primary)
                if self.lacks_last_value
                    && self.next & RECALLS != 0
                    && primary.exchange.takes_commands()
                    && primary.exchange.unsynced() < Unsynced::Work =>
            {
                if primary.exchange.unsynced() != Unsynced::Nothing {
                    primary.split();
                }
                return Err(Step::Wait);
            }
            _ => {}
        }
        self.next = 0;
        Ok(())
    }

    /// Effects of the statement in a message, if it has one.
    pub(super) fn effects_of(&mut self, message: Message<'_>, conditions: &Conditions<'_>) -> Effects {
        match Command::of(message) {
            Command::Query | Command::Parse => {
                let traits = self.lex(message, conditions);
                self.lexed.insert(traits).effects
            }
            Command::Bind => {
                let mut content = message.content();
                frame::text(&mut content);
                let statement = self.upcoming(self.primary.as_deref(), &statements::name(&mut content));
                statement.map_or(WRITES, |statement| statement.traits(conditions.catalog).effects)
            }
            _ => 0,
        }
    }

    /// The statement that a name will have once the primary has answered; none if that is not known.
    pub(super) fn upcoming<'a>(
        &'a self,
        primary: Option<&'a Link>,
        name: &[u8],
    ) -> Option<&'a Rc<Statement>> {
        /// Keeps a long pipeline from taking quadratic time.
        const MOST: usize = 16;
        for (count, owed) in primary
            .iter()
            .flat_map(|primary| primary.exchange.owed().rev())
            .enumerate()
        {
            match owed {
                Owed::Parse(statement) if *statement.name == *name => return Some(statement),
                Owed::Close(Subject::Statement(closed)) if **closed == *name => return None,
                Owed::Query(_) if name.is_empty() => return None,
                _ if count >= MOST => return None,
                _ => {}
            }
        }
        self.statements.get(name)
    }

    /// Tells the client that a unit has ended which the primary has not seen.
    pub(super) fn end_unit(&mut self) {
        Response::Ready.write(&mut self.client.output, &[&[self.status as u8]]);
        self.request.finish();
    }

    pub(super) fn send(
        &mut self,
        link: &mut Link,
        role: Role,
        message: Message<'_>,
        conditions: &Conditions<'_>,
    ) {
        let owed = (!self.is_untracked)
            .then(|| self.owed_for(link, message, conditions))
            .flatten();
        let mut only_begins = false;
        if role == Role::Primary
            && (self.unanswered.wants_more() || link.exchange.unsynced() < Unsynced::Begin)
        {
            let is_harmless = match &owed {
                Some(Owed::Query(Some(traits))) => is_harmless(traits, conditions),
                Some(Owed::Bind(Binding { statement: name, .. })) => {
                    self.upcoming(Some(link), name).is_some_and(|statement| {
                        let traits = statement.traits(conditions.catalog);
                        only_begins = traits.effects == BEGINS && link.exchange.unsynced() < Unsynced::Begin;
                        is_harmless(&traits, conditions)
                    })
                }
                _ => {
                    matches!(
                        Command::of(message),
                        Command::Parse
                            | Command::Describe
                            | Command::Execute
                            | Command::Close
                            | Command::Sync
                            | Command::Flush
                    ) && !self.is_untracked
                }
            };
            self.unanswered.add(message, is_harmless);
        }
        let mut alias = None;
        if let Some(owed) = owed {
            if let Owed::Bind(Binding { statement: name, .. }) | Owed::Describe(Subject::Statement(name)) =
                &owed
            {
                if !name.is_empty() {
                    alias = link.alias;
                } else if !link.exchange.has_unnamed() {
                    self.repair_unnamed(link, role);
                }
            }
            link.exchange.expect(owed);
            if only_begins {
                link.exchange.only_begins();
            }
        }
        match (alias, link.script.take_text()) {
            (Some(key), _) => write_renamed(&mut link.peer.output, message, &key.name()),
            (_, Some(text)) => Command::Query.write(&mut link.peer.output, &[text.as_bytes(), &[0]]),
            _ => link.peer.output.extend_from_slice(message.bytes()),
        }
    }

    /// Gives a server the unnamed statement of the session.
    fn repair_unnamed(&self, link: &mut Link, role: Role) {
        let unnamed = self.statements.get(b"");
        match unnamed.map(|unnamed| unnamed.parse.as_deref()) {
            Some(Some(parse)) => link.peer.output.extend_from_slice(parse),
            Some(None) => return,
            None => Target::Statement(b"").write(&mut link.peer.output, Command::Close),
        }
        link.exchange.expect(Owed::Repair);
        if let Some(unnamed) = unnamed.filter(|unnamed| role == Role::Replica && unnamed.is_described()) {
            Target::Statement(b"").write(&mut link.peer.output, Command::Describe);
            link.exchange.expect(Owed::Check(Rc::clone(unnamed), None));
        }
    }

    fn owed_for(&mut self, link: &Link, message: Message<'_>, conditions: &Conditions<'_>) -> Option<Owed> {
        let mut content = message.content();
        let subject = || match Target::of(message) {
            Some(Target::Statement(mut name)) => Subject::Statement(statements::name(&mut name)),
            Some(Target::Portal(b"")) => Subject::UnnamedPortal,
            _ => Subject::Other,
        };
        Some(match Command::of(message) {
            Command::Query => Owed::Query(Some(self.lex(message, conditions))),
            Command::FunctionCall => Owed::Query(Some(Traits::write(CALLS))),
            Command::Parse => {
                let is_understood = self.state.told.can_lex(text_of(message));
                Owed::Parse(Statement::new(
                    message,
                    self.lex(message, conditions),
                    is_understood,
                    conditions,
                ))
            }
            Command::Bind => {
                let has_unnamed_portal = frame::text(&mut content).is_empty();
                let statement = statements::name(&mut content);
                let known = self
                    .upcoming(Some(link), &statement)
                    .or_else(|| self.statements.get(&statement));
                let is_needed =
                    known.is_some_and(|known| known.traits(conditions.catalog).has(BINDS_SETTINGS | SIGNALS));
                Owed::Bind(Binding {
                    statement,
                    has_unnamed_portal,
                    content: if is_needed {
                        message.content().into()
                    } else {
                        Box::default()
                    },
                })
            }
            Command::Describe => Owed::Describe(subject()),
            Command::Close => Owed::Close(subject()),
            Command::Execute => Owed::Execute,
            Command::Sync => Owed::Sync,
            Command::CopyEnd => Owed::CopyEnd,
            _ => return None,
        })
    }

    /// Traits of a Query or a Parse.
    pub(super) fn lex(&mut self, message: Message<'_>, conditions: &Conditions<'_>) -> Traits {
        (self.lexed.take())
            .filter(|traits| !traits.is_older_than(conditions.catalog))
            .unwrap_or_else(|| self.traits_of(message, conditions))
    }

    pub(super) fn traits_of(&self, message: Message<'_>, conditions: &Conditions<'_>) -> Traits {
        let text = text_of(message);
        let mut traits = match Command::of(message) {
            Command::Parse => Traits::of_prepared(text, conditions.catalog),
            _ => Traits::of_query(text, conditions.catalog),
        };
        if message.missing() > 0 || !self.state.told.can_lex(text) {
            traits.kind = Kind::Write;
            // The rest of a script may set anything.
            traits.effects |= if message.missing() > 0 && traits.statements > 1 {
                conditions.catalog.unreadable() | DEFINES
            } else {
                PARTS | WRITES | DRAWS
            };
        }
        traits
    }
}

/// True for what a replica could have answered, and for what leaves nothing outside its session, such as `BEGIN`.
fn is_harmless(traits: &Traits, conditions: &Conditions<'_>) -> bool {
    traits.kind == Kind::Neutral
        || (traits.kind == Kind::Read && !traits.has(NEEDS_PRIMARY) && conditions.knows(traits))
}

fn text_of(message: Message<'_>) -> &[u8] {
    let mut content = message.content();
    if Command::of(message) == Command::Parse {
        frame::text(&mut content);
    }
    frame::text(&mut content)
}
