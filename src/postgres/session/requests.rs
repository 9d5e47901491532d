//! The messages of the client.

use std::rc::Rc;

use bytes::Buf as _;

use super::greeting::APPLICATION;
use super::inspection::{self, Assignments};
use super::lending::Drawn;
use super::link::{Link, Mode, Owed, Own, Subject, Unsynced};
use super::statements::{self, Statement};
use super::{Conditions, PIECE, Role, Session, Step, Unit};
use crate::Report;
use crate::effects::{BEGINS, DEFINES, Effects, HIDDEN, ISOLATES, NEEDS_PRIMARY, PARTS, RECALLS, WRITES};
use crate::frame::{self, Message};
use crate::sql::{Kind, Traits};

/// Longest text of SQL that is read to its end.
const MAX_TEXT: usize = 1 << 20;
const CLOSE_UNNAMED: &[u8] = b"C\0\0\0\x06S\0";

impl Session {
    pub(super) fn take_requests(&mut self, conditions: &Conditions<'_>) -> Step {
        loop {
            if self.has_ended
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
            if self.is_at_replica() || self.unit == Unit::Chosen || self.is_primary_occupied(conditions) {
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

    /// True while the primary answers the proxy. Begins an inspection that is due.
    fn is_primary_occupied(&mut self, conditions: &Conditions<'_>) -> bool {
        let Some(primary) = &mut self.primary else {
            self.prepares_to_move = false;
            return false;
        };
        if self.status != b'I' || primary.is_working() || !primary.own.is_empty() {
            return !primary.own.is_empty();
        }
        if std::mem::take(&mut self.state.lacks_application) && primary.backend.is_anonymous {
            let mut name = Assignments::default();
            name.add(APPLICATION, &self.state.application);
            inspection::run(&mut primary.peer.output, inspection::SET, &name.parameters());
            primary.sync();
        }
        let due = if let Some(carries_value) = self.lending.as_mut().and_then(|lending| lending.asks.take()) {
            if carries_value {
                inspection::ask_last_value(&mut primary.peer.output);
                primary.begin_own(Own::LastValue(None));
            } else if self.state.unknown() == 0 {
                primary.sync();
            }
            Some(self.state.unknown()).filter(|parts| *parts != 0)
        } else if self.unit != Unit::Admitted
            && std::mem::take(&mut self.prepares_to_move)
            && self.pinned.is_none()
        {
            if self.state.has_drawn() {
                inspection::ask_last_value(&mut primary.peer.output);
                primary.begin_own(Own::LastValue(None));
            }
            self.state.due_in_pause(conditions.is_catalog_current)
        } else if primary.is_quiet() && !conditions.is_brief && self.pinned.is_none() {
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
            .is_some_and(|primary| !primary.own.is_empty())
    }

    pub(super) fn inspect(&mut self, parts: Effects, is_for_read: bool, conditions: &Conditions<'_>) {
        if let Some(primary) = &mut self.primary {
            let mut question = self.state.question(parts, is_for_read, conditions.catalog);
            question.send(&mut primary.peer.output);
            primary.begin_own(Own::Inspect(Box::new(question)));
        }
    }

    /// Handles the first message. Returns the number of bytes that are done with.
    fn take_request(&mut self, input: &[u8], conditions: &Conditions<'_>) -> Result<usize, Step> {
        let enough = if matches!(input.first(), Some(b'Q' | b'P')) {
            MAX_TEXT
        } else {
            PIECE
        };
        let Ok(message) = Message::first(input, enough) else {
            self.end(&Report::MALFORMED);
            return Err(Step::End);
        };
        self.client.is_starved = message.is_none();
        let message = message.ok_or(Step::Wait)?;
        if message.kind() == b'X' {
            // What it has sent before is still answered.
            self.has_ended = self
                .primary
                .as_ref()
                .is_none_or(|primary| primary.owed.is_empty() || self.client.is_closed);
            for link in self
                .primary
                .iter_mut()
                .chain(&mut self.replica)
                .filter(|_| self.has_ended && self.lending.is_none())
            {
                frame::write(&mut link.peer.output, b'X', &[]);
            }
            return Err(Step::Wait);
        }
        if self.is_cancelled && !self.is_refused() {
            self.refuse(&Report::CANCELLED);
        }
        if self.is_aborted() && !self.is_refused() {
            self.answer_aborted(message);
        }
        if self.is_refused() {
            if self.client.is_full() {
                return Err(Step::Wait);
            }
            self.skip(message, &input[message.bytes().len()..], conditions);
            self.client.rest = (message.missing(), false);
            return Ok(message.bytes().len());
        }
        self.route(message, input, conditions)?;
        let mut primary = self.primary.take().ok_or(Step::Primary)?;
        if primary.is_later {
            if primary.holds_back(message) || !self.supply(&mut primary, message, conditions) {
                self.primary = Some(primary);
                return Err(Step::Wait);
            }
            if let Some(handover) = &mut primary.handover {
                handover.sent.extend_from_slice(message.bytes());
            }
        }
        if self.status == b'I' && !primary.is_working() {
            self.unanswered.begin();
        }
        self.send(&mut primary, Role::Primary, message, conditions);
        (self.primary, self.unit, self.is_primary_spared) = (Some(primary), Unit::New, false);
        self.client.rest = (message.missing(), true);
        Ok(message.bytes().len())
    }

    /// Succeeds if the message may go to the primary now.
    fn route(&mut self, message: Message<'_>, input: &[u8], conditions: &Conditions<'_>) -> Result<(), Step> {
        let primary = self.primary.as_deref();
        if let Some(primary) = primary {
            let begins_unit = primary.unsynced == Unsynced::Nothing
                && primary.mode == Mode::Usual
                && matches!(message.kind(), b'Q' | b'P' | b'B');
            if primary.peer.is_full() || (conditions.is_held && begins_unit && !primary.owed.is_empty()) {
                return Err(Step::Wait);
            }
        }
        if self.unit == Unit::New
            && conditions.uses_replicas
            && self.pinned.is_none()
            && primary.is_none_or(|primary| primary.mode == Mode::Usual && primary.unsynced < Unsynced::Work)
        {
            self.unit = self.plan(input, conditions);
            self.client.is_starved = self.unit == Unit::New;
            // The read has to see what came before it.
            if matches!(self.unit, Unit::Offered(_))
                && self.primary.as_deref().is_some_and(Link::has_unit_under_way)
            {
                (self.unit, self.lexed) = (Unit::New, None);
            }
            if self.unit == Unit::New {
                return Err(Step::Wait);
            }
        }
        if let Unit::Offered(read) = &self.unit {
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
            Some(primary) if may_need_more && !primary.is_working() => {
                if self.next & ISOLATES != 0 && std::mem::take(&mut self.transaction.has_read_elsewhere) {
                    primary.take_snapshot();
                } else if self.next & RECALLS != 0
                    && self.status != b'E'
                    && std::mem::take(&mut self.lacks_last_value)
                    && let Some(value) = self.state.last_value
                {
                    inspection::restore_last_value(value, &mut primary.peer.output);
                    primary.begin_own(Own::Other);
                }
                if !primary.own.is_empty() {
                    return Err(Step::Wait);
                }
            }
            // The proxy's own statement can only follow the answers to a pipeline.
            Some(primary)
                if self.lacks_last_value
                    && self.next & RECALLS != 0
                    && primary.mode == Mode::Usual
                    && primary.unsynced < Unsynced::Work =>
            {
                if primary.unsynced != Unsynced::Nothing {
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
        match message.kind() {
            b'Q' | b'P' => {
                let traits = self.lex(message, conditions);
                self.lexed.insert(traits).effects
            }
            b'B' => {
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
            .flat_map(|primary| primary.owed.iter().rev())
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
        let status = if self.is_aborted() { b'E' } else { self.status };
        frame::write(&mut self.client.output, b'Z', &[&[status]]);
        (self.unit, self.is_cancelled) = (Unit::New, false);
    }

    pub(super) fn send(
        &mut self,
        link: &mut Link,
        role: Role,
        message: Message<'_>,
        conditions: &Conditions<'_>,
    ) {
        let owed = (!self.is_untracked)
            .then(|| self.owed_for(message, conditions))
            .flatten();
        let mut only_begins = false;
        if role == Role::Primary && (self.unanswered.wants_more() || link.unsynced < Unsynced::Begin) {
            let is_harmless = match &owed {
                Some(Owed::Query(Some(traits))) => is_harmless(traits, conditions),
                Some(Owed::Bind(name, _)) => self.upcoming(Some(link), name).is_some_and(|statement| {
                    let traits = statement.traits(conditions.catalog);
                    only_begins = traits.effects == BEGINS && link.unsynced < Unsynced::Begin;
                    is_harmless(&traits, conditions)
                }),
                _ => matches!(message.kind(), b'P' | b'D' | b'E' | b'C' | b'S' | b'H') && !self.is_untracked,
            };
            self.unanswered.add(message, is_harmless);
        }
        if let Some(owed) = owed {
            if let Owed::Bind(name, _) | Owed::Describe(Subject::Statement(name)) = &owed
                && name.is_empty()
                && !link.has_unnamed
            {
                self.repair_unnamed(link, role);
            }
            link.expect(owed);
            if only_begins && link.mode == Mode::Usual {
                link.unsynced = Unsynced::Begin;
            }
        }
        link.peer.output.extend_from_slice(message.bytes());
    }

    /// Gives a server the unnamed statement of the session.
    fn repair_unnamed(&self, link: &mut Link, role: Role) {
        let unnamed = self.statements.get(b"");
        let Some(repair) = unnamed.map_or(Some(CLOSE_UNNAMED), |unnamed| unnamed.parse.as_deref()) else {
            return;
        };
        link.peer.output.extend_from_slice(repair);
        link.expect(Owed::Repair);
        if let Some(unnamed) = unnamed.filter(|unnamed| role == Role::Replica && unnamed.is_described()) {
            frame::write(&mut link.peer.output, b'D', &[b"S\0"]);
            link.expect(Owed::Check(Rc::clone(unnamed)));
        }
    }

    fn owed_for(&mut self, message: Message<'_>, conditions: &Conditions<'_>) -> Option<Owed> {
        let mut content = message.content();
        let subject = || match message.content() {
            [b'S', name @ ..] => Subject::Statement(statements::name(&mut &*name)),
            [b'P', 0] => Subject::UnnamedPortal,
            _ => Subject::Other,
        };
        Some(match message.kind() {
            b'Q' => Owed::Query(Some(self.lex(message, conditions))),
            b'F' => Owed::Query(Some(Traits::write(0))),
            b'P' => {
                let is_understood = self.state.told.can_lex(text_of(message));
                Owed::Parse(Statement::new(
                    message,
                    self.lex(message, conditions),
                    is_understood,
                    conditions.catalog,
                ))
            }
            b'B' => {
                let is_unnamed = frame::text(&mut content).is_empty();
                Owed::Bind(statements::name(&mut content), is_unnamed)
            }
            b'D' => Owed::Describe(subject()),
            b'C' => Owed::Close(subject()),
            b'E' => Owed::Execute,
            b'S' => Owed::Sync,
            b'c' | b'f' => Owed::CopyEnd,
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
        let mut traits = match message.kind() {
            b'P' => Traits::of_prepared(text, conditions.catalog),
            _ => Traits::of(text, conditions.catalog),
        };
        if message.missing() > 0 || !self.state.told.can_lex(text) {
            traits.kind = Kind::Write;
            // The rest of a script may set anything.
            traits.effects |= if message.missing() > 0 && traits.statements > 1 {
                HIDDEN | DEFINES
            } else {
                PARTS | WRITES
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
    if message.kind() == b'P' {
        frame::text(&mut content);
    }
    frame::text(&mut content)
}
