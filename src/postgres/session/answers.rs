//! The messages of the servers, and what they show about the session.

use bytes::Buf as _;

use super::lending::{Drawn, Recall};
use super::link::{Link, Owed, Own, Subject};
use super::repeat::is_fatal;
use super::statements::Prepared;
use super::{Conditions, Hindrance, PIECE, Role, Session, Transaction, Unit};
use crate::effects::{
    CHANGES_SESSION, DEFINES, DERIVED, DIFFERS, HIDDEN, HIDES, ISOLATES, NEEDS_PRIMARY, PARTS, PREPARES,
    RECALLS, SETS, SETS_ANY, SETS_LOCALLY, TEMPORARY, UNKNOWN, UNSYNCS, VOLATILE, WRITES, releases,
};
use crate::frame::{self, Message};
use crate::sql::{Kind, Traits};
use crate::{Obstacle, Report};

impl Session {
    #[inline]
    pub(super) fn take_answers(&mut self, role: Role, conditions: &Conditions<'_>) {
        if let Some(link) = self
            .link(role)
            .take_if(|link| !link.peer.input.is_empty() || link.peer.is_closed)
        {
            self.take_input(link, role, conditions);
        }
    }

    #[inline(never)]
    fn take_input(&mut self, mut link: Box<Link>, role: Role, conditions: &Conditions<'_>) {
        if link.handover.is_some() && !link.take_handover() {
            *self.link(role) = Some(link);
            return;
        }
        if role == Role::Primary && link.peer.rest.0 == 0 && link.own.is_empty() {
            link.peer
                .input
                .advance(self.unanswered.broken_off(&link.peer.input));
        }
        while !self.has_ended && link.last_words.is_none() && link.peer.pass_rest(Some(&mut self.client)) {
            let mut input = std::mem::take(&mut link.peer.input);
            let taken = self.take_messages(&mut link, role, &input, conditions);
            input.advance(taken);
            link.peer.input = input;
            if link.peer.rest.0 == 0 {
                break;
            }
        }
        *self.link(role) = Some(link);
    }

    /// Takes messages, up to the beginning of a long one. Returns the number of their bytes.
    fn take_messages(
        &mut self,
        link: &mut Link,
        role: Role,
        input: &[u8],
        conditions: &Conditions<'_>,
    ) -> usize {
        let mut taken = 0;
        while !self.client.is_full() && !self.has_ended && link.last_words.is_none() && link.peer.rest.0 == 0
        {
            let first = Message::first(&input[taken..], PIECE);
            let Ok(Some(message)) = first else {
                link.peer.is_closed |= first.is_err();
                link.peer.is_starved = true;
                break;
            };
            let field = |kind| frame::field(message.content(), kind);
            if message.kind() == b'S' {
                link.backend.greeting.report(message.content());
            }
            let is_passed = match message.kind() {
                b'S' if link.is_untold && !self.is_untracked => false,
                _ if is_fatal(message) => {
                    link.last_words = Some(message.content().to_vec());
                    false
                }
                // The farewell of a server that crashes or stops at once.
                b'N' if matches!(field(b'C'), b"57P01" | b"57P02") => false,
                // Notifications wait for the end of the replica's answer.
                kind if role == Role::Primary
                    && self.is_at_replica()
                    && (link.own.is_empty() || matches!(kind, b'A' | b'S')) =>
                {
                    break;
                }
                // A client knows its own notifications by the ID that it has got at its login.
                b'A' if role == Role::Primary
                    && self.lending.is_some()
                    && message.missing() == 0
                    && let Some(rest) = message
                        .content()
                        .strip_prefix(&link.backend.greeting.process().to_be_bytes()) =>
                {
                    frame::write(
                        &mut self.client.output,
                        b'A',
                        &[&self.state.told.process().to_be_bytes(), rest],
                    );
                    self.unanswered.give_up();
                    false
                }
                b'A' => role == Role::Primary,
                _ if !link.own.is_empty() => self.own_answer(link, role, message),
                _ if self.is_untracked && role == Role::Primary => true,
                _ => {
                    self.track(link, role, message, conditions)
                        && (role == Role::Primary || self.pass_from_replica(message))
                }
            };
            if is_passed {
                self.client.output.extend_from_slice(message.bytes());
                self.unanswered.give_up();
            }
            link.peer.rest = (message.missing(), is_passed);
            taken += message.bytes().len();
        }
        taken
    }

    /// Matches a message with the one that it answers. False if it is not for the client.
    fn track(
        &mut self,
        link: &mut Link,
        role: Role,
        message: Message<'_>,
        conditions: &Conditions<'_>,
    ) -> bool {
        if let Some(Owed::Query(traits)) = link.owed.front_mut()
            && let Some(traits) = traits.take()
        {
            self.forget(b"");
            self.run(link, role, &traits, conditions);
        }
        if role == Role::Primary {
            self.follow_primary(link, message);
        }
        match (message.kind(), link.owed.front()) {
            (b'1' | b'3', Some(Owed::Repair)) => {
                link.answered();
                return false;
            }
            (kind @ (b'1' | b'3'), Some(Owed::Supply(name))) => {
                link.backend.prepared.remove(name);
                link.backend
                    .prepared
                    .extend((kind == b'1').then(|| (name.clone(), Prepared::default())));
                link.answered();
                return false;
            }
            (kind @ (b't' | b'T' | b'n'), Some(Owed::Check(statement))) => {
                if !statement.fits(message) {
                    statement.has_changed.set(true);
                    link.outdated = Some(statement.name.clone());
                    self.repeat_on_primary();
                }
                if kind != b't'
                    && let (Some(Owed::Check(statement)), None) = (link.answered(), &link.outdated)
                {
                    link.list(&statement);
                }
                return false;
            }
            // The client has got those when it prepared the statement.
            (b'N', Some(Owed::Supply(_))) => return false,
            (b'Z', Some(Owed::Split)) => {
                link.answered();
                // The server would have skipped the rest.
                if std::mem::take(&mut link.has_split_failed) {
                    self.skip_unit();
                }
                return false;
            }
            (b'1', Some(Owed::Parse(_))) => {
                if let Some(Owed::Parse(statement)) = link.answered() {
                    self.forget(&statement.name);
                    link.list(&statement);
                    self.statements.insert(statement);
                    if let Some(lending) = &mut self.lending {
                        lending.has_prepared = true;
                    }
                }
            }
            (b'2', Some(Owed::Bind(name, is_unnamed))) => {
                let (statement, is_unnamed) = (self.statements.get(name).cloned(), *is_unnamed);
                match &statement {
                    Some(statement) => {
                        self.run(link, role, &statement.traits(conditions.catalog), conditions);
                    }
                    None => self.run(link, role, &Traits::write(HIDDEN), conditions),
                }
                if is_unnamed {
                    link.bound = statement.filter(|statement| !statement.name.is_empty());
                }
                link.answered();
            }
            (kind @ (b't' | b'T' | b'n'), Some(Owed::Describe(subject))) => {
                let described = match subject {
                    Subject::Statement(name) => self.statements.get(name),
                    Subject::UnnamedPortal => link.bound.as_ref(),
                    Subject::Other => None,
                };
                if let Some(statement) = described {
                    statement.fits(message);
                    if let Some(known) = link.backend.prepared.get_mut(&statement.name) {
                        known.described(statement);
                    }
                }
                if kind != b't' {
                    link.answered();
                }
            }
            (b'3', Some(Owed::Close(_))) => {
                if let Some(Owed::Close(Subject::Statement(name))) = link.answered() {
                    link.backend.prepared.remove(&name);
                    self.forget(&name);
                }
            }
            (b'C' | b'I' | b's', Some(Owed::Execute)) | (b'Z', Some(Owed::Sync | Owed::Query(_))) => {
                drop(link.answered());
            }
            (b'E', Some(Owed::Outdated)) => {
                link.fail();
                Report::write_outdated(&mut self.client.output);
                self.unanswered.give_up();
                return false;
            }
            (b'E', _) if self.ends_as_mistaken(message) => return false,
            (b'E', first) => {
                if matches!(first, Some(Owed::Parse(failed)) if failed.name.is_empty()) {
                    self.forget(b"");
                }
                link.fail();
            }
            (b'G', Some(_)) => link.begin_copy(),
            (b'S', _) => return role == Role::Primary,
            (b'1' | b'2' | b'3' | b'Z' | b'W', _) | (b'C' | b'T', None) => {
                return self.lose_track(link, role);
            }
            _ => {}
        }
        true
    }

    /// Takes note that the server which answers has dropped a statement.
    pub(super) fn forget(&mut self, name: &[u8]) {
        self.statements.remove(name);
        if name.is_empty() {
            self.forget_unnamed();
        }
    }

    /// Reacts to an answer that nothing has asked for. A COPY that fails before it reads a Sync causes one.
    fn lose_track(&mut self, link: &mut Link, role: Role) -> bool {
        link.owed.clear();
        match role {
            Role::Primary => self.stop_tracking(),
            Role::Replica => link.last_words = Some(Vec::new()),
        }
        role == Role::Primary
    }

    /// Takes note of a statement that begins to run.
    fn run(&mut self, link: &mut Link, role: Role, traits: &Traits, conditions: &Conditions<'_>) {
        let mut effects = traits.effects;
        if let Some(lending) = &mut self.lending {
            (lending.has_prepared, lending.has_rows) = (false, false);
            lending.drawn = match traits.kind {
                _ if traits.has(WRITES) => Drawn::ByLastStatement,
                // Drivers look for the sequence in the catalog, and send `COMMIT` and `DEALLOCATE` by themselves.
                Kind::Read if traits.has(DIFFERS) && !traits.has(RECALLS) => lending.drawn,
                kind if kind == Kind::Control || !traits.deallocated.is_empty() => lending.drawn,
                _ => lending.drawn.min(Drawn::Earlier),
            };
            if traits.has(RECALLS)
                && traits.word.as_deref() != Some(b"lastval")
                && !traits.has(DERIVED)
                && self.transaction.effects & WRITES == 0
            {
                self.news.recalled = Some(lending.recall);
            }
            if traits.has(WRITES) {
                lending.recall = Recall::Usual;
            }
            let backend = &mut link.backend;
            // A name that the catalog lacks may be a function that has just been made.
            let is_behind = conditions.is_behind(traits);
            backend.is_in_doubt |= match traits.has(DEFINES) {
                true => traits.has(UNKNOWN) && traits.statements > 1,
                false => is_behind || (traits.has(UNKNOWN) && self.transaction.effects & DEFINES != 0),
            };
            if is_behind {
                effects |= UNKNOWN;
            } else if (self.transaction.effects | effects) & DEFINES == 0 {
                effects &= !UNKNOWN;
            }
            self.news.is_ahead |= effects & UNKNOWN != 0;
            if conditions.has_new_name(traits) && conditions.catalog.version != 0 {
                self.news.unknown = Some(traits.unknown);
            }
            // A temporary table fixes `temp_buffers` for good.
            backend.is_in_doubt |= traits.has(HIDES)
                || (traits.effects & (PARTS | DEFINES) == TEMPORARY && !traits.has_temporary_code);
            if traits.has(SETS | SETS_ANY | SETS_LOCALLY | UNKNOWN)
                || (traits.has(releases(SETS)) && self.state.is_altered)
            {
                backend.context = None;
            }
        }
        if role == Role::Replica {
            return;
        }
        // `select set_config` is a `SET`.
        if traits.kind == Kind::Read && (traits.has(HIDES | DERIVED) || !traits.has(CHANGES_SESSION)) {
            let why = self.declined.take().or_else(|| self.obstacle(traits, conditions));
            self.news.reads.push(why.or(Some(Obstacle::Protocol)));
            if conditions.uses_replicas {
                self.news.hindrance = self.hindrance(why, traits).or(self.news.hindrance.take());
            }
        }
        // Any name in it may have got another meaning.
        let unseen = match traits.kind {
            _ if conditions.knows(traits) => 0,
            _ if (effects | traits.effects) & UNKNOWN != 0 => PARTS | VOLATILE | WRITES,
            _ if traits.has(DERIVED) => PARTS | VOLATILE,
            Kind::Read | Kind::Write => PARTS & !(SETS | SETS_ANY) | VOLATILE,
            Kind::Neutral | Kind::Control => 0,
        };
        self.state.apply(traits, effects | unseen);
        self.statements.leaving.extend(traits.deallocated.iter().cloned());
        // A replica can be given settings.
        let needs_primary = NEEDS_PRIMARY & !(SETS | SETS_LOCALLY | releases(PREPARES)) | ISOLATES;
        self.transaction.effects |= traits.effects | unseen & WRITES;
        self.transaction.needs_primary |=
            traits.kind > Kind::Read || traits.has(needs_primary) || unseen != 0;
    }

    fn hindrance(&self, why: Option<Obstacle>, traits: &Traits) -> Option<Hindrance> {
        match why? {
            Obstacle::Statement if traits.effects & NEEDS_PRIMARY == VOLATILE => Some(Hindrance::Volatile(
                String::from_utf8_lossy(traits.word.as_ref()?).into_owned(),
            )),
            Obstacle::Transaction if self.state.found().is_impatient && !self.transaction.needs_primary => {
                Some(Hindrance::IdleTimeout)
            }
            _ => None,
        }
    }

    fn follow_primary(&mut self, link: &mut Link, message: Message<'_>) {
        match (message.kind(), message.content()) {
            (b'S', _) => self.state.tell(message),
            (b'D', _) if let Some(lending) = &mut self.lending => lending.has_rows = true,
            (b'E', _) => {
                self.state.failed();
                if let Some(lending) = &mut self.lending {
                    lending.drawn = lending.drawn.min(Drawn::Earlier);
                }
            }
            (b'C', b"ROLLBACK\0") => self.state.rolled_back(),
            (b'C', b"DEALLOCATE\0") => {
                if let Some(name) = self.statements.deallocated() {
                    link.backend.prepared.remove(&name);
                }
            }
            (b'C', tag @ (b"DEALLOCATE ALL\0" | b"DISCARD ALL\0")) => {
                self.statements.remove_named();
                link.backend.prepared.clear();
                link.backend.has_resets = false;
                if tag == b"DISCARD ALL\0" {
                    self.state.discard();
                    link.backend.context = None;
                }
            }
            (b'C', tag) => {
                if self.status == b'I' || tag == b"COMMIT\0" {
                    self.may_have_committed();
                }
                if let Some(lending) = &mut self.lending {
                    match (tag.first_chunk(), lending.has_rows) {
                        (Some(b"COMMIT"), _) | (Some(b"INSERT"), true) => lending.recall = Recall::Unusual,
                        (Some(b"INSERT" | b"SELECT"), _) => {}
                        _ => lending.drawn = lending.drawn.min(Drawn::Earlier),
                    }
                }
            }
            (b'Z', &[status]) => {
                if std::mem::take(&mut link.is_untold) {
                    self.tell_differences(link);
                }
                (self.status, self.declined) = (status, None);
                self.is_begin_refused &= status == b'I';
                self.state.ready(status != b'I');
                self.statements.leaving.clear();
                if status == b'I' {
                    self.may_have_committed();
                    self.transaction = Transaction::default();
                }
            }
            _ => {}
        }
    }

    fn tell_differences(&mut self, link: &Link) {
        let news = link.backend.greeting.news_for(&self.state.told);
        self.client.output.extend_from_slice(&news);
        let mut rest = &news[..];
        while let Ok(Some(message)) = Message::first(rest, rest.len()) {
            self.state.tell(message);
            rest = &rest[message.bytes().len()..];
        }
    }

    fn may_have_committed(&mut self) {
        let effects = self.transaction.effects;
        let has_written = effects & WRITES != 0;
        self.news.has_written |= has_written;
        self.news.is_asynchronous |= has_written
            && (effects & UNSYNCS != 0 || self.starts_asynchronous || self.state.may_be_asynchronous());
        self.news.wants_asynchronous |= has_written
            && (effects & (UNSYNCS | HIDES | DIFFERS) == UNSYNCS
                || self.starts_asynchronous
                || self.state.found().is_asynchronous);
        self.news.has_defined |= effects & DEFINES != 0;
    }

    /// Handles the answer to an exchange of the proxy. True if the client gets the message all the same.
    fn own_answer(&mut self, link: &mut Link, role: Role, message: Message<'_>) -> bool {
        match (message.kind(), link.own.front_mut()) {
            (b'E', _) | (b'D', Some(Own::Compare)) => link.has_own_failed = true,
            (b'D', Some(Own::Inspect(question))) => question.add(message),
            (b'D', Some(Own::LastValue(value))) => {
                let digits = frame::columns(message.content()).next().unwrap_or_default();
                *value = str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
            }
            // The server has read its configuration again, or a failed transaction has undone a `SET`.
            (b'S', Some(Own::Inspect(_) | Own::LastValue(_) | Own::Other)) if role == Role::Primary => {
                self.state.tell(message);
                return true;
            }
            (b't' | b'T' | b'n', Some(Own::Prepare(statement))) if !statement.fits(message) => {
                statement.has_changed.set(true);
                link.has_own_failed = true;
            }
            (b'Z', _) => self.end_own(link, role),
            _ => {}
        }
        false
    }

    fn end_own(&mut self, link: &mut Link, role: Role) {
        match (
            link.own.pop_front(),
            std::mem::take(&mut link.has_own_failed),
            role,
        ) {
            (Some(Own::Inspect(question)), has_failed, _) => {
                let question = Some(*question).filter(|question| !has_failed && question.is_whole());
                link.backend.is_in_doubt |= question
                    .as_ref()
                    .is_some_and(|question| question.held & TEMPORARY != 0);
                self.state.inspected(question, self.open_transaction());
                if has_failed && self.status == b'T' && self.unit == Unit::Chosen {
                    self.status = b'E';
                    self.refuse(&Report::NOT_INSPECTED);
                }
            }
            (Some(Own::LastValue(value)), false, _) => self.state.drew(value),
            (Some(Own::Restore), true, Role::Primary) => self.end(&Report::NOT_RESTORED),
            (Some(Own::Restore), true, Role::Replica) => link.last_words = Some(Vec::new()),
            (Some(Own::Compare), true, _) => {
                self.state.differs_from_new_logins = true;
                link.last_words = Some(Vec::new());
            }
            (Some(Own::Prepare(statement)), false, _) => link.list(&statement),
            (Some(Own::Prepare(statement)), true, _) => {
                link.close(&statement.name);
                self.repeat_on_primary();
            }
            _ => {}
        }
    }
}
